//! The kinds of faults that a check injects into programs, and the table with the result for each
//! kind.
//!
//! # Adding a kind of fault
//!
//! 1. Add a variant to `FaultKind` and to `FaultKind::ALL`, and add its count to `Bounds`. That
//!    gives the kind a name in `--faults`, a row in the table, its own search and episodes, and a
//!    place in the default of `--handled`. State the new bound in `scope.rs`.
//! 2. Decide whether the search of all orders injects the fault. If it does not, as with an outage,
//!    list the kind in `FaultKind::needs_episodes` and skip the next step.
//! 3. Add a `Choice` in `schedule.rs`, and let the explorer offer and apply it in
//!    `sim/explorer/src/state`. Call `note_fault` there if the fault excuses the repetition of a
//!    job. Map the choice to its row in `fault_of_violation`, in
//!    `pipeline/src/simulation/by_fault.rs`.
//! 4. In `model/episodes/src`, add an `Injection` in `plan.rs`, say in `Sweep::new` how it strikes
//!    at a write or an event, and inject it in `runner/faults.rs`. Count it in `model/src/episodes.rs`.
//!    For a fault with several stages, follow `runner/disruption.rs`.
//! 5. Carry out the fault on both backends of the episodes, which are in
//!    `sim/explorer/src/search/episodes.rs` and `real/src/episodes`. In
//!    `pipeline/src/backend/server_claim.rs`, say in `obstacle` whether a search on a real server
//!    can inject it too, and in `inapplicability` whether it can strike SQLite.
//! 6. In `pipeline/tests/workers`, test a worker that loses a job only under that fault, and its
//!    corrected version. Add one test with a real process too.
//! 7. Describe the kind in `docs/reference/faults.md`, in the help of `--faults`, and in the
//!    packages for Rust, Python and Node.js.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Property;
use crate::inspection::TableState;
use crate::schedule::Event;
use crate::story::JobStory;
use crate::verdict::{Bounds, Violation};

/// The name of the property of a job queue that requires each job to be handled at least once.
pub const NO_JOB_IS_LOST: &str = "no job is lost";

/// The name of the property of a job queue that allows a job to be handled again only after a fault.
pub const ONLY_A_FAULT_REPEATS: &str = "only a fault repeats a job";

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultKind {
    /// A program pauses, or a reply is slow. See [`Bounds::delays`].
    Delay,
    /// A program ends at once, without cleaning up.
    Crash,
    /// A connection breaks during a statement.
    Drop,
    /// The server terminates a session, and its program keeps running.
    Kill,
    /// The database ends all connections of a worker, and refuses its new ones for a while.
    Outage,
    /// A worker gets `SIGTERM`, is killed unless it exits in time, and starts again.
    Shutdown,
    /// The handler of a job fails, because the write of its event returns an error.
    Error,
}

impl FaultKind {
    /// All kinds, in the order in which reports list them.
    pub const ALL: [FaultKind; 7] = [
        FaultKind::Delay,
        FaultKind::Crash,
        FaultKind::Drop,
        FaultKind::Kill,
        FaultKind::Outage,
        FaultKind::Shutdown,
        FaultKind::Error,
    ];

