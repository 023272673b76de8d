//! Finds the clauses of a statement among its tokens, and edits them.
//!
//! A mistake here cannot produce a wrong fix, because a server runs whatever is proposed.

use rowlock_model::{Dialect, Value, sql_text};

/// The keywords that end a `WHERE` clause.
const AFTER_WHERE: [&str; 9] = [
    "GROUP",
    "HAVING",
    "WINDOW",
    "ORDER",
    "LIMIT",
    "OFFSET",
    "FETCH",
    "FOR",
    "RETURNING",
];

/// A keyword, a possibly qualified name, a constant, a placeholder or a punctuation character.
#[derive(Clone, Copy, Debug)]
struct Token {
    start: usize,
    end: usize,
    /// The number of parentheses around it.
    depth: usize,
}

/// One SQL statement.
#[derive(Clone, Debug)]
pub(super) struct Statement<'a> {
    sql: &'a str,
    dialect: Dialect,
    /// Never empty.
    tokens: Vec<Token>,
}

/// A condition `column = value` that all rows of a statement satisfy.
#[derive(Clone, Debug)]
pub(super) struct Equality<'a> {
    /// The column as written, without its table.
    pub(super) column: &'a str,
    /// The position of the value among the tokens.
    value: usize,
}

/// Returns the last part of a qualified name.
fn unqualified(name: &str) -> &str {
    name.rsplit('.').next().unwrap_or(name)
}

/// Returns a name in the form in which names are compared: unqualified, unquoted and in lowercase.
pub(super) fn plain(name: &str) -> String {
    unqualified(name).trim_matches(['"', '`']).to_lowercase()
}

/// Returns a name of the catalog as a statement must write it.
pub(super) fn quote(name: &str, dialect: Dialect) -> String {
    let is_simple = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    let quote = |part: &str| match dialect {
        _ if part.chars().all(is_simple) && !matches!(part, "user" | "order" | "group" | "key") => {
            part.to_owned()
        }
        Dialect::MySql | Dialect::MariaDb => format!("`{part}`"),
        Dialect::Postgres | Dialect::Sqlite => format!("\"{part}\""),
    };
    Vec::from_iter(name.split('.').map(quote)).join(".")
}

impl<'a> Statement<'a> {
    /// Returns `None` unless `sql` is exactly one statement.
    pub(super) fn parse(sql: &'a str, dialect: Dialect) -> Option<Statement<'a>> {
        let [range] = &sql_text::statements(sql, dialect)[..] else {
            return None;
        };
        let mut tokens = Vec::<Token>::new();
        let mut end = range.start;
        let mut depth = 0usize;
        for text in sql_text::tokens(&sql[range.clone()], dialect) {
            let start = end;
            end += text.len();
            let is_comment = text.len() > 1 && text.starts_with(['-', '/', '#']);
            if is_comment || text.trim().is_empty() {
                continue;
            }
            depth = depth.saturating_sub(usize::from(text == ")"));
            let continues = |last: &&mut Token| {
                let before = &sql[last.start..last.end];
                let is_placeholder =
                    matches!(before, "$" | ":") && text.starts_with(char::is_alphanumeric);
                last.end == start
                    && (before.ends_with('.') || text.starts_with('.') || is_placeholder)
            };
            match tokens.last_mut().filter(continues) {
                Some(last) => last.end = end,
                None => tokens.push(Token { start, end, depth }),
            }
            depth += usize::from(text == "(");
        }
        (!tokens.is_empty()).then_some(Statement {
            sql,
            dialect,
            tokens,
        })
    }

    /// Returns the token at a position, or an empty string.
    fn text(&self, at: usize) -> &'a str {
        self.tokens
            .get(at)
            .map_or("", |token| &self.sql[token.start..token.end])
    }

