//! Type coercion rules: the contents of `pg_cast` for the modeled types, and the type categories
//! used to resolve ambiguous operators and functions.

use super::{RegKind, Type};

/// The contexts in which a cast can be applied, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Context {
    /// In any expression.
    Implicit,
    /// When storing into a column.
    Assignment,
    /// Only in an explicit cast.
    Explicit,
}

/// The type categories, each of which may have a preferred type (`pg_type.typcategory`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Category {
    /// Booleans.
    Boolean,
    /// Numbers and object IDs.
    Numeric,
    /// Character types.
    String,
    /// Dates and times.
    DateTime,
    /// Intervals.
    Timespan,
    /// Arrays.
    Array,
    /// Bit strings.
    BitString,
    /// `inet` and `cidr`.
    Network,
    /// Ranges.
    Range,
    /// Enums.
    Enum,
    /// Types in no other category.
    User,
    /// Rows and `void`.
    Pseudo,
    /// Literals without a type.
    Unknown,
}

/// Returns the category of a type.
pub fn category(ty: Type) -> Category {
    match ty {
        Type::Bool => Category::Boolean,
        Type::Int2
        | Type::Int4
        | Type::Int8
        | Type::Float4
        | Type::Float8
        | Type::Numeric
        | Type::Oid
        | Type::Reg(_)
        | Type::RegClass => Category::Numeric,
        Type::Text | Type::Varchar | Type::Char | Type::Name | Type::Citext => Category::String,
        Type::Date | Type::Time | Type::Timestamp | Type::TimestampTz => Category::DateTime,
        Type::Interval => Category::Timespan,
        Type::Array(_) | Type::Vector(_) => Category::Array,
        Type::Bit => Category::BitString,
        Type::Inet | Type::Cidr => Category::Network,
        Type::Range(_) => Category::Range,
        Type::Enum(_) => Category::Enum,
        Type::Void | Type::Record | Type::Row(_) => Category::Pseudo,
        Type::Unknown => Category::Unknown,
        Type::Bytea
        | Type::Uuid
        | Type::MacAddr
        | Type::Json
        | Type::Jsonb
        | Type::Xid
        | Type::Xid8
        | Type::InternalChar
        | Type::NodeTree
        | Type::Carried(_)
        | Type::Tid => Category::User,
    }
}

/// Returns whether a type is the preferred type of its category.
pub fn is_preferred(ty: Type) -> bool {
    matches!(
        ty,
        Type::Bool
            | Type::Float8
            | Type::Oid
            | Type::Text
            | Type::TimestampTz
            | Type::Interval
            | Type::Inet
    )
}

/// Returns whether `from` is binary-coercible to `to`, so that values need no conversion, as from
/// `varchar` to `text`.
pub fn is_binary_coercible(from: Type, to: Type) -> bool {
    from == to
        || matches!(
            (from, to),
            (Type::Varchar, Type::Text)
                | (Type::Text, Type::Varchar)
                | (Type::Oid, Type::RegClass)
                | (Type::RegClass, Type::Oid)
        )
}

/// Returns whether a cast is only stable, because its result depends on the session's `TimeZone`.
pub fn uses_time_zone(from: Type, to: Type) -> bool {
    use Type::{Date, Time, Timestamp, TimestampTz};
    match (from, to) {
        (Type::Array(from), Type::Array(to)) => uses_time_zone(*from, *to),
        (Date | Timestamp, TimestampTz) | (TimestampTz, Date | Timestamp | Time) => true,
        _ => false,
    }
}

