//! Tests of `setup`, `setup_file` and migrations directories.

use std::fs;
use std::path::Path;

use rowlock_embedded::{DbError, Dialect, Explorer, Session, SetupFile, Verify};
use rowlock_scenarios::setup;
use tempfile::TempDir;

const LOST_UPDATE: &str = r#"
[[process]]
name = "worker"
count = 2
step = [
  { name = "read", sql = "SELECT n FROM counter" },
  { name = "write", sql = "UPDATE counter SET n = :read.n + 1" },
]
[[at_end]]
name = "both count"
sql = "SELECT n FROM counter WHERE n <> 2"
"#;

fn project(files: &[(&str, &str)]) -> TempDir {
    let directory = tempfile::tempdir().expect("a temporary directory");
    for (name, text) in files {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    directory
}

fn scenario(database: &str, setup: &str) -> String {
    format!("title = 't'\ndatabases = ['{database}']\n{setup}\n{LOST_UPDATE}")
}

/// Runs the command with the `bin` subdirectory as its `PATH`, checks its exit code, and returns
/// both of its output streams.
#[track_caller]
fn rowlock(directory: impl AsRef<Path>, arguments: &[&str], code: i32) -> String {
    let output = crate::rowlock_command()
        .args(arguments)
        .current_dir(&directory)
        .env("PATH", directory.as_ref().join("bin"))
        .output()
        .expect("the command runs");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
    assert_eq!(output.status.code(), Some(code), "{text}");
    text
}

#[track_caller]
fn assert_contains(text: &str, expected: &str) {
    assert!(text.contains(expected), "`{expected}` is not in:\n{text}");
}

/// Returns the files that are loaded from a directory with these names, or the error.
fn order(names: &str) -> String {
    let files: Vec<(&str, &str)> = names.split(' ').map(|name| (name, name)).collect();
    match setup::read(project(&files).path(), Dialect::Postgres) {
        Ok(files) => Vec::from_iter(files.iter().map(|file| &*file.text)).join(" "),
        Err(error) => error.message,
    }
}

#[test]
fn migrations_are_ordered_as_their_tool_orders_them() {
    let cases = [
        (
            "10_c.sql 2_b.up.sql 2_b.down.sql 1_a.sql notes.sql README.md",
            "1_a.sql 2_b.up.sql 10_c.sql",
        ),
        (
            "R__b.sql R__a.sql V1.10__c.sql old/V1_2__b.sql V1__a.sql U1__a.sql afterMigrate.sql",
            "V1__a.sql old/V1_2__b.sql V1.10__c.sql R__a.sql R__b.sql afterMigrate.sql",
        ),
        (
            "V1__a.sql V2__b.sql B1__a.sql B2__b.sql V3__c.sql",
            "B2__b.sql V3__c.sql",
        ),
        (
            "20240102_b/migration.sql 0_init/migration.sql 0_init/down.sql migration_lock.toml",
            "0_init/migration.sql 20240102_b/migration.sql",
        ),
        ("tables.sql data.sql", "data.sql tables.sql"),
        (
            "1_a.do.sql 1_a.undo.sql 2_b_up.sql 2_b_down.sql 3_c.sql 3_rollback_c.sql 4_undo_c.sql",
            "1_a.do.sql 2_b_up.sql 3_c.sql 4_undo_c.sql",
        ),
        ("1_a.UP.SQL 1_a.DOWN.SQL", "1_a.UP.SQL"),
    ];
    for (names, expected) in cases {
        assert_eq!(order(names), expected);
    }
    assert_contains(&order("V1__a.sql V1.0__b.sql"), "has the same version as");
    assert_contains(&order("V1__a.sql V2__b.java"), "is not an SQL file");
    assert_contains(&order("0001_initial.py __init__.py"), "is not an SQL file");
    assert_contains(
        &order("1_a.sql 2_b/migration.sql"),
        "their order is unknown",
    );
    assert_contains(&order("README.md"), "no SQL migrations");
    assert_contains(&order("1_a.sql 2_b.sql.gz"), "is not an SQL file");
    assert_contains(&order("1_a/up.sql 2_b/up.ts"), "has no `migration.sql`");
}

/// Checks a lost update on a directory with a table and `files`, and returns the output on one line.
#[track_caller]
fn check_directory(files: &[(&str, &str)], code: i32) -> String {
    let text = scenario("postgres", "setup_file = 'db'");
    let table = "CREATE TABLE counter (n int); INSERT INTO counter VALUES (0);";
    let directory = project(&[files, &[("db/1_a.sql", table), ("race.toml", &text)]].concat());
    let output = rowlock(&directory, &["check", "race.toml"], code);
    Vec::from_iter(output.split_whitespace()).join(" ")
}

#[test]
fn an_undo_script_never_runs_as_a_migration() {
    let create = "CREATE INDEX i ON counter (n);";
    let drop = "DROP INDEX i;";
    let both = format!("{create}\n-- To take this back:\n{drop}");
    let text = check_directory(&[("db/2_b.sql", &both)], 2);
    assert_contains(&text, "2_b.sql: line 3 drops `i`");
    let text = check_directory(&[("db/2_b.sql", create), ("db/2_b_back.sql", drop)], 2);
    assert_contains(&text, "2_b_back.sql: line 1 drops `i`");
    // A later version may drop the index.
    check_directory(&[("db/2_1_b.sql", create), ("db/2_2_c.sql", drop)], 1);
}

#[test]
fn a_migration_may_end_in_the_transaction_that_its_tool_commits() {
    let index = "COMMIT; CREATE INDEX CONCURRENTLY ON counter (n); BEGIN;";
    let start = "UPDATE counter SET n = 5";
    let text = check_directory(&[("db/2_b.sql", index), ("db/3_c.sql", start)], 1);
    assert_contains(&text, "1 row (5)");
}

#[test]
fn a_report_names_the_files_that_were_skipped() {
    let skipped = ["db/1_a.down.sql", "db/old/2_b.sql", "db/triggers.sql"];
    let text = check_directory(&skipped.map(|name| (name, "")), 1);
    let note = "setup: 1 of 4 files in db; skipped: old/2_b.sql, triggers.sql, 1_a.down.sql";
    assert_contains(&text, note);
}

#[test]
fn the_output_of_sqlite3_loads() {
    // These are the statements of `.schema` and of `.dump`, in the versions 3.40 and 3.53.
    let dump = r"CREATE TABLE counter(id INTEGER PRIMARY KEY AUTOINCREMENT, n int, note text);
        CREATE TABLE sqlite_sequence(name,seq);
        CREATE TABLE sqlite_stat1(tbl,idx,stat);
        INSERT INTO counter VALUES(1,0,replace('a\nb','\n',char(10)));
        INSERT INTO counter VALUES(2,0,unistr('a\u000ab'));
        CREATE TABLE bounds(low real, high real);
        INSERT INTO bounds VALUES(-Inf,Inf);
        ANALYZE sqlite_schema;
        INSERT INTO sqlite_stat1 VALUES('counter',NULL,'2');
        PRAGMA writable_schema=ON;
        CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq);
        DELETE FROM sqlite_sequence;
        INSERT INTO sqlite_sequence VALUES('counter',2);
        PRAGMA writable_schema=OFF;";
    let text = scenario("sqlite", "setup_file = 'dump.sql'").replace(
        "SELECT n FROM counter WHERE n <> 2",
        "SELECT 1 FROM counter WHERE hex(note) <> '610A62'",
    );
    let directory = project(&[("dump.sql", dump), ("race.toml", &text)]);
    rowlock(&directory, &["check", "race.toml"], 0);
}

