//! Executes `MERGE` (manual, "MERGE", including its notes on concurrency).
//!
//! Each source row is joined to the target, and the first action of the matching kind whose
//! condition holds is executed. If the target row was concurrently updated, its newest version is
//! locked. If that still matches, all conditions are re-evaluated for it; otherwise the source row
//! counts as not matched, as it does if the target row was concurrently deleted. A key that another
//! session inserts concurrently causes a unique violation: unlike `ON CONFLICT`, `MERGE` does not
//! insert speculatively.
//!
//! If a concurrent update makes a target row stop matching, the `NOT MATCHED BY SOURCE` actions
//! apply to it, and then the `NOT MATCHED` actions to the source row. A target row that did not
//! match at first never starts to match.

use rowlock_model::preemption::PointKind;
use rowlock_model::{DbError, PostgresVersion, Row};
use rowlock_sql_postgres::plan::catalog::Timing;
use rowlock_sql_postgres::plan::expr;
use rowlock_sql_postgres::plan::write::{Assignment, MatchKind, Merge, MergeAction, MergeWhen};

use super::bound::{BoundRow, BoundRows, OuterScope};
use super::index_entries::draws;
use super::select::RowSink;
use super::trigger::{TriggerOp, assigned_columns};
use super::write::{RowChange, RowWriteResult};
use super::{Exec, Flow, Stop};
use crate::{RowLock, VersionId};

/// The outcome of the actions for a target row.
enum MatchOutcome {
    /// The row has been handled.
    Done,
    /// The row has stopped matching.
    NotMatched,
}

/// Returns whether a row of the join includes a source row.
fn has_source(bound: &[BoundRow]) -> bool {
    bound[1..].iter().any(|entry| entry.row.is_some())
}

