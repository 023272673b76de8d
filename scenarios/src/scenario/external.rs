//! Parses the keys that name external programs: `command`, `fork`, `setup_command` and `setup_fork`.

use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rowlock_model::episodes::JOB_PLACEHOLDER;
use rowlock_model::http::Request;
use rowlock_model::program::{REPORT_STEP, REPORT_WORDS_MAX, Supervision};
use rowlock_model::redact;

use super::Services;
use super::reader::{Reader, Table};
use crate::source::Text;
use crate::unclear_lines::UnclearLines;

/// An unmodified program that runs as a process of a scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct External {
    /// How to start it.
    pub launch: Launch,
    /// Whether an unsuccessful exit is an ordinary end of the process, and not a violation.
    pub may_fail: bool,
    /// How it is supervised.
    pub supervision: Supervision,
    /// The services that it may connect to.
    pub services: Services,
    /// The concurrent requests to send to it, if it is an HTTP server.
    pub requests: Vec<Request>,
    /// The lines that it has reported so far, and that may consist of several events.
    pub unclear_lines: UnclearLines,
}

/// A way to start an external program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Launch {
    /// Executes a command.
    Command(CommandLine),
    /// Asks a fork server, such as the pytest fixture, to call a function in a child process.
    Fork {
        /// The server's Unix socket.
        socket: PathBuf,
        /// The name under which the server knows the function.
        function: String,
        /// The location of the key in the file.
        span: Range<usize>,
    },
}

impl Launch {
    /// Returns the subject of a message about this program as a step of the setup.
    pub fn name_in_setup(&self) -> String {
        match self {
            // The crate `rowlock` starts a closure with this option, and an address that means nothing to the user.
            Launch::Command(line)
                if line
                    .argv
                    .get(1)
                    .is_some_and(|word| word == "--rowlock-client") =>
            {
                "the setup closure".to_owned()
            }
            _ => format!("the setup command `{self}`"),
        }
    }
}

/// Shows the command, or the name of the function.
impl fmt::Display for Launch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Launch::Command(line) => line.fmt(f),
            Launch::Fork { function, .. } => f.write_str(function),
        }
    }
}

/// A command with its arguments. No shell interprets them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandLine {
    /// The program, followed by its arguments. Never empty.
    pub argv: Vec<String>,
    /// The working directory, which is that of the scenario file. `None` for the current directory.
    pub directory: Option<PathBuf>,
    /// The location of the key in the file.
    pub span: Range<usize>,
}

/// Separates the words with spaces, and masks secrets.
impl fmt::Display for CommandLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        redact::remember(|secrets| secrets.add_arguments(&self.argv));
        f.write_str(&redact::mask(&self.argv.join(" ")))
    }
}

/// Parses the keys of a process that make it an external program, if it has any.
pub(super) fn external(table: &mut Table<'_>, reader: &mut Reader) -> Option<External> {
    let command = command_line(table, "command", reader);
    let fork_span = table.key_span("fork");
    let fork = fork(table, "fork", reader);
    if command.is_some() && fork.is_some() {
        reader.problem(fork_span, "a process cannot have both `command` and `fork`");
    }
    let launch = command.map(Launch::Command).or(fork);
    let may_fail_span = table.key_span("may_fail");
    let may_fail = table.boolean(reader, "may_fail");
    if may_fail.is_some() && launch.is_none() {
        reader.problem(may_fail_span, "`may_fail` requires a `command`");
    }
    for key in ["allow_network", "allow_services", "trust_services"] {
        if table.has(key) && launch.is_none() {
            reader.problem(table.key_span(key), format!("`{key}` requires a `command`"));
        }
    }
    let supervision = Supervision {
        allow_network: table.boolean(reader, "allow_network").unwrap_or(false),
    };
    Some(External {
        services: Services::read(table, reader),
        supervision,
        launch: launch?,
        may_fail: may_fail.unwrap_or(false),
        requests: Vec::new(),
        unclear_lines: UnclearLines::default(),
    })
}

