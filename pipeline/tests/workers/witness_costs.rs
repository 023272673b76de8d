//! The reserve must pay for the witnesses of a whole table, so a witness may follow only the waits that are in question.

use std::time::Duration;

use rowlock_model::fault::FaultKind::Crash;
use rowlock_scripted::Process;
use rowlock_scripted::postgres::Connection;

use crate::check::Outcome;
use crate::poller::{Idle, Poller, claim, finish, ids, lease, queue, run, sleep};

/// The worker releases the jobs that were claimed an hour ago, but only while it leads. A late poll ends its term.
#[test]
fn a_recovery_that_skips_keep_preventing_needs_no_witnesses_of_a_loss() {
    const RESCUE: &str = "UPDATE job SET owner = NULL WHERE due < now() - interval '1 hour'";
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        let take = claim("owner = 'worker', due = now()", "owner IS NULL", 1);
        let mut term = 0;
        loop {
            for job in ids(db, &take, &[]).await? {
                finish(&process, db, job).await?;
            }
            let start = process.monotonic_clock();
            sleep(&process, 5.0).await;
            let is_late = process.monotonic_clock() - start > Duration::from_secs(15);
            term = if is_late { 0 } else { term + 1 };
            if term >= 3 {
                run(db, RESCUE).await?;
            }
        }
    }
    let report = queue().workers(main).sweep(Crash).budget(4_000).run();
    report.assert_passes("none: once; crash: twice");
    let horizon_steps = 2 * 720 * 3;
    assert!(report.reserve_steps < 3 * horizon_steps);
}

/// The share of the reserve pays for the hour of the pause, but not for a second hour.
#[test]
fn the_witness_of_a_pause_is_not_given_up_when_the_pause_is_over() {
    let worker = Poller {
        idle: Idle::Sleep(1.0),
        ..Poller::new(lease("2 hours", 1))
    };
    let report = worker.check().faults("delay").budget(3_500).run();
    report.assert_passes("none, delay: once");
}
