//! Inspects and compares the requests of a program, and the replies to them.

use std::hash::{DefaultHasher, Hash, Hasher};

use rowlock_engine::database::Response;
use rowlock_engine::protocol::{ClientRequest, ExtendedAction};
use rowlock_model::{Dialect, QueryResult, Value, sql_text};

use super::tokens::{Token, Tokens};

pub(super) fn sql_of(request: &ClientRequest) -> &str {
    match request {
        ClientRequest::Query(sql) => sql,
        ClientRequest::Extended(statement, _) => &statement.sql,
    }
}

pub(super) fn listens(request: &ClientRequest) -> bool {
    let sql = sql_of(request);
    // Every request passes through here, and splitting it costs much more than this search.
    if !sql.to_ascii_uppercase().contains("LISTEN") {
        return false;
    }
    let statements = sql_text::statements(sql, Dialect::Postgres).into_iter();
    let mut first_words =
        statements.filter_map(|range| sql_text::words(&sql[range], Dialect::Postgres).next());
    first_words.any(|word| word.eq_ignore_ascii_case("LISTEN"))
}

pub(super) fn describe_request(request: &ClientRequest) -> String {
    match request {
        ClientRequest::Query(sql) if sql.is_empty() => "Ping".to_owned(),
        ClientRequest::Query(sql) => sql.to_string(),
        ClientRequest::Extended(statement, args) => match statement.action {
            ExtendedAction::Sync => "Sync".to_owned(),
            ExtendedAction::Describe => format!("Parse: {}", statement.sql),
            ExtendedAction::Initialize { .. } => statement.sql.to_string(),
            ExtendedAction::Execute if args.is_empty() => statement.sql.to_string(),
            ExtendedAction::Execute => {
                let args: Vec<String> = args.iter().map(Value::to_string).collect();
                format!("{} [{}]", statement.sql, args.join(", "))
            }
        },
    }
}

/// Returns whether two requests differ at most in their parameters, timestamps and UUIDs, so that the
/// reply to one fits the other.
pub(super) fn are_interchangeable(a: &ClientRequest, b: &ClientRequest) -> bool {
    match (a.masked(), b.masked()) {
        (ClientRequest::Extended(a, _), ClientRequest::Extended(b, _)) => a == b,
        (a, b) => a == b,
    }
}

pub(super) fn hash_of(what: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    what.hash(&mut hasher);
    hasher.finish()
}

/// Returns the results of the statements that a response completes.
pub(super) fn results(response: &Response) -> &[QueryResult] {
    match response {
        Response::Exec(Ok(result)) => std::slice::from_ref(result),
        Response::Batch(Ok(batch)) => &batch.replies,
        Response::Exec(Err(_)) | Response::Batch(Err(_)) => &[],
    }
}

/// Returns `data` with all timestamps set to zero. UUIDs are kept, because they may be all that
/// distinguishes two jobs.
pub(super) fn timeless<T: Tokens>(data: &T) -> T {
    data.map_tokens(&mut |token| match token {
        Token::Timestamp(_) => Token::Timestamp(0),
        Token::Uuid(_) => token,
    })
}
