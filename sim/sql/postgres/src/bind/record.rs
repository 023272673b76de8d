//! Records the objects whose definitions cannot be modeled, and binds later DDL on them.

use std::sync::Arc;

use rowlock_model::{DbError, ErrorClass, Value};
use sqlparser::ast;

use super::ddl::bound_ddl;
use super::signature::may_identify;
use super::table::NewTable;
use super::{Binder, BoundStatement};
use crate::parse::control::{RelationName, TableLockMode};
use crate::parse::is_concurrent_drop;
use crate::parse::outline::{Outline, Verb, outline};
use crate::plan::catalog::{Column, Relation, Table};
use crate::plan::ddl::{AlterTable, Ddl};
use crate::plan::expr::{Expr, HostFunction};
use crate::plan::types::Type;
use crate::plan::unmodeled::{Events, ObjectKind, Parameter, ParameterType, Unmodeled};

fn no_change() -> Ddl {
    Ddl::Group(Vec::new())
}

fn alter(table: Arc<Table>, action: AlterTable) -> Ddl {
    let actions = vec![action];
    Ddl::AlterTable { table, actions }
}

/// Makes a column hold text that no statement may read. Only the setup can store values in it.
pub(super) fn make_opaque(column: &mut Column, reason: &str) {
    column.declared = Type::Text.into();
    column.domain = None;
    column.unmodeled.get_or_insert_with(|| reason.into());
}

/// Returns a placeholder for a value of an unmodeled column that is not NULL.
pub(super) fn opaque_value() -> Expr {
    Expr::Const(Value::text(""))
}

