//! Loom tests of the cache and the in-process mutex.
//!
//! Loom sees only the operations on its own mutex, so this file compiles the cache and the locks of
//! `rowlock-claims` a second time, with `loom::sync` in place of `std::sync`.

#![expect(
    dead_code,
    unreachable_pub,
    reason = "the tests use only a part of the modules that they include"
)]

#[path = "../src/cache.rs"]
mod cache;
#[path = "../../claims/src/sync.rs"]
mod sync;

use std::collections::BTreeSet;

use loom::future::block_on;
use loom::sync as primitives;
use loom::sync::{Arc, Mutex};
use loom::thread;

use crate::cache::RangeCache;
use crate::sync::Mutex as AsyncMutex;

const KEY: (i64, i64) = (1, 1);

/// A reader fills the cache while a writer commits and then publishes. In every interleaving, the
/// cache ends up consistent with the store.
#[test]
fn loom_a_published_height_is_not_lost_to_a_reader() {
    loom::model(|| {
        let cache = Arc::new(RangeCache::new());
        let stored = Arc::new(Mutex::new(BTreeSet::new()));
        let reader = {
            let cache = Arc::clone(&cache);
            let stored = Arc::clone(&stored);
            thread::spawn(move || {
                let loading = cache.begin_load();
                let read = stored.lock().unwrap().clone();
                cache.finish_load(loading, KEY, read);
            })
        };
        stored.lock().unwrap().insert(7);
        cache.publish(KEY, 7);
        reader.join().unwrap();
        if let Some(cached) = cache.get(KEY) {
            assert_eq!(cached, *stored.lock().unwrap());
        }
    });
}

/// If an entry is evicted while a reader fills the cache, a value whose transaction was rolled back
/// does not reappear in it.
#[test]
fn loom_an_evicted_height_does_not_come_back() {
    loom::model(|| {
        let cache = Arc::new(RangeCache::new());
        cache.finish_load(cache.begin_load(), KEY, BTreeSet::new());
        let acker = {
            let cache = Arc::clone(&cache);
            thread::spawn(move || {
                // Simulate an attempt that rolls back.
                cache.add(KEY, 7);
                cache.evict(KEY);
            })
        };
        let loading = cache.begin_load();
        cache.finish_load(loading, KEY, BTreeSet::new());
        acker.join().unwrap();
        assert!(cache.get(KEY).unwrap_or_default().is_empty());
    });
}

/// The graph's mutex makes each thread's check and update atomic with respect to the other thread.
#[test]
fn loom_the_cache_mutex_keeps_checks_and_changes_together() {
    loom::model(|| {
        let mutex = Arc::new(AsyncMutex::new(()));
        // The number of edges, and whether their node exists.
        let world = Arc::new(Mutex::new((0, true)));
        let adder = {
            let mutex = Arc::clone(&mutex);
            let world = Arc::clone(&world);
            thread::spawn(move || {
                block_on(async {
                    let _held = mutex.lock().await;
                    let has_node = world.lock().unwrap().1;
                    if has_node {
                        world.lock().unwrap().0 += 1;
                    }
                });
            })
        };
        block_on(async {
            let _held = mutex.lock().await;
            let edges = world.lock().unwrap().0;
            if edges == 0 {
                world.lock().unwrap().1 = false;
            }
        });
        adder.join().unwrap();
        let (edges, has_node) = *world.lock().unwrap();
        assert!(edges == 0 || has_node, "an edge refers to a pruned node");
    });
}
