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
    order(FILE).conclude(&mut found, &order(text).file.schedule.events);
    found.verdict
}

#[test]
fn the_conditions_are_written_as_they_are_read() {
    let saved = order(FILE);
    assert_eq!(saved.finder.to_conditions(), saved.file.conditions[1..]);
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
        outline::departure(&order(&text).file.schedule.events, &file.schedule.events),
        None
    );
}
