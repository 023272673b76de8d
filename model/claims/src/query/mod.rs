//! Queries with typed arguments and rows, on any [`Session`].
//!
//! ```
//! use rowlock_claims::query::query;
//! use rowlock_claims::{DbError, Session};
//!
//! async fn owners(session: &mut impl Session) -> Result<Vec<(i64, Option<String>)>, DbError> {
//!     let sql = "SELECT id, owner FROM account WHERE balance > $1";
//!     query(sql).bind(100).fetch_all(session).await
//! }
//! ```
//!
//! The conversions are to and from [`Value`], and do not involve the database driver. They are
//! therefore the same under the model checker and in production.
//!
//! | Rust type | Feature | PostgreSQL | MySQL, MariaDB | SQLite |
//! | --- | --- | --- | --- | --- |
//! | `bool` | | `boolean` | `BOOLEAN` | 0 or 1 |
//! | `i8` to `i64`, `u8` to `u64` | | integer types | integer types | `INTEGER` |
//! | `f64` | | `float8` | `DOUBLE` | `REAL` |
//! | `rust_decimal::Decimal` | | `numeric` | `DECIMAL` | `TEXT` |
//! | `String`, `&str` | | `text` | `VARCHAR`, `TEXT` | `TEXT` |
//! | `Vec<u8>`, `&[u8]` | | `bytea` | `VARBINARY`, `BLOB` | `BLOB` |
//! | `uuid::Uuid` | `uuid` | `uuid` | `CHAR(36)` | `TEXT` |
//! | `Json<T>`, `serde_json::Value` | `json` | `json`, `jsonb` | `JSON` | `TEXT` |
//! | `chrono::DateTime<Utc>` | `chrono` | `timestamptz` | `DATETIME` in UTC | `TEXT` |
//! | `chrono::NaiveDateTime` | `chrono` | `timestamp` | `DATETIME` | `TEXT` |
//! | `chrono::NaiveDate` | `chrono` | `date` | `DATE` | `TEXT` |
//!
//! `Option<T>` stands for a nullable column. Timestamps are truncated to microseconds, and can also
//! be read from an integer number of microseconds since 1970.
//!
//! UUIDs and JSON are sent as text, so PostgreSQL needs a cast: `$1::uuid`, `$2::jsonb`. A UUID can
//! also be read from 16 bytes. To write a `BINARY(16)` column, bind `id.as_bytes().as_slice()`.

mod types;

use rowlock_model::{Column, DbError, ErrorClass, QueryResult, Session, Value};

#[cfg(feature = "json")]
pub use types::Json;

/// The reason that a value could not be converted.
pub type ConversionError = Box<dyn std::error::Error + Send + Sync>;

/// A type that can be the argument of a statement.
pub trait Encode {
    /// Returns the SQL value.
    ///
    /// # Errors
    /// Fails if SQL cannot represent the value.
    fn encode(&self) -> Result<Value, ConversionError>;
}

/// A type that can be read from a column.
pub trait Decode: Sized {
    /// Converts a SQL value.
    ///
    /// # Errors
    /// Fails if the value has another type or is out of range.
    fn decode(value: &Value) -> Result<Self, ConversionError>;
}

/// A type that can be read from a row. Tuples read their columns by position.
pub trait FromRow: Sized {
    /// Converts a row.
    ///
    /// # Errors
    /// Fails if a column is missing or cannot be decoded.
    fn from_row(row: RowRef<'_>) -> Result<Self, DbError>;
}

/// A row of a result, with the names of its columns.
#[derive(Clone, Copy, Debug)]
pub struct RowRef<'r> {
    columns: &'r [Column],
    values: &'r [Value],
}

