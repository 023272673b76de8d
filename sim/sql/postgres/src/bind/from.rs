//! Binds `FROM` clauses (tables, joins, subqueries and references to common table expressions) and
//! resolves schema-qualified names.

use std::sync::Arc;

use rowlock_model::{DbError, PostgresVersion};
use sqlparser::ast::{self, JoinConstraint, JoinOperator, TableFactor};

use super::names::{ExprContext, NamedColumn, Namespace, entry};
use super::query::apply_column_aliases;
use super::references::Clause;
use super::select::conjuncts;
use super::{Binder, CteSource, Typed, error, ident, reject_if, start_offset, unsupported};
use crate::parse::control::TableLockMode;
use crate::parse::tokens::start_of;
use crate::plan::catalog::{Relation, Table};
use crate::plan::expr::{Compare, Expr, SetFunction};
use crate::plan::query::{Conjunct, From, Join, OutputColumn, RangeEntry, RangeKind};
use crate::plan::types::coerce::{Context, common_type};
use crate::plan::types::{DeclaredType, Type};

/// A bound table reference: its part of the join tree and the names that it brings into scope.
pub(super) type FromItem = (From, Namespace);

/// Validates an alias clause.
fn read_alias(alias: Option<&ast::TableAlias>) -> Result<Option<&ast::TableAlias>, DbError> {
    if let Some(alias) = alias {
        reject_if(
            alias.at.is_some(),
            "AT in an alias",
            start_of(alias.name.span),
        )?;
    }
    Ok(alias)
}

/// The relations in the server's system catalogs, as one schema and name per line.
const SYSTEM_CATALOGS: &str = include_str!("system_catalogs.txt");

/// Returns whether the server has a system catalog or system view with this name in `schema`.
pub fn is_system_relation(schema: &str, name: &str) -> bool {
    let mut lines = SYSTEM_CATALOGS.lines();
    lines.any(|line| line.split_once(' ') == Some((schema, name)))
}

/// Returns the error for a relation that was not found. A system catalog is reported as unsupported
/// rather than missing.
pub fn undefined_relation(schema: Option<&str>, name: &str) -> DbError {
    let full = display_name(schema, name);
    // Unqualified names are also looked up in `pg_catalog`.
    let schema = schema.unwrap_or("pg_catalog");
    if is_system_relation(schema, name) {
        DbError::unsupported(format!("the system catalog {full}"), None)
    } else {
        DbError::postgres("42P01", format!("relation \"{full}\" does not exist"))
    }
}

