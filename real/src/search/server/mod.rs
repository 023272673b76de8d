//! The [`Runner`] that runs real processes on a real server, through the [proxy](crate::proxy).

mod accesses;
pub(crate) mod checks;
pub(crate) mod commits;
mod concurrent;
pub(crate) mod coverage;
mod lazy;
mod outcome;
pub(super) mod polling;
pub(super) mod probe;
mod serial;
mod sqlite;
pub(crate) mod stale_functions;
mod stalls;
mod start;
mod tracer;
mod warm;

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use rowlock_model::leftover::Leftover;
use rowlock_oracle::Run;
use rowlock_program::seed;
use rowlock_program::sqlite::{StopLevel, StopRules};
use rowlock_scenarios::Case;

pub use self::accesses::ClaimRace;
pub(crate) use self::accesses::find_claim_race;
use self::checks::Checks;
use self::coverage::{InitialState, WriteLog};
use self::lazy::InitialRows;
use super::memory::MemoryWatch;
use super::options::RecordedTest;
use super::run::{
    Processes, Reach, RunPlan, RunRecord, Runner, SerialPlan, SerialRecord, distinct_orders,
    optional,
};
use crate::halt::{Discarded, Halt, Interrupt, Retry, check_interrupt};
use crate::proxy::database::Database;
use crate::proxy::driver::{AGREEMENT_INTERVAL, Histories, Reuse};
use crate::proxy::execution::{Execution, Policy};
use crate::proxy::warm::Pair;

/// The number of different durations that the virtual clock gives to a step in the serial runs of
/// programs on SQLite. Varying the duration reveals which stored values are measured times. The
/// longest is this many times the shortest, so the number is small to keep leases from expiring.
const STEP_TIMES: u32 = 7;

/// A hook that is called at the end of each concurrent run, while its sessions are still open. It
/// may change the record of the run.
type Inspect = Rc<dyn Fn(&mut Execution<'_>, &mut RunRecord) -> Result<(), Halt>>;

pub(crate) struct ServerRunner<'a> {
    pub(crate) database: &'a mut Database,
    pub(crate) case: &'a Case,
    test: Option<&'a RecordedTest>,
    pub(super) policy: Policy,
    pub(crate) interrupt: Interrupt<'a>,
    /// Looks for state that application servers keep in memory between runs. It is present only if
    /// the processes are servers that a scan starts with a command.
    pub(super) watch: Option<MemoryWatch<'a>>,
    pub(super) inspect: Option<Inspect>,
    rows: InitialRows,
    histories: Histories,
    /// The labels of the programs that have been told that they are idle in some run.
    pub(super) told_idle: BTreeSet<Arc<str>>,
    /// The SQL of all concurrent runs since a worker was first told that it is idle. It is used to
    /// check that the worker has not exited too early.
    pub(super) statements: BTreeSet<Arc<str>>,
    /// The reason and the steps of the latest run, if that run could not be followed to its end.
    pub(super) stop: Option<Leftover>,
    /// The largest number of steps in a concurrent run.
    longest_run: usize,
    /// Whether an earlier run, or the recorded test, may have changed the data. Once it is set,
    /// later runs skip the queries that compare the data before and after them.
    may_have_written: bool,
    /// The number of serial runs since the search has last started over.
    serial_runs: u64,
    /// The catalog, and the initial results of the properties' queries. They are read in the first
    /// concurrent run, if the case has such a query.
    initial_state: Option<InitialState>,
}

