//! The secrets in a database: the values of secret columns, and those that statements store in such a
//! column or compare with it.
//!
//! A statement may be one that no simulator supports, so only its tokens are examined.

use super::Secrets;
use super::definition::Kind;
use crate::fault::RowRun;
use crate::inspection::TableState;
use crate::schedule::Event;
use crate::story::Datum;
use crate::verdict::Violation;
use crate::{Dialect, Outcome, QueryResult, Value, sql_text};

/// The keywords that end the operand of a comparison or an assignment.
const OPERAND_ENDS: &str =
    "and else end from group limit on or order returning select then union when where";

#[derive(Debug, PartialEq)]
enum Token {
    /// A keyword, or the last part of a name, without quotes.
    Name(String),
    /// A string, or the value of a parameter.
    Value(Value),
    Symbol(char),
}

impl Token {
    fn is(&self, keyword: &str) -> bool {
        matches!(self, Token::Name(name) if name.eq_ignore_ascii_case(keyword))
    }

    fn name(&self) -> Option<&str> {
        match self {
            Token::Name(name) => Some(name),
            Token::Value(_) | Token::Symbol(_) => None,
        }
    }

    fn is_operator(&self) -> bool {
        matches!(self, Token::Symbol('=' | '<' | '>' | '!'))
            || ["in", "like", "ilike"].iter().any(|word| self.is(word))
    }
}

/// A column in the column list of an `INSERT`, with the kind of secret that it may contain.
struct Target<'a> {
    kind: Option<Kind>,
    name: &'a str,
}

impl Secrets {
    /// Adds the secrets in the statements, the results and the tables of a counterexample.
    pub fn add_violation(&mut self, violation: &Violation, dialect: Dialect) {
        self.add_events(&violation.schedule.events, dialect);
        let mut previous = &[][..];
        for state in violation.trace.iter().flat_map(|trace| &trace.states) {
            for table in state
                .tables
                .iter()
                .filter(|table| !previous.contains(*table))
            {
                self.add_table(table);
            }
            previous = &state.tables;
        }
        for (_, output) in &violation.output {
            self.add_code(output);
        }
    }

    /// Adds the secrets in the statements, the results, the tables and the output of the run of a row.
    pub fn add_row_run(&mut self, run: &RowRun, dialect: Dialect) {
        self.add_events(&run.events, dialect);
        for table in &run.tables {
            self.add_table(table);
        }
        // A row of a job may have been deleted before the state of its table was recorded.
        for row in &run.story.rows {
            let versions = row.versions.iter().flat_map(|version| &version.cells);
            for cell in versions.chain(&row.initial).flatten() {
                if let Datum::Literal(text) = &cell.value {
                    let quoted = text.strip_prefix('\'').and_then(|it| it.strip_suffix('\''));
                    if let Some(value) = quoted {
                        let kind = Kind::of_column(&row.table, &cell.column);
                        self.add_data(kind, &value.replace("''", "'"));
                    }
                }
            }
        }
        for line in run.story.workers.iter().flat_map(|worker| &worker.output) {
            self.add_code(&line.text);
        }
    }

    fn add_events(&mut self, events: &[Event], dialect: Dialect) {
        for event in events {
            if let Some(statement) = &event.statement {
                let sql = statement.parsed_sql().unwrap_or(&statement.sql);
                self.add_sql(sql, &statement.args, dialect);
            }
            if let Some(Outcome::Done(result)) = &event.outcome {
                self.add_result(result);
            }
        }
    }

    /// Adds the secrets in all versions of the rows of a table.
    pub fn add_table(&mut self, table: &TableState) {
        for (at, column) in table.columns.iter().enumerate() {
            let kind = Kind::of_column(&table.name, column);
            for row in &table.versions {
                let previous = at
                    .checked_sub(1)
                    .and_then(|before| row.values.get(before)?.as_deref());
                let setting = || Kind::of_setting(column, previous?);
                if let Some(Some(value)) = row.values.get(at) {
                    self.add_data(kind.max(setting()), value);
                }
            }
        }
    }

    /// Adds the secrets in the rows of a result.
    pub fn add_result(&mut self, result: &QueryResult) {
        for (at, column) in result.columns.iter().enumerate() {
            let kind = Kind::of_column("", &column.name);
            for value in result.rows.iter().filter_map(|row| row.get(at)) {
                self.add_value(kind, value);
            }
        }
    }

