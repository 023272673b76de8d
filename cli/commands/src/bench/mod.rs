//! Measures the throughput of the claim strategies on a real server, as `rowlock bench claims` does.
//! The functions need a Tokio runtime.

mod database;
mod work;

pub use database::BenchDatabase;
pub use work::{Load, Measurement, Workload, measure};
