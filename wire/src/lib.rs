//! The wire protocols of PostgreSQL and MySQL in front of the simulated servers.
//!
//! A connection is a state machine without I/O. It turns a client's bytes into requests, and the
//! server's replies into bytes. It is driven either by a server on the real clock or by the
//! explorer.

pub mod explore;
mod mysql;
mod postgres;
mod protocol;
pub mod replay;
pub mod serve;

pub use self::postgres::Connection;
pub use self::protocol::{
    ClientConnection, DatabaseStatement, Demand, Greeting, Pings, protocol_of,
};
pub use self::serve::{ServeError, Served, serve_command};
