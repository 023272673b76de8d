//! Finds the objects that depend on a dropped type, sequence or index (manual, "Dependency
//! Tracking").

use std::sync::Arc;

use rowlock_model::DbError;

use super::{Binder, reject_if};
use crate::plan::catalog::{Column, Sequence, Table};
use crate::plan::ddl::{AlterTable, Ddl};
use crate::plan::expr::{Expr, HostFunction};
use crate::plan::types::Type;
use crate::plan::{qualified, walk};

/// A part of a table that depends on a dropped object.
pub(super) struct Dependent {
    /// The dropped object, as messages name it.
    object: String,
    /// The part, as messages name it.
    description: String,
    pub(super) table: Arc<Table>,
    /// The action that removes the part.
    removal: AlterTable,
}

impl Binder<'_> {
    /// Returns the columns whose type is `ty` or an array of it.
    pub(super) fn type_dependents(&self, ty: Type) -> Vec<Dependent> {
        let mut found = Vec::new();
        for table in self.catalog.all_tables() {
            for (at, column) in table.columns.iter().enumerate().filter(|(_, c)| !c.dropped) {
                let own = column.declared.ty;
                if own == ty || matches!(own, Type::Array(element) if *element == ty) {
                    found.push(Dependent {
                        object: format!("type {}", self.type_name(ty)),
                        description: format!("column {} of table {}", column.name, table.name),
                        table: Arc::clone(&table),
                        removal: AlterTable::DropColumn {
                            column: at,
                            cascade: true,
                        },
                    });
                }
            }
        }
        found
    }

    /// Returns the defaults that draw from a sequence.
    pub(super) fn sequence_dependents(
        &self,
        sequence: &Sequence,
    ) -> Result<Vec<Dependent>, DbError> {
        let object = format!("sequence {}", sequence.name);
        let mut found = Vec::new();
        for table in self.catalog.all_tables() {
            let columns = table.columns.iter().enumerate();
            for (at, column) in columns.filter(|(_, c)| self.draws_from(c, sequence)) {
                let name = format!("column {} of table {}", column.name, table.name);
                if column.identity.is_some() {
                    let message = format!("cannot drop {object} because {name} requires it");
                    return Err(DbError::postgres("2BP01", message));
                }
                found.push(Dependent {
                    object: object.clone(),
                    description: format!("default value for {name}"),
                    table: Arc::clone(&table),
                    removal: AlterTable::SetDefault {
                        column: at,
                        default: None,
                        deparsed: Default::default(),
                    },
                });
            }
        }
        Ok(found)
    }

    fn draws_from(&self, column: &Column, sequence: &Sequence) -> bool {
        let Some(mut default) = column.default.clone() else {
            return false;
        };
        let mut found = false;
        walk::expr(&mut default, 0, &mut |e, _| {
            if let Expr::Host {
                function: HostFunction::NextVal,
                args,
            } = e
                && let [Expr::Const(name)] = &args[..]
            {
                let (schema, name) = qualified::split(name.as_str().unwrap_or_default());
                let named = self.catalog.sequence(schema.as_deref(), &name);
                found |= named.is_some_and(|named| named.id == sequence.id);
            }
            true
        });
        found
    }

    /// Returns the foreign keys that rely on the index of `owner` with this name.
    pub(super) fn index_dependents(&self, owner: &Table, name: &str) -> Vec<Dependent> {
        let index = owner.indexes.iter().find(|index| *index.name == *name);
        let mut found = Vec::new();
        for table in self.catalog.all_tables() {
            let keys = table.foreign_keys.iter();
            for key in keys.filter(|key| index.is_some_and(|index| index.id == key.parent_index)) {
                found.push(Dependent {
                    object: format!("index {name}"),
                    description: format!("constraint {} on table {}", key.name, table.name),
                    table: Arc::clone(&table),
                    removal: AlterTable::DropConstraint {
                        name: Arc::clone(&key.name),
                        cascade: true,
                    },
                });
            }
        }
        found
    }

    /// Returns the plan that removes the dependents and then runs `drop`.
    ///
    /// # Errors
    /// Returns 2BP01 if there are any and `cascade` is not set.
    pub(super) fn drop_with_dependents(
        &self,
        drop: Ddl,
        dependents: Vec<Dependent>,
        cascade: bool,
    ) -> Result<Ddl, DbError> {
        let Some(Dependent { object, .. }) = dependents.first() else {
            return Ok(drop);
        };
        if !cascade {
            let message = format!("cannot drop {object} because other objects depend on it");
            let line = |d: &Dependent| format!("{} depends on {}", d.description, d.object);
            let lines: Vec<String> = dependents.iter().map(line).collect();
            return Err(DbError::postgres("2BP01", message).with_detail(lines.join("\n")));
        }
        let mut steps = Vec::new();
        for Dependent { table, removal, .. } in dependents {
            let is_dropped_whole = table.definition().is_some() || table.partitioned.is_some();
            reject_if(
                is_dropped_whole && matches!(removal, AlterTable::DropColumn { .. }),
                "DROP .. CASCADE of a type that a view or a partitioned table uses",
                self.begin,
            )?;
            let actions = vec![removal];
            steps.push(Ddl::AlterTable { table, actions });
        }
        steps.push(drop);
        Ok(Ddl::Group(steps))
    }
}
