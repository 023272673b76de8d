//! Query scopes and name resolution.

use std::sync::Arc;

use rowlock_model::{DbError, Value};

use super::Binder;
use super::alias::Reference;
use super::rules::{self, TypedExpr};
use crate::catalog::{Relation, Table, split_name, unqualified};
use crate::errors;
use crate::parse::ast::{Ident, Over, TableName};
use crate::plan::expr::{Aggregate, Expr, Window};
use crate::plan::query::{Kind, RangeEntry, RangeKind};
use crate::plan::trigger::{Side, parameter};
use crate::plan::walk;
use crate::types::{Affinity, DeclaredType};

/// Returns whether `column` exists in the real server's system table but is not modeled.
fn is_unsupported_column(kind: &RangeKind, column: &str) -> bool {
    match kind {
        RangeKind::Virtual(table) => {
            let mut unknown = table.unsupported_columns.iter();
            unknown.any(|name| name.eq_ignore_ascii_case(column))
        }
        _ => false,
    }
}

/// The name scope of one query level.
#[derive(Debug, Default)]
pub(super) struct Level {
    /// The range table built so far.
    pub(super) range: Vec<RangeEntry>,
    /// The columns that `USING` merged into an earlier column, as (entry, column). They are hidden
    /// from unqualified names and `*`.
    pub(super) merged: Vec<(usize, usize)>,
    /// Aliases of the select list, with their expressions.
    pub(super) aliases: Vec<(Arc<str>, TypedExpr)>,
    /// `None` if aliases are not visible; otherwise, whether they take precedence over columns
    /// outside aggregates.
    pub(super) alias_first: Option<bool>,
    /// Whether the sort or grouping key that is being bound is just a name.
    pub(super) key_is_name: bool,
    /// The aggregates found so far.
    pub(super) aggregates: Vec<Aggregate>,
    /// Their function names, as written.
    pub(super) aggregate_names: Vec<Arc<str>>,
    /// `WINDOW name AS (..)`.
    pub(super) named_windows: Vec<(Ident, Over)>,
    /// Whether window functions are allowed, which is only in a `SELECT`.
    pub(super) allows_windows: bool,
    /// The window functions found so far.
    pub(super) windows: Vec<Window>,
    /// Their function names, as written.
    pub(super) window_names: Vec<Arc<str>>,
    /// While a window function is being bound, the name of its window.
    pub(super) current_window: Option<Arc<str>>,
    /// Whether this is the select list of a `SELECT` or a later clause, the only places for an
    /// aggregate.
    pub(super) can_aggregate: bool,
    /// Whether aggregates are forbidden here, for example in the arguments of another aggregate.
    pub(super) no_aggregates: bool,
    /// Whether the query has a `GROUP BY`.
    pub(super) grouped: bool,
    /// Entries whose columns are only visible when qualified (`excluded`, `new`).
    pub(super) only_qualified: Vec<usize>,
}

