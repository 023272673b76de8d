//! A check passes only with evidence that jobs were handled, and a report shows only the job concerned.

use rowlock_scripted::Process;
use rowlock_scripted::postgres::Connection;

use crate::check::Outcome;
use crate::poller::{Poller, finish, ids, lease, queue, queue_with, sleep};

#[test]
fn a_pattern_that_matches_no_event_does_not_pass_beside_another() {
    let check = Poller::new(lease("1 minute", 1)).check().at_least_once();
    check
        .at_most_once("job * done")
        .faults("none")
        .budget(3_000)
        .run()
        .assert_inconclusive("no worker reported an event for `at most once`");
}

#[test]
fn a_budget_that_ends_before_the_first_job_is_named_as_the_cause() {
    let check = Poller::new(lease("1 minute", 1)).check().budget(100);
    check
        .run()
        .assert_inconclusive("the budget has run out before the workers had finished")
        .assert_omits("vacuous");
}

#[test]
fn an_event_at_the_start_of_a_worker_is_not_work() {
    let main = |process: Process| {
        process.report("ready");
        Poller::new("SELECT id FROM job WHERE id < 0").main(process)
    };
    queue()
        .process("worker", 1, main)
        .without("handled")
        .never("no negative ID", "SELECT 1 FROM job WHERE id < 0")
        .budget(3_000)
        .run()
        .assert_inconclusive("nothing shows that a job was handled");
}

#[test]
fn a_finding_shows_the_history_of_its_job_and_of_no_other() {
    // Job 3 is never deleted, so it is handled again when its lease has expired.
    let worker = Poller {
        acknowledgment: Some("DELETE FROM job WHERE id = $1 AND id <> 3"),
        ..Poller::new(lease("10 minutes", 1))
    };
    let check = worker
        .check()
        .at_least_once()
        .at_most_once("job {n} handled");
    let report = check.max_delay("1min").run();
    report
        .assert_violates("at most once")
        .assert_says("`job 3 handled` was reported twice")
        .assert_says("adds job 3: inserts");
    for other in ["job 1", "job 2", "job 4", "clock advance"] {
        report.assert_omits(other);
    }
}

#[test]
fn the_report_on_a_job_from_the_setup_shows_no_added_job() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            for job in ids(db, &lease("30 seconds", 1), &[]).await? {
                sleep(&process, if job == 1001 { 40.0 } else { 1.0 }).await;
                finish(&process, db, job).await?;
            }
            sleep(&process, 5.0).await;
        }
    }
    // The workers handle some added jobs before this one is due.
    queue_with("INSERT INTO job (id, due) VALUES (1001, now() + interval '5 minutes')")
        .workers(main)
        .at_most_once("job * handled")
        .with("handled", "job {n} handled")
        .faults("none")
        .run()
        .assert_fails("none: violated: at most once")
        .assert_says("returns (id = 1001)")
        .assert_omits("adds job");
}

#[test]
fn a_requested_check_that_needs_the_end_of_a_run_is_not_dropped() {
    for guarantee in ["no race", "no leak"] {
        Poller::new(lease("1 minute", 1))
            .check()
            .faults("none")
            .budget(3_000)
            .with("guarantees", vec![guarantee])
            .run()
            .assert_inconclusive("cannot be checked for workers that never exit");
    }
}
