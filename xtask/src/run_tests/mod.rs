//! Runs the tests of one test binary with a time limit for each, and shows their progress. `./test`
//! makes this Cargo's runner, so that Cargo supplies the directory and the environment of the tests.
//!
//! The standard harness has no time limit, and when it runs tests on several threads, it prints a
//! name only after the test has ended. On one thread it prints the name first. The tests are
//! therefore divided among several single-threaded processes, the *shards*, and the output of a shard
//! tells which test it is running. If that test exceeds its limit or crashes, it is reported by name,
//! and a new process runs the rest of the shard.
//!
//! `cargo nextest` would do the same with one process for each test. But the tests on real servers
//! share a server within a process, and nextest would have to be compiled on a new machine.

mod shard;
mod transcript;

use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use shard::Shard;
use transcript::Outcome;

/// The reason with which a test is ignored if only `./test --all` runs it.
const LONG: &str = "long";

/// The time between two looks at the output of the shards.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(20);

/// A test binary, with the standard harness or with `libtest-mimic`.
struct Binary {
    path: PathBuf,
    /// The name of Cargo's target, such as `rowlock_model` or `live`.
    target: String,
    /// The names of all its tests, as `--list` prints them.
    tests: Vec<String>,
}

impl Binary {
    fn list(path: &Path) -> Result<Binary, Box<dyn Error>> {
        let mut command = Command::new(path);
        command.arg("--list").stderr(Stdio::inherit());
        let output = command.output()?;
        if !output.status.success() {
            return Err(format!("{} cannot list its tests", path.display()).into());
        }
        let listing = String::from_utf8(output.stdout)?;
        let tests = listing.lines().filter_map(|l| l.strip_suffix(": test"));
        // Cargo appends a hyphen and a hash to the name of the target.
        let file = path.file_name().unwrap_or_default().to_string_lossy();
        let target = file.rsplit_once('-').map_or(&*file, |(name, _)| name);
        Ok(Binary {
            path: path.to_owned(),
            target: target.to_owned(),
            tests: tests.map(str::to_owned).collect(),
        })
    }

    /// Returns the command that runs exactly the tests `selected`, one after another.
    fn command(&self, selected: &[String], includes_ignored: bool) -> Command {
        let mut command = Command::new(&self.path);
        command.args(["--test-threads=1", "--color=never", "--exact"]);
        command.args(includes_ignored.then_some("--include-ignored"));
        // `libtest-mimic` accepts only one name to run, but any number of names to skip.
        let others = self.tests.iter().filter(|test| !selected.contains(test));
        command.args(others.map(|test| format!("--skip={test}")));
        command
    }
}

/// The settings of a run, which `./test` passes in the environment.
struct Settings {
    /// The number of shards: `ROWLOCK_TEST_JOBS`.
    jobs: usize,
    /// The time limit of each test: `ROWLOCK_TEST_TIMEOUT`, in seconds.
    time_limit: Duration,
    /// Whether the long tests run: `ROWLOCK_FULL_TESTS`.
    runs_long_tests: bool,
}

impl Settings {
    fn from_environment() -> Result<Settings, String> {
        let positive = |name: &str| {
            let number = std::env::var(name).ok().and_then(|text| text.parse().ok());
            let number = number.filter(|number: &u32| *number > 0);
            number.ok_or_else(|| format!("{name} must be a positive whole number"))
        };
        Ok(Settings {
            jobs: positive("ROWLOCK_TEST_JOBS")? as usize,
            time_limit: Duration::from_secs(positive("ROWLOCK_TEST_TIMEOUT")?.into()),
            runs_long_tests: std::env::var_os("ROWLOCK_FULL_TESTS").is_some_and(|v| v != "0"),
        })
    }
}

/// The outcome of each test, by its name.
type Outcomes = BTreeMap<String, Outcome>;

/// Runs the tests of the binary at `path` and prints their totals. Returns whether none has failed.
pub(crate) fn run(path: &Path) -> Result<bool, Box<dyn Error>> {
    let settings = Settings::from_environment()?;
    let binary = Binary::list(path)?;
    let mut outcomes = run_shards(&binary, &binary.tests, false, &settings)?;
    if settings.runs_long_tests {
        // The standard harness reveals why a test is ignored only when it skips that test.
        let long = long_tests(&outcomes);
        outcomes.extend(run_shards(&binary, &long, true, &settings)?);
    }
    if !outcomes.is_empty() {
        println!("{}: {}", binary.target, totals(&outcomes));
    }
    Ok(!outcomes.values().any(|outcome| *outcome == Outcome::Failed))
}

