//! Cost estimates for access paths on small tables, approximating each server's optimizer.
//!
//! Costs are in thousandths of the server's own cost unit. They were calibrated with `EXPLAIN` on
//! tables of 3 to 12 rows, by finding the row count at which the plan changes. The servers sum page
//! and row costs; only the relative order of two paths matters here.

use crate::flavor::Server;

/// The properties of an index access path that determine its cost.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IndexPath {
    /// Whether the path uses the clustered index.
    pub(crate) clustered: bool,
    /// Whether each range is a single key of a unique index.
    pub(crate) points: bool,
    /// Whether the index is covering.
    pub(crate) covering: bool,
    /// Whether this is a query that uses only equalities (`ref` access).
    pub(crate) by_equality: bool,
    /// The estimated row count, at least one per range.
    pub(crate) rows: u64,
    /// The number of ranges.
    pub(crate) ranges: u64,
}

/// Returns the cost of an index access path.
pub(crate) fn index_path_cost(server: Server, path: IndexPath) -> u64 {
    let IndexPath { rows, ranges, .. } = path;
    let extra_ranges = ranges.saturating_sub(1);
    match server {
        Server::MySql => {
            let pages = match (path.by_equality, path.clustered, path.covering) {
                (_, true, _) => {
                    if rows <= 2 {
                        rows
                    } else {
                        ranges
                    }
                }
                (_, _, true) => 1,
                (true, ..) => return 350 * rows,
                _ => ranges + rows,
            };
            250 * pages + 100 * rows + 10
        }
        Server::MariaDb1011 => {
            let pages = match (path.by_equality, path.clustered, path.covering) {
                // Each key costs slightly more than one page.
                (_, true, _) if path.points => return 1_011 + 1_200 * rows + 100 * extra_ranges,
                (_, true, _) if ranges == 1 => return 1_010 + 200 * rows,
                (_, false, true) => return 910 + 200 * rows,
                (true, ..) => return 1_200 * rows,
                _ => 1 + rows,
            };
            1_000 * pages + 200 * rows + 10 + 100 * extra_ranges
        }
        Server::MariaDb118 => match (path.by_equality, path.clustered, path.covering) {
            (_, true, _) | (_, _, true) if ranges == 1 => 300 + 30 * rows,
            (_, true, _) | (_, _, true) => 300 + 100 * rows,
            (true, ..) => 550 * rows,
            _ if ranges == 1 => 500 + 550 * rows,
            _ => 1_000 * rows,
        },
    }
}

/// Returns whether a path of the given cost is preferred to a full scan of `all` rows.
pub(crate) fn beats_table_scan(
    server: Server,
    path: IndexPath,
    cost: u64,
    all: u64,
    limit: Option<u64>,
) -> bool {
    let scan = table_scan_cost(server, all, limit);
    let as_range = IndexPath {
        by_equality: false,
        ..path
    };
    match server {
        // MySQL caps the pages that `ref` access reads, so it wins unless nearly all rows match.
        Server::MySql if path.by_equality => {
            index_path_cost(server, as_range) < scan
                || read_cost(server, path, all) + 100 * path.rows <= 250 + 100 * all
        }
        Server::MariaDb1011 => index_path_cost(server, as_range) < scan,
        Server::MySql | Server::MariaDb118 => cost < scan,
    }
}

/// Returns the cost of a full table scan. With a `LIMIT`, MySQL and MariaDB 10.11 inflate it to
/// favor an index.
fn table_scan_cost(server: Server, rows: u64, limit: Option<u64>) -> u64 {
    match server {
        Server::MariaDb1011 if limit.is_some_and(|limit| limit < rows) => 2_900 + 1_200 * rows,
        Server::MySql if limit.is_some_and(|limit| limit < rows) => 2_000 + 350 * rows,
        Server::MySql => 2_350 + 100 * rows,
        Server::MariaDb1011 => 3_900 + 200 * rows,
        Server::MariaDb118 => 5_000 + 50 * rows,
    }
}

/// Returns the cost of a full scan of a covering index. MariaDB 11.8 always prefers a range scan.
pub(crate) fn covering_scan_cost(server: Server, clustered: bool, rows: u64) -> u64 {
    match server {
        Server::MySql if clustered => 300 + 100 * rows,
        Server::MySql => 250 + 100 * rows,
        Server::MariaDb1011 => 1_100 + 200 * rows,
        Server::MariaDb118 => u64::MAX,
    }
}

/// Returns the cost of an index merge union, including fetching the rows, in a separate unit. For
/// each index, `parts` gives whether it is clustered and how many rows it matches.
fn index_merge_cost(server: Server, parts: &[(bool, u64)]) -> u64 {
    let all: u64 = parts.iter().map(|(_, rows)| rows).sum();
    let part = |(clustered, rows): &(bool, u64)| match server {
        Server::MySql => 260 + 100 * rows,
        Server::MariaDb1011 if *clustered => 1_146 + 200 * rows,
        Server::MariaDb1011 => 145 + 200 * rows,
        Server::MariaDb118 => 2_440 + 147 * rows,
    };
    let parts: u64 = parts.iter().map(part).sum();
    let reading = match server {
        Server::MySql => 270 * all,
        Server::MariaDb1011 => 1_003 * all,
        Server::MariaDb118 => 810 + 870 * all,
    };
    parts + reading
}

