//! Binds `SELECT`: the select list, grouping, ordering and locking clauses.

use std::sync::Arc;

use rowlock_model::{DbError, Dialect, Value};

use super::aggregate::{aggregate_kind, sort_key};
use super::alias::Reference;
use super::from::conjunct;
use super::group::GroupContext;
use super::query::plain_query;
use super::rules::{self, TypedExpr};
use super::{Binder, Clause, conditions};
use crate::errors;
use crate::limits;
use crate::parse::ast::{self, Node, NodeKind, SelectItem};
use crate::plan::cache::AccessPathCache;
use crate::plan::expr::{AggregateKind, Comparison, Expr, Unary, WindowKind};
use crate::plan::query::{
    Body, Conjunct, Grouping, KeyCondition, KeyOp, LockStrength, OutputColumn, Query, RangeKind,
    Select, SortBy, SortKey, Source,
};
use crate::plan::{TableUse, walk};

impl Binder<'_> {
    pub(super) fn select(
        &mut self,
        select: &ast::Select,
        query: &ast::Query,
    ) -> Result<Query, DbError> {
        for word in &select.modifiers {
            match *word {
                "SQL_CALC_FOUND_ROWS" => self.warn_deprecated(
                    1287,
                    "SQL_CALC_FOUND_ROWS is deprecated and will be removed in a future release. \
                     Consider using two separate queries instead.",
                ),
                "SQL_NO_CACHE" => self.warn_deprecated(
                    1681,
                    "'SQL_NO_CACHE' is deprecated and will be removed in a future release.",
                ),
                _ => {}
            }
        }
        let from = self.from(&select.from)?;
        self.apply_plan_hints(select.at, from.as_ref())?;
        self.apply_locking_clauses(&query.locks)?;
        // Only SQLite lets `WHERE` refer to the select list.
        let mut filter = Vec::new();
        if !self.is_sqlite() {
            filter = self.filter(select.filter.as_ref())?;
        }
        self.level().can_aggregate = true;
        self.level().grouped = !select.group.is_empty();
        self.named_windows(&select.windows)?;
        self.level().allows_windows = true;
        let (items, columns) = self.select_list(&select.items, select.at)?;
        let visible = items.len();
        let names = items.iter().zip(&columns);
        self.level().aliases = names
            .map(|(item, c)| (c.name.clone(), item.clone()))
            .collect();
        if self.is_sqlite() {
            self.level().alias_first = Some(false);
            filter = self.filter(select.filter.as_ref())?;
        }
        let keys = self.group_keys(select, &items)?;
        let having = match &select.having {
            Some(having) => Some(self.having(having, &keys)?),
            None => None,
        };
        self.level().alias_first = None;
        let mut targets = items;
        // MySQL checks the ORDER BY of a query that returns a single row, and then discards it.
        let has_one_row = select.group.is_empty() && !self.level().aggregates.is_empty();
        let sort = if has_one_row && self.dialect == Dialect::MySql {
            let counts = (self.level().aggregates.len(), self.level().windows.len());
            self.sort_select(query, &mut targets, visible, false)?;
            targets.truncate(visible);
            self.level().aggregates.truncate(counts.0);
            self.level().windows.truncate(counts.1);
            Vec::new()
        } else {
            self.sort_select(query, &mut targets, visible, select.distinct)?
        };
        self.finish_select(
            SelectParts {
                from,
                filter,
                keys,
                having,
                targets,
            },
            select,
            columns,
            sort,
        )
    }

    fn finish_select(
        &mut self,
        mut parts: SelectParts,
        select: &ast::Select,
        columns: Vec<OutputColumn>,
        sort: Vec<SortKey>,
    ) -> Result<Query, DbError> {
        let level = std::mem::take(self.level());
        let mut source = Source {
            range: level.range,
            from: parts.from,
            filter: parts.filter,
            path_cache: AccessPathCache::default(),
        };
        self.hoist_const_conditions(&mut source);
        conditions::extract_key_conditions(&mut source);
        check_database_filters(&source)?;
        let explicit = !select.group.is_empty();
        if !explicit && level.aggregates.is_empty() && self.dialect != Dialect::Sqlite {
            // Without grouping, `HAVING` filters each row but is not used to choose an index.
            let having = parts.having.take();
            source
                .filter
                .extend(having.map(|having| conjunct(having.expr)));
        }
        let grouped = explicit || !level.aggregates.is_empty() || parts.having.is_some();
        let mut targets: Vec<Expr> = parts.targets.iter().map(|t| t.expr.clone()).collect();
        let mut windows = level.windows;
        let is_sorted = !sort.is_empty();
        let mut grouping = None;
        if grouped {
            let representative = self.representative(&level.aggregates);
            let mut regroup = GroupContext {
                keys: parts.keys,
                aggregates: level.aggregates,
                source: &source,
                has_group_by: explicit,
            };
            for (i, target) in targets.iter_mut().enumerate() {
                let at = parts.targets[i].at;
                self.rewrite_for_groups(target, &mut regroup, i + 1, at)?;
            }
            for (index, window) in windows.iter_mut().enumerate() {
                let position = targets
                    .iter()
                    .position(|target| reads_window(target, index));
                let position = position.map_or(1, |position| position + 1);
                let mut result = Ok(());
                let mut pieces: Vec<&mut Expr> = window.args.iter_mut().collect();
                pieces.extend(window.partition.iter_mut().map(|(key, _)| key));
                for key in &mut window.order {
                    if let SortBy::Expr(by) = &mut key.by {
                        pieces.push(by);
                    }
                }
                if let WindowKind::Aggregate(aggregate) = &mut window.kind {
                    pieces.extend(&mut aggregate.args);
                    pieces.extend(&mut aggregate.filter);
                }
                for piece in pieces {
                    result = result.and(self.rewrite_for_groups(
                        piece,
                        &mut regroup,
                        position,
                        select.at,
                    ));
                }
                result?;
            }
            let mut having = parts.having.map(|having| having.expr);
            if let Some(having) = &mut having {
                self.rewrite_for_groups(having, &mut regroup, 1, select.at)?;
            }
            self.check_rollup(select, (is_sorted, !windows.is_empty()), &regroup)?;
            grouping = Some(Grouping {
                rollup: select.rollup,
                keys: regroup.keys,
                aggregates: regroup.aggregates,
                having,
                has_group_by: explicit,
                representative,
            });
        }
        // Values that pass through a temporary table take the types of its columns.
        let mut columns = columns;
        let temporary = (select.distinct && grouping.is_none()) || !windows.is_empty();
        if temporary && !self.is_sqlite() {
            for (column, target) in columns.iter_mut().zip(&targets) {
                if reads_rows(target) {
                    column.ty = rules::materialized_type(&column.ty, self.dialect);
                }
            }
        }
        let distinct = select.distinct.then(|| {
            columns
                .iter()
                .map(|c| rules::same_type_comparison(&c.ty, self.dialect))
                .collect()
        });
        let body = Body::Select(Box::new(Select {
            source,
            grouping,
            windows,
            targets,
            distinct,
        }));
        Ok(plain_query(body, columns, sort))
    }

    /// Applies locking clauses to the entries that they cover.
    fn apply_locking_clauses(&mut self, locks: &[ast::LockingClause]) -> Result<(), DbError> {
        for lock in locks {
            for name in &lock.of {
                let exists = self.level().range.iter().any(|e| e.alias == name.name);
                if !exists {
                    let display_name = &name.name;
                    return Err(errors::mysql(
                        3568,
                        "HY000",
                        format!("Unresolved table name `{display_name}` in locking clause."),
                    )
                    .at(name.at));
                }
            }
            let mut locked_tables = Vec::new();
            for entry in &mut self.level().range {
                let named = lock.of.iter().any(|name| name.name == entry.alias);
                if let RangeKind::Table(table) = &entry.kind
                    && (lock.of.is_empty() || named)
                {
                    entry.lock = Some(lock.clause);
                    if lock.clause.strength == LockStrength::Update {
                        locked_tables.push(Arc::clone(table));
                    }
                }
            }
            for table in locked_tables {
                self.record_table_use(&table, TableUse::LockingRead);
            }
        }
        Ok(())
    }

    /// Binds a select list. Returns the target expressions and the result columns.
    pub(super) fn select_list(
        &mut self,
        items: &[SelectItem],
        at: usize,
    ) -> Result<(Vec<TypedExpr>, Vec<OutputColumn>), DbError> {
        let mut targets = Vec::new();
        let mut columns = Vec::new();
        for item in items {
            match item {
                SelectItem::Star(qualifier, star_at) => {
                    let before = targets.len();
                    self.expand_star(qualifier.as_ref(), *star_at, &mut targets, &mut columns)?;
                    if targets.len() == before {
                        return Err(self.star_error(qualifier.as_ref(), *star_at));
                    }
                }
                SelectItem::Expr(node, alias) => {
                    let typed = self.expr(node)?;
                    let name = match alias {
                        Some(alias) => alias.name.clone(),
                        None => self.column_name(node, &typed),
                    };
                    columns.push(OutputColumn {
                        name,
                        ty: typed.ty.clone(),
                    });
                    targets.push(typed);
                }
            }
            self.check_column_count(targets.len(), at)?;
        }
        if targets.is_empty() {
            return errors::unsupported("an empty select list", at);
        }
        Ok((targets, columns))
    }

    /// Bounds the width of a result, which `*` can double at each level of a query.
    fn check_column_count(&self, count: usize, at: usize) -> Result<(), DbError> {
        limits::work(count / 16)?;
        match count {
            2_001.. if self.is_sqlite() => {
                Err(errors::sqlite(1, "too many columns in result set").at(at))
            }
            4_097.. => errors::unsupported("this many columns", at),
            _ => Ok(()),
        }
    }

    /// Returns the name of a result column that has no alias. SQLite names a plain column as
    /// declared in the table, MySQL as written in the query. Other expressions are named by their
    /// source text.
    fn column_name(&mut self, node: &Node, typed: &TypedExpr) -> Arc<str> {
        if let NodeKind::Name(parts) = &node.kind
            && let Some(last) = parts.last()
        {
            if self.is_sqlite()
                && let Expr::Column {
                    level: 0,
                    entry,
                    column,
                } = typed.expr
            {
                let range = &self.level().range;
                return range[entry as usize].columns[column as usize].name.clone();
            }
            if let Expr::Column {
                level: 0,
                entry,
                column,
            } = typed.expr
                && let RangeKind::Virtual(table) = &self.level().range[entry as usize].kind
                && table.uses_declared_names
            {
                return table.columns[column as usize].0.clone();
            }
            return last.name.clone();
        }
        if let NodeKind::Text(text) = &node.kind
            && !self.is_sqlite()
        {
            return text.as_str().into();
        }
        self.text.get(node.at..node.end).unwrap_or_default().into()
    }

    fn star_error(&mut self, qualifier: Option<&ast::TableName>, at: usize) -> DbError {
        let mut name = qualifier.map_or("*", |q| &*q.name.name).to_owned();
        if let Some(database) = qualifier.and_then(ast::TableName::database) {
            name = format!("{database}.{name}");
        }
        match qualifier {
            Some(_) => errors::for_dialect(
                self.dialect,
                1051,
                "42S02",
                format!("Unknown table '{name}'"),
                format!("no such table: {name}"),
            ),
            None => errors::for_dialect(
                self.dialect,
                1096,
                "HY000",
                "No tables used",
                "no tables specified",
            ),
        }
        .at(at)
    }

    fn expand_star(
        &mut self,
        qualifier: Option<&ast::TableName>,
        at: usize,
        targets: &mut Vec<TypedExpr>,
        columns: &mut Vec<OutputColumn>,
    ) -> Result<(), DbError> {
        let Some(level) = self.levels.last() else {
            return Ok(());
        };
        for (i, entry) in level.range.iter().enumerate() {
            let is_selected = match qualifier {
                Some(q) => {
                    self.same_table_name(&entry.alias, &q.name.name)
                        && !self.is_outside(entry, q.schema.as_ref())
                }
                None => !level.only_qualified.contains(&i),
            };
            if !is_selected {
                continue;
            }
            if let RangeKind::Virtual(table) = &entry.kind
                && table
                    .unsupported_columns
                    .iter()
                    .any(|name| table.columns.iter().all(|(known, _)| **known != **name))
                && !self.in_exists
            {
                return errors::unsupported("selecting all columns of this system table", at);
            }
            for (c, column) in entry.columns.iter().enumerate() {
                if qualifier.is_none() && level.merged.contains(&(i, c)) {
                    continue;
                }
                targets.push(TypedExpr {
                    expr: Expr::Column {
                        level: 0,
                        entry: i as u32,
                        column: c as u32,
                    },
                    ty: column.ty.clone(),
                    at,
                });
                columns.push(column.clone());
            }
        }
        Ok(())
    }

    fn group_keys(
        &mut self,
        select: &ast::Select,
        items: &[TypedExpr],
    ) -> Result<Vec<(Expr, Comparison)>, DbError> {
        let mut keys = Vec::new();
        for node in &select.group {
            let position = match &node.kind {
                NodeKind::Integer(text) => {
                    let key = ast::Order {
                        expr: node.clone(),
                        descending: false,
                        nulls_first: None,
                    };
                    Some(self.position(text, items.len(), &key, keys.len())?)
                }
                // MySQL's error for an aggregate names the item that is equal to it.
                NodeKind::Call(call) if self.dialect == Dialect::MySql && call.over.is_none() => {
                    let kind = aggregate_kind(&call.name.name.to_ascii_uppercase(), self.dialect);
                    match kind.filter(|kind| *kind != AggregateKind::First) {
                        Some(_) => {
                            let key = self.in_clause(Clause::Group, |binder| binder.expr(node))?;
                            items.iter().position(|item| item.expr == key.expr)
                        }
                        None => None,
                    }
                }
                _ => None,
            };
            self.level().no_aggregates = true;
            let typed = self.in_clause(Clause::Group, |binder| match position {
                Some(position) => {
                    let (name, item) = binder.level().aliases[position].clone();
                    let at = node.at;
                    binder.select_item(&name, TypedExpr { at, ..item }, Reference::Position)
                }
                None => binder.in_key(node, Some(false), |binder| binder.expr(node)),
            });
            self.level().no_aggregates = false;
            let typed = typed?;
            let by = rules::same_type_comparison(&typed.ty, self.dialect);
            keys.push((typed.expr, by));
        }
        Ok(keys)
    }

    /// Binds `HAVING`. On MySQL and MariaDB, an alias hides a column unless it is a grouping key.
    fn having(&mut self, having: &Node, keys: &[(Expr, Comparison)]) -> Result<TypedExpr, DbError> {
        let is_sqlite = self.is_sqlite();
        let level = self.level();
        if is_sqlite && !level.grouped && level.aggregates.is_empty() {
            return Err(errors::sqlite(1, "HAVING clause on a non-aggregate query").at(having.at));
        }
        let is_key = |name: &str| {
            keys.iter().any(|(key, _)| match *key {
                Expr::Column {
                    level: 0,
                    entry,
                    column,
                } => {
                    let column = &level.range[entry as usize].columns[column as usize];
                    column.name.eq_ignore_ascii_case(name)
                }
                _ => false,
            })
        };
        let mut visible = level.aliases.clone();
        visible
            .retain(|(name, item)| !is_key(name) || keys.iter().any(|(key, _)| *key == item.expr));
        let all = std::mem::replace(&mut level.aliases, visible);
        level.alias_first = Some(!is_sqlite);
        let having = self.in_clause(Clause::Having, |binder| binder.expr(having));
        self.level().aliases = all;
        having
    }

    fn sort_select(
        &mut self,
        query: &ast::Query,
        targets: &mut Vec<TypedExpr>,
        visible: usize,
        distinct: bool,
    ) -> Result<Vec<SortKey>, DbError> {
        let allows_hidden_keys = self.dialect == Dialect::MariaDb
            || (self.dialect == Dialect::MySql && !self.catalog.only_full_group_by());
        let mut sort = Vec::new();
        for key in &query.order {
            let number = match &key.expr.kind {
                NodeKind::Integer(text) => Some(text.clone()),
                // MariaDB treats every integer literal as a column position.
                NodeKind::Bool(false) if self.dialect == Dialect::MariaDb => Some("0".to_owned()),
                NodeKind::Unary(Unary::Negate, inner) if self.dialect == Dialect::MariaDb => {
                    match &inner.kind {
                        NodeKind::Integer(text) => Some(format!("-{text}")),
                        _ => None,
                    }
                }
                _ => None,
            };
            let position = if let Some(text) = &number {
                let position = self.position(text, visible, key, sort.len())?;
                if targets[position].ty.sorts_as_text() {
                    position
                } else {
                    targets.push(self.in_numeric_context(targets[position].clone()));
                    targets.len() - 1
                }
            } else {
                let mut typed = self.sort_expr(&key.expr, sort.len() + 1)?;
                if !typed.ty.sorts_as_text() {
                    typed = self.in_numeric_context(typed);
                }
                let index = targets.iter().position(|target| {
                    target.expr == typed.expr && target.ty.collation == typed.ty.collation
                });
                match index {
                    Some(position) => position,
                    None if distinct && !allows_hidden_keys => {
                        return errors::unsupported(
                            "DISTINCT with ORDER BY expressions that are not in the select list",
                            key.expr.at,
                        );
                    }
                    None => {
                        targets.push(typed);
                        targets.len() - 1
                    }
                }
            };
            let by = rules::same_type_comparison(&targets[position].ty, self.dialect);
            sort.push(sort_key(SortBy::Target(position), by, key));
        }
        Ok(sort)
    }

    /// Binds the key of `ORDER BY` that has this number, starting at 1.
    fn sort_expr(&mut self, key: &Node, number: usize) -> Result<TypedExpr, DbError> {
        let is_aggregated = self.level().grouped || !self.level().aggregates.is_empty();
        let typed = self.in_clause(Clause::Order, |binder| {
            binder.in_key(key, Some(true), |binder| binder.expr(key))
        })?;
        // Only on MariaDB can `ORDER BY` make a query aggregate its rows.
        let dialect = self.dialect;
        match self.level().aggregate_names.first() {
            Some(name) if !is_aggregated && dialect != Dialect::MariaDb => {
                let mysql = format!(
                    "Expression #{number} of ORDER BY contains aggregate function and applies to \
                     the result of a non-aggregated query"
                );
                let sqlite = format!("misuse of aggregate: {name}()");
                Err(errors::for_dialect(dialect, 3029, "HY000", mysql, sqlite).at(key.at))
            }
            _ => Ok(typed),
        }
    }
}

