//! The rules that decide the result of a run. `docs/reference/results.md` states them for users.
//!
//! A run passes only if [`Comparison::is_serial`] finds a serial run with the same outcome. Even
//! then, it fails if a migration has [broken](Oracle::breakage) a request or a process, or if a
//! stale write has overwritten a value that cannot be compared.
//!
//! The other rules never let a run pass. They only choose the kind of the finding, such as `twice`
//! or `lost`. A difference that none of them recognizes gets the verdict `review`. The only
//! exception is an [`Exemption`](crate::Exemption) that the case itself declares.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::finding::{Finding, FindingKind, Subject};
use rowlock_model::{Dialect, Value};

use crate::describe::{Difference, sentence};
use crate::form::{Form, count};
use crate::lines::{Cell, Line, Source};
use crate::matching::{Comparison, Pairing};
use crate::outcome::{Actor, Outcome};
use crate::stale::{self, Access};
use crate::{Contrast, Oracle, Run};

/// The judge's report on a run that does not pass. Depending on the kind of its finding, it is
/// either a definite bug or a difference that the user must review.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Judgment {
    /// The kind of problem, and the tables, columns or parts of a response that it affects.
    pub finding: Finding,
    /// A description of the problem for the user, with the concrete values of this run.
    pub detail: String,
    /// The same text as `detail`, but without the leading name of the [`failed`](Self::failed)
    /// process's group, such as `worker`. It is for a caller that prints the name of the instance
    /// instead, such as `worker-2`.
    pub detail_without_group: String,
    /// The tables and events that differ from the closest serial run. The search for the cause of
    /// the race starts from these.
    pub differences: Differences,
    /// The rows of this run next to those of the closest serial run, and that run's responses, for
    /// display in a report.
    pub contrast: Contrast,
    /// The index in [`Run::processes`] of a process with an unhandled error, if there is one.
    pub failed: Option<usize>,
}

/// The tables and external effects, such as HTTP calls, in which a concurrent run differs from the
/// most similar run in which the processes ran one after another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Differences {
    /// The names of the tables whose rows differ.
    pub tables: Vec<Arc<str>>,
    /// The texts of the events that happen more often than in the closest serial run.
    pub events: Vec<Arc<str>>,
}

/// Compares a finished concurrent run with the serial runs of `oracle`. Returns `None` if the run
/// is correct, and otherwise what is wrong with it. The run may include faults, such as a crash.
///
/// `accesses` are the reads and commits of the run. They are needed only if the oracle
/// [watches](Oracle::watches) a table. If the clock has jumped forward during the run, pass the
/// oracle that [`Oracle::after_clock_jump`] returns.
pub fn judge(
    oracle: &Oracle,
    run: &Run,
    accesses: &[Access],
    dialect: Dialect,
) -> Option<Judgment> {
    let race = || find_race(oracle, run, accesses, dialect);
    let is_violation = |judgment: &Judgment| judgment.finding.kind.is_violation();
    match oracle.breakage(run) {
        Some(broken) if is_violation(&broken) => Some(broken),
        // The finding `refused` (a request reports a failure after a migration) only gets the
        // verdict `review`, so it must not hide a violation in the same run.
        Some(refused) => race().filter(is_violation).or(Some(refused)),
        None => race().filter(|judgment| !oracle.ignored.has_finding(&judgment.finding)),
    }
}

/// Compares a concurrent run with the serial runs, and returns the difference if there is one.
///
/// If the run does not pass but has failures that are [acceptable](crate::Answer::is_excused), such
/// as an error after an injected connection loss, it is judged again as if those processes had
/// crashed.
fn find_race(
    oracle: &Oracle,
    run: &Run,
    accesses: &[Access],
    dialect: Dialect,
) -> Option<Judgment> {
    let run = oracle.with_rejections_unhandled(run);
    let run: &Run = &run;
    let widened = oracle.with_masks_of(run);
    let oracle = widened.as_ref().unwrap_or(oracle);
    let judgment = apply_rules(oracle, run, accesses, dialect)?;
    if !run.answers().any(|(_, answer)| answer.is_excused) {
        return Some(judgment);
    }
    let mut crashed = run.clone();
    for process in &mut crashed.processes {
        process.answers.retain(|answer| !answer.is_excused);
    }
    apply_rules(oracle, &crashed, accesses, dialect)
}

