//! Tests which signs of state in a server's memory a `MemoryWatch` notices, and the sequence of its
//! remedies.

use rowlock_model::schedule::{ProcessId, RequestId, Statement};
use rowlock_model::{DbError, QueryResult, Value};
use rowlock_oracle::{Answer, Participant, StatementSummary, Table};

use super::*;
use crate::search::options::RecordedRequest;
use crate::search::run::tests::case_of;

const READ_SETTING: &str = "SELECT * FROM setting";
const READ_SEAT: &str = "SELECT * FROM seat";
const WRITE_SEAT: &str = "UPDATE seat SET n = 1";

const NOTHING: Remedy = Remedy {
    logs_in_again: false,
    replaces_pair: false,
};
const LOG_IN: Remedy = Remedy {
    logs_in_again: true,
    ..NOTHING
};
const NEW_PAIR: Remedy = Remedy {
    replaces_pair: true,
    ..NOTHING
};
const BOTH: Remedy = Remedy {
    replaces_pair: true,
    ..LOG_IN
};

/// A race between the recorded requests with the numbers 10 and 11. Each reads the table `setting`,
/// and then reads and updates the table `seat`.
struct Race {
    case: Case,
    recordings: [RacedRequest; 2],
}

impl Race {
    fn with_logins(count: usize) -> Race {
        let case = case_of(&[2]);
        let recordings = [10, 11].map(|number| RacedRequest {
            recorded: Arc::new(RecordedRequest {
                number,
                request: case.processes[0].http_requests()[0].clone(),
                rows: "".into(),
                lazy_tables: Vec::new(),
                issued: Vec::new(),
            }),
            status: 200,
            statements: [READ_SETTING, READ_SEAT, WRITE_SEAT]
                .map(String::from)
                .into(),
            logins: vec![Vec::new(); count],
        });
        Race { case, recordings }
    }

    fn watch(&self, login_depth: usize, is_pair_new: bool) -> MemoryWatch<'_> {
        let profile = ServerProfile {
            login_depth,
            ..ServerProfile::default()
        };
        MemoryWatch::new(&self.case, &self.recordings, profile, is_pair_new)
    }

    /// Returns the watch for a later search of the race.
    fn watch_after(&self, earlier: MemoryWatch<'_>) -> MemoryWatch<'_> {
        MemoryWatch::new(&self.case, &self.recordings, earlier.profile, false)
    }
}

fn resolve(sql: &str) -> Option<Reach> {
    let table = if sql == READ_SETTING {
        "setting"
    } else {
        "seat"
    };
    Some(Reach {
        read: [table.into()].into(),
        written: BTreeSet::from_iter((sql == WRITE_SEAT).then(|| table.into())),
        is_opaque: false,
    })
}

/// Returns the events of a process whose statements all have an empty result.
fn events(process: u8, statements: &[&str]) -> Vec<Event> {
    let event = |sql: &&str| Event {
        choice: Choice::Step(ProcessId(process), RequestId(0)),
        actor: process.to_string().into(),
        step: None,
        statement: Some(Statement::new(*sql, Vec::new())),
        outcome: Some(Outcome::Done(QueryResult::default())),
    };
    statements.iter().map(event).collect()
}

fn inspect(watch: &mut MemoryWatch<'_>, statements: &[&str]) -> Result<(), MemorySymptom> {
    watch.inspect(&resolve, &events(0, statements), 0)
}

fn skipped_seat() -> Result<(), MemorySymptom> {
    Err(MemorySymptom::Skipped("seat".into()))
}

/// Tells the watch that the request of the second process has behaved differently than in its test.
/// Returns the remedy, and which set of login requests the next attempt uses (0 for none).
fn depart(watch: &mut MemoryWatch<'_>, is_instance_new: bool) -> (Remedy, usize) {
    let remedy = watch.treat(MemorySymptom::Departure {
        process: 1,
        has_own_rows: true,
        is_instance_new,
    });
    (remedy, watch.profile.login_depth)
}

#[test]
fn a_symptom_gets_a_new_pair_and_then_new_processes_for_every_run() {
    let race = Race::with_logins(2);
    let mut watch = race.watch(0, false);
    assert_eq!(watch.treat(MemorySymptom::Effects), NEW_PAIR);
    assert!(watch.is_warm());
    assert_eq!(watch.treat(MemorySymptom::Unreproduced), NEW_PAIR);
    assert_eq!(watch.cold_reason(), Some(&MemorySymptom::Unreproduced));
    assert!(!race.watch_after(watch).is_warm());
}

#[test]
fn a_departure_is_excused_once_every_login_has_failed_on_a_new_instance_of_a_new_pair() {
    let race = Race::with_logins(2);
    let mut watch = race.watch(0, false);
    for expected in [
        (LOG_IN, 1),
        (LOG_IN, 2),
        (BOTH, 0),
        (LOG_IN, 1),
        (LOG_IN, 2),
        (LOG_IN, 0),
    ] {
        assert!(watch.excused.is_empty());
        assert_eq!(depart(&mut watch, true), expected);
    }
    assert!(watch.is_warm());
    assert_eq!(watch.excused, [1].into());
    assert_eq!(watch.profile.irreproducible, [11].into());
    assert_eq!(race.watch_after(watch).excused, [1].into());
}

#[test]
fn a_server_that_usually_needs_a_login_is_also_tried_without_one() {
    let race = Race::with_logins(1);
    let mut watch = race.watch(1, false);
    for expected in [(LOG_IN, 1), (LOG_IN, 0), (BOTH, 1)] {
        assert_eq!(depart(&mut watch, false), expected);
    }
}

