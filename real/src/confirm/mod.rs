//! Runs the real programs on a real server in the order of a counterexample.
//!
//! The schedule only guides the run. Even if the programs end up in another order, a violation of
//! the same property on the server confirms the finding. The results of the statements are also
//! compared with the simulator's, for two purposes. They explain why a run has no violation. They
//! are also the evidence for checks that cannot be evaluated from outside the server, such as the
//! isolation anomalies.
//!
//! If a program cancels a statement, the proxy holds the cancel request back until the schedule
//! aborts the waiting statement. To abort a statement that is not waiting, the proxy makes the
//! session cancel itself.

mod differences;
mod episodes;
mod producer;
mod serializable;
mod transcript;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::client_action::ClientAction;
use rowlock_model::finding::Finding;
use rowlock_model::plan::PlanChoice;
use rowlock_model::preemption::{PausePoint, PointKind};
use rowlock_model::program::{START_STEP, TIMER_STEP, WAKE_STEP};
use rowlock_model::schedule::{Choice, Event, Loss, ProtocolStep, Statement, StatementKind};
use rowlock_model::server_id::ServerIdKind;
use rowlock_model::verdict::Violation;
use rowlock_model::{Dialect, ErrorClass, Guarantee, Outcome, Property, sql_text};
use rowlock_oracle::{Oracle, Run};
use rowlock_program::seed;
use rowlock_scenarios::Case;
use rowlock_scenarios::replay::deadlines::{Pacer, PlannedSql, Timeouts};
use rowlock_scenarios::replay::free::Evidence;
use rowlock_scenarios::replay::{Confirmation, ObservedOutcome};

use self::differences::{Differences, OtherValues};
pub use self::episodes::has_disruption;
pub use self::transcript::{RecordingOptions, Transcript};
use crate::client::DbSession;
use crate::halt::{Discarded, Halt, Interrupt, ProxyError, Retry, check_interrupt};
use crate::harness::cached::cacheable_parts;
use crate::harness::delete_triggers::may_replace;
use crate::proxy::Proxy;
use crate::proxy::connection::Unscheduled;
use crate::proxy::database::Database;
use crate::proxy::driver::AGREEMENT_INTERVAL;
use crate::proxy::execution::{Execution, Policy};
use crate::proxy::pause::{Pauses, can_pause};
use crate::proxy::process::{Member, Phase};
use crate::proxy::request::Request;
use crate::proxy::settings::Settings;
use crate::search::run::{Breach, Timing, initial_seeds, retry};
use crate::search::server::ServerRunner;
use crate::search::server::checks::{Checks, OBSERVABLE};
use crate::search::shape::shape;
use crate::search::stages::{
    SerialRuns, breach_of, find_serial_failures, is_judged, run_serial_orders,
};

/// The `deadlock_timeout` of the sessions that the schedule aborts in a deadlock, for the first and
/// the second attempt. PostgreSQL checks for a deadlock only once per wait, after this time, so the
/// cycle must have formed by then.
const VICTIM_TIMEOUTS: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(3)];

/// The `deadlock_timeout` of the sessions that the schedule does not abort in a deadlock. It is so
/// long that they never check for one, and so never become the victim.
const NO_DEADLOCK_CHECK: Duration = Duration::from_secs(3_600);

/// The maximum time to wait for a request or a result that the schedule expects.
const EVENT_TIMEOUT: Duration = Duration::from_secs(20);

/// How long to wait for an idle program to send a request or to exit, before continuing with the
/// next event of the schedule.
const PATIENCE: Duration = Duration::from_secs(1);

/// How long the processes may be idle after the end of the schedule.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for a blocked statement to resume if a real timer, such as a lock timeout,
/// might still end the wait. Rowlock cannot make such a timer expire early.
const TIMER_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a notification may take to arrive.
const NOTIFICATION_DELAY: Duration = Duration::from_millis(100);

/// The limits on repeated attempts at a schedule whose order cannot be forced on the server. The
/// attempts stop after `MAX_ROUNDS` runs, after `ROUNDS_TIMEOUT`, or once `ENOUGH_REPRODUCTIONS`
/// runs have shown the violation.
const MAX_ROUNDS: u32 = 40;
const ROUNDS_TIMEOUT: Duration = Duration::from_secs(60);
const ENOUGH_REPRODUCTIONS: u32 = 3;

/// The message for a counterexample in which a process never makes progress. The server can repeat
/// its results, but a finite run cannot confirm that it continues forever.
const ENDLESS: &str = "every statement had the same result, but one run cannot show that a process \
                       never makes progress";

/// How a run on the server handles the points at which the schedule interrupts a statement in the
/// middle of its execution.
#[derive(Clone, Copy, Debug)]
enum Mode {
    /// The statement is really paused at that point, for example by making it wait for a lock. The
    /// duration is the `deadlock_timeout` of the sessions that the schedule aborts in a deadlock.
    Forced(Duration),
    /// The statement is not paused. The next event of the schedule starts after this delay, without
    /// waiting for the statement to finish, so that the two may overlap by chance.
    Racing(Duration),
}

/// The result of running a counterexample's programs on a real server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfirmationRun {
    /// Whether the server showed the violation.
    pub confirmation: Confirmation,
    /// The outcome of each event of the schedule on the real server, or `None` for an event that
    /// was not compared. The list is empty if the runs could not follow the schedule's exact order.
    pub outcomes: Vec<Option<ObservedOutcome>>,
    /// The statements whose results were allowed to differ from the simulator's, because they use
    /// no table, sequence or lock. It is filled only if the confirmation rests on all other results
    /// being equal, and not on a violation that was observed directly.
    pub ignored: Vec<Arc<str>>,
}

impl From<Confirmation> for ConfirmationRun {
    fn from(confirmation: Confirmation) -> ConfirmationRun {
        ConfirmationRun {
            confirmation,
            outcomes: Vec::new(),
            ignored: Vec::new(),
        }
    }
}

/// The counterexample to confirm.
#[derive(Clone, Copy)]
struct SimulatedViolation<'a> {
    case: &'a Case,
    violation: &'a Violation,
    server_ids: &'a [(ServerIdKind, i64)],
    /// The random seed of the check that has found the violation.
    seed: u64,
}

impl SimulatedViolation<'_> {
    /// Returns the seed that each process had on the simulator.
    fn seeds(&self) -> Vec<u64> {
        let mut seeds = initial_seeds(self.case, self.seed);
        for event in &self.violation.schedule.events {
            if let (Choice::Step(id, _), Some(chosen)) = (event.choice, chosen_seed(event)) {
                seeds[usize::from(id.0)] = chosen;
            }
        }
        seeds
    }
}

