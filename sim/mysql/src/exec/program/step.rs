//! The interpreter for the instructions of a stored program, including condition handlers.

use std::cmp::Reverse;
use std::rc::Rc;

use rowlock_engine::stack;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, ErrorClass, QueryResult, Value};
use rowlock_sql_mysql_sqlite::catalog::Column;
use rowlock_sql_mysql_sqlite::errors::with_full_name;
use rowlock_sql_mysql_sqlite::exec::assign::coerce_for_storage;
use rowlock_sql_mysql_sqlite::limits;
use rowlock_sql_mysql_sqlite::plan::program::{Instruction, IntoTarget, ProgramKind, TriggerRow};
use rowlock_sql_mysql_sqlite::value::truth;

use super::{Activation, ActiveHandler, OpenCursor};
use crate::database::MySql;
use crate::errors;
use crate::session::statement::Interrupt;
use crate::storage::journal::StatementJournal;

/// The maximum number of instructions that a program may execute. On a real server an infinite loop
/// runs until it is killed.
const STEPS_MAX: u32 = 1_000_000;

impl MySql {
    /// Runs a program until it completes or waits, in the SQL mode in which it was created.
    pub(super) fn run_program(
        &mut self,
        session: SessionId,
        program: &mut Activation,
    ) -> Result<(), Interrupt> {
        let session_mode = self.store.session(session).settings.sql_mode;
        if session_mode == program.stored.sql_mode {
            return self.run_instructions(session, program);
        }
        self.store.session_mut(session).settings.sql_mode = program.stored.sql_mode;
        let result = self.run_instructions(session, program);
        self.store.session_mut(session).settings.sql_mode = session_mode;
        result
    }

    fn run_instructions(
        &mut self,
        session: SessionId,
        program: &mut Activation,
    ) -> Result<(), Interrupt> {
        let stored = Rc::clone(&program.stored);
        let code = &stored.program.code;
        while let Some(instruction) = code.instructions.get(program.pc) {
            match stack::grow(|| self.execute_instruction(session, program, instruction)) {
                Ok(next) => {
                    self.update_diagnostics(session, &program.journal, None);
                    match program.handled_warning() {
                        Some((warning, handler)) => program.begin_handler(handler, warning, next),
                        None => program.pc = next,
                    }
                }
                Err(Interrupt::Wait(waiting)) => return Err(Interrupt::Wait(waiting)),
                Err(Interrupt::Error(error)) => {
                    let Some(handler) = program.find_handler(&error) else {
                        return Err(Interrupt::Error(error));
                    };
                    self.update_diagnostics(session, &program.journal, Some(&error));
                    let resume_at = continuation(instruction, program.pc);
                    program.begin_handler(handler, *error, resume_at);
                }
            }
            program.journal = self.next_journal(&program.journal);
            program.steps += 1;
            if program.steps > STEPS_MAX {
                let feature =
                    format!("a stored program that executes more than {STEPS_MAX} instructions");
                return Err(DbError::unsupported(feature, None).into());
            }
        }
        if program.kind() == ProgramKind::Function && program.returned.is_none() {
            let message = format!("FUNCTION {} ended without RETURN", stored.program.name);
            return Err(errors::mysql(1321, "2F005", message).into());
        }
        Ok(())
    }

    /// Creates the journal for the program's next statement.
    fn next_journal(&self, last: &StatementJournal) -> StatementJournal {
        let mut journal = StatementJournal::new(self.store.now_unrecorded());
        journal.caller_context.clone_from(&last.caller_context);
        journal.locals.clone_from(&last.locals);
        journal.callers.clone_from(&last.callers);
        journal
    }

