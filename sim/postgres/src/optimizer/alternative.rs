//! The kinds of alternative plan, their names, and the settings that force them on a real server.

use std::fmt;
use std::sync::Arc;

use rowlock_sql_postgres::plan::cost::PlannerSettings;

/// A way to run a statement other than its default plan.
///
/// An alternative applies to all parts of the statement, including its functions and triggers,
/// because the settings that force it on a real server do.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Alternative {
    /// A subquery that locks rows is the inner side of a nested loop, and is not materialized.
    SubqueryPerRow,
    /// Such a subquery runs once.
    SubqueryOnce,
    /// No index is used. The name is that of a table for which this makes a difference.
    SeqScan(Arc<str>),
    /// The named index is scanned in key order.
    IndexScan(Arc<str>),
    /// The named index is read with a bitmap scan.
    BitmapScan(Arc<str>),
    /// The `FROM` item with this alias is the outermost side of the join.
    JoinOrder(Arc<str>),
    /// Rows are grouped and deduplicated by sorting.
    SortedGroups,
    /// Rows whose order depends on a hash table or an unstable sort are in the opposite order.
    Reversed,
}

impl fmt::Display for Alternative {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Alternative::SubqueryPerRow => f.write_str("subquery rescanned for each row"),
            Alternative::SubqueryOnce => f.write_str("subquery run once"),
            Alternative::SeqScan(table) => write!(f, "sequential scan on {table}"),
            Alternative::IndexScan(index) => write!(f, "index scan using {index}"),
            Alternative::BitmapScan(index) => write!(f, "bitmap scan using {index}"),
            Alternative::JoinOrder(alias) => write!(f, "join starting with {alias}"),
            Alternative::SortedGroups => f.write_str("grouping by sorting"),
            Alternative::Reversed => f.write_str("reverse order of ties and unordered rows"),
        }
    }
}

impl Alternative {
    /// Returns the alternative that is displayed as `name`.
    pub(crate) fn parse(name: &str) -> Option<Alternative> {
        // A quoted identifier may contain spaces, so the object's name may start at any of them.
        let objects = name.match_indices(' ').map(|(at, _)| &name[at + 1..]);
        let with_object = objects.flat_map(|object| {
            [
                Alternative::SeqScan,
                Alternative::IndexScan,
                Alternative::BitmapScan,
                Alternative::JoinOrder,
            ]
            .map(|kind| kind(object.into()))
        });
        [
            Alternative::SubqueryPerRow,
            Alternative::SubqueryOnce,
            Alternative::SortedGroups,
            Alternative::Reversed,
        ]
        .into_iter()
        .chain(with_object)
        .find(|alternative| alternative.to_string() == name)
    }

    /// Returns whether a statement runs the same way under both alternatives.
    pub(crate) fn is_same_plan(&self, other: &Alternative) -> bool {
        match (self, other) {
            (Alternative::SeqScan(_), Alternative::SeqScan(_)) => true,
            _ => self == other,
        }
    }

    /// Returns whether a server with these settings may choose the plan.
    pub(crate) fn is_enabled(&self, settings: &PlannerSettings) -> bool {
        match self {
            Alternative::SubqueryPerRow => settings.nestloop,
            Alternative::SeqScan(_) => settings.seqscan,
            Alternative::IndexScan(_) => settings.indexscan,
            Alternative::BitmapScan(_) => settings.bitmapscan,
            Alternative::SortedGroups => settings.sort,
            Alternative::SubqueryOnce | Alternative::JoinOrder(_) | Alternative::Reversed => true,
        }
    }

    /// Disables the methods that the plan does not use.
    pub(crate) fn restrict(&self, settings: &mut PlannerSettings) {
        match self {
            Alternative::SeqScan(_) | Alternative::SubqueryPerRow => {
                settings.indexscan = false;
                settings.bitmapscan = false;
            }
            Alternative::IndexScan(_) => {
                settings.seqscan = false;
                settings.bitmapscan = false;
            }
            Alternative::BitmapScan(_) => {
                settings.seqscan = false;
                settings.indexscan = false;
            }
            Alternative::SubqueryOnce => settings.nestloop = false,
            Alternative::SortedGroups => settings.hashagg = false,
            Alternative::JoinOrder(_) | Alternative::Reversed => {}
        }
    }
}

/// The parameters that make a real server use a plan. Each is set to `off`, or to 0 if it is a
/// cost.
pub(crate) type Forcing = &'static [&'static str];

/// Forces sequential scans.
pub(crate) const SEQ_SCAN: Forcing = &["enable_indexscan", "enable_bitmapscan"];
/// Forces the cheapest index scan.
pub(crate) const INDEX_SCAN: Forcing = &["enable_seqscan", "enable_bitmapscan"];
/// Forces the cheapest index scan that provides the requested order.
pub(crate) const ORDERED_INDEX_SCAN: Forcing =
    &["enable_seqscan", "enable_bitmapscan", "enable_sort"];
/// Forces the cheapest bitmap scan.
pub(crate) const BITMAP_SCAN: Forcing = &["enable_seqscan", "enable_indexscan"];
/// Forces grouping by sorting.
pub(crate) const SORTED_GROUPS: Forcing = &["enable_hashagg"];
/// Forces a join that reads each side once.
pub(crate) const NO_NESTED_LOOP: Forcing = &["enable_nestloop"];
/// Forces a nested loop that looks up the inner rows in an index.
pub(crate) const INDEX_NESTED_LOOP: Forcing = &[
    "enable_hashjoin",
    "enable_mergejoin",
    "enable_seqscan",
    "enable_material",
];
/// Forces a nested loop over sequential scans, with the first `FROM` item on the outer side and no
/// materialization. All plans then cost nothing, so the planner keeps the first that it considers.
pub(crate) const WRITTEN_NESTED_LOOP: Forcing = &[
    "enable_indexscan",
    "enable_bitmapscan",
    "enable_hashjoin",
    "enable_mergejoin",
    "seq_page_cost",
    "cpu_tuple_cost",
    "cpu_operator_cost",
];
/// Like [`WRITTEN_NESTED_LOOP`], but forces a hash join, which reads the inner side once.
pub(crate) const WRITTEN_HASH_JOIN: Forcing = &[
    "enable_indexscan",
    "enable_bitmapscan",
    "enable_nestloop",
    "enable_mergejoin",
    "seq_page_cost",
    "cpu_tuple_cost",
    "cpu_operator_cost",
];
