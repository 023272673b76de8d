//! Differential test of schema changes and table locks that run concurrently with ordinary work.
//! Each statement runs in each situation, both in the session that created the situation and in
//! another one. Compares results, blocking and the final table contents.
//!
//! A script may differ only if `migrations-differs.txt` lists it with a reason. The listed scripts
//! run in addition to the sample, and the test fails if one of them no longer differs.

use std::fmt::Write as _;

use libtest_mimic::Failed;
use rowlock_model::Dialect;
use rowlock_model::schedule::{SessionId, Statement};
use rowlock_scenarios::harness::{Harness, StatementResult};

use super::Server;
use super::pair::format_result;
use super::report::{Difference, Report};
use super::rng::Rng;

const SETUP: &str = "CREATE TABLE t (id INT PRIMARY KEY, v INT, s VARCHAR(9)); CREATE INDEX t_v ON t (v); \
    CREATE TABLE o (id INT PRIMARY KEY); INSERT INTO t VALUES (1, 0, 'x'), (2, 1, 'y')";

/// The test cases for one kind of server, or for all of them.
struct Cases {
    /// Scripts that set up a situation. Each statement is prefixed with its session.
    situations: &'static [&'static str],
    statements: &'static [&'static str],
    /// Self-contained scripts.
    standalone: &'static [&'static str],
    /// The statements with which a session releases everything that it holds.
    end: &'static str,
}

const COMMON: Cases = Cases {
    situations: &[
        "a BEGIN; a SELECT v FROM t WHERE id = 1",
        "a BEGIN; a UPDATE t SET v = 5 WHERE id = 1",
        "a BEGIN; a SELECT v FROM t WHERE id = 1; c ALTER TABLE t ADD w INT",
    ],
    statements: &[
        "SELECT * FROM t WHERE id = 2",
        "SELECT w FROM t",
        "SELECT * FROM u",
        "UPDATE t SET v = 7 WHERE id = 2",
        "UPDATE t SET w = 7 WHERE id = 2",
        "INSERT INTO t VALUES (3, 3, 'z')",
        "INSERT INTO t VALUES (3, 3, 'z', 3)",
        "INSERT INTO o VALUES (1)",
        "CREATE TABLE t (id INT)",
        "CREATE TABLE u (id INT)",
        "CREATE TABLE IF NOT EXISTS t (id INT)",
        "CREATE TABLE u (id INT, FOREIGN KEY (id) REFERENCES t (id))",
        "CREATE TEMPORARY TABLE u (id INT)",
        "CREATE VIEW u AS SELECT id FROM t",
        "CREATE UNIQUE INDEX i ON t (v)",
        "CREATE INDEX t_v ON t (v)",
        "CREATE INDEX i ON t (w)",
        "ALTER TABLE t ADD w INT",
        "ALTER TABLE t ADD v INT",
        "ALTER TABLE t DROP COLUMN s",
        "ALTER TABLE t DROP COLUMN w",
        "ALTER TABLE t RENAME TO u",
        "ALTER TABLE t RENAME TO o",
        "ALTER TABLE o ADD w INT",
        "DROP TABLE IF EXISTS u",
        "DROP TABLE t",
    ],
    standalone: &[],
    end: "",
};

