//! Selects the races between two different requests, which are called *pairs*.
//!
//! Two requests race if one may write rows that the other reads or writes, and if there are rows
//! from which both can start. If one test has sent both, these are the rows before either request.
//! Otherwise both tests must have had the same rows in the tables that the two requests use, apart
//! from generated values such as UUIDs.
//!
//! No third request affects that decision. However, only a limited number of requests is kept for
//! pairing with later tests, so a request can be evicted by others. The report counts the evicted
//! requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use rowlock_oracle::{KnownTurn, TurnPosition};
use rowlock_program::shell_word;
use rowlock_real::proxy::Swap;
use rowlock_reports::layout::pluralize;
use rowlock_reports::scan::bounds::WINDOW;
use rowlock_reports::scan::{Opponent, Race};
use xxhash_rust::xxh3::xxh3_64;

use super::start::{self, Contents};
use super::{Candidate, identity, owns, race};
use crate::scan::options::ScanOptions;
use crate::scan::request::capture::{FORKS_MAX, Impact, NoteId, Origin};
use crate::scan::request::spec::RaceSpec;
use crate::scan::rows::generated::keep_secrets;
use crate::scan::rows::shape::Usage;
use crate::scan::rows::state::State;
use crate::shard::Shard;

/// The maximum number of similar races between two requests that come from one test and have the
/// same route. More than one is useful because such requests differ in their arguments, as two
/// transfers in opposite directions do.
const PAIRS_OF_ONE_ROUTE: usize = 3;

/// The maximum number of similar requests (those with the same [`identity`]) that are kept in order
/// to race them against requests of later tests. The kept requests differ in their rows or their
/// settings.
const KEPT_ALIKE_MAX: usize = 4;

/// In a scan of a pull request, the maximum number of pairs from two tests in which neither request
/// goes to a changed route.
///
/// A change to a helper of 40 routes can have 780 such pairs. Unlike a time limit,
/// this bound leaves out the same pairs on every machine. The report counts them.
pub(super) const INDIRECT_MAX: usize = 50;

/// The method and route of each of two different requests that race. The set has only one element
/// if both requests have the same.
type Routes = BTreeSet<String>;

/// The initial rows for a race between two different requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Start {
    BeforeFirst,
    BeforeSecond,
    /// The requests come from different tests, in which both started from equal rows. The race
    /// starts from those rows.
    Shared,
    /// The requests come from different tests, whose rows differ only in generated values such as
    /// UUIDs. The race starts from the rows of the second request, and the proxy translates those
    /// values for the first.
    Swapped,
    /// Like `Shared` or `Swapped`, but the two tests also differ in their settings, or in tables that
    /// neither request uses.
    Similar,
}

/// A key that is equal for similar races between two different requests. It has a description of
/// each request, and the choice of initial rows.
type Kind = ([String; 2], Start);

/// Returns the text whose hash is the [identity](Race::identity) of the races of a kind.
fn identity_of(kind: &Kind) -> String {
    format!("{kind:?}")
}

/// Returns the [identity](Race::identity) of the races of a kind.
fn key_of(kind: &Kind) -> u64 {
    xxh3_64(identity_of(kind).as_bytes())
}

/// A request that has changed rows, and is kept so that it can race against a request of a later
/// test.
#[derive(Debug)]
struct Kept {
    test: Origin,
    identity: String,
    /// The contents of the database before the request.
    rows: Arc<Contents>,
    candidate: Arc<Candidate>,
}

impl Kept {
    /// Returns how this request can start from the rows of the request of a `later` test, and the
    /// translation of its generated values. Returns `None` if they need different rows.
    fn start_with(&self, later: &Kept) -> Option<(Start, Swap)> {
        let [ours, theirs] = [&self.candidate, &later.candidate];
        let Some(swap) = self.rows.swap_to(&later.rows, |_| true) else {
            let is_used = |table: &str| {
                ours.usage.touched.contains(table) || theirs.usage.touched.contains(table)
            };
            return Some((Start::Similar, self.rows.swap_to(&later.rows, is_used)?));
        };
        let start = if ours.request.environment != theirs.request.environment {
            Start::Similar
        } else if swap.is_empty() {
            Start::Shared
        } else {
            Start::Swapped
        };
        Some((start, swap))
    }
}

