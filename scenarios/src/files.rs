//! Reads input files, which may be endless, and walks directories, which may contain themselves.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// The maximum size of an input file, in bytes.
pub const SIZE_MAX: u64 = 64 << 20;

/// Reads a file that the user has named, which may be a pipe.
///
/// # Errors
/// Fails if the file cannot be read or is larger than [`SIZE_MAX`].
pub fn read_named(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(SIZE_MAX + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > SIZE_MAX {
        let message = format!("the file is larger than {} MiB", SIZE_MAX >> 20);
        return Err(io::Error::other(message));
    }
    Ok(bytes)
}

/// Reads a file that another file names or that was found in a directory.
///
/// # Errors
/// Fails like [`require_regular`] and [`read_named`].
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    require_regular(path)?;
    read_named(path)
}

/// Like [`read`], for text.
///
/// # Errors
/// Also fails if the file is not UTF-8.
pub fn read_text(path: &Path) -> io::Result<String> {
    String::from_utf8(read(path)?).map_err(io::Error::other)
}

/// Rejects a pipe or a device, since opening or reading one can block forever.
///
/// # Errors
/// Fails if `path` does not exist or is not a regular file.
pub fn require_regular(path: &Path) -> io::Result<()> {
    match fs::metadata(path)?.is_file() {
        true => Ok(()),
        false => Err(io::Error::other("not a regular file")),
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
