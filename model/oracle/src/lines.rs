//! Converts a run to a list of [`Line`]s: the rows that it added and removed, its effects, and its
//! answers.
//!
//! A line consists of [`Cell`]s, such as the columns of a row. Each cell is split further into
//! [`Atom`]s, such as the words of a text, so that a generated key is also found inside a JSON
//! document or a link. The location of an atom is its [`Place`].

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::Arc;

use rowlock_model::finding::Subject;
use rowlock_model::value::civil::DAY_MICROS;
use rowlock_model::{Row, Value};

use crate::answer::route;
use crate::ignore::{Exemption, Ignored};
use crate::tokens::{self, Token};
use crate::{Answer, AnswerKind, Event, Run, Table};

/// How close to the start of the run a number must be, in microseconds, to be treated as a Unix
/// timestamp. The number may count seconds, milliseconds, microseconds or nanoseconds since 1970.
const EPOCH_WINDOW_MICROS: f64 = 400.0 * DAY_MICROS as f64;

/// The smallest part of a value that the judge compares: a number, a time, a UUID, a word or
/// `NULL`. For example, the text `order 17` has two atoms, so `17` can be recognized as a generated
/// key while `order` is compared exactly.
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

    /// Returns whether this value is a boolean, which MySQL and SQLite store as a number.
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

/// The location of an [`Atom`] in the outcome of a run, such as the column `orders.id`, or the
/// second word of the field `message` in a JSON response. All rows of a table share the same
/// places.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Place {
    /// The name of the table, for a value in a row. For a response or an output, this is a label
    /// such as `a response to POST /orders`, and for an effect outside the database it is empty.
    pub(crate) table: Arc<str>,
    /// The column, the part of a response, or the first word of an effect or of a printed line.
    pub(crate) column: Arc<str>,
    /// The position within the column's value: the keys that lead to the atom in a JSON document,
    /// and the index of a word in a text, as in `.user.name#1`. It is empty for a simple value such
    /// as a number.
    pub(crate) path: String,
}

/// One compared value from a run: a column of a row, a part of a response or an output, or the text
/// of an effect outside the database.
#[derive(Clone, Debug)]
pub(crate) struct Cell {
    pub(crate) column: Arc<str>,
    pub(crate) value: Value,
    pub(crate) atoms: Vec<(Place, Atom)>,
    /// The column, the effect or the part of a response that a finding names if this cell differs
    /// from the serial runs.
    pub(crate) subject: Subject,
}

impl Cell {
    /// Creates a cell. `atoms` are the words, numbers and other parts of `value`, each with its
    /// [path](Place::path) within the value.
    fn new(
        table: &Arc<str>,
        column: &Arc<str>,
        value: Value,
        atoms: Vec<(String, Atom)>,
        subject: Subject,
    ) -> Cell {
        let place = |path| Place {
            table: Arc::clone(table),
            column: Arc::clone(column),
            path,
        };
        let placed = atoms.into_iter().map(|(path, atom)| (place(path), atom));
        Cell {
            column: Arc::clone(column),
            value,
            atoms: placed.collect(),
            subject,
        }
    }
}

/// The kind of thing that a [`Line`] describes, such as a row or a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Row,
    /// A synthetic line with the sum of the intervals that the run has added to the timestamps in a
    /// column, as with `expires = expires + '1 second'`.
    Shift,
    /// A synthetic line that counts how many new timestamps or keys in one column are greater than
    /// those in another column, with which a query compares them. The value of its cell is the name
    /// of that other column, and its atom is the count.
    Order,
    Effect {
        is_call: bool,
    },
    /// The response or the exit status of the request or process with this index in
    /// [`Run::answers`]. The first cell is the status.
    Answer(usize),
    /// One line on the standard output of the process with this index in [`Run::answers`].
    Output(usize),
}

/// One element of the outcome of a run: an added or removed row, an effect such as a mail, a
/// response, an exit status, or a printed line.
#[derive(Clone, Debug)]
pub(crate) struct Line {
    pub(crate) source: Source,
    /// For a row, the name of its table. For an answer or an output, a label that says whose it is,
    /// such as `a response to POST /orders`. For an effect, it is empty.
    pub(crate) table: Arc<str>,
    /// 1 if the run added this row, and -1 if the run removed it. An update is a removal of the old
    /// version and an addition of the new one. All other kinds of line have 1.
    pub(crate) sign: i32,
    pub(crate) cells: Vec<Cell>,
}

