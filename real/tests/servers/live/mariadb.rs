//! Tests live sessions on MariaDB and MySQL, whichever are installed.

use std::sync::{Arc, Mutex};

use rowlock_claims::claim::{Pool, RowLock, RowLockOptions, Table};
use rowlock_model::{Dialect, ErrorClass, Host, QueryResult, Session, TransactionStatus, Value};
use rowlock_real::server::{Flavor, MySqlServer};
use rowlock_real::{LiveHost, LiveSession, MySqlTarget};

use super::{TestResult, block_on};

/// A named test that runs on either server flavor.
type Test = (&'static str, fn(Flavor) -> TestResult);

pub(crate) const TESTS: &[Test] = &[
    ("values_of_every_type", values),
    ("tags_counts_and_columns", tags),
    ("arguments", arguments),
    ("many_statements_with_a_password", many_statements),
    ("errors", errors),
    ("scripts", scripts),
    ("named_time_zones", named_time_zones),
    ("builtins_are_listed", super::builtins::mysql),
    ("a_dropped_server_is_gone", dropped),
    ("a_batch_waits_for_no_other_claim", batch_beside_a_claim),
];

static SERVERS: Mutex<Vec<(Flavor, Arc<MySqlServer>)>> = Mutex::new(Vec::new());

/// Stops the shared servers.
pub(crate) fn stop_servers() {
    SERVERS.lock().unwrap_or_else(|e| e.into_inner()).clear();
}

/// Returns the shared server of a flavor, starting it if necessary.
pub(super) fn server(flavor: Flavor) -> Arc<MySqlServer> {
    let mut servers = SERVERS.lock().unwrap_or_else(|e| e.into_inner());
    if let Some((_, server)) = servers.iter().find(|(f, _)| *f == flavor) {
        return Arc::clone(server);
    }
    let server = Arc::new(MySqlServer::start(flavor).expect("a throwaway server starts"));
    servers.push((flavor, Arc::clone(&server)));
    server
}

/// Recreates the database `name` and opens a session in it.
pub(super) async fn session(flavor: Flavor, name: &str) -> LiveSession {
    let server = server(flavor);
    let mut admin = LiveHost::new("test", server.target())
        .connect()
        .await
        .expect("a session");
    run(&mut admin, &format!("DROP DATABASE IF EXISTS {name}")).await;
    run(&mut admin, &format!("CREATE DATABASE {name}")).await;
    connect_to(flavor, name).await
}

/// Recreates the database `name`.
pub(crate) async fn recreate_database(flavor: Flavor, name: &str) {
    drop(session(flavor, name).await);
}

/// Returns the connection target of the database `name`.
pub(crate) fn target(flavor: Flavor, name: &str) -> MySqlTarget {
    server(flavor).target().with_database(name)
}

/// Returns the socket path of the shared server.
pub(crate) fn socket(flavor: Flavor) -> std::path::PathBuf {
    server(flavor).directory().join("s")
}

async fn connect_to(flavor: Flavor, name: &str) -> LiveSession {
    let target = server(flavor).target().with_database(name);
    LiveHost::new("test", target)
        .connect()
        .await
        .expect("a session")
}

async fn run(session: &mut LiveSession, sql: &str) -> QueryResult {
    match session.execute(sql, &[]).await {
        Ok(result) => result,
        Err(error) => panic!("{sql}: {error}"),
    }
}

/// MySQL handles the first login of an account differently from later ones.
fn many_statements(flavor: Flavor) -> TestResult {
    block_on(async {
        let mut admin = session(flavor, "many").await;
        run(
            &mut admin,
            "CREATE USER visitor@localhost IDENTIFIED BY 's3cret/'",
        )
        .await;
        let socket = socket(flavor).display().to_string();
        let url = format!("mysql://visitor:s3cret%2F@localhost?socket={socket}&timezone=%2B02:00");
        let host = LiveHost::new("visitor", MySqlTarget::from_url(&url)?);
        super::run_many_statements(&mut host.connect().await?, "?").await?;
        let zone = run(&mut host.connect().await?, "SELECT @@time_zone").await;
        assert_eq!(zone.scalar(), Some(&Value::from("+02:00")));
        Ok(())
    })
}

fn values(flavor: Flavor) -> TestResult {
    /// The declared type, a literal, the reported type name and the printed value.
    const VALUES: &[(&str, &str, &str, &str)] = &[
        ("TINYINT", "-1", "tinyint", "-1"),
        ("SMALLINT UNSIGNED", "65535", "smallint unsigned", "65535"),
        ("INT", "-7", "int", "-7"),
        (
            "BIGINT UNSIGNED",
            "18446744073709551615",
            "bigint unsigned",
            "18446744073709551615",
        ),
        (
            "BIGINT",
            "-9223372036854775808",
            "bigint",
            "-9223372036854775808",
        ),
        ("FLOAT", "1.5", "float", "1.5"),
        ("DOUBLE", "-0.1", "double", "-0.1"),
        ("DECIMAL(10,2)", "1.10", "decimal", "1.10"),
        ("VARCHAR(9)", "'ä'", "varchar", "ä"),
        ("CHAR(3)", "'x'", "char", "x"),
        ("TEXT", "'x'", "text", "x"),
        ("BLOB", "x'00ff'", "blob", "\\x00ff"),
        ("VARBINARY(4)", "x'ff'", "varbinary", "\\xff"),
        ("DATE", "'2026-11-30'", "date", "2026-11-30"),
        (
            "DATETIME(6)",
            "'2026-11-30 12:30:00.25'",
            "datetime",
            "2026-11-30 12:30:00.25",
        ),
        ("TIME", "'-01:00:01'", "time", "-01:00:01"),
        ("YEAR", "2026", "year", "2026"),
        ("ENUM('a','b')", "'b'", "enum", "b"),
        ("BIT(8)", "b'101'", "bit", "5"),
        ("INT", "NULL", "int", "NULL"),
    ];
    block_on(async {
        let mut session = session(flavor, "vals").await;
        for (declared, literal, name, printed) in VALUES {
            run(&mut session, &format!("CREATE TABLE v (v {declared})")).await;
            run(&mut session, &format!("INSERT INTO v VALUES ({literal})")).await;
            let text = run(&mut session, "SELECT v FROM v").await;
            let binary = session
                .execute("SELECT v FROM v WHERE ? = 1", &[Value::Int(1)])
                .await?;
            assert_eq!(&*text.columns[0].type_name, *name, "{declared}");
            if *declared != "TIME" {
                assert_eq!(text.rows[0][0].to_string(), *printed, "{declared}");
            }
            assert_eq!(binary.columns, text.columns, "{declared}");
            assert_eq!(binary.rows, text.rows, "{declared}, prepared");
            run(&mut session, "DROP TABLE v").await;
        }
        Ok(())
    })
}

fn tags(flavor: Flavor) -> TestResult {
    block_on(async {
        let mut session = session(flavor, "tags").await;
        for (sql, tag, affected) in [
            (
                "CREATE TABLE t (id INT PRIMARY KEY, n INT)",
                "CREATE TABLE",
                0,
            ),
            ("INSERT INTO t VALUES (1, 0), (2, 0)", "INSERT", 2),
            // Only changed rows are counted.
            ("UPDATE t SET n = 1 WHERE id = 2", "UPDATE", 1),
            ("UPDATE t SET n = 1", "UPDATE", 1),
            ("UPDATE t SET n = 1", "UPDATE", 0),
            ("BEGIN", "BEGIN", 0),
            ("DELETE FROM t WHERE id = 1", "DELETE", 1),
            ("COMMIT", "COMMIT", 0),
        ] {
            let result = run(&mut session, sql).await;
            assert_eq!((&*result.tag, result.affected), (tag, affected), "{sql}");
            assert!(result.columns.is_empty());
        }
        let target = server(flavor).target().with_database("tags");
        let mut matching = LiveHost::new("test", target.with_found_rows(true))
            .connect()
            .await?;
        let result = run(&mut matching, "UPDATE t SET n = 1").await;
        assert_eq!(result.affected, 1, "one row is left, and it matches");
        let text = run(&mut session, "SELECT id, n FROM t WHERE id = 7").await;
        let binary = session
            .execute("SELECT id, n FROM t WHERE id = ?", &[Value::Int(7)])
            .await?;
        assert_eq!(&*text.columns[1].name, "n");
        assert_eq!(text, binary);
        Ok(())
    })
}

fn arguments(flavor: Flavor) -> TestResult {
    let decimal: rust_decimal::Decimal = "1.10".parse()?;
    let values = [
        ("BIGINT", Value::Int(-1)),
        ("VARCHAR(9)", Value::text("ä")),
        ("DOUBLE", Value::Float(0.5)),
        ("DECIMAL(9,2)", Value::Decimal(decimal)),
        ("DATETIME(6)", Value::Timestamp(1_500_000)),
        ("DATE", Value::Date(1)),
        ("VARBINARY(9)", Value::Bytes([0, 255].into())),
        ("INT", Value::Null),
    ];
    block_on(async {
        let mut session = session(flavor, "args").await;
        for (declared, value) in values {
            run(&mut session, &format!("CREATE TABLE v (v {declared})")).await;
            session
                .execute("INSERT INTO v VALUES (?)", std::slice::from_ref(&value))
                .await?;
            let result = run(&mut session, "SELECT v FROM v").await;
            assert_eq!(result.scalar(), Some(&value), "{declared}");
            run(&mut session, "DROP TABLE v").await;
        }
        Ok(())
    })
}

fn errors(flavor: Flavor) -> TestResult {
    block_on(async {
        let mut a = session(flavor, "errs").await;
        let mut b = connect_to(flavor, "errs").await;
        assert_eq!(
            a.dialect(),
            if flavor == Flavor::MariaDb {
                Dialect::MariaDb
            } else {
                Dialect::MySql
            }
        );
        run(
            &mut a,
            "CREATE TABLE t (id INT PRIMARY KEY, n INT NOT NULL)",
        )
        .await;
        run(&mut a, "INSERT INTO t VALUES (1, 0)").await;
        for (sql, code, class) in [
            ("INSERT INTO t VALUES (1, 1)", "1062", ErrorClass::Unique),
            (
                "INSERT INTO t VALUES (2, NULL)",
                "1048",
                ErrorClass::Constraint,
            ),
            ("SELECT * FROM nothing", "1146", ErrorClass::Invalid),
            ("SELEC", "1064", ErrorClass::Invalid),
            ("SELECT 1; SELECT 2", "1064", ErrorClass::Invalid),
        ] {
            let error = a.execute(sql, &[]).await.expect_err(sql);
            assert_eq!((&*error.code, error.class), (code, class), "{sql}");
        }
        run(&mut a, "BEGIN").await;
        run(&mut a, "SELECT * FROM t WHERE id = 1 FOR UPDATE").await;
        let nowait = b
            .execute("SELECT * FROM t WHERE id = 1 FOR UPDATE NOWAIT", &[])
            .await;
        assert_eq!(nowait.map_err(|e| e.class), Err(ErrorClass::Contention));
        run(&mut b, "SET innodb_lock_wait_timeout = 1").await;
        let error = b
            .execute("UPDATE t SET n = 1", &[])
            .await
            .expect_err("locked");
        assert_eq!(
            (&*error.code, error.class),
            ("1205", ErrorClass::Contention)
        );
        run(&mut b, &format!("KILL {}", a.backend())).await;
        let error = a.execute("COMMIT", &[]).await.expect_err("killed");
        assert_eq!(error.class, ErrorClass::ConnectionLost);
        Ok(())
    })
}

fn named_time_zones(flavor: Flavor) -> TestResult {
    block_on(async {
        let mut session = session(flavor, "zones").await;
        for (utc, zone, local) in [
            ("1970-01-02 10:00", "Europe/Berlin", "1970-01-02 11:00"),
            ("2024-07-01 10:00", "Europe/Berlin", "2024-07-01 12:00"),
            ("2037-07-01 10:00", "US/Pacific", "2037-07-01 03:00"),
            ("2024-01-01 10:00", "Australia/Sydney", "2024-01-01 21:00"),
        ] {
            let sql = format!(
                "SELECT 1 FROM DUAL WHERE CONVERT_TZ('{utc}', 'UTC', '{zone}') = '{local}' \
                 AND CONVERT_TZ('{local}', '{zone}', 'UTC') = '{utc}'"
            );
            assert_eq!(run(&mut session, &sql).await.rows.len(), 1, "{sql}");
        }
        let rejected = "SELECT name FROM mysql.time_zone_name \
                        WHERE CONVERT_TZ('2024-01-01', 'UTC', name) IS NULL";
        assert!(run(&mut session, rejected).await.rows.is_empty());
        Ok(())
    })
}

fn scripts(flavor: Flavor) -> TestResult {
    block_on(async {
        let mut session = session(flavor, "scripts").await;
        let batch = session
            .batch_execute("CREATE TABLE t (id INT PRIMARY KEY); BEGIN; SELECT 1")
            .await?;
        let tags: Vec<&str> = batch.replies.iter().map(|r| &*r.tag).collect();
        assert_eq!(tags, ["CREATE TABLE", "BEGIN", "SELECT"]);
        assert_eq!(batch.status, TransactionStatus::InTransaction);
        let batch = session
            .batch_execute("INSERT INTO t VALUES (1); INSERT INTO t VALUES (1); SELECT 1")
            .await?;
        assert_eq!(batch.replies.len(), 1);
        assert_eq!(batch.error.map(|e| e.class), Some(ErrorClass::Unique));
        assert_eq!(batch.status, TransactionStatus::InTransaction);
        let batch = session.batch_execute("COMMIT").await?;
        assert_eq!(batch.status, TransactionStatus::Idle);
        Ok(())
    })
}

fn dropped(flavor: Flavor) -> TestResult {
    let server = MySqlServer::start(flavor)?;
    let directory = server.directory().to_owned();
    let pid = std::fs::read_to_string(directory.join("pid"))?;
    drop(server);
    assert!(!directory.exists());
    let alive = std::process::Command::new("kill")
        .args(["-0", pid.trim()])
        .stderr(std::process::Stdio::null())
        .status()?;
    assert!(!alive.success());
    Ok(())
}

/// The batch has ten of eleven rows, for which the servers would scan the table if they were given
/// a list of ids. Such a scan would time out on the row of the other claim.
fn batch_beside_a_claim(flavor: Flavor) -> TestResult {
    const PRIMARY: &str = "PRIMARY KEY (id))";
    const UNIQUE: &str = "n INT AUTO_INCREMENT PRIMARY KEY, UNIQUE (id))";
    const PARTITIONED: &str = "KEY (id)) PARTITION BY HASH (TO_DAYS(done_at)) PARTITIONS 2";
    block_on(async {
        let mut admin = session(flavor, "batches").await;
        // The last value is the number of statements that acknowledge a single job.
        for (keys, keeps_rows, has_database, singles) in [
            (PRIMARY, false, true, 0),
            (PRIMARY, true, true, 0),
            (UNIQUE, false, true, 0),
            (UNIQUE, true, true, 0),
            (PRIMARY, false, false, 10),
            (PARTITIONED, true, true, 10),
        ] {
            let case = format!("{keys}, keeps rows: {keeps_rows}, has database: {has_database}");
            let ids = Vec::from_iter((1..=11).map(|id| format!("({id})")));
            for sql in [
                "DROP TABLE IF EXISTS job",
                &format!("CREATE TABLE job (id BIGINT NOT NULL, done_at DATETIME, {keys}"),
                &format!("INSERT INTO job (id) VALUES {}", ids.join(", ")),
                "ANALYZE TABLE job",
            ] {
                run(&mut admin, sql).await;
            }
            let mut table = Table::new("job", "id").schema("batches");
            if keeps_rows {
                table = table.processed_at("done_at");
            }
            let target = if has_database {
                target(flavor, "batches")
            } else {
                server(flavor).target()
            };
            let pool = Pool::new(LiveHost::new("worker", target), 1);
            let queue = RowLock::open(pool, admin.dialect(), table, RowLockOptions::default())?;
            let mut other = connect_to(flavor, "batches").await;
            let isolation = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED";
            for sql in [
                isolation,
                "BEGIN",
                "SELECT id FROM job WHERE id = 1 FOR UPDATE",
            ] {
                run(&mut other, sql).await;
            }

            let mut batch = queue.claim(10).await?.expect("ten rows are free");
            let result = batch.ack_batch(&Vec::from_iter(0..10)).await;
            assert_eq!(result, Ok(()), "{case}");
            let verb = if keeps_rows { "update" } else { "delete" };
            let count = format!("SHOW SESSION STATUS LIKE 'Com_{verb}'");
            let count = batch.session().expect("it is open").execute(&count, &[]);
            let count = count.await?.rows[0][1].to_string();
            assert_eq!(count, singles.to_string(), "{case}");
            batch.commit().await?;
            let left = run(&mut admin, "SELECT id FROM job WHERE done_at IS NULL").await;
            assert_eq!(left.rows.concat(), [Value::Int(1)], "{case}");
            run(&mut other, "ROLLBACK").await;
        }
        Ok(())
    })
}
