//! Keeps the programs that Rowlock repeats from changing files.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use rowlock_supervisor::{Layer, View, ViewConfig};
use tempfile::TempDir;

use crate::{Program, ProgramError, Scanning, python, watchdog};

/// The variable with which the user lets repeated programs change real files.
const CONSENT_VARIABLE: &str = "ROWLOCK_UNCONFINED";

/// The file system as the programs of one run see it. Clones of this value share one view, and so
/// see each other's changes.
///
/// By default, a program changes private copies of the real files. A change for which no copy can
/// be made is denied. See [`View`].
#[derive(Clone, Debug, Default)]
pub struct Files {
    kind: Kind,
    /// The recorded file changes that the view starts with. If this is `None`, it starts with those
    /// that the current scan has recorded, if any.
    base: Option<RecordedChanges>,
    /// The view itself. It is created only when the first program starts, because many runs start
    /// no program.
    view: Arc<Mutex<Option<Arc<PrivateView>>>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Kind {
    #[default]
    Private,
    Recording,
    Real,
}

impl Files {
    /// The real files, for a program that the user would run once anyway, such as a setup command.
    pub fn real() -> Files {
        Files {
            kind: Kind::Real,
            ..Files::default()
        }
    }

    /// Returns a private view whose file changes are recorded. All later views of the current
    /// [`Scanning`] start with those changes, and so do this view's [successors](Self::successor).
    /// For example, a file that was uploaded while a scan recorded the tests then exists in every
    /// race.
    pub fn for_recording() -> Files {
        Files {
            kind: Kind::Recording,
            ..Files::default()
        }
    }

    /// Returns a new private view. If this view records its changes, the new one starts with those
    /// changes. Otherwise it starts with the same files that this view started with. Drop a
    /// recording view before a program uses its successor.
    #[must_use]
    pub fn successor(&self) -> Files {
        let view = self.view.lock().unwrap_or_else(PoisonError::into_inner);
        let recorded = view.as_ref().and_then(|private| private.changes.clone());
        Files {
            base: recorded.or_else(|| self.base.clone()),
            ..Files::default()
        }
    }

    /// Makes the view show the real files that processes outside it have created or replaced since
    /// the programs last looked them up.
    ///
    /// # Errors
    /// Fails if the system is out of resources.
    pub fn refresh(&self) -> Result<(), ProgramError> {
        let view = self.view.lock().unwrap_or_else(PoisonError::into_inner);
        let refreshed = view
            .as_ref()
            .map_or(Ok(()), |private| private.view.refresh());
        refreshed.map_err(ProgramError::View)
    }

    /// Makes the present files those to which [`roll_back`](Self::roll_back) returns.
    pub fn checkpoint(&self) {
        let view = self.view.lock().unwrap_or_else(PoisonError::into_inner);
        view.iter().for_each(|private| private.view.checkpoint());
    }

    /// Undoes the changes since the last checkpoint, for programs that keep running.
    ///
    /// # Errors
    /// See [`View::roll_back`].
    pub fn roll_back(&self) -> Result<(), ProgramError> {
        let view = self.view.lock().unwrap_or_else(PoisonError::into_inner);
        let undone = view.iter().try_for_each(|private| private.view.roll_back());
        undone.map_err(ProgramError::View)
    }

    /// Opens the private copy of a directory, which is created if it is missing. `first` is the first program
    /// that is going to run with these files.
    ///
    /// # Errors
    /// Fails if programs get no private copy of that directory, as on a system without user namespaces.
    pub fn open_private_copy(
        &self,
        directory: &Path,
        first: &Program,
    ) -> Result<fs::File, ProgramError> {
        let private = self
            .view(first.directory())?
            .ok_or(io::ErrorKind::Unsupported.into());
        let opened = private.and_then(|private| private.view.create_directory(directory));
        opened.map_err(ProgramError::View)
    }

    /// Returns the view for a program that runs in `directory`, or `None` if it gets the real files.
    pub(crate) fn view(
        &self,
        directory: Option<&Path>,
    ) -> Result<Option<Arc<PrivateView>>, ProgramError> {
        if self.kind == Kind::Real || !is_confined()? {
            return Ok(None);
        }
        let mut view = self.view.lock().unwrap_or_else(PoisonError::into_inner);
        if view.is_none() {
            let created = PrivateView::create(directory, self);
            *view = Some(Arc::new(created.map_err(ProgramError::View)?));
        }
        Ok(view.clone())
    }
}

/// Returns whether the programs that Rowlock repeats are confined. They are not if the user has set
/// `ROWLOCK_UNCONFINED=1`.
///
/// # Errors
/// Fails with [`ProgramError::Unconfined`] if they should be, and this system cannot do it.
pub fn is_confined() -> Result<bool, ProgramError> {
    if has_consent() {
        Ok(false)
    } else if crate::is_supervision_available() && rowlock_supervisor::can_confine() {
        Ok(true)
    } else {
        Err(ProgramError::Unconfined)
    }
}

/// Returns the words that follow "That needs" in [`ProgramError::Unconfined`], for an operating system
/// such as `linux` or `macos`.
pub(crate) fn confinement_needs(system: &str) -> &'static str {
    if system == "linux" {
        "Linux on x86-64 or ARM64 with ptrace and either user namespaces or Landlock, and \
         ROWLOCK_SUPERVISOR must not be `off`. An x86-64 container on Apple silicon has no ptrace, so \
         use an ARM64 image there"
    } else {
        "Linux, so run the check in a Linux container, as Rowlock's guide docs/install.md shows"
    }
}