impl Line {
    pub(crate) fn atoms(&self) -> impl Iterator<Item = &(Place, Atom)> + Clone {
        self.cells.iter().flat_map(|cell| &cell.atoms)
    }

    /// Returns the parts of a response or an output, without the HTTP status or exit status. The
    /// result is empty if this describes anything else, such as a row.
    pub(crate) fn contents(&self) -> &[Cell] {
        match self.source {
            Source::Answer(_) => &self.cells[1..],
            Source::Output(_) => &self.cells,
            Source::Row | Source::Shift | Source::Order | Source::Effect { .. } => &[],
        }
    }

    /// Returns whether the line describes a change to the database, as opposed to an effect, an
    /// answer or the order of two columns.
    pub(crate) fn is_stored(&self) -> bool {
        matches!(self.source, Source::Row | Source::Shift)
    }

    pub(crate) fn is_effect(&self) -> bool {
        matches!(self.source, Source::Effect { .. })
    }

    /// Returns the index of the request or process whose answer or output this line is. Returns
    /// `None` for the lines that describe rows and effects, which are together called the *data* of
    /// a run.
    pub(crate) fn actor(&self) -> Option<usize> {
        match self.source {
            Source::Answer(actor) | Source::Output(actor) => Some(actor),
            Source::Row | Source::Shift | Source::Order | Source::Effect { .. } => None,
        }
    }
}

/// Returns whether a word resembles a token or a hash more than a word of a language.
pub(crate) fn looks_generated(word: &str) -> bool {
    let has = |test: fn(char) -> bool| word.chars().skip(1).any(test);
    let is_mixed = has(|c| c.is_ascii_uppercase()) && has(|c| c.is_ascii_lowercase());
    word.len() >= 16 || (word.len() >= 4 && has(|c| c.is_ascii_digit())) || is_mixed
}

/// Splits a URL or a path into its segments and separators, so that a key or a token in it, as in
/// `/share/a1b2`, becomes a word of its own. Any other word stays whole.
fn link_segments(word: &str) -> impl Iterator<Item = &str> {
    // A Base64 token can start with a slash too, so a word counts as a path only if its first
    // segment does not look random.
    let first = word
        .strip_prefix('/')
        .and_then(|rest| rest.split('/').next());
    let is_path = first.is_some_and(|segment| !looks_generated(segment));
    let is_link = is_path || word.starts_with("http://") || word.starts_with("https://");
    word.split_inclusive(move |c: char| is_link && "/?#".contains(c))
        .flat_map(move |segment| {
            let name = segment.trim_end_matches(|c: char| is_link && "/?#".contains(c));
            <[&str; 2]>::from(segment.split_at(name.len()))
        })
}

/// Splits a text that has no UUID and no timestamp into words. See [`Splitter::is_answer`].
fn words(text: &str, is_answer: bool) -> Vec<&str> {
    let words = text.split(|c: char| {
        c.is_whitespace() || "\"{}[],".contains(c) || (is_answer && "'()<>;&=".contains(c))
    });
    let mut words: Vec<&str> = if is_answer {
        words.flat_map(link_segments).collect()
    } else {
        words.collect()
    };
    words.retain(|word| !word.is_empty());
    words
}

/// A part of a text that becomes one [`Atom`].
enum Piece<'t> {
    Word(&'t str),
    Token(Token),
}

/// Splits a text into its words, UUIDs and timestamps. [`Splitter::is_answer`] explains the second
/// parameter.
fn pieces(text: &str, is_answer: bool) -> impl Iterator<Item = Piece<'_>> {
    let parts = tokens::split(text).into_iter();
    parts.flat_map(move |(plain, token)| {
        let words = words(plain, is_answer).into_iter().map(Piece::Word);
        words.chain(token.map(Piece::Token))
    })
}

/// Returns the number of [`Atom`]s that a part of an HTML page is split into.
pub(crate) fn page_atom_count(part: &str) -> usize {
    pieces(part, true).count()
}

/// Returns whether a key of a JSON object consists only of letters and underscores. Such a key is
/// assumed to be a fixed field name, and not a generated value such as an ID.
fn is_name(key: &str) -> bool {
    key.chars().all(|c| c.is_alphabetic() || c == '_')
}

