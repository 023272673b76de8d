//! Runs the `rowlock` command.
//!
//! This crate contains no model checker. It writes a scenario whose command line starts the test's
//! own executable again (see `start`), passes that scenario to the command, and reads the JSON that
//! the command prints.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use crate::outcome::{Error, Outcome, is_terminal_command};
use crate::{harness, locate};

/// The option that passes this crate's version and the revision of its interface to the `rowlock`
/// command, which rejects any but its own. See `RUST_INTERFACE` in `cli/src/args.rs`.
const INTERFACE: &str = concat!("--caller=rust/", env!("CARGO_PKG_VERSION"), "/4");

const OPTIONS: [&str; 4] = [
    "--allow-programs",
    // A test is code, which could read any file by itself.
    "--allow-outside-files",
    "--require-supervisor",
    "--format=json",
];

/// The command's exit codes for passed, failed, inconclusive, and for review. After any other exit
/// code, a result that the command has printed cannot be relied on.
const VERDICT_CODES: [i32; 4] = [0, 1, 3, 6];

/// Checks a scenario with these options of `rowlock check`. If the test `expects_violation`, no fix is
/// tried unless an option or `ROWLOCK_FIXES` asks for it.
pub(crate) fn check(
    scenario: &str,
    options: &[String],
    expects_violation: bool,
) -> Result<Outcome, Error> {
    let found = locate::command().map_err(Error::new)?;
    let mut command = Command::new(&found.path);
    let fixes = std::env::var_os("ROWLOCK_FIXES");
    if expects_violation && fixes.is_none_or(|value| value.is_empty()) {
        // Use the variable, because passing `--fixes` would conflict with a `--fixes` among the
        // test's own options.
        command.env("ROWLOCK_FIXES", "never");
    }
    let output = run(command, scenario, options).map_err(|error| {
        let path = found.path.display();
        let cure = &found.cure;
        Error::new(format!("cannot run {path}: {error}. {cure}"))
    })?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    let objects = stdout.lines().filter_map(|line| line.parse().ok());
    let objects: Vec<Value> = objects.collect();
    let reminders = objects.iter().filter(|object| object["type"] == "reminder");
    for text in reminders.filter_map(|object| object["text"].as_str()) {
        let test = harness::test_name().unwrap_or_else(|| "rowlock".to_owned());
        let text = text.replace(is_terminal_command, " ");
        harness::show_after_summary(format!("{test}: {text}"));
    }
    let is_case = |object: &&Value| object["type"] == "case";
    if objects.iter().filter(is_case).count() > 1 {
        let message = "the options select several cases, but a check has one result; pass at most \
                       one database and one isolation level";
        return Err(Error::new(message));
    }
    let code = output.status.code();
    if code.is_some_and(|code| VERDICT_CODES.contains(&code))
        && let Some(outcome) = Outcome::parse(&objects, &stderr)
    {
        return Ok(outcome);
    }
    Err(Error::new(if has_our_interface(&found.path) {
        format!(
            "rowlock could not run the check ({})\n\n{stderr}",
            output.status
        )
    } else {
        let path = found.path.display();
        let cure = &found.cure;
        format!("the command {path} does not match this version of the crate `rowlock`. {cure}")
    }))
}

/// Passes the scenario on standard input, which leaves no file behind even if the test is killed.
fn run(mut command: Command, scenario: &str, options: &[String]) -> std::io::Result<Output> {
    // With `ROWLOCK_DEBUG`, the command prints instructions on standard error and waits for the
    // user, so that stream must not be captured.
    let is_debugging = std::env::var_os("ROWLOCK_DEBUG").is_some_and(|name| !name.is_empty());
    let mut child = command
        .args(["check", "-", INTERFACE])
        .args(OPTIONS)
        .args(options)
        // Clients would inherit these variables. A report shows only the end of a client's output,
        // and a backtrace would push the panic or error message out of that part.
        .env_remove("RUST_BACKTRACE")
        .env_remove("RUST_LIB_BACKTRACE")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(if is_debugging {
            Stdio::inherit()
        } else {
            Stdio::piped()
        })
        .spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // A command that rejects its options exits without reading, and its output says why.
        let _ = input.write_all(scenario.as_bytes());
    }
    let stdout = child.stdout.take().expect("standard output is a pipe");
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("rowlock");
    std::thread::scope(|scope| {
        // The test harness would hold back the text of `eprintln!` until the test has ended.
        let reader = scope.spawn(|| relay_notices(stdout, test, std::io::stderr()));
        let output = child.wait_with_output()?;
        let stdout = reader.join().expect("reading does not panic")?;
        Ok(Output { stdout, ..output })
    })
}

/// Reads the command's standard output to its end, and returns it. Meanwhile it writes each notice,
/// such as that the check of `test` has moved to a real server, to `user`.
fn relay_notices(stdout: impl Read, test: &str, mut user: impl Write) -> std::io::Result<Vec<u8>> {
    let mut all = Vec::new();
    for line in BufReader::new(stdout).split(b'\n') {
        let line = line?;
        if let Ok(object) = serde_json::from_slice::<Value>(&line)
            && object["type"] == "notice"
            && let Some(text) = object["text"].as_str()
        {
            let text = text.replace(char::is_control, " ");
            let _ = writeln!(user, "{test}: {text}");
        }
        all.extend(line);
        all.push(b'\n');
    }
    Ok(all)
}

fn has_our_interface(program: &Path) -> bool {
    let mut command = Command::new(program);
    // Without a file, the command could not succeed. It validates the option before it prints help.
    let output = command.args(["check", INTERFACE, "--help"]).output();
    output.is_ok_and(|output| output.status.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_notices_are_relayed_and_all_output_is_kept() {
        let output =
            "{\"type\":\"notice\",\"text\":\"slow\"}\n{\"type\":\"fixes\",\"text\":\"lock\"}\n";
        let mut shown = Vec::new();
        let kept = relay_notices(output.as_bytes(), "claims", &mut shown).unwrap();
        assert_eq!(shown, b"claims: slow\n");
        assert_eq!(kept, output.as_bytes());
    }
}
