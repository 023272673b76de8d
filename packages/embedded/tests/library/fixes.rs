//! Tests the checked fixes. Each test writes its fix into the text of the scenario, and checks that again.

mod dummy_write;

use std::fs;
use std::path::{Path, PathBuf};

use rowlock_embedded::Verdict;
use rowlock_pipeline::report::fixes::{Change, ChangedStatement, Fix, Fixes, Need, Orm, Unchecked};
use rowlock_pipeline::run::{Case, Scenario, Source};
use rowlock_pipeline::run::{CheckOptions, RealServer, Suite, SuiteEvent, TryFixes, check};
use rowlock_scenarios::scenario::{Expectation, StepAction};
use toml::{Table, Value};

fn options(fixes: TryFixes) -> CheckOptions {
    CheckOptions {
        fixes,
        real_server: RealServer::Never,
        ..CheckOptions::default()
    }
}

fn step(keys: &[(&str, &str)]) -> Table {
    let entry = |(key, value): &(&str, &str)| ((*key).to_owned(), Value::from(*value));
    keys.iter().map(entry).collect()
}

/// Returns the `[[variant.step]]` tables that change one statement.
fn edits(case: &Case, change: &Change, statement: &ChangedStatement) -> Vec<Table> {
    let group = &*statement.sender.process;
    let name = statement.sender.step.as_deref().unwrap();
    let process = case.processes.iter().find(|p| *p.group == *group).unwrap();
    let at = process
        .steps()
        .iter()
        .position(|s| *s.name == *name)
        .unwrap();
    let own = &process.steps()[at];
    let later = &process.steps()[at + 1..];
    let insert = |place: (&str, &str), sql: &str| {
        let mut new = step(&[("process", group), place, ("sql", sql)]);
        new.insert("session".into(), (i64::from(own.session) + 1).into());
        if let Some(when) = own.when_text.as_deref().filter(|_| place.0 == "before") {
            new.insert("when".into(), when.into());
        }
        new
    };
    let mut edits = Vec::new();
    if let Some(after) = &statement.after {
        edits.push(insert(("after", name), after));
        edits.extend(
            statement
                .adds_transaction
                .then(|| insert(("before", name), "BEGIN")),
        );
    } else if statement.adds_transaction {
        let begin = match change {
            Change::BeginImmediate { .. } => "BEGIN IMMEDIATE",
            _ => "BEGIN",
        };
        let mut commit = insert(("after", &later.last().unwrap_or(own).name), "COMMIT");
        // The transaction may have been skipped.
        commit.insert("on_error".into(), "continue".into());
        edits.extend([commit, insert(("before", name), begin)]);
        let begins = later.iter().find(|step| {
            let is_begin = |sql: &str| matches!(sql.trim(), "BEGIN" | "START TRANSACTION");
            matches!(&step.action, StepAction::Sql(bound) if is_begin(&bound.sql))
        });
        let joined = later.iter().filter(|step| {
            let is_boundary = |sql: &str| matches!(sql.trim(), "BEGIN" | "COMMIT");
            statement.joins_transactions
                && matches!(&step.action, StepAction::Sql(bound) if is_boundary(&bound.sql))
        });
        let mut dropped = Vec::from_iter(begins.into_iter().chain(joined));
        dropped.dedup_by_key(|step| &step.name);
        for dropped in dropped.iter().filter(|step| step.session == own.session) {
            edits.push(step(&[
                ("process", group),
                ("name", &dropped.name),
                ("app", "continues"),
            ]));
        }
    }
    let before = statement.before.iter().flat_map(|sql| sql.split("; "));
    let before = before.filter(|_| statement.new_sql.is_none());
    edits.extend(before.map(|sql| insert(("before", name), sql)));
    let key = match own.action {
        StepAction::Batch(_) => "batch",
        _ => "sql",
    };
    let new_sql = statement.new_sql.iter();
    edits.extend(new_sql.map(|sql| step(&[("process", group), ("name", name), (key, sql)])));
    edits
}

/// Returns the text of a scenario whose only variant is `case` with a fix.
fn with_fix(scenario: &Scenario, case: &Case, fix: &Fix) -> String {
    let mut file: Table = scenario.source.text.parse().unwrap();
    let variants = file.remove("variant");
    let mut variants = variants.iter().flat_map(|all| all.as_array().unwrap());
    let variant = variants.find(|variant| variant["name"].as_str() == Some(&case.variant));
    let mut variant = variant.map_or_else(Table::new, |v| v.as_table().unwrap().clone());
    let mut steps = Vec::new();
    if let Some(Value::Array(own)) = variant.remove("step") {
        steps = own;
    } else {
        file.extend(std::mem::take(&mut variant));
    }
    for key in ["name", "pinned", "expect", "unconfirmable"] {
        file.remove(key);
        variant.remove(key);
    }
    variant.insert("name".into(), "with the fix".into());
    match &fix.change {
        Change::UniqueIndex { sql, .. } => {
            let setup = case
                .setup
                .as_ref()
                .unwrap()
                .text
                .trim_end()
                .trim_end_matches(';');
            variant.insert("setup".into(), format!("{setup}\n;{sql}").into());
            variant.remove("setup_file");
            file.remove("setup_file");
        }
        Change::Isolation {
            level,
            changes_default: true,
        } => {
            variant.insert("isolation".into(), vec![level.name()].into());
            for process in file["process"].as_array_mut().unwrap() {
                process.as_table_mut().unwrap().remove("isolation");
            }
        }
        Change::BeginImmediate { connect: Some(sql) } => {
            for process in file["process"].as_array_mut().unwrap() {
                let process = process.as_table_mut().unwrap();
                process.insert("connect".into(), sql.as_str().into());
            }
        }
        _ => {}
    }
    let each = fix
        .statements
        .iter()
        .flat_map(|s| edits(case, &fix.change, s));
    steps.extend(each.map(Value::Table));
    variant.extend((!steps.is_empty()).then(|| ("step".to_owned(), steps.into())));
    file.insert("variant".into(), vec![variant].into());
    file.to_string()
}

