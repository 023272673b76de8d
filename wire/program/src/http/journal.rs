//! The file in which `detour.cjs` and `routes.cjs` report what the proxy cannot see, as one JSON object in each line.
//!
//! A process appends to the file synchronously. So by the time that Rowlock receives a SQL
//! statement from that process, the file has every entry that the process reported before sending
//! it.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use rowlock_model::redact;
use rowlock_scenarios::scenario::HttpRequest;
use serde::{Deserialize, Deserializer};

use super::credential;
use super::proxy::Reply;
use crate::procfs::{self, ThreadFiles};

/// A Node.js process of the tests, or a worker thread of one, named `PID` or `PID.TID`. Test runners have
/// several, each with its own instance of the application.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct Worker(pub(super) String);

impl Worker {
    /// Returns the total number of context switches of the worker's threads, or `None` unless all
    /// of them are known to be asleep. If two calls return the same number, the worker has not run
    /// in between.
    pub fn switches_if_asleep(&self) -> Option<u64> {
        let mut ids = self.0.split('.').map(str::parse);
        let pid = ids.next()?.ok()?;
        let threads = match ids.next() {
            Some(tid) => vec![(pid, tid.ok()?)],
            None => procfs::threads(pid),
        };
        let switches = threads
            .iter()
            .map(|&(pid, tid)| ThreadFiles::new(pid, tid).switches_if_asleep().ok()?);
        switches
            .sum::<Option<u64>>()
            .filter(|_| !threads.is_empty())
    }
}

/// Something that a [`Worker`] has done. A *call* passes a `Request` of the Fetch API directly to the
/// application, without a connection.
#[derive(Debug, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum Entry {
    /// The worker has opened a TCP connection, for example to the database.
    Connection {
        /// The worker.
        worker: Worker,
        /// The local port of the connection, at the worker's end.
        port: u16,
    },
    /// The worker has created a `Request` of the Fetch API. A test may be about to pass it directly
    /// to the application, without a connection.
    Request {
        /// The worker.
        worker: Worker,
        /// A number that identifies this `Request` among those of the worker.
        call: u64,
    },
    /// The application has returned a `Response` for a `Request` that a test passed to it directly.
    /// Middleware may still replace that response, in which case another such entry follows.
    Response {
        /// The worker.
        worker: Worker,
        /// The number of the `Request` that this response answers, among those of the worker.
        call: u64,
        /// The request. Its body is empty unless it `is_text`.
        #[serde(deserialize_with = "request")]
        request: HttpRequest,
        /// Whether the body of the request is text in UTF-8.
        is_text: bool,
        /// The status and the cookies of the response. Its body is not recorded.
        #[serde(deserialize_with = "reply")]
        reply: Reply,
    },
    /// The application's router has matched a request to a route. A later match of the same request
    /// replaces this one. Both the test processes and the application's server process report these
    /// entries.
    Route(RouteMatch),
    /// One of Rowlock's recording hooks has thrown an error, so requests may be missing from the
    /// recording. The error was caught, and has not affected the test.
    Error {
        /// A message for the user, with the test file, the error, and the line of the hook that
        /// threw it.
        message: String,
    },
}

/// The route that the router of a Node.js framework has chosen for a request.
#[derive(Debug, Default, Deserialize)]
pub struct RouteMatch {
    /// The method of the request.
    pub method: String,
    /// The path and the query of the request, as the client has sent them.
    pub target: String,
    /// The route in the syntax of the framework, such as `/orders/:id`, without the path at which its router
    /// is mounted. It is `None` for a regular expression or a list of patterns.
    pub pattern: Option<String>,
    /// The name and the decoded value of each parameter of the route, from left to right.
    pub parameters: Vec<(String, String)>,
    /// The name and the decoded value of each parameter in the path at which the router is mounted,
    /// such as `team` in `/teams/:team`.
    pub mount_parameters: Vec<(String, String)>,
}

/// Deserializes a request, and registers the secrets in it, so that they are masked in all of
/// Rowlock's output.
fn request<'de, D: Deserializer<'de>>(deserializer: D) -> Result<HttpRequest, D::Error> {
    let (method, path, headers, body) = Deserialize::deserialize(deserializer)?;
    let request = HttpRequest {
        method,
        path,
        headers,
        body,
    };
    redact::remember(|secrets| {
        secrets.add_request(&request.path, &request.body);
        for (name, value) in &request.headers {
            secrets.add_header(name, value);
        }
    });
    Ok(request)
}

/// Reads the status and the `Set-Cookie` headers of a response.
fn reply<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Reply, D::Error> {
    let (status, cookies): (u16, Vec<String>) = Deserialize::deserialize(deserializer)?;
    Ok(Reply {
        status,
        credentials: credential::find(&cookies, &[]),
    })
}

#[derive(Debug)]
pub(super) struct Journal {
    file: BufReader<File>,
    /// The part of the next line that has been written.
    line: Vec<u8>,
}

impl Journal {
    pub(super) fn create(path: &Path) -> io::Result<Journal> {
        Ok(Journal {
            file: BufReader::new(File::create_new(path)?),
            line: Vec::new(),
        })
    }

    /// Returns the new entries. A line that is not valid is left out.
    pub(super) fn read(&mut self) -> Vec<Entry> {
        let mut entries = Vec::new();
        while self.file.read_until(b'\n', &mut self.line).is_ok() && self.line.ends_with(b"\n") {
            entries.extend(serde_json::from_slice(&self.line).ok());
            self.line.clear();
        }
        entries
    }
}