/// Returns whether the server chooses an index merge: it must match fewer rows than the table has
/// and be cheaper than a full scan of the table or of a covering index.
pub(crate) fn prefers_index_merge(
    server: Server,
    parts: &[(bool, u64)],
    all: u64,
    covered: bool,
    limit: Option<u64>,
) -> bool {
    let whole = match (server, covered) {
        (Server::MySql, false) => 2_350 + 100 * all,
        // A `LIMIT` inflates the cost of a table scan.
        (Server::MariaDb1011, false) if limit.is_some_and(|n| n < all) => 1_000 + 1_200 * all,
        (Server::MySql, true) => 250 + 100 * all,
        (Server::MariaDb1011, false) => 3_000 + 200 * all,
        (Server::MariaDb1011, true) => 1_000 + 200 * all,
        (Server::MariaDb118, false) => 10_850 + 163 * all,
        (Server::MariaDb118, true) => 6_640 + 148 * all,
    };
    parts.iter().map(|(_, rows)| rows).sum::<u64>() < all && index_merge_cost(server, parts) < whole
}

// The remaining costs are those that the servers' optimizer traces show for `best_access_path`. For
// MariaDB 11.8 they are in nanoseconds. They cannot be compared with the costs above.

/// Returns the cost of reading the rows of a path from a table with `all` rows.
pub(crate) fn read_cost(server: Server, path: IndexPath, all: u64) -> u64 {
    let IndexPath { rows, ranges, .. } = path;
    match (server, path.by_equality, path.clustered, path.covering) {
        (Server::MySql, true, true, _) => {
            if rows == 2 {
                500
            } else {
                250
            }
        }
        (Server::MySql, true, _, true) => 250 + u64::from(rows > 1),
        (Server::MySql, true, ..) => (250 * rows).min((25 * all).clamp(500, 750)),
        (Server::MySql, false, ..) => index_path_cost(server, path),
        (Server::MariaDb1011, by_equality, clustered, covering) => {
            let pages = match (clustered, covering) {
                (true, _) => 1,
                (_, true) => 0,
                _ => rows,
            };
            1_000 * pages + 125 * ranges + if by_equality { 0 } else { 20 + 200 * rows }
        }
        (Server::MariaDb118, by_equality, clustered, covering) => {
            let setup = if by_equality { 0 } else { 791 * ranges };
            setup
                + match (clustered, covering) {
                    (true, _) => 1_646 + 192 * rows,
                    (_, true) => 1_646 + 147 * rows,
                    _ => 2_465 + 993 * rows,
                }
        }
    }
}

/// Returns the cost of a full scan of `all` rows, of which `passing` satisfy the predicates.
pub(crate) fn scan_read_cost(server: Server, all: u64, passing: f64) -> f64 {
    let rejected = (all as f64 - passing).max(0.0);
    match server {
        Server::MySql => 250.0 + row_cost(server) * rejected,
        Server::MariaDb1011 => 1_001.0 + row_cost(server) * rejected,
        Server::MariaDb118 => 10_855.0 + 163.0 * all as f64,
    }
}

/// Returns the cost of evaluating the predicates on a row, unless the read costs include it.
pub(crate) fn row_cost(server: Server) -> f64 {
    match server {
        Server::MySql => 100.0,
        Server::MariaDb1011 => 200.0,
        Server::MariaDb118 => 0.0,
    }
}

/// Returns the cost of sorting one row of a join.
pub(crate) fn sort_cost(server: Server) -> f64 {
    match server {
        Server::MySql | Server::MariaDb1011 => 1_000.0,
        Server::MariaDb118 => 632.0,
    }
}

/// The properties of an index that determine the cost of a lookup or an ordered scan.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IndexShape {
    /// Whether it is the clustered index.
    pub(crate) clustered: bool,
    /// Whether it is covering.
    pub(crate) covering: bool,
    /// Whether a key identifies at most one row.
    pub(crate) unique: bool,
    /// The average number of rows per key.
    pub(crate) rows_per_key: f64,
}

/// Returns the cost of reading the first `rows` records of an index, net of the sort that it saves.
pub(crate) fn ordered_scan_cost(server: Server, index: IndexShape, rows: u64, sorted: u64) -> f64 {
    let rows = rows as f64;
    let sorted = sorted as f64;
    match server {
        // A run of equal keys touches no more pages than the table has.
        Server::MySql => 250.0 * rows / index.rows_per_key,
        Server::MariaDb1011 => 1_000.0 * rows / index.rows_per_key,
        Server::MariaDb118 if index.clustered => 1_621.0 + 163.0 * rows - 28.0 * sorted,
        Server::MariaDb118 if index.covering => 1_646.0 + 147.0 * rows - 28.0 * sorted,
        Server::MariaDb118 => 2_465.0 + 993.0 * rows - 28.0 * sorted,
    }
}

/// Returns the cost of looking up `count` keys in an index, including the evaluation of the rows.
pub(crate) fn lookup_cost(server: Server, index: IndexShape, count: f64) -> f64 {
    let rows = index.rows_per_key;
    let direct = index.clustered || index.covering;
    let read = match server {
        Server::MySql if direct => 250.0 * count,
        Server::MySql => (250.0 * rows).min(500.0) * count,
        Server::MariaDb1011 if direct || index.unique => 1_000.0 * count,
        Server::MariaDb1011 => 1_000.0 * (rows + 1.0) * count,
        Server::MariaDb118 if direct => 819.0 + (747.0 + 147.0 * rows) * count,
        Server::MariaDb118 => 1_638.0 + (827.0 + 993.0 * rows) * count,
    };
    read + row_cost(server) * rows * count
}
