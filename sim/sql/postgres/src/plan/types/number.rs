//! Numeric arithmetic with PostgreSQL's ranges, result scales and rounding rules.

use rowlock_model::DbError;
use rust_decimal::Decimal;
use rust_decimal::prelude::ToPrimitive;

use super::Type;

/// The minimum number of significant digits in a quotient.
const MIN_SIGNIFICANT: i32 = 16;

/// Returns the `unsupported` error for a `numeric` with more than 28 digits, the most that is
/// modeled.
pub fn too_wide() -> DbError {
    DbError::unsupported("numeric values of more than 28 digits", None)
}

/// Returns error 22003 for an integer type.
pub fn out_of_range(ty: Type) -> DbError {
    DbError::postgres("22003", format!("{} out of range", ty.name()))
}

/// Returns error 22012.
pub fn division_by_zero() -> DbError {
    DbError::postgres("22012", "division by zero")
}

/// Returns whether an integer fits its type.
pub fn in_range(value: i64, ty: Type) -> bool {
    match ty {
        Type::Int2 => i16::try_from(value).is_ok(),
        Type::Int4 => i32::try_from(value).is_ok(),
        Type::Oid | Type::Xid | Type::RegClass => u32::try_from(value).is_ok(),
        _ => true,
    }
}

/// Checks an integer against the range of its type.
///
/// # Errors
/// Returns 22003 if the value is `None` or out of range.
pub fn checked(value: Option<i64>, ty: Type) -> Result<i64, DbError> {
    value
        .filter(|v| in_range(*v, ty))
        .ok_or_else(|| out_of_range(ty))
}

/// Rounds to `scale` fractional digits, with ties away from zero.
pub fn round_decimal(value: &Decimal, scale: u32) -> Decimal {
    let mut rounded =
        value.round_dp_with_strategy(scale, rust_decimal::RoundingStrategy::MidpointAwayFromZero);
    rounded.rescale(scale.min(28));
    rounded
}

/// Converts a `numeric` to an integer type, with ties away from zero.
///
/// # Errors
/// Returns 22003 if the result is out of range.
pub fn decimal_to_int(value: &Decimal, ty: Type) -> Result<i64, DbError> {
    checked(round_decimal(value, 0).to_i64(), ty)
}

/// Converts a float to an integer type, with ties to even.
///
/// # Errors
/// Returns 22003 if the result is out of range.
pub fn float_to_int(value: f64, ty: Type) -> Result<i64, DbError> {
    let rounded = value.round_ties_even();
    const LIMIT: f64 = 9_223_372_036_854_775_808.0;
    // NaN fails the range check too.
    if !(-LIMIT..LIMIT).contains(&rounded) {
        return Err(out_of_range(ty));
    }
    checked(Some(rounded as i64), ty)
}

/// Checks the result of a floating-point operation, whose exact value `is_finite` or `is_nonzero`.
///
/// # Errors
/// Returns 22003 on overflow or underflow.
pub fn check_float(result: f64, is_finite: bool, is_nonzero: bool) -> Result<f64, DbError> {
    if result.is_infinite() && is_finite {
        return Err(DbError::postgres("22003", "value out of range: overflow"));
    }
    if result == 0.0 && is_nonzero {
        return Err(DbError::postgres("22003", "value out of range: underflow"));
    }
    Ok(result)
}

/// Converts a float to `numeric`, keeping 15 significant digits, or 6 of a `real`.
///
/// # Errors
/// Returns `unsupported` for infinity, NaN or too many digits.
pub fn float_to_decimal(value: f64, ty: Type) -> Result<Decimal, DbError> {
    if !value.is_finite() {
        return Err(DbError::unsupported("infinite or NaN numeric values", None));
    }
    let fraction = if ty == Type::Float4 { 5 } else { 14 };
    let text = format!("{value:.fraction$e}");
    let parsed = Decimal::from_scientific(&text).map_err(|_| too_wide())?;
    Ok(parsed.normalize())
}

