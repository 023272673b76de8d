//! Repeats a step of the extended query protocol as a program has sent it.

use rowlock_model::extended::Extended;
use rowlock_model::{DbError, QueryResult, Value};

use super::decode::Format;
use super::frontend::{self, frame};
use super::{PostgresConn, message};

/// The type byte of `CloseComplete`, the last reply to a step that no `Sync` follows.
const CLOSE_COMPLETE: u8 = b'3';

/// Returns the format and the bytes of an argument. Values are sent as text, which the server reads
/// as whichever type the parameter has. Bytes are either a `bytea` or the binary form of a type that
/// Rowlock could not decode, so they are sent as they are.
fn parameter(value: &Value) -> (Format, Option<Vec<u8>>) {
    match value {
        Value::Null => (Format::Text, None),
        Value::Bytes(bytes) => (Format::Binary, Some(bytes.to_vec())),
        value => (Format::Text, Some(input_text(value).into_bytes())),
    }
}

/// Formats a value for its type's input function (manual, "Array Value Input").
fn input_text(value: &Value) -> String {
    let Value::Array(items) = value else {
        return value.to_string();
    };
    let items = items.iter().map(|item| match item {
        Value::Null | Value::Array(_) => input_text(item),
        item => {
            let escaped = item.to_string().replace('\\', "\\\\").replace('"', "\\\"");
            format!("\"{escaped}\"")
        }
    });
    format!("{{{}}}", Vec::from_iter(items).join(","))
}

impl PostgresConn {
    /// See [`DriverConnection::repeat`](crate::session::DriverConnection::repeat).
    pub(super) async fn repeat_extended(
        &mut self,
        sql: &str,
        args: &[Value],
        step: &Extended,
    ) -> Result<QueryResult, DbError> {
        let sql = step.parsed_sql.as_deref().unwrap_or(sql);
        let mut request = frontend::parse_as("", &self.target.adapt(sql), &step.parameter_types);
        request.extend(match step.parsed_sql {
            Some(_) => frontend::close_statement(""),
            None => {
                let parameters = Vec::from_iter(args.iter().map(parameter));
                frontend::execute_with("", "", &parameters, Format::Binary)
            }
        });
        let mut messages;
        if step.omits_sync {
            request.extend(frame(b'H', &[]));
            let ends = [CLOSE_COMPLETE, message::ERROR];
            messages = self.exchange_until(&request, sql, &ends).await?;
            // After an error, the server ignores everything up to a `Sync`.
            if messages.iter().any(message::Message::is_error) {
                self.received = messages;
                messages = self.exchange(&frontend::sync(), sql).await?;
            }
        } else {
            request.extend(frontend::sync());
            messages = self.exchange(&request, sql).await?;
        }
        let mut batch = self.decode(&messages, sql, Format::Binary).await;
        match batch.error {
            Some(error) => Err(error),
            None => Ok(batch.replies.pop().unwrap_or_default()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_elements_of_an_array_are_quoted() {
        let items = [Value::text("a,\"b\\"), Value::Null, Value::text("NULL")];
        let text = input_text(&Value::Array(items.into()));
        assert_eq!(text, r#"{"a,\"b\\",NULL,"NULL"}"#);
    }
}
