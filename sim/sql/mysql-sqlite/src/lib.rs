//! The SQL front end shared by the loosely typed databases: MySQL, MariaDB and SQLite.
//!
//! The PostgreSQL front end resolves every expression to a static type. Here much depends on values
//! at run time: MySQL converts implicitly between any two types, and SQLite stores any class of
//! value in any column. Decisions that do follow from an operator's operand types, such as the
//! comparison rule and the numeric type of arithmetic, are made during name resolution, so
//! evaluation is independent of the dialect.
//!
//! * [`mod@parse`] parses SQL text, accepting the same syntax as the real database.
//! * [`types`] and [`catalog`] represent declared types and the schema as plain data.
//! * [`expr`], [`query`] and [`plan`] represent statements after name resolution.
//! * [`eval`] evaluates expressions, and [`run`] executes statements on an engine's rows.
//! * [`program`] covers stored procedures, functions and triggers.
//! * [`storage`] defines the interface that an engine provides to the executor.

pub mod bind;
pub mod catalog;
pub mod collate;
pub mod errors;
pub mod exec;
pub mod functions;
pub mod parse;
pub mod plan;
pub mod types;
pub mod value;

pub use bind::bind;
pub use bind::{BoundScalar, bind_in_trigger, bind_scalar, referenced_tables};
pub use parse::parse;
