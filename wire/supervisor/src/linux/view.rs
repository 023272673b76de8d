//! The files as a confined program sees them.

use std::ffi::CString;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::{self, Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};

use landlock::{ABI, AccessFs, Ruleset, RulesetAttr, RulesetCreatedAttr, path_beneath_rules};
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use nix::sys::memfd::{MFdFlags, memfd_create};
use tempfile::{NamedTempFile, TempPath};

use super::copies::Copies;
use super::journal::{Journal, Modification};
use super::overlay::{self, Overlay};
use crate::{ViewConfig, sys};

/// The devices that a confined program may write to, because such writes have no lasting effect.
/// `/dev/pts` is the directory of the pseudoterminals.
pub(super) const DEVICES: [&str; 8] = [
    "/dev/null",
    "/dev/zero",
    "/dev/full",
    "/dev/random",
    "/dev/urandom",
    "/dev/tty",
    "/dev/ptmx",
    "/dev/pts",
];

/// A private view of the file system for the processes of one run. The kernel keeps them from
/// changing real files, except in the directories of [`ViewConfig::own_directories`].
///
/// Other changes succeed too, but are made to private copies that are discarded with the view.
/// Where user namespaces are allowed, the view [has an overlay](Self::has_overlay). Otherwise the
/// supervisor redirects changes to private copies, and Landlock denies those that it has not
/// redirected; see landlock(7).
#[derive(Debug)]
pub struct View {
    /// The files as the kernel shows them to a program, without any redirection.
    root: Tree,
    own_directories: Vec<PathBuf>,
    method: Method,
    /// The directory in which programs change real files, but whose changes a rollback undoes too.
    /// It is [`ViewConfig::temporary_directory`] with symbolic links resolved.
    temporary_directory: PathBuf,
    /// The temporary directory, opened so that paths are resolved as if it were the root directory.
    /// A rollback therefore cannot follow a symbolic link from there to other real files.
    temporary_files: Tree,
    /// The saved originals of the changed files, which `roll_back` restores. It is `None` until
    /// `checkpoint` has been called.
    journals: Mutex<Option<Journals>>,
    /// The result of [`is_pristine`](Self::is_pristine).
    is_pristine: AtomicBool,
}

/// The changes to the private copies of a view, and those in its temporary directory.
#[derive(Debug, Default)]
struct Journals {
    copies: Journal,
    temporary: Journal,
}

#[derive(Debug)]
enum Method {
    Overlay(Overlay),
    Landlock {
        ruleset: OwnedFd,
        copies: Arc<Copies>,
        keeps_changes: bool,
    },
}

/// The changes that were made in a [`View`].
#[derive(Debug)]
pub struct Layer(Changes);

#[derive(Debug)]
enum Changes {
    Overlay(Arc<overlay::Layer>),
    Copies(Arc<Copies>),
}

/// A directory whose files are opened as if it were the root directory.
#[derive(Debug)]
pub(super) struct Tree(pub(super) OwnedFd);

impl Tree {
    /// Opens a file for reading. It does not wait if that is a named pipe.
    pub(super) fn open(&self, path: &Path) -> io::Result<File> {
        self.open_with(path, OFlag::O_RDONLY | OFlag::O_NONBLOCK)
    }

    pub(super) fn open_with(&self, path: &Path, flags: OFlag) -> io::Result<File> {
        open_in(self.0.as_fd(), path, flags)
    }

    fn open_path(&self, path: &Path, follows_link: bool) -> Option<File> {
        let mut flags = OFlag::O_PATH;
        flags.set(OFlag::O_NOFOLLOW, !follows_link);
        self.open_with(path, flags).ok()
    }

    pub(super) fn metadata(&self, path: &Path, follows_link: bool) -> Option<Metadata> {
        self.open_path(path, follows_link)?.metadata().ok()
    }
}

/// Returns whether a [`View`] can be created. The first call tries it.
pub fn can_confine() -> bool {
    static HAS_LANDLOCK: LazyLock<bool> = LazyLock::new(|| landlock_ruleset(&[]).is_ok());
    let root = File::open("/");
    root.is_ok_and(|root| open_in(root.as_fd(), Path::new("/"), OFlag::O_PATH).is_ok())
        && (*HAS_LANDLOCK || overlay::is_available())
}

