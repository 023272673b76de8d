//! Makes the order of new timestamps or keys part of the outcome if a statement compares them, as
//! in `updated_at > (SELECT done_until FROM export)`.
//!
//! Ordinarily, close timestamps count as equal and the exact values of keys do not matter. That
//! would hide the following bug. An edit reads the time, an export then advances its *watermark*
//! `done_until` past that time, and only then does the edit commit. No later export will find the
//! edited row. To detect this, the judge also compares how many new values are greater than the
//! watermark.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use rowlock_model::Value;
use rowlock_model::finding::Subject;
use rowlock_model::sql_text::{Statement, TableName, Token, fold};

use crate::lines::{Atom, Cell, Line, Place, Source};
use crate::outcome::Sample;
use crate::tokens::SECOND;
use crate::volatility::Volatility;

/// The other operand of a comparison such as `updated_at > ...`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Bound {
    /// An expression or a subquery that mentions a column of this name, in lowercase.
    Column(String),
    /// A constant or a parameter. The process may have read its value from another column with an
    /// earlier query.
    Value,
}

/// The tables that a process has read, and the columns that its statements have compared with `<`,
/// `<=`, `>`, `>=` or `BETWEEN`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Searches {
    tables: BTreeSet<TableName>,
    /// The comparisons, each as a table, a lowercase column name, and the other operand. The SQL is
    /// not fully parsed, so each name is recorded with every table of its statement. A combination
    /// that is not a real column does no harm, because it is never looked up.
    comparisons: BTreeSet<(TableName, String, Bound)>,
}

/// Returns the token ranges of the left and the right operand, if the token at `at` starts one of
/// the operators `<`, `<=`, `>`, `>=` and `BETWEEN`.
fn operands(statement: &Statement<'_>, at: usize) -> Option<[Range<usize>; 2]> {
    let is_among = |at: usize, symbols: &str| symbols.chars().any(|c| statement.is_symbol(at, c));
    // Other operators contain these characters too, such as `<>`, `->>` and `@>`.
    let is_operator =
        is_among(at, "<>") && !is_among(at.checked_sub(1)?, "<>-=@#") && !is_among(at + 1, "<>@");
    if !is_operator && !statement.is(at, &["between"]) {
        return None;
    }
    let depth = statement.depth(at);
    let is_boundary = |other: &usize| {
        statement.depth(*other) < depth
            || (statement.depth(*other) == depth
                && (statement.is(*other, &Statement::BOUNDARIES)
                    || statement.is_symbol(*other, ',')))
    };
    let start = (0..at).rfind(is_boundary).map_or(0, |before| before + 1);
    let next = at + 1 + usize::from(statement.is_symbol(at + 1, '='));
    let length = statement.tokens().len();
    let end = (next..length).find(is_boundary).unwrap_or(length);
    Some([start..at, next..end])
}

/// Returns the names in an operand that can be columns, in lowercase. The names of functions, table
/// qualifiers and numbers are omitted.
fn column_names(statement: &Statement<'_>, operand: Range<usize>) -> Vec<String> {
    let last_parts = operand.filter(|at| {
        !statement.is_symbol(at + 1, '(')
            && !statement.is_symbol(at + 1, '.')
            && !statement.is(*at, &Statement::BOUNDARIES)
    });
    let names = last_parts.filter_map(|at| statement.tokens()[at].name());
    let names = names.filter(|name| !name.starts_with(|c: char| c.is_ascii_digit()));
    names.map(fold).collect()
}

fn starts_with_value(statement: &Statement<'_>, mut operand: Range<usize>) -> bool {
    let first = operand.find(|at| !statement.is_symbol(*at, '('));
    first.is_some_and(|at| match &statement.tokens()[at] {
        Token::Text(_) | Token::Symbol('$' | '?' | ':') => true,
        Token::Word(word) => word.starts_with(|c: char| c.is_ascii_digit()),
        Token::Quoted(_) | Token::Symbol(_) => false,
    })
}

