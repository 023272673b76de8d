//! The objects that a setup script defines with features that are not modeled. The setup skips such
//! a definition, and a statement that depends on the object is unsupported.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::DbError;
use rowlock_sql_mysql_sqlite::catalog::{ReferentialAction, Table};
use rowlock_sql_mysql_sqlite::plan::program::{Event, ProgramKind};
use rowlock_sql_mysql_sqlite::plan::{Ddl, Plan, PlanKind, TableUse};

use crate::exec::program::trigger_events;
use crate::storage::catalog::Schema;

/// A namespace of schema objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Object {
    /// A table or view. A table includes its indexes, constraints and triggers.
    Relation,
    Function,
    Procedure,
}

/// What is known about an object that is not modeled.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gap {
    /// The features that it needs.
    pub(crate) features: Vec<String>,
    /// The tables that its skipped foreign keys refer to.
    pub(crate) parents: Vec<Arc<str>>,
    /// Whether an insert into it can change other tables: it is a view, or has a skipped trigger.
    pub(crate) writes_elsewhere: bool,
}

/// The objects that are not modeled.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unmodeled(pub(crate) BTreeMap<(Object, String), Gap>);

/// Returns the key of an object. Routine names are not case-sensitive.
pub(crate) fn key(object: Object, name: &str) -> (Object, String) {
    match object {
        // The database of a skipped definition is not known, so the name stands for all of them.
        Object::Relation => (object, name.rsplit('.').next().unwrap_or(name).to_owned()),
        _ => (object, name.to_ascii_lowercase()),
    }
}

impl Unmodeled {
    /// Fails if the object is not modeled. The message lists the other such objects too.
    pub(crate) fn check(&self, object: Object, name: &str) -> Result<(), DbError> {
        if self.0.is_empty() {
            return Ok(());
        }
        let wanted = key(object, name);
        let Some(gap) = self.0.get(&wanted) else {
            return Ok(());
        };
        let describe = |name: &str, gap: &Gap| format!("`{name}` ({})", gap.features.join("; "));
        let others = self.0.iter().filter(|(key, _)| **key != wanted);
        let others: Vec<String> = others.map(|(key, gap)| describe(&key.1, gap)).collect();
        let mut feature = describe(name, gap);
        if !others.is_empty() {
            feature += &format!("\n  also not modeled: {}", others.join(", "));
        }
        Err(DbError::unsupported(feature, None))
    }

    /// Fails if a statement creates or drops an object that is not modeled.
    pub(crate) fn check_ddl(&self, ddl: &Ddl) -> Result<(), DbError> {
        let routine = |kind: ProgramKind, name: &str| match kind {
            ProgramKind::Function => self.check(Object::Function, name),
            ProgramKind::Procedure => self.check(Object::Procedure, name),
            ProgramKind::Trigger => Ok(()),
        };
        match ddl {
            Ddl::CreateTable { table, .. } => self.check(Object::Relation, &table.name),
            Ddl::CreateView { view, .. } => self.check(Object::Relation, &view.name),
            Ddl::DropView { name, .. } => self.check(Object::Relation, name),
            Ddl::DropTable { names, .. } => names
                .iter()
                .try_for_each(|name| self.check(Object::Relation, name)),
            Ddl::CreateProgram { program, .. } => routine(program.kind(), &program.name),
            Ddl::DropProgram { kind, name, .. } => routine(*kind, name),
            _ => Ok(()),
        }
    }
}

impl Schema {
    /// Fails if a statement can read or write, through a foreign key, a table that is not modeled.
    pub(crate) fn check_unmodeled_relatives(&self, plan: &Plan) -> Result<(), DbError> {
        if self.unmodeled.0.is_empty() {
            return Ok(());
        }
        let events = trigger_events(plan);
        let written = plan
            .tables
            .iter()
            .filter(|(_, used)| *used == TableUse::Write);
        for (table, _) in written {
            // An update involves a foreign key only through an indexed column.
            if let PlanKind::Update(update) = &plan.kind
                && !update.set.iter().any(|set| is_indexed(table, set.column))
                && !self.can_change_other_columns(table)
            {
                continue;
            }
            if events.iter().any(|event| *event != Event::Delete) {
                for key in &table.foreign_keys {
                    self.unmodeled.check(Object::Relation, &key.parent)?;
                }
            }
            if events.iter().any(|event| *event != Event::Insert) {
                self.check_children(&table.name, &mut BTreeSet::new())?;
            }
        }
        Ok(())
    }

    /// Returns whether an update may change indexed columns that it does not assign.
    fn can_change_other_columns(&self, table: &Table) -> bool {
        let mut columns = table.columns.iter().enumerate();
        self.has_triggers(&table.name)
            || columns.any(|(at, c)| {
                (c.generated.is_some() || c.on_update.is_some()) && is_indexed(table, Some(at))
            })
    }

    pub(crate) fn has_triggers(&self, table: &str) -> bool {
        self.programs()
            .any(|stored| stored.program.table.as_deref() == Some(table))
    }

    fn check_children(
        &self,
        table: &Arc<str>,
        visited: &mut BTreeSet<Arc<str>>,
    ) -> Result<(), DbError> {
        if !visited.insert(Arc::clone(table)) {
            return Ok(());
        }
        for ((object, name), gap) in &self.unmodeled.0 {
            if gap.parents.contains(table) {
                self.unmodeled.check(*object, name)?;
            }
        }
        for (child, at) in self.child_tables(table) {
            self.unmodeled.check(Object::Relation, &child.table.name)?;
            let key = &child.table.foreign_keys[at];
            let changes_child = |action| {
                !matches!(
                    action,
                    ReferentialAction::NoAction | ReferentialAction::Restrict
                )
            };
            if changes_child(key.on_delete) || changes_child(key.on_update) {
                self.check_children(&child.table.name, visited)?;
            }
        }
        Ok(())
    }
}

fn is_indexed(table: &Table, column: Option<usize>) -> bool {
    let mut keys = table.indexes.iter().flat_map(|index| &index.keys);
    keys.any(|key| key.column() == column)
}
