//! The SQL mode `ANSI_QUOTES`, in which double quotes enclose identifiers instead of strings.
//!
//! Such identifiers are given backticks before the text is parsed. That keeps all positions, and the
//! stored text of a view or a prepared statement then means the same in every mode.

use std::borrow::Cow;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Dialect};
use rowlock_sql_mysql_sqlite::parse::ast::Statement;
use rowlock_sql_mysql_sqlite::parse::{self, lex};

use super::sql_mode::SqlMode;
use super::statement::ParsedStatement;
use crate::database::{MySql, Script, cache_script};

/// Replaces the quotation marks of the tokens that are enclosed in `from`.
///
/// # Errors
/// Returns `unsupported` for a token that needs escapes.
pub(crate) fn requote(
    text: &str,
    dialect: Dialect,
    from: char,
    to: char,
) -> Result<String, DbError> {
    let mut result = text.to_owned();
    let (tokens, error) = lex::tokenize(text, dialect);
    let refuse =
        |at| DbError::unsupported("this identifier with the SQL mode ANSI_QUOTES", Some(at));
    if let Some(at) = error.and_then(|error| error.position)
        && text[at..].starts_with(from)
    {
        return Err(refuse(at));
    }
    for token in tokens {
        let source = &text[token.at..token.end];
        if let Some(name) = source.strip_prefix(from).and_then(|s| s.strip_suffix(from)) {
            if name.contains(['"', '`', '\\']) {
                return Err(refuse(token.at));
            }
            result.replace_range(token.at..token.end, &format!("{to}{name}{to}"));
        }
    }
    Ok(result)
}

impl MySql {
    /// Returns whether a session has the mode.
    pub(crate) fn has_ansi_quotes(&self, session: SessionId) -> bool {
        let settings = &self.store.session(session).settings;
        settings.sql_mode.contains(SqlMode::ANSI_QUOTES)
    }

    /// Returns the text that means in the default mode what `text` means to the session.
    pub(crate) fn without_ansi_quotes<'t>(
        &self,
        session: SessionId,
        text: &'t str,
    ) -> Result<Cow<'t, str>, DbError> {
        if self.has_ansi_quotes(session) && text.contains('"') {
            requote(text, self.store.flavor.dialect(), '"', '`').map(Cow::Owned)
        } else {
            Ok(Cow::Borrowed(text))
        }
    }

    /// Parses a text in the session's mode.
    pub(crate) fn parse_for_session(&mut self, session: SessionId, text: &str) -> Script {
        if !self.has_ansi_quotes(session) || !text.contains('"') {
            return self.parse_script(text);
        }
        if let Some(script) = self.ansi_scripts.get(text) {
            return Rc::clone(script);
        }
        let dialect = self.store.flavor.dialect();
        let statements = match requote(text, dialect, '"', '`') {
            Ok(requoted) => parse::parse_on(&requoted, self.store.flavor.server_version()),
            Err(error) => vec![Err(error)],
        };
        let original: Arc<str> = text.into();
        let statements = statements.into_iter().map(|parsed| {
            let mut parsed = parsed?;
            // A result column without an alias is named by the text that the client sent.
            if let Statement::Query(_) = parsed.tree {
                parsed.text = Arc::clone(&original);
            }
            Ok(Rc::new(ParsedStatement::new(parsed)))
        });
        let script: Script = statements.collect();
        cache_script(&mut self.ansi_scripts, text, &script);
        script
    }
}