/// Returns `None` if the concurrent `run` matches a serial run and has no stale write. Otherwise,
/// classifies the problem as the first kind that fits, such as work done twice or a lost update,
/// and describes it.
fn apply_rules(
    oracle: &Oracle,
    run: &Run,
    accesses: &[Access],
    dialect: Dialect,
) -> Option<Judgment> {
    let (outcome, forms) = oracle.outcome(run);
    let comparison = Comparison {
        oracle,
        forms,
        run: outcome,
        tables: &run.tables,
    };
    if comparison.is_serial() {
        return overwrite(oracle, run, accesses, dialect);
    }
    let failed = comparison.unhandled_error();
    // If a migration has stopped early, the rows that it would have removed or changed look like
    // duplicated or lost work. The kinds `twice` and `lost` would be misleading then.
    let has_unfinished_migration = comparison.has_unfinished_migration();
    let kind = if failed.is_some_and(|actor| comparison.leaves_deployment_undone(actor)) {
        Some(FindingKind::Failed)
    } else if failed.is_some() && comparison.has_right_data() {
        Some(FindingKind::Error)
    } else if !has_unfinished_migration
        && (comparison.has_extra_work() || comparison.has_extra_success())
    {
        Some(FindingKind::Twice)
    } else if !has_unfinished_migration && comparison.has_lost_write() {
        Some(FindingKind::Lost)
    } else if failed.is_some() && !comparison.has_complete_rows() {
        Some(FindingKind::Failed)
    } else {
        failed.map(|_| FindingKind::Error)
    };
    Some(comparison.describe(kind, failed))
}

/// Looks for a lost update in the columns whose final values cannot reveal one, such as random
/// tokens. For example, two requests read an API key and each replaces it with a new random one.
/// Any final key looks correct, so this checks the order of the reads and commits in `accesses`
/// instead.
fn overwrite(
    oracle: &Oracle,
    run: &Run,
    accesses: &[Access],
    dialect: Dialect,
) -> Option<Judgment> {
    let watched = oracle.watched.iter();
    let stale = watched.filter(|c| stale::is_overwritten(c, &run.initial, accesses, dialect));
    let finding = Finding {
        kind: FindingKind::Overwrite,
        subjects: stale.map(|column| column.subject()).collect(),
    };
    let names = Vec::from_iter(finding.subjects.iter().map(Subject::to_string));
    if names.is_empty() {
        return None;
    }
    let detail = format!(
        "a request or process reads {}, and overwrites it after another one has changed it; an \
         update is lost if the new value depends on the old one",
        names.join(" and ")
    );
    Some(Judgment {
        detail_without_group: detail.clone(),
        detail,
        differences: Differences {
            tables: finding.tables(),
            events: Vec::new(),
        },
        contrast: Contrast::default(),
        finding,
        failed: None,
    })
}

/// Returns the added and the removed rows of a table.
fn rows_of<'a>(outcome: &'a Outcome, table: &'a str) -> impl Iterator<Item = &'a Line> {
    let rows = outcome.lines_from(Source::Row);
    rows.filter(move |line| *line.table == *table)
}

/// Returns by how many rows a table has grown.
fn growth(outcome: &Outcome, table: &str) -> i32 {
    rows_of(outcome, table).map(|line| line.sign).sum()
}

