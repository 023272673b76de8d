//! The text of a history, with one line for each entry. Two builds have made the same runs if they write the same text.

use std::fmt;

use super::record::{Entry, Record};

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} ", self.steps, self.micros)?;
        match &self.record {
            // The format of a saved order stays the same if a type of the plans is renamed.
            Record::Began(plan) => {
                let plan = serde_json::to_string(plan).map_err(|_| fmt::Error)?;
                write!(f, "Began({plan})")
            }
            // The message of a real server can name its process IDs.
            Record::Error {
                worker,
                connection,
                error,
            } => write!(
                f,
                "Error {{ worker: {worker}, connection: {connection:?}, code: {:?} }}",
                error.code
            ),
            record => write!(f, "{record:?}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::DbError;

    use super::*;

    fn text(record: Record) -> String {
        let entry = Entry {
            steps: 3,
            micros: 20,
            record,
        };
        entry.to_string()
    }

    #[test]
    fn a_statement_of_several_lines_takes_one_line() {
        let statement = Record::Statement {
            worker: 1,
            connection: 2,
            sql: "SELECT 1\nFROM job".into(),
        };
        assert_eq!(
            text(statement),
            r#"3 20 Statement { worker: 1, connection: 2, sql: "SELECT 1\nFROM job" }"#
        );
    }

    #[test]
    fn errors_differ_in_their_codes_but_not_in_the_process_ids_of_their_messages() {
        let error = |code, message| {
            text(Record::Error {
                worker: 0,
                connection: None,
                error: Box::new(DbError::postgres(code, message)),
            })
        };
        assert_eq!(error("40P01", "process 17"), error("40P01", "process 18"));
        assert_ne!(error("40P01", "process 17"), error("40001", "process 17"));
    }
}
