//! Finds the `rowlock` command, and refuses a build that is older than its sources.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The directories of the profiles that give the fastest command, which are tried before the others.
const FASTEST_PROFILES: [&str; 4] = ["lto", "release", "fast", "ci"];

/// An executable that should be the command.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Found {
    pub(crate) path: PathBuf,
    /// What the user should do if it turns out not to fit this crate.
    pub(crate) cure: String,
}

/// Returns the command in `ROWLOCK_BIN`, or else a build of the clone that this crate is in, or else
/// the one in `PATH`. An error has the line that builds or installs it.
pub(crate) fn command() -> Result<Found, String> {
    let repository = Repository::around(Path::new(env!("CARGO_MANIFEST_DIR")));
    let install = match &repository {
        Some(repository) => {
            let package = quoted(&repository.root.join("cli"));
            format!("cargo install --locked --path {package}")
        }
        None => concat!(
            "cargo install --locked rowlock-cli@",
            env!("CARGO_PKG_VERSION")
        )
        .into(),
    };
    if let Some(path) = env::var_os("ROWLOCK_BIN").filter(|path| !path.is_empty()) {
        return Ok(Found {
            path: path.into(),
            cure: format!("Correct or unset ROWLOCK_BIN. This installs it:\n\n    {install}\n"),
        });
    }
    if let Some(repository) = &repository {
        // `cargo test` has just built the executable of the package that it is testing.
        let is_own_test = env::var("CARGO_PKG_NAME").is_ok_and(|name| name == "rowlock-cli");
        let beside_test = profile_of_test().map(|profile| profile.join("rowlock"));
        if let Some(path) = beside_test.filter(|path| is_own_test && path.is_file()) {
            return Ok(repository.found(path));
        }
        if let Some(found) = repository.current_build(&repository.builds())? {
            return Ok(found);
        }
    }
    let directories = env::var_os("PATH").unwrap_or_default();
    let mut paths = env::split_paths(&directories).map(|directory| directory.join("rowlock"));
    if let Some(path) = paths.find(|path| path.is_file()) {
        let cure = format!("Install the right one:\n\n    {install}\n");
        return Ok(Found { path, cure });
    }
    let line = repository.map_or(install, |repository| {
        repository.build_line(&repository.root.join("target/release"))
    });
    Err(format!(
        "this test needs the `rowlock` command. Build it once, which takes several minutes:\n\n    \
         {line}\n"
    ))
}

/// Returns the directory, such as `target/debug`, whose `deps` has the running test.
fn profile_of_test() -> Option<PathBuf> {
    let executable = env::current_exe().ok()?;
    let deps = executable.parent().filter(|deps| deps.ends_with("deps"))?;
    deps.parent().map(Path::to_owned)
}

/// A clone of Rowlock's repository.
struct Repository {
    root: PathBuf,
}

impl Repository {
    /// Returns the clone that has the crate in this directory, unless the crate is from a registry.
    fn around(package: &Path) -> Option<Repository> {
        let root = package.parent()?.to_owned();
        let has_command = root.join("cli/Cargo.toml").is_file();
        has_command.then_some(Repository { root })
    }

    /// Returns the builds of the command, in the order of preference.
    fn builds(&self) -> Vec<PathBuf> {
        let mut targets = vec![self.root.join("target")];
        targets.extend(env::var_os("CARGO_TARGET_DIR").map(|target| self.root.join(target)));
        targets.extend(profile_of_test().and_then(|profile| profile.parent().map(Path::to_owned)));
        let mut profiles = Vec::from_iter(targets.iter().flat_map(|target| entries(target)));
        profiles.sort_by_key(|profile| {
            let rank = FASTEST_PROFILES
                .iter()
                .position(|name| profile.ends_with(name));
            rank.unwrap_or(FASTEST_PROFILES.len())
        });
        let builds = profiles.iter().map(|profile| profile.join("rowlock"));
        builds.filter(|build| build.is_file()).collect()
    }

    /// Returns the first build that is up to date. Fails if there are builds, but all are stale.
    fn current_build(&self, builds: &[PathBuf]) -> Result<Option<Found>, String> {
        let mut complaint = None;
        for build in builds {
            let found = self.found(build.clone());
            let Some(source) = self.changed_source(build) else {
                return Ok(Some(found));
            };
            complaint.get_or_insert(format!(
                "the command {} is out of date, because {} has changed. {}",
                build.display(),
                source.display(),
                found.cure
            ));
        }
        complaint.map_or(Ok(None), Err)
    }

    /// Returns a source file of a build that has been modified since. Cargo rebuilds the command for the
    /// same reason, so the line that the error prints always ends this condition.
    fn changed_source(&self, build: &Path) -> Option<PathBuf> {
        // No build could overtake a file whose time is in the future.
        let since_build = modified(build)?..SystemTime::now();
        let rules = dependency_files(build).into_iter();
        let sources = rules.flat_map(|file| sources(&fs::read_to_string(file).unwrap_or_default()));
        sources.map(|source| self.root.join(source)).find(|source| {
            modified(source).is_some_and(|at| at != since_build.start && since_build.contains(&at))
        })
    }

