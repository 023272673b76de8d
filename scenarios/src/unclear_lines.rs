//! The evidence that a program has left out the line break between two events.
//!
//! The text of a line cannot show this, because `startedjob 3 lost` looks like `subjob 3 lost`. The way in which
//! the line was written can, so the code that reads a program's events keeps that for the end of the check.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

/// A reported line that may consist of several events.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnclearLine {
    /// The text, divided wherever one write ended and the next began without a space between them.
    pub parts: Vec<String>,
    /// Whether a line break ended the line. Otherwise the program's next wait did.
    pub has_break: bool,
}

/// The unclear lines of a program, from all its runs so far. A clone shares them.
#[derive(Clone, Default)]
pub struct UnclearLines(Arc<Mutex<BTreeSet<UnclearLine>>>);

impl UnclearLines {
    /// Records a line, unless it has arrived in one part and with its line break.
    pub fn note(&self, line: UnclearLine) {
        if line.parts.len() > 1 || !line.has_break {
            let mut lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            lines.insert(line);
        }
    }

    /// Returns the lines that have been recorded.
    pub fn to_set(&self) -> BTreeSet<UnclearLine> {
        let lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        lines.clone()
    }
}

/// What a program has done is no part of its description, so it affects neither comparisons nor debug output.
impl PartialEq for UnclearLines {
    fn eq(&self, _: &UnclearLines) -> bool {
        true
    }
}

impl Eq for UnclearLines {}

impl fmt::Debug for UnclearLines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UnclearLines").finish_non_exhaustive()
    }
}
