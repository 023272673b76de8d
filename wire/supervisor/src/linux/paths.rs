//! The system calls that take a path, and what each does with the file.

use nix::libc;

use super::arch::calls;
use super::files::Operand::{self, Named, Relative};
use super::files::{CHANGES, OPEN_FLAGS, Operation};
use super::tracer::Call;

/// The calls that look a file up without changing it, apart from those that open or execute it.
pub(super) const LOOKUPS: [(i64, Operand); 18] = [
    (calls::SYS_stat, Named(0)),
    (calls::SYS_lstat, Named(0)),
    (libc::SYS_newfstatat, Relative(0)),
    (libc::SYS_statx, Relative(0)),
    (libc::SYS_statfs, Named(0)),
    (calls::SYS_access, Named(0)),
    (libc::SYS_faccessat, Relative(0)),
    (libc::SYS_faccessat2, Relative(0)),
    (calls::SYS_readlink, Named(0)),
    (libc::SYS_readlinkat, Relative(0)),
    (libc::SYS_chdir, Named(0)),
    (libc::SYS_getxattr, Named(0)),
    (libc::SYS_lgetxattr, Named(0)),
    (calls::SYS_getxattrat, Relative(0)),
    (libc::SYS_listxattr, Named(0)),
    (libc::SYS_llistxattr, Named(0)),
    (calls::SYS_listxattrat, Relative(0)),
    (libc::SYS_inotify_add_watch, Named(1)),
];

pub(super) const EXECUTIONS: [(i64, Operand); 2] = [
    (libc::SYS_execve, Named(0)),
    (libc::SYS_execveat, Relative(0)),
];

/// What a call does with one of its paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intent {
    Read,
    /// Changes the contents or the attributes of the file.
    Write {
        may_create: bool,
    },
    /// Creates the file, and fails if it exists.
    Create,
    /// Creates a file without a name in this directory, with `O_TMPFILE`.
    CreateUnnamed,
    RemoveFile,
    RemoveDirectory,
    RenameFrom,
    RenameTo,
}

/// A path among the arguments of a call.
#[derive(Clone, Copy, Debug)]
pub(super) struct PathArgument {
    pub(super) operand: Operand,
    pub(super) intent: Intent,
    /// Whether the call follows a symbolic link at the end of the path.
    pub(super) follows_link: bool,
}

/// Returns the paths that a call takes, of which there are at most two.
pub(super) fn arguments(call: &Call) -> Vec<PathArgument> {
    let path = |operand, intent, follows_link| PathArgument {
        operand,
        intent,
        follows_link,
    };
    let mut lookups = LOOKUPS.iter().chain(&EXECUTIONS);
    if let Some(&(_, operand)) = lookups.find(|lookup| lookup.0 == call.number) {
        return vec![path(operand, Intent::Read, follows_link(call))];
    }
    let Some(&(_, operation, operand)) = CHANGES.iter().find(|change| change.0 == call.number)
    else {
        return Vec::new();
    };
    if let Some(flags) = operation.open_flags(call) {
        let intent = intent_of_open(flags);
        return vec![path(
            operand,
            intent,
            intent != Intent::Create && flags & libc::O_NOFOLLOW == 0,
        )];
    }
    let write = Intent::Write { may_create: false };
    let entry = |intent| path(operand, intent, false);
    match (operation, call.number) {
        (Operation::Rename(to), _) => {
            vec![entry(Intent::RenameFrom), path(to, Intent::RenameTo, false)]
        }
        (
            Operation::Attributes {
                follows_link: by_default,
            },
            _,
        ) => {
            vec![path(operand, write, by_default && follows_link(call))]
        }
        // Creating a hard link counts as a write to the source, because the file can then be
        // changed through its new name.
        (_, calls::SYS_link) => vec![path(Named(0), write, false), entry(Intent::Create)],
        (_, libc::SYS_linkat) => vec![
            path(Relative(0), write, follows_link(call)),
            entry(Intent::Create),
        ],
        (_, calls::SYS_rmdir) => vec![entry(Intent::RemoveDirectory)],
        (_, libc::SYS_unlinkat) if call.args[2] as i32 & libc::AT_REMOVEDIR != 0 => {
            vec![entry(Intent::RemoveDirectory)]
        }
        (_, calls::SYS_unlink | libc::SYS_unlinkat) => vec![entry(Intent::RemoveFile)],
        _ => vec![entry(Intent::Create)],
    }
}

fn intent_of_open(flags: i32) -> Intent {
    let has = |wanted: i32| flags & wanted == wanted;
    if has(libc::O_PATH) || !OPEN_FLAGS.into_iter().any(has) {
        Intent::Read
    } else if has(libc::O_TMPFILE) {
        Intent::CreateUnnamed
    } else if has(libc::O_CREAT | libc::O_EXCL) {
        Intent::Create
    } else {
        Intent::Write {
            may_create: has(libc::O_CREAT),
        }
    }
}

/// Returns whether a system call that looks up a file or sets its attributes follows a symbolic
/// link at the end of its path. The result is true for calls such as `lchown`, because the table
/// [`CHANGES`] already records that they never follow a link.
pub(super) fn follows_link(call: &Call) -> bool {
    let by_flags = |at: usize| call.args[at] as i32 & libc::AT_SYMLINK_NOFOLLOW == 0;
    match call.number {
        calls::SYS_lstat
        | calls::SYS_readlink
        | libc::SYS_readlinkat
        | libc::SYS_lgetxattr
        | libc::SYS_llistxattr => false,
        libc::SYS_statx
        | calls::SYS_getxattrat
        | calls::SYS_listxattrat
        | calls::SYS_setxattrat
        | calls::SYS_removexattrat => by_flags(2),
        libc::SYS_newfstatat
        | libc::SYS_faccessat2
        | calls::SYS_fchmodat2
        | libc::SYS_utimensat => by_flags(3),
        libc::SYS_fchownat | libc::SYS_execveat => by_flags(4),
        libc::SYS_linkat => call.args[4] as i32 & libc::AT_SYMLINK_FOLLOW != 0,
        libc::SYS_inotify_add_watch => call.args[2] as u32 & libc::IN_DONT_FOLLOW == 0,
        _ => true,
    }
}
