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

/// The number of bytes from the start of [`CLOCK_ROUTINE`] to the clock page.
pub(super) const CLOCK_ROUTINE_DISTANCE: u64 = 256;

/// The code of a `clock_gettime` that reads the monotonic clocks from the clock page, whose words
/// the module `monotonic` describes. It makes the system call for any other clock, and when the page
/// has no readings left.
#[rustfmt::skip]
pub(super) const CLOCK_ROUTINE: &[u8] = &[
    0x83, 0xff, 0x07,                   // cmp edi, 7
    0x77, 0x3d,                         // ja slow
    0xb8, 0xd2, 0, 0, 0,                // mov eax, 0b11010010    ; filter::MONOTONIC_CLOCKS
    0x0f, 0xa3, 0xf8,                   // bt eax, edi
    0x73, 0x33,                         // jnc slow
    0x48, 0x8d, 0x0d, 0xea, 0, 0, 0,    // lea rcx, [rip + page]
    0xf0, 0x48, 0xff, 0x49, 0x08,       // lock dec qword [rcx + 8]    ; READINGS_LEFT
    0x78, 0x25,                         // js slow
    0xc6, 0x41, 0x10, 0x01,             // mov byte [rcx + 16], 1      ; IS_READ
    0xb8, 0x01, 0, 0, 0,                // mov eax, 1
    0xf0, 0x48, 0x0f, 0xc1, 0x01,       // lock xadd [rcx], rax        ; NANOS
    0x48, 0xff, 0xc0,                   // inc rax
    0x31, 0xd2,                         // xor edx, edx
    0xb9, 0x00, 0xca, 0x9a, 0x3b,       // mov ecx, 1000000000
    0x48, 0xf7, 0xf1,                   // div rcx
    0x48, 0x89, 0x06,                   // mov [rsi], rax              ; tv_sec
    0x48, 0x89, 0x56, 0x08,             // mov [rsi + 8], rdx          ; tv_nsec
    0x31, 0xc0,                         // xor eax, eax
    0xc3,                               // ret
    0xb8, 0xe4, 0, 0, 0,                // slow: mov eax, SYS_clock_gettime
    0x0f, 0x05,                         // syscall
    0xc3,                               // ret
];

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
        // Otherwise the kernel could restart a call that the stop has interrupted.
        self.values.orig_rax = !0;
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
