//! Runs the simulator's own isolation specs on a live server to confirm their expected output.

use std::collections::BTreeMap;
use std::path::Path;

use libtest_mimic::Trial;
use rowlock_model::{PostgresVersion, ServerVersion};
use rowlock_real::server::Installed;
use rowlock_real::{LiveSpecHarness, Sandbox};
use rowlock_scenarios::Source;
use rowlock_scenarios::spec::{self, Expected, PermutationStatus, Spec};
use rowlock_testing::needs::needs_version;

use super::{RECORDED_POSTGRES, TestResult};

/// The number of times that a permutation may run until it gives the expected output.
///
/// A backend reports the wait event `ClientRead` only after it has sent its reply, and the next step
/// can read `pg_stat_activity` in between. On a busy machine, that happens in about one run of three.
const ATTEMPTS: usize = 30;

pub(super) fn trials(found: &[Installed]) -> Vec<Trial> {
    let trial = |name: &'static str, version: ServerVersion| {
        let title = format!("live::postgres::own_spec_{name}_{}", version.number());
        let trial = Trial::test(title, move || compare(name, version));
        needs_version(trial, version, found)
    };
    vec![
        trial("activity", ServerVersion::Postgres(PostgresVersion::V18)),
        trial("activity", RECORDED_POSTGRES),
        // PostgreSQL 18 lists locks in another order, and has other names for the modes of row locks.
        trial("locks", RECORDED_POSTGRES),
        trial("row_locks", RECORDED_POSTGRES),
    ]
}

fn compare(name: &str, version: ServerVersion) -> TestResult {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../sim/tests/specs/views");
    let path = directory.join(format!("{name}.spec"));
    let text = std::fs::read_to_string(&path)?;
    let spec = Spec::parse(&Source::new(path.display().to_string(), text))?;
    let expected = Expected {
        outputs: vec![std::fs::read_to_string(path.with_extension("out"))?],
    };
    let mut harness = LiveSpecHarness::open(&version.into(), None, Sandbox::On)?;
    let mut failures = BTreeMap::new();
    for attempt in 0..ATTEMPTS {
        let mut runs = Vec::new();
        let is_selected = |number: usize| attempt == 0 || failures.contains_key(&number);
        spec::run(&spec, name, &mut harness, is_selected, |run| runs.push(run))?;
        let outputs: Vec<(usize, &str)> =
            runs.iter().map(|r| (r.number, r.output.as_str())).collect();
        let differences = expected.compare(&spec.header(), &outputs);
        failures.clear();
        for (run, difference) in runs.iter().zip(differences) {
            if run.status != PermutationStatus::Complete || difference.is_some() {
                failures.insert(run.number, difference);
            }
        }
        if failures.is_empty() {
            return Ok(());
        }
    }
    Err(format!("these permutations differ: {failures:#?}").into())
}
