//! InnoDB transactions: undo logs, savepoints, commit, rollback and purge.

pub mod end;
pub(crate) mod purge_timing;
pub mod trx;
