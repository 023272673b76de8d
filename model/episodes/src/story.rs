//! Describes a counterexample from an episode in notes, and supplies what its
//! [story](rowlock_model::story) needs from the history of the run.

use rowlock_model::Property;
use rowlock_model::client_action::ClientAction;
use rowlock_model::fault::{FaultKind, NO_JOB_IS_LOST};
use rowlock_model::note::Note;
use rowlock_model::number::with_separators;
use rowlock_model::program::TIME_GRID;
use rowlock_model::schedule::{Choice, Event, StatementKind};
use rowlock_model::story::{self, Entry, Fault, Happening};
use rowlock_model::verdict::Violation;

use super::catalog::backlog::waiting_jobs;
use super::history::{Ending, History, Horizon, InjectedFault, LossEvidence, LostJob, Record};
use super::judge::Finding;
use super::plan::{Injection, Moment, Plan};
use super::roster::Roster;
use super::time::{NOTABLE_LATENESS, SECOND, duration, simulated_time};

/// States the assumption of a result that rests on a [horizon](super::history::Horizon) of this `length`.
pub(crate) fn horizon_assumption(length: &str) -> String {
    format!("Rowlock assumes that a task that counts polls runs within {length}")
}

/// A worker that is alive, but takes no job.
#[derive(Debug)]
pub(crate) struct StalledWorker {
    label: String,
    /// The fault that has stalled it, such as `a dropped connection`.
    fault: &'static str,
}

