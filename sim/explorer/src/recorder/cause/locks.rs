//! Explains a violation by a lock that a session did not get, lost, kept or took twice.

use std::collections::BTreeSet;

use rowlock_model::ErrorClass;
use rowlock_model::cause::{Fact, LockFate, Pattern};
use rowlock_model::inspection::{LockEntry, ServerState, WaitEdge};
use rowlock_model::schedule::Choice;

use super::accesses::Target;
use super::results::{Found, Run};
use super::{PropertyInput, error_class, process, waits};

fn is_on_row(lock: &LockEntry) -> bool {
    lock.kind == "row" || lock.range.as_ref().is_some_and(|range| range.covers_record)
}

/// Returns the granted locks of a state with their indexes.
pub(super) fn granted(state: &ServerState) -> impl Iterator<Item = (usize, &LockEntry)> {
    let locks = state.locks.iter().enumerate();
    locks.filter(|(_, lock)| lock.is_granted)
}

/// Returns the steps that leave an advisory lock on an idle server connection of a pooler, where it
/// belongs to no client.
pub(super) fn steps_that_leave_a_lock(states: &[ServerState]) -> impl Iterator<Item = usize> {
    let is_new = |before: &ServerState, lock: &LockEntry| on_object(before, lock).next().is_none();
    let steps = states.windows(2).enumerate().filter(move |(_, pair)| {
        granted(&pair[1])
            .any(|(_, lock)| lock.is_advisory() && lock.session.is_none() && is_new(&pair[0], lock))
    });
    steps.map(|(step, _)| step)
}

/// Returns the granted locks of a state that are on the same object as `lock`.
pub(super) fn on_object<'a>(
    state: &'a ServerState,
    lock: &'a LockEntry,
) -> impl Iterator<Item = (usize, &'a LockEntry)> {
    granted(state).filter(|(_, other)| (&other.kind, &other.object) == (&lock.kind, &lock.object))
}

