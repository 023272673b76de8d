//! Parses the keys `setup_file` and `setup`.

use std::path::Path;

use rowlock_model::Dialect;

use super::reader::{Reader, Table};
use crate::setup::{self, Setup};

/// Reads the files that `setup_file` names, and appends `setup`.
pub(super) fn setup(
    table: &mut Table<'_>,
    database: Dialect,
    reader: &mut Reader,
) -> Option<Setup> {
    let paths = if table.holds_list("setup_file") {
        table.texts(reader, "setup_file").unwrap_or_default()
    } else {
        Vec::from_iter(table.text_for_database(reader, "setup_file", database))
    };
    let source = reader.source.clone();
    let base = Path::new(&*source.path).parent().unwrap_or(Path::new(""));
    let mut files = Vec::new();
    for path in paths {
        match setup::read(&base.join(&*path.text)) {
            Ok(found) => files.extend(found),
            Err(error) => reader.problem(path.span, error.to_string()),
        }
    }
    let inline = table.text_for_database(reader, "setup", database);
    let inline = inline.map(|text| Setup::inline(&source, text));
    Setup::concatenate(&files, base, inline, database)
}
