//! Tests which tests a scan runs again, and in which order. They use a fake test suite, and so need
//! no server.

use std::sync::Mutex;

use rowlock_reports::scan::Reason;

use super::options::lock;
use super::passes::{TO_RACE, TO_RACE_DEFERRED, TO_RETRY, WAITING_REQUESTS_MAX};
use super::plan::notes::Notes;
use super::plan::planner::tests::{BUY, test};
use super::request::capture::Wait;
use super::suite::diff::Entered;
use super::suite::diff::tests::Repository;
use super::suite::{Edits, Pass, Receiver, Remarks};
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
    /// The test that must have run before it.
    depends_on: Option<&'static str>,
    /// Whether the test passes in the first run of the suite, and fails in all later runs.
    passes_once: bool,
    changes_files: bool,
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
    passes: Vec<String>,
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

    fn run(&mut self, pass: &Pass<'_>, receive: &Receiver<'_>) -> Result<Remarks, Failure> {
        let all = Vec::from_iter(self.tests.iter().map(|test| test.name.as_str()));
        let names = pass.tests.as_ref().unwrap_or(&all);
        let mut log = Vec::new();
        for (position, name) in names.iter().enumerate() {
            let fake = self.tests.iter().find(|test| test.name == *name).unwrap();
            let is_recorded = pass
                .recorded
                .as_ref()
                .map(|recorded| recorded.contains(name));
            log.push(if is_recorded == Some(true) {
                fake.name.clone()
            } else {
                format!("({name})")
            });
            let sql = pass.version.base.and(fake.sql_on_base).unwrap_or(fake.sql);
            let mut test = test(&[("POST", &name[..1], sql)]);
            test.origin.name = fake.name.clone();
            test.position = position;
            if fake.changes_files {
                test.wait = Wait::ForEnd;
            }
            test.requests[0]
                .functions
                .extend(fake.function.map(str::to_owned));
            if is_recorded.is_some() {
                test.requests[0].replay = Err("there is no server".to_owned().into());
            }
            test.has_passed = fake
                .depends_on
                .is_none_or(|other| names[..position].contains(&other))
                && (self.passes.is_empty() || !fake.passes_once);
            test.requests.truncate(usize::from(test.has_passed));
            if is_recorded != Some(false) && !receive(test) {
                break;
            }
        }
        self.passes.push(log.join(" "));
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
        passes: Vec::new(),
    };
    let protection = &Protection::of_services(options);
    let report = super::scan(&mut suite, options, observer, protection, change.as_ref()).unwrap();
    (suite.passes.split_off(1), report)
}

#[test]
fn requests_that_read_before_they_write_come_first_and_their_tables_take_turns() {
    let tests = fakes([
        ("a", BUY),
        ("b", CHECKED_BUY),
        ("b2", CHECKED_BUY),
        ("c", CHECKED_BUY),
        ("d", "SELECT * FROM seat"),
        ("e", CHECKED_NOTE),
    ]);
    let (passes, report) = scan(&tests, None);
    assert_eq!(passes, ["b e c a b2"]);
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
fn a_large_suite_runs_its_distinct_requests_before_all_tests() {
    let alike = (0..WAITING_REQUESTS_MAX).flat_map(|number| fakes([(&format!("a{number}"), BUY)]));
    let tests = Vec::from_iter(alike.chain(fakes([("b", CHECKED_BUY)])));
    let (passes, report) = scan(&tests, None);
    let all = Vec::from_iter(tests.iter().map(|test| &*test.name)).join(" ");
    assert_eq!(passes, ["b a0", &all]);
    assert_eq!(report.unreached_tests, None);
}

#[test]
fn the_pairs_of_a_test_that_changes_files_wait_for_all_copies() {
    let mut tests = fakes([("a", BUY), ("b", BUY), ("c", BUY)]);
    tests[0].changes_files = true;
    let (passes, report) = scan(&tests, None);
    assert_eq!(passes, ["a b c", "a"]);
    assert_eq!(report.unreached_tests, None);
}

#[test]
fn a_test_that_fails_out_of_order_runs_again_after_those_before_it() {
    let mut tests = fakes([("a", BUY), ("b", CHECKED_BUY), ("c", BUY)]);
    tests[1].depends_on = Some("a");
    let (passes, report) = scan(&tests, None);
    assert_eq!(passes, ["b a c", "(a) b"]);
    assert_eq!(report.unreached_tests, None);

    tests[1].passes_once = true;
    let report = scan(&tests, None).1;
    assert_eq!(report.unreached_tests, Some((1, Reason::NotSentAgain)));
    assert_eq!(report.distinct, 3);
    assert_eq!(report.races[2].race.routes, ["POST b"]);
}

/// Collects the lines of progress that announce each later pass.
#[derive(Default)]
struct Purposes(Mutex<Vec<String>>);

impl ScanObserver for Purposes {
    fn repeating(&self, purpose: &str) {
        lock(&self.0).push(purpose.to_owned());
    }
}

#[test]
fn each_later_pass_says_why_it_is_needed() {
    let mut tests = fakes([("a", BUY), ("b", CHECKED_BUY), ("c", BUY)]);
    tests[1].depends_on = Some("a");
    tests[2].changes_files = true;
    let purposes = Purposes::default();
    observed_scan(&tests, None, ScanOptions::default(), &purposes);
    assert_eq!(
        purposes.0.into_inner().unwrap(),
        [
            format!("Running 3 tests again, in order to {TO_RACE}"),
            format!("Running 1 test again, in order to {TO_RACE_DEFERRED}"),
            format!("Running 2 tests again, in order to {TO_RETRY}"),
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
fn the_changed_functions_take_turns_with_one_test_for_each_distinct_request() {
    let mut tests = fakes(["a", "a2", "a3", "b", "c", "d"].map(|name| (name, BUY)));
    for (at, function) in [(1, "helper"), (2, "helper"), (3, "helper"), (4, "view")] {
        tests[at].function = Some(function);
    }
    assert_eq!(
        scan(&tests, edits(&["helper", "view"], false)).0,
        ["a2 c b"]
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
        assert_eq!(scan(&tests, edits).0, ["(a) (b)", "c b"]);
    }
}

#[test]
fn one_route_for_each_function_and_each_route_with_other_statements_count_as_changed() {
    let mut tests = fakes([("a", BUY), ("b", BUY), ("c", BUY), ("d", BUY)]);
    tests[0].function = Some("helper");
    tests[1].function = Some("helper");
    tests[2].sql_on_base = Some(CHECKED_BUY);
    let (passes, report) = scan(&tests, edits(&["helper"], true));
    assert_eq!(passes, ["(c) (d)", "a c b"]);
    assert_eq!(
        Vec::from_iter(report.change.unwrap().changed_routes),
        ["POST a", "POST c"]
    );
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
        &test,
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
        &test,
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
            &test,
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
