//! The *pace*, which decides what happens when no step is enabled: time passes, or the episode ends.
//!
//! Each timer that fires needs a round trip to a program, and a lease can last for hours. An ordinary episode therefore
//! fires timers late. The longer there has been no *progress* (a new job, a fault or a new event), the later they fire,
//! so a worker that polls every second gets through a simulated day in about sixty polls. Such a
//! [skip](crate::history::is_skip) only suggests a result, which the judge has a witness decide. The choices in this
//! module thus affect what a check costs and what it finds, but not whether its results are true.
//!
//! * This file follows the entries of the history. A runner gives it the rest in a [`Situation`].
//! * `clock` decides how far the clock advances.
//! * `ending` decides when an episode is over.
//!
//! All times are in microseconds.

mod clock;
mod ending;

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::fault::FaultKind;

use super::history::{
    Ending, Entry, EventRole, Horizon, LostJob, Position, REPETITIONS_MAX, Record, Summary,
};
use super::plan::{Action, JobState, Plan, Punctuality};
use super::time::{LOST_AFTER, SECOND, SETTLING};

/// The number of steps without progress for which an ordinary episode keeps to its bounds. A settled one then ends, and
/// the timers of any other may be later than the maximum delay, in order to reach a distant time.
const QUIET_STEPS_MAX: usize = 2_000;

/// For how long the timers of an ordinary episode stay exact while they wait for the end of a handler.
const FLIGHT_MAX: i64 = 600 * SECOND;

/// How many events of an episode restart the wait at its end. Later events do not extend the
/// episode, because some workers report new events forever. The first report of a handled job always does.
const SETTLING_EVENTS_MAX: u32 = 32;

/// The factor by which the intervals grow at which a program is started again if it keeps exiting
/// without finding work. A start costs far more than a poll.
const VISIT_GROWTH: i64 = 16;

/// What a runner knows when all workers wait, and the history does not show.
pub(crate) struct Situation {
    pub(crate) now: i64,
    /// The number of steps that the run has taken.
    pub(crate) steps: usize,
    /// The number of steps that have been [done](rowlock_model::work::done), including those from the reserve.
    pub(crate) spent: u64,
    /// The timers and the scheduled starts of the processes that are not paused, each as the index of
    /// its process and the time at which it is due.
    pub(crate) timers: Vec<(usize, i64)>,
    /// Whether the workers could still take steps, but time must pass anyway because they poll
    /// without sleeping.
    pub(crate) is_busy: bool,
    /// The first time at which a rule fires or a fault changes. The episode cannot end before it.
    pub(crate) scheduled: Option<i64>,
    /// Whether the producer has not finished adding a job.
    pub(crate) is_adding: bool,
    /// Whether a fault of the plan has not struck yet.
    pub(crate) awaits_fault: bool,
    /// Whether the next job arrives at a [meeting](crate::plan::Trigger::Meeting).
    pub(crate) awaits_meeting: bool,
    /// Whether the outage or the shutdown in progress requires timers to fire on time.
    pub(crate) needs_punctual_timers: bool,
}

/// A function that finds the first timeout or sleep that ends on the server up to the time in its first
/// argument. It returns that time and the digest of the session's last statement, and skips the sessions whose
/// last statements are in its second argument.
pub(crate) type ServerTimers<'a> =
    dyn FnMut(i64, &[Option<u64>]) -> Option<(i64, Option<u64>)> + 'a;

/// What a runner must do while all workers wait.
#[derive(Debug)]
pub(crate) enum Next {
    /// Advance the clock to `until`. The earliest timer is then `late` by this much.
    Wait {
        until: i64,
        late: i64,
    },
    End(Ending),
}

/// The state from which the episodes of one run decide how fast time passes and when they end.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// The number of jobs that the workers have claimed in the run.
    claimed_jobs: usize,
    episode: EpisodePace,
    lull: Lull,
}

