//! PostgreSQL's data types. The submodules implement their input, output, casts and arithmetic.

use std::fmt;

pub mod bits;
pub mod citext;
pub mod coerce;
pub mod composite;
pub mod convert;
pub mod datetime;
pub mod extension;
pub mod input;
pub mod json;
pub mod key;
pub mod network;
pub mod number;
pub mod output;
pub mod range;
pub mod zone;

/// Identifies a user-defined enum type by its position in the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct EnumId(pub u32);

/// A type without its modifier.
///
/// Values are represented in a [`rowlock_model::Value`] as follows. All integers, `oid`, `xid` and
/// `xid8` are `Int`. All character types, `uuid`, `json`, `regclass` (the relation name), enums
/// (the label), `bit` (the digits), and network addresses, ranges and rows (their output text) are
/// `Text`. `void` is an empty `Text`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Type {
    /// `boolean`.
    Bool,
    /// `smallint`.
    Int2,
    /// `integer`.
    Int4,
    /// `bigint`.
    Int8,
    /// `real`.
    Float4,
    /// `double precision`.
    Float8,
    /// `numeric`.
    Numeric,
    /// `text`.
    Text,
    /// `character varying`.
    Varchar,
    /// `character`, blank-padded.
    Char,
    /// `name`.
    Name,
    /// `bytea`.
    Bytea,
    /// `date`.
    Date,
    /// `time without time zone`.
    Time,
    /// `timestamp without time zone`.
    Timestamp,
    /// `timestamp with time zone`.
    TimestampTz,
    /// `interval`.
    Interval,
    /// `uuid`.
    Uuid,
    /// `json`.
    Json,
    /// `jsonb`.
    Jsonb,
    /// `bit(n)`.
    Bit,
    /// `oid`.
    Oid,
    /// `regclass`.
    RegClass,
    /// An object identifier type other than `regclass`, represented by the object's name.
    Reg(RegKind),
    /// `"char"`, the single-character type of the system catalogs.
    InternalChar,
    /// `int2vector` or `oidvector`, by element type. A value is represented by its output text.
    Vector(&'static Type),
    /// `pg_node_tree`. A value is an opaque reference that only `pg_get_expr` can read.
    NodeTree,
    /// `xid`.
    Xid,
    /// `xid8`.
    Xid8,
    /// `tid`, the address of a row version.
    Tid,
    /// `void`.
    Void,
    /// The type of a row whose fields are not known.
    Record,
    /// The type of a row.
    Row(composite::RowType),
    /// A quoted literal or parameter whose type is not resolved yet; never in a finished plan
    /// except as the type of an output column.
    Unknown,
    /// A user-defined enum type.
    Enum(EnumId),
    /// A range, identified by its element type.
    Range(&'static Type),
    /// A one-dimensional array.
    Array(&'static Type),
    /// The case-insensitive string type of the extension [`citext`].
    Citext,
    /// `inet`.
    Inet,
    /// `cidr`.
    Cidr,
    /// `macaddr`.
    MacAddr,
    /// A type whose values can be stored and returned, but not operated on. See [`extension`].
    Carried(extension::CatalogType),
}

/// The kinds of objects that an object identifier type can name (manual, "Object Identifier
/// Types").
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RegKind {
    /// `regtype`.
    Type,
    /// `regnamespace`.
    Namespace,
    /// `regproc`.
    Proc,
    /// `regprocedure`.
    Procedure,
    /// `regrole`.
    Role,
}

/// A type modifier, as in `varchar(20)`, `numeric(10,2)` or `timestamp(0)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Modifier {
    /// The maximum number of characters, or the number of dimensions of a `vector`.
    Length(u32),
    /// The precision and scale of a `numeric`.
    Decimal {
        /// The total number of digits.
        precision: u32,
        /// The number of digits after the decimal point.
        scale: u32,
    },
    /// The number of fractional digits of a second.
    Fraction(u32),
    /// The kind of shape and the coordinate system of a PostGIS type.
    Spatial(extension::SpatialModifier),
}

/// Formats the modifier as it follows a type name, such as `(10,2)`.
impl fmt::Display for Modifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Modifier::Length(n) | Modifier::Fraction(n) => write!(f, "({n})"),
            Modifier::Spatial(spatial) => spatial.fmt(f),
            Modifier::Decimal { precision, scale } => write!(f, "({precision},{scale})"),
        }
    }
}

/// A type with its optional modifier, as declared for a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct DeclaredType {
    /// The type.
    pub ty: Type,
    /// Its modifier, if any.
    pub modifier: Option<Modifier>,
}

impl From<Type> for DeclaredType {
    fn from(ty: Type) -> DeclaredType {
        DeclaredType { ty, modifier: None }
    }
}

