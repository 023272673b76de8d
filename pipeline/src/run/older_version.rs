//! Checks a case on MySQL 8.4 if it names no version, and MySQL 9.7 rejects its SQL.
//!
//! MySQL 9.7 lacks `MD5()` and reserves more words, so it cannot run some applications that were written
//! for version 8. The newer versions of the other databases accept the SQL of the older ones.

use std::time::Duration;

use rowlock_model::{MySqlVersion, ServerVersion};
use rowlock_reports::check::CaseReport;
use rowlock_scenarios::versions::is_named_by_variable;

use super::check::Checker;
use super::suite::{self, SelectedCase};
use super::{Attempt, Case, CaseOutcome, Failure, Rejected};
use crate::report::Diagnostic;
use crate::{Note, supervise};

const NEWEST: ServerVersion = ServerVersion::MySql(MySqlVersion::V9_7);
const PREVIOUS: ServerVersion = ServerVersion::MySql(MySqlVersion::V8_4);

impl Checker<'_> {
    /// Like [`add_attempt`](Self::add_attempt), but if MySQL 9.7 rejected the SQL of a case that
    /// names no version, first searches the case again on MySQL 8.4. That result is used unless it
    /// is the same error.
    pub(super) fn add_attempt_or_older(
        &mut self,
        selected: &SelectedCase<'_>,
        (mut attempt, elapsed): (Attempt, Duration),
        report: &mut CaseReport,
    ) -> Result<(), Failure> {
        let case = selected.case;
        if let CaseOutcome::Invalid(rejection) = &mut attempt.outcome
            && case.version == NEWEST
            && attempt.rejected != Rejected::Nothing
            && self.may_search_again(case)
        {
            if case.names_version || is_named_by_variable(case.database) {
                let help = format!(
                    "the simulated server is {NEWEST}; if the SQL was written for {PREVIOUS}, \
                     select that version instead"
                );
                add_help(rejection, &help);
                return self.add_attempt(selected, (attempt, elapsed), report);
            }
            let case = Case {
                version: PREVIOUS,
                names_version: true,
                ..case.clone()
            };
            let older = SelectedCase {
                case: &case,
                ..selected.clone()
            };
            let search = suite::search_alone(self.config, &older, self.progress);
            let (mut second, duration) = search.expect("the case has been searched before");
            if !matches!(&second.outcome, CaseOutcome::Invalid(own) if own.title == rejection.title)
            {
                explain(&mut second.outcome, rejection);
                return self.add_attempt(&older, (second, elapsed + duration), report);
            }
        }
        self.add_attempt(selected, (attempt, elapsed), report)
    }

    /// Returns whether this process may run another search of a case.
    pub(super) fn may_search_again(&self, case: &Case) -> bool {
        // `rowlock merge` reports the results of programs that ran in shards, and may not be
        // allowed to run those programs itself.
        (self.config.explore.allow_programs || !case.has_programs()) && !supervise::is_interrupted()
    }
}

/// Adds to the outcome of a search on MySQL 8.4 a note that this version was used because MySQL 9.7
/// failed with `rejection`.
fn explain(outcome: &mut CaseOutcome, rejection: &Diagnostic) {
    let error = rejection.title.lines().next().unwrap_or_default();
    let text = format!("checked on {PREVIOUS}, because {NEWEST} cannot run the case: {error}");
    match outcome {
        CaseOutcome::Done(exploration, notes) => {
            notes.insert(0, Note::coverage(text));
            exploration.notes.clone_from(notes);
        }
        CaseOutcome::Invalid(problem) | CaseOutcome::Unsupported(problem) => {
            add_help(problem, &text)
        }
        CaseOutcome::Internal(_) => {}
    }
}

fn add_help(diagnostic: &mut Diagnostic, help: &str) {
    let lines = diagnostic.help.as_deref().into_iter().chain([help]);
    diagnostic.help = Some(Vec::from_iter(lines).join("\n"));
}
