//! Binds calls to pure functions: resolves the name, checks the argument count and infers the
//! result type.

use rowlock_model::{DbError, Dialect, Value};

use super::Binder;
use super::call::julian_now;
use super::mysql_signature::{
    mysql_json_function, mysql_numeric_function, mysql_string_function, mysql_time_function,
};
use super::rules::{self, TypedExpr};
use crate::errors;
use crate::functions::{Function, json};
use crate::parse::ast::Call;
use crate::plan::expr::{Binary, CallSite, CastTarget, Compare, Expr};
use crate::plan::query::{Kind, Ty};
use crate::plan::walk;
use crate::types::{Collation, DeclaredType};

/// A function with its minimum and maximum argument counts and its result type.
pub(super) type Signature = (Function, usize, usize, Ty);

/// The maximum argument count of a variadic function.
pub(super) const VARIADIC: usize = usize::MAX;

/// Functions that MySQL 9 has moved to a component that is not installed by default.
const REMOVED_FROM_MYSQL: [&str; 3] = ["MD5", "SHA", "SHA1"];

/// The built-in functions of each server, one per line. The live test `builtins_are_listed` checks
/// them, and extends them if `UPDATE_EXPECT` is set.
const MYSQL_FUNCTIONS: &str = include_str!("mysql_functions.txt");
const MARIADB_FUNCTIONS: &str = include_str!("mariadb_functions.txt");

/// Further functions that are not modeled, including those of SQLite and those with their own
/// syntax.
const UNSUPPORTED: [&str; 125] = [
    "STR_TO_DATE",
    "FORMAT",
    "LOG",
    "PRINTF",
    "CHAR",
    "SHA1",
    "SHA",
    "SHA2",
    "ZEROBLOB",
    "INSERT",
    "BENCHMARK",
    "DATE_TRUNC",
    "CONV",
    "INET_ATON",
    "INET_NTOA",
    "WEEK",
    "CAST",
    "JSON_KEYS",
    "JSON_MERGE_PATCH",
    "JSON_MERGE",
    "JSON_MERGE_PRESERVE",
    "JSON_SEARCH",
    "JSON_TABLE",
    "JSON_OVERLAPS",
    "JSON_DEPTH",
    "JSON_PRETTY",
    "JSON_ARRAY_APPEND",
    "JSON_ARRAY_INSERT",
    "JSON_CONTAINS_PATH",
    "JSON_COMPACT",
    "JSON_DETAILED",
    "JSON_PATCH",
    "JSON_TREE",
    "JSON_EACH",
    "SOUNDEX",
    "EXPORT_SET",
    "MAKE_SET",
    "OCT",
    "COMPRESS",
    "UNCOMPRESS",
    "TIME_FORMAT",
    "GET_FORMAT",
    "PERIOD_ADD",
    "PERIOD_DIFF",
    "SEC_TO_TIME",
    "TIME_TO_SEC",
    "ADDTIME",
    "SUBTIME",
    "TIMEDIFF",
    "ACOS",
    "AES_DECRYPT",
    "AES_ENCRYPT",
    "ASIN",
    "ATAN",
    "ATAN2",
    "BIT_LENGTH",
    "CHARSET",
    "CHR",
    "COERCIBILITY",
    "COLLATION",
    "COS",
    "COT",
    "CURRENT_ROLE",
    "DAYNAME",
    "DEGREES",
    "EXTRACTVALUE",
    "FORMAT_BYTES",
    "FORMAT_PICO_TIME",
    "FROM_DAYS",
    "GTID_SUBSET",
    "GTID_SUBTRACT",
    "ICU_VERSION",
    "INET6_ATON",
    "INET6_NTOA",
    "INTERVAL",
    "IS_IPV4",
    "IS_IPV6",
    "JSON_ARRAYAGG",
    "JSON_EQUALS",
    "JSON_EXISTS",
    "JSON_LOOSE",
    "JSON_NORMALIZE",
    "JSON_OBJECTAGG",
    "JSON_QUERY",
    "JSON_SCHEMA_VALID",
    "JSON_STORAGE_SIZE",
    "LASTVAL",
    "LOAD_FILE",
    "LOG10",
    "LOG2",
    "MAKEDATE",
    "MAKETIME",
    "MASTER_POS_WAIT",
    "MONTHNAME",
    "NAME_CONST",
    "NATURAL_SORT_KEY",
    "NEXTVAL",
    "ORD",
    "PASSWORD",
    "PI",
    "POSITION",
    "PS_CURRENT_THREAD_ID",
    "PS_THREAD_ID",
    "RADIANS",
    "RANDOM_BYTES",
    "ROLES_GRAPHML",
    "SETVAL",
    "SIN",
    "SOURCE_POS_WAIT",
    "STATEMENT_DIGEST",
    "STATEMENT_DIGEST_TEXT",
    "SYS_GUID",
    "TAN",
    "TO_CHAR",
    "TO_SECONDS",
    "UNCOMPRESSED_LENGTH",
    "UPDATEXML",
    "UUID_SHORT",
    "UUID_V4",
    "UUID_V7",
    "VALIDATE_PASSWORD_STRENGTH",
    "WAIT_FOR_EXECUTED_GTID_SET",
    "WEEKOFYEAR",
    "WEIGHT_STRING",
    "YEARWEEK",
];

