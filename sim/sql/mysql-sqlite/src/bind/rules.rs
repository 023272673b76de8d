//! Type inference rules: how operand types determine the comparison rule, the kind of arithmetic
//! and the result type.

use rowlock_model::{Dialect, Value};

use crate::plan::expr::{Arithmetic, Binary, Comparison, Expr, IntervalUnit};
use crate::plan::query::{Kind, Ty, Width};
use crate::types::{Affinity, Collation, CollationOrder, DeclaredType};

/// A bound expression with its type and source position.
#[derive(Clone, Debug)]
pub(crate) struct TypedExpr {
    pub(crate) expr: Expr,
    pub(crate) ty: Ty,
    /// Byte offset in the text.
    pub(crate) at: usize,
}

impl TypedExpr {
    pub(crate) fn new(expr: Expr, kind: Kind, dialect: Dialect, at: usize) -> TypedExpr {
        TypedExpr {
            expr,
            ty: default_type(kind, dialect),
            at,
        }
    }
}

/// Returns the default type of a computed value of the given kind.
pub(crate) fn default_type(kind: Kind, dialect: Dialect) -> Ty {
    Ty {
        kind,
        affinity: None,
        collation: match kind {
            Kind::Bytes if dialect != Dialect::Sqlite => Collation::Binary,
            Kind::Json => Collation::Utf8mb4Bin,
            _ => Collation::default_for(dialect),
        },
        coercibility: match kind {
            Kind::Null => 6,
            Kind::Json => 2,
            _ => 4,
        },
        declared: None,
        width: default_width(kind),
    }
}

/// Returns the width of the widest type of a kind.
fn default_width(kind: Kind) -> Width {
    let (bytes, digits, chars) = match kind {
        Kind::Int => (8, 20, 21),
        Kind::Unsigned => (8, 21, 21),
        Kind::Double => (8, 17, 23),
        Kind::Decimal(scale) => (0, 28, 28 + u32::from(scale > 0) + 1),
        Kind::Text | Kind::Bytes | Kind::Any => (0, 0, 255),
        Kind::Date => (0, 8, 10),
        Kind::Time(fsp) => (0, 6 + u32::from(fsp), 10 + fraction_chars(fsp)),
        Kind::DateTime(fsp) => (0, 14 + u32::from(fsp), 19 + fraction_chars(fsp)),
        Kind::Json => (0, 0, u32::MAX),
        Kind::Null => (0, 0, 0),
    };
    Width {
        bytes,
        digits,
        chars,
    }
}

fn fraction_chars(fsp: u8) -> u32 {
    match fsp {
        0 => 0,
        fsp => u32::from(fsp) + 1,
    }
}

/// Returns the type of a computed integer with `digits` digits. MySQL uses `BIGINT`; MariaDB uses
/// `INT` if every value is guaranteed to fit.
pub(crate) fn integer(unsigned: bool, digits: u32, chars: u32, dialect: Dialect) -> Ty {
    let kind = if unsigned { Kind::Unsigned } else { Kind::Int };
    let mut ty = default_type(kind, dialect);
    ty.width = Width {
        bytes: match dialect {
            Dialect::MariaDb if chars < 10 => 4,
            _ => 8,
        },
        digits,
        chars,
    };
    ty
}

/// Returns the type of a function's fixed-width integer result: `INT` on MariaDB and `BIGINT` on
/// MySQL, regardless of the digit count.
pub(crate) fn int(chars: u32, dialect: Dialect) -> Ty {
    let mut ty = integer(false, chars.saturating_sub(1).max(1), chars, dialect);
    if dialect == Dialect::MariaDb {
        ty.width.bytes = 4;
    }
    ty
}

/// Returns the type of a predicate.
pub(crate) fn boolean(dialect: Dialect) -> Ty {
    if dialect == Dialect::Sqlite {
        return default_type(Kind::Any, dialect);
    }
    let mut ty = int(1, dialect);
    ty.width.digits = 0;
    ty
}

/// Returns the type of an integer literal.
pub(crate) fn literal(value: &Value, dialect: Dialect) -> Ty {
    let text = value.to_string();
    let digits = text.trim_start_matches('-').len() as u32;
    let chars = match dialect {
        Dialect::MariaDb => text.len() as u32,
        _ => digits + 1,
    };
    integer(false, digits, chars, dialect)
}

