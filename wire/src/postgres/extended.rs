//! The extended query protocol: prepared statements and portals.

use std::sync::Arc;

use pgwire::messages::extendedquery::{
    Bind, BindComplete, CloseComplete, Parse, ParseComplete, PortalSuspended,
};
use pgwire::messages::response::EmptyQueryResponse;
use rowlock_engine::protocol::{
    ClientRequest, ColumnDescription, Description, ExtendedAction, ExtendedStatement, Oid,
};
use rowlock_model::{DbError, QueryResult, TransactionStatus, Value};

use super::codec::{self, Format, Formats};
use super::copy_format::{CopyOptions, Direction};
use super::frontend::Frontend;
use super::lexer::{self, Lexer, Token};
use super::{Answer, Connection, Purpose, protocol_violation, untyped_request};

/// The kinds of statements that a connection handles differently from each other.
#[derive(Clone, Debug)]
pub(super) enum Kind {
    Ordinary,
    /// Only whitespace, comments and semicolons.
    Empty,
    /// `DEALLOCATE` with this name. It may refer to a statement from a `Parse` message, which is
    /// stored in the connection and not in the simulated server.
    Deallocate(String),
    /// `COPY` from or to the client.
    Copy(Arc<CopyOptions>),
}

impl Kind {
    pub(super) fn of(sql: &str) -> Result<Kind, DbError> {
        if Kind::is_empty(sql) {
            return Ok(Kind::Empty);
        }
        if let Some(name) = lexer::deallocated_name(sql) {
            return Ok(Kind::Deallocate(name));
        }
        Ok(CopyOptions::parse(sql)?.map_or(Kind::Ordinary, |copy| Kind::Copy(Arc::new(copy))))
    }

    pub(super) fn is_empty(sql: &str) -> bool {
        Lexer::new(sql).all(|token| token == Token::Symbol(';'))
    }
}

/// A prepared statement.
#[derive(Clone, Debug)]
pub(super) struct Statement {
    pub(super) sql: Arc<str>,
    declared_types: Arc<[Oid]>,
    kind: Kind,
    /// The statement's parameter types and result columns, or `None` until the server has analyzed
    /// it.
    description: Option<Arc<Description>>,
}

impl Statement {
    pub(super) fn new(sql: Arc<str>, declared_types: &[Oid]) -> Result<Statement, DbError> {
        // The JDBC driver marks the output parameters of a function call in this way.
        if declared_types.contains(&postgres_types::Type::VOID.oid()) {
            return Err(DbError::unsupported("a parameter of type void", None));
        }
        let kind = Kind::of(&sql)?;
        let description = (!matches!(kind, Kind::Ordinary)).then(Arc::default);
        Ok(Statement {
            sql,
            declared_types: declared_types.into(),
            kind,
            description,
        })
    }

    fn columns(&self) -> Option<&[ColumnDescription]> {
        self.description.as_ref()?.columns.as_deref()
    }

    fn request(&self, action: ExtendedAction, args: Arc<[Value]>, syncs: bool) -> ClientRequest {
        let statement = ExtendedStatement {
            sql: Arc::clone(&self.sql),
            parameter_types: Arc::clone(&self.declared_types),
            action,
            syncs,
            prepared: self.description.as_deref().map(Description::result_type),
        };
        ClientRequest::Extended(statement, args)
    }

    fn decode_parameter(
        &self,
        index: usize,
        bytes: &[u8],
        format: Format,
    ) -> Result<Value, DbError> {
        if format == Format::Text {
            return Ok(Value::text(codec::utf8(bytes)?));
        }
        let ty = match &self.description {
            Some(description) => description.parameters.get(index).cloned(),
            None => self
                .declared_types
                .get(index)
                .copied()
                .and_then(codec::builtin),
        };
        let ty = ty.ok_or_else(|| protocol_violation("a binary parameter has no type"))?;
        codec::decode(bytes, &ty).map_err(|error| match &*error.code {
            "22P03" => {
                let message = format!("{} in bind parameter {}", error.message, index + 1);
                DbError::postgres("22P03", message)
            }
            _ => error,
        })
    }
}

/// A statement with the values of its parameters.
#[derive(Debug)]
pub(super) struct Portal {
    statement: Statement,
    args: Arc<[Value]>,
    formats: Formats,
    /// The complete result, once the portal has been executed.
    result: Option<QueryResult>,
    rows_sent: usize,
    /// Whether another statement was executed after the `Bind` message.
    is_overtaken: bool,
    /// The number of savepoints that enclose it.
    pub(super) level: usize,
}