/// Returns whether a function that is modeled as ignoring case must not ignore it in this call.
fn needs_binary_collation(function: Function, args: &[TypedExpr], result: &Ty) -> bool {
    use Function as F;
    let compares_strings = match function {
        F::Greatest | F::Least => matches!(result.kind, Kind::Text | Kind::Bytes),
        // `BINARY x` has the type of `x COLLATE utf8mb4_0900_bin`, but only the latter has a case.
        F::Lower | F::Upper => {
            let is_cast = |ty: &Ty| ty.collation == Collation::Binary && ty.coercibility == 0;
            return args.iter().any(|arg| is_cast(&arg.ty));
        }
        _ => function.ignores_case(),
    };
    compares_strings && {
        let types: Vec<Ty> = args.iter().map(|arg| arg.ty.clone()).collect();
        types.iter().any(|ty| ty.kind == Kind::Bytes)
            || rules::is_binary(rules::inherit_collation(result.clone(), &types).collation)
    }
}

/// Returns whether a function of MySQL or MariaDB reads its temporal arguments as strings.
fn reads_strings(function: Function, args: &[TypedExpr], result: &Ty) -> bool {
    use Function as F;
    match function {
        F::ByteLength | F::CharLength | F::Instr | F::Locate | F::FindInSet | F::Crc32 => true,
        // With a number among its arguments, `FIELD` compares numbers.
        F::Field => !args.iter().any(|arg| {
            matches!(
                arg.ty.kind,
                Kind::Int | Kind::Unsigned | Kind::Decimal(_) | Kind::Double
            )
        }),
        _ => matches!(result.kind, Kind::Text | Kind::Bytes),
    }
}

