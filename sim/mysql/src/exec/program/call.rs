//! How programs begin and end: `CALL`, functions in expressions, triggers.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Reply, Value};

use super::{Activation, Invocation, Numbers, Stored, Within};
use crate::database::InnoDb;
use crate::errors;
use crate::exec::handler::Handler;
use crate::lock::mdl::MetaMode;
use crate::session::statement::{Halt, Parsed, metadata_halt};
use crate::storage::journal::{Entry, Run};
use rowlock_sql_mysql_sqlite::catalog::Table;
use rowlock_sql_mysql_sqlite::errors::sentence;
use rowlock_sql_mysql_sqlite::exec::storage::Stop;
use rowlock_sql_mysql_sqlite::parse::ast::{Node, NodeKind, TableName};
use rowlock_sql_mysql_sqlite::plan::program::{Event, Firing, Locals, ProgramKind};

impl InnoDb {
    /// `CALL`, from its begin or from where it waited.
    pub(crate) fn call(
        &mut self,
        session: SessionId,
        (name, args): (&TableName, &[Node]),
        parsed: &Parsed,
        values: &[Value],
        run: &mut Run,
    ) -> Result<Reply, Halt> {
        if run.inner.is_none() {
            let stored = self.procedure(name)?;
            self.lock_program(session, &stored)?;
            let arguments = self.arguments(session, &stored, args, parsed, values, run)?;
            self.check_recursion(&stored, run)?;
            let activation = self.activate(session, &stored, None, arguments, run);
            run.inner = Some(Box::new(activation));
        }
        let mut program = run.inner.take().expect("it was begun");
        let result = self.proceed(session, &mut program);
        if let Err(Halt::Wait(waiting)) = result {
            run.inner = Some(program);
            return Err(Halt::Wait(waiting));
        }
        run.results.append(&mut program.results);
        self.trace(&program, &result, run);
        if self.store.flavour.is_mariadb() && run.within.is_none() {
            self.unlock_program(session, &program.stored);
        }
        result?;
        let directions = &program.stored.program.code.parameters;
        for (at, (direction, arg)) in directions.iter().zip(args).enumerate() {
            if !direction.goes_out() {
                continue;
            }
            let value = program.values[at].clone();
            match (&arg.kind, variable_of(arg, parsed)) {
                (NodeKind::UserVariable(name), _) => self.store.set_variable(session, name, value),
                (_, Some(variable)) => run.assigned.push((variable, value)),
                _ => {}
            }
        }
        let affected = program.affected;
        self.store.session_mut(session).row_count = i64::try_from(affected).unwrap_or(i64::MAX);
        Ok(Reply {
            affected,
            ..Reply::tag("CALL")
        })
    }

    /// Notes through which programs an error comes.
    fn trace(&self, program: &Activation, result: &Result<(), Halt>, run: &mut Run) {
        if result.is_err() && self.store.flavour.is_mariadb() {
            run.traces = program.trace(&self.store.database);
        }
    }

    pub(crate) fn procedure(&mut self, name: &TableName) -> Result<Rc<Stored>, DbError> {
        self.store.reads_schema();
        let home = &self.store.database;
        let database = name.schema.as_ref().map_or(home, |schema| &schema.name);
        let found = self
            .store
            .schema()
            .program(ProgramKind::Procedure, &name.name.name)
            .filter(|_| database == home);
        found.cloned().ok_or_else(|| {
            let message = format!("PROCEDURE {database}.{} does not exist", name.name.name);
            errors::mysql(1305, "42000", message)
        })
    }

    /// Nobody drops a program that is used. On MariaDB that is over with the `CALL`.
    fn lock_program(&mut self, session: SessionId, stored: &Stored) -> Result<(), Halt> {
        let lock = super::define::lock_name(stored.program.kind(), &stored.program.name);
        let locked = self
            .store
            .lock_metadata(session, &lock, MetaMode::SharedRead, false, true);
        locked.map_err(metadata_halt)
    }

    fn unlock_program(&mut self, session: SessionId, stored: &Stored) {
        let lock = super::define::lock_name(stored.program.kind(), &stored.program.name);
        self.store.unlock_metadata(session, &lock, false);
    }

