//! Rewrites the text of `CREATE` statements the way SQLite's `ALTER TABLE` does.
//!
//! `sqlite_master` stores the SQL text of every object. `ALTER TABLE` edits each text that mentions
//! the changed object and parses it again, and so does the simulator. Names are classified by the
//! neighboring tokens: for example, a name after `FROM` or before a dot is a table.

use rowlock_model::Dialect;

use super::COLUMN_OPTIONS;
use super::lex::{self, Token, TokenKind};

/// SQL text together with its tokens.
struct Tokens<'t> {
    text: &'t str,
    list: Vec<Token>,
}

/// Keywords that are followed by a table name.
const BEFORE_TABLE: [&str; 8] = [
    "TABLE",
    "ON",
    "REFERENCES",
    "FROM",
    "JOIN",
    "INTO",
    "UPDATE",
    "EXISTS",
];

/// Quotes an identifier.
fn quote_identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

impl<'t> Tokens<'t> {
    fn new(text: &'t str) -> Tokens<'t> {
        let (list, _) = lex::tokenize(text, Dialect::Sqlite);
        Tokens { text, list }
    }

    /// Returns the unquoted word at token `at` in uppercase, or an empty string if there is none.
    fn word(&self, at: usize) -> String {
        match self.list.get(at).map(|token| &token.kind) {
            Some(TokenKind::Word { text, quote: None }) => text.to_ascii_uppercase(),
            _ => String::new(),
        }
    }

    fn is_name(&self, at: usize, name: &str) -> bool {
        match self.list.get(at).map(|token| &token.kind) {
            Some(TokenKind::Word { text, .. }) => text.eq_ignore_ascii_case(name),
            _ => false,
        }
    }

    fn is_symbol(&self, at: usize, symbol: &str) -> bool {
        let kind = self.list.get(at).map(|token| &token.kind);
        matches!(kind, Some(TokenKind::Symbol(other)) if *other == symbol)
    }

    /// Returns the previous token index, or an out-of-range index before the first token.
    fn before(at: usize) -> usize {
        at.checked_sub(1).unwrap_or(usize::MAX)
    }

    /// Returns the text with the tokens at `positions`, which must be ascending, replaced by `new`.
    fn replace_tokens(&self, positions: &[usize], new: &str, always_quoted: bool) -> String {
        let mut out = String::with_capacity(self.text.len());
        let mut done = 0;
        for position in positions {
            let token = &self.list[*position];
            out.push_str(&self.text[done..token.at]);
            let was_quoted = matches!(token.kind, TokenKind::Word { quote: Some(_), .. });
            if always_quoted || was_quoted {
                out.push_str(&quote_identifier(new));
            } else {
                out.push_str(new);
            }
            done = token.end;
        }
        out.push_str(&self.text[done..]);
        out
    }

    /// Returns the index just past the parenthesis that closes the one at `open`.
    fn after_parentheses(&self, open: usize) -> usize {
        let mut depth = 0;
        for at in open..self.list.len() {
            if self.is_symbol(at, "(") {
                depth += 1;
            } else if self.is_symbol(at, ")") {
                depth -= 1;
                if depth == 0 {
                    return at + 1;
                }
            }
        }
        self.list.len()
    }

    /// Returns the start index of each definition in a `CREATE TABLE`, and the index of the closing
    /// parenthesis.
    fn definitions(&self) -> (Vec<usize>, usize) {
        let open = (0..self.list.len())
            .find(|at| self.is_symbol(*at, "("))
            .unwrap_or(self.list.len());
        let end = self.after_parentheses(open);
        let mut starts = vec![open + 1];
        let mut at = open + 1;
        while at + 1 < end {
            if self.is_symbol(at, "(") {
                at = self.after_parentheses(at);
                continue;
            }
            if self.is_symbol(at, ",") {
                starts.push(at + 1);
            }
            at += 1;
        }
        (starts, end.saturating_sub(1))
    }

    /// Returns whether the definition at `start` defines a column rather than a constraint.
    fn is_column(&self, start: usize) -> bool {
        !["CONSTRAINT", "PRIMARY", "UNIQUE", "CHECK", "FOREIGN"].contains(&&*self.word(start))
    }

    /// Finds the references to a column in an expression or name list within `span`.
    /// `defines_column` is true if the text defines the column's table; otherwise only foreign key
    /// references to `table` count.
    fn column_references(
        &self,
        span: (usize, usize),
        defines_column: bool,
        table: &str,
        column: &str,
    ) -> Vec<usize> {
        let (mut at, end) = span;
        let mut positions = Vec::new();
        while at < end {
            if self.word(at) == "REFERENCES" {
                let group = at + 2;
                if self.is_symbol(group, "(") {
                    let after = self.after_parentheses(group);
                    if self.is_name(at + 1, table) {
                        positions.extend((group..after).filter(|at| self.is_name(*at, column)));
                    }
                    at = after;
                } else {
                    at = group;
                }
                continue;
            }
            let before = self.word(Self::before(at));
            let is_other = before == "CONSTRAINT" || before == "COLLATE";
            if defines_column
                && self.is_name(at, column)
                && !is_other
                && !self.is_symbol(at + 1, "(")
            {
                positions.push(at);
            }
            at += 1;
        }
        positions
    }
}

/// Normalizes a `CREATE` statement as `sqlite_master` stores it: without `TEMP`, `IF NOT EXISTS` or
/// a schema name.
pub fn normalize_create(text: &str) -> String {
    let tokens = Tokens::new(text);
    let mut at = 1;
    let mut head = "CREATE ".to_owned();
    while ["TEMP", "TEMPORARY"].contains(&&*tokens.word(at)) {
        at += 1;
    }
    loop {
        let word = tokens.word(at);
        let is_kind = word != "UNIQUE";
        head.push_str(&word);
        head.push(' ');
        at += 1;
        if is_kind {
            break;
        }
    }
    if tokens.word(at) == "IF" && tokens.word(at + 1) == "NOT" {
        at += 3;
    }
    if tokens.is_symbol(at + 1, ".") {
        at += 2;
    }
    let rest = tokens.list.get(at).map_or(text.len(), |token| token.at);
    head + &text[rest..]
}

/// Returns whether the text contains this identifier anywhere.
pub fn mentions(text: &str, name: &str) -> bool {
    let tokens = Tokens::new(text);
    (0..tokens.list.len()).any(|at| tokens.is_name(at, name))
}

/// Renames a table in the text of any object. Returns `None` if an occurrence of the name is
/// ambiguous.
pub fn rename_table(text: &str, old: &str, new: &str) -> Option<String> {
    let tokens = Tokens::new(text);
    let mut positions = Vec::new();
    for at in 0..tokens.list.len() {
        if !tokens.is_name(at, old) {
            continue;
        }
        let before = Tokens::before(at);
        let is_table = BEFORE_TABLE.contains(&&*tokens.word(before))
            || (tokens.is_symbol(at + 1, ".") && !tokens.is_symbol(before, "."));
        if is_table {
            positions.push(at);
        } else if tokens.is_symbol(before, ",") && tokens.word(0) == "CREATE" {
            let is_query = ["VIEW", "TRIGGER"].contains(&&*tokens.word(1));
            if is_query {
                return None;
            }
        }
    }
    Some(tokens.replace_tokens(&positions, new, true))
}

/// Renames a column in the text of a table. `defines_column` is true if this table has the column;
/// otherwise only foreign keys that reference `table` are changed.
pub fn rename_column(
    text: &str,
    defines_column: bool,
    table: &str,
    (old, new): (&str, &str),
    always_quoted: bool,
) -> String {
    let tokens = Tokens::new(text);
    let (starts, end) = tokens.definitions();
    let mut positions = Vec::new();
    for (i, start) in starts.iter().enumerate() {
        let after = starts.get(i + 1).map_or(end, |next| next - 1);
        let mut from = *start;
        if tokens.is_column(*start) {
            if defines_column && tokens.is_name(*start, old) {
                positions.push(*start);
            }
            from += 1;
            while from < after && !COLUMN_OPTIONS.contains(&&*tokens.word(from)) {
                from += 1;
            }
        }
        positions.extend(tokens.column_references((from, after), defines_column, table, old));
    }
    tokens.replace_tokens(&positions, new, always_quoted)
}

/// Renames a column in the text of an index on its table.
pub fn rename_index_column(text: &str, (old, new): (&str, &str), always_quoted: bool) -> String {
    let tokens = Tokens::new(text);
    let open = (0..tokens.list.len())
        .find(|at| tokens.is_symbol(*at, "("))
        .unwrap_or(tokens.list.len());
    let positions = tokens.column_references((open, tokens.list.len()), true, "", old);
    tokens.replace_tokens(&positions, new, always_quoted)
}

/// Removes a column from the text of a table.
pub fn drop_column(text: &str, column: &str) -> String {
    let tokens = Tokens::new(text);
    let (starts, end) = tokens.definitions();
    let is_dropped = |start: &usize| tokens.is_column(*start) && tokens.is_name(*start, column);
    let Some(position) = starts.iter().position(is_dropped) else {
        return text.to_owned();
    };
    let columns = starts.iter().filter(|s| tokens.is_column(**s)).count();
    let start = &tokens.list[starts[position]];
    let next = starts.get(position + 1).map(|next| &tokens.list[*next]);
    match next {
        Some(next) if position + 1 < columns => {
            format!("{}{}", &text[..start.at], &text[next.at..])
        }
        // For the last column, remove everything from the preceding comma to the end of the
        // columns.
        _ => {
            let comma = &tokens.list[starts[position] - 1];
            let after = match starts.get(position + 1) {
                Some(next) => &tokens.list[next - 1],
                None => &tokens.list[end],
            };
            format!("{}{}", &text[..comma.at], &text[after.at..])
        }
    }
}

/// Adds a column to the text of a table. `definition` is inserted as written.
pub fn add_column(text: &str, definition: &str) -> String {
    let tokens = Tokens::new(text);
    let (starts, end) = tokens.definitions();
    // Insert before the table constraints, which must follow all columns.
    let after = starts.iter().find(|start| !tokens.is_column(**start));
    let at = match after {
        Some(start) => tokens.list[start - 1].at,
        None => tokens.list[end].at,
    };
    format!("{}, {}{}", &text[..at], definition, &text[at..])
}
