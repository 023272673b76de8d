//! Changes a program's statements on their way to the database, in order to test a suggested fix
//! without editing the program. For example, it adds `FOR UPDATE` to a query, or wraps statements
//! in a transaction. The simulators and the real servers share this code.

use std::fmt::Debug;

use crate::sql_text::Statement;
use crate::sql_text::TransactionControl::{Commit, Rollback};
use crate::{DbError, Dialect, ErrorClass, Value, sql_text};

/// Decides how a program's statements are changed before they reach the database, in order to test
/// a suggested fix.
pub trait Rewriter: Debug + Send + Sync {
    /// Returns the change to make to the statement `sql` with the arguments `args`, or `None` to
    /// send it unchanged. If the statement comes from a scenario's SQL script, `step` has the name
    /// of its process and the name of its step.
    fn rewrite(&self, step: Option<(&str, &str)>, sql: &str, args: &[Value]) -> Option<Rewrite>;

    /// Returns whether a program that fails after this error should not be reported for that. A fix
    /// can introduce an error that the unchanged program does not handle yet, such as a
    /// serialization failure.
    fn excuses(&self, error: &DbError) -> bool;
}

/// The change to one statement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rewrite {
    /// The statement with which to start a transaction before this one, such as `BEGIN`. It is not
    /// sent if the client is already in a transaction. The added transaction lasts until the client
    /// commits or rolls back, sends the rewritten statement again, or has finished its work.
    pub begin: Option<&'static str>,
    /// Whether the transaction stays open until the client has finished its work or rolls back,
    /// even if the client commits or sends the rewritten statement again. This imitates wrapping
    /// the code in an outer transaction block, in which inner blocks do not really commit.
    pub encloses: bool,
    /// Additional statements to run before the rewritten one, such as `LOCK TABLE`.
    pub before: Vec<String>,
    /// The statement that ends the transaction or releases the locks from `begin` and `before`,
    /// such as `UNLOCK TABLES`, if they are meant for this one statement only. It runs before the
    /// client's next statement, or when the client has finished its work.
    pub after: Option<&'static str>,
    /// The SQL to send instead of the client's statement, or `None` to send the original.
    pub sql: Option<String>,
}

/// The transaction state of a session, as far as its statements show it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct TransactionState {
    /// Whether the client has started a transaction.
    is_explicit: bool,
    /// Whether MySQL's `autocommit` is off.
    is_manual: bool,
    /// Whether a [`Rewrite`] has started a transaction.
    is_added: bool,
    /// Whether the last statement in the transaction that a [`Rewrite`] has started has failed.
    has_failed: bool,
    /// Whether the transaction must stay open even if the client commits, because the fix being
    /// tested wraps the client's work in one outer transaction. See [`Rewrite::encloses`].
    encloses: bool,
    /// The [`Rewrite::after`] that has yet to run.
    after: Option<&'static str>,
}

/// A statement without any visible effect. It is sent instead of a client's `BEGIN` or `COMMIT`
/// that must not reach the server, so that the client still gets a reply.
const NO_OP: &str = "SAVEPOINT rowlock_fix";

fn upper_words(sql: &str, dialect: Dialect) -> Vec<String> {
    let words = sql_text::words(sql, dialect).take(4);
    words.map(str::to_ascii_uppercase).collect()
}

impl TransactionState {
    /// Returns whether the client itself has a transaction open, either explicitly or because it
    /// has turned off MySQL's `autocommit`. A transaction that a [`Rewrite`] has added does not
    /// count.
    pub fn is_open(self) -> bool {
        self.is_explicit || self.is_manual
    }

    /// Returns whether `sql` is a `COMMIT` that must not be sent to the server, because a fix keeps
    /// an [enclosing transaction](Rewrite::encloses) open.
    fn withholds(self, sql: &str, dialect: Dialect) -> bool {
        self.encloses && upper_words(sql, dialect) == ["COMMIT"]
    }

