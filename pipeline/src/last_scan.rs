//! Keeps the report of a project's last scan, so that its findings can be shown and accepted later.

use std::path::{Path, PathBuf};

use rowlock_reports::scan::saved::SavedReport;
use rowlock_scenarios::files::Project;

use crate::run::Failure;
use crate::sanitize::{self, write_sanitized};

const DIRECTORY: &str = ".rowlock";
const FILE: &str = "report.json";

/// Returns the path of the saved report. `project` is empty for the working directory.
pub fn path(project: &Path) -> PathBuf {
    project.join(DIRECTORY).join(FILE)
}

/// Masks the secrets in a JSON report, and saves it in a directory that Git ignores.
///
/// # Errors
/// Fails if a file cannot be written, or if the directory is a symbolic link, through which a checkout
/// could have files replaced elsewhere.
pub fn save(project: &Path, json: &str) -> Result<(), Failure> {
    let directory = project.join(DIRECTORY);
    if directory.is_symlink() {
        return Err(Failure::Io(format!(
            "{} is a symbolic link",
            directory.display()
        )));
    }
    write_sanitized(&directory.join(".gitignore"), "*\n")?;
    write_sanitized(&path(project), &sanitize::json(json))
}

/// Returns the nearest directory with a saved report, from the working directory up to the root of the
/// project. pytest scans in its root directory, wherever it was started.
///
/// # Errors
/// Fails if there is none.
pub fn find_project() -> Result<PathBuf, Failure> {
    let project = Project::of(Path::new("."));
    let working = std::env::current_dir().unwrap_or_default();
    let mut directories = working
        .ancestors()
        .take_while(|top| project.resolve(top).is_ok());
    let depth = directories
        .position(|top| path(top).exists())
        .ok_or_else(|| {
            Failure::Usage(format!(
                "there is no {DIRECTORY}/{FILE}; run this command in the directory of a scan (with \
             pytest, its rootdir), or name a JSON report"
            ))
        })?;
    Ok(std::iter::repeat_n("..", depth).collect())
}

/// Reads the JSON report of a scan.
///
/// # Errors
/// Fails if the file cannot be read, or is not such a report.
pub fn read(file: &Path) -> Result<SavedReport, Failure> {
    let text = std::fs::read_to_string(file).map_err(|error| error.to_string());
    let report = text.and_then(|text| SavedReport::parse(&text));
    report.map_err(|error| Failure::Usage(format!("{}: {error}", file.display())))
}