/// Plans the races between two different requests (*pairs*). It remembers which have been planned,
/// and keeps requests so that they can race against those of later tests.
#[derive(Debug, Default)]
pub(crate) struct Pairs {
    is_thorough: bool,
    shard: Option<Shard>,
    /// The requests of the current test.
    current: Vec<Arc<Candidate>>,
    /// The requests of the current test that will be added to `kept` when the test ends.
    fresh: Vec<Kept>,
    /// The requests of earlier tests, the latest last.
    kept: Vec<Kept>,
    /// A cache of the parsed rows of the kept requests, keyed by their
    /// [fingerprint](State::fingerprint), since parsing is slow.
    contents: BTreeMap<u64, Weak<Contents>>,
    /// The number of HTTP requests that are no longer kept for races against later tests, because
    /// [`KEPT_ALIKE_MAX`] or [`FORKS_MAX`] was exceeded.
    dropped_requests: u64,
    /// The number of direct calls that are no longer kept, for the same reasons.
    dropped_calls: u64,
    /// The selected requests that have changed rows but have no fork, and so have not been compared
    /// with those of other tests.
    unforked: BTreeSet<NoteId>,
    /// For each route, the reads and writes of its latest request that has changed rows. Direct
    /// calls and `GET`, `HEAD` and `OPTIONS` requests are not included. This is used to report
    /// routes that share data but were never raced together.
    actions: BTreeMap<String, Usage>,
    /// For each pair of routes, the number of planned races in each group of similar ones. It
    /// includes the races that belong to other shards.
    planned: BTreeMap<Routes, BTreeMap<Kind, usize>>,
    /// The identities of the planned races that count toward [`INDIRECT_MAX`].
    indirect: BTreeSet<u64>,
    /// The pairs of routes of which a race was left out because of [`INDIRECT_MAX`].
    omitted: BTreeSet<Routes>,
}

impl Candidate {
    fn routes(&self, other: &Candidate) -> Routes {
        Routes::from([self.request.endpoint(), other.request.endpoint()])
    }

    /// Returns whether the request has succeeded, and has written a table that the scan does not
    /// ignore.
    fn has_changed_rows(&self) -> bool {
        self.request.status < 400 && !self.usage.written.is_empty()
    }

    /// Returns whether both requests have the same path, query, body and headers, after `swap` has
    /// translated the generated values of this request into those of the other's test.
    fn is_copy(&self, other: &Candidate, swap: &Swap) -> bool {
        swap.apply(&self.request.input) == other.request.input
            && self.request.headers == other.request.headers
    }

    fn has_route_of(&self, other: &Candidate) -> bool {
        self.request.endpoint() == other.request.endpoint()
    }

    /// Returns whether the two requests may write the same rows of a table that the scan does not
    /// ignore.
    fn overlaps(&self, other: &Candidate) -> bool {
        let is_same_route = self.has_route_of(other);
        let affected = self.usage.affected_tables(&other.usage, is_same_route);
        !affected.is_disjoint(&other.usage.written_beside(&self.usage, is_same_route))
    }

    /// Returns whether this request should race against another. One of them must write a table
    /// that the other uses, at least one must be selected, and both must have the same mocked time
    /// and caches. Unless the scan is thorough, the race must also pass `is_worth_racing`.
    fn may_race(&self, other: &Candidate, is_thorough: bool) -> bool {
        let ours = &self.usage;
        let theirs = &other.usage;
        // The clock of a request is unknown unless its rows were read.
        let may_share_clock = self.request.clock_and_caches == other.request.clock_and_caches
            || self.request.lacks_fork()
            || other.request.lacks_fork();
        (!ours.written.is_disjoint(&theirs.touched) || !theirs.written.is_disjoint(&ours.touched))
            && (self.is_selected() || other.is_selected())
            && may_share_clock
            && (is_thorough || self.is_worth_racing(other))
    }

