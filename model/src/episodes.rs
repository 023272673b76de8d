//! Types for the episodes, the stage of a check that runs programs under random schedules. That stage
//! covers what the exhaustive search leaves out, such as the later polls of a worker. The JSON key for this
//! stage is `live`, and the types that are stored under it begin with that word.
//!
//! The workers start once, and handle many jobs under a seeded random scheduler that also injects
//! faults. An *episode* adds a few jobs, usually injects at most one fault, and lasts until the jobs
//! are done. A *series* is a sequence of episodes after one start of the workers, all with the same kind
//! of fault. It depends only on the seed, its own number and its budget, so it can be repeated alone.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::client_action::ClientAction;
use crate::inconclusive::QueryCoverage;
use crate::schedule::Event;
use crate::scope::{counted, duration_text};

/// The placeholder in the user's statement or command for adding a job. It is replaced by the
/// number of the job, counted from 1.
pub const JOB_PLACEHOLDER: &str = "{n}";

/// The name of the process that adds the jobs. It is also the name of the event that monitors
/// receive for each new job, whose value is the number of the job as text.
pub const ENQUEUE: &str = "enqueue";

/// Returns the number of the job that [commits late](ClientAction::HoldCommit), if the producer's `event` belongs
/// to it. Such a job has a session of its own, which is still in use after the next job has begun. The latest
/// such job among the `events` of the run counts.
pub fn late_job<'a>(
    event: &Event,
    events: impl DoubleEndedIterator<Item = &'a Event>,
) -> Option<u32> {
    if *event.actor == *ENQUEUE {
        return None;
    }
    events.rev().find_map(|other| match other.action() {
        Some(ClientAction::HoldCommit(job)) => Some(*job),
        _ => None,
    })
}

/// The parameters of the episodes of a check, which run workers that never exit under random
/// schedules and faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveScope {
    /// The seed of all random decisions.
    pub seed: u64,
    /// The number of the only series that was run, counted from 1, or `None` if the verdict covers
    /// all of them. A series is a sequence of episodes (random batches of jobs and faults) after
    /// one start of the workers.
    pub series: Option<u32>,
}

/// Statistics on the jobs, events and injected faults of the [episodes](crate::episodes) of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveCounts {
    /// The number of episodes (random batches of jobs and faults) that have ended, or have violated
    /// a property.
    pub episodes: u64,
    /// The number of *rounds*. A round is one advance of the clock, with everything that it wakes.
    pub rounds: u64,
    /// The number of jobs that were enqueued.
    pub jobs: u64,
    /// The number of events and calls to services that show work on a job.
    pub events: u64,
    /// The names of the properties for which an event that they count has occurred.
    pub counted: BTreeSet<String>,
    /// For each property that is a query, what the workers have done to the tables that it reads.
    pub queries: Vec<QueryCoverage>,
    /// Whether a worker has committed changes after the arrival of a job, in a transaction that tried
    /// to write a table which the query of a `never` property reads. This shows that a job was
    /// handled.
    pub has_checked_commit: bool,
    /// The number of episodes (random batches of jobs and faults) in which the conditions that must
    /// be true at the end, such as "no job is pending", were false at first and became true later.
    /// This shows that the workers have really done work.
    pub completions: u64,
    /// The number of statements that changed rows while another worker had a statement under way.
    pub overlaps: u64,
    /// The number of worker crashes that were injected.
    pub crashes: FaultCount,
    /// The number of times that a worker was paused while time passed.
    pub pauses: FaultCount,
    /// The number of database replies that were held back while the worker's timers fired.
    pub slow_replies: FaultCount,
    /// The connections that were dropped or terminated.
    pub drops: FaultCount,
    /// The outages of the database.
    pub outages: FaultCount,
    /// The shutdowns of a worker.
    pub shutdowns: FaultCount,
    /// The errors that were injected into a handler.
    pub errors: FaultCount,
    /// The length of the longest outage, in milliseconds.
    pub longest_outage_ms: u64,
    /// The length of the longest pause or slow reply, in milliseconds.
    pub longest_pause_ms: u64,
    /// The names of the `sometimes` conditions, which must occur in at least one run, that have
    /// occurred so far.
    pub occurred: BTreeSet<String>,
}

