//! Checks the cases of several scenarios, as `rowlock check` does.
//!
//! This module selects the cases and runs their searches, and a [`Checker`] completes the report of
//! each case. A shard divides the searches into [`tasks`](super::tasks).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

pub(crate) use rowlock_embedded::internals::confirm::SelectedCase;
use rowlock_engine::limits;
use rowlock_scenarios::scenario::{Body, Launch};

use super::check::Checker;
use super::slow_services::search_with_control;
use super::{
    Attempt, Case, CaseOutcome, CheckOptions, ExploreOptions, Failure, Observer, Scenario,
    SearchMode, origin,
};
use crate::backend::{Backend, SearchContext, SearchOptions, Simulator};
use crate::input::LoadedScenario;
use crate::report::{Case as ReportCase, CaseReport, Diagnostic, FileReport, RunReport};
use crate::{Threads, Violation, supervise};

/// The selected cases of some scenario files.
#[derive(Debug)]
pub struct Suite<'a> {
    files: Vec<SelectedFile<'a>>,
    pub(crate) config: &'a CheckOptions,
    /// The result of each case's search, if shards have already run the searches and
    /// `rowlock merge` only reports them.
    pub(crate) merged: Option<Vec<Search>>,
}

/// A result of [`Suite::run`]. The results arrive in the order of the files and their cases.
#[derive(Clone, Copy, Debug)]
pub enum SuiteEvent<'a> {
    /// A violation has been found, and the other kinds of faults are still to be checked. This event
    /// is left out if several cases are searched in parallel.
    Violation {
        /// The file of the case.
        file: &'a SelectedFile<'a>,
        /// The reports of the file's previous cases.
        earlier: &'a [CaseReport],
        /// The case.
        case: &'a ReportCase,
        /// The violation.
        violation: &'a Violation,
    },
    /// A case has a violation, which is about to be confirmed, or for which fixes are about to be
    /// tried. This event can precede each of the two. A [`Case`](Self::Case) event follows.
    Finding {
        /// The file of the case.
        file: &'a SelectedFile<'a>,
        /// The reports of the file's previous cases.
        earlier: &'a [CaseReport],
        /// The report of the case, whose fixes are still empty.
        report: &'a CaseReport,
    },
    /// A case has been checked.
    Case {
        /// The file of the case.
        file: &'a SelectedFile<'a>,
        /// The reports of the file's previous cases.
        earlier: &'a [CaseReport],
        /// The report of the case.
        report: &'a CaseReport,
    },
    /// The last case of a file has been checked, or the file could not be loaded.
    File(&'a FileReport),
}

