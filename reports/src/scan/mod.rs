//! The results of `rowlock scan`, and their renderers.
//!
//! A scan takes two requests that a test suite has sent, and runs them concurrently in different
//! orders of their SQL statements. Such an experiment is a *race*, whether or not it finds a bug. A
//! function that a test calls directly (a *direct call*) is raced like a request. A wrong result of
//! one race is an [`Occurrence`], and the occurrences that point at the same source line are
//! reported together as a [`Finding`].

mod account;
mod answers;
mod basis;
pub mod bounds;
mod calls;
mod causes;
mod change;
mod describe;
mod findings;
pub mod formats;
mod lock;
mod reason;
pub mod saved;
pub mod text;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::AddAssign;
use std::time::Duration;

use rowlock_model::Dialect;
use rowlock_model::blame::{self, Blame};
use rowlock_model::cause::ChangeKind;
use rowlock_model::episodes::rough_duration_text;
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
pub use lock::AbsentLock;
pub use reason::Reason;

/// The labels of the two processes of a race, in the order of its routes. Each process has one
/// label if it handles an HTTP request, and another if it makes a direct call of a function.
const LABELS: [[&str; 2]; 2] = [["request-1", "call-1"], ["request-2", "call-2"]];

/// The results of a scan.
#[derive(Clone, Debug, Default)]
pub struct ScanReport {
    /// The number of tests that have sent a request.
    pub tests: usize,
    /// The number of tests that had to run again to be raced, but were not recorded completely, and
    /// the reason, such as the time limit. It is `None` if there are no such tests.
    pub unreached_tests: Option<(usize, Reason)>,
    /// Whether the time limit has stopped a search for further races, such as those at a quota.
    /// The races that it might have found have no entry in `races`.
    pub has_timed_out_probes: bool,
    /// In a scan of a pull request (`--since`), the comparison with the commit on which the pull
    /// request is based.
    pub change: Option<ChangeReport>,
    /// The number of recorded direct calls, in which a test calls a function of the application
    /// without HTTP. The counts of requests below exclude these calls, except for `alike`.
    pub calls: usize,
    /// The number of distinct direct calls that write. Two calls are distinct if they call
    /// different functions, or if their statements differ in more than their values.
    pub distinct_calls: usize,
    /// The number of recorded requests.
    pub requests: usize,
    /// The number of recorded requests that got an error status, or no response.
    pub failed: usize,
    /// The number of requests that write.
    pub writing: usize,
    /// The number of writing requests that got an error status, or no response.
    pub failed_writing: usize,
    /// The number of distinct requests that write. Two requests are distinct if they have different
    /// routes, or if their statements differ in more than their values.
    pub distinct: usize,
    /// The number of writing requests and calls that were not raced against a copy of themselves,
    /// because an earlier one has the same route and similar statements.
    pub alike: usize,
    /// The number of pairs of routes that share data but were not raced against each other, for
    /// example because their tests start from different rows. They have no entry in `races`, and
    /// `notes` says why.
    pub unraced_pairs: usize,
    /// The routes, such as `POST /orders`, for which every request got an error status or no
    /// response. Excluded routes are not listed. Neither are `GET`, `HEAD` and `OPTIONS` requests,
    /// unless they go to a [changed route](ChangeReport::changed_routes). A changed route is also
    /// listed if none of its requests with a successful status has committed a write.
    pub failed_routes: Vec<String>,
    /// Whether the scan has run only one part of the races, because of `--shard`.
    pub is_shard: bool,
    /// The races, in the order of the tests. Those of other shards and of excluded routes are left
    /// out.
    pub races: Vec<RaceReport>,
    /// The cost of the recording and of all races, even those that have no report.
    pub cost: Cost,
    /// The number of runs for each type of race, by the [name](Basis::name) of that type, such as
    /// `plain` or `limit`. Unlike `cost`, this excludes the preliminary runs that only look for
    /// further races to try.
    pub runs_by_basis: BTreeMap<&'static str, u64>,
    /// Remarks on how the races were run, such as the absence of a server.
    pub notes: Vec<String>,
    /// Why requests may be missing, such as a failure of the traffic command, followed by its
    /// output. Such a scan does not pass.
    pub problem: Option<String>,
    /// The prefix of Rowlock's options in messages. It is `rowlock-` if the scan runs under a test
    /// runner, where `--max-time` is spelled `--rowlock-max-time`, and is otherwise empty.
    pub option_prefix: &'static str,
}