    /// Returns the name of the kind in `--faults`, such as `drop`.
    pub fn name(self) -> &'static str {
        match self {
            FaultKind::Delay => "delay",
            FaultKind::Crash => "crash",
            FaultKind::Drop => "drop",
            FaultKind::Kill => "kill",
            FaultKind::Outage => "outage",
            FaultKind::Shutdown => "shutdown",
            FaultKind::Error => "error",
        }
    }

    /// Returns what a sentence calls one such fault, such as `a dropped connection` or `an outage`.
    pub fn with_article(self) -> &'static str {
        match self {
            FaultKind::Delay => "a delay",
            FaultKind::Crash => "a crash",
            FaultKind::Drop => "a dropped connection",
            FaultKind::Kill => "a terminated session",
            FaultKind::Outage => "an outage",
            FaultKind::Shutdown => "a shutdown",
            FaultKind::Error => "a failing handler",
        }
    }

    /// Returns whether only [episodes](crate::episodes) inject this kind of fault. The search of all
    /// orders leaves it out.
    pub fn needs_episodes(self) -> bool {
        matches!(
            self,
            FaultKind::Outage | FaultKind::Shutdown | FaultKind::Error
        )
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Bounds {
    /// Returns how many faults of a kind each run may have, or `None` if that is the number which
    /// the bare name of the kind stands for in `--faults`.
    fn fault_count(&self, kind: FaultKind) -> Option<u32> {
        let count = match kind {
            FaultKind::Delay => return self.delays,
            FaultKind::Crash => self.crashes,
            FaultKind::Drop => self.drops,
            FaultKind::Kill => self.kills,
            FaultKind::Outage => self.outages,
            FaultKind::Shutdown => self.shutdowns,
            FaultKind::Error => self.errors,
        };
        (count != 1).then_some(count)
    }

    /// Allows `count` faults of a kind in each run. `None` stands for the default, which is one
    /// fault, and for delays [more if that is cheap](Self::delays).
    pub fn allow(&mut self, kind: FaultKind, count: Option<u32>) {
        match kind {
            FaultKind::Delay => self.delays = count,
            FaultKind::Crash => self.crashes = count.unwrap_or(1),
            FaultKind::Drop => self.drops = count.unwrap_or(1),
            FaultKind::Kill => self.kills = count.unwrap_or(1),
            FaultKind::Outage => self.outages = count.unwrap_or(1),
            FaultKind::Shutdown => self.shutdowns = count.unwrap_or(1),
            FaultKind::Error => self.errors = count.unwrap_or(1),
        }
    }

    /// Returns the kinds of faults that these bounds allow.
    pub fn faults(&self) -> Vec<FaultKind> {
        let is_allowed = |kind: &FaultKind| self.fault_count(*kind) != Some(0);
        FaultKind::ALL.into_iter().filter(is_allowed).collect()
    }

    /// Returns whether these bounds allow a fault that [needs episodes](FaultKind::needs_episodes).
    pub fn needs_episodes(&self) -> bool {
        self.faults().into_iter().any(FaultKind::needs_episodes)
    }

    /// Returns these bounds without the kinds of faults for which `is_kept` returns false.
    #[must_use]
    pub fn retaining(&self, is_kept: impl Fn(FaultKind) -> bool) -> Bounds {
        let mut bounds = self.clone();
        for kind in FaultKind::ALL.into_iter().filter(|kind| !is_kept(*kind)) {
            bounds.allow(kind, Some(0));
        }
        bounds
    }

    /// Returns these bounds with exactly the faults of `list`, which is `none`, or has names with
    /// optional counts, as in `delay,crash=2`.
    ///
    /// # Errors
    /// Returns a message for the user if a name is unknown or repeated, or a count is not between 0
    /// and 255. The count of a kind that needs episodes cannot exceed 1.
    pub fn with_faults(&self, list: &str) -> Result<Bounds, String> {
        let mut bounds = self.retaining(|_| false);
        if list.trim() == "none" {
            return Ok(bounds);
        }
        let mut named = Vec::new();
        for item in list.split(',') {
            let (name, count) = item.split_once('=').unzip();
            let name = name.unwrap_or(item).trim();
            let Some(kind) = FaultKind::ALL.into_iter().find(|kind| kind.name() == name) else {
                let all = FaultKind::ALL.map(FaultKind::name).join(",");
                return Err(format!(
                    "`{name}` is not a kind of fault; list some of `{all}`, or write only `none`"
                ));
            };
            if named.contains(&kind) {
                return Err(format!("`{name}` is listed twice"));
            }
            named.push(kind);
            let count = count.map(|count| count.trim().parse::<u8>()).transpose();
            let count =
                count.map_err(|_| format!("expected a number from 0 to 255, as in `{name}=2`"))?;
            if kind.needs_episodes() && count > Some(1) {
                return Err(format!(
                    "a random run has at most one {name}; write `{name}` without a number"
                ));
            }
            bounds.allow(kind, count.map(u32::from));
        }
        Ok(bounds)
    }

    /// Returns the faults of these bounds in the syntax of [`with_faults`](Self::with_faults).
    pub fn fault_list(&self) -> String {
        let item = |kind: FaultKind| match self.fault_count(kind) {
            Some(count) => format!("{kind}={count}"),
            None => kind.to_string(),
        };
        let items = Vec::from_iter(self.faults().into_iter().map(item));
        if items.is_empty() {
            "none".to_owned()
        } else {
            items.join(",")
        }
    }
}

/// How much of a [row](FaultRow) the exhaustive search has covered, from the least to the most.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Orders {
    /// The search has made no run with the row's kind of fault.
    #[default]
    Unsearched,
    /// The search has made such runs, but has not finished.
    Partial,
    /// The search has covered all orders of statements until a worker had woken up this many times.
    UpToWakeups(u32),
    /// The search has covered all orders until the workers stopped. In some of them a job was still
    /// unfinished, and the search does not show whether restarted workers would finish it.
    UntilStopped,
    /// The search has covered all orders within its bounds.
    All,
}

