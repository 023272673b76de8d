//! Tests statements that read or change state other than rows: the schema, settings, counters and
//! locks. Each such access must appear in the footprint, and its effect in the fingerprint;
//! otherwise some result is lost.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use proptest::prelude::*;
use proptest::sample::select;
use rowlock_engine::database::Engine;
use rowlock_explorer::{Explorer, Reductions, Worker};
use rowlock_model::plan::PlanMode;
use rowlock_model::schedule::Granularity;
use rowlock_model::{Dialect, Session as _};

use super::{check, long_test_rng, on_server, quick, rng};

const COMMON: &[&str] = &[
    "BEGIN",
    "COMMIT",
    "ROLLBACK",
    "SAVEPOINT s",
    "ROLLBACK TO s",
    "SELECT * FROM t",
    "SELECT * FROM u",
    "SELECT w FROM t",
    "UPDATE t SET v = v + 1 WHERE id = 1",
    "INSERT INTO t (v) VALUES (5)",
    "INSERT INTO u VALUES (1)",
    "DELETE FROM t WHERE id = 2",
    "CREATE TABLE u (id INT)",
    "CREATE TABLE IF NOT EXISTS u (id INT)",
    "CREATE TEMPORARY TABLE u (id INT)",
    "CREATE VIEW u AS SELECT id FROM t",
    "CREATE UNIQUE INDEX i ON t (v)",
    "ALTER TABLE t ADD w INT",
    "ALTER TABLE t RENAME TO u",
    "DROP TABLE IF EXISTS u",
    "DROP TABLE t",
];

const POSTGRES: &[&str] = &[
    "BEGIN ISOLATION LEVEL REPEATABLE READ",
    "SELECT id FROM t FOR SHARE",
    "SELECT id FROM t FOR UPDATE NOWAIT",
    "SELECT xmin, xmax FROM t",
    "SELECT ctid FROM t",
    "SELECT txid_current()",
    "SELECT txid_snapshot_xmin(txid_current_snapshot())",
    "SELECT last_value FROM t_id_seq",
    "SELECT setval('t_id_seq', 1)",
    "SELECT to_regclass('u')",
    "SELECT pg_try_advisory_lock(1)",
    "SELECT pg_advisory_xact_lock_shared(1)",
    "SELECT pg_advisory_unlock_all()",
    "SELECT count(*) FROM pg_locks",
    "SELECT count(*) FROM pg_prepared_xacts",
    "SELECT count(*) FROM information_schema.columns WHERE table_name = 't'",
    "SELECT count(*) FROM pg_stat_activity WHERE state = 'idle'",
    "PREPARE TRANSACTION 'p'",
    "COMMIT PREPARED 'p'",
    "DECLARE c CURSOR FOR SELECT v FROM t",
    "FETCH 1 FROM c",
    "LOCK t IN SHARE MODE NOWAIT",
    "LOCK u",
    "ALTER TABLE t ALTER v TYPE BIGINT",
    "PREPARE p AS SELECT w FROM t",
    "DO $$ BEGIN ALTER TABLE t ADD w INT; INSERT INTO u VALUES (1); END $$",
    "CREATE UNIQUE INDEX CONCURRENTLY i ON t (v)",
    "TRUNCATE t",
    "ANALYZE t",
    "VACUUM t",
    "DISCARD ALL",
];

const INNODB: &[&str] = &[
    "START TRANSACTION WITH CONSISTENT SNAPSHOT",
    "SET autocommit = 0",
    "SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED",
    "SET GLOBAL innodb_lock_wait_timeout = 7",
    "SET @x = (SELECT max(id) FROM u)",
    "SELECT @@global.innodb_lock_wait_timeout, @x",
    "SELECT id FROM t FOR UPDATE NOWAIT",
    "SELECT LAST_INSERT_ID (), ROW_COUNT ()",
    "SELECT GET_LOCK('l', 0)",
    "SELECT IS_FREE_LOCK('l')",
    "SELECT RELEASE_ALL_LOCKS()",
    "SHOW GLOBAL VARIABLES LIKE 'innodb_lock_wait_timeout'",
    "SHOW TABLES",
    "SHOW COLUMNS FROM t",
    "SHOW CREATE TABLE t",
    "SHOW WARNINGS",
    "PREPARE p FROM 'SELECT * FROM u'",
    "EXECUTE p",
    "CREATE PROCEDURE q() DELETE FROM t",
    "CALL q()",
    "ALTER TABLE t MODIFY v BIGINT",
    "ALTER TABLE u ADD FOREIGN KEY (id) REFERENCES t (id)",
    "LOCK TABLES t READ",
    "LOCK TABLES u WRITE",
    "FLUSH TABLES WITH READ LOCK",
    "UNLOCK TABLES",
    "TRUNCATE t",
    "ANALYZE TABLE u",
];

