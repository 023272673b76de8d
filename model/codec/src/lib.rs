//! Converts between [`Value`](rowlock_model::Value) and the formats of database drivers.
//!
//! The production sessions of `rowlock-claims` and the replay sessions of `rowlock-real` share this
//! code, so that both send the same arguments and return the same values. The simulator's
//! wire protocol shares [`numeric`] and [`mod@array`]. This is not a stable API.

pub mod array;
pub mod command;
pub mod iso;
pub mod numeric;
pub mod postgres;
