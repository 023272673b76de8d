//! The formats of pgvector's `vector`, such as `[1,2.5]`.
//!
//! The binary format is the number of dimensions, two zero bytes, and each element as a `real`.

use std::ops::RangeInclusive;

use rowlock_model::Value;

use super::{Format, take};
use crate::plan::types::{Modifier, Type, output};

pub(super) const FORMAT: Format = Format { encode, decode };

const DIMENSIONS: RangeInclusive<u16> = 1..=16_000;

/// Parses the number of dimensions in `vector(3)`.
pub(super) fn modifier(words: &[String]) -> Option<Modifier> {
    let [count] = words else {
        return None;
    };
    let count = count.parse().ok()?;
    DIMENSIONS
        .contains(&count)
        .then_some(Modifier::Length(count.into()))
}

/// Returns the number of dimensions of a dense vector, or of a sparse one such as `{1:0.5}/3`.
pub(super) fn dimensions(text: &str) -> Option<u32> {
    match text.split_once('/') {
        Some((_, count)) => count.trim_ascii().parse().ok(),
        None => text.split(',').count().try_into().ok(),
    }
}

/// Returns the input text of the vector that has these numbers as its elements.
pub(super) fn input_text(numbers: &[Value]) -> String {
    let words = numbers.iter().map(|number| match number {
        Value::Float(x) => (*x as f32).to_string(),
        other => other.to_string(),
    });
    format!("[{}]", Vec::from_iter(words).join(","))
}

fn encode(text: &str) -> Option<Vec<u8>> {
    let elements = text.trim_ascii().strip_prefix('[')?.strip_suffix(']')?;
    let count = u16::try_from(dimensions(text)?).ok()?;
    let mut bytes = [count.to_be_bytes(), [0, 0]].concat();
    for element in elements.split(',') {
        bytes.extend(element.trim_ascii().parse::<f32>().ok()?.to_be_bytes());
    }
    Some(bytes)
}

fn decode(mut bytes: &[u8]) -> Option<String> {
    let count = u16::from_be_bytes(take(&mut bytes)?);
    bytes = bytes.strip_prefix(&[0, 0])?;
    let mut elements = Vec::new();
    for _ in 0..count {
        let element = take(&mut bytes)
            .map(f32::from_be_bytes)
            .filter(|x| x.is_finite())?;
        elements.push(output::text(&Value::Float(element.into()), Type::Float4));
    }
    (DIMENSIONS.contains(&count) && bytes.is_empty()).then(|| format!("[{}]", elements.join(",")))
}
