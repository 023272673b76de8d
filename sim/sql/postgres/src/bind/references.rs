//! Records where a statement refers to tables, and derives the orders in which the server locks them.
//!
//! The first execution locks tables in three phases: parse analysis locks those that the statement
//! names, the rewriter those behind views, and the planner partitions and inheritance children. A
//! cached statement is not analyzed again. The server walks its rewritten query tree instead, where
//! views are already expanded and `WITH` follows `FROM`.

use std::sync::Arc;

use rowlock_engine::stack;
use rowlock_model::DbError;

use super::Binder;
use crate::parse::control::TableLockMode;
use crate::parse::locks::LockingClause;
use crate::plan::TableLock;
use crate::plan::catalog::{RelationId, Table};
use crate::plan::query::{ReferenceId, SubqueryKind};

/// The part of a query that contains a reference. The variants are in the order in which the server
/// walks a query tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Clause {
    /// The target of a write, an item of `FROM`, or an arm of a set operation.
    #[default]
    From,
    With,
    Targets,
    Set,
    OrderBy,
    GroupBy,
    Distinct,
    /// `ON CONFLICT`, or the `WHEN` clauses of `MERGE`.
    Action,
    Returning,
    JoinCondition,
    Where,
    Having,
    Offset,
    Limit,
    /// An argument of a function in `FROM`, or an item of a `VALUES` list.
    FromExpression,
    /// The copy of a `WITH` query that the planner puts in place of a reference to it.
    Inlined,
}

impl Clause {
    /// Returns the position of the clause in parse analysis.
    fn analysis_rank(self) -> u8 {
        match self {
            Clause::With => 0,
            Clause::From | Clause::JoinCondition | Clause::FromExpression | Clause::Inlined => 1,
            Clause::Targets => 2,
            Clause::Where => 3,
            Clause::Having => 4,
            Clause::OrderBy => 5,
            Clause::GroupBy => 6,
            Clause::Distinct => 7,
            Clause::Offset => 8,
            Clause::Limit => 9,
            Clause::Action => 10,
            Clause::Returning => 11,
            Clause::Set => 12,
        }
    }
}

/// When the planner reaches a reference, from first to last within a query block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Planning {
    /// A subquery with a plan of its own.
    Separate,
    /// A table of the block itself.
    Scanned,
    /// An `IN` or `EXISTS` subquery, which becomes a join.
    Joined,
    /// A view or a subquery in `FROM`.
    Merged,
    /// The target of an `INSERT`, or a `WITH` query that is inlined or unused.
    Never,
}

/// A table, a view or a subquery.
#[derive(Debug)]
struct Reference {
    clause: Clause,
    planning: Planning,
    /// The name by which a locking clause refers to it.
    alias: Option<Arc<str>>,
    /// The table or view.
    relation: Option<(Arc<Table>, TableLockMode)>,
    /// The block of the subquery or view.
    block: Option<usize>,
    /// The descendants of the table that the plan scans.
    members: Vec<Arc<Table>>,
    /// The further ones that a generic plan locks.
    generic_members: Vec<Arc<Table>>,
}

/// The references of one query level.
#[derive(Debug, Default)]
struct Block {
    /// The clause that is being bound.
    clause: Clause,
    references: Vec<Reference>,
}

/// The table references of a statement, as a tree of query blocks whose root is the first.
#[derive(Debug)]
pub(super) struct References {
    blocks: Vec<Block>,
    /// The block that is being bound.
    current: usize,
    tables: Vec<Arc<Table>>,
}

impl Default for References {
    fn default() -> References {
        References {
            blocks: vec![Block::default()],
            current: 0,
            tables: Vec::new(),
        }
    }
}

/// Appends a lock unless the list already has it.
fn push(locks: &mut Vec<TableLock>, table: &Arc<Table>, mode: TableLockMode) {
    if !locks
        .iter()
        .any(|lock| lock.table.id == table.id && lock.mode == mode)
    {
        locks.push(TableLock {
            table: Arc::clone(table),
            mode,
            locks_indexes: false,
        });
    }
}

impl References {
    /// Returns each table and view so far, including those behind views.
    pub(super) fn tables(&self) -> &[Arc<Table>] {
        &self.tables
    }

    /// Attributes the following references of the current block to `clause`.
    pub(super) fn enter(&mut self, clause: Clause) {
        self.blocks[self.current].clause = clause;
    }

    /// Records a reference to a table or view. `is_scanned` is false for the target of an `INSERT`.
    pub(super) fn add(&mut self, table: &Arc<Table>, mode: TableLockMode, is_scanned: bool) {
        if self.tables.iter().all(|known| known.id != table.id) {
            self.tables.push(Arc::clone(table));
        }
        self.blocks[self.current].references.push(Reference {
            clause: Clause::From,
            planning: if is_scanned {
                Planning::Scanned
            } else {
                Planning::Never
            },
            alias: None,
            relation: Some((Arc::clone(table), mode)),
            block: None,
            members: Vec::new(),
            generic_members: Vec::new(),
        });
    }

