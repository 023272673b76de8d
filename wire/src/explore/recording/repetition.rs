//! Recognizes a worker that only repeats itself, such as one that polls an empty queue.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use rowlock_engine::protocol::{ClientReply, ClientRequest, ExtendedAction};
use rowlock_model::sql_text::Verb;

use super::measurements::Measurements;
use super::{Input, NodeId, Recording, Sharing, Step};
use crate::explore::durations::{self, results};
use crate::explore::run::Behavior;
use crate::explore::sql_of;
use crate::explore::tokens::{Token, Tokens};

/// Where a history stands between progress and repetition.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::explore) struct Repetition {
    /// Whether one of the step's actions occurs for the first time.
    pub(in crate::explore) is_new: bool,
    /// Whether each has already occurred since the last new step. So the handling of a second job is
    /// not a repetition of the first, if any reply about it differs. While the program is polling, an
    /// exact match at any time is enough, so that a rare background task does not count as progress.
    is_repeated: bool,
    /// Whether the repeated steps have had effects, so that further rounds might matter.
    pub(in crate::explore) is_busy: bool,
    /// How long the program has slept since the last step that was not repeated.
    pub(in crate::explore) slept_micros: i64,
}

/// A part of a step, such as a statement with its reply, or the sending of one. Each is compared with
/// earlier ones on its own, so it does not matter which tasks of a program happen to act together,
/// or on which connections.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Action {
    /// A hash of it without its times, the values that it sends and the reply that it gets.
    kind: u64,
    /// A hash of those values or that reply.
    values: u64,
    /// A hash of a request with its UUIDs, which may be the keys of jobs.
    content: u64,
    role: Role,
}

/// What decides whether an [`Action`] is new.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Role {
    /// Its kind and its values.
    #[default]
    Exact,
    /// Likewise, unless the values may be times or random numbers, as those of a request may.
    Request,
    /// Only its kind, because it is a reply that has found nothing to do.
    Empty,
    /// Only whether the statement has been executed. Drivers prepare it whenever they like.
    Preparation,
}

pub(super) fn hash_of(what: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    what.hash(&mut hasher);
    hasher.finish()
}

impl Action {
    fn of(what: impl Hash) -> Action {
        Action {
            kind: hash_of(what),
            ..Action::default()
        }
    }
}

