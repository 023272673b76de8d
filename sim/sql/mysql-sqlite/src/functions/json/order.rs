//! The order of JSON values (MySQL manual, "Comparison and Ordering of JSON Values").

use std::cmp::Ordering;

use rowlock_engine::json::Json;
use rowlock_engine::{interrupt, stack};
use rowlock_model::{Dialect, Value};

use super::size::{max_depth, nesting};
use super::{normalize, parse};

/// Compares two documents by value. Returns `None` unless both are valid JSON text.
pub(crate) fn compare_documents(left: &Value, right: &Value) -> Option<Ordering> {
    let left = left.as_str()?;
    let right = right.as_str()?;
    if left == right {
        return Some(Ordering::Equal);
    }
    let document = |text: &str| {
        // Parsing is much slower than copying.
        interrupt::charge(text.len().saturating_mul(16));
        let is_allowed = nesting(text).0 <= max_depth(Dialect::MySql);
        is_allowed.then(|| parse(text)).flatten().map(normalize)
    };
    stack::grow(|| Some(order(&document(left)?, &document(right)?)))
}

fn order(left: &Json, right: &Json) -> Ordering {
    let rank = |json: &Json| match json {
        Json::Null => 0,
        Json::Number(_) => 1,
        Json::String(_) => 2,
        Json::Object(_) => 3,
        Json::Array(_) => 4,
        Json::Bool(_) => 5,
    };
    match (left, right) {
        (Json::Number(a), Json::Number(b)) => order_numbers(a, b),
        (Json::String(a), Json::String(b)) => a.cmp(b),
        (Json::Bool(a), Json::Bool(b)) => a.cmp(b),
        (Json::Array(a), Json::Array(b)) => {
            let mut items = a.iter().zip(b).map(|(a, b)| order(a, b));
            items
                .find(|item| item.is_ne())
                .unwrap_or(a.len().cmp(&b.len()))
        }
        // The manual leaves the order of unequal objects unspecified.
        (Json::Object(a), Json::Object(b)) => {
            let pairs = a.iter().zip(b);
            let mut members = pairs.map(|(a, b)| a.0.cmp(&b.0).then_with(|| order(&a.1, &b.1)));
            members
                .find(|member| member.is_ne())
                .unwrap_or(a.len().cmp(&b.len()))
        }
        _ => rank(left).cmp(&rank(right)),
    }
}

/// Compares numbers exactly, even integers that round to the same double.
fn order_numbers(left: &str, right: &str) -> Ordering {
    let key = |text: &str| {
        let rounded: f64 = text.parse().unwrap_or(0.0);
        (rounded, text.parse().unwrap_or(rounded as i128))
    };
    key(left)
        .partial_cmp(&key(right))
        .unwrap_or(Ordering::Equal)
}
