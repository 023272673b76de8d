//! A simulated MySQL or MariaDB server with the InnoDB storage engine.
//!
//! The `README.md` of this crate describes locking, lock waits and visibility. The main modules
//! are:
//!
//! | Topic | Module |
//! | --- | --- |
//! | Differences between MySQL 9.7, MariaDB 10.11 and 11.8 | [`flavour`] |
//! | Table storage and row version visibility | [`shape`], [`records`], [`key`] |
//! | Lock modes, conflicts, grant order and deadlock victims | [`lock`] |
//! | Locks taken by scans | [`scan`] |
//! | Locks taken by writes, and duplicate key checks | [`write`](mod@write), [`foreign_key`] |
//! | Commit and rollback of transactions and statements | [`end`] |
//! | Access path selection | [`access`] |
//! | Resuming a statement after a lock wait | [`run`], [`handler`] |
//! | Stored procedures, functions and triggers | [`program`] |

mod audit;
mod database;
pub mod errors;
pub mod exec;
pub mod flavor;
pub mod lock;
pub mod optimizer;
pub mod session;
pub mod storage;
pub mod txn;
pub mod utility;

pub use self::database::MySql;
pub use self::storage::object::{Counters, Key, Object, Server};
pub use self::storage::store::Store;
