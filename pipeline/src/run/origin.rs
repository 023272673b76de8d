//! Hints that depend on whether a scenario comes from a file, the flags of `rowlock run` or a Rust test.

use super::Case;
use crate::input::CaseFilter;
use crate::report::Diagnostic;
use crate::{Note, Setting};

/// Where the scenarios come from. Hints name the keys, flags or methods that the user can change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Origin {
    /// Scenario files.
    #[default]
    Files,
    /// The command line of `rowlock run`.
    CommandLine,
    /// The methods of the crate `rowlock`.
    RustTest,
}

/// Returns the words with which a hint refers to `setting` for a user of `rowlock run`, who passes
/// options instead of writing a scenario file.
fn flag_phrase(setting: Setting) -> &'static str {
    match setting {
        Setting::DelayBound => "`--delays`",
        Setting::MaxDelay => "`--max-delay`",
        Setting::NoContention => "make sure that `--setup` creates the rows that they compete for",
        Setting::MayFail => "add `--may-fail`",
        // These settings apply only to the SQL steps of a scenario file, so they have no option.
        Setting::OneClockAdvance | Setting::SleepBound | Setting::ClockBound => {
            setting.file_phrase()
        }
        Setting::AllowService => "add `--allow-service ADDRESS`",
        Setting::TrustService => "add `--trust-service ADDRESS`",
        Setting::Enqueue => "add `--enqueue 'INSERT INTO job (id) VALUES ({n})'`",
        Setting::WorkerProperty => {
            "add `--never 'SELECT id FROM job WHERE runs > 1'` or `--at-most-once 'job * handled'`"
        }
    }
}

/// Returns the words with which a hint refers to `setting` for a user of the crate `rowlock`, who
/// calls builder methods.
fn method_phrase(setting: Setting) -> &'static str {
    match setting {
        Setting::DelayBound => "`.delays(N)`",
        Setting::MaxDelay => "`.max_delay(DURATION)`",
        Setting::NoContention => "if this is intended, add `.allow_no_contention()`",
        Setting::MayFail => "add `.may_fail()`",
        // These settings apply only to the SQL steps of a scenario file, so they have no method.
        Setting::OneClockAdvance | Setting::SleepBound | Setting::ClockBound => {
            setting.file_phrase()
        }
        Setting::AllowService => "add `.allow_services([ADDRESS])` after the client",
        Setting::TrustService => "add `.trust_services([ADDRESS])` after the client",
        Setting::Enqueue => "add `.enqueue(\"INSERT INTO job (id) VALUES ({n})\")`",
        Setting::WorkerProperty => {
            "add `.never(NAME, \"SELECT id FROM job WHERE runs > 1\")` or \
             `.at_most_once(NAME, \"job * handled\")`"
        }
    }
}

/// Renders `notes` as sentences. Depending on `origin`, a note refers to a setting as a key of the
/// scenario file, as a command-line option or as a Rust method.
pub(crate) fn render(notes: &[Note], origin: Origin) -> Vec<String> {
    let phrase = match origin {
        Origin::Files => Setting::file_phrase,
        Origin::CommandLine => flag_phrase,
        Origin::RustTest => method_phrase,
    };
    notes.iter().map(|note| note.render(phrase)).collect()
}

/// If a case has programs but no setup, adds to `error` the help that its tables may have to be
/// created. Any existing help is kept instead.
pub(super) fn suggest_setup(mut error: Diagnostic, case: &Case, origin: Origin) -> Diagnostic {
    if case.has_programs() && case.setup.is_none() && case.setup_steps.is_empty() {
        let means = match origin {
            Origin::Files => "`setup`, `setup_file` or `setup_command`",
            Origin::CommandLine => "`--setup FILE` or `--setup-command COMMAND` before the program",
            Origin::RustTest => "`.setup(SQL)`, `.setup_file(PATH)` or `.setup_with(CLOSURE)`",
        };
        let help = format!("if the program expects tables, create them with {means}");
        error.help.get_or_insert(help);
    }
    error
}

/// Returns the error for options that select no case.
pub(crate) fn no_case(origin: Origin, filter: &CaseFilter) -> String {
    let advice = match origin {
        Origin::Files if !filter.isolations.is_empty() => {
            "run `rowlock list` to see the available cases. `--isolation` only selects among the \
             levels of a file; to check another level, add it to the file, as in \
             `isolation = [\"read committed\", \"repeatable read\"]`"
        }
        Origin::Files => "run `rowlock list` to see the available cases",
        Origin::CommandLine => "a program has no variants",
        Origin::RustTest => {
            "`.on(SERVER)` must name the same database as the function that starts the check, \
             such as `rowlock::postgres()`"
        }
    };
    format!("no case matches the given filters; {advice}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Isolation;

    #[test]
    fn the_key_isolation_is_suggested_only_if_a_level_was_selected() {
        let filter = CaseFilter {
            isolations: vec![Isolation::ReadCommitted],
            ..CaseFilter::default()
        };
        assert!(no_case(Origin::Files, &filter).contains("`isolation = ["));
        assert!(!no_case(Origin::Files, &CaseFilter::default()).contains("isolation"));
        assert!(!no_case(Origin::CommandLine, &filter).contains("isolation"));
    }
}
