//! Simulated InnoDB: MySQL and MariaDB.
//!
//! See the `README.md` of this crate for how it locks, waits and sees. In short:
//!
//! | question | file |
//! | --- | --- |
//! | What differs between MySQL 9.7, MariaDB 10.11 and 11.8? | [`flavour`] |
//! | How is a table stored? Who sees which version? | [`shape`], [`records`], [`key`] |
//! | What can be locked, what conflicts, who is next, who dies? | [`lock`] |
//! | What does a scan lock? | [`scan`] |
//! | What does a write lock, and how are duplicates found? | [`write`](mod@write), [`foreign_key`] |
//! | What does the end of a transaction or statement undo? | [`end`] |
//! | Through which index is a table read? | [`access`] |
//! | How does a statement go on after a wait? | [`run`], [`handler`] |
//! | Procedures, functions, triggers? | [`program`] |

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
