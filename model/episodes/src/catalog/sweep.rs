//! The *sweep*, which injects one kind of fault at each write and each event of the workers. Some faults
//! also strike at the queries before the end of a handler, such as a claim with `SELECT ... FOR UPDATE`.
//!
//! A job is typically lost or repeated only by a fault at one of these *points*, such as a crash
//! between the claim and the handler. Random faults can miss that point for dozens of episodes.
//!
//! All faults of a sweep are planned when it begins, so that those which the budget does not reach count as
//! missing. They are divided into [parts](Part), each of which begins with the [core points](super::job_path).
//! A sweep can span several series.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rowlock_model::fault::FaultKind;
use rowlock_model::schedule::Loss;
use rowlock_model::verdict::Bounds;

use super::job_path::{CorePoint, JobPath};
use super::{AimedFault, needs_statement};
use crate::history::Strike;
use crate::judge::Places;
use crate::plan::{
    Fault, Injection, Moment, OutageForm, Place, PlaceKind, Trigger, Victim, Wakener,
};
use crate::time::{BRIEF, SETTLING, max_delay, max_length};

/// The number of jobs that arrive together in the episode that finds the places.
pub(crate) const BATCH_JOBS: usize = 2;

/// A part of a sweep. A series goes through the parts in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    /// The faults that the same workers can meet one after another. A long wait then reveals their late effects.
    #[default]
    Main,
    /// The [late starts](Sweep::add_late_starts), each of which begins a new run.
    LateStarts,
    /// The [failing queries](Sweep::add_failing_queries), each of which is followed by solos that end the run.
    /// The [death of a handler's process](Sweep::add_handler_faults) belongs here for the same reason.
    FailingQueries,
    /// The crashes at the [recovery points](Sweep::add_recovery_point), which have series of their own.
    Recoveries,
}

/// The faults of a sweep that remain, and the points at which earlier ones have struck.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sweep {
    /// The part that is [selected](Sweep::select).
    part: Part,
    /// The faults that remain of that part.
    remaining: VecDeque<AimedFault>,
    /// The faults that remain of the other parts.
    other_parts: BTreeMap<Part, VecDeque<AimedFault>>,
    /// The path of a job. Without one, no point is a core point.
    path: JobPath,
    /// The [recovery points](super::recovery), each with the fault that leads to it.
    causes: BTreeMap<Place, AimedFault>,
    /// The places that an episode has failed to reach, each with the number of jobs for its later
    /// episodes. That is a batch if the failed episode had one job, and one job if it had a batch.
    unreached: BTreeMap<Place, usize>,
    /// The places that episodes have failed to reach twice for the same fault, and those at which
    /// an episode did not end.
    missed: BTreeSet<Place>,
    hit: BTreeSet<Place>,
    /// The places at which an episode was discarded. Each gets one more episode, but never counts as
    /// covered, since the discarded one may have shown a bug.
    discarded: BTreeSet<Place>,
    /// The number of steps of the budget that each episode has taken.
    costs: Vec<u64>,
}