    /// Adds the value of a column, if it is a secret. `table` is empty if it is unknown.
    pub fn add_column(&mut self, table: &str, column: &str, value: &Value) {
        self.add_value(Kind::of_column(table, column), value);
    }

    /// Adds the secrets in a row, which has one value for each of the `columns` of `table`.
    pub fn add_table_row(&mut self, table: &str, columns: &[impl AsRef<str>], row: &[Value]) {
        let mut previous = None;
        for (column, value) in columns.iter().map(AsRef::as_ref).zip(row) {
            let setting = || Kind::of_setting(column, previous?);
            self.add_value(Kind::of_column(table, column).max(setting()), value);
            previous = value.as_str();
        }
    }

    /// Adds the secrets among the strings and the arguments of a statement or a script.
    pub fn add_sql(&mut self, sql: &str, arguments: &[Value], dialect: Dialect) {
        let tokens = tokenize(sql, arguments, dialect);
        self.add_values(None, &tokens);
        for statement in tokens.split(|token| *token == Token::Symbol(';')) {
            let introduces_table = |pair: &&[Token]| {
                let mut keywords = ["from", "into", "update"].iter();
                keywords.any(|keyword| pair[0].is(keyword))
            };
            let table = statement.windows(2).find(introduces_table);
            let table = table.and_then(|pair| pair[1].name()).unwrap_or_default();
            self.add_operands(table, statement);
            for insert in statement.split(|token| token.is("into")).skip(1) {
                self.add_inserted(insert);
            }
        }
    }

    /// Adds the values that are assigned to a secret column, or compared with one.
    fn add_operands(&mut self, table: &str, tokens: &[Token]) {
        let kind = |token: &Token| Kind::of_column(table, token.name()?);
        let mut at = 1;
        while at + 1 < tokens.len() {
            let (before, rest) = tokens.split_at(at);
            at += 1;
            if !rest[0].is_operator() {
                continue;
            }
            let is_between = |token: &&Token| **token == Token::Symbol(')') || token.is("not");
            let Some(left) = before.iter().rfind(|token| !is_between(token)) else {
                continue;
            };
            if let Token::Value(value) = left {
                self.add_value(kind(&rest[1]), value);
            } else if let Some(kind) = kind(left) {
                let operand = operand(&rest[1..]);
                at += operand.len();
                // In `token = CASE WHEN id = 1 THEN 'x' END`, only the results are values of the
                // secret column. Skip the conditions, which concern other columns.
                for part in operand.split(|token| token.is("then")) {
                    let result = part
                        .split(|token| token.is("when") || token.is("where"))
                        .next();
                    self.add_values(Some(kind), result.unwrap_or_default());
                }
            }
        }
    }

    /// Adds the rows of an `INSERT` that lists its columns. `tokens` begin with its table.
    fn add_inserted(&mut self, tokens: &[Token]) {
        let [Token::Name(table), Token::Symbol('('), rest @ ..] = tokens else {
            return;
        };
        let (columns, rest) = list(rest);
        let columns = Vec::from_iter(columns.iter().map(|tokens| {
            let name = tokens.first().and_then(Token::name).unwrap_or_default();
            Target {
                kind: Kind::of_column(table, name),
                name,
            }
        }));
        let has_rows = |token: &Token| token.is("values") || token.is("unnest");
        let Some(start) = rest.iter().position(has_rows) else {
            if let Some(start) = rest.iter().position(|token| token.is("select")) {
                self.add_row(&columns, &list(&rest[start + 1..]).0);
            }
            return;
        };
        let mut rest = &rest[start..];
        while let [_, Token::Symbol('('), row @ ..] = rest {
            let (cells, after) = list(row);
            self.add_row(&columns, &cells);
            if after.first() != Some(&Token::Symbol(',')) {
                break;
            }
            rest = after;
        }
    }

