//! Decides what a queue has done with a job whose handler has failed, and that it has not retried.
//!
//! Rowlock does not know the schema of a queue, so it cannot recognize a failed state or a dead letter. Instead, it
//! compares the commits after the failure with those of the same run in which the handler succeeds.
//!
//! The comparison ignores times, and updates that only replace one time with another, such as heartbeats. The job is
//! lost if only the success commits anything, or if the success changes the job's rows while the failure neither
//! changes them nor leaves a *record*. A record is an inserted row, or an update that a success does not make to a row
//! that was inserted since the claim. A failure that changes the job's rows as a success does is treated as a success,
//! unless it leaves a record that a success does not.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::fault::FailureOutcome;
use rowlock_model::{Row, Value};

use crate::history::{Entry, EventRole, JobRows, Record, RowChange, Writer};
use crate::time::{FINAL_SETTLING, HOUR, MILLISECOND, SECOND, SETTLING};

/// The least integer that is taken for a time. This is the number of seconds from 1970 to 2001.
const EARLIEST_EPOCH: i64 = 1_000_000_000;

/// The least number of digits in a word of a text that is taken for a time or a generated name.
const GENERATED_DIGITS: usize = 4;

/// A change of a row, without the times in it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Change {
    table: u32,
    is_insertion: bool,
    /// Whether an existing row of a job is updated or deleted.
    is_of_job: bool,
    /// Whether one of the [rows of the attempt](AttemptRows) is updated.
    is_of_attempt: bool,
    /// The index and the [timeless] new value of each column that has changed, or `None` if the row was deleted.
    columns: Option<Vec<(usize, String)>>,
}

/// Returns a form of `value` that does not depend on when it was computed, since a handler that fails can take
/// a little more or less time than one that succeeds.
fn timeless(value: &Value) -> String {
    match value {
        Value::Date(_)
        | Value::Time(_)
        | Value::Timestamp(_)
        | Value::TimestampTz(_)
        | Value::Interval { .. }
        | Value::Float(_)
        | Value::Int(EARLIEST_EPOCH..) => "time".to_owned(),
        Value::Text(text) => {
            // These characters are the separators within a timestamp or a UUID.
            let words = text.split(|c: char| !c.is_alphanumeric() && !"-:.+".contains(c));
            let digits = |word: &str| word.chars().filter(char::is_ascii_digit).count();
            format!(
                "{:?}",
                Vec::from_iter(words.filter(|word| digits(word) < GENERATED_DIGITS))
            )
        }
        Value::Array(items) => format!("{:?}", Vec::from_iter(items.iter().map(timeless))),
        value => format!("{value:?}"),
    }
}

/// Returns whether `value` is a time that a run does not reach if it waits for a retry from `now` on, or is
/// infinite. A queue can set a job aside with such a time, whereas a heartbeat writes one in the near future.
fn is_distant(value: &Value, now: i64) -> bool {
    let micros = match value {
        Value::Timestamp(micros) | Value::TimestampTz(micros) => *micros,
        Value::Date(days) => i64::from(*days).saturating_mul(24 * HOUR),
        // The magnitude of a time since 1970 shows its unit, from microseconds to seconds.
        Value::Int(count) => {
            let mut units = [1, MILLISECOND, SECOND].into_iter();
            let unit = units.find(|unit| *count >= EARLIEST_EPOCH * SECOND / unit);
            unit.map_or(0, |unit| count.saturating_mul(unit))
        }
        Value::Float(seconds) => (seconds * SECOND as f64).max(0.0) as i64,
        _ => return false,
    };
    micros == i64::MIN || micros > now + FINAL_SETTLING
}

