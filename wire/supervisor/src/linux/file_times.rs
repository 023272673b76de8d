//! Lets the times of files agree with the virtual clock of programs on SQLite, so that a program computes
//! the right age for a lock file.
//!
//! The real times cannot be set to the virtual ones, since the kernel alone sets that of a change of
//! status. The scheduler therefore keeps the virtual times, and they replace those in the result of `stat`.

use std::fs::{self, Metadata};
use std::mem::offset_of;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::libc;
use nix::sys::stat::makedev;

use super::arch::calls;
use super::memory::TIMESPEC;
use super::tracer::{Answer, Call, OnExit, State};
use crate::sqlite::FileEvent;

/// The calls that return the times of a file, each with the position of the argument that points to its result.
pub(super) const STATS: [(i64, usize); 5] = [
    (calls::SYS_stat, 1),
    (calls::SYS_lstat, 1),
    (libc::SYS_fstat, 1),
    (libc::SYS_newfstatat, 2),
    (libc::SYS_statx, 4),
];

/// The calls that change the contents of an open file.
const WRITES: [i64; 4] = [
    libc::SYS_write,
    libc::SYS_writev,
    libc::SYS_pwrite64,
    libc::SYS_ftruncate,
];

/// The offsets of the fields in the result of a `stat`. Each time has the layout of a `timespec`.
struct Fields {
    inode: u64,
    accessed: u64,
    modified: u64,
    status_changed: u64,
    created: Option<u64>,
}

const STAT: Fields = Fields {
    inode: offset_of!(libc::stat, st_ino) as u64,
    accessed: offset_of!(libc::stat, st_atime) as u64,
    modified: offset_of!(libc::stat, st_mtime) as u64,
    status_changed: offset_of!(libc::stat, st_ctime) as u64,
    created: None,
};

/// The fields of a `struct statx`, which is the same on all processors.
const STATX: Fields = Fields {
    inode: 32,
    accessed: 64,
    modified: 112,
    status_changed: 96,
    created: Some(80),
};

/// The offset of `stx_dev_major`, which `stx_dev_minor` follows.
const STATX_DEVICE: u64 = 136;

/// Returns what a successful call that [changes a file](super::files::CHANGES) has done to the times of
/// that file, if anything. `flags` are those of a call that opens it.
pub(super) fn event_of(call: &Call, flags: Option<i32>, is_new: bool) -> Option<FileEvent> {
    let touches = |times: u64| {
        // The fourth word is `tv_nsec` of the time of modification.
        let nanos = || call.memory().read_word(times.wrapping_add(24));
        match (times, call.number) {
            (0, _) => FileEvent::Modified,
            (_, libc::SYS_utimensat) => match nanos().map(|nanos| nanos as i64) {
                Ok(libc::UTIME_NOW) => FileEvent::Modified,
                Ok(libc::UTIME_OMIT) => FileEvent::StatusChanged,
                _ => FileEvent::TimesChosen,
            },
            _ => FileEvent::TimesChosen,
        }
    };
    Some(match (call.number, flags) {
        (calls::SYS_link | libc::SYS_linkat, _) => FileEvent::StatusChanged,
        _ if is_new => FileEvent::Created,
        (_, Some(flags)) if flags & libc::O_TRUNC == 0 => return None,
        (_, Some(_)) | (libc::SYS_truncate, _) => FileEvent::Modified,
        (calls::SYS_utime | calls::SYS_utimes, _) => touches(call.args[1]),
        (calls::SYS_futimesat | libc::SYS_utimensat, _) => touches(call.args[2]),
        _ => FileEvent::StatusChanged,
    })
}

impl State {
    /// Handles a call of a program on SQLite that does not concern the files of the database. Returns an
    /// answer if it asks for times that may have to be replaced.
    pub(super) fn watch_file_times(&self, call: &Call) -> Option<Answer> {
        let (database, _) = self.config.sqlite.as_ref()?;
        if WRITES.contains(&call.number) {
            let file = fs::metadata(call.file_link()).ok()?;
            if file.is_file() {
                self.stamp(call, &file, FileEvent::Modified);
            }
        }
        let is_stat = STATS.iter().any(|(number, _)| *number == call.number);
        (is_stat && database.scheduler().has_file_times())
            .then_some(Answer::Change(*call, OnExit::ReplaceFileTimes))
    }

    /// Records that a call has changed the file at the resolved `path`, or has removed it.
    pub(super) fn stamp_path(&self, call: &Call, path: &Path, event: FileEvent) {
        let (Some((database, caller)), Some(view)) =
            (self.sqlite_caller(call.tid), &self.config.view)
        else {
            return;
        };
        let visible = view.visible_path(path);
        if database.part(&visible).is_some() {
            return;
        }
        if !self.is_rowlocks_file(&visible) {
            database.scheduler().share_file_time(caller);
        }
        let file = view.metadata(path, false);
        if (file.is_none() || event == FileEvent::Created)
            && let Some(directory) = path.parent().and_then(|it| view.metadata(it, false))
        {
            self.stamp(call, &directory, FileEvent::Modified);
        }
        if let Some(file) = file {
            self.stamp(call, &file, event);
        }
    }

    fn stamp(&self, call: &Call, file: &Metadata, event: FileEvent) {
        if let Some((database, caller)) = self.sqlite_caller(call.tid) {
            let id = (file.dev(), file.ino());
            let mut scheduler = database.scheduler();
            scheduler.stamp_file(caller, self.clock.wall(), id, event);
        }
    }

    /// Puts the virtual times of a file into the result of one of the [`STATS`], which has succeeded.
    pub(super) fn replace_file_times(&self, call: &Call) -> nix::Result<()> {
        let position = STATS.iter().find(|(number, _)| *number == call.number);
        let (Some((database, _)), Some((_, position))) = (&self.config.sqlite, position) else {
            return Ok(());
        };
        let memory = call.memory();
        let result = call.args[*position];
        let (fields, device) = if call.number == libc::SYS_statx {
            let number = |offset| memory.read(result + offset).map(u32::from_ne_bytes);
            let major = number(STATX_DEVICE)?;
            let minor = number(STATX_DEVICE + 4)?;
            (STATX, makedev(major.into(), minor.into()))
        } else {
            let offset = offset_of!(libc::stat, st_dev) as u64;
            (STAT, memory.read_word(result + offset)?)
        };
        let inode = memory.read_word(result + fields.inode)?;
        let times = database.scheduler().times_of_file((device, inode));
        let replacements = [
            times.modified.zip(Some(fields.accessed)),
            times.modified.zip(Some(fields.modified)),
            times.status_changed.zip(Some(fields.status_changed)),
            times.created.zip(fields.created),
        ];
        for (time, offset) in replacements.into_iter().flatten() {
            memory.write_time(result + offset, TIMESPEC, time)?;
        }
        Ok(())
    }
}
