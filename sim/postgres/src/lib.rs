//! A deterministic simulator of PostgreSQL 15 to 18.
//!
//! [`Postgres`] is the server. It executes the plans of `rowlock-sql-postgres` on a [`Store`],
//! which manages rows, transactions and locks by the rules in this crate's `README.md`.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `database` | The interface to the explorer: requests, server events, undo and fingerprints |
//! | `session` | Session state, settings, notifications and the life cycle of a statement |
//! | `exec` | The executor: queries, data modification, DDL, triggers and routines |
//! | `optimizer` | Table statistics and alternative plans |
//! | `utility` | Statements without a query plan, such as transaction control and cursors |
//! | `txn` | Snapshots, savepoints, commit, rollback and serializable snapshot isolation |
//! | `lock` | Heavyweight locks: tags, modes, holders and wait queues |
//! | `storage` | Heap tables, indexes, tuple versions and the catalog |
//! | `audit` | Introspection of open transactions, held resources and tables |
//! | `inspect` | Row versions and locks in the form that reports show |
//! | `difference` | The known differences from the real server that a check announces |
//! | `errors` | Errors with the server's codes and messages |

// Rustdoc derives the auto traits of the server through the whole syntax tree of `sqlparser`.
#![recursion_limit = "256"]

mod audit;
mod database;
mod definitions;
mod difference;
mod errors;
mod exec;
mod inspect;
mod lock;
mod optimizer;
mod session;
mod storage;
mod txn;
mod utility;

pub use self::database::{DeadlockTimer, Postgres};
pub use self::difference::KNOWN_DIFFERENCES;
pub use self::lock::row::{Follow, LockOutcome, RowLock};
pub use self::lock::{
    AdvisoryKey, Deadlock, DeadlockCheck, HeldLock, LockMode, LockModeSet, LockQueue, LockScope,
    Tag, WaitPolicy, WaitRecord, Waiter, conflicts, mode_name,
};
pub use self::session::notify::Message;
pub use self::session::parameters::parameter_class;
pub use self::session::state::SessionState;
pub use self::storage::catalog::Catalog;
pub use self::storage::heap::{Heap, Items};
pub use self::storage::index::{Index, IndexEntry, IndexSpec, Key as IndexKeyValues};
pub use self::storage::journal::{Entry, StatementJournal, Stop, Suspended};
pub use self::storage::object::{Counters, Key, Object};
pub use self::storage::order::{compare_keys, compare_values};
pub use self::storage::store::Store;
pub use self::storage::version::{Creation, Deletion, Hold, Holder, Version, VersionId};
pub use self::storage::write::{UniqueCheck, WriteOutcome};
pub use self::storage::xmax::{LockedRow, MultiXactStatus, Xmax};
pub use self::txn::end::pid;
pub use self::txn::snapshot::Snapshot;
use self::txn::ssi::{IndexSearch, initial_bucket_count};
pub use self::txn::ssi::{PageFill, ReadLock, Ssi};
pub use self::txn::two_phase::Prepared;
pub use self::txn::xact::{Level, Owner, Xact};
pub use rowlock_sql_postgres::plan::catalog::RelationId as RelId;

/// A transaction ID, assigned at the first write of a transaction or subtransaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Xid(pub u32);
