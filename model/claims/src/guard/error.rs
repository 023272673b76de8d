//! Guard errors. Their messages are fixed; text from the server or network is attached as a cause,
//! with secrets masked.

use std::fmt;
use std::sync::Arc;

use rowlock_model::DbError;

use super::Secrets;

/// An error from acquiring, verifying or releasing a write guard, the advisory lock that allows one
/// writer per configuration at a time.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GuardError {
    /// The timeout for acquiring the lock is not between 0.001 and 300 seconds. No connection was
    /// opened.
    #[error("the write guard's deadline must be between 0.001 and 300 seconds")]
    Deadline,
    /// The wait for the lock timed out, because another writer held the lock on the same
    /// configuration.
    #[error(
        "timed out waiting for the lock, which another writer of this configuration holds; try \
         again later, or increase `GuardOptions::deadline`"
    )]
    Contention(#[source] Cause),
    /// The lock could not be acquired for a reason other than a timeout, such as a connection
    /// error.
    #[error("could not acquire the write guard's advisory lock")]
    Unavailable(#[source] Cause),
    /// The lock was lost, or the check that this session still holds it failed. The caller must
    /// stop writing.
    #[error(
        "the write guard's advisory lock was lost or could not be verified, so it is not safe to \
         continue writing"
    )]
    Ownership(#[source] Cause),
    /// The server did not confirm the release of the lock, or closing the connection failed. The
    /// lock may have been lost earlier, so another writer may have run at the same time.
    #[error(
        "the release of the write guard's advisory lock was not confirmed, so another writer may \
         have run at the same time; check the data that was written"
    )]
    Release(#[source] Cause),
}

/// The chain of causes of an error, outermost first, with secrets masked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cause {
    text: Arc<str>,
    next: Option<Arc<Cause>>,
}

impl Cause {
    /// Creates a cause with a fixed message.
    pub(super) fn fixed(text: &'static str) -> Cause {
        Cause {
            text: text.into(),
            next: None,
        }
    }

    /// Creates a cause from a database error. Its DETAIL becomes a nested cause.
    pub(super) fn from_db_error(error: &DbError, secrets: &Secrets) -> Cause {
        let detail = error.detail.as_ref().map(|detail| {
            Arc::new(Cause {
                text: secrets.mask(detail).into(),
                next: None,
            })
        });
        Cause {
            text: secrets.mask(&error.to_string()).into(),
            next: detail,
        }
    }

    /// Copies the source chain of any error, keeping only the masked messages.
    pub fn from_error_chain(error: &(dyn std::error::Error + 'static), secrets: &Secrets) -> Cause {
        Cause {
            text: secrets.mask(&error.to_string()).into(),
            next: error
                .source()
                .map(|source| Arc::new(Cause::from_error_chain(source, secrets))),
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Cause {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.next
            .as_deref()
            .map(|next| next as &(dyn std::error::Error + 'static))
    }
}
