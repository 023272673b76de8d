//! The reasons for the verdicts `incomplete` and `vacuous`.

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
    /// The search ended for `cause` at this stage.
    At {
        /// What ended the search.
        cause: Box<IncompleteReason>,
        /// How far it had come.
        stage: SearchStage,
    },
    /// Some runs of an external program could not be followed to their end, or the program never
    /// did its work, as described.
    Program(String),
    /// The program with this name does not exit, so its runs cannot be exhausted. The live mode
    /// checks such programs.
    KeepsPolling(String),
    /// All episodes of the live mode ran, and none violated a property.
    Episodes {
        /// The number of episodes.
        count: u64,
        /// Their seed.
        seed: u64,
    },
    /// The guarantee `can finish` was neither proved nor refuted.
    Undecided,
    /// The search stopped at a violation, so there may be others.
    AtViolation,
    /// A single schedule was replayed instead of a search.
    OneSchedule,
    /// All executions of a random search ran, and none violated a property.
    Sampled {
        /// The number of executions.
        executions: u64,
        /// A description of the states that they visited, if those were counted.
        coverage: Option<String>,
    },
    /// The search found no violation, but this system cannot supervise programs, so they had real
    /// clocks. The check has required a supervisor.
    NoSupervisor,
}

/// The part of an exploration in which its search ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SearchStage {
    /// The pass after the one that allowed this many preemptions and found no violation.
    AfterPreemptions(u32),
    /// The search of programs after the one that allowed this many delays and found no violation.
    AfterDelays(u32),
    /// The search with this alternative plan.
    Plan(PlanChoice),
    /// After this many runs on a real server.
    AfterRuns(u64),
}

impl IncompleteReason {
    /// Adds the stage at which the search ended.
    #[must_use]
    pub fn at(self, stage: SearchStage) -> IncompleteReason {
        let cause = Box::new(self);
        IncompleteReason::At { cause, stage }
    }

    /// Returns the reason without the stages.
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
            IncompleteReason::Stopped(text) | IncompleteReason::Program(text) => f.write_str(text),
            IncompleteReason::At { cause, stage } => {
                write!(f, "{cause}")?;
                stage.write_clause(f)
            }
            IncompleteReason::KeepsPolling(name) => {
                write!(f, "`{name}` keeps waiting for work instead of exiting")
            }
            IncompleteReason::Episodes { count, seed } => {
                let episodes = crate::scope::counted(*count, "episode", "episodes");
                write!(f, "no violation in {episodes} (seed {seed})")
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
                write!(f, "{executions} random executions found nothing")?;
                coverage
                    .as_ref()
                    .map_or(Ok(()), |coverage| write!(f, ": {coverage}"))
            }
        }
    }
}

impl SearchStage {
    /// Writes the clause that follows the cause, with its leading punctuation.
    fn write_clause(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SearchStage::AfterPreemptions(0) => {
                f.write_str("; no violation with atomic statements")
            }
            SearchStage::AfterPreemptions(1) => {
                f.write_str("; no violation with up to 1 preemption")
            }
            SearchStage::AfterPreemptions(count) => {
                write!(f, "; no violation with up to {count} preemptions")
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
            SearchStage::Plan(_) => f.write_str(", with a delayed purge"),
            SearchStage::AfterRuns(1) => f.write_str(", after 1 run"),
            SearchStage::AfterRuns(count) => write!(f, ", after {count} runs"),
        }
    }
}

/// Why a search without a violation shows nothing about the code under test.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VacuousReason {
    /// No two processes accessed the same row or lock.
    NoContention,
    /// Fewer than two processes sent a statement to a real server.
    TooFewActive,
    /// A bound cut off every execution, so no final state was checked.
    NoEnd,
    /// The `sometimes` condition with this name never occurred.
    NeverHappened(String),
    /// Part of a process cannot have run as intended, because it ignored the error of invalid SQL or
    /// never woke up, as described.
    NotExercised(String),
    /// Some runs wait for a timer of the server, and the bounds allow no clock advance.
    FrozenClock,
    /// The processes do not end when they run one after another, so `no race` has nothing to compare
    /// with. Holds the name of one that does not.
    NoSerialEnd(String),
    /// The processes sent writes, and none of them ever matched a row.
    NoRowWritten,
    /// The search would hold, but the property with this name counts an event that occurred in no run.
    NoEvent(String),
}

impl fmt::Display for VacuousReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            VacuousReason::NoContention => "no two processes conflicted",
            VacuousReason::TooFewActive => "fewer than two processes sent a statement",
            VacuousReason::NoEnd => "no execution finished within the bounds",
            VacuousReason::NeverHappened(name) => return write!(f, "`{name}` never happened"),
            VacuousReason::NotExercised(text) => text,
            VacuousReason::NoSerialEnd(name) => {
                return write!(
                    f,
                    "`{name}` does not exit, so there is no outcome to compare"
                );
            }
            VacuousReason::NoEvent(name) => {
                return write!(
                    f,
                    "`{name}` was never exercised: its event never occurred; if it must not occur, \
                     use `--never-reports` or `at_most = 0`"
                );
            }
            VacuousReason::NoRowWritten => "no write ever matched a row",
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

/// A step of a script that has succeeded in no run, and whose errors the script does not ignore.
#[derive(Clone, Debug)]
pub struct RejectedStep<'a> {
    /// The words that name it in a sentence.
    pub title: String,
    /// The name of its process.
    pub process: &'a str,
    /// The source text of the condition under which it runs.
    pub condition: Option<&'a str>,
    /// Whether it is from a file of SQL, all of which is meant to run.
    pub is_from_file: bool,
    /// Its SQL.
    pub sql: &'a str,
    /// Its first [rejection](is_rejection).
    pub error: &'a DbError,
}

impl RejectedStep<'_> {
    /// Returns the text of a [`VacuousReason::NotExercised`] if the step keeps later ones from running,
    /// is from a file, or changes the schema. `unreached` has the condition of each later step with SQL that
    /// never ran.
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
