//! Judges the requests and processes that run concurrently with a *migration*, which is a process
//! that changes the schema in a serial run.
//!
//! Code that works on the old schema must also work after the migration, and in the middle of it.
//! Ordinarily, a failure is acceptable if a serial run has it too, but that does not apply here.
//! For example, a migration adds a required column, and the running release then fails to insert
//! rows even without concurrency. That serial run is itself the evidence for a finding.
//!
//! Likewise, a migration that works alone must work on the rows that the other processes leave.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::finding::{Finding, FindingKind, Subject};
use rowlock_model::{DbError, ErrorClass};

use crate::answer::error_text;
use crate::form::count;
use crate::outcome::Class;
use crate::summary::Violation;
use crate::{
    Answer, AnswerKind, Contrast, Differences, Judgment, Oracle, Participant, Run, SerialRun,
};

/// Evidence that a request or process has not done its work. `class` says which one, and `sign` how
/// it has failed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Symptom {
    class: Class,
    sign: Sign,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Sign {
    /// An unhandled error, or a constraint violation that has stopped an SQL script. The text
    /// summarizes the answer, such as `500` or `error 23502`.
    Error(Arc<str>),
    /// A failure that the program has reported on purpose. The text summarizes the answer, such as
    /// `409`.
    Refusal(Arc<str>),
    /// A statement on this table has failed, and the process has written nothing to it.
    DroppedWrite(Arc<str>),
    /// A statement on this table has failed, and no query of the process has read it.
    DroppedRead(Arc<str>),
}

impl Sign {
    fn of(answer: &Answer) -> Option<Sign> {
        if answer.kind == AnswerKind::Unhandled {
            Some(Sign::Error(Arc::clone(&answer.text)))
        } else if let Some(code) = answer.violation() {
            Some(Sign::Error(error_text(code)))
        } else {
            let text = Arc::clone(&answer.text);
            answer.reports_failure().then_some(Sign::Refusal(text))
        }
    }
}

/// Returns the evidence that a process, or any of its requests, has not done its work. Failures
/// that are [acceptable](Answer::is_excused), as after an injected fault, are omitted.
///
/// If the process reports no failure, this looks for errors that it has swallowed: a statement on a
/// table has failed, and the process has not written or read that table in another way.
fn symptoms(process: &Participant) -> Vec<Symptom> {
    let symptom = |request: Option<Arc<str>>, sign| Symptom {
        class: (Arc::clone(&process.group), request),
        sign,
    };
    let mut found = Vec::new();
    for answer in process.answers.iter().filter(|answer| !answer.is_excused) {
        found.extend(Sign::of(answer).map(|sign| symptom(answer.request.clone(), sign)));
    }
    let is_accepted = |answer: &Answer| answer.is_excused;
    if found.is_empty() && !process.answers.is_empty() && !process.answers.iter().any(is_accepted) {
        let rejections = process.summary.rejections();
        let tables =
            BTreeSet::from_iter(rejections.filter_map(|rejection| rejection.table.clone()));
        for table in tables {
            let signs = [
                Sign::DroppedWrite(Arc::clone(&table)),
                Sign::DroppedRead(table),
            ];
            let suspected = signs.into_iter().map(|sign| symptom(None, sign));
            found.extend(suspected.filter(|symptom| !has_worked(process, symptom)));
        }
    }
    found
}

/// Counts how often each sign of undone work, such as an unhandled error or a swallowed failure of
/// a write, occurs among the processes of `run`.
fn count_symptoms(run: &Run) -> BTreeMap<Symptom, i32> {
    let all = run.processes.iter().flat_map(symptoms);
    count(all.map(|symptom| (symptom, 1)))
}

/// Which of the processes under test are schema migrations, and which failures they cause even when
/// the processes run one after another.
#[derive(Clone, Debug, Default)]
pub(crate) struct Migrations {
    groups: BTreeSet<Arc<str>>,
    /// The failures that a migration causes even without concurrency. These occur more often in
    /// some serial run with a migration than in any without one.
    ///
    /// Each maps to the highest number of times that it occurs without a migration, which need not
    /// be 0. For example, one of two requests that insert the same key fails on the old schema too.
    /// For a failure of the migration itself, the number is that of the runs in which only
    /// migrations have run.
    breakages: BTreeMap<Symptom, i32>,
}

