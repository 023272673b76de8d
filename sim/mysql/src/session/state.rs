//! Session state: settings, the SQL-level transaction and the pending request.

use std::collections::BTreeMap;
use std::hash::Hash;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::database::{Request, Response};
use rowlock_engine::dataflow::View;
use rowlock_engine::world::Digest;
use rowlock_model::preemption::PreemptionPoint;
use rowlock_model::{DbError, Isolation, QueryResult, TransactionStatus, Value};
use rowlock_sql_mysql_sqlite::types::Collation;

use super::sql_mode::SqlMode;
use super::timeouts::{DEFAULT_ROW_TIMEOUT_S, IdleTimeouts};
use crate::flavor::Flavor;
use crate::protocol::Attachment;
use crate::storage::journal::StatementJournal;

/// The action that follows the end of a transaction (`completion_type`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Completion {
    /// No action.
    #[default]
    NoChain,
    /// A new transaction begins.
    Chain,
    /// The session disconnects.
    Release,
}

impl Completion {
    /// All values, in numeric order.
    pub const ALL: [Completion; 3] = [Completion::NoChain, Completion::Chain, Completion::Release];

    /// Returns the name used as the value of the variable.
    pub fn name(self) -> &'static str {
        match self {
            Completion::NoChain => "NO_CHAIN",
            Completion::Chain => "CHAIN",
            Completion::Release => "RELEASE",
        }
    }
}

/// The session settings that affect concurrency.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Settings {
    /// `autocommit`.
    pub autocommit: bool,
    /// `transaction_isolation`.
    pub isolation: Isolation,
    /// `transaction_read_only`.
    pub read_only: bool,
    /// `innodb_lock_wait_timeout`, in seconds.
    pub row_timeout_s: i64,
    /// `lock_wait_timeout`, in seconds.
    pub metadata_timeout_s: i64,
    /// `max_execution_time` (MySQL) or `max_statement_time` (MariaDB), in microseconds. 0 means no
    /// limit.
    pub statement_timeout_micros: i64,
    /// `innodb_snapshot_isolation` (MariaDB).
    pub snapshot_isolation: bool,
    /// `sql_mode`.
    pub sql_mode: SqlMode,
    /// `wait_timeout` and its MariaDB relatives.
    pub idle: IdleTimeouts,
    /// The offset of `time_zone` from UTC, in minutes. Positive east of Greenwich.
    pub utc_offset_minutes: i16,
    /// `collation_connection`.
    pub collation: Collation,
    /// The highest character that all of the connection's character sets encode as UTF-8 does.
    pub max_char: char,
    /// Whether notes are recorded (`sql_notes`, and `note_verbosity` on MariaDB).
    pub records_notes: bool,
    /// `group_concat_max_len`, in bytes.
    pub group_concat_limit: i64,
    /// `unique_checks`.
    pub unique_checks: bool,
    /// `low_priority_updates`.
    pub low_priority_updates: bool,
    /// `completion_type`.
    pub completion: Completion,
    /// `foreign_key_checks`.
    pub foreign_key_checks: bool,
    /// `innodb_table_locks`: whether `LOCK TABLES` also takes InnoDB table locks.
    pub table_locks: bool,
    /// `innodb_deadlock_detect` (global only).
    pub detects_deadlocks: bool,
    /// `innodb_rollback_on_timeout` (global only).
    pub rolls_back_on_timeout: bool,
    /// `div_precision_increment`.
    pub division_digits: u8,
    /// Any other variables that have been set.
    pub others: BTreeMap<Arc<str>, Value>,
}

impl Settings {
    /// Returns `max_allowed_packet`.
    pub(crate) fn max_packet_bytes(&self, flavor: Flavor) -> usize {
        let raised = self
            .others
            .get("max_allowed_packet")
            .and_then(Value::as_int);
        let default = if flavor.is_mariadb() {
            16 << 20
        } else {
            64 << 20
        };
        // The servers cap the setting at 1 GiB.
        raised.map_or(default, |bytes| bytes.clamp(0, 1 << 30) as usize)
    }

    /// Returns the default settings.
    pub fn new(flavor: Flavor, isolation: Isolation) -> Settings {
        Settings {
            autocommit: true,
            isolation,
            read_only: false,
            row_timeout_s: DEFAULT_ROW_TIMEOUT_S,
            metadata_timeout_s: flavor.metadata_timeout_s(),
            statement_timeout_micros: 0,
            snapshot_isolation: flavor.snapshot_isolation,
            sql_mode: SqlMode::default_for(flavor),
            idle: IdleTimeouts::DEFAULT,
            utc_offset_minutes: 0,
            collation: flavor.collation(),
            max_char: char::MAX,
            records_notes: true,
            group_concat_limit: if flavor.is_mariadb() { 1 << 20 } else { 1_024 },
            unique_checks: true,
            low_priority_updates: false,
            completion: Completion::NoChain,
            foreign_key_checks: true,
            table_locks: true,
            detects_deadlocks: true,
            rolls_back_on_timeout: false,
            division_digits: 4,
            others: BTreeMap::new(),
        }
    }

