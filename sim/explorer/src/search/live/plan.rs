//! Draws the random decisions for an episode: when its jobs arrive, which fault is injected where,
//! and for how long the workers keep running afterward.

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use rowlock_model::fault::FaultKind;
use rowlock_model::schedule::Loss;
use rowlock_model::verdict::Bounds;

use super::places::{Place, PlaceKind};
use crate::search::random::random_below;

pub(super) const MILLISECOND: i64 = 1_000;
pub(super) const SECOND: i64 = 1_000 * MILLISECOND;
pub(super) const HOUR: i64 = 3_600 * SECOND;

/// For how long the workers keep running at least after a fault, in simulated microseconds. A worker
/// that has crashed starts again within this time.
pub(super) const SHORT_SETTLING: i64 = 2 * SECOND;

/// For how long the workers keep running after the last job if no end condition shows that the job
/// is done, in simulated microseconds.
pub(super) const SETTLING: i64 = 90 * SECOND;

/// For how long the workers keep running after the last job in the episodes that wait for leases to
/// expire and for long jobs to end, in simulated microseconds.
pub(super) const LONG_SETTLING: i64 = 2 * HOUR;

/// For how long the workers keep running after the last job in one episode of each series, in
/// simulated microseconds. This lets them pick up any work that earlier jobs and faults have left
/// unfinished. It is longer than a lease of one day, even if timers fire late.
pub(super) const FINAL_SETTLING: i64 = 24 * HOUR + LONG_SETTLING;

/// The length of a quick restart of the database, in microseconds. A worker that exits in a long
/// outage may survive this one, but without one of its tasks.
pub(super) const BRIEF_OUTAGE: i64 = 5 * SECOND;

/// The lengths to which an outage, a late start or the age of a backlog is shortened in a counterexample
/// if possible, in microseconds. A confirmation can wait that long in real time.
pub(super) const CONFIRMABLE_WAITS: [i64; 3] = [BRIEF_OUTAGE, 40 * SECOND, 115 * SECOND];

/// The [gathering](Plan::gathering) with which workers whose polls have drifted apart claim together
/// again, in microseconds.
pub(super) const RACE_GATHERING: i64 = 2 * SECOND;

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
    /// Before any worker reacts to the previous job, even to its notification, unless the producer
    /// has to wait in between.
    Together,
    /// After this many microseconds, once the workers are waiting.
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
    /// The step at the place of the pause. The paused worker then runs alone until it has to wait, so
    /// both are in the same critical section, and the one whose lease has expired leaves it first.
    SamePlace,
}

/// When an outage or a shutdown begins, relative to the step at the place of the fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Moment {
    /// The worker has sent the statement, and the server has not executed it.
    Before,
    /// The server has executed the statement, and the worker has not got the reply.
    InFlight,
    After,
    /// All workers wait for the first time after the step, as when a handler sleeps after its claim.
    NextWait,
    /// All workers wait, and no job of the episode has arrived. The place only selects the program.
    Idle,
    /// The worker sends one of its first statements. The place only selects the program.
    Starting,
}

/// The variant of an outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OutageForm {
    /// Whether all workers are affected, as in a restart. Otherwise only one is, and the others can
    /// take its locks.
    pub(super) is_total: bool,
    /// Whether the server sends an error before it closes the connections.
    pub(super) is_announced: bool,
}

impl OutageForm {
    pub(super) const RESTART: OutageForm = OutageForm::nth(0);

    /// Cycles through the four forms.
    pub(super) const fn nth(number: usize) -> OutageForm {
        OutageForm {
            is_total: number.is_multiple_of(2),
            is_announced: matches!(number % 4, 0 | 3),
        }
    }
}

/// A way to inject a fault. Some kinds of faults have several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Injection {
    Crash,
    /// The worker is stopped for some time. It takes no step, and its timers do not fire.
    Pause,
    /// The reply to a statement of the worker is held back for some time. The worker's timers still
    /// fire.
    SlowReply,
    /// A statement of the worker reaches the server only after some time, so that it holds no lock
    /// meanwhile. The worker's timers and its other connections continue.
    SlowStatement,
    Drop(Loss),
    Kill,
    Outage(Moment, OutageForm),
    Shutdown(Moment),
}

impl Injection {
    /// Returns whether the fault only makes a worker slow.
    pub(super) fn is_delay(self) -> bool {
        self.kind() == FaultKind::Delay
    }

