//! How the driver follows the timers of a program, tested on scripted programs.

use std::time::Duration;

use rowlock_program::ProgramError;
use rowlock_program::driver::{
    self, Backend, Driven, Idling, Pace, Reaction, Sleep, SleepEnd, SleepLimit,
};

use crate::event_loop::{Event, EventLoop};

const TICK: Duration = Duration::from_millis(100);
const HOUR: Duration = Duration::from_secs(3_600);

/// A backend for which any traffic ends a sleep.
struct Watcher {
    program: Box<dyn Driven>,
    patience: Duration,
    idle_for: Duration,
    has_traffic: bool,
}

impl Watcher {
    fn new(program: Box<dyn Driven>) -> Watcher {
        Watcher {
            program,
            patience: Duration::ZERO,
            idle_for: Duration::ZERO,
            has_traffic: false,
        }
    }
}

impl Backend for Watcher {
    type Error = ProgramError;

    fn program(&mut self) -> &mut dyn Driven {
        &mut *self.program
    }

    fn check_limits(&mut self, idle_for: Duration) -> Result<(), ProgramError> {
        self.idle_for = idle_for;
        Ok(())
    }

    fn receive(&mut self, reaction: Reaction) {
        self.has_traffic |= !reaction.activities.is_empty();
    }

    fn answer(&mut self) -> Result<bool, ProgramError> {
        Ok(false)
    }

    fn idling(&self) -> Idling {
        Idling {
            patience: self.patience,
            ..Idling::default()
        }
    }

    fn before_timer(&mut self, _slept: Duration) -> Result<(), ProgramError> {
        Ok(())
    }

    fn has_acted(&mut self) -> Result<bool, ProgramError> {
        Ok(self.has_traffic)
    }
}

fn follow(program: Box<dyn Driven>, limit: SleepLimit, pace: Pace) -> Sleep {
    driver::sleep(&mut Watcher::new(program), limit, pace).unwrap()
}

/// Returns a program that connects after `delay`, and has a silent timer with this period.
fn late_worker(delay: Duration, period: Duration) -> Box<dyn Driven> {
    EventLoop::start(move |program, event| match event {
        Event::Start => {
            program.set_interval("monitor", period);
            program.set_timeout("work", delay);
        }
        Event::Timer("work") => program.connect(),
        _ => {}
    })
}

#[test]
fn a_periodic_timer_neither_hides_nor_moves_a_timer_with_a_round_duration() {
    for period_ms in [10, 100, 250, 1_000, 30_000] {
        for seconds in [1, 30, 60, 120, 300, 1_800, 3_600] {
            let delay = Duration::from_secs(seconds);
            let program = late_worker(delay, Duration::from_millis(period_ms));
            let sleep = follow(program, SleepLimit::Horizon(HOUR), Pace::FINE);
            let case = format!("{seconds} s with a tick of {period_ms} ms");
            assert_eq!(
                (sleep.end, sleep.length),
                (SleepEnd::Acted, delay),
                "{case}"
            );
        }
    }
}

#[test]
fn any_other_timer_is_at_most_a_twelfth_late_and_the_result_says_so() {
    for seconds in [61, 187, 721, 3_541] {
        let delay = Duration::from_secs(seconds);
        let sleep = follow(
            late_worker(delay, TICK),
            SleepLimit::Horizon(HOUR),
            Pace::FINE,
        );
        assert_eq!(sleep.end, SleepEnd::Acted);
        assert!(
            (delay..=delay * 13 / 12).contains(&sleep.length),
            "{seconds} s"
        );
        assert!(sleep.has_late_timer);
    }
}

#[test]
fn a_sleep_beyond_the_horizon_ends_at_the_limit_after_few_timers() {
    let follow_for = |max_delay| {
        let limit = SleepLimit::Horizon(driver::horizon(max_delay));
        follow(late_worker(HOUR * 3, TICK), limit, Pace::FINE)
    };
    let sleep = follow_for(Duration::from_secs(10));
    assert_eq!((sleep.end, sleep.length), (SleepEnd::Limit, HOUR));
    assert!(sleep.silent_timers.len() < 750);
    assert_eq!(follow_for(HOUR * 3).end, SleepEnd::Acted);
}

#[test]
fn a_program_with_few_timers_is_followed_beyond_the_horizon() {
    let program = late_worker(HOUR * 24, HOUR);
    let sleep = follow(program, SleepLimit::Horizon(HOUR), Pace::FINE);
    assert_eq!((sleep.end, sleep.length), (SleepEnd::Acted, HOUR * 24));
    assert!(!sleep.has_late_timer);
}

#[test]
fn a_minute_that_a_program_counts_in_ticks_is_not_stretched() {
    let mut ticks = 0;
    let program = EventLoop::start(move |program, _| {
        ticks += 1;
        if ticks > 600 {
            program.connect();
        } else {
            program.set_timeout("slice", TICK);
        }
    });
    let sleep = follow(program, SleepLimit::Horizon(HOUR), Pace::FINE);
    assert_eq!((sleep.end, sleep.length), (SleepEnd::Acted, TICK * 600));
}

#[test]
fn only_a_program_without_timers_is_known_to_stay_asleep() {
    let program = EventLoop::start(|program, event| {
        if event == Event::Start {
            program.set_timeout("keep-alive", TICK);
        }
    });
    let sleep = follow(program, SleepLimit::Horizon(HOUR), Pace::FINE);
    assert_eq!(
        (sleep.end, sleep.silent_timers),
        (SleepEnd::NoTimer, vec![TICK])
    );
}

#[test]
fn a_coarse_sleep_reaches_every_timer_that_is_due_by_its_end_and_no_other() {
    let end = Duration::from_secs(3_333);
    let follow_to_end = |delay| {
        follow(
            late_worker(delay, TICK),
            SleepLimit::Until(end),
            Pace::COARSE,
        )
    };
    let sleep = follow_to_end(end);
    assert_eq!((sleep.end, sleep.length), (SleepEnd::Acted, end));
    assert!(sleep.silent_timers.len() < 80);
    assert_eq!(follow_to_end(end + TICK).end, SleepEnd::Limit);
}

#[test]
fn an_idle_program_is_awaited_for_as_long_as_the_backend_asks() {
    let mut watcher = Watcher {
        patience: Duration::from_secs(1),
        ..Watcher::new(late_worker(HOUR, TICK))
    };
    assert_eq!(driver::settle(&mut watcher).unwrap(), Duration::ZERO);
    assert_eq!(watcher.idle_for, watcher.patience);
}
