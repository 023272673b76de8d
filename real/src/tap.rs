//! A proxy that records the messages that a server sends.
//!
//! sqlx hides information that results need: PostgreSQL's command tags, notices, transaction status
//! and the columns of an empty result, and MySQL's status flags and columns. All of it is on the
//! wire. sqlx therefore connects to a local socket that relays bytes in both directions and records
//! the server's messages. The client's first message, which holds the connection options, may be
//! modified, because sqlx does not make them configurable. Server messages that sqlx cannot handle
//! are recorded but not relayed.

use std::borrow::Cow;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::sync::Notify;

/// The address at which a server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Endpoint {
    /// A Unix domain socket.
    Socket(PathBuf),
    /// A TCP host and port.
    Tcp(String, u16),
}

/// Splits a server's byte stream into protocol messages.
pub(crate) trait Framing: Default + Send + 'static {
    /// The type of a message.
    type Message: Clone + Send + 'static;

    /// Appends received bytes.
    fn push(&mut self, bytes: &[u8]);

    /// Removes and returns the next complete message.
    fn next(&mut self) -> Option<Self::Message>;

    /// Returns the bytes to pass on to the client, after `received` has completed `messages`.
    fn relayed<'a>(received: &'a [u8], _messages: &[Self::Message]) -> Cow<'a, [u8]> {
        Cow::Borrowed(received)
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The recorded server messages of one connection.
#[derive(Debug)]
pub(crate) struct Tap<M> {
    state: Mutex<State<M>>,
    changed: Notify,
}

#[derive(Debug)]
struct State<M> {
    messages: Vec<M>,
    ended: bool,
}

impl<M: Clone + Send + 'static> Tap<M> {
    /// Connects to a server and listens for one client on a socket at `path`, which must be in a
    /// directory that other users cannot access. `greet` may modify the client's first message.
    pub(crate) async fn open<F: Framing<Message = M>>(
        endpoint: &Endpoint,
        path: &Path,
        greet: fn(&mut [u8]),
    ) -> io::Result<Arc<Tap<M>>> {
        let server: Box<dyn Stream> = match endpoint {
            Endpoint::Socket(path) => Box::new(UnixStream::connect(path).await?),
            Endpoint::Tcp(host, port) => {
                let stream = TcpStream::connect((host.as_str(), *port)).await?;
                stream.set_nodelay(true)?;
                Box::new(stream)
            }
        };
        let listener = UnixListener::bind(path)?;
        let tap = Arc::new(Tap {
            state: Mutex::new(State {
                messages: Vec::new(),
                ended: false,
            }),
            changed: Notify::new(),
        });
        tokio::spawn(relay::<F>(listener, server, greet, Arc::clone(&tap)));
        Ok(tap)
    }

    /// Discards all messages up to and including the last one that `ends` a response. Later
    /// unsolicited messages, such as the reason for terminating the session, are kept.
    pub(crate) fn discard_through(&self, ends: impl Fn(&M) -> bool) {
        let messages = &mut self.lock().messages;
        let consumed = messages.iter().rposition(ends).map_or(0, |last| last + 1);
        messages.drain(..consumed);
    }

    /// Removes and returns the messages that satisfy `predicate`.
    pub(crate) fn take_matching(&self, predicate: impl Fn(&M) -> bool) -> Vec<M> {
        let messages = &mut self.lock().messages;
        messages
            .extract_if(.., |message| predicate(message))
            .collect()
    }

    /// Removes and returns all recorded messages.
    pub(crate) fn take(&self) -> Vec<M> {
        std::mem::take(&mut self.lock().messages)
    }

    /// Waits until the recorded messages are complete or the server has closed the connection.
    pub(crate) async fn wait_for_response(&self, is_complete: impl Fn(&[M]) -> bool) {
        loop {
            let changed = self.changed.notified();
            {
                let state = self.lock();
                if state.ended || is_complete(&state.messages) {
                    return;
                }
            }
            changed.await;
        }
    }

    /// Waits up to `time` for a message. Returns immediately if one is already recorded.
    pub(crate) async fn changed(&self, time: Duration) {
        let changed = self.changed.notified();
        {
            let state = self.lock();
            if state.ended || !state.messages.is_empty() {
                return;
            }
        }
        let _ = tokio::time::timeout(time, changed).await;
    }

    /// Returns a copy of the recorded messages.
    pub(crate) fn messages(&self) -> Vec<M> {
        self.lock().messages.clone()
    }

    /// Returns whether any recorded message satisfies `predicate`.
    pub(crate) fn has(&self, predicate: impl Fn(&M) -> bool) -> bool {
        self.lock().messages.iter().any(predicate)
    }

    /// Returns whether the server has closed the connection.
    pub(crate) fn is_closed(&self) -> bool {
        self.lock().ended
    }

    fn lock(&self) -> MutexGuard<'_, State<M>> {
        self.state.lock().expect("the mutex is not poisoned")
    }
}

async fn relay<F: Framing>(
    listener: UnixListener,
    server: Box<dyn Stream>,
    greet: fn(&mut [u8]),
    tap: Arc<Tap<F::Message>>,
) {
    if let Ok((client, _)) = listener.accept().await {
        drop(listener);
        let (mut from_server, mut to_server) = tokio::io::split(server);
        let (mut from_client, mut to_client) = client.into_split();
        let forward = async {
            let mut first = vec![0; 16 * 1024];
            if let Ok(length @ 1..) = from_client.read(&mut first).await {
                greet(&mut first[..length]);
                let _ = to_server.write_all(&first[..length]).await;
            }
            // When the client disconnects, close the connection to the server too.
            let _ = tokio::io::copy(&mut from_client, &mut to_server).await;
            let _ = to_server.shutdown().await;
        };
        let backward = async {
            let mut framing = F::default();
            let mut buffer = vec![0; 16 * 1024];
            while let Ok(length @ 1..) = from_server.read(&mut buffer).await {
                let bytes = &buffer[..length];
                // Record before forwarding, so that every message that the client sees is already
                // recorded.
                framing.push(bytes);
                let messages: Vec<F::Message> = std::iter::from_fn(|| framing.next()).collect();
                let bytes = F::relayed(bytes, &messages);
                tap.lock().messages.extend(messages);
                tap.changed.notify_waiters();
                if to_client.write_all(&bytes).await.is_err() {
                    break;
                }
            }
            tap.lock().ended = true;
            tap.changed.notify_waiters();
            let _ = to_client.shutdown().await;
        };
        tokio::select! {
            () = backward => {}
            () = async { forward.await; std::future::pending().await } => {}
        }
    }
    tap.lock().ended = true;
    tap.changed.notify_waiters();
}
