//! Decides which races to run for the requests of each recorded test.

mod pairs;
mod start;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_oracle::{KnownTurn, TurnPosition};
use rowlock_program::shell_word;
use rowlock_real::proxy::Swap;
use rowlock_reports::scan::{Basis, Opponent, Race, ScanReport};
use xxhash_rust::xxh3::xxh3_64;

use super::values::carried;
use crate::scan::options::{ScanOptions, hash};
use crate::scan::request::capture::{Captured, NoteId, Origin, Test};
use crate::scan::request::spec::{ProbeSpec, RaceSpec, Work};
use crate::scan::rows::shape::{Usage, Vocabulary, outline};
use crate::shard::Shard;
use pairs::Pairs;

/// The work for which a test has to send a request again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    Pair,
    /// The race against a copy, or the probe.
    Own,
}

/// Plans the races of one test after another. It remembers what it has planned, so that similar
/// races run only once.
#[derive(Debug)]
pub(crate) struct Planner<'a> {
    options: &'a ScanOptions,
    /// If this is set, a race is planned only if all of its routes occur in one of these races. It
    /// is used to repeat the races that had findings.
    only: Option<&'a [Race]>,
    /// The requests whose race against a copy of themselves has been planned. Their tests may run
    /// once more for the other races, and this race must not be planned again then.
    copied: BTreeSet<NoteId>,
    /// The [keys](Work::key) of the planned races against copies, and of the planned probes.
    planned: BTreeSet<u64>,
    /// The work that cannot run because a request lacks a usable fork, by its [key](Work::key), with
    /// its writing requests. A later test may still supply similar requests that have forks.
    missed: BTreeMap<u64, (Need, Vec<NoteId>)>,
    withdrawn: Vec<Withdrawn>,
    pub(crate) pairs: Pairs,
}

/// Work that was planned but could not run, without its forks.
#[derive(Debug)]
struct Withdrawn {
    /// The [key](Work::key) of the work.
    key: u64,
    race: Race,
    need: Need,
    requests: Vec<NoteId>,
}

/// A recorded request that may take part in races, with the analysis of what it reads and writes.
#[derive(Debug)]
struct Candidate {
    request: Arc<Captured>,
    usage: Usage,
}

impl Candidate {
    /// Returns whether the request writes and was selected for racing. Other requests take part
    /// only in races against a selected request.
    fn is_selected(&self) -> bool {
        self.request.role.rank.is_some() && self.request.writes(&self.usage)
    }

