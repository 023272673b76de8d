//! Finds the lengths of a pause at which a program begins to act differently.
//!
//! A reading of the clock shows neither whether it matters nor with which limits it is compared. So
//! recorded histories are [rehearsed](super::rehearsal) with their replies at other times.

use std::collections::{BTreeSet, HashMap, HashSet};

use rowlock_program::Exit;

use super::repetition::{hash_of, kind_of, values};
use super::seed_sweep::bind_symbols;
use super::{Input, NodeId, ROOT, Recording, Sharing};
use crate::explore::run::Behavior;
use crate::explore::tokens::{SECOND, Tokens};

/// The number of limits, and of rehearsals to find them, at which the search for more ends.
const LIMITS_MAX: usize = 4;
const REHEARSALS_MAX: usize = 96;

/// The pauses that are always compared, in seconds, apart from none and the longest.
const LADDER: [i64; 3] = [11, 61, 601];

/// The limits that a bisection tries first, in seconds.
const ROUND_LIMITS: [i64; 15] = [
    1, 2, 3, 5, 10, 15, 20, 30, 45, 60, 120, 300, 600, 900, 1_800,
];

/// What is known about the limits that a program sets on its own time.
#[derive(Default)]
pub(in crate::explore) struct TimeLimits {
    measures_time: Option<bool>,
    /// The limits, in whole seconds.
    pub(in crate::explore) seconds: BTreeSet<i64>,
    /// Whether it is known to react to a pause in more ways than these tell apart.
    pub(in crate::explore) has_more: bool,
    /// The effects of the histories that need no further rehearsal.
    examined: HashSet<Vec<Vec<u64>>>,
    rehearsals: usize,
}

/// The first step in which a rehearsal differs from the recorded history.
#[derive(Clone, PartialEq, Eq)]
enum Departure {
    None,
    /// The index of the step, its effects, and whether it is a failure after a timeout in the client.
    At(usize, Vec<u64>, bool),
    /// The run could not be followed.
    Lost,
}

/// A history with a pause, whose length is varied.
struct Trial<'a> {
    path: &'a [NodeId],
    /// The index of the step that is late.
    late: usize,
    compares_values: bool,
}

/// Hashes each effect of a behavior, on whichever connection.
fn effects(behavior: &Behavior, compares_values: bool) -> Vec<u64> {
    let requests = behavior.requests.iter().map(|(_, request)| request);
    let requests = requests.map(|r| hash_of((kind_of(r), compares_values.then(|| values(r)))));
    let events = behavior.events.iter().map(|line| hash_of(line.masked()));
    let calls = behavior.calls.iter().map(|call| hash_of(call.form()));
    let exit = behavior
        .exit
        .iter()
        .map(|exit| hash_of(*exit == Exit::Success));
    requests.chain(events).chain(calls).chain(exit).collect()
}

impl Recording {
    /// Returns whether the program acts differently if each input comes this many microseconds late.
    pub(in crate::explore) fn measures_time(&mut self, delay: i64) -> bool {
        if let Some(known) = self.time_limits.measures_time {
            return known;
        }
        let departs = |path: &Vec<NodeId>| {
            let departure = self.departure(path, true, |at| delay.checked_mul(at as i64));
            // What follows a timeout in the client is not explored.
            matches!(departure, Departure::At(_, _, false))
        };
        // The timeouts of a server's framework would hide those of its handlers.
        let measures = self.has_virtual_time()
            && !self.is_server()
            && self
                .representative_paths(|_| true)
                .iter()
                .any(|path| path.iter().skip(1).any(|id| self.reads_clock(*id)) && departs(path));
        self.check_rehearsal();
        *self.time_limits.measures_time.insert(measures)
    }

    fn reads_clock(&self, node: NodeId) -> bool {
        let behavior = &self.recorded(node).behavior;
        behavior.has_read_clock || behavior.has_read_monotonic_clock
    }

