//! Finds the *path of a job*: the writes and events with which a worker claims, handles and acknowledges it.
//!
//! A large worker has many other writes, such as heartbeats and elections, and a budget rarely suffices for a
//! fault at each of them. A job is typically lost or repeated by a fault at one of three *core points* of its
//! path, so those come first, and a row of the table cannot pass without them.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Entry, EventRole, JobRows, Record, Writer};
use crate::plan::{Place, PlaceKind};

/// A point that every kind of fault must reach, if it is possible there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CorePoint {
    Claim,
    Handler,
    Acknowledgment,
}

impl CorePoint {
    /// Returns what a sentence calls the point.
    pub(crate) fn with_article(self) -> &'static str {
        match self {
            CorePoint::Claim => "the claim",
            CorePoint::Handler => "the handler",
            CorePoint::Acknowledgment => "the acknowledgment",
        }
    }
}

/// The places that the workers reach for one job.
#[derive(Clone, Debug, Default)]
pub(crate) struct JobPath {
    /// The core points in their order. A worker can lack one, as when it deletes a job in its claim, and it can have
    /// [several claims](Self::claims).
    pub(crate) core: Vec<(CorePoint, Place)>,
    /// The distinct writes and events from the arrival of the job until its acknowledgment.
    pub(crate) places: Vec<Place>,
    /// Whether the last claim is stored in a row of the job, as a lease is. Such a claim may expire, unlike a lock.
    pub(crate) has_stored_claim: bool,
    /// Whether any commit before the handler stores such a claim. The later jobs of a batch may wait under it, even if the
    /// worker deletes each job just before its handler.
    pub(crate) has_stored_batch: bool,
    /// The microseconds for which the handler's worker waits between its first claim and the acknowledgment, as when the
    /// handler sleeps.
    pub(crate) micros: i64,
    /// Whether a worker takes a further job before it has finished the first, if two arrive together.
    pub(crate) takes_several: bool,
    /// The writes between the first change of the job and its handler that idle workers do not make, such as those of
    /// an earlier queue through which the job passes.
    pub(crate) inner_writes: BTreeSet<Place>,
    /// The statement with which the acknowledgment begins after the handler. For example, of
    /// `SELECT finish_job(1)` and `COMMIT`, the second is the core point, but the first already locks the job.
    pub(crate) start_of_acknowledgment: Option<Place>,
    /// The writes that the workers keep repeating while the job waits for its first change, such as the renewal
    /// of a leader's lease while a scheduled job is not due. Each has the number of its occurrences.
    pub(crate) periodic_writes: BTreeMap<Place, usize>,
}

/// A step at a place.
#[derive(Clone, Copy)]
struct Visit {
    worker: usize,
    place: Place,
    /// How often the workers had waited before the step.
    waits: usize,
    micros: i64,
    /// Whether the step has committed a change to a row that the producer had inserted for the job.
    changes_job: bool,
    /// Whether that commit has left a row behind, and its session holds no lock that could be the claim.
    may_lease_job: bool,
}