impl Binder<'_> {
    pub(super) fn pure_call(
        &mut self,
        name: &str,
        args: Vec<TypedExpr>,
        call: &Call,
    ) -> Result<TypedExpr, DbError> {
        use Function as F;
        let at = call.name.at;
        match (name, self.is_sqlite()) {
            ("NULLIF", _) => return self.null_if(args, call),
            ("IF", false) | ("IIF", true) => return self.if_call(args, call),
            ("MOD", false) => return self.modulo(args, call),
            ("ISNULL", false) => {
                let [arg] =
                    <[TypedExpr; 1]>::try_from(args).map_err(|_| self.wrong_arg_count(call))?;
                let expr = Expr::IsNull {
                    expr: Box::new(arg.expr),
                    negated: false,
                };
                return Ok(self.predicate(expr, at));
            }
            ("LIKELY" | "UNLIKELY", true) => {
                let [mut arg] =
                    <[TypedExpr; 1]>::try_from(args).map_err(|_| self.wrong_arg_count(call))?;
                arg.ty.affinity = None;
                return Ok(arg);
            }
            ("SUBDATE" | "ADDDATE", false) => return Err(self.wrong_arg_count(call)),
            _ => {}
        }
        let found = if self.is_sqlite() {
            self.sqlite_function(name)
        } else {
            self.mysql_function(name, &args)
        };
        let Some((function, min_args, max_args, ty)) = found else {
            if let Some(value) = self.stored_function(args, call)? {
                return Ok(value);
            }
            return Err(self.no_such_function(name, call));
        };
        if args.len() < min_args || args.len() > max_args {
            return Err(self.wrong_arg_count(call));
        }
        if matches!(
            function,
            F::SqliteDateTime
                | F::SqliteDate
                | F::SqliteTime
                | F::SqliteJulianDay
                | F::SqliteUnixEpoch
                | F::SqliteStrftime
        ) {
            return Ok(self.sqlite_time(function, args, at));
        }
        let is_time = |arg: &TypedExpr| matches!(arg.ty.kind, Kind::Time(_));
        let needs_day = matches!(
            function,
            F::Timestamp
                | F::ConvertTz
                | F::DateDiff
                | F::LastDay
                | F::ToDays
                | F::Date
                | F::DateFormat
                | F::UnixTimestamp
                | F::FromUnixtime
                | F::Year
                | F::Month
                | F::Day
                | F::Quarter
                | F::DayOfYear
                | F::DayOfWeek
                | F::Weekday
        );
        let united = matches!(function, F::Greatest | F::Least | F::Coalesce)
            && matches!(ty.kind, Kind::Date | Kind::DateTime(_));
        if (needs_day || united) && !self.is_sqlite() && args.iter().any(is_time) {
            return errors::unsupported("converting a TIME value to a date or datetime", at);
        }
        if !self.is_sqlite() && needs_binary_collation(function, &args, &ty) {
            return errors::unsupported(format!("{name} with a binary collation"), at);
        }
        // MySQL first converts a string constant to the temporal type, but MariaDB does not.
        if function == F::StrCmp && args.iter().any(|arg| has_fractional_digits(&arg.ty)) {
            return errors::unsupported("STRCMP of a time with fractional seconds", at);
        }
        if json::takes_type_mask(function) {
            return self.json_call_with_mask(function, args, ty, call);
        }
        let mut args = args;
        if matches!(function, F::Lower | F::Upper) && !self.is_sqlite() && ty.kind == Kind::Bytes {
            return Ok(self.to_bytes(args.remove(0)));
        }
        if matches!(function, F::FromUnixtime | F::ConvertTz) && self.now_is_timestamp() {
            args.push(self.with_kind(Expr::Const(Value::Int(1)), Kind::Int, at));
        }
        let scaled = function == F::UnixTimestamp && matches!(ty.kind, Kind::Decimal(_));
        let args = match (function, self.is_sqlite()) {
            // The arguments are compared and returned in a common type.
            (F::Greatest | F::Least | F::Coalesce | F::Elt, false) => self.convert_all(args, &ty),
            (_, false) if reads_strings(function, &args, &ty) => {
                args.into_iter().map(with_fractional_digits).collect()
            }
            _ => args.into_iter().map(|arg| arg.expr).collect(),
        };
        let call = self.call_at(function, args, at);
        let Kind::Decimal(scale) = ty.kind else {
            return Ok(self.typed(call, ty, at));
        };
        if !scaled {
            return Ok(self.typed(call, ty, at));
        }
        let to = CastTarget::Declared(DeclaredType::Decimal {
            precision: 28,
            scale,
            unsigned: false,
        });
        let expr = Expr::Cast {
            expr: Box::new(call),
            to,
        };
        Ok(self.typed(expr, ty, at))
    }

    /// Binds a function that puts SQL values into a JSON document. Prepends a mask that gives the
    /// kind of each argument.
    fn json_call_with_mask(
        &self,
        function: Function,
        args: Vec<TypedExpr>,
        ty: Ty,
        call: &Call,
    ) -> Result<TypedExpr, DbError> {
        let pairs = match function {
            Function::JsonObject => args.len().is_multiple_of(2),
            Function::JsonArray => true,
            _ => args.len() % 2 == 1,
        };
        if !pairs {
            return Err(match (self.dialect, function) {
                (Dialect::Sqlite, Function::JsonObject) => {
                    let message = "json_object() requires an even number of arguments";
                    errors::sqlite(1, message).at(call.name.at)
                }
                (Dialect::Sqlite, _) => {
                    let name = call.name.name.to_ascii_lowercase();
                    let message = format!("{name}() needs an odd number of arguments");
                    errors::sqlite(1, message).at(call.name.at)
                }
                _ => self.wrong_arg_count(call),
            });
        }
        let mask: String = args
            .iter()
            .map(|arg| json_arg_kind(&arg.expr, &arg.ty))
            .collect();
        let mut all = vec![Expr::Const(Value::text(mask))];
        all.extend(args.into_iter().map(|arg| arg.expr));
        let expr = self.call_at(function, all, call.name.at);
        Ok(self.typed(expr, ty, call.name.at))
    }

    /// Returns whether only older versions of the server have a built-in function of this name.
    fn is_removed(&self, name: &str) -> bool {
        self.dialect == Dialect::MySql
            && REMOVED_FROM_MYSQL.contains(&name)
            && !self.catalog.has_legacy_hashes()
    }

    fn no_such_function(&self, name: &str, call: &Call) -> DbError {
        let at = call.name.at;
        let is_removed = self.is_removed(name);
        let listed = match self.dialect {
            Dialect::MySql => MYSQL_FUNCTIONS,
            Dialect::MariaDb => MARIADB_FUNCTIONS,
            _ => "",
        };
        if (UNSUPPORTED.contains(&name) && !is_removed) || listed.lines().any(|line| line == name) {
            return DbError::unsupported(format!("the function {name}"), Some(at));
        }
        let display_name = &call.name.name;
        let database = self.catalog.database();
        errors::for_dialect(
            self.dialect,
            1305,
            "42000",
            format!("FUNCTION {database}.{display_name} does not exist"),
            format!("no such function: {display_name}"),
        )
        .at(at)
    }

    fn sqlite_function(&self, name: &str) -> Option<Signature> {
        use Function as F;
        let any = rules::default_type(Kind::Any, self.dialect);
        let (function, min_args, max_args) = match name {
            "ABS" => (F::Abs, 1, 1),
            "ROUND" => (F::Round, 1, 2),
            "SIGN" => (F::Sign, 1, 1),
            "COALESCE" => (F::Coalesce, 2, VARIADIC),
            "IFNULL" => (F::Coalesce, 2, 2),
            "MAX" => (F::Greatest, 2, VARIADIC),
            "MIN" => (F::Least, 2, VARIADIC),
            "LENGTH" => (F::CharLength, 1, 1),
            "OCTET_LENGTH" => (F::ByteLength, 1, 1),
            "LOWER" => (F::Lower, 1, 1),
            "UPPER" => (F::Upper, 1, 1),
            "SUBSTR" | "SUBSTRING" => (F::Substr, 2, 3),
            "TRIM" => (F::Trim, 1, 2),
            "LTRIM" => (F::TrimLeft, 1, 2),
            "RTRIM" => (F::TrimRight, 1, 2),
            "REPLACE" => (F::Replace, 3, 3),
            "INSTR" => (F::Instr, 2, 2),
            "HEX" => (F::Hex, 1, 1),
            "TYPEOF" => (F::TypeOf, 1, 1),
            "QUOTE" => (F::Quote, 1, 1),
            "UNICODE" => (F::Unicode, 1, 1),
            "CHAR" => (F::SqliteChar, 0, VARIADIC),
            "UNISTR" => (F::SqliteUnistr, 1, 1),
            "CONCAT" => (F::Concat, 1, VARIADIC),
            "CONCAT_WS" => (F::ConcatWs, 2, VARIADIC),
            "DATETIME" => (F::SqliteDateTime, 0, VARIADIC),
            "DATE" => (F::SqliteDate, 0, VARIADIC),
            "TIME" => (F::SqliteTime, 0, VARIADIC),
            "JULIANDAY" => (F::SqliteJulianDay, 0, VARIADIC),
            "UNIXEPOCH" => (F::SqliteUnixEpoch, 0, VARIADIC),
            "STRFTIME" => (F::SqliteStrftime, 1, VARIADIC),
            "JSON" => (F::Json, 1, 1),
            "JSON_EXTRACT" => (F::JsonExtract, 2, VARIADIC),
            "->" => (F::JsonArrow, 2, 2),
            "->>" => (F::JsonExtractText, 2, 2),
            "JSON_VALID" => (F::JsonValid, 1, 1),
            "JSON_OBJECT" => (F::JsonObject, 0, VARIADIC),
            "JSON_ARRAY" => (F::JsonArray, 0, VARIADIC),
            "JSON_SET" => (F::JsonSet, 1, VARIADIC),
            "JSON_INSERT" => (F::JsonInsert, 1, VARIADIC),
            "JSON_REPLACE" => (F::JsonReplace, 1, VARIADIC),
            "JSON_REMOVE" => (F::JsonRemove, 1, VARIADIC),
            "JSON_ARRAY_LENGTH" => (F::JsonLength, 1, 2),
            "JSON_TYPE" => (F::JsonType, 1, 2),
            "JSON_QUOTE" => (F::JsonQuote, 1, 1),
            _ => return None,
        };
        Some((function, min_args, max_args, any))
    }

    fn mysql_function(&self, name: &str, args: &[TypedExpr]) -> Option<Signature> {
        if self.is_removed(name) {
            return None;
        }
        let types: Vec<Ty> = args.iter().map(|arg| arg.ty.clone()).collect();
        let literal = match args.first().map(|arg| &arg.expr) {
            Some(Expr::Const(Value::Text(text))) => Some(&**text),
            _ => None,
        };
        mysql_numeric_function(name, &types, self.dialect)
            .or_else(|| mysql_string_function(name, &types, args, self.dialect))
            .or_else(|| {
                mysql_time_function(name, &types, self.dialect, self.now_is_timestamp(), literal)
            })
            .or_else(|| mysql_json_function(name, &types, self.dialect))
    }

    /// Returns whether `NOW()` has the type `TIMESTAMP` (MariaDB 11.7 and later).
    pub(super) fn now_is_timestamp(&self) -> bool {
        self.catalog.now_is_timestamp()
    }

    /// Converts values to their common type, and returns that type too.
    pub(super) fn unify_values(&self, values: Vec<TypedExpr>) -> (Vec<Expr>, Ty) {
        let mut ty = values
            .iter()
            .map(|value| value.ty.clone())
            .reduce(|a, b| rules::common_type(&a, &b, self.dialect))
            .unwrap_or_else(|| rules::default_type(Kind::Null, self.dialect));
        ty.affinity = None;
        if self.is_sqlite() {
            ty.declared = None;
            return (values.into_iter().map(|value| value.expr).collect(), ty);
        }
        (self.convert_all(values, &ty), ty)
    }

    /// Converts values to `ty`.
    fn convert_all(&self, values: Vec<TypedExpr>, ty: &Ty) -> Vec<Expr> {
        let convert = |value: TypedExpr| match conversion(&value.ty, ty) {
            Some(declared) => Expr::Cast {
                expr: Box::new(with_fractional_digits(value)),
                to: CastTarget::Declared(declared),
            },
            None => value.expr,
        };
        values.into_iter().map(convert).collect()
    }

    fn modulo(&mut self, args: Vec<TypedExpr>, call: &Call) -> Result<TypedExpr, DbError> {
        let [left, right] =
            <[TypedExpr; 2]>::try_from(args).map_err(|_| self.wrong_arg_count(call))?;
        let (arithmetic, ty) =
            rules::arithmetic(Binary::Modulo, &left.ty, &right.ty, 0, self.dialect);
        let expr = Expr::Binary {
            op: Binary::Modulo,
            arithmetic,
            sides: Box::new((left.expr, right.expr)),
        };
        Ok(self.typed(expr, ty, call.name.at))
    }

    fn null_if(&mut self, args: Vec<TypedExpr>, call: &Call) -> Result<TypedExpr, DbError> {
        let [mut left, right] =
            <[TypedExpr; 2]>::try_from(args).map_err(|_| self.wrong_arg_count(call))?;
        walk::reserve_copies(&mut left.expr, 1)?;
        let equal = self.comparison_expr(Compare::Eq, left.clone(), right);
        let mut ty = left.ty;
        ty.affinity = None;
        if self.is_sqlite() {
            ty.declared = None;
        }
        let expr = Expr::Case {
            branches: vec![(equal, Expr::Const(Value::Null))],
            otherwise: Box::new(left.expr),
        };
        Ok(self.typed(expr, ty, call.name.at))
    }

    fn if_call(&mut self, args: Vec<TypedExpr>, call: &Call) -> Result<TypedExpr, DbError> {
        let [when, then, otherwise] =
            <[TypedExpr; 3]>::try_from(args).map_err(|_| self.wrong_arg_count(call))?;
        let (mut values, ty) = self.unify_values(vec![then, otherwise]);
        let otherwise = values.pop().unwrap_or(Expr::Const(Value::Null));
        let then = values.pop().unwrap_or(Expr::Const(Value::Null));
        let expr = Expr::Case {
            branches: vec![(when.expr, then)],
            otherwise: Box::new(otherwise),
        };
        Ok(self.typed(expr, ty, call.name.at))
    }

    /// Binds a SQLite date and time function. A missing or `'now'` time value is replaced with the
    /// statement's clock.
    fn sqlite_time(&self, function: Function, args: Vec<TypedExpr>, at: usize) -> TypedExpr {
        let mut args: Vec<Expr> = args.into_iter().map(|arg| arg.expr).collect();
        let position = usize::from(function == Function::SqliteStrftime);
        if args.len() == position {
            args.push(julian_now());
        }
        if let Some(Expr::Const(Value::Text(text))) = args.get(position)
            && text.eq_ignore_ascii_case("now")
        {
            args[position] = julian_now();
        }
        self.with_kind(self.call_at(function, args, at), Kind::Any, at)
    }
}

