//! Adds the options in `ROWLOCK_OPTIONS` to the check of a Rust, Python or Node.js test, so that a user
//! can examine a failure without editing the test.
//!
//! The words of the variable are first parsed alone, so that an error can name the variable. The whole
//! command line is then parsed again with these words at its end, where they replace the test's own
//! values. Only `--html` replaces nothing, because the test may go on to read its own report.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, Args as _, Command, FromArgMatches};
use rowlock_pipeline::run::test_options::{self, VARIABLE};
use serde_json::json;

use crate::args::{CheckOptions, Global};
use crate::command::Args;

/// The visible options that the variable must not have, with the reasons.
const REFUSED: [(&str, &str); 7] = [
    ("format", "the test reads the output of the command"),
    ("color", "the test reads the output of the command"),
    ("guarantee", "it would replace what the test checks"),
    ("update-baseline", "every finding would then pass"),
    ("baseline", DECIDES_FAILURE),
    ("fail-on", DECIDES_FAILURE),
    ("plans", DECIDES_FAILURE),
];

const DECIDES_FAILURE: &str = "only the test decides what counts as a failure";

/// What the variable contains.
#[derive(Debug)]
struct Added {
    words: Vec<String>,
    /// The IDs of the repeatable options among the words, such as `--on`.
    repeatable: Vec<String>,
    html: Option<PathBuf>,
}

/// Returns `args` with the options of the variable if a test has given them, and otherwise unchanged.
/// `definitions` returns the command that has parsed them.
pub(crate) fn add_to(
    mut args: Args,
    definitions: impl FnOnce() -> Command,
) -> Result<Args, clap::Error> {
    let options = args.command.check_options();
    let Some(own) = options.filter(|it| it.caller.is_some() && it.test_name.is_some()) else {
        return Ok(args);
    };
    let words = test_options::words().map_err(|problem| invalid(&problem))?;
    if words.is_empty() {
        return Ok(args);
    }
    let added = Added::parse(words).map_err(|problem| invalid(&problem))?;
    added.append(own, definitions(), std::env::args_os().collect())
}

fn invalid(problem: &str) -> clap::Error {
    clap::Error::raw(ErrorKind::InvalidValue, format!("{VARIABLE}: {problem}\n"))
}

