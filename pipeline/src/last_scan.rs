//! Keeps the report of a project's last scan, so that its findings can be shown and accepted later.

use std::path::{Path, PathBuf};

use rowlock_reports::scan::saved::SavedReport;
use rowlock_scenarios::files::{self, FileKind, Project};

use crate::baseline::Baseline;
use crate::run::Failure;
use crate::sanitize::{self, write_sanitized};

const DIRECTORY: &str = ".rowlock";
const FILE: &str = "report.json";

/// The files that mark a directory from which tests are usually run.
const ROOT_MARKERS: [&str; 8] = [
    "pyproject.toml",
    "pytest.ini",
    "setup.cfg",
    "setup.py",
    "tox.ini",
    "manage.py",
    "package.json",
    ".git",
];

/// Returns the path of the saved report. `project` is empty for the working directory.
pub fn path(project: &Path) -> PathBuf {
    project.join(DIRECTORY).join(FILE)
}

/// Masks the secrets in a JSON report, and saves it in a directory that Git ignores.
///
/// # Errors
/// Fails if a file cannot be written, or if the directory is a symbolic link. A malicious checkout
/// could use such a link to make Rowlock overwrite files elsewhere.
pub fn save(project: &Path, json: &str) -> Result<(), Failure> {
    write_sanitized(&directory(project)?.join(".gitignore"), "*\n")?;
    write_sanitized(&path(project), &sanitize::json(json))
}

/// Removes the saved report, if there is one.
///
/// # Errors
/// Fails if it cannot be removed, or if its directory is a symbolic link.
pub fn remove(project: &Path) -> Result<(), Failure> {
    let file = directory(project)?.join(FILE);
    if !file.exists() {
        return Ok(());
    }
    std::fs::remove_file(&file).map_err(|error| Failure::Io(format!("{}: {error}", file.display())))
}

/// Returns the directory of the saved report, or an error if it is a symbolic link.
fn directory(project: &Path) -> Result<PathBuf, Failure> {
    let directory = project.join(DIRECTORY);
    if directory.is_symlink() {
        return Err(Failure::Io(format!(
            "{} is a symbolic link, through which Rowlock does not change files; remove the link",
            directory.display()
        )));
    }
    Ok(directory)
}

/// Returns the nearest directory with a saved report, from the working directory up to the root of
/// the project. pytest scans in its root directory, wherever it was started.
///
/// # Errors
/// Fails if there is none.
pub fn find_project() -> Result<PathBuf, Failure> {
    nearest(|top| path(top).exists()).ok_or_else(|| {
        Failure::Usage(format!(
            "there is no {DIRECTORY}/{FILE}; run this command in the directory of a scan (with \
             pytest, its rootdir), or name a JSON report"
        ))
    })
}

/// Guesses the directory in which the project is scanned, for a report that was written elsewhere,
/// such as in CI. This is the nearest directory, from the working directory upward, that has a
/// saved report, a baseline or `rowlock.toml`. Failing that, it is the nearest with a file such as
/// `pyproject.toml`, or else the working directory.
pub fn infer_project() -> PathBuf {
    let has = |top: &Path, names: &[&str]| names.iter().any(|name| top.join(name).exists());
    nearest(|top| path(top).exists() || has(top, &[Baseline::FILE, "rowlock.toml"]))
        .or_else(|| nearest(|top| has(top, &ROOT_MARKERS)))
        .unwrap_or_default()
}

/// Returns the relative path of the first matching directory, from the working directory up to the
/// root of the project.
fn nearest(is_match: impl Fn(&Path) -> bool) -> Option<PathBuf> {
    let project = Project::of(Path::new("."));
    let working = std::env::current_dir().unwrap_or_default();
    let mut directories = working
        .ancestors()
        .take_while(|top| project.resolve(top).is_ok());
    let depth = directories.position(is_match)?;
    Some(std::iter::repeat_n("..", depth).collect())
}

/// Reads the JSON report of a scan.
///
/// # Errors
/// Fails if the file cannot be read, or is not such a report.
pub fn read(file: &Path) -> Result<SavedReport, Failure> {
    let text = files::read_named(file, FileKind::Report).map_err(|error| error.to_string());
    let report = text.and_then(|text| SavedReport::parse(&text));
    report.map_err(|error| Failure::Usage(format!("{}: {error}", file.display())))
}
