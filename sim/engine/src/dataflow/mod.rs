//! Data-flow analysis of SQL statements: what the executed statements do with each column.
//!
//! The analysis has two uses.
//!
//! * It finds the times at which a comparison with the clock changes its result, such as 30 seconds
//!   after `locked_at` for `locked_at < now() - interval '30 s'`. The explorer advances the clock to
//!   those times.
//! * It tells which details of a row no statement can observe, so that a fingerprint may omit them.
//!
//! Each SQL dialect translates a plan into a [`StatementFlow`]. A server passes it to its
//! [`ColumnUsage`] before it executes the plan. The usage accumulates over all paths of a search,
//! and yields a [`Projection`] of rows. Whenever the projection changes, the search restarts.
//! `docs/internals/soundness.md` explains why this loses no violation.

mod flow;
mod guard;
mod projection;
mod time_uses;
mod usage;

use std::sync::Arc;

use rowlock_model::schedule::SessionId;

pub use self::flow::{ColumnId, FlowBuilder, FlowCache, Guard, Origin, Origins, StatementFlow};
pub use self::guard::{Conjunct, guards};
pub use self::projection::{Projection, View, ViewBuilder, project_row, view_stamp};
pub use self::time_uses::TimeUses;
pub use self::usage::{ColumnUsage, ResultUse, UsageOptions, UsageSummary};
use crate::world::Renaming;

/// A server whose state can be hashed without the details that no statement observes.
pub trait AbstractState {
    /// Returns the generated UUID with this text, if a client's statement has drawn it.
    fn drawn_uuid(&self, text: &[u8]) -> Option<Arc<str>>;

    /// Returns whether ending the session would have no effect on any other session: it is
    /// terminated, or it is idle and has no change, snapshot, timer, or lock that others may wait for.
    fn is_inert(&self, session: SessionId) -> bool;

    /// Prepares to hash the current state. `may_advance` tells whether the explorer can still
    /// advance the clock.
    fn view(&mut self, may_advance: bool) -> View;

    /// Returns the fingerprint of the state for which `view` was made, under a renaming. The
    /// sessions in `omitted` must be [inert](Self::is_inert), and are left out.
    fn abstract_fingerprint(
        &mut self,
        view: &View,
        renaming: &Renaming,
        omitted: &[SessionId],
    ) -> u128;
}
