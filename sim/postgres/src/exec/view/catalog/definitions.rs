//! Reconstructs the SQL text of objects, as `pg_get_indexdef` and its relatives do (`ruleutils.c`).
//!
//! Where a function takes `pretty`, the text omits redundant parentheses and schema names.

use rowlock_model::{DbError, Value};
use rowlock_sql_postgres::plan::catalog::{
    Catalog as _, Check, ForeignKey, Index, IndexKey, ReferentialAction, RelationId, Table, Timing,
    Trigger,
};
use rowlock_sql_postgres::plan::deparsed::{Deparsed, constant_text};
use rowlock_sql_postgres::plan::expr::{Expr, HostFunction};
use rowlock_sql_postgres::plan::oid::{self, FIRST_FREE_SLOT};
use rowlock_sql_postgres::plan::partition::{Bound, RangeDatum, Strategy};
use rowlock_sql_postgres::plan::qualified::{self, full_name, quote_identifier};

use super::objects::{self, Constraint, ConstraintKind, IndexEntry, Relation};
use super::unknown;
use crate::storage::catalog::Schema;

/// The kinds of expressions that a `pg_node_tree` value can refer to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeTree {
    Default,
    Check,
    IndexKeys,
    IndexPredicate,
    PartitionBound,
}

impl NodeTree {
    const ALL: [NodeTree; 5] = [
        NodeTree::Default,
        NodeTree::Check,
        NodeTree::IndexKeys,
        NodeTree::IndexPredicate,
        NodeTree::PartitionBound,
    ];

    /// Returns a reference to the expression of this kind that belongs to the object `oid`.
    pub(super) fn of(self, oid: u32) -> Value {
        Value::Int((self as i64) << 32 | i64::from(oid))
    }
}

/// Implements `pg_get_expr` for a reference that [`NodeTree::of`] returned.
pub(super) fn expression(
    schema: &Schema,
    reference: i64,
    pretty: bool,
) -> Result<Option<String>, DbError> {
    let oid = reference as u32;
    let Some(table) = objects::owning_table(schema, oid) else {
        return Ok(None);
    };
    let index = table.indexes.iter().find(|index| index.id.0 == oid);
    match NodeTree::ALL[(reference >> 32) as usize] {
        NodeTree::Default => {
            let position = oid::split(oid).1 - FIRST_FREE_SLOT;
            default_text(schema, table, position as usize, pretty)
        }
        NodeTree::Check => match constraint(schema, oid).map(|c| c.kind) {
            Some(ConstraintKind::Check(check)) => {
                check_condition(schema, table, check, pretty).map(Some)
            }
            _ => Ok(None),
        },
        NodeTree::IndexKeys => {
            let keys = index.iter().flat_map(|index| &index.keys);
            let keys = keys.filter(|key| key.column.is_none());
            let texts = keys.map(|key| print(schema, table, &key.expr, &key.deparsed, pretty));
            Ok(Some(texts.collect::<Result<Vec<_>, _>>()?.join(", ")))
        }
        NodeTree::IndexPredicate => index.map_or(Ok(None), |i| predicate(schema, table, i, pretty)),
        NodeTree::PartitionBound => Ok(partition_bound(schema, table)),
    }
}

fn print(
    schema: &Schema,
    table: &Table,
    expr: &Expr,
    text: &Deparsed,
    pretty: bool,
) -> Result<String, DbError> {
    let printed = text.print(expr, pretty, schema, &|_, at| column_name(table, at));
    printed.map_or_else(|| unprintable(table), Ok)
}

fn unprintable<T>(table: &Table) -> Result<T, DbError> {
    unknown(format!("printing this expression of {}", table.name))
}

fn column_name(table: &Table, position: usize) -> String {
    quote_identifier(&table.columns[position].name)
}

fn column_list(table: &Table, positions: impl IntoIterator<Item = usize>) -> String {
    let names = positions.into_iter().map(|at| column_name(table, at));
    names.collect::<Vec<_>>().join(", ")
}

fn table_name(schema: &Schema, table: &Table, pretty: bool) -> String {
    if pretty {
        qualified::regclass_name(schema, Some(&table.schema), &table.name)
    } else {
        full_name(&table.schema, &table.name)
    }
}