/// Returns the fixes of a case, and the failures of those that do not hold when they are made.
fn checked_fixes(scenario: &Scenario, case: &Case) -> (Fixes, Vec<String>) {
    let report = check(scenario, case, &options(TryFixes::Always));
    assert!(report.problems.is_empty(), "{:?}", report.problems);
    let fixes = report.fixes.unwrap_or_default();
    let mut failures = Vec::new();
    let is_complete = |fix: &&Fix| fix.new_errors.is_empty() && fix.remaining.is_none();
    for fix in fixes.found.iter().filter(is_complete) {
        let path = &*scenario.source.path;
        let text = with_fix(scenario, case, fix);
        let verdict = Scenario::parse(Source::new(path, text)).map(|fixed| {
            let level = match fix.change {
                Change::Isolation {
                    level,
                    changes_default: true,
                } => level,
                _ => case.isolation,
            };
            let is_same = |other: &&Case| {
                !other.variant.is_empty()
                    && (other.version, other.isolation) == (case.version, level)
            };
            let case = fixed.cases.iter().find(is_same).unwrap();
            let report = check(&fixed, case, &options(TryFixes::Never));
            report.exploration().map(|found| found.verdict.to_string())
        });
        if !matches!(&verdict, Ok(Some(text)) if *text == Verdict::Holds.to_string()) {
            let verdict = verdict.map_err(|error| error.to_string());
            let variant = &case.variant;
            let key = case.key();
            failures.push(format!("{path} ({variant}, {key}): {fix:?}: {verdict:?}"));
        }
    }
    (fixes, failures)
}

/// Returns the fixes for two workers that run `steps`.
fn fixes(database: &str, check: &str, steps: &str) -> Fixes {
    fixes_with(database, "", check, steps)
}

/// Like [`fixes`], with `more` statements at the end of the setup.
fn fixes_with(database: &str, more: &str, check: &str, steps: &str) -> Fixes {
    let workers = format!("{{ name = 'w', count = 2, step = [{steps}] }}");
    fixes_for_processes(database, more, check, &workers)
}

/// Like [`fixes_with`], for any processes, which are given as inline TOML tables.
fn fixes_for_processes(database: &str, more: &str, check: &str, processes: &str) -> Fixes {
    let scenario = scenario(database, more, check, processes);
    let (fixes, failures) = checked_fixes(&scenario, &scenario.cases[0]);
    assert_eq!(failures, [""; 0]);
    fixes
}

/// Returns the scenario that [`fixes_for_processes`] checks.
fn scenario(database: &str, more: &str, check: &str, processes: &str) -> Scenario {
    let text = format!(
        r#"title = "t"
        databases = ["{database}"]
        setup = """CREATE TABLE team (id int PRIMARY KEY, size int);
        CREATE TABLE member (team_id int, name varchar(9));
        INSERT INTO team VALUES (1, 0), (2, 0); {more}"""
        {check}
        process = [{processes}]"#
    );
    Scenario::parse(Source::new("t.toml", text)).unwrap()
}

/// Returns the advice on one line, with its details if it is checked.
fn words(fixes: &Fixes) -> String {
    let advice = fixes.advice().unwrap();
    let details = advice.details.iter().filter(|_| advice.is_checked);
    let details = String::from_iter(details.map(|detail| format!(" [{detail}]")));
    format!("{}: {}{details}", advice.label(), advice.sentence)
}

fn advice(database: &str, check: &str, steps: &str) -> String {
    words(&fixes(database, check, steps))
}

const NO_RACE: &str = "guarantees = ['no race', 'no deadlock']";
const BOTH_COUNT: &str = "at_end = [{ name = 'sum', sql = 'SELECT 1 FROM team WHERE size = 1' }]";
const INCREMENT: &str = "{ name = 'read', sql = 'SELECT size FROM team WHERE id = 1' },
    { name = 'write', sql = 'UPDATE team SET size = :read.size + 1 WHERE id = 1' }";

#[test]
fn a_lost_update_gets_a_lock_and_a_transaction_if_it_has_none() {
    let steps = format!("{{ sql = 'BEGIN' }}, {INCREMENT}, {{ sql = 'COMMIT' }}");
    assert_eq!(
        advice("postgres", NO_RACE, &steps),
        "fix: add FOR UPDATE to step `read` of `w`"
    );
    assert_eq!(
        advice("mysql", NO_RACE, INCREMENT),
        "fix: add FOR UPDATE to step `read` of `w`, in one transaction with the statements after it"
    );
}

#[test]
fn sqlite_gets_an_immediate_transaction_and_a_timeout() {
    assert_eq!(
        advice("sqlite", BOTH_COUNT, INCREMENT),
        "fix: send BEGIN IMMEDIATE before step `read` of `w`, in one transaction with the statements \
         after it, and `PRAGMA busy_timeout = 5000` on every connection"
    );
}

#[test]
fn a_refused_upgrade_gets_advice_if_a_timeout_remains_a_violation() {
    let no_error = "never = [{ name = 'no error', event = \"step.error != ''\" }]";
    let steps = format!("{{ name = 'begin', sql = 'BEGIN' }}, {INCREMENT}, {{ sql = 'COMMIT' }}");
    let found = advice("sqlite", no_error, &steps);
    let expected = "advice: use BEGIN IMMEDIATE for the transaction that writes in step `write`";
    assert!(found.starts_with(expected), "{found}");
}

#[test]
fn a_later_transaction_is_extended_to_the_read() {
    let steps = INCREMENT.replace("},", "}, { sql = 'BEGIN' },") + ", { sql = 'COMMIT' }";
    let found = advice("mysql", NO_RACE, &steps);
    assert!(
        found.starts_with("fix: add FOR UPDATE to step `read`"),
        "{found}"
    );
}

#[test]
fn a_lock_outlasts_a_transaction_between_the_check_and_the_act() {
    let log =
        "}, { sql = 'BEGIN' }, { sql = 'INSERT INTO member VALUES (1)' }, { sql = 'COMMIT' },";
    assert_eq!(
        advice("postgres", NO_RACE, &INCREMENT.replace("},", log)),
        "fix: add FOR UPDATE to step `read` of `w`, in one outer transaction around all the \
         statements after it"
    );
}

const JOIN: &str = "{ name = 'count', sql = 'SELECT count(*) AS n FROM member WHERE team_id = 1' },
    { name = 'add', when = 'count.n < LIMIT', sql = 'INSERT INTO member VALUES (1, NULL)' }";
const PARENT_LOCK: &str = "fix: lock the row of `team` before step `count` of `w`, in one \
    transaction with the statements after it [SELECT 1 FROM team WHERE id = 1 FOR UPDATE]";

#[test]
fn a_count_gets_a_lock_on_the_parent_and_no_index() {
    assert_eq!(
        advice("postgres", NO_RACE, &JOIN.replace("LIMIT", "1")),
        PARENT_LOCK
    );
}

