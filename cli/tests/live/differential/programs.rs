//! Differential test of several sessions on one SQLite file, randomly interleaved. Compares every
//! result, which statements are busy and whether they wait, and the final table contents.

use std::time::Duration;

use libtest_mimic::Failed;
use rowlock_model::schedule::{SessionId, Statement};
use rowlock_model::{DbError, Value};
use rowlock_real::LiveHarness;
use rowlock_scenarios::harness::{Harness, StatementResult};
use rowlock_sim::harness::SimHarness;

use super::Server;
use super::pair::{Outcome, format_result};
use super::report::{Difference, Report};
use super::rng::Rng;

const SETUP: &str = "CREATE TABLE a (id INTEGER PRIMARY KEY, v INT NOT NULL, k INT UNIQUE); \
    CREATE TABLE b (id INTEGER PRIMARY KEY, a INT REFERENCES a (id) ON DELETE CASCADE, \
    x TEXT COLLATE NOCASE, CHECK (x <> 'no')); CREATE INDEX b_x ON b (x); \
    INSERT INTO a VALUES (1, 0, 10), (2, 0, 20), (3, 5, NULL); INSERT INTO b VALUES (1, 1, 'p')";

/// The busy timeout of the sessions that have one.
const TIMEOUT: Duration = Duration::from_millis(30);

/// The suffix of a busy error that was returned only after the busy timeout.
const POLLED: &str = " after polling";

/// The maximum number of times that a program is repeated because a busy error came late.
const MAX_RETRIES: usize = 4;

/// Shrinking is slow, so only this many differences are shrunk.
const MAX_SHRUNK: usize = 8;

const BEGINS: [&str; 5] = [
    "BEGIN",
    "BEGIN DEFERRED",
    "BEGIN IMMEDIATE",
    "BEGIN EXCLUSIVE",
    "SAVEPOINT s",
];

const ENDS: [&str; 4] = ["COMMIT", "COMMIT", "ROLLBACK", "RELEASE s"];

/// Statement templates, in which `#` is replaced by a small number.
const STATEMENTS: [&str; 49] = [
    "SELECT id, v, k FROM a ORDER BY id",
    "SELECT v FROM a WHERE id = #",
    "SELECT count(*), sum(v) FROM a",
    "SELECT a.id, b.x FROM a LEFT JOIN b ON b.a = a.id ORDER BY a.id, b.id",
    "SELECT 1",
    "UPDATE a SET v = v + 1 WHERE id = #",
    "UPDATE a SET v = v + 1",
    "UPDATE a SET k = k + 10",
    "UPDATE a SET id = id + 1 WHERE id >= #",
    "UPDATE a SET v = # WHERE v < 3 RETURNING id, v",
    "UPDATE OR IGNORE a SET k = 20",
    "UPDATE OR FAIL a SET k = 20",
    "UPDATE OR REPLACE a SET k = 20 WHERE id = #",
    "UPDATE OR ROLLBACK a SET k = 20 WHERE id = #",
    "UPDATE a SET v = 9 WHERE id = 99",
    "UPDATE a SET v = v WHERE id = 1",
    "INSERT INTO a (v, k) VALUES (#, #)",
    "INSERT INTO a VALUES (#, 1, 20)",
    "INSERT OR IGNORE INTO a VALUES (#, 2, #)",
    "INSERT OR REPLACE INTO a VALUES (#, 3, 20)",
    "INSERT OR FAIL INTO a VALUES (7, 1, 70), (#, 1, 80), (8, 1, 90)",
    "INSERT OR ROLLBACK INTO a VALUES (#, 1, 1)",
    "INSERT INTO a VALUES (#, 1, 30) ON CONFLICT (id) DO UPDATE SET v = v + excluded.v",
    "INSERT INTO a VALUES (#, 1, 20) ON CONFLICT (k) DO NOTHING",
    "INSERT INTO a (v) VALUES (1), (2) RETURNING id",
    "INSERT INTO b (a, x) SELECT id, 'q' FROM a WHERE v >= #",
    "INSERT INTO b (a, x) VALUES (#, 'No')",
    "INSERT INTO b (a, x) VALUES (99, 'z')",
    "DELETE FROM a WHERE id = #",
    "DELETE FROM b",
    "DELETE FROM a WHERE v < # RETURNING id",
    "SELECT changes(), total_changes(), last_insert_rowid()",
    "SAVEPOINT s",
    "ROLLBACK TO s",
    "RELEASE s",
    "PRAGMA foreign_keys = ON",
    "CREATE TABLE IF NOT EXISTS c (z)",
    "CREATE INDEX IF NOT EXISTS a_v ON a (v)",
    "INSERT INTO c VALUES (#)",
    "CREATE TRIGGER IF NOT EXISTS u AFTER UPDATE OF v ON a WHEN new.v <> old.v \
        BEGIN INSERT INTO b (a, x) VALUES (new.id, old.v || '>' || new.v); END",
    "CREATE TRIGGER IF NOT EXISTS d BEFORE DELETE ON a WHEN old.v > 3 \
        BEGIN SELECT RAISE(ABORT, 'kept'); END",
    "CREATE TRIGGER IF NOT EXISTS i AFTER INSERT ON b \
        BEGIN UPDATE a SET v = v + 1 WHERE id = new.a; SELECT RAISE(IGNORE) WHERE new.id > 4; END",
    "DROP TRIGGER IF EXISTS u",
    "SELECT a.id FROM a LEFT JOIN b ON b.a = a.id WHERE b.a IS NULL ORDER BY 1",
    "SELECT type, name, tbl_name FROM sqlite_master ORDER BY name",
    "SELECT value FROM json_each('[1, 2, 3]') WHERE value <> #",
    "SELECT name FROM pragma_table_info('a') ORDER BY cid",
    "PRAGMA user_version = #",
    "PRAGMA user_version",
];

