//! Selects the races that the requests of each test call for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_oracle::{KnownTurn, TurnPosition};
use rowlock_program::shell_word;
use rowlock_reports::layout::pluralize;
use rowlock_reports::scan::{Race, RaceReport, ScanReport};
use xxhash_rust::xxh3::xxh3_64;

use super::ScanOptions;
use super::capture::{Captured, Origin, Test};
use super::race::Job;
use super::shape::{Shape, Usage, Vocabulary};

/// The number of earlier requests of its test with which a request is paired, at most. The same goes
/// for those of other tests.
const WINDOW: usize = 8;

/// The number of pairs that are raced if they are alike and both of their requests have the same
/// route. Such pairs differ in their arguments, as two transfers in opposite directions do.
const PAIRS_OF_ONE_ROUTE: usize = 3;

/// Remembers what has been raced.
#[derive(Debug)]
pub(super) struct Planner<'a> {
    options: &'a ScanOptions,
    /// The counts so far.
    report: ScanReport,
    /// The identity of each distinct request that can be sent again.
    distinct: BTreeSet<String>,
    /// The requests that write but cannot be sent again, by their endpoints and statements. Their
    /// identities depend on names that a later request may reveal.
    unrepeatable: BTreeMap<(String, Vec<String>), (Origin, Arc<Captured>)>,
    /// The names in the database in which a request to each endpoint was last recorded.
    vocabularies: BTreeMap<String, Arc<Vocabulary>>,
    /// Those of the last request to any endpoint.
    last_vocabulary: Arc<Vocabulary>,
    /// Whether a request has succeeded, for the endpoint of each action.
    successes: BTreeMap<String, bool>,
    /// The number of pairs with each identity.
    pairs: BTreeMap<String, usize>,
    /// The routes of the pages that have made each write.
    page_writes: BTreeMap<Shape, BTreeSet<String>>,
    /// The latest edits of earlier tests. Each may hold a process.
    edits: Vec<(Origin, Arc<Candidate>)>,
    /// The tables that the edits of each route update.
    updated: BTreeMap<String, BTreeSet<String>>,
    /// The races that have been planned for each set of routes, in any shard.
    paired: BTreeMap<BTreeSet<String>, Pairing>,
}

/// The races between the requests of two routes.
#[derive(Debug, Default)]
struct Pairing {
    planned: usize,
    /// The reason for each that was tentative, and has been skipped.
    withdrawn: Vec<String>,
}

/// A request that can be sent again.
#[derive(Debug)]
struct Candidate {
    request: Arc<Captured>,
    usage: Usage,
}

impl Candidate {
    fn writes(&self) -> bool {
        !self.usage.writes.is_empty() || self.request.was_denied
    }

    /// Returns whether both write a common table that is compared.
    fn overlaps(&self, other: &Candidate) -> bool {
        !self.usage.written.is_disjoint(&other.usage.written)
    }

    /// Returns how it must behave as `process` if it starts from the rows that it had in its test.
    fn first_turn(&self, process: usize) -> KnownTurn {
        let status = self.request.status;
        KnownTurn {
            process,
            status,
            position: TurnPosition::AsListed,
            // A refusal may roll back.
            writes: status < 400 && !self.usage.written.is_empty(),
            targets: self.usage.targets.iter().cloned().collect(),
        }
    }

    /// Returns whether it is a successful action that updates rows.
    fn is_edit(&self) -> bool {
        !self.is_page() && self.request.status < 400 && !self.usage.updated.is_empty()
    }

    /// Returns whether both were sent to the same rows, at the same time and with the same settings.
    fn shares_start(&self, other: &Candidate) -> bool {
        self.request.environment == other.request.environment
            && matches!((&self.request.replay, &other.request.replay), (Ok(own), Ok(other))
                if own.state.fingerprint == other.state.fingerprint)
    }

    fn is_page(&self) -> bool {
        matches!(&*self.request.method, "GET" | "HEAD" | "OPTIONS")
    }

