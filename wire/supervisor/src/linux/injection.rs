//! Makes a stopped thread execute system calls of the supervisor's choice.
//!
//! Such *injected* calls do what one process cannot do for another, such as mapping memory. The
//! supervisor does not intercept them, but the kernel confines them like the program's own calls.

use std::os::fd::RawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use nix::errno::Errno;
use nix::libc;
use nix::sys::ptrace;
use nix::unistd::Pid;

use super::arch::Registers;
use super::memory::Memory;
use super::tracer::{Call, OPTIONS, SYSCALL_STOP};
use crate::sys;

/// A process with one thread, which is stopped outside of a system call. Only its tracer thread can
/// use this value. The program's own code does not run before [`finish`](Self::finish).
#[derive(Clone, Debug)]
pub(super) struct Injector {
    /// The registers with which the program continues afterward.
    resumption: Registers,
    /// The address of an instruction in the program that makes a system call.
    instruction: u64,
    /// The signals that have arrived in the meantime, and that the program has yet to get.
    signals: Vec<i32>,
}

/// Resumes a thread that is stopped within a system call, and waits for the exit of that call.
pub(super) fn run_to_exit(tid: Pid) -> nix::Result<()> {
    loop {
        sys::resume(tid, true, 0);
        if sys::wait_for_stop(tid)? == SYSCALL_STOP {
            return Ok(());
        }
    }
}

impl Injector {
    /// Takes over a thread that is stopped outside of a system call. `instruction` is the address
    /// of any instruction in its memory that makes a system call.
    pub(super) fn new(resumption: Registers, instruction: u64) -> Injector {
        Injector {
            resumption,
            instruction,
            signals: Vec::new(),
        }
    }

    /// Takes over a thread that is stopped at the entry of a system call. The thread makes that call
    /// afterward.
    pub(super) fn before_call(tid: Pid) -> nix::Result<Injector> {
        let mut registers = Registers::read(tid)?;
        let call = registers.call();
        let instruction = registers.call_address();
        registers.skip_call(0);
        registers.write()?;
        run_to_exit(tid)?;
        registers.prepare_call(&call, instruction);
        Ok(Injector::new(registers, instruction))
    }

    /// Makes the process fork, and returns the ID of the new process. That process has no tracer,
    /// and sleeps until another thread calls [`seize_fork`](Self::seize_fork).
    pub(super) fn fork(&mut self) -> nix::Result<Pid> {
        // With `CLONE_PARENT`, the fork is a child of Rowlock like any program that it starts.
        let flags = libc::CLONE_PARENT | libc::SIGCHLD;
        let pid = Pid::from_raw(self.call(libc::SYS_clone, &[flags as u64])? as i32);
        sys::wait_for_stop(pid)?;
        self.for_fork(pid).prepare(&Call::pause(pid))?;
        ptrace::detach(pid, None).map(|()| pid)
    }

    /// Makes the calling thread the tracer of a [fork](Self::fork) of this process, and takes over
    /// the fork. It will continue where this process would.
    pub(super) fn seize_fork(&self, pid: Pid) -> nix::Result<Injector> {
        ptrace::seize(pid, OPTIONS)?;
        ptrace::interrupt(pid)?;
        sys::wait_for_stop(pid).map(|_| self.for_fork(pid))
    }

    fn for_fork(&self, pid: Pid) -> Injector {
        let mut registers = self.resumption;
        registers.tid = pid;
        Injector::new(registers, self.instruction)
    }

    /// Returns whether a signal has arrived that the program has yet to get.
    pub(super) fn has_signals(&self) -> bool {
        !self.signals.is_empty()
    }

    pub(super) fn pid(&self) -> Pid {
        self.resumption.tid
    }

    pub(super) fn memory(&self) -> Memory {
        Memory(self.pid())
    }

    /// Makes `call` the first thing that the thread does when it is resumed.
    fn prepare(&self, call: &Call) -> nix::Result<()> {
        let mut registers = self.resumption;
        registers.prepare_call(call, self.instruction);
        registers.write()
    }

    /// Executes a system call, which must not block, and returns its result. Missing arguments are
    /// zero. Fails with the error of the call, or with `ESRCH` if the process has been killed.
    pub(super) fn call(&mut self, number: i64, arguments: &[u64]) -> nix::Result<u64> {
        let tid = self.pid();
        let mut args = [0; 6];
        args[..arguments.len()].copy_from_slice(arguments);
        self.prepare(&Call { tid, number, args })?;
        loop {
            sys::resume(tid, true, 0);
            match sys::wait_for_stop(tid)? {
                SYSCALL_STOP => break,
                signal => self.signals.push(signal),
            }
        }
        run_to_exit(tid)?;
        let result = Registers::read(tid)?.result();
        u64::try_from(result).map_err(|_| Errno::from_raw(-result as i32))
    }

    /// Writes `bytes` to an unused part of the stack, and returns their address. The next use of
    /// this method overwrites them.
    pub(super) fn put(&self, bytes: &[u8]) -> nix::Result<u64> {
        let address = self.resumption.unused_stack(bytes.len());
        self.memory().write(address, bytes).map(|()| address)
    }

    /// Opens a file in the program, and returns the new descriptor.
    pub(super) fn open(&mut self, path: &Path, flags: i32) -> nix::Result<RawFd> {
        let path = self.put(&[path.as_os_str().as_bytes(), b"\0"].concat())?;
        let arguments = [libc::AT_FDCWD as u64, path, flags as u64];
        Ok(self.call(libc::SYS_openat, &arguments)? as RawFd)
    }

    pub(super) fn close(&mut self, descriptor: RawFd) -> nix::Result<()> {
        self.call(libc::SYS_close, &[descriptor as u64]).map(drop)
    }

    /// Gives the thread its registers and its signals back. It stays stopped until it is resumed.
    pub(super) fn finish(self) -> nix::Result<()> {
        for signal in &self.signals {
            sys::signal_thread(self.pid(), self.pid(), *signal);
        }
        self.resumption.write()
    }
}
