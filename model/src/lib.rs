//! The vocabulary of Rowlock and the code under test.
//!
//! Everything here is free of I/O, clocks and async runtimes: the same types and the same claim
//! and guard code are used by the simulator (`rowlock-sim`) and by live servers (`rowlock-real`).
//!
//! * [`Session`] and [`Host`] are *the seam*: one open connection, and the process around it.
//! * [`Value`], [`Reply`] and [`DbError`] are what goes through it.
//! * [`claim`], [`guard`], [`retry`] and [`paths`] are code that services run and the explorer checks.
//! * [`schedule`] names every choice that an explorer can make, [`verdict`] what it concludes.

pub mod dialect;
pub mod error;
pub mod guarantee;
pub mod invariants;
pub mod outcome;
pub mod schedule;
pub mod server_id;
pub mod session;
pub mod value;
pub mod verdict;

pub use dialect::{Dialect, Isolation};
pub use error::{DbError, ErrorClass};
pub use guarantee::Guarantee;
pub use outcome::Outcome;
pub use session::{
    BatchResult, Column, Elapsed, Host, Notice, QueryResult, Row, Session, Task, TransactionStatus,
};
pub use value::Value;
