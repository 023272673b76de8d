//! Production code for job queues, advisory-lock guards and transaction retries.
//!
//! The library is written against the [`Session`] and
//! [`Host`] traits and performs no I/O of its own, so the code that a service
//! runs is the code that Rowlock checks.
//!
//! * [`claim`] dequeues and acknowledges jobs with row locks, leases or advisory locks.
//! * [`guard`] runs a series of writes under an advisory-lock mutex.
//! * [`query`] binds arguments and reads rows as Rust types.
//! * [`transaction`] has a guard that rolls back when it is dropped.
//! * `sqlx` runs all of this on a sqlx pool. It needs the feature `postgres`, `mysql` or `sqlite`.
//! * [`retry`] retries a transaction after a serialization failure or deadlock.
//! * [`sync`] has the synchronization primitives that tasks of one process share.
//!
//! The feature `mutations` is for testing the model checker: it lets a caller inject known bugs.

#[macro_use]
mod mutated;

pub mod claim;
#[cfg(test)]
pub(crate) mod fake;
pub mod guard;
pub mod query;
pub mod retry;
#[cfg(any(feature = "postgres", feature = "mysql", feature = "sqlite"))]
pub mod sqlx;
pub mod sync;
pub mod transaction;

// The module `sync` takes its mutex from here, so that `tests/loom.rs` can substitute loom's.
use std::sync as primitives;

pub use rowlock_model::{DbError, Dialect, ErrorClass, Host, Isolation, Session, Task, Value};
