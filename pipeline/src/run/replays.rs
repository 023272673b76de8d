//! Saves the order of a violation of programs, and decides when a check replays such an order: if
//! `ROWLOCK_REPLAY` names its file, or if it is the *regression file* of a test.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{env, fs, io};

use rowlock_model::{Guarantee, redact};
use rowlock_program::shell_word;
use rowlock_real::confirm::has_disruption;
use rowlock_reports::check::CaseReport;
use rowlock_reports::saved_order::{Obstacle, OrderResult, TriedOrder};
use rowlock_reports::status::Status;
use rowlock_scenarios::scenario::{Process, SetupStep};
use rowlock_scenarios::schedule::LOCAL_QUERIES;
use xxhash_rust::xxh3::xxh3_64;

use super::check::{Checker, add_failure};
use super::suite::{self, Search, SelectedCase};
use super::test_place::OrphanedOrder;
use super::{
    Case, CheckOptions, Failure, Origin, Scenario, ScheduleFile, TryFixes, confirm_episode,
    schedule_file, schedule_file_name,
};
use crate::output::file::{self, Access};
use crate::replay::local_queries;
use crate::saved_order::{self, Conditions, NEEDS_PROGRAMS, SavedOrder, condition, outline};
use crate::{Exploration, Verdict, Violation};

const REPLAY_VARIABLE: &str = "ROWLOCK_REPLAY";

/// The variable that names the directory of the regression files, or is `off`.
const REGRESSIONS_VARIABLE: &str = "ROWLOCK_REGRESSIONS";

/// The number of characters from the end of a test's name that the names of its files have.
const NAME_LENGTH_MAX: usize = 80;

/// One check that a test makes.
#[derive(Clone, Debug)]
pub struct TestCheck {
    /// The name of the check, which can be a part of a file name.
    stem: String,
    regression_file: Option<PathBuf>,
    /// The file that is tried while `regression_file` does not exist. It was saved from the same place
    /// under another name, so it is from this check before a change, or from one that has since moved.
    adopted_file: Option<PathBuf>,
    /// The files of renamed or deleted tests in the same source file, if this check has no file.
    orphans: Vec<OrphanedOrder>,
    place: Option<super::TestPlace>,
    /// Whether a failure may write the regression file. Otherwise that file is only tried.
    pub may_save: bool,
}

impl TestCheck {
    /// Describes the check whose `name` is unique in its `project`. If the test `expects_pass`, the
    /// check has a regression file, unless `ROWLOCK_REGRESSIONS` is `off`.
    pub fn new(name: &str, project: &Path, expects_pass: bool) -> TestCheck {
        let masked = redact::mask(name);
        let words = masked.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let readable = Vec::from_iter(words.filter(|word| !word.is_empty())).join("-");
        let start = readable.len().saturating_sub(NAME_LENGTH_MAX);
        let stem = format!("{}-{}", &readable[start..], checksum(name));
        let directory = env::var_os(REGRESSIONS_VARIABLE).filter(|value| !value.is_empty());
        let directory = directory.unwrap_or_else(|| "rowlock-regressions".into());
        TestCheck {
            regression_file: (expects_pass && directory != "off")
                .then(|| project.join(directory).join(format!("{stem}.schedule"))),
            stem,
            adopted_file: None,
            orphans: Vec::new(),
            place: None,
            may_save: true,
        }
    }

    /// Sets the place of the check. If no regression file has the name of the check, it adopts a
    /// file that was saved from that place under another name.
    pub fn set_place(&mut self, place: super::TestPlace) {
        let missing = self.regression_file.as_ref().filter(|path| !path.exists());
        if let Some(directory) = missing.and_then(|path| path.parent()) {
            self.adopted_file = place.find_order(directory);
            if self.adopted_file.is_none() {
                self.orphans = place.find_orphans(directory);
            }
        }
        self.place = Some(place);
    }

    /// Returns the path of the regression file, if the check can have one.
    pub fn regression_file(&self) -> Option<&Path> {
        self.regression_file.as_deref()
    }

    /// Iterates over the regression files that this check may have had before its test was renamed. Each comes
    /// with the name in it that the source file no longer has.
    pub fn orphans(&self) -> impl Iterator<Item = (&Path, &str)> {
        self.orphans.iter().map(|it| (&*it.path, &*it.missing_name))
    }

