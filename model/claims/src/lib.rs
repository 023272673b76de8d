// The examples of the README compile only with the feature `postgres`.
#![cfg_attr(any(not(doctest), feature = "postgres"), doc = include_str!("../README.md"))]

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
mod watch;

// The module `sync` takes its mutex from here, so that `tests/loom.rs` can substitute loom's.
use std::sync as primitives;

pub use rowlock_model::{DbError, Dialect, ErrorClass, Host, Isolation, Session, Task, Value};

/// How long the library waits for the reply to one of its own statements, before it takes the server
/// to have vanished. See [`Session::limit_next_request`].
const REPLY_LIMIT: std::time::Duration = std::time::Duration::from_secs(30);
