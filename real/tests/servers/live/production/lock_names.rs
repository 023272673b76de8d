//! The names of the locks that queues take on MySQL and MariaDB, where a name is valid for the whole
//! server.

use rowlock_claims::claim::{ClaimStrategy, Settlement, Table};
use rowlock_claims::sqlx::SqlxHost;
use rowlock_model::{Dialect, Host, Session, Value};
use sqlx::MySql;
use sqlx::mysql::MySqlConnectOptions;

use super::Suite;
use super::database::{AMPLE_CONNECTIONS, Database, host_on, pool_options, wait_until};
use super::queue::{Queue, claiming, open_advisory, open_row_lock};
use crate::live::TestResult;

pub(super) fn add_tests(suite: &mut Suite) {
    add!(suite, the_default_database_is_irrelevant, [MySql]);
    add!(suite, any_key_can_be_locked, [MySql], Everywhere);
    add!(suite, older_workers_are_excluded, [MySql], Everywhere);
}

async fn host_with(options: MySqlConnectOptions) -> SqlxHost<MySql> {
    host_on(&pool_options(AMPLE_CONNECTIONS).connect_lazy_with(options)).await
}

async fn the_default_database_is_irrelevant(db: Database<MySql>) -> TestResult {
    db.create_tables().await;
    let others = [
        host_with(db.options().database("information_schema")).await,
        host_with(MySqlConnectOptions::new().socket(&db.path)).await,
    ];
    for (id, other) in (1..).zip(&others) {
        db.reset(&[id]).await;
        let table = db.table(ClaimStrategy::Advisory);
        let foreign = open_advisory(other, table.clone().schema(&*db.name));
        let mut held = foreign.claim(1).await?.pop().ok_or("no job")?;
        for table in [table.clone().schema(&*db.name), table] {
            assert!(open_advisory(&db.host, table).claim(1).await?.is_empty());
        }
        held.settle(Settlement::Ack).await?;

        // Only the queue's lock keeps a job that is inserted ahead from being claimed.
        db.reset(&[2]).await;
        let table = db.table(ClaimStrategy::RowLock).schema(&*db.name).fifo();
        let foreign = open_row_lock(other, table.clone());
        let held = foreign.claim(1).await?.ok_or("no job")?;
        db.run("INSERT INTO job (id) VALUES (1)").await;
        assert!(open_row_lock(&db.host, table).claim(1).await?.is_none());
        held.settle_all(Settlement::Ack).await?;

        db.reset(&[1, 2]).await;
        let table = db.table(ClaimStrategy::Lease).schema(&*db.name).fifo();
        let round = Queue::open(other, table).round(&Settlement::Ack, 2).await?;
        assert_eq!(round.settled, 1);
    }
    Ok(())
}

/// Each table has two keys. Different texts must get different locks. Binary keys may share one, as
/// in version 0.5.0, because MySQL ends a name at a zero byte, and MariaDB replaces invalid bytes.
async fn any_key_can_be_locked(db: Database<MySql>) -> TestResult {
    const TEXT: &str = "varchar(200) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin";
    for (number, (column, first, second)) in (1..).zip([
        (TEXT, "'shop 🌮'", "'shop 🍕'"),
        (TEXT, "''", "'𝔘'"),
        (TEXT, "REPEAT('🌮', 70)", "REPEAT('🌮', 71)"),
        (TEXT, "REPEAT('語', 50)", "REPEAT('語', 51)"),
        ("varchar(20) CHARACTER SET latin1", "x'e4'", "x'df'"),
        (
            "varchar(20) CHARACTER SET utf16 COLLATE utf16_bin",
            "'🌮'",
            "'🍕'",
        ),
        ("binary(4)", "x'01ff9c2d'", "x'01fe9c2d'"),
        ("binary(4)", "x'00000001'", "x'00000002'"),
        ("varbinary(200)", "REPEAT(x'ff', 99)", "REPEAT(x'fe', 99)"),
        ("varbinary(200)", "x'f09f8cae'", "x'eda080'"),
    ]) {
        let case = format!("{column}: {first} and {second}");
        let name = format!("job_{number}");
        let fill = format!("INSERT INTO {name} (id) VALUES ({first}), ({second})");
        db.run(&format!(
            "CREATE TABLE {name} (id {column} PRIMARY KEY, attempt int DEFAULT 1); {fill}"
        ))
        .await;
        let table = Table::new(&*name, "id").attempt("attempt");
        let table = table.advisory_lock(format!("{number}-{{id}}"));
        let queue = open_advisory(&db.host, table.clone());
        let claimed = queue.claim(2).await;
        let mut held = claimed.map_err(|error| format!("{case}: {error}"))?;
        let fewest = if column.contains("binary") { 1 } else { 2 };
        assert!(held.len() >= fewest, "{case}");
        assert_eq!(queue.claim(2).await?.len(), 0, "{case}");
        for delivery in &mut held {
            delivery.settle(Settlement::Ack).await?;
        }

        // A worker locks several keys with one statement.
        db.run(&format!("DELETE FROM {name}; {fill}")).await;
        let rows = format!("SELECT 1 FROM {name}");
        let drained = wait_until(async || db.run(&rows).await.rows.is_empty());
        let queue = Queue::Advisory(queue);
        let result = queue
            .work_until(&Settlement::Ack, claiming(2), drained)
            .await;
        assert_eq!(result.map(|stats| stats.settled), Ok(2), "{case}");
    }
    Ok(())
}

