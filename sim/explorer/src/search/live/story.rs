//! Describes a counterexample of the live mode in notes, and selects the steps to show. Most steps
//! of such a run are polls that find nothing, and are hidden.

use std::collections::BTreeSet;

use rowlock_model::cause::{Cause, Fact};
use rowlock_model::client_action::{ClientAction, Disruption};
use rowlock_model::fault::{FaultKind, ONLY_A_FAULT_REPEATS};
use rowlock_model::live::ENQUEUE;
use rowlock_model::note::{Note, Setting};
use rowlock_model::program::TIME_GRID;
use rowlock_model::schedule::{Choice, Event, StatementKind};
use rowlock_model::sql_text::Verb;
use rowlock_model::verdict::Violation;
use rowlock_model::{Outcome, Property};

use super::catalog::backlog::{BacklogFacts, waiting_jobs};
use super::history::{Doubt, History, InjectedFault};
use super::judge::Finding;
use super::plan::{Injection, Moment, Plan};
use super::roster::Roster;
use super::time::{NOTABLE_LATENESS, SECOND, duration};
use crate::recorder::start_of;

/// How many reported events and writes a report shows from the end of a run (`LAST_STEPS`), and
/// from the worker that suffered the fault on each side of that fault (`STEPS_AROUND_FAULT`).
const LAST_STEPS: usize = 3;
const STEPS_AROUND_FAULT: usize = 2;

/// The notes on a counterexample, and the steps that they are about.
pub(crate) struct Story {
    pub(crate) notes: Vec<Note>,
    pub(crate) steps: KeySteps,
}

