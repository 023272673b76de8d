//! The fix for a finding, as text and JSON.
//!
//! A fix is *checked* by a *trial*: the case is searched again with the change applied to its
//! statements. If no change passes its trial, the report gives *unchecked* advice instead.
//!
//! Fixes refer to the *check* and the *act* of a race. The check is the read whose result went
//! stale, such as the `SELECT` of a balance. The act is the write that relied on that result, such
//! as the `UPDATE` that withdraws the money.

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

/// The result of looking for a fix for one finding: a change that a new search has verified, or
/// else advice that has not been verified.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Fixes {
    /// The change that a new search has verified, if any. It can have two elements during a scan:
    /// if the first is a unique index, the second is kept as a fallback until all tests have run,
    /// because the rows of a later test may violate the index.
    pub found: Vec<Fix>,
    /// A higher isolation level that a search has verified too, if the change in `found` is a
    /// [dummy write](Change::DummyWrite).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alternative: Option<Fix>,
    /// Advice that has not been verified by a search. It is shown only if `found` is empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unchecked: Option<Unchecked>,
    /// Why a scan withdrew a unique index, although a search had shown that the index removes the
    /// race.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objection: Option<Objection>,
    /// Set if a change to one transaction of a migration was tried, and a later transaction of the
    /// same migration then deadlocked. It is the first locking statement of that later transaction.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub later_deadlock: Option<Sender>,
    /// The number of changes that were tried, each with a search of its own.
    pub tried: u32,
    /// The changes that were tried and turned out not to be fixes.
    #[serde(skip)]
    pub rejected: Vec<Change>,
    /// Whether a limit has kept some change from being searched completely.
    pub is_cut_short: bool,
    /// Whether the search for a fix was cut short by the time limit.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_out_of_time: bool,
    /// Whether the search for a fix was cut short by the user, for example with Ctrl-C.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_interrupted: bool,
    /// Whether no fix has been tried, because the finding comes from the quick first search of a
    /// scan with a time budget. Fixes are tried in the later, complete search of that race, which
    /// has not run.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_postponed: bool,
    /// Whether the finding comes from workers that never exit, or from an episode. A fix is then
    /// tried only in [some runs](Fix::coverage).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_live: bool,
    /// The ORMs that have sent the statements on which the violation depends. If no call stack is
    /// known, the common ones of the programs' language.
    pub orms: Vec<Orm>,
}

/// A change that has been verified to remove a race. A search with the change found no violation,
/// except those of other races, and the processes still have the same outcomes when they run one
/// after another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Fix {
    /// What is changed.
    #[serde(flatten)]
    pub change: Change,
    /// The statements that are changed. Empty for an index and for a default isolation level.
    pub statements: Vec<ChangedStatement>,
    /// The code and class of each error that can occur only with the change, such as a duplicate
    /// key or a serialization failure. The program must handle it or retry.
    pub new_errors: Vec<(String, ErrorClass)>,
    /// The number of states in the search that verified the change.
    pub states: u64,
    /// The number of runs in the search that verified the change, if that search used a real
    /// server. Such a search covers less than one on the simulator, because it cannot pause inside
    /// a statement.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runs: Option<u64>,
    /// If the change was tried on workers, the runs that tested it, such as `without a fault (40
    /// episodes)`. The other kinds of faults were not tried, and no serial runs were compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub coverage: Option<String>,
    /// Whether the search that verified the change was limited to the orders in which one request
    /// is interrupted once. Such a search looks only for the original violation and for new ones.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_bounded: bool,
    /// The description of another race of the same processes that the change leaves, if there is one.
    /// There may be more such races.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remaining: Option<String>,
    /// If the change was verified on a real server, a clause that names the behavior which the
    /// server could not explore, such as a race inside a statement. A violation may remain there.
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
    /// A write picks its rows in a subquery with `LIMIT`, and that subquery gets `FOR UPDATE`.
    SubqueryLock {
        /// The table that the subquery reads.
        table: String,
    },
    /// On MySQL or MariaDB, a query locks the range of an index that it searches, including the gaps
    /// between the rows. A gap also covers other values than the one that the query looks for, so
    /// transactions that work on different values can deadlock when they insert.
    RangeLock {
        /// The locking clause, such as `FOR UPDATE`.
        clause: String,
    },
    /// A transaction takes SQLite's write lock when it begins.
    BeginImmediate {
        /// A statement to run on every new connection so that it waits for the write lock instead
        /// of failing, such as `PRAGMA busy_timeout = 5000`. It is `None` if the fix adds none.
        connect: Option<String>,
    },
    /// A parent row is locked before the query that reads its child rows. For example, the `team`
    /// row is locked before the members with that `team_id` are counted.
    ParentLock {
        /// The table of the parent row.
        table: String,
        /// The column by which the parent row is found, such as `id`.
        key: String,
    },
    /// A transaction at PostgreSQL's REPEATABLE READ writes rows without changing their values. The
    /// server then aborts one of two transactions that would otherwise commit a write skew.
    DummyWrite {
        /// The table of the rows.
        table: String,
        /// Which of its rows are written.
        rows: WrittenRows,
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
        /// The table, columns and conditions of the index.
        #[serde(skip)]
        uniqueness: Uniqueness,
    },
    /// Transactions run at a higher isolation level. The [changed statements](Fix::statements) are
    /// those with which the code overrides the default level.
    Isolation {
        /// The level.
        level: Isolation,
        /// Whether the level also becomes the default of all sessions.
        changes_default: bool,
    },
    /// A migration takes its table locks before anything else.
    TableLocks {
        /// The tables to lock, in the order in which the added statements lock them.
        tables: Vec<String>,
        /// Whether the locks are taken with `NOWAIT`, so that the migration fails if one is not
        /// free. Otherwise the migration waits for them, and avoids the deadlock by locking the
        /// tables in the same order as the application's requests.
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

/// The rows that a [dummy write](Change::DummyWrite) writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum WrittenRows {
    /// The row to which all the checked rows belong, such as the `team` row for `WHERE team_id = 7`.
    Parent,
    /// The rows that the check reads, one of which the other transaction updates or deletes.
    Checked,
    /// A row that the transactions read whichever values they work on, such as a row of settings.
    Fixed,
}

