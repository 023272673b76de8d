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
//! The module `reader` finds the [changes](change) of a statement, and `version` compares them with earlier ones.

mod change;
mod columns;
mod reader;
mod rows;
#[cfg(test)]
mod tests;
mod version;

use std::path::Path;

use rowlock_model::sql_text::Statement;
use rowlock_model::{Dialect, mysql_script, psql_script};

use self::version::{Heading, Version};
use super::LoadError;
use super::migrations::{UNDO_WORDS, name_words};
use crate::source::Source;

/// Checks some migrations. Each of the `versions` consists of its files, and all of them run in this order.
///
/// # Errors
/// Fails if the files of a version seem to contain an undo script.
pub(super) fn check<'s>(
    versions: impl IntoIterator<Item = &'s [Source]>,
    dialect: Dialect,
) -> Result<(), LoadError> {
    let mut version = Version::first(dialect);
    for files in versions {
        for file in files {
            check_file(&mut version, file, dialect)?;
        }
        version = version.next();
    }
    Ok(())
}

fn check_file(version: &mut Version, file: &Source, dialect: Dialect) -> Result<(), LoadError> {
    let (sql, is_dump) = match dialect {
        Dialect::Postgres => (
            psql_script::translate_concurrent(&file.text),
            psql_script::is_dump(&file.text),
        ),
        Dialect::MySql | Dialect::MariaDb => {
            let script = mysql_script::translate(&file.text);
            (
                psql_script::Translation::verbatim(&script.sql),
                script.is_dump,
            )
        }
        Dialect::Sqlite => (psql_script::Translation::verbatim(&file.text), false),
    };
    version.begin_file(is_dump);
    let mut previous_end = 0;
    for statement in Statement::batch(&sql.sql, dialect) {
        let bytes = statement.bytes(0..statement.tokens().len());
        let heading = undo_heading(&sql.sql[previous_end..bytes.start]);
        previous_end = bytes.end;
        // A comment such as `-- Rollback` may only describe the end of a transaction.
        let heading = heading.filter(|_| !statement.is(0, &["rollback", "commit", "end"]));
        version.run(&statement, heading).map_err(|evidence| {
            let line = file.position(sql.source_offset(bytes.start)).line;
            let message = format!(
                "line {line} {evidence}, so this looks like an undo script, and that must not run; \
                 move it into a file whose name ends in `.down.sql`, or let your tool run the \
                 migrations with `rowlock run --setup-command` or the key `setup_command`"
            );
            LoadError::new(Path::new(&*file.path), message)
        })?;
    }
    Ok(())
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