/// The result of one attempt to reproduce a counterexample of the simulator on a real server.
struct Attempt<'a> {
    is_violated: bool,
    /// Explains why the run on the server does not count as the violation, if there is a specific
    /// reason, such as an outcome that a serial run has too.
    reason: Option<String>,
    /// Whether a run without the violation is inconclusive, instead of showing that the simulator
    /// was wrong. For example, the run may depend on timing.
    is_undecided: bool,
    /// Explains why the schedule cannot be followed, if pausing a statement for as long as the
    /// schedule requires has made its `lock_timeout` expire. See [`Pacer::expired_hold`].
    expired_hold: Option<String>,
    /// The outcome of the run and the resulting finding, if the outcome differs from those of the
    /// serial runs.
    rejected: Option<(Run, Finding)>,
    differences: Differences<'a>,
}

impl Proxy {
    /// Runs the processes of `case` on the real server in the order of a counterexample of the
    /// simulator, and checks whether they violate the same property, with a finding of the same
    /// kind.
    ///
    /// `server_ids` are the session and transaction IDs that the simulator has used in the
    /// counterexample. `seed` is the seed of the check, from which the programs get the same random
    /// numbers as on the simulator. The [trace](Violation::trace) of `violation` identifies the
    /// statements that only describe the server, such as `SELECT version()`. Without a trace, their
    /// results must be equal too.
    ///
    /// The run waits in real time for each advance of the clock, unless the proxy has been [opened with
    /// a clock](Self::open_with_clock) and the case [allows](can_skip_waits) setting it. It ends with
    /// the schedule, so it cannot show that a worker never does a job. Only episodes judge that.
    ///
    /// # Errors
    /// See [`ProxyError`].
    pub fn confirm(
        &mut self,
        case: &Case,
        violation: &Violation,
        server_ids: &[(ServerIdKind, i64)],
        seed: u64,
        interrupt: Interrupt<'_>,
    ) -> Result<ConfirmationRun, ProxyError> {
        self.database.forget_setup()?;
        let counterexample = SimulatedViolation {
            case,
            violation,
            server_ids,
            seed,
        };
        match try_confirm(&mut self.database, counterexample, interrupt) {
            Ok(run) => Ok(run),
            Err(Halt::Limit(reason) | Halt::Error(ProxyError::Unsupported(reason))) => {
                Ok(Confirmation::Inconclusive(reason).into())
            }
            Err(halt) => Err(halt.into_error()),
        }
    }
}

fn try_confirm(
    database: &mut Database,
    counterexample: SimulatedViolation<'_>,
    interrupt: Interrupt<'_>,
) -> Result<ConfirmationRun, Halt> {
    let case = counterexample.case;
    let violation = counterexample.violation;
    let events = &violation.schedule.events;
    if events
        .iter()
        .any(|e| matches!(e.choice, Choice::Cancel(..)))
    {
        let reason = "the counterexample cancels a statement, which Rowlock cannot do while it \
                      runs real programs on a real server";
        return Err(Halt::Limit(reason.to_owned()));
    }
    let points = Vec::from_iter(events.iter().filter_map(Event::preemption_point));
    let evidence = evidence(violation);
    let needs_endless_run = evidence == Evidence::Outcomes
        && matches!(
            violation.property.guarantee(),
            Some(Guarantee::CanFinish | Guarantee::NoStarvation)
        );
    let mut is_undecided = false;
    let mut difference = None;
    let mut outcomes = Vec::new();
    let mut ignored = Vec::new();
    let mut reason = None;
    let mut earlier = OtherValues::new();
    let mut timeouts = match database.dbms.default_timeouts() {
        Some(defaults) => Settings::planned_timeouts(&PlannedSql::of_case(case, events), defaults),
        None => Vec::new(),
    };
    let has_means = points.iter().all(|point| can_pause(database, point));
    let holds_waiters = database.can_suspend_backends();
    let serial_policy = policy(counterexample, Mode::Forced(NO_DEADLOCK_CHECK));
    let runner = &mut ServerRunner::new(database, case, None, serial_policy, interrupt);
    let mut serial = serial_runs(runner, violation)?;
    let mut run = |mode| {
        if evidence == Evidence::Outcomes && !earlier.is_empty() {
            // Run the setup again and let a second pass, so that generated values and timestamps
            // differ from those of the last run and can be recognized.
            runner.database.forget_setup().map_err(Halt::Error)?;
            std::thread::sleep(AGREEMENT_INTERVAL);
        }
        let mut run = retry(runner, Discarded::Everything, |runner| {
            let run = attempt(runner, counterexample, &serial, mode, &mut timeouts)?;
            // A value that varies from run to run can look like a finding that is for review, or
            // change the kind of another finding. Further serial runs rule that out.
            let is_doubtful = violation.is_for_review() || !run.is_violated;
            if let Some((outcome, finding)) = run.rejected.as_ref().filter(|_| is_doubtful) {
                serial.reconsider(runner, case, outcome, Timing::Usual, finding)?;
            }
            Ok(run)
        })?;
        let differences = &mut run.differences;
        differences.first = differences.unexplained(&earlier);
        if evidence == Evidence::Outcomes && differences.first.is_none() {
            if let Some(reason) = differences.uncompared.take() {
                return Err(Halt::Limit(reason));
            }
            run.is_violated = true;
            differences.ignored.retain(|sql| !ignored.contains(sql));
            ignored.append(&mut differences.ignored);
        }
        if differences.first_in_form.is_none() || evidence == Evidence::Property {
            earlier = std::mem::take(&mut differences.values);
        }
        Ok::<_, Halt>(run)
    };
    if has_means {
        for timeout in VICTIM_TIMEOUTS {
            let run = run(Mode::Forced(timeout))?;
            difference = run.differences.first;
            outcomes = run.differences.outcomes;
            reason = run.reason;
            is_undecided = run.is_undecided;
            if run.is_violated && needs_endless_run {
                return Ok(Confirmation::Unobservable(ENDLESS.to_owned()).into());
            }
            if run.is_violated {
                return Ok(ConfirmationRun {
                    confirmation: Confirmation::Confirmed(evidence),
                    outcomes,
                    ignored,
                });
            }
            if let Some(reason) = run.expired_hold {
                return Ok(Confirmation::Unobservable(reason).into());
            }
        }
    }
    if violation
        .schedule
        .plans
        .iter()
        .any(PlanChoice::offers_victims)
    {
        let reason = "the violation depends on the victim of a deadlock, which the server chooses by \
                      the number of locked rows; another victim in this small table refutes nothing";
        return Err(Halt::Limit(reason.to_owned()));
    }
    if !violation.schedule.plans.is_empty() {
        let reason = "the violation needs another query plan than the default one, and Rowlock \
                      did not force the server to use that plan";
        return Err(Halt::Limit(reason.to_owned()));
    }
    let has_waiters = events.iter().any(|e| matches!(e.choice, Choice::Resume(_)));
    let is_forced = points.is_empty() && !events.iter().any(is_clock_choice);
    if is_forced && (holds_waiters || !has_waiters) {
        let same = "the run followed the counterexample, but the property was not violated";
        let text = match (reason, difference) {
            (Some(reason), Some(difference)) => format!("{reason}; {difference}"),
            (reason, difference) => reason.or(difference).unwrap_or(same.into()),
        };
        if is_undecided {
            return Err(Halt::Limit(text));
        }
        return Ok(ConfirmationRun {
            confirmation: Confirmation::Refuted(text),
            outcomes,
            ignored,
        });
    }
    let mut reproduced = 0;
    let mut rounds = 0;
    let start = Instant::now();
    while rounds < MAX_ROUNDS
        && reproduced < ENOUGH_REPRODUCTIONS
        && start.elapsed() < ROUNDS_TIMEOUT
    {
        let mode = Mode::Racing(Duration::from_micros(u64::from(rounds) * 370 % 2_000));
        reproduced += u32::from(run(mode)?.is_violated);
        rounds += 1;
        if reproduced > 0 && needs_endless_run {
            return Ok(Confirmation::Unobservable(ENDLESS.to_owned()).into());
        }
    }
    Ok(ConfirmationRun {
        confirmation: Confirmation::Unforced {
            reproduced,
            rounds,
            difference,
            lacks_means: !has_means,
        },
        // These runs did not follow the order of the events exactly, so their outcomes cannot be
        // shown next to the events.
        outcomes: Vec::new(),
        ignored,
    })
}