    /// Executes one instruction and returns the index of the next.
    fn execute_instruction(
        &mut self,
        session: SessionId,
        program: &mut Activation,
        instruction: &Instruction,
    ) -> Result<usize, Interrupt> {
        let stored = Rc::clone(&program.stored);
        limits::work(4)?;
        let next = program.pc + 1;
        let parsed = stored.statements[program.pc].as_ref();
        let mut value = |program: &mut Activation| match parsed {
            Some(parsed) => {
                self.eval_program_expression(session, parsed, &program.values, &mut program.journal)
            }
            None => Ok(Value::Null),
        };
        match instruction {
            Instruction::Statement(_) => {
                let Some(parsed) = parsed else {
                    return Ok(next);
                };
                self.execute_program_statement(session, program, parsed)?;
            }
            Instruction::Set(variable, _) => {
                let value = value(program)?;
                self.assign_variable(session, program, *variable, value)?;
            }
            Instruction::SetNew(column, _) => {
                let value = value(program)?;
                let table = program.locals.table.clone();
                let table = table.as_ref().expect("only triggers have a NEW row");
                let column = table.column(&column.name).ok_or_else(|| {
                    let message = format!("Unknown column '{}' in 'NEW'", column.name);
                    errors::mysql(1054, "42S22", message)
                })?;
                let value = self.convert_to_variable(session, &table.columns[column], value)?;
                let slot = program.locals.column(TriggerRow::New, column);
                program.values[slot] = value;
            }
            Instruction::JumpUnless { to, .. } => {
                if truth(&value(program)?) != Some(true) {
                    return Ok(*to);
                }
            }
            Instruction::Jump(to) => return Ok(*to),
            Instruction::DeclareCursor(cursor) => program.cursors[*cursor] = None,
            Instruction::Open(cursor, _) => {
                if program.cursors[*cursor].is_some() {
                    return Err(errors::mysql(1325, "24000", "Cursor is already open").into());
                }
                if let Some(parsed) = parsed {
                    let result =
                        self.run_statement(session, parsed, &program.values, &mut program.journal)?;
                    program.cursors[*cursor] = Some(OpenCursor {
                        rows: result.rows,
                        position: 0,
                    });
                }
            }
            Instruction::Fetch(cursor, into) => self.fetch(session, program, *cursor, into)?,
            Instruction::Close(cursor) => {
                if program.cursors[*cursor].take().is_none() {
                    return Err(cursor_not_open().into());
                }
            }
            Instruction::HandlerReturn => {
                let handling = program.active_handlers.pop();
                return Ok(handling.map_or(next, |handling| handling.resume_at));
            }
            Instruction::Return(_) => {
                let value = value(program)?;
                let returns = stored.program.returns.as_ref();
                let returns = returns.expect("only functions have RETURN");
                program.returned = Some(self.convert_to_variable(session, returns, value)?);
                return Ok(stored.program.code.instructions.len());
            }
            Instruction::Unsupported(error) => return Err(Interrupt::Error(error.clone())),
            Instruction::CaseNotFound => {
                let message = "Case not found for CASE statement";
                return Err(errors::mysql(1339, "20000", message).into());
            }
        }
        Ok(next)
    }

    /// Executes a SQL statement of a program.
    fn execute_program_statement(
        &mut self,
        session: SessionId,
        program: &mut Activation,
        parsed: &crate::session::statement::ParsedStatement,
    ) -> Result<(), Interrupt> {
        program.journal.handled_error = program.active_handlers.last().map(|h| h.error.clone());
        let result = self.run_statement(session, parsed, &program.values, &mut program.journal);
        program.results.append(&mut program.journal.results);
        let query_result = result?;
        for (variable, value) in std::mem::take(&mut program.journal.assigned) {
            self.assign_variable(session, program, variable, value)?;
        }
        program.affected = if self.store.flavor.is_mariadb() {
            program.affected + query_result.affected + program.journal.affected_by_programs
        } else {
            query_result.affected
        };
        if query_result.columns.is_empty() {
            return Ok(());
        }
        if let Some(context) = &program.journal.caller_context {
            let kind = context.kind.name().to_lowercase();
            let message = format!("Not allowed to return a result set from a {kind}");
            return Err(errors::mysql(1415, "0A000", message).into());
        }
        program.results.push(QueryResult {
            affected: 0,
            tag: "".into(),
            ..query_result
        });
        Ok(())
    }

