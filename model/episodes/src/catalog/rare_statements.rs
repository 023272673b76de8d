//! Lets a batch arrive just before a rare statement, such as that of a reaper.
//!
//! A batch that outlasts its lease is repeated only if a worker looks for expired leases before the batch is done. If
//! that happens every 15 minutes, jobs that arrive at an arbitrary time hardly ever show it. Three runs aim at that moment:
//!
//! 1. Idle workers run for a skipped day, which shows their [`Routine`].
//! 2. An exact run shows when a batch ends, and when an idle worker next sends each rare statement.
//! 3. The same run is repeated with a batch that arrives so much later that it ends just after that statement. If the
//!    statement then changes a row, the batch arrives once more a poll later, so that a rival has the time to take that row.
//!
//! The runs are repeated after a long pause of one worker, because all its later claims may then count as expired.

use std::collections::{BTreeMap, BTreeSet};

use super::job_path::{CorePoint, JobPath};
use super::{Catalog, burst};
use crate::history::{Entry, EventRole, Record};
use crate::plan::{Place, PlaceKind, Plan, Trigger};
use crate::time::{FINAL_SETTLING, SHORT_SETTLING};

/// The number of rare statements at which a batch is aimed, beginning with the rarest.
const AIMS_MAX: usize = 3;

/// What idle workers do. All times are in microseconds.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Routine {
    /// The time between two polls.
    pub(crate) poll: i64,
    /// The digests of the statements that are much rarer than the polls, and change nothing while the workers are idle.
    rare: BTreeSet<u64>,
    /// A time within which each of them is sent.
    pub(crate) period: i64,
}

/// Iterates over the statements after the first wait in `entries`, each with its time, its worker and its place.
fn later_statements(entries: &[Entry]) -> impl Iterator<Item = (i64, usize, Place)> {
    let later = entries
        .iter()
        .skip_while(|it| !matches!(it.record, Record::Waited { .. }));
    later.filter_map(|entry| match entry.record {
        Record::Reached { worker, place } if place.kind != PlaceKind::Event => {
            Some((entry.micros, worker, place))
        }
        _ => None,
    })
}

impl Routine {
    /// Reads the `entries` of a [run without a job](Catalog::idle). `polls` are the digests of the polls, of which there are
    /// none if a notification wakes the workers. A statement that is not sent within the `horizon` does not count.
    pub(crate) fn of(entries: &[Entry], polls: &[u64], horizon: i64) -> Routine {
        let start = entries.first().map_or(0, |entry| entry.micros);
        let mut firsts = BTreeMap::new();
        let mut heartbeats = BTreeSet::new();
        for (micros, _, place) in later_statements(entries) {
            firsts.entry(place.site).or_insert(micros - start);
            heartbeats.extend((place.kind == PlaceKind::Write).then_some(place.site));
        }
        let poll = polls
            .first()
            .and_then(|site| firsts.get(site))
            .map_or(0, |micros| *micros);
        firsts.retain(|site, first| {
            2 * *first > 3 * poll && *first <= 2 * horizon && !heartbeats.contains(site)
        });
        Routine {
            poll,
            period: firsts
                .values()
                .max()
                .map_or(0, |micros| horizon.min(*micros)),
            rare: firsts.into_keys().collect(),
        }
    }

    /// Returns whether a rare statement changes a row in `entries`.
    pub(crate) fn has_rare_write(&self, entries: &[Entry]) -> bool {
        later_statements(entries)
            .any(|(_, _, place)| place.kind == PlaceKind::Write && self.rare.contains(&place.site))
    }