impl Searches {
    pub(crate) fn record(&mut self, statement: &Statement<'_>) {
        let tables = statement.searched_tables();
        let positions = 0..statement.tokens().len();
        for [mut left, mut right] in positions.filter_map(|at| operands(statement, at)) {
            if starts_with_value(statement, left.clone()) {
                std::mem::swap(&mut left, &mut right);
            }
            let bounds = if starts_with_value(statement, right.clone()) {
                vec![Bound::Value]
            } else {
                let names = column_names(statement, right).into_iter();
                names.map(Bound::Column).collect()
            };
            for name in column_names(statement, left) {
                for table in &tables {
                    let each = bounds.iter().cloned();
                    self.comparisons
                        .extend(each.map(|bound| (table.clone(), name.clone(), bound)));
                }
            }
        }
        // A table counts as read only if the statement has `SELECT` or `FROM`. A process cannot
        // pass a value as a parameter later if it only writes that value, as it does with a
        // heartbeat.
        if statement.has_phrase(&["select"]) || statement.has_phrase(&["from"]) {
            self.tables.extend(tables);
        }
    }

    /// Returns whether the process has compared the column `place` with `bound`, and can have got
    /// that bound from the column `other`. The latter requires that both columns are in the same
    /// table, or that the process has read the table of `other`.
    fn has_compared(&self, place: &Place, bound: &Bound, other: &Place) -> bool {
        let mut comparisons = self.comparisons.iter();
        comparisons.any(|(table, name, compared_with)| {
            compared_with == bound && table.matches(&place.table) && *name == fold(&place.column)
        }) && (place.table == other.table || self.has_read(&other.table))
    }

    /// Returns whether a statement that has succeeded has read a table.
    pub(crate) fn has_read(&self, table: &str) -> bool {
        self.tables.iter().any(|name| name.matches(table))
    }
}

/// A time or a generated key that a run has stored as the whole value of a column.
struct Mark<'a> {
    /// The index of the row that has the value, among the changes of the run.
    row: usize,
    place: &'a Place,
    /// For a key, a number that identifies the set of columns which share such keys. It is `None`
    /// for a timestamp. Two values can be compared only if this field is equal.
    domain: Option<usize>,
    /// The key, or the time in microseconds.
    value: i64,
}

impl Mark<'_> {
    /// Returns whether this timestamp or key is greater than `other`. If both are timestamps in
    /// whole seconds, the result is false, because it is a matter of chance whether a new second
    /// began between two nearby clock readings.
    fn is_after(&self, other: &Mark<'_>) -> bool {
        let is_rounded = |mark: &Mark<'_>| mark.domain.is_none() && mark.value % SECOND == 0;
        self.value > other.value && !(is_rounded(self) && is_rounded(other))
    }
}

fn marks<'a>(lines: &'a [Line], volatility: &Volatility) -> Vec<Mark<'a>> {
    let removed = lines.iter().filter(|line| line.sign < 0);
    let old = BTreeSet::from_iter(removed.flat_map(Line::atoms));
    let mut marks = Vec::new();
    for (row, line) in lines.iter().enumerate() {
        if line.source != Source::Row || line.sign < 0 {
            continue;
        }
        for cell in &line.cells {
            let [placed @ (place, atom)] = &cell.atoms[..] else {
                continue;
            };
            let (domain, value) = match (atom, volatility.domain(placed)) {
                (Atom::Time(micros), _) => (None, Some(*micros)),
                (Atom::Number(digits, _), Some(domain)) => (Some(domain), digits.parse().ok()),
                _ => continue,
            };
            let value = value.filter(|_| !old.contains(placed));
            marks.extend(value.map(|value| Mark {
                row,
                place,
                domain,
                value,
            }));
        }
    }
    marks
}

