//! Parses the key `sql_file`, which makes a step of each statement of a file.

use std::ops::Range;

use rowlock_model::Dialect;
use rowlock_model::psql_script::Translation;
use rowlock_model::rewrite::TransactionState;
use rowlock_model::sql_text::Statement;

use super::reader::{Reader, Table};
use super::setup::read_files;
use super::{Case, Step, StepAction};
use crate::setup::{Loader, translate};
use crate::source::{Source, Text};

/// Returns the steps of the files that `sql_file` names, if the process has that key.
pub(super) fn steps(
    table: &mut Table<'_>,
    database: Dialect,
    reader: &mut Reader,
) -> Option<Vec<Step>> {
    let span = table.has("sql_file").then(|| table.key_span("sql_file"))?;
    let mut steps: Vec<Step> = Vec::new();
    let loader = &mut Loader::new(database);
    for file in read_files(table, "sql_file", database, loader, reader).unwrap_or_default() {
        let (translation, ranges) = translate(&file.text, database);
        for problem in &translation.problems {
            let line = file.position(problem.position.unwrap_or(0)).line;
            let message = format!("{}:{line}: {}", file.path, problem.message);
            reader.problem(span.clone(), message);
        }
        for (line, sql) in statements(&file, &translation, ranges) {
            let text = Text {
                text: sql.into(),
                span: span.clone(),
                verbatim: None,
            };
            let name = format!("step{}", steps.len() + 1).into();
            // A batch is sent as it is, without bindings.
            let step = Step::plain(name, StepAction::Batch(text), span.clone());
            steps.push(Step {
                continue_on_error: false,
                origin: Some((file.clone(), line)),
                ..step
            });
        }
    }
    Some(steps)
}

impl Case {
    /// Returns a note if one file of an `sql_file` has several schema changes that commit separately. Many
    /// migration tools would run them in one transaction, which holds all of their locks at once.
    pub fn autocommit_note(&self) -> Option<String> {
        let dialect = Some(self.database).filter(|dialect| *dialect == Dialect::Postgres)?;
        let path = self.processes.iter().find_map(|process| {
            let mut state = TransactionState::default();
            let mut previous = None;
            for step in process.steps() {
                let (Some((file, _)), StepAction::Batch(sql)) = (&step.origin, &step.action) else {
                    continue;
                };
                // A concurrent change cannot run in a transaction.
                let is_change = Statement::parse(&sql.text, dialect).is_some_and(|statement| {
                    statement.changes_schema() && !statement.has_phrase(&["concurrently"])
                });
                if is_change && !state.is_open() && previous.replace(&file.path) == Some(&file.path)
                {
                    return Some(&file.path);
                }
                state.advance(&sql.text, dialect);
            }
            None
        })?;
        Some(format!(
            "the schema changes in {path} commit one by one; add BEGIN and COMMIT if your migration tool \
             runs the file in a transaction"
        ))
    }
}

/// Returns the statements of a translated file, each with the number of its first line in the file.
fn statements<'a>(
    file: &Source,
    translation: &'a Translation,
    ranges: Vec<Range<usize>>,
) -> Vec<(usize, &'a str)> {
    let mut line = 1;
    let mut counted = 0;
    let numbered = ranges.into_iter().map(|range| {
        let start = translation.source_offset(range.start);
        line += file.text[counted..start].matches('\n').count();
        counted = start;
        (line, &translation.sql[range])
    });
    numbered.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_statements(text: &str, database: Dialect, expected: &[(usize, &str)]) {
        let file = Source::new("0002.sql", text);
        let (translation, ranges) = translate(&file.text, database);
        assert_eq!(statements(&file, &translation, ranges), expected);
    }

    #[test]
    fn a_statement_has_the_line_of_its_first_word() {
        let text = "BEGIN;\n--\n-- Add field; note\n--\nALTER TABLE t\nADD note text; COMMIT;\n";
        let expected = [
            (1, "BEGIN"),
            (5, "ALTER TABLE t\nADD note text"),
            (6, "COMMIT"),
        ];
        assert_statements(text, Dialect::Postgres, &expected);
    }

    #[test]
    fn the_commands_of_a_client_are_not_statements() {
        let psql = "\\echo start\nALTER TABLE t OWNER TO app;\n";
        let expected = [(2, "ALTER TABLE t OWNER TO app")];
        assert_statements(psql, Dialect::Postgres, &expected);
        let procedure = "CREATE PROCEDURE p() BEGIN SELECT 1; END";
        let mysql = format!("DELIMITER //\n{procedure}//\nDELIMITER ;\nDROP TABLE t;");
        let expected = [(2, procedure), (4, "DROP TABLE t")];
        assert_statements(&mysql, Dialect::MySql, &expected);
    }
}