/// A test program: the sessions that have a busy timeout, and the statements in execution order.
#[derive(Clone, Debug)]
struct Program {
    polls: Vec<bool>,
    steps: Vec<(usize, String)>,
}

impl Program {
    fn random(rng: &mut Rng) -> Program {
        let sessions = 2 + rng.below(2);
        let polls = (0..sessions).map(|_| rng.below(4) == 0).collect();
        let mut open: Vec<Vec<String>> = Vec::new();
        for _ in 0..sessions {
            let mut own_statements = Vec::new();
            let block = rng.below(4) > 0;
            if block {
                own_statements.push(rng.pick(&BEGINS).to_owned());
            }
            for _ in 0..1 + rng.below(5) {
                let text = rng.pick(&STATEMENTS);
                let number = (1 + rng.below(4)).to_string();
                own_statements.push(text.replace('#', &number));
            }
            if block {
                own_statements.push(rng.pick(&ENDS).to_owned());
            }
            own_statements.reverse();
            open.push(own_statements);
        }
        let mut steps = Vec::new();
        while open.iter().any(|remaining| !remaining.is_empty()) {
            let session = rng.below(sessions);
            if let Some(sql) = open[session].pop() {
                steps.push((session, sql));
            }
        }
        Program { polls, steps }
    }

    fn text(&self) -> String {
        let steps = self.steps.iter();
        let steps: Vec<_> = steps.map(|(id, sql)| format!("s{id} {sql}")).collect();
        format!("busy timeouts {:?}; {}", self.polls, steps.join("; "))
    }
}

/// Runs a program and returns one line per step and per final table. Returns `None` if a statement
/// is unsupported.
fn run(harness: &mut dyn Harness, program: &Program) -> Result<Option<Vec<String>>, Failed> {
    harness.reset(&[SETUP.to_owned()])?;
    let mut sessions = Vec::new();
    for (i, polls) in program.polls.iter().enumerate() {
        let session = harness.connect(&format!("s{i}"), None)?;
        sessions.push(session);
        if *polls {
            let pragma = format!("PRAGMA busy_timeout = {}", TIMEOUT.as_millis());
            step(harness, session, &pragma)?;
        }
    }
    let mut lines = Vec::new();
    for (session, sql) in &program.steps {
        match step(harness, sessions[*session], sql)? {
            Some(line) => lines.push(line),
            None => return Ok(None),
        }
    }
    for session in &sessions {
        step(harness, *session, "ROLLBACK")?;
    }
    for table in ["a", "b", "c"] {
        let result = harness.query(&format!("SELECT * FROM {table} ORDER BY 1, 2"));
        lines.push(match result? {
            Ok(result) => format!("{table}: {:?}", result.rows),
            Err(error) => format!("{table}: error {}", error.code),
        });
    }
    Ok(Some(lines))
}