const POSTGRES: Cases = Cases {
    situations: &[
        "a BEGIN; a LOCK t IN SHARE MODE",
        "a BEGIN; a ALTER TABLE t ADD w INT",
        "a BEGIN; a DROP TABLE t",
        "a BEGIN; a ALTER TABLE t RENAME TO u",
        "a BEGIN; a CREATE TABLE u (id INT)",
        "a BEGIN; a DECLARE c CURSOR FOR SELECT v FROM t",
    ],
    statements: &[
        "SELECT id FROM t WHERE id = 2 FOR UPDATE",
        "ALTER TABLE t ADD IF NOT EXISTS v INT",
        "CREATE INDEX IF NOT EXISTS t_v ON t (v)",
        "CREATE TABLE IF NOT EXISTS u (id INT)",
        "ALTER TABLE t ALTER v TYPE BIGINT",
        "ALTER TABLE t ALTER s TYPE VARCHAR(20)",
        "ALTER TABLE t ALTER s TYPE VARCHAR(5)",
        "ALTER TABLE t ADD w SERIAL",
        "ALTER TABLE t ADD w BOOL DEFAULT (random() < 2)",
        "ALTER TABLE t ADD w BOOL DEFAULT (now() IS NULL)",
        "CREATE UNIQUE INDEX CONCURRENTLY i ON t (length(s))",
        "DROP INDEX t_v",
        "LOCK t IN SHARE MODE",
        "TRUNCATE t",
        "ANALYZE t",
        "PREPARE p AS SELECT v FROM t",
        "PREPARE p (int) AS UPDATE t SET w = $1 WHERE id = $2",
        "DO $$ BEGIN UPDATE t SET w = 7 WHERE id = 2;END $$",
        "DO $$ BEGIN ALTER TABLE t ADD w INT;EXCEPTION WHEN duplicate_column THEN NULL;END $$",
        "DO $$ BEGIN ALTER TABLE t ADD v INT;EXCEPTION WHEN duplicate_column THEN NULL;END $$",
        "DO $$ BEGIN ALTER TABLE o ADD w INT;UPDATE t SET v = 6;END $$",
        "DO $$ BEGIN IF NOT EXISTS (SELECT 1 FROM information_schema.columns WHERE column_name = 'w') \
            THEN ALTER TABLE t ADD w INT;END IF;END $$",
        "ALTER TABLE t VALIDATE CONSTRAINT k",
        "DEALLOCATE ALL",
        "CLOSE ALL",
        "DISCARD PLANS",
        "SET lock_timeout = 0",
        "LISTEN x",
    ],
    standalone: &[
        "b ALTER TABLE t ADD x NUMERIC(5, 2); a BEGIN ISOLATION LEVEL REPEATABLE READ; a SELECT 1; \
            b ALTER TABLE t ALTER x TYPE NUMERIC(9, 2); a SELECT count(*) FROM t",
        "b ALTER TABLE t ADD x NUMERIC(5, 2); a BEGIN ISOLATION LEVEL REPEATABLE READ; a SELECT 1; \
            b ALTER TABLE t ALTER x TYPE NUMERIC(9, 3); a SELECT count(*) FROM t",
        "b ALTER TABLE t ADD x TIMESTAMP; a BEGIN ISOLATION LEVEL REPEATABLE READ; a SELECT 1; \
            b ALTER TABLE t ALTER x TYPE TIMESTAMPTZ; a SELECT count(*) FROM t",
        "b ALTER TABLE t ADD x INT; a BEGIN ISOLATION LEVEL REPEATABLE READ; a SELECT 1; \
            b ALTER TABLE t ALTER x TYPE INT USING x::int; a SELECT count(*) FROM t",
        "b ALTER TABLE t ADD x INT; a BEGIN ISOLATION LEVEL REPEATABLE READ; a SELECT 1; \
            b ALTER TABLE t ALTER x TYPE INT USING x + 0; a SELECT count(*) FROM t",
        "b ALTER TABLE t ADD x VARCHAR(3); a BEGIN ISOLATION LEVEL REPEATABLE READ; a SELECT 1; \
            b ALTER TABLE t ALTER x TYPE TEXT; a SELECT count(*) FROM t",
        "b ALTER TABLE t ADD x TEXT; a BEGIN ISOLATION LEVEL REPEATABLE READ; a SELECT 1; \
            b ALTER TABLE t ALTER x TYPE VARCHAR(3); a SELECT count(*) FROM t",
        "b ALTER TABLE t ADD x SMALLINT; a BEGIN ISOLATION LEVEL REPEATABLE READ; a SELECT 1; \
            b ALTER TABLE t ALTER x TYPE INT; a SELECT count(*) FROM t",
        "a BEGIN ISOLATION LEVEL SERIALIZABLE; a SELECT * FROM o; b BEGIN ISOLATION LEVEL SERIALIZABLE; \
            b SELECT v FROM t WHERE id = 1; b INSERT INTO o VALUES (1); b COMMIT; \
            a ALTER TABLE t ALTER v TYPE BIGINT; a UPDATE t SET v = 5 WHERE id = 1",
        "a CREATE TABLE u (id INT REFERENCES t DEFERRABLE INITIALLY DEFERRED); a BEGIN; \
            a INSERT INTO u VALUES (9); a ALTER TABLE u ADD w SERIAL",
        "a BEGIN; a ALTER TABLE t ALTER v TYPE BIGINT; b UPDATE t SET v = 5 WHERE v = 1; a ROLLBACK",
        "a BEGIN; a CREATE TEMPORARY TABLE x (id INT); a PREPARE TRANSACTION 'p'",
        "a DECLARE c CURSOR WITH HOLD FOR SELECT v FROM t; a DISCARD ALL; a FETCH c",
    ],
    end: "COMMIT",
};

