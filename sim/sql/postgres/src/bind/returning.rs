//! Binds `RETURNING`, with `old` and `new` (since PostgreSQL 18) and `merge_action()` (since 17).
//! See "Returning Data from Modified Rows" in the manual.

use rowlock_model::{DbError, PostgresVersion};
use sqlparser::ast;

use super::names::entry;
use super::{Binder, Typed, error, ident};
use crate::parse::newer::ROW_MARKERS;
use crate::parse::tokens::start_of;
use crate::plan::expr::Expr;
use crate::plan::types::Type;
use crate::plan::write::Returning;

/// The range-table entries that exist only while a `RETURNING` list is bound.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReturningEntries {
    /// The index of the first. See [`Returning::change_entry`].
    pub(super) first: usize,
    is_merge: bool,
}

/// The default names of the row before and after the change.
const ROW_NAMES: [&str; 2] = ["old", "new"];

impl Binder<'_> {
    /// Binds the `RETURNING` list of a statement whose target is entry 0 of the innermost level.
    pub(super) fn returning(
        &mut self,
        items: Option<&Vec<ast::SelectItem>>,
        is_merge: bool,
    ) -> Result<Returning, DbError> {
        let Some(items) = items else {
            return Ok(Returning::default());
        };
        let (names, items) = self.row_names(items)?;
        if !is_merge && names.iter().all(Option::is_none) {
            let (exprs, columns) = self.returning_list(items)?;
            return Ok(Returning {
                exprs,
                columns,
                change_entry: None,
            });
        }
        let at = self.begin;
        let level = self.level();
        let first = level.range.len();
        let outside = level.names.clone();
        for name in &names {
            let target = &level.range[0];
            let alias = name.as_deref().unwrap_or_default();
            let row = entry(alias, target.kind.clone(), target.columns.clone(), at);
            let tables = level.add(row, level.declared[0].clone()).tables;
            level
                .names
                .tables
                .extend(tables.iter().filter(|_| name.is_some()));
        }
        level.returning = Some(ReturningEntries { first, is_merge });
        let (exprs, columns) = self.returning_list(items)?;
        let level = self.level();
        level.range.truncate(first);
        level.declared.truncate(first);
        level.names = outside;
        level.returning = None;
        Ok(Returning {
            exprs,
            columns,
            change_entry: Some(first),
        })
    }

    /// Returns the names under which the list can refer to the old and the new row, and the list
    /// without its `WITH` clause. A row has no name if it is hidden or cannot be mentioned.
    fn row_names<'i>(
        &mut self,
        mut items: &'i [ast::SelectItem],
    ) -> Result<([Option<String>; 2], &'i [ast::SelectItem]), DbError> {
        let mut names = [None, None];
        while let [ast::SelectItem::ExprWithAlias { expr, alias }, rest @ ..] = items
            && let ast::Expr::Identifier(marker) = expr
            && let Some(row) = ROW_MARKERS.iter().position(|m| *m == marker.value)
        {
            let at = start_of(marker.span);
            self.require_syntax(PostgresVersion::V18, "with", at)?;
            if names[row].is_some() {
                let keyword = ROW_NAMES[row].to_ascii_uppercase();
                return error(
                    "42601",
                    format!("{keyword} cannot be specified multiple times"),
                    at,
                );
            }
            let name = ident(alias);
            if self.has_entry_named(&name) || names.iter().flatten().any(|other| *other == name) {
                return error(
                    "42712",
                    format!("table name \"{name}\" specified more than once"),
                    at,
                );
            }
            names[row] = Some(name);
            items = rest;
        }
        if self.is_at_least(PostgresVersion::V18) {
            for (row, name) in ROW_NAMES.into_iter().enumerate() {
                let is_taken =
                    self.has_entry_named(name) || names.iter().flatten().any(|n| n == name);
                if names[row].is_none() && !is_taken && mentions(items, name) {
                    names[row] = Some(name.to_owned());
                }
            }
        }
        Ok((names, items))
    }

    fn has_entry_named(&mut self, name: &str) -> bool {
        self.level().range.iter().any(|entry| *entry.alias == *name)
    }

    /// Binds `merge_action()`.
    pub(super) fn merge_action_call(&mut self, at: usize) -> Result<Typed, DbError> {
        let mut levels = self.levels.iter().rev().enumerate();
        let found = levels.find_map(|(distance, level)| Some((distance, level.returning?)));
        let Some((distance, entries)) = found.filter(|(_, entries)| entries.is_merge) else {
            let message =
                "MERGE_ACTION() can only be used in the RETURNING list of a MERGE command";
            return error("42601", message, at);
        };
        let action = Expr::Column {
            level: distance as u32,
            entry: entries.first as u32 + 2,
            column: 0,
        };
        Ok(Typed::new(action, Type::Text, at))
    }
}

/// Returns whether `name` occurs as a word in the list.
fn mentions(items: &[ast::SelectItem], name: &str) -> bool {
    items.iter().any(|item| {
        let text = item.to_string();
        let mut words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
        words.any(|word| word.eq_ignore_ascii_case(name))
    })
}
