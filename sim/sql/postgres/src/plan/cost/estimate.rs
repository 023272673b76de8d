//! Cost estimates for access paths, and the rules by which the planner keeps or discards a path.
//! Follows PostgreSQL's `costsize.c` and `add_path`.

use super::selectivity::DISTINCT;
use super::{
    AccessPaths, IndexPath, NDistinct, PlannerSettings, ScanRequirements, Sizes, clamp_rows,
};

/// The cost that is added for each use of a disabled method (`disable_cost`).
const DISABLED: f64 = 1.0e10;
/// The cost of descending through one index page, in multiples of `cpu_operator_cost`.
const DESCENT: f64 = 50.0;
/// Costs whose ratio is below this factor are treated as equal (`STD_FUZZ_FACTOR`).
const FUZZ_FACTOR: f64 = 1.01;

/// The kind of scan that reads a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanKind {
    /// A sequential scan.
    Sequential,
    /// An index scan, which returns rows in index order.
    Index {
        /// The position of the index path in [`AccessPaths::index_paths`].
        path: usize,
        /// Whether the index is scanned backward.
        backward: bool,
    },
    /// A bitmap scan, which returns the matching rows in physical order.
    Bitmap {
        /// The position of the index path.
        path: usize,
    },
    /// A bitmap scan of the union of the paths for the arms of an `OR`.
    BitmapOr,
}

/// An access path with its estimated costs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Path {
    pub(super) scan_kind: ScanKind,
    pub(super) startup: f64,
    pub(super) total: f64,
    rows: f64,
    /// The number of leading `ORDER BY` keys that the output is sorted by.
    pub(super) sorted_keys: usize,
    /// The number of those keys that the scan provides without a sort.
    pub(super) presorted_keys: usize,
}

/// The estimated costs and selectivity of an index search.
pub(super) struct IndexCosts {
    startup: f64,
    total: f64,
    selectivity: f64,
}

/// Estimates the number of table pages read to fetch `rows` rows in random order (the
/// Mackert-Lohman formula).
fn pages_fetched(rows: f64, pages: f64) -> f64 {
    let pages = pages.max(1.0);
    let fetched = 2.0 * pages * rows / (2.0 * pages + rows);
    if fetched >= pages {
        pages
    } else {
        fetched.ceil()
    }
}

/// Estimates the costs of searching an index.
pub(super) fn index_costs(index_path: &IndexPath, sizes: &Sizes<'_>, at: usize) -> IndexCosts {
    let costs = &sizes.input.settings;
    let pages = sizes.index_pages[at];
    let tuples = match index_path.partial_density {
        // The first page of an index holds no entries.
        Some(entries) => (entries as f64 * (pages - 1.0)).min(sizes.rows),
        None => sizes.rows,
    };
    let selectivity = index_path.index_selectivity.estimate(sizes);
    let index_tuples = match (index_path.is_unique_lookup, index_path.is_btree) {
        (true, _) => 1.0,
        (_, true) => (index_path.scan_selectivity.estimate(sizes) * sizes.rows
            / index_path.distinct_searches)
            .round_ties_even(),
        (_, false) => selectivity * sizes.rows / index_path.searches,
    };
    let index_tuples = if index_tuples <= 0.0 {
        (selectivity * sizes.rows / index_path.searches).round_ties_even()
    } else {
        index_tuples
    };
    let index_tuples = index_tuples.min(tuples).max(1.0);
    let leaves = if pages > 1.0 && tuples > 1.0 {
        (index_tuples * pages / tuples).ceil()
    } else {
        1.0
    };
    let read = if index_path.searches > 1.0 {
        pages_fetched(leaves * index_path.searches, pages)
    } else {
        leaves
    };
    let operands = index_path.operand_calls * costs.cpu_operator_cost;
    let mut startup = operands;
    let per_entry =
        costs.cpu_index_tuple_cost + costs.cpu_operator_cost * index_path.keys.len() as f64;
    let mut total =
        read * costs.random_page_cost + operands + index_tuples * index_path.searches * per_entry;
    if index_path.is_btree {
        if tuples > 1.0 {
            let descent = tuples.log2().ceil() * costs.cpu_operator_cost;
            startup += descent;
            total += index_path.searches * descent;
        }
        let height = if pages > 2.0 { 1.0 } else { 0.0 };
        let descent = (height + 1.0) * DESCENT * costs.cpu_operator_cost;
        startup += descent;
        total += index_path.searches * descent;
    }
    IndexCosts {
        startup,
        total,
        selectivity,
    }
}

