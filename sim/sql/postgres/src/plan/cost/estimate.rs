//! What a way costs, and which of several the planner keeps.

use super::selectivity::DISTINCT;
use super::{AccessPaths, IndexPath, NDistinct, ScanRequirements, Sizes, clamp_rows};

const SEQ_PAGE: f64 = 1.0;
const RANDOM_PAGE: f64 = 4.0;
const CPU_TUPLE: f64 = 0.01;
const CPU_INDEX_TUPLE: f64 = 0.005;
const CPU_OPERATOR: f64 = 0.0025;
/// Comparing two rows in a sort.
const COMPARISON: f64 = 2.0 * CPU_OPERATOR;
/// A page of an index that is passed on the way down, in operators.
const DESCENT: f64 = 50.0;
/// Costs that differ by less count as equal.
const FUZZ_FACTOR: f64 = 1.01;

/// How rows are reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanKind {
    /// The table, from end to end.
    Sequential,
    /// A way through an index (by its number in [`Ways::list`]), in the order of the index.
    Index {
        /// Which.
        path: usize,
        /// From its end.
        backward: bool,
    },
    /// A bitmap of what an index finds: in physical order.
    Bitmap {
        /// Which.
        path: usize,
    },
}

/// A way with its costs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Path {
    pub(super) scan_kind: ScanKind,
    pub(super) startup: f64,
    pub(super) total: f64,
    rows: f64,
    /// How many keys of the order it gives.
    pub(super) sorted_keys: usize,
    /// How many of those need no sort.
    pub(super) presorted_keys: usize,
}

/// What the search in an index costs.
pub(super) struct IndexCosts {
    startup: f64,
    total: f64,
    selectivity: f64,
}

/// Pages of a table fetched for so many rows in no order (Mackert and Lohman).
fn pages_fetched(rows: f64, pages: f64) -> f64 {
    let pages = pages.max(1.0);
    let fetched = 2.0 * pages * rows / (2.0 * pages + rows);
    match fetched >= pages {
        true => pages,
        false => fetched.ceil(),
    }
}

/// What the search in an index costs.
pub(super) fn index_costs(index_path: &IndexPath, sizes: &Sizes, at: usize) -> IndexCosts {
    let pages = sizes.index_pages[at];
    let tuples = match index_path.partial_density {
        // The first page of an index has no entries.
        Some(entries) => (entries as f64 * (pages - 1.0)).min(sizes.rows),
        None => sizes.rows,
    };
    let selectivity = index_path.index_selectivity.for_rows(sizes.rows);
    let index_tuples = match (index_path.is_unique_lookup, index_path.is_btree) {
        (true, _) => 1.0,
        (_, true) => (index_path.scan_selectivity.for_rows(sizes.rows) * sizes.rows
            / index_path.distinct_searches)
            .round_ties_even(),
        (_, false) => selectivity * sizes.rows / index_path.searches,
    };
    let index_tuples = match index_tuples <= 0.0 {
        true => (selectivity * sizes.rows / index_path.searches).round_ties_even(),
        false => index_tuples,
    };
    let index_tuples = index_tuples.min(tuples).max(1.0);
    let leaves = match pages > 1.0 && tuples > 1.0 {
        true => (index_tuples * pages / tuples).ceil(),
        false => 1.0,
    };
    let read = match index_path.searches > 1.0 {
        true => pages_fetched(leaves * index_path.searches, pages),
        false => leaves,
    };
    let operands = index_path.operand_calls * CPU_OPERATOR;
    let mut startup = operands;
    let per_entry = CPU_INDEX_TUPLE + CPU_OPERATOR * index_path.keys.len() as f64;
    let mut total = read * RANDOM_PAGE + operands + index_tuples * index_path.searches * per_entry;
    if index_path.is_btree {
        if tuples > 1.0 {
            let descent = tuples.log2().ceil() * CPU_OPERATOR;
            startup += descent;
            total += index_path.searches * descent;
        }
        let height = if pages > 2.0 { 1.0 } else { 0.0 };
        let descent = (height + 1.0) * DESCENT * CPU_OPERATOR;
        startup += descent;
        total += index_path.searches * descent;
    }
    IndexCosts {
        startup,
        total,
        selectivity,
    }
}

