//! The `performance_schema` and `information_schema` views of locks, transactions and sessions.
//!
//! Transaction and thread IDs are derived from session IDs. They distinguish sessions as on a real
//! server, and are the same in every run.

use std::sync::Arc;

use rowlock_engine::observation::Observed;
use rowlock_engine::{server_ids, uncommitted};
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Isolation, Row, Value};
use rowlock_sql_mysql_sqlite::catalog::{VirtualTable, unqualified};
use rowlock_sql_mysql_sqlite::types::DeclaredType;

use crate::flavor::Flavor;
use crate::lock::mdl::kind_and_name;
use crate::lock::{LockKind, RecordLock};
use crate::session::sql_mode::SqlMode;
use crate::session::state::WaitReason;
use crate::storage::key::Pos;
use crate::storage::store::Store;

const TEXT: DeclaredType = DeclaredType::Varchar(1024);
const NUMBER: DeclaredType = DeclaredType::Int {
    bytes: 8,
    unsigned: true,
};
const DATETIME: DeclaredType = DeclaredType::DateTime(0);

type Columns = &'static [(&'static str, DeclaredType)];

const DATA_LOCKS: Columns = &[
    ("ENGINE", TEXT),
    ("ENGINE_LOCK_ID", TEXT),
    ("ENGINE_TRANSACTION_ID", NUMBER),
    ("THREAD_ID", NUMBER),
    ("EVENT_ID", NUMBER),
    ("OBJECT_SCHEMA", TEXT),
    ("OBJECT_NAME", TEXT),
    ("PARTITION_NAME", TEXT),
    ("SUBPARTITION_NAME", TEXT),
    ("INDEX_NAME", TEXT),
    ("OBJECT_INSTANCE_BEGIN", NUMBER),
    ("LOCK_TYPE", TEXT),
    ("LOCK_MODE", TEXT),
    ("LOCK_STATUS", TEXT),
    ("LOCK_DATA", TEXT),
];

const DATA_LOCK_WAITS: Columns = &[
    ("ENGINE", TEXT),
    ("REQUESTING_ENGINE_LOCK_ID", TEXT),
    ("REQUESTING_ENGINE_TRANSACTION_ID", NUMBER),
    ("REQUESTING_THREAD_ID", NUMBER),
    ("REQUESTING_EVENT_ID", NUMBER),
    ("REQUESTING_OBJECT_INSTANCE_BEGIN", NUMBER),
    ("BLOCKING_ENGINE_LOCK_ID", TEXT),
    ("BLOCKING_ENGINE_TRANSACTION_ID", NUMBER),
    ("BLOCKING_THREAD_ID", NUMBER),
    ("BLOCKING_EVENT_ID", NUMBER),
    ("BLOCKING_OBJECT_INSTANCE_BEGIN", NUMBER),
];

const METADATA_LOCKS: Columns = &[
    ("OBJECT_TYPE", TEXT),
    ("OBJECT_SCHEMA", TEXT),
    ("OBJECT_NAME", TEXT),
    ("LOCK_TYPE", TEXT),
    ("LOCK_DURATION", TEXT),
    ("LOCK_STATUS", TEXT),
    ("OWNER_THREAD_ID", NUMBER),
    ("OWNER_EVENT_ID", NUMBER),
];

const THREADS: Columns = &[("THREAD_ID", NUMBER), ("PROCESSLIST_ID", NUMBER)];

const INNODB_TRX: Columns = &[
    ("trx_id", NUMBER),
    ("trx_state", TEXT),
    ("trx_started", DATETIME),
    ("trx_requested_lock_id", TEXT),
    ("trx_wait_started", DATETIME),
    ("trx_weight", NUMBER),
    ("trx_mysql_thread_id", NUMBER),
    ("trx_query", TEXT),
    ("trx_operation_state", TEXT),
    ("trx_tables_in_use", NUMBER),
    ("trx_tables_locked", NUMBER),
    ("trx_lock_structs", NUMBER),
    ("trx_lock_memory_bytes", NUMBER),
    ("trx_rows_locked", NUMBER),
    ("trx_rows_modified", NUMBER),
    ("trx_concurrency_tickets", NUMBER),
    ("trx_isolation_level", TEXT),
    ("trx_unique_checks", NUMBER),
    ("trx_foreign_key_checks", NUMBER),
    ("trx_last_foreign_key_error", TEXT),
    ("trx_adaptive_hash_latched", NUMBER),
    ("trx_adaptive_hash_timeout", NUMBER),
    ("trx_is_read_only", NUMBER),
    ("trx_autocommit_non_locking", NUMBER),
    ("trx_schedule_weight", NUMBER),
];

