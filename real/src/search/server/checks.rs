//! Evaluates the properties of a case during a run.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::fault::NO_JOB_IS_LOST;
use rowlock_model::finding::{Finding, FindingKind};
use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::redact;
use rowlock_model::{ErrorClass, Guarantee, Property, QueryResult, Row, Value};
use rowlock_oracle::{Access, Oracle, Run};
use rowlock_scenarios::Case;
use rowlock_scenarios::monitor::{EventMonitor, EventState, MonitorResult};
use rowlock_scenarios::report::Report;
use rowlock_scenarios::scenario::{Test, When};
use rowlock_testbed::ViolatedQuery;

use super::commits::CommitLog;
use super::outcome::Start;
use super::stalls::Stalls;
use crate::halt::Halt;
use crate::proxy::execution::{Execution, Observation};
use crate::search::run::Breach;

/// The built-in checks that can be evaluated from outside the server.
pub(crate) const OBSERVABLE: [Guarantee; 3] =
    [Guarantee::NoDeadlock, Guarantee::NoLeak, Guarantee::NoRace];

/// The events or rows on which the violation of a property rests.
#[derive(Clone, Debug, Default)]
pub(crate) struct Grounds {
    /// The indexes of the events that the property has counted for the job at fault, in ascending order. They begin
    /// with the event that has added the job, if there is one.
    pub(crate) counted: Vec<usize>,
    /// The query of the property, if it has one.
    pub(crate) query: Option<ViolatedQuery>,
}

/// An event of the run that has changed the state of a monitor.
struct Count {
    event: usize,
    monitor: usize,
    /// The `per` value for which it was counted, such as the number of a job, or null.
    value: Value,
}

/// Evaluates the user's properties and the built-in checks during one run.
pub(crate) struct Checks<'a> {
    case: &'a Case,
    /// The only property to check, or `None` for all that the case has.
    only: Option<&'a Property>,
    oracle: Option<&'a Oracle>,
    /// The tables and the time at the start of the run. They are recorded only if the outcome is
    /// going to be compared with the serial runs in `oracle`.
    start: Option<Start>,
    /// The index of the first process whose failure has been reported as a violation.
    pub(crate) failed: Option<usize>,
    /// Whether the search has injected a fault into the run. A search has only one job, so that excuses
    /// any later repetition under the contract of a job queue.
    pub(crate) has_fault: bool,
    /// Whether violations are ignored, because the run has had a delay that is not allowed.
    pub(crate) is_suspended: bool,
    /// Whether a fault or a [stall](Stalls) has excused a repetition.
    pub(crate) has_repetition: bool,
    /// The latest such repetition, with the number of its job.
    pub(crate) repetition: Option<(u32, Breach)>,
    /// The number of the latest job that has been reported as handled for the first time.
    pub(crate) handled_job: Option<u32>,
    /// The names of the properties that have counted an event, since the caller last cleared this list.
    pub(crate) counted: Vec<String>,
    /// Whether a job is [exempt](Self::exempt_job).
    has_exempt_job: bool,
    /// Whether programs on SQLite may still create the tables of a query when the end conditions are checked.
    pub(crate) awaits_tables: bool,
    /// The grounds of the latest violation of each property, by its name.
    grounds: BTreeMap<Arc<str>, Grounds>,
    monitors: Vec<(EventMonitor, EventState)>,
    counts: Vec<Count>,
    breach: Option<Breach>,
    /// For each property by name, the error of its query if that has failed every time so far, or
    /// `None` once the query has succeeded. A program on SQLite usually creates its tables itself,
    /// so an early failure is expected. It is reported only if the query has still not succeeded
    /// when the run ends.
    invalid: BTreeMap<String, Option<Halt>>,
}