    fn found(&self, path: PathBuf) -> Found {
        let line = self.build_line(path.parent().unwrap_or(&path));
        let cure = format!("Build it again:\n\n    {line}\n");
        Found { path, cure }
    }

    /// Returns the command line that builds the command in a directory such as `target/release`.
    fn build_line(&self, profile: &Path) -> String {
        let manifest = quoted(&self.root.join("Cargo.toml"));
        let mut line = format!("cargo build --manifest-path {manifest} -p rowlock-cli");
        match &*profile.file_name().unwrap_or_default().to_string_lossy() {
            "debug" => {}
            "release" => line += " --release",
            name => line += &format!(" --profile {name}"),
        }
        // The user's environment or configuration may name another directory.
        line.extend(
            profile
                .parent()
                .map(|target| format!(" --target-dir {}", quoted(target))),
        );
        line
    }
}

/// Returns the dep-info files that list the sources of a build.
///
/// `cargo build` writes one beside the executable. `cargo test` does not, so the files that the compiler
/// has written for the executable and for Rowlock's libraries are used instead.
fn dependency_files(build: &Path) -> Vec<PathBuf> {
    let complete = build.with_extension("d");
    if complete.is_file() {
        return vec![complete];
    }
    let deps = build.with_file_name("deps");
    let built = modified(build);
    let mut files = entries(&deps);
    files.retain(|file| {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        name.strip_suffix(".d").is_some_and(|stem| {
            let is_library = || deps.join(format!("lib{stem}.rlib")).is_file();
            stem.starts_with("rowlock_") && is_library()
                || stem.starts_with("rowlock-") && modified(&deps.join(stem)) == built
        })
    });
    files
}

/// Returns the prerequisites of the first rule of a dep-info file, which has the syntax of a makefile.
fn sources(rules: &str) -> Vec<PathBuf> {
    let rule = rules.lines().next().unwrap_or_default();
    let list = rule.split_once(": ").map_or("", |(_, list)| list);
    // No path contains a null character, so one can stand for an escaped space.
    let list = list.replace("\\ ", "\0");
    let paths = list.split(' ').filter(|path| !path.is_empty());
    paths.map(|path| path.replace('\0', " ").into()).collect()
}

/// Returns the sorted contents of a directory, or nothing if it cannot be read.
fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths = Vec::from_iter(entries.map(|entry| entry.path()));
    paths.sort();
    paths
}

fn modified(file: &Path) -> Option<SystemTime> {
    fs::metadata(file).and_then(|found| found.modified()).ok()
}

/// Returns a path as one word of a shell command.
fn quoted(path: &Path) -> String {
    let text = path.to_string_lossy();
    if text
        .chars()
        .all(|c| c.is_alphanumeric() || "/._-".contains(c))
    {
        text.into_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Creates a file that was modified this many seconds after 1970.
    fn write(root: &Path, name: &str, text: &str, modified_s: u64) -> PathBuf {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(modified_s);
        fs::File::open(&path).unwrap().set_modified(time).unwrap();
        path
    }

    #[test]
    fn a_build_is_stale_once_one_of_its_sources_changes() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let repository = Repository { root: root.into() };
        let release = write(root, "target/release/rowlock", "", 20);
        let rule = "target/release/rowlock: sim/a\\ b.rs deleted.rs future.rs\n";
        write(root, "target/release/rowlock.d", rule, 20);
        write(root, "sim/a b.rs", "", 20);
        write(root, "future.rs", "", 1 << 33);
        write(root, "unrelated.rs", "", 30);
        let builds = [release.clone()];
        let found = repository.current_build(&builds).unwrap();
        assert_eq!(found.unwrap().path, release);

        write(root, "sim/a b.rs", "", 30);
        let error = repository.current_build(&builds).unwrap_err();
        assert!(error.contains("a b.rs has changed"), "{error}");
        assert!(error.contains("-p rowlock-cli --release"), "{error}");

        let debug = write(root, "target/debug/rowlock", "", 40);
        let found = repository.current_build(&[release, debug.clone()]).unwrap();
        assert_eq!(found.unwrap().path, debug);
    }

    #[test]
    fn the_sources_of_a_build_by_cargo_test_are_known() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let repository = Repository { root: root.into() };
        let build = write(root, "debug/rowlock", "", 20);
        write(root, "debug/deps/rowlock-1", "", 20);
        write(root, "debug/deps/rowlock-1.d", "x: main.rs\n", 20);
        write(root, "debug/deps/librowlock_sim-2.rlib", "", 10);
        write(root, "debug/deps/rowlock_sim-2.d", "x: sim.rs\n", 10);
        write(root, "debug/deps/rowlock_sim-3.d", "x: test.rs\n", 10);
        write(root, "test.rs", "", 30);
        assert_eq!(repository.changed_source(&build), None);
        for name in ["sim.rs", "main.rs"] {
            let source = write(root, name, "", 30);
            assert_eq!(repository.changed_source(&build), Some(source));
        }
    }
}