impl Migrations {
    pub(crate) fn learn(serial: &[SerialRun]) -> Migrations {
        let mut migrations = Migrations {
            groups: migrating_groups(serial),
            breakages: BTreeMap::new(),
        };
        let runs = || serial.iter().map(|serial_run| &serial_run.run);
        // If the only "migration" is a program that runs `CREATE TABLE IF NOT EXISTS` at startup,
        // do not blame it for the failures of others.
        let mut processes = runs().flat_map(|run| &run.processes);
        if !processes
            .any(|process| migrations.includes(process) && process.summary.has_changed_schema())
        {
            return migrations;
        }
        let counts = Vec::from_iter(runs().map(count_symptoms));
        let mut breakages = BTreeMap::new();
        for (symptom, number) in counts.iter().flatten() {
            // Count how often the failure occurs when the other side is absent: for a migration, in
            // the runs without requests, and for a request, in the runs without migrations.
            let is_of_migration = migrations.groups.contains(&symptom.class.0);
            let undisturbed = runs().zip(&counts).filter(|(run, _)| {
                let mut ended = run.answers().map(|(at, _)| &run.processes[at]);
                ended.all(|process| migrations.includes(process) == is_of_migration)
            });
            let usual = undisturbed
                .clone()
                .filter_map(|(_, counts)| counts.get(symptom));
            let usual = usual.copied().max().unwrap_or(0);
            let mut processes = undisturbed.flat_map(|(run, _)| &run.processes);
            if *number > usual && processes.any(|process| has_worked(process, symptom)) {
                breakages.insert(symptom.clone(), usual);
            }
        }
        migrations.breakages = breakages;
        migrations
    }

    /// Returns whether a process is a migration, even if it has stopped before its first change.
    pub(crate) fn includes(&self, process: &Participant) -> bool {
        self.groups.contains(&process.group)
    }
}

/// Returns the names of the process groups that count as migrations, which are those that change
/// the schema in a serial run.
///
/// `CREATE TABLE IF NOT EXISTS` is weaker evidence, since an application may run it at every start.
/// A group that adds a table in that way when it runs alone counts only if no group changes the
/// schema otherwise. An HTTP server never counts, because its statements cannot be separated from
/// those of its requests.
fn migrating_groups(serial: &[SerialRun]) -> BTreeSet<Arc<str>> {
    let mut groups = BTreeSet::new();
    let mut creators = BTreeSet::new();
    let mut servers = BTreeSet::new();
    for SerialRun { run, order, .. } in serial {
        let has_created_table = order.len() == 1 && run.tables.len() > run.initial.len();
        for (at, answer) in run.answers() {
            let process = &run.processes[at];
            if answer.request.is_some() {
                servers.insert(Arc::clone(&process.group));
            } else if process.summary.has_changed_schema() {
                groups.insert(Arc::clone(&process.group));
            } else if has_created_table {
                creators.insert(Arc::clone(&process.group));
            }
        }
    }
    let groups = if groups.is_empty() { creators } else { groups };
    &groups - &servers
}

/// Returns whether `process` is of the group that `symptom` concerns, and has managed what failed
/// there: it has answered without an unhandled error, or has written or read the table.
///
/// Callers use this to check that the code worked before the migration. Code that needs the new
/// schema fails on the old one, so the migration has not broken it.
fn has_worked(process: &Participant, symptom: &Symptom) -> bool {
    let (group, request) = &symptom.class;
    let is_handled =
        |answer: &Answer| answer.request == *request && answer.kind != AnswerKind::Unhandled;
    process.group == *group
        && match &symptom.sign {
            Sign::Error(_) | Sign::Refusal(_) => process.answers.iter().any(is_handled),
            Sign::DroppedWrite(table) => process.summary.has_written(table),
            Sign::DroppedRead(table) => process.summary.searches().has_read(table),
        }
}

