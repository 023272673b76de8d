//! Tests the decisions of the queue. The tests pass in the time themselves, so they never sleep.

use rowlock_model::DatabaseName;
use rowlock_model::finding::{Finding, FindingKind};
use rowlock_real::search::{RacedRequest, RecordedRequest};
use rowlock_reports::check::CaseReport;
use rowlock_reports::scan::Occurrence;
use rowlock_reports::site::Site;
use rowlock_scenarios::scenario::default_isolation;

use super::*;
use crate::input::default_versions;
use crate::run::Case;
use crate::run::suite::SelectedCase;
use crate::scan::plan::planner::Planner;
use crate::scan::plan::planner::tests::{BUY, test};
use crate::scan::request::capture::{Handler, Impact};

const MINUTE: Duration = Duration::from_secs(60);
const BUDGET: Option<Duration> = Some(Duration::from_secs(8 * 60));

/// Returns a race whose type follows from `name`. It is between two requests if the name starts
/// with `pair`, at a limit if it starts with `limit`, and otherwise of a request against its copy.
/// If the name ends with `command`, a server command handles the request instead of a paused test
/// process. If it ends with `changed`, the request goes to a changed route of a pull request.
pub(crate) fn spec(name: &str) -> RaceSpec {
    let mut test = test(&[("POST", name, BUY)]);
    test.requests[0].role.impact = name.ends_with("changed").then_some(Impact::ChangedRoute);
    if name.ends_with("command") {
        let request = RecordedRequest {
            number: 0,
            request: rowlock_model::http::Request {
                title: name.into(),
                method: "POST".to_owned(),
                path: "/".to_owned(),
                headers: Vec::new(),
                body: String::new(),
            },
            rows: "".into(),
            lazy_tables: Vec::new(),
            issued: Vec::new(),
        };
        let recording = RacedRequest {
            recorded: request.into(),
            status: 200,
            statements: Vec::new(),
            logins: Vec::new(),
        };
        test.requests[0].replay.as_mut().unwrap().handler = Handler::Command([].into(), recording);
    }
    let mut spec = Planner::new(&ScanOptions::default()).plan(test).remove(0);
    if name.starts_with("pair") {
        spec.requests.extend_from_within(..);
    }
    spec.race.basis.limit = name.starts_with("limit").then_some(4);
    spec
}

/// Returns a probe if the name starts with `probe`, and otherwise a [race](spec).
pub(crate) fn work(name: &str) -> Work {
    let spec = spec(name);
    if !name.starts_with("probe") {
        return Work::Race(spec);
    }
    Work::Probe(ProbeSpec {
        spec,
        key: 0,
        is_raced: true,
        values: Vec::new(),
    })
}

/// Returns an occurrence that the baseline does not accept.
pub(crate) fn occurrence(kind: FindingKind) -> Occurrence {
    let spec = spec("command");
    let database = spec.state.database;
    let version = default_versions()
        .unwrap()
        .resolve(DatabaseName::Product(database));
    let scenario = spec.scenario(Case::new(version, default_isolation(database)), "");
    let case = SelectedCase::new(&scenario, &scenario.cases[0]).named;
    Occurrence {
        finding: Finding::of(kind),
        blame: Vec::new(),
        site: Site::new(kind, &[], &Default::default()),
        checker: None,
        check_sql: None,
        absent_lock: None,
        is_checked_table_wrong: false,
        message: String::new(),
        detail: String::new(),
        answers: Vec::new(),
        report: Some(CaseReport::new(case)),
    }
}

pub(crate) fn report(coverage: Coverage) -> RaceReport {
    RaceReport {
        coverage,
        ..spec("a").skipped(Reason::Interrupted)
    }
}

fn unfinished() -> RaceReport {
    report(Coverage::CutShort(Reason::Unfinished(String::new())))
}

fn name(work: &Work) -> String {
    work.spec().requests[0].route.clone()
}

fn add(queue: &mut Queue, names: &str, waits: bool) -> Range<Position> {
    let work = Vec::from_iter(names.split_whitespace().map(work));
    let forks = work
        .iter()
        .filter_map(|work| work.spec().requests[0].fork());
    let forks = forks.map(Arc::downgrade).collect();
    queue.add(work, forks, waits)
}

/// Returns a queue with this work, after the last test.
fn queue(budget: Option<Duration>, names: &str) -> Queue {
    let mut queue = Queue {
        budget,
        is_draining: true,
        ..Queue::default()
    };
    add(&mut queue, names, false);
    queue
}

