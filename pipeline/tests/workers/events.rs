//! An event that does not fit its pattern neither passes a check nor makes a job look lost.

use rowlock_scripted::Process;
use rowlock_scripted::postgres::Connection;

use crate::check::{Check, Outcome};
use crate::poller::{DELETE, Poller, ids, lease, queue, sleep};

/// Returns the check of a correct queue whose workers report each batch of jobs with the lines from `lines`.
fn reporting(lines: fn(&[i64]) -> Vec<String>) -> Check {
    async fn main(process: Process, lines: fn(&[i64]) -> Vec<String>) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            let jobs = ids(db, &lease("1 minute", 5), &[]).await?;
            if jobs.is_empty() {
                sleep(&process, 5.0).await;
                continue;
            }
            for line in lines(&jobs) {
                process.report(line);
            }
            for job in &jobs {
                db.execute(DELETE, &[job]).await?;
            }
        }
    }
    let check = queue().workers(move |process| main(process, lines));
    check.faults("none").budget(4_000)
}

fn each(jobs: &[i64], line: &str) -> Vec<String> {
    Vec::from_iter(jobs.iter().map(|job| line.replace('#', &job.to_string())))
}

#[test]
fn joined_events_need_a_line_break() {
    reporting(|jobs| vec![each(jobs, "job # handled").concat()])
        .run()
        .assert_inconclusive("consists of several events")
        .assert_says("end each event with a line break")
        .assert_omits("NEVER");
}

#[test]
fn a_forbidden_event_is_not_hidden_by_its_spelling() {
    let forbid = |check: Check| {
        let property = toml::toml! {
            name = "no warning"
            report = "job * late"
        };
        check.with("never", vec![property]).run()
    };
    let joined = reporting(|jobs| {
        [
            each(jobs, "job # handled"),
            each(jobs, "job # latejob # late"),
        ]
        .concat()
    });
    forbid(joined).assert_inconclusive("consists of several events");
    let capital =
        reporting(|jobs| [each(jobs, "job # handled"), each(jobs, "Job # late.")].concat());
    forbid(capital).assert_inconclusive("the event `Job 1 late.` does not match `job * late`");
}

#[test]
fn a_pattern_that_matches_nothing_does_not_lose_a_job() {
    reporting(|jobs| each(jobs, "finished job #"))
        .run()
        .assert_inconclusive("no event matched `job {n} handled`")
        .assert_says("such as `finished job 1`")
        .assert_omits("NEVER");
}

#[test]
fn other_events_do_not_excuse_a_lost_job() {
    let lines = |jobs: &[i64]| {
        let handled = Vec::from_iter(jobs.iter().copied().filter(|job| *job != 2));
        [each(jobs, "job # started"), each(&handled, "job # handled")].concat()
    };
    reporting(lines).run().assert_fails("none: NEVER");
}

#[test]
fn jobs_without_a_placeholder_must_have_their_own_numbers() {
    let run = |number: &str| {
        let setup =
            format!("CREATE SEQUENCE numbers; CREATE TABLE task (number int DEFAULT {number})");
        let worker = Poller {
            acknowledgment: None,
            ..Poller::new("DELETE FROM task RETURNING number")
        };
        let check = worker.add_to(Check::new(&setup, "INSERT INTO task DEFAULT VALUES"), 2);
        check.faults("none").budget(4_000).run()
    };
    run("1").assert_invalid("every job was reported with the number 1");
    run("7").assert_invalid("every job was reported with the number 7");
    run("nextval('numbers')").assert_passes("none: once");
}
