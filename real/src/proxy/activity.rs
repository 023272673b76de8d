//! Adds each completed request to the [`Activity`](crate::activity::Activity) of its run.

use rowlock_model::ErrorClass;
use rowlock_model::sql_text::Verb;

use super::connection::Running;
use super::execution::Execution;

impl Execution<'_> {
    /// Updates the run's summary of writes and errors with a request that has completed on the
    /// connection with index `at`.
    pub(crate) fn note_activity(&mut self, at: usize, running: &Running) {
        let dialect = self.database.dbms.dialect();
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
