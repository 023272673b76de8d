//! The registers and the machine code of the processor, which is x86-64.
//!
//! No other module names a register or contains an instruction. See "Architecture calling
//! conventions" in syscall(2).

use nix::libc::user_regs_struct;
use nix::sys::ptrace;
use nix::unistd::Pid;
use seccompiler::TargetArch;

use super::tracer::Call;

/// The processor for which seccomp filters are compiled.
pub(super) const FILTER_TARGET: TargetArch = TargetArch::x86_64;

/// The instruction that makes a system call.
pub(super) const SYSCALL_INSTRUCTION: [u8; 2] = [0x0f, 0x05];

/// The part of the stack below its pointer that a function may use.
const RED_ZONE_BYTES: u64 = 128;

/// The registers of a thread in a ptrace stop. Changes take effect with [`write`](Self::write).
#[derive(Clone, Copy, Debug)]
pub(super) struct Registers {
    pub(super) tid: Pid,
    values: user_regs_struct,
}

impl Registers {
    pub(super) fn read(tid: Pid) -> nix::Result<Registers> {
        let values = ptrace::getregs(tid)?;
        Ok(Registers { tid, values })
    }

    pub(super) fn write(&self) -> nix::Result<()> {
        ptrace::setregs(self.tid, self.values)
    }

    /// Returns the system call in which the thread has stopped.
    pub(super) fn call(&self) -> Call {
        let r = &self.values;
        Call {
            tid: self.tid,
            number: r.orig_rax as i64,
            args: [r.rdi, r.rsi, r.rdx, r.r10, r.r8, r.r9],
        }
    }

    /// Returns the result of the system call at whose exit the thread has stopped. An error is the
    /// negated error number.
    pub(super) fn result(&self) -> i64 {
        self.values.rax as i64
    }

    /// At the entry of a system call, makes the kernel execute `call` instead.
    pub(super) fn replace_call(&mut self, call: &Call) {
        let r = &mut self.values;
        r.orig_rax = call.number as u64;
        [r.rdi, r.rsi, r.rdx, r.r10, r.r8, r.r9] = call.args;
    }

    /// At the entry of a system call, makes the kernel skip the call and return `result`.
    pub(super) fn skip_call(&mut self, result: i64) {
        self.values.orig_rax = !0;
        self.values.rax = result as u64;
    }

    /// At the exit of a system call, makes it appear that the thread has made `call` and got
    /// `result`.
    pub(super) fn finish_call(&mut self, call: &Call, result: i64) {
        self.replace_call(call);
        self.values.rax = result as u64;
    }

    /// Returns the address of the instruction that has made the current system call.
    pub(super) fn call_address(&self) -> u64 {
        self.values.rip - SYSCALL_INSTRUCTION.len() as u64
    }

    /// Makes the thread continue by making `call` with the [`SYSCALL_INSTRUCTION`] at `address`.
    /// The thread must not be at the entry of another call.
    pub(super) fn prepare_call(&mut self, call: &Call, address: u64) {
        self.finish_call(call, call.number);
        self.values.rip = address;
    }

    pub(super) fn stack_pointer(&self) -> u64 {
        self.values.rsp
    }

    /// Returns an aligned address on the thread's stack at which `length` bytes are unused.
    pub(super) fn unused_stack(&self, length: usize) -> u64 {
        (self.stack_pointer() - RED_ZONE_BYTES - length as u64) & !15
    }
}
