//! Feeds the scheduler the lock requests that SQLite makes with a rollback journal.

mod episodes;

use std::time::Duration;

use super::locks::{LockSet, PENDING, RESERVED, SHARED};
use super::*;

/// Drives two programs, each with one thread and one connection.
struct Programs {
    scheduler: LockScheduler,
    clocks: [Duration; 2],
}

fn lock(mode: Mode, locks: LockSet) -> Operation {
    Operation::Lock(3, LockRequest { locks, mode }, None)
}

fn sleep(ms: u64) -> Operation {
    Operation::Sleep(Duration::from_millis(ms))
}

impl Programs {
    fn new(level: StopLevel) -> Programs {
        Programs::with_rules(StopRules {
            level,
            sleeps: 2,
            step_time: Duration::from_millis(1),
            ..StopRules::default()
        })
    }

    fn with_rules(rules: StopRules) -> Programs {
        Programs {
            scheduler: LockScheduler::new(rules, Duration::ZERO),
            clocks: Default::default(),
        }
    }

    fn caller(&self, program: usize) -> Caller {
        Caller {
            program,
            process: program as i32,
            thread: 0,
            thread_id: program as i32,
            now: self.clocks[program],
        }
    }

    fn call(&mut self, program: usize, operation: Operation) -> Decision {
        self.scheduler.decide(self.caller(program), operation)
    }

    /// Makes a call at which the program must stop, and lets it proceed.
    #[track_caller]
    fn pass(&mut self, program: usize, operation: Operation) -> Decision {
        assert_eq!(self.call(program, operation), Decision::Stop);
        self.scheduler.allow(program, 0, self.clocks[program]);
        self.call(program, operation)
    }

    #[track_caller]
    fn begin(&mut self, program: usize) {
        assert_eq!(
            self.pass(program, lock(Mode::Shared, PENDING)),
            Decision::Succeed
        );
        self.grant(
            program,
            &[(Mode::Shared, SHARED), (Mode::Unlocked, PENDING)],
        );
    }

    /// Makes requests that must succeed without a stop.
    #[track_caller]
    fn grant(&mut self, program: usize, requests: &[(Mode, LockSet)]) {
        for (mode, locks) in requests {
            assert_eq!(self.call(program, lock(*mode, *locks)), Decision::Succeed);
        }
    }

    #[track_caller]
    fn end(&mut self, program: usize) {
        self.grant(program, &[(Mode::Unlocked, PENDING | RESERVED | SHARED)]);
    }

    /// Runs a whole transaction that writes.
    fn write(&mut self, program: usize) {
        self.write_and_keep_lock(program);
        self.grant(program, &[(Mode::Shared, SHARED)]);
        self.end(program);
    }

    fn write_and_keep_lock(&mut self, program: usize) {
        self.begin(program);
        self.grant(
            program,
            &[RESERVED, PENDING, SHARED].map(|locks| (Mode::Exclusive, locks)),
        );
        assert_eq!(
            self.call(program, Operation::Write(Part::Database)),
            Decision::Execute
        );
    }

    /// Returns two programs. The first holds the write lock, and the second has just been denied
    /// that lock.
    fn contending() -> Programs {
        let mut programs = Programs::new(StopLevel::WriteLocks);
        for (program, expected) in [(0, Decision::Succeed), (1, Decision::Refuse)] {
            programs.begin(program);
            assert_eq!(
                programs.pass(program, lock(Mode::Exclusive, RESERVED)),
                expected
            );
        }
        programs
    }
}

#[test]
fn a_transaction_is_one_step_that_reads_or_writes() {
    let mut programs = Programs::new(StopLevel::Transactions);
    programs.write(0);
    assert!(programs.scheduler.take_accesses().has_written);
    programs.begin(0);
    programs.end(0);
    let reading = Accesses {
        has_used_locks: true,
        has_begun: true,
        ..Accesses::default()
    };
    assert_eq!(programs.scheduler.take_accesses(), reading);
}

