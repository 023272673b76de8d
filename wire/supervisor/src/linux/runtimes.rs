//! Recognizes managed runtimes such as the JVM, whose threads the supervisor does not [run one at a
//! time](super::turns).
//!
//! A runtime is recognized by the code that a process has loaded, so it makes no difference what its
//! executable is called, or whether another program embeds it. See elf(5) for the format.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;

use nix::unistd::Pid;

use super::elf::{self, MAGIC, number};

/// A function of the native interface of Node.js, which Deno and Bun have too.
const NODE_INTERFACE: &str = "napi_create_object";

/// A function of the native interface that each runtime exports: the JVM; Node.js, Deno and Bun; .NET;
/// and Erlang.
const INTERFACES: [&str; 4] = [
    "JNI_CreateJavaVM",
    NODE_INTERFACE,
    "coreclr_initialize",
    "enif_alloc",
];

/// The name of a section in every program that contains Go's runtime, with its terminator.
const GO_SECTION: &[u8] = b".go.buildinfo\0";

/// The type of the section with the hash table of the exported symbols.
const SHT_GNU_HASH: u64 = 0x6fff_fff6;

/// The type of an executable that is always loaded at the addresses that the linker has assumed.
const ET_EXEC: u64 = 2;

/// The size of `Elf64_Sym`, whose second word is the symbol's address.
const SYMBOL_BYTES: u64 = 24;

/// Returns whether a process has loaded a runtime that runs threads of its own beside those of the
/// application.
pub(super) fn has_managed_runtime(process: Pid) -> bool {
    has_loaded(process, contains_runtime)
}

/// Returns whether a process has loaded Node.js, Deno or Bun.
pub(super) fn has_node_interface(process: Pid) -> bool {
    has_loaded(process, |file| exports_any(file, &[NODE_INTERFACE]))
}

/// Returns whether a process has loaded code from a file that satisfies `predicate`.
fn has_loaded(process: Pid, predicate: impl Fn(&File) -> io::Result<bool>) -> bool {
    let maps = fs::read_to_string(format!("/proc/{process}/maps")).unwrap_or_default();
    let mut paths = maps.lines().filter_map(path_of_code);
    paths.any(|path| {
        let file = File::open(format!("/proc/{process}/root{path}"));
        file.and_then(|file| predicate(&file)).unwrap_or(false)
    })
}

/// Returns the file in a line of `/proc/PID/maps`, if the line maps executable code from one.
fn path_of_code(line: &str) -> Option<&str> {
    let permissions = line.split(' ').nth(1)?;
    let path = &line[line.find('/')?..];
    permissions.contains('x').then_some(path)
}

fn read(file: &File, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, offset)?;
    Ok(bytes)
}

/// Returns the sections of a file, and the index of the section that has their names. A file in another
/// format than ELF has no sections.
fn read_sections(file: &File) -> io::Result<(Vec<elf::Section>, usize)> {
    let header = read(file, 0, elf::HEADER_BYTES)?;
    if !header.starts_with(&MAGIC) {
        return Ok((Vec::new(), 0));
    }
    let table = elf::section_table(&header);
    let sections = elf::sections(&read(file, table.start as u64, table.len())?);
    Ok((sections, number(&header[62..64]) as usize))
}

fn contains_runtime(file: &File) -> io::Result<bool> {
    Ok(exports_any(file, &INTERFACES)? || contains_go(file)?)
}