/// Returns the weakest context in which `from` can be cast to `to`, or `None` if there is no cast.
pub fn cast_context(from: Type, to: Type) -> Option<Context> {
    use Type::{
        Bool, Char, Date, Float4, Float8, Int2, Int4, Int8, Interval, Json, Jsonb, Name, Numeric,
        Oid, RegClass, Text, Time, Timestamp, TimestampTz, Unknown, Varchar, Xid, Xid8,
    };
    if from == to || from == Unknown {
        return Some(Context::Implicit);
    }
    let context = match (from, to) {
        (Int2, Int4 | Int8 | Float4 | Float8 | Numeric | Oid | RegClass)
        | (Int4, Int8 | Float4 | Float8 | Numeric | Oid | RegClass)
        | (Int8, Float4 | Float8 | Numeric | Oid | RegClass)
        | (Numeric, Float4 | Float8)
        | (Float4, Float8)
        | (Oid, RegClass)
        | (RegClass, Oid)
        | (Text, Varchar | Char | Name | RegClass)
        | (Varchar, Text | Char | Name | RegClass)
        | (Char, Text | Varchar | Name)
        | (Name, Text)
        | (Date, Timestamp | TimestampTz)
        | (Timestamp, TimestampTz)
        | (Time, Interval) => Context::Implicit,
        (Int4, Int2)
        | (Int8, Int2 | Int4)
        | (Numeric, Int2 | Int4 | Int8)
        | (Float4 | Float8, Int2 | Int4 | Int8 | Numeric)
        | (Float8, Float4)
        | (Oid, Int4 | Int8)
        | (RegClass, Int4 | Int8)
        | (Name, Varchar | Char)
        | (TimestampTz, Timestamp | Date | Time)
        | (Timestamp, Date | Time)
        | (Interval, Time)
        | (Json, Jsonb)
        | (Jsonb, Json) => Context::Assignment,
        (Int2 | Int4 | Int8 | Oid, Type::Reg(_)) | (Type::Reg(_), Oid) => Context::Implicit,
        (Type::Reg(RegKind::Proc), Type::Reg(RegKind::Procedure))
        | (Type::Reg(RegKind::Procedure), Type::Reg(RegKind::Proc)) => Context::Implicit,
        (Type::Vector(_), Type::Array(Int2 | Int4 | Int8 | Oid)) => Context::Explicit,
        (Type::Reg(_), Int4 | Int8) => Context::Assignment,
        (Type::Cidr, Type::Inet) | (Type::Citext, Text | Varchar) => Context::Implicit,
        (Type::Inet, Type::Cidr) => Context::Assignment,
        (_, Type::Citext) => Context::Assignment,
        (Type::Array(element), Type::Carried(ty)) if ty.accepts_array_of(*element) => {
            Context::Assignment
        }
        (Type::InternalChar, Text) => Context::Implicit,
        (Text | Varchar | Char, Type::InternalChar) => Context::Assignment,
        (Jsonb, Bool | Int2 | Int4 | Int8 | Float4 | Float8 | Numeric) => Context::Explicit,
        (Int4, Bool) | (Bool, Int4) | (Xid8, Xid) => Context::Explicit,
        (Int4 | Int8, Type::Bit) | (Type::Bit, Int4 | Int8) => Context::Explicit,
        (Type::Array(a), Type::Array(b)) => return cast_context(*a, *b),
        (Type::Record | Type::Row(_), Type::Record | Type::Row(_)) => Context::Implicit,
        (Type::Record | Type::Row(_) | Type::Void, _) if category(to) != Category::String => {
            return None;
        }
        // I/O conversion: any type has an assignment cast to text, and an explicit cast from text.
        (_, Text | Varchar | Char | Name) if to != Name => Context::Assignment,
        (_, Name) => Context::Explicit,
        (Text | Varchar | Char | Name | Type::Citext, _)
            if !matches!(to, Type::Record | Type::Void) =>
        {
            Context::Explicit
        }
        _ => return None,
    };
    Some(context)
}

/// Returns whether `from` can be coerced to `to` in `context`.
pub fn can_coerce(from: Type, to: Type, context: Context) -> bool {
    cast_context(from, to).is_some_and(|needed| needed <= context)
}

/// Returns the common type of `UNION` arms, `CASE` results, `VALUES` columns or an `IN` list
/// (manual, "UNION, CASE, and Related Constructs").
///
/// # Errors
/// Returns the two mismatched types if they are in different categories or have no implicit cast.
pub fn common_type(types: &[Type]) -> Result<Type, (Type, Type)> {
    let first = types.first().copied().unwrap_or(Type::Unknown);
    if first != Type::Unknown && types.iter().all(|t| *t == first) {
        return Ok(first);
    }
    let mut chosen = first;
    for &next in types.iter().skip(1) {
        if next == Type::Unknown || next == chosen {
            continue;
        }
        if chosen == Type::Unknown {
            chosen = next;
        } else if category(next) != category(chosen) {
            return Err((chosen, next));
        } else if !is_preferred(chosen)
            && can_coerce(chosen, next, Context::Implicit)
            && !can_coerce(next, chosen, Context::Implicit)
        {
            chosen = next;
        }
    }
    if chosen == Type::Unknown {
        chosen = Type::Text;
    }
    for &ty in types {
        if !can_coerce(ty, chosen, Context::Implicit) {
            return Err((chosen, ty));
        }
    }
    Ok(chosen)
}
