//! Notices that a program takes another branch on the server than in the search on the simulator.
//!
//! An *introspection query* uses no table, sequence or lock. Its reply describes the server, so it may
//! differ. The twins get the requests that were sent to the server, and cannot show what the program
//! would have made of their own replies. The search has recorded that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::Dialect;
use rowlock_model::sql_text::shape;
use rowlock_real::proxy::Exchange;
use rowlock_scenarios::Case;
use rowlock_wire::replay::{Replayed, Replayer};

use super::twins::Difference;
use crate::run::Outlines;

/// What the processes have sent in one run on the server.
#[derive(Default)]
pub(super) struct Branches {
    /// The shapes of the statements of each process, by its label.
    sent: BTreeMap<Arc<str>, Vec<String>>,
    /// The introspection queries whose replies differed, each with the number of statements up to it.
    mismatches: Vec<(usize, Difference)>,
    /// The shapes that are not compared: those of introspection queries, and of the opening of a
    /// session.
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

    /// Adds a request, and what a twin has done with it.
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

    /// Notes that the latest request has another reply on the simulator, which is allowed in itself.
    pub(super) fn add_mismatch(&mut self, difference: Difference) {
        let count = self.sent.get(&*difference.actor).map_or(0, Vec::len);
        self.mismatches.push((count, difference));
    }

    /// Returns the introspection query after which a program has sent other statements than in any
    /// history of the search. `twin` tells which statements of the search are introspection queries.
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
            // The longest start of the run that one history explains.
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
