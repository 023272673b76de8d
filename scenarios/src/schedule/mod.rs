//! Schedule files: a human-readable text format for one schedule and everything needed to replay
//! it.
//!
//! The format is described in `docs/reference/formats.md`. Every value round-trips exactly, so a
//! schedule can be stored, shared and replayed without the program that produced it.

mod literal;
mod read;
mod write;

use std::sync::Arc;

use rowlock_model::finding::{Finding, FindingKind};
use rowlock_model::schedule::{Granularity, Schedule};
use rowlock_model::server_id::ServerIdKind;
use rowlock_model::verdict::Bounds;
use rowlock_model::{DatabaseName, Dialect, Isolation, Outcome, ServerVersion};

use crate::format::LaterVersion;
use crate::scenario::is_label;
use crate::source::{FileError, Source};

/// The first line of a schedule file, up to the version of its format.
const HEADER: &str = "rowlock schedule ";

/// The name of the `with` header that lists the events whose queries use no table, sequence or lock,
/// counted from 1. In their results, a replay accepts other OIDs and other descriptions of the server.
pub const LOCAL_QUERIES: &str = "local-queries";

/// A schedule, with the database setup and process definitions needed to replay it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduleFile {
    /// The title of the scenario, or empty.
    pub title: Arc<str>,
    /// The path of the scenario file as it was given to `check`, or empty.
    pub scenario: Arc<str>,
    /// The variant of the scenario, or empty for the top level.
    pub variant: Arc<str>,
    /// The violated property, or empty if the schedule is not a counterexample.
    pub property: Arc<str>,
    /// The kind of the finding, if a built-in check has one.
    pub kind: Option<FindingKind>,
    /// A description of the violation.
    pub detail: Arc<str>,
    /// The property's query, if it is one that must return no rows. A replay runs it at the end of
    /// the schedule.
    pub check: Option<Arc<str>>,
    /// The database.
    pub database: Dialect,
    /// The version on which the schedule was found, if the file records it.
    pub version: Option<ServerVersion>,
    /// The default isolation level of the sessions.
    pub isolation: Isolation,
    /// The faults that the exploration was allowed to inject.
    pub bounds: Bounds,
    /// Whether the schedule preempts statements.
    pub granularity: Granularity,
    /// The number of server connections in the pooler, or 0 for no pooler.
    pub pooler: u8,
    /// Whether `UPDATE` reports matched rather than changed rows on MySQL and MariaDB.
    pub found_rows: bool,
    /// The processes, indexed by process ID.
    pub processes: Vec<ScheduleProcess>,
    /// The script that creates the initial state.
    pub setup: Option<Arc<str>>,
    /// The sequence of events.
    pub schedule: Schedule,
    /// The indices of the events that are relevant to the violation, in ascending order.
    pub relevant_events: Vec<usize>,
    /// The server-assigned session and transaction IDs that occur in arguments and results. They
    /// differ on every server.
    pub server_ids: Vec<(ServerIdKind, i64)>,
    /// The names and values of the `with` headers, such as `seed` and `1`. They state the conditions
    /// under which external programs repeat the schedule, and are empty for a schedule of SQL steps.
    pub conditions: Vec<(String, String)>,
}

/// A process declared in a schedule file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduleProcess {
    /// The label of the process.
    pub label: Arc<str>,
    /// The number of sessions that are open at the start.
    pub sessions: u8,
    /// The isolation level, if it differs from the schedule's default.
    pub isolation: Option<Isolation>,
    /// The offset of the process's clock ahead of the server's, in microseconds.
    pub skew_micros: i64,
    /// A script to run on each session after it is opened.
    pub connect: Option<Arc<str>>,
}

/// Returns the label of a session's process, such as `worker` for `worker/2`.
pub(crate) fn process_of(session: &str) -> &str {
    session.rsplit_once('/').map_or(session, |(base, _)| base)
}