/// The `innodb_trx` columns that only MySQL has.
const NOT_IN_MARIADB: &[&str] = &[
    "trx_adaptive_hash_latched",
    "trx_adaptive_hash_timeout",
    "trx_schedule_weight",
];

/// The data for `DESCRIBE information_schema.innodb_trx`: the type on MySQL, the type on MariaDB,
/// and nullability.
const INNODB_TRX_TYPES: &[(&str, &str, bool)] = {
    const BIG: &str = "bigint unsigned";
    const BIG_MARIADB: &str = "bigint(21) unsigned";
    const LEVELS: &str =
        "enum('READ UNCOMMITTED','READ COMMITTED','REPEATABLE READ','SERIALIZABLE')";
    &[
        (BIG, BIG_MARIADB, false),
        ("varchar(13)", "varchar(13)", false),
        ("datetime", "datetime", false),
        ("varchar(126)", "varchar(81)", true),
        ("datetime", "datetime", true),
        (BIG, BIG_MARIADB, false),
        (BIG, BIG_MARIADB, false),
        ("varchar(1024)", "varchar(1024)", true),
        ("varchar(64)", "varchar(64)", true),
        (BIG, BIG_MARIADB, false),
        (BIG, BIG_MARIADB, false),
        (BIG, BIG_MARIADB, false),
        (BIG, BIG_MARIADB, false),
        (BIG, BIG_MARIADB, false),
        (BIG, BIG_MARIADB, false),
        (BIG, BIG_MARIADB, false),
        ("varchar(16)", LEVELS, false),
        ("int", "int(1)", false),
        ("int", "int(1)", false),
        ("varchar(256)", "varchar(256)", true),
        ("int", "", false),
        (BIG, "", false),
        ("int", "int(1)", false),
        ("int", "int(1)", false),
        (BIG, "", true),
    ]
};

const INNODB_LOCKS: Columns = &[
    ("lock_id", TEXT),
    ("lock_trx_id", NUMBER),
    ("lock_mode", TEXT),
    ("lock_type", TEXT),
    ("lock_table", TEXT),
    ("lock_index", TEXT),
    ("lock_space", NUMBER),
    ("lock_page", NUMBER),
    ("lock_rec", NUMBER),
    ("lock_data", TEXT),
];

/// The `innodb_locks` columns that locate a record in the data files, which are not modeled.
const PHYSICAL_POSITION: &[&str] = &["lock_space", "lock_page", "lock_rec"];

const INNODB_LOCK_WAITS: Columns = &[
    ("requesting_trx_id", NUMBER),
    ("requested_lock_id", TEXT),
    ("blocking_trx_id", NUMBER),
    ("blocking_lock_id", TEXT),
];

const PROCESSLIST: Columns = &[
    ("ID", NUMBER),
    ("USER", TEXT),
    ("HOST", TEXT),
    ("DB", TEXT),
    ("COMMAND", TEXT),
    ("TIME", NUMBER),
    ("STATE", TEXT),
    ("INFO", TEXT),
];

const SCHEMATA: Columns = &[
    ("CATALOG_NAME", TEXT),
    ("SCHEMA_NAME", TEXT),
    ("DEFAULT_CHARACTER_SET_NAME", TEXT),
    ("DEFAULT_COLLATION_NAME", TEXT),
    ("SQL_PATH", TEXT),
    ("DEFAULT_ENCRYPTION", TEXT),
];

