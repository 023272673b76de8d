//! Checks that every example in the file format documentation parses as written.

use std::path::{Path, PathBuf};

use rowlock_scenarios::schedule::ScheduleFile;
use rowlock_scenarios::{Scenario, Source};

/// Returns the fenced code blocks of `language`, each with the line number of its opening fence.
fn fences(markdown: &str, language: &str) -> Vec<(usize, String)> {
    let opening = format!("```{language}");
    let mut found = Vec::new();
    let mut open: Option<(usize, String)> = None;
    for (i, line) in markdown.lines().enumerate() {
        match &mut open {
            Some(_) if line == "```" => found.extend(open.take()),
            Some((_, text)) => {
                text.push_str(line);
                text.push('\n');
            }
            None if line == opening => open = Some((i + 1, String::new())),
            None => {}
        }
    }
    assert!(open.is_none(), "unterminated code fence");
    found
}

/// The scenarios of the tutorials name other files, and `packages/python/tests/test_docs.py` runs them.
#[test]
fn every_scenario_in_the_documentation_is_valid() {
    let mut examples = fences(include_str!("../../docs/reference/scenario.md"), "toml");
    // A block without a title is a fragment.
    examples.retain(|(_, text)| text.lines().any(|line| line.starts_with("title = ")));
    assert!(examples.len() >= 5);
    for (line, text) in examples {
        let path = format!("docs/reference/scenario.md, block at line {line}");
        if let Err(error) = Scenario::parse(Source::new(path, text)) {
            panic!("{error}");
        }
    }
}

/// The examples must be in canonical form, so they are also checked to round-trip.
#[test]
fn every_schedule_in_the_documentation_is_valid() {
    let examples = fences(include_str!("../../docs/reference/formats.md"), "schedule");
    assert!(examples.len() >= 2);
    for (line, text) in examples {
        let path = format!("docs/reference/formats.md, block at line {line}");
        match ScheduleFile::parse(Source::new(path.clone(), text.clone())) {
            Ok(file) => assert_eq!(file.to_string(), text, "{path}"),
            Err(error) => panic!("{error}"),
        }
    }
}

/// Returns the scenario files in a directory and its subdirectories, apart from installed packages.
pub(crate) fn scenario_files(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).expect("the directory should be readable") {
        let path = entry.expect("the directory should be readable").path();
        let name = path.file_name().unwrap_or_default();
        if name == "node_modules" || name == "target" || name == "Cargo.toml" {
            continue;
        }
        if path.is_dir() {
            files.extend(scenario_files(&path));
        } else if path
            .extension()
            .is_some_and(|extension| extension == "toml")
        {
            files.push(path);
        }
    }
    files
}

#[test]
fn every_scenario_of_the_corpus_is_valid() {
    let files = scenario_files(Path::new(env!("CARGO_MANIFEST_DIR")));
    assert!(!files.is_empty());
    for path in files {
        let text = std::fs::read_to_string(&path).expect("the file should be readable");
        if let Err(error) = Scenario::parse(Source::new(path.display().to_string(), text)) {
            panic!("{error}");
        }
    }
}
