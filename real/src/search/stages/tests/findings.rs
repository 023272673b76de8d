//! The choice of the counterexamples that are reproduced and reported.

use rowlock_model::Guarantee;
use rowlock_model::finding::FindingKind::{Differs, Lost, Twice};
use rowlock_model::observed::WindowStart;

use super::*;
use crate::search::run::tests::case_of;
use crate::search::run::{Breach, Move, RunRecord};
use crate::search::stages::counterexample::Counterexample;
use crate::search::stages::{Findings, is_judged};

fn of_run(finding: Option<Finding>, is_lockstep: bool, waits: u64) -> Counterexample {
    let breach = Breach {
        property: Guarantee::NoRace.into(),
        detail: String::new(),
        finding,
    };
    let mut run = RunRecord {
        breaches: vec![breach],
        waits,
        ..RunRecord::default()
    };
    run.path.is_lockstep = is_lockstep;
    Counterexample::all(&case_of(&[2]), &run, None).remove(0)
}

/// Returns a counterexample for which the statement at which its race begins has not been located.
fn plain(kind: FindingKind, tables: &[&str]) -> Counterexample {
    of_run(Some(finding(kind, tables)), false, 0)
}

/// Returns a counterexample whose race has been located, and begins at this step of the first
/// process.
fn window(step: usize, kind: FindingKind, tables: &[&str]) -> Counterexample {
    Counterexample {
        order: vec![(0, Move::Release(0)); step + 1],
        window_start: Some(WindowStart {
            step,
            enclosing: Vec::new(),
            if_fresh: None,
        }),
        ..plain(kind, tables)
    }
}

/// Returns the findings after adding these counterexamples. Each comes with the event that its
/// reproduction blames, if any. The `detail` of each violation is set to its index in `all`.
fn findings_of(all: Vec<(Counterexample, Option<usize>)>) -> Findings {
    let mut findings = Findings::default();
    for (index, (found, check)) in all.into_iter().enumerate() {
        let mut violation = found.violation.clone();
        violation.detail = index.to_string();
        if let Some(event) = check {
            blame(&mut violation, event);
        }
        findings.select(&found);
        findings.add(found, violation);
    }
    findings
}

#[test]
fn a_counterexample_supersedes_those_that_add_nothing() {
    let lost = |is_lockstep, waits| of_run(Some(finding(Lost, &["x"])), is_lockstep, waits);
    let mut of_other_process = window(0, Lost, &["x"]);
    of_other_process.order[0].0 = 1;
    // The last column says whether the first supersedes the second, and the reverse.
    let table = [
        (lost(false, 0), lost(false, 0), [true, true]),
        (lost(false, 0), lost(false, 1), [true, false]),
        (lost(false, 1), lost(true, 0), [true, false]),
        (plain(Lost, &["x", "y"]), plain(Lost, &["x"]), [true, false]),
        (plain(Twice, &["x"]), plain(Lost, &["x"]), [false, false]),
        (window(0, Lost, &["x"]), plain(Lost, &["x"]), [true, false]),
        (
            window(0, Lost, &["x"]),
            plain(Lost, &["x", "y"]),
            [false, false],
        ),
        (
            window(0, Lost, &["x"]),
            window(0, Lost, &["y"]),
            [true, true],
        ),
        (
            window(0, Twice, &["x"]),
            window(0, Lost, &["y"]),
            [true, false],
        ),
        (
            window(0, Lost, &["x"]),
            window(1, Lost, &["x"]),
            [false, false],
        ),
        (window(0, Lost, &["x"]), of_other_process, [false, false]),
        (of_run(None, false, 0), lost(false, 0), [false, false]),
    ];
    for (row, (first, second, expected)) in table.into_iter().enumerate() {
        assert_eq!(
            [first.supersedes(&second), second.supersedes(&first)],
            expected,
            "row {row}"
        );
    }
}

#[test]
fn a_violation_reproduces_one_that_is_no_more_severe() {
    let reproduces = |kind| plain(Lost, &["x"]).is_reproduced_by(&plain(kind, &["y"]).violation);
    assert_eq!([Twice, Lost, Differs].map(reproduces), [true, true, false]);
}

#[test]
fn a_failure_comes_from_the_judge_only_if_it_has_a_finding() {
    for (property, kind, expected) in [
        (Guarantee::NoRace.into(), Some(Lost), true),
        (Property::Failed, Some(FindingKind::Failed), true),
        (Property::Failed, None, false),
        (Property::Stuck, Some(FindingKind::Stuck), false),
    ] {
        let violation = Violation {
            property,
            ..of_run(kind.map(Finding::of), false, 0).violation
        };
        assert_eq!(is_judged(&violation), expected);
    }
}