/// Returns the columns of a system view, if this server has it.
fn columns(flavor: Flavor, schema: &str, name: &str) -> Option<Columns> {
    let mysql = !flavor.is_mariadb();
    match (schema, name) {
        ("performance_schema", "data_locks") if mysql => Some(DATA_LOCKS),
        ("performance_schema", "data_lock_waits") if mysql => Some(DATA_LOCK_WAITS),
        ("performance_schema", "metadata_locks") if mysql => Some(METADATA_LOCKS),
        ("performance_schema", "threads") if mysql => Some(THREADS),
        ("information_schema", "innodb_trx") => Some(INNODB_TRX),
        ("information_schema", "innodb_locks") if !mysql => Some(INNODB_LOCKS),
        ("information_schema", "innodb_lock_waits") if !mysql => Some(INNODB_LOCK_WAITS),
        ("information_schema", "processlist") => Some(PROCESSLIST),
        ("information_schema", "schemata") => Some(SCHEMATA),
        _ => None,
    }
}

/// Returns the system view with this schema and name.
pub fn find(flavor: Flavor, schema: &str, name: &str) -> Option<Arc<VirtualTable>> {
    let schema = schema.to_ascii_lowercase();
    let name = name.to_ascii_lowercase();
    if schema == "information_schema"
        && let Some(described) = super::information_schema::find(flavor, &name)
            .or_else(|| super::stored_objects::find(flavor, &name))
    {
        return Some(Arc::new(described));
    }
    let columns = columns(flavor, &schema, &name)?.iter();
    let columns =
        columns.filter(|(name, _)| !flavor.is_mariadb() || !NOT_IN_MARIADB.contains(name));
    let column = |(name, ty): &(&str, DeclaredType)| match *name {
        "DEFAULT_ENCRYPTION" if flavor.is_mariadb() => ("SCHEMA_COMMENT".into(), ty.clone()),
        name => (name.into(), ty.clone()),
    };
    Some(Arc::new(VirtualTable {
        name: format!("{schema}.{name}").into(),
        columns: columns.map(column).collect(),
        untracked_columns: PHYSICAL_POSITION,
        uses_declared_names: name == "schemata" && !flavor.is_mariadb(),
        ..VirtualTable::default()
    }))
}

/// Returns whether a view is backed by the data dictionary tables.
pub fn is_dictionary(name: &str) -> bool {
    const ALL: [&str; 10] = [
        "schemata",
        "views",
        "routines",
        "triggers",
        "tables",
        "columns",
        "statistics",
        "key_column_usage",
        "table_constraints",
        "referential_constraints",
    ];
    let name = name.strip_prefix("information_schema.");
    name.is_some_and(|name| ALL.contains(&name))
}

fn trx_id(session: SessionId) -> Value {
    Value::Int(server_ids::INNODB_TRANSACTION.start + i64::from(session.0))
}

fn thread_id(session: SessionId) -> Value {
    Value::Int(server_ids::INNODB_THREAD.start + i64::from(session.0))
}

fn text(text: impl Into<Arc<str>>) -> Value {
    Value::text(text)
}

fn optional(value: Option<String>) -> Value {
    value.map_or(Value::Null, Value::text)
}

/// The session and statement that read a system view.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'r> {
    /// The session.
    pub session: SessionId,
    /// The SQL text of the statement.
    pub text: &'r Arc<str>,
}

/// Returns the `DESCRIBE` rows for a system view.
///
/// # Errors
/// Returns an `unsupported` error for a view whose exact server column types are not recorded.
pub(crate) fn describe_rows(
    flavor: Flavor,
    view: &VirtualTable,
) -> Result<Vec<Vec<Value>>, DbError> {
    if &*view.name != "information_schema.innodb_trx" {
        let feature = format!("DESCRIBE {}", view.name);
        return Err(DbError::unsupported(feature, None));
    }
    let mut rows = Vec::new();
    for ((name, _), (mysql, mariadb, nullable)) in INNODB_TRX.iter().zip(INNODB_TRX_TYPES) {
        let (ty, default) = if flavor.is_mariadb() {
            (mariadb, Value::Null)
        } else {
            (mysql, text(""))
        };
        if ty.is_empty() {
            continue;
        }
        let nullable = if *nullable { "YES" } else { "NO" };
        rows.push(vec![
            text(*name),
            text(*ty),
            text(nullable),
            text(""),
            default,
            text(""),
        ]);
    }
    Ok(rows)
}

