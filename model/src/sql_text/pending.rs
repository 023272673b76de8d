//! Follows the writes of an open transaction through its savepoints.

use super::TransactionControl;

/// The writes that a transaction would commit now. `T` is what the caller needs to know about a write.
#[derive(Debug, Default)]
pub struct PendingWrites<T> {
    writes: Vec<T>,
    /// The name of each savepoint, with the number of writes that precede it.
    savepoints: Vec<(String, usize)>,
}

impl<T> PendingWrites<T> {
    /// Records a write.
    pub fn push(&mut self, write: T) {
        self.writes.push(write);
    }

    /// Applies a successful transaction control statement, such as `COMMIT` or `ROLLBACK TO`, whose
    /// command tag is `tag`. Returns the writes that it has committed, if any. A savepoint that was
    /// never recorded is assumed to precede all writes.
    pub fn apply(&mut self, control: TransactionControl, tag: &str) -> Vec<T> {
        let position = |name| {
            self.savepoints
                .iter()
                .rposition(|(known, _)| *known == name)
        };
        match control {
            // PostgreSQL answers the `COMMIT` of a failed transaction with this tag.
            TransactionControl::Commit { .. } if tag != "ROLLBACK" => return self.end(),
            TransactionControl::Commit { .. } | TransactionControl::Rollback { .. } => {
                self.end();
            }
            TransactionControl::Savepoint(name) => self.savepoints.push((name, self.writes.len())),
            TransactionControl::RollbackTo(name) => {
                self.savepoints
                    .truncate(position(name).map_or(0, |at| at + 1));
                self.writes
                    .truncate(self.savepoints.last().map_or(0, |(_, count)| *count));
            }
            TransactionControl::Release(name) => {
                self.savepoints.truncate(position(name).unwrap_or(0))
            }
            TransactionControl::Begin => {}
        }
        Vec::new()
    }

    /// Ends the transaction, and returns its writes.
    pub fn end(&mut self) -> Vec<T> {
        self.savepoints.clear();
        std::mem::take(&mut self.writes)
    }
}