#[test]
fn an_order_that_only_combines_known_windows_is_not_new() {
    let mut findings = Findings::default();
    findings.select(&window(0, Lost, &["x"]));
    findings.select(&window(2, Lost, &["y"]));
    findings.select(&plain(Lost, &["z"]));
    assert!(!findings.is_new(&plain(Lost, &["x", "y"])));
    assert!(!findings.is_new(&plain(Differs, &["x"])));
    assert!(!findings.is_new(&plain(Lost, &["z"])));
    assert!(!findings.is_new(&window(0, Lost, &["x"])));
    assert!(findings.is_new(&plain(Twice, &["x"])));
    assert!(findings.is_new(&plain(Lost, &["x", "z"])));
    assert!(findings.is_new(&window(4, Lost, &["x"])));
}

#[test]
fn the_report_has_the_best_counterexample_of_each_race() {
    let lockstep = || of_run(Some(finding(Lost, &["x"])), true, 0);
    let x = || plain(Lost, &["x"]);
    let both = || plain(Lost, &["x", "y"]);
    let x_window = || window(0, Lost, &["x"]);
    let y_window = || window(2, Lost, &["y"]);
    let later_stage = || Counterexample {
        is_later_stage: true,
        ..y_window()
    };
    // Returns the indexes of the reported counterexamples. For example, "10" is the second and then
    // the first.
    let kept = |all| {
        String::from_iter(
            findings_of(all)
                .violations()
                .map(|violation| &*violation.detail),
        )
    };

    // The most severe comes first.
    assert_eq!(kept(vec![(x(), None), (plain(Twice, &["y"]), None)]), "10");
    // A more readable order replaces an earlier one only if that blames no statement.
    assert_eq!(kept(vec![(lockstep(), None), (x(), None)]), "1");
    assert_eq!(kept(vec![(lockstep(), Some(0)), (x(), None)]), "0");
    assert_eq!(kept(vec![(lockstep(), Some(0)), (x(), Some(0))]), "0");
    // If two blame the same statement, the more severe kind wins. For equal kinds, the located race
    // wins.
    assert_eq!(
        kept(vec![(x(), Some(0)), (plain(Twice, &["x"]), Some(0))]),
        "1"
    );
    assert_eq!(
        kept(vec![(plain(Twice, &["x"]), Some(0)), (x_window(), Some(0))]),
        "0"
    );
    assert_eq!(kept(vec![(x(), Some(0)), (x_window(), Some(0))]), "1");
    assert_eq!(
        kept(vec![(x_window(), Some(0)), (y_window(), Some(0))]),
        "0"
    );
    // An order is dropped once located races with a known cause account for its whole finding.
    assert_eq!(kept(vec![(both(), None), (x_window(), Some(0))]), "10");
    assert_eq!(
        kept(vec![
            (both(), None),
            (x_window(), Some(0)),
            (y_window(), Some(2))
        ]),
        "12"
    );
    assert_eq!(
        kept(vec![(plain(Differs, &["x"]), None), (x_window(), None)]),
        "10"
    );
    // A race that may be only a later part of another is reported only if it has a cause of its
    // own, or if nothing else is reported.
    assert_eq!(
        kept(vec![(x_window(), Some(0)), (later_stage(), None)]),
        "0"
    );
    assert_eq!(
        kept(vec![(x_window(), Some(0)), (later_stage(), Some(2))]),
        "01"
    );
    assert_eq!(kept(vec![(later_stage(), None)]), "0");
}

#[test]
fn each_finding_keeps_its_order() {
    let findings = findings_of(vec![
        (window(0, Lost, &["x"]), Some(0)),
        (window(2, Lost, &["y"]), Some(2)),
    ]);
    let length = |table| findings.order_of(&finding(Lost, &[table])).map(Vec::len);
    assert_eq!(["x", "y", "z"].map(length), [Some(1), Some(3), None]);
}

#[test]
fn a_violation_is_replaced_only_with_a_located_one_that_explains_it() {
    let replaces = |all| {
        findings_of(all)
            .replacement_for(&plain(Lost, &["x"]).violation)
            .is_some()
    };
    assert!(replaces(vec![(window(0, Lost, &["x"]), Some(0))]));
    assert!(!replaces(vec![(window(0, Lost, &["y"]), Some(0))]));
    assert!(!replaces(vec![
        (window(0, Lost, &["x"]), None),
        (window(2, Differs, &["y"]), Some(2))
    ]));
}

#[test]
fn a_panic_does_not_lose_a_violation() {
    let explaining =
        twice(LOST_UPDATE).check_with(|options| options.explain = |_, _| panic!("a bug"));
    let mut runner = twice(TWO_LOST_UPDATES);
    runner.edit = |_, log| assert!(!log[..log.len() - 1].contains(&Traced(Logging)), "a bug");
    for found in [explaining, runner.check_all()] {
        assert!(matches!(found.verdict, Verdict::Violated(_)), "{found}");
        assert!(matches!(
            found.verdict_without_violations(),
            Verdict::Incomplete(_)
        ));
        assert!(
            found.to_string().contains("internal error: a bug"),
            "{found}"
        );
    }
}

#[test]
#[should_panic = "a bug"]
fn a_panic_before_any_finding_is_passed_on() {
    let mut runner = twice(LOST_UPDATE);
    runner.edit = |_, _| panic!("a bug");
    runner.check();
}
