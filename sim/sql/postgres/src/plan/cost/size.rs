//! Estimates table sizes as PostgreSQL does (manual, 76.1 "Row Estimation Examples"). The row count
//! is derived from the column widths and the page count, which is at least ten for a table without
//! statistics.

use crate::plan::catalog::{Column, Index, Table, TableStats};
use crate::plan::types::{Modifier, Type};

/// The bytes of a page that are available for tuples.
const USABLE_PAGE_BYTES: usize = 8_168;
/// The size of a tuple header plus its line pointer, in bytes.
const TUPLE_OVERHEAD: usize = 24 + 4;
/// The minimum page count assumed for a table without statistics, because an empty table may grow.
const MIN_PAGES: usize = 10;
/// The width assumed for a value of unknown width, in bytes.
const UNKNOWN_WIDTH: usize = 32;

/// Estimates the width of a value, in bytes.
fn width(ty: Type, modifier: Option<Modifier>) -> usize {
    // A character may take four bytes. Longer strings are assumed to be half full.
    let text = |characters: u32| {
        let max_width = 4 * characters as usize + 4;
        match max_width {
            0..=32 => max_width,
            33..1_000 => 32 + (max_width - 32) / 2,
            _ => 32 + (1_000 - 32) / 2,
        }
    };
    match (ty, modifier) {
        (Type::Bool, _) => 1,
        (Type::Int2, _) => 2,
        (Type::Int4 | Type::Float4 | Type::Date | Type::Enum(_) | Type::Oid, _) => 4,
        (Type::Int8 | Type::Float8 | Type::Time | Type::Timestamp | Type::TimestampTz, _) => 8,
        (Type::Interval | Type::Uuid, _) => 16,
        (Type::Name, _) => 64,
        (Type::Char, Some(Modifier::Length(n))) => 4 * n as usize + 4,
        (Type::Varchar, Some(Modifier::Length(n))) => text(n),
        _ => UNKNOWN_WIDTH,
    }
}

fn column_width(column: &Column) -> usize {
    width(column.declared.ty, column.declared.modifier)
}

/// Estimates the rows per page of a table without statistics.
pub fn rows_per_page(table: &Table) -> usize {
    let live = table.columns.iter().filter(|column| !column.dropped);
    let data: usize = live.map(column_width).sum();
    (USABLE_PAGE_BYTES / (data + TUPLE_OVERHEAD)).max(1)
}

/// Estimates the entries per page of an index that was created on an empty table.
pub(super) fn entries_per_page(table: &Table, index: &Index) -> usize {
    let keys = index.keys.iter().map(|key| match key.column {
        Some(column) => column_width(&table.columns[column]),
        None => width(key.ty, None),
    });
    let include = index.include.iter();
    let include = include.map(|column| column_width(&table.columns[*column]));
    let data: usize = keys.chain(include).sum();
    (USABLE_PAGE_BYTES / (data + TUPLE_OVERHEAD)).max(1)
}

/// Estimates the row count of a table that has `pages` pages and no statistics.
pub fn estimated_rows(table: &Table, pages: usize) -> usize {
    rows_per_page(table) * pages.max(MIN_PAGES)
}

/// Returns the page count that the planner assumes for a table.
pub(super) fn assumed_pages(stats: Option<&TableStats>, pages: usize) -> usize {
    match stats {
        Some(_) => pages,
        None => pages.max(MIN_PAGES),
    }
}

/// Returns the row count that the planner assumes for the table.
pub(super) fn assumed_rows(table: &Table, stats: Option<&TableStats>, pages: usize) -> f64 {
    match stats {
        Some(stats) if stats.pages == 0 => (rows_per_page(table) * pages) as f64,
        Some(stats) => (stats.rows / stats.pages as f64 * pages as f64).round_ties_even(),
        None => estimated_rows(table, pages) as f64,
    }
}
