//! Follows the savepoints of a transaction, because a portal ends with the rollback of the savepoint
//! in which it was created.

use rowlock_model::{Dialect, sql_text};

use super::Connection;
use super::lexer::{Lexer, Token};

impl Connection {
    /// Drops the portals and savepoints of a transaction that has ended.
    pub(super) fn end_transaction(&mut self) {
        self.portals.clear();
        self.savepoints.clear();
    }

    /// Applies the statement at position `at` of `sql`, which has succeeded with the command tag
    /// `SAVEPOINT`, `RELEASE` or `ROLLBACK`.
    pub(super) fn track_savepoint(&mut self, tag: &str, sql: &str, at: usize) {
        let ranges = sql_text::statements(sql, Dialect::Postgres);
        let statement = ranges.get(at).map_or("", |range| &sql[range.clone()]);
        let tokens = Vec::from_iter(Lexer::new(statement));
        let name = tokens.iter().rev().find_map(Token::text);
        let name = name.unwrap_or_default();
        let outer = self.savepoints.iter().rposition(|known| known == name);
        match (tag, outer) {
            ("SAVEPOINT", _) => self.savepoints.push(name.to_owned()),
            // `ROLLBACK TO SAVEPOINT` has the same tag, but does not end the transaction.
            ("ROLLBACK", _) if !tokens.iter().any(|token| token.is_word("to")) => {
                self.end_transaction();
            }
            ("ROLLBACK", Some(outer)) => {
                self.savepoints.truncate(outer + 1);
                self.portals.retain(|_, portal| portal.level <= outer);
            }
            (_, Some(outer)) => {
                self.savepoints.truncate(outer);
                for portal in self.portals.values_mut() {
                    portal.level = portal.level.min(outer);
                }
            }
            (_, None) => {}
        }
    }
}