    /// Returns the text of the tokens in a range that is not empty.
    fn span(&self, from: usize, to: usize) -> &'a str {
        &self.sql[self.tokens[from].start..self.tokens[to - 1].end]
    }

    fn is(&self, at: usize, keywords: &[&str]) -> bool {
        keywords
            .iter()
            .any(|keyword| self.text(at).eq_ignore_ascii_case(keyword))
    }

    /// Returns the position of the first of `keywords` that is outside parentheses, from `from` on.
    fn find(&self, from: usize, keywords: &[&str]) -> Option<usize> {
        (from..self.tokens.len()).find(|at| self.tokens[*at].depth == 0 && self.is(*at, keywords))
    }

    fn has(&self, keywords: &[&str]) -> bool {
        self.find(0, keywords).is_some()
    }

    /// Returns whether the statement starts with one of `keywords`.
    pub(super) fn starts_with(&self, keywords: &[&str]) -> bool {
        self.is(0, keywords)
    }

    /// Returns whether it is a constant or a placeholder.
    fn is_value(&self, at: usize) -> bool {
        let starts_value = |c: char| c.is_ascii_digit() || matches!(c, '\'' | '?' | '$' | ':');
        self.text(at).starts_with(starts_value) && self.text(at) != ":"
    }

    /// Returns the tokens without their values, which is what the statements that one place in a
    /// program sends have in common. A list of values counts as one.
    pub(super) fn pattern(&self) -> Vec<&'a str> {
        let mut pattern = Vec::new();
        for at in 0..self.tokens.len() {
            if !self.is_value(at) {
                pattern.push(self.text(at));
            } else if pattern.ends_with(&["?", ","]) {
                pattern.truncate(pattern.len() - 1);
            } else {
                pattern.push("?");
            }
        }
        pattern
    }

    fn table_position(&self) -> Option<usize> {
        let before = match self.text(0).to_ascii_uppercase().as_str() {
            "SELECT" | "DELETE" => self.find(1, &["FROM"])?,
            "INSERT" | "REPLACE" => self.find(1, &["INTO"])?,
            "UPDATE" => 0,
            _ => return None,
        };
        Some(before + 1)
    }

    /// Returns the first table that the statement reads or writes, as written.
    pub(super) fn table(&self) -> Option<&'a str> {
        self.table_position().map(|at| self.text(at))
    }

    /// Returns the name by which the statement refers to its first table.
    fn alias(&self) -> Option<&'a str> {
        let at = self.table_position()?;
        let followers = [
            "LEFT", "RIGHT", "FULL", "INNER", "CROSS", "JOIN", "WHERE", "SET", "USING", ",", "",
        ];
        Some(match at + 1 {
            next if self.is(next, &["AS"]) => self.text(next + 1),
            next if self.is(next, &followers) || self.is(next, &AFTER_WHERE) => {
                unqualified(self.text(at))
            }
            next => self.text(next),
        })
    }

    /// Returns the positions of the first token of the `WHERE` condition and of the one after it.
    fn condition(&self) -> Option<(usize, usize)> {
        let start = self.find(0, &["WHERE"])? + 1;
        let end = self.find(start, &AFTER_WHERE).unwrap_or(self.tokens.len());
        (start < end).then_some((start, end))
    }

    /// Returns the columns that the condition compares with a value, other than in an alternative.
    pub(super) fn equalities(&self) -> Vec<Equality<'a>> {
        let (start, end) = self.condition().unwrap_or_default();
        if (start..end).any(|at| self.is(at, &["SELECT"])) {
            return Vec::new();
        }
        let is_alternative = |at: usize| {
            (start..end).filter(|or| self.is(*or, &["OR"])).any(|or| {
                let mut between = self.tokens[at.min(or)..=at.max(or)].iter();
                between.all(|token| token.depth >= self.tokens[or].depth)
            })
        };
        let is_equality = |at: &usize| {
            self.is(at - 1, &["WHERE", "AND", "("])
                && self.is(at + 1, &["="])
                && self.is_value(at + 2)
                && !is_alternative(*at)
        };
        let equality = |at| Equality {
            column: unqualified(self.text(at)),
            value: at + 2,
        };
        (start..end).filter(is_equality).map(equality).collect()
    }

    /// Returns the value of an equality as SQL. A placeholder without an argument stays as it is.
    pub(super) fn value(&self, equality: &Equality<'_>, args: &[Value]) -> String {
        let text = self.text(equality.value);
        let position = match text.strip_prefix('$') {
            Some(number) => number.parse().ok().and_then(|n: usize| n.checked_sub(1)),
            None if text == "?" => Some(
                (0..equality.value)
                    .filter(|at| self.is(*at, &["?"]))
                    .count(),
            ),
            None => None,
        };
        match position.and_then(|at| args.get(at)) {
            None => text.to_owned(),
            Some(Value::Null) => "NULL".to_owned(),
            Some(Value::Int(number)) => number.to_string(),
            Some(value) => format!("'{}'", value.to_string().replace('\'', "''")),
        }
    }

    /// Returns the position of the locking clause.
    fn locking_clause(&self) -> Option<usize> {
        self.find(0, &["FOR", "LOCK"]).filter(|at| *at > 0)
    }

    /// Returns the text with the tokens in a range, which may be empty, replaced by `new`.
    fn splice(&self, from: usize, to: usize, new: &str) -> String {
        let start = self.tokens[from - 1].end;
        let end = self.tokens[to - 1].end;
        format!("{} {new}{}", &self.sql[..start], &self.sql[end..])
    }

    /// Returns whether it is a query for rows, as opposed to an aggregate or a write.
    pub(super) fn is_row_query(&self) -> bool {
        let aggregates = ["COUNT", "SUM", "MIN", "MAX", "AVG"];
        let is_aggregate = |at: usize| self.is(at, &aggregates) && self.is(at + 1, &["("]);
        self.starts_with(&["SELECT"])
            && self
                .table_position()
                .is_some_and(|at| !(0..at).any(is_aggregate))
    }

    /// Returns the clause with which a query would lock its rows exclusively, unless it does so
    /// already or cannot.
    pub(super) fn missing_lock(&self) -> Option<String> {
        let is_shared = |at: usize| self.is(at, &["LOCK"]) || self.is(at + 1, &["SHARE", "KEY"]);
        if !self.starts_with(&["SELECT"]) || !self.locking_clause().is_none_or(is_shared) {
            return None;
        }
        match self.dialect {
            Dialect::Sqlite => None,
            Dialect::Postgres
                if self.has(&["GROUP", "DISTINCT", "UNION", "INTERSECT", "EXCEPT"])
                    || !self.is_row_query() =>
            {
                None
            }
            // The nullable side of an outer join cannot be locked.
            Dialect::Postgres if self.has(&["LEFT"]) => {
                Some(format!("FOR UPDATE OF {}", self.alias()?))
            }
            _ => Some("FOR UPDATE".to_owned()),
        }
    }

    /// Returns the query with this locking clause in place of its own.
    pub(super) fn with_lock(&self, clause: &str) -> String {
        let end = self.tokens.len();
        self.splice(self.locking_clause().unwrap_or(end), end, clause)
    }

    /// Returns the statement in a form that locks its rows in the order of `key`, a unique column of
    /// its table. Returns `None` if it locks none, or if the order may decide which ones.
    pub(super) fn with_order(&self, key: &str) -> Option<String> {
        if self.has(&["LIMIT", "FETCH", "OFFSET"]) {
            return None;
        }
        let order = self.find(0, &["ORDER"]);
        let end = self.tokens.len();
        if self.starts_with(&["SELECT"]) {
            let lock = self.locking_clause()?;
            let mut column = key.to_owned();
            if self.has(&["JOIN"]) {
                column = format!("{}.{key}", self.alias()?);
            }
            let from = order.filter(|order| *order < lock).unwrap_or(lock);
            return Some(self.splice(from, lock, &format!("ORDER BY {column}")));
        }
        if !self.starts_with(&["UPDATE", "DELETE"]) {
            return None;
        }
        if self.dialect != Dialect::Postgres {
            return Some(self.splice(order.unwrap_or(end), end, &format!("ORDER BY {key}")));
        }
        self.with_ordered_subquery(key)
    }

    /// PostgreSQL has no `ORDER BY` in `UPDATE` and `DELETE`, so a subquery takes the locks. As an
    /// array, it runs to its end before the first row is changed, whatever the plan.
    fn with_ordered_subquery(&self, key: &str) -> Option<String> {
        let table = self.table_position()?;
        let end = self.tokens.len();
        let until = |from: usize, keywords: &[&str]| self.find(from, keywords).unwrap_or(end);
        let target_end = until(table + 1, &["SET", "USING", "WHERE", "RETURNING"]);
        let from = until(0, &["WHERE", "RETURNING"]);
        let to = until(0, &["RETURNING"]);
        let condition = self.condition().map(|(start, end)| self.span(start, end));
        let filter = condition.map_or(String::new(), |text| format!(" WHERE {text}"));
        let target = (table < target_end && table < from).then(|| self.span(table, target_end))?;
        let joined = self.find(target_end, &["FROM", "USING"]);
        let new = match joined.filter(|at| at + 1 < from) {
            None => {
                let rows = format!("SELECT {key} FROM {target}{filter} ORDER BY {key} FOR UPDATE");
                format!("WHERE {key} = ANY (ARRAY({rows}))")
            }
            Some(at) => {
                let alias = self.alias()?;
                let others = self.span(at + 1, from);
                let rows = format!(
                    "SELECT {alias}.{key} FROM {target}, {others}{filter} ORDER BY {alias}.{key} \
                     FOR UPDATE OF {alias}"
                );
                format!(
                    "WHERE ({}) AND {alias}.{key} = ANY (ARRAY({rows}))",
                    condition?
                )
            }
        };
        Some(self.splice(from, to, &new))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alternative_hides_only_its_own_equalities() {
        for (condition, expected) in [
            ("(a = 1 AND (b = 2 OR c IS NULL) AND d = 3)", "ad"),
            ("(a = 1 AND b = 2) OR (c = 3)", ""),
            ("a = 1 AND b = 2 OR c = 3", ""),
        ] {
            let sql = format!("SELECT count(*) FROM t WHERE {condition}");
            let statement = Statement::parse(&sql, Dialect::Postgres).unwrap();
            let columns = statement.equalities().into_iter().map(|e| e.column);
            assert_eq!(String::from_iter(columns), expected, "{condition}");
        }
    }
}
