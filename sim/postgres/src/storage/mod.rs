//! Heap tables, indexes, tuple versions and the catalog.
//!
//! All of this state lives in one `Store`, whose access layer records undo information, footprints
//! and fingerprints.

pub(crate) mod access;
pub(crate) mod catalog;
pub(crate) mod clock;
pub(crate) mod heap;
pub(crate) mod index;
pub(crate) mod journal;
pub(crate) mod object;
mod observation;
pub(crate) mod order;
pub(crate) mod row_order;
mod speculative;
pub(crate) mod store;
pub(crate) mod temporary;
pub(crate) mod version;
pub(crate) mod write;
pub(crate) mod xmax;
