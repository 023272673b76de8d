//! Binds `CREATE TRIGGER`, `ALTER TRIGGER` and `DROP TRIGGER`.

use std::mem::discriminant;
use std::sync::Arc;

use rowlock_model::DbError;
use sqlparser::ast;

use super::ddl::bound_ddl;
use super::from::{name_offset, undefined_relation};
use super::names::{ExprContext, Level};
use super::{Binder, BoundStatement, error, ident, reject_if, unsupported};
use crate::parse::control::{RelationName, TableLockMode};
use crate::parse::trigger;
use crate::plan::TableLock;
use crate::plan::catalog::{Relation, Table, Timing, Trigger};
use crate::plan::ddl::{AlterTable, Ddl};
use crate::plan::expr::Expr;
use crate::plan::routine::RoutineId;
use crate::plan::unmodeled::ObjectKind;

/// The built-in trigger functions (manual, 9.29 "Trigger Functions").
const BUILTIN_TRIGGER_FUNCTIONS: [&str; 3] = [
    "suppress_redundant_updates_trigger",
    "tsvector_update_trigger",
    "tsvector_update_trigger_column",
];

/// Binds the transition tables of `REFERENCING OLD TABLE AS .. NEW TABLE AS ..`.
fn referencing(
    trigger: &mut Trigger,
    table: &Table,
    create: &ast::CreateTrigger,
    at: usize,
) -> Result<(), DbError> {
    if create.referencing.is_empty() {
        return Ok(());
    }
    let reject = |code: &str, message: &str| Err(DbError::postgres(code, message));
    if trigger.each_row && table.partitioned.is_some() {
        return reject(
            "0A000",
            &format!("\"{}\" is a partitioned table", table.name),
        );
    }
    if trigger.each_row && !table.parents.is_empty() {
        let kind = if table.partition.is_some() {
            "partitions"
        } else {
            "inheritance children"
        };
        let message = format!("ROW triggers with transition tables are not supported on {kind}");
        return reject("0A000", &message);
    }
    if trigger.timing != Timing::After {
        return reject(
            "42P17",
            "transition table name can only be specified for an AFTER trigger",
        );
    }
    if trigger.truncate {
        return reject(
            "0A000",
            "TRUNCATE triggers with transition tables are not supported",
        );
    }
    if u8::from(trigger.insert) + u8::from(trigger.update) + u8::from(trigger.delete) > 1 {
        let message = "transition tables cannot be specified for triggers with more than one event";
        return reject("0A000", message);
    }
    if !trigger.columns.is_empty() {
        let message = "transition tables cannot be specified for triggers with column lists";
        return reject("0A000", message);
    }
    for named in &create.referencing {
        let name = named.transition_relation_name.0.last();
        let name: Option<Arc<str>> = name.and_then(|n| n.as_ident()).map(|n| ident(n).into());
        match named.refer_type {
            ast::TriggerReferencingType::NewTable if trigger.delete => {
                let message = "NEW TABLE can only be specified for an INSERT or UPDATE trigger";
                return reject("42P17", message);
            }
            ast::TriggerReferencingType::OldTable if trigger.insert => {
                let message = "OLD TABLE can only be specified for a DELETE or UPDATE trigger";
                return reject("42P17", message);
            }
            ast::TriggerReferencingType::NewTable => trigger.new_table = name,
            ast::TriggerReferencingType::OldTable => trigger.old_table = name,
        }
    }
    let in_hierarchy = table.partitioned.is_some() || !table.parents.is_empty();
    reject_if(in_hierarchy, "transition tables of partitioned tables", at)
}

