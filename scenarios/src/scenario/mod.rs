//! The validated, resolved form of a scenario file. The format is described in
//! `docs/reference/scenario.md`.

mod command_line;
mod coordination;
mod episodes;
mod external;
mod http;
#[cfg(feature = "json-schema")]
mod json_schema;
mod keys;
mod levels;
mod parse;
mod pinned;
mod process;
mod property;
mod reader;
mod service;
mod setup;
mod spec;
mod sql_file;
mod step_override;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::client_action::ClientAction;
use rowlock_model::inconclusive::VacuousReason;
use rowlock_model::plan::PlanMode;
use rowlock_model::program::REPORT_STEP;
use rowlock_model::schedule::Granularity;
use rowlock_model::verdict::Bounds;
use rowlock_model::{
    DatabaseName, DefaultVersions, Dialect, ErrorClass, Guarantee, Isolation, ServerVersion, Value,
};

use crate::binding::BoundStatement;
use crate::expr::{Expr, Layout};
use crate::pinned::Pinned;
use crate::setup::Setup;
use crate::source::{FileError, Problem, Source, Text};
use crate::unclear_lines::UnclearLines;
use crate::versions::default_versions;

pub use command_line::{HttpRequest, ProgramProperty, ProgramScenario};
pub use episodes::{Enqueue, Live};
pub use external::{CommandLine, External, Launch};
#[cfg(feature = "json-schema")]
pub use json_schema::json_schema;
pub(crate) use process::{LABEL_HELP, is_label, unknown_name};
pub use reader::{parse_duration, parse_milliseconds};
pub use service::{ServiceAddress, Services};
pub use setup::SetupStep;

/// A parsed scenario file.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The source file.
    pub source: Source,
    /// A one-line title.
    pub title: Arc<str>,
    /// A longer description, which may be empty.
    pub description: Arc<str>,
    /// References to the origin of the scenario.
    pub sources: Vec<Arc<str>>,
    /// One case per combination of variant, database and isolation level, in file order.
    pub cases: Vec<Case>,
}

impl Scenario {
    /// Parses and validates a scenario. A database without a version is the newest one, unless
    /// a variable such as `ROWLOCK_POSTGRES_VERSION` names another. The files of
    /// `setup_file` are read relative to the path of `source`.
    ///
    /// # Errors
    /// Returns every problem in the file, each with its location. Also fails if one of those
    /// variables names an unknown version.
    pub fn parse(source: Source) -> Result<Scenario, FileError> {
        let defaults = defaults_for(&source)?;
        parse::scenario(source, defaults, &[])
    }

    /// Like [`parse`](Self::parse), with the versions of the databases that name none.
    ///
    /// # Errors
    /// Returns every problem in the file, each with its location.
    pub fn parse_with(source: Source, defaults: DefaultVersions) -> Result<Scenario, FileError> {
        parse::scenario(source, defaults, &[])
    }

    /// Like [`parse_with`](Self::parse_with), and adds cases for those of `levels` that the file does not
    /// list. The file's expectations and pinned schedules describe only its own levels, so an added case
    /// must hold. A variant that sets `isolation` itself gets no further cases, because that level may be
    /// its fix. Neither does a database that lacks the level.
    ///
    /// # Errors
    /// Returns every problem in the file, each with its location.
    pub fn parse_at_levels(
        source: Source,
        defaults: DefaultVersions,
        levels: &[Isolation],
    ) -> Result<Scenario, FileError> {
        parse::scenario(source, defaults, levels)
    }

