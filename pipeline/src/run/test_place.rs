//! Recognizes the saved order of a check whose name has changed.
//!
//! A regression file is named after its check. That name contains the path of the test's source file, or
//! in Node.js a digest of the command, so renaming a file can change it. A saved order therefore also
//! records the *place* of its check: the source file of the test, and a key that is unique in that file.
//!
//! If the test itself is renamed, no check can know that the order is its own. The order therefore also records
//! the identifiers in its key that the source file has, such as the name of the test's function. It is *orphaned*
//! once the file lacks one of them.

use std::collections::BTreeSet;
use std::fs;
use std::path::{self, Path, PathBuf};

use rowlock_scenarios::files::has_extension;
use xxhash_rust::xxh3::xxh3_64;

use crate::saved_order::{self, Conditions, condition};

const FILE_HEADER: &str = "test-file";
const KEY_HEADER: &str = "test-id";
const NAMES_HEADER: &str = "test-names";

/// Iterates over the identifiers in a key or in a source file.
fn identifiers(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with(|c: char| !c.is_numeric()))
}

/// Iterates over the saved orders in `directory` that can be read, each with its headers.
fn orders_in(directory: &Path) -> impl Iterator<Item = (PathBuf, Conditions)> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let paths = entries.map(|entry| entry.path());
    let schedules = paths.filter(|path| has_extension(path, &["schedule"]));
    schedules.filter_map(|path| {
        let headers = saved_order::read_file(&path).ok()?.conditions;
        Some((path, headers))
    })
}

/// A regression file whose test has been renamed or deleted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OrphanedOrder {
    /// The path of the file.
    pub(super) path: PathBuf,
    /// The name of the test, or of its class or module, that the source file no longer has.
    pub(super) missing_name: String,
}

/// Where in the sources of a project a test makes a check.
#[derive(Clone, Debug)]
pub struct TestPlace {
    file: String,
    /// A digest of the key, because the name of a test can contain a secret.
    key: String,
    /// The directory to which `file` is relative, if it was found.
    root: Option<PathBuf>,
    /// The identifiers in the key that `file` has too.
    names: Vec<String>,
    /// All identifiers in `file`, if it could be read.
    identifiers: Option<BTreeSet<String>>,
}

impl TestPlace {
    /// Describes the check that `key` identifies in the source `file`. That path starts at `project`
    /// or at a directory above it, such as the root of a Cargo workspace.
    pub fn new(file: &str, key: &str, project: &Path) -> TestPlace {
        let project = path::absolute(project.join(".")).unwrap_or_default();
        let root = project.ancestors().find(|root| root.join(file).is_file());
        let source = root.and_then(|root| fs::read_to_string(root.join(file)).ok());
        let known = source.map(|text| BTreeSet::from_iter(identifiers(&text).map(str::to_owned)));
        let is_known = |name: &&str| known.iter().any(|all| all.contains(*name));
        TestPlace {
            names: Vec::from_iter(identifiers(key).filter(is_known).map(str::to_owned)),
            identifiers: known,
            file: file.to_owned(),
            key: format!("{:016x}", xxh3_64(key.as_bytes())),
            root: root.map(Path::to_owned),
        }
    }

    /// Returns the headers that record this place in a saved order.
    pub(super) fn conditions(&self) -> Conditions {
        let mut all = vec![
            condition(FILE_HEADER, &self.file),
            condition(KEY_HEADER, &self.key),
        ];
        if !self.names.is_empty() {
            all.push(condition(NAMES_HEADER, self.names.join(" ")));
        }
        all
    }

    /// Returns whether the header with this name is one of the [`conditions`](Self::conditions).
    pub(super) fn has_header(name: &str) -> bool {
        [FILE_HEADER, KEY_HEADER, NAMES_HEADER].contains(&name)
    }

    /// Returns whether the order with these headers was saved by a check with this key, either in this
    /// source file or in one that no longer exists. Tests in two existing files never share an order.
    pub(super) fn owns(&self, conditions: &Conditions) -> bool {
        let is_gone = |file| self.root.as_ref().is_some_and(|it| !it.join(file).exists());
        saved_order::text_of(conditions, KEY_HEADER) == Some(&self.key)
            && saved_order::text_of(conditions, FILE_HEADER)
                .is_some_and(|file| file == self.file || is_gone(file))
    }

    /// Returns the file in `directory` whose order this check [owns](Self::owns). Of several, it
    /// prefers one that was saved from the present source file.
    pub(super) fn find_order(&self, directory: &Path) -> Option<PathBuf> {
        let owned = orders_in(directory).filter_map(|(path, headers)| {
            let has_moved = saved_order::text_of(&headers, FILE_HEADER) != Some(&self.file);
            self.owns(&headers).then_some((has_moved, path))
        });
        owned.min().map(|(_, path)| path)
    }

    /// Returns a name of the test that has saved the order with these headers in this source file, if the file no longer has it.
    fn missing_name<'a>(&self, conditions: &'a Conditions) -> Option<&'a str> {
        let known = self.identifiers.as_ref()?;
        saved_order::text_of(conditions, FILE_HEADER).filter(|file| *file == self.file)?;
        let mut names = identifiers(saved_order::text_of(conditions, NAMES_HEADER)?);
        names.find(|name| !known.contains(*name))
    }

    /// Returns the orphaned orders of this source file in `directory`. An order whose file has been renamed has a new owner.
    pub(super) fn find_orphans(&self, directory: &Path) -> Vec<OrphanedOrder> {
        let orphans = orders_in(directory).filter_map(|(path, headers)| {
            let missing_name = self.missing_name(&headers)?.to_owned();
            let has_its_name = path.file_stem()? == saved_order::text_of(&headers, "test")?;
            has_its_name.then_some(OrphanedOrder { path, missing_name })
        });
        Vec::from_iter(BTreeSet::from_iter(orphans))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_follows_its_test_only_out_of_a_file_that_is_gone() {
        // Under Cargo, the path of this file starts at the workspace, above the working directory.
        let place = |file, key| TestPlace::new(file, key, Path::new(""));
        let here = place(file!(), "claims 1");
        assert!(here.owns(&here.conditions()));
        assert!(here.owns(&place("pipeline/src/gone.rs", "claims 1").conditions()));
        assert!(!here.owns(&place("pipeline/src/lib.rs", "claims 1").conditions()));
        assert!(!here.owns(&place(file!(), "claims 2").conditions()));
        assert!(!here.owns(&Conditions::new()));
        // Without its own file, a check cannot tell whether another one is gone.
        let lost = place("elsewhere/a.rs", "claims 1");
        assert!(!lost.owns(&place("elsewhere/b.rs", "claims 1").conditions()));
    }

    #[test]
    fn an_order_is_orphaned_once_its_source_file_lacks_a_name_of_its_test() {
        let project = tempfile::tempdir().unwrap();
        let place = |file: &str, source: &str, key: &str| {
            fs::write(project.path().join(file), source).unwrap();
            TestPlace::new(file, key, project.path())
        };
        // A macro can generate a name, such as `case_1`.
        let source = "mod jobs { fn claims() {} }";
        let saved = place("a.rs", source, "jobs::claims::case_1 1").conditions();
        for (file, source, expected) in [
            ("a.rs", "mod jobs { fn claims() {} fn other() {} }", None),
            ("a.rs", "mod jobs { fn claims_once() {} }", Some("claims")),
            ("a.rs", "mod queue { fn claims() {} }", Some("jobs")),
            ("b.rs", "fn other() {}", None),
        ] {
            let missing = place(file, source, "other 1").missing_name(&saved);
            assert_eq!(missing, expected, "{source}");
        }
    }
}
