//! Runs the programs of a counterexample until a run shows the violation or no attempt is left: first in
//! the exact order, and then with races in place of the pauses that could not be forced.

use std::time::{Duration, Instant};

use rowlock_model::client_action::ClientAction;
use rowlock_model::finding::Finding;
use rowlock_model::plan::PlanChoice;
use rowlock_model::schedule::{Choice, Event, Statement};
use rowlock_model::{Guarantee, Property};
use rowlock_oracle::Run;
use rowlock_scenarios::replay::Confirmation;
use rowlock_scenarios::replay::deadlines::{Pacer, PlannedSql, Timeouts};
use rowlock_scenarios::replay::free::Evidence;

use super::differences::{Differences, OtherValues};
use super::events::{disruption, has_clock_jump, is_clock_choice, is_wake, late_start};
use super::evidence::{describe_acceptance, evidence, serial_runs};
use super::follower::{End, Follower, Mode, has_command};
use super::{ConfirmationRun, SimulatedViolation, can_skip_waits, serializable};
use crate::halt::{Discarded, Halt, Interrupt, Retry};
use crate::harness::delete_triggers::may_replace;
use crate::proxy::connection::Unscheduled;
use crate::proxy::database::Database;
use crate::proxy::driver::AGREEMENT_INTERVAL;
use crate::proxy::execution::{Execution, Policy};
use crate::proxy::pause::{Pauses, can_pause};
use crate::proxy::settings::Settings;
use crate::search::run::{Timing, retry};
use crate::search::server::ServerRunner;
use crate::search::server::checks::Checks;
use crate::search::stages::{SerialRuns, breach_of, is_judged};

/// The `deadlock_timeout` of the sessions that the schedule aborts in a deadlock, for the first and
/// the second attempt. PostgreSQL checks for a deadlock only once per wait, after this time, so the
/// cycle must have formed by then.
const VICTIM_TIMEOUTS: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(3)];

/// The `deadlock_timeout` of the sessions that the schedule does not abort in a deadlock. It is so
/// long that they never check for one, and so never become the victim.
const NO_DEADLOCK_CHECK: Duration = Duration::from_secs(3_600);

/// How long to wait for an idle program to send a request or to exit, before continuing with the
/// next event of the schedule.
const PATIENCE: Duration = Duration::from_secs(1);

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

pub(super) fn try_confirm(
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
            is_wake(e) || disruption(e).is_some() || matches!(e.choice, Choice::Advance(_))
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
    let mut follower = Follower::new(run, pauses, &violation.schedule, mode, &mut differences);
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