fn run_shards(
    binary: &Binary,
    tests: &[String],
    includes_ignored: bool,
    settings: &Settings,
) -> Result<Outcomes, Box<dyn Error>> {
    let start_shard = |tests: Vec<String>| {
        let command = binary.command(&tests, includes_ignored);
        Shard::start(command, tests, Instant::now())
    };
    let shards = deal(tests, settings.jobs).into_iter().map(start_shard);
    let mut shards = shards.collect::<Result<Vec<_>, _>>()?;
    let mut outcomes = Outcomes::new();
    let mut last_progress = Instant::now();
    while !shards.is_empty() {
        std::thread::sleep(POLL_INTERVAL);
        let now = Instant::now();
        for mut shard in std::mem::take(&mut shards) {
            let Some(report) = shard.poll(now, settings.time_limit)? else {
                shards.push(shard);
                continue;
            };
            print!("{}", report.failures);
            outcomes.extend(report.outcomes);
            if !report.remaining.is_empty() {
                shards.push(start_shard(report.remaining)?);
            }
        }
        if now - last_progress >= PROGRESS_INTERVAL && !shards.is_empty() {
            last_progress = now;
            let done = outcomes.len() + shards.iter().map(Shard::ended_count).sum::<usize>();
            let running: Vec<&str> = shards.iter().filter_map(Shard::running_test).collect();
            println!(
                "{}: {done} of {} tests done; running {}",
                binary.target,
                tests.len(),
                running.join(", ")
            );
        }
    }
    Ok(outcomes)
}

/// Divides `tests` into at most `count` shards. Neighbors go to different shards, because the tests
/// of one module tend to take equally long.
fn deal(tests: &[String], count: usize) -> Vec<Vec<String>> {
    let shard = |first| tests.iter().skip(first).step_by(count).cloned().collect();
    (0..count.min(tests.len())).map(shard).collect()
}

/// Returns the tests that were skipped because they are long.
fn long_tests(outcomes: &Outcomes) -> Vec<String> {
    let skipped_as_long = Outcome::Skipped(LONG.to_owned());
    let long = outcomes.iter().filter(|(_, o)| **o == skipped_as_long);
    long.map(|(name, _)| name.clone()).collect()
}

/// Returns a line such as `12 passed, 0 failed, 3 skipped (2: long; 1: run by .ci/deep)`.
fn totals(outcomes: &Outcomes) -> String {
    let mut passed = 0;
    let mut failed = 0;
    let mut reasons = BTreeMap::<&str, usize>::new();
    for outcome in outcomes.values() {
        match outcome {
            Outcome::Passed => passed += 1,
            Outcome::Failed => failed += 1,
            Outcome::Skipped(reason) => *reasons.entry(reason).or_default() += 1,
        }
    }
    let skipped: usize = reasons.values().sum();
    let counts = format!("{passed} passed, {failed} failed, {skipped} skipped");
    if reasons.is_empty() {
        return counts;
    }
    let reasons = reasons.iter().map(|(reason, n)| format!("{n}: {reason}"));
    format!("{counts} ({})", reasons.collect::<Vec<_>>().join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn each_test_is_in_one_shard_and_no_shard_is_empty() {
        let tests = names("a b c d e");
        assert_eq!(deal(&tests, 2), [names("a c e"), names("b d")]);
        assert_eq!(deal(&tests[..2], 3), [names("a"), names("b")]);
        assert!(deal(&[], 3).is_empty());
    }

    #[test]
    fn skipped_tests_are_counted_by_reason_and_only_the_long_ones_run_later() {
        let skipped = |reason: &str| Outcome::Skipped(reason.to_owned());
        let results = [
            Outcome::Passed,
            Outcome::Failed,
            skipped("long"),
            skipped("long, and run by .ci/deep"),
            skipped("long"),
        ];
        let outcomes: Outcomes = names("a b c d e").into_iter().zip(results).collect();
        assert_eq!(long_tests(&outcomes), names("c e"));
        assert_eq!(
            totals(&outcomes),
            "1 passed, 1 failed, 3 skipped (2: long; 1: long, and run by .ci/deep)"
        );
    }
}
