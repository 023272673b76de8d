//! Watches the calls with which a program changes files in its view.
//!
//! The kernel prevents those changes from reaching the real files. The supervisor records which
//! file a denied change was for, and denies the few changes that the kernel's mechanisms do not
//! cover. It also works around two limits of overlay mounts: they cannot copy a file of another
//! user, and a file cannot be renamed from one of them to another.

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::libc;
use nix::unistd::Pid;

use super::arch::calls;
use super::journal::Modification;
use super::layout::{is_foreign, is_writable};
use super::listeners::{numbered_entries, read};
use super::tracer::{Answer, Call, OnExit, State, descriptor_link};
use super::view::{DEVICES, View, descriptor_path};
use super::{file_times, monotonic, overlay, paths};
use crate::{FileChange, Target};

/// The flags with which `open` may change a file.
pub(super) const OPEN_FLAGS: [i32; 4] =
    [libc::O_WRONLY, libc::O_RDWR, libc::O_CREAT, libc::O_TRUNC];

/// The commands of `fcntl` that take a lock.
pub(super) const LOCK_COMMANDS: [i32; 4] = [
    libc::F_SETLK,
    libc::F_SETLKW,
    libc::F_OFD_SETLK,
    libc::F_OFD_SETLKW,
];

/// The requests of `ioctl` that change the flags of a file: `FS_IOC_SETFLAGS` and `FS_IOC_FSSETXATTR`.
/// The filter lets all others through.
pub(super) const FLAG_REQUESTS: [i32; 2] = [0x4008_6602, 0x401c_5820];

/// The maximum number of paths that are recorded in [`FileLog::written`], the list of the files
/// that a program has opened for writing.
const WRITTEN_MAX: usize = 256;

/// The maximum number of paths in [`Usage::changed_files`](crate::Usage::changed_files).
const CHANGED_MAX: usize = 256;

/// What a call does to its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    /// Opens the file. The value is the position of the argument that has the flags.
    Open(usize),
    /// Opens the file with `openat2`. The value is the position of the argument that points to the
    /// flags.
    OpenHow(usize),
    /// Creates or truncates the file, and opens it.
    Create,
    /// Adds the file to its directory or removes it, as `mkdir` and `unlink` do.
    Entry,
    /// Renames the file. The operand identifies the arguments that have the new name.
    Rename(Operand),
    /// Changes the file's size, mode, owner, times or extended attributes, which Landlock does not
    /// cover.
    Attributes { follows_link: bool },
}

/// The arguments that name a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operand {
    /// A path. The value is the position of that argument.
    Named(usize),
    /// The descriptor of a directory and a path relative to it, as in `openat`. The value is the
    /// position of the descriptor, and the path is the next argument.
    Relative(usize),
    /// The descriptor in the first argument.
    Opened,
}

use self::Operand::{Named, Opened, Relative};

const OF_FILE: Operation = Operation::Attributes { follows_link: true };
const OF_LINK: Operation = Operation::Attributes {
    follows_link: false,
};

