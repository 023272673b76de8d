//! The problems that the built-in checks find, described without the concrete values and source
//! lines of a particular run.
//!
//! Two runs with an equal [`Finding`] are reported once, and a baseline file lists the findings
//! that a project has accepted. `docs/reference/results.md` states the rules for users.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The kind of a finding, from the most severe to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FindingKind {
    /// Work was done twice: there are more rows, effects or successful requests than in any run in
    /// which the requests run one after another. For example, two requests both redeem the same
    /// coupon.
    Twice,
    /// An update was lost: a request or a process has reported success, but a column ends as if it
    /// had not run.
    Lost,
    /// An error was not handled, and the rows are wrong, or the work of a process is missing.
    Failed,
    /// A request or a process that works on the old schema has an unhandled error after a migration.
    /// Or a migration that works alone fails after a request.
    Broken,
    /// A process is blocked forever.
    Stuck,
    /// A process has ended with an open transaction or a lock.
    Leak,
    /// A request or a process that works on the old schema reports a failure after a migration, or
    /// ignores the error of a statement.
    Refused,
    /// A process has read a value, and has overwritten it after another process had changed it. The
    /// value differs from run to run, like a random token, so the final rows cannot show whether an
    /// update was lost.
    Overwrite,
    /// The rows or the effects match no run in which the requests run one after another, and none
    /// of the more specific kinds applies.
    Differs,
    /// The rows and the effects are those of a serial run, but a response or an output is not.
    Answer,
    /// An error was not handled, but the rows are right. They match a run in which the requests run
    /// one after another, possibly without the request that failed. For example, the second of two
    /// sign-ups with one address gets status 500 instead of 400.
    Error,
}

impl FindingKind {
    /// All kinds, from the most severe to the least.
    pub const ALL: [FindingKind; 11] = [
        FindingKind::Twice,
        FindingKind::Lost,
        FindingKind::Failed,
        FindingKind::Broken,
        FindingKind::Stuck,
        FindingKind::Leak,
        FindingKind::Refused,
        FindingKind::Overwrite,
        FindingKind::Differs,
        FindingKind::Answer,
        FindingKind::Error,
    ];

    /// Returns this kind's name in JSON and baseline files, its headline in reports, and whether it
    /// is a definite bug as opposed to a difference that the user must review.
    const fn traits(self) -> (&'static str, &'static str, bool) {
        match self {
            FindingKind::Twice => ("twice", "Done twice", true),
            FindingKind::Lost => ("lost", "Reported success, but its write is lost", true),
            FindingKind::Failed => (
                "failed",
                "Failed with an error, and its work is missing",
                true,
            ),
            FindingKind::Broken => (
                "broken",
                "The migration and the running code are incompatible",
                true,
            ),
            FindingKind::Stuck => ("stuck", "Blocked forever", true),
            FindingKind::Leak => ("leak", "Left a lock or a transaction open", true),
            FindingKind::Refused => ("refused", "Check this: fails after the migration", false),
            FindingKind::Overwrite => ("overwrite", "May overwrite a newer value", false),
            FindingKind::Differs => ("differs", "Check this: the data differs", false),
            FindingKind::Answer => ("answer", "Check this: the answer differs", false),
            FindingKind::Error => ("error", "Error page; the data is right", false),
        }
    }

    /// Returns the name of this kind in JSON output and in baseline files, which list accepted
    /// findings. An example is `twice`.
    pub const fn name(self) -> &'static str {
        self.traits().0
    }

    /// Returns the words that introduce a finding of this kind in a report, such as `Done twice`.
    pub const fn headline(self) -> &'static str {
        self.traits().1
    }

    /// Returns whether a finding of this kind is a definite bug, with the verdict `violated`.
    /// Otherwise the verdict is `review`, which asks the user to decide whether it matters.
    pub const fn is_violation(self) -> bool {
        self.traits().2
    }

    /// Returns whether this kind of finding means that a migration and the running code are
    /// incompatible, so that the failure occurs even without concurrency.
    pub const fn is_due_to_new_schema(self) -> bool {
        matches!(self, FindingKind::Broken | FindingKind::Refused)
    }
}

impl fmt::Display for FindingKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for FindingKind {
    type Err = String;

