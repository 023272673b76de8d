//! Workers whose result depends on how the episodes let time pass. Late timers must neither cause a
//! violation nor hide one, and a distant deadline must be reached within the budget.

use std::time::Duration;

use rowlock_model::fault::FaultKind::{Crash, Delay, Drop};
use rowlock_scripted::Process;
use rowlock_scripted::postgres::Connection;

use crate::backlogs::Pool;
use crate::check::{Check, Outcome};
use crate::poller::{
    DELETE, ENQUEUE_AND_NOTIFY, Idle, Poller, claim, finish, ids, lease, queue, queue_with,
    report_handled, run, sleep,
};
use crate::recovery::exhaust_reserve;

const LATE_REPETITION: &str = "after Rowlock had let timers fire late";

fn leasing(interval: &str) -> Poller {
    Poller::new(lease(interval, 1))
}

/// Returns `worker` with polls that are so rare that a day of them takes few steps.
fn patient(worker: Poller) -> Poller {
    Poller {
        idle: Idle::Sleep(120.0),
        ..worker
    }
}

fn forgetful(interval: &str) -> Poller {
    Poller {
        acknowledgment: None,
        ..leasing(interval)
    }
}

#[test]
fn a_lease_of_hours_is_not_a_lost_job() {
    let check = patient(leasing("8 hours")).check().faults("delay,crash");
    check
        .budget(4_000)
        .run()
        .assert_passes("none, delay: once; crash: twice")
        .assert_says_if_verbose("statements not interrupted between table locks");
}

#[test]
fn a_delay_that_repeats_no_job_has_a_caveat_if_the_claim_may_be_a_lease() {
    const CAVEAT: &str = "a longer delay may repeat the job";
    let check = |worker: Poller| worker.check().faults("delay").budget(4_000);
    check(leasing("8 hours"))
        .run()
        .assert_passes("none, delay: once")
        .assert_says(CAVEAT);
    check(leasing("1 minute"))
        .run()
        .assert_passes("none: once; delay: twice")
        .assert_omits(CAVEAT);
    check(Poller::new("DELETE FROM job RETURNING id"))
        .run()
        .assert_passes("none, delay: once")
        .assert_omits(CAVEAT);
}

/// A pause of four minutes repeats the job, but only if the rival gets all its polls meanwhile.
#[test]
fn a_delay_repeats_a_job_that_rare_polls_recover() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        let take = claim(
            "owner = 'me', due = now() + interval '1 minute'",
            "owner IS NULL",
            1,
        );
        loop {
            for _ in 0..200 {
                for job in ids(db, &take, &[]).await? {
                    finish(&process, db, job).await?;
                }
                sleep(&process, 1.0).await;
            }
            run(db, "UPDATE job SET owner = NULL WHERE due < now()").await?;
        }
    }
    let report = queue().workers(main).faults("delay").budget(4_000).run();
    report.assert_passes("none: once; delay: twice");
}

/// Without delays, only a skip beyond the bounds can suggest that the job is handled after eight hours.
#[test]
fn the_end_of_a_long_lease_is_reached_although_no_delay_is_allowed() {
    let report = patient(leasing("8 hours")).check().faults("crash").run();
    report.assert_passes("none: once; crash: twice");
}

#[test]
fn late_timers_do_not_excuse_a_job_that_is_never_acknowledged() {
    let report = forgetful("20 minutes").check().run();
    report.assert_fails(
        "none: TWICE; delay, crash, drop, kill: twice; outage, shutdown: not checked",
    );
}

#[test]
fn a_missing_acknowledgment_shows_although_no_delay_is_allowed() {
    let report = patient(forgetful("20 hours")).check().faults("none").run();
    report.assert_fails("none: TWICE");
}

#[test]
fn a_job_that_is_never_acknowledged_runs_again_after_a_day() {
    let check = patient(forgetful("24 hours")).check().at_least_once();
    check
        .at_most_once("job * handled")
        .budget(3_000)
        .run()
        .assert_violates("at most once")
        .assert_says("happened twice")
        .assert_says_if_verbose("this run has no fault");
}

#[test]
fn a_pass_says_which_deadlines_were_not_reached() {
    let check = || {
        leasing("1 minute")
            .add_to(queue(), 1)
            .at_least_once()
            .budget(3_000)
    };
    let table = "none, delay: no violation";
    check()
        .run()
        .assert_passes(table)
        .assert_says_if_verbose("deadlines more than 24 h after");
    check()
        .max_delay("1s")
        .run()
        .assert_passes(table)
        .assert_says("lets more time pass")
        .assert_says("--max-delay");
}

