//! Resolves type names to types.

use std::sync::{Mutex, PoisonError};

use rowlock_model::DbError;
use sqlparser::ast::{ArrayElemTypeDef, CharacterLength, DataType, ExactNumberInfo, TimezoneInfo};

use super::{Binder, error, ident, reject_if, unsupported};
use crate::plan::catalog::Relation;
use crate::plan::oid::{builtin_named, find_extension_type};
use crate::plan::types::extension::CatalogType;
use crate::plan::types::{DeclaredType, Modifier, RegKind, Type, composite, range};

/// The modeled array types. An array's element type must have a `'static` lifetime.
const ARRAY_TYPES: [(&Type, Type); 23] = [
    (&Type::Bool, Type::Array(&Type::Bool)),
    (&Type::Int2, Type::Array(&Type::Int2)),
    (&Type::Int4, Type::Array(&Type::Int4)),
    (&Type::Int8, Type::Array(&Type::Int8)),
    (&Type::Float4, Type::Array(&Type::Float4)),
    (&Type::Float8, Type::Array(&Type::Float8)),
    (&Type::Numeric, Type::Array(&Type::Numeric)),
    (&Type::Text, Type::Array(&Type::Text)),
    (&Type::Varchar, Type::Array(&Type::Varchar)),
    (&Type::Char, Type::Array(&Type::Char)),
    (&Type::Name, Type::Array(&Type::Name)),
    (&Type::Citext, Type::Array(&Type::Citext)),
    (&Type::Bytea, Type::Array(&Type::Bytea)),
    (&Type::Date, Type::Array(&Type::Date)),
    (&Type::Time, Type::Array(&Type::Time)),
    (&Type::Timestamp, Type::Array(&Type::Timestamp)),
    (&Type::TimestampTz, Type::Array(&Type::TimestampTz)),
    (&Type::Interval, Type::Array(&Type::Interval)),
    (&Type::Uuid, Type::Array(&Type::Uuid)),
    (&Type::Xid8, Type::Array(&Type::Xid8)),
    (&Type::Json, Type::Array(&Type::Json)),
    (&Type::Jsonb, Type::Array(&Type::Jsonb)),
    (&Type::Record, Type::Array(&Type::Record)),
];

/// Returns the array type of an element type, if it is modeled.
pub(crate) fn array_of(element: Type) -> Option<Type> {
    if let Type::Enum(_)
    | Type::Row(_)
    | Type::Range(_)
    | Type::Carried(_)
    | Type::Oid
    | Type::InternalChar
    | Type::RegClass
    | Type::Inet
    | Type::Cidr
    | Type::MacAddr = element
    {
        return Some(Type::Array(intern(element)));
    }
    ARRAY_TYPES
        .iter()
        .find(|(e, _)| **e == element)
        .map(|(_, a)| *a)
}

/// Interns a type for use as an array's element type. Each is leaked once and shared by all
/// catalogs, which use the same type IDs.
fn intern(element: Type) -> &'static Type {
    static KEPT: Mutex<Vec<&'static Type>> = Mutex::new(Vec::new());
    let mut interned = KEPT.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(candidate) = interned.iter().find(|candidate| ***candidate == element) {
        return candidate;
    }
    let new: &'static Type = Box::leak(Box::new(element));
    interned.push(new);
    new
}

fn length(length: Option<&CharacterLength>) -> Option<Modifier> {
    match length {
        Some(CharacterLength::IntegerLength { length, unit: None }) => {
            Some(Modifier::Length(saturate(*length)))
        }
        _ => None,
    }
}

fn fraction(digits: Option<u64>) -> Option<Modifier> {
    digits.map(|d| Modifier::Fraction(d.min(6) as u32))
}

