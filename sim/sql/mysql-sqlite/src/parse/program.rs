//! Parses the headers of `CREATE PROCEDURE`, `CREATE FUNCTION` and `CREATE TRIGGER`.
//! [`super::program_body`] parses the statements in their bodies.

use std::sync::Arc;

use rowlock_model::DbError;

use super::Parser;
use crate::errors;
use crate::parse::ast::{ColumnDef, Ident, Statement};
use crate::parse::lex::TokenKind;
use crate::plan::program::{
    Code, Condition, Event, Handler, Instruction, ParameterMode, ProgramKind, Scope, TriggerClause,
    TriggerRow, TriggerTiming,
};

/// A stored program under construction.
#[derive(Debug)]
pub(super) struct ProgramBuilder {
    pub(super) kind: ProgramKind,
    pub(super) timing: Option<TriggerTiming>,
    pub(super) instructions: Vec<Instruction>,
    pub(super) variables: Vec<ColumnDef>,
    /// The variables currently in scope.
    pub(super) scope: Scope,
    pub(super) conditions: Vec<(Arc<str>, Condition)>,
    pub(super) cursors: Vec<Cursor>,
    pub(super) cursors_declared: usize,
    pub(super) labels: Vec<Label>,
    pub(super) handlers: Vec<Handler>,
    pub(super) columns: Vec<(TriggerRow, Ident)>,
    /// The source offset of each instruction. The next field is the offset of the current one.
    pub(super) offsets: Vec<usize>,
    pub(super) current_offset: usize,
}

/// A cursor that is in scope.
#[derive(Debug)]
pub(super) struct Cursor {
    pub(super) name: Arc<str>,
    pub(super) number: usize,
    pub(super) query: crate::parse::Parsed,
}

/// An enclosing block or loop.
#[derive(Debug)]
pub(super) struct Label {
    pub(super) name: Option<Arc<str>>,
    /// The target of `ITERATE`, or `None` for a block.
    pub(super) start: Option<usize>,
    /// The jump instructions that target its end.
    pub(super) leaves: Vec<usize>,
}

impl ProgramBuilder {
    fn new(kind: ProgramKind) -> ProgramBuilder {
        ProgramBuilder {
            kind,
            timing: None,
            instructions: Vec::new(),
            variables: Vec::new(),
            scope: Scope::default(),
            conditions: Vec::new(),
            cursors: Vec::new(),
            cursors_declared: 0,
            labels: Vec::new(),
            handlers: Vec::new(),
            columns: Vec::new(),
            offsets: Vec::new(),
            current_offset: 0,
        }
    }
}