impl JobPath {
    /// Reads the path of a job from the `entries` of a history without faults, which begin before the arrival
    /// of that job. It must be the only unfinished job until it is handled. The path is empty if it never is.
    ///
    /// Each commit before the handler that changes a row of the job is a claim, and the acknowledgment
    /// is the first such commit after it. A queue may leave those rows alone, as an outbox with a cursor
    /// does. The neighboring writes of the handler's worker then take their places, or a query that locks
    /// the job.
    pub(crate) fn of(entries: &[Entry]) -> JobPath {
        let (visits, handler) = visits(entries);
        let Some(at) = handler else {
            return JobPath::default();
        };
        let handler = visits[at];
        let is_own =
            |visit: &Visit, kind| visit.worker == handler.worker && visit.place.kind == kind;
        let earlier = || visits[..at].iter().rev();
        let mut claims = Vec::from_iter(visits[..at].iter().filter(|visit| visit.changes_job));
        if claims.is_empty() {
            let write = earlier().find(|visit| is_own(visit, PlaceKind::Write));
            claims.extend(write.or_else(|| earlier().find(|visit| is_own(visit, PlaceKind::Read))));
        }
        // A write after a wait may be periodic maintenance, in a worker that acknowledges nothing.
        let is_prompt =
            |visit: &Visit| is_own(visit, PlaceKind::Write) && visit.waits == handler.waits;
        let later = &visits[at..];
        let acknowledgment = later.iter().position(|visit| visit.changes_job);
        let acknowledgment = acknowledgment.or_else(|| later.iter().position(is_prompt));
        let end = at + acknowledgment.unwrap_or(0);

        let own_claim = claims.iter().find(|claim| claim.worker == handler.worker);
        let mut path = JobPath {
            has_stored_claim: claims.last().is_some_and(|claim| claim.may_lease_job),
            has_stored_batch: earlier().any(|visit| visit.may_lease_job),
            micros: own_claim
                .or(claims.last())
                .filter(|it| it.waits < visits[end].waits)
                .map_or(0, |it| visits[end].micros - it.micros),
            takes_several: takes_several(entries),
            ..JobPath::default()
        };
        for claim in claims {
            if !path.is_core(claim.place) {
                path.core.push((CorePoint::Claim, claim.place));
            }
        }
        path.core.push((CorePoint::Handler, handler.place));
        path.core
            .extend(acknowledgment.map(|offset| (CorePoint::Acknowledgment, later[offset].place)));
        for visit in &visits[..=end] {
            if visit.place.is_work() && !path.places.contains(&visit.place) {
                path.places.push(visit.place);
            }
        }
        path.start_of_acknowledgment = acknowledgment.and_then(|offset| {
            let worker = later[offset].worker;
            let backward = later[..=offset]
                .iter()
                .rev()
                .filter(|visit| visit.worker == worker);
            backward.map(|visit| visit.place).reduce(|first, earlier| {
                if first.previous == Some(earlier.site) {
                    earlier
                } else {
                    first
                }
            })
        });
        if let Some(first) = visits[..at].iter().position(|visit| visit.changes_job) {
            let last_event = visits.iter().rfind(|it| it.place.kind == PlaceKind::Event);
            let idle = visits
                .iter()
                .filter(|it| Some(it.waits) > last_event.map(|last| last.waits));
            let idle = BTreeSet::from_iter(idle.map(|it| it.place));
            let inner = visits[first..at].iter().map(|it| it.place);
            path.inner_writes
                .extend(inner.filter(|it| it.is_work() && !idle.contains(it)));
            path.periodic_writes = periodic_writes(&visits[..first]);
        }
        path
    }

    /// Iterates over the places of a core point, in their order.
    pub(crate) fn places_of(&self, point: CorePoint) -> impl Iterator<Item = Place> {
        let own = self.core.iter().filter(move |(other, _)| *other == point);
        own.map(|(_, place)| *place)
    }

    /// Returns the last place of a core point, if the workers have that point.
    pub(crate) fn place_of(&self, point: CorePoint) -> Option<Place> {
        self.places_of(point).last()
    }

    /// Iterates over the places that may claim the job. The rows do not tell the real claim from an earlier commit that
    /// makes the job due, or from a later one that marks it as started or renews its lease.
    pub(crate) fn claims(&self) -> impl Iterator<Item = Place> {
        self.places_of(CorePoint::Claim)
    }

    pub(crate) fn is_core(&self, place: Place) -> bool {
        self.core.iter().any(|(_, core)| *core == place)
    }
}

