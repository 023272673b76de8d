//! Reads TOML tables key by key, tracking source locations and collecting all errors.

use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;

use rowlock_model::Dialect;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::keys;
use crate::source::{Problem, Source, Text};

/// The file being read and the problems found so far.
pub(super) struct Reader {
    pub(super) source: Source,
    pub(super) problems: Vec<Problem>,
    /// The total size of the setup files that the cases have read, in bytes.
    pub(super) setup_bytes: usize,
}

impl Reader {
    pub(super) fn new(source: Source) -> Reader {
        Reader {
            source,
            problems: Vec::new(),
            setup_bytes: 0,
        }
    }

    pub(super) fn problem(&mut self, span: Range<usize>, message: impl Into<String>) {
        self.problems.push(Problem::new(span, message));
    }

    /// Wraps a string value with its location in the file.
    fn text(&self, value: &str, span: Range<usize>) -> Text {
        let token = &self.source.text[span.clone()];
        let quotes = ["'''", "\"\"\"", "'", "\""]
            .into_iter()
            .find(|q| token.starts_with(q))
            .map_or(0, str::len);
        let mut start = quotes;
        if quotes == 3 {
            let newline = token[3..].starts_with("\r\n").then_some(2);
            start += newline.unwrap_or(usize::from(token[3..].starts_with('\n')));
        }
        let content = token.get(start..token.len().saturating_sub(quotes));
        Text {
            text: value.into(),
            verbatim: (content == Some(value)).then_some(span.start + start),
            span,
        }
    }
}

/// A table whose keys are consumed one at a time. Keys that remain at the end are reported as
/// unknown.
#[derive(Clone)]
pub(super) struct Table<'a> {
    entries: Vec<Entry<'a>>,
    taken: Vec<&'static str>,
    /// The location of the table header or inline table.
    pub(super) span: Range<usize>,
    /// A description of the table, for error messages.
    description: &'static str,
}

#[derive(Clone)]
struct Entry<'a> {
    key: &'a str,
    key_span: Range<usize>,
    value: &'a Spanned<DeValue<'a>>,
}

/// A key and its value.
pub(super) struct Item<'a> {
    pub(super) key: &'a str,
    pub(super) key_span: Range<usize>,
    pub(super) value: &'a Spanned<DeValue<'a>>,
}