    pub(super) fn kind(self) -> FaultKind {
        match self {
            Injection::Pause | Injection::SlowReply | Injection::SlowStatement => FaultKind::Delay,
            Injection::Crash => FaultKind::Crash,
            Injection::Drop(_) => FaultKind::Drop,
            Injection::Kill => FaultKind::Kill,
            Injection::Outage(..) => FaultKind::Outage,
            Injection::Shutdown(_) => FaultKind::Shutdown,
        }
    }

    /// Returns when an outage or a shutdown begins, and `None` for any other fault.
    pub(super) fn moment(self) -> Option<Moment> {
        match self {
            Injection::Outage(moment, _) | Injection::Shutdown(moment) => Some(moment),
            _ => None,
        }
    }

    pub(super) fn is_idle_outage(self) -> bool {
        matches!(self, Injection::Outage(Moment::Idle, _))
    }

    /// Returns whether the fault strikes at its place, as opposed to an idle or starting worker.
    pub(super) fn is_at_place(self) -> bool {
        !matches!(self.moment(), Some(Moment::Idle | Moment::Starting))
    }

    /// Returns whether the fault can strike only at a statement, and not at an event.
    pub(super) fn needs_statement(self) -> bool {
        matches!(
            self,
            Injection::SlowReply | Injection::SlowStatement | Injection::Drop(_)
        ) || matches!(self.moment(), Some(Moment::Before | Moment::InFlight))
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    pub(super) injection: Injection,
    pub(super) place: Place,
    /// How many times workers execute the statement or event at `place` without a fault before the
    /// fault is injected there.
    pub(super) passes: usize,
    /// Whether a crash or a pause is injected just after the statement or event at `place`, instead
    /// of just before it. If it is false, the session that is terminated is that of the statement.
    pub(super) is_after: bool,
    /// The greatest length of a pause, a slow reply or an outage, in microseconds.
    pub(super) length: i64,
    pub(super) wakener: Wakener,
    /// Whether another worker starts only near the end of `length`, even if the fault takes no time. A
    /// program that exits when it finds a lease taken would otherwise never see that lease expire. The
    /// same applies to a worker that looks for abandoned jobs only when it starts.
    pub(super) has_late_rival: bool,
}

/// The test of one worker alone. The module `solo` describes it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Solo {
    pub(super) worker: usize,
    /// For how long the other workers are only paused before they crash, in microseconds.
    pub(super) patience: i64,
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
    /// Whether the episode looks for a double claim. Idle workers then wake up together even if no
    /// delay is allowed, and a write is paused in mid-execution whenever another worker can run. That
    /// worker can then take the same job if a claim in a single statement lacks its lock.
    pub(super) is_race: bool,
    /// For how long a timer may be postponed so that it fires together with the timer of another
    /// worker, in microseconds. Workers that wake at the same time compete for the same job.
    pub(super) gathering: i64,
    /// For how long the workers keep running after the last job, event or fault before the episode
    /// ends, in simulated microseconds.
    pub(super) settling: i64,
    /// The number of steps of the budget after which a longer wait is cut down to [`SETTLING`].
    pub(super) settling_steps: Option<u64>,
    /// Whether the programs do their work once and exit. As in the exhaustive search, such a program
    /// is not started again after a crash, since it would then repeat its work.
    pub(super) runs_once: bool,
    /// Whether timers fire on time for as long as that is affordable, even if all jobs seem done. In the
    /// first such episode of a run, this begins when a worker writes or reports an event.
    pub(super) is_punctual: bool,
    /// Whether a punctual episode lets no timer fire late at all while a job is being handled, however
    /// many steps that takes. Such an episode decides whether late timers have caused a repetition.
    pub(super) is_exact: bool,
    /// Whether the long wait at the end is unnecessary once a job has been repeated after a fault.
    pub(super) awaits_repetition: bool,
    /// Whether the episode waits long for a worker that has not repeated its `LISTEN`.
    pub(super) awaits_listeners: bool,
    /// The worker that must handle the job of this episode without the others.
    pub(super) solo: Option<Solo>,
    /// If the jobs form a [backlog](super::backlog), the time between the last job and the start of
    /// the workers, in microseconds.
    pub(super) backlog_age: Option<i64>,
    /// Whether the episode ends as soon as one job has been handled, and leaves the others unfinished.
    pub(super) ends_after_one_job: bool,
}

/// Makes the plan in which job number `job` arrives [punctual](Plan::is_punctual) and
/// [exact](Plan::is_exact), and all later ones.
/// Jobs are counted from 1. Returns whether that has changed a plan.
pub(super) fn make_punctual(plans: &mut [Plan], job: u32) -> bool {
    let mut jobs = 0;
    let mut has_changed = false;
    for plan in plans {
        jobs += plan.arrivals.len();
        if jobs >= job as usize {
            plan.is_punctual = true;
            has_changed |= !std::mem::replace(&mut plan.is_exact, true);
        }
    }
    has_changed
}

