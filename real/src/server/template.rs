//! Caches newly initialized data directories, because copying one is much faster than making it.
//!
//! A server may notice a damaged file only when some statement reads it, or never. So a template
//! holds a checksum of its files, and each copy is verified before a server sees it. A server that
//! then fails would fail without the cache too.
//!
//! Processes share the cache without locks. A template appears and disappears by being renamed, and
//! a copy that is interrupted by that fails the verification.

use std::fs::{self, File, Permissions};
use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher, RandomState};
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::Xxh3Default;

use super::user::User;

use super::{ServerError, cache_directory};
use crate::directory::CleanupGuard;

/// The file in a template that holds the checksum of the others.
const CHECKSUM_FILE: &str = "rowlock-checksum";

const READ_BUFFER_BYTES: usize = 128 << 10;

/// Returns the name under which an initialized data directory is cached. `key` identifies the
/// version and the installation of the server, since different ones must not share a cached
/// directory.
pub(super) fn template_name(kind: &str, key: &impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    format!("{kind}-{:016x}", hasher.finish())
}

/// Populates the data directory `data` for `user` by copying a cached template. If that is missing
/// or damaged, this calls `make` instead, and caches the result.
///
/// # Errors
/// Fails only if `make` does. Trouble with the cache merely makes a start slower.
pub(super) fn from_template(
    name: &str,
    data: &Path,
    user: &User,
    make: impl FnOnce() -> Result<(), ServerError>,
) -> Result<(), ServerError> {
    match cache_directory() {
        Some(cache) => populate(&cache.join(name), data, user, make),
        None => make(),
    }
}

fn populate(
    template: &Path,
    data: &Path,
    user: &User,
    make: impl FnOnce() -> Result<(), ServerError>,
) -> Result<(), ServerError> {
    let inode = || template.symlink_metadata().ok().map(|found| found.ino());
    if let Some(tried) = inode() {
        if restore(template, data, user).is_ok() {
            return Ok(());
        }
        // Another process may have replaced it in the meantime.
        if inode() == Some(tried) {
            let _ = discard(template);
        }
        let _ = fs::remove_dir_all(data);
    }
    make()?;
    let _ = save(data, template);
    Ok(())
}

/// Copies a template to `data`, and fails unless the copy is what was saved.
fn restore(template: &Path, data: &Path, user: &User) -> io::Result<()> {
    copy_tree(template, data, user)?;
    let file = data.join(CHECKSUM_FILE);
    let expected = fs::read_to_string(&file)?;
    fs::remove_file(file)?;
    if checksum(data)? != expected {
        return Err(io::ErrorKind::InvalidData.into());
    }
    Ok(())
}

/// Saves `data` as a template. Fails if another process has done so first.
fn save(data: &Path, template: &Path) -> io::Result<()> {
    if let Some(cache) = template.parent() {
        fs::create_dir_all(cache)?;
    }
    let partial = unique_sibling(template);
    let guard = CleanupGuard::new(&partial)?;
    copy_private_tree(data, &partial)?;
    fs::write(partial.join(CHECKSUM_FILE), checksum(data)?)?;
    fs::rename(&partial, template)?;
    guard.keep()
}

fn discard(template: &Path) -> io::Result<()> {
    let discarded = unique_sibling(template);
    let _remover = CleanupGuard::new(&discarded)?;
    fs::rename(template, discarded)
}

/// Returns a path with a random name in the same directory as `template`. The process ID would not
/// be unique enough, because containers that share a cache can have the same process IDs.
fn unique_sibling(template: &Path) -> PathBuf {
    let random = RandomState::new().hash_one(0);
    template.with_extension(format!("partial-{random:016x}"))
}

/// Copies a directory tree for the exclusive use of the current user.
pub(crate) fn copy_private_tree(from: &Path, to: &Path) -> io::Result<()> {
    copy_tree(from, to, &User::CURRENT)
}

/// Copies a directory tree for the exclusive use of `user`. The permissions of the original do not
/// matter, since archives and caches of CI systems may not keep them.
fn copy_tree(from: &Path, to: &Path, user: &User) -> io::Result<()> {
    fs::create_dir(to)?;
    fs::set_permissions(to, Permissions::from_mode(0o700))?;
    user.chown(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        let kind = entry.file_type()?;
        if kind.is_dir() {
            copy_tree(&entry.path(), &target, user)?;
        } else if kind.is_file() {
            fs::copy(entry.path(), &target)?;
            fs::set_permissions(&target, Permissions::from_mode(0o600))?;
            user.chown(&target)?;
        } else {
            let message = format!(
                "{} is neither a regular file nor a directory",
                entry.path().display()
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
    }
    Ok(())
}

/// Returns a checksum of the names and contents of everything at or below `path`.
fn checksum(path: &Path) -> io::Result<String> {
    let mut hasher = Xxh3Default::new();
    if path.is_dir() {
        let names = fs::read_dir(path)?.map(|entry| Ok(entry?.file_name()));
        let mut names = names.collect::<io::Result<Vec<_>>>()?;
        names.sort();
        hasher.update(b"directory");
        for name in names {
            hasher.update(name.as_encoded_bytes());
            hasher.update(checksum(&path.join(name))?.as_bytes());
        }
    } else {
        let mut file = BufReader::with_capacity(READ_BUFFER_BYTES, File::open(path)?);
        while !file.fill_buf()?.is_empty() {
            hasher.update(file.buffer());
            file.consume(file.buffer().len());
        }
    }
    Ok(format!("{:016x}", hasher.digest()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Populates a data directory and checks its contents. Returns whether it had to be initialized
    /// from scratch, instead of being copied from the template.
    fn start(template: &Path) -> bool {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("data");
        let mut is_made = false;
        let make = || {
            is_made = true;
            fs::create_dir(&data).unwrap();
            fs::create_dir(data.join("empty")).unwrap();
            fs::write(data.join("table"), "rows").unwrap();
            Ok(())
        };
        populate(template, &data, &User::CURRENT, make).unwrap();
        assert_eq!(fs::read_to_string(data.join("table")).unwrap(), "rows");
        assert!(data.join("empty").is_dir());
        assert_eq!(fs::read_dir(&data).unwrap().count(), 2);
        is_made
    }

    #[test]
    fn a_damaged_template_is_rebuilt_once() {
        let damages: [fn(&Path) -> io::Result<()>; 8] = [
            |template| fs::write(template.join("table"), "ro"),
            |template| fs::write(template.join("table"), "rats"),
            |template| fs::write(template.join("postmaster.pid"), ""),
            |template| fs::remove_file(template.join("table")),
            |template| fs::remove_file(template.join(CHECKSUM_FILE)),
            |template| fs::remove_dir(template.join("empty")),
            |template| fs::rename(template.join("table"), template.join("other")),
            |template| fs::remove_dir_all(template).and_then(|()| fs::write(template, "")),
        ];
        let cache = tempfile::tempdir().unwrap();
        let template = cache.path().join("template");
        assert!(start(&template));
        for (number, damage) in damages.iter().enumerate() {
            damage(&template).unwrap();
            assert!(start(&template), "damage {number}");
            assert!(!start(&template), "damage {number}");
        }
        assert_eq!(fs::read_dir(&cache).unwrap().count(), 1);
    }

    #[test]
    fn concurrent_starts_leave_one_intact_template() {
        let cache = tempfile::tempdir().unwrap();
        let template = cache.path().join("template");
        start(&template);
        fs::write(template.join("table"), "rats").unwrap();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| start(&template));
            }
        });
        assert!(!start(&template));
        assert_eq!(fs::read_dir(&cache).unwrap().count(), 1);
    }
}
