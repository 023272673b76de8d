//! What it costs to read a small table in one way or another, as the servers' optimisers reckon.
//!
//! The figures are thousandths of the unit of each server. They were found by asking `EXPLAIN` for tables of 3 to
//! 12 rows: from which number of rows on is another way taken? The servers add pages and rows up. What matters
//! here is which of two ways is cheaper.

use crate::flavor::Server;

/// One way to read a part of a table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IndexPath {
    /// Through the clustered index.
    pub(crate) clustered: bool,
    /// Each range is one key of a unique index.
    pub(crate) points: bool,
    /// Through an index that has all columns that are read.
    pub(crate) covering: bool,
    /// A query by equalities only (`ref`).
    pub(crate) by_equality: bool,
    /// How many rows are expected, at least one for each range.
    pub(crate) rows: u64,
    /// How many ranges are read.
    pub(crate) ranges: u64,
}

/// What a way costs.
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
                // A page and a little more for each key.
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

/// What reading the whole table costs. With a limit MariaDB 10.11 reckons more, to use an index.
pub(crate) fn table_scan_cost(server: Server, rows: u64, limit: Option<u64>) -> u64 {
    match server {
        Server::MariaDb1011 if limit.is_some_and(|limit| limit < rows) => 2_000 + 1_000 * rows,
        Server::MySql97 => 2_350 + 100 * rows,
        Server::MariaDb1011 => 3_900 + 200 * rows,
        Server::MariaDb118 => 5_000 + 50 * rows,
    }
}

/// What reading a whole index costs that has all columns that are read. MariaDB 11.8 prefers any range.
pub(crate) fn covering_scan_cost(server: Server, clustered: bool, rows: u64) -> u64 {
    match server {
        Server::MySql97 if clustered => 300 + 100 * rows,
        Server::MySql97 => 250 + 100 * rows,
        Server::MariaDb1011 => 1_100 + 200 * rows,
        Server::MariaDb118 => u64::MAX,
    }
}

/// What it costs to read an index in its order until `wanted` rows were found, if `matching` of `all` rows match.
pub(crate) fn ordered_scan_cost(server: Server, limit: u64, matching: u64, all: u64) -> u64 {
    let page = match server {
        Server::MySql97 | Server::MariaDb118 => 250,
        Server::MariaDb1011 => 1_000,
    };
    page * limit * all.max(1) / matching.max(1)
}

/// What it costs to find rows through several indexes and to read them then, in a unit of its own: for each index
/// whether it is the clustered one and how many rows it finds.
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

/// Whether rows are found through several indexes: that is cheaper than the whole table, or than a whole index that
/// has all columns, and finds fewer rows than there are.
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

/// Whether MySQL reads an index in its order for the sake of a limit, instead of sorting: `read` is what the rows cost
/// that are to be sorted, `matching` of `all`; `repeated` is how many rows have the same key, in thousandths.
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
    // A sequence of equal keys touches no more pages than the table has.
    250 * 1_000 * entries < read.saturating_mul(repeated)
}