    /// Returns whether a race with another request is worth its time. Most pages read tables that some
    /// request writes, but change nothing because of what they read.
    fn may_race(&self, other: &Candidate, is_thorough: bool) -> bool {
        // One that has written nothing may have been refused because of the other.
        let is_action = |each: &Candidate| {
            !each.is_page() && (!each.usage.written.is_empty() || each.request.status >= 400)
        };
        !self.usage.conflicts(&other.usage).is_empty()
            && self.request.environment == other.request.environment
            && (is_thorough
                || self.request.endpoint() == other.request.endpoint()
                || self.overlaps(other) && !(self.is_page() && other.is_page())
                || is_action(self) && is_action(other))
    }
}

/// Returns whether a pattern matches a text. `*` stands for any characters.
fn matches(pattern: &str, text: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == text,
        Some((start, rest)) => text.strip_prefix(start).is_some_and(|text| {
            (0..=text.len()).any(|at| text.get(at..).is_some_and(|end| matches(rest, end)))
        }),
    }
}

/// Returns whether a pattern matches the route or the path of a request, with or without its method.
fn is_named(patterns: &[String], request: &Captured) -> bool {
    let paths = [&request.route, &request.path];
    patterns.iter().any(|pattern| {
        let with_method = |path| matches(pattern, &format!("{} {path}", request.method));
        paths
            .iter()
            .any(|path| matches(pattern, path) || with_method(path))
    })
}

/// Returns the text that a request shares with those that are like it.
fn identity(request: &Captured, usage: &Usage) -> String {
    format!("{} {:?}", request.endpoint(), usage.writes)
}

fn race(test: &Origin, requests: &[&Arc<Captured>], identity: &str) -> Race {
    let routes = Vec::from_iter(requests.iter().map(|request| request.endpoint()));
    let option = test.route_option;
    let only = |route: &String| format!(" {option} {}", shell_word(route));
    let only = BTreeSet::from_iter(routes.iter().map(only));
    Race {
        command: test.command.clone() + &String::from_iter(only),
        test: test.name.clone(),
        identity: xxh3_64(identity.as_bytes()),
        routes,
    }
}

