//! Tells whether a program waits for the response of a service.
//!
//! A program that waits with a timeout looks like one that sleeps. The supervisor does not see its
//! traffic, but the kernel knows for each TCP connection which side has sent data last.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use nix::unistd::Pid;

use super::tracer::descriptor_link;
use crate::{ServiceTraffic, sys};

/// The state of a connection that neither side has closed.
const TCP_ESTABLISHED: u8 = 1;

/// The states `TCP_CLOSE`, `TCP_CLOSE_WAIT` and `TCP_LAST_ACK`, in which the service can send nothing more.
const TCP_ENDED: [u8; 3] = [7, 8, 9];

/// The sockets that each process of a program has connected to services. Some may have been closed since.
///
/// A socket is identified by the target of its links in `/proc`, because a shell moves it to another descriptor.
#[derive(Debug, Default)]
pub(super) struct PeerSockets(BTreeMap<Pid, BTreeSet<PathBuf>>);

impl PeerSockets {
    /// Adds a socket unless it is for UDP, and forgets the sockets that have been closed.
    pub(super) fn add(&mut self, process: Pid, descriptor: i32) {
        let link = descriptor_link(process, descriptor);
        if !sys::is_udp_socket(&link) {
            self.open_descriptors();
            let sockets = self.0.entry(process).or_default();
            sockets.extend(fs::read_link(link));
        }
    }

    /// Returns a descriptor for each open socket, and forgets the other sockets. Reads the descriptors of
    /// each process once.
    fn open_descriptors(&mut self) -> Vec<(Pid, i32)> {
        let mut open = Vec::new();
        self.0.retain(|process, sockets| {
            let mut unseen = std::mem::take(sockets);
            let links = fs::read_dir(format!("/proc/{process}/fd"));
            for link in links.into_iter().flatten().flatten() {
                if let Ok(target) = fs::read_link(link.path())
                    && unseen.remove(&target)
                    && let Ok(descriptor) = link.file_name().to_string_lossy().parse()
                {
                    open.push((*process, descriptor));
                    sockets.insert(target);
                }
            }
            !sockets.is_empty()
        });
        open
    }

    /// Returns the traffic on each connection that its service has not ended, or `None` where it cannot be seen.
    pub(super) fn traffic(&mut self) -> Vec<Option<ServiceTraffic>> {
        let open = self.open_descriptors().into_iter().map(tcp_status);
        open.filter(|status| status.is_none_or(|(state, _)| !TCP_ENDED.contains(&state)))
            .map(|status| Some(status?.1))
            .collect()
    }

    /// Returns the real time since the program has last sent data on a TCP connection on which the service
    /// has sent none since.
    pub(super) fn unanswered_for(&mut self) -> Option<Duration> {
        let open = self.open_descriptors().into_iter();
        open.filter_map(tcp_status)
            .filter(|(state, traffic)| *state == TCP_ESTABLISHED && traffic.is_unanswered)
            .map(|(_, traffic)| traffic.silence)
            .min()
    }
}

/// Returns the state and the traffic of a TCP socket.
fn tcp_status((process, descriptor): (Pid, i32)) -> Option<(u8, ServiceTraffic)> {
    let socket = sys::copy_descriptor(process, descriptor).ok()?;
    let info = sys::tcp_info(&socket).ok()?;
    let traffic = Traffic {
        sent_ms_ago: info[11],
        received_ms_ago: info[13],
        segments_received: info[38],
        segments_sent: info[39],
    };
    let count = |at: usize| u64::from(info[at]) | u64::from(info[at + 1]) << 32;
    let silence_ms = traffic.sent_ms_ago.min(traffic.received_ms_ago);
    let traffic = ServiceTraffic {
        socket: fs::File::from(socket).metadata().ok()?.ino(),
        // The kernel counts the opening of the connection as one byte.
        sent: count(30).saturating_sub(1),
        received: count(32),
        is_unanswered: traffic.is_unanswered(),
        silence: Duration::from_millis(silence_ms.into()),
    };
    Some((info[0].to_ne_bytes()[0], traffic))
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
        let mut sockets = PeerSockets::default();
        sockets.add(Pid::this(), client.as_raw_fd());
        assert_eq!(sockets.unanswered_for(), None);
        for _ in 0..2 {
            client.write_all(b"?").unwrap();
            service.read_exact(&mut [0]).unwrap();
            // A container may forbid copying a descriptor.
            let can_copy = sys::copy_descriptor(Pid::this(), client.as_raw_fd()).is_ok();
            assert_eq!(sockets.unanswered_for().is_some(), can_copy);
            service.write_all(b"!").unwrap();
            client.read_exact(&mut [0]).unwrap();
            assert_eq!(sockets.unanswered_for(), None);
        }
        if let [Some(traffic)] = sockets.traffic()[..] {
            assert_eq!((traffic.sent, traffic.received), (2, 2));
            drop(service);
            assert_eq!(client.read(&mut [0]).unwrap(), 0);
            assert_eq!(sockets.traffic(), []);
        }
        let moved = client.try_clone().unwrap();
        drop(client);
        assert_eq!(
            sockets.open_descriptors(),
            [(Pid::this(), moved.as_raw_fd())]
        );
        drop(moved);
        assert_eq!(sockets.open_descriptors(), []);
        assert!(sockets.0.is_empty());
    }
}
