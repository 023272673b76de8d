//! Checks the location and message of each kind of error in scenario and schedule files.

use proptest::prelude::*;
use rowlock_model::Dialect;
use rowlock_scenarios::scenario::When;
use rowlock_scenarios::schedule::ScheduleFile;
use rowlock_scenarios::{Scenario, Source};

/// A valid scenario. The tests introduce errors by replacing parts of it.
const VALID_SCENARIO: &str = r"title = 'two workers'
databases = ['postgres', 'mysql']
setup = '''
CREATE TABLE job (id INT PRIMARY KEY, owner TEXT);
'''

[[process]]
name = 'worker'
count = 2
vars = { seen = 0 }

[[process.step]]
name = 'look'
sql = '''
SELECT id FROM job
LIMIT 1
'''
set = { seen = 'seen + 1' }

[[process.step]]
name = 'take'
when = 'look.rows > 0'
sql = '''UPDATE job SET owner = :process WHERE id = :look.id'''
retry = ['serialization']

[[never]]
name = 'one owner'
event = 'take.affected == 1'
at_most = 1

[[pinned]]
name = 'as reported'
schedule = 'worker-1:look +5s worker-1:take'
outcome = { 'postgres' = ['1 row (1)', 'ok', '1 affected'] }

[expect]
'postgres' = 'violated: one owner'
";

/// Returns the error message for the valid scenario with `old` replaced by `new`.
fn error_message(old: &str, new: &str) -> String {
    assert_eq!(
        VALID_SCENARIO.matches(old).count(),
        1,
        "`{old}` must occur exactly once"
    );
    match Scenario::parse(Source::new("x.toml", VALID_SCENARIO.replace(old, new))) {
        Ok(_) => "nothing".into(),
        Err(error) => error.to_string(),
    }
}

#[test]
fn base_scenario_is_valid() {
    let scenario = Scenario::parse(Source::new("x.toml", VALID_SCENARIO))
        .expect("the scenario should be valid");
    assert_eq!(scenario.cases.len(), 2);
}

