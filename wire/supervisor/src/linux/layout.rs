//! Chooses the directories that get an overlay.
//!
//! A single overlay cannot cover the whole file system. In a user namespace, the kernel rejects an
//! overlay on a directory that has a mount below it, and cannot copy a directory whose owner or
//! group is not mapped in the namespace. So each topmost directory that the current user may write
//! to gets its own overlay. Missing a directory is safe, because everything without an overlay is
//! read-only.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ffi::OsString;
use std::fs::{self, Metadata};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use nix::unistd::{AccessFlags, access, getegid, geteuid};

use super::listeners::read;

/// The maximum number of overlay mounts. Each one has to be mounted again for every run.
const ROOTS_MAX: usize = 48;

/// How many levels below `/` to search for writable directories, apart from the paths to the
/// working, temporary and home directories. This depth includes `/var/log/NAME`.
const DEPTH_MAX: usize = 3;

/// The maximum number of directories that are checked for having another owner. Most of them are
/// below the working directory.
const EXAMINED_MAX: usize = 1_000;

/// The types of file system that have no block device, but are local and store ordinary files,
/// unlike `proc` or a network file system.
const LOCAL_FILE_SYSTEMS: [&str; 3] = ["overlay", "tmpfs", "zfs"];

#[derive(Debug)]
pub(super) struct Layout {
    pub(super) roots: Vec<Root>,
}

/// A directory on which an overlay file system is mounted, so that a program's changes below it go
/// to private copies.
#[derive(Debug)]
pub(super) struct Root {
    pub(super) directory: Directory,
    /// The directories below this one that belong to another user or group, together with their
    /// parents, with parents first. The overlay could not copy them when a file in them changes, so
    /// they are created in its upper layer in advance.
    pub(super) foreign: Vec<Directory>,
}

/// The path, mode and owner of a real directory, with which its counterpart in an overlay's upper
/// layer is created.
#[derive(Debug)]
pub(super) struct Directory {
    pub(super) path: PathBuf,
    pub(super) mode: u32,
    /// The user ID and the group ID of the real directory. `None` if the user namespace maps only
    /// the current user, who must then own the copy.
    pub(super) owner: Option<(u32, u32)>,
}

/// Returns whether a file has a user or a group other than ours.
pub(super) fn is_foreign(file: &Metadata) -> bool {
    (file.uid(), file.gid()) != (geteuid().as_raw(), getegid().as_raw())
}

pub(super) fn is_writable(path: &Path) -> bool {
    access(path, AccessFlags::W_OK).is_ok()
}

impl Directory {
    fn read(path: &Path, has_all_ids: bool) -> Option<Directory> {
        let real = path.metadata().ok()?;
        let mut mode = real.mode() & 0o7777;
        if !has_all_ids {
            // The current user will own the copy, so set its owner bits to the access that this
            // user has to the real directory.
            let write = if is_writable(path) { 0o200 } else { 0 };
            mode = mode & !0o700 | 0o500 | write;
        }
        Some(Directory {
            path: path.to_owned(),
            mode,
            owner: has_all_ids.then(|| (real.uid(), real.gid())),
        })
    }
}

impl Layout {
    /// Returns the directories that get an overlay for programs that run in `working_directory`.
    /// The result is cached for each working directory.
    pub(super) fn around(working_directory: &Path, has_all_ids: bool) -> Arc<Layout> {
        static CHOSEN: Mutex<BTreeMap<PathBuf, Arc<Layout>>> = Mutex::new(BTreeMap::new());
        let directory = fs::canonicalize(working_directory).unwrap_or_else(|_| "/".into());
        let mut chosen = CHOSEN.lock().unwrap_or_else(PoisonError::into_inner);
        let choose = |directory: &PathBuf| Arc::new(Layout::choose(directory, has_all_ids));
        Arc::clone(chosen.entry(directory).or_insert_with_key(choose))
    }

