//! The PostgreSQL driver.

use rowlock_codec::postgres::decode::{self, Format};
use rowlock_codec::postgres::encode;
use rowlock_codec::postgres::types::TypeNames;
use rowlock_model::{DbError, Dialect, ErrorClass, Value};
use sqlx::encode::{Encode, IsNull};
use sqlx::error::{BoxDynError, DatabaseError};
use sqlx::postgres::types::Oid;
use sqlx::postgres::{
    PgArgumentBuffer, PgArguments, PgConnection, PgDatabaseError, PgQueryResult, PgRow, PgTypeInfo,
    PgTypeKind, PgValueFormat, PgValueRef, Postgres,
};
use sqlx::{Arguments, AssertSqlSafe, Executor, Row, TypeInfo, ValueRef};

use super::driver::sealed::{Driver, Response};

impl Driver for Postgres {
    const DIALECT: Dialect = Dialect::Postgres;

    fn send<'c>(
        connection: &'c mut PgConnection,
        sql: &str,
        args: Option<&[Value]>,
    ) -> Result<Response<'c, Self>, DbError> {
        let Some(args) = args else {
            return Ok(connection.fetch_many(AssertSqlSafe(sql.to_owned())));
        };
        let mut arguments = PgArguments::default();
        for value in args {
            let added = arguments.add(Argument(value));
            added.map_err(|cause| DbError::new(ErrorClass::Invalid, "22023", cause.to_string()))?;
        }
        // sqlx caches prepared statements by their text alone. It would reuse one that was prepared
        // with other argument types, and the server would then misread the bytes. Appending the
        // types in an SQL comment gives each combination of types its own cache entry.
        let types: Vec<u32> = args.iter().map(encode::oid).collect();
        let sql = AssertSqlSafe(format!("{sql}\n/* {types:?} */"));
        Ok(connection.fetch_many((sql, Some(arguments))))
    }

    fn rows_affected(summary: &PgQueryResult) -> u64 {
        summary.rows_affected()
    }

    fn value(row: &PgRow, index: usize) -> sqlx::Result<PgValueRef<'_>> {
        row.try_get_raw(index)
    }

    fn decode(value: PgValueRef<'_>) -> Result<Value, BoxDynError> {
        let ty = value.type_info();
        let format = match value.format() {
            PgValueFormat::Text => Format::Text,
            // The binary format of an enum or `citext` is its text. This arm must come second,
            // because `kind` panics on the unresolved types of a result in text format.
            _ if matches!(ty.kind(), PgTypeKind::Enum(_)) || ty.name() == "citext" => Format::Text,
            PgValueFormat::Binary => Format::Binary,
        };
        let oid = ty.oid().map_or(0, |oid| oid.0);
        let types = TypeNames::default();
        Ok(decode::value(oid, format, value.as_bytes()?, &types))
    }

    fn server_error(error: &dyn DatabaseError) -> DbError {
        let mut converted = DbError::postgres(&error.code().unwrap_or_default(), error.message());
        let fields = error.try_downcast_ref::<PgDatabaseError>();
        converted.detail = fields.and_then(PgDatabaseError::detail).map(Into::into);
        converted.constraint = error.constraint().map(Into::into);
        converted
    }
}

/// Wraps a value for use as an sqlx argument.
struct Argument<'a>(&'a Value);

impl sqlx::Type<Postgres> for Argument<'_> {
    fn type_info() -> PgTypeInfo {
        PgTypeInfo::with_oid(Oid(0))
    }
}

impl Encode<'_, Postgres> for Argument<'_> {
    fn produces(&self) -> Option<PgTypeInfo> {
        Some(PgTypeInfo::with_oid(Oid(encode::oid(self.0))))
    }

    fn encode_by_ref(&self, buffer: &mut PgArgumentBuffer) -> Result<IsNull, BoxDynError> {
        let mut bytes = Vec::new();
        if !encode::write(self.0, &mut bytes)? {
            return Ok(IsNull::Yes);
        }
        buffer.extend_from_slice(&bytes);
        Ok(IsNull::No)
    }
}
