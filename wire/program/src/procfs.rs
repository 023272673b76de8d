//! Reads the state of processes and threads from Linux's `/proc`. See proc(5).

mod thread_files;

use std::fs::{self, File};
use std::io::Read;
use std::sync::{OnceLock, mpsc};
use std::thread;
use std::time::Duration;

pub(crate) use self::thread_files::{Progress, ThreadFiles, Wait};

/// How often to read the environment of a process that is in `execve`, a millisecond apart.
const EXEC_RETRIES: u32 = 1_000;

/// Selected fields of `/proc/PID/stat`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stat {
    /// Whether all threads have exited.
    pub(crate) is_dead: bool,
    pub(crate) parent: i32,
    pub(crate) group: i32,
    /// The start time of the process, in clock ticks since boot. It distinguishes processes that
    /// have had the same ID.
    pub(crate) start_ticks: u64,
    /// The size of the environment in bytes, or `None` while `execve` replaces it.
    environment_size: Option<u64>,
}

pub(crate) fn stat(pid: i32) -> Option<Stat> {
    let text = read(&format!("/proc/{pid}/stat"))?;
    // The name is in parentheses and may contain any character.
    let fields: Vec<&str> = text.rsplit_once(") ")?.1.split(' ').collect();
    // proc(5) numbers the fields from 1, and the third is the first after the name.
    let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    Some(Stat {
        is_dead: matches!(fields[0], "Z" | "X") && field(20)? <= 1,
        parent: fields.get(1)?.parse().ok()?,
        group: fields.get(2)?.parse().ok()?,
        start_ticks: field(22)?,
        environment_size: match (field(23), field(27), field(50), field(51)) {
            // `execve` sets the end of the code after it has set up the environment.
            (Some(1..), Some(0), ..) => None,
            (Some(1..), _, Some(start), Some(end)) => Some(end.saturating_sub(start)),
            // Kernel threads and processes that have exited have no memory.
            _ => Some(0),
        },
    })
}

/// Returns whether the process was started with `entry`, of the form `NAME=value`.
pub(crate) fn has_in_environment(pid: i32, entry: &str) -> bool {
    // A read that overlaps `execve` is empty or cut short, so repeat it until it is complete.
    for _ in 0..EXEC_RETRIES {
        let Ok(bytes) = fs::read(format!("/proc/{pid}/environ")) else {
            return false;
        };
        if bytes.split(|&b| b == 0).any(|e| e == entry.as_bytes()) {
            return true;
        }
        let is_complete = |stat: Stat| stat.environment_size == Some(bytes.len() as u64);
        if bytes.ends_with(&[0]) || stat(pid).is_none_or(is_complete) {
            break;
        }
        thread::sleep(Duration::from_millis(1));
    }
    false
}

/// Returns the IDs of all processes in ascending order.
pub(crate) fn processes() -> Vec<i32> {
    numbered_entries("/proc")
}

/// Returns the process ID and the thread ID of each thread of a process, or nothing if the process no
/// longer exists.
pub(crate) fn threads(pid: i32) -> Vec<(i32, i32)> {
    let tids = numbered_entries(&format!("/proc/{pid}/task"));
    tids.into_iter().map(|tid| (pid, tid)).collect()
}

/// Returns the most recently allocated process ID.
pub(crate) fn last_pid() -> Option<i32> {
    let text = read("/proc/loadavg")?;
    text.split_whitespace().nth(4)?.parse().ok()
}

pub(crate) fn is_available() -> bool {
    static AVAILABLE: OnceLock<bool> = OnceLock::new();
    *AVAILABLE.get_or_init(|| {
        // In a PID namespace, `/proc` may still be that of the parent namespace.
        let own = std::process::id().to_string();
        fs::read_link("/proc/self").is_ok_and(|link| link.as_os_str() == own.as_str())
            && read("/proc/self/status").is_some_and(|s| s.contains("voluntary_ctxt_switches"))
    })
}

/// Returns whether `wchan` works. Some kernels always report 0, so try it on a blocked thread.
fn has_wait_channels() -> bool {
    static WORKS: OnceLock<bool> = OnceLock::new();
    *WORKS.get_or_init(|| {
        let (send_link, link) = mpsc::channel();
        let (_release, released) = mpsc::channel::<()>();
        let spawned = thread::Builder::new().spawn(move || {
            let _ = send_link.send(fs::read_link("/proc/thread-self"));
            let _ = released.recv();
        });
        let (Ok(_), Ok(Ok(link))) = (spawned, link.recv()) else {
            return false;
        };
        let path = format!("/proc/{}/wchan", link.display());
        (0..200).any(|_| {
            thread::sleep(Duration::from_millis(1));
            read(&path).is_some_and(|function| function != "0")
        })
    })
}

fn numbered_entries(directory: &str) -> Vec<i32> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut numbers: Vec<i32> = entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect();
    numbers.sort_unstable();
    numbers
}

fn read(path: &str) -> Option<String> {
    // These files report a size of 0, so `fs::read` would begin with several tiny reads.
    let mut bytes = Vec::with_capacity(4096);
    let mut file = File::open(path).ok()?.take(u64::MAX);
    file.read_to_end(&mut bytes).ok()?;
    Some(match String::from_utf8(bytes) {
        Ok(text) => text,
        Err(error) => String::from_utf8_lossy(error.as_bytes()).into_owned(),
    })
}
