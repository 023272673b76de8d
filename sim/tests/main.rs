//! Integration tests of the simulated databases and the explorer.
//!
//! They form one binary, so that the engines are linked only once.

mod anomalies_innodb;
mod anomalies_sqlite;
mod binder;
mod blame;
mod clock;
mod cost;
mod dumps;
mod explore_faults;
mod explore_innodb;
mod explore_plans;
mod explore_toy;
mod findings;
mod guarantees;
mod hostile;
mod innodb;
mod innodb_experiments;
mod innodb_footprints;
mod innodb_plans;
mod inspection;
mod known_differences;
mod modes;
mod postgres_omissions;
mod postgres_plans;
mod protocol;
mod random_values;
mod reductions;
mod scenario_postgres;
mod scenario_toy;
mod schemas;
mod settings;
mod shuttle_tasks;
mod specs;

/// Scales the number of random inputs of a test by `ROWLOCK_SAMPLE_PERCENT`, if that is set.
fn sample_size(full: u32) -> u32 {
    let percent = std::env::var("ROWLOCK_SAMPLE_PERCENT").ok();
    let percent = percent.map_or(100, |text| text.parse().expect("a whole number"));
    (full * percent).div_ceil(100)
}
