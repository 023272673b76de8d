//! Recognizes an undo script that Rowlock would take for a migration.
//!
//! Tools and teams mark such scripts in many ways, so no list of markers and file names is complete.
//! Their effect is always the same, however: a version takes back a change that it has made itself. A migration
//! may do that with a temporary helper or setting too, but it then uses the change in between.
//!
//! Some effects are as common in a migration as in an undo script, such as creating an object that was dropped.
//! They count only after a heading such as `-- Down`. Not every way to revert a change of the schema can be
//! recognized, so after a heading it suffices that a statement may do so.
//!
//! Any other comment may be the marker of an unknown tool. It counts if the file as a whole changes nothing, although
//! the statements before that comment do. An example is a file that drops a view, and after a comment creates it with
//! the definition that an earlier version gave it. The beginning of a further file of a version counts as such a comment.
//!
//! The module `reader` finds the [changes](change) of a statement, `version` compares them with earlier ones, and
//! `contents` follows their combined effect.

mod change;
mod columns;
mod contents;
mod reader;
mod rows;
#[cfg(test)]
mod tests;
mod version;

use std::path::Path;

use rowlock_model::psql_script::Translation;
use rowlock_model::sql_text::Statement;
use rowlock_model::{Dialect, mysql_script, psql_script};

use self::version::{Heading, Version};
use super::LoadError;
use super::migrations::{UNDO_WORDS, is_forward_only, name_words};
use crate::source::Source;

/// The reason for refusing a file that ends where it began.
const UNDOES_ALL: &str = "completes the reversal of all changes that precede a comment, or that an \
                          earlier file of the same version has made";

/// Checks the scripts of a setup in the order in which they run.
pub(super) struct Checker {
    version: Version,
    dialect: Dialect,
    /// The scripts that are no migrations and have not been read. They matter only if a migration follows.
    unread: Vec<Source>,
}

impl Checker {
    pub(super) fn new(dialect: Dialect) -> Checker {
        Checker {
            version: Version::first(dialect),
            dialect,
            unread: Vec::new(),
        }
    }

    /// Accepts a script that is no migration, and whose objects a later migration may change.
    pub(super) fn accept(&mut self, script: Source) {
        self.unread.push(script);
    }

    /// Checks the `files` of the next version.
    ///
    /// # Errors
    /// Fails if they seem to contain an undo script.
    pub(super) fn check(&mut self, files: &[Source]) -> Result<(), LoadError> {
        for script in std::mem::take(&mut self.unread) {
            let (sql, _) = translate(&script, self.dialect);
            for statement in Statement::batch(&sql.sql, self.dialect) {
                self.version.advance();
                // The script may take back its own changes.
                drop(self.version.run(&statement, None));
            }
        }
        self.version.advance();
        files.iter().try_for_each(|file| self.check_file(file))
    }

    fn check_file(&mut self, file: &Source) -> Result<(), LoadError> {
        let path = Path::new(&*file.path);
        let (sql, is_dump) = translate(file, self.dialect);
        let refusal = |offset: usize, evidence: &str| {
            let line = file.position(sql.source_offset(offset)).line;
            let message = format!(
                "line {line} {evidence}, so this looks like an undo script, and that must not run; \
                 move it into a file whose name ends in `.down.sql`, or let your tool run the \
                 migrations with `rowlock run --setup-command` or the key `setup_command`"
            );
            LoadError::new(path, message)
        };
        let may_have_sections = !is_dump && !is_forward_only(path);
        self.version.begin_file(is_dump);
        let mut previous = 0..0;
        for statement in Statement::batch(&sql.sql, self.dialect) {
            let bytes = statement.bytes(0..statement.tokens().len());
            let comments = &sql.sql[previous.end..bytes.start];
            let has_comment = comments.contains(|c: char| c != ';' && !c.is_whitespace());
            if may_have_sections && (has_comment || previous.is_empty()) {
                self.version.contents.begin_section();
            }
            // A comment such as `-- Rollback` may only describe the end of a transaction.
            let heading =
                undo_heading(comments).filter(|_| !statement.is(0, &["rollback", "commit", "end"]));
            let result = self.version.run(&statement, heading);
            result.map_err(|evidence| refusal(bytes.start, &evidence))?;
            previous = bytes;
        }
        if self.version.contents.is_undone() {
            return Err(refusal(previous.start, UNDOES_ALL));
        }
        Ok(())
    }
}

/// Returns the SQL of a file without the commands of a client, and whether the file is a dump.
fn translate(file: &Source, dialect: Dialect) -> (Translation, bool) {
    match dialect {
        Dialect::Postgres => (
            psql_script::translate_concurrent(&file.text),
            psql_script::is_dump(&file.text),
        ),
        Dialect::MySql | Dialect::MariaDb => {
            let script = mysql_script::translate(&file.text);
            (Translation::verbatim(&script.sql), script.is_dump)
        }
        Dialect::Sqlite => (Translation::verbatim(&file.text), false),
    }
}

/// Finds a heading such as `-- Down` or `-- UNDO script` in the comments before a statement. A heading does not
/// count if its section is SQL that is commented out.
fn undo_heading(comments: &str) -> Option<Heading> {
    let is_undo = |word: &String| UNDO_WORDS.contains(&word.trim_end_matches('s'));
    let is_filler =
        |word: &String| ["migrate", "migration", "script", "section"].contains(&word.as_str());
    let mut has_text = false;
    for line in comments.lines().rev() {
        let words = name_words(line);
        let line = line.trim_end_matches([' ', '\t', '*', '/']);
        if words.iter().any(is_undo) && words.iter().all(|it| is_undo(it) || is_filler(it)) {
            return Some(if has_text {
                Heading::Annotated
            } else {
                Heading::Bare
            });
        }
        if line.ends_with(';') {
            return None;
        }
        has_text |= !words.is_empty();
    }
    None
}
