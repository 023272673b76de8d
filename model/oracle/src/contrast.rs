//! Sets the rows and the answers of a concurrent run beside those of the closest serial run.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use rowlock_model::blame::{Symptom, WrongRows};
use rowlock_model::finding::Subject;
use rowlock_model::verdict::Violation;
use rowlock_model::{Value, redact};

use crate::describe::shorten;
use crate::form::{Canonicalizer, count};
use crate::lines::{Line, Source};
use crate::outcome::Outcome;

/// The most tables, and rows of each table and run, that a report shows.
const TABLES_SHOWN: usize = 5;
const ROWS_SHOWN: usize = 6;

/// The rows and the answers that a report shows of a run and of the closest serial run.
///
/// It holds the values as they are. They are masked and cut only for a finding that is reported.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Contrast {
    /// The differences in words. Unlike the rows, these are already masked.
    pub(crate) symptoms: Vec<Symptom>,
    tables: Vec<TableContrast>,
    serial_answers: Vec<Arc<str>>,
}

impl fmt::Debug for Contrast {
    /// Leaves out the values, which may be secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Contrast({} tables)", self.tables.len())
    }
}

/// The source of a [`WrongRows`].
#[derive(Clone, PartialEq, Eq)]
struct TableContrast {
    name: Arc<str>,
    columns: Vec<Arc<str>>,
    differing: Vec<Arc<str>>,
    concurrent: Vec<Vec<Value>>,
    serial: Vec<Vec<Value>>,
    is_cut: bool,
}

/// Returns the `lines` for which `others` has no equal, apart from generated values, and then the rest.
fn split_surplus<'a>(
    forms: &Canonicalizer<'_>,
    lines: &[&'a Line],
    others: &[&'a Line],
) -> (Vec<&'a Line>, Vec<&'a Line>) {
    let mut equals = count(others.iter().map(|line| (forms.erased_line(line), 1)));
    lines.iter().partition(|line| {
        let remaining = equals.entry(forms.erased_line(line)).or_default();
        *remaining -= 1;
        *remaining < 0
    })
}

/// Returns the rows that a run ends with, among those that either run has written. `own` and `other`
/// are the changes of one table in the two runs.
fn final_rows<'a>(
    forms: &Canonicalizer<'_>,
    own: &[&'a Line],
    other: &[&'a Line],
) -> Vec<&'a Line> {
    let with_sign = |lines: &[&'a Line], sign: i32| {
        Vec::from_iter(lines.iter().copied().filter(|line| line.sign == sign))
    };
    let (untouched, _) = split_surplus(forms, &with_sign(other, -1), &with_sign(own, -1));
    [untouched, with_sign(own, 1)].concat()
}

/// Returns the values of at most [`ROWS_SHOWN`] of `rows`, preferring those that `others` lacks.
fn shown_rows(forms: &Canonicalizer<'_>, rows: &[&Line], others: &[&Line]) -> Vec<Vec<Value>> {
    let (surplus, common) = split_surplus(forms, rows, others);
    let values = |line: &Line| Vec::from_iter(line.cells.iter().map(|cell| cell.value.clone()));
    let chosen = surplus.into_iter().chain(common).take(ROWS_SHOWN);
    let mut shown = Vec::from_iter(chosen.map(values));
    // The first column is nearly always the key.
    shown.sort_by_cached_key(|row| row.first().map(|key| (key.as_int(), key.to_string())));
    shown
}

/// Returns a value as SQL writes it, but masked and cut.
fn literal(value: &Value) -> String {
    let text = shorten(&value.to_string());
    match value {
        Value::Null | Value::Bool(_) | Value::Int(_) | Value::Float(_) | Value::Decimal(_) => text,
        _ => format!("'{}'", text.replace('\'', "''")),
    }
}

impl TableContrast {
    fn new(
        forms: &Canonicalizer<'_>,
        name: &Arc<str>,
        subjects: &BTreeSet<Subject>,
        runs: [&Outcome; 2],
    ) -> Option<TableContrast> {
        let [ours, theirs] = runs
            .map(|run| Vec::from_iter(run.lines_from(Source::Row).filter(|l| l.table == *name)));
        let cells = &ours.iter().chain(&theirs).next()?.cells;
        let differing = cells.iter().filter(|c| subjects.contains(&c.subject));
        let concurrent = final_rows(forms, &ours, &theirs);
        let serial = final_rows(forms, &theirs, &ours);
        Some(TableContrast {
            name: Arc::clone(name),
            columns: cells.iter().map(|c| Arc::clone(&c.column)).collect(),
            differing: differing.map(|c| Arc::clone(&c.column)).collect(),
            is_cut: concurrent.len().max(serial.len()) > ROWS_SHOWN,
            concurrent: shown_rows(forms, &concurrent, &serial),
            serial: shown_rows(forms, &serial, &concurrent),
        })
    }
}

impl Contrast {
    /// `subjects` are those in which `run` differs from `serial`.
    pub(crate) fn new(
        forms: &Canonicalizer<'_>,
        subjects: &BTreeSet<Subject>,
        run: &Outcome,
        serial: &Outcome,
    ) -> Contrast {
        let names = BTreeSet::from_iter(subjects.iter().filter_map(Subject::table));
        let table = |name| TableContrast::new(forms, name, subjects, [run, serial]);
        let tables = names.into_iter().filter_map(table);
        let requests = serial.actors.iter().filter(|actor| actor.is_request());
        Contrast {
            symptoms: Vec::new(),
            tables: tables.take(TABLES_SHOWN).collect(),
            serial_answers: requests.map(|r| Arc::clone(&r.answer.text)).collect(),
        }
    }

    /// Sets the symptoms, the [wrong rows](Violation::wrong_rows) and the [serial answers](Violation::serial_answers)
    /// of the violation that the run has. The secrets in the rows are [remembered](redact::remember).
    pub fn add_to(&self, violation: &mut Violation) {
        violation.symptoms.clone_from(&self.symptoms);
        violation.wrong_rows = self.wrong_rows();
        violation.serial_answers = self.serial_answers.iter().map(|a| a.to_string()).collect();
    }

    /// Returns the rows of the tables that differ, with secrets masked and long values cut.
    pub(crate) fn wrong_rows(&self) -> Vec<WrongRows> {
        // A secret of one row may be part of a value in another table.
        redact::remember(|secrets| {
            for table in &self.tables {
                for row in table.concurrent.iter().chain(&table.serial) {
                    secrets.add_table_row(&table.name, &table.columns, row);
                }
            }
        });
        let names = |names: &[Arc<str>]| names.iter().map(ToString::to_string).collect();
        let literals = |row: &Vec<Value>| row.iter().map(literal).collect();
        let masked = |table: &TableContrast| WrongRows {
            table: table.name.to_string(),
            columns: names(&table.columns),
            differing: names(&table.differing),
            concurrent: table.concurrent.iter().map(literals).collect(),
            serial: table.serial.iter().map(literals).collect(),
            is_cut: table.is_cut,
        };
        self.tables.iter().map(masked).collect()
    }
}