/// Checks a lost update on a dump, and returns the output on one line.
#[track_caller]
fn check_dump(database: &str, dump: &str, code: i32) -> String {
    let text = scenario(database, "setup_file = 'dump.sql'");
    let directory = project(&[("dump.sql", dump), ("race.toml", &text)]);
    let output = rowlock(&directory, &["check", "race.toml"], code);
    Vec::from_iter(output.split_whitespace()).join(" ")
}

#[test]
fn a_dump_may_have_statistics_and_disable_its_triggers() {
    // These are statements of `pg_dump --statistics` and `pg_dump --data-only --disable-triggers`, version 18.
    let dump = "-- PostgreSQL database dump
        CREATE TABLE public.parent (id int PRIMARY KEY);
        CREATE TABLE public.counter (n int, parent int REFERENCES public.parent);
        ALTER TABLE public.counter DISABLE TRIGGER ALL;
        INSERT INTO public.counter VALUES (0, 1);
        ALTER TABLE public.counter ENABLE TRIGGER ALL;
        INSERT INTO public.parent VALUES (1);
        SELECT * FROM pg_catalog.pg_restore_relation_stats(
            'version', '180006'::integer, 'schemaname', 'public', 'relname', 'counter',
            'relpages', '1'::integer, 'reltuples', '1'::real
        );";
    assert_contains(&check_dump("postgres", dump, 1), "violated: both count");
    let orphan = format!("{dump} INSERT INTO counter VALUES (0, 2);");
    assert_contains(&check_dump("postgres", &orphan, 2), "23503");
    let left_disabled = format!("{dump} ALTER TABLE counter DISABLE TRIGGER ALL;");
    let text = check_dump("postgres", &left_disabled, 3);
    assert_contains(&text, "disabled foreign key triggers");
}

