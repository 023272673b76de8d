//! The client of a program that is an HTTP server. The caller decides when each request is sent.

pub(crate) mod call;
pub(crate) mod credential;
pub(crate) mod journal;
mod log;
mod markup;
mod port;
pub(crate) mod proxy;
mod response;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use rowlock_model::http::{Request, Response};
use rowlock_model::redact;

use self::credential::Credential;
use self::port::Port;
use crate::sockets::Sockets;
use crate::{Activity, ConnectionId, Exit};

/// The progress of an HTTP server under test through the requests that Rowlock has for it. A
/// request is identified by its title, such as `POST /orders`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerState {
    /// Whether the server has accepted a connection.
    pub is_listening: bool,
    /// The titles of the requests that have not been sent, without duplicates.
    pub unsent: Vec<Arc<str>>,
    /// The titles of the requests that have been sent and have no response yet.
    pub in_progress: Vec<Arc<str>>,
    /// The number of requests that have been sent.
    pub sent: usize,
}

impl ServerState {
    /// Returns the titles of the requests that may be sent next to the server, which must be idle.
    /// The result is empty if no request may be sent now. `is_held` says whether the server is
    /// waiting for something that the caller controls, such as a reply from the database.
    pub fn arrivals(&self, is_held: bool) -> &[Arc<str>] {
        let is_ready = if is_held {
            // If no request has been sent yet, the server is waiting for a query of its startup,
            // which must finish first.
            self.sent > 0
        } else {
            // If a request is in progress, its handler is sleeping on a timer. It would wake up at
            // an arbitrary moment during the new request, so wait for its response.
            self.is_unoccupied()
        };
        if is_ready { &self.unsent } else { &[] }
    }

    /// Returns whether the server listens and has no request in progress.
    pub fn is_unoccupied(&self) -> bool {
        self.is_listening && self.in_progress.is_empty()
    }

    /// Returns whether every request has its response.
    pub fn has_responded(&self) -> bool {
        self.unsent.is_empty() && self.in_progress.is_empty()
    }

