//! Source files, locations in them, and errors reported at those locations.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use rowlock_model::call_stack::{Mention, StackFrame};
use rowlock_model::redact;

use crate::files::{FileKind, Project};

/// The path and contents of an input file, kept for diagnostics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// The path as the user gave it, or `<text>` if there is none.
    pub path: Arc<str>,
    /// The contents of the file.
    pub text: Arc<str>,
    /// If the text lists the values of options instead: the name and the place of each.
    pub(crate) options: Vec<(&'static str, Range<usize>)>,
    /// If the file is the first migration of a directory: a sentence that names the files which are not run.
    pub(crate) skipped_files: Option<Arc<str>>,
}

/// A line and column in a file. Both start at 1, and columns count characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Position {
    /// The line number.
    pub line: usize,
    /// The column number, in characters.
    pub column: usize,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.line, self.column)
    }
}

impl Source {
    /// Creates a source from its display path and its contents.
    pub fn new(path: impl Into<Arc<str>>, text: impl Into<Arc<str>>) -> Source {
        Source {
            path: path.into(),
            text: text.into(),
            options: Vec::new(),
            skipped_files: None,
        }
    }

    /// Returns what a diagnostic about the bytes in `span` shows, and their place in it. That is the
    /// whole file, or for a scenario from the command line the value of one option.
    pub fn excerpt(&self, span: Range<usize>) -> (Source, Range<usize>) {
        let mut options = self.options.iter();
        match options.find(|(_, value)| (value.start..=value.end).contains(&span.start)) {
            Some((name, value)) => (
                Source::new(*name, &self.text[value.clone()]),
                span.start - value.start..span.end.clamp(span.start, value.end) - value.start,
            ),
            None => (self.clone(), span),
        }
    }

    /// Returns the line and column of a byte offset. An offset past the end is clamped.
    pub fn position(&self, offset: usize) -> Position {
        let mut end = offset.min(self.text.len());
        while !self.text.is_char_boundary(end) {
            end -= 1;
        }
        let before = &self.text[..end];
        let line_start = before.rfind('\n').map_or(0, |i| i + 1);
        Position {
            line: before.matches('\n').count() + 1,
            column: before[line_start..].chars().count() + 1,
        }
    }
}

/// An error at a location in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The error message.
    pub message: String,
    /// The byte range to underline.
    pub span: Range<usize>,
    /// A suggested fix, if there is one.
    pub help: Option<String>,
}

impl Problem {
    /// Creates a problem without a help message.
    pub fn new(span: Range<usize>, message: impl Into<String>) -> Problem {
        Problem {
            message: message.into(),
            span,
            help: None,
        }
    }

    /// Adds a help message.
    #[must_use]
    pub fn help(mut self, help: impl Into<String>) -> Problem {
        self.help = Some(help.into());
        self
    }
}

/// The number of problems that are reported for one file.
const PROBLEMS_MAX: usize = 100;

/// The error for an invalid file. Holds the first 100 problems, in file order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileError {
    /// The invalid file.
    pub source: Source,
    /// The problems. Never empty.
    pub problems: Vec<Problem>,
}

impl FileError {
    /// Creates the error, sorting the problems by location and removing duplicates.
    pub(crate) fn new(source: Source, mut problems: Vec<Problem>) -> FileError {
        debug_assert!(!problems.is_empty());
        problems.sort_by_key(|problem| (problem.span.start, problem.span.end));
        problems.dedup();
        problems.truncate(PROBLEMS_MAX);
        FileError { source, problems }
    }

    /// Returns the line and column of a problem.
    pub fn position(&self, problem: &Problem) -> Position {
        self.source.position(problem.span.start)
    }
}

/// Formats one line per problem as `file:line:column: message`, with any help indented below it.
impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, problem) in self.problems.iter().enumerate() {
            if i > 0 {
                f.write_str("\n")?;
            }
            write!(
                f,
                "{}:{}: {}",
                self.source.path,
                self.position(problem),
                problem.message
            )?;
            if let Some(help) = &problem.help {
                write!(f, "\n    help: {help}")?;
            }
        }
        Ok(())
    }
}

impl std::error::Error for FileError {}

/// A string from a file, with the information needed to map its offsets back to the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Text {
    /// The string value.
    pub text: Arc<str>,
    /// The byte range of the token in the file, including its quotes.
    pub span: Range<usize>,
    /// The file offset at which the string starts, if it appears there verbatim. `None` if the
    /// token contains escapes.
    pub verbatim: Option<usize>,
}

impl Text {
    /// Maps a byte range of the string to a range of the file. Returns the whole token if it
    /// contains escapes.
    pub fn locate(&self, bytes: Range<usize>) -> Range<usize> {
        match self.verbatim {
            Some(start) => start + bytes.start..start + bytes.end,
            None => self.span.clone(),
        }
    }
}

/// The lines that an excerpt has on each side of its frame's line.
const CONTEXT_LINES: u32 = 3;

/// The number of characters of a line that an excerpt keeps. Generated code has very long lines.
const LINE_CHARS_MAX: usize = 240;

