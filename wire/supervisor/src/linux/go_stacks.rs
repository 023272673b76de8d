//! Records the stack from which a Go program writes to each of its sockets.
//!
//! Go makes a system call on the stack of the calling goroutine, and keeps frame pointers in all its
//! code. The return addresses can therefore be read without any help from the program.
//!
//! A process starts to stop at `write` when it first connects to something, and only if its executable
//! is written in Go.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt};
use std::sync::Arc;

use nix::libc;
use nix::unistd::Pid;

use super::arch::Registers;
use super::elf;
use super::events::WRITES;
use super::redirect::{add_filter, map_scratch};
use super::runtimes::contains_go;
use super::tracer::{Answer, Call, State};
use crate::GoStack;

/// The number of frames after which the rest of a stack is left unread.
const FRAMES_MAX: usize = 256;

/// The executable of a Go process.
#[derive(Debug)]
struct Executable {
    file: Arc<File>,
    /// The difference between an address in the process and the address that the linker has assumed.
    /// It is zero unless the executable is position-independent.
    load_bias: u64,
}

impl Executable {
    /// Opens the executable of a thread. Returns `None` if it is not written in Go or cannot be read.
    fn of(tid: Pid) -> Option<Executable> {
        let file = File::open(format!("/proc/{tid}/exe")).ok()?;
        if !contains_go(&file).ok()? {
            return None;
        }
        let mut header = [0; elf::HEADER_BYTES];
        file.read_exact_at(&mut header, 0).ok()?;
        let auxiliary_vector = fs::read(format!("/proc/{tid}/auxv")).ok()?;
        let (pairs, _) = auxiliary_vector.as_chunks::<16>();
        let entry = pairs
            .iter()
            .find(|pair| elf::number(&pair[..8]) == libc::AT_ENTRY)?;
        Some(Executable {
            file: Arc::new(file),
            load_bias: elf::number(&entry[8..]).wrapping_sub(elf::entry_point(&header)),
        })
    }
}

/// The Go processes of a program, and their latest writes.
#[derive(Debug, Default)]
pub(super) struct GoStacks {
    /// The executable of each process that stops at its writes.
    executables: BTreeMap<Pid, Executable>,
    /// The stack of the latest write to each socket, by the socket's inode number.
    pub(super) by_socket: BTreeMap<u64, GoStack>,
}

impl GoStacks {
    /// Forgets the executable of a process that has ended or has loaded another program.
    pub(super) fn forget(&mut self, process: Pid) {
        self.executables.remove(&process);
    }
}

impl State {
    /// Records the stack of `call` if it is a write of a Go process to a socket. At the first `connect`
    /// of such a process, returns the answer that makes it stop at its writes, and then repeat the call.
    pub(super) fn watch_go_writes(&mut self, call: &Call) -> nix::Result<Option<Answer>> {
        if !self.config.records_go_stacks {
            return Ok(None);
        }
        let process = self.thread(call.tid).process;
        if let Some(executable) = self.go_stacks.executables.get(&process) {
            if WRITES.contains(&call.number)
                && let Ok(target) = fs::metadata(call.file_link())
                && target.file_type().is_socket()
            {
                let innermost = Registers::read(call.tid)?.frame_pointer();
                let addresses = return_addresses(innermost, |at| call.memory().read_word(at).ok());
                let as_linked = addresses.map(|at| at.wrapping_sub(executable.load_bias));
                let stack = GoStack {
                    executable: Arc::clone(&executable.file),
                    return_addresses: as_linked.collect(),
                };
                self.go_stacks.by_socket.insert(target.ino(), stack);
            }
        } else if call.number == libc::SYS_connect
            && let Some(executable) = Executable::of(call.tid)
        {
            let Some(scratch) = self.thread(call.tid).scratch else {
                return Ok(Some(map_scratch(call)));
            };
            self.go_stacks.executables.insert(process, executable);
            return add_filter(call, scratch, &WRITES).map(Some);
        }
        Ok(None)
    }
}

/// Follows the frame pointers from the frame at `innermost`, and yields the return address of each frame.
///
/// On both processors, a frame pointer is the address of two words: the frame pointer of the caller, and
/// the return address. Stacks grow downward, so a pointer that does not lead upward ends the stack.
fn return_addresses(
    innermost: u64,
    read_word: impl Fn(u64) -> Option<u64> + Copy,
) -> impl Iterator<Item = u64> {
    let caller = move |frame: &u64| read_word(*frame).filter(|next| next > frame);
    let frames = std::iter::successors(Some(innermost), caller).take(FRAMES_MAX);
    frames.map_while(move |frame| read_word(frame.checked_add(8)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stack_ends_at_a_null_circular_or_unreadable_frame_pointer() {
        for last in [0, 16, 32, 800, u64::MAX] {
            let memory = [0, 0, 32, 0xa, last, 0xb];
            let addresses = return_addresses(16, |at| memory.get(at as usize / 8).copied());
            assert_eq!(Vec::from_iter(addresses), [0xa, 0xb]);
        }
    }

    #[test]
    fn a_rust_program_is_not_watched() {
        assert!(Executable::of(Pid::this()).is_none());
    }
}
