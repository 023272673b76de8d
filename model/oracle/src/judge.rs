//! The rules that decide the result of a run. `docs/reference/results.md` states them for users.
//!
//! Only [`Comparison::is_serial`] lets a run pass, and not if a migration has [broken](Oracle::breakage) an
//! actor. The other rules choose the words for a run that does not pass, and whatever they do not recognize
//! is for the author to review. They have no exceptions, unless the case itself grants an
//! [`Exemption`](crate::Exemption).

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::finding::{Finding, FindingKind, Subject};
use rowlock_model::{Dialect, Value};

use crate::describe::{Difference, sentence};
use crate::form::{Form, count};
use crate::lines::{Atom, Cell, Line, Source};
use crate::matching::{Comparison, Pairing};
use crate::outcome::{Actor, Outcome};
use crate::stale::{self, Access};
use crate::{Contrast, Oracle, Run};

/// What is wrong with a run, or may be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Judgment {
    /// Its kind and its subjects.
    pub finding: Finding,
    /// A description with the values of this run.
    pub detail: String,
    /// The same without the group of the [`failed`](Self::failed) process, for a caller that names
    /// the instance instead.
    pub detail_without_group: String,
    /// The parts of the outcome that an explanation must account for.
    pub differences: Differences,
    /// Its rows and its answers beside those of the closest serial run.
    pub contrast: Contrast,
    /// The index in [`Run::processes`] of a process with an unhandled error, if there is one.
    pub failed: Option<usize>,
}

/// The rows and effects in which an outcome differs from the closest serial one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Differences {
    /// The names of the tables whose rows differ.
    pub tables: Vec<Arc<str>>,
    /// The texts of the events that happen more often.
    pub events: Vec<Arc<str>>,
}

/// Judges a run that has ended, with or without faults. Returns `None` if it holds.
///
/// `accesses` are needed only if the oracle [watches](Oracle::watches) a table. After a jump of the clock,
/// the oracle must be [the one for that](Oracle::after_clock_jump).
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
        // A refusal is only for review, so it must not hide a violation in the same run.
        Some(refused) => race().filter(is_violation).or(Some(refused)),
        None => race().filter(|judgment| !oracle.ignored.has_finding(&judgment.finding)),
    }
}

/// Compares a run with the serial ones.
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
    };
    if comparison.is_serial() {
        return overwrite(oracle, run, accesses, dialect);
    }
    let failed = comparison.unhandled_error();
    // The rows that a migration has failed to remove or to change look like extra or lost work.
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

/// Looks for a stale write to a column whose values cannot be compared.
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
        "one reads {}, and overwrites it after another has changed it; an update is lost if the \
         new value depends on the old one",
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

/// Returns how many initial rows of a table are gone, with the first column standing for a row.
fn deleted_rows(outcome: &Outcome, table: &str) -> usize {
    let keys = |sign| {
        let rows = rows_of(outcome, table).filter(move |line| line.sign == sign);
        rows.filter_map(|line| line.cells.first().map(|cell| &cell.value))
    };
    let is_gone = |old: &&Value| keys(1).all(|new| new != *old);
    keys(-1).filter(is_gone).count()
}

/// Returns whether a run has deleted rows of a table, even if they were its own.
fn has_deleted(outcome: &Outcome, table: &str) -> bool {
    let mut summaries = outcome.processes.iter().map(|process| &process.summary);
    deleted_rows(outcome, table) > 0
        || summaries.any(|summary| summary.writes_to(table).has_deleted)
}

fn successes(outcome: &Outcome) -> usize {
    outcome.actors.iter().filter(|a| a.succeeds()).count()
}

/// Returns the number of committed statements that have written to a table, without and with the ones
/// that matched no row. Those count only for requests: 200 is a promise, and exit status 0 is not.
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
    /// Returns whether the rows and the effects are those of a serial run, which may lack the requests
    /// that have failed.
    fn has_right_data(&self) -> bool {
        self.pairings(true).next().is_some()
    }

    /// Returns whether an actor that has failed is the only migration. Its work is then missing, even if
    /// that is a constraint or an index, which the rows do not show.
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

    /// Returns whether there are more rows or effects than in any serial run, and nothing else that
    /// could make up for them.
    fn has_extra_work(&self) -> bool {
        // An actor that has failed need not have done its work, which may have been to delete rows.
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
            // A crashed process may have reported work that its rollback has undone.
            Source::Effect { is_call: false } if !self.unanswered().is_empty() => false,
            Source::Effect { .. } => is_repeated(line),
            // Where rows are also deleted, one row more may be one deletion less.
            _ => {
                serial().all(|s| growth(s, &line.table) < growth(&self.run, &line.table))
                    && (is_repeated(line) || !serial().any(|s| has_deleted(s, &line.table)))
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

    /// Returns whether more actors succeed than in any serial run, and leave rows that none does.
    fn has_extra_success(&self) -> bool {
        let rows = self.forms.form(self.run.stored());
        self.oracle
            .complete()
            .all(|s| successes(s) < successes(&self.run) && self.forms.form(s.stored()) != rows)
    }

    /// Returns the change of a column, with the first column of each row standing for that row.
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

    /// Returns whether an actor has reported success, although a column ends as if it had not run.
    fn has_lost_write(&self) -> bool {
        // Work that a crashed actor has left half done looks the same.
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

    /// `reported` is the number of actors that have reported success. Unless the others have done so
    /// too, the write that is missing may be one of theirs.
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
        // With fewer writes, it has skipped its work. With more, it may have undone that on purpose.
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

    /// Returns whether `serial` replaces rows of a table with new ones, where the run has the same
    /// contents under the old keys. Only the author knows whether the identity of a row matters.
    fn keeps_replaced_rows(&self, serial: &Outcome, table: &str) -> bool {
        let is_generated = |cell: &&Cell| {
            cell.atoms.iter().any(|placed| {
                matches!(placed.1, Atom::Time(_))
                    || self.forms.is_renamed(placed)
                    || self.forms.is_erased(placed)
            })
        };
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

    /// Returns whether the tables that serial runs write end as in a complete one.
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

    /// Compares the run with the closest serial one. Without a `kind`, that decides the kind too.
    fn describe(&self, kind: Option<FindingKind>, failed: Option<&Actor>) -> Judgment {
        let is_relevant = |pairing: &Pairing<'_>| kind.is_none() || pairing.serial.is_complete;
        let pairings = self.pairings(false).filter(is_relevant);
        // The work that a failed request has rolled back is no difference, but its answer is.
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
        // An actor that no serial run has leaves nothing to pair the run with.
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
            // A request is named by its title.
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
