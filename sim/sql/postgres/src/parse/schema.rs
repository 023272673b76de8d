//! Parsing of the DDL statements that `sqlparser` lacks or supports only in part.

use std::sync::Arc;

use rowlock_model::DbError;
use sqlparser::ast;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::control::{RelationName, TableLockMode, relation};
use super::outline::object_type;
use super::tokens::{self, Tokens, is_keyword};
use super::{StatementKind, parse_data};
use crate::plan::catalog::ReplicaIdentity;
use crate::plan::ddl::CommentTarget;
use crate::plan::qualified::{full_name, quote_identifier};
use crate::plan::unmodeled::ObjectKind;

/// A DDL statement that has no syntax tree in `sqlparser`.
#[derive(Clone, Debug, PartialEq)]
pub enum SchemaStatement {
    /// `CREATE DOMAIN`, as a table whose only column is named `value`.
    CreateDomain(Box<ast::CreateTable>),
    /// `CREATE MATERIALIZED VIEW`, as `CREATE TABLE .. AS`.
    CreateMaterializedView(Box<ast::CreateTable>),
    /// `REFRESH MATERIALIZED VIEW`.
    Refresh {
        /// The view.
        name: RelationName,
        /// False for `WITH NO DATA`.
        populates: bool,
    },
    /// `ALTER INDEX .. RENAME TO`.
    RenameIndex {
        /// The index.
        name: RelationName,
        /// `IF EXISTS`.
        if_exists: bool,
        /// The new name.
        to: Arc<str>,
    },
    /// `ALTER SEQUENCE .. RENAME TO`.
    RenameSequence {
        /// The sequence.
        name: RelationName,
        /// `IF EXISTS`.
        if_exists: bool,
        /// The new name.
        to: Arc<str>,
    },
    /// `ALTER TRIGGER .. RENAME TO`.
    RenameTrigger {
        /// The trigger.
        name: Arc<str>,
        /// Its table or view.
        table: RelationName,
        /// The new name.
        to: Arc<str>,
    },
    /// `ALTER INDEX .. ATTACH PARTITION`.
    AttachIndex {
        /// The index of the partitioned table.
        parent: RelationName,
        /// The index of the partition.
        child: RelationName,
    },
    /// `ALTER INDEX .. ALTER COLUMN .. SET STATISTICS`. The target has no effect, because the
    /// simulator's statistics are exact.
    IndexStatistics {
        /// The index.
        name: RelationName,
        /// `IF EXISTS`.
        if_exists: bool,
        /// The number of the index column, starting at 1.
        column: u16,
    },
    /// `ALTER SEQUENCE .. OWNED BY`.
    OwnSequence {
        /// The sequence.
        name: RelationName,
        /// The table and the column, or `None` for `OWNED BY NONE`.
        owner: Option<(RelationName, Arc<str>)>,
    },
    /// A statement that changes only properties that do not affect how rows are read and locked:
    /// comments, the replica identity, the storage and statistics of columns, and ownership among
    /// superusers.
    Annotate(Annotation),
    /// A statement that failed to parse with this `unsupported` error, but has an
    /// [outline](super::outline).
    Unparsed(DbError),
}

/// See [`SchemaStatement::Annotate`].
#[derive(Clone, Debug, PartialEq)]
pub struct Annotation {
    /// The object, if it is a relation.
    pub relation: Option<RelationName>,
    /// `IF EXISTS`.
    pub if_exists: bool,
    /// The object, if it is a function or procedure.
    pub routine: Option<RelationName>,
    /// The lock on the relation.
    pub mode: TableLockMode,
    /// The role after `OWNER TO`.
    pub owner: Option<Arc<str>>,
    /// The object and the text of `COMMENT ON`, if the catalogs list comments on such objects.
    pub comment: Option<(CommentTarget, Option<Arc<str>>)>,
    /// The clause after `REPLICA IDENTITY`.
    pub replica_identity: Option<ReplicaIdentity<Arc<str>>>,
    /// The command tag.
    pub tag: &'static str,
}

