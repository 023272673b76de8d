//! A proxy in front of an HTTP server, which forwards a request only when the caller says so.
//!
//! Requests are forwarded unchanged. Each response tells the client to close its connection, so that
//! a connection carries one request.
//!
//! A connection that is meant for a server in the client's own process is a *detour* (see `detour.cjs`).
//! It begins with a zero byte, the loopback address of that server, a space, the name of the client's
//! [`Worker`] and a newline.

use std::cell::RefCell;
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::thread;

use httparse::Status;
use rowlock_scenarios::scenario::{HttpRequest, ServiceAddress, Services};

use super::call::{Call, Parsed};
use super::credential::Credential;
use super::journal::{Entry, Journal, Worker};
use super::port::{self, Port};
use super::response::{BODY_MAX_BYTES, HEADERS_MAX, Problem, message};
use crate::service::{Service, join};
use crate::stack_logger::node_preload;
use crate::{PrivateListener, Program, Scanning, SharedDirectory};

const DETOUR_SCRIPT: &str = "rowlock.cjs";

const ROUTES_SCRIPT: &str = "routes.cjs";

/// The name and the text of each script for Node.js.
const SCRIPTS: [(&str, &str); 3] = [
    (DETOUR_SCRIPT, include_str!("detour.cjs")),
    (ROUTES_SCRIPT, include_str!("routes.cjs")),
    ("journal.cjs", include_str!("journal.cjs")),
];

const JOURNAL: &str = "journal";

const SWITCHES: &str = "the request switches to another protocol, such as WebSocket";

/// A reverse proxy on 127.0.0.1 in front of the application's HTTP server, with which a scan
/// records the requests of the tests. It forwards each request only when the caller says so.
#[derive(Debug)]
pub struct HttpProxy {
    address: SocketAddr,
    reserved_port: Port,
    /// The port to which requests are forwarded.
    server_port: Arc<AtomicU16>,
    journal: RefCell<Journal>,
    arrivals: Receiver<Exchange>,
    is_closed: Arc<AtomicBool>,
    /// The temporary directory with the scripts that Node.js preloads ([`SCRIPTS`]) and the file to
    /// which they report ([`JOURNAL`]). The application's server can write there even though it is
    /// confined.
    directory: SharedDirectory,
}

/// An HTTP request that has arrived at the proxy, and the handle with which the caller forwards it.
/// The client does not get the last bytes of the response until this value is dropped, so the
/// caller can finish recording first.
pub struct Exchange {
    /// The request, without the headers that concern its transfer.
    pub request: HttpRequest,
    /// The reason why the request could not be recorded in full, such as a body that is not UTF-8.
    /// If this is set, `request` has only the method and the path.
    pub obstacle: Option<String>,
    /// The Node.js test process or thread that sent the request, if the request is for a server
    /// that runs inside that same process, as with supertest.
    pub worker: Option<Worker>,
    permit: Sender<()>,
    ending: Receiver<Result<Reply, String>>,
}

/// What a recording keeps of a response.
#[derive(Debug, Default)]
pub struct Reply {
    /// The HTTP status code of the response.
    pub status: u16,
    /// The cookies and JSON strings in the response that later requests may send back, such as a
    /// session ID or a token.
    pub credentials: Vec<Credential>,
}

/// Omits the request, which may hold credentials.
impl std::fmt::Debug for Exchange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Exchange").finish_non_exhaustive()
    }
}

impl Exchange {
    /// The [reason](Self::obstacle) that is given if a request cannot be recorded because it is not
    /// UTF-8.
    pub const NOT_TEXT: &str =
        "Rowlock cannot race a request that is not text in UTF-8, such as the upload of an image";

    /// Sends the request to the server.
    pub fn forward(&self) {
        let _ = self.permit.send(());
    }

    /// Returns the response once it is complete, or why it never will be. Call this until it
    /// has returned something.
    pub fn ending(&self) -> Option<Result<Reply, String>> {
        match self.ending.try_recv() {
            Ok(ending) => Some(ending),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => {
                Some(Err("the connection closed before the response ended".into()))
            }
        }
    }
}

