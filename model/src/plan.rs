//! Query plans as a source of nondeterminism.
//!
//! A server chooses the plan of a statement from the size and statistics of its tables, so the plan
//! in production may differ from the plan for the few rows of a test. The plan decides which rows
//! are locked, in which order, and the order of rows that SQL leaves unspecified.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::Dialect;
use crate::verdict::Violation;

/// A non-default decision of the database server, such as another query plan, that stays in effect
/// for a whole run. Each is explored in a separate search.
///
/// The timing of InnoDB's purge of deleted records is treated in the same way, because, like a
/// plan, it determines which records are locked. So is the victim of an InnoDB deadlock, which also
/// depends on the size of the tables.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PlanChoice {
    /// InnoDB keeps delete-marked records instead of purging them. A replay forces this by keeping a
    /// read view open.
    DelayedPurge,
    /// Like [`DelayedPurge`](Self::DelayedPurge), but the purge may also run while a session waits
    /// for a delete-marked record. A replay cannot force this.
    PurgeDuringWait,
    /// InnoDB may abort another member of a deadlock than it does with the few rows of the check,
    /// because a scan of a busier table takes more locks. If a deadlock has several possible victims,
    /// it is broken in a [step of its own](crate::schedule::Choice::Deadlock). A replay cannot force this.
    OtherVictim,
    /// Like [`OtherVictim`](Self::OtherVictim), in a run whose deadlocks all have their usual victims.
    SeparateDetection,
    /// A statement uses another query plan.
    Statement(StatementPlan),
    /// PostgreSQL has cached the statement with this text, and those of the PL/pgSQL functions that
    /// it calls, so it locks their tables in another order. A replay forces this by first running
    /// the statement in a transaction that it rolls back.
    Cached(Arc<str>),
}

/// A plan other than the default one that the server may choose for a statement.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StatementPlan {
    /// The text of the statement, as the client sends it.
    pub sql: Arc<str>,
    /// The name of the plan among those of the statement, in the server's terms, such as
    /// `sequential scan on job`. It depends only on the statement and the schema, so schedule files
    /// can refer to it.
    pub name: String,
    /// How to make a real server use the plan, or `None` if that is impossible, as for the order of
    /// rows with equal sort keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forcing: Option<PlanForcing>,
}

impl PlanChoice {
    /// The choices that apply to the whole server instead of one statement.
    pub const SERVER_WIDE: [PlanChoice; 4] = [
        PlanChoice::DelayedPurge,
        PlanChoice::PurgeDuringWait,
        PlanChoice::OtherVictim,
        PlanChoice::SeparateDetection,
    ];

    /// Returns the query plan, if this is one.
    pub fn statement_plan(&self) -> Option<&StatementPlan> {
        match self {
            PlanChoice::Statement(plan) => Some(plan),
            _ => None,
        }
    }

    /// Returns the text of the statement that this choice applies to, or `None` if it concerns
    /// the whole server. Two choices for which this returns the same value are alternatives, and
    /// cannot be used in the same run.
    pub fn sql(&self) -> Option<&str> {
        match self {
            PlanChoice::Cached(sql) => Some(sql),
            other => other.statement_plan().map(|plan| &*plan.sql),
        }
    }

    /// Returns the name by which reports and schedule files refer to the choice.
    pub fn name(&self) -> &str {
        match self {
            PlanChoice::DelayedPurge => "delayed purge",
            PlanChoice::PurgeDuringWait => "purge during a wait",
            PlanChoice::OtherVictim => "other deadlock victim",
            PlanChoice::SeparateDetection => "separate deadlock detection",
            PlanChoice::Statement(plan) => &plan.name,
            PlanChoice::Cached(_) => "cached plan",
        }
    }

    /// Returns whether a replay can make a real server take this choice.
    pub fn is_forcible(&self) -> bool {
        match self {
            PlanChoice::DelayedPurge | PlanChoice::Cached(_) => true,
            PlanChoice::PurgeDuringWait
            | PlanChoice::OtherVictim
            | PlanChoice::SeparateDetection => false,
            PlanChoice::Statement(plan) => plan.forcing.is_some(),
        }
    }

