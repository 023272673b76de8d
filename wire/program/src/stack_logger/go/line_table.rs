//! Translates the return addresses of a Go program into source lines.
//!
//! Go's runtime needs a table of lines for its own stack traces, so even a stripped executable has one.
//! The crate `gobin` finds and decodes that table. The lookup follows `runtime/symtabinl.go` in Go's source.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use gobin::GoBinary;
use gobin::structures::PclntabVersion;
use gobin::structures::pclntab::PclntabMeta;

/// `PCDATA_InlTreeIndex`: the table of a function that says to which inlined call an instruction belongs.
const INLINED_CALL_INDEXES: u32 = 2;

/// `FUNCDATA_InlTree`: the array of a function's inlined calls.
const INLINED_CALLS: u8 = 3;

/// The size of `runtime.inlinedCall`, and the offset of its field `parentPc`.
const INLINED_CALL_BYTES: usize = 16;
const CALL_SITE_OFFSET: usize = 8;

/// The depth of inlining at which a table is taken to be damaged, so that a cycle cannot hang a lookup.
const INLINING_MAX: usize = 1_000;

/// The size above which an executable is not read into memory, and so gets no source lines.
const EXECUTABLE_BYTES_MAX: u64 = 1 << 30;

/// The path of a source file as the compiler has recorded it, and a line in that file.
pub(super) type Place<'a> = (&'a str, u32);

/// The table of lines of one executable.
pub(super) struct LineTable {
    executable: Vec<u8>,
    layout: PclntabMeta,
    /// The addresses of the Go code, as the linker has assumed them.
    text: Range<u64>,
    /// The offset in the file from which the positions of the arrays of inlined calls are counted.
    function_data: usize,
    /// For each function in ascending order, the offset of its code and that of its description.
    functions: Vec<(u32, u32)>,
}

impl fmt::Debug for LineTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LineTable").finish_non_exhaustive()
    }
}

/// The inode number, the size and the time of modification of a file. Its device is left out, because
/// each run sees the file through another mount.
type FileVersion = (u64, u64, SystemTime);

impl LineTable {
    /// Returns the table of an executable, which all runs share, or `None` if it cannot be read.
    pub(super) fn of(file: &File) -> Option<Arc<LineTable>> {
        static TABLES: Mutex<BTreeMap<FileVersion, Option<Arc<LineTable>>>> =
            Mutex::new(BTreeMap::new());
        let metadata = file
            .metadata()
            .ok()
            .filter(|metadata| metadata.len() <= EXECUTABLE_BYTES_MAX)?;
        let version = (metadata.ino(), metadata.len(), metadata.modified().ok()?);
        let mut tables = TABLES.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = tables.get(&version) {
            return known.clone();
        }
        let mut executable = vec![0; usize::try_from(metadata.len()).ok()?];
        file.read_exact_at(&mut executable, 0).ok()?;
        // `go run` can write a new file with the same content in every run.
        let same = tables
            .values()
            .flatten()
            .find(|table| table.executable == executable);
        let table = same
            .cloned()
            .or_else(|| LineTable::parse(executable).map(Arc::new));
        tables.insert(version, table.clone());
        table
    }

    /// Finds the table in the content of an executable. Returns `None` unless it has the format that
    /// Go has used since version 1.20.
    fn parse(executable: Vec<u8>) -> Option<LineTable> {
        let binary = GoBinary::parse(&executable)?;
        let table = binary
            .pclntab()
            .filter(|table| table.version == PclntabVersion::Go120)?;
        let module = binary.moduledata()?;
        Some(LineTable {
            layout: table.meta(),
            text: module.text..module.etext,
            function_data: binary.context().va_to_file(module.gofunc?)?,
            functions: table.func_entries().collect(),
            executable,
        })
    }

