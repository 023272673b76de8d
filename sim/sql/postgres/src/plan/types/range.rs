//! Range types, represented as the text that the server prints (manual, "Range Types"; verified on
//! PostgreSQL 15). Internally, bounds are integers: numbers, days or microseconds.

use rowlock_model::{DbError, Value, comparisons};

use super::zone::Zone;
use super::{Type, input, output};

/// The modeled range types, by name and element type.
pub const ELEMENTS: [(&str, &Type); 5] = [
    ("int4range", &Type::Int4),
    ("int8range", &Type::Int8),
    ("daterange", &Type::Date),
    ("tsrange", &Type::Timestamp),
    ("tstzrange", &Type::TimestampTz),
];

/// Returns the name of the range type for an element type.
pub fn name(element: Type) -> &'static str {
    let found = ELEMENTS.iter().find(|(_, of)| **of == element);
    found.map_or("anyrange", |(name, _)| name)
}

/// A range. `None` is the empty range.
type Range = Option<Span>;

/// The values between two bounds. A missing bound is unbounded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Span {
    lower: Option<i64>,
    upper: Option<i64>,
    /// Whether the lower and upper bounds are inclusive.
    inclusive: (bool, bool),
}

impl Span {
    /// Returns the canonical form. Ranges of integers and dates have an inclusive lower bound and
    /// an exclusive upper bound. Returns `None` if the range is empty.
    fn canonical(self, element: Type) -> Range {
        let Span {
            mut lower,
            mut upper,
            inclusive: mut includes,
        } = self;
        includes = (includes.0 && lower.is_some(), includes.1 && upper.is_some());
        if matches!(element, Type::Int4 | Type::Int8 | Type::Date) {
            if let Some(at) = lower.filter(|_| !includes.0) {
                lower = Some(at.saturating_add(1));
                includes.0 = true;
            }
            if let Some(at) = upper.filter(|_| includes.1) {
                upper = Some(at.saturating_add(1));
                includes.1 = false;
            }
        }
        if let (Some(from), Some(to)) = (lower, upper)
            && (from > to || (from == to && includes != (true, true)))
        {
            return None;
        }
        Some(Span {
            lower,
            upper,
            inclusive: includes,
        })
    }

    fn contains(self, at: i64) -> bool {
        let after = self
            .lower
            .is_none_or(|from| from < at || (from == at && self.inclusive.0));
        let before = self
            .upper
            .is_none_or(|to| at < to || (at == to && self.inclusive.1));
        comparisons::record((after, before), (self.lower, self.upper, at));
        after && before
    }

    /// Returns whether this range ends before `other` begins.
    fn is_before(self, other: Span) -> bool {
        match (self.upper, other.lower) {
            (Some(end), Some(begin)) => {
                comparisons::record(end.cmp(&begin), (end, begin));
                end < begin || (end == begin && !(self.inclusive.1 && other.inclusive.0))
            }
            _ => false,
        }
    }

    fn contains_span(self, other: Span) -> bool {
        let begins = match (self.lower, other.lower) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(a), Some(b)) => a < b || (a == b && (self.inclusive.0 || !other.inclusive.0)),
        };
        let ends = match (self.upper, other.upper) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(a), Some(b)) => b < a || (a == b && (self.inclusive.1 || !other.inclusive.1)),
        };
        let bounds = (self.lower, self.upper, other.lower, other.upper);
        comparisons::record((begins, ends), bounds);
        begins && ends
    }
}

fn number(value: &Value) -> Option<i64> {
    match value {
        Value::Int(n) | Value::Timestamp(n) | Value::TimestampTz(n) => Some(*n),
        Value::Date(day) => Some(i64::from(*day)),
        _ => None,
    }
}

fn value(number: Option<i64>, element: Type) -> Value {
    match (number, element) {
        (None, _) => Value::Null,
        (Some(n), Type::Date) => Value::Date(n as i32),
        (Some(n), Type::Timestamp) => Value::Timestamp(n),
        (Some(n), Type::TimestampTz) => Value::TimestampTz(n),
        (Some(n), _) => Value::Int(n),
    }
}

fn text(range: Range, element: Type) -> String {
    let Some(span) = range else {
        return "empty".to_owned();
    };
    let bound = |at: Option<i64>| match at {
        None => String::new(),
        Some(_) => {
            let text = output::text(&value(at, element), element);
            if text.contains([' ', ',']) {
                format!("\"{text}\"")
            } else {
                text
            }
        }
    };
    let open = if span.inclusive.0 { '[' } else { '(' };
    let close = if span.inclusive.1 { ']' } else { ')' };
    format!("{open}{},{}{close}", bound(span.lower), bound(span.upper))
}

