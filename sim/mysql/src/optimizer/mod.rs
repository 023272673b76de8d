//! Chooses the access path for each table. In InnoDB the access path determines which records and
//! gaps a statement locks.

pub mod access_path;
pub(crate) mod cost;
pub(crate) mod impossible_where;
pub mod index_merge;
pub mod range;
pub(crate) mod sargable;
