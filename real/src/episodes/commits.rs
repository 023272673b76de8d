//! Decides which request on a server has committed the changes that the tables show.
//!
//! The tables can be compared only between steps. One step may complete several requests, because a commit releases
//! locks, and the next holder of a lock may keep Rowlock from reading the table.

use std::sync::Arc;

use rowlock_model::{BatchResult, TransactionStatus};
use rowlock_testbed::{Commit, PlaceKind, RowChange};

use crate::proxy::connection::{Connection, Running};

/// A request that the server has finished.
#[derive(Debug)]
pub(super) struct Completion {
    pub(super) connection: usize,
    /// The SQL that the request has executed or prepared.
    pub(super) sql: Option<Arc<str>>,
    /// Whether the request has only prepared that SQL.
    pub(super) only_prepares: bool,
    pub(super) result: BatchResult,
    /// Whether the session had no transaction when the request had finished.
    pub(super) is_idle: bool,
}

/// What a request has done with the transaction of its session. The stronger evidence of a commit sorts last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ending {
    /// The transaction is still open, or has been rolled back.
    Uncommitted,
    /// The transaction has ended, and no result has shown a change. A function may still have made one, and a
    /// procedure may have committed before its error.
    MayHaveWritten,
    /// The transaction has committed, and one of its statements has reported changed rows.
    Written,
}

impl Completion {
    /// Describes a request that has just finished on `connection`, whose index is `at`.
    pub(super) fn new(at: usize, connection: &Connection, running: &Running) -> Completion {
        let request = &running.request;
        let executed = request.statement.as_ref().map(|statement| &statement.sql);
        // An error ends the implicit transaction of a pipeline, even if the client sends its `Sync` only later.
        let has_failed_alone =
            running.result.error.is_some() && connection.status == TransactionStatus::Idle;
        Completion {
            connection: at,
            sql: executed.or(request.analyzes.as_ref()).cloned(),
            only_prepares: executed.is_none(),
            result: running.result.clone(),
            is_idle: connection.is_idle() || has_failed_alone,
        }
    }

    /// Returns what the request has done with its transaction. `has_changes` says whether an earlier statement of that
    /// transaction has reported changed rows, and is updated for the next request.
    pub(super) fn ending(&self, has_changes: &mut bool) -> Ending {
        let replies = &self.result.replies;
        let mut kinds = replies.iter().map(PlaceKind::of_result);
        let is_writer = *has_changes || kinds.any(|kind| kind == PlaceKind::Write);
        let has_commit = replies.iter().any(|reply| &*reply.tag == "COMMIT");
        let is_rollback = replies.last().is_some_and(|it| &*it.tag == "ROLLBACK");
        *has_changes = is_writer && !self.is_idle;
        if !has_commit && (is_rollback || !self.is_idle) {
            Ending::Uncommitted
        } else if is_writer && self.result.error.is_none() {
            Ending::Written
        } else {
            Ending::MayHaveWritten
        }
    }
}

/// The result of comparing the tables with their copy.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// The changes that have been committed since the last comparison.
    pub(super) changes: Vec<RowChange>,
    /// Whether the comparison has left out a table, because a process has locked that table exclusively.
    pub(super) has_locked_table: bool,
}

/// The changes that a [`Comparison`] has found after a request.
#[derive(Debug, Default)]
pub(super) struct Attribution {
    pub(super) commit: Option<Commit>,
    /// Whether that request has committed changes, even if they cannot be read yet.
    pub(super) is_author: bool,
}

/// Remembers a commit, without its changes, that has written to a table which another process has locked since.
#[derive(Debug, Default)]
pub(super) struct UnreadCommit(Option<Commit>);