    /// Converts a PostgreSQL isolation spec ([`crate::spec`]) into a scenario with one case per
    /// level in `levels`. Each session becomes a process that runs its setup, steps and teardown,
    /// and no interleaving may produce an error.
    ///
    /// The order of a permutation is ignored, but its choice of steps is not: each distinct choice
    /// is checked separately, under the name of its first permutation. The teardown of the file is
    /// not run. The clock can advance once per run, so that one timeout can expire.
    ///
    /// # Errors
    /// Returns every problem in the file with its location, including names that cannot be used in
    /// a schedule.
    pub fn from_spec(source: Source, levels: &[Isolation]) -> Result<Scenario, FileError> {
        let version = ServerVersion::Postgres(defaults_for(&source)?.postgres);
        spec::scenario(source, levels, version)
    }
}

/// Reads the default versions from the environment, and reports a failure as a problem of `source`.
fn defaults_for(source: &Source) -> Result<DefaultVersions, FileError> {
    default_versions().map_err(|error| {
        FileError::new(source.clone(), vec![Problem::new(0..0, error.to_string())])
    })
}

/// One variant of a scenario on one database at one isolation level. This is the unit that is
/// checked.
#[derive(Clone, Debug)]
pub struct Case {
    /// The name of the variant, or empty for the top level.
    pub variant: Arc<str>,
    /// The description of the variant, which may be empty.
    pub description: Arc<str>,
    /// The database.
    pub database: Dialect,
    /// The version of the database. The expected verdict and outcomes are those for this version.
    pub version: ServerVersion,
    /// Whether the version was requested by name, as opposed to being the default.
    pub names_version: bool,
    /// The isolation level of sessions that do not specify their own.
    pub isolation: Isolation,
    /// The script that creates the initial state: the files of `setup_file`, then `setup`.
    pub setup: Option<Setup>,
    /// What runs before `setup`: `setup_command`, or the `setup_step` tables up to the last program.
    pub setup_steps: Vec<SetupStep>,
    /// The settings for workers that never exit.
    pub live: Live,
    /// The faults that an exploration may inject.
    pub bounds: Bounds,
    /// Whether the case has no programs and its file leaves out `bounds.clock`. A check then allows one clock
    /// advance if the code compares a time with the clock.
    pub has_default_clock: bool,
    /// Whether the user has not set `bounds.max_delay`. A search then makes a longer pause if it takes one to
    /// outlast a lease of up to a day.
    pub has_default_max_delay: bool,
    /// The names or labels of the only processes that may crash, or none if all may.
    pub crash_only: Vec<Arc<str>>,
    /// The points at which statements can be preempted. Applies to the exploration and is the
    /// default for pinned schedules.
    pub granularity: Granularity,
    /// The number of server connections in the pooler, or 0 for no pooler.
    pub pooler: u8,
    /// Whether `UPDATE` reports matched rather than changed rows on MySQL and MariaDB
    /// (`CLIENT_FOUND_ROWS`). The other databases always report matched rows.
    pub found_rows: bool,
    /// Whether some processes must conflict. False if the file sets `allow_no_contention = true`.
    pub needs_contention: bool,
    /// The built-in checks to apply to every run.
    pub guarantees: Vec<Guarantee>,
    /// The tables and columns that `no race` does not compare, as `TABLE` or `TABLE.COLUMN`.
    pub ignore: Vec<String>,
    /// The treatment of alternative query plans, if the file sets it.
    pub plans: Option<PlanMode>,
    /// The processes, one per label. Empty if the case is not explored.
    pub processes: Vec<Process>,
    /// The properties to check.
    pub properties: Vec<Property>,
    /// The pinned schedules that specify outcomes for this database and isolation level.
    pub pinned: Vec<Pinned>,
    /// The expected verdict.
    pub expect: Expectation,
    /// Why no real server can show the expected violation, if the file says so.
    pub unconfirmable: Option<Arc<str>>,
}

impl Case {
    /// Returns whether `property` is one that this case states about the end of a run.
    pub fn checks_at_end(&self, property: &rowlock_model::Property) -> bool {
        let mut at_end = self.properties.iter().filter(|p| p.when == When::AtEnd);
        at_end.any(|stated| property.is_stated_as(&stated.name))
    }

