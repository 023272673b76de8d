//! Converts driver errors into `DbError`. No message may contain a URL or a password.

use std::io;

use rowlock_model::{DbError, ErrorClass};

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

/// Rejects a NUL character in a field of a startup packet or handshake. It would end the field, and
/// the server would read the rest as other fields, such as the user.
pub(crate) fn check_login_field(text: &str) -> Result<(), DbError> {
    let message = "a connection parameter cannot contain a NUL character";
    match text.contains('\0') {
        true => Err(DbError::new(ErrorClass::Invalid, "08001", message)),
        false => Ok(()),
    }
}

/// Converts an I/O error into a lost connection.
pub(crate) fn from_io(failure: io::Error) -> DbError {
    DbError::connection_lost(failure.to_string())
}

/// Converts an sqlx error that did not come from the server. Configuration errors may quote the
/// configuration, so only their kind is reported.
pub(crate) fn from_sqlx(failure: &sqlx::Error) -> DbError {
    match failure {
        sqlx::Error::Io(cause) => DbError::connection_lost(cause.to_string()),
        sqlx::Error::Protocol(_) => {
            DbError::connection_lost("the driver lost protocol synchronization with the server")
        }
        sqlx::Error::WorkerCrashed | sqlx::Error::PoolClosed => {
            DbError::connection_lost("the driver's background worker has stopped")
        }
        sqlx::Error::Configuration(_) => {
            DbError::new(ErrorClass::Other, "08001", "invalid connection options")
        }
        sqlx::Error::Tls(_) => DbError::new(ErrorClass::Other, "08001", "TLS is not supported"),
        sqlx::Error::Encode(cause) => DbError::new(ErrorClass::Invalid, "22023", cause.to_string()),
        other => DbError::new(ErrorClass::Other, "driver", other.to_string()),
    }
}