fn quote_literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Returns the default or generation expression of a column, if it has one.
pub(super) fn default_text(
    schema: &Schema,
    table: &Table,
    position: usize,
    pretty: bool,
) -> Result<Option<String>, DbError> {
    let column = &table.columns[position];
    let Some(expr) = objects::stored_default(column) else {
        return Ok(None);
    };
    let mut value = expr;
    while let Expr::Cast {
        expr,
        explicit: false,
        ..
    } = value
    {
        value = expr;
    }
    // A serial column has no text, and the name of a sequence depends on the search path.
    if let Expr::Host {
        function: HostFunction::NextVal,
        args,
    } = value
        && let [Expr::Const(Value::Text(sequence))] = &args[..]
    {
        let (namespace, name) = qualified::split(sequence);
        let name = qualified::regclass_name(schema, namespace.as_deref(), &name);
        return Ok(Some(format!("nextval({}::regclass)", quote_literal(&name))));
    }
    print(schema, table, expr, &column.deparsed, pretty).map(Some)
}

pub(super) fn check_condition(
    schema: &Schema,
    table: &Table,
    check: &Check,
    pretty: bool,
) -> Result<String, DbError> {
    print(schema, table, &check.expr, &check.deparsed, pretty)
}

fn predicate(
    schema: &Schema,
    table: &Table,
    index: &Index,
    pretty: bool,
) -> Result<Option<String>, DbError> {
    let predicate = index.predicate.as_ref();
    let text = predicate.map(|expr| print(schema, table, expr, &index.deparsed, pretty));
    text.transpose()
}

/// Returns the column name or the expression of an index key.
pub(in crate::exec) fn key_text(
    schema: &Schema,
    table: &Table,
    key: &IndexKey,
    pretty: bool,
) -> Result<String, DbError> {
    if let Some(at) = key.column {
        return Ok(column_name(table, at));
    }
    let text = print(schema, table, &key.expr, &key.deparsed, pretty)?;
    Ok(if key.deparsed.is_call() {
        text
    } else {
        format!("({text})")
    })
}

/// Returns the text of the column of an index at `position`, or an empty string if there is none.
pub(super) fn index_column(
    schema: &Schema,
    entry: IndexEntry<'_>,
    position: usize,
    pretty: bool,
) -> Result<String, DbError> {
    let index = entry.definition()?;
    match index.keys.get(position) {
        Some(key) => key_text(schema, entry.table, key, pretty),
        None => {
            let included = index.include.get(position - index.keys.len());
            Ok(column_list(entry.table, included.copied()))
        }
    }
}

fn include_clause(table: &Table, index: &Index) -> String {
    if index.include.is_empty() {
        String::new()
    } else {
        format!(" INCLUDE ({})", column_list(table, index.include.clone()))
    }
}

/// Implements `pg_get_indexdef` for a whole index.
pub(super) fn index_definition(
    schema: &Schema,
    entry: IndexEntry<'_>,
    pretty: bool,
) -> Result<String, DbError> {
    let index = entry.definition()?;
    let table = entry.table;
    let mut keys = Vec::with_capacity(index.keys.len());
    for key in &index.keys {
        let mut text = key_text(schema, table, key, pretty)?;
        if let Some(class) = &key.class {
            text = format!("{text} {}", quote_identifier(class));
        }
        text.push_str(match (key.descending, key.nulls_first) {
            (false, false) => "",
            (false, true) => " NULLS FIRST",
            (true, false) => " DESC NULLS LAST",
            (true, true) => " DESC",
        });
        keys.push(text);
    }
    let mut text = format!(
        "CREATE {}INDEX {} ON {}{} USING {} ({}){}",
        if index.unique { "UNIQUE " } else { "" },
        quote_identifier(&index.name),
        if table.partitioned.is_some() {
            "ONLY "
        } else {
            ""
        },
        table_name(schema, table, pretty),
        index.method.name(),
        keys.join(", "),
        include_clause(table, index),
    );
    if !index.options.is_empty() {
        let options = index.options.iter().filter_map(|o| o.split_once('='));
        let options = options.map(|(name, value)| {
            if quote_identifier(value) == value {
                format!("{name}={value}")
            } else {
                format!("{name}={}", quote_literal(value))
            }
        });
        text += &format!(" WITH ({})", options.collect::<Vec<_>>().join(", "));
    }
    if let Some(predicate) = predicate(schema, table, index, pretty)? {
        text += &format!(" WHERE {predicate}");
    }
    Ok(text)
}