    /// Returns whether a race of the two requests is worth its time without `--thorough`. This
    /// mainly excludes `GET` requests. Most of those read tables that some other request writes,
    /// but make no write that depends on what they have read.
    fn is_worth_racing(&self, other: &Candidate) -> bool {
        // A request that has written nothing still counts if it got an error status, because the
        // other request may be the reason for that. This does not apply if either is a direct call,
        // which has more likely just prepared the test.
        let has_call = self.request.is_call() || other.request.is_call();
        let is_action = |each: &Candidate| {
            let is_refused = each.request.status >= 400 && !has_call;
            !each.request.is_page() && (!each.usage.written.is_empty() || is_refused)
        };
        let is_same_route = self.has_route_of(other);
        let ours = &self.usage;
        let theirs = &other.usage;
        (ours.affects(theirs, is_same_route) || theirs.affects(ours, is_same_route))
            && (is_same_route
                || self.overlaps(other) && !(self.request.is_page() && other.request.is_page())
                || is_action(self) && is_action(other))
    }

    /// Returns a key for this request in a race against `other`: its route, whether it got an error
    /// status, the tables through which it can affect `other`, and whether it is a substitute. Races
    /// with equal keys count as similar.
    fn describe(&self, other: &Candidate) -> String {
        let is_refused = self.request.status >= 400;
        let written = self
            .usage
            .affected_tables(&other.usage, self.has_route_of(other));
        let role = if self.request.role.is_substitute {
            " substitute"
        } else {
            ""
        };
        format!("{} {is_refused} {written:?}{role}", self.request.endpoint())
    }

    fn describe_pair(&self, second: &Candidate) -> [String; 2] {
        [self.describe(second), second.describe(self)]
    }

    /// Returns the database before this request, plus the rows of ignored tables that `other`
    /// needs, such as its login session. `swap` translates the generated values of `other`'s test
    /// into those of this request's test.
    fn state_for(&self, other: &Candidate, swap: &Swap) -> Option<Arc<State>> {
        let base = &self.request.replay.as_ref().ok()?.state;
        let theirs = &other.request.replay.as_ref().ok()?.state;
        // A row that one of the two requests creates must not exist before the race.
        let is_needed = |table: &str| {
            other.usage.touched.contains(table)
                && !self.usage.inserts_into(table)
                && !other.usage.inserts_into(table)
        };
        Some(start::with_sessions(base, theirs, swap, is_needed))
    }
}

/// A possible race between two different requests, before `Pairs::admit` has checked whether enough
/// similar races are planned already.
struct Proposal<'a> {
    test: Origin,
    requests: [&'a Candidate; 2],
    start: Start,
    /// Translates the generated values of the first request's test, such as UUIDs, into those of
    /// the initial rows. It is empty if no translation is needed.
    swap: Swap,
    known_turns: Vec<KnownTurn>,
    is_tentative: bool,
}

impl Pairs {
    pub(super) fn new(options: &ScanOptions) -> Pairs {
        Pairs {
            is_thorough: options.is_thorough,
            shard: options.shard,
            ..Pairs::default()
        }
    }

    /// Adds a request, and returns its races against earlier requests of the same test and of other
    /// tests. Races that are similar to one already planned are omitted.
    pub(super) fn add(&mut self, test: &Origin, candidate: Candidate) -> Vec<RaceSpec> {
        let candidate = Arc::new(candidate);
        let note = candidate.request.role.note;
        let Ok(replay) = &candidate.request.replay else {
            if candidate.is_selected() && candidate.has_changed_rows() {
                self.unforked.extend(note);
            }
            self.current.push(candidate);
            return Vec::new();
        };
        self.unforked.retain(|id| Some(*id) != note);
        let mut specs = self.within_test(test, &candidate);
        // Only a request that has succeeded is raced against those of other tests. A request that
        // was rejected would be rejected again from the same rows.
        if candidate.has_changed_rows() {
            let known = self.contents.entry(replay.state.fingerprint).or_default();
            let rows = known
                .upgrade()
                .unwrap_or_else(|| Arc::new(Contents::of(&replay.state)));
            *known = Arc::downgrade(&rows);
            let latest = Kept {
                test: test.clone(),
                identity: identity(&candidate.request, &candidate.usage),
                rows,
                candidate: Arc::clone(&candidate),
            };
            if !candidate.request.is_page() && !candidate.request.is_call() {
                let usage = candidate.usage.clone();
                self.actions.insert(candidate.request.endpoint(), usage);
            }
            specs.extend(self.with_other_tests(&latest));
            self.fresh.push(latest);
        }
        self.current.push(candidate);
        specs
    }

