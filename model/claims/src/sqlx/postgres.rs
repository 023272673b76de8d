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
use sqlx::{
    Arguments, AssertSqlSafe, ConnectOptions, Connection, Executor, Row, TypeInfo, ValueRef,
};

use super::driver::sealed::{Driver, Response};

impl Driver for Postgres {
    const DIALECT: Dialect = Dialect::Postgres;

    fn send<'c>(
        connection: &'c mut PgConnection,
        sql: &str,
        args: Option<&[Value]>,
        is_named: bool,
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
        Ok(connection.fetch_many(sqlx::query_with(sql, arguments).persistent(is_named)))
    }

    /// sqlx closes a named statement only when it leaves the cache, so without a cache it never does.
    fn closes_statements(pool: &sqlx::Pool<Postgres>) -> bool {
        // Only the URL shows the cache's capacity. sqlx does not escape the user and the host in it.
        let options = (*pool.connect_options())
            .clone()
            .username("user")
            .host("host");
        let url = options.to_url_lossy();
        let mut parameters = url.query_pairs();
        !parameters.any(|(name, value)| name == "statement-cache-capacity" && value == "0")
    }

    fn is_known_to_close_statements(connection: &PgConnection) -> bool {
        connection.cached_statements_size() > 0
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
        // A migration has changed the result type of a prepared statement. The statement itself is
        // valid, although the code says otherwise, and the message depends on the server's language.
        if fields.and_then(PgDatabaseError::routine) == Some("RevalidateCachedQuery") {
            converted.class = ErrorClass::Other;
        }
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