    fn choose(working_directory: &Path, has_all_ids: bool) -> Layout {
        let others = [Some(std::env::temp_dir()), std::env::home_dir()];
        let mut places = vec![working_directory.to_owned()];
        places.extend(others.into_iter().flatten().flat_map(fs::canonicalize));
        let mounts = parse_mounts(
            &read("/proc/self/mountinfo".into()),
            &read("/proc/filesystems".into()),
        );
        let mut foreign = BTreeSet::new();
        if !has_all_ids {
            foreign = foreign_directories(&places, &mounts);
        }
        let root = |path: PathBuf| {
            let below = foreign
                .iter()
                .filter(|each| **each != path && each.starts_with(&path));
            Some(Root {
                foreign: below
                    .filter_map(|each| Directory::read(each, has_all_ids))
                    .collect(),
                directory: Directory::read(&path, has_all_ids)?,
            })
        };
        let paths = find_roots(&mounts, &places, &is_writable, &subdirectories);
        Layout {
            roots: paths.into_iter().filter_map(root).collect(),
        }
    }
}

/// Each mount point, and whether its file system is writable, local and holds ordinary files.
type Mounts = BTreeMap<PathBuf, bool>;

/// Parses `/proc/self/mountinfo`, given `/proc/filesystems`; see proc_pid_mountinfo(5).
fn parse_mounts(table: &str, file_systems: &str) -> Mounts {
    let has_device = |kind: &str| {
        file_systems
            .lines()
            .any(|line| line.strip_prefix('\t') == Some(kind))
    };
    let parse = |line: &str| {
        let (mount, source) = line.split_once(" - ")?;
        let mut fields = mount.split(' ').skip(4);
        let path = unescape(fields.next()?);
        let is_writable = fields.next()?.starts_with("rw");
        let kind = source.split(' ').next()?;
        let is_local = has_device(kind) || LOCAL_FILE_SYSTEMS.contains(&kind);
        Some((path, is_writable && is_local))
    };
    table.lines().filter_map(parse).collect()
}

/// Replaces each backslash and its three octal digits by their byte.
fn unescape(field: &str) -> PathBuf {
    let mut pieces = field.split('\\');
    let mut path = pieces.next().unwrap_or_default().as_bytes().to_vec();
    for (digits, rest) in pieces.filter_map(|piece| piece.split_at_checked(3)) {
        path.extend(u8::from_str_radix(digits, 8));
        path.extend(rest.as_bytes());
    }
    OsString::from_vec(path).into()
}

fn subdirectories(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let directories = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let mut paths = Vec::from_iter(directories.map(|entry| entry.path()));
    paths.sort();
    paths
}

/// Returns the topmost writable directories that have no mount below them, up to `ROOTS_MAX` of
/// them.
///
/// `places` are the directories in which a program is most likely to write, starting with its
/// working directory. Results that contain one of the `places`, or lie inside the working
/// directory, come first. Within each group, those closest to `/` come first.
fn find_roots(
    mounts: &Mounts,
    places: &[PathBuf],
    is_writable: &dyn Fn(&Path) -> bool,
    subdirectories: &dyn Fn(&Path) -> Vec<PathBuf>,
) -> Vec<PathBuf> {
    let leads_to_place = |path: &Path| places.iter().any(|place| place.starts_with(path));
    let has_mount_below = |path: &Path| {
        mounts
            .keys()
            .any(|mount| mount != path && mount.starts_with(path))
    };
    let starts = mounts
        .iter()
        .filter(|(path, is_usual)| **is_usual || leads_to_place(path));
    let mut pending = Vec::from_iter(starts.map(|(path, _)| path.clone()));
    let mut roots = Vec::new();
    while let Some(path) = pending.pop() {
        let is_split = has_mount_below(&path);
        if !is_split && is_writable(&path) {
            roots.push(path);
            continue;
        }
        let mut next = BTreeSet::new();
        if is_split || path.components().count() <= DEPTH_MAX {
            next.extend(subdirectories(&path));
        }
        // Always descend toward the `places`, even through a directory that cannot be listed.
        for place in places {
            let mut way = place.ancestors();
            next.extend(
                way.find(|each| each.parent() == Some(&path))
                    .map(Path::to_owned),
            );
        }
        pending.extend(next.into_iter().filter(|each| !mounts.contains_key(each)));
    }
    roots.sort_by_cached_key(|path| {
        let is_at_place = leads_to_place(path) || path.starts_with(&places[0]);
        (!is_at_place, path.components().count(), path.clone())
    });
    roots.truncate(ROOTS_MAX);
    roots
}

