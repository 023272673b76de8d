//! Divides SQL into names, constants and symbols.

use rowlock_model::{Dialect, sql_text};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Token {
    /// A keyword, an unquoted name or a number. ASCII letters are in lowercase.
    Word(String),
    Quoted(String),
    /// A string constant, with its value unless it has a backslash or dollar quotes.
    Text(Option<String>),
    Symbol(char),
}

impl Token {
    pub(super) fn word(&self) -> Option<&str> {
        match self {
            Token::Word(word) => Some(word),
            _ => None,
        }
    }

    pub(super) fn is(&self, word: &str) -> bool {
        self.word() == Some(word)
    }

    /// Returns the name that it is, if it can be one.
    pub(super) fn name(&self) -> Option<&str> {
        match self {
            Token::Word(name) | Token::Quoted(name) => Some(name),
            _ => None,
        }
    }
}

/// Returns the form in which names are looked up. Names that a server may equate have the same one.
pub(crate) fn fold(name: &str) -> String {
    /// PostgreSQL truncates longer names (manual, "Identifiers and Key Words").
    const MAX_NAME_BYTES: usize = 63;
    if name.is_ascii() {
        return name[..name.len().min(MAX_NAME_BYTES)].to_ascii_lowercase();
    }
    let fits = |(at, c): &(usize, char)| at + c.len_utf8() <= MAX_NAME_BYTES;
    let kept = name.char_indices().take_while(fits);
    kept.flat_map(|(_, c)| c.to_lowercase()).collect()
}

/// Returns whether the name of a table, which may have a schema, can stand for a folded one.
pub(crate) fn is_named(name: &str, folded: &str) -> bool {
    let starts = name.match_indices('.').map(|(at, _)| at + 1);
    starts.chain([0]).any(|at| fold(&name[at..]) == folded)
}

/// Returns the tokens of `sql`, or `None` if it can hide a name in an executable comment or an escape.
pub(super) fn tokenize(sql: &str, dialect: Dialect) -> Option<Vec<Token>> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_' || !c.is_ascii();
    let mut tokens = Vec::new();
    let mut at = 0;
    while let Some(first) = sql[at..].chars().next() {
        let rest = &sql[at..];
        let is_executable = rest.starts_with("/*!") || rest.starts_with("/*M!");
        if is_executable || rest.starts_with("U&") || rest.starts_with("u&") {
            return None;
        }
        if let Some(end) = sql_text::skip_quoted_or_comment(sql, at, dialect) {
            let quoted = &sql[at..end];
            let content = || sql_text::unquote(quoted, first);
            match first {
                '"' | '`' => tokens.push(Token::Quoted(content())),
                '\'' => tokens.push(Token::Text((!quoted.contains('\\')).then(content))),
                '$' => tokens.push(Token::Text(None)),
                _ => {}
            }
            at = end;
        } else if is_word(first) {
            let length = rest.find(|c| !is_word(c) && c != '$').unwrap_or(rest.len());
            tokens.push(Token::Word(rest[..length].to_ascii_lowercase()));
            at += length;
        } else {
            tokens.extend((!first.is_whitespace()).then_some(Token::Symbol(first)));
            at += first.len_utf8();
        }
    }
    (!sql.contains(char::REPLACEMENT_CHARACTER)).then_some(tokens)
}

/// Returns the tokens that are outside all parentheses and brackets, with their positions.
pub(super) fn top_level(tokens: &[Token]) -> impl Iterator<Item = (usize, &Token)> {
    let mut depth = 0;
    tokens.iter().enumerate().filter(move |(_, token)| {
        let opens = matches!(token, Token::Symbol('(' | '['));
        let closes = matches!(token, Token::Symbol(')' | ']'));
        depth += i32::from(opens) - i32::from(closes);
        depth == 0 && !closes
    })
}

#[cfg(test)]
mod tests {
    use super::Token::{Quoted, Text, Word};
    use super::*;

    #[test]
    fn a_doubled_quote_is_part_of_the_token() {
        let sql = r#"'a''b' 'c' "d""e" E'f''\'' g"#;
        let expected = [
            Text(Some("a'b".into())),
            Text(Some("c".into())),
            Quoted("d\"e".into()),
            Word("e".into()),
            Text(None),
            Word("g".into()),
        ];
        assert_eq!(tokenize(sql, Dialect::Postgres).unwrap(), expected);
    }
}