    fn last(&mut self) -> Option<&mut Reference> {
        self.blocks[self.current].references.last_mut()
    }

    /// Returns the latest reference of the current block to a table or view.
    fn last_to(&mut self, table: RelationId) -> Option<&mut Reference> {
        let mut references = self.blocks[self.current].references.iter_mut();
        references.rfind(|reference| reference.is_to(table))
    }

    /// Gives the `FROM` item that was bound last its alias.
    pub(super) fn name_last(&mut self, alias: &Arc<str>) {
        if let Some(last) = self.last().filter(|last| last.clause == Clause::From) {
            last.alias.get_or_insert_with(|| Arc::clone(alias));
        }
    }

    /// Records that the subquery that was bound last is part of an expression.
    pub(super) fn mark_expression(&mut self, kind: SubqueryKind) {
        let Some(last) = self.last() else { return };
        if last.clause == Clause::From {
            last.clause = Clause::FromExpression;
        }
        let is_condition = matches!(last.clause, Clause::Where | Clause::JoinCondition);
        last.planning = match kind {
            SubqueryKind::Exists | SubqueryKind::Rows if is_condition => Planning::Joined,
            _ => Planning::Separate,
        };
    }

    /// Records that the `WITH` query that was bound last gets no plan of its own.
    pub(super) fn mark_unplanned(&mut self) {
        if let Some(last) = self.last() {
            last.planning = Planning::Never;
        }
    }

    /// Records that the planner examines the indexes of the target of an `INSERT`.
    pub(super) fn mark_scanned(&mut self, table: RelationId) {
        if let Some(target) = self.last_to(table) {
            target.planning = Planning::Scanned;
        }
    }

    /// Starts the block of a subquery, and returns the block to [`close`](Self::close) it with.
    fn open(&mut self) -> usize {
        let outer = self.current;
        let inner = self.blocks.len();
        self.blocks.push(Block::default());
        let Block { clause, references } = &mut self.blocks[outer];
        references.push(Reference {
            clause: *clause,
            planning: match clause {
                Clause::With => Planning::Separate,
                _ => Planning::Merged,
            },
            alias: None,
            relation: None,
            block: Some(inner),
            members: Vec::new(),
            generic_members: Vec::new(),
        });
        self.current = inner;
        outer
    }

    /// Starts the block of the view that was referenced last, like [`open`](Self::open).
    pub(super) fn open_view(&mut self, view: RelationId) -> usize {
        let inner = self.blocks.len();
        self.blocks.push(Block::default());
        // An `INSERT` into a view does not expand it.
        if let Some(view) = self.last_to(view).filter(|r| r.planning != Planning::Never) {
            view.block = Some(inner);
            view.planning = Planning::Merged;
        }
        std::mem::replace(&mut self.current, inner)
    }

    /// Returns to the enclosing block.
    pub(super) fn close(&mut self, outer: usize) {
        self.current = outer;
    }

    /// Returns the positions of the `FROM` items of a block that `is_selected` accepts, and of all
    /// those nested in them.
    fn items(&self, block: usize, is_selected: impl Fn(&Reference) -> bool) -> Vec<(usize, usize)> {
        let mut found = Vec::new();
        let mut pending = vec![block];
        while let Some(next) = pending.pop() {
            for (at, item) in self.blocks[next].references.iter().enumerate() {
                if item.clause == Clause::From && (next != block || is_selected(item)) {
                    found.push((next, at));
                    pending.extend(item.block);
                }
            }
        }
        found
    }

    /// Applies a locking clause such as `FOR UPDATE` to the `FROM` items of the current block.
    pub(super) fn lock_rows(&mut self, clause: &LockingClause) {
        let is_locked = |item: &Reference| {
            let mut names = clause.of.iter().map(|(name, _)| &**name);
            clause.of.is_empty() || names.any(|name| item.alias.as_deref() == Some(name))
        };
        for (block, at) in self.items(self.current, is_locked) {
            if let Some((_, mode)) = &mut self.blocks[block].references[at].relation {
                *mode = TableLockMode::RowShare.max(*mode);
            }
        }
    }

    /// Identifies the latest reference of the current block to a table.
    pub(super) fn id_of_last(&self, table: RelationId) -> Option<ReferenceId> {
        let block = self.current;
        let index = self.blocks[block]
            .references
            .iter()
            .rposition(|r| r.is_to(table))?;
        Some(ReferenceId { block, index })
    }

    /// Records the descendants that the plan scans for a reference.
    pub(super) fn set_members(&mut self, id: Option<ReferenceId>, members: Vec<Arc<Table>>) {
        if let Some(ReferenceId { block, index }) = id {
            self.blocks[block].references[index].members = members;
        }
    }

