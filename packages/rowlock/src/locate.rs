//! Finds the `rowlock` command, and refuses a build that is older than its sources.

use std::collections::BTreeSet;
use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The profiles that optimize the command, in groups of similar speed. The fastest group comes first.
const OPTIMIZED_PROFILES: [&[&str]; 2] = [&["lto", "release"], &["ci"]];

/// The root of the command's crate, relative to the root of the repository.
const MAIN_FILE: &str = "cli/src/main.rs";

/// An executable that should be the command.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Found {
    pub(crate) path: PathBuf,
    /// Instructions for the user, in case the executable does not fit this crate.
    pub(crate) cure: String,
}

/// Returns the command in `ROWLOCK_BIN`, or else a build in the clone that this crate is in, or
/// else the one in `PATH`. An error message includes the shell command that builds or installs it.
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
        let tested_package = env::var("CARGO_PKG_NAME").unwrap_or_default();
        // `cargo test` has just built the executable of the package that it is testing.
        let beside_test = profile_of_test().map(|profile| profile.join("rowlock"));
        if let Some(path) = beside_test.filter(|at| tested_package == "rowlock-cli" && at.is_file())
        {
            return Ok(repository.found(path));
        }
        // The doctests of this crate are small, and must not fail because of an old release build.
        let accepts_slower = tested_package == "rowlock";
        if let Some(found) = repository.current_build(&repository.builds(), accepts_slower)? {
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

/// Returns the directory, such as `target/debug`, in which Cargo has built the running test. The test
/// is in its subdirectory `build/PACKAGE/HASH/out`.
fn profile_of_test() -> Option<PathBuf> {
    let executable = env::current_exe().ok()?;
    let build = executable.ancestors().nth(4)?;
    let profile = build.parent().filter(|_| build.ends_with("build"));
    profile.map(Path::to_owned)
}

/// A clone of Rowlock's repository.
struct Repository {
    root: PathBuf,
}

impl Repository {
    /// Returns the clone that has the crate in this directory, unless the crate is from a registry.
    fn around(package: &Path) -> Option<Repository> {
        let root = package.parent()?.parent()?.to_owned();
        let has_command = root.join("cli/Cargo.toml").is_file();
        has_command.then_some(Repository { root })
    }

    /// Returns the builds of the command, in the order of preference.
    fn builds(&self) -> Vec<PathBuf> {
        let mut targets = vec![self.root.join("target")];
        targets.extend(env::var_os("CARGO_TARGET_DIR").map(|target| self.root.join(target)));
        targets.extend(profile_of_test().and_then(|profile| profile.parent().map(Path::to_owned)));
        let profiles = targets.iter().flat_map(|target| entries(target));
        let mut builds = Vec::from_iter(profiles.map(|profile| profile.join("rowlock")));
        builds.retain(|build| build.is_file());
        builds.sort_by_key(|build| slowness(build));
        builds
    }

    /// Returns the first of the [`builds`](Self::builds) that is up to date, or `None` if there is no
    /// build at all.
    ///
    /// Fails if all are stale. Unless the caller `accepts_slower`, it also fails if only a build
    /// with a slower profile is up to date. Using that silently could make a check reach its time
    /// limit for no visible reason.
    fn current_build(
        &self,
        builds: &[PathBuf],
        accepts_slower: bool,
    ) -> Result<Option<Found>, String> {
        let Some(fastest) = builds.first() else {
            return Ok(None);
        };
        let Some(input) = self.changed_input(fastest) else {
            return Ok(Some(self.found(fastest.clone())));
        };
        let mut complaint = format!(
            "the command {} is out of date, because {} has changed. {}",
            fastest.display(),
            input.display(),
            self.found(fastest.clone()).cure
        );
        let mut others = builds.iter().skip(1);
        if let Some(current) = others.find(|build| self.changed_input(build).is_none()) {
            if accepts_slower || slowness(current) == slowness(fastest) {
                return Ok(Some(self.found(current.clone())));
            }
            complaint += &format!(
                "\nTo use a slower build that is up to date, set ROWLOCK_BIN={}\n",
                quoted(current)
            );
        }
        Err(complaint)
    }

    /// Returns a source file, a manifest or the lock file that has been modified since `build` was
    /// made, if there is one. Cargo rebuilds the command after the same changes (see
    /// `cli/build.rs`), so running the suggested `cargo build` always makes the build current.
    fn changed_input(&self, build: &Path) -> Option<PathBuf> {
        let built = modified(build)?;
        let sources = self.sources(build);
        let directories = sources.iter().flat_map(|source| source.ancestors().skip(1));
        let directories = directories.filter(|directory| directory.starts_with(&self.root));
        let mut inputs = BTreeSet::from_iter(directories.map(|path| path.join("Cargo.toml")));
        inputs.insert(self.root.join("Cargo.lock"));
        inputs.extend(sources);
        // Ignore files with a modification time in the future, because no rebuild would ever be
        // newer than them.
        let now = SystemTime::now();
        let is_changed =
            |input: &PathBuf| modified(input).is_some_and(|at| built < at && at <= now);
        inputs.into_iter().find(is_changed)
    }

    /// Returns the paths that the source files of a build have in this clone.
    fn sources(&self, build: &Path) -> Vec<PathBuf> {
        let rules = dependency_files(build).into_iter();
        let rules = rules.map(|file| fs::read_to_string(file).unwrap_or_default());
        let listed = Vec::from_iter(rules.flat_map(|rules| prerequisites(&rules)));
        // The paths can be absolute, and the clone may have been moved or copied since the build.
        let main = listed.iter().find(|source| source.ends_with(MAIN_FILE));
        let depth = Path::new(MAIN_FILE).components().count();
        let old_root = main.and_then(|main| main.ancestors().nth(depth));
        let old_root = old_root.unwrap_or(&self.root);
        let relative = listed.iter();
        let relative = relative.map(|source| source.strip_prefix(old_root).unwrap_or(source));
        relative.map(|source| self.root.join(source)).collect()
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

/// Returns the position of a build's profile in [`OPTIMIZED_PROFILES`]. Any other profile comes last.
fn slowness(build: &Path) -> usize {
    let profile = build.parent().unwrap_or(build);
    let mut groups = OPTIMIZED_PROFILES.iter();
    let position = groups.position(|group| group.iter().any(|name| profile.ends_with(name)));
    position.unwrap_or(OPTIMIZED_PROFILES.len())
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
    let built = modified(build);
    let packages = entries(&build.with_file_name("build"));
    let units = packages.iter().flat_map(|package| entries(package));
    let mut files = Vec::from_iter(units.flat_map(|unit| entries(&unit.join("out"))));
    files.retain(|file| {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        name.strip_suffix(".d").is_some_and(|stem| {
            let is_library = || file.with_file_name(format!("lib{stem}.rlib")).is_file();
            stem.starts_with("rowlock_") && is_library()
                || stem == "rowlock" && modified(&file.with_file_name(stem)) == built
        })
    });
    files
}

/// Returns the prerequisites of the first rule of a dep-info file, which has the syntax of a makefile.
fn prerequisites(rules: &str) -> Vec<PathBuf> {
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
    fn a_build_is_stale_once_one_of_its_inputs_changes() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let repository = Repository { root: root.into() };
        let build = write(root, "target/release/rowlock", "", 20);
        write(root, "future.rs", "", 1 << 33);
        write(root, "unrelated.rs", "", 30);
        write(root, "unrelated/Cargo.toml", "", 30);
        // The second build was made before the clone was moved.
        for old_root in [root.to_str().unwrap(), "/moved/away"] {
            let sources = [MAIN_FILE, "sim/src/a\\ b.rs", "deleted.rs", "future.rs"];
            let sources = sources.map(|source| format!("{old_root}/{source}"));
            let rule = format!("rowlock: {}\n", sources.join(" "));
            write(root, "target/release/rowlock.d", &rule, 20);
            for name in [
                "sim/src/a b.rs",
                "sim/Cargo.toml",
                "Cargo.toml",
                "Cargo.lock",
            ] {
                let input = write(root, name, "", 30);
                assert_eq!(repository.changed_input(&build), Some(input));
                write(root, name, "", 20);
                assert_eq!(repository.changed_input(&build), None);
            }
        }
    }

    #[test]
    fn a_stale_build_gives_way_only_to_one_that_is_as_fast() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let repository = Repository { root: root.into() };
        let choose = |builds: &[&PathBuf], accepts_slower| {
            let builds = Vec::from_iter(builds.iter().copied().cloned());
            let found = repository.current_build(&builds, accepts_slower);
            found.map(|found| found.unwrap().path)
        };
        write(root, "Cargo.lock", "", 30);
        let stale = write(root, "target/release/rowlock", "", 20);
        let lto = write(root, "target/lto/rowlock", "", 40);
        let debug = write(root, "target/debug/rowlock", "", 40);

        let error = choose(&[&stale], true).unwrap_err();
        assert!(error.contains("Cargo.lock has changed"), "{error}");
        assert!(error.contains("-p rowlock-cli --release"), "{error}");
        let error = choose(&[&stale, &debug], false).unwrap_err();
        assert!(error.contains("debug/rowlock"), "{error}");
        assert_eq!(choose(&[&stale, &lto, &debug], false), Ok(lto));
        assert_eq!(choose(&[&stale, &debug], true), Ok(debug));
    }

    #[test]
    fn the_sources_of_a_build_by_cargo_test_are_known() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let repository = Repository { root: root.into() };
        let build = write(root, "debug/rowlock", "", 20);
        for (name, text, modified_s) in [
            ("rowlock-cli/1/out/rowlock", "", 20),
            ("rowlock-cli/1/out/rowlock.d", "x: main.rs\n", 20),
            ("rowlock-sim/2/out/librowlock_sim-2.rlib", "", 10),
            ("rowlock-sim/2/out/rowlock_sim-2.d", "x: sim.rs\n", 10),
            ("rowlock-sim/3/out/rowlock_sim-3.d", "x: test.rs\n", 10),
        ] {
            write(root, &format!("debug/build/{name}"), text, modified_s);
        }
        write(root, "test.rs", "", 30);
        assert_eq!(repository.changed_input(&build), None);
        for name in ["sim.rs", "main.rs"] {
            let source = write(root, name, "", 30);
            assert_eq!(repository.changed_input(&build), Some(source));
        }
    }
}