    /// Returns the offset of `time_zone` from UTC, in microseconds.
    pub fn utc_offset_micros(&self) -> i64 {
        i64::from(self.utc_offset_minutes) * 60_000_000
    }

    /// Returns the settings that plans depend on.
    pub(crate) fn for_binding(&self) -> BindSettings {
        BindSettings {
            division_digits: self.division_digits,
            collation: self.collation,
            only_full_group_by: self.sql_mode.contains(SqlMode::ONLY_FULL_GROUP_BY),
        }
    }
}

/// The settings that affect binding. A plan is valid only while they are unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BindSettings {
    /// `div_precision_increment`.
    pub division_digits: u8,
    /// `collation_connection`.
    pub collation: Collation,
    /// Whether `sql_mode` includes `ONLY_FULL_GROUP_BY`.
    pub only_full_group_by: bool,
}

/// Characteristics that apply to the next transaction only (`SET TRANSACTION`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct NextTransaction {
    /// The isolation level.
    pub isolation: Option<Isolation>,
    /// Whether the transaction is read-only.
    pub read_only: Option<bool>,
}

/// An open savepoint.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Savepoint {
    /// The savepoint name.
    pub name: Arc<str>,
    /// The length of the undo log at the savepoint. `None` if InnoDB had not joined yet, in which
    /// case rolling back ends the InnoDB transaction.
    pub undo_len: Option<usize>,
}

/// The reason why a pending request has not completed.
#[derive(Clone, Debug, PartialEq)]
pub enum WaitReason {
    /// It waits for a row lock.
    Row,
    /// It waits for a metadata lock.
    Metadata,
    /// It waits for a `GET_LOCK` lock.
    UserLock,
    /// It waits for the clock (`SLEEP`).
    Sleep,
    /// It waits for statements that use tables (`FLUSH TABLES WITH READ LOCK`).
    Flush,
    /// It was preempted at this point.
    Pause(PreemptionPoint),
    /// It was aborted from outside, and this response is yet to be delivered.
    Aborted(Box<Response>),
}

/// The info message that accompanies a result, such as `Rows matched: 1  Changed: 1  Warnings: 0`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InfoMessage {
    /// No message.
    #[default]
    Empty,
    /// The message of a multi-row insert or a table change.
    Records {
        /// The number of records.
        records: u64,
        /// The number of warnings.
        warnings: usize,
    },
    /// The message of an update.
    Rows {
        /// The number of rows matched.
        matched: u64,
        /// The number of rows changed.
        changed: u64,
        /// The number of warnings.
        warnings: usize,
    },
    /// The server sends a message that is not modeled, such as the number of duplicates among
    /// several rows.
    NotModeled,
}

/// One row of `SHOW WARNINGS`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Diagnostic {
    /// `Note`, `Warning` or `Error`.
    pub level: &'static str,
    /// The error code.
    pub code: u16,
    /// The SQLSTATE.
    pub state: Arc<str>,
    /// The message text.
    pub message: Arc<str>,
}

/// A request that has started and is waiting.
#[derive(Clone, Debug)]
pub struct PendingRequest {
    /// The request.
    pub request: Request,
    /// For a multi-statement request, the index of the waiting statement.
    pub statement: usize,
    /// For a multi-statement request, the results of the preceding statements.
    pub results: Vec<QueryResult>,
    /// The journal of the waiting statement.
    pub journal: StatementJournal,
    /// The SQL text of the waiting statement.
    pub text: Arc<str>,
    /// The reason for waiting.
    pub waiting: WaitReason,
    /// The time at which the wait times out, in microseconds since the Unix epoch.
    pub deadline_micros: Option<i64>,
}

