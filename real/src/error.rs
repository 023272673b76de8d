//! The errors of connections. No message may contain a URL or a password.

use std::io;

use rowlock_model::DbError;

/// An unusable connection URL. The message never includes the URL, which may contain a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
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
    /// The URL has a parameter that Rowlock does not support. Its name is omitted if it may be a
    /// part of a password.
    #[error(
        "the connection URL has {}, which Rowlock does not support; remove it, unless it selects \
         the server or the database, or protects the connection",
        .0.as_ref().map_or("a parameter".to_owned(), |name| format!("the parameter `{name}`"))
    )]
    UnknownParameter(Option<String>),
    /// The parameter with this name has no valid value, whether in the URL or in the environment.
    #[error("invalid or missing `{0}` in the connection URL or in its environment variable")]
    InvalidValue(&'static str),
    /// The environment variable with this name would change the meaning of the URL in libpq.
    #[error("Rowlock does not support the environment variable {0}; unset it")]
    UnsupportedVariable(&'static str),
}

/// Converts an I/O error into a lost connection.
pub(crate) fn from_io(failure: io::Error) -> DbError {
    DbError::connection_lost(failure.to_string())
}