impl Sweep {
    /// Plans the faults of one kind for the points among the places that were `seen`. Those must be in
    /// the order in which the workers reach them after a job arrives.
    ///
    /// The budget can end a sweep early, so it begins at the last write before the handler: a fault
    /// there loses the job if that write or an earlier one has acknowledged it. The earlier places
    /// follow in reverse order, then the handler, the job's other steps and periodic maintenance.
    /// If no write precedes the handler, the sweep begins at the last query before it.
    ///
    /// An outage or a shutdown also strikes in the wait after each [lead-in](Places::is_lead_in).
    /// A pause or an outage lasts for up to `longest` microseconds. The `path` of a job determines the core points.
    pub(crate) fn new(
        kind: FaultKind,
        seen: &Places,
        path: JobPath,
        longest: i64,
        has_producer: bool,
    ) -> Sweep {
        use Moment::{After, Before, InFlight, NextWait};
        const RESTART: Injection = Injection::Outage(OutageForm::RESTART);
        let ways: &[(Injection, Moment)] = match kind {
            FaultKind::Delay if longest == 0 => &[],
            FaultKind::Delay if has_producer => {
                &[(Injection::Pause, After), (Injection::SlowReply, InFlight)]
            }
            FaultKind::Delay => &[
                (Injection::Pause, After),
                (Injection::Pause, Before),
                (Injection::SlowReply, InFlight),
            ],
            FaultKind::Crash => &[(Injection::Crash, After)],
            FaultKind::Drop => &[
                (Injection::Drop(Loss::ReplyLost), Before),
                (Injection::Drop(Loss::NotArrived), Before),
            ],
            FaultKind::Kill => &[(Injection::Kill(Victim::Sender), Before)],
            FaultKind::Outage => &[(RESTART, InFlight), (RESTART, NextWait), (RESTART, After)],
            FaultKind::Shutdown => &[
                (Injection::Shutdown, NextWait),
                (Injection::Shutdown, InFlight),
                (Injection::Shutdown, After),
            ],
            // See `add_handler_faults`.
            FaultKind::Error => &[],
        };
        let mut sweep = Sweep {
            path,
            ..Sweep::default()
        };
        let places = seen.all();
        let handler = seen.first_event();
        let is_write = |place: &Place| place.kind == PlaceKind::Write;
        // The handler follows this statement.
        let claim = match handler {
            Some(handler) => {
                let earlier = || places[..handler].iter();
                let query = earlier().rposition(|place| place.kind == PlaceKind::Read);
                earlier().rposition(is_write).or(query)
            }
            None => places.iter().position(is_write),
        };
        let first = claim.or(handler).map(|at| places[at]);
        let restart = |trigger, length| {
            let aimed = AimedFault::new(trigger, Fault::new(RESTART, length));
            (kind == FaultKind::Outage && has_producer).then_some(aimed)
        };
        // Outages of idle workers come first, since a queue may lose an interrupted job by design, which
        // ends the sweep. A brief one can stall a worker that would exit during a long one.
        let brief = longest.min(BRIEF);
        let lengths = [longest]
            .into_iter()
            .chain((brief < longest).then_some(brief));
        let idle = first.map(|place| Trigger::Idle {
            program: place.program,
        });
        sweep
            .remaining
            .extend(lengths.filter_map(|length| restart(idle?, length)));
        // The idle outages use `OutageForm::nth(0)`.
        let mut outages = usize::from(has_producer);
        let mut places = Vec::from_iter(places.iter().copied().enumerate());
        if has_producer {
            places[..claim.map_or(0, |claim| claim + 1)].reverse();
        } else {
            // The places then begin with the start of the workers, and not with the arrival of a job.
            places.rotate_left(claim.unwrap_or(0));
        }
        for (at, place) in places {
            let is_lead_in = Some(at) == claim || seen.is_lead_in(place);
            let may_claim = Some(at) == claim || sweep.path.claims().any(|it| it == place);
            for &(mut injection, moment) in ways {
                let is_point = match place.kind {
                    _ if moment == NextWait => is_lead_in,
                    // An outage after a write is like one in the handler, or at the next statement.
                    PlaceKind::Write => (injection, moment) != (RESTART, After),
                    PlaceKind::Event => !needs_statement(injection, moment),
                    // The handler may then start although its worker is already stopping.
                    PlaceKind::Read if (injection, moment) == (Injection::Shutdown, InFlight) => {
                        is_lead_in
                    }
                    // A query that fetches or locks the job can time out, and still start the handler.
                    PlaceKind::Read => injection == Injection::SlowReply && Some(at) < handler,
                    PlaceKind::Other => false,
                };
                if !is_point {
                    continue;
                }
                if let Injection::Outage(form) = &mut injection {
                    *form = OutageForm::nth(outages);
                    outages += 1;
                }
                let has_late_rival = injection == Injection::Pause && !has_producer;
                let mut fault = Fault::new(injection, longest);
                if has_late_rival && moment == After {
                    fault.wakener = Wakener::SamePlace;
                }
                let trigger = Trigger::at(place, moment);
                sweep.remaining.push_back(AimedFault {
                    has_late_rival,
                    ..AimedFault::new(trigger, fault)
                });
                // No worker knows about a job whose claim has lost its reply, so that job depends on the recovery.
                // If the outage spares the other workers, they hide that the recovery does not survive a restart.
                let is_partial = matches!(injection, Injection::Outage(form) if !form.is_total);
                if is_partial && may_claim && moment == InFlight {
                    sweep.remaining.extend(restart(trigger, longest));
                }
            }
        }
        // A brief outage strikes in each wait of the handler. The brief outages come last, since a long
        // one could restart a worker that they have stalled.
        let is_other_lead_in = |place: &Place| seen.is_lead_in(*place) && Some(*place) != first;
        let lead_ins = seen.all().iter().copied().filter(is_other_lead_in);
        for place in first.into_iter().chain(lead_ins) {
            sweep
                .remaining
                .extend(restart(Trigger::at(place, NextWait), brief));
        }
        sweep
    }

    /// Plans the faults of one kind that keep the [acknowledgment](JobPath::start_of_acknowledgment) at `place` from the server, and in
    /// whose episodes a worker [starts late](AimedFault::has_late_rival).
    ///
    /// Some queues look for abandoned jobs only when a worker starts, and once in hundreds of polls. Late
    /// timers skip most polls, so the other episodes miss that such a queue repeats a job.
    pub(crate) fn add_late_starts(&mut self, kind: FaultKind, place: Place, bounds: &Bounds) {
        let wait = max_delay(bounds).max(SETTLING);
        let lasting = wait.min(max_length(kind, bounds));
        let of_one_worker = OutageForm {
            is_total: false,
            is_announced: false,
        };
        let ways: &[(Injection, i64)] = match kind {
            FaultKind::Delay => &[
                (Injection::SlowStatement, lasting),
                (Injection::Pause, lasting),
            ],
            FaultKind::Drop => &[(Injection::Drop(Loss::NotArrived), wait)],
            FaultKind::Kill => &[(Injection::Kill(Victim::Sender), wait)],
            FaultKind::Outage => &[(Injection::Outage(of_one_worker), lasting)],
            // A worker starts after a crash or a shutdown anyway, and an error cannot strike a statement.
            FaultKind::Crash | FaultKind::Shutdown | FaultKind::Error => &[],
        };
        let possible = ways.iter().filter(|(_, length)| *length > 0);
        let faults = possible.map(|&(injection, length)| AimedFault {
            has_late_rival: true,
            ..AimedFault::new(
                Trigger::at(place, Moment::Before),
                Fault::new(injection, length),
            )
        });
        self.faults_of(Part::LateStarts).extend(faults);
    }

