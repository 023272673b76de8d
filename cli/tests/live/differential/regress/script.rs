//! Reads a regression file as `psql` does. Unlike the setup of a scenario, such a file uses
//! variables, some of which come from results, so it is read one statement at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use rowlock_model::Dialect;
use rowlock_model::sql_text::{follows_word, skip_quoted_or_comment, statements};

use super::client::Reply;

/// The text that `psql` sends as one message.
#[derive(Clone, Debug, Default)]
pub(super) struct Query {
    /// The line on which it starts.
    pub(super) line: usize,
    pub(super) sql: String,
    /// The data for `COPY FROM STDIN`.
    pub(super) input: String,
    /// Whether `\connect` precedes it.
    pub(super) reconnects: bool,
    /// The argument of `\gset`, if that ends it.
    prefix: Option<String>,
}

/// The rest of a file, and the variables that it has set.
pub(super) struct Script {
    rest: String,
    line: usize,
    /// The length of the part of `rest` that comes from the file and not from a variable.
    unread: usize,
    variables: BTreeMap<String, String>,
    /// Whether the current branch of each enclosing `\if` is taken.
    branches: Vec<bool>,
}

fn is_name_part(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn leading_name(text: &str) -> &str {
    &text[..text.find(|c| !is_name_part(c)).unwrap_or(text.len())]
}

/// Returns everything in `sql` that may be a name, in lowercase. Strings are included, because they
/// can be the bodies of functions or the names of objects.
pub(super) fn names(sql: &str) -> BTreeSet<String> {
    let all = sql.split(|c| !is_name_part(c));
    let all = all.filter(|name| !name.is_empty());
    all.map(str::to_lowercase).collect()
}

/// Returns the lowercase words outside of parentheses and strings, with their offsets.
pub(super) fn outer_words(sql: &str) -> Vec<(usize, String)> {
    let mut words = Vec::new();
    let mut at = 0;
    let mut depth = 0;
    while let Some(first) = sql[at..].chars().next() {
        let name = leading_name(&sql[at..]);
        let quoted = skip_quoted_or_comment(sql, at, Dialect::Postgres);
        depth += i32::from(first == '(') - i32::from(first == ')');
        if depth == 0 && quoted.is_none() && !name.is_empty() {
            words.push((at, name.to_lowercase()));
        }
        at = quoted.unwrap_or(at + name.len().max(first.len_utf8()));
    }
    words
}

/// Returns the name of the object that a statement defines or writes, without its schema.
pub(super) fn target(sql: &str) -> Option<String> {
    const BEFORE_NAME: &str = "or replace temp temporary unlogged unique materialized recursive \
        table view index sequence type domain function procedure schema role user operator class \
        if not exists into from only analyze";
    let words = outer_words(sql);
    let verb = match words.iter().take(4).position(|(_, word)| word == "trigger") {
        Some(at) => at + words[at..].iter().position(|(_, word)| word == "on")?,
        None => 0,
    };
    let mut rest = words.into_iter().skip(verb + 1);
    let found = rest.find(|(at, word)| {
        !BEFORE_NAME.split(' ').any(|known| known == word)
            && !sql[at + word.len()..].starts_with('.')
    });
    found.map(|(_, word)| word)
}

impl Script {
    /// Starts to read `text`, a file of the suite in the directory `suite`.
    pub(super) fn new(text: &str, suite: &Path) -> Script {
        let directory = ("abs_srcdir".to_owned(), suite.display().to_string());
        Script {
            rest: text.to_owned(),
            line: 1,
            unread: text.len(),
            variables: BTreeMap::from([directory]),
            branches: Vec::new(),
        }
    }

    /// Sets the variables of `\gset`.
    pub(super) fn store(&mut self, query: &Query, reply: &Reply) {
        let (Some(prefix), Some(result)) = (&query.prefix, reply.completions.last()) else {
            return;
        };
        for ((name, _), value) in result.columns.iter().zip(result.rows.iter().flatten()) {
            let value = value.clone().unwrap_or_default();
            self.variables.insert(format!("{prefix}{name}"), value);
        }
    }

    fn take(&mut self, length: usize) -> String {
        let from_file = (self.rest.len() - self.unread).min(length);
        let taken: String = self.rest.drain(..length).collect();
        self.line += taken[from_file..].matches('\n').count();
        self.unread = self.unread.min(self.rest.len());
        taken
    }

    fn take_line(&mut self) -> String {
        self.take(self.rest.find('\n').map_or(self.rest.len(), |at| at + 1))
    }

    /// Returns the length and the value of the reference to a variable that starts `text`.
    fn variable(&self, text: &str) -> Option<(usize, String)> {
        let text = text.strip_prefix(':')?;
        let Some(quote) = text.get(..1).filter(|first| ["'", "\""].contains(first)) else {
            let name = leading_name(text);
            return Some((name.len() + 1, self.variables.get(name)?.clone()));
        };
        let (name, _) = text[1..].split_once(quote)?;
        let value = self.variables.get(name)?.replace(quote, &quote.repeat(2));
        Some((name.len() + 3, format!("{quote}{value}{quote}")))
    }

    /// Concatenates the arguments of a meta-command.
    fn evaluate(&self, mut text: &str) -> String {
        let mut value = String::new();
        loop {
            text = text.trim_start();
            let word = text.split_whitespace().next().unwrap_or_default();
            let (length, part) = match skip_quoted_or_comment(text, 0, Dialect::Postgres) {
                _ if text.is_empty() => return value,
                Some(end) if text.starts_with('\'') && end > 1 => {
                    (end, text[1..end - 1].replace("''", "'"))
                }
                _ => self.variable(text).unwrap_or((word.len(), word.to_owned())),
            };
            value += &part;
            text = &text[length..];
        }
    }

    /// Executes a meta-command, and returns whether it sends the query. Those that only affect the
    /// output of `psql` are ignored.
    fn meta_command(&mut self, query: &mut Query) -> bool {
        let line = self.take_line();
        let command = leading_name(&line[1..]);
        let arguments = line[1 + command.len()..].trim();
        let is_active = !self.branches.contains(&false);
        match command {
            "if" => {
                let value = self.evaluate(arguments);
                self.branches
                    .push(["t", "true", "on", "1"].contains(&&*value));
            }
            "else" => self.branches.last_mut().into_iter().for_each(|b| *b = !*b),
            "endif" => self
                .branches
                .truncate(self.branches.len().saturating_sub(1)),
            "set" if is_active => {
                let name = leading_name(arguments);
                let value = self.evaluate(&arguments[name.len()..]);
                self.variables.insert(name.to_owned(), value);
            }
            "q" | "quit" if is_active => drop(self.take(self.rest.len())),
            "c" | "connect" => query.reconnects |= is_active,
            "gset" => query.prefix = Some(arguments.to_owned()),
            _ => {}
        }
        ["g", "gx", "gset", "gexec", "gdesc", "crosstabview"].contains(&command)
    }

    /// Reads the data of `COPY FROM`. A file is sent by the client, since the simulator has none.
    fn read_input(&mut self, query: &mut Query) {
        let words = outer_words(&query.sql);
        let from = words.iter().position(|(_, word)| word == "from");
        let Some(from) = from.filter(|_| words[0].1 == "copy") else {
            return;
        };
        let start = words[from].0 + "from ".len();
        let source = query.sql.get(start..).unwrap_or_default();
        if let Some((path, _)) = source.strip_prefix('\'').and_then(|s| s.split_once('\'')) {
            if let Ok(data) = std::fs::read_to_string(path) {
                let end = start + path.len() + 2;
                query.input = data;
                query.sql.replace_range(start..end, "stdin");
            }
            return;
        }
        // The files give no data to a statement that fails before it reads any.
        let lines = self.rest.lines().skip(1);
        let mut data = lines.take_while(|line| {
            !line.starts_with("--") && !line.to_lowercase().starts_with("copy ")
        });
        if data.any(|line| line == "\\.") {
            self.take_line();
            while !self.rest.starts_with("\\.\n") && self.rest != "\\." {
                query.input += &self.take_line();
            }
            self.take_line();
        }
    }

    /// Reads up to the end of a query, which may be empty.
    fn read(&mut self, query: &mut Query) {
        let mut last_start = 0;
        while let Some(first) = self.rest.chars().next() {
            if query.sql.is_empty() {
                query.line = self.line;
            }
            let is_comment = self.rest.starts_with("--") || self.rest.starts_with("/*");
            if query.sql.is_empty() && first.is_whitespace() {
                self.take(first.len_utf8());
            } else if self.rest.starts_with("\\;") {
                query.sql += &self.take(2)[1..];
                last_start = query.sql.len();
            } else if first == '\\' {
                if self.meta_command(query) {
                    return;
                }
            } else if let Some((length, value)) = self.variable(&self.rest) {
                self.take(length);
                self.rest.insert_str(0, &value);
            } else {
                // A word is taken with what follows it, so that `E'..'` is seen as one token.
                let word = leading_name(&self.rest).len();
                let quoted = skip_quoted_or_comment(&self.rest, word, Dialect::Postgres)
                    .filter(|_| first != '$' || !follows_word(&query.sql, query.sql.len()));
                let least = first.len_utf8() + usize::from(self.rest.starts_with("::"));
                let token = self.take(quoted.unwrap_or(word.max(least)));
                if !(is_comment && query.sql.is_empty()) {
                    query.sql += &token;
                }
                let extended = || format!("{} x", &query.sql[last_start..]);
                let ends = |extended: String| {
                    let last = statements(&extended, Dialect::Postgres).pop();
                    last.is_some_and(|last| last.start == extended.len() - 1)
                };
                if first == ';' && ends(extended()) {
                    return;
                }
            }
        }
    }
}

impl Iterator for Script {
    type Item = Query;

    fn next(&mut self) -> Option<Query> {
        let mut query = Query::default();
        while !self.rest.is_empty() {
            self.read(&mut query);
            if !self.branches.contains(&false) && !["", ";"].contains(&query.sql.trim()) {
                self.read_input(&mut query);
                return Some(query);
            }
            query.sql.clear();
        }
        None
    }
}
