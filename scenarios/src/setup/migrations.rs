//! Finds the migrations in a directory, in the order in which their tool applies them to an empty
//! database.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::LoadError;
use crate::files::{Project, VisitedDirectories};

/// The extensions of migrations that Rowlock cannot run: programs, compressed files and scripts for psql.
const OTHER_EXTENSIONS: [&str; 20] = [
    "bz2", "cjs", "cs", "exs", "go", "gz", "java", "js", "kt", "mjs", "pgsql", "php", "psql", "py",
    "rb", "rs", "sh", "ts", "xz", "zst",
];

/// The first word of the comments with which dbmate, goose and sql-migrate begin a section of a migration.
/// The second word is `up` or `down`.
const MARKER_PREFIXES: [&str; 3] = ["migrate:", "+goose", "+migrate"];

/// The line with which tern begins the section that reverts a migration.
const TERN_MARKER: &str = "---- create above / drop below ----";

/// The words with which the name of a file says that it reverts a migration.
pub(super) const UNDO_WORDS: [&str; 5] = ["down", "downgrade", "revert", "rollback", "undo"];

/// The number of undo scripts, and of other skipped files, that a note names.
const NAMES_SHOWN_MAX: [usize; 2] = [3, 20];

/// The advice for migrations that only their own tool can run, such as those of Alembic.
const WITHOUT_SQL: &str = "use a dump of the migrated database, or run the migrations with \
                           `rowlock run --setup-command` or the key `setup_command`";

/// The contents of a directory of migrations.
pub(super) struct Migrations {
    /// The files to run, in order.
    pub(super) files: Vec<PathBuf>,
    /// A sentence that names the SQL files which are not run, if there are any.
    pub(super) skipped: Option<String>,
}

/// Finds the migrations in a directory.
pub(super) fn in_order(project: &Project, directory: &Path) -> Result<Migrations, LoadError> {
    let all = descendants(project, directory, &mut VisitedDirectories::default())?;
    let flyway: Vec<(Flyway, &PathBuf)> = all
        .iter()
        .filter_map(|path| Some((Flyway::from_name(stem(path))?, path)))
        .filter(|(_, path)| is_sql(path) || is_other_migration(path))
        .collect();
    let files = if flyway.iter().any(|(kind, _)| kind.is_migration()) {
        flyway_order(flyway)?
    } else {
        numbered_order(directory)?
    };
    if let Some(program) = files.iter().find(|path| !is_sql(path)) {
        let message = format!("this migration is not an SQL file; {WITHOUT_SQL}");
        return Err(LoadError::new(program, message));
    }
    if files.is_empty() {
        let message = format!("no SQL migrations found in this directory; {WITHOUT_SQL}");
        return Err(LoadError::new(directory, message));
    }
    let skipped = describe_skipped(directory, &all, &files);
    Ok(Migrations { files, skipped })
}

/// Names those of `all` files in a directory that look like migrations, but are not among the `applied` ones.
fn describe_skipped(directory: &Path, all: &[PathBuf], applied: &[PathBuf]) -> Option<String> {
    let applied = BTreeSet::from_iter(applied);
    let is_numbered =
        |path: &Path| path.parent() == Some(directory) && leading_version(stem(path)).is_some();
    let skipped = all.iter().filter(|path| !applied.contains(path));
    let skipped = Vec::from_iter(skipped.filter(|path| is_sql(path) || is_numbered(path)));
    let (undo, others): (Vec<&PathBuf>, Vec<&PathBuf>) =
        skipped.iter().partition(|path| has_undo_word(path));
    let mut names = Vec::new();
    let [undo_max, others_max] = NAMES_SHOWN_MAX;
    for (paths, max, kind) in [
        (others, others_max, "files"),
        (undo, undo_max, "undo scripts"),
    ] {
        // A single further file is named instead of counted.
        let shown = if paths.len() > max + 1 {
            max
        } else {
            paths.len()
        };
        let name = |path: &&PathBuf| {
            let relative = path.strip_prefix(directory).unwrap_or(path);
            relative.display().to_string()
        };
        names.extend(paths[..shown].iter().map(name));
        if shown < paths.len() {
            names.push(format!("{} more {kind}", paths.len() - shown));
        }
    }
    (!names.is_empty()).then(|| {
        format!(
            "setup: {} of {} files in {}; skipped: {}",
            applied.len(),
            applied.len() + skipped.len(),
            directory.display(),
            names.join(", ")
        )
    })
}