#[test]
fn a_dump_of_a_cluster_loads_if_one_database_has_objects() {
    // These are lines of `pg_dumpall`, version 18.
    let database = |name: &str| {
        format!(
            "-- Database \"{name}\" dump\n-- PostgreSQL database dump\n\
             -- Name: {name}; Type: DATABASE; Schema: -; Owner: app\n\
             CREATE DATABASE {name} WITH TEMPLATE = template0 LOCALE = 'C.UTF-8';\n\\connect {name}\n\
             -- Name: counter; Type: TABLE; Schema: public; Owner: app\n\
             CREATE TABLE public.counter (n int); ALTER TABLE public.counter OWNER TO app;\n\
             INSERT INTO public.counter VALUES (0);\n"
        )
    };
    let cluster = |databases: &str| {
        format!(
            "-- PostgreSQL database cluster dump\nCREATE ROLE app;\nCREATE ROLE postgres;\n\
             -- Database \"template1\" dump\n\\connect template1\n{databases}\
             -- Database \"postgres\" dump\n\\connect postgres\n\
             -- PostgreSQL database cluster dump complete\n"
        )
    };
    let text = check_dump("postgres", &cluster(&database("app")), 1);
    assert_contains(&text, "violated: both count");
    let text = check_dump("postgres", &cluster(&(database("a") + &database("b"))), 2);
    assert_contains(&text, "several databases (a, b)");
}

#[test]
fn a_dump_in_the_ansi_mode_loads() {
    // These are statements of `mysqldump --compatible=ansi`, version 9.7.
    let dump = r#"/*!40101 SET @OLD_SQL_MODE=@@SQL_MODE, SQL_MODE='NO_AUTO_VALUE_ON_ZERO,ANSI' */;
        CREATE TABLE "counter" ("n" int DEFAULT NULL, "order" varchar(20) DEFAULT 'a"b');
        /*!50003 CREATE*/ /*!50017 DEFINER="root"@"localhost"*/ /*!50003 TRIGGER "g" BEFORE INSERT ON "counter"
            FOR EACH ROW SET NEW.n = length("abc") */;
        /*!40101 SET SQL_MODE=@OLD_SQL_MODE */;
        INSERT INTO counter VALUES (0, "text");"#;
    assert_contains(&check_dump("mysql", dump, 1), "1 row (3)");
}

#[test]
fn the_scope_names_the_role_that_bypasses_the_policies() {
    let dump = "CREATE TABLE counter (n int); INSERT INTO counter VALUES (0);
        ALTER TABLE counter ENABLE ROW LEVEL SECURITY; CREATE SEQUENCE s;
        GRANT ALL ON counter, s TO web; DROP POLICY IF EXISTS readable ON counter;
        CREATE POLICY readable ON counter FOR SELECT TO web USING (n >= 0);";
    let as_owner = scenario("postgres", "setup_file = 'dump.sql'").replace(":read.n", "n");
    let as_web = as_owner.replace("count = 2", "count = 2\nconnect = 'SET ROLE web'");
    let files = [
        ("dump.sql", dump),
        ("a.toml", &as_owner),
        ("b.toml", &as_web),
    ];
    let directory = project(&files);
    assert_contains(
        &rowlock(&directory, &["check", "a.toml", "--format=json"], 0),
        "logged in as the role postgres, which bypasses the row-level security of counter",
    );
    let text = rowlock(&directory, &["check", "b.toml", "--real-server=never"], 3);
    assert_contains(&text, "row security on counter");
}

/// Migrations that would fail as one transaction, or if their down sections ran.
const MIGRATIONS: [(&str, &str); 4] = [
    (
        "db/1_type.sql",
        "CREATE TYPE kind AS ENUM ('a')\n-- migrate:down\nDROP TYPE kind;",
    ),
    (
        "db/2_value.sql",
        "ALTER TYPE kind ADD VALUE 'b' -- no semicolon",
    ),
    (
        "db/3_table.sql",
        "CREATE TABLE counter (n int, kind kind DEFAULT 'b');",
    ),
    (
        "db/4_index.sql",
        "CREATE INDEX CONCURRENTLY ON counter (n); CREATE TABLE other ();",
    ),
];

#[test]
fn the_form_of_a_value_decides_whether_it_is_a_path() {
    for path in ["db", "shema.sq", "my schema.sql", "./old db", "/a b/c;d"] {
        assert!(setup::is_path(path), "{path}");
    }
    for sql in [
        "",
        "SELECT 1",
        "VACUUM;",
        "/* a */ VACUUM",
        "VACUUM\n-- a.sql",
        "VACUUM; -- a.sql",
    ] {
        assert!(!setup::is_path(sql), "{sql}");
    }
}

#[test]
fn the_key_setup_takes_paths_and_sql() {
    for (value, code, expected) in [
        (
            "['db', 'INSERT INTO counter (n) VALUES (0)']",
            1,
            "violated: both count",
        ),
        ("'bd'", 2, "bd: No such file"),
    ] {
        let text = scenario("postgres", &format!("setup = {value}"));
        let directory = project(&[&MIGRATIONS[..], &[("race.toml", &text)]].concat());
        assert_contains(
            &rowlock(&directory, &["check", "race.toml"], code),
            expected,
        );
    }
}

