//! Describes the check of a queue, runs it through the pipeline, and tests its report.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use rowlock_model::fault::FaultKind;
use rowlock_model::work;
use rowlock_pipeline::report::detail::{self, Drawing};
use rowlock_pipeline::report::{CaseReport, HtmlReport, Palette, RenderOptions, Status};
use rowlock_pipeline::run::{
    CheckOptions, Origin, RealServer, SavedOrder, Scenario, Source, TryFixes, check,
};
use rowlock_program::driver::Driven;
use rowlock_program::{InMemory, Startup};
use rowlock_scripted::postgres::Error;
use rowlock_scripted::{Process, Scripted};
use toml::{Table, Value, toml};

use crate::stories;

/// The seed that the command uses by default.
const SEED: u64 = 1;

/// The width of a report in columns, at which no row of its table is wrapped.
const WIDTH: usize = 160;

/// The width of the command's output if that is not a terminal.
const DEFAULT_WIDTH: usize = 100;

/// The lines that the command prints around the report of one case: its version, the title and the summary,
/// and two empty lines.
const SURROUNDING_LINES: usize = 5;

/// The most lines that the command may print for a correct worker.
const PASS_LINES_MAX: usize = 20;

/// The result of a program, or of one of its steps. A program that fails exits with the status 1.
pub(crate) type Outcome<T = ()> = Result<T, Error>;

type Start = dyn Fn(Startup) -> Box<dyn Driven> + Send + Sync;

/// The check of a job queue. By default, it has the contract for `job {n} handled`, all kinds of faults,
/// and the default budget.
#[must_use = "nothing is checked until `run` is called"]
pub(crate) struct Check {
    /// The keys of the scenario file.
    scenario: Table,
    /// The programs, by the first word of the commands that they replace.
    programs: BTreeMap<&'static str, Arc<Start>>,
    options: CheckOptions,
    /// Whether the check may add a worker, as it may if the command line has no `--count`.
    has_default_count: bool,
}

impl Check {
    /// Returns the check of a database with this `setup`, to which the script `enqueue` adds job `{n}`.
    pub(crate) fn new(setup: &str, enqueue: &str) -> Check {
        let mut options = CheckOptions {
            real_server: RealServer::Never,
            origin: Origin::CommandLine,
            ..CheckOptions::default()
        };
        options.explore.allow_programs = true;
        options.explore.program_seed = SEED;
        options.explore.write_histories = std::env::var_os("ROWLOCK_TEST_HISTORIES")
            .map(|directory| Path::new(&directory).join(std::thread::current().name().unwrap()));
        Check {
            scenario: toml! {
                title = "workers in memory"
                databases = ["postgres"]
                setup = setup
                enqueue = enqueue
                handled = "job {n} handled"
            },
            programs: BTreeMap::new(),
            has_default_count: false,
            options,
        }
    }

    /// Adds two instances of the program `main`, which are called `worker-1` and `worker-2`.
    pub(crate) fn workers<F>(self, main: impl Fn(Process) -> F + Send + Sync + 'static) -> Check
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        self.process("worker", 2, main)
    }

    /// Leaves the number of workers to the check, so that some runs have a third one.
    pub(crate) fn with_default_count(mut self) -> Check {
        self.has_default_count = true;
        self
    }

