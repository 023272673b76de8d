//! The plans that a server chooses for a statement at other table sizes and data distributions.
//!
//! Each alternative is the plan for the statement with one additional hint, so a replay can force it
//! on a real server. The explorer searches once per alternative, which is why a plan is listed only
//! if the server picks it unforced and if it differs from the plan in use.

use std::convert::Infallible;
use std::hash::Hash;

use rowlock_engine::world::Digest;
use rowlock_sql_mysql_sqlite::catalog::TableId;
use rowlock_sql_mysql_sqlite::exec::storage::{AccessPath, AccessPlan, SourcePlan, TieOverride};
use rowlock_sql_mysql_sqlite::plan::query::{HintKind, IndexHint, KeyOp, RangeEntry, RangeKind};

use super::access_path::{self, Candidate, Constraints, PathChooser};
use super::forcing::forcing;
use super::impossible_where::satisfies;
use super::index_merge::Merge;
use super::join_order;
use super::range::{ColumnPredicate, key_field_for};
use super::registry::PlanRegistry;
use super::sargable::sargable_predicates;
use super::switch::OptimizerSwitch;
use crate::flavor::Server;
use crate::storage::key::Key;
use crate::storage::store::Store;

/// The circumstances in which a source is read.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Execution {
    /// Whether the rows are locked.
    pub(crate) locks: bool,
    /// Whether the statement is not part of the request's text, as in a stored program.
    pub(crate) is_indirect: bool,
    /// The optimizations that the session allows.
    pub(crate) switch: OptimizerSwitch,
}

impl Execution {
    fn constraints(self) -> Constraints {
        Constraints {
            switch: self.switch,
            ..Constraints::default()
        }
    }
}

/// A deviation from the default plan of a source.
#[derive(Clone, Debug)]
pub(super) struct Variation {
    name: String,
    /// The entry that gets an index hint.
    pub(super) entry: usize,
    pub(super) hint: Hint,
    pub(super) constraints: Constraints,
}

/// An index hint that a variation adds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hint {
    /// No hint.
    None,
    /// `FORCE INDEX` for the index at this position in the table layout.
    Index(usize),
    /// `USE INDEX ()`.
    NoIndex,
}

/// Returns the name of the plan that orders ties in the given way.
pub(crate) fn tie_name(ties: TieOverride) -> String {
    let order = match ties {
        TieOverride::ScanOrder => "in scan order",
        TieOverride::Reversed => "in reverse order",
        TieOverride::Rotated(turn) => &format!("rotated by {turn}"),
    };
    format!("rows with equal sort keys {order}")
}

/// Returns the order of ties that the current request must use.
pub(crate) fn tie_override(plans: &PlanRegistry) -> Option<TieOverride> {
    let name = plans.in_use()?;
    let all = [TieOverride::ScanOrder, TieOverride::Reversed];
    let rotations = (1..=TieOverride::ROTATION_MAX).map(TieOverride::Rotated);
    all.into_iter()
        .chain(rotations)
        .find(|ties| tie_name(*ties) == name)
}

/// Returns the plan in use for a source, and the tables whose row counts influenced it. Records the
/// alternatives to that plan.
pub(crate) fn choose(
    store: &Store,
    plan: &SourcePlan<'_>,
    execution: Execution,
) -> (AccessPlan, Vec<TableId>) {
    let contents = planner_input_digest(store, plan, execution);
    let Ok(chosen) = plan.source.path_cache.get_or_choose(plan, contents, || {
        let mut counted = Vec::new();
        let variations = match store.plans.current() {
            Some(_) => variations(store, plan, execution),
            None => Vec::new(),
        };
        let in_use = store.plans.in_use();
        let chosen = match variations.iter().find(|v| Some(&*v.name) == in_use) {
            Some(variation) => variation.plan(store, plan, &mut counted),
            None => access_path::choose(store, plan, &execution.constraints(), &mut counted),
        };
        record_alternatives(store, plan, execution, &variations, &chosen);
        Ok::<_, Infallible>((chosen, counted))
    });
    chosen
}

