use tokio_postgres::{Client, Error, NoTls};

use crate::{account, assert_lost_update};

async fn connect(url: &str) -> Result<Client, Error> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(async move {
        if let Err(error) = connection.await {
            eprintln!("the connection has failed: {error}");
        }
    });
    Ok(client)
}

async fn deposit(client: &mut Client, id: i32, amount: i32) -> Result<(), Error> {
    let transaction = client.transaction().await?;
    let read = "SELECT balance FROM account WHERE id = $1";
    let row = transaction.query_one(read, &[&id]).await?; // check
    let balance = row.get::<_, i32>("balance") + amount;
    let write = "UPDATE account SET balance = $1 WHERE id = $2";
    transaction.execute(write, &[&balance, &id]).await?; // act
    transaction.commit().await
}

async fn deposit_with_lock(client: &mut Client, id: i32, amount: i32) -> Result<(), Error> {
    let transaction = client.transaction().await?;
    let read = "SELECT balance FROM account WHERE id = $1 FOR UPDATE";
    let row = transaction.query_one(read, &[&id]).await?;
    let balance = row.get::<_, i32>("balance") + amount;
    let write = "UPDATE account SET balance = $1 WHERE id = $2";
    transaction.execute(write, &[&balance, &id]).await?;
    transaction.commit().await
}

#[test]
fn a_deposit_is_lost() {
    let explorer = account().client("depositor", |db| async move {
        deposit(&mut connect(db.url()).await?, 1, 10).await
    });
    assert_lost_update(explorer.count(2), "add FOR UPDATE");
}

#[test]
fn a_row_lock_keeps_both_deposits() {
    let explorer = account().client("depositor", |db| async move {
        deposit_with_lock(&mut connect(db.url()).await?, 1, 10).await
    });
    explorer.count(2).assert_holds();
}
