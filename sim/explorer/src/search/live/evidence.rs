//! Tells the events that show work on a job from those that a worker reports anyway, such as `ready`.

use std::collections::BTreeSet;
use std::sync::Arc;

/// What the workers have done since they first started, as far as it shows that they handle jobs.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    /// Whether a job has arrived, or the jobs are those of the setup.
    pub(super) has_jobs: bool,
    /// The workers that have been started again, and so repeat the events of their start.
    pub(super) restarted: BTreeSet<usize>,
    /// The lines of the events before the first job, and their [sites](super::places::site).
    early: (BTreeSet<Arc<str>>, BTreeSet<u64>),
    /// Whether a worker has committed changes since the first job.
    has_written: bool,
    /// The number of events that count once that is so.
    pending: u64,
}

impl Evidence {
    pub(super) fn note_commit(&mut self) {
        self.has_written |= self.has_jobs;
    }

    /// Notes an event that no property counts.
    pub(super) fn note_event(&mut self, process: usize, line: &Arc<str>, site: u64) {
        let (lines, sites) = &mut self.early;
        if !self.has_jobs {
            lines.insert(Arc::clone(line));
            sites.insert(site);
        }
        // The line of a start may differ each time, by the ID of the process for example.
        let is_start = self.restarted.contains(&process) && sites.contains(&site);
        self.pending += u64::from(!is_start && !lines.contains(line));
    }

    /// Returns the number of events that have turned out to show work since the last call.
    pub(super) fn take_events(&mut self) -> u64 {
        if self.has_written {
            std::mem::take(&mut self.pending)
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
        evidence.has_jobs = true;
        evidence.note_commit();
        evidence.restarted.insert(0);
        evidence.note_event(0, &"worker 8 ready".into(), 1);
        assert_eq!(evidence.take_events(), 0);
    }

    #[test]
    fn an_event_shows_work_only_with_a_write_after_the_first_job() {
        let mut evidence = Evidence::default();
        evidence.note_commit();
        evidence.has_jobs = true;
        evidence.note_event(0, &"job 1 handled".into(), 2);
        assert_eq!(evidence.take_events(), 0);
        evidence.note_commit();
        assert_eq!(evidence.take_events(), 1);
    }
}
