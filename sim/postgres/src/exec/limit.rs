//! Finds the queries whose `LIMIT` or `OFFSET` may select other rows on a real server, because it
//! chooses among rows whose order is unspecified.
//!
//! The test predicts the rows of the query, as [`predict`](super::predict) does, and has no side
//! effects. It does not depend on the physical order of the rows, so the reductions cannot hide it.

use std::collections::BTreeSet;

use rowlock_model::Value;
use rowlock_sql_postgres::plan::expr;
use rowlock_sql_postgres::plan::query::{
    Body, Conjunct, Distinct, From, Join, Query, RangeKind, Select, Source,
};
use rowlock_sql_postgres::plan::sorts_by_key;

use super::Exec;
use super::bound::{BoundRow, BoundRows, OuterScope};
use super::predict::PureHost;
use crate::difference::{ORDER_OF_TIES, SPACE_REUSE};

/// The greatest number of pairs of rows that the prediction of one join compares.
const JOINED_PAIRS_MAX: usize = 10_000;

/// The reason why the rows of a source are not predicted.
enum Unpredicted {
    /// The source reads something other than tables and simple subqueries.
    OtherSource,
    /// A join has more than [`JOINED_PAIRS_MAX`] pairs of rows.
    LargeJoin,
}

impl Exec<'_> {
    /// Records the known differences that apply to a query which skips `offset` rows and then returns
    /// at most `limit`.
    pub(super) fn record_limit_differences(
        &mut self,
        (query, select): (&Query, &Select),
        outer: OuterScope<'_>,
        offset: u64,
        limit: Option<u64>,
    ) {
        let source = &select.source;
        let mut paths = source.access_paths.iter().flat_map(|all| &all.index_paths);
        if self.store.is_order_independent
            || !self.store.differences.is_recording()
            || paths.any(|path| path.is_unique_lookup())
            || (0..source.range.len()).all(|entry| sorts_by_key(query, select, entry))
        {
            return;
        }
        let end = limit.filter(|_| !query.with_ties);
        let cuts = [offset, end.map_or(0, |limit| offset.saturating_add(limit))];
        let differences = &self.store.differences;
        if !query.sort.is_empty() {
            if !differences.contains(&ORDER_OF_TIES, None)
                && self.cuts_through_tie((query, select), outer, cuts, 3)
            {
                self.store.differences.record(&ORDER_OF_TIES);
            }
            return;
        }
        let mut tables = BTreeSet::new();
        collect_tables(source, &mut tables);
        tables.retain(|table| !differences.contains(&SPACE_REUSE, Some(*table)));
        if !tables.is_empty() && self.cuts_through_tie((query, select), outer, cuts, 2) {
            for table in tables {
                self.store.differences.record_if_caused(&SPACE_REUSE, table);
            }
        }
    }

    /// Returns whether one of the `cuts`, which are numbers of leading rows, divides a group of rows
    /// that tie, and at least `choices` of those rows are different. That is assumed of a join which is
    /// too large to predict.
    fn cuts_through_tie(
        &mut self,
        (query, select): (&Query, &Select),
        outer: OuterScope<'_>,
        cuts: [u64; 2],
        choices: usize,
    ) -> bool {
        let found = match self.predict_source(&select.source, outer) {
            Ok(rows) if rows.len() >= choices => rows,
            Ok(_) | Err(Unpredicted::OtherSource) => return false,
            Err(Unpredicted::LargeJoin) => return true,
        };
        // Rows can be told apart by their locks, and by values that cannot be predicted.
        let mut all_differ = !query.locks.is_empty();
        let mut rows = Vec::with_capacity(found.len());
        for bound in &found {
            let values = self.predict_targets(select, bound, outer);
            if query.sort.iter().any(|key| values[key.target].is_none()) {
                return false;
            }
            all_differ |= values.contains(&None);
            let known = values.into_iter().map(|value| value.unwrap_or(Value::Null));
            rows.push(Vec::from_iter(known));
        }
        let order = self.order(&query.sort);
        rows.sort_by(|a, b| order.compare(a, b));
        let mut start = 0;
        for group in rows.chunk_by(|a, b| order.compare(a, b).is_eq()) {
            let inside = start + 1..start + group.len() as u64;
            start = inside.end;
            if !cuts.iter().any(|cut| inside.contains(cut)) {
                continue;
            }
            let mut different: Vec<&[Value]> = Vec::new();
            for row in group.iter().map(|row| &row[..query.columns.len()]) {
                if all_differ || !different.contains(&row) {
                    different.push(row);
                }
                if different.len() == choices {
                    return true;
                }
            }
        }
        false
    }

    /// Returns the values of the targets, with `None` for those that need a subquery or a side effect.
    fn predict_targets(
        &self,
        select: &Select,
        bound: &[BoundRow],
        outer: OuterScope<'_>,
    ) -> Vec<Option<Value>> {
        outer.with_scope(bound, |scope| {
            let values = select.targets.iter().map(|target| {
                let value = expr::eval(target, scope, &mut PureHost(self.context));
                Some(value.ok()?.into_owned())
            });
            values.collect()
        })
    }

    /// Returns the rows that may satisfy the filter of a source.
    fn predict_source(
        &self,
        source: &Source,
        outer: OuterScope<'_>,
    ) -> Result<Vec<BoundRows>, Unpredicted> {
        let from = source.from.as_ref().ok_or(Unpredicted::OtherSource)?;
        let mut rows = self.predict_join(source, from, outer)?;
        rows.retain(|bound| self.may_satisfy(&source.filter, bound, outer));
        Ok(rows)
    }

    fn predict_join(
        &self,
        source: &Source,
        from: &From,
        outer: OuterScope<'_>,
    ) -> Result<Vec<BoundRows>, Unpredicted> {
        let (kind, first, second, on) = match from {
            From::Entry(entry) => return self.predict_entry(source, *entry, outer),
            From::Join {
                kind,
                left,
                right,
                on,
            } => match kind {
                Join::Right => (kind, right, left, on),
                _ => (kind, left, right, on),
            },
        };
        let inner = self.predict_join(source, second, outer)?;
        let preserved = self.predict_join(source, first, outer)?;
        // A join with a single row is no more work than the scan of the other side.
        if preserved.len().min(inner.len()) > 1 && preserved.len() * inner.len() > JOINED_PAIRS_MAX
        {
            return Err(Unpredicted::LargeJoin);
        }
        let mut rows = Vec::new();
        for row in preserved {
            let before = rows.len();
            for other in &inner {
                let sides = row.iter().zip(other);
                let bound = sides.map(|(a, b)| if b.row.is_some() { b } else { a });
                let bound: BoundRows = bound.cloned().collect();
                if self.may_satisfy(on, &bound, outer) {
                    rows.push(bound);
                }
            }
            if rows.len() == before && !matches!(kind, Join::Cross | Join::Inner) {
                rows.push(row);
            }
        }
        Ok(rows)
    }

    fn predict_entry(
        &self,
        source: &Source,
        at: usize,
        outer: OuterScope<'_>,
    ) -> Result<Vec<BoundRows>, Unpredicted> {
        let entry = &source.range[at];
        let mut bound: BoundRows = smallvec::from_elem(BoundRow::default(), source.range.len());
        let mut own = source.split_conditions(at).0;
        own.retain(|conjunct| conjunct.uses & !(1 << at) == 0);
        let mut rows = Vec::new();
        let mut add = |row: BoundRow| {
            bound[at] = row;
            if self.may_satisfy(own.iter().copied(), &bound, outer) {
                rows.push(bound.clone());
            }
        };
        match &entry.kind {
            RangeKind::Table(table) => {
                let members = entry.members.iter().flatten();
                let stored = members.filter(|m| m.stored).map(|m| m.table.id);
                for table in stored.chain(entry.members.is_none().then_some(table.id)) {
                    for version in &self.store.heap(table).items {
                        if self.store.visible(self.session, &self.snapshot, *version) {
                            add(self.bind_for_entry(entry, *version));
                        }
                    }
                }
            }
            RangeKind::Subquery(query) if !entry.lateral => {
                let select = simple_select(query).ok_or(Unpredicted::OtherSource)?;
                let scope = outer.scope();
                let nested = OuterScope::nested_in(&scope);
                for found in self.predict_source(&select.source, nested)? {
                    let values = self.predict_targets(select, &found, nested);
                    let values = values.into_iter().collect::<Option<_>>();
                    add(BoundRow::computed(values.ok_or(Unpredicted::OtherSource)?));
                }
            }
            _ => return Err(Unpredicted::OtherSource),
        }
        Ok(rows)
    }

    /// Returns whether none of the conjuncts is known to reject the rows.
    fn may_satisfy<'c>(
        &self,
        conjuncts: impl IntoIterator<Item = &'c Conjunct>,
        bound: &[BoundRow],
        outer: OuterScope<'_>,
    ) -> bool {
        outer.with_scope(bound, |scope| {
            conjuncts.into_iter().all(|conjunct| {
                let result = expr::test(&conjunct.expr, scope, &mut PureHost(self.context));
                !matches!(result, Ok(None | Some(false)))
            })
        })
    }
}

/// Returns the body of a query that passes on the rows of its source in their order.
fn simple_select(query: &Query) -> Option<&Select> {
    let Body::Select(select) = &query.body else {
        return None;
    };
    let is_simple = query.sort.is_empty()
        && query.limit.is_none()
        && query.offset.is_none()
        && select.grouping.is_none()
        && select.windows.is_empty()
        && select.distinct == Distinct::No;
    is_simple.then_some(&**select)
}

/// Adds the IDs of the tables that a source scans, directly or through simple subqueries.
fn collect_tables(source: &Source, tables: &mut BTreeSet<u64>) {
    for entry in &source.range {
        match &entry.kind {
            RangeKind::Table(table) => {
                let members = entry.members.iter().flatten().map(|member| &member.table);
                tables.extend(members.chain([table]).map(|table| u64::from(table.id.0)));
            }
            RangeKind::Subquery(query) => {
                if let Some(select) = simple_select(query) {
                    collect_tables(&select.source, tables);
                }
            }
            _ => {}
        }
    }
}