/// Workers of version 0.5.0 share a queue with newer ones during a deployment. The expressions in
/// this test are those with which that version names its locks.
async fn older_workers_are_excluded(shared: Database<MySql>) -> TestResult {
    // The two kinds of name treat capital letters differently.
    let name = format!("{}_Mixed", shared.name);
    shared.run(&format!("CREATE DATABASE {name}")).await;
    let db = Database::<MySql>::open(shared.path.clone(), &name).await;
    db.create_tables().await;
    db.run("ALTER TABLE job MODIFY kind varchar(100) CHARACTER SET utf8mb4, ADD raw varbinary(9)")
        .await;
    let mut old_worker = db.host.connect().await?;
    let mut is_locked = async |name: &str| {
        let sql = format!("SELECT IS_USED_LOCK({name}) FROM job");
        let result = old_worker.execute(&sql, &[]).await.expect(&sql);
        result.scalar() != Some(&Value::Null)
    };

    let full = "CAST(CONCAT(LOWER(DATABASE()), '.', CONCAT_WS('', 'k-', kind, raw)) AS CHAR)";
    let key_name = format!("IF(CHAR_LENGTH({full}) <= 64, {full}, SHA2({full}, 256))");
    let room = 64 - name.len() - ".k-".len();
    let mut assignments = vec![
        "kind = NULL".to_owned(),
        "kind = 'Tenant 7'".to_owned(),
        "kind = 'Grüße, 日本語'".to_owned(),
        "kind = 'why?'".to_owned(),
        "raw = 'ascii'".to_owned(),
        "raw = x'c3a4'".to_owned(),
        "raw = x'610062'".to_owned(),
        format!("kind = REPEAT('ä', {room})"),
        format!("kind = REPEAT('ä', {room} + 1)"),
        "kind = REPEAT('🌮', 70)".to_owned(),
    ];
    if db.dialect == Dialect::MariaDb {
        assignments.extend(["kind = '🌮'", "raw = x'01ff9c'"].map(str::to_owned));
    }
    for is_qualified in [false, true] {
        let qualify = |table: Table| {
            if is_qualified {
                return table.schema(&*name);
            }
            table
        };
        let table = qualify(Table::new("job", "id"));
        let queue = open_advisory(&db.host, table.clone().advisory_lock("k-{kind}{raw}"));
        for assignment in &assignments {
            db.reset(&[1]).await;
            db.run(&format!("UPDATE job SET {assignment}")).await;
            let mut held = queue.claim(1).await?.pop().ok_or("no job")?;
            assert!(is_locked(&key_name).await, "{assignment}, {table:?}");
            held.settle(Settlement::Ack).await?;
        }

        db.reset(&[1]).await;
        let prefix = if is_qualified {
            &format!("{name}.")
        } else {
            ""
        };
        let queue_name = format!("SHA2(CONCAT(DATABASE(), '.', '{prefix}job:'), 256)");
        let queue = open_row_lock(&db.host, table.fifo());
        let held = queue.claim(1).await?.ok_or("no job")?;
        assert!(is_locked(&queue_name).await, "{queue_name}");
        held.release().await;
    }
    Ok(())
}
