//! The tables, columns and other differences that the judge is told to ignore.

use rowlock_model::Outcome;
use rowlock_model::finding::{Finding, FindingKind, Subject};

use crate::Table;

/// The table that stands in for an application's caches in a scan. The pytest plugin creates it.
pub const CACHE_TABLE: &str = "rowlock_cache";

/// The session tables of web frameworks, each with all the columns that it can have. A table with any
/// other column is the application's own.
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

/// The columns in which those tables hold the sessions themselves.
const SESSION_CONTENTS: &str =
    "session_data data payload sess_data sess primary_id attribute_bytes";

/// A difference, other than in a table or a column, that the author of a case knows to be harmless.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exemption<'a> {
    /// The events with exactly this text are not part of an outcome.
    Event(&'a str),
    /// A run holds if only the bodies of its responses differ. They still count as evidence for any
    /// other finding.
    BodiesAlone,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Ignored {
    /// The names that the user gave, each `TABLE` or `TABLE.COLUMN`, where `*` stands for any table. One
    /// that ends with `?` need not exist.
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

/// Returns the columns of a table that are part of an outcome. There are none if it holds the sessions
/// of a web framework, or if `ignore` names it. Its rows do not matter.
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

    /// Returns an entry that names none of `tables` and none of their columns.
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
