//! The secrets of this process, and the files that the library and the command write.

pub mod file;

use std::path::Path;
use std::sync::{LazyLock, PoisonError, RwLock};
use std::{env, io, mem};

use rowlock_model::redact::Secrets;
use rowlock_reports::html::{Report, render};
use rowlock_reports::sanitize;
use rowlock_scenarios::Source;
use rowlock_scenarios::schedule::ScheduleFile;

use crate::run::Failure;
use file::Access;

static SECRETS: LazyLock<RwLock<Secrets>> = LazyLock::new(|| {
    let arguments = env::args_os().map(|argument| argument.to_string_lossy().into_owned());
    let secrets = Secrets::none().with_arguments(&arguments.collect::<Vec<_>>());
    RwLock::new(env::vars_os().fold(secrets, |secrets, (name, value)| {
        secrets.with_variable(&name.to_string_lossy(), &value.to_string_lossy())
    }))
});

/// Returns the passwords in the arguments and the environment of this process, and in the texts
/// that were passed to [`remember_passwords`].
pub fn secrets() -> Secrets {
    SECRETS
        .read()
        .unwrap_or_else(PoisonError::into_inner)
        .clone()
}

/// Adds the passwords in an input file to the [`secrets`], because a message can quote them without
/// their context.
pub fn remember_passwords(text: &str) {
    let mut secrets = SECRETS.write().unwrap_or_else(PoisonError::into_inner);
    *secrets = mem::take(&mut *secrets).with_passwords_in(text);
}

/// Adds a value that is known to be a password to the [`secrets`], unless it is an ordinary word.
#[cfg(feature = "tools")]
pub(crate) fn remember_password(value: &str) {
    let mut secrets = SECRETS.write().unwrap_or_else(PoisonError::into_inner);
    *secrets = mem::take(&mut *secrets).with_variable("PASSWORD", value);
}

/// Writes a report to `path`, with its passwords masked.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_html_report(path: &Path, report: &Report) -> io::Result<()> {
    write_markup(path, &render(report))
}

/// Writes an HTML or XML document to `path`, with its passwords masked.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_markup(path: &Path, document: &str) -> io::Result<()> {
    let document = sanitize::markup(document, &secrets());
    file::replace(path, document.as_bytes(), Access::Default)
}

/// Writes text that a function of [`sanitize`](crate::sanitize) has returned to `path`.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_sanitized(path: &Path, text: &str) -> Result<(), Failure> {
    file::replace(path, text.as_bytes(), Access::Default)
        .map_err(|error| Failure::Io(format!("{}: {error}", path.display())))
}

/// Writes a schedule to `path`. Masking a password in SQL changes what the SQL does, so the masked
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
    let secrets = secrets();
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
