//! Client sessions: their state and variables, and the life cycle of a statement.

pub(crate) mod fk_prelocking;
pub(crate) mod open_tables;
pub mod state;
pub(crate) mod statement;
pub(crate) mod variables;