#[test]
fn new_processes_keep_the_login_with_which_a_new_pair_has_served_the_request() {
    let race = Race::with_logins(1);
    let mut watch = race.watch(0, true);
    assert_eq!(depart(&mut watch, true), (LOG_IN, 1));
    assert_eq!(depart(&mut watch, false), (NEW_PAIR, 1));
    assert!(!watch.is_warm() && watch.excused.is_empty());
}

#[test]
fn a_race_without_logins_never_logs_in() {
    let race = Race::with_logins(0);
    let mut watch = race.watch(1, false);
    assert_eq!(depart(&mut watch, false), (NEW_PAIR, 1));
    assert_eq!(depart(&mut watch, true), (NOTHING, 1));
}

#[test]
fn a_server_may_cache_only_the_tables_that_the_race_does_not_write() {
    let race = Race::with_logins(0);
    let mut watch = race.watch(0, true);
    assert_eq!(inspect(&mut watch, &[READ_SETTING, READ_SEAT]), Ok(()));
    assert_eq!(inspect(&mut watch, &[READ_SEAT]), Ok(()));
    assert_eq!(inspect(&mut watch, &[READ_SETTING]), skipped_seat());
    // Identical processes are compared with each other, each by its own statements.
    assert_eq!(
        watch.inspect(&resolve, &events(0, &[READ_SEAT]), 1),
        skipped_seat()
    );
    watch.forget_runs();
    assert_eq!(inspect(&mut watch, &[READ_SETTING]), Ok(()));
}

#[test]
fn a_table_counts_as_written_even_if_only_the_race_writes_it() {
    let mut race = Race::with_logins(0);
    race.recordings
        .iter_mut()
        .for_each(|recording| recording.statements.clear());
    let mut watch = race.watch(0, true);
    assert_eq!(inspect(&mut watch, &[READ_SEAT, WRITE_SEAT]), Ok(()));
    assert_eq!(inspect(&mut watch, &[WRITE_SEAT]), skipped_seat());
}

#[test]
fn another_result_or_an_error_explains_a_skipped_statement() {
    let other_rows = QueryResult {
        rows: [[Value::Int(1)].into()].into(),
        ..QueryResult::default()
    };
    let race = Race::with_logins(0);
    for (sql, outcome, expected) in [
        (
            READ_SEAT,
            Outcome::Done(QueryResult::default()),
            skipped_seat(),
        ),
        (READ_SEAT, Outcome::Done(other_rows), Ok(())),
        (
            READ_SETTING,
            Outcome::Failed(DbError::postgres("40001", "conflict")),
            Ok(()),
        ),
    ] {
        let mut watch = race.watch(0, true);
        inspect(&mut watch, &[READ_SEAT, WRITE_SEAT]).unwrap();
        let mut later = events(0, &[sql]);
        later[0].outcome = Some(outcome);
        assert_eq!(watch.inspect(&resolve, &later, 0), expected);
    }
}

#[test]
fn every_attempt_at_a_fix_is_compared_with_the_original_runs_and_with_the_test() {
    let race = Race::with_logins(0);
    let mut original = race.watch(0, true);
    inspect(&mut original, &[READ_SEAT, WRITE_SEAT]).unwrap();
    let mut trial = race.watch(0, false);
    trial.compare_with(&original.samples);
    // Otherwise a rate limiter that runs out during the trial would count against the fix.
    assert!(trial.excused.is_empty());
    assert_eq!(inspect(&mut trial, &[WRITE_SEAT]), skipped_seat());
    trial.forget_runs();
    assert_eq!(inspect(&mut trial, &[WRITE_SEAT]), skipped_seat());
}

#[test]
fn a_request_must_read_the_written_tables_that_it_read_in_its_test() {
    let race = Race::with_logins(0);
    let mut watch = race.watch(0, true);
    assert!(watch.has_read_as_recorded(&resolve, &events(1, &[READ_SEAT]), 1));
    assert!(!watch.has_read_as_recorded(&resolve, &events(1, &[READ_SETTING, WRITE_SEAT]), 1));
}

#[test]
fn a_difference_is_a_symptom_unless_new_processes_have_it_too() {
    let run = |values: &[i64]| Run {
        initial: Arc::default(),
        tables: vec![Table {
            name: "seat".into(),
            columns: ["n".into()].into(),
            rows: values
                .iter()
                .map(|value| [Value::Int(*value)].into())
                .collect(),
        }],
        events: Vec::new(),
        processes: Vec::new(),
        start_micros: 1_767_261_600_000_000,
        end_micros: 1_767_261_600_000_000,
    };
    let race = Race::with_logins(0);
    let mut watch = race.watch(0, true);
    let first = run(&[1]);
    assert!(!watch.knows_noise());
    assert_eq!(
        watch.symptoms(&first, &run(&[2])),
        [MemorySymptom::Drift(("seat".into(), "n".into()))]
    );
    watch.add_noise(&run(&[3]), &run(&[4]));
    assert!(watch.knows_noise());
    assert_eq!(watch.symptoms(&first, &run(&[2])), []);

    let mut later = run(&[1, 1]);
    later.events.push(rowlock_oracle::Event::new("mail", &[]));
    later.processes.push(Participant {
        group: "a".into(),
        answers: vec![Answer::success()],
        writes: 0,
        summary: StatementSummary::default(),
    });
    assert!(matches!(
        watch.symptoms(&first, &later)[..],
        [
            MemorySymptom::Answers(_),
            MemorySymptom::Effects,
            MemorySymptom::RowCount(_)
        ]
    ));
}