impl<'a> ServerRunner<'a> {
    pub(crate) fn new(
        database: &'a mut Database,
        case: &'a Case,
        test: Option<&'a RecordedTest>,
        policy: Policy,
        interrupt: Interrupt<'a>,
    ) -> ServerRunner<'a> {
        let is_pair_new = !database.servers.get_mut().pair(false).is_running();
        let watch = test.and_then(|test| test.command.as_ref()).map(|command| {
            let profile = command.profile.borrow().clone();
            MemoryWatch::new(case, &command.recordings, profile, is_pair_new)
        });
        let mut runner = ServerRunner {
            database,
            case,
            test,
            policy,
            interrupt,
            watch,
            inspect: None,
            rows: InitialRows::default(),
            histories: Histories::default(),
            told_idle: BTreeSet::new(),
            statements: BTreeSet::new(),
            stop: None,
            longest_run: 0,
            may_have_written: false,
            serial_runs: 0,
            initial_state: None,
        };
        runner.start_over();
        runner
    }

    /// Forgets the earlier runs, and adds to the initial rows the tables that were left empty but
    /// have turned out to be needed.
    fn start_over(&mut self) {
        self.histories = Histories::default();
        self.serial_runs = 0;
        self.initial_state = None;
        self.watch.iter_mut().for_each(MemoryWatch::forget_runs);
        if let Some(test) = self.test {
            self.rows = InitialRows::new(&test.rows, &test.lazy_tables);
            self.may_have_written = test.known_turns.iter().any(|turn| turn.writes);
        }
    }

    fn pair(&mut self, processes: Processes) -> &mut Pair {
        let servers = self.database.servers.get_mut();
        servers.pair(processes == Processes::Logging)
    }

    pub(super) fn serial_policy(&self) -> Policy {
        Policy {
            is_serial: true,
            stop_rules: StopRules {
                level: StopLevel::Transactions,
                has_test_refusals: false,
                ..self.policy.stop_rules
            },
            ..self.policy.clone()
        }
    }

    /// Resets the database, creates a run, and passes it to `work`. If the application servers keep
    /// running between runs, `work` also gets the watch that looks for state in their memory.
    pub(super) fn execute<T>(
        &mut self,
        mut policy: Policy,
        processes: Processes,
        interrupt: Interrupt<'_>,
        work: impl FnOnce(&mut Execution<'_>, Option<&mut MemoryWatch<'a>>) -> Result<T, Halt>,
    ) -> Result<T, Halt> {
        policy.startup = self.prepare_servers(processes)?;
        policy.logs_stacks = processes == Processes::Logging;
        let mut unused = Histories::default();
        unused.reuse = Reuse::Never;
        let histories = match processes {
            Processes::Usual => &mut self.histories,
            _ => &mut unused,
        };
        let watch = self.watch.as_mut().filter(|watch| watch.is_warm());
        let stop = &mut self.stop;
        *stop = None;
        let work = |run: &mut Execution<'_>| {
            let result = work(run, watch);
            // The steps of a run do not explain a limit of the whole check, such as its budget.
            if let Err(Halt::Limit(reason)) = &result
                && check_interrupt(interrupt).is_ok()
            {
                let heading = "Rowlock stopped following the run after these steps";
                *stop = Some(Leftover::stop(reason).with_run(heading, &run.events));
            }
            result
        };
        self.database
            .execute(self.case, &self.rows, policy, histories, interrupt, work)
    }
}

impl Execution<'_> {
    /// Checks that a serial or concurrent run which has ended was consistent with the shortcuts of
    /// the search, and fails with a [`Retry`] if not. One shortcut is to pass on messages that only
    /// parse a statement without varying their order. The other is to keep application servers
    /// running between runs.
    fn check_assumptions(
        &self,
        case: &Case,
        watch: Option<&mut MemoryWatch<'_>>,
    ) -> Result<(), Halt> {
        // Parsing takes a weak table lock and reads the schema, so its order matters once a
        // statement locks a table or changes the schema.
        if self.has_locked_table && self.policy.unscheduled.parses && case.has_programs() {
            return Err(Halt::Retry(Retry::LockedTable));
        }
        Ok(watch.map_or(Ok(()), |watch| self.watch_run(watch))?)
    }
}

