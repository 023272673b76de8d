//! The file of the findings that a project has accepted, which `run`, `check` and `scan` share.

use std::path::Path;

use rowlock_reports::Diagnostic;
use rowlock_reports::policy::Entry;
use rowlock_scenarios::files::FileKind;
use rowlock_scenarios::format::{Format, LaterVersion};

use crate::input::read_source;
use crate::output::file::{self, Access};
use crate::run::{Failure, Source};

/// The words with which the version line starts.
const SIGNATURE: &str = "rowlock baseline";
const VERSION: u32 = 2;
const FORMAT: Format = Format {
    name: "baseline",
    version: VERSION,
};

const INTRODUCTION: &str = "\
# The accepted findings, each as RULE TABLES FUNCTION@CHECKSUM or KIND SUBJECTS ROUTES | CHECK > ACT.
# Add a reason after a `#`. Delete a line to have its finding reported again.
";

/// A version line, and then accepted findings, each on a line with its [`Entry`] and an optional comment.
#[derive(Clone, Debug, Default)]
pub struct Baseline {
    /// The lines before the first entry, which include the version.
    header: String,
    /// Each entry with its text, which includes the comments before it.
    entries: Vec<(Entry, String)>,
    /// The comments after the last entry.
    footer: String,
}

impl Baseline {
    /// The name of the file in the working directory that is used unless another one is named.
    pub const FILE: &str = "rowlock-baseline.txt";

    /// Reads a baseline file. A file that does not exist is treated as an empty baseline.
    ///
    /// # Errors
    /// Fails if the file cannot be read, is of another version, or has a line that is not an entry.
    pub fn read(path: &Path) -> Result<Baseline, Failure> {
        let source = if path.exists() {
            read_source(path, FileKind::Settings)
        } else {
            Ok(Source::new("", INTRODUCTION))
        };
        let baseline = source.and_then(|source| Baseline::parse(&source));
        baseline.map_err(|problem| Failure::Files(vec![*problem]))
    }

    fn parse(source: &Source) -> Result<Baseline, Box<Diagnostic>> {
        let mut baseline = Baseline::default();
        let mut has_version = false;
        let mut comments = String::new();
        let mut end = 0;
        for line in source.text.split_inclusive('\n') {
            let start = end;
            end += line.len();
            let line = line.trim_end();
            let problem = |(title, help): (String, String)| Diagnostic {
                source: source.text.to_string(),
                span: Some(start..start + line.len()),
                help: Some(help),
                ..Diagnostic::file(&*source.path, title)
            };
            let content = line.split_once('#').map_or(line, |(entry, _)| entry).trim();
            if !content.is_empty() && has_version {
                let entry = parse_entry(content).map_err(problem)?;
                let text = format!("{}{line}\n", std::mem::take(&mut comments));
                baseline.entries.push((entry, text));
                continue;
            }
            if !content.is_empty() {
                check_version(content).map_err(problem)?;
                has_version = true;
            }
            if baseline.entries.is_empty() {
                baseline.header += &format!("{line}\n");
            } else {
                comments += &format!("{line}\n");
            }
        }
        if !has_version {
            baseline.header = format!("{SIGNATURE} {VERSION}\n{}", baseline.header);
        }
        baseline.footer = comments;
        Ok(baseline)
    }

    /// Returns its entries.
    pub fn entries(self) -> Vec<Entry> {
        self.entries.into_iter().map(|(entry, _)| entry).collect()
    }

    /// Adds to the baseline file at `path` those entries of `found` that it does not accept yet,
    /// and returns their number. Each entry can come with a comment for its line.
    ///
    /// No entry is ever removed. The file may serve other commands and tests too, so an entry that
    /// matched nothing in this run can still be needed.
    ///
    /// # Errors
    /// Fails as [`read`](Self::read) does, without changing the file, and if it cannot be written.
    pub fn update<'a>(
        path: &Path,
        found: impl IntoIterator<Item = (Entry, Option<&'a str>)>,
    ) -> Result<usize, Failure> {
        // The file may have changed while the command ran.
        let mut baseline = Baseline::read(path)?;
        let added = baseline.add(found);
        file::replace(path, baseline.into_text().as_bytes(), Access::Default)
            .map_err(|error| Failure::Io(format!("{}: {error}", path.display())))?;
        Ok(added)
    }

