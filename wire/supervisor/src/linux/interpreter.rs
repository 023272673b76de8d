//! Tells whether the code of a Python program has ended.
//!
//! The interpreter then destroys its objects, and a driver closes a connection with the same message as if the
//! program had called `close()`. Just before that, and after the program's exit handlers, `Py_FinalizeEx` sets the
//! word that `sys.is_finalizing()` reads. That word shows the end of the code however the interpreter was started.

use std::fs::{self, File};
use std::path::Path;

use nix::unistd::Pid;

use super::memory::Memory;
use super::runtimes::exported_address;

/// The start of `_PyRuntime` since Python 3.13, which begins with the offsets of its fields for debuggers.
const DEBUG_COOKIE: [u8; 8] = *b"xdebugpy";

/// The position of `runtime_state.finalizing` among those offsets.
const FINALIZING_OFFSET_AT: u64 = 32;

/// The offset of `finalizing` in `_PyRuntime` of Python 3.11, 3.8 and 3.7 and their successors up to 3.12.
/// Each comes with a symbol that no earlier version exports.
const OLD_OFFSETS: [(&str, u64); 3] = [("Py_Version", 24), ("Py_RunMain", 16), ("_PyRuntime", 8)];

/// Returns whether the executable of a process has a name such as `python3.12`.
pub(super) fn is_python(process: Pid) -> bool {
    let path = fs::read_link(format!("/proc/{process}/exe")).unwrap_or_default();
    name_starts_with(&path, "python")
}

fn name_starts_with(path: &Path, start: &str) -> bool {
    let name = path.file_name().unwrap_or_default();
    name.as_encoded_bytes().starts_with(start.as_bytes())
}

/// The word in the memory of an interpreter that is zero until the program's code has ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct FinalizingFlag {
    process: Pid,
    address: u64,
}

impl FinalizingFlag {
    /// Looks for the flag in the executable of a process and in its `libpython`.
    pub(super) fn find(process: Pid) -> Option<FinalizingFlag> {
        let maps = fs::read_to_string(format!("/proc/{process}/maps")).ok()?;
        let mut files = maps.lines().filter_map(start_of_interpreter);
        let address = files.find_map(|(start, path)| {
            let file = File::open(format!("/proc/{process}/root{path}")).ok()?;
            let address_of = |symbol: &str| exported_address(&file, start, symbol).ok().flatten();
            let Some(runtime) = address_of("_PyRuntime") else {
                return address_of("_Py_Finalizing");
            };
            let memory = Memory(process);
            let offset = if memory.read(runtime) == Ok(DEBUG_COOKIE) {
                let position = runtime.checked_add(FINALIZING_OFFSET_AT)?;
                memory.read_word(position).ok()?
            } else {
                let mut versions = OLD_OFFSETS.into_iter();
                versions.find(|(symbol, _)| address_of(symbol).is_some())?.1
            };
            runtime.checked_add(offset)
        })?;
        Some(FinalizingFlag { process, address })
    }

    /// Returns `None` if the memory of the process cannot be read.
    pub(super) fn is_set(self) -> Option<bool> {
        let word = Memory(self.process).read_word(self.address).ok()?;
        Some(word != 0)
    }
}

/// Returns the address and the path in a line of `/proc/PID/maps`, if the line maps the beginning of a
/// file that may contain the interpreter.
fn start_of_interpreter(line: &str) -> Option<(u64, &str)> {
    let path = &line[line.find('/')?..];
    let offset = u64::from_str_radix(line.split(' ').nth(2)?, 16).ok()?;
    let start = u64::from_str_radix(line.split_once('-')?.0, 16).ok()?;
    let has_name = |name| name_starts_with(Path::new(path), name);
    (offset == 0 && (has_name("python") || has_name("libpython"))).then_some((start, path))
}