const INNODB: Cases = Cases {
    situations: &[
        "a LOCK TABLES t READ",
        "a LOCK TABLES t WRITE",
        "a BEGIN; a UPDATE t SET v = 5 WHERE id = 1; c LOCK TABLES t READ",
        "a BEGIN; a SELECT v FROM t WHERE id = 1; c LOCK TABLES t WRITE",
        "a BEGIN; a SELECT v FROM t WHERE id = 1; c DROP TABLE t",
        "a LOCK TABLES t READ; c UPDATE t SET v = 5 WHERE id = 1",
        "a FLUSH TABLES WITH READ LOCK",
    ],
    statements: &[
        "SELECT id FROM t WHERE id = 2 FOR UPDATE",
        "SELECT id FROM t WHERE id = 2 LOCK IN SHARE MODE",
        "DROP INDEX t_v ON t",
        "ALTER TABLE o ADD FOREIGN KEY (id) REFERENCES t (id)",
        "ALTER TABLE t ADD w INT DEFAULT 4 FIRST",
        "ALTER TABLE t MODIFY v BIGINT",
        "ALTER TABLE t MODIFY v INT NOT NULL",
        "ALTER TABLE t MODIFY s VARCHAR(20)",
        "ALTER TABLE t MODIFY s VARCHAR(200)",
        "ALTER TABLE t MODIFY s VARCHAR(9) FIRST",
        "ALTER TABLE t DROP PRIMARY KEY",
        "ALTER TABLE t ENGINE = InnoDB",
        "ALTER TABLE t ADD w INT, ALGORITHM = COPY",
        "RENAME TABLE t TO u",
        "RENAME TABLE t TO u, o TO t",
        "LOCK TABLES t READ",
        "LOCK TABLES t WRITE",
        "TRUNCATE t",
        "ANALYZE TABLE t",
    ],
    standalone: &[
        "a LOCK TABLES t WRITE, o WRITE; a RENAME TABLE t TO u, o TO t; b SELECT * FROM u; a DROP TABLE u",
        "a LOCK TABLES t WRITE; b SELECT * FROM t; a ALTER TABLE t RENAME TO u; a ALTER TABLE u ADD w INT",
        "a ALTER TABLE t ADD w INT DEFAULT 1, ADD UNIQUE (w)",
        "a RENAME TABLE t TO u, o TO u",
        "a LOCK TABLES t WRITE; a DROP TABLE t; a CREATE TABLE u (id INT)",
        "a BEGIN; a SELECT * FROM t; c DROP TABLE t; b BEGIN; b SELECT * FROM t; a COMMIT; \
            a CREATE TABLE t (id INT)",
        "a BEGIN; a DELETE FROM t; b ALTER TABLE t MODIFY v BIGINT, LOCK = EXCLUSIVE; c SELECT * FROM t",
        "a INSERT INTO o VALUES (9); a ALTER TABLE o ADD FOREIGN KEY (id) REFERENCES t (id)",
        "a INSERT INTO o VALUES (1); a ALTER TABLE o ADD FOREIGN KEY (id) REFERENCES t (id); a TRUNCATE t",
        "a BEGIN; a SELECT * FROM o; b ALTER TABLE t MODIFY id INT; a SELECT * FROM t",
        "a BEGIN; a SELECT * FROM o; b ALTER TABLE t MODIFY v BIGINT; a SELECT * FROM t FOR UPDATE; \
            a UPDATE t SET v = 5 WHERE id = 1; a INSERT INTO t (id) VALUES (3)",
        "a BEGIN; a DELETE FROM t; b LOCK TABLES t READ, o READ; c INSERT INTO o VALUES (1)",
        "a BEGIN; a DELETE FROM t; b LOCK TABLES o READ, t READ; c INSERT INTO o VALUES (1)",
        "a BEGIN; a DELETE FROM t; b LOCK TABLES t WRITE, o WRITE; c INSERT INTO o VALUES (1)",
        "a BEGIN; a DELETE FROM t; b LOCK TABLES o READ, t WRITE; c INSERT INTO o VALUES (1)",
        "a BEGIN; a DELETE FROM t; b LOCK TABLES t READ, o WRITE; c INSERT INTO o VALUES (1)",
    ],
    end: "COMMIT; UNLOCK TABLES",
};

