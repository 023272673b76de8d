//! Tests the accounts of failed jobs on histories that are written as text.
//!
//! A script is a list of steps with semicolons between them. `job a=x b=y` sets columns of the row in the table `job`,
//! and inserts that row if there is none. `job -` deletes it. `+60` waits for as many seconds, and `event` reports a
//! line that is no job. A value is `null`, an integer, `#` for the number of the job, `now`, a time such as `now+30`,
//! or else a text in which `_` is a space.

use std::collections::BTreeMap;

use rowlock_model::{Row, Value};

use super::*;
use crate::history::{EventRole, Record, RowChange, Writer};
use crate::plan::Plan;
use crate::time::SECOND;

const COLUMNS: [&str; 9] = [
    "id", "state", "owner", "attempts", "due", "locked", "error", "ended", "flag",
];

const TABLES: [&str; 4] = ["job", "log", "attempt", "other"];

const ENQUEUE: &str = "job id=# state=ready attempts=0 due=now flag=false";

const STATUS: &str = "job state=running owner=me locked=now attempts=1";

const LEASE: &str = "job owner=me due=now+30";

#[derive(Default)]
struct Run {
    entries: Vec<Entry>,
    rows: BTreeMap<u32, Row>,
    job: u32,
    seconds: i64,
}

impl Run {
    /// Returns a run in which job 1 has been finished by `acknowledgment`, and job 2 has arrived.
    fn new(setup: &str, acknowledgment: &str) -> Run {
        let mut run = Run::default();
        run.play(setup).add_job().report().play(acknowledgment);
        run.rows
            .retain(|table, _| TABLES[*table as usize] == "other");
        run.add_job();
        run
    }

    fn now(&self) -> i64 {
        (1_800_000_000 + self.seconds) * SECOND
    }

    fn record(&mut self, record: Record) -> &mut Run {
        self.entries.push(Entry {
            steps: 0,
            micros: self.now(),
            record,
        });
        self
    }

    fn add_job(&mut self) -> &mut Run {
        self.job += 1;
        self.rows.remove(&0);
        self.record(Record::Began(Box::new(Plan::with_rules(Vec::new()))));
        self.write(Writer::Producer(self.job), ENQUEUE)
    }

    fn event(&mut self, line: String, job: Option<u32>) -> &mut Run {
        self.record(Record::Event {
            worker: 0,
            line: line.into(),
            site: 0,
            role: job.map_or(EventRole::Plain, |_| EventRole::Handled),
            job,
        })
    }

    fn report(&mut self) -> &mut Run {
        self.event(format!("job {} handled", self.job), Some(self.job))
    }

    fn fail(&mut self) -> &mut Run {
        let line = format!("job {} handled", self.job).into();
        self.record(Record::HandlerFailed { worker: 0, line })
    }

    fn value(&self, text: &str) -> Value {
        let text = text.replace('#', &self.job.to_string());
        if let Some(offset) = text.strip_prefix("now") {
            Value::TimestampTz(self.now() + offset.parse().unwrap_or(0) * SECOND)
        } else if let Ok(number) = text.parse() {
            Value::Int(number)
        } else if text == "null" {
            Value::Null
        } else if text == "binary" {
            Value::Bytes([0x80, 4].into())
        } else {
            Value::text(text.replace('_', " "))
        }
    }

    fn write(&mut self, writer: Writer, step: &str) -> &mut Run {
        let (name, assignments) = step.split_once(' ').unwrap();
        let table = TABLES.iter().position(|it| *it == name).unwrap() as u32;
        let old = self.rows.remove(&table);
        let new = (assignments != "-").then(|| {
            let blank = vec![Value::Null; COLUMNS.len()];
            let mut values = old.as_ref().map_or(blank, |row| row.to_vec());
            for (column, value) in assignments.split(' ').filter_map(|it| it.split_once('=')) {
                values[COLUMNS.iter().position(|it| *it == column).unwrap()] = self.value(value);
            }
            Row::from(values)
        });
        self.rows.extend(new.clone().map(|row| (table, row)));
        let changes = vec![RowChange { table, old, new }];
        self.record(Record::Changed { writer, changes })
    }

    fn play(&mut self, script: &str) -> &mut Run {
        for step in script.split(';').map(str::trim).filter(|it| !it.is_empty()) {
            if let Ok(seconds) = step.parse::<i64>() {
                self.seconds += seconds;
                self.record(Record::Waited { late: 0 });
            } else if step == "event" {
                self.event("alive".to_owned(), None);
            } else if step == "report" {
                self.report();
            } else {
                self.write(Writer::Worker(0), step);
            }
        }
        self
    }
}

/// A queue, which is described by its rows before the first job, its claim, and its reaction to a success.
#[derive(Clone, Copy, Debug)]
struct Queue {
    setup: &'static str,
    claim: &'static str,
    success: &'static str,
}

