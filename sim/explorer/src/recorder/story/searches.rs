//! The second part of a story: why nothing took a lost job.

use std::collections::BTreeMap;
use std::mem::{Discriminant, discriminant};

use rowlock_engine::database::BoxedEngine;
use rowlock_engine::trace::{Reason, ScanVisibility, TraceEvent, TracedScan};
use rowlock_model::story::{
    Condition, ConnectionName, Execution, Operand, Period, Reply, Scan, ScanFinding, Search,
};
use rowlock_model::{Outcome, Row};

use super::run::{Call, returned_rows};
use super::subject::Narrator;
use crate::recorder::tables::trace_as_sent;

/// The position of a statement in the list. Only a statement that chooses its rows can find a job, so all of
/// those precede the [lookups](super::lookups).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    WouldMatch,
    HasFoundRows,
    OtherSearch,
    Lookup,
    /// A lookup that has found another row, such as the deletion of another job.
    Routine,
}

/// The features that the executions of one period have in common.
#[derive(PartialEq)]
struct Form {
    reply: Discriminant<Reply>,
    /// The kind of each finding, with the columns and operators of its conditions.
    scans: Vec<(Discriminant<ScanFinding>, Vec<String>)>,
}

impl Form {
    fn of(execution: &Execution) -> Form {
        let scans = execution.scans.iter().map(|scan| {
            let words = match &scan.finding {
                ScanFinding::Rejected(conditions) => conditions.iter().flat_map(words).collect(),
                ScanFinding::Skipped(holder) => holder.iter().map(|it| it.worker.clone()).collect(),
                _ => Vec::new(),
            };
            (discriminant(&scan.finding), words)
        });
        Form {
            reply: discriminant(&execution.reply),
            scans: scans.collect(),
        }
    }
}

/// Returns the columns that a condition reads, followed by its operator.
fn words(condition: &Condition) -> Vec<String> {
    let operands = std::iter::once(&condition.left).chain(&condition.right);
    let cells = operands.flat_map(|operand| match operand {
        Operand::Column(cell) => std::slice::from_ref(cell),
        Operand::Value { columns, .. } => columns,
        Operand::List(_) => &[],
    });
    let columns = cells.map(|cell| cell.column.clone());
    columns.chain(condition.operator.clone()).collect()
}

impl<'a> Narrator<'a> {
    pub(super) fn searches(&self) -> Vec<Search> {
        let run = self.run;
        let mut statements: BTreeMap<usize, Vec<&Call<'a>>> = BTreeMap::new();
        for call in run.calls.iter().filter(|call| call.is_work()) {
            statements.entry(call.id).or_default().push(call);
        }
        let existing = self
            .chains
            .iter()
            .filter_map(|it| Some((*it, self.final_version(*it)?)));
        let mut targets = Vec::from_iter(existing.map(Some));
        if self.chains.is_empty() {
            targets.push(None);
        }
        let mut searches = Vec::new();
        for target in targets {
            let relevant = statements
                .values()
                .filter(|it| self.searches_table(it, target));
            let mut found = Vec::from_iter(relevant.filter_map(|calls| {
                let search = self.search(calls, target)?;
                Some((self.rank(&search, calls), search))
            }));
            // A row without searches is reported as one that no worker has looked for.
            if found.iter().any(|(rank, _)| *rank < Rank::Routine) {
                found.retain(|(rank, _)| *rank < Rank::Routine);
            }
            searches.extend(found);
        }
        searches.sort_by_key(|(rank, _)| *rank);
        searches.into_iter().map(|(_, search)| search).collect()
    }