    /// Returns the remark on a violation of `property` by workers that stop when they are idle, if that
    /// property is about the end of a run. In production, they would go on polling.
    pub fn note_on_stopped_workers(
        &self,
        property: &rowlock_model::Property,
    ) -> Option<&'static str> {
        self.checks_at_end(property).then_some(
            "the workers stopped when they were idle, so work that only a later poll would do \
                 stays undone; to check that every job is done in the end, add the jobs with \
                 `enqueue` or --enqueue, which keeps the workers running",
        )
    }

    /// Creates a case without processes or properties, in which every option has its default.
    pub fn new(version: ServerVersion, isolation: Isolation) -> Case {
        Case {
            variant: "".into(),
            description: "".into(),
            database: version.dialect(),
            version,
            names_version: false,
            isolation,
            setup: None,
            setup_steps: Vec::new(),
            live: Live::default(),
            bounds: Bounds::default(),
            has_default_clock: false,
            has_default_max_delay: false,
            crash_only: Vec::new(),
            granularity: Granularity::default(),
            pooler: 0,
            found_rows: false,
            needs_contention: true,
            guarantees: Vec::new(),
            ignore: Vec::new(),
            plans: None,
            processes: Vec::new(),
            properties: Vec::new(),
            pinned: Vec::new(),
            expect: Expectation::Holds,
            unconfirmable: None,
        }
    }

    /// Iterates over all SQL scripts of the setup, in order.
    pub fn setup_scripts(&self) -> impl Iterator<Item = &Setup> {
        let early = self.setup_steps.iter().filter_map(SetupStep::script);
        early.chain(&self.setup)
    }

    /// Returns whether the case runs external programs.
    pub fn has_programs(&self) -> bool {
        !self.setup_steps.is_empty() || self.processes.iter().any(Process::is_program)
    }

    /// Returns why a search without a violation is vacuous, if a property counts an event that occurred in no
    /// run, as when its pattern is misspelled. `has_occurred` gets the index of a property.
    pub fn unexercised_property(
        &self,
        has_occurred: impl Fn(usize) -> bool,
    ) -> Option<VacuousReason> {
        let is_actor = |process: &Process| matches!(process.body, Body::Actor { .. });
        if self.processes.iter().any(is_actor) {
            return None;
        }
        let mut properties = self.properties.iter().enumerate();
        let (_, property) =
            properties.find(|(at, property)| property.counts_events() && !has_occurred(*at))?;
        Some(VacuousReason::NoEvent(property.name.to_string()))
    }

    /// Iterates over the properties that are queries on the committed state, each with its SQL.
    pub fn queries(&self) -> impl Iterator<Item = (&Property, &str)> {
        self.properties
            .iter()
            .filter_map(|property| match &property.test {
                Test::Sql(sql) => Some((property, &*sql.text)),
                Test::Event(_) => None,
            })
    }

    /// Returns the names of the properties whose event must occur in some run for a check to pass.
    pub fn needed_events(&self) -> Vec<String> {
        let is_needed = |property: &&Property| {
            property.counts_events()
                || (property.when == When::Sometimes && matches!(property.test, Test::Event(_)))
        };
        let needed = self.properties.iter().filter(is_needed);
        needed.map(|property| property.name.to_string()).collect()
    }

    /// Returns whether it has programs that run their own SQLite, which no simulator can replace.
    pub fn has_programs_on_sqlite(&self) -> bool {
        self.database == Dialect::Sqlite && self.has_programs()
    }

    /// Returns whether the setup command may use the network, which it may if one of the programs may.
    pub fn setup_allows_network(&self) -> bool {
        self.processes.iter().any(|process| {
            matches!(&process.body, Body::External(external) if external.supervision.allow_network)
        })
    }

    /// Returns whether `bounds.crashes` applies to a process.
    pub fn may_crash(&self, process: &Process) -> bool {
        let is_named = |name: &Arc<str>| *name == process.group || *name == process.label;
        self.crash_only.is_empty() || self.crash_only.iter().any(is_named)
    }

    /// Returns the database as it was named, with or without a version.
    pub fn database_name(&self) -> DatabaseName {
        DatabaseName::new(self.database, self.names_version.then_some(self.version))
    }

    /// Returns the key that identifies this case in the file, such as `postgres/read committed` or
    /// `postgres:18/serializable`.
    pub fn key(&self) -> String {
        format!("{}/{}", self.database_name(), self.isolation)
    }
}

