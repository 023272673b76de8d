//! A mount namespace in which the real files are read-only, and covered by overlays whose changes
//! go to memory. See mount_namespaces(7), user_namespaces(7) and "Overlay Filesystem" in the
//! kernel's documentation.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, OnceLock};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::unistd::{getegid, geteuid};

use super::layout::{Directory, Layout, Root};
use super::view::descriptor_path;
use crate::{ViewConfig, sys};

/// A Linux user namespace in which this process may create mounts. The private file system views of
/// all programs share it.
#[derive(Debug)]
struct UserNamespace {
    descriptor: OwnedFd,
    /// Whether all user and group IDs are mapped into the namespace, which requires root. Otherwise
    /// only the IDs of the current user are mapped.
    has_all_ids: bool,
}

impl UserNamespace {
    /// Returns the shared user namespace, which the first call creates. Returns `None` if the
    /// system forbids user namespaces, or overlay mounts in them.
    fn get() -> Option<&'static UserNamespace> {
        static NAMESPACE: OnceLock<Option<UserNamespace>> = OnceLock::new();
        let create = || {
            let namespace = UserNamespace::create().ok()?;
            namespace.try_mounts().ok()?;
            Some(namespace)
        };
        NAMESPACE.get_or_init(create).as_ref()
    }

    fn create() -> io::Result<UserNamespace> {
        // Only a process outside the namespace can map the IDs of other users, and it needs a
        // process inside to do so. This shell stays there until its standard input is closed.
        let mut command = Command::new("/bin/sh");
        command.args(["-c", "read _"]).stdin(Stdio::piped());
        sys::unshare_user_on_exec(&mut command);
        let mut member = command.spawn()?;
        let namespace = UserNamespace::of(&PathBuf::from(format!("/proc/{}", member.id())));
        member.wait()?;
        namespace
    }

    /// Sets up the new user namespace of the process whose directory in `/proc` is `process`, and
    /// opens it. Each user and group ID is mapped to itself: all IDs if the caller is root, and
    /// otherwise only the caller's own.
    fn of(process: &Path) -> io::Result<UserNamespace> {
        let map_all = |name: &str| {
            let ranges = fs::read_to_string(Path::new("/proc/self").join(name))?;
            fs::write(process.join(name), identity_map(&ranges))
        };
        let has_users = geteuid().is_root() && map_all("uid_map").is_ok();
        let has_groups = has_users && map_all("gid_map").is_ok();
        if !has_users {
            fs::write(process.join("uid_map"), format!("{0} {0} 1", geteuid()))?;
        }
        if !has_groups {
            fs::write(process.join("setgroups"), "deny")?;
            fs::write(process.join("gid_map"), format!("{0} {0} 1", getegid()))?;
        }
        Ok(UserNamespace {
            descriptor: File::open(process.join("ns/user"))?.into(),
            has_all_ids: has_groups,
        })
    }

    /// Tests whether each kind of mount that a view needs works in this namespace. A security
    /// module such as AppArmor may allow creating a user namespace, but forbid all mounts in it.
    fn try_mounts(&self) -> io::Result<()> {
        self.with_new_mounts(None, || {
            let store = Path::new("/dev");
            sys::make_mounts_read_only(Path::new("/"))?;
            mount_memory(store)?;
            let lower = store.join("lower");
            fs::create_dir(&lower)?;
            fs::create_dir(store.join("upper"))?;
            mount_overlay(&lower, None, store)
        })
    }

    /// Calls `body` in a helper process that has joined this user namespace and has a new mount
    /// namespace. That starts as a copy of the mount namespace `source`, or of the one of this
    /// process if `source` is `None`.
    fn with_new_mounts<T>(
        &self,
        source: Option<&OwnedFd>,
        body: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        sys::in_helper_process(|| {
            setns(&self.descriptor, CloneFlags::CLONE_NEWUSER)?;
            if let Some(source) = source {
                setns(source, CloneFlags::CLONE_NEWNS)?;
            }
            unshare(CloneFlags::CLONE_NEWNS)?;
            // A file system that is mounted later would otherwise appear here, and be writable.
            let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
            mount(None::<&str>, "/", None::<&str>, private, None::<&str>)?;
            body()
        })
    }
}