impl<'a> Table<'a> {
    pub(super) fn new(
        description: &'static str,
        table: &'a DeTable<'a>,
        span: Range<usize>,
    ) -> Table<'a> {
        let mut entries: Vec<Entry<'a>> = table
            .iter()
            .map(|(key, value)| Entry {
                key: key.as_ref(),
                key_span: key.span(),
                value,
            })
            .collect();
        entries.sort_by_key(|entry| entry.key_span.start);
        Table {
            entries,
            taken: Vec::new(),
            span,
            description,
        }
    }

    /// Returns a copy in which each of `keys` is overridden by its value in `over`, if present.
    /// Keys in `not_inherited` are taken only from `over`.
    pub(super) fn overridden(
        &self,
        over: &Table<'a>,
        keys: &[&'static str],
        not_inherited: &[&'static str],
    ) -> Table<'a> {
        let mut merged = self.clone();
        merged.entries.retain(|entry| {
            !(not_inherited.contains(&entry.key)
                || keys.contains(&entry.key) && over.has(entry.key))
        });
        let overrides = over.entries.iter().filter(|e| keys.contains(&e.key));
        merged.entries.extend(overrides.cloned());
        merged.span = over.span.clone();
        merged
    }

    /// Removes `keys`, as if the file did not have them.
    pub(super) fn remove(&mut self, keys: &[&str]) {
        self.entries.retain(|entry| !keys.contains(&entry.key));
    }

    fn take(&mut self, key: &'static str) -> Option<Item<'a>> {
        self.taken.push(key);
        let index = self.entries.iter().position(|entry| entry.key == key)?;
        let entry = self.entries.remove(index);
        Some(Item {
            key: entry.key,
            key_span: entry.key_span,
            value: entry.value,
        })
    }

    /// Takes all remaining entries, in file order.
    pub(super) fn take_remaining(&mut self) -> Vec<Item<'a>> {
        let items = self.entries.drain(..).map(|entry| Item {
            key: entry.key,
            key_span: entry.key_span,
            value: entry.value,
        });
        items.collect()
    }

    /// Marks keys as known without reading them, because they are parsed elsewhere.
    pub(super) fn ignore(&mut self, keys: &[&'static str]) {
        self.taken.extend(keys);
        self.entries.retain(|entry| !keys.contains(&entry.key));
    }

    /// Returns the location of a key, or of the table if the key is absent.
    pub(super) fn key_span(&self, key: &str) -> Range<usize> {
        let entry = self.entries.iter().find(|entry| entry.key == key);
        entry.map_or(self.span.clone(), |entry| entry.key_span.clone())
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.entries.iter().any(|entry| entry.key == key)
    }

    /// Returns whether `key` is present and holds a table.
    pub(super) fn holds_table(&self, key: &str) -> bool {
        let mut entries = self.entries.iter();
        entries.any(|e| e.key == key && matches!(e.value.get_ref(), DeValue::Table(_)))
    }

    /// Returns whether `key` is present and holds a string.
    pub(super) fn holds_text(&self, key: &str) -> bool {
        let mut entries = self.entries.iter();
        entries.any(|e| e.key == key && e.value.get_ref().is_str())
    }

    /// Returns whether `key` is present and holds a list.
    pub(super) fn holds_list(&self, key: &str) -> bool {
        let mut entries = self.entries.iter();
        entries.any(|e| e.key == key && e.value.get_ref().is_array())
    }

    pub(super) fn text(&mut self, reader: &mut Reader, key: &'static str) -> Option<Text> {
        let item = self.take(key)?;
        item.text(reader)
    }

    /// Reads a string that may vary by database. The value is either a string or a table whose keys
    /// are comma-separated database names.
    pub(super) fn text_for_database(
        &mut self,
        reader: &mut Reader,
        key: &'static str,
        database: Dialect,
    ) -> Option<Text> {
        if !self.holds_table(key) {
            return self.text(reader, key);
        }
        let item = self.take(key)?;
        let mut found: Option<Text> = None;
        for text in item.table(reader, "a per-database value")?.take_remaining() {
            for name in text.key.split(',').map(str::trim) {
                match name.parse::<Dialect>() {
                    Ok(named) if named == database && found.is_some() => {
                        let message = format!("duplicate value for {database}");
                        reader.problem(text.key_span.clone(), message);
                    }
                    Ok(named) if named == database => found = text.text(reader),
                    Ok(_) => {}
                    Err(error) => reader.problem(text.key_span.clone(), error.to_string()),
                }
            }
        }
        if found.is_none() {
            let message = format!("`{key}` has no value for {database}");
            reader.problem(item.value.span(), message);
        }
        found
    }

    pub(super) fn required_text(&mut self, reader: &mut Reader, key: &'static str) -> Option<Text> {
        if !self.has(key) {
            let message = format!("{} requires the key `{key}`", self.description);
            reader.problem(self.span.clone(), message);
        }
        self.text(reader, key)
    }

    pub(super) fn boolean(&mut self, reader: &mut Reader, key: &'static str) -> Option<bool> {
        let item = self.take(key)?;
        match item.value.get_ref() {
            DeValue::Boolean(b) => Some(*b),
            other => item.type_error(reader, "true or false", other),
        }
    }

    /// Reads a flag that must be either `true` or absent.
    pub(super) fn is_true(&mut self, reader: &mut Reader, key: &'static str) -> bool {
        let span = self.key_span(key);
        let value = self.boolean(reader, key);
        if value == Some(false) {
            reader.problem(span, format!("`{key}` must be `true` or omitted"));
        }
        value.is_some()
    }

    pub(super) fn integer(
        &mut self,
        reader: &mut Reader,
        key: &'static str,
        range: std::ops::RangeInclusive<i64>,
    ) -> Option<i64> {
        let item = self.take(key)?;
        let value = item.integer(reader)?;
        if !range.contains(&value) {
            let message = format!(
                "`{key}` must be between {} and {}",
                range.start(),
                range.end()
            );
            reader.problem(item.value.span(), message);
            return None;
        }
        Some(value)
    }

    /// Reads a string and parses it with `FromStr`.
    pub(super) fn parse_value<T: FromStr<Err: ToString>>(
        &mut self,
        reader: &mut Reader,
        key: &'static str,
    ) -> Option<T> {
        let text = self.text(reader, key)?;
        let parsed = text.text.parse().map_err(|e: T::Err| e.to_string());
        parsed.map_err(|e| reader.problem(text.span, e)).ok()
    }

    pub(super) fn duration(&mut self, reader: &mut Reader, key: &'static str) -> Option<Duration> {
        let text = self.text(reader, key)?;
        let parsed = parse_duration(&text.text);
        parsed.map_err(|e| reader.problem(text.span, e)).ok()
    }

    pub(super) fn texts(&mut self, reader: &mut Reader, key: &'static str) -> Option<Vec<Text>> {
        let item = self.take(key)?;
        let items = item.list(reader)?;
        Some(items.iter().filter_map(|i| i.text(reader)).collect())
    }

    /// Reads a list of integers, strings and Booleans.
    pub(super) fn constants(
        &mut self,
        reader: &mut Reader,
        key: &'static str,
    ) -> Option<Vec<rowlock_model::Value>> {
        let items = self.take(key)?.list(reader)?;
        Some(items.iter().filter_map(|i| i.constant(reader)).collect())
    }

    pub(super) fn table(
        &mut self,
        reader: &mut Reader,
        key: &'static str,
        description: &'static str,
    ) -> Option<Table<'a>> {
        let item = self.take(key)?;
        item.table(reader, description)
    }

    pub(super) fn tables(
        &mut self,
        reader: &mut Reader,
        key: &'static str,
        description: &'static str,
    ) -> Vec<Table<'a>> {
        let Some(item) = self.take(key) else {
            return Vec::new();
        };
        let items = item.list(reader).unwrap_or_default();
        items
            .iter()
            .filter_map(|i| i.table(reader, description))
            .collect()
    }

    /// Reports every unconsumed key as unknown.
    pub(super) fn finish(self, reader: &mut Reader) {
        for entry in &self.entries {
            let message = format!(
                "{} does not accept the key `{}`",
                self.description, entry.key
            );
            let mut problem = Problem::new(entry.key_span.clone(), message);
            let mut candidates = self.taken.clone();
            candidates.sort_unstable();
            candidates.dedup();
            problem.help = Some(keys::advice(entry.key, &candidates));
            reader.problems.push(problem);
        }
    }
}