/// Returns all rows of a system view.
///
/// # Errors
/// Returns an `unsupported` error if the view is not modeled.
pub fn rows(
    store: &mut Store,
    table: &VirtualTable,
    reader: Reader<'_>,
) -> Result<Vec<Row>, DbError> {
    uncommitted::mark_observed();
    store.observe(Observed::Activity);
    let rows = match &*table.name {
        "performance_schema.data_locks" => data_locks(store),
        "performance_schema.data_lock_waits" => lock_waits(store, true),
        "performance_schema.metadata_locks" => metadata_locks(store),
        "performance_schema.threads" => store
            .sessions()
            .map(|s| vec![thread_id(s), Value::Int(store.connection_id(s))])
            .collect(),
        "information_schema.innodb_trx" => transactions(store, reader),
        "information_schema.innodb_locks" => contended_locks(store, reader),
        "information_schema.innodb_lock_waits" => lock_waits(store, false),
        "information_schema.processlist" => processes(store, reader),
        "information_schema.schemata" => schemata(store),
        other => super::information_schema::rows(store, reader.session, table)
            .or_else(|| super::stored_objects::rows(store, other))
            .ok_or_else(|| DbError::unsupported(format!("the view {other}"), None))?,
    };
    Ok(rows.into_iter().map(Row::from).collect())
}

fn data_locks(store: &Store) -> Vec<Vec<Value>> {
    let mut rows = Vec::new();
    for session in store.sessions().collect::<Vec<_>>().into_iter().rev() {
        for (i, lock) in store.listed_locks(session).into_iter().enumerate() {
            rows.push(vec![
                text("INNODB"),
                text(format!("{}:{i}", session.0 as u32 + 1_000)),
                trx_id(session),
                thread_id(session),
                Value::Int(1),
                text(store.split_name(&lock.table).0),
                text(unqualified(&lock.table)),
                Value::Null,
                Value::Null,
                optional(lock.index.clone()),
                Value::Int(0),
                text(if lock.index.is_some() {
                    "RECORD"
                } else {
                    "TABLE"
                }),
                text(lock.mode),
                text(if lock.waiting { "WAITING" } else { "GRANTED" }),
                optional(lock.data),
            ]);
        }
    }
    rows
}

fn lock_waits(store: &Store, mysql: bool) -> Vec<Vec<Value>> {
    let mut rows = Vec::new();
    let id = |session: SessionId| text(format!("{}:wait", session.0 as u32 + 1_000));
    for waiter in store.sessions() {
        for blocker in store.reported_blockers(waiter, false) {
            rows.push(if mysql {
                let number = Value::Int(0);
                vec![
                    text("INNODB"),
                    id(waiter),
                    trx_id(waiter),
                    thread_id(waiter),
                    Value::Int(1),
                    number.clone(),
                    id(blocker),
                    trx_id(blocker),
                    thread_id(blocker),
                    Value::Int(1),
                    number,
                ]
            } else {
                vec![trx_id(waiter), id(waiter), trx_id(blocker), id(blocker)]
            });
        }
    }
    rows
}

fn metadata_locks(store: &Store) -> Vec<Vec<Value>> {
    let row = |kind: &str, name: &str, mode: &str, explicit: bool, waiting: bool, owner| {
        let (database, name) = match kind {
            "TABLE" => store.split_name(name),
            _ => (&**store.database(), name),
        };
        vec![
            text(kind),
            if matches!(kind, "TABLE" | "PROCEDURE" | "FUNCTION") {
                text(database)
            } else {
                Value::Null
            },
            text(name),
            text(mode),
            text(if explicit { "EXPLICIT" } else { "TRANSACTION" }),
            text(if waiting { "PENDING" } else { "GRANTED" }),
            thread_id(owner),
            Value::Int(1),
        ]
    };
    let tables = store.metadata().iter().map(|(name, lock)| {
        let (kind, name) = kind_and_name(name);
        row(
            kind,
            name,
            lock.mode.name(),
            lock.explicit,
            lock.waiting,
            lock.owner,
        )
    });
    let users = store.user_locks().iter().map(|(name, owner, granted)| {
        row("USER LEVEL LOCK", name, "EXCLUSIVE", true, !granted, owner)
    });
    tables.chain(users).collect()
}

fn level_text(level: Isolation) -> String {
    level.name().to_ascii_uppercase()
}