/// Returns how many initial rows of a table the run has deleted. A row is identified by its first
/// column, which is nearly always the key, so an updated row does not count.
fn deleted_rows(outcome: &Outcome, table: &str) -> usize {
    let keys = |sign| {
        let rows = rows_of(outcome, table).filter(move |line| line.sign == sign);
        rows.filter_map(|line| line.cells.first().map(|cell| &cell.value))
    };
    let is_gone = |old: &&Value| keys(1).all(|new| new != *old);
    keys(-1).filter(is_gone).count()
}

/// Returns whether a run has deleted rows of a table. That includes rows which the same run had
/// inserted, and which therefore appear in neither the initial nor the final state.
fn has_deleted(outcome: &Outcome, table: &str) -> bool {
    let mut summaries = outcome.processes.iter().map(|process| &process.summary);
    deleted_rows(outcome, table) > 0
        || summaries.any(|summary| summary.writes_to(table).has_deleted)
}

fn successes(outcome: &Outcome) -> usize {
    outcome.actors.iter().filter(|a| a.succeeds()).count()
}

/// Counts the committed statements that write to `table`. Returns the number that matched a row,
/// and the number that were attempted.
///
/// The second number also includes the statements of HTTP servers that matched no row. A response
/// with status 200 tells the client that its write took effect, so an `UPDATE` that silently
/// matched nothing is a lost write. A process that exits with status 0 makes no such promise.
fn write_statements(outcome: &Outcome, table: &str) -> (u32, u32) {
    let mut matched = 0;
    let mut attempted = 0;
    for process in &outcome.processes {
        let writes = process.summary.writes_to(table);
        let is_server = process.answers.iter().any(|a| a.request.is_some());
        matched += writes.matched;
        attempted += writes.matched + if is_server { writes.unmatched } else { 0 };
    }
    (matched, attempted)
}

