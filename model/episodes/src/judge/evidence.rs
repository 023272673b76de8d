//! Distinguishes the events that show work on a job from those that a worker reports anyway, such
//! as `ready` or a heartbeat. An event is a line of text that a worker reports. A check in which no
//! job was handled proves nothing, so it must not pass because of the latter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::history::REPETITIONS_MAX;

/// Counts the events which show that the workers have handled jobs, as opposed to start-up messages
/// and heartbeats.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    /// Whether there has been any job to handle. That is so once a job was added, or from the start
    /// if the setup provides the jobs.
    pub(super) has_jobs: bool,
    /// The workers that have been restarted. They report their start-up events again, which must
    /// not count as work.
    pub(super) restarted: BTreeSet<usize>,
    /// The digests of the events that were reported before the first job
    /// arrived. These are start-up events.
    early_sites: BTreeSet<u64>,
    /// The texts of the events that do not show work on a job: those that were reported before the
    /// first job, and those that keep being repeated although no new job arrives.
    idle_lines: BTreeSet<Arc<str>>,
    /// How often each event that shows work on a job has been reported, by its text.
    work_lines: BTreeMap<Arc<str>, u64>,
    /// The total number of events that show work on a job, which is the sum of the counts in
    /// `work_lines`.
    work_events: u64,
    /// How often the text of each event has been reported since the last job arrived, or `None`
    /// before the first job.
    recent_lines: Option<BTreeMap<Arc<str>, u32>>,
    /// Whether a worker has committed changes since the first job.
    has_written: bool,
}

impl Evidence {
    pub(super) fn note_arrival(&mut self) {
        self.has_jobs = true;
        self.recent_lines = Some(BTreeMap::new());
    }

    pub(super) fn note_commit(&mut self) {
        self.has_written |= self.has_jobs;
    }

    /// Records an event that no property counts, and decides whether it shows work on a job. `line`
    /// is its text, and `site` is a digest that ignores the variable parts of that text.
    pub(super) fn note_event(&mut self, process: usize, line: &Arc<str>, site: u64) {
        let repetitions = self.recent_lines.as_mut().map_or(0, |recent| {
            let count = recent.entry(Arc::clone(line)).or_default();
            *count += 1;
            *count
        });
        if !self.has_jobs {
            self.early_sites.insert(site);
        }
        if !self.has_jobs || repetitions > REPETITIONS_MAX {
            self.idle_lines.insert(Arc::clone(line));
            self.work_events -= self.work_lines.remove(line).unwrap_or_default();
        }
        // A start-up event is recognized by its digest, because its text may differ each time, for
        // example in a process ID.
        let is_start = self.restarted.contains(&process) && self.early_sites.contains(&site);
        if !is_start && !self.idle_lines.contains(line) {
            *self.work_lines.entry(Arc::clone(line)).or_default() += 1;
            self.work_events += 1;
        }
    }

    /// Returns the number of events that show work on a job, or 0 if no worker has committed a
    /// change since the first job. The number can decrease, because an event may later turn out to
    /// be a heartbeat.
    pub(super) fn events(&self) -> u64 {
        if self.has_written {
            self.work_events
        } else {
            0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_events_of_a_start_show_no_work() {
        let mut evidence = Evidence::default();
        evidence.note_event(0, &"worker 7 ready".into(), 1);
        evidence.note_arrival();
        evidence.note_commit();
        evidence.restarted.insert(0);
        evidence.note_event(0, &"worker 8 ready".into(), 1);
        assert_eq!(evidence.events(), 0);
    }

    #[test]
    fn an_event_shows_work_only_with_a_write_after_the_first_job() {
        let mut evidence = Evidence::default();
        evidence.note_commit();
        evidence.note_arrival();
        evidence.note_event(0, &"job 1 handled".into(), 2);
        assert_eq!(evidence.events(), 0);
        evidence.note_commit();
        assert_eq!(evidence.events(), 1);
    }

    #[test]
    fn an_event_that_goes_on_without_jobs_shows_no_work() {
        let mut evidence = Evidence::default();
        for _ in 0..20 {
            evidence.note_arrival();
            evidence.note_commit();
            evidence.note_event(0, &"handled".into(), 1);
            evidence.note_event(0, &"heartbeat".into(), 2);
        }
        assert_eq!(evidence.events(), 40);
        for _ in 0..20 {
            evidence.note_event(0, &"heartbeat".into(), 2);
        }
        assert_eq!(evidence.events(), 20);
    }
}
