//! Recognizes which object a DDL statement concerns, without parsing its definition.
//!
//! An outline is enough to record an object that is not modeled, and to determine the statements
//! that depend on it. Where the tokens are ambiguous, it overestimates the object's effects.

use std::sync::Arc;

use sqlparser::ast::DataType;
use sqlparser::tokenizer::Token;

use super::control::{RelationName, relation};
use super::signature;
use super::tokens::{self, Tokens, is_keyword};
use crate::plan::unmodeled::{Events, ObjectKind, Parameter};

/// What a statement does to its object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Creates it, or adds it to a table.
    Create,
    /// Changes it without affecting its name or any other object.
    Alter,
    /// Drops it, or removes it from a table.
    Drop,
    /// Inserts constant rows into it, or refreshes it.
    Fill,
}

/// The outline of a statement.
#[derive(Clone, Debug, PartialEq)]
pub struct Outline {
    /// What the statement does.
    pub verb: Verb,
    /// The kind of object.
    pub kind: ObjectKind,
    /// The kind of object as messages name it.
    pub noun: String,
    /// The object's name, which is empty if the server chooses it.
    pub name: RelationName,
    /// The table that the object belongs to.
    pub table: Option<RelationName>,
    /// `IF EXISTS` or `IF NOT EXISTS`.
    pub is_conditional: bool,
    /// `OR REPLACE`.
    pub replaces: bool,
    /// The operations that the object reacts to.
    pub events: Events,
    /// Whether the object is a trigger that fires for each row.
    pub is_row_trigger: bool,
    /// All words of the definition, which include the columns that the object reads.
    pub words: Vec<Arc<str>>,
    /// The first word of an index's key list.
    pub leading: Option<Arc<str>>,
    /// The tables named after `REFERENCES`.
    pub references: Vec<RelationName>,
    /// All names in the query of a view, which include the relations that it reads.
    pub query_names: Vec<RelationName>,
    /// The parameters of a function or an operator, or the two types of a cast, if they can be parsed.
    pub parameters: Option<Vec<Parameter<DataType>>>,
    /// Whether the object is a cast that may change the result of a statement which is valid without it.
    pub may_replace_conversion: bool,
    /// Whether the server may well reject the definition, so that only a setup can record it.
    pub is_doubtful: bool,
    /// The command tag.
    pub tag: &'static str,
}

/// An object type's keywords, kind, and command tags for `CREATE`, `ALTER` and `DROP`.
pub(super) type ObjectType = (&'static str, ObjectKind, [&'static str; 3]);

macro_rules! object_types {
    ($($words:literal => $kind:ident,)*) => {
        &[$(($words, ObjectKind::$kind, [
            concat!("CREATE ", $words),
            concat!("ALTER ", $words),
            concat!("DROP ", $words),
        ]),)*]
    };
}

/// A type precedes those whose keywords are a prefix of its own.
const OBJECT_TYPES: &[ObjectType] = object_types! {
    "TABLE" => Relation,
    "FOREIGN TABLE" => Relation,
    "VIEW" => Relation,
    "MATERIALIZED VIEW" => Relation,
    "INDEX" => Index,
    "TRIGGER" => Trigger,
    "RULE" => Rule,
    "POLICY" => Policy,
    "FUNCTION" => Function,
    "PROCEDURE" => Function,
    "AGGREGATE" => Function,
    "TYPE" => Type,
    "DOMAIN" => Type,
    "OPERATOR CLASS" => Other,
    "OPERATOR FAMILY" => Other,
    "OPERATOR" => Operator,
    "CAST" => Cast,
    "EVENT TRIGGER" => EventTrigger,
    "PUBLICATION" => Publication,
    "COLLATION" => Other,
    "STATISTICS" => Other,
    "TEXT SEARCH CONFIGURATION" => Other,
    "TEXT SEARCH DICTIONARY" => Other,
    "FOREIGN DATA WRAPPER" => Other,
    "SERVER" => Other,
};

