//! Creates the PostgreSQL extensions that the tables of an application's ORM models need. In
//! production, a migration or an administrator creates the extensions, so a schema that is
//! generated from the models lacks them.

use std::collections::BTreeSet;

use rowlock_model::sql_text::Statement;

use super::Source;
use crate::Dialect;

/// Lists the statements that create the extensions of a database, in the order of their creation.
const INSTALLED: &str = "
SELECT 'CREATE SCHEMA IF NOT EXISTS ' || quote_ident(nspname) || ';',
    'CREATE EXTENSION IF NOT EXISTS ' || quote_ident(extname) || ' WITH SCHEMA '
        || quote_ident(nspname) || ';',
    (nspname IN ('public', 'pg_catalog'))::int::text
FROM pg_catalog.pg_extension e JOIN pg_catalog.pg_namespace n ON n.oid = extnamespace
WHERE extname <> 'plpgsql' ORDER BY e.oid";

/// The extensions that come with PostgreSQL, each with the types, operator classes and functions
/// through which a table can use it (PostgreSQL manual, "Additional Supplied Modules").
const SUPPLIED: [(&str, &[&str]); 9] = [
    ("citext", &["citext"]),
    ("hstore", &["hstore"]),
    ("ltree", &["ltree"]),
    ("pg_trgm", &["gin_trgm_ops", "gist_trgm_ops"]),
    ("pgcrypto", &["digest", "gen_random_bytes"]),
    ("unaccent", &["unaccent"]),
    (
        "uuid-ossp",
        &["uuid_generate_v1", "uuid_generate_v1mc", "uuid_generate_v4"],
    ),
    // GIN and GiST indexes need these two extensions for columns of ordinary types.
    ("btree_gin", &["gin"]),
    ("btree_gist", &["gist"]),
];

/// Returns a script that creates the extensions of the tests' PostgreSQL database.
pub(super) fn installed(source: &mut dyn Source) -> Result<String, String> {
    let mut script = String::new();
    for row in source.query(INSTALLED)? {
        if let [schema, extension, has_schema] = &row[..] {
            script += if has_schema == "1" { "" } else { schema };
            script += &format!("{extension}\n");
        }
    }
    Ok(script)
}

/// Returns a script that creates the extensions that a schema refers to, for tests on SQLite.
pub(super) fn for_models(schema: &str) -> String {
    let mut used = BTreeSet::new();
    for statement in Statement::batch(schema, Dialect::Postgres) {
        let tokens = statement.tokens();
        for (at, token) in tokens.iter().enumerate().skip(1) {
            // The name of a table, or that of a column in its definition, refers to no extension.
            let is_defined = statement.is(at - 1, &["table", "references", "on"])
                || (statement.depth(at) > 0
                    && (statement.is_symbol(at - 1, '(') || statement.is_symbol(at - 1, ','))
                    && !statement.is_symbol(at + 1, '('));
            used.extend(token.word().filter(|_| !is_defined).map(str::to_owned));
        }
    }
    SUPPLIED
        .iter()
        .filter(|(_, names)| names.iter().any(|name| used.contains(*name)))
        .map(|(extension, _)| format!("CREATE EXTENSION IF NOT EXISTS \"{extension}\";\n"))
        .collect()
}

/// Returns a script that creates those of SQLite's collations that a schema refers to (SQLite
/// manual, "Collating Sequences"; PostgreSQL manual, "Nondeterministic Collations").
pub(super) fn collations(schema: &str) -> String {
    let mut statements = BTreeSet::new();
    for statement in Statement::batch(schema, Dialect::Postgres) {
        let tokens = statement.tokens().iter().enumerate().skip(1);
        for (at, token) in tokens.filter(|(at, _)| statement.is(at - 1, &["collate"])) {
            let options = match token.name().map(str::to_lowercase).as_deref() {
                Some("binary") => "locale = 'C'",
                Some("nocase") => {
                    "provider = icu, locale = 'und-u-ks-level2', deterministic = false"
                }
                _ => continue,
            };
            let name = statement.text(at..at + 1);
            statements.insert(format!(
                "CREATE COLLATION IF NOT EXISTS {name} ({options});\n"
            ));
        }
    }
    statements.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_and_operator_classes_need_their_extensions_but_column_names_do_not() {
        let schema = "CREATE TABLE hstore (digest text, email CITEXT, ltree int, UNIQUE (digest));
                      CREATE INDEX by_name ON hstore USING gin (digest gin_trgm_ops);";
        let script = for_models(schema);
        let names = Vec::from_iter(script.split('"').skip(1).step_by(2));
        assert_eq!(names, ["citext", "pg_trgm", "btree_gin"]);
    }
}