impl Binder<'_> {
    /// Resolves a type name.
    ///
    /// # Errors
    /// Returns 42704 (`type "x" does not exist`) or `unsupported`.
    pub(super) fn data_type(&self, ty: &DataType, at: usize) -> Result<DeclaredType, DbError> {
        let plain = |ty: Type| Ok(DeclaredType::from(ty));
        let with = |ty: Type, modifier: Option<Modifier>| {
            check_modifier(ty, modifier, at)?;
            Ok(DeclaredType { ty, modifier })
        };
        match ty {
            DataType::Boolean | DataType::Bool => plain(Type::Bool),
            DataType::SmallInt(None) | DataType::Int2(None) => plain(Type::Int2),
            DataType::Int(None) | DataType::Integer(None) | DataType::Int4(None) => {
                plain(Type::Int4)
            }
            DataType::BigInt(None) | DataType::Int8(None) => plain(Type::Int8),
            DataType::Real | DataType::Float4 => plain(Type::Float4),
            DataType::Float8
            | DataType::DoublePrecision
            | DataType::Float(ExactNumberInfo::None) => plain(Type::Float8),
            DataType::Float(ExactNumberInfo::Precision(p)) => {
                plain(if *p <= 24 { Type::Float4 } else { Type::Float8 })
            }
            DataType::Numeric(info) | DataType::Decimal(info) | DataType::Dec(info) => {
                if matches!(info, ExactNumberInfo::PrecisionAndScale(_, ..0)) {
                    return unsupported("a negative scale", at);
                }
                with(Type::Numeric, numeric(info))
            }
            DataType::Text => plain(Type::Text),
            DataType::Varchar(n) | DataType::CharacterVarying(n) | DataType::CharVarying(n) => {
                with(Type::Varchar, length(n.as_ref()))
            }
            DataType::Char(n) | DataType::Character(n) => {
                with(Type::Char, length(n.as_ref()).or(Some(Modifier::Length(1))))
            }
            DataType::Bytea => plain(Type::Bytea),
            DataType::Date => plain(Type::Date),
            DataType::Time(n, TimezoneInfo::None | TimezoneInfo::WithoutTimeZone) => {
                with(Type::Time, fraction(*n))
            }
            DataType::Timestamp(n, TimezoneInfo::None | TimezoneInfo::WithoutTimeZone) => {
                with(Type::Timestamp, fraction(*n))
            }
            DataType::Timestamp(n, TimezoneInfo::Tz | TimezoneInfo::WithTimeZone) => {
                with(Type::TimestampTz, fraction(*n))
            }
            DataType::Interval {
                fields: None,
                precision,
            } => with(Type::Interval, fraction(*precision)),
            DataType::Bit(n) => {
                let length = n.map_or(1, saturate);
                with(Type::Bit, Some(Modifier::Length(length)))
            }
            DataType::Uuid => plain(Type::Uuid),
            DataType::JSON => plain(Type::Json),
            DataType::JSONB => plain(Type::Jsonb),
            DataType::Regclass => plain(Type::RegClass),
            DataType::Array(ArrayElemTypeDef::SquareBracket(element, _)) => {
                let element = self.data_type(element, at)?;
                match array_of(element.ty) {
                    Some(ty) => with(ty, element.modifier),
                    None => unsupported(format!("arrays of {}", element.ty.name()), at),
                }
            }
            DataType::Custom(name, modifiers) => {
                let parts: Vec<String> = name
                    .0
                    .iter()
                    .filter_map(|p| p.as_ident().map(ident))
                    .collect();
                let mut declared = self.named_type(&parts, at)?;
                if !modifiers.is_empty() {
                    declared.modifier = match declared.ty {
                        Type::Carried(ty) => {
                            ty.modifier(&Vec::from_iter(modifiers.iter().map(ToString::to_string)))
                        }
                        _ => None,
                    };
                    reject_if(declared.modifier.is_none(), "a type with modifiers", at)?;
                }
                Ok(declared)
            }
            other => {
                let name = other.to_string().to_ascii_lowercase();
                if matches!(
                    other,
                    DataType::TinyInt(_)
                        | DataType::Datetime(_)
                        | DataType::MediumInt(_)
                        | DataType::Blob(_)
                ) {
                    return error("42704", format!("type \"{name}\" does not exist"), at);
                }
                plain(self.stored_builtin(self.builtin_with_keywords(&name), &name, at)?)
            }
        }
    }

    pub(super) fn named_type(&self, parts: &[String], at: usize) -> Result<DeclaredType, DbError> {
        let name = parts.last().map_or("", String::as_str);
        let schema = parts.len().checked_sub(2).map(|at| parts[at].as_str());
        let of_extension = |name| find_extension_type(schema, name, self.catalog);
        let builtin = || {
            let ty = builtin_named(name).and_then(|ty| CatalogType::with_oid(ty.oid));
            self.stored_builtin(ty, name, at)
        };
        let ty = match name {
            "xid" => Type::Xid,
            "xid8" => Type::Xid8,
            "oid" => Type::Oid,
            "name" => Type::Name,
            "tid" => Type::Tid,
            "bpchar" => Type::Char,
            "varchar" => Type::Varchar,
            "text" => Type::Text,
            "bool" => Type::Bool,
            "int2" => Type::Int2,
            "int4" => Type::Int4,
            "int8" => Type::Int8,
            "float4" => Type::Float4,
            "float8" => Type::Float8,
            "timestamptz" => Type::TimestampTz,
            "timestamp" => Type::Timestamp,
            "regclass" => Type::RegClass,
            "json" => Type::Json,
            "jsonb" => Type::Jsonb,
            "uuid" => Type::Uuid,
            "inet" => Type::Inet,
            "cidr" => Type::Cidr,
            "macaddr" => Type::MacAddr,
            "void" => Type::Void,
            "numeric" => Type::Numeric,
            "bytea" => Type::Bytea,
            "date" => Type::Date,
            "time" => Type::Time,
            "interval" => Type::Interval,
            "bit" => Type::Bit,
            "char" => Type::InternalChar,
            "regtype" => Type::Reg(RegKind::Type),
            "regnamespace" => Type::Reg(RegKind::Namespace),
            "regproc" => Type::Reg(RegKind::Proc),
            "regprocedure" => Type::Reg(RegKind::Procedure),
            "regrole" => Type::Reg(RegKind::Role),
            "int2vector" => Type::Vector(&Type::Int2),
            "oidvector" => Type::Vector(&Type::Oid),
            "serial" | "bigserial" | "smallserial" | "serial4" | "serial8" | "serial2" => {
                return error("42704", format!("type \"{name}\" does not exist"), at);
            }
            "money" | "varbit" | "timetz" | "xml" | "numrange" | "tsvector" | "point" => builtin()?,
            _ if let Some((_, element)) = range::ELEMENTS.iter().find(|(of, _)| *of == name) => {
                Type::Range(element)
            }
            _ => match self.catalog.enum_type(schema, name) {
                Some(labels) => Type::Enum(labels.id),
                None if let Some(Relation::Table(table)) = self.catalog.relation(schema, name) => {
                    for column in &table.columns {
                        self.depend_on_column(&table, column);
                    }
                    Type::Row(table.row_type())
                }
                None if super::builtins::has_type(schema, name) => builtin()?,
                None if self.catalog.domain(schema, name).is_some() => {
                    return unsupported(format!("the domain {name} outside a table column"), at);
                }
                None if let Some(ty) = of_extension(name).and_then(|ty| ty.to_type()) => ty,
                // The name of an array type begins with an underscore.
                None if of_extension(name.strip_prefix('_').unwrap_or(name)).is_some() => {
                    return unsupported(format!("the type {name}"), at);
                }
                None => {
                    let display_name = parts.join(".");
                    return error(
                        "42704",
                        format!("type \"{display_name}\" does not exist"),
                        at,
                    );
                }
            },
        };
        check_complexity(ty, at)?;
        self.depend_on_casts(ty);
        Ok(DeclaredType::from(ty))
    }
}

