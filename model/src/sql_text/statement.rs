//! Finds the command and the clauses of a statement among its tokens.

use std::ops::Range;

use super::Token::{self, Symbol};
use super::token::Lexer;
use super::{TableName, TransactionControl, Verb, dollar_tag, fold, statements, unquote};
use crate::Dialect;

/// One SQL statement, divided into tokens but not parsed. It need not be valid.
///
/// A *position* is an index into [`tokens`](Self::tokens). Keywords are given in lowercase.
#[derive(Clone, Debug)]
pub struct Statement<'a> {
    sql: &'a str,
    dialect: Dialect,
    /// The tokens of the statement, of which there is always at least one.
    tokens: Vec<Token>,
    /// The byte range and the nesting depth of each token, in the order of `tokens`.
    places: Vec<Place>,
}

#[derive(Clone, Debug)]
struct Place {
    bytes: Range<usize>,
    depth: usize,
}

impl<'a> Statement<'a> {
    /// The keywords that end an operand of a comparison, or a list of tables.
    pub const BOUNDARIES: [&'static str; 20] = [
        "and",
        "else",
        "end",
        "for",
        "from",
        "group",
        "having",
        "limit",
        "not",
        "on",
        "or",
        "order",
        "returning",
        "select",
        "set",
        "then",
        "union",
        "using",
        "when",
        "where",
    ];

