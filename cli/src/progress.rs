//! The progress bar of long checks.

use std::sync::{Mutex, Once};
use std::time::{Duration, Instant};

use indicatif::{ProgressDrawTarget, ProgressStyle};
use rowlock::Progress;
use rowlock_commands::report::Case;
use rowlock_commands::report::text::{pluralize, with_separators};
use rowlock_commands::run::Observer;
use rowlock_commands::scan::ScanObserver;

use crate::output::{self, Output};

/// How long a command runs before the bar appears.
const DELAY: Duration = Duration::from_millis(500);

/// The interval at which the bar is redrawn while nothing is reported.
const TICK: Duration = Duration::from_millis(100);

/// The least time between two lines of progress in a log.
const LINE_INTERVAL: Duration = Duration::from_secs(20);

/// A bar on standard error that counts the cases and describes the current search. It is not drawn
/// with `--quiet`, or if standard error is not a terminal.
#[derive(Debug)]
pub(crate) struct ProgressBar {
    bar: indicatif::ProgressBar,
    is_enabled: bool,
    start: Instant,
    shown: Once,
}

impl ProgressBar {
    /// Creates a bar for this number of cases.
    pub(crate) fn new(output: &Output, cases: usize) -> ProgressBar {
        let template = match cases {
            1 => "{spinner} {elapsed} {wide_msg}",
            _ => "{spinner} {elapsed} [{bar:16}] {pos}/{len} {wide_msg}",
        };
        let style = ProgressStyle::with_template(template).expect("the template is valid");
        let hidden = ProgressDrawTarget::hidden();
        let bar = indicatif::ProgressBar::with_draw_target(Some(cases as u64), hidden);
        ProgressBar {
            bar: bar.with_style(style.progress_chars("=> ")),
            is_enabled: output.show_progress,
            start: Instant::now(),
            shown: Once::new(),
        }
    }

    fn is_due(&self) -> bool {
        self.is_enabled && (self.shown.is_completed() || self.start.elapsed() >= DELAY)
    }

    fn show(&self, message: String) {
        self.bar.set_message(output::status_line(&message));
        self.shown.call_once(|| {
            self.bar.set_draw_target(ProgressDrawTarget::stderr());
            self.bar.enable_steady_tick(TICK);
        });
    }

    /// Removes the bar while `print` runs.
    pub(crate) fn suspend<T>(&self, print: impl FnOnce() -> T) -> T {
        self.bar.suspend(print)
    }

    /// Removes the bar for good.
    pub(crate) fn clear(&self) {
        self.bar.finish_and_clear();
    }
}

impl Observer for ProgressBar {
    fn update(&self, case: &Case, progress: &Progress, elapsed: Duration) {
        if !self.is_due() {
            return;
        }
        let rate = progress.transitions as f64 / elapsed.as_secs_f64().max(0.001);
        let size = match progress.executions {
            0 => pluralize(progress.states, "state"),
            runs => pluralize(runs, "run"),
        };
        // The name comes last, because the end of the message is cut off to fit.
        self.show(format!(
            "{size}, {} steps/s, depth {}, {} MiB: {}",
            with_separators(rate as u64),
            progress.depth,
            progress.memory_bytes >> 20,
            case.name(),
        ));
    }

    fn announce(&self, activity: &str) {
        if self.is_enabled {
            self.show(activity.to_owned());
        }
    }

    fn advance(&self) {
        self.bar.inc(1);
        if self.is_due() {
            self.show(String::new());
        }
    }
}

impl Drop for ProgressBar {
    fn drop(&mut self) {
        self.clear();
    }
}

/// The bar of a scan, which counts its races. It waits for the tests, which print their own progress.
/// Without a terminal, it prints a line from time to time.
#[derive(Debug)]
pub(crate) struct ScanProgress {
    progress: ProgressBar,
    output: Output,
    /// When the last line was printed or the tests ended, if lines take the place of the bar.
    last_line: Mutex<Option<Instant>>,
}

impl ScanProgress {
    pub(crate) fn new(output: &Output) -> ScanProgress {
        ScanProgress {
            progress: ProgressBar::new(output, 0),
            output: *output,
            last_line: Mutex::default(),
        }
    }
}

impl ScanObserver for ScanProgress {
    fn races(&self, done: usize, planned: usize) {
        self.progress.bar.set_length(planned as u64);
        self.progress.bar.set_position(done as u64);
        if let Ok(mut last) = self.last_line.lock()
            && last.is_some_and(|at| at.elapsed() >= LINE_INTERVAL && done < planned)
        {
            *last = Some(Instant::now());
            self.output
                .error_line(&format!("{done} of {planned} races done"));
        }
    }

    fn recorded(&self) {
        self.progress.announce("races");
        if let Ok(mut last) = self.last_line.lock() {
            *last = self.output.log_progress.then(Instant::now);
        }
    }
}
