//! Finds out from `/proc` who listens at an address, without connecting to it. See proc_net(5).

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::net::TcpStream;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use nix::unistd::Pid;

use super::tracer::{Call, descriptor_link};
use crate::{Address, sys};

/// The state of a listening socket in `/proc/net/tcp`.
const TCP_LISTEN: &str = "0A";

/// The type of a datagram socket in `/proc/net/unix`.
const UNIX_DATAGRAM: &str = "0002";

/// Returns the entries with numeric names in a directory of `/proc`. Depending on the directory,
/// they are process IDs, thread IDs or file descriptors.
pub(super) fn numbered_entries(directory: &str) -> Vec<Pid> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    numbers.map(Pid::from_raw).collect()
}

pub(super) fn read(path: String) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

/// Returns the value of a line such as `flags:\t02` in the text of a file in `/proc`.
pub(super) fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let mut words = text
        .split([' ', '\t', '\n', ':'])
        .filter(|word| !word.is_empty());
    words.find(|word| *word == name).and(words.next())
}

/// Returns the inode numbers of the sockets of a process, or `None` if they are hidden.
fn sockets_of(pid: Pid) -> Option<BTreeSet<String>> {
    let entries = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
    let links: Vec<PathBuf> = entries
        .flat_map(|entry| fs::read_link(entry.path()))
        .collect();
    let inode = |link: &PathBuf| {
        let inode = link.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?;
        Some(inode.to_owned())
    };
    (!links.is_empty()).then(|| links.iter().filter_map(inode).collect())
}

/// A line of `/proc/net/tcp`.
struct TcpSocket {
    port: u16,
    is_listening: bool,
    inode: String,
}

fn tcp_sockets() -> Vec<TcpSocket> {
    let parse = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, local, _, state, _, _, _, _, _, inode, ..] = fields[..] else {
            return None;
        };
        Some(TcpSocket {
            port: u16::from_str_radix(local.rsplit_once(':')?.1, 16).ok()?,
            is_listening: state == TCP_LISTEN,
            inode: inode.to_owned(),
        })
    };
    let tables = ["tcp", "tcp6"].map(|name| read(format!("/proc/net/{name}")));
    let lines = tables.iter().flat_map(|table| table.lines());
    lines.filter_map(parse).collect()
}

/// Returns the local port of the TCP socket that a process has open under `descriptor`.
pub(super) fn local_port(process: Pid, descriptor: i32) -> Option<u16> {
    if let Ok(socket) = sys::copy_descriptor(process, descriptor) {
        return Some(TcpStream::from(socket).local_addr().ok()?.port());
    }
    // A container may forbid copying a descriptor. The table of all sockets is much slower to read.
    let file = fs::metadata(descriptor_link(process, descriptor)).ok()?;
    let inode = file.ino().to_string();
    let mut sockets = tcp_sockets().into_iter();
    Some(sockets.find(|socket| socket.inode == inode)?.port)
}

/// Returns whether `processes` listen on a TCP port, and no other process does.
pub(super) fn own_port(processes: &[Pid], port: u16) -> bool {
    let mut listeners = tcp_sockets();
    listeners.retain(|socket| socket.is_listening && socket.port == port);
    let own = processes.iter().filter_map(|pid| sockets_of(*pid));
    let own: BTreeSet<String> = own.flatten().collect();
    !listeners.is_empty() && listeners.iter().all(|socket| own.contains(&socket.inode))
}

/// Returns the path under which this process finds the file that `pid` calls `path`.
fn resolve(pid: Pid, path: &Path) -> PathBuf {
    let process = PathBuf::from(format!("/proc/{pid}"));
    match (path.strip_prefix("/proc/self"), path.strip_prefix("/")) {
        (Ok(rest), _) => process.join(rest),
        (_, Ok(rest)) => process.join("root").join(rest),
        _ => process.join("cwd").join(path),
    }
}

/// The identity of a Unix socket. It is the same for all paths that lead to the socket's file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SocketId {
    File { device: u64, inode: u64 },
    Abstract(String),
}

impl From<&Metadata> for SocketId {
    fn from(file: &Metadata) -> SocketId {
        SocketId::File {
            device: file.dev(),
            inode: file.ino(),
        }
    }
}

