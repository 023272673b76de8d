//! A simulated MySQL or MariaDB server with the InnoDB storage engine.
//!
//! [`MySql`] is the server. It executes the plans of `rowlock-sql-mysql-sqlite`. This crate's
//! `README.md` describes locking, lock waits and visibility.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `database` | The interface to the explorer |
//! | [`flavor`] | Differences between the versions of MySQL and MariaDB |
//! | [`session`] | Session state, variables and the life cycle of a statement |
//! | [`optimizer`] | Access path selection, which determines the records and gaps that are locked |
//! | [`exec`] | The handler interface, row changes, server functions and stored programs |
//! | [`utility`] | Transaction control statements, DDL, `SHOW` and the system views |
//! | [`txn`] | Undo logs, savepoints, commit, rollback and purge |
//! | [`lock`] | Record and table locks: modes, kinds and conflict rules |
//! | [`storage`] | Table layouts, index records and their versions, scans and writes |
//! | [`protocol`] | What clients of the wire protocol need |
//! | `audit` | Introspection of open transactions, held resources and tables |
//! | `inspect` | Row versions, index records and locks in the form that reports show |
//! | `difference` | The known differences from the real servers that a check announces |
//! | [`errors`] | Errors with the servers' codes and messages |

mod abstraction;
mod audit;
mod database;
mod difference;
pub mod errors;
pub mod exec;
pub mod flavor;
mod inspect;
pub mod lock;
pub mod optimizer;
pub mod protocol;
mod reduce;
pub mod session;
pub mod storage;
pub mod txn;
pub mod utility;

pub use self::database::MySql;
pub use self::difference::KNOWN_DIFFERENCES;
pub use self::storage::object::{Counters, Key, Object, Server};
pub use self::storage::store::Store;
