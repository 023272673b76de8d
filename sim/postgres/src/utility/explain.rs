//! Describes a statement's plan in `EXPLAIN` terms, for comparison with a real server.

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Value};
use rowlock_sql_postgres::plan::PlanKind;
use rowlock_sql_postgres::plan::cost::{PlannerInput, ScanKind, ScanRequirements};
use rowlock_sql_postgres::plan::expr::Expr;
use rowlock_sql_postgres::plan::query::{Body, From, Query, RangeKind, Select, Source};
use rowlock_sql_postgres::plan::write::Write;

use crate::Postgres;
use crate::session::statement::Parsed;

impl Postgres {
    /// Returns the plan nodes of a statement from the top down, named as in `EXPLAIN (COSTS OFF)`.
    /// Index-only scans are reported as index scans. Returns `None` unless the statement reads a
    /// single stored table.
    ///
    /// # Errors
    /// Returns the error from parsing or analyzing the statement.
    pub fn plan_nodes(
        &mut self,
        session: SessionId,
        sql: &str,
    ) -> Result<Option<Vec<String>>, DbError> {
        let statements = self.script(sql)?;
        let [statement] = &statements[..] else {
            return Ok(None);
        };
        let parsed: &Parsed = statement;
        let (schema, stamp) = self.store.schema_of(session);
        let planned = parsed.planned(&[], &schema, stamp)?;
        if planned.plan.is_deep {
            return Ok(None);
        }
        Ok(match &planned.plan.kind {
            PlanKind::Query(query) => self.query_plan_nodes(session, query),
            PlanKind::Write(write) => {
                let (verb, table, source) = match &**write {
                    Write::Update(update) => ("Update", &update.table, &update.source),
                    Write::Delete(delete) => ("Delete", &delete.table, &delete.source),
                    Write::Insert(_) | Write::Merge(_) => return Ok(None),
                };
                let scan = self.scan_plan_nodes(session, source, &ScanRequirements::default(), &[]);
                scan.map(|(nodes, _)| {
                    let mut all = vec![format!("{verb} on {}", table.name)];
                    all.extend(nodes);
                    all
                })
            }
            PlanKind::Ddl(_) | PlanKind::Do(_) => None,
        })
    }

    fn query_plan_nodes(&self, session: SessionId, query: &Query) -> Option<Vec<String>> {
        let Body::Select(select) = &query.body else {
            return None;
        };
        let Select {
            grouping: None,
            distinct: rowlock_sql_postgres::plan::query::Distinct::No,
            source,
            ..
        } = &**select
        else {
            return None;
        };
        let number = |e: &Option<Expr>| match e {
            Some(Expr::Const(Value::Int(n))) => Some(*n as f64),
            _ => None,
        };
        let requirements = ScanRequirements {
            limit: number(&query.limit),
            offset: number(&query.offset).unwrap_or(0.0),
            tuple_fraction: 0.0,
            locks_rows: !query.locks.is_empty(),
        };
        let mut nodes = Vec::new();
        if query.limit.is_some() || query.offset.is_some() {
            nodes.push("Limit".to_owned());
        }
        if requirements.locks_rows {
            nodes.push("LockRows".to_owned());
        }
        let (scan, presorted_keys) =
            self.scan_plan_nodes(session, source, &requirements, &query.sort)?;
        if presorted_keys < query.sort.len() {
            let kind = if presorted_keys > 0 {
                "Incremental Sort"
            } else {
                "Sort"
            };
            nodes.push(kind.to_owned());
        }
        nodes.extend(scan);
        Some(nodes)
    }

    fn scan_plan_nodes(
        &self,
        session: SessionId,
        source: &Source,
        requirements: &ScanRequirements,
        order: &[rowlock_sql_postgres::plan::query::SortKey],
    ) -> Option<(Vec<String>, usize)> {
        let paths = source.access_paths.as_ref()?;
        let Some(From::Entry(entry)) = source.from else {
            return None;
        };
        let RangeKind::Table(table) = &source.range[entry].kind else {
            return None;
        };
        let input = PlannerInput {
            settings: *self.store.session(session).settings.planner(),
            stats: table.stats.as_ref(),
            params: &[],
            only_index: None,
        };
        let best_path = self
            .store
            .cheapest_path(table, paths, input, requirements, order.len());
        let index = |path: usize| &table.indexes[paths.index_paths[path].index].name;
        let name = &table.name;
        let nodes = match best_path.scan {
            ScanKind::Sequential => vec![format!("Seq Scan on {name}")],
            ScanKind::Index { path, backward } => {
                let direction = if backward { " Backward" } else { "" };
                vec![format!(
                    "Index Scan{direction} using {} on {name}",
                    index(path)
                )]
            }
            ScanKind::BitmapOr => {
                let arms =
                    (0..paths.index_paths.len()).filter(|at| paths.index_paths[*at].is_or_arm);
                let arms = arms.map(|at| format!("Bitmap Index Scan on {}", index(at)));
                [format!("Bitmap Heap Scan on {name}"), "BitmapOr".to_owned()]
                    .into_iter()
                    .chain(arms)
                    .collect()
            }
            ScanKind::Bitmap { path } => vec![
                format!("Bitmap Heap Scan on {name}"),
                format!("Bitmap Index Scan on {}", index(path)),
            ],
        };
        Some((nodes, best_path.sorted_keys))
    }
}