    /// Returns by how much the batch in the `entries` of an exact run must arrive later, so that it ends just after a
    /// rare statement. A worker that is busy with the batch may put that statement off, so an idle one must send it.
    /// If the `path` of a job has no acknowledgment, the batch ends with the last claim, since that settles its job.
    pub(crate) fn arrivals(&self, entries: &[Entry], path: &JobPath) -> Vec<i64> {
        let handled = Vec::from_iter(entries.iter().filter_map(|entry| match entry.record {
            Record::Event {
                worker,
                role: EventRole::Handled,
                ..
            } => Some((entry.micros, worker)),
            _ => None,
        }));
        let Some(&(end, last_handler)) = handled.last() else {
            return Vec::new();
        };
        let settles = |place: Place| {
            path.place_of(CorePoint::Acknowledgment).is_none()
                && path
                    .place_of(CorePoint::Claim)
                    .is_some_and(|it| (it.site, it.kind) == (place.site, place.kind))
        };
        let claims = later_statements(entries).filter(|(_, _, place)| settles(*place));
        let end = claims.last().map_or(end, |(micros, ..)| micros);
        let has_rival = later_statements(entries).any(|(_, worker, _)| worker != last_handler);
        let mut next = BTreeMap::new();
        for (micros, worker, place) in later_statements(entries) {
            if micros > end
                && self.rare.contains(&place.site)
                && (worker != last_handler || !has_rival)
            {
                // The first batch has waited for a whole poll, and a later one may be claimed at once.
                next.entry(place.site).or_insert(micros - end + self.poll);
            }
        }
        let mut arrivals = Vec::from_iter(next.into_values());
        arrivals.sort_unstable_by_key(|micros| -micros);
        arrivals.dedup_by(|later, earlier| *earlier - *later < SHORT_SETTLING / 2);
        arrivals.truncate(AIMS_MAX);
        arrivals
    }
}

impl Catalog {
    /// Returns the plan in which the workers get no job for a day.
    pub(crate) fn idle(&self) -> Plan {
        let mut plan = self.fixed(0);
        plan.timers.is_hurried = false;
        plan.settling.micros = FINAL_SETTLING;
        plan
    }

    /// Returns the exact plan in which this many `jobs` arrive together, `arrival` microseconds after the workers have
    /// started. The workers keep running for `settling` microseconds after the last one.
    pub(crate) fn timed_batch(&self, jobs: usize, arrival: i64, settling: i64) -> Plan {
        let mut plan = self.fixed(0).exact(None, settling);
        plan.rules = burst(jobs);
        plan.rules[0].trigger = Trigger::AfterPreviousJob(arrival);
        plan
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::{HOUR, SECOND};

    /// Returns a history in which each character takes ten seconds. `.` only waits, and worker 0 reports a job at `!`. Each
    /// letter is a statement of worker 1, which changes a row if it is a capital. Worker 0 sends `x`.
    fn history(steps: &str) -> Vec<Entry> {
        let entry = |(at, step): (i64, u8)| Entry {
            steps: 0,
            micros: at * 10 * SECOND,
            record: match step {
                b'.' => Record::Waited { late: 0 },
                b'!' => Record::Event {
                    worker: 0,
                    line: "job 1 handled".into(),
                    site: 0,
                    role: EventRole::Handled,
                    job: Some(1),
                },
                letter => Record::Reached {
                    worker: usize::from(letter != b'x'),
                    place: Place {
                        program: 0,
                        site: letter.to_ascii_lowercase().into(),
                        previous: None,
                        kind: if letter.is_ascii_uppercase() {
                            PlaceKind::Write
                        } else {
                            PlaceKind::Other
                        },
                    },
                },
            },
        };
        (0..).zip(steps.bytes()).map(entry).collect()
    }

    #[test]
    fn a_batch_is_aimed_at_the_next_rare_statement_of_an_idle_worker() {
        // The reaper `r` also runs at the start, and `H` is a heartbeat.
        let routine = Routine::of(&history("r.p.pHpxr"), &[b'p'.into()], HOUR);
        assert_eq!(routine.rare, BTreeSet::from(b"rx".map(u64::from)));
        assert_eq!((routine.poll, routine.period), (20 * SECOND, 80 * SECOND));
        let arrivals = |steps| routine.arrivals(&history(steps), &JobPath::default());
        assert_eq!(arrivals(".r!xpHr"), [60 * SECOND]);
        assert_eq!(arrivals(".rp"), [0; 0]);
        assert!(
            routine.has_rare_write(&history(".pR")) && !routine.has_rare_write(&history(".rH"))
        );
    }
}