impl Change {
    /// Returns the error code that a migration gets if this change makes it stop waiting for a
    /// lock: `55P03` on PostgreSQL, or `1205` on MySQL and MariaDB. Returns `None` if the change
    /// adds neither `NOWAIT` nor a timeout.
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

/// The rule that a unique index enforces: no two rows that satisfy all the `filters` are equal in
/// all the `columns`.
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
    /// The name of the column that the condition tests, in lowercase.
    pub column: String,
    /// The values that satisfy the condition, as text without quotes. `None` means that the
    /// condition is `IS NULL`.
    pub values: Option<Vec<String>>,
    /// Whether the condition is negated, as in `NOT IN` or `IS NOT NULL`.
    pub is_negated: bool,
}

/// The reason why a scan cannot offer a unique index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Objection {
    /// The rows that some test has in the table would violate the index.
    Duplicates,
    /// Some request inserts into the table without first searching it by the indexed columns. The
    /// application may therefore allow duplicates there, which the index would reject.
    InsertWithoutCheck,
    /// The rows of some tests were not recorded, so it is unknown whether they would violate the
    /// index.
    UnknownRows,
}

/// Advice that has not been verified by a search. It is derived from the two statements that are
/// blamed for a finding: the *check*, a read whose result went stale, and the *act*, the write that
/// relied on that result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Unchecked {
    /// What the code must achieve.
    pub need: Need,
    /// The isolation level of the blamed transactions, if it keeps a lock from meeting the need. On
    /// PostgreSQL at REPEATABLE READ and above, the statement that waits for a lock has already taken
    /// the snapshot of its transaction, which therefore misses what the lock's holder commits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot_level: Option<Isolation>,
    /// The table that the stale read queried, or that the advice for a migration concerns, if it is
    /// known.
    pub table: Option<String>,
    /// The read whose result went stale. For a migration, the first of its statements that takes a
    /// lock.
    pub check: Sender,
    /// The write that relied on the stale read. For a migration, the statement that waits for a
    /// lock, or else its last one.
    pub act: Sender,
}

