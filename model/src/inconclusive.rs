//! The reasons for the verdicts `incomplete` and `vacuous`.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::plan::PlanChoice;
use crate::sql_text::Statement;
use crate::{DbError, Dialect, ErrorClass};

/// Why a search did not cover every interleaving. The strings are meant for display only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum IncompleteReason {
    /// A limit, an interrupt or an error stopped the search, as described.
    Stopped(String),
    /// The search ended early for the reason `cause`, and `stage` says how far it had come.
    At {
        /// What ended the search.
        cause: Box<IncompleteReason>,
        /// How far the search had come when it ended.
        stage: SearchStage,
    },
    /// Some runs of an external program could not be followed to their end, or the program never
    /// did its work, as described.
    Program(String),
    /// A check of programs has found no violation, but has covered only some of the runs. The check
    /// passes, and its [table](crate::fault::FaultTable) lists the faults tried. The string is the
    /// headline of the result, such as `no violation in 40 random runs`.
    NoViolation(String),
    /// The built-in check `can finish` was neither proved nor refuted, because in some runs,
    /// processes keep sleeping or waiting however much time passes.
    Undecided,
    /// The search stopped at a violation, so there may be others.
    AtViolation,
    /// A single schedule was replayed instead of a search.
    OneSchedule,
    /// All executions of a random search ran, and none violated a property.
    Sampled {
        /// The number of executions.
        executions: u64,
        /// A description of how many distinct states the executions visited, if those were counted.
        coverage: Option<String>,
    },
    /// The search found no violation, but Rowlock could not control the clocks of the programs on
    /// this system, so their timeouts and sleeps were not explored. This reason is used only if the
    /// user has required that control, as with `--require-supervisor`.
    NoSupervisor,
}

/// How far an exploration had come when it ended early. An exploration consists of several
/// searches, with increasing bounds or with different query plans.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SearchStage {
    /// A search that allowed this many preemptions (interruptions in the middle of a statement) had
    /// finished without a violation. The next one, which allowed more, did not finish.
    AfterPreemptions(u32),
    /// A search that allowed this many [delays](crate::verdict::Bounds::delays) of programs had
    /// finished without a violation. The next one, which allowed more, did not finish.
    AfterDelays(u32),
    /// The search with this alternative query plan did not finish.
    Plan(PlanChoice),
    /// The search on a real server ended after this many runs.
    AfterRuns(u64),
}

impl IncompleteReason {
    /// Wraps this reason in `At`, to record how far the search had come when it ended.
    #[must_use]
    pub fn at(self, stage: SearchStage) -> IncompleteReason {
        let cause = Box::new(self);
        IncompleteReason::At { cause, stage }
    }

    /// Returns what ended the search, without the `At` wrappers that say how far it had come.
    pub fn cause(&self) -> &IncompleteReason {
        match self {
            IncompleteReason::At { cause, .. } => cause.cause(),
            other => other,
        }
    }
}

impl fmt::Display for IncompleteReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            IncompleteReason::Stopped(text) | IncompleteReason::Program(text) | IncompleteReason::NoViolation(text) => f.write_str(text),
            IncompleteReason::At { cause, stage } => {
                write!(f, "{cause}")?;
                stage.write_clause(f)
            }
            IncompleteReason::Undecided => f.write_str(
                "`can finish` is undecided: in some runs, processes keep sleeping or waiting \
                 however much time passes",
            ),
            IncompleteReason::AtViolation => f.write_str("the search stopped at its first finding"),
            IncompleteReason::NoSupervisor => f.write_str(
                "no violation was found, but Rowlock cannot control the clocks of programs here, so \
                 their timeouts, sleeps and leases were not explored",
            ),
            IncompleteReason::OneSchedule => f.write_str("only one schedule was run"),
            IncompleteReason::Sampled {
                executions,
                coverage,
            } => {
                write!(f, "{executions} random runs found no violation")?;
                coverage
                    .as_ref()
                    .map_or(Ok(()), |coverage| write!(f, ": {coverage}"))
            }
        }
    }
}

