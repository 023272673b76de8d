//! The file in which `detour.cjs` and `routes.cjs` report what the proxy cannot see, as one JSON object in each line.
//!
//! A process appends to it synchronously. So a reader that has received a statement finds everything
//! that preceded it.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use rowlock_model::redact;
use rowlock_scenarios::scenario::HttpRequest;
use serde::{Deserialize, Deserializer};

use super::credential;
use super::proxy::Reply;
use crate::procfs::{self, ThreadId};

/// A Node.js process of the tests, or a worker thread of one, named `PID` or `PID.TID`. Test runners have
/// several, each with its own instance of the application.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct Worker(pub(super) String);

impl Worker {
    /// Returns how often its threads have been scheduled, if they are known to be asleep. They have slept
    /// throughout if two calls return the same number.
    pub fn switches_if_asleep(&self) -> Option<u64> {
        let mut ids = self.0.split('.').map(str::parse);
        let pid = ids.next()?.ok()?;
        let threads = match ids.next() {
            Some(tid) => vec![ThreadId {
                pid,
                tid: tid.ok()?,
            }],
            None => procfs::threads(pid),
        };
        let switches = threads.iter().map(|t| t.switches_if_asleep().ok()?);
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
    /// It has opened a TCP connection.
    Connection {
        /// The worker.
        worker: Worker,
        /// The port of its own end.
        port: u16,
    },
    /// It has created a `Request`, which may be for a call.
    Request {
        /// The worker.
        worker: Worker,
        /// The number of the call within the worker.
        call: u64,
    },
    /// A call has produced a `Response`. Middleware may still replace that with another.
    Response {
        /// The worker.
        worker: Worker,
        /// The number of the call within the worker.
        call: u64,
        /// The request. Its body is empty unless it `is_text`.
        #[serde(deserialize_with = "request")]
        request: HttpRequest,
        /// Whether the body of the request is text in UTF-8.
        is_text: bool,
        /// The response, of whose body nothing is known.
        #[serde(deserialize_with = "reply")]
        reply: Reply,
    },
    /// Its router has matched a request. A later match of the same request replaces this one. The server
    /// of the scan reports this too.
    Route(RouteMatch),
    /// A hook has failed, so requests may be missing. The test has not noticed.
    Error {
        /// Names the test file, the error and its place.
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
    /// The same for the path at which the router is mounted.
    pub mount_parameters: Vec<(String, String)>,
}

/// Reads a request, and has its secrets masked in all output.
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