/// Consumes the keywords of an object type.
pub(super) fn object_type(tokens: &mut Tokens<'_>) -> Option<&'static ObjectType> {
    let mut types = OBJECT_TYPES.iter();
    types.find(|(words, ..)| tokens.eat_words(&words.split(' ').collect::<Vec<_>>()))
}

/// Returns the outline of the single statement in `text`, if it has one.
pub fn outline(text: &str) -> Option<Outline> {
    let all = tokens::tokenize(text).ok()?;
    let tokens = &mut Tokens::new(text, &all, None);
    let word = tokens.peek_word()?;
    let mut outline = Outline {
        verb: Verb::Create,
        kind: ObjectKind::Privileges,
        noun: "privileges".to_owned(),
        name: RelationName {
            schema: None,
            name: "".into(),
            position: 0,
        },
        table: None,
        is_conditional: false,
        replaces: false,
        events: Events::default(),
        is_row_trigger: false,
        words: Vec::new(),
        leading: None,
        references: Vec::new(),
        query_names: Vec::new(),
        parameters: None,
        may_replace_conversion: false,
        is_doubtful: false,
        tag: "",
    };
    tokens.advance();
    match word.as_str() {
        "GRANT" => outline.tag = "GRANT",
        "REVOKE" => outline.tag = "REVOKE",
        "ALTER" if tokens.eat_words(&["DEFAULT", "PRIVILEGES"]) => {
            outline.tag = "ALTER DEFAULT PRIVILEGES";
        }
        "ALTER" if tokens.eat_word("ROLE") => {
            // The other forms, such as `SUPERUSER` and `SET`, do more than grant a privilege.
            let privileges = ["BYPASSRLS", "CREATEDB", "CREATEROLE", "REPLICATION"];
            tokens.name().ok()?;
            if !(privileges.iter().any(|word| tokens.eat_word(word)) && tokens.is_end()) {
                return None;
            }
            outline.tag = "ALTER ROLE";
            outline.is_doubtful = true;
        }
        "CREATE" => outline.create(tokens)?,
        "ALTER" => outline.alter(tokens)?,
        "DROP" => outline.drop(tokens)?,
        "INSERT" if tokens.eat_word("INTO") && !contains(tokens, &["SELECT", "RETURNING"]) => {
            outline.fill(tokens, "INSERT")?;
        }
        "REFRESH" if tokens.eat_words(&["MATERIALIZED", "VIEW"]) => {
            outline.fill(tokens, "REFRESH MATERIALIZED VIEW")?;
        }
        _ => return None,
    }
    outline.definition(tokens)?;
    Some(outline)
}

/// Returns whether one of the keywords occurs in the rest of the statement.
fn contains(tokens: &Tokens<'_>, keywords: &[&str]) -> bool {
    let mut rest = tokens.remaining();
    rest.any(|token| keywords.iter().any(|word| is_keyword(token, word)))
}

/// Returns whether the rest of the statement has a comma outside parentheses.
fn has_list(tokens: &Tokens<'_>) -> bool {
    let mut depth = 0;
    tokens.remaining().any(|token| {
        depth += i32::from(*token == Token::LParen) - i32::from(*token == Token::RParen);
        depth == 0 && *token == Token::Comma
    })
}

/// Consumes the rest of the statement, and returns each of its words as the name of a relation, in the
/// schema that a preceding word and period would name.
fn all_names(tokens: &mut Tokens<'_>) -> Option<Vec<RelationName>> {
    let mut names = Vec::new();
    let mut qualifier = None;
    while let Some(token) = tokens.peek() {
        let schema = qualifier.take();
        if !matches!(token, Token::Word(_)) {
            tokens.advance();
            continue;
        }
        let position = tokens.position();
        let name: Arc<str> = tokens.name().ok()?.into();
        if tokens.eat(&Token::Period) {
            qualifier = Some(Arc::clone(&name));
        }
        names.push(RelationName {
            schema,
            name,
            position,
        });
    }
    Some(names)
}

/// Returns whether a function is written in C. The server must then have its library.
fn loads_library(tokens: &Tokens<'_>) -> bool {
    let mut pairs = tokens.remaining().zip(tokens.remaining().skip(1));
    pairs.any(|(keyword, name)| {
        is_keyword(keyword, "LANGUAGE")
            && (is_keyword(name, "C") || matches!(name, Token::SingleQuotedString(n) if n == "c"))
    })
}

/// Returns whether a new cast may change the result of a statement that is also valid without it. An
/// implicit cast affects which function is chosen, and the server has automatic conversions for
/// strings, JSON and arrays.
fn may_replace_conversion(tokens: &Tokens<'_>) -> bool {
    const WORDS: &str = "implicit bpchar char character citext name text varchar json jsonb array";
    tokens.remaining().any(|token| match token {
        Token::Word(word) => WORDS
            .split(' ')
            .any(|other| word.value.eq_ignore_ascii_case(other)),
        other => *other == Token::LBracket,
    })
}

/// Returns whether a `WITH` query in a rule names `OLD` or `NEW`, which it cannot see.
fn has_rule_row_in_cte(tokens: &Tokens<'_>) -> bool {
    let mut depth = 0;
    let mut pairs = tokens.remaining().zip(tokens.remaining().skip(1));
    pairs.any(|(previous, token)| {
        match token {
            Token::LParen if depth > 0 || is_keyword(previous, "AS") => depth += 1,
            Token::RParen if depth > 0 => depth -= 1,
            _ => {}
        }
        depth > 0 && (is_keyword(token, "OLD") || is_keyword(token, "NEW"))
    })
}

impl Outline {
    fn object_type(&mut self, tokens: &mut Tokens<'_>, verb: Verb) -> Option<()> {
        let (words, kind, [create, alter, drop]) = object_type(tokens)?;
        self.verb = verb;
        self.kind = *kind;
        self.noun = words.to_ascii_lowercase();
        self.tag = match verb {
            Verb::Create => create,
            Verb::Drop => drop,
            Verb::Alter | Verb::Fill => alter,
        };
        self.is_conditional =
            tokens.eat_words(&["IF", "EXISTS"]) || tokens.eat_words(&["IF", "NOT", "EXISTS"]);
        Some(())
    }

    fn fill(&mut self, tokens: &mut Tokens<'_>, tag: &'static str) -> Option<()> {
        self.verb = Verb::Fill;
        self.kind = ObjectKind::Relation;
        self.tag = tag;
        self.name = relation(tokens).ok()?;
        Some(())
    }

    fn create(&mut self, tokens: &mut Tokens<'_>) -> Option<()> {
        self.replaces = tokens.eat_words(&["OR", "REPLACE"]);
        for modifier in ["UNLOGGED", "UNIQUE", "CONSTRAINT", "RECURSIVE"] {
            tokens.eat_word(modifier);
        }
        self.object_type(tokens, Verb::Create)?;
        self.is_doubtful = match self.kind {
            ObjectKind::Function => loads_library(tokens),
            ObjectKind::Rule => has_rule_row_in_cte(tokens),
            _ => false,
        };
        match self.kind {
            ObjectKind::Cast => {
                // A cast `WITH INOUT` converts through text, as the server does without it.
                self.is_doubtful = !contains(tokens, &["INOUT"]);
                self.may_replace_conversion = self.is_doubtful && may_replace_conversion(tokens);
                self.parameters = signature::of_cast(tokens);
                return Some(());
            }
            ObjectKind::Operator => return self.operator_symbol(tokens),
            ObjectKind::Index if tokens.eat_word("CONCURRENTLY") => return None,
            ObjectKind::Index if tokens.peek_word().as_deref() == Some("ON") => {}
            _ => self.name = relation(tokens).ok()?,
        }
        match self.kind {
            // These forms change or read other tables.
            ObjectKind::Relation if self.noun.ends_with("table") => {
                // A typed table gets its columns from a type, which may not exist.
                self.is_doubtful = tokens.eat_word("OF");
                let has_columns = self.is_doubtful || tokens.peek() == Some(&Token::LParen);
                return (has_columns && !contains(tokens, &["INHERITS", "SELECT"])).then_some(());
            }
            ObjectKind::Trigger => {
                self.events_until(tokens, "ON")?;
                self.is_row_trigger =
                    contains(tokens, &["ROW"]) && !contains(tokens, &["STATEMENT"]);
            }
            ObjectKind::Rule if tokens.eat_words(&["AS", "ON", "SELECT"]) => return None,
            ObjectKind::Rule => self.events_until(tokens, "TO")?,
            ObjectKind::Index | ObjectKind::Policy => {
                tokens.expect_word("ON").ok()?;
                tokens.eat_word("ONLY");
                if self.kind == ObjectKind::Index {
                    self.events = Events::STORES;
                }
            }
            _ => return Some(()),
        }
        self.table = Some(relation(tokens).ok()?);
        Some(())
    }

    fn operator_symbol(&mut self, tokens: &mut Tokens<'_>) -> Option<()> {
        if matches!(tokens.peek()?, Token::Word(_)) {
            tokens.advance();
            tokens.advance();
        }
        let start = tokens.position();
        while *tokens.peek()? != Token::LParen {
            tokens.advance();
        }
        self.name.name = tokens.slice(start, tokens.last_end()).into();
        self.parameters = signature::of_operator(tokens);
        Some(())
    }

    /// Consumes the tokens through the keyword `end`, and records the events among them.
    fn events_until(&mut self, tokens: &mut Tokens<'_>, end: &str) -> Option<()> {
        while !tokens.eat_word(end) {
            let token = tokens.peek()?;
            // Only `UPDATE` has a column list.
            let has_no_columns = ["INSERT", "DELETE", "TRUNCATE"]
                .iter()
                .any(|w| is_keyword(token, w));
            if has_no_columns && tokens.word_at(1).as_deref() == Some("OF") {
                return None;
            }
            self.events.insert |= is_keyword(token, "INSERT");
            self.events.update |= is_keyword(token, "UPDATE");
            self.events.delete |= is_keyword(token, "DELETE");
            self.events.truncate |= is_keyword(token, "TRUNCATE");
            tokens.advance();
        }
        Some(())
    }

    fn alter(&mut self, tokens: &mut Tokens<'_>) -> Option<()> {
        self.object_type(tokens, Verb::Alter)?;
        tokens.eat_word("ONLY");
        self.name = relation(tokens).ok()?;
        let moves = ["RENAME", "SCHEMA", "ATTACH", "DETACH", "INHERIT"];
        if contains(tokens, &moves) {
            return None;
        }
        if self.kind != ObjectKind::Relation || has_list(tokens) {
            return Some(());
        }
        let constraints = [
            "CONSTRAINT",
            "PRIMARY",
            "UNIQUE",
            "CHECK",
            "FOREIGN",
            "EXCLUDE",
        ];
        let adds_constraint = constraints
            .iter()
            .any(|w| tokens.word_at(1).as_deref() == Some(*w));
        let table = Some(self.name.clone());
        if tokens.eat_words(&["ENABLE", "ROW"]) {
            self.verb = Verb::Create;
            self.kind = ObjectKind::RowSecurity;
            self.noun = "row security".to_owned();
            self.name.name = "".into();
        } else if tokens.eat_words(&["FORCE", "ROW"]) {
            self.verb = Verb::Create;
            self.kind = ObjectKind::Policy;
            self.noun = "forced row security".to_owned();
            self.name.name = "".into();
        } else if adds_constraint && tokens.eat_word("ADD") {
            self.verb = Verb::Create;
            self.kind = ObjectKind::Constraint;
            self.noun = "constraint".to_owned();
            self.events = Events::STORES;
            self.name.name = if tokens.eat_word("CONSTRAINT") {
                tokens.name().ok()?.into()
            } else {
                "".into()
            };
        } else if tokens.eat_words(&["DROP", "CONSTRAINT"]) {
            self.verb = Verb::Drop;
            self.kind = ObjectKind::Constraint;
            tokens.eat_words(&["IF", "EXISTS"]);
            self.is_conditional = false;
            self.name.name = tokens.name().ok()?.into();
        } else {
            return Some(());
        }
        self.table = table;
        Some(())
    }

    fn drop(&mut self, tokens: &mut Tokens<'_>) -> Option<()> {
        self.object_type(tokens, Verb::Drop)?;
        if self.kind == ObjectKind::Index && tokens.eat_word("CONCURRENTLY") {
            self.is_conditional = tokens.eat_words(&["IF", "EXISTS"]);
        }
        self.name = relation(tokens).ok()?;
        if tokens.eat_word("ON") {
            self.table = Some(relation(tokens).ok()?);
        }
        (!has_list(tokens)).then_some(())
    }

    /// Collects the words and the referenced tables of the rest of the statement.
    fn definition(&mut self, tokens: &mut Tokens<'_>) -> Option<()> {
        if self.verb == Verb::Create && self.noun.ends_with("view") {
            self.query_names = all_names(tokens)?;
            return Some(());
        }
        if self.kind == ObjectKind::Function {
            self.parameters = signature::of_function(tokens, self.noun == "procedure");
        }
        let can_have_index = matches!(self.kind, ObjectKind::Index | ObjectKind::Constraint);
        let is_on_table = can_have_index || self.kind == ObjectKind::Relation;
        // The server evaluates a check constraint for every new row version, and the columns of an
        // existing index are not in the statement.
        let reads_any = contains(tokens, &["CHECK", "INDEX"]);
        let mut has_index = can_have_index && !reads_any && !contains(tokens, &["FOREIGN"]);
        while let Some(token) = tokens.peek() {
            if is_on_table && tokens.eat_word("REFERENCES") {
                self.references.push(relation(tokens).ok()?);
            } else if let Token::Word(_) = token {
                self.words.push(tokens.name().ok()?.into());
            } else {
                tokens.advance();
                if has_index && *token == Token::LParen {
                    has_index = false;
                    self.leading = tokens.name().ok().map(Arc::from);
                    self.words.extend(self.leading.clone());
                }
            }
        }
        if reads_any || !can_have_index {
            self.words.clear();
        }
        Some(())
    }
}
