use std::sync::Arc;

use rowlock_model::client_action::ClientAction;
use rowlock_model::episodes::ENQUEUE;
use rowlock_model::fault::{NO_JOB_IS_LOST, ONLY_A_FAULT_REPEATS};
use rowlock_model::schedule::{ProcessId, RequestId, Schedule};
use rowlock_model::story::{Datum, Fate, Happening, JobStory, Life};
use rowlock_model::verdict::Violation;
use rowlock_model::{Column, Property};
use rowlock_testbed::{RecordedTable, ShownJob, Topic, ViolatedQuery};

use super::*;
use crate::recorder::story::tell_recorded;

const CLAIM: &str = "UPDATE job SET state = 1 WHERE state = 0";

/// A run on the table `job (id, state)`.
#[derive(Default)]
struct Script {
    events: Vec<Event>,
    steps: Vec<RecordedStep>,
    micros: i64,
}

fn row(id: i64, state: i64) -> Row {
    [id, state].map(Value::Int).into()
}

fn result(tag: &str, affected: u64) -> QueryResult {
    QueryResult {
        tag: tag.into(),
        affected,
        ..QueryResult::default()
    }
}

fn ids(ids: &[i64]) -> QueryResult {
    let column = Column {
        name: "id".into(),
        type_name: "int4".into(),
    };
    QueryResult {
        columns: [column].into(),
        rows: ids.iter().map(|id| Row::from([Value::Int(*id)])).collect(),
        ..result("SELECT", 0)
    }
}

impl Script {
    fn add(
        &mut self,
        actor: &str,
        statement: Option<Statement>,
        outcome: Option<Outcome>,
    ) -> usize {
        self.events.push(Event {
            choice: Choice::Step(ProcessId(0), RequestId(0)),
            actor: actor.into(),
            step: None,
            statement,
            outcome,
        });
        self.steps.push(RecordedStep {
            micros: self.micros,
            ..RecordedStep::default()
        });
        self.events.len() - 1
    }

    fn send(&mut self, actor: &str, sql: &str, result: QueryResult) -> usize {
        self.add(
            actor,
            Some(Statement::batch(sql)),
            Some(Outcome::Done(result)),
        )
    }

    fn act(&mut self, actor: &str, action: &ClientAction) -> usize {
        self.add(actor, Some(action.to_statement()), None)
    }

    fn report(&mut self, actor: &str, job: u32) -> usize {
        self.act(
            actor,
            &ClientAction::Report(format!("job {job} handled").into()),
        )
    }

    /// Lets the last step commit a change of the state of a job.
    fn commit(&mut self, id: i64, old: Option<i64>, new: i64) {
        self.steps.last_mut().unwrap().changes.push(RowChange {
            table: 0,
            old: old.map(|state| row(id, state)),
            new: Some(row(id, new)),
        });
    }

    fn enqueue(&mut self, job: u32) -> usize {
        let added = self.act(ENQUEUE, &ClientAction::Enqueue(job));
        self.send(
            ENQUEUE,
            "INSERT INTO job (state) VALUES (0)",
            result("INSERT", 1),
        );
        self.commit(job.into(), None, 0);
        added
    }

    fn tell(&self, topic: Topic<'_>) -> JobStory {
        let table = RecordedTable {
            serials: Vec::new(),
            name: "job".into(),
            columns: vec!["id".into(), "state".into()],
            key: vec!["id".into()],
        };
        let run = RecordedRun {
            dialect: Dialect::Postgres,
            workers: &["a".into(), "b".into()],
            events: &self.events,
            steps: &self.steps,
            tables: &[table],
            initial_rows: &[],
            lasting_faults: &[],
            output: &[],
            stacks: &|_| BTreeMap::new(),
        };
        tell_recorded(&run, topic).unwrap()
    }

    fn job(&self, job: u32) -> JobStory {
        self.tell(Topic::Job(&ShownJob {
            job,
            repetition: None,
            lasting_faults: &[],
        }))
    }

    fn violation(&self, property: &str, counted: &[usize]) -> Violation {
        let schedule = Schedule {
            events: self.events.clone(),
            ..Schedule::default()
        };
        Violation {
            relevant_events: counted.to_vec(),
            ..Violation::new(Property::Stated(property.into()), String::new(), schedule)
        }
    }
}

/// Returns the step and the kind of each entry, apart from those of the producer.
fn entries(story: &JobStory) -> Vec<(usize, &'static str)> {
    let entries = story.entries.iter().filter(|it| it.worker != ENQUEUE);
    Vec::from_iter(entries.map(|entry| {
        let kind = match entry.what {
            Happening::Write { commits: true, .. } => "write and commit",
            Happening::Write { .. } => "write",
            Happening::Receive { .. } => "read",
            Happening::Miss { .. } => "miss",
            Happening::Commit => "commit",
            Happening::Rollback => "rollback",
            Happening::Event { .. } => "event",
            Happening::Fault(_) => "fault",
            _ => "other",
        };
        (entry.at.step, kind)
    }))
}

