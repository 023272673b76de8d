//! Tests that a race inside a stored function is reported at the lines of that function.

use std::fs;

use serde_json::Value;
use tempfile::TempDir;

/// Returns a script whose function `claim` has the statements `body`, from line 5 on.
fn queue(body: &str) -> String {
    format!(
        "CREATE TABLE job (id int PRIMARY KEY, runs int); INSERT INTO job VALUES (1, 0);
        CREATE TABLE log (id int);
        CREATE FUNCTION claim(n int) RETURNS SETOF job LANGUAGE plpgsql AS $$
        DECLARE query text; seen int; BEGIN
        {body}
        END $$;"
    )
}

const CHECK_THEN_UPDATE: &str = "INSERT INTO log VALUES (n);
    PERFORM FROM job WHERE id = n AND runs = 0;
    IF FOUND THEN
      PERFORM FROM job WHERE id = n;
      UPDATE job SET runs = runs + 1 WHERE id = n;
    END IF;";

const CALL: &str = "SELECT claim(:look.id)";

/// Checks two workers that send `sql` after `setup`. Returns the output and the HTML report.
fn check(setup: &str, sql: &str, format: &str) -> (String, String) {
    let scenario = format!(
        "title = 't'
        databases = ['postgres']
        setup_file = 'queue.sql'
        never = [{{ name = 'twice', sql = 'SELECT id FROM job WHERE runs > 1' }}]
        [[process]]
        name = 'worker'
        count = 2
        step = [{{ name = 'look', sql = 'SELECT 1 AS id' }}, {{ sql = '{sql}' }}]"
    );
    let directory = TempDir::new().unwrap();
    fs::write(directory.path().join("queue.sql"), setup).unwrap();
    fs::write(directory.path().join("t.toml"), scenario).unwrap();
    let mut command = crate::rowlock_command();
    command.args(["check", "t.toml", "--html=t.html", "--format", format]);
    let output = command.current_dir(&directory).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let html = fs::read_to_string(directory.path().join("t.html")).unwrap();
    (String::from_utf8(output.stdout).unwrap(), html)
}

/// Returns the lines of the check, of the act and of the finding.
fn lines(setup: &str, sql: &str) -> [String; 3] {
    let (output, _) = check(setup, sql, "json");
    let mut objects = output.lines().flat_map(serde_json::from_str::<Value>);
    let case = objects
        .find(|object| object["verdict"] == "violated")
        .unwrap();
    let blame = &case["blame"][0];
    [&blame["check"], &blame["act"], &case].map(|object| {
        let location = &object["location"];
        format!(
            "{}:{}",
            location["file"].as_str().unwrap(),
            location["line"]
        )
    })
}

#[test]
fn text_and_html_quote_the_check_and_the_act() {
    let (text, html) = check(&queue(CHECK_THEN_UPDATE), CALL, "human");
    for part in [
        "error[check-then-update]",
        "--> queue.sql:9, in claim",
        "check: reads job",
        "act: updates job",
        "sends SELECT claim($1::int4) at t.toml:8",
    ] {
        assert!(text.contains(part), "{part}\n{text}");
    }
    for part in ["queue.sql:6", "queue.sql:9", "called from t.toml:8"] {
        assert!(html.contains(part), "{part}");
    }
}

#[test]
fn the_check_is_the_query_that_uses_the_changed_column() {
    let body = "SELECT runs INTO seen FROM job WHERE id = n;
        PERFORM FROM job WHERE id = n;
        IF seen = 0 THEN UPDATE job SET runs = runs + 1; END IF;";
    assert_eq!(
        lines(&queue(body), CALL)[..2],
        ["queue.sql:5", "queue.sql:7"]
    );
}

#[test]
fn dynamic_sql_is_quoted_with_the_assignment_of_its_text() {
    let body = "query := 'WITH next AS MATERIALIZED (SELECT id FROM job WHERE runs = 0)
          UPDATE job SET runs = runs + 1
          FROM next WHERE job.id = next.id';
        EXECUTE query;";
    let (text, _) = check(&queue(body), CALL, "human");
    assert!(text.contains("--> queue.sql:8, in claim"), "{text}");
    assert!(text.contains("query := 'WITH next"), "{text}");
}

#[test]
fn dynamic_sql_is_not_quoted_with_a_branch_that_may_not_have_run() {
    let body = "IF n = 1 THEN query := 'SELECT runs FROM job';
        ELSE query := 'SELECT never_run';
        END IF;
        EXECUTE query INTO seen;
        IF seen = 0 THEN UPDATE job SET runs = runs + 1; END IF;";
    let (text, _) = check(&queue(body), CALL, "human");
    assert!(text.contains("EXECUTE query INTO seen"), "{text}");
    assert!(!text.contains("never_run"), "{text}");
}

#[test]
fn the_check_of_a_simple_case_is_at_its_operand() {
    let body = "CASE (SELECT runs FROM job)
        WHEN 0 THEN
          UPDATE job SET runs = runs + 1;
        ELSE NULL; END CASE;";
    assert_eq!(
        lines(&queue(body), CALL)[..2],
        ["queue.sql:5", "queue.sql:7"]
    );
}

#[test]
fn a_claim_that_updates_two_tables_is_blamed_for_a_later_write() {
    let body = "WITH next AS MATERIALIZED (SELECT id FROM task JOIN attempt USING (id) WHERE is_new AND is_due),
          started AS (UPDATE attempt SET is_due = false WHERE id IN (SELECT id FROM next) RETURNING id)
        UPDATE task SET is_new = false FROM started WHERE task.id = started.id;
        IF FOUND THEN UPDATE job SET runs = runs + 1; END IF;";
    let setup = queue(body)
        + "CREATE TABLE task AS SELECT 1 AS id, true AS is_new;
        CREATE TABLE attempt AS SELECT 1 AS id, true AS is_due;";
    assert_eq!(lines(&setup, CALL)[..2], ["queue.sql:5", "queue.sql:5"]);
}

#[test]
fn a_trigger_leads_to_the_innermost_function() {
    let setup = queue("IF is_new(n) THEN UPDATE job SET runs = runs + 1; END IF;")
        + "
        CREATE FUNCTION is_new(int) RETURNS bool LANGUAGE sql AS 'SELECT runs = ''0'' FROM job';
        CREATE FUNCTION is_twin(int) RETURNS bool LANGUAGE sql AS 'SELECT runs = ''0'' FROM job';
        CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM claim(1); RETURN NEW; END';
        CREATE TRIGGER f AFTER INSERT ON log FOR EACH ROW EXECUTE FUNCTION f();";
    let found = lines(&setup, "INSERT INTO log VALUES (1)");
    assert_eq!(found[..2], ["queue.sql:7", "queue.sql:5"]);
}

#[test]
fn a_function_without_a_file_has_the_lines_of_its_body() {
    let setup = format!("DO $do$ BEGIN {} END $do$", queue(CHECK_THEN_UPDATE));
    let expected = ["<function claim>:4", "<function claim>:7", "t.toml:8"];
    assert_eq!(lines(&setup, CALL), expected);
}
