//! Classifies a file that a pull request has changed by its path, in order to decide what the
//! change can affect.

use std::ffi::OsStr;
use std::path::Path;

/// The role of a file in a project.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileKind {
    /// Code, a migration, a setting, or any other file that may affect what a request does in the
    /// database.
    Application,
    /// A test, or a file in a directory of tests.
    Test,
    /// A list of packages, such as a lock file, or a submodule. The scan cannot compare such a
    /// change, because the old and the new version both run with the packages that are installed
    /// now.
    Dependency,
    /// Documentation, a page, a style sheet, an image, a translation or a workflow of the CI
    /// service.
    Presentation,
}

const TEST_DIRECTORIES: [&str; 6] = ["test", "tests", "__tests__", "spec", "e2e", "cypress"];

const PACKAGE_LISTS: [&str; 7] = [
    "Gemfile",
    "Pipfile",
    "go.mod",
    "go.sum",
    "npm-shrinkwrap.json",
    "package-lock.json",
    "pnpm-lock.yaml",
];

const PRESENTATION_EXTENSIONS: &str =
    "adoc css gif html ico jpeg jpg less md mo png po pot rst sass scss svg ttf webp woff woff2";

const CODE_EXTENSIONS: &str = "cjs cs cts ex go java js jsx kt mjs mts php py rb rs sql ts tsx";

/// The words in a file or directory name that indicate machine-specific settings, as in
/// `local_settings.py`.
const SETTINGS_WORDS: [&str; 7] = [
    "conf",
    "config",
    "configuration",
    "env",
    "local",
    "secrets",
    "settings",
];

/// The directories into which packages are installed.
pub(super) const PACKAGE_DIRECTORIES: [&str; 3] = ["node_modules", "site-packages", "vendor"];

impl FileKind {
    /// Classifies a path that is relative to the project.
    pub(super) fn of(path: &Path) -> FileKind {
        let name = text(path.file_name());
        let stem = text(path.file_stem());
        let is_named_as_test = matches!(stem, "conftest" | "test" | "tests")
            || stem.starts_with("test_")
            || ["_test", ".test", ".spec"]
                .iter()
                .any(|end| stem.ends_with(end));
        let is_requirements = has_extension(path, "in txt")
            && (stem.contains("requirements") || is_within(path, &["requirements"]));
        if is_requirements || PACKAGE_LISTS.contains(&name) || has_extension(path, "lock") {
            FileKind::Dependency
        } else if is_named_as_test || is_within(path, &TEST_DIRECTORIES) {
            FileKind::Test
        } else if has_extension(path, PRESENTATION_EXTENSIONS)
            || is_within(path, &[".github"])
            || (is_within(path, &["doc", "docs"]) && !has_extension(path, CODE_EXTENSIONS))
        {
            FileKind::Presentation
        } else {
            FileKind::Application
        }
    }
}

/// Returns whether a file that Git neither tracks nor ignores counts as added by the pull request,
/// as a new migration does before `git add`. Other untracked files, especially local settings, are
/// kept for both the old and the new version of the project.
pub(super) fn is_new_code(path: &Path) -> bool {
    let mut words = text(path.file_stem()).split(['_', '-', '.']);
    let directory = text(path.parent().and_then(Path::file_name));
    let is_settings =
        SETTINGS_WORDS.contains(&directory) || words.any(|word| SETTINGS_WORDS.contains(&word));
    has_extension(path, CODE_EXTENSIONS)
        && (is_migration(path) || !is_settings)
        && !is_within(path, &PACKAGE_DIRECTORIES)
}

pub(super) fn is_migration(path: &Path) -> bool {
    is_within(path, &["migrations", "versions"])
}

fn text(part: Option<&OsStr>) -> &str {
    part.and_then(OsStr::to_str).unwrap_or_default()
}

/// Returns whether the extension of `path` is one of `extensions`, which are separated by spaces.
fn has_extension(path: &Path, extensions: &str) -> bool {
    let own = text(path.extension());
    extensions.split(' ').any(|extension| extension == own)
}

fn is_within(path: &Path, directories: &[&str]) -> bool {
    let mut parts = path.parent().into_iter().flatten();
    parts.any(|part| directories.contains(&text(Some(part))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_belongs_to_the_application_unless_its_path_shows_otherwise() {
        for (paths, kind) in [
            (
                "shop/views.py shop/factories.py testimonials/a.py docs/views.py db/1.sql .env limits.txt",
                FileKind::Application,
            ),
            (
                "shop/tests.py tests/data.json conftest.py src/a.spec.ts a_test.go",
                FileKind::Test,
            ),
            (
                "requirements-dev.txt requirements/base.in uv.lock package-lock.json",
                FileKind::Dependency,
            ),
            (
                "README.md docs/api.txt static/a.css .github/workflows/ci.yml",
                FileKind::Presentation,
            ),
        ] {
            for path in paths.split(' ') {
                assert_eq!(FileKind::of(Path::new(path)), kind, "{path}");
            }
        }
    }

    #[test]
    fn untracked_settings_and_packages_are_no_part_of_a_change() {
        for path in ["shop/refunds.py", "shop/migrations/0002_user_settings.py"] {
            assert!(is_new_code(Path::new(path)), "{path}");
        }
        for path in [
            "local_settings.py",
            "settings/ada.py",
            ".env",
            "node_modules/a/b.js",
        ] {
            assert!(!is_new_code(Path::new(path)), "{path}");
        }
    }
}