impl SocketId {
    /// Identifies the Unix socket that the process `pid` would reach at `address`. Returns `None`
    /// for an IP address, or if the socket's file does not exist.
    pub(super) fn of(pid: Pid, address: &Address) -> Option<SocketId> {
        match address {
            Address::Path(path) => SocketId::of_file(&resolve(pid, path)),
            Address::Abstract(name) => Some(SocketId::Abstract(name.clone())),
            Address::Ip(_) => None,
        }
    }

    pub(super) fn of_file(path: &Path) -> Option<SocketId> {
        path.metadata().ok().as_ref().map(SocketId::from)
    }
}

/// Returns whether the first argument of a call is a Unix socket for datagrams.
pub(super) fn is_datagram_socket(call: &Call) -> bool {
    let tid = call.tid;
    let Ok(socket) = fs::metadata(call.file_link()) else {
        return false;
    };
    let own = socket.ino().to_string();
    read(format!("/proc/{tid}/net/unix")).lines().any(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        matches!(fields[..], [_, _, _, _, UNIX_DATAGRAM, _, inode, ..] if inode == own)
    })
}

/// Returns whether a socket is one through which the C library looks up names or writes logs.
///
/// The paths of such sockets differ between systems, but each is compiled into the C library or
/// into one of the modules that it loads for lookups; see nss(5). So this function searches those
/// files for the path.
pub(super) fn is_system_socket(tid: Pid, address: &Address) -> bool {
    static ANSWERS: Mutex<BTreeMap<(String, PathBuf), bool>> = Mutex::new(BTreeMap::new());
    let Address::Path(socket) = address else {
        return false;
    };
    let mut answers = ANSWERS.lock().unwrap_or_else(PoisonError::into_inner);
    let mappings = read(format!("/proc/{tid}/maps"));
    let files = mappings
        .lines()
        .filter_map(|line| Some(&line[line.find('/')?..]));
    files.filter(|file| is_c_library(file)).any(|file| {
        let search = || contains_path(&fs::read(file).unwrap_or_default(), socket);
        *answers
            .entry((file.to_owned(), socket.clone()))
            .or_insert_with(search)
    })
}

fn is_c_library(file: &str) -> bool {
    let name = file.rsplit('/').next().unwrap_or(file);
    let starts = ["libc.so", "libc-", "ld-musl-", "libnss_"];
    starts.iter().any(|start| name.starts_with(start))
}

/// Returns whether a binary file has the beginning of an absolute path among its constants.
///
/// A compiler may split a string constant into pieces of 8 bytes, and a library may store only the
/// directory and append the name of the socket at run time. So this function looks only for the
/// first two 8-byte pieces of the path, each on its own.
fn contains_path(file: &[u8], path: &Path) -> bool {
    let (words, _) = path.as_os_str().as_bytes().as_chunks::<8>();
    let occurs = |word: &[u8; 8]| file.windows(word.len()).any(|window| window == word);
    // A single piece of 8 bytes would also match any socket directly in a directory such as
    // `/var/run`.
    let is_distinct = words.len() > 1 || path.as_os_str().len() == 8;
    path.is_absolute() && is_distinct && words.iter().take(2).all(occurs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_c_library_names_its_own_sockets() {
        let is_system = |path: &str| is_system_socket(Pid::this(), &Address::Path(path.into()));
        assert!(is_system("/dev/log"));
        assert!(is_system("/var/run/nscd/socket"));
        assert!(!is_system("/var/run/docker.sock"));
        assert!(!is_system("/var/run/queue"));
        assert!(!is_system("/tmp/broker.sock"));
    }

    #[test]
    fn a_path_is_found_in_pieces_and_by_its_directory() {
        let contains = |file: &[u8], path: &str| contains_path(file, Path::new(path));
        assert!(contains(b"H/var/runH/nscd/soHcket", "/var/run/nscd/socket"));
        assert!(contains(
            b"/run/systemd/userdb/\0",
            "/run/systemd/userdb/io.systemd.Home"
        ));
        assert!(!contains(b"/run/systemd/userdb/\0", "/run/systemd/private"));
    }
}
