//! Utility statements: transaction control, cursors, roles, and other commands that have no query
//! plan.

pub(crate) mod alter_index;
pub(crate) mod control;
mod copy;
pub(crate) mod cursor;
pub(crate) mod explain;
pub(crate) mod lock_table;
pub(crate) mod role;
pub(crate) mod sequence;
mod table_list;