const SQLITE: &[&str] = &[
    "BEGIN IMMEDIATE",
    "BEGIN EXCLUSIVE",
    "RELEASE s",
    "SELECT last_insert_rowid (), changes (), total_changes ()",
    "SELECT name FROM sqlite_master",
    "SELECT (SELECT count(*) FROM sqlite_master)",
    "SELECT * FROM sqlite_sequence",
    "PRAGMA user_version",
    "PRAGMA user_version = 7",
    "PRAGMA data_version",
    "PRAGMA table_info(t)",
    "PRAGMA integrity_check",
    "PRAGMA journal_mode",
    "PRAGMA journal_mode = wal",
    "PRAGMA journal_mode = delete",
    "PRAGMA wal_checkpoint(truncate)",
    "PRAGMA locking_mode = exclusive",
    "PRAGMA locking_mode = normal",
    "PRAGMA busy_timeout = 100",
    "VACUUM",
];

#[derive(Clone, Debug)]
struct Program {
    dialect: Dialect,
    sessions: Vec<Vec<&'static str>>,
}

fn programs(dialect: Dialect) -> impl Strategy<Value = Program> {
    let dialect_statements = match dialect {
        Dialect::Postgres => POSTGRES,
        Dialect::MySql | Dialect::MariaDb => INNODB,
        Dialect::Sqlite => SQLITE,
    };
    let statement =
        prop_oneof![1 => Just("BEGIN"), 4 => select(COMMON), 4 => select(dialect_statements)];
    let sessions = prop::collection::vec(prop::collection::vec(statement, 1..=4), 2);
    sessions.prop_map(move |sessions| Program { dialect, sessions })
}

/// Collects every sequence of results that a session can receive. If `reductions` is `None`, every
/// interleaving is executed separately.
fn possible_results<D: Engine + Clone>(
    db: D,
    program: &Program,
    reductions: Option<Reductions>,
) -> Result<BTreeSet<String>, String> {
    let key = match program.dialect {
        Dialect::Postgres => "SERIAL PRIMARY KEY",
        Dialect::MySql | Dialect::MariaDb => "INT PRIMARY KEY AUTO_INCREMENT",
        Dialect::Sqlite => "INTEGER PRIMARY KEY AUTOINCREMENT",
    };
    let setup = format!("CREATE TABLE t (id {key}, v INT); INSERT INTO t (v) VALUES (0), (1)");
    let mut explorer = Explorer::new(db)
        .granularity(Granularity::Statement)
        .plans(PlanMode::Default)
        .setup(setup)
        .allow_blocked_forever();
    let all = Rc::new(RefCell::new(BTreeSet::new()));
    for (at, statements) in program.sessions.iter().cloned().enumerate() {
        let all = Rc::clone(&all);
        explorer = explorer.process(format!("p{at}"), move |mut worker: Worker| {
            let all = Rc::clone(&all);
            let statements = statements.clone();
            async move {
                let mut session = worker.session();
                let mut results = Vec::new();
                for statement in statements {
                    let result = session.execute(statement, &[]).await;
                    results.push(result.map(|r| (r.affected, r.rows)).map_err(|e| e.code));
                    all.borrow_mut().insert(format!("p{at}: {results:?}"));
                }
            }
        });
    }
    let outcomes = match reductions {
        Some(reductions) => explorer.reductions(reductions).outcomes().map(Some),
        None => explorer.enumerate(u64::MAX),
    };
    outcomes.map_err(|error| error.to_string())?;
    Ok(all.take())
}

fn check_no_result_is_lost(program: &Program) -> Result<(), String> {
    let with = |reductions| {
        on_server!(program.dialect, |db| possible_results(
            db, program, reductions
        ))
    };
    let all = with(None)?;
    for reductions in [Reductions::NONE, Reductions::ALL] {
        if let Some(lost) = all.difference(&with(Some(reductions))?).next() {
            return Err(format!("{reductions:?} loses {lost}"));
        }
    }
    Ok(())
}

fn programs_for_any_dialect() -> impl Strategy<Value = Program> {
    prop_oneof![
        programs(Dialect::Postgres),
        programs(Dialect::MySql),
        programs(Dialect::MariaDb),
        programs(Dialect::Sqlite),
    ]
}

#[test]
#[ignore = "long"]
fn random_rare_statements_keep_all_outcomes() {
    check(
        quick(3_000),
        rng(),
        &programs_for_any_dialect(),
        check_no_result_is_lost,
    );
}

#[test]
#[ignore = "run by .ci/deep"]
fn many_random_rare_statements_keep_all_outcomes() {
    check(
        100_000,
        long_test_rng(),
        &programs_for_any_dialect(),
        check_no_result_is_lost,
    );
}
