//! Keeps the virtual times at which the programs have changed their other files, such as lock files.

use std::time::Duration;

use super::{Caller, LockScheduler};

/// The device and the inode of a file.
pub(crate) type FileId = (u64, u64);

/// A change that sets some of the times of a file. See inode(7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileEvent {
    Created,
    /// The contents have changed, or the file was touched.
    Modified,
    /// The program has chosen the time of modification itself.
    TimesChosen,
    /// Another attribute or a name has changed.
    StatusChanged,
}

/// The virtual times of a file, since the Unix epoch. Where one is `None`, the real one is right.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FileTimes {
    pub(crate) created: Option<Duration>,
    pub(crate) modified: Option<Duration>,
    pub(crate) status_changed: Option<Duration>,
}

impl LockScheduler {
    /// Records that the caller has just changed a file. `wall` is the time of day that the caller was
    /// last given, which applies in episodes.
    pub(crate) fn stamp_file(
        &mut self,
        caller: Caller,
        wall: Duration,
        file: FileId,
        event: FileEvent,
    ) {
        let now = Some(if self.rules.has_episodes {
            wall
        } else {
            self.time_of(caller.program, caller.now) + self.program(caller).head_start
        });
        let times = self.file_times.entry(file).or_default();
        times.status_changed = now;
        match event {
            FileEvent::Created => (times.created, times.modified) = (now, now),
            FileEvent::Modified => times.modified = now,
            FileEvent::TimesChosen => times.modified = None,
            FileEvent::StatusChanged => {}
        }
    }

    /// Notes that the caller has changed a file that others may examine. As after a write to the
    /// database, no program must then find a time from its own future.
    pub(crate) fn share_file_time(&mut self, caller: Caller) {
        if !self.rules.has_episodes {
            self.publish_time(caller);
        }
    }

    pub(crate) fn has_file_times(&self) -> bool {
        !self.file_times.is_empty()
    }

    pub(crate) fn times_of_file(&self, file: FileId) -> FileTimes {
        self.file_times.get(&file).copied().unwrap_or_default()
    }
}