#[test]
fn a_transaction_that_is_added_for_a_lock_on_the_parent_names_its_level_on_postgres() {
    let names_level = |database, steps: &str| {
        let advice = fixes(database, NO_RACE, steps).advice().unwrap();
        assert_eq!(advice.summary, "lock the row of `team`");
        advice.evidence.contains("ran at READ COMMITTED")
    };
    let join = JOIN.replace("LIMIT", "1");
    assert!(names_level("postgres", &join));
    assert!(!names_level("postgres", &join_in_transaction(&["BEGIN"])));
    assert!(!names_level("mysql", &join));
}

/// Returns the steps of a transaction that runs `query`, and only then locks team 1 and joins it.
/// On InnoDB, the lock comes too late, because `query` has already taken the snapshot.
fn join_after(query: &str) -> String {
    format!(
        "{{ sql = 'BEGIN' }}, {{ name = 'find', sql = '{query}' }},
        {{ sql = 'SELECT size FROM team WHERE id = 1 FOR UPDATE' }}, {}, {{ sql = 'COMMIT' }}",
        JOIN.replace("LIMIT", "1")
    )
}

#[test]
fn a_lock_on_rows_that_were_not_found_by_key_is_a_range_lock_if_an_insert_follows() {
    let advice_for = |database, last: &str| {
        let steps = format!(
            "{{ sql = 'BEGIN' }}, {{ name = 'r', sql = 'SELECT id, size FROM team WHERE id < 2' }},
            {{ sql = 'UPDATE team SET size = :r.size + 1 WHERE id = :r.id' }},
            {{ sql = '{last}' }}, {{ sql = 'COMMIT' }}"
        );
        advice(database, BOTH_COUNT, &steps)
    };
    let insert = "INSERT INTO team VALUES (10 + :process.index, 9)";
    let fix = "fix: add FOR UPDATE to step `r` of `w`";
    assert_eq!(advice_for("postgres", insert), fix);
    assert_eq!(advice_for("mysql", "SELECT 1"), fix);
    let remedy = advice_for("mysql", insert);
    assert!(
        remedy.starts_with("remedy: add FOR UPDATE") && remedy.contains("a gap lock"),
        "{remedy}"
    );
}

#[test]
fn a_lock_on_rows_that_were_not_found_by_key_is_a_range_lock_if_an_indexed_column_is_updated() {
    let stamp = "at timestamp NULL ON UPDATE CURRENT_TIMESTAMP";
    let both_count = "at_end = [{ name = 'sum', sql = 'SELECT 1 FROM stock WHERE n = 1' }]";
    for (index, column, label) in [
        ("shop", "n", "fix"),
        ("shop", "stock.n", "fix"),
        ("shop, n", "n", "remedy"),
        ("shop, n", "stock.n", "remedy"),
        ("shop, at", "n", "remedy"),
    ] {
        let stock = format!(
            "CREATE TABLE stock (id int PRIMARY KEY, shop int, n int, {stamp}, KEY ({index}));
            INSERT INTO stock (id, shop, n) VALUES (1, 1, 0)"
        );
        let steps = format!(
            "{{ sql = 'BEGIN' }}, {{ name = 'r', sql = 'SELECT n FROM stock WHERE shop = 1' }},
            {{ sql = 'UPDATE stock SET {column} = :r.n + 1 WHERE id = 1' }}, {{ sql = 'COMMIT' }}"
        );
        for database in ["mysql", "mariadb"] {
            let found = words(&fixes_with(database, &stock, both_count, &steps));
            let expected = format!("{label}: add FOR UPDATE");
            assert!(found.starts_with(&expected), "{index}; {column}: {found}");
        }
    }
}

#[test]
fn both_sides_are_locked_if_only_one_of_them_locks_a_range() {
    let processes = format!(
        "{{ name = 'a', step = [{{ sql = 'BEGIN' }}, {INCREMENT}, {{ sql = 'COMMIT' }}] }},
        {{ name = 'b', step = [{{ sql = 'BEGIN' }},
            {{ name = 'r', sql = 'SELECT id, size FROM team WHERE id < 2' }},
            {{ sql = 'UPDATE team SET size = :r.size + 1 WHERE id = :r.id' }},
            {{ sql = 'INSERT INTO team VALUES (10, 9)' }}, {{ sql = 'COMMIT' }}] }}"
    );
    let found = words(&fixes_for_processes("mysql", "", NO_RACE, &processes));
    for part in ["remedy: add FOR UPDATE", "`read` of `a`", "`r` of `b`"] {
        assert!(found.contains(part), "{found}");
    }
}

#[test]
fn a_lock_on_a_row_that_was_found_by_a_whole_composite_key_is_no_range_lock() {
    let stock = "CREATE TABLE stock (shop int, item int, n int, PRIMARY KEY (shop, item));
        INSERT INTO stock VALUES (1, 2, 0)";
    let both_count = "at_end = [{ name = 'sum', sql = 'SELECT 1 FROM stock WHERE n = 1' }]";
    for (condition, label) in [("shop = 1 AND item = 2", "fix"), ("shop = 1", "remedy")] {
        let steps = format!(
            "{{ sql = 'BEGIN' }}, {{ name = 'r', sql = 'SELECT n FROM stock WHERE {condition}' }},
            {{ sql = 'UPDATE stock SET n = :r.n + 1 WHERE shop = 1 AND item = 2' }},
            {{ sql = 'INSERT INTO stock VALUES (5, :process.index, 0)' }}, {{ sql = 'COMMIT' }}"
        );
        let found = words(&fixes_with("mysql", stock, both_count, &steps));
        let expected = format!("{label}: add FOR UPDATE");
        assert!(found.starts_with(&expected), "{found}");
    }
}

#[test]
fn a_range_lock_is_only_a_remedy_although_the_search_finds_no_deadlock() {
    let steps = join_after("SELECT size FROM team WHERE id = 2");
    assert_eq!(
        advice("mysql", NO_RACE, &steps),
        "remedy: add FOR UPDATE to step `count` of `w`, and retry after error 1213 (deadlock) \
         [This locks a range of the index, which also covers neighboring values (a gap lock). \
         Even transactions on different values can deadlock, and must be retried.]"
    );
}