/// Returns what the files of one version have in common, or `None` if a file has no version. That is all
/// leading numbers of its name, because they may be the parts of a date.
pub(super) fn version_of(path: &Path) -> Option<Vec<u128>> {
    let name = match path.parent().and_then(Path::file_name) {
        Some(directory) if is_nested_migration(path) => directory.to_str()?,
        _ => stem(path),
    };
    let words = name_words(name.trim_start_matches(['V', 'v', 'B']));
    let numbers = Vec::from_iter(words.iter().map_while(|word| word.parse().ok()));
    (!numbers.is_empty()).then_some(numbers)
}

/// Returns whether two migrations of a directory belong to one version. All files whose names have no digit
/// do, because nothing says that one of them is later than another.
pub(super) fn is_same_version(a: &Path, b: &Path) -> bool {
    let lacks_version = |path: &Path| {
        !is_nested_migration(path) && !stem(path).contains(|c: char| c.is_ascii_digit())
    };
    match version_of(a) {
        Some(version) => Some(version) == version_of(b),
        None => lacks_version(a) && lacks_version(b),
    }
}

/// Returns whether the name of a file says that its tool runs all of it, and keeps any undo script elsewhere.
pub(super) fn is_forward_only(path: &Path) -> bool {
    is_nested_migration(path)
        || Flyway::from_name(stem(path)).is_some()
        || stem(path).to_ascii_lowercase().ends_with(".up")
}

/// Returns the words and numbers of a name or a comment, in lowercase.
pub(super) fn name_words(name: &str) -> Vec<String> {
    let words = name.split(|c: char| !c.is_alphanumeric());
    let words = words.filter(|word| !word.is_empty());
    words.map(str::to_lowercase).collect()
}

fn has_undo_word(path: &Path) -> bool {
    let words = name_words(stem(path));
    words.iter().any(|word| UNDO_WORDS.contains(&word.as_str()))
}

/// Removes the undo scripts from the `files` of a directory. The name of such a script ends in `.down`, or
/// differs from that of another file only in its direction, as `2_undo_key.sql` does from `2_key.sql`.
fn remove_undo_scripts(files: &mut Vec<&PathBuf>) {
    let words = |path: &Path, without: &[&str]| {
        let mut words = name_words(stem(path));
        words.retain(|word| !without.contains(&word.as_str()));
        words
    };
    let forward = ["up", "upgrade", "do"];
    let names = BTreeSet::from_iter(files.iter().map(|path| words(path, &forward)));
    files.retain(|path| {
        let all = words(path, &[]);
        let is_reverse = |at: usize| {
            let mut rest = all.clone();
            let word = rest.remove(at);
            rest.retain(|word| !forward.contains(&word.as_str()));
            UNDO_WORDS.contains(&word.as_str()) && names.contains(&rest)
        };
        let is_down = stem(path).to_ascii_lowercase().ends_with(".down");
        !is_down && !(0..all.len()).any(is_reverse)
    });
}

/// Returns a migration without the sections that revert it, which may come first or last. The other
/// lines keep their numbers, so that an error points at the right line.
pub(super) fn up_section(text: &str) -> String {
    // The down marker of node-pg-migrate could begin an ordinary comment, so it counts only in a
    // file that has the up marker too.
    let is_node_pg_migrate = text.lines().any(|line| is_comment(line, "up migration"));
    let mut unseen = vec!["up", "down"];
    let mut is_down = false;
    let mut kept = String::new();
    let mut skipped_lines = 0;
    for line in text.split_inclusive('\n') {
        let begins = |direction: &&str| {
            is_node_pg_migrate && is_comment(line, &format!("{direction} migration"))
        };
        if let Some(direction) = marked_direction(line) {
            is_down = direction == "down";
        } else if let Some(at) = unseen.iter().position(begins) {
            // Only the first of these markers of each kind counts, because a later comment may look like one.
            is_down = unseen.remove(at) == "down";
        }
        if is_down {
            skipped_lines += 1;
        } else {
            kept += &"\n".repeat(std::mem::take(&mut skipped_lines));
            kept += line;
        }
    }
    kept
}

