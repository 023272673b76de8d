//! Parses MySQL's `SHOW` and `DESCRIBE`.

use rowlock_model::DbError;

use super::Parser;
use crate::parse::ast::{Ident, Show, ShowFilter, TableName};
use crate::parse::lex::TokenKind;

impl Parser<'_> {
    /// Parses the rest of a statement after `SHOW`.
    pub(super) fn show(&mut self) -> Result<Show, DbError> {
        let at = self.at();
        if self.eat_words(&["CREATE", "TABLE"]) {
            return self.table_name().map(Show::CreateTable);
        }
        if self.eat_words(&["CREATE", "DATABASE"]) || self.eat_words(&["CREATE", "SCHEMA"]) {
            return self.ident().map(Show::CreateDatabase);
        }
        if self.eat_words(&["COUNT"]) {
            for symbol in ["(", "*", ")"] {
                self.expect(symbol)?;
            }
            return self.warnings(true);
        }
        if self.is_word("WARNINGS") || self.is_word("ERRORS") {
            return self.warnings(false);
        }
        if self.eat_word("INDEX") || self.eat_word("INDEXES") || self.eat_word("KEYS") {
            let name = self.shown_table()?;
            let filter = if self.is_word("WHERE") {
                self.filter()?
            } else {
                None
            };
            return Ok(Show::Index { name, filter });
        }
        if self.eat_words(&["TABLE", "STATUS"]) {
            let schema = self.shown_database()?;
            let filter = self.filter()?;
            return Ok(Show::TableStatus { schema, filter });
        }
        let full = self.eat_word("FULL");
        if self.eat_word("PROCESSLIST") {
            return Ok(Show::Processlist);
        }
        if self.eat_word("COLUMNS") || self.eat_word("FIELDS") {
            let name = self.shown_table()?;
            let filter = self.filter()?;
            return Ok(Show::Columns { name, full, filter });
        }
        if self.eat_word("TABLES") {
            let schema = self.shown_database()?;
            let filter = self.filter()?;
            return Ok(Show::Tables {
                schema,
                full,
                filter,
            });
        }
        if full {
            return crate::errors::unsupported("this SHOW statement", at);
        }
        if self.eat_word("DATABASES") || self.eat_word("SCHEMAS") {
            return Ok(Show::Databases(self.filter()?));
        }
        let global = self.eat_word("GLOBAL");
        if !global {
            let _ = self.eat_word("SESSION") || self.eat_word("LOCAL");
        }
        if self.eat_word("VARIABLES") {
            let like = self.pattern()?;
            return Ok(Show::Variables { global, like });
        }
        if self.eat_word("STATUS")
            && let Some(pattern) = self.pattern()?
            && pattern.eq_ignore_ascii_case("Uptime")
        {
            return Ok(Show::Uptime);
        }
        crate::errors::unsupported("this SHOW statement", at)
    }

    /// `[FROM database]`.
    fn shown_database(&mut self) -> Result<Option<Ident>, DbError> {
        if self.eat_word("IN") || self.eat_word("FROM") {
            self.ident().map(Some)
        } else {
            Ok(None)
        }
    }

    /// `FROM table [FROM database]`.
    fn shown_table(&mut self) -> Result<TableName, DbError> {
        if !self.eat_word("IN") {
            self.expect_word("FROM")?;
        }
        let mut name = self.table_name()?;
        name.schema = self.shown_database()?.or(name.schema);
        Ok(name)
    }

    fn warnings(&mut self, count: bool) -> Result<Show, DbError> {
        let errors_only = self.eat_word("ERRORS");
        if !errors_only {
            self.expect_word("WARNINGS")?;
        }
        if self.is_word("LIMIT") {
            return self.unsupported("SHOW WARNINGS LIMIT");
        }
        Ok(Show::Warnings { errors_only, count })
    }

    /// `LIKE 'pattern'`, `WHERE column = 'text'`.
    fn filter(&mut self) -> Result<Option<ShowFilter>, DbError> {
        if !self.eat_word("WHERE") {
            return Ok(self.pattern()?.map(ShowFilter::Like));
        }
        let column = self.ident()?;
        if !self.eat("=") || !matches!(self.token().kind, TokenKind::Text(_)) {
            return self.unsupported("this condition in SHOW");
        }
        let text = self.text_literal()?;
        if ["AND", "OR", "XOR", "COLLATE"]
            .iter()
            .any(|word| self.is_word(word))
        {
            return self.unsupported("this condition in SHOW");
        }
        Ok(Some(ShowFilter::Equals(column, text)))
    }

    /// Parses a string literal.
    pub(super) fn text_literal(&mut self) -> Result<String, DbError> {
        let TokenKind::Text(text) = self.token().kind.clone() else {
            return Err(self.error());
        };
        self.advance();
        Ok(text)
    }

    /// `LIKE 'pattern'`.
    fn pattern(&mut self) -> Result<Option<String>, DbError> {
        if self.is_word("WHERE") || self.is_word("FROM") || self.is_word("IN") {
            return self.unsupported("this SHOW statement");
        }
        if !self.eat_word("LIKE") {
            return Ok(None);
        }
        self.text_literal().map(Some)
    }
}