/// A simulated day has only about sixty late polls, so the worker needs further ones on time.
#[test]
fn a_job_is_not_lost_if_every_two_hundredth_poll_releases_it() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            for _ in 0..200 {
                for job in ids(db, &lease("100 years", 1), &[]).await? {
                    finish(&process, db, job).await?;
                }
                sleep(&process, 1.0).await;
            }
            run(db, "UPDATE job SET due = now()").await?;
        }
    }
    let report = queue().process("worker", 1, main).sweep(Crash).run();
    report.assert_passes("none: once; crash: twice");
}

/// The workers poll once a month, and the notification of a job is not repeated after a crash.
#[test]
fn a_job_that_waits_for_weeks_is_lost() {
    let worker = Poller {
        idle: Idle::Listen(30.0 * 86_400.0),
        ..leasing("1 minute")
    };
    let check = worker.check().with("enqueue", ENQUEUE_AND_NOTIFY);
    check
        .sweep(Crash)
        .run()
        .assert_fails("none: once; crash: NEVER");
}

#[test]
fn a_lease_expires_although_the_workers_never_sleep() {
    let worker = Poller {
        idle: Idle::Sleep(0.0),
        ..leasing("1 minute")
    };
    let report = worker.check().sweep(Crash).run();
    report.assert_passes("none: once; crash: twice");
}

/// Returns a worker whose polls have ten statements.
fn talkative(interval: &str) -> Poller {
    Poller {
        maintenance: &["SELECT 1 WHERE false"; 9],
        ..leasing(interval)
    }
}

#[test]
fn time_passes_faster_once_all_jobs_are_done() {
    let check = talkative("1 minute").check().first_series().budget(1);
    check
        .run()
        .assert_passes("none: once")
        .assert_steps_at_most(2_100);
}

#[test]
fn the_last_wait_of_a_sweep_ends_once_a_job_has_been_repeated() {
    let report = talkative("1 minute").check().sweep(Crash).run();
    report
        .assert_passes("none: once; crash: twice")
        .assert_steps_at_most(3_100);
}

/// Timers may hardly be late, so a day of polls would take many steps.
#[test]
fn the_last_wait_of_a_sweep_leaves_steps_for_the_other_faults() {
    let check = talkative("1 minute")
        .check()
        .at_least_once()
        .sweep(Delay)
        .max_delay("1s");
    check
        .budget(2_000)
        .run()
        .assert_passes("none, delay: no violation")
        .assert_steps_at_most(4_700);
}

#[test]
fn a_worker_may_sleep_on_the_server() {
    let worker = Poller {
        maintenance: &["SELECT 1 WHERE pg_sleep(20) IS NULL"],
        idle: Idle::Sleep(0.0),
        ..leasing("1 minute")
    };
    let report = worker.check().sweep(Crash).run();
    report.assert_passes("none: once; crash: twice");
}

/// Returns the check of a worker that also runs `tick` at this interval, in a task of its own.
fn with_ticks(worker: Poller, seconds: f64, tick: fn(&Process)) -> Check {
    queue().workers(move |process| {
        let ticker = process.clone();
        process.spawn(async move {
            loop {
                sleep(&ticker, seconds).await;
                tick(&ticker);
            }
        });
        worker.clone().main(process)
    })
}

/// Some event loops have a timer that only measures their lag.
#[test]
fn a_fast_timer_without_an_effect_does_not_use_up_the_budget() {
    let check = with_ticks(leasing("1 minute"), 0.02, |_| {});
    let report = check.sweep(Crash).budget(3_000).run();
    report
        .assert_passes("none: once; crash: twice")
        .assert_says("at 3 of 3 places");
}

#[test]
fn a_fast_timer_fires_slightly_late_even_if_no_delay_is_allowed() {
    let check = with_ticks(leasing("1 minute"), 0.01, |_| {});
    let report = check.faults("none").budget(5_000).run();
    report
        .assert_passes("none: once")
        .assert_omits("does not cover");
}