/// A job that was handled again after a fault, which the contract of a job queue allows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repetition {
    /// The shortest pause or slow reply after which a job was repeated, in milliseconds. It is `None` unless
    /// that length was measured, so it is never merely the length of the delay that happened to be injected.
    pub pause_ms: Option<u64>,
    /// One run in which a job was repeated, if one was kept.
    pub example: Option<Box<Violation>>,
}

/// The reaction of a queue to one failure of a job's handler. The variants are ordered from the safest to the least safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailureOutcome {
    /// The job is handled later.
    Retried,
    /// The job is not handled, but the worker commits something other than after a success, such as a
    /// failed state or a dead letter.
    Recorded,
    /// The job was acknowledged before its handler ran, so nothing is committed after the handler.
    NotRetried,
    /// The worker commits the same acknowledgment as after a success.
    TreatedAsSuccess,
}

impl fmt::Display for FailureOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            FailureOutcome::Retried => "retried",
            FailureOutcome::Recorded => "recorded, not retried",
            FailureOutcome::NotRetried => "not retried",
            FailureOutcome::TreatedAsSuccess => "treated as success",
        })
    }
}

/// A run that illustrates a [row](FaultRow). It violates the property of a violated row, and has passed otherwise.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowRun {
    /// The story of one job in the run.
    pub story: JobStory,
    /// The description of the violation. It is empty if the run has passed.
    pub detail: String,
    /// The steps of the run. They are not shown, but reveal which values in the story are secrets.
    pub events: Vec<Event>,
    /// Some states of the tables during the run, which serve the same purpose as `events`.
    pub tables: Vec<TableState>,
}

impl RowRun {
    /// Returns the run of a counterexample, or `None` if that has no story.
    pub fn of(violation: &Violation) -> Option<RowRun> {
        let story = violation.story.as_deref()?.clone();
        let states = violation.trace.iter().flat_map(|trace| &trace.states);
        let mut tables = Vec::new();
        let mut previous = &[][..];
        for state in states {
            let changed = state.tables.iter().filter(|it| !previous.contains(*it));
            tables.extend(changed.cloned());
            previous = &state.tables;
        }
        Some(RowRun {
            story,
            detail: violation.detail.clone(),
            events: violation.schedule.events.clone(),
            tables,
        })
    }
}

