//! Chooses the line of a Python, Node.js or Go library at which a statement is reported.
//!
//! The innermost line in a library is often the same for all its statements, because it is in a helper
//! such as `query(sql)`, or in a method `save` that only calls the method of its base class.

use std::cmp::Reverse;

use super::mention::{Names, is_relay};
use super::{Call, Frame, read_source};

/// Returns `call` with its line in a library moved to the function that is responsible for the
/// statement, whose tables and columns are in `names`.
pub(super) fn attribute(call: &Call, names: &Names) -> Call {
    let mut attributed = call.clone();
    if let Some((frame, place)) = responsible_frame(call, names) {
        attributed.library = Some(place);
        // Without a frame of the application, the stack consists of the innermost frame in a library.
        if call.stack.as_deref() == call.library_stack.get(..1) {
            attributed.stack = Some(vec![frame.clone()]);
        }
    }
    attributed
}

/// Returns the innermost of the frames that mention the most of the statement, and the text that
/// names its place. Only the package that has called the ORM or the driver is considered.
fn responsible_frame<'a>(call: &'a Call, names: &Names) -> Option<(&'a Frame, String)> {
    let (file, _) = call.library.as_ref()?.rsplit_once(':')?;
    let (innermost, ..) = call.library_stack.first()?;
    let installation = innermost.strip_suffix(file)?;
    let candidates = call.library_stack.iter().filter_map(|frame| {
        let (path, line, _, first) = frame;
        let name = path.strip_prefix(installation)?;
        let source = read_source(path)?;
        let is_candidate = package(name).eq(package(file)) && !is_relay(&source, *line);
        is_candidate.then(|| {
            (
                names.mention_in_library(&source, *first, *line),
                frame,
                name,
            )
        })
    });
    let (_, frame, name) = candidates.min_by_key(|(mention, ..)| Reverse(*mention))?;
    let (_, line, function, _) = frame;
    Some((frame, describe(name, *line, function.as_deref())))
}

/// Names a place in a library, as in `queue/job.py:7, in claim`.
pub(super) fn describe(file: &str, line: u32, function: Option<&str>) -> String {
    let mut text = format!("{file}:{line}");
    text.extend(function.map(|name| format!(", in {name}")));
    text
}

/// Returns the parts of a path such as `@acme/queue/lib/job.js` that name its package.
fn package(path: &str) -> impl Iterator<Item = &str> {
    path.split('/')
        .take(if path.starts_with('@') { 2 } else { 1 })
}
