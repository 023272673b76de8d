//! Tracks and kills the descendants of a process.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{self, Pid, Signal};

use crate::procfs;

/// How long to wait for killed processes, which may be in an uninterruptible system call.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// The leader of a process group and its descendants.
///
/// A process belongs to the tree if it is in the group, if its parent belongs to the tree, or if it
/// has inherited the environment variable in `marker`. Without `/proc`, only the group is known.
#[derive(Clone, Debug)]
pub(crate) struct Tree {
    leader: Pid,
    /// An entry in the leader's environment that no other tree has.
    marker: String,
    /// The start time of each live process in the tree, by its ID. The start time reveals when an
    /// ID has been reused.
    members: BTreeMap<i32, u64>,
    /// The IDs of the processes that are known to be dead or outside the tree, and so need not be
    /// examined again.
    ignored: BTreeSet<i32>,
}

impl Tree {
    pub(crate) fn new(leader: Pid, marker: String) -> Tree {
        Tree {
            leader,
            marker,
            members: BTreeMap::new(),
            ignored: BTreeSet::new(),
        }
    }

    pub(crate) fn leader(&self) -> Pid {
        self.leader
    }

    /// Updates the set of processes in the tree from `/proc`. Returns whether that set has changed,
    /// or may have.
    pub(crate) fn refresh(&mut self) -> bool {
        if !procfs::is_available() {
            return false;
        }
        let known = self.members.len();
        self.members.retain(|&pid, start_ticks| {
            procfs::stat(pid).is_some_and(|s| !s.is_dead && s.start_ticks == *start_ticks)
        });
        let mut has_changed = self.members.len() != known;

        // IDs are allocated in ascending order and wrap around, so this puts parents first.
        let leader = self.leader.as_raw_nonzero().get();
        let all = procfs::processes();
        let (lower, higher) = all.split_at(all.partition_point(|&pid| pid < leader));
        let has_wrapped = procfs::last_pid().is_none_or(|last| last < leader);
        let lower = if has_wrapped { lower } else { &[] };
        self.ignored.retain(|pid| all.binary_search(pid).is_ok());
        for &pid in higher.iter().chain(lower) {
            if self.members.contains_key(&pid) || self.ignored.contains(&pid) {
                continue;
            }
            let Some(stat) = procfs::stat(pid) else {
                // It may have been a member that forked after the list was read.
                has_changed = true;
                continue;
            };
            let is_member = pid == leader
                || stat.group == leader
                || self.members.contains_key(&stat.parent)
                || procfs::has_in_environment(pid, &self.marker);
            has_changed |= is_member || stat.is_dead;
            if is_member && !stat.is_dead {
                self.members.insert(pid, stat.start_ticks);
            } else {
                self.ignored.insert(pid);
            }
        }
        has_changed
    }

    /// Returns the process ID and the thread ID of each thread of the members, as of the last refresh.
    pub(crate) fn threads(&self) -> Vec<(i32, i32)> {
        let pids = self.members.keys();
        pids.flat_map(|&pid| procfs::threads(pid)).collect()
    }

    /// Returns whether every process has exited. The leader must have been reaped.
    pub(crate) fn has_ended(&mut self) -> bool {
        if !procfs::is_available() {
            return process::test_kill_process_group(self.leader).is_err();
        }
        while self.refresh() && self.members.is_empty() {}
        self.members.is_empty()
    }

    /// Kills all members and, where they can be observed, waits until they are dead.
    pub(crate) fn kill(&mut self) {
        // A child that left the group is recognized by its parent only while the parent lives.
        self.refresh();
        let _ = process::kill_process_group(self.leader, Signal::KILL);
        let deadline = Instant::now() + KILL_TIMEOUT;
        let mut pause = Duration::from_micros(200);
        while !self.members.is_empty() && Instant::now() < deadline {
            for pid in self.members.keys().copied().filter_map(Pid::from_raw) {
                let _ = process::kill_process(pid, Signal::KILL);
            }
            thread::sleep(pause);
            pause = (pause * 2).min(Duration::from_millis(5));
            self.refresh();
        }
    }
}
