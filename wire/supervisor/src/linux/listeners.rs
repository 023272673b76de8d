//! Finds out from `/proc` who listens at an address, without connecting to it. See proc_net(5).

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::unistd::Pid;

use crate::Address;

/// How the usual names of the sockets of database servers begin.
const SOCKET_PREFIXES: [&str; 4] = [".s.PGSQL.", "mariadb", "mysql", "proxysql"];

/// The directories in which servers and their proxies create sockets, under any name.
const SOCKET_DIRECTORIES: [&str; 5] = ["cloudsql", "mariadb", "mysql", "mysqld", "postgresql"];

/// How the process names of database servers, poolers and proxies begin. Linux keeps 15 bytes.
const SERVER_PREFIXES: [&str; 12] = [
    "cloud-sql-proxy",
    "cloud_sql_proxy",
    "maxscale",
    "mariadbd",
    "mysqld",
    "mysqlrouter",
    "odyssey",
    "pgbouncer",
    "pgpool",
    "postgres",
    "postmaster",
    "proxysql",
];

/// The directories of the sockets through which the C library looks up names and writes logs.
const SYSTEM_DIRECTORIES: [&str; 8] = [
    "/dev",
    "/run/avahi-daemon",
    "/run/dbus",
    "/run/nscd",
    "/run/nslcd",
    "/run/systemd",
    "/var/lib/sss",
    "/var/run/nscd",
];

/// The state of a listening socket in `/proc/net/tcp`, and its flags in `/proc/net/unix`.
const TCP_LISTEN: &str = "0A";
const UNIX_LISTEN: &str = "00010000";

/// Returns the IDs of the processes or threads in a directory of `/proc`.
pub(super) fn numbered_entries(directory: &str) -> Vec<Pid> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    numbers.map(Pid::from_raw).collect()
}

fn read(path: String) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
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

/// Returns whether `processes` listen on a TCP port, and no other process does.
pub(super) fn own_port(processes: &[Pid], port: u16) -> bool {
    let tables = ["tcp", "tcp6"].map(|name| read(format!("/proc/net/{name}")));
    let suffix = format!(":{port:04X}");
    let mut inodes = Vec::new();
    for line in tables.iter().flat_map(|table| table.lines()) {
        let fields: Vec<&str> = line.split_whitespace().collect();
        if let [_, local, _, TCP_LISTEN, _, _, _, _, _, inode, ..] = fields[..]
            && local.ends_with(&suffix)
        {
            inodes.push(inode);
        }
    }
    let own = processes.iter().filter_map(|pid| sockets_of(*pid));
    let own: BTreeSet<String> = own.flatten().collect();
    !inodes.is_empty() && inodes.iter().all(|inode| own.contains(*inode))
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

/// Returns the inode numbers and addresses of the listening Unix sockets that a process can see.
fn unix_listeners(pid: Pid) -> Vec<(String, Address)> {
    let parse = |line: &str| {
        let mut fields = line.splitn(7, ' ');
        let (flags, rest) = (fields.nth(3)?, fields.nth(2)?);
        let (inode, name) = rest.trim_start().split_once(' ')?;
        let address = match name.strip_prefix('@') {
            // Null bytes are shown as `@`.
            Some(name) => Address::Abstract(name.trim_end_matches('@').to_owned()),
            None => Address::Path(name.into()),
        };
        (flags == UNIX_LISTEN).then(|| (inode.to_owned(), address))
    };
    let table = read(format!("/proc/{pid}/net/unix"));
    table.lines().filter_map(parse).collect()
}

fn is_database_path(path: &Path) -> bool {
    let mut names = path.iter().rev().map(|name| name.to_string_lossy());
    let (file, directory) = (names.next().unwrap_or_default(), names.next());
    SOCKET_PREFIXES
        .iter()
        .any(|prefix| file.starts_with(prefix))
        || directory.is_some_and(|name| SOCKET_DIRECTORIES.contains(&&*name))
}

fn is_database_address(address: &Address) -> bool {
    match address {
        Address::Path(path) => is_database_path(path),
        Address::Abstract(name) => is_database_path(Path::new(name)),
        Address::Ip(_) => false,
    }
}

/// The Unix socket that a thread connects to.
pub(super) struct UnixSocket<'a> {
    tid: Pid,
    address: &'a Address,
    /// Its file without symbolic links, if it has one.
    path: Option<PathBuf>,
    file: Option<fs::Metadata>,
}

impl UnixSocket<'_> {
    pub(super) fn new(tid: Pid, address: &Address) -> UnixSocket<'_> {
        let path = match address {
            Address::Path(path) => Some(resolve(tid, path)),
            _ => None,
        };
        UnixSocket {
            tid,
            address,
            file: path.as_ref().and_then(|path| path.metadata().ok()),
            path: path.and_then(|path| path.canonicalize().ok()),
        }
    }

    /// Returns whether it is the socket that `pid` calls `address`.
    pub(super) fn is_at(&self, pid: Pid, address: &Address) -> bool {
        match (address, &self.file) {
            (Address::Path(path), Some(file)) => (resolve(pid, path).metadata())
                .is_ok_and(|other| (other.dev(), other.ino()) == (file.dev(), file.ino())),
            (Address::Abstract(_), _) => address == self.address,
            _ => false,
        }
    }

    /// Returns whether it has a file, and does not belong to the operating system.
    pub(super) fn may_be_service(&self) -> bool {
        let is_system = |path: &Path| SYSTEM_DIRECTORIES.iter().any(|d| path.starts_with(d));
        self.path.as_deref().is_some_and(|path| !is_system(path))
    }

    /// Returns whether a process listens on it.
    pub(super) fn is_held_by(&self, pid: Pid) -> bool {
        let (own, all) = (sockets_of(pid).unwrap_or_default(), unix_listeners(pid));
        (all.iter()).any(|(inode, address)| own.contains(inode) && self.is_at(pid, address))
    }

    /// Returns whether one of its names, or the name of the process that listens on it, shows that
    /// it leads to a database server.
    pub(super) fn belongs_to_database(&self) -> bool {
        if is_database_address(self.address) || self.path.as_deref().is_some_and(is_database_path) {
            return true;
        }
        if matches!(self.address, Address::Path(_)) && self.file.is_none() {
            return false;
        }
        let is_server = |pid: &Pid| {
            let name = read(format!("/proc/{pid}/comm"));
            SERVER_PREFIXES
                .iter()
                .any(|prefix| name.starts_with(prefix))
        };
        let mut servers = numbered_entries("/proc").into_iter().filter(is_server);
        (unix_listeners(self.tid).iter())
            .any(|(_, address)| is_database_address(address) && self.is_at(self.tid, address))
            || servers.any(|pid| self.is_held_by(pid) || self.may_be_held_by(pid))
    }

    /// Returns whether a process whose sockets are hidden runs as the user who owns the file. Root
    /// owns the sockets of many other services.
    fn may_be_held_by(&self, pid: Pid) -> bool {
        let status = read(format!("/proc/{pid}/status"));
        let user = status.lines().find_map(|line| line.strip_prefix("Uid:"));
        let user = user.and_then(|ids| ids.split_whitespace().next()?.parse::<u32>().ok());
        let owner = self.file.as_ref().map(MetadataExt::uid);
        let is_other_user = |uid: u32| uid != 0 && uid != nix::unistd::getuid().as_raw();
        user == owner && owner.is_some_and(is_other_user) && sockets_of(pid).is_none()
    }
}
