//! The syntax tree of session and transaction control statements (`BEGIN`, `SET`, `SAVEPOINT`,
//! `LOCK TABLE`), and of the DDL statements that `sqlparser` does not support.

pub use copy::ClientCopy;
pub use cursor::Direction;
use std::sync::Arc;

use rowlock_model::Isolation;

mod copy;
mod cursor;
mod parse;
mod role;
mod sequence;
mod storage;

pub(super) use parse::{parse, relation};
pub(crate) use storage::boolean_parameter;

/// The transaction characteristics that a statement specifies. `None` means unspecified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct TransactionModes {
    /// `ISOLATION LEVEL`.
    pub isolation: Option<Isolation>,
    /// `READ ONLY` (true) or `READ WRITE`.
    pub read_only: Option<bool>,
    /// `DEFERRABLE` (true) or `NOT DEFERRABLE`.
    pub deferrable: Option<bool>,
}

/// The table lock modes, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum TableLockMode {
    /// `ACCESS SHARE`.
    AccessShare,
    /// `ROW SHARE`.
    RowShare,
    /// `ROW EXCLUSIVE`.
    RowExclusive,
    /// `SHARE UPDATE EXCLUSIVE`.
    ShareUpdateExclusive,
    /// `SHARE`.
    Share,
    /// `SHARE ROW EXCLUSIVE`.
    ShareRowExclusive,
    /// `EXCLUSIVE`.
    Exclusive,
    /// `ACCESS EXCLUSIVE`.
    AccessExclusive,
}

/// The value assigned to a configuration parameter.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Setting {
    /// `DEFAULT`.
    Default,
    /// The values as written, without quotes. There are several only if the statement has a list.
    Values(Vec<Arc<str>>),
}

/// A relation name in a control statement.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RelationName {
    /// The schema, if written.
    pub schema: Option<Arc<str>>,
    /// The name.
    pub name: Arc<str>,
    /// The byte offset in the SQL string.
    pub position: usize,
}

/// The constraints that `SET CONSTRAINTS` applies to.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Constraints {
    /// `ALL`.
    All,
    /// A list of constraint names.
    Named(Vec<Arc<str>>),
}

/// One option of `ALTER SEQUENCE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SequenceChange {
    /// `AS`, with the size of the integer type in bytes.
    Type(u8),
    /// `INCREMENT BY`.
    Increment(i64),
    /// `MINVALUE`; `None` is `NO MINVALUE`.
    Min(Option<i64>),
    /// `MAXVALUE`; `None` is `NO MAXVALUE`.
    Max(Option<i64>),
    /// `START WITH`.
    Start(i64),
    /// `RESTART`; `None` restarts at the start value.
    Restart(Option<i64>),
    /// `CYCLE`, `NO CYCLE`.
    Cycle(bool),
    /// `CACHE 1`.
    Cache,
}

/// A privilege on a table (manual, 5.7 "Privileges").
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Privilege {
    /// `SELECT`.
    Select,
    /// `INSERT`.
    Insert,
    /// `UPDATE`.
    Update,
    /// `DELETE`.
    Delete,
    /// `TRUNCATE`.
    Truncate,
    /// `REFERENCES`.
    References,
    /// `TRIGGER`.
    Trigger,
}

impl Privilege {
    /// All table privileges.
    pub const ALL: [Privilege; 7] = [
        Privilege::Select,
        Privilege::Insert,
        Privilege::Update,
        Privilege::Delete,
        Privilege::Truncate,
        Privilege::References,
        Privilege::Trigger,
    ];

    /// Returns the SQL keyword, in uppercase.
    pub fn name(self) -> &'static str {
        match self {
            Privilege::Select => "SELECT",
            Privilege::Insert => "INSERT",
            Privilege::Update => "UPDATE",
            Privilege::Delete => "DELETE",
            Privilege::Truncate => "TRUNCATE",
            Privilege::References => "REFERENCES",
            Privilege::Trigger => "TRIGGER",
        }
    }
}