fn queue(claim: &'static str, success: &'static str) -> Queue {
    Queue {
        setup: "",
        claim,
        success,
    }
}

impl Queue {
    fn with_setup(self, setup: &'static str) -> Queue {
        Queue { setup, ..self }
    }

    fn claimed(self) -> Run {
        let mut run = Run::new(self.setup, "job -");
        run.play(self.claim);
        run
    }

    /// Returns the account of a job after whose failure the workers run `script`. As in a check, the run with the
    /// success lasts only as long as the failure requires.
    fn account(self, script: &str) -> Account {
        let failure = Aftermath::of(&self.claimed().fail().play(script).play("+93600").entries);
        let mut run = self.claimed();
        let end = run.now() + failure.comparison_micros();
        run.report()
            .play(self.success)
            .entries
            .retain(|it| it.micros <= end);
        run.seconds += (end - run.now()) / SECOND;
        failure.compare(&Aftermath::of(&run.play("+0").entries))
    }

    /// Asserts that each of the `scripts`, as the reaction to a failure, gives the row this result.
    #[track_caller]
    fn gives(self, expected: &str, scripts: &[&str]) -> Queue {
        for script in scripts {
            let account = self.account(script);
            let result = match account.outcome {
                _ if account.doubt.is_some() => "unknown".to_owned(),
                Some(outcome) => outcome.to_string(),
                None => "lost".to_owned(),
            };
            assert_eq!(result, expected, "`{script}` in {self:?}");
        }
        self
    }
}

const RECORDED: &str = "recorded, not retried";

const AS_SUCCESS: &str = "treated as success";

#[test]
fn a_failed_state_is_a_record() {
    for success in [
        "job -",
        "job state=done",
        "job state=done owner=null; +3600; job -",
    ] {
        let scripts = [
            "job state=failed",
            "job state=failed owner=null error=boom",
            "job state=failed; +3600; job -",
            "+600; job state=ready; +1; job state=running attempts=2; job state=failed",
            "job state=ready owner=null error=boom",
            "job state=ready due=now+604800",
        ];
        queue(STATUS, success).gives(RECORDED, &scripts);
    }
}

#[test]
fn a_job_that_keeps_its_running_state_is_lost() {
    for success in [
        "job -",
        "job state=done",
        "job state=done owner=null locked=null",
        "+300; job -",
    ] {
        let scripts = [
            "",
            "job owner=null locked=null due=now+60",
            "job error=boom",
            "job owner=null attempts=2 error=boom",
            "+10; job locked=now; +10; job locked=now",
            "+10; job attempts=2; +10; job attempts=3; +10; job attempts=4",
            "log state=errors attempts=1",
        ];
        queue(STATUS, success).gives("lost", &scripts);
    }
}

#[test]
fn new_words_in_a_column_of_the_claim_may_end_a_job_that_keeps_its_running_state() {
    for success in ["job -", "job state=done"] {
        queue("job state=running error=attempt_started", success)
            .gives("unknown", &["job error=gave_up", "job error=failed"])
            .gives("lost", &["", "job owner=gave_up"]);
        queue("job state=running error=claimed", success).gives("unknown", &["job error=failed"]);
        queue("job state=running error=_", success).gives("lost", &["job error=it_failed"]);
    }
    queue("job owner=me error=attempt_started", "job -")
        .gives("unknown", &["job error=will_retry"]);
    queue("job state=running flag=true", "job -").gives(RECORDED, &["job state=failed"]);
}

#[test]
fn a_flag_beside_a_running_state_is_no_certain_loss() {
    queue(STATUS, "job state=done").gives("unknown", &["job flag=true", "job due=now+604800"]);
}

#[test]
fn a_claim_that_a_success_leaves_in_place_may_still_hold_a_failed_job() {
    let noted = ["job error=boom", "job attempts=1"];
    queue("job owner=me", "job ended=now")
        .gives("unknown", &noted)
        .gives(RECORDED, &["job state=failed", "job owner=null error=boom"]);
    queue(LEASE, "job ended=now").gives(RECORDED, &noted);
    queue(LEASE, "job owner=null ended=now").gives("lost", &["job error=boom"]);
}

#[test]
fn a_state_may_have_a_name_of_several_parts() {
    queue("job ended=in-progress locked=now", "job -").gives(RECORDED, &["job ended=dead-letter"]);
}

#[test]
fn a_large_number_sets_a_job_aside_only_in_place_of_a_time() {
    queue(STATUS, "job -")
        .gives("unknown", &["job error=7300000000000000001"])
        .gives(RECORDED, &["job due=9223372036854775807"]);
}