/// Returns the type of `CAST(x AS SIGNED)` on MariaDB, which is as wide as `x`.
pub(crate) fn cast_signed(from: &Ty, dialect: Dialect) -> Ty {
    let digits = match from.kind {
        Kind::Int | Kind::Unsigned | Kind::Decimal(_) => integer_digits(from).max(1),
        Kind::Text | Kind::Bytes => from.width.chars.clamp(1, 20),
        _ => 20,
    };
    let chars = match from.kind {
        Kind::Text | Kind::Bytes => digits,
        _ => digits + 1,
    };
    integer(false, digits, chars, dialect)
}

/// Returns the kind of arithmetic for `-x`, and its result type.
pub(crate) fn negation(operand: &Ty, dialect: Dialect) -> (Arithmetic, Ty) {
    if dialect == Dialect::Sqlite {
        return (Arithmetic::Dynamic, default_type(Kind::Any, dialect));
    }
    match numeric_kind(operand.kind) {
        Kind::Double => (Arithmetic::Double, default_type(Kind::Double, dialect)),
        Kind::Decimal(scale) => {
            let mut ty = decimal(operand.width.digits, scale, dialect);
            ty.width.chars += u32::from(dialect == Dialect::MariaDb);
            (Arithmetic::Decimal { scale }, ty)
        }
        number => {
            let longer = match (dialect, number) {
                (Dialect::MariaDb, Kind::Int) | (_, Kind::Unsigned) => 1,
                _ => 0,
            };
            let chars = (operand.width.chars + longer).max(2);
            (
                Arithmetic::Int,
                integer(false, operand.width.digits, chars, dialect),
            )
        }
    }
}

/// Returns the type of `date + INTERVAL amount unit`.
pub(crate) fn date_add(date: &Ty, amount: &Ty, unit: IntervalUnit, dialect: Dialect) -> Ty {
    let more = match (unit, amount.kind) {
        (IntervalUnit::Microsecond, _) => 6,
        (IntervalUnit::Second, Kind::Decimal(scale)) => scale.min(6),
        (IntervalUnit::Second, Kind::Double | Kind::Text) => 6,
        _ => 0,
    };
    match date.kind {
        Kind::Date if unit.is_whole_days() => default_type(Kind::Date, dialect),
        Kind::Date => default_type(Kind::DateTime(more), dialect),
        Kind::DateTime(fsp) => default_type(Kind::DateTime(fsp.max(more)), dialect),
        Kind::Time(_) if unit.is_whole_days() && dialect == Dialect::MySql => {
            // The time is taken to be on the current date.
            default_type(Kind::DateTime(scale_of(date.kind)), dialect)
        }
        Kind::Time(fsp) => default_type(Kind::Time(fsp.max(more)), dialect),
        _ => {
            // The result is a string formatted as a date or datetime.
            let mut ty = text(29, dialect);
            ty.declared = Some(DeclaredType::Char(29));
            ty
        }
    }
}

/// Returns the type of `MIN(x)` and `MAX(x)`: the type of `x`, except that computed integers are
/// `BIGINT`.
pub(crate) fn min_max_type(operand: &Ty, dialect: Dialect) -> Ty {
    let mut ty = operand.clone();
    match (operand.kind, dialect) {
        (Kind::Int | Kind::Unsigned, Dialect::MariaDb)
            if operand.declared.is_none() && operand.width.digits > 0 =>
        {
            ty.width.bytes = 8;
        }
        (Kind::Null, Dialect::MariaDb) => ty.kind = Kind::Bytes,
        (Kind::Text, _) => {
            // MySQL returns ENUM labels as CHAR, MariaDB as VARCHAR.
            if let Some(DeclaredType::Enum(_)) = operand.declared {
                ty.declared = match dialect {
                    Dialect::MySql => Some(DeclaredType::Char(operand.width.chars)),
                    _ => None,
                };
            }
        }
        _ => {}
    }
    ty
}

/// Returns the type of `LAG(x)` and similar window functions: the type of `x` as a computed
/// expression.
pub(crate) fn value_window_type(operand: &Ty, dialect: Dialect) -> Ty {
    let mut ty = operand.clone();
    if dialect == Dialect::Sqlite {
        ty.declared = None;
    }
    if matches!(operand.kind, Kind::Int | Kind::Unsigned) {
        ty.declared = None;
        if dialect == Dialect::MySql {
            ty.width.bytes = 8;
        }
    }
    ty
}

/// Returns the type of `@a := x`: the type of `x`, except that integers get the width of a function
/// result.
pub(crate) fn assignment_type(operand: &Ty, dialect: Dialect) -> Ty {
    match operand.kind {
        Kind::Int | Kind::Unsigned => {
            let unsigned = operand.kind == Kind::Unsigned;
            integer(unsigned, operand.width.digits, operand.width.chars, dialect)
        }
        _ => operand.clone(),
    }
}

