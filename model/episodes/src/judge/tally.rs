//! Adds up the entries of all runs of a series: the rows of the table, the counts for the scope, and what
//! later episodes need to know about the workers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::episodes::LiveCounts;
use rowlock_model::fault::{FaultKind, FaultTable, Repetition, RowNote};
use rowlock_model::note::Note;
use rowlock_model::program::Reported;
use rowlock_model::{DbError, ErrorClass, Property};
use rowlock_testbed::programs::ExitDoubt;

use super::evidence::Evidence;
use super::judgment::Finding;
use super::places::{LeadIns, Places};
use crate::history::{
    Claims, Ending, Entry, EventRole, Exit, InjectedFault, Reaction, Record, Summary,
};
use crate::plan::{Injection, Place, Plan};
use crate::roster::Roster;
use crate::time::{GRACE_PERIOD, duration, millis};

/// The results of a series so far.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    pub(crate) counts: LiveCounts,
    pub(crate) faults: FaultTable,
    /// The distinct events of all runs.
    pub(crate) reported: BTreeSet<Reported>,
    /// The places at which later episodes can inject faults.
    pub(crate) places: Places,
    /// The programs that are known to finish jobs, because a step of theirs has satisfied the end
    /// conditions.
    pub(crate) handlers: BTreeSet<usize>,
    /// The number of steps that the episodes have taken.
    pub(crate) steps: u64,
    /// The first error of invalid SQL, with the name of the worker that got it.
    pub(crate) invalid_sql: Option<(Arc<str>, DbError)>,
    /// Whether a worker has got a serialization failure.
    pub(crate) has_serialization_failure: bool,
    /// The rows of the table in which a worker has exited because of an error, and not because of a
    /// shutdown, and was to be started again.
    pub(crate) rows_with_restart: BTreeSet<Option<FaultKind>>,
    /// For each row, a worker that has had a [doubtful exit](Record::DoubtfulExit) which no fault explains, and its possible causes.
    pub(crate) unexplained_exits: BTreeMap<Option<FaultKind>, (Arc<str>, ExitDoubt)>,
    /// The plan of the first episode that has repeated its job only after its delay was over. That shows
    /// nothing about how long the delay must be.
    pub(crate) unmeasured_delay: Option<Plan>,
    /// The number and the plans of the first run with an excused repetition whose job had met no fault between
    /// its claim and its acknowledgment. Such a job may be repeated without any fault too.
    pub(crate) unexplained_repetition: Option<(u32, Vec<Plan>)>,
    /// Whether a job was repeated after late timers, and not when they fired on time.
    pub(crate) has_late_repetition: bool,
    /// The names of the end conditions that were not satisfied at some time in an episode.
    pub(crate) unmet: BTreeSet<String>,
    /// The events of the current run that show work on a job.
    evidence: Evidence,
    episode: EpisodeTally,
}

#[derive(Debug, Default)]
struct EpisodeTally {
    /// The number of steps that the run had taken when the episode began, if one has.
    first_step: Option<usize>,
    claims: Claims,
    lead_ins: LeadIns,
}

impl Tally {
    /// Counts an episode that has passed or violated a property in the row of the fault that has struck in it.
    pub(crate) fn count_episode(&mut self, fault: Option<FaultKind>) {
        self.counts.episodes += 1;
        self.faults.row(fault).episodes += 1;
    }

    /// Marks the row of a finding as violated.
    pub(crate) fn add_violation(&mut self, finding: &Finding) {
        self.faults.row(finding.fault).violated = Some(match finding.stall {
            Some(_) => Property::Stalled,
            None => finding.property.clone(),
        });
    }

    /// Returns a warning if the workers react to `SIGTERM`, but the sweep has found no wait in their job handler.
    /// Rowlock sends a signal only to a program that waits. A missing signal handler shows only at some points, so
    /// the sweep must have covered all of them.
    pub(crate) fn unsignaled_handler_note(&self) -> Option<Note> {
        let mut rows = self.faults.rows.iter();
        let row = rows.find(|row| row.fault == Some(FaultKind::Shutdown) && row.episodes > 0)?;
        let reacts = [RowNote::UnhandledSignal, RowNote::Killed]
            .iter()
            .all(|note| !row.notes.contains_key(note));
        (reacts && !self.places.has_lead_ins()).then(|| {
            Note::coverage(
                "Rowlock saw no sleep between the claim of a job and the end of its handler, and \
                 sends no SIGTERM while a program only computes; let the handler sleep for a second \
                 wherever your real one takes time",
            )
            .under_row(Some(FaultKind::Shutdown))
        })
    }

    pub(super) fn begin_run(&mut self, roster: &Roster) {
        self.evidence = Evidence::default();
        self.evidence.has_jobs = !roster.has_producer();
        self.episode = EpisodeTally::default();
    }

