//! Selects the columns of a result that can be compared, and passes them to a [`Comparison`].

use std::mem::discriminant;

use rowlock_model::{QueryResult, Row, Value};
use rowlock_scenarios::replay::Comparison;
use rowlock_wire::replay::Replayer;

/// The types whose values identify objects or locations in one server.
const IDENTIFIER_TYPES: [&str; 7] = ["oid", "tid", "xid", "xid8", "cid", "pg_lsn", "regclass"];

/// The results of one statement on the real server and on several simulators, called *twins*. The
/// twins differ only in choices that a server is free to make, such as the time and random values.
/// A column on which they disagree therefore holds generated values, and is not compared with the
/// server.
pub(super) struct Results<'a> {
    real: &'a QueryResult,
    first: &'a QueryResult,
    simulated: &'a [Option<&'a QueryResult>],
    /// The columns that are compared with the real server: all simulators agree on their values,
    /// they are not server-specific identifiers, and the proxy could decode them.
    fixed: Vec<usize>,
    /// The columns on which the simulators disagree, and which therefore hold generated values,
    /// such as timestamps or random UUIDs.
    generated: Vec<usize>,
}

/// Returns the numbers of rows and of columns in a result. For a result without rows, returns the
/// number of affected rows and 0. Returned rows are counted here, because the server and the
/// simulator do not always both report them as affected.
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
    /// Determines which columns of a result can be compared. `real` is the real server's result,
    /// and `simulated` has the result of each simulator, or `None` if it produced none. `first`
    /// must be the first element of `simulated`.
    pub(super) fn new(
        real: &'a QueryResult,
        first: &'a QueryResult,
        simulated: &'a [Option<&'a QueryResult>],
    ) -> Results<'a> {
        // The simulators are compared with each other exactly. The comparison with the real server
        // is more tolerant, but here even the smallest difference shows that a column is generated.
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

    /// Returns whether the real server returned the same rows as the first simulator, in any order.
    /// Only the comparable columns count.
    pub(super) fn is_match(&self) -> bool {
        pair(self.real, self.first, &self.fixed).is_some()
    }

    /// Returns whether all simulators returned the same rows in the comparable columns.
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

    /// Returns whether the real server's rows contain a part of one of `names` more often than the
    /// simulator's rows do. `names` are the names of the server, its user and its database, so such
    /// a difference is not an error of the simulator.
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

    /// Records for each simulator in `twins` which of its generated values correspond to those of
    /// the real server. If the program later sends one of the server's values back, such as a
    /// generated UUID, it is replaced with the simulator's own. Returns false if some value cannot
    /// be replaced in this way.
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
