//! Passes the system calls of a program's SQLite to the [scheduler](crate::sqlite), and applies its decisions.
//!
//! A thread is stopped in the same way as for a virtual sleep: its system call is replaced with
//! `pause`. The supervisor later interrupts that, and the thread makes its original call again. A
//! stopped thread therefore counts as asleep, and the other threads of its program can run.

use std::cell::LazyCell;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc;
use nix::unistd::Pid;

use super::files::changed_path;
use super::memory::TIMESPEC;
use super::time::reads_wall_clock;
use super::tracer::{Answer, Call, OnExit, State};
use crate::sqlite::{
    Caller, Decision, IndexHeader, LockRequest, Mode, Operation, PENDING_BYTE, Part, ScheduledFile,
};
use crate::sys;

/// The system calls that the supervisor intercepts in a program on SQLite, whatever their
/// arguments. The seccomp filter also selects the [`STATS`](super::file_times::STATS), and `fcntl` and
/// `mmap` with certain arguments.
pub(super) const CALLS: [i64; 9] = [
    libc::SYS_pread64,
    libc::SYS_write,
    libc::SYS_writev,
    libc::SYS_pwrite64,
    libc::SYS_ftruncate,
    libc::SYS_close,
    libc::SYS_flock,
    libc::SYS_fsync,
    libc::SYS_fdatasync,
];

/// The base of the fake device numbers that `fstat` reports for the database file, which is higher
/// than any real device number. The number of the descriptor is added to it, so that SQLite takes
/// each connection's descriptor for a different file.
const FIRST_DEVICE: u64 = 1 << 48;

/// The values of `l_type` in `struct flock`.
const MODES: [(i32, Mode); 3] = [
    (libc::F_RDLCK, Mode::Shared),
    (libc::F_WRLCK, Mode::Exclusive),
    (libc::F_UNLCK, Mode::Unlocked),
];

impl ScheduledFile {
    /// Returns which file of the database `path` is: the main file, or its `-wal`, `-shm` or
    /// `-journal` file. Returns `None` for any other path.
    pub(super) fn part(&self, path: &Path) -> Option<Part> {
        let name = path.as_os_str().as_bytes();
        match name.strip_prefix(self.path.as_os_str().as_bytes())? {
            b"" => Some(Part::Database),
            b"-wal" => Some(Part::Log),
            b"-shm" => Some(Part::Index),
            b"-journal" => Some(Part::Journal),
            _ => None,
        }
    }
}

/// Returns the number of the page that a call of `pread` or `pwrite` transfers, if it is for one whole page.
/// See "Database File Format" in the SQLite manual.
fn page_number(call: &Call, part: Part) -> Option<u32> {
    const SMALLEST_PAGE: u64 = 512;
    const FRAME_HEADER_BYTES: u64 = 24;
    let [_, _, length, offset, ..] = call.args;
    match part {
        _ if length < SMALLEST_PAGE || !length.is_power_of_two() => None,
        Part::Database => u32::try_from(offset / length + 1).ok(),
        Part::Log => {
            let mut number = [0; 4];
            let log = File::open(call.file_link()).ok()?;
            log.read_exact_at(&mut number, offset.checked_sub(FRAME_HEADER_BYTES)?)
                .ok()?;
            Some(u32::from_be_bytes(number))
        }
        Part::Index | Part::Journal => None,
    }
}

/// Returns whether a write to a rollback journal is that of its first header, which fills a sector. The later
/// updates of that header are shorter.
fn writes_journal_header(call: &Call) -> bool {
    const SMALLEST_SECTOR: u64 = 32;
    let [_, _, length, offset, ..] = call.args;
    call.number == libc::SYS_pwrite64 && offset == 0 && length >= SMALLEST_SECTOR
}

/// Returns the header of the `-shm` file that a call locks. It consists of zeros while the file is new.
fn index_header(call: &Call) -> IndexHeader {
    let mut header = [0; _];
    let _ = File::open(call.file_link()).and_then(|file| file.read_at(&mut header, 0));
    header
}

/// Returns the mode, the start and the length in the `struct flock` of a call.
fn read_lock(call: &Call) -> nix::Result<(Mode, u64, u64)> {
    let field = |offset| call.memory().read_word(call.args[2].wrapping_add(offset));
    let kind = i32::from(field(0)? as i16);
    let (_, mode) = MODES
        .iter()
        .find(|(value, _)| *value == kind)
        .ok_or(Errno::EINVAL)?;
    Ok((*mode, field(8)?, field(16)?))
}

