//! Explains why SQLite failed with "database is locked" when a connection that had read the file
//! tried to write to it.

use rowlock_model::cause::{Pattern, UpgradeObstacle};

use super::sentence::{Phrase, code, phrase};
use super::{Narrator, step};

impl Narrator<'_> {
    /// Describes a [`Fact::NotUpgraded`](rowlock_model::cause::Fact::NotUpgraded): a connection
    /// took SQLite's read lock in step `read`, and could not upgrade it to the write lock in step
    /// `write` because of `obstacle`. The description ends with advice on how to avoid that.
    pub(super) fn not_upgraded(
        &self,
        read: usize,
        write: usize,
        obstacle: UpgradeObstacle,
    ) -> Phrase {
        let actor = self.actor(write);
        let is_switch = self.trace.cause.pattern == Some(Pattern::JournalSwitch);
        let attempt = if is_switch {
            phrase![
                actor,
                " read the file ",
                step(read),
                " to change its journal mode"
            ]
        } else {
            phrase![
                actor,
                " took a read lock ",
                step(read),
                " and needed the write lock ",
                step(write)
            ]
        };
        let reason = match obstacle {
            UpgradeObstacle::Writer(taken) => phrase![
                ", but ",
                self.actor(taken),
                " had taken the write lock ",
                step(taken),
                ". SQLite does not let a reader wait for that lock"
            ],
            UpgradeObstacle::Commit(commit) => phrase![
                ", but ",
                self.actor(commit),
                " had committed ",
                step(commit),
                ". SQLite does not let a transaction write from an old snapshot"
            ],
            UpgradeObstacle::OpenConnection => {
                ", but another connection had it open. To leave WAL mode, SQLite does not wait for other connections to close".into()
            }
        };
        let remedy = if is_switch {
            Phrase::from(
                "Retry the change, or set the journal mode once before other connections open the file",
            )
        } else {
            phrase![
                code("BEGIN IMMEDIATE"),
                " takes the write lock first, and can wait for it"
            ]
        };
        phrase![attempt, reason, ", whatever the busy timeout. ", remedy]
    }
}
