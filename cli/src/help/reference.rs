//! Generates the reference of the command line from the definitions of the commands.

use clap::{Arg, Command};

use super::{SECTIONS, definitions, members};

const INTRODUCTION: &str = "\
# The command line

<!-- cli/src/help/reference.rs generates this page from the help of the commands. -->

This page lists every command, option and environment variable. `rowlock COMMAND --help` prints the same descriptions, and `-h` prints only the common options.
";

const VARIABLES_INTRODUCTION: &str = "\
An option on the command line overrides its variable, and an empty variable counts as unset. The packages for Rust, Python and Node.js run the command, so its
variables apply to their tests too. For example, `ROWLOCK_MAX_TIME=2min cargo test` limits every check in a test suite. The crate `rowlock-embedded` runs no
command, and reads only `ROWLOCK_OPTIONS`, `ROWLOCK_PLANS`, `ROWLOCK_REPLAY` and the variables for versions and real servers.

The variables that Rowlock sets for a program that it checks are in [the reference for programs](programs.md).
";

/// The variables that clap does not know, because the libraries, the packages or the installer read them.
/// Each entry has names that are separated by spaces, and their meaning in Markdown.
const VARIABLES: [(&str, &str); 18] = [
    (
        "ROWLOCK_PLANS",
        "The default of `--plans`. The key `plans` of a scenario file overrides it.",
    ),
    (
        "ROWLOCK_POSTGRES_VERSION ROWLOCK_MYSQL_VERSION ROWLOCK_MARIADB_VERSION",
        "The version that a simulator models, unless the scenario file or `--on` names one.",
    ),
    (
        "ROWLOCK_POSTGRES_BIN ROWLOCK_MYSQL_BIN ROWLOCK_MARIADB_BIN",
        "The directory to search first for the programs of a real server. Rowlock also searches `PATH`, the \
         directories of the system's packages, and the downloaded servers.",
    ),
    (
        "ROWLOCK_PGBOUNCER",
        "The `pgbouncer` executable to try first, of version 1.21 or later.",
    ),
    (
        "ROWLOCK_SERVERS",
        "The directory of downloaded servers. By default, Rowlock searches both \
         `$XDG_CACHE_HOME/rowlock/servers` and `/var/cache/rowlock/servers`.",
    ),
    (
        "XDG_CACHE_HOME",
        "The directory in whose subdirectory `rowlock` the files of a newly initialized server are cached. The \
         default is `~/.cache`.",
    ),
    (
        "ROWLOCK_POSTGRES_URL",
        "An existing database that `--on postgres` and `--confirm` use instead of a temporary server. Rowlock \
         **drops everything in it**, and therefore accepts only one that you have marked as disposable; see \
         `rowlock replay`. A value that the URL omits comes from PostgreSQL's usual variables, such as `PGHOST` \
         and `PGPASSWORD`.",
    ),
    (
        "ROWLOCK_UNCONFINED",
        "With `1`, programs run without confinement, so **every run changes your real files**. Systems that cannot \
         confine programs, such as macOS, require this.",
    ),
    (
        "ROWLOCK_SUPERVISOR",
        "With `off`, Rowlock does not control the clocks, threads and random numbers of programs, so no lease \
         or timeout expires. This also requires `ROWLOCK_UNCONFINED=1`.",
    ),
    (
        "ROWLOCK_FORKS",
        "With `off`, Rowlock does the imports of a Python program in every run, instead of \
         [forking](programs.md#starts-of-python) a process that has done them.",
    ),
    (
        "ROWLOCK_OPTIONS",
        "Options that are added to every check of a Rust, Python or Node.js test, such as `-v --confirm`. See \
         [examining a failed test](../failures.md#examining-a-failed-test).",
    ),
    (
        "ROWLOCK_DEBUG",
        "The name of a process, such as `worker-1`, to run in a debugger once a bug is found.",
    ),
    (
        "ROWLOCK_REPLAY",
        "A schedule file that a failed check of programs or a failed test has saved. That check then runs only \
         the saved order, and cannot pass.",
    ),
    (
        "ROWLOCK_REGRESSIONS",
        "The directory of the regression files of tests, or `off`. The default is `rowlock-regressions`.",
    ),
    (
        "ROWLOCK_BIN",
        "The `rowlock` executable that the packages for Rust, Python and Node.js run. By default, each runs its \
         own, and those for Rust and Python also search `PATH`.",
    ),
    (
        "ROWLOCK_INSTALL_DIR ROWLOCK_DOWNLOAD_URL",
        "The directory into which the script `install.sh` of a release puts the command, by default \
         `~/.local/bin`, and the location from which it downloads its archive.",
    ),
    (
        "NO_COLOR CLICOLOR_FORCE",
        "Turn colors off and on, unless `--color` is `always` or `never`.",
    ),
    (
        "GITHUB_WORKSPACE",
        "The directory to which the paths in GitHub annotations and SARIF are relative. The default is the \
         current directory.",
    ),
];

