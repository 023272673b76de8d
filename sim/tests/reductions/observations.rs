//! Checks that reductions are turned off by what statements do, and not by how they are spelled.

use std::ops::ControlFlow;

use rowlock_engine::database::BoxedEngine;
use rowlock_explorer::{Explorer, Random, Reductions, Worker};
use rowlock_model::plan::PlanMode;
use rowlock_model::schedule::Granularity;
use rowlock_model::verdict::{Exploration, Limits, Verdict};
use rowlock_model::{DbError, Dialect, ErrorClass, Session as _, Value};

use super::programs::script::{self, Client, RandomStatement, Script};
use super::{LIMIT_PREFIX, check, compare, on_server, programs, queues, quick, rng};

/// New names for the tables and columns of the random programs. Each is, or contains, the name of a
/// function, view or command that turns a reduction off.
const NAMES: [(&str, &str); 13] = [
    ("a", "settings"),
    ("b", "changes"),
    ("c", "processlist"),
    ("d", "`kill`"),
    ("id", "oid"),
    ("v", "error"),
    ("job", "skill_backend"),
    ("n", "xmin_note"),
    ("owner", "application_name"),
    ("note", "connection_id"),
    ("token", "txid_current"),
    ("lease", "now"),
    ("seen", "last_insert_id"),
];

const COMMENT: &str = "/* kill pg_locks concurrently (low_priority), changes @ now */";

type Rewrite = fn(&str) -> String;

fn rename(text: &str) -> String {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    let rename_word = |piece: &str| {
        let word = piece.trim_end_matches(is_separator);
        let found = NAMES.iter().find(|(old, _)| *old == word);
        found.map_or(word, |(_, new)| new).to_owned() + &piece[word.len()..]
    };
    text.split_inclusive(is_separator)
        .map(rename_word)
        .collect()
}

#[derive(Clone)]
struct Rewritten<S>(S, Rewrite);

impl<S: RandomStatement> RandomStatement for Rewritten<S> {
    const RETRIED: &'static [ErrorClass] = S::RETRIED;

    fn text(&self, register: i64) -> (String, Vec<Value>) {
        let (text, args) = self.0.text(register);
        (self.1(&text), args)
    }
}

fn rewritten<S: Clone>(script: &Script<S>, rewrite: Rewrite) -> Script<Rewritten<S>> {
    let statements = script.statements.iter().cloned();
    Script {
        begin: script.begin,
        rolls_back: script.rolls_back,
        retries: script.retries,
        statements: statements.map(|each| Rewritten(each, rewrite)).collect(),
    }
}

/// Returns an explorer without processes that has the server, setup and bounds of `original`.
fn rewrite_setup(original: &Explorer, rewrite: Rewrite) -> Explorer {
    let explorer = Explorer::from_boxed(original.database().clone_boxed())
        .bounds(original.fault_bounds().clone())
        .allow_blocked_forever()
        .never("it stays small", rewrite("SELECT id FROM a WHERE v > 2"))
        .granularity(Granularity::Statement)
        .plans(PlanMode::Default);
    let setup = original.setup_scripts().iter();
    setup.fold(explorer, |explorer, sql| explorer.setup(rewrite(sql)))
}

fn rewrite_program<S>(original: &Explorer, clients: &[Client<S>], rewrite: Rewrite) -> Explorer
where
    S: RandomStatement + Clone + PartialEq + 'static,
{
    let explorer = rewrite_setup(original, rewrite);
    script::with_clients(explorer, clients, |label, client| {
        let process = rewritten(&client.script, rewrite).process(label);
        process.isolation(client.isolation)
    })
}

fn count_states(explorer: Explorer) -> Result<u64, String> {
    let limits = Limits {
        states: 3_000,
        ..Limits::default()
    };
    let outcomes = explorer.limits(limits).outcomes();
    let outcomes = outcomes.map_err(|error| error.to_string())?;
    let mut violated = outcomes.violated.keys();
    match violated.find(|name| name.starts_with(LIMIT_PREFIX)) {
        Some(limit) => Err(limit.clone()),
        None => Ok(outcomes.states),
    }
}

fn keeps_states(build: impl Fn(Rewrite) -> Explorer, rewrite: Rewrite) -> Result<(), String> {
    let original = count_states(build(str::to_owned))?;
    match count_states(build(rewrite)) {
        Ok(states) if states == original => Ok(()),
        other => Err(format!("{original} states, but {other:?} after renaming")),
    }
}