    /// Ends a test, and keeps its requests for races against those of later tests. If too many of
    /// them are similar, the oldest is evicted.
    pub(super) fn end_test(&mut self) {
        self.current.clear();
        for new in std::mem::take(&mut self.fresh) {
            self.kept.retain(|old| {
                old.identity != new.identity
                    || old.candidate.request.environment != new.candidate.request.environment
                    || old
                        .rows
                        .swap_to(&new.rows, |_| true)
                        .is_none_or(|swap| !swap.is_empty())
            });
            let alike = (0..self.kept.len()).filter(|at| self.kept[*at].identity == new.identity);
            if let Some(oldest) = alike.rev().nth(KEPT_ALIKE_MAX - 1) {
                self.evict(oldest);
            }
            self.kept.push(new);
        }
    }

    /// Evicts a kept request whose fork no race needs, and returns whether there was one. The oldest
    /// requests for which a similar later one exists are evicted first.
    pub(crate) fn release_fork(&mut self) -> bool {
        let is_idle = |at: &usize| Arc::strong_count(&self.kept[*at].candidate.request) == 1;
        let is_unique = |at: &usize| {
            let mut later = self.kept[at + 1..].iter();
            later.all(|other| other.identity != self.kept[*at].identity)
        };
        let oldest = (0..self.kept.len()).filter(is_idle).min_by_key(is_unique);
        oldest.map(|at| self.evict(at)).is_some()
    }

    /// Drops the kept requests of the tests with these names, which are about to send them again.
    pub(crate) fn forget_tests(&mut self, names: &BTreeSet<&str>) {
        self.kept.retain(|kept| !names.contains(&*kept.test.name));
    }

    /// Stops counting a pair as planned.
    pub(super) fn withdraw(&mut self, race: &Race) {
        self.indirect.remove(&race.identity);
        if let Some(kinds) = self.planned.get_mut(&race.routes.iter().cloned().collect()) {
            kinds.retain(|kind, count| {
                *count -= usize::from(key_of(kind) == race.identity);
                *count > 0
            });
        }
    }

    /// Returns the new pairs that a request would form within its test, if no fork were missing.
    /// Each has the identity of its race, and its writing requests.
    pub(super) fn missed(&self, second: &Candidate) -> Vec<(u64, Vec<NoteId>)> {
        let mut missed = Vec::new();
        for first in self.partners(second) {
            let requests = [&first.request, &second.request];
            let kind = (first.describe_pair(second), Start::BeforeFirst);
            let planned = self.planned.get(&first.routes(second));
            if requests.iter().any(|request| request.lacks_fork())
                && !planned.is_some_and(|kinds| kinds.contains_key(&kind))
            {
                let notes = requests.iter().filter_map(|request| request.role.note);
                missed.push((key_of(&kind), notes.collect()));
            }
        }
        missed
    }

    /// Returns the earlier requests of the current test that race against `second`, the latest first.
    fn partners(&self, second: &Candidate) -> Vec<Arc<Candidate>> {
        let earlier = self.current.iter().rev();
        let partners = earlier.filter(|first| first.may_race(second, self.is_thorough));
        partners.take(WINDOW).cloned().collect()
    }

    /// Removes the kept request with the index `at`, and counts it for the report.
    fn evict(&mut self, at: usize) {
        if self.kept.remove(at).candidate.request.is_call() {
            self.dropped_calls += 1;
        } else {
            self.dropped_requests += 1;
        }
    }

