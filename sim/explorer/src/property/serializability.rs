//! Implements the serializability guarantee: the committed transactions of every execution must be
//! equivalent to a serial execution. The check needs no knowledge of the program.
//!
//! In a terminal state, the logs of `state::transaction_log` are replayed on a copy of the initial
//! database, one transaction at a time, in every order that respects each process's own order. One
//! of these orders must reproduce every response and the final rows.
//!
//! Result rows are compared regardless of order, which SQL leaves unspecified without `ORDER BY`.
//! Each statement is replayed with its original time, random values and server connection.
//!
//! The transactions of one multi-statement script, or of a chain made with `COMMIT AND CHAIN`, are
//! replayed together. If a serial order exists with that restriction, the execution is
//! serializable. Otherwise the result is inconclusive.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use rowlock_model::Guarantee;

use super::serial_order::{SerialOrderSearch, table_contents};
use crate::error::ExploreError;
use crate::state::global::{GlobalState, PathAbort, open_session};
use crate::state::transaction_log::{INEXACT, TransactionLogs, unsupported};

impl GlobalState {
    /// Checks that the execution that led to this terminal state is serializable.
    pub(crate) fn check_serializable(&mut self) -> Result<(), PathAbort> {
        let Some(mut serial) = self.state.serial.take() else {
            return Ok(());
        };
        let result = self.find_serial_violation(&mut serial);
        self.state.serial = Some(serial);
        match result? {
            None => Ok(()),
            Some(detail) => Err(PathAbort::violation(Guarantee::Serializable.into(), detail)),
        }
    }

    fn find_serial_violation(
        &mut self,
        serial: &mut TransactionLogs,
    ) -> Result<Option<String>, PathAbort> {
        if serial.has_unlogged_commit() {
            return Err(unsupported(
                "a script or a chain of transactions that does not end",
            ));
        }
        let rows = table_contents(&mut self.db)?;
        let key = serial.key(&rows);
        if let Some(existing) = serial.cache.get(&key) {
            return Ok(existing.clone());
        }
        let logs = serial.logs();
        let commits = serial.commit_order();
        let count = logs
            .iter()
            .flatten()
            .filter(|(_, statements)| !statements.is_empty())
            .count();
        let mark = serial.initial_db.mark();
        // Open the sessions that were opened during the execution, so that they have the same ids
        // in the copy.
        let first: usize = self.config.actors.iter().map(|actor| actor.sessions).sum();
        for conn in &self.state.connections[first..] {
            let actor = &self.config.actors[usize::from(conn.process)];
            open_session(&mut serial.initial_db, actor, conn.local)?;
        }
        let mut orders = SerialOrderSearch {
            logs: &logs,
            requests: &serial.requests.list,
            responses: &serial.responses.list,
            original_db: &mut self.db,
            db: &mut serial.initial_db,
            rows: &rows,
            visited: BTreeSet::new(),
            row_mismatch: None,
            order: Vec::new(),
            response_mismatch: None,
        };
        let found = match orders.try_order(commits.into_iter()) {
            Ok(false) => orders.search(&mut vec![0; logs.len()]),
            found => found,
        };
        let row_mismatch = orders.row_mismatch.take();
        let last = orders.response_mismatch.take();
        serial.initial_db.undo_to(mark);
        ExploreError::check_interrupt()?;
        let found = found?;
        if !found && logs.iter().flatten().any(|(t, _)| t.is_inexact) {
            return Err(unsupported(INEXACT));
        }
        let detail = (!found).then(|| self.describe_serial_violation(count, row_mismatch, last));
        serial.cache.insert(key, detail.clone());
        Ok(detail)
    }

    fn describe_serial_violation(
        &self,
        count: usize,
        row_mismatch: Option<(Vec<usize>, String)>,
        last: Option<(Vec<usize>, String)>,
    ) -> String {
        let names = |order: &[usize]| {
            let names = order
                .iter()
                .map(|process| &*self.config.actors[*process].name);
            names.collect::<Vec<_>>().join(", ")
        };
        let mut text = format!("no serial order of the {count} committed transactions ");
        let _ = match (row_mismatch, last) {
            (Some((order, rows)), _) => write!(
                text,
                "leaves the same rows; the order {} gives the same results, but leaves {rows}",
                names(&order)
            ),
            (None, Some((order, response))) => write!(
                text,
                "gives the same results; in the order {} {response}",
                names(&order)
            ),
            (None, None) => write!(text, "gives the same results"),
        };
        text
    }
}
