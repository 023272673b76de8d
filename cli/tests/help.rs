//! Tests that `-h` fits on one screen, and that `--help` has the rest.

use std::collections::BTreeSet;
use std::path::Path;

use crate::programs::rowlock;

fn help(command: &[&str], flag: &str) -> String {
    let (code, text) = rowlock(Path::new("."), &[command, &[flag]].concat());
    assert_eq!(code, 0, "{text}");
    text
}

/// Returns the long options that `--help` lists for a command.
pub(crate) fn options(command: &str) -> BTreeSet<String> {
    let text = help(&[command], "--help");
    let (_, list) = text.split_once("Usage:").unwrap();
    let entries = list
        .lines()
        .filter_map(|line| line.strip_prefix("      --"));
    entries
        .map(|entry| format!("--{}", entry.split(' ').next().unwrap()))
        .collect()
}

#[test]
fn the_short_help_is_one_screen_with_the_examples_first() {
    for command in [&[][..], &["scan"], &["run"], &["check"]] {
        let text = help(command, "-h");
        assert!(text.lines().count() <= 36, "{text}");
        assert_eq!(text.lines().nth(2), Some("Examples:"), "{text}");
        assert!(text.contains("--help"), "{text}");
    }
}

#[test]
fn the_first_example_of_run_checks_a_worker() {
    for flag in ["-h", "--help"] {
        let text = help(&["run"], flag);
        let first = text.split("\n  rowlock run ").nth(1).unwrap();
        assert!(first.contains("--handled 'job {n} handled'"), "{text}");
    }
}

#[test]
fn the_help_begins_with_the_main_commands() {
    for flag in ["-h", "--help"] {
        let text = help(&[], flag);
        assert!(text.contains("Examples:\n  rowlock run "), "{text}");
        let (_, list) = text.split_once("Main commands:\n").unwrap();
        let names = list
            .lines()
            .filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
        let names = Vec::from_iter(names.filter(|name| !name.is_empty()).take(4));
        assert_eq!(names, ["run", "check", "replay", "bench"], "{text}");
    }
}

#[test]
fn the_help_of_an_option_prints_the_placeholder_for_a_job() {
    let text = help(&["run"], "--help");
    let (_, list) = text.split_once("Usage:").unwrap();
    assert_eq!(list.matches(" {n}").count(), 4, "{text}");
}

#[test]
fn run_does_not_list_the_options_that_it_rejects() {
    for option in ["--variant", "--random"] {
        assert!(options("check").contains(option), "{option}");
        assert!(!options("run").contains(option), "{option}");
    }
}

#[test]
fn the_options_for_tuning_are_the_last_ones_of_a_command() {
    for command in ["run", "check"] {
        let text = help(&[command], "--help");
        let (_, rest) = text.split_once("\nTuning the search:\n").unwrap();
        let (tuning, _) = rest.split_once("\nGlobal options:\n").unwrap();
        let entries = tuning
            .lines()
            .filter_map(|line| line.strip_prefix("      --"));
        let names = Vec::from_iter(entries.filter_map(|entry| entry.split(' ').next()));
        let expected = [
            "reduce",
            "granularity",
            "jobs",
            "max-states",
            "max-depth",
            "program-repeats",
        ];
        assert_eq!(names, expected, "{text}");
    }
}

#[test]
fn expert_options_and_tools_are_only_in_the_long_help() {
    for (command, common, expert) in [
        (&[][..], "  replay ", "  merge "),
        (&["scan"], "--server <", "--shard <"),
        (&["run"], "--setup-command <", "--reduce <"),
        (&["run"], "--faults <", "--header <"),
        (&["run"], "--enqueue-command <", "--ignore <"),
        (&["check"], "--variant <", "--shard <"),
    ] {
        let short = help(command, "-h");
        let long = help(command, "--help");
        assert!(short.contains(common) && !short.contains(expert), "{short}");
        assert!(long.contains(common) && long.contains(expert), "{long}");
    }
}