/// Returns a decimal type with precision `digits` and scale `scale`.
pub(crate) fn decimal(digits: u32, scale: u8, dialect: Dialect) -> Ty {
    let mut ty = default_type(Kind::Decimal(scale), dialect);
    ty.width.digits = digits;
    ty.width.chars = digits + u32::from(scale > 0) + 1;
    ty
}

/// Returns a string type of at most `chars` characters.
pub(crate) fn text(chars: u32, dialect: Dialect) -> Ty {
    let mut ty = default_type(Kind::Text, dialect);
    ty.width.chars = chars;
    ty
}

/// Returns the number of digits before the decimal point.
pub(crate) fn integer_digits(ty: &Ty) -> u32 {
    ty.width.digits.saturating_sub(u32::from(scale_of(ty.kind)))
}

fn scale_of(kind: Kind) -> u8 {
    match kind {
        Kind::Decimal(scale) | Kind::Time(scale) | Kind::DateTime(scale) => scale,
        _ => 0,
    }
}

/// Returns the type of a column of a derived table or common table expression that is materialized
/// in a temporary table. MySQL uses a narrower integer type there.
pub(crate) fn materialized_type(ty: &Ty, dialect: Dialect) -> Ty {
    let mut ty = ty.clone();
    match ty.kind {
        Kind::Int | Kind::Unsigned
            if dialect == Dialect::MySql && ty.declared.is_none() && ty.width.chars < 10 =>
        {
            ty.width.bytes = ty.width.bytes.min(4);
        }
        Kind::Null => {
            ty.kind = Kind::Bytes;
            if dialect == Dialect::MariaDb {
                ty.declared = Some(DeclaredType::Binary(0));
            }
        }
        _ => {}
    }
    ty
}

/// Returns the type of a column.
pub(crate) fn column_type(declared: &DeclaredType, collation: Collation) -> Ty {
    let kind = match declared {
        DeclaredType::Int { unsigned: true, .. } => Kind::Unsigned,
        DeclaredType::Year | DeclaredType::Bit(_) => Kind::Unsigned,
        DeclaredType::Int { .. } => Kind::Int,
        DeclaredType::Decimal { scale, .. } => Kind::Decimal(*scale),
        DeclaredType::Float | DeclaredType::Double => Kind::Double,
        DeclaredType::Char(_)
        | DeclaredType::Varchar(_)
        | DeclaredType::Text(_)
        | DeclaredType::Enum(_) => Kind::Text,
        DeclaredType::Binary(_) | DeclaredType::Varbinary(_) | DeclaredType::Blob(_) => Kind::Bytes,
        DeclaredType::Date => Kind::Date,
        DeclaredType::Time(fsp) => Kind::Time(*fsp),
        DeclaredType::DateTime(fsp) | DeclaredType::Timestamp(fsp) => Kind::DateTime(*fsp),
        DeclaredType::Json => Kind::Json,
        DeclaredType::Sqlite { .. } => Kind::Any,
    };
    Ty {
        kind,
        affinity: match declared {
            DeclaredType::Sqlite { affinity, .. } => Some(*affinity),
            _ => None,
        },
        collation: match kind {
            Kind::Json => Collation::Utf8mb4Bin,
            _ => collation,
        },
        coercibility: 2,
        declared: Some(declared.clone()),
        width: column_width(declared, kind),
    }
}

fn column_width(declared: &DeclaredType, kind: Kind) -> Width {
    let mut width = default_width(kind);
    match declared {
        DeclaredType::Int { bytes, unsigned } => {
            width.bytes = *bytes;
            width.digits = match bytes {
                1 => 3,
                2 => 5,
                3 => 7 + u32::from(*unsigned),
                4 => 10,
                _ => 19 + u32::from(*unsigned),
            };
            width.chars = width.digits + u32::from(!unsigned);
            if *bytes == 8 {
                width.chars = 20;
            }
        }
        DeclaredType::Bit(bits) => {
            width.bytes = 8;
            width.digits = u32::from(*bits);
            width.chars = u32::from(*bits);
        }
        DeclaredType::Year => {
            width.bytes = 2;
            width.digits = 4;
            width.chars = 4;
        }
        DeclaredType::Decimal {
            precision, scale, ..
        } => {
            width.digits = u32::from(*precision);
            width.chars = width.digits + u32::from(*scale > 0) + 1;
        }
        DeclaredType::Float => width.bytes = 4,
        DeclaredType::Char(chars) | DeclaredType::Varchar(chars) => width.chars = *chars,
        DeclaredType::Binary(bytes) | DeclaredType::Varbinary(bytes) => width.chars = *bytes,
        // The length reported to the client is four times the capacity in bytes, at four bytes per
        // character.
        DeclaredType::Text(bytes) => width.chars = bytes.saturating_mul(4),
        DeclaredType::Blob(bytes) => width.chars = *bytes,
        DeclaredType::Enum(labels) => {
            let longest = labels.iter().map(|label| label.chars().count()).max();
            width.chars = longest.unwrap_or(0) as u32;
        }
        _ => {}
    }
    width
}