/// Returns the SQL text of the statement that a session is running or waiting in.
fn current_statement(store: &Store, session: SessionId, reader: Reader<'_>) -> Option<Arc<str>> {
    if session == reader.session {
        return Some(Arc::clone(reader.text));
    }
    let pending = store.session(session).pending.as_ref()?;
    let runs = !matches!(pending.waiting, WaitReason::Aborted(_));
    runs.then(|| Arc::clone(&pending.text))
}

/// Returns the `trx_operation_state` of a waiting transaction.
fn operation_state(statement: Option<&Arc<str>>) -> &'static str {
    let word = statement.and_then(|text| text.split_whitespace().next());
    match word.map(str::to_ascii_lowercase).as_deref() {
        Some("insert" | "replace") => "inserting",
        Some("select") => "starting index read",
        Some(_) => "starting index read",
        None => "",
    }
}

fn transactions(store: &Store, reader: Reader<'_>) -> Vec<Vec<Value>> {
    let mut rows = Vec::new();
    for session in store.sessions().collect::<Vec<_>>().into_iter().rev() {
        let trx = store.trx(session);
        if !trx.joined {
            continue;
        }
        let locks = store.listed_locks(session);
        let waits = trx.wait.as_ref().is_some_and(|w| !w.granted);
        let number = |n: usize| Value::Int(n as i64);
        let settings = &store.session(session).settings;
        let query = current_statement(store, session, reader);
        let state = match (waits, store.flavor.is_mariadb()) {
            (true, _) => text(operation_state(query.as_ref())),
            (false, true) => text(""),
            (false, false) => Value::Null,
        };
        rows.push(vec![
            trx_id(session),
            text(if waits { "LOCK WAIT" } else { "RUNNING" }),
            Value::Timestamp(store.now_unrecorded()),
            optional(waits.then(|| format!("{}:wait", session.0 as u32 + 1_000))),
            if waits {
                Value::Timestamp(store.now_unrecorded())
            } else {
                Value::Null
            },
            number(store.weight(session)),
            Value::Int(store.connection_id(session)),
            query.clone().map_or(Value::Null, Value::Text),
            state,
            number(if waits { 1 } else { 0 }),
            number(trx.tables.len()),
            number(store.lock_struct_count(session)),
            // Lock memory usage is internal to the server, so report a fixed value.
            Value::Int(1_128),
            number(locks.iter().filter(|l| l.index.is_some()).count()),
            number(trx.rows_modified()),
            Value::Int(0),
            text(level_text(trx.level)),
            Value::Int(i64::from(settings.unique_checks)),
            Value::Int(i64::from(settings.foreign_key_checks)),
            Value::Null,
        ]);
        let row = rows.last_mut().expect("just pushed");
        if !store.flavor.is_mariadb() {
            row.extend([Value::Int(0), Value::Int(0)]);
        }
        let is_autocommit = !store.session(session).in_transaction && settings.autocommit;
        row.push(Value::Int(i64::from(store.session(session).read_only)));
        row.push(Value::Int(i64::from(is_autocommit)));
        if !store.flavor.is_mariadb() {
            // The schedule weight of a waiting transaction: its waiters plus itself.
            row.push(if waits {
                Value::Int(store.transitive_waiter_count(session) as i64 + 1)
            } else {
                Value::Null
            });
        }
    }
    rows
}

/// Returns the rows of MariaDB's `innodb_locks`: waiting requests and the locks that block them.
fn contended_locks(store: &Store, reader: Reader<'_>) -> Vec<Vec<Value>> {
    let sql_mode = store.session(reader.session).settings.sql_mode;
    let quote = if sql_mode.contains(SqlMode::ANSI_QUOTES) {
        "\""
    } else {
        "`"
    };
    let quoted = |name: &str| format!("{quote}{}{quote}", name.replace(quote, &quote.repeat(2)));
    let mut rows = Vec::new();
    let mut listed: Vec<(SessionId, Pos)> = Vec::new();
    for waiter in store.sessions() {
        let Some(wait) = store.trx(waiter).wait.clone().filter(|w| !w.granted) else {
            continue;
        };
        let layout = store.layout(wait.table);
        let Some(index) = layout.indexes.iter().find(|i| i.id == wait.index) else {
            continue;
        };
        let blockers = store.reported_blockers(waiter, false);
        for lock in store.record_locks(wait.index).queue(&wait.pos) {
            let RecordLock { owner, .. } = *lock;
            let concerned = owner == waiter || blockers.contains(&owner);
            let listing_key = (owner, wait.pos.clone());
            if !concerned || listed.contains(&listing_key) {
                continue;
            }
            listed.push(listing_key);
            // Of the flags of a mode, this view shows only `GAP`.
            let mode_text = crate::lock::mode_name(lock, wait.pos.is_supremum())
                .replace(",REC_NOT_GAP", "")
                .replace(",INSERT_INTENTION", "");
            let data = (lock.kind != LockKind::AutoInc)
                .then(|| store.lock_data(&layout, index, &wait.pos).0);
            rows.push(vec![
                text(format!("{}:{}", owner.0 as u32 + 1_000, index.name)),
                trx_id(owner),
                text(mode_text),
                text("RECORD"),
                text(format!(
                    "{}.{}",
                    quoted(store.split_name(&layout.table.name).0),
                    quoted(unqualified(&layout.table.name))
                )),
                text(index.name.to_string()),
                Value::Int(0),
                Value::Int(0),
                Value::Int(0),
                optional(data),
            ]);
        }
    }
    rows
}

