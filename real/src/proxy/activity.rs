//! Adds each completed request to the [`Activity`](crate::activity::Activity) of its run.

use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::sql_text::{Statement, Verb};
use rowlock_model::{Dialect, ErrorClass};

use super::connection::Running;
use super::execution::Execution;

/// Returns whether `sql` may change the type of a column on PostgreSQL.
fn changes_column_type(sql: &str) -> bool {
    Statement::batch(sql, Dialect::Postgres).any(|statement| {
        let action = statement.find(2, &["alter"]);
        statement.is_phrase(0, &["alter", "table"])
            && action.is_some_and(|at| statement.find(at + 2, &["type"]).is_some())
    })
}

impl Execution<'_> {
    /// Restricts the scope of the verdict if a request has changed the type of a column on PostgreSQL. A
    /// connection that has run a function with the old type can then fail with 42804, but the
    /// connections of a run have no such history.
    fn note_type_change(&mut self, running: &Running) {
        let mut replies = running.result.replies.iter();
        let mut statements = running.request.statement.iter();
        if replies.any(|reply| &*reply.tag == "ALTER TABLE")
            && statements.any(|statement| changes_column_type(&statement.sql))
        {
            let clause = "connections have run no PL/pgSQL before the check";
            self.histories
                .leave_out(Leftover::new(LeftoverKind::Assumed, clause));
        }
    }

    /// Updates the run's summary of writes and errors with a request that has completed on the
    /// connection with index `at`.
    pub(crate) fn note_activity(&mut self, at: usize, running: &Running) {
        let dialect = self.database.dbms.dialect();
        if dialect == Dialect::Postgres {
            self.note_type_change(running);
        }
        let activity = &mut self.activity;
        let request = &running.request;
        activity.may_have_written |= running.has_matched;
        for reply in running
            .result
            .replies
            .iter()
            .filter(|reply| Verb::of_tag(&reply.tag).is_write_or_copy())
        {
            activity.has_sent_write = true;
            activity.may_have_written |= reply.affected > 0;
        }
        let error = running.result.error.as_ref();
        // Ignore lost connections, because the search breaks connections on purpose to inject
        // faults.
        let sent = error.filter(|error| error.class != ErrorClass::ConnectionLost);
        activity
            .errors
            .extend(sent.map(|error| (error.code.clone(), error.class)));
        let Some(error) = error.filter(|error| error.class != ErrorClass::TransactionAborted)
        else {
            return;
        };
        // A failed statement has no command tag, so its SQL text must show whether it was a write.
        let statement = request.statement.as_ref();
        activity.has_sent_write |=
            statement.is_some_and(|statement| Verb::of(&statement.sql, dialect).is_write_or_copy());
        let process = self.connections[at].process;
        activity.last_errors.insert(process, error.clone());
        let member = &self.members[process];
        if member.is_program() && error.is_invalid_sql() {
            let describe = || format!("a statement of {} is invalid SQL: {error}", member.label);
            activity.invalid_sql.get_or_insert_with(describe);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_type_of_a_column_is_a_change_of_type() {
        for (sql, expected) in [
            ("ALTER TABLE t ALTER n TYPE bigint", true),
            (
                "BEGIN; ALTER TABLE t ADD m int, ALTER COLUMN n SET DATA TYPE text",
                true,
            ),
            ("ALTER TABLE t ADD type text", false),
            ("ALTER TABLE t ALTER n SET NOT NULL", false),
        ] {
            assert_eq!(changes_column_type(sql), expected, "{sql}");
        }
    }
}