/// Some jobs are planned to arrive during a statement, but these workers send none while they are idle.
#[test]
fn a_job_arrives_although_the_workers_only_listen() {
    let worker = Poller {
        idle: Idle::Listen(1e7),
        ..leasing("1 minute")
    };
    let check = with_ticks(worker, 60.0, |_| {}).with("enqueue", ENQUEUE_AND_NOTIFY);
    let report = check.first_series().budget(6_000).run();
    report
        .assert_passes("none: once")
        .assert_omits("does not cover")
        .assert_steps_at_most(2_500);
}

#[test]
fn an_episode_ends_although_a_worker_reports_new_events_forever() {
    let report_tick = |process: &Process| process.report(format!("tick {}", process.random()));
    let check = with_ticks(leasing("1 minute"), 1.0, report_tick);
    check
        .sweep(Crash)
        .run()
        .assert_passes("none: once; crash: twice");
}

/// Nothing shows when a job is done, so an episode must wait for the first poll, and then for the end of
/// the handler.
#[test]
fn an_episode_without_an_end_condition_waits_for_a_rare_poll() {
    let worker = Poller {
        idle: Idle::Sleep(1_800.0),
        handler: (1, 30.0),
        ..leasing("1 minute")
    };
    let check = worker.check().at_most_once("job * handled");
    let report = check.sweep(Crash).run();
    report.assert_fails("none: no violation; crash: violated: at most once");
}

/// Returns the check of a worker whose job takes `job_seconds`, and whose lease of 30 s is renewed every
/// 10 s. It never takes a job for the fourth time.
fn with_heartbeat(job_seconds: u64) -> Check {
    queue().workers(move |process| async move {
        let db = &mut Connection::open(&process).await?;
        let renewal = "due = now() + interval '30 seconds'";
        let renew = format!("UPDATE job SET {renewal} WHERE id = $1");
        let assignments = format!("{renewal}, attempts = attempts + 1");
        let take = claim(&assignments, "due <= now() AND attempts < 3", 1);
        loop {
            for job in ids(db, &take, &[]).await? {
                for _ in 0..job_seconds / 10 {
                    process.sleep(Duration::from_secs(10)).await;
                    db.execute(&renew, &[&job]).await?;
                }
                finish(&process, db, job).await?;
            }
            sleep(&process, 20.0).await;
        }
    })
}

#[test]
fn the_heartbeat_of_a_short_job_is_on_time() {
    with_heartbeat(200)
        .faults("delay")
        .budget(6_000)
        .run()
        .assert_passes("none: once; delay: twice")
        .assert_omits(LATE_REPETITION);
}

#[test]
fn a_repetition_that_needs_a_late_heartbeat_is_attributed_to_a_delay() {
    with_heartbeat(900)
        .faults("delay")
        .budget(20_000)
        .run()
        .assert_passes("none: once; delay: twice")
        .assert_says_if_verbose(LATE_REPETITION);
}

/// Handles a job with a heartbeat for 200 s. The job's event comes first or last, as `reports_first` says.
async fn handle_slowly(process: &Process, db: &mut Connection, reports_first: bool) -> Outcome {
    let renew = "UPDATE job SET due = now() + interval '30 seconds' WHERE id = $1";
    for job in ids(db, &lease("30 seconds", 1), &[]).await? {
        if reports_first {
            report_handled(process, job);
        }
        for _ in 0..20 {
            sleep(process, 10.0).await;
            db.execute(renew, &[&job]).await?;
        }
        if !reports_first {
            report_handled(process, job);
        }
        db.execute(DELETE, &[&job]).await?;
    }
    Ok(())
}

/// The job seems done once it is reported, but the run that judges its repetition must stay punctual.
#[test]
fn a_late_heartbeat_after_the_event_of_a_job_is_no_violation() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            handle_slowly(&process, db, true).await?;
            sleep(&process, 20.0).await;
        }
    }
    queue()
        .workers(main)
        .faults("delay")
        .budget(12_000)
        .run()
        .assert_passes("none: once; delay: twice")
        .assert_says_if_verbose(LATE_REPETITION);
}

/// The search lets the timers of such programs fire on time, and the episodes must agree with it.
#[test]
fn programs_that_run_once_get_their_timers_on_time() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        for _ in 0..10 {
            handle_slowly(&process, db, false).await?;
            sleep(&process, 20.0).await;
        }
        Ok(())
    }
    queue_with("INSERT INTO job (id) VALUES (1)")
        .without("enqueue")
        .workers(main)
        .at_most_once("job * handled")
        .first_series()
        .budget(2_000)
        .run()
        .assert_passes("none: no violation");
}