#[test]
fn the_option_setup_takes_paths_and_sql() {
    let table = "CREATE TABLE t (n int)";
    let directory = project(&[("old db/1_t.sql", table)]);
    for (value, code, expected) in [
        (table, 0, "Simulated"),
        ("./old db", 0, "Simulated"),
        ("old db", 2, "write `./old db`"),
        ("shema.sql", 2, "No such file"),
    ] {
        let arguments = ["locks", "--setup", value, "DELETE FROM t"];
        assert_contains(&rowlock(&directory, &arguments, code), expected);
    }
}

const SEEDED: &str = "setup_file = '../db'\nsetup = 'INSERT INTO counter (n) VALUES (0)'";

#[test]
fn a_schedule_includes_the_setup_files() {
    let text = scenario("postgres:15", SEEDED);
    let directory = project(&[&MIGRATIONS[..], &[("tests/race.toml", &text)]].concat());
    let arguments = ["check", "tests/race.toml", "--write-schedules", "out"];
    assert_contains(&rowlock(&directory, &arguments, 1), "violated: both count");
    fs::remove_dir_all(directory.path().join("db")).unwrap();
    rowlock(
        directory.path().join("out"),
        &["replay", ".", "--on", "sim"],
        0,
    );
    assert_contains(
        &rowlock(&directory, &["check", "tests"], 2),
        "race.toml:3:14",
    );
}

#[test]
fn mysql_files_need_no_final_delimiter() {
    let text = scenario("mysql", "setup_file = ['a.sql', 'b.sql', 'c.sql']");
    let directory = project(&[
        ("a.sql", "CREATE TABLE counter (n int) -- no semicolon;"),
        (
            "b.sql",
            "DELIMITER //\nCREATE PROCEDURE p() BEGIN SELECT 1; END//",
        ),
        ("c.sql", "INSERT INTO counter VALUES (0); SELECT 1;"),
        ("race.toml", &text),
    ]);
    assert_contains(
        &rowlock(&directory, &["check", "."], 1),
        "violated: both count",
    );
}

#[test]
fn errors_point_into_the_file_that_has_them() {
    let table = "CREATE TABLE counter (n int PRIMARY KEY);";
    let twice = "INSERT INTO counter VALUES (0);\n\nINSERT INTO counter VALUES (0);\nSELECT 1;";
    for database in ["postgres", "mysql", "sqlite"] {
        let pinned = format!(
            "title = 't'\ndatabases = ['{database}']\nsetup_file = 'db'\n[[pinned]]\nname = 'p'\n\
             schedule = 'A1'\noutcome.{database} = ['*']\nstep = [{{ process = 'A', app = '' }}]"
        );
        let inline = "setup_file = 'db/1_a.sql'\nsetup = '''\nSELECT 1;\nSELECT * FROM nowhere'''";
        let directory = project(&[
            ("db/1_a.sql", table),
            ("db/2_b.sql", twice),
            ("race.toml", &scenario(database, "setup_file = 'db'")),
            ("pinned.toml", &pinned),
            ("inline.toml", &scenario(database, inline)),
        ]);
        let check = |file| rowlock(&directory, &["check", file], 2);
        assert_contains(&check("race.toml"), "db/2_b.sql:3:1");
        assert_contains(&check("pinned.toml"), "db/2_b.sql:3:1");
        assert_contains(&check("inline.toml"), "inline.toml:6:");
    }
    let directory = project(&[("db/1_a.sql", table), ("db/2_b.sql", twice)]);
    for command in ["run", "serve"] {
        let text = rowlock(&directory, &[command, "--setup", "db", "--", "true"], 2);
        assert_contains(&text, "db/2_b.sql:3:1");
    }
}

#[test]
fn an_error_in_an_sql_file_points_into_it() {
    let text = "title = 't'\ndatabases = ['postgres']\nguarantees = ['no deadlock']\n\
                process = [{ name = 'm', sql_file = 'm.sql' }]";
    let sql = "\\set ON_ERROR_STOP on\nSELECT 1; SELECT *\nFROM nowhere;";
    let directory = project(&[("m.toml", text), ("m.sql", sql)]);
    assert_contains(&rowlock(&directory, &["check", "m.toml"], 2), "m.sql:3:6");
}

