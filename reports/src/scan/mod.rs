//! The results of `rowlock scan`, and their renderers.

mod findings;
pub mod formats;
pub mod text;

use std::collections::BTreeSet;

use rowlock_model::call_stack::StackFrame;
use rowlock_model::finding;
pub use rowlock_model::finding::FindingKind;
use rowlock_model::verdict::Violation;

use crate::check::CaseReport;
use crate::policy::Entry;

pub use findings::{Finding, Findings};

/// The results of a scan.
#[derive(Clone, Debug, Default)]
pub struct ScanReport {
    /// The number of tests that have sent a request.
    pub tests: usize,
    /// The number of their requests.
    pub requests: usize,
    /// The number of those that write.
    pub writing: usize,
    /// The number of those that differ in their route or in the shapes of their statements.
    pub distinct: usize,
    /// The number of those that were not raced against themselves because an earlier one is like them.
    pub alike: usize,
    /// The races, in the order of the tests. Those of other shards and of ignored routes are left out.
    pub races: Vec<RaceReport>,
    /// Remarks on how the races were run, such as the absence of a server.
    pub notes: Vec<String>,
    /// Why requests may be missing, such as a failure of the traffic command, followed by its output.
    /// Such a scan does not pass.
    pub problem: Option<String>,
}

impl ScanReport {
    /// Returns the line of a baseline for each sighting.
    pub fn entries(&self) -> impl Iterator<Item = Entry> {
        self.races.iter().flat_map(|race| {
            let sightings = race.sightings.iter();
            sightings.map(|sighting| sighting.entry(&race.race))
        })
    }
}

/// Two concurrent requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Race {
    /// The method and the route of each, such as `POST /orders/{id}/refund`. There is only one if a
    /// request races against a copy of itself.
    pub routes: Vec<String>,
    /// The name of the test that has sent them.
    pub test: String,
    /// The command line that repeats this race alone.
    pub command: String,
}

/// The result of one race.
#[derive(Clone, Debug)]
pub struct RaceReport {
    /// The requests.
    pub race: Race,
    /// The violations that differ in their kind or their subjects.
    pub sightings: Vec<Sighting>,
    /// How far the search has come.
    pub coverage: Coverage,
    /// The server, such as `PostgreSQL 18.1` or `simulated PostgreSQL 18`, unless none was used.
    pub server: Option<String>,
    /// The number of concurrent runs.
    pub runs: u64,
}

impl RaceReport {
    /// Returns the report of a race that has not run.
    pub fn skipped(race: Race, reason: impl Into<Reason>) -> RaceReport {
        RaceReport {
            race,
            sightings: Vec::new(),
            coverage: Coverage::Skipped(reason.into()),
            server: None,
            runs: 0,
        }
    }
}

/// How far the search of a race has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// It has covered every order of statements in which one request is interrupted at most once.
    Complete,
    /// It has covered only some of them, for this reason.
    CutShort(Reason),
    /// The requests were not raced, for this reason.
    Skipped(Reason),
}

/// Why the search of a race has not been completed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The time budget of the scan was used up.
    OutOfTime,
    /// The user stopped the scan.
    Interrupted,
    /// As described. The text is meant for display only.
    Other(String),
}

impl Reason {
    /// Returns it as a clause.
    pub fn as_str(&self) -> &str {
        match self {
            Reason::OutOfTime => "the time limit of the scan was reached",
            Reason::Interrupted => "the scan was interrupted",
            Reason::Other(text) => text,
        }
    }
}

impl From<String> for Reason {
    fn from(text: String) -> Reason {
        Reason::Other(text)
    }
}

/// A violation in one race.
#[derive(Clone, Debug)]
pub struct Sighting {
    /// What distinguishes it from the other violations.
    pub finding: finding::Finding,
    /// The line of the late write, or of the statement that failed, if it is known.
    pub place: Option<StackFrame>,
    /// The difference from the serial orders, in one sentence.
    pub detail: String,
    /// The answer that each of the two requests got in the concurrent run, in the order of the routes:
    /// its status and the target of a redirect, such as `302 /orders/*`. Never a body or a cookie.
    pub answers: Vec<String>,
    /// The counterexample with its confirmation and its fixes.
    pub report: Option<CaseReport>,
}

/// The key that the sightings of one finding share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Group {
    /// The kind, and the path and number of a source line.
    Line(FindingKind, String, u32),
    /// The kind, the routes, and the subjects.
    Routes(FindingKind, Vec<String>, BTreeSet<finding::Subject>),
}

impl Sighting {
    /// Describes a violation. The result has no report yet.
    pub fn new(violation: &Violation) -> Sighting {
        let finding = violation.finding.clone();
        Sighting {
            finding: finding.unwrap_or_else(|| finding::Finding::of(FindingKind::Failed)),
            place: violation.blamed_frame().cloned(),
            detail: violation.detail.clone(),
            answers: violation.answers.clone(),
            report: None,
        }
    }

    /// Returns the finding to which it belongs.
    pub fn group(&self, race: &Race) -> Group {
        let finding::Finding { kind, subjects } = &self.finding;
        match &self.place {
            Some(place) => Group::Line(*kind, place.path.clone(), place.line),
            None => Group::Routes(*kind, race.routes.clone(), subjects.clone()),
        }
    }

    /// Returns the line of a baseline that accepts it.
    pub fn entry(&self, race: &Race) -> Entry {
        Entry::new(&self.finding, &race.routes)
    }
}