    fn add_row(&mut self, columns: &[Target<'_>], cells: &[&[Token]]) {
        let mut previous = "";
        for (column, cell) in columns.iter().zip(cells) {
            if let Some(kind) = column.kind.max(Kind::of_setting(column.name, previous)) {
                self.add_values(Some(kind), cell);
            }
            previous = match cell.first() {
                Some(Token::Value(Value::Text(text))) => text,
                _ => "",
            };
        }
    }

    fn add_values(&mut self, kind: Option<Kind>, tokens: &[Token]) {
        for token in tokens {
            if let Token::Value(value) = token {
                self.add_value(kind, value);
            }
        }
    }

    fn add_value(&mut self, kind: Option<Kind>, value: &Value) {
        match value {
            Value::Text(text) => self.add_data(kind, text),
            Value::Array(items) => items.iter().for_each(|item| self.add_value(kind, item)),
            Value::Bytes(_) | Value::Int(_) if kind.is_some() => {
                self.add_data(kind, &value.to_string());
            }
            _ => {}
        }
    }
}

/// Splits SQL into tokens, and replaces each placeholder with its value from `arguments`. Comments,
/// PostgreSQL's casts, and qualifiers such as the `t.` in `t.name` are omitted.
fn tokenize(sql: &str, arguments: &[Value], dialect: Dialect) -> Vec<Token> {
    let is_mysql = matches!(dialect, Dialect::MySql | Dialect::MariaDb);
    let argument =
        |index: usize| Token::Value(arguments.get(index).cloned().unwrap_or(Value::Null));
    let mut tokens = Vec::new();
    let mut positional = 0;
    for text in sql_text::tokens(sql, dialect) {
        let Some(first) = text.chars().next().filter(|c| !c.is_whitespace()) else {
            continue;
        };
        let token = match first {
            '\'' | '"' if first == '\'' || is_mysql => {
                Token::Value(Value::text(sql_text::unquote(text, first)))
            }
            '"' | '`' => Token::Name(sql_text::unquote(text, first)),
            '-' | '/' | '#' if text.len() > 1 => continue,
            '$' if text.len() > 1 => {
                let content = text.splitn(3, '$').nth(2).unwrap_or_default();
                let content = content.rsplitn(3, '$').nth(2).unwrap_or_default();
                Token::Value(Value::text(content))
            }
            '?' if dialect != Dialect::Postgres => {
                positional += 1;
                argument(positional - 1)
            }
            '0'..='9' if tokens.last() == Some(&Token::Symbol('$')) => {
                tokens.pop();
                argument(text.parse::<usize>().unwrap_or(0).wrapping_sub(1))
            }
            _ if first.is_alphanumeric() || matches!(first, '_' | '.') => {
                if first == '.' {
                    tokens.pop();
                }
                match text.rsplit('.').next() {
                    Some(name) if !name.is_empty() => Token::Name(name.to_owned()),
                    _ => continue,
                }
            }
            _ => Token::Symbol(first),
        };
        if tokens.ends_with(&[Token::Symbol(':'), Token::Symbol(':')]) {
            tokens.truncate(tokens.len() - 2);
        } else {
            tokens.push(token);
        }
    }
    tokens
}

/// Returns the expression with which `tokens` start.
fn operand(tokens: &[Token]) -> &[Token] {
    let mut depth = 0_usize;
    for (at, token) in tokens.iter().enumerate() {
        let is_closing = matches!(token, Token::Symbol(')' | ']')) || token.is("end");
        let is_end = *token == Token::Symbol(',') || OPERAND_ENDS.split(' ').any(|w| token.is(w));
        if depth == 0 && (is_closing || is_end) {
            return &tokens[..at];
        }
        depth += usize::from(matches!(token, Token::Symbol('(' | '[')) || token.is("case"));
        depth -= usize::from(is_closing);
    }
    tokens
}

/// Returns the items of the list with which `tokens` start, and what follows its closing parenthesis.
fn list(tokens: &[Token]) -> (Vec<&[Token]>, &[Token]) {
    let mut items = Vec::new();
    let mut start = 0;
    let mut depth = 0_usize;
    for (at, token) in tokens.iter().enumerate() {
        match token {
            Token::Symbol('(' | '[') => depth += 1,
            Token::Symbol(')' | ']') if depth > 0 => depth -= 1,
            Token::Symbol(',') if depth == 0 => {
                items.push(&tokens[start..at]);
                start = at + 1;
            }
            _ if depth == 0 && (*token == Token::Symbol(')') || token.is("select")) => {
                items.push(&tokens[start..at]);
                return (items, &tokens[at + 1..]);
            }
            _ => {}
        }
    }
    items.push(&tokens[start..]);
    (items, &[])
}
