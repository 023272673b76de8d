//! Runs scenarios, schedules and isolation specs on the simulated databases.
//!
//! This crate connects the file formats of `rowlock-scenarios` to the explorer and to the simulated
//! servers, each of which is a crate in a neighboring directory. Like those crates, it is
//! deterministic and single-threaded.
//!
//! * [`scenario`] builds an explorer from one case of a scenario file.
//! * `actor` implements the scenario processes that are written in Rust (feature `actors`).
//! * [`harness`] replays a given schedule.
//! * `spec_harness` runs PostgreSQL's isolation specs (feature `postgres`).

#[cfg(feature = "actors")]
pub mod actor;
pub mod harness;
pub mod scenario;
#[cfg(feature = "postgres")]
pub mod spec_harness;
