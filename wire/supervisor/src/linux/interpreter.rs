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

/// The position of `runtime_state.finalizing` among the offsets for debuggers, with which `_PyRuntime` begins.
const FINALIZING_OFFSET_AT: u64 = 32;

/// The offset of `finalizing` in `_PyRuntime` of Python 3.8 to 3.10, and of 3.7, which do not export their version.
/// Each comes with a symbol that no earlier version exports.
const OLD_OFFSETS: [(&str, u64); 2] = [("Py_RunMain", 16), ("_PyRuntime", 8)];

/// Returns the offset of `finalizing` in `_PyRuntime`, given the value of `Py_Version` and the word at
/// [`FINALIZING_OFFSET_AT`]. Returns `None` for an unknown version, since any minor version may change the layout.
fn finalizing_offset(version: u64, listed_offset: u64) -> Option<u64> {
    match (version >> 24, version >> 16 & 0xff) {
        (3, 11..=12) => Some(24),
        (3, 13..=15) => Some(listed_offset),
        _ => None,
    }
}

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
            let offset = if let Some(version) = address_of("Py_Version") {
                let position = runtime.checked_add(FINALIZING_OFFSET_AT)?;
                let listed_offset = memory.read_word(position).ok()?;
                finalizing_offset(memory.read_word(version).ok()?, listed_offset)?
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_version_has_no_flag() {
        let versions = [0x030c_04f0, 0x030f_00f0, 0x0310_00a1, 0x040c_00f0];
        let offsets = versions.map(|version| finalizing_offset(version, 800));
        assert_eq!(offsets, [Some(24), Some(800), None, None]);
    }
}
