//! Reads a source location from a comment in the format of [sqlcommenter].
//!
//! [sqlcommenter]: https://google.github.io/sqlcommenter/spec/

use std::path::Path;

use percent_encoding::percent_decode_str;
use rowlock_model::call_stack::CallStack;
use rowlock_model::{Dialect, sql_text};
use rowlock_scenarios::source::file_frame;

/// The keys in a sqlcommenter comment whose values begin with the `PATH:LINE` that sent the
/// statement. Rails uses `source_location`.
const KEYS: [&str; 2] = ["file", "source_location"];

/// Returns the place that a comment of `sql` names, if it exists. A relative path starts at
/// `directory`.
pub(crate) fn stack_in_comment(sql: &str, dialect: Dialect, directory: &Path) -> CallStack {
    let comments = sql_text::tokens(sql, dialect)
        .filter_map(|token| token.strip_prefix("/*")?.strip_suffix("*/"));
    let mut frames = Vec::from_iter(comments.flat_map(|c| c.split(',')).filter_map(|pair| {
        let (key, value) = pair.trim().split_once('=')?;
        let value = value.strip_prefix('\'')?.strip_suffix('\'');
        let value = value.filter(|_| KEYS.contains(&key))?.replace("\\'", "'");
        let value = percent_decode_str(&value).decode_utf8().ok()?;
        let mut fields = value.split(':');
        let path = fields.next()?;
        let line = fields.next()?.parse().ok()?;
        file_frame(&directory.join(path), line, None).filter(|frame| !frame.excerpt.is_empty())
    }));
    frames.dedup();
    // A request of several statements can name several places.
    if frames.len() > 1 {
        frames.clear();
    }
    frames
}
