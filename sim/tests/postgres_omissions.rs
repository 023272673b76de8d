//! Tests that a result says so where the simulated PostgreSQL cannot tell what a server does.

use rowlock_explorer::{Explorer, Worker};
use rowlock_model::verdict::{Exploration, Verdict};
use rowlock_model::{DbError, Guarantee, PostgresVersion, Session as _};
use rowlock_postgres::Postgres;
use rowlock_scenarios::harness::Simulation as _;
use rowlock_scenarios::replay::{ReplayError, ReplaySource, mirror};
use rowlock_scenarios::{Scenario, Source};
use rowlock_sim::harness::SimHarness;

const SETUP: &str = "
    CREATE TABLE job (id int PRIMARY KEY, n int NOT NULL, m int CONSTRAINT required NOT NULL);
    CREATE TABLE log (n bigint);
    INSERT INTO job VALUES (1, 0, 0);
    CREATE FUNCTION size_of(name regclass) RETURNS bigint LANGUAGE plpgsql
        AS 'DECLARE size bigint; BEGIN size := pg_table_size(name); RETURN size + 0; END';
    CREATE FUNCTION is_large() RETURNS text LANGUAGE plpgsql AS $$
        DECLARE size bigint := pg_table_size('job');
        BEGIN IF size > 9000 THEN RETURN 'yes'; END IF; RETURN 'no'; END $$;
    CREATE FUNCTION n_of(j job) RETURNS bigint LANGUAGE plpgsql AS 'BEGIN RETURN j.n + 1; END';
    CREATE FUNCTION by_rowtype() RETURNS int LANGUAGE plpgsql AS 'DECLARE j job%ROWTYPE; BEGIN RETURN 1; END';
    CREATE FUNCTION by_name() RETURNS int LANGUAGE plpgsql AS 'DECLARE j job; BEGIN RETURN 1; END';
    CREATE FUNCTION by_column() RETURNS int LANGUAGE plpgsql AS 'DECLARE n job.n%TYPE; BEGIN RETURN 1; END';
    CREATE FUNCTION nested() RETURNS int LANGUAGE plpgsql
        AS 'BEGIN IF false THEN DECLARE j job%ROWTYPE; BEGIN NULL; END; END IF; RETURN 1; END';
    CREATE FUNCTION nested_column() RETURNS int LANGUAGE plpgsql
        AS 'BEGIN IF false THEN DECLARE n job.n%TYPE; BEGIN NULL; END; END IF; RETURN 1; END';
    CREATE FUNCTION by_argument(j job DEFAULT NULL) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
    CREATE FUNCTION by_output(OUT j job, OUT k int) LANGUAGE plpgsql AS 'BEGIN k := 1; END';
    CREATE FUNCTION by_result() RETURNS SETOF job LANGUAGE sql AS 'SELECT 1, 2, 3';
    CREATE FUNCTION by_array() RETURNS int LANGUAGE plpgsql AS 'DECLARE j job[]; BEGIN RETURN 1; END';
    CREATE FUNCTION claim() RETURNS SETOF job LANGUAGE plpgsql
        AS 'DECLARE j job; BEGIN UPDATE job SET n = 1 RETURNING * INTO j; RETURN NEXT j; END';
    CREATE FUNCTION log_and_claim() RETURNS SETOF job LANGUAGE plpgsql
        AS 'BEGIN INSERT INTO log VALUES (1); RETURN QUERY SELECT * FROM claim(); END';
    CREATE FUNCTION whole_n() RETURNS bigint LANGUAGE plpgsql
        AS 'DECLARE j job; BEGIN SELECT * INTO j FROM job; RETURN (j).n; END';
    CREATE FUNCTION first_n() RETURNS bigint LANGUAGE plpgsql
        AS 'DECLARE j record; BEGIN SELECT * INTO j FROM job; RETURN j.n + 1; END'";

