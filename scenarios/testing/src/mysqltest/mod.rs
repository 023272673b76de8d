//! Runs unmodified mysqltest scripts, from the MySQL and MariaDB test suites, on any [`Harness`].
//!
//! A script drives one or more sessions, and its output is compared with the script's `.result`
//! file. Only the commands that lock and transaction tests use are supported; any other command is
//! rejected by name. Parsing and output follow the mysqltest chapter of "The MySQL Test Framework"
//! manual.

mod parse;
mod print;
mod run;

use std::path::{Path, PathBuf};

use rowlock_scenarios::harness::{Harness, HarnessError};

/// The reason that a script stopped early.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TestError {
    /// The harness failed.
    #[error("{0}")]
    Harness(#[from] HarnessError),
    /// The script uses a command or feature that the runner or the simulator does not support.
    #[error("unsupported: {0}")]
    Unsupported(String),
    /// The script skipped itself, with the given reason.
    #[error("skipped: {0}")]
    Skipped(String),
    /// The script failed, for example because a statement returned an unexpected error.
    #[error("line {line}: {message}")]
    Script {
        /// The line number, starting at 1.
        line: usize,
        /// The error message.
        message: String,
    },
    /// A file could not be read.
    #[error("{0}")]
    File(String),
}

impl TestError {
    fn script(line: usize, message: impl Into<String>) -> TestError {
        TestError::Script {
            line,
            message: message.into(),
        }
    }
}

/// The result of running a script, which may have stopped early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TestRun {
    /// The output of the script.
    pub output: String,
    /// The error that stopped the script, if any.
    pub error: Option<TestError>,
}

/// Runs a script in an empty database. Included files are resolved relative to the script and to
/// `root`, the top of the test tree.
pub fn run(harness: &mut dyn Harness, script: &Path, root: &Path) -> TestRun {
    let mut tester = run::Tester::new(harness, root);
    let error = tester.run(script).err();
    TestRun {
        output: tester.into_output(),
        error,
    }
}

/// Finds a script's `NAME.result` file, either next to the script or in the `r` directory next to
/// its `t` directory.
pub fn result_file(script: &Path) -> Option<PathBuf> {
    let beside = script.with_extension("result");
    let name = beside.file_name()?;
    let other = script.parent()?.parent()?.join("r").join(name);
    [beside.clone(), other]
        .into_iter()
        .find(|path| path.is_file())
}

/// Returns the server options that a script requires, from `NAME-master.opt`.
pub fn server_options(script: &Path) -> Vec<String> {
    let name = script.file_stem().unwrap_or_default().to_string_lossy();
    let file = script.with_file_name(format!("{name}-master.opt"));
    let text = std::fs::read_to_string(file).unwrap_or_default();
    text.split_whitespace().map(str::to_owned).collect()
}

/// Returns the first line that differs: its number, starting at 1, and the expected and actual
/// text.
pub fn first_difference(expected: &str, actual: &str) -> Option<(usize, String, String)> {
    let mut number = 1;
    let mut expected = expected.lines();
    let mut actual = actual.lines();
    loop {
        let pair = (expected.next(), actual.next());
        if pair == (None, None) {
            return None;
        }
        if pair.0 != pair.1 {
            let text = |line: Option<&str>| line.unwrap_or("(nothing)").to_owned();
            return Some((number, text(pair.0), text(pair.1)));
        }
        number += 1;
    }
}