/// The work that a race or a scan has taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// The number of runs, including the serial ones and those for confirmations and fixes.
    pub all_runs: u64,
    /// How many of `all_runs` have looked for a limit of the application, such as a quota, by
    /// repeating a request.
    pub probe_runs: u64,
    /// How many of `all_runs` have tested whether a request should be raced against a copy with
    /// other values, as from a second user.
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
    /// The method and the route of each request, such as `POST /orders/{id}/refund`, or
    /// `call shop.bill` for a direct call of a function. There is only one entry if a request races
    /// against a copy of itself.
    pub routes: Vec<String>,
    /// A hash of the routes and of the kinds of their writes. Races between similar requests have
    /// the same hash, so that the report counts them once.
    pub identity: u64,
    /// Where the second request and the initial rows of the race come from.
    pub basis: Basis,
    /// The name of the test that has sent the requests.
    pub test: String,
    /// The command line that repeats this race alone.
    pub command: String,
}

impl Race {
    /// Returns what the user can do about the `reason` for which this race was skipped or cut
    /// short. This is [`Reason::advice`], except for more specific advice for two requests of one
    /// test. If a request has behaved differently than in its test, the advice begins with expired
    /// tokens and the [`age`](RaceReport::age) of the request.
    fn advice(&self, reason: &Reason, age: Duration, prefix: &str) -> String {
        if !matches!(reason, Reason::Departed(_)) {
            return reason.advice(prefix);
        }
        let other_causes = if self.basis.opponent == Opponent::SameTest {
            "both requests of a pair start from the same rows, so have the test create the users \
             and the rows that both need before it sends the first request"
                .to_owned()
        } else {
            reason.advice(prefix)
        };
        format!(
            "a token may have expired, because the request was sent again {} after its test, so \
             give the tokens of your tests a lifetime that outlasts the scan; {other_causes}",
            rough_duration_text(age.as_millis() as u64)
        )
    }
}

/// The result of one race.
#[derive(Clone, Debug)]
pub struct RaceReport {
    /// The requests.
    pub race: Race,
    /// The distinct violations that the race has shown. Any two differ in their kind, in the tables
    /// or responses that are wrong, or in the statements that are at fault.
    pub occurrences: Vec<Occurrence>,
    /// Whether the search was complete, cut short or skipped.
    pub coverage: Coverage,
    /// The server, such as `PostgreSQL 18.1` or `simulated PostgreSQL 18`, unless none was used.
    pub server: Option<String>,
    /// The number of concurrent runs.
    pub runs: u64,
    /// The writes that a request with a successful status does not commit even without concurrency.
    pub uncommitted: Uncommitted,
    /// The time from the recording of the requests in their tests to the end of the race.
    pub age: Duration,
    /// The total work for this race, including its serial runs and the trials of fixes.
    pub cost: Cost,
}

/// How many writes of a request fail, are rolled back or match no row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Uncommitted {
    /// The request commits each write that it sends.
    Nothing,
    /// The request commits other writes. The application may have refused it and logged the refusal,
    /// or may have accepted it and found no row for an optional write.
    Part,
    /// The request has no effect, so the application has refused it despite its status.
    Everything,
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
            uncommitted: Uncommitted::Nothing,
            age: Duration::ZERO,
            cost: Cost::default(),
        }
    }

    /// Returns whether the race has shown an error that neither a comment nor the baseline accepts.
    pub fn has_new_finding(&self) -> bool {
        self.occurrences.iter().any(Occurrence::is_new_error)
    }

    /// Merges in the violations that an earlier search of the same race has found. An earlier
    /// violation is dropped if this report already has one for the same statements, of the same
    /// kind, and with at least the same wrong tables and responses.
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
    /// The search has covered every order of statements in which one request is interrupted at most
    /// once.
    Complete,
    /// The search has covered only some of the orders of statements, for this reason.
    CutShort(Reason),
    /// The requests were not raced, for this reason.
    Skipped(Reason),
}

/// A violation in one race: a result that the two requests cannot give one after another.
#[derive(Clone, Debug)]
pub struct Occurrence {
    /// The kind of the violation, such as a lost update, and the tables, columns or parts of
    /// responses that are wrong.
    pub finding: finding::Finding,
    /// The pairs of statements that are at fault, if they are known. Each pair has a *check*, the
    /// read whose result went stale, and an *act*, the statement that relied on that result.
    pub blame: Vec<Blame>,
    /// The rule of the violation, such as `check-then-insert`, and the source line at which it is
    /// reported.
    pub site: Site,
    /// The index (0 or 1) of the request whose read went stale, if that is known. With several
    /// stale reads, this refers to the first pair in `blame`.
    pub checker: Option<usize>,
    /// The SQL of the read that went stale, taken from the first pair in `blame`. It is `None` if
    /// no such statement is known.
    pub check_sql: Option<String>,
    /// A lock that the race has lacked, and that may prevent this violation in production.
    pub absent_lock: Option<AbsentLock>,
    /// Whether a table that ends up wrong is one that the stale query has read, provided that this
    /// query is not in a library. If the stale query is unknown, any query of the race counts. Such
    /// violations are the most likely to do harm, so they are listed first.
    pub is_checked_table_wrong: bool,
    /// One way in which the result differs from that of the requests run one after another, as a
    /// clause such as `shop_order has 1 row too many`.
    pub message: String,
    /// All ways in which the result differs from that of the requests run one after another, in one
    /// sentence.
    pub detail: String,
    /// The answer that each of the two requests got in the concurrent run, in the order of the
    /// routes: its status and the target of a redirect, such as `302 /orders/*`. Never a body or a
    /// cookie.
    pub answers: Vec<String>,
    /// The run that shows the violation, with its confirmation on a real server and its fixes. It
    /// is `None` if a comment or the baseline accepts the violation.
    pub report: Option<CaseReport>,
}

