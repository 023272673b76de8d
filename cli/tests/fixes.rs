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
        "fix: add FOR UPDATE to `SELECT n FROM counter`",
        "in one transaction with the statements after it",
        "Checked: this race is gone in every order",
    ];
    assert_eq!(text.matches("Lost update:").count(), 1, "{text}");
    assert_reports(&(code, text), 1, &expected);
    let page = fs::read_to_string(directory.path().join("report.html")).unwrap();
    assert!(page.contains("Checked: this race is gone"));
}

#[test]
fn the_report_names_and_changes_the_level_that_a_program_has_chosen() {
    let directory = directory();
    let command = shell_command(
        "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM counter; \
         INSERT INTO counter VALUES (:last); COMMIT",
    );
    let twice = "SELECT n FROM counter GROUP BY n HAVING count(*) > 1";
    let options = ["--fixes", "auto", "--never", twice];
    let (code, text) = run(directory.path(), &options, &command);
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    let expected = [
        "FAIL postgres/repeatable read violated",
        "the transactions ran at repeatable read; the default level of this case is read committed",
        "change the isolation level to SERIALIZABLE in `BEGIN ISOLATION LEVEL REPEATABLE READ`",
        "an option of your driver, ORM or connection",
    ];
    assert_reports(&(code, text), 1, &expected);
}

#[test]
#[ignore = "long"]
fn no_remedy_follows_the_fix_for_a_program() {
    // With FOR UPDATE, which is tried first, the two programs can deadlock.
    let process = |member: u8| {
        let read = |id| format!("SELECT n FROM member WHERE team_id = 1 AND id = {id}");
        let write = format!("UPDATE member SET n = :last + 1 WHERE id = {member}");
        let statements = format!(
            "BEGIN; {}; {}; {write}; COMMIT",
            read(member),
            read(3 - member)
        );
        let command = shell_command(&statements);
        format!("{{ name = 'p{member}', command = ['sh', '-c', '{command}'] }}")
    };
    let text = format!(
        "title = 't'\ndatabases = ['postgres']\nprocess = [{}, {}]\nguarantees = ['no deadlock']
        at_end = [{{ name = 'in turn', sql = 'SELECT 1 FROM member HAVING max(n) < 2' }}]
        setup = '''CREATE TABLE team (id int); CREATE TABLE member (id int, team_id int, n int);
        INSERT INTO team VALUES (1); INSERT INTO member VALUES (1, 1, 0), (2, 1, 0)'''",
        process(1),
        process(2)
    );
    let directory = directory();
    fs::write(directory.path().join("t.toml"), text).unwrap();
    let args = ["check", "t.toml", "--allow-programs", "--fixes", "auto"];
    let checked = rowlock(directory.path(), &args);
    assert_reports(&checked, 1, &["fix: lock the row of `team`"]);
    assert!(!checked.1.contains("remedy:"), "{}", checked.1);
}

#[test]
#[ignore = "long"]
fn the_search_ends_at_its_limit_on_the_runs_of_programs() {
    // The first statements give the programs hundreds of histories, of which the finding needs few.
    let draws = "UPDATE counter SET n = n + 1 RETURNING n; ".repeat(5);
    let race = "BEGIN; SELECT n FROM counter; UPDATE counter SET n = :last + 1; COMMIT";
    let directory = directory();
    let checked = run(
        directory.path(),
        &[
            "--fixes",
            "auto",
            "--at-end",
            "SELECT n FROM counter WHERE n < 12",
        ],
        &shell_command(&(draws + race)),
    );
    assert_reports(&checked, 1, &["the search for a fix reached its limit"]);
    assert!(!checked.1.contains("Checked:"), "{}", checked.1);
}

#[test]
#[ignore = "long"]
#[cfg(debug_assertions)]
fn the_report_says_that_the_time_limit_has_ended_the_search() {
    let command = shell_command("SELECT n FROM counter; UPDATE counter SET n = :last + 1");
    // The shortest limit that suffices to find the race leaves no time for the runs of a fix.
    let checked = crate::programs::runs_with_growing_time_limit(&["--fixes=auto"], &command)
        .find(|(code, _)| *code != 3)
        .unwrap();
    assert_reports(&checked, 1, &["the time limit ended the search for a fix"]);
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

#[test]
fn a_condition_in_the_write_is_advised_only_if_the_check_reads_the_written_row() {
    let advises_condition = |checked: [u8; 2]| {
        let process = |doctor: u8, checked: u8| {
            format!(
                "[[process]]\nname = 'p{doctor}'\n[[process.step]]\nname = 'check'
                sql = 'SELECT id FROM doctor WHERE id = {checked} AND shift = 0'
                [[process.step]]\nwhen = 'check.rows == 1'
                sql = 'UPDATE doctor SET shift = shift + {doctor} WHERE id = {}'\n",
                if checked == 3 { 3 } else { doctor }
            )
        };
        let text = format!(
            "title = 't'\ndatabases = ['postgres']\nguarantees = ['no race']
            setup = '''CREATE TABLE doctor (id int PRIMARY KEY, shift int);
            INSERT INTO doctor VALUES (1, 0), (2, 0), (3, 0)'''\n{}{}",
            process(1, checked[0]),
            process(2, checked[1])
        );
        let directory = directory();
        fs::write(directory.path().join("t.toml"), text).unwrap();
        let (code, text) = rowlock(directory.path(), &["check", "t.toml", "--fixes", "always"]);
        let text = Vec::from_iter(text.split_whitespace()).join(" ");
        let advises_condition = text.contains("repeat the condition in the write");
        assert_reports(&(code, text), 6, &["keep the checked rows of `doctor`"]);
        advises_condition
    };
    assert!(advises_condition([3, 3]));
    assert!(!advises_condition([2, 1]));
}

#[test]
fn a_fix_is_checked_with_the_default_clock_advance() {
    // FOR UPDATE prevents two claims at the same time, but not a second claim after the lease has expired.
    let scenario = r#"
        title = "t"
        databases = ["postgres"]
        setup = "CREATE TABLE job (id int PRIMARY KEY, t timestamptz, n int); INSERT INTO job VALUES (1, NULL, 0)"
        never = [{ name = "once", sql = "SELECT 1 FROM job WHERE n > 1" }]
        [[process]]
        name = "worker"
        count = 2
        step = [
            { sql = "BEGIN" },
            { name = "find", sql = "SELECT id FROM job WHERE n = 0 AND (t IS NULL OR t < now() - interval '30 s')" },
            { when = "find.rows > 0", sql = "UPDATE job SET t = now() WHERE id = :find.id" },
            { sql = "COMMIT" },
            { when = "find.rows > 0", sql = "UPDATE job SET n = n + 1 WHERE id = :find.id" },
        ]"#;
    let directory = directory();
    let check = |bounds: &str| {
        fs::write(
            directory.path().join("t.toml"),
            format!("{bounds}{scenario}"),
        )
        .unwrap();
        rowlock(directory.path(), &["check", "t.toml", "--fixes", "auto"])
    };
    let fix = "fix: add FOR UPDATE to step `find` of `worker`\n";
    assert_reports(&check("bounds = { clock = 0 }"), 1, &[fix.trim_end()]);
    let checked = check("");
    assert_reports(&checked, 1, &["violated: once"]);
    assert!(!checked.1.contains(fix), "{}", checked.1);
}
