//! What a check learns from the test harness, and how it reaches the user although the harness captures
//! the output of a test that passes.

use std::cell::Cell;
use std::fmt::Display;
use std::io::Write;
use std::panic::Location;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

/// The texts that are shown when the process exits.
static REMINDERS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Returns the name of the running test, if the harness has given it to the current thread.
pub(crate) fn test_name() -> Option<String> {
    let name = std::thread::current().name()?.to_owned();
    // The threads of a runtime have names such as `tokio-rt-worker`.
    (name != "main" && !name.contains(['-', ' '])).then_some(name)
}

/// Returns the command that runs only this test.
pub(crate) fn test_command(test: Option<&str>) -> String {
    let test = test.unwrap_or("NAME_OF_THIS_TEST");
    format!("cargo test -- --exact {test} --include-ignored")
}

/// Returns the options that identify the next check of the running test, which is at `place`. They are
/// the same in every run, and differ from those of the package's other checks. The harness runs each
/// test on a thread of its own.
pub(crate) fn identify_next_check(place: &Location<'_>) -> Vec<String> {
    thread_local!(static CHECKS: Cell<u32> = const { Cell::new(0) });
    CHECKS.set(CHECKS.get() + 1);
    let number = CHECKS.get();
    let file = place.file();
    let test = test_name();
    let line = format!("line {}", place.line());
    let name = test.as_deref().unwrap_or(&line);
    let mut options = vec![
        format!("--test-name={file} {name} {number}"),
        format!("--test-command={}", test_command(test.as_deref())),
    ];
    if let Some(test) = &test {
        options.push(format!("--test-file={file}"));
        options.push(format!("--test-id={} {number}", name_in_file(test, file)));
    }
    options
}

/// Returns the part of the name of a test that stays the same if its `file` is renamed. For
/// `jobs::worker::tests::claims` in `src/jobs/worker.rs`, that is `tests::claims`.
fn name_in_file<'a>(test: &'a str, file: &str) -> &'a str {
    let path = Path::new(file.strip_suffix("/mod.rs").unwrap_or(file));
    let module = path.file_stem().unwrap_or_default();
    let mut rest = test;
    while let Some((first, others)) = rest.split_once("::") {
        if module == first {
            return others;
        }
        rest = others;
    }
    test
}

/// Returns whether the user has added options to the checks, and so wants to see all their reports.
pub(crate) fn has_added_options() -> bool {
    std::env::var("ROWLOCK_OPTIONS").is_ok_and(|options| !options.trim().is_empty())
}

/// Shows `text` under the name of the running test, even if that test passes.
pub(crate) fn show(text: &impl Display) {
    let test = test_name().unwrap_or_else(|| "rowlock".to_owned());
    // The harness would capture the text of `eprintln!`.
    let _ = writeln!(std::io::stderr(), "{test}: {text}");
}

/// Shows `text` when the process exits, which is directly after the harness has printed its summary.
#[expect(unsafe_code, reason = "the harness has no hook for the end of a run")]
pub(crate) fn show_after_summary(text: String) {
    let mut reminders = REMINDERS.lock().unwrap_or_else(PoisonError::into_inner);
    if reminders.is_empty() {
        // SAFETY: The function lives as long as the process, and neither panics nor exits.
        unsafe { libc::atexit(show_reminders) };
    }
    reminders.push(text);
}

extern "C" fn show_reminders() {
    let mut reminders = REMINDERS.lock().unwrap_or_else(PoisonError::into_inner);
    reminders.sort();
    for text in reminders.iter() {
        let _ = writeln!(std::io::stderr(), "warning: {text}\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_in_a_file_has_only_the_modules_within_that_file() {
        for (test, file) in [
            ("jobs::worker::tests::claims", "src/jobs/worker.rs"),
            ("worker::tests::claims", "src/worker/mod.rs"),
            ("tests::claims", "src/lib.rs"),
            ("tests::claims", "tests/claims.rs"),
        ] {
            assert_eq!(name_in_file(test, file), "tests::claims", "{file}");
        }
    }
}