fn step(
    harness: &mut dyn Harness,
    session: SessionId,
    sql: &str,
) -> Result<Option<String>, Failed> {
    let statement = Statement::new(sql, Vec::<Value>::new());
    harness.send(session, &statement)?;
    let mut completions = harness.settle(None)?;
    let waited = completions.is_empty();
    if waited {
        harness.advance(TIMEOUT * 2)?;
        completions = harness.settle(None)?;
    }
    let Some(completion) = completions.pop() else {
        return Err(format!("`{sql}` did not complete").into());
    };
    let StatementResult::Exec(result) = completion.result else {
        return Err("a single statement returned a batch result".into());
    };
    let busy = |error: &DbError| matches!(&*error.code, "5" | "517");
    let waited = waited && result.as_ref().is_err_and(busy);
    Ok(format_result(result).map(|line| {
        if waited {
            format!("{line}{POLLED}")
        } else {
            line
        }
    }))
}

struct Harnesses {
    real: LiveHarness,
    simulated: SimHarness,
    /// The number of times that a program was repeated on the real database.
    retries: usize,
}

impl Harnesses {
    /// Runs a program on both sides and compares them up to the first step that differs.
    fn compare(&mut self, program: &Program) -> Result<Outcome, Failed> {
        let Some(simulated) = run(&mut self.simulated, program)? else {
            return Ok(Outcome::Unsupported);
        };
        let mut attempts = 0;
        loop {
            let real = run(&mut self.real, program)?
                .ok_or("the real database reported an unsupported statement")?;
            let Some(at) = (0..real.len()).find(|at| real[*at] != simulated[*at]) else {
                return Ok(Outcome::Equal);
            };
            attempts += 1;
            // On a loaded machine, the harness can mistake a slow busy error for a wait.
            if attempts <= MAX_RETRIES && real[at].strip_suffix(POLLED) == Some(&simulated[at]) {
                self.retries += 1;
                continue;
            }
            let input = format!("{} (step {at})", program.text());
            let difference = Difference::new(&input, &real[at], &simulated[at]);
            return Ok(Outcome::Different(difference));
        }
    }

    /// Shrinks a program by removing steps as long as the two sides still differ.
    fn shrink(&mut self, mut program: Program) -> Result<Option<Difference>, Failed> {
        let mut smallest = None;
        let mut i = 0;
        while i < program.steps.len() {
            let mut shorter = program.clone();
            shorter.steps.remove(i);
            match self.compare(&shorter)? {
                Outcome::Different(found) => {
                    program = shorter;
                    smallest = Some(found);
                }
                Outcome::Equal | Outcome::Unsupported => i += 1,
            }
        }
        Ok(smallest)
    }
}

/// Compares `count` random programs.
pub(super) fn compare(server: Server, seed: u64, count: u64) -> Result<Report, Failed> {
    let mut harnesses = Harnesses {
        real: server.real()?,
        simulated: server.simulated(),
        retries: 0,
    };
    let mut rng = Rng::new(seed);
    let mut report = Report::default();
    for _ in 0..count {
        let program = Program::random(&mut rng);
        match harnesses.compare(&program)? {
            Outcome::Equal => report.equal += 1,
            Outcome::Unsupported => report.unsupported.push(program.text()),
            Outcome::Different(mut difference) => {
                if report.differences.len() < MAX_SHRUNK {
                    difference.reduced = harnesses.shrink(program)?.map(Box::new);
                }
                report.differences.push(difference);
            }
        }
    }
    report.note = Some(format!("{} retries", harnesses.retries));
    Ok(report)
}