/// What the code must achieve, according to [`Unchecked`] advice. The *check* is the read whose
/// result went stale, and the *act* is the write that relied on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Need {
    /// The write failed on an existing unique index, because another request had inserted the same
    /// row since the check for it. The code must handle that error.
    HandleDuplicate,
    /// The write failed with a duplicate key that was computed from an earlier read, such as the
    /// highest number plus one. The code must repeat the read and the write.
    RetryDuplicate,
    /// All transactions run at SERIALIZABLE, and the server has aborted one to prevent the race. The
    /// code must repeat that transaction.
    RetryTransaction,
    /// The code reads one row and later writes that same row. The row must not change in between.
    KeepRows,
    /// The rows that the code reads must not change until the write that relies on them. Unlike
    /// with `KeepRows`, that write may be to other rows, so adding a condition to it may not help.
    KeepOtherRows,
    /// Only one process at a time may run the statement that is both the check and the act. It skips
    /// locked rows, so no lock on those rows can make it wait.
    TakeTurns,
    /// The read locks its rows, but runs outside a transaction. The lock is therefore released
    /// before the write that relies on it, and both need to be in one transaction.
    KeepLock,
    /// The code asks for an advisory lock, but no session holds one at the time of the act. The lock
    /// must be held from before the check until after the act.
    KeepAdvisoryLock,
    /// No row that matches the condition of the read may be inserted until the write that relies on
    /// its absence.
    KeepAbsent,
    /// The value that is read is kept in a web session or a cache, which a row lock cannot protect.
    /// It must be checked and changed in one atomic step.
    SharedRow,
    /// A process writes and then reads, and the read also sees a write that another process made in
    /// between. The write and the read must become atomic.
    ReadWithWrite,
    /// A process makes two writes, and another process saw only the first. The writes must become
    /// visible together.
    WriteTogether,
    /// A worker finishes a job after its lease has expired and the job has been claimed again. The
    /// write that finishes a job must succeed only for the latest claim. Here the check is the
    /// statement that took the lease, and the act is the one that took the job over.
    FenceLease,
    /// A job is claimed again although no fault has occurred. The job must be finished before its
    /// lease ends. The check and the act are the same as for [`Need::FenceLease`].
    KeepLease,
    /// The transactions of a deadlock must take their locks in the same order.
    LockOrder,
    /// A transaction on SQLite must take the write lock before it reads.
    BeginImmediate,
    /// On SQLite, a read and the write that relies on it must be in one transaction that starts
    /// with `BEGIN IMMEDIATE`.
    ImmediateTransaction,
    /// The advice concerns a migration.
    #[serde(untagged)]
    Migration(MigrationNeed),
}

impl Need {
    /// Returns whether the advice suggests locking the rows that the check reads.
    pub fn locks_rows(self) -> bool {
        matches!(self, Need::KeepRows | Need::KeepOtherRows)
    }

    /// Returns whether the advice suggests waiting for a lock on something that does not change, such
    /// as an advisory lock or a parent row, so that the check sees the work of the lock's last holder.
    pub fn may_wait_for_lock(self) -> bool {
        matches!(
            self,
            Need::KeepAbsent | Need::KeepAdvisoryLock | Need::KeepOtherRows | Need::TakeTurns
        )
    }
}

/// The kinds of [`Unchecked`] advice for a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum MigrationNeed {
    /// A migration must take its table locks at its start, in the order in which the application's
    /// requests lock those tables.
    LockTablesFirst,
    /// A migration deadlocks within a single statement that takes several locks, one after another.
    /// It must take those locks with `LOCK TABLE` before that statement.
    LockBeforeStatement,
    /// A migration must commit between its changes, since `LOCK TABLE` cannot take all of their locks.
    SplitTransaction,
    /// A request must be repeated if a schema change on MySQL or MariaDB makes it a deadlock victim.
    RetryBesideMigration,
    /// No transaction may wait for a session that is building or dropping an index concurrently.
    /// That session waits for older transactions to end, so they would deadlock.
    EndOlderTransactions,
    /// A migration must not wait long for a table lock, because others queue behind it.
    LimitLockWait,
    /// On MySQL or MariaDB, a migration must not wait long for a metadata lock, because other
    /// sessions queue behind it.
    LimitMetadataLockWait,
    /// A migration must release its table lock soon.
    HoldBriefly,
    /// The statement or transaction of a migration that did not get its lock must be retried.
    RetryMigration,
    /// The application code that is still running fails on the new schema. The schema must stay
    /// compatible with that code until it has been replaced.
    SupportOldRelease,
    /// An online `ALTER TABLE` on MySQL or MariaDB failed on a row that was written while it ran.
    /// It must block writes to the table.
    BuildWithoutWrites,
    /// A `CONCURRENTLY` statement failed on a row that the application had written, such as a
    /// duplicate for a new unique index. The application must stop writing such rows first. A table
    /// lock cannot help, because the statement cannot run in a transaction.
    StopRejectedWrites,
    /// A schema change failed on a row that the application had written, such as a duplicate for a
    /// new unique index. Either the application must stop writing such rows first, or the migration
    /// must lock the table from its cleanup of those rows until the schema change.
    LockBeforeCleanup,
    /// A schema change on PostgreSQL failed on a row that violates a new constraint. The remedies
    /// of `LockBeforeCleanup` apply. Alternatively, the constraint can be added as `NOT VALID`
    /// before the cleanup, which rejects new violations without checking the existing rows.
    ConstrainBeforeCleanup,
}

