//! Prepares the side-by-side view of a report, which shows the rows and the responses of a
//! concurrent run next to those of the most similar serial run.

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

/// The maximum number of differing tables that a report shows.
const TABLES_SHOWN: usize = 5;
/// The maximum number of rows that a report shows for each table and run.
const ROWS_SHOWN: usize = 6;

/// The data with which a report contrasts a concurrent run and the most similar serial run: the
/// rows of both, and the responses of the serial run.
///
/// The rows are stored unaltered, and may contain secrets. Masking those and shortening long values
/// is deferred until a finding is actually reported.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Contrast {
    /// One clause for each difference, such as `account.balance is 90 instead of 80`. Unlike in the
    /// rows, secrets are already masked here.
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

/// The differing rows of one table with their raw values. It becomes a [`WrongRows`] once the
/// values are masked and shortened.
#[derive(Clone, PartialEq, Eq)]
struct TableContrast {
    name: Arc<str>,
    columns: Vec<Arc<str>>,
    differing: Vec<Arc<str>>,
    concurrent: Vec<Vec<Value>>,
    serial: Vec<Vec<Value>>,
    is_cut: bool,
}

/// Partitions `lines` into those that have no counterpart in `others`, and those that have one.
/// Generated values are ignored, and each element of `others` is the counterpart of at most one
/// line.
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

/// Returns the final rows of one run, limited to the rows that it or a second run has changed.
/// `own` and `other` are the changes of the two runs to one table. A row that only the second run
/// has changed is included with its initial values.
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

/// Returns the values of at most [`ROWS_SHOWN`] of `rows`, for display in a report. Rows with no
/// counterpart in `others`, the rows of the run being compared, are preferred.
fn shown_rows(forms: &Canonicalizer<'_>, rows: &[&Line], others: &[&Line]) -> Vec<Vec<Value>> {
    let (surplus, common) = split_surplus(forms, rows, others);
    let values = |line: &Line| Vec::from_iter(line.cells.iter().map(|cell| cell.value.clone()));
    let chosen = surplus.into_iter().chain(common).take(ROWS_SHOWN);
    let mut shown = Vec::from_iter(chosen.map(values));
    // The first column is nearly always the key.
    shown.sort_by_cached_key(|row| row.first().map(|key| (key.as_int(), key.to_string())));
    shown
}

/// Formats a value as an SQL literal, with secrets masked and long text shortened.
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
    /// Collects the rows and responses to show for the concurrent `run` and the most similar
    /// `serial` run. `subjects` are the tables, columns and parts of responses in which the two
    /// differ.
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

    /// Copies this comparison into `violation`, by setting its [`symptoms`](Violation::symptoms),
    /// [`wrong_rows`](Violation::wrong_rows) and [`serial_answers`](Violation::serial_answers). Any
    /// secrets in the rows are [remembered](redact::remember), so that they are masked in all later
    /// output too.
    pub fn add_to(&self, violation: &mut Violation) {
        violation.symptoms.clone_from(&self.symptoms);
        violation.wrong_rows = self.wrong_rows();
        violation.serial_answers = self.serial_answers.iter().map(|a| a.to_string()).collect();
    }

    /// Returns the rows of the tables that differ, with secrets masked and long values cut.
    pub(crate) fn wrong_rows(&self) -> Vec<WrongRows> {
        // Register the secrets of all rows before masking any, because a secret from one row may
        // also occur inside a value of another table.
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
