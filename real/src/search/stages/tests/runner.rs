//! The [`Runner`] of the tests. It runs an [`Application`] and logs each call that the search
//! makes. A test can make selected calls fail or run another program.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::Property;
use rowlock_model::call_stack::{Mention, StackFrame};
use rowlock_model::finding::FindingKind;
use rowlock_model::inspection::Trace;
use rowlock_model::observed::{Observed, ObservedInput};
use rowlock_oracle::Run;
use rowlock_scenarios::Case;

use super::application::{Application, FinalState, Operation};
use crate::activity::Errors;
use crate::halt::{Halt, Retry};
use crate::search::options::RecordedTest;
use crate::search::run::tests::case_of;
use crate::search::run::{
    DataFlow, Move, Prefix, Processes, Reach, RunPlan, RunRecord, Runner, SerialPlan, SerialRecord,
    Step,
};

/// The number of calls after which a search counts as endless.
const MAX_CALLS: usize = 1_000;

/// Something that a search has asked its runner to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Call {
    Serial,
    /// A serial run in which requests must have the results that they had in their test.
    Checked,
    Perturbed,
    Control(Processes),
    /// A concurrent run without a prescribed order, in which the processes alternate after every
    /// statement.
    Lockstep,
    /// A concurrent run that begins with a prescribed order, on the usual processes.
    Ordered,
    /// A run that tries a fix in the order of the original finding. Its prefix is
    /// [`Prefix::BeforeRewriting`].
    OriginalOrder,
    /// A run that is not traced, and in which no recorded behavior may be replayed in place of a
    /// program.
    WithoutReuse,
    Traced(Processes),
    Restart(Processes),
    Remedy,
}

/// A predicate that selects calls of the runner. Its argument is the log of all calls, which ends
/// with the current one.
pub(super) type Condition = Box<dyn Fn(&[Call]) -> bool>;

/// Selects every call of a kind.
pub(super) fn every(call: Call) -> Condition {
    Box::new(move |log| log.ends_with(&[call]))
}

/// Selects one call of a kind, counting from 1.
pub(super) fn nth(number: usize, call: Call) -> Condition {
    Box::new(move |log| log.ends_with(&[call]) && count(log, call) == number)
}

/// Selects the first call of a kind, and all calls that follow it.
pub(super) fn since(call: Call) -> Condition {
    Box::new(move |log| log.contains(&call))
}

/// Selects the calls of a kind that precede the first remedy.
pub(super) fn until_remedied(call: Call) -> Condition {
    Box::new(move |log| log.ends_with(&[call]) && !log.contains(&Call::Remedy))
}

pub(super) fn count(log: &[Call], call: Call) -> usize {
    log.iter().filter(|other| **other == call).count()
}

/// A function that changes the record of a concurrent run before the search gets it. Its second
/// argument is the log of calls so far.
pub(super) type Edit = fn(&mut RunRecord, &[Call]);

pub(super) struct ModelRunner {
    pub(super) case: Rc<Case>,
    /// The program of each process.
    pub(super) programs: Vec<Vec<Operation>>,
    pub(super) test: Option<RecordedTest>,
    pub(super) is_warm: bool,
    /// See [`Application::add_second_rows`].
    pub(super) has_second_rows: bool,
    /// The errors that every serial run reports.
    pub(super) serial_errors: Errors,
    pub(super) micros_per_call: i64,
    pub(super) edit: Edit,
    /// Selects the calls after which the time slice has ended.
    pub(super) yields: Condition,
    /// Selects the call during which the search is asked to stop, as by Ctrl-C or by its time
    /// limit.
    pub(super) interrupts: Condition,
    pub(super) is_interrupted: Rc<Cell<bool>>,
    halts: Vec<(Condition, Halt)>,
    substitutes: Vec<(Condition, Vec<Operation>)>,
    pub(super) log: Vec<Call>,
    pub(super) remedies: Vec<Retry>,
    /// For each serial run, the indexes of its processes in their order, and the indexes of those
    /// that had to repeat a result from a recorded test.
    pub(super) serial_orders: Vec<(Vec<usize>, Vec<usize>)>,
    /// The process of each step of each concurrent run, as in `0110`.
    pub(super) orders: Vec<String>,
    pub(super) final_states: BTreeSet<FinalState>,
}

impl ModelRunner {
    /// Creates a runner with a process for each program. Equal neighbors form a group.
    pub(super) fn new(programs: &[&[Operation]]) -> ModelRunner {
        let sizes = Vec::from_iter(programs.chunk_by(|a, b| a == b).map(<[_]>::len));
        ModelRunner {
            case: Rc::new(case_of(&sizes)),
            programs: programs.iter().map(|program| program.to_vec()).collect(),
            test: None,
            is_warm: false,
            has_second_rows: false,
            serial_errors: Errors::new(),
            micros_per_call: 1_000_000,
            edit: |_, _| {},
            yields: Box::new(|_| false),
            interrupts: Box::new(|_| false),
            is_interrupted: Rc::default(),
            halts: Vec::new(),
            substitutes: Vec::new(),
            log: Vec::new(),
            remedies: Vec::new(),
            serial_orders: Vec::new(),
            orders: Vec::new(),
            final_states: BTreeSet::new(),
        }
    }