    /// Returns whether the check tries a regression file that has another name than its own.
    pub fn has_adopted(&self) -> bool {
        self.adopted_file.is_some()
    }

    /// Moves the adopted file, if there is one, to the name of this check, which has failed in the
    /// order `saved`. Returns the new path if it has done so.
    fn take_over(&self, saved: &SavedOrder) -> Option<String> {
        let adopted = self.adopted_file.as_ref()?;
        let own = self.save_as_own(saved)?;
        // A file that remains does no harm, since a check prefers the one with its own name.
        let _ = fs::remove_file(adopted);
        Some(own.display().to_string())
    }

    /// Updates the headers of the regression file `saved`, if the user has given it the name of this check.
    fn accept_renamed(&self, saved: &SavedOrder) {
        let owner = saved_order::text_of(&saved.file.conditions, "test");
        if self.adopted_file.is_none() && owner.is_some_and(|name| name != self.stem) {
            self.save_as_own(saved);
        }
    }

    /// Writes the order `saved` to the regression file of this check, with the headers that name the check as
    /// its owner. Returns the path if it has done so.
    fn save_as_own(&self, saved: &SavedOrder) -> Option<&Path> {
        let own = self.regression_file.as_deref()?;
        // With the variable, `saved` can be another order, and the user may run that command again.
        if !self.may_save || replay_path().is_some() {
            return None;
        }
        let mut order = saved.file.clone();
        order.title = self.stem.as_str().into();
        let headers = &mut order.conditions;
        headers.retain(|(name, _)| name != "test" && !super::TestPlace::has_header(name));
        headers.extend(self.conditions());
        file::replace(own, order.to_string().as_bytes(), Access::Default).ok()?;
        Some(own)
    }

    /// Returns the name of the check as a part of a file name.
    pub fn stem(&self) -> &str {
        &self.stem
    }

    /// Returns the headers that name this check as the owner of a saved order.
    fn conditions(&self) -> Conditions {
        let mut all = vec![condition("test", &self.stem)];
        all.extend(self.place.iter().flat_map(super::TestPlace::conditions));
        all
    }

    /// Returns whether this check has saved the order with these headers.
    fn owns(&self, conditions: &Conditions) -> bool {
        saved_order::text_of(conditions, "test") == Some(&self.stem)
            || self.place.as_ref().is_some_and(|it| it.owns(conditions))
    }
}

fn replay_path() -> Option<OsString> {
    env::var_os(REPLAY_VARIABLE).filter(|path| !path.is_empty())
}

/// Returns six characters that distinguish `text` in a file name.
fn checksum(text: &str) -> String {
    format!("{:06x}", xxh3_64(text.as_bytes()) >> 40)
}

impl CheckOptions {
    /// Makes this check a replay if `ROWLOCK_REPLAY` names a saved order. A relative path starts at
    /// `project`. A [test](Self::test) ignores the orders of other tests.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or is not a schedule of programs.
    pub fn read_replay_variable(&mut self, project: &Path) -> Result<(), Failure> {
        let Some(path) = replay_path() else {
            return Ok(());
        };
        let path = project.join(path);
        let file = saved_order::read_file(&path)?;
        if self
            .test
            .as_ref()
            .is_none_or(|test| test.owns(&file.conditions))
        {
            self.replay(Arc::new(SavedOrder::new(&path, file)?));
        }
        Ok(())
    }

    fn replay(&mut self, saved: Arc<SavedOrder>) {
        self.seeds = None;
        self.explore.program_seed = saved.seed;
        self.explore.saved_order = Some(saved);
        // Each candidate fix would need a search.
        if self.fixes != TryFixes::Never {
            self.fixes = TryFixes::AdviceOnly;
        }
    }

    /// Returns false if this check is a replay whose order belongs to another case.
    pub(super) fn may_replay(&self, scenario: &Scenario, case: &Case) -> bool {
        let is_same = |saved: &str, current: &str| redact::mask(saved) == redact::mask(current);
        self.explore.saved_order.as_ref().is_none_or(|saved| {
            let file = &saved.file;
            // The title of `rowlock run` is its command line, which a fix may change. A fix may also
            // change the isolation level of the only case.
            let is_scenario = self.origin != Origin::Files || is_same(&file.title, &scenario.title);
            let is_case = is_same(&file.variant, &case.variant)
                && file.database == case.database
                && file.isolation == case.isolation;
            case.has_programs() && is_scenario && (is_case || scenario.cases.len() == 1)
        })
    }

