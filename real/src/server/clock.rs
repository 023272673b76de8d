//! Sets the time of day of a temporary server, and reads the timers of its processes.
//!
//! The server is started with the library `clock.c`, which maps a file into each of its processes.
//! This module reads and writes that file, so its offsets must match the structures of the library.
//! A server that ignores the library, for example because it is linked statically, is reported as one
//! whose clock cannot be set.
//!
//! | Replaced function | Behavior |
//! | --- | --- |
//! | `gettimeofday`, `clock_gettime` | Return the time in the file, which is frozen or an offset from the real time. The monotonic clock stays real |
//! | `setitimer` | Records when the process expects its next alarm. While the clock is frozen, no real timer is started |
//! | `epoll_wait` | Records that the process is waiting, and until when. It also delivers the alarm when Rowlock asks for that |
//!
//! PostgreSQL implements its timeouts and its deadlock check with that one alarm, and `pg_sleep` with
//! a wait, so Rowlock need not know how a timeout was set. After a jump of the clock, it delivers the
//! alarms that are due one at a time, and waits for each process to react. Real time therefore does
//! not decide which session of a deadlock is aborted.
//!
//! On a frozen clock, a statement takes no time unless it waits. A slow query never reaches its
//! `statement_timeout`, and a loop that waits for `clock_timestamp()` to change never ends. PgBouncer
//! and the server's schedule of checkpoints keep the real time.
//!
//! Episodes freeze the clock. A confirmation and a replay let it run, because they pause statements and
//! choose the victims of deadlocks with real timeouts, and only [skip](ServerClock::skip) their waits.
//!
//! # Why not libfaketime
//!
//! libfaketime 0.9.10 stops changing the time while a thread is inside `epoll_wait`. A waiting backend
//! handles `SIGALRM` exactly there, so it would compare its deadlines with the real time. That library
//! also reads its file with `fopen`, which is not safe in a signal handler.
//!
//! # Why not MySQL and MariaDB
//!
//! With this library, `NOW()` follows the clock on both servers, but their timeouts do not. A worker
//! that waits for the lock of a paused worker would get its error at the wrong time, or never. If
//! `time` and `pthread_cond_timedwait` are replaced too, `SLEEP` and `GET_LOCK` follow the clock, and
//! so do the lock wait and statement timeouts of MariaDB 11.8, but not those of MySQL 9.7. MariaDB
//! would still need a way to wake one thread and to learn when it has reacted, a deadline for each
//! session, and an imitation of `wait_timeout`.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, Ordering};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use super::user::User;
use crate::halt::{Halt, ProxyError};
use crate::proxy::recording::now_micros;

/// The compiled library. It is empty if it could not be built for this platform.
static LIBRARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/clock.so"));

const LIBRARY_NAME: &str = "clock.so";
const FILE_NAME: &str = "clock";

/// The size in bytes of the file's header, and of the entry of each process.
const ENTRY_SIZE: u64 = 32;

/// The number of entries, one for each possible process ID. The file is sparse.
const PROCESSES_MAX: u64 = 1 << 22;

// The offsets of the flags in an entry. They follow the two times.
const IS_WAITING: usize = 16;
const REQUEST: usize = 17;
const IS_IMPATIENT: usize = 18;
const HAS_IDLE_TIMEOUT: usize = 19;

/// The clock of a temporary server. It shows the real time until it is set.
#[derive(Debug)]
pub(crate) struct ServerClock {
    file: File,
    directory: PathBuf,
    /// The number in the header of the file: twice the frozen time plus 1, or twice the offset from
    /// the real time.
    setting: AtomicI64,
}

/// The timers of a server process that is waiting, in microseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timers {
    /// The time of its next alarm, which is no later than its earliest timeout. PostgreSQL does not
    /// cancel the alarm of a timeout that it no longer needs, so the alarm may have no effect.
    pub(crate) alarm: Option<i64>,
    /// The time at which the wait itself ends, as that of `pg_sleep` does.
    pub(crate) wait_end: Option<i64>,
    /// Whether the session has an `idle_session_timeout`, no matter how that was set.
    pub(crate) has_idle_timeout: bool,
}

impl Timers {
    /// Returns the earlier of the two times.
    pub(crate) fn next(self) -> Option<i64> {
        self.alarm.into_iter().chain(self.wait_end).min()
    }
}

/// The state of a server process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcessState {
    /// The process is working, or has yet to handle a [`Wakeup`].
    Running,
    /// The process has sent all its output, and waits for its client, for a lock or for a timer.
    Waiting(Timers),
    Exited,
}

/// A reason to wake a server process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wakeup {
    /// The process checks whether it can continue, for example because it has been granted a lock.
    /// Its alarm does not ring.
    Check = 1,
    /// The process handles the timeouts that are due.
    Alarm = 2,
}

