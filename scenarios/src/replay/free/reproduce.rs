//! Tries to reproduce a schedule whose order cannot be forced, by running its processes freely.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::Outcome;
use rowlock_model::client_action::ClientAction;
use rowlock_model::guarantee::Guarantee;
use rowlock_model::schedule::{Choice, Statement};

use super::FreeHarness;
use super::program::Client;
use super::recording::{Recording, postpone_waiters};
use super::round::{Cue, Round, RoundEnd, Timing};
use crate::monitor::{EventMonitor, MonitorResult};
use crate::replay::deadlines::PlannedSql;
use crate::replay::{ReplayError, ReplaySource};
use crate::scenario::{Case, Process, Step, StepAction, Test, When};
use crate::schedule::ScheduleFile;

/// The number of reproductions after which no more rounds are run.
const ENOUGH: u32 = 5;

/// The time after which no more rounds are started.
const TIME_LIMIT: Duration = Duration::from_secs(60);

/// The maximum delays that successive rounds use, in microseconds. The width of a race is unknown.
const MAX_DELAYS_MICROS: [u64; 5] = [1_000, 500, 2_000, 200, 5_000];

/// Writes are delayed in the first rounds of each period. The delays are part of the schema, so
/// the setup runs again when they change.
const DELAY_PERIOD: usize = 21;
const DELAYED_ROUNDS: usize = 18;

/// What counts as a reproduction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// The processes of the scenario violate the property.
    Property,
    /// Each statement of the schedule has the result that the schedule records.
    Outcomes,
}

/// The result of running the processes of a schedule freely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reproduction {
    /// The number of rounds that reproduced the schedule.
    pub reproduced: u32,
    /// The number of rounds that were run.
    pub rounds: u32,
    /// What counted as a reproduction.
    pub evidence: Evidence,
}

/// The condition that a round tests.
enum Goal {
    /// The query returns a row at some time.
    Never(Arc<str>),
    /// The query returns a row after all processes have finished.
    AtEnd(Arc<str>),
    Events(EventMonitor),
    /// The server aborts a statement to break a deadlock. Its choice of the victim depends on timing.
    Deadlock,
    Outcomes,
}

/// Runs the processes of a schedule freely for at most `max_rounds` rounds, each from the initial
/// state, and counts the rounds that reproduce it. Stops early after five reproductions or one
/// minute.
///
/// `case` is the case in which a schedule file was found, if it is available. Its processes run in
/// place of the recorded statements if its property can be evaluated from outside the server.
///
/// # Errors
/// Fails if the harness fails, or with [`ReplayError::CannotForce`] if the schedule uses a pooler.
pub fn reproduce(
    harness: &mut dyn FreeHarness,
    script: ReplaySource<'_>,
    case: Option<&Case>,
    max_rounds: u32,
) -> Result<Reproduction, ReplayError> {
    let (recording, setup, pooler, found_rows) = match script {
        ReplaySource::File(file) => {
            let setup = file.setup.as_deref();
            let recording = Recording::from_file(file);
            (recording, setup, file.pooler, file.found_rows)
        }
        ReplaySource::Pinned(case, pinned) => {
            let setup = case.setup.as_ref().map(|setup| &*setup.text);
            let recording = Recording::from_pinned(case, pinned);
            (recording, setup, case.pooler, case.found_rows)
        }
    };
    if pooler > 0 {
        let reason = "the server cannot be made to follow the saved order, and behind a pooler \
            Rowlock cannot try random orders instead";
        return Err(ReplayError::CannotForce(reason.to_owned()));
    }
    let setup: Vec<String> = setup.map(str::to_owned).into_iter().collect();
    let scripted = match (script, case) {
        (ReplaySource::File(file), Some(case)) => scripted(file, case),
        _ => None,
    };
    let sql = match case.filter(|_| scripted.is_some()) {
        Some(case) => PlannedSql::of_case(case, &[]),
        None => PlannedSql::of_schedule(script),
    };
    let keeps_schema = !changes_schema(script, case);
    let only_orders = |cue: &Cue| matches!(cue, Cue::Turn(_) | Cue::Await(..));
    let needs_cues = !recording.cues.iter().all(only_orders);
    let postponed = postpone_waiters(&recording.cues);
    let (clients, goal) = scripted.unwrap_or((recording.clients, Goal::Outcomes));
    let mut result = Reproduction {
        reproduced: 0,
        rounds: 0,
        evidence: match goal {
            Goal::Outcomes => Evidence::Outcomes,
            _ => Evidence::Property,
        },
    };
    let start = Instant::now();
    while result.rounds < max_rounds && result.reproduced < ENOUGH && start.elapsed() < TIME_LIMIT {
        let number = result.rounds as usize;
        let delays = |number| keeps_schema && number % DELAY_PERIOD < DELAYED_ROUNDS;
        let has_schema = keeps_schema && number > 0 && delays(number - 1) == delays(number);
        if !(has_schema && harness.restore_rows()) {
            harness.reset_free(&setup, delays(number))?;
            harness.plan_deadlines(&sql);
            if keeps_schema {
                harness.save_rows();
            }
        }
        if let Some(client) = harness.mysql_client() {
            client.count_found_rows(found_rows);
        }
        // Some rounds vary or ignore the schedule's order, because another order that leads to the
        // same result may be easier to hit.
        let cues: &[Cue] = match number % 4 {
            1 | 2 => &postponed,
            3 if !needs_cues => &[],
            _ => &recording.cues,
        };
        let timing = Timing {
            seed: number as u64,
            max_delay: Duration::from_micros(MAX_DELAYS_MICROS[number % MAX_DELAYS_MICROS.len()]),
        };
        let mut round = Round::open(harness, &clients, cues, timing)?;
        let is_reproduced = match &goal {
            Goal::Never(sql) => violates_invariant(&mut round, sql)?,
            Goal::AtEnd(sql) => round.run()? == RoundEnd::Finished && has_rows(&mut round, sql)?,
            Goal::Events(monitor) => violates_count(&mut round, monitor)?,
            Goal::Deadlock => {
                round.run()?;
                round.deadlock_victim().is_some()
            }
            Goal::Outcomes => has_recorded_outcomes(&mut round, script)?,
        };
        harness.close_all()?;
        result.rounds += 1;
        result.reproduced += u32::from(is_reproduced);
    }
    Ok(result)
}