impl UnreadCommit {
    /// Attributes the changes of a comparison either to the request that has preceded it, or to the unread commit.
    /// `describe` returns the commit of that request, without changes.
    pub(super) fn attribute(
        &mut self,
        comparison: Comparison,
        ending: Ending,
        describe: impl FnOnce() -> Commit,
    ) -> Attribution {
        let Comparison {
            changes,
            has_locked_table,
        } = comparison;
        let is_writer = ending == Ending::Written;
        let earlier = self.0.take_if(|_| !has_locked_table).filter(|_| !is_writer);
        if changes.is_empty() {
            let is_unread = is_writer && has_locked_table;
            if is_unread {
                self.0 = Some(describe());
            }
            return Attribution {
                commit: None,
                is_author: is_unread,
            };
        }
        Attribution {
            is_author: earlier.is_none(),
            commit: Some(Commit {
                changes,
                ..earlier.unwrap_or_else(describe)
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::{DbError, QueryResult};
    use rowlock_program::ConnectionId;

    use super::Ending::{MayHaveWritten, Uncommitted, Written};
    use super::*;

    /// Returns a request with this command tag and one affected row. The tag `error` stands for a failure.
    fn finished(tag: &str) -> Running {
        let mut running = Running::default();
        if tag == "error" {
            running.result.error = Some(DbError::postgres("23505", "duplicate key"));
        } else {
            running.result.replies.push(QueryResult {
                affected: 1,
                ..QueryResult::tag(tag)
            });
        }
        running
    }

    /// The state of a session after a request.
    #[derive(Clone, Copy, PartialEq)]
    enum After {
        Idle,
        Block,
        Pipeline,
    }

    fn endings(requests: &[(&str, After)]) -> Vec<Ending> {
        let mut has_changes = false;
        Vec::from_iter(requests.iter().map(|(tag, after)| {
            let mut connection = Connection::new(0, ConnectionId::default());
            if *after == After::Pipeline {
                // No `Sync` follows this statement.
                connection.start(crate::proxy::request::Request {
                    statement: Some(rowlock_model::schedule::Statement::batch("SELECT 1")),
                    ..Default::default()
                });
            }
            if *after == After::Block {
                connection.status = TransactionStatus::InTransaction;
            }
            Completion::new(0, &connection, &finished(tag)).ending(&mut has_changes)
        }))
    }

    #[test]
    fn a_write_is_committed_by_the_request_that_ends_its_transaction() {
        use After::{Block, Idle, Pipeline};
        assert_eq!(
            endings(&[("UPDATE", Idle), ("SELECT", Idle)]),
            [Written, MayHaveWritten]
        );
        assert_eq!(
            endings(&[("UPDATE", Block), ("SELECT", Block), ("COMMIT", Idle)]),
            [Uncommitted, Uncommitted, Written]
        );
        assert_eq!(
            endings(&[("UPDATE", Pipeline), ("", Idle)]),
            [Uncommitted, Written]
        );
        assert_eq!(
            endings(&[("UPDATE", Block), ("ROLLBACK", Idle), ("SELECT", Idle)]),
            [Uncommitted, Uncommitted, MayHaveWritten]
        );
    }

    #[test]
    fn an_error_discards_the_writes_of_a_pipeline_before_its_sync() {
        use After::{Idle, Pipeline};
        assert_eq!(
            endings(&[("UPDATE", Pipeline), ("error", Pipeline), ("SELECT", Idle)]),
            [Uncommitted, MayHaveWritten, MayHaveWritten]
        );
    }

    /// Attributes a comparison after a request of `process`. Returns the process of the commit, and whether the request
    /// is its author.
    fn attribute(
        unread: &mut UnreadCommit,
        (process, ending): (usize, Ending),
        changes: usize,
        has_locked_table: bool,
    ) -> (Option<usize>, bool) {
        let change = RowChange {
            table: 0,
            old: None,
            new: None,
        };
        let comparison = Comparison {
            changes: vec![change; changes],
            has_locked_table,
        };
        let found = unread.attribute(comparison, ending, || Commit {
            process,
            is_on_later_connection: false,
            holds_lock: false,
            changes: Vec::new(),
        });
        (found.commit.map(|it| it.process), found.is_author)
    }

    #[test]
    fn the_changes_of_a_locked_table_belong_to_the_earlier_commit() {
        let unread = &mut UnreadCommit::default();
        assert_eq!(attribute(unread, (1, Written), 0, true), (None, true));
        assert_eq!(
            attribute(unread, (2, MayHaveWritten), 0, true),
            (None, false)
        );
        assert_eq!(
            attribute(unread, (2, MayHaveWritten), 1, false),
            (Some(1), false)
        );
        assert_eq!(
            attribute(unread, (2, MayHaveWritten), 1, false),
            (Some(2), true)
        );
    }

    #[test]
    fn a_later_writer_keeps_its_changes() {
        let unread = &mut UnreadCommit::default();
        attribute(unread, (1, Written), 0, true);
        assert_eq!(attribute(unread, (2, Written), 1, false), (Some(2), true));
        assert_eq!(
            attribute(unread, (3, MayHaveWritten), 1, false),
            (Some(3), true)
        );
    }
}
