//! Runs PostgreSQL's isolation test suite on the simulator. Every permutation listed in `tiers.txt`
//! must either produce the expected output byte for byte or be rejected as unsupported. Wrong
//! output is always a failure.
//!
//! `./test` fetches the suite into the target directory with `isolation_suite/fetch.sh`. Without it,
//! the tests are listed as ignored; with `ROWLOCK_REQUIRE_LIVE=1` they fail. The specs that must
//! match are listed in `equal.txt`, so that regressions are detected.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;

use libtest_mimic::{Arguments, Failed, Trial};
use rowlock_model::PostgresVersion;
use rowlock_scenarios::Source;
use rowlock_scenarios::spec::{self, Expected, PermutationStatus, Spec};
use rowlock_sim::spec_harness::SimSpecHarness;
use rowlock_testing::{is_live_required, long_if};

const TIERS: &str = include_str!("isolation_suite/tiers.txt");

/// The specs that must match completely. Any other spec may be rejected as unsupported.
const EQUAL: &str = include_str!("isolation_suite/equal.txt");

/// The spec that uses a million rows.
const LARGE_SPEC: &str = "multiple-row-versions";

/// The directory into which `./test` fetches the suite.
const SUITE: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/isolation-suite");

const MISSING: &str = "the suite is missing: ./test fetches it";

fn main() -> ExitCode {
    let suite = Path::new(SUITE);
    let is_fetched = suite.join("specs").is_dir();
    let mut trials = Vec::new();
    for (name, permutations) in listed_permutations() {
        let is_long = name == LARGE_SPEC;
        let mut trial = Trial::test(format!("isolation::{name}"), move || {
            if !is_fetched {
                return Err(MISSING.into());
            }
            run_spec(suite, &name, &permutations)
        });
        if !is_fetched && !is_live_required() {
            trial = trial.with_kind(MISSING).with_ignored_flag(true);
        }
        trials.push(long_if(is_long, trial));
    }
    libtest_mimic::run(&Arguments::from_args(), trials).exit_code()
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
