//! Implements the built-in checks for Adya's isolation anomalies, such as G1c and G2. They examine
//! the reads and writes of the transactions on the current path.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::adya::Anomaly;
use crate::state::global::{GlobalState, PathAbort};
use crate::state::history::HistoryState;

impl GlobalState {
    /// Checks the committed transactions for anomalies.
    pub(super) fn check_anomalies(&mut self) -> Result<(), PathAbort> {
        let Some(history) = &self.state.history else {
            return Ok(());
        };
        let Some(anomaly) = history.state().find_anomaly(&history.guarantees) else {
            return Ok(());
        };
        let mut events: Vec<usize> = Vec::new();
        for edge in &anomaly.edges {
            events.extend([edge.events.0 as usize, edge.events.1 as usize]);
        }
        events.sort_unstable();
        events.dedup();
        let detail = self.describe_cycle(history.state(), &anomaly);
        if let Some(history) = &mut self.state.history {
            history.cycle_events = events;
        }
        Err(PathAbort::violation(anomaly.guarantee.into(), detail))
    }

    /// Describes a dependency cycle in terms of transactions and event numbers.
    fn describe_cycle(&self, state: &HistoryState, anomaly: &Anomaly) -> String {
        let mut counts: BTreeMap<usize, u32> = BTreeMap::new();
        for transaction in &state.transactions {
            let count = counts.entry(transaction.conn).or_default();
            *count = (*count).max(transaction.number);
        }
        let name = |at: usize| {
            let transaction = &state.transactions[at];
            let name = self.session_name(transaction.conn);
            match counts.get(&transaction.conn) {
                Some(1) | None => name.to_string(),
                Some(_) => format!("transaction {} of {name}", transaction.number),
            }
        };
        let mut text = String::new();
        for edge in &anomaly.edges {
            if !text.is_empty() {
                text.push_str("; ");
            }
            let _ = write!(
                text,
                "{} (event {}) {} {} (event {})",
                name(edge.from),
                edge.events.0 + 1,
                edge.kind.text(),
                name(edge.to),
                edge.events.1 + 1
            );
        }
        text
    }
}
