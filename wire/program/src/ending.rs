//! Decides whether a program has closed a connection just before its exit, or has merely exited.
//!
//! Only the former is a way to release a lock under `no leak`. The evidence is who has closed the socket, and whether
//! the driver has sent its *goodbye* before, which is PostgreSQL's `Terminate` or MySQL's `COM_QUIT`.

use rowlock_supervisor::Closer;

/// How a connection has ended that was still open when the program got its last input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The program has closed the connection.
    Closed,
    /// The connection was still open when the program's code had ended.
    LeftOpen,
    /// The evidence fits both. For example, sqlx closes a socket without a goodbye when a connection goes out of
    /// scope, and also when a pool with a leaked lock is dropped at the end of `main`.
    Unclear,
}

impl Ending {
    /// Returns how a connection has ended whose socket `closer` has closed.
    pub fn new(closer: Closer, has_goodbye: bool) -> Ending {
        match (closer, has_goodbye) {
            (Closer::Interpreter, _) | (Closer::Kernel, false) => Ending::LeftOpen,
            (Closer::Process | Closer::Kernel, true) => Ending::Closed,
            (Closer::Process, false) | (Closer::ProgramOrInterpreter, _) => Ending::Unclear,
        }
    }
}
