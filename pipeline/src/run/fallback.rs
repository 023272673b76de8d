//! Turns to a temporary server when the simulator cannot check a case.
//!
//! A setup that the simulator rejects is run on the server, and the simulator starts again from a
//! dump of the result. The same is tried if it rejects a statement that names an object of the setup.
//! If it rejects the dump too, or any other SQL, the search moves to the server.

use std::time::{Duration, Instant};

use rowlock_model::Dialect;
use rowlock_model::fault::FaultKind;
use rowlock_model::scope::DelayLevel;
use rowlock_real::proxy::{Proxy, ProxyError};
use rowlock_reports::check::CaseReport;
use rowlock_reports::layout::truncate;
use rowlock_scenarios::scenario::{Body, Expectation};

use super::check::Checker;
use super::clock_use::may_compare_with_clock;
use super::real::{interruption, temporary_target};
use super::recheck::CaseState;
use super::slow_services::search_with_control;
use super::suite::SelectedCase;
use super::{
    Attempt, Case, CaseOutcome, CheckOptions, Failure, Rejected, ReplayHints, Setup, Source,
    schedule_file_name,
};
use crate::backend::{SearchOptions, ServerCase, with_injectable_faults};
use crate::output::file::{self, Access};
use crate::report::Diagnostic;
use crate::{Granularity, Note, PlanMode, Scope, Setting, Verdict};

/// The time limit of a search of SQL steps that has fallen back to a real server, unless the user has
/// set one. Such a search can have far too many orders to wait for, and the user has not chosen it
/// explicitly. A search of programs has a budget instead.
const SCRIPT_TIME_LIMIT: Duration = Duration::from_secs(300);

/// The maximum width of the simulator's error in a note.
const REASON_WIDTH_MAX: usize = 320;

/// Returns whether a real server can take over a case whose SQL the simulator has rejected.
pub(super) fn may_help(case: &Case) -> bool {
    // The proxy runs no SQL steps on SQLite.
    case.expect != Expectation::Unsupported && case.database != Dialect::Sqlite
}

