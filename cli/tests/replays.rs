//! Tests `ROWLOCK_REPLAY`, which runs programs only in the saved order of a violation.

use std::fs;

use serde_json::Value;
use tempfile::TempDir;

use crate::programs::{LOST_UPDATE, assert_reports, directory, rowlock, run, shell_command};

const FILE: &str = "out/schema-postgres-read-committed.schedule";
const REPEATED: &str = "only the saved order was run";

/// A check that has failed, and has saved its order.
struct Failed {
    directory: TempDir,
    options: &'static [&'static str],
}

impl Failed {
    /// Checks a program, and requires that its violation can be replayed.
    fn check(options: &'static [&'static str], statements: &str) -> Failed {
        let directory = directory();
        let saving = [options, &["--write-schedules=out"]].concat();
        let (_, text) = run(directory.path(), &saving, &shell_command(statements));
        assert!(
            text.contains(&format!("replay it: ROWLOCK_REPLAY={FILE} rowlock run ")),
            "{text}"
        );
        let failed = Failed { directory, options };
        assert_reports(&failed.replay(&[], statements), 1, &[REPEATED]);
        failed
    }

    /// Returns the exit code of a replay with `more` options, and its output on one line.
    fn replay(&self, more: &[&str], statements: &str) -> (i32, String) {
        let mut command = crate::rowlock_command();
        command
            .current_dir(self.directory.path())
            .env("ROWLOCK_REPLAY", FILE);
        command
            .args(["run", "--setup", "schema.sql"])
            .args(self.options)
            .args(more);
        let output = command
            .args(["--", "sh", "-c", &shell_command(statements)])
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (
            output.status.code().unwrap(),
            Vec::from_iter(text.split_whitespace()).join(" "),
        )
    }

    fn replay_statements(&self) -> (i32, String) {
        rowlock(self.directory.path(), &["replay", FILE, "--on=sim"])
    }
}

#[test]
fn the_order_of_a_race_fails_until_it_is_fixed_and_never_passes() {
    let failed = Failed::check(
        &["--at-end=SELECT n FROM counter WHERE n <> 2"],
        LOST_UPDATE,
    );
    let atomic = LOST_UPDATE.replace(":last", "n");
    assert_reports(&failed.replay(&[], &atomic), 3, &["no longer fails"]);
    let locked = LOST_UPDATE.replace("FROM counter", "FROM counter FOR UPDATE");
    assert_reports(&failed.replay(&[], &locked), 3, &["could not follow"]);
    assert_reports(
        &failed.replay(&["--count=3"], LOST_UPDATE),
        3,
        &["does not apply"],
    );
    assert_reports(&failed.replay_statements(), 0, &["confirmed"]);
}

#[test]
fn a_timeout_in_the_client_is_replayed() {
    let options = &["--count=1", "--never=SELECT n FROM counter WHERE n > 1"];
    Failed::check(
        options,
        "SELECT 1; retry-after 5 UPDATE counter SET n = n + 1",
    );
}

#[test]
fn a_replay_does_not_oversleep_a_timer_that_has_become_shorter() {
    let worker = "UPDATE counter SET due = now(); sleep 60; \
                  UPDATE counter SET n = 1 WHERE now() > due + interval '30 s'";
    let options = &[
        "--count=1",
        "--faults=none",
        "--never=SELECT n FROM counter WHERE n = 1",
    ];
    let replayed = Failed::check(options, worker).replay(&[], &worker.replace("60", "10"));
    assert_reports(&replayed, 3, &["could not follow"]);
}

#[test]
#[ignore = "long"]
fn a_job_that_is_recovered_after_the_saved_steps_is_not_lost() {
    let worker = "UPDATE counter SET due = now() + interval '9 years' WHERE due IS NULL OR due < now() \
                  RETURNING n; poll 3000; DELETE FROM counter; again";
    let options = &[
        "--rows=DELETE FROM counter",
        "--enqueue=INSERT INTO counter VALUES ({n})",
        "--at-end=SELECT n FROM counter",
        "--faults=crash",
        "--only-series=2",
    ];
    let failed = Failed::check(options, worker);
    let recovering = worker.replace("9 years", "5 hours");
    let replayed = failed.replay(&["-v"], &recovering);
    assert_reports(&replayed, 3, &["no longer fails"]);
    let (before, _) = replayed.1.rsplit_once(" steps").unwrap();
    let steps = before.rsplit(' ').next().unwrap().replace(',', "");
    assert!(steps.parse::<u64>().unwrap() < 100_000, "{}", replayed.1);
}

