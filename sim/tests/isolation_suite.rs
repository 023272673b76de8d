//! Runs PostgreSQL's isolation test suite on the simulator. Every permutation listed in `tiers.txt`
//! must either produce the expected output byte for byte or be rejected as unsupported. Wrong
//! output is always a failure.
//!
//! The suite is fetched when the test runs (`isolation_suite/fetch.sh`) and cached in the target
//! directory. If that fails, the tests are listed as ignored; with `ROWLOCK_REQUIRE_LIVE=1` they
//! fail. The specs that must match are listed below, so that regressions are detected.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use libtest_mimic::{Arguments, Failed, Trial};
use rowlock_model::PostgresVersion;
use rowlock_scenarios::Source;
use rowlock_scenarios::spec::{self, Expected, PermutationStatus, Spec};
use rowlock_sim::spec_harness::SimSpecHarness;

const TIERS: &str = include_str!("isolation_suite/tiers.txt");

/// The specs that must match completely. Any other spec may be rejected as unsupported.
const EQUAL: &str = include_str!("isolation_suite/equal.txt");

/// Specs that use a million rows and are too slow without optimization.
const SLOW: &[&str] = &["multiple-row-versions"];

fn main() -> ExitCode {
    let arguments = Arguments::from_args();
    let suite = if arguments.list {
        Err("not needed".to_owned())
    } else {
        fetch_suite()
    };
    let required = std::env::var_os("ROWLOCK_REQUIRE_LIVE").is_some_and(|v| v != "0");
    let is_full_run = rowlock_testing::is_full_run();
    let mut trials = Vec::new();
    for (name, permutations) in listed_permutations() {
        let suite = suite.clone();
        let ignored =
            (suite.is_err() && !required) || (!is_full_run && SLOW.contains(&name.as_str()));
        let title = format!("isolation::{name}");
        let trial = Trial::test(title, move || run_spec(&suite?, &name, &permutations));
        trials.push(trial.with_ignored_flag(ignored));
    }
    libtest_mimic::run(&arguments, trials).exit_code()
}

/// Returns the listed permutations of each spec.
fn listed_permutations() -> BTreeMap<String, Vec<usize>> {
    let mut listed: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for line in TIERS.lines().filter(|line| !line.starts_with('#')) {
        let mut words = line.split(' ').skip(1);
        let name = words.next().expect("a line names a spec");
        let permutations = listed.entry(name.to_owned()).or_default();
        for range in words.next().expect("a line has numbers").split(',') {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let number = |text: &str| text.parse::<usize>().expect("a number");
            permutations.extend(number(first)..=number(last));
        }
    }
    listed
}

/// Returns the directory of the suite, fetching it if necessary.
fn fetch_suite() -> Result<PathBuf, String> {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).join("isolation-suite");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/isolation_suite/fetch.sh");
    let output = Command::new(&script).arg(&target).output();
    let output = output.map_err(|error| format!("{}: {error}", script.display()))?;
    if output.status.success() {
        Ok(target)
    } else {
        Err(format!(
            "PostgreSQL's isolation suite cannot be fetched: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        ))
    }
}

fn run_spec(suite: &Path, name: &str, permutations: &[usize]) -> Result<(), Failed> {
    let path = suite.join(format!("specs/{name}.spec"));
    let spec = Spec::parse(&Source::new(
        path.display().to_string(),
        std::fs::read_to_string(&path)?,
    ))?;
    let files = std::iter::once(format!("{name}.out"))
        .chain((0..10).map(|n| format!("{name}_{n}.out")))
        .filter_map(|file| std::fs::read_to_string(suite.join("expected").join(file)).ok());
    let expected = Expected {
        outputs: files.collect(),
    };
    let mut runs = Vec::new();
    let is_selected = |number: usize| permutations.contains(&number);
    spec::run(
        &spec,
        name,
        &mut SimSpecHarness::new(PostgresVersion::V15, None),
        is_selected,
        |run| {
            runs.push(run);
        },
    )?;
    let outputs: Vec<(usize, &str)> = runs.iter().map(|r| (r.number, r.output.as_str())).collect();
    let differences = expected.compare(&spec.header(), &outputs);
    let must_be_equal = EQUAL.lines().any(|line| line == name);
    for (run, difference) in runs.iter().zip(&differences) {
        match (&run.status, difference) {
            (PermutationStatus::Complete, None) => {}
            (PermutationStatus::Unsupported(_), _) if !must_be_equal => {}
            (ending, difference) => {
                return Err(
                    format!("permutation {}: {ending:?}, {difference:#?}", run.number).into(),
                );
            }
        }
    }
    if runs.len() == permutations.len() {
        Ok(())
    } else {
        Err("not every permutation was run".into())
    }
}
