//! Recognizes a worker that only repeats itself, such as one that polls an empty queue.

use std::hash::{DefaultHasher, Hash, Hasher};

use rowlock_engine::database::Response;
use rowlock_engine::protocol::ClientRequest;

use super::{Input, NodeId, Recording, Sharing, Step};
use crate::explore::run::Behavior;
use crate::explore::sql_of;
use crate::explore::tokens::{Token, Tokens};

/// Where a history stands between progress and repetition.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::explore) struct Repetition {
    /// A hash of the last input and of the kind of reaction to it.
    kind: u64,
    /// A hash of the values that the reaction sends.
    values: u64,
    /// Whether such a step occurs for the first time.
    is_new: bool,
    /// Whether it has already occurred since the last new one. So the handling of a second job is
    /// not a repetition of the first, if any reply about it differs.
    is_repeated: bool,
    /// Whether the repeated steps have had effects, so that further rounds might matter.
    pub(in crate::explore) is_busy: bool,
    /// How long the program has slept since the last step that was not repeated.
    pub(in crate::explore) slept_micros: i64,
}

impl Repetition {
    /// Returns whether the program has done nothing but repeat itself since before its last sleep.
    pub(in crate::explore) fn is_polling(self) -> bool {
        self.is_repeated && self.slept_micros > 0
    }
}

/// Hashes a step without its times and the values that it sends, which may be new in every poll.
fn kind(input: &Input, behavior: &Behavior) -> u64 {
    // A UUID may be all that tells two jobs apart.
    let mut timeless = |token| match token {
        Token::Timestamp(_) => Token::Timestamp(0),
        Token::Uuid(_) => token,
    };
    let mut hasher = DefaultHasher::new();
    match input {
        Input::Reply(_, reply) | Input::Notification(_, reply) => {
            reply.map_tokens(&mut timeless).hash(&mut hasher);
        }
        // The body may have a new ID in every round.
        Input::Response(_, exchange) => exchange.status().hash(&mut hasher),
        Input::Start | Input::Timer | Input::Request(_) => input.hash(&mut hasher),
    }
    for call in &behavior.calls {
        (call.description().map_tokens(&mut timeless)).hash(&mut hasher);
    }
    for (_, request) in &behavior.requests {
        let outside_quotes = sql_of(request).split('\'').step_by(2);
        let words = outside_quotes.flat_map(|text| text.split(|c: char| !c.is_alphanumeric()));
        let names = words.filter(|word| word.chars().all(char::is_alphabetic));
        names.for_each(|word| word.hash(&mut hasher));
    }
    for event in &behavior.events {
        event.map_tokens(&mut timeless).hash(&mut hasher);
    }
    hasher.finish()
}

/// Hashes the arguments, strings and numbers of the requests, apart from tokens. Names are left out,
/// because drivers number their savepoints, cursors and prepared statements.
fn values(behavior: &Behavior) -> u64 {
    let mut hasher = DefaultHasher::new();
    for (_, request) in &behavior.requests {
        let request = request.masked();
        if let ClientRequest::Extended(_, arguments) = &request {
            arguments.hash(&mut hasher);
        }
        let parts = || sql_of(&request).split('\'');
        let words = (parts().step_by(2))
            .flat_map(|text| text.split(|c: char| !c.is_alphanumeric() && c != '_'));
        let numbers = words.filter(|word| word.starts_with(|c: char| c.is_ascii_digit()));
        let strings = parts().skip(1).step_by(2);
        (numbers.chain(strings)).for_each(|value| value.hash(&mut hasher));
    }
    hasher.finish()
}

/// Returns whether an input is a notification, or the reply to a statement that changed rows.
fn shows_change(input: &Input) -> bool {
    let results = match input {
        Input::Notification(..) => return true,
        Input::Reply(_, reply) => match &reply.response {
            Response::Exec(Ok(result)) => std::slice::from_ref(result),
            Response::Batch(Ok(batch)) => &batch.replies[..],
            Response::Exec(Err(_)) | Response::Batch(Err(_)) => &[],
        },
        Input::Start | Input::Timer | Input::Request(_) | Input::Response(..) => &[],
    };
    let is_write = |tag: &str| matches!(tag, "INSERT" | "UPDATE" | "DELETE" | "MERGE" | "REPLACE");
    (results.iter()).any(|result| is_write(&result.tag) && result.affected > 0)
}

impl Recording {
    /// Returns whether a statement has changed rows after the arrival of an HTTP request.
    pub(in crate::explore) fn has_changed_rows_for_request(&self) -> bool {
        let mut edges = self.nodes.iter().filter_map(|node| node.parent.as_ref());
        edges.any(|(parent, input)| {
            self.recorded(*parent).behavior.has_received_request && shows_change(input)
        })
    }

    /// Classifies the step that follows `parent`.
    pub(super) fn repetition(&self, parent: NodeId, input: &Input, step: &Behavior) -> Repetition {
        // The requests of a server resemble each other, and each of them must be finished.
        if self.program.is_server() {
            return Repetition::default();
        }
        let (kind, values) = (kind(input, step), values(step));
        let path = self.path_to(parent);
        let earlier = || path.iter().rev().map(|node| self.recorded(*node));
        let is_similar = |other: &Step| other.repetition.kind == kind;
        let is_equal = |other: &Step| is_similar(other) && other.repetition.values == values;
        // A new value is progress, unless it may be a time or a random number.
        let mut round = earlier().take_while(|other| !is_similar(other));
        let ignores_values = self.nodes[parent].sharing != Sharing::All
            || step.has_read_clock
            || round.any(|other| other.behavior.has_read_clock);
        let distance = match ignores_values {
            true => earlier().position(is_similar),
            false => earlier().position(is_equal),
        };
        let is_repeated =
            distance.is_some_and(|n| earlier().take(n).all(|other| !other.repetition.is_new));
        let before = self.recorded(parent).repetition;
        let has_effect = shows_change(input)
            || !step.events.is_empty()
            || step.calls.iter().any(|call| call.request.is_event())
            || !earlier().any(is_equal);
        let slept = before.slept_micros + step.waking.micros();
        Repetition {
            kind,
            values,
            is_new: distance.is_none(),
            is_repeated,
            is_busy: is_repeated && (before.is_busy || has_effect),
            slept_micros: if is_repeated { slept } else { 0 },
        }
    }
}