impl Binder<'_> {
    /// Returns the text of the statement.
    pub(super) fn statement_text(&self) -> &str {
        self.text.get(self.begin..self.end).unwrap_or_default()
    }

    /// Returns whether a statement cannot concern an unmodeled object other than by depending on it.
    pub(super) fn is_query_or_write(&self, tree: &ast::Statement) -> bool {
        use ast::Statement::{Delete, Insert, Merge, Query, Update};
        match tree {
            Insert(_) => !self.catalog.is_loading(),
            other => matches!(other, Query(_) | Update(_) | Delete(_) | Merge(_)),
        }
    }

    /// Binds a statement that may create, change or drop an unmodeled object. `bind` binds it on
    /// the assumption that it does not.
    pub(super) fn bind_or_record(
        &mut self,
        bind: impl FnOnce(&mut Self) -> Result<BoundStatement, DbError>,
    ) -> Result<BoundStatement, DbError> {
        let outline = outline(self.statement_text());
        if let Some(outline) = &outline
            && let Some(ddl) = self.on_unmodeled(outline)
        {
            if is_concurrent_drop(self.statement_text()) {
                let feature = "DROP INDEX CONCURRENTLY of an index that is not modeled";
                return super::unsupported(feature, self.begin);
            }
            return Ok(bound_ddl(ddl, outline.tag));
        }
        // A dump creates its event triggers last, and then only refreshes materialized views.
        let ends_dump = |o: &Outline| o.kind == ObjectKind::EventTrigger || o.verb == Verb::Fill;
        let mut objects = self.catalog.unmodeled().iter();
        if let Some(trigger) = objects.find(|object| object.kind == ObjectKind::EventTrigger)
            && !(self.catalog.is_loading() && outline.as_ref().is_none_or(ends_dump))
        {
            return super::unsupported(trigger, self.begin);
        }
        let result = bind(self);
        self.depend_on_tables(true);
        let error = match self.settle(0, result) {
            Ok(bound) => return Ok(bound),
            Err(error) => error,
        };
        let Some(outline) = outline.filter(|o| !o.is_doubtful || self.catalog.is_loading()) else {
            return Err(error);
        };
        if error.class != ErrorClass::Unsupported {
            return Err(error);
        }
        let recorded = if self.drops_nothing(&outline) {
            Some(no_change())
        } else {
            self.record(&outline, error.feature())
        };
        let Some(ddl) = recorded else {
            return Err(error);
        };
        self.references = super::References::default();
        Ok(bound_ddl(ddl, outline.tag))
    }

    /// Returns whether a setup drops an object `IF EXISTS`, as a dump with `--clean` does, and no such object
    /// exists. The kinds in question are never modeled, so each of their objects has been recorded.
    fn drops_nothing(&self, outline: &Outline) -> bool {
        use ObjectKind::{Cast, EventTrigger, Operator, Other, Policy, Publication, Rule};
        let is_absent = match (outline.kind, &outline.table) {
            (Policy | Rule, Some(table)) => self.find_relation(table).is_none_or(|table| {
                let mut objects = table.unmodeled.iter();
                !objects.any(|object| object.name == outline.name.name)
            }),
            (Cast | EventTrigger | Operator | Other | Publication, _) => {
                let mut objects = self.catalog.unmodeled().iter();
                !objects.any(|object| object.kind == outline.kind)
            }
            _ => false,
        };
        outline.verb == Verb::Drop
            && outline.is_conditional
            && self.catalog.is_loading()
            && is_absent
    }

    /// Returns the table or view with this name.
    pub(super) fn find_relation(&self, name: &RelationName) -> Option<Arc<Table>> {
        match self.catalog.relation(name.schema.as_deref(), &name.name) {
            Some(Relation::Table(table)) => Some(table),
            _ => None,
        }
    }

    /// Binds a statement whose object is already recorded as unmodeled.
    fn on_unmodeled(&self, outline: &Outline) -> Option<Ddl> {
        let is_named = |o: &&Arc<Unmodeled>| {
            o.kind == outline.kind
                && o.name == outline.name.name
                && self.may_find(outline.name.schema.as_deref(), o)
        };
        if outline.kind == ObjectKind::Relation {
            let table = self.find_relation(&outline.name);
            let table = table.filter(|table| table.is_unmodeled())?;
            let has_actions = !table.triggers.is_empty()
                || table
                    .unmodeled
                    .iter()
                    .any(|o| matches!(o.kind, ObjectKind::Trigger | ObjectKind::Rule));
            return match outline.verb {
                // The view stays unmodeled, but may now read other relations.
                Verb::Create if outline.replaces => {
                    let reason = &table.unmodeled_relation()?.reason;
                    let object = self.describe(outline, Some(&*table), reason)?;
                    Some(alter(table, AlterTable::AddUnmodeled(Arc::new(object))))
                }
                Verb::Fill if self.catalog.is_loading() && !has_actions => Some(no_change()),
                _ => None,
            };
        }
        if outline.kind.is_on_table() {
            let tables = match &outline.table {
                Some(name) => vec![self.find_relation(name)?],
                None => self.catalog.all_tables(),
            };
            let schema = outline.name.schema.as_deref();
            let is_shadowed = self.catalog.index(schema, &outline.name.name).is_some();
            let mut owners = tables.into_iter().filter(|table| {
                (outline.table.is_some() || schema.is_none_or(|schema| *table.schema == *schema))
                    && table.unmodeled.iter().any(|object| is_named(&object))
            });
            let table = owners.next().filter(|_| owners.next().is_none())?;
            let object = Arc::clone(table.unmodeled.iter().find(is_named)?);
            return match outline.verb {
                Verb::Drop if !is_shadowed => Some(alter(table, AlterTable::DropUnmodeled(object))),
                Verb::Create if outline.is_conditional && outline.kind == ObjectKind::Index => {
                    Some(no_change())
                }
                _ => None,
            };
        }
        let types = |list: &Vec<Parameter>| Vec::from_iter(list.iter().map(|p| p.ty));
        let listed = self.parameters_of(outline).as_ref().map(types);
        let named = Vec::from_iter(self.catalog.unmodeled().iter().filter(is_named));
        let recorded = |object: &Unmodeled| object.parameters.as_ref().map(types);
        let object = named.iter().find(|object| {
            listed.is_none() || recorded(object).is_none() || listed == recorded(object)
        })?;
        let is_modeled = |ty: &ParameterType| matches!(ty, ParameterType::Modeled(_));
        let is_certain = listed == recorded(object)
            && listed
                .as_ref()
                .is_some_and(|types| types.iter().all(is_modeled));
        let modeled = self
            .catalog
            .routines(outline.name.schema.as_deref(), &outline.name.name);
        let is_overloaded = outline.kind == ObjectKind::Function && named.len() + modeled.len() > 1;
        match outline.verb {
            Verb::Drop if self.has_modeled(outline) => None,
            // If the wrong overload were forgotten, its calls would run another one.
            Verb::Drop if is_overloaded && !is_certain => Some(no_change()),
            Verb::Drop => Some(Ddl::DropUnmodeled(Arc::clone(object))),
            Verb::Alter if !self.has_modeled(outline) => Some(no_change()),
            _ => None,
        }
    }

    /// Returns whether the outline's object may be a modeled function or type.
    fn has_modeled(&self, outline: &Outline) -> bool {
        let schema = outline.name.schema.as_deref();
        let name = &*outline.name.name;
        match outline.kind {
            ObjectKind::Function => {
                let parameters = self.parameters_of(outline);
                let mut routines = self.catalog.routines(schema, name).into_iter();
                routines.any(|routine| parameters.iter().all(|list| may_identify(list, &routine)))
            }
            ObjectKind::Type => {
                self.catalog.enum_type(schema, name).is_some()
                    || self.catalog.domain(schema, name).is_some()
                    || self.catalog.relation(schema, name).is_some()
            }
            _ => false,
        }
    }

    /// Returns the plan that records the object of an unsupported statement, if that is safe.
    fn record(&self, outline: &Outline, reason: &str) -> Option<Ddl> {
        let name = &*outline.name.name;
        let table = match (&outline.table, outline.kind) {
            (Some(table), _) => Some(self.find_relation(table)?),
            (None, ObjectKind::Relation) => self.find_relation(&outline.name),
            (None, _) => None,
        };
        let mut object = self.describe(outline, table.as_deref(), reason)?;
        let siblings = table
            .as_ref()
            .map_or(self.catalog.unmodeled(), |t| &t.unmodeled);
        let is_duplicate = siblings
            .iter()
            .any(|o| o.kind == outline.kind && *o.name == *name);
        // The server may report that the object exists.
        if is_duplicate && !name.is_empty() && !outline.replaces && !self.catalog.is_loading() {
            return None;
        }
        match (outline.verb, table) {
            (Verb::Create, None) if outline.kind == ObjectKind::Relation => {
                let schema = outline.name.schema.clone();
                let schema = schema.or_else(|| self.catalog.creation_schema());
                Some(Ddl::CreateTable {
                    table: Box::new(Table {
                        schema: schema.filter(|schema| self.catalog.has_schema(schema))?,
                        unmodeled: vec![Arc::new(object)],
                        ..Table::named(name)
                    }),
                    foreign_keys: Vec::new(),
                    sequences: Vec::new(),
                    if_not_exists: outline.is_conditional,
                    fill: None,
                })
            }
            // Triggers and defaults refer to the function that would be replaced.
            (Verb::Create, None)
                if self.has_modeled(outline)
                    && (outline.replaces || outline.kind == ObjectKind::Type) =>
            {
                None
            }
            (Verb::Create, None) => Some(Ddl::AddUnmodeled(Arc::new(object))),
            (Verb::Create, Some(table)) if outline.kind.is_on_table() || outline.replaces => {
                Some(alter(table, AlterTable::AddUnmodeled(Arc::new(object))))
            }
            // The effect of the statement is unknown, so the whole table is.
            (Verb::Alter, Some(table)) if self.catalog.is_loading() => {
                object.reason = format!("altered with {reason}").into();
                Some(alter(table, AlterTable::AddUnmodeled(Arc::new(object))))
            }
            (Verb::Drop, table) if outline.is_conditional && !self.has_modeled(outline) => {
                let may_exist = outline.kind == ObjectKind::Index
                    || outline.kind == ObjectKind::Trigger
                    || (outline.kind == ObjectKind::Relation && table.is_some());
                (!may_exist).then(no_change)
            }
            _ => None,
        }
    }

    /// Builds the catalog entry of an outline's object.
    fn describe(
        &self,
        outline: &Outline,
        table: Option<&Table>,
        reason: &str,
    ) -> Option<Unmodeled> {
        let name = &*outline.name.name;
        let mut description = format!("{} {name}", outline.noun).trim_end().to_owned();
        if let Some(table) = table.filter(|_| outline.kind.is_on_table()) {
            description = format!("{description} on {}", table.name);
        }
        let mut object = Unmodeled::new(outline.kind, name, &description, reason);
        if outline.kind == ObjectKind::Function {
            let schema = outline.name.schema.clone();
            object.schema = schema.or_else(|| self.catalog.creation_schema());
        }
        object.parameters = self.parameters_of(outline);
        object.is_domain = outline.noun == "domain";
        if outline.may_replace_conversion {
            // A cast between two built-in types could affect any statement.
            let mut types = object.parameters.iter().flatten();
            object.converts = Some(types.find_map(|parameter| self.user_type(parameter))?);
        }
        object.events = outline.events;
        object.is_row_trigger = outline.is_row_trigger;
        let is_column = |word: &&Arc<str>| table.is_some_and(|t| t.column(word).is_some());
        object.columns = outline.words.iter().filter(is_column).cloned().collect();
        object.leading = outline.leading.iter().find(is_column).cloned();
        let names = outline.query_names.iter();
        let sources = names.filter_map(|name| self.find_relation(name));
        object.sources = sources.map(|source| source.id).collect();
        for reference in &outline.references {
            match self.find_relation(reference) {
                Some(parent) => object.references.push(parent.id),
                None if reference.name == outline.name.name => {}
                // A new table that references itself has no ID yet.
                None if table.is_some_and(|table| table.name == reference.name) => {
                    object.events.delete = true;
                    object.columns.clear();
                }
                None => return None,
            }
        }
        Some(object)
    }

    /// Runs `bind`, which adds a constraint to `new`. If the constraint cannot be modeled, it is
    /// recorded instead. `definition` returns it in the syntax of a table constraint.
    pub(super) fn constraint_or_record(
        &mut self,
        new: &mut NewTable,
        definition: impl FnOnce() -> String,
        bind: impl FnOnce(&mut Self, &mut NewTable) -> Result<(), DbError>,
    ) -> Result<(), DbError> {
        let before = new.clone();
        let Err(reason) = self.attempt(|this| bind(this, new))? else {
            return Ok(());
        };
        *new = before;
        let outline = outline(&format!("ALTER TABLE t ADD {}", definition()));
        let outline = outline.filter(|outline| outline.kind == ObjectKind::Constraint);
        let object = outline.and_then(|o| self.describe(&o, Some(&new.table), &reason));
        let Some(object) = object else {
            return super::unsupported(reason, self.begin);
        };
        for parent in object
            .references
            .iter()
            .filter_map(|id| self.catalog.table(*id))
        {
            self.lock_definition(&parent, TableLockMode::ShareRowExclusive);
        }
        new.table.unmodeled.push(Arc::new(object));
        Ok(())
    }

    /// Binds a default expression. One that cannot be modeled is unsupported when it is used.
    pub(super) fn default_or_record(
        &mut self,
        table: &str,
        column: &Column,
        tree: &ast::Expr,
    ) -> Result<Expr, DbError> {
        if column.unmodeled.is_some() {
            let is_null = tree.to_string().starts_with("NULL");
            return Ok(if is_null {
                Expr::Const(Value::Null)
            } else {
                opaque_value()
            });
        }
        // A dump writes `DEFAULT ''::tsvector`, although the catalog has no column of that type yet.
        let tree = match tree {
            ast::Expr::Cast {
                expr, data_type, ..
            } if matches!(**expr, ast::Expr::Value(_))
                && self.carried_column_type(data_type, self.begin) == Some(column.declared.ty) =>
            {
                expr
            }
            _ => tree,
        };
        let default = self.attempt(|this| this.default_expr(column, tree))?;
        Ok(default.unwrap_or_else(|reason| {
            let description = format!("the default of {table}.{} ({reason})", column.name);
            let mut args = vec![Expr::Const(Value::text(description))];
            args.extend(super::carried::default_in_setup(column.declared.ty));
            Expr::Host {
                function: HostFunction::Unmodeled,
                args,
            }
        }))
    }
}

/// Records that the expression of a generated column cannot be modeled.
pub(super) fn record_generated(table: &mut Table, column: usize, tree: &ast::Expr, reason: &str) {
    let name = Arc::clone(&table.columns[column].name);
    let description = format!("generated column {}.{name}", table.name);
    let mut object = Unmodeled::new(ObjectKind::Generated, &name, &description, reason);
    object.events = Events::STORES;
    let text = tree.to_string().to_lowercase();
    let names = table.columns.iter().map(|column| &column.name);
    let read = names.filter(|name| super::depend::has_word(&text, name));
    object.columns = read.cloned().collect();
    table.unmodeled.push(Arc::new(object));
    let column = &mut table.columns[column];
    make_opaque(column, reason);
    column.default = Some(opaque_value());
    column.is_virtual = false;
}
