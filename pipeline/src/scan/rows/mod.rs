//! The contents of a database: how a scan reads and compares them, and which tables a statement
//! uses.

pub(super) mod changes;
pub(super) mod dump;
pub(super) mod generated;
pub(super) mod shape;
pub(super) mod state;
pub(super) mod tables;