/// The key by which the violations of different races are grouped into one finding of the report,
/// and by which they are accepted. A finding has several keys if one stale read leads to violations
/// at several lines.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FindingKey {
    /// The file and the line number in the project at which the races are reported, and their rule.
    Line(String, u32, Rule),
    /// The routes and the rule of races whose lines are unknown.
    Routes(BTreeSet<String>, Rule),
    /// All races that lie entirely in libraries.
    Library,
}

/// The key by which a finding is divided into distinct races: violations have the same key if the
/// same statements are at fault. For example, a helper that serves three tables is one reported
/// line, but has three such keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Identity {
    /// The stale reads, their tables and the statements that relied on them, and whether a read has
    /// missed a newly inserted row. The flag is needed because code that either creates or updates
    /// a row has two races on the same lines, and a lock on the row prevents only one of them.
    Blamed(blame::Identity, bool),
    /// The routes and the wrong result, for a violation whose statements at fault are unknown.
    /// Without those statements, nothing shows that violations on two routes have the same cause.
    Unexplained(Vec<String>, finding::Finding),
}

impl Occurrence {
    /// Creates the occurrence for a violation that a search has found. Its `report` is still
    /// `None`.
    pub fn new(violation: &Violation, dialect: Dialect) -> Occurrence {
        let finding = violation.finding.clone();
        let finding = finding.unwrap_or_else(|| finding::Finding::of(FindingKind::Failed));
        // The tables of a failed request include the one on which a statement got an error,
        // although the rows of that table can be right. So only the tables with wrong rows count
        // here.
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
            absent_lock: None,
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

    /// Returns whether this violation is reported as an error, or only as a note because it lies
    /// entirely in libraries.
    pub fn level(&self) -> Level {
        if self.is_in_library() {
            Level::Note
        } else {
            Level::Error
        }
    }

    /// Returns the finding that decides whether this violation fails the scan. If all callers of the
    /// function hold a lock, it is one for review, because the scan does not know which rows that lock
    /// protects.
    fn assessment(&self) -> finding::Finding {
        match self.absent_lock {
            Some(AbsentLock::OfCallers(_)) => finding::Finding::of(FindingKind::Differs),
            _ => self.finding.clone(),
        }
    }

    fn is_in_library(&self) -> bool {
        matches!(self.site.owner, Owner::Library(_))
    }

    /// Returns whether the tests show that the application takes a lock which the race has lacked.
    pub fn lacks_known_lock(&self) -> bool {
        self.absent_lock.as_ref().is_some_and(AbsentLock::is_known)
    }

    /// Returns whether this violation is an error that neither a comment nor the baseline accepts.
    pub fn is_new_error(&self) -> bool {
        self.level() == Level::Error && self.report.is_some()
    }

    /// Returns the key by which this violation is grouped with others into one finding. `race` is
    /// the race that has shown it.
    pub fn key(&self, race: &Race) -> FindingKey {
        let rule = self.site.rule;
        match &self.site.owner {
            Owner::Project(frame) => FindingKey::Line(frame.path.clone(), frame.line, rule),
            Owner::Library(_) => FindingKey::Library,
            // The route that makes the stale read has the bug, whichever other request exposes it.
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

    /// Returns whether a `rowlock: ignore` comment or an entry of the baseline file accepts this
    /// violation.
    pub fn is_accepted(&self, race: &Race, policy: &Policy) -> bool {
        self.is_line_accepted(policy) || policy.accepts(&self.race_entry(race))
    }

    fn is_line_accepted(&self, policy: &Policy) -> bool {
        self.site.is_ignored() || policy.accepts_line(&self.site)
    }

    /// Returns the entry of a baseline file that accepts only this wrong result on the routes of
    /// `race`, as opposed to every race at a source line.
    fn race_entry(&self, race: &Race) -> Entry {
        Entry::of_race(&self.finding, &self.blame, &race.routes)
    }
}

/// Returns whether `table` was read by a query that went stale in the violation, and that is not in
/// a library. If the stale queries are unknown, returns whether any statement of the run has
/// searched `table`.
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