#[test]
fn a_lost_job_has_its_last_write_and_the_later_polls() {
    let mut run = Script::default();
    run.enqueue(1);
    run.micros = 2_000_000;
    let added = run.enqueue(2);
    run.micros = 7_000_000;
    let claim = run.send("a", CLAIM, result("UPDATE", 2));
    run.commit(1, Some(0), 1);
    run.commit(2, Some(0), 1);
    run.report("a", 1);
    let crash = run.add("a", None, None);
    run.events[crash].choice = Choice::Crash(ProcessId(0));
    let mut violation = run.violation(NO_JOB_IS_LOST, &[added]);
    for _ in 0..3 {
        run.send("b", CLAIM, result("UPDATE", 0));
    }
    let story = run.tell(Topic::Violation(&mut violation, None));
    assert_eq!((story.job, story.fate), (Some(2), Fate::Lost));
    assert_eq!(
        entries(&story),
        [(claim, "write and commit"), (crash, "fault")]
    );
    assert_eq!(story.entries[1].at.micros, 5_000_000);
    assert_eq!(violation.relevant_events, [added, added + 1, claim, crash]);
    let period = &story.searches[0].periods[0];
    assert_eq!(period.count, 3);
    assert!(period.last.scans.is_empty() && !story.searches[0].would_match);
    assert!(matches!(story.workers[0].life, Life::Crashed(_)));
    assert!(story.is_complete && !story.is_simulated);
}

#[test]
fn a_repeated_job_has_its_reads_its_events_and_a_write_that_missed() {
    let mut run = Script::default();
    let mut counted = vec![run.enqueue(1)];
    let take = "UPDATE job SET state = 1 WHERE id = 1 AND state = 0";
    for worker in ["a", "b"] {
        run.send(worker, "SELECT id FROM job WHERE state = 0", ids(&[1]));
    }
    run.send("b", "SELECT id FROM account", ids(&[1]));
    run.send("a", take, result("UPDATE", 1));
    run.commit(1, Some(0), 1);
    run.send("b", take, result("UPDATE", 0));
    counted.extend(["a", "b"].map(|worker| run.report(worker, 1)));
    let mut violation = run.violation(ONLY_A_FAULT_REPEATS, &counted);
    let story = run.tell(Topic::Violation(&mut violation, None));
    assert_eq!((story.job, story.fate), (Some(1), Fate::Repeated));
    assert_eq!(
        entries(&story),
        [
            (2, "read"),
            (3, "read"),
            (5, "write and commit"),
            (6, "miss"),
            (7, "event"),
            (8, "event")
        ]
    );
}

#[test]
fn a_change_is_listed_at_the_only_statement_that_can_have_made_it() {
    let of_first_job = |statements: [&str; 2]| {
        let mut run = Script::default();
        run.enqueue(1);
        run.send("a", "BEGIN", result("BEGIN", 0));
        for sql in statements {
            run.send("a", sql, result("UPDATE", 1));
        }
        run.report("a", 1);
        run.send("a", "COMMIT", result("COMMIT", 0));
        run.commit(1, Some(0), 2);
        entries(&run.job(1))
    };
    let finish = "UPDATE job SET state = 2 WHERE id = 1";
    let at_first = [(3, "write"), (5, "event"), (6, "commit")];
    assert_eq!(of_first_job([finish, "UPDATE account SET n = 1"]), at_first);
    assert_eq!(
        of_first_job([finish, "UPDATE job SET state = 2 WHERE id = 3"]),
        at_first
    );
    assert_eq!(
        of_first_job([CLAIM, finish]),
        [(5, "event"), (6, "write and commit")]
    );
}

#[test]
fn the_end_of_a_session_rolls_back_its_transaction() {
    let mut run = Script::default();
    run.enqueue(1);
    run.send("a", "BEGIN", result("BEGIN", 0));
    run.send("a", "SELECT id FROM job FOR UPDATE", ids(&[1]));
    let open = run.job(1);
    assert_eq!(open.workers[0].connections[0].holds[0].0, OPEN_TRANSACTION);
    run.report("a", 1);
    let end = run.add("a", None, None);
    run.steps[end].closed.push("a".into());
    let story = run.job(1);
    assert_eq!(
        entries(&story),
        [(3, "read"), (4, "event"), (5, "rollback")]
    );
    assert!(story.workers[0].connections.is_empty());
}

#[test]
fn the_story_of_a_query_follows_the_row_that_it_has_returned() {
    let mut run = Script::default();
    for job in 1..=3 {
        run.enqueue(job);
    }
    let query = ViolatedQuery {
        sql: Arc::from("SELECT id FROM job WHERE state = 0"),
        is_end_condition: true,
        result: ids(&[2]),
    };
    let story = run.tell(Topic::Violation(
        &mut run.violation("done", &[]),
        Some(&query),
    ));
    assert_eq!((story.job, story.fate), (Some(2), Fate::Lost));
    assert_eq!(story.rows[0].key[0].value, Datum::Literal("2".to_owned()));
}

#[test]
fn a_commit_without_a_known_statement_is_still_a_write() {
    let mut run = Script::default();
    run.enqueue(1);
    run.act("a", &ClientAction::UseFile("committed".into()));
    run.commit(1, Some(0), 1);
    assert_eq!(entries(&run.job(1)), [(2, "write and commit")]);
}
