//! The progress of long checks: a bar on a terminal, and occasional lines in a log.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::time::{Duration, Instant};

use indicatif::{ProgressDrawTarget, ProgressStyle};
use rowlock_pipeline::Progress;
use rowlock_pipeline::report::Case;
use rowlock_pipeline::report::scan::{Occurrence, RaceReport, text};
use rowlock_pipeline::report::text::{pluralize, with_separators};
use rowlock_pipeline::run::{Observer, Stage};
use rowlock_pipeline::scan::{RecordingStage, ScanObserver, ScanProgress};

use crate::output::{self, Output};

/// How long a command runs before the bar appears.
const DELAY: Duration = Duration::from_millis(500);

/// The interval at which the bar is redrawn while nothing is reported.
const TICK: Duration = Duration::from_millis(100);

/// The least time between two lines of progress in a log.
const LINE_INTERVAL: Duration = Duration::from_secs(20);

/// The environment variable with which Rowlock's own tests turn off the lines of
/// [`ProgressBar::with_notices`], so that the output does not depend on the speed of the machine.
const NO_PROGRESS_LINES: &str = "ROWLOCK_TEST_NO_PROGRESS_LINES";

/// What a check is doing.
#[derive(Debug)]
struct Activity {
    /// The words that follow "now" in a line of progress, such as `starting a server`.
    description: String,
    /// The stage of a check of programs, which is shown in place of the description.
    stage: Option<Stage>,
}

/// A bar on standard error that counts the cases and describes the current search. It is not drawn
/// with `--quiet`, or if standard error is not a terminal.
#[derive(Debug)]
pub(crate) struct ProgressBar {
    bar: indicatif::ProgressBar,
    output: Output,
    /// Whether a notice is a JSON object on standard output, for a caller that passes it on.
    has_json_notices: bool,
    /// See [`use_json_notices`](Self::use_json_notices).
    is_read_at_once: bool,
    /// The current activity of the check, for [`with_notices`](Self::with_notices).
    activity: Mutex<Activity>,
    start: Instant,
    shown: Once,
}

/// Returns the style of a bar that counts cases or races, or else of a spinner with a message.
fn style(has_count: bool) -> ProgressStyle {
    let template = if has_count {
        "{spinner} {elapsed} [{bar:16}] {pos}/{len} {wide_msg}"
    } else {
        "{spinner} {elapsed} {wide_msg}"
    };
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    style.progress_chars("=> ")
}

impl ProgressBar {
    /// Creates a bar for this number of cases.
    pub(crate) fn new(output: &Output, cases: usize) -> ProgressBar {
        let hidden = ProgressDrawTarget::hidden();
        let bar = indicatif::ProgressBar::with_draw_target(Some(cases as u64), hidden);
        ProgressBar {
            bar: bar.with_style(style(cases != 1)),
            output: *output,
            has_json_notices: false,
            is_read_at_once: false,
            activity: Mutex::new(Activity {
                description: "starting".to_owned(),
                stage: None,
            }),
            start: Instant::now(),
            shown: Once::new(),
        }
    }

    /// Makes each notice an object of the type `notice` on standard output. `is_read_at_once` says
    /// whether the reader shows them while the check runs. Otherwise they do not report the progress.
    pub(crate) fn use_json_notices(&mut self, is_read_at_once: bool) {
        self.is_read_at_once = is_read_at_once;
        self.has_json_notices = true;
    }

    /// Calls `check`. Meanwhile, keeps the stage on the bar up to date. If there is no bar, sends a
    /// notice that names the current activity of the check from time to time.
    ///
    /// `is_json` is whether the results are printed as JSON. The Python and Node.js packages read
    /// that format, and copy standard error into their reports, so nothing is printed there.
    pub(crate) fn with_notices<T>(&self, is_json: bool, check: impl FnOnce() -> T) -> T {
        if self.output.show_progress {
            let refresh = || {
                if let Some(stage) = self.activity().stage.as_ref().filter(|_| self.is_due()) {
                    self.show(stage.to_string());
                }
            };
            return repeat_during(TICK, refresh, check);
        }
        let is_wanted = if self.is_read_at_once {
            self.output.log_progress
        } else {
            !is_json
        };
        if !is_wanted || std::env::var_os(NO_PROGRESS_LINES).is_some() {
            return check();
        }
        let remind = || {
            let seconds = self.start.elapsed().as_secs();
            let stage = self.activity().stage.as_ref().map(Stage::to_string);
            let activity = stage.unwrap_or_else(|| self.activity().description.clone());
            self.notify(&format!("running for {seconds} s, now {activity}"));
        };
        repeat_during(LINE_INTERVAL, remind, check)
    }

