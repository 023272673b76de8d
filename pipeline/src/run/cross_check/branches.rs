//! Detects that a program takes a different branch on the real server than in any run of the search
//! on the simulator.
//!
//! An *introspection query*, such as `SELECT version()`, uses no table, sequence or lock. Its reply
//! describes the server, so it may differ on the simulator. That matters only if the program then
//! behaves differently.
//!
//! The simulators of the cross-check cannot show this, because they only get the requests that the
//! program sent to the real server. This module therefore compares those requests with the
//! statements that the program sent during the search.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::Dialect;
use rowlock_model::sql_text::shape;
use rowlock_real::proxy::Exchange;
use rowlock_scenarios::Case;
use rowlock_wire::replay::{Replayed, Replayer};

use super::twins::Difference;
use crate::run::Outlines;

/// The statements that the processes sent in one run on the real server. They are stored as
/// *shapes*, which omit the values.
#[derive(Default)]
pub(super) struct Branches {
    /// The statements of each process without their values, in order, by the label of the process.
    sent: BTreeMap<Arc<str>, Vec<String>>,
    /// The queries about the server itself, such as `SELECT version()`, whose replies differed on
    /// the simulator. Each is paired with the number of statements that its process had in `sent`
    /// at that time.
    mismatches: Vec<(usize, Difference)>,
    /// The statements, without their values, that are not compared: queries about the server
    /// itself, and the statements that open a session.
    ignored: BTreeSet<String>,
}

fn is_introspection(replayed: &Replayed) -> bool {
    let mut results = replayed.results.iter().peekable();
    !replayed.has_shared_access
        && results.peek().is_some()
        && results.all(|result| !result.columns.is_empty())
}

impl Branches {
    /// Adds the requests with which a session was opened.
    pub(super) fn add_opening(&mut self, replayed: &Replayed, dialect: Dialect) {
        let requests = replayed.requests.iter();
        self.ignored.extend(requests.map(|sql| shape(sql, dialect)));
    }

    /// Records a request that a process sent to the real server. `replayed` is the result of
    /// sending the same request to a simulator, which shows whether it used any table, sequence or
    /// lock.
    pub(super) fn add(&mut self, exchange: &Exchange, replayed: &Replayed, dialect: Dialect) {
        let shapes = replayed.requests.iter().map(|sql| shape(sql, dialect));
        if is_introspection(replayed) {
            self.ignored.extend(shapes);
        } else {
            self.sent
                .entry(Arc::clone(&exchange.actor))
                .or_default()
                .extend(shapes);
        }
    }

    /// Records that the latest request got a different reply on the simulator. That is not a
    /// failure of the cross-check unless the program then sends different statements.
    pub(super) fn add_mismatch(&mut self, difference: Difference) {
        let count = self.sent.get(&*difference.actor).map_or(0, Vec::len);
        self.mismatches.push((count, difference));
    }

    /// Looks for a program that got a different reply to a query about the server, such as
    /// `SELECT version()`, and whose statements on the real server match none of its runs in the
    /// search. Returns the differing reply that most likely caused this.
    ///
    /// `outlines` has the statements of the search's runs. `twin` is a simulator on which they are
    /// executed to see whether they only query the server itself, in which case they are not
    /// compared.
    pub(super) fn find_departure(
        &self,
        case: &Case,
        outlines: &Outlines,
        twin: &mut Replayer,
    ) -> Option<Difference> {
        let is_compared = |shape: &&String| !shape.is_empty() && !self.ignored.contains(*shape);
        case.processes.iter().find_map(|process| {
            let mismatches = self.mismatches.iter();
            let mismatches = Vec::from_iter(mismatches.filter(|(_, d)| *d.actor == *process.label));
            let first = mismatches.first()?;
            let histories = outlines.get(&*process.group)?;
            let sent = self.sent.get(&process.label).map_or(&[][..], Vec::as_slice);
            let own: BTreeSet<&String> = sent.iter().filter(is_compared).collect();
            // The number of leading statements on the server that some single run of the search
            // also has.
            let mut explained = 0;
            for history in histories {
                let texts = history.iter().map(|sql| (shape(sql, case.database), sql));
                let texts: BTreeMap<String, &Arc<str>> = texts.collect();
                let is_new = |shape: &String| is_compared(&shape) && !texts.contains_key(shape);
                let departure = sent.iter().position(is_new);
                explained = explained.max(departure.unwrap_or(sent.len()));
                let mut omitted = texts
                    .iter()
                    .filter(|(shape, _)| is_compared(shape) && !own.contains(shape));
                if departure.is_none() && omitted.all(|(_, sql)| is_introspection(&twin.query(sql)))
                {
                    return None;
                }
            }
            let last = mismatches.iter().rfind(|(count, _)| *count <= explained);
            Some(Difference {
                is_branch: true,
                ..last.unwrap_or(first).1.clone()
            })
        })
    }
}
