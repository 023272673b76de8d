//! Tells Node.js the frequency of the processor's counter, so that it does not sleep to measure it.
//!
//! Since Node.js 24, V8 uses the mutexes of the library Abseil. The first thread that has to wait for one
//! reads that frequency from [`PATH`], which ordinary kernels lack. Abseil then compares the counter with
//! the monotonic clock across up to eight sleeps of 1 to 128 ms, until two results agree; see
//! `MeasureTscFrequency` in its `sysinfo.cc`. On a virtual clock, they agree only by chance.
//!
//! Whether and when a thread waits for a mutex depends on real timing, so those sleeps would make a program
//! nondeterministic. It could also hang, because V8's main thread polls for its garbage collector's threads.
//!
//! A process starts to stop at `open` after it has created its first thread, and only if it has the native
//! interface of Node.js.

use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use nix::libc;

use super::arch::{Registers, calls};
use super::errno;
use super::redirect::{add_filter, map_scratch};
use super::tracer::{Answer, Call, OnExit, State};
use super::turns::Scheduling;
use super::view::{OfferedFile, View};

const PATH: &str = "/sys/devices/system/cpu/cpu0/tsc_freq_khz";

/// The text of the file. It need not be accurate, because a mutex uses it only to decide how often
/// to read the priority of a waiting thread.
const KILOHERTZ: &[u8] = b"2000000\n";

fn create_file(view: Option<&View>) -> io::Result<OfferedFile> {
    let (mut file, offered) = OfferedFile::create(view, "frequency-")?;
    file.write_all(KILOHERTZ)?;
    Ok(offered)
}

impl State {
    /// Answers `call` if a managed runtime opens [`PATH`] with it. If the thread [has yet
    /// to](super::tracer::Thread::needs_open_filter) make its process stop at such calls, returns the answer
    /// that does so, and then repeats the call.
    pub(super) fn offer_frequency(&mut self, call: &Call) -> nix::Result<Option<Answer>> {
        let thread = self.thread(call.tid);
        if thread.needs_open_filter {
            let Some(scratch) = thread.scratch else {
                return Ok(Some(map_scratch(call)));
            };
            thread.needs_open_filter = false;
            return add_filter(call, scratch, &[calls::SYS_open, libc::SYS_openat]).map(Some);
        }
        let path_at = match call.number {
            _ if thread.scheduling != Scheduling::Managed => return Ok(None),
            calls::SYS_open => 0,
            libc::SYS_openat => 1,
            _ => return Ok(None),
        };
        let path = call.memory().read_path(call.args[path_at]);
        if !path.is_ok_and(|path| path == Path::new(PATH)) {
            return Ok(None);
        }
        let file = match self.frequency_file.take() {
            Some(file) => file,
            None => create_file(self.config.view.as_deref()).map_err(errno)?,
        };
        let path = self.frequency_file.insert(file).path();
        let path = [path.as_os_str().as_bytes(), b"\0"].concat();
        let address = Registers::read(call.tid)?.unused_stack(path.len());
        call.memory().write(address, &path)?;
        let flags = libc::O_RDONLY | (call.args[path_at + 1] as i32 & libc::O_CLOEXEC);
        let open = Call {
            number: libc::SYS_openat,
            args: [libc::AT_FDCWD as u64, address, flags as u64, 0, 0, 0],
            ..*call
        };
        Ok(Some(Answer::Change(open, OnExit::Keep)))
    }
}
