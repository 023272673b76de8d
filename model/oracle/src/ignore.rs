//! The tables and columns that are not part of an outcome.

use crate::Table;

/// The session tables of web frameworks, each with a column that tells it from an application's own
/// table of that name.
const SESSION_TABLES: [(&str, &str); 10] = [
    // Django and django-allauth
    ("django_session", "session_key"),
    ("usersessions_usersession", "session_key"),
    // Rails and Flask-Session, Laravel, Symfony, and Express
    ("sessions", "data"),
    ("sessions", "payload"),
    ("sessions", "sess_data"),
    ("session", "sess"),
    ("sessions", "sess"),
    // CodeIgniter and Spring
    ("ci_sessions", "data"),
    ("spring_session", "primary_id"),
    ("spring_session_attributes", "session_primary_id"),
];

/// The names that the user gave, each `TABLE` or `TABLE.COLUMN`, where `*` stands for any table. One
/// that ends with `?` need not exist.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ignored(pub(crate) Vec<String>);

fn names(entry: &str, table: &Table, column: Option<&str>) -> bool {
    let bare = table.name.rsplit('.').next().unwrap_or_default();
    let entry = entry.strip_suffix('?').unwrap_or(entry);
    let is_table =
        |own: &str| own.eq_ignore_ascii_case(&table.name) || own.eq_ignore_ascii_case(bare);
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
    let ignored = Ignored(ignore.to_vec());
    let columns = table.columns.iter().filter(|_| !ignored.has_table(table));
    Vec::from_iter(columns.filter(|c| !ignored.has_column(table, c)).cloned())
}

impl Ignored {
    pub(crate) fn has_table(&self, table: &Table) -> bool {
        let is_session = |(name, column): &(&str, &str)| {
            names(name, table, None) && table.columns.iter().any(|c| c.eq_ignore_ascii_case(column))
        };
        SESSION_TABLES.iter().any(is_session) || self.0.iter().any(|e| names(e, table, None))
    }

    pub(crate) fn has_column(&self, table: &Table, column: &str) -> bool {
        self.0.iter().any(|entry| names(entry, table, Some(column)))
    }

    /// Returns an entry that names none of `tables` and none of their columns.
    pub(crate) fn unknown<'a>(
        &self,
        tables: impl Iterator<Item = &'a Table> + Clone,
    ) -> Option<&String> {
        self.0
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
