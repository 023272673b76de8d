//! Live sessions on an embedded SQLite database, using `sqlx`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::TryStreamExt;
use rowlock_codec::command::{command_tag, has_command};
use rowlock_model::sql_text;
use rowlock_model::{
    BatchResult, Column, DbError, Dialect, ErrorClass, QueryResult, Row, TransactionStatus, Value,
};
use sqlx::sqlite::{
    SqliteArguments, SqliteConnectOptions, SqliteConnection, SqliteError, SqliteJournalMode,
    SqliteRow, SqliteSynchronous,
};
use sqlx::{
    AssertSqlSafe, Column as _, ConnectOptions, Connection, Either, Executor, Row as _, SqlSafeStr,
    Statement, TypeInfo, ValueRef,
};

use crate::busy::{BusyHandler, Wake};
use crate::error;
use crate::session::{DriverConnection, session_closed_error};
use crate::statement::TransactionTracker;

/// The bounds on the first busy timeout that tests whether a statement calls the busy handler.
const PROBE_TIMEOUT: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(200));

/// SQLite's journal mode, which is a property of the database file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Journal {
    /// A rollback journal (`journal_mode = DELETE`), the default: readers block the writer's
    /// commit.
    #[default]
    Rollback,
    /// A write-ahead log: readers and the writer do not block each other.
    Wal,
}

/// The database file to open, and its connection options.
#[derive(Clone, Debug)]
pub struct SqliteTarget {
    file: PathBuf,
    busy_timeout: Duration,
    synchronous: SqliteSynchronous,
    is_read_only: bool,
}

impl SqliteTarget {
    /// Creates a target for `file`, which is created if it is missing. The busy timeout is 0, as in
    /// the C interface, and commits are durable when they return.
    pub fn file(file: impl AsRef<Path>) -> SqliteTarget {
        SqliteTarget {
            file: file.as_ref().to_owned(),
            busy_timeout: Duration::ZERO,
            synchronous: SqliteSynchronous::Full,
            is_read_only: false,
        }
    }

    /// Disables syncing to disk, for a file that need not survive a system crash.
    #[must_use]
    pub fn throwaway(mut self) -> SqliteTarget {
        self.synchronous = SqliteSynchronous::Off;
        self
    }

    /// Opens the file for reading only. It is not created if it is missing.
    #[must_use]
    pub fn read_only(mut self) -> SqliteTarget {
        self.is_read_only = true;
        self
    }

    /// Sets the busy timeout.
    #[must_use]
    pub fn with_busy_timeout(mut self, busy_timeout: Duration) -> SqliteTarget {
        self.busy_timeout = busy_timeout;
        self
    }

    /// Opens a connection to the file.
    pub(crate) async fn connect(&self) -> Result<SqliteConn, DbError> {
        let options = self.options();
        let mut connection = SqliteConnection::connect_with(&options)
            .await
            .map_err(|failure| convert_error(&failure))?;
        let rolled_back = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&rolled_back);
        connection
            .lock_handle()
            .await
            .map_err(|failure| convert_error(&failure))?
            .set_rollback_hook(move || flag.store(true, Ordering::Relaxed));
        let version = connection
            .fetch_one("SELECT sqlite_version()")
            .await
            .and_then(|row| row.try_get::<String, _>(0))
            .map_err(|failure| convert_error(&failure))?;
        Ok(SqliteConn {
            connection,
            rolled_back,
            transaction: TransactionTracker::default(),
            version,
            busy_handler: None,
        })
    }

    /// Sets the journal mode of the file for all later connections.
    pub(crate) async fn set_journal(&self, journal: Journal) -> Result<(), DbError> {
        let mode = match journal {
            Journal::Rollback => SqliteJournalMode::Delete,
            Journal::Wal => SqliteJournalMode::Wal,
        };
        let options = self.options().journal_mode(mode);
        let connection = SqliteConnection::connect_with(&options)
            .await
            .map_err(|failure| convert_error(&failure))?;
        connection
            .close()
            .await
            .map_err(|failure| convert_error(&failure))
    }

    fn options(&self) -> SqliteConnectOptions {
        SqliteConnectOptions::new()
            .filename(&self.file)
            .create_if_missing(!self.is_read_only)
            .read_only(self.is_read_only)
            .busy_timeout(self.busy_timeout)
            // This is SQLite's default; sqlx would enable foreign keys.
            .foreign_keys(false)
            .synchronous(self.synchronous)
            // A cached statement would keep its old columns after a schema change.
            .statement_cache_capacity(0)
            .disable_statement_logging()
    }
}

/// An open SQLite connection.
#[derive(Debug)]
pub(crate) struct SqliteConn {
    connection: SqliteConnection,
    /// Set by the rollback hook. Some errors make SQLite roll back automatically.
    rolled_back: Arc<AtomicBool>,
    transaction: TransactionTracker,
    version: String,
    /// Replaces SQLite's busy handler in the sessions of a harness.
    busy_handler: Option<BusyHandler>,
}

