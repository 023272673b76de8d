//! Finds the cause of MariaDB's error 1467, with which a wait for an `AUTO_INCREMENT` value ends after
//! both a deadlock and a timeout. The warnings are the same too.
//!
//! A deadlock rolls back the whole transaction, so an open transaction proves a timeout. Otherwise the
//! server's counter of deadlocks decides. Each victim in the run accounts for one increase of it, and a
//! statement for which none is left has timed out.

use rowlock_model::{Dialect, ErrorClass, TransactionStatus};

use super::connection::Running;
use super::execution::Execution;

/// Returns a row if the session has an open transaction. It uses no table, so the client can still read
/// its warnings.
const IN_TRANSACTION: &str = "SELECT 1 FROM DUAL WHERE @@in_transaction";

const DEADLOCKS: &str = "SHOW GLOBAL STATUS LIKE 'Innodb_deadlocks'";

impl Execution<'_> {
    /// Reads the server's counter of deadlocks, before the first request of a run on MariaDB.
    pub(super) fn start_counting_deadlocks(&mut self) {
        if self.known_deadlocks.is_none() && self.database.dbms.dialect() == Dialect::MariaDb {
            self.known_deadlocks = self.count_deadlocks();
        }
    }

    fn count_deadlocks(&mut self) -> Option<u64> {
        let result = self.try_query(DEADLOCKS).ok()?;
        result.rows.first()?[1].to_string().parse().ok()
    }

    /// Corrects the result of a request that has completed on the connection `at`, if its error 1467 was
    /// caused by a timeout. It must be called for every completed request.
    pub(super) fn recognize_auto_increment_timeout(&mut self, at: usize, running: &mut Running) {
        let result = &mut running.result;
        let Some(error) = &mut result.error else {
            return;
        };
        if error.class != ErrorClass::Deadlock || self.database.dbms.dialect() != Dialect::MariaDb {
            return;
        }
        let is_ambiguous = &*error.code == "1467";
        if is_ambiguous
            && let Some(backend) = &mut self.connections[at].backend
            && let Ok(found) = backend.query(IN_TRANSACTION, &[])
            && !found.rows.is_empty()
        {
            error.class = ErrorClass::Contention;
            result.status = TransactionStatus::InTransaction;
        } else if let Some((known, count)) = self.known_deadlocks.zip(self.count_deadlocks()) {
            if count > known {
                self.known_deadlocks = Some(known + 1);
            } else if is_ambiguous {
                error.class = ErrorClass::Contention;
            }
        }
    }
}
