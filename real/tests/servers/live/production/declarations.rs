//! Tables and declarations that a queue must accept or reject.

use rowlock_claims::claim::{
    ClaimError, ClaimStrategy, JobError, RowLock, RowLockOptions, Settlement, Table,
};
use rowlock_model::{Dialect, Host, Session};
use sqlx::Sqlite;

use super::Suite;
use super::database::{Database, TestDriver, host_on, pool_options};
use super::queue::{Queue, TestHandler, claiming, open_advisory};
use crate::live::{NO_TIMEOUT, TestResult};

pub(super) fn add_tests(suite: &mut Suite) {
    add!(suite, a_group_of_any_type, [Postgres, MySql]);
    add!(suite, a_group_with_any_name, [Postgres, MySql, Sqlite]);
    add!(suite, row_locks_do_not_ignore_a_key, [Postgres]);
    add!(suite, queues_on_one_file_share_keys, [Sqlite]);
}

async fn a_group_of_any_type<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    let mut types = vec!["char(8)"];
    if db.dialect == Dialect::Postgres {
        db.run(
            "CREATE SCHEMA other;
             CREATE TYPE other.\"Kind\" AS ENUM ('sms', 'mail', 'dead');
             CREATE DOMAIN label AS text",
        )
        .await;
        types.extend(["other.\"Kind\"", "label"]);
    } else {
        types.push("enum('sms', 'mail', 'dead')");
    }
    for column in types {
        db.run(&format!(
            "ALTER TABLE job DROP kind; ALTER TABLE job ADD kind {column}"
        ))
        .await;
        let host = host_on(&db.new_pool(4)).await;
        for &strategy in db.strategies() {
            for is_fifo in [false, true] {
                let case = format!("{column}, {strategy:?}, FIFO: {is_fifo}");
                db.reset(&[1, 2, 3, 4]).await;
                db.run("UPDATE job SET kind = 'mail'; UPDATE job SET kind = 'sms' WHERE id = 1")
                    .await;
                let mut table = db.table(strategy).group("kind").dead_letter_group("dead");
                if is_fifo {
                    table = table.fifo();
                    if strategy == ClaimStrategy::Advisory {
                        table = table.advisory_lock("line-{kind}");
                    }
                }
                let handler = TestHandler::new(&db, |call| {
                    Box::pin(async move {
                        match call.id {
                            2 => Err(JobError::permanent("the address is invalid")),
                            _ => Ok(()),
                        }
                    })
                });
                let queue = Queue::open_with(&host, table, NO_TIMEOUT, Some("mail"));
                let round = queue.round(&handler, 1).await;
                assert_eq!(round.map(|round| round.settled), Ok(1), "{case}");
                let done = db.wait_for_row("SELECT count(*) FROM job HAVING count(*) < 3");
                queue
                    .work_until(&Settlement::Ack, claiming(1), done)
                    .await?;
                assert_eq!(db.jobs().await, [1, 2], "{case}");
                let dead = db.ints("SELECT id FROM job WHERE kind = 'dead'").await;
                assert_eq!(dead, [2], "{case}");
            }
        }
    }
    Ok(())
}

async fn a_group_with_any_name<DB: TestDriver>(db: Database<DB>) -> TestResult {
    const NAME: &str = r"it's \'; $1 ? -- /*";
    db.create_tables().await;
    let assign = match db.dialect {
        Dialect::Postgres => "UPDATE job SET kind = $1 WHERE id = 2",
        _ => "UPDATE job SET kind = ? WHERE id = 2",
    };
    let mut session = db.host.connect().await?;
    for &strategy in db.strategies() {
        db.reset(&[1, 2]).await;
        session.execute(assign, &[NAME.into()]).await?;
        let table = db.table(strategy).group("kind");
        let queue = Queue::open_with(&db.host, table, NO_TIMEOUT, Some(NAME));
        queue.round(&Settlement::Ack, 2).await?;
        assert_eq!(db.jobs().await, [1], "{strategy:?}");
    }
    Ok(())
}

/// Row locks would let two jobs of one tenant run together.
async fn row_locks_do_not_ignore_a_key<DB: TestDriver>(db: Database<DB>) -> TestResult {
    let table = Table::new("job", "id").advisory_lock("tenant-{tenant}");
    let options = RowLockOptions::default();
    let opened = RowLock::open(db.host.claim_pool(), db.dialect, table, options);
    assert!(matches!(opened, Err(ClaimError::Declaration(_))));
    Ok(())
}

async fn queues_on_one_file_share_keys(db: Database<Sqlite>) -> TestResult {
    let unrelated = Database::<Sqlite>::create(Dialect::Sqlite).await;
    for db in [&db, &unrelated] {
        db.create_tables().await;
        db.reset(&[1]).await;
    }
    let table = db.table(ClaimStrategy::Advisory);
    let mut held = open_advisory(&db.host, table.clone()).claim(1).await?;
    assert_eq!(held.len(), 1);

    let link = unrelated.path.with_file_name("link");
    std::os::unix::fs::symlink(&db.path, &link)?;
    let mut rivals = Vec::new();
    for path in [db.path.clone(), db.path.with_file_name("./db"), link] {
        let pool = pool_options::<Sqlite>(1).connect_lazy_with(Sqlite::options(&path, ""));
        let rival = open_advisory(&host_on(&pool).await, table.clone());
        assert!(rival.claim(1).await?.is_empty(), "{}", path.display());
        rivals.push(rival);
    }
    let elsewhere = open_advisory(&unrelated.host, table).claim(1).await?;
    assert_eq!(elsewhere.len(), 1);
    held[0].settle(Settlement::Retry).await?;
    assert_eq!(rivals[0].claim(1).await?.len(), 1);
    Ok(())
}