impl Portal {
    fn new(statement: &Statement, bind: &Bind, level: usize) -> Result<Portal, DbError> {
        let count = bind.parameters.len();
        let format_count = bind.parameter_format_codes.len();
        if format_count > 1 && format_count != count {
            return Err(protocol_violation(format!(
                "bind message has {format_count} parameter formats but {count} parameters"
            )));
        }
        if let Some(description) = &statement.description
            && description.parameters.len() != count
        {
            return Err(protocol_violation(format!(
                "bind message supplies {count} parameters, but prepared statement \"{}\" requires {}",
                name_of(&bind.statement_name),
                description.parameters.len()
            )));
        }
        let format_count = bind.result_column_format_codes.len();
        if let Some(columns) = statement.columns()
            && format_count > 1
            && format_count != columns.len()
        {
            return Err(protocol_violation(format!(
                "bind message has {format_count} result formats but query has {} columns",
                columns.len()
            )));
        }
        let formats = Formats::from_codes(&bind.parameter_format_codes)?;
        let args = bind
            .parameters
            .iter()
            .enumerate()
            .map(|(index, bytes)| match bytes {
                Some(bytes) => statement.decode_parameter(index, bytes, formats.get(index)),
                None => Ok(Value::Null),
            });
        Ok(Portal {
            statement: statement.clone(),
            args: args.collect::<Result<_, _>>()?,
            formats: Formats::from_codes(&bind.result_column_format_codes)?,
            result: None,
            rows_sent: 0,
            is_overtaken: false,
            level,
        })
    }
}

/// The first `Execute` message of a portal.
#[derive(Debug)]
pub(super) struct Execution {
    name: String,
    portal: Portal,
    limit: Option<usize>,
    preamble: Option<Preamble>,
}

/// The `Parse`, `Describe` and `Bind` messages before an `Execute` that were combined with it into
/// one request to the server. Their responses are sent when the reply to that request arrives.
#[derive(Debug)]
struct Preamble {
    statement_name: String,
    describes_statement: bool,
    describes_portal: bool,
}

fn name_of(name: &Option<String>) -> &str {
    name.as_deref().unwrap_or_default()
}

pub(super) fn unknown_portal(name: &str) -> DbError {
    DbError::postgres("34000", format!("portal \"{name}\" does not exist"))
}

impl Connection {
    fn statement(&self, name: &str) -> Result<&Statement, DbError> {
        self.statements.get(name).ok_or_else(|| {
            let message = match name {
                "" if self.greeting.is_pooled => {
                    let feature = "an unnamed prepared statement of an earlier transaction behind a \
                                   pooler, where the statement of another client can run in its place";
                    return DbError::unsupported(feature, None);
                }
                "" => "unnamed prepared statement does not exist".to_owned(),
                _ => format!("prepared statement \"{name}\" does not exist"),
            };
            DbError::postgres("26000", message)
        })
    }

    /// Fails with `unsupported` if `sql` names a portal or a prepared statement that a protocol
    /// message has created. Those are stored in the connection, so the simulated server would not
    /// find them.
    pub(super) fn check_references(&self, sql: &str) -> Result<(), DbError> {
        let feature =
            if lexer::cursor_name(sql).is_some_and(|name| self.portals.contains_key(&name)) {
                "FETCH, MOVE or CLOSE of a portal that a Bind message created"
            } else if lexer::executed_name(sql).is_some_and(|name| self.is_visible_to_sql(&name)) {
                "EXECUTE of a statement that a Parse message created"
            } else {
                return Ok(());
            };
        Err(DbError::unsupported(feature, None))
    }

