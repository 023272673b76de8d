//! Records whether the statements of a run have done anything, so that a search of processes that
//! exercise nothing does not pass.

use std::collections::BTreeMap;

use rowlock_model::sql_text::Verb;
use rowlock_model::{DbError, Dialect, ErrorClass};

use super::Errors;
use super::connection::Running;
use super::execution::Execution;

/// What the completed requests of a run have done.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    pub(crate) has_sent_write: bool,
    /// Whether a write has matched a row.
    pub(crate) has_matched: bool,
    /// The last error of each process, apart from those that only follow from an earlier one.
    pub(crate) last_errors: BTreeMap<usize, DbError>,
    pub(crate) errors: Errors,
    /// Describes the first invalid SQL that a program has sent.
    pub(crate) invalid_sql: Option<String>,
}

impl Execution<'_> {
    /// Returns the dialect in which the words of a statement are read.
    pub(crate) fn dialect(&self) -> Dialect {
        match self.database.mysql() {
            Some(_) => Dialect::MySql,
            None => Dialect::Postgres,
        }
    }

    /// Records a request that has completed on a connection.
    pub(crate) fn note_activity(&mut self, at: usize, running: &Running) {
        let dialect = self.dialect();
        let activity = &mut self.activity;
        let request = &running.request;
        activity.has_matched |= running.has_matched;
        for reply in running
            .result
            .replies
            .iter()
            .filter(|reply| Verb::of_tag(&reply.tag).is_write_or_copy())
        {
            activity.has_sent_write = true;
            activity.has_matched |= reply.affected > 0;
        }
        let error = running.result.error.as_ref();
        // The search itself breaks connections.
        let sent = error.filter(|error| error.class != ErrorClass::ConnectionLost);
        activity
            .errors
            .extend(sent.map(|error| (error.code.clone(), error.class)));
        let Some(error) = error.filter(|error| error.class != ErrorClass::TransactionAborted)
        else {
            return;
        };
        // A statement that fails has no tag.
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