fn numeric(info: &ExactNumberInfo) -> Option<Modifier> {
    match info {
        ExactNumberInfo::None => None,
        ExactNumberInfo::Precision(p) => Some(Modifier::Decimal {
            precision: saturate(*p),
            scale: 0,
        }),
        ExactNumberInfo::PrecisionAndScale(p, s) => Some(Modifier::Decimal {
            precision: saturate(*p),
            scale: saturate(s.unsigned_abs()),
        }),
    }
}

fn saturate(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

/// Checks the range of a type modifier, like the server's `typmodin` functions.
fn check_modifier(ty: Type, modifier: Option<Modifier>, at: usize) -> Result<(), DbError> {
    let (name, longest) = match ty {
        Type::Bit => ("bit", 83_886_080),
        Type::Char => ("char", 10_485_760),
        _ => ("varchar", 10_485_760),
    };
    let message = match modifier {
        _ if matches!(ty, Type::Array(_)) => return Ok(()),
        Some(Modifier::Length(0)) => format!("length for type {name} must be at least 1"),
        Some(Modifier::Length(length)) if length > longest => {
            format!("length for type {name} cannot exceed {longest}")
        }
        Some(Modifier::Decimal { precision, .. }) if !(1..=1000).contains(&precision) => {
            format!("NUMERIC precision {precision} must be between 1 and 1000")
        }
        Some(Modifier::Decimal { scale, .. }) if scale > 1000 => {
            format!("NUMERIC scale {scale} must be between -1000 and 1000")
        }
        _ => return Ok(()),
    };
    error("22023", message, at)
}

/// Rejects a composite type that is too large to compare and print recursively.
pub(super) fn check_complexity(ty: Type, at: usize) -> Result<(), DbError> {
    const MAX_DEPTH: usize = 16;
    const MAX_FIELDS: usize = 10_000;

    let (depth, fields) = composite::extent(ty);
    if depth > MAX_DEPTH || fields > MAX_FIELDS {
        return unsupported("a composite type nested this deeply", at);
    }
    Ok(())
}