#[test]
fn a_test_refusal_accepts_only_the_sleeps_of_the_busy_handler() {
    let all_locks = Some(StopLevel::AllLocks);
    for (sleeps, needed) in [
        (&[1, 2, 5][..], None),
        (&[1, 2, 4], all_locks),
        (&[], all_locks),
    ] {
        let mut programs = Programs::with_rules(StopRules {
            level: StopLevel::Transactions,
            has_test_refusals: true,
            ..StopRules::default()
        });
        assert_eq!(
            programs.pass(0, lock(Mode::Shared, PENDING)),
            Decision::Refuse
        );
        for ms in sleeps {
            programs.call(0, sleep(*ms));
            programs.call(0, lock(Mode::Shared, PENDING));
        }
        assert_eq!(
            programs.scheduler.take_accesses().needed_level,
            needed,
            "{sleeps:?}"
        );
    }
}

#[test]
fn a_refusal_without_a_sleep_is_an_error() {
    let accesses = Programs::contending().scheduler.take_accesses();
    assert_eq!(accesses.refusal, Some(Refusal::Busy));
}

#[test]
fn a_busy_handler_waits_until_the_holder_has_gone() {
    let mut programs = Programs::contending();
    programs.end(1);
    assert_eq!(programs.call(1, sleep(1)), Decision::Stop);
    let scheduler = &mut programs.scheduler;
    assert_eq!(scheduler.take_accesses().refusal, None);
    let stop = scheduler.stops(1).remove(0);
    assert_eq!(
        (stop.blockers, stop.postponement),
        (vec![(0, 0)], Some(u32::MAX))
    );
    scheduler.close_all(0);
    assert_eq!(scheduler.stops(1)[0].postponement, None);
}

#[test]
fn an_effect_within_a_transaction_adds_a_stop_before_the_commit() {
    let mut programs = Programs::new(StopLevel::Transactions);
    programs.begin(0);
    programs.grant(0, &[(Mode::Exclusive, RESERVED)]);
    assert_eq!(programs.pass(0, Operation::Effect), Decision::Execute);
    assert_eq!(
        programs.call(0, lock(Mode::Exclusive, PENDING)),
        Decision::Stop
    );
}

#[test]
fn a_program_that_polls_is_postponed_until_it_writes() {
    let mut programs = Programs::new(StopLevel::Transactions);
    for expected in [None, None, Some(3), Some(4), None] {
        programs.clocks[0] += Duration::from_secs(1);
        programs.call(0, lock(Mode::Shared, PENDING));
        assert_eq!(programs.scheduler.stops(0)[0].postponement, expected);
        programs.begin(0);
        programs.end(0);
        if expected == Some(4) {
            programs.write(0);
        }
    }
}

#[test]
fn no_clock_is_behind_that_of_the_last_writer_and_a_delay_moves_all() {
    let mut programs = Programs::new(StopLevel::Transactions);
    programs.clocks = [60, 10].map(Duration::from_secs);
    programs.write(0);
    programs.scheduler.delay(Duration::from_secs(100));
    let leads = [0, 1].map(|at| programs.scheduler.lead_of(programs.caller(at)).as_secs());
    assert_eq!(leads, [100, 150]);
}

#[test]
fn a_head_start_takes_the_place_of_the_time_that_a_program_misses() {
    let mut programs = Programs::new(StopLevel::Transactions);
    let read = |programs: &mut Programs, at| {
        let time = programs.scheduler.read_clock(programs.caller(at));
        time.unwrap().as_secs()
    };
    programs
        .scheduler
        .give_head_start(0, Duration::from_secs(10));
    programs.write(0);
    assert_eq!([0, 1].map(|at| read(&mut programs, at)), [10, 0]);
    programs.clocks[1] = Duration::from_secs(10);
    programs.write(1);
    assert_eq!([0, 1].map(|at| read(&mut programs, at)), [10, 10]);
}

