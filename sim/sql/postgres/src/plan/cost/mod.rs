//! Which way the server takes to the rows of one table: from end to end, through an index in its order
//! or backwards, or through a bitmap of what an index finds; and whether it has to sort then.
//!
//! The planner compares costs. They follow from sizes, from what it assumes of conditions when it has no
//! statistics, and from `LIMIT`; the formulas and constants are those of the manual (20.7.2 "Planner Cost
//! Constants", 76.1 "Row Estimation Examples", 64.6 "Index Cost Estimation Functions"), tried on
//! PostgreSQL 15 with its default settings. [`Ways`] is what a statement says; what is known only when
//! it runs comes in [`Sizes`] and [`Wanted`].

mod cache;
mod estimate;
mod paths;
mod selectivity;
mod size;

pub use self::estimate::ScanKind;
pub use self::paths::{OrderKey, build_access_paths};
pub use self::size::{estimated_rows, rows_per_page};

use self::cache::PathCache;
use self::estimate::{Path, PathList};
use self::selectivity::Selectivity;
use crate::plan::query::KeyCondition;

/// The ways to the rows of one table.
#[derive(Clone, Debug, PartialEq)]
pub struct AccessPaths {
    /// The share of rows that pass all conditions.
    selectivity: Selectivity,
    /// Operators that all conditions call for a row.
    operator_calls: f64,
    /// The order wanted, without what is the same in all rows: what is known of the values of each key.
    sort_keys: Vec<NDistinct>,
    /// Where each of those keys is in `ORDER BY`.
    sort_key_positions: Vec<usize>,
    /// Those through indexes, in the order in which the planner tries them.
    pub index_paths: Vec<IndexPath>,
    cache: PathCache,
}

/// How many different values a sort key is taken to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NDistinct {
    /// As many as rows.
    Unique,
    /// Two.
    Bool,
    /// It is not known.
    Unknown,
}

/// A way through an index.
#[derive(Clone, Debug, PartialEq)]
pub struct IndexPath {
    /// The index, by its position in the table.
    pub index: usize,
    /// Conditions on its keys, in the order of the keys.
    pub keys: Vec<KeyCondition>,
    /// The share of rows between the ends of the search in the index.
    scan_selectivity: Selectivity,
    /// The share of rows that pass all conditions on keys, and are in the index.
    index_selectivity: Selectivity,
    /// Each key is compared with one value, and the index is unique.
    is_unique_lookup: bool,
    /// How many searches there are: a list of values needs one for each.
    searches: f64,
    /// As far as they begin in different places.
    distinct_searches: f64,
    /// Operators to compute what keys are compared with.
    operand_calls: f64,
    /// Operators of the conditions that the index does not answer.
    filter_calls: f64,
    /// Entries of a page of a partial index.
    partial_density: Option<usize>,
    /// A B-tree.
    is_btree: bool,
    /// How many keys of the order are given by the index, and by the index backwards.
    sorted_keys: (usize, usize),
    /// There is a reason to try it without any condition on its keys: it is partial.
    always_considered: bool,
}

/// How large a table is when a statement is planned.
#[derive(Clone, Debug)]
pub struct Sizes {
    /// Pages that the planner reckons with.
    pub pages: f64,
    /// Rows that it takes the table to have.
    pub rows: f64,
    /// Pages of the index of each of [`Ways::list`].
    pub index_pages: Vec<f64>,
}

/// What is wanted of the rows.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ScanRequirements {
    /// `LIMIT`.
    pub limit: Option<f64>,
    /// `OFFSET`.
    pub offset: f64,
    /// The share of rows that will be asked for, if it is below 1, or their number; 0: all.
    pub tuple_fraction: f64,
    /// The rows are locked one by one.
    pub locks_rows: bool,
}

/// The way chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BestPath {
    /// Which.
    pub scan: ScanKind,
    /// How many keys of `ORDER BY` the rows are sorted by already: all, none, or some, by which they
    /// come in groups that are sorted.
    pub sorted_keys: usize,
}

/// The way chosen, and what the planner expects of it.
#[derive(Clone, Copy, Debug)]
pub struct CostedPath {
    /// Which.
    pub path: BestPath,
    /// What it costs until the first row comes.
    pub startup: f64,
    /// What it costs to get all the rows wanted.
    pub total: f64,
    /// How many rows pass the conditions.
    pub rows: f64,
}

impl AccessPaths {
    /// The sizes of a table that has so many pages, whose indexes have `index_pages`.
    pub fn sizes(
        &self,
        table: &crate::plan::catalog::Table,
        pages: usize,
        index_pages: impl Fn(usize) -> usize,
    ) -> Sizes {
        let list = self.index_paths.iter();
        Sizes {
            pages: size::assumed_pages(table, pages) as f64,
            rows: size::assumed_rows(table, pages),
            index_pages: list
                .map(|index_path| index_pages(index_path.index) as f64)
                .collect(),
        }
    }

    /// The way that costs least, with what it costs.
    pub fn estimate(
        &self,
        sizes: &Sizes,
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
        let rows = clamp_rows(sizes.rows * self.selectivity.for_rows(sizes.rows));
        let mut scans = PathList::new(fraction > 0.0);
        scans.add(Path::sequential(self, sizes, rows));
        let mut best: Option<Path> = None;
        for (at, index_path) in self.index_paths.iter().enumerate() {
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
            let selects = index_path.index_selectivity.for_rows(sizes.rows) < 1.0;
            let is_candidate = !index_path.keys.is_empty() || index_path.always_considered;
            if is_candidate && (forward == 0 || selects) {
                let bitmap = Path::bitmap(self, at, &base, sizes, rows);
                if best.is_none_or(|b| bitmap.is_cheaper_bitmap(&b)) {
                    best = Some(bitmap);
                }
            }
        }
        if let Some(bitmap) = best {
            scans.add(bitmap);
        }
        if keys > 0 {
            scans = scans.with_sort(self, sizes, keys, requirements);
        }
        let chosen = scans.with_limit(requirements).cheapest(fraction);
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

/// A number of rows as the planner rounds it.
fn clamp_rows(rows: f64) -> f64 {
    rows.round_ties_even().max(1.0)
}
