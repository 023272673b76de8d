//! Ensures that no program outlives this process, however it ends.
//!
//! One shell reads the list of live process groups from a pipe. When this process ends, even by
//! `SIGKILL`, the kernel closes the pipe and the shell kills the groups on the last list. It then
//! removes the directories that the programs have used.

use std::fs::Permissions;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::process::Pid;
use tempfile::TempDir;

use crate::ProgramError;
use crate::tree::Tree;

/// The environment variable by which descendants that left the process group are recognized.
pub(crate) const MARKER_VARIABLE: &str = "ROWLOCK_INSTANCE";

/// The shell script that kills the remaining programs, and removes their directories, when this
/// process ends. `$1` is the prefix of the `ROWLOCK_INSTANCE=...` entry in the environment of every
/// program that this process has started. `$2` is the prefix of the paths of its temporary
/// directories.
///
/// One scan of `/proc` can miss a process that was forked after the list was read, or whose
/// environment reads as empty because it is in the middle of `execve`. The shell therefore stops
/// only after five consecutive scans have found nothing, or after fifty scans in total.
const SCRIPT: &str = r#"
trap '' HUP INT TERM
trap 'rm -rf -- "$2"*' EXIT
while read -r line; do groups=$line; done
[ -n "$groups" ] || exit 0
for group in $groups; do
    [ "$group" = starting ] || kill -s KILL -- "-$group"
done
scans=0 empty=0
while [ $((scans += 1)) -le 50 ] && [ $((empty += 1)) -le 5 ]; do
    for file in $(grep -lsF "$1" /proc/[0-9]*/environ); do
        file=${file#/proc/}
        kill -s KILL "${file%/environ}"
        empty=0
    done
    sleep 0.1
done
"#;

/// Distinguishes this process from all others, including earlier ones with the same ID.
static OWNER: LazyLock<String> = LazyLock::new(|| {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let nanos = now.unwrap_or_default().subsec_nanos();
    format!("{}-{nanos}-", std::process::id())
});

static REGISTRY: Mutex<Registry> = Mutex::new(Registry {
    shell: None,
    trees: Vec::new(),
    started: 0,
});

struct Registry {
    shell: Option<Child>,
    trees: Vec<Tree>,
    started: u64,
}

impl Registry {
    fn lock() -> MutexGuard<'static, Registry> {
        REGISTRY.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends the list of live process groups to the watchdog shell, after starting that shell if
    /// there is none or if it was killed. `is_starting` says that a program is about to start whose
    /// group is not known yet.
    fn publish(&mut self, is_starting: bool) -> io::Result<()> {
        let group = |tree: &Tree| format!("{} ", tree.leader().as_raw_nonzero());
        let mut line: String = self.trees.iter().map(group).collect();
        line.push_str(if is_starting { "starting\n" } else { "\n" });
        let send = |shell: &mut Child| match &mut shell.stdin {
            Some(pipe) => pipe.write_all(line.as_bytes()),
            None => Err(io::ErrorKind::BrokenPipe.into()),
        };
        if let Some(shell) = &mut self.shell {
            if send(shell).is_ok() {
                return Ok(());
            }
            let _ = shell.wait();
        }
        let shell = Command::new("/bin/sh")
            .args(["-c", SCRIPT, "rowlock-watchdog"])
            .arg(format!("{MARKER_VARIABLE}={}", *OWNER))
            .arg(std::path::absolute(std::env::temp_dir())?.join(directory_prefix()))
            .current_dir("/")
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        send(self.shell.insert(shell))
    }
}

fn directory_prefix() -> String {
    format!("rowlock-{}", *OWNER)
}

/// Creates a private directory that is removed even if this process is killed.
///
/// # Errors
/// Fails if the directory cannot be created, or the process that removes it cannot start.
pub fn temporary_directory() -> io::Result<TempDir> {
    Registry::lock().publish(false)?;
    let mut builder = tempfile::Builder::new();
    let prefix = directory_prefix();
    builder
        .prefix(&prefix)
        .permissions(Permissions::from_mode(0o700));
    builder.tempdir()
}

/// Calls `start`, which starts the leader of a new process group, and registers that group to be
/// killed if this process dies. `start` gets the name and the value of a variable that it must put
/// into the environment of the new process. Calls of `start` never overlap.
pub(crate) fn register<T>(
    start: impl FnOnce(&str, &str) -> Result<(T, Pid), ProgramError>,
) -> Result<(T, Tree), ProgramError> {
    let mut registry = Registry::lock();
    registry.started += 1;
    let value = format!("{}{}", *OWNER, registry.started);
    registry.publish(true)?;
    let result = start(MARKER_VARIABLE, &value).map(|(started, leader)| {
        let tree = Tree::new(leader, format!("{MARKER_VARIABLE}={value}"));
        registry.trees.push(tree.clone());
        (started, tree)
    });
    // The program is running, so the caller must get it even if the watchdog has just failed.
    let _ = registry.publish(false);
    result
}

/// Removes the process group of `leader`, which has ended, from the groups that the watchdog would
/// kill. Returns `false` if `kill_all` had already removed it.
pub(crate) fn unregister(leader: Pid) -> bool {
    let mut registry = Registry::lock();
    let count = registry.trees.len();
    registry.trees.retain(|tree| tree.leader() != leader);
    let _ = registry.publish(false);
    registry.trees.len() != count
}

/// Kills every running command and forked program with its descendants, for example on Ctrl-C.
///
/// Their instances then return [`ProgramError::Interrupted`]. This function takes a lock, so it
/// must not be called directly from a signal handler.
pub fn kill_all() {
    let mut registry = Registry::lock();
    if registry.trees.is_empty() {
        return;
    }
    for mut tree in registry.trees.drain(..) {
        tree.kill();
    }
    let _ = registry.publish(false);
}