    fn within_test(&mut self, test: &Origin, second: &Candidate) -> Vec<RaceSpec> {
        let is_thorough = self.is_thorough;
        let mut specs = Vec::new();
        for (distance, first) in self.partners(second).iter().enumerate() {
            if first.request.lacks_fork() {
                continue;
            }
            let has_one_route = first.has_route_of(second);
            let limit = if has_one_route { PAIRS_OF_ONE_ROUTE } else { 1 };
            // The second request may use a result of the first, such as the link in an email, and
            // then cannot run before it. So it is required to behave as in its test even when it
            // runs first, and the race is skipped otherwise.
            let may_depend = second.has_changed_rows() && !has_one_route && !is_thorough;
            let next_turn = KnownTurn {
                position: if may_depend {
                    TurnPosition::AsListedOrFirst
                } else {
                    TurnPosition::AsListed
                },
                writes: false,
                targets: Vec::new(),
                ..second.first_turn(1)
            };
            let from_first = Proposal {
                test: test.clone(),
                requests: [first, second],
                start: Start::BeforeFirst,
                swap: Swap::default(),
                known_turns: vec![first.first_turn(0), next_turn],
                // A request between the two may have affected the second. Between two direct calls,
                // the test itself often creates the rows that the second one gets.
                is_tentative: distance > 0 || may_depend || second.request.is_call(),
            };
            if let Some(mut spec) = self.admit(from_first, limit) {
                spec.later_rows = self.rows_between(first, second);
                specs.push(spec);
            }
            let has_one_state = matches!((&first.request.replay, &second.request.replay),
                (Ok(earlier), Ok(later)) if earlier.state.is_same(&later.state));
            // The pair also races from the rows before the second request, in which the first
            // request has already run once.
            if !has_one_state && (first.overlaps(second) || is_thorough) {
                let from_second = Proposal {
                    test: test.clone(),
                    requests: [first, second],
                    start: Start::BeforeSecond,
                    swap: Swap::default(),
                    known_turns: vec![second.first_turn(1)],
                    // If the first is a direct call that has created a row, it may be unable to run
                    // again from these rows.
                    is_tentative: first.request.is_call(),
                };
                specs.extend(self.admit(from_second, limit));
            }
        }
        specs
    }

    /// Returns a script that adds the rows which the current test has inserted between two of its
    /// requests, as when it creates each order just before it pays that order.
    ///
    /// The tables into which a request has inserted since are left out. Without that request's other
    /// writes, its rows would form a state that the application cannot reach.
    fn rows_between(&self, first: &Arc<Candidate>, second: &Candidate) -> Option<String> {
        let before = &first.request.replay.as_ref().ok()?.state;
        let after = &second.request.replay.as_ref().ok()?.state;
        let start = self
            .current
            .iter()
            .position(|each| Arc::ptr_eq(each, first))?;
        start::missing_rows(before, after, &Swap::default(), |table| {
            let mut requests = self.current[start..]
                .iter()
                .map(Arc::as_ref)
                .chain([second]);
            !before.vocabulary.ignores_table(table)
                && !requests.any(|each| each.usage.inserts_into(table))
        })
    }