/// Checks the error message for each `(old, new, expected)` edit of the valid scenario.
#[track_caller]
fn assert_scenario_errors(table: &[(&str, &str, &str)]) {
    let mut mismatches = Vec::new();
    for &(old, new, expected) in table {
        let message = error_message(old, new);
        if message != expected {
            mismatches.push(format!(
                "{old:?} -> {new:?}\n  expected {expected:?}\n  actual   {message:?}"
            ));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

#[test]
fn toml_syntax_and_key_errors() {
    assert_scenario_errors(&[
        (
            "count = 2",
            "count = ",
            "x.toml:9:9: string values must be quoted, expected literal string",
        ),
        (
            "count = 2",
            "counts = 2",
            "x.toml:9:1: a process does not accept the key `counts`\n    help: did you mean `count`?",
        ),
        (
            "count = 2",
            "count = 'two'",
            "x.toml:9:9: `count` must be an integer, not text",
        ),
        (
            "count = 2",
            "count = 0",
            "x.toml:9:9: `count` must be between 1 and 16",
        ),
        (
            "title = 'two workers'",
            "source = []",
            "x.toml:1:1: a scenario requires the key `title`",
        ),
    ]);
}

#[test]
fn database_isolation_and_error_class_name_errors() {
    assert_scenario_errors(&[
        (
            "'mysql']",
            "'oracle']",
            "x.toml:2:26: unknown database `oracle`; expected one of: postgres, mysql, mariadb, sqlite",
        ),
        (
            "'mysql']",
            "'postgres']",
            "x.toml:2:26: `postgres` is listed twice",
        ),
        (
            "setup = '''",
            "isolation = ['snapshot']\nsetup = '''",
            "x.toml:3:14: unknown isolation level `snapshot`; expected one of: read uncommitted, read committed, repeatable read, serializable",
        ),
        (
            "'mysql']\n",
            "'sqlite']\nisolation = ['read committed']\n",
            "x.toml:3:14: sqlite does not support isolation level `read committed`",
        ),
        (
            "['serialization']",
            "['serialisation']",
            "x.toml:24:10: unknown error class `serialisation`; did you mean `serialization`?",
        ),
    ]);
}

#[test]
fn expression_and_binding_errors_are_located_within_strings() {
    assert_scenario_errors(&[
        (
            "'look.rows > 0'",
            "'lok.rows > 0'",
            "x.toml:22:9: unknown step `lok`; did you mean `look`?",
        ),
        (
            "'look.rows > 0'",
            "'look.rows > \"a\"'",
            "x.toml:22:21: expected a value\n    help: use single quotes for string literals",
        ),
        (
            "'look.rows > 0'",
            "'look.rows > '",
            "x.toml:22:21: expected a value",
        ),
        (
            "'look.rows > 0'",
            "'look.rows > 0.5'",
            "x.toml:22:21: not a valid 64-bit integer\n    help: calculate with other types in a \
             query, as in `SELECT total + 0.5 <= 9 AS fits`",
        ),
        (
            "'look.rows > 0'",
            "'look.rows > 10x'",
            "x.toml:22:21: not a valid 64-bit integer\n    help: write a number with digits only, or \
             put text in quotes",
        ),
        (
            "'look.rows > 0'",
            "'look.rows > 0 0'",
            "x.toml:22:23: expected an operator or the end of the expression",
        ),
        (
            "'look.rows > 0'",
            "'look.rows'",
            "x.toml:22:9: expected a condition, found a number",
        ),
        (
            "'look.rows > 0'",
            "'look.rows > process'",
            "x.toml:22:9: cannot compare a number with text",
        ),
        (
            "'look.rows > 0'",
            "'0 < look.rows < 5'",
            "x.toml:22:23: comparisons cannot be chained\n    help: join them with `and`",
        ),
        (
            "'look.rows > 0'",
            "'take.rows > 0'",
            "x.toml:22:9: the result of step `take` is not available until that step has run",
        ),
        (
            "'look.rows > 0'",
            "'look > 0'",
            "x.toml:22:9: `look` is a step; select one of its attributes, as in `look.rows`",
        ),
        (
            "'look.rows > 0'",
            "'look.rows > 0 ; 1'",
            "x.toml:22:23: unexpected character `;` in expression\n    help: an expression such as \
             `when` is not SQL; write `step.column` for a value that an earlier step returned, as \
             in `count.n < find.max_uses`, and join conditions with `and` or `or`",
        ),
        (
            "'look.rows > 0'",
            "'look.rows > 99999999999999999999'",
            "x.toml:22:21: not a valid 64-bit integer\n    help: calculate with other types in a \
             query, as in `SELECT total + 0.5 <= 9 AS fits`",
        ),
        (
            ":look.id'''",
            ":lok.id'''",
            "x.toml:23:53: unknown step `lok`; did you mean `look`?",
        ),
        (
            "LIMIT 1\n",
            "LIMIT :n\n",
            "x.toml:16:7: unknown variable `n`",
        ),
        (
            "LIMIT 1\n",
            "LIMIT $1\n",
            "x.toml:16:7: this postgres placeholder has no argument\n    help: bind a value with `:name`",
        ),
        (
            "LIMIT 1\n",
            "LIMIT ?\n",
            "x.toml:16:7: this mysql placeholder has no argument\n    help: bind a value with `:name`",
        ),
        (
            "LIMIT 1\n",
            "LIMIT 1;\nSELECT 2\n",
            "x.toml:17:1: `sql` must be a single statement; use `batch` for several",
        ),
        (
            "'seen + 1'",
            "'sen + 1'",
            "x.toml:18:17: unknown variable `sen`; did you mean `seen`?",
        ),
    ]);
}

#[test]
fn step_and_process_errors() {
    assert_scenario_errors(&[
        (
            "name = 'take'",
            "name = 'look'",
            "x.toml:21:8: duplicate step name `look`",
        ),
        (
            "name = 'take'",
            "name = 'crash'",
            "x.toml:21:8: `crash` is a reserved word and cannot name a step",
        ),
        (
            "name = 'take'",
            "name = 'take it'",
            "x.toml:21:8: `take it` is not a valid name for a step: use only letters, digits and `_`",
        ),
        (
            "retry = ['serialization']",
            "app = 'x'",
            "x.toml:20:1: a step cannot have both `sql` and `app`",
        ),
        (
            "retry = ['serialization']",
            "session = 2",
            "x.toml:24:1: the process has no session 2; increase `sessions`",
        ),
        (
            "retry = ['serialization']",
            "on_error = 'go on'",
            "x.toml:24:12: expected `stop` or `continue`, found `go on`",
        ),
        (
            "name = 'worker'",
            "name = '1st'",
            "x.toml:8:8: `1st` is not a valid process name: start with a letter and use only letters, digits, `_` and `-`",
        ),
        (
            "count = 2",
            "until = 'true'",
            "x.toml:9:1: `until` requires `repeat = true`",
        ),
        (
            "count = 2",
            "skew = '20s'",
            "x.toml:9:8: invalid clock skew `20s`; expected a signed duration such as `+20s` or `-500ms`",
        ),
        (
            "set = { seen = 'seen + 1' }",
            "sleep = '5 days'",
            "x.toml:12:1: a step cannot have both `sql` and `sleep`\nx.toml:18:9: invalid duration `5 days`; expected a value such as `15s`, `200ms`, `5min` or `1h`",
        ),
    ]);
}

#[test]
fn property_errors() {
    assert_scenario_errors(&[
        (
            "'take.affected == 1'",
            "'tak.affected == 1'",
            "x.toml:28:10: unknown step `tak`; did you mean `take`?",
        ),
        (
            "at_most = 1",
            "at_least = 1",
            "x.toml:29:1: a `never` does not accept the key `at_least`\n    help: valid keys: at_most, event, name, per, report, sql, until",
        ),
        (
            "event = 'take.affected == 1'",
            "sql = 'SELECT :process'",
            "x.toml:28:15: the query of a property can use a binding such as `:name` only if the property also has an `event`\nx.toml:29:1: a `never` does not accept the key `at_most`\n    help: valid keys: event, name, report, sql",
        ),
        (
            "event = 'take.affected == 1'\n",
            "",
            "x.toml:26:1: a property must have `sql`, an `event`, or both",
        ),
    ]);
}

#[test]
fn the_sql_of_a_property_must_only_read() {
    let event = "event = 'take.affected == 1'\nat_most = 1";
    for sql in [
        "DELETE FROM job",
        "WITH gone AS (DELETE FROM job RETURNING id) SELECT id FROM gone",
        "DROP TABLE job",
    ] {
        for new in [format!("sql = '{sql}'"), format!("sql = '{sql}'\n{event}")] {
            let message = error_message(event, &new);
            assert!(message.contains("a query that only reads"), "{message}");
        }
    }
}

#[test]
fn pinned_schedule_errors() {
    assert_scenario_errors(&[
        (
            "worker-1:take'",
            "worker-3:take'",
            "x.toml:33:31: unknown process `worker-3`; available processes: worker-1, worker-2",
        ),
        (
            "worker-1:take'",
            "take'",
            "x.toml:33:31: step `take` is ambiguous because several processes have it; write `process:take`",
        ),
        (
            "worker-1:take'",
            "worker1'",
            "x.toml:33:31: unknown step `worker1`; name a process and its step, as in `worker-1:take`, or `worker-1:step2` if its second step has no name",
        ),
        (
            "worker-1:take'",
            "worker-1:tke'",
            "x.toml:33:31: unknown step `tke`; did you mean `take`?",
        ),
        (
            "worker-1:take'",
            "worker-1:take!gone'",
            "x.toml:33:31: unknown kind of connection loss `gone`; expected not-arrived, reply-lost or still-running",
        ),
        (
            "+5s",
            "+5",
            "x.toml:33:27: invalid duration `5`; expected a value such as `15s`, `200ms`, `5min` or `1h`",
        ),
        (
            "'ok', '1 affected']",
            "'1 affected']",
            "x.toml:34:26: found 2 outcomes for 3 schedule steps",
        ),
        (
            "'1 affected']",
            "'one affected']",
            "x.toml:34:46: `one affected` is not a valid outcome; expected one such as `ok`, `1 affected`, `1 row (7)`, `error 23505` or `waits`",
        ),
        (
            "'1 affected']",
            "'ok; worker-9:take ok']",
            "x.toml:34:46: unknown process `worker-9`; available processes: worker-1, worker-2",
        ),
        (
            "'postgres' = [",
            "'sqlite' = [",
            "x.toml:34:13: `sqlite` is not listed in `databases`",
        ),
    ]);
}

#[test]
fn expectation_errors() {
    assert_scenario_errors(&[
        (
            "'postgres' = 'violated",
            "'postgres/serializable' = 'violated",
            "x.toml:37:1: `serializable` is not one of the isolation levels checked on postgres",
        ),
        (
            "'violated: one owner'",
            "'violated: one ownr'",
            "x.toml:37:14: unknown property `one ownr`; did you mean `one owner`?",
        ),
        (
            "'violated: one owner'",
            "'fine'",
            "x.toml:37:14: unknown verdict `fine`; expected holds, violated: NAME, review, vacuous, incomplete or unsupported",
        ),
    ]);
}

#[test]
fn multiple_errors_are_reported_in_file_order() {
    let text = VALID_SCENARIO
        .replace("count = 2", "counts = 2")
        .replace(":look.id", ":lok.id")
        .replace("'violated: one owner'", "'fine'");
    let error =
        Scenario::parse(Source::new("x.toml", text)).expect_err("the scenario should be invalid");
    let lines: Vec<usize> = error
        .problems
        .iter()
        .map(|problem| error.position(problem).line)
        .collect();
    assert_eq!(lines, [9, 23, 37]);
}

#[test]
fn unused_variable_is_an_error() {
    let text = VALID_SCENARIO.replace("'seen + 1'", "'1'");
    let error =
        Scenario::parse(Source::new("x.toml", text)).expect_err("the scenario should be invalid");
    assert_eq!(
        error.to_string(),
        "x.toml:10:10: variable `seen` is never read"
    );
}

const SCHEDULE: &str = "rowlock schedule 1
database: postgres
isolation: read committed
process a
setup:
  | CREATE TABLE t (x INT);

events
a look #0: SELECT x FROM t
  -> 1 row (1, 'x')
  columns x int4, y text
a crash
";

#[test]
fn schedule_errors() {
    let table = [
        (
            "schedule 1",
            "schedule 3",
            "x:1:1: this schedule is from a later version of Rowlock: its format has version 3, and this Rowlock reads only up to version 2\n    help: upgrade Rowlock to read it",
        ),
        (
            "rowlock schedule 1",
            "hello",
            "x:1:1: expected `rowlock schedule 1` or `rowlock schedule 2` on the first line",
        ),
        (
            "database: postgres",
            "database: oracle",
            "x:2:11: unknown database `oracle`; expected one of: postgres, mysql, mariadb, sqlite",
        ),
        (
            "database: postgres\n",
            "",
            "x:7:1: missing `database:` header before `events`",
        ),
        (
            "isolation: read",
            "levels: read",
            "x:3:1: unknown header `levels`\n    help: valid headers: title, scenario, variant, property, detail, kind, check, database, isolation, bounds, granularity, pooler, found-rows, matters, process-ids, transaction-ids, process, connect, with, setup, plan, force; followed by `events`",
        ),
        (
            "process a",
            "process a, skew 20s",
            "x:4:17: expected a duration such as `+30s`, `-500ms` or `+12us`",
        ),
        (
            "setup:\n  | CREATE TABLE t (x INT);",
            "setup:",
            "x:5:7: expected text, or lines that begin with `  | `",
        ),
        (
            "events\n",
            "",
            "x:8:1: unknown header `a`\n    help: valid headers: title, scenario, variant, property, detail, kind, check, database, isolation, bounds, granularity, pooler, found-rows, matters, process-ids, transaction-ids, process, connect, with, setup, plan, force; followed by `events`",
        ),
        (
            "a look #0",
            "b look #0",
            "x:9:1: `b` is not a declared process; add a `process` header for it, or specify the process number with `%`",
        ),
        (
            "a look #0",
            "a look 0",
            "x:9:8: expected `#` and the request number",
        ),
        (
            "a look #0",
            "a look",
            "x:9:7: expected ` #` and the request number",
        ),
        (
            "1 row (1, 'x')",
            "2 rows (1, 'x')",
            "x:10:21: found 1 row, expected 2",
        ),
        ("(1, 'x')", "(1, 'x)", "x:10:19: unterminated quoted string"),
        ("(1, 'x')", "(1, date 2026-02-30)", "x:10:21: invalid date"),
        (
            "(1, 'x')",
            "(1, money 3)",
            "x:10:16: unknown value type `money`",
        ),
        (
            "(1, 'x')",
            "(1 'x')",
            "x:10:14: expected `, ` or the end of the values",
        ),
        (
            "-> 1 row (1, 'x')",
            "-> fine",
            "x:10:6: expected `ok`, a count, `error`, `waits` or `pauses`",
        ),
        (
            "-> 1 row (1, 'x')",
            "-> error 23505 oops: x",
            "x:10:18: unknown error class `oops`",
        ),
        (
            "columns x int4, y text",
            "detail 'x'",
            "x:11:3: this line is not valid for the preceding outcome",
        ),
        (
            "a crash",
            "  a crash",
            "x:12:3: this line is not valid for the preceding outcome",
        ),
    ];
    let mut mismatches = Vec::new();
    for (old, new, expected) in table {
        assert_eq!(
            SCHEDULE.matches(old).count(),
            1,
            "`{old}` must occur exactly once"
        );
        let message = match ScheduleFile::parse(Source::new("x", SCHEDULE.replace(old, new))) {
            Ok(_) => "nothing".into(),
            Err(error) => error.to_string(),
        };
        if message != expected {
            mismatches.push(format!(
                "{old:?} -> {new:?}\n  expected {expected:?}\n  actual   {message:?}"
            ));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

/// Generates copies of `text` in which a few ranges are overwritten with syntactically significant
/// fragments.
fn corrupted(text: &'static str) -> impl Strategy<Value = String> {
    let fragment = prop::sample::select(vec![
        "", "'", "\"", "'''", "\n", "[", "]", "{", "}", "=", "é", "\u{2028}", "\\", ":", "::", ".",
        ";", "$$", "$1", "/*", "--", "#", "(", "1", "+", "-", "@", "%", "|", "  | ", ":= '",
        " not ", "is",
    ]);
    let edit = (0..text.len(), 0usize..4, fragment);
    prop::collection::vec(edit, 1..4).prop_map(move |edits| {
        let mut text = text.to_owned();
        for (at, length, fragment) in edits {
            let boundary = |at: usize| (0..=at).rev().find(|i| text.is_char_boundary(*i));
            let start = boundary(at.min(text.len())).unwrap_or(0);
            let end = boundary((at + length).min(text.len())).unwrap_or(0);
            text.replace_range(start..end.max(start), fragment);
        }
        text
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 3000,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// Any input either parses or produces errors whose spans lie within the file.
    #[test]
    fn damaged_scenarios_are_reported(text in corrupted(VALID_SCENARIO)) {
        if let Err(error) = Scenario::parse(Source::new("x", text.clone())) {
            prop_assert!(!error.problems.is_empty());
            for problem in &error.problems {
                prop_assert!(text.get(problem.span.clone()).is_some(), "{:?}", problem);
            }
        }
    }

    #[test]
    fn damaged_schedules_are_reported(text in corrupted(SCHEDULE)) {
        if let Err(error) = ScheduleFile::parse(Source::new("x", text.clone())) {
            for problem in &error.problems {
                prop_assert!(text.get(problem.span.clone()).is_some(), "{:?}", problem);
            }
        }
    }
}

#[test]
fn per_database_levels_and_sql() {
    let databases = "databases = ['postgres', 'mysql']";
    let with = |line: &str| error_message(databases, &format!("{databases}\n{line}"));
    let level =
        "isolation = { postgres = ['serializable'], 'mysql, mariadb' = ['read committed'] }";
    assert!(with(level).contains("`mariadb` is not listed in `databases`"));
    assert!(with(level).contains("x.toml:3:"), "{}", with(level));
    assert!(with("isolation = { oracle = ['serializable'] }").contains("oracle"));
    assert!(
        with("isolation = { postgres = [] }").contains("expected at least one isolation level")
    );
    assert!(with("isolation = { postgres = ['snapshot'] }").contains("snapshot"));
    let twice = "isolation = { postgres = ['serializable'], 'postgres, mysql' = ['serializable'] }";
    assert!(with(twice).contains("isolation levels for postgres are specified twice"));
    let look = "sql = '''\nSELECT id FROM job\nLIMIT 1\n'''";
    let missing = error_message(look, "sql = { postgres = 'SELECT id FROM job' }");
    assert!(
        missing.contains("`sql` has no value for mysql"),
        "{missing}"
    );
    let unknown = error_message(
        look,
        "sql = { postgres = 'SELECT 1', mysql = 'SELECT 1', oracle = 'x' }",
    );
    assert!(unknown.contains("oracle"), "{unknown}");
    let right = error_message(
        look,
        "sql = { postgres = 'SELECT id FROM job', 'mysql, mariadb' = 'SELECT id FROM job LIMIT 1' }",
    );
    assert_eq!(right, "nothing");
}

#[test]
fn guarantee_groups_expand() {
    let parse = |list: &str| {
        let text = format!("guarantees = [{list}]\n{VALID_SCENARIO}");
        let scenario = Scenario::parse(Source::new("x.toml", text));
        scenario.map(|scenario| scenario.cases[0].guarantees.clone())
    };
    let problems = parse("'anomalies', 'no leak'").unwrap_or_else(|error| panic!("{error}"));
    let mut expected = rowlock_model::Guarantee::ANOMALIES.to_vec();
    expected.push(rowlock_model::Guarantee::NoLeak);
    assert_eq!(problems, expected);
    let message = |list: &str| parse(list).expect_err("a mistake").to_string();
    let twice = message("'anomalies', 'no G0'");
    assert!(twice.contains("`no G0` is redundant"), "{twice}");
    assert!(twice.contains("x.toml:1:28"), "{twice}");
    let unknown = message("'no g3'");
    assert!(unknown.contains("unknown guarantee `no g3`"), "{unknown}");
}

/// Returns the variant and the invariant names of each PostgreSQL case in a scenario.
fn invariants(text: String) -> Vec<(String, Vec<String>)> {
    let scenario =
        Scenario::parse(Source::new("x.toml", text)).unwrap_or_else(|error| panic!("{error}"));
    let cases = scenario.cases.iter();
    cases
        .filter(|case| case.database == Dialect::Postgres)
        .map(|case| {
            assert!(case.properties.iter().all(|p| p.when == When::Never));
            let names = case.properties.iter().map(|p| p.name.to_string());
            (case.variant.to_string(), names.collect())
        })
        .collect()
}

#[test]
fn a_variant_overrides_or_inherits_the_invariants() {
    let text = format!(
        "{VALID_SCENARIO}
[[variant]]
name = 'overrides'

[[variant.never]]
name = 'no jobs'
sql = 'SELECT id FROM job'

[[variant]]
name = 'inherits'
"
    );
    let expected = [
        ("", "one owner"),
        ("overrides", "no jobs"),
        ("inherits", "one owner"),
    ];
    assert_eq!(
        invariants(text),
        expected.map(|(variant, name)| (variant.to_owned(), vec![name.to_owned()]))
    );
}