/// Builds a range from two values, which may be NULL. `bounds` gives the inclusivity, such as `[)`.
///
/// # Errors
/// Returns 22000 if the bounds are in the wrong order, and 42601 if `bounds` is invalid.
pub fn make(lower: &Value, upper: &Value, bounds: &str, element: Type) -> Result<String, DbError> {
    let includes = match bounds {
        "[]" => (true, true),
        "[)" => (true, false),
        "(]" => (false, true),
        "()" => (false, false),
        _ => return Err(DbError::postgres("42601", "invalid range bound flags")),
    };
    let lower = number(lower);
    let upper = number(upper);
    if let (Some(from), Some(to)) = (lower, upper)
        && from > to
    {
        let message = "range lower bound must be less than or equal to range upper bound";
        return Err(DbError::postgres("22000", message));
    }
    // The canonical form moves these bounds to the next value.
    let moved = [lower.filter(|_| !includes.0), upper.filter(|_| includes.1)];
    if matches!(element, Type::Int4 | Type::Int8) && (lower != upper || includes == (true, true)) {
        for bound in moved.into_iter().flatten() {
            super::number::checked(bound.checked_add(1), element)?;
        }
    }
    let span = Span {
        lower,
        upper,
        inclusive: includes,
    };
    let _zone = Zone::UTC.select();
    Ok(text(span.canonical(element), element))
}

/// Converts the stored text of a range to the current time zone.
pub(super) fn in_current_zone(stored: &str, element: Type) -> String {
    text(read(stored, element), element)
}

/// Parses a range and returns its text as the server prints it.
///
/// # Errors
/// Returns 22P02 for a malformed literal, 22000 for bounds in the wrong order, or the error from
/// parsing a bound.
pub fn parse(source: &str, element: Type) -> Result<String, DbError> {
    let trimmed = source.trim();
    if trimmed.eq_ignore_ascii_case("empty") {
        return Ok("empty".to_owned());
    }
    let malformed = || DbError::postgres("22P02", format!("malformed range literal: \"{source}\""));
    let mut chars = trimmed.chars();
    let (Some(open @ ('[' | '(')), Some(close @ (']' | ')'))) = (chars.next(), chars.next_back())
    else {
        return Err(malformed());
    };
    let (lower, upper) = chars.as_str().split_once(',').ok_or_else(malformed)?;
    let bound = |text: &str| match text {
        "" => Ok(Value::Null),
        text => input::parse(text.trim_matches('"'), element),
    };
    make(
        &bound(lower)?,
        &bound(upper)?,
        &format!("{open}{close}"),
        element,
    )
}

/// Decodes range text that [`parse`] or [`make`] produced.
fn read(text: &str, element: Type) -> Range {
    let inner = text.strip_prefix(['[', '('])?.strip_suffix([']', ')'])?;
    let (lower, upper) = inner.split_once(',')?;
    let bound = |text: &str| {
        let value = input::parse(text.trim_matches('"'), element).ok()?;
        number(&value)
    };
    Some(Span {
        lower: bound(lower),
        upper: bound(upper),
        inclusive: (text.starts_with('['), text.ends_with(']')),
    })
}

/// Orders two ranges by their lower bounds, then by their upper bounds. The empty range is first.
pub fn order(a: &str, b: &str, element: Type) -> std::cmp::Ordering {
    let key = |text| {
        read(text, element).map(|span| {
            let lower = (span.lower, !span.inclusive.0);
            (lower, span.upper.is_none(), span.upper, span.inclusive.1)
        })
    };
    key(a).cmp(&key(b))
}

/// `&&`.
pub fn overlap(a: &str, b: &str, element: Type) -> bool {
    match (read(a, element), read(b, element)) {
        (Some(a), Some(b)) => !a.is_before(b) && !b.is_before(a),
        _ => false,
    }
}

/// `@>` on two ranges.
pub fn contains(a: &str, b: &str, element: Type) -> bool {
    match (read(a, element), read(b, element)) {
        (_, None) => true,
        (None, _) => false,
        (Some(a), Some(b)) => a.contains_span(b),
    }
}

/// `@>` on a range and a value.
pub fn contains_value(range: &str, value: &Value, element: Type) -> bool {
    match (read(range, element), number(value)) {
        (Some(range), Some(at)) => range.contains(at),
        _ => false,
    }
}

/// Returns the lower bound, or the upper bound if `upper` is set.
pub fn bound(range: &str, upper: bool, element: Type) -> Value {
    let span = read(range, element);
    value(
        span.and_then(|span| if upper { span.upper } else { span.lower }),
        element,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values come from PostgreSQL 15.
    #[test]
    fn ranges_are_canonicalized_and_respect_inclusivity() {
        for (source, element, expected) in [
            ("[1,5]", Type::Int4, "[1,6)"),
            ("(,5]", Type::Int4, "(,6)"),
            ("[5,5)", Type::Int4, "empty"),
            (
                "[2020-01-01,2020-01-02]",
                Type::Date,
                "[2020-01-01,2020-01-03)",
            ),
            (
                "[2020-01-01,2020-01-02 12:00]",
                Type::Timestamp,
                "[\"2020-01-01 00:00:00\",\"2020-01-02 12:00:00\"]",
            ),
        ] {
            assert_eq!(parse(source, element).unwrap(), expected);
        }
        assert!(!overlap("[1,5)", "[5,6)", Type::Int4));
        assert!(overlap("[1,5)", "[4,6)", Type::Int4));
        assert!(contains("[1,5)", "[2,3)", Type::Int4));
        assert!(contains_value("[1,5)", &Value::Int(3), Type::Int4));
        assert!(!contains_value("[1,5)", &Value::Int(5), Type::Int4));
        assert_eq!(bound("[1,6)", true, Type::Int4), Value::Int(6));
        assert_eq!(&*parse("[5,1)", Type::Int4).unwrap_err().code, "22000");
    }
}
