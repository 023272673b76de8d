//! Finds out where the isolation level of a statement comes from, and raises the level there.
//!
//! The server says at which level a statement has run. The SQL only shows which earlier statement
//! has asked for that level.

use rowlock_model::sql_text::TransactionControl::{Begin, Commit, Rollback};
use rowlock_model::sql_text::{LevelChoice, Statement};
use rowlock_model::{Dialect, Isolation};

use super::history::{History, Sent};

impl<'a> History<'a> {
    /// Returns the isolation level at which `sent` has run.
    pub(super) fn level(&self, sent: &Sent<'a>) -> Isolation {
        let reported = self.violation.level_at(sent.event);
        let chosen = || Some(self.choice(sent)?.1.level);
        reported.or_else(chosen).unwrap_or(sent.process.isolation)
    }

    /// Returns the statement in which the level of `sent` must be changed, or `None` if that level
    /// is the default of the sessions.
    pub(super) fn level_origin(&self, sent: &Sent<'a>) -> Option<&Sent<'a>> {
        if let Some((chooser, _)) = self.choice(sent) {
            return Some(chooser);
        }
        if self.level(sent) == sent.process.isolation {
            return None;
        }
        // The level comes from something that the run does not show, such as an option of the
        // connection or a setting of the database. PostgreSQL's `BEGIN` overrides all of those.
        let transaction = self.transaction_at(sent.session, sent.event);
        let first = transaction.first().copied();
        first.filter(|first| first.parts().any(|part| can_name_level(&part)))
    }

    /// Returns the statement that has chosen the level of `sent`, and its choice.
    fn choice(&self, sent: &Sent<'a>) -> Option<(&Sent<'a>, LevelChoice)> {
        let session = self.session_until(sent.session, sent.event);
        let requests = Vec::from_iter(session.iter().map(|sent| sent.statement.source()));
        let reported = self.violation.level_at(sent.event);
        let (at, choice) = last_choice(&requests, sent.statement.dialect(), reported)?;
        Some((session[at], choice))
    }
}

/// Returns the choice of a level that applies to the last of a session's `requests`, with the index
/// of the request that makes it. If the server has `reported` a level, only a choice of that level counts.
fn last_choice(
    requests: &[&str],
    dialect: Dialect,
    reported: Option<Isolation>,
) -> Option<(usize, LevelChoice)> {
    let mut for_session = None;
    let mut for_transaction = None;
    for (at, sql) in requests.iter().enumerate() {
        let is_last = at + 1 == requests.len();
        for statement in Statement::batch(sql, dialect) {
            let control = statement.transaction_control();
            match statement.level_choice() {
                Some(choice) if choice.is_for_session => for_session = Some((at, choice)),
                Some(choice) => for_transaction = Some((at, choice)),
                None if is_last => {}
                None => {
                    if let Some(Commit { chains: false } | Rollback { chains: false }) = control {
                        for_transaction = None;
                    }
                }
            }
        }
    }
    let mut choices = for_transaction.into_iter().chain(for_session);
    choices.find(|(_, choice)| reported.is_none_or(|level| level == choice.level))
}

/// Returns whether `statement` begins a transaction and accepts the clause `ISOLATION LEVEL`.
fn can_name_level(statement: &Statement<'_>) -> bool {
    statement.dialect() == Dialect::Postgres && statement.transaction_control() == Some(Begin)
}

/// Returns the request `sql` with every weaker level that it chooses replaced by `level`. If it chooses
/// none, its `BEGIN` gets that level. Returns `None` if there is nothing to change.
pub(super) fn with_level(sql: &str, dialect: Dialect, level: Isolation) -> Option<String> {
    let statements = Vec::from_iter(Statement::batch(sql, dialect));
    let choices = Vec::from_iter(statements.iter().filter_map(Statement::level_choice));
    let mut text = sql.to_owned();
    if choices.is_empty() {
        let begin = statements.iter().find(|part| can_name_level(part))?;
        let clause = format!(" ISOLATION LEVEL {}", level.name().to_uppercase());
        text.insert_str(begin.bytes(0..begin.tokens().len()).end, &clause);
    }
    for choice in choices.iter().rev().filter(|choice| choice.level < level) {
        text.replace_range(choice.bytes.clone(), &choice.text_for(level));
    }
    (text != sql).then_some(text)
}

#[cfg(test)]
mod tests {
    use Isolation::{ReadCommitted, RepeatableRead, Serializable};

    use super::*;

    #[test]
    fn a_choice_lasts_for_its_transaction_or_its_session() {
        let chooser = |requests: &[&str], reported| {
            last_choice(requests, Dialect::Postgres, reported).map(|(at, _)| at)
        };
        let session = "SET default_transaction_isolation = 'repeatable read'";
        let begin = "BEGIN ISOLATION LEVEL REPEATABLE READ";
        let query = "SELECT 1";
        assert_eq!(chooser(&[begin, session, query], None), Some(0));
        assert_eq!(chooser(&[session, begin, query], None), Some(1));
        assert_eq!(chooser(&[session, begin, "COMMIT", query], None), Some(0));
        assert_eq!(chooser(&[begin, "COMMIT", query], None), None);
        assert_eq!(chooser(&[begin, "COMMIT AND CHAIN", query], None), Some(0));
        let batch = format!("{begin}; {query}; COMMIT");
        assert_eq!(chooser(&[&batch], Some(RepeatableRead)), Some(0));
        let reset = [session, "RESET ALL", query];
        assert_eq!(chooser(&reset, Some(ReadCommitted)), None);
    }

    #[test]
    fn a_level_is_raised_and_never_lowered() {
        for (sql, level, expected) in [
            (
                "begin isolation level repeatable read read write;",
                Serializable,
                Some("begin isolation level SERIALIZABLE read write;"),
            ),
            (
                "BEGIN; SET TRANSACTION ISOLATION LEVEL READ COMMITTED",
                RepeatableRead,
                Some("BEGIN; SET TRANSACTION ISOLATION LEVEL REPEATABLE READ"),
            ),
            (
                "START TRANSACTION; -- spend",
                Serializable,
                Some("START TRANSACTION ISOLATION LEVEL SERIALIZABLE; -- spend"),
            ),
            ("BEGIN ISOLATION LEVEL SERIALIZABLE", RepeatableRead, None),
            (
                "SELECT 'ISOLATION LEVEL READ COMMITTED'",
                Serializable,
                None,
            ),
        ] {
            let found = with_level(sql, Dialect::Postgres, level);
            assert_eq!(found.as_deref(), expected, "{sql}");
        }
        assert_eq!(with_level("BEGIN", Dialect::MySql, Serializable), None);
    }
}
