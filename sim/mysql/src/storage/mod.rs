//! The InnoDB storage engine: table layouts, index records and their versions, scans and writes.

pub mod catalog;
pub mod foreign_key;
pub mod index_merge;
pub mod journal;
pub mod key;
pub mod layout;
pub(crate) mod object;
pub(crate) mod online_build;
pub mod records;
pub mod scan;
pub(crate) mod store;
pub(crate) mod time;
pub mod write;