/// Returns whether a collation distinguishes case on MySQL.
pub(crate) fn is_binary(collation: Collation) -> bool {
    matches!(
        collation.order(),
        CollationOrder::Bytes | CollationOrder::CodePoints
    )
}

/// Returns the operand whose collation applies: the one with the lower coercibility. On a tie,
/// SQLite takes the left one ("Datatypes", section 7.1). MySQL prefers the larger character set, and
/// then a binary collation ("Collation Coercibility in Expressions").
fn dominant<'t>(left: &'t Ty, right: &'t Ty) -> &'t Ty {
    let rank = |ty: &Ty| {
        let is_sqlite = matches!(ty.collation, Collation::NoCase | Collation::RTrim);
        let size = match ty.collation.charset() {
            "utf8mb4" | "binary" => 2,
            "utf8mb3" => 1,
            _ => 0,
        };
        let is_string = matches!(ty.kind, Kind::Text | Kind::Json | Kind::Any);
        (is_string && !is_sqlite).then_some((size, is_binary(ty.collation)))
    };
    let wins_tie = || rank(left).zip(rank(right)).is_some_and(|(l, r)| r > l);
    let is_tied = right.coercibility == left.coercibility;
    if right.coercibility < left.coercibility || (is_tied && wins_tie()) {
        right
    } else {
        left
    }
}

/// Returns the collation for comparing two strings.
pub(crate) fn collation(left: &Ty, right: &Ty) -> Collation {
    dominant(left, right).collation
}

/// Gives a string type the collation that applies among the strings and documents in `args`.
pub(crate) fn inherit_collation(mut ty: Ty, args: &[Ty]) -> Ty {
    let strings = args
        .iter()
        .filter(|arg| matches!(arg.kind, Kind::Text | Kind::Json));
    if let Some(strongest) = strings.reduce(dominant) {
        ty.collation = strongest.collation;
        ty.coercibility = strongest.coercibility;
    }
    ty
}

/// Returns the rule for comparing values of the two types.
pub(crate) fn comparison(left: &Ty, right: &Ty, dialect: Dialect) -> Comparison {
    let collation = collation(left, right);
    if dialect == Dialect::Sqlite {
        let applied = sqlite_affinity(left.affinity, right.affinity);
        return Comparison::StorageClass {
            left: applied,
            right: applied,
            collation,
        };
    }
    use Kind as K;
    match (left.kind, right.kind) {
        (K::Json, _) | (_, K::Json) => Comparison::Json,
        (K::Text | K::Null | K::Any, K::Text | K::Null | K::Any) => Comparison::Text(collation),
        (K::Bytes, K::Text | K::Bytes | K::Null | K::Any)
        | (K::Text | K::Null | K::Any, K::Bytes) => Comparison::Text(Collation::Binary),
        (K::Time(_), K::Time(_) | K::Text | K::Null) | (K::Text | K::Null, K::Time(_)) => {
            Comparison::Time
        }
        (
            K::Date | K::DateTime(_),
            K::Date | K::DateTime(_) | K::Text | K::Null | K::Any | K::Time(_),
        )
        | (K::Text | K::Null | K::Any | K::Time(_), K::Date | K::DateTime(_)) => {
            Comparison::DateTime
        }
        (
            K::Int | K::Unsigned | K::Decimal(_) | K::Null,
            K::Int | K::Unsigned | K::Decimal(_) | K::Null,
        ) => Comparison::Exact,
        _ => Comparison::Double,
    }
}