#[test]
fn the_query_that_takes_the_snapshot_is_locked_if_it_fetches_the_parent_by_a_unique_column() {
    let fix = "fix: add FOR UPDATE to step `find` of `w`";
    let by_key = join_after("SELECT size FROM team WHERE id = 1");
    assert_eq!(advice("mysql", NO_RACE, &by_key), fix);
    let by_size = join_after("SELECT id FROM team WHERE size = 5");
    let found = |more: &str| words(&fixes_with("mysql", more, NO_RACE, &by_size));
    let update = "UPDATE team SET size = 5 WHERE id = 1";
    let unique = format!("{update}; CREATE UNIQUE INDEX one ON team (size)");
    assert_eq!(found(&unique), fix);
    assert!(found(update).starts_with("remedy: add FOR UPDATE to step `count`"));
}

#[test]
fn a_parent_is_not_locked_after_a_committed_change_to_its_rows() {
    let delete = "{ sql = 'DELETE FROM member WHERE team_id = 2' }";
    let steps = format!("{delete}, {}", JOIN.replace("LIMIT", "1"));
    assert_eq!(fixes("postgres", NO_RACE, &steps).found, []);
    let steps = format!("{{ sql = 'BEGIN' }}, {steps}, {{ sql = 'COMMIT' }}");
    let found = advice("postgres", NO_RACE, &steps);
    assert!(found.starts_with("fix: lock the row of `team`"), "{found}");
}

#[test]
fn a_foreign_key_decides_which_row_is_the_parent() {
    let club = "CREATE TABLE club (code int PRIMARY KEY); INSERT INTO club VALUES (1);
        ALTER TABLE member ADD FOREIGN KEY (team_id) REFERENCES club (code)";
    for database in ["postgres", "mysql"] {
        let found = words(&fixes_with(
            database,
            club,
            NO_RACE,
            &JOIN.replace("LIMIT", "1"),
        ));
        assert!(
            found.ends_with("[SELECT 1 FROM club WHERE code = 1 FOR UPDATE]"),
            "{found}"
        );
    }
}

#[test]
fn only_a_row_that_the_check_determines_is_locked() {
    // A lock on the team would hold, but the count has nothing to do with that team.
    let count = JOIN.replace(" WHERE team_id = 1", "").replace("LIMIT", "1");
    let steps = format!("{{ sql = 'SELECT size FROM team WHERE id = 1' }}, {count}");
    assert_eq!(
        advice("postgres", NO_RACE, &steps),
        "advice: keep matching rows from being added to `member` between step `count` of `w` and \
         step `add` of `w`"
    );
    let steps = format!("{{ sql = 'BEGIN' }}, {steps}, {{ sql = 'COMMIT' }}");
    assert_eq!(
        advice("postgres", NO_RACE, &steps),
        "remedy: run every transaction at SERIALIZABLE, and retry after error 40001 (serialization \
         failure)"
    );
}

/// Returns the steps of a transaction that adds a member if there is none. `start` has the SQL of
/// its first steps, which are named `s0`, `s1` and so on.
fn join_in_transaction(start: &[&str]) -> String {
    let step = |(at, sql)| format!("{{ name = 's{at}', sql = \"{sql}\" }}, ");
    let start = String::from_iter(start.iter().enumerate().map(step));
    let join = JOIN.replace("LIMIT", "1");
    format!("{start}{join}, {{ sql = 'COMMIT' }}")
}

const BEGIN_REPEATABLE_READ: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ";