impl HttpProxy {
    /// Listens at `port`, or at any if it is 0, and reserves another for the server.
    ///
    /// # Errors
    /// Fails if the port is in use, or if the operating system is out of resources.
    pub fn listen(port: u16) -> io::Result<HttpProxy> {
        let listener = PrivateListener::bind(port)?;
        let (sender, arrivals) = channel();
        let directory = SharedDirectory::create()?;
        for (name, text) in SCRIPTS {
            fs::write(directory.path().join(name), text)?;
        }
        let reserved_port = Port::reserve()?;
        let proxy = HttpProxy {
            address: listener.address(),
            server_port: Arc::new(reserved_port.number.into()),
            reserved_port,
            journal: Journal::create(&directory.path().join(JOURNAL))?.into(),
            arrivals,
            is_closed: Arc::default(),
            directory,
        };
        let server_port = Arc::clone(&proxy.server_port);
        let is_closed = Arc::clone(&proxy.is_closed);
        let thread = || thread::Builder::new().name("http proxy".into());
        thread().spawn(move || {
            let clients = std::iter::repeat_with(|| listener.accept());
            let clients = clients.take_while(|_| !is_closed.load(Ordering::SeqCst));
            for (client, _) in clients.flatten() {
                let port = server_port.load(Ordering::SeqCst);
                let server = service_at((Ipv4Addr::LOCALHOST, port).into());
                let sender = sender.clone();
                // After an error, the client finds its connection closed.
                let _ = thread().spawn(move || serve(client, &server, &sender));
            }
        })?;
        Ok(proxy)
    }

    fn preload(&self, command: Program, script: &str) -> Program {
        let (name, value) = node_preload(&self.directory.path().join(script));
        command
            .with_variable(name, value)
            .with_variable("ROWLOCK_JOURNAL", self.directory.path().join(JOURNAL))
    }

    /// Makes the Node.js processes of the server report the routes of their requests.
    pub fn server(&self, command: Program) -> Program {
        self.preload(command, ROUTES_SCRIPT)
    }

    /// Makes the Node.js processes of a command reach their own HTTP servers through the proxy.
    pub fn client(&self, command: Program) -> Program {
        let command = self
            .preload(command, DETOUR_SCRIPT)
            .with_variable("ROWLOCK_HTTP_PORT", self.port().to_string());
        // The tests of an application with a fixed port are likely to have that port too.
        match Scanning::current().and_then(|scan| scan.fixed_port.get().copied()) {
            Some(fixed) => command.with_alias(fixed, self.port()),
            None => command,
        }
    }

    /// Returns the entries that the Node.js processes of the tests and of the server have reported
    /// since the last call. A process writes each entry before it sends its next SQL statement.
    pub fn read_journal(&self) -> Vec<Entry> {
        self.journal.borrow_mut().read()
    }

    /// Makes the proxy forward to a server that ignores the port that it was given, and binds a
    /// hard-coded one. `fixed` is that port, and `moved` is the free port that the server got
    /// instead, as [`Instance::moved_ports`](crate::Instance::moved_ports) returns them.
    ///
    /// When later instances of the server in this scan bind `fixed`, they get their reserved port.
    pub fn follow(&self, (fixed, moved): (u16, u16)) {
        self.server_port.store(moved, Ordering::SeqCst);
        if let Some(scanning) = Scanning::current() {
            scanning.fixed_port.get_or_init(|| fixed);
        }
    }

    /// Returns the port for the clients.
    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// Returns the address that a supervised client must be allowed to use.
    pub fn service(&self) -> ServiceAddress {
        name_of(self.address)
    }

    /// Returns the port on 127.0.0.1 that is reserved for the server.
    pub fn server_port(&self) -> u16 {
        self.reserved_port.number
    }

    /// Returns whether the server accepts a connection.
    pub fn is_server_listening(&self) -> bool {
        let port = self.server_port.load(Ordering::SeqCst);
        port::connect(port).is_ok()
    }

    /// Returns the next request that has arrived in full, if there is one.
    pub fn next_exchange(&self) -> Option<Exchange> {
        self.arrivals.try_recv().ok()
    }
}

