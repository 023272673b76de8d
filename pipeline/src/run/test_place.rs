//! Recognizes the saved order of a check whose name has changed.
//!
//! A regression file is named after its check. That name contains the path of the test's source file, or
//! in Node.js a digest of the command, so renaming a file can change it. A saved order therefore also
//! records the *place* of its check: the source file of the test, and a key that is unique in that file.

use std::fs;
use std::path::{self, Path, PathBuf};

use rowlock_scenarios::files::has_extension;
use xxhash_rust::xxh3::xxh3_64;

use crate::saved_order::{self, Conditions, condition};

const FILE_HEADER: &str = "test-file";
const KEY_HEADER: &str = "test-id";

/// Where in the sources of a project a test makes a check.
#[derive(Clone, Debug)]
pub struct TestPlace {
    file: String,
    /// A digest of the key, because the name of a test can contain a secret.
    key: String,
    /// The directory to which `file` is relative, if it was found.
    root: Option<PathBuf>,
}

impl TestPlace {
    /// Describes the check that `key` identifies in the source `file`. That path starts at `project`
    /// or at a directory above it, such as the root of a Cargo workspace.
    pub fn new(file: &str, key: &str, project: &Path) -> TestPlace {
        let project = path::absolute(project.join(".")).unwrap_or_default();
        let root = project.ancestors().find(|root| root.join(file).is_file());
        TestPlace {
            file: file.to_owned(),
            key: format!("{:016x}", xxh3_64(key.as_bytes())),
            root: root.map(Path::to_owned),
        }
    }

    /// Returns the headers that record this place in a saved order.
    pub(super) fn conditions(&self) -> Conditions {
        vec![
            condition(FILE_HEADER, &self.file),
            condition(KEY_HEADER, &self.key),
        ]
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
        let entries = fs::read_dir(directory).ok()?.flatten();
        let paths = entries.map(|entry| entry.path());
        let schedules = paths.filter(|path| has_extension(path, &["schedule"]));
        let owned = schedules.filter_map(|path| {
            let headers = saved_order::read_file(&path).ok()?.conditions;
            let has_moved = saved_order::text_of(&headers, FILE_HEADER) != Some(&self.file);
            self.owns(&headers).then_some((has_moved, path))
        });
        owned.min().map(|(_, path)| path)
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
}
