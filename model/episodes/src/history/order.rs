//! The order that the entries of every history have. The judge relies on it, so builds with debug assertions check it.

use rowlock_model::fault::FaultKind;

use super::History;
use super::record::{Entry, Record};
use crate::plan::Injection;

impl History {
    /// Returns the rule that `entry` would break as the next entry, if it would break one.
    pub(super) fn broken_rule(&self, entry: &Entry) -> Option<&'static str> {
        let last = self.entries.last()?;
        let has_ended = matches!(last.record, Record::Ended(_));
        let is_paused = |worker: usize| {
            let delay = self.summary.ongoing(FaultKind::Delay);
            delay.is_some_and(|it| it.worker == worker && it.fault.injection == Injection::Pause)
        };
        match entry.record {
            _ if entry.micros < last.micros => Some("time never runs backward"),
            _ if entry.steps < last.steps => Some("no step is taken back"),
            Record::Restored(_) => Some("only the first entry restores the database"),
            Record::Began(_) if has_ended && entry.steps == last.steps => None,
            _ if has_ended => Some("nothing happens between two episodes"),
            Record::Began(_) if !self.summary.plans.is_empty() => {
                Some("an episode ends before the next begins")
            }
            Record::FaultEnded(at) if self.summary.faults[at].until.is_some() => {
                Some("a fault ends only once")
            }
            Record::Event { worker, .. } | Record::SilentTimer { worker } if is_paused(worker) => {
                Some("a paused worker takes no step")
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Ending;
    use crate::plan::{Fault, Plan, Trigger};
    use crate::roster::Roster;

    fn entry(steps: usize, micros: i64, record: Record) -> Entry {
        Entry {
            steps,
            micros,
            record,
        }
    }

    fn began() -> Record {
        Record::Began(Box::new(Plan::with_rules(Vec::new())))
    }

    /// Returns a history in which an episode has begun and these records have followed, all in step 5 at time 100.
    fn history<const N: usize>(records: [Record; N]) -> History {
        let mut history = History::new(&Roster::of_queue(&[0, 0]));
        for record in [began()].into_iter().chain(records) {
            history.push(entry(5, 100, record));
        }
        history
    }

    #[test]
    fn neither_the_time_nor_the_steps_decrease() {
        let accepts = |steps, micros| {
            let next = entry(steps, micros, Record::JobSent);
            history([]).broken_rule(&next).is_none()
        };
        assert!(accepts(5, 100) && accepts(6, 101));
        assert!(!accepts(6, 99) && !accepts(4, 101));
    }

    #[test]
    fn an_episode_begins_exactly_where_the_last_one_has_ended() {
        let ended = history([Record::Ended(Ending::Planned)]);
        assert_eq!(ended.broken_rule(&entry(5, 100, began())), None);
        assert!(ended.broken_rule(&entry(6, 100, began())).is_some());
        assert!(ended.broken_rule(&entry(5, 100, Record::JobSent)).is_some());
        assert!(history([]).broken_rule(&entry(5, 100, began())).is_some());
    }

    #[test]
    fn only_the_other_workers_act_until_a_pause_ends() {
        let pause = || Record::FaultBegan {
            trigger: Trigger::Now,
            fault: Fault::new(Injection::Pause, 1),
            worker: 0,
            after: None,
        };
        let timer = |worker| entry(6, 100, Record::SilentTimer { worker });
        let end = entry(6, 100, Record::FaultEnded(0));
        let paused = history([pause()]);
        assert!(paused.broken_rule(&timer(0)).is_some());
        assert_eq!(paused.broken_rule(&timer(1)), None);
        assert_eq!(paused.broken_rule(&end), None);
        let resumed = history([pause(), Record::FaultEnded(0)]);
        assert_eq!(resumed.broken_rule(&timer(0)), None);
        assert!(resumed.broken_rule(&end).is_some());
    }
}