impl Drop for HttpProxy {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::SeqCst);
        // Wakes the thread that accepts connections.
        let _ = TcpStream::connect(self.address);
    }
}

fn name_of(address: SocketAddr) -> ServiceAddress {
    ServiceAddress::Host {
        host: address.ip().to_string(),
        port: address.port(),
        may_be_http: true,
    }
}

fn service_at(address: SocketAddr) -> Arc<Service> {
    let services = Services {
        allowed: vec![name_of(address)],
        trusted: Vec::new(),
    };
    Service::resolve(&services).remove(0)
}

/// Reads the line that `detour.cjs` sends first when it reroutes a test's connection to an
/// in-process server through the proxy. Returns that server and the test worker, or `None` if the
/// connection does not start with such a line.
fn read_detour(client: &TcpStream) -> io::Result<Option<(Arc<Service>, Worker)>> {
    const LINE_BYTES_MAX: u64 = 64;
    let mut first = [0];
    let mut line = String::new();
    if client.peek(&mut first)? == 0 || first != [0] {
        return Ok(None);
    }
    // A larger buffer would take the start of the request.
    BufReader::with_capacity(1, client.take(LINE_BYTES_MAX)).read_line(&mut line)?;
    let line = line.trim_matches(['\0', '\n']);
    let (address, worker) = line.split_once(' ').unwrap_or((line, ""));
    match address.parse::<SocketAddr>() {
        Ok(address) if address.ip().is_loopback() => {
            Ok(Some((service_at(address), Worker(worker.to_owned()))))
        }
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

/// Reads once from `stream` and appends to `bytes`. Returns the new bytes, which are empty at the
/// end of the stream.
fn read_more<'a>(mut stream: &TcpStream, bytes: &'a mut Vec<u8>) -> io::Result<&'a [u8]> {
    let start = bytes.len();
    let mut buffer = [0; 64 << 10];
    let count = loop {
        match stream.read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => break result?,
        }
    };
    bytes.extend(&buffer[..count]);
    Ok(&bytes[start..])
}

/// Reads a request into `bytes`. Returns `None` if its end cannot be determined.
fn read_request(
    mut client: &TcpStream,
    server: &Arc<Service>,
    bytes: &mut Vec<u8>,
) -> io::Result<Option<Call>> {
    let mut has_continued = false;
    loop {
        if read_more(client, bytes)?.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        match Call::parse(server, bytes) {
            Parsed::Call(call) => return Ok(Some(call)),
            Parsed::Other => return Ok(None),
            Parsed::AwaitsContinue if !std::mem::replace(&mut has_continued, true) => {
                client.write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
            }
            Parsed::AwaitsContinue | Parsed::Incomplete => {}
        }
    }
}

/// Returns the method and the path of the request that `bytes` begin with, if they do.
fn outline(bytes: &[u8]) -> Option<HttpRequest> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Request::new(&mut headers);
    head.parse(bytes).ok()?;
    Some(HttpRequest {
        method: head.method?.to_owned(),
        path: head.path?.to_owned(),
        ..HttpRequest::default()
    })
}