/// Returns whether the processes of `case` can follow the clock of a server that skips their waits.
/// PgBouncer cannot, and nor can a program without the supervisor.
pub fn can_skip_waits(case: &Case) -> bool {
    case.pooler == 0 && (!case.has_programs() || rowlock_program::is_supervision_available())
}

fn has_clock_jump(violation: &Violation) -> bool {
    let mut events = violation.schedule.events.iter();
    events.any(|event| matches!(event.choice, Choice::Advance(_)))
}

/// Runs the processes one after another, to learn which outcomes and failures occur without
/// concurrency. Returns an empty result if `violation` can be confirmed without that comparison.
fn serial_runs(runner: &mut ServerRunner<'_>, violation: &Violation) -> Result<SerialRuns, Halt> {
    let case = runner.case;
    if is_judged(violation) {
        let mut serial = run_serial_orders(runner, case, None)?;
        if let Some(label) = serial.endless() {
            let reason = format!(
                "{label} does not finish when the processes run one after another, so there \
                 is no correct outcome to compare with"
            );
            return Err(Halt::Limit(reason));
        }
        serial.perturb(runner, case)?;
        if has_clock_jump(violation) {
            serial.oracle = serial.oracle.as_ref().map(Oracle::after_clock_jump);
        }
        return Ok(serial);
    }
    if violation.property != Property::Failed {
        return Ok(SerialRuns::default());
    }
    match find_serial_failures(runner, case) {
        // Workers that never exit have no serial run in which they could fail.
        Err(Halt::Limit(_)) => check_interrupt(runner.interrupt).map(|()| SerialRuns::default()),
        result => result,
    }
}

/// Returns the message for a run on the server whose outcome matches a serial run, so that it shows
/// no race. Real runs take time, so timestamps are compared with a tolerance. The message then
/// gives that tolerance, because it can hide a difference that the simulator sees.
fn describe_acceptance(oracle: Option<&Oracle>) -> String {
    let reason = "the processes can have the same outcome when they run one after another";
    match oracle.and_then(Oracle::time_tolerance_seconds) {
        Some(seconds) => format!(
            "{reason}, but on a real server, timestamps count as equal if they differ by less \
             than about {seconds:.0} s"
        ),
        None => reason.to_owned(),
    }
}

fn policy(counterexample: SimulatedViolation<'_>, mode: Mode) -> Policy {
    let case = counterexample.case;
    let violation = counterexample.violation;
    let events = &violation.schedule.events[..];
    let victims = events
        .iter()
        .filter(|e| matches!(e.choice, Choice::Deadlock(_)));
    let deadlock_timeout = |label: &str| match mode {
        _ if !victims.clone().any(|e| belongs_to(&e.actor, label)) => NO_DEADLOCK_CHECK,
        Mode::Forced(timeout) => timeout,
        Mode::Racing(_) => VICTIM_TIMEOUTS[0],
    };
    let stops_when_idle = violation.trace.as_ref().is_some_and(|t| t.stops_when_idle);
    Policy {
        deadlock_timeouts: case
            .processes
            .iter()
            .map(|p| deadlock_timeout(&p.label))
            .collect(),
        patience: PATIENCE,
        unscheduled: Unscheduled {
            // A ping must not reach the server ahead of the fault that makes it fail.
            pings: !events
                .iter()
                .flat_map(|e| &e.statement)
                .any(Statement::is_ping),
            ..Unscheduled::default()
        },
        // A timer must not fire on its own while its program is paused.
        controls_timers: events.iter().any(|e| {
            is_wake(e)
                || episodes::disruption(e).is_some()
                || matches!(e.choice, Choice::Advance(_))
        }) || violation.property == Property::Stuck
            || stops_when_idle,
        withholds_idle_signal: !stops_when_idle,
        seeds: counterexample.seeds(),
        ..Policy::default()
    }
}

/// Plans delays between the events so that the server aborts the same statements in a deadlock as
/// the schedule does. Normally `policy` achieves that by setting each session's `deadlock_timeout`,
/// and there are no delays. They are needed if the processes have timeouts of their own that rule
/// out changing that setting.
fn pacer(counterexample: SimulatedViolation<'_>, policy: &Policy) -> Result<Pacer, Halt> {
    if !policy.keeps_deadlines() {
        return Ok(Pacer::default());
    }
    let timeouts = |label: &str| {
        let mut processes = counterexample.case.processes.iter().zip(&policy.timeouts);
        let found = processes.find(|(process, _)| *process.label == *label);
        found.map_or_else(Timeouts::default, |(_, timeouts)| *timeouts)
    };
    Pacer::new(&counterexample.violation.schedule.events, timeouts).map_err(Halt::Limit)
}