/// Each attempt reports its start, and only the holder of the lease may finish the job. If the heartbeats
/// of all five attempts were late, the job would be lost.
#[test]
fn late_heartbeats_do_not_use_up_the_attempts_of_a_job() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        let renewal = "due = now() + interval '30 seconds'";
        let renew = format!("UPDATE job SET {renewal} WHERE id = $1 AND due > now() RETURNING id");
        let assignments = format!("{renewal}, attempts = attempts + 1");
        let take = claim(&assignments, "due <= now() AND attempts < 5", 1);
        loop {
            'jobs: for job in ids(db, &take, &[]).await? {
                process.report(format!("job {job} started"));
                for _ in 0..20 {
                    sleep(&process, 10.0).await;
                    if ids(db, &renew, &[&job]).await?.is_empty() {
                        continue 'jobs;
                    }
                }
                finish(&process, db, job).await?;
            }
            sleep(&process, 20.0).await;
        }
    }
    let check = queue().workers(main).at_least_once().budget(4_000);
    check.run().assert_passes("none, delay: no violation");
}

/// The handler needs 118 s of a lease of 120 s, so even a lateness of 100 ms for each of its 40 sleeps
/// would repeat the job. Each job takes more steps than an episode may have with late timers.
#[test]
fn late_timers_do_not_repeat_a_job_that_lasts_for_thousands_of_polls() {
    let worker = Pool {
        claims_early: false,
        job_seconds: 118.0,
        lease_seconds: 120,
        poll_seconds: 0.15,
    };
    let report = worker.check().sweep(Crash).budget(1).max_depth(2_000).run();
    report
        .assert_passes("none: once; crash: once so far")
        .assert_omits(LATE_REPETITION);
}

/// The handler needs 28 s of a lease of 30 s, so its 40 sleeps must not even be 100 ms late.
#[test]
fn the_sleeps_of_a_handler_end_exactly_on_time() {
    let worker = Poller {
        handler: (40, 28.0),
        idle: Idle::Sleep(1.0),
        ..leasing("30 seconds")
    };
    let report = worker.check().faults("none").budget(4_000).run();
    report
        .assert_passes("none: once")
        .assert_omits(LATE_REPETITION);
}

/// The 40 sleeps take 28 s of a lease of 30 s, and come after the event of the job.
#[test]
fn late_sleeps_before_the_acknowledgment_are_no_violation() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            for job in ids(db, &lease("30 seconds", 1), &[]).await? {
                report_handled(&process, job);
                for _ in 0..40 {
                    sleep(&process, 0.7).await;
                }
                db.execute(DELETE, &[&job]).await?;
            }
            sleep(&process, 1.0).await;
        }
    }
    let report = queue().workers(main).faults("none").run();
    report.assert_passes("none: once");
}

/// Returns the check of a worker that takes over the jobs of dead workers, but never a job whose owner is
/// alive. A job is therefore stuck if the reply to its claim is lost. Its heartbeat comes before or after the
/// rescue, as `beats_first` says.
fn rescuing(poll_seconds: f64, beats_first: bool) -> Check {
    async fn poll(process: &Process, db: &mut Connection, name: u64, beats_first: bool) -> Outcome {
        let heartbeat =
            "INSERT INTO node VALUES ($1, now()) ON CONFLICT (name) DO UPDATE SET seen = now()";
        let rescue = "UPDATE job SET owner = NULL WHERE owner IN \
                      (SELECT name FROM node WHERE seen < now() - interval '1 minute')";
        if beats_first {
            db.execute(heartbeat, &[&name]).await?;
        }
        run(db, rescue).await?;
        if !beats_first {
            db.execute(heartbeat, &[&name]).await?;
        }
        for job in ids(db, &claim("owner = $1", "owner IS NULL", 1), &[&name]).await? {
            finish(process, db, job).await?;
        }
        Ok(())
    }
    let nodes = "CREATE TABLE node (name text PRIMARY KEY, seen timestamptz)";
    queue_with(nodes).workers(move |process| async move {
        let name = process.random();
        loop {
            let db = &mut Connection::open(&process).await?;
            while poll(&process, db, name, beats_first).await.is_ok() {
                sleep(&process, poll_seconds).await;
            }
        }
    })
}

