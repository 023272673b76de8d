//! The files that the library and the command write.

pub mod file;

use std::io;
use std::path::Path;

use rowlock_model::redact;
#[cfg(feature = "html")]
use rowlock_reports::html::{Report, render};
use rowlock_reports::sanitize;
use rowlock_scenarios::Source;
use rowlock_scenarios::schedule::ScheduleFile;

use file::Access;

/// Writes a report to `path`, with its secrets masked.
///
/// # Errors
/// Fails if the file cannot be written.
#[cfg(feature = "html")]
pub fn write_html_report(path: &Path, report: &Report) -> io::Result<()> {
    write_markup(path, &render(report))
}

/// Writes an HTML or XML document to `path`, with its secrets masked.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_markup(path: &Path, document: &str) -> io::Result<()> {
    let document = sanitize::markup(document, &redact::known());
    file::replace(path, document.as_bytes(), Access::Default)
}

/// Writes a schedule to `path`. Masking a secret in SQL changes what the SQL does, so the masked
/// schedule is written only if `still_replays` accepts it. Otherwise its SQL and values are
/// unchanged, and only the owner can read the file.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_schedule(
    path: &Path,
    schedule: &ScheduleFile,
    still_replays: impl FnOnce(&ScheduleFile) -> bool,
) -> io::Result<()> {
    let secrets = redact::known();
    let mut schedule = schedule.clone();
    let ScheduleFile {
        title,
        scenario,
        variant,
        property,
        detail,
        ..
    } = &mut schedule;
    for description in [title, scenario, variant, property, detail] {
        *description = secrets.mask(description).into();
    }
    let text = schedule.to_string();
    let masked = secrets.mask(&text);
    let parse = || ScheduleFile::parse(Source::new("", masked.as_str()));
    if masked == text || parse().is_ok_and(|file| still_replays(&file)) {
        file::replace(path, masked.as_bytes(), Access::Default)
    } else {
        file::replace(path, text.as_bytes(), Access::Owner)
    }
}