/// Returns the greatest length of a pause in microseconds, which is 0 if there may be none.
pub(super) fn max_delay(bounds: &Bounds) -> i64 {
    max_length(FaultKind::Delay, bounds)
}

/// Like [`max_delay`], for a fault of any kind. An outage can last even if no delay is allowed.
pub(super) fn max_length(kind: FaultKind, bounds: &Bounds) -> i64 {
    /// The upper limit on a pause, in milliseconds. Longer pauses would find no further bugs, and
    /// would overflow the servers' timestamps.
    const YEAR_MS: u64 = 365 * 86_400_000;
    match bounds.delays {
        Some(0) if kind != FaultKind::Outage => 0,
        _ => bounds.max_delay_ms.min(YEAR_MS) as i64 * MILLISECOND,
    }
}

impl Plan {
    /// Returns whether this is one of the [late starts](super::sweep::Sweep::add_late_starts) of a sweep,
    /// in which a [late rival](Fault::has_late_rival) may find an enqueued job abandoned.
    pub(super) fn has_late_start(&self) -> bool {
        !self.arrivals.is_empty() && self.fault.is_some_and(|fault| fault.has_late_rival)
    }

    /// Returns the plan of an episode in which `jobs` jobs arrive at once, no statement is
    /// interrupted and no reply is held back.
    pub(super) fn orderly(sampler: &mut Sampler, jobs: usize, fault: Option<Fault>) -> Plan {
        Plan {
            seed: sampler.0.next_u64(),
            arrivals: vec![Arrival::After(0); jobs],
            fault,
            is_disorderly: false,
            gathering: 50 * MILLISECOND,
            // Without a producer, no later episode continues this run.
            settling: if jobs == 0 {
                LONG_SETTLING
            } else {
                SHORT_SETTLING
            },
            runs_once: false,
            is_punctual: false,
            is_exact: false,
            awaits_repetition: false,
            awaits_listeners: false,
            is_race: false,
            settling_steps: None,
            solo: None,
            backlog_age: None,
            ends_after_one_job: false,
        }
    }

    /// Draws the random plan of an episode. `places` are the statements and events at which a fault
    /// of `kind` can be injected, so the plan has no fault if there are none. `has_producer` says
    /// whether a process adds jobs.
    pub(super) fn draw(
        sampler: &mut Sampler,
        kind: Option<FaultKind>,
        bounds: &Bounds,
        places: &[Place],
        has_producer: bool,
    ) -> Plan {
        let jobs = if has_producer {
            1 + sampler.below(3)
        } else {
            0
        };
        let arrivals = Vec::from_iter((0..jobs).map(|_| match sampler.below(3) {
            0 => Arrival::Together,
            1 => Arrival::After(sampler.log_uniform(10 * MILLISECOND, 5 * SECOND)),
            _ => Arrival::AtStatement(sampler.below(8)),
        }));
        // One episode in six has no fault. Those episodes discover the places for later faults, and
        // find the races that a fault would prevent.
        let kind = kind.filter(|_| sampler.chance(5, 6));
        let fault = kind.and_then(|kind| Fault::draw(sampler, kind, bounds, places, jobs));
        let abandons_work = fault.is_some_and(|fault| !fault.injection.is_delay());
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
            gathering: if sampler.chance(1, 3) {
                RACE_GATHERING
            } else {
                50 * MILLISECOND
            },
            settling: settling.max(SHORT_SETTLING * i64::from(abandons_work)),
            runs_once: false,
            is_punctual: false,
            is_exact: false,
            awaits_repetition: false,
            awaits_listeners: false,
            is_race: false,
            settling_steps: None,
            solo: None,
            backlog_age: None,
            ends_after_one_job: false,
        }
    }
}

impl Moment {
    fn draw(sampler: &mut Sampler) -> Moment {
        match sampler.below(12) {
            0 => Moment::Starting,
            1..3 => Moment::Idle,
            3..5 => Moment::Before,
            5..8 => Moment::InFlight,
            8..10 => Moment::After,
            _ => Moment::NextWait,
        }
    }
}

impl Fault {
    /// Returns this fault with each of the [`CONFIRMABLE_WAITS`] that is less than its length.
    pub(super) fn shortened(self) -> impl Iterator<Item = Fault> {
        let shorter = CONFIRMABLE_WAITS
            .into_iter()
            .filter(move |length| *length < self.length);
        shorter.map(move |length| Fault { length, ..self })
    }