    pub(super) fn parse(&mut self, message: Parse) -> Result<(), DbError> {
        let name = message.name.unwrap_or_default();
        if name.is_empty() {
            self.statements.remove("");
        } else if self.statements.contains_key(&name) {
            let message = format!("prepared statement \"{name}\" already exists");
            return Err(DbError::postgres("42P05", message));
        }
        let sql: Arc<str> = message.query.into();
        let statement = Statement::new(Arc::clone(&sql), &message.type_oids);
        let statement = match self.check_references(&sql).and(statement) {
            Ok(statement) => statement,
            Err(error) => {
                self.raise(&error, &sql);
                return Ok(());
            }
        };
        if statement.description.is_some() {
            self.statements.insert(name, statement);
            self.outbox.send(ParseComplete::new());
        } else if let Some((execution, count)) = self.immediate_execution(&name, &statement) {
            for _ in 0..count {
                self.inbox.pop();
            }
            self.submit_execution(execution);
        } else {
            // Store the statement temporarily, so that `is_sync_next` skips a following `Describe`
            // message for it, which needs no request of its own.
            self.statements.insert(name.clone(), statement.clone());
            let syncs = self.is_sync_next();
            self.statements.remove(&name);
            let request = statement.request(ExtendedAction::Describe, Arc::new([]), syncs);
            self.submit(request, Purpose::Parse(name, statement));
        }
        Ok(())
    }

    /// Checks whether the messages after a `Parse` bind and execute the new statement, and can be
    /// decoded before the server has described it. They can then be sent as one request. Returns
    /// that execution and the number of those messages.
    fn immediate_execution(&self, name: &str, statement: &Statement) -> Option<(Execution, usize)> {
        let mut upcoming = self.inbox.upcoming().peekable();
        let describes_statement = upcoming
            .next_if(|next| matches!(next, Frontend::DescribeStatement(target) if target == name))
            .is_some();
        let Frontend::Bind(bind) = upcoming.next()? else {
            return None;
        };
        let portal = name_of(&bind.portal_name);
        let describes_portal = upcoming
            .next_if(|next| matches!(next, Frontend::DescribePortal(target) if target == portal))
            .is_some();
        let Frontend::Execute(executed, limit) = upcoming.next()? else {
            return None;
        };
        if name_of(&bind.statement_name) != name
            || executed != portal
            || self.check_portal_name(portal).is_err()
            || bind.result_column_format_codes.len() > 1
        {
            return None;
        }
        let execution = Execution {
            name: portal.to_owned(),
            portal: Portal::new(statement, bind, self.savepoints.len()).ok()?,
            limit: *limit,
            preamble: Some(Preamble {
                statement_name: name.to_owned(),
                describes_statement,
                describes_portal,
            }),
        };
        let count = 2 + usize::from(describes_statement) + usize::from(describes_portal);
        Some((execution, count))
    }

    pub(super) fn answer_parse(
        &mut self,
        name: String,
        mut statement: Statement,
        answer: &Answer<'_>,
    ) -> Result<(), DbError> {
        statement.description = Some(Arc::new(answer.description(0)?.clone()));
        self.statements.insert(name, statement);
        self.outbox.send(ParseComplete::new());
        Ok(())
    }

    fn check_portal_name(&self, name: &str) -> Result<(), DbError> {
        if !name.is_empty() && self.portals.contains_key(name) {
            let message = format!("cursor \"{name}\" already exists");
            return Err(DbError::postgres("42P03", message));
        }
        Ok(())
    }

    pub(super) fn bind(&mut self, message: &Bind) -> Result<(), DbError> {
        let name = name_of(&message.portal_name);
        let statement = self.statement(name_of(&message.statement_name))?;
        self.check_portal_name(name)?;
        let is_refused =
            self.status == TransactionStatus::Failed && !lexer::exits_transaction(&statement.sql);
        if is_refused && !matches!(statement.kind, Kind::Ordinary) {
            return self.check_not_aborted();
        }
        match Portal::new(statement, message, self.savepoints.len()) {
            // The server answers with the error, so that the run shows the refused statement.
            Ok(portal) if is_refused => {
                let request = statement.request(ExtendedAction::Execute, portal.args, true);
                self.submit(request, Purpose::RefuseBind);
            }
            Ok(portal) => {
                self.portals.insert(name.to_owned(), portal);
                self.outbox.send(BindComplete::new());
            }
            Err(error) => {
                let sql = Arc::clone(&statement.sql);
                self.raise(&error, &sql);
            }
        }
        Ok(())
    }

    pub(super) fn describe_statement(&mut self, name: &str) -> Result<(), DbError> {
        let statement = self.statement(name)?;
        if statement.columns().is_some() {
            self.check_not_aborted()?;
        }
        let description = statement.description.clone();
        self.outbox
            .statement_description(&description.unwrap_or_default());
        Ok(())
    }

