//! Query levels, namespaces and the resolution of column references.

use std::sync::Arc;

use rowlock_model::DbError;
use sqlparser::ast;

use super::returning::ReturningEntries;
use super::{Binder, Typed, error, ident, unsupported};
use crate::parse::tokens::start_of;
use crate::plan::expr::{Aggregate, Expr, SystemColumn, Window};
use crate::plan::query::{OutputColumn, RangeEntry, RangeKind};
use crate::plan::routine::{ArgumentType, Routine};
use crate::plan::types::{DeclaredType, Modifier, Type};

/// The part of a query in which an expression appears. It determines whether aggregates are
/// allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExprContext {
    /// The select list, `ORDER BY`, `DISTINCT ON`.
    Targets,
    /// `HAVING`.
    Having,
    /// Any other clause, with its name as it appears in messages.
    Clause(&'static str),
}

/// A column that can be referenced without a qualifier.
#[derive(Clone, Debug)]
pub(super) struct NamedColumn {
    pub(super) name: Arc<str>,
    pub(super) expr: Expr,
    pub(super) ty: Type,
    pub(super) modifier: Option<Modifier>,
}

/// The columns and tables that are in scope at a point in a query.
#[derive(Clone, Debug, Default)]
pub(super) struct Namespace {
    /// The columns, in the order in which `*` expands.
    pub(super) columns: Vec<NamedColumn>,
    /// Range-table entries that can qualify a column.
    pub(super) tables: Vec<usize>,
}

impl Namespace {
    pub(super) fn join(mut self, other: Namespace) -> Namespace {
        self.columns.extend(other.columns);
        self.tables.extend(other.tables);
        self
    }
}

/// A part of a window function call.
#[derive(Clone, Copy, Debug)]
pub(super) enum WindowPart {
    Arguments,
    Definition,
}

/// One query level of the statement being bound.
#[derive(Debug)]
pub(super) struct Level {
    /// The range table so far.
    pub(super) range: Vec<RangeEntry>,
    /// Declared types of the entries' columns.
    pub(super) declared: Vec<Vec<DeclaredType>>,
    /// The names that are currently in scope.
    pub(super) names: Namespace,
    /// Aggregates found so far.
    pub(super) aggregates: Vec<Aggregate>,
    /// Window functions found so far.
    pub(super) windows: Vec<Window>,
    /// The windows of the `WINDOW` clause.
    pub(super) named_windows: Vec<(String, ast::WindowSpec)>,
    /// The part of the query that is being bound.
    pub(super) context: ExprContext,
    /// Whether the binder is inside the arguments of an aggregate of this level.
    pub(super) in_aggregate: bool,
    /// The part of a window function call of this level that the binder is inside.
    pub(super) in_window: Option<WindowPart>,
    /// The entry of a set-returning function in the select list, which is joined last.
    pub(super) target_srf: Option<usize>,
    /// Whether the functions that are added to the range table come from the select list, where a
    /// composite result stays one column.
    pub(super) binds_target_sets: bool,
    /// The entries that are inlined common table expressions.
    pub(super) inlined: Vec<usize>,
    /// The column references outside aggregates, as entry, column and byte offset.
    pub(super) column_refs: Vec<(u32, u32, usize)>,
    /// The additional entries of the `RETURNING` list that is being bound.
    pub(super) returning: Option<ReturningEntries>,
}

/// Returns whether `*` omits a column, because it was dropped or is newer than the view that reads it.
pub(super) fn is_hidden(entry: &RangeEntry, column: usize) -> bool {
    match &entry.kind {
        RangeKind::Table(table) => {
            table.columns[column].dropped || entry.columns[column].name.is_empty()
        }
        _ => false,
    }
}

impl Level {
    pub(super) fn new(context: ExprContext) -> Level {
        Level {
            range: Vec::new(),
            declared: Vec::new(),
            names: Namespace::default(),
            aggregates: Vec::new(),
            windows: Vec::new(),
            named_windows: Vec::new(),
            context,
            in_aggregate: false,
            in_window: None,
            target_srf: None,
            binds_target_sets: false,
            inlined: Vec::new(),
            column_refs: Vec::new(),
            returning: None,
        }
    }

    /// Adds a range-table entry and returns the names that it brings into scope.
    pub(super) fn add(&mut self, entry: RangeEntry, declared: Vec<DeclaredType>) -> Namespace {
        let index = self.range.len();
        let columns = entry
            .columns
            .iter()
            .enumerate()
            .filter(|(i, _)| !is_hidden(&entry, *i))
            .map(|(i, c)| NamedColumn {
                name: c.name.clone(),
                expr: Expr::Column {
                    level: 0,
                    entry: index as u32,
                    column: i as u32,
                },
                ty: c.ty,
                modifier: declared.get(i).and_then(|d| d.modifier),
            })
            .collect();
        self.range.push(entry);
        self.declared.push(declared);
        Namespace {
            columns,
            tables: vec![index],
        }
    }
}

