//! Predicts the size of a function's result, so that the server's limit and the memory limit apply
//! before it is allocated.

use rowlock_engine::interrupt;
use rowlock_model::{DbError, Dialect, Value};

use super::{Function, as_text, to_count};
use crate::errors;
use crate::exec::eval::Env;
use crate::limits::{LONG_STRING, byte_length};
use crate::value::as_int_rounded;

/// `SQLITE_MAX_LENGTH`.
const SQLITE_MAX_LENGTH: usize = 1_000_000_000;

/// Checks that SQLite allows a string or blob of `length` bytes, and reserves memory to build it.
///
/// # Errors
/// Fails with `SQLITE_TOOBIG`, or if the statement is interrupted.
pub fn reserve_sqlite_value(length: usize) -> Result<(), DbError> {
    if length > SQLITE_MAX_LENGTH {
        return Err(errors::sqlite(18, "string or blob too big"));
    }
    interrupt::reserve(length * 2)
}

/// Reserves memory for a call. Returns `false` if the result is NULL because it would exceed
/// `max_allowed_packet`.
pub(crate) fn admit(
    function: Function,
    args: &[Value],
    env: &mut impl Env,
) -> Result<bool, DbError> {
    let input: usize = args.iter().map(byte_length).sum();
    let dialect = env.dialect();
    let (name, length) = result_length(function, args, input, dialect).unwrap_or_default();
    if input.max(length) < LONG_STRING {
        return Ok(true);
    }
    if dialect == Dialect::Sqlite {
        reserve_sqlite_value(length)?;
    }
    let settings = env.eval_settings();
    let is_exempt = function == Function::Hex && dialect == Dialect::MySql;
    if let Some(limit) = settings
        .max_packet_bytes
        .filter(|limit| length > *limit && !is_exempt)
    {
        let message =
            format!("Result of {name}() was larger than max_allowed_packet ({limit}) - truncated");
        if settings.rejects_truncation {
            return Err(errors::mysql(1301, "HY000", message));
        }
        env.warn(1301, message);
        return Ok(false);
    }
    let scratch = match function {
        Function::ByteLength | Function::CharLength | Function::Coalesce | Function::TypeOf => 0,
        // These decode their argument into four bytes per character.
        Function::Substr
        | Function::Right
        | Function::Locate
        | Function::PadLeft
        | Function::PadRight => 6 * input,
        _ => 2 * input,
    };
    interrupt::reserve(length.saturating_mul(2).max(scratch))?;
    Ok(true)
}

/// Returns the name and the length in bytes of a function whose result can outgrow its arguments,
/// which have `input` bytes.
fn result_length(
    function: Function,
    args: &[Value],
    input: usize,
    dialect: Dialect,
) -> Option<(&'static str, usize)> {
    let text = |i: usize| as_text(&args[i], dialect);
    let count = |i: usize| match as_int_rounded(&args[i]) {
        Some(count) => to_count(count),
        None => 0,
    };
    let skips_null = dialect == Dialect::Sqlite && function == Function::Concat;
    Some(match function {
        Function::ConcatWs if !args[0].is_null() => {
            let parts = args[1..].iter().filter(|arg| !arg.is_null()).count();
            let separator = byte_length(&args[0]);
            (
                "concat_ws",
                input - separator + separator * parts.saturating_sub(1),
            )
        }
        _ if !skips_null && args.iter().any(Value::is_null) => return None,
        Function::Concat => ("concat", input),
        Function::Repeat => ("repeat", text(0).len().saturating_mul(count(1))),
        Function::Space => ("space", count(0)),
        // The servers assume the longest encoding of a character.
        Function::PadLeft => ("lpad", count(1).saturating_mul(4)),
        Function::PadRight => ("rpad", count(1).saturating_mul(4)),
        Function::Replace => {
            let all = text(0);
            let from = text(1);
            let to = text(2);
            if from.is_empty() || to.len() <= from.len() {
                return None;
            }
            let growth = all
                .matches(&*from)
                .count()
                .saturating_mul(to.len() - from.len());
            ("replace", growth.saturating_add(all.len()))
        }
        Function::Hex => ("hex", 2 * input),
        // Each line of 57 bytes takes 76 characters and a newline.
        Function::ToBase64 => (
            "to_base64",
            input.div_ceil(3) * 4 + input.saturating_sub(1) / 57,
        ),
        Function::Quote => ("quote", input + 2),
        _ => return None,
    })
}
