//! Measures the throughput of the claim strategies on a real server, as `rowlock bench claims` does.
//! The functions need a Tokio runtime. This crate has no stable API.
//!
//! It is a crate of its own so that `benches/peers` can give other libraries the same work without
//! compiling the simulators.

mod database;
mod handler;
mod work;

pub use database::BenchDatabase;
pub use handler::Handler;
pub use work::{Load, Measurement, WorkerStats, Workload, claim_all, drain, measure};

/// Returns the median, or the lower of the two middle values for an even count.
pub fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let middle = values.len().saturating_sub(1) / 2;
    values.get(middle).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::median;

    #[test]
    fn the_median_is_one_of_the_values() {
        assert_eq!(median([3.0, 1.0, 2.0].into_iter()), 2.0);
        assert_eq!(median([4.0, 1.0].into_iter()), 1.0);
        assert_eq!(median(std::iter::empty()), 0.0);
    }
}
