//! Reduces a run to the rows that it added and removed and to its events, and splits their values
//! into atoms, so that a key inside a JSON document or a text is found too.

use std::collections::{BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::Arc;

use rowlock_model::value::civil::DAY_MICROS;
use rowlock_model::{Row, Value};

use crate::ignore::Ignored;
use crate::tokens::{self, Token};
use crate::{Event, Run, Table};

/// A number counts as a time if it is this close to the start of the run, in seconds, milliseconds,
/// microseconds or nanoseconds since 1970.
const EPOCH_WINDOW_MICROS: f64 = 400.0 * DAY_MICROS as f64;

/// A part of a value that is either generated or not.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Atom {
    Null,
    /// A number without trailing zeros after the point, and whether it is a floating-point number.
    Number(Arc<str>, bool),
    /// A point in time or a duration, in microseconds.
    Time(i64),
    Uuid(u128),
    Word(Arc<str>),
}

impl Atom {
    pub(crate) fn number(&self) -> Option<f64> {
        match self {
            Atom::Number(text, _) => text.parse().ok(),
            _ => None,
        }
    }

    /// Returns whether it is a truth value, which MySQL and SQLite store as a number.
    pub(crate) fn is_flag(&self) -> bool {
        let is_truth = |word: &str, truth: bool| {
            word == Value::Bool(truth).to_string() || word == truth.to_string()
        };
        match self {
            Atom::Word(word) => is_truth(word, false) || is_truth(word, true),
            Atom::Number(digits, _) => matches!(&**digits, "0" | "1"),
            _ => false,
        }
    }
}

/// Where in the schema an atom is stored.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Place {
    /// The table, which is empty for an event.
    pub(crate) table: Arc<str>,
    /// The column, or the first word of an event.
    pub(crate) column: Arc<str>,
    /// The keys that lead to it in a JSON document, and the position of a word in a text.
    pub(crate) path: String,
}

/// A value of a row, or the text of an event.
#[derive(Clone, Debug)]
pub(crate) struct Cell {
    pub(crate) column: Arc<str>,
    pub(crate) value: Value,
    pub(crate) atoms: Vec<(Place, Atom)>,
}

/// A row or an event.
#[derive(Clone, Debug)]
pub(crate) struct Line {
    /// The table, which is empty for an event.
    pub(crate) table: Arc<str>,
    /// 1 if the run added it, and -1 if the run removed it. An update does both.
    pub(crate) sign: i32,
    pub(crate) is_call: bool,
    pub(crate) cells: Vec<Cell>,
}

impl Line {
    pub(crate) fn atoms(&self) -> impl Iterator<Item = &(Place, Atom)> + Clone {
        self.cells.iter().flat_map(|cell| &cell.atoms)
    }
}

/// Returns whether a word resembles a token or a hash more than a word of a language.
pub(crate) fn looks_generated(word: &str) -> bool {
    let has = |test: fn(char) -> bool| word.chars().skip(1).any(test);
    let is_mixed = has(|c| c.is_ascii_uppercase()) && has(|c| c.is_ascii_lowercase());
    word.len() >= 16 || (word.len() >= 4 && has(|c| c.is_ascii_digit())) || is_mixed
}

/// Splits the values of one run.
pub(crate) struct Splitter<'a> {
    pub(crate) ignored: &'a Ignored,
    pub(crate) start_micros: i64,
}

