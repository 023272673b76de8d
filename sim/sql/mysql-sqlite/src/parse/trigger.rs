//! Parses SQLite's `CREATE TRIGGER`.

use std::sync::Arc;

use rowlock_model::DbError;

use super::{Parsed, Parser};
use crate::limits;
use crate::parse::ast::{Body, Node, NodeKind, Query, Select, SelectItem, Statement};
use crate::plan::trigger::{Event, Time, Trigger, raise_action};

impl Parser<'_> {
    /// Parses the rest of a statement after `CREATE TRIGGER`.
    pub(super) fn trigger(&mut self) -> Result<Statement, DbError> {
        let if_not_exists = self.if_not_exists();
        let name = self.table_name()?;
        let time = match () {
            () if self.eat_word("AFTER") => Time::After,
            () if self.is_word("INSTEAD") => return self.unsupported("an INSTEAD OF trigger"),
            () => {
                self.eat_word("BEFORE");
                Time::Before
            }
        };
        let mut columns = Vec::new();
        let event = match () {
            () if self.eat_word("INSERT") => Event::Insert,
            () if self.eat_word("DELETE") => Event::Delete,
            () => {
                self.expect_word("UPDATE")?;
                if self.eat_word("OF") {
                    columns = self.list(|parser| parser.ident().map(|ident| ident.name))?;
                }
                Event::Update
            }
        };
        self.expect_word("ON")?;
        let table = self.ident()?;
        self.eat_words(&["FOR", "EACH", "ROW"]);
        let when = if self.eat_word("WHEN") {
            Some(self.nested_statement(|parser| parser.expr().map(select_expr))?)
        } else {
            None
        };
        self.expect_word("BEGIN")?;
        let mut body = Vec::new();
        while !self.eat_word("END") {
            body.push(self.nested_statement(Self::statement)?);
            self.expect(";")?;
        }
        let trigger = Trigger {
            name: name.name.name.clone(),
            table: table.name.clone(),
            time,
            event,
            columns,
            when,
            body,
        };
        Ok(Statement::CreateTrigger {
            trigger: Arc::new(trigger),
            if_not_exists,
            table,
        })
    }

    /// Parses a statement nested in the trigger definition.
    fn nested_statement(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<Statement, DbError>,
    ) -> Result<Parsed, DbError> {
        let offset = self.at();
        let tree = self.nested(read)?;
        if self.params > 0 {
            let message = "trigger cannot use variables";
            return Err(crate::errors::sqlite(1, message).at(offset));
        }
        Ok(Parsed {
            text: Arc::clone(&self.source),
            offset,
            end: self.last_end(),
            dialect: self.dialect,
            params: 0,
            tree,
            scope: None,
            hints: Vec::new(),
            settings: Vec::new(),
            has_low_priority: false,
            has_pipes: false,
        })
    }

    /// `RAISE(ABORT, 'message')`.
    pub(super) fn raise(&mut self) -> Result<Node, DbError> {
        let at = self.at();
        self.advance();
        self.expect("(")?;
        let word = self.word_ahead(0).unwrap_or_default().to_ascii_uppercase();
        let Some(action) = raise_action(&word) else {
            return Err(self.error());
        };
        self.advance();
        let message = if self.eat(",") {
            Some(Box::new(self.expr()?))
        } else {
            None
        };
        self.expect(")")?;
        self.node(NodeKind::Raise(action, message), at)
    }
}

/// Wraps an expression as `SELECT expr`.
fn select_expr(expr: Node) -> Statement {
    let at = expr.at;
    let end = expr.end;
    let depth = expr.depth + limits::QUERY_DEPTH;
    let select = Select {
        items: vec![SelectItem::Expr(expr, None)],
        at,
        ..Select::default()
    };
    Statement::Query(Box::new(Query {
        with: Vec::new(),
        recursive: false,
        body: Body::Select(Box::new(select)),
        order: Vec::new(),
        limit: None,
        offset: None,
        locks: Vec::new(),
        into: Vec::new(),
        has_late_into: false,
        calc_found_rows: false,
        at,
        end,
        depth,
    }))
}