    fn regression_file(&self) -> Option<&Path> {
        self.test.as_ref()?.regression_file.as_deref()
    }

    /// Returns the regression file that the check tries first, if one exists.
    fn existing_regression(&self) -> Option<&Path> {
        let own = self.regression_file().filter(|path| path.exists());
        own.or(self.test.as_ref()?.adopted_file.as_deref())
    }
}

/// Returns whether a case fails because of its violation, which the baseline does not accept.
fn fails_with_violation(report: &CaseReport) -> bool {
    report.violation().is_some() && matches!(report.status(), Status::Fail | Status::Review)
}

/// Returns the result of the replay of `saved` that has this `report`, with a clause that describes it.
fn replay_result(saved: &SavedOrder, report: &CaseReport) -> (OrderResult, String) {
    let verdict = report.exploration().map(|found| &found.verdict);
    let has_violation =
        report.violation().is_some() || report.result().is_some_and(|it| !it.accepted.is_empty());
    // A later stage may have withdrawn the violation of the run.
    let kept = saved.take_result().filter(|(result, _)| {
        verdict.is_some() && (*result == OrderResult::Reproduced) == has_violation
    });
    kept.unwrap_or_else(|| {
        let reason = match verdict {
            Some(Verdict::Incomplete(reason)) => reason.to_string(),
            Some(other) => format!("the replay has the result `{other}`"),
            None => "the replay could not be run".to_owned(),
        };
        if has_violation {
            (OrderResult::Reproduced, reason)
        } else {
            (OrderResult::Inapplicable(Obstacle::Inconclusive), reason)
        }
    })
}

/// Reads the regression file at `path`. The error is a clause without that path.
fn read_regression(path: &Path) -> Result<SavedOrder, String> {
    let file = saved_order::read_file(path).map_err(|failure| match failure {
        Failure::Files(problems) if !problems.is_empty() => problems[0].title.clone(),
        other => other.to_string(),
    });
    let saved = file.and_then(|file| SavedOrder::from_file(path, file));
    saved.map_err(|problem| format!("the file cannot be used: {problem}"))
}