impl<'a> Suite<'a> {
    /// Selects the cases of `files` that match [`CheckOptions::filter`].
    pub fn select(files: &'a [LoadedScenario], options: &'a CheckOptions) -> Suite<'a> {
        Suite {
            files: select_files(files, options),
            config: options,
            merged: None,
        }
    }

    /// Returns the files that have selected cases or could not be loaded.
    pub fn files(&self) -> &[SelectedFile<'a>] {
        &self.files
    }

    pub(crate) fn cases(&self) -> Vec<&SelectedCase<'a>> {
        self.files.iter().flat_map(|file| &file.cases).collect()
    }

    /// Returns the number of selected cases.
    pub fn case_count(&self) -> usize {
        self.cases().len()
    }

    /// Returns whether a selected case runs external programs.
    pub fn has_programs(&self) -> bool {
        self.cases()
            .iter()
            .any(|selected| selected.case.has_programs())
    }

    /// Checks that the suite can run, without running anything.
    ///
    /// # Errors
    /// Fails if the filter selects nothing, or if an option does not apply to the selected cases.
    pub fn validate(&self) -> Result<(), Failure> {
        if self.files.is_empty() {
            let message = match &self.config.explore.saved_order {
                Some(saved) => format!(
                    "{} was saved for another scenario, variant, database or isolation level; unset ROWLOCK_REPLAY to search",
                    saved.path
                ),
                None => origin::no_case(self.config.origin, &self.config.filter),
            };
            return Err(Failure::Usage(message));
        }
        validate(&self.cases(), self.config)
    }

    /// Like [`validate`](Self::validate), and also requires a case.
    ///
    /// # Errors
    /// Also fails with the errors of the files if none of them could be loaded.
    pub fn require_cases(&self) -> Result<(), Failure> {
        self.validate()?;
        let errors = self.files.iter().flat_map(|file| file.errors);
        match self.case_count() {
            0 => Err(Failure::Files(errors.cloned().collect())),
            _ => Ok(()),
        }
    }

    /// Checks the cases, and passes each result to `on_event` as soon as it is known. A file that
    /// could not be loaded is reported in its place and does not stop the others.
    ///
    /// # Errors
    /// Fails as [`validate`](Self::validate) does, and if `on_event` fails.
    pub fn run(
        mut self,
        progress: &dyn Observer,
        on_event: &mut dyn FnMut(SuiteEvent<'_>) -> Result<(), Failure>,
    ) -> Result<RunReport, Failure> {
        self.validate()?;
        let merged = self.merged.take();
        let files = &self.files;
        let cases = self.cases();
        let config = self.config;
        let listener = RefCell::new(Listener {
            on_event,
            file: None,
            cases: Vec::new(),
        });
        let on_finding = |report: &CaseReport| listener.borrow_mut().finding(report);
        let mut checker = Checker::new(config, progress, files.len());
        checker.on_finding = &on_finding;
        let on_violation =
            |case: &ReportCase, found: &Violation| listener.borrow_mut().violation(case, found);
        checker.on_violation = &on_violation;
        let mut run = Run {
            checker,
            listener: &listener,
            progress,
            report: RunReport::default(),
        };
        let start = Instant::now();
        if let Some(mut searches) = merged.map(Vec::into_iter) {
            run.check_files(files, |_| {
                searches.next().filter(|_| !supervise::is_interrupted())
            })?;
        } else if jobs(&cases, config).min(cases.len()) > 1 {
            run.check_in_parallel(files, &cases, config)?;
        } else {
            run.check_files(files, |selected| {
                config
                    .stop_reason()
                    .is_none()
                    .then(|| search_alone(config, selected, progress, &on_violation))
            })?;
        }
        run.report.elapsed = config.timings.then(|| start.elapsed());
        Ok(run.report)
    }
}

/// A file that has selected cases, or that could not be loaded.
#[derive(Debug)]
pub struct SelectedFile<'a> {
    /// The path, as it was given.
    pub path: &'a str,
    /// The title of the scenario, which is empty if the file could not be loaded.
    pub title: &'a str,
    errors: &'a [Diagnostic],
    cases: Vec<SelectedCase<'a>>,
}

impl SelectedFile<'_> {
    /// Returns the selected cases.
    pub fn cases(&self) -> impl Iterator<Item = &ReportCase> {
        self.cases.iter().map(|selected| &selected.named)
    }

    /// Returns the files that the first case uses: those that the commands of its programs name by a
    /// relative path, and then those of its setup.
    pub fn inputs(&self) -> Vec<String> {
        let mut paths = Vec::new();
        let Some(SelectedCase { case, .. }) = self.cases.first() else {
            return paths;
        };
        for process in &case.processes {
            if let Body::External(external) = &process.body
                && let Launch::Command(line) = &external.launch
            {
                let words = line.argv.iter();
                paths.extend(words.filter(|word| Path::new(word).is_relative()).cloned());
            }
        }
        let sources = case.setup_scripts().flat_map(|setup| setup.sources());
        paths.extend(sources.map(|source| source.path.to_string()));
        paths.retain(|path| Path::new(path).is_file());
        paths
    }
}

fn select_files<'a>(files: &'a [LoadedScenario], config: &CheckOptions) -> Vec<SelectedFile<'a>> {
    let files = files.iter().map(|file| match file {
        Ok(scenario) => SelectedFile {
            path: &scenario.source.path,
            title: &scenario.title,
            errors: &[],
            cases: with_seeds(select_cases(scenario, config), config),
        },
        Err(broken) => SelectedFile {
            path: &broken.path,
            title: "",
            errors: &broken.errors,
            cases: Vec::new(),
        },
    });
    files
        .filter(|file| !file.cases.is_empty() || !file.errors.is_empty())
        .collect()
}

fn select_cases<'a>(scenario: &'a Scenario, config: &CheckOptions) -> Vec<SelectedCase<'a>> {
    let filter = &config.filter;
    scenario
        .cases
        .iter()
        // Pinned schedules run only on the simulator.
        .filter(|case| config.real.is_none() || !case.processes.is_empty())
        .filter(|case| filter.includes(&case.variant, case.version, case.isolation))
        .filter(|case| filter.isolations.is_empty() || uses_its_level(case))
        .filter(|case| config.may_replay(scenario, case))
        .map(|case| SelectedCase::new(scenario, case))
        .collect()
}