/// Returns whether a worker in `entries` changes two jobs before either is handled, or a statement has more rows in the
/// last episode than ever before. That episode must have two jobs, and the one before it a single job.
fn takes_several(entries: &[Entry]) -> bool {
    let last = entries
        .iter()
        .rposition(|it| matches!(it.record, Record::Began(_)));
    let (earlier, later) = entries.split_at(last.unwrap_or(entries.len()));
    let has_had = |site: u64, count: usize| {
        let mut records = earlier.iter().map(|it| &it.record);
        records.any(|it| matches!(it, Record::Rows { site: own, count: rows } if *own == site && *rows >= count))
    };
    let mut rows = JobRows::default();
    let mut taken = BTreeMap::<usize, BTreeSet<u32>>::new();
    let is_open = |entry: &&Entry| {
        !matches!(
            entry.record,
            Record::Event {
                role: EventRole::Handled,
                ..
            }
        )
    };
    later
        .iter()
        .take_while(is_open)
        .any(|entry| match &entry.record {
            Record::Rows { site, count } => *count > 1 && !has_had(*site, *count),
            Record::Changed { writer, changes } => {
                let changed = rows
                    .commit(*writer, changes)
                    .into_iter()
                    .flat_map(|it| it.jobs);
                let Writer::Worker(worker) = writer else {
                    return false;
                };
                let own = taken.entry(*worker).or_default();
                own.extend(changed);
                own.len() > 1
            }
            _ => false,
        })
}

/// Returns the writes that occur in `visits` between at least three different waits, with the numbers of
/// their occurrences.
fn periodic_writes(visits: &[Visit]) -> BTreeMap<Place, usize> {
    let mut waits = BTreeMap::<Place, Vec<usize>>::new();
    for visit in visits.iter().filter(|it| it.place.kind == PlaceKind::Write) {
        waits.entry(visit.place).or_default().push(visit.waits);
    }
    waits.retain(|_, waits| BTreeSet::from_iter(waits.iter()).len() >= 3);
    BTreeMap::from_iter(waits.into_iter().map(|(place, waits)| (place, waits.len())))
}

/// Returns for each place in `entries` the number of different statements that it may stand for, such as those that differ
/// only in their values. This is the greatest number of visits by one worker. If the visits keep recurring after waits,
/// they come from a loop, and only those between two waits count.
pub(crate) fn statements_per_place(entries: &[Entry]) -> BTreeMap<Place, usize> {
    let mut all = BTreeMap::<_, BTreeMap<usize, usize>>::new();
    for visit in visits(entries).0 {
        let rounds = all.entry((visit.place, visit.worker)).or_default();
        *rounds.entry(visit.waits).or_default() += 1;
    }
    let mut counts = BTreeMap::new();
    for ((place, _), rounds) in all {
        // A handler may write several states of its job with one statement, and wait after each.
        let is_loop = rounds.len() >= if place.is_work() { 8 } else { 3 };
        let visits = rounds.into_values();
        let count = visits.reduce(|a, b| if is_loop { a.max(b) } else { a + b });
        let most = counts.entry(place).or_default();
        *most = count.unwrap_or(0).max(*most);
    }
    counts
}

/// Returns the visits after the arrival of the first job in `entries`, and the position of the one that reports
/// that job as handled.
fn visits(entries: &[Entry]) -> (Vec<Visit>, Option<usize>) {
    let mut visits: Vec<Visit> = Vec::new();
    let mut handler = None;
    let mut waits = 0;
    let mut jobs = 0;
    let mut rows = JobRows::default();
    for entry in entries {
        match entry.record {
            Record::JobBegun => jobs += 1,
            Record::Waited { .. } => waits += 1,
            Record::Reached { worker, place } if jobs > 0 => visits.push(Visit {
                worker,
                place,
                waits,
                micros: entry.micros,
                changes_job: false,
                may_lease_job: false,
            }),
            Record::Changed {
                writer,
                ref changes,
            } if jobs == 1 || !writer.is_producer() => {
                if rows.observe(entry)
                    && let Some(visit) = visits.last_mut()
                {
                    visit.changes_job = true;
                    visit.may_lease_job =
                        writer != Writer::Locking && changes.iter().any(|it| it.new.is_some());
                }
            }
            Record::Event {
                role: EventRole::Handled,
                ..
            } => handler = handler.or(visits.len().checked_sub(1)),
            _ => {}
        }
    }
    (visits, handler)
}

