//! The terms of the *live mode*, which checks workers that never exit.
//!
//! The workers start once, and handle many jobs under a seeded scheduler with faults. An *episode*
//! adds a few jobs, injects at most one fault, and lasts until the jobs are done. A *series* is a
//! sequence of episodes that depends only on the seed and on its own number.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::scope::{counted, duration_text};

/// The number of episodes of a check that names none.
pub const DEFAULT_EPISODES: u32 = 200;

/// The number of episodes in each series but the last.
pub const SERIES_EPISODES: u32 = 20;

/// The text that stands for the number of a job, counted from 1.
pub const JOB_PLACEHOLDER: &str = "{n}";

/// The name of the process that adds the jobs, and of the event that monitors get for each. The
/// value of the event is the number of the job, as text.
pub const ENQUEUE: &str = "enqueue";

/// The parameters of a check in the live mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveScope {
    /// The seed of all random decisions.
    pub seed: u64,
    /// The number of the series, counted from 1, if the verdict is that of a single one.
    pub series: Option<u32>,
}

/// The jobs, events and faults of some episodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveCounts {
    /// The number of episodes that have ended, or have violated a property.
    pub episodes: u64,
    /// The number of jobs that were enqueued.
    pub jobs: u64,
    /// The number of events and calls to services that show work on a job.
    pub events: u64,
    /// The names of the properties that have counted an event, or whose query reads a table into which a
    /// worker has committed an insert.
    pub counted: BTreeSet<String>,
    /// The number of episodes in which the conditions for the end were first unmet and then met.
    pub completions: u64,
    /// The number of statements that changed rows while another instance had a statement under way.
    pub overlaps: u64,
    /// The crashes of instances.
    pub crashes: FaultCount,
    /// The pauses of instances.
    pub pauses: FaultCount,
    /// The replies that were held back while the client's timers fired.
    pub slow_replies: FaultCount,
    /// The connections that were dropped or terminated.
    pub drops: FaultCount,
    /// The length of the longest pause or slow reply, in milliseconds.
    pub longest_pause_ms: u64,
    /// A digest of each distinct statement or event at which a fault could fall.
    pub places: BTreeSet<u64>,
    /// Those at which one did.
    pub places_hit: BTreeSet<u64>,
    /// The names of the `sometimes` properties that have occurred.
    pub occurred: BTreeSet<String>,
}

/// The number of faults of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultCount {
    /// All of them.
    pub all: u64,
    /// Those at an event, or at a statement that changed rows or followed one in its transaction.
    pub during_work: u64,
}

impl FaultCount {
    fn add(&mut self, other: FaultCount) {
        self.all += other.all;
        self.during_work += other.during_work;
    }
}

impl LiveCounts {
    /// Adds the counts of another series.
    pub fn add(&mut self, other: &LiveCounts) {
        self.episodes += other.episodes;
        self.jobs += other.jobs;
        self.events += other.events;
        self.counted.extend(other.counted.iter().cloned());
        self.completions += other.completions;
        self.overlaps += other.overlaps;
        self.crashes.add(other.crashes);
        self.pauses.add(other.pauses);
        self.slow_replies.add(other.slow_replies);
        self.drops.add(other.drops);
        self.longest_pause_ms = self.longest_pause_ms.max(other.longest_pause_ms);
        self.places.extend(&other.places);
        self.places_hit.extend(&other.places_hit);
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
/// 1 h; faults fell at 23 of 23 places; 88 writes overlapped`.
impl fmt::Display for LiveCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds = [
            (self.jobs, "job", "jobs"),
            (self.events, "event", "events"),
            (self.crashes.all, "crash", "crashes"),
            (self.drops.all, "lost connection", "lost connections"),
            (self.slow_replies.all, "slow reply", "slow replies"),
        ];
        for (count, singular, plural) in kinds.into_iter().filter(|(count, ..)| *count > 0) {
            write!(f, "{}, ", counted(count, singular, plural))?;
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
            "; faults fell at {} of {}; {} overlapped",
            self.places_hit.len(),
            counted(self.places.len() as u64, "place", "places"),
            counted(self.overlaps, "write", "writes"),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_add_up_and_share_their_places() {
        let series = |place| LiveCounts {
            jobs: 2,
            pauses: FaultCount {
                all: 1,
                during_work: 1,
            },
            longest_pause_ms: 961_234,
            places: BTreeSet::from([1, 2, 3]),
            places_hit: BTreeSet::from([place]),
            ..LiveCounts::default()
        };
        let mut all = series(1);
        all.add(&series(2));
        assert_eq!(
            all.to_string(),
            "4 jobs, 2 pauses of up to 16 min; faults fell at 2 of 3 places; no writes overlapped"
        );
    }
}
