//! Describes result columns to a client of the wire protocol. The codes, flags and lengths are those
//! that MySQL 9.7 and MariaDB 10.11 send.

use std::sync::Arc;

use rowlock_engine::mysql_protocol::ColumnDefinition;
use rowlock_model::{Dialect, QueryResult, Value};
use rowlock_sql_mysql_sqlite::catalog::Table;
use rowlock_sql_mysql_sqlite::plan::expr::Expr;
use rowlock_sql_mysql_sqlite::plan::query::{Body, From, Join, Kind, RangeKind, Select, Ty};
use rowlock_sql_mysql_sqlite::plan::{Plan, PlanKind};
use rowlock_sql_mysql_sqlite::types::{Collation, CollationOrder, DeclaredType};

const NOT_NULL: u16 = 0x1;
const PRIMARY_KEY: u16 = 0x2;
const UNIQUE_KEY: u16 = 0x4;
const MULTIPLE_KEY: u16 = 0x8;
const BLOB: u16 = 0x10;
const UNSIGNED: u16 = 0x20;
const ZEROFILL: u16 = 0x40;
const BINARY: u16 = 0x80;
const ENUM: u16 = 0x100;
const AUTO_INCREMENT: u16 = 0x200;

const TYPE_NULL: u8 = 6;

/// The `decimals` of a floating-point number.
const NOT_FIXED: u8 = 31;

/// The length of a string whose type is inferred from its values, in characters.
const DEFAULT_CHARS: u32 = 255;

/// Describes the result columns of a plan.
pub(crate) fn of_plan(plan: &Plan, dialect: Dialect) -> Arc<[ColumnDefinition]> {
    let select = match &plan.kind {
        PlanKind::Query(query) => match &query.body {
            Body::Select(select) => Some(select),
            _ => None,
        },
        _ => None,
    };
    let columns = plan.columns.iter().enumerate().map(|(at, column)| {
        let mut definition = of_expression(&column.ty, dialect);
        definition.name = Arc::clone(&column.name);
        if let Some(select) = select {
            add_origin(&mut definition, select, at);
        }
        definition
    });
    columns.collect()
}

/// Describes the columns of a result. `planned` holds their static types, unless the statement has
/// no plan. A column without one, such as a user variable, gets the type of its values.
pub(crate) fn of_result(
    result: &QueryResult,
    planned: Option<&[ColumnDefinition]>,
) -> Arc<[ColumnDefinition]> {
    let columns = result.columns.iter().enumerate().map(|(at, column)| {
        let planned = planned.map(|columns| &columns[at]);
        let mut values = result.rows.iter().map(|row| &row[at]);
        let ty = match (planned, values.find(|value| **value != Value::Null)) {
            (Some(planned), value) if planned.type_code != TYPE_NULL || value.is_none() => {
                return planned.clone();
            }
            (_, Some(value)) => type_of_value(value),
            (_, None) => DeclaredType::Varchar(DEFAULT_CHARS),
        };
        ColumnDefinition {
            name: Arc::clone(&column.name),
            ..of_type(&ty)
        }
    });
    columns.collect()
}

fn type_of_value(value: &Value) -> DeclaredType {
    match value {
        Value::Bool(_) | Value::Int(_) => DeclaredType::Int {
            bytes: 8,
            unsigned: false,
        },
        Value::Float(_) => DeclaredType::Double,
        Value::Decimal(number) => DeclaredType::Decimal {
            precision: 65,
            scale: number.scale() as u8,
            unsigned: false,
        },
        Value::Bytes(_) => DeclaredType::Varbinary(DEFAULT_CHARS),
        _ => DeclaredType::Varchar(DEFAULT_CHARS),
    }
}

fn of_expression(ty: &Ty, dialect: Dialect) -> ColumnDefinition {
    let chars = ty.width.chars;
    let declared = ty.declared.clone().or(match ty.kind {
        Kind::Null | Kind::Any => None,
        Kind::Int | Kind::Unsigned => Some(DeclaredType::Int {
            bytes: ty.width.bytes,
            unsigned: ty.kind == Kind::Unsigned,
        }),
        Kind::Decimal(scale) => Some(DeclaredType::Decimal {
            precision: ty.width.digits.min(65) as u8,
            scale,
            unsigned: false,
        }),
        Kind::Double if ty.width.bytes == 4 => Some(DeclaredType::Float),
        Kind::Double => Some(DeclaredType::Double),
        Kind::Text if ty.name(dialect) == "varchar" => Some(DeclaredType::Varchar(chars)),
        Kind::Text => Some(DeclaredType::Text(chars)),
        Kind::Bytes if ty.name(dialect) == "varbinary" => Some(DeclaredType::Varbinary(chars)),
        Kind::Bytes => Some(DeclaredType::Blob(chars)),
        Kind::Date => Some(DeclaredType::Date),
        Kind::Time(fsp) => Some(DeclaredType::Time(fsp)),
        Kind::DateTime(fsp) => Some(DeclaredType::DateTime(fsp)),
        Kind::Json if dialect == Dialect::MariaDb => Some(DeclaredType::Text(u32::MAX)),
        Kind::Json => Some(DeclaredType::Json),
    });
    let Some(declared) = declared else {
        return ColumnDefinition {
            type_code: TYPE_NULL,
            flags: BINARY,
            ..ColumnDefinition::default()
        };
    };
    let mut definition = of_type(&declared);
    definition.is_json = ty.kind == Kind::Json;
    let is_binary_collation =
        ty.collation == Collation::Binary || ty.collation.order() == CollationOrder::CodePoints;
    if (definition.is_text && is_binary_collation) || (!definition.is_text && ty.declared.is_none())
    {
        definition.flags |= BINARY;
    }
    if matches!(ty.kind, Kind::Int | Kind::Unsigned) && ty.declared.is_none() {
        definition.length = chars;
    }
    definition
}