/// The steps of a counterexample that a reader must see.
#[derive(Default)]
pub(crate) struct KeySteps {
    /// The indexes of the steps that the notes mention by number.
    named: Vec<usize>,
    /// The indexes of the last events and writes of the run, and of those of the faulted worker
    /// around its fault. They are shown if the steps that handled the affected job are not known,
    /// as when the setup has added the jobs.
    recent: Vec<usize>,
    /// Whether the faults of the run are outages. The sessions that they end are then not listed.
    has_outage: bool,
    /// The label of the stalled worker, if there is one, and the fault that has stalled it.
    stall: Option<(String, &'static str)>,
}

/// Describes a fault, such as "`worker-1` pauses for 16 min after step 31".
fn describe(roster: &Roster, injected: &InjectedFault, end_micros: i64) -> String {
    let label = roster.name(injected.worker);
    let micros = injected.micros(end_micros);
    let is_brief = micros < TIME_GRID;
    let length = duration(micros);
    // Reports count steps from 1.
    let step = injected.step + 1;
    let after = injected.after.map(|at| at + 1);
    let in_flight = after.filter(|_| injected.trigger.moment() == Some(Moment::InFlight));
    let moment = in_flight.map_or(format!("step {step}"), |sent| {
        format!("step {step}, before the reply to step {sent} has arrived")
    });
    match (injected.fault.injection, after) {
        _ if injected.fault.is_delay() && is_brief => {
            format!("`{label}` is held up for a moment")
        }
        (Injection::Crash, _) => format!("`{label}` crashes in step {step}"),
        (Injection::Pause, Some(after)) => {
            format!("`{label}` pauses for {length} after step {after}")
        }
        (Injection::Pause, None) => format!("`{label}` pauses for {length}"),
        (Injection::SlowReply, after) => {
            let sent = after.unwrap_or(step);
            format!("`{label}` waits {length} for the reply to step {sent}")
        }
        (Injection::SlowStatement, after) => {
            let previous = after.unwrap_or(injected.step);
            format!(
                "a statement that `{label}` sends after step {previous} is held back for {length}"
            )
        }
        (Injection::Outage(form), _) if form.is_total => {
            format!("the database is down for {length} from {moment}")
        }
        (Injection::Outage(_), _) => {
            format!("`{label}` cannot reach the database for {length} from {moment}")
        }
        (Injection::Shutdown, _) => {
            let end = match injected.until {
                None => String::new(),
                Some(_) if micros < SECOND => ", and ends within a second".to_owned(),
                Some(_) => format!(", and ends {length} later"),
            };
            format!("`{label}` gets SIGTERM in {moment}{end}")
        }
        (Injection::Drop(_) | Injection::Kill(_), _) => {
            format!("`{label}` loses a connection in step {step}")
        }
    }
}

/// Describes a worker that has taken no job since it came into doubt. `last` is the index of its
/// last statement in the counterexample, and `is_silent` says that it has sent none after that.
fn describe_doubt(label: &str, doubt: Doubt, last: Option<usize>, is_silent: bool) -> String {
    let mut text = match doubt.refusals {
        _ if !doubt.has_lost_connection => {
            format!("`{label}` was running when another worker shut down")
        }
        0 => format!("`{label}` lost a connection"),
        1 => format!("`{label}` was refused once"),
        count => format!("`{label}` was refused {count} times"),
    };
    text += ", and has finished no new job since; it is still alive, so nothing restarts it";
    if let Some(last) = last.filter(|_| is_silent) {
        text += &format!("; its last statement was in step {}", last + 1);
    }
    text
}

fn last_statement(events: &[Event], worker: usize) -> Option<usize> {
    events
        .iter()
        .rposition(|event| is_action_of(event, worker) && event.action().is_none())
}

/// Returns whether an event is a step of this process that sends or reports something.
fn is_action_of(event: &Event, process: usize) -> bool {
    matches!(event.choice, Choice::Step(own, _) if usize::from(own.0) == process)
        && event
            .statement
            .as_ref()
            .is_some_and(|sent| !matches!(sent.kind, StatementKind::Protocol(_)))
        && !matches!(
            event.action(),
            Some(ClientAction::HoldReply | ClientAction::DeliverReply)
        )
}

/// Returns whether a step completes a statement such as `UPDATE`, even one that matches no row.
fn is_write(event: &Event) -> bool {
    matches!(&event.outcome, Some(Outcome::Done(result)) if Verb::of_tag(&result.tag).is_write())
}

/// Returns whether a step does work on a job: it reports an event, calls a service, or changes
/// rows. `commits` says whether the step has committed changes. In that case a query that returns
/// rows counts too, because it may have changed them in a function or a subquery.
fn is_work(event: &Event, commits: bool) -> bool {
    match (event.action(), &event.outcome) {
        (Some(action), _) => action.is_effect(),
        (None, Some(Outcome::Done(result))) if event.statement.is_some() => {
            (is_write(event) && result.affected > 0) || (commits && !result.rows.is_empty())
        }
        (None, _) => false,
    }
}

/// Returns the notes that describe a counterexample of the live mode, such as its fault and its
/// late timers, and the steps that the report must show. `violation` is the replay of the run with this
/// `history` and `finding`, which may have been shrunk. `series` and `episode` are the numbers of those in
/// which the violation was first found.
pub(crate) fn tell(
    roster: &Roster,
    (history, finding): (&History, &Finding),
    violation: &Violation,
    (series, episode): (u32, u64),
) -> Story {
    let summary = history.summary();
    let age = summary.backlog_age();
    let events = &violation.schedule.events;
    let mut notes = Vec::new();
    let is_work = |at: &usize| is_work(&events[*at], summary.commits.contains(at));
    let mut named = Vec::new();
    let mut steps = Vec::from_iter((0..events.len()).rev().filter(is_work).take(LAST_STEPS));
    let is_event = |at: &usize| matches!(events[*at].action(), Some(ClientAction::Report(_)));
    steps.extend((0..events.len()).rev().filter(is_event).take(LAST_STEPS));
    let mut injected_faults = summary.faults.clone();
    injected_faults.retain(|injected| injected.step < events.len() || injected.after.is_some());
    let mut text = format!("found in episode {episode} of series {series}; ");
    if let Some((last, earlier)) = injected_faults.split_last() {
        let mut injected = last.clone();
        let before = &events[..injected.step.min(events.len())];
        let is_own = |at: &usize| is_action_of(&events[*at], injected.worker);
        let work = (0..before.len()).rev().filter(is_own).filter(is_work);
        steps.extend(work.take(STEPS_AROUND_FAULT));
        if injected.fault.is_delay() {
            // A write that matches no row often shows that the worker has lost its claim meanwhile.
            let later = (before.len()..events.len()).filter(is_own);
            let attempts = later.filter(|at| is_work(at) || is_write(&events[*at]));
            steps.extend(attempts.take(STEPS_AROUND_FAULT));
        }
        let previous = before
            .iter()
            .rposition(|e| is_action_of(e, injected.worker));
        injected.after = injected.after.or(previous);
        named.extend(injected.after);
        named.extend((!injected.fault.is_delay()).then_some(injected.step));
        let mut fault = describe(roster, &injected, finding.end.micros);
        if summary.plans.iter().any(Plan::has_late_start) {
            fault += ", and one worker starts late";
        }
        text += &if !earlier.is_empty() {
            let count = injected_faults.len();
            format!(
                "Rowlock injected {count} faults into this run, although the violation may \
                not depend on them; in the last one, {fault}"
            )
        } else if finding.needs_fault {
            format!("in this run {fault}")
        } else {
            format!("in this run {fault}, although the violation may not depend on that")
        };
    } else {
        text += "this run has no fault";
    }
    if age > 0 {
        text += &format!(
            ", but its jobs are {} old when the workers start",
            duration(age)
        );
    }
    let lateness = finding.end.lateness;
    if lateness >= NOTABLE_LATENESS {
        text += &format!(", and timers fire up to {} late", duration(lateness));
    }
    notes.push(if finding.fault == Some(FaultKind::Delay) {
        Note::hint(text + "; ").setting(Setting::MaxDelay, " limits such delays")
    } else {
        Note::hint(text)
    });
    if let Some(jobs @ 2..) = summary.plans.first().map(waiting_jobs) {
        let mut text = format!("{jobs} jobs are waiting when the workers start");
        let is_age_irrelevant = age == 0;
        if is_age_irrelevant
            && BacklogFacts::of(history).has_taken(jobs)
            && finding.property.is_stated_as(ONLY_A_FAULT_REPEATS)
        {
            text += "; if a worker claims more jobs than it can start at once, check that their \
                     leases last until the last job is finished";
        }
        notes.push(Note::hint(text));
    }
    notes.extend(finding.wait_micros.map(|micros| {
        Note::hint(match micros {
            ..SECOND => "after the last step, every worker has ended or waits forever".to_owned(),
            _ => format!(
                "after the last step, the workers ran for another {}, and the property was still \
                 violated",
                duration(micros)
            ),
        })
    }));
    let stall = finding.stall.map(|stall| {
        let label = roster.name(stall.worker);
        let last = last_statement(events, stall.worker);
        named.extend(last);
        notes.push(Note::hint(describe_doubt(
            label,
            stall.doubt,
            last,
            stall.last_statement < events.len(),
        )));
        let crashed = events
            .iter()
            .filter(|event| matches!(event.choice, Choice::Crash(_)));
        let others = Vec::from_iter(crashed.map(|event| format!("`{}`", event.actor)));
        let control =
            format!("`{label}` takes the job after a restart, and in a run without the fault");
        notes.push(Note::hint(if others.is_empty() {
            control
        } else {
            format!(
                "another worker could hide this, so Rowlock made {} crash; {control}",
                others.join(" and ")
            )
        }));
        let fault = if stall.doubt.has_lost_connection {
            finding.fault.map_or("a fault", FaultKind::with_article)
        } else {
            "the shutdown of another worker"
        };
        (label.to_string(), fault)
    });
    if let Some(last) = injected_faults.last() {
        let worker = finding.stall.map_or(last.worker, |stall| stall.worker);
        let is_shown = |event: &Event| match event.action() {
            Some(ClientAction::Disrupt(stage)) => {
                *stage != Disruption::ServerStarts && is_action_of(event, worker)
            }
            _ => false,
        };
        named.extend((last.step..events.len()).filter(|at| is_shown(&events[*at])));
    }
    if finding.wait_micros.is_some() && stall.is_none() {
        // If a fault strikes during a job, a worker that still polls is probably not the cause.
        let doubts = &summary.doubts;
        for (&worker, &doubt) in doubts.disconnected() {
            let is_before_fault =
                |last: &usize| injected_faults.iter().any(|fault| *last < fault.step);
            let is_silent = doubts
                .last_statements
                .get(&worker)
                .is_some_and(is_before_fault);
            let has_struck_no_job = injected_faults
                .iter()
                .all(|injected| injected.trigger.place().is_none());
            if is_silent || has_struck_no_job {
                let label = roster.name(worker);
                let last = last_statement(events, worker);
                named.extend(last);
                notes.push(Note::hint(describe_doubt(label, doubt, last, is_silent)));
            }
        }
    }
    let steps = KeySteps {
        stall,
        named,
        recent: steps,
        has_outage: finding.fault == Some(FaultKind::Outage),
    };
    Story { notes, steps }
}

/// Adds `steps` to the events that the report of a counterexample shows. It also removes the clock
/// advances from those events and from the faults in the cause, since a worker's polls are
/// separated by many irrelevant ones. If a worker has stalled, the violation is restated as that.
pub(crate) fn highlight(violation: &mut Violation, steps: &KeySteps) {
    let events = &violation.schedule.events;
    let is_omitted = |at: &usize| match events[*at].choice {
        Choice::Advance(_) => true,
        Choice::Kill(_) => steps.has_outage,
        _ => false,
    };
    let mut relevant = BTreeSet::from_iter(violation.relevant_events.iter().copied());
    let writes_job = |at: &usize| {
        let event = &events[*at];
        event.action().is_none() && event.actor.split('/').next() == Some(ENQUEUE)
    };
    if !relevant.iter().any(writes_job) {
        relevant.extend(&steps.recent);
    }
    relevant.extend(&steps.named);
    if let Some(trace) = &mut violation.trace {
        let facts = &mut trace.cause.facts;
        facts.retain(|fact| !matches!(fact, Fact::Fault(at) if is_omitted(at)));
        relevant.extend(facts.iter().flat_map(Fact::steps));
    }
    relevant.retain(|at| *at < events.len() && !is_omitted(at));
    // The step in which a pooler assigns a server connection shows only the result of a statement,
    // so the step that sent its SQL is added too.
    let is_route = |at: &usize| matches!(events[*at].choice, Choice::Route(..));
    let routes = Vec::from_iter(relevant.iter().copied().filter(is_route));
    relevant.extend(routes.into_iter().map(|at| start_of(events, at)));
    violation.relevant_events = relevant.into_iter().collect();
    // The replays that explain the run have needed the end condition as its property.
    if let Some((worker, fault)) = &steps.stall {
        violation.property = Property::Stalled;
        violation.detail = format!("{worker} takes no job after {fault}; {}", violation.detail);
        // The last job and the crashes of the other workers only serve to test this one.
        violation.output.retain(|(label, _)| label == worker);
        if let Some(trace) = &mut violation.trace {
            trace.cause = Cause::default();
        }
    }
}