    /// Makes the processes count as application servers that keep running between runs.
    pub(super) fn warm(mut self) -> Self {
        self.is_warm = true;
        self
    }

    /// Makes the case a race of a scan.
    pub(super) fn scanning(mut self, test: RecordedTest) -> Self {
        self.test = Some(test);
        self
    }

    /// Makes the selected calls fail.
    pub(super) fn halting(mut self, condition: Condition, halt: Halt) -> Self {
        self.halts.push((condition, halt));
        self
    }

    /// Makes all processes run another program in the selected calls.
    pub(super) fn substituting(mut self, condition: Condition, program: &[Operation]) -> Self {
        self.substitutes.push((condition, program.to_vec()));
        self
    }

    pub(super) fn case_mut(&mut self) -> &mut Case {
        Rc::make_mut(&mut self.case)
    }

    pub(super) fn count(&self, call: Call) -> usize {
        count(&self.log, call)
    }

    /// Returns the calls that have followed the first one of a kind.
    pub(super) fn calls_after(&self, call: Call) -> &[Call] {
        let first = self.log.iter().position(|other| *other == call);
        &self.log[first.expect("the call has been made") + 1..]
    }

    /// Logs a call, and returns the program that each process runs in it. Fails if the test has
    /// selected this call to fail.
    fn begin(&mut self, call: Call) -> Result<Vec<Vec<Operation>>, Halt> {
        self.log.push(call);
        assert!(self.log.len() < MAX_CALLS, "the search does not end");
        if (self.interrupts)(&self.log) {
            self.is_interrupted.set(true);
        }
        if let Some((_, halt)) = self.halts.iter().find(|(applies, _)| applies(&self.log)) {
            return Err(match halt {
                Halt::Error(error) => Halt::Error(error.clone()),
                Halt::Limit(reason) => Halt::Limit(reason.clone()),
                Halt::Retry(reason) => Halt::Retry(reason.clone()),
            });
        }
        let substitute = self
            .substitutes
            .iter()
            .find(|(applies, _)| applies(&self.log));
        Ok(match substitute {
            Some((_, program)) => vec![program.clone(); self.programs.len()],
            None => self.programs.clone(),
        })
    }

    fn micros(&self) -> i64 {
        1_767_261_600_000_000 + self.log.len() as i64 * self.micros_per_call
    }

    fn take_turns(&mut self, call: Call, plan: &SerialPlan<'_>) -> Result<SerialRecord, Halt> {
        let programs = self.begin(call)?;
        let order = Vec::from_iter(plan.order.iter().map(|turn| turn.process));
        let expected = plan.expected.iter().map(|turn| turn.process).collect();
        self.serial_orders.push((order.clone(), expected));
        let mut application = Application::new(&self.case, &programs, self.micros());
        if self.has_second_rows {
            application.add_second_rows();
        }
        if plan.is_perturbed {
            application.last_key += 1_000;
        }
        let mut record = SerialRecord {
            outcomes: vec![application.outcome()],
            errors: self.serial_errors.clone(),
            ..SerialRecord::default()
        };
        for process in order {
            while application.pending(process).is_some() {
                application.step(process);
            }
            let Some(status) = application.status(process) else {
                record.waiter = Some(process);
                break;
            };
            if status == 500 {
                let group = &self.case.processes[process].group;
                record
                    .failures
                    .push((Arc::clone(group), format!("{group} failed")));
            }
            record.outcomes.push(application.outcome());
        }
        Ok(record)
    }
}

/// Runs an application in the order of a plan, and returns a record with its steps. In a trial of a
/// fix, `Lock` and `Unlock` are treated as the statements that the fix has added.
fn follow(application: &mut Application<'_>, plan: &RunPlan<'_>) -> RunRecord {
    let mut prefix = plan.prefix.moves();
    let mut record = RunRecord::default();
    let mut current = application.enabled();
    record.path.is_lockstep = prefix.is_empty();
    record.path.start = current.clone();
    while let Some(default) = record.path.default_choice(&current)
        && !record.is_cut
    {
        let is_added = |process| {
            matches!(plan.prefix, Prefix::BeforeRewriting(_))
                && matches!(
                    application.pending(process),
                    Some(Operation::Lock | Operation::Unlock)
                )
        };
        let choice;
        (choice, prefix) = match prefix {
            [first, ..] if is_added(first.0) => (*first, prefix),
            [first, rest @ ..] if application.pending(first.0).is_some() => (*first, rest),
            _ => (default, &[][..]),
        };
        let first_event = application.events.len();
        let footprint = match choice.1 {
            Move::Crash(process) => application.crash(process),
            _ => application.step(choice.0),
        };
        let previous = std::mem::replace(&mut current, application.enabled());
        let mut enabled = Vec::from_iter(current.iter().cloned().enumerate());
        enabled.retain(|(process, now)| *process == choice.0 || *now != previous[*process]);
        record.path.steps.push(Step {
            choice,
            default,
            events: first_event..application.events.len(),
            footprint,
            // Every statement affects one row, and a wait shows in the enabled moves.
            signature: 0,
            may_vary: false,
            enabled,
        });
        let mut breaches = application.breaches.iter();
        record.is_cut = breaches.any(|breach| plan.options.stops_at(breach.finding.as_ref()));
    }
    record
}

