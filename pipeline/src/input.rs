//! Finds, reads and parses the input files of checks and replays.
//!
//! The secrets in every file that is read here are masked by [`crate::sanitize`].

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use rowlock_model::redact;
use rowlock_scenarios::files::{self, FileKind, Project, VisitedDirectories, has_extension};
use rowlock_scenarios::scenario::default_isolation;
use rowlock_scenarios::setup::{self, Setup};
use rowlock_scenarios::versions;

use crate::report::Diagnostic;
use crate::run::{Case, Failure, FileError, Scenario, ScheduleFile, Source};
use crate::{
    DatabaseName, DbError, DefaultVersions, Dialect, Isolation, Limits, ServerVersion, supervise,
};

/// The size of the copies of a file in all its diagnostics together, in bytes.
const DIAGNOSED_BYTES_MAX: usize = 16 << 20;

/// Selects cases by database, isolation level and variant. An empty list matches everything.
#[derive(Clone, Debug, Default)]
pub struct CaseFilter {
    /// The databases, with or without a version.
    pub databases: Vec<DatabaseName>,
    /// The isolation levels.
    pub isolations: Vec<Isolation>,
    /// The names of variants. The empty name selects the top level of a file.
    pub variants: Vec<String>,
}

impl CaseFilter {
    /// Returns whether a schedule file matches the filter. It can be replayed on any version of its
    /// database.
    pub fn includes_file(&self, file: &ScheduleFile) -> bool {
        let mut versions = ServerVersion::all_of(file.database);
        versions.any(|version| self.includes(&file.variant, version, file.isolation))
    }

    /// Returns whether a case matches the filter.
    pub fn includes(&self, variant: &str, version: ServerVersion, isolation: Isolation) -> bool {
        fn any<T: PartialEq>(list: &[T], item: &T) -> bool {
            list.is_empty() || list.contains(item)
        }
        (self.databases.is_empty() || self.databases.iter().any(|name| name.includes(version)))
            && any(&self.isolations, &isolation)
            && (self.variants.is_empty() || self.variants.iter().any(|v| v == variant))
    }
}

/// Returns the newest versions, or those that the environment names.
///
/// # Errors
/// Fails if the environment names a version that is not simulated.
pub fn default_versions() -> Result<DefaultVersions, Failure> {
    versions::default_versions().map_err(|error| Failure::Usage(error.to_string()))
}

/// A file or directory that could not be loaded.
#[derive(Debug)]
pub struct BrokenFile {
    /// The path, as it was given.
    pub path: String,
    /// The reasons.
    pub errors: Vec<Diagnostic>,
}

/// The result of loading one scenario file.
pub type LoadedScenario = Result<Scenario, BrokenFile>;

/// Reads the scenarios in `paths`. Directories are searched for `*.toml` and `*.spec` files, and
/// `-` stands for standard input.
/// Each file gets cases at the isolation levels of `filter`. If that has none, an isolation spec uses
/// the server's default. A case that names no version gets those that `filter` names.
///
/// # Errors
/// Fails if the environment names an unknown version. An invalid file is an element of the result.
pub fn load_each_scenario(
    paths: &[PathBuf],
    filter: &CaseFilter,
) -> Result<Vec<LoadedScenario>, Failure> {
    let default = [default_isolation(Dialect::Postgres)];
    let levels = &filter.isolations[..];
    let levels = if levels.is_empty() { &default } else { levels };
    let defaults = default_versions()?;
    let read = |file: &Path, source: Source| {
        on_versions(&filter.databases, defaults, |defaults| {
            if !has_extension(file, &["spec"]) {
                let scenario =
                    Scenario::parse_at_levels(source.clone(), defaults, &filter.isolations)?;
                // A setup can come from other files. Consecutive cases usually share it.
                let setups = scenario.cases.iter().flat_map(Case::setup_scripts);
                let mut texts: Vec<&str> = setups.map(|setup| &*setup.text).collect();
                texts.dedup();
                redact::remember(|secrets| texts.iter().for_each(|text| secrets.add_text(text)));
                return Ok(scenario);
            }
            let mut scenario = Scenario::from_spec(source.clone(), levels)?;
            for case in &mut scenario.cases {
                case.version = ServerVersion::Postgres(defaults.postgres);
            }
            Ok(scenario)
        })
    };
    let broken = |path: &Path, errors| BrokenFile {
        path: path.display().to_string(),
        errors,
    };
    let load = |file: &PathBuf| {
        let source = if file.as_os_str() == "-" {
            read_standard_input()
        } else {
            read_input(file)
        };
        let source = source.map_err(|problem| broken(file, vec![*problem]))?;
        read(file, source).map_err(|error| broken(file, scenario_diagnostics(&error)))
    };
    let mut loaded = Vec::new();
    for path in paths {
        match expand_paths(std::slice::from_ref(path), &["toml", "spec"]) {
            Ok(files) => loaded.extend(files.iter().map(load)),
            Err(Failure::Files(errors)) => loaded.push(Err(broken(path, errors))),
            Err(failure) => return Err(failure),
        }
    }
    Ok(loaded)
}