/// Parses a statement of this module, or returns `None` for any other.
///
/// # Errors
/// Returns a syntax error (42601) or an `unsupported` error.
pub(super) fn parse(
    text: &str,
    part: &[TokenWithSpan],
    next: Option<&TokenWithSpan>,
) -> Result<Option<SchemaStatement>, DbError> {
    let tokens = &mut Tokens::new(text, part, next);
    let at = tokens.position();
    let statement = if tokens.eat_words(&["CREATE", "DOMAIN"]) {
        relation(tokens)?;
        let name_end = tokens.last_end();
        tokens.eat_word("AS");
        let table = domain_as_table(part, name_end, tokens.position());
        return Ok(Some(SchemaStatement::CreateDomain(create_table(
            text, table, at,
        )?)));
    } else if tokens.eat_words(&["CREATE", "MATERIALIZED", "VIEW"]) {
        let mut table = significant(part);
        table.remove(1);
        table[1].token = Token::make_keyword("TABLE");
        let table = create_table(text, table, at)?;
        return Ok(Some(SchemaStatement::CreateMaterializedView(table)));
    } else if tokens.eat_words(&["REFRESH", "MATERIALIZED", "VIEW"]) {
        if tokens.eat_word("CONCURRENTLY") {
            let feature = "REFRESH MATERIALIZED VIEW CONCURRENTLY";
            return Err(DbError::unsupported(feature, Some(at)));
        }
        let name = relation(tokens)?;
        let populates =
            tokens.eat_words(&["WITH", "DATA"]) || !tokens.eat_words(&["WITH", "NO", "DATA"]);
        Some(SchemaStatement::Refresh { name, populates })
    } else if tokens.eat_words(&["COMMENT", "ON"]) {
        comment(tokens)?
    } else if tokens.eat_words(&["ALTER", "TRIGGER"]) {
        alter_trigger(tokens).ok()
    } else if tokens.eat_word("ALTER") {
        alter(tokens).ok().flatten()
    } else {
        None
    };
    // Anything that follows belongs to a form that another parser handles.
    Ok(statement.filter(|_| tokens.is_end()))
}

fn significant(part: &[TokenWithSpan]) -> Vec<TokenWithSpan> {
    let tokens = part.iter().cloned();
    tokens
        .filter(|t| !matches!(t.token, Token::Whitespace(_)))
        .collect()
}

/// Rewrites `CREATE DOMAIN name AS definition` to `CREATE TABLE name (value definition)`.
fn domain_as_table(
    part: &[TokenWithSpan],
    name_end: usize,
    definition: usize,
) -> Vec<TokenWithSpan> {
    let mut all = significant(part);
    all[1].token = Token::make_keyword("TABLE");
    let span = all[2].span;
    let new = |token| TokenWithSpan { token, span };
    let index = |at: usize| all.partition_point(|t| tokens::start_of(t.span) < at);
    let between = index(name_end)..index(definition);
    all.splice(
        between,
        [Token::LParen, Token::make_word("value", Some('"'))].map(new),
    );
    all.push(new(Token::RParen));
    all
}

fn create_table(
    text: &str,
    tokens: Vec<TokenWithSpan>,
    at: usize,
) -> Result<Box<ast::CreateTable>, DbError> {
    if let Ok(StatementKind::Data(tree)) = parse_data(text, tokens, None, &mut 0)
        && let ast::Statement::CreateTable(create) = *tree
    {
        return Ok(Box::new(create));
    }
    Err(DbError::unsupported("this DDL statement", Some(at)))
}

/// Parses the rest of `COMMENT ON`, except for tables and columns.
fn comment(tokens: &mut Tokens<'_>) -> Result<Option<SchemaStatement>, DbError> {
    if matches!(tokens.peek_word().as_deref(), Some("TABLE" | "COLUMN")) {
        return Ok(None);
    }
    let mut locked = None;
    let target = if tokens.eat_word("SCHEMA") {
        Some(CommentTarget::Schema(quote_identifier(&tokens.name()?)))
    } else if tokens.eat_word("CONSTRAINT") {
        let name = tokens.name()?;
        tokens.expect_word("ON")?;
        if tokens.eat_word("DOMAIN") {
            None
        } else {
            Some(CommentTarget::Constraint(written(&relation(tokens)?), name))
        }
    } else if tokens.eat_word("TRIGGER") {
        let name = tokens.name()?;
        tokens.expect_word("ON")?;
        Some(CommentTarget::Trigger(written(&relation(tokens)?), name))
    } else {
        let kind = if tokens.eat_word("SEQUENCE") {
            Some(ObjectKind::Relation)
        } else {
            object_type(tokens).map(|(_, kind, _)| *kind)
        };
        match kind {
            Some(ObjectKind::Relation) => {
                let name = locked.insert(relation(tokens)?);
                Some(CommentTarget::Relation(written(name)))
            }
            Some(ObjectKind::Index) => Some(CommentTarget::Relation(written(&relation(tokens)?))),
            Some(ObjectKind::Type) => Some(CommentTarget::Type(written(&relation(tokens)?))),
            Some(ObjectKind::Function) => {
                Some(CommentTarget::Function(written(&relation(tokens)?)))
            }
            _ => None,
        }
    };
    while !tokens.eat_word("IS") {
        if tokens.is_end() {
            return Err(tokens.syntax_error());
        }
        tokens.advance();
    }
    let text = match tokens.peek() {
        Some(Token::DollarQuotedString(text)) => Some(text.value.as_str()),
        Some(Token::SingleQuotedString(text) | Token::EscapedStringLiteral(text)) => {
            Some(text.as_str())
        }
        _ => None,
    };
    let text = text.filter(|text| !text.is_empty()).map(Arc::from);
    tokens.advance();
    Ok(Some(SchemaStatement::Annotate(Annotation {
        relation: locked,
        comment: target.map(|target| (target, text)),
        replica_identity: None,
        if_exists: false,
        routine: None,
        mode: TableLockMode::ShareUpdateExclusive,
        owner: None,
        tag: "COMMENT",
    })))
}