/// The number of faults of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultCount {
    /// The total number of injected faults of this kind.
    pub all: u64,
    /// The number of those faults that were injected while a worker was handling a job. That means
    /// at an event, at a statement that changed rows, or at a later statement of the same
    /// transaction.
    pub during_work: u64,
}

impl FaultCount {
    fn add(&mut self, other: FaultCount) {
        self.all += other.all;
        self.during_work += other.during_work;
    }
}

impl LiveCounts {
    /// Adds the counts of another series, which is the part of a check between two fresh starts of
    /// the workers.
    pub fn add(&mut self, other: &LiveCounts) {
        self.episodes += other.episodes;
        self.rounds += other.rounds;
        self.jobs += other.jobs;
        self.events += other.events;
        self.counted.extend(other.counted.iter().cloned());
        QueryCoverage::merge(&mut self.queries, &other.queries);
        self.has_checked_commit |= other.has_checked_commit;
        self.completions += other.completions;
        self.overlaps += other.overlaps;
        self.crashes.add(other.crashes);
        self.pauses.add(other.pauses);
        self.slow_replies.add(other.slow_replies);
        self.drops.add(other.drops);
        self.outages.add(other.outages);
        self.shutdowns.add(other.shutdowns);
        self.errors.add(other.errors);
        self.longest_outage_ms = self.longest_outage_ms.max(other.longest_outage_ms);
        self.longest_pause_ms = self.longest_pause_ms.max(other.longest_pause_ms);
        self.occurred.extend(other.occurred.iter().cloned());
    }
}

/// Formats a duration of whole milliseconds to two or three significant digits, such as `16 min`.
pub fn rough_duration_text(ms: u64) -> String {
    let unit = match ms {
        0..10_000 => 10,
        10_000..300_000 => 1_000,
        300_000..18_000_000 => 60_000,
        _ => 3_600_000,
    };
    duration_text((ms + unit / 2) / unit * unit)
}

/// Displays the counts on one line, such as `350 jobs, 362 events, 60 crashes, 70 pauses of up to
/// 1 h; 88 writes overlapped with another worker`.
impl fmt::Display for LiveCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds = [
            (self.jobs, "job", "jobs"),
            (self.events, "event", "events"),
            (self.crashes.all, "crash", "crashes"),
            (self.drops.all, "lost connection", "lost connections"),
            (self.slow_replies.all, "slow reply", "slow replies"),
            (self.shutdowns.all, "shutdown", "shutdowns"),
            (self.errors.all, "failed handler", "failed handlers"),
        ];
        for (count, singular, plural) in kinds.into_iter().filter(|(count, ..)| *count > 0) {
            write!(f, "{}, ", counted(count, singular, plural))?;
        }
        if self.outages.all > 0 {
            let outages = counted(self.outages.all, "outage", "outages");
            let longest = rough_duration_text(self.longest_outage_ms);
            write!(f, "{outages} of up to {longest}, ")?;
        }
        f.write_str(&counted(self.pauses.all, "pause", "pauses"))?;
        if self.pauses.all > 0 {
            write!(
                f,
                " of up to {}",
                rough_duration_text(self.longest_pause_ms)
            )?;
        }
        write!(
            f,
            "; {} overlapped with another worker",
            counted(self.overlaps, "write", "writes"),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_add_up() {
        let series = LiveCounts {
            jobs: 2,
            pauses: FaultCount {
                all: 1,
                during_work: 1,
            },
            longest_pause_ms: 961_234,
            ..LiveCounts::default()
        };
        let mut all = series.clone();
        all.add(&series);
        assert_eq!(
            all.to_string(),
            "4 jobs, 2 pauses of up to 16 min; no writes overlapped with another worker"
        );
    }
}