/// Checks a migration beside a query, and returns the output on one line.
#[track_caller]
fn check_migration(sql: &str, guarantee: &str, code: i32) -> String {
    let text = format!(
        "title = 't'\ndatabases = ['postgres']\nguarantees = ['{guarantee}']\n\
         setup = 'CREATE TABLE a (id int); CREATE TABLE b (id int); INSERT INTO a VALUES (1); \
         CREATE VIEW w AS SELECT a.id FROM b, a'\n\
         process = [{{ name = 'm', sql_file = 'm.sql' }}, \
         {{ name = 'r', step = [{{ sql = 'SELECT count(*) FROM w' }}] }}]"
    );
    let directory = project(&[("m.toml", &text), ("m.sql", sql)]);
    let output = rowlock(&directory, &["check", "m.toml", "--fixes=auto"], code);
    Vec::from_iter(output.split_whitespace()).join(" ")
}

#[test]
fn reports_name_the_statements_of_a_migration_by_their_lines() {
    let text = check_migration("SELECT 1;\nCLUSTER a;", "no deadlock", 3);
    assert_contains(&text, "--> m.sql:2:");
    let text = check_migration("CREATE INDEX CONCURRENTLY ON a (id);", "no deadlock", 0);
    assert_contains(&text, "(id)` at m.sql:1 of `m` inspects the server");
}

#[test]
fn a_migration_that_always_fails_before_its_end_is_vacuous() {
    let sql = "BEGIN;\nALTER TABLE a ADD n int NOT NULL;\nALTER TABLE b ADD n int;\nCOMMIT;";
    let text = check_migration(sql, "no deadlock", 3);
    let reason = "vacuous (nothing was tested): `ALTER TABLE a ADD n int NOT NULL` at m.sql:2 never succeeds, so the rest of \
                  `m` never runs: 23502";
    assert_contains(&text, reason);
    assert_eq!(text.matches("23502").count(), 1, "{text}");
}

#[test]
fn a_migration_whose_last_statement_always_fails_is_vacuous() {
    let text = check_migration("ALTER TABLE a ADD n int NOT NULL;", "no deadlock", 3);
    assert_contains(&text, "at m.sql:1 never succeeds: 23502");
}

#[test]
fn a_migration_without_a_transaction_gets_a_note() {
    let note = "the schema changes in m.sql commit one by one";
    let sql = "ALTER TABLE a ADD n int; ALTER TABLE a ADD m int;";
    assert_contains(&check_migration(sql, "no deadlock", 0), note);
    let text = check_migration(&format!("BEGIN; {sql} COMMIT;"), "no deadlock", 0);
    assert!(!text.contains(note), "{text}");
}

#[test]
fn a_migration_that_fails_on_the_row_of_a_request_is_a_race() {
    let text = "title = 't'\ndatabases = ['postgres']\nguarantees = ['no race']\n\
                setup = 'CREATE TABLE u (id int, n int); INSERT INTO u VALUES (1, NULL)'\n\
                process = [{ name = 'm', sql_file = 'm.sql' }, \
                { name = 'r', step = [{ sql = 'INSERT INTO u (id) VALUES (2)', on_error = 'continue' }] }]";
    let sql = "BEGIN;\nUPDATE u SET n = 0;\nALTER TABLE u ALTER n SET NOT NULL;\nCOMMIT;";
    let directory = project(&[("m.toml", text), ("m.sql", sql)]);
    let output = rowlock(&directory, &["check", "m.toml", "--fixes=auto"], 1);
    let output = Vec::from_iter(output.split_whitespace()).join(" ");
    assert_contains(&output, "m: error 23502");
    assert_contains(
        &output,
        "deploy code that no longer writes such rows to `u`",
    );
    assert_contains(&output, "also rejects any update of a row");
}

/// Checks a migration beside a request with one statement, and returns the output on one line.
#[track_caller]
fn check_request(migration: &str, request: &str, guarantee: &str, code: i32) -> String {
    let text = format!(
        "title = 't'\ndatabases = ['postgres']\nguarantees = ['{guarantee}']\n\
         setup = 'CREATE TABLE u (id int PRIMARY KEY, n int); INSERT INTO u VALUES (1, NULL)'\n\
         process = [{{ name = 'm', sql_file = 'm.sql' }}, \
         {{ name = 'r', step = [{{ sql = '{request}' }}] }}]"
    );
    let directory = project(&[("m.toml", &text), ("m.sql", migration)]);
    let output = rowlock(&directory, &["check", "m.toml"], code);
    Vec::from_iter(output.split_whitespace()).join(" ")
}

#[test]
fn sql_that_is_invalid_only_in_the_middle_of_a_migration_is_a_race() {
    const REPLACE: &str = "ALTER TABLE u DROP n;\nALTER TABLE u ADD n int;";
    const READ: &str = "SELECT n FROM u";
    let text = check_request(REPLACE, READ, "no race", 6);
    assert_contains(&text, "r: error 42703");
    let text = check_request(REPLACE, READ, "no deadlock", 2);
    assert_contains(&text, "this happened after m had changed the schema");
    let text = check_request(REPLACE, "SELECT typo FROM u", "no race", 2);
    assert_contains(&text, "42703 in step `step1`");
}

