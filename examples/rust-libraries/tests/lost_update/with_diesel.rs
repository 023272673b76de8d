//! Diesel blocks its thread, so these clients are closures without `async`.

use diesel::prelude::*;
use diesel::r2d2::{ConnectionManager, Pool};

use crate::assert_lost_update;

diesel::table! {
    account (id) {
        id -> Integer,
        balance -> Integer,
    }
}

fn deposit(connection: &mut PgConnection, id: i32, amount: i32) -> QueryResult<()> {
    connection.transaction(|connection| {
        let row = account::table.find(id);
        let balance: i32 = row.select(account::balance).first(connection)?; // check
        let change = account::balance.eq(balance + amount);
        diesel::update(row).set(change).execute(connection)?; // act
        Ok(())
    })
}

fn deposit_with_lock(connection: &mut PgConnection, id: i32, amount: i32) -> QueryResult<()> {
    connection.transaction(|connection| {
        let row = account::table.find(id);
        let query = row.select(account::balance).for_update();
        let balance: i32 = query.first(connection)?;
        let change = account::balance.eq(balance + amount);
        diesel::update(row).set(change).execute(connection)?;
        Ok(())
    })
}

#[test]
fn a_deposit_is_lost() {
    let explorer = crate::account().client("depositor", |db| {
        deposit(&mut PgConnection::establish(db.url()).unwrap(), 1, 10)
    });
    assert_lost_update(explorer.count(2), "Diesel: .for_update()");
}

#[test]
fn a_row_lock_keeps_both_deposits() {
    let explorer = crate::account().client("depositor", |db| {
        deposit_with_lock(&mut PgConnection::establish(db.url()).unwrap(), 1, 10)
    });
    explorer.count(2).assert_holds();
}

#[test]
fn a_row_lock_keeps_both_deposits_with_a_pool() {
    let explorer = crate::account().client("depositor", |db| {
        let manager = ConnectionManager::<PgConnection>::new(db.url());
        // By default, r2d2 opens ten connections on three threads, which has too many orders.
        let pool = Pool::builder().min_idle(Some(0)).build(manager).unwrap();
        deposit_with_lock(&mut pool.get().unwrap(), 1, 10)
    });
    explorer.count(2).assert_holds();
}