/// Estimates the costs of searching for every arm of an `OR`, if each has an index path.
pub(super) fn union_costs(paths: &AccessPaths, sizes: &Sizes<'_>, rows: f64) -> Option<IndexCosts> {
    let arms = paths.index_paths.iter().enumerate();
    let arms = arms.filter(|(_, path)| path.is_or_arm && sizes.input.only_index.is_none());
    arms.map(|(at, path)| index_costs(path, sizes, at))
        .reduce(|a, b| IndexCosts {
            startup: a.startup,
            total: a.total + b.total + 0.1 * sizes.input.settings.cpu_operator_cost * rows,
            selectivity: (a.selectivity + b.selectivity).min(1.0),
        })
}

/// Returns the extra cost of a method that may be disabled.
fn penalty(is_enabled: bool) -> f64 {
    if is_enabled { 0.0 } else { DISABLED }
}

impl Path {
    /// Costs a sequential scan.
    pub(super) fn sequential(paths: &AccessPaths, sizes: &Sizes<'_>, rows: f64) -> Path {
        let costs = &sizes.input.settings;
        let startup = penalty(costs.seqscan);
        let per_row = costs.cpu_tuple_cost + costs.cpu_operator_cost * paths.operator_calls;
        Path {
            scan_kind: ScanKind::Sequential,
            startup,
            total: startup + sizes.pages * costs.seq_page_cost + per_row * sizes.rows,
            rows,
            sorted_keys: 0,
            presorted_keys: 0,
        }
    }

    /// Costs an index scan.
    pub(super) fn index_scan(
        index_path: &IndexPath,
        scan_kind: ScanKind,
        index: &IndexCosts,
        sizes: &Sizes<'_>,
        rows: f64,
        sorted: usize,
    ) -> Path {
        let fetched = clamp_rows(index.selectivity * sizes.rows);
        let costs = &sizes.input.settings;
        // Without statistics, the planner assumes no correlation between index order and physical
        // order.
        let correlation = index_path
            .correlated_column
            .and_then(|(column, share)| Some(sizes.column(column)?.correlation * share))
            .unwrap_or(0.0);
        let scattered = pages_fetched(fetched, sizes.pages) * costs.random_page_cost;
        let adjacent = match (index.selectivity * sizes.pages).ceil() {
            pages if pages > 0.0 => costs.random_page_cost + (pages - 1.0) * costs.seq_page_cost,
            _ => 0.0,
        };
        let read = scattered + correlation * correlation * (adjacent - scattered);
        let per_row = costs.cpu_tuple_cost + costs.cpu_operator_cost * index_path.filter_calls;
        Path {
            scan_kind,
            startup: penalty(costs.indexscan) + index.startup,
            total: penalty(costs.indexscan) + index.total + read + per_row * fetched,
            rows,
            sorted_keys: sorted,
            presorted_keys: sorted,
        }
    }

    /// Costs a bitmap scan.
    pub(super) fn bitmap(
        paths: &AccessPaths,
        scan_kind: ScanKind,
        index: &IndexCosts,
        sizes: &Sizes<'_>,
        rows: f64,
    ) -> Path {
        let fetched = clamp_rows(index.selectivity * sizes.rows);
        let costs = &sizes.input.settings;
        let pages = sizes.pages.max(1.0);
        let read = pages_fetched(fetched, pages);
        let per_page = if read >= 2.0 {
            costs.random_page_cost
                - (costs.random_page_cost - costs.seq_page_cost) * (read / pages).sqrt()
        } else {
            costs.random_page_cost
        };
        // Building the bitmap adds a small cost per qualifying row.
        let startup =
            penalty(costs.bitmapscan) + index.total + 0.1 * costs.cpu_operator_cost * rows;
        let per_row = costs.cpu_tuple_cost + costs.cpu_operator_cost * paths.operator_calls;
        Path {
            scan_kind,
            startup,
            total: startup + read * per_page + per_row * fetched,
            rows,
            sorted_keys: 0,
            presorted_keys: 0,
        }
    }

    /// Returns whether the planner prefers this bitmap path to `other`.
    pub(super) fn is_cheaper_bitmap(&self, other: &Path) -> bool {
        self.total < other.total
    }

