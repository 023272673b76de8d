//! Verifies every cell of the isolation anomaly matrix on the server from which it was recorded.

use std::path::Path;
use std::sync::{Arc, Mutex};

use libtest_mimic::{Failed, Trial};
use rowlock_model::{Dialect, ServerVersion};
use rowlock_real::server::{Flavor, Installed};
use rowlock_real::{Journal, LiveHarness, Target};
use rowlock_testing::anomaly::{self, Anomaly, Cell};
use rowlock_testing::long;
use rowlock_testing::needs::{needs, needs_version};

/// The idle harnesses, each with the name of its server.
type HarnessPool = Arc<Mutex<Vec<(String, LiveHarness)>>>;

fn read(name: &str) -> String {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../sim/tests/anomalies");
    std::fs::read_to_string(directory.join(name)).expect("the anomaly file is readable")
}

pub(crate) fn trials(found: &[Installed]) -> Vec<Trial> {
    let anomalies = anomaly::parse(&read("anomalies.toml")).expect("anomalies");
    let anomalies: Arc<Vec<Anomaly>> = Arc::new(anomalies);
    let cells = Cell::parse(&read("matrix.tsv")).expect("a matrix");
    let harnesses = HarnessPool::default();
    let mut levels: Vec<Vec<Cell>> = Vec::new();
    for cell in cells {
        let same = |other: &Cell| {
            (&other.engine, &other.version, &other.level)
                == (&cell.engine, &cell.version, &cell.level)
        };
        match levels.iter_mut().find(|level| level.iter().all(same)) {
            Some(level) => level.push(cell),
            None => levels.push(vec![cell]),
        }
    }
    let trials = levels.into_iter().map(|cells| {
        let Cell {
            engine,
            version,
            level,
            ..
        } = cells[0].clone();
        let anomalies = Arc::clone(&anomalies);
        let harnesses = Arc::clone(&harnesses);
        let (target, name) = target(&engine, &version, &level);
        let dialect = target.dialect();
        let trial = Trial::test(
            format!("anomalies::{engine} {version}, {level}"),
            move || observe(&harnesses, &target, &name, &anomalies, &cells),
        );
        match dialect {
            Dialect::Sqlite => trial,
            Dialect::MariaDb => {
                let version = ServerVersion::from_release(dialect, &version);
                long(needs_version(
                    trial,
                    version.expect("a simulated version"),
                    found,
                ))
            }
            _ => long(needs(trial, dialect, found)),
        }
    });
    trials.collect()
}

/// Returns the release series of a version: `10.11` for `10.11.19`.
fn release(version: &str) -> &str {
    version
        .rsplit_once('.')
        .map_or(version, |(release, _)| release)
}

/// Returns the target for an isolation level, and a name for it.
fn target(engine: &str, version: &str, level: &str) -> (Target, String) {
    match engine {
        "MySQL" => (Target::MySql(Flavor::MySql, None), engine.to_owned()),
        "MariaDB" => {
            let release = release(version).to_owned();
            let name = format!("{engine} {release}");
            (Target::MySql(Flavor::MariaDb, Some(release)), name)
        }
        _ => {
            let journal = if level.starts_with("WAL") {
                Journal::Wal
            } else {
                Journal::Rollback
            };
            (Target::Sqlite(journal), format!("{engine} {journal:?}"))
        }
    }
}

fn observe(
    harnesses: &HarnessPool,
    target: &Target,
    name: &str,
    anomalies: &[Anomaly],
    cells: &[Cell],
) -> Result<(), Failed> {
    let idle = {
        let mut harnesses = harnesses.lock().expect("the mutex is not poisoned");
        let at = harnesses.iter().position(|(n, _)| n == name);
        at.map(|at| harnesses.remove(at).1)
    };
    let mut harness = match idle {
        Some(harness) => harness,
        None => LiveHarness::open(target)?,
    };
    let mut differences = Vec::new();
    for cell in cells {
        let anomaly = anomalies.iter().find(|a| a.name == cell.anomaly);
        let anomaly = anomaly.ok_or_else(|| format!("no script for {}", cell.anomaly))?;
        let mut level = cell.settings()?;
        let mut got = anomaly::run(&mut harness, anomaly, &level)?;
        if cell.difference(&got).is_some() && matches!(target, Target::Sqlite(_)) {
            level.latest_first = true;
            got = anomaly::run(&mut harness, anomaly, &level)?;
        }
        if let Some(difference) = cell.difference(&got) {
            differences.push(format!("{}: {difference}", cell.anomaly));
        }
    }
    let mut harnesses = harnesses.lock().expect("the mutex is not poisoned");
    harnesses.push((name.to_owned(), harness));
    if differences.is_empty() {
        Ok(())
    } else {
        Err(differences.join("\n").into())
    }
}
