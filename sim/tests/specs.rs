//! Runs the project's own isolation specs in `tests/specs`. The simulator's output must match that
//! of a live PostgreSQL (`NAME.out` next to each spec) byte for byte. The live tests rerun them on
//! a server.

use std::path::Path;

use rowlock_model::PostgresVersion;
use rowlock_scenarios::Source;
use rowlock_scenarios::spec::{self, Expected, PermutationStatus, Spec};
use rowlock_sim::spec_harness::SimSpecHarness;

fn run_directory(directory: &str) {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/specs")
        .join(directory);
    let mut specs = 0;
    let mut failed = Vec::new();
    for entry in std::fs::read_dir(directory).expect("the spec directory is readable") {
        let path = entry.expect("the directory entry is readable").path();
        if path.extension().is_some_and(|e| e == "spec") {
            specs += 1;
            failed.extend(run_file(&path));
        }
    }
    assert!(specs > 0, "there are no specs");
    assert!(failed.is_empty(), "\n{}", failed.join("\n"));
}

/// Runs a spec file and describes each permutation whose output differs.
fn run_file(path: &Path) -> Vec<String> {
    let read = |path: &Path| {
        std::fs::read_to_string(path).expect("the spec and its expected output are readable")
    };
    let text = read(path);
    let spec = Spec::parse(&Source::new(path.display().to_string(), text)).expect("a spec");
    let expected = Expected {
        outputs: vec![read(&path.with_extension("out"))],
    };
    let name = path.file_stem().unwrap_or_default().to_string_lossy();
    let mut runs = Vec::new();
    let mut harness = SimSpecHarness::new(PostgresVersion::V15, None);
    spec::run(&spec, &name, &mut harness, |_| true, |run| runs.push(run)).expect("the spec runs");
    let outputs: Vec<(usize, &str)> = runs.iter().map(|r| (r.number, r.output.as_str())).collect();
    let differences = expected.compare(&spec.header(), &outputs);
    let results = runs.iter().zip(&differences);
    results
        .filter(|(run, difference)| {
            run.status != PermutationStatus::Complete || difference.is_some()
        })
        .map(|(run, difference)| {
            let number = run.number;
            format!(
                "{name}, permutation {number}: {:?}, {difference:#?}",
                run.status
            )
        })
        .collect()
}

#[test]
fn views() {
    run_directory("views");
}