fn exports_any(file: &File, symbols: &[&str]) -> io::Result<bool> {
    let (sections, _) = read_sections(file)?;
    for hash_table in sections.iter().filter(|s| s.kind == SHT_GNU_HASH) {
        for symbol in symbols {
            if export_index(file, hash_table.offset, symbol)?.is_some() {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Returns the address of an exported symbol in a process that has mapped the beginning of `file` at `start`.
pub(super) fn exported_address(file: &File, start: u64, symbol: &str) -> io::Result<Option<u64>> {
    let (sections, _) = read_sections(file)?;
    for hash_table in sections.iter().filter(|s| s.kind == SHT_GNU_HASH) {
        if let Some(index) = export_index(file, hash_table.offset, symbol)?
            && let Some(symbols) = sections.get(hash_table.link)
        {
            let position = symbols.offset.saturating_add(index * SYMBOL_BYTES + 8);
            let address = number(&read(file, position, 8)?);
            let is_fixed = number(&read(file, 16, 2)?) == ET_EXEC;
            return Ok(address.checked_add(if is_fixed { 0 } else { start }));
        }
    }
    Ok(None)
}

/// Returns whether an executable or a library contains Go's runtime.
///
/// # Errors
/// Fails if the file cannot be read as an ELF file.
pub fn contains_go(file: &File) -> io::Result<bool> {
    let (sections, names) = read_sections(file)?;
    let Some(names) = sections.get(names) else {
        return Ok(false);
    };
    Ok(sections.iter().any(|section| {
        let offset = names.offset.saturating_add(section.name);
        read(file, offset, GO_SECTION.len()).is_ok_and(|name| name == GO_SECTION)
    }))
}

/// Returns the index of `symbol` among the symbols of an ELF file, if its GNU hash table at the offset
/// `table` lists it. Only the hashes are compared, and not the names, because only one symbol in two billion
/// would match by accident.
fn export_index(file: &File, table: u64, symbol: &str) -> io::Result<Option<u64>> {
    let word =
        |index: u64| Ok::<_, io::Error>(number(&read(file, table.saturating_add(4 * index), 4)?));
    let hash = symbol.bytes().fold(5_381_u32, |hash, byte| {
        hash.wrapping_mul(33).wrapping_add(byte.into())
    });
    let hash = u64::from(hash);
    // A header of four words is followed by a Bloom filter, the buckets and their chains.
    let bucket_count = word(0)?;
    let first_symbol = word(1)?;
    let buckets = 4 + 2 * word(2)?;
    let Some(bucket) = hash.checked_rem(bucket_count) else {
        return Ok(None);
    };
    let first_in_bucket = word(buckets + bucket)?;
    if first_in_bucket == 0 || first_in_bucket < first_symbol {
        return Ok(None);
    }
    let mut index = first_in_bucket;
    loop {
        // The lowest bit marks the end of a chain.
        let entry = word(buckets + bucket_count + index - first_symbol)?;
        if entry | 1 == hash | 1 {
            return Ok(Some(index));
        }
        if entry & 1 == 1 {
            return Ok(None);
        }
        index += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an ELF file with a section of this name, and a hash table of one bucket with these hashes.
    fn elf(section: &str, hashes: &[u32]) -> File {
        let mut bytes = vec![0; 192];
        let mut put = |at: usize, value: &[u8]| bytes[at..at + value.len()].copy_from_slice(value);
        put(0, &MAGIC);
        put(40, &[64]);
        put(60, &[2, 0, 1]);
        put(64 + 4, &SHT_GNU_HASH.to_le_bytes()[..4]);
        put(64 + 24, &[224]);
        put(128 + 24, &[192]);
        bytes.extend(section.bytes());
        bytes.resize(224, 0);
        let header = [1, 1, 0, 0, 1];
        bytes.extend(header.iter().chain(hashes).flat_map(|w| w.to_le_bytes()));
        let path = std::env::temp_dir().join(format!("rowlock-elf-{}", Pid::this()));
        fs::write(&path, bytes).unwrap();
        let file = File::open(&path).unwrap();
        fs::remove_file(path).unwrap();
        file
    }

    #[test]
    fn a_runtime_is_recognized_by_its_interface_or_its_section() {
        // The hash of `JNI_CreateJavaVM`.
        let jvm = 0x6d16_e59e;
        let has_runtime = |section, hashes| contains_runtime(&elf(section, hashes)).unwrap();
        let [exported, after_the_chain] = [[2, jvm | 1], [3, jvm | 1]];
        assert!(has_runtime(".text", &exported));
        assert!(!has_runtime(".text", &after_the_chain));
        assert!(has_runtime(".go.buildinfo", &[3]));
    }

    #[test]
    fn a_rust_program_has_no_managed_runtime() {
        assert!(!has_managed_runtime(Pid::this()));
    }

    #[test]
    fn only_files_with_code_are_examined() {
        let line = |permissions: &str| format!("7f00-7f01 {permissions} 0 08:01 12    /opt/a b.so");
        assert_eq!(path_of_code(&line("r-xp")), Some("/opt/a b.so"));
        assert_eq!(path_of_code(&line("r--p")), None);
        assert_eq!(path_of_code("7f00-7f01 r-xp 0 00:00 0    [vdso]"), None);
    }
}
