//! Runs the series (batches of random episodes) of the [live mode](super::live) on several threads.
//!
//! A series is *decisive* if it ends the check, for example with a violation. It cancels only the
//! series with higher numbers, so the result does not depend on which thread is faster.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, RangeInclusive};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rowlock_engine::interrupt::{self, Watcher};
use rowlock_explorer::{OnProgress, Progress};
use rowlock_scenarios::{Case, Scenario};

use super::attempt::{Attempt, catch_panic};
use super::live::{Runner, is_decisive, series_numbers};
use super::{CaseOutcome, ExploreOptions};
use crate::Threads;

/// The series of a check, and their results of type `T`.
struct Queue<T> {
    /// The numbers of the series that have not been started.
    waiting: RangeInclusive<u32>,
    /// The highest number of a series that is still needed. It drops when a series ends the check,
    /// for example with a violation.
    last: u32,
    /// Why all series must stop, if they must.
    stop: Option<String>,
    /// The latest report of each series.
    progress: BTreeMap<u32, Progress>,
    results: BTreeMap<u32, T>,
}

impl<T> Queue<T> {
    fn new(numbers: RangeInclusive<u32>) -> Queue<T> {
        Queue {
            last: *numbers.end(),
            waiting: numbers,
            stop: None,
            progress: BTreeMap::new(),
            results: BTreeMap::new(),
        }
    }

    /// Returns the number of the next series to run, if another one is needed.
    fn take(&mut self) -> Option<u32> {
        self.waiting.next().filter(|number| *number <= self.last)
    }

    fn finish(&mut self, number: u32, result: T, is_decisive: bool) {
        if number > self.last {
            return;
        }
        if is_decisive {
            self.last = number;
        }
        self.results.insert(number, result);
    }

    /// Returns why a series that is running must stop, if it must.
    fn reason_to_stop(&self, number: u32) -> Option<String> {
        let superseded = || (number > self.last).then(|| "an earlier series has ended".to_owned());
        self.stop.clone().or_else(superseded)
    }

    fn total_progress(&self) -> Progress {
        let reports = || self.progress.values();
        Progress {
            transitions: reports().map(|report| report.transitions).sum(),
            executions: reports().map(|report| report.executions).sum(),
            ..Progress::default()
        }
    }
}

#[derive(Clone)]
struct Shared(Arc<Mutex<Queue<Attempt>>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queue<Attempt>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self) -> Option<u32> {
        self.lock().take()
    }
}

/// Interrupts the series with this number once it must stop.
struct Cancellation(Shared, u32);

impl Watcher for Cancellation {
    fn poll(&self, _additional_bytes: usize) -> Option<String> {
        self.0.lock().reason_to_stop(self.1)
    }
}

/// Runs the series (batches of random episodes) of a case until one ends the check, for example
/// with a violation. Returns at least one result, in the order of the series. Results that follow
/// the one which ended the check depend on the timing of the threads, and must be ignored.
pub(super) fn run(
    scenario: &Scenario,
    case: &Case,
    is_imported: bool,
    options: &ExploreOptions,
    on_progress: &mut OnProgress<'_>,
) -> Vec<Attempt> {
    let queue = Queue::new(series_numbers(case, options));
    let queue = Shared(Arc::new(Mutex::new(queue)));
    let work = || {
        let _ctrl_c = crate::supervise::watch_ctrl_c();
        // A simulator cannot move between threads, so each runs the setup for itself.
        let mut loaded = None;
        while let Some(number) = queue.take() {
            let _cancellation = interrupt::watch(Rc::new(Cancellation(queue.clone(), number)));
            let attempt = catch_panic(scenario, || {
                let runner = match loaded.take() {
                    Some(runner) => runner,
                    None => match Runner::load(scenario, case, is_imported, options) {
                        Ok(runner) => runner,
                        Err(failed) => return *failed,
                    },
                };
                loaded.insert(runner).series(number, &mut |progress| {
                    queue.lock().progress.insert(number, *progress);
                    ControlFlow::Continue(())
                })
            });
            let is_decisive = is_decisive(&attempt);
            queue.lock().finish(number, attempt, is_decisive);
        }
    };
    threads(case, options).run(&work, &mut || {
        let progress = queue.lock().total_progress();
        let requested = on_progress(&progress).break_value();
        let reason = requested.or_else(|| interrupt::poll_now().err().and(interrupt::reason()));
        if let Some(reason) = reason {
            queue.lock().stop.get_or_insert(reason);
        }
    });
    // If no thread could be started, this runs the series on the current thread. Otherwise none are
    // left.
    work();
    let results = std::mem::take(&mut queue.lock().results);
    let mut attempts = Vec::from_iter(results.into_values());
    // The time limit or Ctrl-C may have stopped one series after a later one had found a violation.
    // Drop the stopped series, so that the violation is reported.
    if options.programs.must_stop() && attempts.iter().any(has_violation) {
        attempts.retain(|attempt| has_violation(attempt) || !is_decisive(attempt));
    }
    attempts
}

fn has_violation(attempt: &Attempt) -> bool {
    matches!(&attempt.outcome, CaseOutcome::Done(found, _) if found.verdict.violation().is_some())
}

/// Returns the threads on which the series (batches of random episodes) of a case may run. If the
/// programs may use the network or a trusted service, concurrent series could affect each other
/// through it, so they get a single thread.
fn threads(case: &Case, options: &ExploreOptions) -> Threads {
    if case.setup_allows_network() || !case.setup_services().trusted.is_empty() {
        Threads::new(1)
    } else {
        options.threads.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decisive_series_ends_only_the_later_ones() {
        let mut queue = Queue::new(1..=5);
        assert_eq!([(); 3].map(|()| queue.take()), [1, 2, 3].map(Some));
        queue.finish(2, "violated", true);
        assert_eq!(queue.take(), None);
        assert_eq!(queue.reason_to_stop(1), None);
        assert!(queue.reason_to_stop(3).is_some());
        queue.finish(3, "stopped", true);
        queue.finish(1, "clean", false);
        let results = Vec::from_iter(queue.results.into_values());
        assert_eq!(results, ["clean", "violated"]);
    }
}
