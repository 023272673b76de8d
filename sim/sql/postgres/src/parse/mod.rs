//! The parser, which turns SQL text into statements.
//!
//! The text is tokenized with byte offsets as spans ([`tokens`]) and split at semicolons. Session
//! and transaction control statements ([`control`]) go to our own parser, because a general
//! SQL parser accepts some of them but loses their meaning. All others go to `sqlparser`.
//! Row-locking clauses are rewritten first ([`locks`]), because `sqlparser` does not support all of
//! them.
//!
//! `sqlparser` accepts more than PostgreSQL does. [`crate::plan::bind()`] rejects any syntax tree
//! that it cannot translate. It also accepts less, so a statement gets a syntax error only if
//! PostgreSQL's grammar rejects it too (`grammar`).

use std::sync::Arc;

use rowlock_engine::interrupt;
use rowlock_model::{DbError, ErrorClass};
use sqlparser::ast;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan};

pub mod arbiter;
pub mod collation;
mod compat;
pub mod control;
mod dialect;
mod doubt;
mod grammar;
pub mod like;
pub mod locks;
pub mod newer;
pub mod outline;
pub mod plpgsql;
pub mod procedure;
pub mod referential;
pub mod schema;
mod search_cycle;
mod signature;
pub mod tokens;
pub mod trigger;

use crate::nesting::{self, too_deep};
pub(crate) use compat::is_concurrent_drop;
use tokens::{Tokens, start_of, syntax_error_at_end, syntax_error_near};

/// One statement of a SQL string.
#[derive(Clone, Debug, PartialEq)]
pub struct Statement {
    /// The full SQL string. Error positions are relative to its start.
    pub text: Arc<str>,
    /// The byte offset at which the statement starts.
    pub offset: usize,
    /// The byte offset after the end of the statement, excluding the semicolon.
    pub end: usize,
    /// The parsed statement.
    pub kind: StatementKind,
    /// Whether the syntax tree needs additional stack space ([`nesting::with_room`]).
    pub(crate) is_deep: bool,
}

/// The parsed form of a statement.
#[derive(Clone, Debug, PartialEq)]
pub enum StatementKind {
    /// A session or transaction control statement.
    Control(control::Control),
    /// A query, DML or DDL statement, to be passed to [`crate::plan::bind()`]. Spans in the tree
    /// are byte offsets ([`tokens::start_of`]).
    Data(Box<ast::Statement>),
    /// `DO`.
    Do(DoBlock),
    /// A DDL statement that has no syntax tree in `sqlparser`.
    Schema(Box<schema::SchemaStatement>),
}

/// A `DO` statement with its body.
#[derive(Clone, Debug, PartialEq)]
pub struct DoBlock {
    /// The source text of the body.
    pub source: Arc<str>,
    /// The parsed body.
    pub body: Arc<plpgsql::Block>,
    /// The command tag: `DO` or `CALL`.
    pub tag: &'static str,
}

/// Splits a SQL string at semicolons and parses each statement. Empty statements are skipped, so a
/// string with only comments yields none.
///
/// # Errors
/// Returns the first syntax error or `unsupported` error. As on the server, no statement of the
/// string may run after a syntax error.
pub fn parse(text: &str) -> Result<Vec<Statement>, DbError> {
    let text: Arc<str> = text.into();
    let all = tokens::tokenize(&text)?;
    let mut statements = Vec::new();
    for (part, next) in schema::split(&all) {
        interrupt::reserve(size_of_val(part))?;
        let significant = part
            .iter()
            .filter(|t| !matches!(t.token, Token::Whitespace(_)));
        let mut significant = significant.peekable();
        let Some(first) = significant.peek() else {
            continue;
        };
        let offset = start_of(first.span);
        let last = significant
            .last()
            .map_or(offset, |t| tokens::end_of(t.span));
        let is_recordable = || {
            let outline = outline::outline(&text[offset..last]);
            outline.is_some_and(|outline| outline.verb != outline::Verb::Fill)
        };
        let mut depth = 0;
        let kind = match parse_checked(&text, part, next, &mut depth) {
            Err(error) if error.class == ErrorClass::Unsupported && is_recordable() => {
                StatementKind::Schema(Box::new(schema::SchemaStatement::Unparsed(error)))
            }
            kind => kind.map_err(|e| doubt::classify(e, part))?,
        };
        statements.push(Statement {
            text: text.clone(),
            offset,
            end: last,
            kind,
            is_deep: depth > nesting::SHALLOW_DEPTH,
        });
    }
    interrupt::pending()?;
    Ok(statements)
}