/// Returns the constraint with this OID.
pub(super) fn constraint(schema: &Schema, oid: u32) -> Option<Constraint<'_>> {
    let all = objects::constraints(schema, objects::owning_table(schema, oid)?);
    all.into_iter().find(|constraint| constraint.oid == oid)
}

pub(super) fn action_name(action: ReferentialAction) -> &'static str {
    match action {
        ReferentialAction::NoAction => "NO ACTION",
        ReferentialAction::Restrict => "RESTRICT",
        ReferentialAction::Cascade => "CASCADE",
        ReferentialAction::SetNull => "SET NULL",
        ReferentialAction::SetDefault => "SET DEFAULT",
    }
}

fn foreign_key_text(schema: &Schema, table: &Table, key: &ForeignKey) -> Option<String> {
    let parent = schema.tables.get(&key.parent)?;
    let mut text = format!(
        "FOREIGN KEY ({}) REFERENCES {}({}){}",
        column_list(table, key.columns.clone()),
        table_name(schema, parent, true),
        column_list(parent, key.parent_columns.clone()),
        if key.match_full { " MATCH FULL" } else { "" },
    );
    for (event, action) in [("UPDATE", key.on_update), ("DELETE", key.on_delete)] {
        if action != ReferentialAction::NoAction {
            text += &format!(" ON {event} {}", action_name(action));
        }
    }
    if !key.delete_set.is_empty() {
        text += &format!(" ({})", column_list(table, key.delete_columns()));
    }
    Some(text)
}

/// Implements `pg_get_constraintdef`.
pub(super) fn constraint_definition(
    schema: &Schema,
    constraint: &Constraint<'_>,
    pretty: bool,
) -> Result<String, DbError> {
    let table = constraint.table;
    let mut text = match constraint.kind {
        ConstraintKind::Key(index) => format!(
            "{} ({}){}",
            if index.primary {
                "PRIMARY KEY"
            } else {
                "UNIQUE"
            },
            column_list(table, index.keys.iter().filter_map(|key| key.column)),
            include_clause(table, index),
        ),
        ConstraintKind::Check(check) => {
            format!("CHECK ({})", check_condition(schema, table, check, pretty)?)
        }
        ConstraintKind::NotNull(at, _) => format!("NOT NULL {}", column_name(table, at)),
        ConstraintKind::Foreign(key) => match foreign_key_text(schema, table, key) {
            Some(text) => text,
            None => return constraint.unknown(),
        },
        ConstraintKind::Trigger(_) => "TRIGGER".to_owned(),
        ConstraintKind::Exclusion(_) | ConstraintKind::Unmodeled => return constraint.unknown(),
    };
    let (deferrable, deferred) = constraint.deferral()?;
    let clauses = [
        (deferrable, " DEFERRABLE"),
        (deferred, " INITIALLY DEFERRED"),
        (!constraint.is_validated()?, " NOT VALID"),
    ];
    text.extend(
        clauses
            .into_iter()
            .filter_map(|(is, words)| is.then_some(words)),
    );
    Ok(text)
}

