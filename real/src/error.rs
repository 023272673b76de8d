//! The errors of connections. No message may contain a URL or a password.

use std::io;

use rowlock_model::DbError;

/// An unusable connection URL. The message never includes the URL, which may contain a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UrlError {
    /// The URL could not be parsed.
    #[error("invalid connection URL; expected scheme://user:password@host:port/database")]
    Malformed,
    /// The URL requires TLS.
    #[error(
        "the connection URL requires TLS, but Rowlock must read the server's protocol messages to \
         control its sessions; connect through a Unix socket or an SSH tunnel, with TLS disabled"
    )]
    Tls,
}

/// Converts an I/O error into a lost connection.
pub(crate) fn from_io(failure: io::Error) -> DbError {
    DbError::connection_lost(failure.to_string())
}