impl Change {
    /// Describes a change that is committed at the time `now`. Returns `None` for an update that only replaces
    /// times with other times, as a heartbeat does, unless only one of the two is [distant](is_distant).
    fn of(change: &RowChange, is_of_job: bool, now: i64) -> Option<Change> {
        let RowChange { table, old, new } = change;
        let form = |value: &Value| {
            if is_distant(value, now) {
                "distant time".to_owned()
            } else {
                timeless(value)
            }
        };
        let columns = new.as_ref().map(|new| {
            let values = new.iter().map(form).enumerate();
            let earlier = |at: usize| old.as_ref()?.get(at).map(form);
            Vec::from_iter(values.filter(|(at, value)| earlier(*at).as_ref() != Some(value)))
        });
        let is_change = columns.as_ref().is_none_or(|columns| !columns.is_empty());
        is_change.then_some(Change {
            table: *table,
            is_insertion: old.is_none(),
            is_of_job,
            is_of_attempt: false,
            columns,
        })
    }

    /// Follows the `rows` of the job and those of its `attempt` through `entry`, and describes the changes that
    /// it commits. Also returns whether a worker has changed a row of the job.
    fn all_of(entry: &Entry, rows: &mut JobRows, attempt: &mut AttemptRows) -> (Vec<Change>, bool) {
        let Record::Changed { writer, changes } = &entry.record else {
            return (Vec::new(), false);
        };
        let found = rows.commit(*writer, changes);
        let changes_job = !found.is_empty() && !writer.is_producer();
        attempt.has_begun |= changes_job;
        let describe = |change: &RowChange| {
            let is_found = found.iter().any(|it| std::ptr::eq(it.change, change));
            let is_of_attempt = !is_found && attempt.follow(change);
            let change = Change::of(change, is_found && change.old.is_some(), entry.micros)?;
            Some(Change {
                is_of_attempt,
                ..change
            })
        };
        (changes.iter().filter_map(describe).collect(), changes_job)
    }

    /// Returns whether the change can say anything about the job. That of a counter of errors cannot, nor can the
    /// deletion with which an exiting worker removes its own registration.
    fn may_record(&self) -> bool {
        self.is_of_job || self.is_of_attempt || self.is_insertion
    }
}

/// The rows that the workers have inserted since the claim of the job, in transactions that leave the job alone.
/// A queue may keep the state of each attempt in such a row.
#[derive(Default)]
struct AttemptRows {
    /// Whether a worker has changed a row of the job.
    has_begun: bool,
    /// The table and the current image of each row.
    rows: Vec<(u32, Row)>,
}

impl AttemptRows {
    /// Follows the rows through `change`, and returns whether it updates one of them.
    fn follow(&mut self, change: &RowChange) -> bool {
        let is_changed =
            |(table, row): &(u32, Row)| *table == change.table && change.old.as_ref() == Some(row);
        let found = self.rows.iter().position(is_changed);
        if let Some(at) = found {
            self.rows.swap_remove(at);
        }
        if found.is_some() || (self.has_begun && change.old.is_none()) {
            let new = change.new.clone();
            self.rows.extend(new.map(|row| (change.table, row)));
        }
        found.is_some() && change.new.is_some()
    }
}

/// The changes that are committed between two waits of the workers.
#[derive(Debug, Default)]
struct Burst {
    /// The time since the end of the handler, in microseconds.
    micros: i64,
    /// Whether one of the changes concerns a row that the producer has inserted for the job.
    changes_job: bool,
    changes: Vec<Change>,
}

/// The commits that follow the end of a handler: those of its worker, and those that change the job's rows.
#[derive(Debug)]
pub(crate) struct Aftermath {
    /// The bursts in their order. The first begins with the end of the handler, and may be empty.
    bursts: Vec<Burst>,
}

