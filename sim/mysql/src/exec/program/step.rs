//! The instructions of a program, and what becomes of their errors.

use std::cmp::Reverse;
use std::rc::Rc;

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, ErrorClass, Reply, Value};

use super::{Activation, Handling, Opened};
use crate::database::InnoDb;
use crate::errors;
use crate::session::statement::Halt;
use crate::storage::journal::Run;
use rowlock_sql_mysql_sqlite::catalog::Column;
use rowlock_sql_mysql_sqlite::errors::with_full_name;
use rowlock_sql_mysql_sqlite::exec::assign::store;
use rowlock_sql_mysql_sqlite::plan::program::{Instruction, Into, ProgramKind, TriggerRow};
use rowlock_sql_mysql_sqlite::value::truth;

/// How many instructions a program may carry out. On a server a loop without an end runs until it is killed.
const STEPS_MAX: u32 = 1_000_000;

impl InnoDb {
    /// Runs a program to its end, or until it waits.
    pub(super) fn proceed(
        &mut self,
        session: SessionId,
        program: &mut Activation,
    ) -> Result<(), Halt> {
        let stored = Rc::clone(&program.stored);
        let code = &stored.program.code;
        while let Some(instruction) = code.instructions.get(program.at) {
            match self.instruction(session, program, instruction) {
                Ok(next) => {
                    self.diagnose(session, &program.run, None);
                    match program.warning() {
                        Some((warning, handler)) => program.begin_handler(handler, warning, next),
                        None => program.at = next,
                    }
                }
                Err(Halt::Wait(waiting)) => return Err(Halt::Wait(waiting)),
                Err(Halt::Error(error)) => {
                    let Some(handler) = program.handler(&error) else {
                        return Err(Halt::Error(error));
                    };
                    self.diagnose(session, &program.run, Some(&error));
                    let back = continuation(instruction, program.at);
                    program.begin_handler(handler, *error, back);
                }
            }
            program.run = self.next_run(&program.run);
            program.steps += 1;
            if program.steps > STEPS_MAX {
                let what = format!("a program of more than {STEPS_MAX} steps");
                return Err(DbError::unsupported(what, None).into());
            }
        }
        if program.kind() == ProgramKind::Function && program.returned.is_none() {
            let message = format!("FUNCTION {} ended without RETURN", stored.program.name);
            return Err(errors::mysql(1321, "2F005", message).into());
        }
        Ok(())
    }

    /// The journal of the statement after this one.
    fn next_run(&self, last: &Run) -> Run {
        let mut run = Run::new(self.store.now_unrecorded());
        run.within.clone_from(&last.within);
        run.locals.clone_from(&last.locals);
        run.callers.clone_from(&last.callers);
        run
    }

    /// Carries an instruction out; gives the next one.
    fn instruction(
        &mut self,
        session: SessionId,
        program: &mut Activation,
        instruction: &Instruction,
    ) -> Result<usize, Halt> {
        let stored = Rc::clone(&program.stored);
        let next = program.at + 1;
        let parsed = stored.statements[program.at].as_ref();
        let mut value = |program: &mut Activation| match parsed {
            Some(parsed) => self.expression(session, parsed, &program.values, &mut program.run),
            None => Ok(Value::Null),
        };
        match instruction {
            Instruction::Statement(_) => {
                let Some(parsed) = parsed else {
                    return Ok(next);
                };
                self.own_statement(session, program, parsed)?;
            }
            Instruction::Set(variable, _) => {
                let value = value(program)?;
                self.assign_variable(session, program, *variable, value)?;
            }
            Instruction::SetNew(column, _) => {
                let value = value(program)?;
                let table = program.locals.table.clone();
                let table = table.as_ref().expect("only triggers have new rows");
                let column = table.column(&column.name).ok_or_else(|| {
                    let message = format!("Unknown column '{}' in 'NEW'", column.name);
                    errors::mysql(1054, "42S22", message)
                })?;
                let value = self.converted(session, &table.columns[column], value)?;
                let place = program.locals.column(TriggerRow::New, column);
                program.values[place] = value;
            }
            Instruction::Unless { to, .. } => {
                if truth(&value(program)?) != Some(true) {
                    return Ok(*to);
                }
            }
            Instruction::Jump(to) => return Ok(*to),
            Instruction::Declare(cursor) => program.cursors[*cursor] = None,
            Instruction::Open(cursor, _) => {
                if program.cursors[*cursor].is_some() {
                    return Err(errors::mysql(1325, "24000", "Cursor is already open").into());
                }
                if let Some(parsed) = parsed {
                    let reply =
                        self.statement(session, parsed, &program.values, &mut program.run)?;
                    program.cursors[*cursor] = Some(Opened {
                        rows: reply.rows,
                        at: 0,
                    });
                }
            }
            Instruction::Fetch(cursor, into) => self.fetch(session, program, *cursor, into)?,
            Instruction::Close(cursor) => {
                if program.cursors[*cursor].take().is_none() {
                    return Err(cursor_not_open().into());
                }
            }
            Instruction::Handled => {
                let handling = program.handling.pop();
                return Ok(handling.map_or(next, |handling| handling.back));
            }
            Instruction::Return(_) => {
                let value = value(program)?;
                let returns = stored.program.returns.as_ref();
                let returns = returns.expect("only functions return");
                program.returned = Some(self.converted(session, returns, value)?);
                return Ok(stored.program.code.instructions.len());
            }
            Instruction::Refuse(error) => return Err(Halt::Error(error.clone())),
            Instruction::CaseNotFound => {
                let message = "Case not found for CASE statement";
                return Err(errors::mysql(1339, "20000", message).into());
            }
        }
        Ok(next)
    }

