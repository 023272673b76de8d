//! Draws the random decisions for an episode: when its jobs arrive, which fault is injected where,
//! and for how long the workers keep running afterward.

use std::collections::BTreeSet;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use rowlock_model::schedule::Loss;
use rowlock_model::verdict::Bounds;

use super::places::{Place, PlaceKind};
use crate::search::random::random_below;

pub(super) const MILLISECOND: i64 = 1_000;
pub(super) const SECOND: i64 = 1_000 * MILLISECOND;

/// For how long the workers keep running after the last job if no end condition shows that the job
/// is done, in simulated microseconds.
pub(super) const SETTLING: i64 = 90 * SECOND;

/// For how long the workers keep running after the last job in the episodes that wait for leases to
/// expire and for long jobs to end, in simulated microseconds.
pub(super) const LONG_SETTLING: i64 = 2 * 3_600 * SECOND;

/// For how long the workers keep running after the last job in one episode of each series, in
/// simulated microseconds. This lets them pick up any work that earlier jobs and faults have left
/// unfinished. It is longer than a lease of one day, even if timers fire late.
pub(super) const FINAL_SETTLING: i64 = 24 * 3_600 * SECOND + LONG_SETTLING;

/// The source of all random decisions.
pub(super) struct Sampler(ChaCha8Rng);

impl Sampler {
    pub(super) fn new(seed: u64, stream: u64) -> Sampler {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(stream);
        Sampler(rng)
    }

    pub(super) fn below(&mut self, n: usize) -> usize {
        random_below(&mut self.0, n)
    }

    /// Returns true in `cases` out of `all` calls.
    pub(super) fn chance(&mut self, cases: usize, all: usize) -> bool {
        self.below(all) < cases
    }

    pub(super) fn pick<T: Copy>(&mut self, items: &[T]) -> Option<T> {
        items.get(self.below(items.len())).copied()
    }

    /// Returns a random duration between roughly `least` and `most`, on a logarithmic scale. For
    /// example, 1 to 2 seconds is as likely as 2 to 4 seconds.
    fn log_uniform(&mut self, least: i64, most: i64) -> i64 {
        let halvings = (most / least).max(1).ilog2() as usize;
        let upper = most >> self.below(halvings.max(1));
        upper - self.below(upper as usize / 2) as i64
    }
}

/// When a job arrives, counted from the previous one or from the start of the episode.
#[derive(Clone, Copy, Debug)]
pub(super) enum Arrival {
    /// After this many microseconds.
    After(i64),
    /// During a statement of a worker, after the server has executed it but before the worker gets
    /// the reply. The number says how many statements are skipped first.
    AtStatement(usize),
}

/// The kind of step of another worker that can end an injected pause or slow reply early. The
/// delayed worker then resumes while the other one is in the middle of a job, which is when races
/// between them are likely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wakener {
    Nothing,
    Event,
    Write,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultKind {
    Crash,
    /// The worker is stopped for some time. It takes no step, and its timers do not fire.
    Pause,
    /// The reply to a statement of the worker is held back for some time. The worker's timers still
    /// fire.
    SlowReply,
    Drop(Loss),
    Kill,
}

impl FaultKind {
    /// Returns whether the fault only makes a worker slow.
    pub(super) fn is_delay(self) -> bool {
        matches!(self, FaultKind::Pause | FaultKind::SlowReply)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    pub(super) place: Place,
    /// How many times workers execute the statement or event at `place` without a fault before the
    /// fault is injected there.
    pub(super) passes: usize,
    /// Whether a crash or a pause is injected just after the statement or event at `place`, instead
    /// of just before it.
    pub(super) is_after: bool,
    /// The greatest length of a pause or a slow reply, in microseconds.
    pub(super) length: i64,
    pub(super) wakener: Wakener,
}

/// The random decisions that are made in advance for one test of the workers (an episode), such as
/// when its jobs arrive and which fault is injected.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    /// The seed for the random decisions that are made while the episode runs, such as which step
    /// comes next.
    pub(super) seed: u64,
    pub(super) arrivals: Vec<Arrival>,
    pub(super) fault: Option<Fault>,
    /// Whether statements may be paused in the middle of their execution, and replies may be held
    /// back so that a worker gets other replies or notifications first.
    pub(super) is_disorderly: bool,
    /// For how long a timer may be postponed so that it fires together with the timer of another
    /// worker, in microseconds. Workers that wake at the same time compete for the same job.
    pub(super) gathering: i64,
    /// For how long the workers keep running after the last job, event or fault before the episode
    /// ends, in simulated microseconds.
    pub(super) settling: i64,
}

/// Returns the greatest length of a pause in microseconds, which is 0 if there may be none.
pub(super) fn max_delay(bounds: &Bounds) -> i64 {
    /// The upper limit on a pause, in milliseconds. Longer pauses would find no further bugs, and
    /// would overflow the servers' timestamps.
    const YEAR_MS: u64 = 365 * 86_400_000;
    match bounds.delays {
        Some(0) => 0,
        _ => bounds.max_delay_ms.min(YEAR_MS) as i64 * MILLISECOND,
    }
}

