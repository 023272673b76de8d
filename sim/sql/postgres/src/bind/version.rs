//! The syntax and functions that depend on the server's version.

use rowlock_model::{DbError, PostgresVersion};
use sqlparser::ast;

use super::table::NewTable;
use super::{Binder, error, ident, reject_if, unsupported};
use crate::parse::newer::{VIRTUAL_MARKER, marked};
use crate::plan::catalog::{Check, Table};
use crate::plan::expr::Expr;
use crate::plan::query::Source;
use crate::plan::walk;

/// The functions that were added after PostgreSQL 15, or that got new signatures, by the version
/// that added them (from `pg_proc`). Names that start with `pg_` or `json` and internal support
/// functions are omitted.
const NEWER_FUNCTIONS: [(PostgresVersion, &[&str]); 3] = [
    (
        PostgresVersion::V16,
        &[
            "any_value",
            "array_sample",
            "array_shuffle",
            "date_add",
            "date_subtract",
            "erf",
            "erfc",
            "random_normal",
            "system_user",
        ],
    ),
    (
        PostgresVersion::V17,
        &[
            "icu_unicode_version",
            "merge_action",
            "random",
            "timezone",
            "to_bin",
            "to_oct",
            "to_regtypemod",
            "unicode_assigned",
            "unicode_version",
            "uuid_extract_timestamp",
            "uuid_extract_version",
            "xmltext",
        ],
    ),
    (
        PostgresVersion::V18,
        &[
            "array_reverse",
            "array_sort",
            "casefold",
            "crc32",
            "crc32c",
            "gamma",
            "has_largeobject_privilege",
            "lgamma",
            "reverse",
            "uuidv4",
            "uuidv7",
        ],
    ),
];