    /// Plans a fault of `kind` at each query that precedes the end of the handler, if that kind breaks a
    /// single connection. The last query comes first.
    ///
    /// A handler may read on a connection of its own, which no fault at a write breaks.
    pub(crate) fn add_failing_queries(&mut self, kind: FaultKind, seen: &Places) {
        let injection = match kind {
            FaultKind::Drop => Injection::Drop(Loss::NotArrived),
            FaultKind::Kill => Injection::Kill(Victim::Sender),
            FaultKind::Delay
            | FaultKind::Crash
            | FaultKind::Outage
            | FaultKind::Shutdown
            | FaultKind::Error => return,
        };
        let earlier = &seen.all()[..seen.first_event().unwrap_or(0)];
        let queries = earlier
            .iter()
            .rev()
            .filter(|place| place.kind == PlaceKind::Read);
        let triggers = queries.map(|place| Trigger::at(*place, Moment::Before));
        let faults = triggers.map(|trigger| AimedFault::new(trigger, Fault::new(injection, 0)));
        self.faults_of(Part::FailingQueries).extend(faults);
    }

    /// Plans the fault of `kind` that strikes inside the handler, just before its event.
    /// `is_in_child` says whether a child process of the worker runs the handler.
    pub(crate) fn add_handler_faults(&mut self, kind: FaultKind, longest: i64, is_in_child: bool) {
        let (part, injection) = match kind {
            FaultKind::Delay if longest > 0 => (Part::Main, Injection::Pause),
            FaultKind::Crash if is_in_child => (Part::FailingQueries, Injection::HandlerCrash),
            FaultKind::Error => (Part::Main, Injection::Error),
            _ => return,
        };
        let handler = self.path.place_of(CorePoint::Handler);
        let trigger = handler.map(|place| Trigger::at(place, Moment::Before));
        let aimed = trigger.map(|trigger| AimedFault::new(trigger, Fault::new(injection, longest)));
        self.faults_of(part).extend(aimed);
    }

    /// Plans the faults of `kind` that only the path of a job suggests. An outage lasts for at most `longest`
    /// microseconds.
    ///
    /// An outage keeps each [claim](JobPath::claims) after the first from the server. A fault that stops
    /// a worker strikes a [periodic write](JobPath::periodic_writes) once more, just before the job stops waiting.
    pub(crate) fn add_faults_on_path(&mut self, kind: FaultKind, longest: i64) {
        let path = &self.path;
        let outage = Fault::new(
            Injection::Outage(OutageForm::RESTART),
            longest.min(SETTLING),
        );
        let changes = path.claims().skip(1).filter(|_| kind == FaultKind::Outage);
        let outages =
            changes.map(|place| AimedFault::new(Trigger::at(place, Moment::Before), outage));
        let repeated = Vec::from_iter(self.remaining.iter().filter_map(|aimed| {
            let place = aimed.trigger.place()?;
            let trigger = Trigger::At {
                place,
                moment: aimed.trigger.moment()?,
                passes: path.periodic_writes.get(&place)? - 1,
            };
            let stops_worker = matches!(
                aimed.fault.injection,
                Injection::Pause | Injection::Crash | Injection::Shutdown
            );
            stops_worker.then_some(AimedFault { trigger, ..*aimed })
        }));
        self.remaining.extend(outages);
        // Near the end of the wait, the workers have the least time to replace a leader.
        for aimed in repeated {
            self.remaining.push_front(aimed);
        }
    }

    /// Gives each lasting fault at a core point a [brief](BRIEF) twin. A long fault lets every lease expire, which can
    /// rescue a job that a brief one leaves stuck.
    pub(crate) fn add_brief_faults(&mut self) {
        let long = self
            .remaining
            .iter()
            .filter(|aimed| aimed.fault.length > BRIEF);
        let long = long.filter(|aimed| {
            aimed
                .trigger
                .place()
                .is_some_and(|place| self.path.is_core(place))
        });
        let brief = Vec::from_iter(long.filter_map(|aimed| {
            let injection = match aimed.fault.injection {
                Injection::Outage(_) => Injection::Outage(OutageForm::RESTART),
                injection @ (Injection::Pause | Injection::SlowReply) => injection,
                _ => return None,
            };
            Some(AimedFault::new(aimed.trigger, Fault::new(injection, BRIEF)))
        }));
        for aimed in brief {
            if !self
                .remaining
                .iter()
                .any(|it| (it.trigger, it.fault) == (aimed.trigger, aimed.fault))
            {
                self.remaining.push_back(AimedFault {
                    is_twin: true,
                    ..aimed
                });
            }
        }
        self.prioritize();
    }

