//! Private copies of the files that a program changes, for systems on which no overlay file system
//! can be mounted. The module `redirect` rewrites the program's system calls so that they use these
//! copies.
//!
//! Just before a program first changes a path, that path becomes *private*: the real file, if there is one, is
//! copied to the same path below a temporary directory, the *store*. From then on, only the store decides what is
//! at that path and below it. For example, a private path with nothing in the store is a file that was removed.
//!
//! The *visible* path of a file is the one that the program uses, and its *location* is where it really is.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown, symlink};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::unistd::Pid;
use tempfile::TempDir;

use super::layout::is_writable;
use super::listeners::numbered_entries;
use super::lock;
use super::view::{Tree, descriptor_path};

/// The number of symbolic links that Linux follows in one path.
const LINKS_MAX: usize = 40;

#[derive(Debug)]
pub(super) struct Copies {
    store: TempDir,
    /// The directory `store`, opened so that paths are resolved as if it were the root directory.
    /// No symbolic link in it can then lead to a real file.
    pub(super) tree: Tree,
    /// The paths, as the program sees them, whose contents are now looked up in `store` instead of
    /// the real file system.
    private: Mutex<BTreeSet<PathBuf>>,
    /// The processes that have run with these private files.
    processes: Mutex<BTreeSet<Pid>>,
}

/// A path that [`Copies::resolve`] has resolved, taking the program's private copies of files into
/// account.
pub(super) struct Resolved {
    /// The path as the program sees it, without `..` and symbolic links, or the error that occurred
    /// at one of its directories.
    pub(super) path: nix::Result<PathBuf>,
    /// Whether the resolution passed through a private copy. If so, the kernel, which sees only the
    /// real files, would resolve the original path differently.
    pub(super) is_diverted: bool,
}

impl Copies {
    /// Creates a temporary directory for the copies in `parent`, which must be an absolute path
    /// without symbolic links. If `base` is given, the new directory starts with a copy of its
    /// files.
    pub(super) fn create(parent: &Path, base: Option<&Copies>) -> io::Result<Copies> {
        let store = TempDir::with_prefix_in("files-", parent)?;
        let mut private = BTreeSet::new();
        if let Some(base) = base {
            private.clone_from(&lock(&base.private));
            copy_entries(base.store(), store.path())?;
        }
        Ok(Copies {
            tree: Tree(File::open(store.path())?.into()),
            store,
            private: Mutex::new(private),
            processes: Mutex::default(),
        })
    }

    pub(super) fn store(&self) -> &Path {
        self.store.path()
    }

    pub(super) fn is_empty(&self) -> bool {
        lock(&self.private).is_empty()
    }

    pub(super) fn is_private(&self, path: &Path) -> bool {
        let private = lock(&self.private);
        path.ancestors().any(|each| private.contains(each))
    }

    fn in_store(&self, path: &Path) -> PathBuf {
        self.store().join(path.strip_prefix("/").unwrap_or(path))
    }

    /// Returns where the file that the program knows as `path` is really stored: in the directory
    /// of the copies if the path is private, and otherwise at `path` itself. `path` must be free of
    /// `..` and symbolic links.
    pub(super) fn location(&self, path: &Path) -> PathBuf {
        if self.is_private(path) {
            self.in_store(path)
        } else {
            path.to_owned()
        }
    }

    /// Returns the path by which the program knows the private copy at `location`, or `None` if
    /// `location` is not in the directory of the copies.
    pub(super) fn visible_path(&self, location: &Path) -> Option<PathBuf> {
        Some(Path::new("/").join(location.strip_prefix(self.store()).ok()?))
    }

    /// Resolves an absolute path for a thread, as path_resolution(7) describes. Its last name need not exist.
    pub(super) fn resolve(&self, tid: Pid, path: &Path, follows_link: bool) -> Resolved {
        let reversed = |path: &Path| Vec::from_iter(path.iter().rev().map(OsString::from));
        let mut remaining = reversed(path);
        let mut current = PathBuf::new();
        let mut is_diverted = false;
        let mut links = 0;
        let path = loop {
            let Some(name) = remaining.pop() else {
                break Ok(current);
            };
            if name == ".." {
                current.pop();
            } else if name != "." {
                current.push(name);
            }
            // If the working directory is a private copy, the kernel reports its path inside the
            // store. Map that back to the path that the program sees.
            if current == self.store() {
                current = "/".into();
                is_diverted = true;
            }
            let location = self.location(&current);
            is_diverted |= location != current;
            let is_last = remaining.is_empty();
            // A link such as `/proc/1/fd/2` stands for an open file, which may have no path.
            if is_last && (!follows_link || current.starts_with("/proc")) {
                break Ok(current);
            }
            if current == Path::new("/proc/self") || current == Path::new("/proc/thread-self") {
                current.set_file_name(tid.to_string());
                continue;
            }
            match location.symlink_metadata() {
                Ok(file) if file.is_symlink() => match fs::read_link(&location) {
                    Ok(_) if links == LINKS_MAX => break Err(Errno::ELOOP),
                    Ok(target) => {
                        links += 1;
                        current.pop();
                        remaining.extend(reversed(&target));
                    }
                    Err(error) => break Err(super::errno(error)),
                },
                _ if is_last => {}
                Ok(file) if file.is_dir() => {}
                Ok(_) => break Err(Errno::ENOTDIR),
                Err(error) => break Err(super::errno(error)),
            }
        };
        Resolved { path, is_diverted }
    }

