//! The HTTP requests that a program sends to a service, and their responses.
//!
//! Each connection carries one request, so that a program's behavior does not depend on which
//! connections the service keeps open.

use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use httparse::{Header, Status};
use rowlock_model::redact;
use rowlock_scenarios::scenario::HttpRequest;

use super::response::{BODY_MAX_BYTES, HEADERS_MAX, Problem, add_headers, join_chunks, message};
use crate::service::Service;

const IDEMPOTENCY_KEY: &str = "Idempotency-Key";

/// The headers that concern the transfer of a message, and are not passed on.
const TRANSFER_HEADERS: [&str; 6] = [
    "Accept-Encoding",
    "Connection",
    "Content-Length",
    "Expect",
    "Keep-Alive",
    "Transfer-Encoding",
];

/// A request or a response, without the headers that concern its transfer.
#[derive(Clone, PartialEq, Eq)]
struct Message {
    headers: Vec<(String, Vec<u8>)>,
    body: Vec<u8>,
}

impl Message {
    fn new(headers: &[Header<'_>], body: Vec<u8>) -> Message {
        let is_kept = |header: &&Header<'_>| {
            !TRANSFER_HEADERS
                .iter()
                .any(|name| name.eq_ignore_ascii_case(header.name))
        };
        let kept = headers.iter().filter(is_kept);
        Message {
            headers: kept.map(|h| (h.name.into(), h.value.into())).collect(),
            body,
        }
    }

    fn header(&self, name: &str) -> Option<String> {
        let found = self.headers.iter().find(|h| h.0.eq_ignore_ascii_case(name));
        found.map(|(_, value)| String::from_utf8_lossy(value).into_owned())
    }

    fn encode(&self, first_line: &str) -> Vec<u8> {
        let mut bytes = format!("{first_line}\r\n").into_bytes();
        for (name, value) in &self.headers {
            bytes.extend([name.as_bytes(), b": ", value, b"\r\n"].concat());
        }
        let length = self.body.len();
        bytes.extend(format!("Content-Length: {length}\r\nConnection: close\r\n\r\n").bytes());
        bytes.extend(&self.body);
        bytes
    }
}

/// The meaning of the first bytes on a connection to a service.
pub(crate) enum Parsed {
    Call(Call),
    Incomplete,
    /// The program sends the body once it has received the status 100.
    AwaitsContinue,
    /// The bytes are not an HTTP request that Rowlock can handle. They belong to another protocol,
    /// ask to switch to one, or exceed the size limit.
    Other,
}

/// An HTTP request of a program to a service.
#[derive(Clone)]
pub struct Call {
    service: Arc<Service>,
    method: String,
    target: String,
    message: Message,
}

/// Omits the headers, which may hold credentials.
impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Call")
            .field(&redact::mask(&self.line()))
            .finish()
    }
}

impl Call {
    pub(crate) fn parse(service: &Arc<Service>, bytes: &[u8]) -> Parsed {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut head = httparse::Request::new(&mut headers);
        let rest = match head.parse(bytes) {
            _ if bytes.len() > BODY_MAX_BYTES => return Parsed::Other,
            Ok(Status::Complete(length)) => &bytes[length..],
            Ok(Status::Partial) => return Parsed::Incomplete,
            Err(_) => return Parsed::Other,
        };
        let header = |name: &str| {
            let found = head
                .headers
                .iter()
                .find(|h| h.name.eq_ignore_ascii_case(name));
            found.map(|header| String::from_utf8_lossy(header.value))
        };
        // A client that offers HTTP/2 also accepts a response in HTTP/1.
        if head.method == Some("CONNECT") || header("Upgrade").is_some_and(|to| to != "h2c") {
            return Parsed::Other;
        }
        let length = header("Content-Length").map_or(Ok(0), |text| text.trim().parse::<usize>());
        let body = match (header("Transfer-Encoding"), length) {
            (Some(_), _) => join_chunks(rest),
            (None, Ok(length)) => rest.get(..length).map(Vec::from).ok_or(Problem::Incomplete),
            (None, Err(_)) => return Parsed::Other,
        };
        match body {
            Ok(body) => {
                redact::remember(|secrets| {
                    add_headers(secrets, head.headers);
                    let target = head.path.unwrap_or_default();
                    secrets.add_request(target, &String::from_utf8_lossy(&body));
                });
                let mut message = Message::new(head.headers, body);
                message
                    .headers
                    .retain(|(name, _)| !name.eq_ignore_ascii_case("Upgrade"));
                Parsed::Call(Call {
                    service: Arc::clone(service),
                    method: head.method.unwrap_or_default().to_owned(),
                    target: head.path.unwrap_or_default().to_owned(),
                    message,
                })
            }
            Err(Problem::Incomplete) if header("Expect").is_some() => Parsed::AwaitsContinue,
            Err(Problem::Incomplete) => Parsed::Incomplete,
            Err(Problem::Invalid(_)) => Parsed::Other,
        }
    }