impl Splitter<'_> {
    /// Returns what a run has changed.
    pub(crate) fn changes(&self, run: &Run) -> Vec<Line> {
        let mut lines = Vec::new();
        let is_dropped = |old: &&Table| run.tables.iter().all(|new| new.name != old.name);
        for table in run.initial.iter().filter(is_dropped) {
            lines.extend(self.lines(table, table.rows.iter(), -1));
        }
        for table in &run.tables {
            let old = run.initial.iter().find(|old| old.name == table.name);
            let old_rows = old.map_or(&[][..], |old| &old.rows);
            if old_rows != table.rows {
                lines.extend(self.lines(table, without(&table.rows, old_rows), 1));
                let removed = without(old_rows, &table.rows);
                lines.extend(self.lines(old.unwrap_or(table), removed, -1));
            }
        }
        let mut keys = BTreeSet::new();
        let is_first = |e: &&Event| e.idempotency_key.clone().is_none_or(|key| keys.insert(key));
        lines.extend(run.events.iter().filter(is_first).map(|e| self.event(e)));
        lines
    }

    /// Splits some rows of a table, unless it is ignored.
    pub(crate) fn lines<'r>(
        &self,
        table: &Table,
        rows: impl Iterator<Item = &'r Row>,
        sign: i32,
    ) -> Vec<Line> {
        if self.ignored.has_table(table) {
            return Vec::new();
        }
        let line = |row: &Row| Line {
            table: Arc::clone(&table.name),
            sign,
            is_call: false,
            cells: table
                .columns
                .iter()
                .zip(row.iter())
                .filter(|(column, _)| !self.ignored.has_column(table, column))
                .map(|(column, value)| self.cell(&table.name, column, value))
                .collect(),
        };
        rows.map(line).collect()
    }

    fn event(&self, event: &Event) -> Line {
        let kind = event.text.split(|c: char| !c.is_alphabetic()).next();
        let kind = kind.filter(|word| !looks_generated(word));
        let text = Value::Text(Arc::clone(&event.text));
        Line {
            table: "".into(),
            sign: 1,
            is_call: event.is_call,
            cells: vec![self.cell(&"".into(), &kind.unwrap_or_default().into(), &text)],
        }
    }

    fn cell(&self, table: &Arc<str>, column: &Arc<str>, value: &Value) -> Cell {
        let mut atoms = Vec::new();
        self.split(value, "", &mut atoms);
        let place = |path| Place {
            table: Arc::clone(table),
            column: Arc::clone(column),
            path,
        };
        Cell {
            column: Arc::clone(column),
            value: value.clone(),
            atoms: atoms
                .into_iter()
                .map(|(path, atom)| (place(path), atom))
                .collect(),
        }
    }

    fn split(&self, value: &Value, path: &str, atoms: &mut Vec<(String, Atom)>) {
        let atom = match value {
            Value::Null => Atom::Null,
            Value::Int(_) | Value::Decimal(_) => self.number(&value.to_string(), false),
            Value::Float(_) => self.number(&value.to_string(), true),
            Value::Timestamp(micros) | Value::TimestampTz(micros) => Atom::Time(*micros),
            Value::Interval {
                months: 0,
                days: 0,
                micros,
            } => Atom::Time(*micros),
            Value::Array(items) => {
                return items.iter().for_each(|item| self.split(item, path, atoms));
            }
            Value::Text(text) => return self.split_text(text, path, atoms),
            _ => Atom::Word(value.to_string().into()),
        };
        atoms.push((path.to_owned(), atom));
    }

    fn split_text(&self, text: &str, path: &str, atoms: &mut Vec<(String, Atom)>) {
        if text.starts_with(['{', '['])
            && let Ok(document) = serde_json::from_str(text)
        {
            return self.split_json(&document, path, atoms);
        }
        let mut found = Vec::new();
        for (plain, token) in tokens::split(text) {
            let words = plain.split(|c: char| c.is_whitespace() || "\"{}[],".contains(c));
            found.extend(words.filter(|w| !w.is_empty()).map(|word| self.word(word)));
            found.extend(token.map(|token| match token {
                Token::Uuid(uuid) => Atom::Uuid(uuid),
                Token::Timestamp(micros) => Atom::Time(micros),
            }));
        }
        let numbered = found.into_iter().enumerate();
        atoms.extend(numbered.map(|(at, atom)| (format!("{path}#{at}"), atom)));
    }

    fn split_json(&self, json: &serde_json::Value, path: &str, atoms: &mut Vec<(String, Atom)>) {
        use serde_json::Value as Json;
        let atom = match json {
            Json::Object(members) => {
                let mut members = Vec::from_iter(members);
                members.sort_by_key(|(key, _)| *key);
                for (key, member) in members {
                    // A key can be generated too, so it is part of the path only if it is a name.
                    let is_name = key.chars().all(|c| c.is_alphabetic() || c == '_');
                    let path = format!("{path}.{}", if is_name { key } else { "*" });
                    self.split_text(key, &format!("{path}:"), atoms);
                    self.split_json(member, &path, atoms);
                }
                return;
            }
            Json::Array(items) => {
                return items
                    .iter()
                    .for_each(|item| self.split_json(item, path, atoms));
            }
            Json::String(text) => return self.split_text(text, path, atoms),
            Json::Number(number) => self.number(&number.to_string(), number.is_f64()),
            Json::Bool(truth) => Atom::Word(truth.to_string().into()),
            Json::Null => Atom::Null,
        };
        atoms.push((path.to_owned(), atom));
    }

    fn word(&self, word: &str) -> Atom {
        let is_numeric = word.chars().all(|c| c.is_ascii_digit() || "-.".contains(c));
        if is_numeric && word.parse::<f64>().is_ok() {
            self.number(word, false)
        } else {
            Atom::Word(word.into())
        }
    }

    fn number(&self, text: &str, is_float: bool) -> Atom {
        let value: f64 = text.parse().unwrap_or(0.0);
        let mut times = [1e6, 1e3, 1.0, 1e-3].into_iter().map(|unit| value * unit);
        let start = self.start_micros as f64;
        let is_near = |time: &f64| (time - start).abs() < EPOCH_WINDOW_MICROS.min(start / 2.0);
        if let Some(time) = times.find(is_near) {
            return Atom::Time(time as i64);
        }
        let plain = if text.contains('.') && !text.contains('e') {
            text.trim_end_matches('0').trim_end_matches('.')
        } else {
            text
        };
        Atom::Number(plain.into(), is_float)
    }
}

/// Returns the multiset difference of two lists of rows or values.
pub fn without<'a, T: Eq + Hash>(rows: &'a [T], others: &'a [T]) -> impl Iterator<Item = &'a T> {
    let mut counts: HashMap<&T, usize> = HashMap::new();
    for row in others {
        *counts.entry(row).or_default() += 1;
    }
    rows.iter().filter(move |row| match counts.get_mut(row) {
        Some(count) if *count > 0 => {
            *count -= 1;
            false
        }
        _ => true,
    })
}