impl SearchStage {
    /// Writes how far the search had come, as a clause to append to the reason why it ended. The
    /// clause includes its leading punctuation, as in `; no violation with up to 2 delays`.
    fn write_clause(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SearchStage::AfterPreemptions(count) => {
                write!(
                    f,
                    "; no violation with {}",
                    crate::scope::interruptions(*count)
                )
            }
            SearchStage::AfterDelays(0) => f.write_str("; no violation without delays"),
            SearchStage::AfterDelays(1) => f.write_str("; no violation with up to 1 delay"),
            SearchStage::AfterDelays(count) => {
                write!(f, "; no violation with up to {count} delays")
            }
            SearchStage::Plan(PlanChoice::Statement(plan)) => {
                write!(f, ", with the plan `{}`", plan.name)
            }
            SearchStage::Plan(PlanChoice::Cached(_)) => f.write_str(", with a cached plan"),
            SearchStage::Plan(plan) if plan.offers_victims() => {
                f.write_str(", with other victims of a deadlock")
            }
            SearchStage::Plan(_) => f.write_str(", with a delayed purge"),
            SearchStage::AfterRuns(1) => f.write_str(", after 1 run"),
            SearchStage::AfterRuns(count) => write!(f, ", after {count} runs"),
        }
    }
}

/// The reason for the verdict `vacuous`, which means that a search found no violation but did not
/// really test the code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VacuousReason {
    /// No two processes accessed the same row or lock.
    NoContention,
    /// Fewer than two processes sent a statement to a real server.
    TooFewActive,
    /// Every run reached a bound of the search before it finished, so no final state was checked.
    NoEnd,
    /// The condition with this name never occurred, although the user has required (with
    /// `sometimes`) that it occur in at least one run.
    NeverHappened(String),
    /// Part of a process cannot have run as intended, because it ignored the error of invalid SQL
    /// or never woke from a sleep. The string describes the problem.
    NotExercised(String),
    /// Some runs end with a statement that waits for a sleep in SQL or for a server timeout,
    /// because `bounds.clock` is 0 and so the clock never advances.
    FrozenClock,
    /// The process with this name does not exit when the processes run one after another. The
    /// built-in check `no race` therefore has no correct outcome with which to compare concurrent
    /// runs.
    NoSerialEnd(String),
    /// The processes sent writes, and none of them ever matched a row.
    NoRowWritten,
    /// No violation was found, but the property with this name restricts an event that occurred in
    /// no run, so that property was never exercised.
    NoEvent(String),
    /// The processes tried to write none of the tables that this query reads, and no other property
    /// shows that they have done their work.
    Unwritten(Box<QueryCoverage>),
}

/// What the runs of a check have done to the tables that the query of one property reads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryCoverage {
    /// The name of the property.
    pub name: String,
    /// Whether the property is a `sometimes` condition, whose query must return a row in some run.
    /// The query of any other property must return none.
    pub is_sometimes: bool,
    /// The user's tables that the query reads, also through views and functions, in lowercase and
    /// without a schema. The set is empty if they are unknown.
    pub tables: BTreeSet<String>,
    /// Whether a process may have tried to write one of those tables.
    pub may_be_written: bool,
    /// Whether such an attempt was found. If only `may_be_written` is true, the query or a process has
    /// SQL whose tables are unknown, such as dynamic SQL.
    pub has_known_write: bool,
    /// Whether processes that do nothing would not satisfy the property. That is so for a
    /// `sometimes` query that returns no row before they start, and for a query that is checked at
    /// the end and does return a row before they have done their work.
    pub needs_work: bool,
}

impl QueryCoverage {
    /// Sets [`needs_work`](Self::needs_work) from whether the query returns a row before the processes
    /// start.
    pub fn set_initial_result(&mut self, has_rows: bool) {
        self.needs_work = has_rows != self.is_sometimes;
    }

    /// Returns whether the query reads tables, and no process has tried to write any of them.
    pub fn is_unwritten(&self) -> bool {
        !self.tables.is_empty() && !self.may_be_written
    }

    /// Says which tables were not written, as in ``no process tried to write `charge` or `refund` ``.
    pub fn describe_unwritten(&self) -> String {
        let tables = Vec::from_iter(self.tables.iter().map(|table| format!("`{table}`")));
        format!("no process tried to write {}", tables.join(" or "))
    }

