//! Version stamps for data derived from a state, such as plans derived from a schema.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Returns a stamp that has never been used. A per-server counter would not work: after an undo it
/// would repeat values, giving the same stamp to different versions on different paths. Stamps are
/// only compared for equality, so all servers in the process can share one counter.
pub fn fresh() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Relaxed)
}
