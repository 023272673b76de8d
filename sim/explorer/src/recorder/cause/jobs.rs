//! Finds the jobs that a violation of the live mode concerns, and their history.
//!
//! The *rows* of a job are the rows that were inserted to add it, and those inserted by a
//! transaction that changed the rows of this job and of no other. Its *history* consists of its
//! arrival, the statements that returned, wrote or tried to write its rows, the commits and
//! rollbacks of their transactions, the polls that passed over its rows while those transactions were
//! open, and the events that workers reported while they were handling it.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_engine::trace::TraceEvent;
use rowlock_model::client_action::ClientAction;
use rowlock_model::inspection::Trace;
use rowlock_model::live::ENQUEUE;
use rowlock_model::schedule::Event;
use rowlock_model::sql_text::Verb;
use rowlock_model::{Outcome, Row};

use super::accesses::{Accesses, Target};
use super::{Evidence, PropertyInput, find_effects, is_report, process, start_of};
use crate::state::history::Scan;

/// The number of steps that a report shows from the beginning and from the end of a job's history
/// if the history is too long to show in full.
const STEPS_PER_END: usize = 7;

/// The number of a job.
type Job = u32;

/// A row version, with the index of its row's version chain.
type Image<'a> = (usize, &'a Row);

/// Tracks which rows and steps belong to which job, in a run of workers that handle many jobs.
struct Jobs<'a> {
    log: &'a Accesses<'a>,
    /// The job to which each row belongs, by the index of the row's version chain. Rows that belong
    /// to no job are absent.
    owners: BTreeMap<usize, Job>,
    /// Each step that concerns a job, with that job, in the order of the steps.
    steps: Vec<(usize, Job)>,
    /// For each process and row, the version that the process last received or wrote. The key is
    /// the label of the process and the index of the row's version chain. An entry is removed when
    /// the process deletes the row.
    known: BTreeMap<(&'a str, usize), &'a Row>,
}

/// Narrows a counterexample of the live mode, which handles many jobs, down to the jobs that the
/// violation concerns. Returns the steps that handled those jobs.
///
/// If the property is a query or counts events, this also removes the writes to the rows of all
/// other jobs from `log`, so that they cannot be mistaken for the cause. It does nothing if no job
/// was added during the run, or if the violation repeats a job that existed before.
pub(in crate::recorder) fn focus(
    input: &PropertyInput,
    trace: &Trace,
    log: &mut Accesses<'_>,
) -> Vec<usize> {
    let owners = owners(log);
    if owners.is_empty() {
        return Vec::new();
    }
    let jobs = Jobs::follow(log, trace, owners);
    if matches!(input, PropertyInput::Steps(steps) if jobs.is_repetition_of_older_job(steps)) {
        return Vec::new();
    }
    let concerned = jobs.concerned(input, trace);
    let history = jobs.history(&concerned);
    let owners = jobs.owners;
    // An error or a dependency cycle can be caused by the work on any other job, so for those all
    // writes are kept.
    let is_own_cause = match input {
        PropertyInput::Query(_) => true,
        PropertyInput::Steps(steps) => steps.iter().all(|at| log.events[*at].action().is_some()),
        _ => false,
    };
    if is_own_cause && !concerned.is_empty() {
        let is_other = |chain| owners.get(&chain).is_some_and(|j| !concerned.contains(j));
        log.writes.retain(|write| !is_other(write.chain));
    }
    history
}

/// Like [`focus`], for a job that existed before the run, and whose event has been reported more than
/// once. The rows of that job are taken to be those which every reporting process has written.
pub(in crate::recorder) fn history_of_shared_rows(
    input: &PropertyInput,
    trace: &Trace,
    log: &Accesses<'_>,
) -> Vec<usize> {
    let reports = match input {
        PropertyInput::Steps(steps) if steps.len() > 1 => steps,
        _ => return Vec::new(),
    };
    let shared = shared_rows(log, reports).into_iter();
    let job = 0;
    let jobs = Jobs::follow(log, trace, shared.map(|chain| (chain, job)).collect());
    jobs.history(&BTreeSet::from([job]))
}

/// Returns the rows that every process has written before its step in `reports`, as indexes of version chains.
fn shared_rows(log: &Accesses<'_>, reports: &[usize]) -> Vec<usize> {
    let is_written_before = |chain: usize, report: usize| {
        let event = &log.events[report];
        is_report(event)
            && log.writes.iter().any(|write| {
                write.chain == chain
                    && write.step < report
                    && process(&log.events[write.step]) == process(event)
            })
    };
    let chains = BTreeSet::from_iter(log.writes.iter().map(|write| write.chain)).into_iter();
    chains
        .filter(|chain| reports.iter().all(|at| is_written_before(*chain, *at)))
        .collect()
}