/// Returns the affinity that SQLite applies to both sides of a comparison ("Datatypes", section
/// 4.2).
fn sqlite_affinity(left: Option<Affinity>, right: Option<Affinity>) -> Option<Affinity> {
    match (left, right) {
        (Some(left), Some(right)) => {
            if left.is_numeric() || right.is_numeric() {
                Some(Affinity::Numeric)
            } else {
                None
            }
        }
        (Some(only), None) | (None, Some(only)) => match only {
            Affinity::Blob => None,
            other => Some(other),
        },
        (None, None) => None,
    }
}

/// Returns the rule for comparing values of the same type, for grouping, sorting and `DISTINCT`.
pub(crate) fn same_type_comparison(ty: &Ty, dialect: Dialect) -> Comparison {
    if dialect == Dialect::Sqlite {
        return Comparison::StorageClass {
            left: None,
            right: None,
            collation: ty.collation,
        };
    }
    comparison(ty, ty, dialect)
}

/// Returns the kind of arithmetic for a binary operator, and its result type (MySQL manual,
/// "Arithmetic Operators"). The widths match the servers' result metadata.
pub(crate) fn arithmetic(
    op: Binary,
    left: &Ty,
    right: &Ty,
    division_digits: u8,
    dialect: Dialect,
) -> (Arithmetic, Ty) {
    if dialect == Dialect::Sqlite {
        return (Arithmetic::Dynamic, default_type(Kind::Any, dialect));
    }
    if matches!(
        op,
        Binary::BitAnd | Binary::BitOr | Binary::BitXor | Binary::ShiftLeft | Binary::ShiftRight
    ) {
        return (Arithmetic::Unsigned, default_type(Kind::Unsigned, dialect));
    }
    let l = numeric_kind(left.kind);
    let r = numeric_kind(right.kind);
    let unsigned = match op {
        Binary::Modulo => l == Kind::Unsigned,
        _ => l == Kind::Unsigned || r == Kind::Unsigned,
    };
    let numbers = if unsigned {
        Arithmetic::Unsigned
    } else {
        Arithmetic::Int
    };
    let sign = u32::from(!unsigned);
    if op == Binary::IntDivide {
        let digits = match (l, dialect) {
            (Kind::Double, _) => 21,
            _ => integer_digits(left).max(1),
        };
        let chars = digits + if dialect == Dialect::MySql { sign } else { 0 };
        return (numbers, integer(unsigned, digits, chars, dialect));
    }
    if l == Kind::Double || r == Kind::Double {
        return (Arithmetic::Double, default_type(Kind::Double, dialect));
    }
    let ls = u32::from(scale_of(l));
    let rs = u32::from(scale_of(r));
    let lw = left.width.digits.saturating_sub(ls);
    let rw = right.width.digits.saturating_sub(rs);
    let exact =
        op == Binary::Divide || matches!((l, r), (Kind::Decimal(_), _) | (_, Kind::Decimal(_)));
    if exact {
        let (digits, scale) = match op {
            Binary::Divide => {
                let more = u32::from(division_digits);
                (left.width.digits + rs + more, ls + more)
            }
            Binary::Multiply => (left.width.digits + right.width.digits, ls + rs),
            Binary::Modulo => (lw.max(rw) + ls.max(rs), ls.max(rs)),
            _ => (lw.max(rw) + 1 + ls.max(rs), ls.max(rs)),
        };
        let scale = scale.min(28) as u8;
        return (
            Arithmetic::Decimal { scale },
            decimal(digits.min(65), scale, dialect),
        );
    }
    let digits = match op {
        Binary::Multiply => left.width.digits.max(1) + right.width.digits.max(1),
        Binary::Modulo => left.width.digits.max(right.width.digits),
        _ => left.width.digits.max(right.width.digits).max(1) + 1,
    };
    // No number has more digits, and nested products would double the count each time.
    let digits = digits.clamp(1, 65);
    let chars = (digits + sign).min(22);
    (numbers, integer(unsigned, digits, chars, dialect))
}

/// Returns the kind that an operand has in arithmetic.
fn numeric_kind(kind: Kind) -> Kind {
    match kind {
        Kind::Text | Kind::Bytes | Kind::Json | Kind::Double | Kind::Any | Kind::Null => {
            Kind::Double
        }
        Kind::Int | Kind::Date => Kind::Int,
        Kind::Time(0) | Kind::DateTime(0) => Kind::Int,
        Kind::Time(fsp) | Kind::DateTime(fsp) => Kind::Decimal(fsp),
        other => other,
    }
}

