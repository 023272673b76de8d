//! The MySQL and MariaDB driver.

use rowlock_model::{DbError, Dialect, ErrorClass, Value};
use rust_decimal::Decimal;
use sqlx::error::{BoxDynError, DatabaseError};
use sqlx::mysql::types::{MySqlTime, MySqlTimeSign};
use sqlx::mysql::{
    MySql, MySqlArguments, MySqlConnection, MySqlDatabaseError, MySqlQueryResult, MySqlRow,
    MySqlValueRef,
};
use sqlx::types::chrono::{NaiveDate, NaiveDateTime};
use sqlx::{AssertSqlSafe, Decode, Executor, Row, Type, TypeInfo, ValueRef};

use super::driver::sealed::{Driver, Response};

impl Driver for MySql {
    const DIALECT: Dialect = Dialect::MySql;

    fn send<'c>(
        connection: &'c mut MySqlConnection,
        sql: &str,
        args: Option<&[Value]>,
        _is_named: bool,
    ) -> Result<Response<'c, Self>, DbError> {
        let mut arguments = MySqlArguments::default();
        for value in args.unwrap_or_default() {
            let unsupported = "MySQL does not support interval or array arguments";
            super::arguments::add(&mut arguments, value, "1210", unsupported)?;
        }
        let sql = AssertSqlSafe(sql.to_owned());
        Ok(connection.fetch_many((sql, args.map(|_| arguments))))
    }

    fn rows_affected(summary: &MySqlQueryResult) -> u64 {
        summary.rows_affected()
    }

    fn value(row: &MySqlRow, index: usize) -> sqlx::Result<MySqlValueRef<'_>> {
        row.try_get_raw(index)
    }

    fn decode(value: MySqlValueRef<'_>) -> Result<Value, BoxDynError> {
        let ty = value.type_info().into_owned();
        Ok(match ty.name() {
            "BOOLEAN" | "TINYINT" | "SMALLINT" | "MEDIUMINT" | "INT" | "BIGINT" => {
                Value::Int(read(value)?)
            }
            name if name.ends_with("UNSIGNED") || matches!(name, "YEAR" | "BIT") => {
                let number: u64 = read(value)?;
                i64::try_from(number).map_or_else(|_| Value::Decimal(number.into()), Value::Int)
            }
            "FLOAT" => Value::Float(read::<f32>(value)?.into()),
            "DOUBLE" => Value::Float(read(value)?),
            "DECIMAL" => {
                let text: &str = read(value)?;
                Decimal::from_str_exact(text).map_or_else(|_| text.into(), Value::Decimal)
            }
            "DATE" => Value::Date(read::<NaiveDate>(value)?.to_epoch_days()),
            "DATETIME" | "TIMESTAMP" => {
                Value::Timestamp(read::<NaiveDateTime>(value)?.and_utc().timestamp_micros())
            }
            "TIME" => {
                let time: MySqlTime = read(value)?;
                let length = time.with_sign(MySqlTimeSign::Positive).to_duration();
                let micros = i64::try_from(length.unwrap_or_default().as_micros())?;
                Value::Time(match time.sign() {
                    MySqlTimeSign::Negative => -micros,
                    MySqlTimeSign::Positive => micros,
                })
            }
            name if name == "JSON" || <str as Type<MySql>>::compatible(&ty) => {
                Value::text(read::<&str>(value)?)
            }
            _ => Value::Bytes(read::<&[u8]>(value)?.into()),
        })
    }

    fn server_error(error: &dyn DatabaseError) -> DbError {
        let fields = error.try_downcast_ref::<MySqlDatabaseError>();
        let number = fields.map_or(0, MySqlDatabaseError::number);
        let state = error.code().unwrap_or_default();
        let class = ErrorClass::from_errno(number, &state);
        DbError::new(class, &number.to_string(), error.message()).with_sqlstate(&state)
    }
}

fn read<'r, T: Decode<'r, MySql>>(value: MySqlValueRef<'r>) -> Result<T, BoxDynError> {
    T::decode(value)
}
