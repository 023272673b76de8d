//! Makes output safe to print. Each function masks the passwords that occur in the arguments, the
//! environment or the input files of this process, and neutralizes control characters.

use rowlock_reports::check::github::{self, Annotation};
use rowlock_reports::sanitize;

use crate::output::secrets;

/// Sanitizes text for a terminal. With `has_color`, the escape sequences of styles are kept.
pub fn text(text: &str, has_color: bool) -> String {
    sanitize::text(text, &secrets(), has_color)
}

/// Sanitizes JSON values, one per line. Each line of the result ends with a line break.
pub fn json(lines: &str) -> String {
    let secrets = secrets();
    let lines = lines.lines();
    lines
        .map(|line| sanitize::json(line, &secrets) + "\n")
        .collect()
}

/// Sanitizes an XML document, which may end up in the log of a CI job.
pub fn xml(document: &str) -> String {
    github::disarm(&sanitize::markup(document, &secrets()))
}

/// Formats a workflow command for GitHub Actions. The other functions cannot produce one.
pub fn annotation(annotation: &Annotation) -> String {
    annotation.sanitized(&secrets()).to_string()
}

/// Masks the passwords in `text`, and changes nothing else.
pub fn mask(text: &str) -> String {
    secrets().mask(text)
}

/// Returns whether `text` contains a password.
pub fn has_password(text: &str) -> bool {
    !secrets().find(text).is_empty()
}
