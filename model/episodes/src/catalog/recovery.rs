//! Finds the *recovery points*: the writes that the workers commit only after a fault.
//!
//! The code that recovers a job runs rarely, and no episode without a fault reaches it. If it takes several
//! commits, a crash between them can leave the job in a state from which nothing recovers it. The sweep of
//! crashes therefore repeats the fault that has revealed such a write, and lets its worker crash just after it.
//! The worker also crashes just before it, since a recovery can begin with a write that occurs without a fault too, as
//! when a reaper deletes the row of an idle worker.

use std::collections::{BTreeMap, BTreeSet};

use super::{AimedFault, Catalog};
use crate::history::{Entry, EventRole, History, Record};
use crate::plan::{Action, Injection, Place, PlaceKind, Plan};
use crate::roster::Roster;
use crate::time::NOTABLE_LATENESS;

/// How promising a recovery point is, from the most to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Whether the worker waits before its next commit. If not, the write is probably only half of a change.
    is_last: bool,
    /// Whether the first fault has struck no job. The write may then belong to a job that an earlier episode has left.
    has_missed_job: bool,
    /// Whether the first fault is no crash. Its worker may then still finish the job, and so hide a broken recovery.
    may_survive: bool,
    /// The number of steps of the budget that the episode has taken.
    steps: u64,
}

/// The writes that the episodes of a check have seen with and without a fault.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recoveries {
    /// The writes that occur without a fault.
    routine: BTreeSet<Place>,
    /// The writes that have followed a fault while a job was not handled yet, each with that fault.
    after_fault: BTreeMap<Place, (Rank, AimedFault)>,
}

/// A commit of a worker in an episode.
struct Commit {
    worker: usize,
    place: Place,
    /// How often the workers had waited before it.
    waits: usize,
    /// Whether a job of the episode had not been reported as handled.
    has_open_job: bool,
    /// Whether a job was open when the workers last waited. Its acknowledgment may then still be outstanding.
    had_open_job: bool,
    /// Whether a fault had struck, or a timer had been notably late while a job was open.
    is_disturbed: bool,
}

/// Returns the commits among the `entries` of one episode.
fn commits(entries: &[Entry], roster: &Roster) -> Vec<Commit> {
    let mut commits = Vec::new();
    let mut sender = None;
    let mut waits = 0;
    let mut open_jobs: usize = 0;
    let mut had_open_job = false;
    let mut is_disturbed = false;
    for entry in entries {
        match entry.record {
            Record::JobBegun => open_jobs += 1,
            Record::Event {
                role: EventRole::Handled,
                ..
            } => open_jobs = open_jobs.saturating_sub(1),
            Record::FaultBegan { .. } => is_disturbed = true,
            Record::Waited { late, .. } => {
                waits += 1;
                had_open_job = open_jobs > 0;
                is_disturbed |= had_open_job && late >= NOTABLE_LATENESS;
            }
            Record::Statement { worker, .. } => sender = Some((entry.steps, worker)),
            Record::Committed {
                statement: Some((site, previous)),
                ..
            } => {
                let sender = sender.filter(|(step, _)| *step == entry.steps);
                commits.extend(sender.map(|(_, worker)| Commit {
                    worker,
                    place: Place {
                        program: roster.program(worker),
                        site,
                        previous,
                        kind: PlaceKind::Write,
                    },
                    waits,
                    has_open_job: open_jobs > 0,
                    had_open_job,
                    is_disturbed,
                }));
            }
            _ => {}
        }
    }
    commits
}

impl Recoveries {
    /// Learns from the `entries` of an episode in a run without faults. Late timers can let the lease of an open
    /// job expire, so the writes after those do not count as routine.
    pub(crate) fn add_routine(&mut self, entries: &[Entry], roster: &Roster) {
        let mut commits = commits(entries, roster);
        commits.retain(|commit| !(commit.is_disturbed && commit.had_open_job));
        self.routine
            .extend(commits.iter().map(|commit| commit.place));
    }

    /// Learns from the latest episode of `history`, which has had the fault `cause` and has taken `steps` steps
    /// of the budget. A crash after the last handler could lose no job, so the writes after that do not count.
    pub(crate) fn add_episode(
        &mut self,
        history: &History,
        roster: &Roster,
        cause: AimedFault,
        steps: u64,
    ) {
        let commits = commits(history.last_episodes(1), roster);
        let has_met_job = history
            .summary()
            .own_faults()
            .iter()
            .any(|it| it.has_met_job);
        for (at, commit) in commits.iter().enumerate() {
            if commit.is_disturbed && commit.has_open_job {
                let mut round = commits[at + 1..]
                    .iter()
                    .take_while(|it| it.waits == commit.waits);
                let is_last = !round.any(|later| later.worker == commit.worker);
                let rank = Rank {
                    is_last,
                    has_missed_job: !has_met_job,
                    may_survive: cause.fault.injection != Injection::Crash,
                    steps,
                };
                self.offer(commit.place, rank, cause);
            }
        }
    }

    fn offer(&mut self, place: Place, rank: Rank, cause: AimedFault) {
        if self
            .after_fault
            .get(&place)
            .is_none_or(|(known, _)| rank < *known)
        {
            self.after_fault.insert(place, (rank, cause));
        }
    }

    /// Adds the writes that `other` knows.
    pub(crate) fn merge(&mut self, other: Recoveries) {
        self.routine.extend(other.routine);
        for (place, (rank, cause)) in other.after_fault {
            self.offer(place, rank, cause);
        }
    }

    /// Returns the recovery points with the faults that have revealed them, beginning with the most promising.
    pub(crate) fn points(&self) -> Vec<(Place, AimedFault)> {
        let mut points = Vec::from_iter(&self.after_fault);
        points.retain(|(place, _)| !self.routine.contains(place));
        points.sort_by_key(|(_, (rank, _))| *rank);
        Vec::from_iter(
            points
                .into_iter()
                .map(|(place, (_, cause))| (*place, *cause)),
        )
    }
}

impl Catalog {
    /// Returns the plan with `jobs` jobs that injects `cause`, which has revealed a recovery point, and then `second`.
    pub(crate) fn after_fault(
        &mut self,
        jobs: usize,
        cause: AimedFault,
        second: AimedFault,
    ) -> Plan {
        let mut plan = self.faulty(jobs, cause);
        plan.rules
            .push(second.trigger.then(Action::Inject(second.fault)));
        plan
    }
}