    /// Updates the state for the statements in `sql` that the client has sent, such as `BEGIN`,
    /// `COMMIT` and `SET autocommit`.
    pub fn advance(&mut self, sql: &str, dialect: Dialect) {
        if self.withholds(sql, dialect) {
            self.is_explicit = false;
            self.is_added = true;
            return;
        }
        for range in sql_text::statements(sql, dialect) {
            let text = &sql[range];
            let words = upper_words(text, dialect);
            match Vec::from_iter(words.iter().map(String::as_str))[..] {
                ["BEGIN", ..] | ["START", "TRANSACTION", ..] => self.is_explicit = true,
                ["ROLLBACK", "TO", ..] | ["ROLLBACK", _, "TO", ..] => {}
                ["COMMIT" | "ROLLBACK" | "END" | "ABORT", ..] => {
                    // `AND CHAIN` begins the next transaction. PostgreSQL rejects it outside one.
                    let statement = Statement::parse(text, dialect);
                    let chains = matches!(
                        statement.and_then(|statement| statement.transaction_control()),
                        Some(Commit { chains: true } | Rollback { chains: true })
                    );
                    let can_chain =
                        self.is_explicit || self.is_added || dialect != Dialect::Postgres;
                    self.is_explicit = chains && can_chain;
                    self.is_added = false;
                    self.encloses = false;
                }
                ["SET", "AUTOCOMMIT", value] | ["SET", "SESSION", "AUTOCOMMIT", value] => {
                    self.is_manual = matches!(value, "0" | "OFF" | "FALSE");
                }
                _ => {}
            }
        }
    }

    /// Returns the statements to send to the server for the client's statement `sql`, with
    /// `rewrite` applied.
    ///
    /// The caller must then call [`begin_added`](Self::begin_added) if it has sent the plan's
    /// `begin`, and pass the client's statement to [`advance`](Self::advance).
    pub fn plan(&mut self, sql: &str, rewrite: Rewrite, dialect: Dialect) -> Plan {
        let end = self.after.and_then(|_| self.end_added());
        let mut next = *self;
        next.advance(sql, dialect);
        let begin = rewrite.begin.filter(|_| !self.encloses);
        let mut plan = Plan {
            end,
            begin: begin.filter(|_| !next.is_open()),
            before: rewrite.before,
            sql: rewrite.sql,
            tag: None,
        };
        if next.is_added && next.is_open() {
            let words = upper_words(sql, dialect);
            plan.tag = match Vec::from_iter(words.iter().map(String::as_str))[..] {
                ["BEGIN"] => Some("BEGIN"),
                ["START", "TRANSACTION"] => Some("START TRANSACTION"),
                _ => None,
            };
            if plan.tag.is_some() {
                // The client sends `BEGIN` while an added transaction is open. Let that transaction
                // continue as the client's own, as if the client had begun it earlier.
                plan.sql = Some(NO_OP.to_owned());
                self.is_added = false;
            }
        }
        if self.withholds(sql, dialect) {
            plan.sql = Some(NO_OP.to_owned());
            plan.tag = Some("COMMIT");
        }
        if begin.is_some() || next.is_open() {
            plan.end = end.or_else(|| self.end_added());
        }
        self.after = rewrite.after;
        // With `autocommit` off, a transaction cannot be kept open by suppressing `COMMIT`, because
        // MySQL also commits when the client turns `autocommit` on again.
        self.encloses |= rewrite.encloses && !next.is_manual;
        plan
    }

    /// Returns whether a [`Rewrite`] has opened a transaction or taken a lock that has yet to be
    /// ended or released.
    pub fn is_added(self) -> bool {
        self.is_added || self.after.is_some()
    }

    /// Notes that a [`Rewrite`] has started a transaction.
    pub fn begin_added(&mut self) {
        self.is_added = true;
    }

    /// Returns the statement that ends the transaction, or releases the lock, that a [`Rewrite`]
    /// has added. Returns `None` if there is none. The transaction is rolled back if its last
    /// statement has failed, as it would be when an exception leaves a transaction block, and is
    /// committed otherwise.
    pub fn end_added(&mut self) -> Option<&'static str> {
        let after = self.after.take();
        let end = std::mem::take(&mut self.is_added).then(|| {
            self.encloses = false;
            if std::mem::take(&mut self.has_failed) {
                "ROLLBACK"
            } else {
                "COMMIT"
            }
        });
        end.or(after)
    }

    /// Updates the transaction state after a statement of the client has ended. `error` is `None`
    /// if the statement has succeeded. A lost connection resets the state.
    pub fn complete(&mut self, error: Option<&DbError>) {
        if error.is_some_and(|error| error.class == ErrorClass::ConnectionLost) {
            *self = TransactionState::default();
        }
        self.has_failed = self.is_added && error.is_some();
    }
}

