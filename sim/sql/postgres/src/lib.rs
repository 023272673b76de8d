//! The SQL front end of the simulated PostgreSQL.
//!
//! A statement passes through three modules:
//!
//! 1. [`parse`] turns text into a syntax tree, using `sqlparser` for most of the grammar.
//! 2. `bind` resolves names and types against the catalog, like PostgreSQL's parse analysis.
//! 3. [`plan`] defines the resulting typed plans, evaluates expressions and estimates costs.
//!
//! This crate has no access to rows or locks. The executor is in `rowlock-postgres`.

mod bind;
pub mod nesting;
pub mod parse;
pub mod plan;
