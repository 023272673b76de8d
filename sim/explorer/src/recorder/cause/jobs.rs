//! Finds the jobs that a violation of the live mode concerns, so that the search for a race ignores all others.
//!
//! The *rows* of a job are here the rows that were inserted to add it, and those inserted by a
//! transaction that changed the rows of this job and of no other.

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
/// violation concerns.
///
/// If the property is a query or counts events, this removes the writes to the rows of all
/// other jobs from `log`, so that they cannot be mistaken for the cause. It does nothing if no job
/// was added during the run, or if the violation repeats a job that existed before.
pub(in crate::recorder) fn focus(input: &PropertyInput, trace: &Trace, log: &mut Accesses<'_>) {
    // An error or a dependency cycle can be caused by the work on any other job, so for those all
    // writes are kept.
    let is_own_cause = match input {
        PropertyInput::Query(_) => true,
        PropertyInput::Steps(steps) => steps.iter().all(|at| log.events[*at].action().is_some()),
        _ => false,
    };
    let owners = owners(log);
    if !is_own_cause || owners.is_empty() {
        return;
    }
    let jobs = Jobs::follow(log, owners);
    if matches!(input, PropertyInput::Steps(steps) if jobs.is_repetition_of_older_job(steps)) {
        return;
    }
    let concerned = jobs.concerned(input, trace);
    let owners = jobs.owners;
    if !concerned.is_empty() {
        let is_other = |chain| owners.get(&chain).is_some_and(|j| !concerned.contains(j));
        log.writes.retain(|write| !is_other(write.chain));
    }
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

impl<'a> Jobs<'a> {
    /// Assigns the steps of a run to its jobs.
    fn follow(log: &'a Accesses<'a>, owners: BTreeMap<usize, Job>) -> Jobs<'a> {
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
        for (step, event) in events.iter().enumerate() {
            let parts = &parts[&start_of(events, step)];
            match event.action() {
                Some(ClientAction::Enqueue(job)) => jobs.steps.push((step, *job)),
                Some(action) if action.is_effect() => {
                    let job = jobs.in_hand(step);
                    jobs.steps.extend(job.map(|job| (step, job)));
                }
                None if parts.last() == Some(&step) => {
                    for job in jobs.follow_statement(parts, step) {
                        jobs.steps.extend([(parts[0], job), (step, job)]);
                    }
                }
                _ => {}
            }
        }
        jobs.steps.sort_unstable();
        jobs.steps.dedup();
        jobs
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
}
