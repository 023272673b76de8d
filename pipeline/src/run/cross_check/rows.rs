//! Selects the columns of a result that can be compared, and passes them to a [`Comparison`].

use std::mem::discriminant;

use rowlock_model::{QueryResult, Row, Value};
use rowlock_scenarios::replay::Comparison;
use rowlock_wire::replay::Replayer;

/// The types whose values identify objects or locations in one server.
const IDENTIFIER_TYPES: [&str; 7] = ["oid", "tid", "xid", "xid8", "cid", "pg_lsn", "regclass"];

/// A result of the server and the corresponding one of each twin, if it has one.
pub(super) struct Results<'a> {
    real: &'a QueryResult,
    first: &'a QueryResult,
    simulated: &'a [Option<&'a QueryResult>],
    /// The columns that the proxy has decoded and on which all twins agree.
    fixed: Vec<usize>,
    /// The columns on which the twins disagree.
    generated: Vec<usize>,
}

/// Returns the numbers of rows and of columns. Only one of the servers may count returned rows.
pub(super) fn shape(result: &QueryResult) -> (u64, usize) {
    match result.rows.first() {
        Some(row) => (result.rows.len() as u64, row.len()),
        None => (result.affected, 0),
    }
}

/// Returns whether the proxy has decoded a column as the simulator represents it. It leaves the
/// values of some types as text or bytes.
fn is_decoded(real: &[Row], simulated: &[Row], column: usize) -> bool {
    let first = |rows: &[Row]| {
        rows.iter()
            .map(|r| r[column].clone())
            .find(|v| !v.is_null())
    };
    let is_raw = |v: &Value| matches!(v, Value::Text(_) | Value::Bytes(_) | Value::Array(_));
    match (first(real), first(simulated)) {
        (Some(Value::Array(_)), Some(Value::Array(_))) => {
            let items = |rows: &[Row]| {
                let items = rows.iter().flat_map(|row| match &row[column] {
                    Value::Array(items) => &items[..],
                    _ => &[],
                });
                Vec::from_iter(items.map(|item| Row::from([item.clone()])))
            };
            is_decoded(&items(real), &items(simulated), 0)
        }
        (Some(a), Some(b)) => discriminant(&a) == discriminant(&b) || !(is_raw(&a) || is_raw(&b)),
        _ => true,
    }
}

fn project(result: &QueryResult, columns: &[usize]) -> Vec<Row> {
    let select = |row: &Row| columns.iter().map(|at| row[*at].clone()).collect();
    result.rows.iter().map(select).collect()
}

/// Returns the position in `right` of each row of `left`, if they agree in `columns`.
fn pair(left: &QueryResult, right: &QueryResult, columns: &[usize]) -> Option<Vec<usize>> {
    if shape(left) != shape(right) {
        return None;
    }
    Comparison::for_same_requests().pair_rows(&project(left, columns), &project(right, columns))
}

impl<'a> Results<'a> {
    /// `first` is the result of the first twin, which is also the first of `simulated`.
    pub(super) fn new(
        real: &'a QueryResult,
        first: &'a QueryResult,
        simulated: &'a [Option<&'a QueryResult>],
    ) -> Results<'a> {
        // Unlike in the comparison with the server, the smallest difference counts.
        let values = |result: &QueryResult, at: usize| {
            let mut values = Vec::from_iter(result.rows.iter().map(|row| row[at].to_string()));
            values.sort();
            values
        };
        let others = || {
            simulated[1..]
                .iter()
                .flatten()
                .filter(|r| shape(r) == shape(first))
        };
        let (mut fixed, generated): (Vec<usize>, Vec<usize>) =
            (0..shape(first).1).partition(|at| {
                let own = values(first, *at);
                others().all(|other| values(other, *at) == own)
            });
        fixed.retain(|at| {
            let type_name = first.columns.get(*at).map(|column| &*column.type_name);
            !type_name.is_some_and(|name| IDENTIFIER_TYPES.contains(&name))
                && shape(real).1 == shape(first).1
                && is_decoded(&real.rows, &first.rows, *at)
        });
        Results {
            real,
            first,
            simulated,
            fixed,
            generated,
        }
    }

    /// Returns whether the server has the rows of the first twin, in any order.
    pub(super) fn is_match(&self) -> bool {
        pair(self.real, self.first, &self.fixed).is_some()
    }

    /// Returns whether all twins have the same rows, apart from their generated columns.
    pub(super) fn is_unanimous(&self) -> bool {
        let agrees = |other: &QueryResult| pair(self.first, other, &self.fixed).is_some();
        self.simulated.iter().all(|other| other.is_some_and(agrees))
    }

    /// Returns whether the server and the simulator have the same characters in another order, as
    /// when an aggregate lists its items or a statement numbers its rows in another order.
    pub(super) fn is_permutation(&self) -> bool {
        let characters = |result: &QueryResult| {
            let values = project(result, &self.fixed).concat();
            let text = String::from_iter(values.iter().map(Value::to_string));
            let mut characters = Vec::from_iter(text.chars());
            characters.sort_unstable();
            characters
        };
        shape(self.real) == shape(self.first) && characters(self.real) == characters(self.first)
    }

    /// Returns whether only the server's rows contain a word of its `names`.
    pub(super) fn has_server_name(&self, names: &[String]) -> bool {
        let count = |result: &QueryResult, name: &str| {
            let values = result.rows.iter().flat_map(|row| row.iter());
            values.filter(|v| v.to_string().contains(name)).count()
        };
        let words = names.iter().flat_map(|name| name.split([' ', '-', '@']));
        words
            .filter(|word| word.len() > 2)
            .any(|w| count(self.real, w) > count(self.first, w))
    }

    /// Tells each twin which of its generated values stand for those of the server. Returns false if
    /// some value cannot be replaced in later requests.
    pub(super) fn learn(&self, twins: &mut [Replayer]) -> bool {
        let mut is_complete = true;
        let results = twins.iter_mut().zip(self.simulated);
        for (twin, own) in results.filter(|_| !self.generated.is_empty()) {
            let pairs =
                own.and_then(|result| Some((result, pair(self.real, result, &self.fixed)?)));
            let Some((own, positions)) = pairs else {
                is_complete = false;
                continue;
            };
            for (real, position) in self.real.rows.iter().zip(positions) {
                for &at in &self.generated {
                    is_complete &= twin.substitution.learn(&real[at], &own.rows[position][at]);
                }
            }
        }
        is_complete
    }

    /// Returns the results of the server and of the simulator, without the columns that agree.
    pub(super) fn differing(&self) -> [QueryResult; 2] {
        let both = [self.real, self.first];
        if shape(self.real) != shape(self.first) {
            return both.map(QueryResult::clone);
        }
        let mut columns = self.fixed.clone();
        columns.retain(|at| pair(self.real, self.first, &[*at]).is_none());
        if columns.is_empty() {
            columns.clone_from(&self.fixed);
        }
        both.map(|result| QueryResult {
            rows: project(result, &columns).into(),
            columns: columns
                .iter()
                .filter_map(|at| result.columns.get(*at).cloned())
                .collect(),
            ..result.clone()
        })
    }
}