/// Hashes everything that planning depends on besides the request for the plan: the schema, the
/// index keys of the tables with their delete marks, and the current search. Updating other columns
/// does not change the hash.
fn planner_input_digest(store: &Store, plan: &SourcePlan<'_>, execution: Execution) -> u128 {
    let mut digest = Digest::new(0x6368_6f73);
    digest.word(store.schema().stamp);
    execution.switch.hash(&mut digest);
    if let Some((search, request)) = store.plans.current() {
        // Alternatives are recorded on a cache miss, so each search needs its own entries.
        digest.word(search);
        execution.hash(&mut digest);
        if execution.is_indirect {
            request.hash(&mut digest);
        }
    }
    let subquery = join_order::simple_subquery(plan.source).map(|(.., select)| &select.source);
    let sources = std::iter::once(plan.source).chain(subquery);
    for table in sources.flat_map(join_order::stored_tables) {
        let layout = store.schema().layout(table);
        for index in layout.iter().flat_map(|layout| &layout.indexes) {
            for (key, record) in store.records(index.id).iter() {
                digest.word(u64::from(record.newest.deleted));
                key.hash(&mut digest);
            }
            // Terminator: no record's encoding starts with this word.
            digest.word(2);
        }
    }
    digest.finish128()
}

/// Records the variations whose effect differs from that of `chosen` and from each other.
fn record_alternatives(
    store: &Store,
    plan: &SourcePlan<'_>,
    execution: Execution,
    variations: &[Variation],
    chosen: &AccessPlan,
) {
    let is_alike = |a: &AccessPlan, b: &AccessPlan| {
        if execution.locks {
            (&a.order, &a.access, a.method) == (&b.order, &b.access, b.method)
                && (a.sorted == b.sorted || plan.limit.is_none())
        } else {
            row_order(store, plan, &a.access[0]) == row_order(store, plan, &b.access[0])
        }
    };
    let is_new = |v: &Variation| {
        !store
            .plans
            .is_recorded(&v.name, &forcing(store, plan, execution, v))
    };
    if chosen.impossible || !variations.iter().any(is_new) {
        return;
    }
    let mut seen = vec![chosen.clone()];
    for variation in variations {
        let other = variation.plan(store, plan, &mut Vec::new());
        if !seen.iter().any(|known| is_alike(known, &other)) {
            store
                .plans
                .record(&variation.name, forcing(store, plan, execution, variation));
            seen.push(other);
        }
    }
}

/// Returns the keys of the rows that may match a single-table source, in the order of a path.
fn row_order(store: &Store, plan: &SourcePlan<'_>, access: &AccessPath) -> Vec<Key> {
    let Some(PathChooser { layout, bounds, .. }) = join_order::standalone(store, plan, 0) else {
        return Vec::new();
    };
    // Only indexed columns are tested, because the others do not invalidate the plan cache.
    let is_testable = |b: &&ColumnPredicate| {
        b.values.is_some() && layout.indexes.iter().any(|i| i.has_full_column(b.column))
    };
    let may_match = |key: &Key| {
        let record = store.records(layout.clustered().id).get(key);
        record.is_some_and(|record| {
            bounds.iter().filter(is_testable).all(|b| {
                let collation = layout.table.columns[b.column].collation;
                let field =
                    key_field_for(layout, b.column, &record.newest.row[b.column], collation);
                satisfies(layout, b, &field)
            })
        })
    };
    let records = store.records(layout.index_for(access.index).id).iter();
    let live = records.filter(|(_, record)| !record.newest.deleted);
    let keys = live.map(|(key, record)| record.row_key.as_ref().unwrap_or(key));
    keys.filter(|key| may_match(key)).cloned().collect()
}

