//! Tests of loading the output of `mysqldump` and `mariadb-dump`. The live test `dumps_load` runs the
//! same cases on the real servers.

use rowlock_engine::database::{BoxedEngine, Progress, Request, Response};
use rowlock_engine::setup;
use rowlock_model::{DbError, ErrorClass};
use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;

/// One statement per line, followed by ` =>` and its values, or by the start of its error message.
const CASES: &str = include_str!("dumps/cases.txt");

fn load(flavor: Flavor, script: &str) -> Result<BoxedEngine, DbError> {
    let mut db: BoxedEngine = Box::new(MySql::new(flavor));
    setup::run(&mut db, script, &[script.to_owned()])?;
    Ok(db)
}

fn run(db: &mut BoxedEngine, sql: &str) -> String {
    let session = db.connect(None);
    let Progress::Done(Response::Batch(Ok(batch))) =
        db.submit(session, &Request::Batch(sql.into()))
    else {
        panic!("{sql} did not complete");
    };
    if let Some(error) = batch.error {
        return error.to_string().replace("not modeled: ", "");
    }
    let values = batch.replies[0].rows.iter().flat_map(|row| row.iter());
    values
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join("|")
}

fn check(flavor: Flavor, dump: &str) {
    let mut db =
        load(flavor, dump).unwrap_or_else(|error| panic!("{error} at {:?}", error.position));
    let failures = CASES.lines().filter_map(|line| {
        let (sql, expected) = line.split_once(" =>").expect("an arrow");
        let got = run(&mut db, sql);
        let expected = expected.trim();
        let is_met =
            got == expected || (expected.starts_with("unsupported") && got.starts_with(expected));
        (!is_met).then(|| format!("{line}\n  got {got}\n"))
    });
    let failures: String = failures.collect();
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn a_mysql_dump_loads() {
    check(Flavor::MYSQL, include_str!("dumps/mysql.sql"));
}

#[test]
fn a_mariadb_dump_loads() {
    check(Flavor::MARIADB_11_8, include_str!("dumps/mariadb.sql"));
}

#[test]
fn a_dump_without_comments_loses_its_database_and_its_source() {
    // These statements are from `--skip-comments --skip-quote-names --databases --source-data`.
    let dump = "/*!40101 SET @OLD_SQL_MODE=@@SQL_MODE */;
        CHANGE REPLICATION SOURCE TO SOURCE_LOG_FILE='binlog.000001', SOURCE_LOG_POS=2223;
        CREATE DATABASE /*!32312 IF NOT EXISTS*/ `app`;
        USE app;
        CREATE TABLE t (id int);";
    let mut db = load(Flavor::MYSQL, dump).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(run(&mut db, "SELECT count(*) FROM t"), "0");
}

#[test]
fn a_mistake_in_the_setup_is_reported_with_its_position() {
    let script = "CREATE TABLE t (id int);\nCREATE TABLE u (id int NOT NUL);";
    let error = load(Flavor::MYSQL, script).expect_err("an error");
    assert!(error.is_parser_failure(), "{error}");
    assert_eq!(error.position, script.find("NOT"));
}

#[test]
fn an_insert_that_fires_an_unmodeled_trigger_ends_the_setup() {
    let script = "CREATE TABLE t (id int) ENGINE = MyISAM; CREATE TABLE log (id int);
        CREATE TRIGGER copy AFTER INSERT ON t FOR EACH ROW INSERT INTO log VALUES (NEW.id);
        INSERT INTO t VALUES (1)";
    let error = load(Flavor::MYSQL, script).expect_err("an error");
    assert_eq!(error.class, ErrorClass::Unsupported);
}

#[test]
fn a_program_needs_no_delimiter() {
    let script = "CREATE TABLE t (id int, delimiter int);
        CREATE TRIGGER cap BEFORE INSERT ON t FOR EACH ROW IF NEW.id > 5 THEN SET NEW.id = 5; END IF;
        INSERT INTO t VALUES (9, 1)";
    let mut db = load(Flavor::MYSQL, script).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(run(&mut db, "SELECT * FROM t"), "5|1");
}

#[test]
fn the_limits_of_the_compact_row_format_are_unsupported() {
    let script = "CREATE TABLE t (id int, name varchar(192), KEY (name(191))) ROW_FORMAT=COMPACT";
    let mut db = load(Flavor::MYSQL, script).unwrap_or_else(|error| panic!("{error}"));
    let texts: Vec<String> = (0..10).map(|n| format!("ADD c{n} text")).collect();
    for sql in [
        "CREATE TABLE u (name varchar(192) UNIQUE) ROW_FORMAT=COMPACT",
        "CREATE INDEX whole ON t (name)",
        &format!("ALTER TABLE t {}", texts.join(", ")),
    ] {
        let result = run(&mut db, sql);
        assert!(
            result.contains("with ROW_FORMAT=COMPACT"),
            "{sql}: {result}"
        );
    }
}

#[test]
fn a_table_name_that_a_system_database_has_needs_a_database() {
    let script = "CREATE TABLE users (id int)";
    let mut db = load(Flavor::MYSQL, script).unwrap_or_else(|error| panic!("{error}"));
    let sql = "SELECT count(*) FROM information_schema.columns WHERE table_name = 'users'";
    assert!(run(&mut db, sql).contains("across all databases"));
}
