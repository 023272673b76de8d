//! Checks a case on MySQL 8.4 if it names no version, and MySQL 9.7 rejects its SQL.
//!
//! MySQL 9.7 lacks `MD5()` and reserves more words, so it cannot run some applications that were written
//! for version 8. The newer versions of the other databases accept the SQL of the older ones.

use rowlock_model::{MySqlVersion, ServerVersion};
use rowlock_scenarios::versions::is_named_by_variable;

use super::check::Checker;
use super::recheck::CaseState;
use super::{Attempt, Case, CaseOutcome, Rejected};
use crate::Note;
use crate::report::Diagnostic;

const NEWEST: ServerVersion = ServerVersion::MySql(MySqlVersion::V9_7);
const PREVIOUS: ServerVersion = ServerVersion::MySql(MySqlVersion::V8_4);

/// Returns whether MySQL 9.7 has rejected the SQL of a case as invalid.
pub(super) fn may_help(case: &Case, attempt: &Attempt) -> bool {
    case.version == NEWEST
        && matches!(attempt.outcome, CaseOutcome::Invalid(_))
        && attempt.rejected != Rejected::Nothing
}

impl Checker<'_> {
    /// Searches a case that MySQL 9.7 has rejected on MySQL 8.4, and adopts that result unless it is
    /// the same error. If the user has named the version, only suggests the older one.
    pub(super) fn try_older_version(&self, state: &mut CaseState<'_>) {
        let CaseOutcome::Invalid(rejection) = &mut state.attempt.outcome else {
            return;
        };
        if state.case.names_version || is_named_by_variable(state.case.database) {
            let help = format!(
                "the simulated server is {NEWEST}; if the SQL was written for {PREVIOUS}, select \
                 that version instead"
            );
            return add_help(rejection, &help);
        }
        let rejection = rejection.title.clone();
        let older = Case {
            version: PREVIOUS,
            names_version: true,
            ..state.case.clone()
        };
        let mut second = self.search_variant(state, &older, state.is_imported);
        if !matches!(&second.outcome, CaseOutcome::Invalid(own) if own.title == rejection) {
            explain(&mut second.outcome, &rejection);
            state.case = older;
            state.adopt(second);
        }
    }
}

/// Adds to the outcome of a search on MySQL 8.4 a note that this version was used because MySQL 9.7
/// failed with `rejection`.
fn explain(outcome: &mut CaseOutcome, rejection: &str) {
    let error = rejection.lines().next().unwrap_or_default();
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
