//! SQL-level prepared statements: `PREPARE`, `EXECUTE`, `DEALLOCATE PREPARE` and MariaDB's
//! `EXECUTE IMMEDIATE`.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, QueryResult, Value};
use rowlock_sql_mysql_sqlite::errors::syntax;
use rowlock_sql_mysql_sqlite::parse::ast::{self, Control, Node, Statement};

use crate::database::MySql;
use crate::errors;
use crate::session::state::PreparedText;
use crate::session::statement::{Interrupt, ParsedStatement};
use crate::storage::journal::StatementJournal;

impl MySql {
    /// Executes `PREPARE name FROM text`. Any previous statement with that name is deallocated,
    /// even if this one fails.
    pub(crate) fn prepare_text(
        &mut self,
        session: SessionId,
        (name, from): (&ast::Ident, &Node),
        parsed: &ParsedStatement,
        args: &[Value],
        journal: &mut StatementJournal,
    ) -> Result<QueryResult, Interrupt> {
        let text = self.dynamic_text(session, from, parsed, args, journal)?;
        let name: Arc<str> = name.name.to_lowercase().into();
        let state = self.store.session_mut(session);
        Rc::make_mut(&mut state.prepared).remove(&name);
        let statement = self.dynamic_statement(&text)?;
        let is_data = matches!(
            statement.tree.tree,
            Statement::Query(_)
                | Statement::Insert(_)
                | Statement::Update(_)
                | Statement::Delete(_)
        );
        if is_data {
            // Names are resolved at prepare time.
            let unknown = vec![Value::Null; statement.tree.params];
            self.plan_statement(session, &statement, &unknown, None)?;
        }
        if let Statement::Control(Control::Call { name, .. }) = &statement.tree.tree
            && !self.store.flavor.is_mariadb()
        {
            self.find_procedure(name)?;
        }
        let state = self.store.session_mut(session);
        let database = Arc::clone(&state.schema);
        Rc::make_mut(&mut state.prepared).insert(name, PreparedText { text, database });
        Ok(QueryResult::tag("PREPARE"))
    }

    /// Starts or resumes `EXECUTE name USING ..`.
    pub(crate) fn execute_prepared(
        &mut self,
        session: SessionId,
        (name, using): (&ast::Ident, &[Node]),
        parsed: &ParsedStatement,
        args: &[Value],
        journal: &mut StatementJournal,
    ) -> Result<QueryResult, Interrupt> {
        let state = self.store.session(session);
        let prepared = state.prepared.get(&*name.name.to_lowercase()).cloned();
        let PreparedText { text, database } =
            prepared.ok_or_else(|| unknown_statement_error(&name.name, "EXECUTE"))?;
        if database != state.schema {
            let feature = "a statement that was prepared in another database";
            return Err(DbError::unsupported(feature, Some(name.at)).into());
        }
        self.run_text(session, &text, using, (parsed, args), journal)
    }

    /// Executes `EXECUTE IMMEDIATE text USING ..`.
    pub(crate) fn execute_immediately(
        &mut self,
        session: SessionId,
        (from, using): (&Node, &[Node]),
        parsed: &ParsedStatement,
        args: &[Value],
        journal: &mut StatementJournal,
    ) -> Result<QueryResult, Interrupt> {
        let text = match &journal.dynamic {
            Some((text, _)) => Arc::clone(text),
            None => self.dynamic_text(session, from, parsed, args, journal)?,
        };
        self.run_text(session, &text, using, (parsed, args), journal)
    }

    /// Executes `DEALLOCATE PREPARE name`.
    pub(crate) fn deallocate(
        &mut self,
        session: SessionId,
        name: &ast::Ident,
    ) -> Result<QueryResult, DbError> {
        let state = self.store.session_mut(session);
        let removed = Rc::make_mut(&mut state.prepared).remove(&*name.name.to_lowercase());
        match removed {
            Some(_) => Ok(QueryResult::tag("DEALLOCATE")),
            None => Err(unknown_statement_error(&name.name, "DEALLOCATE PREPARE")),
        }
    }

