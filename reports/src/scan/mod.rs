//! The results of `rowlock scan`, and their renderers.

mod basis;
mod calls;
mod findings;
pub mod formats;
mod reason;
pub mod text;

use std::collections::BTreeMap;
use std::ops::AddAssign;

use rowlock_model::blame::{self, Blame};
use rowlock_model::cause::ChangeKind;
use rowlock_model::finding;
pub use rowlock_model::finding::FindingKind;
use rowlock_model::verdict::Violation;

use crate::check::CaseReport;
use crate::policy::Entry;

pub use basis::{Basis, Opponent, Replacement};
pub use findings::{Finding, Findings};
pub use reason::Reason;

/// The results of a scan.
#[derive(Clone, Debug, Default)]
pub struct ScanReport {
    /// The number of tests that have sent a request.
    pub tests: usize,
    /// The number of tests that were not recorded, because the time budget had been spent.
    pub unrecorded: usize,
    /// The number of recorded direct calls. They count as requests only in `alike`.
    pub calls: usize,
    /// The number of writing calls that differ in their function or in the shapes of their statements.
    pub distinct_calls: usize,
    /// The number of recorded requests.
    pub requests: usize,
    /// The number of those that got an error status, or no response.
    pub failed: usize,
    /// The number of requests that write.
    pub writing: usize,
    /// The number of those that got an error status, or no response.
    pub failed_writing: usize,
    /// The number of writing requests that differ in their route or in the shapes of their statements.
    pub distinct: usize,
    /// The number of those that were not raced against themselves because an earlier one is like them.
    pub alike: usize,
    /// The routes of actions, such as `POST /orders`, whose every request got an error status or no
    /// response. Pages and ignored routes are left out.
    pub failed_routes: Vec<String>,
    /// Whether it covers only one shard.
    pub is_shard: bool,
    /// The races, in the order of the tests. Those of other shards and of ignored routes are left out.
    pub races: Vec<RaceReport>,
    /// The cost of the recording and of all races, even those that have no report.
    pub cost: Cost,
    /// The runs of the races in `cost`, by the [name](Basis::name) of their basis. Probes are left out.
    pub runs_by_basis: BTreeMap<&'static str, u64>,
    /// Remarks on how the races were run, such as the absence of a server.
    pub notes: Vec<String>,
    /// Why requests may be missing, such as a failure of the traffic command, followed by its output.
    /// Such a scan does not pass.
    pub problem: Option<String>,
    /// The text that follows the two dashes of each option for the user, which is `rowlock-` in a test runner.
    pub option_prefix: &'static str,
}

impl ScanReport {
    /// Returns the line of a baseline for each occurrence.
    pub fn entries(&self) -> impl Iterator<Item = Entry> {
        self.races.iter().flat_map(|race| {
            let occurrences = race.occurrences.iter();
            occurrences.map(|occurrence| occurrence.entry(&race.race))
        })
    }
}

/// The work that a race or a scan has taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// The number of runs, including the serial ones and those for confirmations and fixes.
    pub all_runs: u64,
    /// The number of those that have looked for a limit.
    pub probe_runs: u64,
    /// The number of those that have tried whether a rival is worth a race.
    pub rival_probe_runs: u64,
    /// How often the command of the application's server was started.
    pub server_starts: u64,
}

impl AddAssign for Cost {
    fn add_assign(&mut self, other: Cost) {
        self.all_runs += other.all_runs;
        self.probe_runs += other.probe_runs;
        self.rival_probe_runs += other.rival_probe_runs;
        self.server_starts += other.server_starts;
    }
}

/// Two concurrent requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Race {
    /// The method and the route of each, such as `POST /orders/{id}/refund`. There is only one if a
    /// request races against a copy of itself.
    pub routes: Vec<String>,
    /// Identifies the routes together with the kinds of their writes. Races that are alike share it.
    pub identity: u64,
    /// How it came about.
    pub basis: Basis,
    /// The name of the test that has sent them.
    pub test: String,
    /// The command line that repeats this race alone.
    pub command: String,
}

impl Race {
    /// Returns whether it races a request, or a call if `is_call` is set, against an exact copy, from the
    /// rows of its test.
    fn repeats(&self, is_call: bool) -> bool {
        self.routes.len() == 1 && self.basis.is_repetition() && self.basis.has_call() == is_call
    }