/// A source file that frames have quoted. Every statement of every run has several frames, and masking
/// their whole files each time would take longer than the runs.
#[derive(Default)]
struct MaskedFile {
    text: Arc<str>,
    /// The version of the secrets that are masked in `text`. A reference to the secrets themselves would
    /// make [`redact::remember`] copy all of them.
    version: Option<usize>,
}

thread_local! {
    /// The quoted files, by their unmasked text.
    static MASKED_FILES: RefCell<BTreeMap<String, MaskedFile>> = RefCell::default();
}

/// Returns the text of a source file with its secrets masked.
fn mask_file(text: &str) -> Arc<str> {
    MASKED_FILES.with_borrow_mut(|files| {
        let file = files.entry(text.to_owned()).or_insert_with(|| {
            // The name that identifies a secret can be outside the excerpt.
            redact::remember(|secrets| secrets.add_code(text));
            MaskedFile::default()
        });
        let secrets = redact::known();
        let version = Some(secrets.version());
        if file.version != version {
            let text = secrets.mask(text).into();
            *file = MaskedFile { text, version };
        }
        Arc::clone(&file.text)
    })
}

/// Returns the frame for a line of `text`, which is the content of the file at `path`. Lines are
/// numbered from 1. Returns `None` if there is no such line.
pub fn source_frame(
    path: String,
    text: &str,
    line: u32,
    function: Option<String>,
) -> Option<StackFrame> {
    let text = mask_file(text);
    let excerpt: Vec<(u32, String)> = (1..)
        .zip(text.lines())
        .filter(|(number, _)| line.abs_diff(*number) <= CONTEXT_LINES)
        .map(|(number, text)| (number, text.chars().take(LINE_CHARS_MAX).collect()))
        .collect();
    let exists = excerpt.iter().any(|(number, _)| *number == line);
    exists.then_some(StackFrame {
        path,
        line,
        function,
        excerpt,
        orm: None,
        library: None,
        mention: Mention::Statement,
    })
}

/// Returns the frame for a line of a file, or `None` if there is no such line. Like any input, a program
/// can have only the files of its project quoted, so the frame of another file has no excerpt.
pub fn file_frame(path: &Path, line: u32, function: Option<String>) -> Option<StackFrame> {
    // Opening a named pipe would block.
    let path = path.canonicalize().ok().filter(|path| path.is_file())?;
    let directory = std::env::current_dir().and_then(fs::canonicalize);
    let relative = directory
        .as_ref()
        .ok()
        .and_then(|known| path.strip_prefix(known).ok());
    let shown = relative.unwrap_or(&path).display().to_string();
    match Project::of(Path::new(".")).read_bytes(&path, FileKind::Code) {
        Ok(bytes) => source_frame(shown, &String::from_utf8_lossy(&bytes), line, function),
        Err(_) => Some(StackFrame {
            path: shown,
            line,
            function,
            excerpt: Vec::new(),
            orm: None,
            library: None,
            mention: Mention::Statement,
        }),
    }
}

/// Returns the frame for a line of Rust code, if it is in the current Cargo workspace and not in a
/// dependency. `path` is as the compiler names it, so a relative one starts at the workspace.
pub fn rust_frame(path: &str, line: u32) -> Option<StackFrame> {
    let working = fs::canonicalize(".").ok()?;
    let workspace = working
        .ancestors()
        .find(|top| top.join("Cargo.lock").is_file())?;
    let path = workspace.join(path).canonicalize().ok()?;
    // Cargo's home and vendored packages can be inside the workspace. Cargo marks their directories.
    let marks = [".cargo-ok", ".cargo-checksum.json"];
    let is_dependency = |top: &Path| marks.iter().any(|m| workspace.join(top).join(m).exists());
    let is_own = !path
        .strip_prefix(workspace)
        .ok()?
        .ancestors()
        .any(is_dependency);
    is_own.then(|| file_frame(&path, line, None))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excerpt_hides_a_secret_that_became_known_after_its_file_was_first_quoted() {
        let secret = "k8Fq2LmZ7xWp4RtV";
        let text = format!("send('{secret}-Zk9qPw7Lm')");
        let line = || {
            let mut frame = source_frame("a.py".to_owned(), &text, 1, None).unwrap();
            frame.excerpt.remove(0).1
        };
        assert_eq!(line(), text);
        redact::remember(|secrets| secrets.add_field("password", secret));
        assert!(!line().contains(secret));
        redact::remember(|secrets| secrets.add_field("password", &format!("{secret}-Zk9qPw7Lm")));
        assert!(!line().contains("Zk9qPw7Lm"));
    }

    #[test]
    fn an_excerpt_hides_a_later_secret_that_has_many_more_lines_than_the_excerpt() {
        let secret = String::from_iter((0..50).map(|line| format!("q7Zp{line}Lw\n")));
        let text = format!("send('''{secret}''')");
        let shows_secret = || {
            let frame = source_frame("a.py".to_owned(), &text, 1, None).unwrap();
            frame.excerpt.iter().any(|(_, line)| line.contains("q7Zp"))
        };
        assert!(shows_secret());
        redact::remember(|secrets| *secrets = std::mem::take(secrets).with(&secret));
        assert!(!shows_secret());
    }
}
