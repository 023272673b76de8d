//! The fix for a finding, or the advice that takes its place, as text and JSON.

mod migration;
mod spelling;
mod words;

use anstyle::Style;
use rowlock_model::sql_text::Verb;
use rowlock_model::{Dialect, ErrorClass, Isolation};
use serde::Serialize;

pub use rowlock_model::call_stack::Orm;

use crate::json::{CaseKeys, SCHEMA, line};
use crate::layout::wrap;
use crate::style::paint;
use crate::terminal::{Case, RenderOptions};

/// The checked fix or the advice for a finding.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Fixes {
    /// The change that has passed its trial. There is at most one, except that a scan keeps another in
    /// reserve for an index until its last test has ended.
    pub found: Vec<Fix>,
    /// What needs protection. It is shown only if no change was found.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unchecked: Option<Unchecked>,
    /// Why a unique index that had passed its trial was withdrawn.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objection: Option<Objection>,
    /// A statement of a later transaction of the migration, which has deadlocked in the trial of a change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub later_deadlock: Option<Sender>,
    /// The number of changes that were searched.
    pub tried: u32,
    /// Those among them that have not passed.
    #[serde(skip)]
    pub rejected: Vec<Change>,
    /// Whether a limit has kept some change from being searched completely.
    pub is_cut_short: bool,
    /// Whether the time limit has done so.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_out_of_time: bool,
    /// Whether the user has stopped the trials, as with Ctrl-C.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_interrupted: bool,
    /// Whether a scan with a time budget has left the trials to a later race, which has not taken place.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_postponed: bool,
    /// The ORMs that have sent the statements on which the violation depends. If no call stack is
    /// known, the common ones of the programs' language.
    pub orms: Vec<Orm>,
}

/// A change with which a complete search finds nothing but other races, and which keeps the serial outcomes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Fix {
    /// What is changed.
    #[serde(flatten)]
    pub change: Change,
    /// The statements that are changed. Empty for an index and for an isolation level.
    pub statements: Vec<ChangedStatement>,
    /// The code and class of each error that the change raises and the program must deal with.
    pub new_errors: Vec<(String, ErrorClass)>,
    /// The number of states of the search.
    pub states: u64,
    /// The number of its runs, if it was made on a real server. Its result is then weaker than `holds`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runs: Option<u64>,
    /// Whether those runs covered only the orders that interrupt one request once, and looked only for
    /// this violation and for new ones.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_bounded: bool,
    /// The description of another race of the same processes that the change leaves, if there is one.
    /// There may be more such races.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remaining: Option<String>,
    /// A sentence on what that server could not explore, and where a violation may therefore remain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub left_out: Option<String>,
}

/// The kinds of [`Fix`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Change {
    /// A query locks the rows that it reads.
    Lock {
        /// The locking clause, such as `FOR UPDATE`.
        clause: String,
    },
    /// A transaction takes SQLite's write lock when it begins.
    BeginImmediate {
        /// A statement for every new connection that makes it wait for that lock, if one is added.
        connect: Option<String>,
    },
    /// The row that the rows of a query belong to is locked before the query.
    ParentLock {
        /// The table of that row.
        table: String,
        /// The column by which it is found.
        key: String,
    },
    /// A statement locks its rows in a fixed order.
    Order {
        /// The column to sort by.
        column: String,
    },
    /// A unique index is created.
    UniqueIndex {
        /// The statement that creates it.
        sql: String,
        /// What it demands.
        #[serde(skip)]
        uniqueness: Uniqueness,
    },
    /// All sessions get another default isolation level.
    Isolation {
        /// The level.
        level: Isolation,
    },
    /// A migration takes its table locks before anything else.
    TableLocks {
        /// The tables, in the order of the statements.
        tables: Vec<String>,
        /// Whether it fails if one is not free. Otherwise it takes them in the order of the requests.
        is_nowait: bool,
        /// Whether the migration already has a `lock_timeout` when it deadlocks.
        #[serde(skip)]
        has_lock_timeout: bool,
        /// The database.
        #[serde(skip)]
        dialect: Dialect,
        /// Whether the transaction changes the schema, and does not only lock or empty a table.
        #[serde(skip)]
        changes_schema: bool,
    },
    /// A migration gives up if it does not get a lock soon.
    LockTimeout {
        /// The database.
        #[serde(skip)]
        dialect: Dialect,
        /// Whether the transaction changes the schema, and does not only lock or empty a table.
        #[serde(skip)]
        changes_schema: bool,
    },
}