    /// Plans the crashes before and after the write at a [recovery point](super::recovery), unless they are planned already
    /// or `place` is a core point.
    pub(crate) fn add_recovery_point(&mut self, place: Place, cause: AimedFault) {
        if self.causes.contains_key(&place) || self.path.is_core(place) {
            return;
        }
        self.causes.insert(place, cause);
        let crashes = [Moment::After, Moment::Before].map(|moment| AimedFault {
            is_second: true,
            ..AimedFault::new(Trigger::at(place, moment), Fault::new(Injection::Crash, 0))
        });
        self.faults_of(Part::Recoveries).extend(crashes);
    }

    /// Returns the fault that must precede `aimed`, if that strikes at a recovery point.
    pub(crate) fn cause_of(&self, aimed: &AimedFault) -> Option<AimedFault> {
        let place = aimed.trigger.place().filter(|_| aimed.is_second)?;
        self.causes.get(&place).copied()
    }

    /// Returns `aimed` if its episode may reveal recovery points, for which it must have one fault.
    pub(crate) fn as_cause(&self, aimed: AimedFault) -> Option<AimedFault> {
        self.cause_of(&aimed).is_none().then_some(aimed)
    }

    fn faults_of(&mut self, part: Part) -> &mut VecDeque<AimedFault> {
        if part == self.part {
            &mut self.remaining
        } else {
            self.other_parts.entry(part).or_default()
        }
    }

    /// Removes the late starts that remain.
    pub(crate) fn skip_late_starts(&mut self) {
        self.faults_of(Part::LateStarts).clear();
    }

    pub(crate) fn part(&self) -> Part {
        self.part
    }

    /// Takes the [upcoming](Self::upcoming) faults from `part`.
    pub(crate) fn select(&mut self, part: Part) {
        let earlier = std::mem::take(&mut self.remaining);
        self.other_parts.insert(self.part, earlier);
        self.part = part;
        self.remaining = self.other_parts.remove(&part).unwrap_or_default();
        self.prioritize();
    }

    /// Puts the faults at the core points first. The other places of the path of a job follow, and periodic
    /// maintenance comes last.
    fn prioritize(&mut self) {
        let path = &self.path;
        let mut faults = Vec::from(std::mem::take(&mut self.remaining));
        faults.sort_by_key(|aimed| {
            let is_maintenance = aimed.trigger.place().is_some_and(|place| {
                place.is_work() && !path.core.is_empty() && !path.places.contains(&place)
            });
            (!self.is_core(aimed), is_maintenance)
        });
        self.remaining = faults.into();
    }

    /// Returns whether a fault strikes a core point. The outages of idle workers and the late starts
    /// count too, because each job can meet them, and so do the [inner writes](JobPath::inner_writes).
    pub(crate) fn is_core(&self, aimed: &AimedFault) -> bool {
        let place = aimed.trigger.place();
        !self.path.core.is_empty()
            && !aimed.is_second
            && (aimed.has_late_rival
                || place.is_none_or(|place| {
                    self.path.is_core(place) || self.path.inner_writes.contains(&place)
                }))
    }

    /// Returns the fault for the next episode, or `None` if the selected part is finished.
    pub(crate) fn upcoming(&self) -> Option<AimedFault> {
        self.remaining.front().copied()
    }

    /// Returns whether the workers must be tested alone between `aimed` and the [upcoming](Self::upcoming)
    /// fault. A [failing query](Self::add_failing_queries) may stall a worker, and so may an outage that is
    /// brief or finds the workers idle. A later fault could make that worker exit, and so hide the stall.
    pub(crate) fn needs_solos_after(&self, aimed: AimedFault) -> bool {
        let place = aimed.trigger.place();
        let may_stall = match aimed.fault.injection {
            Injection::Outage(_) => place.is_none() || aimed.fault.length <= BRIEF,
            Injection::Drop(_) | Injection::Kill(_) => {
                place.is_some_and(|place| place.kind == PlaceKind::Read)
            }
            _ => false,
        };
        may_stall && self.upcoming().is_some()
    }

    /// Returns the number of jobs for an episode with `aimed`. A worker that takes several jobs must hold a further one when
    /// the fault strikes, and so must any that stops during its handler. Some statements are sent only for a batch, such as
    /// `DELETE ... WHERE id IN ($1, $2)`, and others only for a single job. If an episode has not reached the place of the
    /// fault, later ones therefore have a batch instead of one job, or the reverse.
    pub(crate) fn jobs_for(&self, aimed: AimedFault) -> usize {
        let stops_in_handler = aimed.fault.injection == Injection::Shutdown
            && aimed.trigger.moment() == Some(Moment::NextWait);
        let preferred = if stops_in_handler || self.path.takes_several {
            BATCH_JOBS
        } else {
            1
        };
        let place = aimed.trigger.place();
        *place
            .and_then(|place| self.unreached.get(&place))
            .unwrap_or(&preferred)
    }

