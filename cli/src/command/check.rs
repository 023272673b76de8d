//! `rowlock check`: explores scenarios and compares with the verdicts that their files expect.

use std::collections::BTreeMap;
use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use rowlock::internals::explorer::Random;
use rowlock::internals::model::verdict::{Exploration, Verdict, Violation};
use rowlock::internals::reports::replay::{self as report, Replayed, Summary};
use rowlock::internals::reports::{
    Case as Named, CaseResult, Columns, Diagnostic, Tally, json, terminal,
};
use rowlock::internals::scenarios::replay::replay;
use rowlock::internals::scenarios::scenario::Expectation;
use rowlock::internals::scenarios::{Case, Scenario};

use crate::args::Format;
use crate::command::replay::trouble;
use crate::config;
use crate::exit::{Exit, Failure};
use crate::harnesses;
use crate::input;
use crate::interrupt;
use crate::output::{Output, ProgressLine};
use crate::scripts::{Item, named, pinned};
use rowlock::run::{Explored, Mode, explore};
use rowlock::run::{schedule_file, schedule_file_name};

/// Checks every case that is meant.
pub(crate) fn run(mut config: config::Check, output: &Output) -> Result<Exit, Failure> {
    let scenarios = input::scenarios(&config.paths, &config.narrow.isolations)?;
    let databases = scenarios.iter().flat_map(|s| &s.cases).map(|c| c.database);
    harnesses::only_simulated(&mut config.narrow, databases, output);
    let cases = with_seeds(meant(&scenarios, &config.narrow), &config);
    if cases.is_empty() {
        return Err(Failure::Usage(
            "no case is left to check; `rowlock list` shows what there is".to_owned(),
        ));
    }
    let explored = cases
        .iter()
        .filter(|meant| !meant.case.processes.is_empty());
    if config.checkpoint.is_some() && explored.count() != 1 {
        return Err(Failure::Usage(
            "--checkpoint is for one case; narrow them down with --on, --isolation and --variant"
                .to_owned(),
        ));
    }
    let columns = Columns::of(cases.iter().map(|meant| &meant.named));
    let mut check = Check {
        config: &config,
        output,
        columns,
        tally: Tally::default(),
        exit: Exit::Met,
    };
    check.start()?;
    let start = Instant::now();
    interrupt::listen();
    let checked = match config.jobs {
        1 => check.one_by_one(&cases)?,
        _ => check.at_once(&cases)?,
    };
    if checked < cases.len() {
        let left = cases.len() - checked;
        output.error_line(&format!(
            "interrupted: {left} of {} cases were not checked",
            cases.len()
        ));
        check.exit = check.exit.and(Exit::Open);
    }
    check.end(start.elapsed())
}

/// A case that is meant, with its scenario.
#[derive(Clone)]
struct Meant<'a> {
    scenario: &'a Scenario,
    case: &'a Case,
    named: Named,
}

fn meant<'a>(scenarios: &'a [Scenario], narrow: &config::Narrow) -> Vec<Meant<'a>> {
    let all = scenarios
        .iter()
        .flat_map(|scenario| scenario.cases.iter().map(move |case| (scenario, case)));
    all.filter(|(_, case)| narrow.includes(&case.variant, case.database, case.isolation))
        .map(|(scenario, case)| Meant {
            scenario,
            case,
            named: named(scenario, case),
        })
        .collect()
}

/// Each case that is explored once for each seed.
fn with_seeds<'a>(cases: Vec<Meant<'a>>, config: &config::Check) -> Vec<Meant<'a>> {
    let Some(seeds) = config.seeds else {
        return cases;
    };
    let mut all = Vec::new();
    for mut meant in cases {
        if meant.case.processes.is_empty() {
            all.push(meant);
            continue;
        }
        for nth in 0..seeds {
            meant.named.seed = Some(config.seed.wrapping_add(nth.into()));
            all.push(meant.clone());
        }
    }
    all
}