/// Formats a name in the input syntax of the object identifier types.
fn written(name: &RelationName) -> String {
    match &name.schema {
        Some(schema) => full_name(schema, &name.name),
        None => quote_identifier(&name.name),
    }
}

/// Parses the clause after `REPLICA IDENTITY`.
fn replica_identity(tokens: &mut Tokens<'_>) -> Result<ReplicaIdentity<Arc<str>>, DbError> {
    Ok(if tokens.eat_words(&["USING", "INDEX"]) {
        ReplicaIdentity::Index(tokens.name()?.into())
    } else if tokens.eat_word("FULL") {
        ReplicaIdentity::Full
    } else if tokens.eat_word("NOTHING") {
        ReplicaIdentity::Nothing
    } else {
        tokens.expect_word("DEFAULT")?;
        ReplicaIdentity::Default
    })
}

fn alter(tokens: &mut Tokens<'_>) -> Result<Option<SchemaStatement>, DbError> {
    let (kind, tag) = if tokens.eat_word("SEQUENCE") {
        (ObjectKind::Relation, "ALTER SEQUENCE")
    } else if tokens.eat_word("SCHEMA") {
        (ObjectKind::Other, "ALTER SCHEMA")
    } else if let Some((_, kind, [_, tag, _])) = object_type(tokens) {
        (*kind, *tag)
    } else {
        return Ok(None);
    };
    let if_exists = tokens.eat_words(&["IF", "EXISTS"]);
    tokens.eat_word("ONLY");
    let mut annotation = Annotation {
        relation: None,
        routine: None,
        if_exists,
        mode: TableLockMode::AccessExclusive,
        owner: None,
        comment: None,
        replica_identity: None,
        tag,
    };
    if kind == ObjectKind::Index {
        return alter_index(tokens, if_exists);
    } else if kind == ObjectKind::Relation {
        let name = relation(tokens)?;
        if tokens.eat_words(&["OWNED", "BY"]) {
            let owner = owning_column(tokens)?;
            return Ok(Some(SchemaStatement::OwnSequence { name, owner }));
        }
        if tag == "ALTER SEQUENCE" && tokens.eat_words(&["RENAME", "TO"]) {
            let to = tokens.name()?.into();
            return Ok(Some(SchemaStatement::RenameSequence {
                name,
                if_exists,
                to,
            }));
        }
        annotation.relation = Some(name);
        if tokens.eat_words(&["REPLICA", "IDENTITY"]) {
            annotation.replica_identity = Some(replica_identity(tokens)?);
            return Ok(Some(SchemaStatement::Annotate(annotation)));
        }
        if let Some(mode) = tuning(tokens) {
            annotation.mode = mode;
            return Ok(Some(SchemaStatement::Annotate(annotation)));
        }
    } else {
        if kind == ObjectKind::Function {
            annotation.routine = Some(relation(tokens)?);
        }
        // Skip the name and the argument list.
        while !tokens.is_end() && tokens.word_at(1).as_deref() != Some("TO") {
            tokens.advance();
        }
    }
    if !tokens.eat_words(&["OWNER", "TO"]) {
        return Ok(None);
    }
    annotation.owner = Some(tokens.name()?.into());
    Ok(Some(SchemaStatement::Annotate(annotation)))
}

