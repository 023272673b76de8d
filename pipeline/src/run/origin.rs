//! Hints that depend on whether a scenario comes from a file, the flags of `rowlock run` or a test.

use rowlock_model::Guarantee;
use rowlock_scenarios::scenario::{Property, Test, When};

use super::{Case, CheckOptions};
use crate::input::CaseFilter;
use crate::report::Diagnostic;
use crate::{Exploration, Note, Setting};
use rowlock_reports::Remark;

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
    /// The methods of the pytest fixture, which writes a scenario file.
    PythonTest,
    /// The options of the Node.js helper, which calls `rowlock run`.
    NodeTest,
}

/// Returns the words with which a hint refers to `setting` for a user of `rowlock run`, who passes
/// options instead of writing a scenario file.
fn flag_phrase(setting: Setting) -> &'static str {
    match setting {
        Setting::Faults => "pass `--faults {value}`",
        Setting::Budget => "pass `--budget {value}`",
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
        Setting::Faults => "call `.faults(\"{value}\")`",
        Setting::Budget => "call `.budget({value})`",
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

/// Returns the words with which a hint refers to `setting` for a user of the pytest fixture. Most of
/// its methods are called like those of the crate.
fn python_phrase(setting: Setting) -> &'static str {
    match setting {
        Setting::MaxDelay => "`.max_delay(SECONDS)`",
        Setting::MayFail => "pass `may_fail=True`",
        Setting::AllowService => "pass `allow_services=[ADDRESS]`",
        Setting::TrustService => "pass `trust_services=[ADDRESS]`",
        _ => method_phrase(setting),
    }
}

/// Returns the words with which a hint refers to `setting` for a user of the Node.js helper.
fn node_phrase(setting: Setting) -> &'static str {
    match setting {
        Setting::Faults => "set `faults: \"{value}\"`",
        Setting::Budget => "set `budget: {value}`",
        Setting::MaxDelay => "`maxDelay`",
        Setting::NoContention => "make sure that `setup` creates the rows that they compete for",
        Setting::MayFail => "set `mayFail: true`",
        Setting::OneClockAdvance | Setting::SleepBound | Setting::ClockBound => {
            setting.file_phrase()
        }
        Setting::AllowService => "add its address to `allowServices`",
        Setting::TrustService => "add its address to `trustServices`",
        Setting::Enqueue => "set `enqueue: \"INSERT INTO job (id) VALUES ({n})\"`",
        Setting::WorkerProperty => {
            "set `never: \"SELECT id FROM job WHERE runs > 1\"` or `atMostOnce: \"job * handled\"`"
        }
    }
}

/// Renders `notes` as sentences. Depending on `origin`, a note refers to a setting as a key of the
/// scenario file, as a command-line option or in the language of a test.
pub(crate) fn render(notes: &[Note], origin: Origin) -> Vec<Remark> {
    let phrase = match origin {
        Origin::Files => Setting::file_phrase,
        Origin::CommandLine => flag_phrase,
        Origin::RustTest => method_phrase,
        Origin::PythonTest => python_phrase,
        Origin::NodeTest => node_phrase,
    };
    let remark = |note: &Note| Remark {
        text: note.render(phrase),
        placement: note.placement,
    };
    notes.iter().map(remark).collect()
}

/// Returns a note that says why the violation in `found` has no source lines and how to supply them, if
/// that is so although Rowlock has looked for them.
pub(super) fn note_on_missing_lines(
    case: &Case,
    found: &Exploration,
    config: &CheckOptions,
) -> Option<String> {
    let violation = found.verdict.violation()?;
    let is_explained = violation.trace.is_some() || violation.story.is_some();
    let has_looked = is_explained && config.explore.in_memory.is_none();
    // The crate `rowlock` has its own advice, on debug information. The statements of a program on SQLite
    // never leave its process, so their comments cannot be read.
    let can_help =
        case.has_programs() && !case.has_programs_on_sqlite() && config.origin != Origin::RustTest;
    (has_looked && can_help && violation.stacks.is_empty()).then(|| {
        "this program has no source lines, because Rowlock could not read its call stacks; to \
         get them, add a comment such as /*file='app/jobs.rb:12'*/ to each SQL statement"
            .to_owned()
    })
}

/// Returns advice if a process has finished with a lock or an open transaction.
pub(super) fn note_on_leak(found: &Exploration) -> Option<String> {
    let violation = found.verdict.violation()?;
    (violation.property == Guarantee::NoLeak).then(|| {
        "release the lock or end the transaction on every path, also after an error, or close the \
         connection; a connection that returns to a pool keeps its session's locks"
            .to_owned()
    })
}

/// Returns a warning if workers that never exit have passed their random episodes, but no property
/// requires that jobs are finished. A queue that loses jobs passes such a check too.
pub(super) fn note_on_lost_jobs(
    case: &Case,
    found: &Exploration,
    origin: Origin,
) -> Option<String> {
    let is_live_pass = found.scope.live.is_some() && found.verdict.is_clean_sample();
    if !is_live_pass || case.properties.iter().any(can_detect_lost_job) {
        return None;
    }
    let means = match origin {
        Origin::Files => "an `[[at_end]]` table",
        Origin::CommandLine => "`--at-end`",
        Origin::NodeTest => "`atEnd`",
        Origin::RustTest | Origin::PythonTest => "`.at_end(NAME, SQL)`",
    };
    // Without a producer, the programs need not be a queue. They may compete for a lock, for example.
    Some(if case.live.enqueue.is_some() {
        format!(
            "nothing checked that the jobs get finished, so workers that lose jobs would pass too; \
             add {means} with a query for unfinished jobs, such as `SELECT id FROM job WHERE NOT done`"
        )
    } else {
        format!(
            "nothing checked that the programs finish their work; to check that, add {means} with a \
             query that returns a row while work remains"
        )
    })
}

