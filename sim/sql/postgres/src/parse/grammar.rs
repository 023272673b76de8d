//! Checks a statement against PostgreSQL's own grammar (`gram.y` of version 17).
//!
//! The grammar tells whether a statement that `sqlparser` rejects is valid, and which of its words
//! are names. It is not asked about the statements that parse without doubt.

use postgresql_cst_parser::syntax_kind::SyntaxKind;
use rowlock_engine::{interrupt, stack};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::tokens::{end_of, is_keyword, is_string, start_of};

/// The largest statement that is checked, in tokens. The check cannot be interrupted.
const MAX_TOKENS: usize = 50_000;

/// The memory and the stack space for the syntax tree, in bytes per token. A list is a left-deep
/// tree.
const BYTES_PER_TOKEN: usize = 2 << 10;

/// The characters of operators and punctuation (manual, "Lexical Structure").
const SYMBOLS: &str = "+-*/<>=~!@#%^&|`?(),.;:[]";

/// Words that start a clause of another database where PostgreSQL has a name, so that `sqlparser`
/// may accept the statement with another meaning.
const MISLEADING: [Keyword; 7] = [
    Keyword::ANTI,
    Keyword::ASOF,
    Keyword::GLOBAL,
    Keyword::MINUS,
    Keyword::SEMI,
    Keyword::STRAIGHT_JOIN,
    Keyword::TOP,
];

/// Returns whether `sqlparser` may misread a name in the statement without failing.
pub(super) fn has_misleading_word(statement: &[TokenWithSpan]) -> bool {
    let mut tokens = statement.iter();
    tokens.any(|t| matches!(&t.token, Token::Word(word) if MISLEADING.contains(&word.keyword)))
}

/// Returns the statement with quotes around each name that is a keyword for `sqlparser`. Returns
/// `None` unless the statement is known to be grammatical.
pub(super) fn quote_names(text: &str, statement: &[TokenWithSpan]) -> Option<Vec<TokenWithSpan>> {
    let (offsets, names) = check(text, statement)?;
    let names = names?;
    let mut quoted = statement.to_vec();
    for (token, offset) in quoted.iter_mut().zip(offsets) {
        if let Token::Word(word) = &token.token
            && word.keyword != Keyword::NoKeyword
            && names.binary_search(&offset).is_ok()
        {
            token.token = Token::make_word(&word.value.to_ascii_lowercase(), Some('"'));
        }
    }
    Some(quoted)
}

/// Returns whether the statement is known not to be grammatical.
pub(super) fn rejects(text: &str, statement: &[TokenWithSpan]) -> bool {
    matches!(check(text, statement), Some((_, None)))
}

/// Returns the offsets of the tokens in the statement's [`skeleton`] and, if it is grammatical,
/// those of its names. Returns `None` if the statement cannot be checked.
fn check(text: &str, statement: &[TokenWithSpan]) -> Option<(Vec<usize>, Option<Vec<usize>>)> {
    if statement.len() > MAX_TOKENS {
        return None;
    }
    let bytes = statement.len() * BYTES_PER_TOKEN;
    interrupt::reserve(bytes).ok()?;
    let (skeleton, offsets) = skeleton(text, statement)?;
    Some((
        offsets,
        stack::with_headroom(bytes, || name_offsets(&skeleton)),
    ))
}

/// Parses `sql`, and returns the offsets of the names of tables, columns and parameters in order.
fn name_offsets(sql: &str) -> Option<Vec<usize>> {
    use SyntaxKind as K;
    let tree = postgresql_cst_parser::parse(sql).ok()?;
    let names = tree.descendants().filter(|node| {
        // `sqlparser` has keywords for what the grammar treats as names in these two places.
        let mut ancestors = node.ancestors().map(|ancestor| ancestor.kind());
        matches!(
            node.kind(),
            K::ColId | K::ColLabel | K::BareColLabel | K::param_name
        ) && !ancestors.any(|kind| matches!(kind, K::access_method_clause | K::PartitionBoundSpec))
    });
    Some(names.map(|name| name.text_range().start().into()).collect())
}

/// Returns a text with the same grammatical structure in which all constants are trivial, and the
/// offset of each token in it. The scanner of the grammar panics on some constants and characters.
fn skeleton(text: &str, statement: &[TokenWithSpan]) -> Option<(String, Vec<usize>)> {
    let mut sql = String::new();
    let mut offsets = Vec::new();
    // The end of the preceding token, if that is a string.
    let mut string_end = None;
    for token in statement {
        let start = start_of(token.span);
        let end = end_of(token.span);
        let source = text.get(start..end)?;
        let gap = string_end.and_then(|string_end| text.get(string_end..start));
        offsets.push(sql.len());
        let part = match &token.token {
            Token::Whitespace(_) => {
                sql.push(' ');
                continue;
            }
            Token::Word(word) if word.quote_style.is_some() || !source.is_ascii() => " x",
            Token::Word(word) => &word.value,
            Token::Number(..) if source.parse::<i32>().is_ok() => " 1",
            Token::Number(..) => " 1.5",
            Token::Placeholder(name) if name.starts_with('$') => {
                name[1..].parse::<i32>().ok().map(|_| " $1")?
            }
            // A string continues after a newline.
            Token::SingleQuotedString(_) if gap.is_some_and(|gap| gap.contains('\n')) => "",
            Token::HexStringLiteral(_) | Token::SingleQuotedByteStringLiteral(_) => " b''",
            other if is_string(other) => " ''",
            _ => source
                .chars()
                .all(|c| SYMBOLS.contains(c))
                .then_some(source)?,
        };
        // The server's scanner makes `UESCAPE 'c'` part of the preceding string.
        if gap.is_some() && is_keyword(&token.token, "UESCAPE") {
            sql.truncate(sql.rfind("''")?);
        } else {
            sql.push_str(part);
        }
        if !part.ends_with(|c| SYMBOLS.contains(c)) {
            sql.push(' ');
        }
        string_end = source.ends_with('\'').then_some(end);
    }
    (!sql.contains("..")).then_some((sql, offsets))
}