    /// Runs a statement of SQL of a program.
    fn own_statement(
        &mut self,
        session: SessionId,
        program: &mut Activation,
        parsed: &crate::session::statement::Parsed,
    ) -> Result<(), Halt> {
        program.run.handled = program.handling.last().map(|h| h.error.clone());
        let result = self.statement(session, parsed, &program.values, &mut program.run);
        program.results.append(&mut program.run.results);
        let reply = result?;
        for (variable, value) in std::mem::take(&mut program.run.assigned) {
            self.assign_variable(session, program, variable, value)?;
        }
        program.affected = match self.store.flavour.is_mariadb() {
            true => program.affected + reply.affected + program.run.affected_inside,
            false => reply.affected,
        };
        if reply.columns.is_empty() {
            return Ok(());
        }
        if let Some(within) = &program.run.within {
            let what = within.kind.name().to_lowercase();
            let message = format!("Not allowed to return a result set from a {what}");
            return Err(errors::mysql(1415, "0A000", message).into());
        }
        program.results.push(Reply {
            affected: 0,
            tag: "".into(),
            ..reply
        });
        Ok(())
    }

    fn fetch(
        &mut self,
        session: SessionId,
        program: &mut Activation,
        cursor: usize,
        into: &[Into],
    ) -> Result<(), Halt> {
        let Some(open) = &mut program.cursors[cursor] else {
            return Err(cursor_not_open().into());
        };
        let Some(row) = open.rows.get(open.at).cloned() else {
            let message = "No data - zero rows fetched, selected, or processed";
            return Err(errors::mysql(1329, "02000", message).into());
        };
        if row.len() != into.len() {
            let message = "Incorrect number of FETCH variables";
            return Err(errors::mysql(1328, "HY000", message).into());
        }
        open.at += 1;
        for (to, value) in into.iter().zip(row.iter()) {
            match to {
                Into::User(name) => self.store.set_variable(session, name, value.clone()),
                Into::Variable(variable) => {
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
        program.values[variable] = self.converted(session, column, value)?;
        Ok(())
    }

    /// A value as a variable of this type holds it.
    pub(super) fn converted(
        &self,
        session: SessionId,
        column: &Column,
        value: Value,
    ) -> Result<Value, DbError> {
        let strict = self.store.session(session).settings.strict;
        let dialect = self.store.flavour.dialect();
        store(column, value, strict, 1, dialect)
            .map_err(|error| with_full_name(error, dialect, ("", "", &column.name)))
    }
}

impl Activation {
    /// The handler that gets an error of the present instruction: of the innermost block that has one for
    /// it the most exact. What took the transaction of the statement around with it, or came from outside,
    /// no handler gets.
    fn handler(&self, error: &DbError) -> Option<usize> {
        let from_outside = matches!(
            error.class,
            ErrorClass::Cancelled | ErrorClass::ConnectionLost | ErrorClass::Unsupported
        );
        let is_part = self.run.within.is_some();
        if from_outside || (is_part && matches!(&*error.code, "1205" | "1213" | "1020")) {
            return None;
        }
        let number = error.code.parse().unwrap_or(0);
        let handlers = self.stored.program.code.handlers.iter().enumerate();
        let covering = handlers.filter_map(|(at, handler)| {
            if !handler.covers.contains(&self.at) {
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

    /// The last warning of the present statement, if there is a handler for it.
    fn warning(&self) -> Option<(DbError, usize)> {
        let (code, message) = self.run.warnings.last()?;
        let warning = errors::mysql(*code, errors::warning_state(*code), message.as_str());
        let handler = self.handler(&warning)?;
        Some((warning, handler))
    }

    /// Goes on in a handler, and afterwards at `back` if it lets the program continue.
    fn begin_handler(&mut self, handler: usize, error: DbError, back: usize) {
        let handler = &self.stored.program.code.handlers[handler];
        let back = match handler.exits {
            true => handler.covers.end,
            false => back,
        };
        self.at = handler.body;
        self.handling.push(Handling { back, error });
    }
}

/// Where a program goes on that survives an error of an instruction.
fn continuation(instruction: &Instruction, at: usize) -> usize {
    match instruction {
        Instruction::Unless { end, .. } => *end,
        _ => at + 1,
    }
}

fn cursor_not_open() -> DbError {
    errors::mysql(1326, "24000", "Cursor is not open")
}