    /// Keeps the run for a control if a fault has excused the repetition of `job` at the time `now`, but has not met that job.
    pub(super) fn note_excuse(&mut self, job: u32, now: i64, summary: &Summary) {
        if self.unexplained_repetition.is_none() && !summary.progress.has_met_fault(job) {
            let mut plans = summary.plans.clone();
            if let Some(last) = plans.last_mut() {
                last.settling.outlast(now - summary.since);
            }
            self.unexplained_repetition = Some((summary.number, plans));
        }
    }

    /// Records in the row of the latest fault that `job` was handled again at the time `now`.
    pub(super) fn add_repetition(&mut self, job: u32, now: i64, summary: &Summary) {
        let Some(injected) = summary.faults.last() else {
            return;
        };
        // The job of an earlier episode may have been repeated because of an earlier pause. With a late
        // start, the time only shows when the other worker was started.
        let is_due_to_delay = injected.fault.is_delay()
            && job > summary.episode.earlier_jobs
            && !summary.plan().has_late_start();
        // Only a repetition during the delay shows that the rest of the delay was not needed.
        let is_during = injected.until.is_none() && injected.micros(now) < injected.fault.length;
        let is_measured = is_due_to_delay && is_during;
        if is_due_to_delay && !is_during && !summary.own_faults().is_empty() {
            self.unmeasured_delay
                .get_or_insert_with(|| summary.plan().clone());
        }
        let row = self.faults.row(Some(injected.fault.kind()));
        row.add_repetition(Repetition {
            pause_ms: is_measured.then(|| millis(injected.micros(now))),
            example: None,
        });
    }

    /// Adds an entry, which `summary` already includes.
    pub(super) fn observe(&mut self, entry: &Entry, summary: &Summary, roster: &Roster) {
        self.episode.claims.observe(entry);
        let earlier_events = self.evidence.events();
        match &entry.record {
            Record::Began(_) => {
                self.episode = EpisodeTally {
                    first_step: Some(entry.steps),
                    ..EpisodeTally::default()
                };
            }
            Record::Ended(ending) => self.end_episode(ending, entry.steps, summary, roster),
            Record::Waited { .. } => {
                self.counts.rounds += 1;
                self.episode.lead_ins.note_wait();
            }
            Record::JobBegun => {
                self.counts.jobs += u64::from(summary.submission.is_new);
                self.evidence.note_arrival();
            }
            Record::FaultBegan { .. } => {
                if let Some(injected) = summary.faults.last() {
                    self.count_fault(injected);
                }
            }
            Record::FaultEnded(at) => self.measure_fault(&summary.faults[*at], entry.micros),
            Record::Stopped { worker, reaction } => {
                if let Some((subject, text)) = reaction_note(*reaction, summary) {
                    self.add_note(subject, roster.name(*worker), &text, summary);
                }
            }
            Record::Exited {
                worker,
                exit,
                will_restart: true,
            } => {
                if *exit == Exit::Failure && summary.last_kind() != Some(FaultKind::Shutdown) {
                    self.rows_with_restart.insert(summary.last_kind());
                }
                self.evidence.restarted.insert(*worker);
            }
            Record::DoubtfulExit { worker, doubt }
                if (*doubt == ExitDoubt::TimeoutOrError
                    || !summary.faults.iter().any(InjectedFault::can_slow_reply))
                    && !summary.has_stopped_workers() =>
            {
                let name = Arc::clone(roster.name(*worker));
                self.unexplained_exits
                    .insert(summary.last_kind(), (name, *doubt));
            }
            Record::Reached { worker, place } => self.learn_place(*worker, *place, summary, roster),
            Record::Error { worker, error, .. } => {
                if error.is_invalid_sql() && self.invalid_sql.is_none() {
                    self.invalid_sql = Some((Arc::clone(roster.name(*worker)), *error.clone()));
                }
                self.has_serialization_failure |= error.class == ErrorClass::Serialization;
            }
            Record::Committed { has_rival, .. } => {
                self.counts.overlaps += u64::from(*has_rival);
                self.evidence.note_commit();
            }
            Record::Counted(name) => drop(self.counts.counted.insert(name.clone())),
            Record::Event {
                worker,
                line,
                site,
                role: EventRole::Plain,
                ..
            } => self.evidence.note_event(*worker, line, *site),
            Record::Event { line, .. } => {
                self.counts.events += 1;
                // Without `--handled`, the event of any property may report a job as handled.
                if !roster.has_contract {
                    self.episode.claims.note_event(line);
                }
            }
            Record::Unmet(Some((Property::Stated(name), _))) => {
                self.unmet.insert(name.to_string());
            }
            Record::Finished { worker } => {
                for place in self.episode.lead_ins.of(*worker) {
                    self.places.add_lead_in(place);
                }
                self.handlers.insert(roster.program(*worker));
            }
            _ => {}
        }
        self.counts.events += self.evidence.events();
        self.counts.events = self.counts.events.saturating_sub(earlier_events);
    }

