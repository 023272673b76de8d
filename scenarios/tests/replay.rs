//! Tests the replay driver against a deterministic toy server with a single exclusive lock.

use std::collections::VecDeque;
use std::time::Duration;

use rowlock_model::schedule::{SessionId, Statement};
use rowlock_model::{Column, DbError, Dialect, Isolation, QueryResult, Value};
use rowlock_scenarios::harness::{Blocked, Completion, Harness, HarnessError, StatementResult};
use rowlock_scenarios::replay::{
    Conclusion, Replay, ReplayError, ReplaySource, StepVerdict, mirror, replay,
};
use rowlock_scenarios::schedule::ScheduleFile;
use rowlock_scenarios::{Scenario, Source};

/// A toy server. `SELECT n` returns a row, `LOCK` waits for the lock, `FREE` releases it, and
/// anything else fails.
#[derive(Default)]
struct Toy {
    sessions: usize,
    holder: Option<SessionId>,
    queue: VecDeque<SessionId>,
    done: Vec<Completion>,
    /// Whether to grant the lock to the last waiter, which simulates a server that takes a
    /// different branch.
    last_first: bool,
    /// An offset added to every returned number, which simulates a faulty server.
    offset: i64,
}

impl Toy {
    fn complete(&mut self, session: SessionId, result: Result<QueryResult, DbError>) {
        let statement_result = StatementResult::Exec(result);
        self.done.push(Completion {
            session,
            result: statement_result,
        });
    }

    fn grant(&mut self) {
        let next = if self.last_first {
            self.queue.pop_back()
        } else {
            self.queue.pop_front()
        };
        self.holder = next;
        if let Some(session) = next {
            self.complete(session, Ok(QueryResult::tag("LOCK")));
        }
    }

    fn release(&mut self, session: SessionId) {
        self.queue.retain(|waiter| *waiter != session);
        if self.holder == Some(session) {
            self.grant();
        }
    }
}

impl Harness for Toy {
    fn dialect(&self) -> Dialect {
        Dialect::Postgres
    }

    fn version(&mut self) -> Result<String, HarnessError> {
        Ok("toy".into())
    }

    fn reset(&mut self, _: &[String]) -> Result<(), HarnessError> {
        *self = Toy {
            last_first: self.last_first,
            offset: self.offset,
            ..Toy::default()
        };
        Ok(())
    }

    fn connect(&mut self, _: &str, _: Option<Isolation>) -> Result<SessionId, HarnessError> {
        self.sessions += 1;
        Ok(SessionId(self.sessions as u8 - 1))
    }

    fn send(&mut self, session: SessionId, statement: &Statement) -> Result<(), HarnessError> {
        let words: Vec<&str> = statement.sql.split_whitespace().collect();
        match words[..] {
            ["LOCK"] if self.holder.is_none() => {
                self.holder = Some(session);
                self.complete(session, Ok(QueryResult::tag("LOCK")));
            }
            ["LOCK"] => self.queue.push_back(session),
            ["FREE"] => {
                self.complete(session, Ok(QueryResult::tag("FREE")));
                self.release(session);
            }
            ["SELECT", n] => {
                let value = match statement.args.first() {
                    Some(arg) => arg.clone(),
                    None => Value::Int(n.parse::<i64>().expect("a number") + self.offset),
                };
                let column = Column {
                    name: "n".into(),
                    type_name: "int8".into(),
                };
                let result = QueryResult {
                    columns: [column].into(),
                    rows: [[value].into()].into(),
                    affected: 1,
                    ..QueryResult::tag("SELECT")
                };
                self.complete(session, Ok(result));
            }
            _ => self.complete(session, Err(DbError::postgres("42601", "syntax error"))),
        }
        Ok(())
    }

    fn settle(&mut self, _: Option<SessionId>) -> Result<Vec<Completion>, HarnessError> {
        Ok(std::mem::take(&mut self.done))
    }

    fn blocked(&mut self) -> Result<Vec<Blocked>, HarnessError> {
        let blocked = |session: &SessionId| Blocked {
            session: *session,
            blockers: self.holder.into_iter().collect(),
            names_blockers: true,
            object: "the lock".into(),
        };
        Ok(self.queue.iter().map(blocked).collect())
    }