impl Checker<'_> {
    /// Runs the setup on a temporary server, and searches on the simulator from a dump of the result.
    /// Adopts that search unless the dump itself is rejected.
    pub(super) fn try_imported_setup(&mut self, state: &mut CaseState<'_>) {
        let progress = self.progress;
        let time_limit = Duration::from_millis(self.config.remaining_limits().time_ms);
        let Some(proxy) = self.proxy_for(state) else {
            return;
        };
        progress.announce("running the setup on a real server");
        let server = proxy.version();
        let reason = state.objection.clone().unwrap_or_default();
        match proxy.import_setup(&state.case, &interruption(time_limit)) {
            Ok(case) => {
                let earlier_steps = state.steps;
                let mut second = self.search_variant(state, &case, true);
                if second.rejected != Rejected::Nothing {
                    // A search that only repeats the first must not use up the steps of the server.
                    state.steps = earlier_steps.max(second.steps);
                }
                match second.rejected {
                    Rejected::Nothing => {
                        state.case = case;
                        state.is_imported = true;
                        self.note_import(&state.selected(), &server, &reason, &mut second.outcome);
                        return state.adopt(second);
                    }
                    Rejected::Setup => {}
                    // The server that takes over needs the original setup, so the case stays.
                    Rejected::Statement | Rejected::UseOfSetup => state.adopt(second),
                }
            }
            Err(ProxyError::Unsupported(cause)) => {
                state.objection = Some(format!(
                    "{reason}; the database that the setup creates on a real server cannot be \
                     imported into the simulator, because {cause}"
                ));
            }
            Err(ProxyError::Invalid(cause) | ProxyError::Departed(cause)) => {
                state.obstacle = Some(Failure::Usage(cause));
            }
            Err(ProxyError::Server(cause)) => state.obstacle = Some(Failure::Environment(cause)),
        }
        // A search on the server adds the first job to the setup, so it cannot start from this database.
        if state.obstacle.is_none()
            && state.case.live.enqueue.is_none()
            && let Some(proxy) = self.proxy_for(state)
        {
            proxy.keep_setup();
        }
    }

    /// Moves the search of a case to a temporary server. Returns whether that has completed
    /// `report`. Otherwise `state` has the obstacle.
    pub(super) fn try_server(
        &mut self,
        state: &mut CaseState<'_>,
        report: &mut CaseReport,
    ) -> bool {
        if self.proxy_for(state).is_none() {
            return false;
        }
        let reason = state.objection.as_deref().unwrap_or_default();
        let simulated = state.exploration().map(|found| &found.scope);
        // The episodes on the server need the producer, which a search on the simulator has replaced.
        let selected = SelectedCase {
            case: state.with_producer.as_ref().unwrap_or(&state.case),
            ..state.selected()
        };
        let result = self.continue_on_server(&selected, reason, simulated, state.steps, report);
        state.obstacle = result.err();
        state.obstacle.is_none()
    }

    /// Searches a case on a temporary server instead of the simulator, and completes `report`.
    /// `reason` says why the simulator's result cannot be used. `simulated` is the scope of the
    /// search on the simulator, if that search finished. `used_steps` counts against the budget,
    /// unless the check has episodes.
    ///
    /// Features that a real server cannot explore, such as clock advances, are removed from the
    /// case. If there are any, a search that finds nothing is `incomplete`.
    ///
    /// # Errors
    /// Fails without changing `report` if the server is missing or cannot run the case either.
    fn continue_on_server(
        &mut self,
        selected: &SelectedCase<'_>,
        reason: &str,
        simulated: Option<&Scope>,
        used_steps: u64,
        report: &mut CaseReport,
    ) -> Result<(), Failure> {
        let server = self.temporary_proxy(selected.case)?.version();
        let mut case = self.context(selected).checked_case();
        let target = temporary_target(&case)?;
        let level = simulated.and_then(|scope| scope.delays);
        if case.has_programs()
            && case.live.enqueue.is_none()
            && !needs_delays(case.bounds.delays, level)
        {
            case.bounds.allow(FaultKind::Delay, Some(0));
        }
        // By default, a case gets a clock advance if its code compares a time with the clock. If
        // the simulator finished its search, it has already decided that. Otherwise, the text of
        // the SQL decides.
        if case.has_default_clock && simulated.is_none() && may_compare_with_clock(&case) {
            case.bounds.clock = 1;
        }
        let lead = "on a real server, Rowlock cannot make a lease expire or a timeout fire; if your \
                    code has neither, set ";
        let advice = (case.has_default_clock && case.bounds.clock > 0)
            .then(|| Note::hint(lead).setting(Setting::ClockBound, " to 0"));
        let searched = ServerCase {
            left_out: leave_out(&mut case, self.config),
            note: Some(format!("continued on {server}: {reason}")),
            used_steps,
            ..ServerCase::new(case)
        };
        Proxy::check_supported(&with_injectable_faults(&searched.case))
            .map_err(Failure::Environment)?;
        let mut options = SearchOptions::of_check(self.config, selected.case);
        if searched
            .case
            .processes
            .iter()
            .any(|process| matches!(process.body, Body::External(_)))
        {
            self.progress.notify(&format!(
                "continuing on {server}, where the programs are restarted for every order of \
                 statements: {reason}"
            ));
        } else if options.time_limit.is_zero() {
            options.time_limit = SCRIPT_TIME_LIMIT;
        }
        self.with_server(selected, &target, searched, |checker, backend| {
            let start = Instant::now();
            let Attempt {
                mut outcome,
                conditions,
                ..
            } = search_with_control(selected.case, || backend.search(&options))?;
            if let CaseOutcome::Done(exploration, notes) = &mut outcome
                && matches!(exploration.verdict, Verdict::Incomplete(_))
            {
                notes.extend(advice);
            }
            if let CaseOutcome::Invalid(problem) | CaseOutcome::Unsupported(problem) = outcome {
                return Err(Failure::Usage(problem.title));
            }
            let elapsed = start.elapsed();
            checker.add_outcome(selected, outcome, None, elapsed, report);
            checker.save_order(selected, conditions, report);
            checker.follow_up(backend, selected, &options, elapsed, report);
            Ok(())
        })
    }

    /// Records in an outcome that `server` has run the setup, and saves the dump for the user.
    fn note_import(
        &self,
        imported: &SelectedCase<'_>,
        server: &str,
        reason: &str,
        outcome: &mut CaseOutcome,
    ) {
        let CaseOutcome::Done(exploration, notes) = outcome else {
            return;
        };
        exploration.scope.server += &format!(", with the setup imported from {server}");
        let mut added = vec![format!(
            "the setup ran on {server}, since the simulator has rejected it: {reason}"
        )];
        let save = |dump: &Source| {
            let path = file::default_directory().ok()?;
            let path = path.join(schedule_file_name(&imported.named));
            let path = path.with_extension("sql");
            // The rows may contain secrets.
            file::replace(&path, dump.text.as_bytes(), Access::Owner).ok()?;
            Some(format!(
                "to check without a server, copy {} into your project and make it the setup",
                path.display()
            ))
        };
        if self.config.replay_hints != ReplayHints::Never {
            let dumps = imported.case.setup.iter().flat_map(Setup::sources);
            added.extend(dumps.filter_map(save));
        }
        if self.config.write_schedules.is_some() && !imported.case.has_programs() {
            added.push(
                "no schedule file is written, because the setup had to run on a real server"
                    .to_owned(),
            );
        }
        notes.splice(0..0, added.into_iter().map(Note::hint));
        exploration.notes.clone_from(notes);
    }
}