/// Returns the rows of `information_schema.processlist` and `SHOW PROCESSLIST`.
pub(crate) fn processes(store: &Store, reader: Reader<'_>) -> Vec<Vec<Value>> {
    let mut rows = Vec::new();
    for session in store.sessions() {
        let state = store.session(session);
        if state.closed_error.is_some() {
            continue;
        }
        let (command, stage) = match state.pending.as_ref().map(|f| &f.waiting) {
            None if session == reader.session => ("Query", store.flavor.reading_stage()),
            None => ("Sleep", ""),
            Some(WaitReason::Metadata) => ("Query", metadata_stage(store, session)),
            Some(WaitReason::Flush) => ("Query", "Waiting for table flush"),
            Some(WaitReason::UserLock) => ("Query", "User lock"),
            Some(WaitReason::Sleep) => ("Query", "User sleep"),
            Some(WaitReason::Aborted(_)) => ("Sleep", ""),
            Some(WaitReason::Row | WaitReason::Pause(_)) => {
                let statement = current_statement(store, session, reader);
                ("Query", row_stage(store.flavor, statement.as_deref()))
            }
        };
        rows.push(vec![
            Value::Int(store.connection_id(session)),
            text("root"),
            text("localhost"),
            Value::Text(state.schema.clone()),
            text(command),
            Value::Int(0),
            text(stage),
            current_statement(store, session, reader).map_or(Value::Null, Value::Text),
        ]);
    }
    rows
}

/// Returns the process list state of a statement that waits for a metadata lock.
fn metadata_stage(store: &Store, session: SessionId) -> &'static str {
    let wait = store.metadata_wait(session);
    match wait.as_ref().map(|(name, _)| kind_and_name(name).0) {
        Some("GLOBAL" | "COMMIT") if store.flavor.is_mariadb() => "Waiting for backup lock",
        Some("GLOBAL") => "Waiting for global read lock",
        Some("COMMIT") => "Waiting for commit lock",
        Some("PROCEDURE") => "Waiting for stored procedure metadata lock",
        Some("FUNCTION") => "Waiting for stored function metadata lock",
        _ => "Waiting for table metadata lock",
    }
}

/// Returns the process list state of a statement that waits for a row lock.
fn row_stage(flavor: Flavor, statement: Option<&str>) -> &'static str {
    let word = statement.and_then(|text| text.split_whitespace().next());
    match word.map(str::to_ascii_lowercase).as_deref() {
        Some("insert" | "replace") => flavor.inserting_stage(),
        Some("update") => flavor.updating_stage(),
        Some("delete") => flavor.deleting_stage(),
        _ => flavor.locking_read_stage(),
    }
}

fn schemata(store: &Store) -> Vec<Vec<Value>> {
    let mariadb = store.flavor.is_mariadb();
    let row = |name: &str, charset: &str, collation: &str| {
        vec![
            text("def"),
            text(name),
            text(charset),
            text(collation),
            Value::Null,
            text(if mariadb { "" } else { "NO" }),
        ]
    };
    let databases = store.all_databases().into_iter();
    databases
        .map(|(name, collation)| row(&name, collation.charset(), collation.name()))
        .collect()
}