/// Returns a ruleset that allows changes only in `directories`.
fn landlock_ruleset(directories: &[PathBuf]) -> io::Result<OwnedFd> {
    // The supervisor denies what the kernel's version of Landlock does not cover.
    let changes = AccessFs::from_write(ABI::V3);
    // A process sets its name and other properties in `/proc`.
    let special_files = DEVICES.into_iter().chain(["/proc"]);
    let create = || {
        Ruleset::default()
            .handle_access(changes)?
            .create()?
            .add_rules(path_beneath_rules(directories, changes))?
            .add_rules(path_beneath_rules(
                special_files,
                AccessFs::WriteFile | AccessFs::Truncate,
            ))
    };
    let ruleset: Option<OwnedFd> = create().map_err(io::Error::other)?.into();
    ruleset.ok_or_else(|| io::ErrorKind::Unsupported.into())
}

/// Opens a file as a process whose root directory is `root` would. An absolute symbolic link cannot
/// lead out of it.
fn open_in(root: BorrowedFd<'_>, path: &Path, flags: OFlag) -> io::Result<File> {
    let how = OpenHow::new()
        .flags(flags | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    Ok(openat2(root, path, how)?.into())
}

/// Returns a path that leads to an open file, for the calls that take no descriptor.
pub(super) fn descriptor_path(file: &impl AsRawFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// A file that a program can open by a path, until this is dropped.
#[derive(Debug)]
pub(super) enum OfferedFile {
    /// A confined program may not open the descriptors of this process, so its file needs a name.
    Named(TempPath),
    Unnamed(OwnedFd),
}

impl OfferedFile {
    /// Creates an empty file for a program in `view`, and opens it for reading and writing. `prefix` is
    /// the start of its name.
    pub(super) fn create(view: Option<&View>, prefix: &str) -> io::Result<(File, OfferedFile)> {
        if let Some(directory) = view.and_then(View::own_directory) {
            let (file, name) = NamedTempFile::with_prefix_in(prefix, directory)?.into_parts();
            return Ok((file, OfferedFile::Named(name)));
        }
        let file = memfd_create(prefix, MFdFlags::MFD_CLOEXEC)?;
        Ok((file.try_clone()?.into(), OfferedFile::Unnamed(file)))
    }

    pub(super) fn path(&self) -> PathBuf {
        match self {
            OfferedFile::Named(path) => path.to_path_buf(),
            OfferedFile::Unnamed(file) => {
                format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()).into()
            }
        }
    }
}

impl View {
    /// Creates a view of the files as they are now. Later changes to the real files may show in it.
    ///
    /// # Errors
    /// Fails unless [`can_confine`], or if the system is out of resources.
    pub fn create(config: ViewConfig<'_>) -> io::Result<View> {
        let own_directories = config.own_directories.iter().map(fs::canonicalize);
        let own_directories = own_directories.collect::<io::Result<Vec<_>>>()?;
        let (base_overlay, base_copies) = match config.base {
            Some(Layer(Changes::Overlay(layer))) => (Some(&**layer), None),
            Some(Layer(Changes::Copies(copies))) => (None, Some(&**copies)),
            None => (None, None),
        };
        let (root, method) = if overlay::is_available() {
            let (overlay, root) = Overlay::create(config, &own_directories, base_overlay)?;
            (root, Method::Overlay(overlay))
        } else {
            let parent = own_directories.first().ok_or(io::ErrorKind::InvalidInput)?;
            let method = Method::Landlock {
                ruleset: landlock_ruleset(&own_directories)?,
                copies: Arc::new(Copies::create(parent, base_copies)?),
                keeps_changes: config.keeps_changes,
            };
            (File::open("/")?.into(), method)
        };
        Ok(View {
            root: Tree(root),
            own_directories,
            method,
            temporary_directory: fs::canonicalize(config.temporary_directory)?,
            temporary_files: Tree(File::open(config.temporary_directory)?.into()),
            journals: Mutex::default(),
            is_pristine: config.base.is_none().into(),
        })
    }

    /// Returns whether the view shows the real files, because it has no base and no program has changed it.
    pub fn is_pristine(&self) -> bool {
        self.is_pristine.load(Ordering::SeqCst)
    }

    fn overlay(&self) -> Option<&Overlay> {
        match &self.method {
            Method::Overlay(overlay) => Some(overlay),
            Method::Landlock { .. } => None,
        }
    }

    /// Returns the private copies of changed files, to which the supervisor redirects system calls.
    /// Returns `None` if the view uses overlay mounts, where the kernel makes the copies.
    pub(super) fn private_files(&self) -> Option<&Copies> {
        match &self.method {
            Method::Overlay(_) => None,
            Method::Landlock { copies, .. } => Some(copies),
        }
    }

    /// Returns whether an absolute path without symbolic links is inside the directory that stores
    /// the [private copies](Self::private_files) of changed files.
    pub(super) fn is_in_store(&self, path: &Path) -> bool {
        self.private_files()
            .is_some_and(|copies| path.starts_with(copies.store()))
    }

    /// If `path` is where a private copy is stored, returns the path by which the program knows
    /// that file. Otherwise returns `path` itself.
    pub(super) fn visible_path(&self, path: &Path) -> PathBuf {
        let visible = self
            .private_files()
            .and_then(|copies| copies.visible_path(path));
        visible.unwrap_or_else(|| path.to_owned())
    }

    /// Returns the root directory below which the changed files have the paths that the program
    /// uses: the root of the overlay's namespace, or else the directory of the private copies. A
    /// rollback works below it, so that it changes only copies.
    fn changed_tree(&self) -> &Tree {
        self.private_files()
            .map_or(&self.root, |copies| &copies.tree)
    }

    /// Returns whether the view uses overlay mounts in a user namespace, so that the kernel makes
    /// the private copies of changed files. Otherwise the supervisor makes them.
    pub fn has_overlay(&self) -> bool {
        self.overlay().is_some()
    }

    /// Returns whether an overlay covers this directory.
    pub fn overlay_covers(&self, directory: &Path) -> bool {
        let directory = fs::canonicalize(directory);
        let overlay = self.overlay();
        directory.is_ok_and(|directory| overlay.is_some_and(|overlay| overlay.covers(&directory)))
    }

    /// Returns the changes that are made in the view, if it was asked to keep
    /// them. They can be the base of another view once this one is gone.
    pub fn layer(&self) -> Option<Arc<Layer>> {
        let changes = match &self.method {
            Method::Overlay(overlay) => Changes::Overlay(overlay.layer.clone()?),
            Method::Landlock {
                copies,
                keeps_changes,
                ..
            } => keeps_changes.then(|| Changes::Copies(Arc::clone(copies)))?,
        };
        Some(Arc::new(Layer(changes)))
    }

    /// Returns the descriptors with which a running process enters the view.
    ///
    /// If the view has an overlay, the process passes each to setns(2), and then enters its working
    /// directory again. The first is the user namespace, which all views share. Otherwise it passes
    /// the only descriptor to landlock_restrict_self(2). It must have only one thread.
    pub fn entrance(&self) -> Vec<BorrowedFd<'_>> {
        match &self.method {
            Method::Overlay(overlay) => overlay.namespaces().into(),
            Method::Landlock { ruleset, .. } => vec![ruleset.as_fd()],
        }
    }

    /// Makes the view show real files that were created or replaced after a program in the view
    /// last looked them up. An overlay caches such lookups, and would otherwise keep showing the
    /// old state.
    ///
    /// # Errors
    /// Fails if the system is out of resources.
    pub fn refresh(&self) -> io::Result<()> {
        self.overlay().map_or(Ok(()), Overlay::refresh)
    }

    fn journals(&self) -> MutexGuard<'_, Option<Journals>> {
        self.journals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the present files those to which [`roll_back`](Self::roll_back) returns.
    pub fn checkpoint(&self) {
        *self.journals() = Some(Journals::default());
    }

    /// Undoes the changes that supervised programs have made to files since the last checkpoint or
    /// rollback. Does nothing if there has been no checkpoint. Writes through a descriptor that was
    /// already open at that time are not undone.
    ///
    /// # Errors
    /// Fails if the programs have renamed a directory that existed at the checkpoint, if they have
    /// changed a special file such as a pipe, or if the system is out of resources. The state of
    /// the files is then unspecified.
    pub fn roll_back(&self) -> io::Result<()> {
        let mut journals = self.journals();
        let changes = journals.as_mut().map(std::mem::take).unwrap_or_default();
        changes.copies.undo(self.changed_tree())?;
        changes.temporary.undo(&self.temporary_files)
    }

    /// Saves the state of a file that a program is about to change, so that `roll_back` can restore
    /// it. `path` must be free of `..` and symbolic links. Does nothing before the first
    /// `checkpoint`.
    pub(super) fn save_original(&self, path: &Path, modification: Modification) {
        self.is_pristine
            .fetch_and(!self.is_private(path), Ordering::SeqCst);
        let has_copy =
            self.is_in_store(path) || self.overlay().is_some_and(|overlay| overlay.covers(path));
        let Some(journals) = &mut *self.journals() else {
            return;
        };
        if let Ok(inner) = path.strip_prefix(&self.temporary_directory) {
            // A program may try to create the directory itself, as `mkdir -p` does.
            if !inner.as_os_str().is_empty() {
                let path = Path::new("/").join(inner);
                journals
                    .temporary
                    .save(&self.temporary_files, &path, modification);
            }
        } else if has_copy && !self.owns(path) {
            journals
                .copies
                .save(self.changed_tree(), &self.visible_path(path), modification);
        }
    }

    /// Opens a file of the view for reading. It does not wait if that is a named pipe.
    ///
    /// # Errors
    /// Fails as [`File::open`] does.
    pub fn open(&self, path: &Path) -> io::Result<File> {
        let location = self.private_files().map(|copies| copies.location(path));
        self.root.open(location.as_deref().unwrap_or(path))
    }

    pub(super) fn open_with(&self, path: &Path, flags: OFlag) -> io::Result<File> {
        self.root.open_with(path, flags)
    }

    /// Opens a directory of the view, after creating it and its parents if necessary. Changes that are made
    /// through the descriptor stay in the view.
    ///
    /// # Errors
    /// Fails unless an [overlay covers](Self::overlay_covers) the directory.
    pub fn create_directory(&self, path: &Path) -> io::Result<File> {
        let real = path.ancestors().find(|ancestor| ancestor.exists());
        if !real.is_some_and(|real| self.overlay_covers(real)) {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        let open = || self.open_with(path, OFlag::O_PATH | OFlag::O_DIRECTORY);
        if let (Err(_), Some(parent), Some(name)) = (open(), path.parent(), path.file_name()) {
            let parent = self.create_directory(parent)?;
            fs::create_dir(descriptor_path(&parent).join(name))?;
        }
        open()
    }

    /// Keeps the process that `command` starts from using the descriptors that this process has
    /// inherited, because they refer to real files outside the view. Call this before passing any
    /// descriptor to the command on purpose, or that one may be disabled too.
    ///
    /// # Errors
    /// Fails if the system is out of resources.
    pub fn disable_inherited_descriptors(&self, command: &mut Command) -> io::Result<()> {
        sys::disable_inherited_descriptors(command)
    }

    /// Makes the process that `command` starts enter the view.
    pub(super) fn enter_on_exec(&self, command: &mut Command) -> io::Result<()> {
        match &self.method {
            Method::Overlay(overlay) => {
                let namespaces = overlay.namespaces().map(|each| each.try_clone_to_owned());
                let namespaces = namespaces.into_iter().collect::<io::Result<_>>()?;
                let directory =
                    path::absolute(command.get_current_dir().unwrap_or(Path::new(".")))?;
                let directory = CString::new(directory.into_os_string().into_vec())?;
                sys::join_on_exec(command, namespaces, directory);
            }
            Method::Landlock { ruleset, .. } => {
                sys::restrict_on_exec(command, ruleset.try_clone()?)
            }
        }
        Ok(())
    }

    /// Returns the directory in which the supervisor may create files for the program.
    pub(super) fn own_directory(&self) -> Option<&Path> {
        self.own_directories.first().map(PathBuf::as_path)
    }

    /// Returns whether a file is in one of the directories in which programs may change real files
    /// instead of private copies. `path` must be [resolved](Self::resolve).
    pub(super) fn owns(&self, path: &Path) -> bool {
        self.own_directories
            .iter()
            .any(|directory| path.starts_with(directory))
            && !self.is_in_store(path)
    }

    /// Returns whether a change to a file would last for as long as this view, and show only in it.
    /// `path` must be [resolved](Self::resolve).
    pub(super) fn is_private(&self, path: &Path) -> bool {
        let mut devices = DEVICES.iter().chain(&["/dev/stdout", "/dev/stderr"]);
        let is_device = devices.any(|device| path.starts_with(device));
        path.starts_with(&self.temporary_directory) || !(is_device || self.owns(path))
    }

    /// Returns the metadata of a file in the view, if it exists.
    pub(super) fn metadata(&self, path: &Path, follows_link: bool) -> Option<Metadata> {
        self.root.metadata(path, follows_link)
    }

    /// Returns an absolute path without `..` and symbolic links. Only its directory has to exist.
    pub(super) fn resolve(&self, path: &Path, follows_link: bool) -> Option<PathBuf> {
        let name_of = |file: File| fs::read_link(descriptor_path(&file)).ok();
        match self.root.open_path(path, follows_link) {
            Some(file) => name_of(file),
            None => {
                Some(name_of(self.root.open_path(path.parent()?, true)?)?.join(path.file_name()?))
            }
        }
    }

    /// Makes the real file at `path` appear in the view in place of the overlay's version, so that
    /// a program can connect to a real Unix socket. `path` must be free of symbolic links. Does
    /// nothing if the view has no overlay.
    pub(super) fn expose(&self, path: &Path) -> io::Result<()> {
        self.overlay()
            .map_or(Ok(()), |overlay| overlay.expose(path))
    }
}
