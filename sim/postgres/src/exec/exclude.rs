//! `EXCLUDE` constraints: a new row is stored first and then compared with all others, as the server does
//! once the entry is in its index. Whoever comes second waits for the first to end.

use rowlock_model::{DbError, Row, Value};

use super::bound::{Around, Bound};
use super::constraint::output_text;
use super::{Exec, Stop};
use crate::{VersionId, errors};
use rowlock_sql_postgres::plan::catalog::{Exclusion, Table};
use rowlock_sql_postgres::plan::expr;

impl Exec<'_> {
    /// Checks a new version. With `lenient`, gives whether it is excluded; else that is an error.
    pub(super) fn check_exclusions(
        &mut self,
        table: &Table,
        row: &Row,
        version: VersionId,
        lenient: bool,
        around: Around<'_>,
    ) -> Result<bool, Stop> {
        for exclusion in &table.exclusions {
            let mut rivals = Vec::new();
            let items = self.store.scan(table.id);
            for &other in items.iter().filter(|other| **other != version) {
                let old = Row::clone(self.store.row(other));
                if self.exclude_each_other(exclusion, row, &old, around)? {
                    rivals.push(other);
                }
            }
            let found = self.store.await_rivals(self.run, version, &rivals)?;
            let Some(rival) = found else {
                continue;
            };
            if lenient {
                return Ok(true);
            }
            let old = Row::clone(self.store.row(rival));
            let (columns, new) = self.shown_exclusion(exclusion, row, around)?;
            let (_, old) = self.shown_exclusion(exclusion, &old, around)?;
            return Err(errors::excluded(&exclusion.name, &columns, &new, &old).into());
        }
        Ok(false)
    }

    /// Whether the rows that are there obey a new constraint.
    pub(super) fn check_existing_exclusion(
        &mut self,
        table: &Table,
        exclusion: &Exclusion,
        around: Around<'_>,
    ) -> Result<(), Stop> {
        let rows = self.live_rows(table.id);
        for (i, (_, row)) in rows.iter().enumerate() {
            for (_, other) in &rows[i + 1..] {
                if self.exclude_each_other(exclusion, row, other, around)? {
                    let name = &exclusion.name;
                    let message = format!("could not create exclusion constraint \"{name}\"");
                    return Err(DbError::postgres("23P01", message).into());
                }
            }
        }
        Ok(())
    }

    fn exclude_each_other(
        &mut self,
        exclusion: &Exclusion,
        row: &Row,
        other: &Row,
        around: Around<'_>,
    ) -> Result<bool, Stop> {
        let bound = [row, other].map(|row| Bound::computed(Row::clone(row)));
        let holds = around.with(&bound, |scope| expr::test(&exclusion.conflict, scope, self))?;
        Ok(holds == Some(true))
    }

    /// Columns and values of a row, as the DETAIL shows them.
    fn shown_exclusion(
        &mut self,
        exclusion: &Exclusion,
        row: &Row,
        around: Around<'_>,
    ) -> Result<(String, String), Stop> {
        let columns: Vec<&str> = exclusion.keys.iter().map(|(name, ..)| &**name).collect();
        let mut values = Vec::with_capacity(columns.len());
        for (_, key, ty) in &exclusion.keys {
            let value: Value = self.of_row(key, row, around)?;
            values.push(output_text(&value, *ty));
        }
        Ok((columns.join(", "), values.join(", ")))
    }
}