    /// Keeps a place for later faults, if the episode has none.
    fn learn_place(&mut self, worker: usize, place: Place, summary: &Summary, roster: &Roster) {
        let plan = summary.plan();
        if plan.fault().is_some() {
            return;
        }
        // If no process adds jobs, the start-up of a worker cannot be distinguished from its work
        // until the first write or event, so earlier steps become places only if they are lead-ins.
        let is_starting = !roster.has_producer()
            && summary.commits.is_empty()
            && summary.events.is_empty()
            && !place.is_work();
        if !is_starting {
            self.places.add(place);
        }
        // In a batch, the wait between two jobs would look like a part of the second handler.
        if plan.jobs() <= 1 {
            self.episode.lead_ins.record(worker, place);
        }
    }

    fn count_fault(&mut self, injected: &InjectedFault) {
        let counts = &mut self.counts;
        let count = match injected.fault.injection {
            Injection::Crash | Injection::HandlerCrash => &mut counts.crashes,
            Injection::Error => &mut counts.errors,
            Injection::Pause => &mut counts.pauses,
            // To its worker, a slow statement looks like a slow reply.
            Injection::SlowReply | Injection::SlowStatement => &mut counts.slow_replies,
            Injection::Drop(_) | Injection::Kill(_) => &mut counts.drops,
            Injection::Outage(_) => &mut counts.outages,
            Injection::Shutdown => &mut counts.shutdowns,
            // These counts are of the faults that strike a worker.
            Injection::LateCommit => return,
        };
        count.all += 1;
        count.during_work += u64::from(injected.strikes_work());
    }

    /// Keeps the length of the longest delay and the longest outage.
    fn measure_fault(&mut self, injected: &InjectedFault, now: i64) {
        let micros = injected.micros(now);
        let (longest, micros) = match injected.fault.kind() {
            // The clock advances in round numbers, and may pass the end of a delay.
            FaultKind::Delay => (
                &mut self.counts.longest_pause_ms,
                micros.min(injected.fault.length),
            ),
            FaultKind::Outage => (&mut self.counts.longest_outage_ms, micros),
            _ => return,
        };
        *longest = millis(micros).max(*longest);
    }

    fn end_episode(&mut self, ending: &Ending, steps: usize, summary: &Summary, roster: &Roster) {
        self.steps += (steps - self.episode.first_step.unwrap_or(steps)) as u64;
        if matches!(
            ending,
            Ending::Settled { .. } | Ending::Lost(_) | Ending::Blocked
        ) {
            self.counts.completions += u64::from(summary.episode.has_completed);
        }
        if !matches!(ending, Ending::Settled { .. }) || summary.episode.overdue.is_some() {
            return;
        }
        if let Some(left) = self.episode.claims.left {
            let text = format!(
                "exited with job {} still claimed, which then waited {}",
                left.job,
                duration(left.waited_micros)
            );
            self.add_note(
                RowNote::ClaimedJob,
                roster.name(left.worker),
                &text,
                summary,
            );
        }
        if let Some((worker, channel, waited)) = summary.doubts.recovered_without_listening() {
            let text = format!(
                "no longer listens on `{channel}`, even {} later",
                duration(waited)
            );
            self.add_note(RowNote::NotListening, roster.name(worker), &text, summary);
        }
    }

    /// Adds a note to the row of the latest fault. The name of the `worker` precedes `text`.
    fn add_note(&mut self, subject: RowNote, worker: &str, text: &str, summary: &Summary) {
        let row = self.faults.row(summary.last_kind());
        row.add_note(subject, format!("{worker} {text}"));
    }
}

/// Returns the note for a reaction to `SIGTERM` that the author of a worker may not expect.
fn reaction_note(reaction: Reaction, summary: &Summary) -> Option<(RowNote, String)> {
    match reaction {
        Reaction::Exited => None,
        // An idle worker that cleans up and then raises the signal again would look the same.
        Reaction::Unhandled => summary
            .ongoing(FaultKind::Shutdown)
            .filter(|injected| injected.strikes_work())
            .map(|_| {
                let text = "was ended by SIGTERM at once, as in a crash";
                (RowNote::UnhandledSignal, text.to_owned())
            }),
        Reaction::Killed => {
            let period = duration(GRACE_PERIOD);
            let text = format!("was still running {period} after SIGTERM, and was killed");
            Some((RowNote::Killed, text))
        }
    }
}
