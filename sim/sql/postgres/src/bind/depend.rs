//! Determines the unmodeled objects that a statement depends on.
//!
//! The analysis is static and errs on the side of a dependency: it follows every foreign key action
//! and partition that the statement could reach, whatever the data. Statements in functions and
//! triggers are analyzed when they are planned.

use std::sync::Arc;

use rowlock_model::{DbError, ErrorClass};

use super::Binder;
use super::inherit::descendants;
use crate::parse::control::TableLockMode;
use crate::plan::catalog::{
    Column, ReferentialAction, RelationId, TEMPORARY, Table, Timing, Trigger,
};
use crate::plan::expr::{Expr, HostFunction};
use crate::plan::query::RangeKind;
use crate::plan::unmodeled::{ObjectKind, Unmodeled};
use crate::plan::write::{Assignment, ConflictAction, Write};

/// A change to the rows of a table.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Change {
    Insert,
    /// An update of the named columns.
    Update(Vec<Arc<str>>),
    Delete,
    Truncate,
}

fn assigned(table: &Table, set: &[Assignment]) -> Change {
    let name = |assignment: &Assignment| Arc::clone(&table.columns[assignment.column].name);
    Change::Update(set.iter().map(name).collect())
}

fn all_columns(table: &Table) -> Vec<Arc<str>> {
    table.columns.iter().map(|c| Arc::clone(&c.name)).collect()
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Returns whether lowercase source code contains `name` other than as part of a longer word. String
/// constants count, because they may be dynamic SQL.
pub(super) fn has_word(source: &str, name: &str) -> bool {
    let name = name.to_lowercase();
    source.match_indices(&name).any(|(at, _)| {
        !source[..at].ends_with(is_word) && !source[at + name.len()..].starts_with(is_word)
    })
}

/// Returns whether the lowercase source of a trigger function may use `OLD` or `NEW` as a whole,
/// other than by returning it.
fn uses_whole_row(source: &str) -> bool {
    let mut uses = source
        .match_indices("old")
        .chain(source.match_indices("new"));
    uses.any(|(at, name)| {
        let before = &source[..at];
        let after = &source[at + name.len()..];
        let is_field = after.starts_with('.') && !after[1..].trim_start().starts_with('*');
        let is_returned = before.trim_end().ends_with("return");
        !(before.ends_with(is_word) || after.starts_with(is_word) || is_field || is_returned)
    })
}

impl Binder<'_> {
    /// Records that the statement depends on the object that `description` names.
    pub(super) fn depend_on(&self, description: impl ToString) {
        self.dependencies.borrow_mut().push(description.to_string());
    }

    /// Returns the unmodeled functions or operators that a name can refer to.
    pub(super) fn unmodeled_named(
        &self,
        kind: ObjectKind,
        schema: Option<&str>,
        name: &str,
    ) -> impl Iterator<Item = &Arc<Unmodeled>> {
        let objects = self.catalog.unmodeled().iter();
        objects.filter(move |o| o.kind == kind && *o.name == *name && self.may_find(schema, o))
    }

    /// Records a dependency on each unmodeled function or operator that a name can refer to.
    pub(super) fn depend_on_named(&self, kind: ObjectKind, schema: Option<&str>, name: &str) {
        for object in self.unmodeled_named(kind, schema, name) {
            self.depend_on(object);
        }
    }

    /// Returns whether a name with the qualifier `schema`, or without one, may be looked up in the
    /// schema of an object. That is assumed if the schema is unknown, or no longer has that name.
    pub(super) fn may_find(&self, schema: Option<&str>, object: &Unmodeled) -> bool {
        let home = object.schema.as_deref();
        let home = home.filter(|home| *home != TEMPORARY && self.catalog.has_schema(home));
        home.is_none_or(|home| self.catalog.searches(schema, home))
    }

    /// Records that the statement reads the values of a column.
    pub(super) fn depend_on_column(&self, table: &Table, column: &Column) {
        self.depend_on_casts(column.declared.ty);
        if let Some(reason) = column.unmodeled.as_ref().filter(|_| !column.dropped) {
            self.depend_on(format!("column {}.{} ({reason})", table.name, column.name));
        }
    }

    /// Records the dependencies of a column reference that is bound at query level `index`.
    pub(super) fn depend_on_reference(&mut self, index: usize, expr: &Expr) {
        if let Expr::Column {
            level,
            entry,
            column: position,
        } = *expr
            && let Some(level) = index.checked_sub(level as usize).map(|at| &self.levels[at])
            && let Some(RangeKind::Table(table)) = level.range.get(entry as usize).map(|e| &e.kind)
            && let Some(column) = table.columns.get(position as usize)
        {
            let mut names = self.defined_names.iter_mut().flatten();
            if let Some(named) = names.find(|named| named.id == table.id) {
                named.used_columns.push(position as usize);
            }
            self.depend_on_column(table, column);
            // An expression in a definition does not scan the table.
            if self
                .references
                .tables()
                .iter()
                .any(|used| used.id == table.id)
                && !self.catalog.is_loading()
            {
                self.depend_on_family(table, |o| o.leading.as_ref() == Some(&column.name));
            }
        }
    }

    /// Records the dependency of a statement that evaluates a column's default.
    pub(super) fn depend_on_default(&self, column: &Column) {
        if let Some(Expr::Host {
            function: HostFunction::Unmodeled,
            args,
        }) = &column.default
            && let [Expr::Const(description), value_in_setup @ ..] = &args[..]
            && (value_in_setup.is_empty() || !self.catalog.is_loading())
        {
            self.depend_on(description.as_str().unwrap_or_default());
        }
    }

    /// Records a dependency on the selected objects of a table, its ancestors and its descendants.
    fn depend_on_family(&self, table: &Arc<Table>, selects: impl Fn(&Unmodeled) -> bool) {
        for member in self.family(table) {
            for object in member.unmodeled.iter().filter(|object| selects(object)) {
                if !(self.catalog.is_loading() && object.kind.is_passive()) {
                    self.depend_on(object);
                }
            }
        }
    }

    fn family(&self, table: &Arc<Table>) -> Vec<Arc<Table>> {
        let mut family = descendants(self.catalog, table);
        let mut pending = table.parents.clone();
        while let Some(parent) = pending.pop().and_then(|id| self.catalog.table(id)) {
            pending.extend(&parent.parents);
            family.push(parent);
        }
        family
    }

    /// Records the unmodeled foreign keys of other tables that reference a table.
    pub(super) fn depend_on_references_to(&self, table: &Table) {
        for other in self
            .catalog
            .all_tables()
            .iter()
            .filter(|t| t.id != table.id)
        {
            let objects = other.unmodeled.iter();
            for object in objects.filter(|object| object.references.contains(&table.id)) {
                self.depend_on(object);
            }
        }
    }

    /// Records the dependencies that follow from using the statement's tables in any way.
    ///
    /// The owner bypasses the policies of a table unless they are forced, and the executor rejects the use of the
    /// table by any other role. Only a statement that may change the schema depends on them regardless.
    pub(super) fn depend_on_tables(&self, may_change_schema: bool) {
        for table in self.references.tables() {
            let is_forced = |member: &Arc<Table>| {
                let mut objects = member.unmodeled.iter();
                objects.any(|object| object.forces_row_security())
            };
            self.depend_on_family(table, |object| match object.kind {
                ObjectKind::Policy | ObjectKind::RowSecurity => {
                    (may_change_schema && object.kind == ObjectKind::Policy)
                        || self.family(table).iter().any(is_forced)
                }
                kind => kind == ObjectKind::Relation,
            });
        }
    }

    /// Records the dependencies of a data-modifying statement.
    pub(super) fn depend_on_write(&self, write: &Write) {
        let (table, changes) = match write {
            Write::Insert(insert) => {
                let values = insert.table.columns.iter().zip(&insert.values);
                for (column, value) in values.filter(|_| !self.catalog.is_loading()) {
                    if !matches!(value, Expr::Const(value) if value.is_null()) {
                        self.depend_on_column(&insert.table, column);
                    }
                }
                let mut changes = vec![Change::Insert];
                if let Some(ConflictAction::Update { set, .. }) =
                    insert.conflict.as_ref().map(|conflict| &conflict.action)
                {
                    changes.push(assigned(&insert.table, set));
                }
                // Rows that conflict on an unmodeled key would be stored.
                for object in insert.conflict.iter().flat_map(|_| &insert.table.unmodeled) {
                    if matches!(object.kind, ObjectKind::Index | ObjectKind::Constraint) {
                        self.depend_on(object);
                    }
                }
                (&insert.table, changes)
            }
            Write::Update(update) => (&update.table, vec![assigned(&update.table, &update.set)]),
            Write::Delete(delete) => (&delete.table, vec![Change::Delete]),
            Write::Merge(merge) => {
                let update = Change::Update(all_columns(&merge.table));
                (&merge.table, vec![Change::Insert, update, Change::Delete])
            }
        };
        for change in changes {
            self.depend_on_change(table, change);
        }
    }

    /// Records the dependencies of a change and of the changes that it can cause in other tables.
    pub(super) fn depend_on_change(&self, table: &Arc<Table>, change: Change) {
        let tables = self.catalog.all_tables();
        let is_affected = |table: &Arc<Table>| {
            !table.unmodeled.is_empty() || table.columns.iter().any(|c| c.unmodeled.is_some())
        };
        if self.catalog.unmodeled().is_empty() && !tables.iter().any(is_affected) {
            return;
        }
        let mut changes = vec![(Arc::clone(table), change)];
        let mut next = 0;
        while let Some((table, change)) = changes.get(next).cloned() {
            next += 1;
            let family = self.family(&table);
            let change = self.widen(&family, change);
            self.depend_on_local_change(&table, &family, &change);
            let is_member = |id: &RelationId| family.iter().any(|member| member.id == *id);
            for caused in self.referential_changes(&tables, &is_member, &change) {
                if !changes
                    .iter()
                    .any(|(t, c)| t.id == caused.0.id && *c == caused.1)
                {
                    changes.push(caused);
                }
            }
        }
    }

    /// Records the assigned columns of an update, and adds those that may change with them.
    fn widen(&self, family: &[Arc<Table>], change: Change) -> Change {
        let Change::Update(mut names) = change else {
            return change;
        };
        for member in family {
            let mut triggers = member.triggers.iter();
            let edits_row = triggers.any(|t| t.timing == Timing::Before && t.each_row && t.update);
            for column in &member.columns {
                if names.contains(&column.name) && !self.catalog.is_loading() {
                    self.depend_on_column(member, column);
                }
            }
            let follows = |column: &&Column| edits_row || column.generated.is_some();
            let following = member.columns.iter().filter(follows);
            // A trigger that may assign an unmodeled column is a dependency of its own.
            let modeled = following.filter(|column| column.unmodeled.is_none());
            names.extend(modeled.map(|column| Arc::clone(&column.name)));
        }
        Change::Update(names)
    }

    fn depend_on_local_change(&self, table: &Arc<Table>, family: &[Arc<Table>], change: &Change) {
        // An update that moves a row to another partition is a delete and an insert.
        let may_move = table.partitioned.is_some();
        self.depend_on_family(table, |object| match change {
            _ if object.kind == ObjectKind::Relation => true,
            Change::Insert => object.events.insert,
            Change::Update(_) if may_move && (object.events.insert || object.events.delete) => true,
            Change::Update(names) => {
                let reads = |name| object.columns.contains(name);
                object.events.update && (object.columns.is_empty() || names.iter().any(reads))
            }
            Change::Delete => object.events.delete,
            Change::Truncate => object.events.truncate,
        });
        for member in family {
            self.depend_on_trigger_inputs(member, change);
        }
        if matches!(change, Change::Insert | Change::Update(_)) {
            let keys = family.iter().flat_map(|member| &member.foreign_keys);
            for parent in keys.filter_map(|key| self.catalog.table(key.parent)) {
                self.depend_on_family(&parent, |object| object.kind == ObjectKind::Relation);
            }
        }
        if matches!(change, Change::Update(_) | Change::Delete)
            && family
                .iter()
                .any(|t| t.partitioned.is_none() && !t.has_replica_identity())
        {
            let objects = self.catalog.unmodeled().iter();
            for publication in objects.filter(|object| object.kind == ObjectKind::Publication) {
                self.depend_on(publication);
            }
        }
    }

    /// Records the unmodeled columns that the functions of a table's triggers may use.
    fn depend_on_trigger_inputs(&self, table: &Table, change: &Change) {
        let fires = |trigger: &&Trigger| match change {
            Change::Insert => trigger.insert,
            Change::Update(_) => trigger.update || table.partition.is_some(),
            Change::Delete => trigger.delete,
            Change::Truncate => false,
        };
        for trigger in table.triggers.iter().filter(fires) {
            let Some(routine) = self.catalog.routine(trigger.routine) else {
                continue;
            };
            let source = routine.source.to_lowercase();
            let has_transition_table = trigger.old_table.is_some() || trigger.new_table.is_some();
            let uses_all = has_transition_table || uses_whole_row(&source);
            for column in &table.columns {
                if uses_all || has_word(&source, &column.name) {
                    self.depend_on_column(table, column);
                }
            }
        }
    }

    /// Returns the changes that foreign key actions make when a table changes, and records the
    /// unmodeled foreign keys that reference it.
    fn referential_changes(
        &self,
        tables: &[Arc<Table>],
        is_changed: &dyn Fn(&RelationId) -> bool,
        change: &Change,
    ) -> Vec<(Arc<Table>, Change)> {
        let mut caused = Vec::new();
        for child in tables.iter().filter(|_| *change != Change::Insert) {
            for object in &child.unmodeled {
                if object.references.iter().any(is_changed) {
                    self.depend_on(object);
                }
            }
            for key in child.foreign_keys.iter().filter(|k| is_changed(&k.parent)) {
                let Some(parent) = self.catalog.table(key.parent) else {
                    continue;
                };
                let mut referenced = key.parent_columns.iter().map(|c| &parent.columns[*c].name);
                let action = match change {
                    Change::Update(names) if referenced.any(|c| names.contains(c)) => key.on_update,
                    Change::Delete => key.on_delete,
                    _ => continue,
                };
                let columns = key
                    .columns
                    .iter()
                    .map(|c| Arc::clone(&child.columns[*c].name));
                let change = match action {
                    ReferentialAction::NoAction | ReferentialAction::Restrict => {
                        self.depend_on_family(child, |o| o.kind == ObjectKind::Relation);
                        continue;
                    }
                    ReferentialAction::Cascade if *change == Change::Delete => Change::Delete,
                    _ => Change::Update(columns.collect()),
                };
                caused.push((Arc::clone(child), change));
            }
        }
        caused
    }

    /// Records the unmodeled objects that may be the cause of an error. The server would find the
    /// function, type or constraint that the simulator reports as missing.
    fn depend_on_causes(&self, error: &DbError) {
        let code = &*error.code;
        let message = &*error.message;
        let is_missing = matches!(code, "42704" | "42883" | "42P01");
        let names = |object: &Unmodeled| {
            let name = &object.name;
            is_missing
                && [format!("\"{name}\""), format!(".{name}\"")]
                    .iter()
                    .any(|n| message.contains(n))
        };
        let is_extensible = code == "42883"
            || ["data type ", "language ", "access method "]
                .iter()
                .any(|subject| code == "42704" && message.starts_with(subject));
        let lacks_type = code == "42704" && message.starts_with("type ");
        for object in self.catalog.unmodeled() {
            let is_cause = match object.kind {
                ObjectKind::Extension if lacks_type => {
                    self.may_provide_unlisted_types(&object.name)
                }
                ObjectKind::Extension => {
                    is_extensible || (code == "42P01" && message.contains(&*object.name))
                }
                ObjectKind::Cast => matches!(code, "42846" | "42804" | "42883"),
                ObjectKind::Type => names(object),
                _ => false,
            };
            if is_cause {
                self.depend_on(match object.kind {
                    ObjectKind::Extension => format!("{message}, unless an extension provides it"),
                    _ => object.to_string(),
                });
                break;
            }
        }
        let examined = self.ddl_locks.iter().map(|lock| &lock.table);
        for table in self.references.tables().iter().chain(examined) {
            let lacks_key =
                matches!(code, "42830" | "42P10") || message.starts_with("there is no primary key");
            for object in &table.unmodeled {
                if lacks_key || names(object) || object.kind == ObjectKind::Relation {
                    self.depend_on(object);
                }
            }
            // A partition has copies of the row triggers of its ancestors.
            self.depend_on_family(table, |object| object.is_row_trigger && names(object));
        }
    }

    /// Turns the result of binding into an `unsupported` error if it relies on an unmodeled object
    /// that was recorded after the first `known` ones. Those objects are removed from the list.
    pub(super) fn settle<T>(&self, known: usize, result: Result<T, DbError>) -> Result<T, DbError> {
        let mut position = Some(self.begin);
        match &result {
            Ok(_) => {}
            Err(error) if error.class == ErrorClass::Unsupported => {
                if self.dependencies.borrow().len() > known {
                    self.depend_on(error.feature());
                }
            }
            Err(error) => {
                position = error.position.or(position);
                self.depend_on_causes(error);
            }
        }
        let mut list: Vec<String> = Vec::new();
        for description in self.dependencies.borrow_mut().drain(known..) {
            if !list.contains(&description) {
                list.push(description);
            }
        }
        if list.is_empty() {
            result
        } else {
            Err(DbError::unsupported(list.join("; "), position))
        }
    }

    /// Runs `body`, which binds one part of a definition. The inner error is the reason why that
    /// part cannot be modeled.
    pub(super) fn attempt<T>(
        &mut self,
        body: impl FnOnce(&mut Self) -> Result<T, DbError>,
    ) -> Result<Result<T, String>, DbError> {
        let known = self.dependencies.borrow().len();
        let result = body(self);
        match self.settle(known, result) {
            Ok(value) => Ok(Ok(value)),
            Err(error) if error.class == ErrorClass::Unsupported => {
                Ok(Err(error.feature().to_owned()))
            }
            Err(error) => Err(error),
        }
    }

    /// Records that the statement locks a table without reading its rows.
    pub(super) fn lock_definition(&mut self, table: &Arc<Table>, mode: TableLockMode) {
        self.ddl_locks.push(crate::plan::TableLock {
            table: Arc::clone(table),
            mode,
            locks_indexes: false,
        });
    }
}
