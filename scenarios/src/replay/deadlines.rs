//! Keeps the order of a PostgreSQL server's timeouts and deadlock checks during a run.
//!
//! A waiting session checks for a deadlock once, `deadlock_timeout` after its wait began, unless a
//! timeout has ended the wait by then. Without timeouts, any session in a cycle can be the victim,
//! so a run may choose one by changing `deadlock_timeout`. Otherwise that could put a check before a
//! timeout, or a timeout before a check. [`can_scale`] decides this for every kind of run. If it
//! says no, the server keeps its settings, and a [`Pacer`] chooses the victim as a client could: by
//! the time that passes between the waits.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::preemption::{PausePoint, PointKind};
use rowlock_model::schedule::{Choice, Event, Statement};
use rowlock_model::{ErrorClass, Outcome};

use super::ReplaySource;
use crate::scenario::{Case, Process, StepAction};
use crate::schedule::process_of;

/// PostgreSQL's default `deadlock_timeout`.
const DEFAULT_DEADLOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// The least and the usual distance that a run keeps from a deadline.
const LEAST_MARGIN: Duration = Duration::from_millis(5);
const MARGIN: Duration = Duration::from_millis(100);

/// The latest deadlock check that a run waits for.
const LATEST_CHECK: Duration = Duration::from_secs(10);

/// The settings of a process that decide how its lock waits end, as far as it has any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timeouts {
    /// The shortest timeout that may end a wait. It is zero if the value is unknown.
    pub shortest: Option<Duration>,
    /// Its own `deadlock_timeout`.
    pub deadlock_timeout: Option<Duration>,
}

impl Timeouts {
    /// Adds what the process has set later.
    pub fn merge(&mut self, later: Timeouts) {
        self.shortest = self.shortest.into_iter().chain(later.shortest).min();
        self.deadlock_timeout = later.deadlock_timeout.or(self.deadlock_timeout);
    }

    fn check(self) -> Duration {
        self.deadlock_timeout.unwrap_or(DEFAULT_DEADLOCK_TIMEOUT)
    }

    fn limit(self) -> Duration {
        self.shortest.unwrap_or(Duration::MAX)
    }
}

/// Returns whether processes with these timeouts may get the values in `wanted` as their
/// `deadlock_timeout`, because that leaves their deadlines in an order that the server allows.
pub fn can_scale(processes: &[Timeouts], wanted: &[Duration]) -> bool {
    let checks = processes.iter().map(|timeouts| timeouts.check());
    let latest = checks.chain(wanted.iter().copied()).max();
    // The session that closes a cycle is the victim only if the others outlast their checks and its.
    let is_late = |timeouts: &Timeouts| latest.is_none_or(|check| timeouts.limit() > check * 2);
    // Different values select a victim, which a process's own value would upset.
    let selects_victim = wanted.iter().any(|other| *other != wanted[0]);
    let has_own = |timeouts: &Timeouts| timeouts.deadlock_timeout.is_some();
    processes.iter().all(is_late) && !(selects_victim && processes.iter().any(has_own))
}

/// The SQL from which the timeouts of a run are known in advance.
#[derive(Clone, Debug, Default)]
pub struct PlannedSql {
    /// The setup, whose functions any process may call.
    pub setup: Option<Arc<str>>,
    /// The statements that each process may send, starting with its connect script.
    pub processes: Vec<Vec<Statement>>,
}

impl PlannedSql {
    /// Returns the SQL of a case, with the statements that its programs send in `events`.
    pub fn of_case(case: &Case, events: &[Event]) -> PlannedSql {
        let statements = |process: &Process| {
            let mut own = script_statements(process);
            own.extend(sent_by(&process.label, events));
            own
        };
        PlannedSql {
            setup: case.setup.as_ref().map(|setup| Arc::clone(&setup.text)),
            processes: case.processes.iter().map(statements).collect(),
        }
    }

    /// Returns the SQL of a schedule.
    pub(super) fn of_schedule(script: ReplaySource<'_>) -> PlannedSql {
        match script {
            ReplaySource::Pinned(case, pinned) => PlannedSql {
                processes: pinned.processes.iter().map(script_statements).collect(),
                ..PlannedSql::of_case(case, &[])
            },
            ReplaySource::File(file) => {
                let processes = file.processes.iter().map(|process| {
                    let connect = process.connect.clone().map(Statement::batch);
                    let sent = sent_by(&process.label, &file.schedule.events);
                    connect.into_iter().chain(sent).collect()
                });
                PlannedSql {
                    setup: file.setup.clone(),
                    processes: processes.collect(),
                }
            }
        }
    }
}

