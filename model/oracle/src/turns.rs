//! Decides whether a request behaves in the serial runs as it did in its test.
//!
//! If it does not, the absence of a race means nothing. It may have been redirected to a login page,
//! for example.

use std::collections::BTreeSet;

use rowlock_model::Dialect;
use rowlock_model::sql_text::{Statement, Verb};

/// The result of a request in its test, which it must have again in the same order.
#[derive(Clone, Debug)]
pub struct KnownTurn {
    /// The index of its process.
    pub process: usize,
    /// The status of its response.
    pub status: u16,
    /// Whether it must commit a statement that writes.
    pub writes: bool,
    /// The command and the table of each of its writes. If it no longer sends one, it has taken another
    /// branch than in its test, and its race is not complete.
    pub targets: Vec<(Verb, String)>,
    /// Where in a serial order it must have this result.
    pub position: TurnPosition,
}

/// Where in a serial order a [`KnownTurn`] applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TurnPosition {
    /// After the turns that are listed before it.
    AsListed,
    /// There, and also if it comes first.
    AsListedOrFirst,
    /// Only if it comes first, because its test did not send the requests that are listed before it.
    First,
}

/// What a request has done in one serial run.
#[derive(Clone, Copy, Debug)]
pub struct TurnResult {
    /// The status of its response, if there was one.
    pub status: Option<u16>,
    /// Whether it has committed a write.
    pub has_written: bool,
}

/// How a request has departed from its [`KnownTurn`], from the gravest way to the least.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Departure {
    /// It got another status, or no response.
    Status,
    /// It committed no write.
    NoWrite,
    /// No write with this command named this table, so a part of its work has not been raced.
    Unwritten(Verb, String),
}

impl KnownTurn {
    /// Returns how the request has departed from its test, if it has. `results` has an element for each
    /// serial run that may have had it in its position, and `statements` is the SQL of those runs.
    pub fn departure<'a>(
        &self,
        results: &[TurnResult],
        statements: impl IntoIterator<Item = &'a str>,
        dialect: Dialect,
    ) -> Option<Departure> {
        let is_met = |condition: &dyn Fn(&TurnResult) -> bool| match self.position {
            TurnPosition::AsListedOrFirst => results.iter().all(condition),
            TurnPosition::AsListed | TurnPosition::First => results.iter().any(condition),
        };
        let has_status = |result: &TurnResult| result.status == Some(self.status);
        if !is_met(&has_status) {
            return Some(Departure::Status);
        }
        if self.writes && !is_met(&|result| has_status(result) && result.has_written) {
            return Some(Departure::NoWrite);
        }
        let named = targets_of(statements, dialect);
        let unwritten = self.targets.iter().find(|write| !named.contains(*write));
        unwritten.map(|(verb, table)| Departure::Unwritten(*verb, table.clone()))
    }
}

/// Explains [`Departure::Unwritten`] for the request with this title.
pub fn describe_unwritten(title: &str, verb: Verb, table: &str) -> String {
    format!(
        "{title} wrote `{table}` with {} in the test, but not when it was sent again; a row may have \
         expired, or the request may depend on a file or a service, which a race does not reset",
        verb.keyword()
    )
}

/// Returns the command of each write in some statements, with the name of its table in lowercase.
fn targets_of<'a>(
    statements: impl IntoIterator<Item = &'a str>,
    dialect: Dialect,
) -> BTreeSet<(Verb, String)> {
    let statements = statements
        .into_iter()
        .flat_map(|sql| Statement::batch(sql, dialect));
    let mut targets = BTreeSet::new();
    for statement in statements {
        // Code that sends an `INSERT` and an `UPDATE` to SQLite may use an upsert on the server of the races.
        let is_upsert = statement.has_phrase(&["do", "update"])
            || statement.has_phrase(&["duplicate", "key", "update"]);
        for write in statement.writes() {
            let table = write.table.name.to_lowercase();
            targets.extend(is_upsert.then(|| (Verb::Update, table.clone())));
            targets.insert((write.verb, table));
        }
    }
    targets
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upsert_also_counts_as_an_update() {
        for (clause, verbs) in [("NOTHING", 1), ("UPDATE SET n = 2", 2)] {
            let sql = format!("INSERT INTO t VALUES (1) ON CONFLICT (n) DO {clause}");
            assert_eq!(targets_of([&*sql], Dialect::Postgres).len(), verbs);
        }
    }

    const WRITE: &str = r#"UPDATE public."Account" SET n = 1"#;

    fn departure(position: TurnPosition, results: &[(u16, bool)], sql: &str) -> Option<Departure> {
        let turn = KnownTurn {
            process: 0,
            status: 200,
            writes: true,
            targets: vec![(Verb::Update, "account".to_owned())],
            position,
        };
        let results = results.iter().map(|&(status, has_written)| TurnResult {
            status: Some(status),
            has_written,
        });
        turn.departure(&Vec::from_iter(results), [sql], Dialect::Postgres)
    }

    #[test]
    fn the_gravest_departure_is_named() {
        let of = |result, sql| departure(TurnPosition::AsListed, &[result], sql);
        let unwritten = Some(Departure::Unwritten(Verb::Update, "account".to_owned()));
        assert_eq!(of((200, true), WRITE), None);
        assert_eq!(of((302, false), ""), Some(Departure::Status));
        assert_eq!(of((200, false), ""), Some(Departure::NoWrite));
        assert_eq!(of((200, true), "UPDATE session SET n = 1"), unwritten);
        assert_eq!(of((200, true), "SELECT n FROM account"), unwritten);
        assert_eq!(of((200, true), "INSERT INTO account VALUES (1)"), unwritten);
        assert_eq!(
            of((200, true), "SELECT n FROM account FOR UPDATE"),
            unwritten
        );
        let nested = "WITH paid AS (UPDATE account SET n = 1) SELECT 1";
        assert_eq!(of((200, true), nested), None);
    }

    #[test]
    fn a_request_that_may_come_first_must_agree_in_every_order() {
        let results = [(200, true), (404, false)];
        assert_eq!(departure(TurnPosition::AsListed, &results, WRITE), None);
        assert_eq!(departure(TurnPosition::First, &results, WRITE), None);
        assert_eq!(
            departure(TurnPosition::AsListedOrFirst, &results, WRITE),
            Some(Departure::Status)
        );
    }
}
