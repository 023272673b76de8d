//! Tells the events that show work on a job from those that a worker reports anyway, such as `ready`
//! or a heartbeat.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How often jobs can explain the same event. A heartbeat may be reported forever.
pub(super) const REPETITIONS_MAX: u32 = 8;

/// The signs that the workers have handled jobs since they first started.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    /// Whether a job has arrived, or the jobs are those of the setup.
    pub(super) has_jobs: bool,
    /// The workers that have been started again, and so repeat the events of their start.
    pub(super) restarted: BTreeSet<usize>,
    /// The [sites](super::places::site) of the events before the first job.
    early_sites: BTreeSet<u64>,
    /// The lines that need no job: those before the first one, and those that go on after the last.
    idle_lines: BTreeSet<Arc<str>>,
    /// How often each other line has been reported.
    work_lines: BTreeMap<Arc<str>, u64>,
    /// The sum of those counts.
    work_events: u64,
    /// How often each line has been reported since the last job arrived, if one has.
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

    /// Notes an event that no property counts.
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
        // The line of a start may differ each time, by the ID of the process for example.
        let is_start = self.restarted.contains(&process) && self.early_sites.contains(&site);
        if !is_start && !self.idle_lines.contains(line) {
            *self.work_lines.entry(Arc::clone(line)).or_default() += 1;
            self.work_events += 1;
        }
    }

    /// Returns the number of events that show work. It falls when a line turns out to need no job.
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