    /// Returns whether the fault strikes while a worker claims, handles or finishes a job.
    pub(super) fn strikes_work(self) -> bool {
        self.injection.is_at_place() && self.place.is_work()
    }

    /// Returns a fault that strikes when a worker first reaches `place`, and does not end early.
    pub(super) fn at(place: Place, injection: Injection, length: i64) -> Fault {
        Fault {
            injection,
            place,
            passes: 0,
            is_after: false,
            length,
            wakener: Wakener::Nothing,
            has_late_rival: false,
        }
    }

    fn draw(
        sampler: &mut Sampler,
        kind: FaultKind,
        bounds: &Bounds,
        places: &[Place],
        jobs: usize,
    ) -> Option<Fault> {
        let longest = max_length(kind, bounds);
        let loss = sampler.pick(&[Loss::NotArrived, Loss::ReplyLost, Loss::StillRunning])?;
        let injection = match kind {
            FaultKind::Delay if longest == 0 => return None,
            FaultKind::Delay if sampler.chance(1, 4) => Injection::SlowReply,
            FaultKind::Delay => Injection::Pause,
            FaultKind::Crash => Injection::Crash,
            FaultKind::Drop => Injection::Drop(loss),
            FaultKind::Kill => Injection::Kill,
            FaultKind::Outage => {
                Injection::Outage(Moment::draw(sampler), OutageForm::nth(sampler.below(4)))
            }
            FaultKind::Shutdown => Injection::Shutdown(Moment::draw(sampler)),
        };
        let of_kind = |wanted| Vec::from_iter(places.iter().copied().filter(|p| p.kind == wanted));
        let weights = [
            (
                PlaceKind::Event,
                if injection.needs_statement() { 0 } else { 8 },
            ),
            (PlaceKind::Write, 5),
            (PlaceKind::Read, 2),
            (PlaceKind::Other, 1),
        ];
        let known = weights.into_iter().filter(|(k, _)| !of_kind(*k).is_empty());
        let kinds = known.flat_map(|(kind, weight)| std::iter::repeat_n(kind, weight));
        let place_kind = sampler.pick(&Vec::from_iter(kinds))?;
        Some(Fault {
            injection,
            has_late_rival: injection.is_delay() && jobs == 0 && sampler.chance(1, 2),
            place: sampler.pick(&of_kind(place_kind))?,
            // If no process adds jobs, they come from the setup and their number is unknown.
            passes: match jobs {
                _ if injection.moment() == Some(Moment::Starting) => sampler.below(4),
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
                Wakener::SamePlace,
                Wakener::Nothing,
            ])?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_episodes_before_a_repeated_job_keep_their_timers() {
        let mut plans = [1, 2, 0, 1].map(|jobs| Plan::orderly(&mut Sampler::new(1, 0), jobs, None));
        assert!(make_punctual(&mut plans, 3));
        assert!(!make_punctual(&mut plans, 2));
        assert_eq!(
            plans.map(|plan| plan.is_punctual),
            [false, true, true, true]
        );
    }

    fn faults(kind: FaultKind, bounds: &Bounds) -> Vec<Fault> {
        let place = |kind| Place {
            program: 0,
            site: 1,
            previous: None,
            kind,
        };
        let places = [PlaceKind::Event, PlaceKind::Write].map(place);
        let mut sampler = Sampler::new(1, 1);
        let plans = (0..200).map(|_| Plan::draw(&mut sampler, Some(kind), bounds, &places, true));
        plans.filter_map(|plan| plan.fault).collect()
    }

    #[test]
    fn only_faults_of_the_requested_kind_are_drawn() {
        for kind in FaultKind::ALL {
            let drawn = faults(kind, &Bounds::default());
            assert!(!drawn.is_empty());
            assert!(drawn.iter().all(|fault| fault.injection.kind() == kind));
        }
    }

    #[test]
    fn pauses_stay_within_the_longest_delay_and_slow_replies_follow_statements() {
        for max_delay_ms in [1, 2_000, 3_600_000] {
            let bounds = Bounds {
                max_delay_ms,
                ..Bounds::default()
            };
            for fault in faults(FaultKind::Delay, &bounds) {
                assert!((1..=max_delay(&bounds)).contains(&fault.length));
                assert!(
                    fault.injection == Injection::Pause || fault.place.kind == PlaceKind::Write
                );
            }
        }
    }
}