/// Returns the server's default isolation level.
pub fn default_isolation(database: Dialect) -> Isolation {
    match database {
        Dialect::Postgres => Isolation::ReadCommitted,
        Dialect::MySql | Dialect::MariaDb => Isolation::RepeatableRead,
        Dialect::Sqlite => Isolation::Serializable,
    }
}

/// A client program.
#[derive(Clone, Debug)]
pub struct Process {
    /// The label, such as `worker-1`, or the plain name if there is only one instance.
    pub label: Arc<str>,
    /// The name in the file. Processes in the same group differ only in their labels.
    pub group: Arc<str>,
    /// The number of sessions that the process opens.
    pub sessions: u8,
    /// The isolation level of its sessions.
    pub isolation: Isolation,
    /// A script to run on each session after it is opened.
    pub connect: Option<Text>,
    /// The offset of the host's clock ahead of the server's, in microseconds.
    pub skew_micros: i64,
    /// The code that the process runs.
    pub body: Body,
    /// The property events that the process can emit.
    pub events: Arc<[Event]>,
}

impl Process {
    /// Returns whether the process is an external program, as opposed to a script or an actor.
    pub fn is_program(&self) -> bool {
        matches!(self.body, Body::External(_))
    }

    /// Returns the record of the program's unclear lines, if a property depends on what it reports.
    pub fn unclear_lines(&self) -> Option<&UnclearLines> {
        let Body::External(external) = &self.body else {
            return None;
        };
        let mut steps = self.events.iter().flat_map(|event| event.steps.iter());
        let is_needed = steps.any(|step| **step == *REPORT_STEP);
        is_needed.then_some(&external.unclear_lines)
    }

    /// Returns the steps of the process, which are empty for an actor or an external program.
    pub fn steps(&self) -> &[Step] {
        match &self.body {
            Body::Steps(program) => &program.steps,
            Body::Actor { .. } | Body::External(_) => &[],
        }
    }
}

/// The code that a process runs.
#[derive(Clone, Debug)]
pub enum Body {
    /// Steps defined in the file.
    Steps(Arc<Program>),
    /// Rust code, looked up by name.
    Actor {
        /// The name of the actor.
        name: Text,
        /// The parameters passed to the actor.
        params: BTreeMap<Arc<str>, Value>,
    },
    /// An unmodified program that connects over the wire protocol.
    External(External),
}

/// The steps of a process, compiled for one database.
#[derive(Clone, Debug, Default)]
pub struct Program {
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// The initial values of the variables, by slot.
    pub vars: Vec<Value>,
    /// Whether to start over after the last step.
    pub repeat: bool,
    /// The condition that ends a repeating program, evaluated after each round.
    pub until: Option<Expr>,
    /// The slots of the local state.
    pub layout: Layout,
    /// Whether an expression or binding reads `round`.
    pub reads_round: bool,
    /// The maximum number of rounds (`bounds.rounds`), or 0 for no limit.
    pub rounds: u32,
    /// The maximum number of times that the client may abandon a pending statement
    /// (`bounds.cancels`).
    pub cancels: u32,
    /// For each result slot, the index of the last step that reads it. The value can be discarded
    /// after that step.
    pub(crate) last_use: Vec<usize>,
    /// The location of each variable's first occurrence in the file.
    pub(crate) var_spans: Vec<Range<usize>>,
    /// The slots of the variables that the process itself reads.
    pub(crate) vars_read: BTreeSet<usize>,
}