/// Returns whether a property can be violated by work that is never done. An upper limit on the
/// number of events cannot, even if it is checked at the end.
fn can_detect_lost_job(property: &Property) -> bool {
    property.when == When::AtEnd
        && match &property.test {
            Test::Sql(_) => true,
            Test::Event(test) => test.at_least > Some(0),
        }
}

/// If a case has programs but no setup, adds to `error` the help that its tables may have to be
/// created. Any existing help is kept instead.
pub(super) fn suggest_setup(mut error: Diagnostic, case: &Case, origin: Origin) -> Diagnostic {
    if case.has_programs() && case.setup.is_none() && case.setup_steps.is_empty() {
        let means = match origin {
            Origin::Files => "`setup`, `setup_file` or `setup_command`",
            Origin::CommandLine => "`--setup FILE` or `--setup-command COMMAND` before the program",
            Origin::RustTest => "`.setup(SQL)`, `.setup_file(PATH)` or `.setup_with(CLOSURE)`",
            Origin::PythonTest => "`.setup(SQL)` or `.setup_command(COMMAND)`",
            Origin::NodeTest => "`setup` or `setupCommand`",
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
            "run `rowlock list` to see the available cases. `--isolation` leaves out a database \
             that lacks the level, a variant whose own `isolation = [...]` does not list it, and a \
             case whose processes all set another level"
        }
        Origin::Files => "run `rowlock list` to see the available cases",
        Origin::CommandLine | Origin::NodeTest => "a program has no variants",
        Origin::PythonTest => "use `.on(SERVER)` and `.isolation(LEVEL)` instead of these options",
        Origin::RustTest => {
            "`.on(SERVER)` must name the same database as the function that starts the check, \
             such as `rowlock::postgres()`"
        }
    };
    format!("no case matches the given filters; {advice}")
}

#[cfg(test)]
mod tests {
    use rowlock_model::episodes::LiveScope;
    use rowlock_scenarios::{Scenario, Source};

    use super::*;
    use crate::{IncompleteReason, Isolation, Scope, Verdict};

    const NEVER: &str = "never = [{ name = 'p', sql = 'SELECT 1' }]";

    /// Returns the note on lost jobs for two workers with this property.
    fn note(property: &str, found: &Exploration, origin: Origin) -> Option<String> {
        let start = "title = 't'\ndatabases = ['postgres']\n\
                     process = [{ name = 'worker', count = 2, command = ['true'] }]";
        let source = Source::new("test.toml", format!("{start}\n{property}"));
        let scenario = Scenario::parse(source).unwrap();
        note_on_lost_jobs(&scenario.cases[0], found, origin)
    }

    fn live_pass() -> Exploration {
        let verdict = Verdict::Incomplete(IncompleteReason::NoViolation(String::new()));
        let mut found = Exploration::new(verdict, Scope::default());
        found.scope.live = Some(LiveScope::default());
        found
    }

    #[test]
    fn only_a_property_that_requires_work_removes_the_note_on_lost_jobs() {
        for (property, has_note) in [
            (NEVER, true),
            (
                "at_end = [{ name = 'p', report = 'job * done', at_most = 1 }]",
                true,
            ),
            (
                "at_end = [{ name = 'p', report = 'job * done', at_least = 1 }]",
                false,
            ),
            ("at_end = [{ name = 'p', sql = 'SELECT 1' }]", false),
        ] {
            let note = note(property, &live_pass(), Origin::Files);
            assert_eq!(note.is_some(), has_note, "{property}");
        }
    }

    #[test]
    fn only_a_pass_of_the_live_mode_has_the_note_on_lost_jobs() {
        let mut stopped = live_pass();
        stopped.verdict = Verdict::stopped("time limit");
        let exhaustive = Exploration::new(Verdict::Holds, Scope::default());
        assert_eq!(note(NEVER, &stopped, Origin::Files), None);
        assert_eq!(note(NEVER, &exhaustive, Origin::Files), None);
    }

    #[test]
    fn the_note_on_lost_jobs_names_what_the_user_can_add() {
        for (origin, means) in [
            (Origin::Files, "`[[at_end]]`"),
            (Origin::CommandLine, "`--at-end`"),
            (Origin::RustTest, "`.at_end("),
        ] {
            let text = note(NEVER, &live_pass(), origin).unwrap();
            assert!(text.contains(means), "{text}");
        }
    }

    #[test]
    fn the_note_speaks_of_jobs_only_if_some_are_enqueued() {
        let queue = format!("{NEVER}\nenqueue = 'INSERT INTO job VALUES ({{n}})'");
        for (keys, has_jobs) in [(NEVER, false), (&queue, true)] {
            let text = note(keys, &live_pass(), Origin::Files).unwrap();
            assert_eq!(text.contains("job"), has_jobs, "{text}");
        }
    }

    #[test]
    fn a_hint_names_a_setting_in_the_language_of_the_user() {
        let hint = [Note::hint("").setting_to(Setting::Budget, "9", "")];
        for (origin, text) in [
            (Origin::CommandLine, "pass `--budget 9`"),
            (Origin::PythonTest, "call `.budget(9)`"),
            (Origin::NodeTest, "set `budget: 9`"),
        ] {
            assert_eq!(render(&hint, origin), [text.to_owned().into()]);
        }
    }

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
