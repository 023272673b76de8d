//! Tests that the built-in checks work with whatever the scenarios contain.

use std::fs;
use std::path::Path;

use serde_json::Value;

/// Returns the JSON record of each case. No case may end with an internal error.
fn check(path: &Path, options: &str) -> Vec<Value> {
    let output = crate::rowlock_command()
        .args(["check", "--format", "json", "--threads", "1"])
        .arg(path)
        .args(options.split(' '))
        .output()
        .unwrap();
    let lines = std::str::from_utf8(&output.stdout).unwrap().lines();
    let mut records: Vec<Value> = lines
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let internal = records.iter().find(|line| line["type"] == "internal-error");
    assert_eq!(internal, None, "{options}");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(matches!(output.status.code(), Some(0 | 1 | 3)), "{errors}");
    records.retain(|line| line["type"] == "case");
    records
}

#[test]
#[ignore = "long"]
fn the_corpus_runs_under_all_built_in_checks() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios");
    let cases = check(&corpus, "--guarantee all --max-states 40");
    assert!(cases.len() > 500, "{} cases", cases.len());
}

/// A statement is traced when it runs, but not when the explorer looks for its preemption points.
#[test]
#[ignore = "long"]
fn a_traced_statement_may_read_the_clock_and_the_session() {
    let mysql = [
        "due < NOW()",
        "due < UTC_TIMESTAMP(6) AND due < CURDATE() AND CURTIME() IS NOT NULL",
        "runs < UNIX_TIMESTAMP() AND due < SYSDATE()",
        "runs <= LAST_INSERT_ID() + CONNECTION_ID()",
        "runs < coalesce(@most, 5) AND UUID() <> '' AND @@autocommit",
    ];
    let postgres = ["due < now() AND due < statement_timestamp() AND due < clock_timestamp()"];
    let sqlite = ["due < datetime('now') AND runs <= last_insert_rowid() + 5"];
    let directory = tempfile::tempdir().unwrap();
    let mut count = 0;
    for (database, conditions) in [
        ("mysql", &mysql[..]),
        ("mariadb", &mysql[..1]),
        ("postgres", &postgres),
        ("sqlite", &sqlite),
    ] {
        let statements = [
            "UPDATE job SET runs = runs + 1, due = NULL WHERE ?",
            "DELETE FROM job WHERE ?",
            "INSERT INTO log SELECT runs FROM job WHERE ?",
        ];
        for condition in conditions {
            for sql in statements.map(|sql| sql.replace('?', condition)) {
                let scenario = format!(
                    "title = 't'\ndatabases = ['{database}']\nsetup = \"\
                     CREATE TABLE job (id int PRIMARY KEY, runs int, due timestamp NULL); \
                     CREATE TABLE log (runs int); \
                     INSERT INTO job VALUES (1, 0, '2020-01-01'), (2, 0, '2020-01-01')\"\n\
                     process = [{{ name = 'p', count = 2, step = [{{ sql = {sql:?} }}] }}]\n"
                );
                count += 1;
                fs::write(directory.path().join(format!("{count}.toml")), scenario).unwrap();
            }
        }
    }
    for guarantees in ["anomalies", "no-starvation", "all"] {
        let cases = check(directory.path(), &format!("--guarantee {guarantees}"));
        assert_eq!(cases.len(), count);
        for case in cases {
            let verdict = case["verdict"].as_str();
            assert!(matches!(verdict, Some("holds" | "violated")), "{case}");
        }
    }
}

/// These servers skip a write that changes nothing, which must not count as a process that gave up.
#[test]
fn a_lost_update_that_stores_an_equal_value_is_a_race() {
    let directory = tempfile::tempdir().unwrap();
    let writes = [
        ("sqlite", "UPDATE t SET n = :read.n + 1"),
        (
            "sqlite",
            "INSERT INTO t VALUES (1, 0) ON CONFLICT DO UPDATE SET n = :read.n + 1",
        ),
        (
            "mysql",
            "INSERT INTO t VALUES (1, 0) ON DUPLICATE KEY UPDATE n = :read.n + 1",
        ),
        ("mysql", "REPLACE INTO t VALUES (1, :read.n + 1)"),
    ];
    for (number, (database, sql)) in writes.iter().enumerate() {
        let scenario = format!(
            "title = 't'\ndatabases = ['{database}']\nguarantees = ['no race']\n\
             setup = 'CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0)'\n\
             process = [{{ name = 'p', count = 2, step = [\
             {{ name = 'read', sql = 'SELECT n FROM t' }}, {{ sql = '{sql}' }}] }}]\n"
        );
        fs::write(directory.path().join(format!("{number}.toml")), scenario).unwrap();
    }
    let cases = check(directory.path(), "--max-states 1000");
    assert_eq!(cases.len(), writes.len());
    for case in cases {
        assert_eq!(case["property"], "no race", "{case}");
    }
}