    /// Copies the real file at `path`, if there is one, into the directory of the private copies.
    /// All later uses of that path then go to that directory. `path` must be free of `..` and
    /// symbolic links. A directory is copied without its entries, so its [listing](Self::list) must
    /// be empty.
    ///
    /// # Errors
    /// Fails for a pipe, a socket or a device, or if the file cannot be copied. The path then stays
    /// real.
    pub(super) fn make_private(&self, path: &Path) -> io::Result<()> {
        // The supervisor of another program in the view may be about to copy the same file.
        let mut private = lock(&self.private);
        if path.ancestors().any(|each| private.contains(each)) {
            return Ok(());
        }
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let parent = self.create_directory(parent)?;
        let copy = descriptor_path(&parent).join(name);
        match path.symlink_metadata() {
            Ok(original) => copy_file(path, &original, &copy)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        private.insert(path.to_owned());
        Ok(())
    }

    /// Opens the directory among the private copies that corresponds to the program's `path`, after
    /// creating it and its parents if necessary.
    ///
    /// # Errors
    /// Fails at a symbolic link, which a program with another view of the file system can have put
    /// among the copies.
    fn create_directory(&self, path: &Path) -> io::Result<File> {
        if let (Some(parent), Some(name)) = (path.parent(), path.file_name()) {
            let parent = self.create_directory(parent)?;
            fs::create_dir_all(descriptor_path(&parent).join(name))?;
        }
        let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW;
        self.tree.open_with(path, flags)
    }

    /// Returns whether `directory` or one of its entries has been made private. If so, the kernel's
    /// listing of the real directory may differ from what the program should see.
    pub(super) fn has_changed_entries(&self, directory: &Path) -> bool {
        self.is_private(directory) || !self.private_entries(directory).is_empty()
    }

    fn private_entries(&self, directory: &Path) -> Vec<OsString> {
        let private = lock(&self.private);
        let below = private
            .range(directory.to_owned()..)
            .take_while(|path| path.starts_with(directory));
        let entries = below.filter(|path| path.parent() == Some(directory));
        entries
            .filter_map(|path| Some(path.file_name()?.to_owned()))
            .collect()
    }

    /// Returns the entries that a program sees in a directory, without `.` and `..`.
    pub(super) fn list(&self, directory: &Path) -> io::Result<BTreeMap<OsString, Metadata>> {
        let mut names = self.private_entries(directory);
        for entry in fs::read_dir(self.location(directory))? {
            names.push(entry?.file_name());
        }
        let existing = names.into_iter().filter_map(|name| {
            let file = self.location(&directory.join(&name)).symlink_metadata();
            Some((name, file.ok()?))
        });
        Ok(existing.collect())
    }

    pub(super) fn add_process(&self, process: Pid) {
        lock(&self.processes).insert(process);
    }

    /// Forgets the other processes that have used the view, because they will not run again.
    pub(super) fn keep_only_processes(&self, processes: &[Pid]) {
        lock(&self.processes).retain(|process| processes.contains(process));
    }

    /// Returns whether a process that uses these private copies has the real file at `path` open.
    pub(super) fn is_open(&self, path: &Path) -> bool {
        lock(&self.processes).iter().any(|process| {
            let descriptors = numbered_entries(&format!("/proc/{process}/fd"));
            descriptors.into_iter().any(|number| {
                fs::read_link(format!("/proc/{process}/fd/{number}")).is_ok_and(|file| file == path)
            })
        })
    }
}

/// Copies a regular file, a symbolic link, or a directory without its entries. It does not follow a link at
/// `to`, and leaves no incomplete copy of a regular file.
fn copy_file(from: &Path, original: &Metadata, to: &Path) -> io::Result<()> {
    if original.is_symlink() {
        return symlink(fs::read_link(from)?, to);
    }
    if original.is_dir() {
        fs::create_dir_all(to)?;
        let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW;
        let copy = File::options()
            .read(true)
            .custom_flags(flags.bits())
            .open(to)?;
        copy_attributes(from, original, &copy)
    } else if original.is_file() {
        let mut source = File::open(from)?;
        let mut copy = File::create_new(to)?;
        io::copy(&mut source, &mut copy)
            .and_then(|_| copy_attributes(from, original, &copy))
            .inspect_err(|_| drop(fs::remove_file(to)))
    } else {
        Err(io::ErrorKind::Unsupported.into())
    }
}

fn copy_attributes(from: &Path, original: &Metadata, copy: &File) -> io::Result<()> {
    copy.set_modified(original.modified()?)?;
    let mut mode = original.mode() & 0o777;
    // Only root can change the owner of a file. For any other user, the copy belongs to that user,
    // who must be able to write it if they could write the original.
    if fchown(copy, Some(original.uid()), Some(original.gid())).is_err() && is_writable(from) {
        mode |= 0o600;
    }
    copy.set_permissions(Permissions::from_mode(mode))
}

/// Copies everything below a directory, except for pipes and sockets, whose other ends are gone.
fn copy_entries(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let original = entry.metadata()?;
        let copy = to.join(entry.file_name());
        if original.is_dir() {
            fs::create_dir(&copy)?;
            copy_entries(&entry.path(), &copy)?;
        }
        if original.is_dir() || original.is_file() || original.is_symlink() {
            copy_file(&entry.path(), &original, &copy)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_in_the_store_does_not_lead_to_a_real_file() {
        let directory = TempDir::new().unwrap();
        let real = directory.path().canonicalize().unwrap();
        let file = real.join("file");
        fs::write(&file, "real").unwrap();
        let copies = Copies::create(&real, None).unwrap();
        let link = copies.in_store(&real);
        fs::create_dir_all(link.parent().unwrap()).unwrap();
        symlink(&real, link).unwrap();

        assert!(copies.make_private(&file).is_err());
        assert!(copies.make_private(&real).is_err());
        assert_eq!(fs::read_to_string(file).unwrap(), "real");
    }
}