impl Path {
    /// From end to end.
    pub(super) fn sequential(paths: &AccessPaths, sizes: &Sizes, rows: f64) -> Path {
        let per_row = CPU_TUPLE + CPU_OPERATOR * paths.operator_calls;
        Path {
            scan_kind: ScanKind::Sequential,
            startup: 0.0,
            total: sizes.pages * SEQ_PAGE + per_row * sizes.rows,
            rows,
            sorted_keys: 0,
            presorted_keys: 0,
        }
    }

    /// Through an index in its order.
    pub(super) fn index_scan(
        index_path: &IndexPath,
        scan_kind: ScanKind,
        index: &IndexCosts,
        sizes: &Sizes,
        rows: f64,
        sorted: usize,
    ) -> Path {
        let fetched = clamp_rows(index.selectivity * sizes.rows);
        // Without statistics the order of the index says nothing about the order of the rows.
        let read = pages_fetched(fetched, sizes.pages) * RANDOM_PAGE;
        let per_row = CPU_TUPLE + CPU_OPERATOR * index_path.filter_calls;
        Path {
            scan_kind,
            startup: index.startup,
            total: index.total + read + per_row * fetched,
            rows,
            sorted_keys: sorted,
            presorted_keys: sorted,
        }
    }

    /// Through a bitmap.
    pub(super) fn bitmap(
        paths: &AccessPaths,
        at: usize,
        index: &IndexCosts,
        sizes: &Sizes,
        rows: f64,
    ) -> Path {
        let fetched = clamp_rows(index.selectivity * sizes.rows);
        let pages = sizes.pages.max(1.0);
        let read = pages_fetched(fetched, pages);
        let per_page = match read >= 2.0 {
            true => RANDOM_PAGE - (RANDOM_PAGE - SEQ_PAGE) * (read / pages).sqrt(),
            false => RANDOM_PAGE,
        };
        // A search that gives a bitmap costs a little for each row of the table that passes.
        let startup = index.total + 0.1 * CPU_OPERATOR * rows;
        let per_row = CPU_TUPLE + CPU_OPERATOR * paths.operator_calls;
        Path {
            scan_kind: ScanKind::Bitmap { path: at },
            startup,
            total: startup + read * per_page + per_row * fetched,
            rows,
            sorted_keys: 0,
            presorted_keys: 0,
        }
    }

    /// Which of two bitmaps the planner takes.
    pub(super) fn is_cheaper_bitmap(&self, other: &Path) -> bool {
        self.total < other.total
    }

    /// With a sort of everything by the keys wanted.
    fn sort(self, keys: usize, request: &ScanRequirements) -> Path {
        let (startup, run) = sort_costs(self.rows, request);
        Path {
            startup: self.total + startup,
            total: self.total + startup + run,
            sorted_keys: keys,
            presorted_keys: 0,
            ..self
        }
    }

    /// With a sort of each group that is equal in the keys that are there.
    fn incremental_sort(
        self,
        paths: &AccessPaths,
        sizes: &Sizes,
        keys: usize,
        request: &ScanRequirements,
    ) -> Path {
        let rows = self.rows.max(2.0);
        let groups = paths
            .estimate_groups(self.sorted_keys, sizes, self.rows)
            .min(rows);
        let run = self.total - self.startup;
        let (first, rest) = sort_costs(rows / groups, request);
        let startup = first + self.startup + run / groups;
        let more = groups - 1.0;
        let mut after = rest + (rest + first) * more + run / groups * more;
        after += (CPU_TUPLE + COMPARISON) * rows + 2.0 * CPU_TUPLE * groups;
        Path {
            startup,
            total: startup + after,
            sorted_keys: keys,
            ..self
        }
    }

