//! Recognizes the errors that a process gets only because it runs in the middle of a *migration*, which
//! is a process that changes the schema. What succeeds before and after one must not fail during it.

use std::borrow::Cow;

use rowlock_model::DbError;

use crate::answer::error_text;
use crate::conduct::Violation;
use crate::{Oracle, Participant, Run};

impl Participant {
    /// A server that changes the schema is none, because its statements include those of its requests.
    fn is_migration(&self) -> bool {
        self.conduct.has_changed_schema() && self.answers.iter().all(|a| a.request.is_none())
    }
}

impl Oracle {
    fn serial_processes(&self) -> impl Iterator<Item = &Participant> {
        self.samples.iter().flat_map(|sample| &sample.processes)
    }

    /// Returns whether a schema change can have caused the `error` that stops a script of this `group`,
    /// and no serial run has it. It is then for the [judge](crate::judge()), even if it calls the SQL
    /// invalid. Otherwise, [invalid SQL](DbError::is_invalid_sql) is a mistake in the script.
    pub fn blames_schema_change(&self, group: &str, error: &DbError) -> bool {
        let text = error_text(&error.code);
        let own = self.serial_processes().filter(|p| *p.group == *group);
        let mut answers = own.flat_map(|process| &process.answers);
        let mut conducts = self.serial_processes().map(|process| &process.conduct);
        conducts.any(|conduct| conduct.has_changed_schema())
            && answers.all(|answer| answer.text != text)
    }

    /// Returns whether the process at an index has violated a constraint because of a migration, which is
    /// not to be turned away. In no serial run does it violate such a constraint, and no rival's rows can
    /// explain the violation.
    pub(crate) fn is_rejected_by_migration(&self, processes: &[Participant], at: usize) -> bool {
        let own = &processes[at];
        let migrations = || processes.iter().filter(|process| process.is_migration());
        if own.is_migration() || migrations().next().is_none() {
            return false;
        }
        let has_rival = processes.iter().enumerate().any(|(other, process)| {
            // The requests of a server are each other's rivals.
            let has_other_actor = other != at || process.answers.len() > 1;
            has_other_actor && process.writes > 0 && !process.is_migration()
        });
        // Code that writes a null violates first the check that a migration adds, and then `NOT NULL`.
        let is_serial = |violation: &Violation| {
            let identical = self.serial_processes().filter(|p| p.group == own.group);
            let mut serial = identical.flat_map(|process| process.conduct.violations());
            serial.any(|other| (*other == Violation::Unique) == (*violation == Violation::Unique))
        };
        let is_caused = |violation: &Violation| match violation {
            Violation::NotNull => true,
            Violation::Check(name) => {
                !has_rival || migrations().any(|m| m.conduct.has_named_constraint(name))
            }
            Violation::Unique | Violation::Other => !has_rival,
        };
        let mut violations = own.conduct.violations();
        violations.any(|violation| is_caused(violation) && !is_serial(violation))
    }

    /// Returns `run` with an unhandled error as the answer of each script that has stopped because it was
    /// [rejected by a migration](Self::is_rejected_by_migration).
    pub(crate) fn with_rejections_unhandled<'a>(&self, run: &'a Run) -> Cow<'a, Run> {
        let mut result = Cow::Borrowed(run);
        for (at, process) in run.processes.iter().enumerate() {
            if let [answer] = &process.answers[..]
                && let Some(code) = &answer.violation
                && self.is_rejected_by_migration(&run.processes, at)
            {
                result.to_mut().processes[at].answers[0].fail_with(code);
            }
        }
        result
    }
}
