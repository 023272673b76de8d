//! Tests which tests a scan runs again, and in which order. They use a fake test suite, and so need
//! no server. Its first run leaves no fork, and its later runs have requests that cannot be raced.

use std::sync::Mutex;

use rowlock_reports::scan::{Coverage, Reason};

use super::options::lock;
use super::plan::notes::Notes;
use super::plan::planner::tests::{BUY, test};
use super::request::capture::{NoReplay, Role};
use super::suite::diff::Entered;
use super::suite::diff::tests::Repository;
use super::suite::{Edits, Event, Forked, Receiver, Remarks, TestRun};
use super::*;

const CHECKED_BUY: &str = "SELECT * FROM seat; UPDATE seat SET owner = 1";
const CHECKED_NOTE: &str = "SELECT * FROM note; INSERT INTO note VALUES (1)";

/// A test with one request, whose route is the first letter of its name.
#[derive(Clone, Default)]
struct FakeTest {
    name: String,
    sql: &'static str,
    sql_on_base: Option<&'static str>,
    /// The changed function that it runs.
    function: Option<&'static str>,
    shared_file: Option<&'static str>,
    /// Whether the test passes in the first run of the suite, and fails in all later runs.
    passes_once: bool,
    has_obstacle: bool,
}

fn fakes<const N: usize>(tests: [(&str, &'static str); N]) -> [FakeTest; N] {
    tests.map(|(name, sql)| FakeTest {
        name: name.to_owned(),
        sql,
        ..FakeTest::default()
    })
}

#[derive(Default)]
struct FakeSuite {
    tests: Vec<FakeTest>,
    edits: Edits,
    /// The names of the tests in each run of the suite. A test that ran without being recorded for
    /// races is in parentheses.
    runs: Vec<String>,
}

impl Suite for FakeSuite {
    fn has_named_tests(&self) -> bool {
        true
    }

    /// Does not change the working directory, because the other unit tests in this process share
    /// it.
    fn enter(&self, _: Version<'_>) -> Result<Option<Entered>, Failure> {
        Ok(None)
    }

    fn run(&mut self, run: &TestRun<'_>, receive: &Receiver<'_>) -> Result<Remarks, Failure> {
        let all = Vec::from_iter(self.tests.iter().map(|test| test.name.as_str()));
        let names = run.tests.as_ref().unwrap_or(&all);
        let mut log = Vec::new();
        for (position, name) in names.iter().enumerate() {
            let fake = self.tests.iter().find(|test| test.name == *name).unwrap();
            let is_raced = matches!(&run.forked, Forked::Tests(raced) if raced.contains(name));
            log.push(if is_raced {
                fake.name.clone()
            } else {
                format!("({name})")
            });
            let sql = run.version.base.and(fake.sql_on_base).unwrap_or(fake.sql);
            let mut test = test(&[("POST", &name[..1], sql)]);
            test.origin.name = fake.name.clone();
            test.position = position;
            test.shared_file = fake.shared_file.map(str::to_owned);
            test.requests[0].role = Role::default();
            test.requests[0]
                .functions
                .extend(fake.function.map(str::to_owned));
            test.requests[0].replay = Err(if is_raced || fake.has_obstacle {
                NoReplay::Obstacle("there is no server".to_owned().into())
            } else {
                NoReplay::NoFork
            });
            test.has_passed = self.runs.is_empty() || !fake.passes_once;
            test.requests.truncate(usize::from(test.has_passed));
            receive(Event::Test(test));
        }
        self.runs.push(log.join(" "));
        Ok(Remarks::default())
    }

    fn edits(&self) -> Edits {
        self.edits.clone()
    }
}

/// Scans a fake suite, and returns the tests of each run after the first, and the report. With
/// `edits`, it scans a pull request.
fn scan(tests: &[FakeTest], edits: Option<Edits>) -> (Vec<String>, ScanReport) {
    scan_with(tests, edits, ScanOptions::default())
}

fn scan_with(
    tests: &[FakeTest],
    edits: Option<Edits>,
    options: ScanOptions,
) -> (Vec<String>, ScanReport) {
    observed_scan(tests, edits, options, &())
}

fn observed_scan(
    tests: &[FakeTest],
    edits: Option<Edits>,
    options: ScanOptions,
    observer: &dyn ScanObserver,
) -> (Vec<String>, ScanReport) {
    let repository = edits.as_ref().map(|_| Repository::new(&[("a.py", "")]));
    let change = repository.as_ref().map(Repository::change);
    let options = &ScanOptions {
        since: edits.as_ref().map(|_| "main".to_owned()),
        ..options
    };
    let mut suite = FakeSuite {
        tests: tests.to_vec(),
        edits: edits.unwrap_or_default(),
        runs: Vec::new(),
    };
    let protection = &Protection::of_services(options);
    let report = super::scan(&mut suite, options, observer, protection, change.as_ref()).unwrap();
    (suite.runs.split_off(1), report)
}

#[test]
fn one_test_for_each_distinct_request_without_a_fork_runs_again_in_the_usual_order() {
    let tests = fakes([
        ("a", BUY),
        ("b", CHECKED_BUY),
        ("b2", CHECKED_BUY),
        ("c", CHECKED_BUY),
        ("d", "SELECT * FROM seat"),
        ("e", CHECKED_NOTE),
    ]);
    let (runs, report) = scan(&tests, None);
    assert_eq!(runs, ["a b c e"]);
    assert_eq!(
        (report.tests, report.writing, report.distinct, report.alike),
        (6, 5, 4, 1)
    );
}

#[test]
fn a_thorough_scan_leaves_out_no_request_as_similar() {
    let options = ScanOptions {
        is_thorough: true,
        ..ScanOptions::default()
    };
    let report = scan_with(&fakes([("a", BUY), ("a2", BUY)]), None, options).1;
    assert_eq!((report.distinct, report.alike), (1, 0));
}

#[test]
fn a_test_runs_again_after_the_earlier_tests_of_its_file_unless_it_is_isolated() {
    let mut tests = fakes([
        ("a", "SELECT 1"),
        ("b", "SELECT 1"),
        ("c", BUY),
        ("d", "SELECT 1"),
    ]);
    assert_eq!(scan(&tests, None).0, ["c"]);
    for (test, file) in tests.iter_mut().zip(["x", "y", "y", "y"]) {
        test.shared_file = Some(file);
    }
    assert_eq!(scan(&tests, None).0, ["(b) c"]);
}

#[test]
fn a_test_that_fails_in_its_second_run_gets_no_third() {
    let mut tests = fakes([("a", BUY), ("b", CHECKED_BUY), ("c", BUY)]);
    tests[1].passes_once = true;
    let (runs, report) = scan(&tests, None);
    assert_eq!(runs, ["a b c"]);
    assert_eq!(report.unreached_tests, Some((1, Reason::NotSentAgain)));
    assert_eq!(report.distinct, 3);
    assert_eq!(
        report.races[1].coverage,
        Coverage::Skipped(Reason::NotSentAgain)
    );
}

/// Collects the lines of progress that announce each later run.
#[derive(Default)]
struct Purposes(Mutex<Vec<String>>);

impl ScanObserver for Purposes {
    fn repeating(&self, purpose: &str) {
        lock(&self.0).push(purpose.to_owned());
    }
}

#[test]
fn a_second_run_names_its_tests_and_its_reason() {
    let tests = fakes(["a", "b", "c", "d"].map(|name| (name, BUY)));
    let purposes = Purposes::default();
    observed_scan(&tests, None, ScanOptions::default(), &purposes);
    assert_eq!(
        purposes.0.into_inner().unwrap(),
        [
            "Running 4 tests again, in order to race requests or calls that could not be replayed \
             from the first run (a, b, c and 1 more)"
        ]
    );
}

fn edits(functions: &[&str], has_others: bool) -> Option<Edits> {
    let functions = functions.iter().map(|name| (*name).to_owned()).collect();
    Some(Edits {
        functions,
        has_others,
    })
}

#[test]
fn only_the_requests_that_run_a_changed_function_are_selected() {
    let mut tests = fakes(["a", "a2", "a3", "b", "c", "d"].map(|name| (name, BUY)));
    for (at, function) in [(1, "helper"), (2, "helper"), (3, "helper"), (4, "view")] {
        tests[at].function = Some(function);
    }
    assert_eq!(
        scan(&tests, edits(&["helper", "view"], false)).0,
        ["a2 b c"]
    );
}

#[test]
fn the_base_is_noted_only_if_the_functions_of_the_requests_do_not_explain_the_change() {
    let mut tests = fakes([("a", BUY), ("a2", BUY), ("b", CHECKED_BUY), ("c", BUY)]);
    tests[2].sql_on_base = Some("SELECT * FROM seat FOR UPDATE; UPDATE seat SET owner = 1");
    tests[3].function = Some("view");
    assert_eq!(scan(&tests, edits(&["view"], false)).0, ["c"]);
    for edits in [
        edits(&["view"], true),
        edits(&["view", "create_app"], false),
    ] {
        assert_eq!(scan(&tests, edits).0, ["c", "(a) (b)", "b"]);
    }
}

#[test]
fn one_route_for_each_function_and_each_route_with_other_statements_count_as_changed() {
    let mut tests = fakes([("a", BUY), ("b", BUY), ("c", BUY), ("d", BUY)]);
    tests[0].function = Some("helper");
    tests[1].function = Some("helper");
    tests[2].sql_on_base = Some(CHECKED_BUY);
    let (runs, report) = scan(&tests, edits(&["helper"], true));
    assert_eq!(runs, ["a b", "(c) (d)", "c"]);
    assert_eq!(
        Vec::from_iter(report.change.unwrap().changed_routes),
        ["POST a", "POST c"]
    );
}

#[test]
fn a_route_that_cannot_be_raced_counts_as_changed_if_its_statements_differ() {
    let mut tests = fakes([("a", BUY)]);
    tests[0].sql_on_base = Some(CHECKED_BUY);
    tests[0].has_obstacle = true;
    let (runs, report) = scan(&tests, edits(&[], true));
    assert_eq!(runs, ["(a)"]);
    assert!(matches!(report.races[0].coverage, Coverage::Skipped(_)));
    assert!(report.change.unwrap().changed_routes.contains("POST a"));
}

#[test]
fn a_changed_function_that_no_request_runs_is_named() {
    let mut tests = fakes([("a", BUY)]);
    tests[0].function = Some("view");
    let report = scan(&tests, edits(&["view", "on_conflict"], false)).1;
    assert_eq!(report.change.unwrap().idle_functions, ["on_conflict"]);
}

#[test]
fn an_action_that_never_succeeds_is_named_although_it_writes_nothing() {
    let mut test = test(&[
        ("POST", "/login", BUY),
        ("POST", "/login", "SELECT 1"),
        ("POST", "/orders", "SELECT 1"),
        ("GET", "/missing", "SELECT 1"),
    ]);
    for request in &mut test.requests[1..] {
        request.status = 403;
    }
    let mut notes = Notes::default();
    notes.add(
        &mut test,
        &States::default().vocabulary(),
        &ScanOptions::default(),
    );
    let mut report = ScanReport::default();
    notes.count(&mut report);
    assert_eq!(report.failed_routes, ["POST /orders"]);
}

#[test]
fn a_statement_that_leaves_its_transaction_changes_the_signature() {
    let mut test = test(&[("POST", "/buy", CHECKED_BUY); 2]);
    test.requests[1].outside_transaction.push(BUY.to_owned());
    let mut notes = Notes::default();
    notes.add(
        &mut test,
        &States::default().vocabulary(),
        &ScanOptions::default(),
    );
    let signature = |at| notes.get((0, at)).analysis.signature;
    assert_ne!(signature(0), signature(1));
}

#[test]
fn a_renamed_route_is_recognized_by_its_test_or_by_its_writes() {
    let notes = |name: &str, route, sql| {
        let mut test = test(&[("POST", route, sql)]);
        test.origin.name = name.to_owned();
        let mut notes = Notes::default();
        notes.add(
            &mut test,
            &States::default().vocabulary(),
            &ScanOptions::default(),
        );
        notes
    };
    for (name, sql, expected) in [
        ("same", CHECKED_NOTE, "POST /new"),
        ("other", CHECKED_BUY, "POST /new"),
        ("other", CHECKED_NOTE, "POST /old"),
    ] {
        let mut base = notes("same", "/old", BUY);
        base.rename_routes_as_in(&notes(name, "/new", sql));
        assert_eq!(base.get((0, 0)).endpoint, expected);
    }
}

#[test]
fn a_failure_in_the_search_for_fixes_is_only_a_note() {
    let options = &ScanOptions::default();
    let raced = workers::run(
        options,
        None,
        &(),
        &Protection::of_services(options),
        |scan| {
            scan.unless_failed::<()>(Err(Failure::Environment("the disk is full".to_owned())));
            scan.try_fixes(&[]);
            scan.results(&Notes::default(), &Default::default())
        },
    );
    assert_eq!(
        raced.unwrap().report.notes,
        ["No fixes were tried: the disk is full"]
    );
}
