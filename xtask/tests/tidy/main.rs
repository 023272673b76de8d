//! Checks the conventions of this repository. Each failure names the file to fix.

mod features;
mod public_api;
mod structure;
mod style;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest
        .parent()
        .expect("the crate is inside the workspace")
        .to_owned()
}

/// Returns the sorted paths of all project files, relative to the root.
fn files() -> Vec<PathBuf> {
    fn walk(root: &Path, directory: &Path, out: &mut Vec<PathBuf>) {
        let mut entries: Vec<_> = fs::read_dir(directory)
            .unwrap()
            .map(|e| e.unwrap().path())
            .collect();
        entries.sort();
        for path in entries {
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            let skipped = ["target", "node_modules", "__pycache__"].contains(&&*name)
                || (name.starts_with('.') && ![".ci", ".github"].contains(&&*name));
            if skipped {
                continue;
            }
            if path.is_dir() {
                walk(root, &path, out);
            } else {
                out.push(path.strip_prefix(root).unwrap().to_owned());
            }
        }
    }
    let mut out = Vec::new();
    walk(&root(), &root(), &mut out);
    out
}

fn with_extension(extension: &str) -> Vec<PathBuf> {
    let is_selected = |f: &PathBuf| f.extension().is_some_and(|e| e == extension);
    files().into_iter().filter(is_selected).collect()
}

/// Returns the contents of a file, or an empty string if it is not UTF-8.
fn read(file: &Path) -> String {
    String::from_utf8(fs::read(root().join(file)).unwrap()).unwrap_or_default()
}

/// Fails with all problems at once, if there are any.
fn report(problems: &[String]) {
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

/// Returns the inline code spans outside fenced code blocks.
fn code_spans(markdown: &str) -> Vec<String> {
    let mut spans = Vec::new();
    let mut fenced = false;
    for line in markdown.lines() {
        if line.trim_start().starts_with("```") {
            fenced = !fenced;
        } else if !fenced {
            spans.extend(line.split('`').skip(1).step_by(2).map(str::to_owned));
        }
    }
    spans
}

/// Returns the targets of `[text](target)` links that point to files in this repository.
fn links(markdown: &str) -> Vec<String> {
    let targets = markdown
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split(')').next());
    let local = targets.filter(|t| !t.contains("://"));
    local.map(str::to_owned).collect()
}

/// Returns the anchors that GitHub and mdBook give to the headings of a document.
fn anchors(markdown: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    let mut fenced = false;
    for line in markdown.lines() {
        fenced ^= line.trim_start().starts_with("```");
        if fenced || !line.starts_with('#') {
            continue;
        }
        let title = line.trim_start_matches('#').trim().to_lowercase();
        let mut name = title.replace(' ', "-");
        name.retain(|c| c.is_alphanumeric() || "-_".contains(c));
        let mut anchor = name.clone();
        let mut repetition = 0;
        while !anchors.insert(anchor) {
            repetition += 1;
            anchor = format!("{name}-{repetition}");
        }
    }
    anchors
}

#[test]
fn every_page_is_in_the_readme_and_the_book() {
    let mut problems = Vec::new();
    for (index, directory) in [("README.md", ""), ("docs/SUMMARY.md", "docs")] {
        let listed: Vec<PathBuf> = links(&read(Path::new(index)))
            .iter()
            .map(|link| Path::new(directory).join(link))
            .collect();
        for file in with_extension("md") {
            let is_page = file.starts_with("docs") && !file.ends_with("SUMMARY.md");
            if is_page && !listed.contains(&file) {
                problems.push(format!("{index}: no link to {}", file.display()));
            }
        }
    }
    report(&problems);
}

/// The tests of the examples recognize a block only by fences that have lines of their own, so they
/// would silently skip a block that has been wrapped like a paragraph.
#[test]
fn every_code_fence_has_its_own_line() {
    let mut problems = Vec::new();
    for file in with_extension("md") {
        for (number, line) in (1..).zip(read(&file).lines()) {
            if line.contains("```") && line.trim().contains(' ') {
                problems.push(format!("{}:{number}: text beside a fence", file.display()));
            }
        }
    }
    report(&problems);
}

