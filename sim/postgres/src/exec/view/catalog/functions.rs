//! Evaluates the functions that read the catalogs (manual, "System Information Functions and
//! Operators") and the conversions of the object identifier types.
//!
//! Like the server's, these functions see the latest committed schema at every isolation level.

use rowlock_model::{DbError, Value};
use rowlock_sql_postgres::plan::catalog::{self, Catalog as _, RelationId, TEMPORARY};
use rowlock_sql_postgres::plan::expr::HostFunction;
use rowlock_sql_postgres::plan::expr::catalog::{CatalogFunction, ObjectClass};
use rowlock_sql_postgres::plan::qualified::{self, PUBLIC, full_name, quote_identifier};
use rowlock_sql_postgres::plan::types::RegKind;
use rowlock_sql_postgres::plan::unmodeled::ObjectKind;
use rowlock_sql_postgres::plan::{oid, undefined_relation};

use super::objects::{self, DATABASE_OWNER, Relation};
use super::server::{COLLATIONS, UTF8, version_index};
use super::tables::{argument_types, modeled};
use super::{Cell, DATABASE, definitions, sizes, unknown};
use crate::exec::view::{view_id, view_name};
use crate::exec::{Exec, Stop};
use crate::storage::catalog::Schema;

/// The arguments of a call. Only `format_type` is called with a NULL.
#[derive(Clone, Copy)]
struct Arguments<'a>(&'a [Value]);

impl<'a> Arguments<'a> {
    fn int(self, at: usize) -> Option<i64> {
        self.0.get(at).and_then(Value::as_int)
    }

    fn oid(self, at: usize) -> u32 {
        self.int(at).unwrap_or(0) as u32
    }

    fn text(self, at: usize) -> &'a str {
        self.0.get(at).and_then(Value::as_str).unwrap_or("")
    }

    fn items(self, at: usize) -> &'a [Value] {
        match self.0.get(at) {
            Some(Value::Array(items)) => items,
            _ => &[],
        }
    }

    /// Returns the optional flag that is always the last argument.
    fn flag(self) -> bool {
        self.0.last().and_then(Value::as_bool).unwrap_or(false)
    }
}

impl Exec<'_> {
    /// Calls a catalog function.
    pub(in crate::exec) fn catalog_function(
        &mut self,
        function: CatalogFunction,
        args: &[Value],
    ) -> Result<Value, Stop> {
        Ok(call(&self.schema, &self.role(), function, Arguments(args))?)
    }

    /// Calls one of the functions that convert to or from `regclass`. An array is converted
    /// element by element.
    pub(in crate::exec) fn regclass_function(
        &self,
        function: HostFunction,
        arg: &Value,
    ) -> Result<Value, Stop> {
        let oid = match arg {
            Value::Null => return Ok(Value::Null),
            Value::Array(items) => {
                let items = items
                    .iter()
                    .map(|item| self.regclass_function(function, item));
                return Ok(Value::Array(items.collect::<Result<_, _>>()?));
            }
            Value::Text(name) => regclass_input(&self.schema, name),
            other => Ok(other.as_int().unwrap_or(0) as u32),
        };
        Ok(match (function, oid) {
            (HostFunction::ToRegclass, Err(error)) if &*error.code == "42P01" => Value::Null,
            (_, Err(_)) if self.run.has_read_size && self.run.is_replaying() => {
                return Err(crate::errors::measured_table_changed().into());
            }
            (HostFunction::RelationOid, oid) => oid?.into_value(),
            (_, oid) => regclass_output(&self.schema, oid?).into_value(),
        })
    }
}

