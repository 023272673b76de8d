//! Detects the changes that the connect script of a process makes before the search begins.

use rowlock_engine::database::{BoxedEngine, Progress, Request};
use rowlock_model::sql_text::Statement;

use super::config::Actor;

/// A change that a connect script (the SQL that runs on each new session) makes to the database. It
/// could fail if another process ran at the same time, but the search does not check that, because
/// the scripts of the initial sessions run one after another before it begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectChange {
    Schema,
    /// SQLite's journal mode.
    JournalMode,
}

fn requested_change(statement: &Statement<'_>) -> Option<ConnectChange> {
    if statement.requested_journal_mode().is_some() {
        Some(ConnectChange::JournalMode)
    } else {
        statement.changes_schema().then_some(ConnectChange::Schema)
    }
}

/// Returns the changes that the connect script of `actor` would make now.
///
/// A statement such as `CREATE TABLE IF NOT EXISTS` may change nothing. To see the effect of each
/// statement, this function runs each in a transaction of its own, on a copy of the database.
pub(super) fn changes(db: &BoxedEngine, actor: &Actor) -> Vec<ConnectChange> {
    let script = actor.connect.as_deref().unwrap_or_default();
    let statements = || Statement::batch(script, db.dialect());
    let mut changes = Vec::new();
    if statements().all(|statement| requested_change(&statement).is_none()) {
        return changes;
    }
    let mut copy = db.clone();
    let session = copy.connect(actor.isolation);
    for statement in statements().filter(|statement| statement.transaction_control().is_none()) {
        let version = copy.committed_version();
        let sql = statement.text(0..statement.tokens().len());
        let Progress::Done(response) = copy.submit(session, &Request::Batch(sql.into())) else {
            break;
        };
        // Count a failed statement as a change too, because it may succeed as part of the whole
        // script.
        if copy.committed_version() != version || response.error().is_some() {
            changes.extend(requested_change(&statement));
        }
    }
    changes
}
