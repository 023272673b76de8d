//! Parses the declarations at the start of a stored program block (variables, conditions, cursors
//! and handlers), and the condition-handling statements.

use std::sync::Arc;

use rowlock_model::DbError;

use super::Parser;
use super::program::Cursor;
use super::program_body::UNPATCHED;
use crate::errors;
use crate::parse::ast::{ColumnDef, Control, Ident, Node, NodeKind, Query, Statement, TypeName};
use crate::parse::lex::TokenKind;
use crate::plan::program::{Condition, DiagnosticsItem, Handler, Instruction, IntoTarget, Signal};

impl Parser<'_> {
    /// Declares a variable that is in scope from this point on, and returns its number.
    pub(super) fn add_variable(&mut self, name: Ident, ty: TypeName) -> usize {
        let draft = self.draft();
        let number = draft.variables.len();
        draft.scope.names.push((Arc::clone(&name.name), number));
        draft.variables.push(ColumnDef {
            name,
            ty: Some(ty),
            options: Vec::new(),
        });
        number
    }

    /// Parses the `DECLARE` statements at the start of a block. `outer` holds the numbers of
    /// variables, conditions and cursors in the enclosing scope.
    pub(super) fn declarations(&mut self, outer: (usize, usize, usize)) -> Result<(), DbError> {
        let first_handler = self.draft().handlers.len();
        while self.is_word("DECLARE") {
            let offset = self.at();
            self.advance();
            let handles = ["CONTINUE", "EXIT", "UNDO"];
            let after_handler = self.draft().handlers.len() > first_handler;
            if handles.iter().any(|w| self.is_word(w)) && self.is_word_ahead(1, "HANDLER") {
                self.handler(first_handler)?;
            } else if self.is_word_ahead(1, "CURSOR") {
                if after_handler {
                    let message = "Cursor declaration after handler declaration";
                    return Err(errors::mysql(1338, "42000", message).at(offset));
                }
                self.declare_cursor(outer.2)?;
            } else {
                if after_handler || self.draft().cursors.len() > outer.2 {
                    let message =
                        "Variable or condition declaration after cursor or handler declaration";
                    return Err(errors::mysql(1337, "42000", message).at(offset));
                }
                if self.is_word_ahead(1, "CONDITION") {
                    self.declare_condition(outer.1)?;
                } else {
                    self.declare_variables(outer.0, offset)?;
                }
            }
            self.expect(";")?;
        }
        Ok(())
    }

    fn declare_variables(&mut self, outer: usize, offset: usize) -> Result<(), DbError> {
        let names = self.list(Self::ident)?;
        let ty = self.type_name()?;
        for (at, name) in names.iter().enumerate() {
            let block_names = &self.draft().scope.names[outer..];
            let is_declared = block_names
                .iter()
                .any(|(n, _)| n.eq_ignore_ascii_case(&name.name));
            let twice = |other: &Ident| other.name.eq_ignore_ascii_case(&name.name);
            if is_declared || names[..at].iter().any(twice) {
                let message = format!("Duplicate variable: {}", name.name);
                return Err(errors::mysql(1331, "42000", message).at(name.at));
            }
        }
        // The default value can only refer to earlier declarations.
        let value = if self.eat_word("DEFAULT") {
            self.expr()?
        } else {
            Node::leaf(NodeKind::Null, offset, self.last_end())
        };
        let value = self.wrap_expr(value, offset);
        for name in names {
            let number = self.add_variable(name, ty.clone());
            self.emit(Instruction::Set(number, value.clone()));
        }
        Ok(())
    }

    fn declare_condition(&mut self, outer: usize) -> Result<(), DbError> {
        let name = self.ident()?;
        self.advance();
        self.expect_word("FOR")?;
        let condition = self.condition()?;
        let mut block_conditions = self.draft().conditions[outer..].iter();
        if block_conditions.any(|(n, _)| n.eq_ignore_ascii_case(&name.name)) {
            let message = format!("Duplicate condition: {}", name.name);
            return Err(errors::mysql(1332, "42000", message).at(name.at));
        }
        self.draft().conditions.push((name.name, condition));
        Ok(())
    }

    fn declare_cursor(&mut self, outer: usize) -> Result<(), DbError> {
        let name = self.ident()?;
        self.advance();
        let mut block_cursors = self.draft().cursors[outer..].iter();
        if block_cursors.any(|c| c.name.eq_ignore_ascii_case(&name.name)) {
            let message = format!("Duplicate cursor: {}", name.name);
            return Err(errors::mysql(1333, "42000", message).at(name.at));
        }
        if self.is_symbol("(") {
            return self.unsupported("a cursor with parameters");
        }
        self.expect_word("FOR")?;
        let offset = self.at();
        let query: Query = self.query()?;
        let query = *self.wrap_statement(Statement::Query(Box::new(query)), offset);
        let draft = self.draft();
        let number = draft.cursors_declared;
        draft.cursors_declared += 1;
        draft.cursors.push(Cursor {
            name: name.name,
            number,
            query,
        });
        self.emit(Instruction::DeclareCursor(number));
        Ok(())
    }

    /// Parses a cursor name and returns its position among the cursors in scope.
    pub(super) fn cursor(&mut self) -> Result<usize, DbError> {
        let name = self.ident()?;
        let mut cursors = self.draft().cursors.iter();
        let found = cursors.rposition(|c| c.name.eq_ignore_ascii_case(&name.name));
        found.ok_or_else(|| {
            let message = format!("Undefined CURSOR: {}", name.name);
            errors::mysql(1324, "42000", message).at(name.at)
        })
    }

    /// `CONTINUE HANDLER FOR condition, .. statement`.
    fn handler(&mut self, first_of_block: usize) -> Result<(), DbError> {
        if self.is_word("UNDO") {
            return Err(self.error());
        }
        let exits = self.is_word("EXIT");
        self.advance();
        self.advance();
        self.expect_word("FOR")?;
        let at = self.at();
        let conditions = self.list(Self::condition)?;
        let handlers = self.draft().handlers[first_of_block..].iter();
        let handlers = handlers.filter(|handler| handler.covers.end == UNPATCHED);
        let mut all: Vec<&Condition> = handlers.flat_map(|h| &h.conditions).collect();
        for condition in &conditions {
            if all.contains(&condition) {
                let message = "Duplicate handler declared in the same block";
                return Err(errors::mysql(1413, "42000", message).at(at));
            }
            all.push(condition);
        }
        let jump = self.emit(Instruction::Jump(UNPATCHED));
        let body = self.next_address();
        // The labels of enclosing blocks are not in scope in a handler.
        let labels = std::mem::take(&mut self.draft().labels);
        self.program_statement()?;
        self.draft().labels = labels;
        self.emit(Instruction::HandlerReturn);
        self.patch_jumps(&[jump]);
        self.draft().handlers.push(Handler {
            covers: 0..UNPATCHED,
            conditions,
            body,
            exits,
        });
        Ok(())
    }

    fn condition(&mut self) -> Result<Condition, DbError> {
        if self.eat_word("SQLWARNING") {
            return Ok(Condition::Warning);
        }
        if self.eat_words(&["NOT", "FOUND"]) {
            return Ok(Condition::NotFound);
        }
        if self.eat_word("SQLEXCEPTION") {
            return Ok(Condition::Exception);
        }
        if self.is_word("SQLSTATE") {
            return self.sqlstate().map(Condition::State);
        }
        if matches!(self.token().kind, TokenKind::Number(_)) {
            let at = self.at();
            let number = u16::try_from(self.number()?).unwrap_or(0);
            if number == 0 {
                let message = "Incorrect CONDITION value: '0'";
                return Err(errors::mysql(1525, "HY000", message).at(at));
            }
            return Ok(Condition::Number(number));
        }
        let name = self.ident()?;
        let conditions = self.draft.as_ref().map_or(&[][..], |d| &d.conditions);
        let mut conditions = conditions.iter().rev();
        let found = conditions.find(|(declared, _)| declared.eq_ignore_ascii_case(&name.name));
        found
            .map(|(_, condition)| condition.clone())
            .ok_or_else(|| {
                let message = format!("Undefined CONDITION: {}", name.name);
                errors::mysql(1319, "42000", message).at(name.at)
            })
    }

    /// Parses `SQLSTATE [VALUE] '..'`, which must not be a success code.
    fn sqlstate(&mut self) -> Result<Arc<str>, DbError> {
        self.expect_word("SQLSTATE")?;
        self.eat_word("VALUE");
        let at = self.at();
        let TokenKind::Text(state) = self.token().kind.clone() else {
            return Err(self.error());
        };
        self.advance();
        let is_valid = state.len() == 5
            && !state.starts_with("00")
            && state
                .bytes()
                .all(|b| b.is_ascii_digit() || b.is_ascii_uppercase());
        if is_valid {
            Ok(state.into())
        } else {
            let message = format!("Bad SQLSTATE: '{state}'");
            Err(errors::mysql(1407, "42000", message).at(at))
        }
    }

    /// Parses a target variable of `INTO`.
    pub(super) fn target_variable(&mut self) -> Result<IntoTarget, DbError> {
        if let TokenKind::UserVariable(name) = self.token().kind.clone() {
            self.advance();
            return Ok(IntoTarget::User(name));
        }
        let name = self.ident()?;
        let scope = self.draft.as_ref().map(|draft| &draft.scope);
        match scope.and_then(|scope| scope.find(&name.name)) {
            Some(variable) => Ok(IntoTarget::Variable(variable)),
            None => {
                let message = format!("Undeclared variable: {}", name.name);
                Err(errors::mysql(1327, "42000", message).at(name.at))
            }
        }
    }

    /// Parses the rest of a statement after `SIGNAL` or `RESIGNAL`.
    pub(super) fn signal(&mut self, is_resignal: bool) -> Result<Control, DbError> {
        let mut signal = Signal {
            is_resignal,
            state: None,
            message: None,
            number: None,
        };
        if self.is_word("SQLSTATE") {
            signal.state = Some(self.sqlstate()?);
        } else if !self.is_word("SET") && self.is_name() {
            match self.condition()? {
                Condition::State(state) => signal.state = Some(state),
                _ => {
                    let message = "SIGNAL/RESIGNAL can only use a CONDITION defined with SQLSTATE";
                    return Err(errors::mysql(1646, "HY000", message).at(self.at()));
                }
            }
        } else if !is_resignal {
            return Err(self.error());
        }
        if self.eat_word("SET") {
            self.list(|parser| {
                let item = parser.any_word()?;
                parser.expect("=")?;
                let value = parser.expr()?;
                match item.name.to_ascii_uppercase().as_str() {
                    "MESSAGE_TEXT" => signal.message = Some(value),
                    "MYSQL_ERRNO" => signal.number = Some(value),
                    _ => return errors::unsupported("this condition information item", item.at),
                }
                Ok(())
            })?;
        }
        Ok(Control::Signal(Box::new(signal)))
    }

    /// Parses the rest of a statement after `GET`: `[CURRENT] DIAGNOSTICS [CONDITION 1] a = item,
    /// ..`.
    pub(super) fn get_diagnostics(&mut self) -> Result<Control, DbError> {
        self.eat_word("CURRENT");
        if self.is_word("STACKED") {
            return self.unsupported("GET STACKED DIAGNOSTICS");
        }
        self.expect_word("DIAGNOSTICS")?;
        let condition = if self.eat_word("CONDITION") {
            Some(self.expr()?)
        } else {
            None
        };
        let items = self.list(|parser| {
            let to = parser.target_variable()?;
            parser.expect("=")?;
            let item = parser.any_word()?.name.to_ascii_uppercase();
            Ok(DiagnosticsItem { target: to, item })
        })?;
        Ok(Control::GetDiagnostics { condition, items })
    }
}
