//! Tells apart two claims of one id whose expiries are equal because the lease column rounds them.
//!
//! Other code can replace a leased row with a new one of the same id, which is then claimed within the
//! same second. A `fence` column tells those claims apart by its [first value](crate::claim::token::first_fence).
//! Without one, the row has no room for a difference, because other code reads its attempt column. A
//! process therefore remembers the id and the counter of each of its claims. If a new claim has the same
//! as one that is still unsettled, it increments the counter again, which costs its job an attempt.

use rowlock_model::{Dialect, Host, QueryResult};

use super::{Leased, Shared};
use crate::claim::error::ClaimError;
use crate::claim::pool::Pooled;
use crate::claim::sql::Params;

impl<H: Host> Shared<H> {
    /// Returns whether `selected` shows a `fence` column of one byte, which has no room for a first fence.
    pub(super) fn has_tiny_fence(&self, selected: &QueryResult) -> bool {
        let mut columns = selected.columns.iter();
        let fence = columns.find(|column| Some(&column.name) == self.started_fence.as_ref());
        let type_name = fence.and_then(|fence| fence.type_name.split([' ', '(']).next());
        matches!(type_name, Some("tinyint" | "boolean"))
    }

    /// Gives each of `jobs` a counter that no other claim of its id in this process has. The open
    /// transaction on `session` has leased them.
    pub(super) async fn register(
        &self,
        session: &mut Pooled<H>,
        jobs: &mut [Leased],
    ) -> Result<(), ClaimError> {
        let Some(recount) = &self.statements.recount else {
            return Ok(());
        };
        let schema = self.table.schema.as_deref().unwrap_or_default();
        for leased in jobs {
            if self.dialect == Dialect::Postgres && !self.has_lost_signature(leased.token) {
                continue;
            }
            let id = leased.job.id();
            while let Some(counter) = &mut leased.token.fence {
                let key = format!("{schema}\0{}\0{counter}\0{id}", self.table.name);
                leased.registration = self.pool.claims().try_lock(&key.into());
                if leased.registration.is_some() {
                    break;
                }
                let params = Params {
                    id: Some(id.clone()),
                    ..Params::default()
                };
                let result = session.exec("recount", recount, &params).await;
                if result.map_err(ClaimError::Database)?.affected == 0 {
                    break;
                }
                *counter += 1;
            }
        }
        Ok(())
    }
}
