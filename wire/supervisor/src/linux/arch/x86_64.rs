//! The registers and the machine code of x86-64.

use nix::libc::user_regs_struct;
use nix::sys::ptrace;
use nix::unistd::Pid;
use seccompiler::TargetArch;

pub(super) const FILTER_TARGET: TargetArch = TargetArch::x86_64;

/// The instruction that makes a system call.
pub(super) const SYSCALL_INSTRUCTION: [u8; 2] = [0x0f, 0x05];

/// The address of each instruction is a multiple of this number.
pub(super) const INSTRUCTION_ALIGNMENT: usize = 1;

/// The part of the stack below its pointer that a function may use.
pub(super) const RED_ZONE_BYTES: u64 = 128;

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

#[derive(Clone, Copy, Debug)]
pub(super) struct Values(user_regs_struct);

impl Values {
    pub(super) fn read(tid: Pid) -> nix::Result<Values> {
        ptrace::getregs(tid).map(Values)
    }

    pub(super) fn write(&self, tid: Pid) -> nix::Result<()> {
        ptrace::setregs(tid, self.0)
    }

    pub(super) fn current_call(&self) -> i64 {
        self.0.orig_rax as i64
    }

    pub(super) fn set_current_call(&mut self, number: i64) {
        self.0.orig_rax = number as u64;
    }

    pub(super) fn set_next_call(&mut self, number: i64, address: u64) {
        self.0.rax = number as u64;
        self.0.rip = address;
    }

    pub(super) fn arguments(&self) -> [u64; 6] {
        let r = &self.0;
        [r.rdi, r.rsi, r.rdx, r.r10, r.r8, r.r9]
    }

    pub(super) fn set_arguments(&mut self, arguments: [u64; 6]) {
        let r = &mut self.0;
        [r.rdi, r.rsi, r.rdx, r.r10, r.r8, r.r9] = arguments;
    }

    pub(super) fn result(&self) -> i64 {
        self.0.rax as i64
    }

    pub(super) fn set_result(&mut self, result: i64) {
        self.0.rax = result as u64;
    }

    pub(super) fn program_counter(&self) -> u64 {
        self.0.rip
    }

    pub(super) fn frame_pointer(&self) -> u64 {
        self.0.rbp
    }

    pub(super) fn stack_pointer(&self) -> u64 {
        self.0.rsp
    }
}