    /// Leads a run along `path`, shifting the time of each step by what `shift` returns for its index.
    fn departure(
        &self,
        path: &[NodeId],
        compares_values: bool,
        shift: impl Fn(usize) -> Option<i64>,
    ) -> Departure {
        let follow = || {
            let mut run = self.start_apart(&self.program, path)?;
            // A pool replaces the connections that it has not used for long.
            let mut sessions = HashMap::new();
            for (at, id) in path.iter().enumerate() {
                let node = &self.nodes[*id];
                let step = self.recorded(*id);
                let (parent, input) = node.parent.as_ref()?;
                let input = match input {
                    Input::Reply(session, reply) => {
                        Input::Reply(*sessions.get(session)?, reply.clone())
                    }
                    other => other.clone(),
                };
                let time = node.time.checked_add(shift(at)?)?;
                let behavior = self.driver().deliver(&mut run, &input, time).ok()?;
                let actual = effects(&behavior, compares_values);
                if actual != effects(&step.behavior, compares_values) {
                    let timer = self.recorded(*parent).behavior.next_timer;
                    let has_timed_out = timer.is_some_and(|wait| wait >= SECOND)
                        && matches!(input, Input::Reply(..))
                        && behavior.has_failed();
                    return Some(Departure::At(at, actual, has_timed_out));
                }
                let pairs = step.behavior.requests.iter().zip(&behavior.requests);
                sessions.extend(pairs.map(|((recorded, _), (own, _))| (*recorded, *own)));
                if !bind_symbols(&mut run, &behavior, step) {
                    break;
                }
            }
            Some(Departure::None)
        };
        follow().unwrap_or(Departure::Lost)
    }

    /// Returns how much later than possible a node got its input.
    fn lateness(&self, id: NodeId) -> i64 {
        let parent = self.nodes[id].parent.as_ref().map(|(parent, _)| *parent);
        parent.filter(|parent| *parent != ROOT).map_or(0, |parent| {
            let ready = self.nodes[parent].time + self.recorded(parent).behavior.waking.micros();
            self.nodes[id].time - ready
        })
    }

    /// Returns whether the values that a history sends are independent of the current time.
    fn has_timeless_values(&self, id: NodeId) -> bool {
        !matches!(self.nodes[id].sharing, Sharing::Concrete(_))
    }

    fn effects_of(&self, path: &[NodeId]) -> Vec<Vec<u64>> {
        let of = |id: &NodeId| effects(&self.recorded(*id).behavior, self.has_timeless_values(*id));
        path.iter().map(of).collect()
    }

    /// Returns whether a late reply has made the program leave out something that it does otherwise.
    /// Timers that have become overdue only add to its reaction.
    fn omits_if_late(&self, id: NodeId) -> bool {
        let Some((parent, input @ Input::Reply(..))) = &self.nodes[id].parent else {
            return false;
        };
        let of = |id: NodeId| self.effects_of(&[id]).concat();
        let mut siblings = self.nodes[*parent].children.iter();
        self.lateness(id) >= SECOND
            && siblings.any(|((other, ..), sibling)| {
                other == input
                    && self.nodes[*sibling].step.is_some()
                    && self.nodes[*sibling].sharing == self.nodes[id].sharing
                    && self.lateness(*sibling) < SECOND
                    && of(*sibling).iter().any(|effect| !of(id).contains(effect))
            })
    }

    /// Returns the new histories in which a pause may have mattered, each with the index of its late
    /// step. Those of a polling worker end with that step, since every pause shifts its later rounds.
    fn paused_histories(&mut self) -> Vec<(Vec<NodeId>, usize)> {
        let mut paused = Vec::new();
        for id in (1..self.nodes.len()).filter(|id| self.nodes[*id].step.is_some()) {
            let mut children = self.nodes[id].children.values();
            let is_last = if self.has_idled {
                self.omits_if_late(id)
            } else {
                children.all(|child| self.nodes[*child].step.is_none())
            };
            if !is_last {
                continue;
            }
            let path = self.path_to(id).split_off(1);
            let first = if self.has_idled { path.len() - 1 } else { 0 };
            let key = self.effects_of(&path[first.saturating_sub(1)..]);
            let late = (first..path.len()).max_by_key(|at| self.lateness(path[*at]));
            match late.filter(|at| self.lateness(path[*at]) >= SECOND) {
                Some(late) => paused.push((key, path, late)),
                None => drop(self.time_limits.examined.insert(key)),
            }
        }
        paused.retain(|(key, ..)| self.time_limits.examined.insert(key.clone()));
        paused
            .into_iter()
            .map(|(_, path, late)| (path, late))
            .collect()
    }

