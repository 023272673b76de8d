//! Chooses the *act* of a stale read, which is the statement that relied on its outdated result.
//! For example, a request checks that a name is free, and the act is its insert of that name.
//!
//! The act is a write that the process would not have made, or would have made with other values,
//! if the read had been up to date. The run in which the process pauses just before the read shows
//! which writes those are. Among them, the one that is most similar to the write that the read
//! missed is chosen, because the read presumably exists to guard that kind of write. Of equally
//! similar ones, the first is chosen.

use std::cmp::Reverse;

use rowlock_model::blame::BlameKind;
use rowlock_model::call_stack::calls;
use rowlock_model::cause::Fact;
use rowlock_model::sql_text::shape;
use rowlock_oracle::reads_session;

use super::accesses::Write;
use super::blame::StaleRead;
use super::{process, start_of};

/// How similar a statement is to the write that a stale read has missed. The most similar statement
/// is assumed to have relied on the read. Values are compared field by field, so earlier fields
/// take precedence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Likeness {
    has_same_row: bool,
    /// Whether the statement and the missed write come from the same code: they have the same SQL
    /// apart from values, and the same call stack.
    has_same_origin: bool,
    has_same_table: bool,
    /// Whether the statement writes to the table of the missed write, or to any other table that
    /// the stale read names.
    has_read_table: bool,
}

