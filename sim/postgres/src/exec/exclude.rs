//! Enforces `EXCLUDE` constraints. A new row enters the constraint's index first and is then compared
//! with the other entries. Two transactions that both add their entry before they check therefore
//! wait for each other.

use rowlock_model::{DbError, Row, Value};
use rowlock_sql_postgres::plan::catalog::{Exclusion, Table};
use rowlock_sql_postgres::plan::expr;

use super::bound::{BoundRow, OuterScope};
use super::constraint::output_text;
use super::{Exec, Stop};
use crate::{VersionId, errors};

impl Exec<'_> {
    /// Returns the versions other than `own` that conflict with `row` under the table's exclusion
    /// constraint at position `at`, whether they are live or not.
    pub(super) fn exclusion_candidates(
        &mut self,
        table: &Table,
        at: usize,
        row: &Row,
        own: Option<VersionId>,
        outer: OuterScope<'_>,
    ) -> Result<Vec<VersionId>, Stop> {
        let mut conflicting = Vec::new();
        let newer = table.exclusions.len() - 1 - at;
        for other in self.store.exclusion_entries(table.id, newer) {
            let old = Row::clone(self.store.row(other));
            if Some(other) != own && self.rows_conflict(&table.exclusions[at], row, &old, outer)? {
                conflicting.push(other);
            }
        }
        Ok(conflicting)
    }

    /// Checks a new version against the table's exclusion constraint at position `at`, and raises
    /// 23P01 on a violation.
    pub(super) fn check_exclusion(
        &mut self,
        table: &Table,
        at: usize,
        row: &Row,
        version: VersionId,
        outer: OuterScope<'_>,
    ) -> Result<(), Stop> {
        let own = Some(version);
        let candidates = self.exclusion_candidates(table, at, row, own, outer)?;
        let found = self
            .store
            .await_exclusion_conflict(self.run, own, &candidates)?;
        let Some(conflict) = found else {
            return Ok(());
        };
        let exclusion = &table.exclusions[at];
        let old = Row::clone(self.store.row(conflict));
        let (columns, new) = self.format_exclusion_key(exclusion, row, outer)?;
        let (_, old) = self.format_exclusion_key(exclusion, &old, outer)?;
        Err(errors::exclusion_violation(&exclusion.name, &columns, &new, &old).into())
    }

    /// Checks that the existing rows satisfy a new constraint.
    pub(super) fn check_existing_exclusion(
        &mut self,
        table: &Table,
        exclusion: &Exclusion,
        outer: OuterScope<'_>,
    ) -> Result<(), Stop> {
        let rows = self.live_rows(table.id);
        for (i, (_, row)) in rows.iter().enumerate() {
            for (_, other) in &rows[i + 1..] {
                if self.rows_conflict(exclusion, row, other, outer)? {
                    let name = &exclusion.name;
                    let message = format!("could not create exclusion constraint \"{name}\"");
                    return Err(DbError::postgres("23P01", message).into());
                }
            }
        }
        Ok(())
    }

    fn rows_conflict(
        &mut self,
        exclusion: &Exclusion,
        row: &Row,
        other: &Row,
        outer: OuterScope<'_>,
    ) -> Result<bool, Stop> {
        let bound = [row, other].map(|row| BoundRow::computed(Row::clone(row)));
        let holds =
            outer.with_scope(&bound, |scope| expr::test(&exclusion.conflict, scope, self))?;
        Ok(holds == Some(true))
    }

    /// Formats the columns and values of a row for an error's DETAIL.
    fn format_exclusion_key(
        &mut self,
        exclusion: &Exclusion,
        row: &Row,
        outer: OuterScope<'_>,
    ) -> Result<(String, String), Stop> {
        let columns: Vec<&str> = exclusion.keys.iter().map(|(name, ..)| &**name).collect();
        let mut values = Vec::with_capacity(columns.len());
        for (_, key, ty) in &exclusion.keys {
            let value: Value = self.eval_on_row(key, row, outer)?;
            values.push(output_text(&value, *ty));
        }
        Ok((columns.join(", "), values.join(", ")))
    }
}