/// The subject of a note in a [row](FaultRow). Most notes describe a reaction to the fault that
/// violates no property, but that the author of a worker may not expect. The last nine say why the
/// result of the row is weaker, or [unknown](FaultRow::is_unknown).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RowNote {
    /// `SIGTERM` has ended a worker at once.
    UnhandledSignal,
    /// A worker was killed, because it had not exited in time after `SIGTERM`.
    Killed,
    /// A worker has shut down and left a job claimed, which was taken again later.
    ClaimedJob,
    /// A worker handles jobs again after a lost connection, but has not repeated its `LISTEN`.
    NotListening,
    /// It is unknown whether a worker that has lost a connection still takes jobs.
    UntestedWorker,
    /// The job of a handler whose process was killed has not been retried.
    KilledHandler,
    /// The handler reports its event in a way that Rowlock cannot make fail, so the row is
    /// [inapplicable](FaultRow::is_inapplicable).
    InfallibleHandler,
    /// The database is a file, so the row of a lost connection or a terminated session is
    /// [inapplicable](FaultRow::is_inapplicable).
    NoServer,
    /// The violation needs two faults, of which the second strikes during the recovery from the first. The
    /// row is that of the second fault.
    TwoFaults,
    /// The fault has not struck at the claim, the handler or the acknowledgment of a job, although it is
    /// possible there. These are the *core points*, at which a fault most often loses or repeats a job.
    MissingCorePoints,
    /// An episode with the fault has reached the limit on its steps.
    EndlessEpisode,
    /// A job was unfinished after a simulated day, and the reserve was spent before there was evidence of its
    /// loss. The [run](FaultRow::run) of the row has its story.
    SuspectedLoss,
    /// No commit has followed the handler of a job, and the reserve was too small to show that no worker takes
    /// the job again. That leaves the row without a fault unknown. In another row, a repetition would be excused.
    UnacknowledgedJob,
    /// The writes after a failed handler do not show what became of its job. For example, the job was acknowledged,
    /// but the handler itself may have ignored the error.
    IgnoredFailure,
    /// Later jobs wait behind one that has failed, as they may by design in an ordered queue.
    BlockedQueue,
    /// A job was given up together with one that has failed, as is right if one call of the handler gets both.
    SharedFailure,
    /// The check has moved to a real server, which cannot interrupt a statement, and two workers could race inside
    /// the statement that claims a job. That leaves the row without a fault unknown.
    InnerRace,
    /// A result appeared only in a run that had skipped time, and no run with exact timers has decided it.
    Unwitnessed,
    /// A worker has exited with an error after a statement that may have made it time out, but no fault explains that for certain.
    UnexplainedExit,
}

/// The result of a check under one kind of fault, or without any.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultRow {
    /// The kind of fault, or `None` for the runs without a fault.
    pub fault: Option<FaultKind>,
    /// How much the exhaustive search has covered.
    pub orders: Orders,
    /// The number of [episodes](crate::episodes) in which such a fault has struck.
    pub episodes: u64,
    /// The number of *points* at which episodes can inject the fault. A point is a distinct write or
    /// event of a worker, or for some faults a query before its handler.
    pub points: u64,
    /// The number of those points at which the fault has struck in every way that was planned and possible there.
    pub points_hit: u64,
    /// The repetition of a job, if one was seen and tolerated.
    pub repetition: Option<Repetition>,
    /// The queue's reaction to a handler that has failed. Only the row of [`FaultKind::Error`] has this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<FailureOutcome>,
    /// The property that a run of this row violates, if any.
    pub violated: Option<Property>,
    /// The first note on each subject.
    pub notes: BTreeMap<RowNote, String>,
    /// A run with the result of this row. Such runs are kept only for an HTML report, or for a
    /// [suspected loss](Self::suspected_loss).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<Box<RowRun>>,
}

impl FaultRow {
    /// Returns whether any run had the row's kind of fault.
    pub fn is_checked(&self) -> bool {
        self.orders != Orders::Unsearched || self.episodes > 0 || self.violated.is_some()
    }

    /// Returns whether the row's kind of fault cannot strike these workers. The table is complete without it.
    pub fn is_inapplicable(&self) -> bool {
        let is_reason = |note| matches!(note, &RowNote::InfallibleHandler | &RowNote::NoServer);
        !self.is_checked() && self.notes.keys().any(is_reason)
    }

    /// Returns whether the row has no violation, but its runs do not justify a pass.
    pub fn is_unknown(&self) -> bool {
        let is_reason = |note: &RowNote| match note {
            RowNote::MissingCorePoints
            | RowNote::EndlessEpisode
            | RowNote::SuspectedLoss
            | RowNote::IgnoredFailure
            | RowNote::BlockedQueue
            | RowNote::SharedFailure
            | RowNote::InnerRace
            | RowNote::Unwitnessed
            | RowNote::UnexplainedExit => true,
            RowNote::UnacknowledgedJob => self.fault.is_none(),
            _ => false,
        };
        self.violated.is_none() && self.notes.keys().any(is_reason)
    }

    /// Returns the run in which a job [may have been lost](RowNote::SuspectedLoss), unless the row is violated.
    pub fn suspected_loss(&self) -> Option<&RowRun> {
        let is_suspected = self.is_unknown() && self.notes.contains_key(&RowNote::SuspectedLoss);
        self.run.as_deref().filter(|_| is_suspected)
    }

    /// Returns whether the row rests only on a search that has left out later polls. Such a search
    /// does not see a job repeated once its lease has expired.
    fn may_miss_repetition(&self) -> bool {
        self.fault.is_some()
            && self.is_checked()
            && self.episodes == 0
            && self.orders != Orders::All
    }