/// The calls that change a file.
pub(super) const CHANGES: [(i64, Operation, Operand); 40] = [
    (calls::SYS_open, Operation::Open(1), Named(0)),
    (libc::SYS_openat, Operation::Open(2), Relative(0)),
    (libc::SYS_openat2, Operation::OpenHow(2), Relative(0)),
    (calls::SYS_creat, Operation::Create, Named(0)),
    (calls::SYS_mkdir, Operation::Entry, Named(0)),
    (libc::SYS_mkdirat, Operation::Entry, Relative(0)),
    (calls::SYS_mknod, Operation::Entry, Named(0)),
    (libc::SYS_mknodat, Operation::Entry, Relative(0)),
    (calls::SYS_link, Operation::Entry, Named(1)),
    (libc::SYS_linkat, Operation::Entry, Relative(2)),
    (calls::SYS_symlink, Operation::Entry, Named(1)),
    (libc::SYS_symlinkat, Operation::Entry, Relative(1)),
    (calls::SYS_rmdir, Operation::Entry, Named(0)),
    (calls::SYS_unlink, Operation::Entry, Named(0)),
    (libc::SYS_unlinkat, Operation::Entry, Relative(0)),
    (calls::SYS_rename, Operation::Rename(Named(1)), Named(0)),
    (
        calls::SYS_renameat,
        Operation::Rename(Relative(2)),
        Relative(0),
    ),
    (
        libc::SYS_renameat2,
        Operation::Rename(Relative(2)),
        Relative(0),
    ),
    (libc::SYS_ioctl, OF_FILE, Opened),
    (libc::SYS_truncate, OF_FILE, Named(0)),
    (calls::SYS_chmod, OF_FILE, Named(0)),
    (libc::SYS_fchmod, OF_FILE, Opened),
    (libc::SYS_fchmodat, OF_FILE, Relative(0)),
    (calls::SYS_fchmodat2, OF_FILE, Relative(0)),
    (calls::SYS_chown, OF_FILE, Named(0)),
    (calls::SYS_lchown, OF_LINK, Named(0)),
    (libc::SYS_fchown, OF_FILE, Opened),
    (libc::SYS_fchownat, OF_FILE, Relative(0)),
    (calls::SYS_utime, OF_FILE, Named(0)),
    (calls::SYS_utimes, OF_FILE, Named(0)),
    (calls::SYS_futimesat, OF_FILE, Relative(0)),
    (libc::SYS_utimensat, OF_FILE, Relative(0)),
    (libc::SYS_setxattr, OF_FILE, Named(0)),
    (libc::SYS_lsetxattr, OF_LINK, Named(0)),
    (libc::SYS_fsetxattr, OF_FILE, Opened),
    (calls::SYS_setxattrat, OF_FILE, Relative(0)),
    (libc::SYS_removexattr, OF_FILE, Named(0)),
    (libc::SYS_lremovexattr, OF_LINK, Named(0)),
    (libc::SYS_fremovexattr, OF_FILE, Opened),
    (calls::SYS_removexattrat, OF_FILE, Relative(0)),
];

pub(super) fn is_change(number: i64) -> bool {
    CHANGES.iter().any(|change| change.0 == number)
}

/// Returns the absolute path of the file that a call names, if the call may change it.
pub(super) fn changed_path(call: &Call) -> Option<PathBuf> {
    let (_, operation, operand) = CHANGES.iter().find(|change| change.0 == call.number)?;
    if operation.open_flags(call).is_some_and(only_reads) {
        return None;
    }
    operand.read(call)
}

/// What a program has done with the files of its view.
#[derive(Clone, Debug, Default)]
pub(super) struct FileLog {
    /// The distinct regular files that the program has opened for writing, or has tried to. Only
    /// the first `WRITTEN_MAX` are recorded.
    pub(super) written: Vec<PathBuf>,
    /// The device and the inode of each named pipe that the program has created.
    own_pipes: BTreeSet<(u64, u64)>,
    /// The files that calls in progress are about to change, and that did not exist before those calls.
    absent: BTreeSet<PathBuf>,
    has_locked: bool,
}

/// Returns the absolute path for a thread's `path`, which may be relative to the descriptor
/// `directory`. An empty path stands for the descriptor's own file. Pipes and sockets have none.
pub(super) fn absolute_path(tid: Pid, directory: i32, path: &Path) -> Option<PathBuf> {
    if path.is_absolute() {
        return Some(path.to_owned());
    }
    let link = match directory {
        libc::AT_FDCWD => format!("/proc/{tid}/cwd"),
        descriptor => descriptor_link(tid, descriptor),
    };
    let start = fs::read_link(link)
        .ok()
        .filter(|start| start.is_absolute())?;
    Some(start.components().chain(path.components()).collect())
}

fn only_reads(open_flags: i32) -> bool {
    OPEN_FLAGS.iter().all(|flag| open_flags & flag == 0)
}

