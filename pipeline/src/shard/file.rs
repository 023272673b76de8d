//! The file of a shard. It consists of:
//!
//! 1. a line with [`SIGNATURE`] and the version of Rowlock;
//! 2. a line with the [`Header`] as JSON;
//! 3. the results as MessagePack, which unlike JSON can hold every floating-point value;
//! 4. the XXH3-128 checksum of all that.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rowlock_explorer::PlanLog;
use rowlock_model::inspection::Trace;
use rowlock_scenarios::files::{FileKind, read_named_bytes, require_regular};
use rowlock_scenarios::source::Source;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::Shard;
use crate::output::file::{self, Access};
use crate::report::Diagnostic;
use crate::run::suite::SelectedCase;
use crate::run::tasks::{Finished, Task};
use crate::run::{Case, CaseOutcome, Failure, Outlines, Rejected};
use crate::saved_order::Conditions;
use crate::{Exploration, Note, Violation};

const SIGNATURE: &str = "rowlock shard ";
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The inputs and options of a shard.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) shard: Shard,
    pub(super) identity: Identity,
}

/// Identifies a check. All its shards have the same identity.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Identity {
    /// The paths on the command line.
    pub(super) paths: Vec<String>,
    /// See [`super::Job::options`].
    pub(super) options: Map<String, Value>,
    /// See [`digests`].
    pub(super) files: Vec<(String, String)>,
}

impl Identity {
    pub(super) fn new(
        paths: &[PathBuf],
        options: Map<String, Value>,
        cases: &[&SelectedCase<'_>],
    ) -> Identity {
        Identity {
            paths: paths.iter().map(|p| p.display().to_string()).collect(),
            options,
            files: digests(cases),
        }
    }
}

/// Returns the path of each scenario that has selected cases, with a digest of its text and of the
/// name, server version, setup and SQL files of those cases.
pub(super) fn digests(cases: &[&SelectedCase<'_>]) -> Vec<(String, String)> {
    let files = cases.chunk_by(|a, b| std::ptr::eq(a.scenario, b.scenario));
    let digest = |cases: &[&SelectedCase<'_>]| {
        let mut hasher = Xxh3::new();
        let mut add = |text: &str| hasher.update(&xxh3_128(text.as_bytes()).to_le_bytes());
        let source = &cases[0].scenario.source;
        add(&source.text);
        for SelectedCase { case, named, .. } in cases {
            add(&named.label());
            add(&case.version.to_string());
            add(case.setup.as_ref().map_or("", |setup| &setup.text));
            let early = case.setup_steps.iter().filter_map(|step| step.script());
            early.for_each(|script| add(&script.text));
            sql_files(case).for_each(|file| add(&file.text));
        }
        let digest = format!("{:032x}", hasher.digest128());
        (source.path.to_string(), digest)
    };
    files.map(digest).collect()
}

/// Iterates over the `sql_file` of each step that is from one.
fn sql_files(case: &Case) -> impl Iterator<Item = &Source> {
    let steps = case.processes.iter().flat_map(|process| process.steps());
    steps.filter_map(|step| Some(&step.origin.as_ref()?.0))
}

/// Returns the files that `cases` were read from.
pub(super) fn input_paths<'a>(cases: &[&SelectedCase<'a>]) -> BTreeSet<&'a str> {
    let sources = cases.iter().flat_map(|selected| {
        let setup = selected
            .case
            .setup_scripts()
            .flat_map(|setup| setup.sources());
        let files = sql_files(selected.case);
        setup.chain(files).chain([&selected.scenario.source])
    });
    sources.map(|source| &*source.path).collect()
}

/// The stored form of a task's result.
#[derive(Serialize, Deserialize)]
struct Record {
    case: usize,
    part: usize,
    #[serde(with = "StoredOutcome")]
    outcome: CaseOutcome,
    rejected: Rejected,
    outlines: Outlines,
    conditions: Conditions,
    #[serde(default)]
    steps: u64,
    /// The traces of the [`counterexamples`], which their own serialization omits.
    traces: Vec<Option<Box<Trace>>>,
    plans: PlanLog,
    elapsed: Duration,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "CaseOutcome")]
