//! Reads input files, which may be endless, and walks directories, which may contain themselves.
//!
//! A path that the user gives is read with [`read_named`]. Any other path, whether an input names
//! it or a directory contains it, must pass [`Project::resolve`]. In both cases, [`FileKind`] limits the
//! size of the file and decodes it.

mod content;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{self, Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

pub use content::FileKind;

/// The directories that show the state of processes and devices, such as Rowlock's environment.
const SYSTEM_DIRECTORIES: [&str; 3] = ["/proc", "/sys", "/dev"];

/// An ordinary file system below one of [`SYSTEM_DIRECTORIES`], which can hold a project.
const SHARED_MEMORY: &str = "/dev/shm";

/// The entries that mark the root of a repository.
const REPOSITORIES: [&str; 4] = [".git", ".hg", ".jj", ".svn"];

/// The files that mark a project which has been copied without its repository.
const MANIFESTS: [&str; 11] = [
    "Cargo.toml",
    "Gemfile",
    "build.gradle",
    "build.gradle.kts",
    "composer.json",
    "go.mod",
    "manage.py",
    "mix.exs",
    "package.json",
    "pom.xml",
    "pyproject.toml",
];

static ALLOWS_OUTSIDE_FILES: AtomicBool = AtomicBool::new(false);

/// Lets every input of this process name hidden files and files outside its project, as
/// `--allow-outside-files` does. Files under `/proc`, `/sys` and `/dev` are still refused.
pub fn allow_outside_files() {
    ALLOWS_OUTSIDE_FILES.store(true, Ordering::Relaxed);
}

/// The directories whose files an input may name.
#[derive(Clone, Debug)]
pub struct Project {
    /// The directory of the input. Like `roots`, it contains no symbolic links.
    origin: PathBuf,
    /// Never empty.
    roots: Vec<PathBuf>,
}

impl Project {
    /// Returns the project of a file or directory that the user has named.
    ///
    /// This is the repository that contains it. Outside a repository, it is the outermost ancestor
    /// that is the working directory or has a manifest, or else the input's own directory.
    pub fn of(input: &Path) -> Project {
        let working = fs::canonicalize(".").unwrap_or_default();
        let directory = if input.is_dir() {
            Some(input)
        } else {
            input.parent()
        };
        // Text from memory or from a pipe has no directory of its own.
        let origin = directory.and_then(|directory| fs::canonicalize(directory).ok());
        let origin =
            origin.filter(|origin| !is_system(origin) || origin.starts_with(SHARED_MEMORY));
        let origin = origin.unwrap_or_else(|| working.clone());
        let has = |top: &Path, names: &[&str]| names.iter().any(|name| top.join(name).exists());
        let tops = || origin.ancestors().take_while(|top| !is_shared(top));
        let root = tops().find(|top| has(top, &REPOSITORIES)).or_else(|| {
            let is_project = |top: &&Path| *top == working || has(top, &MANIFESTS);
            tops().filter(is_project).last()
        });
        let roots = vec![root.unwrap_or(&origin).to_owned()];
        Project { origin, roots }
    }

    /// Adds a directory, unless it is a symbolic link or holds the files of other projects too.
    #[must_use]
    pub fn including(mut self, directory: &Path) -> Project {
        let root = fs::canonicalize(directory).ok();
        self.roots
            .extend(root.filter(|root| !directory.is_symlink() && !is_shared(root)));
        self
    }

    /// Returns the location of a file or directory that an input names, without symbolic links.
    ///
    /// # Errors
    /// Fails with `PermissionDenied` if the input may not name it, whether or not it exists. Also
    /// fails if it does not exist.
    pub fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let path = path::absolute(path)?;
        let existing = path.ancestors().find_map(|p| fs::canonicalize(p).ok());
        let real = existing.unwrap_or_default();
        // The root directory would contain everything, so it counts without its subdirectories.
        let is_inside = self.roots.iter().any(|root| match root.parent() {
            Some(_) => real.starts_with(root),
            None => real.components().count() <= 2,
        });
        if !(is_inside && real.starts_with(SHARED_MEMORY)) {
            refuse_system_file(&path)?;
            refuse_system_file(&real)?;
        }
        let reason = if !is_inside {
            Some(format!("outside the project ({})", self.roots[0].display()))
        } else {
            self.is_hidden(&real).then(|| "a hidden file".to_owned())
        };
        match reason.filter(|_| !ALLOWS_OUTSIDE_FILES.load(Ordering::Relaxed)) {
            Some(reason) => Err(denied(format!(
                "this is {reason}; if you trust the input that names it, use --allow-outside-files"
            ))),
            None => fs::canonicalize(path),
        }
    }

