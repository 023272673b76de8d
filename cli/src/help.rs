//! The layout of the help. `--help` lists everything, and `-h` what a first check needs.

#[cfg(test)]
mod reference;
mod short;

use std::ffi::OsString;

use clap::builder::styling::Reset;
use clap::{Command, CommandFactory, FromArgMatches};
use rowlock_pipeline::report::text::wrap;
use rowlock_pipeline::sanitize;

use crate::args::TUNING;
use crate::command::Args;
use crate::{output, test_options, tips};

/// The heading of each section and its commands. A command that is not named here is listed in the
/// section that has no names, so that it cannot be missing from the help.
const SECTIONS: [(&str, &[&str]); 4] = [
    ("Main commands", &["run", "check", "replay", "bench"]),
    ("Scan a web application", &["scan", "accept"]),
    ("Inspect", &["show", "list", "locks", "spec"]),
    ("Other commands", &[]),
];

const EXAMPLES: &str = "\
Examples:
  rowlock run --setup schema.sql --enqueue 'INSERT INTO job (id) VALUES ({n})' \\
      --handled 'job {n} handled' -- python worker.py
  rowlock run --setup schema.sql --request 'POST /orders' -- node server.js
  rowlock check scenario.toml --confirm
  rowlock scan --setup schema.sql --server 'node server.js' -- npm test
  pytest --rowlock-scan";

/// Parses the command line. Prints the help or an error and exits if that is what it calls for.
pub(crate) fn parse_args() -> Args {
    let words: Vec<OsString> = std::env::args_os().skip(1).collect();
    // Both forms accept the same arguments, so it does not matter if the `-h` is a program's.
    let is_short = words.is_empty() || words.iter().any(|word| word == "-h");
    let command = ignore_empty_variables(definitions());
    let mut command = hide_passwords(command)
        .mut_subcommands(put_examples_first)
        .mut_subcommands(keep_job_placeholders);
    if is_short {
        command = short::shorten(command);
    }
    let template = template(&command, is_short);
    let mut command = command.help_template(template);
    let matches = command.try_get_matches_from_mut(std::env::args_os());
    let args = matches.and_then(|matches| Args::from_arg_matches(&matches));
    let args = args.map_err(|error| tips::improve(error, &command, &words));
    args.and_then(|args| test_options::add_to(args, || ignore_empty_variables(definitions())))
        .unwrap_or_else(|error| output::exit_with(&error))
}

/// Returns the commands and their options, in the order in which the help lists the options.
fn definitions() -> Command {
    Args::command().mut_subcommands(put_tuning_last)
}

/// Makes [`TUNING`] the last heading of a command's own options.
fn put_tuning_last(command: Command) -> Command {
    let arguments = command.get_arguments();
    let tuning = arguments.filter(|arg| arg.get_help_heading() == Some(TUNING));
    let ids = Vec::from_iter(tuning.map(|arg| arg.get_id().clone()));
    // clap orders the headings by their first arguments, and `mut_arg` moves an argument to the end.
    ids.iter()
        .fold(command, |command, id| command.mut_arg(id, |arg| arg))
}

/// Keeps clap from printing a line break in place of each `{n}` in the help of an option. It does not
/// recognize that tag if it has an invisible change of style inside.
fn keep_job_placeholders(command: Command) -> Command {
    command.mut_args(|arg| match arg.get_help().map(ToString::to_string) {
        Some(help) => arg.help(help.replace("{n}", &format!("{{{Reset}n}}"))),
        None => arg,
    })
}

/// Moves the examples of a command, which are its `after_help`, before its usage.
fn put_examples_first(command: Command) -> Command {
    // The tag `{after-help}` would print a line break in place of each `{n}` in an example, whereas
    // clap prints an unknown tag of the template itself unchanged.
    let examples = command.get_after_help();
    let examples = examples.map_or_else(String::new, |text| format!("\n\n{text}"));
    let template = format!("{{about}}{examples}\n\n{{usage-heading}} {{usage}}\n\n{{all-args}}");
    command
        .help_template(template)
        .mut_subcommands(put_examples_first)
}

/// Treats an empty environment variable as unset, instead of as the value of its option. CI systems
/// often set a variable to the empty string if no value is configured.
fn ignore_empty_variables(command: Command) -> Command {
    let command = command.mut_args(|arg| {
        let value = arg.get_env().and_then(std::env::var_os);
        if value.is_some_and(|value| value.is_empty()) {
            arg.env(None::<&'static str>)
        } else {
            arg
        }
    });
    command.mut_subcommands(ignore_empty_variables)
}

/// Hides the values of environment variables that contain a password, which the help could wrap.
fn hide_passwords(command: Command) -> Command {
    let command = command.mut_args(|arg| {
        let value = arg.get_env().and_then(std::env::var_os);
        if value.is_some_and(|value| sanitize::has_password(&value.to_string_lossy())) {
            arg.hide_env_values(true)
        } else {
            arg
        }
    });
    command.mut_subcommands(hide_passwords)
}

/// Returns clap's default template with sections in place of its single list of commands.
fn template(root: &Command, is_short: bool) -> String {
    let styles = root.get_styles();
    let header = styles.get_header();
    let literal = styles.get_literal();
    let names = root.get_subcommands().map(|c| c.get_name().len());
    let name_width = names.max().unwrap_or(0);
    let indent = name_width + 4;
    let mut out = format!("{{about}}\n\n{EXAMPLES}\n\n{{usage-heading}} {{usage}}\n\n");
    for (heading, names) in SECTIONS {
        let mut commands = members(root, names);
        commands.retain(|command| !is_short || short::COMMANDS.contains(&command.get_name()));
        if commands.is_empty() {
            continue;
        }
        out.push_str(&format!("{header}{heading}:{header:#}\n"));
        for command in commands {
            let about = command.get_about().map(ToString::to_string);
            let about = wrap(&about.unwrap_or_default(), output::width() - indent, 0);
            out.push_str(&format!(
                "  {literal}{:name_width$}{literal:#}  {}\n",
                command.get_name(),
                about.join(&format!("\n{:indent$}", "")),
            ));
        }
        out.push('\n');
    }
    out + &format!("{header}Options:{header:#}\n{{options}}{{after-help}}")
}

/// Returns the commands of the section with these names.
fn members<'a>(root: &'a Command, names: &[&str]) -> Vec<&'a Command> {
    let has_section = |c: &Command| SECTIONS.iter().any(|(_, all)| all.contains(&c.get_name()));
    match names {
        [] => root
            .get_subcommands()
            .filter(|command| !has_section(command) && !command.is_hide_set())
            .collect(),
        _ => names
            .iter()
            .filter_map(|name| root.find_subcommand(name))
            .collect(),
    }
}
