//! Replays the saved order of a violation with workers that have changed since.

use std::fs;
use std::time::Duration;

use rowlock_model::fault::FaultKind;
use rowlock_scripted::Process;
use rowlock_scripted::postgres::Connection;

use crate::check::{Check, Outcome, Report};
use crate::witnesses::{renewing, renewing_by_name};

const REPEATED: &str = "only the saved order was run";

/// The code of a worker. It sends the statements of `start` once. In each round, it sends `find`, and if that returns a
/// job, the statements of `steps`. It handles the job at `HANDLE`, and leaves it if a statement changes no row.
#[derive(Clone)]
struct Code {
    name: &'static str,
    start: &'static [&'static str],
    find: &'static str,
    steps: &'static [&'static str],
}

const HANDLE: &str = "";
const COUNT: &str = "UPDATE tally SET last = $1";
const DELETE: &str = "DELETE FROM job WHERE id = $1";
const SETTINGS: &[&str] = &["SET application_name = 'mail'", "set search_path = public"];

/// A crash after the second of its three writes loses the job.
const DELETES_FIRST: Code = Code {
    name: "worker",
    start: &[],
    find: "SELECT id FROM job WHERE NOT is_taken ORDER BY id LIMIT 1",
    steps: &[COUNT, DELETE, HANDLE, "INSERT INTO sent VALUES ($1)"],
};

/// Two workers can both take the job.
const RACES: Code = Code {
    steps: &["UPDATE job SET is_taken = true WHERE id = $1", HANDLE],
    ..DELETES_FIRST
};

async fn worker(process: Process, code: Code) -> Outcome {
    let db = &mut Connection::open(&process).await?;
    for sql in code.start {
        db.execute(sql, &[]).await?;
    }
    loop {
        for row in db.execute(code.find, &[]).await?.rows {
            let job: i64 = row.get(0);
            for sql in code.steps {
                if *sql == HANDLE {
                    process.report(format!("job {job} handled"));
                } else if db.execute(sql, &[&job]).await?.count == 0 {
                    break;
                }
            }
        }
        process.sleep(Duration::from_secs(600)).await;
    }
}

fn queue(code: Code) -> Check {
    let setup = "CREATE TABLE job (id int PRIMARY KEY, is_taken bool DEFAULT false);
                 CREATE TABLE sent (id int); CREATE TABLE tally (last int); INSERT INTO tally VALUES (0)";
    Check::new(setup, "INSERT INTO job (id) VALUES ({n})")
        .process(code.name, 2, move |process| worker(process, code.clone()))
}

/// The text of a saved order.
struct Order(String);

impl Order {
    /// Runs a check, whose violation this `stage` must find.
    fn of(check: Check, stage: &str) -> Order {
        let directory = tempfile::tempdir().unwrap();
        check
            .saving_order(directory.path())
            .run()
            .assert_says("violated: ");
        let mut files = fs::read_dir(directory.path()).unwrap();
        let text = fs::read_to_string(files.next().unwrap().unwrap().path()).unwrap();
        assert!(text.contains(&format!("with stage: {stage}\n")), "{text}");
        Order(text)
    }

    fn replay(&self, check: Check) -> Report {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, &self.0).unwrap();
        check.replaying(file.path()).run()
    }

    /// Requires that the order fails again after each change that keeps its bug. `respelled` is one such change of `code`.
    fn assert_survives(&self, code: &Code, respelled: Code) {
        let renamed = Code {
            name: "mailer",
            ..code.clone()
        };
        let with_settings = Code {
            start: SETTINGS,
            ..code.clone()
        };
        let with_all = Code {
            name: "mailer",
            start: SETTINGS,
            ..respelled.clone()
        };
        let mut lines = self.0.lines();
        let property = lines.find_map(|line| line.strip_prefix("property: "));
        let violated = format!("violated: {}", property.unwrap());
        // These checks allow all faults, unlike the one that has saved the order.
        for changed in [code.clone(), respelled, renamed, with_settings, with_all] {
            self.replay(queue(changed)).assert_says(&violated);
        }
    }
}

