//! Parses the keys that make a program an HTTP server: `request` and `single_server`.

use std::ops::Range;
use std::sync::Arc;

use rowlock_model::http::{Request, Response};
use rowlock_model::{Column, QueryResult, Value};

use super::reader::{Reader, Table};
use super::{Body, Case, Event, External, Process};
use crate::expr::EvalError;
use crate::script::{ActionResult, PropertyEvent};
use crate::source::Text;

/// The maximum number of requests of a `[[process]]` table, including the copies for `count`.
const REQUESTS_MAX: usize = 16;

/// Processes that differ only in their labels.
pub(super) struct Group {
    pub(super) name: Arc<str>,
    pub(super) count: i64,
    pub(super) body: Body,
}

impl Group {
    /// Returns the label of each process.
    pub(super) fn labels(&self) -> impl Iterator<Item = Arc<str>> {
        (1..=self.count).map(|number| match self.count {
            1 => Arc::clone(&self.name),
            _ => format!("{}-{number}", self.name).into(),
        })
    }
}

impl Process {
    /// Returns the requests to send to the process, which are none unless it is an HTTP server.
    pub fn http_requests(&self) -> &[Request] {
        match &self.body {
            Body::External(external) => &external.requests,
            Body::Steps(_) | Body::Actor { .. } => &[],
        }
    }

    /// Returns whether the process is an HTTP server that gets several requests.
    pub fn is_single_server(&self) -> bool {
        self.http_requests().len() > 1
    }
}

impl Event {
    /// Returns whether the event is about the responses of an HTTP server.
    pub(super) fn is_about_responses(&self) -> bool {
        matches!(&self.steps[..], [step] if **step == *Response::STEP)
    }

    /// Evaluates this event for a response of an HTTP server, given as [`Response::to_row`].
    ///
    /// # Errors
    /// Fails if an expression cannot be evaluated.
    pub fn eval_for_response(
        &self,
        process: &str,
        row: &[Value],
    ) -> Result<Option<PropertyEvent>, EvalError> {
        let column = |(name, type_name): (&str, &str)| Column {
            name: name.into(),
            type_name: type_name.into(),
        };
        let columns = Response::COLUMNS.into_iter().zip(["text", "int8"]);
        let result = QueryResult {
            columns: columns.map(column).collect(),
            rows: [row.into()].into(),
            ..QueryResult::tag("RESPONSE")
        };
        self.eval_for_actor(process, Response::STEP, &ActionResult::Exec(Ok(result)))
    }
}

impl Case {
    /// Describes how HTTP requests are distributed over servers, if the case has any.
    pub fn deployment(&self) -> Option<String> {
        let counts = self.processes.iter().map(|p| p.http_requests().len());
        let mut parts: Vec<String> = counts
            .clone()
            .filter(|count| *count > 1)
            .map(|count| format!("{count} requests on a single server"))
            .collect();
        match counts.filter(|count| *count == 1).count() {
            0 => {}
            1 => parts.push("1 request on a server of its own".to_owned()),
            count => parts.push(format!("{count} requests on separate replicas")),
        }
        (!parts.is_empty()).then(|| parts.join(", "))
    }
}

/// Parses the requests of a `[[process]]` table, and returns the groups that serve them. A process
/// without requests stays one group.
pub(super) fn deploy(table: &mut Table<'_>, process: Group, reader: &mut Reader) -> Vec<Group> {
    let span = table.key_span("request");
    let single_span = table.key_span("single_server");
    let has_key = table.has("request");
    let is_single = table.boolean(reader, "single_server");
    let tables = table.tables(reader, "request", "a request");
    if !has_key {
        if is_single.is_some() {
            reader.problem(single_span, "`single_server` requires a `request`");
        }
        return vec![process];
    }
    let Body::External(external) = &process.body else {
        reader.problem(span, "`request` requires a `command` that starts a server");
        return Vec::new();
    };
    if !check_count(tables.len(), &process, span, reader) {
        return Vec::new();
    }
    let parsed = tables.into_iter().filter_map(|t| request(t, reader));
    let requests: Vec<Request> = parsed.collect();
    servers(&process, external, &requests, is_single == Some(true))
}

