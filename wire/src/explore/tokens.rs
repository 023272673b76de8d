//! Finds and replaces *tokens*: the UUIDs and timestamps in requests and replies.
//!
//! They are recognized by their form, whether they are typed values or part of a text such as SQL
//! or JSON. A replacement keeps the notation of the original.

use std::sync::Arc;

use rowlock_engine::database::Response;
use rowlock_engine::protocol::{ClientReply, ClientRequest, ExtendedStatement};
use rowlock_model::{DbError, QueryResult, Value};
use rowlock_oracle::tokens::{Replace, replace_in_text};
pub(crate) use rowlock_oracle::tokens::{SECOND, Token, rewrite_text, uuid_version};

/// Data that may contain tokens, that is, UUIDs and timestamps.
pub(crate) trait Tokens: Sized {
    /// Returns a copy in which each UUID and timestamp is replaced by the result of `replace`,
    /// which must be of the same kind.
    fn map_tokens(&self, replace: Replace<'_>) -> Self;

    /// Returns the UUIDs and timestamps in the order of their occurrence.
    fn tokens(&self) -> Vec<Token> {
        let mut tokens = Vec::new();
        self.map_tokens(&mut |token| {
            tokens.push(token);
            token
        });
        tokens
    }

    /// Returns a copy with all UUIDs and timestamps set to zero, for comparisons that ignore them.
    fn masked(&self) -> Self {
        self.map_tokens(&mut |token| match token {
            Token::Uuid(_) => Token::Uuid(0),
            Token::Timestamp(_) => Token::Timestamp(0),
        })
    }
}

impl Tokens for Arc<str> {
    fn map_tokens(&self, replace: Replace<'_>) -> Arc<str> {
        replace_in_text(self, replace)
    }
}

impl<T: Tokens> Tokens for Arc<[T]> {
    fn map_tokens(&self, replace: Replace<'_>) -> Arc<[T]> {
        self.iter().map(|item| item.map_tokens(replace)).collect()
    }
}

impl Tokens for Value {
    fn map_tokens(&self, replace: Replace<'_>) -> Value {
        let mut timestamp = |micros| match replace(Token::Timestamp(micros)) {
            Token::Timestamp(new) => new,
            Token::Uuid(_) => unreachable!("a replacement has the kind of the original"),
        };
        match self {
            Value::Timestamp(micros) => Value::Timestamp(timestamp(*micros)),
            Value::TimestampTz(micros) => Value::TimestampTz(timestamp(*micros)),
            Value::Text(text) => Value::Text(text.map_tokens(replace)),
            Value::Array(items) => Value::Array(items.map_tokens(replace)),
            other => other.clone(),
        }
    }
}

impl Tokens for ClientRequest {
    fn map_tokens(&self, replace: Replace<'_>) -> ClientRequest {
        match self {
            ClientRequest::Query(sql) => ClientRequest::Query(sql.map_tokens(replace)),
            ClientRequest::Extended(statement, args) => {
                let statement = ExtendedStatement {
                    sql: statement.sql.map_tokens(replace),
                    ..statement.clone()
                };
                ClientRequest::Extended(statement, args.map_tokens(replace))
            }
        }
    }
}

fn replace_in_result(result: &mut QueryResult, replace: Replace<'_>) {
    result.rows = result.rows.map_tokens(replace);
    let mut notices = result.notices.to_vec();
    for notice in &mut notices {
        notice.message = notice.message.map_tokens(replace);
    }
    result.notices = notices.into();
}

fn replace_in_error(error: &mut DbError, replace: Replace<'_>) {
    for text in std::iter::once(&mut error.message).chain(&mut error.detail) {
        *text = text.map_tokens(replace);
    }
}

impl Tokens for ClientReply {
    fn map_tokens(&self, replace: Replace<'_>) -> ClientReply {
        let mut reply = self.clone();
        match &mut reply.response {
            Response::Exec(Ok(result)) => replace_in_result(result, replace),
            Response::Exec(Err(error)) | Response::Batch(Err(error)) => {
                replace_in_error(error, replace);
            }
            Response::Batch(Ok(batch)) => {
                for result in &mut batch.replies {
                    replace_in_result(result, replace);
                }
                if let Some(error) = &mut batch.error {
                    replace_in_error(error, replace);
                }
            }
        }
        for notification in &mut reply.report.notifications {
            notification.channel = notification.channel.map_tokens(replace);
            notification.payload = notification.payload.map_tokens(replace);
        }
        reply
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens(text: &str) -> Vec<Token> {
        Arc::<str>::from(text).tokens()
    }

    #[test]
    fn notations_of_one_instant_give_one_token() {
        let instant = vec![Token::Timestamp(86_400 * SECOND + 250_000)];
        for text in [
            "'1970-01-02 00:00:00.25'",
            r#"{"at":"1970-01-02T00:00:00.250Z"}"#,
            "1970-01-02 05:30:00.250000999+05:30",
            "1970-01-01T16:00:00.25-08",
        ] {
            assert_eq!(tokens(text), instant, "{text}");
        }
    }

    #[test]
    fn hashes_are_not_uuids() {
        assert_eq!(tokens("'d41d8cd98f00b204e9800998ecf8427e'"), []);
        assert_eq!(tokens("'0123456789ab4def8123456789abcdef00'"), []);
        assert_eq!(tokens("'0123456789ab4def8123456789abcdef'").len(), 1);
    }

    #[test]
    fn replacements_keep_the_notation() {
        let text = Arc::<str>::from(
            "job_0123456789AB4DEF8123456789ABCDEF 01234567-89ab-4def-8123-456789abcdef \
             1970-01-01T02:00:00+02:00",
        );
        let replaced = text.map_tokens(&mut |token| match token {
            Token::Uuid(uuid) => Token::Uuid(uuid - 1),
            Token::Timestamp(micros) => Token::Timestamp(micros + 5),
        });
        assert_eq!(
            &*replaced,
            "job_0123456789AB4DEF8123456789ABCDEE 01234567-89ab-4def-8123-456789abcdee \
             1970-01-01T02:00:00.000005+02:00"
        );
    }
}