    /// Returns the status and the writes that this request had in its test. A race expects the same
    /// when the request runs first, from the rows of its test, as the process with the index
    /// `process`.
    fn first_turn(&self, process: usize) -> KnownTurn {
        let status = self.request.status;
        KnownTurn {
            process,
            status,
            position: TurnPosition::AsListed,
            // A request with an error status may have rolled back its writes.
            writes: status < 400 && !self.usage.written.is_empty(),
            targets: self.usage.targets.iter().cloned().collect(),
        }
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

/// Returns whether a pattern matches the route or the path of a request, with or without its
/// method.
fn is_named(patterns: &[String], request: &Captured) -> bool {
    let paths = [&request.route, &request.path];
    patterns.iter().any(|pattern| {
        let with_method = |path| matches(pattern, &format!("{} {path}", request.method));
        paths
            .iter()
            .any(|path| matches(pattern, path) || with_method(path))
    })
}

/// Returns whether the user has excluded a request from all races, by ignoring its route or by
/// selecting only other routes.
pub(crate) fn is_left_out(request: &Captured, options: &ScanOptions) -> bool {
    is_named(&options.excluded_routes, request)
        || !(options.only.is_empty() || is_named(&options.only, request))
}

/// Returns a key that is equal for similar requests, of which only one needs to race against
/// itself. It consists of the route, the writes, and the queries that lock rows or read a written
/// table. Other reads do not count, because a copy of the request cannot change what they return.
/// A request that has failed is never similar to one that has succeeded.
pub(crate) fn identity(request: &Captured, usage: &Usage) -> String {
    let Usage { writes, checks, .. } = usage;
    let failure = if request.has_failed() { " failed" } else { "" };
    format!("{} {writes:?} {checks:?}{failure}", request.endpoint()) + &request.role.variant
}

/// Returns whether a race belongs to this shard, which is decided by a hash of its `identity`.
/// Similar races have the same identity, and so run in the same shard. Without sharding, the result
/// is always true.
pub(crate) fn owns(shard: Option<Shard>, identity: &str) -> bool {
    let hash = xxh3_64(identity.as_bytes());
    shard.is_none_or(|shard| shard.owns(hash))
}

/// Returns whether this shard races a request against its copies. In the scan of a pull request, all
/// requests to one `endpoint` belong to the same shard, because no shard could otherwise tell that the
/// application has refused all of them.
pub(crate) fn owns_copies(options: &ScanOptions, endpoint: &str, identity: &str) -> bool {
    match options.since {
        Some(_) => owns(options.shard, endpoint),
        None => owns(options.shard, identity),
    }
}

fn race(test: &Origin, requests: &[&Arc<Captured>], opponent: Opponent, identity: &str) -> Race {
    let routes = Vec::from_iter(requests.iter().map(|request| request.endpoint()));
    let is_call = [0, requests.len() - 1].map(|at| requests[at].is_call());
    describe_race(test, routes, is_call, opponent, identity)
}

pub(crate) fn describe_race(
    test: &Origin,
    routes: Vec<String>,
    is_call: [bool; 2],
    opponent: Opponent,
    identity: &str,
) -> Race {
    let option = test.route_option;
    let only = |route: &String| format!(" {option} {}", shell_word(route));
    let only = BTreeSet::from_iter(routes.iter().map(only));
    Race {
        command: test.command.clone() + &String::from_iter(only),
        test: test.name.clone(),
        identity: xxh3_64(identity.as_bytes()),
        routes,
        basis: Basis {
            opponent,
            is_call,
            ..Basis::default()
        },
    }
}

impl<'a> Planner<'a> {
    pub(crate) fn new(options: &'a ScanOptions) -> Planner<'a> {
        Planner {
            options,
            only: None,
            copied: BTreeSet::new(),
            planned: BTreeSet::new(),
            missed: BTreeMap::new(),
            withdrawn: Vec::new(),
            pairs: Pairs::new(options),
        }
    }

    /// If `only` is set, restricts the planner to races between the same routes as one of those
    /// races.
    pub(crate) fn repeating(self, only: Option<&'a [Race]>) -> Planner<'a> {
        Planner { only, ..self }
    }

    /// Returns whether a race may be planned, given that `self.only` can restrict the scan to the
    /// routes of certain earlier races. With `is_probe`, returns instead whether the scan may
    /// search from this race for one just before a limit such as a quota, or against a copy with
    /// other values. The matching race in `self.only` must then be of one of those two types.
    fn admits(&self, race: &Race, is_probe: bool) -> bool {
        let is_repeated = |other: &Race| {
            let needs_probe = other.basis.limit.is_some() || other.basis.has_rival();
            race.routes.len() <= other.routes.len()
                && race.routes.iter().all(|route| other.routes.contains(route))
                && (needs_probe || !is_probe)
        };
        self.only.is_none_or(|only| only.iter().any(is_repeated))
    }

    /// Returns the planner's part of the report, which has the remarks on the pairs that were not
    /// raced. `unraced` has the pairs that were planned without knowing whether both requests can
    /// start from the same rows, and then had to be skipped, each with its reason.
    pub(crate) fn report(&self, unraced: &[(Race, String)]) -> ScanReport {
        ScanReport {
            is_shard: self.options.shard.is_some(),
            unraced_pairs: self.pairs.count_unraced(unraced),
            notes: self.pairs.notes(unraced),
            ..ScanReport::default()
        }
    }

    /// Returns the races and probes for the requests of a test, apart from those that are similar to
    /// earlier ones. `latest` has the table and column names for a request without its own.
    pub(crate) fn add(&mut self, test: Test, latest: &Vocabulary) -> Vec<Work> {
        let mut work = Vec::new();
        if test
            .requests
            .iter()
            .all(|request| request.role.rank.is_none())
        {
            return work;
        }
        let mut values = Vec::new();
        for request in test.requests.into_iter().map(Arc::new) {
            let carried = carried(&request.input, &request.route).into_iter();
            values.extend(carried.filter(|value| !request.choices.contains(value)));
            if is_left_out(&request, self.options) || request.obstacle().is_some() {
                continue;
            }
            let known = request.vocabulary().unwrap_or(latest);
            let candidate = Candidate {
                request: Arc::clone(&request),
                usage: Usage::of(&request.statements, known),
            };
            if candidate.is_selected() {
                work.extend(self.against_itself(&test.origin, &candidate, &values, known));
            }
            for (key, requests) in self.pairs.missed(&candidate) {
                self.missed.entry(key).or_insert((Need::Pair, requests));
            }
            work.extend(
                self.pairs
                    .add(&test.origin, candidate)
                    .into_iter()
                    .map(Work::Race),
            );
        }
        self.pairs.end_test();
        work.retain(|work| self.admits(&work.spec().race, matches!(work, Work::Probe(_))));
        for planned in &work {
            self.missed.remove(&planned.key());
        }
        work
    }

    /// Returns the race of a request against a copy of itself, and its probe, unless a similar
    /// request has had them. `values` are the values that the requests of the test have sent so far,
    /// some of which the probe may replace.
    fn against_itself(
        &mut self,
        test: &Origin,
        candidate: &Candidate,
        values: &[String],
        known: &Vocabulary,
    ) -> Vec<Work> {
        let Candidate { request, usage } = candidate;
        let mut work = Vec::new();
        let identity = identity(request, usage);
        if !owns_copies(self.options, &request.endpoint(), &identity) {
            return work;
        }
        let race = race(test, &[request], Opponent::Copy, &identity);
        // Often only one of the later tests configures a limit, and its request differs from the
        // earlier ones only in a read or a setting. So these details count for a probe, although
        // they are not part of the identity.
        let outline = outline(request.statements.iter().map(String::as_str), known);
        let key = hash(&(&identity, outline, &request.environment));
        let probe_key = (!usage.written.is_empty()).then_some(key);
        let Ok(replay) = &request.replay else {
            for key in probe_key.into_iter().chain([race.identity]) {
                if !self.planned.contains(&key) {
                    self.missed
                        .entry(key)
                        .or_insert((Need::Own, Vec::from_iter(request.role.note)));
                }
            }
            return work;
        };
        let was_raced = request
            .role
            .note
            .is_some_and(|id| self.copied.contains(&id));
        let needs_own_race = (self.options.is_thorough || request.role.is_substitute) && !was_raced;
        let mut is_new = |key| self.planned.insert(key) || needs_own_race;
        let spec = RaceSpec {
            race,
            requests: vec![Arc::clone(request)],
            state: Arc::clone(&replay.state),
            known_turns: vec![candidate.first_turn(0)],
            later_rows: None,
            is_tentative: false,
            swap: Swap::default(),
        };
        if is_new(spec.race.identity) {
            self.copied.extend(request.role.note);
            work.push(Work::Race(spec.clone()));
        }
        if probe_key.is_some_and(is_new) {
            let is_raced = was_raced || !work.is_empty();
            work.push(Work::Probe(ProbeSpec {
                spec,
                key,
                is_raced,
                values: values.to_vec(),
            }));
        }
        work
    }

    /// Takes back work that cannot run from its present forks, so that it is planned anew
    /// when its tests run again. It counts as planned until then, so that the later tests with
    /// similar work do not have to run again too.
    pub(crate) fn withdraw(&mut self, work: Work) {
        let spec = work.spec();
        self.withdrawn.push(Withdrawn {
            key: work.key(),
            race: spec.race.clone(),
            need: if spec.is_pair() {
                Need::Pair
            } else {
                Need::Own
            },
            requests: spec.notes(),
        });
    }

    /// Returns the requests whose tests must run again, because some work lacks a usable fork.
    pub(crate) fn take_missed(&mut self) -> Vec<(NoteId, Need)> {
        let mut missed = Vec::from_iter(std::mem::take(&mut self.missed).into_values());
        for work in std::mem::take(&mut self.withdrawn) {
            self.planned.remove(&work.key);
            match work.need {
                Need::Pair => self.pairs.withdraw(&work.race),
                Need::Own => self.copied.retain(|id| !work.requests.contains(id)),
            }
            missed.push((work.need, work.requests));
        }
        missed
            .into_iter()
            .flat_map(|(need, requests)| requests.into_iter().map(move |id| (id, need)))
            .collect()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::scan::request::capture::{Handler, Impact, NoReplay, Rank, Replay, Role};
    use crate::scan::rows::state::tests::state;

    pub(crate) const BUY: &str = "UPDATE seat SET owner = 1";
    const LOOK: &str = "SELECT * FROM seat";

    /// Returns a test with these requests, each given as a method, a route and its SQL. Every
    /// request except one that sends `LOOK` changes the rows from which the next one starts.
    pub(crate) fn test(requests: &[(&str, &str, &str)]) -> Test {
        let mut rows = String::new();
        let captured = |&(method, route, sql): &(&str, &str, &str)| {
            let state = state(&rows);
            if sql != LOOK {
                rows += "INSERT INTO note (owner) VALUES (1);\n";
            }
            let handler = Handler::Fork(Arc::default());
            Captured {
                outside_transaction: Vec::new(),
                was_denied: false,
                caller: Default::default(),
                locks: Default::default(),
                redis_lock: None,
                choices: BTreeSet::new(),
                input: String::new(),
                headers: 0,
                method: method.to_owned(),
                path: route.to_owned(),
                route: route.to_owned(),
                status: 200,
                statements: vec![sql.to_owned()],
                environment: String::new(),
                clock_and_caches: String::new(),
                functions: BTreeSet::new(),
                role: Role {
                    rank: Some(Rank::default()),
                    ..Role::default()
                },
                replay: Ok(Replay { state, handler }),
            }
        };
        Test {
            origin: Origin::default(),
            position: 0,
            has_passed: true,
            has_failed: false,
            total: 1,
            shared_file: None,
            waits: false,
            requests: requests.iter().map(captured).collect(),
        }
    }

    impl Planner<'_> {
        pub(crate) fn plan(&mut self, test: Test) -> Vec<RaceSpec> {
            let work = self.add(test, &state("").vocabulary);
            let races = work.iter().filter(|work| matches!(work, Work::Race(_)));
            races.map(|work| work.spec().clone()).collect()
        }
    }

    fn plan(planner: &mut Planner<'_>, test: Test) -> Vec<String> {
        let describe = |spec: RaceSpec| {
            let order = Vec::from_iter(spec.known_turns.iter().map(|turn| turn.process));
            format!("{} {order:?}", spec.race.routes.join(", "))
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
    fn a_page_is_not_paired_for_a_timestamp_that_both_requests_set() {
        let options = ScanOptions::default();
        let visit = "UPDATE seat SET seen = now()";
        let both = format!("{visit}; {BUY}");
        for (page, action, is_paired) in [
            (visit, &*both, false),
            (visit, BUY, true),
            (&both, &both, true),
        ] {
            let requests = [("GET", "/a", page), ("POST", "/b", action)];
            let planned = plan(&mut Planner::new(&options), test(&requests));
            assert_eq!(planned.len() > 2, is_paired, "{page} with {action}");
        }
    }

    #[test]
    fn a_common_timestamp_or_log_pairs_two_routes_only_in_a_thorough_scan() {
        let visit = "UPDATE seat SET seen = now()";
        let log = "INSERT INTO note VALUES (1)";
        for (sql, route, is_thorough, is_paired) in [
            (visit, "/b", false, false),
            (visit, "/a", false, true),
            (visit, "/b", true, true),
            (log, "/b", false, false),
            (log, "/b", true, true),
        ] {
            let options = ScanOptions {
                is_thorough,
                ..ScanOptions::default()
            };
            let requests = [("POST", "/a", sql), ("POST", route, sql)];
            let specs = Planner::new(&options).plan(test(&requests));
            let has_pair = specs.iter().any(|spec| spec.requests.len() == 2);
            assert_eq!(has_pair, is_paired, "{sql} {route} {is_thorough}");
        }
    }

    #[test]
    fn a_request_like_an_earlier_one_is_left_out_unless_the_scan_is_thorough() {
        for (is_thorough, expected) in [(false, 0), (true, 1)] {
            let options = ScanOptions {
                is_thorough,
                ..ScanOptions::default()
            };
            let mut planner = Planner::new(&options);
            plan(&mut planner, test(&[("POST", "/buy", BUY)]));
            let again = plan(&mut planner, test(&[("POST", "/buy", BUY)]));
            assert_eq!(again.len(), expected);
        }
    }

    #[test]
    fn a_refused_request_does_not_stand_for_one_that_succeeds() {
        let options = ScanOptions::default();
        let mut planner = Planner::new(&options);
        let copies = [409, 400, 200, 201].map(|status| {
            let mut test = test(&[("POST", "/buy", BUY)]);
            test.requests[0].status = status;
            planner.plan(test).len()
        });
        assert_eq!(copies, [1, 0, 1, 0]);
    }

    #[test]
    fn a_substitute_gets_its_own_race_its_probe_and_its_pairs_once() {
        let options = ScanOptions::default();
        let mut planner = Planner::new(&options);
        planner.plan(test(&[("POST", "/a", BUY)]));
        let mut similar = test(&[("POST", "/buy", BUY)]);
        planner.plan(similar.clone());
        similar.requests[0].role.note = Some((2, 0));
        let planned = [false, true, true].map(|is_substitute| {
            similar.requests[0].role.is_substitute = is_substitute;
            planner.add(similar.clone(), &state("").vocabulary).len()
        });
        assert_eq!(planned, [0, 3, 0]);
    }

    #[test]
    fn requests_of_different_tests_are_paired_once_if_they_start_from_the_same_rows() {
        let options = ScanOptions::default();
        let mut planner = Planner::new(&options);
        let mut plan = |requests: &[_]| plan(&mut planner, test(requests));
        plan(&[("POST", "/a", BUY)]);
        let expected = ["POST /b [0]", "POST /a, POST /b [0, 1]"];
        assert_eq!(plan(&[("POST", "/b", BUY)]), expected);
        assert_eq!(plan(&[("POST", "/a", BUY)]), [""; 0]);
        let reads_notes = format!("SELECT * FROM note; {BUY}");
        let after_a_change = [
            ("POST", "/notes", "DELETE FROM note"),
            ("POST", "/c", &reads_notes),
        ];
        let within_test = [
            "POST /notes [0]",
            "POST /c [0]",
            "POST /notes, POST /c [0, 1]",
        ];
        assert_eq!(plan(&after_a_change), within_test);
        assert_eq!(planner.report(&[]).unraced_pairs, 2);
        let note = planner.report(&[]).notes.concat();
        assert!(
            note.contains("2 pairs") && note.contains("`POST /a` with `POST /c`"),
            "{note}"
        );
    }

    #[test]
    fn requests_of_different_tests_are_paired_if_one_inserts_what_the_other_reads() {
        let options = ScanOptions::default();
        let mut planner = Planner::new(&options);
        let ship = "SELECT * FROM note; INSERT INTO seat VALUES (1)";
        let refund = "SELECT * FROM seat; INSERT INTO note VALUES (1)";
        planner.plan(test(&[("POST", "/ship", ship)]));
        // Many tests that send another request, each from different rows, must not evict
        // `POST /ship` from the requests that are kept for pairing.
        for number in 0..100 {
            let mut other = test(&[("POST", "/buy", BUY)]);
            let rows = format!("INSERT INTO seat (owner) VALUES ({number});");
            other.requests[0].replay.as_mut().unwrap().state = state(&rows);
            planner.plan(other);
        }
        let specs = planner.plan(test(&[("POST", "/refund", refund)]));
        let race = &specs.last().unwrap().race;
        assert_eq!(race.routes, ["POST /ship", "POST /refund"]);
        assert_eq!(race.basis.opponent, Opponent::OtherTest);
        let notes = planner.report(&[]).notes.concat();
        assert!(notes.contains("later tests: 96 requests,"), "{notes}");
    }

    #[test]
    fn a_pair_with_generated_values_is_raced_once_and_does_not_replace_one_with_equal_rows() {
        let options = ScanOptions::default();
        let mut planner = Planner::new(&options);
        let mut swaps_of_pairs = |route, number: u8| {
            let key = format!("3f2b8c1e-9a4d-4e7f-b1c2-{number:012}");
            let mut test = test(&[("POST", route, BUY)]);
            let rows = format!("INSERT INTO seat (owner) VALUES ('{key}');");
            test.requests[0].replay.as_mut().unwrap().state = state(&rows);
            test.requests[0].input = key;
            let pairs = planner.plan(test).into_iter().filter(RaceSpec::is_pair);
            Vec::from_iter(pairs.map(|spec| spec.swaps_generated_values()))
        };
        swaps_of_pairs("/a", 1);
        assert!(swaps_of_pairs("/a", 2).is_empty());
        assert_eq!(swaps_of_pairs("/b", 3), [true]);
        assert!(swaps_of_pairs("/b", 4).is_empty());
        assert_eq!(swaps_of_pairs("/b", 2), [false]);
    }

    #[test]
    fn requests_of_two_users_in_different_tests_are_paired_once() {
        let options = ScanOptions::default();
        let mut planner = Planner::new(&options);
        let mut buy = |headers| {
            let mut test = test(&[("POST", "/buy", BUY)]);
            test.requests[0].headers = headers;
            plan(&mut planner, test)
        };
        buy(1);
        assert_eq!(buy(1), [""; 0]);
        assert_eq!(buy(2), ["POST /buy, POST /buy [0, 1]"]);
        assert_eq!(buy(3), [""; 0]);
    }

    #[test]
    fn other_tests_do_not_change_which_pairs_are_raced() {
        let options = ScanOptions::default();
        let routes = ["/a", "/b", "/c", "/d", "/e"];
        for unrelated in [0, 1, 20] {
            let mut planner = Planner::new(&options);
            let mut pairs = 0;
            for route in routes {
                pairs += planner.plan(test(&[("POST", route, BUY)])).len() - 1;
                for number in 0..unrelated {
                    let route = format!("{route}/{number}");
                    let log = test(&[("POST", &route, "INSERT INTO note VALUES (1)")]);
                    assert_eq!(planner.plan(log).len(), 1);
                }
            }
            assert_eq!(pairs, 10);
        }
    }

    #[test]
    fn pages_that_make_the_same_write_do_not_keep_two_actions_apart() {
        let options = ScanOptions::default();
        let mut planner = Planner::new(&options);
        let pages = [("GET", "/a", BUY), ("GET", "/b", BUY)];
        assert_eq!(
            plan(&mut planner, test(&pages)),
            ["GET /a [0]", "GET /b [0]"]
        );
        let actions = [("POST", "/c", BUY), ("POST", "/d", BUY)];
        assert!(plan(&mut planner, test(&actions)).contains(&"POST /c, POST /d [0, 1]".to_owned()));
    }

    #[test]
    fn the_report_says_if_there_are_too_many_requests_to_keep() {
        let options = ScanOptions::default();
        for (method, noun) in [("POST", "request"), ("call", "direct call")] {
            let mut planner = Planner::new(&options);
            let races = planner.plan(test(&[(method, "/a", BUY)]));
            assert!(!planner.pairs.release_fork(), "a race still needs the fork");
            drop(races);
            assert!(planner.pairs.release_fork());
            let notes = planner.report(&[]).notes.concat();
            assert!(
                notes.contains(&format!("later tests: 1 {noun},")),
                "{notes}"
            );
        }
    }

    #[test]
    fn a_request_is_new_if_it_reads_what_it_writes_in_another_way() {
        let options = ScanOptions::default();
        let mut planner = Planner::new(&options);
        let reads = [
            ("SELECT 1", 1),
            ("SELECT * FROM note", 1),
            ("SELECT * FROM seat", 2),
            ("SELECT owner FROM seat WHERE owner = 1", 3),
            ("SELECT * FROM seat WHERE owner = 2", 3),
            ("SELECT * FROM seat WHERE owner = 2 FOR UPDATE", 4),
        ];
        let mut copies = 0;
        for (read, distinct) in reads {
            let races = planner.plan(test(&[("POST", "/buy", &format!("{read}; {BUY}"))]));
            copies += races.iter().filter(|spec| !spec.is_pair()).count();
            assert_eq!(copies, distinct, "{read}");
        }
    }

    #[test]
    fn routes_whose_races_were_all_skipped_count_as_not_raced() {
        let options = ScanOptions::default();
        let mut planner = Planner::new(&options);
        let requests = [("POST", "/a", BUY), ("POST", "/b", BUY)];
        let specs = planner.plan(test(&requests));
        let [.., earlier_start, later_start] = &specs[..] else {
            panic!("too few races");
        };
        let mut unraced = vec![(earlier_start.race.clone(), "it got status 404".to_owned())];
        assert_eq!(planner.report(&unraced).notes, [""; 0]);
        assert_eq!(planner.report(&unraced).unraced_pairs, 0);
        // The same pair in a later test is not planned again, so it cannot replace the skipped
        // races.
        assert!(planner.plan(test(&requests)).is_empty());
        unraced.push((later_start.race.clone(), "it got status 409".to_owned()));
        let expected = "Not raced: 1 pair of routes that could not be sent together, such as \
                        `POST /a` with `POST /b`: it got status 404";
        assert_eq!(planner.report(&unraced).notes, [expected]);
        assert_eq!(planner.report(&unraced).unraced_pairs, 1);
    }

    #[test]
    fn a_missing_fork_needs_its_test_again_unless_another_test_supplies_one() {
        let options = ScanOptions::default();
        let mut complete = test(&[("POST", "/a", BUY), ("POST", "/b", BUY)]);
        complete.requests[0].role.rank = None;
        complete.requests[1].role.note = Some((0, 1));
        // The first request is only a partner in a pair.
        for at in [0, 1] {
            let mut lacking = complete.clone();
            lacking.requests[at].replay = Err(NoReplay::NoFork);
            for (tests, is_missed) in [
                ([&lacking, &lacking], true),
                ([&lacking, &complete], false),
                ([&complete, &lacking], false),
            ] {
                let mut planner = Planner::new(&options);
                for test in tests {
                    planner.plan(test.clone());
                }
                assert_eq!(
                    planner
                        .take_missed()
                        .contains(&((0, 1), [Need::Pair, Need::Own][at])),
                    is_missed
                );
            }
        }
    }

    #[test]
    fn only_withdrawn_work_is_planned_again() {
        let options = ScanOptions::default();
        let mut planner = Planner::new(&options);
        let test = test(&[("POST", "/a", BUY), ("POST", "/b", BUY)]);
        let known = &state("").vocabulary;
        for work in planner.add(test.clone(), known) {
            let key = work.key();
            planner.withdraw(work);
            planner.take_missed();
            planner.pairs.forget_tests(&[""].into());
            let again = planner.add(test.clone(), known);
            assert_eq!(Vec::from_iter(again.iter().map(Work::key)), [key]);
        }
    }

    #[test]
    fn requests_at_different_mocked_times_are_not_paired() {
        let options = ScanOptions::default();
        let mut test = test(&[("POST", "/a", BUY), ("POST", "/b", BUY)]);
        test.requests[1].clock_and_caches = "tomorrow".to_owned();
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
    fn one_shard_has_all_requests_to_a_route_of_a_pull_request() {
        let counts = ["1/2", "2/2"].map(|shard| {
            let options = ScanOptions {
                shard: Some(shard.parse().unwrap()),
                since: Some("main".to_owned()),
                ..ScanOptions::default()
            };
            let identities = (0..16).map(|at| format!("POST /pay {at}"));
            let own = identities.filter(|identity| owns_copies(&options, "POST /pay", identity));
            own.count()
        });
        assert!(matches!(counts, [16, 0] | [0, 16]), "{counts:?}");
    }

    #[test]
    fn a_pattern_may_omit_the_method() {
        let options = ScanOptions {
            excluded_routes: vec!["/admin/*".to_owned(), "DELETE *".to_owned()],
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

    #[test]
    fn a_changed_helper_has_a_bounded_number_of_pairs_without_a_changed_route() {
        let options = ScanOptions::default();
        let mut planner = Planner::new(&options);
        let mut pairs_of = |route: &str, impact| {
            let mut test = test(&[("POST", route, BUY)]);
            test.requests[0].role.impact = Some(impact);
            planner.plan(test).len() - 1
        };
        let indirect = (0..20).map(|at| pairs_of(&format!("/{at}"), Impact::SharesFunction));
        assert_eq!(indirect.sum::<usize>(), pairs::INDIRECT_MAX);
        assert_eq!(pairs_of("/changed", Impact::ChangedRoute), 20);
        assert_eq!(
            planner.report(&[]).unraced_pairs,
            20 * 19 / 2 - pairs::INDIRECT_MAX
        );
    }

    #[test]
    fn an_unrelated_setting_or_row_neither_prevents_a_pair_nor_replaces_one_of_equal_tests() {
        let options = ScanOptions::default();
        for (environment, rows) in [
            ("a setting", ""),
            ("", "INSERT INTO note (owner) VALUES (1);"),
        ] {
            let mut planner = Planner::new(&options);
            planner.plan(test(&[("POST", "/a", BUY)]));
            let equal = test(&[("POST", "/b", BUY)]);
            let mut other = equal.clone();
            other.requests[0].environment = environment.to_owned();
            other.requests[0].replay.as_mut().unwrap().state = state(rows);
            let has_pair = |test| planner.plan(test).iter().any(RaceSpec::is_pair);
            assert_eq!(
                [other.clone(), other, equal].map(has_pair),
                [true, false, true]
            );
        }
    }

    #[test]
    fn a_pair_may_get_the_rows_that_its_test_adds_but_not_those_of_a_request() {
        let options = ScanOptions::default();
        for (between, expected) in [("SELECT 1", 1), ("INSERT INTO note VALUES (1)", 0)] {
            let test = test(&[
                ("POST", "/a", BUY),
                ("POST", "/b", between),
                ("POST", "/a", BUY),
            ]);
            let specs = Planner::new(&options).plan(test).into_iter();
            assert_eq!(specs.filter_map(|spec| spec.later_rows).count(), expected);
        }
    }

    #[test]
    fn each_withdrawn_pair_of_one_route_asks_for_its_own_test() {
        let options = ScanOptions::default();
        let mut planner = Planner::new(&options);
        let mut specs = Vec::new();
        for at in [0, 1] {
            let mut test = test(&[("POST", "/transfer", BUY); 2]);
            test.requests[0].role.note = Some((at, 0));
            specs.extend(planner.plan(test));
        }
        for pair in specs.into_iter().filter(RaceSpec::is_pair) {
            planner.withdraw(Work::Race(pair));
        }
        let missed = planner.take_missed().into_iter();
        assert_eq!(
            BTreeSet::from_iter(missed.map(|((test, _), _)| test)),
            [0, 1].into()
        );
    }

    #[test]
    fn a_second_run_gets_exactly_the_work_that_the_first_has_deferred() {
        let known = &state("").vocabulary;
        for is_thorough in [false, true] {
            let options = ScanOptions {
                is_thorough,
                ..ScanOptions::default()
            };
            // Each route has two tests, and there are more than `INDIRECT_MAX` pairs.
            let add = |planner: &mut Planner<'_>, at: usize| {
                let mut test = test(&[("POST", &format!("/{}", at / 2), BUY)]);
                test.requests[0].role.note = Some((at, 0));
                test.requests[0].role.impact = Some(Impact::SharesFunction);
                planner.add(test, known)
            };
            let mut planner = Planner::new(&options);
            let mut deferred = Vec::new();
            for at in 0..24 {
                for work in add(&mut planner, at) {
                    deferred.push(work.key());
                    planner.withdraw(work);
                }
            }
            let due = BTreeSet::from_iter(planner.take_missed().into_iter().map(|(id, _)| id.0));
            planner.pairs.forget_tests(&[""].into());
            let again = due.into_iter().flat_map(|at| add(&mut planner, at));
            assert_eq!(Vec::from_iter(again.map(|work| work.key())), deferred);
        }
    }

    #[test]
    fn the_report_counts_a_request_until_it_gets_a_fork() {
        let options = ScanOptions::default();
        let mut planner = Planner::new(&options);
        let mut complete = test(&[("POST", "/a", BUY)]);
        complete.requests[0].role.note = Some((0, 0));
        let mut lacking = complete.clone();
        lacking.requests[0].replay = Err(NoReplay::NoFork);
        for (test, notes) in [(lacking, 1), (complete, 0)] {
            planner.plan(test);
            assert_eq!(planner.report(&[]).notes.len(), notes);
        }
    }
}
