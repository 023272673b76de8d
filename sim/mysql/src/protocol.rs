//! Implements [`Protocol`], through which clients of the wire protocol reach the server.

use std::hash::Hash;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::database::{Configure, Database, Progress, StatementId};
use rowlock_engine::mysql_protocol::{
    ColumnDefinition, MySqlReport, ResultMetadata, SessionStatus,
};
use rowlock_engine::protocol::{ExtendedAction, ExtendedStatement, Protocol, SessionReport};
use rowlock_engine::world::Digest;
use rowlock_model::schedule::{ProtocolStep, SessionId};
use rowlock_model::{Column, DbError, Dialect, ErrorClass, Isolation, QueryResult, Value};
use rowlock_sql_mysql_sqlite::parse::ast::Statement;

use crate::session::columns;
use crate::session::state::{NextTransaction, SessionState};
use crate::session::statement::PlannedStatement;
use crate::storage::store::Store;
use crate::{MySql, errors};
use rowlock_engine::observation::Observed;

/// The default of `max_connections`.
const MAX_CONNECTIONS: usize = 151;

/// The columns of a result set, with their definitions.
type Described = (Arc<[Column]>, Arc<[ColumnDefinition]>);

/// The state of a session whose client speaks the wire protocol.
#[derive(Clone, Debug)]
pub struct Attachment {
    /// The isolation level that the session was opened with, which a reset restores.
    isolation: Isolation,
    /// The result sets of the running statement that have a plan.
    described: Vec<Described>,
    /// The metadata that has not been sent to the client.
    report: MySqlReport,
    /// The [`settings_digest`] of the session at the last report.
    settings_digest: u128,
    /// See [`SessionReport::reads_session`].
    reads_session: bool,
}

/// Records that the running statement reads a value that identifies its session, or that an earlier
/// statement has left there.
pub(crate) fn observe_own_session(store: &mut Store, session: SessionId, observed: Observed) {
    store.observe(observed);
    if store.session(session).attachment.is_some()
        && let Some(attachment) = &mut store.session_mut(session).attachment
    {
        Rc::make_mut(attachment).reads_session = true;
    }
}

/// Returns a digest of the settings and the variables of a session.
fn settings_digest(state: &SessionState) -> u128 {
    let mut digest = Digest::new(0);
    (&state.settings, &state.variables, &state.schema).hash(&mut digest);
    digest.finish128()
}

impl Attachment {
    /// Adds the state to `digest`.
    pub(crate) fn digest(&self, digest: &mut Digest) {
        (self.isolation, &self.described, &self.report).hash(digest);
        self.reads_session.hash(digest);
    }
}

impl MySql {
    /// Returns whether a session's client speaks the wire protocol.
    pub(crate) fn is_attached(&self, session: SessionId) -> bool {
        self.store.session(session).attachment.is_some()
    }

    fn attachment_mut(&mut self, session: SessionId) -> Option<&mut Attachment> {
        self.store.session(session).attachment.as_ref()?;
        let attachment = &mut self.store.session_mut(session).attachment;
        attachment.as_mut().map(Rc::make_mut)
    }

    /// See [`SessionReport::has_session_objects`].
    fn has_session_objects(&self, session: SessionId) -> bool {
        // An open transaction is the first of the resources.
        let has_locks =
            self.resources_held_by(session).len() > usize::from(self.is_in_transaction(session));
        let mut temporary_tables = self.store.schema().temporary_tables(session);
        let state = self.store.session(session);
        has_locks
            || temporary_tables.next().is_some()
            || !state.prepared.is_empty()
            || state.next != NextTransaction::default()
    }

    fn session_status(&self, session: SessionId) -> SessionStatus {
        let state = self.store.session(session);
        SessionStatus {
            is_autocommit: state.settings.autocommit,
            is_in_transaction: state.in_transaction,
            is_read_only: state.in_transaction && state.read_only,
        }
    }

    /// Remembers the column definitions of a result set for [`report_results`](Self::report_results).
    pub(crate) fn describe_result(&mut self, session: SessionId, planned: &PlannedStatement) {
        let dialect = self.dialect();
        if !planned.columns.is_empty()
            && let Some(Attachment { described, .. }) = self.attachment_mut(session)
            && !described
                .iter()
                .any(|(known, _)| Arc::ptr_eq(known, &planned.columns))
        {
            let definitions = columns::of_plan(&planned.plan, dialect);
            described.push((Arc::clone(&planned.columns), definitions));
        }
    }

