//! Numbers the savepoints and cursors whose names look generated. Frameworks put thread IDs and random numbers into
//! these names, which no other session can observe.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use regex::{Captures, Regex};
use rowlock_engine::protocol::ClientRequest;
use rowlock_model::{Dialect, sql_text};

/// The number of remembered texts at which they are forgotten, since a program may never send a text twice.
const TEXTS_MAX: usize = 256;

/// A statement that names a savepoint or a cursor, and the name.
static LOCAL_OBJECT: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"(?xi-u)^(\s*(?:
          (?:RELEASE|ROLLBACK(?:\s+(?:WORK|TRANSACTION))?\s+TO)(?:\s+SAVEPOINT)?
        | SAVEPOINT | DECLARE | CLOSE | (?:FETCH|MOVE)(?:\s+[+-]?\w+){0,3}
        )\s+)("[\w-]*[[:xdigit:]]{6}[\w-]*"|`[\w-]*[[:xdigit:]]{6}[\w-]*`|\w*[[:xdigit:]]{6}\w*)"#;
    Regex::new(pattern).expect("the pattern is valid")
});

/// The generated names in one run.
#[derive(Default)]
pub(super) struct LocalNames {
    /// The names so far, in the order of their numbers.
    names: Vec<String>,
    /// The latest texts, each with its renamed form. All polls of a worker thereby share one copy of their text.
    texts: HashMap<Arc<str>, Arc<str>>,
}

impl LocalNames {
    /// Replaces each generated name in a request with its number.
    pub(super) fn rename(&mut self, mut request: ClientRequest, dialect: Dialect) -> ClientRequest {
        let sql = match &mut request {
            ClientRequest::Query(sql) => sql,
            ClientRequest::Extended(statement, _) => &mut statement.sql,
        };
        if self.texts.len() >= TEXTS_MAX {
            self.texts.clear();
        }
        let entry = self.texts.entry(Arc::clone(sql));
        *sql = Arc::clone(entry.or_insert_with(|| renamed(sql, dialect, &mut self.names).into()));
        request
    }
}

fn renamed(sql: &str, dialect: Dialect, names: &mut Vec<String>) -> String {
    let mut renamed = String::new();
    let mut end = 0;
    for range in sql_text::statements(sql, dialect) {
        renamed.push_str(&sql[end..range.start]);
        end = range.end;
        let statement = LOCAL_OBJECT.replace(&sql[range], |found: &Captures<'_>| {
            // This is the row count of a `FETCH` or `MOVE`.
            if found[2].starts_with(|c: char| c.is_ascii_digit()) {
                return found[0].to_owned();
            }
            let name = if found[2].starts_with(['"', '`']) {
                found[2].trim_matches(['"', '`']).to_owned()
            } else {
                found[2].to_ascii_lowercase()
            };
            let known = names.iter().position(|known| *known == name);
            let index = known.unwrap_or(names.len());
            if known.is_none() {
                names.push(name);
            }
            format!("{}generated_{}", &found[1], index + 1)
        });
        renamed.push_str(&statement);
    }
    renamed.push_str(&sql[end..]);
    renamed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_text_keeps_its_number_and_shares_its_memory() {
        let mut names = LocalNames::default();
        let texts = [
            "SAVEPOINT s_abc123",
            "SAVEPOINT s_def456",
            "SAVEPOINT s_abc123",
        ];
        let [first, second, third] = texts.map(|sql| {
            match names.rename(ClientRequest::Query(sql.into()), Dialect::Postgres) {
                ClientRequest::Query(sql) => sql,
                ClientRequest::Extended(statement, _) => statement.sql,
            }
        });
        assert_eq!(
            [&*first, &*second],
            ["SAVEPOINT generated_1", "SAVEPOINT generated_2"]
        );
        assert!(Arc::ptr_eq(&first, &third));
    }
}
