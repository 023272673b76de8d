//! A family of workers whose truth is known: nine correct designs, and bugs that each change one design
//! in one place. `benches/workers` has the same family in Python, where it was run on a real server.

mod worker;

use crate::check::Check;

const SCHEMA: &str = include_str!("../../../../benches/workers/family/schema.sql");

/// The table of a queue with leases. Each of the five faults can come between the handler and its
/// acknowledgment, whereas a worker that shuts down finishes its job first.
const WITH_LEASES: &str =
    "none: once; delay, crash, drop, kill, outage: twice; shutdown: once; error: retried";

/// The table of a busy queue with heartbeats. A shutdown kills its worker before the end of the handler, which
/// repeats no job, but the default budget does not reach all points.
const WITH_HEARTBEATS: &str =
    "none: once; delay, crash, drop, kill, outage: twice; shutdown: once so far; error: retried";

/// The table of a queue with locks, which no delay can make expire.
const WITH_LOCKS: &str =
    "none, delay: once; crash, drop, kill, outage: twice; shutdown: once; error: retried";

/// How a worker keeps the others from handling its job.
#[derive(Clone, Copy)]
enum Claim {
    Lease,
    RowLock,
    AdvisoryLock,
    /// One relay at a time locks a cursor, numbers the new rows, and handles them in that order.
    Outbox,
}

/// A mistake in a design. Its test describes it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Bug {
    LockInAutocommit,
    BatchOutlivesLease,
    FailureFinishesJob,
    GivesUpReconnecting,
    HeartbeatCoversLostClaim,
    ReaperInTwoSteps,
    HeartbeatDies,
    ListenNotRenewed,
    RetrySetsNoTimer,
    LimitAtReadCommitted,
    SchedulerLooksBackOneTick,
    UniqueCoversRunning,
    CursorSkipsLateCommit,
}

#[derive(Clone, Copy)]
struct Design {
    claim: Claim,
    /// The number of jobs in one claim.
    batch: u32,
    /// The number of tasks that claim and handle jobs.
    threads: u32,
    /// The time that the handler takes.
    work_seconds: u64,
    /// Whether every third job fails once.
    is_flaky: bool,
    /// Whether a task renews the leases, and another one reaps those that have expired.
    has_heartbeat: bool,
    /// Whether the worker waits for a notification instead of polling.
    listens: bool,
    /// The number of jobs that may run in all workers together.
    limit: Option<u32>,
    /// Whether the jobs with the same `order_key` run one after another.
    is_ordered: bool,
    /// Whether an elected worker releases the scheduled jobs, and runs a cron entry.
    has_leader: bool,
    /// Whether dead jobs are deleted after an hour.
    prunes: bool,
    /// The statement that adds a job.
    enqueue: &'static str,
    /// The properties that the design promises beyond the contract, each as a name and a query.
    promises: &'static [(&'static str, &'static str)],
    bug: Option<Bug>,
}

const PLAIN: Design = Design {
    claim: Claim::Lease,
    batch: 1,
    threads: 1,
    work_seconds: 1,
    is_flaky: false,
    has_heartbeat: false,
    listens: false,
    limit: None,
    is_ordered: false,
    has_leader: false,
    prunes: false,
    enqueue: "INSERT INTO job (id) VALUES ({n})",
    promises: &[],
    bug: None,
};

const ROW_LOCK: Design = Design {
    claim: Claim::RowLock,
    batch: 3,
    is_flaky: true,
    ..PLAIN
};

const ADVISORY: Design = Design {
    claim: Claim::AdvisoryLock,
    ..PLAIN
};

const LEASE: Design = Design {
    batch: 10,
    work_seconds: 5,
    prunes: true,
    ..PLAIN
};

const THREADS: Design = Design {
    threads: 2,
    has_heartbeat: true,
    work_seconds: 60,
    is_flaky: true,
    ..PLAIN
};

const NOTIFY: Design = Design {
    listens: true,
    batch: 5,
    is_flaky: true,
    enqueue: "WITH added AS (INSERT INTO job (id) VALUES ({n}) RETURNING id) \
              SELECT pg_notify('job', '') FROM added",
    ..PLAIN
};

const LIMITS: Design = Design {
    limit: Some(2),
    is_ordered: true,
    is_flaky: true,
    work_seconds: 5,
    enqueue: "INSERT INTO job (id, order_key) VALUES ({n}, {n} % 3)",
    promises: &[
        (
            "at most two jobs run",
            "SELECT count(*) FROM job WHERE state = 'running' HAVING count(*) > 2",
        ),
        (
            "jobs run in order",
            "SELECT b.id FROM job a JOIN job b ON a.order_key = b.order_key AND a.id < b.id \
             WHERE a.state <> 'dead' AND b.state = 'running'",
        ),
    ],
    ..PLAIN
};

const CRON: Design = Design {
    has_leader: true,
    enqueue: "INSERT INTO job (id, state, run_at) \
              VALUES ({n}, 'scheduled', now() + interval '60 seconds')",
    promises: &[(
        "one run per minute",
        "SELECT minute FROM cron_run GROUP BY minute HAVING count(*) > 1",
    )],
    ..PLAIN
};

