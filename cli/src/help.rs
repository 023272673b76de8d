//! The layout of `rowlock --help`, which lists the commands in sections.

use clap::{Command, CommandFactory, FromArgMatches};
use rowlock::report::text::wrap;
use rowlock::sanitize;

use crate::command::Args;
use crate::output;

/// The heading of each section and its commands. A command that is not named here is listed in the
/// section that has no names, so that it cannot be missing from the help.
const SECTIONS: [(&str, &[&str]); 4] = [
    (
        "Find race conditions",
        &["init", "check", "merge", "run", "replay"],
    ),
    ("Inspect", &["show", "list", "locks"]),
    ("Other commands", &[]),
    (
        "Conformance tools, for testing the simulators",
        &["spec", "mirror"],
    ),
];

/// Parses the command line. Prints the help or an error and exits if that is what it calls for.
pub(crate) fn parse_args() -> Args {
    let command = hide_passwords(Args::command());
    let template = template(&command);
    let matches = command.help_template(template).try_get_matches();
    let args = matches.and_then(|matches| Args::from_arg_matches(&matches));
    args.unwrap_or_else(|error| output::exit_with(&error))
}

/// Hides the values of environment variables that contain a password, which the help could wrap.
fn hide_passwords(command: Command) -> Command {
    let command = command.mut_args(|arg| {
        let value = arg.get_env().and_then(std::env::var_os);
        match value.is_some_and(|value| sanitize::has_password(&value.to_string_lossy())) {
            true => arg.hide_env_values(true),
            false => arg,
        }
    });
    command.mut_subcommands(hide_passwords)
}

/// Returns clap's default template with sections in place of its single list of commands.
fn template(root: &Command) -> String {
    let styles = root.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let names = root.get_subcommands().map(|c| c.get_name().len());
    let name_width = names.max().unwrap_or(0);
    let indent = name_width + 4;
    let mut out = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    for (heading, names) in SECTIONS {
        out.push_str(&format!("{header}{heading}:{header:#}\n"));
        for command in members(root, names) {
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
        [] => (root.get_subcommands())
            .filter(|command| !has_section(command) && !command.is_hide_set())
            .collect(),
        _ => (names.iter())
            .filter_map(|name| root.find_subcommand(name))
            .collect(),
    }
}