impl Parser<'_> {
    /// Parses a stored program after `CREATE`, if one follows.
    pub(super) fn create_program(&mut self) -> Result<Option<Statement>, DbError> {
        let before = self.pos;
        if self.eat_word("DEFINER") {
            self.definer()?;
        }
        let kind = match () {
            () if self.eat_word("PROCEDURE") => ProgramKind::Procedure,
            () if self.eat_word("FUNCTION") => ProgramKind::Function,
            () if self.eat_word("TRIGGER") => ProgramKind::Trigger,
            () => {
                self.pos = before;
                return Ok(None);
            }
        };
        if self.draft.is_some() {
            let message = format!(
                "Can't create a {} from within another stored routine",
                kind.name()
            );
            return Err(errors::mysql(1303, "2F003", message).at(self.at()));
        }
        let if_not_exists = self.if_not_exists();
        let name = self.table_name()?;
        self.draft = Some(Box::new(ProgramBuilder::new(kind)));
        let code = self.program(name);
        self.draft = None;
        Ok(Some(Statement::CreateProgram {
            code: Arc::new(code?),
            if_not_exists,
        }))
    }

    /// Skips `= user`, `= user@host` or `= CURRENT_USER`. The simulator runs everything as root.
    pub(super) fn definer(&mut self) -> Result<(), DbError> {
        self.expect("=")?;
        self.word_or_text()?;
        if self.eat("(") {
            self.expect(")")?;
        }
        if matches!(self.token().kind, TokenKind::UserVariable(_)) {
            self.advance();
        }
        Ok(())
    }

    /// Returns the program being parsed.
    ///
    /// # Panics
    /// Panics outside a stored program.
    pub(super) fn draft(&mut self) -> &mut ProgramBuilder {
        self.draft
            .as_mut()
            .expect("the parser should be inside a stored program")
    }

    fn program(&mut self, name: crate::parse::ast::TableName) -> Result<Code, DbError> {
        let kind = self.draft().kind;
        let mut parameters = Vec::new();
        let mut returns = None;
        let mut on = None;
        let mut deterministic = false;
        let mut header_lines = 0;
        if kind == ProgramKind::Trigger {
            on = Some(self.trigger_table()?);
        } else {
            self.expect("(")?;
            if !self.is_symbol(")") {
                parameters = self.list(Self::parameter)?;
            }
            self.expect(")")?;
            if kind == ProgramKind::Function {
                self.expect_word("RETURNS")?;
                returns = Some(ColumnDef {
                    name: name.name.clone(),
                    ty: Some(self.type_name()?),
                    options: Vec::new(),
                });
            }
            (deterministic, header_lines) = self.characteristics()?;
        }
        let at = self.at();
        self.program_statement()?;
        let body = self.text[at..self.last_end()].into();
        let draft = self.draft();
        if let Some(on) = &mut on {
            on.columns = std::mem::take(&mut draft.columns);
        }
        Ok(Code {
            kind,
            name,
            parameters,
            variables: std::mem::take(&mut draft.variables),
            returns,
            deterministic,
            trigger: on,
            instructions: std::mem::take(&mut draft.instructions),
            handlers: std::mem::take(&mut draft.handlers),
            cursor_count: draft.cursors_declared,
            offsets: std::mem::take(&mut draft.offsets),
            body_offset: at,
            header_lines,
            body,
        })
    }

    /// `BEFORE INSERT ON t FOR EACH ROW [FOLLOWS other]`.
    fn trigger_table(&mut self) -> Result<TriggerClause, DbError> {
        let before = self.eat_word("BEFORE");
        if !before {
            self.expect_word("AFTER")?;
        }
        let event = match () {
            () if self.eat_word("INSERT") => Event::Insert,
            () if self.eat_word("UPDATE") => Event::Update,
            () if self.eat_word("DELETE") => Event::Delete,
            () => return Err(self.error()),
        };
        self.expect_word("ON")?;
        let table = self.table_name()?;
        for word in ["FOR", "EACH", "ROW"] {
            self.expect_word(word)?;
        }
        let order = match () {
            () if self.eat_word("FOLLOWS") => Some(true),
            () if self.eat_word("PRECEDES") => Some(false),
            () => None,
        };
        let order = match order {
            Some(follows) => Some((follows, self.ident()?)),
            None => None,
        };
        let timing = TriggerTiming { before, event };
        self.draft().timing = Some(timing);
        Ok(TriggerClause {
            table,
            timing,
            order,
            columns: Vec::new(),
        })
    }

    /// `[IN | OUT | INOUT] name type`.
    fn parameter(&mut self) -> Result<ParameterMode, DbError> {
        let direction = match () {
            () if self.draft().kind == ProgramKind::Function => ParameterMode::In,
            () if self.eat_word("OUT") => ParameterMode::Out,
            () if self.eat_word("INOUT") => ParameterMode::InOut,
            () => {
                self.eat_word("IN");
                ParameterMode::In
            }
        };
        let name = self.ident()?;
        if self.draft().scope.find(&name.name).is_some() {
            let message = format!("Duplicate parameter: {}", name.name);
            return Err(errors::mysql(1330, "42000", message).at(name.at));
        }
        let ty = self.type_name()?;
        self.add_variable(name, ty);
        Ok(direction)
    }

    /// Parses the characteristics between a routine's header and its body. Returns whether it is
    /// `DETERMINISTIC`, and the number of lines on which the server prints the header and
    /// characteristics.
    fn characteristics(&mut self) -> Result<(bool, usize), DbError> {
        let mut deterministic = false;
        let mut lines = 1;
        loop {
            if self.eat_word("DETERMINISTIC") {
                lines += 1;
                deterministic = true;
            } else if self.eat_words(&["NOT", "DETERMINISTIC"]) {
                deterministic = false;
            } else if self.eat_word("COMMENT") {
                lines += 1;
                self.word_or_text()?;
            } else if self.eat_words(&["NO", "SQL"])
                || self.eat_words(&["READS", "SQL", "DATA"])
                || self.eat_words(&["MODIFIES", "SQL", "DATA"])
                || self.eat_words(&["SQL", "SECURITY", "INVOKER"])
            {
                lines += 1;
            } else if !(self.eat_words(&["LANGUAGE", "SQL"])
                || self.eat_words(&["CONTAINS", "SQL"])
                || self.eat_words(&["SQL", "SECURITY", "DEFINER"]))
            {
                return Ok((deterministic, lines));
            }
        }
    }

    /// Records a reference to `OLD.c` or `NEW.c`. Checks that the row exists for this trigger event
    /// and, if `sets`, that it is writable.
    pub(super) fn record_trigger_row(
        &mut self,
        row: &Ident,
        column: &Ident,
        sets: bool,
    ) -> Result<(), DbError> {
        let Some(timing) = self.draft.as_ref().and_then(|draft| draft.timing) else {
            return Ok(());
        };
        let Some(which) = trigger_row(&row.name) else {
            return Ok(());
        };
        let missing = match which {
            TriggerRow::Old => Event::Insert,
            TriggerRow::New => Event::Delete,
        };
        let name = row.name.to_uppercase();
        if timing.event == missing && !(sets && which == TriggerRow::Old) {
            let message = format!("There is no {name} row in on {} trigger", missing.name());
            return Err(errors::mysql(1363, "HY000", message).at(row.at));
        }
        if sets && (which == TriggerRow::Old || !timing.before) {
            let when = match which {
                TriggerRow::Old => "",
                TriggerRow::New => "after ",
            };
            let message = format!("Updating of {name} row is not allowed in {when}trigger");
            return Err(errors::mysql(1362, "HY000", message).at(row.at));
        }
        self.draft().columns.push((which, column.clone()));
        Ok(())
    }

    /// Rejects statements that are not allowed in a stored procedure, function or trigger, with the
    /// server's error.
    pub(super) fn check_allowed_in_program(
        &self,
        statement: &Statement,
        at: usize,
    ) -> Result<(), DbError> {
        use crate::parse::ast::Control as C;
        let Some(draft) = &self.draft else {
            return Ok(());
        };
        let reject =
            |number, state, message: String| Err(errors::mysql(number, state, message).at(at));
        let word = match statement {
            Statement::Control(C::LockTables(_)) => Some("LOCK"),
            Statement::Control(C::UnlockTables) => Some("UNLOCK"),
            Statement::Control(C::Use(_)) => Some("USE"),
            _ => None,
        };
        if let Some(word) = word {
            let message = format!("{word} is not allowed in stored procedures");
            return reject(1314, "0A000", message);
        }
        let description = match draft.kind {
            ProgramKind::Procedure => return Ok(()),
            ProgramKind::Function => "function",
            ProgramKind::Trigger => "trigger",
        };
        let returns_rows = match statement {
            Statement::Query(query) => query.into.is_empty(),
            Statement::Control(control) => matches!(control, C::Show(_) | C::Explain(_)),
            _ => false,
        };
        if returns_rows {
            let message = format!("Not allowed to return a result set from a {description}");
            return reject(1415, "0A000", message);
        }
        if let Statement::Control(C::Flush(..)) = statement {
            let message = "FLUSH is not allowed in stored function or trigger";
            return reject(1336, "0A000", message.to_owned());
        }
        if let Statement::Control(
            C::Prepare { .. } | C::Execute { .. } | C::ExecuteImmediate { .. } | C::Deallocate(_),
        ) = statement
        {
            let message = "Dynamic SQL is not allowed in stored function or trigger";
            return reject(1336, "0A000", message.to_owned());
        }
        if statement.ends_transaction() {
            Err(errors::commit_not_allowed(self.dialect).at(at))
        } else {
            Ok(())
        }
    }
}

/// Returns the trigger row that a qualifier refers to.
pub(crate) fn trigger_row(name: &str) -> Option<TriggerRow> {
    match () {
        () if name.eq_ignore_ascii_case("OLD") => Some(TriggerRow::Old),
        () if name.eq_ignore_ascii_case("NEW") => Some(TriggerRow::New),
        () => None,
    }
}
