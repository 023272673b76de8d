//! Finds the rows that a story follows.
//!
//! The rows of a job are those that the producer has inserted or updated to add it, and their *successors*:
//! rows that a worker has inserted for them, as when it moves a job to another table.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_engine::interrupt;
use rowlock_engine::trace::TraceEvent;
use rowlock_model::client_action::ClientAction;
use rowlock_model::episodes::{ENQUEUE, late_job};
use rowlock_model::schedule::Event;
use rowlock_model::story::{Fate, JobRow, Version};
use rowlock_model::{QueryResult, Row};
use rowlock_testbed::ShownJob;

use super::recorded::searched_rows;
use super::run::{Call, Run, Write};
use crate::recorder::stacks::RoutineLocator;
use crate::recorder::tables::trace_statement;

/// The number of rows that a story follows if it is not known which of them belong to the job.
const CANDIDATES_MAX: usize = 4;

/// The job or the violation that a story is about. For a given job of a run that has passed, only `job` is set.
#[derive(Clone, Default)]
pub(crate) struct Subject {
    /// The number of the job. If it is `None`, the job is found from `counted` or `query`.
    pub(crate) job: Option<u32>,
    pub(crate) fate: Fate,
    /// The steps that the violated property has counted.
    pub(crate) counted: Vec<usize>,
    /// The query of the violated property, if it has one.
    pub(crate) query: Option<String>,
    /// The result of that query on a real database. A simulator runs the query again instead.
    pub(crate) query_result: Option<QueryResult>,
    /// The number of steps in the schedule of the violation. The run of a lost job goes on after them.
    pub(crate) scheduled_steps: usize,
}

impl Subject {
    /// Returns the subject for a job of a run that has passed, and has this many `steps`.
    pub(crate) fn shown(shown: &ShownJob<'_>, steps: usize) -> Subject {
        Subject {
            job: Some(shown.job),
            fate: shown.repetition.map_or(Fate::Other, |_| Fate::Repeated),
            counted: Vec::from_iter(shown.repetition),
            scheduled_steps: steps,
            ..Subject::default()
        }
    }
}

/// A run together with the job whose story is told.
pub(super) struct Narrator<'a> {
    pub(super) run: &'a Run<'a>,
    pub(super) subject: &'a Subject,
    pub(super) locator: Option<&'a RoutineLocator>,
    pub(super) job: Option<u32>,
    /// The step that began to add the job, or 0.
    pub(super) start: usize,
    /// The server's time at `start`.
    pub(super) origin: i64,
    /// The chains of the rows that the story follows, in ascending order.
    pub(super) chains: Vec<usize>,
    /// The jobs to which each chain belongs, beginning with the one for which it was first written.
    pub(super) owners: BTreeMap<usize, Vec<u32>>,
    /// Each step that began to add a job, with that job.
    pub(super) additions: Vec<(usize, u32)>,
}

pub(super) fn added_job(event: &Event) -> Option<u32> {
    match event.action() {
        Some(ClientAction::Enqueue(job)) => Some(*job),
        _ => None,
    }
}

/// Splits the text of an event into the words that could be keys or numbers of jobs.
pub(super) fn words(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_alphanumeric());
    words
        .chain(text.split_whitespace())
        .filter(|word| word.contains(|c: char| c.is_ascii_digit()))
}