/// Returns the numbers in the text that a step reports, such as 7 for `job 7 handled`.
fn numbers_in(event: &Event) -> BTreeSet<Job> {
    let effect = event.action().and_then(ClientAction::effect_text);
    let text = effect.map_or("", |text| &**text);
    let words = text.split(|c: char| !c.is_alphanumeric());
    words.filter_map(|word| word.parse().ok()).collect()
}

fn added_job(event: &Event) -> Option<Job> {
    match event.action() {
        Some(ClientAction::Enqueue(job)) => Some(*job),
        _ => None,
    }
}

/// Returns the job to which each row belongs, by the index of the row's version chain. A row
/// belongs to a job if it was inserted to add that job, or by a transaction that wrote the rows of
/// that job and of no other.
fn owners(log: &Accesses<'_>) -> BTreeMap<usize, Job> {
    let mut owners = BTreeMap::new();
    if log.events.iter().find_map(added_job).is_none() {
        return owners;
    }
    for insert in log.writes.iter().filter(|write| write.old.is_none()) {
        let job = if process(&log.events[insert.step]) == ENQUEUE {
            log.events[..insert.step].iter().rev().find_map(added_job)
        } else {
            let writes = log.writes.iter();
            let together = writes.filter(|write| write.transaction == insert.transaction);
            let jobs = BTreeSet::from_iter(together.filter_map(|write| owners.get(&write.chain)));
            jobs.first().filter(|_| jobs.len() == 1).map(|job| **job)
        };
        owners.extend(job.map(|job| (insert.chain, job)));
    }
    owners
}

/// Guesses from which of the row versions in `read` the result `rows` of a query come. A query
/// reads more rows than it returns, so for each result row, this picks the versions that have the
/// most values in common with it.
fn returned<'a>(read: &[Image<'a>], rows: &[Row]) -> Vec<Image<'a>> {
    let mut found = Vec::new();
    for row in rows {
        let shared = |(_, image): &Image<'_>| row.iter().filter(|v| image.contains(v)).count();
        let most = read.iter().map(shared).max().filter(|most| *most > 0);
        found.extend(read.iter().filter(|image| Some(shared(image)) == most));
    }
    found
}

/// Returns the step that ends the transaction which a session has open after `step`. That is `step`
/// itself if there is no such transaction, and the length of the run if the transaction stays open.
fn end_of_transaction(trace: &Trace, events: &[Event], step: usize) -> usize {
    let actor = &events[step].actor;
    let Some((session, _)) = trace.sessions.iter().find(|(_, name)| **name == **actor) else {
        return step;
    };
    let mut later = trace.states.iter().skip(step + 1);
    let open = later.position(|state| state.transactions.iter().all(|t| t.session != *session));
    open.map_or(events.len(), |steps| step + steps)
}