impl Plan {
    /// Draws the random plan of an episode. `places` are the statements and events at which a fault
    /// can be injected, so the plan has no fault while that set is empty. `has_producer` says
    /// whether a process adds jobs.
    pub(super) fn draw(
        sampler: &mut Sampler,
        bounds: &Bounds,
        places: &BTreeSet<Place>,
        has_producer: bool,
    ) -> Plan {
        let jobs = if has_producer {
            1 + sampler.below(3)
        } else {
            0
        };
        let arrivals = Vec::from_iter((0..jobs).map(|_| match sampler.below(3) {
            0 => Arrival::After(0),
            1 => Arrival::After(sampler.log_uniform(10 * MILLISECOND, 5 * SECOND)),
            _ => Arrival::AtStatement(sampler.below(8)),
        }));
        // One episode in six has no fault. Those episodes discover the places for later faults, and
        // find the races that a fault would prevent.
        let has_fault = sampler.chance(5, 6);
        let fault = Fault::draw(sampler, bounds, places, jobs).filter(|_| has_fault);
        let abandons_work = fault.is_some_and(|fault| !fault.kind.is_delay());
        // A long wait is the most expensive part of an episode, so it is chosen mainly after a
        // fault that can leave a lease to expire.
        let settling = if sampler.chance(1, if abandons_work { 4 } else { 32 }) {
            LONG_SETTLING
        } else if has_producer && sampler.chance(1, 2) {
            // No wait is needed, because the same workers keep running in the next episode.
            0
        } else {
            sampler.log_uniform(SECOND, SETTLING)
        };
        Plan {
            seed: sampler.0.next_u64(),
            arrivals,
            fault,
            is_disorderly: sampler.chance(2, 3),
            // Workers whose polls have drifted apart would otherwise never claim together again.
            gathering: if sampler.chance(1, 3) {
                2 * SECOND
            } else {
                50 * MILLISECOND
            },
            settling,
        }
    }
}

impl Fault {
    fn draw(
        sampler: &mut Sampler,
        bounds: &Bounds,
        places: &BTreeSet<Place>,
        jobs: usize,
    ) -> Option<Fault> {
        let longest = max_delay(bounds);
        let loss = sampler.pick(&[Loss::NotArrived, Loss::ReplyLost, Loss::StillRunning])?;
        let weights = [
            (FaultKind::Pause, longest > 0, 3),
            (FaultKind::SlowReply, longest > 0, 1),
            (FaultKind::Crash, bounds.crashes > 0, 3),
            (FaultKind::Drop(loss), bounds.drops > 0, 3),
            (FaultKind::Kill, bounds.kills > 0, 3),
        ];
        let allowed = weights.into_iter().filter(|(_, is_allowed, _)| *is_allowed);
        let kinds = allowed.flat_map(|(kind, _, weight)| std::iter::repeat_n(kind, weight));
        let kind = sampler.pick(&Vec::from_iter(kinds))?;

        let needs_statement = matches!(kind, FaultKind::SlowReply | FaultKind::Drop(_));
        let of_kind = |wanted| Vec::from_iter(places.iter().copied().filter(|p| p.kind == wanted));
        let weights = [
            (PlaceKind::Event, if needs_statement { 0 } else { 8 }),
            (PlaceKind::Write, 5),
            (PlaceKind::Read, 2),
            (PlaceKind::Other, 1),
        ];
        let known = weights.into_iter().filter(|(k, _)| !of_kind(*k).is_empty());
        let kinds = known.flat_map(|(kind, weight)| std::iter::repeat_n(kind, weight));
        let place_kind = sampler.pick(&Vec::from_iter(kinds))?;
        Some(Fault {
            kind,
            place: sampler.pick(&of_kind(place_kind))?,
            // If no process adds jobs, they come from the setup and their number is unknown.
            passes: match jobs {
                0 => usize::from(sampler.chance(1, 8)),
                _ => sampler.below(jobs) * sampler.below(2),
            },
            is_after: sampler.chance(1, 2),
            // The maximum delay is meant to outlast any lease. A random shorter one can end after
            // one timeout has fired but before the next.
            length: if sampler.chance(2, 5) {
                longest
            } else {
                sampler.log_uniform(SECOND, longest.max(1))
            },
            wakener: sampler.pick(&[
                Wakener::Event,
                Wakener::Event,
                Wakener::Write,
                Wakener::Nothing,
            ])?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn faults(bounds: &Bounds) -> Vec<Fault> {
        let place = |kind| Place {
            site: 1,
            previous: None,
            kind,
        };
        let places = BTreeSet::from([PlaceKind::Event, PlaceKind::Write].map(place));
        let mut sampler = Sampler::new(1, 1);
        let plans = (0..200).map(|_| Plan::draw(&mut sampler, bounds, &places, true));
        plans.filter_map(|plan| plan.fault).collect()
    }

    #[test]
    fn only_the_faults_that_the_bounds_allow_are_drawn() {
        let no_delays = Bounds {
            delays: Some(0),
            ..Bounds::default()
        };
        assert!(faults(&no_delays).is_empty());
        let crashes = faults(&Bounds {
            crashes: 1,
            ..no_delays
        });
        assert!(!crashes.is_empty());
        assert!(crashes.iter().all(|fault| fault.kind == FaultKind::Crash));
    }

    #[test]
    fn pauses_stay_within_the_longest_delay_and_slow_replies_follow_statements() {
        for max_delay_ms in [1, 2_000, 3_600_000] {
            let bounds = Bounds {
                max_delay_ms,
                ..Bounds::default()
            };
            for fault in faults(&bounds) {
                assert!((1..=max_delay(&bounds)).contains(&fault.length));
                assert!(fault.kind == FaultKind::Pause || fault.place.kind == PlaceKind::Write);
            }
        }
    }
}