/// Returns false if every process overrides the isolation level of a case. Its verdict would then say
/// nothing about the level that `--isolation` has asked for.
fn uses_its_level(case: &Case) -> bool {
    let mut levels = case.processes.iter().map(|process| process.isolation);
    case.processes.is_empty() || levels.any(|level| level == case.isolation)
}

/// Duplicates each explorable case once per seed, if `--seed` is a range.
fn with_seeds<'a>(cases: Vec<SelectedCase<'a>>, config: &CheckOptions) -> Vec<SelectedCase<'a>> {
    let Some(seeds) = config.seeds else {
        return cases;
    };
    let mut all = Vec::new();
    for mut selected in cases {
        if selected.case.processes.is_empty() {
            all.push(selected);
            continue;
        }
        for nth in 0..seeds {
            selected.named.seed = Some(config.seed(selected.case).wrapping_add(nth.into()));
            all.push(selected.clone());
        }
    }
    all
}

/// Rejects the options that do not apply to the selected cases.
pub(super) fn validate(cases: &[&SelectedCase<'_>], config: &CheckOptions) -> Result<(), Failure> {
    let cases = || cases.iter().map(|selected| selected.case);
    let has_no_seed = |case: &Case| !case.processes.is_empty() && !case.has_programs();
    let message = if config.random().is_some() && cases().any(Case::has_programs) {
        "--random does not apply to external programs, whose check runs random orders by itself if \
         --budget does not cover all"
    } else if config.seeds.is_some() && config.random().is_none() && cases().any(has_no_seed) {
        "a range in --seed would repeat the same exhaustive search; add --random N, or give one seed"
    } else {
        return Ok(());
    };
    Err(Failure::Usage(message.to_owned()))
}

/// Returns the number of searches of `cases` that may run at the same time.
pub(super) fn jobs(cases: &[&SelectedCase<'_>], config: &CheckOptions) -> usize {
    let has_programs = cases.iter().any(|selected| selected.case.has_programs());
    match config.jobs {
        _ if config.real.is_some() || config.test.is_some() => 1,
        Some(jobs) => jobs.max(1),
        None if has_programs => 1,
        None => Threads::all_cores().count(),
    }
}

/// Returns the exploration options for a case.
pub(crate) fn mode(config: &CheckOptions, selected: &SelectedCase<'_>) -> ExploreOptions {
    let mut options = config.explore.clone();
    // Every report explains its counterexample from the trace.
    options.record_traces = true;
    options.keeps_row_runs |= config.html.is_requested();
    options.keeps_going = config.keeps_going(selected.case);
    options.may_cross_check |= config.real_server != super::RealServer::Never;
    if let Some(seed) = selected.named.seed {
        options.program_seed = seed;
        options.live_seed = Some(seed);
        if let SearchMode::Random(random) = &mut options.search {
            random.seed = seed;
        }
    }
    options
}

/// The outcome of a search on the simulator and its duration, or `None` if the case has no processes
/// or is explored on a real server.
pub(crate) type Search = Option<(Attempt, Duration)>;

/// Receives a violation of a case whose search has not ended yet.
pub(crate) type OnViolation<'a> = dyn Fn(&ReportCase, &Violation) + 'a;

/// Runs the search of one case, while no other case is being searched.
pub(crate) fn search_alone(
    config: &CheckOptions,
    selected: &SelectedCase<'_>,
    bar: &dyn Observer,
    on_violation: &OnViolation<'_>,
) -> Search {
    let _core = config.explore.threads.occupy();
    search(config, selected, bar, on_violation)
}

/// Explores one case on the simulator until it finishes or is interrupted.
fn search(
    config: &CheckOptions,
    selected: &SelectedCase<'_>,
    bar: &dyn Observer,
    on_violation: &OnViolation<'_>,
) -> Search {
    if selected.case.processes.is_empty() || config.needs_real(selected.case) {
        return None;
    }
    let start = limits::now();
    let context = SearchContext {
        selected,
        config,
        progress: bar,
    };
    let searched = search_with_control(selected.case, || {
        Simulator::new(context, &[])
            .reporting_to(on_violation)
            .search(&SearchOptions::of_check(config, selected.case))
    });
    let attempt = searched.unwrap_or_else(|failure| {
        let problem = Diagnostic::file(&*selected.named.file, failure.to_string());
        CaseOutcome::Internal(problem).into()
    });
    Some((attempt, limits::now() - start))
}

/// The receiver of the results of a suite, and the file that is being checked.
struct Listener<'e> {
    on_event: &'e mut dyn FnMut(SuiteEvent<'_>) -> Result<(), Failure>,
    file: Option<&'e SelectedFile<'e>>,
    /// The reports of its cases so far.
    cases: Vec<CaseReport>,
}