    fn activity(&self) -> MutexGuard<'_, Activity> {
        self.activity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_due(&self) -> bool {
        self.output.show_progress && (self.shown.is_completed() || self.start.elapsed() >= DELAY)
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

/// Calls `work`, and on another thread calls `tick` after each `interval` until `work` has ended.
fn repeat_during<T>(
    interval: Duration,
    mut tick: impl FnMut() + Send,
    work: impl FnOnce() -> T,
) -> T {
    std::thread::scope(|scope| {
        // Dropping the sender ends the thread, also if `work` panics.
        let (_sender, receiver) = mpsc::channel::<()>();
        scope.spawn(move || {
            while receiver.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                tick();
            }
        });
        work()
    })
}

impl Observer for ProgressBar {
    fn update(&self, case: &Case, progress: &Progress, elapsed: Duration) {
        let size = match progress.executions {
            0 => pluralize(progress.states, "state"),
            runs => pluralize(runs, "run"),
        };
        self.activity().description = match (progress.states, progress.executions) {
            (0, 0) => "searching for a violation".to_owned(),
            _ => format!("searching for a violation ({size} so far)"),
        };
        if !self.is_due() || self.activity().stage.is_some() {
            return;
        }
        let rate = progress.transitions as f64 / elapsed.as_secs_f64().max(0.001);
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
        self.activity().description = activity.to_owned();
        if self.output.show_progress {
            self.show(activity.to_owned());
        }
    }

    fn notify(&self, notice: &str) {
        if self.has_json_notices {
            let object = serde_json::json!({ "type": "notice", "text": notice });
            // If standard output is closed, writing the result reports that.
            let _ = self.output.json(&format!("{object}\n"));
        } else if self.output.show_progress || self.output.log_progress {
            self.suspend(|| self.output.error_line(notice));
        }
    }

