//! Parses and runs PostgreSQL isolation specs, which list the steps of several sessions and the
//! orders to run them in.
//!
//! The file format, the order in which steps are launched and reported, and the output all match
//! PostgreSQL's `isolationtester` byte for byte. Existing specs therefore run unmodified, on the
//! simulator or a live server, and can be compared with their expected output. A server is accessed
//! through a [`SpecHarness`].

mod compare;
mod harness;
mod parse;
mod table;
mod tester;

pub use compare::{Difference, Expected, split_permutations};
pub use harness::{
    ConnectionIndex, ErrorReport, Notification, QueryStatus, Results, SpecHarness, Table,
};
pub use tester::{PermutationResult, PermutationStatus, SpecError, run};

use std::ops::Range;

use crate::source::{FileError, Source, Text};

/// A step of a session, whose SQL is sent as one simple query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The name, unique within the file.
    pub name: String,
    /// The location of the name in the file.
    pub span: Range<usize>,
    /// The SQL, verbatim except for surrounding whitespace.
    pub sql: Text,
}

/// A session defined in a spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpecSession {
    /// The name of the session.
    pub name: String,
    /// The location of the name in the file.
    pub span: Range<usize>,
    /// SQL to run before the steps of each permutation.
    pub setup: Option<Text>,
    /// The steps, in file order.
    pub steps: Vec<Step>,
    /// SQL to run after the steps of each permutation.
    pub teardown: Option<Text>,
}

/// Identifies a step by its position in the spec.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct StepId {
    /// The zero-based index of the session.
    pub session: usize,
    /// The zero-based index of the step within the session.
    pub index: usize,
}

/// A marker on a permutation entry, which delays reporting the step as complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Marker {
    /// `*`: the step is first reported as waiting, regardless of its actual state.
    Once,
    /// The step is not reported as complete while the given step of another session is unreported.
    Step(StepId),
    /// The step is not reported as complete until the given step's session has received this many
    /// more notices.
    Notices(StepId, u32),
}

/// A step in a permutation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The step.
    pub step: StepId,
    /// The markers that delay its completion report.
    pub markers: Vec<Marker>,
}

/// An order in which to run steps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permutation {
    /// The steps in order. A step may be omitted or repeated.
    pub entries: Vec<Entry>,
}

/// A parsed isolation spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spec {
    /// The setup blocks, run in order before each permutation.
    pub setups: Vec<Text>,
    /// SQL to run after each permutation.
    pub teardown: Option<Text>,
    /// The sessions.
    pub sessions: Vec<SpecSession>,
    /// The permutations listed in the file or, if it lists none, every interleaving.
    pub permutations: Vec<Permutation>,
    /// Whether the file lists its permutations explicitly.
    pub is_explicit: bool,
}

impl Spec {
    /// Parses a spec.
    ///
    /// # Errors
    /// Returns the first problem in the file, with its location.
    pub fn parse(source: &Source) -> Result<Spec, FileError> {
        parse::parse(source)
    }

    /// Parses a spec without generating its implicit permutations, of which there may be millions.
    ///
    /// # Errors
    /// Returns the first problem in the file, with its location.
    pub(crate) fn parse_unexpanded(source: &Source) -> Result<Spec, FileError> {
        parse::parse_unexpanded(source)
    }

    /// Returns every step with its ID, in file order.
    pub fn steps(&self) -> impl Iterator<Item = (StepId, &Step)> {
        self.sessions.iter().enumerate().flat_map(|(session, of)| {
            let steps = of.steps.iter().enumerate();
            steps.map(move |(index, step)| (StepId { session, index }, step))
        })
    }

    /// Returns the step with the given ID.
    pub fn step(&self, id: StepId) -> &Step {
        &self.sessions[id.session].steps[id.index]
    }

    /// Returns the output that precedes the first permutation, including warnings.
    pub fn header(&self) -> String {
        let mut head = String::new();
        for step in self.unused_steps() {
            head.push_str(&format!("unused step name: {step}\n"));
        }
        head.push_str(&format!(
            "Parsed test spec with {} sessions\n",
            self.sessions.len()
        ));
        head
    }

    /// Returns the sorted names of the steps that no explicit permutation uses. The tester warns
    /// about these.
    pub fn unused_steps(&self) -> Vec<&str> {
        let entries = || self.permutations.iter().flat_map(|p| &p.entries);
        let mut unused: Vec<&str> = self
            .steps()
            .filter(|(id, _)| self.is_explicit && !entries().any(|entry| entry.step == *id))
            .map(|(_, step)| step.name.as_str())
            .collect();
        unused.sort_unstable();
        unused
    }
}