/// Object kinds that PostgreSQL can `ALTER` but that `sqlparser` reports as syntax errors.
const UNKNOWN_TO_PARSER: &[&str] = &[
    "AGGREGATE",
    "COLLATION",
    "CONVERSION",
    "DATABASE",
    "DEFAULT",
    "EVENT",
    "EXTENSION",
    "FOREIGN",
    "LANGUAGE",
    "LARGE",
    "MATERIALIZED",
    "PROCEDURE",
    "PUBLICATION",
    "ROUTINE",
    "RULE",
    "STATISTICS",
    "SUBSCRIPTION",
    "SYSTEM",
    "TABLESPACE",
    "TEXT",
    "TRIGGER",
];

/// Like [`parse_one`], but consults the server's grammar if the statement does not parse. Its names
/// may be keywords of other databases, or it may have syntax that is not modeled.
fn parse_checked(
    text: &Arc<str>,
    part: &[TokenWithSpan],
    next: Option<&TokenWithSpan>,
    depth: &mut u32,
) -> Result<StatementKind, DbError> {
    let mut result = parse_one(text, part, next, depth);
    if result.is_ok() && !grammar::has_misleading_word(part) {
        return result;
    }
    let Some(quoted) = grammar::quote_names(text, part) else {
        return result;
    };
    if quoted != part {
        result = parse_one(text, &quoted, next, depth);
    }
    result.map_err(|error| {
        let misuse = search_cycle::misuse(text, part);
        misuse.unwrap_or_else(|| doubt::classify_grammatical(error, text, part))
    })
}

/// Returns whether the server's grammar certainly rejects the single statement in `text`.
fn is_ungrammatical(text: &str) -> bool {
    tokens::tokenize(text)
        .is_ok_and(|all| !newer::has_unmodeled_syntax(&all) && grammar::rejects(text, &all))
}

/// Parses one statement, and raises `depth` to that of its syntax tree.
fn parse_one(
    text: &Arc<str>,
    part: &[TokenWithSpan],
    next: Option<&TokenWithSpan>,
    depth: &mut u32,
) -> Result<StatementKind, DbError> {
    *depth = dialect::bracket_depth(part)?;
    let mut tokens = Tokens::new(text, part, next);
    let word = tokens.peek_word().unwrap_or_default();
    if matches!(word.as_str(), "CREATE" | "ALTER" | "COMMENT" | "REFRESH")
        && let Some(statement) = schema::parse(text, part, next)?
    {
        // These statements are rare, so the trees inside them are simply assumed to be deep.
        *depth = nesting::MAX_DEPTH;
        return Ok(StatementKind::Schema(Box::new(statement)));
    }
    if let Some(control) = control::parse(&mut tokens, &word)? {
        tokens.expect_end()?;
        return Ok(StatementKind::Control(control));
    }
    if let ("ALTER", Some(object)) = (word.as_str(), tokens.word_at(1))
        && UNKNOWN_TO_PARSER.contains(&object.as_str())
    {
        return Err(DbError::unsupported(
            format!("the statement ALTER {object}"),
            Some(tokens.position()),
        ));
    }
    match word.as_str() {
        "SELECT" | "WITH" | "INSERT" | "UPDATE" | "DELETE" | "VALUES" | "TABLE" | "CREATE"
        | "ALTER" | "DROP" | "TRUNCATE" | "MERGE" | "COMMENT" => {}
        "" if tokens.peek() == Some(&Token::LParen) => {}
        "DO" => return do_block(&mut tokens),
        "CALL" => return procedure::call(&mut tokens),
        "EXPLAIN" | "REINDEX" | "CLUSTER" | "REFRESH" | "CHECKPOINT" | "LOAD" | "SECURITY"
        | "REASSIGN" | "IMPORT" => {
            return Err(DbError::unsupported(
                format!("the statement {word}"),
                Some(tokens.position()),
            ));
        }
        _ => return Err(tokens.syntax_error()),
    }
    let mut folded = locks::encode(text, part)?;
    arbiter::encode(&mut folded);
    newer::encode(&mut folded);
    compat::reject_foreign_syntax(text, &mut folded, next)?;
    compat::reject_interval_precision(&folded)?;
    let gap = compat::unsupported_syntax_error(&folded);
    procedure::rewrite_as_function(&mut folded);
    trigger::drop_arguments(&mut folded);
    like::encode(&mut folded);
    referential::drop_column_lists(&mut folded)?;
    schema::rewrite_clauses(&mut folded);
    compat::alter_attributes_as_columns(&mut folded);
    compat::drop_planner_hints(&mut folded);
    compat::remove_concurrently(&mut folded);
    compat::quote_row_stars(&mut folded);
    compat::parenthesize_star_operands(&mut folded);
    compat::quantify_pattern_operators(&mut folded);
    compat::name_column_definitions(&mut folded);
    collation::drop_clauses(&mut folded);
    let folded = compat::end_select_lists(folded);
    parse_data(text, folded, next, depth)
        .map_err(|e| gap.unwrap_or_else(|| doubt::classify_end(e, part)))
}