/// Parses the key `setup_command`, or `setup_fork`, which the pytest fixture writes in its place.
pub(super) fn setup_command(table: &mut Table<'_>, reader: &mut Reader) -> Option<Launch> {
    let command = command_line(table, "setup_command", reader);
    command
        .map(Launch::Command)
        .or_else(|| fork(table, "setup_fork", reader))
}

/// Parses a key that names a Python function, which is to be called in a fork of the test's process.
fn fork(table: &mut Table<'_>, key: &'static str, reader: &mut Reader) -> Option<Launch> {
    // Only the pytest fixture writes such a key. Looking it up when it is absent would add it to the
    // valid keys that the error for an unknown key lists.
    if !table.has(key) {
        return None;
    }
    let span = table.key_span(key);
    let mut fork = table.table(reader, key, key)?;
    let socket = fork.required_text(reader, "socket");
    let function = fork.required_text(reader, "function");
    fork.finish(reader);
    Some(Launch::Fork {
        socket: PathBuf::from(&*socket?.text),
        function: function?.text.to_string(),
        span,
    })
}

/// Parses the key `report` of a property, a pattern in which `*` stands for any word.
pub(super) fn report_pattern(table: &mut Table<'_>, reader: &mut Reader) -> Option<Text> {
    let pattern = table.text(reader, "report")?;
    if table.has("event") {
        let message = "a property cannot have both `report` and `event`";
        reader.problem(pattern.span, message);
        return None;
    }
    Some(pattern)
}

/// A pattern that contains `{n}`, and the expression for the word of a report in that place.
pub(super) type JobPattern = (Arc<str>, Text);

/// Returns `None` unless the pattern contains `{n}`.
pub(super) fn job_pattern(pattern: &Text) -> Option<JobPattern> {
    let mut words = (1..).zip(pattern.text.split_whitespace());
    let (number, _) = words.find(|(_, word)| word.contains(JOB_PLACEHOLDER))?;
    let expression = Text {
        text: format!("{REPORT_STEP}.word{number}").into(),
        span: pattern.span.clone(),
        verbatim: None,
    };
    Some((Arc::clone(&pattern.text), expression))
}

/// Returns the `event` that is equivalent to the pattern of a `report`.
pub(super) fn report_event(pattern: &Text, reader: &mut Reader) -> Text {
    let words: Vec<&str> = pattern.text.split_whitespace().collect();
    if !(1..=REPORT_WORDS_MAX).contains(&words.len()) {
        let message = format!("a `report` must have 1 to {REPORT_WORDS_MAX} words");
        reader.problem(pattern.span.clone(), message);
    }
    let mut text = format!("{REPORT_STEP}.words == {}", words.len());
    if pattern.text.matches(JOB_PLACEHOLDER).count() > 1 {
        reader.problem(pattern.span.clone(), "a `report` can have only one `{n}`");
    }
    let is_fixed = |(_, word): &(usize, &str)| *word != "*" && !word.contains(JOB_PLACEHOLDER);
    for (number, word) in (1..).zip(words).filter(is_fixed) {
        let word = word.replace('\'', "''");
        text += &format!(" and {REPORT_STEP}.word{number} == '{word}'");
    }
    Text {
        text: text.into(),
        span: pattern.span.clone(),
        verbatim: None,
    }
}

/// Parses a key whose value is a program with its arguments.
pub(super) fn command_line(
    table: &mut Table<'_>,
    key: &'static str,
    reader: &mut Reader,
) -> Option<CommandLine> {
    let span = table.key_span(key);
    let argv = table.texts(reader, key)?;
    if argv.is_empty() {
        reader.problem(span, format!("`{key}` must name a program"));
        return None;
    }
    let directory = Path::new(&*reader.source.path).parent();
    Some(CommandLine {
        argv: argv.iter().map(|word| word.text.to_string()).collect(),
        directory: directory
            .filter(|path| !path.as_os_str().is_empty())
            .map(Path::to_path_buf),
        span,
    })
}
