//! Tests that every kind of input file is read as editors and shells save it.

use std::fs::{self, File};

use tempfile::TempDir;

use crate::programs::{assert_reports, rowlock};

const SETUP: &str = "-- Auftr\u{e4}ge\nCREATE TABLE job (runs int);\nINSERT INTO job VALUES (0);\n";

const SCENARIO: &str = r#"title = "t"
databases = ["postgres"]
setup_file = "schema.sql"
never = [{ name = "twice", sql = "SELECT runs FROM job WHERE runs > 1" }]

[[process]]
name = "worker"
count = 2
step = [{ sql = "UPDATE job SET runs = runs + 1" }]
"#;

const SPEC: &str = "setup { CREATE TABLE t (n int) }\nsession s\nstep a { SELECT 1 }\n";

const SCHEDULE: &str = "rowlock schedule 1 \ntitle: t\ndatabase: postgres\n\
                        isolation: read committed\nprocess p\n\nevents\np s #0: SELECT 1\n";

fn directory(files: &[(&str, &str)], encode: fn(&str) -> Vec<u8>) -> TempDir {
    let directory = TempDir::new().unwrap();
    for (name, text) in files {
        fs::write(directory.path().join(name), encode(text)).unwrap();
    }
    directory
}

fn plain(text: &str) -> Vec<u8> {
    text.into()
}

fn as_notepad(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).into()
}

fn as_powershell(text: &str) -> Vec<u8> {
    let text = String::from_utf8(as_notepad(text)).unwrap();
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn every_kind_of_file_may_have_a_byte_order_mark() {
    let files = [
        ("schema.sql", SETUP),
        ("a.toml", SCENARIO),
        ("a.spec", SPEC),
        ("a.schedule", SCHEDULE),
        ("rowlock.toml", "fail-on = \"violated\"\n"),
        ("rowlock-baseline.txt", "# Nothing is accepted.\n"),
    ];
    let directories = [plain, as_notepad, as_powershell].map(|encode| directory(&files, encode));
    for (arguments, code) in [
        (&["check", "a.toml"][..], 1),
        (&["spec", "a.spec", "--on", "sim"], 0),
        (&["show", "a.schedule"], 0),
    ] {
        let expected = rowlock(directories[0].path(), arguments);
        assert_eq!(expected.0, code, "{}", expected.1);
        for directory in &directories[1..] {
            assert_eq!(rowlock(directory.path(), arguments), expected);
        }
    }
}

#[test]
fn another_encoding_gets_its_line_and_a_remedy() {
    let directory = directory(&[("a.toml", SCENARIO)], plain);
    fs::write(directory.path().join("schema.sql"), b"\n-- Auftr\xe4ge\n").unwrap();
    let result = rowlock(directory.path(), &["check", "a.toml"]);
    assert_reports(&result, 2, &["line 2 is not valid UTF-8", "--hex-blob"]);
}

#[test]
fn extensions_ignore_letter_case() {
    let scenario = SCENARIO.replace("setup_file = \"schema.sql\"", "setup = \"my schema.SQL\"");
    let files = [
        ("my schema.SQL", SETUP),
        ("Race.TOML", &scenario),
        ("A.Spec", SPEC),
    ];
    let directory = directory(&files, plain);
    let run = |arguments: &[&str]| rowlock(directory.path(), arguments);
    assert_reports(&run(&["check", "."]), 1, &["Race.TOML", "A.Spec", "twice"]);
    let overwriting = run(&["check", "--html", "Race.TOML", "A.Spec"]);
    assert_reports(&overwriting, 2, &["expected the name of the report"]);
}

#[test]
fn all_options_take_the_same_durations() {
    let directory = directory(&[], plain);
    let run = |option, value| rowlock(directory.path(), &["run", option, value, "--", "true"]);
    for option in ["--max-time", "--max-delay", "--program-timeout"] {
        assert_eq!(run(option, "5m"), run(option, "5min"));
        assert_reports(&run(option, "5"), 2, &["invalid duration `5`"]);
    }
}

#[test]
fn each_kind_of_file_has_a_limit_on_its_size() {
    for (name, limit_mib, arguments) in [
        ("b.toml", 16, &["check", "b.toml"][..]),
        ("b.spec", 16, &["spec", "b.spec", "--on", "sim"]),
        ("rowlock.toml", 16, &["check", "a.toml"]),
        ("rowlock-baseline.txt", 16, &["check", "a.toml"]),
        ("schema.sql", 64, &["check", "a.toml"]),
        ("b.schedule", 64, &["show", "b.schedule"]),
        ("b.json", 512, &["accept", "b.json"]),
    ] {
        let directory = directory(&[("a.toml", SCENARIO), ("schema.sql", SETUP)], plain);
        let file = File::create(directory.path().join(name)).unwrap();
        file.set_len((limit_mib << 20) + 1).unwrap();
        let message = format!("larger than {limit_mib} MiB");
        assert_reports(&rowlock(directory.path(), arguments), 2, &[&message]);
    }
}
