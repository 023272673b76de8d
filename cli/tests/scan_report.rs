//! Tests the reports, the baseline and the settings of `rowlock scan`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use expect_test::expect;
use rowlock_embedded::Verdict;
use rowlock_model::blame::{Blame, BlameKind, BlamedStatement};
use rowlock_model::call_stack::{Mention, StackFrame};
use rowlock_model::finding::{Finding, Subject};
use rowlock_model::sql_text::Verb;
use rowlock_pipeline::baseline::Baseline;
use rowlock_pipeline::last_scan;
use rowlock_pipeline::report::policy::{Entry, FailOn, Policy};
use rowlock_pipeline::report::scan::{
    AbsentLock, Basis, ChangeReport, Cost, Coverage, FindingKind, Findings, Level, Occurrence,
    Opponent, Race, RaceReport, Reason, Replacement, ScanReport, formats, text,
};
use rowlock_pipeline::report::{CaseReport, Palette, RenderOptions, Status};
use rowlock_pipeline::run::{CheckOptions, RealServer, TryFixes, check};
use rowlock_pipeline::run::{Scenario, Source};
use rowlock_pipeline::settings::Settings;
use rowlock_reports::html;
use rowlock_reports::scan::saved::SavedReport;
use rowlock_reports::site::{Owner, Site};
use serde_json::Value;

use crate::programs::{assert_reports, directory, rowlock};

const LOST_UPDATE: &str = r#"
title = "Two withdrawals"
databases = ["postgres"]
guarantees = ["no race"]
setup = "CREATE TABLE account (id int PRIMARY KEY, balance int); INSERT INTO account VALUES (1, 100)"

[[process]]
name = "request"
count = 2
step = [
    { sql = "BEGIN" },
    { name = "read", sql = "SELECT balance FROM account WHERE id = 1" },
    { sql = "UPDATE account SET balance = :read.balance - 30 WHERE id = 1" },
    { sql = "COMMIT" },
]
"#;

fn lost_update() -> CaseReport {
    let scenario = Scenario::parse(Source::new("bank.py", LOST_UPDATE)).unwrap();
    let options = CheckOptions {
        real_server: RealServer::Never,
        fixes: TryFixes::Always,
        ..CheckOptions::default()
    };
    let mut report = check(&scenario, &scenario.cases[0], &options);
    // The steps of the script stand in for the lines of a program.
    let exploration = report.result.as_mut().unwrap().exploration.as_mut();
    let Verdict::Violated(violation) = &mut exploration.unwrap().verdict else {
        panic!("the update should be lost");
    };
    let blame = &mut violation.blame[0];
    for statement in [&mut blame.check, &mut blame.act] {
        statement.place = Some(violation.stacks[&statement.event][0].clone());
    }
    report
}

fn occurrence(kind: FindingKind, table: &str, place: Option<(u32, &str)>) -> Occurrence {
    let statement = |line, function: &str| BlamedStatement {
        place: Some(StackFrame {
            path: "bank.py".to_owned(),
            line,
            function: Some(function.to_owned()),
            excerpt: vec![(line, "    account.save()".to_owned())],
            orm: None,
            library: None,
            mention: Mention::Statement,
        }),
        signature: format!("{function}@1"),
        verb: Verb::Update,
        ..BlamedStatement::new(0, Some("account".to_owned()))
    };
    let blame = |(line, function)| Blame {
        kind: BlameKind::StaleRead,
        check: statement(line, function),
        act: statement(line + 1, function),
        interference: None,
    };
    let blame = Vec::from_iter(place.map(blame));
    Occurrence {
        finding: Finding {
            kind,
            subjects: [Subject::Table(table.into())].into(),
        },
        site: Site::new(kind, &blame, &Default::default()),
        blame,
        checker: None,
        check_sql: None,
        absent_lock: None,
        is_checked_table_wrong: table == "account",
        message: format!("{table} differs"),
        detail: format!("{table} differs"),
        answers: vec!["200".to_owned(), "200".to_owned()],
        report: None,
    }
}

fn race(routes: &[&str], occurrences: Vec<Occurrence>) -> RaceReport {
    let race = Race {
        basis: Basis::default(),
        routes: routes.iter().map(ToString::to_string).collect(),
        identity: routes.concat().bytes().map(u64::from).sum(),
        test: "test_bank.py::test_it".to_owned(),
        command: format!("pytest --rowlock-scan --rowlock-only '{}'", routes[0]),
    };
    RaceReport {
        occurrences,
        coverage: Coverage::Complete,
        server: Some("PostgreSQL 18.1".to_owned()),
        runs: 5,
        ..RaceReport::skipped(race, String::new())
    }
}

fn scan_of(races: Vec<RaceReport>) -> ScanReport {
    ScanReport {
        tests: 4,
        requests: 20,
        writing: 9,
        distinct: 5,
        cost: Cost {
            all_runs: 48,
            server_starts: 5,
            ..Cost::default()
        },
        alike: 3,
        races,
        ..ScanReport::default()
    }
}

/// Returns a scan with several kinds of findings and every kind of coverage. `shift` is added to the line numbers.
fn bank(shift: u32) -> ScanReport {
    let wrong = |table| occurrence(FindingKind::Lost, table, Some((12 + shift, "withdraw")));
    let explained = Occurrence {
        report: Some(lost_update()),
        ..wrong("account")
    };
    let with = |coverage, route| RaceReport {
        coverage,
        ..race(&[route], Vec::new())
    };
    scan_of(vec![
        race(
            &["POST /users"],
            vec![occurrence(
                FindingKind::Error,
                "users",
                Some((3 + shift, "join")),
            )],
        ),
        race(&["POST /deposit", "POST /withdraw"], vec![wrong("ledger")]),
        race(&["POST /withdraw"], vec![explained]),
        race(
            &["DELETE /cards/{id}"],
            vec![occurrence(FindingKind::Answer, "card", None)],
        ),
        with(
            Coverage::Skipped("it hangs".to_owned().into()),
            "POST /upload",
        ),
        with(Coverage::CutShort(Reason::OutOfTime), "POST /import"),
    ])
}

fn policy(entries: Vec<Entry>) -> Policy {
    Policy {
        entries,
        ..Policy::default()
    }
}

/// Returns the entries that `rowlock accept` would add for a scan.
fn entries(scan: &ScanReport) -> Vec<Entry> {
    let json = formats::json(&Findings::new(scan, &Policy::default()), 1);
    let report = SavedReport::parse(&json).unwrap();
    report
        .of_level(Level::Error)
        .flat_map(|error| error.entries().unwrap())
        .collect()
}

fn render(findings: &Findings<'_>, verbose: bool) -> String {
    let options = RenderOptions {
        width: 100,
        palette: Palette::plain(),
        verbose,
    };
    text::render(findings, &options)
}