#[test]
fn renaming_tables_and_columns_keeps_the_number_of_states() {
    let rewrite: Rewrite = |sql| format!("{} {COMMENT}", rename(sql));
    check(quick(150), rng(), &programs::sql_with_scans(), |program| {
        let build = |rewrite| rewrite_program(&program.explorer(), &program.clients, rewrite);
        keeps_states(build, rewrite)
    });
    check(
        quick(150),
        rng(),
        &programs::innodb::programs(),
        |program| {
            let build = |rewrite| rewrite_program(&program.explorer(), &program.clients, rewrite);
            keeps_states(build, rewrite)
        },
    );
    check(
        quick(150),
        rng(),
        &programs::sqlite::programs(),
        |program| {
            let build = |rewrite| {
                let explorer = rewrite_setup(&program.explorer(), rewrite);
                script::with_clients(explorer, &program.clients, |label, client| {
                    rewritten(client, rewrite).process(label)
                })
            };
            keeps_states(build, rewrite)
        },
    );
}

#[test]
fn renaming_the_columns_of_a_queue_keeps_the_number_of_states() {
    check(quick(150), rng(), &queues::queues(), |queue| {
        keeps_states(|rewrite| queue.rewritten_explorer(rewrite), rename)
    });
}

/// Returns two identical workers that each change a row and then run `sql`.
fn workers(dialect: Dialect, setup: &str, sql: &'static str) -> Explorer {
    let server = on_server!(dialect, |db| Box::new(db) as BoxedEngine);
    let work = move |mut worker: Worker| async move {
        let mut session = worker.session();
        session.execute("UPDATE t SET v = v + 1", &[]).await?;
        session.batch_execute(sql).await?.error.map_or(Ok(()), Err)
    };
    Explorer::from_boxed(server)
        .setup("CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 0)")
        .setup(setup)
        .process("worker", work)
        .count(2)
        .allow_no_contention()
        .granularity(Granularity::Statement)
        .plans(PlanMode::Default)
}

#[track_caller]
fn holds(explorer: Explorer) -> Exploration {
    let exploration = explorer.run().expect("the exploration runs");
    assert_eq!(exploration.verdict, Verdict::Holds, "{exploration}");
    exploration
}

#[test]
fn the_setup_and_unused_objects_observe_nothing() {
    let cases = [
        (
            Dialect::Postgres,
            "SELECT pg_backend_pid(), txid_current(), xmax, (SELECT count(*) FROM pg_locks) FROM t;
             CREATE VIEW locks AS SELECT pid FROM pg_locks;
             CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT pg_backend_pid()'",
            "SELECT 'pg_locks' AS xmax, current_setting('lock_timeout') AS pg_stat_activity",
        ),
        (
            Dialect::MySql,
            "CREATE TABLE u (id bigint); INSERT INTO u VALUES (LAST_INSERT_ID()), (CONNECTION_ID());
             CREATE PROCEDURE p() SELECT ROW_COUNT()",
            "SELECT 'kill' AS processlist, 'show warnings' AS last_insert_id",
        ),
        (
            Dialect::Sqlite,
            "SELECT changes(); CREATE VIEW u AS SELECT last_insert_rowid()",
            "SELECT 'data_version' AS changes",
        ),
    ];
    for (dialect, setup, sql) in cases {
        let plain = holds(workers(dialect, "SELECT 1", "SELECT 1"));
        let other = holds(workers(dialect, setup, sql));
        assert_eq!(other.counts.states, plain.counts.states, "{dialect}");
        assert_eq!(other.notes, plain.notes, "{dialect}");
    }
}

/// The objects through which the statements in `POSTGRES` observe something.
const POSTGRES_OBJECTS: &str = "
    CREATE VIEW versions AS SELECT xmin AS creator FROM t;
    CREATE TABLE d (pid int DEFAULT pg_backend_pid());
    CREATE TABLE g (n bigint);
    CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql
        AS $$ BEGIN NEW.n := txid_current(); RETURN NEW; END $$;
    CREATE TRIGGER stamp BEFORE INSERT ON g FOR EACH ROW EXECUTE FUNCTION stamp();
    CREATE FUNCTION dynamic() RETURNS void LANGUAGE plpgsql
        AS $$ BEGIN EXECUTE 'SELECT count(*) FROM pg_' || 'locks'; END $$";

/// Statements, each with a reduction that it must turn off.
const POSTGRES: &[(&str, &str)] = &[
    ("SELECT * FROM versions", "row-order"),
    ("INSERT INTO d DEFAULT VALUES", "symmetry"),
    ("INSERT INTO g VALUES (0)", "row-order"),
    ("SELECT dynamic()", "sleep-sets"),
    (
        "SELECT current_setting('application_' || 'name')",
        "symmetry",
    ),
    ("SHOW application_name", "symmetry"),
    ("LISTEN jobs", "symmetry"),
    ("CREATE TEMP TABLE u (id int)", "symmetry"),
    ("SELECT ctid FROM t", "dead-columns"),
    ("SELECT pg_blocking_pids(0)", "invisible-steps"),
    (
        "CREATE INDEX CONCURRENTLY IF NOT EXISTS i ON t (v)",
        "symmetry",
    ),
];

