//! Verifies that some shards make up one whole check, and joins their results.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use rowlock_scenarios::files::Project;
use serde_json::{Map, Value};

use super::file::{self, Header};
use super::refuse_real_server;
use crate::run::suite::{Search, SelectedCase};
use crate::run::tasks::{self, Finished};
use crate::run::{CheckOptions, Failure, Suite};

/// The number of missing shards that an error names.
const MISSING_SHOWN: usize = 20;

/// The results of all shards, by the `case` and the `part` of their task.
type Results = BTreeMap<(usize, usize), Finished>;

/// The results of all shards of one check.
#[derive(Debug)]
pub struct Shards {
    header: Header,
    results: Results,
}

impl Shards {
    /// Reads the files of the shards, in any order.
    ///
    /// # Errors
    /// Fails if a shard is missing, repeated, damaged or from another check.
    pub fn read(files: &[PathBuf]) -> Result<Shards, Failure> {
        let (header, results) = read_all(files)?;
        Ok(Shards { header, results })
    }

    /// Returns the paths that the shards loaded their scenarios from.
    ///
    /// # Errors
    /// Fails if one is outside the project of the working directory.
    pub fn paths(&self) -> Result<Vec<PathBuf>, Failure> {
        let paths = self.header.identity.paths.iter();
        let paths: Vec<PathBuf> = paths.map(PathBuf::from).collect();
        require_in_project(&paths)?;
        Ok(paths)
    }

    /// Decodes the [options](super::Job::options) that the shards recorded.
    ///
    /// # Errors
    /// Fails if they do not fit `T`.
    pub fn options<T: serde::de::DeserializeOwned>(&self) -> Result<T, Failure> {
        let options: Map<String, Value> = self.header.identity.options.clone();
        serde_json::from_value(Value::Object(options))
            .map_err(|error| Failure::Usage(file::other_build(&error)))
    }

    /// Gives the results to a suite, whose [`run`](Suite::run) then reports them instead of
    /// searching. The suite must have the options that the shards searched with.
    ///
    /// # Errors
    /// Fails if the cases of the suite are not those that the shards checked.
    pub fn merge_into(self, suite: &mut Suite<'_>) -> Result<(), Failure> {
        let cases = suite.cases();
        let config = suite.config;
        refuse_real_server(config)?;
        if let Some(path) = first_difference(&self.header.identity.files, &file::digests(&cases)) {
            return Err(Failure::Usage(format!(
                "{path} is not what the shards checked: the file, its setup or its server version \
                 was changed, or it was added or cannot be loaded here; merge with the same files \
                 that the shards had"
            )));
        }
        if config.confirm && !config.explore.allow_programs && suite.has_programs() {
            let message = "--confirm runs the programs of the scenarios; add --allow-programs";
            return Err(Failure::Usage(message.to_owned()));
        }
        let searches = join(&cases, self.results, self.header.shard.count.into(), config)?;
        suite.merged = Some(searches);
        Ok(())
    }
}

/// Fails if a shard names a scenario outside the project of the working directory.
fn require_in_project(paths: &[PathBuf]) -> Result<(), Failure> {
    let project = Project::of(Path::new("."));
    for path in paths {
        // A missing file is reported when it is loaded, as it was in the shards.
        if let Err(error) = project.resolve(path)
            && error.kind() == std::io::ErrorKind::PermissionDenied
        {
            return Err(Failure::Usage(format!("{}: {error}", path.display())));
        }
    }
    Ok(())
}