#[test]
fn a_late_heartbeat_does_not_rescue_the_job_of_a_live_worker() {
    rescuing(10.0, true)
        .sweep(Drop)
        .run()
        .assert_fails("none: once; drop: NEVER");
}

/// Returns the check of a worker like that of [`rescuing`], which finds the dead workers with a query that always
/// returns a row. Its heartbeat comes before that query, or after the rescue, as `beats_first` says.
fn counting_the_dead(beats_first: bool) -> Check {
    async fn poll(process: &Process, db: &mut Connection, name: u64, beats_first: bool) -> Outcome {
        let heartbeat =
            "INSERT INTO node VALUES ($1, now()) ON CONFLICT (name) DO UPDATE SET seen = now()";
        let dead =
            "SELECT min(name) FROM node WHERE seen < now() - interval '1 minute' AND name <> $1";
        if beats_first {
            db.execute(heartbeat, &[&name]).await?;
        }
        let owner = db.execute(dead, &[&name]).await?.rows[0].nullable::<u64>(0);
        if let Some(owner) = owner {
            db.execute("UPDATE job SET owner = NULL WHERE owner = $1", &[&owner])
                .await?;
        }
        if !beats_first {
            db.execute(heartbeat, &[&name]).await?;
        }
        for job in ids(db, &claim("owner = $1", "owner IS NULL", 1), &[&name]).await? {
            finish(process, db, job).await?;
        }
        Ok(())
    }
    let nodes = "CREATE TABLE node (name text PRIMARY KEY, seen timestamptz)";
    queue_with(nodes).workers(move |process| async move {
        let name = process.random();
        loop {
            let db = &mut Connection::open(&process).await?;
            while poll(&process, db, name, beats_first).await.is_ok() {
                sleep(&process, 10.0).await;
            }
        }
    })
}

#[test]
fn a_query_for_dead_workers_waits_for_the_late_heartbeats() {
    let report = counting_the_dead(true).sweep(Drop).run();
    report.assert_fails("none: once; drop: NEVER");
}

#[test]
fn the_owner_of_a_stuck_job_reaches_its_heartbeat_before_a_rival_looks_for_the_dead() {
    let report = counting_the_dead(false).sweep(Drop).run();
    report.assert_fails("none: once; drop: NEVER");
}

/// No order of the statements lets the heartbeat of this worker precede its own rescue.
#[test]
fn a_worker_whose_heartbeat_is_late_does_not_rescue_its_own_job() {
    let report = rescuing(10.0, false).sweep(Drop).run();
    report.assert_fails("none: once; drop: NEVER");
}

#[test]
#[ignore = "long"]
fn a_late_heartbeat_rescues_no_job_among_workers_that_never_sleep() {
    let report = rescuing(0.0, true).sweep(Drop).run();
    report.assert_fails("none: once; drop: NEVER");
}

/// Returns a worker that exits when it finds no job, like one that cron starts.
fn exiting(interval: &str) -> Poller {
    Poller {
        idle: Idle::Exit,
        ..leasing(interval)
    }
}

#[test]
fn a_worker_that_exits_is_started_often_enough_to_outwait_a_lease() {
    let check = exiting("90 minutes").check().faults("delay,crash");
    check
        .run()
        // A pause of the search outlasts the lease too.
        .assert_passes("none: once; delay, crash: twice")
        .assert_omits("faults at only");
}

/// The growing intervals between the starts would skip the last ten minutes of a pause of an hour.
#[test]
fn a_worker_that_exits_is_started_near_the_end_of_a_pause() {
    let report = exiting("50 minutes").check().sweep(Delay).run();
    report.assert_passes("none: once; delay: twice");
}

/// Each start costs as much as many polls, so the job must count as lost after only a few of them.
#[test]
fn a_job_that_exiting_workers_never_take_again_is_lost_within_the_budget() {
    let check = exiting("100 years").check().faults("crash");
    check
        .budget(10_000)
        .run()
        .assert_fails("none: once; crash: NEVER");
}