/// Returns whether a process can have this number of requests, and reports it otherwise.
pub(super) fn check_count(
    requests: usize,
    process: &Group,
    span: Range<usize>,
    reader: &mut Reader,
) -> bool {
    let is_valid = (1..=REQUESTS_MAX).contains(&(requests * process.count as usize));
    if !is_valid {
        let message = format!(
            "a process must have from 1 to {REQUESTS_MAX} requests, including the copies for `count`"
        );
        reader.problem(span, message);
    }
    is_valid
}

/// Returns the groups that serve the requests of a process: one server, or a replica for each.
pub(super) fn servers(
    process: &Group,
    external: &External,
    requests: &[Request],
    is_single: bool,
) -> Vec<Group> {
    let requests = with_distinct_titles(requests);
    let server = |name, count, requests| {
        let mut external = external.clone();
        external.requests = requests;
        let body = Body::External(external);
        Group { name, count, body }
    };
    if is_single {
        let copies = (0..process.count).flat_map(|_| requests.clone());
        return vec![server(Arc::clone(&process.name), 1, copies.collect())];
    }
    let replicas = requests.iter().zip(1..).map(|(request, number)| {
        let name = match requests.len() {
            1 => Arc::clone(&process.name),
            _ => format!("{}{number}", process.name).into(),
        };
        server(name, process.count, vec![request.clone()])
    });
    replicas.collect()
}

/// Numbers the requests that differ only in their headers or bodies. Those are not shown, because
/// they may hold credentials.
fn with_distinct_titles(requests: &[Request]) -> Vec<Request> {
    let retitle = |request: &Request| {
        let is_similar = |other: &Request| other.title == request.title && other != request;
        let first = requests.iter().take_while(|other| *other != request);
        let mut request = request.clone();
        if requests.iter().any(is_similar) {
            request.title = format!("{} #{}", request.title, first.count() + 1).into();
        }
        request
    };
    requests.iter().map(retitle).collect()
}

fn request(mut table: Table<'_>, reader: &mut Reader) -> Option<Request> {
    let method = table.required_text(reader, "method");
    let path = table.required_text(reader, "path");
    let headers = headers(&mut table, reader);
    let body = table.text(reader, "body");
    table.finish(reader);
    let body = body.as_ref().map_or("", |body| &*body.text);
    Some(new_request(&method?, &path?, headers, body, reader))
}

/// Creates a request, and reports an invalid method or path.
pub(super) fn new_request(
    method: &Text,
    path: &Text,
    headers: Vec<(String, String)>,
    body: &str,
    reader: &mut Reader,
) -> Request {
    if !is_token(&method.text) || method.text.contains(char::is_lowercase) {
        let message = "expected an HTTP method in capital letters, such as `POST`";
        reader.problem(method.span.clone(), message);
    }
    if !path.text.starts_with('/') || !path.text.chars().all(|c| c.is_ascii_graphic()) {
        let message = "a path must start with `/`, with spaces and non-ASCII text percent-encoded";
        reader.problem(path.span.clone(), message);
    }
    Request {
        title: format!("{} {}", method.text, path.text).into(),
        method: method.text.to_string(),
        path: path.text.to_string(),
        headers,
        body: body.to_owned(),
    }
}

fn headers(table: &mut Table<'_>, reader: &mut Reader) -> Vec<(String, String)> {
    let items = table
        .table(reader, "headers", "headers")
        .map(|mut t| t.take_remaining());
    let mut headers = Vec::new();
    for item in items.unwrap_or_default() {
        let Some(value) = item.text(reader) else {
            continue;
        };
        let name = item.key;
        check_header((name, item.key_span), (&value.text, value.span), reader);
        headers.push((name.to_owned(), value.text.to_string()));
    }
    headers
}

/// Reports an invalid header. The name and the value each come with their location.
pub(super) fn check_header(
    (name, name_span): (&str, Range<usize>),
    (value, value_span): (&str, Range<usize>),
    reader: &mut Reader,
) {
    if !is_token(name) {
        reader.problem(name_span, "this is not a valid header name");
    } else if Request::RESERVED_HEADERS
        .iter()
        .any(|r| r.eq_ignore_ascii_case(name))
    {
        reader.problem(
            name_span,
            format!("Rowlock sets `{name}` itself; remove this header"),
        );
    } else if value.contains(['\r', '\n', '\0']) {
        reader.problem(value_span, "the value of a header must be a single line");
    }
}

/// Returns whether `text` is a token as RFC 9110, section 5.6.2, defines it.
fn is_token(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c);
    !text.is_empty() && text.chars().all(is_allowed)
}
