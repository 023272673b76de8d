//! The SQLite driver.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use rowlock_model::{DbError, Dialect, ErrorClass, Value};
use sqlx::error::{BoxDynError, DatabaseError};
use sqlx::sqlite::{
    Sqlite, SqliteArguments, SqliteConnection, SqliteQueryResult, SqliteRow, SqliteValueRef,
};
use sqlx::{AssertSqlSafe, Decode, Executor, Row, TypeInfo, ValueRef};

use super::driver::sealed::{Driver, Response};

impl Driver for Sqlite {
    const DIALECT: Dialect = Dialect::Sqlite;

    fn send<'c>(
        connection: &'c mut SqliteConnection,
        sql: &str,
        args: Option<&[Value]>,
        _is_named: bool,
    ) -> Result<Response<'c, Self>, DbError> {
        let mut arguments = SqliteArguments::default();
        for value in args.unwrap_or_default() {
            let unsupported = "SQLite has neither intervals nor arrays";
            super::arguments::add(&mut arguments, value, "20", unsupported)?;
        }
        let sql = AssertSqlSafe(sql.to_owned());
        Ok(connection.fetch_many((sql, args.map(|_| arguments))))
    }

    fn forbid_commits(
        connection: &mut SqliteConnection,
        forbids: bool,
    ) -> BoxFuture<'_, sqlx::Result<()>> {
        Box::pin(async move {
            let mut handle = connection.lock_handle().await?;
            if forbids {
                handle.set_commit_hook(|| false);
            } else {
                handle.remove_commit_hook();
            }
            Ok(())
        })
    }

    fn database_identity(pool: &sqlx::Pool<Sqlite>) -> Option<Arc<str>> {
        let options = pool.connect_options();
        let path = options.get_filename();
        // A file that does not exist yet cannot be resolved.
        let path = path
            .canonicalize()
            .or_else(|_| std::path::absolute(path))
            .ok()?;
        Some(path.to_string_lossy().into())
    }

    fn rows_affected(summary: &SqliteQueryResult) -> u64 {
        summary.rows_affected()
    }

    fn value(row: &SqliteRow, index: usize) -> sqlx::Result<SqliteValueRef<'_>> {
        row.try_get_raw(index)
    }

    fn decode(value: SqliteValueRef<'_>) -> Result<Value, BoxDynError> {
        // This is the storage class of the value, not the declared type of its column.
        let class = value.type_info().into_owned();
        Ok(match class.name() {
            "INTEGER" => Value::Int(Decode::<Sqlite>::decode(value)?),
            "REAL" => Value::Float(Decode::<Sqlite>::decode(value)?),
            "BLOB" => Value::Bytes(<&[u8] as Decode<Sqlite>>::decode(value)?.into()),
            _ => Value::text(<&str as Decode<Sqlite>>::decode(value)?),
        })
    }

    fn server_error(error: &dyn DatabaseError) -> DbError {
        let code = error.code().unwrap_or_default();
        let class = ErrorClass::from_sqlite_code(code.parse().unwrap_or(0));
        DbError::new(class, &code, error.message())
    }
}