/// Divides, with the result scale that PostgreSQL selects.
///
/// # Errors
/// Returns 22012 on division by zero, and `unsupported` for too many digits.
pub fn divide(a: &Decimal, b: &Decimal) -> Result<Decimal, DbError> {
    if b.is_zero() {
        return Err(division_by_zero());
    }
    let (weight_a, first_a) = leading_digit(a);
    let (weight_b, first_b) = leading_digit(b);
    let mut weight = weight_a - weight_b;
    if first_a <= first_b {
        weight -= 1;
    }
    let scale = (MIN_SIGNIFICANT - weight * 4)
        .max(a.scale() as i32)
        .max(b.scale() as i32)
        .max(0);
    quotient(a, b, scale)
}

/// Returns the weight (the position of the leading base-10000 digit) and the value of that digit.
fn leading_digit(value: &Decimal) -> (i32, u32) {
    let mantissa = value.mantissa().unsigned_abs();
    if mantissa == 0 {
        return (0, 0);
    }
    // Pad to a whole number of base-10000 digits after the decimal point.
    let pad = (4 - value.scale() % 4) % 4;
    let groups_after = (value.scale() + pad) / 4;
    let digits = format!("{mantissa}{}", "0".repeat(pad as usize));
    let groups = digits.len().div_ceil(4);
    let first_len = digits.len() - (groups - 1) * 4;
    let first = digits[..first_len].parse().unwrap_or(0);
    (groups as i32 - 1 - groups_after as i32, first)
}

/// Long division, one decimal digit at a time, rounded half away from zero at `scale`.
fn quotient(a: &Decimal, b: &Decimal, scale: i32) -> Result<Decimal, DbError> {
    let scale = scale.min(28);
    let ma = a.mantissa().unsigned_abs();
    let mb = b.mantissa().unsigned_abs();
    // a / b = (ma / mb) * 10^(sb - sa); we want floor(that * 10^(scale + 1)).
    let shift = scale + 1 + b.scale() as i32 - a.scale() as i32;
    let mut whole = ma / mb;
    let mut rest = ma % mb;
    for _ in 0..shift.max(0) {
        rest *= 10;
        whole = whole
            .checked_mul(10)
            .and_then(|w| w.checked_add(rest / mb))
            .ok_or_else(too_wide)?;
        rest %= mb;
    }
    for _ in 0..(-shift).max(0) {
        whole /= 10;
    }
    let rounded = whole / 10 + u128::from(whole % 10 >= 5);
    let signed = i128::try_from(rounded).map_err(|_| too_wide())?;
    let negative = a.is_sign_negative() != b.is_sign_negative();
    Decimal::try_from_i128_with_scale(if negative { -signed } else { signed }, scale as u32)
        .map_err(|_| too_wide())
}

/// Multiplies. The result scale is the sum of the scales.
///
/// # Errors
/// Returns `unsupported` for too many digits.
pub fn multiply(a: &Decimal, b: &Decimal) -> Result<Decimal, DbError> {
    let mantissa = a
        .mantissa()
        .checked_mul(b.mantissa())
        .ok_or_else(too_wide)?;
    Decimal::try_from_i128_with_scale(mantissa, a.scale() + b.scale()).map_err(|_| too_wide())
}

/// Adds. The result scale is the larger of the scales.
///
/// # Errors
/// Returns `unsupported` for too many digits.
pub fn add(a: &Decimal, b: &Decimal) -> Result<Decimal, DbError> {
    let scale = a.scale().max(b.scale());
    let at = |d: &Decimal| 10i128.pow(scale - d.scale()).checked_mul(d.mantissa());
    let mantissa = at(a)
        .zip(at(b))
        .and_then(|(x, y)| x.checked_add(y))
        .ok_or_else(too_wide)?;
    Decimal::try_from_i128_with_scale(mantissa, scale).map_err(|_| too_wide())
}

/// Returns the remainder, which has the sign of the dividend.
///
/// # Errors
/// Returns 22012 on division by zero, and `unsupported` for too many digits.
pub fn remainder(a: &Decimal, b: &Decimal) -> Result<Decimal, DbError> {
    if b.is_zero() {
        return Err(division_by_zero());
    }
    let scale = a.scale().max(b.scale());
    let at = |d: &Decimal| 10i128.pow(scale - d.scale()).checked_mul(d.mantissa());
    let (x, y) = at(a).zip(at(b)).ok_or_else(too_wide)?;
    Decimal::try_from_i128_with_scale(x % y, scale).map_err(|_| too_wide())
}