impl Variation {
    fn plan(&self, store: &Store, plan: &SourcePlan<'_>, counted: &mut Vec<TableId>) -> AccessPlan {
        let mut source = plan.source.clone();
        let hints = &mut source.range[self.entry].hints;
        let (kind, indexes) = match self.hint {
            Hint::None => return access_path::choose(store, plan, &self.constraints, counted),
            Hint::NoIndex => (HintKind::Use, Vec::new()),
            Hint::Index(index) => {
                let chooser = join_order::standalone(store, plan, self.entry);
                let declared = chooser.and_then(|chooser| chooser.layout.indexes[index].declared);
                (HintKind::Force, declared.into_iter().collect())
            }
        };
        *hints = vec![IndexHint { kind, indexes }];
        let hinted = SourcePlan {
            source: &source,
            ..*plan
        };
        access_path::choose(store, &hinted, &self.constraints, counted)
    }
}

/// Returns the plausible variations of a source. They depend only on the statement and the schema.
fn variations(store: &Store, plan: &SourcePlan<'_>, execution: Execution) -> Vec<Variation> {
    let range = &plan.source.range;
    // A consistent read depends on its plan only through the order of its rows. With `ORDER BY`,
    // that leaves the order of ties, which the executor reports.
    let is_unordered = plan.exposes_row_order && plan.order.is_empty() && range.len() == 1;
    if !execution.locks && !is_unordered {
        return Vec::new();
    }
    let place = match (execution.is_indirect, plan.read_context.depth) {
        (true, _) => " in a stored program",
        (false, 0) => "",
        (false, _) => " in a subquery",
    };
    let mut found = Vec::new();
    let mut add = |name: String, entry, hint, constraints| {
        found.push(Variation {
            name: name + place,
            entry,
            hint,
            constraints,
        });
    };
    let usual = || execution.constraints();
    if execution.locks
        && let Some((at, condition, _)) = join_order::simple_subquery(plan.source)
    {
        let alias = &range[0].alias;
        let per_row = Constraints {
            subquery_first: Some(false),
            ..usual()
        };
        add(
            format!("subquery run for each row of {alias}"),
            0,
            Hint::None,
            per_row,
        );
        let is_sargable = sargable_predicates(store, plan, 0, 0)
            .iter()
            .any(|b| b.condition == at);
        if let Some(index) = lookup_index(store, plan, 0, condition.column.as_slice())
            && is_sargable
        {
            let first = Constraints {
                subquery_first: Some(true),
                ..usual()
            };
            add(
                format!("subquery run before {alias} is read"),
                0,
                Hint::Index(index),
                first,
            );
        }
    }
    let is_pair = join_order::is_costed_pair(store, plan);
    for (entry, RangeEntry { alias, .. }) in range.iter().enumerate() {
        if is_pair && let Some(hint) = hint_for_inner(store, plan, 1 - entry) {
            let constraints = Constraints {
                first: Some(entry),
                ..usual()
            };
            add(
                format!("{alias} first in the join"),
                1 - entry,
                hint,
                constraints,
            );
        }
        let bounds = sargable_predicates(store, plan, entry, 0);
        let Some(mut chooser) = PathChooser::new(store, plan, entry, bounds) else {
            continue;
        };
        chooser.switch = execution.switch;
        let mut hints = chooser.plausible_hints();
        if range.len() > 1 {
            // Without its index, a table of a join usually moves to another place in the order.
            hints.retain(|hint| matches!(hint, Hint::Index(1..)));
        }
        for hint in hints {
            let name = match hint {
                Hint::Index(index) => {
                    format!("index {} on {alias}", chooser.layout.indexes[index].name)
                }
                Hint::NoIndex | Hint::None => format!("full scan of {alias}"),
            };
            add(name, entry, hint, usual());
        }
        let merges = execution.locks.then(|| chooser.plausible_merges());
        for merge in merges.into_iter().flatten() {
            let name = chooser.merge_name(&merge);
            let merge = Some((entry, merge));
            add(name, entry, Hint::None, Constraints { merge, ..usual() });
        }
    }
    found
}