/// Returns the text for a `uid_map` or `gid_map` file that maps each available ID to itself.
/// `ranges` is the text of the current process's own map, whose first and third columns say which
/// IDs are available.
fn identity_map(ranges: &str) -> String {
    let mut map = String::new();
    for range in ranges.lines() {
        if let [first, _, count] = range.split_whitespace().collect::<Vec<_>>()[..] {
            map += &format!("{first} {first} {count}\n");
        }
    }
    map
}

pub(super) fn is_available() -> bool {
    UserNamespace::get().is_some()
}

/// Returns whether an overlay can copy the files of all users and groups, and not only ours.
pub(super) fn has_all_ids() -> bool {
    UserNamespace::get().is_some_and(|namespace| namespace.has_all_ids)
}

/// The changes that were made in an [`Overlay`].
#[derive(Debug)]
pub(super) struct Layer {
    /// A mount namespace in which the changed files are mounted at `store`, and all other paths
    /// show the real files. This descriptor keeps that mount alive.
    namespace: OwnedFd,
    store: PathBuf,
    layout: Arc<Layout>,
}

impl Layer {
    /// Opens the directory that holds this layer's changes to the files below `root`, if there is
    /// one. The caller must be in a copy of the layer's mount namespace.
    fn open(&self, root: &Root) -> Option<File> {
        let mut roots = self.layout.roots.iter();
        let at = roots.position(|candidate| candidate.directory.path == root.directory.path)?;
        File::open(self.store.join(at.to_string()).join("upper")).ok()
    }
}

#[derive(Debug)]
pub(super) struct Overlay {
    user: &'static UserNamespace,
    mounts: OwnedFd,
    ipc: OwnedFd,
    /// The directories that have an overlay.
    covered: Vec<PathBuf>,
    pub(super) layer: Option<Arc<Layer>>,
}

impl Overlay {
    /// Creates a mount namespace in which overlays keep changes away from the real files, and an
    /// IPC namespace. Also returns a descriptor for the root directory of that mount namespace.
    pub(super) fn create(
        config: ViewConfig<'_>,
        own_directories: &[PathBuf],
        base: Option<&Layer>,
    ) -> io::Result<(Overlay, OwnedFd)> {
        let user = UserNamespace::get().ok_or(io::ErrorKind::Unsupported)?;
        let layout = Layout::around(config.working_directory, user.has_all_ids);
        let store = fs::canonicalize(config.mount_point)?;
        user.with_new_mounts(base.map(|base| &base.namespace), || {
            let bases = layout.roots.iter().map(|root| base?.open(root));
            let bases: Vec<Option<File>> = bases.collect();
            mount_memory(&store)?;
            let mut layer = None;
            if config.keeps_changes {
                layer = Some(Arc::new(Layer {
                    namespace: own_namespace("mnt")?,
                    store: store.clone(),
                    layout: Arc::clone(&layout),
                }));
                unshare(CloneFlags::CLONE_NEWNS)?;
            }
            let own_mounts = own_directories.iter().map(|path| sys::clone_mount(path));
            let own_mounts = own_mounts.collect::<nix::Result<Vec<_>>>()?;

            // Whatever gets no overlay stays read-only.
            sys::make_mounts_read_only(Path::new("/"))?;
            sys::make_mount_writable(&store)?;
            // `/proc` must be writable, because a process sets its name and other properties
            // through it.
            let _ = sys::make_mount_writable(Path::new("/proc"));

            // Open the store now and use its descriptor, because one of the overlays will hide its
            // path.
            let store = File::open(&store)?;
            let mut covered = Vec::new();
            for (at, (root, base)) in layout.roots.iter().zip(&bases).enumerate() {
                let place = descriptor_path(&store).join(at.to_string());
                if cover(root, base.as_ref(), &place).is_ok() {
                    covered.push(root.directory.path.clone());
                }
            }
            for (own, path) in own_mounts.iter().zip(own_directories) {
                sys::attach_mount(own.as_fd(), path)?;
            }
            unshare(CloneFlags::CLONE_NEWIPC)?;
            let overlay = Overlay {
                user,
                mounts: own_namespace("mnt")?,
                ipc: own_namespace("ipc")?,
                covered,
                layer,
            };
            Ok((overlay, File::open("/")?.into()))
        })
    }

