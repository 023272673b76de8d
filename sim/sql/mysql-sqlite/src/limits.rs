//! Bounds on the stack, time and memory that one statement can use.
//!
//! The parser and the binder reject trees that are deeper than `max_depth`. Below that depth they
//! reserve stack in proportion to it, so that everything that later recurses over a tree, including
//! the derived `Clone` and `PartialEq`, needs no check of its own.
//!
//! Code that cannot fail may stop early when [`work`] reports an interrupt. Its incomplete result
//! is never returned, because parsing, binding and execution each end with another check.

use rowlock_engine::{interrupt, stack};
use rowlock_model::{DbError, Dialect, Value};

/// The depth that a query adds to a tree, relative to an operator.
pub(crate) const QUERY_DEPTH: u32 = 4;

/// The number of `SELECT`s that MySQL and MariaDB allow around another.
pub(crate) const MYSQL_MAX_SELECT_NESTING: u32 = 63;

/// The stack that any recursion over a tree needs per level in an unoptimized build, in bytes.
const STACK_PER_LEVEL: usize = 8 << 10;

/// The length in bytes from which a string counts as long.
pub(crate) const LONG_STRING: usize = 4 << 10;

/// Returns the greatest supported depth of a syntax tree, with its views expanded.
pub(crate) fn max_depth(dialect: Dialect) -> u32 {
    match dialect {
        // Room for the 1,000 levels that SQLite allows in an expression.
        Dialect::Sqlite => 1_024,
        // Not much deeper, MariaDB overruns its thread stack, at a point that depends on its build.
        _ => 400,
    }
}

/// Returns the error for a statement that is nested beyond what the simulator supports.
pub fn too_deep(at: Option<usize>) -> DbError {
    DbError::unsupported("a statement nested this deeply", at)
}

/// Requires enough stack for a tree of `depth` levels. Returns whether that is more than before.
pub(crate) fn require_stack(depth: u32) -> bool {
    stack::raise_headroom(depth.next_power_of_two() as usize * STACK_PER_LEVEL)
}

/// Checks that a tree may have `depth` levels. The caller must run inside [`with_stack`].
pub(crate) fn check_depth(depth: u32, dialect: Dialect, at: usize) -> Result<(), DbError> {
    // The callers' frames may lack the additional stack. They unwind, and `with_stack` starts over.
    if depth > max_depth(dialect) || require_stack(depth) {
        Err(too_deep(Some(at)))
    } else {
        Ok(())
    }
}

/// Runs `build`, which constructs a tree, and repeats it whenever it turns out to need more stack.
pub(crate) fn with_stack<T>(mut build: impl FnMut() -> T) -> T {
    loop {
        let before = stack::headroom();
        let result = stack::grow(&mut build);
        if stack::headroom() == before {
            return result;
        }
    }
}

/// Accounts for `steps` iterations of a loop at once.
///
/// # Errors
/// Fails like [`interrupt::check`].
#[inline]
pub fn work(steps: usize) -> Result<(), DbError> {
    // The interrupt module counts 256 bytes as one step.
    interrupt::charge(steps.saturating_mul(256));
    interrupt::check()
}

/// Returns the length of a string or blob in bytes, and 0 for any other value.
#[inline]
pub(crate) fn byte_length(value: &Value) -> usize {
    match value {
        Value::Text(text) => text.len(),
        Value::Bytes(bytes) => bytes.len(),
        _ => 0,
    }
}

/// Copies a long string that is about to be stored or returned. Otherwise any number of rows could
/// share it within the memory limit, and hashing or printing them could not be interrupted.
pub(crate) fn unshare(value: &mut Value) -> Result<(), DbError> {
    if byte_length(value) >= LONG_STRING {
        interrupt::reserve(byte_length(value))?;
        match value {
            Value::Text(text) => *text = (**text).into(),
            Value::Bytes(bytes) => *bytes = (**bytes).into(),
            _ => {}
        }
    }
    Ok(())
}

/// Returns the index of the first item that `matches`, checking for an interrupt before each.
pub(crate) fn position<T>(
    items: &[T],
    matches: impl Fn(&T) -> bool,
) -> Result<Option<usize>, DbError> {
    for (index, item) in items.iter().enumerate() {
        interrupt::check()?;
        if matches(item) {
            return Ok(Some(index));
        }
    }
    Ok(None)
}

/// Removes each item that is the `same` as an earlier one.
pub(crate) fn distinct<T>(items: Vec<T>, same: impl Fn(&T, &T) -> bool) -> Result<Vec<T>, DbError> {
    let mut retained = Vec::new();
    for item in items {
        if position(&retained, |other| same(other, &item))?.is_none() {
            retained.push(item);
        }
    }
    Ok(retained)
}

/// Returns the longest prefix of `text` that has at most `bytes` bytes.
pub(crate) fn char_prefix(text: &str, bytes: usize) -> &str {
    let end = (0..=bytes.min(text.len())).rfind(|end| text.is_char_boundary(*end));
    &text[..end.unwrap_or(0)]
}