/// Implements `pg_get_triggerdef`.
pub(super) fn trigger_definition(
    schema: &Schema,
    table: &Table,
    trigger: &Trigger,
    pretty: bool,
) -> Result<String, DbError> {
    let update = if trigger.columns.is_empty() {
        "UPDATE".to_owned()
    } else {
        format!("UPDATE OF {}", column_list(table, trigger.columns.clone()))
    };
    let events = [
        (trigger.insert, "INSERT"),
        (trigger.delete, "DELETE"),
        (trigger.update, &*update),
        (trigger.truncate, "TRUNCATE"),
    ];
    let events = events
        .into_iter()
        .filter_map(|(is, name)| is.then_some(name));
    let mut text = format!(
        "CREATE {}TRIGGER {} {} {} ON {} ",
        if trigger.is_constraint {
            "CONSTRAINT "
        } else {
            ""
        },
        quote_identifier(&trigger.name),
        match trigger.timing {
            Timing::Before => "BEFORE",
            Timing::After => "AFTER",
            Timing::InsteadOf => "INSTEAD OF",
        },
        events.collect::<Vec<_>>().join(" OR "),
        table_name(schema, table, pretty),
    );
    if trigger.is_constraint {
        text += if trigger.deferrable { "" } else { "NOT " };
        text += "DEFERRABLE INITIALLY ";
        text += if trigger.deferred {
            "DEFERRED "
        } else {
            "IMMEDIATE "
        };
    }
    if trigger.old_table.is_some() || trigger.new_table.is_some() {
        text += "REFERENCING ";
    }
    for (age, name) in [("OLD", &trigger.old_table), ("NEW", &trigger.new_table)] {
        if let Some(name) = name {
            text += &format!("{age} TABLE AS {} ", quote_identifier(name));
        }
    }
    text += if trigger.each_row {
        "FOR EACH ROW "
    } else {
        "FOR EACH STATEMENT "
    };
    if let Some(condition) = &trigger.when {
        let name = |entry, at| {
            let row = if entry == 0 { "old" } else { "new" };
            format!("{row}.{}", column_name(table, at))
        };
        match trigger.deparsed.print(condition, pretty, schema, &name) {
            Some(condition) => text += &format!("WHEN ({condition}) "),
            None => return unprintable(table),
        }
    }
    let Some(function) = function_name(schema, trigger.routine.0) else {
        return unprintable(table);
    };
    let args: Vec<String> = trigger.args.iter().map(|arg| quote_literal(arg)).collect();
    Ok(format!(
        "{text}EXECUTE FUNCTION {function}({})",
        args.join(", ")
    ))
}

/// Returns the name of a user-defined function, qualified unless the search path finds it.
pub(super) fn function_name(schema: &Schema, oid: u32) -> Option<String> {
    let routine = schema.routines.values().find(|r| r.id.0 == oid)?;
    let visible = schema.routines(None, &routine.name);
    Some(if visible.iter().any(|other| other.id == routine.id) {
        quote_identifier(&routine.name)
    } else {
        full_name(&routine.schema, &routine.name)
    })
}

/// Implements `pg_get_partkeydef`.
pub(super) fn partition_key(schema: &Schema, oid: u32) -> Option<String> {
    let table = objects::relation(schema, oid).and_then(Relation::table)?;
    let scheme = table.partitioned.as_ref()?;
    let keys = scheme.keys.iter().map(|key| match key.column {
        Some(at) => column_name(table, at),
        None => key.text.to_string(),
    });
    let strategy = match scheme.strategy {
        Strategy::List => "LIST",
        Strategy::Range => "RANGE",
        Strategy::Hash => "HASH",
    };
    Some(format!(
        "{strategy} ({})",
        keys.collect::<Vec<_>>().join(", ")
    ))
}

fn partition_bound(schema: &Schema, table: &Table) -> Option<String> {
    let parent: &RelationId = table.parents.first()?;
    let keys = &schema.tables.get(parent)?.partitioned.as_ref()?.keys;
    let range = |bound: &[RangeDatum]| {
        let datums = bound.iter().zip(keys).map(|(datum, key)| match datum {
            RangeDatum::Min => "MINVALUE".to_owned(),
            RangeDatum::Max => "MAXVALUE".to_owned(),
            RangeDatum::Value(value) => constant_text(value, key.ty),
        });
        datums.collect::<Vec<_>>().join(", ")
    };
    Some(match table.partition.as_ref()? {
        Bound::Default => "DEFAULT".to_owned(),
        Bound::List(values) => {
            let values = values.iter().map(|value| constant_text(value, keys[0].ty));
            format!("FOR VALUES IN ({})", values.collect::<Vec<_>>().join(", "))
        }
        Bound::Hash {
            modulus, remainder, ..
        } => format!("FOR VALUES WITH (modulus {modulus}, remainder {remainder})"),
        Bound::Range { from, to } => {
            format!("FOR VALUES FROM ({}) TO ({})", range(from), range(to))
        }
    })
}