impl Repetition {
    /// Returns whether the program has done nothing but repeat itself since before its last sleep.
    pub(in crate::explore) fn is_polling(self) -> bool {
        self.is_repeated && self.slept_micros > 0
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
pub(super) fn kind_of(request: &ClientRequest) -> u64 {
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

/// Hashes the text and the arguments of a request, apart from timestamps.
fn content(request: &ClientRequest) -> u64 {
    match timeless(request) {
        ClientRequest::Query(sql) => hash_of(sql),
        ClientRequest::Extended(statement, arguments) => hash_of((statement.sql, arguments)),
    }
}

fn has_action(request: &ClientRequest, action: ExtendedAction) -> bool {
    matches!(request, ClientRequest::Extended(statement, _) if statement.action == action)
}

/// Returns the actions of a program in reaction to an input.
fn reactions(behavior: &Behavior, measurements: &Measurements) -> impl Iterator<Item = Action> {
    let requests = behavior.requests.iter().map(|(_, request)| request);
    let sent = requests.filter(|request| !has_action(request, ExtendedAction::Sync));
    let sent = sent.map(|request| Action {
        values: values(request),
        content: if measurements.occur_in(sql_of(request)) {
            0
        } else {
            content(request)
        },
        role: if has_action(request, ExtendedAction::Describe) {
            Role::Preparation
        } else {
            Role::Request
        },
        ..Action::of(("request", names(request)))
    });
    let calls = behavior
        .calls
        .iter()
        .map(|c| Action::of(("call", timeless(&c.description()))));
    let events = behavior
        .events
        .iter()
        .map(|event| Action::of(("event", timeless(event))));
    let exit = behavior.exit.iter().map(|_| Action::of("exit"));
    sent.chain(calls).chain(events).chain(exit)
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

    /// Returns the reply that a session of the program gets at `node` in place of the exact one.
    pub(in crate::explore) fn round_durations(
        &mut self,
        node: NodeId,
        session: usize,
        reply: Arc<ClientReply>,
    ) -> Arc<ClientReply> {
        let sql = sql_of(self.request_of(node, session));
        let rounded = durations::rounded(sql, self.greeting.dialect, &reply);
        self.has_rounded_durations |= rounded.is_some();
        rounded.map_or(reply, Arc::new)
    }

    /// Returns the actions of which an input at `node` consists.
    fn stimuli(&self, node: NodeId, input: &Input) -> Vec<Action> {
        let mut actions = Vec::new();
        match input {
            Input::Reply(session, reply) => {
                let request = self.request_of(node, *session);
                let is_formality = has_action(request, ExtendedAction::Describe)
                    || has_action(request, ExtendedAction::Sync);
                if !is_formality || reply.response.error().is_some() {
                    let masked = durations::masked(sql_of(request), self.greeting.dialect, reply);
                    let reply = timeless(masked.as_ref().unwrap_or(reply));
                    let keys = reply.report.mysql.results.iter().map(|r| r.insert_id);
                    let is_empty = reply.response.error().is_none()
                        && results(&reply.response)
                            .iter()
                            .all(|r| r.rows.is_empty() && r.affected == 0);
                    actions.push(Action {
                        values: hash_of((&reply.response, Vec::from_iter(keys))),
                        role: if is_empty { Role::Empty } else { Role::Exact },
                        ..Action::of(("reply", names(request)))
                    });
                }
            }
            // The body may have a new ID in every round.
            Input::Response(_, exchange) => actions.push(Action::of(("status", exchange.status()))),
            Input::Start | Input::Request(_) => actions.push(Action::of(input)),
            Input::Timer | Input::Notification(..) => {}
        }
        if let Input::Reply(_, reply) | Input::Notification(_, reply) = input {
            // A notification only announces work, and a health check has a new UUID every time.
            let notifications = reply.report.notifications.iter();
            let announce = notifications.map(|n| (n.channel.masked(), n.payload.masked()));
            actions.extend(announce.map(|content| Action::of(("notification", content))));
        }
        actions
    }

    /// Returns what a history has sent and learned, whatever the order and the number of repetitions.
    pub(super) fn distinct_actions(&self, path: &[NodeId]) -> BTreeSet<(u64, u64)> {
        let actions = path.iter().flat_map(|id| &self.recorded(*id).actions);
        let key = |action: &Action| match action.role {
            Role::Exact => (action.kind, action.values),
            Role::Request | Role::Empty | Role::Preparation => (action.kind, 0),
        };
        actions.map(key).collect()
    }

    /// Compares the step that follows `parent` with the earlier ones of its history.
    pub(super) fn classify(&self, parent: NodeId, input: &Input, step: &mut Step) {
        // The requests of a server resemble each other, and each of them must be finished.
        if self.program.is_server() {
            return;
        }
        let behavior = &step.behavior;
        let mut actions = self.stimuli(parent, input);
        actions.extend(reactions(behavior, &self.measurements));
        let path = self.path_to(parent);
        let earlier = || path.iter().rev().map(|node| self.recorded(*node));
        let mut is_new = false;
        let mut is_repeated = true;
        let mut has_effect = shows_change(input)
            || !behavior.events.is_empty()
            || behavior.calls.iter().any(|call| call.request.is_event());
        let before = self.recorded(parent).repetition;
        for action in &actions {
            // The number of steps since its latest occurrence.
            let last = |compares_values: bool| {
                let is_same = |other: &Action| {
                    other.kind == action.kind
                        && other.role != Role::Preparation
                        && (!compares_values || other.values == action.values)
                };
                earlier().position(|other| other.actions.iter().any(is_same))
            };
            let distance = match action.role {
                Role::Exact => last(true),
                Role::Empty | Role::Preparation => last(false),
                Role::Request => {
                    let similar = last(false);
                    let equal = last(true);
                    has_effect |= equal.is_none();
                    let mut round = earlier().take(similar.unwrap_or(0));
                    let ignores_values = self.nodes[parent].sharing != Sharing::All
                        || behavior.has_read_clock
                        || round.any(|other| other.behavior.has_read_clock);
                    if ignores_values { similar } else { equal }
                }
            };
            let is_recent = |n| earlier().take(n).all(|other| !other.repetition.is_new);
            is_new |= distance.is_none();
            let is_routine = || {
                let is_same = |a: &Action| (a.kind, a.content) == (action.kind, action.content);
                before.is_polling()
                    && (action.role != Role::Request
                        || earlier().any(|other| other.actions.iter().any(is_same)))
            };
            is_repeated &= distance.is_some_and(|n| is_recent(n) || is_routine());
        }
        let slept = before.slept_micros + behavior.waking.micros();
        step.actions = actions;
        step.repetition = Repetition {
            is_new,
            is_repeated,
            is_busy: is_repeated && (before.is_busy || has_effect),
            slept_micros: if is_repeated { slept } else { 0 },
        };
    }
}
