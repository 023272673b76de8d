//! Reads what a test binary prints when it runs its tests on one thread.
//!
//! Both harnesses print `test NAME ... ` when a test starts, and `ok`, `FAILED` or `ignored` when it
//! ends. Whatever the test or its child processes print comes in between. Stable Rust has no format
//! that is meant for programs.

/// How a test has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Passed,
    Failed,
    /// The test was ignored for this reason, such as `long`.
    Skipped(String),
}

/// The state of a shard, as far as its output shows it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Transcript {
    /// The tests that have ended, in order.
    pub(super) ended: Vec<(String, Outcome)>,
    /// The test that has started and not ended.
    pub(super) running: Option<String>,
    /// The output, without that of the tests that have passed or were skipped.
    pub(super) unexpected_output: String,
}

impl Transcript {
    /// Parses the `output` so far of a process that runs `tests`.
    ///
    /// A test counts as ended only once the harness has gone on to the next test or to its summary,
    /// since a line `ok` may also be the test's own output.
    pub(super) fn parse(output: &str, tests: &[String]) -> Transcript {
        let mut transcript = Transcript::default();
        // The output since the start of the running test.
        let mut section = String::new();
        let mut waiting: Vec<&String> = tests.iter().collect();
        for line in output.split_inclusive('\n') {
            let label = label_of(line);
            let next = label.and_then(|label| waiting.iter().position(|test| **test == label));
            let is_summary = line.trim_end() == "failures:" || line.starts_with("test result: ");
            let is_last_test = waiting.is_empty() && transcript.running.is_some();
            if next.is_some() || (is_summary && is_last_test) {
                transcript.end_test(&std::mem::take(&mut section));
            }
            if let Some(position) = next {
                transcript.running = Some(waiting.remove(position).clone());
            }
            section.push_str(line);
        }
        transcript.unexpected_output.push_str(&section);
        transcript
    }

    fn end_test(&mut self, section: &str) {
        let Some(test) = self.running.take() else {
            return;
        };
        let outcome = outcome_of(&test, section);
        if outcome == Outcome::Failed {
            self.unexpected_output.push_str(section);
        }
        self.ended.push((test, outcome));
    }
}

/// Returns the name of the test that `line` announces, in the form in which `--list` prints it.
fn label_of(line: &str) -> Option<String> {
    let (label, _) = line.strip_prefix("test ")?.split_once(" ... ")?;
    let label = label.strip_suffix(" - should panic").unwrap_or(label);
    // `libtest-mimic` prints `[KIND] NAME`, and pads both parts into columns.
    Some(match split_kind(label) {
        Some((kind, name)) => format!("[{kind}] {}", name.trim()),
        None => label.trim().to_owned(),
    })
}

/// Splits `[KIND] NAME`. The tests of this project use the kind for the reason why they are ignored.
fn split_kind(label: &str) -> Option<(&str, &str)> {
    label.strip_prefix('[')?.split_once("] ")
}

/// Returns the outcome of a test from its `section` of the output, which starts with its label.
fn outcome_of(test: &str, section: &str) -> Outcome {
    let (_, text) = section.split_once(" ... ").unwrap_or_default();
    // An ignored test prints nothing of its own.
    let first_line = text.lines().next().unwrap_or_default();
    if first_line == "ignored" {
        let reason = split_kind(test).map_or("no reason is given", |(kind, _)| kind);
        return Outcome::Skipped(reason.to_owned());
    }
    if let Some(reason) = first_line.strip_prefix("ignored, ") {
        return Outcome::Skipped(reason.to_owned());
    }
    // A thread or a server that outlives the test may print after the verdict. If such a line hides a
    // failure, the exit code of the process still shows it.
    let is_verdict = |line: &&str| line.ends_with("ok") || line.ends_with("FAILED");
    match text.lines().rfind(is_verdict) {
        Some(line) if line.ends_with("ok") => Outcome::Passed,
        _ => Outcome::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(output: &str, tests: &[&str]) -> Transcript {
        let tests: Vec<String> = tests.iter().map(|test| (*test).to_owned()).collect();
        Transcript::parse(output, &tests)
    }

    fn outcomes(transcript: Transcript) -> Vec<Outcome> {
        transcript.ended.into_iter().map(|(_, o)| o).collect()
    }

    #[test]
    fn the_standard_harness_gives_each_outcome() {
        let output = "\nrunning 4 tests\n\
            test a ... ok\n\
            test b ... ignored, long\n\
            test c - should panic ... ok\n\
            test d ... FAILED\n\n\
            failures:\n\n---- d stdout ----\nwrong\n\nfailures:\n    d\n\n\
            test result: FAILED. 2 passed; 1 failed; 1 ignored\n";
        let transcript = parse(output, &["a", "b", "c", "d"]);
        assert_eq!(transcript.running, None);
        assert!(
            transcript
                .unexpected_output
                .starts_with("test d ... FAILED")
        );
        assert!(transcript.unexpected_output.contains("\nwrong\n"));
        let long = Outcome::Skipped("long".to_owned());
        assert_eq!(
            outcomes(transcript),
            [Outcome::Passed, long, Outcome::Passed, Outcome::Failed]
        );
    }

    #[test]
    fn the_kind_of_a_mimicked_test_is_its_reason() {
        let output = "test [long]    slow::one ... ignored\n\
            test           quick     ... ok\n\n\
            test result: ok. 1 passed; 0 failed; 1 ignored\n";
        let transcript = parse(output, &["[long] slow::one", "quick"]);
        let long = Outcome::Skipped("long".to_owned());
        assert_eq!(outcomes(transcript), [long, Outcome::Passed]);
    }

    #[test]
    fn output_after_a_verdict_does_not_change_it() {
        let output = "test a ... ok\nlate\n\
            test b ... ignored, long\nlate\n\
            test c ... ok\nFAILED\nlate\n\
            failures:\n";
        let long = Outcome::Skipped("long".to_owned());
        assert_eq!(
            outcomes(parse(output, &["a", "b", "c"])),
            [Outcome::Passed, long, Outcome::Failed]
        );
    }

    #[test]
    fn the_output_of_a_test_does_not_end_it() {
        let output = "test a ... ok\ntest other ... ok\ntest result: ok. 1 passed\n";
        let transcript = parse(output, &["a", "b"]);
        assert_eq!(transcript.running.as_deref(), Some("a"));

        let transcript = parse(&format!("{output}FAILED\ntest b ... "), &["a", "b"]);
        assert_eq!(transcript.running.as_deref(), Some("b"));
        assert_eq!(outcomes(transcript), [Outcome::Failed]);
    }
}