/// A session or transaction control statement, or another statement handled by the same parser.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Control {
    /// `BEGIN` (tag `BEGIN`) or `START TRANSACTION` (tag `START TRANSACTION`).
    Begin {
        /// The requested transaction characteristics.
        modes: TransactionModes,
        /// Whether it was written as `START TRANSACTION`.
        start: bool,
    },
    /// `COMMIT`, `END`.
    Commit {
        /// `AND CHAIN`.
        chain: bool,
    },
    /// `ROLLBACK`, `ABORT`.
    Rollback {
        /// `AND CHAIN`.
        chain: bool,
    },
    /// `SAVEPOINT`.
    Savepoint(Arc<str>),
    /// `RELEASE [SAVEPOINT]`.
    Release(Arc<str>),
    /// `ROLLBACK TO [SAVEPOINT]`.
    RollbackTo(Arc<str>),
    /// `SET TRANSACTION`.
    SetTransaction(TransactionModes),
    /// `SET SESSION CHARACTERISTICS AS TRANSACTION`.
    SetCharacteristics(TransactionModes),
    /// `SET [SESSION | LOCAL] name = value`.
    Set {
        /// `LOCAL`.
        local: bool,
        /// The parameter name, in lowercase.
        name: Arc<str>,
        /// The value.
        value: Setting,
    },
    /// `RESET name`; `None` is `RESET ALL`.
    Reset(Option<Arc<str>>),
    /// `SHOW name`; `None` is `SHOW ALL`.
    Show(Option<Arc<str>>),
    /// `SET CONSTRAINTS .. DEFERRED | IMMEDIATE`.
    SetConstraints {
        /// The affected constraints.
        constraints: Constraints,
        /// `DEFERRED`.
        deferred: bool,
    },
    /// `LOCK TABLE`.
    LockTable {
        /// The tables.
        tables: Vec<RelationName>,
        /// Those of the tables that are marked `ONLY`.
        only: Vec<RelationName>,
        /// The mode (`ACCESS EXCLUSIVE` if none is written).
        mode: TableLockMode,
        /// `NOWAIT`.
        nowait: bool,
    },
    /// `PREPARE TRANSACTION 'id'`.
    PrepareTransaction(Arc<str>),
    /// `COMMIT PREPARED 'id'`.
    CommitPrepared(Arc<str>),
    /// `ROLLBACK PREPARED 'id'`.
    RollbackPrepared(Arc<str>),
    /// `PREPARE name [(types)] AS statement`.
    Prepare {
        /// The name.
        name: Arc<str>,
        /// The names of the parameter types.
        types: Vec<Arc<str>>,
        /// The SQL text of the statement.
        statement: Arc<str>,
        /// The byte offset of the statement in the SQL string.
        offset: usize,
    },
    /// `EXECUTE name [(arguments)]`.
    Execute {
        /// The name.
        name: Arc<str>,
        /// The text of each argument, an expression without column references.
        args: Vec<Arc<str>>,
    },
    /// `DEALLOCATE name`; `None` is `ALL`.
    Deallocate(Option<Arc<str>>),
    /// `DISCARD ALL | PLANS | SEQUENCES | TEMP`, with the keyword in uppercase.
    Discard(Arc<str>),
    /// `DECLARE name CURSOR FOR query`.
    Declare {
        /// The name.
        name: Arc<str>,
        /// `SCROLL`, `NO SCROLL`.
        scroll: Option<bool>,
        /// `WITH HOLD`.
        hold: bool,
        /// The text of the query.
        query: Arc<str>,
    },
    /// `FETCH`, `MOVE`.
    Fetch {
        /// The cursor.
        name: Arc<str>,
        /// The direction and row count.
        direction: Direction,
        /// Whether this is `MOVE`, which returns no rows.
        is_move: bool,
    },
    /// `CLOSE name`; `None` is `ALL`.
    Close(Option<Arc<str>>),
    /// `CALL` with parameters.
    Call {
        /// The text of a query that calls the procedure.
        query: Arc<str>,
    },
    /// `COPY` from or to the client.
    Copy(ClientCopy),
    /// `LISTEN channel`.
    Listen(Arc<str>),
    /// `UNLISTEN channel`; `None` is `*`.
    Unlisten(Option<Arc<str>>),
    /// `NOTIFY channel [, 'payload']`.
    Notify {
        /// The channel.
        channel: Arc<str>,
        /// The payload.
        payload: Arc<str>,
    },
    /// `ALTER SEQUENCE`.
    AlterSequence {
        /// The sequence.
        name: RelationName,
        /// `IF EXISTS`.
        if_exists: bool,
        /// The options, in the order written.
        changes: Vec<SequenceChange>,
    },
    /// `ALTER INDEX .. SET (fastupdate = ..)`, or `RESET`, which restores the default.
    SetFastUpdate {
        /// The index.
        name: RelationName,
        /// `IF EXISTS`.
        if_exists: bool,
        /// The new value.
        on: bool,
    },
    /// `CREATE ROLE`, `CREATE USER`.
    CreateRole {
        /// The role name.
        name: Arc<str>,
        /// `SUPERUSER`.
        superuser: bool,
    },
    /// `DROP ROLE`, `DROP USER`.
    DropRoles {
        /// The role names.
        names: Vec<Arc<str>>,
        /// `IF EXISTS`.
        if_exists: bool,
    },
    /// `GRANT` or `REVOKE` of privileges on tables.
    Grant {
        /// `true` for `GRANT`, `false` for `REVOKE`.
        is_grant: bool,
        /// The privileges.
        privileges: Vec<Privilege>,
        /// The tables.
        tables: Vec<RelationName>,
        /// The roles that gain or lose the privileges.
        roles: Vec<Arc<str>>,
    },
    /// `ANALYZE` or `VACUUM`.
    Maintain {
        /// Whether this is `VACUUM`, which cannot run inside a transaction block.
        vacuum: bool,
        /// Whether this is `VACUUM FULL`, which rewrites the tables.
        full: bool,
        /// Whether column statistics are collected.
        analyze: bool,
        /// The tables, or empty for all tables.
        tables: Vec<RelationName>,
    },
}
