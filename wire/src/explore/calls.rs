//! The calls of a program to HTTP services.
//!
//! The explorer schedules each call like a statement, and the response is an input of the program.
//! Each distinct call is sent to the real service only once, and its response is reused, so that
//! all schedules see the same generated IDs.

use std::collections::HashMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use rowlock_oracle::tokens::Replace;
use rowlock_program::{Call, CallResponse};

use super::stop::Stop;
use super::tokens::{Token, Tokens};

/// A call of a program to an HTTP service. When two runs are compared, its `line` (the method, path
/// and body) and its idempotency key must agree, but other headers may differ.
#[derive(Clone, Debug)]
pub(super) struct RecordedCall {
    /// The index of the call among all calls of the run.
    pub(super) number: usize,
    pub(super) line: Arc<str>,
    pub(super) key: Option<Arc<str>>,
    /// The request as one run sent it.
    pub(super) request: Arc<Call>,
}

/// Two values are equal only if they stand for one call of one run.
impl PartialEq for RecordedCall {
    fn eq(&self, other: &RecordedCall) -> bool {
        self.number == other.number && Arc::ptr_eq(&self.request, &other.request)
    }
}

impl RecordedCall {
    pub(super) fn new(number: usize, request: Call) -> RecordedCall {
        RecordedCall {
            number,
            line: request.line().into(),
            key: request.idempotency_key().map(Arc::from),
            request: Arc::new(request),
        }
    }

    /// Returns the method, path and body of the call, followed by the idempotency key if there is
    /// one.
    pub(super) fn description(&self) -> Arc<str> {
        match &self.key {
            Some(key) => format!("{} with Idempotency-Key {key}", self.line).into(),
            None => Arc::clone(&self.line),
        }
    }

    /// Returns the parts of the call that two runs must agree on: the address of the service, and
    /// the method, path, body and idempotency key with their UUIDs and timestamps masked.
    pub(super) fn form(&self) -> (String, Arc<str>) {
        (self.request.service(), self.masked().description())
    }
}

impl Tokens for RecordedCall {
    fn map_tokens(&self, replace: Replace<'_>) -> RecordedCall {
        RecordedCall {
            line: self.line.map_tokens(replace),
            key: self.key.as_ref().map(|key| key.map_tokens(replace)),
            ..self.clone()
        }
    }
}

/// A response of an HTTP service to a call. Two are equal if their statuses and bodies are.
#[derive(Debug)]
pub(super) struct Exchange {
    /// The UUIDs and timestamps in the path and body that the service received.
    sent: Vec<Token>,
    response: CallResponse,
}

impl Exchange {
    /// Sends a call to its service and returns the response, without reusing the response to an
    /// earlier call.
    pub(super) fn fetch(call: &RecordedCall, timeout: Duration) -> Result<Exchange, Stop> {
        Ok(Exchange {
            sent: call.line.tokens(),
            response: call.request.send(timeout).map_err(Stop::Service)?,
        })
    }

    /// Returns the stored response, adapted to the equivalent `call` of another run. For example,
    /// if the service received `GET /orders/UUID` and repeated that UUID in the body, the result
    /// has the UUID from `call` in its place.
    pub(super) fn response_to(&self, call: &RecordedCall) -> CallResponse {
        let own: HashMap<_, _> = self.sent.iter().zip(call.line.tokens()).collect();
        self.response.map_body(|body| {
            let mut replace = |token| own.get(&token).copied().unwrap_or(token);
            Arc::<str>::from(body).map_tokens(&mut replace).to_string()
        })
    }
}

impl PartialEq for Exchange {
    fn eq(&self, other: &Exchange) -> bool {
        self.response.content() == other.response.content()
    }
}

impl Eq for Exchange {}

impl Hash for Exchange {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.response.content().hash(state);
    }
}

/// Distinguishes calls to a service that have the same method, path and body but need separate
/// responses. Such calls with the same identity share one stored response.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Identity {
    /// The idempotency key of a call other than `GET`. Equal calls with that key get the same
    /// response.
    Key(Arc<str>),
    /// For a `GET`, the number of equal calls that this instance of the program has made before.
    Read(usize),
    /// For any other call without an idempotency key, the number of equal calls that the instance
    /// has made before, and the name of the instance. Instances do not share the response, because
    /// each such call may create a new object.
    Write(usize, Arc<str>),
}

/// The address of a service, and the method, path, body and idempotency key of a call with their
/// UUIDs and timestamps masked. Calls count as equal if they agree in these.
type CallForm = (String, Arc<str>);

/// The responses that the services of a program have given.
#[derive(Default)]
pub(super) struct Exchanges {
    /// The response to each distinct call so far, or `None` if the call failed.
    pub(super) known: HashMap<(CallForm, Identity), Option<Arc<Exchange>>>,
    /// The `GET` requests that got the same response when sent twice in a row, with that response.
    /// They are sent again after each other kind of call, to detect whether that call changes the
    /// response.
    stable: Vec<(Arc<Call>, CallResponse)>,
}

impl Exchanges {
    /// Sends a call to its service. A recorded response is valid in every schedule only if other
    /// calls do not affect it, so this fails if the call changes the response to a `GET`.
    pub(super) fn send(
        &mut self,
        call: &RecordedCall,
        timeout: Duration,
    ) -> Result<Exchange, Stop> {
        let send = |request: &Call| request.send(timeout).map_err(Stop::Service);
        let mut request = Call::clone(&call.request);
        if let Some(key) = &call.key {
            request.set_idempotency_key(key);
        }
        let response = send(&request)?;
        let line = request.line();
        if request.is_event() {
            for (read, before) in &self.stable {
                if send(read)?.content() != before.content() {
                    return Err(Stop::StatefulService(read.service(), read.line(), line));
                }
            }
        } else {
            self.stable.retain(|(read, _)| read.line() != line);
            if send(&request)?.content() == response.content() {
                self.stable.push((Arc::new(request), response.clone()));
            }
        }
        Ok(Exchange {
            sent: Arc::<str>::from(line).tokens(),
            response,
        })
    }
}