    /// Returns whether the executions of a statement search the table of a row, or any table if no row is known.
    fn searches_table(&self, calls: &[&Call<'a>], target: Option<(usize, &Row)>) -> bool {
        let run = self.run;
        let table = target.map(|(chain, _)| run.chains[chain].table);
        let name = table.and_then(|table| run.log.tables.name(table));
        let mut scans = calls.iter().flat_map(|call| &call.scans);
        let mut named = run.parsed(calls[0]).flat_map(|it| it.searched_tables());
        scans.any(|(scan, _)| table.is_none_or(|table| scan.table == table))
            || match name {
                Some(name) => named.any(|it| it.matches(name)),
                None => run.log.server.is_none() && named.next().is_some(),
            }
    }

    /// Returns whether the executions of a statement are [lookups](super::lookups) in the table of a chain.
    fn is_lookup(&self, calls: &[&Call<'_>], chain: usize) -> bool {
        let last = calls.iter().rfind(|call| !call.scans.is_empty());
        last.is_some_and(|call| self.run.looks_up(call, self.run.chains[chain].table))
    }

    fn rank(&self, search: &Search, calls: &[&Call<'_>]) -> Rank {
        let run = self.run;
        let has_found = |call: &&Call<'_>| !run.used(call).is_empty();
        match search.row.map(|row| self.chains[row]) {
            Some(chain) if self.is_lookup(calls, chain) => match calls.last() {
                Some(last) if has_found(last) && !run.names_row(last, chain) => Rank::Routine,
                _ => Rank::Lookup,
            },
            _ if search.would_match => Rank::WouldMatch,
            _ if calls.iter().any(has_found) => Rank::HasFoundRows,
            _ => Rank::OtherSearch,
        }
    }

    fn search(&self, calls: &[&Call<'a>], target: Option<(usize, &Row)>) -> Option<Search> {
        let run = self.run;
        let chain = target.map(|(chain, _)| chain);
        let written = chain.and_then(|chain| run.last_write(chain, usize::MAX));
        let since = written.and_then(|write| run.commit_of(write));
        // The step in which each transaction has first written the row.
        let mut first_writes = BTreeMap::new();
        for at in chain.iter().flat_map(|chain| &run.chains[*chain].writes) {
            let write = &run.writes[*at];
            first_writes.entry(write.transaction).or_insert(write.step);
        }
        // After a transaction has written the row, it sees its own version, and the first part shows that.
        let sees_own_write = |call: &Call<'_>| {
            let first = first_writes.get(&call.transaction);
            first.is_some_and(|step| *step < call.start)
        };
        let is_later = |call: &Call<'_>| {
            (!call.is_finished() || since.map_or(call.end >= self.start, |since| call.end > since))
                && !sees_own_write(call)
        };
        let last = *calls.last()?;
        let is_recent = self.is_recent(last.start);
        let mut executions = Vec::from_iter(
            calls
                .iter()
                .filter(|it| is_later(it))
                .map(|it| (*it, target)),
        );
        // If something keeps writing the row, as a heartbeat does, a slower statement has only seen an earlier version.
        if let Some(chain) =
            chain.filter(|it| executions.is_empty() && is_recent && !run.used(last).contains(it))
        {
            let version = run
                .version(chain, last.start)
                .filter(|it| Some(*it) == run.version(chain, last.end));
            let version = version.filter(|_| !sees_own_write(last));
            executions.extend(version.map(|row| (last, Some((chain, row)))));
        }
        let target_seen = executions.first().and_then(|(_, target)| *target);
        let mut periods: Vec<(Form, Period, [&Call<'a>; 2])> = Vec::new();
        let mut latest: BTreeMap<&str, usize> = BTreeMap::new();
        for (call, target) in executions {
            let execution = Execution {
                at: self.moment(call.start),
                reply: self.reply(call),
                scans: target.map_or_else(Vec::new, |(chain, row)| self.scans(call, chain, row)),
                related: Vec::new(),
            };
            let form = Form::of(&execution);
            // Two workers can alternate with different findings.
            let own = latest.get(call.worker()).copied().into_iter();
            let mut candidates = own.chain(periods.len().checked_sub(1));
            let at = candidates
                .find(|at| periods[*at].0 == form)
                .unwrap_or_else(|| {
                    let period = Period {
                        count: 0,
                        workers: Vec::new(),
                        first: execution.clone(),
                        last: execution.clone(),
                    };
                    periods.push((form, period, [call, call]));
                    periods.len() - 1
                });
            latest.insert(call.worker(), at);
            let (_, period, [_, last]) = &mut periods[at];
            (period.count, period.last, *last) = (period.count + 1, execution, call);
            if let Err(at) = period
                .workers
                .binary_search_by(|it| (**it).cmp(call.worker()))
            {
                period.workers.insert(at, call.worker().to_owned());
            }
        }
        let periods = Vec::from_iter(periods.into_iter().map(|(_, mut period, calls)| {
            for (execution, call) in [&mut period.first, &mut period.last].into_iter().zip(calls) {
                if let Some((chain, row)) = target_seen.filter(|_| !execution.scans.is_empty())
                    && self.needs_other_rows(call, chain, row, &execution.scans)
                {
                    let writer = written.map(|write| run.calls[write.call].worker());
                    execution.related = self.related(call, chain, writer);
                }
            }
            period
        }));
        // A statement that found the row in its last execution, and is still being sent, has missed nothing.
        let has_found = chain.is_some_and(|it| run.used(last).contains(&it));
        // If it is still being repeated, its own executions show more than a new session, which has a new snapshot.
        let is_repeated = self.is_repeated(
            last,
            calls.iter().filter(|it| it.start >= self.start).count(),
        );
        let is_pointless = !last.is_finished()
            || is_repeated
            // A lookup matches the row that it names whether or not anyone should send it again.
            || chain.is_some_and(|chain| self.is_lookup(calls, chain))
            || run
                .calls
                .iter()
                .any(|other| other.is_work() && other.may_repeat(last))
            || (has_found && (is_recent || is_later(last)));
        let mut server = run.log.server.iter().filter(|_| !is_pointless).zip(target);
        let would_match =
            server.any(|(server, row)| self.finds(server.db.clone(), last, row) == Some(true));
        (would_match || !periods.is_empty()).then(|| Search {
            row: chain.and_then(|chain| self.row(chain)),
            last: self.act(last),
            would_match,
            periods,
        })
    }

    /// Runs a call again on a copy of the server, with the settings of its session, and returns whether it changes or
    /// returns `row`, a version of `chain`. Returns `None` if it fails, waits or is interrupted there.
    pub(super) fn finds(
        &self,
        mut db: BoxedEngine,
        call: &Call<'a>,
        (chain, row): (usize, &Row),
    ) -> Option<bool> {
        // The copy may come from another replay, whose rows are other allocations.
        let is_row =
            |table: u32, other: &Row| table == self.run.chains[chain].table && other == row;
        let (results, events) = trace_as_sent(&mut db, &self.run.settings(call), call.statement)?;
        let mut images = Vec::new();
        for event in &events {
            match event {
                TraceEvent::Write {
                    table,
                    old: Some(old),
                    ..
                } if is_row(*table, old) => return Some(true),
                TraceEvent::Read { table, row } => images.push((*table, row.as_ptr().addr(), row)),
                _ => {}
            }
        }
        let tables = &self.run.log.tables;
        let mut returned = results
            .iter()
            .flat_map(|it| returned_rows(tables, it, &images));
        Some(returned.any(|(image, _)| is_row(images[image].0, images[image].2)))
    }

    /// Returns whether a scan in `step` has seen the version of a chain that was committed last.
    pub(super) fn is_visible(&self, scan: &TracedScan, chain: usize, step: usize) -> bool {
        let run = self.run;
        let write = run.last_write(chain, step);
        let number = write.and_then(|write| run.transactions[write.transaction].number);
        let is_newer = matches!(scan.visibility, ScanVisibility::UpTo(seen) if number > Some(seen));
        !is_newer
            || scan
                .rechecked
                .iter()
                .any(|row| run.chain_of(row) == Some(chain))
    }

    /// Returns what the scans of a call have done with `row`, the last version of `chain`.
    fn scans(&self, call: &Call<'_>, chain: usize, row: &Row) -> Vec<Scan> {
        let run = self.run;
        let only = |finding| {
            vec![Scan {
                finding,
                inner: None,
            }]
        };
        if !matches!(call.outcome, Some(Outcome::Done(_))) || run.log.server.is_none() {
            return Vec::new();
        }
        if call.receipts.iter().any(|receipt| receipt.chain == chain) {
            return only(ScanFinding::Returned);
        }
        // The write was never committed, and the later scans of a batch or a function have seen its version.
        if call.writes.iter().any(|at| run.writes[*at].chain == chain) {
            return Vec::new();
        }
        let table = run.chains[chain].table;
        // MySQL tries to lock a row before it tests the conditions. A lock is no reason if those reject the row.
        let skipping = call.scans.iter().map(|(scan, _)| scan);
        let skipping = skipping.filter(|scan| scan.table == table && scan.skips_locked);
        let mut reasons = skipping
            .filter_map(|scan| Some(scan.predicate.explain(row)?.reason))
            .peekable();
        if call.skips.contains(&chain)
            && (reasons.peek().is_none()
                || !reasons.all(|it| matches!(it, Reason::Rejected { .. })))
        {
            return only(ScanFinding::Skipped(self.locker(call, chain)));
        }
        let is_read = call.reads.iter().any(|(read, _)| *read == chain);
        // Each finding comes with a tier. Only those of the lowest tier are given, because the scans of the
        // others depend on their results, or concern other rows.
        let mut found: Vec<(u8, Scan)> = Vec::new();
        for (scan, routine) in call.scans.iter().filter(|(scan, _)| scan.table == table) {
            let Some(explanation) = scan.predicate.explain(row) else {
                continue;
            };
            let is_consistent = explanation.agrees_with(&scan.predicate.evaluate(row));
            let reason = explanation.reason;
            let tier = match &reason {
                Reason::Rejected {
                    is_joined: true, ..
                } => 1,
                Reason::Unreached => 2,
                _ => 0,
            } + if explanation.is_correlated { 3 } else { 0 };
            let finding = match reason {
                _ if !self.is_visible(scan, chain, call.end) => ScanFinding::Invisible,
                _ if !is_consistent => ScanFinding::Unexplained,
                Reason::Rejected { parts, .. } => {
                    ScanFinding::Rejected(self.conditions(table, row, &parts))
                }
                // The predicate of a scan with a limit excludes even the last row that it has found.
                Reason::CutOff if !is_read => ScanFinding::CutOff,
                Reason::Unreached => ScanFinding::Unreached,
                Reason::Passes | Reason::CutOff => ScanFinding::Passed,
                Reason::Undecided(columns) => {
                    ScanFinding::Undecided(self.cells_at(table, row, columns))
                }
            };
            let inner = self.inner(*routine);
            found.push((tier, Scan { finding, inner }));
        }
        let Some(lowest) = found.iter().map(|(tier, _)| *tier).min() else {
            return only(ScanFinding::NotScanned);
        };
        let mut scans: Vec<Scan> = Vec::new();
        for (_, scan) in found.into_iter().filter(|(tier, _)| *tier == lowest) {
            // A join scans the table again for each row of another one.
            let is_alike = |other: &Scan| match (&other.finding, &scan.finding) {
                (ScanFinding::Rejected(a), ScanFinding::Rejected(b)) if lowest > 0 => {
                    a.iter().map(words).eq(b.iter().map(words))
                }
                _ => *other == scan,
            };
            if !scans.iter().any(is_alike) {
                scans.push(scan);
            }
        }
        scans
    }

    /// Returns whether the findings of a call depend on other rows than `row`.
    fn needs_other_rows(&self, call: &Call<'_>, chain: usize, row: &Row, scans: &[Scan]) -> bool {
        let table = self.run.chains[chain].table;
        let own = call.scans.iter().filter(|(scan, _)| scan.table == table);
        let mut explanations = own.filter_map(|(scan, _)| scan.predicate.explain(row));
        let has_function_read = call.scans.iter().any(|(_, routine)| routine.is_some());
        let has_own_reason = explanations.any(|it| {
            matches!(
                it.reason,
                Reason::Rejected {
                    is_joined: false,
                    ..
                }
            ) && !(it.needs_calls && has_function_read)
        });
        scans.iter().any(|scan| match scan.finding {
            ScanFinding::Rejected(_) => !has_own_reason,
            ScanFinding::Returned | ScanFinding::Skipped(_) | ScanFinding::Invisible => false,
            _ => true,
        })
    }

    /// Returns the connection whose lock has made a call skip a row, if only one can have held it.
    fn locker(&self, call: &Call<'_>, chain: usize) -> Option<ConnectionName> {
        let run = self.run;
        let lockers = run.log.steps[call.end]
            .lockers
            .iter()
            .filter_map(|connection| {
                let latest = run.call_before(*connection, call.end)?;
                let together = run.calls_in(latest.transaction, *connection);
                let mut together = together.take_while(|other| other.start < call.end);
                let may_hold = together.any(|other| {
                    other.end > call.end
                        || !other.is_finished()
                        || run.used(other).contains(&chain)
                        || other.reads.iter().any(|(read, _)| *read == chain)
                });
                may_hold.then_some(latest)
            });
        match Vec::from_iter(lockers)[..] {
            [holder] => Some(holder.sender.clone()),
            _ => None,
        }
    }
}