const SQLITE: Cases = Cases {
    situations: &["a BEGIN EXCLUSIVE", "a BEGIN; a ALTER TABLE t ADD w INT"],
    statements: &[
        "BEGIN IMMEDIATE",
        "BEGIN EXCLUSIVE",
        "CREATE INDEX IF NOT EXISTS t_v ON t (v)",
        "DROP INDEX t_v",
        "SELECT count(*) FROM sqlite_master",
        "SELECT EXISTS (SELECT 1 FROM sqlite_master WHERE name = 'u')",
        "PRAGMA user_version",
        "PRAGMA user_version = 7",
    ],
    standalone: &["a BEGIN IMMEDIATE; a BEGIN EXCLUSIVE; b SELECT * FROM t"],
    end: "COMMIT",
};

/// Statements that reveal the locks and the snapshot that a transaction has acquired.
const PROBES: [&str; 3] = [
    "b SELECT v FROM t WHERE id = 1",
    "b UPDATE t SET v = 9 WHERE id = 1; a SELECT v FROM t WHERE id = 1",
    "b DROP TABLE t",
];

/// Returns all self-contained scripts and a random sample of `count` generated ones.
fn scripts(dialect: Dialect, seed: u64, count: u64) -> Vec<String> {
    let (dialect_specific, begin) = match dialect {
        Dialect::Postgres => (&POSTGRES, "BEGIN ISOLATION LEVEL REPEATABLE READ"),
        Dialect::MySql | Dialect::MariaDb => (&INNODB, "BEGIN"),
        Dialect::Sqlite => (&SQLITE, "BEGIN"),
    };
    let mut end = String::new();
    for session in ['a', 'b', 'c'] {
        for statement in dialect_specific.end.split("; ") {
            let _ = write!(end, "{session} {statement}; ");
        }
    }
    end.push_str("c SELECT * FROM t ORDER BY 1; c SELECT * FROM u ORDER BY 1");
    let mut scripts = Vec::new();
    for statement in COMMON.statements.iter().chain(dialect_specific.statements) {
        for situation in COMMON.situations.iter().chain(dialect_specific.situations) {
            scripts.extend(
                ['a', 'b'].map(|session| format!("{situation}; {session} {statement}; {end}")),
            );
        }
        scripts.extend(PROBES.map(|probe| format!("a {begin}; a {statement}; {probe}; {end}")));
        let snapshot = format!("a {begin}; a SELECT * FROM o; b UPDATE t SET v = 9 WHERE id = 1");
        scripts.push(format!(
            "{snapshot}; b {statement}; a SELECT * FROM t ORDER BY id; {end}"
        ));
        let writer = "a BEGIN; a UPDATE t SET v = 5 WHERE id = 1";
        scripts.push(format!(
            "{writer}; b {statement}; c SELECT id FROM t WHERE id = 2; {end}"
        ));
    }
    let mut rng = Rng::new(seed);
    while scripts.len() as u64 > count {
        scripts.swap_remove(rng.below(scripts.len()));
    }
    scripts.extend(
        dialect_specific
            .standalone
            .iter()
            .map(|script| format!("{script}; {end}")),
    );
    scripts
}

/// Runs a script. For each statement, returns the results received before all sessions are idle or
/// blocked. Returns `None` if a statement is unsupported.
fn run(harness: &mut dyn Harness, script: &str) -> Result<Option<Vec<String>>, Failed> {
    const NAMES: [&str; 3] = ["a", "b", "c"];
    harness.reset(&[SETUP.to_owned()])?;
    for name in NAMES {
        harness.connect(name, None)?;
    }
    let mut waits = [false; NAMES.len()];
    let mut lines = Vec::new();
    for step in script.split("; ") {
        let session = step.as_bytes()[0] - b'a';
        if !std::mem::replace(&mut waits[usize::from(session)], true) {
            let statement = Statement::new(&step[2..], Vec::new());
            harness.send(SessionId(session), &statement)?;
        }
        let mut results = Vec::new();
        for completion in harness.settle(None)? {
            let StatementResult::Exec(result) = completion.result else {
                return Err("a single statement returned a batch result".into());
            };
            let tag = result
                .as_ref()
                .map(|query_result| format!("{} ", query_result.tag))
                .unwrap_or_default();
            let Some(line) = format_result(result) else {
                return Ok(None);
            };
            let session = usize::from(completion.session.0);
            waits[session] = false;
            results.push(format!("{}: {tag}{line}", NAMES[session]));
        }
        results.sort();
        lines.push(results.join(" and "));
    }
    Ok(Some(lines))
}

/// A script in `migrations-differs.txt`. Its last step is the one that differs.
struct Listed {
    steps: &'static str,
    /// For a race in the server, the result that it sometimes returns instead of the simulator's.
    sometimes: Option<&'static str>,
}