/// Returns a queue with this work, after the first of four tests.
fn early_queue(budget: Option<Duration>, names: &str) -> Queue {
    Queue {
        is_draining: false,
        tests_done: 1,
        tests_left: 3,
        ..queue(budget, names)
    }
}

fn cancelled(queue: &Queue) -> Vec<String> {
    Vec::from_iter(queue.cancelled.iter().map(|entry| name(&entry.1)))
}

/// Simulates all work in the queue, and returns the names in the order of execution, with `?` after
/// a brief search. Each probe adds two races. The last part of a race's name, such as `done` or
/// `racy`, selects its result. By default, it is cut short.
fn order(mut queue: Queue) -> String {
    let now = Instant::now();
    let mut names = Vec::new();
    while let Some((work, assignment)) = queue.start(now) {
        assert!(names.len() < 50, "{names:?}");
        let name = name(&work);
        let Work::Race(race) = work else {
            queue.end_probe(assignment, vec![spec("limit-done"), spec("done")], now);
            names.push(name);
            continue;
        };
        let mut report = unfinished();
        match name.rsplit('-').next().unwrap() {
            "done" => report.coverage = Coverage::Complete,
            "skipped" => report.coverage = Coverage::Skipped(Reason::OutOfTime),
            "slow" => report.coverage = Coverage::CutShort(Reason::OutOfTime),
            "racy" => report.occurrences.push(occurrence(FindingKind::Lost)),
            "accepted" => report.occurrences.push(Occurrence {
                report: None,
                ..occurrence(FindingKind::Lost)
            }),
            _ => {}
        }
        queue.end_race(assignment, race, &report, now);
        names.push(name + if assignment.is_brief { "?" } else { "" });
    }
    let progress = queue.progress(1, now);
    assert_eq!(progress.done, progress.planned);
    names.join(" ")
}

#[test]
fn without_brief_searches_each_race_runs_once() {
    assert_eq!(
        order(queue(None, "limit pair slow probe racy")),
        "slow racy pair limit probe limit-done done"
    );
}

#[test]
fn the_requests_of_one_test_race_in_the_order_of_their_ranks() {
    let ranked = [("a", usize::MAX), ("b", 1), ("c", 0)].map(|(name, rank)| {
        let mut spec = spec(name);
        std::sync::Arc::make_mut(&mut spec.requests[0]).role.rank = Some(Rank {
            number: rank,
            ..Rank::default()
        });
        Work::Race(spec)
    });
    let mut queue = queue(None, "pair");
    queue.add(ranked.into(), Vec::new(), false);
    assert_eq!(order(queue), "c b a pair");
}

#[test]
fn with_a_budget_the_most_useful_work_runs_first() {
    for (planned, expected) in [
        ("limit pair1 a pair2 b", "a? b? a b pair1 pair2 limit"),
        ("done skipped", "done? skipped?"),
        ("slow a racy", "slow? a? racy? slow? racy a slow"),
        (
            "a-slow b-slow done",
            "a-slow? b-slow? done? a-slow? b-slow? a-slow b-slow",
        ),
        (
            "a-racy b-racy accepted",
            "a-racy? b-racy? accepted? b-racy a-racy accepted",
        ),
        (
            "probe1 probe2 limit a",
            "a? a limit probe1 limit-done done probe2 limit-done done",
        ),
    ] {
        assert_eq!(order(queue(BUDGET, planned)), expected);
    }
}

#[test]
fn a_changed_route_is_raced_and_probed_first_and_with_the_whole_budget() {
    let planned = |names| queue(BUDGET, names);
    assert_eq!(
        order(planned("pair-changed a changed probe-changed")),
        "changed probe-changed limit-done done a? a pair-changed"
    );
    let now = Instant::now();
    let deadline = planned("probe-changed").start(now).unwrap().1.deadline;
    assert_eq!(deadline.map(|end| end - now), BUDGET);
}

#[test]
fn too_many_forks_make_the_best_races_run_until_one_is_free() {
    let now = Instant::now();
    let mut queue = early_queue(None, &"pair ".repeat(FORKS_MAX));
    assert!(queue.start(now).is_none());
    let added = add(&mut queue, "a", false);
    let (work, assignment) = queue.start(now).unwrap();
    assert!(name(&work) == "a" && queue.blocks_test(&added, now));
    drop(work);
    queue.end(assignment, now);
    assert!(!queue.blocks_test(&added, now) && queue.start(now).is_none());
}

