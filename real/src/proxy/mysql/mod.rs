//! The parts of the proxy that are specific to MySQL and MariaDB.
//!
//! The proxy performs the handshake with a program itself, and logs in to the server with the
//! program's capabilities. Each command is then one request, which is forwarded as it is,
//! unless a fix or a swap changes it.

mod execution;
mod session;

pub(crate) use self::session::{Session, script_request};