/// Changes the result of `fstat` on the database file, so that each descriptor seems to be on another device.
///
/// If two connections of one process have files with the same device and inode, SQLite resolves
/// their locks in memory, where the supervisor cannot see them. With different devices, each
/// connection makes its own system calls for its locks, as if it were in another process.
pub(super) fn separate_connection(call: &Call, result: i64) -> i64 {
    let address = call.args[if call.number == libc::SYS_fstat { 1 } else { 2 }];
    let device = FIRST_DEVICE + u64::from(call.args[0] as u32);
    if result == 0 {
        let _ = call.memory().write(address, &device.to_ne_bytes());
    }
    result
}

impl State {
    /// Returns the SQLite database whose locks Rowlock schedules, and the `Caller` that identifies
    /// the thread `tid` to its scheduler. Returns `None` if there is no such database or thread.
    pub(super) fn sqlite_caller(&self, tid: Pid) -> Option<(&ScheduledFile, Caller)> {
        let (file, program) = self.config.sqlite.as_ref()?;
        let thread = self.threads.get(&tid)?;
        let caller = Caller {
            program: *program,
            process: thread.process.as_raw(),
            thread: thread.number,
            thread_id: tid.as_raw(),
            now: self.clock.elapsed(),
        };
        Some((file, caller))
    }

    /// Passes a system call to the scheduler for SQLite if it is relevant there, as a lock, a write
    /// or a sleep is. Returns the resulting answer, or `None` if the call is to be handled as for
    /// any other program.
    pub(super) fn answer_for_sqlite(&self, call: &Call) -> nix::Result<Option<Answer>> {
        let Some((file, caller)) = self.sqlite_caller(call.tid) else {
            return Ok(None);
        };
        let descriptor = call.args[0] as i32;
        let part = LazyCell::new(|| file.part(&fs::read_link(call.file_link()).ok()?));
        let sleep = |at: usize| {
            call.memory()
                .read_time(call.args[at], TIMESPEC)
                .map(Operation::Sleep)
        };
        if matches!(call.number, libc::SYS_pread64 | libc::SYS_pwrite64)
            && let Some(page) = part.and_then(|part| page_number(call, part))
        {
            file.scheduler().use_page(caller.program, page);
        }
        let operation = match call.number {
            libc::SYS_mmap => {
                file.scheduler().is_mapped |= *part == Some(Part::Database);
                return Ok(None);
            }
            // Rowlock does not simulate a crash of the machine, so skip the slow flush to disk.
            libc::SYS_fsync | libc::SYS_fdatasync => {
                if *part == Some(Part::Database) {
                    file.scheduler().flush(caller.program);
                }
                return Ok(Some(Answer::Return(0)));
            }
            libc::SYS_close => {
                file.scheduler().close(caller.process, descriptor);
                return Ok(None);
            }
            // Some versions of the C library implement `fstat` as `newfstatat` with `AT_EMPTY_PATH`.
            libc::SYS_newfstatat if call.args[3] as i32 != libc::AT_EMPTY_PATH => {
                return Ok(self.watch_file_times(call));
            }
            libc::SYS_ftruncate if part.is_some() => return Ok(None),
            libc::SYS_fstat | libc::SYS_newfstatat if *part == Some(Part::Database) => {
                file.scheduler().select(caller, descriptor);
                return Ok(Some(Answer::Change(*call, OnExit::SeparateConnection)));
            }
            libc::SYS_write | libc::SYS_writev | libc::SYS_pwrite64 => match *part {
                Some(part @ (Part::Database | Part::Log)) => Operation::Write(part),
                Some(Part::Journal) if writes_journal_header(call) => {
                    file.scheduler().begin_journal(caller.program);
                    return Ok(None);
                }
                None if self.writes_event(call) => Operation::Effect,
                None => return Ok(self.watch_file_times(call)),
                _ => return Ok(None),
            },
            libc::SYS_fcntl | libc::SYS_flock => return self.answer_lock(call, file, caller),
            libc::SYS_nanosleep => sleep(0)?,
            libc::SYS_clock_nanosleep if call.args[1] as i32 & libc::TIMER_ABSTIME == 0 => {
                sleep(2)?
            }
            _ if reads_wall_clock(call) => Operation::ReadClock,
            libc::SYS_connect if self.may_call_service(call) => Operation::Effect,
            _ if changed_path(call).is_some_and(|path| {
                file.part(&path).is_none() && !self.is_rowlocks_file(&path)
            }) =>
            {
                Operation::ChangeOtherFile
            }
            _ => return Ok(self.watch_file_times(call)),
        };
        apply(file.scheduler().decide(caller, operation), call)
    }