/// Returns the faults of a run that last for some time, with the server's times. The others can be seen in its steps.
pub(crate) fn lasting_faults(roster: &Roster, history: &History) -> Vec<Entry> {
    let faults = history.summary().faults.iter().enumerate();
    let entry = |(at, injected): (usize, &InjectedFault)| {
        let fault = match injected.fault.injection {
            Injection::Pause => Fault::Pause,
            Injection::SlowReply => Fault::SlowReply,
            Injection::SlowStatement => Fault::SlowStatement,
            Injection::Outage(_) if roster.is_on_sqlite => Fault::WriteLock,
            Injection::Outage(form) if form.is_total => Fault::Outage,
            Injection::Outage(_) => Fault::Unreachable,
            Injection::Shutdown => Fault::Shutdown,
            Injection::Crash
            | Injection::Drop(_)
            | Injection::Kill(_)
            | Injection::Error
            | Injection::HandlerCrash
            | Injection::LateCommit => return None,
        };
        let mut entries = history.entries().iter();
        let end = entries.find(|entry| matches!(entry.record, Record::FaultEnded(it) if it == at));
        let moment = |step, micros| story::Moment { step, micros };
        Some(Entry {
            at: moment(injected.step, injected.since),
            until: end.map(|end| moment(end.steps, end.micros)),
            worker: roster.name(injected.worker).to_string(),
            connection: None,
            adds_job: None,
            statement: None,
            what: Happening::Fault(fault),
        })
    };
    faults.filter_map(entry).collect()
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
        (Injection::LateCommit, _) => {
            "two jobs are added in overlapping transactions, and the first of them commits last"
                .to_owned()
        }
        _ if injected.fault.is_delay() && is_brief => {
            format!("`{label}` is held up for a moment")
        }
        (Injection::Crash, _) => format!("`{label}` crashes in step {step}"),
        (Injection::Error, _) => format!("the handler of `{label}` fails in step {step}"),
        (Injection::HandlerCrash, _) => {
            format!("only the process that runs the handler of `{label}` is killed in step {step}")
        }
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
        (Injection::Outage(_), _) if roster.is_on_sqlite => {
            format!("another connection holds the write lock for {length} from {moment}")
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

/// Returns the last job of `history` that has counted as lost or was suspected to be, and the time at which
/// the wait for it has ended.
fn lost_job(history: &History) -> Option<(&LostJob, i64)> {
    let mut entries = history.last_episodes(1).iter().rev();
    entries.find_map(|entry| match &entry.record {
        Record::Ended(Ending::Lost(lost)) | Record::Overdue(lost) => Some((lost, entry.micros)),
        _ => None,
    })
}

/// Says for how long the lost job of `history` has waited, as in `26 simulated hours`, and returns the horizon
/// with which that wait has ended. Returns `None` if no job has waited for a horizon.
fn wait(history: &History) -> Option<(String, Horizon)> {
    let (lost, end) = lost_job(history)?;
    let horizon = history.summary().episode.horizon?;
    Some((simulated_time(end - lost.since.micros), horizon))
}

/// Returns the note on the evidence for the lost job of `history`, if it has one.
fn loss_note(history: &History) -> Option<Note> {
    let (lost, _) = lost_job(history)?;
    let wait = wait(history);
    let conclusion = match lost.evidence? {
        LossEvidence::NoTimer => {
            return Some(Note::hint(
                "no worker has a timer that is due within two days",
            ));
        }
        LossEvidence::RowsDeleted => "its rows are deleted".to_owned(),
        LossEvidence::Horizon => horizon_assumption(&wait.as_ref()?.1.text()),
        LossEvidence::EarlierHorizon => format!(
            "a job in the same state was followed through every poll for at least an hour in another run, and {}",
            horizon_assumption("that time")
        ),
    };
    let (time, horizon) = wait?;
    // Any other condition can be unmet although the handler has run.
    let done = if lost.property.is_stated_as(NO_JOB_IS_LOST) {
        "handled"
    } else {
        "finished"
    };
    let mut text = format!("the job was still not {done} after {time}; {conclusion}");
    let is_silent = horizon.polls == 0;
    if is_silent && lost.evidence != Some(LossEvidence::RowsDeleted) {
        text +=
            "; a worker that backs off in more sleeps than fit into that time is wrongly reported";
    }
    Some(Note::hint(text))
}

/// Returns the notes that describe a counterexample from an episode, such as its fault and its
/// late timers, and its stalled worker, if it has one. `violation` is the replay of the run with this
/// `history` and `finding`, which may have been shrunk. `series` and `episode` are the numbers of those in
/// which the violation was first found.
pub(crate) fn tell(
    roster: &Roster,
    (history, finding): (&History, &Finding),
    violation: &Violation,
    (series, episode): (u32, u64),
) -> (Vec<Note>, Option<StalledWorker>) {
    let summary = history.summary();
    let age = summary.backlog_age();
    let events = &violation.schedule.events;
    let origin = format!("found in random run {episode} of series {series}");
    let mut notes = vec![Note::hint(origin).only_if_verbose()];
    let mut injected_faults = summary.faults.clone();
    injected_faults.retain(|injected| injected.step < events.len() || injected.after.is_some());
    let text = if let Some((last, earlier)) = injected_faults.split_last() {
        let mut injected = last.clone();
        let before = &events[..injected.step.min(events.len())];
        let previous = before
            .iter()
            .rposition(|e| is_action_of(e, injected.worker));
        injected.after = injected.after.or(previous);
        let mut fault = describe(roster, &injected, finding.end.micros);
        if summary.plans.iter().any(Plan::has_late_start) {
            fault += ", and one worker starts late";
        }
        if let ([first], Some(_)) = (earlier, summary.double_fault()) {
            let first = describe(roster, first, finding.end.micros);
            format!("in this run {first}, and during the recovery {fault}")
        } else if !earlier.is_empty() {
            let count = injected_faults.len();
            format!(
                "Rowlock injected {count} faults into this run, although the violation may \
                not depend on them; in the last one, {fault}"
            )
        } else if finding.needs_fault {
            format!("in this run {fault}")
        } else {
            format!("in this run {fault}, although the violation may not depend on that")
        }
    } else {
        "this run has no fault".to_owned()
    };
    // A story shows every fault but a late commit. A list of steps does not show how long a fault lasts.
    let is_told = |injected: &InjectedFault| {
        violation.story.is_some() && injected.fault.injection != Injection::LateCommit
    };
    notes.push(if injected_faults.iter().all(is_told) {
        Note::hint(text).only_if_verbose()
    } else {
        Note::hint(text)
    });
    if age > 0 {
        let age = duration(age);
        let text = format!("the jobs are {age} old when the workers start");
        notes.push(Note::hint(text));
    }
    let lateness = finding.end.lateness;
    if lateness >= NOTABLE_LATENESS {
        let mut text = format!("timers fire up to {} late in this run", duration(lateness));
        if let Some(steps) = finding.witness_steps {
            text += &format!(
                "; with timers on time, the violation takes {} steps",
                with_separators(steps as u64)
            );
        }
        notes.push(Note::hint(text));
    }
    if let Some(jobs @ 2..) = summary.plans.first().map(waiting_jobs) {
        notes.push(Note::hint(format!(
            "{jobs} jobs are waiting when the workers start"
        )));
    }
    notes.extend(loss_note(history));
    let stall = finding.stall.map(|stall| {
        let label = roster.name(stall.worker);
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
        let fault = if summary
            .faults
            .last()
            .is_some_and(|it| it.fault.fails_handler())
        {
            FaultKind::Error.with_article()
        } else if stall.doubt.has_lost_connection {
            finding.fault.map_or("a fault", FaultKind::with_article)
        } else {
            "the shutdown of another worker"
        };
        let label = label.to_string();
        StalledWorker { label, fault }
    });
    (notes, stall)
}

/// Restates the violation of an end condition as the stall of a worker. The replays that explain the run need
/// the end condition as its property, so this comes after them.
pub(crate) fn restate(violation: &mut Violation, StalledWorker { label, fault }: &StalledWorker) {
    violation.property = Property::Stalled;
    violation.detail = format!("{label} takes no job after {fault}; {}", violation.detail);
    // The last job and the crashes of the other workers only serve to test this one.
    violation.output.retain(|(worker, _)| worker == label);
}
