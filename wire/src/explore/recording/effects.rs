//! Compares what a program does in two steps, apart from the times that it sends and receives.

use std::hash::{DefaultHasher, Hash, Hasher};

use rowlock_engine::protocol::ClientRequest;
use rowlock_model::Dialect;
use rowlock_model::sql_text::{self, Verb};
use rowlock_program::Exit;

use super::{Input, NodeId, Recording};
use crate::explore::http;
use crate::explore::requests::{hash_of, results, sql_of, timeless};
use crate::explore::run::Behavior;
use crate::explore::tokens::Tokens;

/// Returns whether a token of [`sql_text::tokens`] is a string constant.
fn is_string(token: &str, dialect: Dialect) -> bool {
    match dialect {
        Dialect::Postgres => token.starts_with('\'') || (token.starts_with('$') && token != "$"),
        Dialect::MySql | Dialect::MariaDb => token.starts_with(['\'', '"']),
        Dialect::Sqlite => token.starts_with('\''),
    }
}

/// Hashes a request without its values, and without the numbers in its names.
pub(in crate::explore) fn kind_of(request: &ClientRequest, dialect: Dialect) -> u64 {
    let words = sql_text::tokens(sql_of(request), dialect)
        .filter(|token| !is_string(token, dialect))
        .flat_map(|token| token.split(|c: char| !c.is_alphanumeric()));
    let is_name = |word: &&str| !word.is_empty() && word.chars().all(char::is_alphabetic);
    hash_of(Vec::from_iter(words.filter(is_name)))
}

/// Hashes the arguments, strings and numbers of a request, apart from UUIDs and timestamps. Names
/// are left out, because drivers number their savepoints, cursors and prepared statements.
fn values(request: &ClientRequest, dialect: Dialect) -> u64 {
    let mut hasher = DefaultHasher::new();
    let request = request.masked();
    if let ClientRequest::Extended(_, arguments) = &request {
        arguments.hash(&mut hasher);
    }
    for token in sql_text::tokens(sql_of(&request), dialect) {
        if is_string(token, dialect) {
            token.hash(&mut hasher);
            continue;
        }
        let words = token.split(|c: char| !c.is_alphanumeric() && c != '_');
        let numbers = words.filter(|word| word.starts_with(|c: char| c.is_ascii_digit()));
        numbers.for_each(|number| number.hash(&mut hasher));
    }
    hasher.finish()
}

/// Hashes the keywords and names of a request, and also its values if `compares_values` is set.
/// UUIDs and timestamps are always ignored.
pub(super) fn effect_of(request: &ClientRequest, dialect: Dialect, compares_values: bool) -> u64 {
    let values = compares_values.then(|| values(request, dialect));
    hash_of((kind_of(request, dialect), values))
}

/// Returns a hash for each observable action in a behavior: its requests, cancellations, reported
/// events, HTTP calls, HTTP response statuses and exit. The connection of a request is ignored.
pub(super) fn effects(behavior: &Behavior, compares_values: bool) -> Vec<u64> {
    let requests = behavior.requests.iter().map(|(_, request)| request);
    let requests = requests.map(|request| effect_of(request, behavior.dialect, compares_values));
    let events = behavior.events.iter().map(|line| hash_of(line.masked()));
    let calls = behavior.calls.iter().map(|call| hash_of(call.form()));
    let statuses = http::statuses(&behavior.responses).into_iter().map(hash_of);
    let exit = behavior.exit.iter().map(|e| hash_of(*e == Exit::Success));
    let all = requests.chain(events).chain(calls).chain(statuses);
    let cancellations = behavior.canceled.iter().map(|_| hash_of("cancellation"));
    all.chain(cancellations).chain(exit).collect()
}

/// Returns whether an input is a notification, or the reply to a statement that changed rows.
pub(super) fn shows_change(input: &Input) -> bool {
    let results = match input {
        Input::Notification(..) => return true,
        Input::Reply(_, reply) => results(&reply.response),
        Input::Start
        | Input::Timer
        | Input::SilentTimers(_)
        | Input::Request(_)
        | Input::Response(..) => &[],
    };
    results
        .iter()
        .any(|result| Verb::of_tag(&result.tag).is_write() && result.affected > 0)
}

impl Recording {
    /// Returns whether a statement has changed rows after the arrival of an HTTP request.
    pub(in crate::explore) fn has_changed_rows_for_request(&self) -> bool {
        let mut edges = self.nodes.iter().filter_map(|node| node.parent.as_ref());
        edges.any(|(parent, input)| {
            self.recorded(*parent).behavior.has_received_request && shows_change(input)
        })
    }

    /// Returns the request that is outstanding on a session at `node`.
    pub(super) fn request_of(&self, node: NodeId, session: usize) -> &ClientRequest {
        let parent = |id: &NodeId| self.nodes[*id].parent.as_ref().map(|(parent, _)| *parent);
        let earlier = std::iter::successors(Some(node), parent);
        let mut requests = earlier.flat_map(|id| &self.recorded(id).behavior.requests);
        let request = requests.find(|(at, _)| *at == session);
        &request.expect("a reply follows a request").1
    }

    /// Hashes an input that arrives at `node`, the request that it answers, and the program's
    /// reaction to it, ignoring the timestamps in requests and replies. Two rounds of a polling
    /// loop that finds nothing new have the same hashes.
    pub(super) fn content(&self, node: NodeId, input: &Input, behavior: &Behavior) -> u64 {
        let stimulus = match input {
            Input::Reply(session, reply) => {
                let request = self.request_of(node, *session);
                hash_of((timeless(request), timeless(reply)))
            }
            other => hash_of(other),
        };
        hash_of((stimulus, effects(behavior, true)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_that_differ_only_in_their_values_are_of_one_kind() {
        let pairs = [
            (Dialect::Postgres, "0.25, 'it''s'", "0.5, 'other'"),
            (Dialect::Postgres, "$a$it's$a$", "$a$other$a$"),
            (Dialect::MySql, r"'it\'s one'", r"'it\'s another'"),
            (Dialect::MySql, r#""one""#, r#""another""#),
        ];
        for (dialect, first, second) in pairs {
            let insert = |table: &str, row: &str| {
                ClientRequest::Query(format!("INSERT INTO {table} VALUES ({row})").into())
            };
            let [first, second, elsewhere] =
                [insert("a", first), insert("a", second), insert("b", first)];
            assert_eq!(kind_of(&first, dialect), kind_of(&second, dialect));
            assert_ne!(values(&first, dialect), values(&second, dialect));
            assert_ne!(kind_of(&first, dialect), kind_of(&elsewhere, dialect));
        }
    }
}