    /// Records partitions of a reference that only the values of parameters exclude.
    pub(super) fn add_generic_members(&mut self, id: Option<ReferenceId>, more: Vec<Arc<Table>>) {
        if let Some(ReferenceId { block, index }) = id {
            self.blocks[block].references[index]
                .generic_members
                .extend(more);
        }
    }

    /// Returns the locks that a generic plan takes in addition to `locks`.
    pub(super) fn generic_locks(&self, locks: &[TableLock]) -> Vec<TableLock> {
        let mut all = locks.to_vec();
        for reference in self.blocks.iter().flat_map(|block| &block.references) {
            if let Some((_, mode)) = reference.relation {
                for table in &reference.generic_members {
                    push(&mut all, table, mode);
                }
            }
        }
        all.split_off(locks.len())
    }

    /// Returns the references that are written in a block, ordered by `rank`.
    fn sorted(&self, block: usize, rank: fn(Clause) -> u8) -> Vec<&Reference> {
        let all = self.blocks[block].references.iter();
        let mut written: Vec<_> = all.filter(|r| r.clause != Clause::Inlined).collect();
        written.sort_by_key(|reference| rank(reference.clause));
        written
    }

    /// Appends the locks of a block and its subqueries, and of its views if `enters_views` is set.
    fn walk(
        &self,
        block: usize,
        rank: fn(Clause) -> u8,
        enters_views: bool,
        to: &mut Vec<TableLock>,
    ) {
        for reference in self.sorted(block, rank) {
            if let Some((table, mode)) = &reference.relation {
                push(to, table, *mode);
            }
            if let Some(inner) = reference.block
                && (enters_views || reference.relation.is_none())
            {
                stack::grow(|| self.walk(inner, rank, enters_views, to));
            }
        }
    }

    /// Appends the locks of the rewriter, which locks all tables of a view before it expands any
    /// view among them.
    fn rewrite(&self, block: usize, to: &mut Vec<TableLock>) {
        for reference in self.sorted(block, tree_rank) {
            let Some(inner) = reference.block else {
                continue;
            };
            if reference.relation.is_some() {
                self.walk(inner, tree_rank, false, to);
            }
            stack::grow(|| self.rewrite(inner, to));
        }
    }

    /// Appends the locks of the planner, which are on the tables that the plan scans and on their
    /// indexes.
    fn plan(&self, block: usize, to: &mut Vec<TableLock>) {
        let all = self.blocks[block].references.iter();
        let mut planned: Vec<_> = all.filter(|r| r.planning != Planning::Never).collect();
        planned.sort_by_key(|reference| (reference.planning, reference.clause));
        for reference in planned {
            if let Some(inner) = reference.block {
                stack::grow(|| self.plan(inner, to));
            } else if let Some((table, mode)) = &reference.relation {
                for table in std::iter::once(table).chain(&reference.members) {
                    push(to, table, *mode);
                }
            }
        }
    }

    /// Returns the locks of parse analysis alone.
    pub(super) fn named_locks(&self) -> Vec<TableLock> {
        let mut locks = Vec::new();
        self.walk(0, Clause::analysis_rank, false, &mut locks);
        locks
    }

    /// Returns the locks of parse analysis and rewriting.
    pub(super) fn analysis_locks(&self) -> Vec<TableLock> {
        let mut locks = self.named_locks();
        self.rewrite(0, &mut locks);
        locks
    }

    /// Returns the locks that a cached statement takes before it is planned or executed.
    pub(super) fn cached_locks(&self) -> Vec<TableLock> {
        let mut locks = Vec::new();
        self.walk(0, tree_rank, true, &mut locks);
        locks
    }

    /// Adds the locks of the planner to `locks`.
    pub(super) fn with_planner_locks(&self, mut locks: Vec<TableLock>) -> Vec<TableLock> {
        let mut planned = Vec::new();
        self.plan(0, &mut planned);
        for TableLock { table, mode, .. } in &planned {
            push(&mut locks, table, *mode);
        }
        for lock in &mut locks {
            let is_same =
                |other: &TableLock| other.table.id == lock.table.id && other.mode == lock.mode;
            lock.locks_indexes = planned.iter().any(is_same);
        }
        locks
    }
}

/// Returns the position of a clause in a walk of the query tree.
fn tree_rank(clause: Clause) -> u8 {
    clause as u8
}

impl Reference {
    fn is_to(&self, id: RelationId) -> bool {
        self.relation
            .as_ref()
            .is_some_and(|(table, _)| table.id == id)
    }
}

impl Binder<'_> {
    /// Runs `body`, which binds a query or a write, in a query block of its own.
    pub(super) fn in_block<T>(
        &mut self,
        body: impl FnOnce(&mut Self) -> Result<T, DbError>,
    ) -> Result<T, DbError> {
        let outer = self.references.open();
        let result = body(self);
        self.references.close(outer);
        result
    }
}