impl Oracle {
    /// Returns what each process of `group` has done in each serial run. A group consists of
    /// identical processes, such as `worker-1` and `worker-2` in the group `worker`.
    pub(crate) fn serial_processes(&self, group: &str) -> impl Iterator<Item = &Participant> {
        let all = self.samples.iter().flat_map(|sample| &sample.processes);
        all.filter(move |process| *process.group == *group)
    }

    /// Returns whether a migration can have caused the `error` at which an SQL script of the
    /// process group `group` has stopped. An example is "column does not exist" after the migration
    /// has renamed the column.
    ///
    /// If so, the caller should let the [judge](crate::judge()) assess the run, even if the error
    /// indicates [invalid SQL](DbError::is_invalid_sql). Otherwise, invalid SQL is a mistake in the
    /// script.
    pub fn blames_schema_change(&self, group: &str, error: &DbError) -> bool {
        let text = error_text(&error.code);
        let symptom = Symptom {
            class: (group.into(), None),
            sign: Sign::Error(Arc::clone(&text)),
        };
        let mut answers = self
            .serial_processes(group)
            .flat_map(|process| &process.answers);
        self.migrations.breakages.contains_key(&symptom)
            || (!self.migrations.groups.is_empty() && answers.all(|answer| answer.text != text))
    }

    /// Returns a finding if `run` has a failure that a migration causes even without concurrency.
    /// For example, a request works on the old schema, but gets status 500 once the migration has
    /// renamed a column.
    ///
    /// This also covers a migration that works alone but fails after a request, such as
    /// `SET NOT NULL` after the request has inserted a null.
    pub(crate) fn breakage(&self, run: &Run) -> Option<Judgment> {
        let Migrations { groups, breakages } = &self.migrations;
        if breakages.is_empty() {
            return None;
        }
        let mut found = count_symptoms(run);
        found
            .retain(|symptom, number| breakages.get(symptom).is_some_and(|usual| *number > *usual));
        let symptom = found.keys().min_by_key(|symptom| &symptom.sign)?;
        let mut processes = run.processes.iter();
        let at = processes.position(|process| symptoms(process).contains(symptom))?;
        let rejections = Vec::from_iter(run.processes[at].summary.rejections());
        let tables = rejections
            .iter()
            .filter_map(|rejection| rejection.table.clone());
        let mut subjects = BTreeSet::from_iter(tables.map(Subject::Table));
        let (group, request) = &symptom.class;
        let mut how = match (&symptom.sign, request) {
            (Sign::DroppedWrite(table), _) => format!("it writes nothing to `{table}`"),
            (Sign::DroppedRead(table), _) => format!("it cannot read `{table}`"),
            (Sign::Error(text) | Sign::Refusal(text), Some(_)) => {
                subjects.insert(Subject::Status);
                format!("it answers {text}")
            }
            (Sign::Error(text) | Sign::Refusal(text), None) => format!("it ends with {text}"),
        };
        let errors = BTreeSet::from_iter(
            rejections
                .iter()
                .map(|rejection| error_text(&rejection.code)),
        );
        let has_named_error = run.processes[at]
            .answers
            .iter()
            .any(|answer| answer.stop.is_some());
        if !has_named_error && !errors.is_empty() {
            how += &format!(" ({})", Vec::from_iter(errors).join(", "));
        }
        let is_of_migration = groups.contains(group);
        let detail = if is_of_migration {
            format!(
                "`{group}` works alone, but when it runs after the other processes, {how}, even \
                 without concurrency"
            )
        } else {
            format!(
                "`{}` works on the old schema, but after `{}` {how}, even without concurrency",
                request.as_ref().unwrap_or(group),
                Vec::from_iter(groups.iter().cloned()).join("` and `")
            )
        };
        let kind = match symptom.sign {
            Sign::Error(_) => FindingKind::Broken,
            Sign::Refusal(_) if is_of_migration && !rejections.is_empty() => FindingKind::Broken,
            Sign::Refusal(_) | Sign::DroppedWrite(_) | Sign::DroppedRead(_) => FindingKind::Refused,
        };
        Some(Judgment {
            finding: Finding { kind, subjects },
            detail_without_group: detail.clone(),
            detail,
            differences: Differences::default(),
            contrast: Contrast::default(),
            failed: Some(at),
        })
    }