    fn answer_lock(
        &self,
        call: &Call,
        file: &ScheduledFile,
        caller: Caller,
    ) -> nix::Result<Option<Answer>> {
        let Ok(path) = fs::read_link(call.file_link()) else {
            return Ok(None);
        };
        let descriptor = call.args[0] as i32;
        let command = (call.number == libc::SYS_fcntl).then_some(call.args[1] as i32);
        let range = command.map(|_| read_lock(call)).transpose()?;
        let mut scheduler = file.scheduler();
        let operation = match (file.part(&path), command.zip(range)) {
            (Some(part), Some((libc::F_GETLK, (mode, start, length)))) => {
                let request = LockRequest::new(part, mode, start, length);
                let found = scheduler.test(caller, descriptor, part, request);
                for (kind, _) in MODES.iter().filter(|(_, mode)| *mode == found) {
                    call.memory()
                        .write(call.args[2], &(*kind as i16).to_ne_bytes())?;
                }
                return Ok(Some(Answer::Return(0)));
            }
            (Some(part), Some((libc::F_SETLK, (mode, start, length)))) => {
                let header = (part == Part::Index).then(|| index_header(call));
                Operation::Lock(
                    descriptor,
                    LockRequest::new(part, mode, start, length),
                    header,
                )
            }
            (Some(_), _) => {
                scheduler.file_use.has_unknown_locking = true;
                return Ok(None);
            }
            (None, Some((_, (_, PENDING_BYTE, _)))) => {
                scheduler.file_use.other_databases.insert(path);
                // This is a lock on another SQLite database. Without a view, that is the user's
                // real file, so deny the lock. SQLite does not touch the file without it.
                return self.config.view.as_ref().map(|_| None).ok_or(Errno::EPERM);
            }
            // A run that uses another SQLite database cannot pass the check anyway. Stopping at
            // each further lock would only make it longer.
            (None, _) if !scheduler.file_use.other_databases.is_empty() => return Ok(None),
            (None, _) => Operation::LockOtherFile,
        };
        apply(scheduler.decide(caller, operation), call)
    }

    /// Returns whether a path is in the directory of the database, where programs keep lock files, for example.
    pub(super) fn is_beside_sqlite_file(&self, path: &Path) -> bool {
        let directory = self
            .config
            .sqlite
            .as_ref()
            .and_then(|(file, _)| file.path.parent());
        directory.is_some_and(|directory| path.starts_with(directory))
    }

    /// Returns whether a path is one of Rowlock's own files, such as the log in which a program
    /// records its call stacks.
    ///
    /// A thread must not be stopped before it changes such a file. Call stacks are recorded only
    /// when a run is repeated to find its source lines, and the repetition must have the same steps
    /// as the original run.
    pub(super) fn is_rowlocks_file(&self, path: &Path) -> bool {
        let mut views = self.config.view.iter();
        views.any(|view| view.owns(path)) && !self.is_beside_sqlite_file(path)
    }

    /// Returns whether a `connect` may lead to an external service, such as a mail server. That is
    /// assumed if it names an IP address, and the program is allowed to use at least one service.
    fn may_call_service(&self, call: &Call) -> bool {
        let family = call.memory().read(call.args[1]).map(u16::from_ne_bytes);
        let network = self.config.network.as_ref();
        matches!(family.map(i32::from), Ok(libc::AF_INET | libc::AF_INET6))
            && network.is_some_and(|network| !network.routes.is_empty())
    }

    /// Resumes a thread that the scheduler for SQLite has paused, for example before a transaction.
    /// `number` is the thread's position in the order in which the program has created its threads.
    pub(super) fn proceed(&self, number: usize) {
        let thread = self
            .threads
            .iter()
            .find(|(_, thread)| thread.number == number);
        if let (Some((tid, thread)), Some((file, program))) = (thread, &self.config.sqlite) {
            file.scheduler()
                .allow(*program, number, self.clock.elapsed());
            sys::interrupt(thread.process, *tid);
        }
    }

    /// Returns the virtual time of day that the scheduler for SQLite keeps for this thread's
    /// program, since the Unix epoch. Returns `None` if the program has no scheduled SQLite
    /// database, or runs episodes.
    pub(super) fn read_sqlite_clock(&self, tid: Pid) -> Option<Duration> {
        let (file, caller) = self.sqlite_caller(tid)?;
        file.scheduler().read_clock(caller)
    }

    /// Tells the scheduler that a thread has ended, or has replaced the program of its process.
    pub(super) fn end_sqlite_thread(&self, tid: Pid) {
        if let Some((file, caller)) = self.sqlite_caller(tid) {
            let mut scheduler = file.scheduler();
            scheduler.end_thread(caller);
            if caller.process == tid.as_raw() {
                scheduler.close_all(caller.process);
            }
        }
    }
}

fn apply(decision: Decision, call: &Call) -> nix::Result<Option<Answer>> {
    match decision {
        Decision::Execute => Ok(None),
        Decision::Succeed => Ok(Some(Answer::Return(0))),
        Decision::Refuse => Err(Errno::EAGAIN),
        Decision::Stop => Ok(Some(Answer::Change(Call::pause(call.tid), OnExit::Repeat))),
    }
}