    /// Reports the results of a statement that has ended: the result sets of the procedure that it
    /// called, and its own result unless it failed.
    pub(crate) fn report_results(
        &mut self,
        session: SessionId,
        preceding: &[QueryResult],
        own: Option<&QueryResult>,
    ) {
        if !self.is_attached(session) {
            return;
        }
        let status = self.session_status(session);
        // Other statements leave the previous message in place.
        let has_info =
            own.is_some_and(|result| matches!(&*result.tag, "INSERT" | "REPLACE" | "UPDATE"));
        let info = self.info(session).filter(|_| has_info).unwrap_or_default();
        let insert_id = self.reported_id(session);
        let Some(attachment) = self.attachment_mut(session) else {
            return;
        };
        let described = std::mem::take(&mut attachment.described);
        for result in preceding.iter().chain(own) {
            let mut planned = described.iter();
            let planned = planned.find(|(known, _)| Arc::ptr_eq(known, &result.columns));
            attachment.report.results.push(ResultMetadata {
                columns: columns::of_result(result, planned.map(|(_, columns)| &**columns)),
                insert_id,
                info: info.as_str().into(),
                status,
            });
        }
    }

    /// Analyzes a statement, as `COM_STMT_PREPARE` does. The server keeps no lock and starts no
    /// transaction for that. It waits for a DDL statement on the tables, which is not modeled: the
    /// execution waits instead.
    pub(crate) fn describe(&mut self, session: SessionId, sql: &str) -> Result<(), DbError> {
        let sql = &*self.without_ansi_quotes(session, sql)?;
        if let [Err(error), ..] = &self.parse_script(sql)[..] {
            return Err(error.clone());
        }
        let statement = self.dynamic_statement(sql)?;
        let mut result = ResultMetadata::default();
        let has_result_set = match &statement.tree.tree {
            Statement::Query(query) => Some(query.into.is_empty()),
            Statement::Insert(_) | Statement::Update(_) | Statement::Delete(_) => Some(true),
            _ => None,
        };
        if let Some(has_result_set) = has_result_set {
            let unknown = vec![Value::Null; statement.tree.params];
            match self.plan_statement(session, &statement, &unknown, None) {
                Ok(planned) if has_result_set => {
                    result.columns = columns::of_plan(&planned.plan, self.dialect());
                }
                Err(error) if error.class != ErrorClass::Unsupported => return Err(error),
                // Whether it is supported can depend on the types of the arguments.
                _ => {}
            }
        }
        if let Some(attachment) = self.attachment_mut(session) {
            attachment.report.parameters = statement.tree.params;
            attachment.report.results.push(result);
        }
        Ok(())
    }

    /// Applies the options of a client. With `resets`, first does what `COM_RESET_CONNECTION` does.
    pub(crate) fn initialize(&mut self, session: SessionId, counts_found_rows: bool, resets: bool) {
        if resets {
            self.end_session(session, errors::server_gone());
            let state = self.store.session(session);
            let attachment = state.attachment.clone();
            let schema = Arc::clone(&state.schema);
            let predecessors = state.predecessors;
            self.reopen(session, attachment.as_ref().map(|known| known.isolation));
            let state = self.store.session_mut(session);
            state.attachment = attachment;
            state.schema = schema;
            // The connection stays the same, and so keeps its ID.
            state.predecessors = predecessors;
        }
        self.store.session_mut(session).reports_found_rows = counts_found_rows;
        if self.store.schema().databases.is_some() {
            self.store.record_schema_read();
            let databases: Vec<Arc<str>> = self.store.databases().into_keys().collect();
            if let Some(attachment) = self.attachment_mut(session) {
                attachment.report.databases = databases;
            }
        }
    }