impl SqliteConn {
    /// Returns the version, such as `SQLite 3.46.0`.
    pub(crate) fn version(&self) -> String {
        format!("SQLite {}", self.version)
    }

    async fn columns(&mut self, sql: &str) -> Result<Arc<[Column]>, DbError> {
        let text = AssertSqlSafe(sql.to_owned()).into_sql_str();
        let statement = (&mut self.connection)
            .prepare(text)
            .await
            .map_err(|failure| convert_error(&failure))?;
        Ok(statement
            .columns()
            .iter()
            .map(|column| Column {
                name: column.name().into(),
                type_name: column.type_info().name().to_lowercase().into(),
            })
            .collect())
    }

    pub(crate) fn set_busy_handler(&mut self, handler: BusyHandler) {
        self.busy_handler = Some(handler);
    }

    async fn run(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        let Some(mut handler) = self.busy_handler.take() else {
            return self.attempt(sql, args).await;
        };
        let result = match is_pragma(sql, "busy_timeout") {
            true => self.run_timeout_pragma(sql, &mut handler).await,
            false => self.run_with_handler(sql, args, &mut handler).await,
        };
        handler.file.record_release();
        self.busy_handler = Some(handler);
        result
    }

    /// Runs `PRAGMA busy_timeout` on the handler's timeout instead of SQLite's.
    async fn run_timeout_pragma(
        &mut self,
        sql: &str,
        handler: &mut BusyHandler,
    ) -> Result<QueryResult, DbError> {
        self.set_native_timeout(handler.timeout).await?;
        let result = self.attempt(sql, &[]).await;
        let current = self.attempt("PRAGMA busy_timeout", &[]).await?;
        let millis = current.scalar().and_then(Value::as_int).unwrap_or(0);
        handler.timeout = Duration::from_millis(millis.unsigned_abs());
        self.set_native_timeout(Duration::ZERO).await?;
        result
    }

    async fn run_with_handler(
        &mut self,
        sql: &str,
        args: &[Value],
        handler: &mut BusyHandler,
    ) -> Result<QueryResult, DbError> {
        let start = Instant::now();
        let mut result = self.attempt(sql, args).await;
        if handler.timeout.is_zero() || !is_busy(sql, &result) {
            return result;
        }
        // SQLite does not call the handler where waiting could deadlock. A statement that fails
        // before a native timeout has elapsed did not call it. One that takes longer may only have
        // been slow, so it must do so three times, with a timeout that doubles.
        let timeout = (start.elapsed() * 2).clamp(PROBE_TIMEOUT.0, PROBE_TIMEOUT.1);
        for timeout in [timeout, timeout * 2, timeout * 4] {
            self.set_native_timeout(timeout).await?;
            let start = Instant::now();
            result = self.attempt(sql, args).await;
            let has_waited = start.elapsed() >= timeout * 9 / 10;
            self.set_native_timeout(Duration::ZERO).await?;
            if !has_waited || !is_busy(sql, &result) {
                return result;
            }
        }
        let wait = handler.begin_wait();
        while is_busy(sql, &result) {
            let holds_locks = self.take_waiter_locks(sql).await;
            let wake = handler.park(wait).await;
            if holds_locks {
                self.run_internal("ROLLBACK").await?;
            }
            match wake {
                Some(Wake::Retry) => result = self.attempt(sql, args).await,
                Some(Wake::Expire) => break,
                None => return Err(session_closed_error()),
            }
        }
        result
    }

    /// Takes the locks that a statement outside a transaction holds in SQLite's handler, but gives
    /// up when it fails. Returns whether a transaction was opened for them.
    ///
    /// If the write lock is available, the statement is waiting for readers. A checkpoint holds the
    /// write lock meanwhile. A writer also holds `PENDING`, as after a `COMMIT` that was busy.
    async fn take_waiter_locks(&mut self, sql: &str) -> bool {
        self.transaction.status() == TransactionStatus::Idle
            && self.run_internal("BEGIN IMMEDIATE").await.is_ok()
            && (is_pragma(sql, "wal_checkpoint") || self.run_internal("COMMIT").await.is_err())
    }

    async fn set_native_timeout(&mut self, timeout: Duration) -> Result<(), DbError> {
        let sql = format!("PRAGMA busy_timeout = {}", timeout.as_millis());
        self.run_internal(&sql).await
    }

    /// Runs a statement that the client did not send.
    async fn run_internal(&mut self, sql: &str) -> Result<(), DbError> {
        let text = AssertSqlSafe(sql.to_owned());
        match (&mut self.connection).execute(text).await {
            Ok(_) => Ok(()),
            Err(failure) => Err(convert_error(&failure)),
        }
    }