    /// Returns the place of the call that returns to `return_address`. If the compiler has inlined the
    /// calling function, the places from which that was called follow, innermost first. Returns `None`
    /// for an address outside the Go code.
    pub(super) fn places(&self, return_address: u64) -> Option<Vec<Place<'_>>> {
        // The instruction after a call may belong to another line.
        let address = return_address
            .checked_sub(1)
            .filter(|at| self.text.contains(at))?;
        let offset = u32::try_from(address - self.text.start).ok()?;
        let started = self
            .functions
            .partition_point(|(start, _)| *start <= offset);
        let (start, description) = *self.functions[..started].last()?;
        let table = self.layout.attach(&self.executable)?;
        let function = table.parse_func(description)?;
        let mut instruction = offset - start;
        let mut places = Vec::new();
        while places.len() < INLINING_MAX {
            // The position 0 stands for an absent table, and a negative value for an absent value.
            let value_in = |position: u32| {
                let mut ranges = (position != 0).then(|| table.decode_pcvalue(position))?;
                let (_, value) = ranges.find(|(end, _)| instruction < *end)?;
                u32::try_from(value).ok()
            };
            let file = table.resolve_file_index(function.cu_offset, value_in(function.pcfile)?)?;
            places.push((file, value_in(function.pcln)?));
            let Some(index) = table
                .pcdata_at(&function, INLINED_CALL_INDEXES)
                .and_then(value_in)
            else {
                return Some(places);
            };
            let calls = self.function_data + table.funcdata_at(&function, INLINED_CALLS)? as usize;
            let call_site = calls + index as usize * INLINED_CALL_BYTES + CALL_SITE_OFFSET;
            instruction = u32::from_le_bytes(*self.executable.get(call_site..)?.first_chunk()?);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the table of one function of two instructions at the address 1000. The first is on line 7
    /// of `a.go`, and the second on line 3 of `b.go`, in a call that was inlined at the offset `call_site`.
    fn table(instruction_bytes: u8, call_site: u32) -> LineTable {
        // In `runtime._func`, the tables of files and lines are at 1 and 6, and the counts are 3 and 4.
        let header = [0, 0, 0, 0, 0, 1, 6, 3, 0, 5, 4 << 24];
        let table_positions = [0, 0, 11];
        let array_positions = [!0, !0, !0, 0];
        let function = [&header[..], &table_positions, &array_positions].concat();
        let inlined_call = [0, 0, call_site, 2];
        let file_offsets = [0, 5];
        let words = [&function[..], &inlined_call, &file_offsets].concat();
        let mut executable = Vec::from_iter(words.into_iter().flat_map(u32::to_le_bytes));
        executable.extend(b"a.go\0b.go\0\0");
        // Each pair is a change of the value in zigzag encoding, and a number of instructions.
        let files = [2, 1, 2, 1, 0];
        let lines = [16, 1, 7, 1, 0];
        let inlined_call_indexes = [0, 1, 2, 1, 0];
        executable.extend([files, lines, inlined_call_indexes].concat());
        let layout = PclntabMeta {
            offset: 0,
            version: PclntabVersion::Go120,
            min_lc: instruction_bytes,
            ptr_size: 8,
            nfunc: 1,
            nfiles: 2,
            funcname_offset: 0,
            functab_offset: 0,
            cu_offset: 88,
            filetab_offset: 96,
            pctab_offset: 106,
            text_start: 0,
            header_text_start: None,
        };
        LineTable {
            executable,
            layout,
            text: 1000..1000 + 2 * u64::from(instruction_bytes),
            function_data: 72,
            functions: vec![(0, 0)],
        }
    }

    #[test]
    fn a_return_address_gives_the_line_before_it_and_the_inlined_callers() {
        for size in [1, 4] {
            let table = table(size, 0);
            let after = |instructions: u64| table.places(1000 + instructions * u64::from(size));
            assert_eq!(after(0), None);
            assert_eq!(after(1).unwrap(), [("a.go", 7)]);
            assert_eq!(after(2).unwrap(), [("b.go", 3), ("a.go", 7)]);
            assert_eq!(after(3), None);
        }
    }

    #[test]
    fn a_damaged_table_gives_no_line() {
        assert_eq!(table(1, 1).places(1002), None);
        assert!(LineTable::parse(b"\x7fELF".to_vec()).is_none());
    }
}