/// Returns the processes of `case` and the property that `file` violates, or `None` if the recorded
/// statements must be used instead.
fn scripted(file: &ScheduleFile, case: &Case) -> Option<(Vec<Client>, Goal)> {
    let events = &file.schedule.events;
    let needs_control = |choice| matches!(choice, Choice::Advance(_) | Choice::Cancel(..));
    if !is_origin(case, file) || events.iter().any(|event| needs_control(event.choice)) {
        return None;
    }
    let goal = goal(file, case)?;
    let processes = case.processes.iter();
    let clients = processes.map(|process| Client::scripted(process, case.database));
    let mut clients: Vec<Client> = clients.collect::<Option<_>>()?;
    for event in events {
        if let (Choice::Step(process, _), Some(option @ ClientAction::Choose(_))) =
            (event.choice, event.action().cloned())
        {
            clients.get_mut(usize::from(process.0))?.plan_option(option);
        }
    }
    Some((clients, goal))
}

/// Returns the condition under which a round violates the property of `file`, if a client can
/// evaluate it.
fn goal(file: &ScheduleFile, case: &Case) -> Option<Goal> {
    let Some(property) = case.properties.iter().find(|p| p.name == file.property) else {
        return (*file.property == *Guarantee::NoDeadlock.name()).then_some(Goal::Deadlock);
    };
    Some(match (&property.test, property.when) {
        (_, When::Sometimes) => return None,
        (Test::Sql(sql), When::Never) => Goal::Never(sql.text.clone()),
        (Test::Sql(sql), When::AtEnd) => Goal::AtEnd(sql.text.clone()),
        // These depend on the exact order of events, which a client cannot observe.
        (Test::Event(test), _) if test.has_end || test.query.is_some() => return None,
        (Test::Event(_), _) => {
            let mut monitors = EventMonitor::for_case(case).into_iter();
            Goal::Events(monitors.find(|monitor| *monitor.name() == file.property)?)
        }
    })
}