    /// Splits `sql` into tokens. Returns `None` unless it is exactly one statement.
    pub fn parse(sql: &'a str, dialect: Dialect) -> Option<Statement<'a>> {
        let mut batch = Statement::batch(sql, dialect);
        batch.next().filter(|_| batch.next().is_none())
    }

    /// Iterates over the statements in `sql`, without the empty ones.
    pub fn batch(sql: &'a str, dialect: Dialect) -> impl Iterator<Item = Statement<'a>> {
        let ranges = if sql.contains(';') {
            statements(sql, dialect)
        } else {
            Vec::from_iter(Some(0..sql.len()))
        };
        ranges
            .into_iter()
            .filter_map(move |range| Statement::read(sql, range, dialect))
    }

    fn read(sql: &'a str, range: Range<usize>, dialect: Dialect) -> Option<Statement<'a>> {
        let mut tokens = Vec::new();
        let mut places = Vec::new();
        let mut depth = 0usize;
        for (token, bytes) in Lexer::new(&sql[..range.end], range.start, dialect) {
            depth = depth.saturating_sub(usize::from(matches!(token, Symbol(')' | ']'))));
            places.push(Place { bytes, depth });
            depth += usize::from(matches!(token, Symbol('(' | '[')));
            tokens.push(token);
        }
        (!tokens.is_empty()).then_some(Statement {
            sql,
            dialect,
            tokens,
            places,
        })
    }

    /// Returns the whole SQL text that the statement was read from, including comments and any
    /// other statements of the same batch.
    pub fn source(&self) -> &'a str {
        self.sql
    }

    /// Returns the SQL dialect with which the statement was split into tokens.
    pub fn dialect(&self) -> Dialect {
        self.dialect
    }

    /// Returns the statement's tokens, of which there is at least one.
    pub fn tokens(&self) -> &[Token] {
        &self.tokens
    }

    /// Returns the bytes of the [source](Self::source) that some tokens span. The range is empty if
    /// there are no such tokens.
    pub fn bytes(&self, positions: Range<usize>) -> Range<usize> {
        match self.places.get(positions) {
            Some(places @ [first, ..]) => first.bytes.start..places[places.len() - 1].bytes.end,
            _ => 0..0,
        }
    }

    /// Returns the source text of a range of tokens, including the whitespace and comments between
    /// them.
    pub fn text(&self, positions: Range<usize>) -> &'a str {
        &self.sql[self.bytes(positions)]
    }

    /// Returns the content of the string constant at a position, also if it has dollar quotes.
    /// Backslash escapes are kept.
    pub fn string(&self, at: usize) -> Option<String> {
        let Token::Text(_) = self.tokens.get(at)? else {
            return None;
        };
        let text = self.text(at..at + 1);
        if text.starts_with('\'') {
            return Some(unquote(text, '\''));
        }
        let tag = dollar_tag(text)?;
        Some(text.strip_prefix(tag)?.strip_suffix(tag)?.to_owned())
    }

    /// Returns the mode that SQLite's `PRAGMA journal_mode = mode` asks for, in lowercase.
    pub fn requested_journal_mode(&self) -> Option<String> {
        let name = if self.is_symbol(2, '.') { 3 } else { 1 };
        let pragma = self.tokens.get(name)?.name()?;
        if !self.tokens[0].is("pragma") || !pragma.eq_ignore_ascii_case("journal_mode") {
            return None;
        }
        let unquoted = self.tokens.get(name + 2)?.name().map(str::to_owned);
        let mode = unquoted.or_else(|| self.string(name + 2))?;
        Some(mode.to_ascii_lowercase())
    }

    /// Returns the number of parentheses and brackets around the token at a position.
    pub fn depth(&self, at: usize) -> usize {
        self.places.get(at).map_or(0, |place| place.depth)
    }

    /// Returns whether the token at a position is this symbol.
    pub fn is_symbol(&self, at: usize, symbol: char) -> bool {
        self.tokens.get(at) == Some(&Symbol(symbol))
    }

    /// Returns the unquoted word at a token position, in lowercase. Returns `None` for any other
    /// token, and for a word after a dot, such as `order` in `t.order`, which cannot be a keyword.
    pub fn keyword(&self, at: usize) -> Option<&str> {
        let word = self.tokens.get(at)?.word()?;
        let is_qualified = self.sql[..self.places[at].bytes.start].ends_with('.');
        (!is_qualified).then_some(word)
    }

    /// Returns whether the token at a position is one of `keywords`.
    pub fn is(&self, at: usize, keywords: &[&str]) -> bool {
        self.keyword(at)
            .is_some_and(|word| keywords.contains(&word))
    }

    /// Returns whether `keywords` follow each other from a position on.
    pub fn is_phrase(&self, at: usize, keywords: &[&str]) -> bool {
        (at..)
            .zip(keywords)
            .all(|(at, keyword)| self.keyword(at) == Some(keyword))
    }

    /// Returns whether `keywords` follow each other anywhere, at any depth.
    pub fn has_phrase(&self, keywords: &[&str]) -> bool {
        (0..self.tokens.len()).any(|at| self.is_phrase(at, keywords))
    }

    /// Returns the position of the first of `keywords` outside parentheses, from `from` on.
    pub fn find(&self, from: usize, keywords: &[&str]) -> Option<usize> {
        (from..self.tokens.len()).find(|at| self.depth(*at) == 0 && self.is(*at, keywords))
    }

    /// Returns the token position at which the clause that contains the position `from` ends. That
    /// is the next of `keywords` at the same nesting depth, the parenthesis that closes the
    /// enclosing group, or the end of the statement, whichever comes first.
    pub fn clause_end(&self, from: usize, keywords: &[&str]) -> usize {
        let depth = self.depth(from);
        let ends = |at: &usize| {
            self.depth(*at) < depth || (self.depth(*at) == depth && self.is(*at, keywords))
        };
        let end = self.tokens.len();
        (from..end).find(ends).unwrap_or(end)
    }

    /// Returns the token positions from `from` to the end of the enclosing parentheses, skipping
    /// the contents of any nested parentheses.
    pub(super) fn siblings(&self, from: usize) -> impl Iterator<Item = usize> {
        let depth = self.depth(from);
        (from..self.tokens.len())
            .take_while(move |at| self.depth(*at) >= depth)
            .filter(move |at| self.depth(*at) == depth)
    }

    /// Returns the items of the comma-separated list that starts at `from`. The list extends to the
    /// parenthesis that encloses it, or to the end of the statement.
    pub fn list(&self, from: usize) -> Vec<Range<usize>> {
        let mut items = Vec::new();
        if self.is_symbol(from, ')') {
            return items;
        }
        let mut item = from..from;
        for at in self.siblings(from) {
            if self.is_symbol(at, ',') {
                items.push(item);
                item = at + 1..at + 1;
            } else {
                item.end = at + 1;
            }
        }
        items.extend((!item.is_empty()).then_some(item));
        items
    }

    /// Returns the position after the token at `at` and the parts that dots join to it, as in a
    /// qualified name or a decimal number.
    pub fn name_end(&self, at: usize) -> usize {
        let is_name = |at: usize| self.tokens.get(at).and_then(Token::name).is_some();
        let mut end = at + 1;
        while is_name(at) && self.is_symbol(end, '.') && is_name(end + 1) {
            end += 2;
        }
        end
    }

    /// Reads the possibly qualified name that starts at a position.
    pub fn table_at(&self, at: usize) -> Option<TableName> {
        let parts = self.tokens.get(at..self.name_end(at))?.iter();
        let mut parts = parts.rev().filter_map(Token::name).map(fold);
        let name = parts.next()?;
        let schema = parts.next();
        Some(TableName { schema, name })
    }

    /// Returns the command of the statement. After `WITH`, that is the main command.
    pub fn verb(&self) -> Verb {
        self.command(0).1
    }

    /// Returns the position and the kind of the main command of the query that starts at `from`.
    pub(super) fn command(&self, from: usize) -> (usize, Verb) {
        let verb = |at: usize| self.keyword(at).map_or(Verb::Other, Verb::of_tag);
        let mut start = from;
        while self.is_symbol(start, '(') {
            start += 1;
        }
        if !self.is(start, &["with"]) {
            return (start, verb(start));
        }
        // Several of the keywords are not reserved, and so can name a common table expression.
        let is_name =
            |at: usize| self.is(at - 1, &["with", "recursive"]) || self.is_symbol(at - 1, ',');
        let mut rest = self.siblings(start).skip(1);
        match rest.find(|at| verb(*at) != Verb::Other && !is_name(*at)) {
            Some(at) => (at, verb(at)),
            // Only a query can be in parentheses.
            None => (start, Verb::Select),
        }
    }

    /// Returns the position of the first table that the main command reads or writes.
    pub fn table_position(&self) -> Option<usize> {
        match self.command(0) {
            (at, Verb::Select) => Some(self.skip_modifiers(self.find(at, &["from"])? + 1)),
            (at, verb) if verb.is_write() => Some(self.target_position(at)),
            _ => None,
        }
    }

    /// Returns the first table that the main command reads or writes.
    pub fn table(&self) -> Option<TableName> {
        self.table_at(self.table_position()?)
    }

    /// Returns the tables that follow `FROM`, `JOIN` or `UPDATE` at any depth, including each table of a
    /// list such as `FROM job, worker`.
    pub fn searched_tables(&self) -> Vec<TableName> {
        let mut positions = Vec::new();
        for at in 0..self.tokens().len() {
            if self.is(at, &["from", "join", "update"]) {
                let list = at + 1..self.clause_end(at + 1, &Self::BOUNDARIES);
                let commas = list.filter(|comma| {
                    self.is_symbol(*comma, ',') && self.depth(*comma) == self.depth(at)
                });
                positions.extend(commas.chain([at]).map(|before| before + 1));
            }
        }
        let tables = positions.into_iter().map(|at| self.table_at(at));
        tables.flatten().collect()
    }

    /// Returns the position of the locking clause of the main query, such as `FOR UPDATE`.
    pub fn locking_clause(&self) -> Option<usize> {
        let starts_clause = |at: usize| {
            (self.is(at, &["for"]) && self.is(at + 1, &["update", "share", "no", "key"]))
                || self.is_phrase(at, &["lock", "in", "share"])
        };
        (1..self.tokens.len()).find(|at| self.depth(*at) == 0 && starts_clause(*at))
    }

    /// Returns whether a locking clause at any depth has `SKIP LOCKED`.
    pub fn skips_locked(&self) -> bool {
        self.has_phrase(&["skip", "locked"])
    }

    /// Iterates over the possible function calls, which are the names that are followed by `(`.
    /// Each item is the name without its schema, and the token position of the first argument.
    /// Keywords before a parenthesis, such as `in`, are included too.
    pub fn functions(&self) -> impl Iterator<Item = (&str, usize)> {
        let tokens = self.tokens.iter().enumerate();
        tokens.filter_map(|(at, token)| {
            // In `INSERT INTO t (a, b)`, the parenthesis starts a list of columns, so `t` is not a
            // function.
            let is_call = self.is_symbol(at + 1, '(') && !(at > 0 && self.is(at - 1, &["into"]));
            Some((token.name().filter(|_| is_call)?, at + 2))
        })
    }

    /// Returns whether the statement calls a function of this name, ignoring case and any schema
    /// prefix.
    pub fn calls(&self, function: &str) -> bool {
        self.functions()
            .any(|(name, _)| name.eq_ignore_ascii_case(function))
    }

    /// Iterates over the statement's calls of functions that take an advisory lock (PostgreSQL
    /// manual, "Advisory Lock Functions"; MySQL manual, "Locking Functions"). Each item is whether
    /// the function can return without the lock, as `pg_try_advisory_lock` can, and the token
    /// position of its first argument.
    pub fn advisory_locks(&self) -> impl Iterator<Item = (bool, usize)> {
        self.functions().filter_map(|(name, at)| {
            let may_fail = match fold(name).trim_end_matches("_shared") {
                "pg_advisory_lock" | "pg_advisory_xact_lock" => false,
                "pg_try_advisory_lock" | "pg_try_advisory_xact_lock" | "get_lock" => true,
                _ => return None,
            };
            Some((may_fail, at))
        })
    }

    /// Returns whether the statement reads `column` of `table`, judging by its tokens. It must
    /// mention the table, and have the column or `*` in a select list. A `RETURNING` list counts
    /// too, unless the column is mentioned before it, as when the statement assigns the column.
    /// `table` is an unquoted `name` or `schema.name`.
    pub fn selects(&self, table: &str, column: &str) -> bool {
        let table = table.rsplit('.').next().unwrap_or_default();
        let mut has_table = false;
        let mut is_selected = false;
        let mut is_named = false;
        let mut is_output = false;
        let mut outer = Vec::new();
        for (at, token) in self.tokens.iter().enumerate() {
            match (token, self.keyword(at)) {
                (Symbol('('), _) => outer.push(is_output),
                (Symbol(')'), _) => is_output = outer.pop().unwrap_or_default(),
                (_, Some("select")) => is_output = true,
                (_, Some("returning")) => is_output = !is_named,
                (_, Some("from")) => is_output = false,
                (Symbol('*'), _) if is_output => {
                    is_selected |= self.is(at - 1, &["select", "returning", "distinct"])
                        || matches!(self.tokens[at - 1], Symbol(',' | '.'));
                }
                _ => {
                    let is =
                        |name: &str| token.name().is_some_and(|n| n.eq_ignore_ascii_case(name));
                    has_table |= is(table);
                    if is(column) && !self.is_symbol(at + 1, '.') {
                        is_named = true;
                        is_selected |= is_output;
                    }
                }
            }
        }
        has_table && is_selected
    }

    /// Returns whether the statement creates, alters or drops a schema object, such as a table,
    /// that is not declared temporary.
    pub fn changes_schema(&self) -> bool {
        self.changes_schema_at(0)
    }

    fn changes_schema_at(&self, at: usize) -> bool {
        self.is(at, &["create", "alter", "drop", "rename", "reindex"])
            && !self.is(at + 1, &["temp", "temporary", "local", "global"])
    }

    /// Returns whether the statement [changes the schema](Self::changes_schema), or is a `DO` block
    /// with a command that does.
    pub fn has_schema_change(&self) -> bool {
        if !self.is(0, &["do"]) {
            return self.changes_schema();
        }
        let has_change = |part: Statement<'_>| {
            let starts_command = |at: usize| {
                at == 0
                    || part.is_symbol(at - 1, ';')
                    || part.is(at - 1, &["begin", "then", "else", "loop"])
            };
            (0..part.tokens.len()).any(|at| starts_command(at) && part.changes_schema_at(at))
        };
        let mut bodies = (1..self.tokens.len()).filter_map(|at| self.string(at));
        bodies.any(|body| Statement::batch(&body, self.dialect).any(has_change))
    }