#[expect(clippy::large_enum_variant, reason = "this type is never instantiated")]
enum StoredOutcome {
    Done(Exploration, Vec<Note>),
    Unsupported(#[serde(with = "StoredDiagnostic")] Diagnostic),
    Invalid(#[serde(with = "StoredDiagnostic")] Diagnostic),
    Internal(#[serde(with = "StoredDiagnostic")] Diagnostic),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Diagnostic")]
struct StoredDiagnostic {
    path: String,
    source: String,
    title: String,
    span: Option<Range<usize>>,
    label: String,
    help: Option<String>,
}

fn counterexamples(outcome: &mut CaseOutcome) -> Vec<&mut Violation> {
    let CaseOutcome::Done(
        Exploration {
            verdict,
            others,
            plans,
            ..
        },
        _,
    ) = outcome
    else {
        return Vec::new();
    };
    verdict
        .violation_mut()
        .into_iter()
        .chain(others)
        .chain(&mut plans.warnings)
        .collect()
}

fn unwritable(path: &Path, error: &dyn std::fmt::Display) -> Failure {
    Failure::Io(format!("{}: {error}", path.display()))
}

/// Replaces the file at `path` with a stub that `rowlock merge` rejects. If the shard does not
/// finish, the results of an earlier run then cannot be merged by mistake. This also detects a
/// wrong path before the searches start.
pub(super) fn reserve(path: &Path) -> Result<(), Failure> {
    if file::is_stream(path) {
        return Ok(());
    }
    let mut start = Vec::new();
    if path.is_file() {
        let length = SIGNATURE.len() as u64;
        fs::File::open(path)
            .and_then(|file| file.take(length).read_to_end(&mut start))
            .map_err(|error| unwritable(path, &error))?;
    }
    if !SIGNATURE.as_bytes().starts_with(&start) {
        return Err(Failure::Usage(format!(
            "--shard-file {}: this file exists and was not written by a shard; name another file, or \
             delete this one",
            path.display()
        )));
    }
    let content = format!("{SIGNATURE}{VERSION}\n");
    file::replace(path, content.as_bytes(), Access::Default).map_err(|e| unwritable(path, &e))
}

/// Writes the results of a shard. Secrets are not masked, because a counterexample must keep its
/// exact SQL. If the file contains a password, it is therefore made readable only by its owner.
pub(super) fn write(
    path: &Path,
    header: &Header,
    results: Vec<(Task, Finished)>,
) -> Result<(), Failure> {
    let record = |(task, mut result): (Task, Finished)| Record {
        case: task.case,
        part: task.part,
        traces: counterexamples(&mut result.outcome)
            .into_iter()
            .map(|violation| violation.trace.take())
            .collect(),
        outcome: result.outcome,
        rejected: result.rejected,
        outlines: result.outlines,
        conditions: result.conditions,
        steps: result.steps,
        plans: result.plans,
        elapsed: result.elapsed,
    };
    let records: Vec<Record> = results.into_iter().map(record).collect();
    let header = serde_json::to_string(header).map_err(|error| unwritable(path, &error))?;
    let mut bytes = format!("{SIGNATURE}{VERSION}\n{header}\n").into_bytes();
    rmp_serde::encode::write_named(&mut bytes, &records).map_err(|e| unwritable(path, &e))?;
    let access = if crate::sanitize::has_password(&String::from_utf8_lossy(&bytes)) {
        Access::Owner
    } else {
        Access::Default
    };
    bytes.extend(xxh3_128(&bytes).to_le_bytes());
    file::replace(path, &bytes, access).map_err(|error| unwritable(path, &error))
}

/// The results of a shard, each with the `case` and the `part` of its [`Task`].
pub(super) type Results = Vec<((usize, usize), Finished)>;

/// Reads a file. The error describes what is wrong with it.
pub(super) fn read(path: &Path) -> Result<(Header, Results), String> {
    let bytes = require_regular(path).and_then(|()| read_named_bytes(path, FileKind::Report));
    let bytes = bytes.map_err(|error: io::Error| error.to_string())?;
    if !bytes.starts_with(SIGNATURE.as_bytes()) && !SIGNATURE.as_bytes().starts_with(&bytes) {
        return Err("this file was not written by `rowlock check --shard`".to_owned());
    }
    let damaged = || {
        "the file is truncated or damaged, or its shard did not finish; run that shard again"
            .to_owned()
    };
    let (first, _) = split_line(&bytes).ok_or_else(damaged)?;
    let version = String::from_utf8_lossy(&first[SIGNATURE.len()..]);
    if version != VERSION {
        return Err(format!(
            "this shard is from Rowlock {version}, but this is Rowlock {VERSION}; use the same \
             version for the shards and the merge"
        ));
    }
    let (content, _) = bytes
        .split_last_chunk()
        .filter(|(content, checksum)| xxh3_128(content).to_le_bytes() == **checksum)
        .ok_or_else(damaged)?;
    let (header, records) = split_line(content)
        .and_then(|(_, rest)| split_line(rest))
        .ok_or_else(damaged)?;
    let header = serde_json::from_slice(header).map_err(|error| other_build(&error))?;
    let records: Vec<Record> = rmp_serde::from_slice(records).map_err(|e| other_build(&e))?;
    let result = |mut record: Record| {
        let violations = counterexamples(&mut record.outcome).into_iter();
        for (violation, trace) in violations.zip(record.traces) {
            violation.trace = trace;
        }
        let finished = Finished {
            outcome: record.outcome,
            rejected: record.rejected,
            outlines: record.outlines,
            conditions: record.conditions,
            steps: record.steps,
            plans: record.plans,
            elapsed: record.elapsed,
        };
        ((record.case, record.part), finished)
    };
    Ok((header, records.into_iter().map(result).collect()))
}

/// Describes a file that is intact but cannot be decoded.
pub(super) fn other_build(error: &dyn std::fmt::Display) -> String {
    format!(
        "the shard is from another build of Rowlock ({error}); use the same build for the shards and the merge"
    )
}

fn split_line(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = bytes.iter().position(|byte| *byte == b'\n')?;
    Some((&bytes[..end], &bytes[end + 1..]))
}