    /// Describes what a server that hangs has failed to do.
    pub fn describe_hang(&self) -> String {
        match self.in_progress.first() {
            Some(title) => format!("did not respond to {title}"),
            None if self.is_listening => {
                "had no request in progress, but did not become idle".to_owned()
            }
            None => "did not listen on 127.0.0.1 at the port that Rowlock passes in the variable \
                     `PORT` and in place of `{port}` in the command"
                .to_owned(),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Client {
    port: Port,
    is_listening: bool,
    unsent: Vec<Request>,
    /// The requests in progress, with the part of the response that has arrived.
    in_progress: BTreeMap<ConnectionId, (Request, Vec<u8>)>,
    sent: usize,
    /// The server errors among the responses, which may explain an unsuccessful exit.
    failures: Vec<String>,
    /// The length of the server's output when the first request was sent.
    banner_bytes: usize,
    has_exited_unsuccessfully: bool,
    /// The last response, as it has arrived.
    last_response: Vec<u8>,
}

impl Client {
    pub(crate) fn new(requests: &[Request]) -> io::Result<Client> {
        let mut client = Client {
            port: Port::reserve()?,
            is_listening: false,
            unsent: Vec::new(),
            in_progress: BTreeMap::new(),
            sent: 0,
            failures: Vec::new(),
            banner_bytes: 0,
            has_exited_unsuccessfully: false,
            last_response: Vec::new(),
        };
        client.begin(requests);
        Ok(client)
    }

    /// Resets the client for a new run in which it is to send `requests`, and registers the secrets
    /// in them for masking.
    pub(crate) fn begin(&mut self, requests: &[Request]) {
        redact::remember(|secrets| {
            for request in requests {
                secrets.add_request(&request.path, &request.body);
                for (name, value) in &request.headers {
                    secrets.add_header(name, value);
                }
            }
        });
        self.unsent = requests.to_vec();
        self.sent = 0;
        self.failures.clear();
        self.banner_bytes = 0;
        self.last_response.clear();
    }

    /// Returns the cookies and JSON strings in the last response that a client might send back in
    /// later requests, such as a session ID or a token.
    pub(crate) fn credentials(&self) -> Vec<Credential> {
        let message = response::message(&self.last_response, false, true);
        message.map_or(Vec::new(), |message| message.credentials())
    }

    pub(crate) fn port(&self) -> u16 {
        self.port.number
    }

    pub(crate) fn state(&self) -> ServerState {
        let titles = |requests: &mut dyn Iterator<Item = &Request>| {
            let mut titles: Vec<_> = requests.map(|r| Arc::clone(&r.title)).collect();
            titles.sort();
            titles
        };
        let mut unsent = titles(&mut self.unsent.iter());
        unsent.dedup();
        ServerState {
            is_listening: self.is_listening,
            unsent,
            in_progress: titles(&mut self.in_progress.values().map(|(request, _)| request)),
            sent: self.sent,
        }
    }

    /// Returns whether one of the responses so far is a failure.
    pub(crate) fn has_failure(&self) -> bool {
        !self.failures.is_empty()
    }

    /// Checks whether the server has begun to listen, by connecting to it. Returns `true` only the
    /// first time that this succeeds. The connection wakes the server, so it is then no longer
    /// idle.
    pub(crate) fn try_connect(&mut self) -> bool {
        let has_started = !self.is_listening && self.port.connect().is_ok();
        self.is_listening |= has_started;
        has_started
    }

    /// Sends an unsent request with this title, if there is one. `output` is what the server has
    /// printed. If the server does not accept the connection, returns an activity that reports the
    /// missing response.
    pub(crate) fn send(
        &mut self,
        title: &str,
        sockets: &mut Sockets,
        output: &str,
    ) -> Option<Activity> {
        let at = self.unsent.iter().position(|r| *r.title == *title)?;
        let request = self.unsent.remove(at);
        if self.sent == 0 {
            self.banner_bytes = output.len();
        }
        self.sent += 1;
        match self
            .port
            .connect()
            .and_then(|stream| sockets.add_outgoing(stream))
        {
            Ok(id) => {
                sockets.send(id, &request.to_bytes());
                self.in_progress.insert(id, (request, Vec::new()));
                None
            }
            Err(error) => {
                let reason = format!("cannot connect to the server: {}", error.kind());
                Some(self.complete(Response::missing(request.title, reason)))
            }
        }
    }

    fn complete(&mut self, response: Response) -> Activity {
        self.failures.extend(response.failure());
        Activity::Responded(response)
    }

    /// Removes from `activities` the traffic on Rowlock's own HTTP connections to the server, and
    /// inserts an activity for each response that this traffic completes.
    pub(crate) fn intercept(&mut self, activities: &mut Vec<Activity>) {
        for activity in std::mem::take(activities) {
            activities.extend(match activity {
                Activity::Data(id, bytes) if id.is_outgoing() => self.receive(id, &bytes, false),
                Activity::Closed(id) if id.is_outgoing() => self.receive(id, &[], true),
                other => Some(other),
            });
        }
    }

    fn receive(&mut self, id: ConnectionId, bytes: &[u8], is_closed: bool) -> Option<Activity> {
        let (request, received) = self.in_progress.get_mut(&id)?;
        received.extend(bytes);
        let response = response::parse(request, received, is_closed)?;
        self.last_response = std::mem::take(received);
        self.in_progress.remove(&id);
        Some(self.complete(response))
    }

    /// Returns the outcome to report for the server, given how its process has exited. Even a
    /// successful exit is a failure if the server never listened, or if some requests have not been
    /// sent.
    pub(crate) fn end(&mut self, process: Exit) -> Exit {
        let cause = process.failure().unwrap_or("exit status 0".to_owned());
        let exit = match self.failures.iter().min() {
            _ if !self.is_listening => {
                Exit::Failure(format!("the server exited before it listened ({cause})"))
            }
            Some(failure) if process != Exit::Success => {
                Exit::Failure(format!("{failure}, and the server exited ({cause})"))
            }
            _ if self.unsent.is_empty() => process,
            _ => Exit::Failure(format!(
                "the server exited before it had received all requests ({cause})"
            )),
        };
        self.has_exited_unsuccessfully = exit != Exit::Success;
        exit
    }

    /// Returns the part of the server's output that a report shows. A log differs between runs, so
    /// it is shown only to explain a failure.
    pub(crate) fn visible_output(&self, output: &str) -> String {
        if self.failures.is_empty() && !self.has_exited_unsuccessfully {
            return String::new();
        }
        let mut log = output.get(self.banner_bytes..).unwrap_or(output).to_owned();
        // Mask secrets first, because they would not be recognized once their numbers are replaced.
        // Use the plain mask, because the tag that normally identifies a masked secret can differ
        // between runs.
        for secret in redact::known().find(&log).into_iter().rev() {
            log.replace_range(secret.range, redact::MASK);
        }
        log::mask_numbers(&log)
    }
}
