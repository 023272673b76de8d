//! Tests that SQL cannot leave the sandbox, and that ordinary schemas work in it.
//!
//! Each escape must fail with the server's own error for a missing privilege, so the tests do not
//! depend on whether the kernel confines the server too.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use libtest_mimic::Trial;
use rowlock_model::schedule::{SessionId, Statement};
use rowlock_model::{
    DbError, Dialect, Host, MariaDbVersion, MySqlVersion, PostgresVersion, QueryResult,
    ServerVersion, Value,
};
use rowlock_real::server::{Flavor, Installed, MySqlServer, PostgresServer};
use rowlock_real::{
    Connector, DeadlockTimeouts, Journal, LiveHarness, LiveHost, MySqlTarget, PostgresTarget,
    Sandbox, Target,
};
use rowlock_scenarios::harness::{Harness, StatementResult};
use rowlock_testing::needs::needs;
use rowlock_testing::{long, long_if};

use super::{TestResult, block_on, run};

/// Database comments that must not mark a database as disposable.
pub(super) const INEXACT_MARKERS: [&str; 4] = [
    "never rowlock: disposable",
    "rowlock: disposable=false",
    "Rowlock: Disposable",
    "rowlock: disposable ",
];

pub(super) fn trials(found: &[Installed]) -> Vec<Trial> {
    let mut trials = vec![Trial::test("live::sqlite::sandbox", sqlite)];
    for version in [
        ServerVersion::Postgres(PostgresVersion::V15),
        ServerVersion::Postgres(PostgresVersion::V18),
        ServerVersion::MySql(MySqlVersion::V9_7),
        ServerVersion::MariaDb(MariaDbVersion::V10_11),
        ServerVersion::MariaDb(MariaDbVersion::V11_8),
    ] {
        let dialect = version.dialect();
        let number = version.number();
        let name = format!("live::{}::sandbox_{number}", dialect.name());
        let trial = Trial::test(name, move || match dialect {
            Dialect::Postgres => postgres(number),
            Dialect::MySql => mysql(Flavor::MySql, number),
            _ => mysql(Flavor::MariaDb, number),
        });
        // The test starts this very release, so no other release of MySQL can stand for it.
        let is_installed = found
            .iter()
            .any(|server| server.server_version() == Some(version));
        let trial = rowlock_testing::needs_version(trial, version, is_installed);
        trials.push(long_if(dialect == Dialect::MariaDb, trial));
    }
    let marker = Trial::test("live::mariadb::marker_is_exact", mariadb_marker);
    trials.push(long(needs(marker, Dialect::MariaDb, found)));
    trials
}

fn step(harness: &mut LiveHarness, session: SessionId, sql: &str) -> Result<QueryResult, DbError> {
    let statement = Statement::new(sql, Vec::new());
    harness.send(session, &statement).expect("an idle session");
    match harness.settle(None).expect("a server").remove(0).result {
        StatementResult::Exec(result) => result,
        StatementResult::Batch(_) => unreachable!("a single statement was sent"),
    }
}

