//! The one rule of a story that names a cause: a worker could take a job from its holder only because the
//! clock had advanced. It does not matter in which table the deadline is, or how it is stored, because the
//! statement is run again with the clock set back.

use std::collections::BTreeMap;

use rowlock_engine::database::BoxedEngine;
use rowlock_model::episodes::ENQUEUE;
use rowlock_model::story::{Entry, Fault, Happening, Takeover};

use super::run::{Call, Write};
use super::statements::Forms;
use super::subject::Narrator;
use super::values::has_time;

/// The number of writes that are tested. Each test replays the run up to its statement.
const TESTS_MAX: usize = 4;

impl<'a> Narrator<'a> {
    /// `copy_before` returns a copy of the server, without sessions, from just before a step.
    pub(super) fn takeover(
        &self,
        entries: &[Entry],
        copy_before: &mut dyn FnMut(usize) -> Option<BoxedEngine>,
    ) -> Option<Takeover> {
        let run = self.run;
        let writes = run
            .writes
            .iter()
            .filter(|write| self.row(write.chain).is_some());
        let pairs =
            writes.filter_map(|write| Some((run.last_write(write.chain, write.step)?, write)));
        let mut pairs =
            Vec::from_iter(pairs.filter(|(claim, next)| self.is_held(claim, next, entries)));
        // The renewals of a lease precede its end.
        pairs.reverse();
        pairs
            .into_iter()
            .take(TESTS_MAX)
            .find_map(|(claim, write)| {
                let writer = &run.calls[write.call];
                // A query may have chosen the row, which the write then names by its key.
                let mut earlier = run.calls[..write.call].iter().rev();
                let query = earlier.find(|call| {
                    call.worker() == writer.worker()
                        && call.start > claim.step
                        && call.receipts.iter().any(|it| it.chain == write.chain)
                });
                let mut candidates = std::iter::once(writer).chain(query);
                let taker = candidates.find(|call| {
                    let copy = copy_before(call.start);
                    copy.is_some_and(|db| self.finds_only_later(db, call, claim))
                })?;
                Some(Takeover {
                    row: self.row(write.chain)?,
                    claim: self.act(&run.calls[claim.call]),
                    taker: self.act(taker),
                })
            })
    }

    /// Returns whether the worker that wrote `claim` was still at work on the job at the later write `next`. It
    /// had then neither finished the job nor tried to, and had not failed.
    fn is_held(&self, claim: &Write<'_>, next: &Write<'_>, entries: &[Entry]) -> bool {
        let run = self.run;
        let holder = run.calls[claim.call].worker();
        let taker = run.calls[next.call].worker();
        if [holder, taker].contains(&ENQUEUE)
            || self.moment(next.step).micros <= self.moment(claim.step).micros
        {
            return false;
        }
        let own = || entries.iter().filter(|entry| entry.worker == holder);
        let is_counted = |entry: &Entry| {
            matches!(entry.what, Happening::Event { .. })
                && self.subject.counted.contains(&entry.at.step)
        };
        let is_later = |entry: &&Entry| entry.at.step > claim.step;
        let is_write =
            |entry: &Entry| matches!(entry.what, Happening::Write { .. } | Happening::Miss { .. });
        // A query counts no events, so the holder's work is a write, such as the insertion of a result.
        let is_in_time = |entry: &Entry| self.subject.query.is_some() || entry.at.step > next.step;
        // Work that follows a new receipt of the row belongs to that receipt, as after a job was put off. A worker with
        // several handlers may still report more events than its new receipts explain.
        let (until, receipts) = self.later_receipts(claim);
        let events = own().filter(is_later).filter(|it| is_counted(it)).count();
        let mut work = own().filter(is_later).filter(|entry| entry.at.step < until);
        let is_at_work = events > receipts
            || work.any(|entry| {
                is_counted(entry) || (holder != taker && is_in_time(entry) && is_write(entry))
            });
        let mut meanwhile = own()
            .filter(is_later)
            .filter(|entry| entry.at.step < next.step);
        let has_given_up = meanwhile.any(|entry| match entry.what {
            Happening::Fault(fault) => !matches!(
                fault,
                Fault::Pause | Fault::SlowReply | Fault::SlowStatement
            ),
            Happening::Miss { .. } | Happening::Error(_) | Happening::Rollback => true,
            Happening::Exit { has_failed } => has_failed,
            _ => false,
        });
        // A worker that extends its own lease has not taken the job again.
        let is_renewal = holder == taker && events < 2;
        is_at_work && !has_given_up && !is_renewal
    }

    /// Returns the first step in which the worker that wrote `claim` has received that row anew, or `usize::MAX`, and
    /// how often one statement has returned it so. Loading the row at once, or by its key, is a part of the same work.
    fn later_receipts(&self, claim: &Write<'_>) -> (usize, usize) {
        let run = self.run;
        let holder = run.calls[claim.call].worker();
        let mut first = usize::MAX;
        let mut counts: BTreeMap<usize, usize> = BTreeMap::new();
        for call in &run.calls[claim.call + 1..] {
            if call.worker() == holder
                && self.moment(call.start).micros > self.moment(claim.step).micros
                && call.receipts.iter().any(|it| it.chain == claim.chain)
                && !run.looks_up(call, run.chains[claim.chain].table)
            {
                first = first.min(call.start);
                *counts.entry(call.id).or_default() += 1;
            }
        }
        (first, counts.into_values().max().unwrap_or(0))
    }

    /// Returns whether `call` finds the row of `claim` on `db`, but not if the clock is set back to `claim`.
    fn finds_only_later(&self, db: BoxedEngine, call: &Call<'a>, claim: &Write<'_>) -> bool {
        let run = self.run;
        let then = run.log.steps[claim.step].micros;
        // A program may pass its own time as an argument, so an execution from before the advance is used. If
        // another number differs too, such as a version, that could be why it does not find the row.
        let mut forms = Forms::default();
        let form = forms.of(call.statement, run.log.dialect);
        let earlier = run.calls.iter().rfind(|other| {
            other.id == call.id
                && run.log.steps[other.start].micros <= then
                && forms.of(other.statement, run.log.dialect).numbers == form.numbers
                && has_time(other.statement, run.log.dialect)
        });
        let Some(row) = claim.new.map(|row| (claim.chain, row)) else {
            return false;
        };
        let finds_then = |call| {
            let mut past = db.clone();
            past.set_now_micros(then);
            self.finds(past, call, row)
        };
        let misses_then = std::iter::once(call)
            .chain(earlier)
            .any(|it| finds_then(it) == Some(false));
        misses_then && self.finds(db, call, row) == Some(true)
    }
}
