//! A relay between a pool and its server, with which a test makes the server seem to vanish.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::database::{ConnectOptions, Database, TestDriver};

#[derive(Default)]
struct Rules {
    /// The text of the request after which a connection goes silent.
    trigger: Mutex<Option<&'static str>>,
    /// A text in the replies, and its replacement of the same length.
    replacement: Mutex<Option<(String, String)>>,
    went_silent: Notify,
    cut: Notify,
}

/// Listens on a socket in a private directory, and passes each connection on to the server.
pub(super) struct Forwarder {
    path: PathBuf,
    rules: Arc<Rules>,
    /// The task that accepts connections, which is aborted on drop.
    _tasks: JoinSet<io::Result<()>>,
    _directory: TempDir,
}

impl Forwarder {
    pub(super) fn start<DB: TestDriver>(db: &Database<DB>) -> io::Result<Forwarder> {
        let directory = tempfile::tempdir()?;
        let name = db.path.file_name().expect("a socket has a name");
        let path = directory.path().join(name);
        let listener = UnixListener::bind(&path)?;
        let rules = Arc::<Rules>::default();
        let mut tasks = JoinSet::new();
        tasks.spawn(accept(listener, db.path.clone(), Arc::clone(&rules)));
        Ok(Forwarder {
            path,
            rules,
            _tasks: tasks,
            _directory: directory,
        })
    }

    /// Returns the options that connect to the database through this forwarder.
    pub(super) fn options<DB: TestDriver>(&self, db: &Database<DB>) -> ConnectOptions<DB> {
        DB::options(&self.path, &db.name)
    }

    /// Makes the next connection that sends `text` go silent. The server executes that request, but
    /// the client gets neither a reply nor the end of the stream. Other connections keep working,
    /// as they do after a failover.
    pub(super) fn go_silent_after(&self, text: &'static str) {
        *self.rules.trigger.lock().expect("no panic holds it") = Some(text);
    }

    /// Waits until the server has answered the request of [`go_silent_after`](Self::go_silent_after).
    pub(super) async fn went_silent(&self) {
        self.rules.went_silent.notified().await;
    }

    /// Closes the connection that has gone silent.
    pub(super) fn cut(&self) {
        self.rules.cut.notify_one();
    }

    /// Replaces a text in all replies with another of the same length.
    pub(super) fn replace(&self, from: String, to: String) {
        *self.rules.replacement.lock().expect("no panic holds it") = Some((from, to));
    }
}

async fn accept(listener: UnixListener, server: PathBuf, rules: Arc<Rules>) -> io::Result<()> {
    loop {
        let (client, _) = listener.accept().await?;
        let server = UnixStream::connect(&server).await?;
        tokio::spawn(relay(client, server, Arc::clone(&rules)));
    }
}

/// Copies in both directions until either side closes its connection.
async fn relay(
    mut client: UnixStream,
    mut server: UnixStream,
    rules: Arc<Rules>,
) -> io::Result<()> {
    let mut is_silent = false;
    let mut is_reported = false;
    loop {
        let mut request = Vec::with_capacity(1 << 14);
        let mut reply = Vec::with_capacity(1 << 14);
        tokio::select! {
            read = client.read_buf(&mut request) => {
                if read? == 0 {
                    return Ok(());
                }
                is_silent |= rules.is_triggered_by(&request);
                server.write_all(&request).await?;
            }
            read = server.read_buf(&mut reply), if !is_reported => {
                if read? == 0 {
                    return Ok(());
                }
                if is_silent {
                    is_reported = true;
                    rules.went_silent.notify_one();
                } else {
                    rules.rewrite(&mut reply);
                    client.write_all(&reply).await?;
                }
            }
            () = rules.cut.notified(), if is_silent => return Ok(()),
        }
    }
}

impl Rules {
    fn is_triggered_by(&self, request: &[u8]) -> bool {
        let mut trigger = self.trigger.lock().expect("no panic holds it");
        let taken = trigger.take_if(|text| find(request, text).is_some());
        taken.is_some()
    }

    fn rewrite(&self, reply: &mut [u8]) {
        if let Some((from, to)) = &*self.replacement.lock().expect("no panic holds it")
            && let Some(start) = find(reply, from)
        {
            reply[start..start + from.len()].copy_from_slice(to.as_bytes());
        }
    }
}

fn find(bytes: &[u8], text: &str) -> Option<usize> {
    let mut windows = bytes.windows(text.len());
    windows.position(|window| window == text.as_bytes())
}
