//! Recognizes the requests with which a driver or a pool makes a new connection ready for work.
//!
//! Such *upkeep* consists of pings, settings, type lookups and the preparation of statements. It is
//! invisible to other sessions, and its reply does not depend on their changes to the data. A
//! request that is not known to be upkeep counts as *work*. That errs on the safe side: it can only
//! make a search explore more pauses.

use rowlock_engine::protocol::{ClientRequest, ExtendedAction};
use rowlock_model::Dialect;
use rowlock_model::sql_text::{Statement, Verb};

use crate::explore::requests::sql_of;

/// The catalogs in which drivers look up the types of parameters and columns.
const TYPE_CATALOGS: [&str; 5] = [
    "pg_attribute",
    "pg_enum",
    "pg_namespace",
    "pg_range",
    "pg_type",
];

/// Returns the built-in functions whose results depend only on their arguments, the type catalogs
/// and the session's settings. The list is specific to each dialect, because a name that is built
/// into one can be a user's function in another.
fn stable_functions(dialect: Dialect) -> &'static [&'static str] {
    match dialect {
        Dialect::Postgres => &[
            "array_agg",
            "cast",
            "coalesce",
            "concat",
            "current_database",
            "current_schema",
            "current_setting",
            "format_type",
            "nullif",
            "to_regtype",
            "version",
        ],
        Dialect::MySql | Dialect::MariaDb => &[
            "cast", "coalesce", "concat", "database", "nullif", "version",
        ],
        Dialect::Sqlite => &[],
    }
}

/// The keywords that can be followed by a parenthesis, and must not be mistaken for the name of a
/// function.
const BEFORE_PARENTHESES: [&str; 16] = [
    "and", "any", "array", "as", "by", "from", "in", "join", "not", "on", "operator", "or", "row",
    "select", "values", "where",
];

/// The keywords with which a statement reads the clock, takes a lock, changes something outside its
/// session or contains another command.
const OUTWARD_KEYWORDS: [&str; 17] = [
    "current_date",
    "current_time",
    "current_timestamp",
    "for",
    "global",
    "into",
    "localtime",
    "localtimestamp",
    "lock",
    "password",
    "persist",
    "persist_only",
    "table",
    "utc_date",
    "utc_time",
    "utc_timestamp",
    "with",
];

/// A kind of request with which a driver or a pool sets up or tests a connection. It is not part of
/// the program's real work, and other sessions cannot observe it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Upkeep {
    /// The request changes nothing: it prepares a statement, looks up a type, or is a ping such as
    /// `SELECT 1`.
    Lookup,
    /// The request changes at most the settings of its session.
    Setting,
}

impl Upkeep {
    /// Returns the kind of connection upkeep that a request is, or `None` if it may be part of the
    /// program's real work, such as reading a table or taking a lock.
    pub(super) fn of(request: &ClientRequest, dialect: Dialect) -> Option<Upkeep> {
        if let ClientRequest::Extended(statement, _) = request {
            match statement.action {
                // Without a `Sync`, the request leaves an implicit transaction open.
                _ if !statement.syncs => return None,
                ExtendedAction::Describe => return Some(Upkeep::Lookup),
                ExtendedAction::Initialize { resets: false, .. } => return Some(Upkeep::Setting),
                ExtendedAction::Initialize { .. } | ExtendedAction::Sync => return None,
                ExtendedAction::Execute => {}
            }
        }
        let statements = Statement::batch(sql_of(request), dialect);
        let kinds: Option<Vec<Upkeep>> = statements
            .map(|s| Upkeep::of_statement(&s, dialect))
            .collect();
        // A request without any statement is a ping.
        Some(kinds?.into_iter().max().unwrap_or(Upkeep::Lookup))
    }

    fn of_statement(statement: &Statement<'_>, dialect: Dialect) -> Option<Upkeep> {
        let kind = if statement.is(0, &["set", "use"]) {
            Upkeep::Setting
        } else if statement.verb() == Verb::Select {
            Upkeep::Lookup
        } else {
            return None;
        };
        let is_constant = (0..statement.tokens().len()).all(|at| {
            if statement.is(at, &["from", "join"]) {
                return reads_only_types(statement, at + 1);
            }
            !statement.is(at, &OUTWARD_KEYWORDS)
        });
        let is_stable = |(name, first_argument): (&str, usize)| {
            // A function in a user's schema, such as `app.version()`, can do anything.
            if first_argument > 3 && statement.is_symbol(first_argument - 3, '.') {
                return dialect == Dialect::Postgres
                    && statement.is(first_argument - 4, &["pg_catalog"])
                    && stable_functions(dialect).contains(&name);
            }
            // In `(VALUES ...) input(a, b)`, the parenthesis has the names of columns.
            let is_alias = first_argument > 2 && statement.is_symbol(first_argument - 3, ')');
            let is_alias = is_alias && is_in_from_clause(statement, first_argument - 2);
            is_alias
                || stable_functions(dialect).contains(&name)
                || BEFORE_PARENTHESES.contains(&name)
        };
        (is_constant && statement.functions().all(is_stable)).then_some(kind)
    }
}