const UNIQUE: Design = Design {
    work_seconds: 5,
    enqueue: "INSERT INTO job (id, unique_key, items) VALUES ({n}, 'digest', '{n}') \
              ON CONFLICT (unique_key) WHERE attempts = 0 \
              DO UPDATE SET items = job.items || ' ' || excluded.items",
    ..PLAIN
};

const OUTBOX: Design = Design {
    claim: Claim::Outbox,
    batch: 5,
    enqueue: "INSERT INTO outbox (id) VALUES ({n})",
    ..PLAIN
};

impl Design {
    /// Returns the default check of workers with this design.
    fn check(self) -> Check {
        let edit = |sql: &str| match self.bug {
            Some(Bug::UniqueCoversRunning) => {
                sql.replace("WHERE attempts = 0", "WHERE state <> 'dead'")
            }
            Some(Bug::CursorSkipsLateCommit) => sql.replace(
                "DEFAULT now(), seq bigint",
                "DEFAULT now(), seq bigint DEFAULT nextval('outbox_seq')",
            ),
            _ => sql.to_owned(),
        };
        let mut check = Check::new(&edit(SCHEMA), &edit(self.enqueue));
        for (name, sql) in self.promises {
            check = check.never(name, sql);
        }
        check
            .workers(move |process| worker::main(process, self))
            .with_default_count()
    }

    /// Like [`check`](Self::check), but the workers have a bug.
    fn with(self, bug: Bug) -> Check {
        let bug = Some(bug);
        Design { bug, ..self }.check()
    }
}

mod designs {
    use super::*;

    /// Only every third job is retried, so the sweep misses the statement that schedules a retry. It
    /// therefore claims no more than `once so far`.
    #[test]
    fn row_lock() {
        let report = ROW_LOCK.check().run();
        report.assert_is_short().assert_passes(
            "none: once; delay: once so far; crash, drop, kill, outage: twice; \
             shutdown: once so far; error: retried",
        );
    }

    #[test]
    fn advisory() {
        ADVISORY
            .check()
            .run()
            .assert_is_short()
            .assert_passes(WITH_LOCKS);
    }

    #[test]
    fn lease() {
        let report = LEASE.check().run();
        report
            .assert_is_short()
            .assert_passes(WITH_LEASES)
            .assert_omits("faults at only");
    }

    /// The default budget does not reach all points of this busy worker, and the report says so.
    #[test]
    fn threads() {
        THREADS
            .check()
            .run()
            .assert_is_short()
            .assert_passes(WITH_HEARTBEATS)
            .assert_says("was still running 30 s after SIGTERM")
            .assert_says("faults at only")
            .assert_says_if_verbose("the budget was too small for a fault at every place");
    }

    #[test]
    fn notify() {
        NOTIFY
            .check()
            .run()
            .assert_is_short()
            .assert_passes(WITH_LEASES);
    }

    #[test]
    fn limits() {
        LIMITS
            .check()
            .run()
            .assert_is_short()
            .assert_passes(WITH_LEASES);
    }

    #[test]
    fn cron() {
        CRON.check()
            .run()
            .assert_is_short()
            .assert_passes(WITH_LEASES);
    }

    #[test]
    fn unique() {
        UNIQUE
            .check()
            .run()
            .assert_is_short()
            .assert_passes(WITH_LEASES);
    }

    #[test]
    fn outbox() {
        OUTBOX
            .check()
            .run()
            .assert_is_short()
            .assert_passes(WITH_LOCKS);
    }
}

/// The tests of busy workers sweep only one kind of fault, because a whole check takes ten seconds.
mod bugs {
    use rowlock_model::fault::FaultKind::{Crash, Delay, Drop, Outage, Shutdown};

    use super::*;

    /// The table of a check that has ended early, because a job is repeated without a fault.
    const REPEATED: &str = "none: TWICE; delay, crash, drop, kill, outage, shutdown: not checked";

    /// The table of a check that has ended early, because a job is lost without a fault.
    const LOST: &str = "none: NEVER; delay, crash, drop, kill, outage, shutdown: not checked";

    /// Without a transaction, the row lock ends with the `SELECT`, so both workers take the job.
    #[test]
    fn lock_in_autocommit() {
        let report = ROW_LOCK.with(Bug::LockInAutocommit).run();
        report.assert_fails(REPEATED);
    }

    /// Nothing renews a job that waits in its batch. The seventh job of a batch ends after its lease, and
    /// the other worker takes it too.
    #[test]
    fn batch_outlives_lease() {
        let report = LEASE.with(Bug::BatchOutlivesLease).run();
        report
            .assert_fails(&WITH_LEASES.replace("none: once", "none: TWICE"))
            .assert_says("10 jobs are waiting when the workers start");
    }

    /// The error of a handler is swallowed, and its job is deleted. A handler that ignores the error would look
    /// the same, so this is a violation only if the user has asked for errors.
    #[test]
    fn failure_finishes_job() {
        let check = || LEASE.with(Bug::FailureFinishesJob);
        check()
            .run()
            .assert_inconclusive("the result is unknown for `error`")
            .assert_says("error treated as success");
        check()
            .faults("error")
            .run()
            .assert_fails("none: once; error: NEVER");
    }