    /// Returns whether a file is of the kind in which projects keep secrets, such as `.env` and
    /// `.git/config`.
    fn is_hidden(&self, real: &Path) -> bool {
        let mut beyond_origin = real
            .ancestors()
            .take_while(|top| !self.origin.starts_with(top));
        let starts_with_dot = |path: &Path| {
            let name = path.file_name().unwrap_or_default();
            name.as_encoded_bytes().starts_with(b".")
        };
        real.is_file() && !has_extension(real, &["sql"]) && beyond_origin.any(starts_with_dot)
    }

    /// Reads the text of a file that an input names or that was found in a directory.
    ///
    /// # Errors
    /// Fails like [`resolve`](Self::resolve), [`require_regular`] and [`read_named`].
    pub fn read(&self, path: &Path, kind: FileKind) -> io::Result<String> {
        read_named(&self.resolve_regular(path)?, kind)
    }

    /// Like [`read`](Self::read), for a file that may have any encoding.
    pub(crate) fn read_bytes(&self, path: &Path, kind: FileKind) -> io::Result<Vec<u8>> {
        read_named_bytes(&self.resolve_regular(path)?, kind)
    }

    fn resolve_regular(&self, path: &Path) -> io::Result<PathBuf> {
        let real = self.resolve(path)?;
        require_regular(&real)?;
        Ok(real)
    }
}

/// Returns whether the extension of `path` is one of `extensions`, in any letter case.
pub fn has_extension(path: impl AsRef<Path>, extensions: &[&str]) -> bool {
    let found = path.as_ref().extension().unwrap_or_default();
    extensions.iter().any(|it| found.eq_ignore_ascii_case(it))
}

/// Returns whether a directory holds more than one project: a home directory or one above it, or
/// one such as `/tmp`, which has the sticky bit.
fn is_shared(directory: &Path) -> bool {
    #[cfg(unix)]
    if directory
        .metadata()
        .is_ok_and(|m| std::os::unix::fs::MetadataExt::mode(&m) & 0o1000 != 0)
    {
        return true;
    }
    let home = std::env::home_dir().and_then(|home| fs::canonicalize(home).ok());
    directory.parent().is_none() || home.is_some_and(|home| home.starts_with(directory))
}

fn is_system(path: &Path) -> bool {
    SYSTEM_DIRECTORIES.iter().any(|top| path.starts_with(top))
}

fn refuse_system_file(path: &Path) -> io::Result<()> {
    if is_system(path) {
        Err(denied(
            "an input cannot name a file under /proc, /sys or /dev".to_owned(),
        ))
    } else {
        Ok(())
    }
}

fn denied(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, message)
}

/// Reads the text of a file that the user has named, which may be a pipe.
///
/// # Errors
/// Fails like [`FileKind::read_text`], or if the file is a link into `/proc`.
pub fn read_named(path: &Path, kind: FileKind) -> io::Result<String> {
    kind.read_text(open(path, kind)?)
}

/// Like [`read_named`], for a file that is not text.
///
/// # Errors
/// Fails if the file cannot be read, is too large, or is a link into `/proc`.
pub fn read_named_bytes(path: &Path, kind: FileKind) -> io::Result<Vec<u8>> {
    kind.read_bytes(open(path, kind)?)
}

fn open(path: &Path, kind: FileKind) -> io::Result<File> {
    // A pattern such as `*.toml` also names the links that someone else has made.
    if let Ok(real) = fs::canonicalize(path)
        && real.starts_with("/proc")
        && !is_system(path)
    {
        refuse_system_file(&real)?;
    }
    let file = File::open(path)?;
    kind.check_size(file.metadata()?.len())?;
    Ok(file)
}

/// Rejects a pipe or a device, since opening or reading one can block forever.
///
/// # Errors
/// Fails if `path` does not exist or is not a regular file.
pub fn require_regular(path: &Path) -> io::Result<()> {
    if fs::metadata(path)?.is_file() {
        Ok(())
    } else {
        Err(io::Error::other("not a regular file"))
    }
}

/// The directories that a recursive walk has entered.
#[derive(Debug, Default)]
pub struct VisitedDirectories(BTreeSet<PathBuf>);

impl VisitedDirectories {
    /// Records `directory`. Returns `false` if a symbolic link has led to it before.
    pub fn enter(&mut self, directory: &Path) -> bool {
        let canonical = fs::canonicalize(directory).unwrap_or_else(|_| directory.to_owned());
        self.0.insert(canonical)
    }
}