/// Returns the common type of two alternatives (`CASE`, `COALESCE`, the operands of `UNION`).
pub(crate) fn common_type(left: &Ty, right: &Ty, dialect: Dialect) -> Ty {
    use Kind as K;
    if dialect == Dialect::Sqlite {
        let mut ty = default_type(K::Any, dialect);
        ty.collation = left.collation;
        return ty;
    }
    let only = match (left.kind, right.kind) {
        (K::Null, _) => Some(right),
        (_, K::Null) => Some(left),
        _ => None,
    };
    if let Some(only) = only {
        return Ty {
            declared: None,
            ..only.clone()
        };
    }
    let (kind, bytes) = common_kind(left, right, dialect);
    let mut ty = default_type(kind, dialect);
    ty.collation = collation(left, right);
    ty.coercibility = left.coercibility.min(right.coercibility);
    ty.width.bytes = bytes;
    let scale = u32::from(scale_of(kind));
    ty.width.digits = integer_digits(left).max(integer_digits(right)) + scale;
    ty.width.chars = match kind {
        K::Text | K::Bytes | K::Int | K::Unsigned => left.width.chars.max(right.width.chars),
        K::Decimal(_) => ty.width.digits + u32::from(scale > 0) + 1,
        _ => ty.width.chars,
    };
    // Preserve the declared types that `Kind` does not distinguish.
    ty.declared = match (&left.declared, &right.declared) {
        (Some(DeclaredType::Timestamp(a)), Some(DeclaredType::Timestamp(b))) => {
            Some(DeclaredType::Timestamp(*a.max(b)))
        }
        (Some(DeclaredType::Char(a)), Some(DeclaredType::Char(b))) => {
            Some(DeclaredType::Char(*a.max(b)))
        }
        _ => None,
    };
    ty
}

/// Returns the common kind of two types and, for numbers, its size in bytes.
fn common_kind(left: &Ty, right: &Ty, dialect: Dialect) -> (Kind, u8) {
    use Kind as K;
    let bytes = left.width.bytes.max(right.width.bytes);
    let kind = match (left.kind, right.kind) {
        (K::Any, other) | (other, K::Any) => other,
        (K::Int, K::Int) => K::Int,
        (K::Unsigned, K::Unsigned) => K::Unsigned,
        (K::Int, K::Unsigned) => return mixed_signs(left, right, dialect),
        (K::Unsigned, K::Int) => return mixed_signs(right, left, dialect),
        (K::Decimal(a), K::Decimal(b)) => K::Decimal(a.max(b)),
        (K::Decimal(a), K::Int | K::Unsigned) | (K::Int | K::Unsigned, K::Decimal(a)) => {
            K::Decimal(a)
        }
        (K::Double, K::Double) => return (K::Double, bytes),
        // `FLOAT` combined with an integer type stays `FLOAT`, except with `INT`.
        (K::Double, K::Int | K::Unsigned) => {
            let single = left.width.bytes == 4 && right.width.bytes != 4;
            return (K::Double, if single { 4 } else { 8 });
        }
        (K::Int | K::Unsigned, K::Double) => {
            let single = right.width.bytes == 4 && left.width.bytes != 4;
            return (K::Double, if single { 4 } else { 8 });
        }
        (K::Double, K::Decimal(_)) | (K::Decimal(_), K::Double) => return (K::Double, 8),
        (K::Date, K::Date) => K::Date,
        (K::Time(a), K::Time(b)) => K::Time(a.max(b)),
        (K::DateTime(a), K::DateTime(b)) => K::DateTime(a.max(b)),
        (K::DateTime(a), K::Date) | (K::Date, K::DateTime(a)) => K::DateTime(a),
        (K::Time(a), K::DateTime(b)) | (K::DateTime(b), K::Time(a)) => K::DateTime(a.max(b)),
        (K::Time(a), K::Date) | (K::Date, K::Time(a)) => K::DateTime(a),
        (K::Json, K::Json) => K::Json,
        (K::Bytes, _) | (_, K::Bytes) => K::Bytes,
        _ => K::Text,
    };
    (kind, bytes)
}

/// Returns the common type of a signed and an unsigned integer. MySQL takes the next wider type
/// unless the unsigned one is narrower; MariaDB takes a decimal.
fn mixed_signs(signed: &Ty, unsigned: &Ty, dialect: Dialect) -> (Kind, u8) {
    if dialect == Dialect::MariaDb {
        return (Kind::Decimal(0), 0);
    }
    let s = signed.width.bytes;
    let u = unsigned.width.bytes;
    let bytes = match u {
        _ if s > u => s,
        1..=3 => u + 1,
        4 => 8,
        _ => return (Kind::Decimal(0), 0),
    };
    (Kind::Int, bytes)
}