impl Binder<'_> {
    /// Binds the `FROM` list of the innermost level. Afterward, the level's namespace contains the
    /// names of all items.
    pub(super) fn from(&mut self, list: &[ast::TableWithJoins]) -> Result<Option<From>, DbError> {
        let mut whole: Option<From> = None;
        for item in list {
            // Only LATERAL items can reference items to their left, which they find in `names`.
            let (from, names) = self.table_with_joins(item)?;
            let before = std::mem::take(&mut self.level().names);
            self.level().names = before.join(names);
            whole = Some(match whole {
                None => from,
                Some(left) => From::Join {
                    kind: Join::Cross,
                    left: Box::new(left),
                    right: Box::new(from),
                    on: Vec::new(),
                },
            });
        }
        Ok(whole)
    }

    fn table_with_joins(&mut self, item: &ast::TableWithJoins) -> Result<FromItem, DbError> {
        let ast::TableWithJoins { relation, joins } = item;
        let (mut from, mut names) = self.table_factor(relation)?;
        for join in joins {
            let ast::Join {
                relation,
                global,
                join_operator,
            } = join;
            reject_if(*global, "GLOBAL JOIN", self.begin)?;
            // A LATERAL right side can reference the left side.
            let outside = self.level().names.clone();
            self.level().names = outside.clone().join(names.clone());
            let known = self.level().column_refs.len();
            let right = self.table_factor(relation);
            self.level().names = outside;
            let (right, right_names) = right?;
            let (kind, constraint) = join_kind(join_operator, self.begin)?;
            let level = self.level();
            let mut references = level.column_refs[known..].iter();
            if matches!(kind, Join::Right | Join::Full)
                && let Some((entry, _, at)) =
                    references.find(|r| names.tables.contains(&(r.0 as usize)))
            {
                let alias = &level.range[*entry as usize].alias;
                let message =
                    format!("invalid reference to FROM-clause entry for table \"{alias}\"");
                let detail =
                    "The combining JOIN type must be INNER or LEFT for a LATERAL reference.";
                return Err(DbError::postgres("42P10", message)
                    .with_detail(detail)
                    .at(*at));
            }
            let (on, joined_names) = self.join_constraint(kind, constraint, names, right_names)?;
            names = joined_names;
            from = From::Join {
                kind: if kind == Join::Inner && on.is_empty() {
                    Join::Cross
                } else {
                    kind
                },
                left: Box::new(from),
                right: Box::new(right),
                on,
            };
        }
        Ok((from, names))
    }

    /// Binds a join constraint: `ON`, `USING` or `NATURAL`.
    fn join_constraint(
        &mut self,
        kind: Join,
        constraint: Option<&JoinConstraint>,
        left: Namespace,
        right: Namespace,
    ) -> Result<(Vec<Conjunct>, Namespace), DbError> {
        match constraint {
            None | Some(JoinConstraint::None) => Ok((Vec::new(), left.join(right))),
            Some(JoinConstraint::On(tree)) => {
                let names = left.join(right);
                let outside = std::mem::replace(&mut self.level().names, names.clone());
                self.references.enter(Clause::JoinCondition);
                let typed = self.in_context(ExprContext::Clause("JOIN conditions"), |this| {
                    this.expr(tree)
                });
                self.references.enter(Clause::From);
                self.level().names = outside;
                let expr = self.condition(typed?, "JOIN/ON")?;
                Ok((conjuncts(expr), names))
            }
            Some(JoinConstraint::Using(columns)) => {
                let mut shared = Vec::with_capacity(columns.len());
                for name in columns {
                    match name.0.as_slice() {
                        [part] => match part.as_ident() {
                            Some(name) => shared.push((ident(name), start_of(name.span))),
                            None => return unsupported("this form of USING", self.begin),
                        },
                        _ => return unsupported("a qualified name in USING", self.begin),
                    }
                }
                self.using(kind, &shared, left, right)
            }
            Some(JoinConstraint::Natural) => {
                let shared: Vec<(String, usize)> = left
                    .columns
                    .iter()
                    .filter(|c| right.columns.iter().any(|r| r.name == c.name))
                    .map(|c| (c.name.to_string(), self.begin))
                    .collect();
                self.using(kind, &shared, left, right)
            }
            Some(JoinConstraint::UsingAlias(..)) => unsupported("an alias for USING", self.begin),
        }
    }

    /// Merges the columns that have the same name on both sides of a join.
    fn using(
        &mut self,
        kind: Join,
        shared: &[(String, usize)],
        mut left: Namespace,
        mut right: Namespace,
    ) -> Result<(Vec<Conjunct>, Namespace), DbError> {
        let mut on = Vec::with_capacity(shared.len());
        let mut merged = Vec::with_capacity(shared.len());
        for (name, at) in shared {
            let a = take_column(&mut left, name, "left", *at)?;
            let b = take_column(&mut right, name, "right", *at)?;
            for side in [&a, &b] {
                self.depend_on_reference(self.levels.len() - 1, &side.expr);
            }
            let typed = |c: &NamedColumn| Typed {
                expr: c.expr.clone(),
                ty: c.ty,
                modifier: c.modifier,
                at: *at,
            };
            let equal = self.operator(Compare::Eq.symbol(), typed(&a), typed(&b), *at)?;
            on.push(equal.expr);
            let ty = match common_type(&[a.ty, b.ty]) {
                Ok(ty) => ty,
                Err(_) => return unsupported("USING columns of incompatible types", *at),
            };
            let mut sides = Vec::new();
            for side in [typed(&a), typed(&b)] {
                sides.push(match self.coerce(side.clone(), ty, Context::Implicit)? {
                    Some(typed) => typed.expr,
                    None => side.expr,
                });
            }
            let second = sides.pop().unwrap_or(b.expr);
            let first = sides.pop().unwrap_or(a.expr);
            merged.push(NamedColumn {
                name: name.as_str().into(),
                expr: match kind {
                    Join::Right => second,
                    Join::Full => Expr::Coalesce(vec![first, second]),
                    Join::Cross | Join::Inner | Join::Left => first,
                },
                ty,
                modifier: a.modifier,
            });
        }
        let both = left.join(right);
        let mut columns = merged;
        columns.extend(both.columns);
        let names = Namespace {
            columns,
            tables: both.tables,
        };
        let on = if on.is_empty() {
            Vec::new()
        } else {
            conjuncts(Expr::And(on))
        };
        Ok((on, names))
    }

    fn table_factor(&mut self, factor: &TableFactor) -> Result<FromItem, DbError> {
        match factor {
            TableFactor::Table {
                name,
                alias,
                args,
                with_hints,
                version,
                with_ordinality,
                partitions,
                json_path,
                sample,
                index_directives,
                inheritance,
            } => {
                let at = name_offset(name, self.begin);
                reject_if(!with_hints.is_empty(), "table hints", at)?;
                reject_if(version.is_some(), "a table version", at)?;
                reject_if(!partitions.is_empty(), "PARTITION", at)?;
                reject_if(json_path.is_some(), "a JSON path on a table reference", at)?;
                reject_if(sample.is_some(), "TABLESAMPLE", at)?;
                reject_if(!index_directives.is_empty(), "index hints", at)?;
                let alias = read_alias(alias.as_ref())?;
                match args {
                    Some(ast::TableFunctionArgs { args, settings }) => {
                        reject_if(settings.is_some(), "SETTINGS", at)?;
                        self.function_item(name, args, *with_ordinality, alias, at)
                    }
                    None => {
                        reject_if(*with_ordinality, "WITH ORDINALITY on a table", at)?;
                        let only = matches!(inheritance, Some(ast::TableInheritance::Only { .. }));
                        let item = self.relation(name, alias, at)?;
                        if only && let Some(entry) = self.level().range.last_mut() {
                            entry.only = true;
                        }
                        Ok(item)
                    }
                }
            }
            TableFactor::Derived {
                lateral,
                subquery,
                alias,
                sample,
            } => {
                reject_if(sample.is_some(), "TABLESAMPLE", self.begin)?;
                self.derived(*lateral, subquery, read_alias(alias.as_ref())?)
            }
            TableFactor::Function {
                lateral: _,
                name,
                args,
                with_ordinality,
                alias,
            } => {
                let at = name_offset(name, self.begin);
                self.function_item(
                    name,
                    args,
                    *with_ordinality,
                    read_alias(alias.as_ref())?,
                    at,
                )
            }
            TableFactor::UNNEST {
                alias,
                array_exprs,
                with_offset,
                with_offset_alias,
                with_ordinality,
            } => {
                let alias = read_alias(alias.as_ref())?;
                reject_if(
                    *with_offset || with_offset_alias.is_some(),
                    "WITH OFFSET",
                    self.begin,
                )?;
                let at = array_exprs
                    .first()
                    .map_or(self.begin, |a| start_offset(a, self.begin));
                let mut arrays = Vec::with_capacity(array_exprs.len());
                for array in array_exprs {
                    let context = ExprContext::Clause("functions in FROM");
                    arrays.push(self.in_context(context, |this| this.expr(array))?);
                }
                self.unnest(arrays, *with_ordinality, alias, at)
            }
            TableFactor::NestedJoin {
                table_with_joins,
                alias,
            } => {
                reject_if(alias.is_some(), "an alias for a join", self.begin)?;
                self.deeper(1, |this| this.table_with_joins(table_with_joins))
            }
            _ => unsupported("this table expression", self.begin),
        }
    }

    /// Binds a reference to a table, view or common table expression.
    fn relation(
        &mut self,
        name: &ast::ObjectName,
        alias: Option<&ast::TableAlias>,
        at: usize,
    ) -> Result<FromItem, DbError> {
        let (schema, bare) = self.split_name(name, at)?;
        if schema.is_none()
            && let Some(item) = self.cte_item(&bare, alias, at)?
        {
            return Ok(item);
        }
        if schema.is_none()
            && let Some((rows, columns)) = self.transition_table(&bare)
        {
            let columns = columns.iter().map(|(name, ty)| (&**name, *ty)).collect();
            return self.rows_item(
                &bare,
                SetFunction::Rows,
                vec![rows],
                columns,
                false,
                alias,
                at,
            );
        }
        let Some(relation) = self.named_relation(schema.as_deref(), &bare) else {
            return Err(undefined_relation(schema.as_deref(), &bare).at(at));
        };
        let display_name = alias.map_or(bare.clone(), |a| ident(&a.name));
        match relation {
            Relation::Table(table) if table.is_type => {
                error("42809", format!("\"{bare}\" is a composite type"), at)
            }
            Relation::Table(table) => {
                self.references
                    .add(&table, TableLockMode::AccessShare, true);
                if self.needs_rows && table.materialized.as_ref().is_some_and(|m| !m.is_populated) {
                    let message = format!("materialized view \"{bare}\" has not been populated");
                    return Err(DbError::postgres("55000", message));
                }
                match &table.view {
                    Some(view) => self.view_item(&table, view, &display_name, alias, at),
                    None => self.table_item(&table, &display_name, alias, at),
                }
            }
            Relation::Virtual(view) => {
                let columns: Vec<OutputColumn> = view
                    .columns
                    .iter()
                    .map(|(name, ty)| OutputColumn {
                        name: name.clone(),
                        ty: *ty,
                    })
                    .collect();
                self.item(&display_name, RangeKind::Virtual(view), columns, alias, at)
            }
            Relation::Sequence(sequence) => {
                let columns = [
                    ("last_value", Type::Int8),
                    ("log_cnt", Type::Int8),
                    ("is_called", Type::Bool),
                ]
                .map(|(name, ty)| OutputColumn {
                    name: name.into(),
                    ty,
                });
                self.item(
                    &display_name,
                    RangeKind::Sequence(sequence),
                    columns.to_vec(),
                    alias,
                    at,
                )
            }
            Relation::Index(_) => error("42809", format!("cannot open relation \"{bare}\""), at),
        }
    }

    /// Adds a stored table to the range table.
    pub(super) fn table_item(
        &mut self,
        table: &Arc<Table>,
        display_name: &str,
        alias: Option<&ast::TableAlias>,
        at: usize,
    ) -> Result<FromItem, DbError> {
        let columns: Vec<OutputColumn> = table
            .columns
            .iter()
            .enumerate()
            .map(|(at, c)| OutputColumn {
                name: self.visible_column_name(table, at),
                ty: c.declared.ty,
            })
            .collect();
        let declared = table.columns.iter().map(|c| c.declared).collect();
        let columns = match alias {
            Some(alias) if !alias.columns.is_empty() => {
                reject_if(
                    table.columns.iter().any(|c| c.dropped),
                    "column aliases on a table with dropped columns",
                    at,
                )?;
                apply_column_aliases(&columns, alias, at)?
            }
            _ => columns,
        };
        self.check_alias(display_name, at)?;
        let mut entry = entry(display_name, RangeKind::Table(table.clone()), columns, at);
        entry.reference = self.references.id_of_last(table.id);
        Ok(self.add_entry(entry, declared))
    }

    /// Adds an entry other than a stored table to the range table.
    pub(super) fn item(
        &mut self,
        display_name: &str,
        kind: RangeKind,
        columns: Vec<OutputColumn>,
        alias: Option<&ast::TableAlias>,
        at: usize,
    ) -> Result<FromItem, DbError> {
        let columns = match alias {
            Some(alias) => apply_column_aliases(&columns, alias, at)?,
            None => columns,
        };
        self.check_alias(display_name, at)?;
        let declared = columns.iter().map(|c| DeclaredType::from(c.ty)).collect();
        Ok(self.add_entry(entry(display_name, kind, columns, at), declared))
    }

    fn add_entry(&mut self, entry: RangeEntry, declared: Vec<DeclaredType>) -> FromItem {
        self.references.name_last(&entry.alias);
        let level = self.level();
        let index = level.range.len();
        let names = level.add(entry, declared);
        (From::Entry(index), names)
    }

    /// Returns 42712 if the alias is already in use.
    fn check_alias(&mut self, display_name: &str, at: usize) -> Result<(), DbError> {
        if self.level().range.len() >= 63 {
            return unsupported("more than 63 tables in one query", at);
        }
        if !display_name.is_empty() && self.level().range.iter().any(|e| *e.alias == *display_name)
        {
            return Err(DbError::postgres(
                "42712",
                format!("table name \"{display_name}\" specified more than once"),
            ));
        }
        Ok(())
    }

    fn cte_item(
        &mut self,
        name: &str,
        alias: Option<&ast::TableAlias>,
        at: usize,
    ) -> Result<Option<FromItem>, DbError> {
        let Some(found) = self.ctes.iter().rev().find(|c| *c.name == *name).cloned() else {
            return Ok(None);
        };
        let display_name = alias.map_or(name.to_owned(), |a| ident(&a.name));
        let kind = match found.source {
            CteSource::Materialized(id) => {
                if found.columns.is_empty() {
                    return error(
                        "0A000",
                        format!("WITH query \"{name}\" does not have a RETURNING clause"),
                        at,
                    );
                }
                self.correlated_cte_reads += u32::from(found.is_correlated);
                RangeKind::Cte(id)
            }
            CteSource::Inline {
                query,
                ctes,
                levels,
            } => {
                // The query sees the scope of its definition, not the levels entered since.
                let later = self.ctes.split_off(ctes);
                let hidden: Vec<Namespace> = self.levels[levels.saturating_sub(1)..]
                    .iter_mut()
                    .map(|l| std::mem::take(&mut l.names))
                    .collect();
                self.references.enter(Clause::Inlined);
                let bound = self.query(&query, &[]);
                self.references.enter(Clause::From);
                for (level, names) in self.levels[levels.saturating_sub(1)..]
                    .iter_mut()
                    .zip(hidden)
                {
                    level.names = names;
                }
                self.ctes.extend(later);
                let bound = bound?;
                let index = self.level().range.len();
                self.level().inlined.push(index);
                RangeKind::Subquery(Box::new(bound))
            }
        };
        self.item(&display_name, kind, found.columns, alias, at)
            .map(Some)
    }

    fn derived(
        &mut self,
        lateral: bool,
        subquery: &ast::Query,
        alias: Option<&ast::TableAlias>,
    ) -> Result<FromItem, DbError> {
        let at = self.parenthesis_before(start_offset(subquery, self.begin));
        if alias.is_none() && !self.is_at_least(PostgresVersion::V16) {
            let kind = match &*subquery.body {
                ast::SetExpr::Values(_) => "VALUES",
                _ => "subquery",
            };
            return error("42601", format!("{kind} in FROM must have an alias"), at);
        }
        let hidden = if lateral {
            None
        } else {
            Some(std::mem::take(&mut self.level().names))
        };
        let query = self.query(subquery, &[]);
        if let Some(names) = hidden {
            self.level().names = names;
        }
        let query = query?;
        let columns = query.columns.clone();
        let display_name = alias.map(|alias| ident(&alias.name)).unwrap_or_default();
        let item = self.item(
            &display_name,
            RangeKind::Subquery(Box::new(query)),
            columns,
            alias,
            at,
        )?;
        if let Some(entry) = self.level().range.last_mut() {
            entry.lateral = lateral;
        }
        Ok(item)
    }

    /// Returns the schema and name for a new object.
    ///
    /// # Errors
    /// Returns 3F000 if the schema does not exist.
    pub(super) fn new_name(
        &self,
        name: &ast::ObjectName,
        at: usize,
    ) -> Result<(Arc<str>, String), DbError> {
        let (schema, name) = self.split_name(name, at)?;
        let schema = match schema {
            Some(schema) => {
                self.require_schema(&schema).map_err(|e| e.at(at))?;
                Some(schema.into())
            }
            None => self.catalog.creation_schema(),
        };
        match schema {
            Some(schema) => Ok((schema, name)),
            None => error("3F000", "no schema has been selected to create in", at),
        }
    }

    /// Returns 3F000 if the schema does not exist.
    pub(super) fn require_schema(&self, name: &str) -> Result<(), DbError> {
        let is_system_schema = matches!(name, "pg_catalog" | "information_schema");
        if is_system_schema || self.catalog.has_schema(name) {
            Ok(())
        } else {
            let message = format!("schema \"{name}\" does not exist");
            Err(DbError::postgres("3F000", message))
        }
    }

    /// Returns the schema in which to look up a function. Built-in functions are found without one.
    pub(super) fn function_schema(
        &self,
        schema: Option<String>,
        at: usize,
    ) -> Result<Option<String>, DbError> {
        if let Some(schema) = &schema
            && !(schema == crate::plan::catalog::TEMPORARY && self.catalog.has_temporary_schema())
        {
            self.require_schema(schema).map_err(|e| e.at(at))?;
        }
        Ok(schema.filter(|schema| schema != "pg_catalog"))
    }

    /// Splits a relation name into its schema and bare name.
    pub(super) fn split_name(
        &self,
        name: &ast::ObjectName,
        at: usize,
    ) -> Result<(Option<String>, String), DbError> {
        let mut parts = Vec::with_capacity(name.0.len());
        for part in &name.0 {
            match part.as_ident() {
                Some(part) => parts.push(ident(part)),
                None => return unsupported("this name", at),
            }
        }
        match parts.len() {
            1 => Ok((None, parts.remove(0))),
            2 => {
                let bare = parts.pop().unwrap_or_default();
                Ok((parts.pop(), bare))
            }
            _ => unsupported("a name with more than two parts", at),
        }
    }
}

