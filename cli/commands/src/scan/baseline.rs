//! The file of the findings that a project has accepted.

use std::collections::BTreeSet;
use std::path::Path;

use rowlock_reports::Diagnostic;
use rowlock_reports::scan::{FindingKind, ScanReport};

use crate::input::read_source;
use crate::output::file::{self, Access};
use crate::run::Failure;

const HEADER: &str = "\
# The findings of `rowlock scan` that are accepted: class, tables, and function or route.
# Add a reason after a `#`. Delete a line to have its finding reported again.
";

/// Accepted findings, each on a line with its [key](crate::report::scan::Sighting::key) and an optional
/// comment.
#[derive(Clone, Debug, Default)]
pub struct Baseline {
    /// The lines before the first entry.
    header: String,
    /// Each key with its text, which includes the comments before it.
    entries: Vec<(String, String)>,
    /// The comments after the last entry.
    footer: String,
}

impl Baseline {
    /// The name of the file in the working directory that is used unless another one is named.
    pub const FILE: &str = "rowlock-baseline.txt";

    /// Reads a file. One that does not exist is empty.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or has a line that does not start with a class.
    pub fn read(path: &Path) -> Result<Baseline, Failure> {
        let mut baseline = Baseline::default();
        if !path.exists() {
            HEADER.clone_into(&mut baseline.header);
            return Ok(baseline);
        }
        let source = read_source(path).map_err(|problem| Failure::Files(vec![*problem]))?;
        let mut end = 0;
        let mut comments = String::new();
        for line in source.text.split_inclusive('\n') {
            let start = end;
            end += line.len();
            let line = line.trim_end();
            let key = line.split_once('#').map_or(line, |(key, _)| key);
            let words = Vec::from_iter(key.split_whitespace());
            let classes = FindingKind::FAILING.map(FindingKind::name);
            match words[..] {
                [] if baseline.entries.is_empty() => baseline.header += &format!("{line}\n"),
                [] => comments += &format!("{line}\n"),
                [class, _, _, ..] if classes.contains(&class) => {
                    let text = format!("{}{line}\n", std::mem::take(&mut comments));
                    baseline.entries.push((words.join(" "), text));
                }
                _ => {
                    return Err(Failure::Files(vec![Diagnostic {
                        source: source.text.to_string(),
                        span: Some(start..start + line.len()),
                        help: Some(format!(
                            "a line has a class ({}), tables, and a function or a route",
                            classes.join(", ")
                        )),
                        ..Diagnostic::file(&*source.path, "this is not an entry of a baseline")
                    }]));
                }
            }
        }
        baseline.footer = comments;
        Ok(baseline)
    }

    /// Returns the keys of the accepted sightings.
    pub fn keys(&self) -> BTreeSet<String> {
        self.entries.iter().map(|(key, _)| key.clone()).collect()
    }

    /// Adds the findings of a scan to a file, and returns its keys and the number of the new ones.
    /// Nothing is removed, because no scan is known to have covered all requests.
    ///
    /// # Errors
    /// Fails as [`read`](Self::read) does, and if the file cannot be written.
    pub fn update(path: &Path, scan: &ScanReport) -> Result<(BTreeSet<String>, usize), Failure> {
        // The file may have changed while the scan ran.
        let mut baseline = Baseline::read(path)?;
        let mut keys = baseline.keys();
        let known = keys.len();
        for race in &scan.races {
            let failing = race.sightings.iter().filter(|s| s.finding.is_failing());
            for key in failing.map(|sighting| sighting.key(&race.race)) {
                if keys.insert(key.clone()) {
                    baseline.entries.push((key.clone(), key + "\n"));
                }
            }
        }
        baseline.entries.sort();
        baseline.entries.dedup();
        let entries = String::from_iter(baseline.entries.into_iter().map(|(_, text)| text));
        let text = baseline.header + &entries + &baseline.footer;
        file::replace(path, text.as_bytes(), Access::Default)
            .map_err(|error| Failure::Io(format!("{}: {error}", path.display())))?;
        let added = keys.len() - known;
        Ok((keys, added))
    }
}