    /// Records what became of the [upcoming](Self::upcoming) fault, and moves on to the next.
    pub(crate) fn record(&mut self, strike: Strike) {
        let aimed = self.remaining.pop_front();
        let Some((aimed, place)) = aimed.zip(aimed.and_then(|aimed| aimed.trigger.place())) else {
            return;
        };
        match strike {
            Strike::Hit => drop(self.hit.insert(place)),
            // The second attempt follows at once, because a worker may come to a place only for every third
            // job, for example.
            Strike::Unreached if !aimed.is_retried && !self.missed.contains(&place) => {
                let had_batch = self.jobs_for(aimed) == BATCH_JOBS;
                self.unreached
                    .entry(place)
                    .or_insert(if had_batch { 1 } else { BATCH_JOBS });
                self.remaining.push_front(AimedFault {
                    is_retried: true,
                    ..aimed
                });
            }
            Strike::Discarded if self.discarded.insert(place) => {
                self.remaining.push_back(aimed);
                self.prioritize();
            }
            Strike::Unreached | Strike::Endless => drop(self.missed.insert(place)),
            Strike::Discarded | Strike::Impossible => {}
        }
    }

    /// Takes back the coverage of `places`, whose episodes have turned out to prove nothing.
    pub(crate) fn withdraw(&mut self, places: impl Iterator<Item = Place>) {
        self.missed.extend(places);
    }

    /// Records that an episode has taken `steps` steps of the budget.
    pub(crate) fn record_cost(&mut self, steps: u64) {
        self.costs.push(steps);
    }

    /// Returns the average number of steps in the episodes so far, and at least 1.
    pub(crate) fn steps_per_episode(&self) -> u64 {
        let average = self.costs.iter().sum::<u64>() / self.costs.len().max(1) as u64;
        average.max(1)
    }

    /// Returns the number of episodes that the sweep has had.
    pub(crate) fn played(&self) -> u64 {
        self.costs.len() as u64
    }

    fn pending(&self) -> impl Iterator<Item = &AimedFault> {
        let other_parts = self.other_parts.values().flatten();
        self.remaining.iter().chain(other_parts)
    }

    /// Returns the number of faults that remain, except those at recovery points.
    pub(crate) fn episodes(&self) -> u64 {
        self.pending().filter(|aimed| !aimed.is_second).count() as u64
    }

    /// Returns the number of faults that remain at the core points.
    pub(crate) fn core_episodes(&self) -> u64 {
        self.pending().filter(|aimed| self.is_core(aimed)).count() as u64
    }

    /// Returns the number of faults that remain at recovery points.
    pub(crate) fn recovery_episodes(&self) -> u64 {
        self.pending().filter(|aimed| aimed.is_second).count() as u64
    }

    /// Returns the points at which some planned fault has not struck, although it may be possible.
    fn open_points(&self) -> BTreeSet<Place> {
        let mut open = &self.discarded | &self.missed;
        open.extend(self.pending().filter_map(|aimed| aimed.trigger.place()));
        open
    }

    /// Returns the number of covered points, and the number of all points. A point is covered once each
    /// planned fault that is possible there has struck. A place at which no fault is possible is no point.
    pub(crate) fn coverage(&self) -> (u64, u64) {
        let open = self.open_points();
        let all = &self.hit | &open;
        ((&self.hit - &open).len() as u64, all.len() as u64)
    }