/// Checks processes for deadlocks. The requests of each are separated by `|`, and their errors are ignored.
fn check(processes: &[&'static str]) -> Exploration {
    let server = Postgres::with_version(PostgresVersion::V18);
    let mut explorer = Explorer::from_boxed(Box::new(server))
        .setup(SETUP)
        .guarantee(Guarantee::NoDeadlock)
        .allow_no_contention();
    for (number, &script) in processes.iter().enumerate() {
        let work = move |mut worker: Worker| async move {
            let mut session = worker.session();
            if number == 0 {
                // A check in which no write succeeds is vacuous.
                session.execute("INSERT INTO log VALUES (1)", &[]).await?;
            }
            for sql in script.split('|') {
                session.batch_execute(sql).await?;
            }
            Ok::<(), DbError>(())
        };
        explorer = explorer.process(&format!("p{number}"), work);
    }
    explorer.run().unwrap()
}

#[track_caller]
fn assert_holds(processes: &[&'static str]) -> String {
    let found = check(processes);
    assert_eq!(found.verdict, Verdict::Holds, "{processes:?}: {found}");
    found.scope.to_string()
}

#[track_caller]
fn assert_unsupported(processes: &[&'static str], feature: &str) {
    let found = check(processes);
    let is_expected = matches!(&found.verdict, Verdict::Unsupported(u) if u.what.contains(feature));
    assert!(is_expected, "{processes:?}: {found}");
}

#[test]
fn a_size_that_is_only_reported_is_a_bound_of_the_scope() {
    for sql in [
        "SELECT count(*), pg_size_pretty(pg_total_relation_size('job')) FROM job WHERE n = 0",
        "SELECT * FROM (SELECT id, pg_table_size('job') / 1024 AS kb FROM job) s WHERE id = 1 ORDER BY kb",
        "SELECT id, size_of('job') FROM job WHERE n = 0",
    ] {
        let scope = assert_holds(&[sql, "DELETE FROM job"]);
        assert!(scope.contains("sizes of tables estimated"), "{scope}");
    }
    assert!(!assert_holds(&["SELECT 1"]).contains("sizes"));
}

#[test]
fn a_statement_that_depends_on_a_size_is_unsupported() {
    for sql in [
        "SELECT pg_relation_size('job') > 0",
        "DELETE FROM job WHERE pg_relation_size('job') > 9000",
        "INSERT INTO log SELECT pg_database_size(current_database())",
        "WITH s AS (SELECT sum(pg_table_size('job')) AS bytes) SELECT 1 FROM s WHERE bytes > 9000",
        "SELECT relname FROM pg_class ORDER BY pg_relation_size(oid) LIMIT 1",
        "SELECT 1 WHERE size_of('job') > 9000",
        "SELECT is_large()",
    ] {
        assert_unsupported(&[sql], "the size of a table");
    }
}

#[test]
fn a_table_that_is_renamed_during_the_wait_for_its_size_gives_no_sql_error() {
    let processes = [
        "SELECT pg_table_size('job')",
        "BEGIN|ALTER TABLE job RENAME TO task|COMMIT",
    ];
    assert_unsupported(&processes, "waits for its size");
}

#[test]
fn valid_statements_of_newer_versions_get_no_sql_error() {
    for sql in [
        "SELECT '1_000'::int",
        "SELECT ' -0x_1F'::bigint",
        "SELECT '1_0.0_1e1_0'::numeric",
    ] {
        assert_unsupported(&[sql], "a number with underscores");
    }
    for sql in [
        "ALTER TABLE job DROP CONSTRAINT job_n_not_null",
        "ALTER TABLE job DROP CONSTRAINT IF EXISTS required",
        "ALTER TABLE job RENAME CONSTRAINT job_id_not_null TO other",
        "ALTER TABLE job RENAME n TO k|ALTER TABLE job RENAME TO task|ALTER TABLE task VALIDATE CONSTRAINT job_n_not_null",
    ] {
        assert_unsupported(&[sql], "NOT NULL constraint");
    }
    assert_holds(&["ALTER TABLE job DROP CONSTRAINT IF EXISTS job_m_not_null"]);
}

#[test]
fn a_cast_to_the_row_type_of_a_locked_table_is_unsupported() {
    const REQUEST: &str = "BEGIN|SELECT FROM log|SELECT ROW(1, 2, 3)::job|COMMIT";
    const MIGRATION: &str = "BEGIN|ALTER TABLE job ALTER n SET DEFAULT 1|TRUNCATE log|COMMIT";
    assert_unsupported(&[REQUEST, MIGRATION], "row type");
    assert_holds(&[REQUEST, "UPDATE job SET n = 1"]);
    assert_holds(&["SELECT ROW(1, 2, 3)::job FROM job", MIGRATION]);
}

#[test]
fn a_variable_with_the_row_type_of_a_locked_table_does_not_pass() {
    const MIGRATION: &str = "BEGIN|ALTER TABLE job ALTER n SET DEFAULT 1|TRUNCATE log|COMMIT";
    for request in [
        "BEGIN|SELECT FROM log|SELECT by_rowtype()|COMMIT",
        "BEGIN|SELECT FROM log|SELECT by_name()|COMMIT",
        "BEGIN|SELECT FROM log|SELECT nested()|COMMIT",
        "SET lock_timeout = 50|SELECT nested()",
        "BEGIN|SELECT FROM log|SELECT by_argument()|COMMIT",
        "BEGIN|SELECT FROM log|SELECT k FROM by_output()|COMMIT",
        "BEGIN|SELECT FROM log|SELECT id FROM by_result()|COMMIT",
        "BEGIN|SELECT FROM log|DO 'BEGIN IF false THEN DECLARE j job; BEGIN NULL; END; END IF; END'|COMMIT",
        "BEGIN|SELECT FROM log|CREATE FUNCTION f() RETURNS int LANGUAGE plpgsql AS 'DECLARE j job; BEGIN RETURN 1; END'|COMMIT",
    ] {
        let found = check(&[request, MIGRATION]);
        let is_incomplete = matches!(found.verdict, Verdict::Incomplete(_));
        assert!(is_incomplete, "{request}: {found}");
        assert!(found.verdict.to_string().contains("row type"), "{found}");
        assert_holds(&[request, "UPDATE job SET n = 1"]);
    }
    assert_holds(&["SELECT by_rowtype() FROM job", MIGRATION]);
    assert_holds(&["SELECT nested()", MIGRATION]);
    assert_holds(&["SELECT by_column(), by_array() FROM log", MIGRATION]);
    assert_holds(&[
        "SELECT pg_advisory_lock(1)|SELECT id FROM claim()",
        MIGRATION,
    ]);
    assert_holds(&[
        "SELECT pg_advisory_lock(1)|SELECT id FROM log_and_claim()",
        "BEGIN|LOCK log, job|COMMIT",
    ]);
}

#[test]
fn a_declaration_whose_meaning_changes_does_not_pass() {
    for (request, migration) in [
        ("SELECT by_column()", "ALTER TABLE job ALTER n TYPE bigint"),
        ("SELECT nested_column()", "ALTER TABLE job DROP n"),
        ("SELECT nested()", "ALTER TABLE job RENAME TO task"),
    ] {
        let found = check(&[request, migration]);
        let reason = found.verdict.to_string();
        assert!(
            reason.contains("PL/pgSQL declaration"),
            "{request}: {found}"
        );
        assert_holds(&[request, "ALTER TABLE job ALTER m TYPE bigint"]);
    }
}

#[test]
fn a_function_whose_field_changes_its_type_does_not_pass() {
    const MIGRATION: &str = "ALTER TABLE job ALTER n TYPE bigint";
    for request in [
        "SELECT first_n()",
        "SELECT whole_n()",
        "SELECT n_of(job) FROM job",
    ] {
        let found = check(&[request, MIGRATION]);
        let is_incomplete = matches!(found.verdict, Verdict::Incomplete(_));
        assert!(is_incomplete, "{request}: {found}");
        assert!(found.verdict.to_string().contains("42804"), "{found}");
        assert_holds(&[request, "ALTER TABLE job ALTER m TYPE bigint"]);
    }
    let twice = "SELECT n_of(job) FROM job|SELECT n_of(job) FROM job";
    assert_unsupported(&[twice, MIGRATION], "42804");
}

/// A connection that has called the function before the check still has the old type.
#[test]
fn a_function_that_runs_only_after_the_change_of_its_field_does_not_pass() {
    for script in [
        "ALTER TABLE job ALTER n TYPE bigint|SELECT first_n()",
        "BEGIN|ALTER TABLE job ALTER n TYPE bigint|SELECT n_of(job) FROM job|COMMIT",
    ] {
        let found = check(&[script]);
        assert!(found.verdict.to_string().contains("42804"), "{found}");
    }
    assert_holds(&["ALTER TABLE job ALTER m TYPE bigint|SELECT first_n()"]);
}

#[test]
fn a_function_that_is_replaced_together_with_the_type_passes() {
    const RETYPE: &str = "ALTER TABLE job ALTER n TYPE bigint";
    let replacement = |name: &str| {
        let definition = &SETUP[SETUP.find(&format!("FUNCTION {name}(")).unwrap()..];
        let end = definition.find("END'").unwrap();
        format!("CREATE OR REPLACE {}END'", &definition[..end])
    };
    let passes = |request, migration: String| {
        let found = check(&[request, migration.leak()]);
        let is_incomplete = matches!(found.verdict, Verdict::Incomplete(_));
        assert!(is_incomplete || found.verdict == Verdict::Holds, "{found}");
        !is_incomplete
    };
    for (name, request) in [
        ("n_of", "SELECT n_of(job) FROM job"),
        ("by_column", "SELECT by_column()"),
    ] {
        let replace = replacement(name);
        assert!(passes(request, format!("{RETYPE}; {replace}")), "{name}");
        assert!(passes(request, format!("{replace}; {RETYPE}")), "{name}");
        assert!(!passes(request, format!("{replace}|{RETYPE}")), "{name}");
        assert!(!passes(request, format!("{RETYPE}|{replace}")), "{name}");
    }
    // A call that waits for the table inside the function goes on with its old statements.
    let migration = format!("BEGIN|{RETYPE}|{}|COMMIT", replacement("first_n"));
    assert!(!passes("SELECT first_n()", migration));
}

#[test]
fn lock_table_deadlocks_with_an_index_build_only_on_a_new_connection() {
    const BUILD: &str = "CREATE INDEX CONCURRENTLY ON job (n)";
    let found = check(&["BEGIN|LOCK job|COMMIT", BUILD]);
    assert!(found.verdict.violation().is_some(), "{found}");
    let used = "SELECT FROM job|BEGIN|LOCK job|COMMIT";
    assert_unsupported(&[used, BUILD], "has used the table before");
}

#[test]
fn the_scope_states_the_longest_stall_if_it_rules_out_a_deadlock() {
    const MIGRATION: &str = "SET lock_timeout = '50ms'|TRUNCATE job, log";
    assert!(assert_holds(&["SELECT FROM log, job", MIGRATION]).contains("at most 100 ms"));
    assert!(!assert_holds(&["SELECT FROM job, log", MIGRATION]).contains("100 ms"));
}

/// Seven sessions can resume in 5,040 orders, each of which gives them other numbers.
#[test]
fn a_replay_reports_no_difference_unless_it_has_tried_every_order() {
    let text = "
title = 't'
databases = ['postgres']
plans = 'default'
setup = 'CREATE TABLE t (n int); INSERT INTO t VALUES (1); CREATE SEQUENCE s'
guarantees = ['no deadlock']
[[process]]
name = 'h'
step = [{ name = 'lock', batch = 'BEGIN; LOCK t' }, { name = 'free', sql = 'COMMIT' }]
[[process]]
name = 'w'
count = 7
step = [{ name = 'n', sql = \"SELECT nextval('s') FROM t\" }]
[[pinned]]
name = 'all wait'
schedule = 'h:lock w-1:n w-2:n w-3:n w-4:n w-5:n w-6:n w-7:n h:free'
outcome = { postgres = ['*', '*', '*', '*', '*', '*', '*', '*', '*'] }
";
    let scenario = Scenario::parse(Source::new("test.toml", text.to_owned()))
        .unwrap_or_else(|error| panic!("{error}"));
    let case = &scenario.cases[0];
    let script = ReplaySource::Pinned(case, &case.pinned[0]);
    let compare = |decisions: &[u16]| {
        let mut server = SimHarness::new("server", Postgres::default);
        server.set_decisions(decisions);
        let mut simulator = SimHarness::new("simulator", Postgres::default);
        mirror(&mut simulator, &mut server, script).map(|mirrored| mirrored.difference)
    };
    assert_eq!(compare(&[0, 0, 0, 1]), Ok(None));
    let late = compare(&[6]);
    assert!(matches!(late, Err(ReplayError::OtherOrder(_))), "{late:?}");
}