#[test]
fn a_level_is_raised_in_the_step_that_has_chosen_it() {
    let setting = "SET default_transaction_isolation = 'repeatable read'";
    let function = "SELECT set_config('default_transaction_isolation', 'repeatable read', false)";
    let begin = "BEGIN ISOLATION LEVEL SERIALIZABLE";
    for (start, step, new) in [
        (&[BEGIN_REPEATABLE_READ][..], "s0", begin),
        (
            &["BEGIN", "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ"],
            "s1",
            "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        ),
        (
            &[setting, "BEGIN"],
            "s0",
            "SET default_transaction_isolation = 'serializable'",
        ),
        // Only the server knows this level, so the `BEGIN` must override it.
        (&[function, "BEGIN"], "s1", begin),
    ] {
        let found = advice("postgres", NO_RACE, &join_in_transaction(start));
        let expected = format!(
            "remedy: change the isolation level to SERIALIZABLE in step `{step}` of `w`, and retry \
             after error 40001 (serialization failure) [{new}] [An advisory lock"
        );
        assert!(found.starts_with(&expected), "{found}");
    }
}

#[test]
fn code_that_has_chosen_serializable_is_only_advised_to_retry() {
    let begin = "{ sql = 'BEGIN ISOLATION LEVEL SERIALIZABLE' }";
    let steps = format!("{begin}, {INCREMENT}, {{ sql = 'COMMIT' }}");
    let check =
        "never = [{ name = 'abort', event = \"step.class == 'serialization'\", at_most = 0 }]";
    let advice = fixes("postgres", check, &steps).unchecked.unwrap();
    assert_eq!(advice.need, Need::RetryTransaction);
}

#[test]
fn the_default_is_raised_too_if_one_transaction_uses_it() {
    let processes = format!(
        "{{ name = 'a', step = [{}] }}, {{ name = 'b', step = [{}] }}",
        join_in_transaction(&[BEGIN_REPEATABLE_READ]),
        join_in_transaction(&["BEGIN"])
    );
    // Without a condition on the team, there is no parent row to lock.
    let processes = processes.replace(" WHERE team_id = 1", "");
    let found = words(&fixes_for_processes("postgres", "", NO_RACE, &processes));
    let expected =
        "remedy: run every transaction at SERIALIZABLE, both by default and in step `s0` of `a`,";
    assert!(found.starts_with(expected), "{found}");
}

#[test]
fn the_headline_names_the_levels_of_both_sides_of_a_race() {
    let processes = format!(
        "{{ name = 'a', step = [{}] }}, {{ name = 'b', step = [{}] }}",
        join_in_transaction(&["BEGIN ISOLATION LEVEL SERIALIZABLE"]),
        join_in_transaction(&[BEGIN_REPEATABLE_READ])
    );
    let scenario = scenario("postgres", "", NO_RACE, &processes);
    let report = check(&scenario, &scenario.cases[0], &options(TryFixes::Never));
    assert_eq!(
        report.case.headline(report.violation()),
        "postgres/repeatable read and serializable"
    );
    assert_eq!(report.case.label(), "postgres/read committed");
}

#[test]
fn only_postgres_needs_read_committed_for_a_lock_on_something_that_does_not_change() {
    let hints = |database, start: &[&str]| {
        let mut fixes = fixes(database, NO_RACE, &join_in_transaction(start));
        fixes.found.clear();
        fixes.advice().unwrap().details.join(" ")
    };
    let lock = "For example, first lock a row that they all belong to, or take an advisory lock.";
    assert_eq!(hints("postgres", &["BEGIN"]), lock);
    assert_eq!(hints("mysql", &["BEGIN"]), lock);
    assert_eq!(
        hints("postgres", &[BEGIN_REPEATABLE_READ]),
        "For example, check and write in one transaction, run all transactions that write this table \
         at SERIALIZABLE, and retry after error 40001. An advisory lock or a lock on a parent row \
         that the transaction takes helps only together with READ COMMITTED. At REPEATABLE READ, \
         waiting for it does not refresh the transaction's snapshot."
    );
}

#[test]
fn a_hint_for_a_kept_snapshot_fits_its_need() {
    let steps = join_in_transaction(&[BEGIN_REPEATABLE_READ]);
    let mut fixes = fixes("postgres", NO_RACE, &steps);
    fixes.found.clear();
    for (need, expected) in [
        // SERIALIZABLE alone does not help if the check has a transaction of its own.
        (Need::KeepOtherRows, "For example, check and write in one"),
        (Need::TakeTurns, "It skips the rows that others have locked"),
    ] {
        fixes.unchecked.as_mut().unwrap().need = need;
        let details = fixes.advice().unwrap().details;
        assert!(details[0].starts_with(expected), "{details:?}");
        assert!(details[1].contains("At REPEATABLE READ"), "{details:?}");
    }
}

#[test]
fn a_lock_covers_no_gap_if_the_steps_choose_read_committed_on_mysql() {
    let steps = "{ sql = 'SET TRANSACTION ISOLATION LEVEL READ COMMITTED' }, { sql = 'BEGIN' },
        { name = 'r', sql = 'SELECT count(*) AS n FROM team WHERE size = 0' },
        { when = 'r.n == 2', sql = 'UPDATE team SET size = 1 WHERE id = 1 + :process.index % 2' },
        { sql = 'COMMIT' }";
    let one_is_empty = "at_end = [{ name = 'e', sql = 'SELECT 1 FROM team HAVING min(size) > 0' }]";
    assert_eq!(
        advice("mysql", one_is_empty, steps),
        "fix: add FOR UPDATE to step `r` of `w` [Below REPEATABLE READ, this locks only the rows \
         that already match. It protects nothing while there is no such row, or if a new row sorts \
         before them in the index, as one with a random key can. It is safer to lock a row that they \
         all belong to.]"
    );
}

const SIGN_UP: &str =
    "{ name = 'find', sql = 'SELECT 1 FROM member WHERE team_id = 1 AND CONDITION' },
    { name = 'add', when = 'find.rows == 0', sql = 'INSERT INTO member VALUES (1, NULL)' }";

#[test]
fn an_index_covers_the_whole_condition_or_is_not_offered() {
    let found = |condition| {
        advice(
            "postgres",
            NO_RACE,
            &SIGN_UP.replace("CONDITION", condition),
        )
    };
    assert_eq!(
        found("name IS NULL"),
        "remedy: add a unique index, and handle error 23505 (duplicate key) [CREATE UNIQUE INDEX \
         member_team_id_unique ON member (team_id) WHERE name IS NULL]"
    );
    let found = found("(name IS NULL OR team_id > 5)");
    assert!(found.starts_with("fix: lock the row of `team`"), "{found}");
}

#[test]
fn a_duplicate_key_is_to_be_handled_unless_the_key_was_computed() {
    let index = "CREATE UNIQUE INDEX one ON member (name)";
    let never = r#"never = [{ name = 'n', event = "step.error == '23505'" }]"#;
    let found = |query: &str, when: &str| {
        let steps = format!(
            r#"{{ name = 'find', sql = "{query}" }}, {{ name = 'add', when = '{when}', on_error = 'continue', sql = "INSERT INTO member VALUES (1, 'a')" }}"#
        );
        words(&fixes_with("postgres", index, never, &steps))
    };
    let lookup = found("SELECT 1 FROM member WHERE name = 'a'", "find.rows == 0");
    assert!(
        lookup.starts_with("advice: handle the duplicate key from step `add`"),
        "{lookup}"
    );
    let count = found("SELECT count(*) AS n FROM member", "find.n == 0");
    assert!(
        count.starts_with("advice: retry after the duplicate key"),
        "{count}"
    );
}

#[test]
fn a_change_is_spelled_in_the_orm_that_sent_its_statement() {
    let mut fix = fixes("postgres", NO_RACE, &JOIN.replace("LIMIT", "1"))
        .found
        .remove(0);
    let hints = |fix: &Fix| fix.advice(&[Orm::Django, Orm::Knex]).details.split_off(1);
    assert_eq!(hints(&fix), [""; 0]);
    fix.statements[0].sender.orm = Some(Orm::Django);
    assert_eq!(
        hints(&fix),
        [
            "Django: lock the row of `team` first, by using .select_for_update() in an earlier query \
             that loads it, or by running Model.objects.select_for_update().get(id=...), \
             with all these statements in transaction.atomic()"
        ]
    );
    let mut without_stack = fix.clone();
    without_stack.statements[0].sender.locations.clear();
    assert_eq!(
        hints(&without_stack),
        ["Django: .select_for_update(); Knex: .forUpdate()"]
    );
    // InnoDB can lock what it counts, but Django would drop the clause.
    let clause = "FOR UPDATE".to_owned();
    fix.change = Change::Lock { clause };
    assert!(fix.advice(&[]).details[0].contains("as raw SQL"));
}

#[test]
fn nothing_is_tried_if_the_serial_outcomes_are_unknown() {
    // The serial runs stop at this violation.
    let never = r#"never = [{ name = 'n', event = "step.name == 'read'", at_most = 1 }]"#;
    assert_eq!(fixes("postgres", never, INCREMENT).tried, 0);
}

#[test]
fn processes_that_cannot_run_in_turn_get_a_lock_but_no_index() {
    let steps = r#"{ when = "process == 'w-1'", signal = 'a' }, { when = "process == 'w-2'", signal = 'b' },
        { when = "process == 'w-1'", wait_for = 'b' }, { when = "process == 'w-2'", wait_for = 'a' },"#;
    let never = "never = [{ name = 'n', sql = 'SELECT 1 FROM member HAVING count(*) > 1' }]";
    let steps = steps.to_owned() + &SIGN_UP.replace("CONDITION", "name IS NULL");
    let found = advice("postgres", never, &steps);
    assert!(found.starts_with("fix: lock the row of `team`"), "{found}");
}

#[test]
fn the_finding_is_reported_before_its_fixes() {
    let text = include_str!("../../../../examples/double-claim.toml");
    let files = [Ok(Scenario::parse(Source::new("t.toml", text)).unwrap())];
    let options = options(TryFixes::Always);
    let mut events = Vec::new();
    let run = Suite::select(&files, &options).run(&(), &mut |event| {
        if let SuiteEvent::Finding { report, .. } | SuiteEvent::Case { report, .. } = event {
            events.extend(report.fixes.as_ref().map(|fixes| fixes.found.len()));
        }
        Ok(())
    });
    assert!(run.is_ok());
    assert_eq!(events, [0, 1]);
}

#[test]
fn an_index_that_the_setup_violates_is_not_offered() {
    let rows = "INSERT INTO member VALUES (2, NULL), (2, NULL)";
    let steps = SIGN_UP.replace("CONDITION", "name IS NULL");
    let found = words(&fixes_with("postgres", rows, NO_RACE, &steps));
    assert!(found.starts_with("fix: lock the row of `team`"), "{found}");
}

#[test]
fn an_index_that_changes_a_serial_outcome_is_not_offered() {
    // One after the other, the second worker also inserts a row, with another name.
    let steps = r#"{ name = 'find', sql = 'SELECT 1 FROM member WHERE team_id = 1' },
        { when = 'find.rows == 0', sql = "INSERT INTO member VALUES (1, 'first')" },
        { when = 'find.rows > 0', sql = "INSERT INTO member VALUES (1, 'second')" }"#;
    let never =
        "never = [{ name = 'n', sql = 'SELECT 1 FROM member GROUP BY name HAVING count(*) > 1' }]";
    let found = advice("postgres", never, steps);
    assert!(found.starts_with("fix: lock the row of `team`"), "{found}");
}

#[test]
fn a_deadlock_within_one_statement_gets_an_order() {
    let steps = "{ name = 'up', when = \"process == 'w-1'\", sql = 'SELECT id FROM team FOR UPDATE' },
        { name = 'down', when = \"process == 'w-2'\", sql = 'SELECT id FROM team ORDER BY id DESC FOR UPDATE' }";
    let found = advice("postgres", NO_RACE, steps);
    assert!(
        found.starts_with("fix: add ORDER BY id to ") && found.contains("step `down`"),
        "{found:?}"
    );
}

#[test]
fn two_updates_in_the_corpus_get_ordered_subqueries() {
    let text = include_str!("../../../../scenarios/locks/two-single-updates-deadlock.toml");
    let scenario = Scenario::parse(Source::new("t.toml", text)).unwrap();
    let (fixes, failures) = checked_fixes(&scenario, &scenario.cases[0]);
    assert_eq!(failures, [""; 0]);
    let column = "id".to_owned();
    assert_eq!(fixes.found[0].change, Change::Order { column });
    assert_eq!(fixes.found[0].new_errors, []);
}

/// Returns the advice for the steps of a migration beside some requests, each of which is a transaction.
fn migration_advice(database: &str, migration: &str, requests: &[&[&str]]) -> String {
    let requests = requests.iter().enumerate().map(|(at, statements)| {
        let all = [&["BEGIN"], *statements, &["COMMIT"]].concat();
        let steps = String::from_iter(all.iter().map(|sql| format!("{{ sql = '{sql}' }},")));
        format!("{{ name = 'r{at}', step = [{steps}] }},")
    });
    let sequence = if database == "postgres" {
        "; CREATE SEQUENCE s"
    } else {
        ""
    };
    let text = format!(
        r#"title = "t"
        databases = ["{database}"]
        setup = """CREATE TABLE a (id int); CREATE TABLE b (id int); CREATE TABLE c (id int);
        INSERT INTO a VALUES (1); INSERT INTO c VALUES (1){sequence}"""
        guarantees = ["no deadlock"]
        process = [{} {{ name = "m", step = [{migration}] }}]"#,
        String::from_iter(requests)
    );
    let scenario = Scenario::parse(Source::new("t.toml", text)).unwrap();
    let (fixes, failures) = checked_fixes(&scenario, &scenario.cases[0]);
    assert_eq!(failures, [""; 0]);
    words(&fixes) + "\n"
}

#[test]
fn the_fix_for_a_migration_changes_the_migration() {
    let three = "{ sql = 'BEGIN' }, { name = 'first', sql = 'CREATE INDEX ON c (id)' },
        { sql = 'ALTER TABLE b ADD n int' }, { sql = 'ALTER TABLE a ADD n int' }, { sql = 'COMMIT' }";
    let batch = "{ name = 'all', batch = 'BEGIN; TRUNCATE b; ALTER TABLE a ADD n int; COMMIT' }";
    let single = "{ name = 'alter', sql = 'ALTER TABLE a ADD n int' }";
    let in_order = ["TABLE a", "TABLE b", "DELETE FROM c"];
    let upgrade = ["SELECT id FROM a", "DELETE FROM a"];
    let all = [
        migration_advice("postgres", three, &[&in_order]),
        migration_advice("postgres", batch, &[&in_order]),
        migration_advice("postgres", batch, &[&in_order, &["TABLE b", "TABLE a"]]),
        migration_advice("mysql", single, &[&upgrade]),
        migration_advice("mariadb", single, &[&upgrade]),
    ];
    let expected = "\
fix: lock the tables first, in the same order as your requests, before step `first` of `m` [LOCK TABLE a, b IN ACCESS EXCLUSIVE MODE; LOCK TABLE c IN SHARE MODE] [Requests queue behind LOCK TABLE while it waits, so set a lock_timeout as well.]
fix: lock the tables first, in the same order as your requests, at the start of the transaction in step `all` of `m` [LOCK TABLE a, b IN ACCESS EXCLUSIVE MODE] [Requests queue behind LOCK TABLE while it waits, so set a lock_timeout as well.]
remedy: lock the tables first without waiting, at the start of the transaction in step `all` of `m`, and retry that transaction after error 55P03 [LOCK TABLE a, b IN ACCESS EXCLUSIVE MODE NOWAIT] [On busy tables, that can take many attempts.]
advice: pause or retry the requests that use the migration's tables in a transaction, while the migration runs
remedy: add `SET SESSION lock_wait_timeout = 0; ...; SET SESSION lock_wait_timeout = DEFAULT` around step `alter` of `m`, and retry the statement after error 1205 [This does not limit how long the migration holds a lock, and the timeout applies separately to each wait for a lock.]
";
    assert_eq!(all.concat(), expected);
}

#[test]
fn a_migration_is_told_to_set_a_lock_timeout_only_if_it_has_none() {
    for (setting, asks_for_timeout) in [
        ("SET LOCAL lock_timeout = 5000", false),
        ("SELECT set_config($$lock_timeout$$, $$5s$$, true)", false),
        ("SET lock_timeout = 0", true),
    ] {
        let steps = format!(
            "{{ sql = 'BEGIN' }}, {{ sql = '{setting}' }}, {{ sql = 'TRUNCATE a' }},
            {{ sql = 'TRUNCATE b' }}, {{ sql = 'COMMIT' }}"
        );
        let found = migration_advice("postgres", &steps, &[&["TABLE b", "TABLE a"]]);
        assert!(found.starts_with("fix: lock the tables first"), "{found}");
        let asks = found.contains("set a lock_timeout");
        assert_eq!(asks, asks_for_timeout, "{found}");
    }
}

#[test]
fn the_locks_follow_a_lock_timeout_that_is_set_before_their_tables_are_used() {
    for (early, late, place) in [("c", "a", "second"), ("a", "c", "first")] {
        let steps = format!(
            "{{ sql = 'BEGIN' }}, {{ name = 'first', sql = 'TRUNCATE {early}' }},
            {{ sql = 'SET LOCAL lock_timeout = 5000' }}, {{ name = 'second', sql = 'TRUNCATE {late}' }},
            {{ sql = 'TRUNCATE b' }}, {{ sql = 'COMMIT' }}"
        );
        let found = migration_advice("postgres", &steps, &[&["TABLE b", "TABLE a"]]);
        assert!(found.starts_with("fix: lock the tables first"), "{found}");
        assert!(found.contains(&format!("before step `{place}`")), "{found}");
    }
}

#[test]
fn a_chained_transaction_is_locked_at_its_start() {
    let steps = "{ sql = 'BEGIN' }, { sql = 'TRUNCATE c' }, { sql = 'COMMIT AND CHAIN' },
        { name = 'first', sql = 'TRUNCATE a' }, { sql = 'TRUNCATE b' }, { sql = 'COMMIT' }";
    let found = migration_advice("postgres", steps, &[&["TABLE b", "TABLE a"]]);
    let expected =
        "fix: lock the tables first, in the same order as your requests, before step `first`";
    assert!(found.starts_with(expected), "{found}");
}

#[test]
fn a_lock_without_waiting_covers_the_tables_that_other_trials_have_revealed() {
    let steps = "{ sql = 'BEGIN' }, { sql = 'TRUNCATE a' }, { sql = 'TRUNCATE b' },
        { sql = 'TRUNCATE c' }, { sql = 'COMMIT' }";
    let requests: [&[&str]; 3] = [
        &["TABLE b", "TABLE a"],
        &["TABLE c", "TABLE a"],
        &["TABLE a", "TABLE c"],
    ];
    let advice = migration_advice("postgres", steps, &requests);
    assert!(
        advice.starts_with("remedy: lock the tables first without waiting"),
        "{advice}"
    );
}

#[test]
fn the_migration_is_the_process_that_changes_a_table_of_the_deadlock() {
    let steps =
        |all: &[&str]| String::from_iter(all.iter().map(|sql| format!("{{ sql = '{sql}' }},")));
    let alters_later = [
        "BEGIN",
        "DELETE FROM a",
        "DELETE FROM b",
        "ALTER TABLE b ADD n int",
        "COMMIT",
    ];
    let locks = ["LOCK b IN SHARE MODE", "DELETE FROM a"];
    let alters = [
        "BEGIN",
        "ALTER TABLE a ADD n int",
        "ALTER TABLE b ADD n int",
        "COMMIT",
    ];
    let temporary = [
        "CREATE TEMP TABLE x (i int)",
        "DROP TABLE x",
        "TABLE b",
        "TABLE a",
    ];
    for (migration, request) in [
        (&alters_later[..], &locks[..]),
        (&alters[..], &temporary[..]),
    ] {
        let found = migration_advice("postgres", &steps(migration), &[request]);
        assert!(
            found.contains("of `m`") && !found.contains("of `r0`"),
            "{found}"
        );
    }
}

#[test]
fn a_sequence_is_not_locked_with_lock_table() {
    for change in ["ALTER SEQUENCE s RESTART", "ALTER TABLE s RENAME TO t"] {
        let migration = format!(
            "{{ sql = 'BEGIN' }}, {{ sql = 'ALTER TABLE a ADD n int' }}, {{ sql = '{change}' }},
            {{ sql = 'ROLLBACK' }}"
        );
        let request = ["SELECT nextval($$s$$)", "TABLE a"];
        let found = migration_advice("postgres", &migration, &[&request]);
        assert!(
            found.starts_with("advice: split the transaction"),
            "{found}"
        );
    }
}

#[test]
fn the_fix_for_a_migration_is_spelled_in_its_tool() {
    let steps = "{ sql = 'BEGIN' }, { sql = 'SELECT id FROM team' },
        { sql = 'ALTER TABLE team ADD IF NOT EXISTS n int' }, { sql = 'COMMIT' }";
    let mut fix = fixes("postgres", "guarantees = ['no deadlock']", steps)
        .found
        .remove(0);
    fix.statements[0].sender.orm = Some(Orm::Django);
    let django =
        "Django: add migrations.RunSQL(SQL, migrations.RunSQL.noop) as the first operation";
    assert_eq!(fix.advice(&[]).details[1], django);
    fix.statements[0].sender.orm = Some(Orm::SqlAlchemy);
    let alembic = "Alembic: add op.execute(SQL) as the first operation of upgrade()";
    assert_eq!(fix.advice(&[]).details[1], alembic);
}

fn scenario_files(directory: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            scenario_files(&path, files);
        } else if path.extension().is_some_and(|e| e == "toml") && !path.ends_with("Cargo.toml") {
            files.push(path);
        }
    }
}