#[test]
fn beyond_the_share_of_the_finished_tests_the_least_useful_work_is_dropped() {
    let now = Instant::now();
    let mut queue = early_queue(BUDGET, "pair");
    let added = add(&mut queue, &"a ".repeat(FORKS_MAX), false);
    for (minutes, is_pull_request, blocks) in [(1, false, true), (2, true, true), (2, false, false)]
    {
        queue.spent = minutes * MINUTE;
        queue.is_pull_request = is_pull_request;
        assert_eq!(queue.blocks_test(&added, now), blocks);
    }
    // Dropping this race would free no fork, because a more useful race has the same request.
    let mut limit = queue.waiting.values().next().unwrap().spec().clone();
    limit.race.basis.limit = Some(1);
    queue.add(vec![Work::Race(limit)], Vec::new(), false);
    let mut dropped = Vec::new();
    queue.release_test(&added, || false, |_, work| dropped.push(name(&work)));
    assert_eq!(dropped, ["pair"]);
}

#[test]
fn a_finding_of_a_pull_request_is_searched_to_its_end_and_kept_for_fixes() {
    let now = Instant::now();
    let mut queue = Queue {
        is_pull_request: true,
        ..queue(BUDGET, "a")
    };
    for (has_deadline, coverage) in [
        (true, Coverage::CutShort(Reason::OutOfTime)),
        (false, Coverage::Complete),
    ] {
        let assignment = queue.start(now).unwrap().1;
        assert!(!assignment.is_brief && !assignment.tries_fixes);
        assert_eq!(assignment.deadline.is_some(), has_deadline);
        let mut report = report(coverage);
        report.occurrences.push(occurrence(FindingKind::Lost));
        queue.end_race(assignment, spec("a"), &report, now);
    }
    assert!(queue.is_empty());
    queue.add_fixes(&[spec("a").race]);
    assert!(queue.start(now).unwrap().1.tries_fixes);
}

#[test]
fn the_budget_counts_parallel_work_once_and_idle_time_not_at_all() {
    let start = Instant::now();
    let at = |minutes| start + minutes * MINUTE;
    let mut queue = queue(BUDGET, "probe probe probe");
    let [first, second] = [0, 1].map(|minute| queue.start(at(minute)).unwrap().1);
    queue.end_probe(first, Vec::new(), at(2));
    queue.end_probe(second, Vec::new(), at(3));
    queue.start(at(10));
    assert_eq!(queue.budget_left(at(11)), Some(4 * MINUTE));
    assert_eq!(queue.budget_left(at(30)), Some(Duration::ZERO));
}

#[test]
fn a_first_search_leaves_a_part_of_the_budget_to_other_requests() {
    let now = Instant::now();
    for (names, expected) in [
        ("probe", (420, None)),
        ("a b", (420, Some(210))),
        ("a pair", (420, None)),
        ("a probe", (420, None)),
    ] {
        let mut queue = queue(BUDGET, names);
        queue.spent = MINUTE;
        let assignment = queue.start(now).unwrap().1;
        let seconds = |end: Instant| (end - now).as_secs();
        assert_eq!(
            (
                seconds(assignment.deadline.unwrap()),
                assignment.slice_end.map(seconds)
            ),
            expected,
            "{names}"
        );
    }
}

#[test]
fn a_race_that_reaches_the_deadline_has_not_yielded() {
    let now = Instant::now();
    for (minutes, begun) in [(7, 0), (8, 1)] {
        let mut queue = queue(BUDGET, "a b pair");
        let assignment = queue.start(now).unwrap().1;
        let report = report(Coverage::CutShort(Reason::OutOfTime));
        queue.end_race(assignment, spec("a"), &report, now + minutes * MINUTE);
        assert_eq!(queue.progress(1, now).begun, begun);
    }
}

#[test]
fn the_estimate_is_the_time_of_the_races_left_once_all_are_planned() {
    let now = Instant::now();
    for (budget, workers, minutes) in [(None, 1, 5), (None, 2, 3), (Some(3 * MINUTE), 1, 5)] {
        let mut queue = queue(budget, "probe a b c d");
        let assignment = queue.start(now).unwrap().1;
        queue.end_probe(assignment, vec![spec("e")], now + MINUTE);
        let progress = queue.progress(workers, now);
        assert_eq!(
            (progress.done, progress.planned, progress.estimate),
            (1, 6, Some(minutes * MINUTE))
        );
        assert_eq!(progress.budget_left, budget.map(|all| all - MINUTE));
        queue.is_draining = false;
        assert_eq!(queue.progress(workers, now).estimate, None);
    }
}

#[test]
fn a_test_waits_for_its_work_and_for_the_races_that_follow_from_it() {
    let now = Instant::now();
    let mut queue = early_queue(BUDGET, "a pair");
    let added = add(&mut queue, "probe", true);
    for follow_ups in [vec![spec("limit")], Vec::new()] {
        assert!(queue.blocks_test(&added, now));
        let assignment = queue.start(now).unwrap().1;
        assert!(queue.blocks_test(&added, now));
        queue.end_probe(assignment, follow_ups, now);
    }
    assert!(!queue.blocks_test(&added, now));
}