#[test]
fn a_request_must_work_after_a_migration_as_on_the_old_schema() {
    const INSERT: &str = "INSERT INTO u (id, n) VALUES (2, 0)";
    for (migration, code) in [
        ("ALTER TABLE u DROP n;", "42703"),
        ("ALTER TABLE u ADD CHECK (n > 0);", "23514"),
    ] {
        let text = check_request(migration, INSERT, "no race", 1);
        let finding =
            format!("`r` works on the old schema, but after `m` it ends with error {code}");
        assert_contains(&text, &finding);
    }
    check_request(
        "ALTER TABLE u ADD m int NOT NULL DEFAULT 0;",
        INSERT,
        "no race",
        0,
    );
}

#[test]
fn a_migration_that_retries_its_locks_in_a_do_block_is_checked() {
    let retry = |first: &str, second: &str| {
        format!(
            "DO $$ BEGIN FOR attempt IN 1..2 LOOP BEGIN SET LOCAL lock_timeout = '2s'; \
             IF attempt = 1 THEN LOCK {first}; ELSE LOCK {second}; END IF; RETURN; \
             EXCEPTION WHEN lock_not_available THEN PERFORM pg_sleep(1); END; END LOOP; END $$;"
        )
    };
    check_migration(&retry("b, a", "b, a"), "no deadlock", 0);
    check_migration(&retry("a, b", "b, a"), "no deadlock", 1);
}

#[test]
fn an_online_rebuild_fails_beside_an_upsert_on_mysql() {
    let text = "title = 't'\ndatabases = ['mysql']\nguarantees = ['no race']\n\
                setup = 'CREATE TABLE u (id int PRIMARY KEY, n int UNIQUE); INSERT INTO u VALUES (1, 1)'\n\
                process = [{ name = 'm', step = [{ sql = 'ALTER TABLE u ADD m int, ALGORITHM=INPLACE' }] }, \
                { name = 'r', step = [{ sql = 'REPLACE INTO u (id, n) VALUES (2, 1)' }] }]";
    let output = rowlock(
        project(&[("m.toml", text)]),
        &["check", "m.toml", "--fixes=auto"],
        1,
    );
    assert_contains(&output, "m: error 1062");
    assert_contains(&output, "LOCK=SHARED");
    let text = text.replace(
        "ALTER TABLE u ADD m int, ALGORITHM=INPLACE",
        "OPTIMIZE TABLE u",
    );
    let output = rowlock(project(&[("m.toml", &text)]), &["check", "m.toml"], 3);
    assert_contains(&output, "OPTIMIZE TABLE that fails");
}

#[test]
fn a_request_that_a_constraint_rejects_only_in_the_middle_of_a_migration_is_a_race() {
    let migration = "ALTER TABLE u ADD CONSTRAINT c CHECK (n IS NOT NULL) NOT VALID;\n\
                     UPDATE u SET n = 0 WHERE n IS NULL;\nALTER TABLE u VALIDATE CONSTRAINT c;";
    let text = check_request(migration, "UPDATE u SET id = 2", "no race", 1);
    assert_contains(&text, "r: error 23514");
    let text = check_request(migration, "INSERT INTO u (id) VALUES (2)", "no race", 1);
    assert_contains(&text, "even without concurrency");
}

#[test]
fn a_write_is_explained_with_the_name_that_its_table_had_then() {
    let migration = "CREATE TABLE v (id int PRIMARY KEY, n int);\nINSERT INTO v SELECT * FROM u;\n\
                     BEGIN;\nDROP TABLE u;\nALTER TABLE v RENAME TO u;\nCOMMIT;";
    let text = check_request(migration, "INSERT INTO u VALUES (2, 0)", "no race", 1);
    assert_contains(&text, "inserted the `v` row");
}

#[test]
fn a_script_that_a_deadlock_stops_has_an_unhandled_error() {
    let text = check_migration("BEGIN; LOCK a; LOCK b; COMMIT;", "no race", 6);
    assert_contains(&text, "error 40P01");
}

#[test]
fn a_script_that_a_statement_timeout_stops_does_not_pass_silently() {
    let check = |order: [&str; 2], code| {
        let [first, second] = order;
        let text = format!(
            "title = 't'\ndatabases = ['postgres']\nguarantees = ['no race']\n\
             setup = 'CREATE TABLE a (id int); CREATE TABLE b (id int)'\n\
             [[process]]\nname = 'm'\nconnect = 'SET statement_timeout = 200'\n\
             step = [{{ batch = 'BEGIN; LOCK a' }}, {{ batch = 'LOCK b; COMMIT' }}]\n\
             [[process]]\nname = 'r'\nconnect = 'SET statement_timeout = 200'\n\
             step = [{{ batch = 'BEGIN; LOCK {first}' }}, {{ batch = 'LOCK {second}; COMMIT' }}]"
        );
        rowlock(project(&[("m.toml", &text)]), &["check", "m.toml"], code)
    };
    assert_contains(&check(["b", "a"], 6), "error 57014");
    // Without a cycle, only a slow process can cause the timeout.
    let note = "a statement timeout can stop a script";
    assert_contains(&check(["a", "b"], 0), note);
}