#[test]
fn an_episode_of_a_program_that_exits_is_replayed() {
    let options = &[
        "--count=1",
        "--at-end=SELECT n FROM counter WHERE n <> 2",
        "--only-series=2",
    ];
    Failed::check(
        options,
        "SELECT 1; retry-after 5 UPDATE counter SET n = n + 2",
    );
}

#[test]
fn an_order_with_a_secret_is_saved_without_its_values() {
    let failed = Failed::check(
        &[],
        &format!("SELECT 'postgres://me:s3cretPw91@db/x'; {LOST_UPDATE}"),
    );
    let text = fs::read_to_string(failed.directory.path().join(FILE)).unwrap();
    assert!(!text.contains("s3cretPw91"), "{text}");
    assert_reports(&failed.replay_statements(), 3, &["needs its programs"]);
}

#[test]
fn the_json_says_what_has_become_of_a_regression_file() {
    let directory = directory();
    let check = |options: &[&str], statements: &str| {
        let mut command = crate::rowlock_command();
        command
            .current_dir(directory.path())
            .env("ROWLOCK_REGRESSIONS", "kept")
            .args(["run", "--setup=schema.sql", "--format=json"])
            .args(["--test-name=counts", "--expects=pass"])
            .arg("--at-end=SELECT n FROM counter WHERE n < 2")
            .args(options)
            .args(["--", "sh", "-c", &shell_command(statements)]);
        let output = String::from_utf8(command.output().unwrap().stdout).unwrap();
        let mut objects = output.lines().flat_map(serde_json::from_str::<Value>);
        objects.find(|it| it["type"] == "case").unwrap()["replay"].clone()
    };
    assert_eq!(check(&[], LOST_UPDATE), Value::Null);

    let changed = format!("SET application_name = 'a'; {}", LOST_UPDATE.to_lowercase());
    let replay = check(&["--faults=crash,drop"], &changed);
    assert_eq!(replay["result"], "reproduced", "{replay}");
    assert_eq!(replay["is_regression"], true);

    let atomic = LOST_UPDATE.replace(":last", "n");
    assert_eq!(check(&[], &atomic)["result"], "passed");
    let other = check(&["--count=3"], &atomic);
    assert_eq!(other["result"], "inapplicable");
    assert_eq!(other["cause"], "conditions");

    let path = directory.path().join(replay["file"].as_str().unwrap());
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&path, text.replace("with version: ", "with version: x")).unwrap();
    let damaged = check(&[], LOST_UPDATE);
    assert_eq!(damaged["cause"], "unreadable");
    assert!(
        damaged["reason"]
            .to_string()
            .contains("`with version` is invalid")
    );
    assert_eq!(damaged["is_renewed"], true);
}

#[test]
#[ignore = "long"]
fn an_order_of_a_real_server_survives_a_setting_and_further_faults() {
    let changed = format!("SET application_name = 'a'; {}", LOST_UPDATE.to_lowercase());
    // If connections can drop, the proxy schedules `SET` and `BEGIN` like any other statement.
    for options in [
        &["--on=postgres", "--faults=none"],
        &["--on=postgres", "--faults=drop"],
    ] {
        let mut failed = Failed::check(options, LOST_UPDATE);
        failed.options = &["--on=postgres", "--faults=crash,drop"];
        assert_reports(&failed.replay(&[], &changed), 1, &[REPEATED]);
    }
}

#[test]
fn a_crash_keeps_its_place_after_an_added_read() {
    let options = &[
        "--count=1",
        "--faults=crash",
        "--at-end=SELECT n FROM counter WHERE n = 1",
    ];
    let writes = "UPDATE counter SET n = 1; UPDATE counter SET n = 2";
    let failed = Failed::check(options, writes);
    let changed = format!("SELECT 1; {writes}");
    assert_reports(&failed.replay(&[], &changed), 1, &["its run fails too"]);
    let fixed = format!("BEGIN; {writes}; COMMIT");
    assert_reports(&failed.replay(&[], &fixed), 3, &["expected after a fix"]);
}

