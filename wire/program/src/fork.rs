//! The client of a fork server. That is a running process, such as pytest, which starts a program
//! by forking and calling a function in the child.
//!
//! To start a program, the client opens three connections to the server's Unix socket, one directly
//! after the other. The first carries lines of JSON:
//!
//! 1. The client sends `{"function": NAME, "url": URL, "environment": {..}, "unset": [..]}`. A
//!    [`WarmForkServer`](crate::WarmForkServer) gets no URL.
//! 2. The server forks a child that leads a new process group, and replies `{"pid": PID}`. If it
//!    cannot, it replies `{"error": MESSAGE}`.
//! 3. When the child has ended, the server sends `{"exited": STATUS}` or `{"signaled": SIGNAL}`.
//!
//! The second connection becomes the child's standard output, and the third its standard error. If the
//! client closes the first connection, the server kills the child's process group.
//!
//! A request with `"supervisor": {"pid": PID, "filter": [BYTE, ..], "virtual_time": BOOL}` puts the
//! child under supervision. Before anything else, the child lets that process trace it, installs the
//! seccomp filter, writes a null byte to the third connection, and waits for a byte in return. It
//! must use `send` and `recvmsg` for this, because the filter may stop `read`, `write`, `close` and
//! `fstat`, which fail until that byte arrives. It then bypasses the vDSO if time is virtual,
//! and seeds its random number generator again.
//!
//! If the request also has `"view": {"overlay": BOOL, "directory": PATH}`, that byte comes with the
//! descriptors of [`View::entrance`](rowlock_supervisor::View::entrance). The child enters the
//! view, and stops sharing its open files and its mapped memory with the server. Changes in
//! `directory` are made to the real files, and all processes in the view share that directory.
//!
//! If the environment has `ROWLOCK_STACK_LOGGER`, the child executes `sitecustomize.py` in that
//! directory.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{self, BufRead, BufReader, ErrorKind, IoSlice, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::ExitStatus;
use std::sync::Mutex;
use std::time::Duration;

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use rowlock_supervisor::{Config, Supervisor};
use rustix::process::Pid;
use serde::Deserialize;

use crate::ProgramError;
use crate::output::Pipes;
use crate::process::Addresses;

const FORK_TIMEOUT: Duration = Duration::from_secs(30);

/// Starting a function takes three consecutive connections to the fork server: for control
/// messages, standard output and standard error. This lock keeps other threads from connecting in
/// between.
static CONNECTING: Mutex<()> = Mutex::new(());

#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Message {
    Pid(i32),
    Error(String),
    Exited(i32),
    Signaled(i32),
}

/// A request to a fork server to start a function.
#[derive(Debug)]
pub(crate) struct ForkRequest<'a> {
    pub(crate) function: &'a str,
    pub(crate) addresses: Option<Addresses>,
    pub(crate) variables: Vec<(&'a str, &'a str)>,
    /// If the function gets a private view of the files, the real temporary directory that the
    /// processes in that view share.
    pub(crate) directory: Option<&'a Path>,
}

impl ForkRequest<'_> {
    fn to_json(&self, config: &Config) -> io::Result<serde_json::Value> {
        let mut request = serde_json::json!({ "function": self.function });
        let mut unset = vec![crate::OPTIONS_VARIABLE];
        let mut environment = BTreeMap::new();
        if let Some(addresses) = self.addresses {
            unset.extend(addresses.database.removed_variables());
            environment.extend(addresses.database.environment());
            environment.extend(
                addresses
                    .http_port
                    .map(|port| ("PORT".to_owned(), port.to_string())),
            );
        }
        for (name, value) in &self.variables {
            environment.insert((*name).to_owned(), (*value).to_owned());
        }
        if self.addresses.is_some() {
            request["url"] = environment["DATABASE_URL"].clone().into();
        }
        request["unset"] = unset.into();
        request["environment"] = serde_json::json!(environment);
        if !config.is_empty() {
            request["supervisor"] = serde_json::json!({
                "pid": std::process::id(),
                "filter": Supervisor::filter(config, config.view.is_some())?,
                "virtual_time": config.environment.is_some_and(|e| e.has_virtual_time),
            });
        }
        if let Some(view) = &config.view {
            request["view"] = serde_json::json!({
                "overlay": view.has_overlay(),
                "directory": self.directory.map(Path::to_string_lossy),
            });
        }
        Ok(request)
    }
}

