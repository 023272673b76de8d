//! The contents of `-h`, which fits on one screen. What is not listed here is only in `--help`.

use clap::{Arg, Command};

/// The commands that `rowlock -h` lists.
pub(super) const COMMANDS: [&str; 9] = [
    "run", "check", "replay", "bench", "scan", "accept", "show", "list", "locks",
];

/// The ID of an argument, and its summary.
type Entry = (&'static str, &'static str);

const SCAN: &[Entry] = &[
    (
        "traffic",
        "The command that sends requests to $BASE_URL, such as your tests",
    ),
    (
        "server",
        "Shell command that starts the application on $PORT",
    ),
    (
        "since",
        "Report only the races that are new since this Git reference",
    ),
    ("setup", "SQL file, directory of migrations, or SQL"),
    ("setup_command", "Shell command that creates the tables"),
    (
        "port",
        "Port to which the tests send requests, if it is fixed",
    ),
    ("only", "Scan only these routes, such as 'POST /orders/*'"),
    ("exclude", "Do not scan these routes"),
    (
        "ignore",
        "Table or column to leave out when results are compared",
    ),
    ("on", "Database: postgres, mysql or mariadb"),
];

const RUN: &[Entry] = &[
    ("command", "The program and its arguments"),
    ("setup", "SQL file, directory of migrations, or SQL"),
    ("setup_command", "Shell command that creates the tables"),
    ("rows", "Statement that inserts initial rows"),
    ("request", "HTTP request to send, as 'METHOD PATH [BODY]'"),
    (
        "enqueue",
        "SQL that adds a job, for workers that never exit",
    ),
    (
        "enqueue_command",
        "Shell command that adds jobs, instead of --enqueue",
    ),
    (
        "handled",
        "Event that a worker reports for each handled job",
    ),
    ("faults", "Faults to inject, such as delay,crash or none"),
    (
        "count",
        "Number of concurrent copies of the program or request",
    ),
    ("never", "Query that must never return a row"),
    ("at_end", "Query that must return no row at the end"),
    (
        "update_baseline",
        "Accept all findings, so that only new ones fail",
    ),
];

const CHECK: &[Entry] = &[
    ("paths", "Scenario files, or directories of them"),
    (
        "allow_programs",
        "Allow the files to start the programs that they name",
    ),
    (
        "variant",
        "Check only this variant of the scenario, such as its fix",
    ),
    ("guarantee", "Built-in checks to add, such as no-deadlock"),
];

/// The options that follow those of `scan`, `run` and `check`.
const SHARED: &[Entry] = &[
    (
        "on",
        "Database: simulated, as in sim:mysql, or real, as in postgres",
    ),
    ("isolation", "Isolation level, such as 'repeatable read'"),
    (
        "confirm",
        "Repeat a run that shows a bug on a real database server",
    ),
    ("max_time", "Time limit, such as 30s or 5min"),
    ("html", "Also write an HTML report"),
    ("format", "Output format"),
];

/// Hides all but the common options of `rowlock`, and of its commands `scan`, `run` and `check`.
pub(super) fn shorten(root: Command) -> Command {
    root.mut_args(|arg| {
        if arg.get_id() == "verbose" {
            arg.help("Show all details")
                .help_heading(None)
                .display_order(100)
        } else {
            arg.hide_short_help(true)
        }
    })
    .after_help("`rowlock COMMAND -h` describes a command. `rowlock --help` lists all commands.")
    .mut_subcommands(|command| match command.get_name() {
        "scan" => command.mut_args(|arg| summarize(arg, SCAN)),
        "run" => command.mut_args(|arg| summarize(arg, RUN)),
        "check" => command.mut_args(|arg| summarize(arg, CHECK)),
        _ => command,
    })
}

fn summarize(arg: Arg, own: &[Entry]) -> Arg {
    let mut entries = own.iter().chain(SHARED).enumerate();
    match entries.find(|(_, (id, _))| arg.get_id() == id) {
        Some((position, (_, summary))) => arg
            .help(*summary)
            .help_heading(None)
            .display_order(position)
            .hide_env(true),
        None => arg.hide_short_help(true),
    }
}
