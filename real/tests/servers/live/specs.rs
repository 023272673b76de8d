//! Runs the simulator's own isolation specs on a live server to confirm their expected output.

use std::path::Path;

use rowlock_real::{LiveSpecHarness, Sandbox, Target};
use rowlock_scenarios::Source;
use rowlock_scenarios::spec::{self, Expected, PermutationStatus, Spec};

use super::{Test, TestResult};

pub(super) const TESTS: &[Test] = &[("own_specs", own_specs)];

fn own_specs() -> TestResult {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../sim/tests/specs/views");
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.extension().is_some_and(|e| e == "spec") {
            // A backend reports the wait event `ClientRead` only after it has sent its reply. On a
            // busy machine, the next step can read `pg_stat_activity` in between.
            (1..5).fold(compare(&path), |last, _| last.or_else(|_| compare(&path)))?;
        }
    }
    Ok(())
}

fn compare(path: &Path) -> TestResult {
    let text = std::fs::read_to_string(path)?;
    let spec = Spec::parse(&Source::new(path.display().to_string(), text))?;
    let expected = Expected {
        outputs: vec![std::fs::read_to_string(path.with_extension("out"))?],
    };
    let name = path.file_stem().unwrap_or_default().to_string_lossy();
    let mut runs = Vec::new();
    let mut harness =
        LiveSpecHarness::open(&Target::PostgresVersion("15".to_owned()), None, Sandbox::On)?;
    spec::run(&spec, &name, &mut harness, |_| true, |run| runs.push(run))?;
    let outputs: Vec<(usize, &str)> = runs.iter().map(|r| (r.number, r.output.as_str())).collect();
    let differences = expected.compare(&spec.header(), &outputs);
    for (run, difference) in runs.iter().zip(&differences) {
        if run.status != PermutationStatus::Complete || difference.is_some() {
            let text = format!("{name}, permutation {}: {difference:#?}", run.number);
            return Err(text.into());
        }
    }
    Ok(())
}
