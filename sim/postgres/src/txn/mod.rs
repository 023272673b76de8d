//! Transactions: savepoints, snapshots, commit and rollback, two-phase commit, and serializable
//! snapshot isolation (SSI).

pub(crate) mod end;
pub(crate) mod snapshot;
pub(crate) mod ssi;
pub(crate) mod two_phase;
pub(crate) mod xact;