    /// Returns the races of a request with those of earlier tests.
    fn with_other_tests(&mut self, latest: &Kept) -> Vec<RaceSpec> {
        let is_thorough = self.is_thorough;
        let second = &*latest.candidate;
        let partners = self
            .kept
            .iter()
            .rev()
            .filter(|other| other.candidate.may_race(second, is_thorough));
        let mut partners = Vec::from_iter(partners.filter_map(|other| {
            let (start, swap) = other.start_with(latest)?;
            let is_copy =
                other.identity == latest.identity && other.candidate.is_copy(second, &swap);
            (!is_copy).then(|| {
                (
                    other.test.clone(),
                    Arc::clone(&other.candidate),
                    start,
                    swap,
                )
            })
        }));
        // The more two tests differ, the more likely their race is to be skipped. So such a race is
        // planned last, and never takes the place of one between tests that differ less.
        partners.sort_by_key(|(_, _, start, swap)| (*start, !swap.is_empty()));
        let mut specs = Vec::new();
        for (other, first, start, swap) in partners {
            let first = &*first;
            let routes = first.routes(second);
            let mut parts = first.describe_pair(second);
            parts.sort();
            let is_alike = |([a, b], earlier): &Kind| {
                *earlier != Start::BeforeSecond
                    && *earlier <= start
                    && [a.min(b), a.max(b)] == parts.each_ref()
            };
            let planned = self.planned.get(&routes);
            if !is_thorough && planned.is_some_and(|kinds| kinds.keys().any(is_alike)) {
                continue;
            }
            let mut test = latest.test.clone();
            test.name = format!("{} and {}", other.name, test.name);
            let selector = other
                .selector
                .iter()
                .filter(|_| other.selector != latest.test.selector);
            test.command
                .extend(selector.map(|selector| format!(" {}", shell_word(selector))));
            let second_turn = KnownTurn {
                position: TurnPosition::First,
                ..second.first_turn(1)
            };
            let proposal = Proposal {
                test,
                requests: [first, second],
                start,
                swap,
                known_turns: vec![first.first_turn(0), second_turn],
                is_tentative: true,
            };
            specs.extend(self.admit(proposal, 1));
        }
        specs
    }

    /// Counts a proposed race, and returns it if it belongs to this machine's part of the scan
    /// (`--shard`). Without `--thorough`, it returns `None` once `limit` similar races have been
    /// counted.
    fn admit(&mut self, proposal: Proposal<'_>, limit: usize) -> Option<RaceSpec> {
        let [first, second] = proposal.requests;
        let kind = (first.describe_pair(second), proposal.start);
        let identity = identity_of(&kind);
        let key = key_of(&kind);
        let kinds = self.planned.entry(first.routes(second)).or_default();
        let count = kinds.entry(kind).or_default();
        if *count >= limit && !self.is_thorough {
            return None;
        }
        *count += 1;
        let impact = first.request.role.impact.max(second.request.role.impact);
        let has_two_tests = proposal.start >= Start::Shared;
        if impact == Some(Impact::SharesFunction) && has_two_tests && !self.is_thorough {
            if self.indirect.len() == INDIRECT_MAX {
                self.omitted.insert(first.routes(second));
                return None;
            }
            self.indirect.insert(key);
        }
        // Only the shard that has chosen a substitute knows of it.
        let has_substitute = first.request.role.is_substitute || second.request.role.is_substitute;
        if !has_substitute && !owns(self.shard, &identity) {
            return None;
        }
        let swap = proposal.swap;
        keep_secrets(&first.request.replay.as_ref().ok()?.state.rows, &swap);
        let (state, opponent) = match proposal.start {
            Start::BeforeFirst => (first.state_for(second, &swap)?, Opponent::SameTest),
            Start::BeforeSecond => (second.state_for(first, &swap)?, Opponent::SameTest),
            Start::Shared | Start::Swapped | Start::Similar => {
                (second.state_for(first, &swap)?, Opponent::OtherTest)
            }
        };
        let requests = [&first.request, &second.request];
        Some(RaceSpec {
            race: race(&proposal.test, &requests, opponent, &identity),
            requests: requests.map(Arc::clone).to_vec(),
            state,
            later_rows: None,
            known_turns: proposal.known_turns,
            is_tentative: proposal.is_tentative,
            swap,
        })
    }

    /// Returns the number of pairs of routes that share data but have not been raced, for any of
    /// the reasons that [`notes`](Self::notes) reports as "Not raced".
    pub(super) fn count_unraced(&self, unraced: &[(Race, String)]) -> usize {
        let remarks = [self.apart(), self.failed(unraced)].into_iter().flatten();
        remarks.map(|(count, _)| count).sum::<usize>() + self.omitted.len()
    }