/// Parses the rest of `ALTER TRIGGER .. RENAME TO`.
fn alter_trigger(tokens: &mut Tokens<'_>) -> Result<SchemaStatement, DbError> {
    let name = tokens.name()?.into();
    tokens.expect_word("ON")?;
    let table = relation(tokens)?;
    tokens.expect_word("RENAME")?;
    tokens.expect_word("TO")?;
    let to = tokens.name()?.into();
    Ok(SchemaStatement::RenameTrigger { name, table, to })
}

fn alter_index(
    tokens: &mut Tokens<'_>,
    if_exists: bool,
) -> Result<Option<SchemaStatement>, DbError> {
    let name = relation(tokens)?;
    Ok(if tokens.eat_words(&["RENAME", "TO"]) {
        let to = tokens.name()?.into();
        Some(SchemaStatement::RenameIndex {
            name,
            if_exists,
            to,
        })
    } else if tokens.eat_words(&["ATTACH", "PARTITION"]) {
        let parent = name;
        let child = relation(tokens)?;
        Some(SchemaStatement::AttachIndex { parent, child })
    } else if tokens.eat_word("ALTER") {
        tokens.eat_word("COLUMN");
        let column = number(tokens).filter(|column| *column > 0);
        let has_target = tokens.eat_words(&["SET", "STATISTICS"])
            && if tokens.eat(&Token::Minus) {
                number(tokens) == Some(1)
            } else {
                number(tokens).is_some()
            };
        column
            .filter(|_| has_target)
            .map(|column| SchemaStatement::IndexStatistics {
                name,
                if_exists,
                column,
            })
    } else {
        None
    })
}

/// Consumes a small unsigned integer.
fn number(tokens: &mut Tokens<'_>) -> Option<u16> {
    let Token::Number(digits, _) = tokens.peek()? else {
        return None;
    };
    tokens.advance();
    digits.parse().ok()
}

/// Parses `NONE` or `[schema.]table.column`.
fn owning_column(tokens: &mut Tokens<'_>) -> Result<Option<(RelationName, Arc<str>)>, DbError> {
    if tokens.eat_word("NONE") {
        return Ok(None);
    }
    let mut table = relation(tokens)?;
    if tokens.eat(&Token::Period) {
        return Ok(Some((table, tokens.name()?.into())));
    }
    let name = table.schema.take().ok_or_else(|| tokens.syntax_error())?;
    let column = std::mem::replace(&mut table.name, name);
    Ok(Some((table, column)))
}

/// Consumes an action of `ALTER TABLE` that affects only storage or statistics, and returns its
/// lock mode.
fn tuning(tokens: &mut Tokens<'_>) -> Option<TableLockMode> {
    let mode = if tokens.eat_words(&["CLUSTER", "ON"]) {
        TableLockMode::ShareUpdateExclusive
    } else {
        let is = |ahead: usize, word: &str| tokens.word_at(ahead).as_deref() == Some(word);
        let set = if is(1, "COLUMN") { 3 } else { 2 };
        let mode = match tokens
            .word_at(set + 1)
            .filter(|_| is(0, "ALTER") && is(set, "SET"))?
            .as_str()
        {
            "STATISTICS" => TableLockMode::ShareUpdateExclusive,
            "STORAGE" | "COMPRESSION" => TableLockMode::AccessExclusive,
            _ => return None,
        };
        (0..set + 2).for_each(|_| tokens.advance());
        tokens.eat(&Token::Minus);
        mode
    };
    tokens.advance();
    Some(mode)
}

