//! Lists the objects of the committed schema through which a statement can reach a table.

use std::sync::Arc;

use rowlock_model::definition::{Definition, KeyAction, WriteKinds};
use rowlock_model::sql_text::TableName;
use rowlock_sql_postgres::plan::catalog::{ReferentialAction, Table};
use rowlock_sql_postgres::plan::expr::Expr;
use rowlock_sql_postgres::plan::routine::Routine;
use rowlock_sql_postgres::plan::unmodeled::ObjectKind;
use rowlock_sql_postgres::plan::walk;

use crate::Postgres;
use crate::storage::catalog::Schema;

impl Postgres {
    /// Implements [`Audit::definitions`](rowlock_engine::database::Audit::definitions).
    pub(super) fn list_definitions(&self) -> Vec<Definition> {
        let (schema, _) = self.store.catalog_unrecorded().view(None);
        let routines = schema.routines.values().map(|routine| Definition::Routine {
            name: TableName::new(Some(&routine.schema), &routine.name),
            body: Some(Arc::clone(&routine.source)),
        });
        let mut definitions = Vec::from_iter(routines);
        let unmodeled = schema.unmodeled.iter();
        for function in unmodeled.filter(|object| object.kind == ObjectKind::Function) {
            definitions.push(Definition::Routine {
                name: TableName::new(function.schema.as_deref(), &function.name),
                body: None,
            });
        }
        for table in schema.tables.values().filter(|table| !table.is_type) {
            add_relation(table, schema, &mut definitions);
            add_triggers(table, schema, &mut definitions);
            add_parents(table, schema, &mut definitions);
        }
        definitions
    }
}

fn name_of(table: &Table) -> TableName {
    TableName::new(Some(&table.schema), &table.name)
}

fn quoted(schema: &str, name: &str) -> String {
    let [schema, name] = [schema, name].map(|part| part.replace('"', "\"\""));
    format!("\"{schema}\".\"{name}\"")
}

fn add_relation(table: &Table, schema: &Schema, definitions: &mut Vec<Definition>) {
    let Some(view) = &table.view else {
        definitions.push(Definition::Table(name_of(table)));
        return;
    };
    // The query has the names from the time when the view was created, so add the current ones.
    let sources = view.names.iter();
    let sources = sources.filter_map(|source| schema.tables.get(&source.id));
    let queries = sources.map(|source| format!("TABLE {}", quoted(&source.schema, &source.name)));
    for query in queries.chain([view.query.to_string()]) {
        definitions.push(Definition::View {
            name: name_of(table),
            query: Some(query.into()),
        });
    }
}

/// Adds the triggers of a table, and the functions that its column defaults call.
fn add_triggers(table: &Table, schema: &Schema, definitions: &mut Vec<Definition>) {
    let mut add_call = |events: WriteKinds, routine: &Routine| {
        definitions.push(Definition::Trigger {
            table: name_of(table),
            events,
            code: Some(format!("{}()", quoted(&routine.schema, &routine.name)).into()),
        });
    };
    for trigger in &table.triggers {
        let events = WriteKinds {
            inserts: trigger.insert,
            updates: trigger.update,
            deletes: trigger.delete || trigger.truncate,
        };
        if let Some(routine) = schema.routines.get(&trigger.routine) {
            add_call(events, routine);
        }
    }
    for mut default in table.columns.iter().filter_map(|c| c.default.clone()) {
        walk::expr(&mut default, 0, &mut |expr, _| {
            if let Expr::Routine { routine, .. } = expr {
                add_call(WriteKinds::INSERT, routine);
            }
            true
        });
    }
}

/// Adds the tables that a table references or inherits from.
fn add_parents(table: &Table, schema: &Schema, definitions: &mut Vec<Definition>) {
    let action = |action: ReferentialAction| match action {
        ReferentialAction::NoAction | ReferentialAction::Restrict => KeyAction::Check,
        ReferentialAction::Cascade => KeyAction::Cascade,
        ReferentialAction::SetNull | ReferentialAction::SetDefault => KeyAction::Set,
    };
    for key in &table.foreign_keys {
        let Some(parent) = schema.tables.get(&key.parent) else {
            continue;
        };
        let columns = key.parent_columns.iter().map(|at| &parent.columns[*at]);
        definitions.push(Definition::ForeignKey {
            child: name_of(table),
            parent: name_of(parent),
            parent_columns: columns.map(|column| Arc::clone(&column.name)).collect(),
            on_update: action(key.on_update),
            on_delete: action(key.on_delete),
        });
    }
    for parent in table.parents.iter().filter_map(|id| schema.tables.get(id)) {
        definitions.push(Definition::Inheritance {
            child: name_of(table),
            parent: name_of(parent),
        });
    }
}
