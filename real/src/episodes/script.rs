//! Decides which SQL a producer that is a script, as with `--enqueue`, sends next.
//!
//! The script can add a *late job* in a second session, whose transaction stays open while the first session adds the
//! next job.

use std::sync::Arc;

use rowlock_model::client_action::ClientAction;
use rowlock_model::episodes::JOB_PLACEHOLDER;
use rowlock_model::{DbError, Dialect, ErrorClass};
use rowlock_program::ConnectionId;
use rowlock_testbed::Command;
use rowlock_testbed::programs::without_commit;

/// The session in which a script adds its jobs, and the one in which it adds a late job.
pub(super) const USUAL: ConnectionId = ConnectionId(0);
const LATE: ConnectionId = ConnectionId(1);

/// How far a script has come with a late job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Late {
    /// The next job is to commit late.
    Wanted,
    /// The script runs in a transaction that it leaves open.
    Opening(u32),
    /// The transaction waits for its commit. If it is not open, the script cannot run in a transaction.
    Waiting {
        job: u32,
        is_open: bool,
    },
    Committing(u32),
    /// The whole script runs in the late session, because its transaction has failed.
    Repeating(u32),
    /// The whole script has failed too. The job is added again before any other.
    Failed(u32),
}

/// SQL that the script sends in one of its sessions.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Submission {
    pub(super) session: ConnectionId,
    pub(super) sql: String,
    /// Whether the SQL commits an open transaction, and so must not run in a new session.
    pub(super) continues: bool,
}

/// The state of a producer that is a script.
#[derive(Debug)]
pub(super) struct Script {
    sql: Arc<str>,
    dialect: Dialect,
    /// The number of the next job, which may be one that the usual session has failed to add.
    next: u32,
    /// The job that the usual session is adding.
    adding: Option<u32>,
    late: Option<Late>,
}

impl Script {
    pub(super) fn new(sql: Arc<str>, dialect: Dialect) -> Script {
        Script {
            sql,
            dialect,
            next: 1,
            adding: None,
            late: None,
        }
    }

    fn sql_for(&self, job: u32) -> String {
        self.sql.replace(JOB_PLACEHOLDER, &job.to_string())
    }

    /// Returns SQL that adds a job and leaves its transaction open, if another job can be added meanwhile. SQLite allows
    /// only one writer.
    fn opening_for(&self, job: u32) -> Option<String> {
        without_commit(&self.sql_for(job), self.dialect).filter(|_| self.dialect != Dialect::Sqlite)
    }

    pub(super) fn can_follow(&self, command: Command) -> bool {
        let is_late_session_busy = matches!(
            self.late,
            Some(Late::Opening(_) | Late::Committing(_) | Late::Repeating(_))
        );
        match command {
            Command::AddJob => self.adding.is_none() && !is_late_session_busy,
            Command::HoldCommit => {
                self.adding.is_none()
                    && self.late.is_none()
                    && self.opening_for(self.next).is_some()
            }
            Command::ReleaseCommit => matches!(self.late, Some(Late::Waiting { .. })),
            _ => false,
        }
    }

    /// Follows a command that the script [can](Self::can_follow) follow. Returns the action that a schedule shows, and
    /// the SQL to send.
    pub(super) fn follow(&mut self, command: Command) -> (ClientAction, Option<Submission>) {
        match (command, self.late) {
            (Command::HoldCommit, _) => {
                self.late = Some(Late::Wanted);
                (ClientAction::HoldCommit(self.next), None)
            }
            (Command::ReleaseCommit, Some(Late::Waiting { job, is_open })) => {
                let submission = if is_open {
                    self.late = Some(Late::Committing(job));
                    Submission {
                        session: LATE,
                        sql: "COMMIT".to_owned(),
                        continues: true,
                    }
                } else {
                    self.add(LATE, job)
                };
                (ClientAction::ReleaseCommit(job), Some(submission))
            }
            (_, Some(Late::Failed(job))) => (ClientAction::Enqueue(job), Some(self.add(LATE, job))),
            (_, late) => {
                let job = self.next;
                self.next += 1;
                let opening = self.opening_for(job).filter(|_| late == Some(Late::Wanted));
                let submission = match opening {
                    Some(sql) => {
                        self.late = Some(Late::Opening(job));
                        Submission {
                            session: LATE,
                            sql,
                            continues: false,
                        }
                    }
                    None => self.add(USUAL, job),
                };
                (ClientAction::Enqueue(job), Some(submission))
            }
        }
    }

