//! A setup script that consists of several files.
//!
//! The files are concatenated, each after a comment line that names it. The script therefore remains
//! one string, which a schedule file can store, and still records where each file begins.

use std::ops::Range;

const HEADING: &str = "-- rowlock: contents of ";

/// Returns the comment line that marks the start of the file `name` in a setup script that is
/// concatenated from several files, such as `-- rowlock: contents of schema.sql`.
pub fn heading(name: &str) -> String {
    format!("{HEADING}{}\n", name.replace(['\r', '\n'], " "))
}

/// Returns the name and the byte range of each file that was concatenated into `script`. A range
/// excludes the comment line that marks the start of the file.
pub fn files(script: &str) -> Vec<(&str, Range<usize>)> {
    let mut files: Vec<(&str, Range<usize>)> = Vec::new();
    let mut at = 0;
    for line in script.split_inclusive('\n') {
        if let Some(name) = line.strip_prefix(HEADING) {
            if let Some((_, previous)) = files.last_mut() {
                previous.end = at;
            }
            files.push((name.trim_end(), at + line.len()..script.len()));
        }
        at += line.len();
    }
    files
}

/// Returns the name and the byte range of the file that contains byte `at` of a script.
pub fn file_at(script: &str, at: usize) -> (&str, Range<usize>) {
    let file = files(script).into_iter().rfind(|(_, r)| r.start <= at);
    file.unwrap_or(("the setup", 0..script.len()))
}

/// Describes the position of byte `at` of a script, such as `line 3 of schema.sql`.
pub fn describe_position(script: &str, at: usize) -> String {
    let (name, range) = file_at(script, at);
    let before = script.bytes().take(at).skip(range.start);
    let line = before.filter(|byte| *byte == b'\n').count() + 1;
    format!("line {line} of {name}")
}