#[test]
fn the_first_failure_cancels_the_waiting_work_and_all_later_work() {
    let mut queue = queue(BUDGET, "a pair");
    queue.fail(Failure::BrokenPipe);
    queue.fail(Failure::Usage(String::new()));
    add(&mut queue, "b", true);
    assert!(matches!(queue.failure, Some(Failure::BrokenPipe)));
    assert_eq!(cancelled(&queue), ["a", "pair", "b"]);
    assert_eq!(order(queue), "");
}

#[test]
fn slow_races_resume_in_the_order_in_which_they_have_yielded() {
    let now = Instant::now();
    let mut queue = queue(BUDGET, "a b done");
    let [a, b] = [now; 2].map(|now| queue.start(now).unwrap().1);
    let report = report(Coverage::CutShort(Reason::OutOfTime));
    queue.end_race(b, spec("b"), &report, now);
    queue.end_race(a, spec("a"), &report, now);
    assert_eq!(order(queue), "done? b? a? b a");
}

#[test]
fn the_races_of_a_late_probe_rank_among_the_extra_races() {
    let now = Instant::now();
    let mut queue = queue(BUDGET, "probe");
    let assignment = queue.start(now).unwrap().1;
    add(&mut queue, "limit2", false);
    queue.end_probe(assignment, vec![spec("limit1")], now);
    assert_eq!(order(queue), "limit1 limit2");
}

#[test]
fn starting_the_servers_takes_nothing_from_the_budget_or_from_a_time_slice() {
    let now = Instant::now();
    let mut queue = queue(BUDGET, "a b c");
    for mut assignment in [now; 2].map(|now| queue.start(now).unwrap().1) {
        queue.excuse_startup(&mut assignment, MINUTE);
        assert_eq!(assignment.slice_end, Some(now + 5 * MINUTE));
    }
    assert_eq!(queue.budget_left(now + MINUTE), BUDGET);
}

#[test]
fn only_the_copies_of_a_waiting_test_may_exceed_the_share_of_the_finished_tests() {
    let now = Instant::now();
    let mut queue = early_queue(BUDGET, "a");
    queue.spent = 3 * MINUTE;
    add(&mut queue, "pair b", true);
    assert_eq!(name(&queue.start(now).unwrap().0), "b");
    assert!(queue.start(now).is_none());
}

#[test]
fn a_test_does_not_go_on_beside_a_running_race() {
    let now = Instant::now();
    let mut queue = early_queue(None, &"a ".repeat(FORKS_MAX));
    let added = add(&mut queue, "a", false);
    let [first, second] = [now; 2].map(|now| queue.start(now).unwrap());
    for (work, assignment) in [first, second] {
        assert!(queue.blocks_test(&added, now));
        drop(work);
        queue.end(assignment, now);
    }
    assert!(!queue.blocks_test(&added, now));
}

#[test]
fn deferred_work_is_given_up_if_it_cannot_wait_for_the_last_test() {
    let now = Instant::now();
    let mut queue = early_queue(None, &("a ".repeat(FORKS_MAX) + "pair"));
    queue.is_deferring = true;
    let added = add(&mut queue, "upload", true);
    assert!(!queue.blocks_test(&added, now) && queue.start(now).is_none());
    let mut dropped = Vec::new();
    queue.release_test(&added, || false, |_, work| dropped.push(name(&work)));
    assert_eq!(dropped, ["upload", "pair"]);
}

#[test]
fn a_running_test_can_have_one_more_fork_freed() {
    let now = Instant::now();
    let mut queue = early_queue(None, "a b");
    queue.reserve_fork();
    let nothing = Range::default();
    assert!(queue.blocks_test(&nothing, now));
    let assignment = queue.start(now).unwrap().1;
    queue.end(assignment, now);
    assert!(!queue.blocks_test(&nothing, now));
    queue.release_test(&nothing, || false, |_, _| unreachable!());
    add(&mut queue, "c", false);
    assert!(queue.start(now).is_none());
}

#[test]
fn a_test_does_not_wait_for_the_races_of_a_parallel_test() {
    let now = Instant::now();
    let mut queue = early_queue(None, "");
    let tests = [true, false].map(|waits| add(&mut queue, "a", waits));
    queue.start(now);
    assert_eq!(
        tests.map(|added| queue.blocks_test(&added, now)),
        [true, false]
    );
}
