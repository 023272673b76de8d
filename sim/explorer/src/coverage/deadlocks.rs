//! Notes that name the statements which have deadlocked without violating a property.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_engine::deadlock::Deadlocks;
use rowlock_model::Dialect;
use rowlock_model::note::{Note, NoteKind};
use rowlock_model::sql_text::{shape, tokens};

use super::notes::abbreviate;
use crate::explorer::ActiveExploration;

impl ActiveExploration {
    /// Returns one note for each set of statements that has deadlocked in any run so far.
    pub(crate) fn deadlock_notes(&self) -> Vec<Note> {
        let global = &self.global;
        let deadlocks = global.db.deadlocks();
        let dialect = global.db.dialect();
        let has_programs = global.config.has_programs || global.config.is_live;
        // Many drivers write the values into the SQL text, which would give each job a note.
        let key = |sql: &Arc<str>| {
            if has_programs {
                shape(sql, dialect)
            } else {
                self.describe_sql(sql)
            }
        };
        let name = |sql: &Arc<str>| {
            if has_programs {
                format!("`{}`", abbreviate(&without_values(sql, dialect)))
            } else {
                self.describe_sql(sql)
            }
        };
        let examples = distinct(&deadlocks, key);
        let names = examples
            .iter()
            .map(|members| Vec::from_iter(members.iter().map(name)));
        names.filter_map(|names| note(&names)).collect()
    }
}

/// Returns the statements of each deadlock. Of the statements that have the same `key`, and of the deadlocks
/// that have the same keys, only one is listed as an example.
fn distinct(deadlocks: &Deadlocks, key: impl Fn(&Arc<str>) -> String) -> Vec<Vec<Arc<str>>> {
    let mut examples = BTreeMap::new();
    for members in deadlocks.iter() {
        let members = BTreeMap::from_iter(members.iter().map(|sql| (key(sql), Arc::clone(sql))));
        let (keys, statements): (Vec<String>, Vec<Arc<str>>) = members.into_iter().unzip();
        examples.entry(keys).or_insert(statements);
    }
    examples.into_values().collect()
}

/// Returns the note on a deadlock whose distinct statements have these names.
fn note(names: &[String]) -> Option<Note> {
    let members = match names.split_last()? {
        (only, []) => format!("sessions that each run {only}"),
        (last, others) => format!("{} and {last}", others.join(", ")),
    };
    let text = format!("a deadlock can occur between {members}");
    Some(Note::new(NoteKind::Deadlock, text))
}

/// Replaces each number and string in a statement with `?`. Unlike the [`shape`], the result is readable SQL.
/// The stages of a check meet a deadlock with different values, and must still describe it in the same words.
fn without_values(sql: &str, dialect: Dialect) -> String {
    let is_value = |token: &str| token.starts_with(|c: char| c == '\'' || c.is_ascii_digit());
    let masked = tokens(sql, dialect).map(|token| if is_value(token) { "?" } else { token });
    masked.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_masked_and_names_are_kept() {
        let sql = "DELETE FROM `job2` t1 WHERE id = 17 AND lane = 'main'";
        let expected = "DELETE FROM `job2` t1 WHERE id = ? AND lane = ?";
        assert_eq!(without_values(sql, Dialect::MySql), expected);
    }

    #[test]
    fn deadlocks_differ_by_the_whole_shape_of_their_statements_and_not_by_values() {
        let start = "SELECT id, lane, payload, attempts, reserved_at, available_at FROM job";
        let mut deadlocks = Deadlocks::default();
        for condition in ["id = 1", "id = 2", "lane = 'main'"] {
            let statements = [
                format!("{start} WHERE {condition}"),
                "DELETE FROM job".into(),
            ];
            deadlocks.record(statements.map(Arc::from));
        }
        let examples = distinct(&deadlocks, |sql| shape(sql, Dialect::MySql));
        let ends = examples.iter().map(|members| &members[1][start.len()..]);
        assert_eq!(
            Vec::from_iter(ends),
            [" WHERE id = 1", " WHERE lane = 'main'"]
        );
    }
}