    /// Adds a full sort on the requested keys.
    fn sort(self, costs: &PlannerSettings, keys: usize, requirements: &ScanRequirements) -> Path {
        let (startup, run) = sort_costs(costs, self.rows, requirements);
        let startup = startup + penalty(costs.sort);
        Path {
            startup: self.total + startup,
            total: self.total + startup + run,
            sorted_keys: keys,
            presorted_keys: 0,
            ..self
        }
    }

    /// Adds an incremental sort, which sorts each group of rows that are equal in the presorted
    /// keys.
    fn incremental_sort(
        self,
        paths: &AccessPaths,
        sizes: &Sizes<'_>,
        keys: usize,
        requirements: &ScanRequirements,
    ) -> Path {
        let costs = &sizes.input.settings;
        let rows = self.rows.max(2.0);
        let groups = paths
            .estimate_groups(self.sorted_keys, sizes, self.rows)
            .min(rows);
        let run = self.total - self.startup;
        let (group_startup, group_run) = sort_costs(costs, rows / groups, requirements);
        let startup = group_startup + self.startup + run / groups;
        let remaining_groups = groups - 1.0;
        let mut run_cost = group_run
            + (group_run + group_startup) * remaining_groups
            + run / groups * remaining_groups;
        run_cost += (costs.cpu_tuple_cost + 2.0 * costs.cpu_operator_cost) * rows
            + 2.0 * costs.cpu_tuple_cost * groups;
        Path {
            startup,
            total: startup + run_cost,
            sorted_keys: keys,
            ..self
        }
    }

    /// Adds row locking, `OFFSET` and `LIMIT` on top of the path.
    fn limit(mut self, costs: &PlannerSettings, requirements: &ScanRequirements) -> Path {
        if requirements.locks_rows {
            self.total += costs.cpu_tuple_cost * self.rows;
        }
        let rows = self.rows;
        let run = self.total - self.startup;
        if requirements.offset > 0.0 {
            let skipped = requirements.offset.min(rows);
            self.startup += run * skipped / rows;
            self.rows = (self.rows - skipped).max(1.0);
        }
        if let Some(limit) = requirements.limit {
            let count = limit.max(1.0).min(self.rows);
            self.total = self.startup + run * count / rows;
            self.rows = count;
        }
        self
    }
}

/// Returns the startup cost and the run cost of sorting `rows` rows.
fn sort_costs(costs: &PlannerSettings, rows: f64, requirements: &ScanRequirements) -> (f64, f64) {
    let rows = rows.max(2.0);
    let retained_rows = match requirements.limit {
        Some(limit) if limit + requirements.offset < rows => limit.max(1.0) + requirements.offset,
        _ => rows,
    };
    let compared = if rows > 2.0 * retained_rows {
        2.0 * retained_rows
    } else {
        rows
    };
    (
        2.0 * costs.cpu_operator_cost * rows * compared.log2(),
        costs.cpu_operator_cost * rows,
    )
}

impl AccessPaths {
    /// Estimates the number of groups that the first `keys` sort keys form among `rows` rows.
    fn estimate_groups(&self, keys: usize, sizes: &Sizes<'_>, rows: f64) -> f64 {
        let mut product = 1.0;
        let mut max_distinct: f64 = 1.0;
        let mut counted = 0;
        for n_distinct in &self.sort_keys[..keys] {
            let values = match n_distinct {
                NDistinct::Unique => sizes.rows,
                NDistinct::Bool => 2.0,
                NDistinct::Unknown => DISTINCT.min(sizes.rows),
            };
            product *= values;
            max_distinct = max_distinct.max(values);
            counted += 1;
        }
        let mut limit = sizes.rows;
        if counted > 1 {
            limit = (limit * 0.1).max(max_distinct).min(sizes.rows);
        }
        let mut values = product.min(limit);
        if rows < sizes.rows {
            let missed = (sizes.rows - rows) / sizes.rows;
            values *= 1.0 - missed.powf(sizes.rows / values);
        }
        clamp_rows(values).min(rows.max(1.0)).max(1.0)
    }
}

/// The candidate paths that the planner keeps.
pub(super) struct PathList {
    list: Vec<Path>,
    /// Whether startup cost is compared as well as total cost.
    consider_startup: bool,
}

