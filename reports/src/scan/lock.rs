//! The locks that production may have, but a race does not.
//!
//! The report of a finding names such a lock, and no fix is tried for that finding. The owner of
//! the lock decides how serious the finding is:
//!
//! | The lock belongs to | The finding is |
//! | --- | --- |
//! | All callers of the function in the tests | For review, if that lock can stop the other request |
//! | A fake Redis, of which each process has a copy | For review |
//! | Possibly a caller that no test runs | An error |

use rowlock_model::redact;

use crate::layout::truncate;

/// The width of the name of a lock in a sentence, in columns.
const NAME_WIDTH_MAX: usize = 120;

/// A lock that a race has lacked. If several apply to a finding, it is reported with the greatest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AbsentLock {
    /// The scan has called a function directly. No test shows whether its real caller holds a lock.
    OfUnknownCaller,
    /// A request uses this key of a fake Redis as a lock. Each process of a race has its own copy
    /// of the fake, so both requests get the lock.
    InRedis(String),
    /// The scan has called a function directly, and all its callers in the tests hold a lock. The
    /// string names one of these locks, as in ``the lock that `pay` takes at shop.py:12``.
    OfCallers(String),
}

/// Masks the secrets in the name of a lock before it truncates the name, because a truncated secret
/// would not be recognized.
fn shorten(name: &str) -> String {
    truncate(&redact::mask(name), NAME_WIDTH_MAX).to_string()
}

impl AbsentLock {
    /// Returns whether a test has taken this lock.
    pub(super) fn is_known(&self) -> bool {
        *self != AbsentLock::OfUnknownCaller
    }

    /// Returns the clause that a known lock adds to the headline of a finding, with a leading comma.
    pub(super) fn condition(&self) -> Option<String> {
        match self {
            AbsentLock::OfUnknownCaller => None,
            AbsentLock::InRedis(_) => Some(", unless the lock in Redis prevents it".to_owned()),
            AbsentLock::OfCallers(name) => Some(format!(", unless {} prevents it", shorten(name))),
        }
    }

    /// Explains why the race has lacked the lock, and what the user should check.
    pub(super) fn explanation(&self) -> String {
        match self {
            AbsentLock::OfUnknownCaller => {
                "The function has this race unless its caller holds a lock. The scan called it \
                 directly, without a lock. If a query is shown at the function's `def` line, the \
                 scan itself sent that query to fetch the database objects that it passed as \
                 arguments."
                    .to_owned()
            }
            AbsentLock::InRedis(key) => format!(
                "The application seems to use the key `{}` in Redis as a lock. That lock has no \
                 effect in a race, where each request has its own copy of fakeredis. Check that \
                 both requests hold it from before the check until the act is committed.",
                shorten(key)
            ),
            AbsentLock::OfCallers(_) => {
                "Every caller of this function in the tests holds a lock, but the scan called the \
                 function directly. Check that two calls for the same rows always take the same \
                 lock. For example, a lock on an order does not protect its customer. If the lock \
                 is the right one, run `rowlock accept`."
                    .to_owned()
            }
        }
    }
}