impl Exec<'_> {
    pub(super) fn merge(
        &mut self,
        merge: &Merge,
        outer: OuterScope<'_>,
        sink: RowSink<'_>,
    ) -> Result<u64, Stop> {
        self.open_ctes(&merge.with, outer);
        let updated: Vec<usize> = merge
            .actions
            .iter()
            .filter_map(|when| match &when.action {
                MergeAction::Update { set } => Some(assigned_columns(set)),
                _ => None,
            })
            .flatten()
            .collect();
        let has_action = |predicate: fn(&MergeAction) -> bool| {
            merge.actions.iter().any(|w| predicate(&w.action))
        };
        let inserts = has_action(|a| matches!(a, MergeAction::Insert { .. }));
        let updates = has_action(|a| matches!(a, MergeAction::Update { .. }));
        let deletes = has_action(|a| matches!(a, MergeAction::Delete));
        if inserts {
            self.before_statement(&merge.table, TriggerOp::Insert, &[])?;
        }
        if updates {
            self.before_statement(&merge.table, TriggerOp::Update, &updated)?;
        }
        if deletes {
            self.before_statement(&merge.table, TriggerOp::Delete, &[])?;
        }
        let mut affected = 0;
        self.source(&merge.source, outer, None, &mut |exec, bound| {
            let mut bound = BoundRows::from(&*bound);
            if bound[0].version.is_some()
                && let MatchOutcome::Done =
                    exec.merge_matched(merge, &mut bound, outer, &mut affected, sink)?
            {
                return Ok(Flow::Continue);
            }
            bound[0] = BoundRow::default();
            exec.merge_not_matched(merge, &mut bound, outer, &mut affected, sink)?;
            Ok(Flow::Continue)
        })?;
        if deletes {
            self.after_statement(&merge.table, TriggerOp::Delete, &[]);
        }
        if updates {
            self.after_statement(&merge.table, TriggerOp::Update, &updated);
        }
        if inserts {
            self.after_statement(&merge.table, TriggerOp::Insert, &[]);
        }
        Ok(affected)
    }

    /// Returns the first clause of a kind whose condition holds.
    fn select_merge_clause<'m>(
        &mut self,
        merge: &'m Merge,
        kind: MatchKind,
        bound: &[BoundRow],
        outer: OuterScope<'_>,
    ) -> Result<Option<&'m MergeWhen>, Stop> {
        for when in merge.actions.iter().filter(|w| w.kind == kind) {
            let Some(condition) = &when.condition else {
                return Ok(Some(when));
            };
            self.bind_addresses(bound);
            let holds = outer.with_scope(bound, |scope| expr::test(condition, scope, self))?;
            if holds == Some(true) {
                return Ok(Some(when));
            }
        }
        Ok(None)
    }

    fn merge_matched(
        &mut self,
        merge: &Merge,
        bound: &mut BoundRows,
        outer: OuterScope<'_>,
        affected: &mut u64,
        sink: RowSink<'_>,
    ) -> Result<MatchOutcome, Stop> {
        let mut kind = if has_source(bound) {
            MatchKind::Matched
        } else {
            MatchKind::TargetOnly
        };
        // What remains to be done for the source row once the target row has been handled.
        let mut rest = MatchOutcome::Done;
        loop {
            let Some(version) = bound[0].version else {
                return Ok(MatchOutcome::NotMatched);
            };
            let Some(when) = self.select_merge_clause(merge, kind, bound, outer)? else {
                return Ok(rest);
            };
            let outcome = match &when.action {
                MergeAction::Nothing | MergeAction::Insert { .. } => return Ok(rest),
                MergeAction::Delete => self.merge_delete(merge, version)?,
                MergeAction::Update { set } => {
                    self.merge_update(merge, set, version, bound, outer)?
                }
            };
            self.trace_target(&merge.source, version, &outcome);
            match outcome {
                RowWriteResult::Done(new) => {
                    *affected += 1;
                    let change = if when.action == MergeAction::Delete {
                        RowChange::Delete
                    } else {
                        let new = self.bind_written(&merge.table, &merge.source.range[0], new);
                        RowChange::Update(std::mem::replace(&mut bound[0], new))
                    };
                    self.returning(&merge.returning, bound, change, outer, sink)?;
                    return Ok(rest);
                }
                RowWriteResult::Skip => return Ok(rest),
                // PostgreSQL 18 goes on to the `NOT MATCHED` actions even without a source row,
                // with nulls in its place (observed on 18.6).
                RowWriteResult::Deleted
                    if !has_source(bound) && self.store.server_version < PostgresVersion::V18 =>
                {
                    return Ok(MatchOutcome::Done);
                }
                RowWriteResult::Deleted => return Ok(MatchOutcome::NotMatched),
                RowWriteResult::SelfModified => {
                    return Err(DbError::postgres(
                        "21000",
                        "MERGE command cannot affect row a second time",
                    )
                    .into());
                }
                RowWriteResult::Newer(newer) => {
                    bound[0] = self.bind_for_entry(&merge.source.range[0], newer);
                    if kind == MatchKind::Matched {
                        let mut again = bound.clone();
                        let passed =
                            self.recheck_write_predicate(&merge.source, &mut again, outer)?;
                        if !passed || again[0].version.is_none() || !has_source(&again) {
                            kind = MatchKind::TargetOnly;
                            rest = MatchOutcome::NotMatched;
                        }
                    }
                }
            }
        }
    }

    fn merge_delete(&mut self, merge: &Merge, version: VersionId) -> Result<RowWriteResult, Stop> {
        let leaf = self.leaf_of(&merge.table, &merge.source.range[0], version);
        if leaf
            .table
            .has_triggers(Timing::Before, true, TriggerOp::Delete)
        {
            match self.lock_for_trigger(version, RowLock::Update)? {
                RowWriteResult::Done(_) => {}
                other => return Ok(other),
            }
            let old = Row::clone(self.store.row(version));
            if !self.before_delete(&leaf.table, &old)? {
                return Ok(RowWriteResult::Skip);
            }
        }
        self.remove(&leaf.table, version)
    }

    fn merge_update(
        &mut self,
        merge: &Merge,
        set: &[Assignment],
        version: VersionId,
        bound: &[BoundRow],
        outer: OuterScope<'_>,
    ) -> Result<RowWriteResult, Stop> {
        let leaf = self.leaf_of(&merge.table, &merge.source.range[0], version);
        let old = self.store.row(version).to_vec();
        let row = self.apply_assignments(&leaf.to_leaf_assignments(set), old, bound, outer)?;
        self.write_updated(&merge.table, set, &leaf, version, row, outer)
    }

    fn merge_not_matched(
        &mut self,
        merge: &Merge,
        bound: &mut [BoundRow],
        outer: OuterScope<'_>,
        affected: &mut u64,
        sink: RowSink<'_>,
    ) -> Result<(), Stop> {
        let Some(MergeWhen {
            action: MergeAction::Insert { values },
            ..
        }) = self.select_merge_clause(merge, MatchKind::SourceOnly, bound, outer)?
        else {
            return Ok(());
        };
        let row = self.project(values, bound, outer)?;
        let (leaf, row) = self.route(&merge.table, row)?;
        let drawn = self.drawn_values(&leaf, &row, |column| values.get(column).is_some_and(draws));
        let Some(row) = self.before_row(&leaf.table, TriggerOp::Insert, &[], None, row)? else {
            return Ok(());
        };
        let row = self.finish_row(&leaf.table, row, outer)?;
        self.store
            .preemption_point(self.run, PointKind::Insert, &leaf.table.name)?;
        let version = self.store_row(&leaf.table, &row, &drawn.columns_kept_in(&row), outer)?;
        *affected += 1;
        bound[0] = self.bind_for_leaf(&leaf, version);
        self.returning(&merge.returning, bound, RowChange::Insert, outer, sink)
    }
}