/// How a case is explored.
fn mode(config: &config::Check, meant: &Meant<'_>) -> Mode {
    Mode {
        limits: config.limits.clone(),
        reductions: config.reductions,
        seed: meant.named.seed.unwrap_or(config.seed),
        random: config.random,
        strategy: config.strategy,
        coverage: config.coverage,
        guarantees: config.guarantees.clone(),
        anytime: config.anytime,
        run_by_run: config.run_by_run,
        checkpoint: config.checkpoint.clone(),
    }
}

/// Explores one case, updating the progress line until it finishes or the user presses Ctrl-C.
fn explore_case(config: &config::Check, meant: &Meant<'_>, line: &ProgressLine) -> Explored {
    let start = Instant::now();
    explore(
        meant.scenario,
        meant.case,
        &mode(config, meant),
        &mut |progress| {
            line.update(progress, start.elapsed());
            match interrupt::asked() {
                true => ControlFlow::Break("interrupted".to_owned()),
                false => ControlFlow::Continue(()),
            }
        },
    )
}

/// A run under way.
struct Check<'a> {
    config: &'a config::Check,
    output: &'a Output,
    columns: Columns,
    tally: Tally,
    exit: Exit,
}

impl Check<'_> {
    fn json(&self) -> bool {
        self.config.report.format == Format::Json
    }

    /// The seed comes first, always: with it the run can be repeated.
    fn start(&self) -> Result<(), Failure> {
        let version = env!("CARGO_PKG_VERSION");
        let seed = self.config.seed;
        if self.json() {
            self.output.line(&json::start(version, seed))
        } else {
            self.output.line(&format!("rowlock {version}, seed {seed}"))
        }
    }

    fn case(&mut self, meant: &Meant<'_>) -> Result<(), Failure> {
        if !meant.case.processes.is_empty() {
            let (explored, elapsed) = self.explore(meant);
            self.explored(meant, explored, elapsed)?;
        }
        self.all_pinned(meant)
    }

    fn all_pinned(&mut self, meant: &Meant<'_>) -> Result<(), Failure> {
        // They are the same with every seed.
        if meant
            .named
            .seed
            .is_some_and(|seed| seed != self.config.seed)
        {
            return Ok(());
        }
        for item in pinned(meant.scenario, meant.case, &[]) {
            self.pinned(&item)?;
        }
        Ok(())
    }

    /// Runs a pinned schedule on the simulator, where there is nothing to try twice.
    fn pinned(&mut self, item: &Item<'_>) -> Result<(), Failure> {
        let Some(mut stage) = harnesses::simulated(item.case.database) else {
            return Ok(());
        };
        self.tally.pinned += 1;
        let run = match replay(&mut *stage, item.script) {
            Ok(run) => run,
            Err(error) => {
                let exit = trouble(item, error, self.output)?;
                self.exit = self.exit.and(exit);
                return Ok(());
            }
        };
        let replayed = Replayed {
            case: item.case.clone(),
            schedule: item.name.clone(),
            replay: run,
            tries: 1,
        };
        let same = replayed.summary() == Summary::Confirmed;
        self.tally.pinned_same += u64::from(same);
        self.exit = self.exit.and(match (same, replayed.is_unsupported()) {
            (true, _) => Exit::Met,
            (false, true) => Exit::Open,
            (false, false) => Exit::NotMet,
        });
        if self.json() {
            self.output.line(&report::json(&replayed))?;
        } else if !same || self.output.manner.verbose {
            let manner = &self.output.manner;
            self.output
                .line(&report::line(&replayed, self.columns, manner))?;
            self.output
                .line(&format!("\n{}", report::lanes(&replayed, manner)))?;
        }
        Ok(())
    }

    /// Explores a case now.
    fn explore(&self, meant: &Meant<'_>) -> (Explored, Duration) {
        let start = Instant::now();
        let progress = ProgressLine::new(self.output, &meant.named.name());
        let explored = explore_case(self.config, meant, &progress);
        (explored, start.elapsed())
    }

    /// One case after the other; says how many it came to before it was interrupted.
    fn one_by_one(&mut self, cases: &[Meant<'_>]) -> Result<usize, Failure> {
        for (at, meant) in cases.iter().enumerate() {
            if interrupt::asked() {
                return Ok(at);
            }
            self.case(meant)?;
        }
        Ok(cases.len())
    }

    /// All cases, several at the same time; each is reported as soon as those before it are. Says how
    /// many it came to before it was interrupted.
    fn at_once(&mut self, cases: &[Meant<'_>]) -> Result<usize, Failure> {
        let jobs = self.config.jobs.min(cases.len());
        let config = self.config;
        let next = AtomicUsize::new(0);
        let (sender, done) = mpsc::channel();
        thread::scope(|scope| {
            for _ in 0..jobs {
                let (sender, next) = (sender.clone(), &next);
                scope.spawn(move || {
                    while !interrupt::asked() {
                        let at = next.fetch_add(1, Ordering::Relaxed);
                        let Some(meant) = cases.get(at) else { break };
                        let start = Instant::now();
                        let explored = (!meant.case.processes.is_empty()).then(|| {
                            let silent = ProgressLine::silent();
                            explore_case(config, meant, &silent)
                        });
                        if sender.send((at, explored, start.elapsed())).is_err() {
                            break;
                        }
                    }
                });
            }
            drop(sender);
            let mut early = BTreeMap::new();
            let mut at = 0;
            for (case, explored, elapsed) in done {
                early.insert(case, (explored, elapsed));
                while let Some((explored, elapsed)) = early.remove(&at) {
                    if let Some(explored) = explored {
                        self.explored(&cases[at], explored, elapsed)?;
                    }
                    self.all_pinned(&cases[at])?;
                    at += 1;
                }
            }
            Ok(at)
        })
    }

    fn explored(
        &mut self,
        meant: &Meant<'_>,
        explored: Explored,
        elapsed: Duration,
    ) -> Result<(), Failure> {
        match explored {
            Explored::Done(exploration, notes) => {
                self.concluded(meant, exploration, notes, elapsed)
            }
            Explored::Unsupported(problem) => self.unsupported(meant, &problem, elapsed),
            Explored::Wrong(problem) => {
                self.output.failure(&Failure::Files(vec![problem]));
                self.exit = self.exit.and(Exit::Usage);
                self.tally.cases += 1;
                self.tally.open += 1;
                Ok(())
            }
        }
    }

    fn concluded(
        &mut self,
        meant: &Meant<'_>,
        exploration: Exploration,
        notes: Vec<String>,
        elapsed: Duration,
    ) -> Result<(), Failure> {
        let met = Self::is_met(&meant.case.expect, &exploration.verdict);
        match &exploration.verdict {
            Verdict::Holds => self.tally.holds += 1,
            Verdict::Violated(_) => self.tally.violated += 1,
            Verdict::Vacuous(_) | Verdict::Incomplete(_) | Verdict::Unsupported(_) => {
                self.tally.open += 1;
            }
        }
        let open = !matches!(exploration.verdict, Verdict::Holds | Verdict::Violated(_));
        let schedule_file = match (&exploration.verdict, &self.config.write_schedules) {
            // What was found is told even if it cannot be written down.
            (Verdict::Violated(violation), Some(directory)) => self
                .write_schedule(meant, violation, directory)
                .map_err(|failure| {
                    self.output.failure(&failure);
                    self.exit = self.exit.and(failure.exit());
                })
                .ok(),
            _ => None,
        };
        let result = CaseResult {
            case: meant.named.clone(),
            expected: meant.case.expect.to_string(),
            found: exploration.verdict.to_string(),
            met,
            exploration: Some(exploration),
            reason: None,
            notes,
            schedule_file: schedule_file.map(|path| path.display().to_string()),
            elapsed,
        };
        self.count(met, open);
        self.report(meant, &result)
    }

    /// In random mode a finding is a finding, and finding nothing is what `holds` can hope for.
    fn is_met(expected: &Expectation, found: &Verdict) -> bool {
        match (expected, found) {
            (Expectation::Holds, Verdict::Holds) => true,
            (Expectation::Holds, Verdict::Incomplete(_)) => Random::found_nothing(found),
            (Expectation::Violated(name), Verdict::Violated(v)) => **name == v.property,
            (Expectation::Vacuous, Verdict::Vacuous(_)) => true,
            (Expectation::Incomplete, Verdict::Incomplete(_)) => true,
            _ => false,
        }
    }

    fn unsupported(
        &mut self,
        meant: &Meant<'_>,
        problem: &Diagnostic,
        elapsed: Duration,
    ) -> Result<(), Failure> {
        let met = meant.case.expect == Expectation::Unsupported;
        if !met {
            let problem = problem.clone();
            self.output.failure(&Failure::Files(vec![problem]));
        }
        let result = CaseResult {
            case: meant.named.clone(),
            expected: meant.case.expect.to_string(),
            found: "unsupported".to_owned(),
            met,
            exploration: None,
            reason: Some(problem.title.clone()),
            notes: Vec::new(),
            schedule_file: None,
            elapsed,
        };
        self.tally.open += 1;
        self.count(met, true);
        self.report(meant, &result)
    }

    fn count(&mut self, met: bool, open: bool) {
        self.tally.cases += 1;
        self.tally.met += u64::from(met);
        let exit = match (met, open) {
            (true, _) => Exit::Met,
            (false, true) => Exit::Open,
            (false, false) => Exit::NotMet,
        };
        self.exit = self.exit.and(exit);
    }

    fn report(&self, meant: &Meant<'_>, result: &CaseResult) -> Result<(), Failure> {
        let violation = match result.exploration.as_ref().map(|e| &e.verdict) {
            Some(Verdict::Violated(violation)) => Some(&**violation),
            _ => None,
        };
        if self.json() {
            self.output.line(&json::case(result))?;
            if let Some(violation) = violation.filter(|_| self.config.report.steps) {
                let events = &violation.schedule.events;
                let steps =
                    json::steps(Some(&result.case), "violation", events, &violation.matters);
                self.output.write(&steps)?;
            }
            return Ok(());
        }
        let manner = &self.output.manner;
        self.output
            .line(&terminal::case_line(result, self.columns, manner))?;
        if let Some(violation) = violation {
            if !result.met || self.config.report.steps {
                let replay = self.replay_line(meant, violation, result);
                let target = result.case.target();
                let title = &result.case.title;
                let text = terminal::violation(title, &target, violation, &replay, manner);
                self.output.line(&format!("\n{text}"))?;
            } else if let Some(file) = &result.schedule_file {
                self.output.line(&format!("        schedule: {file}"))?;
            }
        }
        Ok(())
    }

    /// The line to paste that replays a violation; writes the schedule if that was not done yet.
    fn replay_line(&self, meant: &Meant<'_>, violation: &Violation, result: &CaseResult) -> String {
        let file = match &result.schedule_file {
            Some(file) => file.clone(),
            None => {
                let directory = std::env::temp_dir().join("rowlock");
                match self.write_schedule(meant, violation, &directory) {
                    Ok(path) => path.display().to_string(),
                    Err(failure) => {
                        self.output.failure(&failure);
                        let scenario = &meant.named.file;
                        return format!("first rowlock check {scenario} --write-schedules DIR");
                    }
                }
            }
        };
        format!("rowlock replay {file} --on {}", meant.case.database)
    }

    fn write_schedule(
        &self,
        meant: &Meant<'_>,
        violation: &Violation,
        directory: &Path,
    ) -> Result<PathBuf, Failure> {
        let path = directory.join(schedule_file_name(&meant.named));
        let text = schedule_file(meant.scenario, meant.case, violation).to_string();
        fs::create_dir_all(directory)
            .and_then(|()| fs::write(&path, text))
            .map_err(|error| Failure::Io(format!("{}: {error}", path.display())))?;
        Ok(path)
    }

    fn end(self, elapsed: Duration) -> Result<Exit, Failure> {
        if self.json() {
            let summary = json::summary(&self.tally, self.exit.number());
            self.output.line(&summary)?;
        } else {
            let summary = terminal::summary(&self.tally, elapsed, &self.output.manner);
            self.output.line(&format!("\n{summary}"))?;
        }
        Ok(self.exit)
    }
}
