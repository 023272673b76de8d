//! The tables, columns and other differences that the judge is told to ignore.

use rowlock_model::Outcome;
use rowlock_model::finding::{Finding, FindingKind, Subject};

use crate::Table;

/// The name of the table that replaces an application's caches during a scan, so that the racing
/// processes share one cache. The pytest plugin creates it.
pub const CACHE_TABLE: &str = "rowlock_cache";

/// The session tables of web frameworks, which are not compared. Each entry is a table name and all
/// the columns that the framework may give it. A table of that name with any other column belongs
/// to the application, and is compared.
const SESSION_TABLES: [(&str, &str); 11] = [
    ("django_session", "session_key session_data expire_date"),
    // django-allauth
    (
        "usersessions_usersession",
        "id user_id session_key created_at last_seen_at ip user_agent data",
    ),
    // Rails and Flask-Session
    (
        "sessions",
        "id session_id data created_at updated_at expiry",
    ),
    // express-mysql-session
    ("sessions", "session_id expires data"),
    // Laravel
    (
        "sessions",
        "id user_id ip_address user_agent payload last_activity",
    ),
    // Symfony
    ("sessions", "sess_id sess_data sess_lifetime sess_time"),
    // connect-pg-simple and connect-session-knex
    ("session", "sid sess expire"),
    ("sessions", "sid sess expire expired"),
    // CodeIgniter
    ("ci_sessions", "id ip_address timestamp data"),
    (
        "spring_session",
        "primary_id session_id creation_time last_access_time max_inactive_interval expiry_time \
         principal_name",
    ),
    (
        "spring_session_attributes",
        "session_primary_id attribute_name attribute_bytes",
    ),
];

/// The names of the columns in which web frameworks store a session's contents. A table is
/// recognized as a session table only if it has one of these.
const SESSION_CONTENTS: &str =
    "session_data data payload sess_data sess primary_id attribute_bytes";

/// A kind of difference from the serial runs that the caller declares harmless, so that the judge
/// does not report it. Tables and columns are instead ignored by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exemption<'a> {
    /// Events with exactly this text are not compared. For example, a scan ignores `user logged in`
    /// when it simulates a second user, who may log in too.
    Event(&'a str),
    /// A run passes if nothing but the bodies of its responses differs. For example, when a scan
    /// simulates a second user, a list of members may also show that user's row. If anything else
    /// differs, the bodies are still used to classify and describe the finding.
    BodiesAlone,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Ignored {
    /// The tables and columns to ignore, each written as `TABLE` or `TABLE.COLUMN`. In the second
    /// form, the table can be `*`, which matches any table. An entry that matches nothing is an
    /// error, unless it ends with `?`.
    pub(crate) entries: Vec<String>,
    pub(crate) exemptions: Vec<Exemption<'static>>,
}

fn names(entry: &str, table: &Table, column: Option<&str>) -> bool {
    let bare = table.name.rsplit('.').next().unwrap_or_default();
    let entry = entry.strip_suffix('?').unwrap_or(entry);
    let is_table = |candidate: &str| {
        candidate.eq_ignore_ascii_case(&table.name) || candidate.eq_ignore_ascii_case(bare)
    };
    let Some(column) = column else {
        return is_table(entry);
    };
    entry.match_indices('.').any(|(at, _)| {
        let own = &entry[..at];
        entry[at + 1..].eq_ignore_ascii_case(column) && (own == "*" || is_table(own))
    })
}

/// Returns the columns of `table` that the judge compares, which are those that `ignore` does not
/// name. There are none if `ignore` names the whole table, or if it is the session table of a web
/// framework. Only the names of the table and its columns are used, so its rows may be omitted.
pub fn compared_columns(table: &Table, ignore: &[String]) -> Vec<std::sync::Arc<str>> {
    let ignored = Ignored {
        entries: ignore.to_vec(),
        exemptions: Vec::new(),
    };
    let columns = table.columns.iter().filter(|_| !ignored.has_table(table));
    Vec::from_iter(columns.filter(|c| !ignored.has_column(table, c)).cloned())
}

/// Returns whether a table holds the sessions of a web framework, judging by its name and by the
/// `columns` that a query returns from it.
pub fn is_session_table<'a>(name: &str, columns: impl IntoIterator<Item = &'a str>) -> bool {
    Ignored::default().has_table(&Table {
        name: name.into(),
        columns: columns.into_iter().map(Into::into).collect(),
        rows: Vec::new(),
    })
}

/// Returns whether a query of `table` with this outcome has read the session of a web framework.
pub fn reads_session(table: &str, outcome: Option<&Outcome>) -> bool {
    let Some(Outcome::Done(result)) = outcome else {
        return false;
    };
    is_session_table(table, result.columns.iter().map(|column| &*column.name))
}

impl Ignored {
    pub(crate) fn has(&self, exemption: Exemption<'_>) -> bool {
        self.exemptions.contains(&exemption)
    }

    pub(crate) fn has_finding(&self, finding: &Finding) -> bool {
        let is_body = |subject: &Subject| matches!(subject, Subject::Body(_));
        finding.kind == FindingKind::Answer
            && finding.subjects.iter().all(is_body)
            && self.has(Exemption::BodiesAlone)
    }

    pub(crate) fn has_table(&self, table: &Table) -> bool {
        let lists = |list: &str, column: &str| {
            let mut words = list.split_whitespace();
            words.any(|word| word.eq_ignore_ascii_case(column))
        };
        let is_session = |(name, columns): &(&str, &str)| {
            names(name, table, None)
                && table.columns.iter().all(|column| lists(columns, column))
                && table
                    .columns
                    .iter()
                    .any(|column| lists(SESSION_CONTENTS, column))
        };
        SESSION_TABLES.iter().any(is_session) || self.entries.iter().any(|e| names(e, table, None))
    }

    pub(crate) fn has_column(&self, table: &Table, column: &str) -> bool {
        self.entries
            .iter()
            .any(|entry| names(entry, table, Some(column)))
    }

    /// Returns the first name to ignore that matches none of `tables` and none of their columns,
    /// and so is probably misspelled. Optional names, which end with `?`, are skipped.
    pub(crate) fn unknown<'a>(
        &self,
        tables: impl Iterator<Item = &'a Table> + Clone,
    ) -> Option<&String> {
        self.entries
            .iter()
            .filter(|entry| !entry.ends_with('?'))
            .find(|entry| {
                !tables.clone().any(|table| {
                    names(entry, table, None)
                        || table.columns.iter().any(|c| names(entry, table, Some(c)))
                })
            })
    }
}