/// Creates a range-table entry with the default access path.
pub(super) fn entry(
    alias: &str,
    kind: RangeKind,
    columns: Vec<OutputColumn>,
    position: usize,
) -> RangeEntry {
    RangeEntry {
        alias: alias.into(),
        kind,
        columns,
        lateral: false,
        access: crate::plan::query::Access::Sequential,
        paths: Vec::new(),
        only: false,
        members: None,
        position,
        reference: None,
    }
}

/// Adjusts an expression for use `by` query levels deeper.
pub(super) fn shift_levels(expr: &Expr, by: u32) -> Expr {
    let mut expr = expr.clone();
    if by > 0 {
        crate::plan::walk::expr(&mut expr, 0, &mut |e, depth| {
            if let Expr::Column { level, .. }
            | Expr::System { level, .. }
            | Expr::Group { level, .. } = e
                && *level >= depth
            {
                *level += by;
            }
            true
        });
    }
    expr
}

impl Binder<'_> {
    /// Resolves an unqualified column reference.
    pub(super) fn column(&mut self, name: &ast::Ident) -> Result<Typed, DbError> {
        let at = start_of(name.span);
        let folded = ident(name);
        for distance in 0..self.levels.len() {
            let index = self.levels.len() - 1 - distance;
            let level = &self.levels[index];
            let mut found = level.names.columns.iter().filter(|c| *c.name == *folded);
            if let Some(column) = found.next() {
                if found.next().is_some() {
                    return error(
                        "42702",
                        format!("column reference \"{folded}\" is ambiguous"),
                        at,
                    );
                }
                let typed = Typed {
                    expr: shift_levels(&column.expr, distance as u32),
                    ty: column.ty,
                    modifier: column.modifier,
                    at,
                };
                self.check_variable_conflict(&folded, at)?;
                self.record_column_ref(index, distance, &typed);
                return Ok(typed);
            }
            if let Some(typed) = self.system_column(index, distance, None, &folded, at)? {
                return Ok(typed);
            }
        }
        if let Some(typed) = self.variable(&folded, at)? {
            return Ok(typed);
        }
        if let Some(row) = self.whole_row(&folded, at)? {
            return Ok(row);
        }
        let entries = self.levels.iter().flat_map(|level| &level.range);
        if let Some(catalog) = entries.filter_map(partial_catalog_name).next() {
            return unsupported(format!("this column of {catalog}"), at);
        }
        error("42703", format!("column \"{folded}\" does not exist"), at)
    }

    /// Records the position of a column reference, for grouping errors.
    pub(super) fn record_column_ref(&mut self, index: usize, distance: usize, typed: &Typed) {
        self.depend_on_reference(index + distance, &typed.expr);
        let level = &mut self.levels[index];
        if let Expr::Column {
            entry,
            column,
            level: l,
        } = typed.expr
            && l as usize == distance
            && !level.in_aggregate
        {
            level.column_refs.push((entry, column, typed.at));
        }
    }

    /// Resolves a qualified column reference.
    pub(super) fn qualified_column(&mut self, parts: &[ast::Ident]) -> Result<Typed, DbError> {
        let at = parts.first().map_or(0, |p| start_of(p.span));
        let (label, table, column) = match parts {
            [table, column] => (None, table, column),
            [label, table, column] => (Some(ident(label)), table, column),
            _ => return unsupported("a column reference with more than three parts", at),
        };
        let table = ident(table);
        let column = ident(column);
        let Some((index, distance, entry)) = self.find_table(&table) else {
            if let Some(typed) = self.qualified_variable(label.as_deref(), &table, &column, at)? {
                return Ok(typed);
            }
            return Err(self.no_such_table(&table, at));
        };
        let level = &self.levels[index];
        if level.returning.is_some_and(|extra| entry >= extra.first)
            && self
                .qualified_variable(label.as_deref(), &table, &column, at)?
                .is_some()
        {
            return unsupported(format!("RETURNING {table}, which is also a variable"), at);
        }
        let is_rival = |other: &usize| *other != entry && *level.range[*other].alias == *table;
        if level.returning.is_none() && level.names.tables.iter().any(is_rival) {
            return error(
                "42P09",
                format!("table reference \"{table}\" is ambiguous"),
                at,
            );
        }
        let columns = &level.range[entry].columns;
        let dropped = |i: usize| match &level.range[entry].kind {
            RangeKind::Table(t) => t.columns[i].dropped,
            _ => false,
        };
        let mut matching =
            (0..columns.len()).filter(|i| *columns[*i].name == *column && !dropped(*i));
        if let Some(i) = matching.next() {
            if matching.next().is_some() {
                return error(
                    "42702",
                    format!("column reference \"{column}\" is ambiguous"),
                    at,
                );
            }
            let typed = Typed {
                expr: Expr::Column {
                    level: distance as u32,
                    entry: entry as u32,
                    column: i as u32,
                },
                ty: columns[i].ty,
                modifier: level.declared[entry].get(i).and_then(|d| d.modifier),
                at,
            };
            self.record_column_ref(index, distance, &typed);
            return Ok(typed);
        }
        if let Some(typed) = self.system_column(index, distance, Some(entry), &column, at)? {
            return Ok(typed);
        }
        if let Some(catalog) = partial_catalog_name(&self.levels[index].range[entry]) {
            return unsupported(format!("this column of {catalog}"), at);
        }
        let takes_row = |routine: &Arc<Routine>| matches!(&routine.args[..], [only] if !matches!(only.ty, ArgumentType::Declared(d) if !matches!(d.ty, Type::Row(_))));
        if self.catalog.routines(None, &column).iter().any(takes_row) {
            return unsupported("a function in attribute notation", at);
        }
        error(
            "42703",
            format!("column {table}.{column} does not exist"),
            at,
        )
    }

    /// Resolves a table qualifier to its level index, level distance and entry.
    pub(super) fn find_table(&self, name: &str) -> Option<(usize, usize, usize)> {
        for distance in 0..self.levels.len() {
            let index = self.levels.len() - 1 - distance;
            let level = &self.levels[index];
            for &entry in &level.names.tables {
                if *level.range[entry].alias == *name {
                    return Some((index, distance, entry));
                }
            }
        }
        None
    }

    /// Returns 42P01 for a qualifier that is either out of scope or unknown.
    pub(super) fn no_such_table(&self, name: &str, at: usize) -> DbError {
        let hidden = self.levels.iter().any(|l| {
            l.range
                .iter()
                .any(|e| *e.alias == *name || table_name(e) == Some(name))
        });
        let message = if hidden {
            format!("invalid reference to FROM-clause entry for table \"{name}\"")
        } else {
            format!("missing FROM-clause entry for table \"{name}\"")
        };
        DbError::postgres("42P01", message).at(at)
    }

    /// Resolves a system column such as `ctid`, for the given entry or the only stored table in
    /// scope.
    fn system_column(
        &self,
        index: usize,
        distance: usize,
        entry: Option<usize>,
        name: &str,
        at: usize,
    ) -> Result<Option<Typed>, DbError> {
        let (column, ty) = match name {
            "ctid" => (SystemColumn::Ctid, Type::Tid),
            "xmin" => (SystemColumn::Xmin, Type::Xid),
            "xmax" => (SystemColumn::Xmax, Type::Xid),
            "tableoid" => (SystemColumn::TableOid, Type::Oid),
            "cmin" | "cmax" => return unsupported("cmin and cmax", at),
            _ => return Ok(None),
        };
        let level = &self.levels[index];
        let stored: Vec<usize> = level
            .names
            .tables
            .iter()
            .copied()
            .filter(|t| match entry {
                Some(entry) => entry == *t,
                // The columns of `old` and `new` are visible only with a qualifier.
                None => level.returning.is_none_or(|extra| *t < extra.first),
            })
            .filter(|t| matches!(level.range[*t].kind, RangeKind::Table(_)))
            .collect();
        match stored.as_slice() {
            [] => Ok(None),
            [entry] => Ok(Some(Typed::new(
                Expr::System {
                    level: distance as u32,
                    entry: *entry as u32,
                    column,
                },
                ty,
                at,
            ))),
            _ => error(
                "42702",
                format!("column reference \"{name}\" is ambiguous"),
                at,
            ),
        }
    }
}

/// Returns the name of an entry's system catalog if only some of its columns are modeled.
pub(super) fn partial_catalog_name(entry: &RangeEntry) -> Option<&str> {
    match &entry.kind {
        RangeKind::Virtual(view) if view.is_partial => Some(&view.name),
        _ => None,
    }
}

/// Returns the name of an entry's stored table.
fn table_name(entry: &RangeEntry) -> Option<&str> {
    match &entry.kind {
        RangeKind::Table(table) => Some(&table.name),
        _ => None,
    }
}
