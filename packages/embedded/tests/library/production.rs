//! Checks the typed queries and the transaction guard of the production library.

use std::time::Duration;

use rowlock_claims::claim::Pool;
use rowlock_claims::transaction::Transaction;
use rowlock_embedded::{Bounds, DbError, Explorer, Host, Session, Verify, Worker};
use rowlock_testing::portable;

fn databases() -> [Explorer; 4] {
    [
        Explorer::new(rowlock_embedded::postgres()),
        Explorer::new(rowlock_embedded::mysql()),
        Explorer::new(rowlock_embedded::mariadb()),
        Explorer::new(rowlock_embedded::sqlite()),
    ]
    .map(|explorer| {
        let schema = portable::schema(explorer.database().dialect());
        explorer.setup(schema).allow_no_contention()
    })
}

#[test]
fn typed_rows_and_transactions_behave_as_on_real_servers() {
    for explorer in databases() {
        let run = |mut worker: Worker| async move {
            portable::transactions(&mut worker.session()).await?;
            portable::typed_rows(Pool::new(worker.host, 1)).await
        };
        explorer.process("service", run).assert_holds();
    }
}

/// Inserts two rows that belong together, unless the deadline passes, and then reuses the session.
async fn insert_pair(mut worker: Worker, is_guarded: bool) -> Result<(), DbError> {
    async fn insert(session: &mut impl Session) -> Result<(), DbError> {
        session.execute("INSERT INTO entry VALUES (1)", &[]).await?;
        session.execute("INSERT INTO entry VALUES (2)", &[]).await?;
        Ok(())
    }
    let mut session = worker.session();
    let work = async {
        if is_guarded {
            let mut tx = Transaction::begin(&mut session).await?;
            insert(&mut tx).await?;
            return tx.commit().await;
        }
        session.execute("BEGIN", &[]).await?;
        insert(&mut session).await?;
        session.execute("COMMIT", &[]).await.map(drop)
    };
    if let Ok(result) = worker.host.timeout(Duration::from_secs(1), work).await {
        result?;
    }
    let mut next = Transaction::begin(&mut session).await?;
    next.execute("INSERT INTO entry VALUES (9)", &[]).await?;
    next.commit().await
}

fn cancelled_pair(explorer: Explorer, is_guarded: bool) -> Explorer {
    let pair = "(SELECT count(*) FROM entry WHERE id < 9)";
    explorer
        .process("service", move |worker| insert_pair(worker, is_guarded))
        .bounds(Bounds {
            clock: 1,
            crashes: 1,
            ..Bounds::default()
        })
        .never("both or neither", format!("SELECT 1 WHERE {pair} = 1"))
        .sometimes(
            "the deadline passes",
            format!("SELECT id FROM entry WHERE id = 9 AND {pair} = 0"),
        )
}

#[test]
fn a_transaction_that_is_cancelled_anywhere_rolls_back() {
    for explorer in databases() {
        cancelled_pair(explorer, true).assert_holds();
    }
    let [postgres, ..] = databases();
    cancelled_pair(postgres, false).assert_violated("both or neither");
}
