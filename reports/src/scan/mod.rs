//! The results of `rowlock scan`, and their renderers.

mod basis;
mod calls;
mod causes;
mod change;
mod describe;
mod findings;
pub mod formats;
mod reason;
pub mod saved;
pub mod text;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::AddAssign;

use rowlock_model::Dialect;
use rowlock_model::blame::{self, Blame};
use rowlock_model::cause::ChangeKind;
use rowlock_model::finding;
pub use rowlock_model::finding::FindingKind;
use rowlock_model::sql_text::Statement;
use rowlock_model::verdict::Violation;

use crate::blame::process;
use crate::check::CaseReport;
use crate::policy::{Entry, Policy};
use crate::site::{Owner, Rule, Site};

pub use crate::site::Level;
pub use basis::{Basis, Opponent, Replacement};
pub use calls::{MISSING_ROW, count_routes};
pub use change::ChangeReport;
pub use findings::{Finding, Findings};
pub use reason::Reason;

/// The labels of the two processes of a race, in the order of its routes. Each process has one
/// label if it handles an HTTP request, and another if it makes a direct call of a function.
const LABELS: [[&str; 2]; 2] = [["request-1", "call-1"], ["request-2", "call-2"]];

/// The results of a scan.
#[derive(Clone, Debug, Default)]
pub struct ScanReport {
    /// The number of tests that have sent a request.
    pub tests: usize,
    /// The number of selected tests whose races have not all been planned, and the reason, if there are any.
    pub unreached_tests: Option<(usize, Reason)>,
    /// The comparison with the base, if this is a scan of a change.
    pub change: Option<ChangeReport>,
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
                "both requests of a pair start from the same rows, so have the test create the users \
                 and the rows that both need before it sends the first request"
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

    /// Returns whether it has an error that is not accepted.
    pub fn has_new_finding(&self) -> bool {
        self.occurrences.iter().any(Occurrence::is_new_error)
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
    /// Its rule, and the line at which it is reported.
    pub site: Site,
    /// The index of the request that makes the first check, if that is known.
    pub checker: Option<usize>,
    /// The text of the first check, if that is a statement.
    pub check_sql: Option<String>,
    /// Whether it is a race of a direct call that the function's real caller may prevent with a lock.
    pub assumes_caller: bool,
    /// Whether the project's check has read a table that ends up wrong. Without a check, any query of the race counts.
    pub is_checked_table_wrong: bool,
    /// One difference from the serial orders, as a clause.
    pub message: String,
    /// All differences from the serial orders, in one sentence.
    pub detail: String,
    /// The answer that each of the two requests got in the concurrent run, in the order of the routes:
    /// its status and the target of a redirect, such as `302 /orders/*`. Never a body or a cookie.
    pub answers: Vec<String>,
    /// The counterexample with its confirmation and its fixes. An accepted occurrence has none.
    pub report: Option<CaseReport>,
}

/// The key by which occurrences are grouped and accepted. A finding has several if they follow from one read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FindingKey {
    /// The file, the number and the rule of a line of the project.
    Line(String, u32, Rule),
    /// The routes and the rule of races whose lines are unknown.
    Routes(BTreeSet<String>, Rule),
    /// All races that lie entirely in libraries.
    Library,
}

/// The key that the occurrences of the same statements share. One finding can have several.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Identity {
    /// The checks, their tables and the acts, and whether a check has missed a new row. Code that creates
    /// or updates has two races on the same lines, and a lock on the row closes only one of them.
    Blamed(blame::Identity, bool),
    /// The routes and what has happened. Without a check, nothing shows that two routes share a cause.
    Unexplained(Vec<String>, finding::Finding),
}

