//! Lets the explorer schedule the calls of a simulated process to HTTP services.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;

use rowlock_explorer::runtime::SimHost;
use rowlock_model::client_action::ClientAction;
use rowlock_model::program::CALL_STEP;
use rowlock_model::{Host, Value};

use crate::explore::calls::{Exchange, Identity, RecordedCall};
use crate::explore::recording::{Input, Recording};
use crate::explore::symbols::Bindings;
use crate::explore::tokens::Tokens;

/// The calls to HTTP services of one simulated process.
#[derive(Default)]
pub(super) struct Calls {
    /// The calls that the program has started and the explorer has not scheduled yet, with their
    /// responses.
    waiting: Vec<(RecordedCall, Arc<Exchange>)>,
    /// How many equal calls the process has made, by the address of the service and the text of the
    /// call with its UUIDs and timestamps masked.
    counts: BTreeMap<(String, Arc<str>), usize>,
}

impl Calls {
    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Fetches the responses to the program's new `calls`, and queues the calls for the explorer.
    /// Returns `false` if one of them gets no response, in which case the process cannot continue.
    pub(super) fn add(
        &mut self,
        calls: &[RecordedCall],
        bindings: &Bindings,
        recording: &RefCell<Recording>,
        host: &SimHost,
    ) -> bool {
        for call in calls {
            let call = call.map_tokens(&mut |token| bindings.value_of(token));
            let count = self.counts.entry(call.form()).or_default();
            let identity = match &call.key {
                _ if !call.request.is_event() => Identity::Read(*count),
                Some(key) => Identity::Key(Arc::clone(key)),
                None => Identity::Write(*count, host.process_name()),
            };
            *count += 1;
            let Some(exchange) = recording.borrow_mut().exchange(&call, identity) else {
                return false;
            };
            self.waiting.push((call, exchange));
        }
        true
    }

    /// Waits until the explorer schedules one of the waiting calls, and returns its index in
    /// `waiting`. The process can be delayed or crash before the call and after it.
    pub(super) async fn next(&self, host: &SimHost) -> usize {
        let action = |(call, _): &(RecordedCall, _)| ClientAction::Call(call.description());
        let actions: Vec<_> = self.waiting.iter().map(action).collect();
        if actions.is_empty() {
            return pending().await;
        }
        let chosen = host.perform_one(CALL_STEP, &actions).await;
        chosen.expect("the simulator performs one of the actions")
    }

    /// Removes the waiting call with the index `at`, and returns its response as the program's next
    /// input. Unless the call is a `GET`, it is also emitted as an event that properties can check.
    pub(super) fn complete(&mut self, at: usize, host: &SimHost) -> Input {
        let (call, exchange) = self.waiting.remove(at);
        if call.request.is_event() {
            let key = call.key.map_or(Value::Null, Value::Text);
            host.emit(CALL_STEP, &[Value::Text(call.line), key]);
        }
        Input::Response(call.number, exchange)
    }
}