impl Run<'_> {
    /// Returns the step that took a lock of the state with index `at`.
    pub(super) fn taken(&self, at: usize, lock: &LockEntry) -> Option<usize> {
        let is_same = |other: &LockEntry| other.session == lock.session && other.mode == lock.mode;
        let lacks = |state: &ServerState| !on_object(state, lock).any(|(_, other)| is_same(other));
        let without = self.trace.states.get(..at)?.iter().rposition(lacks)?;
        waits::last_step(self.trace, self.log.events, lock.session?, without + 1)
    }

    fn held(&self, state: usize, lock: usize, fate: LockFate) -> Option<Fact> {
        let taken = self.taken(state, self.trace.states.get(state)?.locks.get(lock)?)?;
        Some(Fact::Held {
            state,
            lock,
            taken,
            fate,
        })
    }

    /// Explains a statement that timed out while it waited for a lock. The facts list the chain of
    /// waits: the session that blocked it, the session that blocked that one, and so on.
    pub(super) fn timeout(&self) -> Found {
        let step = self.effects.failure?;
        let events = self.log.events;
        let is_timeout = matches!(events[step].choice, Choice::Expire(_));
        let state = self.trace.states.get(step).filter(|_| is_timeout)?;
        let mut facts = Vec::new();
        let mut waiters = BTreeSet::new();
        let mut waiter = self.session(step)?;
        let mut pattern = Pattern::LockNotAvailable;
        while let Some(edge) = state.waits.iter().find(|edge| edge.waiter == waiter)
            && waiters.insert(waiter)
        {
            let mut fact = waits::wait(self.trace, events, step, edge)?;
            if facts.is_empty() && waits::is_queued(state, edge) {
                pattern = Pattern::LockQueue;
            }
            // If the blocker is itself waiting for the same object, it may only be ahead in the
            // queue, and the lock that it holds may be irrelevant. That lock is therefore not
            // named, except for table locks, whose modes show whether they conflict.
            let is_queued =
                |next: &WaitEdge| next.waiter == edge.blocker && next.object == edge.object;
            if !waits::is_for_table(self.trace, &fact)
                && let Fact::Waits { held, .. } = &mut fact
            {
                *held = held.filter(|_| !state.waits.iter().any(is_queued));
            }
            facts.push(fact);
            waiter = edge.blocker;
        }
        (!facts.is_empty()).then_some((pattern, facts))
    }

    /// Explains a query that returned no rows because `SKIP LOCKED` skipped them. It applies only
    /// if all row locks of other sessions on the table were taken in a single step, which the
    /// explanation names.
    pub(super) fn skipped(&self) -> Found {
        let read = self.decisive()?;
        self.result(read).filter(|result| result.rows.is_empty())?;
        let table = self.log.reads.iter().find_map(|other| match other.target {
            Target::Scan(scan) if other.step == read => scan
                .overrides
                .values()
                .any(Option::is_none)
                .then_some(scan.table),
            _ => None,
        });
        let table = self.log.tables.name(table?)?;
        let own = self.session(read);
        let is_on_table = |lock: &LockEntry| match &lock.range {
            Some(range) => range.table == table,
            None => lock
                .object
                .rsplit_once(' ')
                .is_some_and(|(name, _)| name == table),
        };
        let locks = granted(self.trace.states.get(read)?).map(|(_, lock)| lock);
        let locks =
            locks.filter(|lock| lock.session != own && is_on_row(lock) && is_on_table(lock));
        let steps = BTreeSet::from_iter(locks.map(|lock| self.taken(read, lock)));
        let [Some(taken)] = Vec::from_iter(steps)[..] else {
            return None;
        };
        let table = table.to_owned();
        let fact = Fact::Skipped { read, table, taken };
        Some((Pattern::LockNotAvailable, vec![fact]))
    }

    /// Explains the result of a statement that asked for a lock without waiting: an advisory lock,
    /// as with `pg_try_advisory_lock`, or SQLite's lock on the whole database. Either another
    /// session held the lock, or the session got an advisory lock that it already held.
    pub(super) fn lock_request(&self) -> Found {
        let step = self.decisive()?;
        let own = Some(self.session(step)?);
        let states = &self.trace.states;
        let before = states.get(step)?;
        let after = states.get(step + 1)?;
        let refused = |lock| {
            let fact = self.held(step, lock, LockFate::Refused(step))?;
            Some((Pattern::LockNotAvailable, vec![fact]))
        };
        if error_class(&self.log.events[step]) == Some(ErrorClass::Contention) {
            let mut others =
                granted(before).filter(|(_, l)| l.kind == "database" && l.session != own);
            return refused(others.next().filter(|_| others.next().is_none())?.0);
        }
        self.result(step)?;
        granted(before).find(|(_, lock)| lock.is_advisory())?;
        let wanted = self.log.locks_alone(step)?;
        let wanted = wanted.iter().find(|lock| lock.is_advisory())?;
        let holds = |state| on_object(state, wanted).find(|(_, lock)| lock.session == own);
        match (holds(before), holds(after)) {
            (Some((lock, _)), Some(_)) => {
                let fact = self.held(step, lock, LockFate::Retaken(step))?;
                Some((Pattern::LockTakenTwice, vec![fact]))
            }
            (None, None) => {
                let (index, lock) = on_object(before, wanted).next()?;
                let (pattern, facts) = refused(index)?;
                Some(match self.stacked(step, lock) {
                    Some((_, fact)) => (Pattern::LockTakenTwice, [vec![fact], facts].concat()),
                    None => (pattern, facts),
                })
            }
            _ => None,
        }
    }

    /// Checks whether an advisory lock is still held in the state with index `at` because its
    /// session took it twice and released it only once. If so, returns the three steps that took
    /// it, took it again and released it, and the fact that describes this.
    fn stacked(&self, at: usize, lock: &LockEntry) -> Option<([usize; 3], Fact)> {
        let log = self.log;
        let taken = self.taken(at, lock)?;
        let holds = |steps: &[usize]| {
            let (_, locks) = log.run_in_session(steps)?;
            Some(
                locks
                    .iter()
                    .any(|l| (&l.kind, &l.object) == (&lock.kind, &lock.object)),
            )
        };
        let mut later = (taken + 1..at).filter(|step| {
            log.events[*step].actor == log.events[taken].actor
                && log.is_query(*step)
                && log.reads.iter().all(|read| read.step != *step)
        });
        let again = later.find(|step| holds(&[*step]) == Some(true))?;
        let release = later.find(|step| holds(&[taken, *step]) == Some(false))?;
        let steps = [taken, again, release];
        let (index, _) = on_object(self.trace.states.get(release + 1)?, lock)
            .find(|(_, other)| other.session == lock.session)?;
        let fact = self.held(release + 1, index, LockFate::Retaken(again))?;
        holds(&steps)?.then_some((steps, fact))
    }

    /// Explains a query whose result would differ if its session had taken an advisory lock only
    /// once.
    pub(super) fn stacked_lock(&self) -> Found {
        let step = self.decisive().filter(|step| self.log.is_query(*step))?;
        let own = self.session(step);
        let rows = &self.result(step)?.rows;
        let is_same = |steps: &[usize]| Some(self.log.run_in_session(steps)?.0.rows == *rows);
        let mut locks = granted(self.trace.states.get(step)?)
            .filter(|(_, lock)| lock.is_advisory() && lock.session == own);
        locks.find_map(|(_, lock)| {
            let ([taken, again, release], fact) = self.stacked(step, lock)?;
            let matters =
                is_same(&[taken, again, release, step])? && !is_same(&[taken, release, step])?;
            matters.then(|| (Pattern::LockTakenTwice, vec![fact]))
        })
    }

    /// Explains a violation by a lock that a session lost when the server terminated the session or
    /// a timeout fired. It applies only if the loss matters: the former holder or the next holder
    /// later takes a step that the violated property examined.
    pub(super) fn lost_lock(&self) -> Found {
        let events = self.log.events;
        let states = &self.trace.states;
        let is_fault =
            |at: &usize| matches!(events[*at].choice, Choice::Kill(_) | Choice::Expire(_));
        let fact = (0..events.len()).filter(is_fault).find_map(|step| {
            let own = Some(self.session(step)?);
            let after = states.get(step + 1)?;
            let is_holder = |at: &usize| process(&events[*at]) == process(&events[step]);
            let mut locks = granted(&states[step]).filter(|(_, lock)| {
                lock.session == own && on_object(after, lock).all(|(_, kept)| kept.session != own)
            });
            locks.find_map(|(index, lock)| {
                let next = (step + 1..states.len()).find_map(|at| {
                    let (_, other) =
                        on_object(&states[at], lock).find(|(_, l)| l.session != own)?;
                    self.taken(at, other).filter(|taken| *taken > step)
                });
                let is_used = next.is_some_and(|next| self.has_effect_from(next));
                // The writes that were made under a row lock are rolled back when it is lost. The
                // loss therefore matters only if the property has already counted a step of the
                // holder, such as a reported event.
                let was_counted = self.effects.steps.range(..step).any(is_holder);
                let matters = if lock.is_advisory() {
                    is_used || self.has_effect_from(step)
                } else {
                    is_on_row(lock) && is_used && was_counted
                };
                self.held(step, index, LockFate::Lost { step, next })
                    .filter(|_| matters)
            })
        });
        Some((Pattern::LostLock, vec![fact?]))
    }

    /// Finds an advisory lock whose holder lost it and then took part in the race that `facts`
    /// describe.
    pub(super) fn lock_lost_before_race(&self, facts: &[Fact]) -> Option<Fact> {
        let fact = self.lost_lock()?.1.pop()?;
        let loss = self.trace.advisory_lock_loss(&fact)?;
        let events = self.log.events;
        let is_unprotected =
            |step: usize| step > loss && process(&events[step]) == process(&events[loss]);
        let mut steps = facts.iter().flat_map(Fact::steps);
        (steps.any(is_unprotected) || self.has_effect_from(loss)).then_some(fact)
    }

    /// Finds an advisory lock that the statement of `step` took and that is still held at the end
    /// of the run. It is returned only if it can explain the violation: a session still waits for
    /// it, or the property's query finds nothing once all sessions have ended.
    pub(super) fn leaked_lock(&self, step: usize) -> Option<Fact> {
        let last = self.trace.states.len().checked_sub(1)?;
        let own = self.session(step);
        let state = &self.trace.states[last];
        let (index, lock) = granted(state).find(|(_, lock)| {
            let start = super::start_of(self.log.events, step);
            lock.is_advisory()
                && lock.session == own
                && self
                    .taken(last, lock)
                    .is_some_and(|taken| (start..=step).contains(&taken))
        })?;
        let matters = match self.input {
            PropertyInput::Query(sql) => self.log.is_empty_without_sessions(sql),
            PropertyInput::Waits => state
                .locks
                .iter()
                .any(|l| !l.is_granted && l.object == lock.object),
            _ => false,
        };
        self.held(last, index, LockFate::Kept).filter(|_| matters)
    }
}
