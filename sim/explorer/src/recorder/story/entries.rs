//! The first part of a story: what happened to the job.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_engine::trace::Reason;
use rowlock_model::client_action::{ClientAction, Release};
use rowlock_model::episodes::ENQUEUE;
use rowlock_model::schedule::Choice;
use rowlock_model::sql_text::Statement;
use rowlock_model::story::{ColumnChange, Entry, Fault, Happening, Moment, RowWrite, WriteKind};
use rowlock_model::{Outcome, Row};

use super::log::connection_name;
use super::run::{Call, Routine, Write};
use super::subject::{Narrator, words};

/// The workers' knowledge of the rows of the story, which grows as the calls are examined in their order.
#[derive(Default)]
struct Knowledge<'a> {
    /// The version that each worker has last received or written, by its name and the chain.
    seen: BTreeMap<(&'a str, usize), &'a Row>,
    /// The workers and statements whose miss or error has been listed since another worker last wrote.
    listed: BTreeSet<(&'a str, usize)>,
    /// The transactions that have used a row, each with its last call that did, and whether it has written one.
    transactions: BTreeMap<usize, (usize, bool)>,
}

impl<'a> Narrator<'a> {
    /// Returns the entries of the story, and the number of earlier faults.
    pub(super) fn entries(&self) -> (Vec<Entry>, usize) {
        let mut knowledge = Knowledge::default();
        let mut entries = Vec::new();
        for at in 0..self.run.calls.len() {
            entries.extend(self.entries_of_call(at, &mut knowledge));
        }
        let mut ends = Vec::new();
        for (transaction, used) in knowledge.transactions {
            ends.extend(self.end_of_transaction(transaction, used, &mut entries));
        }
        entries.extend(ends);
        entries.extend(self.events());
        entries.extend(self.reports());
        let first = entries.iter().map(|entry| entry.at.step).min();
        let start = first.unwrap_or(self.start).min(self.start);
        let mut faults = self.faults();
        // The last fault of a worker before the job often explains why that worker does not take it.
        let count = faults.len();
        let mut workers = BTreeSet::new();
        faults.reverse();
        faults.retain(|fault| {
            // Rowlock makes the other workers crash to test a stalled one, which must not hide their outage.
            let is_crash = fault.what == Happening::Fault(Fault::Crash);
            fault.at.step >= start || workers.insert((fault.worker.clone(), is_crash))
        });
        faults.reverse();
        let omitted = count - faults.len();
        let since = faults
            .first()
            .map_or(start, |fault| fault.at.step.min(start));
        let lives = self.exits_and_starts(since, &faults);
        // A fault that lasts begins before its step, and the others are the result of theirs.
        let rank = |entry: &Entry| match entry.what {
            Happening::Fault(Fault::Drop(_)) | Happening::Exit { .. } => 2,
            Happening::Fault(_) | Happening::Start => 0,
            _ => 1,
        };
        entries.extend(faults.into_iter().chain(lives));
        entries.sort_by_key(|entry| (entry.at.step, rank(entry)));
        (entries, omitted)
    }

    /// Returns an entry for the process of a step.
    fn entry(&self, step: usize, what: Happening) -> Entry {
        let at = self.moment(step);
        let step = &self.run.log.steps[step];
        Entry {
            at,
            until: Some(at),
            worker: step.process().to_owned(),
            connection: step
                .connection
                .map(|_| connection_name(&step.event.actor).connection),
            adds_job: None,
            statement: None,
            what,
        }
    }

    fn entry_of(&self, call: &Call<'_>, step: usize, what: Happening) -> Entry {
        let is_producer = call.worker() == ENQUEUE;
        Entry {
            worker: call.worker().to_owned(),
            connection: Some(call.sender.connection),
            adds_job: self.job_being_added(step).filter(|_| is_producer),
            statement: Some(self.sent(call)),
            ..self.entry(step, what)
        }
    }

    fn entries_of_call(&self, at: usize, knowledge: &mut Knowledge<'a>) -> Vec<Entry> {
        let run = self.run;
        let call = &run.calls[at];
        let worker = call.worker();
        let writes = call.writes.iter().map(|write| &run.writes[*write]);
        let writes = Vec::from_iter(writes.filter(|write| self.row(write.chain).is_some()));
        let mut entries = Vec::new();
        // A statement that waits between two rows can be overtaken, so each step has an entry.
        for writes in writes.chunk_by(|a, b| a.step == b.step) {
            entries.push(self.entry_of(call, writes[0].step, self.written(call, writes)));
            knowledge.listed.retain(|(other, _)| *other == worker);
        }
        for receipt in &call.receipts {
            let Some(row) = self.row(receipt.chain) else {
                continue;
            };
            knowledge
                .seen
                .insert((worker, receipt.chain), receipt.image);
            if writes.is_empty() && entries.is_empty() {
                let is_locking = run.parsed(call).any(|it| it.locking_clause().is_some());
                let what = Happening::Receive {
                    row,
                    result: self.result_cells(receipt.result, receipt.values),
                    is_lock_released: is_locking && self.is_autocommit(at),
                };
                entries.push(self.entry_of(call, call.end, what));
            }
        }
        for write in &writes {
            match write.new {
                Some(image) => knowledge.seen.insert((worker, write.chain), image),
                None => knowledge.seen.remove(&(worker, write.chain)),
            };
        }
        if entries.is_empty()
            && let Some(miss) = self.miss(call, knowledge)
            && knowledge.listed.insert((worker, call.id))
        {
            entries.push(self.entry_of(call, call.end, miss));
        }
        if !entries.is_empty() {
            let (last, has_written) = knowledge.transactions.entry(call.transaction).or_default();
            (*last, *has_written) = (at, *has_written || !writes.is_empty());
        }
        let has_job = |(owner, chain): &(&str, usize)| {
            *owner == worker && worker != ENQUEUE && run.version(*chain, call.start).is_some()
        };
        let is_concerned = !entries.is_empty()
            || knowledge.transactions.contains_key(&call.transaction)
            || knowledge.seen.keys().any(has_job);
        if is_concerned {
            entries.splice(0..0, self.wait(call));
            let is_fault = matches!(
                run.log.steps[call.end].event.choice,
                Choice::LoseConnection(..)
            );
            if let Some(Outcome::Failed(error)) = call.outcome.filter(|_| !is_fault)
                && knowledge.listed.insert((worker, call.id))
            {
                let what = Happening::Error(format!("{} ({})", error.message, error.code));
                entries.push(self.entry_of(call, call.end, what));
            }
        }
        entries
    }

    /// Returns whether a call is known to be the only statement of its transaction.
    fn is_autocommit(&self, at: usize) -> bool {
        let run = self.run;
        let call = &run.calls[at];
        let end = run.transactions[call.transaction].end;
        // The rollback of a session that has ended is attributed to its last statement too.
        let step = &run.log.steps[call.end];
        run.log.is_complete
            && !step.has_transaction
            && !step.closed.contains(&call.connection)
            && run.parsed(call).count() == 1
            && end.is_some_and(|(_, last)| last == at)
    }

    fn written(&self, call: &Call<'_>, writes: &[&Write<'_>]) -> Happening {
        let run = self.run;
        let others = call.writes.iter().map(|write| run.writes[*write].chain);
        let others = others.filter(|chain| self.row(*chain).is_none());
        let jobs = others.filter_map(|chain| self.owners.get(&chain)?.first());
        let mut receipts = call.receipts.iter();
        let result = match receipts.find(|receipt| self.row(receipt.chain).is_some()) {
            Some(receipt) => self.result_cells(receipt.result, receipt.values),
            None => match &run.log.steps[call.end].results[..] {
                [result] if result.rows.len() == 1 && call.receipts.is_empty() => {
                    self.result_cells(result, &result.rows[0])
                }
                _ => Vec::new(),
            },
        };
        let chain = writes[0].chain;
        let previous = run.last_write(chain, writes[0].step);
        let holder = previous.map(|write| run.calls[write.call].worker());
        let mut related = match holder {
            Some(holder) if ![ENQUEUE, call.worker()].contains(&holder) => {
                self.related(call, chain, Some(holder))
            }
            _ => Vec::new(),
        };
        let tables = Vec::from_iter(
            self.chains
                .iter()
                .map(|it| self.table_name(run.chains[*it].table)),
        );
        related.retain(|other| !tables.contains(&other.table));
        Happening::Write {
            writes: writes
                .iter()
                .filter_map(|write| self.row_write(write))
                .collect(),
            other_jobs: BTreeSet::from_iter(jobs.filter(|job| Some(**job) != self.job)).len(),
            result,
            related,
            commits: false,
        }
    }

    fn row_write(&self, write: &Write<'_>) -> Option<RowWrite> {
        let table = self.run.chains[write.chain].table;
        let image = write.new.or(write.old)?;
        let change = |at: usize| {
            let [old, new] = [write.old, write.new].map(|row| row?.get(at));
            let column = self.column(table, image, at).filter(|_| old != new)?;
            let [old, new] = [old, new].map(|value| Some(self.datum(value?)));
            Some(ColumnChange { column, old, new })
        };
        Some(RowWrite {
            row: self.row(write.chain)?,
            kind: match (write.old, write.new) {
                (None, _) => WriteKind::Insert,
                (_, None) => WriteKind::Delete,
                _ => WriteKind::Update,
            },
            changes: (0..image.len()).filter_map(change).collect(),
            is_committed: self.run.commit_of(write).is_some(),
            inner: self.inner(write.routine),
        })
    }

    /// Describes a write that has changed nothing although it was aimed at a row of the story. That is so if its
    /// conditions match the row as its worker last saw it, or if it has the row's key and that worker wrote the row last.
    fn miss(&self, call: &Call<'a>, knowledge: &Knowledge<'a>) -> Option<Happening> {
        let run = self.run;
        let is_done = matches!(call.outcome, Some(Outcome::Done(_)));
        if !is_done || !call.writes.is_empty() || !call.is_work() {
            return None;
        }
        let known = knowledge.seen.iter();
        let mut known = known.filter(|((worker, _), _)| *worker == call.worker());
        known.find_map(|(&(_, chain), image)| {
            let table = run.chains[chain].table;
            let scans = Vec::from_iter(call.scans.iter().filter(|(scan, _)| scan.table == table));
            let last = run.last_write(chain, call.end);
            let is_holder = last.is_some_and(|it| run.calls[it.call].worker() == call.worker());
            let has_matched = scans
                .iter()
                .all(|(scan, _)| scan.predicate.evaluate(image).is_some());
            let is_write = |(_, routine): &&(_, Routine<'_>)| {
                let inner = routine.and_then(|it| it.body.get(it.span.clone()));
                let sql = inner.unwrap_or(call.sql());
                let mut parts = Statement::batch(sql, run.log.dialect);
                parts.any(|part| !part.writes().is_empty())
            };
            let is_aimed = if run.log.server.is_some() {
                (has_matched || (is_holder && run.names_row(call, chain)))
                    && scans.iter().any(is_write)
            } else {
                run.log.is_complete && run.spells_out_miss(call, chain)
            };
            if !is_aimed {
                return None;
            }
            // The transaction may have written the row itself, and then sees that version.
            let own = run.chains[chain].writes.iter().map(|at| &run.writes[*at]);
            let mut own =
                own.filter(|it| it.transaction == call.transaction && it.undone.is_none());
            let own = own.rfind(|write| write.step < call.end);
            let current = own.map_or(run.version(chain, call.end), |write| write.new);
            let reasons = scans.iter().filter_map(|(scan, _)| {
                let row =
                    current.filter(|_| own.is_some() || self.is_visible(scan, chain, call.end))?;
                match scan.predicate.explain(row)?.reason {
                    Reason::Rejected { parts, is_joined } => {
                        Some((is_joined, self.conditions(table, row, &parts)))
                    }
                    _ => None,
                }
            });
            let reason = reasons.min_by_key(|(is_joined, _)| *is_joined);
            Some(Happening::Miss {
                row: self.row(chain)?,
                is_deleted: current.is_none(),
                conditions: reason.map(|(_, conditions)| conditions).unwrap_or_default(),
            })
        })
    }

    fn wait(&self, call: &Call<'_>) -> Option<Entry> {
        let steps = &self.run.log.steps;
        let mut own =
            (call.start..=call.end).filter(|at| steps[*at].connection == Some(call.connection));
        let (step, wait) = own.find_map(|at| Some((at, steps[at].wait.clone()?)))?;
        Some(Entry {
            until: call.is_finished().then(|| self.moment(call.end)),
            ..self.entry_of(call, step, Happening::Wait(wait))
        })
    }

    /// Describes the end of a transaction whose call `last` was the last to use a row of the story. The end of one
    /// that has written is always stated, but a commit directly after a write that it keeps is added to that write in `entries`.
    /// The end of one that has only read is left out if it follows at once.
    fn end_of_transaction(
        &self,
        transaction: usize,
        (last, has_written): (usize, bool),
        entries: &mut [Entry],
    ) -> Option<Entry> {
        let run = self.run;
        let (step, call) = run.transactions[transaction].end?;
        let used = &run.calls[last];
        let between = used.end + 1..step;
        let has_event = |at: usize| {
            run.log.steps[at]
                .event
                .action()
                .is_some_and(ClientAction::is_effect)
        };
        let is_late = self.moment(step).micros > self.moment(used.end).micros
            || entries.iter().any(|entry| between.contains(&entry.at.step))
            || between.clone().any(has_event);
        if !is_late && !has_written {
            return None;
        }
        let is_committed = run.transactions[transaction].is_committed;
        let last_entry = entries.iter_mut().rfind(|entry| {
            (used.start..=used.end).contains(&entry.at.step)
                && entry.worker == used.worker()
                && entry.connection == Some(used.sender.connection)
        });
        // A search on a real server shows neither times nor events, so any later call may have come much later.
        let is_immediate = !is_late && (run.log.is_complete || call == last);
        // A transaction can commit without a write that it has undone, as with `ROLLBACK TO SAVEPOINT`.
        if is_immediate
            && let Some(Happening::Write {
                writes, commits, ..
            }) = last_entry.map(|entry| &mut entry.what)
            && is_committed
            && writes.iter().all(|write| write.is_committed)
        {
            *commits = true;
            return None;
        }
        let what = if is_committed {
            Happening::Commit
        } else {
            Happening::Rollback
        };
        let mut entry = self.entry_of(&run.calls[call], step, what);
        // The server rolls back the transaction of a session that has ended.
        entry.statement.take_if(|_| run.calls[call].end != step);
        Some(entry)
    }

    /// Returns the events of the job: those that the violation has counted, those with its number or its key, and
    /// those without a number from a worker that has used no other job since it used this one.
    fn events(&self) -> Vec<Entry> {
        let run = self.run;
        let mut names = Vec::from_iter(self.job.iter().map(ToString::to_string));
        for chain in &self.chains {
            match self.owners.get(chain) {
                Some(jobs) => names.extend(jobs.first().map(ToString::to_string)),
                None if run.chains[*chain].is_from_setup => {
                    names.extend(run.key(*chain).iter().map(ToString::to_string));
                }
                None => {}
            }
        }
        let tables = BTreeSet::from_iter(self.chains.iter().map(|chain| run.chains[*chain].table));
        let has_job = |step: usize| {
            let worker = run.log.steps[step].process();
            let own = run
                .calls
                .iter()
                .rev()
                .filter(|it| it.end < step && it.worker() == worker);
            let mut used = own.map(|call| run.used(call));
            let last = used.find(|used| {
                used.iter()
                    .any(|it| tables.contains(&run.chains[*it].table))
            });
            last.is_some_and(|used| used.iter().any(|chain| self.row(*chain).is_some()))
        };
        let steps = run.log.steps.iter().enumerate();
        Vec::from_iter(steps.filter_map(|(at, step)| {
            let action = step.event.action()?;
            let text = action.effect_text()?;
            let is_own = self.subject.counted.contains(&at)
                || words(text).any(|word| names.iter().any(|name| name == word))
                || (self.named_job(at).is_none() && has_job(at));
            let what = Happening::Event {
                text: text.to_string(),
                is_call: matches!(action, ClientAction::Call(_)),
            };
            is_own.then(|| self.entry(at, what))
        }))
    }

    /// Returns the events that are no steps of their own. Such a run has only one job, to which they all belong.
    fn reports(&self) -> impl Iterator<Item = Entry> {
        let steps = self.run.log.steps.iter().enumerate();
        let reports = steps.flat_map(|(at, step)| step.reports.iter().map(move |text| (at, text)));
        reports.map(|(at, text)| {
            let what = Happening::Event {
                text: text.clone(),
                is_call: false,
            };
            self.entry(at, what)
        })
    }

    /// Returns all faults of the run, in their order.
    fn faults(&self) -> Vec<Entry> {
        let log = self.run.log;
        let shifted = |at: Moment| Moment {
            micros: at.micros - self.origin,
            ..at
        };
        let lasting = log
            .faults
            .iter()
            .filter(|fault| fault.at.step < log.steps.len());
        let mut faults = Vec::from_iter(lasting.map(|fault| {
            Entry {
                at: shifted(fault.at),
                until: fault
                    .until
                    .map(shifted)
                    .filter(|until| until.step <= log.steps.len()),
                ..fault.clone()
            }
        }));
        let is_during = |step: usize, kinds: &[Fault]| {
            log.faults.iter().any(|fault| {
                let is_own = fault.worker == log.steps[step].process();
                matches!(fault.what, Happening::Fault(kind)
                    if kinds.contains(&kind) && (is_own || kind == Fault::Outage))
                    && (fault.at.step..=fault.until.map_or(usize::MAX, |it| it.step))
                        .contains(&step)
            })
        };
        for (at, step) in log.steps.iter().enumerate() {
            let fault = match step.event.choice {
                Choice::Crash(_) if !is_during(at, &[Fault::Shutdown]) => Fault::Crash,
                Choice::Kill(_) if !is_during(at, &[Fault::Outage, Fault::Unreachable]) => {
                    Fault::Kill
                }
                Choice::LoseConnection(_, _, loss) => Fault::Drop(loss),
                _ => match step.event.action() {
                    Some(ClientAction::Release(Release::Fail, _)) => Fault::Error,
                    Some(ClientAction::Release(Release::Kill, _)) => Fault::HandlerCrash,
                    _ => continue,
                },
            };
            let what = Happening::Fault(fault);
            faults.push(match self.run.calls.iter().find(|call| call.start == at) {
                Some(call) => self.entry_of(call, at, what),
                None => self.entry(at, what),
            });
        }
        faults.sort_by_key(|fault| fault.at.step);
        faults
    }

    /// Returns the starts and exits of workers from the step `since` on, the sessions that have timed out, and the
    /// first connection of each worker that was refused.
    fn exits_and_starts(&self, since: usize, faults: &[Entry]) -> Vec<Entry> {
        let mut entries = Vec::new();
        let mut refused = BTreeSet::new();
        for (at, step) in self.run.log.steps.iter().enumerate().skip(since) {
            if step.process() == ENQUEUE {
                continue;
            }
            if step.is_start() && self.run.log.is_complete {
                let is_restart = self.run.log.steps[..at]
                    .iter()
                    .any(|it| it.process() == step.process());
                let is_late = self.moment(at).micros > 0;
                entries.extend((is_restart || is_late).then(|| self.entry(at, Happening::Start)));
            }
            if step.is_refused && refused.insert(step.process()) {
                let what = Happening::Error("the database refuses a new connection".to_owned());
                entries.push(self.entry(at, what));
            }
            let has_ended = step.connection.is_some_and(|it| step.closed.contains(&it));
            if matches!(step.event.choice, Choice::Expire(_)) && has_ended {
                entries.push(self.entry(at, Happening::SessionTimeout));
            }
            let ends_shutdown = |fault: &Entry| {
                fault.what == Happening::Fault(Fault::Shutdown)
                    && fault.worker == step.process()
                    && fault
                        .until
                        .is_some_and(|until| (fault.at.step..=until.step).contains(&at))
            };
            if let Some(has_failed) = step.exit.filter(|_| !faults.iter().any(ends_shutdown)) {
                entries.push(self.entry(at, Happening::Exit { has_failed }));
            }
        }
        entries
    }
}
