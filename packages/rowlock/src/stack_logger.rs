//! Logs backtraces, from which the `rowlock` command determines the source line that has sent each
//! statement.
//!
//! After it has found a violation, the command runs each process once more with the variable
//! `ROWLOCK_STACK_LOGGER`. No verdict depends on that run, and this module changes nothing in any
//! other.
//!
//! Neither the drivers nor Tokio have hooks, so this module replaces two kinds of function
//! pointers. The pointers to the C library's functions for sending reveal which code writes to the
//! database, in any task, thread or shared library. The pointers in Tokio's wakers reveal which
//! code hands a request to the connection task of tokio-postgres; `wakers` explains why replacing
//! those is undefined behavior, and how the risk is limited. The module `stack_logger::rust` of
//! `rowlock-program` describes and interprets the log.

#![allow(unsafe_code)]

mod memory;
mod sockets;
mod wakers;

use std::backtrace::Backtrace;
use std::env;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::OnceLock;

use serde_json::{Value, json};

pub(crate) use self::wakers::find_waker_tables;

struct Logger {
    file: File,
    /// The port of the database.
    port: u16,
}

static LOGGER: OnceLock<Logger> = OnceLock::new();

impl Logger {
    fn open(directory: &Path, port: &str) -> Option<Logger> {
        let path = directory.join("rust-log");
        Some(Logger {
            file: File::options().append(true).open(path).ok()?,
            port: port.parse().ok()?,
        })
    }

    /// Logs an action with the backtrace of the calling thread, and returns that backtrace.
    fn log(&self, action: Value) -> String {
        let backtrace = format!("{:#}", Backtrace::force_capture());
        let task = tokio::task::try_id().map(|id| id.to_string());
        let line = json!({ "action": action, "task": task, "backtrace": backtrace });
        if (&self.file)
            .write_all(format!("{line}\n").as_bytes())
            .is_err()
        {
            // With a line missing, the command would attribute an earlier backtrace to the next
            // statement.
            std::process::abort();
        }
        backtrace
    }
}

/// Begins to log each write to the database, if the command has asked for that. The process must not
/// have started a thread yet.
pub(crate) fn watch_sockets() {
    if let Some(directory) = env::var_os("ROWLOCK_STACK_LOGGER")
        && let Ok(port) = env::var("ROWLOCK_STACK_LOGGER_PORT")
        && let Some(logger) = Logger::open(Path::new(&directory), &port)
        && LOGGER.set(logger).is_ok()
    {
        sockets::redirect();
    }
}

#[cfg(test)]
mod tests {
    use std::io::{IoSlice, Read};
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::OwnedFd;
    use std::process::Command;

    use super::*;
    use crate::function::{Async, Return};

    /// Writes `abc` to `address` with `send`, `writev` and `write`, and also writes to another file.
    async fn write_in_three_ways(address: &str) -> std::io::Result<()> {
        let mut socket = TcpStream::connect(address)?;
        socket.write_all(b"a")?;
        assert_eq!(socket.write_vectored(&[IoSlice::new(b"b")])?, 1);
        File::from(OwnedFd::from(socket)).write_all(b"c")?;
        println!("not to the database");
        assert!(!wakers::are_redirected(), "this is not tokio-postgres");
        Ok(())
    }

    #[test]
    fn each_write_to_the_database_is_logged_and_arrives() {
        let database = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = database.local_addr().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("rust-log");
        File::create(&log).unwrap();
        // The logger changes a whole process, so it gets one of its own.
        let main = |address: &str| {
            watch_sockets();
            i32::from(Return::<Async>::run(|| write_in_three_ways(address)).is_err())
        };
        let line = crate::start::command_line(main, address.to_string()).unwrap();
        let output = Command::new(&line[0])
            .args(&line[1..])
            .env("ROWLOCK_STACK_LOGGER", directory.path())
            .env("ROWLOCK_STACK_LOGGER_PORT", address.port().to_string())
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(output.stdout, b"not to the database\n");

        let (mut connection, client) = database.accept().unwrap();
        let mut received = String::new();
        connection.read_to_string(&mut received).unwrap();
        assert_eq!(received, "abc");
        let log = std::fs::read_to_string(log).unwrap();
        let events = log.lines().map(|line| line.parse::<Value>().unwrap());
        let ports = events.map(|event| event["action"]["send"]["port"].clone());
        assert_eq!(Vec::from_iter(ports), [client.port(); 3]);
    }
}