fn script_statements(process: &Process) -> Vec<Statement> {
    let connect = process.connect.iter().map(|script| &script.text);
    let steps = process
        .steps()
        .iter()
        .filter_map(|step| match &step.action {
            StepAction::Sql(bound) => Some(&bound.sql),
            StepAction::Batch(script) => Some(&script.text),
            _ => None,
        });
    let texts = connect.chain(steps);
    texts.map(|sql| Statement::batch(Arc::clone(sql))).collect()
}

fn sent_by<'a>(process: &'a str, events: &'a [Event]) -> impl Iterator<Item = Statement> + 'a {
    let own = events
        .iter()
        .filter(move |e| process_of(&e.actor) == process);
    own.filter_map(|event| event.statement.clone())
}

/// A change in the state of a session's statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// It begins to wait.
    Waits,
    /// Its deadlock check finds a cycle.
    Checks,
    /// It times out while another session waits for it.
    TimesOut,
    /// It pauses between two table locks. A run holds it in its wait for the first, so its
    /// `lock_timeout` keeps running.
    IsHeld,
    /// It does anything else that ends a wait.
    Runs,
}

impl Change {
    /// Returns the change of a statement that pauses before `point`.
    pub(super) fn of_pause(point: &PausePoint) -> Change {
        match point {
            PausePoint::Preemption(point) if point.kind == PointKind::TableLock => Change::IsHeld,
            _ => Change::Runs,
        }
    }
}

/// A change in a schedule.
#[derive(Clone, Debug)]
pub(super) struct Moment {
    /// The number of the event that causes it on a real server.
    pub(super) event: usize,
    pub(super) session: Arc<str>,
    pub(super) timeouts: Timeouts,
    pub(super) change: Change,
}

/// The time that must pass between two events, which are identified by their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Gap {
    from: usize,
    to: usize,
    length: Duration,
}

/// Delays the events of a schedule so that the planned deadline is the first in each cycle of waits.
/// The default value delays nothing.
#[derive(Clone, Debug, Default)]
pub struct Pacer {
    gaps: Vec<Gap>,
    /// The ends of the holds that a gap may prolong beyond a timeout of the held statement.
    long_holds: Vec<Moment>,
    /// The times at which the events so far were performed.
    times: Vec<Instant>,
}

impl Pacer {
    /// Plans the delays for a schedule. `timeouts` returns those of the process with a label.
    ///
    /// # Errors
    /// Returns the reason if a planned deadlock check is too late to wait for.
    pub fn new(events: &[Event], timeouts: impl Fn(&str) -> Timeouts) -> Result<Pacer, String> {
        let mut moments = Vec::new();
        let mut cause = 0;
        for (number, event) in events.iter().enumerate() {
            // A server resumes a waiter as soon as it has its lock.
            if !matches!(event.choice.uninterrupted(), Choice::Resume(_)) {
                cause = number;
            }
            let awaits = |other: &Event| {
                matches!(&other.outcome, Some(Outcome::Waits(blockers))
                    if blockers.iter().any(|blocker| *blocker == *event.actor))
            };
            let change = match (event.choice, &event.outcome) {
                (Choice::Deadlock(_), _) => Change::Checks,
                (Choice::Expire(_), _) if events[..number].iter().any(awaits) => Change::TimesOut,
                (_, Some(Outcome::Waits(_))) => Change::Waits,
                (_, Some(Outcome::Pauses(Some(point)))) => Change::of_pause(point),
                _ => Change::Runs,
            };
            moments.push(Moment {
                event: cause,
                session: Arc::clone(&event.actor),
                timeouts: timeouts(process_of(&event.actor)),
                change,
            });
        }
        Pacer::of_moments(&moments)
    }