/// Returns whether the event is the simulator's choice of the second in which a program reads its
/// clock. A real program cannot be made to follow that choice. The only other choices here are
/// those of a seed, because a case with programs may not have scripts that make choices.
fn is_clock_choice(event: &Event) -> bool {
    matches!(event.action(), Some(ClientAction::Choose(_))) && chosen_seed(event).is_none()
}

fn chosen_seed(event: &Event) -> Option<u64> {
    event.action().and_then(seed::chosen)
}

/// Returns whether the event ends the sleep of a program.
fn is_wake(event: &Event) -> bool {
    event.statement.is_none() && event.step.as_deref() == Some(WAKE_STEP)
}

fn is_canceled(event: &Event) -> bool {
    matches!(&event.outcome, Some(Outcome::Failed(error)) if error.class == ErrorClass::Cancelled)
}

/// Returns whether the statement that the first of `events` sends is canceled as soon as it reaches the
/// server. Behind a pooler, it may reach the server only in a later event.
fn is_canceled_at_start(events: &[Event]) -> bool {
    let mut own = events.iter().filter(|event| event.actor == events[0].actor);
    let is_route = |event: &&Event| matches!(event.choice, Choice::Route(..));
    is_canceled(own.nth(1).filter(is_route).unwrap_or(&events[0]))
}

/// Returns the program that starts in this event, later than the others.
fn late_start(event: &Event) -> Option<usize> {
    let is_start = event.statement.is_none() && event.step.as_deref() == Some(START_STEP);
    match event.choice {
        Choice::Step(id, _) if is_start => Some(id.0.into()),
        _ => None,
    }
}

/// Returns whether the event applies the options of a MySQL handshake, which a real server has done
/// when the client connected.
fn is_handshake(event: &Event) -> bool {
    event
        .statement
        .iter()
        .any(|statement| statement.is(ProtocolStep::Connect))
}

fn evidence(violation: &Violation) -> Evidence {
    match violation.property.guarantee() {
        Some(Guarantee::Serializable) => Evidence::Property,
        Some(guarantee) if !OBSERVABLE.contains(&guarantee) => Evidence::Outcomes,
        _ => Evidence::Property,
    }
}

/// Returns whether a session label, such as `worker/2`, belongs to a process.
fn belongs_to(actor: &str, process: &str) -> bool {
    let rest = actor.strip_prefix(process);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Runs the programs once in the order of the counterexample. `timeouts` has the known timeout
/// settings of each process. If the run reveals further ones that conflict with its
/// `deadlock_timeout`, they are added, and the function fails with a retry.
fn attempt<'a>(
    runner: &mut ServerRunner<'_>,
    counterexample: SimulatedViolation<'a>,
    serial: &SerialRuns,
    mode: Mode,
    timeouts: &mut Vec<Timeouts>,
) -> Result<Attempt<'a>, Halt> {
    let database = &mut *runner.database;
    let interrupt = runner.interrupt;
    let oracle = serial.oracle.as_ref();
    let case = counterexample.case;
    let violation = counterexample.violation;
    database.reset(case, interrupt)?;
    let events = &violation.schedule.events[..];
    let mut policy = Policy {
        late_starts: events.iter().filter_map(late_start).collect(),
        timeouts: timeouts.clone(),
        skips_waits: has_clock_jump(violation) && can_skip_waits(case),
        ..policy(counterexample, mode)
    };
    let mut pacer = pacer(counterexample, &policy)?;
    let mut run = Execution::new(database, policy.clone(), interrupt)?;
    let mut points = Vec::from_iter(events.iter().filter_map(Event::preemption_point).cloned());
    let statements = || events.iter().flat_map(|event| &event.statement);
    let replaces = statements().any(|statement| may_replace(&statement.sql));
    if let Mode::Racing(_) = mode {
        points.clear();
        // The delays only make races more likely, so a server that rejects them runs without.
        for sql in database.dbms.delays(&mut run, replaces)? {
            let _ = run.observer.query(&sql, &[]);
        }
    }
    let pauses = Pauses::install(&mut run, &points, replaces)?;
    let mut checks = Checks::new(case, Some(&violation.property), oracle, &mut run)?;
    let guarantee = violation.property.guarantee();
    let is_serializable = guarantee == Some(Guarantee::Serializable);
    if is_serializable {
        run.log_commits();
    }
    run.holds_reports = true;
    run.holds_cancellations = true;
    run.start_processes(case)?;
    let mut differences = Differences::new(case, violation, counterexample.server_ids);
    let mut follower = Follower {
        run,
        pauses,
        events,
        plans: &violation.schedule.plans,
        mode,
        sessions: BTreeMap::new(),
        killed: BTreeSet::new(),
        differences: &mut differences,
        ends_idle: false,
        slowed: BTreeSet::new(),
        second_producer: None,
    };
    let mut is_violated = checks.after_step(&mut follower.run)?.is_some();
    for (at, event) in events.iter().enumerate() {
        if let Some(ClientAction::Enqueue(job)) = event.action() {
            checks.expect_job(*job, at);
        }
    }
    for number in 0..events.len() {
        if is_violated || !follower.follow_paced(number, &mut pacer)? {
            break;
        }
        is_violated = checks.after_step(&mut follower.run)?.is_some();
    }
    let programs_wait = |e: &Event| {
        is_wake(e)
            || e.statement
                .iter()
                .any(|s| has_command(s, "listen", case.database))
    };
    follower.ends_idle = !follower.differences.has_diverged && events.iter().any(programs_wait);
    follower.ends_idle &= !is_judged(violation) && violation.property != Property::Stuck;
    // If the run relies on delays to make the right timeout expire first, a busy machine can change
    // the result. A run without the violation is then inconclusive.
    let mut is_undecided = pacer.first_timed_event().is_some();
    let mut reason = None;
    let mut history = None;
    let mut rejected = None;
    if !is_violated && evidence(violation) == Evidence::Property {
        let needs_end = is_judged(violation) || is_serializable;
        let mut end = follower.drain(&mut checks)?;
        if let End::Finished = end
            && let Some((outcome, accesses)) = checks.outcome(&mut follower.run)?
            && let Some(judgment) = serial.judge(case, &outcome, &accesses, Timing::Usual)
        {
            if let Some(reason) = serial.instability(&judgment.finding) {
                return Err(Halt::Limit(reason));
            }
            end = End::Violated(breach_of(&judgment, case));
            rejected = Some((outcome, judgment.finding));
        }
        match end {
            End::Violated(breach) => match (breach.finding, &violation.finding) {
                (Some(found), Some(expected)) if found.kind != expected.kind => {
                    is_undecided = true;
                    reason = Some(format!(
                        "the server shows a problem of the kind `{}`, but the simulator found \
                         `{}`: {}",
                        found.kind, expected.kind, breach.detail
                    ));
                }
                _ => is_violated = true,
            },
            End::Finished if is_serializable => history = Some(follower.run.history()?),
            End::Finished if needs_end && has_clock_jump(violation) => {
                is_undecided = true;
                let text = "apart from timestamps, the processes can have the same outcome when \
                            they run one after another, and the timestamps cannot be compared \
                            because the counterexample advances the clock";
                reason = Some(text.to_owned());
            }
            End::Finished if needs_end => reason = Some(describe_acceptance(oracle)),
            End::Unfinished if needs_end || violation.property == Property::Stuck => {
                let difference = follower.differences.first.iter().map(|d| format!("; {d}"));
                let reason = "the processes did not finish after the steps of the counterexample"
                    .to_owned()
                    + &String::from_iter(difference);
                return Err(Halt::Limit(reason));
            }
            End::Finished | End::Unfinished => {}
        }
    }
    let has_reordered = policy.learn_timeouts(&follower.run);
    drop(follower);
    if has_reordered {
        *timeouts = policy.timeouts;
        return Err(Halt::Retry(Retry::ReorderedDeadlines));
    }
    if let Some(history) = history {
        let order = serializable::find_order(database, case, &history, interrupt)?;
        is_violated = order.is_none();
        reason = order.map(|order| {
            if order.is_empty() {
                "running the transactions one after another gives the same results".to_owned()
            } else {
                format!(
                    "running the transactions one after another, in the order {order}, gives \
                     the same results"
                )
            }
        });
    }
    if let Some(process) = checks.failed.map(|at| &case.processes[at])
        && violation.property == Property::Failed
        && !is_judged(violation)
        && serial.always_fails(&process.group)
    {
        let label = &process.label;
        is_violated = false;
        reason = Some(format!(
            "{label} also fails when the processes run one after another"
        ));
    }
    // A program that took another path may fail for an unrelated reason.
    let is_unrelated = violation.property == Property::Failed && differences.has_diverged;
    let mut outcomes = differences.outcomes.iter().enumerate();
    let expired_hold =
        outcomes.find_map(|(number, seen)| pacer.expired_hold(number, &seen.as_ref()?.outcome));
    Ok(Attempt {
        is_violated: is_violated && !is_unrelated,
        reason,
        is_undecided,
        expired_hold,
        rejected,
        differences,
    })
}