    /// Adds `count` instances of the program `main`.
    pub(crate) fn process<F>(
        mut self,
        name: &'static str,
        count: u8,
        main: impl Fn(Process) -> F + Send + Sync + 'static,
    ) -> Check
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        let start = move |startup| Scripted::start(startup, &main);
        self.programs.insert(name, Arc::new(start));
        let process = toml! {
            name = name
            count = count
            command = [name]
        };
        self.push("process", process)
    }

    /// Adds the jobs with the program `main` instead of a script. It gets the number of each job in
    /// place of `{n}` in its `arguments`, or else on its standard input.
    pub(crate) fn producer<F>(
        mut self,
        arguments: &[&str],
        main: impl Fn(Process) -> F + Send + Sync + 'static,
    ) -> Check
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        let start = move |startup| Scripted::start(startup, &main);
        self.programs.insert("producer", Arc::new(start));
        self.without("enqueue")
            .with("enqueue_command", [&["producer"], arguments].concat())
    }

    /// Sets a top-level key of the scenario file.
    pub(crate) fn with(mut self, key: &str, value: impl Into<Value>) -> Check {
        self.scenario.insert(key.into(), value.into());
        self
    }

    /// Removes a top-level key of the scenario file, such as `handled`.
    pub(crate) fn without(mut self, key: &str) -> Check {
        self.scenario.remove(key);
        self
    }

    /// Replaces the contract by the property `at most once`, for each event with this pattern.
    pub(crate) fn at_most_once(self, pattern: &str) -> Check {
        let mut property = toml! {
            name = "at most once"
            report = pattern
            at_most = 1
        };
        if !pattern.contains("{n}") {
            property.insert("per".into(), "report.line".into());
        }
        self.without("handled").push("never", property)
    }

    /// Replaces the contract by the property `at least once`, for the event of each job.
    pub(crate) fn at_least_once(self) -> Check {
        let property = toml! {
            name = "at least once"
            report = "job {n} handled"
            at_least = 1
        };
        self.without("handled").push("at_end", property)
    }

    /// Adds the property `name`, which requires that `sql` never returns a row.
    pub(crate) fn never(self, name: &str, sql: &str) -> Check {
        let property = toml! {
            name = name
            sql = sql
        };
        self.push("never", property)
    }

    /// Injects only these faults, which are listed as in `--faults`.
    pub(crate) fn faults(self, list: &str) -> Check {
        self.bound("faults", list)
    }

    /// Runs only the series that aims one kind of fault at each point, which gets the whole budget. That
    /// skips the search, the races and the backlogs. Timers may still fire late, as in a default check.
    pub(crate) fn sweep(mut self, kind: FaultKind) -> Check {
        // The first series has no fault, and the one for delays is next.
        if kind == FaultKind::Delay {
            self.options.explore.series = Some(2);
            self.faults("delay")
        } else {
            self.options.explore.series = Some(3);
            self.faults(&format!("delay,{kind}"))
        }
    }

    /// Runs only the series without a fault, which includes the races and the backlogs. Timers may fire
    /// late, as in a default check.
    pub(crate) fn first_series(mut self) -> Check {
        self.options.explore.series = Some(1);
        self.faults("delay")
    }

    /// Runs only the first generated series without a fault, which begins with a worker that starts late.
    pub(crate) fn generated_series(mut self) -> Check {
        self.options.explore.series = Some(2);
        self.faults("none")
    }

    /// Sets the budget, in steps.
    pub(crate) fn budget(self, steps: u32) -> Check {
        self.with("budget", steps)
    }

    /// Limits the length of pauses and the lateness of timers to a duration such as `1min`.
    pub(crate) fn max_delay(self, duration: &str) -> Check {
        self.bound("max_delay", duration)
    }

    /// Limits the number of steps in one episode.
    pub(crate) fn max_depth(mut self, steps: u32) -> Check {
        self.options.explore.limits.depth = steps;
        self
    }

    /// Lets a second thread run some series of the sweep.
    pub(crate) fn on_two_threads(mut self) -> Check {
        self.options.explore.threads = rowlock_pipeline::Threads::new(2);
        self
    }

    /// Lets the report of a violation give advice, and a fix if one is found.
    pub(crate) fn with_fixes(mut self) -> Check {
        self.options.fixes = TryFixes::Auto;
        self
    }

    /// Adds the result to an HTML report.
    pub(crate) fn with_html(mut self, html: &HtmlReport) -> Check {
        self.options.html = html.clone();
        self
    }

    /// Saves the order of a violation in this `directory`.
    pub(crate) fn saving_order(mut self, directory: &Path) -> Check {
        self.options.write_schedules = Some(directory.to_owned());
        self
    }

    /// Appends the histories of the episodes to the file at `path`.
    pub(crate) fn writing_histories(mut self, path: &Path) -> Check {
        self.options.explore.write_histories = Some(path.to_owned());
        self
    }

    /// Runs only the order that is saved in the file at `path`.
    pub(crate) fn replaying(mut self, path: &Path) -> Check {
        let order = SavedOrder::read(path).unwrap();
        self.options.explore.saved_order = Some(Arc::new(order));
        self
    }

    fn bound(mut self, key: &str, value: &str) -> Check {
        let bounds = self.scenario.entry("bounds").or_insert(Table::new().into());
        let bounds = bounds.as_table_mut().unwrap();
        bounds.insert(key.into(), value.into());
        self
    }

    fn push(mut self, key: &str, table: Table) -> Check {
        let list = self.scenario.entry(key).or_insert(Value::Array(Vec::new()));
        list.as_array_mut().unwrap().push(table.into());
        self
    }

    /// Runs the check. Prints its report and its steps, which the test runner shows if the test fails, or
    /// with `--show-output`. The story of a violation is [verified](stories::verify) in every test.
    pub(crate) fn run(mut self) -> Report {
        let source = Source::new("workers.toml", self.scenario.to_string());
        let mut scenario = Scenario::parse(source).unwrap();
        scenario.cases[0].live.has_default_count = self.has_default_count;
        let programs = self.programs;
        let start = move |startup: Startup| programs[&*startup.argv[0]](startup);
        self.options.explore.in_memory = Some(InMemory::new(start));
        let spent_before = work::spent();
        let reserve_before = work::reserve_spent();
        let report = check(&scenario, &scenario.cases[0], &self.options);
        let text = render(&report, WIDTH, false);
        let steps = work::spent() - spent_before;
        let reserve_steps = work::reserve_spent() - reserve_before;
        println!("{text}{steps} steps, and {reserve_steps} from the reserve");
        for stage in report.exploration().iter().flat_map(|it| &it.counts.stages) {
            println!(
                "  {}: {} + {}",
                stage.activity, stage.steps, stage.reserve_steps
            );
        }
        if let Some(violation) = report.violation() {
            stories::verify(violation);
        }
        let found = report.result().and_then(|it| it.exploration.as_ref());
        Report {
            charged: found.map(|found| found.counts.steps),
            status: report.status(),
            lines: render(&report, DEFAULT_WIDTH, false).lines().count() + SURROUNDING_LINES,
            verbose: render(&report, WIDTH, true),
            notes: Vec::from_iter(report.result().iter().flat_map(|it| it.note_texts())).join("\n"),
            text,
            steps,
            reserve_steps,
        }
    }

    /// Runs only one episode of two workers, whose `plan` is written as in a saved order.
    pub(crate) fn run_plan(self, plan: serde_json::Value) -> Report {
        let episodes = serde_json::json!({
            "seed": SEED,
            "series": 1,
            "found-in": 1,
            "run": 0,
            "needs-fault": false,
            "plans": [plan],
        });
        let order = format!(
            "rowlock schedule 1
database: postgres
isolation: read committed
process worker-1
process worker-2
with database: postgres
with processes: worker-1 worker-2
with enqueue: true
with faults: delay,crash,drop,kill,outage,shutdown,error
with max-delay: 1 h
with seed: {SEED}
with stage: episodes
with pings: false
with episodes: {episodes}

events
"
        );
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, order).unwrap();
        self.replaying(file.path()).run()
    }
}

