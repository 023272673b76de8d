//! Compares what a program does in two steps, apart from the times that it sends and receives.

use std::hash::{DefaultHasher, Hash, Hasher};

use rowlock_engine::database::Response;
use rowlock_engine::protocol::ClientRequest;
use rowlock_model::QueryResult;
use rowlock_model::sql_text::Verb;
use rowlock_program::Exit;

use super::{Input, NodeId, Recording};
use crate::explore::run::Behavior;
use crate::explore::tokens::{Token, Tokens};
use crate::explore::{http, sql_of};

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

/// Removes the timestamps. A UUID may be all that tells two jobs apart.
fn timeless<T: Tokens>(data: &T) -> T {
    data.map_tokens(&mut |token| match token {
        Token::Timestamp(_) => Token::Timestamp(0),
        Token::Uuid(_) => token,
    })
}

/// Returns the words of a statement that are no values.
fn names(request: &ClientRequest) -> Vec<&str> {
    let outside_quotes = sql_of(request).split('\'').step_by(2);
    let words = outside_quotes.flat_map(|text| text.split(|c: char| !c.is_alphanumeric()));
    let is_name = |word: &&str| !word.is_empty() && word.chars().all(char::is_alphabetic);
    words.filter(is_name).collect()
}

/// Hashes a request without its values.
pub(in crate::explore) fn kind_of(request: &ClientRequest) -> u64 {
    hash_of(names(request))
}

/// Hashes the arguments, strings and numbers of a request, apart from tokens. Names are left out,
/// because drivers number their savepoints, cursors and prepared statements.
pub(super) fn values(request: &ClientRequest) -> u64 {
    let mut hasher = DefaultHasher::new();
    let request = request.masked();
    if let ClientRequest::Extended(_, arguments) = &request {
        arguments.hash(&mut hasher);
    }
    let parts = || sql_of(&request).split('\'');
    let words = parts()
        .step_by(2)
        .flat_map(|text| text.split(|c: char| !c.is_alphanumeric() && c != '_'));
    let numbers = words.filter(|word| word.starts_with(|c: char| c.is_ascii_digit()));
    let strings = parts().skip(1).step_by(2);
    numbers
        .chain(strings)
        .for_each(|value| value.hash(&mut hasher));
    hasher.finish()
}

/// Hashes each effect of a behavior, on whichever connection.
pub(super) fn effects(behavior: &Behavior, compares_values: bool) -> Vec<u64> {
    let requests = behavior.requests.iter().map(|(_, request)| request);
    let requests = requests.map(|r| hash_of((kind_of(r), compares_values.then(|| values(r)))));
    let events = behavior.events.iter().map(|line| hash_of(line.masked()));
    let calls = behavior.calls.iter().map(|call| hash_of(call.form()));
    let statuses = http::statuses(&behavior.responses).into_iter().map(hash_of);
    let exit = behavior.exit.iter().map(|e| hash_of(*e == Exit::Success));
    let all = requests.chain(events).chain(calls).chain(statuses);
    all.chain(exit).collect()
}

/// Returns whether an input is a notification, or the reply to a statement that changed rows.
fn shows_change(input: &Input) -> bool {
    let results = match input {
        Input::Notification(..) => return true,
        Input::Reply(_, reply) => results(&reply.response),
        Input::Start | Input::Timer | Input::Request(_) | Input::Response(..) => &[],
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

    /// Hashes an input at `node` with the request that it answers and the reaction to it. Two rounds of
    /// a loop that waits for something have the same hashes.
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