/// How a run ends when its processes continue freely after the last event of the schedule.
enum End {
    Violated(Breach),
    /// The processes have ended or are idle, without a violation.
    Finished,
    Unfinished,
}

/// Makes a run on a real server follow the schedule of a counterexample, event by event, and
/// records how the run differs from the simulator's.
struct Follower<'a, 'b> {
    /// The mechanisms that pause statements midway. This field is declared before `run` so that it
    /// is dropped first, because paused server processes must resume before the run terminates
    /// them.
    pauses: Pauses,
    run: Execution<'a>,
    events: &'a [Event],
    plans: &'a [PlanChoice],
    mode: Mode,
    /// The connection that each session label of the schedule has been matched with.
    sessions: BTreeMap<Arc<str>, usize>,
    /// The labels of the sessions that the schedule terminates before their first request. A label
    /// such as `worker/2` is matched with a real connection only at that request, so the
    /// termination is put off until then.
    killed: BTreeSet<Arc<str>>,
    differences: &'a mut Differences<'b>,
    /// Whether programs that are asleep at the end of the schedule count as finished.
    ends_idle: bool,
    /// The processes whose next reply the schedule delays.
    slowed: BTreeSet<usize>,
    /// The session for the jobs whose transactions stay open while other jobs are added.
    second_producer: Option<DbSession>,
}

/// The result of looking for the request of a real program that corresponds to a statement in the
/// schedule.
enum Match {
    /// The proxy is holding the request back on the connection with this index.
    Found(usize),
    /// The event has no counterpart on a real server.
    Skip,
    /// The process has ended or timed out without sending the request.
    Missing,
}

impl Follower<'_, '_> {
    /// Waits for the delay that `pacer` has planned in order to get the right deadlock victim, and
    /// then performs the event `number`. Returns whether the run can follow the schedule any
    /// further.
    fn follow_paced(&mut self, number: usize, pacer: &mut Pacer) -> Result<bool, Halt> {
        self.run.sleep(pacer.delay())?;
        let start = Instant::now();
        let can_follow = self.follow(number)?;
        pacer.record_advance(start, self.events[number].choice.clock_advance());
        pacer.record(start);
        Ok(can_follow)
    }

    /// Performs one event. Returns whether the run can follow the schedule any further.
    fn follow(&mut self, number: usize) -> Result<bool, Halt> {
        let event = &self.events[number];
        self.cache_statements(number)?;
        self.hold_late_waiters(number)?;
        let action = event.action().cloned();
        if let (Choice::Step(id, _), Some(ClientAction::Receive(title))) = (event.choice, action) {
            return self.follow_arrival(number, usize::from(id.0), title);
        }
        if self.follow_live(number)? {
            return Ok(true);
        }
        let session = self.sessions.get(&event.actor).copied();
        match (event.choice.uninterrupted(), &event.statement, session) {
            _ if is_clock_choice(event) || chosen_seed(event).is_some() => {}
            (Choice::Step(id, _), ..) if self.follow_program(event, usize::from(id.0))? => {}
            (Choice::Step(..), ..) if is_handshake(event) => {}
            (Choice::Step(id, _) | Choice::LoseConnection(id, ..), Some(statement), _) => {
                match self.find_request(number, usize::from(id.0), statement)? {
                    Match::Found(at) => self.send(number, at)?,
                    Match::Skip => {}
                    Match::Missing => {
                        let actor = &event.actor;
                        let sql = statement.sql.trim();
                        self.differences
                            .diverge(number, format!("{actor} did not send: {sql}"));
                        return Ok(false);
                    }
                }
            }
            (Choice::Step(id, _), None, _) => {
                let process = usize::from(id.0);
                // The schedule has a separate event for the time that a sleep takes.
                if self.run.members[process].step_name() == event.step
                    && self.run.members[process].has_local_step()
                {
                    self.run.run_local_step(process, false)?;
                }
            }
            (Choice::Crash(id), ..) => self.run.crash(usize::from(id.0))?,
            (choice @ Choice::Advance(_), ..) => self.run.advance(choice.clock_advance())?,
            (choice, _, Some(at)) => self.follow_session(number, choice, at)?,
            (Choice::Kill(_), _, None) => {
                self.killed.insert(Arc::clone(&event.actor));
            }
            // The session has sent no request yet, so it has no locks or transaction that the event
            // could affect.
            (_, _, None) => {}
        }
        Ok(true)
    }

