//! Inheritance and partitioning: expands a table in `FROM` to its descendants.

use std::sync::Arc;

use rowlock_engine::stack;

use super::Binder;
use super::access;
use crate::plan::catalog::{Catalog, Table};
use crate::plan::cost::{OrderKey, UNKNOWN_VALUE, build_access_paths};
use crate::plan::expr::{Compare, Expr};
use crate::plan::query::{Conjunct, From, Member, RangeKind, RescanCandidate, Source};

/// Maps each column of a table to its position in a descendant, by name. Returns `None` if the
/// mapping is the identity.
pub fn column_map(root: &Table, member: &Table) -> Option<Arc<[usize]>> {
    let map: Vec<usize> = root
        .columns
        .iter()
        .enumerate()
        .map(|(i, column)| {
            if column.dropped {
                usize::MAX
            } else {
                member.column(&column.name).unwrap_or(i)
            }
        })
        .collect();
    let same = root.columns.len() == member.columns.len()
        && map
            .iter()
            .enumerate()
            .all(|(i, at)| *at == i || *at == usize::MAX);
    (!same).then(|| map.into())
}

/// Returns a table and all its descendants in the order in which the server scans them. Inheritance
/// children are listed level by level.
pub fn descendants(catalog: &dyn Catalog, table: &Arc<Table>) -> Vec<Arc<Table>> {
    if table.partitioned.is_some() {
        // Subpartitions are expanded depth-first, in the position of their parent.
        let mut all = vec![Arc::clone(table)];
        for child in catalog.children(table.id) {
            all.extend(stack::grow(|| descendants(catalog, &child)));
        }
        return all;
    }
    let mut all = vec![Arc::clone(table)];
    let mut next = 0;
    while next < all.len() {
        for child in catalog.children(all[next].id) {
            if !all.iter().any(|candidate| candidate.id == child.id) {
                all.push(child);
            }
        }
        next += 1;
    }
    all
}

impl Binder<'_> {
    /// Fills in the access paths of a source and, for tables with children, the members to scan.
    /// `order` is the requested row order. `checked` means that the rows are locked or written.
    pub(super) fn choose_access(&mut self, source: &mut Source, order: &[OrderKey], checked: bool) {
        self.choose_members(source);
        let Some(From::Entry(at)) = source.from else {
            return;
        };
        if let RangeKind::Table(table) = &source.range[at].kind
            && source.range[at].members.is_none()
        {
            source.access_paths =
                build_access_paths(table, at, &source.filter, order, checked).map(Box::new);
            source.rescan = rescan_candidate(table, at, &source.filter, checked).map(Box::new);
            self.apply_version_to_costs(source);
        }
    }

    fn choose_members(&mut self, source: &mut Source) {
        access::choose_access_paths(source);
        for i in 0..source.range.len() {
            let entry = &source.range[i];
            let RangeKind::Table(table) = entry.kind.clone() else {
                continue;
            };
            if entry.only {
                continue;
            }
            let tables = descendants(self.catalog, &table);
            if tables.len() == 1 {
                continue;
            }
            let conditions = access::conditions(source, i);
            let members = tables
                .into_iter()
                .map(|member| {
                    let columns = column_map(&table, &member);
                    let paths = access::member_paths(&member, columns.as_deref(), i, &conditions);
                    Member {
                        access: access::first_unparameterized(&paths),
                        paths,
                        columns,
                        stored: member.partitioned.is_none(),
                        table: member,
                    }
                })
                .collect();
            source.range[i].members = Some(members);
        }
        self.prune_source(source);
    }
}

/// Collects the inputs for deciding whether a row-locking subquery is rescanned for each row of a
/// table.
fn rescan_candidate(
    table: &Table,
    entry: usize,
    filter: &[Conjunct],
    checked: bool,
) -> Option<RescanCandidate> {
    let locking = |c: &Conjunct| match &c.expr {
        Expr::AnyOfRows {
            op: Compare::Eq,
            all: false,
            plan,
            ..
        } => plan.uncorrelated && plan.query.locks_rows(),
        _ => false,
    };
    let conjunct = filter.iter().position(locking)?;
    let Expr::AnyOfRows { left, .. } = &filter[conjunct].expr else {
        return None;
    };
    let (value, by) = left[0].clone();
    let mut others = filter.to_vec();
    let found = others.remove(conjunct);
    let outer = build_access_paths(table, entry, &others, &[], checked)?;
    // Cost the lookup as if the value were compared with a parameter.
    others.push(Conjunct {
        expr: Expr::Compare {
            op: Compare::Eq,
            by,
            sides: Box::new((value, UNKNOWN_VALUE)),
        },
        ..found
    });
    let lookup = build_access_paths(table, entry, &others, &[], checked)?;
    let unique = lookup.index_paths.iter().any(|path| {
        let index = &table.indexes[path.index];
        index.unique
            && index.keys.len() == 1
            && path.keys.iter().any(|k| k.operand == UNKNOWN_VALUE)
    });
    Some(RescanCandidate {
        unique,
        conjunct,
        outer,
        lookup,
    })
}
