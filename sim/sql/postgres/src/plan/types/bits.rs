//! Bit strings, represented as text of `0` and `1` (manual, "Bit String Types" and "Bit String
//! Functions and Operators"; verified on PostgreSQL 15).

use rowlock_model::{DbError, Value};

use super::Type;

/// Parses binary digits, or hexadecimal digits after an `x`.
///
/// # Errors
/// Returns 22P02 for an invalid digit.
pub fn parse(text: &str) -> Result<String, DbError> {
    let invalid = |c: char, kind: &str| {
        DbError::postgres("22P02", format!("\"{c}\" is not a valid {kind} digit"))
    };
    if let Some(digits) = text.strip_prefix(['x', 'X']) {
        let mut bits = String::with_capacity(4 * digits.len());
        for c in digits.chars() {
            let digit = c.to_digit(16).ok_or_else(|| invalid(c, "hexadecimal"))?;
            bits.push_str(&format!("{digit:04b}"));
        }
        return Ok(bits);
    }
    let digits = text.strip_prefix(['b', 'B']).unwrap_or(text);
    match digits.chars().find(|c| !matches!(c, '0' | '1')) {
        Some(c) => Err(invalid(c, "binary")),
        None => Ok(digits.to_owned()),
    }
}

/// Coerces a bit string to `length`. An explicit cast truncates it or pads it on the right.
///
/// # Errors
/// Returns 22026 if the length differs and the cast is not explicit.
pub fn fit(bits: &str, length: usize, explicit: bool) -> Result<String, DbError> {
    if bits.len() == length {
        return Ok(bits.to_owned());
    }
    if !explicit {
        let message = format!(
            "bit string length {} does not match type bit({length})",
            bits.len()
        );
        return Err(DbError::postgres("22026", message));
    }
    let truncated = &bits[..bits.len().min(length)];
    Ok(truncated.to_owned() + &"0".repeat(length - truncated.len()))
}

/// Converts bits to an integer in two's complement. A string that is shorter than the type is never
/// negative.
///
/// # Errors
/// Returns 22003 if there are more bits than the type has.
pub fn to_integer(bits: &str, ty: Type) -> Result<Value, DbError> {
    let width = if ty == Type::Int4 { 32 } else { 64 };
    if bits.len() > width {
        let message = format!("{} out of range", ty.name());
        return Err(DbError::postgres("22003", message));
    }
    let value = u64::from_str_radix(bits, 2).unwrap_or(0);
    Ok(Value::Int(match width {
        32 => i64::from(value as u32 as i32),
        _ => value as i64,
    }))
}

/// Returns the lowest `length` bits of an integer.
pub fn from_integer(value: i64, length: u32) -> String {
    let bit = |position: u32| value >> position.min(63) & 1 == 1;
    let positions = (0..length).rev();
    positions
        .map(|position| if bit(position) { '1' } else { '0' })
        .collect()
}

/// Shifts bits to the left, or to the right if `by` is negative, filling with zeros.
pub fn shift(bits: &str, by: i64) -> String {
    let length = bits.len();
    let shift = usize::try_from(by.unsigned_abs())
        .unwrap_or(length)
        .min(length);
    if by >= 0 {
        bits[shift..].to_owned() + &"0".repeat(shift)
    } else {
        "0".repeat(shift) + &bits[..length - shift]
    }
}

/// Combines two bit strings bit by bit. `verb` names the operator in the error message.
///
/// # Errors
/// Returns 22026 if the strings have different lengths.
pub fn combine(
    a: &str,
    b: &str,
    verb: &str,
    of: impl Fn(bool, bool) -> bool,
) -> Result<String, DbError> {
    if a.len() != b.len() {
        let message = format!("cannot {verb} bit strings of different sizes");
        return Err(DbError::postgres("22026", message));
    }
    let pairs = a.bytes().zip(b.bytes());
    let combined = pairs.map(|(a, b)| if of(a == b'1', b == b'1') { '1' } else { '0' });
    Ok(combined.collect())
}

/// Implements `get_bit`. The leftmost bit has index 0.
///
/// # Errors
/// Returns 2202E if the index is out of range.
pub fn bit_at(bits: &str, position: i64) -> Result<i64, DbError> {
    let found = usize::try_from(position)
        .ok()
        .and_then(|i| bits.as_bytes().get(i));
    match found {
        Some(bit) => Ok(i64::from(*bit == b'1')),
        None => Err(DbError::postgres(
            "2202E",
            format!(
                "bit index {position} out of valid range (0..{})",
                bits.len() as i64 - 1
            ),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values come from PostgreSQL 15.
    #[test]
    fn hex_hash_prefix_casts_to_integer() {
        let bits = parse("x900150983cd24fb0").unwrap();
        let key = fit(&bits, 64, true).unwrap();
        assert_eq!(
            to_integer(&key, Type::Int8),
            Ok(Value::Int(-8070080442485551184))
        );
        let key = fit(&bits, 32, true).unwrap();
        assert_eq!(to_integer(&key, Type::Int4), Ok(Value::Int(-1878962024)));
    }
}