impl Listener<'_> {
    fn violation(&mut self, case: &ReportCase, violation: &Violation) {
        if let Some(file) = self.file {
            // If the output is closed, the event for the whole case reports that.
            let _ = (self.on_event)(SuiteEvent::Violation {
                file,
                earlier: &self.cases,
                case,
                violation,
            });
        }
    }

    fn finding(&mut self, report: &CaseReport) -> Result<(), Failure> {
        self.file.map_or(Ok(()), |file| {
            (self.on_event)(SuiteEvent::Finding {
                file,
                earlier: &self.cases,
                report,
            })
        })
    }
}

/// The state of a running suite.
struct Run<'a, 'e> {
    checker: Checker<'a>,
    listener: &'a RefCell<Listener<'e>>,
    progress: &'a dyn Observer,
    report: RunReport,
}

impl<'e> Run<'_, 'e> {
    /// Checks and reports the files in order. `next_search` is called once per case, and returns
    /// `None` for every case after an interrupt or the time limit.
    fn check_files(
        &mut self,
        files: &'e [SelectedFile<'e>],
        mut next_search: impl FnMut(&SelectedCase<'_>) -> Option<Search>,
    ) -> Result<(), Failure> {
        for file in files {
            let mut report = FileReport {
                path: file.path.to_owned(),
                errors: file.errors.to_vec(),
                ..FileReport::default()
            };
            if !report.errors.is_empty() {
                let failure = Failure::Files(report.errors.clone());
                self.checker.config.html.add_failure(&failure);
            }
            self.listener.borrow_mut().file = Some(file);
            for selected in &file.cases {
                let Some(case) = self
                    .checker
                    .complete_after_regression(selected, || next_search(selected))
                else {
                    break;
                };
                let listener = &mut *self.listener.borrow_mut();
                (listener.on_event)(SuiteEvent::Case {
                    file,
                    earlier: &listener.cases,
                    report: &case,
                })?;
                self.progress.advance();
                listener.cases.push(case);
            }
            let listener = &mut *self.listener.borrow_mut();
            report.cases = std::mem::take(&mut listener.cases);
            report.unchecked = file.cases.len() - report.cases.len();
            self.report.unchecked += report.unchecked;
            if !report.cases.is_empty() || !report.errors.is_empty() {
                (listener.on_event)(SuiteEvent::File(&report))?;
                self.report.files.push(report);
            }
        }
        Ok(())
    }

    /// Like [`check_files`](Self::check_files), with the searches running ahead on other threads.
    fn check_in_parallel(
        &mut self,
        files: &'e [SelectedFile<'e>],
        cases: &[&SelectedCase<'_>],
        config: &CheckOptions,
    ) -> Result<(), Failure> {
        let next = AtomicUsize::new(0);
        let progress = self.progress;
        let (sender, done) = mpsc::channel();
        thread::scope(|scope| {
            for _ in 0..jobs(cases, config).min(cases.len()) {
                let sender = sender.clone();
                let next = &next;
                let core = config.explore.threads.occupy();
                scope.spawn(move || {
                    let _core = core;
                    while config.stop_reason().is_none() {
                        let at = next.fetch_add(1, Ordering::Relaxed);
                        let Some(selected) = cases.get(at) else { break };
                        if sender
                            .send((at, search(config, selected, progress, &|_, _| {})))
                            .is_err()
                        {
                            break;
                        }
                    }
                });
            }
            drop(sender);
            let mut early = BTreeMap::new();
            let mut wanted = 0;
            // The closure owns the receiver, so that an error in reporting stops the threads.
            self.check_files(files, move |_| {
                while !early.contains_key(&wanted) {
                    let (at, search) = done.recv().ok()?;
                    early.insert(at, search);
                }
                wanted += 1;
                early.remove(&(wanted - 1))
            })
        })
    }
}