    fn from_str(text: &str) -> Result<FindingKind, String> {
        let found = FindingKind::ALL
            .into_iter()
            .find(|kind| kind.name() == text);
        found.ok_or_else(|| {
            let names = FindingKind::ALL.map(FindingKind::name).join(", ");
            format!("unknown kind `{text}`; expected one of: {names}")
        })
    }
}

/// A part of a run's result that differs from the serial runs, such as a table, a column or the
/// status of a response.
///
/// Its `Display` form is the one in baseline files. It is a single word, in which whitespace, `,`,
/// `#` and `%` are percent-encoded.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Subject {
    /// The rows of a table, such as `charge`.
    Table(Arc<str>),
    /// A table and its column, such as `outbox.attempts`.
    Column(Arc<str>, Arc<str>),
    /// An effect outside the database. An event is identified by its first word, and an HTTP call
    /// by its method and path, as in `effect:POST/charges`.
    Effect(Arc<str>),
    /// The status of a response: `response:status`.
    Status,
    /// The path and the query to which a response redirects: `response:redirect`.
    Redirect,
    /// The body of a response, or one field of a JSON object: `response:body.total`.
    Body(Option<Arc<str>>),
    /// The exit status of a process: `process:status`.
    ExitStatus,
    /// The standard output of a process: `process:output`.
    Output,
}

impl Subject {
    /// Returns the name of the affected table, if this subject is a table or one of its columns.
    pub fn table(&self) -> Option<&Arc<str>> {
        match self {
            Subject::Table(table) | Subject::Column(table, _) => Some(table),
            _ => None,
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Subject::Table(table) => table.to_string(),
            Subject::Column(table, column) => format!("{table}.{column}"),
            Subject::Effect(name) => format!("effect:{name}"),
            Subject::Status => "response:status".to_owned(),
            Subject::Redirect => "response:redirect".to_owned(),
            Subject::Body(None) => "response:body".to_owned(),
            Subject::Body(Some(field)) => format!("response:body.{field}"),
            Subject::ExitStatus => "process:status".to_owned(),
            Subject::Output => "process:output".to_owned(),
        };
        for c in text.chars() {
            if c.is_whitespace() || matches!(c, ',' | '#' | '%') {
                write!(f, "%{:02X}", u32::from(c))?;
            } else {
                write!(f, "{c}")?;
            }
        }
        Ok(())
    }
}

/// A problem that a built-in check has found, reduced to what distinguishes it from other problems
/// of the same processes. An example is a lost update (the kind) of `account.balance` (the
/// subject).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Finding {
    /// The kind of problem, such as work that was done twice.
    pub kind: FindingKind,
    /// The tables, columns, effects and parts of responses that the problem affects.
    pub subjects: BTreeSet<Subject>,
}

impl Finding {
    /// Creates a finding of this kind that names no affected tables, columns or other subjects.
    pub fn of(kind: FindingKind) -> Finding {
        Finding {
            kind,
            subjects: BTreeSet::new(),
        }
    }

    /// Returns whether this finding has the same kind as `other`, and includes all subjects of
    /// `other`. Reporting `other` as well would then add no information.
    pub fn covers(&self, other: &Finding) -> bool {
        self.kind == other.kind && self.subjects.is_superset(&other.subjects)
    }

    /// Returns whether `subject` is among this finding's subjects. A column also counts if the
    /// finding lists its whole table.
    pub fn includes(&self, subject: &Subject) -> bool {
        let table = subject.table().cloned().map(Subject::Table);
        self.subjects.contains(subject) || table.is_some_and(|t| self.subjects.contains(&t))
    }

    /// Returns the names of the tables that this finding affects, in alphabetical order.
    pub fn tables(&self) -> Vec<Arc<str>> {
        let tables = self.subjects.iter().filter_map(Subject::table).cloned();
        Vec::from_iter(BTreeSet::from_iter(tables))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_is_one_word_of_a_baseline() {
        let subject = Subject::Column("order lines".into(), "a,b#c".into());
        assert_eq!(subject.to_string(), "order%20lines.a%2Cb%23c");
    }

    #[test]
    fn every_violation_is_more_severe_than_every_review() {
        assert!(FindingKind::ALL.is_sorted());
        assert!(FindingKind::ALL.is_sorted_by_key(|kind| !kind.is_violation()));
    }
}