/// Returns the index through which an entry's rows are looked up by `columns`.
fn lookup_index(
    store: &Store,
    plan: &SourcePlan<'_>,
    entry: usize,
    columns: &[usize],
) -> Option<usize> {
    let chooser = join_order::standalone(store, plan, entry)?;
    join_order::lookup_index(&chooser, columns).map(|(index, _)| index)
}

/// Returns the hint that makes the second entry of a pair use an index for the join condition, or
/// `None` if it has no such index. The server builds one on a derived table.
fn hint_for_inner(store: &Store, plan: &SourcePlan<'_>, inner: usize) -> Option<Hint> {
    if !matches!(plan.source.range[inner].kind, RangeKind::Table(_)) {
        return Some(Hint::None);
    }
    let columns = join_order::join_columns(store, plan, inner);
    lookup_index(store, plan, inner, &columns).map(Hint::Index)
}

impl PathChooser<'_> {
    /// Returns a hint for each access path that the server chooses for some contents of the table.
    fn plausible_hints(&self) -> Vec<Hint> {
        let paths = self.candidates();
        if self.reads_by_unique_key(&paths) {
            return Vec::new();
        }
        let is_ordered = |path: &Candidate| self.wants_order && self.provides_order(path);
        let useful = paths.iter().filter(|path| self.is_useful(path, &paths));
        let mut hints: Vec<Hint> = useful.map(|path| Hint::Index(path.index)).collect();
        let in_order = |index: &usize| self.wants_order && self.in_order(*index, 0).is_some();
        let ordered: Vec<usize> = self.allowed.iter().copied().filter(in_order).collect();
        let can_switch = paths.is_empty()
            || (self.reads
                && self.switch.prefers_ordering_index()
                && !paths.iter().any(is_ordered));
        if self.plan.limit.is_some() && can_switch {
            hints.extend(ordered.iter().map(|index| Hint::Index(*index)));
        }
        let sorts_by_clustered_index = self.reads && ordered.contains(&0);
        let scans = match &paths[..] {
            [] => self.may_merge_indexes() || self.may_sort_whole_table(&ordered),
            _ if sorts_by_clustered_index && self.server == Server::MariaDb118 && can_switch => {
                true
            }
            _ => paths.iter().all(|path| self.may_lose_to_scan(path)),
        };
        if scans && !self.forced {
            hints.push(if sorts_by_clustered_index {
                Hint::Index(0)
            } else {
                Hint::NoIndex
            });
        }
        hints.dedup();
        hints
    }

    /// Returns the index merges that the server chooses for some contents of the table.
    fn plausible_merges(&self) -> Vec<Merge> {
        let paths = self.candidates();
        if self.reads_by_unique_key(&paths) {
            return Vec::new();
        }
        let mut merges = Vec::from_iter(self.may_merge_indexes().then_some(Merge::Union));
        // An index adds nothing to another that evaluates all of its conditions.
        let is_redundant = |path: &Candidate| {
            paths.iter().any(|other| {
                path.conditions.iter().all(|c| other.conditions.contains(c))
                    && (other.conditions.len() > path.conditions.len()
                        || (other.index < path.index && self.can_intersect(other)))
            })
        };
        let usable = |path: &&Candidate| self.can_intersect(path) && !is_redundant(path);
        let all: Vec<usize> = paths.iter().filter(usable).map(|path| path.index).collect();
        for (at, one) in all.iter().enumerate() {
            for other in &all[at + 1..] {
                merges.extend([None, Some(*one), Some(*other)].map(|first| {
                    let indexes = vec![*one, *other];
                    Merge::Intersection { indexes, first }
                }));
            }
        }
        if all.len() > 2 {
            merges.push(Merge::Intersection {
                indexes: all,
                first: None,
            });
        }
        merges
    }

    fn merge_name(&self, merge: &Merge) -> String {
        let alias = &self.range.alias;
        let Merge::Intersection { indexes, first } = merge else {
            return format!("index union on {alias}");
        };
        let name = |index: &usize| &*self.layout.indexes[*index].name;
        let names = indexes.iter().map(name).collect::<Vec<_>>().join(" and ");
        let start = first.map(|first| format!(", starting with {}", name(&first)));
        format!(
            "intersection of indexes {names} on {alias}{}",
            start.unwrap_or_default()
        )
    }

    /// Returns whether one of the paths reads values of a unique key, which no other plan improves on.
    fn reads_by_unique_key(&self, paths: &[Candidate]) -> bool {
        paths
            .iter()
            .any(|path| path.unique || self.looks_up_unique_keys(path))
    }

    /// Returns whether a path is the best of `paths` for some contents of the table. An index loses
    /// to one that evaluates more conditions, or the same ones in sort order.
    fn is_useful(&self, path: &Candidate, paths: &[Candidate]) -> bool {
        let is_ordered = |path: &Candidate| self.wants_order && self.provides_order(path);
        let is_inferior = paths.iter().any(|other| {
            let includes = path.conditions.iter().all(|c| other.conditions.contains(c));
            let narrower = other.conditions.len() > path.conditions.len();
            includes
                && match (is_ordered(path), is_ordered(other)) {
                    (true, false) => false,
                    (false, true) => narrower || self.reads,
                    _ => narrower,
                }
        });
        !is_inferior && !self.uses_subquery(path)
    }

    /// Returns whether the table may be read by an index merge, which the server gives up if its
    /// branches match most of the rows.
    fn may_merge_indexes(&self) -> bool {
        self.switch.merges_indexes() && self.range.conditions.iter().any(|c| c.op == KeyOp::Union)
    }

    /// Returns whether a path looks up the values of a subquery.
    fn uses_subquery(&self, path: &Candidate) -> bool {
        let mut conditions = path.conditions.iter();
        conditions.any(|at| self.range.conditions[*at].subquery.is_some())
    }

    /// Returns whether a path reads a list of values of a unique key.
    fn looks_up_unique_keys(&self, path: &Candidate) -> bool {
        let index = &self.layout.indexes[path.index];
        let is_listed = |column: &usize| {
            let mut of_column = self.bounds.iter().filter(|b| b.column == *column);
            of_column.any(|b| {
                matches!(b.op, KeyOp::Eq | KeyOp::In)
                    && self.range.conditions[b.condition].subquery.is_none()
            })
        };
        index.unique
            && index.columns[..index.declared_columns]
                .iter()
                .all(is_listed)
    }

    /// Returns whether the server prefers a full scan to a path that matches many of the rows.
    fn may_lose_to_scan(&self, path: &Candidate) -> bool {
        // MySQL keeps `ref` access until nearly all rows match, when a scan locks little more.
        let is_ref = path.by_equality && self.server == Server::MySql;
        // A `LIMIT` makes the servers favor an index, unless a query must sort anyway.
        let stops_early = self.plan.limit.is_some()
            && (!self.reads || !self.wants_order || self.provides_order(path));
        !(is_ref || stops_early || self.needs_no_lookup(path.index) || self.uses_subquery(path))
    }

    /// Returns whether the server sorts a table that has more rows than the `LIMIT`, although one
    /// of the `ordered` indexes would avoid that.
    fn may_sort_whole_table(&self, ordered: &[usize]) -> bool {
        let smallest_limit = match self.server {
            Server::MySql if !self.reads => 1,
            Server::MySql | Server::MariaDb1011 => 2,
            Server::MariaDb118 => 11,
        };
        self.plan.limit.is_some_and(|limit| limit >= smallest_limit)
            && !ordered.is_empty()
            && !ordered.iter().any(|index| self.needs_no_lookup(*index))
    }
}