#[test]
fn paths_in_documents_exist() {
    const FOLDERS: [&str; 13] = [
        "model",
        "scenarios",
        "sim",
        "real",
        "reports",
        "benches",
        "packages",
        "pipeline",
        "cli",
        "examples",
        "xtask",
        "docs",
        ".ci",
    ];
    let sources = with_extension("rs");
    let mut problems = Vec::new();
    for file in with_extension("md") {
        let text = read(&file);
        let directory = root().join(file.parent().unwrap());
        for span in code_spans(&text) {
            let first = span.split('/').next().unwrap_or_default();
            let is_path = span.contains('/')
                && FOLDERS.contains(&first)
                && !span.contains(|c: char| c.is_whitespace() || "*<>{}$:".contains(c));
            // The README of a crate names its source files without the leading directories.
            let is_source = span.ends_with(".rs") && !span.contains([' ', '*']);
            let is_missing = if is_source {
                !sources.iter().any(|source| source.ends_with(&span))
            } else {
                is_path && !root().join(&span).exists()
            };
            if is_missing {
                problems.push(format!("{}: `{span}` does not exist", file.display()));
            }
        }
        for link in links(&text) {
            let (path, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target = match path {
                "" => root().join(&file),
                _ => directory.join(path),
            };
            if !target.exists() || !(anchor.is_empty() || anchors(&read(&target)).contains(anchor))
            {
                problems.push(format!("{}: broken link to {link}", file.display()));
            }
        }
    }
    report(&problems);
}

#[test]
fn todo_markers_reference_an_issue() {
    // Concatenated so that this file does not match its own check.
    let markers = [
        concat!("TO", "DO"),
        concat!("FIX", "ME"),
        concat!("XX", "X:"),
    ];
    let mut problems = Vec::new();
    for file in with_extension("rs") {
        for (number, line) in read(&file).lines().enumerate() {
            if markers.iter().any(|m| line.contains(m)) && !line.contains('#') {
                problems.push(format!(
                    "{}:{}: {}",
                    file.display(),
                    number + 1,
                    line.trim()
                ));
            }
        }
    }
    report(&problems);
}

#[test]
fn nothing_depends_on_one_machine_or_registry() {
    let banned = [
        concat!("crates", ".io"),
        concat!("pypi", ".org"),
        concat!("registry.", "npmjs"),
        concat!("deb.", "debian"),
        concat!("/ho", "me/"),
        concat!("/Us", "ers/"),
        concat!("/wo", "rk/"),
    ];
    let mut problems = Vec::new();
    for file in files() {
        // The lock file necessarily names the registry.
        if file.ends_with("Cargo.lock") {
            continue;
        }
        for (number, line) in read(&file).lines().enumerate() {
            for word in banned.iter().filter(|w| line.contains(**w)) {
                problems.push(format!(
                    "{}:{}: mentions {word}",
                    file.display(),
                    number + 1
                ));
            }
        }
    }
    report(&problems);
}

#[test]
fn every_module_file_is_part_of_a_crate() {
    let mut problems = Vec::new();
    let sources = with_extension("rs");
    for file in &sources {
        let inside = file.components().any(|c| c.as_os_str() == "src");
        let name = file.file_stem().unwrap().to_string_lossy().into_owned();
        if !inside || ["lib", "main", "mod"].contains(&name.as_str()) {
            continue;
        }
        let directory = file.parent().unwrap();
        let sibling = |n: &str| directory.join(n);
        let parents = [
            sibling("lib.rs"),
            sibling("main.rs"),
            sibling("mod.rs"),
            directory.with_extension("rs"),
        ];
        let declared = parents
            .iter()
            .filter(|p| root().join(p).exists())
            .any(|p| read(p).lines().any(|l| declares(l, &name)));
        let path = format!("#[path = \"{name}.rs\"]");
        let mut siblings = sources.iter().filter(|f| f.parent() == Some(directory));
        let declared = declared || siblings.any(|f| read(f).contains(&path));
        if !declared {
            problems.push(format!(
                "{}: no `mod {name}` declares this file",
                file.display()
            ));
        }
    }
    report(&problems);
}

fn declares(line: &str, name: &str) -> bool {
    let line = line.trim();
    let after = line.strip_suffix(';').and_then(|l| l.rsplit_once("mod "));
    after.is_some_and(|(_, declared)| declared == name)
}

#[test]
fn every_shared_dependency_is_used() {
    let workspace: toml::Table = read(Path::new("Cargo.toml")).parse().unwrap();
    let declared: BTreeSet<String> = workspace["workspace"]["dependencies"]
        .as_table()
        .unwrap()
        .keys()
        .cloned()
        .collect();
    let mut used = BTreeSet::new();
    for manifest in files().iter().filter(|f| f.ends_with("Cargo.toml")) {
        let manifest: toml::Table = read(manifest).parse().unwrap();
        let targets = manifest.get("target").and_then(toml::Value::as_table);
        let targets = targets.into_iter().flat_map(toml::Table::values);
        for table in targets.filter_map(toml::Value::as_table).chain([&manifest]) {
            for section in ["dependencies", "dev-dependencies", "build-dependencies"] {
                if let Some(table) = table.get(section).and_then(toml::Value::as_table) {
                    used.extend(table.keys().cloned());
                }
            }
        }
    }
    let unused: Vec<String> = declared.difference(&used).cloned().collect();
    assert!(
        unused.is_empty(),
        "declared in Cargo.toml but used by no member: {unused:?}"
    );
}

#[test]
fn changelog_is_well_formed() {
    const SECTIONS: [&str; 6] = [
        "Added",
        "Changed",
        "Deprecated",
        "Removed",
        "Fixed",
        "Security",
    ];
    let text = read(Path::new("CHANGELOG.md"));
    assert!(text.starts_with("# Changelog\n"));
    let mut problems = Vec::new();
    let mut releases = 0;
    for line in text.lines() {
        if let Some(release) = line.strip_prefix("## ") {
            releases += 1;
            let good = if releases == 1 {
                release == "[Unreleased]"
            } else {
                is_release(release)
            };
            if !good {
                problems.push(format!("CHANGELOG.md: unexpected heading `{line}`"));
            }
        } else if let Some(section) = line.strip_prefix("### ")
            && !SECTIONS.contains(&section)
        {
            problems.push(format!("CHANGELOG.md: unexpected heading `{line}`"));
        }
    }
    assert!(releases > 0, "CHANGELOG.md has no `## [Unreleased]`");
    report(&problems);
}

/// `[0.1.0] - 2026-11-30`.
fn is_release(heading: &str) -> bool {
    let Some((version, date)) = heading.split_once(" - ") else {
        return false;
    };
    let bracketed = version.starts_with('[') && version.ends_with(']');
    let numbers = version
        .trim_matches(['[', ']'])
        .split('.')
        .all(|n| n.parse::<u32>().is_ok());
    let parts: Vec<&str> = date.split('-').collect();
    bracketed && numbers && parts.len() == 3 && parts.iter().all(|p| p.parse::<u32>().is_ok())
}

/// Golden scripts are stored in directories named `scripts`, `testscripts` or `golden`. A test
/// must read each subdirectory; otherwise its files are never checked.
#[test]
fn golden_files_belong_to_a_test() {
    let sources: Vec<(PathBuf, String)> = with_extension("rs")
        .into_iter()
        .map(|f| {
            let t = read(&f);
            (f, t)
        })
        .collect();
    let mut problems = BTreeSet::new();
    let mut directories = BTreeSet::new();
    for file in files() {
        // The answer is the same for all files of a directory, and searching is slow.
        if !directories.insert(file.parent().map(Path::to_owned)) {
            continue;
        }
        let parts: Vec<String> = file
            .components()
            .map(|c| c.as_os_str().to_string_lossy().into_owned())
            .collect();
        let Some(at) = parts
            .iter()
            .position(|p| ["scripts", "testscripts", "golden"].contains(&p.as_str()))
        else {
            continue;
        };
        // A source file of the crate must mention the directory or one of its subdirectories.
        let names: Vec<String> = (at..parts.len() - 1)
            .map(|to| parts[at..=to].join("/"))
            .collect();
        // A source file of another crate must mention its full path as a string literal.
        let full_path = format!("{}\"", parts[..=at].join("/"));
        let read_by_a_test = sources.iter().any(|(source, text)| {
            let is_named = names.iter().any(|n| text.contains(n.as_str()));
            (source.starts_with(&parts[0]) && is_named) || text.contains(&full_path)
        });
        if !read_by_a_test {
            problems.insert(format!("{}: no test reads it", file.display()));
        }
    }
    report(&problems.into_iter().collect::<Vec<_>>());
}

/// `cargo test` neither runs nor mentions the unit tests of a target with `test = false`, so such a
/// target must have none. An ignored test must give a reason, which tells the reader what runs it.
#[test]
fn no_test_is_left_out_silently() {
    let sources = with_extension("rs");
    let has_line = |file: &Path, text: &str| read(file).lines().any(|line| line.trim() == text);
    let mut problems = Vec::new();
    for manifest in files().iter().filter(|f| f.ends_with("Cargo.toml")) {
        if !has_line(manifest, "test = false") {
            continue;
        }
        let directory = manifest.with_file_name("src");
        let own = sources.iter().filter(|f| f.starts_with(&directory));
        for file in own.filter(|file| has_line(file, "#[test]")) {
            problems.push(format!(
                "{}: `test = false` in {} hides these tests",
                file.display(),
                manifest.display()
            ));
        }
    }
    for file in sources.iter().filter(|file| has_line(file, "#[ignore]")) {
        problems.push(format!("{}: `#[ignore]` has no reason", file.display()));
    }
    report(&problems);
}