    /// Some counterexamples need a statement to run with a cached plan. This makes every connection
    /// cache those statements that occur from the event `number` on. It does nothing while any
    /// request is in flight.
    fn cache_statements(&mut self, number: usize) -> Result<(), Halt> {
        let later = self.events[number..].iter().flat_map(|e| &e.statement);
        let cached: Vec<Statement> = later.flat_map(|s| cacheable_parts(s, self.plans)).collect();
        if cached.is_empty() || self.run.connections.iter().any(|c| c.is_busy()) {
            return Ok(());
        }
        for connection in &mut self.run.connections {
            connection.cache(&self.run.database.runtime, &cached)?;
        }
        Ok(())
    }

    /// Sends an HTTP request to the application's server once that listens. Returns false, and
    /// records a difference, if the server exits or does not listen in time.
    fn follow_arrival(
        &mut self,
        number: usize,
        process: usize,
        title: Arc<str>,
    ) -> Result<bool, Halt> {
        let is_running = |run: &Execution<'_>| run.members[process].phase != Phase::Ended;
        let listens = |run: &Execution<'_>| run.members[process].server.is_listening();
        self.await_condition(EVENT_TIMEOUT, |run| listens(run) || !is_running(run))?;
        if !listens(&self.run) || !is_running(&self.run) {
            let actor = &self.events[number].actor;
            self.differences
                .diverge(number, format!("{actor} was not listening for {title}"));
            return Ok(false);
        }
        self.run.send_request(process, title)?;
        self.run.settle().map(|()| true)
    }