impl Change {
    /// Returns the code of the error with which it makes a migration give up on a lock, if it does.
    pub fn lock_error(&self) -> Option<&'static str> {
        match self {
            Change::TableLocks {
                is_nowait: true, ..
            }
            | Change::LockTimeout {
                dialect: Dialect::Postgres,
                ..
            } => Some("55P03"),
            Change::LockTimeout { .. } => Some("1205"),
            _ => None,
        }
    }
}

/// The demand of a unique index: no two rows that pass its filters are equal in all its columns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Uniqueness {
    /// The name of the table.
    pub table: String,
    /// The names of the columns, in lowercase.
    pub columns: Vec<String>,
    /// The conditions of a partial index.
    pub filters: Vec<Filter>,
    /// Whether a column is passed to `lower` or `upper`.
    pub has_expression: bool,
}

/// A condition of a partial index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    /// The name of the column that it tests, in lowercase.
    pub column: String,
    /// The values that pass, as text without quotes. `None` stands for `IS NULL`.
    pub values: Option<Vec<String>>,
    /// Whether `NOT` precedes it.
    pub is_negated: bool,
}

/// The reason why a scan cannot offer a unique index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Objection {
    /// The rows of a test violate it.
    Duplicates,
    /// A request inserts into the table without having searched it by those columns.
    InsertWithoutCheck,
    /// The rows of some tests were not recorded.
    UnknownRows,
}

/// Advice that follows from the check and the act of a finding, but has not been tried.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Unchecked {
    /// What the code must achieve.
    pub need: Need,
    /// The table of the check, if it is known.
    pub table: Option<String>,
    /// The check, or the first statement of a migration that takes a lock.
    pub check: Sender,
    /// The act, or the statement of a migration that waits or came last.
    pub act: Sender,
}

/// The kinds of [`Unchecked`] advice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Need {
    /// A unique index already rejects the act, and the code must expect that.
    HandleDuplicate,
    /// The act has a key that it computed from the check, and must be repeated if that is taken.
    RetryDuplicate,
    /// The row of the check, which the act writes, must not change until then.
    KeepRows,
    /// The rows of the check must not change until the act, which is not known to write just those.
    KeepOtherRows,
    /// The check locks its rows, but outside a transaction, so the lock ends before the act.
    KeepLock,
    /// No row that the check would find may be added until the act.
    KeepAbsent,
    /// The check reads a session or a cache, and must become atomic with the act.
    SharedRow,
    /// A query must see a write of its own process without those that others make after it.
    ReadWithWrite,
    /// Others must see both of two writes, or neither.
    WriteTogether,
    /// The locks of a deadlock must be taken in one order.
    LockOrder,
    /// A transaction on SQLite must take the write lock before it reads.
    BeginImmediate,
    /// On SQLite, a check and its act must be in one transaction that has the write lock from its start.
    ImmediateTransaction,
    /// The change must be made to a migration.
    #[serde(untagged)]
    Migration(MigrationNeed),
}

/// The kinds of [`Unchecked`] advice for a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum MigrationNeed {
    /// A migration must take its table locks first, and in the order of the requests.
    LockTablesFirst,
    /// The locks that the only statement of a migration takes one by one must be taken before it.
    LockBeforeStatement,
    /// A migration must commit between its changes, since `LOCK TABLE` cannot take all of their locks.
    SplitTransaction,
    /// A request must be repeated if a schema change on MySQL or MariaDB makes it a deadlock victim.
    RetryBesideMigration,
    /// No transaction may wait for a session while that builds or drops an index concurrently.
    EndOlderTransactions,
    /// A migration must not wait long for a table lock, because others queue behind it.
    LimitLockWait,
    /// The same for a metadata lock.
    LimitMetadataLockWait,
    /// A migration must release its table lock soon.
    HoldBriefly,
    /// The part of a migration that has not got its lock must run again.
    RetryMigration,
    /// The schema must suit the release that is running until that has been replaced.
    SupportOldRelease,
    /// An online `ALTER TABLE` must keep writers out, because it cannot apply one of their changes.
    BuildWithoutWrites,
    /// No row that a schema change rejects may be written before it, and no table lock can ensure that.
    StopRejectedWrites,
    /// The same, but a table lock from the cleanup of such rows on would do too.
    LockBeforeCleanup,
    /// The same, and so would a constraint that PostgreSQL enforces before it validates it.
    ConstrainBeforeCleanup,
}

/// A statement, and the code that sends it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Sender {
    /// The name of the process that sends it in the counterexample.
    pub process: String,
    /// The name of its step, in a scenario file.
    pub step: Option<String>,
    /// The places in the program that send it in the counterexample, each as `path:line`. The first
    /// is the one that is blamed.
    pub locations: Vec<String>,
    /// The ORM through which the program sends it, if its call stack shows one.
    pub orm: Option<Orm>,
    /// Its command.
    #[serde(skip)]
    pub verb: Verb,
    /// Its text, as written in a scenario file or sent by a program.
    pub sql: String,
}