/// Returns the OID that the text of a `regclass` denotes.
pub(super) fn regclass_input(schema: &Schema, text: &str) -> Result<u32, DbError> {
    if let Some(oid) = numeric_oid(text) {
        return Ok(oid);
    }
    let (namespace, name) = qualified::split(text);
    let namespace = namespace.as_deref();
    let system = || view_id(&name).filter(|_| matches!(namespace, None | Some("pg_catalog")));
    let found = match schema.relation(namespace, &name) {
        Some(catalog::Relation::Virtual(view)) => {
            super::oid_of(&view.name).or_else(|| system().map(|id| id.0))
        }
        Some(catalog::Relation::Table(table)) => Some(table.id.0),
        Some(catalog::Relation::Sequence(sequence)) => Some(sequence.id.0),
        Some(catalog::Relation::Index(id)) => Some(id.0),
        // The schema does not resolve the names of indexes that are listed without a definition.
        None => {
            let path = namespace.map_or_else(|| current_schemas(schema, true), |n| vec![n]);
            let mut all = objects::relations(schema).into_iter();
            let listed = all.find(|r| r.name() == name && path.contains(&r.namespace()));
            listed.map(Relation::oid).or(system().map(|id| id.0))
        }
    };
    found.ok_or_else(|| undefined_relation(namespace, &name))
}

/// Formats a `regclass`.
fn regclass_output(schema: &Schema, oid: u32) -> String {
    match objects::relation(schema, oid) {
        Some(r) if is_visible(schema, ObjectClass::Relation, oid) == Some(true) => {
            quote_identifier(r.name())
        }
        Some(r) => full_name(r.namespace(), r.name()),
        None if oid == 0 => "-".to_owned(),
        None => match super::name_of(oid) {
            Some(name) => name.to_owned(),
            None => view_name(RelationId(oid)).map_or_else(|| oid.to_string(), |n| n.to_string()),
        },
    }
}

/// Parses the text of an object identifier that is written as a number.
fn numeric_oid(text: &str) -> Option<u32> {
    text.parse().ok().or((text == "-").then_some(0))
}

fn call(
    schema: &Schema,
    role: &str,
    function: CatalogFunction,
    args: Arguments<'_>,
) -> Result<Value, DbError> {
    use CatalogFunction as F;
    let oid = args.oid(0);
    Ok(match function {
        F::Input(kind) => {
            reg_output(schema, kind, reg_input(schema, kind, args.text(0))?).into_value()
        }
        F::Lookup(kind) => {
            let found = reg_lookup(schema, kind, args.text(0))?;
            found.map(|oid| reg_output(schema, kind, oid)).into_value()
        }
        F::FromOid(kind) => reg_output(schema, kind, oid).into_value(),
        F::ToOid(kind) => reg_input(schema, kind, args.text(0))?.into_value(),
        F::VectorFromElements => {
            let oids: Option<Vec<i64>> = args.items(0).iter().map(Value::as_int).collect();
            match oids.filter(|oids| !oids.is_empty()) {
                Some(oids) => super::vector(oids).into_value(),
                None => unknown("an oidvector from an array that is empty or contains NULL")?,
            }
        }
        F::VectorElements => {
            let items = args.text(0).split(' ').filter_map(|n| n.parse().ok());
            items.collect::<Vec<i64>>().into_value()
        }
        F::Subscripts { first } => {
            let count = if args.int(1) == Some(1) {
                args.items(0).len()
            } else {
                0
            };
            let all: Vec<i64> = (i64::from(first)..).take(count).collect();
            all.into_value()
        }
        F::IsVisible(class) => is_visible(schema, class, oid).into_value(),
        F::VectorTypes => {
            let oids = args.0[0].as_str().unwrap_or_default().split_whitespace();
            let name = |oid: &str| oid::format_type(oid.parse().ok()?, None, schema);
            let names: Vec<String> = oids
                .map(|oid| name(oid).unwrap_or_else(|| "???".to_owned()))
                .collect();
            names.join(", ").into_value()
        }
        F::FormatType if args.0[0].is_null() => Value::Null,
        F::FormatType => match oid::format_type(oid, args.int(1).map(|n| n as i32), schema) {
            Some(name) => name.into_value(),
            None if oid == 0 => "-".into_value(),
            None => "???".into_value(),
        },
        F::Expression => {
            definitions::expression(schema, args.int(0).unwrap_or(0), args.flag())?.into_value()
        }
        F::IndexDefinition => match (objects::relation(schema, oid), args.oid(1).checked_sub(1)) {
            (Some(Relation::Index(index)), None) => {
                definitions::index_definition(schema, index, args.flag())?.into_value()
            }
            (Some(Relation::Index(index)), Some(at)) => {
                definitions::index_column(schema, index, at as usize, args.flag())?.into_value()
            }
            _ => Value::Null,
        },
        F::ConstraintDefinition => {
            let found = definitions::constraint(schema, oid);
            let text = found.map(|c| definitions::constraint_definition(schema, &c, args.flag()));
            text.transpose()?.into_value()
        }
        F::TriggerDefinition => trigger_definition(schema, oid, args.flag())?.into_value(),
        F::PartitionKeyDefinition => definitions::partition_key(schema, oid).into_value(),
        F::PartitionAncestors => partition_ancestors(schema, oid).into_value(),
        F::SerialSequence => serial_sequence(schema, args.text(0), args.text(1))?.into_value(),
        F::UserById => match role_name(schema, oid) {
            Some(name) => name.into_value(),
            None => format!("unknown (OID={oid})").into_value(),
        },
        F::EncodingName if args.int(0) == Some(UTF8) => "UTF8".into_value(),
        F::EncodingName => return unknown("encodings other than UTF8"),
        F::ObjectDescription => {
            super::comments::description(schema, oid, args.text(1)).into_value()
        }
        F::ColumnDescription => {
            let table = schema.tables.get(&RelationId(oid));
            let comment = table.and_then(|table| table.comments.get(&(args.oid(1) as usize)));
            comment.into_value()
        }
        F::IsPublishable => {
            let publishable = |relation: Relation<'_>| {
                let is_logged = relation.table().is_some_and(|table| !table.is_unlogged);
                matches!(relation.kind(), "r" | "p") && is_logged && !relation.is_temporary()
            };
            objects::relation(schema, oid).map(publishable).into_value()
        }
        F::Options => {
            let options = args.items(0).iter().filter_map(Value::as_str);
            let split = options.map(|option| match option.split_once('=') {
                Some((name, value)) => vec![Some(name), Some(value)],
                None => vec![Some(option), None],
            });
            split.collect::<Vec<_>>().into_value()
        }
        F::Keywords => keywords(schema).into_value(),
        F::CurrentSchemas => current_schemas(schema, args.flag()).into_value(),
        F::HasPrivilege(class) => has_privilege(schema, role, class, args)?.into_value(),
        F::SizePretty => sizes::pretty(&args.0[0]).into_value(),
        F::SizeBytes => sizes::parse(args.text(0), schema.server_version)?.into_value(),
        F::Unmodeled(name) => return unknown(format!("the function {name}")),
    })
}