#[test]
fn a_connect_script_that_switches_the_journal_mode_gets_a_note() {
    let check = |setup: &str, code| {
        let text = format!(
            "title = 't'\ndatabases = ['sqlite']\nguarantees = ['no race']\n\
             setup = '{setup}'\n\
             [[process]]\nname = 'w'\ncount = 2\n\
             connect = 'PRAGMA busy_timeout = 5000; PRAGMA journal_mode = WAL; \
             CREATE TABLE IF NOT EXISTS a (id int)'\n\
             step = [{{ sql = 'INSERT INTO a VALUES (1)' }}]"
        );
        rowlock(project(&[("m.toml", &text)]), &["check", "m.toml"], code)
    };
    let note = "switches the journal mode";
    assert_contains(&check("CREATE TABLE a (id int)", 0), note);
    assert!(!check("PRAGMA journal_mode = WAL; CREATE TABLE a (id int)", 0).contains(note));
    let without_table = check("PRAGMA journal_mode = WAL", 3);
    assert_contains(&without_table, "changes the schema");
    assert!(!without_table.contains(note));
}

#[test]
fn a_migration_that_a_deadlock_aborts_is_not_said_to_handle_it() {
    let text = check_migration("BEGIN; LOCK a; LOCK b; COMMIT;", "no leak", 0);
    assert_contains(&text, "a deadlock can abort `m` at `LOCK b` at m.sql:1");
    assert!(!text.contains("retried or handled"), "{text}");
}

#[test]
fn the_advice_for_a_migration_names_a_later_transaction_that_deadlocks_too() {
    let transaction = "BEGIN; TRUNCATE a; TRUNCATE b; COMMIT;\n";
    let text = check_migration(&transaction.repeat(2), "no deadlock", 1);
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    assert_contains(
        &text,
        "a later transaction of the migration deadlocked instead. Make the same change in the \
         transaction of `TRUNCATE a` at m.sql:2",
    );
}

/// Checks a schema change on MySQL beside a transaction whose snapshot can be older.
#[track_caller]
fn check_old_snapshot(property: &str, options: &str, code: i32) -> String {
    let text = format!(
        "title = 't'\ndatabases = ['mysql']\n{property}\n\
         setup = 'CREATE TABLE a (id int); CREATE TABLE b (id int)'\n\
         process = [{{ name = 'm', step = [{{ sql = 'ALTER TABLE b MODIFY id bigint' }}] }}, \
         {{ name = 'r', step = [{{ sql = 'BEGIN' }}, {{ sql = 'SELECT id FROM a' }}, \
         {{ sql = 'SELECT id FROM b'{options} }}, {{ sql = 'COMMIT' }}] }}]"
    );
    let directory = project(&[("m.toml", &text)]);
    rowlock(&directory, &["check", "m.toml", "--fixes=auto"], code)
}

#[test]
fn an_error_that_no_serial_run_has_counts_unless_the_script_handles_it() {
    let property = "guarantees = ['no race']";
    let text = check_old_snapshot(property, "", 6);
    assert_contains(&text, "r: error 1412");
    assert_contains(&text, "The transaction of r took its snapshot");
    check_old_snapshot(property, ", on_error = 'continue'", 0);
}

#[test]
fn an_isolation_level_is_no_fix_for_a_schema_change() {
    let property = r#"never = [{ name = 'fails', event = "step.error != ''" }]"#;
    let text = check_old_snapshot(property, "", 1);
    assert!(!text.contains("SERIALIZABLE"), "{text}");
}

#[test]
fn a_view_is_not_locked_with_lock_table() {
    let sql = "BEGIN; TRUNCATE a; CREATE OR REPLACE VIEW w AS SELECT id FROM a; COMMIT;";
    let text = check_migration(sql, "no deadlock", 1);
    assert_contains(&text, "advice: split the transaction");
}

#[test]
fn a_report_without_advice_says_that_no_fix_was_found() {
    let text = r#"title = 't'
        databases = ['sqlite']
        setup = 'CREATE TABLE a (id int)'
        never = [{ name = 'busy', event = "step.class == 'contention'" }]
        process = [
          { name = 'm', step = [{ sql = 'PRAGMA journal_mode=WAL' }] },
          { name = 'r', step = [{ sql = 'BEGIN' }, { sql = 'SELECT id FROM a' }, { sql = 'COMMIT' }] },
        ]"#;
    let directory = project(&[("m.toml", text)]);
    let text = rowlock(&directory, &["check", "m.toml", "--fixes=auto"], 1);
    assert_contains(
        &text,
        "No fix was found: none of the tried changes worked (tried: use BEGIN IMMEDIATE).",
    );
}

