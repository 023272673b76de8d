//! Cost-based access path selection for one table: a sequential scan, a forward or backward index
//! scan, or a bitmap scan, followed by a sort if needed.
//!
//! Costs depend on relation sizes, statistics, the planner's settings and `LIMIT`. The formulas and
//! constants come from the manual (20.7.2 "Planner Cost Constants", 76.1 "Row Estimation Examples",
//! 64.6 "Index Cost Estimation Functions") and were tested against PostgreSQL 15. [`AccessPaths`]
//! holds the information from the statement; [`PlannerInput`], [`Sizes`] and [`ScanRequirements`]
//! hold the information that is known only at run time.

use std::borrow::Cow;

mod cache;
mod estimate;
mod paths;
mod selectivity;
mod settings;
mod size;
mod statistics;

pub use self::estimate::ScanKind;
pub use self::paths::{OrderKey, build_access_paths};
pub use self::settings::PlannerSettings;
pub use self::size::{estimated_rows, rows_per_page};
pub use self::statistics::ColumnStats;

use rowlock_model::Value;

pub(crate) use self::selectivity::UNKNOWN_VALUE;

use self::cache::PathCache;
use self::estimate::{Path, PathList};
use self::selectivity::Selectivity;
use crate::plan::catalog::{Table, TableStats};
use crate::plan::query::KeyCondition;

/// The candidate access paths for one table.
#[derive(Clone, Debug, PartialEq)]
pub struct AccessPaths {
    /// The selectivity of all predicates combined.
    selectivity: Selectivity,
    /// The number of operator calls per row for all predicates.
    operator_calls: f64,
    /// The estimated number of distinct values of each sort key, omitting keys that are constant
    /// across rows.
    sort_keys: Vec<NDistinct>,
    /// The position of each of those keys in `ORDER BY`.
    sort_key_positions: Vec<usize>,
    /// The index paths, in the order in which the planner considers them.
    pub index_paths: Vec<IndexPath>,
    cache: PathCache,
    /// Whether the values of a list share descents of a B-tree, as they do since PostgreSQL 17.
    pub(crate) shares_descents: bool,
    /// Whether rows that are already sorted by the first keys are always sorted incrementally, as
    /// they are since PostgreSQL 16 (`create_ordered_paths`). Before, a full sort competed with that.
    pub(crate) skips_full_sort: bool,
}

/// The assumed number of distinct values of a sort key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NDistinct {
    /// One per row.
    Unique,
    /// Two values.
    Bool,
    /// Unknown.
    Unknown,
}

/// An access path through an index.
#[derive(Clone, Debug, PartialEq)]
pub struct IndexPath {
    /// The position of the index in the table.
    pub index: usize,
    /// The index conditions, in key order.
    pub keys: Vec<KeyCondition>,
    /// The fraction of rows between the start and stop keys of the index scan.
    scan_selectivity: Selectivity,
    /// The fraction of rows that are in the index and satisfy all index conditions.
    index_selectivity: Selectivity,
    /// Whether the index is unique and every key is compared with a single value.
    is_unique_lookup: bool,
    /// The number of index searches. A list of values needs one per value.
    searches: f64,
    /// The number of searches that start at different positions.
    distinct_searches: f64,
    /// The number of operator calls needed to compute the comparison values.
    operand_calls: f64,
    /// The number of operator calls for the predicates that the index does not cover.
    filter_calls: f64,
    /// The number of entries per page, for a partial index.
    partial_density: Option<usize>,
    /// Whether the index is a B-tree.
    is_btree: bool,
    /// The number of sort keys that a forward and a backward scan provide.
    sorted_keys: (usize, usize),
    /// Whether to consider the index even without index conditions, because it is partial.
    always_considered: bool,
    /// The column that determines how closely index order follows physical order, and the share of
    /// its correlation that applies to the index.
    correlated_column: Option<(usize, f64)>,
    /// Whether the path finds the rows of one arm of an `OR`, so that it is usable only together
    /// with the paths of the other arms.
    pub is_or_arm: bool,
}

impl IndexPath {
    /// Returns whether the path finds at most one row.
    pub fn is_unique_lookup(&self) -> bool {
        self.is_unique_lookup && !self.is_or_arm
    }

    /// Returns whether the path reads only a part of the table, which makes it cheaper than a
    /// sequential scan if that part is small enough.
    pub fn is_selective(&self) -> bool {
        !self.is_or_arm && (self.always_considered || self.keys.iter().any(|k| k.key == 0))
    }

    /// Returns the direction in which the index provides leading sort keys, if it provides any.
    /// `true` is backward.
    pub fn sorted_direction(&self) -> Option<bool> {
        let (forward, backward) = self.sorted_keys;
        (forward + backward > 0).then_some(backward > forward)
    }
}

/// The inputs of the planner that depend on the session and on the execution.
#[derive(Clone, Copy, Debug)]
pub struct PlannerInput<'a> {
    /// The session's settings.
    pub settings: PlannerSettings,
    /// The statistics of the table.
    pub stats: Option<&'a TableStats>,
    /// The values of the statement's parameters.
    pub params: &'a [Value],
    /// The position in the table of the only index to consider, if the choice is restricted.
    pub only_index: Option<usize>,
}

/// The sizes of a table and its indexes at planning time.
#[derive(Clone, Debug)]
pub struct Sizes<'a> {
    table: &'a Table,
    input: PlannerInput<'a>,
    /// The number of pages that the planner assumes.
    pub pages: f64,
    /// The number of rows that the planner assumes.
    pub rows: f64,
    /// The number of index pages for each path in [`AccessPaths::index_paths`].
    pub index_pages: Vec<f64>,
}