/// Classifies an argument of a JSON function: document (`j`), boolean (`b`) or other value (`v`).
fn json_arg_kind(expr: &Expr, ty: &Ty) -> char {
    use Function as F;
    match expr {
        _ if ty.kind == Kind::Json => 'j',
        Expr::Call {
            function:
                F::Json
                | F::JsonArrow
                | F::JsonObject
                | F::JsonArray
                | F::JsonSet
                | F::JsonInsert
                | F::JsonReplace
                | F::JsonRemove
                | F::JsonQuote,
            ..
        } => 'j',
        Expr::Call {
            function: F::JsonExtract,
            ..
        } if ty.kind != Kind::Any => 'j',
        Expr::Compare { .. }
        | Expr::CompareRows { .. }
        | Expr::And(_)
        | Expr::Or(_)
        | Expr::Not(_)
        | Expr::IsNull { .. }
        | Expr::IsTruth { .. }
        | Expr::Between { .. }
        | Expr::InList { .. }
        | Expr::Match { .. }
        | Expr::Exists(_)
            if ty.kind == Kind::Int =>
        {
            'b'
        }
        Expr::Const(Value::Int(_)) if ty.kind == Kind::Int && ty.width.digits == 0 => 'b',
        _ => 'v',
    }
}

fn has_fractional_digits(ty: &Ty) -> bool {
    matches!(ty.kind, Kind::DateTime(1..) | Kind::Time(1..))
}