/// Returns `up` or `down` if a line is the marker with which a tool begins such a section.
fn marked_direction(line: &str) -> Option<&'static str> {
    if line.trim() == TERN_MARKER {
        return Some("down");
    }
    let text = line.trim_start().strip_prefix("--")?.trim_start();
    let prefix = MARKER_PREFIXES.iter().find(|it| starts_with(text, it))?;
    let word = text[prefix.len()..].split_whitespace().next()?;
    let mut directions = ["up", "down"].into_iter();
    directions.find(|direction| word.eq_ignore_ascii_case(direction))
}

/// Returns whether `line` is a comment whose text begins with `words`, after any dashes and spaces.
fn is_comment(line: &str, words: &str) -> bool {
    let comment = line.trim_start().strip_prefix("--");
    comment.is_some_and(|text| starts_with(text.trim_start_matches(['-', ' ', '\t']), words))
}

/// Returns whether `text` begins with `prefix`, in upper or lower case.
fn starts_with(text: &str, prefix: &str) -> bool {
    let start = text.get(..prefix.len());
    start.is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

/// The role of a file in a Flyway project. The order of the variants is the order of execution.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Flyway {
    BeforeMigrate,
    Baseline(Vec<u128>),
    Versioned(Vec<u128>),
    /// Holds the description, by which repeatable migrations are ordered.
    Repeatable(String),
    AfterMigrate,
}

impl Flyway {
    /// Returns `None` for a file that `flyway migrate` does not run, such as an undo migration.
    fn from_name(stem: &str) -> Option<Flyway> {
        let (prefix, description) = stem.split_once("__").unwrap_or((stem, ""));
        match prefix {
            "beforeMigrate" => Some(Flyway::BeforeMigrate),
            "afterMigrate" => Some(Flyway::AfterMigrate),
            "R" => Some(Flyway::Repeatable(description.replace('_', " "))),
            _ => match prefix.split_at_checked(1)? {
                ("B", text) => version(text).map(Flyway::Baseline),
                ("V", text) => version(text).map(Flyway::Versioned),
                _ => None,
            },
        }
    }

    fn is_migration(&self) -> bool {
        !matches!(self, Flyway::BeforeMigrate | Flyway::AfterMigrate)
    }
}

fn flyway_order(mut files: Vec<(Flyway, &PathBuf)>) -> Result<Vec<PathBuf>, LoadError> {
    files.sort();
    for pair in files.windows(2) {
        if pair[0].0 == pair[1].0 && pair[0].0.is_migration() {
            let message = format!("has the same version as {}", pair[0].1.display());
            return Err(LoadError::new(pair[1].1, message));
        }
    }
    // The latest baseline migration replaces all migrations up to its version.
    let baseline = files.iter().rev().find_map(|(kind, _)| match kind {
        Flyway::Baseline(version) => Some(version),
        _ => None,
    });
    let applied = files.iter().filter(|(kind, _)| match kind {
        Flyway::Baseline(version) => Some(version) == baseline,
        Flyway::Versioned(version) => Some(version) > baseline,
        _ => true,
    });
    Ok(applied.map(|(_, path)| (*path).clone()).collect())
}

/// Orders migrations whose names start with a number, or else all SQL files by name.
fn numbered_order(directory: &Path) -> Result<Vec<PathBuf>, LoadError> {
    let entries = children(directory)?;
    // Prisma and Diesel have one directory per migration, and order them by name.
    let mut nested = Vec::new();
    let mut unknown = None;
    for entry in entries.iter().filter(|entry| entry.is_dir()) {
        let files = children(entry)?;
        match files.iter().find(|file| is_nested_migration(file)) {
            Some(file) => nested.push(file.clone()),
            None if leading_version(stem(entry)).is_some() && !files.is_empty() => {
                unknown = Some(entry);
            }
            None => {}
        }
    }
    if let Some(entry) = unknown.filter(|_| !nested.is_empty()) {
        let message = format!("this migration has no `migration.sql` or `up.sql`; {WITHOUT_SQL}");
        return Err(LoadError::new(entry, message));
    }
    // A broken link is kept, so that reading it gives an error.
    let mut files = Vec::from_iter(entries.iter().filter(|path| !path.is_dir()));
    files.retain(|path| is_sql(path) || is_other_migration(path));
    remove_undo_scripts(&mut files);
    let files = files.into_iter();
    let mut numbered: Vec<(Vec<u128>, &PathBuf)> = files
        .clone()
        .filter_map(|path| Some((leading_version(stem(path))?, path)))
        .collect();
    numbered.sort();
    match (numbered.first(), nested.is_empty()) {
        (Some((_, path)), false) => {
            let message = "this migration is a plain file, but others have their own directories, \
                so their order is unknown; name the files one by one instead of the directory";
            Err(LoadError::new(path, message))
        }
        (Some(_), true) => Ok(numbered.into_iter().map(|(_, path)| path.clone()).collect()),
        (None, false) => Ok(nested),
        (None, true) => Ok(files.filter(|path| is_sql(path)).cloned().collect()),
    }
}