/// Reads a scenario from standard input. Its name has no directory, so its paths start at the working
/// directory, and its programs run there.
fn read_standard_input() -> Result<Source, Box<Diagnostic>> {
    let source = read_source(Path::new("/dev/stdin"), FileKind::Scenario)?;
    Ok(Source::new("<scenario>", &*source.text))
}

/// Reads a scenario or a schedule file. If the file is evidently something else, such as SQL or a
/// program, returns a single error that says so, instead of a syntax error for each of its lines.
fn read_input(file: &Path) -> Result<Source, Box<Diagnostic>> {
    let kind = if has_extension(file, &["toml", "spec"]) {
        FileKind::Scenario
    } else {
        FileKind::Schedule
    };
    let problem = |message: &str| Box::new(Diagnostic::file(file.display().to_string(), message));
    let source = read_text(file, kind);
    let is_input = match &source {
        _ if has_extension(file, &["toml", "spec", "schedule"]) => true,
        Ok(source) => is_schedule(source) || resembles_scenario(&source.text),
        // A file that is readable but is not text, such as a compiled program, is not an input
        // file. Any other read error is reported as it is.
        Err(error) => !file.is_file() || error.kind() != io::ErrorKind::InvalidData,
    };
    if is_input {
        let source = source.and_then(|source| {
            if !is_schedule(&source) {
                FileKind::Scenario.check_size(source.text.len() as u64)?;
            }
            Ok(source)
        });
        return source.map_err(|error| problem(&error.to_string()));
    }
    Err(problem(if has_extension(file, &["sql"]) {
        "this is not a scenario file; name it as the `setup_file` of one, or use `rowlock run --setup`"
    } else {
        "this is not a scenario file; to check a program, use `rowlock run`"
    }))
}

/// Returns whether a text, which need not be valid TOML, has the keys that every scenario has.
fn resembles_scenario(text: &str) -> bool {
    let has = |key: &str| {
        let mut keys = text
            .lines()
            .filter_map(|line| line.split(['=', '#']).next());
        keys.any(|found| found.trim().trim_matches(['"', '\'']) == key)
    };
    has("[[process]]") || has("title") && has("databases")
}

/// Like [`diagnostics`], but recognizes a schedule that was given in place of a scenario.
fn scenario_diagnostics(error: &FileError) -> Vec<Diagnostic> {
    if !is_schedule(&error.source) {
        return diagnostics(error);
    }
    let message = "this file is a schedule, not a scenario; use `rowlock replay` to run it or \
                   `rowlock show` to display it";
    vec![Diagnostic::file(&*error.source.path, message)]
}

/// Parses a scenario, and repeats each case that names no version for every version in `requested`.
/// The file is parsed once per version, because its expectations can depend on the version.
pub fn on_versions(
    requested: &[DatabaseName],
    defaults: DefaultVersions,
    parse: impl Fn(DefaultVersions) -> Result<Scenario, FileError>,
) -> Result<Scenario, FileError> {
    let mut scenario = parse(defaults)?;
    let versions: BTreeSet<ServerVersion> = requested.iter().filter_map(|n| n.version()).collect();
    let is_replaced = |case: &Case| !case.names_version && versions.contains(&case.version);
    scenario.cases.retain(|case| !is_replaced(case));
    for &version in &versions {
        let cases = parse(defaults.with(version))?.cases.into_iter();
        let unnamed = cases.filter(|case| !case.names_version && case.version == version);
        scenario.cases.extend(unnamed.map(|case| Case {
            names_version: true,
            ..case
        }));
    }
    Ok(scenario)
}

/// A parsed file that contains schedules.
#[derive(Debug)]
pub enum InputFile {
    /// A scenario, which may contain pinned schedules.
    Scenario(Box<Scenario>),
    /// A schedule file: its path, its contents, and the server version that it records or else the
    /// default version.
    Schedule(String, Box<ScheduleFile>, ServerVersion),
}