/// The parts of a `SELECT` before grouping is resolved.
struct SelectParts {
    from: Option<crate::plan::query::From>,
    filter: Vec<Conjunct>,
    keys: Vec<(Expr, Comparison)>,
    having: Option<TypedExpr>,
    targets: Vec<TypedExpr>,
}

/// Checks that a query on a system table that only has rows for the simulated database filters on
/// that database, or on table names that no system database has.
fn check_database_filters(source: &Source) -> Result<(), DbError> {
    for entry in &source.range {
        let RangeKind::Virtual(table) = &entry.kind else {
            continue;
        };
        let Some(column) = table.database_column else {
            continue;
        };
        let is_system_database = |operand: &Expr| {
            let Expr::Const(value) = operand else {
                return false;
            };
            let system_schemas = ["information_schema", "performance_schema", "mysql", "sys"];
            value
                .as_str()
                .is_some_and(|name| system_schemas.contains(&name))
        };
        let names = |condition: &KeyCondition| {
            condition.column == Some(column)
                && matches!(condition.op, KeyOp::Eq | KeyOp::In)
                && !condition.operands.iter().any(is_system_database)
        };
        let names_user_tables = |condition: &KeyCondition| {
            let column = condition.column.and_then(|at| table.columns.get(at));
            column
                .is_some_and(|(name, _)| matches!(&**name, "TABLE_NAME" | "REFERENCED_TABLE_NAME"))
                && matches!(condition.op, KeyOp::Eq | KeyOp::In)
                && condition.subquery.is_none()
                && condition.operands.iter().all(is_user_table_name)
        };
        if !entry
            .conditions
            .iter()
            .any(|c| names(c) || names_user_tables(c))
        {
            let feature = format!(
                "querying {} across all databases (without `{} = ..`)",
                table.name, table.columns[column].0
            );
            return errors::unsupported(feature, entry.position);
        }
        let excludes = |condition: &KeyCondition, view: &str| {
            let is_other = |operand: &Expr| matches!(operand, Expr::Const(Value::Text(name)) if !name.trim_end().eq_ignore_ascii_case(view));
            condition
                .column
                .is_some_and(|at| &*table.columns[at].0 == "TABLE_NAME")
                && matches!(condition.op, KeyOp::Eq | KeyOp::In)
                && condition.subquery.is_none()
                && condition.operands.iter().all(is_other)
        };
        for view in &table.omitted_views {
            if !entry.conditions.iter().any(|c| excludes(c, view)) {
                let feature = format!("the rows of {} for the view {view}", table.name);
                return errors::unsupported(feature, entry.position);
            }
        }
    }
    Ok(())
}

/// Returns whether an expression is a constant that is not the name of any system table.
fn is_user_table_name(operand: &Expr) -> bool {
    let mut system_tables = include_str!("system_tables.txt").lines();
    matches!(operand, Expr::Const(value) if value.as_str().is_some_and(|name| {
        !system_tables.any(|system| system.eq_ignore_ascii_case(name.trim_end()))
    }))
}

/// Returns whether an expression uses the window function at `index`.
fn reads_window(expr: &Expr, index: usize) -> bool {
    let mut reads = false;
    walk::expr(&mut expr.clone(), 0, &mut |part, depth| {
        reads |= depth == 0 && matches!(part, Expr::Window(i) if *i as usize == index);
        true
    });
    reads
}

/// Returns whether an expression reads a column of its own level. Other expressions are evaluated
/// only once.
fn reads_rows(expr: &Expr) -> bool {
    let mut reads = false;
    let mut expr = expr.clone();
    walk::expr(&mut expr, 0, &mut |part, depth| {
        reads |= match part {
            Expr::Column { level, .. } | Expr::Group { level, .. } => *level == depth,
            Expr::Window(_) => true,
            _ => false,
        };
        true
    });
    reads
}