/// The keywords that end a `FROM` clause.
const AFTER_FROM: [&str; 6] = ["where", "group", "having", "order", "limit", "union"];

/// Returns whether the token at `at` is directly inside a `FROM` clause.
fn is_in_from_clause(statement: &Statement<'_>, at: usize) -> bool {
    (0..at).any(|from| {
        statement.is(from, &["from"])
            && statement.depth(from) == statement.depth(at)
            && at < statement.clause_end(from, &AFTER_FROM)
    })
}

/// Returns whether each item of the list of tables that starts at `start` begins with a catalog of types
/// or a subquery.
fn reads_only_types(statement: &Statement<'_>, start: usize) -> bool {
    let end = statement.clause_end(start, &AFTER_FROM);
    let mut items = statement.list(start).into_iter();
    items.all(|item| {
        let is_subquery = statement.is_symbol(item.start, '(')
            && statement.is(item.start + 1, &["select", "values"]);
        let is_catalog = statement.table_at(item.start).is_some_and(|table| {
            table.schema.is_none_or(|schema| schema == "pg_catalog")
                && TYPE_CATALOGS.contains(&table.name.as_str())
        });
        item.start >= end || is_subquery || is_catalog
    })
}

/// Returns whether the SQL of a request is more than a ping, a setting or a type lookup. Unlike
/// `Upkeep::of`, this judges a request that only prepares a statement as if it executed it.
pub(super) fn is_work_or_prepares_it(request: &ClientRequest, dialect: Dialect) -> bool {
    Upkeep::of(&ClientRequest::Query(sql_of(request).into()), dialect).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn upkeep_of(sql: &str, dialect: Dialect) -> Option<Upkeep> {
        Upkeep::of(&ClientRequest::Query(sql.into()), dialect)
    }

    #[test]
    fn pings_and_lookups_of_types_change_nothing() {
        for sql in [
            "",
            "SELECT 1",
            "SELECT $1::regtype::oid",
            "SELECT version(), pg_catalog.version()",
            "SELECT enumlabel FROM pg_catalog.pg_enum WHERE enumtypid = $1 ORDER BY a, b",
            "SELECT t.typname FROM pg_catalog.pg_type t LEFT JOIN pg_range r ON r.rngtypid \
             OPERATOR(pg_catalog.=) t.oid, pg_namespace",
            "SELECT COALESCE((SELECT array_agg((attname, atttypid)) FROM pg_attribute), '{}') \
             FROM (SELECT DISTINCT ON(id) id FROM (VALUES (to_regtype('a'))) input(id)) i",
        ] {
            let found = upkeep_of(sql, Dialect::Postgres);
            assert_eq!(found, Some(Upkeep::Lookup), "{sql}");
        }
    }

    #[test]
    fn a_new_connection_may_get_its_settings() {
        for (dialect, sql) in [
            (Dialect::Postgres, "SET TIME ZONE 'UTC'; SELECT 1"),
            (
                Dialect::MySql,
                "SET sql_mode=(SELECT CONCAT(@@sql_mode, ',A')),time_zone='+00:00',NAMES utf8mb4;",
            ),
        ] {
            assert_eq!(upkeep_of(sql, dialect), Some(Upkeep::Setting), "{sql}");
        }
    }

    #[test]
    fn a_function_of_the_user_is_work_even_with_the_name_of_a_built_in_one() {
        for (dialect, sql) in [
            (Dialect::Postgres, "SELECT app.version()"),
            (Dialect::Postgres, "SELECT app.values()"),
            (Dialect::Postgres, "SELECT database()"),
            (Dialect::MySql, "SELECT app.version()"),
            (Dialect::MySql, "SELECT current_setting('a')"),
        ] {
            assert_eq!(upkeep_of(sql, dialect), None, "{sql}");
        }
    }

    #[test]
    fn whatever_touches_data_locks_or_the_clock_is_work() {
        for sql in [
            "BEGIN",
            "TABLE job",
            "SELECT 1; DELETE FROM job",
            "SELECT 1 FROM job",
            "SELECT 1 FROM app.pg_type",
            "SELECT 1 FROM pg_locks",
            "SELECT 1 FROM pg_type, job",
            "SELECT 1 FROM pg_type JOIN pg_enum ON true, job",
            "SELECT 1 FROM (job JOIN pg_type ON true)",
            "SELECT (SELECT count FROM job)",
            "SELECT pg_try_advisory_lock(1)",
            "SELECT DISTINCT ON (a) claim(1) FROM pg_type",
            "SELECT now()",
            "SELECT current_timestamp",
            "WITH gone AS (DELETE FROM pg_type) SELECT 1",
            "SET GLOBAL autocommit = 0",
            "SET @owner = (SELECT owner FROM job)",
            "SET @has_lock = GET_LOCK('a', 0)",
            "SET STATEMENT sql_mode = '' FOR UPDATE job SET n = 1",
        ] {
            assert_eq!(upkeep_of(sql, Dialect::MariaDb), None, "{sql}");
        }
    }
}