/// Reads the scenarios and schedule files in `paths`. Directories are searched for both. Each
/// scenario also gets cases at the isolation `levels`.
///
/// # Errors
/// Returns the diagnostics of all invalid files. Nothing runs if any file is invalid.
pub fn load_schedules(
    paths: &[PathBuf],
    defaults: DefaultVersions,
    levels: &[Isolation],
) -> Result<Vec<InputFile>, Failure> {
    let mut problems = Vec::new();
    let mut loaded = Vec::new();
    for file in expand_paths(paths, &["toml", "schedule"])? {
        match read_input(&file).map(|source| load(source, defaults, levels)) {
            Ok(Ok(file)) => loaded.push(file),
            Ok(Err(error)) => problems.extend(diagnostics(&error)),
            Err(problem) => problems.push(*problem),
        }
    }
    if problems.is_empty() {
        Ok(loaded)
    } else {
        Err(Failure::Files(problems))
    }
}

/// Returns whether a file is a schedule, judging by its first line or its extension. Any other file
/// is a scenario.
fn is_schedule(source: &Source) -> bool {
    source.text.starts_with("rowlock schedule") || has_extension(&*source.path, &["schedule"])
}

fn load(
    source: Source,
    defaults: DefaultVersions,
    levels: &[Isolation],
) -> Result<InputFile, FileError> {
    if is_schedule(&source) {
        let path = source.path.to_string();
        let file = ScheduleFile::parse(source)?;
        let version = defaults.resolve(file.database_name());
        return Ok(InputFile::Schedule(path, Box::new(file), version));
    }
    Ok(InputFile::Scenario(Box::new(Scenario::parse_at_levels(
        source, defaults, levels,
    )?)))
}

/// Expands `paths` into files. A directory contributes its files with one of `extensions`, in
/// sorted order.
///
/// # Errors
/// Fails if a directory cannot be read or has no such file.
pub fn expand_paths(paths: &[PathBuf], extensions: &[&str]) -> Result<Vec<PathBuf>, Failure> {
    let mut out = Vec::new();
    for path in paths {
        if !path.is_dir() {
            out.push(path.clone());
            continue;
        }
        let before = out.len();
        let mut visited = VisitedDirectories::default();
        collect_files(&Project::of(path), path, extensions, &mut visited, &mut out)
            .map_err(|e| unreadable(path, &e))?;
        if out.len() == before {
            let message = format!(
                "no *.{} files found in this directory",
                extensions.join(" or *.")
            );
            let none = Diagnostic::file(path.display().to_string(), message);
            return Err(Failure::Files(vec![none]));
        }
    }
    Ok(out)
}

/// Recursively collects matching files. Skips hidden directories, `target`, and the TOML files of
/// Cargo and Prisma.
fn collect_files(
    project: &Project,
    directory: &Path,
    extensions: &[&str],
    visited: &mut VisitedDirectories,
    out: &mut Vec<PathBuf>,
) -> io::Result<()> {
    let resolve = |path: &Path| {
        let real = project.resolve(path);
        real.map_err(|error| io::Error::other(format!("{}: {error}", path.display())))
    };
    if !visited.enter(&resolve(directory)?) {
        return Ok(());
    }
    let entries: io::Result<Vec<PathBuf>> = fs::read_dir(directory)?
        .map(|entry| Ok(entry?.path()))
        .collect();
    let mut entries = entries?;
    entries.sort();
    for path in entries {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if path.is_dir() {
            if !name.starts_with('.') && name != "target" {
                collect_files(project, &path, extensions, visited, out)?;
            }
        } else if !["Cargo.toml", "migration_lock.toml"].contains(&&*name)
            && has_extension(&path, extensions)
        {
            // A link that leads nowhere is reported when it is read.
            if path.exists() && !resolve(&path)?.is_file() {
                let message = format!("{}: not a regular file", path.display());
                return Err(io::Error::other(message));
            }
            out.push(path);
        }
    }
    Ok(())
}

/// Reads one file.
///
/// # Errors
/// Fails if the file cannot be read, is too large for its `kind` or is not text.
pub fn read_source(file: &Path, kind: FileKind) -> Result<Source, Box<Diagnostic>> {
    let path = file.display().to_string();
    read_text(file, kind).map_err(|error| Box::new(Diagnostic::file(path, error.to_string())))
}

