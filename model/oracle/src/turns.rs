//! Decides whether a request that a scan has recorded in a test behaves the same when it is sent
//! again without concurrency.
//!
//! If it does not, finding no race proves nothing. For example, the request may now be redirected
//! to a login page, and never reach the code that the test exercised.

use std::collections::BTreeSet;

use rowlock_model::Dialect;
use rowlock_model::sql_text::{Statement, Verb};

/// How a request behaved in the test that recorded it. It must behave the same when Rowlock sends
/// it again in a serial run, or else the search for races would not exercise the same code.
#[derive(Clone, Debug)]
pub struct KnownTurn {
    /// The index of the process that handles the request, among the processes of the case.
    pub process: usize,
    /// The HTTP status that the request got in its test.
    pub status: u16,
    /// Whether the request must commit a write, as it did in its test.
    pub writes: bool,
    /// The command and the table of each write that the request sent in its test, such as an
    /// `UPDATE` of `account`. If it no longer sends one of them, it has taken another branch than
    /// in its test, and that write is not checked for races.
    pub targets: Vec<(Verb, String)>,
    /// The positions in a serial order at which the request must behave like this.
    pub position: TurnPosition,
}

/// The positions in a serial order at which a request must behave as it did in its test. It may
/// behave differently elsewhere. For example, a request that deletes an order may get 404 if it
/// runs before the one that creates the order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TurnPosition {
    /// When the request runs after the requests that precede it in the list of [`KnownTurn`]s.
    AsListed,
    /// Both when the request runs after the requests that precede it in the list of [`KnownTurn`]s,
    /// and when it runs first.
    AsListedOrFirst,
    /// Only when the request runs first. The requests that precede it in the list of [`KnownTurn`]s
    /// were not part of its test, so its behavior after them is unknown.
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

/// The way in which a request that was sent again has behaved differently than in its test (see
/// [`KnownTurn`]). The variants are ordered from the most serious to the least.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Departure {
    /// The request got a different status than in its test, or no response.
    Status,
    /// The request wrote in its test, but committed no write when it was sent again.
    NoWrite,
    /// The request no longer sends a write with this command to this table, although it did in its
    /// test. That part of its work has therefore not been checked for races.
    Unwritten(Verb, String),
}

impl KnownTurn {
    /// Returns how the request has behaved differently than in its test, or `None` if it has
    /// behaved the same. `results` has its result in each serial run that may have had it at the
    /// required [`position`](Self::position), and `statements` is the SQL of those runs.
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

/// Returns the message for [`Departure::Unwritten`], which says that the request with this `title`
/// no longer sends a `verb` statement to `table`.
pub fn describe_unwritten(title: &str, verb: Verb, table: &str) -> String {
    format!(
        "{title} wrote `{table}` with {} in the test, but not when it was sent again, so that \
         write was not checked; a row may have expired, or the request may depend on a file or a \
         service whose state is no longer that of the test",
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
        // An upsert also counts as an `UPDATE`. The test may have run on SQLite, where the code
        // sends an `INSERT` and an `UPDATE`, while the same code uses one upsert on the database
        // that the race runs on.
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