impl<'a> Narrator<'a> {
    pub(super) fn new(
        run: &'a Run<'a>,
        subject: &'a Subject,
        locator: Option<&'a RoutineLocator>,
    ) -> Narrator<'a> {
        let steps = &run.log.steps;
        let additions = steps.iter().enumerate();
        let additions = additions.filter_map(|(at, step)| Some((at, added_job(&step.event)?)));
        let mut narrator = Narrator {
            run,
            subject,
            locator,
            job: None,
            start: 0,
            origin: 0,
            chains: Vec::new(),
            owners: BTreeMap::new(),
            additions: additions.collect(),
        };
        let parents = narrator.assign_rows();
        let mut chains = narrator.find_job();
        // A query may return only what a job has produced, such as its deliveries.
        for (chain, parent) in parents.iter().rev() {
            if chains.contains(chain) {
                chains.insert(*parent);
            }
        }
        for (chain, parent) in parents {
            if chains.contains(&parent) {
                chains.insert(chain);
            }
        }
        narrator.chains = chains.into_iter().collect();
        let mut additions = narrator.additions.iter();
        let addition = additions.find(|(_, job)| Some(*job) == narrator.job);
        narrator.start = addition.map_or(0, |(step, _)| *step);
        narrator.origin = steps.get(narrator.start).map_or(0, |step| step.micros);
        narrator
    }

    /// Returns the job that the producer is adding at a step.
    pub(super) fn job_being_added(&self, step: usize) -> Option<u32> {
        let steps = &self.run.log.steps;
        let late = steps.get(step).and_then(|it| {
            late_job(
                &it.event,
                steps[..step].iter().map(|earlier| &earlier.event),
            )
        });
        let addition = self.additions.iter().rfind(|(at, _)| *at <= step);
        late.or(addition.map(|(_, job)| *job))
    }

    /// Returns whether a statement is still being sent, given its `last` execution and the `count` of its
    /// executions since the job was added. A search on a real server has no times, so there the count decides.
    pub(super) fn is_repeated(&self, last: &Call<'_>, count: usize) -> bool {
        count > 1 && (!self.run.log.is_complete || self.is_recent(last.start))
    }

    /// Returns whether a step lies in the second half of the time since the job was added.
    pub(super) fn is_recent(&self, step: usize) -> bool {
        let end = self.moment(self.run.log.steps.len().saturating_sub(1));
        self.moment(step).micros > end.micros / 2
    }

    /// Returns the index of a chain among the rows of the story.
    pub(super) fn row(&self, chain: usize) -> Option<usize> {
        self.chains.binary_search(&chain).ok()
    }

    /// Fills in `owners`. Returns each successor with the chain that it succeeds, in the order of their insertion.
    fn assign_rows(&mut self) -> Vec<(usize, usize)> {
        let run = self.run;
        let mut parents = Vec::new();
        for write in &run.writes {
            if run.calls[write.call].worker() == ENQUEUE {
                let job = self
                    .job_being_added(write.step)
                    .filter(|_| write.new.is_some());
                let jobs = self.owners.entry(write.chain).or_default();
                jobs.extend(job.filter(|job| !jobs.contains(job)));
            } else if let Some(parent) = write.old.is_none().then(|| self.parent(write)).flatten() {
                parents.push((write.chain, parent));
                let jobs = self.owners.get(&parent).cloned();
                self.owners.extend(jobs.map(|jobs| (write.chain, jobs)));
            }
        }
        parents
    }

    /// Returns the chain for which a worker has inserted a row. That is the row of the only job which the
    /// transaction has used, or else a row that the worker has used and whose key the new row contains.
    fn parent(&self, insert: &Write<'_>) -> Option<usize> {
        let run = self.run;
        let new = insert.new?;
        let call = &run.calls[insert.call];
        let is_candidate = |chain: &usize| {
            let is_job = self.owners.contains_key(chain) || self.additions.is_empty();
            is_job && *chain != insert.chain && !self.is_inserted_with(*chain, insert)
        };
        let used_by = |call: &Call<'_>| run.used(call).into_iter().filter(is_candidate);
        let together = run.calls_in(insert.transaction, call.connection);
        let mut used = BTreeSet::from_iter(together.flat_map(used_by));
        let jobs =
            BTreeSet::from_iter(used.iter().map(|chain| self.owners.get(chain).ok_or(chain)));
        if jobs.len() == 1 {
            return used.first().copied();
        }
        let is_alone = used.is_empty();
        // `INSERT ... SELECT` copies the rows that it reads.
        used.extend(
            call.reads
                .iter()
                .map(|(chain, _)| *chain)
                .filter(is_candidate),
        );
        if is_alone {
            let earlier = run.calls[..insert.call].iter().rev();
            let mut own = earlier.filter(|it| it.worker() == call.worker());
            let last = own.find(|it| used_by(it).next().is_some());
            used.extend(last.into_iter().flat_map(used_by));
        }
        let table = run.chains[insert.chain].table;
        let own_key = run.log.tables.key_positions(table);
        let columns = run.log.tables.columns(table);
        // Two tables that count their rows from 1 have equal keys by chance.
        let may_refer = |at: &usize| {
            let name = columns.get(*at).map(|name| name.to_ascii_lowercase());
            let is_reference = name.is_some_and(|name| name.ends_with("id") && name != "id");
            is_reference || (own_key.contains(at) && !(is_alone && call.reads.is_empty()))
        };
        let likeness = |chain: &usize| {
            let key = run.key(*chain);
            let has_key = (0..new.len())
                .filter(may_refer)
                .any(|at| key.contains(&&new[at]));
            let old = run.chains[*chain].first.iter();
            let shared = old.filter(|value| !value.is_null() && new.contains(value));
            (has_key, shared.count())
        };
        let best = used.iter().map(likeness).max()?;
        let fitting = Vec::from_iter(used.iter().filter(|chain| likeness(chain) == best));
        let owner = self.owners.get(fitting[0]);
        let is_one_job = fitting[1..]
            .iter()
            .all(|it| owner.is_some() && self.owners.get(it) == owner);
        (is_one_job && (best.0 || !is_alone)).then_some(*fitting[0])
    }

    /// Returns whether the transaction of `insert` has inserted `chain` too.
    fn is_inserted_with(&self, chain: usize, insert: &Write<'_>) -> bool {
        let chain = &self.run.chains[chain];
        let first = chain.writes.first().map(|at| &self.run.writes[*at]);
        !chain.is_from_setup && first.is_some_and(|it| it.transaction == insert.transaction)
    }

    fn chains_of(&self, job: Option<u32>) -> BTreeSet<usize> {
        let owners = self.owners.iter();
        let own = owners.filter(|(_, jobs)| job.is_some_and(|job| jobs.contains(&job)));
        own.map(|(chain, _)| *chain).collect()
    }

    /// Sets `job`, and returns the chains to follow, apart from their successors.
    fn find_job(&mut self) -> BTreeSet<usize> {
        let steps = &self.run.log.steps;
        let counted = self.subject.counted.iter().filter(|at| **at < steps.len());
        let (added, reports): (Vec<usize>, Vec<usize>) =
            counted.partition(|at| added_job(&steps[**at].event).is_some());
        let added = added.first().and_then(|at| added_job(&steps[*at].event));
        self.job = self.subject.job.or(added);
        let mut chains = self.queried();
        chains.extend(reports.iter().flat_map(|at| self.in_hand(*at)));
        if self.job.is_none() {
            let owner = |chain| self.owners.get(chain).and_then(|jobs| jobs.first());
            let jobs = BTreeSet::from_iter(chains.iter().filter_map(owner).copied());
            let named = reports.last().and_then(|at| self.named_job(*at));
            self.job = named
                .filter(|job| jobs.contains(job))
                .or(jobs.first().copied().filter(|_| jobs.len() == 1));
        }
        chains.extend(self.chains_of(self.job));
        if chains.is_empty() && self.job.is_none() && self.subject.fate == Fate::Lost {
            return self.rows_of_setup();
        }
        chains
    }

    /// Returns the added job whose number is in the event of a step, if there is exactly one.
    pub(super) fn named_job(&self, step: usize) -> Option<u32> {
        let text = self.run.log.steps[step].event.action()?.effect_text()?;
        let numbers = words(text).filter_map(|word| word.parse().ok());
        let is_added = |number: &u32| self.additions.iter().any(|(_, job)| job == number);
        let jobs = BTreeSet::from_iter(numbers.filter(is_added));
        jobs.first().copied().filter(|_| jobs.len() == 1)
    }

    /// Returns the rows that the worker of a step was working on, which are those that it last received. It
    /// may have several jobs at once, so a row that contains a word of the step's event is preferred.
    fn in_hand(&self, step: usize) -> Vec<usize> {
        let run = self.run;
        let steps = &run.log.steps;
        let event = &steps[step].event;
        let text = event.action().and_then(ClientAction::effect_text);
        let is_same = |at: &usize| {
            steps[*at].process() == steps[step].process()
                && steps[*at].event.action() == event.action()
        };
        let since = (0..step)
            .rfind(is_same)
            .filter(|_| text.is_some())
            .unwrap_or(0);
        let own = run.calls.iter().rev().filter(|call| {
            call.worker() == steps[step].process() && (since..=step).contains(&call.end)
        });
        let is_job = |chain: &usize| self.additions.is_empty() || self.owners.contains_key(chain);
        let job = self.job.or(self.named_job(step));
        let is_named = |chain: &usize| {
            let has_word =
                |value: String| text.is_some_and(|text| words(text).any(|it| it == value));
            match self.owners.get(chain) {
                Some(jobs) => job.is_some_and(|job| jobs.contains(&job)),
                None if job.is_some() => false,
                None => run
                    .key(*chain)
                    .iter()
                    .map(ToString::to_string)
                    .any(has_word),
            }
        };
        let received = own
            .clone()
            .flat_map(|call| &call.receipts)
            .map(|it| it.chain);
        let used = Vec::from_iter(own.flat_map(|call| run.used(call)));
        let found = received
            .clone()
            .find(is_named)
            .or_else(|| used.iter().copied().find(is_named).filter(|_| since == 0))
            .or_else(|| received.clone().find(is_job))
            .or_else(|| used.iter().copied().find(is_job));
        found.into_iter().collect()
    }

    /// Returns the result of the property's query at the end, and the rows that it has read. On a real database, these
    /// are taken to be all rows of the tables that it names.
    fn query_trace(&self) -> Option<(QueryResult, Vec<Row>)> {
        let log = self.run.log;
        let sql = self.subject.query.as_ref()?;
        let Some(server) = &log.server else {
            let rows = searched_rows(log, sql).map(|(_, row)| Row::clone(row));
            return Some((self.subject.query_result.clone()?, rows.collect()));
        };
        // The check has already run this query to its end.
        let (result, events) =
            interrupt::suspended(|| trace_statement(&mut server.idle.clone(), sql, &[]))?;
        let rows = events.into_iter().filter_map(|event| match event {
            TraceEvent::Read { row, .. } => Some(row),
            _ => None,
        });
        Some((result, rows.collect()))
    }

    /// Returns the rows that the query of the property returns at the end, or else those that it reads.
    fn queried(&self) -> BTreeSet<usize> {
        let run = self.run;
        let Some((result, rows)) = self.query_trace() else {
            return BTreeSet::new();
        };
        let images = Vec::from_iter(
            rows.iter()
                .filter_map(|row| Some((run.chain_of(row)?, row))),
        );
        let returned = run.sources(&result, &images).into_iter();
        let mut chains = Vec::from_iter(returned.map(|(image, _)| images[image].0));
        if self.subject.fate == Fate::Lost {
            chains.truncate(1);
        }
        if chains.is_empty() {
            // The latest write has made the query return a row.
            chains.extend(images.iter().map(|(chain, _)| *chain));
            chains
                .sort_by_key(|chain| std::cmp::Reverse((run.chains[*chain].writes.last(), *chain)));
            chains.dedup();
        }
        chains.into_iter().take(CANDIDATES_MAX).collect()
    }

    /// Returns the rows of the setup among which a lost job must be: those that the workers have used, or else
    /// those in the tables that they have scanned. Returns none if there are too many to tell.
    fn rows_of_setup(&self) -> BTreeSet<usize> {
        let run = self.run;
        let is_old = |chain: &usize| run.chains[*chain].is_from_setup;
        let used = run.calls.iter().flat_map(|call| run.used(call));
        let mut chains = BTreeSet::from_iter(used.filter(is_old));
        if chains.is_empty() {
            let scans = run.calls.iter().flat_map(|call| &call.scans);
            let tables = BTreeSet::from_iter(scans.map(|(scan, _)| scan.table));
            let all = (0..run.chains.len()).filter(is_old);
            chains.extend(all.filter(|chain| tables.contains(&run.chains[*chain].table)));
        }
        if chains.len() > CANDIDATES_MAX {
            chains.clear();
        }
        chains
    }

    /// Returns the version of a chain at the end of the run. In a complete log, a query has found it.
    pub(super) fn final_version(&self, chain: usize) -> Option<&'a Row> {
        let run = self.run;
        if !run.log.is_complete {
            return run.version(chain, usize::MAX);
        }
        let mut rows = run.log.rows.iter().map(|(_, row)| row);
        rows.find(|row| run.chain_of(row) == Some(chain))
    }

    /// See [`JobStory::rows_of_other_jobs`](rowlock_model::story::JobStory::rows_of_other_jobs). Returns none if it
    /// is not known which jobs the story concerns.
    pub(super) fn rows_of_other_jobs(&self) -> Vec<(usize, Row)> {
        let owners = self
            .chains
            .iter()
            .filter_map(|it| self.owners.get(it)?.first());
        let concerned = BTreeSet::from_iter(owners.chain(&self.job));
        let is_other = |jobs: &Vec<u32>| {
            !concerned.is_empty()
                && !jobs.is_empty()
                && !jobs.iter().any(|job| concerned.contains(job))
        };
        let writes = self.run.writes.iter();
        let inserts = writes
            .filter(|it| it.old.is_none() && self.owners.get(&it.chain).is_some_and(is_other));
        Vec::from_iter(inserts.filter_map(|it| Some((it.step, Row::clone(it.new?)))))
    }

    pub(super) fn rows(&self) -> Vec<JobRow> {
        let run = self.run;
        let row = |&at: &usize| {
            let chain = &run.chains[at];
            let cells = |row: &Row| self.cells(chain.table, row);
            let versions = chain.writes.iter().filter_map(|write| {
                let write = &run.writes[*write];
                Some(Version {
                    since: self.moment(run.commit_of(write)?),
                    cells: write.new.map(cells),
                })
            });
            // A transaction that writes a row twice commits only the second version.
            let mut versions = Vec::from_iter(versions.rev());
            versions.dedup_by_key(|version| version.since);
            versions.reverse();
            let key = run.log.tables.key_positions(chain.table);
            let job = self.owners.get(&at).and_then(|jobs| jobs.first());
            JobRow {
                table: self.table_name(chain.table),
                key: self.cells_at(chain.table, chain.first, key),
                job: job.copied().filter(|_| !chain.is_from_setup),
                initial: chain.is_from_setup.then(|| cells(chain.first)),
                versions,
                at_end: self.final_version(at).map(cells),
            }
        };
        self.chains.iter().map(row).collect()
    }
}