    /// Begins to run the whole script for `job` in `session`.
    fn add(&mut self, session: ConnectionId, job: u32) -> Submission {
        if session == LATE {
            self.late = Some(Late::Repeating(job));
        } else {
            self.adding = Some(job);
        }
        Submission {
            session,
            sql: self.sql_for(job),
            continues: false,
        }
    }

    /// Records that the request in `session` has finished, possibly with an `error`. Returns the SQL to send at once.
    ///
    /// # Errors
    /// Returns the message of an error that repeating the script at once would not remove. The next
    /// [`AddJob`](Command::AddJob) then repeats the job.
    pub(super) fn finish(
        &mut self,
        session: ConnectionId,
        error: Option<&DbError>,
    ) -> Result<Option<Submission>, String> {
        let stage = if session == LATE {
            self.late.take()
        } else {
            self.adding.take().map(Late::Repeating)
        };
        let is_transient = |error: &DbError| {
            matches!(
                error.class,
                ErrorClass::Deadlock | ErrorClass::Serialization
            )
        };
        match (stage, error) {
            (Some(Late::Opening(job)), _) => {
                self.late = Some(Late::Waiting {
                    job,
                    is_open: error.is_none(),
                });
                Ok(None)
            }
            (Some(Late::Committing(_) | Late::Repeating(_)), None) => Ok(None),
            (Some(Late::Committing(job)), Some(_)) => Ok(Some(self.add(session, job))),
            (Some(Late::Repeating(job)), Some(error)) if is_transient(error) => {
                Ok(Some(self.add(session, job)))
            }
            (Some(Late::Repeating(job)), Some(error)) => {
                if session == LATE {
                    self.late = Some(Late::Failed(job));
                } else {
                    self.next = job;
                }
                Err(error.to_string())
            }
            (other, _) => unreachable!("a script in the state {other:?} has no request"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script(dialect: Dialect) -> Script {
        Script::new("SELECT add_job({n})".into(), dialect)
    }

    /// Lets the script follow `command`, and returns the session and the SQL that it sends.
    fn follow(script: &mut Script, command: Command) -> (ConnectionId, String) {
        assert!(script.can_follow(command));
        let submission = script.follow(command).1.unwrap();
        (submission.session, submission.sql)
    }

    fn adds(session: ConnectionId, job: u32) -> (ConnectionId, String) {
        (session, format!("SELECT add_job({job})"))
    }

    #[test]
    fn a_failed_job_is_repeated_before_the_next() {
        let script = &mut script(Dialect::Postgres);
        assert_eq!(follow(script, Command::AddJob), adds(USUAL, 1));
        assert!(!script.can_follow(Command::AddJob));
        let deadlock = DbError::postgres("40P01", "deadlock detected");
        let repeated = script.finish(USUAL, Some(&deadlock)).unwrap().unwrap();
        assert_eq!((repeated.session, repeated.sql), adds(USUAL, 1));
        let timeout = DbError::postgres("55P03", "lock timeout");
        assert!(script.finish(USUAL, Some(&timeout)).is_err());
        assert_eq!(follow(script, Command::AddJob), adds(USUAL, 1));
        assert_eq!(script.finish(USUAL, None), Ok(None));
        assert_eq!(follow(script, Command::AddJob), adds(USUAL, 2));
    }

    #[test]
    fn a_late_job_is_repeated_until_it_is_committed() {
        let script = &mut script(Dialect::Postgres);
        script.follow(Command::HoldCommit);
        assert_eq!(follow(script, Command::AddJob).0, LATE);
        assert_eq!(script.finish(LATE, None), Ok(None));
        assert_eq!(follow(script, Command::AddJob), adds(USUAL, 2));
        assert_eq!(script.finish(USUAL, None), Ok(None));
        assert!(script.follow(Command::ReleaseCommit).1.unwrap().continues);
        let timeout = DbError::postgres("55P03", "lock timeout");
        let repeated = script.finish(LATE, Some(&timeout)).unwrap().unwrap();
        assert_eq!((repeated.session, repeated.sql), adds(LATE, 1));
        assert!(script.finish(LATE, Some(&timeout)).is_err());
        assert_eq!(follow(script, Command::AddJob), adds(LATE, 1));
        assert_eq!(script.finish(LATE, None), Ok(None));
        assert_eq!(follow(script, Command::AddJob), adds(USUAL, 3));
    }

    #[test]
    fn no_job_commits_late_on_sqlite() {
        assert!(script(Dialect::Postgres).can_follow(Command::HoldCommit));
        assert!(!script(Dialect::Sqlite).can_follow(Command::HoldCommit));
    }
}
