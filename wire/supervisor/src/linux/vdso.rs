//! Gives a process a vDSO that reads the virtual monotonic clock.
//!
//! The vDSO is the library through which a program reads clocks without entering the kernel; see
//! vdso(7). The replacement is a copy of the kernel's own, so it has the right names and versions on
//! any processor. Its `clock_gettime` is `arch::CLOCK_ROUTINE`. Its other functions have no name, so
//! the program makes system calls instead of them.
//!
//! ```text
//! 0                           ROUTINE_OFFSET   PAGE_OFFSET
//! | the copy of the vDSO ...  | the routine    | the clock page
//! ```

use std::ffi::CStr;

use nix::errno::Errno;
use nix::libc;
use nix::unistd::Pid;

use super::arch::{CLOCK_ROUTINE, CLOCK_ROUTINE_DISTANCE, Registers, find_call_instruction};
use super::elf;
use super::injection::Injector;
use super::memory::Memory;
use super::tracer::State;

/// The offset of the clock page. It is a multiple of the largest page size of ARM64.
const PAGE_OFFSET: u64 = 64 << 10;
const ROUTINE_OFFSET: u64 = PAGE_OFFSET - CLOCK_ROUTINE_DISTANCE;

/// The type of the section with the exported symbols, the size of `Elf64_Sym`, and the type of a
/// symbol that is a function.
const SHT_DYNSYM: u64 = 11;
const SYMBOL_BYTES: usize = 24;
const STT_FUNC: u8 = 2;

/// Reads the vDSO that the kernel has mapped at `address`. It ends with its table of sections.
fn read_image(memory: Memory, address: u64) -> nix::Result<Vec<u8>> {
    let length = elf::section_table(&memory.read::<{ elf::HEADER_BYTES }>(address)?).end;
    if !(elf::HEADER_BYTES..=ROUTINE_OFFSET as usize).contains(&length) {
        return Err(Errno::ENOEXEC);
    }
    let mut image = vec![0; length];
    memory.read_into(address, &mut image).map(|()| image)
}

/// Returns a copy of the vDSO `image` that exports only `clock_gettime`, at `ROUTINE_OFFSET`.
fn with_own_symbols(image: &[u8]) -> Option<Vec<u8>> {
    let sections = elf::sections(image.get(elf::section_table(image))?);
    let table = sections.iter().find(|section| section.kind == SHT_DYNSYM)?;
    let names = image.get(sections.get(table.link)?.offset as usize..)?;
    let routine = table.address.checked_sub(table.offset)? + ROUTINE_OFFSET;
    let mut copy = image.to_vec();
    let symbols = copy.get_mut(table.offset as usize..(table.offset + table.size) as usize)?;
    for symbol in symbols.as_chunks_mut::<SYMBOL_BYTES>().0 {
        let name = names.get(elf::number(&symbol[..4]) as usize..)?;
        // The prefix of the name, such as `__vdso_`, depends on the processor.
        if CStr::from_bytes_until_nul(name)
            .ok()?
            .to_bytes()
            .ends_with(b"clock_gettime")
        {
            symbol[8..16].copy_from_slice(&routine.to_le_bytes());
        } else if symbol[4] & 0xf == STT_FUNC {
            symbol[..4].fill(0);
        }
    }
    // Some readers, such as the crate rustix, require a symbol to be within the loaded segment. The
    // two fields are its sizes in the file and in memory.
    let segments = copy.get_mut(elf::segment_table(image))?;
    let mut segments = segments
        .as_chunks_mut::<{ elf::SEGMENT_BYTES }>()
        .0
        .iter_mut();
    let loaded = segments.find(|segment| elf::number(&segment[..4]) == libc::PT_LOAD.into())?;
    loaded[32..48].copy_from_slice(&PAGE_OFFSET.to_le_bytes().repeat(2));
    Some(copy)
}

impl State {
    /// Maps the replacement for the vDSO at `original` into a process that has just been loaded, and
    /// returns its address. Fails if the system forbids new executable memory, for example.
    pub(super) fn replace_vdso(&mut self, pid: Pid, original: u64) -> nix::Result<u64> {
        let image = read_image(Memory(pid), original)?;
        let replacement = with_own_symbols(&image).ok_or(Errno::ENOEXEC)?;
        // The vDSO makes a system call for each clock that it cannot read itself.
        let instruction = original + find_call_instruction(&image).ok_or(Errno::ENOEXEC)? as u64;
        let mut process = Injector::new(Registers::read(pid)?, instruction);
        let address = self.map_vdso(&mut process, &replacement);
        process.finish().and(address)
    }

    fn map_vdso(&mut self, process: &mut Injector, image: &[u8]) -> nix::Result<u64> {
        // The code is in anonymous memory, because a temporary directory may forbid execution.
        let writable = (libc::PROT_READ | libc::PROT_WRITE) as u64;
        let anonymous = (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS) as u64;
        let arguments = [0, 2 * PAGE_OFFSET, writable, anonymous, u64::MAX];
        let address = process.call(libc::SYS_mmap, &arguments)?;
        process.memory().write(address, image)?;
        process
            .memory()
            .write(address + ROUTINE_OFFSET, CLOCK_ROUTINE)?;
        let executable = (libc::PROT_READ | libc::PROT_EXEC) as u64;
        process.call(libc::SYS_mprotect, &[address, PAGE_OFFSET, executable])?;
        let page = address + PAGE_OFFSET;
        self.clock
            .monotonic
            .map_into(process, page, self.config.view.as_deref())?;
        self.thread(process.pid()).clock_page = Some(page);
        Ok(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_only_named_function_is_the_routine_within_the_loaded_segment() {
        let mappings = std::fs::read_to_string("/proc/self/maps").unwrap();
        let line = mappings
            .lines()
            .find(|line| line.ends_with("[vdso]"))
            .unwrap();
        let address = u64::from_str_radix(line.split('-').next().unwrap(), 16).unwrap();
        let image = with_own_symbols(&read_image(Memory(Pid::this()), address).unwrap()).unwrap();

        let segment = &image[elf::segment_table(&image)];
        let start = elf::number(&segment[16..24]);
        assert!(ROUTINE_OFFSET + CLOCK_ROUTINE.len() as u64 <= elf::number(&segment[40..48]));
        let sections = elf::sections(&image[elf::section_table(&image)]);
        let table = sections.iter().find(|s| s.kind == SHT_DYNSYM).unwrap();
        let symbols = image[table.offset as usize..][..table.size as usize].chunks(SYMBOL_BYTES);
        let functions = symbols.filter(|s| s[4] & 0xf == STT_FUNC && s[..4] != [0; 4]);
        let mut addresses = Vec::from_iter(functions.map(|symbol| elf::number(&symbol[8..16])));
        addresses.dedup();
        assert_eq!(addresses, [start + ROUTINE_OFFSET]);
    }
}