impl StaleRead<'_> {
    /// Returns the step that relied on the stale read, and how the two are related. That is usually
    /// a later write of the same process or a statement that failed. It is the read itself if the
    /// process has sent no relevant statement after it.
    pub(super) fn act(&self) -> (BlameKind, usize) {
        let guarded = self.guarded_write();
        // If the process later sends the same write as the one that it missed, it has handled any
        // error before that, so the failed statement is not blamed.
        let is_handled = |failure: usize| {
            guarded.is_some_and(|step| step > failure && self.likeness(step).has_same_origin)
        };
        let failure = self.effects.failure;
        let failure = failure.filter(|at| *at >= self.read && self.is_own(*at) && !is_handled(*at));
        if let Some(step) = failure.or(guarded) {
            return (BlameKind::StaleRead, step);
        }
        if self.has_rival_passed_check() && !self.log.uses_cache(self.change.step) {
            return (BlameKind::Forestalled, self.change.step);
        }
        if let Some(step) = self.later_steps().find(|step| self.sees_rival(*step)) {
            return (BlameKind::Reread, step);
        }
        let write = self.later_steps().find(|step| self.log.is_write(*step));
        (BlameKind::StaleRead, write.unwrap_or(self.read))
    }

    /// Returns the steps that may have relied on the stale read: the later steps of the same
    /// process, except those that use Rowlock's cache table.
    fn later_steps(&self) -> impl DoubleEndedIterator<Item = usize> {
        let later = self.read + 1..self.log.events.len();
        later.filter(|step| self.is_own(*step) && !self.log.uses_cache(*step))
    }

    /// Returns the later step of the reader that most likely relied on the stale read.
    ///
    /// It prefers a step that would not have happened with an up-to-date read or that stores a
    /// wrong value, then the one most similar to the missed write, then a write, and then the
    /// earliest. Saving a web framework's session ranks last. Returns `None` if no step has any
    /// connection to the read or to the violation.
    fn guarded_write(&self) -> Option<usize> {
        let log = self.log;
        let effects = self.effects;
        let failed_lookup = self.failed_lookup();
        let surplus = self.surplus_writes();
        // A web framework saves the session after every view that changes it, so a write in the
        // view's own code is more informative.
        let is_session = reads_session(&self.change.table, log.events[self.read].outcome.as_ref());
        let rank = |step: usize| {
            let saves_session = is_session && log.writes_to(step, &self.change.table);
            let likeness = if Some(step) == failed_lookup {
                Likeness {
                    has_same_table: true,
                    ..Likeness::default()
                }
            } else {
                self.likeness(step)
            };
            let is_alike = likeness != Likeness::default();
            let is_surplus = match &surplus {
                // If only a response is wrong, an extra write that is unlike the missed one is
                // assumed to belong to a web session or a cache.
                Some(surplus) => surplus.contains(&step) && (is_alike || !effects.steps.is_empty()),
                None => is_alike,
            };
            let departs = is_surplus || self.stores_wrong_value(step);
            let is_effect = effects.steps.contains(&step);
            (departs || is_alike || is_effect).then(|| {
                (
                    !saves_session,
                    departs,
                    likeness,
                    log.is_write(step),
                    Reverse(step),
                )
            })
        };
        let (.., Reverse(step)) = self.later_steps().filter_map(rank).max()?;
        Some(step)
    }

    /// Returns the later writes that the process sends only because its read was stale. They are
    /// found by comparing its statements with those of a run in which the read is up to date.
    /// Values are ignored in that comparison, since many are generated. Returns `None` if there is
    /// no such run.
    fn surplus_writes(&self) -> Option<Vec<usize>> {
        let log = self.log;
        let window_start = self.effects.evidence.window_start.as_ref()?;
        // The other run postpones only the step at which the race begins. A read of another
        // process, or an earlier read, can be stale in that run too.
        let is_covered = self.is_own(window_start.step) && window_start.step <= self.read;
        let if_fresh = window_start.if_fresh.as_ref().filter(|_| is_covered)?;
        let mut unmatched = Vec::from_iter(if_fresh.iter().map(|sql| shape(sql, log.dialect())));
        let mut starts = Vec::new();
        for (step, event) in log.events.iter().enumerate() {
            let Some(sent) = event.statement.as_ref().filter(|_| self.is_own(step)) else {
                continue;
            };
            let own = shape(&sent.sql, log.dialect());
            match unmatched.iter().position(|other| *other == own) {
                Some(at) => drop(unmatched.swap_remove(at)),
                None => starts.push(step),
            }
        }
        let is_surplus =
            |step: &usize| starts.contains(&start_of(log.events, *step)) && log.is_write(*step);
        Some(self.later_steps().filter(is_surplus).collect())
    }

    /// Returns whether a step overwrites the change of another process, or makes one of the writes
    /// that the violated property has examined.
    fn stores_wrong_value(&self, step: usize) -> bool {
        let undoes = |fact: &Fact| {
            matches!(fact, Fact::Overwrote { change, lost, .. }
                if change.step == step && !lost.is_empty())
        };
        self.cause.facts.iter().any(undoes)
            || self.effects.writes.iter().any(|write| write.step == step)
    }

    fn likeness(&self, step: usize) -> Likeness {
        let log = self.log;
        let has_same_table = log.writes_to(step, &self.change.table);
        let writes_row = |missed: &Write<'_>| {
            let mut writes = log.writes.iter();
            writes.any(|write| write.step == step && write.chain == missed.chain)
        };
        let mut read = log.tables.names().filter(|name| log.names(self.read, name));
        Likeness {
            has_same_row: self.missed().is_some_and(writes_row),
            has_same_origin: has_same_table && self.have_same_origin(step, self.change.step),
            has_same_table,
            has_read_table: has_same_table || read.any(|name| log.writes_to(step, name)),
        }
    }

    /// Returns whether two steps come from the same code: their SQL is equal apart from values, and
    /// so are their call stacks, as far as those are known.
    fn have_same_origin(&self, first: usize, second: usize) -> bool {
        let log = self.log;
        let origin = |step: usize| {
            let stack = self
                .effects
                .evidence
                .stacks
                .get(&start_of(log.events, step));
            let frames = calls(stack.map_or(&[], Vec::as_slice)).iter();
            let lines = Vec::from_iter(frames.map(|frame| (&frame.path, frame.line)));
            let sent = log.statement(step);
            (lines, sent.map(|sent| shape(&sent.sql, log.dialect())))
        };
        origin(first) == origin(second)
    }

    /// If the reader has ended with an unhandled error, returns its last query on the table of the
    /// missed change after the stale read. A program can fail without any error from the server,
    /// for example when a second lookup no longer finds its row, and that lookup is then the
    /// statement to blame.
    fn failed_lookup(&self) -> Option<usize> {
        let log = self.log;
        let failed = self.effects.evidence.failed.as_deref();
        let has_failed = failed == Some(process(&log.events[self.read]));
        let is_lookup = |step: &usize| log.is_query(*step) && log.names(*step, &self.change.table);
        self.later_steps().rfind(is_lookup).filter(|_| has_failed)
    }

    /// Returns whether the process that made the missed write had first run the same query as the
    /// stale read, from the same code. Both processes have then passed the same check. This applies
    /// only to a violation of `no race` in which the read came before the write.
    fn has_rival_passed_check(&self) -> bool {
        let events = self.log.events;
        let is_rivals = |step: &usize| events[*step].actor == events[self.change.step].actor;
        let mut earlier = (0..self.change.step).filter(is_rivals);
        self.effects.evidence.is_judged
            && self.read < self.change.step
            && earlier.any(|step| self.have_same_origin(step, self.read))
    }

    /// Returns whether `step` is a query that saw a write of another process, made no earlier than
    /// the stale read or the missed write. The process has then combined results from before and
    /// after that write.
    fn sees_rival(&self, step: usize) -> bool {
        let log = self.log;
        let is_news = |write: &&Write<'_>| {
            !self.is_own(write.step) && write.step >= self.read.min(self.change.step)
        };
        let sees = |write| {
            let mut reads = log.reads.iter().filter(|read| read.step == step);
            reads.any(|read| log.sees(read, write) == Some(true))
        };
        log.is_query(step) && log.writes.iter().filter(is_news).any(sees)
    }
}