/// Returns the first word of an effect or of a printed line, which serves as its category, such as
/// `POST` or `sent`. The result is empty if the text does not start with a letter, or if the word
/// looks like a random token.
fn first_word(text: &str) -> &str {
    let word = text.split(|c: char| !c.is_alphabetic()).next();
    word.filter(|word| !looks_generated(word))
        .unwrap_or_default()
}

/// Converts the rows, effects and answers of one run to [`Line`]s, and splits their values into
/// words, numbers, times and UUIDs.
pub(crate) struct Splitter<'a> {
    pub(crate) ignored: &'a Ignored,
    pub(crate) start_micros: i64,
    /// Whether the values come from a response or an output, which are split more finely. HTML
    /// markup and the slashes of a link then also separate words, and each item of an array has its
    /// own location. Otherwise, ignoring a random token would also hide its neighbor, such as the
    /// 101 in `<input value='TOKEN'><b>101</b>`.
    pub(crate) is_answer: bool,
}

impl Splitter<'_> {
    /// Returns a line for each row that a run has added or removed, for each effect, for each
    /// response or exit status, and for each printed line. Ignored tables, columns and events are
    /// omitted.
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
        let is_compared = |event: &&Event| !self.ignored.has(Exemption::Event(&event.text));
        let events = run.events.iter().filter(is_compared).filter(is_first);
        lines.extend(events.map(|e| self.event(e)));
        let of_answers = Splitter {
            is_answer: true,
            ..*self
        };
        for (actor, (process, answer)) in run.answers().enumerate() {
            let group = &run.processes[process].group;
            lines.push(of_answers.answer(actor, group, answer));
            if answer.request.is_none() {
                lines.extend(of_answers.output(actor, group, &answer.content.0));
            }
        }
        lines
    }

    /// Converts rows of a table to lines with the given `sign`, which is 1 for added rows and -1
    /// for removed ones. Ignored columns are omitted, and an ignored table gives no lines.
    pub(crate) fn lines<'r>(
        &self,
        table: &Table,
        rows: impl Iterator<Item = &'r Row>,
        sign: i32,
    ) -> Vec<Line> {
        if self.ignored.has_table(table) {
            return Vec::new();
        }
        let cell = |(column, value): (&Arc<str>, &Value)| {
            let subject = Subject::Column(Arc::clone(&table.name), Arc::clone(column));
            self.cell(&table.name, column, value, subject)
        };
        let line = |row: &Row| Line {
            source: Source::Row,
            table: Arc::clone(&table.name),
            sign,
            cells: table
                .columns
                .iter()
                .zip(row.iter())
                .filter(|(column, _)| !self.ignored.has_column(table, column))
                .map(cell)
                .collect(),
        };
        rows.map(line).collect()
    }

    fn event(&self, event: &Event) -> Line {
        let kind = first_word(&event.text);
        let target = event.text.split([' ', '?']).nth(1);
        let path = target.filter(|_| event.is_call).map(route);
        let subject = Subject::Effect(format!("{kind}{}", path.unwrap_or_default()).into());
        let table = Arc::default();
        let text = Value::Text(Arc::clone(&event.text));
        Line {
            source: Source::Effect {
                is_call: event.is_call,
            },
            cells: vec![self.cell(&table, &kind.into(), &text, subject)],
            table,
            sign: 1,
        }
    }

    fn answer(&self, actor: usize, group: &str, answer: &Answer) -> Line {
        let table: Arc<str> = match &answer.request {
            Some(request) => format!("a response to {request}").into(),
            None => format!("the answer of {group}").into(),
        };
        let subject = match answer.request {
            Some(_) => Subject::Status,
            None => Subject::ExitStatus,
        };
        // A status is never a generated value, so keep it as one word that is compared exactly.
        let mut status = self.cell(&table, &"status".into(), &Value::Null, subject);
        status.value = match answer.http_status {
            Some(status) => Value::Int(status.into()),
            None => Value::Text(Arc::clone(&answer.text)),
        };
        status.atoms[0].1 = Atom::Word(status.value.to_string().into());
        // Include the status in the location of the body. A success and an error have different
        // contents, so what varies in one says nothing about the other.
        let page: Arc<str> = format!("{table}, status {}", status.value).into();
        let mut cells = vec![status];
        // The body of an unhandled error is only a description of that error, so it is not
        // compared. `Answer::is_like` decides whether two such errors are the same.
        if answer.request.is_some() && answer.kind != AnswerKind::Unhandled {
            if let Some(location) = &answer.location {
                let words = Value::text(location.0.replace('/', " / ").replace('?', " ? "));
                cells.push(self.cell(&page, &"redirect".into(), &words, Subject::Redirect));
            }
            cells.extend(self.body(&page, &answer.content.0));
        }
        Line {
            source: Source::Answer(actor),
            table,
            sign: 1,
            cells,
        }
    }

    /// Splits a response body into the values (cells) that are compared. A JSON object whose keys
    /// all look like fixed field names gives one cell for each field. Any other body is a single
    /// cell.
    fn body(&self, page: &Arc<str>, body: &str) -> Vec<Cell> {
        let body = body.trim();
        let fields: Option<BTreeMap<String, serde_json::Value>> = serde_json::from_str(body).ok();
        let Some(fields) = fields.filter(|fields| fields.keys().all(|key| is_name(key))) else {
            let cell = self.cell(page, &"body".into(), &body.into(), Subject::Body(None));
            return vec![cell];
        };
        let cell = |(key, field): (String, serde_json::Value)| {
            let mut atoms = Vec::new();
            self.split_json(&field, "", &mut atoms);
            // Give a JSON number the same path as the first word of a string. If the number varies,
            // another run has the string placeholder `VARIES` there, and the two must have the same
            // location.
            for (path, _) in atoms.iter_mut().filter(|(path, _)| !path.contains('#')) {
                path.push_str("#0");
            }
            let subject = Subject::Body(Some(key.as_str().into()));
            let value = Value::text(field.to_string());
            Cell::new(page, &format!("body.{key}").into(), value, atoms, subject)
        };
        fields.into_iter().map(cell).collect()
    }

    fn output(&self, actor: usize, group: &str, output: &str) -> Vec<Line> {
        let table: Arc<str> = format!("the output of {group}").into();
        let line = |text: &str| Line {
            source: Source::Output(actor),
            table: Arc::clone(&table),
            sign: 1,
            cells: vec![self.cell(
                &table,
                &first_word(text).into(),
                &text.into(),
                Subject::Output,
            )],
        };
        let texts = output.lines().map(str::trim);
        texts.filter(|text| !text.is_empty()).map(line).collect()
    }

    fn cell(&self, table: &Arc<str>, column: &Arc<str>, value: &Value, subject: Subject) -> Cell {
        let mut atoms = Vec::new();
        self.split(value, "", &mut atoms);
        Cell::new(table, column, value.clone(), atoms, subject)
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
        let found = pieces(text, self.is_answer).map(|piece| match piece {
            Piece::Word(word) => self.word(word),
            Piece::Token(Token::Uuid(uuid)) => Atom::Uuid(uuid),
            Piece::Token(Token::Timestamp(micros)) => Atom::Time(micros),
        });
        let numbered = found.enumerate();
        atoms.extend(numbered.map(|(at, atom)| (format!("{path}#{at}"), atom)));
    }

    fn split_json(&self, json: &serde_json::Value, path: &str, atoms: &mut Vec<(String, Atom)>) {
        use serde_json::Value as Json;
        let atom = match json {
            Json::Object(members) => {
                let mut members = Vec::from_iter(members);
                members.sort_by_key(|(key, _)| *key);
                for (key, member) in members {
                    // A JSON key can itself be generated, such as an ID. Only a key that looks like
                    // a field name becomes part of the path.
                    let path = format!("{path}.{}", if is_name(key) { key } else { "*" });
                    self.split_text(key, &format!("{path}:"), atoms);
                    self.split_json(member, &path, atoms);
                }
                return;
            }
            Json::Array(items) => {
                for (at, item) in items.iter().enumerate() {
                    if self.is_answer {
                        self.split_json(item, &format!("{path}.{at}"), atoms);
                    } else {
                        self.split_json(item, path, atoms);
                    }
                }
                return;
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

/// Returns the elements of `rows` that are not in `others`, counting duplicates. An element that
/// occurs three times in `rows` and once in `others` is returned twice.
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
