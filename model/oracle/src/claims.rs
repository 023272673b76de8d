//! Finds an update that several processes have made, although only one makes it in a serial run.
//!
//! The rows do not show that if the processes store equal values, close times or tokens. It is harmless
//! in code such as "mark as read if unread", so it is a race only if a serial run refuses the later
//! process. What a program prints is no evidence, because harmless code also logs what it does.

use std::sync::Arc;

use crate::lines::{Cell, Line};
use crate::volatility::Volatility;
use crate::{AnswerKind, Participant, describe};

/// An update in a run that has the rows of a serial one, but more successful writers.
pub(crate) struct DoubleClaim {
    pub(crate) table: Arc<str>,
    /// The column, and the row if it can be named.
    place: String,
    /// The number of successful writers in the run, and the most in those serial runs.
    writers: (usize, usize),
    /// Whether there are too few rows for each writer to have its own, as workers that share jobs do.
    is_shared: bool,
}

fn accepted(process: &Participant) -> usize {
    let answers = process.answers.iter();
    answers.filter(|a| a.kind == AnswerKind::Accepted).count()
}

/// The commits of a server belong to no particular request, so each counts for another one.
fn writers(processes: &[Participant]) -> usize {
    let each = processes.iter().map(|p| accepted(p).min(p.writes as usize));
    each.sum()
}

fn writes(processes: &[Participant]) -> u32 {
    processes.iter().map(|process| process.writes).sum()
}

/// Returns the cells in which a new row differs from the most similar removed one, if there is any.
fn updated_cells<'a>(new: &'a Line, lines: &[Line]) -> Vec<&'a Cell> {
    let changed = |old: &Line| {
        let pairs = new.cells.iter().zip(&old.cells);
        Vec::from_iter(pairs.filter(|(a, b)| a.value != b.value).map(|(a, _)| a))
    };
    let removed = lines
        .iter()
        .filter(|old| old.sign < 0 && old.table == new.table);
    removed
        .map(changed)
        .min_by_key(Vec::len)
        .unwrap_or_default()
}

impl DoubleClaim {
    /// `lines` are the changes of a run, and `serial` the processes of the runs with equal changes.
    pub(crate) fn find(
        own: &[Participant],
        serial: &[&[Participant]],
        lines: &[Line],
        volatility: &Volatility,
    ) -> Option<DoubleClaim> {
        let count = writers(own);
        let most = serial.iter().map(|run| writers(run)).max()?;
        if count <= most || serial.iter().any(|run| writes(run) >= writes(own)) {
            return None;
        }
        let added = || lines.iter().filter(|line| line.sign > 0);
        let is_shared = |line: &Line| count > added().filter(|l| l.table == line.table).count();
        let is_token = |cell: &Cell| cell.atoms.iter().any(|placed| volatility.is_token(placed));
        let cells = added().flat_map(|line| {
            let updated = updated_cells(line, lines).into_iter();
            updated.map(move |cell| (line, cell))
        });
        let (line, cell) = cells.min_by_key(|(line, cell)| (!is_shared(line), !is_token(cell)))?;
        let old = lines.iter().filter(|l| l.sign < 0 && l.table == line.table);
        let row = old.filter_map(|old| describe::row(line, old)).next();
        Some(DoubleClaim {
            table: Arc::clone(&line.table),
            place: format!("{}.{}{}", line.table, cell.column, row.unwrap_or_default()),
            writers: (count, most),
            is_shared: is_shared(line),
        })
    }

    /// Describes the race if more processes succeed than in any of the complete serial runs.
    pub(crate) fn race<'a>(
        &self,
        own: &[Participant],
        serial: impl Iterator<Item = &'a [Participant]>,
    ) -> Option<String> {
        let successes = |processes: &[Participant]| processes.iter().map(accepted).sum::<usize>();
        let count = successes(own);
        let most = serial.map(successes).max()?;
        (self.is_shared && count > most).then(|| {
            format!(
                "unlike when they run one after another, {count} report success instead of {most}, \
                 and the rows show only one update of {}",
                self.place
            )
        })
    }

    /// Returns a sentence for a run whose answers do not tell whether the claim is harmless.
    pub(crate) fn warning(&self) -> Option<String> {
        let (count, most) = self.writers;
        self.is_shared.then(|| {
            format!(
                "a row can be claimed twice: {count} processes write, but only {most} would if they \
                 ran one after another, and the rows show only one update of {}; if it must happen \
                 once, as with a one-time code, make the process that comes too late exit with an \
                 error or respond with a 4xx status, or report an event after the update",
                self.place
            )
        })
    }
}