impl Aftermath {
    /// Reads the `entries` of an episode with one job, whose handler either fails or reports that job.
    pub(crate) fn of(entries: &[Entry]) -> Aftermath {
        let mut rows = JobRows::default();
        let mut attempt = AttemptRows::default();
        let mut bursts = vec![Burst::default()];
        let mut handler = None;
        for entry in entries {
            let (changes, changes_job) = Change::all_of(entry, &mut rows, &mut attempt);
            match (&entry.record, handler, bursts.last_mut()) {
                (
                    Record::HandlerFailed { worker, .. }
                    | Record::Event {
                        worker,
                        role: EventRole::Handled,
                        ..
                    },
                    None,
                    _,
                ) => handler = Some((*worker, entry.micros)),
                (Record::Waited { .. }, Some(_), _) => bursts.push(Burst::default()),
                (Record::Changed { writer, .. }, Some((worker, since)), Some(burst)) => {
                    let is_by_handler = [Writer::Worker(worker), Writer::Locking].contains(writer);
                    if (changes_job || is_by_handler) && !changes.is_empty() {
                        burst.micros = entry.micros - since;
                        burst.changes_job |= changes_job;
                        burst.changes.extend(changes);
                    }
                }
                _ => {}
            }
        }
        Aftermath { bursts }
    }

    /// Returns the changes up to the first wait. If `is_wanted` does not accept those, the changes of the first
    /// later burst that it accepts are added. Any other burst is taken for periodic maintenance.
    fn reaction(&self, is_wanted: impl Fn(&Burst) -> bool) -> Vec<&Change> {
        let wanted = self.bursts.iter().position(is_wanted).filter(|at| *at > 0);
        let bursts = [0].into_iter().chain(wanted).map(|at| &self.bursts[at]);
        let mut changes = Vec::from_iter(bursts.flat_map(|burst| &burst.changes));
        changes.sort();
        changes
    }

    /// Compares these commits, which follow a failure, with those after a `success` of the same job. Returns `None`
    /// if the job is *abandoned*: it was neither acknowledged in advance, nor is anything recorded about it.
    pub(crate) fn compare(&self, success: &Aftermath) -> Option<FailureOutcome> {
        // A later change of the job's rows is no acknowledgment. For example, it may prune finished jobs.
        let is_acknowledgment = |burst: &Burst| burst.changes_job && burst.micros <= SETTLING;
        let acknowledgment = success.reaction(is_acknowledgment);
        let reaction = if acknowledgment.is_empty() {
            self.reaction(is_acknowledgment)
        } else if success.bursts.iter().any(is_acknowledgment) {
            // The failure may be recorded much later, as by a reaper after the worker has exited.
            self.reaction(|burst| burst.changes_job)
        } else {
            // The queue leaves the rows of its jobs alone, as an outbox with a cursor does.
            self.reaction(|burst| !burst.changes.is_empty() && burst.micros <= SETTLING)
        };
        let finishes_job = acknowledgment.iter().any(|change| change.is_of_job);
        let is_record = |change: &&Change| change.may_record() && !acknowledgment.contains(change);
        let has_record = reaction.iter().any(is_record);
        // A success may also store a result. A failure that merely omits the result leaves no record.
        let is_bare_acknowledgment = finishes_job
            && !has_record
            && acknowledgment
                .iter()
                .all(|it| !it.is_of_job || reaction.contains(it));
        // A failure can also show in that it makes only a part of the changes of a success.
        let is_trace = |change: &&Change| change.is_of_job || change.is_insertion;
        match (acknowledgment.is_empty(), reaction.is_empty()) {
            (true, true) => Some(FailureOutcome::NotRetried),
            (false, true) => None,
            _ if reaction == acknowledgment || is_bare_acknowledgment => {
                Some(FailureOutcome::TreatedAsSuccess)
            }
            _ if finishes_job && !has_record && !reaction.iter().any(is_trace) => None,
            _ => Some(FailureOutcome::Recorded),
        }
    }
}