#[test]
fn a_failed_state_need_not_be_in_a_column_of_the_claim() {
    for claim in [LEASE, "job owner=me", "job locked=now", ""] {
        let scripts = [
            "job state=failed",
            "job flag=true",
            "job due=now+604800",
            "job attempts=9",
        ];
        queue(claim, "job -").gives(RECORDED, &scripts);
    }
    queue("job state=taken", "job -").gives(RECORDED, &["job flag=true"]);
    queue("job locked=now", "job ended=now").gives(RECORDED, &["job ended=now error=boom"]);
}

#[test]
fn an_error_beside_a_claim_is_a_record_only_if_the_claim_ends() {
    let noted = ["job error=boom", "job ended=now"];
    queue(LEASE, "job -").gives(RECORDED, &noted);
    queue("job owner=me", "job -")
        .gives("lost", &noted)
        .gives(RECORDED, &["job owner=null error=boom"]);
    queue("job owner=me locked=now", "job -").gives("unknown", &noted);
}

#[test]
fn an_error_beside_a_number_that_the_claim_has_set_may_hide_a_running_state() {
    for claim in [
        "job attempts=1 owner=me",
        "job attempts=1 owner=me due=now+30",
    ] {
        queue(claim, "job -")
            .gives("unknown", &["job owner=null error=boom"])
            .gives(RECORDED, &["job owner=null attempts=3", "job flag=true"]);
    }
    queue("job locked=1", "job -").gives("unknown", &["job attempts=-1"]);
    queue("job owner=me attempts=1", "job -").gives("unknown", &["job attempts=2"]);
    queue("job locked=1 error=attempt_started", "job -").gives("unknown", &["job error=it_failed"]);
    queue("job attempts=1 due=now+30", "job -").gives(RECORDED, &["job due=null"]);
    queue("job locked=1 attempts=1 due=now+30", "job -").gives(
        "unknown",
        &[
            "job attempts=2",
            "job attempts=5 error=boom",
            "job locked=3",
        ],
    );
}

#[test]
fn only_a_new_row_that_a_success_inserts_too_can_name_the_job_with_its_own_id() {
    let is_doubtful = |queue: Queue, script| {
        let account = queue.account(script);
        assert_eq!(
            (account.outcome, account.doubt),
            (Some(FailureOutcome::Recorded), None)
        );
        let account = account.without_serials(|_, column| COLUMNS[column] == "id");
        account.doubt.is_some()
    };
    let logging = queue(STATUS, "job -; log id=# state=ok");
    assert!(is_doubtful(logging, "job -; log id=# state=failed"));
    assert!(!is_doubtful(logging, "job -; log id=# error=#"));
    assert!(!is_doubtful(queue(STATUS, "job -"), "job -; log id=#"));
    let attempting = |claim| queue(claim, "attempt state=ended; job -");
    let failed = "attempt state=failed";
    assert!(is_doubtful(
        attempting("attempt id=# state=running; job state=running"),
        failed
    ));
    assert!(!is_doubtful(
        attempting("attempt id=# state=running; job state=running owner=#"),
        failed
    ));
    let ordering = queue(STATUS, "other state=done; job -").with_setup("other id=2 state=open");
    assert!(!is_doubtful(ordering, "other state=failed; job -"));
}

#[test]
fn a_release_is_no_record() {
    queue("job owner=me", "job -").gives("lost", &["job owner=null"]);
    queue("job owner=me attempts=1", "job -").gives("unknown", &["job owner=null"]);
}

#[test]
fn a_large_number_in_a_state_is_no_time() {
    queue("job state=step_1000", "job -").gives(RECORDED, &["job state=step_2000"]);
}

#[test]
fn an_inserted_row_is_a_record_only_if_it_names_the_job() {
    let dead_letters = [
        "log id=#; job -",
        "job -; +5; log error={\"job\":#}",
        "log id=# error=boom",
        "+600; log id=#; job -",
    ];
    let counters = [
        "log attempts=1; job -",
        "job -; log state=ready ended=now",
        "job -; log error=code_#0",
        "log id=#; log -; job -",
    ];
    queue(STATUS, "job -")
        .gives(RECORDED, &dead_letters)
        .gives(AS_SUCCESS, &counters)
        .gives("unknown", &["job -; log error=binary"]);
    queue(STATUS, "job -; log id=# state=ok")
        .gives(RECORDED, &["job -; log id=# state=failed"])
        .gives(AS_SUCCESS, &["job -", "job -; log id=# state=ok"]);
}

#[test]
fn a_second_failure_reveals_a_row_that_has_named_the_job_by_chance() {
    for (script, is_chance) in [("job -; log id=2", true), ("job -; log id=#", false)] {
        let queue = queue(STATUS, "job -");
        let account = queue.account(script);
        assert_eq!(account.outcome, Some(FailureOutcome::Recorded));
        let mut run = queue.claimed();
        run.report()
            .play("job -")
            .add_job()
            .play(STATUS)
            .fail()
            .play(script);
        assert_eq!(account.doubt_after(&run.entries).is_some(), is_chance);
    }
}