    fn add<'a>(&mut self, found: impl IntoIterator<Item = (Entry, Option<&'a str>)>) -> usize {
        let known = self.entries.len();
        for (entry, comment) in found {
            if !self
                .entries
                .iter()
                .any(|(accepted, _)| accepted.accepts(&entry))
            {
                let text = match comment {
                    Some(text) => format!("{entry}  # {}\n", text.replace(char::is_control, " ")),
                    None => format!("{entry}\n"),
                };
                self.entries.push((entry, text));
            }
        }
        self.entries.len() - known
    }

    fn into_text(mut self) -> String {
        self.entries.sort();
        self.entries.dedup();
        let entries = String::from_iter(self.entries.into_iter().map(|(_, text)| text));
        self.header + &entries + &self.footer
    }
}

/// Checks the version line, which is the first line that is not a comment. The error consists of a
/// message and a help text.
fn check_version(line: &str) -> Result<(), (String, String)> {
    let stated = line.strip_prefix(SIGNATURE);
    let stated = stated.map(|number| number.trim().parse::<u64>());
    if let Some(Ok(version)) = stated {
        let checked = FORMAT.reject_later(version);
        checked.map_err(|later| (later.to_string(), LaterVersion::HELP.to_owned()))?;
    }
    match stated {
        Some(Ok(version)) if version == u64::from(VERSION) => Ok(()),
        // Version 1 entries have no blamed statements. They cannot be converted, because each would
        // then accept every race with the same routes and subjects.
        Some(Ok(1)) => Err((
            "this baseline is of version 1, whose lines cannot tell two races apart".to_owned(),
            format!(
                "change this line to `{SIGNATURE} {VERSION}`, and accept the findings again with \
                 `rowlock accept` or --update-baseline; review the new lines, and delete the old ones that they replace"
            ),
        )),
        Some(_) => Err((
            "the version of this baseline is invalid".to_owned(),
            format!("start the file with the line `{SIGNATURE} {VERSION}`"),
        )),
        None => Err((
            "this baseline has no version line".to_owned(),
            format!(
                "if an earlier Rowlock wrote it, move it away and create a new one with \
                 `rowlock accept` or --update-baseline; if you wrote it, \
                 start it with the line `{SIGNATURE} {VERSION}`"
            ),
        )),
    }
}

/// Parses a line of a baseline, without its comment. The error consists of a message and a help
/// text.
fn parse_entry(line: &str) -> Result<Entry, (String, String)> {
    line.parse().map_err(|error| {
        (
            format!("this is not an entry of a baseline: {error}"),
            "an entry is RULE TABLES FUNCTION@CHECKSUM, as `rowlock accept` writes it, or \
             KIND SUBJECTS ROUTES | CHECK > ACT, as --update-baseline writes it; \
             `differs cart.total POST /cart | *` accepts any check and act"
                .to_owned(),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Baseline, Box<Diagnostic>> {
        Baseline::parse(&Source::new("baseline.txt", text))
    }

    #[test]
    fn an_update_keeps_the_comments_and_adds_only_what_is_not_accepted() {
        let mut baseline =
            parse("# ours\nrowlock baseline 2\nlost a.n *  # a counter\n# why\ntwice b app\n# end")
                .unwrap();
        let found = ["lost a.n POST /a", "differs c.x app", "differs c.x app"];
        let found = found.into_iter().map(|line| (line.parse().unwrap(), None));
        assert_eq!(baseline.add(found), 1);
        assert_eq!(
            baseline.into_text(),
            "# ours\nrowlock baseline 2\n# why\ntwice b app\nlost a.n *  # a counter\n\
             differs c.x app\n# end\n"
        );
    }

    #[test]
    fn a_file_without_entries_gets_a_version() {
        let text = parse("# ours\n").unwrap().into_text();
        assert_eq!(text, "rowlock baseline 2\n# ours\n");
    }

    #[test]
    fn an_error_points_at_its_line() {
        for (before, line, message) in [
            ("# old\n", "wrong-rows a a.py:f", "no version line"),
            ("", "error a a.py:f", "no version line"),
            ("", "rowlock baseline 3", "from a later version of Rowlock"),
            ("", "rowlock baseline two", "is invalid"),
            ("", "rowlock baseline 1", "cannot tell two races apart"),
            ("rowlock baseline 2\n", "wrong-rows a *", "unknown kind"),
            ("rowlock baseline 2\n", "lost a.n", "expected a route"),
        ] {
            let problem = parse(&format!("{before}{line}\n")).unwrap_err();
            assert!(problem.title.contains(message), "{}", problem.title);
            assert_eq!(problem.span, Some(before.len()..before.len() + line.len()));
        }
    }
}