    fn deadlock(&mut self, _: SessionId) -> Result<Vec<Completion>, HarnessError> {
        Ok(Vec::new())
    }

    fn plan_victims(&mut self, _: &[SessionId]) -> Result<(), HarnessError> {
        Ok(())
    }

    fn drop_client(&mut self, _: SessionId) -> Result<(), HarnessError> {
        Ok(())
    }

    fn terminate(&mut self, session: SessionId) -> Result<(), HarnessError> {
        self.release(session);
        Ok(())
    }

    fn advance(&mut self, _: Duration) -> Result<(), HarnessError> {
        Ok(())
    }

    fn query(&mut self, _: &str) -> Result<Result<QueryResult, DbError>, HarnessError> {
        Ok(Ok(QueryResult::default()))
    }
}

const STEPS: &str = r"title = 'toy'
databases = ['postgres']

[[process]]
name = 'w'
count = 3

[[process.step]]
name = 'look'
sql = '''SELECT 7'''

[[process.step]]
name = 'say'
sql = '''SELECT :look.n'''

[[process.step]]
name = 'lock'
sql = '''LOCK'''

[[process.step]]
name = 'free'
sql = '''FREE'''

[[process.step]]
name = 'work'
app = 'works'
";

fn scenario(schedule: &str, outcome: &str) -> Scenario {
    let text = format!(
        "{STEPS}\n[[pinned]]\nname = 'p'\nschedule = '{schedule}'\noutcome = {{ postgres = [{outcome}] }}\n"
    );
    Scenario::parse(Source::new("toy.toml", text)).unwrap_or_else(|error| panic!("{error}"))
}

fn run(toy: &mut Toy, schedule: &str, outcome: &str) -> Result<Replay, ReplayError> {
    let scenario = scenario(schedule, outcome);
    let case = &scenario.cases[0];
    replay(toy, ReplaySource::Pinned(case, &case.pinned[0]))
}

fn conclusion(schedule: &str, outcome: &str) -> Conclusion {
    let replay = run(&mut Toy::default(), schedule, outcome);
    replay.expect("the schedule should run").conclusion
}

#[test]
fn outcomes_bindings_and_waiters() {
    let schedule = "w-1:look w-1:say w-1:lock w-2:lock w-1:work +5s w-1:free";
    let expected_outcomes =
        "'1 row (7)', '1 row (7)', 'ok', 'waits (w-1)', 'ok', 'ok', 'ok; w-2:lock ok'";
    assert_eq!(
        conclusion(schedule, expected_outcomes),
        Conclusion::Confirmed
    );
    let other_row = expected_outcomes.replacen("(7)", "(8)", 1);
    assert_eq!(conclusion(schedule, &other_row), Conclusion::DivergedAt(0));
    let other_blocker = expected_outcomes.replace("waits (w-1)", "waits (w-3)");
    assert_eq!(
        conclusion(schedule, &other_blocker),
        Conclusion::DivergedAt(3)
    );
    let no_waiter_resumes = expected_outcomes.replace("ok; w-2:lock ok", "ok");
    assert_eq!(
        conclusion(schedule, &no_waiter_resumes),
        Conclusion::DivergedAt(6)
    );
    let not_compared = expected_outcomes.replace("1 row (7)", "*");
    assert_eq!(conclusion(schedule, &not_compared), Conclusion::Confirmed);
}

#[test]
fn crash_holds_locks_until_detected() {
    let schedule = "w-1:lock w-2:lock w-1:crash w-1:notice";
    let expected_outcomes = "'ok', 'waits', 'ok', 'ok; w-2:lock ok'";
    assert_eq!(
        conclusion(schedule, expected_outcomes),
        Conclusion::Confirmed
    );
}

#[test]
fn resume_consumes_an_earlier_response() {
    let schedule = "w-1:lock w-2:lock w-1:free w-2:resume";
    let expected_outcomes = "'ok', 'waits', 'ok', 'ok'";
    assert_eq!(
        conclusion(schedule, expected_outcomes),
        Conclusion::Confirmed
    );
}