impl Operation {
    /// Returns the flags of a call that opens a file.
    pub(super) fn open_flags(self, call: &Call) -> Option<i32> {
        match self {
            Operation::Open(at) => Some(call.args[at] as i32),
            Operation::OpenHow(at) => Some(call.memory().read_word(call.args[at]).ok()? as i32),
            Operation::Create => Some(libc::O_WRONLY | libc::O_CREAT | libc::O_TRUNC),
            _ => None,
        }
    }
}

impl Operand {
    /// Returns the position of the path among the arguments.
    pub(super) fn path_position(self) -> Option<usize> {
        match self {
            Named(at) => Some(at),
            Relative(at) => Some(at + 1),
            Opened => None,
        }
    }

    /// Returns the absolute path of the file.
    pub(super) fn read(self, call: &Call) -> Option<PathBuf> {
        let (directory, path) = self.given(call)?;
        absolute_path(call.tid, directory, &path)
    }

    /// Returns the descriptor and the path as the program has given them.
    pub(super) fn given(self, call: &Call) -> Option<(i32, PathBuf)> {
        let (directory, address) = match self {
            Named(at) => (libc::AT_FDCWD, call.args[at]),
            Relative(at) => (call.args[at] as i32, call.args[at + 1]),
            Opened => (call.args[0] as i32, 0),
        };
        let path = match address {
            0 => PathBuf::new(),
            _ => call.memory().read_path(address).ok()?,
        };
        Some((directory, path))
    }
}

/// A call that changes a file.
struct Change {
    operation: Operation,
    /// The flags, such as `O_APPEND`, if the system call opens the file.
    flags: Option<i32>,
    /// The resolved path of the file, or its absolute path if its directory does not exist.
    path: PathBuf,
    /// For a rename, the new path of the file, resolved in the same way as `path`.
    destination: Option<PathBuf>,
}

impl Change {
    /// Describes the change that a system call makes. Returns `None` if the call only reads, or if
    /// it concerns something without a path, such as an anonymous pipe.
    fn read(call: &Call, view: &View) -> Option<Change> {
        let (_, operation, operand) = *CHANGES.iter().find(|change| change.0 == call.number)?;
        let flags = operation.open_flags(call);
        if flags.is_some_and(only_reads) {
            return None;
        }
        let path = operand.read(call)?;
        let follows_link = flags.is_some() || (operation == OF_FILE && paths::follows_link(call));
        let resolve = |path: PathBuf| view.resolve(&path, follows_link).unwrap_or(path);
        let destination = match operation {
            Operation::Rename(operand) => Some(resolve(operand.read(call)?)),
            _ => None,
        };
        Some(Change {
            operation,
            flags,
            path: resolve(path),
            destination,
        })
    }

    /// Returns whether the change affects only the directories in which the view lets a program
    /// change real files, such as its temporary directory.
    fn is_own(&self, view: &View) -> bool {
        view.owns(&self.path) && self.destination.iter().all(|path| view.owns(path))
    }

    /// Has the view save the current state of the files that this change affects, so that the
    /// change can be rolled back later.
    fn save_originals(&self, view: &View) {
        // `O_TMPFILE` names a directory, but changes none of its entries.
        let is_unnamed = |flags: i32| flags & libc::O_TMPFILE == libc::O_TMPFILE;
        if self.flags.is_some_and(is_unnamed) {
            return;
        }
        let appends = |flags: i32| flags & (libc::O_APPEND | libc::O_TRUNC) == libc::O_APPEND;
        let modification = match (&self.destination, self.flags) {
            (Some(_), _) => Modification::Move,
            (None, Some(flags)) if appends(flags) => Modification::Append,
            (None, _) => Modification::Other,
        };
        for path in self.destination.iter().chain([&self.path]) {
            view.save_original(path, modification);
        }
    }

    /// Returns the path to report as denied if the view has made this change fail. For a rename
    /// whose source is writable in the view, that is the destination. Otherwise it is the file
    /// itself.
    fn obstacle(&self, view: &View) -> &Path {
        let is_writable = |path: &Path| {
            view.owns(path)
                || view.is_in_store(path)
                || path.parent().is_some_and(|p| view.overlay_covers(p))
        };
        let destination = self.destination.as_deref();
        destination
            .filter(|_| is_writable(&self.path))
            .unwrap_or(&self.path)
    }
}

