//! Finds the statements that open the [windows](rowlock_oracle::windows) of a finding.
//!
//! A *sample* is any run in which one process is paused once, and the others then run without a
//! preemption. A *sweep* adds the runs that are missing: a pause after each statement that
//! can go stale, and one before each that seems to open a window. If those leave a finding without lines, it
//! also pauses after each write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::observed::{WindowStart, statements_of};
use rowlock_model::sql_text::{Statement, TransactionControl};
use rowlock_oracle::windows::{Pause, Symptoms, may_be_check, windows};

use super::findings::{Sighted, uses_only_cache};
use super::{Move, Progress};
use crate::proxy::execution::Execution;
use crate::search::reduction::Reach;

/// The moves of a run, each with its process.
type Order = Vec<(usize, Move)>;

/// How the first process of a run has stopped, if no preemption has followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FirstTurn {
    /// It could not go on after this many moves.
    Complete(usize),
    /// It was paused after this many moves.
    Paused(usize),
}

/// A move of a process that runs before all others.
#[derive(Debug)]
struct SoloMove {
    choice: Move,
    /// It is `None` if the move sends no SQL, or nothing is known about that.
    reach: Option<Reach>,
    may_be_check: bool,
    ends_transaction: bool,
    uses_only_cache: bool,
}

/// A place at which a pause can have another result than the one before it.
#[derive(Clone, Copy, Debug)]
struct Position {
    /// The index of the move that it follows.
    after: usize,
    /// The number of moves before the pause.
    moves: usize,
    follows_check: bool,
}

/// The result of a run in which a process was paused.
#[derive(Debug)]
struct Sample {
    sighted: Option<Sighted>,
    /// The statements of that process.
    sent: Vec<Arc<str>>,
}

/// The samples of the processes of one group, and the statements after which they can be paused.
#[derive(Debug, Default)]
struct Sweep {
    /// A process of the group with its first move, and the first move of another process.
    starts: Option<[(usize, Move); 2]>,
    solo: Option<Vec<SoloMove>>,
    /// The statements of a process of the group in a serial run in which it comes last.
    sent_if_last: Option<Vec<Arc<str>>>,
    /// Each pause that has been run, by the number of moves before it.
    samples: BTreeMap<usize, Sample>,
}

/// The results of the runs with at most one pause, by the group of the process that goes first.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    sweeps: BTreeMap<Arc<str>, Sweep>,
    /// The tables that a process has written when it went first, or in a run with a finding.
    written: BTreeSet<Arc<str>>,
    /// The orders that have been asked for. A program need not follow them.
    requested: Vec<Order>,
}

impl Sample {
    fn symptoms(&self) -> Option<&Symptoms> {
        self.sighted.as_ref().map(|sighted| &sighted.symptoms)
    }
}

impl Sweep {
    fn positions(&self, written: &BTreeSet<Arc<str>>) -> Vec<Position> {
        let solo = self.solo.as_deref().unwrap_or_default();
        let mut positions: Vec<Position> = Vec::new();
        let mut has_written = false;
        for (after, own) in solo.iter().enumerate() {
            let is_shared = own.reach.as_ref().map_or(own.may_be_check, |reach| {
                has_written |= !reach.written.is_empty();
                reach.is_opaque || !reach.read.is_disjoint(written)
            });
            let publishes = own.ends_transaction && std::mem::take(&mut has_written);
            // No process is interrupted just before it uses the cache.
            let skipped = solo[after + 1..].iter().take_while(|m| m.uses_only_cache);
            let moves = after + 1 + skipped.count();
            let is_new = positions.last().is_none_or(|last| last.moves < moves);
            if (is_shared || publishes) && is_new && moves < solo.len() {
                positions.push(Position {
                    after,
                    moves,
                    follows_check: own.may_be_check,
                });
            }
        }
        positions
    }

    /// Returns each position with the result of a pause there, or before the next one, if that is known.
    fn results(&self, written: &BTreeSet<Arc<str>>) -> Vec<(Position, Option<&Sample>)> {
        let positions = self.positions(written);
        let result = |(at, position): (usize, &Position)| {
            let next = positions.get(at + 1).map(|next| next.after + 1);
            let mut samples = self.samples.range(position.moves..);
            let sample = samples
                .next()
                .filter(|(moves, _)| next.is_none_or(|n| **moves < n));
            (*position, sample.map(|(_, sample)| sample))
        };
        positions.iter().enumerate().map(result).collect()
    }

    /// Returns the orders that remain to be run, as far as the results so far tell. Unless
    /// `tries_writes`, a pause after a write is needed only to find the opening of a window.
    fn missing_orders(&self, written: &BTreeSet<Arc<str>>, tries_writes: bool) -> Vec<Order> {
        let Some([(process, first), other]) = self.starts else {
            return Vec::new();
        };
        let Some(solo) = &self.solo else {
            return vec![vec![(process, first)]];
        };
        let results = self.results(written);
        let mut missing = Vec::new();
        let mut last_known = None;
        for (at, (position, result)) in results.iter().enumerate() {
            let next = results
                .get(at + 1)
                .and_then(|(next, result)| Some((next.follows_check, (*result)?.symptoms()?)));
            let precedes_opening = next.is_some_and(|(follows_check, symptoms)| {
                follows_check || symptoms.exceeds(last_known)
            });
            match result {
                Some(sample) => last_known = sample.symptoms(),
                None if tries_writes || position.follows_check || precedes_opening => {
                    let before = solo[..position.moves].iter();
                    let before = before.map(|own| (process, own.choice));
                    missing.push(before.chain([other]).collect());
                }
                None => {}
            }
        }
        missing
    }
}

