//! Explains the failure of a process that no race has caused.

use std::fmt;

use rowlock_model::DbError;

/// A process that fails in every serial order, which is a mistake in the setup or in the program.
#[derive(Clone, Copy, Debug)]
pub struct SerialFailure<'a> {
    /// The name that the process shares with its identical copies, such as `worker`.
    pub group: &'a str,
    /// How the process ended, such as `exit status 2`.
    pub answer: &'a str,
    /// The last error that the database sent it.
    pub error: Option<&'a DbError>,
    /// Whether it sent a statement.
    pub has_sent: bool,
    /// Everything that the process printed.
    pub output: &'a str,
}

impl fmt::Display for SerialFailure<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = match self.error {
            Some(error) if error.is_invalid_sql() => {
                format!("the setup lacks part of the schema, or the SQL is wrong: {error}")
            }
            Some(error) => format!("a statement fails on the rows of the setup: {error}"),
            None if self.has_sent => {
                "a bug in the program, or a row missing from the setup".to_owned()
            }
            None => "it sent no SQL statement, so either it fails at startup, or it does not \
                     connect to the database in DATABASE_URL"
                .to_owned(),
        };
        write!(
            f,
            "`{}` fails even without concurrency ({}), so there is no race to look for\n\
             likely cause: {cause}",
            self.group, self.answer
        )?;
        if !self.output.is_empty() {
            write!(f, "\nits output:{}", output_tail(self.output))?;
        }
        Ok(())
    }
}

/// Returns the last lines of the output of a failed program for an error message, each indented and
/// preceded by a line break.
pub fn output_tail(output: &str) -> String {
    const LINES_SHOWN: usize = 20;
    let skipped = output.lines().count().saturating_sub(LINES_SHOWN);
    let tail = output.lines().skip(skipped);
    tail.flat_map(|line| ["\n  ", line]).collect()
}