    pub(super) fn describe_portal(&mut self, name: String) -> Result<(), DbError> {
        if let Some(portal) = self.portals.get(&name) {
            if portal.statement.columns().is_some() {
                self.check_not_aborted()?;
            }
            self.outbox
                .row_description(portal.statement.columns(), &portal.formats);
        } else if name.is_empty() {
            return Err(unknown_portal(&name));
        } else {
            // A cursor that was created with `DECLARE` is a portal too.
            let sql = format!("FETCH ALL FROM {}", lexer::quote_identifier(&name));
            let syncs = self.is_sync_next();
            let request = untyped_request(ExtendedAction::Describe, sql.into(), [], syncs);
            self.submit(request, Purpose::DescribeCursor(name));
        }
        Ok(())
    }

    pub(super) fn answer_describe_cursor(
        &mut self,
        name: &str,
        answer: &Answer<'_>,
    ) -> Result<(), DbError> {
        let columns = answer.columns(0)?.ok_or_else(|| unknown_portal(name))?;
        self.outbox
            .row_description(Some(columns), &Formats::default());
        Ok(())
    }

    pub(super) fn close_statement(&mut self, name: &str) {
        self.statements.remove(name);
        self.outbox.send(CloseComplete::new());
    }

    pub(super) fn close_portal(&mut self, name: &str) {
        self.portals.remove(name);
        self.outbox.send(CloseComplete::new());
    }

    pub(super) fn execute(&mut self, name: String, limit: Option<usize>) -> Result<(), DbError> {
        let Some(portal) = self.portals.remove(&name) else {
            return self.fetch_cursor(name, limit);
        };
        if portal.result.is_some() {
            self.check_not_aborted()?;
            if portal.statement.columns().is_none() {
                let message = format!("portal \"{name}\" cannot be run");
                return Err(DbError::postgres("55000", message));
            }
            return self.fetch(name, portal, limit);
        }
        if !self.execute_special(&portal.statement)? {
            self.submit_execution(Execution {
                name,
                portal,
                limit,
                preamble: None,
            });
        }
        Ok(())
    }

    /// Handles `Execute` for a portal that can only be a cursor from `DECLARE`.
    fn fetch_cursor(&mut self, name: String, limit: Option<usize>) -> Result<(), DbError> {
        if name.is_empty() || !self.has_declared {
            return Err(unknown_portal(&name));
        }
        let count = limit.map_or("ALL".to_owned(), |limit| limit.to_string());
        let sql = format!("FETCH {count} FROM {}", lexer::quote_identifier(&name));
        let syncs = self.is_sync_next();
        let request = untyped_request(ExtendedAction::Execute, sql.into(), [], syncs);
        self.submit(request, Purpose::FetchCursor(name, limit));
        Ok(())
    }

    pub(super) fn answer_fetch_cursor(
        &mut self,
        limit: Option<usize>,
        answer: &Answer<'_>,
    ) -> Result<(), DbError> {
        let rows = answer
            .results
            .first()
            .map_or(&[][..], |result| &result.rows[..]);
        let columns = answer.columns(0)?.unwrap_or_default();
        self.outbox.rows(rows, columns, &Formats::default())?;
        self.end_fetch("SELECT", rows.len(), limit);
        Ok(())
    }

    /// Ends the response to an `Execute` message that has returned `count` rows.
    fn end_fetch(&mut self, tag: &str, count: usize, limit: Option<usize>) {
        // PostgreSQL notices the end of a result only when it tries to read past it.
        if limit == Some(count) {
            self.outbox.send(PortalSuspended::new());
        } else {
            self.outbox.complete(tag, count as u64);
        }
    }

    /// Executes a statement that needs the connection's own handling: an empty one, `COPY` from or
    /// to the client, or `DEALLOCATE` of a statement that the connection stores. Returns `false`,
    /// and does nothing, for any other statement.
    pub(super) fn execute_special(&mut self, statement: &Statement) -> Result<bool, DbError> {
        match &statement.kind {
            Kind::Empty => self.outbox.send(EmptyQueryResponse::new()),
            Kind::Deallocate(name) if self.is_visible_to_sql(name) => {
                self.check_not_aborted()?;
                self.statements.remove(name);
                self.outbox.complete("DEALLOCATE", 0);
            }
            Kind::Copy(options) => {
                let options = Arc::clone(options);
                let (action, syncs, purpose) = match options.direction {
                    Direction::In => (
                        ExtendedAction::Describe,
                        false,
                        Purpose::StartCopyIn(options),
                    ),
                    Direction::Out => (
                        ExtendedAction::Execute,
                        self.is_sync_next(),
                        Purpose::CopyOut(options),
                    ),
                };
                let request = untyped_request(action, Arc::clone(&statement.sql), [], syncs);
                self.submit(request, purpose);
            }
            Kind::Ordinary | Kind::Deallocate(_) => return Ok(false),
        }
        Ok(true)
    }

