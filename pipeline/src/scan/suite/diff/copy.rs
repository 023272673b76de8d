//! Recreates the base commit of a pull request by copying the working directory and undoing the
//! pull request's changes in the copy.
//!
//! A plain checkout of the base would lack the untracked settings and the installed packages that
//! the tests need. It would also lack the new tests, which may be the first to reach an old race.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use rowlock_program::shell_word;

use super::kind::PACKAGE_DIRECTORIES;
use super::{Change, ChangedFile, FileKind, cannot_copy, git, paths};
use crate::run::Failure;

/// Whether the copy of a project includes possible build output: the executables that Git ignores,
/// and the contents of the directories that it ignores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BuildOutput {
    /// Build output is copied. This suits an application that runs from its source files, but may
    /// need assets that were built.
    Copied,
    /// Build output is not copied, although installed packages are. The application may run from a
    /// directory such as `dist`, which was built from the changed code. If that were copied, the
    /// old version would seem to behave like the new one.
    LeftOut,
}

/// A copy of the project in which the changes of a pull request have been undone, so that the tests
/// can run on the old version (the *base*).
#[derive(Debug)]
pub(crate) struct BaseCopy<'a> {
    pub(crate) change: &'a Change,
    /// The directory that corresponds to the top of the repository.
    pub(crate) root: PathBuf,
    /// Whether the changes to test files have been undone too. Otherwise the copy has the old
    /// application with the new tests.
    pub(crate) has_own_tests: bool,
}

/// A guard that restores the previous working directory when it is dropped; see
/// [`BaseCopy::enter`].
pub(crate) struct Entered {
    previous: PathBuf,
}

impl Drop for Entered {
    fn drop(&mut self) {
        // This fails only if the project has been deleted meanwhile.
        let _ = std::env::set_current_dir(&self.previous);
    }
}

impl<'a> BaseCopy<'a> {
    /// Copies the working directory, and undoes the pull request's changes to the application in
    /// the copy. The copy keeps the pull request's tests.
    pub(crate) fn new(change: &'a Change, output: BuildOutput) -> Result<BaseCopy<'a>, Failure> {
        // The copy keeps the name of the top directory, because that can be the name of a Python
        // package.
        let name = change.root.file_name().unwrap_or_default();
        let scratch = change.scratch.path().canonicalize().map_err(cannot_copy)?;
        let copy = BaseCopy {
            change,
            root: scratch.join("base").join(name),
            has_own_tests: false,
        };
        let mut built = BTreeSet::new();
        if output == BuildOutput::LeftOut {
            let ignored = ["--others", "--ignored", "--exclude-standard", "--directory"];
            let ignored = paths(git(&change.root).args(["ls-files", "-z"]).args(ignored))?;
            let ignored = ignored.iter().map(|path| change.root.join(path));
            built.extend(ignored.filter(|path| may_be_built(path)));
        }
        copy.copy_directory(&change.root, &built)
            .map_err(cannot_copy)?;
        copy.undo(FileKind::Application)?;
        copy.undo(FileKind::Presentation)?;
        Ok(copy)
    }

    /// Replaces the test files in the copy by their versions in the base commit.
    pub(crate) fn undo_tests(&mut self) -> Result<(), Failure> {
        self.has_own_tests = true;
        self.undo(FileKind::Test)
    }

    /// Changes the working directory of this process to the corresponding directory in the copy,
    /// until the result is dropped. Commands, setup files and the private files of a race are all
    /// relative to the working directory.
    pub(crate) fn enter(&self) -> Result<Entered, Failure> {
        let previous = std::env::current_dir().map_err(cannot_copy)?;
        let counterpart = self.path(&previous);
        // The directory may not exist in the copy, if the pull request has added the whole project
        // to the repository.
        fs::create_dir_all(&counterpart)
            .and_then(|()| std::env::set_current_dir(counterpart))
            .map_err(cannot_copy)?;
        Ok(Entered { previous })
    }

    /// Returns the path in the copy for an absolute path in the repository, and any other path
    /// unchanged.
    pub(crate) fn path(&self, original: &Path) -> PathBuf {
        match original.strip_prefix(&self.change.root) {
            Ok(relative) => self
                .root
                .components()
                .chain(relative.components())
                .collect(),
            Err(_) => original.to_owned(),
        }
    }

    /// Rewrites each absolute path into the repository within `text` so that it points into the
    /// copy. `text` is a command-line argument or the value of an environment variable.
    pub(crate) fn relocate(&self, text: &str) -> String {
        relocate(
            text,
            &self.change.root.to_string_lossy(),
            &self.root.to_string_lossy(),
        )
    }

    /// Returns shell commands that make programs load code from the copy. For each entry of a
    /// search path such as `NODE_PATH` that points into the repository, they prepend the
    /// corresponding directory of the copy. `PYTHONPATH` also gets the directory above each changed
    /// package, which then takes precedence over an editable installation.
    pub(crate) fn search_paths(&self) -> String {
        let mut entries = Vec::new();
        for file in self.change.files_of(FileKind::Application) {
            let path = self.root.join(&file.path);
            let top = path
                .ancestors()
                .filter(|at| at.join("__init__.py").exists())
                .last();
            entries.extend(
                top.and_then(Path::parent)
                    .map(|at| ("PYTHONPATH", at.to_owned())),
            );
        }
        entries.sort();
        entries.dedup();
        for name in ["PATH", "CLASSPATH", "NODE_PATH", "PYTHONPATH", "RUBYLIB"] {
            let value = std::env::var_os(name).unwrap_or_default();
            let inner =
                std::env::split_paths(&value).filter(|at| at.starts_with(&self.change.root));
            entries.splice(..0, inner.map(|at| (name, self.path(&at))));
        }
        let export = |(name, directory): &(&str, PathBuf)| {
            let directory = directory.to_string_lossy();
            format!(
                "export {name}={}\"${{{name}:+:${name}}}\"; ",
                shell_word(&directory)
            )
        };
        entries.iter().rev().map(export).collect()
    }

    fn copy_directory(&self, directory: &Path, built: &BTreeSet<PathBuf>) -> io::Result<()> {
        fs::create_dir_all(self.path(directory))?;
        // A cache directory, such as Cargo's `target`, is marked by `CACHEDIR.TAG`; see
        // https://bford.info/cachedir.
        if built.contains(directory) || directory.join("CACHEDIR.TAG").exists() {
            return Ok(());
        }
        for entry in fs::read_dir(directory)? {
            match self.copy_entry(&entry?, built) {
                // An unreadable file, such as one in the volume of a container, is skipped. The
                // tests cannot read it either.
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::PermissionDenied | ErrorKind::NotFound
                    ) => {}
                result => result?,
            }
        }
        Ok(())
    }