impl Program {
    /// Returns the expressions of `until`, and of the keys `when` and `set` of the steps.
    pub fn expressions(&self) -> impl Iterator<Item = &Expr> {
        let of_steps = self.steps.iter().flat_map(|step| {
            let assigned = step.set.iter().map(|(_, expr)| expr);
            step.when.iter().chain(assigned)
        });
        self.until.iter().chain(of_steps)
    }

    /// Returns whether the process can have more than one round, because it repeats or retries.
    pub fn can_start_over(&self) -> bool {
        self.repeat || self.steps.iter().any(|step| !step.retry.is_empty())
    }

    /// Returns whether a loop runs over the rows of the step with this index.
    pub(crate) fn is_iterated(&self, step: usize) -> bool {
        let mut loops = self.steps.iter().filter_map(|step| step.for_each.as_ref());
        loops.any(|for_each| for_each.source == step)
    }
}

/// One step of a process.
#[derive(Clone, Debug)]
pub struct Step {
    /// The name, unique within the process.
    pub name: Arc<str>,
    /// The action that the step performs.
    pub action: StepAction,
    /// If set, the step is skipped unless this condition is true.
    pub when: Option<Expr>,
    /// The source text of `when`.
    pub when_text: Option<Arc<str>>,
    /// Assignments to variable slots, performed in order if the step succeeds.
    pub set: Vec<(usize, Expr)>,
    /// The zero-based index of the session that runs the step.
    pub session: u8,
    /// The error classes that restart the process.
    pub retry: Vec<ErrorClass>,
    /// Whether to ignore all other errors.
    pub continue_on_error: bool,
    /// Whether the client may abandon the statement while it is pending (`bounds.cancels`).
    pub cancel: bool,
    /// The error classes after which only this step is sent again.
    pub retry_statement: Vec<ErrorClass>,
    /// The maximum number of times that `retry_statement` sends the step, counting the first.
    pub attempts: Option<u32>,
    /// The loop that the step is part of.
    pub for_each: Option<ForEach>,
    /// Whether it is intended that only the first row counts, of this step and of those it reads.
    pub first: bool,
    /// Whether the process counts as finished while this step waits.
    pub may_wait_forever: bool,
    /// The location of the step in the file.
    pub span: Range<usize>,
    /// The `sql_file` that has its statement, and the line there, counted from 1.
    pub origin: Option<(Source, usize)>,
}

impl Step {
    /// Returns its statement or its batch as written, if it sends one.
    pub fn sql(&self) -> Option<&Arc<str>> {
        match &self.action {
            StepAction::Sql(bound) => Some(&bound.text.text),
            StepAction::Batch(text) => Some(&text.text),
            _ => None,
        }
    }

    /// Creates an unconditional step on the first session, whose errors are ignored.
    fn plain(name: Arc<str>, action: StepAction, span: Range<usize>) -> Step {
        Step {
            name,
            action,
            when: None,
            when_text: None,
            set: Vec::new(),
            session: 0,
            retry: Vec::new(),
            continue_on_error: true,
            cancel: false,
            retry_statement: Vec::new(),
            attempts: None,
            for_each: None,
            first: false,
            may_wait_forever: false,
            span,
            origin: None,
        }
    }
}

/// A loop over the rows that a step returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForEach {
    /// The index of the step that returned the rows.
    pub source: usize,
    /// The indexes of the steps that run for each row.
    pub body: Range<usize>,
    /// The result slot that holds the number of rows.
    pub(crate) rows_slot: usize,
}

