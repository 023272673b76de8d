//! Measures the throughput of the claim strategies on a real server, as `rowlock bench claims` does.
//! The functions need a Tokio runtime. This crate has no stable API.
//!
//! It is a crate of its own so that `benches/peers` can give other libraries the same work without
//! compiling the simulators.

mod database;
mod handler;
mod overhead;
mod plot;
mod run;
mod statistics;
mod work;

pub use database::BenchDatabase;
pub use handler::Handler;
pub use overhead::{Overhead, Recording};
pub use plot::{Chart, svg};
pub use rowlock_real::{Target, is_optimized};
pub use run::{Latency, Run, WholeRounds};
pub use statistics::Estimate;
pub use work::{BuiltIn, Library, Load, claim_jobs, strategies};