    /// Records that the server has executed a statement while the stored portals were open.
    pub(super) fn overtake_portals(&mut self) {
        for portal in self.portals.values_mut() {
            portal.is_overtaken = true;
        }
    }

    fn submit_execution(&mut self, execution: Execution) {
        let Portal {
            statement, args, ..
        } = &execution.portal;
        let syncs = self.is_sync_next();
        let request = statement.request(ExtendedAction::Execute, Arc::clone(args), syncs);
        self.submit(request, Purpose::Execute(Box::new(execution)));
    }

    pub(super) fn answer_execute(
        &mut self,
        execution: Execution,
        answer: &Answer<'_>,
    ) -> Result<(), DbError> {
        let Execution {
            name,
            mut portal,
            limit,
            preamble,
        } = execution;
        if let (Some(preamble), Some(description)) = (preamble, answer.descriptions.first()) {
            portal.statement.description = Some(Arc::new(description.clone()));
            self.answer_preamble(preamble, &portal, description);
        }
        let Some(result) = answer.results.first() else {
            return Ok(());
        };
        // The server rejects such a change, except in utility commands such as `FETCH`.
        if !have_same_types(portal.statement.columns(), answer.columns(0)?) {
            let feature = "a prepared command whose result type has changed";
            return Err(DbError::unsupported(feature, None));
        }
        // PostgreSQL takes the snapshot of a query at `Bind`, but the simulator has taken it only
        // now, and so may have seen the other statement's changes.
        if portal.is_overtaken && &*result.tag == "SELECT" {
            let feature = "another statement between opening a portal and its first fetch";
            return Err(DbError::unsupported(feature, None));
        }
        // PostgreSQL would lock only the rows that it has returned so far, but the simulator has
        // run the whole query and locked them all.
        if limit.is_some_and(|limit| limit < result.rows.len())
            && &*result.tag == "SELECT"
            && lexer::locks_per_row(answer.sql)
        {
            let feature = "fetching part of the result of a locking query (add a LIMIT clause)";
            return Err(DbError::unsupported(feature, None));
        }
        self.outbox.notices(&result.notices);
        portal.result = Some(result.clone());
        self.fetch(name, portal, limit)
    }

    fn answer_preamble(&mut self, preamble: Preamble, portal: &Portal, description: &Description) {
        self.statements
            .insert(preamble.statement_name, portal.statement.clone());
        self.outbox.send(ParseComplete::new());
        if preamble.describes_statement {
            self.outbox.statement_description(description);
        }
        self.outbox.send(BindComplete::new());
        if preamble.describes_portal {
            self.outbox
                .row_description(portal.statement.columns(), &portal.formats);
        }
    }

    /// Sends the next rows of an executed portal, and stores the portal under `name`.
    fn fetch(
        &mut self,
        name: String,
        mut portal: Portal,
        limit: Option<usize>,
    ) -> Result<(), DbError> {
        match (&portal.result, portal.statement.columns()) {
            (Some(result), Some(columns)) => {
                let rest = &result.rows[portal.rows_sent..];
                let count = limit.map_or(rest.len(), |limit| limit.min(rest.len()));
                self.outbox.rows(&rest[..count], columns, &portal.formats)?;
                portal.rows_sent += count;
                self.end_fetch(&result.tag, count, limit);
            }
            (Some(result), None) => self.outbox.complete(&result.tag, result.affected),
            (None, _) => {}
        }
        self.portals.insert(name, portal);
        Ok(())
    }
}

fn have_same_types(a: Option<&[ColumnDescription]>, b: Option<&[ColumnDescription]>) -> bool {
    let types = |column: &ColumnDescription| (column.type_info.oid, column.type_modifier);
    let a = a.unwrap_or_default();
    let b = b.unwrap_or_default();
    a.iter().map(types).eq(b.iter().map(types))
}