    fn run_text(
        &mut self,
        session: SessionId,
        text: &Arc<str>,
        using: &[Node],
        (parsed, args): (&ParsedStatement, &[Value]),
        journal: &mut StatementJournal,
    ) -> Result<QueryResult, Interrupt> {
        let statement = self.dynamic_statement(text)?;
        // Evaluate the arguments once: the statement may modify those variables and then wait.
        let values = match &journal.dynamic {
            Some((_, values)) => Rc::clone(values),
            None => {
                let mut values = Vec::new();
                for node in using {
                    values.push(self.eval_nonblocking(session, node, parsed, args, journal)?);
                }
                let values: Rc<[Value]> = values.into();
                journal.dynamic = Some((Arc::clone(text), Rc::clone(&values)));
                values
            }
        };
        if values.len() != statement.tree.params {
            return Err(errors::mysql(1210, "HY000", "Incorrect arguments to EXECUTE").into());
        }
        // A prepared statement cannot see the local variables of the enclosing program.
        let locals = journal.locals.take();
        let result = self.run_statement(session, &statement, &values, journal);
        journal.locals = locals;
        result
    }

    /// Evaluates the SQL text of a dynamic statement, and returns its equivalent in the default mode.
    fn dynamic_text(
        &mut self,
        session: SessionId,
        from: &Node,
        parsed: &ParsedStatement,
        args: &[Value],
        journal: &mut StatementJournal,
    ) -> Result<Arc<str>, Interrupt> {
        let text = match self.eval_nonblocking(session, from, parsed, args, journal)? {
            Value::Null => "NULL".to_owned(),
            other => errors::display_value(&other),
        };
        Ok(self.without_ansi_quotes(session, &text)?.into())
    }

    /// Evaluates an expression that must not block.
    fn eval_nonblocking(
        &mut self,
        session: SessionId,
        node: &Node,
        parsed: &ParsedStatement,
        args: &[Value],
        journal: &StatementJournal,
    ) -> Result<Value, Interrupt> {
        // Use a separate journal, because the statement's own journal starts after this.
        let mut inner_journal = StatementJournal::new(journal.start_micros);
        inner_journal.locals.clone_from(&journal.locals);
        inner_journal
            .caller_context
            .clone_from(&journal.caller_context);
        inner_journal.callers.clone_from(&journal.callers);
        match self.eval_scalar(session, node, parsed, args, &mut inner_journal) {
            Err(Interrupt::Wait(_)) => {
                Err(DbError::unsupported("an argument that blocks", Some(node.at)).into())
            }
            other => other,
        }
    }

    /// Parses dynamic SQL, which must contain exactly one preparable statement.
    pub(crate) fn dynamic_statement(&mut self, text: &str) -> Result<Rc<ParsedStatement>, DbError> {
        let dialect = self.store.flavor.dialect();
        let script = self.parse_script(text);
        let statement = match &script[..] {
            [] => return Err(errors::mysql(1065, "42000", "Query was empty")),
            [Ok(statement)] => Rc::clone(statement),
            [Err(error), ..] => return Err(without_position(error)),
            [_, Ok(second), ..] => {
                let tree = &second.tree;
                return Err(without_position(&syntax(
                    dialect,
                    text,
                    tree.offset,
                    tree.end,
                )));
            }
            [_, Err(error), ..] => return Err(without_position(error)),
        };
        if is_preparable(&statement.tree.tree, self.store.flavor.is_mariadb()) {
            return Ok(statement);
        }
        let message = "This command is not supported in the prepared statement protocol yet";
        Err(errors::mysql(1295, "HY000", message))
    }
}

/// Strips the position from an error in dynamic SQL, since it does not refer to the enclosing
/// statement.
fn without_position(error: &DbError) -> DbError {
    DbError {
        position: None,
        ..error.clone()
    }
}

fn unknown_statement_error(name: &str, command: &str) -> DbError {
    let message = format!("Unknown prepared statement handler ({name}) given to {command}");
    errors::mysql(1243, "HY000", message)
}

/// Returns whether a statement can be prepared (MySQL manual, "SQL Syntax Permitted in Prepared
/// Statements"). MariaDB accepts almost all statements.
fn is_preparable(statement: &Statement, is_mariadb: bool) -> bool {
    match statement {
        Statement::Control(control) => match control {
            Control::Prepare { .. }
            | Control::Execute { .. }
            | Control::ExecuteImmediate { .. }
            | Control::Deallocate(_) => false,
            Control::Begin(_)
            | Control::StartTransaction { .. }
            | Control::Savepoint(_)
            | Control::RollbackTo(_)
            | Control::Release(_)
            | Control::LockTables(_)
            | Control::UnlockTables
            | Control::Use(_)
            | Control::Signal(_)
            | Control::GetDiagnostics { .. }
            | Control::Show(ast::Show::Warnings { .. }) => is_mariadb,
            _ => true,
        },
        Statement::CreateProgram { .. } | Statement::DropProgram { .. } => is_mariadb,
        _ => true,
    }
}