/// Returns the rows of `pg_get_keywords`.
fn keywords(schema: &Schema) -> Vec<Vec<Value>> {
    let version = (15 + version_index(schema)).to_string();
    // The last two fields are the first and the last server version that has the keyword.
    let rows = include_str!("keywords.txt").lines().filter_map(|line| {
        let [word, code, bare, first, last] = line.split('\t').collect::<Vec<_>>()[..] else {
            return None;
        };
        let category = match code {
            "U" => "unreserved",
            "C" => "unreserved (cannot be function or type name)",
            "T" => "reserved (can be function or type name)",
            _ => "reserved",
        };
        let is_bare = bare == "t";
        let usage = if is_bare {
            "can be bare label"
        } else {
            "requires AS"
        };
        let [word, code, category, usage] = [word, code, category, usage].map(Value::text);
        let row = vec![word, code, Value::Bool(is_bare), category, usage];
        (first..=last).contains(&version.as_str()).then_some(row)
    });
    rows.collect()
}

fn role_name(schema: &Schema, oid: u32) -> Option<&str> {
    let mut roles = objects::roles(schema).into_iter().chain([DATABASE_OWNER]);
    roles.find(|(other, _)| *other == oid).map(|(_, name)| name)
}

/// Formats a value of an object identifier type.
fn reg_output(schema: &Schema, kind: RegKind, oid: u32) -> String {
    let io_function = || {
        let mut functions = objects::type_functions(schema).into_iter();
        let found = functions.find(|(_, other)| *other == oid);
        found.map(|(name, _)| name.to_owned())
    };
    let name = match kind {
        _ if oid == 0 => Some("-".to_owned()),
        RegKind::Type => oid::format_type(oid, None, schema),
        RegKind::Namespace => {
            let mut namespaces = objects::namespaces(schema).into_iter();
            let found = namespaces.find(|(other, _)| *other == oid);
            found.map(|(_, name)| quote_identifier(name))
        }
        RegKind::Role => role_name(schema, oid).map(quote_identifier),
        RegKind::Proc => definitions::function_name(schema, oid).or_else(io_function),
        RegKind::Procedure => match schema.routines.values().find(|r| r.id.0 == oid) {
            Some(routine) => {
                let types = argument_types(schema, routine).into_iter();
                let types = types.filter_map(|ty| oid::format_type(ty, None, schema));
                let types = types.collect::<Vec<_>>().join(",");
                definitions::function_name(schema, oid).map(|name| format!("{name}({types})"))
            }
            None => io_function(),
        },
    };
    name.unwrap_or_else(|| oid.to_string())
}