pub(crate) fn has_consent() -> bool {
    std::env::var_os(CONSENT_VARIABLE).is_some_and(|value| value == "1")
}

/// Rowlock's temporary directory, in which confined programs may change real files instead of
/// private copies. It is shared, and is removed when the last view or pipe that uses it is dropped.
#[derive(Debug)]
pub(crate) struct OwnDirectory(TempDir);

impl OwnDirectory {
    pub(crate) fn get() -> io::Result<Arc<OwnDirectory>> {
        static CURRENT: Mutex<Weak<OwnDirectory>> = Mutex::new(Weak::new());
        let mut current = CURRENT.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(directory) = current.upgrade() {
            return Ok(directory);
        }
        let directory = Arc::new(OwnDirectory(watchdog::temporary_directory()?));
        fs::create_dir(directory.mount_point())?;
        *current = Arc::downgrade(&directory);
        Ok(directory)
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    fn mount_point(&self) -> PathBuf {
        self.path().join("layers")
    }
}

/// A temporary directory for exchanging files with confined programs. Their changes in it are made
/// to the real files instead of private copies, so this process sees them too.
#[derive(Debug)]
pub struct SharedDirectory {
    directory: TempDir,
    _parent: Arc<OwnDirectory>,
}

impl SharedDirectory {
    /// Creates an empty directory, which is removed when the value is dropped.
    ///
    /// # Errors
    /// Fails if the system's temporary directory cannot be written.
    pub fn create() -> io::Result<SharedDirectory> {
        let parent = OwnDirectory::get()?;
        Ok(SharedDirectory {
            directory: TempDir::with_prefix_in("", fs::canonicalize(parent.path())?)?,
            _parent: parent,
        })
    }

    /// Returns its absolute path, which has no symbolic links.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }
}

/// The changes that programs have made in a [recording](Files::for_recording) view.
#[derive(Clone, Debug)]
pub(crate) struct RecordedChanges {
    layer: Arc<Layer>,
    /// Keeps alive the directory that contains the mount point of `layer`.
    _own: Arc<OwnDirectory>,
}

/// A private view of the file system, together with a real temporary directory that the programs in
/// the view share with this process. That directory is removed when this value is dropped.
#[derive(Debug)]
pub(crate) struct PrivateView {
    pub(crate) view: Arc<View>,
    /// The changes that programs make in this view, if it records them for later views.
    changes: Option<RecordedChanges>,
    directory: TempDir,
    /// The variables that a program needs in the view.
    pub(crate) variables: Vec<(&'static str, OsString)>,
    _own: Arc<OwnDirectory>,
}

impl PrivateView {
    fn create(working_directory: Option<&Path>, files: &Files) -> io::Result<PrivateView> {
        let own = OwnDirectory::get()?;
        let directory = TempDir::with_prefix_in("", own.path())?;
        let temporary = directory.path().join("tmp");
        fs::create_dir(&temporary)?;
        let mut own_directories = vec![own.path().to_owned()];
        own_directories.extend(python::directory());
        let scanning = Scanning::current();
        let base = files
            .base
            .as_ref()
            .or_else(|| scanning.as_ref()?.changes.get());
        let view = View::create(ViewConfig {
            working_directory: &Path::new(".").join(working_directory.unwrap_or(Path::new(""))),
            own_directories: &own_directories,
            temporary_directory: &temporary,
            mount_point: &own.mount_point(),
            base: base.map(|changes| &*changes.layer),
            keeps_changes: files.kind == Kind::Recording,
        })?;
        let changes = view.layer().map(|layer| RecordedChanges {
            layer,
            _own: Arc::clone(&own),
        });
        if let (Some(scanning), Some(changes)) = (&scanning, &changes) {
            scanning.changes.get_or_init(|| changes.clone());
        }
        let bytecode = python::bytecode_directory();
        let mut variables =
            Vec::from_iter(bytecode.map(|path| (python::BYTECODE_VARIABLE, path.into())));
        if !view.overlay_covers(&std::env::temp_dir()) {
            variables.push(("TMPDIR", temporary.into()));
        }
        Ok(PrivateView {
            view: Arc::new(view),
            changes,
            directory,
            variables,
            _own: own,
        })
    }

    /// Returns the directory that the programs in the view share with this process.
    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_of_macos_is_advised_to_use_a_container() {
        assert!(confinement_needs("macos").contains("in a Linux container"));
        assert!(confinement_needs("linux").contains("ptrace"));
    }
}