    /// Returns the namespaces in the order in which a process joins them.
    pub(super) fn namespaces(&self) -> [BorrowedFd<'_>; 3] {
        [&self.user.descriptor, &self.mounts, &self.ipc].map(AsFd::as_fd)
    }

    pub(super) fn covers(&self, path: &Path) -> bool {
        self.covered.iter().any(|root| path.starts_with(root))
    }

    /// Drops the cached directory entries of the overlays, which the kernel does on a remount.
    pub(super) fn refresh(&self) -> io::Result<()> {
        sys::in_helper_process(|| {
            setns(&self.user.descriptor, CloneFlags::CLONE_NEWUSER)?;
            setns(&self.mounts, CloneFlags::CLONE_NEWNS)?;
            for path in &self.covered {
                // It fails if the real directory has been removed, and the overlay with it.
                let _ = mount(
                    None::<&str>,
                    path,
                    None::<&str>,
                    MsFlags::MS_REMOUNT,
                    None::<&str>,
                );
            }
            Ok(())
        })
    }

    /// Bind-mounts the real file at `path`, read-only, over the same path in the overlay. A program
    /// needs this to connect to a real Unix socket.
    pub(super) fn expose(&self, path: &Path) -> io::Result<()> {
        self.user.with_new_mounts(None, || {
            let real = sys::clone_mount(path)?;
            setns(&self.mounts, CloneFlags::CLONE_NEWNS)?;
            sys::attach_mount(real.as_fd(), path)?;
            Ok(sys::make_mounts_read_only(path)?)
        })
    }
}

fn own_namespace(kind: &str) -> io::Result<OwnedFd> {
    Ok(File::open(format!("/proc/self/ns/{kind}"))?.into())
}

fn mount_memory(path: &Path) -> nix::Result<()> {
    let kind = Some("tmpfs");
    mount(kind, path, kind, MsFlags::empty(), Some("mode=700"))
}

/// Mounts an overlay on the directory `root`, and stores its changes in the new directory `place`.
/// `base` is a directory with earlier changes, which the overlay shows on top of the real files.
fn cover(root: &Root, base: Option<&File>, place: &Path) -> io::Result<()> {
    let upper = place.join("upper");
    fs::create_dir(place)?;
    imitate(&root.directory, &upper)?;
    for directory in &root.foreign {
        if let Ok(relative) = directory.path.strip_prefix(&root.directory.path)
            && directory.path.is_dir()
        {
            imitate(directory, &upper.join(relative))?;
        }
    }
    mount_overlay(&root.directory.path, base, place)
}

/// Creates an empty directory at `path` with the mode and, if it is given, the owner of `real`.
fn imitate(real: &Directory, path: &Path) -> io::Result<()> {
    fs::create_dir(path)?;
    if let Some((user, group)) = real.owner {
        chown(path, Some(user), Some(group))?;
    }
    fs::set_permissions(path, Permissions::from_mode(real.mode))
}

/// Mounts an overlay on `path`, whose changes go to the directory `upper` in `place`.
fn mount_overlay(path: &Path, base: Option<&File>, place: &Path) -> io::Result<()> {
    // Name the directories by descriptor, because commas and colons in a real path would have to be
    // escaped in the mount options.
    let real = File::open(path)?;
    let layers = base.into_iter().chain([&real]);
    let lower = Vec::from_iter(layers.map(|layer| descriptor_path(layer).display().to_string()));
    fs::create_dir(place.join("work"))?;
    let options = format!(
        "lowerdir={},upperdir={place}/upper,workdir={place}/work,userxattr",
        lower.join(":"),
        place = place.display()
    );
    let kind = Some("overlay");
    Ok(mount(kind, path, kind, MsFlags::empty(), Some(&*options))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ids_of_a_container_stand_for_themselves() {
        let ranges = "         0       1000          1\n         1     100000      65536\n";
        assert_eq!(identity_map(ranges), "0 0 1\n1 1 65536\n");
    }
}