fn render(report: &CaseReport, width: usize, verbose: bool) -> String {
    let options = RenderOptions {
        width,
        palette: Palette::plain(),
        verbose,
    };
    let mut text = detail::case(report, 0, Drawing::Counterexample, &options);
    for problem in &report.problems {
        text += &problem.diagnostic.render(false, width);
        text += "\n";
    }
    text
}

/// The report of a check, as the terminal shows it.
#[must_use = "a test must assert something about the report"]
pub(crate) struct Report {
    status: Status,
    pub(crate) text: String,
    /// The steps that the check has charged to its budget.
    pub(crate) charged: Option<u64>,
    /// The number of lines that the command would print into a pipe.
    lines: usize,
    /// The report with `-v`.
    verbose: String,
    /// All notes, one on each line.
    notes: String,
    steps: u64,
    /// The further steps that the check has drawn from its reserve.
    pub(crate) reserve_steps: u64,
}

impl Report {
    /// Asserts that the check has passed with this [table](Self::table).
    #[track_caller]
    pub(crate) fn assert_passes(&self, table: &str) -> &Report {
        self.assert_result(Status::Pass, table)
    }

    /// Asserts that the check has found a violation, and has this [table](Self::table).
    #[track_caller]
    pub(crate) fn assert_fails(&self, table: &str) -> &Report {
        self.assert_result(Status::Fail, table)
    }

    /// Asserts that a check without the contract, whose report has no table, has violated `property`.
    #[track_caller]
    pub(crate) fn assert_violates(&self, property: &str) -> &Report {
        self.assert_fails("")
            .assert_says(&format!("violated: {property}"))
    }