/// The connection on which a fork server reports the process ID and the exit of one child that it
/// has forked.
#[derive(Debug)]
pub(crate) struct Control {
    stream: BufReader<UnixStream>,
    /// The part of the next message that has arrived.
    line: Vec<u8>,
    pub(crate) supervisor: Option<Supervisor>,
}

impl Control {
    /// Asks the fork server at `socket` to call a function in a new child process. Returns the
    /// control connection, the child's output streams, and its process ID.
    pub(crate) fn start(
        socket: &Path,
        request: &ForkRequest<'_>,
        config: Config,
    ) -> Result<(Control, Pipes, Pid), ProgramError> {
        let connect = || {
            UnixStream::connect(socket)
                .map_err(|e| failure(format!("cannot connect to `{}`: {e}", socket.display())))
        };
        let (mut stream, stdout, stderr) = {
            let _adjacent = CONNECTING.lock();
            (connect()?, connect()?, connect()?)
        };
        stream.set_read_timeout(Some(FORK_TIMEOUT))?;
        let request = format!("{}\n", request.to_json(&config)?);
        stream.write_all(request.as_bytes()).map_err(failure)?;
        let mut control = Control {
            stream: BufReader::new(stream),
            line: Vec::new(),
            supervisor: None,
        };
        let pid = match control.receive()? {
            // Signaling process group 1 would reach every process.
            Some(Message::Pid(pid)) if pid > 1 => Pid::from_raw(pid),
            Some(Message::Error(message)) => return Err(failure(message)),
            _ => None,
        };
        let pid = pid.ok_or_else(|| failure("it did not report the ID of the new process"))?;
        control.stream.get_ref().set_nonblocking(true)?;
        if !config.is_empty() {
            let supervisor = supervise(pid, &stderr, config).map_err(ProgramError::Unrestricted)?;
            control.supervisor = Some(supervisor);
        }
        let pipes = Pipes {
            stdout: stdout.into(),
            stderr: stderr.into(),
        };
        Ok((control, pipes, pid))
    }

    /// Returns how the child ended, or `None` while it runs.
    pub(crate) fn try_wait(&mut self) -> Result<Option<ExitStatus>, ProgramError> {
        match self.receive()? {
            None => Ok(None),
            Some(Message::Exited(code)) => Ok(Some(ExitStatus::from_raw(code << 8))),
            Some(Message::Signaled(signal)) => Ok(Some(ExitStatus::from_raw(signal))),
            Some(message) => Err(failure(format!(
                "it sent the unexpected message {message:?}; this is a bug in Rowlock; please report it"
            ))),
        }
    }

    fn receive(&mut self) -> Result<Option<Message>, ProgramError> {
        match self.stream.read_until(b'\n', &mut self.line) {
            Ok(0) => Err(failure(
                "it closed its connection to Rowlock, probably because it has exited; see its output",
            )),
            Ok(_) => serde_json::from_slice(&std::mem::take(&mut self.line))
                .map(Some)
                .map_err(failure),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(failure(error)),
        }
    }
}

impl AsFd for Control {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.get_ref().as_fd()
    }
}

/// Attaches a supervisor to the child once it is ready, and lets it continue.
fn supervise(child: Pid, mut stderr: &UnixStream, config: Config) -> io::Result<Supervisor> {
    stderr.set_read_timeout(Some(FORK_TIMEOUT))?;
    let mut ready = [0];
    stderr.read_exact(&mut ready)?;
    if ready != [0] {
        // The child has printed an error instead, and exits.
        let mut text = String::new();
        ready.chain(stderr).read_to_string(&mut text)?;
        return Err(io::Error::other(text.lines().last().unwrap_or_default()));
    }
    let entrance = config.view.iter().flat_map(|view| view.entrance());
    let descriptors = Vec::from_iter(entrance.map(|descriptor| descriptor.as_raw_fd()));
    // The supervisor keeps the view, and so its descriptors, open.
    let supervisor = Supervisor::attach(child.as_raw_nonzero().get(), config)?;
    let rights = (!descriptors.is_empty()).then_some(ControlMessage::ScmRights(&descriptors));
    let bytes = [IoSlice::new(&ready)];
    sendmsg::<()>(
        stderr.as_raw_fd(),
        &bytes,
        rights.as_slice(),
        MsgFlags::empty(),
        None,
    )?;
    Ok(supervisor)
}

fn failure(reason: impl Display) -> ProgramError {
    ProgramError::ForkServer(reason.to_string())
}