#[cfg(test)]
mod tests {
    use rowlock_model::{Row, Value};

    use super::*;
    use crate::history::RowChange;

    /// Returns the path of a worker that takes these steps after a job has arrived. `J` writes the job, `W`
    /// writes another row, `R` reads, `H` reports the job as handled, and `.` waits for a microsecond. `C` is like `J`, but
    /// commits the transaction of the step before it. The site of each step is its position.
    fn follow(steps: &str) -> JobPath {
        let mut versions = (0..).map(|version| Row::from([Value::Int(version)]));
        let mut old = None;
        let mut change = |writer| {
            let new = versions.next();
            let old = std::mem::replace(&mut old, new.clone());
            let changes = vec![RowChange { table: 1, old, new }];
            Record::Changed { writer, changes }
        };
        let mut records = vec![Record::JobBegun, change(Writer::Producer(1))];
        for (site, step) in (0..).zip(steps.chars()) {
            let reached = |kind| Record::Reached {
                worker: 0,
                place: Place {
                    program: 0,
                    site,
                    previous: (step == 'C').then(|| site - 1),
                    kind,
                },
            };
            let handled = Record::Event {
                worker: 0,
                line: "job 1 handled".into(),
                site,
                role: EventRole::Handled,
                job: Some(1),
            };
            records.extend(match step {
                'J' | 'C' => vec![reached(PlaceKind::Write), change(Writer::Worker(0))],
                'W' => vec![reached(PlaceKind::Write)],
                'R' => vec![reached(PlaceKind::Read)],
                'H' => vec![reached(PlaceKind::Event), handled],
                _ => vec![Record::Waited { late: 0 }],
            });
        }
        let mut micros = 0;
        let entries = records.into_iter().map(|record| {
            micros += i64::from(matches!(record, Record::Waited { .. }));
            Entry {
                steps: 0,
                micros,
                record,
            }
        });
        JobPath::of(&Vec::from_iter(entries))
    }

    /// Returns the positions of the core points among the [steps](follow), and the number of places on the path.
    fn path(steps: &str) -> (Vec<u64>, usize) {
        let path = follow(steps);
        let core = path.core.iter().map(|(_, place)| place.site);
        (core.collect(), path.places.len())
    }

    #[test]
    fn the_core_points_change_the_job_even_if_maintenance_is_nearer_to_the_handler() {
        assert_eq!(path("JJW.HW.JJW"), (vec![0, 1, 4, 7], 6));
    }

    #[test]
    fn a_heartbeat_does_not_take_the_place_of_the_claim() {
        let path = follow("J..J.HJ");
        assert_eq!(Vec::from_iter(path.claims().map(|it| it.site)), [0, 3]);
        assert_eq!(path.micros, 3);
    }

    #[test]
    fn a_queue_that_leaves_the_job_alone_has_its_core_points_beside_the_handler() {
        assert_eq!(path("WWR.HWW"), (vec![1, 4, 5], 4));
        assert_eq!(path("RR.HJ"), (vec![1, 3, 4], 2));
    }

    #[test]
    fn an_acknowledgment_begins_with_the_first_statement_of_its_transaction_after_the_handler() {
        let start = |steps| {
            follow(steps)
                .start_of_acknowledgment
                .map(|place| place.site)
        };
        assert_eq!(start("JH"), None);
        assert_eq!(start("JHWJ"), Some(3));
        assert_eq!(start("JHWRC"), Some(3));
    }

    #[test]
    fn a_worker_can_lack_an_acknowledgment_or_a_path() {
        assert_eq!(path("JH.W"), (vec![0, 1], 2));
        assert_eq!(path("JW"), (vec![], 0));
    }
}
