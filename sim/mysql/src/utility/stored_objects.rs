//! The tables of `information_schema` that list views, routines and triggers.

use rowlock_model::Value;
use rowlock_sql_mysql_sqlite::catalog::VirtualTable;
use rowlock_sql_mysql_sqlite::plan::program::{Event, Program, ProgramKind};
use rowlock_sql_mysql_sqlite::types::DeclaredType;

use crate::flavor::Flavor;
use crate::storage::store::Store;

/// Returns the table called `name`, which must be lowercase. Its first two columns are the catalog and
/// the database.
pub(super) fn find(flavor: Flavor, name: &str) -> Option<VirtualTable> {
    let (columns, unsupported_columns): (&str, &[&str]) = match name {
        "views" => (
            "TABLE_CATALOG TABLE_SCHEMA TABLE_NAME CHECK_OPTION",
            &[
                "VIEW_DEFINITION",
                "IS_UPDATABLE",
                "DEFINER",
                "SECURITY_TYPE",
                "CHARACTER_SET_CLIENT",
                "COLLATION_CONNECTION",
                "ALGORITHM",
            ],
        ),
        "routines" => (
            "ROUTINE_CATALOG ROUTINE_SCHEMA ROUTINE_NAME SPECIFIC_NAME ROUTINE_TYPE ROUTINE_BODY \
             IS_DETERMINISTIC SQL_MODE",
            &[
                "DATA_TYPE",
                "CHARACTER_MAXIMUM_LENGTH",
                "CHARACTER_OCTET_LENGTH",
                "NUMERIC_PRECISION",
                "NUMERIC_SCALE",
                "DATETIME_PRECISION",
                "CHARACTER_SET_NAME",
                "COLLATION_NAME",
                "DTD_IDENTIFIER",
                "ROUTINE_DEFINITION",
                "EXTERNAL_NAME",
                "EXTERNAL_LANGUAGE",
                "PARAMETER_STYLE",
                "SQL_DATA_ACCESS",
                "SQL_PATH",
                "SECURITY_TYPE",
                "CREATED",
                "LAST_ALTERED",
                "ROUTINE_COMMENT",
                "DEFINER",
                "CHARACTER_SET_CLIENT",
                "COLLATION_CONNECTION",
                "DATABASE_COLLATION",
            ],
        ),
        "triggers" => (
            "TRIGGER_CATALOG TRIGGER_SCHEMA TRIGGER_NAME EVENT_MANIPULATION EVENT_OBJECT_CATALOG \
             EVENT_OBJECT_SCHEMA EVENT_OBJECT_TABLE ACTION_ORIENTATION ACTION_TIMING SQL_MODE",
            &[
                "ACTION_ORDER",
                "ACTION_CONDITION",
                "ACTION_STATEMENT",
                "ACTION_REFERENCE_OLD_TABLE",
                "ACTION_REFERENCE_NEW_TABLE",
                "ACTION_REFERENCE_OLD_ROW",
                "ACTION_REFERENCE_NEW_ROW",
                "CREATED",
                "DEFINER",
                "CHARACTER_SET_CLIENT",
                "COLLATION_CONNECTION",
                "DATABASE_COLLATION",
            ],
        ),
        _ => return None,
    };
    let column = |name: &str| (name.into(), DeclaredType::Varchar(1024));
    Some(VirtualTable {
        name: format!("information_schema.{name}").into(),
        columns: columns.split(' ').map(column).collect(),
        unsupported_columns,
        untracked_columns: &[],
        database_column: Some(1),
        uses_declared_names: !flavor.is_mariadb(),
        ..VirtualTable::default()
    })
}

/// Returns the rows of a table given its qualified name. Returns `None` for another table, or if the
/// setup has skipped a definition, whose row could be missing.
pub(super) fn rows(store: &Store, name: &str) -> Option<Vec<Vec<Value>>> {
    let schema = Some(store.schema()).filter(|schema| schema.unmodeled.0.is_empty())?;
    let database = &**store.database();
    let row = |texts: &[&str]| {
        let texts = ["def", database].into_iter().chain(texts.iter().copied());
        texts.map(Value::text).collect()
    };
    let mut programs: Vec<(&Program, String)> = schema
        .programs()
        .map(|stored| (&*stored.program, stored.sql_mode.to_string()))
        .collect();
    programs.sort_by_key(|(program, _)| (program.kind().name(), program.name.to_lowercase()));
    let routine = |(program, mode): &(&Program, String)| {
        let name = &*program.name;
        let kind = program.kind();
        let deterministic = if program.is_deterministic() {
            "YES"
        } else {
            "NO"
        };
        (kind != ProgramKind::Trigger)
            .then(|| row(&[name, name, kind.name(), "SQL", deterministic, mode]))
    };
    let trigger = |(program, mode): &(&Program, String)| {
        let timing = program.timing()?;
        let (_, table) = store.split_name(program.table.as_ref()?);
        let event = match timing.event {
            Event::Insert => "INSERT",
            Event::Update => "UPDATE",
            Event::Delete => "DELETE",
        };
        let time = if timing.before { "BEFORE" } else { "AFTER" };
        Some(row(&[
            &program.name,
            event,
            "def",
            database,
            table,
            "ROW",
            time,
            mode,
        ]))
    };
    Some(match name {
        "information_schema.routines" => programs.iter().filter_map(routine).collect(),
        "information_schema.triggers" => programs.iter().filter_map(trigger).collect(),
        "information_schema.views" => schema
            .relation_names()
            .iter()
            .filter(|name| schema.view(name).is_some())
            .map(|name| row(&[store.split_name(name).1, "NONE"]))
            .collect(),
        _ => return None,
    })
}