    /// Returns the transaction control command that this statement is, such as `BEGIN`, `COMMIT` or
    /// `SAVEPOINT`, or `None` for any other statement.
    ///
    /// Implicit commits and the commands of a two-phase commit are not recognized.
    pub fn transaction_control(&self) -> Option<TransactionControl> {
        let savepoint = || self.tokens.last()?.name().map(fold);
        let chains = || self.has_phrase(&["and", "chain"]);
        match self.keyword(0)? {
            // MariaDB's `BEGIN NOT ATOMIC` starts a block.
            "begin" if !self.is(1, &["not"]) || self.is(2, &["deferrable"]) => {
                Some(TransactionControl::Begin)
            }
            "start" if self.is(1, &["transaction"]) => Some(TransactionControl::Begin),
            "commit" | "rollback" if self.is(1, &["prepared"]) => None,
            "commit" | "end" => Some(TransactionControl::Commit { chains: chains() }),
            "rollback" if self.has_phrase(&["to"]) => {
                savepoint().map(TransactionControl::RollbackTo)
            }
            "rollback" | "abort" => Some(TransactionControl::Rollback { chains: chains() }),
            "savepoint" => savepoint().map(TransactionControl::Savepoint),
            "release" => savepoint().map(TransactionControl::Release),
            _ => None,
        }
    }

    /// Returns whether the statement commits or rolls back the whole transaction, even if
    /// `AND CHAIN` then starts the next one. Implicit commits and the commands of a two-phase
    /// commit are not recognized.
    pub fn ends_transaction(&self) -> bool {
        matches!(
            self.transaction_control(),
            Some(TransactionControl::Commit { .. } | TransactionControl::Rollback { .. })
        )
    }
}