/// Parses a version such as `1`, `1.10` or `2_1`. Trailing zeros are not significant.
fn version(text: &str) -> Option<Vec<u128>> {
    let parts = text.split(['.', '_', '-']).map(|part| part.parse().ok());
    let mut version: Vec<u128> = parts.collect::<Option<_>>()?;
    while version.last() == Some(&0) {
        version.pop();
    }
    Some(version)
}

/// Parses the version at the start of a name such as `12_add_index`.
fn leading_version(stem: &str) -> Option<Vec<u128>> {
    let end = stem.find(|c: char| !c.is_ascii_digit() && c != '.' && c != '-');
    version(stem[..end.unwrap_or(stem.len())].trim_end_matches(['.', '-']))
}

fn stem(path: &Path) -> &str {
    path.file_stem().and_then(|s| s.to_str()).unwrap_or("")
}

fn is_sql(path: &Path) -> bool {
    path.extension()
        .is_some_and(|extension| extension.eq_ignore_ascii_case("sql"))
}

fn is_other_migration(path: &Path) -> bool {
    let extension = path.extension().unwrap_or_default();
    OTHER_EXTENSIONS
        .iter()
        .any(|other| extension.eq_ignore_ascii_case(other))
}

/// Returns whether a file has the name that a migration gets in a directory of its own.
fn is_nested_migration(path: &Path) -> bool {
    is_sql(path) && ["migration", "up"].contains(&stem(path))
}

/// Returns the entries of a directory that are not hidden, sorted by name.
fn children(directory: &Path) -> Result<Vec<PathBuf>, LoadError> {
    let entries = fs::read_dir(directory).and_then(|entries| {
        let paths = entries.map(|entry| entry.map(|entry| entry.path()));
        paths.collect::<Result<Vec<_>, _>>()
    });
    let mut entries = entries.map_err(|error| LoadError::new(directory, error))?;
    entries.retain(|path| !stem(path).starts_with('.'));
    entries.sort();
    Ok(entries)
}

/// Returns the files in a directory and its subdirectories.
fn descendants(
    project: &Project,
    directory: &Path,
    visited: &mut VisitedDirectories,
) -> Result<Vec<PathBuf>, LoadError> {
    let real = project.resolve(directory);
    let real = real.map_err(|error| LoadError::new(directory, error))?;
    let mut files = Vec::new();
    if !visited.enter(&real) {
        return Ok(files);
    }
    for path in children(directory)? {
        if path.is_dir() {
            files.extend(descendants(project, &path, visited)?);
        } else {
            files.push(path);
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_down_section_of_node_pg_migrate_follows_an_up_section() {
        let up = "-- Up Migration\nCREATE TABLE t ();\n";
        let both =
            format!("{up}---- Down Migration: remove t\n-- Up migration made it.\nDROP TABLE t;");
        assert_eq!(up_section(&both), up);
        let prose = "-- Down migrations are in another file.\nCREATE TABLE t ();";
        assert_eq!(up_section(prose), prose);
    }

    #[test]
    fn every_marker_of_a_tool_counts_in_any_spelling() {
        for (up, down) in [
            ("-- migrate:up transaction:false", "--migrate:down"),
            ("--+goose Up", "  --  +goose  DOWN"),
            ("-- +migrate Up", TERN_MARKER),
        ] {
            let kept = up_section(&format!("{up}\nA;\n{down}\nB;\n{up}\nC;\n{down}\nD;"));
            assert_eq!(kept, format!("{up}\nA;\n\n\n{up}\nC;\n"));
        }
    }

    #[test]
    fn an_up_section_keeps_its_line_numbers_after_a_down_section() {
        for (down, up) in [
            ("-- Down Migration", "-- Up Migration"),
            ("-- +migrate Down", "-- +migrate Up"),
        ] {
            let up = format!("{up}\n-- Down migration drops it.\nCREATE TABLE t ();");
            let both = format!("{down}\nDROP TABLE t;\n{up}");
            assert_eq!(up_section(&both), format!("\n\n{up}"));
        }
    }
}