    /// The values of the variables at the begin: arguments, NULL for what only goes out.
    fn arguments(
        &mut self,
        session: SessionId,
        stored: &Stored,
        args: &[Node],
        parsed: &Parsed,
        values: &[Value],
        run: &mut Run,
    ) -> Result<Vec<Value>, Halt> {
        let program = &stored.program;
        let name = format!("{}.{}", self.store.database, program.name);
        if args.len() != program.parameters() {
            let message = format!(
                "Incorrect number of arguments for PROCEDURE {name}; expected {}, got {}",
                program.parameters(),
                args.len()
            );
            return Err(errors::mysql(1318, "42000", message).into());
        }
        let mut arguments = Vec::new();
        for (at, (direction, arg)) in program.code.parameters.iter().zip(args).enumerate() {
            let is_variable =
                matches!(arg.kind, NodeKind::UserVariable(_)) || variable_of(arg, parsed).is_some();
            if direction.goes_out() && !is_variable {
                let message = format!(
                    "OUT or INOUT argument {} for routine {name} is not a variable or NEW \
                     pseudo-variable in BEFORE trigger",
                    at + 1
                );
                return Err(errors::mysql(1414, "42000", message).into());
            }
            arguments.push(match direction {
                rowlock_sql_mysql_sqlite::plan::program::Direction::Out => Value::Null,
                _ => {
                    let value = self.scalar(session, arg, parsed, values, run)?;
                    self.converted(session, &program.variables[at], value)?
                }
            });
        }
        if run.within.is_none() {
            self.after_expressions(session, run);
        }
        Ok(arguments)
    }

    /// Procedures do not call themselves, not even over others (`max_sp_recursion_depth` is 0); functions
    /// and triggers never do.
    fn check_recursion(&self, stored: &Stored, run: &Run) -> Result<(), DbError> {
        let program = &stored.program;
        let own = (program.kind(), Arc::clone(&program.name));
        if !run.callers.contains(&own) {
            return Ok(());
        }
        if program.kind() == ProgramKind::Procedure {
            let message = format!(
                "Recursive limit 0 (as set by the max_sp_recursion_depth variable) was exceeded for \
                 routine {}",
                program.name
            );
            return Err(errors::mysql(1456, "HY000", message));
        }
        let message = "Recursive stored functions and triggers are not allowed";
        let message = sentence(self.store.flavour.dialect(), message);
        Err(errors::mysql(1424, "HY000", message))
    }

    /// A program at its begin. `values` are its arguments, or the old and new row of a trigger.
    fn activate(
        &self,
        session: SessionId,
        stored: &Rc<Stored>,
        table: Option<Arc<Table>>,
        values: Vec<Value>,
        caller: &Run,
    ) -> Activation {
        let program = &stored.program;
        let locals = Rc::new(Locals {
            program: Arc::clone(program),
            table,
        });
        let mut run = Run::new(self.store.now_unrecorded());
        run.within.clone_from(&caller.within);
        run.locals = Some(Rc::clone(&locals));
        run.callers.clone_from(&caller.callers);
        run.callers
            .push((program.kind(), Arc::clone(&program.name)));
        let values = match program.kind() {
            ProgramKind::Trigger => {
                let own = vec![Value::Null; program.variables.len()];
                own.into_iter().chain(values).collect()
            }
            _ => {
                let mut own = values;
                own.resize(program.variables.len(), Value::Null);
                own
            }
        };
        let state = self.store.session(session);
        Activation {
            stored: Rc::clone(stored),
            locals,
            values,
            at: 0,
            steps: 0,
            cursors: vec![None; program.code.cursors],
            handling: Vec::new(),
            run,
            results: Vec::new(),
            affected: 0,
            returned: None,
            numbers: Numbers {
                last_insert_id: state.last_insert_id,
                row_count: state.row_count,
                found_rows: state.found_rows,
            },
        }
    }

    /// Begins a program that a statement needs.
    pub(crate) fn invoke(
        &mut self,
        session: SessionId,
        invocation: Invocation,
        within: Within,
        run: &mut Run,
    ) -> Result<(), DbError> {
        let Invocation {
            stored,
            table,
            values,
        } = invocation;
        self.check_recursion(&stored, run)?;
        let program = &stored.program;
        let mut converted = Vec::with_capacity(values.len());
        for (at, value) in values.into_iter().enumerate() {
            converted.push(match program.kind() {
                ProgramKind::Function => self.converted(session, &program.variables[at], value)?,
                _ => value,
            });
        }
        let mut activation = self.activate(session, &stored, table, converted, run);
        activation.run.within = Some(Rc::new(match run.within.as_deref() {
            None => within,
            // The statement around all of them decides how is read.
            Some(outer) => Within {
                tables: outer.tables.iter().chain(&within.tables).cloned().collect(),
                ..outer.clone()
            },
        }));
        run.inner = Some(Box::new(activation));
        Ok(())
    }