/// Prints the shares of the violated cases and files that get a fix, and that get only a remedy.
#[test]
#[ignore = "run by .ci/deep"]
fn every_fix_in_the_corpus_holds() {
    let mut files = Vec::new();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scenarios");
    for directory in [
        "bugs",
        "claims",
        "guards",
        "locks",
        "pooler",
        "regressions",
        "skew",
    ] {
        scenario_files(&root.join(directory), &mut files);
    }
    files.sort();
    let stride = std::env::var("ROWLOCK_FIXES_STRIDE").map_or(1, |text| text.parse().unwrap());
    // By rank: nothing, only a remedy, a fix.
    let mut cases = [0; 3];
    let mut scenarios = [0; 3];
    let mut failures = Vec::new();
    for path in files.iter().step_by(stride) {
        let source = Source::new(
            path.display().to_string(),
            fs::read_to_string(path).unwrap(),
        );
        let scenario = Scenario::parse(source).unwrap();
        let mut best = None;
        for case in scenario
            .cases
            .iter()
            .filter(|case| matches!(case.expect, Expectation::Violated(_)))
        {
            let (fixes, failed) = checked_fixes(&scenario, case);
            failures.extend(failed);
            let rank = fixes
                .found
                .first()
                .map_or(0, |fix| 1 + usize::from(fix.new_errors.is_empty()));
            cases[rank] += 1;
            best = best.max(Some(rank));
        }
        best.iter().for_each(|rank| scenarios[*rank] += 1);
    }
    for (name, [nothing, remedy, fix]) in [("cases", cases), ("files", scenarios)] {
        let all = nothing + remedy + fix;
        println!("of {all} violated {name}, {fix} get a fix and {remedy} only a remedy");
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(cases[2] > 0);
}

#[test]
fn an_expired_lease_gets_the_advice_to_reject_the_late_worker() {
    let text = "title = 't'
        databases = ['postgres']
        setup = '''
        CREATE TABLE job (id int PRIMARY KEY, done bool DEFAULT false, until timestamptz);
        CREATE TABLE sent (job int);
        INSERT INTO job (id) VALUES (1);'''
        never = [{ name = 'once', sql = 'SELECT 1 FROM sent HAVING count(*) > 1' }]
        [[process]]
        name = 'worker'
        count = 2
        step = [
          { name = 'claim', sql = '''UPDATE job SET until = now() + interval '30 s'
              WHERE NOT done AND (until IS NULL OR until < now()) RETURNING id''' },
          { when = 'claim.rows > 0', sql = 'INSERT INTO sent VALUES (1)' },
          { when = 'claim.rows > 0', sql = 'UPDATE job SET done = true' },
        ]";
    let advice = advice_on(text);
    assert_eq!(advice.need, Need::FenceLease);
    assert_eq!(advice.check.step.as_deref(), Some("claim"));
}

fn advice_on(text: &str) -> Unchecked {
    let scenario = Scenario::parse(Source::new("test.toml", text)).unwrap();
    let report = check(
        &scenario,
        &scenario.cases[0],
        &options(TryFixes::AdviceOnly),
    );
    report.fixes.unwrap().unchecked.unwrap()
}

/// Returns what the advice asks of two workers that have these `steps`, and violate the property `never`.
fn need_of_workers(setup: &str, never: &str, steps: &str) -> Need {
    let text = format!(
        "title = 't'
        databases = ['postgres']
        setup = '''CREATE TABLE job (id int PRIMARY KEY, runs int DEFAULT 0, since timestamptz);
          INSERT INTO job (id) VALUES (1); {setup}'''
        never = [{{ name = 'wrong', {never} }}]
        [[process]]
        name = 'worker'
        count = 2
        step = [{steps}]"
    );
    advice_on(&text).need
}

#[test]
fn a_limit_in_a_claim_that_skips_locked_rows_needs_turns() {
    let claim = "{ sql = '''UPDATE job SET runs = 1 WHERE NOT EXISTS (SELECT FROM job WHERE runs = 1)
        AND id = (SELECT id FROM job WHERE runs = 0 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED)''' }";
    let never = "sql = 'SELECT 1 FROM job HAVING sum(runs) > 1'";
    assert_eq!(
        need_of_workers("INSERT INTO job (id) VALUES (2)", never, claim),
        Need::TakeTurns
    );
}

#[test]
fn a_job_that_another_statement_releases_needs_a_fence() {
    let steps = "{ sql = '''WITH old AS (DELETE FROM job WHERE runs = 0 AND since < now() - interval '30 s' RETURNING id)
            INSERT INTO job (id) SELECT id FROM old''' },
        { name = 'claim', sql = 'UPDATE job SET since = now() WHERE since IS NULL RETURNING id' },
        { when = 'claim.rows > 0', sql = 'UPDATE job SET runs = runs + 1' }";
    assert_eq!(
        need_of_workers("", "sql = 'SELECT id FROM job WHERE runs > 1'", steps),
        Need::FenceLease
    );
}

#[test]
fn a_released_job_need_not_be_the_first_of_its_batch() {
    let setup = "INSERT INTO job (id) VALUES (2)";
    let steps = "{ sql = '''WITH old AS (DELETE FROM job WHERE id = 2 AND runs = 0 AND since < now() - interval '30 s' RETURNING id)
            INSERT INTO job (id) SELECT id FROM old''' },
        { name = 'claim', sql = 'UPDATE job SET since = now() WHERE since IS NULL RETURNING id' },
        { when = 'claim.rows > 0', sql = 'UPDATE job SET runs = runs + 1 WHERE id = 2' }";
    let never = "sql = 'SELECT id FROM job WHERE runs > 1'";
    assert_eq!(need_of_workers(setup, never, steps), Need::FenceLease);
}

#[test]
fn a_duplicate_attempt_in_a_function_needs_a_lock_on_the_job() {
    let setup = "CREATE TABLE attempt (job int PRIMARY KEY);
        CREATE FUNCTION claim() RETURNS void LANGUAGE plpgsql AS $$ BEGIN
          PERFORM FROM job WHERE runs = 0;
          IF FOUND THEN UPDATE job SET runs = 1; INSERT INTO attempt VALUES (1); END IF;
        END $$";
    let need = need_of_workers(
        setup,
        "event = \"claim.error != ''\"",
        "{ name = 'claim', sql = 'SELECT claim()' }",
    );
    assert_eq!(need, Need::KeepOtherRows);
}
