//! Reads the changes that a write makes to rows.

use std::collections::BTreeMap;
use std::ops::Range;

use rowlock_model::sql_text::{Statement, Token, Verb};

use super::change::{Action, Change, Kind, Object};
use super::columns::Column;
use super::reader::{name, words};

/// The words of each value in a row, by the name of its column.
pub(super) type Row = BTreeMap<String, Vec<String>>;

/// The rows that a `DELETE` or a `TRUNCATE` removes.
#[derive(Clone)]
pub(super) enum Condition {
    /// Those in which each of these columns has one of the values, which are given as their words.
    Values(Vec<(String, Vec<Vec<String>>)>),
    Unknown,
}

impl Condition {
    /// Returns whether the condition certainly holds for a row, which is `None` if its values are unknown.
    pub(super) fn selects(&self, row: Option<&Row>) -> bool {
        let Condition::Values(columns) = self else {
            return false;
        };
        columns.iter().all(|(column, values)| {
            let value = row.and_then(|row| row.get(column));
            value.is_some_and(|value| values.contains(value))
        })
    }
}

/// An assignment such as `a = a * 2`.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Calculation {
    operator: char,
    /// The words of the constant.
    operand: Vec<String>,
    /// The words of the condition of the `UPDATE`.
    condition: Vec<String>,
}

impl Calculation {
    pub(super) fn reverses(&self, earlier: &Calculation) -> bool {
        let operators = (earlier.operator, self.operator);
        matches!(operators, ('+', '-') | ('-', '+') | ('*', '/') | ('/', '*'))
            && self.operand == earlier.operand
            && self.condition == earlier.condition
    }
}

/// Returns the changes of a statement that writes to `table`, which has these `columns`.
pub(super) fn changes(statement: &Statement<'_>, table: Object, columns: &[Column]) -> Vec<Change> {
    let action = match statement.verb() {
        Verb::Truncate => Action::Delete(Condition::Values(Vec::new())),
        _ if statement.is(0, &["with"]) => Action::Other,
        Verb::Insert => Action::Insert(listed_rows(statement, columns).unwrap_or_default()),
        Verb::Delete => {
            Action::Delete(condition(statement).map_or(Condition::Unknown, Condition::Values))
        }
        Verb::Update => return assignments(statement, &table),
        _ => Action::Other,
    };
    vec![Change {
        object: table,
        action,
    }]
}

/// Returns the rows of an `INSERT`, if it lists them.
fn listed_rows(statement: &Statement<'_>, columns: &[Column]) -> Option<Vec<Row>> {
    let values = statement.find(0, &["values"])?;
    let mut rows = statement.list(values + 1);
    rows.retain(|row| statement.is_symbol(row.start, '('));
    let list = statement.name_end(statement.table_position()?);
    let names = if statement.is_symbol(list, '(') {
        let items = statement.list(list + 1).into_iter();
        Vec::from_iter(items.filter_map(|item| name(statement, item.start)))
    } else {
        Vec::from_iter(columns.iter().map(|column| column.name.clone()))
    };
    let read = |row: Range<usize>| {
        let values = statement.list(row.start + 1).into_iter();
        let values = values.map(|value| words(statement, value));
        names.iter().cloned().zip(values).collect()
    };
    Some(rows.into_iter().map(read).collect())
}

/// Reads the condition of a `DELETE`, if it only compares columns with values and joins them by `AND`.
fn condition(statement: &Statement<'_>) -> Option<Vec<(String, Vec<Vec<String>>)>> {
    let end = statement.tokens().len();
    let mut keyword = statement.name_end(statement.table_position()?);
    let mut columns = Vec::new();
    while keyword < end {
        let column = statement.name_end(keyword + 1) - 1;
        let next = statement.find(column, &["and"]).unwrap_or(end);
        let values = if !statement.is(keyword, &["where", "and"]) {
            return None;
        } else if statement.is_symbol(column + 1, '=') {
            vec![words(statement, column + 2..next)]
        } else if statement.is(column + 1, &["in"]) && statement.is_symbol(next - 1, ')') {
            let items = statement.list(column + 3).into_iter();
            Vec::from_iter(items.map(|item| words(statement, item)))
        } else {
            return None;
        };
        columns.push((name(statement, column)?, values));
        keyword = next;
    }
    Some(columns)
}

/// Returns a change for each column that an `UPDATE` assigns.
fn assignments(statement: &Statement<'_>, table: &Object) -> Vec<Change> {
    let Some(set) = statement.find(0, &["set"]) else {
        return Vec::new();
    };
    let end = statement.clause_end(set, &["from", "where", "order", "limit", "returning"]);
    let filter = end + usize::from(statement.is(end, &["where"]));
    let condition = words(statement, filter..statement.tokens().len());
    let items = statement.list(set + 1).into_iter();
    let change = |item: Range<usize>| {
        let equals = statement.name_end(item.start);
        let value = equals + 1..item.end.min(end);
        let column = name(statement, equals - 1).unwrap_or_default();
        let is_constant = |mut range: Range<usize>| range.all(|at| is_in_constant(statement, at));
        let operand = value.start + 2..value.end;
        let mut operators = ['+', '-', '*', '/'].into_iter();
        let action = if is_constant(value.clone()) {
            Action::Assign {
                value: words(statement, value),
                condition: condition.clone(),
            }
        } else if let Some(operator) =
            operators.find(|it| statement.is_symbol(value.start + 1, *it))
            && name(statement, value.start).as_ref() == Some(&column)
            && is_constant(operand.clone())
        {
            Action::Calculate(Calculation {
                operator,
                operand: words(statement, operand),
                condition: condition.clone(),
            })
        } else {
            Action::Other
        };
        let object = table.part(Kind::Column, column);
        Change { object, action }
    };
    items.filter(|item| item.start < end).map(change).collect()
}

fn is_in_constant(statement: &Statement<'_>, at: usize) -> bool {
    match &statement.tokens()[at] {
        Token::Word(word) => {
            word.starts_with(|c: char| c.is_ascii_digit())
                || statement.is(at, &["true", "false", "null", "default"])
        }
        Token::Text(_) | Token::Symbol('-' | '.') => true,
        Token::Quoted(_) | Token::Symbol(_) => false,
    }
}
