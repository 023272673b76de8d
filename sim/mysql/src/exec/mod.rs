//! Connects the SQL executor to InnoDB: the handler interface, row changes, server functions and
//! stored programs.

pub(crate) mod auto_increment;
pub(crate) mod execute;
pub(crate) mod functions;
pub mod handler;
pub(crate) mod insert;
pub mod program;
pub(crate) mod row_ref;
pub(crate) mod row_version;
pub(crate) mod traces;
pub(crate) mod update;
