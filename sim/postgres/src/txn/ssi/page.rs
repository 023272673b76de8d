//! Computes the pages on which row versions and index entries are stored.
//!
//! Locations are derived from the current contents and their sizes, laid out on 8 KB pages as on a
//! server, so no extra state is needed. The result is exact for single-page tables and for larger
//! tables that only grow.

use rowlock_model::{Row, Value};

use crate::storage::object::Key;
use crate::{Heap, Object, RelId, Store, VersionId};

const PAGE: usize = 8192;
/// Tables with more versions than this are assumed to have rows of equal size.
const MAX_EXACT_LAYOUT_ROWS: usize = 1000;
const PAGE_HEADER: usize = 24;
const LINE_POINTER: usize = 4;
const ROW_HEADER: usize = 24;
/// The size of the special space at the end of an index page.
const INDEX_SPECIAL: usize = 16;
const ENTRY_HEADER: usize = 8;

/// The fill level of a table's last page.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PageFill {
    /// The page number.
    pub page: u32,
    /// The number of rows placed on the page.
    pub items: u32,
    used: usize,
}

impl PageFill {
    /// Computes the fill level from rows that are sorted by location.
    pub(crate) fn from_rows(rows: &[((u32, u32), Row)]) -> PageFill {
        let Some(((page, items), _)) = rows.last() else {
            return PageFill::default();
        };
        let last = rows.iter().filter(|((p, _), _)| p == page);
        PageFill {
            page: *page,
            items: *items,
            used: PAGE_HEADER + last.map(|(_, row)| row_size(row)).sum::<usize>(),
        }
    }

    /// Returns the fill level after adding a row of `size` bytes.
    pub(crate) fn with_row(self, size: usize) -> PageFill {
        let used = self.used.max(PAGE_HEADER) + size;
        if used > PAGE && self.items > 0 {
            PageFill {
                page: self.page + 1,
                items: 1,
                used: PAGE_HEADER + size,
            }
        } else {
            PageFill {
                items: self.items + 1,
                used,
                ..self
            }
        }
    }
}

impl Store {
    /// Returns the heap page of a version.
    pub(super) fn page_of(&self, version: VersionId) -> u32 {
        self.tuple_location(version).0
    }

    /// Returns the page and item number of a version.
    pub(crate) fn tuple_location(&self, version: VersionId) -> (u32, u32) {
        let heap = self.heap(self.version(version).table);
        if heap.items.len() > MAX_EXACT_LAYOUT_ROWS {
            let rank = Store::heap_rank(&self.world, version) as usize;
            let capacity = ((PAGE - PAGE_HEADER) / self.version(version).size).max(1);
            return ((rank / capacity) as u32, (rank % capacity) as u32 + 1);
        }
        let mut positions = self.page_layout(heap);
        let found = positions.find(|(id, _)| *id == version);
        found.map_or((0, 0), |(_, position)| position)
    }

    /// Lays out the versions of a small table and yields each with its page and item number.
    fn page_layout<'s>(
        &'s self,
        heap: &'s Heap,
    ) -> impl Iterator<Item = (VersionId, (u32, u32))> + 's {
        let mut page = 0;
        let mut item = 0;
        let mut used = PAGE_HEADER;
        heap.items.iter().map(move |id| {
            let size = self.version(*id).size;
            if used + size > PAGE && item > 0 {
                page += 1;
                item = 0;
                used = PAGE_HEADER;
            }
            used += size;
            item += 1;
            (*id, (page, item))
        })
    }

    /// Returns whether two versions of a table are on the same page.
    pub(crate) fn is_on_same_page(&self, version: VersionId, new: VersionId) -> bool {
        let heap = self.heap(self.version(version).table);
        if heap.items.len() > MAX_EXACT_LAYOUT_ROWS {
            return self.page_of(version) == self.page_of(new);
        }
        let sizes = heap.items.iter().map(|id| self.version(*id).size);
        if PAGE_HEADER + sizes.sum::<usize>() <= PAGE {
            // The table has only one page.
            return true;
        }
        let positions = self.page_layout(heap);
        let mut two = positions.filter(|(id, _)| *id == version || *id == new);
        let mut page = || two.next().map(|(_, (page, _))| page);
        page() == page()
    }

    /// Returns the zero-based index leaf on which the entry of this rank is or would be stored.
    #[inline]
    pub(crate) fn leaf_of(&self, index: RelId, rank: usize) -> u32 {
        let entries = &self.index(index).entries;
        let Some(entry) = entries.first() else {
            return 0;
        };
        let data: usize = entry.key.iter().map(value_size).sum();
        let size = align(ENTRY_HEADER + data) + LINE_POINTER;
        let room = PAGE - PAGE_HEADER - INDEX_SPECIAL;
        if entries.len() == 1 || entries.len() * size <= room {
            return 0;
        }
        let capacity = (room / size).max(1);
        // Splitting the rightmost leaf leaves it 90% full.
        let filled = (capacity * 9 / 10).max(1);
        let last = (entries.len() - 1) / filled;
        (rank / filled).min(last) as u32
    }

    /// Returns the ranks of the entries whose keys start with `prefix`.
    pub(crate) fn span(&self, index: RelId, prefix: &[Value]) -> std::ops::Range<usize> {
        self.index(index).span(prefix)
    }

    /// Returns the smallest range of ranks that covers the entries of these versions.
    pub(crate) fn span_of(&self, index: RelId, versions: &[VersionId]) -> std::ops::Range<usize> {
        let entries = self.index(index).entries.iter();
        let mut ranks = entries
            .enumerate()
            .filter(|(_, entry)| versions.contains(&entry.version))
            .map(|(rank, _)| rank);
        let first = ranks.next().unwrap_or(0);
        let last = ranks.next_back().unwrap_or(first);
        first..last + 1
    }

    /// Returns the table of an index, or `rel` itself if it is a table.
    pub(super) fn table_of(&self, rel: RelId) -> RelId {
        match self.world.find(Key::Index(rel)).map(|s| self.world.read(s)) {
            Some(Object::Index(index)) => index.spec.table,
            _ => rel,
        }
    }
}

/// Returns the number of bytes that a row occupies on its page.
pub(crate) fn row_size(row: &[Value]) -> usize {
    let data: usize = row.iter().map(value_size).sum();
    align(ROW_HEADER + data) + LINE_POINTER
}

/// Returns the approximate stored size of a value. Its declared type is not known here.
#[inline]
fn value_size(value: &Value) -> usize {
    match value {
        Value::Null => 0,
        Value::Bool(_) => 1,
        Value::Int(n) if i32::try_from(*n).is_ok() => 4,
        Value::Text(text) => 1 + text.len(),
        Value::Bytes(bytes) => 1 + bytes.len(),
        Value::Array(items) => 24 + items.iter().map(value_size).sum::<usize>(),
        Value::Interval { .. } => 16,
        _ => 8,
    }
}

fn align(size: usize) -> usize {
    size.div_ceil(8) * 8
}
