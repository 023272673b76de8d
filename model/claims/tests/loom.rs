//! Loom tests that run every thread interleaving of the heartbeat task and a settlement on the
//! lease slots, and of the synchronization primitives.
//!
//! Loom sees only the operations on its own mutex. This file therefore compiles the library's
//! modules with shared state a second time, with `loom::sync` in place of `std::sync`. In this way,
//! plain `cargo test` runs the tests, without a compiler flag and a separate build.

#![expect(
    dead_code,
    unreachable_pub,
    reason = "the tests use only a part of the modules that they include"
)]

#[path = "../src/claim/keys.rs"]
mod keys;
#[path = "../src/claim/slot.rs"]
mod slot;
#[path = "../src/sync.rs"]
mod sync;
#[path = "../src/claim/token.rs"]
mod token;

use loom::future::block_on;
use loom::sync as primitives;
use loom::sync::{Arc, Mutex};
use loom::thread;
use rowlock_model::Value;

use crate::keys::KeyTable;
use crate::slot::Slots;
use crate::sync::{Mutex as AsyncMutex, Semaphore};
use crate::token::Token;

fn token(expiry_micros: i64) -> Token {
    Token::written(expiry_micros, None)
}

/// The server's view of a row: its lease expiry and how many times it was settled.
#[derive(Debug, Default)]
struct Row {
    until: i64,
    settled: u32,
}

/// Races a lease renewal against the acknowledgment of the same job. Both take effect only if the
/// row has the lease expiry that they expect. The acknowledgment must use the expiry that the
/// renewal left in the row, whichever starts first. With `reply_lost`, the renewal fails before it
/// reaches the server.
fn extension_against_settlement(reply_lost: bool) {
    loom::model(move || {
        let slots = Arc::new(Slots::default());
        let row = Arc::new(Mutex::new(Row {
            until: 10,
            settled: 0,
        }));
        let key = slots.insert(Value::Int(1), token(10));
        let heartbeat = {
            let slots = Arc::clone(&slots);
            let row = Arc::clone(&row);
            thread::spawn(move || {
                let Some(extension) = slots.begin_extend(key, |held| held) else {
                    return;
                };
                let hit = {
                    let mut row = row.lock().unwrap();
                    // A renewal that fails without reaching the server leaves the old token in
                    // place.
                    if !reply_lost && row.settled == 0 && row.until == extension.held.expiry_micros
                    {
                        row.until = 20;
                        true
                    } else {
                        false
                    }
                };
                match (reply_lost, hit) {
                    (true, _) => drop(extension),
                    (false, true) => extension.held_with(token(20)),
                    (false, false) => extension.lost(),
                }
            })
        };
        let settling = block_on(slots.begin_settle(key)).expect("no other worker claimed the row");
        {
            let mut row = row.lock().unwrap();
            assert_eq!(
                row.until, settling.token.expiry_micros,
                "the lease was wrongly considered lost"
            );
            row.settled += 1;
        }
        settling.done();
        heartbeat.join().unwrap();
        assert_eq!(row.lock().unwrap().settled, 1);
        // The heartbeat must not have revived the slot.
        assert!(slots.held_keys().is_empty());
    });
}

#[test]
fn loom_extension_against_settlement() {
    extension_against_settlement(false);
}

#[test]
fn loom_failed_extension_against_settlement() {
    extension_against_settlement(true);
}

#[test]
fn loom_lost_lease_is_seen_by_the_settlement_that_waits() {
    loom::model(|| {
        let slots = Arc::new(Slots::default());
        let key = slots.insert(Value::Int(1), token(10));
        let extension = slots.begin_extend(key, |held| held).unwrap();
        let settler = {
            let slots = Arc::clone(&slots);
            thread::spawn(move || block_on(slots.begin_settle(key)).is_err())
        };
        extension.lost();
        assert!(settler.join().unwrap(), "a lost lease was settled");
        assert!(slots.is_lost(key));
    });
}

#[test]
fn loom_nonblocking_settlement_is_not_undone_by_renewal() {
    loom::model(|| {
        let slots = Arc::new(Slots::default());
        let key = slots.insert(Value::Int(1), token(10));
        let heartbeat = {
            let slots = Arc::clone(&slots);
            thread::spawn(move || {
                if let Some(extension) = slots.begin_extend(key, |held| held) {
                    extension.held_with(token(20));
                }
            })
        };
        let settling = slots.begin_settle_nowait(key).unwrap();
        let used = settling.token;
        settling.done();
        heartbeat.join().unwrap();
        assert!(used == token(10) || used == token(20));
        assert!(slots.held_keys().is_empty());
    });
}

