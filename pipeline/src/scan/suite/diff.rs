//! Finds the files that a pull request changes, and makes a copy of the project without those
//! changes.
//!
//! The *base* is the merge base of `HEAD` and the reference that the user has named. The *change*
//! is the difference between the base and the working directory, so it includes edits that are not
//! committed. Nothing here writes to the user's working directory or repository.

mod copy;
mod kind;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rowlock_program::shell_word;
use tempfile::TempDir;

pub(crate) use self::copy::{BaseCopy, BuildOutput, Entered};
pub(crate) use self::kind::FileKind;
use crate::run::Failure;

/// A file that differs between the working directory and the commit on which the pull request is
/// based.
#[derive(Debug)]
pub(crate) struct ChangedFile {
    /// The path from the top of the repository.
    pub(crate) path: PathBuf,
    pub(crate) kind: FileKind,
    /// A temporary file with the content that this file has in the base commit. It is `None` if the
    /// file is new.
    pub(crate) original: Option<PathBuf>,
}

impl ChangedFile {
    pub(crate) fn is_migration(&self) -> bool {
        kind::is_migration(&self.path)
    }
}

/// The difference between the working directory and the *base*, which is the merge base of `HEAD`
/// and the reference that the user has named.
#[derive(Debug)]
pub(crate) struct Change {
    /// The reference that the user has named, such as `origin/main`.
    pub(crate) reference: String,
    /// The hash of the merge base of `HEAD` and `reference`.
    pub(crate) commit: String,
    /// The top directory of the repository.
    pub(crate) root: PathBuf,
    pub(crate) files: Vec<ChangedFile>,
    /// A temporary directory for the base versions of the changed files, the copy of the project,
    /// and a private index for Git.
    scratch: TempDir,
}

impl Change {
    /// Compares the repository that contains the directory `project` with its merge base with
    /// `reference`.
    ///
    /// # Errors
    /// Fails if Git is missing, if there is no repository, or if the clone lacks the base.
    pub(crate) fn since(reference: &str, project: &Path) -> Result<Change, Failure> {
        let root = PathBuf::from(line(git(project).args(["rev-parse", "--show-toplevel"]))?);
        let mut change = Change {
            reference: reference.to_owned(),
            commit: merge_base(&root, reference)?,
            root,
            files: Vec::new(),
            scratch: rowlock_program::temporary_directory().map_err(cannot_copy)?,
        };
        let project = project.canonicalize().map_err(cannot_copy)?;
        change.files = change.read_files(&project)?;
        Ok(change)
    }

    /// Returns the changed files of one kind.
    pub(crate) fn files_of(&self, kind: FileKind) -> impl Iterator<Item = &ChangedFile> {
        self.files.iter().filter(move |file| file.kind == kind)
    }

    fn read_files(&self, project: &Path) -> Result<Vec<ChangedFile>, Failure> {
        // Even `git diff` writes the index, so these commands get a copy of it.
        let own_index = line(git(&self.root).args(["rev-parse", "--git-path", "index"]))?;
        let index = self.scratch.path().join("index");
        copy::copy_file(&self.root.join(own_index), &index).map_err(cannot_copy)?;
        let git = || {
            let mut command = git(&self.root);
            command.env("GIT_INDEX_FILE", &index);
            command
        };
        let diff = |filter| {
            let options = ["diff", "-z", "--name-only", "--no-renames", filter];
            paths(git().args(options).args([&self.commit, "--"]))
        };
        let mut added = diff("--diff-filter=A")?;
        let altered = diff("--diff-filter=a")?;
        let untracked = paths(git().args(["ls-files", "-z", "--others", "--exclude-standard"]))?;
        added.extend(
            untracked
                .into_iter()
                .filter(|path| !altered.contains(path) && kind::is_new_code(path)),
        );

        let originals = self.scratch.path().join("originals");
        output(git().args(["read-tree", "--no-recurse-submodules", &self.commit]))?;
        // The paths are passed in chunks, because the length of a command line is limited.
        for some in altered.chunks(256) {
            let prefix = format!("--prefix={}/", originals.display());
            output(git().args(["checkout-index", &prefix, "--"]).args(some))?;
        }

        let describe = |path: PathBuf, is_new: bool| {
            let current = self.root.join(&path);
            ChangedFile {
                kind: if current.join(".git").exists() {
                    FileKind::Dependency
                } else {
                    // The project itself may lie in a directory with a name such as `tests`.
                    FileKind::of(current.strip_prefix(project).unwrap_or(&path))
                },
                original: (!is_new).then(|| originals.join(&path)),
                path,
            }
        };
        let added = added.into_iter().map(|path| describe(path, true));
        let altered = altered.into_iter().map(|path| describe(path, false));
        Ok(added.chain(altered).collect())
    }
}