    /// With row locks, offset and limit above.
    fn limit(mut self, request: &ScanRequirements) -> Path {
        if request.locks_rows {
            self.total += CPU_TUPLE * self.rows;
        }
        let rows = self.rows;
        let run = self.total - self.startup;
        if request.offset > 0.0 {
            let skipped = request.offset.min(rows);
            self.startup += run * skipped / rows;
            self.rows = (self.rows - skipped).max(1.0);
        }
        if let Some(limit) = request.limit {
            let count = limit.max(1.0).min(self.rows);
            self.total = self.startup + run * count / rows;
            self.rows = count;
        }
        self
    }
}

/// What sorting so many rows costs: before the first one comes, and then.
fn sort_costs(rows: f64, request: &ScanRequirements) -> (f64, f64) {
    let rows = rows.max(2.0);
    let kept = match request.limit {
        Some(limit) if limit + request.offset < rows => limit.max(1.0) + request.offset,
        _ => rows,
    };
    let compared = match rows > 2.0 * kept {
        true => 2.0 * kept,
        false => rows,
    };
    (COMPARISON * rows * compared.log2(), CPU_OPERATOR * rows)
}

impl AccessPaths {
    /// How many groups the first keys of the order make among so many rows.
    fn estimate_groups(&self, keys: usize, sizes: &Sizes, rows: f64) -> f64 {
        let mut product = 1.0;
        let mut most: f64 = 1.0;
        let mut counted = 0;
        for n_distinct in &self.sort_keys[..keys] {
            let values = match n_distinct {
                NDistinct::Unique => sizes.rows,
                NDistinct::Bool => 2.0,
                NDistinct::Unknown => DISTINCT.min(sizes.rows),
            };
            product *= values;
            most = most.max(values);
            counted += 1;
        }
        let mut limit = sizes.rows;
        if counted > 1 {
            limit = (limit * 0.1).max(most).min(sizes.rows);
        }
        let mut values = product.min(limit);
        if rows < sizes.rows {
            let missed = (sizes.rows - rows) / sizes.rows;
            values *= 1.0 - missed.powf(sizes.rows / values);
        }
        clamp_rows(values).min(rows.max(1.0)).max(1.0)
    }
}

/// The paths that the planner keeps.
pub(super) struct PathList {
    list: Vec<Path>,
    /// What it costs until the first row counts too.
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
    pub(super) fn new(startup: bool) -> PathList {
        PathList {
            list: Vec::with_capacity(4),
            consider_startup: startup,
        }
    }

    fn compare(&self, a: &Path, b: &Path, fuzz: f64) -> CostComparison {
        if a.total > b.total * fuzz {
            return match self.consider_startup && b.startup > a.startup * fuzz {
                true => CostComparison::Different,
                false => CostComparison::Worse,
            };
        }
        if b.total > a.total * fuzz {
            return match self.consider_startup && a.startup > b.startup * fuzz {
                true => CostComparison::Different,
                false => CostComparison::Better,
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

    /// Takes a path in, unless there is one that is as good in every way, and drops those that it beats.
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

    /// The paths in the order wanted: as they are, or sorted.
    pub(super) fn with_sort(
        self,
        paths: &AccessPaths,
        sizes: &Sizes,
        keys: usize,
        request: &ScanRequirements,
    ) -> PathList {
        let mut sorted = PathList::new(self.consider_startup);
        let cheapest = self.cheapest_total().scan_kind;
        for path in self.list {
            if path.sorted_keys == keys {
                sorted.add(path);
                continue;
            }
            if path.scan_kind == cheapest {
                sorted.add(path.sort(keys, request));
            }
            if path.sorted_keys > 0 {
                sorted.add(path.incremental_sort(paths, sizes, keys, request));
            }
        }
        sorted
    }

    /// The paths with row locks and limit above.
    pub(super) fn with_limit(self, request: &ScanRequirements) -> PathList {
        let mut last = PathList::new(self.consider_startup);
        for path in self.list {
            last.add(path.limit(request));
        }
        last
    }

    /// The path that is cheapest for a part of the rows.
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
