//! Limits on the depth and size of JSON documents, checked on their text before they are parsed.

use rowlock_engine::interrupt;
use rowlock_model::{DbError, Dialect};

use crate::{errors, limits};

/// The greatest supported length of a path. No server has a deeper document.
pub(super) const MAX_PATH_LEGS: usize = 1_000;

/// Returns how deeply the server lets arrays and objects nest.
pub(super) fn max_depth(dialect: Dialect) -> usize {
    match dialect {
        Dialect::MariaDb => 31,
        Dialect::Sqlite => 1_000,
        _ => 100,
    }
}

/// Returns the depth of the brackets in `text` and roughly the number of values.
pub(super) fn nesting(text: &str) -> (usize, usize) {
    let mut depth = 0_usize;
    let mut deepest = 0;
    let mut values = 1;
    let mut in_string = false;
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => in_string = !in_string,
            b'\\' if in_string => drop(bytes.next()),
            _ if in_string => {}
            b'[' | b'{' => {
                depth += 1;
                values += 1;
                deepest = deepest.max(depth);
            }
            b']' | b'}' => depth = depth.saturating_sub(1),
            b',' => values += 1,
            _ => {}
        }
    }
    (deepest, values)
}

/// Fails like MySQL if `text` is nested too deeply.
pub(super) fn check_mysql_depth(text: &str) -> Result<(), DbError> {
    if nesting(text).0 > max_depth(Dialect::MySql) {
        let message = "The JSON document exceeds the maximum depth.";
        return Err(errors::mysql(3157, "22032", message));
    }
    Ok(())
}

/// Reserves memory and stack for the parsed form of `text`, which is a document or a path.
pub(super) fn reserve_parsed(text: &str) -> Result<(), DbError> {
    /// The memory of a parsed value and of the copies that a function makes, in bytes.
    const BYTES_PER_VALUE: usize = 192;
    let (depth, values) = if text.trim_start().starts_with('$') {
        (text.matches(['.', '[']).count(), 0)
    } else {
        nesting(text)
    };
    limits::require_stack(depth.min(MAX_PATH_LEGS) as u32);
    // A document that is too deep is not parsed.
    let values = if depth > MAX_PATH_LEGS { 0 } else { values };
    interrupt::reserve(4 * text.len() + values * BYTES_PER_VALUE)
}

/// Prepares to parse the document `text`: reserves for it and applies MySQL's limit.
pub(crate) fn reserve(text: &str, dialect: Dialect) -> Result<(), DbError> {
    if dialect == Dialect::MySql {
        check_mysql_depth(text)?;
    }
    reserve_parsed(text)
}
