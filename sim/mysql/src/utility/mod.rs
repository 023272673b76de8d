//! Statements other than queries and DML: transaction control, DDL, `SHOW`, and the system views.

pub(crate) mod algorithm;
pub(crate) mod alter;
pub(crate) mod control;
pub(crate) mod create;
pub(crate) mod databases;
pub(crate) mod ddl;
mod existing_rows;
pub(crate) mod information_schema;
pub mod lock_views;
pub(crate) mod prepared;
pub(crate) mod setup;
pub(crate) mod show;
pub(crate) mod stored_objects;
pub(crate) mod unmodeled;
