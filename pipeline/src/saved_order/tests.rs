use rowlock_model::redact::Secrets;

use super::*;
use crate::run::Source;

const FILE: &str = "\
rowlock schedule 1
title: worker hunter2x
database: postgres
isolation: read committed
process a
process b
with faults: delay,crash
with seed: 3
with stage: search
with delays: 1
with clock: 0
with pings: false
with seeds: {\"0\":[[1,100],[2]]}
setup: INSERT INTO t VALUES ('hunter2x')

events
a #0: SELECT 'hunter2x'
b #0: UPDATE t SET n = 4711
";

fn order(text: &str) -> SavedOrder {
    let file = ScheduleFile::parse(Source::new("x", text)).unwrap();
    SavedOrder::new(Path::new("x"), file).unwrap()
}

/// Returns the verdict of a replay of `FILE` that has run the events of `text`.
fn conclusion(verdict: Verdict, text: &str) -> Verdict {
    let mut found = Exploration::new(verdict, Scope::default());
    order(FILE).conclude(&mut found, &order(text).file.schedule.events, None);
    found.verdict
}

#[test]
fn the_conditions_are_written_as_they_are_read() {
    let saved = order(FILE);
    assert_eq!(saved.finder.to_conditions(), saved.file.conditions[2..]);
}

#[test]
fn a_replay_never_passes() {
    let sample = Verdict::Incomplete(IncompleteReason::NoViolation(String::new()));
    for pass in [Verdict::Holds, sample] {
        assert!(matches!(
            conclusion(pass, FILE),
            Verdict::Incomplete(IncompleteReason::Stopped(_))
        ));
    }
}

#[test]
fn another_statement_or_process_is_a_departure_but_another_value_is_not() {
    for (old, new, expected) in [
        ("4711", "4712", "no longer fails"),
        ("SELECT", "VALUES", "at step 1 of 2"),
        ("b #0", "a #1", "at step 2 of 2"),
        ("b #0", "#", "at step 2 of 2"),
    ] {
        let ended = Verdict::Incomplete(IncompleteReason::OneSchedule);
        let verdict = conclusion(ended, &FILE.replace(old, new)).to_string();
        assert!(verdict.contains(expected), "{verdict}");
    }
}

#[test]
fn an_outline_has_the_order_but_no_value() {
    let file = order(FILE).file;
    let secrets = Secrets::none().with("hunter2x");
    assert!(outline::has_secret(&file, &secrets));
    assert!(!outline::has_secret(&file, &Secrets::none()));
    let text = outline::of(&file, &secrets).to_string();
    assert!(
        !text.contains("hunter2x") && !text.contains("4711"),
        "{text}"
    );
    assert_eq!(
        likeness::departure(&order(&text).file.schedule.events, &file.schedule.events),
        None
    );
}

#[test]
fn headers_without_a_version_are_read_and_those_of_a_later_one_are_not() {
    let read = |header: &str| {
        let text = FILE.replace("with faults", &format!("{header}with faults"));
        let file = ScheduleFile::parse(Source::new("x", text)).unwrap();
        SavedOrder::from_file(Path::new("x"), file).map(|saved| saved.seed)
    };
    assert_eq!(read(""), Ok(3));
    assert_eq!(read(&format!("with version: {VERSION}\n")), Ok(3));
    // The version is examined before any header whose format may have changed.
    let later = format!("with version: {}\nwith wakeups: new\n", VERSION + 1);
    assert!(
        read(&later)
            .unwrap_err()
            .contains("a later version of Rowlock")
    );
    for invalid in ["0", "-1", "two"] {
        let error = read(&format!("with version: {invalid}\n")).unwrap_err();
        assert!(error.contains("`with version` is invalid"), "{error}");
    }
}

#[test]
fn a_program_may_be_renamed_but_not_moved_or_multiplied() {
    for (then, now, expected) in [
        ("worker-1 worker-2", "mailer-1 mailer-2", true),
        ("web worker", "web mailer", true),
        ("web worker", "worker web", false),
        ("worker-1 worker-2", "web worker", false),
        ("worker-1 worker-2", "worker-1 worker-2 worker-3", false),
    ] {
        let is_same = requirements::are_same_processes(then, now);
        assert_eq!(is_same, expected, "{then} and {now}");
    }
}

#[test]
fn a_check_must_allow_the_faults_in_the_order_and_no_others() {
    for (events, faults, is_allowed) in [
        ("", "none", true),
        ("a crash\n", "crash", true),
        ("a crash\n", "crash,drop,error", true),
        ("a crash\n", "delay,drop", false),
        ("a crash\nb crash\n", "crash", false),
        ("a crash\nb crash\n", "crash=2", true),
        ("+5s\na 'wake up' #1\na #2: SELECT 1\n", "none", true),
        ("+5s\na #1: SELECT 1\n", "crash", false),
    ] {
        let saved = order(&format!("{FILE}{events}"));
        let obstacle = saved.forbidden_fault(&saved.allowed.with_faults(faults).unwrap());
        assert_eq!(obstacle.is_none(), is_allowed, "{events} with {faults}");
    }
}

#[test]
fn a_replay_without_its_fault_is_not_taken_for_a_fix() {
    for fault in ["a crash\n", "+5s\na #1: SELECT 1\n"] {
        let saved = order(&format!("{FILE}{fault}"));
        assert_eq!(saved.missed_fault(&saved.file.schedule.events), None);
        let events = &order(FILE).file.schedule.events;
        let ended = Verdict::Incomplete(IncompleteReason::OneSchedule);
        let mut found = Exploration::new(ended, Scope::default());
        saved.conclude(&mut found, events, saved.missed_fault(events));
        let (result, reason) = saved.take_result().unwrap();
        assert_eq!(result, OrderResult::Inapplicable(Obstacle::FaultMissed));
        assert!(
            reason.contains("has not struck") && !reason.contains("fix"),
            "{reason}"
        );
    }
}

#[test]
fn a_fault_counts_only_after_the_saved_steps_of_its_process() {
    let saved = order(&format!("{FILE}a #1: UPDATE t SET n = 1\na crash\n"));
    for (events, has_struck) in [
        ("a #1: update t set n = 2\na crash\n", true),
        ("a #1: SELECT 1\na #2: UPDATE t SET n = 1\na crash\n", true),
        ("a #1: UPDATE t SET n = 1\nb #1: COMMIT\na crash\n", true),
        ("a #1: SELECT 1\na crash\n", false),
        ("a #1: UPDATE t SET n = 1\na #2: COMMIT\na crash\n", false),
        ("a crash\n", false),
    ] {
        let events = order(&format!("{FILE}{events}")).file.schedule.events;
        assert_eq!(
            saved.missed_fault(&events).is_none(),
            has_struck,
            "{events:?}"
        );
    }
}

#[test]
fn a_check_must_allow_as_many_delays_as_the_moves_have() {
    let mut saved = order(&FILE.replace("delay,crash", "delay=3"));
    let moves = "stops=0 late-starts=false parses=false\n0 delay 5 ms\n0 delay 5 ms";
    saved.finder = Finder::Server {
        wakeups: None,
        delays: Some(3),
        moves: moves.parse().unwrap(),
    };
    for (faults, is_allowed) in [("delay=1", false), ("delay=2", true), ("delay=3", true)] {
        let obstacle = saved.forbidden_fault(&saved.allowed.with_faults(faults).unwrap());
        assert_eq!(obstacle.is_none(), is_allowed, "{faults}");
    }
}
