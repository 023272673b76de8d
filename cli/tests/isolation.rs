//! Tests that `--isolation` sets the level of a scenario file, as it does that of a program.

use std::fs;

use crate::programs::{assert_reports, directory, rowlock};

/// A write skew, which only SERIALIZABLE prevents.
const SKEW: &str = "
title = 't'
databases = ['postgres', 'sqlite']
setup = 'CREATE TABLE t (n int)'
never = [{ name = 'two', sql = 'SELECT 1 FROM t WHERE (SELECT count(*) FROM t) > 1' }]
expect.postgres = 'violated: two'
variant = [{ name = 'fixed', isolation = ['serializable'] }]

[[process]]
name = 'p'
count = 2
step = [
    { sql = 'BEGIN' },
    { sql = 'INSERT INTO t SELECT 1 WHERE NOT EXISTS (SELECT 1 FROM t)', on_error = 'continue' },
    { sql = 'COMMIT', on_error = 'continue' },
]
";

fn check(options: &[&str]) -> (i32, String) {
    let directory = directory();
    fs::write(directory.path().join("skew.toml"), SKEW).unwrap();
    rowlock(
        directory.path(),
        &[&["check", "skew.toml"], options].concat(),
    )
}

#[test]
fn a_listed_level_keeps_its_expectation() {
    assert_reports(
        &check(&["--isolation=read committed"]),
        0,
        &["violated: two", "1 case"],
    );
}

#[test]
fn a_level_that_the_file_does_not_list_must_hold() {
    let violated = check(&["--isolation=repeatable read"]);
    assert_reports(
        &violated,
        1,
        &["postgres/repeatable read", "violated: two", "1 case"],
    );
    let holds = check(&["--isolation=serializable", "--on=sim:postgres"]);
    assert_reports(&holds, 0, &["2 passed"]);
}

#[test]
fn a_level_at_which_nothing_can_run_is_an_error() {
    for option in ["--variant=fixed", "--on=sim:sqlite"] {
        assert_reports(
            &check(&["--isolation=repeatable read", option]),
            2,
            &["no case matches"],
        );
    }
}

#[test]
fn no_case_passes_at_a_level_that_all_its_processes_override() {
    let directory = directory();
    let text = format!("{SKEW}isolation = 'serializable'");
    fs::write(directory.path().join("skew.toml"), text).unwrap();
    let arguments = ["check", "skew.toml", "--isolation=repeatable read"];
    assert_reports(
        &rowlock(directory.path(), &arguments),
        2,
        &["no case matches"],
    );
}