impl Checker<'_> {
    /// Like [`complete`](Self::complete), but first replays the regression file of the test, and calls
    /// `search` only if that order does not fail. Returns `None` if `search` does.
    pub(super) fn complete_after_regression(
        &mut self,
        selected: &SelectedCase<'_>,
        search: impl FnOnce() -> Option<Search>,
    ) -> Option<CaseReport> {
        if replay_path().is_some()
            && self.config.test.is_some()
            && self.config.explore.saved_order.is_none()
        {
            self.progress.notify(&format!(
                "{REPLAY_VARIABLE} names the order of another check, so this one searches as usual"
            ));
        }
        let path = self.config.existing_regression();
        let Some(path) =
            path.filter(|path| path.exists() && self.config.explore.saved_order.is_none())
        else {
            let mut report = self.complete(selected, search()?);
            if let Some(saved) = &self.config.explore.saved_order {
                let (result, reason) = replay_result(saved, &report);
                if let Some(case) = &mut report.result {
                    case.replay = Some(TriedOrder {
                        file: saved.path.clone(),
                        is_regression: false,
                        result,
                        reason,
                        is_renewed: false,
                    });
                }
            }
            return Some(report);
        };
        // A search could overwrite the file, or pass although its order still fails.
        if let Err(failure) = saved_order::reject_later(path) {
            let mut report = CaseReport::new(selected.named.clone());
            add_failure(&mut report, failure);
            self.config.html.finish_case(&report);
            return Some(report);
        }
        let (failed, (result, reason)) = self.replay_regression(selected, path);
        // An adopted file that has failed again now has the name of this check.
        let path = self.config.existing_regression().unwrap_or(path);
        let content = fs::read(path).ok();
        let (mut report, text) = match failed {
            Some(report) => (
                report,
                "its order still fails; delete the file to search instead".to_owned(),
            ),
            None => {
                self.progress.notify(&format!(
                    "searching as usual after {}: {reason}",
                    path.display()
                ));
                (
                    self.complete(selected, search()?),
                    format!("{reason}; the usual search followed"),
                )
            }
        };
        if let Some(case) = &mut report.result {
            let file = path.display().to_string();
            let note = format!("the regression file {file} was tried first: {text}");
            case.notes.push(note.into());
            case.replay = Some(TriedOrder {
                file,
                is_regression: true,
                result,
                reason,
                is_renewed: fs::read(path).ok() != content,
            });
        }
        Some(report)
    }

    /// Replays the order at `path`. Returns its report if that fails the test, and its [result](replay_result).
    fn replay_regression(
        &mut self,
        selected: &SelectedCase<'_>,
        path: &Path,
    ) -> (Option<CaseReport>, (OrderResult, String)) {
        let saved = match read_regression(path) {
            Ok(saved) => Arc::new(saved),
            Err(reason) => {
                return (
                    None,
                    (OrderResult::Inapplicable(Obstacle::Unreadable), reason),
                );
            }
        };
        if let Some(test) = &self.config.test {
            test.accept_renamed(&saved);
        }
        let mut config = self.config.clone();
        config.replay(Arc::clone(&saved));
        let search = suite::search_alone(&config, selected, self.progress, &|_, _| {});
        let mut checker = Checker::new(&config, self.progress, 1);
        checker.servers = std::mem::take(&mut self.servers);
        let report = checker.complete(selected, search);
        self.servers = checker.servers;
        let result = replay_result(&saved, &report);
        if fails_with_violation(&report) {
            return (Some(report), result);
        }
        self.config.html.discard_case();
        (None, result)
    }

    /// Saves the order of the violation in `report`, if it is one of programs and the options call for
    /// a file. `conditions` are those of the stage that has found the violation.
    pub(super) fn save_order(
        &self,
        selected: &SelectedCase<'_>,
        conditions: Conditions,
        report: &mut CaseReport,
    ) {
        let config = self.config;
        let is_wanted = config.write_schedules.is_some()
            || config.test.is_some()
            || self.wants_replay_hint(report);
        let Some((found, violation)) = report.exploration().zip(report.violation()) else {
            return;
        };
        // One order cannot show that a process never makes progress.
        let needs_search = matches!(
            violation.property.guarantee(),
            Some(Guarantee::CanFinish | Guarantee::NoStarvation)
        );
        if !is_wanted || !selected.case.has_programs() {
            return;
        }
        let mut notes = Vec::new();
        let path = match &config.explore.saved_order {
            Some(saved) => {
                let test = config
                    .test
                    .as_ref()
                    .filter(|_| fails_with_violation(report));
                let moved = test.and_then(|test| test.take_over(saved));
                Ok(moved.unwrap_or_else(|| saved.path.clone()))
            }
            None if needs_search
                || conditions.is_empty()
                || !selected.case.processes.iter().any(Process::is_program) =>
            {
                if let Some(result) = report
                    .result
                    .as_mut()
                    .filter(|_| config.write_schedules.is_some())
                {
                    result.notes.push("no schedule file is written, because one order of programs cannot repeat this violation".to_owned().into());
                }
                return;
            }
            None => {
                let file = self.order_file(selected, (found, violation), conditions);
                let regression = config
                    .regression_file()
                    .filter(|_| config.test.as_ref().is_some_and(|test| test.may_save))
                    .filter(|_| fails_with_violation(report));
                notes.extend(regression.map(|path| write_regression(path, &file)));
                self.write_order(selected, file)
            }
        };
        let path = path.map_err(|error| format!("the order could not be saved: {error}"));
        match &path {
            Err(message) if config.write_schedules.is_some() => {
                add_failure(report, Failure::Io(message.clone()))
            }
            Err(message) => notes.push(message.clone()),
            Ok(_) => {}
        }
        if let Some(result) = &mut report.result {
            result.schedule_file = path.ok();
            result.notes.extend(notes.into_iter().map(Into::into));
        }
    }

    fn order_file(
        &self,
        selected: &SelectedCase<'_>,
        (found, violation): (&Exploration, &Violation),
        conditions: Conditions,
    ) -> ScheduleFile {
        let case = selected.case;
        let with_workers = case.with_workers_of(&violation.schedule);
        let mut file = schedule_file(selected.scenario, &with_workers, violation);
        // The title of a check in Node.js is its command line, which a regression file must not have.
        if let Some(test) = &self.config.test {
            file.title = test.stem.as_str().into();
        }
        file.setup = setup_script(selected, found).map(Into::into);
        let obstacle = if case.has_programs_on_sqlite() {
            Some(
                "programs on SQLite are scheduled at their file locks, not at their statements"
                    .to_owned(),
            )
        } else if has_disruption(&violation.schedule.events) {
            Some("the run has an outage or a shutdown".to_owned())
        } else if file.setup.is_none() {
            Some("a program or a real server has created the tables".to_owned())
        } else {
            found
                .scope
                .live
                .and_then(|_| confirm_episode::obstacle(case, violation))
        };
        let all = &mut file.conditions;
        all.push(condition("version", saved_order::VERSION));
        all.extend(self.config.test.iter().flat_map(TestCheck::conditions));
        all.extend(saved_order::conditions_of(case));
        all.push(condition(
            "seed",
            selected
                .named
                .seed
                .unwrap_or(self.config.explore.program_seed),
        ));
        all.extend(conditions);
        all.extend(local_queries(violation).map(|events| condition(LOCAL_QUERIES, events)));
        all.extend(obstacle.map(|reason| condition(NEEDS_PROGRAMS, reason)));
        file
    }

    /// Writes `order`, or only its outline if it contains a secret, and returns the path of the file.
    fn write_order(
        &self,
        selected: &SelectedCase<'_>,
        mut order: ScheduleFile,
    ) -> io::Result<String> {
        let secrets = redact::known();
        let outline = outline::of(&order, &secrets);
        let name = match &self.config.test {
            Some(test) => format!("{}.schedule", test.stem),
            None => schedule_file_name(&selected.named),
        };
        let path = match &self.config.write_schedules {
            Some(directory) => directory.join(name),
            // Unrelated checks share this directory, and often their name, such as `schema.sql`.
            None => {
                let extension = format!("{}.schedule", checksum(&outline.to_string()));
                file::default_directory()?
                    .join(name)
                    .with_extension(extension)
            }
        };
        if outline::has_secret(&order, &secrets) {
            order = outline;
        }
        file::replace(&path, order.to_string().as_bytes(), Access::Default)?;
        Ok(path.display().to_string())
    }

    /// Returns the command that runs the programs only in the order that is saved at `path`.
    pub(super) fn replaying_command(&self, selected: &SelectedCase<'_>, path: &str) -> String {
        let mut arguments = self.config.arguments.clone();
        // `rowlock merge` does not have the command line of its shards.
        if arguments.is_empty() {
            arguments
                .extend(["check", "--allow-programs", &selected.named.file].map(str::to_owned));
            let guarantees = Vec::from_iter(
                self.config
                    .explore
                    .guarantees
                    .iter()
                    .map(ToString::to_string),
            );
            arguments.extend(
                (!guarantees.is_empty()).then(|| format!("--guarantee={}", guarantees.join(","))),
            );
        }
        let words = arguments
            .iter()
            .map(|word| format!(" {}", shell_word(&redact::mask(word))));
        format!(
            "{REPLAY_VARIABLE}={} rowlock{}",
            shell_word(path),
            String::from_iter(words)
        )
    }
}

/// Returns the SQL that has created the initial state of the run in `found`, or `None` if the setup
/// needs a program or a real server.
fn setup_script(selected: &SelectedCase<'_>, found: &Exploration) -> Option<String> {
    let case = match found.scope.live {
        Some(_) => selected.case.clone(),
        None => selected.case.with_first_job(&selected.scenario.source),
    };
    let is_sql = case
        .setup_steps
        .iter()
        .all(|step| matches!(step, SetupStep::Script(_)));
    let scripts = Vec::from_iter(case.setup_scripts().map(|script| &*script.text));
    (is_sql && !selected.is_imported).then(|| scripts.join("\n;\n"))
}

/// Writes the outline of `order`, since regression files are meant to be committed. Returns a note
/// for the report.
fn write_regression(path: &Path, order: &ScheduleFile) -> String {
    let text = outline::of(order, &redact::known()).to_string();
    let shown = path.display();
    let loss = if path.exists() {
        "; it replaces the order of an earlier failure"
    } else {
        ""
    };
    match file::replace(path, text.as_bytes(), Access::Default) {
        Ok(()) => {
            format!("this order is saved in {shown}, which later runs of the test try first{loss}")
        }
        Err(error) => format!("the regression file {shown} could not be written: {error}"),
    }
}