impl Comparison<'_> {
    /// Returns whether the concurrent run has the same rows and external effects as a serial run,
    /// regardless of its responses and outputs. That serial run may omit the requests that have
    /// failed, because their clients know that the work was not done.
    fn has_right_data(&self) -> bool {
        self.pairings(true).next().is_some()
    }

    /// Returns whether the process `failed` is the only migration in the run, so that no other
    /// process can have made its schema change. Its work is then missing even if all rows are
    /// right, because the rows do not show a missing constraint or index.
    fn leaves_deployment_undone(&self, failed: &Actor) -> bool {
        let is_migration = |at: &usize| self.oracle.migrations.includes(&self.run.processes[*at]);
        (0..self.run.processes.len())
            .filter(is_migration)
            .eq([failed.process])
    }

    /// Returns whether a migration has not reached its end, although it does in every serial run.
    fn has_unfinished_migration(&self) -> bool {
        let is_unfinished = |outcome: &Outcome| {
            outcome.actors.iter().any(|actor| {
                let process = &outcome.processes[actor.process];
                (actor.answer.stop.is_some() && self.oracle.migrations.includes(process))
                    || process.summary.has_rejected_schema_change()
            })
        };
        is_unfinished(&self.run) && !self.oracle.complete().any(|serial| is_unfinished(serial))
    }

    /// Returns whether work was done twice: a table has grown more, or an effect has happened more
    /// often, than in any serial run. For example, two requests both find a coupon unused, and both
    /// insert a redemption.
    ///
    /// All effects, and all new rows in the tables that have grown, must be of a kind that some
    /// serial run produces too. An unfamiliar one may compensate for the duplicate, as a refund
    /// does for a second charge, so the run is then left for the user to review. So is a run whose
    /// surplus rows [come from a retry](Self::has_rows_of_retry).
    fn has_extra_work(&self) -> bool {
        // If a request or process has failed, also compare with the incomplete serial runs. Its
        // missing work may have been to delete rows, and those rows are not duplicates.
        let has_failure = self.unhandled_error().is_some();
        let samples = self.oracle.samples.iter();
        let serial = || samples.clone().filter(|s| s.is_complete || has_failure);
        let occurrences = |outcome: &Outcome, line: &Line| -> i32 {
            let own = self.forms.erased_line(line);
            let equal = outcome.data().filter(|l| self.forms.erased_line(l) == own);
            equal.map(|line| line.sign).sum()
        };
        let is_repeated =
            |line: &Line| serial().all(|s| occurrences(s, line) < occurrences(&self.run, line));
        let is_extra = |line: &&Line| match line.source {
            // A crashed process may have reported an event for work that was then rolled back, so
            // it is correct for another process to do that work and report it again.
            Source::Effect { is_call: false } if !self.unanswered().is_empty() => false,
            Source::Effect { .. } => is_repeated(line),
            // If the serial runs also delete from this table, a surplus row may be one that a
            // cleanup has missed. It counts as work done twice only if it is a duplicate.
            _ => {
                serial().all(|s| growth(s, &line.table) < growth(&self.run, &line.table))
                    && (is_repeated(line) || !serial().any(|s| has_deleted(s, &line.table)))
                    && !self.has_rows_of_retry(&line.table)
            }
        };
        let work = self.run.data().filter(|line| match line.source {
            Source::Effect { .. } => true,
            Source::Row => line.sign > 0 && growth(&self.run, &line.table) > 0,
            _ => false,
        });
        work.clone().any(|line| is_extra(&line))
            && work
                .clone()
                .all(|l| self.oracle.is_familiar(&self.forms, l))
    }

    /// Returns whether a process has met a conflict or a deadlock, and has written `table` more often
    /// than in any serial run. The table may be a log with one row for each attempt, so its surplus
    /// rows do not prove that work was done twice.
    fn has_rows_of_retry(&self, table: &str) -> bool {
        let writes = |outcome: &Outcome, actor: &Actor| {
            let summary = &outcome.processes[actor.process].summary;
            summary.writes_to(table).matched
        };
        self.run.actors.iter().any(|actor| {
            let summary = &self.run.processes[actor.process].summary;
            let conflicts = self.new_conflicts(actor.process);
            // The simulator does not count the writes of a script exactly. A script has tried again
            // if it has written the table of its conflict after all.
            if actor.answer.is_mute {
                let mut tables = conflicts.keys().map(|(_, table)| table.as_ref());
                return summary.has_written(table)
                    && (summary.has_deadlocked()
                        || tables.any(|t| t.is_none_or(|t| summary.has_written(&t.name))));
            }
            let is_exceeded = |serial: &Outcome| {
                let mut peers = serial.actors.iter().filter(|a| a.class == actor.class);
                peers.all(|peer| writes(serial, peer) < writes(&self.run, actor))
            };
            (summary.has_deadlocked() || !conflicts.is_empty())
                && self.oracle.complete().all(|serial| is_exceeded(serial))
        })
    }

    /// Returns whether more requests or processes succeed than in any serial run, and the rows also
    /// differ from those of every serial run. For example, two requests both buy the last item and
    /// the stock ends at -1, whereas the second request is rejected in a serial run.
    fn has_extra_success(&self) -> bool {
        let rows = self.forms.form(self.run.stored());
        self.oracle
            .complete()
            .all(|s| successes(s) < successes(&self.run) && self.forms.form(s.stored()) != rows)
    }

    /// Returns how a run has changed one column, in a form that can be compared between runs: a
    /// hash of each old and each new value, combined with the first column of its row, which is
    /// nearly always the key.
    fn column(&self, outcome: &Outcome, column: &Subject) -> Form {
        let cells = outcome.stored().flat_map(|line| {
            let own = line.cells.iter().filter(|cell| cell.subject == *column);
            own.map(|cell| {
                let row = self.forms.erased_cell(&line.cells[0]);
                (row.rotate_left(1) ^ self.forms.erased_cell(cell), line.sign)
            })
        });
        count(cells)
    }

    /// Returns whether an update was lost: a request or process has given its usual successful
    /// answer, but some column ends as if it had not run. For example, two withdrawals of 10 both
    /// read a balance of 100, both write 90, and both get status 204.
    fn has_lost_write(&self) -> bool {
        // If a process has crashed, its half-finished work would look like a lost write of another
        // process.
        if !self.unanswered().is_empty() {
            return false;
        }
        let changed = self.oracle.complete().flat_map(|s| s.stored());
        let columns = BTreeSet::from_iter(changed.flat_map(|l| &l.cells).map(|c| &c.subject));
        let reports_success = |(at, actor): &(usize, &Actor)| {
            let mut answer = self.run.lines_from(Source::Answer(*at));
            actor.succeeds() && answer.all(|line| self.oracle.is_familiar(&self.forms, line))
        };
        let successful = Vec::from_iter(self.run.actors.iter().enumerate().filter(reports_success));
        successful.iter().any(|(_, actor)| {
            let is_lost = |column: &&Subject| self.is_lost(actor, column, successful.len());
            columns.iter().any(is_lost)
        })
    }

    /// Returns whether the write of `actor`, a request or process that has reported success, is
    /// missing from `column`. That requires the column to end as in a serial run without this
    /// actor, and unlike in every serial run in which it succeeds.
    ///
    /// `reported` is the number of actors that have given their usual successful answer in the
    /// concurrent run. The serial run without `actor` must have fewer successes than that.
    /// Otherwise, the missing write may belong to another actor, which has told its client that it
    /// did nothing.
    fn is_lost(&self, actor: &Actor, column: &Subject, reported: usize) -> bool {
        let own = self.column(&self.run, column);
        let mut others = self.oracle.samples.iter().filter(|s| {
            s.actors.len() + 1 == self.run.actors.len()
                && s.count(&actor.class) + 1 == self.run.count(&actor.class)
                && successes(s) < reported
        });
        let succeeds = |a: &Actor| a.class == actor.class && a.succeeds();
        let complete = self.oracle.complete();
        let with_it = complete.filter(|s| s.actors.iter().any(succeeds));
        // The run must have sent about as many writes to the table as a serial run. With fewer, the
        // actor has skipped its write instead of losing it. With more, it may have undone the write
        // on purpose.
        let table = column.table().map_or("", |table| table);
        let (matched, attempted) = write_statements(&self.run, table);
        let serial = with_it.clone().map(|s| write_statements(s, table));
        let has_usual_writes = serial.clone().any(|(_, n)| 0 < n && n <= attempted)
            && serial.clone().any(|(_, n)| matched <= n);
        has_usual_writes
            && others.any(|s| self.column(s, column) == own)
            && with_it.clone().all(|s| self.column(s, column) != own)
            && !with_it.clone().any(|s| self.keeps_replaced_rows(s, table))
    }

    /// Returns whether the concurrent run has kept rows of `table` that the serial run `serial`
    /// deletes and creates again, so that the two differ only in generated values such as keys.
    ///
    /// For example, one request deletes a profile, and another saves it. The serial run ends with
    /// the saved profile under a new key, and the concurrent run with the same contents under the
    /// old key. This is not reported as a lost deletion, because only the user knows whether the
    /// key matters.
    fn keeps_replaced_rows(&self, serial: &Outcome, table: &str) -> bool {
        let is_generated = |cell: &&Cell| self.forms.is_generated(cell);
        let added = rows_of(serial, table).filter(|line| line.sign > 0);
        let cells = added.flat_map(|line| &line.cells).filter(is_generated);
        let generated = BTreeSet::from_iter(cells.map(|cell| &cell.subject));
        let contents = |outcome| {
            count(rows_of(outcome, table).map(|line| {
                let cells = line.cells.iter();
                let stated = cells.filter(|cell| !generated.contains(&cell.subject));
                let hashes = stated.map(|cell| self.forms.erased_cell(cell));
                (Vec::from_iter(hashes), line.sign)
            }))
        };
        deleted_rows(&self.run, table) < deleted_rows(serial, table)
            && contents(&self.run) == contents(serial)
    }

    /// Returns whether the final rows equal those of a serial run in which every request and
    /// process has run. Tables that no serial run writes, such as an error log, are not compared.
    fn has_complete_rows(&self) -> bool {
        let is_written = |serial: &Outcome, table: &str| {
            let mut summaries = serial.processes.iter().map(|process| &process.summary);
            summaries.any(|summary| summary.has_written(table))
                || serial.stored().any(|line| *line.table == *table)
        };
        let serial = || self.oracle.samples.iter();
        let rows = self.run.stored();
        let own = rows.filter(|line| serial().any(|s| is_written(s, &line.table)));
        let own = self.forms.form(own);
        let mut complete = self.oracle.complete();
        complete.any(|s| self.forms.form(s.stored()) == own)
    }

    /// Builds the report for a run that does not pass, by describing how it differs from the most
    /// similar serial run. `failed` is the request or process with an unhandled error, if there is
    /// one.
    ///
    /// If `kind` is `None`, no specific rule has applied. The kind is then `answer` if only
    /// responses or outputs differ, and `differs` otherwise.
    fn describe(&self, kind: Option<FindingKind>, failed: Option<&Actor>) -> Judgment {
        let is_relevant = |pairing: &Pairing<'_>| kind.is_none() || pairing.serial.is_complete;
        let pairings = self.pairings(false).filter(is_relevant);
        // If a request has failed and its work was rolled back cleanly, the rows that it did not
        // write are not worth reporting. Only its response is.
        let is_rolled_back = failed.is_some()
            && self.has_right_data()
            && !self
                .pairings(true)
                .any(|pairing| pairing.serial.is_complete);
        let differences = pairings.map(|mut p| {
            if is_rolled_back {
                p.ours.retain(|line| line.actor().is_some());
                p.theirs.retain(|line| line.actor().is_some());
            }
            (
                Difference::new(&self.forms, p.ours, p.theirs),
                Some(p.serial),
            )
        });
        let closest = differences.min_by_key(|(difference, _)| difference.size());
        // There is no closest serial run if this run has a request or process that none of them
        // has. All its lines then count as differences.
        let (difference, serial) = closest.unwrap_or_else(|| {
            let all = self.run.lines.iter().collect();
            (Difference::new(&self.forms, all, Vec::new()), None)
        });
        let mut finding = Finding {
            kind: kind.unwrap_or(if difference.has_equal_data() {
                FindingKind::Answer
            } else {
                FindingKind::Differs
            }),
            subjects: difference.subjects(),
        };
        let contrast = serial.map(|s| Contrast::new(&self.forms, &finding.subjects, &self.run, s));
        let mut contrast = contrast.unwrap_or_default();
        contrast.symptoms = difference.symptoms();
        let mut detail = format!(
            "unlike when they run one after another, {}",
            sentence(&contrast.symptoms)
        );
        let mut detail_without_group = detail.clone();
        if let Some(actor) = failed {
            let summary = &self.run.processes[actor.process].summary;
            let refused = summary.refused_tables().cloned().map(Subject::Table);
            finding.subjects.extend(refused);
            let status = if actor.answer.http_status.is_some() {
                "status "
            } else {
                ""
            };
            let mut failure = format!("{status}{}", actor.answer.text);
            if !difference.has_equal_data() {
                failure += &format!("; {detail}");
            }
            detail = format!("{}: {failure}", actor.name());
            // The name of a request is its title, not that of a group, so it stays in both texts.
            detail_without_group = match actor.class.1 {
                Some(_) => detail.clone(),
                None => failure,
            };
        }
        Judgment {
            finding,
            detail,
            detail_without_group,
            differences: difference.parts(),
            contrast,
            failed: failed.map(|actor| actor.process),
        }
    }
}