    /// Asserts that the check has neither passed nor failed, and gives this reason.
    #[track_caller]
    pub(crate) fn assert_inconclusive(&self, reason: &str) -> &Report {
        assert_eq!(self.status, Status::Inconclusive);
        self.assert_says(reason)
    }

    /// Asserts that the check has ended without a result, because of an error in its input.
    #[track_caller]
    pub(crate) fn assert_invalid(&self, message: &str) -> &Report {
        assert_eq!(self.status, Status::Error);
        self.assert_says(message)
    }

    /// Asserts that the check has needed at most this many steps. Many rules of the episodes only save
    /// steps, which a default check would take from its other rows.
    #[track_caller]
    pub(crate) fn assert_steps_at_most(&self, limit: u64) -> &Report {
        assert!(self.steps <= limit, "the check took {} steps", self.steps);
        self
    }

    pub(crate) fn steps(&self) -> u64 {
        self.steps
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    #[track_caller]
    fn assert_result(&self, status: Status, table: &str) -> &Report {
        assert_eq!((self.status, &*self.table()), (status, table));
        self
    }

    /// Returns the rows of the table, as in `none: once; delay, crash: twice`. Neighboring rows with the
    /// same result are joined. The length of the delay that repeats a job is left out, and so is the row
    /// `error` if it is not checked, since most workers report their events in a way that cannot fail.
    fn table(&self) -> String {
        let mut rows: Vec<(String, &str)> = Vec::new();
        for (fault, result) in self
            .text
            .lines()
            .filter_map(row)
            .filter(|row| *row != ("error", "not checked"))
        {
            match rows.last_mut() {
                Some((faults, last)) if *last == result => *faults += &format!(", {fault}"),
                _ => rows.push((fault.to_owned(), result)),
            }
        }
        let rows = rows
            .iter()
            .map(|(faults, result)| format!("{faults}: {result}"));
        Vec::from_iter(rows).join("; ")
    }

    /// Asserts that the report contains `text`, which may be wrapped there.
    #[track_caller]
    pub(crate) fn assert_says(&self, text: &str) -> &Report {
        assert!(self.says(text), "the report lacks: {text}");
        self
    }

    /// Asserts that the report contains `text` with `-v`, and only then.
    #[track_caller]
    pub(crate) fn assert_says_if_verbose(&self, text: &str) -> &Report {
        assert!(
            self.says_if_verbose(text),
            "the verbose report lacks: {text}\n{}",
            self.verbose
        );
        assert!(!self.says(text), "the short report has: {text}");
        self
    }

    /// Asserts that the report does not contain `text`. That of a pass must not do so with `-v` either, and that
    /// of any other result not in the notes that `-v` adds.
    #[track_caller]
    pub(crate) fn assert_omits(&self, text: &str) -> &Report {
        let is_hidden = match self.status {
            Status::Pass => self.says_if_verbose(text),
            _ => self.notes.contains(text),
        };
        assert!(!self.says(text) && !is_hidden, "the report has: {text}");
        self
    }

    /// Asserts that the command would print at most [`PASS_LINES_MAX`] lines.
    #[track_caller]
    pub(crate) fn assert_is_short(&self) -> &Report {
        assert!(
            self.lines <= PASS_LINES_MAX,
            "the report has {} lines",
            self.lines
        );
        self
    }

    pub(crate) fn says(&self, text: &str) -> bool {
        contains_unwrapped(&self.text, text)
    }

    pub(crate) fn says_if_verbose(&self, text: &str) -> bool {
        contains_unwrapped(self.verbose_text(), text)
    }

    /// Returns the report with `-v`.
    pub(crate) fn verbose_text(&self) -> &str {
        &self.verbose
    }
}

/// Returns whether `report` contains `text`, which may be wrapped there.
fn contains_unwrapped(report: &str, text: &str) -> bool {
    let words = Vec::from_iter(report.split_whitespace());
    words.join(" ").contains(text)
}

/// Returns the fault and the result in a line of a report, if that line is a row of its table.
fn row(line: &str) -> Option<(&str, &str)> {
    let mut cells = line
        .split("  ")
        .map(str::trim)
        .filter(|cell| !cell.is_empty());
    let fault = cells.next()?;
    let is_row = fault == "none" || FaultKind::ALL.iter().any(|kind| kind.name() == fault);
    let result = cells.next().filter(|_| is_row)?;
    Some((fault, result.split(" after a delay of").next()?))
}