/// Converts a temporal value with fractional seconds to text, keeping all the digits of its type.
pub(super) fn with_fractional_digits(value: TypedExpr) -> Expr {
    match value.ty.kind {
        Kind::DateTime(fsp) | Kind::Time(fsp) if fsp > 0 => Expr::Call {
            function: Function::TimeText,
            args: vec![value.expr, Expr::Const(Value::Int(i64::from(fsp)))],
            at: CallSite(None),
        },
        _ => value.expr,
    }
}

/// Returns the cast that converts type `from` to `to`, or `None` if none is needed.
pub(super) fn conversion(from: &Ty, to: &Ty) -> Option<DeclaredType> {
    if from.kind == to.kind || from.kind == Kind::Null {
        return None;
    }
    match to.kind {
        // The text form of a temporal value has as many fractional digits as its type.
        Kind::Text => Some(DeclaredType::Varchar(u32::MAX)),
        Kind::Bytes => Some(DeclaredType::Varbinary(u32::MAX)),
        Kind::Double => Some(DeclaredType::Double),
        Kind::Decimal(scale) => Some(DeclaredType::Decimal {
            precision: 28,
            scale,
            unsigned: false,
        }),
        Kind::DateTime(fsp) => Some(DeclaredType::DateTime(fsp)),
        Kind::Date => Some(DeclaredType::Date),
        Kind::Time(fsp) => Some(DeclaredType::Time(fsp)),
        _ => None,
    }
}

/// Limits a result length to the maximum packet size on MariaDB, as its string functions do.
pub(super) fn limit_to_packet_size(chars: u32, dialect: Dialect) -> u32 {
    match dialect {
        Dialect::MariaDb => chars.min(0x100_0000),
        _ => chars,
    }
}