fn serve(client: TcpStream, server: &Arc<Service>, arrivals: &Sender<Exchange>) -> io::Result<()> {
    client.set_nodelay(true)?;
    let (detour, worker) = read_detour(&client)?.unzip();
    let server = detour.as_ref().unwrap_or(server);
    let mut bytes = Vec::new();
    let call = read_request(&client, server, &mut bytes)?;
    let (permit, permits) = channel();
    let (report, ending) = channel();
    let Some(outline) = outline(&bytes) else {
        let mut upstream = server.connect()?;
        upstream.write_all(&bytes)?;
        return join(client, upstream);
    };
    let is_head = outline.method == "HEAD";
    let (request, obstacle) = match call.as_ref().map(Call::to_request) {
        Some(Some(request)) => (request, None),
        Some(None) => (outline, Some(Exchange::NOT_TEXT.to_owned())),
        None if bytes.len() > BODY_MAX_BYTES => {
            let size = BODY_MAX_BYTES >> 20;
            (outline, Some(format!("the request exceeds {size} MiB")))
        }
        None => (outline, Some(SWITCHES.to_owned())),
    };
    let _ = arrivals.send(Exchange {
        request,
        obstacle: obstacle.clone(),
        worker,
        permit,
        ending,
    });
    permits.recv().map_err(io::Error::other)?;
    let mut upstream = server.connect()?;
    upstream.set_nodelay(true)?;
    // A server may respond and close the connection without reading the body.
    let _ = upstream.write_all(&bytes);
    let (ending, rest) = match (call, obstacle) {
        (None, Some(reason)) => (Err(reason), Vec::new()),
        _ => relay_response(&upstream, &client, is_head)?,
    };
    let is_complete = ending.is_ok();
    let _ = report.send(ending);
    let _ = permits.recv();
    (&client).write_all(&rest)?;
    if is_complete {
        Ok(())
    } else {
        join(client, upstream)
    }
}

/// Encodes the status line and the headers of a response, with `Connection: close` in place of any
/// headers that would keep the connection open.
fn closing(head: &httparse::Response<'_, '_>) -> Vec<u8> {
    let version = head.version.unwrap_or(1);
    let status = head.code.unwrap_or_default();
    let reason = head.reason.unwrap_or_default();
    let mut bytes = format!("HTTP/1.{version} {status} {reason}\r\n").into_bytes();
    for header in head.headers.iter() {
        if !["Connection", "Keep-Alive"]
            .iter()
            .any(|n| n.eq_ignore_ascii_case(header.name))
        {
            bytes.extend([header.name.as_bytes(), b": ", header.value, b"\r\n"].concat());
        }
    }
    bytes.extend(b"Connection: close\r\n\r\n");
    bytes
}

/// Passes a response on to the client as it arrives, except for its last bytes.
///
/// Returns a summary of the response, or the reason why the proxy does not wait for its end, as for
/// a stream of events. Also returns the bytes that have been withheld, which the caller must send
/// to the client.
fn relay_response(
    upstream: &TcpStream,
    mut client: &TcpStream,
    is_head: bool,
) -> io::Result<(Result<Reply, String>, Vec<u8>)> {
    const INVALID: &str = "the response is not valid HTTP/1";
    let mut bytes = Vec::new();
    let mut unsent = loop {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut head = httparse::Response::new(&mut headers);
        let length = match head.parse(&bytes) {
            Ok(Status::Complete(length)) => length,
            Ok(Status::Partial) => match read_more(upstream, &mut bytes)? {
                [] => return Err(io::ErrorKind::UnexpectedEof.into()),
                _ => continue,
            },
            Err(_) => return Ok((Err(INVALID.to_owned()), bytes)),
        };
        let is_stream = head.headers.iter().any(|header| {
            header.name.eq_ignore_ascii_case("Content-Type")
                && header.value.starts_with(b"text/event-stream")
        });
        match head.code.unwrap_or_default() {
            // The proxy has answered `Expect` itself.
            100 => {}
            101 => return Ok((Err(SWITCHES.to_owned()), bytes)),
            102..200 => client.write_all(&bytes[..length])?,
            _ => {
                let unsent = [&closing(&head), &bytes[length..]].concat();
                if is_stream {
                    return Ok((
                        Err("the response is a stream of events, which may never end".into()),
                        unsent,
                    ));
                }
                break unsent;
            }
        }
        bytes.drain(..length);
    };
    let mut is_closed = false;
    loop {
        match message(&bytes, is_head, is_closed) {
            Ok(response) => {
                let reply = Reply {
                    status: response.status,
                    credentials: response.credentials(),
                };
                return Ok((Ok(reply), unsent));
            }
            Err(Problem::Invalid(error)) => {
                return Ok((Err(format!("{INVALID} ({error})")), unsent));
            }
            Err(Problem::Incomplete) => {}
        }
        client.write_all(&unsent)?;
        if is_closed {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        unsent = read_more(upstream, &mut bytes)?.to_vec();
        is_closed = unsent.is_empty();
    }
}