/// Returns `file` with a valid label for each process that has none, so that it can be read back.
/// Only Rust code can give a process such a name.
pub fn with_valid_labels(file: &ScheduleFile) -> ScheduleFile {
    let mut valid = file.clone();
    for at in 0..valid.processes.len() {
        let name = &valid.processes[at].label;
        if is_label(name) {
            continue;
        }
        let mut label = name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', "_");
        if !is_label(&label) {
            label.insert(0, 'p');
        }
        while valid.processes.iter().any(|p| *p.label == label) {
            label.push('_');
        }
        valid.processes[at].label = label.into();
    }
    let rename = |actor: &str| match file.process_index(actor) {
        Some(at) => {
            let session = &actor[file.processes[at].label.len()..];
            format!("{}{session}", valid.processes[at].label)
        }
        None => actor.to_owned(),
    };
    for event in &mut valid.schedule.events {
        event.actor = rename(&event.actor).into();
        if let Some(Outcome::Waits(blockers)) = &mut event.outcome {
            *blockers = blockers.iter().map(|blocker| rename(blocker)).collect();
            blockers.sort();
        }
    }
    valid
}

impl ScheduleFile {
    /// Returns the value of the `with` header of this name.
    pub(crate) fn condition(&self, name: &str) -> Option<&str> {
        let found = self.conditions.iter().find(|(key, _)| key == name);
        found.map(|(_, value)| value.as_str())
    }

    /// Returns whether [`LOCAL_QUERIES`] lists the event with the index `at`.
    pub(crate) fn is_local_query(&self, at: usize) -> bool {
        let listed = self.condition(LOCAL_QUERIES).unwrap_or_default();
        listed.split(' ').any(|number| number.parse() == Ok(at + 1))
    }

    /// Returns whether the file has the results that programs got from a real server.
    pub fn is_from_real_server(&self) -> bool {
        matches!(self.condition("stage"), Some("server" | "server-episodes"))
    }

    /// Returns the finding that the schedule shows. The file does not record its subjects.
    pub fn finding(&self) -> Option<Finding> {
        self.kind.map(Finding::of)
    }

    /// Returns the name of the database, with its version if the file records one.
    pub fn database_name(&self) -> DatabaseName {
        DatabaseName::new(self.database, self.version)
    }

    /// Parses a schedule file.
    ///
    /// # Errors
    /// Returns the first problem in the file, with its location.
    pub fn parse(source: Source) -> Result<ScheduleFile, FileError> {
        read::schedule(&source).map_err(|problem| FileError::new(source, vec![problem]))
    }

    /// Checks only the version of the schedule file with this `text`.
    ///
    /// # Errors
    /// Fails if that version is later than this release knows.
    pub fn reject_later(text: &str) -> Result<(), LaterVersion> {
        read::reject_later(text)
    }

    /// Returns the default session number for a session label. Sessions that are open at the start
    /// are numbered in process order.
    fn default_session(&self, actor: &str) -> Option<u8> {
        let (label, number) = match actor.rsplit_once('/') {
            Some((label, number)) => (label, number.parse::<u8>().ok()?),
            None => (actor, 1),
        };
        let process = self.process_index(label)?;
        let before: usize = self.processes[..process]
            .iter()
            .map(|p| usize::from(p.sessions))
            .sum();
        u8::try_from(before + usize::from(number.checked_sub(1)?)).ok()
    }

    /// Returns the index of the process that a process label or session label belongs to.
    fn process_index(&self, actor: &str) -> Option<usize> {
        let find = |label: &str| self.processes.iter().position(|p| *p.label == *label);
        find(actor).or_else(|| find(process_of(actor)))
    }
}

/// The headers that list [`ScheduleFile::server_ids`].
const ID_HEADERS: [(&str, ServerIdKind); 2] = [
    ("process-ids", ServerIdKind::Process),
    ("transaction-ids", ServerIdKind::Transaction),
];

/// The keywords that identify the kind of an event. A name that equals one of them must be quoted.
mod verb {
    pub(super) const RESUMES: &str = "resumes";
    pub(super) const CONTINUES: &str = "continues";
    pub(super) const ROUTED: &str = "routed";
    pub(super) const DEADLOCK: &str = "deadlock";
    pub(super) const TIMER: &str = "timer";
    pub(super) const CRASH: &str = "crash";
    pub(super) const NOTICED: &str = "noticed";
    pub(super) const KILLED: &str = "killed";
    pub(super) const LATE: &str = "late";
    pub(super) const SCRIPT: &str = "script";
    pub(super) const LOST: &str = "lost";
    pub(super) const CANCELLED: &str = "cancelled";

    pub(super) const ALL: [&str; 12] = [
        RESUMES, CONTINUES, ROUTED, DEADLOCK, TIMER, CRASH, NOTICED, KILLED, LATE, SCRIPT, LOST,
        CANCELLED,
    ];
}