/// Parses `DO [LANGUAGE plpgsql] 'body'`, with the clauses in either order.
fn do_block(tokens: &mut Tokens<'_>) -> Result<StatementKind, DbError> {
    tokens.advance();
    let mut source: Option<(String, usize)> = None;
    while !tokens.is_end() {
        if tokens.eat_word("LANGUAGE") {
            let at = tokens.position();
            let language = tokens.string().or_else(|_| tokens.name())?;
            if language != "plpgsql" {
                return Err(DbError::unsupported(format!("DO in {language}"), Some(at)));
            }
            continue;
        }
        let at = tokens.position();
        if source.is_some() {
            return Err(tokens.syntax_error());
        }
        source = Some(match tokens.peek() {
            Some(Token::DollarQuotedString(text)) => {
                tokens.advance();
                let tag = text.tag.as_ref().map_or(0, String::len);
                (text.value.clone(), at + tag + 2)
            }
            _ => (tokens.string()?, at + 1),
        });
    }
    let Some((text, at)) = source else {
        return Err(DbError::postgres("42601", "no inline code specified"));
    };
    let body = plpgsql::parse(&text).map_err(|e| match e.position {
        Some(inside) => e.at(at + inside),
        None => e,
    })?;
    Ok(StatementKind::Do(DoBlock {
        source: text.into(),
        body: Arc::new(body),
        tag: "DO",
    }))
}

fn parse_data(
    text: &str,
    mut tokens: Vec<TokenWithSpan>,
    next: Option<&TokenWithSpan>,
    depth: &mut u32,
) -> Result<StatementKind, DbError> {
    tokens::rewrite_table_command(&mut tokens);
    compat::expand_isnull(&mut tokens);
    let start = tokens.first().map_or(0, |t| start_of(t.span));
    let error_at = |token: Option<&TokenWithSpan>| match token {
        Some(t) if t.token != Token::EOF => syntax_error_near(text, t),
        _ => next.map_or_else(|| syntax_error_at_end(text), |t| syntax_error_near(text, t)),
    };
    dialect::with_parser(tokens, |parser| match parser.parse_statement() {
        Ok(mut statement) => {
            let rest = parser.peek_token();
            if rest.token != Token::EOF {
                return Err(error_at(Some(&rest)));
            }
            *depth = nesting::limit_statement(&mut statement, start)?.max(*depth);
            Ok(StatementKind::Data(Box::new(statement)))
        }
        Err(ParserError::RecursionLimitExceeded) => Err(too_deep(start)),
        Err(ParserError::TokenizerError(message) | ParserError::ParserError(message)) => {
            let offset = tokens::offset_in_message(&message);
            let found = offset.and_then(|at| parser.token_at_byte(at));
            Err(match found {
                Some(token) => error_at(Some(&token)),
                None if message.contains("found: EOF") => error_at(None),
                None => error_at(Some(&parser.peek_token())),
            })
        }
    })
}

/// Looks up a token by its starting byte offset.
trait TokenAt {
    fn token_at_byte(&self, at: usize) -> Option<TokenWithSpan>;
}

impl TokenAt for Parser<'_> {
    fn token_at_byte(&self, at: usize) -> Option<TokenWithSpan> {
        (0..=self.index() + 1)
            .rev()
            .map(|i| self.token_at(i))
            .find(|t| t.token != Token::EOF && start_of(t.span) == at)
            .cloned()
    }
}
