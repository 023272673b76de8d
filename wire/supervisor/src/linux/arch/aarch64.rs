//! The registers and the machine code of ARM64.

use nix::libc::user_regs_struct;
use nix::sys::ptrace;
use nix::unistd::Pid;
use seccompiler::TargetArch;

use crate::sys;

pub(super) const FILTER_TARGET: TargetArch = TargetArch::aarch64;

/// The instruction that makes a system call.
pub(super) const SYSCALL_INSTRUCTION: [u8; 4] = [0x01, 0x00, 0x00, 0xd4];

/// The address of each instruction is a multiple of this number.
pub(super) const INSTRUCTION_ALIGNMENT: usize = 4;

/// The part of the stack below its pointer that a function may use. The standard calling convention
/// has no such part, but Go saves the frame pointer there.
pub(super) const RED_ZONE_BYTES: u64 = 16;

#[rustfmt::skip]
pub(super) const CLOCK_ROUTINE: &[u8] = &[
    0x1f, 0x1c, 0x00, 0x71,    // cmp w0, #7
    0x08, 0x03, 0x00, 0x54,    // b.hi slow
    0x42, 0x1a, 0x80, 0x52,    // mov w2, #0b11010010         ; filter::MONOTONIC_CLOCKS
    0x42, 0x24, 0xc0, 0x1a,    // lsr w2, w2, w0
    0xa2, 0x02, 0x00, 0x36,    // tbz w2, #0, slow
    0x62, 0x07, 0x00, 0x10,    // adr x2, page
    0x43, 0x20, 0x00, 0x91,    // add x3, x2, #8              ; READINGS_LEFT
    0x64, 0xfc, 0x5f, 0xc8,    // take: ldaxr x4, [x3]
    0x84, 0x04, 0x00, 0xd1,    // sub x4, x4, #1
    0x64, 0xfc, 0x05, 0xc8,    // stlxr w5, x4, [x3]
    0xa5, 0xff, 0xff, 0x35,    // cbnz w5, take
    0xc4, 0x01, 0xf8, 0xb7,    // tbnz x4, #63, slow
    0x24, 0x00, 0x80, 0xd2,    // mov x4, #1
    0x44, 0x08, 0x00, 0xf9,    // str x4, [x2, #16]           ; IS_READ
    0x44, 0xfc, 0x5f, 0xc8,    // tick: ldaxr x4, [x2]        ; NANOS
    0x84, 0x04, 0x00, 0x91,    // add x4, x4, #1
    0x44, 0xfc, 0x05, 0xc8,    // stlxr w5, x4, [x2]
    0xa5, 0xff, 0xff, 0x35,    // cbnz w5, tick
    0x03, 0x40, 0x99, 0x52,    // mov w3, #0xca00
    0x43, 0x73, 0xa7, 0x72,    // movk w3, #0x3b9a, lsl #16   ; 1000000000
    0x85, 0x08, 0xc3, 0x9a,    // udiv x5, x4, x3
    0xa4, 0x90, 0x03, 0x9b,    // msub x4, x5, x3, x4
    0x25, 0x10, 0x00, 0xa9,    // stp x5, x4, [x1]            ; tv_sec, tv_nsec
    0x00, 0x00, 0x80, 0xd2,    // mov x0, #0
    0xc0, 0x03, 0x5f, 0xd6,    // ret
    0x28, 0x0e, 0x80, 0xd2,    // slow: mov x8, #113          ; SYS_clock_gettime
    0x01, 0x00, 0x00, 0xd4,    // svc #0
    0xc0, 0x03, 0x5f, 0xd6,    // ret
];

#[derive(Clone, Copy, Debug)]
pub(super) struct Values {
    general: user_regs_struct,
    /// The kernel copies the number of a system call from `x8` before the thread stops, and then uses
    /// only this copy.
    current_call: i32,
}

impl Values {
    pub(super) fn read(tid: Pid) -> nix::Result<Values> {
        Ok(Values {
            general: ptrace::getregs(tid)?,
            current_call: sys::current_call(tid)?,
        })
    }

    pub(super) fn write(&self, tid: Pid) -> nix::Result<()> {
        sys::set_current_call(tid, self.current_call)?;
        ptrace::setregs(tid, self.general)
    }

    pub(super) fn current_call(&self) -> i64 {
        self.current_call.into()
    }

    pub(super) fn set_current_call(&mut self, number: i64) {
        self.current_call = number as i32;
    }

    pub(super) fn set_next_call(&mut self, number: i64, address: u64) {
        self.general.regs[8] = number as u64;
        self.general.pc = address;
    }

    pub(super) fn arguments(&self) -> [u64; 6] {
        std::array::from_fn(|at| self.general.regs[at])
    }

    pub(super) fn set_arguments(&mut self, arguments: [u64; 6]) {
        self.general.regs[..arguments.len()].copy_from_slice(&arguments);
    }

    pub(super) fn result(&self) -> i64 {
        self.general.regs[0] as i64
    }

    pub(super) fn set_result(&mut self, result: i64) {
        self.general.regs[0] = result as u64;
    }

    pub(super) fn program_counter(&self) -> u64 {
        self.general.pc
    }

    pub(super) fn frame_pointer(&self) -> u64 {
        self.general.regs[29]
    }

    pub(super) fn stack_pointer(&self) -> u64 {
        self.general.sp
    }
}