impl<'a> Checks<'a> {
    /// Starts the checks of a run whose processes have not started yet.
    pub(crate) fn new(
        case: &'a Case,
        only: Option<&'a Property>,
        oracle: Option<&'a Oracle>,
        run: &mut Execution<'_>,
    ) -> Result<Checks<'a>, Halt> {
        let start = oracle.map(|_| run.record_outcome()).transpose()?;
        if let (Some(oracle), Some(log)) = (oracle, run.listeners.get_mut::<CommitLog>()) {
            log.watched.extend(oracle.watches().cloned());
        }
        let monitors = EventMonitor::for_case(case).into_iter();
        Ok(Checks {
            case,
            only,
            oracle,
            start,
            failed: None,
            has_fault: false,
            is_suspended: false,
            has_repetition: false,
            repetition: None,
            handled_job: None,
            counted: Vec::new(),
            has_exempt_job: false,
            grounds: BTreeMap::new(),
            counts: Vec::new(),
            awaits_tables: false,
            monitors: monitors.map(|m| (m.clone(), m.start())).collect(),
            breach: None,
            invalid: BTreeMap::new(),
        })
    }

    fn is_checked(&self, property: &Property) -> bool {
        match (self.only, property.guarantee()) {
            (Some(only), _) => only == property,
            (None, Some(guarantee)) => self.case.guarantees.contains(&guarantee),
            (None, None) => true,
        }
    }

    fn report(&mut self, property: Property, detail: String) {
        if self.breach.is_some() || self.is_suspended || !self.is_checked(&property) {
            return;
        }
        let kind = match property {
            Property::Stuck => Some(FindingKind::Stuck),
            Property::Guarantee(Guarantee::NoLeak) => Some(FindingKind::Leak),
            _ => None,
        };
        self.breach = Some(Breach {
            property,
            detail,
            finding: kind.map(Finding::of),
        });
    }

    /// Returns the grounds of the latest violation of `property`. There are none for a built-in check.
    pub(crate) fn grounds(&self, property: &Property) -> Grounds {
        let mut all = self.grounds.iter();
        let found = all.find(|(name, _)| property.is_stated_as(name));
        found.map(|(_, it)| it.clone()).unwrap_or_default()
    }

    /// Records that the property of a monitor is violated by its events for the `per` value `value`.
    fn blame_counts(&mut self, monitor: usize, value: &Value) {
        let counts = self.counts.iter();
        let counts = counts.filter(|it| it.monitor == monitor && it.value == *value);
        let grounds = Grounds {
            counted: counts.map(|it| it.event).collect(),
            query: None,
        };
        let name = Arc::clone(self.monitors[monitor].0.name());
        self.grounds.insert(name, grounds);
    }

    fn report_monitor(&mut self, run: &mut Execution<'_>, at: usize, result: MonitorResult) {
        let name = self.monitors[at].0.name().to_string();
        match result {
            MonitorResult::Ok => {}
            MonitorResult::Happened => drop(run.activity.occurred.insert(name)),
            MonitorResult::Violated(detail) => self.report(Property::Stated(name.into()), detail),
        }
    }

    /// Checks the properties against the current rows and against the events since the last call,
    /// such as a deadlock or the failure of a process. Returns the violation, if there is one.
    pub(crate) fn after_step(&mut self, run: &mut Execution<'_>) -> Result<Option<Breach>, Halt> {
        self.run_queries(run, |when| when != When::AtEnd)?;
        self.check_events(run)
    }

    /// Like [`after_step`](Self::after_step), but only against the current rows.
    pub(crate) fn check_rows(&mut self, run: &mut Execution<'_>) -> Result<Option<Breach>, Halt> {
        self.run_queries(run, |when| when != When::AtEnd)?;
        Ok(self.breach.take())
    }

    /// Like [`after_step`](Self::after_step), but only against the events since the last call.
    pub(crate) fn check_events(&mut self, run: &mut Execution<'_>) -> Result<Option<Breach>, Halt> {
        for observation in std::mem::take(&mut run.observations) {
            match observation {
                Observation::Emitted(process, event) => {
                    let mut monitors = self.monitors.iter();
                    let Some(at) = monitors.position(|(m, _)| m.property() == event.property)
                    else {
                        continue;
                    };
                    run.activity.exercised.insert(event.property);
                    run.trace_event(process, event.property, event.per.clone());
                    let monitor = self.monitors[at].0.clone();
                    let rows = match &event.sql {
                        Some(sql) => Some(self.query(run, monitor.name(), sql, &event.args)?.rows),
                        None => None,
                    };
                    let state = &mut self.monitors[at].1;
                    let before = state.clone();
                    let result = monitor.observe(state, process, &event, rows.as_deref());
                    let has_changed = *state != before;
                    let is_violated = matches!(result, MonitorResult::Violated(_));
                    let value = event.per.clone().unwrap_or(Value::Null);
                    if has_changed || is_violated {
                        self.counts.push(Count {
                            event: run.events.len().saturating_sub(1),
                            monitor: at,
                            value: value.clone(),
                        });
                    }
                    if is_violated {
                        self.blame_counts(at, &value);
                    }
                    match (monitor.excusable_job(&event), &result) {
                        (Some(job), MonitorResult::Violated(detail)) => {
                            let property = Property::Stated(Arc::clone(monitor.name()));
                            self.repetition = Some((
                                job,
                                Breach {
                                    property,
                                    detail: detail.clone(),
                                    finding: None,
                                },
                            ));
                        }
                        (job, _) if has_changed => {
                            self.handled_job = job.or(self.handled_job);
                            self.counted.push(monitor.name().to_string());
                        }
                        _ => {}
                    }
                    let is_job = monitor.excusable_job(&event).is_some();
                    let stalls = run.listeners.get_mut::<Stalls>().filter(|_| is_job);
                    // A stall is a delay, but nothing can expire unless a program reads the clock.
                    let is_delayed = stalls.is_some_and(|stalls| stalls.add_report(process))
                        && run.activity.has_read_clock
                        && run.policy.wakeups.is_some();
                    if is_job && (self.has_fault || is_delayed) {
                        self.has_repetition |= result != MonitorResult::Ok;
                    } else {
                        self.report_monitor(run, at, result);
                    }
                }
                Observation::Ended(process) => {
                    for (monitor, state) in &mut self.monitors {
                        monitor.leave(state, process);
                    }
                }
                // The outcome will be compared with the serial runs at the end, and that comparison
                // decides whether the failure is a violation.
                Observation::Failed(..) if self.start.is_some() => {}
                Observation::Failed(process, reason) => {
                    let label = &run.members[process].label;
                    self.failed.get_or_insert(process);
                    self.report(Property::Failed, format!("{label}: {reason}"));
                }
                Observation::Deadlock(victim) => {
                    let detail = format!("the statement of {victim} was aborted by a deadlock");
                    self.report(Guarantee::NoDeadlock.into(), detail);
                }
                Observation::Leak(process, detail) => {
                    if !self.would_hide_failure(run, process)? {
                        self.report(Guarantee::NoLeak.into(), detail);
                    }
                }
                Observation::PossibleLeak(process) => {
                    if self.is_checked(&Guarantee::NoLeak.into())
                        && !self.would_hide_failure(run, process)?
                    {
                        run.histories.leave_out(Leftover::possible_leak());
                    }
                }
                // While a counterexample is confirmed, invalid SQL is reported as a difference from
                // the simulator instead of as an error.
                Observation::InvalidSql(..) if self.only.is_some() => {}
                Observation::InvalidSql(process, error, message) => {
                    let member = &run.members[process];
                    let is_expected = |o: &Oracle| o.blames_schema_change(&member.group, &error);
                    // Invalid SQL is left to the comparison with the serial runs if a migration may
                    // have caused it. That comparison accepts any answer after an injected fault,
                    // so it would hide the error of such a process.
                    if member.is_excused || !self.oracle.is_some_and(is_expected) {
                        return Err(Halt::invalid(message));
                    }
                }
            }
        }
        Ok(self.breach.take())
    }

    /// Returns whether reporting a leak of `process` would hide its failure. See [`Oracle::accepts_exit`].
    fn would_hide_failure(&self, run: &mut Execution<'_>, process: usize) -> Result<bool, Halt> {
        let member = &run.members[process];
        let has_failed = member.exit.iter().any(|exit| exit.failure().is_some());
        // A confirmation looks only for its own property, so it can hide no other.
        if !has_failed || member.may_fail || self.only.is_some() {
            return Ok(false);
        }
        let answers = run.answers(process)?;
        let group = &run.members[process].group;
        let judged = self.oracle.zip(answers.last());
        Ok(!judged.is_some_and(|(oracle, exit)| oracle.accepts_exit(group, exit)))
    }

    /// Checks the state in which every process has ended.
    pub(crate) fn at_end(&mut self, run: &mut Execution<'_>) -> Result<Option<Breach>, Halt> {
        self.run_queries(run, |when| when == When::AtEnd)?;
        if !self.awaits_tables
            && let Some(error) = self.invalid.values_mut().find_map(Option::take)
        {
            return Err(error);
        }
        for at in 0..self.monitors.len() {
            let (monitor, state) = &self.monitors[at];
            if !self.has_exempt_job || &**monitor.name() == NO_JOB_IS_LOST {
                let result = monitor.at_end(state);
                if result != MonitorResult::Ok {
                    let value = monitor.out_of_bounds(state).map(|(value, _)| value.clone());
                    self.blame_counts(at, &value.unwrap_or(Value::Null));
                }
                self.report_monitor(run, at, result);
            }
        }
        if run.pooler_holds_lock()? {
            let detail = "all processes have finished, but a server connection of the pooler still \
                          holds an advisory lock";
            self.report(Guarantee::NoLeak.into(), detail.to_owned());
        }
        Ok(self.breach.take())
    }

    /// Records that the event with the index `event` begins to add the job with this number.
    pub(crate) fn expect_job(&mut self, job: u32, event: usize) {
        let job = job.to_string();
        for (at, (monitor, state)) in self.monitors.iter_mut().enumerate() {
            monitor.expect_job(state, &job);
            self.counts
                .extend(monitor.value_of_job(&job).map(|value| Count {
                    event,
                    monitor: at,
                    value,
                }));
        }
    }

    /// Lets the property `no job is lost`, and no other, count the event `line` as if `process` had reported it. The other
    /// properties of events are then no longer checked at the end, because they would miss that event.
    pub(crate) fn exempt_job(
        &mut self,
        run: &Execution<'_>,
        process: usize,
        line: &Arc<str>,
    ) -> Result<(), Halt> {
        self.has_exempt_job = true;
        let events = run.members[process].events_of(&Report::Line(Arc::clone(line)))?;
        for (monitor, state) in self
            .monitors
            .iter_mut()
            .filter(|(it, _)| &**it.name() == NO_JOB_IS_LOST)
        {
            for event in events
                .iter()
                .filter(|event| event.property == monitor.property())
            {
                monitor.observe(state, process, event, None);
            }
        }
        Ok(())
    }

    /// Returns the outcome of a run that has ended and its logged accesses, for the comparison with
    /// the serial runs. Returns `None` if there are no serial runs to compare with.
    pub(crate) fn outcome(
        &self,
        run: &mut Execution<'_>,
    ) -> Result<Option<(Run, Vec<Access>)>, Halt> {
        let Some(start) = &self.start else {
            return Ok(None);
        };
        let outcome = run.outcome(self.case, start, |_| true)?;
        let accesses = run.commits().map(|log| log.accesses.clone());
        Ok(Some((outcome, accesses.unwrap_or_default())))
    }

    /// Checks a state in which nothing can proceed, and describes the statements that are blocked.
    pub(crate) fn when_stuck(&mut self, run: &mut Execution<'_>) -> Option<Breach> {
        let mut waits = Vec::new();
        for at in 0..run.connections.len() {
            if run.connections[at].is_busy() {
                waits.push(match run.blocker_labels(at).join(", ") {
                    blockers if blockers.is_empty() => format!("{} waits", run.label(at)),
                    blockers => format!("{} waits for {blockers}", run.label(at)),
                });
            }
        }
        if !waits.is_empty() {
            self.report(Property::Stuck, waits.join("; "));
        }
        self.breach.take()
    }

    fn run_queries(
        &mut self,
        run: &mut Execution<'_>,
        is_due: fn(When) -> bool,
    ) -> Result<(), Halt> {
        for property in &self.case.properties {
            let name = &*property.name;
            let stated = Property::Stated(Arc::clone(&property.name));
            if let Test::Sql(sql) = &property.test
                && is_due(property.when)
                && self.is_checked(&stated)
                && !run.activity.occurred.contains(name)
            {
                match (self.query(run, name, &sql.text, &[])?, property.when) {
                    (result, _) if result.rows.is_empty() => {}
                    (_, When::Sometimes) => drop(run.activity.occurred.insert(name.to_owned())),
                    (result, when) => {
                        self.report(stated, describe_rows(&result.rows));
                        let query = ViolatedQuery {
                            sql: Arc::clone(&sql.text),
                            is_end_condition: when == When::AtEnd,
                            result,
                        };
                        let grounds = self.grounds.entry(Arc::clone(&property.name));
                        grounds.or_default().query = Some(query);
                    }
                }
            }
        }
        Ok(())
    }

    fn query(
        &mut self,
        run: &mut Execution<'_>,
        property: &str,
        sql: &str,
        args: &[Value],
    ) -> Result<QueryResult, Halt> {
        let context = || format!("the query of property `{property}`");
        match run.observe(sql, args) {
            Ok(result) => {
                redact::remember(|secrets| secrets.add_result(&result));
                self.invalid.insert(property.to_owned(), None);
                Ok(result)
            }
            Err(error) if matches!(&*error.code, "55P03" | "1205") => {
                let gap = format!(
                    "the property `{property}` was not checked at some points of a run, \
                     because a table lock blocked its query"
                );
                run.activity.add_gap(LeftoverKind::Uncontrolled, &gap);
                Ok(QueryResult::default())
            }
            Err(error) if matches!(&*error.code, "25006" | "1792") => Err(Halt::invalid(format!(
                "{} must only read, but it calls a function that writes or locks rows: {error}",
                context()
            ))),
            Err(error) if error.class == ErrorClass::ConnectionLost => {
                Err(Halt::server(&context())(error))
            }
            Err(error) => {
                let invalid = Halt::invalid(format!("{}: {error}", context()));
                // `EXPLAIN` fails too if a table is missing, but not if the error comes from a row.
                let may_lack_table =
                    run.file.is_some() && run.observe(&format!("EXPLAIN {sql}"), args).is_err();
                if !may_lack_table || matches!(self.invalid.get(property), Some(None)) {
                    return Err(invalid);
                }
                self.invalid.insert(property.to_owned(), Some(invalid));
                Ok(QueryResult::default())
            }
        }
    }
}

fn describe_rows(rows: &[Row]) -> String {
    const MAX_ROWS_SHOWN: usize = 5;
    let plural = if rows.len() == 1 { "" } else { "s" };
    let mut text = format!("its query returned {} row{plural}:", rows.len());
    for row in rows.iter().take(MAX_ROWS_SHOWN) {
        let values: Vec<String> = row.iter().map(Value::to_string).collect();
        text += &format!(" ({})", values.join(", "));
    }
    if rows.len() > MAX_ROWS_SHOWN {
        text += " ...";
    }
    text
}