    fn copy_entry(&self, entry: &fs::DirEntry, built: &BTreeSet<PathBuf>) -> io::Result<()> {
        let from = entry.path();
        let to = self.path(&from);
        let kind = entry.file_type()?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // Bytecode files contain the path of their source. Python corrects that path when it loads
        // them from a new location, but pytest does not for the files that it has cached.
        let is_needless = name == ".git" || (name.ends_with(".pyc") && name.contains("-pytest-"));
        // The temporary directory may be within the project.
        if is_needless || self.root.starts_with(&from) {
            Ok(())
        } else if kind.is_symlink() {
            self.copy_link(&from, &from)
        } else if kind.is_dir() && is_python_environment(&from) {
            // The scripts of a virtual environment contain its absolute path, so a copy would be of
            // no use.
            symlink(from, to)
        } else if kind.is_dir() {
            self.copy_directory(&from, built)
        } else if kind.is_file() && !built.contains(&from) {
            copy_file(&from, &to)
        } else {
            Ok(())
        }
    }

    /// Recreates the symbolic link `link` in the copy. `place` is the path that the link has in the
    /// repository. If the link points into the repository, as that of a package in an npm workspace
    /// does, the new link points into the copy.
    fn copy_link(&self, link: &Path, place: &Path) -> io::Result<()> {
        let target = fs::read_link(link)?;
        let resolved = place.with_file_name(&target).canonicalize();
        symlink(self.path(&resolved.unwrap_or(target)), self.path(place))
    }

    fn undo(&self, kind: FileKind) -> Result<(), Failure> {
        // The list has the added files first. If the pull request has replaced a file by a
        // directory, that directory is therefore gone before the file is restored.
        for file in self.change.files_of(kind) {
            self.restore(file)
                .map_err(|error| cannot_copy(format!("{}: {error}", file.path.display())))?;
        }
        Ok(())
    }

    fn restore(&self, file: &ChangedFile) -> io::Result<()> {
        let path = self.root.join(&file.path);
        let parents = || path.ancestors().skip(1).take_while(|at| *at != self.root);
        // Writing through a link could change the user's own files.
        if parents().any(Path::is_symlink) {
            return Err(io::Error::other(
                "this changed file lies in a virtual environment or behind a symbolic link, so \
                 its change cannot be undone in the temporary copy of the project, where the base \
                 commit is tested",
            ));
        }
        match path.symlink_metadata() {
            Ok(found) if found.is_dir() => fs::remove_dir_all(&path)?,
            Ok(_) => fs::remove_file(&path)?,
            Err(_) => {}
        }
        // Python would trust the bytecode of the changed file if that had the same size and time.
        let _ = fs::remove_dir_all(path.with_file_name("__pycache__"));
        let Some(original) = &file.original else {
            // An empty directory would count as a migration of Prisma, or as a package of Python.
            let _ = parents().try_for_each(fs::remove_dir);
            return Ok(());
        };
        parents().take(1).try_for_each(fs::create_dir_all)?;
        if original.is_symlink() {
            self.copy_link(original, &self.change.root.join(&file.path))
        } else if original.is_dir() {
            // This is a submodule that the change removes.
            fs::create_dir(path)
        } else {
            copy_file(original, &path)
        }
    }
}

/// Copies a file with its permissions and its time of modification, by which Git and build tools
/// tell whether it has changed.
pub(super) fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    fs::copy(from, to)?;
    File::open(to)?.set_modified(from.metadata()?.modified()?)
}

fn is_python_environment(directory: &Path) -> bool {
    ["pyvenv.cfg", "conda-meta"]
        .iter()
        .any(|mark| directory.join(mark).exists())
}

/// Returns whether a file or a directory that Git ignores may be the output of a build.
fn may_be_built(path: &Path) -> bool {
    let is_executable = |found: fs::Metadata| found.permissions().mode() & 0o111 != 0;
    let has_packages = PACKAGE_DIRECTORIES.iter().any(|name| path.ends_with(name));
    !has_packages && (path.is_dir() || path.metadata().is_ok_and(is_executable))
}

/// Replaces the directory `from` by `to` wherever it begins a path within `text`.
pub(super) fn relocate(text: &str, from: &str, to: &str) -> String {
    let is_separator = |c: char| c.is_whitespace() || ":=,;'\"".contains(c);
    let mut result = String::new();
    let mut rest = text;
    while !rest.is_empty() {
        if let Some(tail) = rest.strip_prefix(from)
            && tail
                .chars()
                .next()
                .is_none_or(|c| c == '/' || is_separator(c))
        {
            result += to;
            rest = tail;
        }
        let word = rest
            .split_inclusive(is_separator)
            .next()
            .unwrap_or_default();
        result += word;
        rest = &rest[word.len()..];
    }
    result
}