/// Adds the call stacks and the data flow of a traced run to its record.
fn add_trace(record: &mut RunRecord, case: &Case, lines: &[u32]) {
    let frame = |line: &u32| StackFrame {
        path: "app.py".to_owned(),
        line: *line,
        function: None,
        excerpt: Vec::new(),
        orm: None,
        library: None,
        mention: Mention::default(),
    };
    record.stacks = lines
        .iter()
        .map(|line| vec![frame(line)])
        .enumerate()
        .collect();
    record.data_flow = Some(DataFlow {
        trace: Trace::default(),
        holdings: Vec::new(),
        observed: Observed {
            dialect: case.database,
            failed: None,
            window_start: None,
            property_input: ObservedInput::Steps(Vec::new()),
            tables: Vec::new(),
            accesses: Vec::new(),
            alone: BTreeMap::new(),
            reports: Vec::new(),
        },
    });
}

impl Runner for ModelRunner {
    fn run_serial(&mut self, plan: &SerialPlan<'_>) -> Result<SerialRecord, Halt> {
        let call = if plan.is_perturbed {
            Call::Perturbed
        } else if plan.expected.is_empty() {
            Call::Serial
        } else {
            Call::Checked
        };
        self.take_turns(call, plan)
    }

    fn run(&mut self, plan: &RunPlan<'_>) -> Result<RunRecord, Halt> {
        let programs = self.begin(match (plan.processes, plan.prefix) {
            (processes, _) if plan.is_traced => Call::Traced(processes),
            (Processes::Usual, Prefix::Exact([])) => Call::Lockstep,
            (Processes::Usual, Prefix::Exact(_) | Prefix::Saved(..)) => Call::Ordered,
            (Processes::Usual, Prefix::BeforeRewriting(_)) => Call::OriginalOrder,
            (Processes::Unrecorded, _) => Call::WithoutReuse,
            other => panic!("a search has no use for {other:?}"),
        })?;
        let mut application = Application::new(&self.case, &programs, self.micros());
        if self.has_second_rows {
            application.add_second_rows();
        }
        let mut record = follow(&mut application, plan);
        let statuses =
            Vec::from_iter((0..programs.len()).map(|process| application.status(process)));
        match plan.oracle {
            _ if record.is_cut => {}
            _ if statuses.contains(&None) => {
                application.add_breach(Property::Stuck, Some(FindingKind::Stuck))
            }
            Some(oracle) => {
                let accesses = oracle
                    .watches()
                    .next()
                    .map(|_| application.accesses.clone());
                record.outcome = Some((application.outcome(), accesses.unwrap_or_default()));
            }
            None if statuses.contains(&Some(500)) => application.add_breach(Property::Failed, None),
            None => {}
        }
        record.activity.may_have_contention = true;
        for (process, spec) in self.case.processes.iter().enumerate() {
            record.activity.active.insert(process);
            if statuses[process] == Some(200) {
                let title = Arc::clone(&spec.http_requests()[0].title);
                record.activity.accepted.insert((process, title));
            }
        }
        if plan.is_traced {
            add_trace(&mut record, &self.case, &application.lines);
        }
        let movers = record
            .path
            .steps
            .iter()
            .map(|step| step.choice.0.to_string());
        self.orders.push(movers.collect());
        self.final_states.insert(application.final_state(true));
        record.waits = application.waits;
        record.events = application.events;
        record.breaches = application.breaches;
        if plan.may_report(&record) {
            record.output = vec![("p".to_owned(), "its log".to_owned())];
        }
        (self.edit)(&mut record, &self.log);
        Ok(record)
    }

    fn remedy(&mut self, reason: Retry) -> Result<(), Halt> {
        self.remedies.push(reason);
        self.begin(Call::Remedy).map(drop)
    }

    fn recheck_reactions(&mut self) {}

    fn reach(&self, sql: &str) -> Option<Reach> {
        let mut operations = self.programs.iter().flatten();
        let sender = operations.find(|operation| operation.sql().as_deref() == Some(sql))?;
        Some(sender.reach())
    }

    fn is_warm(&self) -> bool {
        self.is_warm
    }

    fn check_time_slice(&self) -> Result<(), Halt> {
        if (self.yields)(&self.log) {
            return Err(Halt::Limit("other races are waiting".to_owned()));
        }
        Ok(())
    }

    fn restart(&mut self, processes: Processes) {
        self.log.push(Call::Restart(processes));
    }

    fn run_control(&mut self, plan: &SerialPlan<'_>, _: &Run) -> Result<Run, Halt> {
        self.take_turns(Call::Control(plan.processes), plan)?
            .into_outcome()
    }
}
