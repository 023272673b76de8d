//! Checks code that reaches simulated MySQL and MariaDB through sqlx.

use rowlock::{Database, Explorer};
use sqlx::types::chrono::NaiveDateTime;
use sqlx::{AssertSqlSafe, Connection, MySqlConnection, Row};

use crate::{RUNS_ONCE, RUNS_TWICE};

const JOBS: &str = "CREATE TABLE job (id int PRIMARY KEY AUTO_INCREMENT, runs int NOT NULL);
    INSERT INTO job (runs) VALUES (0), (0)";

fn claimers(explorer: Explorer, select: &str) -> Explorer {
    let claim = |db: Database, select: String| async move {
        let mut connection = MySqlConnection::connect(db.url()).await?;
        let mut tx = connection.begin().await?;
        let ready = sqlx::query_scalar::<_, i32>(AssertSqlSafe(select));
        if let Some(id) = ready.fetch_optional(&mut *tx).await? {
            let update = sqlx::query("UPDATE job SET runs = runs + 1 WHERE id = ?");
            update.bind(id).execute(&mut *tx).await?;
        }
        tx.commit().await
    };
    explorer
        .setup(JOBS)
        .client_with("worker", select.to_owned(), claim)
        .count(2)
        .never(RUNS_ONCE, RUNS_TWICE)
}

#[test]
fn the_claim_bug_is_found_and_its_fix_holds() {
    const RACY: &str = "SELECT id FROM job WHERE runs = 0 LIMIT 1";
    const LOCKING: &str = "SELECT id FROM job WHERE runs = 0 LIMIT 1 FOR UPDATE SKIP LOCKED";
    claimers(rowlock::mysql(), RACY).assert_violated(RUNS_ONCE);
    claimers(rowlock::mysql(), LOCKING).assert_holds();
    // With `innodb_snapshot_isolation`, the second UPDATE fails instead.
    let outcome = claimers(rowlock::mariadb(), RACY).assert_violated("failed");
    assert!(outcome.to_string().contains("1020"), "{outcome}");
}

/// The insert ID is not among the rows or counts of a result, but must distinguish histories.
#[test]
fn a_program_sees_the_insert_id_of_each_interleaving() {
    let insert = |db: Database| async move {
        let mut connection = MySqlConnection::connect(db.url()).await?;
        let inserted = sqlx::query("INSERT INTO job (runs) VALUES (0)");
        let id = inserted.execute(&mut connection).await?.last_insert_id();
        let update = sqlx::query("UPDATE job SET runs = runs + 1 WHERE id = ?");
        update.bind(id).execute(&mut connection).await.map(drop)
    };
    rowlock::mysql()
        .setup(JOBS)
        .client("producer", insert)
        .count(3)
        .at_end(
            "each has its own row",
            "SELECT id FROM job WHERE id > 2 AND runs <> 1",
        )
        .assert_holds();
}

#[test]
fn values_survive_the_binary_and_the_text_protocol() {
    const SELECT: &str = "SELECT * FROM sample";
    let check = |db: Database| async move {
        let mut connection = MySqlConnection::connect(db.url()).await?;
        let at: NaiveDateTime = "2020-02-29T23:59:58.25".parse().unwrap();
        let values = (
            true,
            u64::MAX,
            -1.5_f32,
            "é'".to_owned(),
            vec![0xff_u8, 0],
            at,
        );
        let insert = sqlx::query("INSERT INTO sample VALUES (?, ?, ?, ?, ?, ?, NULL)");
        let insert = insert.bind(values.0).bind(values.1).bind(values.2);
        let insert = insert.bind(&values.3).bind(&values.4).bind(values.5);
        insert.execute(&mut connection).await?;
        let binary = sqlx::query(SELECT).fetch_one(&mut connection).await?;
        let text = sqlx::raw_sql(SELECT).fetch_one(&mut connection).await?;
        for row in [binary, text] {
            assert_eq!(values, sqlx::FromRow::from_row(&row)?);
            assert_eq!(row.try_get::<Option<i16>, _>("absent")?, None);
        }
        // sqlx asks for `CLIENT_FOUND_ROWS`.
        let unchanged = sqlx::query("UPDATE sample SET flag = true");
        assert_eq!(unchanged.execute(&mut connection).await?.rows_affected(), 1);
        connection.close().await
    };
    let table = "CREATE TABLE sample (flag bool, big bigint unsigned, ratio float, \
        name varchar(9), data blob, at datetime(3), absent smallint)";
    rowlock::mysql()
        .setup(table)
        .client("check", check)
        .allow_no_contention()
        .assert_holds();
}

/// sqlx begins with a `SET` that nothing can observe. A search that sends it at once cannot let the
/// second worker start late, and so misses with one delay that it takes over the lease.
#[test]
fn a_worker_that_starts_late_takes_over_an_expired_lease() {
    const LEASE: &str = "UPDATE job SET expiry = NOW() + INTERVAL 30 SECOND \
        WHERE expiry IS NULL OR expiry <= NOW()";
    let work = |db: Database| async move {
        let mut connection = MySqlConnection::connect(db.url()).await?;
        let leased = sqlx::query(LEASE).execute(&mut connection).await?;
        if leased.rows_affected() == 1 {
            rowlock::report("handled");
            let acknowledge = sqlx::query("DELETE FROM job");
            acknowledge.execute(&mut connection).await?;
        }
        sqlx::Result::Ok(())
    };
    rowlock::mysql()
        .setup("CREATE TABLE job (id int PRIMARY KEY, expiry DATETIME)")
        .setup("INSERT INTO job (id) VALUES (1)")
        .client("worker", work)
        .count(2)
        .faults("delay=1")
        .at_most_once("handled once", "handled")
        .assert_violated("handled once");
}
