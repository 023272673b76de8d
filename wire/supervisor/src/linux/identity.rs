//! Seeded randomness and virtual process IDs.

use std::fs;

use nix::libc;
use nix::unistd::Pid;
use rand_core::Rng;

use super::arch::{Registers, calls};
use super::memory::Memory;
use super::tracer::{Answer, Call, OnExit, State};

/// The lowest virtual process ID. Real ones are below 2^22, so the two cannot be confused.
const FIRST_PID: i64 = 5_000_000;

/// The most random bytes that one call returns.
const RANDOM_BYTES_MAX: u64 = 1 << 20;

/// The calls whose first argument is the ID of a process or a thread, or the negated ID of a
/// process group.
pub(super) const TAKES_PID: [i64; 17] = [
    libc::SYS_kill,
    libc::SYS_tkill,
    libc::SYS_tgkill,
    libc::SYS_rt_sigqueueinfo,
    libc::SYS_rt_tgsigqueueinfo,
    libc::SYS_wait4,
    libc::SYS_pidfd_open,
    libc::SYS_getpgid,
    libc::SYS_setpgid,
    libc::SYS_getsid,
    libc::SYS_prlimit64,
    libc::SYS_sched_getaffinity,
    libc::SYS_sched_setaffinity,
    libc::SYS_sched_getparam,
    libc::SYS_sched_setparam,
    libc::SYS_sched_getscheduler,
    libc::SYS_sched_setscheduler,
];

/// The offset of `si_pid` in `siginfo_t`.
const SI_PID_OFFSET: u64 = 16;

impl State {
    fn first_pid(&self) -> i64 {
        let seed = self.config.environment.map_or(0, |e| e.seed);
        FIRST_PID + (seed % 40_000) as i64 * 100
    }

    /// Returns the ID under which the program knows a process. Other numbers are unchanged.
    pub(super) fn virtual_pid(&self, real: i64) -> i64 {
        let mut processes = self.processes.iter();
        let index = processes.rposition(|pid| i64::from(pid.as_raw()) == real);
        index.map_or(real, |index| self.first_pid() + index as i64)
    }

    pub(super) fn real_pid(&self, argument: u64) -> u64 {
        if self.is_copy_of(argument as i32) {
            return self.processes[0].as_raw() as u64;
        }
        let id = i64::from(argument as i32);
        let index = usize::try_from(id.abs() - self.first_pid()).ok();
        let real = index.and_then(|index| self.processes.get(index));
        real.map_or(argument, |pid| {
            (i64::from(pid.as_raw()) * id.signum()) as u64
        })
    }

    /// Answers `getppid` with a virtual process ID. The program's first process has no supervised
    /// parent, so it gets its own virtual ID minus 1.
    pub(super) fn parent_pid(&self, call: &Call) -> i64 {
        let parent = self.threads[&call.tid].parent;
        parent.map_or(self.first_pid() - 1, |pid| {
            self.virtual_pid(pid.as_raw().into())
        })
    }

    /// Makes a call with real process IDs in place of virtual ones.
    pub(super) fn translate_pids(&self, call: &Call) -> Answer {
        let mut changed = *call;
        let positions = match call.number {
            libc::SYS_waitid => 1..2,
            libc::SYS_setpgid | libc::SYS_tgkill | libc::SYS_rt_tgsigqueueinfo => 0..2,
            _ => 0..1,
        };
        for at in positions {
            changed.args[at] = self.real_pid(call.args[at]);
        }
        Answer::Change(changed, OnExit::TranslatePid)
    }

    /// Replaces the real process ID that a system call has returned, or has written to memory as
    /// `waitid` does, with the virtual one. Returns the result that the program is to see.
    pub(super) fn translate_result(&self, call: &Call, result: i64) -> i64 {
        match call.number {
            libc::SYS_waitid => {
                let memory = call.memory();
                let address = call.args[2].wrapping_add(SI_PID_OFFSET);
                if let Ok(real) = memory.read(address).map(i32::from_ne_bytes) {
                    let pid = self.virtual_pid(real.into()) as i32;
                    let _ = memory.write(address, &pid.to_ne_bytes());
                }
                result
            }
            libc::SYS_wait4 | calls::SYS_getpgrp | libc::SYS_getpgid | libc::SYS_getsid => {
                self.virtual_pid(result)
            }
            _ => result,
        }
    }

    /// Fills a buffer of the program with seeded random bytes. Each thread has its own generator,
    /// so its bytes do not depend on how many bytes other threads have requested.
    pub(super) fn fill_random(&mut self, tid: Pid, address: u64, size: u64) -> nix::Result<Answer> {
        let mut bytes = vec![0; size.min(RANDOM_BYTES_MAX) as usize];
        self.thread(tid).random.fill_bytes(&mut bytes);
        Memory(tid).write(address, &bytes)?;
        Ok(Answer::Return(bytes.len() as i64))
    }

    /// Answers a `read` if it is from a random device.
    pub(super) fn read_device(&mut self, call: &Call) -> nix::Result<Answer> {
        let path = fs::read_link(call.file_link());
        match path.as_ref().ok().and_then(|path| path.to_str()) {
            Some("/dev/urandom" | "/dev/random") => {
                self.fill_random(call.tid, call.args[1], call.args[2])
            }
            _ => Ok(Answer::Proceed),
        }
    }

    /// Keeps a program that has just been loaded from reading the real clocks in the kernel's vDSO.
    /// The program gets [another vDSO](super::vdso) if its monotonic clock is virtual. Otherwise, or
    /// if that fails, it gets none, and reads all clocks with system calls. If the program has a
    /// seed, also replaces the random bytes of `AT_RANDOM` with seeded ones.
    ///
    /// The stack holds `argc`, two null-terminated lists and the auxiliary vector; see
    /// getauxval(3).
    pub(super) fn patch_auxiliary_vector(&mut self, tid: Pid) -> nix::Result<()> {
        let memory = Memory(tid);
        let mut address = Registers::read(tid)?.stack_pointer() + 8;
        for _list in ["arguments", "environment"] {
            while memory.read_word(address)? != 0 {
                address += 8;
            }
            address += 8;
        }
        loop {
            match memory.read_word(address)? {
                libc::AT_NULL => return Ok(()),
                libc::AT_SYSINFO_EHDR => {
                    let original = memory.read_word(address + 8)?;
                    if self.config.has_virtual_monotonic_clock()
                        && let Ok(replacement) = self.replace_vdso(tid, original)
                    {
                        memory.write(address + 8, &replacement.to_ne_bytes())?;
                    } else {
                        memory.write(address, &libc::AT_IGNORE.to_ne_bytes())?;
                    }
                }
                libc::AT_RANDOM if self.config.environment.is_some() => {
                    self.fill_random(tid, memory.read_word(address + 8)?, 16)?;
                }
                _ => {}
            }
            address += 16;
        }
    }
}