/// Returns whether the `entries` of an episode leave several jobs unhandled, whose rows have all got the same changes
/// since a handler has failed. The queue may then have passed them to one call of that handler.
pub(crate) fn is_shared_failure(entries: &[Entry]) -> bool {
    let mut rows = JobRows::default();
    let mut unhandled: BTreeMap<u32, BTreeSet<Change>> = BTreeMap::new();
    let mut has_failed = false;
    for entry in entries {
        match &entry.record {
            Record::HandlerFailed { .. } => has_failed = true,
            Record::Event { job: Some(job), .. } => drop(unhandled.remove(job)),
            Record::Changed { writer, changes } => {
                let found = rows.commit(*writer, changes);
                if let Writer::Producer(job) = *writer {
                    unhandled.entry(job).or_default();
                    continue;
                }
                for found in found.iter().filter(|_| has_failed) {
                    let is_of_job = found.change.old.is_some();
                    let Some(mut change) = Change::of(found.change, is_of_job, entry.micros) else {
                        continue;
                    };
                    // The values of an inserted row, such as a dead letter, differ from job to job.
                    if change.is_insertion {
                        change.columns = Some(Vec::new());
                    }
                    for (job, seen) in &mut unhandled {
                        if found.jobs.contains(job) {
                            seen.insert(change.clone());
                        }
                    }
                }
            }
            _ => {}
        }
    }
    let all = Vec::from_iter(unhandled.values());
    all.len() > 1 && all.iter().all(|seen| !seen.is_empty() && *seen == all[0])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the row of a job with this state, which was written at this time.
    fn job(state: &str, micros: i64) -> Row {
        Row::from([Value::text(state), Value::TimestampTz(micros)])
    }

    /// Returns the aftermath in which the job gets these states at these times. The state `deleted` deletes it.
    fn aftermath(states: &[(&str, i64)]) -> Aftermath {
        let changed = |writer, old, new| Record::Changed {
            writer,
            changes: vec![RowChange { table: 0, old, new }],
        };
        let mut row = Some(job("running", 0));
        let line = "job 1 handled".into();
        let mut records = vec![
            (0, changed(Writer::Producer(1), None, row.clone())),
            (0, Record::HandlerFailed { worker: 0, line }),
        ];
        for &(state, micros) in states {
            records.extend((micros >= SECOND).then_some((micros, Record::Waited { late: 0 })));
            let new = (state != "deleted").then(|| job(state, micros));
            let old = std::mem::replace(&mut row, new.clone());
            records.push((micros, changed(Writer::Worker(0), old, new)));
        }
        let entry = |(micros, record)| Entry {
            steps: 0,
            micros,
            record,
        };
        Aftermath::of(&Vec::from_iter(records.into_iter().map(entry)))
    }

    #[test]
    fn a_failure_is_judged_by_its_difference_from_a_success() {
        let outcome = |states| aftermath(states).compare(&aftermath(&[("done", 1)]));
        assert_eq!(outcome(&[("failed", 1)]), Some(FailureOutcome::Recorded));
        assert_eq!(outcome(&[("failed", HOUR)]), Some(FailureOutcome::Recorded));
        assert_eq!(
            outcome(&[("done", SECOND)]),
            Some(FailureOutcome::TreatedAsSuccess)
        );
        assert_eq!(outcome(&[]), None);
    }

    /// Returns `aftermath` with the insertion or else the deletion of a row in another table, before the first wait.
    fn with_other_row(mut aftermath: Aftermath, is_insertion: bool) -> Aftermath {
        let row = Row::from([Value::text("other")]);
        let change = RowChange {
            table: 1,
            old: (!is_insertion).then(|| row.clone()),
            new: is_insertion.then_some(row),
        };
        let change = Change::of(&change, false, 0);
        aftermath.bursts[0].changes.extend(change);
        aftermath
    }

    #[test]
    fn a_missing_result_records_no_failure() {
        let deleted = || aftermath(&[("deleted", 1)]);
        assert_eq!(
            deleted().compare(&with_other_row(deleted(), true)),
            Some(FailureOutcome::TreatedAsSuccess)
        );
        // Here the job remains, so its state tells the two runs apart.
        let success = aftermath(&[("stopped", 1), ("deleted", 2)]);
        assert_eq!(
            aftermath(&[("stopped", 1)]).compare(&success),
            Some(FailureOutcome::Recorded)
        );
    }

    #[test]
    fn a_record_changes_the_job_or_inserts_a_row() {
        let outcome = |is_insertion| {
            with_other_row(aftermath(&[]), is_insertion).compare(&aftermath(&[("deleted", 1)]))
        };
        assert_eq!(outcome(false), None);
        assert_eq!(outcome(true), Some(FailureOutcome::Recorded));
    }

    #[test]
    fn a_failure_is_shared_by_jobs_that_get_the_same_change() {
        let is_shared = |states: &[&str]| {
            let row = |id: u32, state: &str| Row::from([Value::Int(id.into()), Value::text(state)]);
            let changed = |writer, old, new| Record::Changed {
                writer,
                changes: vec![RowChange { table: 0, old, new }],
            };
            let add = |id| changed(Writer::Producer(id), None, Some(row(id, "running")));
            let line = "job 1 handled".into();
            let mut records = vec![add(1), add(2), Record::HandlerFailed { worker: 0, line }];
            for (state, id) in states.iter().copied().zip(1..) {
                let old = Some(row(id, "running"));
                records.push(changed(Writer::Worker(0), old, Some(row(id, state))));
            }
            let entry = |record| Entry {
                steps: 0,
                micros: 0,
                record,
            };
            is_shared_failure(&Vec::from_iter(records.into_iter().map(entry)))
        };
        assert!(is_shared(&["failed", "failed"]));
        assert!(!is_shared(&["failed", "done"]));
        assert!(!is_shared(&["failed"]));
        assert!(!is_shared(&[]));
    }

    #[test]
    fn a_heartbeat_records_no_failure() {
        let heartbeats = aftermath(&[("running", SECOND), ("running", HOUR)]);
        assert_eq!(heartbeats.compare(&aftermath(&[("deleted", 1)])), None);
    }

    #[test]
    fn a_distant_time_is_a_change() {
        let is_change = |old, new| {
            let change = RowChange {
                table: 0,
                old: Some(job("ready", old)),
                new: Some(job("ready", new)),
            };
            Change::of(&change, false, HOUR).is_some()
        };
        let week = 7 * 24 * HOUR;
        assert!(is_change(HOUR, i64::MAX));
        assert!(is_change(HOUR, week));
        // These are heartbeats that renew a lease of a day, and one of a week.
        assert!(!is_change(24 * HOUR, 25 * HOUR));
        assert!(!is_change(week, week + HOUR));
    }

    #[test]
    fn a_number_since_1970_can_be_a_distant_time() {
        let now = 1_800_000_000 * SECOND;
        for (micros, expected) in [(now + HOUR, false), (now + 7 * 24 * HOUR, true)] {
            for unit in [1, MILLISECOND, SECOND] {
                assert_eq!(is_distant(&Value::Int(micros / unit), now), expected);
            }
            let seconds = Value::Float((micros / SECOND) as f64);
            assert_eq!(is_distant(&seconds, now), expected);
        }
        assert!(!is_distant(&Value::Int(3), now));
    }

    #[test]
    fn pruning_is_no_acknowledgment() {
        let pruned = || aftermath(&[("deleted", HOUR)]);
        assert_eq!(
            pruned().compare(&pruned()),
            Some(FailureOutcome::NotRetried)
        );
    }

    #[test]
    fn times_are_ignored_but_small_numbers_are_not() {
        let result = |time: &str| Value::text(format!(r#"{{"at": "{time}", "status": 2}}"#));
        assert_eq!(
            timeless(&result("2027-01-04T10:00:00.1")),
            timeless(&result("2027-01-04T10:00:01.2"))
        );
        assert_eq!(
            timeless(&Value::Int(1_800_000_000)),
            timeless(&Value::Int(1_800_000_001))
        );
        assert_ne!(timeless(&Value::Int(2)), timeless(&Value::Int(3)));
        assert_ne!(timeless(&Value::text("2")), timeless(&Value::text("3")));
    }
}
