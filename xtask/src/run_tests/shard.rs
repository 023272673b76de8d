//! One process of a test binary, which runs some of its tests one after another.

use std::fs;
use std::io;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::NamedTempFile;

use super::transcript::{Outcome, Transcript};

/// The name under which a failure is counted if it happens before the first test or after the last.
const OUTSIDE_TESTS: &str = "the test binary, outside its tests,";

/// A running process, and what it has printed so far.
pub(super) struct Shard {
    process: Child,
    tests: Vec<String>,
    /// A file instead of a pipe, which a child of a killed test could keep open.
    output: NamedTempFile,
    /// The length of the output from which `transcript` was parsed, in bytes.
    parsed_bytes: u64,
    transcript: Transcript,
    /// When the running test was first seen.
    test_started_at: Instant,
}

/// What a process has achieved when it ends.
#[derive(Debug)]
pub(super) struct Report {
    /// The outcomes of the tests that it has started.
    pub(super) outcomes: Vec<(String, Outcome)>,
    /// The output of the failed tests. This is empty if none has failed.
    pub(super) failures: String,
    /// The tests that it has not reached, because an earlier one hung or crashed.
    pub(super) remaining: Vec<String>,
}

impl Shard {
    /// Starts `command`, which must run exactly `tests`.
    pub(super) fn start(
        mut command: Command,
        tests: Vec<String>,
        now: Instant,
    ) -> io::Result<Shard> {
        let output = NamedTempFile::new()?;
        command.stdin(Stdio::null());
        command.stdout(output.as_file().try_clone()?);
        command.stderr(output.as_file().try_clone()?);
        Ok(Shard {
            process: command.spawn()?,
            tests,
            output,
            parsed_bytes: 0,
            transcript: Transcript::default(),
            test_started_at: now,
        })
    }

    /// Returns the number of tests that have ended.
    pub(super) fn ended_count(&self) -> usize {
        self.transcript.ended.len()
    }

    /// Returns the name of the test that is running.
    pub(super) fn running_test(&self) -> Option<&str> {
        self.transcript.running.as_deref()
    }

    /// Returns the report if the process has ended. If one test has been running for `time_limit` at
    /// the time `now`, the process and its descendants are killed first.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        time_limit: Duration,
    ) -> io::Result<Option<Report>> {
        // In this order, the output of a process that has exited is complete.
        let status = self.process.try_wait()?;
        self.read_output(now)?;
        let ending = match status {
            Some(status) => format!("ended the process ({status})"),
            None if now - self.test_started_at < time_limit => return Ok(None),
            None => {
                kill_tree(Pid::from_child(&self.process));
                self.process.wait()?;
                format!("was killed at its time limit of {time_limit:?} (ROWLOCK_TEST_TIMEOUT)")
            }
        };
        let transcript = std::mem::take(&mut self.transcript);
        let is_success = status.is_some_and(|status| status.success());
        Ok(Some(report(transcript, &self.tests, is_success, &ending)))
    }

    fn read_output(&mut self, now: Instant) -> io::Result<()> {
        let length = self.output.as_file().metadata()?.len();
        if length == self.parsed_bytes {
            return Ok(());
        }
        let output = fs::read(self.output.path())?;
        let transcript = Transcript::parse(&String::from_utf8_lossy(&output), &self.tests);
        if transcript.running != self.transcript.running {
            self.test_started_at = now;
        }
        self.parsed_bytes = length;
        self.transcript = transcript;
        Ok(())
    }
}

/// Judges a process that was to run `tests`. `is_success` tells whether it has exited with code 0,
/// and `ending` describes its end, for the case that the output does not explain that.
fn report(transcript: Transcript, tests: &[String], is_success: bool, ending: &str) -> Report {
    let mut outcomes = transcript.ended;
    let mut failures = transcript.unexpected_output;
    let has_failure = outcomes.iter().any(|(_, o)| *o == Outcome::Failed);
    let is_complete = outcomes.len() == tests.len();
    let mut remaining = Vec::new();
    if is_complete && is_success && !has_failure {
        failures.clear();
    } else if !(is_complete && has_failure) {
        let culprit = transcript.running.as_deref().unwrap_or(OUTSIDE_TESTS);
        failures += &format!("\nFAILED: {culprit} {ending}\n");
        outcomes.push((culprit.to_owned(), Outcome::Failed));
        // If no test is at fault, another process would fail in the same way.
        if transcript.running.is_some() {
            let is_left = |test: &&String| outcomes.iter().all(|(name, _)| name != *test);
            remaining = tests.iter().filter(is_left).cloned().collect();
        }
    }
    Report {
        outcomes,
        failures,
        remaining,
    }
}