/// Returns the OID that the text of an object identifier denotes.
pub(super) fn reg_input(schema: &Schema, kind: RegKind, text: &str) -> Result<u32, DbError> {
    if let Some(oid) = numeric_oid(text) {
        return Ok(oid);
    }
    let (code, noun) = match kind {
        RegKind::Type => ("42704", "type"),
        RegKind::Namespace => ("3F000", "schema"),
        RegKind::Role => ("42704", "role"),
        RegKind::Proc | RegKind::Procedure => ("42883", "function"),
    };
    let missing = || DbError::postgres(code, format!("{noun} \"{text}\" does not exist"));
    reg_lookup(schema, kind, text)?.ok_or_else(missing)
}

/// Looks up an object by name, as `to_regtype` and its relatives do.
fn reg_lookup(schema: &Schema, kind: RegKind, text: &str) -> Result<Option<u32>, DbError> {
    let (written, arguments) = text.split_once('(').unwrap_or((text, ""));
    let (namespace, name) = qualified::split(written);
    let by_name = |all: Vec<(u32, &str)>| {
        let found = all.into_iter().find(|(_, other)| *other == name);
        found.map(|(oid, _)| oid)
    };
    match kind {
        RegKind::Namespace => Ok(by_name(objects::namespaces(schema))),
        RegKind::Role => Ok(by_name(objects::roles(schema))),
        RegKind::Type => match oid::parse_type(text, schema) {
            None if oid::may_be_unmodeled_type(namespace.as_deref(), &name, schema) => {
                unknown(format!("the OID of the type {name}"))
            }
            found => Ok(found),
        },
        RegKind::Proc | RegKind::Procedure => {
            let types = arguments.trim_end_matches([')', ' ']).split(',');
            let types = types.filter(|ty| !ty.trim().is_empty());
            let types: Option<Vec<u32>> = types.map(|ty| oid::parse_type(ty, schema)).collect();
            let mut routines = schema.routines(namespace.as_deref(), &name);
            routines.retain(|r| kind == RegKind::Proc || Some(argument_types(schema, r)) == types);
            let builtin = objects::type_functions(schema)
                .into_iter()
                .find(|(n, _)| *n == name);
            let mut unmodeled = objects::unmodeled(schema, ObjectKind::Function);
            let is_provided = oid::is_builtin_function(&name)
                || super::omitted::providing_extension(schema, &name).is_some();
            match (&routines[..], builtin) {
                ([routine], _) => Ok(Some(routine.id.0)),
                ([], Some((_, oid))) => Ok(Some(oid)),
                ([], None) if !is_provided && unmodeled.all(|n| n != name) => Ok(None),
                _ => unknown(format!("the OID of the function {name}")),
            }
        }
    }
}

/// Returns the schemas of the search path, including the implicit ones if `implicit` is set.
fn current_schemas(schema: &Schema, implicit: bool) -> Vec<&str> {
    let mut names: Vec<&str> = match &schema.path {
        Some(path) => path.iter().map(|name| &**name).collect(),
        None => vec![PUBLIC],
    };
    let temporary = usize::from(names.first().is_some_and(|n| n.starts_with(TEMPORARY)));
    if implicit {
        names.insert(temporary, "pg_catalog");
    } else {
        drop(names.drain(..temporary));
    }
    names
}