/// The SQL-level state of one session.
#[derive(Clone, Debug)]
pub struct SessionState {
    /// The session's settings.
    pub settings: Settings,
    /// See [`NextTransaction`].
    pub next: NextTransaction,
    /// Whether a transaction is open.
    pub in_transaction: bool,
    /// The isolation level of the open transaction, or of the current autocommit statement.
    pub level: Isolation,
    /// Whether that transaction is read-only.
    pub read_only: bool,
    /// The savepoints of that transaction.
    pub savepoints: Vec<Savepoint>,
    /// The tables locked by `LOCK TABLES`, with `true` for a write lock.
    pub locked_tables: BTreeMap<Arc<str>, bool>,
    /// The user variables (`@name`).
    pub variables: Rc<BTreeMap<Arc<str>, Value>>,
    /// `LAST_INSERT_ID()`.
    pub last_insert_id: i64,
    /// The insert ID that the last statement reported to the client, or 0. Not part of the
    /// fingerprint, because no later statement reads it.
    pub reported_id: i64,
    /// The info message of the last statement. Not part of the fingerprint, because no later
    /// statement reads it.
    pub info_message: InfoMessage,
    /// `ROW_COUNT()`.
    pub row_count: i64,
    /// `FOUND_ROWS()`.
    pub found_rows: i64,
    /// The diagnostics area of the last statement (`SHOW WARNINGS`).
    pub diagnostics: Rc<[Diagnostic]>,
    /// The current database.
    pub schema: Arc<str>,
    /// Whether the client wants matched rows counted instead of changed rows (`CLIENT_FOUND_ROWS`).
    pub reports_found_rows: bool,
    /// The number of calls to `UUID()`.
    pub uuid_count: u64,
    /// The number of earlier connections that have had the ID of this session.
    pub predecessors: u32,
    /// The statements prepared with `PREPARE`, by name.
    pub prepared: Rc<BTreeMap<Arc<str>, PreparedText>>,
    /// The state for a client that speaks the wire protocol.
    pub attachment: Option<Rc<Attachment>>,
    /// The pending request.
    pub pending: Option<Rc<PendingRequest>>,
    /// The time at which the session's idle timeout expires, in microseconds since the Unix epoch.
    pub idle_deadline_micros: Option<i64>,
    /// If the session has been terminated, the error that further requests get.
    pub closed_error: Option<Box<DbError>>,
}

/// A statement prepared with `PREPARE`.
#[derive(Clone, Debug, Hash)]
pub struct PreparedText {
    /// The SQL text.
    pub text: Arc<str>,
    /// The database that was current, in which the server resolves the names in the text.
    pub database: Arc<str>,
}

impl SessionState {
    /// Creates the state of a new session.
    pub fn new(settings: Settings, schema: Arc<str>) -> SessionState {
        SessionState {
            next: NextTransaction::default(),
            in_transaction: false,
            level: settings.isolation,
            read_only: false,
            savepoints: Vec::new(),
            locked_tables: BTreeMap::new(),
            variables: Rc::default(),
            last_insert_id: 0,
            reported_id: 0,
            info_message: InfoMessage::Empty,
            row_count: 0,
            found_rows: 0,
            diagnostics: Rc::new([]),
            schema,
            reports_found_rows: false,
            uuid_count: 0,
            predecessors: 0,
            prepared: Rc::default(),
            attachment: None,
            pending: None,
            idle_deadline_micros: None,
            closed_error: None,
            settings,
        }
    }

    /// Returns the transaction status that the server reports after each message.
    pub fn status(&self) -> TransactionStatus {
        if self.in_transaction {
            TransactionStatus::InTransaction
        } else {
            TransactionStatus::Idle
        }
    }

    /// Adds all state that affects the session's future behavior to `digest`. Row counts, the
    /// insert ID and warnings are included only with `with_diagnostics`, that is, if some program
    /// reads them.
    pub fn digest(&self, with_diagnostics: bool, digest: &mut Digest) {
        if self.predecessors > 0 {
            self.predecessors.hash(digest);
        }
        if let Some(error) = &self.closed_error {
            digest.word(1);
            error.code.hash(digest);
        }
        self.settings.hash(digest);
        digest.timestamp(self.idle_deadline_micros.unwrap_or(i64::MIN));
        self.next.hash(digest);
        self.in_transaction.hash(digest);
        self.level.hash(digest);
        self.read_only.hash(digest);
        self.savepoints.hash(digest);
        self.locked_tables.hash(digest);
        self.variables.hash(digest);
        if with_diagnostics {
            self.last_insert_id.hash(digest);
            self.row_count.hash(digest);
            self.found_rows.hash(digest);
        }
        self.reports_found_rows.hash(digest);
        if self.uuid_count > 0 && !View::omitted_session_state().0 {
            self.uuid_count.hash(digest);
        }
        if !self.prepared.is_empty() {
            self.prepared.hash(digest);
        }
        if with_diagnostics && !self.diagnostics.is_empty() {
            self.diagnostics.hash(digest);
        }
        self.schema.hash(digest);
        if let Some(attachment) = &self.attachment {
            attachment.digest(digest);
        }
        if let Some(pending) = &self.pending {
            pending.request.hash(digest);
            pending.statement.hash(digest);
            pending.results.hash(digest);
            pending.journal.digest(digest);
            match &pending.waiting {
                WaitReason::Row => digest.word(1),
                WaitReason::Metadata => digest.word(2),
                WaitReason::UserLock => digest.word(3),
                WaitReason::Sleep => digest.word(4),
                WaitReason::Flush => digest.word(6),
                WaitReason::Pause(point) => {
                    digest.word(5);
                    (point.kind, &point.object, &point.locks).hash(digest);
                }
                WaitReason::Aborted(response) => response.hash(digest),
            }
            match pending.deadline_micros {
                Some(at) if at < i64::MAX && View::is_out_of_reach(at) => digest.word(0),
                deadline => {
                    digest.word(1);
                    digest.timestamp(deadline.unwrap_or(i64::MIN));
                }
            }
        }
    }
}
