//! InnoDB transactions: undo logs, savepoints, commit, rollback and purge.

pub mod end;
pub mod trx;
