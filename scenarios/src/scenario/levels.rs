//! Parses the `databases` and `isolation` keys, which determine the cases of a variant.

use std::collections::BTreeMap;
use std::ops::Range;

use rowlock_model::{DatabaseName, Isolation};

use super::default_isolation;
use super::process::{check_isolation, parse_items, parse_list};
use super::reader::{Item, Reader, Table};

/// Returns each database of a variant with its isolation levels. `is_own` is false if `isolation`
/// is inherited, in which case it may name databases that this variant does not use.
pub(super) fn databases(
    table: &mut Table<'_>,
    is_own: bool,
    reader: &mut Reader,
) -> Vec<(DatabaseName, Vec<Isolation>)> {
    if !table.has("databases") {
        reader.problem(table.span.clone(), "missing key `databases` in a scenario");
    }
    let databases = parse_list::<DatabaseName>(table, "databases", reader).unwrap_or_default();
    let databases: Vec<DatabaseName> = databases
        .into_iter()
        .map(|(database, _)| database)
        .collect();
    let mut levels: BTreeMap<DatabaseName, Vec<Isolation>> = BTreeMap::new();
    if table.holds_table("isolation") {
        let items = table.table(reader, "isolation", "isolation");
        for item in items
            .map(|mut items| items.take_remaining())
            .unwrap_or_default()
        {
            for database in parse_database_key(&item, &databases, is_own, reader) {
                let specified = parse_levels(&item, &[database], reader);
                if levels.insert(database, specified).is_some() {
                    let message = format!("isolation levels for {database} are specified twice");
                    reader.problem(item.key_span.clone(), message);
                }
            }
        }
    } else if let Some(specified) = parse_list::<Isolation>(table, "isolation", reader) {
        let specified = validate_levels(specified, &databases, reader);
        levels.extend(
            databases
                .iter()
                .map(|database| (*database, specified.clone())),
        );
    }
    let levels_of_database = |database: DatabaseName| {
        let specified = levels.remove(&database);
        (
            database,
            specified.unwrap_or_else(|| vec![default_isolation(database.dialect())]),
        )
    };
    databases.into_iter().map(levels_of_database).collect()
}

/// Returns whether two names can refer to the same version.
pub(super) fn overlap(a: DatabaseName, b: DatabaseName) -> bool {
    is_named_by(a, b) || is_named_by(b, a)
}

/// Returns whether `key` is `database` itself or the name of its product.
fn is_named_by(database: DatabaseName, key: DatabaseName) -> bool {
    key == database || key == DatabaseName::Product(database.dialect())
}

/// Parses a key that names one database or a comma-separated list.
fn parse_database_key(
    item: &Item<'_>,
    databases: &[DatabaseName],
    is_own: bool,
    reader: &mut Reader,
) -> Vec<DatabaseName> {
    let mut found = Vec::new();
    for name in item.key.split(',').map(str::trim) {
        match name.parse::<DatabaseName>() {
            Ok(database) if is_own && !databases.iter().any(|d| is_named_by(*d, database)) => {
                let message = format!("`{name}` is not listed in `databases`");
                reader.problem(item.key_span.clone(), message);
            }
            Ok(database) => found.extend(databases.iter().filter(|d| is_named_by(**d, database))),
            Err(error) => reader.problem(item.key_span.clone(), error.to_string()),
        }
    }
    found
}

fn parse_levels(
    item: &Item<'_>,
    databases: &[DatabaseName],
    reader: &mut Reader,
) -> Vec<Isolation> {
    let texts = item.list(reader).unwrap_or_default();
    let texts = texts.iter().filter_map(|item| item.text(reader)).collect();
    let specified = parse_items::<Isolation>(texts, reader);
    if specified.is_empty() {
        reader.problem(item.value.span(), "expected at least one isolation level");
    }
    validate_levels(specified, databases, reader)
}

fn validate_levels(
    specified: Vec<(Isolation, Range<usize>)>,
    databases: &[DatabaseName],
    reader: &mut Reader,
) -> Vec<Isolation> {
    for (level, span) in &specified {
        for database in databases {
            check_isolation(database.dialect(), *level, span.clone(), reader);
        }
    }
    specified.into_iter().map(|(level, _)| level).collect()
}