/// Removes the clauses that `sqlparser` lacks. The binder reads `ON ONLY` and
/// `SEQUENCE NAME` from the SQL text.
pub(super) fn rewrite_clauses(tokens: &mut Vec<TokenWithSpan>) {
    let find = |tokens: &[TokenWithSpan], words: &[&str]| {
        let matches =
            |run: &[TokenWithSpan]| run.iter().zip(words).all(|(t, w)| is_keyword(&t.token, w));
        tokens.windows(words.len()).position(matches)
    };
    if !tokens
        .first()
        .is_some_and(|t| is_keyword(&t.token, "CREATE") || is_keyword(&t.token, "ALTER"))
    {
        return;
    }
    drop_without_oids(tokens);
    if find(tokens, &["UNLOGGED", "SEQUENCE"]) == Some(1) {
        tokens.remove(1);
    }
    if matches!(find(tokens, &["INDEX"]), Some(1 | 2))
        && let Some(on) = find(tokens, &["ON", "ONLY"])
    {
        tokens.remove(on + 1);
    }
    let name_length = |tokens: &[TokenWithSpan], at: usize| match tokens.get(at + 1) {
        Some(t) if t.token == Token::Period => 3,
        _ => 1,
    };
    while find(tokens, &["AS", "IDENTITY"]).is_some()
        && let Some(at) = find(tokens, &["SEQUENCE", "NAME"])
    {
        let end = (at + 2 + name_length(tokens, at + 2)).min(tokens.len());
        tokens.drain(at..end);
        let mut rest = tokens[at..].split(|t| t.token == Token::RParen);
        let options = rest.next().unwrap_or_default();
        if let Some(ahead) = find(options, &["UNLOGGED"]).or(find(options, &["LOGGED"])) {
            tokens.remove(at + ahead);
        }
    }
}

/// Removes `WITHOUT OIDS` after the columns of `CREATE TABLE`. `sqlparser` lacks that clause, and it has
/// had no effect since PostgreSQL 12 (see `CREATE TABLE` in the manual).
fn drop_without_oids(tokens: &mut Vec<TokenWithSpan>) {
    let word = |i: usize, w: &str| tokens.get(i).is_some_and(|t| is_keyword(&t.token, w));
    if !word(0, "CREATE") || !(1..4).any(|i| word(i, "TABLE")) {
        return;
    }
    let mut depth = 0;
    let end = tokens.iter().position(|t| {
        depth += i32::from(t.token == Token::LParen) - i32::from(t.token == Token::RParen);
        depth == 0 && (t.token == Token::RParen || is_keyword(&t.token, "AS"))
    });
    if let Some(end) =
        end.filter(|at| word(at + 1, "WITHOUT") && word(at + 2, "OIDS") && !word(at + 3, "WITH"))
    {
        tokens.drain(end + 1..end + 3);
    }
}

/// Returns the name after `SEQUENCE NAME` in the part of a statement that defines `column`.
pub fn sequence_name(text: &str, column: &str) -> Option<Arc<str>> {
    let all = tokens::tokenize(text).ok()?;
    let mut tokens = Tokens::new(text, &all, None);
    let mut depth = 0;
    let mut name_follows = false;
    let mut is_own = false;
    while !(is_own && tokens.eat_words(&["SEQUENCE", "NAME"])) {
        let token = tokens.peek()?;
        match token {
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            Token::Comma if depth <= 1 => is_own = false,
            Token::Word(word) if name_follows && depth <= 1 => {
                is_own |= match word.quote_style {
                    Some(_) => word.value == column,
                    None => word.value.eq_ignore_ascii_case(column),
                };
            }
            _ => {}
        }
        let mut introducers = ["ADD", "ALTER", "COLUMN", "EXISTS"].into_iter();
        name_follows = matches!(token, Token::LParen | Token::Comma)
            || introducers.any(|word| is_keyword(token, word));
        tokens.advance();
    }
    relation(&mut tokens).ok().map(|name| name.name)
}

/// Splits tokens at the semicolons that end a statement. Returns each statement with its
/// semicolon. Those in a `BEGIN ATOMIC` body or in the actions of a rule do not count.
pub(super) fn split(all: &[TokenWithSpan]) -> Vec<(&[TokenWithSpan], Option<&TokenWithSpan>)> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut blocks = 0;
    let mut parentheses = 0;
    let mut is_rule = false;
    let mut previous = &Token::EOF;
    for (at, each) in all.iter().enumerate() {
        let is = |word| is_keyword(&each.token, word);
        match &each.token {
            Token::Whitespace(_) => continue,
            Token::SemiColon if blocks == 0 && (!is_rule || parentheses == 0) => {
                parts.push((&all[start..at], Some(each)));
                start = at + 1;
                parentheses = 0;
                is_rule = false;
            }
            Token::LParen => parentheses += 1,
            Token::RParen => parentheses -= 1,
            _ if is("ATOMIC") && is_keyword(previous, "BEGIN") => blocks = 1,
            _ if blocks > 0 => blocks += i32::from(is("CASE")) - i32::from(is("END")),
            _ if is("RULE") => {
                is_rule |= is_keyword(previous, "CREATE") || is_keyword(previous, "REPLACE");
            }
            _ => {}
        }
        previous = &each.token;
    }
    parts.push((&all[start..], None));
    parts
}
