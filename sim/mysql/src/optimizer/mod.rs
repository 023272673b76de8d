//! Chooses the access path for each table. In InnoDB the access path determines which records and
//! gaps a statement locks.

mod access_path;
pub(crate) mod alternatives;
pub(crate) mod cost;
mod difference;
mod forcing;
pub(crate) mod impossible_where;
pub mod index_merge;
mod join_order;
mod ordering;
pub mod range;
pub(crate) mod registry;
pub(crate) mod sargable;
pub(crate) mod switch;