/// The statements to send to the server in place of one statement of the client. They are sent in
/// the order of the fields: `end`, `begin`, `before`, and then the statement itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The statement that ends a transaction or releases a lock that an earlier [`Rewrite`] has
    /// added, such as `COMMIT`.
    pub end: Option<&'static str>,
    /// The statement that starts a transaction which the client has not asked for, such as `BEGIN`.
    pub begin: Option<&'static str>,
    /// Additional statements to run before the client's statement, such as `LOCK TABLE`.
    pub before: Vec<String>,
    /// The text to send in place of the client's.
    pub sql: Option<String>,
    /// The command tag that the client expects, if its `BEGIN` or `COMMIT` has been replaced.
    pub tag: Option<&'static str>,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the statements that the server receives for the client's space-separated
    /// `statements`, if a fix starts a transaction before each `SELECT`.
    fn sent(statements: &str, encloses: bool) -> String {
        let mut state = TransactionState::default();
        let mut all = Vec::new();
        for sql in statements.split(' ') {
            let rewrite = (sql == "SELECT").then(|| Rewrite {
                begin: Some("BEGIN"),
                encloses,
                ..Rewrite::default()
            });
            let plan = state.plan(sql, rewrite.unwrap_or_default(), Dialect::Postgres);
            all.extend(plan.end.into_iter().chain(plan.begin));
            if plan.begin.is_some() {
                state.begin_added();
            }
            all.extend(plan.sql.is_none().then_some(sql));
            state.advance(sql, Dialect::Postgres);
        }
        all.extend(state.end_added());
        all.join(" ")
    }

    #[test]
    fn what_is_added_for_one_statement_ends_before_the_next() {
        for (begin, after) in [(Some("BEGIN"), "COMMIT"), (None, "UNLOCK TABLES")] {
            let mut state = TransactionState::default();
            let rewrite = Rewrite {
                begin,
                after: Some(after),
                ..Rewrite::default()
            };
            let plan = state.plan("DROP TABLE t", rewrite, Dialect::Postgres);
            if plan.begin.is_some() {
                state.begin_added();
            }
            let next = state.plan("BEGIN", Rewrite::default(), Dialect::Postgres);
            assert_eq!((next.end, next.sql), (Some(after), None));
            assert_eq!(state.end_added(), None);
        }
    }

    #[test]
    fn a_chained_transaction_is_open() {
        for (sql, dialect, is_open) in [
            ("BEGIN; COMMIT AND CHAIN", Dialect::Postgres, true),
            ("BEGIN; rollback work and chain", Dialect::Postgres, true),
            ("BEGIN; COMMIT AND NO CHAIN", Dialect::Postgres, false),
            ("BEGIN; END AND CHAIN; END", Dialect::Postgres, false),
            ("COMMIT AND CHAIN", Dialect::Postgres, false),
            ("COMMIT AND CHAIN", Dialect::MySql, true),
        ] {
            let mut state = TransactionState::default();
            state.advance(sql, dialect);
            assert_eq!(state.is_open(), is_open, "{sql}");
        }
    }

    #[test]
    fn an_enclosing_transaction_outlasts_commits_and_repetitions() {
        let nested = "SELECT BEGIN INSERT COMMIT DELETE";
        assert_eq!(sent(nested, false), "BEGIN SELECT INSERT COMMIT DELETE");
        assert_eq!(sent(nested, true), "BEGIN SELECT INSERT DELETE COMMIT");
        let joined = sent("BEGIN SELECT COMMIT SELECT BEGIN DELETE COMMIT", true);
        assert_eq!(joined, "BEGIN SELECT SELECT DELETE COMMIT");
        let undone = sent("SELECT BEGIN ROLLBACK BEGIN COMMIT", true);
        assert_eq!(undone, "BEGIN SELECT ROLLBACK BEGIN COMMIT");
    }
}
