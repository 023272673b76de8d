//! Tests the checked fixes for unmodified programs, and when they are tried.

use std::fs;

use crate::programs::{assert_reports, directory, rowlock, run, shell_command};

#[test]
fn a_program_gets_a_lock_in_a_new_transaction() {
    let directory = directory();
    let command = shell_command("SELECT n FROM counter; UPDATE counter SET n = :last + 1");
    let options = ["--fixes", "auto", "--html", "report.html"];
    let (code, text) = run(directory.path(), &options, &command);
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    let expected = [
        "fix: with FOR UPDATE on `SELECT n FROM counter`",
        "in one transaction with the statements after it, the check holds",
    ];
    assert_reports(&(code, text), 1, &expected);
    let page = fs::read_to_string(directory.path().join("report.html")).unwrap();
    assert!(page.contains("<h2>Checked fixes</h2>"));
}

#[test]
fn an_expected_violation_gets_fixes_only_on_request() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/double-claim.toml");
    let directory = directory();
    let check = |when| {
        rowlock(
            directory.path(),
            &["check", file, "--format=json", "--fixes", when],
        )
    };
    assert!(!check("auto").1.contains(r#""type":"fixes""#));
    let expected = [
        r#""type":"fixes""#,
        r#""kind":"begin-immediate""#,
        r#""step":"find""#,
    ];
    assert_reports(&check("always"), 0, &expected);
}