    /// Adds a note, unless the row has one on the same subject.
    pub fn add_note(&mut self, subject: RowNote, text: String) {
        self.notes.entry(subject).or_insert(text);
    }

    /// Records a tolerated repetition. The shortest pause and the first example are kept.
    pub fn add_repetition(&mut self, other: Repetition) {
        let own = self.repetition.get_or_insert_default();
        own.pause_ms = own.pause_ms.into_iter().chain(other.pause_ms).min();
        own.example = own.example.take().or(other.example);
    }
}

/// The results of a check of programs, by kind of fault.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultTable {
    /// The rows. The one without a fault is first, and the others are in the order of their kinds.
    pub rows: Vec<FaultRow>,
    /// Whether the contract of a job queue was checked, so that a row can say how often a job is
    /// handled.
    pub has_contract: bool,
}

impl FaultTable {
    /// Returns the row for `fault`, and adds an empty one first if there is none.
    pub fn row(&mut self, fault: Option<FaultKind>) -> &mut FaultRow {
        let found = self.rows.binary_search_by_key(&fault, |row| row.fault);
        let at = found.unwrap_or_else(|at| {
            let row = FaultRow {
                fault,
                ..FaultRow::default()
            };
            self.rows.insert(at, row);
            at
        });
        &mut self.rows[at]
    }

    /// Returns whether a job may be repeated after the fault of `row`, even if no run has shown that.
    ///
    /// A crash just before a job is reported as handled leaves the same rows as a crash just after it. A
    /// queue that recovers the job from the first must therefore repeat it after the second. If crashes at
    /// all points have neither lost nor repeated a job, the episodes have missed the queue's recovery, and
    /// may have missed it after the other faults too.
    pub fn may_hide_repetition(&self, row: &FaultRow) -> bool {
        let has_missed_recovery = self.rows.iter().any(|crashes| {
            crashes.fault == Some(FaultKind::Crash)
                && crashes.points > 0
                && crashes.points_hit == crashes.points
                && crashes.violated.is_none()
                && crashes.repetition.is_none()
        });
        row.may_miss_repetition()
            || row.notes.contains_key(&RowNote::UnacknowledgedJob)
            || (has_missed_recovery && row.fault.is_some() && row.orders != Orders::All)
    }

    /// Adds the results of another stage of the same check. Of two counts of points, the
    /// larger is kept, because both stages may have seen the same points.
    pub fn add(&mut self, other: FaultTable) {
        for other in other.rows {
            let row = self.row(other.fault);
            row.orders = row.orders.max(other.orders);
            row.episodes += other.episodes;
            row.points = row.points.max(other.points);
            row.points_hit = row.points_hit.max(other.points_hit);
            // The run of a violated row must be the one that shows its violation.
            if row.violated.is_none() && (other.violated.is_some() || row.run.is_none()) {
                row.run = other.run;
            }
            row.violated = row.violated.take().or(other.violated);
            row.failure = row.failure.max(other.failure);
            for (subject, text) in other.notes {
                row.add_note(subject, text);
            }
            if let Some(repetition) = other.repetition {
                row.add_repetition(repetition);
            }
            if row.repetition.is_some() || row.violated.is_some() {
                row.notes.remove(&RowNote::UnacknowledgedJob);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_faults_replaces_the_default_and_is_printed_as_it_was_given() {
        for list in [
            "none",
            "delay",
            "delay=1",
            "crash=2,kill",
            "delay,drop",
            "outage,shutdown",
        ] {
            let bounds = Bounds::default().with_faults(list).unwrap();
            assert_eq!(bounds.fault_list(), list);
        }
        let bounds = Bounds::default().with_faults("kill, crash = 2").unwrap();
        let counts = (bounds.delays, bounds.crashes, bounds.drops, bounds.kills);
        assert_eq!(counts, (Some(0), 2, 0, 1));
    }

    #[test]
    fn an_invalid_list_of_faults_is_rejected() {
        for list in [
            "",
            "crashes",
            "none,crash",
            "crash,crash",
            "crash=-1",
            "outage=2",
        ] {
            assert!(Bounds::default().with_faults(list).is_err(), "{list}");
        }
    }
}