/// Reads the files, and verifies that they are all the shards of one check. Returns the header of
/// the first.
fn read_all(paths: &[PathBuf]) -> Result<(Header, Results), Failure> {
    let mut first: Option<(&Path, Header)> = None;
    let mut seen = BTreeMap::new();
    let mut results = Results::new();
    for path in paths {
        let refuse = |reason: String| Failure::Usage(format!("{}: {reason}", path.display()));
        let (header, found) = file::read(path).map_err(refuse)?;
        if let Some((other, expected)) = &first
            && let Some(difference) = difference(&header, expected)
        {
            let other = other.display();
            return Err(refuse(format!(
                "this shard is from another check than {other}: {difference}"
            )));
        }
        let shard = header.shard;
        if let Some(other) = seen.insert(shard.number, path) {
            return Err(refuse(format!(
                "shard {}/{} was given twice, also as {}",
                shard.number,
                shard.count,
                other.display()
            )));
        }
        results.extend(found);
        first.get_or_insert((path, header));
    }
    let (_, header) =
        first.ok_or_else(|| Failure::Usage("there is no shard to merge".to_owned()))?;
    let count = header.shard.count;
    let missing = (1..=count).filter(|number| !seen.contains_key(number));
    let mut missing: Vec<String> = missing.map(|n| format!("{n}/{count}")).collect();
    if missing.len() > MISSING_SHOWN {
        let rest = missing.split_off(MISSING_SHOWN).len();
        missing.push(format!("and {rest} more"));
    }
    match &missing[..] {
        [] => Ok((header, results)),
        [one] => Err(Failure::Usage(format!(
            "shard {one} is missing; pass the files of all shards"
        ))),
        all => Err(Failure::Usage(format!(
            "missing shards: {}; pass the files of all shards",
            all.join(", ")
        ))),
    }
}

/// Describes how the check of a shard differs from the `expected` one, if it does.
fn difference(header: &Header, expected: &Header) -> Option<String> {
    let count = header.shard.count;
    let other_count = expected.shard.count;
    if count != other_count {
        return Some(format!("it is one of {count} shards, not of {other_count}"));
    }
    let own = &header.identity;
    let other = &expected.identity;
    if own.paths != other.paths {
        let own = own.paths.join(" ");
        let other = other.paths.join(" ");
        return Some(format!("it checked `{own}`, not `{other}`"));
    }
    let mut names = own.options.keys().chain(other.options.keys());
    if let Some(name) = names.find(|name| own.options.get(*name) != other.options.get(*name)) {
        let dashes = if name.starts_with("ROWLOCK") {
            ""
        } else {
            "--"
        };
        let [own, other] = [own, other].map(|identity| match identity.options.get(name) {
            None | Some(Value::Null) => "unset".to_owned(),
            Some(Value::String(text)) => text.clone(),
            Some(value) => value.to_string(),
        });
        return Some(format!("{dashes}{name} is {own}, not {other}"));
    }
    let path = first_difference(&own.files, &other.files)?;
    Some(format!(
        "they differ in {path}, its setup or its server version"
    ))
}

/// Compares two lists of paths and digests, and returns a path in which they differ.
fn first_difference(a: &[(String, String)], b: &[(String, String)]) -> Option<String> {
    if a == b {
        return None;
    }
    let mut all = a.iter().chain(b);
    let unmatched = all.clone().find(|f| !a.contains(f) || !b.contains(f));
    Some(unmatched.or_else(|| all.next())?.0.clone())
}

/// Returns the search of each case.
///
/// # Errors
/// Fails if a task has no result.
fn join(
    cases: &[&SelectedCase<'_>],
    mut results: Results,
    shards: usize,
    config: &CheckOptions,
) -> Result<Vec<Search>, Failure> {
    let mut searches: Vec<Search> = cases.iter().map(|_| None).collect();
    for tasks in tasks::divide(cases, config, shards).chunk_by(|a, b| a.case == b.case) {
        let case = tasks[0].case;
        let mut parts = Vec::new();
        for task in tasks {
            let Some(result) = results.remove(&(case, task.part)) else {
                let named = &cases[case].named;
                return Err(Failure::Usage(format!(
                    "the shards have no result for {}, {}; run them again with the same files and \
                     the same build of Rowlock",
                    named.file,
                    named.label()
                )));
            };
            parts.push(result);
        }
        searches[case] = Some(tasks::join(parts));
    }
    Ok(searches)
}
