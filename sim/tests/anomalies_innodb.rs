//! Checks the isolation anomaly matrix on simulated MySQL and MariaDB. Every cell must match the
//! result observed on the real server (`anomalies/matrix.tsv`).

use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;
use rowlock_sim::harness::SimHarness;
use rowlock_testing::anomaly::{self, Cell};

/// Returns the server flavor on which a cell was observed.
fn cell_flavor(cell: &Cell) -> Option<Flavor> {
    match (&*cell.engine, &*cell.version) {
        ("MySQL", _) => Some(Flavor::MYSQL),
        ("MariaDB", version) if version.starts_with("10.11.") => Some(Flavor::MARIADB_10_11),
        ("MariaDB", version) if version.starts_with("11.8.") => Some(Flavor::MARIADB_11_8),
        _ => None,
    }
}

#[test]
fn every_isolation_level_matches_the_server() {
    let anomalies = anomaly::parse(include_str!("anomalies/anomalies.toml")).expect("anomalies");
    let cells = Cell::parse(include_str!("anomalies/matrix.tsv")).expect("a matrix");
    let mut differences = Vec::new();
    let mut count = 0;
    for cell in &cells {
        let Some(flavor) = cell_flavor(cell) else {
            continue;
        };
        count += 1;
        let anomaly = anomalies
            .iter()
            .find(|anomaly| anomaly.name == cell.anomaly)
            .expect("every cell has its script");
        let level = cell.settings().expect("a known level");
        let mut harness = SimHarness::new("simulated", move || MySql::new(flavor));
        let difference = match anomaly::run(&mut harness, anomaly, &level) {
            Ok(got) => cell.difference(&got),
            Err(error) => Some(error.to_string()),
        };
        if let Some(difference) = difference {
            let Cell {
                engine,
                version,
                level,
                anomaly,
                ..
            } = cell;
            differences.push(format!(
                "{engine} {version} {level} {anomaly}: {difference}"
            ));
        }
    }
    assert_eq!(count, 374, "17 levels of 22 anomalies");
    assert!(
        differences.is_empty(),
        "{} of {count} cells differ\n{}",
        differences.len(),
        differences.join("\n")
    );
}