impl Pauses {
    /// Returns the start of the next run of a sweep, or `None` if that is complete. With `tries_writes`,
    /// it pauses after each write too.
    pub(super) fn next_order(&mut self, tries_writes: bool) -> Option<Order> {
        let sweeps = self.sweeps.values();
        let mut missing =
            sweeps.flat_map(|sweep| sweep.missing_orders(&self.written, tries_writes));
        let order = missing.find(|order| !self.requested.contains(order))?;
        self.requested.push(order.clone());
        Some(order)
    }

    /// Returns the clearest sighting of each window, with its opening.
    pub(super) fn windows(&self) -> Vec<Sighted> {
        let mut found = Vec::new();
        for sweep in self.sweeps.values() {
            let results = sweep.results(&self.written).into_iter();
            let known = Vec::from_iter(results.filter_map(|(at, result)| Some((at, result?))));
            let pauses = known.iter().map(|(position, sample)| Pause {
                follows_check: position.follows_check,
                symptoms: sample.symptoms(),
            });
            for window in windows(&Vec::from_iter(pauses)) {
                let step = |at: &usize| known[*at].0.after;
                let opening = WindowStart {
                    step: step(&window.start),
                    enclosing: window.enclosing.iter().map(step).collect(),
                    if_fresh: match window.start.checked_sub(1) {
                        Some(before) => Some(known[before].1.sent.clone()),
                        None => sweep.sent_if_last.clone(),
                    },
                };
                let clearest = known[window.clearest].1.sighted.as_ref();
                found.extend(clearest.map(|sighted| Sighted {
                    opening: Some(opening),
                    is_later_stage: window.is_later_stage,
                    ..sighted.clone()
                }));
            }
        }
        found
    }
}

impl Progress {
    /// Replaces the moves of the last run in an opening with their events.
    pub(super) fn in_events(&self, opening: &WindowStart) -> Option<WindowStart> {
        let event = |at: &usize| self.first_events.get(*at).copied();
        Some(WindowStart {
            step: event(&opening.step)?,
            enclosing: opening.enclosing.iter().filter_map(event).collect(),
            if_fresh: opening.if_fresh.clone(),
        })
    }

    /// Records the last run, which has ended with this sighting or without any.
    pub(super) fn add_pause(
        &mut self,
        run: &Execution<'_>,
        sighted: Option<&Sighted>,
        cache: Option<&str>,
    ) {
        let analysis = run.database.analysis();
        let reach = |sql: &str| Some(analysis.as_ref()?.reach(sql));
        let pauses = &mut self.pauses;
        if sighted.is_some() {
            let sent = run.events.iter().filter_map(|e| e.statement.as_ref());
            let reaches = sent.filter_map(|statement| reach(&statement.sql));
            pauses.written.extend(reaches.flat_map(|own| own.written));
        }
        for (process, member) in run.members.iter().enumerate() {
            let own = self.moves.iter().find(|(owner, _)| *owner == process);
            let other = self.moves.iter().find(|(owner, _)| *owner != process);
            let sweep = pauses.sweeps.entry(Arc::clone(&member.group)).or_default();
            sweep.starts = sweep.starts.or(own.zip(other).map(|(a, b)| [*a, *b]));
        }
        let [first, last] = [self.moves.first(), self.moves.last()]
            .map(|own| own.map(|(process, _)| &run.members[*process]));
        if let (Some(FirstTurn::Complete(_)), Some(last)) = (self.first_turn, last) {
            let sweep = pauses.sweeps.entry(Arc::clone(&last.group)).or_default();
            sweep.sent_if_last = Some(statements_of(&run.events, &last.label));
        }
        let Some(first) = first else {
            return;
        };
        let sweep = pauses.sweeps.entry(Arc::clone(&first.group)).or_default();
        let describe = |at: usize| {
            let event = run.events.get(self.first_events[at]);
            let event =
                event.filter(|_| self.first_events.get(at + 1) != Some(&self.first_events[at]));
            let sql = event.and_then(|event| Some(&*event.statement.as_ref()?.sql));
            let mut statements =
                Statement::batch(sql.unwrap_or_default(), run.database.dbms.dialect());
            SoloMove {
                choice: self.moves[at].1,
                reach: sql.and_then(reach),
                may_be_check: may_be_check(event.and_then(|event| event.outcome.as_ref())),
                ends_transaction: statements.any(|statement| {
                    let control = statement.transaction_control();
                    matches!(control, Some(TransactionControl::Commit { .. }))
                }),
                uses_only_cache: sql.is_some_and(|sql| uses_only_cache(run, sql, cache)),
            }
        };
        match self.first_turn {
            Some(FirstTurn::Paused(moves)) => {
                let sample = Sample {
                    sighted: sighted.cloned(),
                    sent: statements_of(&run.events, &first.label),
                };
                sweep.samples.insert(moves, sample);
            }
            Some(FirstTurn::Complete(moves)) if sweep.solo.is_none() => {
                let solo = sweep.solo.insert((0..moves).map(describe).collect());
                let reaches = solo.iter().filter_map(|own| own.reach.as_ref());
                let written = reaches.flat_map(|reach| reach.written.iter().cloned());
                pauses.written.extend(written);
            }
            Some(FirstTurn::Complete(_)) | None => {}
        }
    }
}