/// Converts plain text of the help to Markdown. Options become code, so that they keep both hyphens.
fn markdown(text: &str) -> String {
    let word = |word: &str| {
        let name = word.trim_end_matches(|c: char| !c.is_alphanumeric());
        match word.split_at(name.len()) {
            (option, rest) if option.starts_with("--") => format!("`{option}`{rest}"),
            _ => word.replace('*', "\\*").replace('<', "\\<"),
        }
    };
    let parts = text.split('`').enumerate().map(|(at, part)| match at % 2 {
        0 => Vec::from_iter(part.split(' ').map(word)).join(" "),
        _ => part.to_owned(),
    });
    Vec::from_iter(parts).join("`")
}

fn row(cells: &[&str]) -> String {
    let cells = Vec::from_iter(cells.iter().map(|cell| cell.replace('|', "\\|")));
    format!("| {} |\n", cells.join(" | "))
}

fn table_head(cells: &[&str]) -> String {
    format!("\n{}{}", row(cells), row(&vec!["---"; cells.len()]))
}

/// Formats each of `names` as code, and separates them by commas.
fn code_list<T: std::fmt::Display>(names: impl IntoIterator<Item = T>) -> String {
    Vec::from_iter(names.into_iter().map(|name| format!("`{name}`"))).join(", ")
}

/// Formats a text of the help that has a heading and indented lines, such as the examples, as a block of code.
/// The block has no fence, because the tests of the manual run every fenced block.
fn block(text: &str) -> String {
    let lines = text.lines().skip(1).map(|line| format!("  {line}\n"));
    format!("\n{}", String::from_iter(lines))
}

/// Returns an argument without its value, as in `--setup`.
fn name(arg: &Arg) -> String {
    arg.get_long()
        .map_or_else(|| arg.to_string(), |long| format!("--{long}"))
}

/// Returns the row that describes an argument.
fn argument_row(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help());
    let mut text =
        markdown(&help.expect("an argument has a help").to_string()).replace("\n\n", " ");
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let values = Vec::from_iter(values.iter().filter(|value| !value.is_hide_set()).map(
            |value| {
                let help = value.get_help().map(|help| format!(" ({help})"));
                format!("`{}`{}", value.get_name(), help.unwrap_or_default())
            },
        ));
        if !values.is_empty() {
            text += &format!(" [values: {}]", values.join(", "));
        }
        let defaults = arg.get_default_values();
        if !defaults.is_empty() && !arg.is_hide_default_value_set() {
            let defaults = code_list(defaults.iter().map(|value| value.to_string_lossy()));
            text += &format!(" [default: {defaults}]");
        }
    }
    if let Some(variable) = arg.get_env() {
        text += &format!(" [variable: `{}`]", variable.to_string_lossy());
    }
    let short = arg.get_short().map(|letter| format!("-{letter}"));
    row(&[
        &code_list(short.into_iter().chain([arg.to_string()])),
        &text,
    ])
}

/// Returns the arguments that the help of `command` lists, without those that every command has.
fn own_arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    let is_own = |arg: &&Arg| !arg.is_hide_set() && !arg.is_global_set() && arg.get_id() != "help";
    command.get_arguments().filter(is_own)
}

/// Renders one table for each heading of `arguments`, in the order of the help.
fn tables(arguments: &[&Arg]) -> String {
    let mut tables = vec![("Arguments and options", String::new())];
    for arg in arguments {
        let heading = arg.get_help_heading().unwrap_or(tables[0].0);
        match tables.iter_mut().find(|(known, _)| *known == heading) {
            Some((_, rows)) => rows.push_str(&argument_row(arg)),
            None => tables.push((heading, argument_row(arg))),
        }
    }
    let tables = tables.iter().filter(|(_, rows)| !rows.is_empty());
    tables
        .map(|(heading, rows)| table_head(&[heading, "Meaning"]) + rows)
        .collect()
}

