//! Undoes the changes that programs have made in a view, while they keep running.
//!
//! An overlay cannot be emptied while it is mounted. So the supervisor saves each file just before its
//! first change. It does not see a write to a descriptor that was opened before the checkpoint.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use nix::fcntl::OFlag;

use super::view::{Tree, descriptor_path};

/// What was at a path when `View::checkpoint` was called, and so what a rollback must restore
/// there.
#[derive(Debug)]
enum Original {
    Absent,
    Directory(Permissions),
    /// A symbolic link with this target.
    Link(PathBuf),
    File(SavedFile),
}

#[derive(Debug)]
struct SavedFile {
    length: u64,
    /// The contents at the checkpoint. This is `None` as long as the file has only been appended
    /// to, because truncating it to `length` then restores it. That avoids copying large logs.
    contents: Option<Vec<u8>>,
    permissions: Permissions,
    modified: SystemTime,
}

/// How a call may change a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Modification {
    Append,
    /// The file or directory is renamed, or is replaced by a rename. Renaming a directory also
    /// changes the paths of all files in it.
    Move,
    Other,
}

/// The original state of each file that has been changed since `View::checkpoint`, from which those
/// changes can be undone.
#[derive(Debug, Default)]
pub(super) struct Journal {
    originals: BTreeMap<PathBuf, Original>,
    /// Whether the original state of a changed file could not be saved, so that a rollback must
    /// fail.
    has_gap: bool,
}

/// A directory entry in a view, addressed through an open descriptor of its parent directory. The
/// parent is resolved inside the view, so a symbolic link on the way cannot lead to a real file.
struct Entry {
    _directory: File,
    path: PathBuf,
}

impl Entry {
    fn open(tree: &Tree, path: &Path) -> io::Result<Entry> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let directory = tree.open_with(parent, OFlag::O_PATH)?;
        Ok(Entry {
            path: descriptor_path(&directory).join(name),
            _directory: directory,
        })
    }
}

impl Original {
    fn read(tree: &Tree, path: &Path) -> io::Result<Original> {
        let Some(metadata) = tree.metadata(path, false) else {
            return Ok(Original::Absent);
        };
        if metadata.is_dir() {
            Ok(Original::Directory(metadata.permissions()))
        } else if metadata.is_symlink() {
            fs::read_link(&Entry::open(tree, path)?.path).map(Original::Link)
        } else if metadata.is_file() {
            Ok(Original::File(SavedFile {
                length: metadata.len(),
                contents: None,
                permissions: metadata.permissions(),
                modified: metadata.modified()?,
            }))
        } else {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    /// Prepares for restoring this saved file or directory at `path`. Removes what is there now,
    /// unless that can be restored in place.
    fn make_room(&self, tree: &Tree, path: &Path) -> io::Result<()> {
        let Some(current) = tree.metadata(path, false) else {
            return Ok(());
        };
        let is_kept = match self {
            Original::Absent | Original::Link(_) => false,
            Original::Directory(_) => current.is_dir(),
            // Restore the file in place if possible, because a running program may have it open.
            Original::File(saved) => {
                current.is_file() && (current.nlink() == 1 || saved.contents.is_none())
            }
        };
        let entry = Entry::open(tree, path)?;
        match (is_kept, current.is_dir()) {
            (true, _) => Ok(()),
            (false, true) => fs::remove_dir_all(&entry.path),
            (false, false) => fs::remove_file(&entry.path),
        }
    }

    fn restore(&self, tree: &Tree, path: &Path) -> io::Result<()> {
        let current = tree.metadata(path, false);
        match self {
            Original::Absent => Ok(()),
            Original::Link(target) => symlink(target, &Entry::open(tree, path)?.path),
            Original::Directory(permissions) => {
                let entry = Entry::open(tree, path)?;
                match current {
                    Some(current) if current.permissions() == *permissions => return Ok(()),
                    Some(_) => {}
                    None => fs::create_dir(&entry.path)?,
                }
                fs::set_permissions(&entry.path, permissions.clone())
            }
            Original::File(saved) => {
                let mut file = match current {
                    Some(_) => tree.open_with(path, OFlag::O_WRONLY | OFlag::O_NOFOLLOW)?,
                    None => File::create_new(&Entry::open(tree, path)?.path)?,
                };
                file.write_all(saved.contents.as_deref().unwrap_or_default())?;
                file.set_len(saved.length)?;
                file.set_permissions(saved.permissions.clone())?;
                file.set_modified(saved.modified)
            }
        }
    }
}

impl Journal {
    /// Saves the file at a resolved path, which is about to be changed.
    pub(super) fn save(&mut self, tree: &Tree, path: &Path, modification: Modification) {
        self.has_gap |= self.try_save(tree, path, modification).is_err();
    }

    fn try_save(&mut self, tree: &Tree, path: &Path, modification: Modification) -> io::Result<()> {
        if !self.originals.contains_key(path) {
            let original = Original::read(tree, path)?;
            self.originals.insert(path.to_owned(), original);
        }
        match (self.originals.get_mut(path), modification) {
            (Some(Original::Directory(_)), Modification::Move) => {
                Err(io::ErrorKind::Unsupported.into())
            }
            (Some(Original::File(saved)), Modification::Move | Modification::Other)
                if saved.contents.is_none() =>
            {
                let mut contents = Vec::new();
                let file = tree.open(path)?;
                file.take(saved.length).read_to_end(&mut contents)?;
                saved.contents = Some(contents);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Puts the saved files back.
    pub(super) fn undo(self, tree: &Tree) -> io::Result<()> {
        if self.has_gap {
            return Err(io::Error::other("a change to a file cannot be undone"));
        }
        // In the sorted map, a directory precedes its entries. So remove in reverse order, and
        // restore in forward order.
        for (path, original) in self.originals.iter().rev() {
            original.make_room(tree, path)?;
        }
        for (path, original) in &self.originals {
            original.restore(tree, path)?;
        }
        Ok(())
    }
}