#[derive(PartialEq, Eq)]
enum CostComparison {
    Equal,
    Better,
    Worse,
    Different,
}

impl PathList {
    pub(super) fn new(consider_startup: bool) -> PathList {
        PathList {
            list: Vec::with_capacity(4),
            consider_startup,
        }
    }

    fn compare(&self, a: &Path, b: &Path, fuzz: f64) -> CostComparison {
        if a.total > b.total * fuzz {
            return if self.consider_startup && b.startup > a.startup * fuzz {
                CostComparison::Different
            } else {
                CostComparison::Worse
            };
        }
        if b.total > a.total * fuzz {
            return if self.consider_startup && a.startup > b.startup * fuzz {
                CostComparison::Different
            } else {
                CostComparison::Better
            };
        }
        if a.startup > b.startup * fuzz {
            return CostComparison::Worse;
        }
        if b.startup > a.startup * fuzz {
            return CostComparison::Better;
        }
        CostComparison::Equal
    }

    /// Adds a path unless an existing one dominates it, and removes the paths that it dominates
    /// (`add_path`).
    pub(super) fn add(&mut self, new: Path) {
        let mut accepted = true;
        let mut insert_at = 0;
        let mut at = 0;
        while at < self.list.len() {
            let old = self.list[at];
            let costs = self.compare(&new, &old, FUZZ_FACTOR);
            let mut remove = false;
            let order = new.sorted_keys.cmp(&old.sorted_keys);
            match costs {
                CostComparison::Different => {}
                CostComparison::Equal if order.is_gt() => remove = true,
                CostComparison::Equal if order.is_lt() => accepted = false,
                CostComparison::Equal => match self.compare(&new, &old, 1.000_000_000_1) {
                    CostComparison::Better => remove = true,
                    _ => accepted = false,
                },
                CostComparison::Better => remove = order.is_ge(),
                CostComparison::Worse => accepted = order.is_gt(),
            }
            if remove {
                self.list.remove(at);
            } else {
                if new.total >= old.total {
                    insert_at = at + 1;
                }
                at += 1;
            }
            if !accepted {
                return;
            }
        }
        self.list.insert(insert_at.min(self.list.len()), new);
    }

    fn cheapest_total(&self) -> Path {
        let mut best = self.list[0];
        for path in &self.list[1..] {
            let order = best
                .total
                .total_cmp(&path.total)
                .then(best.startup.total_cmp(&path.startup));
            if order.is_gt() || (order.is_eq() && path.sorted_keys > best.sorted_keys) {
                best = *path;
            }
        }
        best
    }

    /// Returns paths that produce the requested order, adding a sort where necessary.
    pub(super) fn with_sort(
        self,
        paths: &AccessPaths,
        sizes: &Sizes<'_>,
        keys: usize,
        requirements: &ScanRequirements,
    ) -> PathList {
        let mut sorted = PathList::new(self.consider_startup);
        let cheapest = self.cheapest_total().scan_kind;
        for path in self.list {
            if path.sorted_keys == keys {
                sorted.add(path);
                continue;
            }
            let is_incremental = path.sorted_keys > 0 && sizes.input.settings.incremental_sort;
            if path.scan_kind == cheapest && !(is_incremental && paths.skips_full_sort) {
                sorted.add(path.sort(&sizes.input.settings, keys, requirements));
            }
            if is_incremental {
                sorted.add(path.incremental_sort(paths, sizes, keys, requirements));
            }
        }
        sorted
    }

    /// Returns the paths with row locking and `LIMIT` added on top.
    pub(super) fn with_limit(self, sizes: &Sizes<'_>, requirements: &ScanRequirements) -> PathList {
        let mut limited = PathList::new(self.consider_startup);
        for path in self.list {
            limited.add(path.limit(&sizes.input.settings, requirements));
        }
        limited
    }

    /// Returns the cheapest path for fetching `fraction` of the rows. A value of 1 or more is a row
    /// count.
    pub(super) fn cheapest(&self, fraction: f64) -> Path {
        let mut best = self.cheapest_total();
        let mut part = fraction;
        if part >= 1.0 {
            part /= best.rows;
        }
        if part > 0.0 && part < 1.0 {
            let cost = |p: &Path| p.startup + part * (p.total - p.startup);
            for path in &self.list {
                if cost(path) < cost(&best) {
                    best = *path;
                }
            }
        }
        best
    }
}