    /// Returns what the user can do about a reason for which it was not completed, as [`Reason::remedy`] does.
    fn remedy(&self, reason: &Reason, prefix: &str) -> String {
        match reason {
            Reason::Departed(_) if self.basis.opponent == Opponent::SameTest => {
                "a pair starts from the rows before one of its requests, so let the test create the \
                 users and the rows of both before it sends the first"
                    .to_owned()
            }
            _ => reason.remedy(prefix),
        }
    }
}

/// The result of one race.
#[derive(Clone, Debug)]
pub struct RaceReport {
    /// The requests.
    pub race: Race,
    /// The violations that differ in their kind, their subjects or their blame.
    pub occurrences: Vec<Occurrence>,
    /// How far the search has come.
    pub coverage: Coverage,
    /// The server, such as `PostgreSQL 18.1` or `simulated PostgreSQL 18`, unless none was used.
    pub server: Option<String>,
    /// The number of concurrent runs.
    pub runs: u64,
    /// All that it has taken.
    pub cost: Cost,
}

impl RaceReport {
    /// Returns the report of a race that has not run.
    pub fn skipped(race: Race, reason: impl Into<Reason>) -> RaceReport {
        RaceReport {
            race,
            occurrences: Vec::new(),
            coverage: Coverage::Skipped(reason.into()),
            server: None,
            runs: 0,
            cost: Cost::default(),
        }
    }

    /// Returns whether it has an occurrence that the baseline does not accept.
    pub fn has_new_finding(&self) -> bool {
        self.occurrences.iter().any(|found| found.report.is_some())
    }

    /// Adds those occurrences of an earlier report on the same race that tell more than its own.
    pub fn keep_occurrences(&mut self, earlier: Vec<Occurrence>) {
        for occurrence in earlier {
            let identity = occurrence.identity(&self.race);
            let replaces = |later: &Occurrence| {
                later.finding.covers(&occurrence.finding) && later.identity(&self.race) == identity
            };
            if !self.occurrences.iter().any(replaces) {
                self.occurrences.push(occurrence);
            }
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

/// A violation in one race.
#[derive(Clone, Debug)]
pub struct Occurrence {
    /// The kind and the subjects that distinguish it from the other violations.
    pub finding: finding::Finding,
    /// Its checks and acts, if they are known.
    pub blame: Vec<Blame>,
    /// The difference from the serial orders, in one sentence.
    pub detail: String,
    /// The answer that each of the two requests got in the concurrent run, in the order of the routes:
    /// its status and the target of a redirect, such as `302 /orders/*`. Never a body or a cookie.
    pub answers: Vec<String>,
    /// The counterexample with its confirmation and its fixes.
    pub report: Option<CaseReport>,
}

/// The key that the occurrences of one finding share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Identity {
    /// The checks, their tables and the acts, and whether a check has missed a new row. Code that creates
    /// or updates has two races on the same lines, and a lock on the row closes only one of them.
    Blamed(blame::Identity, bool),
    /// The routes and what has happened. Without a check, nothing shows that two routes share a cause.
    Unexplained(Vec<String>, finding::Finding),
}

impl Occurrence {
    /// Describes a violation. The result has no report yet.
    pub fn new(violation: &Violation) -> Occurrence {
        let finding = violation.finding.clone();
        Occurrence {
            finding: finding.unwrap_or_else(|| finding::Finding::of(FindingKind::Failed)),
            blame: violation.blame.clone(),
            detail: violation.detail.clone(),
            answers: violation.answers.clone(),
            report: None,
        }
    }

    /// Returns the identity of the finding to which it belongs.
    pub fn identity(&self, race: &Race) -> Identity {
        let mut missed = self.blame.iter().flat_map(|blame| &blame.interference);
        let is_phantom = missed.any(|change| change.kind == ChangeKind::Insert);
        match blame::Identity::of(&self.blame) {
            Some(identity) => Identity::Blamed(identity, is_phantom),
            None => Identity::Unexplained(race.routes.clone(), self.finding.clone()),
        }
    }

    /// Returns the line of a baseline that accepts it.
    pub fn entry(&self, race: &Race) -> Entry {
        Entry::new(&self.finding, &self.blame, &race.routes)
    }
}
