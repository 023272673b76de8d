//! Changes in small temporary repositories.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::time::SystemTime;

use super::*;

pub(crate) struct Repository(TempDir);

impl Repository {
    /// Commits some files, each a path and a text, to the branch `main`.
    pub(crate) fn new(files: &[(&str, &str)]) -> Repository {
        let repository = Repository(TempDir::new().unwrap());
        repository.git("init -b main");
        repository.commit(files);
        repository
    }

    pub(crate) fn change(&self) -> Change {
        Change::since("main", self.0.path()).unwrap()
    }

    fn git(&self, arguments: &str) {
        let settings =
            "-c user.name=a -c user.email=a@a -c commit.gpgSign=false -c maintenance.auto=false";
        output(
            git(self.0.path())
                .args(settings.split(' '))
                .args(arguments.split(' ')),
        )
        .unwrap();
    }

    fn write(&self, files: &[(&str, &str)]) {
        for (path, text) in files {
            let path = self.0.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
    }

    fn commit(&self, files: &[(&str, &str)]) {
        self.write(files);
        self.git("add .");
        self.git("commit -m change");
    }
}

/// Returns the time at which each file and directory below a path was last changed.
fn times(path: &Path) -> BTreeMap<PathBuf, SystemTime> {
    let entries = fs::read_dir(path).into_iter().flatten();
    let mut all = BTreeMap::from_iter(entries.flat_map(|entry| times(&entry.unwrap().path())));
    all.insert(
        path.to_owned(),
        path.metadata().unwrap().modified().unwrap(),
    );
    all
}

fn read(copy: &BaseCopy<'_>, path: &str) -> String {
    fs::read_to_string(copy.root.join(path)).unwrap_or_else(|_| "missing".to_owned())
}

#[test]
fn the_base_has_the_old_application_and_the_new_tests_and_the_original_is_untouched() {
    let old = ["app.py", "gone.py", "same.py", "edited.py", "tests/a.py"].map(|path| (path, "old"));
    let repository = Repository::new(&old);
    repository.git("branch change");
    repository.commit(&[("same.py", "a later commit on main")]);
    repository.git("checkout change");
    repository.git("rm gone.py");
    repository.commit(&["app.py", "tests/a.py", "db/2/up.sql"].map(|path| (path, "new")));
    repository.write(&["edited.py", "untracked.py", "local_settings.py"].map(|path| (path, "new")));
    repository.write(&[("same.py", "old")]);
    let before = times(repository.0.path());

    let change = repository.change();
    assert_eq!(change.files.len(), 6, "{change:?}");
    let mut copy = BaseCopy::new(&change, BuildOutput::Copied).unwrap();
    for (paths, expected) in [
        ("app.py gone.py same.py edited.py", "old"),
        ("tests/a.py local_settings.py", "new"),
        ("untracked.py", "missing"),
    ] {
        for path in paths.split(' ') {
            assert_eq!(read(&copy, path), expected, "{path}");
        }
    }
    assert!(!copy.root.join("db").exists());
    copy.undo_tests().unwrap();
    assert_eq!(read(&copy, "tests/a.py"), "old");
    assert_eq!(times(repository.0.path()), before);
}

#[test]
fn neither_a_link_nor_a_build_brings_the_changed_code_into_the_base() {
    let repository = Repository::new(&[
        ("shop/a.js", "old"),
        (".gitignore", "dist\nnode_modules\n.env"),
    ]);
    repository
        .write(&["shop/a.js", "dist/a.js", "node_modules/b.js", ".env"].map(|path| (path, "new")));
    let root = repository.0.path();
    symlink(root.join("shop"), root.join("node_modules/shop")).unwrap();
    let change = repository.change();
    let copy = BaseCopy::new(&change, BuildOutput::LeftOut).unwrap();
    let paths = [
        "node_modules/shop/a.js",
        "dist/a.js",
        "node_modules/b.js",
        ".env",
    ];
    assert_eq!(
        paths.map(|path| read(&copy, path)),
        ["old", "missing", "new", "new"]
    );
}

#[test]
fn the_command_in_the_error_fetches_the_base_into_a_shallow_clone() {
    let origin = Repository::new(&[("a.py", "old")]);
    origin.git("checkout -b change");
    origin.commit(&[("a.py", "new")]);
    for reference in ["origin/main", "main", "HEAD~"] {
        let clone = Repository(TempDir::new().unwrap());
        clone.git(&format!(
            "clone --depth=1 file://{} .",
            origin.0.path().display()
        ));
        let error = Change::since(reference, clone.0.path())
            .unwrap_err()
            .to_string();
        clone.git(error.split("`git ").nth(1).unwrap().trim_end_matches('`'));
        assert_eq!(
            Change::since(reference, clone.0.path())
                .unwrap()
                .files
                .len(),
            1
        );
    }
}

#[test]
fn only_whole_paths_into_the_repository_are_relocated() {
    let text = "/app/src:/app --config=/app/a /apple /srv/app postgres://host/app";
    let expected = "/copy/src:/copy --config=/copy/a /apple /srv/app postgres://host/app";
    assert_eq!(copy::relocate(text, "/app", "/copy"), expected);
}