    /// Runs the program that a statement needs to its end, and gives the statement its value.
    pub(crate) fn finish_program(&mut self, session: SessionId, run: &mut Run) -> Result<(), Halt> {
        let mut program = run.inner.take().expect("there is one");
        let result = self.proceed(session, &mut program);
        if let Err(Halt::Wait(waiting)) = result {
            run.inner = Some(program);
            return Err(Halt::Wait(waiting));
        }
        self.trace(&program, &result, run);
        let state = self.store.session_mut(session);
        state.last_insert_id = program.numbers.last_insert_id;
        state.row_count = program.numbers.row_count;
        state.found_rows = program.numbers.found_rows;
        result?;
        run.affected_inside += program.affected;
        run.returned = Some(match program.returned {
            Some(value) => vec![value],
            None => {
                let new = program
                    .locals
                    .column(rowlock_sql_mysql_sqlite::plan::program::TriggerRow::New, 0);
                program.values.split_off(new)
            }
        });
        run.again();
        Ok(())
    }
}

/// The variable of the program around that an argument is.
fn variable_of(arg: &Node, parsed: &Parsed) -> Option<usize> {
    let NodeKind::Name(names) = &arg.kind else {
        return None;
    };
    match &names[..] {
        [name] => parsed.tree.scope.as_ref()?.find(&name.name),
        _ => None,
    }
}

impl Handler<'_> {
    /// The value of a program, which runs if it has not run yet.
    fn program(
        &mut self,
        invocation: impl FnOnce(&mut Self) -> Invocation,
    ) -> Result<Vec<Value>, Stop> {
        let entry = match self.run.replay() {
            Some(entry) => entry,
            None => {
                let Some(values) = self.run.returned.take() else {
                    self.invocation = Some(invocation(self));
                    return Err(Stop::Wait);
                };
                let entry = Entry::Rows(vec![values.into()]);
                self.run.record(entry.clone());
                entry
            }
        };
        match entry {
            Entry::Rows(rows) => Ok(rows.first().map_or_else(Vec::new, |row| row.to_vec())),
            other => panic!("the journal has {other:?} where a program ran"),
        }
    }

    /// Calls a stored function.
    pub(crate) fn stored_function(&mut self, name: &str, args: &[Value]) -> Result<Value, Stop> {
        let schema = self.store.schema();
        let Some(stored) = schema.program(ProgramKind::Function, name).cloned() else {
            let database = &self.store.database;
            let message = format!("FUNCTION {database}.{name} does not exist");
            return Err(errors::mysql(1305, "42000", message).into());
        };
        let values = self.program(|_| Invocation {
            stored,
            table: None,
            values: args.to_vec(),
        })?;
        Ok(values.into_iter().next().unwrap_or(Value::Null))
    }

    /// Runs the triggers of a table for one row, one after the other.
    pub(crate) fn fire_triggers(
        &mut self,
        table: &Arc<Table>,
        firing: Firing,
        old: Option<&[Value]>,
        new: Option<&[Value]>,
    ) -> Result<Option<Vec<Value>>, Stop> {
        if table.temporary {
            return Ok(None);
        }
        let triggers = self.store.schema().triggers(&table.name, firing);
        if triggers.is_empty() {
            return Ok(None);
        }
        let nothing = vec![Value::Null; table.columns.len()];
        let old = old.unwrap_or(&nothing);
        let mut new = new.unwrap_or(&nothing).to_vec();
        if firing.before && firing.event == Event::Insert {
            for (value, column) in new.iter_mut().zip(&table.columns) {
                if column.auto_increment && value.is_null() {
                    *value = Value::Int(0);
                }
            }
        }
        for stored in triggers {
            let values = old.iter().chain(&new).cloned().collect();
            new = self.program(|_| Invocation {
                stored,
                table: Some(Arc::clone(table)),
                values,
            })?;
        }
        Ok(Some(new))
    }
}