    /// Returns the core points that are not [covered](Self::coverage).
    pub(crate) fn missing_core_points(&self) -> Vec<CorePoint> {
        let open = self.open_points();
        // A late start strikes at the first statement of the acknowledgment, which need not be its commit.
        let has_late_start = self.pending().any(|aimed| aimed.has_late_rival);
        let missing = self.path.core.iter().filter(|(point, place)| {
            open.contains(place) || (has_late_start && *point == CorePoint::Acknowledgment)
        });
        let mut points = Vec::from_iter(missing.map(|(point, _)| *point));
        points.dedup();
        points
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the sweep of a worker that polls, claims a job, handles it, deletes it and
    /// reads its statistics.
    fn sweep(kind: FaultKind) -> Sweep {
        use PlaceKind::{Event, Read, Write};
        sweep_of(kind, &[Read, Write, Event, Write, Read], true)
    }

    fn sweep_of(kind: FaultKind, places: &[PlaceKind], has_producer: bool) -> Sweep {
        sweep_with_lead_ins(kind, places, &[], has_producer)
    }

    /// `lead_ins` are positions in `places`, counted from 1.
    fn sweep_with_lead_ins(
        kind: FaultKind,
        places: &[PlaceKind],
        lead_ins: &[u64],
        has_producer: bool,
    ) -> Sweep {
        Sweep::new(
            kind,
            &seen(places, lead_ins),
            JobPath::default(),
            2 * BRIEF,
            has_producer,
        )
    }

    /// Returns the sweep of a worker whose jobs come from a producer and follow `path`.
    fn sweep_on(kind: FaultKind, seen: &Places, path: JobPath) -> Sweep {
        let mut sweep = Sweep::new(kind, seen, path, 2 * BRIEF, true);
        sweep.select(Part::Main);
        sweep
    }

    fn seen(places: &[PlaceKind], lead_ins: &[u64]) -> Places {
        let mut seen = Places::default();
        for (site, &kind) in (1..).zip(places) {
            let place = Place {
                program: 0,
                site,
                previous: None,
                kind,
            };
            if lead_ins.contains(&site) {
                seen.add_lead_in(place);
            } else {
                seen.add(place);
            }
        }
        seen
    }

    /// Returns the site at which a fault is aimed, or 0 if it strikes idle workers.
    fn site_of(aimed: AimedFault) -> u64 {
        aimed.trigger.place().map_or(0, |place| place.site)
    }

    /// Runs a sweep to its end, and returns the sites at which it has aimed its faults.
    fn sites(sweep: &mut Sweep, strike: fn(u64) -> Strike) -> Vec<u64> {
        let mut sites = Vec::new();
        while let Some(aimed) = sweep.upcoming() {
            sites.push(site_of(aimed));
            sweep.record(strike(site_of(aimed)));
        }
        sites
    }

    #[test]
    fn a_crash_follows_each_write_and_event_and_a_connection_drops_twice_at_each_write() {
        assert_eq!(
            sites(&mut sweep(FaultKind::Crash), |_| Strike::Hit),
            [2, 3, 4]
        );
        assert_eq!(
            sites(&mut sweep(FaultKind::Drop), |_| Strike::Hit),
            [2, 2, 4, 4]
        );
    }

    #[test]
    fn a_recovery_point_at_which_no_crash_can_be_judged_is_planned_once() {
        let mut sweep = sweep(FaultKind::Crash);
        let cause = sweep.as_cause(sweep.upcoming().unwrap()).unwrap();
        sites(&mut sweep, |_| Strike::Hit);
        let place = seen(&[PlaceKind::Write], &[]).all()[0];
        for expected in [2, 0] {
            sweep.add_recovery_point(place, cause);
            sweep.select(Part::Recoveries);
            assert_eq!(sites(&mut sweep, |_| Strike::Impossible).len(), expected);
        }
    }

    #[test]
    fn every_fault_meets_a_further_job_and_a_brief_twin_if_the_worker_takes_several() {
        use PlaceKind::{Event, Read, Write};
        let seen = seen(&[Read, Write, Event, Write, Read], &[]);
        let path = JobPath {
            core: vec![(CorePoint::Claim, seen.all()[1])],
            takes_several: true,
            ..JobPath::default()
        };
        let mut sweep = sweep_on(FaultKind::Outage, &seen, path);
        sweep.add_brief_faults();
        assert!(
            sweep
                .remaining
                .iter()
                .all(|it| sweep.jobs_for(*it) == BATCH_JOBS)
        );
        let brief = sweep.remaining.iter().filter(|it| it.fault.length == BRIEF);
        let aims = brief.map(|it| (site_of(*it), it.trigger.moment()));
        let expected = [
            (0, None),
            (2, Some(Moment::NextWait)),
            (2, Some(Moment::InFlight)),
        ];
        assert_eq!(Vec::from_iter(aims), expected);
    }

    #[test]
    fn each_query_before_the_end_of_the_handler_loses_its_connection() {
        use PlaceKind::{Event, Other, Read, Write};
        let seen = seen(&[Read, Write, Other, Read, Event, Read], &[]);
        for (kind, expected) in [
            (FaultKind::Drop, &[4, 1][..]),
            (FaultKind::Kill, &[4, 1][..]),
            (FaultKind::Crash, &[][..]),
        ] {
            let mut sweep = Sweep::default();
            sweep.add_failing_queries(kind, &seen);
            sweep.select(Part::FailingQueries);
            assert!(
                sweep
                    .remaining
                    .iter()
                    .all(|aimed| sweep.needs_solos_after(*aimed))
            );
            assert_eq!(sites(&mut sweep, |_| Strike::Hit), expected);
        }
    }

    #[test]
    fn the_last_write_before_the_handler_is_struck_first() {
        use PlaceKind::{Event, Write};
        let mut sweep = sweep_of(FaultKind::Crash, &[Write, Write, Write, Event, Write], true);
        assert_eq!(sites(&mut sweep, |_| Strike::Hit), [3, 2, 1, 4, 5]);
    }

    #[test]
    fn the_writes_of_a_starting_worker_follow_those_of_its_job() {
        use PlaceKind::{Event, Write};
        let mut sweep = sweep_of(FaultKind::Crash, &[Write, Write, Write, Event], false);
        assert_eq!(sites(&mut sweep, |_| Strike::Hit), [3, 4, 1, 2]);
    }

    #[test]
    fn the_core_points_precede_the_rest_of_the_path_and_the_maintenance() {
        use CorePoint::{Acknowledgment, Claim, Handler};
        use PlaceKind::{Event, Write};
        // The first write is a heartbeat, and the third adds a row to a log.
        let kinds = [Write, Write, Write, Event, Write];
        let seen = seen(&kinds, &[]);
        let places = seen.all();
        let path = JobPath {
            core: vec![
                (Claim, places[1]),
                (Handler, places[3]),
                (Acknowledgment, places[4]),
            ],
            places: places[1..].to_vec(),
            ..JobPath::default()
        };
        let mut sweep = sweep_on(FaultKind::Crash, &seen, path);
        assert_eq!((sweep.core_episodes(), sweep.episodes()), (3, 5));
        sweep.record(Strike::Hit);
        assert_eq!(sweep.missing_core_points(), [Handler, Acknowledgment]);
        let strike = |site| match site {
            4 => Strike::Impossible,
            5 => Strike::Endless,
            _ => Strike::Hit,
        };
        assert_eq!(sites(&mut sweep, strike), [4, 5, 3, 1]);
        assert_eq!(sweep.missing_core_points(), [Acknowledgment]);
        assert_eq!(sweep.coverage(), (3, 4));
    }

    /// Returns the sweep of a worker whose first `claims` writes all change the job before its handler.
    fn sweep_with_claims(kind: FaultKind, claims: usize) -> Sweep {
        let mut kinds = vec![PlaceKind::Write; claims];
        kinds.push(PlaceKind::Event);
        let seen = seen(&kinds, &[]);
        let core = seen.all()[..claims]
            .iter()
            .map(|it| (CorePoint::Claim, *it));
        let path = JobPath {
            core: core.collect(),
            ..JobPath::default()
        };
        sweep_on(kind, &seen, path)
    }

    #[test]
    fn the_claim_is_missing_until_each_possible_claim_has_had_its_faults() {
        let mut sweep = sweep_with_claims(FaultKind::Crash, 2);
        for _ in 0..2 {
            assert_eq!(sweep.missing_core_points(), [CorePoint::Claim]);
            sweep.record(Strike::Hit);
        }
        assert_eq!(sweep.missing_core_points(), []);
    }

    #[test]
    fn each_possible_claim_loses_its_reply_in_a_long_outage_of_all_workers() {
        let sweep = sweep_with_claims(FaultKind::Outage, 4);
        let total = sweep.remaining.iter().filter(|it| {
            matches!(it.fault.injection, Injection::Outage(form) if form.is_total)
                && it.trigger.moment() == Some(Moment::InFlight)
        });
        let sites = BTreeSet::from_iter(total.map(|it| site_of(*it)));
        assert_eq!(Vec::from_iter(sites), [1, 2, 3, 4]);
    }

    #[test]
    fn a_claim_that_is_a_query_is_missing_until_the_last_part_has_run() {
        use PlaceKind::{Event, Read, Write};
        let kinds = [Read, Event, Write];
        let seen = seen(&kinds, &[]);
        let path = JobPath {
            core: vec![(CorePoint::Claim, seen.all()[0])],
            places: seen.all().to_vec(),
            ..JobPath::default()
        };
        let mut sweep = sweep_on(FaultKind::Drop, &seen, path);
        sweep.add_failing_queries(FaultKind::Drop, &seen);
        assert_eq!(sites(&mut sweep, |_| Strike::Hit), [3, 3]);
        assert_eq!(sweep.missing_core_points(), [CorePoint::Claim]);
        sweep.select(Part::FailingQueries);
        assert_eq!(sites(&mut sweep, |_| Strike::Hit), [1]);
        assert_eq!(sweep.missing_core_points(), []);
    }

    #[test]
    fn a_point_is_not_covered_if_one_of_its_episodes_was_discarded() {
        let mut sweep = sweep(FaultKind::Drop);
        sweep.record(Strike::Hit);
        sweep.record(Strike::Discarded);
        sites(&mut sweep, |site| match site {
            2 => Strike::Unreached,
            _ => Strike::Hit,
        });
        assert_eq!(sweep.coverage(), (1, 2));
    }

    #[test]
    fn a_point_is_not_covered_if_only_one_of_its_faults_has_struck() {
        let mut sweep = sweep(FaultKind::Drop);
        while let Some(aimed) = sweep.upcoming() {
            sweep.record(match (site_of(aimed), aimed.fault.injection) {
                (4, Injection::Drop(Loss::NotArrived)) => Strike::Unreached,
                _ => Strike::Hit,
            });
        }
        assert_eq!(sweep.coverage(), (1, 2));
    }

    #[test]
    fn a_place_that_one_job_has_not_reached_gets_a_batch() {
        let mut sweep = sweep(FaultKind::Drop);
        while let Some(aimed) = sweep.upcoming() {
            sweep.record(match (site_of(aimed), sweep.jobs_for(aimed)) {
                (4, 1) => Strike::Unreached,
                _ => Strike::Hit,
            });
        }
        assert_eq!(sweep.coverage(), (2, 2));
    }

    #[test]
    fn a_claim_that_a_batch_has_not_reached_gets_one_job() {
        let mut sweep = sweep(FaultKind::Shutdown);
        while let Some(aimed) = sweep.upcoming() {
            sweep.record(match (site_of(aimed), sweep.jobs_for(aimed)) {
                (2, BATCH_JOBS) => Strike::Unreached,
                _ => Strike::Hit,
            });
        }
        assert_eq!(sweep.coverage(), (3, 3));
    }

    #[test]
    fn a_shutdown_strikes_in_each_wait_before_the_handler_ends() {
        use Moment::{InFlight, NextWait};
        use PlaceKind::{Event, Read, Write};
        let aims = |places: &[PlaceKind], lead_ins: &[u64], moment| {
            let mut sweep = sweep_with_lead_ins(FaultKind::Shutdown, places, lead_ins, true);
            sweep
                .remaining
                .retain(|aimed| aimed.trigger.moment() == Some(moment));
            sites(&mut sweep, |_| Strike::Hit)
        };
        let claims_with_query = [Read, Read, Event, Write];
        assert_eq!(aims(&claims_with_query, &[2], NextWait), [2]);
        assert_eq!(aims(&claims_with_query, &[], InFlight), [2, 4]);
        let writes_after_waiting = [Write, Write, Event];
        assert_eq!(aims(&writes_after_waiting, &[1], NextWait), [2, 1]);
        let reports_nothing = [Write, Read, Write];
        assert_eq!(aims(&reports_nothing, &[2], NextWait), [1, 2]);
    }

    #[test]
    fn a_brief_outage_strikes_in_each_wait_before_the_handler_ends() {
        use PlaceKind::{Event, Read, Write};
        // The handler waits after a query, and writes its result just before it ends.
        let places = [Read, Read, Write, Event];
        let mut sweep = sweep_with_lead_ins(FaultKind::Outage, &places, &[2], true);
        sweep
            .remaining
            .retain(|aimed| site_of(*aimed) > 0 && aimed.fault.length == BRIEF);
        assert_eq!(sites(&mut sweep, |_| Strike::Hit), [3, 2]);
    }

    #[test]
    fn solos_follow_an_idle_or_brief_outage_unless_it_is_the_last() {
        use PlaceKind::{Event, Read, Write};
        let mut sweep = sweep_with_lead_ins(FaultKind::Outage, &[Read, Write, Event], &[1], true);
        let mut followed = Vec::new();
        while let Some(aimed) = sweep.upcoming() {
            sweep.record(Strike::Hit);
            if sweep.needs_solos_after(aimed) {
                followed.push(aimed.trigger.moment());
            }
        }
        assert_eq!(followed, [None, None, Some(Moment::NextWait)]);
    }

    #[test]
    fn a_shutdown_in_the_handler_strikes_a_batch() {
        let sweep = sweep(FaultKind::Shutdown);
        let jobs = sweep.remaining.iter().map(|aimed| sweep.jobs_for(*aimed));
        assert_eq!(Vec::from_iter(jobs), [2, 1, 1, 1, 1, 1]);
    }

    #[test]
    fn each_write_and_each_query_before_the_handler_gets_a_slow_reply() {
        let faults = sweep(FaultKind::Delay).remaining.into_iter();
        let slow = faults.filter(|aimed| aimed.fault.injection == Injection::SlowReply);
        assert_eq!(Vec::from_iter(slow.map(site_of)), [2, 1, 4]);
    }

    #[test]
    fn outages_and_shutdowns_strike_in_the_handler_and_before_the_reply_to_each_write() {
        let [after, in_flight, next_wait] =
            [Moment::After, Moment::InFlight, Moment::NextWait].map(Some);
        let aims = |kind| {
            let faults = sweep(kind).remaining.into_iter();
            Vec::from_iter(faults.map(|aimed| (site_of(aimed), aimed.trigger.moment())))
        };
        assert_eq!(
            aims(FaultKind::Outage),
            [
                (0, None),
                (0, None),
                // The claim meets an outage of one worker, and one of all workers.
                (2, in_flight),
                (2, in_flight),
                (2, next_wait),
                (3, after),
                (4, in_flight),
                (2, next_wait)
            ]
        );
        assert_eq!(
            aims(FaultKind::Shutdown),
            [
                (2, next_wait),
                (2, in_flight),
                (2, after),
                (3, after),
                (4, in_flight),
                (4, after)
            ]
        );
    }

    #[test]
    fn a_point_is_covered_only_when_none_of_its_faults_remains() {
        let mut drops = sweep(FaultKind::Drop);
        for expected in [0, 1, 1, 2] {
            drops.record(Strike::Hit);
            assert_eq!(drops.coverage(), (expected, 2));
        }
    }

    #[test]
    fn an_unreached_point_is_tried_again_and_an_impossible_one_does_not_count() {
        let mut kills = sweep(FaultKind::Kill);
        let strike = |site| match site {
            2 => Strike::Unreached,
            3 => Strike::Impossible,
            _ => Strike::Hit,
        };
        assert_eq!(sites(&mut kills, strike), [2, 2, 3, 4]);
        assert_eq!(kills.coverage(), (1, 2));
    }
}