    /// Converts the call to a request that Rowlock can send again. Returns `None` if its body or
    /// the value of a header is not UTF-8.
    pub(super) fn to_request(&self) -> Option<HttpRequest> {
        let text = |bytes: &[u8]| str::from_utf8(bytes).ok().map(str::to_owned);
        let headers = self.message.headers.iter();
        let headers = headers.map(|(name, value)| Some((name.clone(), text(value)?)));
        Some(HttpRequest {
            method: self.method.clone(),
            path: self.target.clone(),
            headers: headers.collect::<Option<_>>()?,
            body: text(&self.message.body)?,
        })
    }

    /// Returns the address of the service, as the user gave it.
    pub fn service(&self) -> String {
        self.service.name.to_string()
    }

    /// Returns whether the call counts as an event, which is an effect outside the database that
    /// properties can check. Every call does, unless its method is `GET`.
    pub fn is_event(&self) -> bool {
        self.method != "GET"
    }

    /// Returns the value of the header `Idempotency-Key`.
    pub fn idempotency_key(&self) -> Option<String> {
        self.message.header(IDEMPOTENCY_KEY)
    }

    /// Replaces the value of the header `Idempotency-Key`, if the call has one.
    pub fn set_idempotency_key(&mut self, key: &str) {
        for (name, value) in &mut self.message.headers {
            if name.eq_ignore_ascii_case(IDEMPOTENCY_KEY) {
                *value = key.into();
            }
        }
    }

    /// Returns the method, the path and the body on one line. This line is used to compare calls,
    /// so secrets in it are not masked. They must be masked when it is shown.
    pub fn line(&self) -> String {
        let bytes = &self.message.body;
        let binary = || format!("({} bytes, {:04x})", bytes.len(), checksum(bytes));
        let body = str::from_utf8(bytes).map_or_else(|_| binary(), str::to_owned);
        let line = format!("{} {} {body}", self.method, self.target);
        let words = line.split(|c: char| c.is_whitespace() || c.is_control());
        Vec::from_iter(words.filter(|word| !word.is_empty())).join(" ")
    }

    /// Sends the request to the service, and waits up to `timeout` for the response.
    ///
    /// # Errors
    /// Fails if the service cannot be reached, or gives no valid response in time. The error is a
    /// phrase that follows the program's name, and starts with "got no response from the service".
    pub fn send(&self, timeout: Duration) -> Result<CallResponse, String> {
        self.exchange(timeout).map_err(|error| {
            let reason = match error.kind() {
                io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => "timed out".to_owned(),
                _ => error.to_string(),
            };
            let service = self.service();
            format!(
                "got no response from the service at {service}: {reason}; check that the service \
                 is running and answers HTTP requests"
            )
        })
    }

    fn exchange(&self, timeout: Duration) -> io::Result<CallResponse> {
        let mut stream = self.service.connect()?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        let first_line = format!("{} {} HTTP/1.1", self.method, self.target);
        stream.write_all(&self.message.encode(&first_line))?;
        let start = Instant::now();
        let mut bytes = Vec::new();
        let mut buffer = vec![0; 64 << 10];
        while start.elapsed() < timeout {
            let count = stream.read(&mut buffer)?;
            bytes.extend(&buffer[..count]);
            let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
            match message(&bytes, self.method == "HEAD", count == 0) {
                Ok(response) => {
                    let mut parsed = httparse::Response::new(&mut headers);
                    parsed.parse(response.bytes).map_err(io::Error::other)?;
                    return Ok(CallResponse {
                        status: response.status,
                        reason: parsed.reason.unwrap_or_default().to_owned(),
                        message: Message::new(parsed.headers, response.body),
                    });
                }
                Err(Problem::Incomplete) if count > 0 => {}
                Err(Problem::Incomplete) => return Err(io::Error::other("connection closed")),
                Err(Problem::Invalid(error)) => return Err(io::Error::other(error)),
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}

/// Returns a hash that is too short to reveal its input.
fn checksum(bytes: &[u8]) -> u16 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(bytes) as u16
}

/// The response of a service to a [`Call`].
#[derive(Clone)]
pub struct CallResponse {
    status: u16,
    reason: String,
    message: Message,
}

/// Omits the headers and the body, which may hold credentials.
impl fmt::Debug for CallResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("CallResponse").field(&self.status).finish()
    }
}

impl CallResponse {
    /// Returns the status and the body.
    pub fn content(&self) -> (u16, &[u8]) {
        (self.status, &self.message.body)
    }

    /// Returns a copy whose body is rewritten, if it is text.
    #[must_use]
    pub fn map_body(&self, rewrite: impl FnOnce(&str) -> String) -> CallResponse {
        let mut response = self.clone();
        if let Ok(text) = str::from_utf8(&self.message.body) {
            response.message.body = rewrite(text).into_bytes();
        }
        response
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        self.message
            .encode(&format!("HTTP/1.1 {} {}", self.status, self.reason))
    }
}
