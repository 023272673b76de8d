//! Explains a violation that no stale read explains, by finding out why the statement at which the
//! property failed got its result. For example, an update matched no row, or a lock wait timed out.

use rowlock_engine::trace::{Cascade, TraceEvent, is_same_version};
use rowlock_model::cause::{Change, ChangeKind, Fact, Pattern};
use rowlock_model::inspection::{OpenTransaction, Trace};
use rowlock_model::schedule::{Choice, Loss, SessionId};
use rowlock_model::{ErrorClass, Outcome, QueryResult, Row};

use super::accesses::{Accesses, Read, Target, Write};
use super::{
    Derivation, Effects, PropertyInput, SideEffects, error_class, fatal_error, process, waits,
};

/// An explanation of a violation, if one was found: the kind of bug, and the facts of the run that
/// show it.
pub(super) type Found = Option<(Pattern, Vec<Fact>)>;

/// A simulated run that violates a property.
pub(super) struct Run<'a> {
    pub(super) input: &'a PropertyInput,
    pub(super) effects: &'a Effects<'a>,
    pub(super) trace: &'a Trace,
    pub(super) log: &'a Accesses<'a>,
    pub(super) side_effects: &'a SideEffects,
}

impl Run<'_> {
    /// Completes the explanation `found`, which was derived from the reads, writes and waits of the
    /// run. If it names no kind of bug yet, the other causes are tried one after another, such as a
    /// timeout, a lost reply or a lost lock. It also adds facts that are not visible in the
    /// statements, such as a cascade of a foreign key. An explanation by a stale read is replaced
    /// if that read turns out to be irrelevant.
    pub(super) fn complete(&self, found: &mut Derivation) {
        // A stale read is irrelevant if the statement would have failed regardless of the rows that
        // were read.
        let refused = self.effects.failure.and_then(|step| self.refusal(step));
        if let Some((pattern, facts)) = refused {
            *found = Derivation::default();
            found.cause.pattern = Some(pattern);
            found.cause.facts = facts;
            return;
        }
        // A timeout on a table lock does not depend on the rows that were read either.
        if let Some((_, facts)) = self.timeout()
            && facts.iter().any(|f| waits::is_for_table(self.trace, f))
            && found.cause.pattern.is_some()
        {
            *found = Derivation::default();
            found
                .cause
                .facts
                .extend(self.effects.failure.map(Fact::Failed));
        }
        let cause = &mut found.cause;
        if matches!(cause.pattern, None | Some(Pattern::CheckThenAct))
            && let Some(fact) = self
                .effects
                .writes
                .iter()
                .copied()
                .chain(self.counted_writes())
                .find_map(|write| self.reused_key(write))
        {
            cause.pattern = Some(Pattern::ReusedId);
            cause.anomaly = None;
            cause.facts.retain(|fact| matches!(fact, Fact::Failed(_)));
            cause.facts.insert(0, fact);
        }
        if cause.pattern == Some(Pattern::StaleRead)
            && let [Fact::Missed { read, change, .. }] = &cause.facts[..]
        {
            let commit = self.end_of_transaction(change.step).filter(|at| at < read);
            let read = *read;
            let overtaking = self.overtaking_insert(read, change);
            cause.facts.push(Fact::Invisible { read, commit });
            cause.facts.extend(overtaking);
        }
        let cascade = self.cascade();
        let derivations: [fn(&Self) -> Found; 11] = [
            Self::timeout,
            Self::partial_commit,
            Self::discarded_reply,
            Self::lost_reply,
            Self::lost_lock,
            Self::unmatched,
            Self::blind_write,
            Self::skipped,
            Self::lock_request,
            Self::stacked_lock,
            Self::fatal_refusal,
        ];
        if cause.pattern.is_some() {
            cause.facts.extend(cascade);
            cause.facts.extend(self.lock_lost_before_race(&cause.facts));
        } else if let Some((pattern, facts)) = derivations
            .iter()
            .find_map(|derive| derive(self))
            .or_else(|| Some((Pattern::Cascade, vec![cascade?])))
        {
            cause.pattern = Some(pattern);
            cause.is_partial = true;
            cause.facts.splice(..0, facts);
        }
    }

    /// Explains the failure of a step if the server rejected it only because its transaction had
    /// started to read before another session's change. That is so if SQLite cannot upgrade a read
    /// lock, or if InnoDB's snapshot is older than a rebuilt table.
    fn refusal(&self, step: usize) -> Found {
        let upgrade = self.refused_upgrade(step);
        upgrade.or_else(|| self.outdated_snapshot(step))
    }

    /// Explains wrong rows at the end of a run by a statement that the server [rejected because of
    /// an earlier read](Self::refusal) in its transaction, and that its process did not retry.
    fn fatal_refusal(&self) -> Found {
        if !matches!(
            self.input,
            PropertyInput::Query(_) | PropertyInput::Outcome(_)
        ) {
            return None;
        }
        let events = self.log.events;
        (0..events.len()).rev().find_map(|step| {
            let found = self.refusal(step)?;
            (fatal_error(self.trace, self.log, process(&events[step])) == Some(step))
                .then_some(found)
        })
    }

    /// Returns the step whose result violated the property: the statement that failed, or else the
    /// last step of the run if a monitor counted it.
    pub(super) fn decisive(&self) -> Option<usize> {
        let last = self.log.events.len().checked_sub(1);
        let is_counted = |step: &usize| matches!(self.input, PropertyInput::Steps(steps) if steps.contains(step));
        self.effects.failure.or(last.filter(is_counted))
    }

    pub(super) fn result(&self, step: usize) -> Option<&QueryResult> {
        match &self.log.events[step].outcome {
            Some(Outcome::Done(result)) => Some(result),
            _ => None,
        }
    }

    pub(super) fn session(&self, step: usize) -> Option<SessionId> {
        let mut sessions = self.trace.sessions.iter();
        let found = sessions.find(|(_, label)| **label == *self.log.events[step].actor);
        found.map(|(session, _)| *session)
    }

    /// Returns whether the violated property has examined `step`, or any later step of the same
    /// process.
    pub(super) fn has_effect_from(&self, step: usize) -> bool {
        let events = self.log.events;
        self.effects
            .steps
            .range(step..)
            .any(|at| process(&events[*at]) == process(&events[step]))
    }

    /// Returns the step that ends the transaction to which `step` belongs.
    pub(super) fn end_of_transaction(&self, step: usize) -> Option<usize> {
        let session = self.session(step)?;
        let is_own = |open: &OpenTransaction| open.session == session;
        let mut states = self.trace.states.iter().skip(step + 1);
        Some(step + states.position(|state| !state.transactions.iter().any(is_own))?)
    }

    /// Returns the writes of the steps that contributed to the violation, if the violated property
    /// is a monitor (a check on the sequence of events). For other properties, there are none.
    fn counted_writes(&self) -> impl Iterator<Item = &Write<'_>> {
        self.log.writes.iter().filter(
            |write| matches!(self.input, PropertyInput::Steps(steps) if steps.contains(&write.step)),
        )
    }

    fn image(&self, read: &Read<'_>) -> Option<(usize, &Row)> {
        let Target::Version { chain, version } = read.target else {
            return None;
        };
        let version = self.log.history.chains[chain].versions.get(version)?;
        Some((chain, version.row.as_ref()?))
    }

    /// Finds an insert that has overtaken the insert `missed`: it got a higher generated key, but
    /// the query of step `read` saw it and did not see `missed`. This is how a reader that
    /// remembers the highest ID skips a row.
    fn overtaking_insert(&self, read: usize, missed: &Change) -> Option<Fact> {
        let log = self.log;
        let number = |key: &[(String, String)]| match key {
            [(_, value)] => value.parse::<i64>().ok(),
            _ => None,
        };
        let smaller = number(&missed.key).filter(|_| missed.kind == ChangeKind::Insert)?;
        let mut inserts = log
            .writes
            .iter()
            .filter(|w| w.old.is_none() && w.step > missed.step);
        inserts.find_map(|write| {
            let change = log.change(write).filter(|c| c.table == missed.table)?;
            let is_seen = |candidate: &Read<'_>| {
                candidate.step == read
                    && self
                        .image(candidate)
                        .is_some_and(|image| image.0 == write.chain)
            };
            // The key is generated if the same statement gets an earlier one when it runs first.
            let is_earlier = |event: &TraceEvent| {
                matches!(event, TraceEvent::Write { table, old: None, new: Some(row) }
                    if *table == write.table
                        && number(&log.tables.key(*table, row)).is_some_and(|key| key <= smaller))
            };
            let is_overtaking = number(&change.key)? > smaller
                && write.is_committed
                && log.reads.iter().any(is_seen)
                && log.run_alone(write.step).iter().any(is_earlier);
            is_overtaking.then_some(Fact::Saw { read, change })
        })
    }

    /// Checks whether `write` changed the wrong row because a primary key was reused. Its process
    /// had read a row, another process deleted that row, and a new row got the same key. The
    /// process then wrote to the new row without ever having read it.
    fn reused_key(&self, write: &Write<'_>) -> Option<Fact> {
        let log = self.log;
        let is_own = |step: usize| process(&log.events[step]) == process(&log.events[write.step]);
        let inserted = log
            .writes
            .iter()
            .find(|w| w.chain == write.chain && w.old.is_none())?;
        let key = log.tables.key(write.table, write.old?);
        // If one transaction deletes a row and inserts it again, it is logically the same row, and
        // the key is not reused.
        let deleted = log.writes.iter().rfind(|w| {
            (w.table, w.new) == (write.table, None)
                && w.step < inserted.step
                && w.transaction != inserted.transaction
                && w.old.is_some_and(|old| log.tables.key(w.table, old) == key)
        })?;
        let reads_of = |chain: usize| {
            log.reads.iter().filter(move |read| {
                is_own(read.step) && self.image(read).is_some_and(|image| image.0 == chain)
            })
        };
        let read = reads_of(deleted.chain).find(|read| read.step < deleted.step)?;
        let is_known = is_own(inserted.step)
            || is_own(deleted.step)
            || reads_of(write.chain).any(|read| read.step < write.step);
        (!key.is_empty() && !is_known).then_some(Fact::Reused {
            read: read.step,
            changes: [
                log.change(deleted)?,
                log.change(inserted)?,
                log.change(write)?,
            ],
        })
    }

    /// Finds a change that a foreign key made, as by `ON DELETE CASCADE`, to a row that the
    /// violated property examined or searched for.
    fn cascade(&self) -> Option<Fact> {
        let log = self.log;
        let cascades = &self.side_effects.cascades;
        // After a change of the schema, the writes of a run are unknown.
        let checked = match self.input {
            PropertyInput::Query(sql) if log.writes.is_empty() && !cascades.is_empty() => {
                log.query_at_end(sql)
            }
            _ => Vec::new(),
        };
        let is_missing = |Cascade { table, row, .. }: &Cascade| {
            let is_sought = |event: &TraceEvent| match event {
                TraceEvent::Scan(scan) if scan.table == *table => {
                    scan.predicate.evaluate(row).is_some()
                }
                _ => false,
            };
            let is_found = |event: &TraceEvent| match event {
                TraceEvent::Read { table: of, .. } => of == table,
                _ => false,
            };
            checked.iter().any(is_sought) && !checked.iter().any(is_found)
        };
        let change = |step: usize, cascade: &Cascade| -> Option<Change> {
            let mut writes = self.effects.writes.iter();
            let write = writes.find(|write| {
                write.step == step
                    && write
                        .old
                        .is_some_and(|old| is_same_version(old, &cascade.row))
            });
            match write {
                Some(write) => log.change(write),
                None if cascade.deletes && is_missing(cascade) => {
                    log.change_of(step, cascade.table, [Some(&cascade.row), None])
                }
                None => None,
            }
        };
        cascades.iter().find_map(|(step, cascade)| {
            Some(Fact::Cascaded {
                change: change(*step, cascade)?,
                parent: cascade.parent.to_string(),
            })
        })
    }

    /// Explains a violation by a partly committed transaction: its last statement failed to get a
    /// lock, but the client committed anyway. It applies if the property examined one of the
    /// transaction's earlier writes.
    fn partial_commit(&self) -> Found {
        let events = self.log.events;
        self.effects.writes.iter().find_map(|write| {
            let commit = self.end_of_transaction(write.step)?;
            let is_own = |at: &usize| {
                events[*at].actor == events[commit].actor && events[*at].outcome.is_some()
            };
            let failed = (write.step..commit).rfind(is_own)?;
            let facts = vec![Fact::Failed(failed), Fact::Committed(commit)];
            (error_class(&events[failed]) == Some(ErrorClass::Contention))
                .then_some((Pattern::PartialCommit, facts))
        })
    }

    /// Explains a violation by a statement that the server executed although its client had stopped
    /// waiting for the reply. It applies if the property examined a write of that statement, or if
    /// the statement left an advisory lock that causes the violation.
    fn discarded_reply(&self) -> Found {
        self.side_effects.discarded.iter().find_map(|&step| {
            let lock = self.leaked_lock(step);
            let is_effect = self.effects.writes.iter().any(|write| write.step == step);
            let facts = [Fact::Discarded(step)].into_iter().chain(lock.clone());
            (is_effect || lock.is_some()).then(|| (Pattern::LostReply, facts.collect()))
        })
    }

    /// Explains a violation by a commit that succeeded although its reply was lost, so that the
    /// client saw an error. It applies if the property examined that step or a later step of the
    /// same process, such as a retry.
    fn lost_reply(&self) -> Found {
        let committed = self.log.writes.iter().filter(|write| write.is_committed);
        let mut commits = committed.filter_map(|write| {
            let is_lost = |step: &usize| {
                let choice = self.log.events[*step].choice;
                matches!(choice, Choice::LoseConnection(_, _, Loss::ReplyLost))
            };
            self.end_of_transaction(write.step).filter(is_lost)
        });
        let mut facts = vec![Fact::Fault(commits.find(|at| self.has_effect_from(*at))?)];
        facts.extend(self.unmatched().into_iter().flat_map(|(_, facts)| facts));
        Some((Pattern::LostReply, facts))
    }

    /// Explains an update or a deletion that affected no row.
    fn unmatched(&self) -> Found {
        let log = self.log;
        let is_empty = |step: &usize| {
            let is_write = |result: &QueryResult| matches!(&*result.tag, "UPDATE" | "DELETE");
            self.result(*step)
                .is_some_and(|result| is_write(result) && result.affected == 0)
        };
        let (step, write) = match self.input {
            PropertyInput::Query(sql) => {
                let mut steps = (0..log.events.len()).rev().filter(is_empty);
                steps.find_map(|step| {
                    let write = self.excluding_write(step)?;
                    self.would_mend(step, write, sql).then_some((step, write))
                })?
            }
            _ => match self.decisive().filter(is_empty)? {
                step if log.counts_changed_rows() && self.has_matched(step) => {
                    return Some((Pattern::UnchangedRow, vec![Fact::Unchanged(step)]));
                }
                step => (step, self.excluding_write(step)?),
            },
        };
        let change = log.change(write)?;
        Some((
            Pattern::UnmatchedWrite,
            vec![Fact::Unmatched { step, change }],
        ))
    }

    /// Returns whether a step read a row that meets its whole condition.
    fn has_matched(&self, step: usize) -> bool {
        let log = self.log;
        let reads = log.reads.iter().filter(|read| read.step == step);
        let mut tables = reads
            .clone()
            .filter(|read| matches!(read.target, Target::Scan(_)));
        tables.nth(1).is_none()
            && reads
                .filter_map(|read| self.image(read))
                .any(|(chain, row)| {
                    let mut scans = log.scans(step, log.history.chains[chain].table);
                    scans.any(|scan| scan.condition.evaluate(row).is_some_and(|v| v.is_empty()))
                })
    }

    /// Returns the last write that kept the statement in `step` from matching a row: the row
    /// satisfied the statement's condition before that write, but not after it.
    fn excluding_write(&self, step: usize) -> Option<&Write<'_>> {
        let log = self.log;
        log.writes.iter().rfind(|write| {
            log.reads.iter().any(|read| {
                let Target::Scan(scan) = read.target else {
                    return false;
                };
                let matches = |row: Option<&Row>| row.and_then(|row| scan.condition.evaluate(row));
                read.step == step
                    && log.sees(read, write) == Some(true)
                    && matches(write.old).is_some_and(|undecided| undecided.is_empty())
                    && matches(write.new).is_none()
            })
        })
    }

    /// Returns whether the statement of `step`, which matched no row, would have prevented the
    /// violation if it had matched. That is so if the property's query `sql` finds the row as
    /// `write` left it, but would not find it as the statement would have changed it.
    fn would_mend(&self, step: usize, write: &Write<'_>, sql: &str) -> bool {
        let log = self.log;
        let intended = log
            .run_alone(step)
            .into_iter()
            .find_map(|event| match event {
                TraceEvent::Write {
                    old: Some(old),
                    new,
                    ..
                } if log.is_version_of(write, &old) => Some(new),
                _ => None,
            });
        let is_last = !log
            .writes
            .iter()
            .any(|w| w.chain == write.chain && w.step > write.step);
        intended.filter(|_| is_last).is_some_and(|intended| {
            log.query_at_end(sql).iter().any(|event| {
                let TraceEvent::Scan(scan) = event else {
                    return false;
                };
                let finds = |row: Option<&Row>| row.and_then(|row| scan.predicate.evaluate(row));
                scan.table == write.table
                    && finds(write.new).is_some()
                    && finds(intended.as_ref()).is_none()
            })
        })
    }

    /// Explains a violation by a blind write. A monitor counted two writes of different processes
    /// to the same row, and the later one, at which the property failed, overwrote the earlier one.
    /// Its process had not read the row, and its `WHERE` clause does not depend on the changed
    /// columns.
    fn blind_write(&self) -> Found {
        let log = self.log;
        let step = self.decisive()?;
        let is_own = |at: usize| process(&log.events[at]) == process(&log.events[step]);
        let later = self.counted_writes().find(|write| write.step == step)?;
        let earlier = self
            .counted_writes()
            .filter(|write| write.chain == later.chain && write.step < step)
            .last()?;
        let has_read = log.reads.iter().any(|read| {
            read.step < step
                && is_own(read.step)
                && self.image(read).is_some_and(|image| image.0 == later.chain)
        });
        // A write whose condition depends on a changed column, such as a deadline, does check the
        // row, so it is not blind.
        let is_unconditional = log
            .scans(step, later.table)
            .all(|scan| !earlier.changes(&scan.condition) && !later.changes(&scan.condition));
        let lost = log.lost_columns(earlier, later);
        let fact = Fact::Overwrote {
            earlier: earlier.step,
            change: log.change(later)?,
            lost: log.tables.column_names(later.table, later.new, &lost),
        };
        (is_unconditional && !has_read && !is_own(earlier.step) && !lost.is_empty())
            .then(|| (Pattern::BlindWrite, vec![fact]))
    }
}