impl<'a> Jobs<'a> {
    /// Assigns the steps of a run to its jobs.
    fn follow(log: &'a Accesses<'a>, trace: &Trace, owners: BTreeMap<usize, Job>) -> Jobs<'a> {
        let events = log.events;
        let mut jobs = Jobs {
            log,
            owners,
            steps: Vec::new(),
            known: BTreeMap::new(),
        };
        // A statement that waits or is preempted takes several steps.
        let mut parts: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for step in 0..events.len() {
            parts.entry(start_of(events, step)).or_default().push(step);
        }
        // These steps are added last, because they do not show that a worker has the job in hand.
        let mut context = Vec::new();
        for (step, event) in events.iter().enumerate() {
            let parts = &parts[&start_of(events, step)];
            match event.action() {
                Some(ClientAction::Enqueue(job)) => jobs.steps.push((step, *job)),
                Some(action) if action.is_effect() => {
                    let job = jobs.in_hand(step);
                    jobs.steps.extend(job.map(|job| (step, job)));
                }
                None if parts.last() == Some(&step) => {
                    let end = end_of_transaction(trace, events, step);
                    for job in jobs.follow_statement(parts, step) {
                        jobs.steps.extend([(parts[0], job), (step, job)]);
                        let polls = jobs.polls_for(job, step, end);
                        let is_notable = (step + 1..events.len()).contains(&end)
                            && events[end].actor == event.actor
                            && (process(event) != ENQUEUE || !polls.is_empty());
                        let steps = polls.into_iter().chain(is_notable.then_some(end));
                        context.extend(steps.map(|at| (at, job)));
                    }
                }
                _ => {}
            }
        }
        jobs.steps.extend(context);
        jobs.steps.sort_unstable();
        jobs.steps.dedup();
        jobs
    }

    /// Returns the steps of other workers, between `step` and `end`, whose condition matches a row of
    /// `job` as it was just before or after `step`. The transaction of `step` is open during that time,
    /// so such a poll may skip the row because it is locked, or miss it because it is not committed.
    fn polls_for(&self, job: Job, step: usize, end: usize) -> Vec<usize> {
        let log = self.log;
        let is_found_by = |scan: &Scan| {
            let rows = self.owners.iter().filter(|(_, owner)| **owner == job);
            let rows = rows.map(|(chain, _)| &log.history.chains[*chain]);
            rows.filter(|row| row.table == scan.table).any(|row| {
                let before = |at: usize| row.versions.iter().rfind(|v| (v.event as usize) < at);
                let versions = [step, step + 1].into_iter().filter_map(before);
                let mut images = versions.filter_map(|version| version.row.as_ref());
                images.any(|image| scan.condition.evaluate(image).is_some())
            })
        };
        let polls = log.reads.iter().filter(|read| {
            (step + 1..end).contains(&read.step)
                && ![ENQUEUE, process(&log.events[step])].contains(&process(&log.events[read.step]))
                && matches!(read.target, Target::Scan(scan) if is_found_by(scan))
        });
        // During a long pause, the same poll can recur many times with another timestamp.
        let key = |at: usize| (&log.events[at].actor, &log.events[at].outcome);
        let mut distinct = Vec::new();
        for poll in polls {
            if distinct.iter().all(|at| key(*at) != key(poll.step)) {
                distinct.push(poll.step);
            }
        }
        distinct
    }

    fn has_written(&self, parts: &[usize]) -> bool {
        self.log.writes.iter().any(|w| parts.contains(&w.step))
    }

    /// Returns the jobs whose rows a statement returns, writes or tries to write. A statement can
    /// span several steps, as when it waits for a lock. `parts` lists those steps, and `step` is
    /// the last of them.
    fn follow_statement(&mut self, parts: &[usize], step: usize) -> BTreeSet<Job> {
        let log = self.log;
        let party = process(&log.events[step]);
        let reads = Vec::from_iter(log.reads.iter().filter(|read| parts.contains(&read.step)));
        let images = Vec::from_iter(reads.iter().filter_map(|read| match read.target {
            Target::Version { chain, version } => {
                let version = log.history.chains[chain].versions.get(version)?;
                Some((chain, version.row.as_ref()?))
            }
            Target::Scan(_) => None,
        }));
        let mut chains = BTreeSet::new();
        let mut is_attempt = matches!(log.events[step].outcome, Some(Outcome::Failed(_)));
        if let Some(Outcome::Done(result)) = &log.events[step].outcome {
            for (chain, image) in returned(&images, &result.rows) {
                self.known.insert((party, chain), image);
                chains.insert(chain);
            }
            is_attempt = Verb::of_tag(&result.tag).is_write();
        }
        // A write that changed nothing was an attempt on a job if its condition matches the row as
        // this worker last saw it. A poll that finds nothing does not meet that test.
        if is_attempt && chains.is_empty() && !self.has_written(parts) {
            let known = self.known.iter().filter(|((owner, _), _)| *owner == party);
            for (&(_, chain), image) in known {
                let table = log.history.chains[chain].table;
                let scans = Vec::from_iter(parts.iter().flat_map(|at| log.scans(*at, table)));
                let mut results = scans.iter().map(|scan| scan.condition.evaluate(image));
                if !scans.is_empty() && results.all(|result| result.is_some()) {
                    chains.insert(chain);
                }
            }
        }
        for write in log.writes.iter().filter(|w| parts.contains(&w.step)) {
            match write.new {
                Some(image) => self.known.insert((party, write.chain), image),
                None => self.known.remove(&(party, write.chain)),
            };
            chains.insert(write.chain);
        }
        let jobs = chains.iter().filter_map(|chain| self.owners.get(chain));
        jobs.copied().collect()
    }

    /// Returns the job that the process of `step` was handling at that step, which is normally the
    /// last one whose rows it used. A worker can handle several jobs at once, so if the step
    /// reports an event that contains the number of one of its jobs, that job is returned instead.
    fn in_hand(&self, step: usize) -> Option<Job> {
        let numbers = numbers_in(&self.log.events[step]);
        let named = self.used_until(step).find(|job| numbers.contains(job));
        named.or_else(|| self.used_until(step).next())
    }

    /// Returns the jobs that the process of `step` has worked on up to that step, the latest first.
    fn used_until(&self, step: usize) -> impl Iterator<Item = Job> {
        let events = self.log.events;
        let is_own = move |at: usize| at <= step && process(&events[at]) == process(&events[step]);
        let own = self.steps.iter().rev().filter(move |(at, _)| is_own(*at));
        own.map(|(_, job)| *job)
    }

    /// Returns whether `steps` repeat an event of a job that was not added during the run, such as a job
    /// from the setup. That is assumed if the reporting processes have written the same row, but have
    /// no added job in common, and the event names none.
    fn is_repetition_of_older_job(&self, steps: &[usize]) -> bool {
        let events = self.log.events;
        let [first, _, ..] = *steps else {
            return false;
        };
        let is_same =
            |at: &usize| is_report(&events[*at]) && events[*at].action() == events[first].action();
        let numbers = numbers_in(&events[first]);
        let is_candidate = |job: &Job| {
            numbers.contains(job)
                || steps
                    .iter()
                    .all(|at| self.used_until(*at).any(|used| used == *job))
        };
        steps.iter().all(is_same)
            && !shared_rows(self.log, steps).is_empty()
            && !self.owners.values().any(is_candidate)
    }

    /// Returns the jobs that a violation concerns: those of the events that the property counted,
    /// or of the rows that its query returns. If there are none, returns the job that was being
    /// handled in the last step on which the violation depends.
    fn concerned(&self, input: &PropertyInput, trace: &Trace) -> BTreeSet<Job> {
        let log = self.log;
        let found = match input {
            PropertyInput::Steps(steps) => {
                let added = steps.iter().find_map(|at| added_job(&log.events[*at]));
                match added {
                    Some(job) => BTreeSet::from([job]),
                    None => steps.iter().filter_map(|at| self.in_hand(*at)).collect(),
                }
            }
            PropertyInput::Query(sql) => self.returned_at_end(sql),
            _ => BTreeSet::new(),
        };
        if !found.is_empty() {
            return found;
        }
        let last = find_effects(input, Evidence::default(), trace, log)
            .steps
            .last()
            .copied();
        let last = last.or(log.events.len().checked_sub(1));
        last.and_then(|at| self.in_hand(at)).into_iter().collect()
    }

    /// Returns the jobs whose rows a query returns at the end of the run.
    fn returned_at_end(&self, sql: &str) -> BTreeSet<Job> {
        let log = self.log;
        let Some((result, accesses)) = log.run_at_end(sql) else {
            return BTreeSet::new();
        };
        let images = Vec::from_iter(accesses.iter().filter_map(|access| match access {
            TraceEvent::Read { row, .. } => {
                let write = log.writes.iter().rfind(|w| log.is_version_of(w, row))?;
                Some((write.chain, row))
            }
            _ => None,
        }));
        let returned = returned(&images, &result.rows).into_iter();
        let jobs = returned.filter_map(|(chain, _)| self.owners.get(&chain));
        jobs.copied().collect()
    }

    /// Returns the steps that concern any of `jobs`, shortened for a report. A step is omitted if
    /// it repeats an earlier one with the same result and none of these steps has written in
    /// between. If the list is still long, only its beginning and its end are kept, and the first
    /// step in which each statement has found or written a row.
    fn history(&self, jobs: &BTreeSet<Job>) -> Vec<usize> {
        let events = self.log.events;
        let own = self.steps.iter().filter(|(_, job)| jobs.contains(job));
        let mut steps = Vec::new();
        let mut unchanged_from = 0;
        for step in BTreeSet::from_iter(own.map(|(step, _)| *step)) {
            if self.has_written(&[step]) {
                unchanged_from = steps.len();
            }
            let is_same = |earlier: &usize| {
                let [a, b] = [&events[*earlier], &events[step]];
                (&a.actor, &a.statement, &a.outcome) == (&b.actor, &b.statement, &b.outcome)
            };
            if !steps[unchanged_from..].iter().any(is_same) {
                steps.push(step);
            }
        }
        if steps.len() > 2 * STEPS_PER_END {
            let middle = steps[STEPS_PER_END]..steps[steps.len() - STEPS_PER_END];
            let mut seen = BTreeSet::new();
            steps.retain(|step| {
                let sql = self.log.statement(*step).map(|sent| &sent.sql);
                let has_rows = match &events[*step].outcome {
                    Some(Outcome::Done(result)) => result.affected > 0 || !result.rows.is_empty(),
                    _ => false,
                };
                (has_rows && seen.insert(sql)) || !middle.contains(step)
            });
        }
        steps
    }
}