impl Listed {
    fn for_server(server: Server) -> Vec<Listed> {
        let mut listed = Vec::new();
        let lines = include_str!("migrations-differs.txt").lines();
        let mut lines = lines.filter(|line| !line.starts_with('#')).peekable();
        while let Some(line) = lines.next() {
            let Some((servers, steps)) = line.split_once(": ") else {
                continue;
            };
            let next = lines.next_if(|line| line.starts_with(' '));
            let sometimes = next.and_then(|line| line.strip_prefix("    sometimes: "));
            if servers.split(' ').any(|name| name == server.name()) {
                listed.push(Listed { steps, sometimes });
            }
        }
        listed
    }

    fn is_prefix_of(&self, script: &str) -> bool {
        let rest = script.strip_prefix(self.steps);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with("; "))
    }
}

/// Runs a script on the server and returns the shortest prefix on which it differs from the
/// simulator.
fn first_difference(
    real: &mut dyn Harness,
    script: &str,
    simulated: &[String],
) -> Result<Option<Difference>, Failed> {
    let real = run(real, script)?.ok_or("the real database reported an unsupported statement")?;
    let at = (0..real.len()).find(|at| real[*at] != simulated[*at]);
    Ok(at.map(|at| {
        let steps: Vec<_> = script.split("; ").take(at + 1).collect();
        let describe = |line: &str| match line {
            "" => "no statement completes".to_owned(),
            line => line.to_owned(),
        };
        Difference::new(
            &steps.join("; "),
            &describe(&real[at]),
            &describe(&simulated[at]),
        )
    }))
}

/// Returns whether a session was blocked before the step that differs. Only then do two sessions
/// run at the same time, so that the server may order them either way.
fn may_be_race(difference: &Difference, simulated: &[String]) -> bool {
    let earlier = difference.input.split("; ").count() - 1;
    simulated[..earlier].iter().any(String::is_empty)
}

/// Compares the listed scripts and `count` generated ones, or all of them if there are fewer.
pub(super) fn compare(server: Server, seed: u64, count: u64) -> Result<Report, Failed> {
    let mut real = server.real()?;
    let mut simulator = server.simulated();
    let listed = Listed::for_server(server);
    let mut scripts = scripts(server.dialect(), seed, count);
    for entry in &listed {
        if !scripts.iter().any(|script| entry.is_prefix_of(script)) {
            scripts.push(entry.steps.to_owned());
        }
    }
    let mut report = Report::default();
    let mut retries = 0;
    for script in scripts {
        let Some(simulated) = run(&mut simulator, &script)? else {
            report.unsupported.push(script);
            continue;
        };
        let entry = listed.iter().find(|entry| entry.is_prefix_of(&script));
        let is_listed = |found: &Difference| {
            entry.is_some_and(|entry| {
                entry.steps == found.input && entry.sometimes.is_none_or(|r| r == found.server)
            })
        };
        let mut found = first_difference(&mut real, &script, &simulated)?;
        for _ in 0..2 {
            if found
                .as_ref()
                .is_some_and(|d| !is_listed(d) && may_be_race(d, &simulated))
            {
                retries += 1;
                found = first_difference(&mut real, &script, &simulated)?;
            }
        }
        let is_racy = entry.is_some_and(|entry| entry.sometimes.is_some());
        match found {
            Some(found) if !is_listed(&found) => report.differences.push(found),
            _ if is_racy => report.nondeterministic.push(script),
            Some(found) => report.differences.push(Difference {
                is_explained: true,
                ..found
            }),
            None => report.equal += 1,
        }
    }
    report.note = Some(format!("{retries} retries"));
    check_list(&listed, &report)?;
    Ok(report)
}

/// Fails unless the scripts that differ are exactly the listed ones.
fn check_list(listed: &[Listed], report: &Report) -> Result<(), Failed> {
    let mut problems = String::new();
    for entry in listed.iter().filter(|entry| entry.sometimes.is_none()) {
        if !report.differences.iter().any(|d| d.input == entry.steps) {
            let _ = writeln!(problems, "listed, but does not differ: {}", entry.steps);
        }
    }
    for difference in report.differences.iter().filter(|d| !d.is_explained) {
        problems += &difference.entry("not listed");
    }
    if problems.is_empty() {
        Ok(())
    } else {
        Err(format!("{report}\nsee migrations-differs.txt\n{problems}").into())
    }
}
