//! What a scan of a pull request adds to the report: the commit on which the pull request is based
//! (the *base*), and the findings that are not new.

use std::collections::{BTreeMap, BTreeSet};

use super::describe::titled_list;
use super::{FindingKey, Occurrence, Race};
use crate::layout::pluralize;

/// The comparison of the working directory with the *base* of a pull request, which is the commit
/// at which the pull request has branched off.
#[derive(Clone, Debug, Default)]
pub struct ChangeReport {
    /// The reference of Git that the user has named, such as `origin/main`.
    pub reference: String,
    /// The hash of the base, which is the merge base with that reference.
    pub commit: String,
    /// Whether anything has changed apart from tests, comments, documentation and dependencies.
    pub changes_application: bool,
    /// The routes, such as `POST /orders`, that must be raced to the end for the scan to pass. These
    /// are the first route that runs each changed function, and each route whose statements or
    /// tables differ from those on the base.
    pub changed_routes: BTreeSet<String>,
    /// Whether the scan knows which functions each request runs. Otherwise it has compared only
    /// statements.
    pub follows_functions: bool,
    /// Whether the functions that the requests run do not account for the whole change, as when a
    /// setting or a model has changed. The scan has then looked for affected requests by comparing
    /// their SQL statements before and after the change.
    pub has_compared_statements: bool,
    /// The functions that are removed, or that have changed but run in no request of the tests. A
    /// handler of duplicate keys is an example, since it may run only in a race.
    pub idle_functions: Vec<String>,
    /// The changed files that count as tests.
    pub tests: Vec<String>,
    /// The changed migration files, if the tests have the same tables with and without the change.
    /// The tests then probably use a database that was migrated before the scan, so these
    /// migrations were not checked.
    pub idle_migrations: Vec<String>,
    /// The changed files that list dependencies.
    pub dependencies: Vec<String>,
    /// Why the tests have not run properly on the base commit, possibly followed by lines of their
    /// output.
    pub base_problem: Option<String>,
    /// The violations that also occur on the base commit, each with its race. They have been
    /// removed from the reports of the races.
    pub old: Vec<(Race, Occurrence)>,
    /// The violations that may also occur on the base commit, each with its race and the reason why
    /// that race could not be completed there. They have been removed from the reports of the
    /// races.
    pub undecided: Vec<(Race, Occurrence, String)>,
}

impl ChangeReport {
    /// Returns a line of text for each finding that the base commit has too.
    pub(super) fn old_findings(&self) -> Vec<String> {
        describe_findings(self.old.iter().map(|(race, found)| (race, found)))
    }

    /// Returns a line of text for each finding of which the scan could not determine whether the
    /// base commit has it too.
    pub(super) fn undecided_findings(&self) -> Vec<String> {
        describe_findings(self.undecided.iter().map(|(race, found, _)| (race, found)))
    }

    /// Returns the line of the summary that names the commit with which the pull request is
    /// compared.
    pub(super) fn base_line(&self) -> String {
        format!(
            "Base: {:.10}, the merge base with {}",
            self.commit, self.reference
        )
    }

    /// Returns the lines that list the parts of the change for which no request was selected.
    fn unchecked_lines(&self, is_verbose: bool) -> Vec<String> {
        let mut parts = Vec::new();
        if self.has_compared_statements {
            parts.push(String::from(if self.follows_functions {
                "code that runs on import, such as settings and models, unless it alters SQL or a table"
            } else {
                "changes that alter no SQL statement and no table, such as a removed `catch`"
            }));
        }
        for (title, files) in [
            (
                "functions that are removed, or that no request of the tests runs",
                &self.idle_functions,
            ),
            ("test files", &self.tests),
            (
                "dependencies (the base commit also runs with the packages installed now)",
                &self.dependencies,
            ),
            (
                "migrations that do not alter the tests' tables",
                &self.idle_migrations,
            ),
        ] {
            parts.extend(titled_list(title, files, is_verbose));
        }
        let heading = (!parts.is_empty()).then(|| "Changes that were not checked:".to_owned());
        let details = parts.iter().map(|part| format!("  {part}"));
        heading.into_iter().chain(details).collect()
    }

    /// Returns the lines of the summary on what was not checked or is not new. Details are
    /// indented.
    pub(super) fn lines(&self, option_prefix: &str, is_verbose: bool) -> Vec<String> {
        let indented = |line: String| format!("  {line}");
        let mut lines = self.unchecked_lines(is_verbose);
        if let Some(problem) = &self.base_problem {
            let text = format!("On the base, {problem}");
            lines.extend(text.lines().map(str::to_owned));
            if !self.follows_functions {
                let advice = "    advice: if the application has to be built, do that in \
                    --setup-command or --server, because Rowlock's copy of the base commit lacks \
                    the directories that Git ignores";
                lines.push(advice.to_owned());
            }
        }
        let old = self.old_findings();
        if !old.is_empty() {
            let count = pluralize(old.len() as u64, "finding");
            lines.push(format!(
                "Old: the base has {count} too. An old finding can hide a new race with the same \
                 wrong result on its route."
            ));
            lines.extend(old.into_iter().map(indented));
        }
        let undecided = self.undecided_findings();
        if !undecided.is_empty() {
            let count = pluralize(undecided.len() as u64, "finding");
            lines.push(format!("Undecided: {count} may be new or old"));
            lines.extend(undecided.into_iter().map(indented));
            let reasons = self
                .undecided
                .iter()
                .filter_map(|(.., reason)| reason.lines().next());
            for reason in BTreeSet::from_iter(reasons) {
                lines.push(format!("    not raced on the base, because {reason}"));
            }
            lines.push(format!(
                "    advice: to see the details and decide yourself, scan the route without \
                 --{option_prefix}since"
            ));
        }
        lines
    }

    /// Returns why the pull request affects no request that could be raced, as a clause.
    pub(super) fn why_nothing_is_selected(&self) -> &'static str {
        if !self.changes_application {
            "the code of the application has not changed"
        } else if self.follows_functions {
            "of the tests' requests that write to the database, none runs a changed function, or \
             differs from the base commit in its SQL or its tables"
        } else {
            "of the tests' requests that write to the database, none differs from the base commit \
             in its SQL or its tables"
        }
    }
}

/// Groups violations by their rule and source line (or their routes, if the line is unknown), and
/// describes each group in one line, with all its races and the message of its first violation.
fn describe_findings<'a>(
    occurrences: impl Iterator<Item = (&'a Race, &'a Occurrence)>,
) -> Vec<String> {
    let mut groups = BTreeMap::new();
    for (race, found) in occurrences {
        let (names, _) = groups
            .entry(found.key(race))
            .or_insert((BTreeSet::new(), &found.message));
        names.insert(race.name());
    }
    let lines = groups.into_iter().map(|(key, (names, message))| {
        let place = match key {
            FindingKey::Line(file, line, _) => format!(" at {file}:{line}"),
            _ => String::new(),
        };
        format!("{}{place}: {message}", Vec::from_iter(names).join("; "))
    });
    lines.collect()
}