#[test]
fn an_episode_loses_its_job_until_the_bug_is_fixed() {
    let order = Order::of(queue(DELETES_FIRST).sweep(FaultKind::Crash), "episodes");
    let respelled = Code {
        find: "/* poll */ select j.id from job j where not j.is_taken order by 1 limit 1",
        steps: &[
            "update tally set last=$1",
            "delete from public.job where $1 = id",
            HANDLE,
            "insert into sent values ($1)",
        ],
        ..DELETES_FIRST
    };
    order.assert_survives(&DELETES_FIRST, respelled);

    let fixed = Code {
        find: "SELECT id FROM job WHERE NOT is_taken AND pg_try_advisory_lock(id) ORDER BY id LIMIT 1",
        steps: &[COUNT, HANDLE, DELETE],
        ..DELETES_FIRST
    };
    order
        .replay(queue(fixed))
        .assert_inconclusive("has found no violation");
    order
        .replay(queue(DELETES_FIRST).faults("drop"))
        .assert_inconclusive("it needs a crash that this check does not allow");
}

/// Only late timers recover the job of the first worker, so its witness has waited for less than two hours. The second
/// worker renews no lease.
#[test]
fn a_replay_waits_for_as_long_as_the_present_worker_needs() {
    let order = Order::of(renewing_by_name(0.0).sweep(FaultKind::Outage), "episodes");
    order.replay(renewing_by_name(0.0)).assert_says(REPEATED);
    order
        .replay(renewing(0.0, "3 hours", "0 seconds"))
        .assert_inconclusive("the saved order no longer fails");
}

/// The second worker renews the lease of the forgotten job forever, unless its timers are late.
#[test]
fn a_skip_does_not_recover_the_lost_job_of_a_replay() {
    let endless = renewing(0.0, "100 years", "100 years");
    let order = Order::of(endless.sweep(FaultKind::Outage), "episodes");
    order
        .replay(renewing_by_name(0.0))
        .assert_says("violated: ");
}

#[test]
fn a_replay_says_that_its_fault_has_not_struck() {
    let order = Order::of(queue(DELETES_FIRST).sweep(FaultKind::Crash), "episodes");
    // A session-level lock, which the worker keeps, replaces all its writes.
    let never_writes = Code {
        find: "SELECT id FROM job WHERE NOT is_taken AND pg_try_advisory_lock(id) AND current_setting('application_name') <> 'done'",
        steps: &[
            HANDLE,
            "SELECT set_config('application_name', 'done', $1 < 0)",
        ],
        ..DELETES_FIRST
    };
    let report = order.replay(queue(never_writes));
    report.assert_inconclusive("has a crash, which has not struck");
    assert!(!report.text.contains("after a fix"), "{}", report.text);
}

const RESPELLED_RACE: Code = Code {
    find: "with due as (select id from job where not is_taken) select id from due order by id limit 1",
    steps: &["update job set is_taken = true where id = $1", HANDLE],
    ..RACES
};

#[test]
fn a_race_of_the_search_repeats_its_job_until_the_bug_is_fixed() {
    let order = Order::of(queue(RACES).faults("none"), "search");
    order.assert_survives(&RACES, RESPELLED_RACE);
    let fixed = Code {
        steps: &[
            "UPDATE job SET is_taken = true WHERE id = $1 AND NOT is_taken",
            HANDLE,
        ],
        ..RACES
    };
    order
        .replay(queue(fixed))
        .assert_inconclusive("has found no violation");
}

#[test]
fn a_race_of_the_search_survives_the_removal_of_a_setting() {
    let with_settings = Code {
        start: SETTINGS,
        ..RACES
    };
    let order = Order::of(queue(with_settings).faults("none"), "search");
    order.replay(queue(RACES)).assert_says(REPEATED);
}

#[test]
fn a_race_of_an_episode_repeats_its_job_after_each_change() {
    let order = Order::of(queue(RACES).first_series(), "episodes");
    order.assert_survives(&RACES, RESPELLED_RACE);
}