    pub(super) fn of_moments(moments: &[Moment]) -> Result<Pacer, String> {
        let mut gaps = Vec::new();
        let mut long_holds = Vec::new();
        let mut waits: Vec<&Moment> = Vec::new();
        let was_held = |wait: &Moment| {
            let mut own = moments.iter().filter(|m| m.session == wait.session);
            let previous = own.rfind(|m| m.event < wait.event);
            previous.is_some_and(|m| m.change == Change::IsHeld)
        };
        for moment in moments {
            let own = waits.iter().position(|wait| wait.session == moment.session);
            match (moment.change, own) {
                (Change::Checks, _) if moment.timeouts.check() > LATEST_CHECK => {
                    return Err(format!(
                        "the `deadlock_timeout` of {} is {} s, which is too long to wait for",
                        moment.session,
                        moment.timeouts.check().as_secs()
                    ));
                }
                (Change::Checks, Some(at)) => {
                    let held = waits.get(at + 1).copied().filter(|next| was_held(next));
                    let open_for = time_before_cycle(&waits, at, held.is_some());
                    gaps.extend(gaps_for_check(&waits, at, open_for));
                    let may_expire = |held: &&Moment| held.timeouts.limit() < open_for + MARGIN;
                    long_holds.extend(held.filter(may_expire).cloned());
                }
                (Change::TimesOut, Some(at)) if at + 1 == waits.len() => {
                    let limit = moment.timeouts.limit();
                    let earlier = waits[..at].iter();
                    gaps.extend(earlier.filter_map(|wait| gap_past_check(wait, waits[at], limit)));
                }
                _ => {}
            }
            waits.retain(|wait| wait.session != moment.session);
            if moment.change == Change::Waits {
                waits.push(moment);
            }
        }
        gaps.retain(|gap| gap.from < gap.to && gap.length <= LATEST_CHECK + MARGIN);
        Ok(Pacer {
            gaps,
            long_holds,
            times: Vec::new(),
        })
    }

    /// Returns the number of the first event whose result depends on the delays, if there are any.
    pub fn first_timed_event(&self) -> Option<usize> {
        self.gaps.iter().map(|gap| gap.to).min()
    }

    /// Returns why no run can follow the schedule, if the event with this number had this `outcome`
    /// because its statement was held for longer than its `lock_timeout`.
    pub fn expired_hold(&self, number: usize, outcome: &Outcome) -> Option<String> {
        let held = self.long_holds.iter().find(|held| held.event == number)?;
        matches!(outcome, Outcome::Failed(error) if error.class == ErrorClass::Contention).then(
            || {
                format!(
                    "the deadlock needs a slow statement of {}, as on a large table; to slow that \
                     statement down between two table locks, Rowlock makes it wait for a lock, \
                     but its `lock_timeout` ends the wait too soon",
                    held.session
                )
            },
        )
    }

    /// Returns how long to wait before the next event.
    pub fn delay(&self) -> Duration {
        let own = self.gaps.iter().filter(|gap| gap.to == self.times.len());
        let left = own.map(|gap| gap.length.saturating_sub(self.times[gap.from].elapsed()));
        left.max().unwrap_or_default()
    }

    /// Records that the server's clock has advanced by `length` since `start`. If the clock was set,
    /// less real time has passed, and the earlier events are older than that time shows.
    pub fn record_advance(&mut self, start: Instant, length: Duration) {
        let skipped = length.saturating_sub(start.elapsed());
        for time in &mut self.times {
            *time = time.checked_sub(skipped).unwrap_or(*time);
        }
    }

    /// Records that the next event, which began at `start`, is over.
    pub fn record(&mut self, start: Instant) {
        // A wait has begun at some time between the two.
        self.times.push(start + start.elapsed() / 2);
    }
}

/// Returns the time between the start of `waits[at]` and that of the next wait. The later waits begin
/// so shortly before its check that none of their deadlines comes first. `is_held` says that the next
/// waiter is [held](Change::IsHeld) during that time.
fn time_before_cycle(waits: &[&Moment], at: usize, is_held: bool) -> Duration {
    let check = waits[at].timeouts.check();
    let later = waits[at + 1..].iter();
    let deadlines = later.map(|w| w.timeouts.check().min(w.timeouts.limit()));
    let first = deadlines.fold(check, Duration::min);
    if is_held && first > check / 2 {
        // The hold and the wait after it must each be shorter than the timeout.
        return check / 2;
    }
    check.saturating_sub((first / 2).max(LEAST_MARGIN))
}

/// Returns the gaps that make the check of `waits[at]` the first deadline after the last wait begins.
/// `open_for` is the [`time_before_cycle`].
fn gaps_for_check(waits: &[&Moment], at: usize, open_for: Duration) -> Vec<Gap> {
    let own = waits[at];
    let later = &waits[at + 1..];
    let check = own.timeouts.check();
    let before_later = later.first().map(|next| Gap {
        from: own.event,
        to: next.event,
        length: open_for,
    });
    let before_own = waits[..at].iter().filter_map(|earlier| {
        // If the earlier session cannot wait that long, it checks while the cycle is still open.
        gap_past_check(earlier, own, check).or_else(|| {
            let length = (earlier.timeouts.check() + MARGIN).checked_sub(open_for)?;
            let is_needed = !later.is_empty() && earlier.timeouts.check() < check + MARGIN;
            is_needed.then_some(Gap {
                from: earlier.event,
                to: own.event,
                length,
            })
        })
    });
    before_own.chain(before_later).collect()
}