    fn stage(&self, stage: Option<Stage>) {
        self.activity().stage = stage;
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

/// Shows the progress of a scan on standard error, and announces each finding as soon as it is
/// found.
///
/// The progress bar appears only after the first run of the tests has ended, because the test
/// runner prints its own progress. Until then, and if there is no terminal, a line is printed from
/// time to time. With `--server`, the output of the tests is hidden, so a spinner shows their
/// progress.
#[derive(Debug)]
pub(crate) struct ScanDisplay {
    progress: ProgressBar,
    output: Output,
    /// When the last line of progress was printed, or the scan began.
    last_line: Mutex<Instant>,
    /// The stage of the recording that the spinner shows.
    stage: Mutex<Option<RecordingStage>>,
    owns_terminal: AtomicBool,
    /// Whether a test runner may have printed a partial line, such as pytest's row of dots. The
    /// next message then starts with a newline.
    is_line_open: AtomicBool,
}

impl ScanDisplay {
    /// Creates the display. `shares_terminal` is whether a test runner prints to the same terminal
    /// or log, so that Rowlock must start its own output on a new line.
    pub(crate) fn new(output: &Output, shares_terminal: bool) -> ScanDisplay {
        ScanDisplay {
            progress: ProgressBar::new(output, 1),
            output: *output,
            last_line: Mutex::new(Instant::now()),
            stage: Mutex::default(),
            owns_terminal: AtomicBool::new(false),
            is_line_open: AtomicBool::new(shares_terminal),
        }
    }

    /// Returns whether the next line of progress is due, and if so, starts the interval until the one after it.
    fn take_turn_to_print(&self) -> bool {
        let mut last = self
            .last_line
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let is_due = last.elapsed() >= LINE_INTERVAL;
        if is_due {
            *last = Instant::now();
        }
        is_due
    }

    fn print(&self, text: &str) {
        if !self.output.show_progress && !self.output.log_progress {
            return;
        }
        let are_tests_running = !self.owns_terminal.load(Relaxed);
        let is_line_open = self.is_line_open.fetch_and(are_tests_running, Relaxed);
        let text = format!("{}{text}", if is_line_open { "\n" } else { "" });
        self.progress.suspend(|| self.output.error_line(&text));
    }
}

/// Returns the words that follow the count in a line of progress, such as `, about 3 min left`.
/// They name the time limit instead if there is no estimate yet, or if the limit comes first.
fn time_left(progress: ScanProgress) -> String {
    let rounded = |time: Duration| match time.as_secs() {
        seconds @ ..90 => format!("{} s", seconds.max(1).next_multiple_of(5)),
        seconds => format!("{} min", seconds.div_ceil(60)),
    };
    match (progress.estimate, progress.budget_left) {
        (Some(estimate), budget) if budget.is_none_or(|budget| estimate < budget) => {
            format!(", about {} left", rounded(estimate))
        }
        (_, Some(budget)) => format!(", {} until the time limit", rounded(budget)),
        _ if progress.tests_left > 0 => {
            format!(", {} left", pluralize(progress.tests_left as u64, "test"))
        }
        _ => String::new(),
    }
}

fn describe(stage: RecordingStage) -> String {
    match stage {
        RecordingStage::Setup => "setting up the database".to_owned(),
        RecordingStage::ServerStart => "waiting for the server to listen".to_owned(),
        RecordingStage::Traffic { requests } => {
            format!(
                "recording the tests: {} so far",
                pluralize(requests as u64, "request")
            )
        }
    }
}

impl ScanObserver for ScanDisplay {
    fn recording(&self, stage: RecordingStage) {
        if self.output.show_progress {
            let mut shown = self.stage.lock().unwrap_or_else(PoisonError::into_inner);
            if shown.replace(stage) != Some(stage) {
                self.progress.announce(&describe(stage));
            }
        } else if self.take_turn_to_print() {
            self.print(&describe(stage));
        }
    }

    fn update(&self, progress: ScanProgress) {
        let ScanProgress { done, planned, .. } = progress;
        let left = time_left(progress);
        self.progress.bar.set_length(planned as u64);
        self.progress.bar.set_position(done as u64);
        // The counts include the searches for further races, and the speculative pairs that are
        // then dropped. They are not called races, because the summary counts fewer of those.
        if self.output.show_progress && self.owns_terminal.load(Relaxed) {
            self.progress.announce(&format!("experiments{left}"));
        } else if done < planned && self.take_turn_to_print() {
            let begun = match progress.begun {
                0 => String::new(),
                count => format!(", {count} more begun"),
            };
            self.print(&format!(
                "{done} of {planned} experiments done{begun}{left}"
            ));
        }
    }

    fn found(&self, race: &RaceReport, occurrence: &Occurrence) {
        self.print(&text::notice(race, occurrence));
    }

    fn repeating(&self, purpose: &str) {
        self.print(purpose);
    }

    fn own_terminal(&self, is_owned: bool) {
        let bar = &self.progress.bar;
        self.owns_terminal.store(is_owned, Relaxed);
        if !is_owned {
            return self.progress.clear();
        }
        bar.set_style(style(true));
        if self.output.show_progress && self.is_line_open.swap(false, Relaxed) {
            self.output.error_line("");
        }
        if bar.is_finished() {
            bar.reset();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_repeat_while_the_work_is_blocked() {
        let (sender, ticks) = mpsc::channel();
        let tick = move || sender.send(()).unwrap();
        let work = || ticks.iter().take(2).count();
        assert_eq!(repeat_during(Duration::from_millis(1), tick, work), 2);
    }

    #[test]
    fn the_time_limit_of_a_scan_is_not_presented_as_an_estimate() {
        for (estimate, budget, expected) in [
            (None, Some(120), ", 2 min until the time limit"),
            (Some(300), Some(120), ", 2 min until the time limit"),
            (Some(28), Some(120), ", about 30 s left"),
            (Some(300), None, ", about 5 min left"),
            (None, None, ""),
        ] {
            let progress = ScanProgress {
                estimate: estimate.map(Duration::from_secs),
                budget_left: budget.map(Duration::from_secs),
                ..ScanProgress::default()
            };
            assert_eq!(time_left(progress), expected);
        }
    }

    #[test]
    fn short_work_does_not_wait_for_a_tick() {
        repeat_during(LINE_INTERVAL, || panic!("the work has ended"), || ());
    }
}