#[test]
fn unsupported_statements_are_listed_by_file() {
    let directory = project(&[
        ("db/1_a.sql", "CREATE TABLE counter (n int);\n\\i other.sql"),
        ("db/2_b.sql", "\n\n\\i other.sql"),
        ("race.toml", &scenario("postgres", "setup_file = 'db'")),
    ]);
    let text = rowlock(&directory, &["check", "race.toml"], 3);
    assert_contains(&text, "line 2 of db/1_a.sql");
    assert_contains(&text, "line 3 of db/2_b.sql");
}

#[test]
fn the_library_loads_migrations() {
    async fn increment(session: &mut impl Session) -> Result<(), DbError> {
        session
            .execute("UPDATE counter SET n = n + 1", &[])
            .await
            .map(drop)
    }
    Explorer::new(rowlock_embedded::postgres())
        .setup_file(project(&MIGRATIONS).path().join("db"))
        .setup("INSERT INTO counter (n) VALUES (0)")
        .process("worker", |mut worker| async move {
            increment(&mut worker.session()).await
        })
        .count(2)
        .never("at most one", "SELECT n FROM counter WHERE n > 1")
        .assert_violated("at most one");
}

#[test]
fn an_archive_or_a_url_in_place_of_a_file_is_explained() {
    let directory = project(&[("app.dump", "PGDMP\u{1}\u{10}\0")]);
    assert_contains(
        &rowlock(&directory, &["locks", "--setup", "app.dump", "SELECT 1"], 2),
        "pg_restore",
    );
    let url = "postgres://app:s3cret@127.0.0.1:1/app";
    for arguments in [&["check", url][..], &["locks", "--setup", url, "SELECT 1"]] {
        let text = rowlock(&directory, arguments, 2);
        assert!(!text.contains("s3cret"), "{text}");
    }
}

#[test]
fn a_migration_whose_last_step_always_fails_does_not_hold() {
    let text = "title = 't'\ndatabases = ['postgres']\nguarantees = ['no race']\n\
                setup = 'CREATE TABLE u (n int); INSERT INTO u VALUES (1), (1)'\n\
                process = [{ name = 'm', step = [{ sql = 'ALTER TABLE u ADD UNIQUE (n)' }] }, \
                { name = 'r', step = [{ sql = 'INSERT INTO u VALUES (2)' }] }]";
    let output = rowlock(project(&[("m.toml", text)]), &["check", "m.toml"], 3);
    assert_contains(
        &output,
        "vacuous (nothing was tested): `step1` never succeeds",
    );
}

#[test]
fn a_request_that_retries_forever_after_a_migration_does_not_hold() {
    let text = "title = 't'\ndatabases = ['postgres']\nguarantees = ['no race']\n\
                setup = 'CREATE TABLE u (n int)'\n\
                process = [{ name = 'm', step = [{ sql = 'ALTER TABLE u ADD CHECK (n > 0) NOT VALID' }] }, \
                { name = 'r', step = [{ sql = 'INSERT INTO u VALUES (0)', retry = ['constraint'] }] }]";
    let output = rowlock(project(&[("m.toml", text)]), &["check", "m.toml"], 3);
    assert_contains(&output, "`r` never ends");
}

#[test]
fn columns_keep_their_names_when_a_migration_moves_them() {
    let text = "title = 't'\ndatabases = ['postgres']\nguarantees = ['no race']\nignore = ['u.note']\n\
                setup = 'CREATE TABLE u (id int, n int, note int); INSERT INTO u VALUES (1, 0, 0)'\n\
                process = [{ name = 'm', sql_file = 'm.sql' }, \
                { name = 'r', step = [{ sql = 'UPDATE u SET n = 5' }] }]";
    let sql = "ALTER TABLE u ADD v bigint;\nUPDATE u SET v = n;\n\
               BEGIN;\nALTER TABLE u DROP n;\nALTER TABLE u RENAME v TO n;\nCOMMIT;";
    let directory = project(&[("m.toml", text), ("m.sql", sql)]);
    let output = rowlock(&directory, &["check", "m.toml"], 1);
    assert_contains(&output, "u.n is 0 instead of 5");
}

#[test]
fn a_request_that_makes_sure_of_a_table_must_work_after_a_migration() {
    let request = "CREATE TABLE IF NOT EXISTS log (n int)' }, { sql = 'UPDATE u SET n = 1";
    let text = check_request("ALTER TABLE u DROP n;", request, "no race", 1);
    assert_contains(&text, "`r` works on the old schema");
}