/// Returns the hash of the merge base of `HEAD` and `reference`.
fn merge_base(root: &Path, reference: &str) -> Result<String, Failure> {
    let ask = |arguments: &[&str]| line(git(root).args(arguments));
    let commit = format!("{reference}^{{commit}}");
    let named = ask(&["rev-parse", "--verify", "--end-of-options", &commit]);
    if let Ok(named) = &named
        && let Ok(base) = ask(&["merge-base", "HEAD", named])
    {
        return Ok(base);
    }
    let is_shallow = ask(&["rev-parse", "--is-shallow-repository"])? == "true";
    let remotes = ask(&["remote"])?;
    let fetch = fetch_command(reference, &Vec::from_iter(remotes.lines()), is_shallow);
    let problem = match named {
        Ok(_) => format!("this clone has no commit that HEAD and `{reference}` have in common"),
        Err(_) => format!("this clone has no commit `{reference}`"),
    };
    Err(Failure::Usage(format!(
        "--since: {problem}. Check the name, or run `{fetch}`"
    )))
}

/// Returns the command that fetches `reference` and the history that leads to it.
fn fetch_command(reference: &str, remotes: &[&str], is_shallow: bool) -> String {
    // A reference such as `main~2` needs its branch.
    let name = reference.split(['~', '^']).next().unwrap_or_default();
    let default = match remotes {
        [only] => only,
        _ => "origin",
    };
    let is_hash = name.len() >= 40 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let (remote, refspec) = match name.split_once('/') {
        Some((remote, branch)) if remote == default || remotes.contains(&remote) => {
            (remote, format!("{branch}:refs/remotes/{name}"))
        }
        _ if is_hash || name == "HEAD" => (default, name.to_owned()),
        _ => (default, format!("{name}:{name}")),
    };
    let depth = if is_shallow { " --unshallow" } else { "" };
    format!("git fetch{depth} {remote} {}", shell_word(&refspec))
}

/// Returns a command of Git that runs no hook and starts no monitor of the files.
fn git(directory: &Path) -> Command {
    let mut command = Command::new("git");
    for setting in [
        "core.fsmonitor=false",
        "core.hooksPath=/dev/null",
        // A split index would put a part of the private index into the repository.
        "core.splitIndex=false",
    ] {
        command.args(["-c", setting]);
    }
    command.current_dir(directory).stdin(Stdio::null());
    command
}

fn output(git: &mut Command) -> Result<Vec<u8>, Failure> {
    let output = git.output().map_err(|error| {
        Failure::Environment(format!("--since needs Git, which cannot be run: {error}"))
    })?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr);
        let message = format!("--since: Git has failed: {}", message.trim_end());
        return Err(Failure::Usage(message));
    }
    Ok(output.stdout)
}

fn line(git: &mut Command) -> Result<String, Failure> {
    let bytes = output(git)?;
    Ok(String::from_utf8_lossy(&bytes)
        .trim_end_matches('\n')
        .to_owned())
}

/// Returns the paths that a command with the option `-z` prints.
fn paths(git: &mut Command) -> Result<Vec<PathBuf>, Failure> {
    let bytes = output(git)?;
    let names = bytes
        .split(|byte| *byte == 0)
        .filter(|name| !name.is_empty());
    Ok(names.map(|name| OsStr::from_bytes(name).into()).collect())
}

fn cannot_copy(error: impl std::fmt::Display) -> Failure {
    Failure::Io(format!(
        "--since cannot copy the project to a temporary directory: {error}"
    ))
}

#[cfg(test)]
pub(crate) mod tests;