impl<'a> Item<'a> {
    fn type_error<T>(&self, reader: &mut Reader, expected: &str, found: &DeValue<'_>) -> Option<T> {
        let name = if self.key.is_empty() {
            "this".to_owned()
        } else {
            format!("`{}`", self.key)
        };
        let found = match found {
            DeValue::String(_) => "text",
            DeValue::Integer(_) => "an integer",
            DeValue::Float(_) => "a float",
            DeValue::Boolean(_) => "a boolean",
            DeValue::Datetime(_) => "a date",
            DeValue::Array(_) => "a list",
            DeValue::Table(_) => "a table",
        };
        let message = format!("{name} must be {expected}, not {found}");
        reader.problem(self.value.span(), message);
        None
    }

    pub(super) fn text(&self, reader: &mut Reader) -> Option<Text> {
        match self.value.get_ref() {
            DeValue::String(s) => Some(reader.text(s, self.value.span())),
            other => self.type_error(reader, "text", other),
        }
    }

    fn integer(&self, reader: &mut Reader) -> Option<i64> {
        let DeValue::Integer(integer) = self.value.get_ref() else {
            return self.type_error(reader, "an integer", self.value.get_ref());
        };
        let parsed = i64::from_str_radix(integer.as_str(), integer.radix());
        let message = "not a valid 64-bit integer";
        parsed
            .map_err(|_| reader.problem(self.value.span(), message))
            .ok()
    }