#[test]
fn different_wakeup_order_is_another_branch() {
    let mut toy = Toy {
        last_first: true,
        ..Toy::default()
    };
    let schedule = "w-1:lock w-2:lock w-3:lock w-1:free";
    let outcome = "'ok', 'waits', 'waits', 'ok; w-2:lock ok'";
    let replay = run(&mut toy, schedule, outcome).expect("the schedule should run");
    assert_eq!(replay.conclusion, Conclusion::DivergedAt(3));
    let expected = StepVerdict::OtherBranch {
        expected: "ok; w-2:lock ok".into(),
        actual: "ok; w-3:lock ok".into(),
    };
    assert_eq!(replay.steps[3].verdict, expected);
}

#[test]
fn a_busy_session_cannot_send() {
    let error = run(
        &mut Toy::default(),
        "w-1:lock w-2:lock w-2:look",
        "'ok', 'waits', 'ok'",
    );
    assert_eq!(
        error.expect_err("w-2 waits").to_string(),
        "event 3: w-2 is still waiting for the result of its previous statement"
    );
}

#[test]
fn replay_reports_the_first_difference() {
    let scenario = scenario("w-1:lock w-2:look w-3:lock", "'*', '*', '*'");
    let case = &scenario.cases[0];
    let script = ReplaySource::Pinned(case, &case.pinned[0]);
    let mut faulty = Toy {
        offset: 1,
        ..Toy::default()
    };
    let same = mirror(&mut Toy::default(), &mut Toy::default(), script);
    assert_eq!(same.expect("both harnesses should run").difference, None);
    let mirrored =
        mirror(&mut Toy::default(), &mut faulty, script).expect("both harnesses should run");
    let difference = mirrored.difference.expect("the runs should differ");
    assert_eq!(difference.step, Some(1));
    assert_eq!(difference.left, "w-2 1 row (7)");
    assert_eq!(difference.right, "w-2 1 row (8)");
}

const FILE: &str = "rowlock schedule 1
database: postgres
isolation: read committed
process a
process b

events
a lock #0: LOCK
  -> ok
b lock #0: LOCK
  -> waits for a
a free #1: FREE
  -> ok
a look #2: SELECT 7
  -> 1 row (7)
  columns n int8
b resumes lock
  -> ok
  tag 'LOCK'
a crash
a noticed
";

/// Replays a schedule file and returns its conclusion.
fn conclude(text: &str) -> Conclusion {
    let file = ScheduleFile::parse(Source::new("x", text));
    let file = file.unwrap_or_else(|error| panic!("{error}"));
    let replay = replay(&mut Toy::default(), ReplaySource::File(&file));
    replay.expect("the schedule should run").conclusion
}

#[test]
fn schedule_files_compare_the_full_result() {
    assert_eq!(conclude(FILE), Conclusion::Confirmed);
    let cases = [
        ("waits for a", "waits for b", 1),
        ("(7)", "(8)", 3),
        ("n int8", "n int4", 3),
        ("tag 'LOCK'", "tag 'UNLOCK'", 4),
        (
            "b resumes lock\n  -> ok",
            "b resumes lock\n  -> 1 affected",
            4,
        ),
    ];
    for (old, new, at) in cases {
        let changed = FILE.replace(old, new);
        assert_eq!(conclude(&changed), Conclusion::DivergedAt(at), "{new}");
    }
    // Every step matches, but the final query finds no violation.
    let checked = FILE.replace("database:", "check: SELECT 1 WHERE false\ndatabase:");
    assert_eq!(conclude(&checked), Conclusion::Refuted);
}

/// A finished process closes its sessions without a separate event. Their locks are released when
/// the server detects the disconnect.
#[test]
fn closed_session_ends_when_detected() {
    let text = "rowlock schedule 1
database: postgres
isolation: read committed
process a
process b

events
a lock #0: LOCK
  -> ok
a noticed
b lock #0: LOCK
  -> ok
";
    assert_eq!(conclude(text), Conclusion::Confirmed);
}