/// Kills a process and, where `/proc` lists them, its descendants. Killing a process group would miss
/// the database servers, which have their own.
fn kill_tree(process: Pid) {
    // An error means that the process has exited by itself. A stopped process starts no more children.
    let _ = kill_process(process, Signal::STOP);
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let others = entries.filter_map(|entry| parse_pid(entry.file_name().to_str()?));
    for child in others.filter(|other| parent_of(*other) == Some(process)) {
        kill_tree(child);
    }
    let _ = kill_process(process, Signal::KILL);
}

fn parent_of(process: Pid) -> Option<Pid> {
    let status = fs::read_to_string(format!("/proc/{}/status", process.as_raw_pid())).ok()?;
    parse_pid(status.lines().find_map(|line| line.strip_prefix("PPid:"))?)
}

fn parse_pid(text: &str) -> Option<Pid> {
    Pid::from_raw(text.trim().parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(600);

    /// Starts a shell script that stands for a binary with the tests `a`, `b` and `c`.
    fn start(script: &str, now: Instant) -> Shard {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        Shard::start(command, ["a", "b", "c"].map(str::to_owned).into(), now).unwrap()
    }

    /// Runs a script to its end, while the clock stands still.
    fn run(script: &str) -> Report {
        let now = Instant::now();
        let mut shard = start(script, now);
        shard.process.wait().unwrap();
        shard.poll(now, LIMIT).unwrap().unwrap()
    }

    #[test]
    fn a_test_that_hangs_fails_by_name_and_the_later_tests_remain() {
        let start_time = Instant::now();
        let script = "printf 'test a ... ok\ntest b ... '; sleep 100000";
        let mut shard = start(script, start_time);
        // The time that `a` has taken does not count against `b`.
        let second_start = start_time + LIMIT / 2;
        while shard.running_test() != Some("b") {
            assert!(shard.poll(second_start, LIMIT).unwrap().is_none());
            std::thread::yield_now();
        }
        assert!(shard.poll(start_time + LIMIT, LIMIT).unwrap().is_none());

        let report = shard.poll(second_start + LIMIT, LIMIT).unwrap().unwrap();
        assert!(
            report.failures.contains("FAILED: b was killed"),
            "{report:?}"
        );
        assert_eq!(report.outcomes[1], ("b".to_owned(), Outcome::Failed));
        assert_eq!(report.remaining, ["c"]);
    }

    #[test]
    fn a_test_that_ends_the_process_fails_even_with_exit_code_zero() {
        let report = run("printf 'test a ... '");
        assert_eq!(report.outcomes, [("a".to_owned(), Outcome::Failed)]);
        assert_eq!(report.remaining, ["b", "c"]);
    }

    #[test]
    fn a_process_passes_only_with_all_its_tests_and_exit_code_zero() {
        let passes = "printf 'test %s ... ok\n' a b c; echo 'test result: ok'";
        assert_eq!(run(passes).failures, "");
        for script in [&format!("{passes}; exit 3"), "echo 'test result: ok'"] {
            let report = run(script);
            let failure = (OUTSIDE_TESTS.to_owned(), Outcome::Failed);
            assert_eq!(report.outcomes.last(), Some(&failure), "{script}");
            assert!(report.remaining.is_empty(), "{script}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_descendants_of_a_process_are_killed_with_it() {
        use std::io::Read;

        let mut command = Command::new("sh");
        command.args(["-c", "(echo; sleep 100000; :) & wait"]);
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut output = process.stdout.take().unwrap();
        output.read_exact(&mut [0]).unwrap();
        kill_tree(Pid::from_child(&process));
        // The pipe ends only when every process that has inherited it is gone.
        assert_eq!(output.read(&mut [0]).unwrap(), 0);
        assert!(!process.wait().unwrap().success());
    }
}