impl Binder<'_> {
    /// Resolves a relation name, or returns the server's error.
    pub(super) fn relation(&mut self, name: &TableName) -> Result<Relation, DbError> {
        let schema = name.schema.as_ref().map(|s| &*s.name);
        if let Some(error) = self.catalog.unmodeled(&name.name.name, false) {
            return Err(error.at(name.name.at));
        }
        match self.catalog.relation(schema, &name.name.name) {
            Some(relation) => Ok(relation),
            // The real server has many more system tables than are modeled.
            None if !self.is_sqlite()
                && matches!(
                    &*schema
                        .unwrap_or(self.catalog.database())
                        .to_ascii_lowercase(),
                    "information_schema" | "performance_schema" | "mysql" | "sys"
                ) =>
            {
                let schema = schema.unwrap_or(self.catalog.database());
                let feature = format!("the table {schema}.{}", name.name.name);
                errors::unsupported(feature, name.name.at)
            }
            None => Err(self.no_such_table(name)),
        }
    }

    /// Returns the name under which the catalog stores a table or view.
    pub(super) fn stored_name(&self, name: &TableName) -> Arc<str> {
        self.catalog.stored_name(name.database(), &name.name.name)
    }

    /// Returns the name that qualifies the columns of a table.
    pub(super) fn default_alias(&self, table: &Table) -> Arc<str> {
        if self.is_sqlite() {
            Arc::clone(&table.name)
        } else {
            unqualified(&table.name).into()
        }
    }

    pub(super) fn no_such_table(&self, name: &TableName) -> DbError {
        let schema = name
            .schema
            .as_ref()
            .map_or(self.catalog.database(), |s| &*s.name);
        if self.dialect == rowlock_model::Dialect::MySql && !self.catalog.has_database(schema) {
            let message = format!("Unknown database '{schema}'");
            return errors::mysql(1049, "42000", message).at(name.name.at);
        }
        let display_name = &name.name.name;
        let sqlite = match &name.schema {
            Some(schema) => format!("no such table: {}.{display_name}", schema.name),
            None => format!("no such table: {display_name}"),
        };
        errors::for_dialect(
            self.dialect,
            1146,
            "42S02",
            format!("Table '{schema}.{display_name}' doesn't exist"),
            sqlite,
        )
        .at(name.name.at)
    }

    /// Resolves a name that must refer to a stored table.
    pub(super) fn table(&mut self, name: &TableName) -> Result<Arc<Table>, DbError> {
        match self.relation(name)? {
            Relation::Table(table) => Ok(table),
            Relation::View(_) => {
                errors::unsupported("a view as the target of a statement", name.name.at)
            }
            Relation::Virtual(_) => errors::unsupported("modifying a system table", name.name.at),
        }
    }

    pub(super) fn no_such_column(&self, display_name: &str, at: usize) -> DbError {
        errors::for_dialect(
            self.dialect,
            1054,
            "42S22",
            format!(
                "Unknown column '{display_name}' in '{}'",
                self.clause_name(self.clause)
            ),
            format!("no such column: {display_name}"),
        )
        .at(at)
    }

    /// Resolves a column reference of one to three parts.
    pub(super) fn column_ref(&mut self, parts: &[Ident], at: usize) -> Result<TypedExpr, DbError> {
        let Some((column, qualifier)) = parts.split_last() else {
            return errors::unsupported("an empty name", at);
        };
        let database = qualifier.iter().rev().nth(1);
        let qualifier = qualifier.last();
        if let Some(typed) = self.local_variable(qualifier, column, at)? {
            return Ok(typed);
        }
        if let Some(mut typed) = self.find_column((database, qualifier), column, at)? {
            // An alias expands to its whole expression.
            walk::reserve_copies(&mut typed.expr, 1)?;
            return Ok(typed);
        }
        if let Some(typed) = self.trigger_column(qualifier, column, at) {
            return Ok(typed);
        }
        if self.is_sqlite() && qualifier.is_none() && column.double_quoted {
            let value = Value::Text(column.name.clone());
            return Ok(TypedExpr::new(
                Expr::Const(value),
                Kind::Text,
                self.dialect,
                at,
            ));
        }
        let display_name: Vec<&str> = parts.iter().map(|part| &*part.name).collect();
        Err(self.no_such_column(&display_name.join("."), at))
    }

    /// Resolves a column of the row that fired a trigger.
    fn trigger_column(
        &self,
        qualifier: Option<&Ident>,
        column: &Ident,
        at: usize,
    ) -> Option<TypedExpr> {
        let table = self.trigger.as_ref()?;
        let side = Side::from_name(&qualifier?.name)?;
        let position = table.column(&column.name);
        let is = |name: &str| column.name.eq_ignore_ascii_case(name);
        let ty = match position {
            Some(position) => {
                let column = &table.columns[position];
                rules::column_type(&column.ty, column.collation)
            }
            None if is("rowid") || is("oid") || is("_rowid_") => {
                rules::default_type(Kind::Any, self.dialect)
            }
            None => return None,
        };
        Some(TypedExpr {
            expr: Expr::Param(parameter(table, side, position)),
            ty,
            at,
        })
    }

    fn find_column(
        &mut self,
        (database, qualifier): (Option<&Ident>, Option<&Ident>),
        column: &Ident,
        at: usize,
    ) -> Result<Option<TypedExpr>, DbError> {
        for (levels_up, level) in self.levels.iter().rev().enumerate() {
            let is_visible = qualifier.is_none() && level.alias_first.is_some();
            let aliases = if is_visible { &level.aliases[..] } else { &[] };
            let alias = aliases
                .iter()
                .find(|(name, _)| name.eq_ignore_ascii_case(&column.name));
            let hides_columns = alias.is_some()
                && levels_up == 0
                && level.alias_first == Some(true)
                && !level.no_aggregates;
            if !hides_columns
                && let Some(typed) = self.find_column_in_level(
                    level,
                    levels_up as u32,
                    (database, qualifier),
                    column,
                    at,
                )?
            {
                return Ok(Some(typed));
            }
            let Some((name, item)) = alias.cloned() else {
                continue;
            };
            if levels_up > 0 {
                // The item is itself a column of a query that is further out.
                if matches!(item.expr, Expr::Column { level: 1.., .. }) {
                    continue;
                }
                return errors::unsupported("an alias of an enclosing select list", at);
            }
            let reference = if level.key_is_name {
                Reference::Key
            } else {
                Reference::Operand
            };
            return self
                .select_item(&name, TypedExpr { at, ..item }, reference)
                .map(Some);
        }
        Ok(None)
    }

    fn find_column_in_level(
        &self,
        level: &Level,
        levels_up: u32,
        (database, qualifier): (Option<&Ident>, Option<&Ident>),
        column: &Ident,
        at: usize,
    ) -> Result<Option<TypedExpr>, DbError> {
        let mut found: Option<TypedExpr> = None;
        for (i, entry) in level.range.iter().enumerate() {
            match qualifier {
                // Table aliases are case-sensitive on MySQL. Using one alias in two different cases
                // is rare, and is an error only there.
                Some(qualifier) if !self.same_table_name(&entry.alias, &qualifier.name) => continue,
                None if level.only_qualified.contains(&i) => continue,
                _ if self.is_outside(entry, database) => continue,
                _ => {}
            }
            let position = entry
                .columns
                .iter()
                .position(|c| c.name.eq_ignore_ascii_case(&column.name));
            if let (Some(c), RangeKind::Virtual(table)) = (position, &entry.kind)
                && table.untracked_columns.contains(&&*table.columns[c].0)
            {
                let feature = format!("the column {} of this system table", column.name);
                return errors::unsupported(feature, at);
            }
            let typed = match position {
                Some(c) if qualifier.is_none() && level.merged.contains(&(i, c)) => continue,
                Some(c) => TypedExpr {
                    expr: Expr::Column {
                        level: levels_up,
                        entry: i as u32,
                        column: c as u32,
                    },
                    ty: entry.columns[c].ty.clone(),
                    at,
                },
                None if is_unsupported_column(&entry.kind, &column.name) => {
                    let feature = format!("the column {} of this system table", column.name);
                    return errors::unsupported(feature, at);
                }
                None => continue,
            };
            if found.is_some() {
                let display_name = &column.name;
                return Err(errors::for_dialect(
                    self.dialect,
                    1052,
                    "23000",
                    format!(
                        "Column '{display_name}' in {} is ambiguous",
                        self.clause_name(self.clause)
                    ),
                    format!("ambiguous column name: {display_name}"),
                )
                .at(at));
            }
            found = Some(typed);
        }
        if found.is_some() || !self.is_sqlite() {
            return Ok(found);
        }
        Ok(self.find_rowid(level, levels_up, qualifier, column, at))
    }

    /// Resolves `rowid`, `oid` or `_rowid_` on a rowid table that has no column of that name.
    fn find_rowid(
        &self,
        level: &Level,
        levels_up: u32,
        qualifier: Option<&Ident>,
        column: &Ident,
        at: usize,
    ) -> Option<TypedExpr> {
        let is = |name: &str| column.name.eq_ignore_ascii_case(name);
        if !is("rowid") && !is("oid") && !is("_rowid_") {
            return None;
        }
        let entry = level.range.iter().enumerate().find_map(|(i, entry)| {
            let named = match qualifier {
                Some(qualifier) => self.same_table_name(&entry.alias, &qualifier.name),
                None => !level.only_qualified.contains(&i),
            };
            let has = matches!(&entry.kind, RangeKind::Table(table) if !table.without_rowid);
            (named && has).then_some(i)
        })?;
        let declared = DeclaredType::Sqlite {
            name: "INTEGER".into(),
            affinity: Affinity::Integer,
        };
        Some(TypedExpr {
            expr: Expr::Rowid {
                level: levels_up,
                entry: entry as u32,
            },
            ty: rules::column_type(&declared, crate::types::Collation::Binary),
            at,
        })
    }

    /// Returns whether a qualifier names another database than that of an entry's table. The name of a
    /// database that does not exist is ignored, because a dump keeps it in the text of its views.
    pub(super) fn is_outside(&self, entry: &RangeEntry, database: Option<&Ident>) -> bool {
        let (RangeKind::Table(table), Some(database)) = (&entry.kind, database) else {
            return false;
        };
        !self.is_sqlite()
            && self.catalog.has_database(&database.name)
            && split_name(&table.name, self.catalog.primary_database()).0 != &*database.name
    }

    pub(super) fn same_table_name(&self, a: &str, b: &str) -> bool {
        if self.is_sqlite() {
            a.eq_ignore_ascii_case(b)
        } else {
            a == b
        }
    }
}