/// The part of a [`Pace`] that begins anew with each episode.
#[derive(Debug, Default)]
struct EpisodePace {
    /// The time at which the wait at the end of the episode began. A job, a fault or a new event
    /// restarts that wait.
    settling_since: i64,
    /// The steps of the run and the spent steps of the budget when the workers first waited after
    /// `settling_since`.
    settling_from: Option<(usize, u64)>,
    events: u32,
    /// The highest number of times that any event of this episode has been reported. A value above
    /// 1 suggests that a job is being retried.
    repetitions: u32,
    /// Whether a statement has been added to [`Lull::writers`] since the workers last waited.
    has_new_writer: bool,
    /// The point at which the workers first waited after a statement had committed changes for the
    /// first time since the last progress.
    ///
    /// A job can be claimed or abandoned without any event, so the counterexample for a lost job is
    /// shown up to this point. Heartbeats repeat the same statements, and therefore do not move it. After a long
    /// wait, only a write to an unfinished job does, since an hourly task would add an hour of polls to that run.
    last_change: Option<Position>,
    /// The states of the unfinished jobs at `last_change`.
    changed_states: Vec<JobState>,
    /// The digests of the statements that have returned or changed rows.
    fruitful: BTreeSet<u64>,
    /// Whether a worker has reported an event or changed rows.
    has_worked: bool,
    /// The time for which timers have been exact because of a job in flight, since a job was last added, claimed for
    /// the first time or handled, or a fault has struck.
    flight_micros: i64,
    /// The number of steps that the workers have taken with exact timers, or in a day that decides a result.
    exact_steps: usize,
    /// The steps of the run and the spent steps of the budget at the last wait, if that wait counts toward `exact_steps`.
    exact_from: Option<(usize, u64)>,
    /// The workers that have sent a request or reported an event since the last wait.
    active: BTreeSet<usize>,
    /// The part of a horizon that has passed since the last job, fault or report of a handled job.
    horizon: Horizon,
    /// Whether the last wait was a part of that horizon.
    is_in_horizon: bool,
    /// The time that has passed in the [tail](Pace::needs_tail) of that horizon.
    tail_micros: i64,
    is_in_tail: bool,
    /// The job whose loss that horizon is to decide.
    suspect: Option<LostJob>,
}

/// The part of a [`Pace`] that concerns the time since the last progress.
#[derive(Debug, Default)]
struct Lull {
    /// The time of the last job, fault or new event.
    since: i64,
    /// The point at which the workers first waited. It is also reset when the unmet end condition or
    /// its description changes.
    quiet_from: Option<Position>,
    /// For each worker, how many of its timers have fired without making it do anything.
    silent_timers: BTreeMap<usize, u32>,
    /// The statements that have committed changes, identified as in [`Record::Committed`].
    writers: BTreeSet<(u64, Option<u64>)>,
    /// How many jumps of the clock the server's timeouts have ended, by the digest of the statement before them.
    timeouts: BTreeMap<Option<u64>, u32>,
    /// The time at which each worker first held an unfinished job.
    first_claims: BTreeMap<usize, i64>,
    /// The time without progress and the steps of the run at which the last [respite](Pace::take_respite) began.
    respite: Option<(i64, usize)>,
}