    /// Performs an event in which a program sends no SQL, such as reporting a line, starting late
    /// or waking from a sleep. Returns false if `event` is not of that kind.
    fn follow_program(&mut self, event: &Event, process: usize) -> Result<bool, Halt> {
        match event.action() {
            _ if !self.run.members[process].is_program() => return Ok(false),
            Some(action) if action.is_effect() => self.run.release_reports(process, 1)?,
            // The server sends notifications as soon as it can.
            Some(ClientAction::WaitForNotification) => {
                if let Some(at) = self.sessions.get(&event.actor) {
                    self.run.reveal_termination(*at);
                }
                self.run.await_activity(NOTIFICATION_DELAY)?;
                self.run.settle()?;
            }
            None if late_start(event).is_some() => self.run.start_late(process)?,
            None if is_wake(event) => drop(self.run.wake(process)?),
            None if event.statement.is_none() && event.step.as_deref() == Some(TIMER_STEP) => {
                if let Some(driver) = self.run.members[process].driver_mut() {
                    driver.note_silent_timer();
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Performs an event that the server initiates.
    fn follow_session(&mut self, number: usize, choice: Choice, at: usize) -> Result<(), Halt> {
        match choice {
            Choice::DetectDisconnect(_) => {
                self.await_condition(DRAIN_TIMEOUT, |run| run.connections[at].is_orphan())?;
                // The client may have sent more before it closed the connection.
                while self.run.connections[at].is_orphan()
                    && self.run.connections[at].held.is_some()
                {
                    self.run.release(at)?;
                }
                if self.run.connections[at].awaits_close() {
                    self.run.disconnect(at)?;
                }
                return Ok(());
            }
            Choice::Kill(_) => {
                // A suspended backend would not handle the signal.
                self.pauses.resume_backend(&mut self.run, at);
                return self.run.kill_session(at);
            }
            // The simulator's pooler assigns a server connection to a request here, but the real
            // client has no request waiting for one.
            Choice::Route(..) if !self.run.connections[at].is_queued() => return Ok(()),
            Choice::Route(_, slot) => {
                self.run.set_awaits_route(at, false);
                if self.run.assign_server_connection(at, Some(slot))? {
                    self.prepare_statement_pauses(number, at)?;
                }
            }
            Choice::RunLate(_) => return self.send(number, at),
            Choice::Continue(_) => {
                self.run.set_racing(at, false);
                self.prepare_pause(number, at)?;
                self.pauses.proceed(&mut self.run, at)?;
            }
            Choice::Deadlock(_) | Choice::Expire(_) => {
                if is_canceled(&self.events[number]) {
                    self.run.release_cancellation(at)?;
                }
                self.await_condition(EVENT_TIMEOUT, |run| !run.connections[at].is_busy())?;
            }
            _ => {}
        }
        self.run.settle()?;
        self.pauses.end_step(&mut self.run, at)?;
        self.compare(number, at);
        Ok(())
    }

    fn await_condition(
        &mut self,
        timeout: Duration,
        is_met: impl Fn(&Execution<'_>) -> bool,
    ) -> Result<(), Halt> {
        let start = Instant::now();
        while !is_met(&self.run) && start.elapsed() < timeout {
            self.run.await_activity(Duration::from_millis(50))?;
        }
        Ok(())
    }

    /// Suspends the database server's processes whose statements are blocked and must not resume
    /// until after the event `number`. Otherwise they would continue as soon as their lock is
    /// released, earlier than in the schedule.
    fn hold_late_waiters(&mut self, number: usize) -> Result<(), Halt> {
        let event = &self.events[number];
        if matches!(event.choice.uninterrupted(), Choice::Resume(_))
            && let Some(&at) = self.sessions.get(&event.actor)
        {
            // If the statement is to pause again after it resumes, the lock that pauses it must be
            // taken before its server process wakes up.
            self.prepare_pause(number, at)?;
        }
        if !self.run.database.can_suspend_backends() {
            return Ok(());
        }
        let mut late = Vec::new();
        for (actor, at) in &self.sessions {
            let connection = &self.run.connections[*at];
            let mut later = self.events[number..].iter().enumerate();
            let resumes_later = match later.find(|(_, event)| event.actor == *actor) {
                Some((0, _)) => false,
                Some((_, next)) => matches!(next.choice.uninterrupted(), Choice::Resume(_)),
                None => false,
            };
            let is_blocked = connection.running.iter().any(|r| !r.blockers.is_empty());
            if resumes_later && is_blocked && connection.is_busy() && !connection.is_racing() {
                late.push(i64::from(connection.pid()));
            }
        }
        Ok(self.run.suspended.set(&late)?)
    }

    /// Arranges for the statement on the connection `at` to pause at the point that the event
    /// `number` names, if any. In `Mode::Racing`, a statement with such a point instead runs
    /// concurrently with the next event.
    fn prepare_pause(&mut self, number: usize, at: usize) -> Result<(), Halt> {
        let point = self.events[number].preemption_point();
        match self.mode {
            Mode::Forced(_) => self.pauses.select(&self.run, at, point)?,
            Mode::Racing(_) => self.run.set_racing(at, point.is_some()),
        }
        Ok(())
    }

    /// Returns whether the statement that this event sends pauses before its commit, now or later.
    fn pauses_before_commit(&self, number: usize) -> bool {
        let actor = &self.events[number].actor;
        let later = self.events[number..].iter().filter(|e| e.actor == *actor);
        let unfinished =
            |e: &&Event| matches!(e.outcome, Some(Outcome::Waits(_) | Outcome::Pauses(_)));
        let mut points = later
            .take_while(unfinished)
            .filter_map(Event::preemption_point);
        points.any(|point| point.kind == PointKind::Commit)
    }

    /// Arranges the pauses of the statement that the event `number` starts on the connection `at`.
    /// That includes a pause before its implicit commit in a later event, which must be set up
    /// before the statement is sent.
    fn prepare_statement_pauses(&mut self, number: usize, at: usize) -> Result<(), Halt> {
        self.prepare_pause(number, at)?;
        if matches!(self.mode, Mode::Forced(_)) && self.pauses_before_commit(number) {
            self.run.connections[at].defer_commit()?;
        }
        Ok(())
    }

    /// Returns whether the schedule leaves the request of this event in the queue of the pooler,
    /// instead of giving it the first free server connection at once.
    fn is_routed_later(&self, number: usize) -> bool {
        let event = &self.events[number];
        let is_route = |e: &Event| matches!(e.choice.uninterrupted(), Choice::Route(..));
        let mut later = self.events[number + 1..]
            .iter()
            .filter(|e| e.actor == event.actor);
        event.outcome == Some(Outcome::Pauses(Some(PausePoint::Pooler)))
            || later
                .find(|e| is_route(e) || e.statement.is_some())
                .is_some_and(is_route)
    }

    /// Sends the request that the proxy has held back on the connection `at` to the server, or
    /// breaks the connection instead if the event `number` says so.
    fn send(&mut self, number: usize, at: usize) -> Result<(), Halt> {
        if self.killed.remove(&self.events[number].actor) {
            self.run.kill_session(at)?;
        }
        if self.slowed.remove(&self.run.connections[at].process) {
            self.run.hold_replies(at);
        }
        let awaits_route = self.is_routed_later(number);
        self.run.set_awaits_route(at, awaits_route);
        if let Choice::LoseConnection(_, _, loss) = self.events[number].choice {
            // The schedule loses the connection during its handshake, which the real client has
            // already completed. Losing its first request before it arrives is the closest
            // equivalent.
            let is_sent = !is_handshake(&self.events[number]);
            return self
                .run
                .lose(at, if is_sent { loss } else { Loss::NotArrived });
        }
        let connection = &mut self.run.connections[at];
        if connection.has_held_cancellation()
            && let Some(request) = &mut connection.held
            && is_canceled_at_start(&self.events[number..])
        {
            request.cancel_at_start();
        }
        if !awaits_route && self.run.assign_server_connection(at, None)? {
            self.prepare_statement_pauses(number, at)?;
        }
        self.run.release(at)?;
        self.pauses.end_step(&mut self.run, at)?;
        if let (Mode::Racing(delay), true) = (self.mode, self.run.connections[at].is_racing()) {
            std::thread::sleep(delay);
        }
        self.compare(number, at);
        Ok(())
    }

    /// Finds the request of a process that corresponds to a statement of the schedule. Requests
    /// that precede it and execute nothing are released on the way.
    fn find_request(
        &mut self,
        number: usize,
        process: usize,
        wanted: &Statement,
    ) -> Result<Match, Halt> {
        let actor = &self.events[number].actor;
        let is_parse = wanted.is(ProtocolStep::Parse);
        let is_auxiliary = is_parse || wanted.is_ping() || wanted.is(ProtocolStep::Sync);
        let dialect = self.run.database.dbms.dialect();
        let wanted_shape = shape(&wanted.sql);
        let start = Instant::now();
        loop {
            let bound = self.sessions.get(actor).copied();
            let mut held: Vec<(usize, &Request)> = self
                .run
                .connections_of(process)
                .filter_map(|at| Some((at, self.run.connections[at].held.as_ref()?)))
                .collect();
            // A pool may hand out its connections in another order than on the simulator.
            let is_taken = |at: usize| self.sessions.values().any(|other| *other == at);
            held.sort_by_key(|(at, _)| (Some(*at) != bound, is_taken(*at)));
            let is_same = |request: &Request| match &request.statement {
                _ if wanted.is_ping() => request.is_ping(),
                // The simulator applies the options of a handshake just before the first request.
                None if wanted.is(ProtocolStep::Connect) => request.is_ping(),
                Some(statement) => shape(&statement.sql) == wanted_shape,
                None => is_auxiliary && is_parse == request.analyzes.is_some(),
            };
            let same = held.iter().find(|(_, request)| is_same(request));
            let auxiliary = held
                .iter()
                .find(|(_, request)| request.statement.is_none() || request.is_ping());
            // The simulator applies the startup parameters with a statement of its own.
            let is_startup =
                bound.is_none() && is_setting(wanted, dialect) && self.differences.is_local(number);
            // A driver adapts to the server's settings with statements that use no table. On the
            // real server it may omit some that it sent on the simulator, or send extra ones.
            let is_awaited =
                |(_, request): &(usize, &Request)| self.is_sent_later(number, process, request);
            let is_omitted = self.differences.is_local(number) && held.iter().any(is_awaited);
            let is_extra = |held: &&(usize, &Request)| {
                let statement = held.1.statement.as_ref();
                statement.is_some_and(|s| is_setting(s, dialect)) && !is_awaited(held)
            };
            let extra = held
                .iter()
                .find(is_extra)
                .filter(|_| !is_setting(wanted, dialect));
            let found = match (same, auxiliary.or(extra), held.first()) {
                (Some((at, _)), ..) => Some(*at),
                (None, _, Some(_)) if is_auxiliary || is_startup || is_omitted => {
                    return Ok(Match::Skip);
                }
                (None, Some((at, _)), _) => {
                    let at = *at;
                    self.run.release(at)?;
                    continue;
                }
                // No pending request has matched for a while, so take the first. Its text may
                // differ only because it contains values that the program or the server has
                // generated.
                (None, None, Some((at, _))) if start.elapsed() > Duration::from_millis(200) => {
                    Some(*at)
                }
                _ => None,
            };
            if let Some(at) = found {
                self.sessions.insert(Arc::clone(actor), at);
                let request = self.run.connections[at].held.as_ref();
                if let Some(sent) = request.and_then(|request| request.statement.as_ref())
                    && !is_handshake(&self.events[number])
                    && !wanted.is_ping()
                {
                    self.differences.compare_statement(number, sent);
                }
                return Ok(Match::Found(at));
            }
            let member = &self.run.members[process];
            if member.has_local_step() {
                self.run.run_local_step(process, false)?;
            } else if member.phase == Phase::Ended && held.is_empty()
                || start.elapsed() > EVENT_TIMEOUT
            {
                return Ok(if is_auxiliary {
                    Match::Skip
                } else {
                    Match::Missing
                });
            } else if !self.run.await_activity(Duration::from_millis(50))?
                && self.run.policy.controls_timers
                && !self.events.iter().any(is_wake)
            {
                self.run.wake(process)?;
            }
        }
    }

    /// Returns whether a process sends the statement of `request` after this event of the schedule.
    fn is_sent_later(&self, number: usize, process: usize, request: &Request) -> bool {
        let Some(sent) = request.statement.as_ref().map(|s| shape(&s.sql)) else {
            return false;
        };
        self.events[number + 1..].iter().any(|event| {
            matches!(event.choice.uninterrupted(), Choice::Step(id, _) if usize::from(id.0) == process)
                && event.statement.iter().any(|s| shape(&s.sql) == sent)
        })
    }

    /// Compares the result of the request on the connection `at`, or the fact that it is still
    /// waiting, with the outcome that the event `number` had on the simulator. Records any
    /// difference.
    fn compare(&mut self, number: usize, at: usize) {
        let connection = &self.run.connections[at];
        let (actual, earlier) = match (&connection.running, &connection.outcome) {
            (None, Some(outcome)) => (outcome.clone(), &connection.earlier_results[..]),
            _ => (Outcome::Waits(Vec::new()), &[][..]),
        };
        let actual = match (&self.events[number].outcome, actual, self.mode) {
            // The proxy pauses a statement by making it wait for a lock, so a wait matches an
            // expected pause. In `Mode::Racing` the statement is not paused, and its result is
            // compared later, at the event that continues it.
            (Some(pause @ Outcome::Pauses(_)), Outcome::Waits(_), _)
            | (Some(pause @ Outcome::Pauses(_)), _, Mode::Racing(_)) => pause.clone(),
            (_, actual, _) => actual,
        };
        self.differences.compare_outcome(number, actual, earlier);
    }

    /// Releases everything that the schedule has held back, such as reports and paused statements.
    fn lift_pauses(&mut self) -> Result<(), Halt> {
        self.run.release_everything()?;
        for at in 0..self.run.connections.len() {
            self.pauses.select(&self.run, at, None)?;
            self.pauses.proceed(&mut self.run, at)?;
        }
        self.run.settle()
    }

    /// Lifts all pauses after the schedule has been followed, and lets the processes continue until
    /// they finish, violate a property, get stuck or run out of time.
    fn drain(&mut self, checks: &mut Checks<'_>) -> Result<End, Halt> {
        self.lift_pauses()?;
        let start = Instant::now();
        for turn in 0.. {
            if let Some(breach) = checks.after_step(&mut self.run)? {
                return Ok(End::Violated(breach));
            }
            let moves = self.run.work();
            // With `ends_idle`, the workers never exit. The schedule ends when they have become
            // idle, so that counts as the end of the run.
            let is_idle = self.ends_idle && !self.run.connections.iter().any(|c| c.is_busy());
            if moves.is_empty() && (is_idle || self.run.is_finished()) {
                let finding = checks.at_end(&mut self.run)?;
                return Ok(finding.map_or(End::Finished, End::Violated));
            }
            if start.elapsed() > EVENT_TIMEOUT {
                break;
            }
            if !moves.is_empty() {
                self.run.perform(moves[turn % moves.len()].1)?;
            } else if !self.run_timers()? {
                let finding = checks.when_stuck(&mut self.run);
                if finding.is_some() && self.run.may_time_out() {
                    let reason = "a statement is still waiting, but a timeout may end the wait \
                                  later, so the run does not show that it waits forever";
                    return Err(Halt::Limit(reason.to_owned()));
                }
                return Ok(finding.map_or(End::Unfinished, End::Violated));
            }
        }
        Ok(End::Unfinished)
    }

    /// Lets the timers of the programs and of the server expire. Returns whether anything happened.
    fn run_timers(&mut self) -> Result<bool, Halt> {
        let run = &mut self.run;
        if run.await_activity(NOTIFICATION_DELAY)? {
            return Ok(true);
        }
        for process in 0..run.members.len() {
            if run.policy.controls_timers && run.wake(process)? {
                return Ok(true);
            }
        }
        let is_blocked = run.connections.iter().any(|c| c.is_busy());
        let has_timer = run.members.iter().any(Member::has_real_timers) || run.may_time_out();
        run.await_activity(if is_blocked && has_timer {
            TIMER_TIMEOUT
        } else {
            DRAIN_TIMEOUT
        })
    }
}

/// Returns whether a request executes SQL that begins with a keyword. Only parsing it does not
/// count.
fn has_command(request: &Statement, keyword: &str, dialect: Dialect) -> bool {
    let first = sql_text::words(&request.sql, dialect).next();
    request.kind == StatementKind::Sql
        && first.is_some_and(|word| word.eq_ignore_ascii_case(keyword))
}

fn is_setting(request: &Statement, dialect: Dialect) -> bool {
    let mut batch = sql_text::Statement::batch(&request.sql, dialect);
    has_command(request, "set", dialect) || batch.any(|statement| statement.calls("set_config"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_is_recognized_by_its_tokens() {
        let sets = |sql: &str| is_setting(&Statement::batch(sql), Dialect::Postgres);
        assert!(sets("/* app */ SET\ntimezone = 'UTC'"));
        assert!(sets("SELECT pg_catalog.set_config('a.b', '1', false)"));
        assert!(!sets("UPDATE notes SET body = 'set_config('"));
    }
}