    /// After ten errors in a row, which take 180 s, each task ends. The process lives on and takes nothing.
    #[test]
    fn gives_up_reconnecting() {
        let check = THREADS.with(Bug::GivesUpReconnecting);
        let report = check.sweep(Outage).budget(5_000).run();
        report.assert_fails("none: once; outage: violated: every worker keeps taking jobs");
    }

    /// The heartbeat renews all jobs with this owner. If the reply to a claim is lost, it renews forever a
    /// job that no task runs.
    #[test]
    fn heartbeat_covers_lost_claim() {
        let check = THREADS.with(Bug::HeartbeatCoversLostClaim);
        let report = check.sweep(Drop).budget(5_000).run();
        report.assert_fails("none: once; drop: NEVER");
    }

    /// One lost connection ends the task of the heartbeat. From then on, every job of that worker is reaped
    /// while it runs, and runs again without a further fault.
    #[test]
    fn heartbeat_dies() {
        let check = THREADS.with(Bug::HeartbeatDies);
        let report = check.sweep(Drop).budget(10_000).run();
        report.assert_fails("none: once; drop: TWICE");
    }

    /// Only the first connection listens. Once it is lost, no new job wakes the worker.
    #[test]
    fn listen_not_renewed() {
        let report = NOTIFY.with(Bug::ListenNotRenewed).run();
        report.assert_fails(
            "none: once; delay, crash: twice; drop, kill, outage: NEVER; shutdown: once; error: retried",
        );
    }

    /// The timer covers leases but not retries. A failed job waits until a later job wakes a worker, so the
    /// last one waits forever.
    #[test]
    fn retry_sets_no_timer() {
        let report = NOTIFY.with(Bug::RetrySetsNoTimer).run();
        report.assert_fails(LOST);
    }

    /// The leader releases only the jobs that came due in the last 15 s. A change of leader takes 30 s or
    /// more, and the jobs of that gap stay scheduled.
    #[test]
    fn scheduler_looks_back_one_tick() {
        let check = CRON.with(Bug::SchedulerLooksBackOneTick);
        let report = check.sweep(Delay).budget(4_000).run();
        report.assert_fails("none: once; delay: NEVER");
    }

    /// A late timer is a delay, although Rowlock injects no fault for it.
    #[test]
    fn scheduler_looks_back_one_tick_after_a_late_timer() {
        let check = CRON.with(Bug::SchedulerLooksBackOneTick);
        let report = check.first_series().run();
        report
            .assert_says_if_verbose("this run has no fault")
            .assert_says("timers fire up to")
            .assert_fails("none: once; delay: NEVER");
    }

    /// A new leader is elected within 40 s of a crash, so the crash must come late in the job's wait of 60 s.
    #[test]
    fn scheduler_looks_back_one_tick_after_a_crash() {
        let check = CRON.with(Bug::SchedulerLooksBackOneTick);
        let report = check.sweep(Crash).budget(4_000).run();
        report.assert_fails("none: once; crash: NEVER");
    }

    #[test]
    fn scheduler_looks_back_one_tick_after_a_shutdown() {
        let check = CRON.with(Bug::SchedulerLooksBackOneTick);
        let report = check.sweep(Shutdown).budget(4_000).run();
        report.assert_fails("none: once; shutdown: NEVER");
    }

    /// A request is merged into a job that is already running, and is deleted with it.
    #[test]
    fn unique_covers_running() {
        let report = UNIQUE.with(Bug::UniqueCoversRunning).run();
        report.assert_fails(&WITH_LEASES.replace("none: once", "none: NEVER"));
    }

    /// A row gets its number at its `INSERT`. If a later number commits first, the cursor passes the earlier row.
    #[test]
    fn cursor_skips_late_commit() {
        let report = OUTBOX.with(Bug::CursorSkipsLateCommit).run();
        report
            .assert_fails(&WITH_LOCKS.replace("none, delay: once", "none: once; delay: NEVER"))
            .assert_says("two jobs are added in overlapping transactions");
    }

    /// One fault lets a lease expire. A second, between the two statements of the reaper, leaves a running
    /// job without a lease, which nothing reaps.
    #[test]
    fn reaper_in_two_steps() {
        let report = THREADS.with(Bug::ReaperInTwoSteps).run();
        let crash = "delay: twice; crash: NEVER after two faults; drop";
        report.assert_fails(&WITH_HEARTBEATS.replace("delay, crash, drop", crash));
    }

    /// At READ COMMITTED, two workers both count one running job, and both claim another. That takes a
    /// third worker.
    #[test]
    fn limit_at_read_committed() {
        let report = LIMITS.with(Bug::LimitAtReadCommitted).run();
        report
            .assert_fails(
                &WITH_LEASES.replace("none: once", "none: violated: at most two jobs run"),
            )
            .assert_says("this run has 3 workers");
    }
}
