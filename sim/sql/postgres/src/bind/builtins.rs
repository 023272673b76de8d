//! The signatures of PostgreSQL 15's functions and operators. They let the binder report a call
//! that the server accepts but the simulator does not model as unsupported, rather than as 42883.
//!
//! The lists come from `pg_proc` and `pg_operator`. Variadic functions and functions on internal
//! types are omitted.

/// One function per line: name, argument types, and the number of arguments with defaults.
const FUNCTIONS: &str = include_str!("builtin_functions.txt");

/// One binary operator per line: symbol, left type and right type.
const OPERATORS: &str = include_str!("builtin_operators.txt");

/// Returns whether the server has a function that accepts arguments of these types.
pub(super) fn has_function(name: &str, types: &[String]) -> bool {
    signatures(FUNCTIONS, name).any(|line| {
        let (declared, defaults) = line.split_once('\t').unwrap_or((line, "0"));
        let declared: Vec<&str> = declared.split(',').filter(|t| !t.is_empty()).collect();
        let least = declared.len() - defaults.parse::<usize>().unwrap_or(0);
        (least..=declared.len()).contains(&types.len())
            && types
                .iter()
                .zip(declared)
                .all(|(have, expected)| is_implicitly_coercible(have, expected))
    })
}

/// Returns whether the server has an operator for operands of these types. `unknown` matches any
/// type.
pub(super) fn has_operator(symbol: &str, left: &str, right: &str) -> bool {
    let accepts = |have: &str, expected: &str| have == expected || have == "unknown";
    signatures(OPERATORS, symbol)
        .filter_map(|line| line.split_once('\t'))
        .any(|(l, r)| accepts(left, l) && accepts(right, r))
}

/// Returns the remainder of each line of `list` that starts with `name`.
fn signatures<'a>(list: &'static str, name: &'a str) -> impl Iterator<Item = &'static str> + 'a {
    list.lines()
        .filter_map(move |line| line.strip_prefix(name)?.strip_prefix('\t'))
}

/// Returns whether type `have` is implicitly accepted as `expected`, through an implicit cast in
/// `pg_cast` or a polymorphic type.
fn is_implicitly_coercible(have: &str, expected: &str) -> bool {
    if have == expected || have == "unknown" {
        return true;
    }
    let is_array = have.ends_with("[]");
    match expected {
        "any" | "anyelement" | "anycompatible" => return true,
        "anynonarray" | "anycompatiblenonarray" => return !is_array,
        "anyarray" | "anycompatiblearray" => return is_array,
        _ => {}
    }
    let rank = |ty: &str| {
        let numbers = [
            "smallint",
            "integer",
            "bigint",
            "numeric",
            "real",
            "double precision",
        ];
        numbers.iter().position(|t| *t == ty)
    };
    if let (Some(from), Some(to)) = (rank(have), rank(expected)) {
        return from < to;
    }
    let is_reg = expected.starts_with("reg");
    match have {
        "smallint" | "integer" | "bigint" => expected == "oid" || is_reg,
        "text" | "character varying" => {
            matches!(
                expected,
                "text" | "character" | "character varying" | "name" | "regclass"
            )
        }
        "character" => matches!(expected, "text" | "character varying" | "name"),
        "name" | "\"char\"" => expected == "text",
        "oid" => is_reg,
        "date" => expected.starts_with("timestamp"),
        "time without time zone" => matches!(expected, "interval" | "time with time zone"),
        "timestamp without time zone" => expected == "timestamp with time zone",
        _ => have.starts_with("reg") && expected == "oid",
    }
}