/// Counts the pairs of new timestamps or keys in which the value in the column `first` is greater
/// than the value in the column `second`. If both columns are in the same table, only values of the
/// same row are paired.
fn count_after(marks: &[Mark<'_>], [first, second]: &[Place; 2]) -> usize {
    let at = |place| marks.iter().filter(move |mark| mark.place == place);
    let pairs = at(first).flat_map(|a| at(second).map(move |b| (a, b)));
    let pairs = pairs.filter(|(a, b)| first.table != second.table || a.row == b.row);
    pairs.filter(|(a, b)| a.is_after(b)).count()
}

/// The pairs of columns that some statement compares, such as `contact.updated_at` and
/// `export.done_until`. A concurrent run must have their new values in the same order as a serial
/// run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Orders(Vec<[Place; 2]>);

impl Orders {
    /// Finds the pairs of timestamp or key columns that the statements of the serial runs compare.
    ///
    /// `perturbed` has the changes of the first complete serial run, and those of its repetition
    /// with other keys. A pair is dropped if its order differs between these two.
    pub(crate) fn learn(
        samples: &[Sample],
        perturbed: Option<[&[Line]; 2]>,
        volatility: &Volatility,
    ) -> Orders {
        let all_marks = Vec::from_iter(samples.iter().map(|s| marks(&s.lines, volatility)));
        let each = all_marks.iter().flatten();
        let columns = BTreeSet::from_iter(each.map(|mark| (mark.place, mark.domain)));
        let is_compared = |first: &Place, second: &Place| {
            samples.iter().zip(&all_marks).any(|(sample, marks)| {
                // A comparison with a parameter counts too, because the program may have read the
                // bound from `second` with an earlier query. That is not assumed if the process
                // itself adds values to `first`. It is then more likely to be counting recent rows,
                // as a rate limit does.
                let may_send_back = sample.order.len() == 1
                    && first.table != second.table
                    && marks.iter().all(|mark| mark.place != first);
                let named = Bound::Column(fold(&second.column));
                sample.processes.iter().any(|process| {
                    let searches = process.summary.searches();
                    searches.has_compared(first, &named, second)
                        || (may_send_back && searches.has_compared(first, &Bound::Value, second))
                })
            })
        };
        let mut pairs = Vec::new();
        for &(first, domain) in &columns {
            for &(second, other_domain) in &columns {
                if first != second && domain == other_domain && is_compared(first, second) {
                    pairs.push([first.clone(), second.clone()]);
                }
            }
        }
        // An order that varies without concurrency, as that of random values does, means nothing.
        if let Some([base, repeated]) = perturbed.map(|runs| runs.map(|l| marks(l, volatility))) {
            pairs.retain(|pair| count_after(&base, pair) == count_after(&repeated, pair));
        }
        Orders(pairs)
    }

    /// Appends a synthetic line to a run's changes for each pair of compared columns. The line
    /// counts how many new values of the first column are greater than those of the second, so that
    /// this count is compared like any other value.
    pub(crate) fn append_to(&self, lines: &mut Vec<Line>, volatility: &Volatility) {
        if self.0.is_empty() {
            return;
        }
        let marks = marks(lines, volatility);
        let line = |pair @ [first, second]: &[Place; 2]| {
            let number = count_after(&marks, pair);
            let bound = format!("{}.{}", second.table, second.column);
            let place = Place {
                path: format!("after {bound}"),
                ..first.clone()
            };
            Line {
                source: Source::Order,
                table: Arc::clone(&first.table),
                sign: 1,
                cells: vec![Cell {
                    column: Arc::clone(&first.column),
                    value: Value::text(bound),
                    atoms: vec![(place, Atom::Number(number.to_string().into(), false))],
                    subject: Subject::Column(Arc::clone(&first.table), Arc::clone(&first.column)),
                }],
            }
        };
        let added = Vec::from_iter(self.0.iter().map(line));
        lines.extend(added);
    }
}