/// Returns the words that start a command, as in `rowlock bench claims`.
fn path(command: &Command) -> &str {
    command.get_bin_name().expect("the commands are built")
}

fn link(command: &Command) -> String {
    format!(
        "[`{}`](#{})",
        path(command),
        path(command).replace(' ', "-")
    )
}

/// Returns `command` itself, or its subcommands if it has any.
fn leaves(command: &Command) -> Vec<&Command> {
    if command.has_subcommands() {
        command.get_subcommands().flat_map(leaves).collect()
    } else {
        vec![command]
    }
}

/// Renders a command. It only names the options that `first`, the first command of the page, describes in the same way.
fn section(command: &Command, first: &Command) -> String {
    let about = command.get_long_about().or(command.get_about());
    let about = about.expect("a command has a help").to_string();
    let (summary, details) = about.split_once("\n\n").unwrap_or((&about, ""));
    let mut text = format!("\n## `{}`\n\n{}.\n", path(command), markdown(summary));
    for paragraph in details.split_terminator("\n\n") {
        text += &format!("\n{}\n", markdown(paragraph));
    }
    text += &format!("\n    {}\n", command.clone().render_usage());
    if let Some(examples) = command.get_after_help() {
        text += &format!("\nExamples:\n{}", block(&examples.to_string()));
    }
    let described = Vec::from_iter(own_arguments(first).map(argument_row));
    let is_repeated =
        |arg: &&Arg| path(command) != path(first) && described.contains(&argument_row(arg));
    let (repeated, own): (Vec<_>, Vec<_>) = own_arguments(command).partition(is_repeated);
    text += &tables(&own);
    if !repeated.is_empty() {
        let names = code_list(repeated.into_iter().map(name));
        text += &format!(
            "\nThese options are the same as for {}: {names}.\n",
            link(first)
        );
    }
    text
}

/// Renders the variables that are the defaults of options of `commands`, and then all others.
fn variables(commands: &[&Command]) -> String {
    let mut defaults: Vec<(String, String, Vec<&str>)> = Vec::new();
    for command in commands {
        for arg in own_arguments(command) {
            let Some(variable) = arg.get_env().map(|name| name.to_string_lossy()) else {
                continue;
            };
            match defaults.iter_mut().find(|(known, ..)| *known == variable) {
                Some((.., readers)) => readers.push(command.get_name()),
                None => defaults.push((variable.into_owned(), name(arg), vec![command.get_name()])),
            }
        }
    }
    let mut text = format!("\n## Environment variables\n\n{VARIABLES_INTRODUCTION}");
    text += &table_head(&["Variable", "Is the default of", "In the commands"]);
    for (variable, option, readers) in defaults {
        text += &row(&[
            &code_list([variable]),
            &code_list([option]),
            &code_list(readers),
        ]);
    }
    text += &table_head(&["Variable", "Meaning"]);
    for (names, meaning) in VARIABLES {
        text += &row(&[&code_list(names.split(' ')), meaning]);
    }
    text
}

fn page() -> String {
    let mut root = definitions().disable_help_subcommand(true);
    root.build();
    let listed = SECTIONS.iter().flat_map(|(_, names)| members(&root, names));
    let commands = Vec::from_iter(listed.flat_map(leaves));
    let mut text = INTRODUCTION.to_owned() + &table_head(&["Command", "Purpose"]);
    for command in &commands {
        let about = command.get_about().expect("a command has a help");
        text += &row(&[&link(command), &markdown(&about.to_string())]);
    }
    text.extend(commands.iter().map(|command| section(command, commands[0])));
    let global = Vec::from_iter(root.get_arguments().filter(|arg| arg.is_global_set()));
    text += &format!(
        "\n## Global options\n\nEvery command has these options.\n{}",
        tables(&global)
    );
    let exit_codes = root.get_after_help().expect("the help has the exit codes");
    text += &format!("\n## Exit codes\n{}", block(&exit_codes.to_string()));
    text + &variables(&commands)
}

#[test]
fn the_committed_reference_of_the_command_line_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/cli.md");
    expect_test::expect_file![path].assert_eq(&page());
}

#[test]
fn plain_text_keeps_its_meaning_in_markdown() {
    let text = "see --on, `a * --b`, or 'job * <n>'";
    assert_eq!(markdown(text), "see `--on`, `a * --b`, or 'job \\* \\<n>'");
    assert_eq!(row(&["`PATH|SQL`"]), "| `PATH\\|SQL` |\n");
}
