//! Client sessions: their state, settings and notifications, and the life cycle of a statement.

mod describe;
mod extended;
pub(crate) mod notify;
pub(crate) mod parameters;
pub(crate) mod prepared;
pub(crate) mod report;
pub(crate) mod result_interner;
pub(crate) mod settings;
pub(crate) mod state;
pub(crate) mod statement;
pub(crate) mod version;