impl Binder<'_> {
    /// Returns whether the server's version is `version` or newer.
    pub(super) fn is_at_least(&self, version: PostgresVersion) -> bool {
        self.catalog.server_version() >= version
    }

    /// Returns whether the server has `name` as one of the functions added after PostgreSQL 15.
    pub(super) fn has_newer_function(&self, name: &str) -> bool {
        let mut lists = NEWER_FUNCTIONS.iter();
        lists.any(|(since, names)| self.is_at_least(*since) && names.contains(&name))
    }

    /// Makes the cost estimates of a source follow the server's version.
    pub(super) fn apply_version_to_costs(&self, source: &mut Source) {
        let rescan = source.rescan.iter_mut();
        let rescan = rescan.flat_map(|rescan| [&mut rescan.outer, &mut rescan.lookup]);
        for paths in rescan.chain(source.access_paths.as_deref_mut()) {
            paths.shares_descents = self.is_at_least(PostgresVersion::V17);
            paths.skips_full_sort = self.is_at_least(PostgresVersion::V16);
        }
    }

    /// Returns the expression of a generated column, and whether the column is virtual, which
    /// requires PostgreSQL 18.
    pub(super) fn generation_expr<'t>(
        &self,
        tree: &'t ast::Expr,
    ) -> Result<(&'t ast::Expr, bool), DbError> {
        let Some((tree, at)) = marked(tree, VIRTUAL_MARKER) else {
            return Ok((tree, false));
        };
        let rest = self.text.get(at..).unwrap_or_default();
        let word = rest.split(|c: char| !c.is_ascii_alphabetic()).next();
        let token = word.filter(|word| !word.is_empty()).or(rest.get(..1));
        let token = token.unwrap_or_default().to_ascii_lowercase();
        self.require_syntax(PostgresVersion::V18, &token, at)?;
        Ok((tree, true))
    }

    /// Adds a `NOT NULL` table constraint, which requires PostgreSQL 18.
    pub(super) fn not_null_constraint(
        &mut self,
        new: &mut NewTable,
        name: Option<String>,
        column: &ast::Expr,
        at: usize,
    ) -> Result<(), DbError> {
        self.require_syntax(PostgresVersion::V18, "not", at)?;
        let expr = self.row_expr(&new.table, "check constraints", column)?.expr;
        let Expr::Column { column, .. } = expr else {
            return unsupported("this NOT NULL constraint", at);
        };
        let table = &new.table;
        let column = column as usize;
        let mut existing = table.checks.iter().filter_map(Check::not_null_column);
        let is_second = table.columns[column].not_null || existing.any(|other| other == column);
        reject_if(is_second, "a second NOT NULL constraint on a column", at)?;
        let column_name = table.columns[column].name.clone();
        let name = name.unwrap_or_else(|| self.choose_name(new, &column_name, "not_null"));
        new.table.checks.push(Check {
            name: name.into(),
            expr: Expr::IsNull {
                expr: Box::new(expr),
                negated: true,
            },
            validated: true,
            is_not_null: true,
            deparsed: Default::default(),
        });
        Ok(())
    }

    /// Rejects an action of `ALTER TABLE` that names the `NOT NULL` constraint of a column definition.
    /// Such a constraint has a name since PostgreSQL 18, which the children of its table inherit.
    pub(super) fn reject_not_null_name(
        &self,
        table: &Table,
        operation: &ast::AlterTableOperation,
        at: usize,
    ) -> Result<(), DbError> {
        use ast::AlterTableOperation::{DropConstraint, RenameConstraint, ValidateConstraint};
        let (DropConstraint { name, .. }
        | ValidateConstraint { name }
        | RenameConstraint { old_name: name, .. }) = operation
        else {
            return Ok(());
        };
        let name = ident(name);
        if !self.is_at_least(PostgresVersion::V18) || table.checks.iter().any(|c| *c.name == *name)
        {
            return Ok(());
        }
        // The server appends a number to a generated name that is taken.
        let stem = name.trim_end_matches(|c: char| c.is_ascii_digit());
        let mut names = (0..table.columns.len()).filter_map(|column| table.not_null_name(column));
        let is_named = names.any(|known| *known == *name || *known == *stem);
        reject_if(is_named, "naming the NOT NULL constraint of a column", at)?;
        let mut parents = table
            .parents
            .iter()
            .filter_map(|id| self.catalog.table(*id));
        parents.try_for_each(|parent| self.reject_not_null_name(&parent, operation, at))
    }

    /// Returns the syntax error of servers older than `since`, at the first occurrence of `keyword`
    /// from byte offset `from` on.
    pub(super) fn require_syntax(
        &self,
        since: PostgresVersion,
        keyword: &str,
        from: usize,
    ) -> Result<(), DbError> {
        if self.is_at_least(since) {
            return Ok(());
        }
        let rest = self.text.get(from..).unwrap_or_default();
        let at = from + rest.to_ascii_lowercase().find(keyword).unwrap_or(0);
        let spelling = self.text.get(at..at + keyword.len()).unwrap_or(keyword);
        error(
            "42601",
            format!("syntax error at or near \"{spelling}\""),
            at,
        )
    }
}

/// Returns the positions of the columns that an expression over one row reads.
pub(super) fn columns_read(expr: &Expr) -> Vec<usize> {
    let mut columns = Vec::new();
    walk::expr(&mut expr.clone(), 0, &mut |e, _| {
        if let Expr::Column { column, .. } = e {
            columns.push(*column as usize);
        }
        true
    });
    columns
}

/// Returns 0A000 if one of `columns` is a virtual generated column. `objects` names what would be
/// created on it, in the plural.
pub(super) fn reject_virtual_columns(
    table: &Table,
    columns: impl IntoIterator<Item = usize>,
    objects: &str,
) -> Result<(), DbError> {
    if columns.into_iter().any(|c| table.columns[c].is_virtual) {
        let message = format!("{objects} on virtual generated columns are not supported");
        return Err(DbError::postgres("0A000", message));
    }
    Ok(())
}