/// Another random order is unlikely to have the same interleaving of six statements.
#[test]
fn added_settings_do_not_change_the_random_order_of_an_episode() {
    let check = |start: &'static [&'static str]| {
        let code = Code {
            start,
            steps: &[
                "UPDATE tally SET last = last % 100000 * 10 + 1 WHERE $1 > 0",
                "UPDATE tally SET last = last % 100000 * 10 + 2 WHERE $1 > 0",
                "UPDATE tally SET last = last % 100000 * 10 + 3 WHERE $1 > 0",
                DELETE,
                HANDLE,
            ],
            ..DELETES_FIRST
        };
        queue(code).never("in step", "SELECT last FROM tally WHERE last = 112323")
    };
    let order = Order::of(check(&[]).first_series(), "episodes");
    for start in [&SETTINGS[..1], SETTINGS] {
        order.replay(check(start)).assert_says("violated: in step");
    }
}

#[test]
fn a_race_of_the_search_survives_an_added_or_a_removed_query() {
    let with_query = Code {
        start: &["SELECT last FROM tally"],
        ..RACES
    };
    for (then, now) in [(RACES, with_query.clone()), (with_query, RACES)] {
        let order = Order::of(queue(then).faults("none"), "search");
        order.replay(queue(now)).assert_says("violated: ");
    }
}

#[test]
fn the_crash_of_an_episode_is_not_shifted_by_a_statement_with_the_same_command() {
    // The added statement needs rows to delete, since a worker leaves its job if a statement changes none.
    let check = |steps| {
        queue(Code {
            start: &["INSERT INTO tally SELECT generate_series(1, 9)"],
            steps,
            ..DELETES_FIRST
        })
    };
    let order = Order::of(check(&[DELETE, HANDLE]).sweep(FaultKind::Crash), "episodes");
    let added = &[
        "DELETE FROM tally WHERE last = $1",
        "delete from job where id = $1",
        HANDLE,
    ];
    order
        .replay(check(added))
        .assert_says("violated: no job is lost");
}

#[test]
fn the_crash_of_an_episode_is_tried_at_each_statement_with_its_digest() {
    // The job is lost if its worker crashes in the state 1.
    let check = |steps| {
        queue(Code {
            find: "SELECT id FROM job, tally WHERE last <> 1 ORDER BY id LIMIT 1",
            steps,
            ..DELETES_FIRST
        })
    };
    const STATES: [&str; 6] = [
        "UPDATE tally SET last = 5 WHERE $1 > 0",
        "UPDATE tally SET last = 4 WHERE $1 > 0",
        "UPDATE tally SET last = 3 WHERE $1 > 0",
        "UPDATE tally SET last = 1 WHERE $1 > 0",
        "WITH done AS (DELETE FROM job WHERE id = $1 RETURNING id) UPDATE tally SET last = 0 FROM done",
        HANDLE,
    ];
    let order = Order::of(check(&STATES[3..]).sweep(FaultKind::Crash), "episodes");
    order.replay(check(&STATES)).assert_says("violated: ");
}

#[test]
fn an_episode_that_has_lost_a_statement_is_not_taken_for_fixed() {
    let code = |steps| Code { steps, ..RACES };
    let racing = &[
        "INSERT INTO sent VALUES ($1)",
        "UPDATE job SET is_taken = true WHERE id = $1",
        HANDLE,
    ];
    let order = Order::of(queue(code(racing)).first_series(), "episodes");
    let shorter = &[
        "UPDATE job SET is_taken = true WHERE id = $1 AND NOT is_taken",
        HANDLE,
    ];
    order
        .replay(queue(code(shorter)))
        .assert_inconclusive("not every way to adapt the order was tried");
    let fixed = &[
        "INSERT INTO sent VALUES ($1)",
        "UPDATE job SET is_taken = true WHERE id = $1 AND NOT is_taken",
        HANDLE,
    ];
    order
        .replay(queue(code(fixed)))
        .assert_inconclusive("has found no violation");
}
