//! Checks scenarios on real servers whose verdicts need more than the replies to their statements.

use libtest_mimic::{Failed, Trial};
use rowlock_embedded::Dialect;
use rowlock_real::server::Installed;
use rowlock_testing::long;
use rowlock_testing::needs::needs;

use crate::fallback::check;

pub(crate) fn trials(installed: &[Installed]) -> Vec<Trial> {
    let trial = |name: &str, dialect, test: fn() -> Result<(), Failed>| {
        let trial = Trial::test(format!("server_evidence::{name}"), test);
        needs(trial, dialect, installed)
    };
    vec![
        long(trial("stale_functions", Dialect::Postgres, stale_functions)),
        long(trial("error_1467", Dialect::MariaDb, error_1467)),
    ]
}

/// Checks the scenarios on `server`, and requires each to have the verdict that comes with it.
fn assert_verdicts(server: &str, cases: &[(String, &str)], code: i32) -> Result<(), Failed> {
    let scenarios = Vec::from_iter(cases.iter().map(|(text, _)| text.clone()));
    let (lines, _) = check(&scenarios, &["--on", server], code)?;
    let found = Vec::from_iter(lines.iter().filter(|line| line["type"] == "case"));
    assert_eq!(found.len(), cases.len(), "{lines:?}");
    for (number, (text, verdict)) in cases.iter().enumerate() {
        let file = format!("./{number}.toml");
        let case = found.iter().find(|case| case["file"] == *file).unwrap();
        assert_eq!(case["verdict"], *verdict, "{text}\n{case}");
    }
    Ok(())
}

/// A connection that has fired the trigger before `n` became a `bigint` fails with 42804 when it fires it
/// again, unless the function has been replaced.
fn stale_functions() -> Result<(), Failed> {
    const FUNCTION: &str = "CREATE OR REPLACE FUNCTION logged() RETURNS trigger LANGUAGE plpgsql \
        AS $$ BEGIN INSERT INTO log VALUES (NEW.n); RETURN NEW; END $$";
    const READER: &str = "CREATE OR REPLACE FUNCTION next_n() RETURNS bigint LANGUAGE plpgsql \
        AS $$ DECLARE j record; BEGIN SELECT * INTO j FROM job; RETURN j.n + 1; END $$";
    const LOG: &str = "INSERT INTO log VALUES (1)";
    const RETYPE: &str = "ALTER TABLE job ALTER n TYPE bigint";
    const UPDATE: &str = "UPDATE job SET n = n + 1";
    // The requests of the migration are separated by `|`.
    let scenario = |request: &str, migration: &str| {
        let migration = migration.replace('|', r#"" }, { batch = ""#);
        format!(
            r#"
            title = "A column changes its type"
            databases = ["postgres"]
            guarantees = ["no deadlock"]
            allow_no_contention = true
            setup = '''
                CREATE TABLE job (n int, m int); CREATE TABLE log (n bigint); INSERT INTO job VALUES (0, 0);
                {FUNCTION}; {READER};
                CREATE TRIGGER logged BEFORE UPDATE ON job FOR EACH ROW EXECUTE FUNCTION logged();
                CREATE FUNCTION migrate() RETURNS void LANGUAGE plpgsql AS $$ BEGIN {RETYPE}; END $$'''
            process = [
                {{ name = "request", step = [{{ sql = "{request}" }}] }},
                {{ name = "migration", step = [{{ batch = "{migration}" }}] }},
            ]
            "#
        )
    };
    let cases = [
        (scenario(UPDATE, RETYPE), "incomplete"),
        (scenario(UPDATE, "SELECT migrate()"), "incomplete"),
        (scenario(UPDATE, &format!("{RETYPE}; {FUNCTION}")), "holds"),
        (
            scenario(UPDATE, "ALTER TABLE job ALTER m TYPE bigint"),
            "holds",
        ),
        (scenario("INSERT INTO job VALUES (1, 1)", RETYPE), "holds"),
        (
            scenario(UPDATE, &format!("{FUNCTION}|{RETYPE}")),
            "incomplete",
        ),
        (
            scenario(UPDATE, &format!("DROP TRIGGER logged ON job; {RETYPE}")),
            "holds",
        ),
        // The migration fires the trigger itself.
        (
            scenario(LOG, &format!("BEGIN|{RETYPE}|{UPDATE}|COMMIT")),
            "incomplete",
        ),
        (
            scenario(LOG, &format!("{RETYPE}; {UPDATE}; {FUNCTION}")),
            "incomplete",
        ),
        (
            scenario(LOG, &format!("{RETYPE}; {FUNCTION}; {UPDATE}")),
            "holds",
        ),
        // The request can wait inside the function.
        (
            scenario(
                "INSERT INTO log SELECT next_n()",
                &format!("BEGIN; {RETYPE}; {READER}|COMMIT"),
            ),
            "incomplete",
        ),
    ];
    assert_verdicts("postgres", &cases, 3)
}

/// The copy holds the AUTO-INC lock while it waits for the holder's row. An insert of the holder then
/// deadlocks, whereas one of another session only times out. Both fail with error 1467.
fn error_1467() -> Result<(), Failed> {
    let scenario = |of_holder: &str, of_other: &str| {
        format!(
            r#"
            title = "A wait for the AUTO-INC lock"
            databases = ["mariadb"]
            isolation = ["repeatable read"]
            guarantees = ["no deadlock"]
            setup = '''
                CREATE TABLE team (id int PRIMARY KEY, n int); INSERT INTO team VALUES (1, 0), (2, 0);
                CREATE TABLE log (id int AUTO_INCREMENT PRIMARY KEY, v int)'''

            [[process]]
            name = "holder"
            step = [
                {{ batch = "BEGIN; UPDATE team SET n = 1 WHERE id = 2" }},
                {{ batch = "{of_holder}", on_error = "continue" }},
            ]

            [[process]]
            name = "copy"
            step = [{{ sql = "INSERT INTO log (v) SELECT n FROM team", on_error = "continue" }}]

            [[process]]
            name = "other"
            connect = "SET innodb_lock_wait_timeout = 0"
            step = [{{ sql = "{of_other}", on_error = "continue" }}]
            "#
        )
    };
    const INSERT: &str = "INSERT INTO log (v) VALUES (7)";
    let cases = [
        (scenario("COMMIT", INSERT), "holds"),
        (
            scenario(&format!("{INSERT}; COMMIT"), "SELECT 1"),
            "violated",
        ),
    ];
    assert_verdicts("mariadb", &cases, 1)
}