/// A statement that a [`Fix`] changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ChangedStatement {
    /// The statement before the change.
    #[serde(flatten)]
    pub sender: Sender,
    /// Whether it is a query for rows, as opposed to an aggregate or a write.
    #[serde(skip)]
    pub is_row_query: bool,
    /// Its new text, if that differs.
    pub new_sql: Option<String>,
    /// The statements to run before it, or if it is a batch with a new text, those that are inserted.
    pub before: Option<String>,
    /// A statement to run directly after it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    /// Whether it needs a new transaction, which includes the statements that follow it.
    pub adds_transaction: bool,
    /// Whether that transaction also includes the transactions that follow it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub joins_transactions: bool,
    /// The function that sends it, if that is not the one which acts and it needs a new transaction.
    /// Other callers of that function may have none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub getter: Option<String>,
}

/// The description of a [`Fix`] or of [`Unchecked`] advice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advice {
    /// Whether it is a checked change that needs neither a retry nor a handler.
    pub is_fix: bool,
    /// Whether the case was searched again with the change.
    pub is_checked: bool,
    /// A few words in the imperative that name no place, such as `add a unique index`.
    pub summary: String,
    /// One sentence in the imperative without a final period, which starts in lowercase.
    pub sentence: String,
    /// The SQL to use, its spelling in ORMs, and hints.
    pub details: Vec<String>,
    /// A full sentence that begins with `Checked` or `Not checked`.
    pub evidence: String,
}

impl Advice {
    /// Returns the word that precedes the sentence.
    pub fn label(&self) -> &'static str {
        match (self.is_checked, self.is_fix) {
            (true, true) => "fix",
            (true, false) => "remedy",
            (false, _) => "advice",
        }
    }
}

impl Fixes {
    /// Describes the change that was found, or else what needs protection.
    pub fn advice(&self) -> Option<Advice> {
        if let Some(fix) = self.found.first() {
            return Some(fix.advice(&self.orms));
        }
        let obstacle = self.obstacle().map(|text| format!(": {text}"));
        let evidence = format!("Not checked{}.", obstacle.unwrap_or_default());
        let mut advice = self.unchecked.as_ref()?.advice(evidence);
        let later = self.later_deadlock.as_ref();
        advice.details.extend(later.map(migration::later_deadlock));
        Some(advice)
    }

    /// Returns a clause that says why no fix was found, if there is no [advice](Self::advice) to say so.
    pub fn shortfall(&self) -> Option<String> {
        let has_advice = !self.found.is_empty() || self.unchecked.is_some();
        let obstacle = self.obstacle().filter(|_| !has_advice)?;
        let mut tried = Vec::from_iter(self.rejected.iter().map(Change::summary));
        tried.dedup();
        Some(if tried.is_empty() {
            obstacle.to_owned()
        } else {
            format!("{obstacle} (tried: {})", tried.join("; "))
        })
    }

    /// Renders the advice for a terminal. Each line ends with a newline.
    pub fn text(&self, options: &RenderOptions) -> String {
        let palette = &options.palette;
        let mut out = String::new();
        let mut add = |text: &str, indent: usize, style: Style| {
            for line in wrap(text, options.width.saturating_sub(indent), 2) {
                out += &format!("{:indent$}{}\n", "", paint(style, &line));
            }
        };
        if let Some(advice) = self.advice() {
            let style = if advice.is_fix {
                palette.good
            } else {
                palette.warn
            };
            let sentence = format!("{}: {}", advice.label(), advice.sentence);
            add(&sentence, 0, style);
            for detail in &advice.details {
                add(detail, 2, Style::new());
            }
            add(&advice.evidence, 2, palette.dim);
        }
        if let Some(text) = self.shortfall() {
            add(&format!("No fix was found: {text}."), 0, palette.dim);
        }
        out
    }

    /// Renders the changes as one line of JSON (`"type": "fixes"`).
    pub fn json(&self, case: &Case, options: &RenderOptions) -> String {
        #[derive(Serialize)]
        struct Object<'a> {
            schema: u32,
            r#type: &'static str,
            #[serde(flatten)]
            case: CaseKeys<'a>,
            #[serde(flatten)]
            fixes: &'a Fixes,
            text: String,
        }
        line(&Object {
            schema: SCHEMA,
            r#type: "fixes",
            case: CaseKeys::from_case(case),
            fixes: self,
            text: self.text(options),
        })
    }
}