#[test]
fn the_row_of_an_attempt_is_linked_by_its_values() {
    for claim in [
        "attempt id=# state=running; job state=running",
        "job state=running; attempt id=# state=running",
        "attempt state=running; job state=running; attempt id=#",
        "attempt id=70 state=running; job state=running owner=70",
    ] {
        queue(claim, "attempt state=ended; job -")
            .gives(RECORDED, &["attempt state=failed"])
            .gives("lost", &["attempt state=ended", ""]);
    }
    queue("attempt state=running; job state=running", "job -")
        .gives("lost", &["attempt state=failed"]);
}

#[test]
fn an_older_row_is_a_record_only_if_it_belongs_to_the_job() {
    let with = |setup| queue(STATUS, "job -").with_setup(setup);
    with("other id=2 state=open").gives(RECORDED, &["other state=failed"]);
    with("other attempts=1").gives("lost", &["other attempts=2"]);
    with("other owner=me attempts=7")
        .gives("lost", &["other attempts=8", "other -"])
        .gives("unknown", &["other error=boom"]);
}

#[test]
fn a_deletion_discards_the_job_at_any_time() {
    let deletions = ["job -", "+120; job -", "job state=failed; job -"];
    queue(STATUS, "job -").gives(AS_SUCCESS, &deletions);
    queue(STATUS, "job state=done").gives("lost", &deletions);
    queue(STATUS, "").gives("lost", &deletions);
    queue(LEASE, "+120; job -").gives(AS_SUCCESS, &["+120; job -"]);
    queue(STATUS, "+120; job state=done").gives(AS_SUCCESS, &["+120; job state=done"]);
    // The rows are the same if the claim finishes the job, and the deletion only prunes it.
    queue(STATUS, "+120; job -").gives("unknown", &["+120; job -"]);
}

#[test]
fn a_missing_result_records_no_failure() {
    queue(STATUS, "job state=done error=result").gives(AS_SUCCESS, &["job state=done"]);
    queue(LEASE, "job ended=now flag=true").gives(RECORDED, &["job ended=now"]);
    queue(STATUS, "job state=stopped; job -").gives(RECORDED, &["job state=stopped"]);
    let archived = "job state=done; +3600; log id=# state=done; job -";
    queue(STATUS, archived).gives(AS_SUCCESS, &[archived]);
}

#[test]
fn a_job_can_be_acknowledged_in_advance() {
    for claim in ["job -", "job -; log id=#", "job state=done owner=me"] {
        queue(claim, "").gives("not retried", &["", "attempt attempts=1"]);
    }
    queue("job state=done owner=me", "").gives("not retried", &["job owner=null"]);
    queue("job -", "log id=#").gives("not retried", &[""]);
    // Here the claim only moves the job.
    queue("job -; log id=#", "log -").gives("lost", &[""]);
}

#[test]
fn a_queue_can_acknowledge_a_job_in_another_row() {
    queue("", "other id=#")
        .with_setup("other id=1")
        .gives(AS_SUCCESS, &["other id=#", "other id=#; log attempts=1"])
        .gives(RECORDED, &["other id=#; log id=#"])
        .gives("lost", &[""]);
    queue("", "log id=#")
        .gives(AS_SUCCESS, &["log id=#"])
        .gives("lost", &[""]);
}

#[test]
fn a_buffered_event_is_no_retry() {
    let is_retry = |script| is_retried(&queue(STATUS, "").claimed().fail().play(script).entries);
    for script in [
        "job state=failed; report; event",
        "report; event; job state=failed",
        "job -; +5; report; event",
        "+5; job locked=now; report; event",
        "",
    ] {
        assert!(!is_retry(script), "{script}");
    }
    for script in [
        "report; +5",
        "report; event; job -",
        "job state=ready; +5; job state=running attempts=2; report; event",
        "+5; report; report",
    ] {
        assert!(is_retry(script), "{script}");
    }
}

#[test]
fn a_retry_may_report_its_job_in_other_words() {
    let mut run = queue(STATUS, "").claimed();
    run.fail().event("job 2 handled again".to_owned(), Some(2));
    assert!(is_retried(&run.entries));
}

#[test]
fn a_failure_is_shared_by_jobs_that_get_the_same_change() {
    let is_shared = |first: &str, second: &str| {
        let mut run = Run::default();
        let row = run.add_job().rows.clone();
        run.add_job().fail().play(second);
        run.rows = row;
        is_shared_failure(&run.play(first).entries)
    };
    assert!(is_shared("job state=failed", "job state=failed"));
    assert!(!is_shared("job state=failed", "job state=done"));
    assert!(!is_shared("job state=failed", ""));
    assert!(!is_shared("job due=now+5", "job due=now+5"));
}
