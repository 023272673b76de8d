//! Runs processes freely and concurrently on a live server.
//!
//! A [`Round`] is one such run. Nothing is held back, so the server decides the interleaving, and
//! random delays vary it from round to round. [`reproduce`] uses rounds to confirm a schedule whose
//! order cannot be forced. The differential tests use them to sample the outcomes of a program.

mod program;
mod random;
mod recording;
mod reproduce;
mod round;

use std::time::Duration;

use rowlock_model::Isolation;
use rowlock_model::schedule::SessionId;

use crate::harness::{Completion, Harness, HarnessError};

pub use program::Client;
pub use reproduce::{Evidence, Reproduction, reproduce};
pub use round::{Cue, Patience, Round, RoundEnd, Timing};

/// A server whose sessions can run concurrently. Statements are started with [`Harness::send`].
///
/// Every method except [`poll`](Self::poll) and
/// [`connect_free`](Self::connect_free) fails only if the server cannot be used.
pub trait FreeHarness: Harness {
    /// Like [`Harness::reset`], but leaves waits and deadlocks to the server. With `delay_writes`,
    /// statements that write also sleep for short random times. The delays are attached to the
    /// tables that `setup` creates, so they do not suit a program that changes the schema.
    fn reset_free(&mut self, setup: &[String], delay_writes: bool) -> Result<(), HarnessError>;

    /// Saves the rows and sequences for [`restore_rows`](Self::restore_rows), if the server can
    /// restore them. A reset discards them.
    fn save_rows(&mut self);

    /// Restores the saved rows and sequences and the clock, but not the schema. No session may be
    /// open. Returns false if that is impossible, and the database must then be reset.
    fn restore_rows(&mut self) -> bool;

    /// Returns whether Rowlock can set the server's clock. [`Harness::advance`] then takes no real
    /// time, unless the sessions go through a pooler.
    fn has_settable_clock(&self) -> bool;

    /// Opens a session and runs `script` in it.
    ///
    /// # Errors
    /// Fails if the server rejects the connection or the script.
    fn connect_free(
        &mut self,
        label: &str,
        isolation: Isolation,
        script: Option<&str>,
    ) -> Result<SessionId, HarnessError>;

    /// Waits at most `timeout` for a statement to complete. May return `None` earlier.
    fn poll(&mut self, timeout: Duration) -> Option<Completion>;

    /// Closes the socket of a session at once, even if a statement is in flight.
    fn disconnect(&mut self, session: SessionId) -> Result<(), HarnessError>;

    /// Terminates a session on the server, and waits until it has exited.
    fn kill(&mut self, session: SessionId) -> Result<(), HarnessError>;

    /// Waits until the server has ended all [disconnected](Self::disconnect) sessions.
    fn await_disconnects(&mut self) -> Result<(), HarnessError>;

    /// Ends all sessions, and numbers new ones from 0 again. The database is kept.
    fn close_all(&mut self) -> Result<(), HarnessError>;
}
