//! Finds out what a request of a producer, the program that adds jobs to the queue, has done toward its job.

use rowlock_engine::protocol::{ClientReply, ClientRequest, ExtendedAction};
use rowlock_model::sql_text::{Statement, Token, Verb};
use rowlock_model::{Dialect, TransactionStatus};
use rowlock_sql_postgres::plan::oid::is_builtin_function;
use rowlock_sql_postgres::plan::qualified::quote_identifier;
use rowlock_testbed::programs::{Finished, Outcome, Transaction};

use crate::explore::requests::sql_of;

/// Records the reply to a request in the `transaction` of its session, and returns the outcome of that request.
pub(super) fn record(
    transaction: &mut Transaction,
    request: &ClientRequest,
    reply: &ClientReply,
    dialect: Dialect,
) -> Outcome {
    let (executes, awaits_sync) = match request {
        ClientRequest::Query(_) => (true, false),
        ClientRequest::Extended(step, _) => (
            step.action != ExtendedAction::Describe,
            dialect == Dialect::Postgres && !step.syncs,
        ),
    };
    let error = reply.response.error();
    let finished = Finished {
        sql: if executes { sql_of(request) } else { "" },
        results: reply.response.replies(),
        error,
        is_idle: reply.report.status == TransactionStatus::Idle
            && (error.is_some() || !awaits_sync),
    };
    transaction.record(finished, dialect, can_add_job)
}

/// Returns whether a statement writes rows, sends a notification, or runs code that may do so, as in
/// `SELECT add_job(1)`.
pub fn can_add_job(statement: &Statement<'_>) -> bool {
    let may_write = |(name, first_argument): (&str, usize)| {
        let before = |distance| {
            statement
                .tokens()
                .get(first_argument.checked_sub(distance)?)
        };
        let has_other_schema = before(3) == Some(&Token::Symbol('.'))
            && before(4).and_then(Token::name) != Some("pg_catalog");
        let name = name.to_ascii_lowercase();
        // A word such as `in` or `exists` precedes a parenthesis without being a function.
        let is_keyword =
            matches!(before(2), Some(Token::Word(_))) && quote_identifier(&name) != name;
        has_other_schema || name == "pg_notify" || !(is_keyword || is_builtin_function(&name))
    };
    !statement.writes().is_empty()
        || statement.is(0, &["call", "do", "execute", "notify"])
        || (statement.verb() == Verb::Select && statement.functions().any(may_write))
}

#[cfg(test)]
mod tests {
    use rowlock_model::QueryResult;

    use super::*;

    #[test]
    fn only_the_commit_of_a_statement_that_can_write_adds_a_job() {
        use Outcome::{Committed, LookedUp, Nothing, Uncommitted};
        for (script, expected) in [
            ("SELECT 1; SELECT now(); COMMIT", Nothing),
            ("SELECT count(*) FROM job WHERE id IN (1); COMMIT", LookedUp),
            ("BEGIN; SELECT pg_catalog.now() FROM job", LookedUp),
            ("SELECT queue.create(1); COMMIT", Committed),
            (r#"SELECT "add-job"(1); COMMIT"#, Committed),
            ("INSERT INTO job VALUES (1)", Uncommitted),
            ("INSERT INTO job VALUES (1); ROLLBACK; COMMIT", Uncommitted),
            (
                "SAVEPOINT s; CALL add(1); ROLLBACK TO s; COMMIT",
                Uncommitted,
            ),
            ("CALL add(1); SAVEPOINT s; ROLLBACK TO s; COMMIT", Committed),
            (
                "INSERT INTO job VALUES (1) ON CONFLICT DO NOTHING; COMMIT",
                Committed,
            ),
            ("SELECT * FROM queue.add_job(1); COMMIT", Committed),
        ] {
            let results = Vec::from_iter(script.split(';').map(|_| QueryResult::default()));
            let request = Finished {
                sql: script,
                results: &results,
                error: None,
                is_idle: false,
            };
            let outcome = Transaction::default().record(request, Dialect::Postgres, can_add_job);
            assert_eq!(outcome, expected, "{script}");
        }
    }
}
