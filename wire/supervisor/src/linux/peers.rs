//! Tells whether a program waits for the response of a service.
//!
//! A program that waits with a timeout looks like one that sleeps. The supervisor does not see its
//! traffic, but the kernel knows for each TCP connection which side has sent data last.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use nix::unistd::Pid;

use crate::sys;

/// The state of a connection that neither side has closed.
const TCP_ESTABLISHED: u8 = 1;

/// A TCP socket that a program has connected to a service.
#[derive(Debug)]
pub(super) struct PeerSocket {
    process: Pid,
    /// The target of the link in `/proc` of each descriptor for this socket.
    identity: PathBuf,
}

impl PeerSocket {
    pub(super) fn new(process: Pid, descriptor: i32) -> Option<PeerSocket> {
        Some(PeerSocket {
            process,
            identity: fs::read_link(format!("/proc/{process}/fd/{descriptor}")).ok()?,
        })
    }

    /// Returns a descriptor that the process has for the socket. A shell moves it to another number.
    fn descriptor(&self) -> Option<i32> {
        let links = fs::read_dir(format!("/proc/{}/fd", self.process)).ok()?;
        let link = links
            .flatten()
            .find(|link| fs::read_link(link.path()).is_ok_and(|target| target == self.identity))?;
        link.file_name().to_str()?.parse().ok()
    }

    pub(super) fn is_open(&self) -> bool {
        self.descriptor().is_some()
    }

    /// Returns the real time since the program has last sent data, if the service has sent none since.
    pub(super) fn unanswered_for(&self) -> Option<Duration> {
        let socket = sys::copy_descriptor(self.process, self.descriptor()?).ok()?;
        let info = sys::tcp_info(&socket).ok()?;
        let traffic = Traffic {
            sent_ms_ago: info[11],
            received_ms_ago: info[13],
            segments_received: info[38],
            segments_sent: info[39],
        };
        (info[0].to_ne_bytes()[0] == TCP_ESTABLISHED && traffic.is_unanswered())
            .then(|| Duration::from_millis(traffic.sent_ms_ago.into()))
    }
}

/// The data that has been sent and received on a connection.
struct Traffic {
    sent_ms_ago: u32,
    received_ms_ago: u32,
    segments_received: u32,
    segments_sent: u32,
}

impl Traffic {
    /// Returns whether the program has sent data last. The kernel counts time in ticks of several
    /// milliseconds, so the numbers of segments decide if both sides have sent some in the same tick.
    fn is_unanswered(&self) -> bool {
        if self.segments_sent == 0 || self.sent_ms_ago == self.received_ms_ago {
            self.segments_sent > self.segments_received
        } else {
            self.sent_ms_ago < self.received_ms_ago
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::AsRawFd;

    use super::*;

    #[test]
    fn a_request_is_unanswered_until_its_response_arrives() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut service, _) = listener.accept().unwrap();
        let socket = PeerSocket::new(Pid::this(), client.as_raw_fd()).unwrap();
        assert_eq!(socket.unanswered_for(), None);
        for _ in 0..2 {
            client.write_all(b"?").unwrap();
            service.read_exact(&mut [0]).unwrap();
            // A container may forbid copying a descriptor.
            let can_copy = sys::copy_descriptor(Pid::this(), client.as_raw_fd()).is_ok();
            assert_eq!(socket.unanswered_for().is_some(), can_copy);
            service.write_all(b"!").unwrap();
            client.read_exact(&mut [0]).unwrap();
            assert_eq!(socket.unanswered_for(), None);
        }
        drop(client);
        assert!(!socket.is_open());
    }
}
