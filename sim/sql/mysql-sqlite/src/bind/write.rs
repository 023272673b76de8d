//! Binds `UPDATE` and `DELETE`, and the assignments and `RETURNING` clauses that they share with
//! `INSERT`.

use std::sync::Arc;

use rowlock_model::{DbError, Dialect};

use super::expr::coerce_hex_literal;
use super::from::{can_be_merged, tables_in_from};
use super::names::Level;
use super::{Binder, BoundStatement, Clause, conditions, eliminate};
use crate::catalog::Table;
use crate::errors;
use crate::parse::ast::{self, Ident, Node, NodeKind, SelectItem, TableRef};
use crate::plan::cache::AccessPathCache;
use crate::plan::expr::Expr;
use crate::plan::query::{Cte, CteBody, OutputColumn, RangeKind, SortBy, SortKey, Source};
use crate::plan::{Assignment, Delete, PlanKind, TableUse, Update, walk};

/// The column that a name in an `INSERT` column list or a `SET` list refers to.
pub(super) enum TargetColumn {
    Column(usize),
    Rowid,
}

impl Binder<'_> {
    pub(super) fn target_column(&self, table: &Table, name: &Ident) -> Option<TargetColumn> {
        if let Some(column) = table.column(&name.name) {
            return Some(TargetColumn::Column(column));
        }
        let is = |word: &str| name.name.eq_ignore_ascii_case(word);
        let rowid =
            self.is_sqlite() && !table.without_rowid && (is("rowid") || is("oid") || is("_rowid_"));
        rowid.then_some(TargetColumn::Rowid)
    }

    /// Binds a `SET` list over one or more tables.
    pub(super) fn assignments(
        &mut self,
        set: &[ast::Assignment],
    ) -> Result<Vec<Assignment>, DbError> {
        let mut bound = Vec::new();
        for assignment in set {
            if let [path] = &assignment.columns[..] {
                let value = self.expr(&assignment.value)?.expr;
                bound.push(self.assignment(path, value)?);
                continue;
            }
            let NodeKind::Row(values) = &assignment.value.kind else {
                return errors::unsupported(
                    "assigning a subquery to several columns",
                    assignment.value.at,
                );
            };
            if values.len() != assignment.columns.len() {
                let message = format!(
                    "{} columns assigned {} values",
                    assignment.columns.len(),
                    values.len()
                );
                return Err(errors::sqlite(1, message).at(assignment.value.at));
            }
            for (path, value) in assignment.columns.iter().zip(values) {
                let value = self.expr(value)?.expr;
                bound.push(self.assignment(path, value)?);
            }
        }
        Ok(bound)
    }

    fn assignment(&mut self, path: &[Ident], value: Expr) -> Result<Assignment, DbError> {
        let Some((column, qualifier)) = path.split_last() else {
            return errors::unsupported("an empty name", 0);
        };
        let mut found = None;
        let sqlite = self.is_sqlite();
        let qualified_only = self.level().only_qualified.clone();
        let range = &self
            .levels
            .last()
            .expect("the binder should be inside a query level")
            .range;
        for (i, entry) in range.iter().enumerate() {
            // SQLite assigns only to the target table.
            if (sqlite && i > 0) || qualified_only.contains(&i) {
                continue;
            }
            if qualifier.last().is_some_and(|q| q.name != entry.alias)
                || self.is_outside(entry, qualifier.iter().rev().nth(1))
            {
                continue;
            }
            let RangeKind::Table(table) = &entry.kind else {
                continue;
            };
            if let Some(target) = self.target_column(table, column) {
                if let TargetColumn::Column(c) = target
                    && table.columns[c].generated.is_some()
                    && (sqlite || !matches!(value, Expr::Default))
                {
                    if !sqlite {
                        let name = &table.columns[c].name;
                        return Err(errors::generated_column_value(
                            self.dialect,
                            crate::catalog::unqualified(&table.name),
                            name,
                        ));
                    }
                    let message = format!("cannot UPDATE generated column \"{}\"", column.name);
                    return Err(errors::sqlite(1, message).at(column.at));
                }
                let mut value = value.clone();
                if let (TargetColumn::Column(c), false) = (&target, sqlite) {
                    coerce_hex_literal(&table.columns[*c].ty, &mut value);
                }
                found = Some(Assignment {
                    entry: i,
                    column: match target {
                        TargetColumn::Column(c) => Some(c),
                        TargetColumn::Rowid => None,
                    },
                    value,
                });
                break;
            }
        }
        match found {
            Some(assignment) => Ok(assignment),
            None if !sqlite && path.len() == 3 => {
                let parts: Vec<&str> = path.iter().map(|part| &*part.name).collect();
                Err(self.no_such_column(&parts.join("."), column.at))
            }
            None => Err(self.no_such_column(&column.name, column.at)),
        }
    }

    pub(super) fn returning(
        &mut self,
        items: Option<&[SelectItem]>,
        at: usize,
    ) -> Result<(Option<Vec<Expr>>, Vec<OutputColumn>), DbError> {
        let Some(items) = items else {
            return Ok((None, Vec::new()));
        };
        self.level().no_aggregates = true;
        let before = std::mem::replace(&mut self.field_list_name, "RETURNING");
        let bound = self.select_list(items, at);
        self.field_list_name = before;
        self.level().no_aggregates = false;
        let (targets, columns) = bound?;
        let exprs = targets.into_iter().map(|target| target.expr).collect();
        Ok((Some(exprs), columns))
    }

    /// Binds the `WHERE` clause of an `UPDATE` or `DELETE`.
    pub(super) fn filter(
        &mut self,
        filter: Option<&Node>,
    ) -> Result<Vec<crate::plan::query::Conjunct>, DbError> {
        match filter {
            Some(filter) => {
                self.level().no_aggregates = true;
                let bound = self.in_clause(Clause::Where, |binder| binder.conjuncts(filter));
                self.level().no_aggregates = false;
                bound
            }
            None => Ok(Vec::new()),
        }
    }

    fn order(&mut self, order: &[ast::Order]) -> Result<Vec<SortKey>, DbError> {
        self.in_clause(Clause::Order, |binder| {
            order.iter().map(|key| binder.order_key(key)).collect()
        })
    }

    /// Binds a statement that writes, which `body` does, in the scope of its `WITH` clause. Also returns
    /// the common table expressions of that clause.
    pub(super) fn in_write_level<T>(
        &mut self,
        with: &[ast::Cte],
        recursive: bool,
        body: impl FnOnce(&mut Self) -> Result<T, DbError>,
    ) -> Result<(T, Vec<Cte>), DbError> {
        self.in_write = true;
        self.cte_scopes.push(Vec::new());
        let bound = self.in_level(Level::default(), |binder| {
            binder.with_clause(with, recursive)?;
            body(binder)
        });
        let ctes = self.cte_scopes.pop().unwrap_or_default();
        Ok((bound?, ctes))
    }

    pub(super) fn update(&mut self, update: &ast::Update) -> Result<BoundStatement, DbError> {
        let body = |binder: &mut Self| binder.update_in_level(update);
        let ((mut bound, columns), with) =
            self.in_write_level(&update.with, update.recursive, body)?;
        bound.with = with;
        Ok((PlanKind::Update(Box::new(bound)), columns, "UPDATE"))
    }

    fn update_in_level(
        &mut self,
        update: &ast::Update,
    ) -> Result<(Update, Vec<OutputColumn>), DbError> {
        let items: Vec<TableRef> = update.tables.iter().chain(&update.from).cloned().collect();
        let from = self.from(&items)?;
        self.apply_plan_hints(update.at, from.as_ref())?;
        self.field_list_name = "SET";
        let set = self.assignments(&update.set)?;
        self.field_list_name = "SELECT";
        let filter = self.filter(update.filter.as_ref())?;
        let sort = self.order(&update.order)?;
        let limit = match &update.limit {
            Some(limit) => Some(self.limit(limit)?),
            None => None,
        };
        let count = self.level().range.len();
        if count > 1 && (!sort.is_empty() || limit.is_some()) {
            let invalid = if sort.is_empty() { "LIMIT" } else { "ORDER BY" };
            let message = format!("Incorrect usage of UPDATE and {invalid}");
            return Err(errors::mysql(1221, "HY000", message).at(update.at));
        }
        let mut targets: Vec<usize> = set.iter().map(|a| a.entry).collect();
        targets.sort_unstable();
        targets.dedup();
        // RETURNING sees only the target table.
        let rest = self.level().range.split_off(1.min(count));
        let (returning, output) = self.returning(update.returning.as_deref(), update.at)?;
        self.level().range.extend(rest);
        let mut exprs: Vec<&Expr> = set.iter().map(|a| &a.value).collect();
        exprs.extend(filter.iter().map(|c| &c.expr));
        self.reject_target_subqueries(&exprs, &sort, &targets)?;
        let used = referenced_columns(&exprs);
        let source = self.write_source(from, filter, &targets, &used)?;
        let values = set.iter().map(|a| &a.value);
        let bound = Update {
            with: Vec::new(),
            targets_read_elsewhere: self.targets_read_elsewhere(&source, values, &targets),
            source,
            targets,
            set,
            or: update.or,
            sort,
            limit,
            returning,
        };
        if count > 1 && !self.is_sqlite() && depends_on_assignment_order(&bound) {
            return errors::unsupported(Update::UNORDERED_READ, update.at);
        }
        Ok((bound, output))
    }

    pub(super) fn delete(&mut self, delete: &ast::Delete) -> Result<BoundStatement, DbError> {
        let body = |binder: &mut Self| binder.delete_in_level(delete);
        let ((mut bound, columns), with) =
            self.in_write_level(&delete.with, delete.recursive, body)?;
        bound.with = with;
        Ok((PlanKind::Delete(Box::new(bound)), columns, "DELETE"))
    }

    fn delete_in_level(
        &mut self,
        delete: &ast::Delete,
    ) -> Result<(Delete, Vec<OutputColumn>), DbError> {
        let from = self.from(&delete.from)?;
        self.apply_plan_hints(delete.at, from.as_ref())?;
        let targets = if delete.targets.is_empty() {
            vec![0]
        } else {
            self.delete_targets(&delete.targets)?
        };
        let filter = self.filter(delete.filter.as_ref())?;
        let sort = self.order(&delete.order)?;
        let limit = match &delete.limit {
            Some(limit) => Some(self.limit(limit)?),
            None => None,
        };
        if !delete.targets.is_empty() && (!sort.is_empty() || limit.is_some()) {
            return Err(errors::syntax(self.dialect, &self.text, self.end, self.end));
        }
        let (returning, output) = self.returning(delete.returning.as_deref(), delete.at)?;
        let exprs: Vec<&Expr> = filter.iter().map(|c| &c.expr).collect();
        self.reject_target_subqueries(&exprs, &sort, &targets)?;
        let used = referenced_columns(&exprs);
        let source = self.write_source(from, filter, &targets, &used)?;
        let bound = Delete {
            with: Vec::new(),
            targets_read_elsewhere: self.targets_read_elsewhere(&source, [], &targets),
            source,
            targets,
            ignore: delete.ignore,
            sort,
            limit,
            returning,
        };
        Ok((bound, output))
    }

    fn delete_targets(&mut self, names: &[ast::TableName]) -> Result<Vec<usize>, DbError> {
        let mut targets = Vec::new();
        for name in names {
            let mut range = self
                .levels
                .last()
                .into_iter()
                .flat_map(|level| &level.range);
            let database = name.schema.as_ref();
            match range.position(|e| e.alias == name.name.name && !self.is_outside(e, database)) {
                Some(target) => targets.push(target),
                None => {
                    let message = format!("Unknown table '{}' in MULTI DELETE", name.name.name);
                    return Err(errors::mysql(1109, "42S02", message).at(name.name.at));
                }
            }
        }
        Ok(targets)
    }

    /// Builds the source of an `UPDATE` or `DELETE`: extracts its key conditions and records its
    /// target tables.
    fn write_source(
        &mut self,
        from: Option<crate::plan::query::From>,
        filter: Vec<crate::plan::query::Conjunct>,
        targets: &[usize],
        used: &[(usize, u32)],
    ) -> Result<Source, DbError> {
        let level = std::mem::take(self.level());
        let mut source = Source {
            range: level.range,
            from,
            filter,
            path_cache: AccessPathCache::default(),
        };
        conditions::extract_key_conditions(&mut source);
        if self.dialect == Dialect::MariaDb {
            let written = targets.iter().fold(0, |all, target| all | (1 << target));
            let read = used.iter().fold(0, |all, (entry, _)| all | (1 << entry));
            eliminate::eliminate_in_source(&mut source, written | read);
        }
        conditions::mark_columns_used(&mut source, used);
        let mut joined = Vec::new();
        walk::source(
            &mut source,
            0,
            &mut conditions::column_collector(&mut joined),
        );
        conditions::mark_columns_used(&mut source, &joined);
        for target in targets {
            let entry = &mut source.range[*target];
            entry.used_columns = u64::MAX;
            match &entry.kind {
                RangeKind::Table(table) => {
                    let table = Arc::clone(table);
                    self.record_table_use(&table, TableUse::Write);
                }
                // Views are expanded to subqueries, but the server can write through them.
                _ if !self.views.is_empty() => {
                    let feature = "a view as the target of a statement";
                    return errors::unsupported(feature, entry.position);
                }
                _ => {
                    let display_name = &entry.alias;
                    return Err(errors::mysql(
                        1288,
                        "HY000",
                        format!("The target table {display_name} of the UPDATE is not updatable"),
                    )
                    .at(entry.position));
                }
            }
        }
        Ok(source)
    }

    /// Computes [`Update::targets_read_elsewhere`]. `values` are those of the assignments.
    fn targets_read_elsewhere<'v>(
        &self,
        source: &Source,
        values: impl IntoIterator<Item = &'v Expr>,
        targets: &[usize],
    ) -> Vec<usize> {
        if source.range.len() == 1 {
            return Vec::new();
        }
        let tables_in = |query| tables_in_from(query, &self.merged_views);
        let mut read = Vec::new();
        for entry in &source.range {
            match &entry.kind {
                RangeKind::Table(table) => read.push(table.id),
                RangeKind::Subquery(query) => read.extend(tables_in(query)),
                // MariaDB materializes every derived table that reads a target.
                RangeKind::Cte(id) if self.dialect == Dialect::MySql => {
                    let cte = self.cte_scopes.iter().flatten().find(|it| it.id == *id);
                    if let Some(CteBody::Query(query)) = cte.map(|it| &it.body)
                        && can_be_merged(query)
                    {
                        read.extend(tables_in(query));
                    }
                }
                _ => {}
            }
        }
        let mut visit = |inner: &mut Expr, _: u32| {
            if let Expr::Subquery(plan) | Expr::Exists(plan) | Expr::Quantified { plan, .. } = inner
            {
                read.extend(tables_in_from(&plan.query, &self.merged_views));
            }
            true
        };
        walk::source(&mut source.clone(), 0, &mut visit);
        for value in values {
            walk::expr(&mut value.clone(), 0, &mut visit);
        }
        let is_read_twice = |target: &usize| {
            matches!(&source.range[*target].kind, RangeKind::Table(table)
                if read.iter().filter(|id| **id == table.id).count() > 1)
        };
        targets.iter().copied().filter(is_read_twice).collect()
    }

    /// Rejects a subquery that reads the table being modified, as MySQL does.
    fn reject_target_subqueries(
        &mut self,
        exprs: &[&Expr],
        sort: &[SortKey],
        targets: &[usize],
    ) -> Result<(), DbError> {
        if self.dialect != Dialect::MySql {
            return Ok(());
        }
        let range = &self.level().range;
        let mut ids = Vec::new();
        let mut name = None;
        for target in targets {
            if let RangeKind::Table(table) = &range[*target].kind {
                ids.push(table.id);
                name.get_or_insert((range[*target].alias.clone(), range[*target].position));
            }
        }
        let Some((name, at)) = name else {
            return Ok(());
        };
        let ident = Ident {
            name,
            at,
            double_quoted: false,
        };
        let keys = sort.iter().filter_map(|key| match &key.by {
            SortBy::Expr(expr) => Some(expr),
            SortBy::Target(_) => None,
        });
        for expr in exprs.iter().copied().chain(keys) {
            self.reject_target_subquery(expr, &ids, &ident)?;
        }
        Ok(())
    }

    pub(super) fn reject_target_subquery(
        &self,
        expr: &Expr,
        ids: &[crate::catalog::TableId],
        name: &Ident,
    ) -> Result<(), DbError> {
        let mut reads = false;
        let mut reads_view = false;
        walk::expr(&mut expr.clone(), 0, &mut |inner, _| {
            let plan = match inner {
                Expr::Subquery(plan) | Expr::Exists(plan) => Some(&**plan),
                Expr::Quantified { plan, .. } => Some(&**plan),
                _ => None,
            };
            if let Some(plan) = plan {
                let has_target = |views| {
                    let tables = tables_in_from(&plan.query, views);
                    tables.iter().any(|id| ids.contains(id))
                };
                reads |= has_target(&[]);
                reads_view |= has_target(&self.merged_views);
            }
            true
        });
        if reads {
            Err(errors::mysql(
                1093,
                "HY000",
                format!(
                    "You can't specify target table '{}' for update in FROM clause",
                    name.name
                ),
            )
            .at(name.at))
        } else if reads_view {
            // MySQL fails with error 1443, unless something in the view keeps it from being merged.
            errors::unsupported(
                "a subquery that reads the target of a write through a view",
                name.at,
            )
        } else {
            Ok(())
        }
    }
}

/// Returns whether a value reads a column that an earlier assignment sets, or that is set in an earlier table.
/// In a join, MySQL and MariaDB read either the old value or the new one, depending on the plan.
fn depends_on_assignment_order(update: &Update) -> bool {
    let is_read_later = |target: &usize| update.readers_of(*target).any(|it| it.entry > *target);
    update.reads_assigned_column() || update.targets.iter().any(is_read_later)
}

/// Returns the level-0 columns that the expressions read.
fn referenced_columns(exprs: &[&Expr]) -> Vec<(usize, u32)> {
    let mut used = Vec::new();
    for expr in exprs {
        walk::expr(&mut (*expr).clone(), 0, &mut |inner, depth| {
            if let Expr::Column {
                level,
                entry,
                column,
            } = inner
                && *level == depth
            {
                used.push((*entry as usize, *column));
            }
            true
        });
    }
    used
}