impl Pace {
    /// Follows an entry, which `summary` already includes.
    pub(crate) fn observe(&mut self, entry: &Entry, summary: &Summary) {
        let now = entry.micros;
        for worker in summary.progress.holders() {
            self.lull.first_claims.entry(worker).or_insert(now);
        }
        match &entry.record {
            Record::Began(_) => {
                self.episode = EpisodePace::default();
                self.note_disturbance(now);
            }
            Record::JobSent
            | Record::FaultBegan { .. }
            | Record::FaultEnded(_)
            | Record::Acted(Action::Crash(_)) => self.note_disturbance(now),
            // The new worker needs time to act, and timers that fire on time.
            Record::Acted(Action::Start(_)) if !summary.plan().runs_once => {
                self.note_disturbance(now);
            }
            Record::Statement { worker, .. } | Record::Error { worker, .. } => {
                self.episode.active.insert(*worker);
            }
            Record::Event {
                worker, line, role, ..
            } => {
                self.episode.active.insert(*worker);
                self.note_event(now, summary.count_of(line));
                if *role == EventRole::Handled {
                    self.restart_waits(now);
                }
            }
            // Only the first claim of each job counts, or a job that is taken again and again would keep the
            // timers exact forever.
            Record::Changed { .. } if summary.progress.claimed_jobs() > self.claimed_jobs => {
                self.claimed_jobs = summary.progress.claimed_jobs();
                self.episode.flight_micros = 0;
            }
            Record::Committed { statement, .. } => {
                self.episode.has_worked = true;
                if let Some(statement) = statement {
                    self.episode.has_new_writer |= self.lull.writers.insert(*statement);
                }
            }
            Record::Rows { site, .. } => {
                self.episode.fruitful.insert(*site);
            }
            Record::SilentTimer { worker } => {
                *self.lull.silent_timers.entry(*worker).or_default() += 1;
            }
            Record::Unmet(_) => {
                self.lull.quiet_from = None;
                self.episode.suspect = None;
            }
            _ => {}
        }
    }

    fn note_progress(&mut self, now: i64) {
        self.episode.suspect = None;
        self.lull = Lull {
            since: now,
            ..Lull::default()
        };
    }

    /// Records that a job has arrived, or that a fault has started or ended.
    fn note_disturbance(&mut self, now: i64) {
        self.note_progress(now);
        self.restart_waits(now);
    }

    /// Restarts both periods with exact timers, and the wait at the end of the episode.
    fn restart_waits(&mut self, now: i64) {
        self.episode.flight_micros = 0;
        self.episode.horizon = Horizon::default();
        self.episode.tail_micros = 0;
        self.settle_anew(now);
    }

    /// Restarts the time for which the workers keep running before the episode ends.
    fn settle_anew(&mut self, now: i64) {
        self.episode.settling_since = now;
        self.episode.settling_from = None;
    }

    /// Records that a worker has reported an event, whose text has now occurred `count` times. This
    /// counts as progress, unless the event is a heartbeat.
    fn note_event(&mut self, now: i64, count: u32) {
        if count > REPETITIONS_MAX {
            return;
        }
        self.note_progress(now);
        self.episode.repetitions = self.episode.repetitions.max(count);
        self.episode.has_worked = true;
        self.episode.events += 1;
        if self.episode.events <= SETTLING_EVENTS_MAX {
            self.settle_anew(now);
        }
    }

    /// Returns the number of steps that the episode has taken with exact timers, or in a day that decides a result. The
    /// length of those periods is limited in simulated time, so they do not count toward the limit on the steps of an episode.
    pub(crate) fn exact_steps(&self) -> usize {
        self.episode.exact_steps
    }

    /// Returns whether the current round counts toward the [`exact_steps`](Self::exact_steps).
    pub(crate) fn is_exact(&self) -> bool {
        self.episode.exact_from.is_some()
    }

    /// Returns how much of the current horizon has passed, if the workers are running through one.
    pub(crate) fn horizon(&self) -> Option<Horizon> {
        self.episode.is_in_horizon.then_some(self.episode.horizon)
    }

    /// Returns how much of the latest horizon has passed, even if that is over.
    pub(crate) fn latest_horizon(&self) -> Horizon {
        self.episode.horizon
    }

    /// Returns the job whose loss the current horizon is to decide.
    pub(crate) fn suspect(&self) -> Option<&LostJob> {
        let suspect = self.episode.suspect.as_ref();
        suspect.filter(|_| self.episode.is_in_horizon || self.episode.is_in_tail)
    }

    /// Returns the time at which to start a program again that has exited at the time `now` for lack of
    /// work, as cron would. One such start falls into the last part of another worker's pause, and one at the end of
    /// a long wait of an exact episode.
    pub(crate) fn next_visit(&self, now: i64, summary: &Summary) -> i64 {
        let least = if summary.episode.unmet.is_some() {
            0
        } else {
            SETTLING / 2
        };
        let due = now + (VISIT_GROWTH * (now - self.lull.since)).clamp(least, LOST_AFTER);
        let in_pause = summary
            .ongoing(FaultKind::Delay)
            .map(|delay| delay.since + delay.fault.length - delay.fault.length / 8);
        let plan = summary.plan();
        let at_end =
            (plan.is_exact() && plan.settling.micros > SETTLING && summary.episode.unmet.is_none())
                .then_some(self.episode.settling_since + plan.settling.micros);
        let others = in_pause.into_iter().chain(at_end).filter(|at| *at > now);
        others.fold(due, i64::min)
    }