/// Checks a trigger on a view, which is either `INSTEAD OF` each row or fires once per statement.
fn check_view_trigger(
    trigger: &Trigger,
    view: &Table,
    create: &ast::CreateTrigger,
    at: usize,
) -> Result<(), DbError> {
    let is_instead = trigger.timing == Timing::InsteadOf;
    let forbidden = match () {
        () if trigger.each_row && !is_instead => {
            Some("Views cannot have row-level BEFORE or AFTER triggers.")
        }
        () if trigger.truncate => Some("Views cannot have TRUNCATE triggers."),
        () if !create.referencing.is_empty() => {
            Some("Triggers on views cannot have transition tables.")
        }
        () => None,
    };
    if let Some(detail) = forbidden {
        let error = DbError::postgres("42809", format!("\"{}\" is a view", view.name));
        return Err(error.with_detail(detail));
    }
    reject_if(create.is_constraint, "this trigger on a view", at)?;
    let message = match () {
        () if !is_instead => return Ok(()),
        () if !trigger.each_row => "INSTEAD OF triggers must be FOR EACH ROW",
        () if create.condition.is_some() => "INSTEAD OF triggers cannot have WHEN conditions",
        () if !trigger.columns.is_empty() => "INSTEAD OF triggers cannot have column lists",
        () => return Ok(()),
    };
    Err(DbError::postgres("0A000", message))
}

/// Returns 42710 for a trigger whose name is taken.
pub(super) fn duplicate_trigger(name: &str, table: &Table, problem: &str) -> DbError {
    let message = format!(
        "trigger \"{name}\" for relation \"{}\" {problem}",
        table.name
    );
    DbError::postgres("42710", message)
}

/// Returns 42704 for a trigger that a table does not have.
pub(super) fn undefined_trigger(name: &str, table: &Table) -> DbError {
    let message = format!(
        "trigger \"{name}\" for table \"{}\" does not exist",
        table.name
    );
    DbError::postgres("42704", message)
}

/// Returns the plan of a `DROP TRIGGER IF EXISTS` that only reports a missing object.
fn skip_drop(missing: &str) -> BoundStatement {
    let ddl = Ddl::DropTables {
        tables: Vec::new(),
        missing: vec![missing.into()],
        cascade: false,
    };
    bound_ddl(ddl, "DROP TRIGGER")
}

