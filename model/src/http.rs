//! The requests that a scenario sends to an HTTP server, and the server's responses.

use std::fmt;
use std::sync::Arc;

use crate::{Row, Value};

/// An HTTP request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// Its name in reports, such as `POST /orders`. Requests with the same title are identical.
    pub title: Arc<str>,
    /// The method, such as `POST`.
    pub method: String,
    /// The path and the query, starting with `/`.
    pub path: String,
    /// The names and values of the headers.
    pub headers: Vec<(String, String)>,
    /// The body, which may be empty.
    pub body: String,
}

impl Request {
    /// The headers that [`Request::to_bytes`] always sets, and that a request must not have.
    pub const RESERVED_HEADERS: [&str; 3] = ["Connection", "Content-Length", "Transfer-Encoding"];

    /// Encodes the request in HTTP/1.1, for a connection that is not reused.
    ///
    /// `Host` defaults to `localhost`, without the port, which differs between runs. `Content-Type`
    /// defaults to JSON if the body starts with `{` or `[`, and to a form otherwise.
    pub fn to_bytes(&self) -> Vec<u8> {
        let content_type = if self.body.trim_start().starts_with(['{', '[']) {
            "application/json"
        } else {
            "application/x-www-form-urlencoded"
        };
        let length = self.body.len().to_string();
        let mut headers = vec![
            ("Host", "localhost"),
            ("Connection", "close"),
            ("Content-Length", &length),
        ];
        headers.extend((!self.body.is_empty()).then_some(("Content-Type", content_type)));
        let own = self
            .headers
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()));
        headers.retain(|(name, _)| {
            !own.clone()
                .any(|(given, _)| given.eq_ignore_ascii_case(name))
        });
        let lines: String = headers
            .into_iter()
            .chain(own)
            .flat_map(|(name, value)| [name, ": ", value, "\r\n"])
            .collect();
        let method = &self.method;
        let path = &self.path;
        let body = &self.body;
        format!("{method} {path} HTTP/1.1\r\n{lines}\r\n{body}").into_bytes()
    }
}

/// The outcome of a [`Request`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Response {
    /// The title of the request.
    pub request: Arc<str>,
    /// The status code, or the reason why there is none.
    pub status: Result<u16, String>,
    /// The path and the query in the `Location` header of a redirect. Its secrets are not masked.
    pub location: Option<String>,
    /// The start of the body, on one line, for reports.
    pub body: String,
    /// The whole body without its transfer and content codings, for comparisons. A digest in one word
    /// takes its place if it is longer than 256 KiB or is not UTF-8. Its secrets are not masked.
    pub content: Arc<str>,
}

impl fmt::Debug for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Response")
            .field("request", &self.request)
            .field("status", &self.status)
            .field("body", &self.body)
            .finish_non_exhaustive()
    }
}

impl Response {
    /// The step name by which a property in a scenario refers to HTTP responses. Each response is
    /// presented to the property as the result of a step with this name.
    pub const STEP: &str = "response";

    /// The columns of the row with which a response is presented to a property: the title of its
    /// request, and its status.
    pub const COLUMNS: [&str; 2] = ["request", "status"];

    /// Returns the outcome of a request that has got no response, for this reason.
    pub fn missing(request: Arc<str>, reason: String) -> Response {
        Response {
            request,
            status: Err(reason),
            location: None,
            body: String::new(),
            content: Arc::default(),
        }
    }

    /// Returns the values of [`Response::COLUMNS`], or `None` if there is no status.
    pub fn to_row(&self) -> Option<Row> {
        let status = Value::Int((*self.status.as_ref().ok()?).into());
        Some([Value::Text(Arc::clone(&self.request)), status].into())
    }

    /// Returns whether the server accepted the request: the status is below 400, and is not a
    /// redirect that asks for the same request at another address (RFC 9110, section 15.4).
    pub fn is_accepted(&self) -> bool {
        matches!(self.status, Ok(..=300 | 302..=304))
    }

    /// Describes the failure of the server, if the status is 500 or above or is missing.
    pub fn failure(&self) -> Option<String> {
        match &self.status {
            Ok(..500) => None,
            Ok(status) => Some(format!("{}: status {status}", self.request)),
            Err(reason) => Some(format!("{}: {reason}", self.request)),
        }
    }
}

impl fmt::Display for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.status {
            Ok(status) if self.body.is_empty() => write!(f, "{}: {status}", self.request),
            Ok(status) => write!(f, "{}: {status} {}", self.request, self.body),
            Err(reason) => write!(f, "{}: {reason}", self.request),
        }
    }
}

/// Returns whether a request's title, or its method, denotes a *direct call*: a function of the
/// application that a test calls without HTTP. A scan represents such a call as a request with the
/// method `call`, and encodes how the function ended as an HTTP status.
pub fn is_call(title: &str) -> bool {
    title.split(' ').next() == Some("call")
}