#[test]
fn findings_are_grouped_by_line_and_ranked() {
    let scan = bank(0);
    let findings = Findings::new(&scan, &policy(Vec::new()));
    assert_eq!(findings.status(), Status::Fail);
    expect![[r#"
        error[check-then-update]: account differs
          --> bank.py:13
           |
        12 |     { name = "read", sql = "SELECT balance FROM account WHERE id = 1" },
           |     --- check: reads 100; request-2 then updates account
        13 |     { sql = "UPDATE account SET balance = :read.balance - 30 WHERE id = 1" },
           |     ^^^ act: updates 1 row
           |
           = POST /withdraw, twice at once: 200 and 200.
           = also in: POST /deposit with POST /withdraw
           = also affects: ledger
           = fix, checked on PostgreSQL 18.1: add FOR UPDATE to step `read` of `request`
           = found on PostgreSQL 18.1
           = if harmless: # rowlock: ignore[check-then-update] REASON

        error[answer]: card differs
         = DELETE /cards/{id}, twice at once: 200 and 200.
         = for review: Rowlock cannot tell whether this is a bug, so it has tried no fix. On its own,
           this fails the scan with exit code 6, unless you pass --fail-on violated.

        error[check-then-update]: users differs
         = POST /users, twice at once: 200 and 200.
         = for review: Rowlock cannot tell whether this is a bug, so it has tried no fix. On its own,
           this fails the scan with exit code 6, unless you pass --fail-on violated.
         = if harmless: # rowlock: ignore[check-then-update] REASON

        1 bank.py:13          check-then-update  account differs (involves 2 routes)
        2 DELETE /cards/{id}  answer             card differs
        3 bank.py:4           check-then-update  users differs

        Skipped: 1 request
          1 request: it hangs
            advice: to exclude the route, use --exclude
        Cut short: 1 request
          1 request: the time limit of the scan was reached
            advice: raise --max-time, or divide the scan with --shard
          --verbose lists these races.

        Raced 4 of 5 requests that write (1 cut short), and 1 pair of different requests.
        3 errors. Details: rowlock show N. Accept: rowlock accept [N...]
    "#]]
    .assert_eq(&render(&findings, false));
}

#[test]
fn each_line_is_one_finding_of_its_worst_kind_and_a_wrong_checked_table_comes_first() {
    let scan = scan_of(vec![
        race(
            &["POST /a"],
            vec![
                occurrence(FindingKind::Error, "account", Some((12, "withdraw"))),
                occurrence(FindingKind::Twice, "audit", Some((3, "log"))),
            ],
        ),
        race(
            &["POST /b"],
            vec![
                occurrence(FindingKind::Lost, "account", Some((12, "withdraw"))),
                occurrence(FindingKind::Differs, "account", Some((7, "charge"))),
            ],
        ),
    ]);
    let new = |entries| {
        let findings = Findings::new(&scan, &policy(entries)).new.into_iter();
        Vec::from_iter(findings.map(|found| {
            (
                found.line().unwrap().line,
                found.occurrence.finding.kind.name(),
            )
        }))
    };
    let all = [(13, "lost"), (8, "differs"), (4, "twice")];
    assert_eq!(new(Vec::new()), all);
    assert_eq!(new(entries(&scan)[..1].to_vec()), all[1..]);
}

#[test]
fn an_occurrence_takes_its_rule_its_message_and_its_rank_from_the_run() {
    let report = lost_update();
    let mut violation = report.violation().unwrap().clone();
    let mut log = violation.symptoms[0].clone();
    log.table = Some("log".to_owned());
    log.text = "log has 1 row too many".to_owned();
    violation.symptoms.insert(0, log);
    let found = Occurrence::new(&violation, report.case.database);
    assert_eq!(found.site.rule.name(), "check-then-update");
    assert_eq!(
        found.message,
        "account.balance is 70 instead of 40 where id = 1"
    );
    assert!(found.is_checked_table_wrong);
    violation.blame[0].check.table = Some("session".to_owned());
    assert!(!Occurrence::new(&violation, report.case.database).is_checked_table_wrong);
    violation.blame.clear();
    assert!(Occurrence::new(&violation, report.case.database).is_checked_table_wrong);
}

#[test]
fn a_line_that_serves_several_tables_is_one_finding_and_stays_accepted_with_another() {
    let of_table = |table: &str| {
        let mut found = occurrence(FindingKind::Twice, table, Some((12, "validate")));
        found.blame[0].act.verb = Verb::Insert;
        found.blame[0].check.table = Some(table.to_owned());
        found.site = Site::new(FindingKind::Twice, &found.blame, &Default::default());
        race(&[&format!("POST /{table}")], vec![found])
    };
    let scan = scan_of(["a", "b", "c"].map(of_table).into());
    assert_eq!(Findings::new(&scan, &Policy::default()).new.len(), 1);
    let text = |is_verbose| render(&Findings::new(&scan, &Policy::default()), is_verbose);
    assert!(text(false).contains("one of 3 races"));
    assert_eq!(text(true).matches("repeat it:").count(), 3);
    let earlier = entries(&scan_of(vec![of_table("b")]));
    assert_eq!(
        Findings::new(&scan, &policy(earlier)).status(),
        Status::Pass
    );
}

/// Returns a race in which a view calls the getter at line 1 from line `call`, and acts at line `act`.
fn race_after_read(route: &str, kind: FindingKind, call: Option<u32>, act: u32) -> RaceReport {
    let mut found = occurrence(kind, "account", Some((act - 1, &format!("act_{act}"))));
    let check = &mut found.blame[0].check;
    let frame = check.place.take().unwrap();
    [check.place, check.caller] = [Some(1), call].map(|line| {
        Some(StackFrame {
            line: line?,
            ..frame.clone()
        })
    });
    race(&[route], vec![found])
}

fn reported_lines(scan: &ScanReport, accepted: &[Entry]) -> Vec<u32> {
    let findings = Findings::new(scan, &policy(accepted.to_vec())).new;
    Vec::from_iter(findings.iter().map(|found| found.line().unwrap().line))
}

#[test]
fn the_acts_after_one_read_are_one_finding_whose_lines_are_accepted_separately() {
    let scan = scan_of(vec![
        race_after_read("POST /a", FindingKind::Answer, Some(10), 20),
        race_after_read("POST /a", FindingKind::Lost, Some(10), 30),
    ]);
    assert_eq!(reported_lines(&scan, &[]), [30]);
    let text = render(&Findings::new(&scan, &Policy::default()), false);
    assert!(text.contains("same cause: check-then-update at bank.py:20"));
    assert!(text.contains("if harmless, at bank.py:20") && text.contains("one of 2 races"));
    let entries = entries(&scan);
    assert!(reported_lines(&scan, &entries).is_empty());
    assert_eq!(reported_lines(&scan, &entries[..1]), [20]);
    assert_eq!(reported_lines(&scan, &entries[1..]), [30]);
}

#[test]
fn a_race_that_assumes_a_caller_says_so_unless_another_race_shows_its_line() {
    let mut assumed = race_after_read("call pay", FindingKind::Lost, None, 20);
    assumed.occurrences[0].absent_lock = Some(AbsentLock::OfUnknownCaller);
    let request = race_after_read("POST /pay", FindingKind::Answer, None, 20);
    for (races, is_assumed) in [
        (vec![assumed.clone()], true),
        (vec![assumed, request], false),
    ] {
        let scan = scan_of(races);
        let findings = Findings::new(&scan, &Policy::default());
        let text = render(&findings, false);
        assert!(text.starts_with("error[check-then-update]") && !findings.status().is_success());
        assert_eq!(text.contains("unless its caller holds a lock"), is_assumed);
    }
}

#[test]
fn a_race_that_assumes_a_caller_is_listed_after_the_other_errors() {
    let mut assumed = race_after_read("call pay", FindingKind::Lost, None, 20);
    assumed.occurrences[0].absent_lock = Some(AbsentLock::OfUnknownCaller);
    let request = race_after_read("POST /pay", FindingKind::Answer, None, 30);
    assert_eq!(
        reported_lines(&scan_of(vec![assumed, request]), &[]),
        [30, 20]
    );
}

#[test]
fn a_race_under_the_lock_of_its_callers_is_for_review_and_hides_no_violation() {
    let mut locked = race_after_read("call award", FindingKind::Lost, Some(10), 20);
    locked.occurrences[0].absent_lock = Some(AbsentLock::OfCallers("the row lock".to_owned()));
    let mut scan = scan_of(vec![locked]);
    let findings = Findings::new(&scan, &Policy::default());
    assert_eq!(findings.status(), Status::Review);
    let text = render(&findings, false);
    let line = "1 bank.py:20  check-then-update  account differs, unless the row lock prevents";
    assert!(text.contains(line) && text.contains("for review"), "{text}");
    let unlocked = race_after_read("call award", FindingKind::Lost, Some(10), 20);
    scan.races.push(unlocked);
    assert_eq!(
        Findings::new(&scan, &Policy::default()).status(),
        Status::Fail
    );
}

#[test]
fn accepting_a_race_under_the_lock_of_its_callers_does_not_accept_a_caller_without_it() {
    let mut locked = race_after_read("call award", FindingKind::Lost, Some(10), 20);
    locked.occurrences[0].absent_lock = Some(AbsentLock::OfCallers("the row lock".to_owned()));
    let mut scan = scan_of(vec![locked]);
    let accepted = entries(&scan);
    assert!(reported_lines(&scan, &accepted).is_empty());
    let unlocked = race_after_read("POST /pay", FindingKind::Lost, Some(10), 20);
    scan.races.push(unlocked);
    assert_eq!(reported_lines(&scan, &accepted), [20]);
}

#[test]
fn a_finding_for_review_does_not_connect_two_violations() {
    use FindingKind::{Answer, Lost};
    let races = [
        (Answer, 10, 20),
        (Answer, 11, 20),
        (Lost, 10, 30),
        (Lost, 11, 40),
    ];
    let races = races.map(|(kind, call, act)| race_after_read("POST /a", kind, Some(call), act));
    assert_eq!(reported_lines(&scan_of(races.into()), &[]), [30, 40, 20]);
}

#[test]
fn a_line_joins_another_only_if_that_has_all_of_its_reads() {
    let lines = |races: &[(&str, Option<u32>, u32)]| {
        let race = |&(route, call, act)| race_after_read(route, FindingKind::Lost, call, act);
        reported_lines(&scan_of(races.iter().map(race).collect()), &[])
    };
    let a = "POST /a";
    let b = "POST /b";
    assert_eq!(lines(&[(a, Some(10), 20), (a, Some(11), 30)]), [20, 30]);
    assert_eq!(lines(&[(a, Some(10), 20), (b, Some(10), 30)]), [20, 30]);
    assert_eq!(lines(&[(a, None, 20), (a, None, 30)]), [20, 30]);
    let mut races = vec![(a, Some(10), 20), (a, Some(10), 30), (a, Some(11), 30)];
    assert_eq!(lines(&races), [30]);
    races.push((a, Some(12), 20));
    assert_eq!(lines(&races), [20, 30]);
}

#[test]
fn a_race_without_lines_that_spoils_one_more_column_is_no_second_finding() {
    for (table, expected) in [("account", 1), ("entry", 2)] {
        let located = occurrence(FindingKind::Lost, "account", Some((1, "pay")));
        let mut other = occurrence(FindingKind::Lost, "account", None);
        other
            .finding
            .subjects
            .insert(Subject::Column(table.into(), "version".into()));
        let scan = scan_of(vec![race(&["POST /a"], vec![located, other])]);
        assert_eq!(Findings::new(&scan, &Policy::default()).new.len(), expected);
    }
}

#[test]
fn races_without_lines_are_grouped_by_the_route_that_checks() {
    let found = |checker| {
        vec![Occurrence {
            checker: Some(checker),
            ..occurrence(FindingKind::Lost, "account", None)
        }]
    };
    let scan = scan_of(vec![
        race(&["POST /a"], found(1)),
        race(&["POST /b"], found(0)),
        race(&["POST /b", "POST /a"], found(1)),
    ]);
    let findings = Findings::new(&scan, &Policy::default()).new;
    assert_eq!(
        Vec::from_iter(findings.iter().map(|found| found.others.len())),
        [1, 0]
    );
    assert_eq!(
        Findings::new(&scan, &policy(entries(&scan))).status(),
        Status::Pass
    );
}

#[test]
fn races_in_libraries_share_one_note_that_fails_in_no_format() {
    let in_library = |(line, table): (u32, &str)| {
        let mut found = occurrence(FindingKind::Twice, table, Some((line, "save")));
        found.site.owner = Owner::Library("django".to_owned());
        found.site.table = Some(table.to_owned());
        race(&[&format!("POST /{table}")], vec![found])
    };
    let scan = scan_of([(1, "a"), (5, "b")].map(in_library).into());
    let findings = Findings::new(&scan, &Policy::default());
    assert_eq!((findings.new.len(), findings.status()), (1, Status::Pass));
    let text = render(&findings, false);
    assert!(
        text.contains("note: 2 races lie entirely in the code of django, on a and 1 more table"),
        "{text}"
    );
    assert_eq!(formats::annotations(&findings)[0].level, "notice");
    assert!(formats::junit(&findings).contains("failures=\"0\""));
    assert_eq!(entries(&scan), []);
}

#[test]
fn the_note_does_not_absorb_a_race_whose_lines_are_unknown() {
    let mut in_library = occurrence(FindingKind::Twice, "a", Some((1, "save")));
    in_library.site.owner = Owner::Library("django".to_owned());
    let mut unfinished = race(
        &["POST /a"],
        vec![occurrence(FindingKind::Twice, "a", None)],
    );
    unfinished.coverage = Coverage::CutShort("it hangs".to_owned().into());
    let scan = scan_of(vec![race(&["POST /a"], vec![in_library]), unfinished]);
    let findings = Findings::new(&scan, &Policy::default());
    assert_eq!((findings.new.len(), findings.status()), (2, Status::Fail));
}

#[test]
fn three_errors_are_printed_in_full_and_a_table_that_they_share_may_be_a_log() {
    let text = |count, table| {
        let found =
            (1..=count).map(|line| occurrence(FindingKind::Twice, table, Some((line, "f"))));
        let scan = scan_of(vec![race(&["POST /a"], found.collect())]);
        render(&Findings::new(&scan, &Policy::default()), false)
    };
    assert_eq!(text(4, "audit").matches("error[").count(), 3);
    assert!(text(4, "audit").contains("\n4 bank.py:5  check-then-update  audit differs\n"));
    assert_eq!(
        [2, 3].map(|count| text(count, "audit").contains("If `audit` is a log")),
        [false, true]
    );
    assert!(!text(3, "account").contains("is a log"));
}

#[test]
fn a_comment_accepts_one_of_two_lines() {
    for (rule, errors) in [("check-then-update", 1), ("check-then-insert", 2)] {
        let mut found =
            [1, 5].map(|line| occurrence(FindingKind::Lost, "account", Some((line, "f"))));
        if let Owner::Project(frame) = &mut found[0].site.owner {
            frame.excerpt[0].1 += &format!("  # rowlock: ignore[{rule}] a counter");
        }
        let scan = scan_of(vec![race(&["POST /a"], found.into())]);
        assert_eq!(Findings::new(&scan, &Policy::default()).new.len(), errors);
    }
}

fn race_with(basis: Basis, route: &str, occurrences: Vec<Occurrence>) -> RaceReport {
    let mut report = race(&[route], occurrences);
    report.race.basis = basis;
    report
}

#[test]
fn a_finding_says_how_its_race_came_about() {
    let seen = |kind, table, line, function| vec![occurrence(kind, table, Some((line, function)))];
    let at_limit = Basis {
        limit: Some(19),
        ..Basis::default()
    };
    let rival = Basis {
        opponent: Opponent::Rival(vec![Replacement {
            column: "member.email".to_owned(),
            value: "ann@example.com".to_owned(),
            substitute: "ano@example.com".to_owned(),
        }]),
        ..Basis::default()
    };
    let call = Basis {
        is_call: [true, true],
        ..Basis::default()
    };
    let mut returned = seen(FindingKind::Twice, "invoice", 3, "bill");
    returned[0].answers = vec!["203".to_owned(); 2];
    let scan = scan_of(vec![
        race(&["POST /keys"], Vec::new()),
        race_with(
            at_limit,
            "POST /keys",
            seen(FindingKind::Twice, "key", 1, "add"),
        ),
        race(&["POST /join"], seen(FindingKind::Twice, "log", 2, "join")),
        race_with(
            rival,
            "POST /join",
            seen(FindingKind::Lost, "member", 2, "join"),
        ),
        race_with(call, "call shop.bill", returned),
    ]);
    let findings = Findings::new(&scan, &policy(Vec::new()));
    expect![[r#"
        error[check-then-update]: key differs
         = POST /keys after 19 such requests, twice at once: 200 and 200.
         = At a limit of the application, such as a quota: after 19 such requests, two more both
           succeed. To reach the limit, the scan changed the test's data as 19 such requests would.
         = if harmless: # rowlock: ignore[check-then-update] REASON

        error[check-then-update]: invoice differs
         = call shop.bill: This can happen if the function runs twice at once.
         = if harmless: # rowlock: ignore[check-then-update] REASON

        error[check-then-update]: member differs
         = POST /join with a copy that has other values, at once: 200 and 200.
         = request-2 does not come from a test. It is a copy of request-1 with other values, as from a
           second user: the scan substituted `ano@example.com` for `ann@example.com` in `member.email`.
           The scan assumes that the application accepts such values too.
         = also affects: log
         = if harmless: # rowlock: ignore[check-then-update] REASON

        1 bank.py:2  check-then-update  key differs
        2 bank.py:4  check-then-update  invoice differs
        3 bank.py:3  check-then-update  member differs

        Raced 2 of 2 requests that write, 1 of 1 direct call, 1 at a limit of the application, 1 against a
          copy with other values, and 0 pairs of different requests.
        3 errors. Details: rowlock show N. Accept: rowlock accept [N...]
    "#]].assert_eq(&render(&findings, false));
}

#[test]
fn the_further_harm_of_a_finding_is_named_in_words() {
    for (is_call, words) in [
        ([false, false], "the status of a response"),
        ([false, true], "the result of a request or call"),
        ([true, true], "the result of a call"),
    ] {
        let found = |kind, table| occurrence(kind, table, Some((3, "bill")));
        let mut milder = found(FindingKind::Lost, "user");
        milder.finding.subjects.insert(Subject::Status);
        let mut other = race(&["POST /a", "POST /b"], vec![milder]);
        other.race.basis.is_call = is_call;
        let shown = race(&["POST /a"], vec![found(FindingKind::Twice, "account")]);
        let scan = scan_of(vec![shown, other]);
        let text = render(&Findings::new(&scan, &policy(Vec::new())), false);
        assert!(
            text.contains(&format!("also affects: user, {words}\n")),
            "{text}"
        );
    }
}

#[test]
fn a_further_side_effect_is_named_in_words() {
    let found = |kind| occurrence(kind, "account", Some((3, "bill")));
    let mut milder = found(FindingKind::Lost);
    let effect = Subject::Effect("mail".into());
    milder.finding.subjects.insert(effect);
    let scan = scan_of(vec![
        race(&["POST /a"], vec![found(FindingKind::Twice)]),
        race(&["POST /a", "POST /b"], vec![milder]),
    ]);
    let text = render(&Findings::new(&scan, &policy(Vec::new())), false);
    assert!(
        text.contains("also affects: the side effect `mail`\n"),
        "{text}"
    );
}

#[test]
fn a_call_that_fails_is_not_said_to_have_a_status() {
    let mut failed = occurrence(FindingKind::Failed, "invoice", Some((3, "bill")));
    failed.answers = vec!["500".to_owned(), "203".to_owned()];
    failed.detail = "call-1: call shop.bill: status 500".to_owned();
    let mut call = race(&["call shop.bill"], vec![failed]);
    call.race.basis.is_call = [true, true];
    let scan = scan_of(vec![call]);
    let json = formats::json(&Findings::new(&scan, &Policy::default()), 1);
    assert!(json.contains("call-1 fails with an unhandled error"));
    assert!(!json.contains("status 500"), "{json}");
}

#[test]
fn skipped_calls_are_counted_but_do_not_make_a_scan_inconclusive() {
    let skipped = |route| {
        let basis = Basis {
            is_call: [true, true],
            ..Basis::default()
        };
        RaceReport {
            coverage: Coverage::Skipped("an argument is a model object".to_owned().into()),
            ..race_with(basis, route, Vec::new())
        }
    };
    let request = race(&["POST /a"], Vec::new());
    let scan = scan_of(vec![request, skipped("call b"), skipped("call c")]);
    let findings = Findings::new(&scan, &policy(Vec::new()));
    assert_eq!(findings.status(), Status::Pass);
    expect![[r#"
        Recorded: 20 requests from 4 tests; 9 writing
        Bounds: pairs with the last 8 requests of a test; quotas of up to 1,024 rows or 1,048,576 requests;
          work that ends within 2 s of its response

        Skipped: 2 direct calls
          2 direct calls: an argument is a model object
            advice: to exclude the route, use --exclude
          --verbose lists these races.

        Raced 1 of 1 request that writes, 0 of 2 direct calls, and 0 pairs of different requests.
        No race found on PostgreSQL 18.1, with two requests at a time, one of which is interrupted once.
          Skipped or cut short: 2 direct calls. Not raced: 3 requests with the route and tables of an
          earlier one (--thorough races those too).
    "#]].assert_eq(&render(&findings, false));
}

#[test]
fn old_findings_are_listed_without_verbose() {
    let raced = race(&["POST /a"], Vec::new());
    let found = || occurrence(FindingKind::Lost, "account", Some((7, "withdraw")));
    let scan = ScanReport {
        change: Some(ChangeReport {
            old: ["POST /a", "POST /b"]
                .map(|route| (race(&[route], Vec::new()).race, found()))
                .into(),
            ..ChangeReport::default()
        }),
        ..scan_of(vec![raced])
    };
    let text = render(&Findings::new(&scan, &policy(Vec::new())), false);
    let (_, old) = text.split_once("Old: the base has 1 finding too.").unwrap();
    assert!(
        ["POST /a", "POST /b", "at bank.py:8"]
            .iter()
            .all(|part| old.contains(part)),
        "{text}"
    );
}

#[test]
fn the_unchecked_parts_of_a_change_form_one_list() {
    let scan = ScanReport {
        change: Some(ChangeReport {
            reference: "main".to_owned(),
            commit: "0123456789ab".to_owned(),
            follows_functions: true,
            has_compared_statements: true,
            tests: vec!["test_a.py".to_owned(), "test_b.py".to_owned()],
            dependencies: vec!["uv.lock".to_owned()],
            ..ChangeReport::default()
        }),
        option_prefix: "rowlock-",
        ..scan_of(vec![race(&["POST /a"], Vec::new())])
    };
    expect![[r#"
        Recorded: 20 requests from 4 tests; 9 writing
        Bounds: pairs with the last 8 requests of a test; quotas of up to 1,024 rows or 1,048,576 requests;
          work that ends within 2 s of its response
        Base: 0123456789, the merge base with main
        Routes affected by the change (not raced against requests that only unaffected tests send): POST /a
        Changes that were not checked:
          code that runs on import, such as settings and models, unless it alters SQL or a table
          test files: test_a.py; test_b.py
          dependencies (the base commit also runs with the packages installed now): uv.lock

        Raced 1 of 1 request that the change affects, and 0 pairs of different requests.
        No new race found on PostgreSQL 18.1, with two requests at a time, one of which is interrupted once.
          Not raced: 3 requests with the route and tables of an earlier one
          (--rowlock-thorough races those too).
    "#]].assert_eq(&render(&Findings::new(&scan, &policy(Vec::new())), false));
}

#[test]
fn an_empty_recording_is_counted_only_if_the_application_has_changed() {
    for changes_application in [false, true] {
        let scan = ScanReport {
            change: Some(ChangeReport {
                changes_application,
                ..ChangeReport::default()
            }),
            ..ScanReport::default()
        };
        let text = render(&Findings::new(&scan, &policy(Vec::new())), false);
        assert_eq!(text.contains("Recorded:"), changes_application, "{text}");
    }
}

#[test]
fn without_requests_most_calls_must_be_raced() {
    let basis = Basis {
        is_call: [true, true],
        ..Basis::default()
    };
    let call = |route| race_with(basis.clone(), route, Vec::new());
    let skipped = |route| RaceReport::skipped(call(route).race, "it hangs".to_owned());
    let scan = scan_of(vec![call("call a"), skipped("call b"), skipped("call c")]);
    let findings = Findings::new(&scan, &policy(Vec::new()));
    assert_eq!(findings.status(), Status::Inconclusive);
}

#[test]
fn a_pair_that_departs_from_its_test_has_advice_of_its_own() {
    let mut pair = race(&["POST /a", "POST /b"], Vec::new());
    pair.race.basis.opponent = Opponent::SameTest;
    pair.coverage = Coverage::Skipped(Reason::Departed("it got status 302".to_owned()));
    let scan = scan_of(vec![pair]);
    let text = render(&Findings::new(&scan, &policy(Vec::new())), false);
    let unwrapped = Vec::from_iter(text.split_whitespace()).join(" ");
    assert!(
        unwrapped.contains("the scan; both requests of a pair start from the same rows"),
        "{text}"
    );
}

#[test]
fn the_advice_on_departed_requests_begins_with_expired_tokens_and_their_age() {
    let departed = |(route, age_s): (&str, u64)| RaceReport {
        coverage: Coverage::Skipped(Reason::Departed(format!("{route} got status 401"))),
        age: std::time::Duration::from_secs(age_s),
        ..race(&[route], Vec::new())
    };
    let scan = scan_of([("POST /a", 31), ("POST /b", 45)].map(departed).into());
    let text = render(&Findings::new(&scan, &policy(Vec::new())), false);
    let advice = "advice: a token may have expired, because the request was sent again 45 s after";
    assert!(text.contains(advice), "{text}");
    assert_eq!(text.matches("advice:").count(), 1, "{text}");
}

#[test]
fn a_pass_states_its_bound_and_its_gaps() {
    let scan = bank(0);
    let mut entries = entries(&scan);
    entries.push("error gone *".parse().unwrap());
    let findings = Findings::new(&scan, &policy(entries));
    assert_eq!(findings.status(), Status::Pass);
    expect![[r#"
        Accepted:
          bank.py:13          check-then-update  account differs (involves 2 routes)
          DELETE /cards/{id}  answer             card differs
          bank.py:4           check-then-update  users differs

        Recorded: 20 requests from 4 tests; 9 writing
        Bounds: pairs with the last 8 requests of a test; quotas of up to 1,024 rows or 1,048,576 requests;
          work that ends within 2 s of its response
        Cost: 48 runs and 5 starts of the server
        Baseline: 1 line matched no finding of this scan. You can delete a line if its race has been fixed,
          and was not merely skipped or excluded.

        Skipped: 1 request
          1 request: it hangs
            POST /upload (test_bank.py::test_it)
            advice: to exclude the route, use --exclude
        Cut short: 1 request
          1 request: the time limit of the scan was reached
            POST /import (test_bank.py::test_it)
            advice: raise --max-time, or divide the scan with --shard

        Raced 4 of 5 requests that write (1 cut short), and 1 pair of different requests.
        0 errors, 3 accepted. No new race found in 4 of 5 requests, on PostgreSQL 18.1, with two requests at
          a time, one of which is interrupted once. Skipped or cut short: 2 requests. Not raced: 3 requests
          with the route and tables of an earlier one (--thorough races those too).
    "#]].assert_eq(&render(&findings, true));
}

#[test]
fn a_scan_that_has_raced_nothing_or_has_not_finished_does_not_pass() {
    let none = policy(Vec::new());
    let clean = || scan_of(vec![race(&["POST /a"], Vec::new())]);
    assert_eq!(Findings::new(&clean(), &none).status(), Status::Pass);
    let skipped = |route| RaceReport::skipped(race(&[route], Vec::new()).race, Reason::OutOfTime);
    let refused = ScanReport {
        failed_writing: 9,
        ..clean()
    };
    let mut unreached = ScanReport {
        unreached_tests: Some((5, Reason::OutOfTime)),
        ..clean()
    };
    unreached.races.extend(["POST /b", "POST /c"].map(skipped));
    let change = Some(ChangeReport {
        changes_application: true,
        ..ChangeReport::default()
    });
    let large_change = ScanReport {
        change: change.clone(),
        ..unreached.clone()
    };
    let skipped_change = ScanReport {
        change,
        ..scan_of(vec![RaceReport::skipped(
            skipped("POST /a").race,
            Reason::NotSentAgain,
        )])
    };
    let failed = ScanReport {
        problem: Some("the traffic command failed\n  1 test failed".to_owned()),
        ..clean()
    };
    let empty_shard = scan_of(Vec::new());
    assert_eq!(Findings::new(&empty_shard, &none).status(), Status::Pass);
    let all_ignored = ScanReport {
        distinct: 0,
        ..empty_shard
    };
    let mut cut_short = clean();
    cut_short.races[0].coverage = Coverage::CutShort("time is up".to_owned().into());
    let mut mostly_skipped = clean();
    mostly_skipped
        .races
        .extend([skipped("POST /b"), skipped("POST /c")]);
    for (scan, is_interrupted, expected) in [
        (mostly_skipped, false, "most requests were skipped"),
        (refused, false, "no request that writes has succeeded"),
        (
            unreached,
            false,
            "Not reached: 5 tests, because the time limit of the scan was reached",
        ),
        (large_change, false, "the time ran out"),
        (skipped_change, false, "every request was skipped"),
        (cut_short, false, "no race ran to its end"),
        (ScanReport::default(), false, "no request was recorded"),
        (all_ignored, false, "excluded or not selected"),
        (
            scan_of(vec![skipped("POST /a")]),
            false,
            "every request was skipped",
        ),
        (failed, false, "1 test failed"),
        (clean(), true, "interrupted"),
    ] {
        let findings = Findings {
            is_interrupted,
            ..Findings::new(&scan, &none)
        };
        assert_eq!(findings.status(), Status::Inconclusive);
        let text = render(&findings, false);
        assert!(text.contains(expected), "{text}");
        assert!(!text.contains("No race found"), "{text}");
        assert!(formats::junit(&findings).contains("errors=\"1\""));
        assert_eq!(formats::annotations(&findings)[0].level, "error");
    }
}

#[test]
fn a_pull_request_passes_only_with_its_changed_routes_finished_and_time_to_spare() {
    let status = |route, coverage, has_timed_out_probes| {
        let mut races = ["POST /a", "POST /b", route].map(|route| race(&[route], Vec::new()));
        races[2].coverage = coverage;
        let scan = ScanReport {
            change: Some(ChangeReport {
                changed_routes: ["POST /changed".to_owned()].into(),
                ..ChangeReport::default()
            }),
            has_timed_out_probes,
            ..scan_of(races.into())
        };
        Findings::new(&scan, &Policy::default()).status()
    };
    let hangs = || Reason::from("it hangs".to_owned());
    assert_eq!(
        status("POST /changed", Coverage::Complete, false),
        Status::Pass
    );
    assert_eq!(
        status("POST /other", Coverage::Skipped(hangs()), false),
        Status::Pass
    );
    for (route, coverage, has_timed_out_probes) in [
        ("POST /changed", Coverage::Skipped(hangs()), false),
        ("POST /changed", Coverage::CutShort(hangs()), false),
        ("POST /changed", Coverage::Complete, true),
        ("POST /other", Coverage::CutShort(Reason::OutOfTime), false),
    ] {
        assert_eq!(
            status(route, coverage, has_timed_out_probes),
            Status::Inconclusive
        );
    }
}

#[test]
fn a_pull_request_does_not_pass_if_no_request_to_a_changed_route_has_succeeded() {
    for (failed, expected) in [("POST /a", Status::Inconclusive), ("POST /b", Status::Pass)] {
        let scan = ScanReport {
            change: Some(ChangeReport {
                changed_routes: ["POST /a".to_owned()].into(),
                ..ChangeReport::default()
            }),
            failed_routes: vec![failed.to_owned()],
            ..scan_of(vec![race(&["POST /a"], Vec::new())])
        };
        assert_eq!(Findings::new(&scan, &policy(Vec::new())).status(), expected);
    }
}

#[test]
fn the_race_of_a_refused_request_does_not_hide_that_a_similar_one_was_skipped() {
    let refused = RaceReport {
        uncommitted: rowlock_reports::scan::Uncommitted::Part,
        ..race(&["POST /a"], Vec::new())
    };
    let skipped = RaceReport::skipped(refused.race.clone(), "it hangs".to_owned());
    let scan = scan_of(vec![refused, skipped]);
    let findings = Findings::new(&scan, &policy(Vec::new()));
    assert_eq!(findings.status(), Status::Inconclusive);
}

#[test]
fn unreached_tests_whose_requests_were_raced_lack_only_additional_races() {
    let scan = ScanReport {
        unreached_tests: Some((12, Reason::OutOfTime)),
        calls: 1,
        ..scan_of(vec![race(&["POST /a"], Vec::new())])
    };
    let text = render(&Findings::new(&scan, &policy(Vec::new())), false);
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    for part in [
        "not counted: their additional races, such as pairs of different requests or calls advice: raise",
        "Not raced: 3 requests or calls with the route and tables of an earlier one",
    ] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn the_terminal_and_the_page_count_the_same_requests_and_calls() {
    let skipped =
        |routes: &[&str]| RaceReport::skipped(race(routes, Vec::new()).race, Reason::OutOfTime);
    let mut call = skipped(&["call c"]);
    call.race.basis.is_call = [true, true];
    let scan = ScanReport {
        unreached_tests: Some((2, Reason::OutOfTime)),
        ..scan_of(vec![
            skipped(&["POST /a"]),
            race(&["POST /a"], Vec::new()),
            skipped(&["POST /b"]),
            skipped(&["POST /a", "POST /b"]),
            call,
        ])
    };
    let findings = Findings::new(&scan, &Policy::default());
    let page = html::render(&formats::page(&findings));
    for text in [render(&findings, false), render(&findings, true), page] {
        for count in [
            "Raced 1 of 2 requests that write, 0 of 1 direct call",
            "Skipped: 1 request, 1 direct call and 2 additional races",
        ] {
            assert!(text.contains(count), "{text}");
        }
    }
}

#[test]
fn a_pass_names_the_routes_that_never_succeeded() {
    let scan = ScanReport {
        failed_routes: vec!["POST /orders".to_owned()],
        ..scan_of(vec![race(&["POST /login"], Vec::new())])
    };
    let json = formats::json(&Findings::new(&scan, &policy(Vec::new())), 0);
    assert!(
        json.contains("because no request succeeded: POST /orders."),
        "{json}"
    );
}

#[test]
fn a_pass_counts_the_pairs_of_routes_that_were_not_raced() {
    for (alike, start) in [(0, "Not raced:"), (3, "races those too), and")] {
        let scan = ScanReport {
            alike,
            unraced_pairs: 2,
            ..scan_of(vec![race(&["POST /a"], Vec::new())])
        };
        let json = formats::json(&Findings::new(&scan, &policy(Vec::new())), 0);
        let expected = format!("{start} a total of 2 pairs of routes, which the notes describe");
        assert!(json.contains(&expected), "{json}");
    }
}

#[test]
fn the_worst_finding_that_fails_decides_the_status() {
    for (kind, fail_on, expected) in [
        (FindingKind::Lost, FailOn::Violated, Status::Fail),
        (FindingKind::Differs, FailOn::Violated, Status::Pass),
        (FindingKind::Differs, FailOn::Error, Status::Review),
        (FindingKind::Error, FailOn::Error, Status::Review),
    ] {
        let scan = scan_of(vec![race(&["POST /a"], vec![occurrence(kind, "a", None)])]);
        let policy = Policy {
            fail_on,
            ..Policy::default()
        };
        let findings = Findings::new(&scan, &policy);
        assert_eq!(findings.status(), expected, "{kind} with {fail_on:?}");
        assert!(!render(&findings, false).contains("No race found"));
    }
}

#[test]
fn a_finding_for_review_says_so_and_names_the_option_that_lets_it_pass() {
    for (kind, fail_on, expected) in [
        (FindingKind::Lost, FailOn::Error, [false, false]),
        (FindingKind::Differs, FailOn::Error, [true, true]),
        (FindingKind::Differs, FailOn::Violated, [true, false]),
    ] {
        let scan = ScanReport {
            option_prefix: "rowlock-",
            ..scan_of(vec![race(&["POST /a"], vec![occurrence(kind, "a", None)])])
        };
        let policy = Policy {
            fail_on,
            ..Policy::default()
        };
        let text = render(&Findings::new(&scan, &policy), false);
        let words = Vec::from_iter(text.split_whitespace()).join(" ");
        let parts = [
            "= for review:",
            "exit code 6, unless you pass --rowlock-fail-on violated",
        ];
        assert_eq!(parts.map(|part| words.contains(part)), expected, "{text}");
    }
}

#[test]
fn a_check_goes_on_after_a_violation_that_the_baseline_accepts() {
    let directory = directory();
    fs::write(directory.path().join("bank.toml"), LOST_UPDATE).unwrap();
    let check = |options: &[&str]| {
        rowlock(
            directory.path(),
            &[&["check", "bank.toml"], options].concat(),
        )
    };
    assert_reports(&check(&[]), 1, &["Reported success, but its write is lost"]);
    assert_reports(&check(&["--update-baseline"]), 0, &["Added 1 line"]);
    let text = fs::read_to_string(directory.path().join(Baseline::FILE)).unwrap();
    assert!(
        text.contains("\nlost account.balance request | SELECT@"),
        "{text}"
    );
    assert_reports(&check(&[]), 0, &["holds; 1 finding accepted"]);
}

#[test]
fn the_formats_for_tools_point_at_the_source_line() {
    let scan = bank(0);
    let findings = Findings::new(&scan, &policy(Vec::new()));
    let annotations = formats::annotations(&findings).into_iter();
    let heads = annotations.map(|a| format!("{} {:?} {:?} {}\n", a.level, a.file, a.line, a.title));
    expect![[r#"
        error Some("bank.py") Some(13) error[check-then-update]: account differs
        error Some("test_bank.py") None error[answer]: card differs
        error Some("bank.py") Some(4) error[check-then-update]: users differs
        notice None None Some requests were skipped or cut short
    "#]]
    .assert_eq(&String::from_iter(heads));

    let sarif = formats::sarif(&findings, "1.0", &|path| Some(path.to_owned()));
    let sarif: Value = serde_json::from_str(&sarif).unwrap();
    let result = &sarif["runs"][0]["results"][0];
    assert_eq!(result["ruleId"], "scan/check-then-update");
    let place = &result["locations"][0]["physicalLocation"];
    assert_eq!(place["region"]["startLine"], 13);
    assert!(result["codeFlows"].is_array());
    let related = result["relatedLocations"].as_array().unwrap().iter();
    let lines = related.map(|place| &place["physicalLocation"]["region"]["startLine"]);
    assert_eq!(Vec::from_iter(lines), [12, 13]);

    let junit = formats::junit(&findings);
    let tags = junit.lines().map(str::trim);
    let tags = tags.filter(|tag| {
        let shown = ["<test", "<skipped", "<property"];
        shown.iter().any(|start| tag.starts_with(start))
    });
    expect![[r#"
        <testsuites name="rowlock" tests="5" skipped="1" failures="3" errors="0">
        <testsuite name="rowlock scan" tests="5" skipped="1" errors="0" failures="3">
        <testcase name="check-then-update at bank.py:13" classname="test_bank.py::test_it" file="bank.py" line="13">
        <property name="check" value="bank.py:12"/>
        <property name="act" value="bank.py:13"/>
        <testcase name="answer at DELETE /cards/{id}" classname="test_bank.py::test_it" file="test_bank.py">
        <testcase name="check-then-update at bank.py:4" classname="test_bank.py::test_it" file="bank.py" line="4">
        <testcase name="POST /upload" classname="test_bank.py::test_it">
        <skipped message="it hangs"/>
        <testcase name="POST /import" classname="test_bank.py::test_it">"#]].assert_eq(&Vec::from_iter(tags).join("\n"));

    let json = formats::json(&findings, 1);
    let (first, rest) = json.split_once('\n').unwrap();
    let first: Value = serde_json::from_str(first).unwrap();
    assert_eq!(first["pattern"], "lost update");
    assert_eq!(first["blame"][0]["check"]["location"]["line"], 12);
    assert_eq!(first["blame"][0]["act"]["location"]["line"], 13);
    assert_eq!(first["wrong_rows"][0]["concurrent"][0][1], "70");
    assert_eq!(first["wrong_rows"][0]["serial"][0][1], "40");
    assert_eq!(first["fixes"]["found"][0]["kind"], "lock");
    expect![[r#"
        {"schema":2,"type":"finding","status":"new","level":"error","number":2,"rule":"answer","message":"card differs","verdict":"review","kind":"answer","subjects":["card"],"key":"answer card DELETE /cards/{id}","other_keys":[],"fails":true,"tables":[],"races":1,"routes":["DELETE /cards/{id}"],"basis":"plain","test":"test_bank.py::test_it","detail":"card differs","answers":["200","200"],"server":"PostgreSQL 18.1","other_routes":[],"other_bases":[],"command":"pytest --rowlock-scan --rowlock-only 'DELETE /cards/{id}'","text":"error[answer]: card differs\n  Check this: the answer differs, in DELETE /cards/{id}\n  Sent twice at once, both requests got 200.\n  Card differs.\n  test: test_bank.py::test_it\n  repeat it: pytest --rowlock-scan --rowlock-only 'DELETE /cards/{id}'\n"}
        {"schema":2,"type":"finding","status":"new","level":"error","number":3,"rule":"check-then-update","message":"users differs","verdict":"review","kind":"error","subjects":["users"],"key":"check-then-update account join@9ad847","other_keys":[],"fails":true,"tables":["account"],"races":1,"routes":["POST /users"],"basis":"plain","test":"test_bank.py::test_it","location":{"file":"bank.py","line":4,"function":"join"},"detail":"users differs","answers":["200","200"],"server":"PostgreSQL 18.1","other_routes":[],"other_bases":[],"command":"pytest --rowlock-scan --rowlock-only 'POST /users'","text":"error[check-then-update]: users differs\n  Unhandled error; the data is right, in POST /users\n  Sent twice at once, both requests got 200.\n  users differs.\n  if harmless, at bank.py:4: # rowlock: ignore[check-then-update] REASON\n  test: test_bank.py::test_it\n  repeat it: pytest --rowlock-scan --rowlock-only 'POST /users'\n"}
        {"all_runs":0,"basis":"plain","routes":["POST /users"],"runs":5,"schema":2,"test":"test_bank.py::test_it","type":"raced"}
        {"all_runs":0,"basis":"plain","routes":["POST /deposit","POST /withdraw"],"runs":5,"schema":2,"test":"test_bank.py::test_it","type":"raced"}
        {"all_runs":0,"basis":"plain","routes":["POST /withdraw"],"runs":5,"schema":2,"test":"test_bank.py::test_it","type":"raced"}
        {"all_runs":0,"basis":"plain","routes":["DELETE /cards/{id}"],"runs":5,"schema":2,"test":"test_bank.py::test_it","type":"raced"}
        {"advice":"to exclude the route, use --exclude","all_runs":0,"basis":"plain","cause":"other","reason":"it hangs","routes":["POST /upload"],"runs":5,"schema":2,"test":"test_bank.py::test_it","type":"skipped"}
        {"advice":"raise --max-time, or divide the scan with --shard","all_runs":0,"basis":"plain","cause":"time-budget","reason":"the time limit of the scan was reached","routes":["POST /import"],"runs":5,"schema":2,"test":"test_bank.py::test_it","type":"cut-short"}
        {"accepted":0,"all_runs":48,"calls":0,"cut_short":1,"distinct":5,"distinct_calls":0,"distinct_calls_raced":0,"distinct_raced":4,"errors":3,"exit_code":1,"failed":0,"failed_routes":[],"failing":3,"message":"3 errors. Details: rowlock show N. Accept: rowlock accept [N...]","new":3,"notes":[],"probe_runs":{"limit":0,"rival":0},"problem":null,"raced":5,"requests":20,"runs":30,"runs_by_basis":{},"schema":2,"server_starts":5,"since":null,"skipped":1,"tests":4,"type":"summary","unmatched":0,"unreached_tests":0,"writing":9}
    "#]].assert_eq(rest);

    let page = html::render(&formats::page(&findings));
    for part in ["3 errors", "bank.py:12", "it hangs", "Checked: "] {
        assert!(page.contains(part), "{part}");
    }
}

#[test]
fn the_saved_report_is_shown_and_accepted_without_another_scan() {
    let directory = directory();
    let project = directory.path();
    let run = |words: &[&str]| rowlock(project, words);
    assert_reports(&run(&["accept"]), 2, &["there is no .rowlock/report.json"]);
    let json = formats::json(&Findings::new(&bank(0), &Policy::default()), 1);
    last_scan::save(project, &json).unwrap();
    assert_eq!(
        fs::read_to_string(project.join(".rowlock/.gitignore")).unwrap(),
        "*\n"
    );
    assert_reports(
        &run(&["show", "1"]),
        0,
        &["SELECT balance", "repeat it: pytest"],
    );
    assert_reports(&run(&["accept", "1", "4"]), 2, &["the last one is 3"]);
    assert_reports(
        &run(&["show", "4"]),
        2,
        &["has replaced any earlier report"],
    );
    let (_, text) = run(&["show", ".rowlock/report.json", "4"]);
    assert!(
        text.contains("no finding 4") && !text.contains("replaced"),
        "{text}"
    );
    assert_reports(&run(&["accept", "1"]), 0, &["Added 1 line"]);
    fs::write(project.join("ci.json"), json.lines().next().unwrap()).unwrap();
    assert_reports(
        &run(&["accept", "ci.json"]),
        2,
        &["not the complete JSON report"],
    );
    fs::write(project.join("ci.json"), json).unwrap();
    assert_reports(&run(&["accept", "ci.json"]), 0, &["Added 2 lines"]);
    assert_reports(&run(&["accept"]), 0, &["Added 0 lines"]);
    let path = project.join(Baseline::FILE);
    expect![[r#"
        rowlock baseline 2
        # The accepted findings, each as RULE TABLES FUNCTION@CHECKSUM or KIND SUBJECTS ROUTES | CHECK > ACT.
        # Add a reason after a `#`. Delete a line to have its finding reported again.
        check-then-update account join@9ad847  # bank.py
        check-then-update account withdraw@76ab43  # bank.py
        answer card DELETE /cards/{id}
    "#]].assert_eq(&fs::read_to_string(&path).unwrap());

    // The lines have moved, and a new test shows a worse outcome on another route.
    let mut later = bank(7);
    let worse = occurrence(FindingKind::Twice, "mail", Some((10, "join")));
    later.races.push(race(&["POST /invite"], vec![worse]));
    let findings = Findings::new(&later, &policy(Baseline::read(&path).unwrap().entries()));
    assert_eq!((findings.new.len(), findings.unmatched), (0, 0));

    let scan = run(&[
        "scan",
        "--update-baseline",
        "--server",
        "false",
        "--",
        "false",
    ]);
    assert_reports(&scan, 2, &["run `rowlock accept`"]);
}

#[test]
fn accept_finds_the_project_and_names_all_that_it_accepts() {
    let directory = directory();
    let project = directory.path();
    let inner = project.join("shop");
    fs::create_dir(&inner).unwrap();
    fs::create_dir_all(project.join(".git")).unwrap();
    let found = [1, 20].map(|line| occurrence(FindingKind::Twice, "a", Some((line, "post"))));
    let scan = scan_of(vec![race(&["POST /a"], found.into())]);
    let json = formats::json(&Findings::new(&scan, &Policy::default()), 1);
    fs::write(inner.join("ci.json"), &json).unwrap();
    let run = |words: &[&str]| rowlock(&inner, words);
    assert_reports(
        &run(&["accept", "ci.json", "1"]),
        0,
        &["also accepts error 2"],
    );
    assert!(project.join(Baseline::FILE).exists());

    last_scan::save(project, &json.replace("\"fails\":true", "\"fails\":false")).unwrap();
    assert_reports(&run(&["accept"]), 0, &["no failing errors"]);
    last_scan::remove(project).unwrap();
    assert_reports(&run(&["accept"]), 2, &["there is no .rowlock/report.json"]);
}

#[test]
fn the_report_is_not_saved_through_a_link() {
    let directory = directory();
    std::os::unix::fs::symlink(".", directory.path().join(".rowlock")).unwrap();
    assert!(last_scan::save(directory.path(), "").is_err());
    assert!(last_scan::remove(directory.path()).is_err());
    assert!(!directory.path().join(".gitignore").exists());
}

#[test]
fn settings_come_from_either_file() {
    let keys = "ignore = ['a.b']\nexclude = ['/admin/*']\nbaseline = 'ci/races.txt'\n\
                max-time = '2min'\nallow-services = ['localhost:1']\ntrust-services = []\n";
    for (file, table) in [
        ("pyproject.toml", "[tool.ruff]\nx = 1\n[tool.rowlock.scan]"),
        ("rowlock.toml", "[scan]"),
    ] {
        let directory = directory();
        fs::write(directory.path().join(file), format!("{table}\n{keys}")).unwrap();
        let settings = Settings::read(directory.path()).unwrap();
        assert_eq!(settings.ignore, ["a.b"]);
        assert_eq!(settings.excluded_routes, ["/admin/*"]);
        let baseline = directory.path().join("ci/races.txt");
        assert_eq!(settings.baseline, Some(baseline));
        assert_eq!(settings.max_time, Some(Duration::from_secs(120)));
        assert_eq!(settings.services.allowed.len(), 1);
    }
}

#[test]
fn a_mistake_in_a_file_is_reported_at_its_place_before_anything_runs() {
    let scan = |directory: &Path| rowlock(directory, &["scan", "--server", "false", "--", "false"]);
    for (file, content, expected) in [
        (
            "pyproject.toml",
            "[tool.rowlock.scan]\nallow_services = []",
            ["pyproject.toml:2:1", "`allow-services`"],
        ),
        (
            "rowlock.toml",
            "[scan]\nmax-time = 'soon'",
            ["rowlock.toml:2:12", "invalid duration"],
        ),
        (
            "rowlock.toml",
            "[scan]\nbaseline = '../elsewhere.txt'",
            ["rowlock.toml:2:12", "outside"],
        ),
        (
            "rowlock.toml",
            "[scan]\nbaseline = 'missing.txt'",
            ["missing.txt does not exist", "create an empty file"],
        ),
        (
            Baseline::FILE,
            "rowlock baseline 2\n<<<<<<< HEAD",
            ["rowlock-baseline.txt:2:1", "not an entry"],
        ),
        (
            Baseline::FILE,
            "# Old.\nwrong-rows a b.py:f",
            ["rowlock-baseline.txt:2:1", "--update-baseline"],
        ),
        (
            "rowlock.toml",
            "fail-on = 'all'",
            ["rowlock.toml:1:11", "violated or error"],
        ),
    ] {
        let directory = directory();
        fs::write(directory.path().join(file), content).unwrap();
        assert_reports(&scan(directory.path()), 2, &expected);
    }
}

#[test]
fn a_race_that_is_cut_short_does_not_repeat_a_finding_without_its_lines() {
    let findings_with = |coverage, table| {
        let unexplained = RaceReport {
            coverage,
            ..race(
                &["POST /a"],
                vec![occurrence(FindingKind::Lost, table, None)],
            )
        };
        let explained = occurrence(FindingKind::Lost, "account", Some((12, "withdraw")));
        let scan = scan_of(vec![unexplained, race(&["POST /a"], vec![explained])]);
        let findings = Findings::new(&scan, &Policy::default()).new;
        let mut checks = Vec::from_iter(findings.iter().map(|found| found.occurrence.blame.len()));
        checks.sort_unstable();
        checks
    };
    let cut_short = || Coverage::CutShort(Reason::OutOfTime);
    assert_eq!(findings_with(cut_short(), "account"), [1]);
    assert_eq!(findings_with(cut_short(), "entry"), [0, 1]);
    assert_eq!(findings_with(Coverage::Complete, "account"), [0, 1]);
}
