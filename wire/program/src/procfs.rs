//! Reads the state of processes and threads from Linux's `/proc`. See proc(5).

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::sync::{OnceLock, mpsc};
use std::thread;
use std::time::Duration;

use rowlock_supervisor::Cost;

/// How often to read the environment of a process that is in `execve`, a millisecond apart.
const EXEC_RETRIES: u32 = 1_000;

/// Identifies a thread by its process ID and thread ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ThreadId {
    pub(crate) pid: i32,
    pub(crate) tid: i32,
}

/// Where a thread whose state is "sleeping" waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// The thread waits for another thread or for input, possibly with a timeout.
    Event,
    /// The thread waits only for time to pass, as in `nanosleep`.
    Timer,
    /// The thread waits for a file lock. It is in `flock`, or in `fcntl`, which sleeps only for a
    /// lock.
    FileLock,
    /// Unknown. The kernel marks a thread as sleeping before it checks the wake-up condition for
    /// the last time, so the thread may have been preempted there and still be runnable.
    Unconfirmed,
}

impl ThreadId {
    fn path(self, file: &str) -> String {
        format!("/proc/{}/task/{}/{file}", self.pid, self.tid)
    }

    fn read(self, file: &str) -> Option<String> {
        Cost::ThreadFile.count();
        read(&self.path(file))
    }

    /// Returns the number of context switches so far, or `None` unless the thread is asleep. Fails
    /// if it has exited.
    pub(crate) fn switches_if_asleep(self) -> io::Result<Option<u64>> {
        let status = self.read("status").ok_or(ErrorKind::NotFound)?;
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name));
        match field("State:\t").and_then(|state| state.chars().next()) {
            Some('S') => {}
            // A main thread that has exited stays a zombie until the other threads have exited.
            Some('Z') if self.tid == self.pid && field("Threads:\t") != Some("1") => {}
            Some('Z' | 'X') | None => return Err(ErrorKind::NotFound.into()),
            Some(_) => return Ok(None),
        }
        let mut counters = status.lines().rev().filter_map(|line| {
            let (name, count) = line.split_once(":\t")?;
            name.ends_with("_ctxt_switches").then_some(count)
        });
        let mut next = || counters.next()?.parse::<u64>().ok();
        Ok(next().zip(next()).map(|(first, second)| first + second))
    }

    /// Returns where the thread waits according to its system call, if that can be read. The kernel
    /// gives the call only once the thread has left its run queue. Unlike `wchan`, this also works
    /// for a thread that a busy processor keeps in the queue for a while after it has blocked.
    #[cfg(target_os = "linux")]
    fn wait_in_call(self) -> Option<Wait> {
        use nix::libc;
        match self.read("syscall")?.split_whitespace().next()?.parse() {
            Ok(libc::SYS_flock | libc::SYS_fcntl) => Some(Wait::FileLock),
            Ok(libc::SYS_nanosleep | libc::SYS_clock_nanosleep) => Some(Wait::Timer),
            Ok(libc::SYS_restart_syscall) => None,
            Ok(_) => Some(Wait::Event),
            Err(_) => Some(Wait::Unconfirmed),
        }
    }

    pub(crate) fn wait(self) -> Wait {
        #[cfg(target_os = "linux")]
        if let Some(wait) = self.wait_in_call() {
            return wait;
        }
        if !has_wait_channels() {
            return Wait::Event;
        }
        match self.read("wchan").as_deref() {
            None | Some("0") => Wait::Unconfirmed,
            Some(function) if function.contains("nanosleep") => Wait::Timer,
            Some(_) => Wait::Event,
        }
    }
}

/// The files `stat` and `schedstat` of a thread. While they stay open, reading both takes a
/// fraction of the time of [`ThreadId::switches_if_asleep`].
#[derive(Debug)]
pub(crate) struct StatFiles([File; 2]);

/// The processor time of a thread and the number of its time slices, as text.
pub(crate) type Usage = [u8; 64];

impl StatFiles {
    pub(crate) fn open(thread: ThreadId) -> Option<StatFiles> {
        let open = |name| File::open(thread.path(name)).ok();
        Some(StatFiles([open("stat")?, open("schedstat")?]))
    }

    /// Returns the usage of the thread, or `None` unless it is asleep. Fails if it has exited, or if
    /// the system does not tell.
    pub(crate) fn usage_if_asleep(&self) -> io::Result<Option<Usage>> {
        // These bytes of `stat` include the ID, the name in parentheses and the state. Only numbers
        // follow, so the last `)` among them ends the name.
        let mut start = [0; 32];
        let mut usage = [0; 64];
        Cost::ThreadFile.count();
        self.0[0].read_at(&mut start, 0)?;
        let name_end = start.iter().rposition(|byte| *byte == b')');
        match name_end.and_then(|end| start.get(end + 2)) {
            Some(b'S') => {}
            Some(b'Z' | b'X') | None => return Err(ErrorKind::NotFound.into()),
            Some(_) => return Ok(None),
        }
        Cost::ThreadFile.count();
        self.0[1].read_at(&mut usage, 0)?;
        match usage[0] {
            b'1'..=b'9' => Ok(Some(usage)),
            _ => Err(ErrorKind::Unsupported.into()),
        }
    }
}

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

/// Returns the threads of a process, or nothing if it no longer exists.
pub(crate) fn threads(pid: i32) -> Vec<ThreadId> {
    let tids = numbered_entries(&format!("/proc/{pid}/task"));
    tids.into_iter().map(|tid| ThreadId { pid, tid }).collect()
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
