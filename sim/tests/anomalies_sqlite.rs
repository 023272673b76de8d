//! Checks the SQLite columns of the isolation anomaly matrix on the simulator. Every cell must
//! match the result observed on real SQLite, which the live tests verify against the same table.

use std::path::Path;

use rowlock_sim::harness::SimHarness;
use rowlock_sqlite::Sqlite;
use rowlock_testing::anomaly::{self, Cell};

fn read(name: &str) -> String {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/anomalies");
    std::fs::read_to_string(directory.join(name)).expect("the anomaly file is readable")
}

#[test]
fn matrix_cells_match_the_recorded_results() {
    let anomalies = anomaly::parse(&read("anomalies.toml")).expect("anomalies");
    let cells = Cell::parse(&read("matrix.tsv")).expect("a matrix");
    let mut compared = 0;
    let mut differences = Vec::new();
    for cell in cells.iter().filter(|cell| cell.engine == "SQLite") {
        let wal = cell.level.starts_with("WAL");
        let mut harness = SimHarness::new("simulated SQLite", move || {
            if wal {
                Sqlite::default().with_wal()
            } else {
                Sqlite::default()
            }
        });
        let script = anomalies.iter().find(|a| a.name == cell.anomaly);
        let script = script.expect("a script for the cell");
        let mut level = cell.settings().expect("the isolation level is valid");
        let mut got = anomaly::run(&mut harness, script, &level).expect("the script runs");
        if cell.difference(&got).is_some() {
            // The order in which several waiters resume is nondeterministic.
            level.latest_first = true;
            got = anomaly::run(&mut harness, script, &level).expect("the script runs");
        }
        compared += 1;
        if let Some(difference) = cell.difference(&got) {
            differences.push(format!("{}, {}: {difference}", cell.level, cell.anomaly));
        }
    }
    assert_eq!(compared, 88);
    assert!(
        differences.is_empty(),
        "{} of {compared} differ\n{}",
        differences.len(),
        differences.join("\n")
    );
}