    /// Executes a statement once.
    async fn attempt(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        let tag = command_tag(sql, Dialect::Sqlite);
        let changes = matches!(&*tag, "INSERT" | "UPDATE" | "DELETE" | "REPLACE");
        // A read before a write would turn it into a lock upgrade, which never waits.
        if sql.contains('*') && !changes {
            // SQLite notices another connection's schema change only when it executes a statement,
            // but the columns are fetched before execution.
            let look = AssertSqlSafe("SELECT 1 FROM sqlite_schema LIMIT 0".to_owned());
            let _ = (&mut self.connection).execute(look).await;
        }
        let mut columns = self.columns(sql).await?;
        let mut arguments = SqliteArguments::default();
        for value in args {
            bind(&mut arguments, value)?;
        }
        self.rolled_back.store(false, Ordering::Relaxed);
        let text = AssertSqlSafe(sql.to_owned());
        let query = sqlx::query_with(text, arguments).persistent(false);
        let mut rows: Vec<Row> = Vec::new();
        let mut affected = 0;
        let result = async {
            let mut stream = (&mut self.connection).fetch_many(query);
            while let Some(item) = stream.try_next().await? {
                match item {
                    Either::Left(done) => affected = done.rows_affected(),
                    Either::Right(row) => rows.push(decode(&row)?),
                }
            }
            Ok::<(), sqlx::Error>(())
        }
        .await;
        let rolled_back = self.rolled_back.load(Ordering::Relaxed);
        self.transaction
            .record_statement(sql, result.is_ok(), rolled_back);
        result.map_err(|failure| convert_error(&failure))?;
        if sql.contains('*') && changes {
            columns = self.columns(sql).await?;
        }
        Ok(QueryResult {
            columns,
            rows: rows.into(),
            // SQLite reports the row count of the most recent write, even if that was an earlier
            // statement.
            affected: if changes { affected } else { 0 },
            tag,
            notices: Arc::default(),
        })
    }
}

fn is_pragma(sql: &str, name: &str) -> bool {
    &*command_tag(sql, Dialect::Sqlite) == "PRAGMA" && sql.to_ascii_lowercase().contains(name)
}

/// Returns whether a statement could not get a lock. A checkpoint reports that in its first column.
fn is_busy(sql: &str, result: &Result<QueryResult, DbError>) -> bool {
    match result {
        Ok(result) => is_pragma(sql, "wal_checkpoint") && result.scalar() == Some(&Value::Int(1)),
        Err(error) => &*error.code == "5",
    }
}

fn bind(arguments: &mut SqliteArguments, value: &Value) -> Result<(), DbError> {
    let unsupported = "SQLite has neither intervals nor arrays";
    rowlock_codec::arguments::add(arguments, value, "20", unsupported)
}

/// Decodes a row according to the storage class of each value.
fn decode(row: &SqliteRow) -> Result<Row, sqlx::Error> {
    (0..row.len())
        .map(|i| {
            let raw = row.try_get_raw(i)?;
            if raw.is_null() {
                return Ok(Value::Null);
            }
            let class = raw.type_info().name().to_owned();
            Ok(match class.as_str() {
                "INTEGER" => Value::Int(row.try_get_unchecked(i)?),
                "REAL" => Value::Float(row.try_get_unchecked(i)?),
                "BLOB" => Value::Bytes(row.try_get_unchecked::<Vec<u8>, _>(i)?.into()),
                _ => Value::text(row.try_get_unchecked::<String, _>(i)?),
            })
        })
        .collect()
}

fn convert_error(failure: &sqlx::Error) -> DbError {
    let sqlx::Error::Database(database) = failure else {
        return error::from_sqlx(failure);
    };
    let code = database.code().unwrap_or_default();
    let class = ErrorClass::from_sqlite_code(code.parse().unwrap_or(0));
    let message = match database.try_downcast_ref::<SqliteError>() {
        Some(sqlite) => sqlx::error::DatabaseError::message(sqlite).to_owned(),
        None => database.message().to_owned(),
    };
    DbError::new(class, &code, message)
}

impl DriverConnection for SqliteConn {
    fn dialect(&self) -> Dialect {
        Dialect::Sqlite
    }

    async fn execute(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        self.run(sql, args).await
    }

    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        let mut batch = BatchResult::default();
        for statement in sql_text::statements_verbatim(sql, Dialect::Sqlite) {
            if !has_command(statement, Dialect::Sqlite) {
                continue;
            }
            match self.run(statement, &[]).await {
                Ok(result) => batch.replies.push(result),
                Err(error) => {
                    batch.error = Some(error);
                    break;
                }
            }
        }
        batch.status = self.transaction.status();
        Ok(batch)
    }

    async fn close(self) -> Result<(), DbError> {
        self.connection
            .close()
            .await
            .map_err(|failure| convert_error(&failure))
    }
}