#[test]
fn the_last_sleep_of_a_poller_outlasts_the_sleep_of_another_program() {
    let mut programs = Programs::new(StopLevel::Transactions);
    programs.clocks[0] = Duration::from_secs(60);
    programs.call(0, Operation::Effect);
    for expected in [0, 58] {
        programs.clocks[1] += Duration::from_secs(1);
        assert_eq!(
            programs.scheduler.lead_of(programs.caller(1)).as_secs(),
            expected
        );
        programs.begin(1);
        programs.end(1);
    }
}

#[test]
fn only_whole_transactions_have_pages_and_those_include_the_cached_ones() {
    let mut programs = Programs::new(StopLevel::Transactions);
    programs.begin(0);
    programs.scheduler.use_page(0, 1);
    assert_eq!(programs.scheduler.take_accesses().pages, None);
    programs.scheduler.use_page(0, 7);
    programs.end(0);
    assert_eq!(programs.scheduler.take_accesses().pages, None);
    programs.write(0);
    assert_eq!(
        programs.scheduler.take_accesses().pages,
        Some([1, 7].into())
    );
}

#[test]
fn the_time_of_day_depends_only_on_the_steps_and_the_readings() {
    let mut programs = Programs::new(StopLevel::Transactions);
    programs.write(0);
    let times = [0, 1].map(|at| {
        programs
            .scheduler
            .read_clock(programs.caller(at))
            .unwrap()
            .as_micros()
    });
    assert_eq!(times, [1_001, 1_002]);
}

#[test]
fn a_write_without_a_lock_is_noted() {
    let mut programs = Programs::new(StopLevel::Transactions);
    programs.write(0);
    assert!(!programs.scheduler.file_use.has_unknown_locking);
    programs.call(0, Operation::Write(Part::Database));
    assert!(programs.scheduler.file_use.has_unknown_locking);
}

#[test]
fn a_commit_without_a_journal_and_without_a_flush_is_noted() {
    let is_noted = |before: fn(&mut LockScheduler, usize), after: fn(&mut LockScheduler, usize)| {
        let mut programs = Programs::new(StopLevel::Transactions);
        programs.begin(0);
        programs.grant(0, &[(Mode::Exclusive, RESERVED)]);
        before(&mut programs.scheduler, 0);
        programs.grant(0, &[(Mode::Exclusive, PENDING), (Mode::Exclusive, SHARED)]);
        programs.call(0, Operation::Write(Part::Database));
        after(&mut programs.scheduler, 0);
        programs.grant(0, &[(Mode::Shared, SHARED)]);
        programs.scheduler.take_accesses().has_unmarked_writes
    };
    assert!(is_noted(|_, _| {}, |_, _| {}));
    assert!(!is_noted(LockScheduler::begin_journal, |_, _| {}));
    assert!(!is_noted(|_, _| {}, LockScheduler::flush));
}

#[test]
fn a_lock_that_outlasts_a_commit_is_noted() {
    let is_noted = |rest: fn(&mut Programs)| {
        let mut programs = Programs::new(StopLevel::Transactions);
        programs.write_and_keep_lock(0);
        rest(&mut programs);
        programs.scheduler.take_accesses();
        programs.scheduler.file_use.has_kept_write_lock
    };
    assert!(!is_noted(|it| it.grant(0, &[(Mode::Shared, SHARED)])));
    assert!(is_noted(|_| {}));
    assert!(is_noted(|it| it.end(0)));
    assert!(is_noted(|it| {
        it.scheduler.flush(0);
        it.call(0, Operation::Write(Part::Database));
        it.grant(0, &[(Mode::Shared, SHARED)]);
    }));
    assert!(is_noted(|it| {
        it.scheduler.begin_journal(0);
        it.grant(0, &[(Mode::Shared, SHARED)]);
    }));
}