impl Type {
    /// Returns the name as `format_type` and error messages print it.
    pub fn name(self) -> &'static str {
        match self {
            Type::Bool => "boolean",
            Type::Int2 => "smallint",
            Type::Int4 => "integer",
            Type::Int8 => "bigint",
            Type::Float4 => "real",
            Type::Float8 => "double precision",
            Type::Numeric => "numeric",
            Type::Text => "text",
            Type::Varchar => "character varying",
            Type::Char => "character",
            Type::Name => "name",
            Type::Citext => "citext",
            Type::Carried(ty) => ty.name(),
            Type::Bytea => "bytea",
            Type::Date => "date",
            Type::Time => "time without time zone",
            Type::Timestamp => "timestamp without time zone",
            Type::TimestampTz => "timestamp with time zone",
            Type::Interval => "interval",
            Type::Uuid => "uuid",
            Type::Inet => "inet",
            Type::Cidr => "cidr",
            Type::MacAddr => "macaddr",
            Type::Json => "json",
            Type::Jsonb => "jsonb",
            Type::Bit => "bit",
            Type::Oid => "oid",
            Type::RegClass => "regclass",
            Type::Reg(RegKind::Type) => "regtype",
            Type::Reg(RegKind::Namespace) => "regnamespace",
            Type::Reg(RegKind::Proc) => "regproc",
            Type::Reg(RegKind::Procedure) => "regprocedure",
            Type::Reg(RegKind::Role) => "regrole",
            Type::InternalChar => "\"char\"",
            Type::Vector(Type::Oid) => "oidvector",
            Type::Vector(_) => "int2vector",
            Type::NodeTree => "pg_node_tree",
            Type::Xid => "xid",
            Type::Xid8 => "xid8",
            Type::Tid => "tid",
            Type::Void => "void",
            Type::Record => "record",
            Type::Row(row) => row.name(),
            Type::Unknown => "unknown",
            Type::Enum(_) => "enum",
            Type::Range(element) => range::name(*element),
            Type::Array(element) => match element {
                Type::Bool => "boolean[]",
                Type::Int2 => "smallint[]",
                Type::Int4 => "integer[]",
                Type::Int8 => "bigint[]",
                Type::Float4 => "real[]",
                Type::Float8 => "double precision[]",
                Type::Numeric => "numeric[]",
                Type::Text => "text[]",
                Type::Varchar => "character varying[]",
                Type::Char => "character[]",
                Type::Name => "name[]",
                Type::Citext => "citext[]",
                Type::Bytea => "bytea[]",
                Type::Date => "date[]",
                Type::Time => "time without time zone[]",
                Type::Timestamp => "timestamp without time zone[]",
                Type::TimestampTz => "timestamp with time zone[]",
                Type::Interval => "interval[]",
                Type::Uuid => "uuid[]",
                Type::Inet => "inet[]",
                Type::Cidr => "cidr[]",
                Type::MacAddr => "macaddr[]",
                Type::Json => "json[]",
                Type::Jsonb => "jsonb[]",
                Type::Oid => "oid[]",
                Type::RegClass => "regclass[]",
                Type::Xid8 => "xid8[]",
                _ => "anyarray",
            },
        }
    }

    /// Returns the short catalog name, as drivers and [`rowlock_model::Column::type_name`] report
    /// it: `int4`, `timestamptz`, or `_text` for an array.
    pub fn internal_name(self) -> &'static str {
        match self {
            Type::Bool => "bool",
            Type::Int2 => "int2",
            Type::Int4 => "int4",
            Type::Int8 => "int8",
            Type::Float4 => "float4",
            Type::Float8 => "float8",
            Type::Varchar => "varchar",
            Type::Char => "bpchar",
            Type::InternalChar => "char",
            Type::Time => "time",
            Type::Timestamp => "timestamp",
            Type::TimestampTz => "timestamptz",
            // A client sees an unresolved literal as text.
            Type::Unknown => "text",
            Type::Array(element) => match element {
                Type::Bool => "_bool",
                Type::Int2 => "_int2",
                Type::Int4 => "_int4",
                Type::Int8 => "_int8",
                Type::Float4 => "_float4",
                Type::Float8 => "_float8",
                Type::Numeric => "_numeric",
                Type::Text => "_text",
                Type::Varchar => "_varchar",
                Type::Char => "_bpchar",
                Type::Name => "_name",
                Type::Citext => "_citext",
                Type::Bytea => "_bytea",
                Type::Date => "_date",
                Type::Time => "_time",
                Type::Timestamp => "_timestamp",
                Type::TimestampTz => "_timestamptz",
                Type::Interval => "_interval",
                Type::Uuid => "_uuid",
                Type::Inet => "_inet",
                Type::Cidr => "_cidr",
                Type::MacAddr => "_macaddr",
                Type::Json => "_json",
                Type::Jsonb => "_jsonb",
                Type::Oid => "_oid",
                Type::RegClass => "_regclass",
                Type::Xid8 => "_xid8",
                _ => "anyarray",
            },
            other => other.name(),
        }
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