    /// Returns the report's remarks on pairs of different requests that have not been raced.
    /// `unraced` has the pairs that were planned without knowing whether both requests can start
    /// from the same rows, and then had to be skipped, each with its reason.
    pub(super) fn notes(&self, unraced: &[(Race, String)]) -> Vec<String> {
        let counts = [
            (self.dropped_requests, "request"),
            (self.dropped_calls, "direct call"),
        ];
        let counts = counts.into_iter().filter(|(count, _)| *count > 0);
        let counts = Vec::from_iter(counts.map(|(count, noun)| pluralize(count, noun)));
        let dropped = (!counts.is_empty()).then(|| {
            format!(
                "Not raced against the requests of later tests: {}, because the scan keeps at \
                 most {KEPT_ALIKE_MAX} similar ones for that purpose, and {FORKS_MAX} copies of \
                 the test process in all. To race them, scan fewer tests or routes at a time.",
                counts.join(" and ")
            )
        });
        let apart = self.apart().map(|(_, remark)| remark);
        let failed = self.failed(unraced).map(|(_, remark)| remark);
        let omitted = (!self.omitted.is_empty()).then(|| {
            format!(
                "Not raced: {} of routes of which neither is a changed route, \
                 because the scan of a pull request runs at most {INDIRECT_MAX} such races. A \
                 thorough or a full scan runs them all.",
                pluralize(self.omitted.len() as u64, "pair")
            )
        });
        let unforked = (!self.unforked.is_empty()).then(|| {
            format!(
                "Not raced against the requests of other tests: {} of the requests and calls, because \
                 the scan made no copy of the test process for them. To race them, run a full scan \
                 of fewer tests.",
                self.unforked.len()
            )
        });
        [apart, dropped, unforked, failed, omitted]
            .into_iter()
            .flatten()
            .collect()
    }

    /// Counts the pairs of routes in which each may write rows that the other uses, but for which
    /// no race was planned, usually because their tests start from different rows. Returns their
    /// number and a remark on them, if there are any.
    fn apart(&self) -> Option<(usize, String)> {
        let all = || self.actions.iter();
        let pairs = all().flat_map(|first| all().map(move |second| (first, second)));
        let mut pairs = pairs.filter(|((a, ours), (b, theirs))| {
            let routes = || Routes::from([a, b].map(|route| route.to_string()));
            a < b
                && ours.affects(theirs, false)
                && theirs.affects(ours, false)
                && !self.planned.contains_key(&routes())
        });
        let ((a, _), (b, _)) = pairs.next()?;
        let count = pairs.count() + 1;
        let remark = format!(
            "Not raced: {} of routes that share data, such as `{a}` with `{b}`, because their tests \
             start from different rows or times, or too many other requests lie between them. \
             To race a pair, send both requests in one test.",
            pluralize(count as u64, "pair")
        );
        Some((count, remark))
    }

    /// Counts the pairs of routes for which every planned race had to be skipped. Returns their
    /// number and a remark on them, if there are any. `unraced` has those races, each with its
    /// reason.
    fn failed(&self, unraced: &[(Race, String)]) -> Option<(usize, String)> {
        let mut reasons: BTreeMap<Routes, Vec<&String>> = BTreeMap::new();
        for (race, reason) in unraced.iter().filter(|(race, _)| race.routes.len() > 1) {
            let routes = race.routes.iter().cloned().collect();
            reasons.entry(routes).or_default().push(reason);
        }
        let mut pairs = reasons.iter().filter(|(routes, reasons)| {
            let kinds = self.planned.get(*routes).into_iter();
            kinds.flat_map(BTreeMap::values).sum::<usize>() == reasons.len()
        });
        let (routes, reasons) = pairs.next()?;
        // The order of the reasons depends on the speed of the threads, so the smallest is taken to
        // keep the report deterministic.
        let reason = reasons.iter().min()?;
        let count = pairs.count() + 1;
        let remark = format!(
            "Not raced: {} of routes that could not be sent together, such as `{}` with `{}`: {reason}",
            pluralize(count as u64, "pair"),
            routes.first()?,
            routes.last()?
        );
        Some((count, remark))
    }
}
