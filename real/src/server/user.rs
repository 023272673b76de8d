//! Selects the operating system user that a server runs as, which is never root.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// The user and group IDs of a server, or `None` to run as the current user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct User(Option<(u32, u32)>);

impl User {
    /// The current user.
    pub(super) const CURRENT: User = User(None);

    /// Returns the current user or, when running as root, the first of `names` that exists, falling
    /// back to `nobody`. `own_file` is a path that this process created; its owner identifies the
    /// current user.
    pub(super) fn for_server(own_file: &Path, names: &[&str]) -> io::Result<User> {
        if std::fs::metadata(own_file)?.uid() != 0 {
            return Ok(User(None));
        }
        let accounts = std::fs::read_to_string("/etc/passwd")?;
        names
            .iter()
            .chain(&["nobody"])
            .find_map(|name| account(&accounts, name))
            .map(|ids| User(Some(ids)))
            .ok_or_else(|| {
                io::Error::other(
                    "a database server must not run as root, and there is no account `nobody` to \
                     run it as; run Rowlock as another user",
                )
            })
    }

    /// Configures a command to run as this user.
    pub(super) fn apply(&self, command: &mut Command) {
        if let Some((uid, gid)) = self.0 {
            command.uid(uid).gid(gid);
        }
    }

    /// Makes this user the owner of a file or directory.
    pub(super) fn chown(&self, path: &Path) -> io::Result<()> {
        match self.0 {
            Some((uid, gid)) => std::os::unix::fs::chown(path, Some(uid), Some(gid)),
            None => Ok(()),
        }
    }
}

/// Returns the user and group IDs of an account, unless it is root.
fn account(passwd: &str, name: &str) -> Option<(u32, u32)> {
    let line = passwd
        .lines()
        .find(|line| line.split(':').next() == Some(name))?;
    let mut fields = line.split(':').skip(2);
    let uid = fields.next()?.parse().ok().filter(|uid| *uid != 0)?;
    Some((uid, fields.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_is_never_chosen() {
        let passwd = "root:x:0:0::/:/bin/sh\npostgres:x:0:0::/:/bin/sh\nnobody:x:65534:65533:::\n";
        assert_eq!(account(passwd, "postgres"), None);
        assert_eq!(account(passwd, "nobody"), Some((65534, 65533)));
    }
}