/// Returns whether a path in `/proc` is a setting of the system, and not of one process.
fn is_system_setting(path: &Path) -> bool {
    let Ok(rest) = path.strip_prefix("/proc") else {
        return false;
    };
    let is_process =
        |name: &str| name.parse::<u32>().is_ok() || name == "self" || name == "thread-self";
    !matches!(rest.components().next(), Some(Component::Normal(name)) if name.to_str().is_some_and(is_process))
}

/// Returns whether the real file, or else the nearest real directory above it, is writable for us.
fn is_really_writable(path: &Path) -> bool {
    let existing = path.ancestors().find(|each| each.exists());
    existing.is_some_and(is_writable)
}

/// Replaces the file at `to` by a copy of the regular file at `from`, within a view.
fn copy_within(view: &View, from: &Path, to: &Path) -> io::Result<()> {
    let mut source = view.open_with(
        from,
        OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_NOFOLLOW,
    )?;
    let original = source.metadata()?;
    let (Some(parent), Some(name), true) = (to.parent(), to.file_name(), original.is_file()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    // The following paths start at a descriptor that was opened in the view, and no symbolic link
    // is followed from there. So they cannot lead to a real file.
    let parent = view.open_with(parent, OFlag::O_PATH)?;
    let temporary = descriptor_path(&parent).join(".rowlock-copy");
    let mut copy = File::create_new(&temporary)?;
    let mut mode = original.mode() & 0o777;
    if is_foreign(&original) && is_writable(&descriptor_path(&source)) {
        mode |= 0o600;
    }
    let result = io::copy(&mut source, &mut copy)
        .and_then(|_| copy.set_permissions(Permissions::from_mode(mode)))
        .and_then(|()| copy.set_modified(original.modified()?))
        .and_then(|()| fs::rename(&temporary, descriptor_path(&parent).join(name)));
    result.inspect_err(|_| drop(fs::remove_file(&temporary)))
}

/// Moves a regular file from one overlay mount to another, by copying and then removing it.
///
/// The kernel rejects such a `rename` with `EXDEV`. The program does not expect that if the real
/// directories are on one file system, as they may be when it moves an upload from `/tmp` into the
/// project.
fn move_within(view: &View, from: &Path, to: &Path) -> io::Result<()> {
    let (Some(parent), Some(name)) = (from.parent(), from.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let parent = view.open_with(parent, OFlag::O_PATH)?;
    copy_within(view, from, to)?;
    fs::remove_file(descriptor_path(&parent).join(name))
}

impl State {
    /// Returns whether a call may leave a change in the program's view that a new view would not
    /// have. Opening `/dev/null` or the pipe for events leaves none, for example.
    pub(super) fn may_change_view(&self, call: &Call) -> bool {
        let Some(view) = &self.config.view else {
            return false;
        };
        Change::read(call, view).is_some_and(|change| {
            let mut paths = change.destination.iter().chain([&change.path]);
            paths.any(|path| view.is_private(path))
        })
    }

    /// Handles a system call that may change a file (one of [`CHANGES`]), before the kernel
    /// executes it. Fails with `EACCES` if the kernel would let the change escape the sandbox.
    /// Otherwise saves the file's current state for a later rollback, and lets the call proceed.
    pub(super) fn begin_change(&mut self, call: &Call) -> nix::Result<Answer> {
        let Some(view) = self.config.view.clone() else {
            return Ok(Answer::Proceed);
        };
        let Some(change) = Change::read(call, &view) else {
            return Ok(Answer::Proceed);
        };
        // This process has mapped the page, and would be killed if the file were truncated.
        if monotonic::is_page(&change.path, &view) {
            return Err(Errno::EACCES);
        }
        if change.is_own(&view) {
            change.save_originals(&view);
            return Ok(if self.config.sqlite.is_some() {
                self.await_change(call, &change, &view)
            } else {
                Answer::Proceed
            });
        }
        let file = view.metadata(&change.path, false);
        let is_unnamed = file.is_none() && !change.path.starts_with("/proc");
        let is_protected = view.has_overlay() || view.is_in_store(&change.path) || is_unnamed;
        if matches!(change.operation, Operation::Attributes { .. }) && !is_protected {
            self.deny_for_view(Target::File(change.path), self.is_working);
            return Err(Errno::EACCES);
        }
        if change.flags.is_some()
            && file
                .as_ref()
                .is_some_and(|file| self.leads_outside(&change.path, file))
        {
            self.deny(
                Target::File(view.visible_path(&change.path)),
                self.is_working,
            );
            return Err(Errno::EACCES);
        }
        change.save_originals(&view);
        // An overlay cannot copy a file whose owner or group is not mapped in the user namespace.
        // So replace such a file with a copy that the current user owns.
        if view.has_overlay()
            && !overlay::has_all_ids()
            && change.operation != Operation::Entry
            && file.is_some_and(|file| file.is_file() && is_foreign(&file))
        {
            // If the copy fails, the program's system call fails too, and that is reported.
            let _ = copy_within(&view, &change.path, &change.path);
        }
        Ok(self.await_change(call, &change, &view))
    }

    /// Lets a change proceed, and has [`end_change`](Self::end_change) record its outcome.
    fn await_change(&mut self, call: &Call, change: &Change, view: &View) -> Answer {
        for path in change.destination.iter().chain([&change.path]) {
            if view.metadata(path, false).is_none() {
                self.files.absent.insert(path.clone());
            }
        }
        Answer::Change(*call, OnExit::EndChange(*call))
    }

    /// Returns whether writing to a file has an effect outside the sandbox, which a read-only mount
    /// does not prevent. That applies to a named pipe that the program did not create, to a device
    /// other than harmless ones such as `/dev/null`, and to a system-wide setting in `/proc`.
    fn leads_outside(&self, path: &Path, file: &Metadata) -> bool {
        let kind = file.file_type();
        if kind.is_fifo() {
            !self.files.own_pipes.contains(&(file.dev(), file.ino()))
        } else if kind.is_char_device() || kind.is_block_device() {
            !DEVICES.iter().any(|device| path.starts_with(device))
        } else {
            is_system_setting(path)
        }
    }

    /// Records the outcome of a system call that was meant to change a file. `result` is what the
    /// kernel has returned. Returns the result that the program is to see.
    pub(super) fn end_change(&mut self, call: &Call, mut result: i64) -> i64 {
        let Some(view) = self.config.view.clone() else {
            return result;
        };
        let Some(change) = Change::read(call, &view) else {
            return result;
        };
        if let Some(destination) = &change.destination
            && result == -i64::from(libc::EXDEV)
            && view.has_overlay()
            && (call.number != libc::SYS_renameat2 || call.args[4] as u32 == 0)
            && move_within(&view, &change.path, destination).is_ok()
        {
            result = 0;
        }
        let is_new = self.files.absent.contains(&change.path);
        if result >= 0
            && let Some(event) = file_times::event_of(call, change.flags, is_new)
        {
            for path in change.destination.iter().chain([&change.path]) {
                self.stamp_path(call, path, event);
            }
        }
        let file = view.metadata(&change.path, false);
        let visible = view.visible_path(&change.path);
        if change.is_own(&view) && !self.is_beside_sqlite_file(&change.path) {
            // Only the times of such a file matter.
        } else if let Some(flags) = change.flags {
            let is_ordinary = file.is_some_and(|file| file.is_file());
            if is_ordinary && !change.path.starts_with("/proc") {
                if result >= 0 && flags & libc::O_APPEND == 0 {
                    self.note_change(&change.path, &view);
                }
                let written = &mut self.files.written;
                if written.len() < WRITTEN_MAX && !written.contains(&visible) {
                    written.push(visible);
                }
            }
        } else if result == 0 {
            for path in change.destination.iter().chain([&change.path]) {
                self.note_change(path, &view);
            }
            let is_new = matches!(call.number, calls::SYS_mknod | libc::SYS_mknodat);
            let pipe = file.filter(|file| is_new && file.file_type().is_fifo());
            self.files
                .own_pipes
                .extend(pipe.map(|pipe| (pipe.dev(), pipe.ino())));
        }
        for path in change.destination.iter().chain([&change.path]) {
            self.files.absent.remove(path);
        }
        self.explain_failure(change.obstacle(&view), result)
    }

    /// Records that a call has changed the file at the resolved `path`.
    fn note_change(&mut self, path: &Path, view: &View) {
        let visible = view.visible_path(path);
        let is_scheduled = self
            .config
            .sqlite
            .iter()
            .any(|(file, _)| file.part(&visible).is_some());
        if !self.is_working || is_scheduled {
            return;
        }
        let changes = &mut self.usage.changed_files;
        let is_new = match changes.get(&visible) {
            Some(earlier) => *earlier != FileChange::Modified,
            None => self.files.absent.contains(path),
        };
        let change = match (is_new, view.metadata(path, false)) {
            (true, Some(_)) => FileChange::Created,
            (true, None) => FileChange::Undone,
            (false, _) => FileChange::Modified,
        };
        if changes.len() >= CHANGED_MAX {
            changes.retain(|_, change| *change != FileChange::Undone);
        }
        if changes.len() < CHANGED_MAX || changes.contains_key(&visible) {
            changes.insert(visible, change);
        }
    }

    /// Records a denied attempt if a change to `path` has failed only because of the sandbox, that
    /// is, although the real file is writable. `result` is what the kernel has returned. Returns
    /// the result that the program is to see.
    pub(super) fn explain_failure(&mut self, path: &Path, result: i64) -> i64 {
        let Some(view) = self.config.view.as_ref().filter(|_| result < 0) else {
            return result;
        };
        let is_essential = match Errno::from_raw(-result as i32) {
            Errno::EACCES if !view.has_overlay() => self.is_working,
            Errno::EROFS | Errno::EOVERFLOW if view.has_overlay() => self.is_working,
            // Before Linux 5.19, Landlock lets no file move to another directory.
            Errno::EXDEV if view.is_in_store(path) => self.is_working,
            // Programs expect this of `rename` and `link`, and often copy the file instead.
            Errno::EXDEV => false,
            _ => return result,
        };
        if is_really_writable(path) {
            self.deny_for_view(Target::File(view.visible_path(path)), is_essential);
        } else if result == -i64::from(libc::EROFS) {
            return -i64::from(libc::EACCES);
        }
        result
    }

    /// Answers a call that locks or unlocks a file.
    pub(super) fn note_lock(&mut self) -> Answer {
        self.files.has_locked = true;
        self.usage.has_locked_file |= self.is_working;
        Answer::Proceed
    }

    /// Returns whether a process of the program currently holds an exclusive lock on a file.
    pub(super) fn holds_file_lock(&self) -> bool {
        // See proc_pid_fdinfo(5).
        let is_exclusive = |line: &str| line.starts_with("lock:") && line.contains(" WRITE ");
        let holds_lock = |pid: Pid| {
            let mut descriptors = numbered_entries(&format!("/proc/{pid}/fdinfo")).into_iter();
            descriptors.any(|number| {
                read(format!("/proc/{pid}/fdinfo/{number}"))
                    .lines()
                    .any(is_exclusive)
            })
        };
        self.files.has_locked && self.live().into_iter().any(holds_lock)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_settings_of_processes_may_be_written_in_proc() {
        assert!(is_system_setting(Path::new("/proc/sys/vm/drop_caches")));
        assert!(is_system_setting(Path::new("/proc/sysrq-trigger")));
        assert!(!is_system_setting(Path::new("/proc/42/task/43/comm")));
        assert!(!is_system_setting(Path::new("/process/log")));
    }
}