    /// Returns whether this choice delays InnoDB's purge of deleted records. A violation that needs
    /// another query plan can be a mere warning, since the server may choose that plan only
    /// for other table sizes. A purge can be late at any size, so a violation that needs it always
    /// counts.
    pub fn is_delayed_purge(&self) -> bool {
        matches!(self, PlanChoice::DelayedPurge | PlanChoice::PurgeDuringWait)
    }

    /// Returns whether this choice makes InnoDB offer each possible victim of a deadlock. A violation
    /// that needs it always counts, because a table in production is rarely as idle as that of a check.
    pub fn offers_victims(&self) -> bool {
        matches!(
            self,
            PlanChoice::OtherVictim | PlanChoice::SeparateDetection
        )
    }
}

/// The SQL that makes a real server use a plan. A replay sends it in the statement's session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct PlanForcing {
    /// Statements to run once after the setup, in a separate session.
    pub setup: Vec<String>,
    /// Statements to send before the statement, such as `SET enable_seqscan = off`.
    pub before: Vec<String>,
    /// The text to send instead of the statement, such as the statement with an index hint.
    pub sql: Option<String>,
    /// Statements that undo `before`, sent once the statement has finished.
    pub after: Vec<String>,
}

/// Whether an exploration tries alternative plans, and how it reports a violation that needs one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PlanMode {
    /// Only the default plans are explored.
    Default,
    /// A violation that needs an alternative plan is a warning and does not change the verdict.
    Warn,
    /// A violation that needs an alternative plan is a violation like any other. On MySQL and MariaDB, a
    /// known difference from the server also makes a pass `incomplete`.
    All,
}

impl PlanMode {
    /// Returns the mode of a check that sets none. InnoDB's statistics lag behind its tables, so MySQL and
    /// MariaDB can choose another plan even for the rows of the check.
    pub fn default_for(dialect: Dialect) -> PlanMode {
        match dialect {
            Dialect::MySql | Dialect::MariaDb => PlanMode::All,
            _ => PlanMode::Warn,
        }
    }
}

impl fmt::Display for PlanMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PlanMode::Default => "default",
            PlanMode::Warn => "warn",
            PlanMode::All => "all",
        })
    }
}

impl FromStr for PlanMode {
    type Err = String;

    fn from_str(text: &str) -> Result<PlanMode, String> {
        match text {
            "default" => Ok(PlanMode::Default),
            "warn" => Ok(PlanMode::Warn),
            "all" => Ok(PlanMode::All),
            _ => Err(format!(
                "invalid plan mode `{text}`; expected `default`, `warn` or `all`"
            )),
        }
    }
}

/// The alternative query plans with which a search was repeated, and the violations found with
/// them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanCoverage {
    /// The mode that applied. It is [`PlanMode::Default`] if the exploration did not get to the
    /// alternative plans, because it was random or its first search was violated or incomplete.
    pub mode: PlanMode,
    /// The number of alternative plans whose search finished or found a violation.
    pub explored: u32,
    /// Whether the search was repeated with [`PlanChoice::DelayedPurge`], which `explored` does
    /// not count.
    #[serde(default)]
    pub delayed_purge: bool,
    /// The total number of states in the searches of alternative plans.
    pub states: u64,
    /// The violations that occur only with an alternative query plan and are reported as warnings,
    /// at most one per statement. The schedule of each names its plan.
    pub warnings: Vec<Violation>,
    /// The alternative plans whose search did not finish.
    pub unexplored: Vec<UnexploredPlan>,
}

impl Default for PlanCoverage {
    /// Returns the coverage of an exploration that tried only the default plans.
    fn default() -> PlanCoverage {
        PlanCoverage {
            mode: PlanMode::Default,
            explored: 0,
            delayed_purge: false,
            states: 0,
            warnings: Vec::new(),
            unexplored: Vec::new(),
        }
    }
}

/// An alternative plan whose search did not finish, so that it may hide a violation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnexploredPlan {
    /// The query plan, or other decision of the server, whose search did not finish.
    pub plan: PlanChoice,
    /// The limit, unsupported feature or error that ended the search.
    pub reason: String,
}