/// Formats a possibly qualified name as it appears in messages.
pub(super) fn display_name(schema: Option<&str>, name: &str) -> String {
    match schema {
        Some(schema) => format!("{schema}.{name}"),
        None => name.to_owned(),
    }
}

/// Returns the start offset of a name.
pub(super) fn name_offset(name: &ast::ObjectName, fallback: usize) -> usize {
    name.0
        .first()
        .and_then(|p| p.as_ident())
        .map_or(fallback, |i| start_of(i.span))
}

fn take_column(
    names: &mut Namespace,
    name: &str,
    side: &str,
    at: usize,
) -> Result<NamedColumn, DbError> {
    let mut found = (0..names.columns.len()).filter(|i| *names.columns[*i].name == *name);
    let Some(first) = found.next() else {
        return Err(DbError::postgres(
            "42703",
            format!("column \"{name}\" specified in USING clause does not exist in {side} table"),
        ));
    };
    if found.next().is_some() {
        return error(
            "42702",
            format!("common column name \"{name}\" appears more than once in {side} table"),
            at,
        );
    }
    Ok(names.columns.remove(first))
}

fn join_kind(
    operator: &JoinOperator,
    at: usize,
) -> Result<(Join, Option<&JoinConstraint>), DbError> {
    Ok(match operator {
        JoinOperator::Join(c) | JoinOperator::Inner(c) => (Join::Inner, Some(c)),
        JoinOperator::Left(c) | JoinOperator::LeftOuter(c) => (Join::Left, Some(c)),
        JoinOperator::Right(c) | JoinOperator::RightOuter(c) => (Join::Right, Some(c)),
        JoinOperator::FullOuter(c) => (Join::Full, Some(c)),
        JoinOperator::CrossJoin(JoinConstraint::None) => (Join::Cross, None),
        _ => return unsupported("this kind of join", at),
    })
}