    /// Returns whether a job is in flight, and timers have not been exact for that reason for too long.
    fn awaits_handler(&self, summary: &Summary) -> bool {
        summary.progress.has_job_in_flight() && self.episode.flight_micros < FLIGHT_MAX
    }

    /// Returns whether there has been no progress for a day, at the time `now`.
    fn has_waited(&self, now: i64) -> bool {
        now - self.lull.since >= LOST_AFTER
    }
}

/// Returns for how many steps without progress `plan` requires timers to fire on time.
pub(crate) fn punctual_steps(plan: &Plan) -> usize {
    usize::from(plan.timers.punctuality == Punctuality::Punctual) * QUIET_STEPS_MAX
}

/// Returns whether the workers have had all the steps without progress that `plan` lets them have.
fn is_long_quiet(plan: &Plan, quiet_steps: usize) -> bool {
    quiet_steps > QUIET_STEPS_MAX + punctual_steps(plan)
}

#[cfg(test)]
mod tests {
    use rowlock_model::verdict::Bounds;
    use rowlock_model::{Row, Value};

    use super::*;
    use crate::history::{RowChange, Writer};
    use crate::judge::Judge;
    use crate::roster::Roster;

    /// A pace, and the judge whose history it follows.
    struct Paced {
        pace: Pace,
        judge: Judge,
    }

    impl Paced {
        fn begin() -> Paced {
            let mut run = Paced {
                pace: Pace::default(),
                judge: Judge::new(Roster::of_queue(&[0, 0]), Bounds::default()),
            };
            run.record(Record::Began(Box::new(Plan::with_rules(Vec::new()))));
            run
        }

        fn record(&mut self, record: Record) {
            self.judge.record(Entry {
                steps: 1,
                micros: 0,
                record,
            });
            let (entry, summary) = self.judge.history().latest();
            self.pace.observe(entry, summary);
        }

        /// Commits a row with the value `new`, which replaces the row with the value `old`.
        fn write(&mut self, writer: Writer, old: Option<i64>, new: i64) {
            let row = |value: i64| Row::from([Value::Int(value)]);
            let changes = vec![RowChange {
                table: 1,
                old: old.map(row),
                new: Some(row(new)),
            }];
            self.record(Record::Changed { writer, changes });
        }
    }

    #[test]
    fn only_the_first_claim_of_a_job_renews_the_time_with_exact_timers() {
        let mut run = Paced::begin();
        run.write(Writer::Producer(1), None, 10);
        run.write(Writer::Producer(2), None, 20);
        run.write(Writer::Worker(0), Some(10), 11);
        run.pace.episode.flight_micros = FLIGHT_MAX;
        run.write(Writer::Worker(1), Some(11), 12);
        assert_eq!(run.pace.episode.flight_micros, FLIGHT_MAX);
        run.write(Writer::Worker(1), Some(20), 21);
        assert_eq!(run.pace.episode.flight_micros, 0);
    }

    #[test]
    fn a_horizon_continues_after_an_event_that_finishes_no_job() {
        let steps_after = |record: Record| {
            let mut run = Paced::begin();
            run.pace.episode.horizon.steps = 300;
            run.record(record);
            run.pace.episode.horizon.steps
        };
        let event = |role: EventRole| Record::Event {
            worker: 0,
            line: "line 1".into(),
            site: 0,
            role,
            job: None,
        };
        assert_eq!(steps_after(event(EventRole::Plain)), 300);
        assert_eq!(steps_after(event(EventRole::Handled)), 0);
        assert_eq!(steps_after(Record::JobSent), 0);
    }
}
