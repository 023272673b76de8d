//! Parses type names.

use rowlock_model::DbError;

use super::Parser;
use super::table::COLUMN_OPTIONS;
use crate::parse::ast::{Ident, TypeName};
use crate::parse::lex::TokenKind;

impl Parser<'_> {
    /// Parses the type of a cast, variable or parameter.
    pub(super) fn type_name(&mut self) -> Result<TypeName, DbError> {
        let ty = self.column_type()?;
        if ty.has_binary_collation {
            crate::errors::unsupported("the attribute BINARY outside a column", ty.at)
        } else {
            Ok(ty)
        }
    }

    /// Parses the type of a column.
    pub(super) fn column_type(&mut self) -> Result<TypeName, DbError> {
        let at = self.at();
        let mut ty = TypeName {
            name: String::new(),
            numbers: Vec::new(),
            labels: Vec::new(),
            unsigned: false,
            charset: None,
            has_binary_collation: false,
            at,
        };
        let first = self.any_word()?;
        ty.name = first.name.to_string();
        if self.is_sqlite() {
            while let Some(word) = self.word_ahead(0) {
                let mut ends = COLUMN_OPTIONS.iter().chain(&["DEFERRABLE", "ON"]);
                if ends.any(|end| end.eq_ignore_ascii_case(word)) {
                    break;
                }
                ty.name.push(' ');
                ty.name.push_str(word);
                self.advance();
            }
        } else {
            ty.name.make_ascii_uppercase();
            if ty.name == "DOUBLE" {
                self.eat_word("PRECISION");
            }
            if ty.name == "NATIONAL" {
                ty.name = format!("N{}", self.any_word()?.name.to_ascii_uppercase());
            }
            // The national character set is utf8mb3.
            if let "NCHAR" | "NVARCHAR" | "NCHARACTER" = ty.name.as_str() {
                ty.name.remove(0);
                let collation = crate::types::Collation::Utf8mb3GeneralCi;
                let name = |name: &str| Ident {
                    name: name.into(),
                    ..first.clone()
                };
                ty.charset = Some((name("utf8mb3"), name(collation.name())));
            }
        }
        if self.is_symbol("(") {
            let open = self.at();
            self.advance();
            loop {
                match self.token().kind.clone() {
                    TokenKind::Number(text) => {
                        let Ok(number) = text.parse() else {
                            return Err(self.error());
                        };
                        ty.numbers.push(number);
                    }
                    TokenKind::Text(text) if !self.is_sqlite() => ty.labels.push(text),
                    _ => return Err(self.error()),
                }
                self.advance();
                if !self.eat(",") {
                    break;
                }
            }
            self.expect(")")?;
            if self.is_sqlite() {
                // SQLite keeps a type name as written.
                ty.name.push_str(&self.text[open..self.last_end()]);
            }
        }
        if !self.is_sqlite() {
            ty.unsigned = self.eat_word("UNSIGNED");
            if ["SIGNED", "UNSIGNED"].contains(&ty.name.as_str()) {
                let _ = self.eat_word("INTEGER") || self.eat_word("INT");
            }
            if self.is_word("ZEROFILL") {
                return self.unsupported("ZEROFILL");
            }
            let is_text = matches!(
                &*ty.name,
                "CHAR"
                    | "CHARACTER"
                    | "VARCHAR"
                    | "TINYTEXT"
                    | "TEXT"
                    | "MEDIUMTEXT"
                    | "LONGTEXT"
                    | "ENUM"
                    | "SET"
            );
            ty.has_binary_collation = is_text && self.eat_word("BINARY");
            if self.eat_words(&["CHARACTER", "SET"]) || self.eat_word("CHARSET") {
                ty.charset = self.charset_type(at)?.charset;
                ty.has_binary_collation =
                    ty.has_binary_collation || (is_text && self.eat_word("BINARY"));
            }
        }
        Ok(ty)
    }

    /// Parses a character set name and returns the type `CHAR` in that character set.
    pub(super) fn charset_type(&mut self, at: usize) -> Result<TypeName, DbError> {
        let charset_at = self.at();
        let charset = self.word_or_text()?;
        let collation = self.default_collation(&charset, charset_at)?;
        Ok(TypeName {
            name: "CHAR".to_owned(),
            numbers: Vec::new(),
            labels: Vec::new(),
            unsigned: false,
            charset: Some((charset, collation)),
            has_binary_collation: false,
            at,
        })
    }
}