impl Runner for ServerRunner<'_> {
    fn run_serial(&mut self, plan: &SerialPlan<'_>) -> Result<SerialRecord, Halt> {
        let case = self.case;
        let mut policy = self.serial_policy();
        // Give each serial run other seeds and step durations. Comparing the runs then shows which
        // values are random numbers or measured times.
        for number in &mut policy.seeds {
            *number = seed::in_later_check(*number, self.serial_runs);
        }
        self.serial_runs += 1;
        policy.stop_rules.step_time *= 1 + self.serial_runs as u32 % STEP_TIMES;
        // Only a scan records the behavior of the programs in serial runs. It replays a recording
        // after seeing it once, so its first concurrent run can use these.
        let processes = self.test.map_or(Processes::Unrecorded, |_| plan.processes);
        self.histories.reuse = Reuse::Never;
        self.execute(policy, processes, self.interrupt, |run, watch| {
            run.run_serial(case, plan, watch)
        })
    }

    fn run(&mut self, plan: &RunPlan<'_>) -> Result<RunRecord, Halt> {
        let case = self.case;
        if case.has_programs_on_sqlite() && self.serial_runs == 0 {
            // This run shows which file the programs open, and in which journal mode they leave it.
            optional(self.run_serial(&SerialPlan::new(
                &distinct_orders(case)[0],
                Processes::Usual,
            )))?;
        }
        let interrupt = plan.options.interrupt;
        let longest_run = self.longest_run;
        let may_have_written = self.may_have_written;
        let mut policy = self.policy.clone();
        let inspect = self.inspect.clone();
        let mut initial_state = self.initial_state.take();
        self.histories.reuse = self.test.map_or(Reuse::Agreed, |_| Reuse::Always);
        std::thread::sleep(self.histories.begin_run());
        let result = self.execute(policy.clone(), plan.processes, interrupt, |run, watch| {
            if let Some(analysis) = run.database.analysis().filter(|_| plan.is_traced) {
                run.start_tracing(analysis, case.database);
            }
            initial_state = initial_state
                .take()
                .or_else(|| InitialState::read(run, case));
            if initial_state.is_some() {
                run.listeners.attach(WriteLog::default());
            }
            let mut checks = Checks::new(case, None, plan.oracle, run)?;
            // A function or a trigger can write although no reply says so.
            let version = (!may_have_written).then(|| run.data_version()).flatten();
            let record = concurrent::follow(run, &mut checks, plan, longest_run);
            if policy.learn_timeouts(run) {
                return Err(Halt::Retry(Retry::ReorderedDeadlines));
            }
            let mut record = record?;
            record.has_repetition = checks.has_repetition;
            run.check_assumptions(case, watch)?;
            if !run.activity.may_have_written {
                run.activity.may_have_written = version.is_none() || version != run.data_version();
            }
            if let Some(initial_state) = &initial_state {
                run.activity.queries = initial_state.coverage(run, case);
            }
            if plan.may_report(&record) {
                // Check that the database server is still alive. Losing it makes the programs fail
                // too, which must not be reported as a violation.
                run.query("SELECT 1")?;
                // Collecting the output and the stacks may start the programs again. Skip that
                // while a fix is tried, since those runs are never shown.
                if policy.rewriter.is_none() {
                    record.output = run.outputs()?;
                    record.stacks = run.stacks();
                }
            }
            let breach = record.breaches.last();
            let tracer = run.finish_tracing(case, breach.map(|b| &b.property), checks.failed);
            concurrent::complete(run, &mut record);
            if let Some(inspect) = inspect {
                inspect(run, &mut record)?;
            }
            Ok((record, tracer))
        });
        self.policy = policy;
        self.initial_state = initial_state;
        let (mut record, tracer) = result?;
        if let Some(tracer) = tracer
            && self.database.restore(case, interrupt).is_ok()
        {
            record.data_flow = tracer.conclude(self.database, &record.events, interrupt);
        }
        self.histories.exhausted.clear();
        self.longest_run = longest_run.max(record.path.steps.len());
        self.may_have_written = record.activity.may_have_written;
        self.told_idle.append(&mut self.histories.told_idle);
        if !self.told_idle.is_empty() {
            let sent = record.events.iter().flat_map(|event| &event.statement);
            self.statements.extend(sent.map(|sent| sent.text()));
        }
        Ok(record)
    }

    fn remedy(&mut self, reason: Retry) -> Result<(), Halt> {
        if reason.discards() == Discarded::Everything {
            self.start_over();
        }
        match reason {
            Retry::ExhaustedReactions(label) => drop(self.histories.exhausted.insert(label)),
            Retry::LockedTable => self.policy.unscheduled.parses = false,
            Retry::RefusedLock(level) => self.policy.stop_rules.level = level,
            Retry::Memory(symptom) => {
                self.treat(symptom);
                self.check_time_slice()?;
            }
            // The code that has noticed one of these has removed its cause, as by marking a table
            // as needed.
            Retry::WarmUp
            | Retry::VaryingReaction
            | Retry::ReorderedDeadlines
            | Retry::ChangedOracle
            | Retry::ChangedFile
            | Retry::MissingTable => {}
        }
        Ok(())
    }

    fn recheck_reactions(&mut self) {
        self.histories.forget_witnesses();
    }

    fn reach(&self, sql: &str) -> Option<Reach> {
        self.database.reach(sql)
    }

    fn is_warm(&self) -> bool {
        self.watch.as_ref().is_some_and(MemoryWatch::is_warm)
    }

    fn check_time_slice(&self) -> Result<(), Halt> {
        let command = self.test.and_then(|test| test.command.as_ref());
        match command.and_then(|command| command.time_slice.as_ref()) {
            Some(slice) if !self.is_warm() || Instant::now() > slice.end => {
                slice.has_yielded.set(true);
                Err(Halt::Limit(
                    "stopped early to leave time for the other races of the scan".to_owned(),
                ))
            }
            _ => Ok(()),
        }
    }

    fn restart(&mut self, processes: Processes) {
        *self.pair(processes) = Pair::default();
    }

    fn run_control(&mut self, plan: &SerialPlan<'_>, first: &Run) -> Result<Run, Halt> {
        let later = self.run_serial(plan)?.into_outcome()?;
        if !self.watch().knows_noise() && self.symptom(first, &later).is_some() {
            let mut on_new_servers = || {
                self.restart(plan.processes);
                self.run_serial(plan)?.into_outcome()
            };
            let one = on_new_servers()?;
            // Wait between the runs, so that a timestamp in whole seconds differs between them and
            // is recognized as varying.
            std::thread::sleep(AGREEMENT_INTERVAL);
            let other = on_new_servers()?;
            self.watch().add_noise(&one, &other);
        }
        match self.symptom(first, &later) {
            Some(symptom) => Err(symptom.into()),
            None => Ok(later),
        }
    }
}

/// Stops the application servers if this race has shown that state in their memory affects results,
/// so that the next race starts with new ones.
impl Drop for ServerRunner<'_> {
    fn drop(&mut self) {
        if self.watch.is_some() && !self.is_warm() {
            self.restart(Processes::Usual);
            self.restart(Processes::Logging);
        }
    }
}
