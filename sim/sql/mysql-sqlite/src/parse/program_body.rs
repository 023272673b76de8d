//! Compiles the body of a stored program to a flat instruction list.

use std::sync::Arc;

use rowlock_engine::interrupt;
use rowlock_model::{DbError, ErrorClass};

use super::program::Label;
use super::{Parsed, Parser};
use crate::errors;
use crate::limits;
use crate::parse::ast::{Control, Ident, Node, NodeKind, SetItem, Statement};
use crate::parse::lex::TokenKind;
use crate::plan::expr::Compare;
use crate::plan::program::{Instruction, ProgramKind};

/// The placeholder for a jump target that is not yet known.
pub(super) const UNPATCHED: usize = usize::MAX;

impl Parser<'_> {
    pub(super) fn next_address(&mut self) -> usize {
        self.draft().instructions.len()
    }

    pub(super) fn emit(&mut self, instruction: Instruction) -> usize {
        let draft = self.draft();
        draft.offsets.push(draft.current_offset);
        draft.instructions.push(instruction);
        self.next_address() - 1
    }

    /// Patches the jumps at `from` to target the next instruction.
    pub(super) fn patch_jumps(&mut self, from: &[usize]) {
        let here = self.next_address();
        for at in from {
            match &mut self.draft().instructions[*at] {
                Instruction::Jump(to) | Instruction::JumpUnless { to, .. } => *to = here,
                other => panic!("{other:?} is not a jump"),
            }
        }
    }

    /// Parses semicolon-terminated statements until one of the keywords in `ends`.
    fn program_statements(&mut self, ends: &[&str]) -> Result<(), DbError> {
        while !ends.iter().any(|end| self.is_word(end)) {
            self.program_statement()?;
            self.expect(";")?;
        }
        Ok(())
    }

    /// Wraps `tree` as a standalone statement that starts at `offset` and has the current scope.
    pub(super) fn wrap_statement(&self, tree: Statement, offset: usize) -> Box<Parsed> {
        let scope = self.draft.as_ref().map(|draft| draft.scope.clone());
        Box::new(Parsed {
            text: Arc::clone(&self.source),
            offset,
            end: self.last_end(),
            dialect: self.dialect,
            params: 0,
            tree,
            scope: scope.map(Arc::new),
            // A malformed hint fails the statement that creates the program.
            hints: self.optimizer_hints(offset).unwrap_or_default(),
            settings: Vec::new(),
            has_low_priority: self.low_priority_at >= Some(offset),
            has_pipes: self.pipes_at >= Some(offset),
        })
    }

    /// Parses an expression. Its displayed text starts at `offset`.
    fn value(&mut self, offset: usize) -> Result<Box<Parsed>, DbError> {
        let node = self.expr()?;
        Ok(self.wrap_expr(node, offset))
    }

    pub(super) fn wrap_expr(&self, node: Node, offset: usize) -> Box<Parsed> {
        self.wrap_statement(Statement::Control(Control::Do(vec![node])), offset)
    }

    /// Parses one statement of a stored program.
    pub(super) fn program_statement(&mut self) -> Result<(), DbError> {
        // Each statement gets a copy of the scope.
        limits::work(self.draft().scope.names.len())?;
        self.nested(Self::labeled_statement)
    }

    fn labeled_statement(&mut self) -> Result<(), DbError> {
        let offset = self.at();
        self.draft().current_offset = offset;
        let mut label = None;
        if self.is_name() && self.symbol_ahead(1, ":") {
            let name = self.ident()?;
            self.expect(":")?;
            let mut labels = self.draft().labels.iter();
            if labels.any(|l| l.has_name(&name.name)) {
                let message = format!("Redefining label {}", name.name);
                return Err(errors::mysql(1309, "42000", message).at(name.at));
            }
            label = Some(name);
        }
        let Some(word) = self.word_ahead(0).map(str::to_ascii_uppercase) else {
            return self.sql_statement();
        };
        match word.as_str() {
            "BEGIN" => self.block(label),
            "LOOP" | "WHILE" | "REPEAT" => self.loop_statement(&word, label),
            _ if label.is_some() => Err(self.error()),
            "IF" => self.if_statement(),
            "CASE" => self.case_statement(),
            "LEAVE" | "ITERATE" => self.leave(&word),
            "SET" => self.set_statement(offset),
            "RETURN" => {
                self.advance();
                if self.draft().kind != ProgramKind::Function {
                    let message = "RETURN is only allowed in a FUNCTION";
                    return Err(errors::mysql(1313, "42000", message).at(offset));
                }
                let value = self.value(offset)?;
                self.emit(Instruction::Return(value));
                Ok(())
            }
            "OPEN" => {
                self.advance();
                let cursor = self.cursor()?;
                let query = Box::new(self.draft().cursors[cursor].query.clone());
                let number = self.draft().cursors[cursor].number;
                self.emit(Instruction::Open(number, query));
                Ok(())
            }
            "CLOSE" => {
                self.advance();
                let cursor = self.cursor()?;
                let number = self.draft().cursors[cursor].number;
                self.emit(Instruction::Close(number));
                Ok(())
            }
            "FETCH" => {
                self.advance();
                // `FETCH NEXT FROM c` and `FETCH FROM c` are `FETCH c`.
                let _ = self.eat_words(&["NEXT", "FROM"]) || self.eat_word("FROM");
                let cursor = self.cursor()?;
                let number = self.draft().cursors[cursor].number;
                self.expect_word("INTO")?;
                let into = self.list(Self::target_variable)?;
                self.emit(Instruction::Fetch(number, into));
                Ok(())
            }
            "FOR" => self.unsupported("FOR in a stored program"),
            _ => self.sql_statement(),
        }
    }

    /// Parses an ordinary SQL statement. An unsupported statement fails only when execution reaches
    /// it.
    fn sql_statement(&mut self) -> Result<(), DbError> {
        let offset = self.at();
        let before = self.pos;
        let tree = match self.top_level_statement() {
            Err(error) if error.class == ErrorClass::Unsupported => {
                self.pos = before;
                self.reject_dynamic_sql()?;
                while !self.is_end() && !self.is_symbol(";") {
                    self.advance();
                }
                self.emit(Instruction::Unsupported(Box::new(error)));
                return Ok(());
            }
            tree => tree?,
        };
        self.check_allowed_in_program(&tree, offset)?;
        let statement = self.wrap_statement(tree, offset);
        self.emit(Instruction::Statement(statement));
        Ok(())
    }

    /// Rejects dynamic SQL in a stored function or trigger.
    fn reject_dynamic_sql(&mut self) -> Result<(), DbError> {
        let dynamic = ["PREPARE", "EXECUTE", "DEALLOCATE"];
        let is_function_or_trigger = self.draft().kind != ProgramKind::Procedure;
        if !is_function_or_trigger || !dynamic.iter().any(|word| self.is_word(word)) {
            return Ok(());
        }
        let message = "Dynamic SQL is not allowed in stored function or trigger";
        Err(errors::mysql(1336, "0A000", message).at(self.at()))
    }

    /// `BEGIN [NOT ATOMIC] .. END`.
    fn block(&mut self, label: Option<Ident>) -> Result<(), DbError> {
        self.expect_word("BEGIN")?;
        self.eat_words(&["NOT", "ATOMIC"]);
        let draft = self.draft();
        let outer = (
            draft.scope.names.len(),
            draft.conditions.len(),
            draft.cursors.len(),
        );
        let first_handler = draft.handlers.len();
        self.begin_label(label.as_ref(), None);
        self.declarations(outer)?;
        let block_handlers = first_handler..self.draft().handlers.len();
        let begin = self.next_address();
        self.program_statements(&["END"])?;
        self.expect_word("END")?;
        let end = self.next_address();
        for at in block_handlers {
            // Handlers declared inside a handler's body already have their ranges.
            let handler = &mut self.draft().handlers[at];
            if handler.covers.end == UNPATCHED {
                handler.covers = begin..end;
            }
        }
        self.end_label(label.as_ref())?;
        let draft = self.draft();
        draft.scope.names.truncate(outer.0);
        draft.conditions.truncate(outer.1);
        draft.cursors.truncate(outer.2);
        Ok(())
    }

    fn begin_label(&mut self, label: Option<&Ident>, start: Option<usize>) {
        self.draft().labels.push(Label {
            name: label.map(|label| Arc::clone(&label.name)),
            start,
            leaves: Vec::new(),
        });
    }

    /// Ends a labeled block or loop, where the label may be repeated.
    fn end_label(&mut self, label: Option<&Ident>) -> Result<(), DbError> {
        let ended = self.draft().labels.pop();
        if let Some(ended) = ended {
            self.patch_jumps(&ended.leaves);
        }
        if self.is_name() {
            let name = self.ident()?;
            if !label.is_some_and(|l| l.name.eq_ignore_ascii_case(&name.name)) {
                let message = format!("End-label {} without match", name.name);
                return Err(errors::mysql(1310, "42000", message).at(name.at));
            }
        }
        Ok(())
    }

    fn loop_statement(&mut self, word: &str, label: Option<Ident>) -> Result<(), DbError> {
        let offset = self.at();
        self.advance();
        let start = self.next_address();
        self.begin_label(label.as_ref(), Some(start));
        match word {
            "WHILE" => {
                let condition = self.value(offset)?;
                self.expect_word("DO")?;
                let test = self.emit_jump_unless(condition);
                self.program_statements(&["END"])?;
                self.emit(Instruction::Jump(start));
                self.patch_jumps(&[test]);
                self.patch_continuations(&[test]);
            }
            "REPEAT" => {
                self.program_statements(&["UNTIL"])?;
                let offset = self.at();
                self.expect_word("UNTIL")?;
                let condition = self.value(offset)?;
                let test = self.emit_jump_unless(condition);
                if let Instruction::JumpUnless { to, .. } = &mut self.draft().instructions[test] {
                    *to = start;
                }
                self.patch_continuations(&[test]);
            }
            _ => {
                self.program_statements(&["END"])?;
                self.emit(Instruction::Jump(start));
            }
        }
        self.expect_word("END")?;
        self.expect_word(word)?;
        self.end_label(label.as_ref())
    }

    fn emit_jump_unless(&mut self, condition: Box<Parsed>) -> usize {
        self.emit(Instruction::JumpUnless {
            condition,
            to: UNPATCHED,
            end: UNPATCHED,
        })
    }

    /// Sets the next instruction as the point where the program resumes if one of these conditions
    /// raises a handled error.
    fn patch_continuations(&mut self, tests: &[usize]) {
        let here = self.next_address();
        for at in tests {
            if let Instruction::JumpUnless { end, .. } = &mut self.draft().instructions[*at] {
                *end = here;
            }
        }
    }

    fn if_statement(&mut self) -> Result<(), DbError> {
        let mut tests = Vec::new();
        let mut ends = Vec::new();
        let mut offset = self.at();
        self.expect_word("IF")?;
        loop {
            let condition = self.value(offset)?;
            self.expect_word("THEN")?;
            let test = self.emit_jump_unless(condition);
            tests.push(test);
            self.program_statements(&["ELSEIF", "ELSE", "END"])?;
            ends.push(self.emit(Instruction::Jump(UNPATCHED)));
            self.patch_jumps(&[test]);
            offset = self.at();
            if !self.eat_word("ELSEIF") {
                break;
            }
        }
        if self.eat_word("ELSE") {
            self.program_statements(&["END"])?;
        }
        self.expect_word("END")?;
        self.expect_word("IF")?;
        self.patch_jumps(&ends);
        self.patch_continuations(&tests);
        Ok(())
    }

    /// `CASE [operand] WHEN .. THEN .. [ELSE ..] END CASE`.
    fn case_statement(&mut self) -> Result<(), DbError> {
        let offset = self.at();
        self.expect_word("CASE")?;
        let operand = if self.is_word("WHEN") {
            None
        } else {
            let operand = self.expr()?;
            if !is_pure(&operand) {
                let feature = "a CASE operand with function calls or subqueries";
                return errors::unsupported(feature, operand.at);
            }
            Some(operand)
        };
        let mut tests = Vec::new();
        let mut ends = Vec::new();
        while self.eat_word("WHEN") {
            let when = self.expr()?;
            let condition = match &operand {
                Some(operand) => {
                    let at = when.at;
                    let end = when.end;
                    interrupt::reserve((operand.end - operand.at) * size_of::<Node>())?;
                    let sides = (Box::new(operand.clone()), Box::new(when));
                    self.spanning(NodeKind::Compare(Compare::Eq, sides.0, sides.1), at, end)?
                }
                None => when,
            };
            let condition = self.wrap_expr(condition, offset);
            self.expect_word("THEN")?;
            let test = self.emit_jump_unless(condition);
            tests.push(test);
            self.program_statements(&["WHEN", "ELSE", "END"])?;
            ends.push(self.emit(Instruction::Jump(UNPATCHED)));
            self.patch_jumps(&[test]);
        }
        if tests.is_empty() {
            return Err(self.error());
        }
        if self.eat_word("ELSE") {
            self.program_statements(&["END"])?;
        } else {
            self.emit(Instruction::CaseNotFound);
        }
        self.expect_word("END")?;
        self.expect_word("CASE")?;
        self.patch_jumps(&ends);
        self.patch_continuations(&tests);
        Ok(())
    }

    /// `LEAVE label`, `ITERATE label`.
    fn leave(&mut self, word: &str) -> Result<(), DbError> {
        self.advance();
        let name = self.ident()?;
        let labels = self
            .draft()
            .labels
            .iter()
            .rposition(|l| l.has_name(&name.name));
        let found = labels.filter(|at| word == "LEAVE" || self.draft().labels[*at].start.is_some());
        let Some(at) = found else {
            let message = format!("{word} with no matching label: {}", name.name);
            return Err(errors::mysql(1308, "42000", message).at(name.at));
        };
        let start = self.draft().labels[at].start;
        let jump = self.emit(Instruction::Jump(match word {
            "LEAVE" => UNPATCHED,
            _ => start.unwrap_or(UNPATCHED),
        }));
        if word == "LEAVE" {
            self.draft().labels[at].leaves.push(jump);
        }
        Ok(())
    }

    /// Parses `SET a = 1, @b = 2, NEW.c = 3`, emitting one instruction per assignment.
    fn set_statement(&mut self, offset: usize) -> Result<(), DbError> {
        if ["TRANSACTION", "NAMES", "PASSWORD", "ROLE"]
            .iter()
            .any(|word| self.is_word_ahead(1, word) || self.is_word_ahead(2, word))
            || self.is_set_statement(1)
        {
            return self.sql_statement();
        }
        self.advance();
        let mut scope = crate::parse::ast::Scope::Session;
        loop {
            let name = match &self.token().kind {
                TokenKind::Word { text, .. } => Some(text.clone()),
                _ => None,
            };
            let variable = name.and_then(|name| self.draft().scope.find(&name));
            if let Some(variable) = variable.filter(|_| !self.symbol_ahead(1, ".")) {
                self.advance();
                self.expect_assignment()?;
                let value = self.value(offset)?;
                self.emit(Instruction::Set(variable, value));
            } else if self.draft().timing.is_some() && self.symbol_ahead(1, ".") {
                let row = self.any_word()?;
                self.advance();
                let column = self.any_word()?;
                self.record_trigger_row(&row, &column, true)?;
                self.expect_assignment()?;
                let value = self.value(offset)?;
                self.emit(Instruction::SetNew(column, value));
            } else {
                let item = self.set_item(&mut scope)?;
                self.check_set_item(&item)?;
                let tree = Statement::Control(Control::Set(vec![item]));
                let statement = self.wrap_statement(tree, offset);
                self.emit(Instruction::Statement(statement));
            }
            if !self.eat(",") {
                return Ok(());
            }
        }
    }

    fn check_set_item(&mut self, item: &SetItem) -> Result<(), DbError> {
        let SetItem::System { name, .. } = item else {
            return Ok(());
        };
        let is_function_or_trigger = self.draft().kind != ProgramKind::Procedure;
        if is_function_or_trigger && name.name.eq_ignore_ascii_case("autocommit") {
            let message = "Not allowed to set autocommit from a stored function or trigger";
            return Err(errors::mysql(1445, "HY000", message).at(name.at));
        }
        Ok(())
    }

    fn expect_assignment(&mut self) -> Result<(), DbError> {
        if self.eat(":=") {
            Ok(())
        } else {
            self.expect("=")
        }
    }
}

impl Label {
    fn has_name(&self, name: &str) -> bool {
        let own_name = self.name.as_ref();
        own_name.is_some_and(|own_name| own_name.eq_ignore_ascii_case(name))
    }
}

/// Returns whether an expression is deterministic and free of side effects.
fn is_pure(node: &Node) -> bool {
    match &node.kind {
        NodeKind::Null
        | NodeKind::Bool(_)
        | NodeKind::Integer(_)
        | NodeKind::Decimal(_)
        | NodeKind::Float(_)
        | NodeKind::Text(_)
        | NodeKind::Name(_)
        | NodeKind::UserVariable(_) => true,
        NodeKind::Unary(_, inner) | NodeKind::Not(inner) => is_pure(inner),
        NodeKind::Binary(_, left, right)
        | NodeKind::Compare(_, left, right)
        | NodeKind::And(left, right)
        | NodeKind::Or(left, right) => is_pure(left) && is_pure(right),
        _ => false,
    }
}