/// A statement, and the code that sends it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Sender {
    /// The name of the process that sends the statement in the counterexample.
    pub process: String,
    /// The name of the step that sends the statement, if it comes from a scenario file.
    pub step: Option<String>,
    /// The source locations that send the statement in the counterexample, each as `path:line`. The
    /// first is the location that is blamed for the race. The others send a statement of the same
    /// form.
    pub locations: Vec<String>,
    /// The ORM through which the program sends the statement, if the call stack shows one.
    pub orm: Option<Orm>,
    /// The statement's SQL command, such as `SELECT`.
    #[serde(skip)]
    pub verb: Verb,
    /// The statement's text, as written in a scenario file or sent by a program.
    pub sql: String,
    /// The name of the function that sends the query, if the fix or the advice is to lock its rows,
    /// and that function returns before the write. Such a helper may have other callers that run
    /// outside a transaction, so the report suggests a separate locking query.
    #[serde(rename = "getter", skip_serializing_if = "Option::is_none")]
    pub helper: Option<String>,
}

/// A statement that a [`Fix`] changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ChangedStatement {
    /// The statement before the change.
    #[serde(flatten)]
    pub sender: Sender,
    /// Whether the statement is a query that returns rows of a table, as opposed to an aggregate or
    /// a write.
    #[serde(skip)]
    pub is_row_query: bool,
    /// Whether the fix locks the rows that the statement finds, but its isolation level is too low to
    /// keep further rows from matching. The lock then protects nothing while no row matches, and a query
    /// that has waited for it misses a new row that sorts before the locked ones.
    #[serde(skip)]
    pub admits_new_rows: bool,
    /// Whether the fix adds a transaction whose lock works only at READ COMMITTED, for the reason that
    /// [`Unchecked::snapshot_level`] gives. The user's driver may start that transaction at a higher level.
    #[serde(skip)]
    pub needs_read_committed: bool,
    /// The statement's new text, if the fix changes it.
    pub new_sql: Option<String>,
    /// The statements that the fix adds before this one, separated by semicolons. If this one is a
    /// multi-statement batch into which they are inserted, `new_sql` contains them too.
    pub before: Option<String>,
    /// A statement that the fix adds directly after this one, such as `UNLOCK TABLES`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    /// Whether the fix starts a new transaction at this statement, which also includes the
    /// statements that follow it.
    pub adds_transaction: bool,
    /// Whether the added transaction is an outer one, which also encloses the transactions that the
    /// code itself begins and commits later.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub joins_transactions: bool,
}

/// The description of a [`Fix`] or of [`Unchecked`] advice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advice {
    /// Whether the change was verified by a search and causes no new error that the program would
    /// have to handle or retry.
    pub is_fix: bool,
    /// Whether the case was searched again with the change.
    pub is_checked: bool,
    /// A few words in the imperative, without a source location, such as `add a unique index`.
    pub summary: String,
    /// One sentence in the imperative without a final period, which starts in lowercase.
    pub sentence: String,
    /// Further lines: the SQL to use, how to write the change in the program's ORM, and hints.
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
    /// Describes the verified fix or, if none was found, the unverified advice. Returns `None` if
    /// there is neither.
    pub fn advice(&self) -> Option<Advice> {
        if let Some(fix) = self.found.first() {
            let mut advice = fix.advice(&self.orms);
            // The reader may wonder why a lock, which needs no retry, is not suggested instead.
            if matches!(fix.change, Change::Isolation { .. }) {
                let level = self
                    .unchecked
                    .as_ref()
                    .and_then(|other| other.snapshot_level);
                advice.details.extend(level.map(words::snapshot_warning));
            }
            let alternative = self.alternative.as_ref();
            advice.details.extend(alternative.map(Fix::as_alternative));
            return Some(advice);
        }
        let obstacle = self.obstacle().map(|text| format!(": {text}"));
        let evidence = format!("Not checked{}.", obstacle.unwrap_or_default());
        let mut advice = self.unchecked.as_ref()?.advice(evidence);
        let later = self.later_deadlock.as_ref();
        advice.details.extend(later.map(migration::later_deadlock));
        Some(advice)
    }

    /// Returns a clause that says why no fix was found, and which changes were tried. Returns
    /// `None` if there is [advice](Self::advice), which includes that reason itself, or if no fix
    /// was looked for.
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