impl Occurrence {
    /// Describes a violation. The result has no report yet.
    pub fn new(violation: &Violation, dialect: Dialect) -> Occurrence {
        let finding = violation.finding.clone();
        let finding = finding.unwrap_or_else(|| finding::Finding::of(FindingKind::Failed));
        // The subjects of a failure include the table that has refused a statement, whose rows can be right.
        let wrong_tables: BTreeSet<String> = match finding.kind {
            FindingKind::Error => BTreeSet::new(),
            FindingKind::Failed => violation
                .symptoms
                .iter()
                .filter_map(|s| s.table.clone())
                .collect(),
            _ => finding.tables().iter().map(ToString::to_string).collect(),
        };
        let check = violation
            .blame
            .first()
            .and_then(|pair| violation.schedule.events.get(pair.check.event));
        Occurrence {
            finding,
            site: Site::of(violation),
            checker: check.and_then(|event| {
                let own = process(&event.actor);
                LABELS
                    .into_iter()
                    .position(|[request, call]| own == request || own == call)
            }),
            check_sql: check.and_then(|event| Some(event.statement.as_ref()?.sql.to_string())),
            assumes_caller: false,
            is_checked_table_wrong: wrong_tables
                .iter()
                .any(|table| is_checked(violation, table, dialect)),
            message: crate::finding::message(violation),
            blame: violation.blame.clone(),
            detail: violation.detail.clone(),
            answers: violation.answers.clone(),
            report: None,
        }
    }

    /// Returns the level of the finding to which it belongs.
    pub fn level(&self) -> Level {
        match self.site.owner {
            Owner::Library(_) => Level::Note,
            Owner::Project(_) | Owner::Unknown => Level::Error,
        }
    }

    /// Returns whether it is an error that neither a comment nor the baseline accepts.
    pub fn is_new_error(&self) -> bool {
        self.level() == Level::Error && self.report.is_some()
    }

    /// Returns the key of the finding to which it belongs.
    pub fn key(&self, race: &Race) -> FindingKey {
        let rule = self.site.rule;
        match &self.site.owner {
            Owner::Project(frame) => FindingKey::Line(frame.path.clone(), frame.line, rule),
            Owner::Library(_) => FindingKey::Library,
            // The route that makes the check has the bug, whichever other request exposes it.
            Owner::Unknown => match self.checker.and_then(|at| race.routes.get(at)) {
                Some(route) => FindingKey::Routes([route.clone()].into(), rule),
                None => FindingKey::Routes(race.routes.iter().cloned().collect(), rule),
            },
        }
    }

    fn identity(&self, race: &Race) -> Identity {
        let mut missed = self.blame.iter().flat_map(|blame| &blame.interference);
        let is_phantom = missed.any(|change| change.kind == ChangeKind::Insert);
        match blame::Identity::of(&self.blame) {
            Some(identity) => Identity::Blamed(identity, is_phantom),
            None => Identity::Unexplained(race.routes.clone(), self.finding.clone()),
        }
    }

    /// Returns whether a comment or the baseline accepts it.
    pub fn is_accepted(&self, race: &Race, policy: &Policy) -> bool {
        self.is_line_accepted(policy) || policy.accepts(&self.race_entry(race))
    }

    fn is_line_accepted(&self, policy: &Policy) -> bool {
        self.site.is_ignored() || policy.accepts_line(&self.site)
    }

    /// Returns the entry of a baseline that accepts this race alone, with this outcome.
    fn race_entry(&self, race: &Race) -> Entry {
        Entry::of_race(&self.finding, &self.blame, &race.routes)
    }
}

/// Returns whether a check outside the libraries has read a table. If no check is known, returns whether any
/// statement has.
fn is_checked(violation: &Violation, table: &str, dialect: Dialect) -> bool {
    if violation.has_cause() {
        let checks = violation.blame.iter().map(|pair| &pair.check);
        return checks
            .filter(|check| !matches!(Owner::of(check, &violation.stacks), Owner::Library(_)))
            .any(|check| check.table.as_deref() == Some(table));
    }
    let events = violation.schedule.events.iter();
    events
        .filter_map(|event| event.statement.as_ref())
        .flat_map(|sent| Statement::batch(&sent.sql, dialect))
        .flat_map(|statement| statement.searched_tables())
        .any(|name| name.matches(table))
}