/// Returns whether the unqualified name of an object finds it, or `None` if it does not exist.
fn is_visible(schema: &Schema, class: ObjectClass, oid: u32) -> Option<bool> {
    match class {
        ObjectClass::Type => {
            let ty = objects::type_entry(schema, oid)?;
            Some(oid::find_type(None, &ty.name, schema) == Some(oid))
        }
        ObjectClass::Function => match schema.routines.values().find(|r| r.id.0 == oid) {
            Some(routine) => {
                let visible = schema.routines(None, &routine.name);
                Some(visible.iter().any(|other| other.id == routine.id))
            }
            None => (oid < oid::FIRST_NORMAL).then_some(true),
        },
        ObjectClass::Collation => COLLATIONS.iter().any(|c| c.0 == oid).then_some(true),
        _ => {
            let relation = objects::relation(schema, oid)?;
            let own = relation.namespace();
            let name = relation.name();
            let mut path = current_schemas(schema, true).into_iter();
            let first = path.find(|other| *other == own || schema.id(Some(other), name).is_some());
            Some(first == Some(own))
        }
    }
}

fn trigger_definition(schema: &Schema, oid: u32, pretty: bool) -> Result<Option<String>, DbError> {
    let Some(table) = objects::owning_table(schema, oid) else {
        return Ok(None);
    };
    let mut triggers = objects::triggers(table).into_iter();
    let Some((_, name, trigger)) = triggers.find(|(other, ..)| *other == oid) else {
        return Ok(None);
    };
    definitions::trigger_definition(schema, table, modeled(name, trigger)?, pretty).map(Some)
}

/// Returns the names of a partition or partitioned relation and of its ancestors, innermost first.
fn partition_ancestors(schema: &Schema, oid: u32) -> Vec<String> {
    let is_in_tree = |r: &Relation<'_>| r.partition_parent().is_some() || "pI".contains(r.kind());
    let first = objects::relation(schema, oid).filter(is_in_tree);
    let all = std::iter::successors(first, |r| {
        objects::relation(schema, r.partition_parent()?.0)
    });
    all.map(|r| regclass_output(schema, r.oid())).collect()
}

/// Implements `pg_get_serial_sequence`. The table name is parsed, but the column name is not.
fn serial_sequence(schema: &Schema, table: &str, column: &str) -> Result<Option<String>, DbError> {
    let Some(catalog::Relation::Table(table)) = schema.resolve_relation(table) else {
        let (namespace, name) = qualified::split(table);
        return Err(undefined_relation(namespace.as_deref(), &name));
    };
    let Some(at) = table.column(column) else {
        let message = format!(
            "column \"{column}\" of relation \"{}\" does not exist",
            table.name
        );
        return Err(DbError::postgres("42703", message));
    };
    let mut sequences = schema.sequences.values();
    let owned = sequences.find(|sequence| sequence.owner == Some((table.id, at)));
    Ok(owned.map(|sequence| full_name(&sequence.schema, &sequence.name)))
}

/// Implements `has_table_privilege` and its relatives for superusers, who have all privileges. The
/// arguments are an optional role, the object and the privilege.
fn has_privilege(
    schema: &Schema,
    current_role: &str,
    class: ObjectClass,
    args: Arguments<'_>,
) -> Result<bool, DbError> {
    let at = args.0.len() - 2;
    let role = if at == 0 { current_role } else { args.text(0) };
    let is = |all: Vec<(u32, &str)>| {
        let mut all = all.into_iter();
        all.any(|(oid, name)| oid == args.oid(at) || name == args.text(at))
    };
    let exists = match class {
        ObjectClass::Role => is(objects::roles(schema)) || is(vec![DATABASE_OWNER]),
        ObjectClass::Namespace => is(objects::namespaces(schema)),
        ObjectClass::Database => args.text(at) == DATABASE,
        _ => {
            objects::relation(schema, args.oid(at)).is_some()
                || schema.resolve_relation(args.text(at)).is_some()
        }
    };
    if exists && schema.is_superuser(role) {
        Ok(true)
    } else {
        unknown("a privilege inquiry about a missing object or an ordinary role")
    }
}
