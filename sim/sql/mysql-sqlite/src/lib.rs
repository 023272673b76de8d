//! The SQL front of the loosely typed products: MySQL, MariaDB and SQLite.
//!
//! PostgreSQL resolves every expression to static types ([`crate::plan`]). Here values decide much at
//! run time: MySQL converts whatever meets whatever, SQLite stores any class of value anywhere.
//! What the types of the two sides of an operator do decide (how they are compared, in which numbers
//! is computed) is settled when names are resolved, so that evaluation knows no products.
//!
//! * [`mod@parse`] reads a text; what it takes is what the product takes.
//! * [`types`], [`catalog`]: declared types and the schema as plain data.
//! * [`expr`], [`query`], [`plan`]: statements whose names are resolved.
//! * [`eval`] evaluates expressions, [`run`] runs statements over an engine's rows.
//! * [`program`]: procedures, functions and triggers.
//! * [`storage`]: what an engine offers to the executor.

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
