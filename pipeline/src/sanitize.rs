//! Makes output safe to print. Each function masks the secrets that this process has seen in its
//! arguments, its environment, its input files and the runs that it has checked, and neutralizes control characters.

use std::path::Path;

use rowlock_model::redact;
use rowlock_reports::check::github::{self, Annotation};
use rowlock_reports::sanitize;

use crate::output::file::{self, Access};
use crate::run::Failure;

/// Sanitizes text for a terminal. With `has_color`, the escape sequences of styles are kept.
pub fn text(text: &str, has_color: bool) -> String {
    sanitize::text(text, &redact::known(), has_color)
}

/// Sanitizes JSON values, one per line. Each line of the result ends with a line break.
pub fn json(lines: &str) -> String {
    let secrets = redact::known();
    let lines = lines.lines();
    lines
        .map(|line| sanitize::json(line, &secrets) + "\n")
        .collect()
}

/// Sanitizes an XML document, which may end up in the log of a CI job.
pub fn xml(document: &str) -> String {
    github::disarm(&sanitize::markup(document, &redact::known()))
}

/// Sanitizes an annotation and formats it as a workflow command for GitHub Actions. This is the
/// only way to emit one, because the other functions of this module neutralize such commands.
pub fn annotation(annotation: &Annotation) -> String {
    annotation.sanitized(&redact::known()).to_string()
}

/// Masks the secrets in `text`, and changes nothing else.
pub fn mask(text: &str) -> String {
    redact::known().mask(text)
}

/// Returns whether `text` contains a secret.
pub fn has_password(text: &str) -> bool {
    !redact::known().find(text).is_empty()
}

/// Writes text that a function of this module has returned to `path`.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_sanitized(path: &Path, text: &str) -> Result<(), Failure> {
    file::replace(path, text.as_bytes(), Access::Default)
        .map_err(|error| Failure::Io(format!("{}: {error}", path.display())))
}
