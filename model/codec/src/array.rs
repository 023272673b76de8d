//! PostgreSQL's binary format of arrays with at most one dimension (`array_send`).

use rowlock_model::Value;

/// The reason that the bytes of an array cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArrayError {
    /// The bytes are not a valid array in PostgreSQL's binary format, so the server would reject
    /// them.
    Invalid,
    /// The array has several dimensions.
    Multidimensional,
    /// The lower bound is not 1.
    LowerBound,
}

/// The OID of an array's element type, and the bytes of each element, which are `None` for a null.
pub type Elements<'a> = (u32, Vec<Option<&'a [u8]>>);

/// Returns the header of an array of `items`, whose element type has the OID `element`. The caller
/// must append the elements, each preceded by its length. If `lower_bound` is `None`, the array has
/// no dimension, and `items` must be empty.
pub fn header(element: u32, items: &[Value], lower_bound: Option<u32>) -> Vec<u8> {
    let has_nulls = items.iter().any(Value::is_null);
    let mut words = vec![lower_bound.is_some().into(), has_nulls.into(), element];
    words.extend(
        lower_bound
            .into_iter()
            .flat_map(|lower| [items.len() as u32, lower]),
    );
    words.into_iter().flat_map(u32::to_be_bytes).collect()
}

/// Divides an array into its elements.
///
/// # Errors
/// Fails if the bytes are invalid, or if [`Value::Array`] cannot represent the array.
pub fn split(mut bytes: &[u8]) -> Result<Elements<'_>, ArrayError> {
    let dimensions = take_word(&mut bytes)?;
    let _has_nulls = take_word(&mut bytes)?;
    let element = take_word(&mut bytes)?;
    let (length, lower_bound) = match dimensions {
        0 => (0, 1),
        1 => (take_word(&mut bytes)?, take_word(&mut bytes)?),
        2..=6 => return Err(ArrayError::Multidimensional),
        _ => return Err(ArrayError::Invalid),
    };
    if lower_bound != 1 && length > 0 {
        return Err(ArrayError::LowerBound);
    }
    let mut items = Vec::new();
    for _ in 0..length {
        items.push(match take_word(&mut bytes)? {
            u32::MAX => None,
            size => Some(
                bytes
                    .split_off(..size as usize)
                    .ok_or(ArrayError::Invalid)?,
            ),
        });
    }
    if bytes.is_empty() {
        Ok((element, items))
    } else {
        Err(ArrayError::Invalid)
    }
}

fn take_word(bytes: &mut &[u8]) -> Result<u32, ArrayError> {
    let (word, rest) = bytes.split_first_chunk().ok_or(ArrayError::Invalid)?;
    *bytes = rest;
    Ok(u32::from_be_bytes(*word))
}
