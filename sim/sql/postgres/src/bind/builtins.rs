//! The built-in functions, operators and types of PostgreSQL 15. They let the binder report what the
//! server accepts but the simulator does not model as unsupported, rather than as undefined.
//!
//! The lists come from `pg_proc`, `pg_operator` and `pg_type`. The live test `builtins_are_listed`
//! checks them against a server, and extends them if `UPDATE_EXPECT` is set.

use crate::plan::types::Type;
use crate::plan::types::coerce::{Context, can_coerce};

/// One function per line: name, argument types, and the number of arguments with defaults. The type
/// of a variadic argument is its element type followed by `...`.
const FUNCTIONS: &str = include_str!("builtin_functions.txt");

/// One binary operator per line: symbol, left type and right type.
const OPERATORS: &str = include_str!("builtin_operators.txt");

/// One type per line: schema and name.
const TYPES: &str = include_str!("builtin_types.txt");

/// The modeled types that are the target of an implicit cast.
const CAST_TARGETS: [Type; 15] = [
    Type::Inet,
    Type::Int4,
    Type::Int8,
    Type::Float4,
    Type::Float8,
    Type::Numeric,
    Type::Oid,
    Type::RegClass,
    Type::Text,
    Type::Varchar,
    Type::Char,
    Type::Name,
    Type::Timestamp,
    Type::TimestampTz,
    Type::Interval,
];

/// Returns whether the server has a function that accepts arguments of these types.
pub(super) fn has_function(name: &str, types: &[Type]) -> bool {
    // A type name can be used as a function to cast a literal, or to cast from a string.
    let is_cast = matches!(types, [Type::Unknown | Type::Text | Type::Varchar]);
    (is_cast && has_type(None, name))
        || signatures(FUNCTIONS, name).any(|line| {
            let (declared, defaults) = line.split_once('\t').unwrap_or((line, "0"));
            let mut declared: Vec<&str> = declared.split(',').filter(|t| !t.is_empty()).collect();
            let least = declared.len() - defaults.parse::<usize>().unwrap_or(0);
            if let Some(element) = declared.last().and_then(|last| last.strip_suffix("...")) {
                declared.pop();
                declared.resize(types.len().max(declared.len()), element);
            }
            (least..=declared.len()).contains(&types.len()) && accepts(&declared, types)
        })
}

/// Returns whether the server has an operator for operands of these types.
pub(super) fn has_operator(symbol: &str, types: [Type; 2]) -> bool {
    signatures(OPERATORS, symbol)
        .filter_map(|line| line.split_once('\t'))
        .any(|(left, right)| accepts(&[left, right], &types))
}

/// Returns whether the server has a built-in type of this name.
pub(crate) fn has_type(schema: Option<&str>, name: &str) -> bool {
    signatures(TYPES, schema.unwrap_or("pg_catalog")).any(|line| line == name)
}

/// Returns whether the server has any function with this name.
pub(crate) fn has_function_named(name: &str) -> bool {
    signatures(FUNCTIONS, name).next().is_some()
}

/// Returns the remainder of each line of `list` that starts with `name`.
fn signatures<'a>(list: &'static str, name: &'a str) -> impl Iterator<Item = &'static str> + 'a {
    list.lines()
        .filter_map(move |line| line.strip_prefix(name)?.strip_prefix('\t'))
}

/// Returns whether parameters of the `declared` types accept the arguments (manual, "Polymorphic
/// Types").
fn accepts(declared: &[&str], arguments: &[Type]) -> bool {
    let mut element = None;
    arguments.iter().zip(declared).all(|(have, expected)| {
        let implied = match (*expected, *have) {
            (_, Type::Unknown) => return true,
            ("anyarray", Type::Array(of)) | ("anyrange", Type::Range(of)) => *of,
            ("anynonarray", Type::Array(_)) => return false,
            ("anyenum", Type::Enum(_)) | ("anyelement" | "anynonarray", _) => *have,
            _ => return is_implicitly_coercible(*have, expected),
        };
        *element.get_or_insert(implied) == implied
    })
}

/// Returns whether type `have` is implicitly accepted as `expected`.
fn is_implicitly_coercible(have: Type, expected: &str) -> bool {
    match (have, expected) {
        (_, "\"any\"" | "anycompatible")
        | (Type::Array(_), "anycompatiblearray")
        | (Type::Range(_), "anycompatiblerange")
        | (Type::Row(_), "record")
        | (Type::Bit, "bit varying")
        | (Type::MacAddr, "macaddr8")
        | (Type::Time, "time with time zone") => true,
        (_, "anycompatiblenonarray") => !matches!(have, Type::Array(_)),
        (Type::Array(element), _) => expected
            .strip_suffix("[]")
            .is_some_and(|expected| is_implicitly_coercible(*element, expected)),
        (Type::Int2 | Type::Int4 | Type::Int8 | Type::Oid, _) if expected.starts_with("reg") => {
            true
        }
        _ => {
            let is_target = |to: &Type| to.name() == expected;
            let target = CAST_TARGETS.into_iter().find(is_target);
            have.name() == expected
                || target.is_some_and(|to| can_coerce(have, to, Context::Implicit))
        }
    }
}