fn of_type(ty: &DeclaredType) -> ColumnDefinition {
    use DeclaredType as T;
    let with_fraction = |length: u32, digits: u8| length + u32::from(digits + digits.min(1));
    let sign = |unsigned: bool| if unsigned { UNSIGNED } else { 0 };
    let (type_code, length, flags, decimals) = match *ty {
        T::Int { bytes, unsigned } => {
            let (code, length) = match bytes {
                1 => (1, 4),
                2 => (2, 6),
                3 => (9, 9),
                4 => (3, 11),
                _ => (8, 20),
            };
            (
                code,
                length - u32::from(unsigned && code != 8),
                sign(unsigned),
                0,
            )
        }
        T::Decimal {
            precision,
            scale,
            unsigned,
        } => {
            let length = u32::from(precision) + u32::from(scale > 0) + u32::from(!unsigned);
            (246, length, sign(unsigned), scale)
        }
        T::Float => (4, 12, 0, NOT_FIXED),
        T::Double => (5, 22, 0, NOT_FIXED),
        T::Char(chars) => (254, chars, 0, 0),
        T::Varchar(chars) => (253, chars, 0, 0),
        T::Text(bytes) => (252, bytes, BLOB, 0),
        T::Binary(bytes) => (254, bytes, BINARY, 0),
        T::Varbinary(bytes) => (253, bytes, BINARY, 0),
        T::Blob(bytes) => (252, bytes, BLOB | BINARY, 0),
        T::Date => (10, 10, BINARY, 0),
        T::Time(fsp) => (11, with_fraction(10, fsp), BINARY, fsp),
        T::DateTime(fsp) => (12, with_fraction(19, fsp), BINARY, fsp),
        T::Timestamp(fsp) => (7, with_fraction(19, fsp), BINARY, fsp),
        T::Year => (13, 4, UNSIGNED | ZEROFILL, 0),
        T::Bit(bits) => (16, bits.into(), UNSIGNED, 0),
        T::Enum(ref labels) => {
            let longest = labels.iter().map(|label| label.chars().count()).max();
            (254, longest.unwrap_or(0) as u32, ENUM, 0)
        }
        T::Json => (245, u32::MAX, BLOB | BINARY, 0),
        T::Sqlite { .. } => unreachable!("MySQL has no SQLite types"),
    };
    let is_text = matches!(ty, T::Char(_) | T::Varchar(_) | T::Text(_) | T::Enum(_));
    ColumnDefinition {
        type_code,
        is_text,
        // A character of `utf8mb4` takes up to four bytes.
        length: length.saturating_mul(if is_text { 4 } else { 1 }),
        flags,
        decimals,
        ..ColumnDefinition::default()
    }
}

/// Adds what is known about result column `at` if it is a column of the `FROM` clause.
fn add_origin(definition: &mut ColumnDefinition, select: &Select, at: usize) {
    let Some(&Expr::Column {
        level: 0,
        entry,
        column,
    }) = select.targets.get(at)
    else {
        return;
    };
    let entry = entry as usize;
    let position = column as usize;
    let source = &select.source.range[entry];
    definition.table = Arc::clone(&source.alias);
    let RangeKind::Table(table) = &source.kind else {
        return;
    };
    let column = &table.columns[position];
    definition.origin = Some((Arc::clone(&table.name), Arc::clone(&column.name)));
    definition.is_json |= column.is_json;
    definition.flags |= key_flags(table, position);
    let is_optional = select
        .source
        .from
        .iter()
        .any(|from| is_nullable(from, entry, false));
    if column.not_null.is_some() && !is_optional && select.grouping.is_none() {
        definition.flags |= NOT_NULL;
    }
    if column.auto_increment {
        definition.flags |= AUTO_INCREMENT;
    }
    // Drivers take `TINYINT(1)` for a boolean.
    if let (DeclaredType::Int { .. }, Some(width)) = (&column.ty, column.display_width) {
        definition.length = width;
    }
}

fn key_flags(table: &Table, column: usize) -> u16 {
    let flags = table.indexes.iter().map(|index| {
        let mut keys = index.keys.iter();
        match keys.position(|key| key.column() == Some(column)) {
            Some(_) if index.primary => PRIMARY_KEY,
            Some(0) if index.unique && index.keys.len() == 1 => UNIQUE_KEY,
            Some(0) => MULTIPLE_KEY,
            _ => 0,
        }
    });
    flags.fold(0, |all, flag| all | flag)
}

/// Returns whether a range-table entry is on the inner side of an outer join.
fn is_nullable(from: &From, entry: usize, is_inner_side: bool) -> bool {
    match from {
        From::Entry(at) => *at == entry && is_inner_side,
        From::Join {
            kind, left, right, ..
        } => {
            is_nullable(left, entry, is_inner_side)
                || is_nullable(right, entry, is_inner_side || *kind == Join::Left)
        }
    }
}
