//! Notes that name the statements which have deadlocked without violating a property.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::Dialect;
use rowlock_model::note::{Note, NoteKind};
use rowlock_model::sql_text::tokens;

use super::notes::abbreviate;
use crate::explorer::ActiveExploration;

impl ActiveExploration {
    /// Returns one note for each set of statements that has deadlocked in any run so far.
    pub(crate) fn deadlock_notes(&self) -> Vec<Note> {
        let global = &self.global;
        let name = |sql: &Arc<str>| {
            if global.config.has_programs || global.config.is_live {
                format!(
                    "`{}`",
                    abbreviate(&without_values(sql, global.db.dialect()))
                )
            } else {
                self.describe_sql(sql)
            }
        };
        let deadlocks = global.db.deadlocks();
        let names = deadlocks
            .iter()
            .map(|members| BTreeSet::from_iter(members.iter().map(name)));
        let distinct = BTreeSet::from_iter(names.map(Vec::from_iter));
        distinct.iter().filter_map(|names| note(names)).collect()
    }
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

/// Replaces each number and string in a statement with `?`. Many drivers write the values into the SQL
/// text, so the same deadlock would otherwise get a note for each job.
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
}