impl ServerClock {
    /// Returns the reason, for the user, why this build of Rowlock cannot set the clock of any server.
    pub(crate) fn obstacle() -> Option<&'static str> {
        if !cfg!(target_os = "linux") {
            return Some("Rowlock can set the clock of a database server only on Linux");
        }
        LIBRARY.is_empty().then_some(
            "this build of Rowlock cannot set the clock of a database server, because the library \
             for that could not be compiled; install a C compiler, such as gcc, and then install \
             Rowlock again",
        )
    }

    /// Creates the library and its file in the directory of a server that will run as `user`.
    pub(super) fn create(directory: &Path, user: &User) -> io::Result<ServerClock> {
        let library = directory.join(LIBRARY_NAME);
        File::create_new(&library)?.write_all(LIBRARY)?;
        user.chown(&library)?;
        let path = directory.join(FILE_NAME);
        let file = File::create_new(&path)?;
        file.set_len(ENTRY_SIZE * (1 + PROCESSES_MAX))?;
        user.chown(&path)?;
        Ok(ServerClock {
            file,
            directory: directory.to_owned(),
            setting: AtomicI64::new(0),
        })
    }

    /// Returns the environment variables that make a server use this clock.
    pub(super) fn environment(&self) -> Vec<(&'static str, PathBuf)> {
        vec![
            ("LD_PRELOAD", self.directory.join(LIBRARY_NAME)),
            ("ROWLOCK_CLOCK", self.directory.join(FILE_NAME)),
        ]
    }

    /// Stops the clock at `micros` microseconds since 1970, which may be before its current time.
    /// While the clock is frozen, a timeout fires only after a [`Wakeup::Alarm`].
    pub(crate) fn freeze_at(&self, micros: i64) -> Result<(), Halt> {
        self.set(micros * 2 + 1)
    }

    /// Lets the clock run at real speed, starting at `micros` microseconds since 1970. Timeouts that
    /// start from now on fire by themselves.
    pub(crate) fn run_from(&self, micros: i64) -> Result<(), Halt> {
        self.set((micros - now_micros()) * 2)
    }

    /// Gives the server the real time again.
    pub(crate) fn reset(&self) -> Result<(), Halt> {
        self.set(0)
    }

    /// Returns the time that the clock shows, in microseconds since 1970.
    pub(crate) fn now(&self) -> i64 {
        let running = || now_micros() + (self.setting.load(Ordering::Relaxed) >> 1);
        self.frozen_time().unwrap_or_else(running)
    }

    /// Returns the time at which the clock stands, or `None` if it is running.
    pub(crate) fn frozen_time(&self) -> Option<i64> {
        let setting = self.setting.load(Ordering::Relaxed);
        (setting & 1 == 1).then_some(setting >> 1)
    }

    fn set(&self, setting: i64) -> Result<(), Halt> {
        if self.setting.load(Ordering::Relaxed) != setting {
            // A write is not atomic, so a reader accepts the number only if both copies agree.
            let copies = [setting.to_ne_bytes(); 2];
            let written = self.file.write_all_at(copies.as_flattened(), 0);
            written.map_err(failure)?;
            self.setting.store(setting, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Returns the state of the server process `pid`.
    pub(crate) fn state(&self, pid: i32) -> Result<ProcessState, Halt> {
        let read = || {
            let mut entry = [0; ENTRY_SIZE as usize];
            let result = self.file.read_exact_at(&mut entry, offset(pid, 0));
            result.map(|()| entry).map_err(failure)
        };
        // The process may be changing its entry, so one reading could mix old and new fields.
        let entry = read()?;
        if entry[IS_WAITING] != 0 && entry[REQUEST] == 0 && entry == read()? {
            let (times, _) = entry.as_chunks::<8>();
            let time = |at: usize| Some(i64::from_ne_bytes(times[at])).filter(|time| *time != 0);
            return Ok(ProcessState::Waiting(Timers {
                alarm: time(0),
                wait_end: time(1),
                has_idle_timeout: entry[HAS_IDLE_TIMEOUT] != 0,
            }));
        }
        if Pid::from_raw(pid).is_some_and(|pid| test_kill_process(pid).is_ok()) {
            Ok(ProcessState::Running)
        } else {
            Ok(ProcessState::Exited)
        }
    }

    /// Wakes the server process `pid`. Its [state](Self::state) is `Running` until it has reacted.
    pub(crate) fn wake(&self, pid: i32, wakeup: Wakeup) -> Result<(), Halt> {
        let written = self.set_flag(pid, REQUEST, wakeup as u8);
        written.map_err(failure)?;
        if let Some(pid) = Pid::from_raw(pid) {
            // This signal only interrupts the wait. It cannot be sent if the process has exited.
            let _ = kill_process(pid, Signal::USR1);
        }
        Ok(())
    }

    /// Makes the timeouts of the server process `pid` fire as soon as it would have to wait, whenever
    /// the clock is frozen. With a `lock_timeout`, its queries then fail instead of waiting forever.
    pub(crate) fn make_impatient(&self, pid: i32) -> io::Result<()> {
        self.set_flag(pid, IS_IMPATIENT, 1)
    }

    fn set_flag(&self, pid: i32, field: usize, value: u8) -> io::Result<()> {
        self.file.write_all_at(&[value], offset(pid, field))
    }
}

/// Returns the position in the file of a field of the entry of the process `pid`.
fn offset(pid: i32, field: usize) -> u64 {
    ENTRY_SIZE * (1 + u64::from(pid.unsigned_abs())) + field as u64
}

fn failure(error: io::Error) -> Halt {
    let message = format!("cannot use the clock of the database server: {error}");
    Halt::Error(ProxyError::Server(message))
}
