//! Writes HTML reports to files.

use std::path::Path;
use std::{fs, io};

use rowlock_claims::guard::Secrets;
use rowlock_reports::html::{Report, render};

/// Writes a report to `path`, creating its directory if necessary.
///
/// Reports are meant to be shared, so the passwords of connection strings are masked in the text
/// that comes from command lines, error messages and the output of programs.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_html_report(path: &Path, mut report: Report) -> io::Result<()> {
    let mask = |text: &mut String| *text = Secrets::none().mask(text);
    for case in &mut report.cases {
        mask(&mut case.title);
        case.notes.iter_mut().chain(&mut case.error).for_each(mask);
        for run in &mut case.runs {
            run.output.iter_mut().for_each(|(_, text)| mask(text));
            run.violation.iter_mut().for_each(|v| mask(&mut v.detail));
            run.real.iter_mut().for_each(|real| mask(&mut real.summary));
        }
    }
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    fs::write(path, render(&report))
}