/// Returns whether `case` has the setup, the processes and the statements of `file`. The scenario
/// may have been edited since the schedule was written.
fn is_origin(case: &Case, file: &ScheduleFile) -> bool {
    let labels = case.processes.iter().map(|process| &process.label);
    let is_known = |sent: &Statement| {
        let sends = |step: &Step| match &step.action {
            StepAction::Sql(bound) => bound.matches(&sent.sql),
            StepAction::Batch(text) => text.text == sent.sql,
            StepAction::Client(action) => sent.action() == Some(action),
            StepAction::Choose(_) => {
                matches!(sent.action(), Some(ClientAction::Choose(_)))
            }
            StepAction::Sleep(_) | StepAction::App(_) | StepAction::Close => false,
        };
        case.processes.iter().flat_map(Process::steps).any(sends)
    };
    let events = file.schedule.events.iter();
    let mut sent = events.filter_map(|event| event.statement.as_ref());
    case.setup.as_ref().map(|setup| &setup.text) == file.setup.as_ref()
        && labels.eq(file.processes.iter().map(|process| &process.label))
        && sent.all(|sent| &*sent.sql == "ROLLBACK" || is_known(sent))
}

fn statements(process: &Process) -> impl Iterator<Item = &str> {
    let steps = process.steps().iter();
    steps.filter_map(|step| match &step.action {
        StepAction::Sql(bound) => Some(&*bound.sql),
        StepAction::Batch(text) => Some(&*text.text),
        _ => None,
    })
}

/// Returns whether a process may change the schema, in which case delays cannot be attached to it.
fn changes_schema(script: ReplaySource<'_>, case: Option<&Case>) -> bool {
    let mut texts: Vec<&str> = match script {
        ReplaySource::File(file) => {
            let events = file.schedule.events.iter();
            let sent = events.filter_map(|event| Some(&*event.statement.as_ref()?.sql));
            sent.collect()
        }
        ReplaySource::Pinned(_, pinned) => pinned.processes.iter().flat_map(statements).collect(),
    };
    texts.extend(case.iter().flat_map(|c| &c.processes).flat_map(statements));
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    let mut words = texts.iter().flat_map(|text| text.split(is_separator));
    words.any(|word| {
        let mut commands = ["CREATE", "ALTER", "DROP", "RENAME"].iter();
        commands.any(|command| word.eq_ignore_ascii_case(command))
    })
}

fn has_rows(round: &mut Round<'_>, sql: &str) -> Result<bool, ReplayError> {
    let result = round.harness.query(sql)?;
    Ok(result.is_ok_and(|result| !result.rows.is_empty()))
}

fn violates_invariant(round: &mut Round<'_>, sql: &str) -> Result<bool, ReplayError> {
    loop {
        let end = round.advance()?;
        // The violation is at the end of the schedule, and an earlier query would only add a delay.
        if !round.is_guided() && has_rows(round, sql)? {
            return Ok(true);
        }
        if end.is_some() {
            return Ok(false);
        }
    }
}

fn violates_count(round: &mut Round<'_>, monitor: &EventMonitor) -> Result<bool, ReplayError> {
    let is_violated = |result| matches!(result, MonitorResult::Violated(_));
    let mut state = monitor.start();
    loop {
        let end = round.advance()?;
        for (process, event) in round.events.drain(..) {
            if event.property == monitor.property()
                && is_violated(monitor.observe(&mut state, process, &event, None))
            {
                return Ok(true);
            }
        }
        if let Some(end) = end {
            return Ok(end == RoundEnd::Finished && is_violated(monitor.at_end(&state)));
        }
    }
}

fn has_recorded_outcomes(
    round: &mut Round<'_>,
    script: ReplaySource<'_>,
) -> Result<bool, ReplayError> {
    if let ReplaySource::File(file) = script {
        round.set_server_ids(&file.server_ids);
    }
    match round.run()? {
        RoundEnd::Finished => {}
        RoundEnd::Stalled if round.is_blocked_as_recorded() => {}
        RoundEnd::Stalled | RoundEnd::Abandoned => return Ok(false),
    }
    match script {
        ReplaySource::File(file) => match &file.check {
            Some(sql) => has_rows(round, sql),
            None => Ok(true),
        },
        ReplaySource::Pinned(_, pinned) => {
            for query in &pinned.finals {
                let actual = Outcome::from_result(&round.harness.query(&query.sql.text)?);
                if !query.rows.accepts(&actual) {
                    return Ok(false);
                }
            }
            Ok(true)
        }
    }
}