    /// Returns whether the process with the index `at` has violated a constraint only because it
    /// ran in the middle of a migration. Ordinarily a constraint violation is an acceptable way to
    /// lose a race, but this one is not.
    ///
    /// Two conditions must be met. The process has no such violation in any serial run. And the
    /// violation cannot be due to the rows of another request or process: either no other has
    /// written, or the constraint is `NOT NULL` or a `CHECK` that the migration names.
    pub(crate) fn is_rejected_by_migration(&self, processes: &[Participant], at: usize) -> bool {
        let own = &processes[at];
        let is_migration = |process: &Participant| self.migrations.includes(process);
        let migrations = || processes.iter().filter(|process| is_migration(process));
        if is_migration(own) || migrations().next().is_none() {
            return false;
        }
        let has_rival = processes.iter().enumerate().any(|(other, process)| {
            // An HTTP server that handles several requests can also conflict with itself.
            let has_other_actor = other != at || process.answers.len() > 1;
            has_other_actor && process.writes > 0 && !is_migration(process)
        });
        // Treat all violations other than unique ones as the same failure. Code that writes a null
        // first violates the temporary `CHECK` that a migration adds, and in a serial run the final
        // `NOT NULL`.
        let is_serial = |violation: &Violation| {
            let identical = self.serial_processes(&own.group);
            let mut serial = identical.flat_map(|process| process.summary.violations());
            serial.any(|other| (*other == Violation::Unique) == (*violation == Violation::Unique))
        };
        let is_caused = |violation: &Violation| match violation {
            Violation::NotNull => true,
            Violation::Check(name) => {
                !has_rival || migrations().any(|m| m.summary.has_named_constraint(name))
            }
            Violation::Unique | Violation::Other => !has_rival,
        };
        let mut violations = own.summary.violations();
        violations.any(|violation| is_caused(violation) && !is_serial(violation))
    }

    /// Returns the error code if the SQL script with the index `at` has stopped at a conflict that
    /// must count as an unhandled error. Ordinarily, a script may stop at a conflict with another
    /// transaction. There are two exceptions:
    ///
    /// - A migration, or a script whose schema change has failed, stops at a constraint violation
    ///   or a serialization failure that it has in no serial run. That leaves the deployment
    ///   unfinished. A lock timeout remains acceptable, because a migration sets one in order to
    ///   give up.
    /// - Another script stops at a constraint violation that [the migration has
    ///   caused](Self::is_rejected_by_migration).
    fn intolerable_conflict<'a>(&self, processes: &'a [Participant], at: usize) -> Option<&'a str> {
        use ErrorClass::{Constraint, Serialization, Unique};
        let process = &processes[at];
        let [answer] = &process.answers[..] else {
            return None;
        };
        let (class, code) = answer.stop.as_ref()?;
        let mut serial = self
            .serial_processes(&process.group)
            .flat_map(|peer| &peer.answers);
        let is_intolerable =
            if self.migrations.includes(process) || process.summary.has_rejected_schema_change() {
                matches!(class, Constraint | Serialization | Unique)
                    && serial.all(|other| other.stop != answer.stop)
            } else {
                answer.violation().is_some() && self.is_rejected_by_migration(processes, at)
            };
        is_intolerable.then_some(code)
    }

    /// Returns `run` with the answers of some SQL scripts changed to an unhandled error. These are
    /// the scripts that have stopped at a conflict which is [not
    /// acceptable](Self::intolerable_conflict) because it involves a schema change, such as a
    /// migration whose `ADD UNIQUE` has found a duplicate.
    pub(crate) fn with_rejections_unhandled<'a>(&self, run: &'a Run) -> Cow<'a, Run> {
        let mut result = Cow::Borrowed(run);
        for at in 0..run.processes.len() {
            if let Some(code) = self.intolerable_conflict(&run.processes, at) {
                result.to_mut().processes[at].answers[0].fail_with(code);
            }
        }
        result
    }
}