/// Returns in one line what the simulator has rejected, or `None` if a server would not help.
pub(super) fn describe(attempt: &Attempt) -> Option<String> {
    let (diagnostic, lead, lines) = match &attempt.outcome {
        _ if attempt.rejected == Rejected::Nothing => return None,
        CaseOutcome::Done(..) => return None,
        // The title of this error can end with a list. Its second line is the first item, which is
        // included.
        CaseOutcome::Unsupported(diagnostic) => (diagnostic, "", 2),
        // If a program has failed, the second line has the error of its SQL.
        CaseOutcome::Invalid(diagnostic) => (diagnostic, "on the simulator, ", 2),
        CaseOutcome::Internal(diagnostic) => (diagnostic, "a bug stopped the simulator: ", 1),
    };
    // A password could not be recognized once it is truncated.
    let title = crate::sanitize::mask(&diagnostic.title);
    let text = Vec::from_iter(title.lines().take(lines)).join("\n");
    let text = text.replace(":\n", ": ").replace('\n', "; ");
    let line = truncate(
        &Vec::from_iter(text.split_whitespace()).join(" "),
        REASON_WIDTH_MAX,
    );
    Some(format!("{lead}{line}"))
}

/// Adds to the simulator's error the reason, `obstacle`, why a real server could not check the case
/// either. `is_unsupported` is whether the simulator reported the SQL as unsupported, rather than
/// as invalid.
pub(super) fn add_help(diagnostic: &mut Diagnostic, is_unsupported: bool, obstacle: &Failure) {
    let help = match obstacle {
        // SQL that the simulator considers invalid usually is invalid, so the user is not told to
        // install a server.
        Failure::Environment(_) if !is_unsupported => return,
        Failure::Environment(cause) => {
            format!("Rowlock would check this on a real server instead, but {cause}")
        }
        // Both errors would end with the output of a program. Show only the real server's error,
        // which is the more reliable one.
        cause if !is_unsupported && diagnostic.span.is_none() => {
            diagnostic.title = cause.to_string();
            return;
        }
        cause => format!("a real server cannot run it either: {cause}"),
    };
    // The existing help for unsupported SQL suggests a real server, which has just failed, so it is
    // replaced.
    diagnostic.help = Some(match diagnostic.help.take().filter(|_| !is_unsupported) {
        Some(earlier) => format!("{earlier}\n{help}"),
        None => help,
    });
}

/// Returns whether a search of programs must explore delays, such as a pause during which a lease
/// expires, before it may report `holds`. `bound` is the user's limit on delays, or `None` for the
/// default of one.
///
/// Delays are not needed if the user has set the limit to 0, or if the simulator finished its
/// search at a `level` which shows that no delay can affect the programs.
fn needs_delays(bound: Option<u32>, level: Option<DelayLevel>) -> bool {
    let is_unnoticed = level.is_some_and(|level| level.count == 0 && level.is_exhaustive);
    bound != Some(0) && !is_unnoticed
}

/// Removes from a case what a server cannot explore, and returns the name of each part.
fn leave_out(case: &mut Case, config: &CheckOptions) -> Vec<String> {
    let mut names = Vec::new();
    case.guarantees.retain(|guarantee| {
        let name = format!("the check `{guarantee}`");
        let is_kept = Proxy::can_check(*guarantee);
        names.extend((!is_kept && !names.contains(&name)).then_some(name));
        is_kept
    });
    // The faults that programs do not get are listed in their table of faults instead.
    let is_script = !case.has_programs();
    let bounds = &mut case.bounds;
    let options = &config.explore;
    let requested = [
        ("clock advances", std::mem::take(&mut bounds.clock) > 0),
        (
            "terminated sessions",
            is_script && std::mem::take(&mut bounds.kills) > 0,
        ),
        ("cancellations", std::mem::take(&mut bounds.cancels) > 0),
        (
            "alternative query plans",
            options.plans.or(case.plans) == Some(PlanMode::All),
        ),
        (
            "interruptions inside statements",
            // The violation that the file expects may need a switch in the middle of a statement.
            options.granularity == Some(Granularity::Row)
                || matches!(case.expect, Expectation::Violated(_)),
        ),
    ];
    let requested = requested.iter().filter(|(_, is_requested)| *is_requested);
    names.extend(requested.map(|(name, _)| (*name).to_owned()));
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_are_needed_unless_they_are_excluded_or_known_not_to_matter() {
        let level = |count, is_exhaustive| {
            Some(DelayLevel {
                count,
                is_exhaustive,
                omits_pauses: false,
            })
        };
        assert!(needs_delays(None, None));
        assert!(needs_delays(Some(2), None));
        assert!(needs_delays(None, level(1, true)));
        assert!(needs_delays(None, level(0, false)));
        assert!(!needs_delays(None, level(0, true)));
        assert!(!needs_delays(Some(0), None));
    }

    #[test]
    fn the_description_of_a_failed_program_has_its_sql_error() {
        let title = "`worker` fails\nlikely cause: no such column\nits output:\n  Traceback";
        let outcome = CaseOutcome::Invalid(Diagnostic::file("a.toml", title));
        assert_eq!(
            describe(&Rejected::Statement.with(outcome)).unwrap(),
            "on the simulator, `worker` fails; likely cause: no such column"
        );
    }
}