/// The requirements that the rest of the query places on a scan.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ScanRequirements {
    /// `LIMIT`.
    pub limit: Option<f64>,
    /// `OFFSET`.
    pub offset: f64,
    /// The expected fetch size, like the planner's `tuple_fraction`: a fraction of the rows if
    /// below 1, otherwise a row count. 0 means all rows.
    pub tuple_fraction: f64,
    /// Whether the rows are locked one by one.
    pub locks_rows: bool,
}

/// The chosen access path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BestPath {
    /// The kind of scan.
    pub scan: ScanKind,
    /// The number of leading `ORDER BY` keys by which the rows are already sorted. If only some
    /// are, each group of rows is sorted incrementally.
    pub sorted_keys: usize,
}

/// The chosen access path with the planner's estimates.
#[derive(Clone, Copy, Debug)]
pub struct CostedPath {
    /// The path.
    pub path: BestPath,
    /// The cost before the first row is returned.
    pub startup: f64,
    /// The cost of returning all requested rows.
    pub total: f64,
    /// The estimated number of rows that satisfy the predicates.
    pub rows: f64,
}

impl AccessPaths {
    /// Returns the path with the number of searches that the planner assumes for an index of this
    /// size. If descents are shared, that is at most one per three pages (`btcostestimate`).
    fn with_descents<'p>(&self, path: &'p IndexPath, pages: f64) -> Cow<'p, IndexPath> {
        if !self.shares_descents || !path.is_btree || path.searches <= 1.0 {
            return Cow::Borrowed(path);
        }
        let searches = path.distinct_searches.min((pages / 3.0).ceil()).max(1.0);
        Cow::Owned(IndexPath {
            searches,
            distinct_searches: searches,
            ..path.clone()
        })
    }

    /// Returns the planner's size estimates for a table with `pages` pages, whose indexes have
    /// `index_pages`.
    pub fn sizes<'a>(
        &self,
        table: &'a Table,
        input: PlannerInput<'a>,
        pages: usize,
        index_pages: impl Fn(usize) -> usize,
    ) -> Sizes<'a> {
        let list = self.index_paths.iter();
        Sizes {
            table,
            input,
            pages: size::assumed_pages(input.stats, pages) as f64,
            rows: size::assumed_rows(table, input.stats, pages),
            index_pages: list
                .map(|index_path| index_pages(index_path.index) as f64)
                .collect(),
        }
    }

    /// Returns the cheapest access path with its cost.
    pub fn estimate(
        &self,
        sizes: &Sizes<'_>,
        requirements: &ScanRequirements,
        order: usize,
    ) -> CostedPath {
        let fraction = match requirements.limit {
            Some(limit) => limit.max(1.0) + requirements.offset,
            None => requirements.tuple_fraction,
        };
        let keys = match order {
            0 => 0,
            _ => self.sort_keys.len(),
        };
        let rows = clamp_rows(sizes.rows * self.selectivity.estimate(sizes));
        let mut scans = PathList::new(fraction > 0.0);
        scans.add(Path::sequential(self, sizes, rows));
        let mut best: Option<Path> = None;
        for (at, index_path) in self.index_paths.iter().enumerate() {
            let is_excluded = sizes
                .input
                .only_index
                .is_some_and(|i| i != index_path.index);
            if is_excluded || index_path.is_or_arm {
                continue;
            }
            let index_path = &*self.with_descents(index_path, sizes.index_pages[at]);
            let base = estimate::index_costs(index_path, sizes, at);
            let forward = index_path.sorted_keys.0.min(keys);
            let backward = index_path.sorted_keys.1.min(keys);
            let walk = |backward: bool, sorted: usize| {
                let scan_kind = ScanKind::Index { path: at, backward };
                Path::index_scan(index_path, scan_kind, &base, sizes, rows, sorted)
            };
            if !index_path.keys.is_empty() || forward > 0 || index_path.always_considered {
                scans.add(walk(false, forward));
            }
            if backward > 0 {
                scans.add(walk(true, backward));
            }
            let selects = index_path.index_selectivity.estimate(sizes) < 1.0;
            let is_candidate = !index_path.keys.is_empty() || index_path.always_considered;
            if is_candidate && (forward == 0 || selects) {
                let bitmap = Path::bitmap(self, ScanKind::Bitmap { path: at }, &base, sizes, rows);
                if best.is_none_or(|b| bitmap.is_cheaper_bitmap(&b)) {
                    best = Some(bitmap);
                }
            }
        }
        if let Some(union) = estimate::union_costs(self, sizes, rows) {
            let bitmap = Path::bitmap(self, ScanKind::BitmapOr, &union, sizes, rows);
            if best.is_none_or(|b| bitmap.is_cheaper_bitmap(&b)) {
                best = Some(bitmap);
            }
        }
        if let Some(bitmap) = best {
            scans.add(bitmap);
        }
        if keys > 0 {
            scans = scans.with_sort(self, sizes, keys, requirements);
        }
        let chosen = scans.with_limit(sizes, requirements).cheapest(fraction);
        let sorted = match chosen.presorted_keys {
            all if all == keys => order,
            0 => 0,
            some => self.sort_key_positions[some],
        };
        CostedPath {
            path: BestPath {
                scan: chosen.scan_kind,
                sorted_keys: sorted,
            },
            startup: chosen.startup,
            total: chosen.total,
            rows,
        }
    }
}

impl Sizes<'_> {
    /// Returns the statistics of a column, unless its type has changed since they were collected.
    fn column(&self, column: usize) -> Option<&ColumnStats> {
        let stats = self.input.stats?.columns.get(column)?.as_ref()?;
        (stats.ty == self.table.columns[column].declared.ty).then_some(stats)
    }
}

/// Rounds a row estimate as the planner does (`clamp_row_est`).
fn clamp_rows(rows: f64) -> f64 {
    rows.round_ties_even().max(1.0)
}