/// Returns the gap after which `earlier` has checked when `own` begins to wait, if that check would
/// otherwise end a wait that must last for `duration`, and if `earlier` can wait for both.
fn gap_past_check(earlier: &Moment, own: &Moment, duration: Duration) -> Option<Gap> {
    let check = earlier.timeouts.check();
    let spare = earlier.timeouts.limit().checked_sub(check)?;
    let spare = spare.checked_sub(duration).filter(|s| !s.is_zero())?;
    (check < duration.saturating_add(MARGIN)).then(|| Gap {
        from: earlier.event,
        to: own.event,
        length: check + MARGIN.min(spare / 2),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Timeouts = Timeouts {
        shortest: None,
        deadlock_timeout: None,
    };

    fn limited(ms: u64) -> Timeouts {
        Timeouts {
            shortest: Some(Duration::from_millis(ms)),
            ..PLAIN
        }
    }

    fn checking(ms: u64) -> Timeouts {
        Timeouts {
            deadlock_timeout: Some(Duration::from_millis(ms)),
            ..PLAIN
        }
    }

    /// Returns the gaps, in milliseconds, for waits that begin in this order and of which one ends.
    fn gaps(waits: &[Timeouts], ending: usize, change: Change) -> Result<Vec<u128>, String> {
        let moment = |event, at: usize, change| Moment {
            event,
            session: at.to_string().into(),
            timeouts: waits[at],
            change,
        };
        let mut moments = Vec::from_iter((0..waits.len()).map(|at| moment(at, at, Change::Waits)));
        moments.push(moment(waits.len(), ending, change));
        let gaps = Pacer::of_moments(&moments)?.gaps.into_iter();
        Ok(gaps.map(|gap| gap.length.as_millis()).collect())
    }

    #[test]
    fn a_check_moves_only_if_it_passes_no_timeout() {
        let at_once = [Duration::from_millis(1); 2];
        let selecting = [Duration::from_millis(500), Duration::from_secs(3_600)];
        assert!(can_scale(&[PLAIN, PLAIN], &selecting));
        assert!(can_scale(&[PLAIN, limited(30_000)], &at_once));
        assert!(can_scale(&[PLAIN, checking(300)], &at_once));
        assert!(!can_scale(&[PLAIN, limited(800)], &at_once));
        assert!(!can_scale(&[PLAIN, limited(2_000)], &at_once));
        assert!(!can_scale(&[checking(20_000), limited(30_000)], &at_once));
        assert!(!can_scale(&[PLAIN, limited(30_000)], &selecting));
        assert!(!can_scale(&[PLAIN, checking(300)], &selecting));
    }

    #[test]
    fn the_gaps_make_the_planned_deadline_the_first() {
        use Change::{Checks, TimesOut};
        let expect = |waits: &[Timeouts], ending, change, expected: &[u128]| {
            assert_eq!(gaps(waits, ending, change).unwrap(), expected, "{waits:?}");
        };
        expect(&[PLAIN, limited(100)], 0, Checks, &[950]);
        expect(&[PLAIN, checking(100)], 0, Checks, &[950]);
        expect(&[PLAIN, limited(2_000)], 1, Checks, &[1_100]);
        expect(&[limited(2_100), PLAIN], 1, Checks, &[1_050]);
        expect(&[checking(3_600_000), PLAIN], 1, Checks, &[]);
        expect(&[limited(1_900), PLAIN, PLAIN], 1, Checks, &[600, 500]);
        expect(&[PLAIN, limited(1_000)], 1, TimesOut, &[1_100]);
        expect(&[PLAIN, limited(500)], 1, TimesOut, &[]);
        assert!(gaps(&[checking(3_600_000), PLAIN], 0, Checks).is_err());
    }

    #[test]
    fn a_hold_between_table_locks_counts_against_the_timeout() {
        let plan = |timeout_ms, pause| {
            let changes = [
                ("migration", limited(timeout_ms), pause),
                ("request", PLAIN, Change::Waits),
                ("migration", limited(timeout_ms), Change::Waits),
                ("request", PLAIN, Change::Checks),
            ];
            let moment = |(event, (session, timeouts, change)): (_, (&str, _, _))| Moment {
                event,
                session: session.into(),
                timeouts,
                change,
            };
            let moments = Vec::from_iter(changes.into_iter().enumerate().map(moment));
            let pacer = Pacer::of_moments(&moments).unwrap();
            (pacer.gaps[0].length.as_millis(), pacer.long_holds.len())
        };
        assert_eq!(plan(650, Change::IsHeld), (500, 0));
        assert_eq!(plan(500, Change::IsHeld), (750, 1));
        assert_eq!(plan(500, Change::Runs), (750, 0));
    }
}
