//! Enforces `EXCLUDE` constraints. A new row is stored first and then compared with all others, as
//! the server does once the index entry exists. The later of two conflicting transactions waits for
//! the earlier one to end.

use rowlock_model::{DbError, Row, Value};
use rowlock_sql_postgres::plan::catalog::{Exclusion, Table};
use rowlock_sql_postgres::plan::expr;

use super::bound::{BoundRow, OuterScope};
use super::constraint::output_text;
use super::{Exec, Stop};
use crate::{VersionId, errors};

impl Exec<'_> {
    /// Checks a new row version. If `lenient`, returns whether it violates a constraint. Otherwise
    /// a violation is an error.
    pub(super) fn check_exclusions(
        &mut self,
        table: &Table,
        row: &Row,
        version: VersionId,
        lenient: bool,
        outer: OuterScope<'_>,
    ) -> Result<bool, Stop> {
        for exclusion in &table.exclusions {
            let mut conflicting = Vec::new();
            let items = self.store.scan(table.id);
            for &other in items.iter().filter(|other| **other != version) {
                let old = Row::clone(self.store.row(other));
                if self.rows_conflict(exclusion, row, &old, outer)? {
                    conflicting.push(other);
                }
            }
            let found = self
                .store
                .await_exclusion_conflict(self.run, version, &conflicting)?;
            let Some(conflict) = found else {
                continue;
            };
            if lenient {
                return Ok(true);
            }
            let old = Row::clone(self.store.row(conflict));
            let (columns, new) = self.format_exclusion_key(exclusion, row, outer)?;
            let (_, old) = self.format_exclusion_key(exclusion, &old, outer)?;
            return Err(errors::exclusion_violation(&exclusion.name, &columns, &new, &old).into());
        }
        Ok(false)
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