/// The action that a step performs.
#[derive(Clone, Debug)]
pub enum StepAction {
    /// Sends one statement.
    Sql(BoundStatement),
    /// Sends several statements as a single batch.
    Batch(Text),
    /// Sleeps on the host's clock.
    Sleep(Duration),
    /// Performs application work that does not touch the database. Holds a human-readable
    /// description.
    App(Arc<str>),
    /// Closes the session.
    Close,
    /// Takes a notification, or sends or waits for a signal.
    Client(ClientAction),
    /// Takes any one of these options.
    Choose(Vec<Value>),
}

/// A property to check.
#[derive(Clone, Debug)]
pub struct Property {
    /// The name, unique within the case.
    pub name: Arc<str>,
    /// When the property is evaluated.
    pub when: When,
    /// The condition to evaluate.
    pub test: Test,
    /// The location of the property in the file.
    pub span: Range<usize>,
}

impl Property {
    /// Returns whether it allows or demands some events, so that it says nothing if none occurs.
    pub fn counts_events(&self) -> bool {
        matches!(&self.test, Test::Event(test)
            if self.when != When::Sometimes && test.at_most.max(test.at_least) > Some(0))
    }
}

/// The point at which a property is evaluated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// It is checked after every step and must never be violated.
    Never,
    /// It must hold at least once during the exploration.
    Sometimes,
    /// It must hold at the end of every complete run.
    AtEnd,
}

/// The condition that a property checks.
#[derive(Clone, Debug)]
pub enum Test {
    /// A query on the committed state. It must return no rows for `never` and `at_end` properties,
    /// and a row for `sometimes` properties.
    Sql(Text),
    /// A bound on the number of events.
    Event(EventTest),
}

/// Bounds how often the property's [`Event`]s occur, summed over all processes.
#[derive(Clone, Debug)]
pub struct EventTest {
    /// A query to run on the committed state right after the event, with the event's arguments. The
    /// event counts only if the query returns a row.
    pub query: Option<Text>,
    /// Whether the property has an `until` event. If so, it counts the processes that are in the
    /// critical section between the two events.
    pub has_end: bool,
    /// The pattern of the event, such as `job * handled`, if it is a report.
    pub report: Option<Arc<str>>,
    /// The pattern of a reported event, if it has a word in which `{n}` stands for the number of a job. The
    /// events are then counted by that word, and the bounds apply to each enqueued job.
    pub job_pattern: Option<Arc<str>>,
    /// The minimum number of occurrences per run.
    pub at_least: Option<u32>,
    /// The maximum number of occurrences per run.
    pub at_most: Option<u32>,
    /// Whether a job may exceed that maximum if a fault has struck since it was added.
    pub excuses_faults: bool,
}

/// A property event, compiled against the names of one process.
#[derive(Clone, Debug)]
pub struct Event {
    /// The index of the property in [`Case::properties`].
    pub property: usize,
    /// Whether this is the `until` event, which leaves the critical section.
    pub ends: bool,
    /// The names of the steps after which the condition is evaluated, or empty for all steps.
    pub steps: Vec<Arc<str>>,
    /// The condition under which the event occurs.
    pub condition: Expr,
    /// If set, events are counted separately for each value of this expression.
    pub per: Option<Expr>,
    /// The property's query.
    pub query: Option<BoundStatement>,
}

/// The verdict that the file expects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expectation {
    /// Every property holds.
    Holds,
    /// The named property is violated, or its finding is for review.
    Violated(Arc<str>),
    /// A run is for review, and none violates a property.
    Review,
    /// No two processes conflict, or a `sometimes` property never holds.
    Vacuous,
    /// A search limit is reached.
    Incomplete,
    /// The case uses a feature that the simulator does not support.
    Unsupported,
}

impl std::fmt::Display for Expectation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Expectation::Holds => f.write_str("holds"),
            Expectation::Violated(name) => write!(f, "violated: {name}"),
            Expectation::Review => f.write_str("review"),
            Expectation::Vacuous => f.write_str("vacuous"),
            Expectation::Incomplete => f.write_str("incomplete"),
            Expectation::Unsupported => f.write_str("unsupported"),
        }
    }
}
