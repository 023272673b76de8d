//! Replaces the hard-coded TCP ports of a server with free ones, so that its instances collide
//! neither with each other nor with an instance that the user has started.

use std::net::TcpListener;
use std::sync::atomic::Ordering;

use super::listeners;
use super::network::destination;
use super::tracer::{Answer, Call, OnExit, State};
use crate::{Address, sys};

/// The offset of the port in `sockaddr_in` and in `sockaddr_in6`.
const PORT_OFFSET: u64 = 2;

fn write_port(call: &Call, port: u16) -> nix::Result<()> {
    let memory = call.memory();
    memory.write(call.args[1] + PORT_OFFSET, &port.to_be_bytes())
}

impl State {
    /// Handles `bind` before the kernel executes it. Replaces a server's hard-coded port if
    /// necessary, so that several instances can run at once, and arranges for the outcome to be
    /// recorded.
    pub(super) fn begin_bind(&self, call: &Call) -> Answer {
        let on_exit = match self.move_of(call) {
            Some((asked, port)) if write_port(call, port).is_ok() => OnExit::EndMovedBind(asked),
            _ => OnExit::EndBind,
        };
        let is_fixed = match destination(call) {
            Ok(Some(Address::Ip(address))) => address.port() != 0,
            // A file is in the private view of the program.
            Ok(Some(Address::Path(_)) | None) | Err(_) => false,
            Ok(Some(_)) => true,
        };
        if is_fixed && matches!(on_exit, OnExit::EndBind) {
            crate::HAS_BOUND_FIXED_ADDRESS.store(true, Ordering::Relaxed);
        }
        Answer::Change(*call, on_exit)
    }

    /// Returns the port that a `bind` asks for and the port to bind instead, where 0 means any free
    /// port. Returns `None` if the call is to stay unchanged.
    fn move_of(&self, call: &Call) -> Option<(u16, u16)> {
        let listening = self.config.network.as_ref()?.listening?;
        let Ok(Some(Address::Ip(address))) = destination(call) else {
            return None;
        };
        let asked = address.port();
        // A server may read back the port that it got and bind it again, for another address or in
        // another worker process. That port must not be replaced.
        let stays = [0, listening.port].contains(&asked)
            || sys::is_udp_socket(&call.file_link())
            || listeners::own_port(&self.live(), asked);
        if stays {
            return None;
        }
        if listening.fixed_port == Some(asked) {
            return Some((asked, listening.port));
        }
        let earlier = self.usage.moved_ports.get(&asked);
        Some((asked, earlier.copied().unwrap_or(0)))
    }

    /// Notes the port that a `bind` has got in place of `asked`, and returns the result for the program.
    pub(super) fn end_moved_bind(&mut self, call: &Call, asked: u16, result: i64) -> i64 {
        let _ = write_port(call, asked);
        let process = self.thread(call.tid).process;
        if result == 0
            && let Ok(socket) = sys::copy_descriptor(process, call.args[0] as i32)
            && let Ok(address) = TcpListener::from(socket).local_addr()
        {
            self.usage.moved_ports.insert(asked, address.port());
        }
        result
    }
}
