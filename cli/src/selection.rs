//! The arguments with which `rowlock show` and `rowlock accept` select findings of an earlier scan.

use std::path::PathBuf;

use rowlock_pipeline::last_scan;
use rowlock_pipeline::report::scan::saved::{SavedFinding, SavedReport};
use rowlock_pipeline::run::Failure;

/// Arguments such as `1 3`, `note` or `ci.json 2`.
#[derive(Debug, Default)]
pub(crate) struct Selection {
    /// The numbers of findings in the index.
    pub(crate) numbers: Vec<usize>,
    /// Whether the notes, such as that on the races in libraries, are selected.
    pub(crate) has_note: bool,
    files: Vec<PathBuf>,
}

impl Selection {
    /// Sorts the arguments. A file whose name is a number can be given as `./1`.
    pub(crate) fn new(arguments: &[PathBuf]) -> Selection {
        let mut selection = Selection::default();
        for argument in arguments {
            let word = argument.to_string_lossy();
            match word.parse() {
                Ok(number) => selection.numbers.push(number),
                Err(_) if word == "note" => selection.has_note = true,
                Err(_) => selection.files.push(argument.clone()),
            }
        }
        selection
    }

    /// Reads the named report, or else that of the last scan. Also returns the directory of the project,
    /// which is empty for the working directory.
    pub(crate) fn read(&self) -> Result<(SavedReport, PathBuf), Failure> {
        match &self.files[..] {
            [] => {
                let project = last_scan::find_project()?;
                Ok((last_scan::read(&last_scan::path(&project))?, project))
            }
            [file] => Ok((last_scan::read(file)?, last_scan::infer_project())),
            _ => Err(Failure::Usage(
                "expected the numbers of findings, and at most one JSON report".to_owned(),
            )),
        }
    }

    /// Returns the finding with this number in `report`, which must come from [`read`](Self::read).
    /// The error says that there is no such finding. Unless a file was named, it adds a likely
    /// cause, which is that the user took the number from an earlier scan.
    pub(crate) fn numbered<'a>(
        &self,
        report: &'a SavedReport,
        number: usize,
    ) -> Result<&'a SavedFinding, String> {
        report.numbered(number).map_err(|mut problem| {
            if self.files.is_empty() {
                problem += ". The last scan has replaced any earlier report, even if it only \
                            repeated one finding; to see the other findings, run the full scan again";
            }
            problem
        })
    }
}
