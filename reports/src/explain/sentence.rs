//! Sentences with marked-up parts, which a report can color and link.

use std::fmt;

/// A sentence or a part of one. Its `Display` form is plain text with code in backticks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Phrase(pub Vec<Piece>);

/// An element of a [`Phrase`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// Ordinary text.
    Text(String),
    /// An identifier, a value or a lock mode.
    Code(String),
    /// The label of a session or process.
    Session(String),
    /// A reference to the step with this number, counted from 1.
    Step(usize),
}

/// Concatenates strings, pieces and phrases into a [`Phrase`].
macro_rules! phrase {
    ($($part:expr),* $(,)?) => {
        Phrase([$(Phrase::from($part).0),*].concat())
    };
}
pub(super) use phrase;

/// Marks text as code, and shortens it so that it does not dominate a sentence.
pub(super) fn code(text: &str) -> Piece {
    Piece::Code(crate::layout::truncate(text, 60))
}

/// Like [`code`], but leaves room for the name of a constraint at the end of an error message.
pub(super) fn error(text: &str) -> Piece {
    Piece::Code(crate::layout::truncate(text, 240))
}

pub(super) fn session(label: &str) -> Piece {
    Piece::Session(label.to_owned())
}

/// Joins items as in `a, b and c`. Items after the fourth are only counted.
pub(super) fn list<T: Into<Phrase>>(items: impl IntoIterator<Item = T>) -> Phrase {
    const SHOWN: usize = 4;
    let mut items: Vec<Phrase> = items.into_iter().map(Into::into).collect();
    if items.len() > SHOWN + 1 {
        let rest = items.split_off(SHOWN).len();
        items.push(format!("{rest} more").as_str().into());
    }
    let count = items.len();
    let separated = items.into_iter().enumerate().map(|(at, item)| match at {
        0 => item,
        _ if at + 1 == count => phrase![" and ", item],
        _ => phrase![", ", item],
    });
    Phrase(separated.flat_map(|item| item.0).collect())
}

impl From<&str> for Phrase {
    fn from(text: &str) -> Phrase {
        Piece::Text(text.to_owned()).into()
    }
}

impl From<Piece> for Phrase {
    fn from(piece: Piece) -> Phrase {
        Phrase(vec![piece])
    }
}

impl fmt::Display for Phrase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|piece| match piece {
            Piece::Text(text) | Piece::Session(text) => f.write_str(text),
            Piece::Code(text) => write!(f, "`{text}`"),
            Piece::Step(number) => write!(f, "step {number}"),
        })
    }
}