#[test]
fn loom_reused_slot_is_not_affected_by_earlier_round() {
    loom::model(|| {
        let slots = Arc::new(Slots::default());
        let key = slots.insert(Value::Int(1), token(10));
        let heartbeat = {
            let slots = Arc::clone(&slots);
            thread::spawn(move || {
                for key in slots.held_keys() {
                    if let Some(extension) = slots.begin_extend(key, |held| held) {
                        // A renewal uses the token of the row that currently occupies the slot, or
                        // does not run.
                        let old = extension.id == Value::Int(1);
                        assert_eq!(extension.held, token(if old { 10 } else { 15 }));
                        extension.lost();
                    }
                }
            })
        };
        if let Ok(settling) = slots.begin_settle_nowait(key) {
            settling.done();
            let again = slots.insert(Value::Int(2), token(15));
            assert_eq!(again, key);
        }
        heartbeat.join().unwrap();
    });
}

#[test]
fn loom_semaphore_serves_every_waiter() {
    loom::model(|| {
        let semaphore = Arc::new(Semaphore::new(1));
        let inside = Arc::new(Mutex::new(0));
        let work = |semaphore: Arc<Semaphore>, inside: Arc<Mutex<u32>>| {
            let permit = block_on(semaphore.acquire());
            *inside.lock().unwrap() += 1;
            assert_eq!(*inside.lock().unwrap(), 1);
            *inside.lock().unwrap() -= 1;
            drop(permit);
        };
        let other = {
            let semaphore = Arc::clone(&semaphore);
            let inside = Arc::clone(&inside);
            thread::spawn(move || work(semaphore, inside))
        };
        work(semaphore, inside);
        other.join().unwrap();
    });
}

#[test]
fn loom_mutex_loses_no_update() {
    loom::model(|| {
        let mutex = Arc::new(AsyncMutex::new(0));
        let other = {
            let mutex = Arc::clone(&mutex);
            thread::spawn(move || *block_on(mutex.lock()) += 1)
        };
        *block_on(mutex.lock()) += 1;
        other.join().unwrap();
        assert_eq!(*block_on(mutex.lock()), 2);
    });
}

#[test]
fn loom_keys_are_exclusive_and_released() {
    loom::model(|| {
        let table = KeyTable::new();
        let inside = Arc::new(Mutex::new(0));
        let key: std::sync::Arc<str> = "tenant-1".into();
        let work = |table: KeyTable, key: std::sync::Arc<str>, inside: Arc<Mutex<u32>>| {
            let Some(hold) = table.try_lock(&key) else {
                return false;
            };
            *inside.lock().unwrap() += 1;
            assert_eq!(
                *inside.lock().unwrap(),
                1,
                "two deliveries hold the same key"
            );
            *inside.lock().unwrap() -= 1;
            drop(hold);
            true
        };
        let other = {
            let table = table.clone();
            let key = key.clone();
            let inside = Arc::clone(&inside);
            thread::spawn(move || work(table, key, inside))
        };
        let mine = work(table.clone(), key, inside);
        let others = other.join().unwrap();
        assert!(mine || others, "one of the threads must acquire a free key");
        assert_eq!(table.held_count(), 0);
    });
}

#[test]
fn loom_try_acquire_releases_its_permit() {
    loom::model(|| {
        let semaphore = Arc::new(Semaphore::new(1));
        let other = {
            let semaphore = Arc::clone(&semaphore);
            thread::spawn(move || drop(semaphore.try_acquire()))
        };
        // A waiter gets the permit even if it races with `try_acquire`.
        drop(block_on(semaphore.acquire()));
        other.join().unwrap();
        assert!(semaphore.try_acquire().is_some());
    });
}

/// Models a cached index that is updated by attempts that may roll back. Readers only see committed
/// values, because the cache is updated under its mutex after the commit.
#[test]
fn loom_locked_cache_is_never_ahead_of_the_store() {
    loom::model(|| {
        let stored = Arc::new(Mutex::new(0));
        let cache = Arc::new(AsyncMutex::new(0));
        let writer = {
            let stored = Arc::clone(&stored);
            let cache = Arc::clone(&cache);
            thread::spawn(move || {
                let mut cached = block_on(cache.lock());
                // The first attempt rolls back and must leave no trace. The second commits.
                for commits in [false, true] {
                    let next = *cached + 1;
                    if commits {
                        *stored.lock().unwrap() = next;
                        *cached = next;
                    }
                }
            })
        };
        let observed = *block_on(cache.lock());
        assert!(
            observed <= *stored.lock().unwrap(),
            "the cache shows a value that was not stored"
        );
        writer.join().unwrap();
        assert_eq!(*block_on(cache.lock()), 1);
    });
}