impl Added {
    /// Accepts the options that `check` and `run` share, so that the variable has one meaning in all
    /// packages.
    fn parse(words: Vec<String>) -> Result<Added, String> {
        let command = Command::new(VARIABLE)
            .no_binary_name(true)
            .disable_help_flag(true)
            .args_override_self(true)
            .override_usage(format!("{VARIABLE}='[OPTIONS]'"));
        let mut command = CheckOptions::augment_args(Global::augment_args(command))
            .mut_args(|arg| arg.env(None::<&'static str>));
        let matches = command.try_get_matches_from_mut(&words).map_err(|error| {
            let text = error.to_string();
            let text = text.strip_prefix("error: ").unwrap_or(&text).trim_end();
            format!("{text}\n\n`rowlock check --help` describes the options.")
        })?;
        let is_given = |arg: &&Arg| {
            matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine)
        };
        let mut repeatable = Vec::new();
        for arg in command.get_arguments().filter(is_given) {
            let name = arg.get_long().unwrap_or_default();
            let listed = REFUSED.iter().find(|(refused, _)| *refused == name);
            let internal = arg.is_hide_set().then_some("it is internal");
            if let Some(reason) = listed.map(|(_, reason)| *reason).or(internal) {
                return Err(format!("--{name} is not allowed here, because {reason}"));
            }
            if matches!(arg.get_action(), ArgAction::Append) {
                repeatable.push(arg.get_id().to_string());
            }
        }
        Ok(Added {
            words,
            repeatable,
            html: matches.get_one("html").cloned(),
        })
    }

    /// Parses the command `line` of a test, which has the options `own`, with the added words.
    fn append(
        self,
        own: &CheckOptions,
        definitions: Command,
        mut line: Vec<OsString>,
    ) -> Result<Args, clap::Error> {
        // The check of a test has one case, and so only one database and one isolation level.
        let keep_last = |arg: Arg| {
            if self.repeatable.iter().any(|id| arg.get_id() == id.as_str()) {
                arg.action(ArgAction::Set)
            } else {
                arg
            }
        };
        let command = definitions
            .args_override_self(true)
            .mut_subcommands(|subcommand| subcommand.mut_args(keep_last));
        let program = line.iter().position(|word| word == "--");
        let end = program.unwrap_or(line.len());
        let words = self.words.iter().filter(|word| *word != "--");
        line.splice(end..end, words.map(OsString::from));
        let mut args = Args::from_arg_matches(&command.try_get_matches_from(line)?)?;
        if let Some(options) = args.command.check_options() {
            options.report.html.clone_from(&own.report.html);
            options.added_html = self.html;
            options.has_added_options = true;
            // Only `--fixes` and the options that a search depends on are serialized.
            let fixes = std::mem::replace(&mut options.fixes, own.fixes);
            options.has_altered_search = json!(options) != json!(own);
            options.fixes = fixes;
        }
        Ok(args)
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;

    fn parse(variable: &str) -> Result<Added, String> {
        Added::parse(variable.split(' ').map(str::to_owned).collect())
    }

    fn merged(line: &str, variable: &str) -> Args {
        let line = Vec::from_iter(line.split(' ').map(OsString::from));
        let mut own = Args::parse_from(&line);
        let own = own.command.check_options().unwrap();
        let added = parse(variable).unwrap();
        added.append(own, Args::command(), line).unwrap()
    }

    #[test]
    fn an_added_option_replaces_that_of_the_test() {
        let own =
            "-v --confirm --budget=5 --on=sim:postgres --isolation=serializable --html=a.html";
        for line in [
            format!("rowlock check - {own}"),
            format!("rowlock run {own} -- node worker.js"),
        ] {
            let variable = "-v --confirm --budget unlimited --on postgres --html b.html";
            let mut args = merged(&line, variable);
            assert!(args.global.verbose);
            let options = args.command.check_options().unwrap();
            assert!(options.confirm);
            assert_eq!(options.budget, "unlimited".parse().ok());
            assert_eq!(options.on, ["postgres"]);
            assert_eq!(options.filter.isolation, ["serializable"]);
            assert_eq!(options.report.html, Some("a.html".into()));
            assert_eq!(options.added_html, Some("b.html".into()));
        }
    }

    #[test]
    fn only_some_options_alter_the_search() {
        for (variable, expected) in [
            ("-v --steps --confirm --html a.html --seed 2", false),
            ("--fixes always", false),
            ("--seed 3", true),
            ("--on postgres", true),
        ] {
            let mut args = merged("rowlock check - --seed=2", variable);
            let options = args.command.check_options().unwrap();
            assert_eq!(options.has_altered_search, expected, "{variable}");
        }
    }

    #[test]
    fn a_bad_option_is_named() {
        for (variable, expected) in [
            ("--confrim", "a similar argument exists: '--confirm'"),
            ("--html", "a value is required for '--html <FILE>'"),
            ("-v other.toml", "unexpected argument 'other.toml'"),
            ("--help", "unexpected argument '--help'"),
            ("--format=human", "--format is not allowed"),
            ("--update-baseline", "--update-baseline is not allowed"),
            ("--baseline=all.txt", "--baseline is not allowed"),
            ("--fail-on=violated", "--fail-on is not allowed"),
            ("--plans=warn", "--plans is not allowed"),
            ("--guarantee=no-leak", "--guarantee is not allowed"),
            ("--test-name=other", "--test-name is not allowed"),
        ] {
            let problem = parse(variable).unwrap_err();
            assert!(problem.contains(expected), "{problem}");
        }
    }
}