const MYSQL_OBJECTS: &str = "
    CREATE VIEW sessions AS SELECT id FROM information_schema.processlist;
    CREATE TABLE g (n bigint);
    CREATE TRIGGER stamp BEFORE INSERT ON g FOR EACH ROW SET NEW.n = CONNECTION_ID();
    CREATE PROCEDURE p() GET DIAGNOSTICS @n = ROW_COUNT";

const MYSQL: &[(&str, &str)] = &[
    ("SELECT * FROM sessions", "sleep-sets"),
    ("INSERT INTO g VALUES (0)", "symmetry"),
    ("CALL p()", "dead-columns"),
    (
        "SET @s = CONCAT('SELECT CONNECTION', '_ID()'); PREPARE s FROM @s; EXECUTE s",
        "symmetry",
    ),
    ("SELECT @@warning_count", "dead-columns"),
    ("SELECT @@pseudo_thread_id", "symmetry"),
    ("SHOW WARNINGS", "dead-columns"),
    ("SHOW PROCESSLIST", "symmetry"),
    ("CREATE TEMPORARY TABLE u (id int)", "symmetry"),
];

#[test]
fn an_observation_turns_a_reduction_off_with_a_note() {
    let servers = [
        (Dialect::Postgres, POSTGRES_OBJECTS, POSTGRES),
        (Dialect::MySql, MYSQL_OBJECTS, MYSQL),
    ];
    for (dialect, setup, cases) in servers {
        for (sql, reduction) in cases {
            let exploration = holds(workers(dialect, setup, sql));
            let is_expected = |note: String| {
                note.starts_with(&format!("`{}", &sql[..8]))
                    && note.contains("of `worker`")
                    && note.contains(&format!("`{reduction}`"))
            };
            let mut notes = exploration.notes.iter().map(ToString::to_string);
            assert!(notes.any(is_expected), "{sql}: {exploration}");

            let outcomes = |reductions| {
                let explorer = workers(dialect, setup, sql).reductions(reductions);
                explorer.outcomes().expect("the exploration runs")
            };
            let all = outcomes(Reductions::NONE);
            let reduced = outcomes(Reductions::ALL);
            compare(&all, &reduced, sql).unwrap_or_else(|error| panic!("{error}"));
        }
    }
}

/// Returns a process that reads, through a function, what its earlier statements left in data that
/// a search does not track at first. It fails if the result is not `expected`.
pub(super) fn late_reader(expected: i64) -> Explorer {
    let work = move |mut worker: Worker| async move {
        let mut session = worker.session();
        session.execute("BEGIN", &[]).await?;
        session.execute("SELECT * FROM t FOR UPDATE", &[]).await?;
        let result = session.execute("SELECT traces()", &[]).await?;
        assert_eq!(result.scalar().and_then(Value::as_int), Some(expected));
        session.execute("COMMIT", &[]).await?;
        Ok::<(), DbError>(())
    };
    let setup = "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1);
        CREATE FUNCTION traces() RETURNS bigint LANGUAGE sql AS $$
            SELECT (SELECT count(*) FROM pg_locks
                    WHERE relation = 't_pkey'::regclass AND mode = 'RowShareLock')
                 + (SELECT count(*) FROM t WHERE xmax::text <> '0') $$";
    Explorer::new(super::Postgres::default())
        .setup(setup)
        .process("reader", work)
        .allow_no_contention()
}

#[test]
fn the_first_observation_gets_the_right_result_in_every_mode() {
    let proceed = &mut |_: &_| ControlFlow::Continue(());
    let random = Random {
        executions: 1,
        ..Random::default()
    };
    holds(late_reader(2));
    let found = late_reader(2).run_dpor(proceed);
    assert_eq!(found.expect("the search runs").verdict, Verdict::Holds);
    let sampled = late_reader(2).random(random, proceed).expect("it runs");
    assert!(
        matches!(sampled.verdict, Verdict::Incomplete(_)),
        "{sampled}"
    );

    let found = late_reader(0).run().expect("the search runs");
    let Verdict::Violated(violation) = found.verdict else {
        panic!("{found}")
    };
    let replayed = late_reader(0).replay(&violation.schedule);
    assert_eq!(replayed.expect("it runs").schedule, violation.schedule);
}
