//! What every simulated server stands on.
//!
//! * [`database`] is the interface between a server and whoever drives it.
//! * [`world`] keeps the state of a server: copied, undone, hashed and watched by one access layer.
//! * [`clock`] is told who sees what time it is.
//! * [`uncommitted`] is told who sees more than what is committed.
//! * [`trace`] is what servers tell of the rows that statements read and write.
//! * [`numbers`] has the ranges of the numbers that a server gives by itself.
//! * [`hash`] has the hash functions of SQL, whose values programs rely on.
//! * [`stamp`] names versions of what is worked out from a state.
//! * [`pooler`] shares the sessions of a server between transactions of clients.

pub mod clock;
pub mod database;
pub mod hash;
pub mod pooler;
pub mod server_ids;
pub mod stamp;
pub mod trace;
pub mod uncommitted;
pub mod world;