impl<'r> RowRef<'r> {
    /// Pairs the columns of a result with one of its rows.
    pub fn new(columns: &'r [Column], values: &'r [Value]) -> RowRef<'r> {
        RowRef { columns, values }
    }

    /// Returns the value of the first column with this name.
    ///
    /// # Errors
    /// Fails if there is no such column or its value is not a `T`.
    pub fn try_get<T: Decode>(&self, name: &str) -> Result<T, DbError> {
        match self.columns.iter().position(|c| &*c.name == name) {
            Some(index) => self.try_get_at(index),
            None => Err(data_error(format!("the row has no column `{name}`"))),
        }
    }

    /// Returns the value of the column at `index`, counting from 0.
    ///
    /// # Errors
    /// Fails if there is no such column or its value is not a `T`.
    pub fn try_get_at<T: Decode>(&self, index: usize) -> Result<T, DbError> {
        let Some((column, value)) = self.columns.get(index).zip(self.values.get(index)) else {
            let message = format!("the row has no column at index {index}");
            return Err(data_error(message));
        };
        T::decode(value).map_err(|cause| {
            let name = &column.name;
            let ty = std::any::type_name::<T>();
            data_error(format!("cannot read column `{name}` as {ty}: {cause}"))
        })
    }
}

macro_rules! tuples_from_row {
    ($(($($ty:ident $index:tt),+))+) => {$(
        impl<$($ty: Decode),+> FromRow for ($($ty,)+) {
            fn from_row(row: RowRef<'_>) -> Result<Self, DbError> {
                Ok(($(row.try_get_at::<$ty>($index)?,)+))
            }
        }
    )+};
}

tuples_from_row! {
    (A 0)
    (A 0, B 1)
    (A 0, B 1, C 2)
    (A 0, B 1, C 2, D 3)
    (A 0, B 1, C 2, D 3, E 4)
    (A 0, B 1, C 2, D 3, E 4, F 5)
    (A 0, B 1, C 2, D 3, E 4, F 5, G 6)
    (A 0, B 1, C 2, D 3, E 4, F 5, G 6, H 7)
}

/// Returns an error with the standard's SQLSTATE for a data exception.
fn data_error(message: String) -> DbError {
    DbError::new(ErrorClass::Invalid, "22000", message)
}

/// Starts a query. Placeholders use the server's syntax: `$1` on PostgreSQL and `?` on the others.
pub fn query(sql: &str) -> Query<'_> {
    Query {
        sql,
        args: Ok(Vec::new()),
    }
}

/// A statement and its arguments; see [`query`].
#[derive(Clone, Debug)]
#[must_use = "a query does nothing until it is executed"]
pub struct Query<'q> {
    sql: &'q str,
    args: Result<Vec<Value>, DbError>,
}

impl Query<'_> {
    /// Appends an argument. If it cannot be encoded, executing the query fails and sends nothing.
    pub fn bind(mut self, argument: impl Encode) -> Self {
        if let Ok(args) = &mut self.args {
            match argument.encode() {
                Ok(value) => args.push(value),
                Err(cause) => {
                    let message = format!("cannot encode argument {}: {cause}", args.len() + 1);
                    self.args = Err(data_error(message));
                }
            }
        }
        self
    }

    /// Executes the statement.
    ///
    /// # Errors
    /// Returns the error from the database, or from encoding an argument.
    pub async fn execute(self, session: &mut impl Session) -> Result<QueryResult, DbError> {
        session.execute(self.sql, &self.args?).await
    }

    /// Executes the statement and returns all rows.
    ///
    /// # Errors
    /// Fails like [`execute`](Self::execute), or with the code 22000 if a row is not a `T`.
    pub async fn fetch_all<T: FromRow>(
        self,
        session: &mut impl Session,
    ) -> Result<Vec<T>, DbError> {
        let result = self.execute(session).await?;
        let rows = result.rows.iter();
        rows.map(|row| T::from_row(RowRef::new(&result.columns, row)))
            .collect()
    }

    /// Executes the statement and returns its first row, if there is one.
    ///
    /// # Errors
    /// Same as [`fetch_all`](Self::fetch_all).
    pub async fn fetch_optional<T: FromRow>(
        self,
        session: &mut impl Session,
    ) -> Result<Option<T>, DbError> {
        let result = self.execute(session).await?;
        let row = result.rows.first();
        row.map(|row| T::from_row(RowRef::new(&result.columns, row)))
            .transpose()
    }

    /// Executes the statement and returns its first row.
    ///
    /// # Errors
    /// Fails like [`fetch_all`](Self::fetch_all), or with the code 02000 if there is no row.
    pub async fn fetch_one<T: FromRow>(self, session: &mut impl Session) -> Result<T, DbError> {
        let row = self.fetch_optional(session).await?;
        row.ok_or_else(|| DbError::new(ErrorClass::Other, "02000", "the query returned no rows"))
    }
}