    pub(super) fn table(
        &self,
        reader: &mut Reader,
        description: &'static str,
    ) -> Option<Table<'a>> {
        match self.value.get_ref() {
            DeValue::Table(table) => Some(Table::new(description, table, self.value.span())),
            other => self.type_error(reader, "a table", other),
        }
    }

    pub(super) fn list(&self, reader: &mut Reader) -> Option<Vec<Item<'a>>> {
        match self.value.get_ref() {
            DeValue::Array(items) => Some(
                items
                    .iter()
                    .map(|value| Item {
                        key: "",
                        key_span: value.span(),
                        value,
                    })
                    .collect(),
            ),
            other => self.type_error(reader, "a list", other),
        }
    }

    /// Reads a scenario constant: an integer, a string or a Boolean.
    pub(super) fn constant(&self, reader: &mut Reader) -> Option<rowlock_model::Value> {
        match self.value.get_ref() {
            DeValue::Boolean(b) => Some((*b).into()),
            DeValue::Integer(_) => self.integer(reader).map(Into::into),
            DeValue::String(s) => Some((&**s).into()),
            other => self.type_error(reader, "an integer, text or a boolean", other),
        }
    }
}

/// Like [`parse_milliseconds`], for a duration of at most one year.
///
/// # Errors
/// Returns a human-readable message if the text is malformed or the duration exceeds one year.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    // A longer duration is probably a typo, and the limit keeps microseconds well within 64 bits.
    let max_ms: u64 = 366 * 24 * 3_600_000;
    let ms = parse_milliseconds(text)?;
    if ms > max_ms {
        return Err(out_of_range(text));
    }
    Ok(Duration::from_millis(ms))
}

/// Parses a duration given as a whole number and a unit, such as `15s`, `200ms`, `5min` or `1h`. The
/// unit `m` means minutes too. Every option and every key that takes a duration uses this function.
///
/// # Errors
/// Returns a human-readable message if the text is malformed or the result does not fit.
pub fn parse_milliseconds(text: &str) -> Result<u64, String> {
    let digits = text
        .find(|c: char| !c.is_ascii_digit())
        .unwrap_or(text.len());
    let unit_ms: u64 = match &text[digits..] {
        "ms" => 1,
        "s" => 1000,
        "min" | "m" => 60_000,
        "h" => 3_600_000,
        _ => {
            return Err(format!(
                "invalid duration `{text}`; expected a value such as `15s`, `200ms`, `5min` \
                 or `1h`"
            ));
        }
    };
    text[..digits]
        .parse::<u64>()
        .ok()
        .and_then(|n| n.checked_mul(unit_ms))
        .ok_or_else(|| out_of_range(text))
}

fn out_of_range(text: &str) -> String {
    format!("invalid duration `{text}`; expected a whole number and a unit, up to one year")
}

/// Returns the known name that is most similar to `name`, if any is close enough.
pub(crate) fn nearest<'a>(name: &str, candidates: &[&'a str]) -> Option<&'a str> {
    let allowed = (name.chars().count() / 3).max(1);
    candidates
        .iter()
        // The distance takes quadratic time, and nobody types a longer name.
        .filter(|candidate| candidate.len().max(name.len()) <= 200)
        .map(|candidate| (strsim::levenshtein(name, candidate), *candidate))
        .filter(|(d, _)| *d <= allowed)
        .min()
        .map(|(_, candidate)| candidate)
}