    /// Varies the pauses in the histories so far, up to `max_delay` microseconds. Returns whether that
    /// has shown anything that the last search did not know.
    pub(in crate::explore) fn find_time_limits(&mut self, max_delay: i64) -> bool {
        if !self.has_virtual_time() || self.is_server() {
            return false;
        }
        let known = |recording: &Recording| {
            let limits = &recording.time_limits;
            (
                limits.seconds.len(),
                limits.has_more,
                recording.cutoff.is_some(),
            )
        };
        let before = known(self);
        for (path, late) in self.paused_histories() {
            let trial = Trial {
                path: &path,
                late,
                compares_values: path.iter().all(|id| self.has_timeless_values(*id)),
            };
            self.time_limits.has_more |= self.vary(trial, max_delay / SECOND).is_none();
            self.check_rehearsal();
        }
        known(self) != before
    }

    /// Rehearses a history with a pause of half a second less than `seconds`, which is no round limit.
    fn sample(&mut self, trial: &Trial<'_>, seconds: i64) -> Option<Departure> {
        self.time_limits.rehearsals += 1;
        if self.time_limits.rehearsals > REHEARSALS_MAX || self.limits.must_stop() {
            return None;
        }
        let change = (seconds * SECOND - SECOND / 2).max(0) - self.lateness(trial.path[trial.late]);
        let shift = |at| Some(if at < trial.late { 0 } else { change });
        Some(self.departure(trial.path, trial.compares_values, shift))
    }

    /// Bisects between the pauses of up to `longest` seconds after which a history goes on
    /// differently. Returns `None` if it has to give up.
    fn vary(&mut self, mut trial: Trial<'_>, longest: i64) -> Option<()> {
        let mut low = (0, self.sample(&trial, 0)?);
        if low.1 == Departure::None {
            return Some(());
        }
        let mut last = self.sample(&trial, longest)?;
        // It sends the time that it has taken, which the database may compare with anything.
        if trial.compares_values && last != self.sample(&trial, longest * 99 / 100)? {
            trial.compares_values = false;
            self.time_limits.has_more = true;
            (low.1, last) = (self.sample(&trial, 0)?, self.sample(&trial, longest)?);
        }
        // The samples that are still ahead, the longest first.
        let mut ahead = vec![(longest, last)];
        for seconds in LADDER.into_iter().rev().filter(|at| *at < longest) {
            ahead.push((seconds, self.sample(&trial, seconds)?));
        }
        while let Some(high) = ahead.pop() {
            let limits = &mut self.time_limits.seconds;
            if low.1 != high.1 && high.0 - low.0 > 1 {
                let middle = pivot(limits.iter().copied(), low.0, high.0)
                    .or_else(|| pivot(ROUND_LIMITS.into_iter(), low.0, high.0))
                    .unwrap_or(low.0.midpoint(high.0));
                ahead.extend([high, (middle, self.sample(&trial, middle)?)]);
                continue;
            }
            if low.1 != high.1 && !limits.contains(&low.0) {
                (limits.len() < LIMITS_MAX).then(|| limits.insert(low.0))?;
            }
            low = high;
        }
        Some(())
    }
}

/// Returns the middle one of the samples next to these limits that lie between two others.
fn pivot(limits: impl Iterator<Item = i64>, low: i64, high: i64) -> Option<i64> {
    let samples = limits.flat_map(|limit| [limit, limit + 1]);
    let between = Vec::from_iter(samples.filter(|at| low < *at && *at < high));
    between.get(between.len() / 2).copied()
}