/// The claim and the deletion report no event, so the counterexample must go on until the last new write.
#[test]
fn a_lost_job_is_shown_until_it_is_given_up() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            for job in ids(db, &lease("1 hour", 1), &[]).await? {
                sleep(&process, 5.0).await;
                run(db, &DELETE.replace("$1", &job.to_string())).await?;
            }
            sleep(&process, 3.0).await;
        }
    }
    queue()
        .workers(main)
        .faults("none")
        .run()
        .assert_fails("none: NEVER")
        .assert_says("`job 1 handled` was never reported")
        .assert_says("adds job 1: inserts")
        .assert_says("UPDATE job SET due")
        .assert_says("DELETE FROM job WHERE id = 1");
}

/// The worker records each sleep that has lasted for more than ten minutes. Only the timers that Rowlock
/// delays beyond the bounds, in order to skip a day, can cause that.
#[test]
fn a_violation_after_skipped_time_is_not_reported() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            let before = process.wall_clock();
            sleep(&process, 5.0).await;
            if process.wall_clock() - before > 600_000_000 {
                run(db, "INSERT INTO overslept VALUES (1)").await?;
            }
            for job in ids(db, &lease("1 minute", 1), &[]).await? {
                finish(&process, db, job).await?;
            }
        }
    }
    queue_with("CREATE TABLE overslept (n int)")
        .workers(main)
        .never("no worker oversleeps", "SELECT n FROM overslept")
        .faults("none")
        .budget(5_000)
        .run()
        .assert_passes("none: once")
        .assert_says_if_verbose(
            "`no worker oversleeps` was violated after Rowlock had let timers fire late",
        );
}

/// Returns the check of a worker that discards its job if a sleep in the handler has lasted five seconds too long.
/// Its claim changes no row, so that sleep is not exact. If it `ends_reserve`, that happens when a sleep is on time.
fn impatient(ends_reserve: bool) -> Check {
    let main = move |process: Process| async move {
        let db = &mut Connection::open(&process).await?;
        loop {
            for job in ids(db, "SELECT id FROM job", &[]).await? {
                let before = process.monotonic_clock().as_secs();
                sleep(&process, 30.0).await;
                sleep(&process, 30.0).await;
                if process.monotonic_clock().as_secs() < before + 65 {
                    if ends_reserve {
                        exhaust_reserve();
                        sleep(&process, 1.0).await;
                    }
                    report_handled(&process, job);
                }
                db.execute(DELETE, &[&job]).await?;
            }
            run(db, "UPDATE beat SET n = n + 1").await?;
            sleep(&process, 1.0).await;
        }
    };
    let check = queue_with("CREATE TABLE beat AS SELECT 0 AS n").process("worker", 1, main);
    check.first_series()
}

#[test]
fn a_job_that_late_timers_lose_counts_as_lost_without_a_fault_only_with_evidence() {
    impatient(false)
        .run()
        .assert_fails("none: once; delay: NEVER");
    impatient(true)
        .run()
        .assert_fails("none: unknown; delay: NEVER")
        .assert_says("whether that also happens with timers on time");
}

/// Returns the check of a worker whose task releases abandoned jobs `offset` seconds after each multiple of `period`
/// seconds. Like that of node-cron, it skips a time that it has missed.
fn with_scheduler(period: i64, offset: i64, poll_seconds: f64) -> Check {
    async fn release(process: Process, period: i64, offset: i64) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            let due = ((process.wall_clock() - offset) / period + 1) * period + offset;
            sleep(&process, (due - process.wall_clock()) as f64 / 1e6).await;
            if process.wall_clock() - due <= 1_000_000 {
                run(db, "UPDATE job SET owner = NULL WHERE due <= now()").await?;
            }
        }
    }
    queue().workers(move |process| {
        process.spawn(release(
            process.clone(),
            period * 1_000_000,
            offset * 1_000_000,
        ));
        let assignments = "owner = 'worker', due = now() + interval '10 minutes'";
        let mut worker = Poller::new(claim(assignments, "owner IS NULL", 1));
        worker.idle = Idle::Sleep(poll_seconds);
        worker.main(process)
    })
}

#[test]
fn a_scheduler_that_skips_missed_times_still_recovers_a_job() {
    let report = with_scheduler(3_600, 0, 1.0).sweep(Crash).run();
    report.assert_passes("none: once; crash: twice");
}

/// The schedule is `17 3 * * *`.
#[test]
fn a_daily_task_between_the_full_hours_recovers_a_job() {
    let report = with_scheduler(86_400, 3 * 3_600 + 17 * 60, 120.0)
        .sweep(Crash)
        .run();
    report.assert_passes("none: once; crash: twice");
}
