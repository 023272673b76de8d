//! Records the state counts of the workloads in `benches/workloads`, so that a weaker reduction
//! shows up as a changed number. `UPDATE_EXPECT=1` rewrites the files.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use expect_test::expect_file;
use rowlock_engine::database::BoxedEngine;
use rowlock_model::Dialect;
use rowlock_model::plan::PlanMode;
use rowlock_model::schedule::Granularity;
use rowlock_model::verdict::Verdict;
use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;
use rowlock_postgres::Postgres;
use rowlock_scenarios::{Scenario, Source};

/// The workloads that take too long for every test run.
const LARGE: [&str; 3] = [
    "lease-mysql-3-3-1-1",
    "lease-mysql-3-3-1-2",
    "lease-postgres-4-4-1-2",
];

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../benches/workloads")
}

/// Returns the number of states of each selected workload with atomic statements, one per line.
fn state_counts(is_large: bool) -> String {
    let files = std::fs::read_dir(directory()).unwrap();
    let mut paths: Vec<PathBuf> = files.map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|ending| ending == "toml"));
    paths.sort();
    let mut counts = String::new();
    for path in paths {
        let name = path.file_stem().unwrap().to_str().unwrap();
        if LARGE.contains(&name) != is_large {
            continue;
        }
        let source = Source::new(name, std::fs::read_to_string(&path).unwrap());
        let case = &Scenario::parse(source).unwrap().cases[0];
        let server: BoxedEngine = match case.database {
            Dialect::Postgres => Box::new(Postgres::default()),
            _ => Box::new(MySql::new(Flavor::MYSQL)),
        };
        let explorer = rowlock_sim::scenario::explorer(case, server, &|_| None).unwrap();
        let explorer = explorer.granularity(Granularity::Statement);
        let found = explorer.plans(PlanMode::Default).run().unwrap();
        assert_eq!(found.verdict, Verdict::Holds, "{name}");
        writeln!(counts, "{name} {}", found.counts.states).unwrap();
    }
    counts
}

#[test]
#[ignore = "long"]
fn state_counts_are_unchanged() {
    expect_file![directory().join("states.txt")].assert_eq(&state_counts(false));
}

#[test]
#[ignore = "run by .ci/deep"]
fn state_counts_of_large_workloads_are_unchanged() {
    expect_file![directory().join("states-large.txt")].assert_eq(&state_counts(true));
}