/// Returns the directories that belong to another user or group, together with all their parents.
/// It examines the `places`, their ancestors, and the directories below the first place, which is
/// the working directory.
fn foreign_directories(places: &[PathBuf], mounts: &Mounts) -> BTreeSet<PathBuf> {
    let mut examined = Vec::from_iter(
        places
            .iter()
            .flat_map(|place| place.ancestors())
            .map(Path::to_owned),
    );
    let mut pending = VecDeque::from([places[0].clone()]);
    while examined.len() < EXAMINED_MAX
        && let Some(path) = pending.pop_front()
    {
        let below = subdirectories(&path).into_iter();
        pending.extend(below.filter(|each| !mounts.contains_key(each)));
        examined.push(path);
    }
    examined.retain(|path| path.metadata().is_ok_and(|real| is_foreign(&real)));
    let with_parents = examined.iter().flat_map(|path| path.ancestors());
    with_parents.map(Path::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = "\
        1 0 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw\n\
        2 1 0:5 / /proc rw - proc proc rw\n\
        3 1 0:6 / /people/ann/cloud\\040drive rw - fuse.rclone drive rw\n\
        4 1 8:2 / /media ro - ext4 /dev/sda2 ro\n\
        5 1 0:7 / /tmp rw - tmpfs tmpfs rw";

    const DIRECTORIES: [&str; 14] = [
        "/people",
        "/people/ann",
        "/people/ann/cloud drive",
        "/people/ann/shop",
        "/people/ann/shop/media",
        "/media",
        "/proc",
        "/srv",
        "/srv/a",
        "/srv/a/b",
        "/srv/a/b/site",
        "/tmp",
        "/var",
        "/var/log",
    ];

    fn roots(place: &str, is_writable: impl Fn(&Path) -> bool) -> Vec<String> {
        let mounts = parse_mounts(MOUNTS, "nodev\tproc\n\text4\nnodev\ttmpfs\n");
        let subdirectories = |parent: &Path| {
            let all = DIRECTORIES.into_iter().map(PathBuf::from);
            all.filter(|each| each.parent() == Some(parent)).collect()
        };
        let roots = find_roots(&mounts, &[place.into()], &is_writable, &subdirectories);
        roots
            .iter()
            .map(|path| path.display().to_string())
            .collect()
    }

    #[test]
    fn an_overlay_stops_short_of_other_mounts() {
        let expected = ["/people/ann/shop", "/srv", "/tmp", "/var"];
        assert_eq!(roots("/people/ann/shop", |_| true), expected);
    }

    #[test]
    fn an_ordinary_user_gets_overlays_on_the_topmost_writable_directories() {
        let own = ["/srv/a/b/site", "/tmp", "/var/log"];
        let is_writable = |path: &Path| own.iter().any(|directory| path.starts_with(directory));
        assert_eq!(roots("/srv/a/b/site", is_writable), own);
        assert_eq!(roots("/tmp", is_writable), ["/tmp", "/var/log"]);
    }

    #[test]
    fn a_remote_file_system_gets_an_overlay_if_the_program_runs_in_it() {
        let place = "/people/ann/cloud drive";
        assert_eq!(roots(place, |_| true)[0], place);
    }
}