impl Binder<'_> {
    /// Resolves the table or view of a trigger.
    fn trigger_target(
        &mut self,
        name: &ast::ObjectName,
        mode: TableLockMode,
    ) -> Result<Arc<Table>, DbError> {
        let (schema, bare) = self.split_name(name, self.begin)?;
        match self.catalog.relation(schema.as_deref(), &bare) {
            Some(Relation::Table(view)) if view.view.is_some() => Ok(view),
            _ => self.ddl_target(name, mode),
        }
    }

    /// Binds `CREATE TRIGGER`.
    pub(super) fn create_trigger(
        &mut self,
        create: &ast::CreateTrigger,
    ) -> Result<BoundStatement, DbError> {
        let at = name_offset(&create.name, self.begin);
        let plain = !create.or_alter
            && !create.temporary
            && create.referenced_table_name.is_none()
            && !create.statements_as
            && create.statements.is_none()
            && (create.is_constraint || create.characteristics.is_none());
        reject_if(!plain, "this form of CREATE TRIGGER", at)?;
        let table = self.trigger_target(&create.table_name, TableLockMode::ShareRowExclusive)?;
        let (_, name) = self.split_name(&create.name, at)?;
        let each_row = matches!(
            &create.trigger_object,
            Some(
                ast::TriggerObjectKind::For(ast::TriggerObject::Row)
                    | ast::TriggerObjectKind::ForEach(ast::TriggerObject::Row)
            )
        );
        let timing = match create.period {
            Some(ast::TriggerPeriod::Before) => Timing::Before,
            Some(ast::TriggerPeriod::After) => Timing::After,
            Some(ast::TriggerPeriod::InsteadOf) if table.view.is_some() => Timing::InsteadOf,
            Some(ast::TriggerPeriod::InsteadOf) => {
                return error("42809", format!("\"{}\" is a table", table.name), at);
            }
            _ => return unsupported("this form of CREATE TRIGGER", at),
        };
        if create.is_constraint && create.or_replace {
            let message = "CREATE OR REPLACE CONSTRAINT TRIGGER is not supported";
            return Err(DbError::postgres("0A000", message));
        }
        if create.is_constraint && !each_row {
            return error("42601", "syntax error at or near \"STATEMENT\"", at);
        }
        let (deferrable, deferred) = super::table::deferral(create.characteristics.as_ref(), at)?;
        let mut trigger = Trigger {
            name: name.into(),
            routine: self.trigger_function(create, at)?,
            args: trigger::arguments(self.text.get(self.begin..).unwrap_or_default()),
            timing,
            each_row,
            insert: false,
            update: false,
            delete: false,
            truncate: false,
            columns: Vec::new(),
            when: None,
            deparsed: Default::default(),
            is_constraint: create.is_constraint,
            old_table: None,
            new_table: None,
            enabled: true,
            deferrable,
            deferred,
        };
        self.events(&mut trigger, &table, &create.events, at)?;
        if table.view.is_some() {
            check_view_trigger(&trigger, &table, create, at)?;
        }
        referencing(&mut trigger, &table, create, at)?;
        if let Some(condition) = &create.condition {
            trigger.when = Some(self.trigger_condition(&mut trigger, &table, condition, at)?);
        }
        let is_cloned = self.trigger_owner(&table, &trigger.name).is_some();
        if is_cloned && create.or_replace {
            return Err(duplicate_trigger(
                &trigger.name,
                &table,
                "is an internal or a child trigger",
            ));
        }
        let taken = is_cloned || table.triggers.iter().any(|t| t.name == trigger.name);
        if taken && !create.or_replace {
            return Err(duplicate_trigger(&trigger.name, &table, "already exists"));
        }
        reject_if(
            each_row && table.partitioned.is_some(),
            "row triggers on partitioned tables",
            at,
        )?;
        let actions = vec![AlterTable::AddTrigger(trigger)];
        Ok(bound_ddl(
            Ddl::AlterTable { table, actions },
            "CREATE TRIGGER",
        ))
    }

    /// Returns the parent of a partition that has a copy of a row trigger of one of its ancestors.
    fn trigger_owner(&self, table: &Table, name: &str) -> Option<Arc<Table>> {
        let parent = table.parents.first().filter(|_| table.partition.is_some());
        self.catalog.table(*parent?).filter(|parent| {
            let mut objects = parent.unmodeled.iter();
            objects.any(|o| o.is_row_trigger && *o.name == *name)
                || self.trigger_owner(parent, name).is_some()
        })
    }

    fn trigger_function(
        &self,
        create: &ast::CreateTrigger,
        at: usize,
    ) -> Result<RoutineId, DbError> {
        let Some(body) = &create.exec_body else {
            return unsupported("this form of CREATE TRIGGER", at);
        };
        let (schema, function) = self.split_name(&body.func_desc.name, at)?;
        self.depend_on_named(
            crate::plan::unmodeled::ObjectKind::Function,
            schema.as_deref(),
            &function,
        );
        let routines = self.catalog.routines(schema.as_deref(), &function);
        reject_if(
            routines.is_empty() && BUILTIN_TRIGGER_FUNCTIONS.contains(&function.as_str()),
            &format!("the function {function}"),
            at,
        )?;
        let Some(routine) = routines.iter().find(|r| r.args.is_empty()) else {
            return Err(DbError::postgres(
                "42883",
                format!("function {function}() does not exist"),
            ));
        };
        if !routine.is_trigger() {
            return Err(DbError::postgres(
                "42P17",
                format!("function {function} must return type trigger"),
            ));
        }
        Ok(routine.id)
    }

    fn events(
        &self,
        trigger: &mut Trigger,
        table: &Table,
        events: &[ast::TriggerEvent],
        at: usize,
    ) -> Result<(), DbError> {
        for (i, event) in events.iter().enumerate() {
            if events[..i]
                .iter()
                .any(|other| discriminant(other) == discriminant(event))
            {
                return error("42601", "duplicate trigger events specified", at);
            }
            match event {
                ast::TriggerEvent::Insert => trigger.insert = true,
                ast::TriggerEvent::Delete => trigger.delete = true,
                ast::TriggerEvent::Truncate if trigger.each_row => {
                    return error(
                        "42809",
                        "TRUNCATE FOR EACH ROW triggers are not supported",
                        at,
                    );
                }
                ast::TriggerEvent::Truncate => trigger.truncate = true,
                ast::TriggerEvent::Update(columns) => {
                    trigger.update = true;
                    for column in columns {
                        let name = ident(column);
                        match table.column(&name) {
                            Some(column) if trigger.columns.contains(&column) => {
                                let message = format!("column \"{name}\" specified more than once");
                                return Err(DbError::postgres("42701", message));
                            }
                            Some(column) => trigger.columns.push(column),
                            None => {
                                return Err(DbError::postgres(
                                    "42703",
                                    format!(
                                        "column \"{name}\" of relation \"{}\" does not exist",
                                        table.name
                                    ),
                                ));
                            }
                        }
                    }
                }
            }
        }
        Ok(())
    }

    /// Binds `WHEN (..)`, with the old row as entry 0 and the new row as entry 1.
    fn trigger_condition(
        &mut self,
        trigger: &mut Trigger,
        table: &Arc<Table>,
        condition: &ast::Expr,
        at: usize,
    ) -> Result<Expr, DbError> {
        let mut expr = self.in_level(
            Level::new(ExprContext::Clause("trigger WHEN conditions")),
            |this| {
                let (_, old) = this.table_item(table, "old", None, at)?;
                let (_, new) = this.table_item(table, "new", None, at)?;
                // Columns of either row must be qualified.
                this.level().names.tables = old.tables.into_iter().chain(new.tables).collect();
                let typed = this.expr(condition)?;
                super::table::reject_subqueries(&typed, "trigger WHEN condition")?;
                let expr = this.condition(typed, "WHEN")?;
                trigger.deparsed = this.deparse(condition, crate::plan::types::Type::Bool, &expr);
                Ok(expr)
            },
        )?;
        let mut reads_new_system_column = false;
        let mut reads_new_generated_column = false;
        crate::plan::walk::expr(&mut expr, 0, &mut |e, _| {
            reads_new_system_column |= matches!(e, Expr::System { entry: 1, .. });
            reads_new_generated_column |= matches!(e, Expr::Column { entry: 1, column, .. }
                if table.columns[*column as usize].generated.is_some());
            true
        });
        if reads_new_system_column && trigger.timing == Timing::Before {
            let message = "BEFORE trigger's WHEN condition cannot reference NEW system columns";
            return Err(DbError::postgres("0A000", message));
        }
        let used = crate::plan::walk::entries_used(&expr);
        let reject = |message: &str| Err(DbError::postgres("42P17", message));
        if reads_new_generated_column && trigger.timing == Timing::Before && trigger.each_row {
            return reject(
                "BEFORE trigger's WHEN condition cannot reference NEW generated columns",
            );
        }
        if !trigger.each_row && used != 0 {
            return reject("statement trigger's WHEN condition cannot reference column values");
        }
        if trigger.insert && used & 1 != 0 {
            return reject("INSERT trigger's WHEN condition cannot reference OLD values");
        }
        if trigger.delete && used & 2 != 0 {
            return reject("DELETE trigger's WHEN condition cannot reference NEW values");
        }
        Ok(expr)
    }

    /// Binds `ALTER TRIGGER .. RENAME TO`.
    pub(super) fn rename_trigger(
        &mut self,
        from: &Arc<str>,
        relation: &RelationName,
        to: &Arc<str>,
    ) -> Result<Ddl, DbError> {
        let schema = relation.schema.as_deref();
        let at = relation.position;
        let table = match self.catalog.relation(schema, &relation.name) {
            Some(Relation::Table(table)) if !table.is_type && table.materialized.is_none() => table,
            Some(_) => return unsupported("ALTER TRIGGER on this kind of relation", at),
            None => return Err(undefined_relation(schema, &relation.name)),
        };
        self.ddl_locks.push(TableLock {
            table: Arc::clone(&table),
            mode: TableLockMode::AccessExclusive,
            locks_indexes: false,
        });
        let is_cloned = self.trigger_owner(&table, from).is_some();
        reject_if(is_cloned, "renaming a partition's copy of a trigger", at)?;
        let has_trigger = |table: &Table, name: &Arc<str>| {
            let mut objects = table.unmodeled.iter();
            table.triggers.iter().any(|trigger| trigger.name == *name)
                || objects.any(|o| o.kind == ObjectKind::Trigger && o.name == *name)
        };
        if !has_trigger(&table, from) {
            return Err(undefined_trigger(from, &table));
        }
        // The partitions have copies of a row trigger, which are renamed with it.
        let mut objects = table.unmodeled.iter();
        let is_copied =
            table.partitioned.is_some() && objects.any(|o| o.is_row_trigger && o.name == *from);
        let owners = if is_copied {
            super::descendants(self.catalog, &table)
        } else {
            vec![Arc::clone(&table)]
        };
        let is_taken =
            |owner: &&Arc<Table>| has_trigger(owner, to) || self.trigger_owner(owner, to).is_some();
        if let Some(owner) = owners.iter().find(is_taken).filter(|_| from != to) {
            return Err(duplicate_trigger(to, owner, "already exists"));
        }
        // The constraint keeps the old name, by which `SET CONSTRAINTS` finds it.
        let mut triggers = table.triggers.iter();
        let is_constraint = triggers.any(|t| t.is_constraint && t.name == *from);
        reject_if(is_constraint, "renaming a constraint trigger", at)?;
        let actions = vec![AlterTable::RenameTrigger {
            from: Arc::clone(from),
            to: Arc::clone(to),
        }];
        Ok(Ddl::AlterTable { table, actions })
    }

    /// Binds `DROP TRIGGER`.
    pub(super) fn drop_trigger(
        &mut self,
        drop: &ast::DropTrigger,
    ) -> Result<BoundStatement, DbError> {
        let ast::DropTrigger {
            if_exists,
            trigger_name,
            table_name,
            option: _,
        } = drop;
        let at = self.begin;
        let (_, name) = self.split_name(trigger_name, at)?;
        let Some(table_name) = table_name else {
            return unsupported("DROP TRIGGER without a table", at);
        };
        let (schema, bare) = self.split_name(table_name, at)?;
        if *if_exists && self.catalog.relation(schema.as_deref(), &bare).is_none() {
            let missing = match schema {
                Some(schema) if !self.catalog.has_schema(&schema) => format!("schema \"{schema}\""),
                Some(schema) => format!("relation \"{schema}.{bare}\""),
                None => format!("relation \"{bare}\""),
            };
            return Ok(skip_drop(&missing));
        }
        let table = self.trigger_target(table_name, TableLockMode::AccessShare)?;
        let mut actions = Vec::new();
        if table.triggers.iter().any(|t| *t.name == *name) {
            actions.push(AlterTable::DropTrigger { name: name.into() });
        } else if let Some(owner) = self.trigger_owner(&table, &name) {
            let message = format!(
                "cannot drop trigger {name} on table {} because trigger {name} on table {} requires it",
                table.name, owner.name
            );
            return Err(DbError::postgres("2BP01", message));
        } else if !if_exists {
            return Err(undefined_trigger(&name, &table));
        } else {
            self.references
                .add(&table, TableLockMode::AccessShare, false);
            let missing = format!("trigger \"{name}\" for relation \"{}\"", table.name);
            return Ok(skip_drop(&missing));
        }
        Ok(bound_ddl(
            Ddl::AlterTable { table, actions },
            "DROP TRIGGER",
        ))
    }
}