/// Reads SQL from the standard input.
///
/// # Errors
/// Fails if the input is too large, or is not text.
pub fn read_standard_input_sql() -> Result<Source, Failure> {
    match FileKind::Sql.read_text(io::stdin()) {
        Ok(text) => Ok(Source::new("standard input", text)),
        Err(error) => Err(Failure::Usage(format!("standard input: {error}"))),
    }
}

fn read_text(file: &Path, kind: FileKind) -> io::Result<Source> {
    let text = files::read_named(file, kind)?;
    redact::remember(|secrets| secrets.add_text(&text));
    Ok(Source::new(file.display().to_string(), text))
}

/// Returns the SQL in a value of `--setup`, or `None` if the value is a path.
pub fn setup_sql(value: &Path) -> Option<&str> {
    value.to_str().filter(|text| !setup::is_path(text))
}

/// Reads the `values` of `--setup`, which are SQL, files and migrations directories, as one setup that
/// ends with the statements in `rows`. Returns `None` if both lists are empty.
///
/// # Errors
/// Fails if a file cannot be read, if a directory does not contain SQL migrations, if a value has the
/// form of SQL but is also the name of a file, or if the setup is too large.
pub fn read_setup(
    values: &[PathBuf],
    rows: &[String],
    dialect: Dialect,
) -> Result<Option<Setup>, Failure> {
    let mut files = Vec::new();
    let mut loader = setup::Loader::new(dialect);
    for value in values {
        match setup_sql(value) {
            None => files.extend(loader.read(value).map_err(unusable_setup)?),
            Some(name) if value.exists() => {
                return Err(Failure::Usage(format!(
                    "--setup: `{name}` would be run as SQL; to read that path, write `./{name}`"
                )));
            }
            Some(sql) => {
                loader.note_sql(sql);
                files.push(Source::new("--setup", sql));
            }
        }
    }
    files.extend(rows.iter().map(|sql| Source::new("--rows", sql.as_str())));
    let setup = Setup::from_files(&files, dialect);
    if let Some(setup) = &setup {
        let checked = setup.check_size(dialect);
        checked.map_err(|error| Failure::Usage(format!("--setup: {error}")))?;
    }
    Ok(setup)
}

/// Like [`read_setup`], within the memory limit.
pub(crate) fn load_setup(
    values: &[PathBuf],
    rows: &[String],
    dialect: Dialect,
    limits: &Limits,
) -> Result<Option<Setup>, Failure> {
    let values = values.to_vec();
    let rows = rows.to_vec();
    supervise::load(limits, move || read_setup(&values, &rows, dialect))
}

/// Reads an SQL file or the migrations in a directory.
pub fn read_setup_files(path: &Path, dialect: Dialect) -> Result<Vec<Source>, Failure> {
    setup::read(path, dialect).map_err(unusable_setup)
}

fn unusable_setup(error: setup::LoadError) -> Failure {
    let problem = Diagnostic::file(error.path.display().to_string(), error.message);
    Failure::Files(vec![problem])
}

/// Describes an error at byte `at` of a setup, in the file that contains it.
pub fn setup_diagnostic(setup: &Setup, at: Option<usize>, error: &DbError) -> Diagnostic {
    let (source, span) = setup.locate(at);
    Diagnostic {
        source: source.text.to_string(),
        span: Some(span),
        ..Diagnostic::file(&*source.path, error.full_message())
    }
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    let problem = Diagnostic::file(path.display().to_string(), error.to_string());
    Failure::Files(vec![problem])
}

/// Converts each problem in a file into a diagnostic with its location.
pub fn diagnostics(error: &FileError) -> Vec<Diagnostic> {
    // Each diagnostic has a copy of the file, so a huge file gets fewer.
    let count = DIAGNOSED_BYTES_MAX / error.source.text.len().max(1);
    let problems = error.problems.iter().take(count.max(1));
    problems
        .map(|problem| {
            let (source, span) = error.source.excerpt(problem.span.clone());
            Diagnostic {
                path: source.path.to_string(),
                source: source.text.to_string(),
                title: problem.message.clone(),
                span: Some(span),
                label: String::new(),
                help: problem.help.clone(),
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_filter_matches_everything() {
        let filter = CaseFilter::default();
        assert!(filter.includes("", ServerVersion::Sqlite, Isolation::Serializable));
        let filter = CaseFilter {
            variants: vec!["fixed".into()],
            ..CaseFilter::default()
        };
        assert!(!filter.includes("", ServerVersion::Sqlite, Isolation::Serializable));
        assert!(filter.includes("fixed", ServerVersion::Sqlite, Isolation::Serializable));
    }
}
