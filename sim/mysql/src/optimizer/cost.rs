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
        Server::MySql97 => {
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

/// Returns the cost of a full table scan. With a `LIMIT`, MariaDB 10.11 inflates it to favor an
/// index.
pub(crate) fn table_scan_cost(server: Server, rows: u64, limit: Option<u64>) -> u64 {
    match server {
        Server::MariaDb1011 if limit.is_some_and(|limit| limit < rows) => 2_000 + 1_000 * rows,
        Server::MySql97 => 2_350 + 100 * rows,
        Server::MariaDb1011 => 3_900 + 200 * rows,
        Server::MariaDb118 => 5_000 + 50 * rows,
    }
}

/// Returns the cost of a full scan of a covering index. MariaDB 11.8 always prefers a range scan.
pub(crate) fn covering_scan_cost(server: Server, clustered: bool, rows: u64) -> u64 {
    match server {
        Server::MySql97 if clustered => 300 + 100 * rows,
        Server::MySql97 => 250 + 100 * rows,
        Server::MariaDb1011 => 1_100 + 200 * rows,
        Server::MariaDb118 => u64::MAX,
    }
}

/// Returns the cost of scanning an index in order until `limit` rows are found, if `matching` out
/// of `all` rows match.
pub(crate) fn ordered_scan_cost(server: Server, limit: u64, matching: u64, all: u64) -> u64 {
    let page = match server {
        Server::MySql97 | Server::MariaDb118 => 250,
        Server::MariaDb1011 => 1_000,
    };
    page * limit * all.max(1) / matching.max(1)
}

/// Returns the cost of an index merge union, including fetching the rows, in a separate unit. For
/// each index, `parts` gives whether it is clustered and how many rows it matches.
fn index_merge_cost(server: Server, parts: &[(bool, u64)]) -> u64 {
    let all: u64 = parts.iter().map(|(_, rows)| rows).sum();
    let part = |(clustered, rows): &(bool, u64)| match server {
        Server::MySql97 => 260 + 100 * rows,
        Server::MariaDb1011 if *clustered => 1_146 + 200 * rows,
        Server::MariaDb1011 => 145 + 200 * rows,
        Server::MariaDb118 => 2_440 + 147 * rows,
    };
    let parts: u64 = parts.iter().map(part).sum();
    let reading = match server {
        Server::MySql97 => 270 * all,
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
) -> bool {
    let whole = match (server, covered) {
        (Server::MySql97, false) => 2_350 + 100 * all,
        (Server::MySql97, true) => 250 + 100 * all,
        (Server::MariaDb1011, false) => 3_000 + 200 * all,
        (Server::MariaDb1011, true) => 1_000 + 200 * all,
        (Server::MariaDb118, false) => 10_850 + 163 * all,
        (Server::MariaDb118, true) => 6_640 + 148 * all,
    };
    parts.iter().map(|(_, rows)| rows).sum::<u64>() < all && index_merge_cost(server, parts) < whole
}

/// Returns whether MySQL scans an index in order to satisfy a `LIMIT` instead of sorting. `read` is
/// the cost of reading the rows to sort, which are `matching` out of `all`. `repeated` is the
/// number of rows per key, in thousandths.
pub(crate) fn mysql_reads_in_order(
    read: u64,
    limit: u64,
    matching: u64,
    all: u64,
    repeated: u64,
) -> bool {
    let entries = if limit > matching {
        all
    } else {
        limit * all / matching.max(1)
    };
    // A run of equal keys touches no more pages than the table has.
    250 * 1_000 * entries < read.saturating_mul(repeated)
}