    /// Adds the coverage of the same queries in further runs to `all`, which is empty before the
    /// first run.
    pub fn merge(all: &mut Vec<QueryCoverage>, further: &[QueryCoverage]) {
        for (known, query) in all.iter_mut().zip(further) {
            known.tables.extend(query.tables.iter().cloned());
            known.may_be_written |= query.may_be_written;
            known.has_known_write |= query.has_known_write;
            known.needs_work |= query.needs_work;
        }
        let count = all.len();
        all.extend(further.iter().skip(count).cloned());
    }
}

impl fmt::Display for VacuousReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            VacuousReason::NoContention => "no two processes conflicted",
            VacuousReason::TooFewActive => {
                "fewer than two processes sent a statement, so nothing could race; make sure that \
                 each program connects to DATABASE_URL"
            }
            VacuousReason::NoEnd => {
                "no run finished within the bounds, so no final state was checked"
            }
            VacuousReason::NeverHappened(name) => {
                return write!(
                    f,
                    "`{name}` never happened, although it is required to happen in \
                    at least one run"
                );
            }
            VacuousReason::NotExercised(text) => text,
            VacuousReason::NoSerialEnd(name) => {
                return write!(
                    f,
                    "`{name}` does not exit, so there is no outcome of running the processes one \
                     after another to compare with"
                );
            }
            VacuousReason::NoEvent(name) => {
                return write!(
                    f,
                    "`{name}` was never exercised: its event never occurred; if it must not occur, \
                     use `--never-reports` or `at_most = 0`"
                );
            }
            VacuousReason::Unwritten(query) => {
                return write!(
                    f,
                    "`{}` was never exercised: {}, which its query reads; if that is intended, \
                     show that the work was done, with an `at_end` query that returns the \
                     unfinished work, an event that must occur at least once, or a `sometimes` \
                     condition",
                    query.name,
                    query.describe_unwritten()
                );
            }
            VacuousReason::NoRowWritten => {
                "no write ever matched a row; make sure that the setup creates the rows that the \
                 writes look for"
            }
            VacuousReason::FrozenClock => {
                "some runs end with a statement that waits for a sleep in SQL or for a server \
                 timeout, but the clock never advances; set `bounds.clock`"
            }
        })
    }
}

/// Returns whether the statement or the data has caused an error, as opposed to timing or a fault.
pub fn is_rejection(error: &DbError) -> bool {
    use ErrorClass::{Constraint, Invalid, Other, Unique};
    matches!(error.class, Unique | Constraint | Invalid | Other)
}

/// A step of a scenario's SQL script that has failed in every run that executed it, and that is not
/// declared to continue after an error.
#[derive(Clone, Debug)]
pub struct RejectedStep<'a> {
    /// How a message refers to the step, such as `the statement at migrate.sql:3`, or its name in
    /// backticks.
    pub title: String,
    /// The name of the process whose script contains the step.
    pub process: &'a str,
    /// The source text of the condition under which the step runs, if it has one.
    pub condition: Option<&'a str>,
    /// Whether the step is a statement from an SQL file, such as a migration. Every statement of
    /// such a file is expected to succeed in some run.
    pub is_from_file: bool,
    /// The SQL text of the step.
    pub sql: &'a str,
    /// The step's first error that is [due to the statement or the data](is_rejection), and not to
    /// timing.
    pub error: &'a DbError,
}

impl RejectedStep<'_> {
    /// Returns the text for a [`VacuousReason::NotExercised`] if this step's constant failure means
    /// that the search has not tested what was intended. That is the case if the step prevents
    /// later steps from running, comes from an SQL file, or changes the schema.
    ///
    /// `unreached` has one element for each later SQL step that never ran, which is the condition
    /// under which that step runs, if it has one. If this step has a condition, only a later step
    /// with the same condition counts as prevented.
    pub fn dead_end<'c>(
        &self,
        mut unreached: impl Iterator<Item = Option<&'c str>>,
        dialect: Dialect,
    ) -> Option<String> {
        let title = &self.title;
        let process = self.process;
        let error = self.error;
        if unreached.any(|later| self.condition.is_none() || self.condition == later) {
            return Some(format!(
                "{title} never succeeds, so the rest of `{process}` never runs: {error}"
            ));
        }
        let mut statements = Statement::batch(self.sql, dialect);
        (self.is_from_file || statements.any(|statement| statement.has_schema_change()))
            .then(|| format!("{title} never succeeds: {error}"))
    }
}