    /// Returns the state of a session that has just connected.
    pub(crate) fn new_session_state(&mut self, isolation: Option<Isolation>) -> SessionState {
        self.store.record_globals_read();
        let mut settings = self.store.globals().clone();
        settings.isolation = isolation.unwrap_or(settings.isolation);
        SessionState {
            reports_found_rows: self.counts_found_rows(),
            ..SessionState::new(settings, Arc::clone(&self.store.default_database))
        }
    }
}

impl Protocol for MySql {
    fn protocol_dialect(&self) -> Dialect {
        self.dialect()
    }

    fn prepare_extended(&mut self, statement: &ExtendedStatement) -> StatementId {
        if statement.action == ExtendedAction::Execute {
            return self.prepare(&statement.sql);
        }
        if let Some(id) = self.step_ids.get(statement) {
            return *id;
        }
        let id = self.add_statement(&statement.sql, statement);
        if statement.action == ExtendedAction::Describe {
            self.texts[id.0 as usize] = ProtocolStep::Parse.comment().into();
        }
        self.steps.insert(id, statement.clone());
        self.step_ids.insert(statement.clone(), id);
        id
    }

    fn extended_statement(&self, statement: StatementId) -> Option<ExtendedStatement> {
        self.steps.get(&statement).cloned()
    }

    fn attach(&mut self, session: SessionId) {
        let state = self.store.session_mut(session);
        if state.attachment.is_none() {
            state.attachment = Some(Rc::new(Attachment {
                isolation: state.settings.isolation,
                described: Vec::new(),
                report: MySqlReport::default(),
                settings_digest: settings_digest(state),
                reads_session: false,
            }));
        }
    }

    fn take_report(&mut self, session: SessionId) -> SessionReport {
        let mut mysql = MySqlReport::default();
        let mut changes_session = false;
        let mut reads_session = false;
        let digest = settings_digest(self.store.session(session));
        if let Some(attachment) = self.attachment_mut(session) {
            attachment.described.clear();
            mysql = std::mem::take(&mut attachment.report);
            changes_session = std::mem::replace(&mut attachment.settings_digest, digest) != digest;
            reads_session = std::mem::take(&mut attachment.reads_session);
        }
        mysql.status = self.session_status(session);
        mysql.database = Arc::clone(&self.store.session(session).schema);
        SessionReport {
            status: self.store.session(session).status(),
            mysql,
            changes_session,
            reads_session,
            has_session_objects: self.has_session_objects(session),
            ..SessionReport::default()
        }
    }

    fn has_notifications(&self, _: SessionId) -> bool {
        false
    }

    fn keep_notifications(&mut self, _: SessionId) {}

    fn has_kept_notification(&self, _: SessionId) -> bool {
        false
    }

    fn take_kept_notification(&mut self, _: SessionId) -> Option<(Arc<str>, Arc<str>)> {
        None
    }

    fn cancel(&mut self, _: SessionId) -> Option<Progress> {
        // A client cancels with `KILL QUERY`, which is a statement.
        None
    }

    fn startup_settings(&self) -> Vec<(Arc<str>, Arc<str>)> {
        vec![
            ("version".into(), self.store.flavor.version().into()),
            ("database".into(), Arc::clone(&self.store.default_database)),
        ]
    }

    fn backend_pid(&self, session: SessionId) -> i32 {
        self.store.connection_id(session) as i32
    }

    fn start_clock(&mut self, now_micros: i64) {
        self.serves_clients = true;
        self.store.set_now_micros(now_micros);
    }

    fn accept(&mut self, closed: Option<SessionId>) -> Result<SessionId, DbError> {
        if let Some(session) = closed.filter(|session| self.is_terminated(*session)) {
            self.reopen(session, None);
            return Ok(session);
        }
        if self.store.session_count() >= MAX_CONNECTIONS {
            return Err(errors::mysql(1040, "08004", "Too many connections"));
        }
        Ok(self.connect(None))
    }

    fn reopen(&mut self, session: SessionId, isolation: Option<Isolation>) {
        let fresh = self.new_session_state(isolation);
        let state = self.store.session_mut(session);
        *state = SessionState {
            uuid_count: state.uuid_count,
            predecessors: state.predecessors + u32::from(state.closed_error.is_some()),
            ..fresh
        };
        self.restart_idle_timer(session);
    }

    fn discard_history(&mut self) {
        self.store.world.clear_undo_log();
    }
}
