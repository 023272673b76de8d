//! Waits for a [`DbSession`] on tokio, instead of blocking the thread.

use std::io;
use std::ops::{Deref, DerefMut};
use std::os::fd::OwnedFd;

use rowlock_model::DbError;
use tokio::io::Interest;
use tokio::net::UnixStream;

use super::DbSession;
use crate::error::from_io;

/// A connection whose socket is registered with the runtime that opened it.
#[derive(Debug)]
pub(crate) struct AsyncBackend {
    backend: DbSession,
    /// A duplicate of the connection's socket, with which tokio waits until the socket is ready. No
    /// data is transferred through it, so the type `UnixStream` also works for a TCP socket.
    /// Registering an `AsyncFd` instead would need `unsafe`.
    readiness: UnixStream,
}

impl AsyncBackend {
    /// Opens a connection by running the blocking function `log_in` on another thread, and
    /// registers its socket with the current tokio runtime.
    pub(crate) async fn open(
        log_in: impl FnOnce() -> Result<DbSession, DbError> + Send + 'static,
    ) -> Result<AsyncBackend, DbError> {
        let backend = match tokio::task::spawn_blocking(log_in).await {
            Ok(backend) => backend?,
            Err(failure) if failure.is_panic() => std::panic::resume_unwind(failure.into_panic()),
            Err(_) => return Err(DbError::connection_lost("the runtime is shutting down")),
        };
        let duplicate = OwnedFd::from(backend.socket.try_clone().map_err(from_io)?);
        let readiness = UnixStream::from_std(duplicate.into()).map_err(from_io)?;
        Ok(AsyncBackend { backend, readiness })
    }

    /// Waits until `receive` yields something. Returns `None` if the server closes the connection.
    pub(crate) async fn next<T>(&mut self, receive: fn(&mut DbSession) -> Option<T>) -> Option<T> {
        loop {
            if let Some(received) = receive(self) {
                return Some(received);
            }
            if self.is_closed {
                return None;
            }
            let interest = if self.unsent.is_empty() {
                Interest::READABLE
            } else {
                Interest::READABLE | Interest::WRITABLE
            };
            self.readiness.ready(interest).await.ok()?;
            // Clear the readiness. No event is lost, because `receive` then reads and writes until
            // the socket would block.
            for direction in [Interest::READABLE, Interest::WRITABLE] {
                let would_block = || Err::<(), _>(io::ErrorKind::WouldBlock.into());
                let _ = self.readiness.try_io(direction, would_block);
            }
        }
    }
}

impl Deref for AsyncBackend {
    type Target = DbSession;

    fn deref(&self) -> &DbSession {
        &self.backend
    }
}

impl DerefMut for AsyncBackend {
    fn deref_mut(&mut self) -> &mut DbSession {
        &mut self.backend
    }
}