    fn fetch(
        &mut self,
        session: SessionId,
        program: &mut Activation,
        cursor: usize,
        into: &[IntoTarget],
    ) -> Result<(), Interrupt> {
        let Some(open) = &mut program.cursors[cursor] else {
            return Err(cursor_not_open().into());
        };
        let Some(row) = open.rows.get(open.position).cloned() else {
            let message = "No data - zero rows fetched, selected, or processed";
            return Err(errors::mysql(1329, "02000", message).into());
        };
        if row.len() != into.len() {
            let message = "Incorrect number of FETCH variables";
            return Err(errors::mysql(1328, "HY000", message).into());
        }
        open.position += 1;
        for (to, value) in into.iter().zip(row.iter()) {
            match to {
                IntoTarget::User(name) => {
                    self.store.set_user_variable(session, name, value.clone())
                }
                IntoTarget::Variable(variable) => {
                    self.assign_variable(session, program, *variable, value.clone())?;
                }
            }
        }
        Ok(())
    }

    fn assign_variable(
        &mut self,
        session: SessionId,
        program: &mut Activation,
        variable: usize,
        value: Value,
    ) -> Result<(), DbError> {
        let column = &program.stored.program.variables[variable];
        program.values[variable] = self.convert_to_variable(session, column, value)?;
        Ok(())
    }

    /// Converts a value to the type of a variable.
    pub(super) fn convert_to_variable(
        &self,
        session: SessionId,
        column: &Column,
        value: Value,
    ) -> Result<Value, DbError> {
        let strict = self.store.session(session).settings.sql_mode.is_strict();
        let dialect = self.store.flavor.dialect();
        coerce_for_storage(column, value, strict, 1, dialect)
            .map_err(|error| with_full_name(error, dialect, ("", "", &column.name)))
    }
}

impl Activation {
    /// Returns the most specific handler for an error in the innermost block that has one. Errors
    /// that come from outside, or that abort the invoking statement's transaction, cannot be
    /// handled.
    fn find_handler(&self, error: &DbError) -> Option<usize> {
        let from_outside = matches!(
            error.class,
            ErrorClass::Cancelled | ErrorClass::ConnectionLost | ErrorClass::Unsupported
        ) || error.is_parser_failure();
        let is_substatement = self.journal.caller_context.is_some();
        if from_outside || (is_substatement && matches!(&*error.code, "1205" | "1213" | "1020")) {
            return None;
        }
        let number = error.code.parse().unwrap_or(0);
        let handlers = self.stored.program.code.handlers.iter().enumerate();
        let covering = handlers.filter_map(|(at, handler)| {
            if !handler.covers.contains(&self.pc) {
                return None;
            }
            let conditions = handler.conditions.iter();
            let rank = conditions
                .filter_map(|condition| condition.matches(number, error.sqlstate()))
                .max()?;
            Some((handler.covers.len(), Reverse(rank), at))
        });
        covering.min().map(|(.., at)| at)
    }

    /// Returns the last warning of the current statement and its handler, if there is one.
    fn handled_warning(&self) -> Option<(DbError, usize)> {
        let (code, message) = self.journal.warnings.last()?;
        let warning = errors::mysql(*code, errors::warning_state(*code), message.as_str());
        let handler = self.find_handler(&warning)?;
        Some((warning, handler))
    }

    /// Enters a handler. A `CONTINUE` handler resumes at `resume_at` afterward.
    fn begin_handler(&mut self, handler: usize, error: DbError, resume_at: usize) {
        let handler = &self.stored.program.code.handlers[handler];
        let resume_at = if handler.exits {
            handler.covers.end
        } else {
            resume_at
        };
        self.pc = handler.body;
        self.active_handlers
            .push(ActiveHandler { resume_at, error });
    }
}

/// Returns the instruction at which a program continues after a handled error.
fn continuation(instruction: &Instruction, at: usize) -> usize {
    match instruction {
        Instruction::JumpUnless { end, .. } => *end,
        _ => at + 1,
    }
}

fn cursor_not_open() -> DbError {
    errors::mysql(1326, "24000", "Cursor is not open")
}