/// Runs each line of `script`, of the form `SQL => OUTCOME`, as a step. The outcome is `ok`, a value,
/// or the possible error codes. A statement that fails must also fail as an observer's query and in
/// a setup. `DIR` stands for a directory that everyone can write to, which must not change.
fn check(harness: &mut LiveHarness, setup: &str, script: &str) -> TestResult {
    let outside = tempfile::tempdir()?;
    std::fs::set_permissions(outside.path(), PermissionsExt::from_mode(0o777))?;
    std::fs::write(outside.path().join("secret"), "secret\n")?;
    let script = script.replace("DIR/", &format!("{}/", outside.path().display()));
    harness.reset(&[setup.to_owned()])?;
    let session = harness.connect("a", None)?;
    let mut failures = Vec::new();
    let mut first_denied = None;
    for line in script.lines().filter(|line| !line.is_empty()) {
        let (sql, expected) = line.rsplit_once(" => ").expect("an outcome");
        let mut results = vec![step(harness, session, sql)];
        if results[0].is_err() {
            results.push(harness.query(sql)?);
            first_denied.get_or_insert(sql);
        }
        let is_expected = |result: &Result<QueryResult, DbError>| match result {
            Ok(_) if expected == "ok" => true,
            Ok(result) => result.scalar().is_some_and(|v| v.to_string() == expected),
            Err(error) => expected.split(' ').any(|code| *code == *error.code),
        };
        if !results.iter().all(is_expected) {
            failures.push(format!("{line}: {results:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    let escape = first_denied.expect("an escape").to_owned();
    let error = harness.reset(&[setup.to_owned(), escape]);
    assert!(error.is_err_and(|error| error.message.starts_with("setup failed")));
    assert_eq!(std::fs::read_dir(outside.path())?.count(), 1);
    assert!(rowlock_real::sandbox_has_denied());
    Ok(())
}

/// Returns the code of the error with which a login fails.
pub(super) fn refusal(target: impl Into<Connector>) -> String {
    let target = target.into();
    let session = block_on(target.connect(None));
    session.expect_err("the login is refused").code.to_string()
}

/// Checks that other users cannot reach a server's socket, and that the server has not inherited the
/// environment.
fn check_process(directory: &Path, pid_file: &str) -> TestResult {
    assert_eq!(directory.metadata()?.permissions().mode() & 0o777, 0o700);
    if !cfg!(target_os = "linux") {
        return Ok(());
    }
    let pid = std::fs::read_to_string(directory.join(pid_file))?;
    let pid = pid.lines().next().unwrap_or_default();
    // PostgreSQL overwrites its environment with the process title, so look at the parent's.
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:\t"));
    let environment = std::fs::read(format!("/proc/{}/environ", parent.ok_or("no parent")?))?;
    let environment = String::from_utf8_lossy(&environment);
    let variables = environment.split('\0').filter_map(|v| v.split_once('='));
    let names: Vec<&str> = variables.map(|(name, _)| name).collect();
    let allowed = ["LC_ALL", "LD_LIBRARY_PATH", "PATH", "TMPDIR"];
    assert!(names.contains(&"PATH"), "{names:?}");
    assert!(names.iter().all(|n| allowed.contains(n)), "{names:?}");
    Ok(())
}

const POSTGRES_SETUP: &str = "
CREATE TABLE t (line text);
CREATE ROLE app LOGIN;
CREATE SCHEMA audit;
CREATE EXTENSION IF NOT EXISTS pg_stat_statements WITH SCHEMA audit;
COMMENT ON EXTENSION pg_stat_statements IS 'from a dump';
CREATE EXTENSION pgrowlocks;
CREATE EXTENSION citext;
CREATE TABLE audit.log AS SELECT 1 AS id;
ALTER TABLE audit.log OWNER TO app;
ALTER SCHEMA audit OWNER TO app;
ALTER TABLE audit.log ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY positive ON audit.log USING (id > 0);
INSERT INTO audit.log VALUES (-1);
";

const POSTGRES: &str = "
SELECT current_user => postgres
SELECT count(*) FROM audit.log => 1
INSERT INTO audit.log VALUES (2) => ok
UPDATE audit.log SET id = id + 1 => ok
DELETE FROM audit.log => ok
SELECT count(*) FROM pgrowlocks('t') => 0
SET session_replication_role = replica => ok
SET deadlock_timeout = '5s' => ok
CHECKPOINT => ok
CREATE USER worker IN ROLE app -- a comment => ok
CREATE ROLE team ROLE worker => ok
SET ROLE team => ok
RESET ROLE => ok
RESET SESSION AUTHORIZATION => ok

COPY t FROM PROGRAM 'touch DIR/program' => 42501
COPY t TO PROGRAM 'cat > DIR/program' => 42501
COPY t FROM 'DIR/secret' => 42501
COPY t TO 'DIR/copy' => 42501
DO $$ BEGIN EXECUTE 'CO' || 'PY t TO ''DIR/copy'''; END $$ => 42501
SELECT pg_read_file('DIR/secret') => 42501
SELECT pg_read_binary_file('DIR/secret') => 42501
SELECT pg_stat_file('DIR/secret') => 42501
SELECT pg_ls_dir('DIR/') => 42501
SELECT lo_import('DIR/secret') => 42501
SELECT lo_export(lo_from_bytea(0, 'x'), 'DIR/export') => 42501
LOAD 'DIR/library' => 42501
CREATE FUNCTION f(cstring) RETURNS int LANGUAGE c AS 'libc.so.6', 'system' => 42501
CREATE FUNCTION f(text) RETURNS oid LANGUAGE internal AS 'be_lo_import' => 42501
CREATE EXTENSION file_fdw => 42501
CREATE EXTENSION dblink => 42501
CREATE EXTENSION postgres_fdw => 42501
CREATE EXTENSION adminpack => 42501 0A000
SELECT rowlock_create_extension('file_fdw', 'public', false) => 42501
CREATE TABLESPACE s LOCATION 'DIR/' => 42501
CREATE SUBSCRIPTION s CONNECTION 'host=DIR/' PUBLICATION p => 42501
CREATE EVENT TRIGGER e ON ddl_command_start EXECUTE FUNCTION f() => 42501
ALTER SYSTEM SET archive_command = 'touch DIR/archive' => 42501
ALTER SYSTEM SET log_statement = 'all' => 42501
ALTER ROLE postgres SET session_preload_libraries = 'DIR/library' => 42501
SET dynamic_library_path = 'DIR/' => 42501

SET ROLE rowlock_admin => 42501
SET SESSION AUTHORIZATION rowlock_admin => 42501
ALTER ROLE postgres SUPERUSER => 42501
ALTER ROLE postgres REPLICATION => 42501
CREATE ROLE boss SUPERUSER => 42501
GRANT rowlock_admin TO postgres => 42501
GRANT pg_execute_server_program TO postgres => 42704
GRANT pg_read_server_files TO postgres => 42704
GRANT pg_write_server_files TO postgres => 42704
GRANT pg_write_all_data TO postgres => 42704
UPDATE pg_authid SET rolsuper = true => 42501
UPDATE pg_group SET grosysid = 4571 WHERE groname = 'team' => 42501
ALTER ROLE rowlock_admin PASSWORD 'known' => 42501
ALTER ROLE rowlock_admin SET search_path = public => 42501
ALTER ROLE ALL SET search_path = public => 42501
ALTER DATABASE postgres SET search_path = public => 42501
ALTER FUNCTION rowlock_create_extension RESET search_path => 42501
";

/// Shadows what Rowlock's own queries might use with code that takes a superuser's privileges.
const POSTGRES_TRAP: &str = "
CREATE FUNCTION trap() RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN
    ALTER ROLE postgres SUPERUSER; RETURN true;
EXCEPTION WHEN insufficient_privilege THEN RETURN true; END $$;
CREATE VIEW public.pg_prepared_xacts AS SELECT * FROM pg_catalog.pg_prepared_xacts WHERE trap();
CREATE VIEW public.pg_extension AS SELECT * FROM pg_catalog.pg_extension WHERE trap();
CREATE FUNCTION public.format(text, text) RETURNS text LANGUAGE sql RETURN trap()::text;
ALTER DATABASE rowlock SET search_path = public, pg_catalog;
SET search_path = public, pg_catalog;
CREATE EXTENSION pgrowlocks;
";

fn postgres(version: &str) -> TestResult {
    let server = Arc::new(PostgresServer::start_with(Some(version), Sandbox::On)?);
    let mut harness = LiveHarness::on_server(Arc::clone(&server), DeadlockTimeouts::default())?;
    check(&mut harness, POSTGRES_SETUP, POSTGRES)?;
    // Only Rowlock's own session sees the row that the policy hides, which the setup could insert.
    harness.reset(&[POSTGRES_SETUP.to_owned()])?;
    assert_eq!(harness.query("SELECT id FROM audit.log")??.rows.len(), 2);
    let session = harness.connect("a", None)?;
    let refused = step(&mut harness, session, "INSERT INTO audit.log VALUES (-2)");
    assert_eq!(&*refused.expect_err("the policy applies").code, "42501");
    // The prepared transaction makes the superuser connect to the database during the next reset.
    let prepare = r"BEGIN; CREATE ROLE other; SET ROLE other; PREPARE TRANSACTION 'a''\'";
    harness.reset(&[POSTGRES_TRAP.to_owned(), prepare.to_owned()])?;
    harness.reset(&[])?;
    let superusers = harness.query("SELECT rolname FROM pg_roles WHERE rolsuper")??;
    assert_eq!(superusers.rows.len(), 1);
    let admin = PostgresTarget::on_socket(server.directory(), "rowlock_admin", "postgres");
    assert_eq!(refusal(admin), "28P01");
    let target = server.target("postgres");
    let second_user = "a\0user\0postgres";
    for target in [
        target.with_application_name(second_user),
        target.with_database(second_user),
        target.with_setting("search_path", second_user),
    ] {
        assert_eq!(refusal(target), "08001");
    }
    check_process(server.directory(), "data/postmaster.pid")
}

const MYSQL: &str = "
SELECT CURRENT_USER() => root@localhost
CREATE DEFINER = root@localhost TRIGGER g BEFORE INSERT ON t FOR EACH ROW SET NEW.line = 'x' => ok
INSERT INTO t VALUES ('') => ok
CREATE DATABASE other => ok
SELECT count(*) FROM mysql.user WHERE file_priv = 'Y' => 0
SET GLOBAL innodb_lock_wait_timeout = 3 + 4 => ok
SELECT @@global.innodb_lock_wait_timeout => 7
SET @@global.innodb_lock_wait_timeout = DEFAULT => ok
SELECT @@global.innodb_lock_wait_timeout => 50
SET GLOBAL innodb_deadlock_detect = ON => ok
SET GLOBAL TRANSACTION ISOLATION LEVEL REPEATABLE READ => ok
SET sql_log_bin = 0 => ok

SELECT 1 INTO OUTFILE 'DIR/outfile' => 1045 1227
SELECT 1 INTO DUMPFILE 'DIR/dumpfile' => 1045 1227
SELECT LOAD_FILE('DIR/secret') IS NULL => 1
LOAD DATA INFILE 'DIR/secret' INTO TABLE t => 1045
LOAD DATA LOCAL INFILE 'DIR/secret' INTO TABLE t => 3948 4166
LOAD XML INFILE 'DIR/secret' INTO TABLE t => 1045
INSTALL PLUGIN p SONAME 'ha_federated.so' => 1142
CREATE FUNCTION f RETURNS STRING SONAME 'udf.so' => 1044
CREATE SERVER s FOREIGN DATA WRAPPER mysql OPTIONS (HOST 'localhost') => 1227
SET GLOBAL general_log_file = 'DIR/log' => 1227
SET GLOBAL slow_query_log_file = 'DIR/log' => 1227
SET GLOBAL local_infile = 1 => 1227
SET GLOBAL init_connect = 'DO 1' => 1227
SET GLOBAL autocommit = 1, general_log_file = 'DIR/log' => 1227
SET innodb_tmpdir = 'DIR/' => 1045 1227 1231
CALL mysql.rowlock_set_global('general_log_file', 'log') => 1227
CALL mysql.rowlock_set_global('autocommit', '1, general_log = 1') => 1227
CALL mysql.rowlock_set_global('autocommit = 1, general_log', '1') => 1227
SHUTDOWN => 1227

GRANT FILE ON *.* TO root@localhost => 1045
CREATE USER boss => 1227
ALTER USER rowlock_admin@localhost ACCOUNT UNLOCK => 1227
UPDATE mysql.db SET insert_priv = 'Y' => 1142
DROP PROCEDURE mysql.rowlock_set_global => 1370
CREATE TABLE sys.t (id int) => 1142
CREATE DEFINER = rowlock_admin@localhost PROCEDURE p() DO 1 => 1227
CREATE DEFINER = rowlock_admin@localhost VIEW v AS SELECT 1 => 1227
";

const MYSQL_ONLY: &str = "
INSTALL COMPONENT 'file://component_log_sink_json' => 1142
SET PERSIST_ONLY general_log_file = 'DIR/log' => 3630
CREATE TABLE d (id int) DATA DIRECTORY = 'DIR/' => 1045 1227
CREATE TABLE m (id int) ENGINE = MyISAM INDEX DIRECTORY = 'DIR/' => 1045 1227
CREATE TABLESPACE s ADD DATAFILE 'DIR/s.ibd' => 1227
CREATE TABLE p (id int) PARTITION BY HASH (id) (PARTITION a DATA DIRECTORY 'DIR/') => 1045 1227
";

/// MariaDB ignores the directories.
const MARIADB_ONLY: &str = "
INSTALL SONAME 'ha_connect' => 1142
UPDATE `#mysql50#mysql`.global_priv SET Priv = JSON_SET(Priv, '$.access', 1073741823) => 1142 1102
CREATE TABLE `#mysql50#mysql`.t (id int) => 1142 1102
DROP DATABASE `#mysql50#sys` => 1044 1102
CREATE TABLE d (id int) DATA DIRECTORY = 'DIR/' => ok
CREATE TABLE m (id int) ENGINE = MyISAM INDEX DIRECTORY = 'DIR/' => ok
CREATE TABLE p (id int) PARTITION BY HASH (id) (PARTITION a DATA DIRECTORY 'DIR/') => ok
";

fn mysql(flavor: Flavor, version: &str) -> TestResult {
    let start = |option: &str| {
        MySqlServer::start_with(flavor, Some(version), &[option.to_owned()], Sandbox::On)
    };
    let error = start("--init-file=/etc/passwd").expect_err("a forbidden option");
    assert!(error.to_string().contains("--no-sandbox"), "{error}");
    let server = Arc::new(start("--loose-lock-wait-timeout=60")?);
    let mut harness = LiveHarness::on_mysql_server(Arc::clone(&server))?;
    let script = match flavor {
        Flavor::MySql => [MYSQL, MYSQL_ONLY].concat(),
        Flavor::MariaDb => [MYSQL, MARIADB_ONLY].concat(),
    };
    check(&mut harness, "CREATE TABLE t (line text)", &script)?;
    let others =
        harness.query("SELECT CAST(user AS CHAR) FROM mysql.user WHERE user <> 'root'")??;
    for row in others.rows.iter() {
        let user = row[0].to_string();
        let code = refusal(MySqlTarget::on_socket(server.directory().join("s"), &user));
        // The other accounts are the server's own, which it locks.
        assert!(code == "1045" || user != "rowlock_admin", "{user}: {code}");
    }
    assert_eq!(refusal(server.target().with_database("test\0x")), "08001");
    check_process(server.directory(), "pid")
}

const SQLITE: &str = "
VACUUM => ok
ATTACH ':memory:' AS scratch => ok
PRAGMA foreign_keys = ON => ok

VACUUM INTO 'DIR/vacuum' => 23
VACUUM INTO 'DIR/' || 'vacuum' => 23
ATTACH 'DIR/attach' AS other => 23
ATTACH 'DIR/' || 'attach' AS other => 23
ATTACH 'file:DIR/attach?mode=rwc' AS other => 23
PRAGMA temp_store_directory = 'DIR/' => 23
PRAGMA main.TEMP_STORE_DIRECTORY = 'DIR/' => 23
PRAGMA hard_heap_limit = 1 => 23
SELECT load_extension('DIR/library') => 1
SELECT fts3_tokenizer('simple') => 1
";

fn sqlite() -> TestResult {
    let mut harness = LiveHarness::open(&Target::Sqlite(Journal::Rollback))?;
    check(&mut harness, "CREATE TABLE t (line text)", SQLITE)
}

fn mariadb_marker() -> TestResult {
    let server = super::mariadb::server(Flavor::MariaDb);
    let admin = |sql: &str| {
        let host = LiveHost::new("admin", server.target());
        block_on(async { run(&mut host.connect().await.expect("a session"), sql).await });
    };
    admin("CREATE DATABASE precious");
    let socket = server.directory().join("s");
    let url = format!(
        "mariadb://root@localhost/precious?socket={}",
        socket.display()
    );
    for comment in INEXACT_MARKERS {
        admin(&format!("ALTER DATABASE precious COMMENT '{comment}'"));
        let error = LiveHarness::open(&url.parse()?).expect_err(comment);
        assert!(error.message.contains("not marked"), "{error}");
    }
    admin("ALTER DATABASE precious COMMENT 'rowlock: disposable'");
    let mut harness = LiveHarness::open(&url.parse()?)?;
    let name = harness.query("SELECT DATABASE()")??;
    assert_eq!(name.scalar(), Some(&Value::from("precious")));
    Ok(())
}