/// Requires that a crash and a race are repeated with these options after the program has gained or lost a statement
/// with the same command, and not after a fix.
fn assert_keeps_places(crash: &'static [&'static str], race: &'static [&'static str]) {
    const OTHER: &str = "UPDATE counter SET due = NULL";
    let writes = "UPDATE counter SET n = 1; UPDATE counter SET n = 2";
    let atomic = "UPDATE counter SET n = n + 1";
    let update = "SELECT n FROM counter; UPDATE counter SET n = :last + 1";
    for (options, bug, added, fix) in [
        (crash, writes, OTHER, "UPDATE counter SET n = 2"),
        (race, update, "SELECT count(*) FROM counter", atomic),
    ] {
        let longer = format!("{added}; {bug}");
        let failed = Failed::check(options, bug);
        assert_reports(&failed.replay(&[], &longer), 1, &["violated"]);
        let fixed = failed.replay(&[], &format!("{added}; {fix}"));
        assert_reports(&fixed, 3, &[]);
        assert!(!fixed.1.contains("not every way"), "{}", fixed.1);
        let failed = Failed::check(options, &longer);
        assert_reports(&failed.replay(&[], bug), 1, &["violated"]);
    }
}

#[test]
#[ignore = "long"]
fn a_crash_is_found_behind_many_added_statements() {
    let options = &[
        "--count=1",
        "--faults=crash",
        "--at-end=SELECT n FROM counter WHERE n = 1",
    ];
    let writes = "UPDATE counter SET n = 1; UPDATE counter SET n = 2";
    let added = "BEGIN; UPDATE counter SET due = NULL; COMMIT; ".repeat(6);
    let replayed = Failed::check(options, writes).replay(&[], &format!("{added}{writes}"));
    assert_reports(&replayed, 1, &["violated"]);
}

#[test]
#[ignore = "long"]
fn a_statement_with_the_same_command_does_not_shift_the_saved_steps() {
    assert_keeps_places(
        &[
            "--count=1",
            "--faults=crash",
            "--at-end=SELECT n FROM counter WHERE n = 1",
        ],
        &[
            "--faults=none",
            "--at-end=SELECT n FROM counter WHERE n <> 2",
        ],
    );
}

#[test]
#[ignore = "long"]
fn a_statement_with_the_same_command_does_not_shift_the_moves_on_a_real_server() {
    assert_keeps_places(
        &[
            "--on=postgres",
            "--count=1",
            "--faults=crash",
            "--at-end=SELECT n FROM counter WHERE n = 1",
        ],
        &[
            "--on=postgres",
            "--faults=none",
            "--at-end=SELECT n FROM counter WHERE n <> 2",
        ],
    );
}

#[test]
fn a_run_is_finished_after_its_saved_steps() {
    let failed = Failed::check(
        &[
            "--faults=none",
            "--at-end=SELECT n FROM counter WHERE n <> 2",
        ],
        LOST_UPDATE,
    );
    for changed in [
        LOST_UPDATE.replace("BEGIN", "BEGIN; SELECT 1"),
        format!("{LOST_UPDATE}; SELECT 1"),
    ] {
        assert_reports(&failed.replay(&[], &changed), 1, &["violated"]);
    }
}

#[test]
fn the_reason_names_another_violated_property() {
    let mut failed = Failed::check(
        &["--at-end=SELECT n FROM counter WHERE n <> 2"],
        LOST_UPDATE,
    );
    failed.options = &["--format=json", "--never=SELECT n FROM counter WHERE n = 1"];
    let (_, text) = failed.replay(&[], LOST_UPDATE);
    assert!(
        text.contains("the replay violates `") && !text.contains("still fails"),
        "{text}"
    );
}

/// The actors of the claim library are such processes too, and their statements change with the version of Rowlock.
#[test]
fn a_process_that_is_no_program_may_gain_or_lose_a_step() {
    let directory = directory();
    let check = |first_steps: &str, order: Option<&str>| {
        let program = shell_command("UPDATE counter SET n = n + 1");
        let scenario = format!(
            "title = 'mixed'
             databases = ['postgres']
             setup = 'CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)'
             never = [{{ name = 'between', sql = 'SELECT n FROM counter WHERE n = 22' }}]
             [[process]]
             name = 'steps'
             step = [{first_steps} {{ sql = 'UPDATE counter SET n = n + 10' }}, {{ sql = 'UPDATE counter SET n = n * 2' }}]
             [[process]]
             name = 'program'
             command = ['sh', '-c', {program:?}]"
        );
        fs::write(directory.path().join("mixed.toml"), scenario).unwrap();
        let output = crate::rowlock_command()
            .current_dir(directory.path())
            .envs(order.map(|path| ("ROWLOCK_REPLAY", path)))
            .args(["check", "--allow-programs", "mixed.toml"])
            .args(order.is_none().then_some("--write-schedules=out"))
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains("violated: between"), "{text}");
    };
    let query = "{ sql = 'SELECT n FROM counter' },";
    for (then, now) in [("", query), (query, "")] {
        check(then, None);
        check(now, Some("out/mixed-postgres-read-committed.schedule"));
    }
}
