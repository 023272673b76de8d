//! Parses session and transaction control statements.

use rowlock_model::{DbError, Dialect, Isolation};

use super::Parser;
use crate::parse::ast::{
    BeginKind, Control, Ident, Node, NodeKind, Scope, SetItem, Show, TableLock,
};
use crate::parse::lex::TokenKind;

impl Parser<'_> {
    /// Parses a control statement, if one comes next.
    pub(super) fn control(&mut self) -> Result<Option<Control>, DbError> {
        if self.is_sqlite() {
            self.sqlite_control()
        } else {
            self.mysql_control()
        }
    }

    fn sqlite_control(&mut self) -> Result<Option<Control>, DbError> {
        let control = if self.eat_word("BEGIN") {
            let kind = if self.eat_word("IMMEDIATE") {
                BeginKind::Immediate
            } else if self.eat_word("EXCLUSIVE") {
                BeginKind::Exclusive
            } else {
                self.eat_word("DEFERRED");
                BeginKind::Deferred
            };
            self.sqlite_transaction_name();
            Control::Begin(kind)
        } else if self.eat_word("COMMIT") || self.eat_word("END") {
            self.sqlite_transaction_name();
            Control::Commit {
                chain: None,
                release: None,
            }
        } else if self.eat_word("ROLLBACK") {
            self.eat_word("TRANSACTION");
            if self.eat_word("TO") {
                self.eat_word("SAVEPOINT");
                Control::RollbackTo(self.ident()?)
            } else {
                Control::Rollback {
                    chain: None,
                    release: None,
                }
            }
        } else if self.eat_word("SAVEPOINT") {
            Control::Savepoint(self.ident()?)
        } else if self.eat_word("RELEASE") {
            self.eat_word("SAVEPOINT");
            Control::Release(self.ident()?)
        } else if self.eat_word("VACUUM") {
            if self.is_word("INTO") {
                return self.unsupported("VACUUM INTO");
            }
            self.eat_word("MAIN");
            Control::Vacuum
        } else if self.eat_word("PRAGMA") {
            self.pragma()?
        } else if self.eat_word("ANALYZE") {
            let names = if self.is_name() {
                vec![self.table_name()?]
            } else {
                Vec::new()
            };
            Control::Analyze(names)
        } else if self.is_word("EXPLAIN") {
            return self.unsupported("EXPLAIN");
        } else {
            return Ok(None);
        };
        Ok(Some(control))
    }

    /// `TRANSACTION [name]`.
    fn sqlite_transaction_name(&mut self) {
        if self.eat_word("TRANSACTION") && self.is_name() {
            self.advance();
        }
    }

    fn pragma(&mut self) -> Result<Control, DbError> {
        let mut name = self.any_word()?;
        let mut schema = None;
        if self.eat(".") {
            schema = Some(name);
            name = self.any_word()?;
        }
        let mut value = None;
        let parens = self.eat("(");
        if parens || self.eat("=") {
            let sign = match () {
                () if self.eat("-") => "-",
                () => {
                    self.eat("+");
                    ""
                }
            };
            let text = match &self.token().kind {
                TokenKind::Word { text, .. } | TokenKind::Text(text) | TokenKind::Number(text) => {
                    format!("{sign}{text}")
                }
                _ => return Err(self.error()),
            };
            self.advance();
            value = Some(text);
            if parens {
                self.expect(")")?;
            }
        }
        Ok(Control::Pragma {
            schema,
            name,
            value,
        })
    }

    fn mysql_control(&mut self) -> Result<Option<Control>, DbError> {
        let control = if self.eat_word("BEGIN") {
            self.eat_word("WORK");
            Control::Begin(BeginKind::Deferred)
        } else if self.eat_words(&["START", "TRANSACTION"]) {
            self.start_transaction()?
        } else if self.is_word("COMMIT") || self.is_word("ROLLBACK") {
            self.transaction_end()?
        } else if self.eat_word("SAVEPOINT") {
            Control::Savepoint(self.ident()?)
        } else if self.eat_words(&["RELEASE", "SAVEPOINT"]) {
            Control::Release(self.ident()?)
        } else if self.eat_word("SET") {
            self.set()?
        } else if self.eat_words(&["LOCK", "TABLES"]) || self.eat_words(&["LOCK", "TABLE"]) {
            Control::LockTables(self.list(Self::table_lock)?)
        } else if self.eat_words(&["UNLOCK", "TABLES"]) || self.eat_words(&["UNLOCK", "TABLE"]) {
            Control::UnlockTables
        } else if self.eat_word("KILL") {
            let query_only = self.eat_word("QUERY");
            if !query_only {
                self.eat_word("CONNECTION");
            }
            Control::Kill {
                query_only,
                id: self.expr()?,
            }
        } else if self.eat_word("USE") {
            Control::Use(self.ident()?)
        } else if self.eat_word("SHOW") {
            Control::Show(self.show()?)
        } else if self.eat_word("DESCRIBE") || self.eat_word("DESC") {
            let name = self.table_name()?;
            let filter = match () {
                () if matches!(self.token().kind, TokenKind::Text(_)) => Some(self.text_literal()?),
                () if !self.is_end() && !self.is_symbol(";") => {
                    Some(self.ident()?.name.to_string())
                }
                () => None,
            };
            Control::Show(Show::Columns {
                name,
                full: false,
                filter: filter.map(crate::parse::ast::ShowFilter::Like),
            })
        } else if self.is_word("FLUSH") {
            let at = self.at();
            self.advance();
            Control::Flush(self.remaining_words()?, at)
        } else if self.eat_word("CALL") {
            let name = self.table_name()?;
            let mut args = Vec::new();
            if self.eat("(") {
                if !self.is_symbol(")") {
                    args = self.list(Self::expr)?;
                }
                self.expect(")")?;
            }
            Control::Call { name, args }
        } else if self.eat_word("SIGNAL") {
            self.signal(false)?
        } else if self.eat_word("RESIGNAL") {
            self.signal(true)?
        } else if self.eat_word("GET") {
            self.get_diagnostics()?
        } else if self.eat_word("DO") {
            Control::Do(self.list(Self::expr)?)
        } else if self.eat_word("PREPARE") {
            let name = self.ident()?;
            self.expect_word("FROM")?;
            Control::Prepare {
                name,
                from: self.prepare_source()?,
            }
        } else if self.dialect == Dialect::MariaDb && self.eat_words(&["EXECUTE", "IMMEDIATE"]) {
            Control::ExecuteImmediate {
                from: self.expr()?,
                using: self.using()?,
            }
        } else if self.eat_word("EXECUTE") {
            Control::Execute {
                name: self.ident()?,
                using: self.using()?,
            }
        } else if self.eat_words(&["DEALLOCATE", "PREPARE"]) || self.eat_words(&["DROP", "PREPARE"])
        {
            Control::Deallocate(self.ident()?)
        } else if self.eat_word("EXPLAIN") {
            if self.is_word("FORMAT") || self.is_word("ANALYZE") || self.is_word("EXTENDED") {
                return self.unsupported("this form of EXPLAIN");
            }
            if self.is_name() && self.token_ahead(1).kind == TokenKind::End {
                return Ok(Some(Control::Show(Show::Columns {
                    name: self.table_name()?,
                    full: false,
                    filter: None,
                })));
            }
            Control::Explain(Box::new(self.nested(Self::statement)?))
        } else if self.is_word("ANALYZE") && self.is_word_ahead(1, "TABLE") {
            self.advance();
            self.advance();
            Control::Analyze(self.list(Self::table_name)?)
        } else {
            return Ok(None);
        };
        Ok(Some(control))
    }

    /// Parses the statement text of `PREPARE`. MySQL accepts a literal or a variable; MariaDB
    /// accepts any expression.
    fn prepare_source(&mut self) -> Result<Node, DbError> {
        let is_simple = matches!(
            self.token().kind,
            TokenKind::Text(_) | TokenKind::UserVariable(_)
        );
        if is_simple || self.dialect == Dialect::MariaDb {
            self.expr()
        } else {
            Err(self.error())
        }
    }

    /// Parses `USING @a, @b`. MariaDB accepts arbitrary expressions.
    fn using(&mut self) -> Result<Vec<Node>, DbError> {
        if !self.eat_word("USING") {
            return Ok(Vec::new());
        }
        self.list(|parser| {
            let is_variable = matches!(parser.token().kind, TokenKind::UserVariable(_));
            if is_variable || parser.dialect == Dialect::MariaDb {
                parser.expr()
            } else {
                Err(parser.error())
            }
        })
    }

    /// Returns the rest of the statement as uppercase words and symbols.
    fn remaining_words(&mut self) -> Result<Vec<String>, DbError> {
        let mut words = Vec::new();
        while !self.is_end() && !self.is_symbol(";") {
            let token = self.token();
            words.push(match &token.kind {
                TokenKind::Word { text, quote: None } => text.to_ascii_uppercase(),
                TokenKind::Word { text, .. } | TokenKind::Text(text) => text.clone(),
                _ => self.text[token.at..token.end].to_owned(),
            });
            self.advance();
        }
        Ok(words)
    }

    fn start_transaction(&mut self) -> Result<Control, DbError> {
        let mut snapshot = false;
        let mut read_only = None;
        loop {
            if self.eat_words(&["WITH", "CONSISTENT", "SNAPSHOT"]) {
                snapshot = true;
            } else if read_only.is_none() && self.eat_words(&["READ", "ONLY"]) {
                read_only = Some(true);
            } else if read_only.is_none() && self.eat_words(&["READ", "WRITE"]) {
                read_only = Some(false);
            } else if snapshot || read_only.is_some() {
                return Err(self.error());
            } else {
                break;
            }
            if !self.eat(",") {
                break;
            }
        }
        Ok(Control::StartTransaction {
            snapshot,
            read_only,
        })
    }

    fn transaction_end(&mut self) -> Result<Control, DbError> {
        let commit = self.is_word("COMMIT");
        self.advance();
        self.eat_word("WORK");
        if !commit && self.eat_word("TO") {
            self.eat_word("SAVEPOINT");
            return Ok(Control::RollbackTo(self.ident()?));
        }
        let chain = match () {
            () if self.eat_words(&["AND", "NO", "CHAIN"]) => Some(false),
            () if self.eat_words(&["AND", "CHAIN"]) => Some(true),
            () => None,
        };
        let release = match () {
            () if self.eat_words(&["NO", "RELEASE"]) => Some(false),
            () if self.eat_word("RELEASE") => Some(true),
            () => None,
        };
        Ok(if commit {
            Control::Commit { chain, release }
        } else {
            Control::Rollback { chain, release }
        })
    }

    fn table_lock(&mut self) -> Result<TableLock, DbError> {
        let name = self.table_name()?;
        let alias = self.alias()?;
        let write = self.eat_word("WRITE");
        if !write {
            self.expect_word("READ")?;
            self.eat_word("LOCAL");
        }
        Ok(TableLock { name, alias, write })
    }

    /// Parses the rest of a statement after `SET`.
    fn set(&mut self) -> Result<Control, DbError> {
        let scope = match () {
            () if self.are_words(&["SESSION", "TRANSACTION"])
                || self.are_words(&["LOCAL", "TRANSACTION"]) =>
            {
                self.advance();
                Scope::Session
            }
            () if self.are_words(&["GLOBAL", "TRANSACTION"]) => {
                self.advance();
                Scope::Global
            }
            () => Scope::Next,
        };
        if self.eat_word("TRANSACTION") {
            return self.set_transaction(scope);
        }
        if self.is_word("PASSWORD") || self.is_word("ROLE") {
            return self.unsupported("this form of SET");
        }
        if self.is_set_statement(0) {
            return self.unsupported("SET STATEMENT in a stored program");
        }
        let mut scope = Scope::Session;
        let items = self.list(|parser| match parser.set_names()? {
            Some(items) => Ok(items),
            None => Ok(vec![parser.set_item(&mut scope)?]),
        })?;
        Ok(Control::Set(items.concat()))
    }

    /// Returns whether the token `ahead` is the `STATEMENT` of MariaDB's `SET STATEMENT`.
    pub(super) fn is_set_statement(&self, ahead: usize) -> bool {
        self.dialect == Dialect::MariaDb
            && self.is_word_ahead(ahead, "STATEMENT")
            && self.word_ahead(ahead + 1).is_some()
    }

    /// Parses the prefix `SET STATEMENT a = 1, b = 2 FOR`, if present. Of several prefixes, the
    /// server applies only the last.
    pub(super) fn statement_settings(&mut self) -> Result<Vec<(Ident, Node)>, DbError> {
        let mut settings = Vec::new();
        while self.is_word("SET") && self.is_set_statement(1) {
            self.eat_words(&["SET", "STATEMENT"]);
            settings = self.list(|parser| {
                let error = parser.error();
                let mut scope = Scope::Session;
                match parser.set_item(&mut scope)? {
                    SetItem::System {
                        scope: Scope::Session,
                        name,
                        value,
                    } => Ok((name, value)),
                    _ => Err(error),
                }
            })?;
            self.expect_word("FOR")?;
        }
        Ok(settings)
    }

    /// Parses `NAMES charset [COLLATE collation]` or `CHARACTER SET charset` as the equivalent
    /// assignments (MySQL manual, "Connection Character Sets and Collations").
    fn set_names(&mut self) -> Result<Option<Vec<SetItem>>, DbError> {
        let is_names = self.eat_word("NAMES");
        if !is_names && !self.eat_words(&["CHARACTER", "SET"]) && !self.eat_word("CHARSET") {
            return Ok(None);
        }
        let database_charset = Ident {
            name: "utf8mb4".into(),
            at: self.at(),
            double_quoted: false,
        };
        let charset = if self.eat_word("DEFAULT") {
            database_charset.clone()
        } else {
            self.word_or_text()?
        };
        let connection = if !is_names {
            ("character_set_connection", database_charset)
        } else if self.eat_word("COLLATE") {
            ("collation_connection", self.word_or_text()?)
        } else {
            ("character_set_connection", charset.clone())
        };
        let assign = |(variable, value): (&str, Ident)| SetItem::System {
            scope: Scope::Session,
            value: Node::leaf(
                NodeKind::Text(value.name.to_string()),
                value.at,
                self.last_end(),
            ),
            name: Ident {
                name: variable.into(),
                ..value
            },
        };
        let client = ("character_set_client", charset.clone());
        let results = ("character_set_results", charset);
        Ok(Some([client, results, connection].map(assign).into()))
    }

    /// Parses one assignment of `SET`. `inherited` is the scope of the last `GLOBAL` or `SESSION`
    /// keyword, which also applies to later assignments that specify none.
    pub(super) fn set_item(&mut self, inherited: &mut Scope) -> Result<SetItem, DbError> {
        if let TokenKind::UserVariable(name) = self.token().kind.clone() {
            self.advance();
            if !self.eat(":=") {
                self.expect("=")?;
            }
            return Ok(SetItem::User {
                name,
                value: self.expr()?,
            });
        }
        let at = self.at();
        let scope;
        let name = if let TokenKind::SystemVariable(name) = self.token().kind.clone() {
            self.advance();
            let bare = match name.split_once('.') {
                Some(("global", rest)) => {
                    scope = Scope::Global;
                    rest
                }
                Some(("session" | "local", rest)) => {
                    scope = Scope::Session;
                    rest
                }
                Some(_) => return crate::errors::unsupported("this variable", at),
                // An unqualified `@@name` applies to the next transaction, if the variable has that
                // scope.
                None => {
                    scope = Scope::Next;
                    &name
                }
            };
            Ident {
                name: bare.into(),
                at,
                double_quoted: false,
            }
        } else {
            if self.is_word("PERSIST") || self.is_word("PERSIST_ONLY") {
                return self.unsupported("SET PERSIST");
            }
            if self.eat_word("GLOBAL") {
                *inherited = Scope::Global;
            } else if self.eat_word("SESSION") || self.eat_word("LOCAL") {
                *inherited = Scope::Session;
            }
            scope = *inherited;
            let mut ident = self.any_word()?;
            ident.name = ident.name.to_ascii_lowercase().into();
            ident
        };
        if !self.eat(":=") {
            self.expect("=")?;
        }
        // ON, OFF and similar words are keywords here, not column names.
        let at = self.at();
        if self.is_word("DEFAULT") {
            self.advance();
            let value = Node::leaf(NodeKind::Default(None), at, self.last_end());
            return Ok(SetItem::System { scope, name, value });
        }
        let word = ["ON", "OFF", "BINARY", "ALL"]
            .iter()
            .find(|word| self.is_word(word));
        let value = match word {
            Some(word) => {
                self.advance();
                Node::leaf(NodeKind::Text((*word).to_owned()), at, self.last_end())
            }
            None => self.expr()?,
        };
        Ok(SetItem::System { scope, name, value })
    }

    fn set_transaction(&mut self, scope: Scope) -> Result<Control, DbError> {
        let mut isolation = None;
        let mut read_only = None;
        loop {
            if isolation.is_none() && self.eat_words(&["ISOLATION", "LEVEL"]) {
                isolation = Some(if self.eat_words(&["READ", "UNCOMMITTED"]) {
                    Isolation::ReadUncommitted
                } else if self.eat_words(&["READ", "COMMITTED"]) {
                    Isolation::ReadCommitted
                } else if self.eat_words(&["REPEATABLE", "READ"]) {
                    Isolation::RepeatableRead
                } else if self.eat_word("SERIALIZABLE") {
                    Isolation::Serializable
                } else {
                    return Err(self.error());
                });
            } else if read_only.is_none() && self.eat_words(&["READ", "ONLY"]) {
                read_only = Some(true);
            } else if read_only.is_none() && self.eat_words(&["READ", "WRITE"]) {
                read_only = Some(false);
            } else {
                return Err(self.error());
            }
            if !self.eat(",") {
                break;
            }
        }
        Ok(Control::SetTransaction {
            scope,
            isolation,
            read_only,
        })
    }
}
