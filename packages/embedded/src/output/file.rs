//! Creates output files without following links that another user could have placed.
//!
//! A file is written under an unpredictable name and then renamed. A symbolic or hard link in its
//! place is therefore replaced and not followed, and no reader sees a partial file.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{self, Path, PathBuf};
use std::sync::OnceLock;

use tempfile::NamedTempFile;

/// The permission bit that lets every user write.
const WORLD_WRITABLE: u32 = 0o002;

/// Who can read a new file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The users that the umask permits.
    Default,
    /// Only the owner.
    Owner,
}

/// Creates or replaces a file, and creates its directory if necessary. If `path` [is a
/// stream](is_stream), appends to it.
///
/// # Errors
/// Fails if the file cannot be written, or if its path leads through another user's symbolic link
/// in a directory that everyone can write to.
pub fn replace(path: &Path, content: &[u8], access: Access) -> io::Result<()> {
    if is_stream(path) {
        return File::options().append(true).open(path)?.write_all(content);
    }
    prepare(path, content, access)?.persist(path)?;
    Ok(())
}

/// Returns whether `path` is a device such as `/dev/stdout`, a descriptor such as `/dev/fd/3`, or a
/// named pipe of this user.
pub fn is_stream(path: &Path) -> bool {
    let Ok(found) = path.symlink_metadata() else {
        return false;
    };
    let directories = ["/dev", "/dev/fd", "/proc/self/fd"];
    directories
        .iter()
        .any(|directory| path.parent() == Some(Path::new(directory)))
        || found.file_type().is_fifo() && found.uid() == user()
}

/// Returns the directory for files whose place the user has not chosen: `rowlock` in the temporary
/// directory. If that is a link or belongs to another user, returns a new directory beside it.
///
/// # Errors
/// Fails if no directory can be created.
pub fn default_directory() -> io::Result<PathBuf> {
    static SUBSTITUTE: OnceLock<PathBuf> = OnceLock::new();
    let path = std::env::temp_dir().join("rowlock");
    let private = || Permissions::from_mode(0o700);
    // Ignore an error, such as that the directory exists. The check below examines whatever is
    // there now.
    let _ = DirBuilder::new().mode(0o700).create(&path);
    if path
        .symlink_metadata()
        .is_ok_and(|found| found.is_dir() && found.uid() == user())
    {
        fs::set_permissions(&path, private())?;
        return Ok(path);
    }
    if let Some(path) = SUBSTITUTE.get() {
        return Ok(path.clone());
    }
    let directory = tempfile::Builder::new()
        .prefix("rowlock-")
        .permissions(private())
        .tempdir()?;
    Ok(SUBSTITUTE.get_or_init(|| directory.keep()).clone())
}

/// Creates a directory with its parents.
///
/// # Errors
/// Fails as [`replace`] does.
fn create_directory(directory: &Path) -> io::Result<()> {
    // Linux applies a similar rule, but only with `fs.protected_symlinks`.
    for path in path::absolute(directory)?.ancestors() {
        let is_foreign =
            |link: fs::Metadata| link.is_symlink() && ![0, user()].contains(&link.uid());
        let is_shared = |parent: &Path| {
            parent
                .metadata()
                .is_ok_and(|p| p.mode() & WORLD_WRITABLE != 0)
        };
        if path.symlink_metadata().is_ok_and(is_foreign) && path.parent().is_some_and(is_shared) {
            let message = format!(
                "{} is another user's link in a shared directory, so Rowlock does not follow it; \
                 choose another path",
                path.display()
            );
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
        }
    }
    fs::create_dir_all(directory)
}

/// Writes `content` to a new file in the directory of `path`.
fn prepare(path: &Path, content: &[u8], access: Access) -> io::Result<NamedTempFile> {
    let directory = path.parent().filter(|parent| *parent != Path::new(""));
    let directory = directory.unwrap_or(Path::new("."));
    create_directory(directory)?;
    let permissions = Permissions::from_mode(match access {
        Access::Default => 0o666,
        Access::Owner => 0o600,
    });
    let mut file = tempfile::Builder::new()
        .prefix(".rowlock-")
        .permissions(permissions)
        .tempfile_in(directory)?;
    file.write_all(content)?;
    Ok(file)
}

fn user() -> u32 {
    rustix::process::geteuid().as_raw()
}