impl<'a> Planner<'a> {
    pub(super) fn new(options: &'a ScanOptions) -> Planner<'a> {
        Planner {
            options,
            report: ScanReport::default(),
            distinct: BTreeSet::new(),
            unrepeatable: BTreeMap::new(),
            vocabularies: BTreeMap::new(),
            last_vocabulary: Arc::new(Vocabulary::of_tables(&[], &[])),
            successes: BTreeMap::new(),
            pairs: BTreeMap::new(),
            page_writes: BTreeMap::new(),
            edits: Vec::new(),
            updated: BTreeMap::new(),
            paired: BTreeMap::new(),
        }
    }

    /// Returns the counts, and the reports of the requests that could never be sent again.
    pub(super) fn report(&self) -> ScanReport {
        let mut distinct = self.distinct.clone();
        let mut races = Vec::new();
        for (test, request) in self.unrepeatable.values() {
            let usage = Usage::of(&request.statements, self.vocabulary(request), |_| false);
            let identity = identity(request, &usage);
            if let Err(reason) = &request.replay
                && distinct.insert(identity.clone())
                && self.owns(&identity)
            {
                let race = race(test, &[request], &identity);
                races.push(RaceReport::skipped(race, reason.clone()));
            }
        }
        let failed = self
            .successes
            .iter()
            .filter(|(_, has_succeeded)| !**has_succeeded);
        ScanReport {
            distinct: distinct.len(),
            failed_routes: failed.map(|(route, _)| route.clone()).collect(),
            is_shard: self.options.shard.is_some(),
            races,
            notes: self
                .unpaired()
                .into_iter()
                .chain(self.withdrawn())
                .collect(),
            ..self.report.clone()
        }
    }

    /// Returns a remark on the routes that could overwrite each other's updates, but have not met.
    fn unpaired(&self) -> Option<String> {
        let all = || self.updated.iter();
        let pairs = all().flat_map(|first| all().map(move |second| (first, second)));
        let mut pairs = pairs.filter(|((a, ours), (b, theirs))| {
            a < b
                && !ours.is_disjoint(theirs)
                && !self
                    .paired
                    .contains_key(&BTreeSet::from([a, b].map(|r| r.to_string())))
        });
        let ((a, _), (b, _)) = pairs.next()?;
        Some(format!(
            "Not raced: {} of routes that update the same table in separate tests, such \
             as `{a}` with `{b}`. To race two requests, send both in one test.",
            pluralize(pairs.count() as u64 + 1, "pair")
        ))
    }

    /// Notes that a tentative race has been skipped, and has no report.
    pub(super) fn withdraw(&mut self, race: &Race, reason: String) {
        let routes = race.routes.iter().cloned().collect();
        let pairing = self.paired.entry(routes).or_default();
        pairing.withdrawn.push(reason);
    }

    /// Returns a remark on the routes whose races have all been withdrawn.
    fn withdrawn(&self) -> Option<String> {
        let all = self.paired.iter();
        let mut pairs = all.filter(|(_, pairing)| pairing.withdrawn.len() == pairing.planned);
        let (routes, pairing) = pairs.next()?;
        // The order of the reasons depends on the speed of the threads.
        let reason = pairing.withdrawn.iter().min()?;
        Some(format!(
            "Not raced: {} of routes that could not be sent together, such as `{}` with `{}`: {reason}",
            pluralize(pairs.count() as u64 + 1, "pair"),
            routes.first()?,
            routes.last()?
        ))
    }

    fn owns(&self, identity: &str) -> bool {
        self.options
            .shard
            .is_none_or(|shard| shard.owns(xxh3_64(identity.as_bytes())))
    }

    /// Counts a pair of requests, and returns whether this shard races it. Unless the scan is thorough,
    /// only `limit` pairs with one identity are raced.
    fn admit(&mut self, requests: [&Arc<Captured>; 2], identity: &str, limit: usize) -> bool {
        let is_own = self.owns(identity);
        let count = self.pairs.entry(identity.to_owned()).or_default();
        *count += 1;
        if *count > limit && !self.options.is_thorough {
            return false;
        }
        let routes = requests.map(|request| request.endpoint()).into();
        self.paired.entry(routes).or_default().planned += 1;
        is_own
    }

    /// Returns the races of a test that are not like an earlier one.
    pub(super) fn plan(&mut self, test: Test) -> Vec<Job> {
        let options = self.options;
        let origin = test.origin;
        self.report.tests += 1;
        self.report.requests += test.requests.len();
        let mut jobs = Vec::new();
        let mut earlier = Vec::<Candidate>::new();
        for request in test.requests.into_iter().map(Arc::new) {
            let candidate = self.examine(request);
            let request = &candidate.request;
            let has_failed = !(100..400).contains(&request.status);
            self.report.failed += usize::from(has_failed);
            self.report.writing += usize::from(candidate.writes());
            self.report.failed_writing += usize::from(has_failed && candidate.writes());
            if is_named(&options.ignored_routes, request)
                || !(options.only.is_empty() || is_named(&options.only, request))
            {
                continue;
            }
            if !candidate.is_page() {
                *self.successes.entry(request.endpoint()).or_default() |= !has_failed;
            }
            jobs.extend(self.against_itself(&origin, &candidate));
            if request.replay.is_ok() {
                let is_rival = |first: &&Candidate| first.may_race(&candidate, options.is_thorough);
                let rivals = Vec::from_iter(earlier.iter().filter(is_rival));
                for (at, first) in rivals.iter().enumerate().rev().take(WINDOW) {
                    jobs.extend(self.pair(&origin, [first, &candidate], at + 1 < rivals.len()));
                }
                jobs.extend(self.with_other_tests(&origin, &candidate));
                earlier.push(candidate);
            }
        }
        for edit in earlier.into_iter().filter(Candidate::is_edit) {
            let is_like = |old: &Candidate| {
                old.shares_start(&edit) && old.request.endpoint() == edit.request.endpoint()
            };
            self.edits.retain(|(_, old)| !is_like(old));
            self.edits.push((origin.clone(), Arc::new(edit)));
        }
        self.edits.drain(..self.edits.len().saturating_sub(WINDOW));
        jobs
    }

    /// Returns the names that the statements of a request most likely use.
    fn vocabulary(&self, request: &Captured) -> &Vocabulary {
        let own = self.vocabularies.get(&request.endpoint());
        own.unwrap_or(&self.last_vocabulary)
    }

    fn examine(&mut self, request: Arc<Captured>) -> Candidate {
        if let Ok(replay) = &request.replay {
            self.last_vocabulary = Arc::clone(&replay.state.vocabulary);
            let own = Arc::clone(&self.last_vocabulary);
            self.vocabularies.insert(request.endpoint(), own);
        }
        let known = self.vocabulary(&request);
        // A write that several pages make, such as the time of the last visit, is no reason for a pair.
        let is_bookkeeping =
            |shape: &Shape| self.page_writes.get(shape).is_some_and(|r| r.len() > 1);
        let usage = Usage::of(&request.statements, known, is_bookkeeping);
        let candidate = Candidate { request, usage };
        for shape in candidate
            .usage
            .writes
            .iter()
            .filter(|_| candidate.is_page())
        {
            let routes = self.page_writes.entry(shape.clone()).or_default();
            routes.insert(candidate.request.route.clone());
        }
        candidate
    }

    fn against_itself(&mut self, test: &Origin, candidate: &Candidate) -> Option<Job> {
        let Candidate { request, usage } = Some(candidate).filter(|c| c.writes())?;
        let Ok(replay) = &request.replay else {
            let key = (request.endpoint(), request.statements.clone());
            let first = || (test.clone(), Arc::clone(request));
            self.unrepeatable.entry(key).or_insert_with(first);
            return None;
        };
        let identity = identity(request, usage);
        let is_wanted = self.distinct.insert(identity.clone()) || self.options.is_thorough;
        self.report.alike += usize::from(!is_wanted);
        (is_wanted && self.owns(&identity)).then(|| Job {
            race: race(test, &[request], &identity),
            requests: vec![Arc::clone(request)],
            state: Arc::clone(&replay.state),
            known_turns: vec![candidate.first_turn(0)],
            is_tentative: false,
        })
    }

    /// Returns the races of an edit with those of earlier tests that have the same fixture, update the
    /// same table, and have another route. Many suites send only one request in each test.
    fn with_other_tests(&mut self, test: &Origin, second: &Candidate) -> Vec<Job> {
        let mut jobs = Vec::new();
        let (Ok(replay), true) = (&second.request.replay, second.is_edit()) else {
            return jobs;
        };
        let updated = self.updated.entry(second.request.endpoint()).or_default();
        updated.extend(second.usage.updated.iter().cloned());
        for (other, first) in &self.edits.clone() {
            let requests = [&first.request, &second.request];
            let routes = BTreeSet::from(requests.map(|request| request.endpoint()));
            let is_unrelated = first.usage.updated.is_disjoint(&second.usage.updated);
            if routes.len() < 2 || is_unrelated || !first.shares_start(second) {
                continue;
            }
            let writes = &first.usage.writes | &second.usage.writes;
            let identity = format!("{routes:?} {writes:?}");
            if self.admit(requests, &identity, 1) {
                let mut both = test.clone();
                both.name = format!("{} and {}", other.name, test.name);
                both.command
                    .extend(other.selector.iter().map(|s| format!(" {}", shell_word(s))));
                let second_turn = KnownTurn {
                    position: TurnPosition::First,
                    ..second.first_turn(1)
                };
                jobs.push(Job {
                    race: race(&both, &requests, &identity),
                    requests: requests.map(Arc::clone).to_vec(),
                    state: Arc::clone(&replay.state),
                    known_turns: vec![first.first_turn(0), second_turn],
                    is_tentative: true,
                });
            }
        }
        jobs
    }

    /// Returns the races of two requests, from the state before each. `has_gap` is whether a request
    /// between them may have affected the second one.
    fn pair(&mut self, test: &Origin, [first, second]: [&Candidate; 2], has_gap: bool) -> Vec<Job> {
        let (Ok(before_first), Ok(before_second)) = (&first.request.replay, &second.request.replay)
        else {
            return Vec::new();
        };
        let is_thorough = self.options.is_thorough;
        let conflicts = first.usage.conflicts(&second.usage);
        let describe = |Candidate { request, usage }: &Candidate| {
            let endpoint = request.endpoint();
            let is_refused = request.status >= 400;
            let written = &usage.written & &conflicts;
            format!("{endpoint} {is_refused} {written:?}")
        };
        let requests = [&first.request, &second.request];
        let has_one_route = requests[0].endpoint() == requests[1].endpoint();
        let limit = if has_one_route { PAIRS_OF_ONE_ROUTE } else { 1 };
        let has_succeeded = second.request.status < 400 && !second.usage.written.is_empty();
        let may_depend = has_succeeded && !has_one_route && !is_thorough;
        let next_turn = KnownTurn {
            // It may use a result of the first, such as the link in a mail, and cannot precede that.
            position: if may_depend {
                TurnPosition::AsListedOrFirst
            } else {
                TurnPosition::AsListed
            },
            writes: false,
            targets: Vec::new(),
            ..second.first_turn(1)
        };
        let mut starts = vec![(before_first, vec![first.first_turn(0), next_turn])];
        // From the later state, the first request has been done already.
        if !before_first.state.is_same(&before_second.state)
            && (first.overlaps(second) || is_thorough)
        {
            starts.push((before_second, vec![second.first_turn(1)]));
        }
        let mut jobs = Vec::new();
        for (replay, known_turns) in starts {
            let order = Vec::from_iter(known_turns.iter().map(|turn| turn.process));
            let identity = format!("{} {} {order:?}", describe(first), describe(second));
            if self.admit(requests, &identity, limit) {
                jobs.push(Job {
                    race: race(test, &requests, &identity),
                    requests: requests.map(Arc::clone).to_vec(),
                    state: Arc::clone(&replay.state),
                    is_tentative: known_turns.len() > 1 && (has_gap || may_depend),
                    known_turns,
                });
            }
        }
        jobs
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::capture::{Handler, PausedFork, Replay};
    use super::super::state::State;
    use super::*;
    use crate::Dialect;

    pub(crate) const BUY: &str = "UPDATE seat SET owner = 1";
    const LOOK: &str = "SELECT * FROM seat";

    /// Each request is a method, a route and a statement. It changes the rows if it writes.
    pub(crate) fn test(requests: &[(&str, &str, &str)]) -> Test {
        let mut rows = String::new();
        let captured = |&(method, route, sql): &(&str, &str, &str)| {
            let state = Arc::new(State {
                database: Dialect::Postgres,
                schema: "".into(),
                rows: rows.clone(),
                large: Vec::new(),
                read_at: std::time::SystemTime::now(),
                delay: Default::default(),
                fingerprint: xxh3_64(rows.as_bytes()),
                vocabulary: Arc::new(Vocabulary::of_tables(&["seat", "note"], &["owner"])),
            });
            rows += if sql == LOOK { "" } else { sql };
            let handler = Handler::Fork(PausedFork { socket: "".into() });
            Captured {
                was_denied: false,
                input: String::new(),
                method: method.to_owned(),
                path: route.to_owned(),
                route: route.to_owned(),
                status: 200,
                statements: vec![sql.to_owned()],
                environment: String::new(),
                replay: Ok(Replay { state, handler }),
            }
        };
        Test {
            origin: Origin::default(),
            requests: requests.iter().map(captured).collect(),
        }
    }

    fn plan(planner: &mut Planner<'_>, test: Test) -> Vec<String> {
        let describe = |job: Job| {
            let order = Vec::from_iter(job.known_turns.iter().map(|turn| turn.process));
            format!("{} {order:?}", job.race.routes.join(", "))
        };
        planner.plan(test).into_iter().map(describe).collect()
    }

    #[test]
    fn a_refused_request_is_paired_from_the_earlier_state() {
        let options = ScanOptions::default();
        let requests = [
            ("POST", "/buy", BUY),
            ("GET", "/seats", LOOK),
            ("POST", "/notes", "DELETE FROM note"),
            ("POST", "/buy", LOOK),
        ];
        let expected = [
            "POST /buy [0]",
            "POST /notes [0]",
            "POST /buy, POST /buy [0, 1]",
        ];
        assert_eq!(plan(&mut Planner::new(&options), test(&requests)), expected);
    }

    #[test]
    fn writers_are_paired_from_both_states_and_only_once() {
        let options = ScanOptions::default();
        let mut planner = Planner::new(&options);
        let requests = [("GET", "/a", BUY), ("POST", "/b", BUY)];
        let expected = [
            "GET /a [0]",
            "POST /b [0]",
            "GET /a, POST /b [0, 1]",
            "GET /a, POST /b [1]",
        ];
        assert_eq!(plan(&mut planner, test(&requests)), expected);
        assert_eq!(plan(&mut planner, test(&requests)), [""; 0]);
        let report = planner.report();
        assert_eq!((report.tests, report.writing, report.distinct), (2, 4, 2));
    }

    #[test]
    fn an_action_is_paired_with_a_write_that_it_reads_but_a_page_is_not() {
        let options = ScanOptions::default();
        let note = "INSERT INTO note SELECT * FROM seat";
        for (method, pairs) in [("POST", 1), ("GET", 0)] {
            let requests = [("POST", "/buy", BUY), (method, "/notes", note)];
            let planned = plan(&mut Planner::new(&options), test(&requests));
            assert_eq!(planned.len(), 2 + pairs, "{planned:?}");
        }
    }

    #[test]
    fn a_write_that_several_pages_make_pairs_nothing() {
        let options = ScanOptions::default();
        let mut planner = Planner::new(&options);
        let pages = [("GET", "/a", BUY), ("GET", "/b", BUY)];
        assert_eq!(
            plan(&mut planner, test(&pages)),
            ["GET /a [0]", "GET /b [0]"]
        );
        let requests = [("GET", "/a", BUY), ("POST", "/c", BUY)];
        assert_eq!(plan(&mut planner, test(&requests)), ["POST /c [0]"]);
    }

    #[test]
    fn a_request_like_an_earlier_one_is_counted_unless_the_scan_is_thorough() {
        for (is_thorough, expected) in [(false, (0, 1)), (true, (1, 0))] {
            let options = ScanOptions {
                is_thorough,
                ..ScanOptions::default()
            };
            let mut planner = Planner::new(&options);
            plan(&mut planner, test(&[("POST", "/buy", BUY)]));
            let again = plan(&mut planner, test(&[("POST", "/buy", BUY)]));
            assert_eq!((again.len(), planner.report().alike), expected);
        }
    }

    #[test]
    fn edits_of_different_tests_are_paired_once_if_they_start_from_the_same_rows() {
        let options = ScanOptions::default();
        let mut planner = Planner::new(&options);
        let mut plan = |requests: &[_]| plan(&mut planner, test(requests));
        plan(&[("POST", "/a", BUY)]);
        let expected = ["POST /b [0]", "POST /a, POST /b [0, 1]"];
        assert_eq!(plan(&[("POST", "/b", BUY)]), expected);
        assert_eq!(plan(&[("POST", "/a", BUY)]), [""; 0]);
        let after_a_change = [("POST", "/notes", "DELETE FROM note"), ("POST", "/c", BUY)];
        assert_eq!(plan(&after_a_change), ["POST /notes [0]", "POST /c [0]"]);
        let note = planner.report().notes.concat();
        assert!(
            note.contains("2 pairs") && note.contains("`POST /a` with `POST /c`"),
            "{note}"
        );
    }

    #[test]
    fn routes_whose_races_were_all_withdrawn_count_as_not_raced() {
        let options = ScanOptions::default();
        let mut planner = Planner::new(&options);
        let requests = [("POST", "/a", BUY), ("POST", "/b", BUY)];
        let jobs = planner.plan(test(&requests));
        let [.., earlier_start, later_start] = &jobs[..] else {
            panic!("too few races");
        };
        planner.withdraw(&earlier_start.race, "it got status 404".to_owned());
        assert_eq!(planner.report().notes, [""; 0]);
        // A pair like an earlier one is not raced, so it does not make up for that.
        assert!(planner.plan(test(&requests)).is_empty());
        planner.withdraw(&later_start.race, "it got status 409".to_owned());
        let expected = "Not raced: 1 pair of routes that could not be sent together, such as \
                        `POST /a` with `POST /b`: it got status 404";
        assert_eq!(planner.report().notes, [expected]);
    }

    #[test]
    fn requests_that_cannot_be_sent_again_are_told_apart_by_their_writes() {
        let options = ScanOptions::default();
        let mut planner = Planner::new(&options);
        let mut skipped = test(&[
            ("POST", "/graphql", BUY),
            ("POST", "/graphql", "UPDATE note SET owner = 1"),
            ("POST", "/graphql", "UPDATE note SET owner = 2"),
            ("POST", "/graphql", "UPDATE other SET owner = 1"),
        ]);
        for request in &mut skipped.requests {
            request.replay = Err("it hangs".to_owned().into());
        }
        planner.plan(skipped);
        let counts = |report: ScanReport| (report.races.len(), report.distinct);
        assert_eq!(counts(planner.report()), (3, 3));
        planner.plan(test(&[("POST", "/graphql", BUY)]));
        assert_eq!(counts(planner.report()), (2, 3));
    }

    #[test]
    fn an_action_that_never_succeeds_is_named_although_it_writes_nothing() {
        let options = ScanOptions::default();
        let mut planner = Planner::new(&options);
        let mut test = test(&[
            ("POST", "/login", BUY),
            ("POST", "/login", LOOK),
            ("POST", "/orders", LOOK),
            ("GET", "/missing", LOOK),
        ]);
        for request in &mut test.requests[1..] {
            request.status = 403;
        }
        planner.plan(test);
        assert_eq!(planner.report().failed_routes, ["POST /orders"]);
    }

    #[test]
    fn requests_at_different_mocked_times_are_not_paired() {
        let options = ScanOptions::default();
        let mut test = test(&[("POST", "/a", BUY), ("POST", "/b", BUY)]);
        test.requests[1].environment = "tomorrow".to_owned();
        let planned = plan(&mut Planner::new(&options), test);
        assert_eq!(planned, ["POST /a [0]", "POST /b [0]"]);
    }

    #[test]
    fn the_shards_divide_the_races() {
        let routes = ["/a", "/b", "/c", "/d"].map(|route| ("POST", route, BUY));
        let of_shard = |shard: Option<&str>| {
            let options = ScanOptions {
                shard: shard.map(|shard| shard.parse().unwrap()),
                ..ScanOptions::default()
            };
            plan(&mut Planner::new(&options), test(&routes))
        };
        let parts = [of_shard(Some("1/2")), of_shard(Some("2/2"))];
        let mut all = of_shard(None);
        assert!(parts.iter().all(|part| !part.is_empty()));
        let mut joined = parts.concat();
        joined.sort();
        all.sort();
        assert_eq!(joined, all);
    }

    #[test]
    fn a_pattern_may_omit_the_method() {
        let options = ScanOptions {
            ignored_routes: vec!["/admin/*".to_owned(), "DELETE *".to_owned()],
            ..ScanOptions::default()
        };
        let requests = [
            ("POST", "/admin/x", BUY),
            ("DELETE", "/a", BUY),
            ("POST", "/a", BUY),
        ];
        assert_eq!(
            plan(&mut Planner::new(&options), test(&requests)),
            ["POST /a [0]"]
        );
    }
}
