//! Reads the headers of a 64-bit executable or library in little-endian order. See elf(5).

use std::ops::Range;

/// The size of `Elf64_Ehdr`, and also that of `Elf64_Shdr`.
pub(super) const HEADER_BYTES: usize = 64;

/// The size of `Elf64_Phdr`.
pub(super) const SEGMENT_BYTES: usize = 56;

/// The start of a 64-bit ELF file in little-endian order.
pub(super) const MAGIC: [u8; 6] = *b"\x7fELF\x02\x01";

/// Decodes a little-endian number of up to eight bytes.
pub(super) fn number(bytes: &[u8]) -> u64 {
    let digits = bytes.iter().rev();
    digits.fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Returns the address at which the file that starts with `header` begins to run, as the linker has assumed it.
pub(super) fn entry_point(header: &[u8]) -> u64 {
    number(&header[24..32])
}

/// Returns the offsets of the table of sections in the file that starts with `header`.
pub(super) fn section_table(header: &[u8]) -> Range<usize> {
    let start = number(&header[40..48]) as usize;
    let count = number(&header[60..62]) as usize;
    start..start.saturating_add(count * HEADER_BYTES)
}

/// The fields of a section's header that the supervisor needs.
pub(super) struct Section {
    /// The offset of its name in the section that has the names.
    pub(super) name: u64,
    pub(super) kind: u64,
    /// Its address in memory, as the linker has assumed it.
    pub(super) address: u64,
    pub(super) offset: u64,
    pub(super) size: u64,
    /// For a table of symbols, the index of the section that has their names.
    pub(super) link: usize,
}

/// Decodes the table of sections.
pub(super) fn sections(table: &[u8]) -> Vec<Section> {
    let decode = |header: &[u8; HEADER_BYTES]| Section {
        name: number(&header[0..4]),
        kind: number(&header[4..8]),
        address: number(&header[16..24]),
        offset: number(&header[24..32]),
        size: number(&header[32..40]),
        link: number(&header[40..44]) as usize,
    };
    table.as_chunks().0.iter().map(decode).collect()
}

/// Returns the offsets of the table of segments in the file that starts with `header`.
pub(super) fn segment_table(header: &[u8]) -> Range<usize> {
    let start = number(&header[32..40]) as usize;
    let count = number(&header[56..58]) as usize;
    start..start.saturating_add(count * SEGMENT_BYTES)
}
