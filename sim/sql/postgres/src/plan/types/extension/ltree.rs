//! The formats of `ltree`. The binary format is a version number, followed by the text.

use super::Format;

pub(super) const FORMAT: Format = Format { encode, decode };

const VERSION: &[u8] = &[1];

/// The length of the longest label that all versions of the server accept, in characters.
const LABEL_LENGTH_MAX: usize = 255;

fn is_path(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..=LABEL_LENGTH_MAX).contains(&label.chars().count())
            && label
                .chars()
                .all(|c| c.is_alphanumeric() || matches!(c, '_' | '-'))
    };
    text.is_empty() || text.split('.').all(is_label)
}

fn encode(text: &str) -> Option<Vec<u8>> {
    is_path(text).then(|| [VERSION, text.as_bytes()].concat())
}

fn decode(bytes: &[u8]) -> Option<String> {
    let text = str::from_utf8(bytes.strip_prefix(VERSION)?).ok()?;
    is_path(text).then(|| text.to_owned())
}
