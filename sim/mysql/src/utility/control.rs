//! Transaction control and session statements: `BEGIN`, `COMMIT`, savepoints, `SET`, `LOCK TABLES`,
//! `KILL` and others.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_engine::observation::Observed;
use rowlock_engine::trace::TraceEvent;
use rowlock_model::preemption::LockStage;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Isolation, QueryResult, Value};
use rowlock_sql_mysql_sqlite::parse::ast::{
    self, Control, Node, NodeKind, Scope, SetItem, Show, TableLock,
};
use rowlock_sql_mysql_sqlite::{BoundScalar, bind_scalar};

use crate::database::MySql;
use crate::errors;
use crate::exec::execute::UsedTables;
use crate::exec::handler::StatementInfo;
use crate::lock::TableMode;
use crate::lock::mdl::{MdlMode, MdlRequest, MdlWaitPolicy};
use crate::session::state::{Completion, NextTransaction, Savepoint};
use crate::session::statement::{Interrupt, ParsedStatement, notices};
use crate::storage::journal::StatementJournal;

impl MySql {
    /// Executes a control statement.
    pub(crate) fn control(
        &mut self,
        session: SessionId,
        control: &Control,
        parsed: &ParsedStatement,
        args: &[Value],
        journal: &mut StatementJournal,
    ) -> Result<QueryResult, Interrupt> {
        if matches!(
            control,
            Control::Show(_) | Control::Analyze(_) | Control::LockTables(_)
        ) {
            self.store.record_schema_read();
        }
        let unsupported = |feature: &str| -> Interrupt {
            DbError::unsupported(feature, Some(parsed.tree.offset)).into()
        };
        match control {
            Control::Begin(_) => {
                self.begin_commit(session)?;
                self.begin(session, false, None);
                Ok(QueryResult::tag("BEGIN"))
            }
            Control::StartTransaction {
                snapshot,
                read_only,
            } => {
                self.begin_commit(session)?;
                self.begin(session, *snapshot, *read_only);
                Ok(QueryResult::tag("START TRANSACTION"))
            }
            Control::Commit { chain, release } => {
                self.begin_commit(session)?;
                self.complete(session, true, *chain, *release);
                Ok(QueryResult::tag("COMMIT"))
            }
            Control::Rollback { chain, release } => {
                self.complete(session, false, *chain, *release);
                Ok(QueryResult::tag("ROLLBACK"))
            }
            Control::Savepoint(name) => {
                self.savepoint(session, &name.name);
                Ok(QueryResult::tag("SAVEPOINT"))
            }
            Control::RollbackTo(name) => {
                self.rollback_to_savepoint(session, &name.name)?;
                Ok(QueryResult::tag("ROLLBACK"))
            }
            Control::Release(name) => {
                let at = self.find_savepoint(session, &name.name)?;
                self.store.session_mut(session).savepoints.truncate(at);
                Ok(QueryResult::tag("RELEASE"))
            }
            Control::SetTransaction {
                scope,
                isolation,
                read_only,
            } => {
                self.set_transaction(session, *scope, *isolation, *read_only)?;
                Ok(QueryResult::tag("SET"))
            }
            Control::Set(items) => self.set(session, items, parsed, args, journal),
            Control::LockTables(locks) => {
                journal.uses_tables = true;
                self.lock_tables(session, locks, journal)
                    .or_else(|interrupt| self.finish_statement(session, journal, Err(interrupt)))
            }
            Control::UnlockTables => {
                if !self.store.session(session).locked_tables.is_empty() {
                    self.commit_implicitly(session);
                }
                self.unlock_tables(session);
                self.release_global_read_lock(session);
                Ok(QueryResult::tag("UNLOCK TABLES"))
            }
            Control::Kill { query_only, id } => {
                let value = self.eval_scalar(session, id, parsed, args, journal)?;
                self.kill(session, *query_only, &value)
            }
            Control::Do(nodes) => {
                for node in nodes {
                    self.eval_scalar(session, node, parsed, args, journal)?;
                }
                self.finish_expressions(session, journal);
                Ok(QueryResult::tag("DO"))
            }
            Control::Use(name) => self.change_database(session, &name.name),
            Control::CreateDatabase {
                name,
                if_not_exists,
                options,
            } => {
                self.commit_before_database_change(session, journal)?;
                let result = self.create_database(session, name, *if_not_exists, options, journal);
                self.finish_statement(session, journal, result.map_err(Interrupt::from))
            }
            Control::AlterDatabase { name, options } => {
                self.commit_before_database_change(session, journal)?;
                let result = self.alter_database(session, name.as_ref(), options, journal);
                self.finish_statement(session, journal, result.map_err(Interrupt::from))
            }
            Control::DropDatabase { name, if_exists } => {
                self.commit_before_database_change(session, journal)?;
                let result = self.drop_database(session, name, *if_exists, journal);
                self.finish_statement(session, journal, result.map_err(Interrupt::from))
            }
            Control::Analyze(names) => {
                let result = self
                    .open_tables_for_analyze(session, names, journal)
                    .map(|()| self.analyze(session, names));
                self.finish_statement(session, journal, result)
            }
            Control::Flush(words, _) => self.flush(session, words, parsed, journal),
            Control::Show(show) => {
                journal.uses_tables = !matches!(show, Show::Warnings { .. });
                self.show(session, show, parsed)
            }
            Control::Call { name, args: list } => {
                self.call(session, (name, list), parsed, args, journal)
            }
            Control::Signal(signal) => self.signal(session, signal, parsed, args, journal),
            Control::GetDiagnostics { condition, items } => {
                self.get_diagnostics(session, (condition.as_ref(), items), parsed, args, journal)
            }
            Control::Prepare { name, from } => {
                self.prepare_text(session, (name, from), parsed, args, journal)
            }
            Control::Execute { name, using } => {
                self.execute_prepared(session, (name, using), parsed, args, journal)
            }
            Control::ExecuteImmediate { from, using } => {
                self.execute_immediately(session, (from, using), parsed, args, journal)
            }
            Control::Deallocate(name) => Ok(self.deallocate(session, name)?),
            Control::Explain(_) => Err(unsupported("EXPLAIN")),
            Control::Pragma { .. } | Control::Vacuum => Err(unsupported("a SQLite-only statement")),
        }
    }

    /// Commits before a database is created, altered or dropped. MySQL also clears the warnings of
    /// earlier statements. MariaDB keeps them, because these statements name no table.
    fn commit_before_database_change(
        &mut self,
        session: SessionId,
        journal: &mut StatementJournal,
    ) -> Result<(), Interrupt> {
        self.begin_commit(session)?;
        journal.uses_tables = !self.store.flavor.is_mariadb();
        Ok(())
    }

    /// Executes `FLUSH`. `words` are the keywords that follow it.
    fn flush(
        &mut self,
        session: SessionId,
        words: &[String],
        parsed: &ParsedStatement,
        journal: &mut StatementJournal,
    ) -> Result<QueryResult, Interrupt> {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        match words[..] {
            ["TABLES" | "TABLE", "WITH", "READ", "LOCK"] => {
                self.acquire_global_read_lock(session, journal)
            }
            ["TABLES" | "TABLE"] if self.store.has_open_tables(session) => {
                let feature = "FLUSH TABLES while another session has tables open";
                Err(DbError::unsupported(feature, Some(parsed.tree.offset)).into())
            }
            ["TABLES" | "TABLE" | "STATUS" | "LOGS" | "PRIVILEGES"] => {
                self.commit_before_statement(session)?;
                Ok(QueryResult::tag("FLUSH"))
            }
            _ => Err(DbError::unsupported("this form of FLUSH", Some(parsed.tree.offset)).into()),
        }
    }

    /// Begins a transaction, implicitly committing any open one.
    pub(crate) fn begin(&mut self, session: SessionId, snapshot: bool, read_only: Option<bool>) {
        self.commit_implicitly(session);
        self.unlock_tables(session);
        self.open_transaction(session);
        let state = self.store.session_mut(session);
        state.in_transaction = true;
        if let Some(read_only) = read_only {
            state.read_only = read_only;
        }
        if snapshot {
            let level = state.level;
            self.store.join(session, level);
            // The server ignores `WITH CONSISTENT SNAPSHOT` below REPEATABLE READ.
            if level >= Isolation::RepeatableRead {
                self.store.open_view(session);
            }
        }
    }

    /// Commits the open transaction, as many statements do before they run.
    pub(crate) fn commit_implicitly(&mut self, session: SessionId) {
        self.end(session, true, false);
        self.store
            .world
            .trace
            .push(session, TraceEvent::ImplicitCommit);
    }

    /// Commits implicitly, first waiting for any lock that blocks commits (see "Statements That
    /// Cause an Implicit Commit" in the manual).
    pub(crate) fn commit_before_statement(&mut self, session: SessionId) -> Result<(), Interrupt> {
        self.begin_commit(session)?;
        self.commit_implicitly(session);
        Ok(())
    }

    fn end(&mut self, session: SessionId, commits: bool, chain: bool) {
        if self.store.session(session).in_transaction || self.store.trx(session).joined {
            if commits {
                self.store.commit(session);
            } else {
                self.store.rollback(session);
            }
        }
        self.store.release_metadata(session, false);
        let state = self.store.session_mut(session);
        let level = state.level;
        let read_only = state.read_only;
        state.in_transaction = false;
        state.savepoints.clear();
        state.row_count = 0;
        if chain {
            state.in_transaction = true;
            state.level = level;
            state.read_only = read_only;
        } else if !state.settings.autocommit {
            // The next statement starts a new transaction.
            state.read_only = false;
        }
    }

    /// Executes `COMMIT` or `ROLLBACK`. `completion_type` supplies the defaults for `CHAIN` and
    /// `RELEASE`.
    fn complete(
        &mut self,
        session: SessionId,
        commits: bool,
        chain: Option<bool>,
        release: Option<bool>,
    ) {
        let default_completion = self.store.session(session).settings.completion;
        let chain =
            chain.unwrap_or(default_completion == Completion::Chain && release != Some(true));
        let release = release.unwrap_or(default_completion == Completion::Release && !chain);
        self.end(session, commits, chain);
        if release {
            self.end_session(session, errors::server_gone());
        }
    }

    /// Returns the server's result set for `ANALYZE TABLE`. There is nothing to update: the
    /// optimizer always derives its statistics from the current rows.
    fn analyze(&self, session: SessionId, names: &[ast::TableName]) -> QueryResult {
        let mut rows = Vec::new();
        for name in names {
            let name = &self.stored_name(session, name);
            let full = self.store.qualified(name);
            let mut row = |kind: &str, text: String| {
                let texts = [full.clone(), "analyze".to_owned(), kind.to_owned(), text];
                rows.push(texts.map(Value::text).to_vec());
            };
            if self.store.schema().table(name).is_some() {
                row("status", "OK".to_owned());
            } else {
                row("Error", format!("Table '{full}' doesn't exist"));
                row("status", "Operation failed".to_owned());
            }
        }
        let mut result = super::show::text_result(&["Table", "Op", "Msg_type", "Msg_text"], rows);
        result.tag = "ANALYZE".into();
        Arc::make_mut(&mut result.columns)[3].type_name = "mediumtext".into();
        result
    }

    /// Executes `USE`.
    fn change_database(
        &mut self,
        session: SessionId,
        name: &str,
    ) -> Result<QueryResult, Interrupt> {
        let views = ["information_schema", "performance_schema"];
        self.store.record_schema_read();
        let exists = self.store.has_database(name) || views.contains(&name);
        if !exists && matches!(name, "mysql" | "sys") {
            return Err(DbError::unsupported(format!("the database {name}"), None).into());
        }
        if !exists {
            let message = format!("Unknown database '{name}'");
            return Err(errors::mysql(1049, "42000", message).into());
        }
        self.store.session_mut(session).schema = name.into();
        Ok(QueryResult::tag("USE"))
    }

    fn savepoint(&mut self, session: SessionId, name: &Arc<str>) {
        let state = self.store.session(session);
        if !state.in_transaction && state.settings.autocommit {
            return;
        }
        self.open_transaction(session);
        let trx = self.store.trx(session);
        let changes = trx.joined.then_some(trx.undo.len());
        let state = self.store.session_mut(session);
        state
            .savepoints
            .retain(|s| !s.name.eq_ignore_ascii_case(name));
        state.savepoints.push(Savepoint {
            name: Arc::clone(name),
            undo_len: changes,
        });
    }

    fn find_savepoint(&self, session: SessionId, name: &str) -> Result<usize, DbError> {
        let savepoints = &self.store.session(session).savepoints;
        let found = savepoints
            .iter()
            .position(|s| s.name.eq_ignore_ascii_case(name));
        found.ok_or_else(|| errors::no_savepoint(name))
    }

    fn rollback_to_savepoint(&mut self, session: SessionId, name: &str) -> Result<(), DbError> {
        let at = self.find_savepoint(session, name)?;
        let changes = self.store.session(session).savepoints[at].undo_len;
        self.store.session_mut(session).savepoints.truncate(at + 1);
        match changes {
            Some(changes) => self.store.rollback_to(session, changes),
            // InnoDB joined the transaction after the savepoint, so its transaction ends, releasing
            // its locks and read view.
            None => self.store.rollback_engine(session),
        }
        Ok(())
    }

    fn set_transaction(
        &mut self,
        session: SessionId,
        scope: Scope,
        isolation: Option<Isolation>,
        read_only: Option<bool>,
    ) -> Result<(), DbError> {
        if scope == Scope::Global {
            let globals = self.store.globals_mut();
            globals.isolation = isolation.unwrap_or(globals.isolation);
            globals.read_only = read_only.unwrap_or(globals.read_only);
            return Ok(());
        }
        let state = self.store.session_mut(session);
        match scope {
            Scope::Next => {
                if state.in_transaction {
                    return Err(errors::transaction_characteristics());
                }
                state.next = NextTransaction {
                    isolation: isolation.or(state.next.isolation),
                    read_only: read_only.or(state.next.read_only),
                };
            }
            Scope::Session | Scope::Global => {
                if let Some(isolation) = isolation {
                    state.settings.isolation = isolation;
                }
                if let Some(read_only) = read_only {
                    state.settings.read_only = read_only;
                }
            }
        }
        Ok(())
    }

    fn set(
        &mut self,
        session: SessionId,
        items: &[SetItem],
        parsed: &ParsedStatement,
        args: &[Value],
        journal: &mut StatementJournal,
    ) -> Result<QueryResult, Interrupt> {
        for item in items {
            match item {
                SetItem::User { name, value } => {
                    let value = self.eval_scalar(session, value, parsed, args, journal)?;
                    self.store.set_user_variable(session, name, value);
                }
                SetItem::System { scope, name, value } => {
                    let value = self.eval_setting(session, value, parsed, args, journal)?;
                    let name = name.name.to_ascii_lowercase();
                    self.set_variable(session, *scope, &name, value.as_ref(), journal)?;
                }
            }
        }
        self.finish_expressions(session, journal);
        Ok(QueryResult {
            notices: notices(journal),
            ..QueryResult::tag("SET")
        })
    }

    fn set_variable(
        &mut self,
        session: SessionId,
        scope: Scope,
        name: &str,
        value: Option<&Value>,
        journal: &mut StatementJournal,
    ) -> Result<(), DbError> {
        // A running program restores its SQL mode, and a replay relies on an unchanged time zone.
        if (name == "sql_mode" && !journal.callers.is_empty())
            || (name == "time_zone" && journal.caller_context.is_some())
        {
            return Err(DbError::unsupported(
                format!("setting {name} in a stored program"),
                None,
            ));
        }
        // Without a scope, `@@transaction_isolation = ..` applies only to the next transaction.
        let for_next_transaction = scope == Scope::Next;
        let characteristic = match name {
            "transaction_isolation" | "tx_isolation" => Some(true),
            "transaction_read_only" | "tx_read_only" => Some(false),
            _ => None,
        };
        let state = self.store.session(session);
        let was_autocommit = state.settings.autocommit;
        if for_next_transaction && characteristic.is_some() && state.in_transaction {
            return Err(errors::transaction_characteristics());
        }
        let before =
            (for_next_transaction && characteristic.is_some()).then(|| state.settings.clone());
        let warnings =
            crate::session::variables::set(&mut self.store, session, scope, name, value)?;
        journal.warnings.extend(warnings);
        if let Some(before) = before {
            let state = self.store.session_mut(session);
            let session_settings = std::mem::replace(&mut state.settings, before);
            match characteristic {
                Some(true) => state.next.isolation = Some(session_settings.isolation),
                _ => state.next.read_only = Some(session_settings.read_only),
            }
        }
        if !was_autocommit && self.store.session(session).settings.autocommit {
            self.commit_implicitly(session);
        }
        Ok(())
    }

    /// Evaluates the value assigned to a system variable. A bare word is a string, and `DEFAULT`
    /// yields `None`.
    fn eval_setting(
        &mut self,
        session: SessionId,
        node: &Node,
        parsed: &ParsedStatement,
        args: &[Value],
        journal: &mut StatementJournal,
    ) -> Result<Option<Value>, Interrupt> {
        match &node.kind {
            NodeKind::Default(None) => Ok(None),
            NodeKind::Name(names) if names.len() == 1 => {
                Ok(Some(Value::Text(names[0].name.clone())))
            }
            _ => self
                .eval_scalar(session, node, parsed, args, journal)
                .map(Some),
        }
    }

    /// Evaluates a value in `SET STATEMENT`, which can neither use tables nor wait.
    pub(crate) fn eval_statement_setting(
        &mut self,
        session: SessionId,
        node: &Node,
        parsed: &ParsedStatement,
        args: &[Value],
        journal: &StatementJournal,
    ) -> Result<Option<Value>, Interrupt> {
        let is_constant = match &node.kind {
            NodeKind::Default(None) | NodeKind::Name(_) => true,
            _ => {
                let bound = bind_scalar(node, &parsed.tree, &self.name_resolver(session), args)?;
                bound.tables.is_empty() && bound.functions.is_empty()
            }
        };
        if !is_constant {
            let message = "SET STATEMENT does not support subqueries or stored functions";
            return Err(errors::mysql(1970, "42000", message).into());
        }
        // The expression must not disturb the state of a statement that is resuming.
        let handles_duplicates = self.store.trx(session).handles_duplicates;
        let mut own_journal = StatementJournal::new(journal.start_micros);
        let value = self.eval_setting(session, node, parsed, args, &mut own_journal);
        self.store.trx_mut(session).handles_duplicates = handles_duplicates;
        match value {
            Err(Interrupt::Wait(_)) => {
                Err(DbError::unsupported("a setting that blocks", Some(node.at)).into())
            }
            value => value,
        }
    }

    /// Finishes a control statement that evaluated expressions, committing its reads as for any
    /// other statement.
    pub(crate) fn finish_expressions(&mut self, session: SessionId, journal: &StatementJournal) {
        if journal.caller_context.is_some() {
            return;
        }
        if let Some(id) = journal.insert_id {
            self.store.session_mut(session).last_insert_id = id;
        }
        if !self.store.session(session).in_transaction {
            self.store.commit(session);
            self.store.release_metadata(session, false);
        }
    }

    /// Evaluates an expression of a stored program.
    pub(crate) fn eval_program_expression(
        &mut self,
        session: SessionId,
        parsed: &ParsedStatement,
        args: &[Value],
        journal: &mut StatementJournal,
    ) -> Result<Value, Interrupt> {
        let ast::Statement::Control(Control::Do(nodes)) = &parsed.tree.tree else {
            panic!("an expression is stored as a DO statement")
        };
        if !journal.resumed {
            journal.text = Arc::clone(&parsed.text);
        }
        if let Some(error) = self.wait_error(session, journal) {
            let ended = self.finish_statement(session, journal, Err(error.into()));
            return Err(ended.expect_err("finishing a failed statement returns an error"));
        }
        let value = self.eval_scalar(session, &nodes[0], parsed, args, journal)?;
        self.finish_expressions(session, journal);
        Ok(value)
    }

    /// Evaluates a scalar expression, acquiring metadata locks on the tables that it uses.
    pub(crate) fn eval_scalar(
        &mut self,
        session: SessionId,
        node: &Node,
        parsed: &ParsedStatement,
        args: &[Value],
        journal: &mut StatementJournal,
    ) -> Result<Value, Interrupt> {
        self.store.record_schema_read();
        let names = crate::storage::catalog::NameResolver {
            locals: journal.locals.as_deref(),
            ..self.name_resolver(session)
        };
        let requested = if journal.locals.is_some() { &[] } else { args };
        let BoundScalar {
            expr,
            tables,
            functions,
        } = bind_scalar(node, &parsed.tree, &names, requested)?;
        let uses = !tables.is_empty() || !functions.is_empty();
        journal.uses_tables |= uses;
        if !journal.resumed && uses && journal.caller_context.is_none() {
            self.open_transaction(session);
        }
        let stored = tables.iter().filter(|(table, _)| !table.temporary);
        let table_locks: Vec<_> = stored
            .map(|(table, _)| (Arc::clone(&table.name), MdlMode::SharedRead))
            .collect();
        let program_locks = self.function_locks(session, &functions);
        let policy = self.opening_policy(session, journal);
        self.lock_each(session, &table_locks, policy)?;
        self.lock_each(session, &program_locks, policy)?;
        let info = StatementInfo {
            locks_read_tables: true,
            ..StatementInfo::default()
        };
        let used = UsedTables {
            direct: &table_locks,
            via_programs: &program_locks,
        };
        let result = self.execute(session, args, (info, used), journal, |executor| {
            executor.value_in_set(&expr)
        });
        match result {
            Ok(value) => Ok(value),
            Err(interrupt) => {
                let result = Err(interrupt);
                match self.finish_statement(session, journal, result) {
                    Err(interrupt) => Err(interrupt),
                    Ok(_) => unreachable!("finishing a failed statement returns an error"),
                }
            }
        }
    }

    fn lock_tables(
        &mut self,
        session: SessionId,
        locks: &[TableLock],
        journal: &mut StatementJournal,
    ) -> Result<QueryResult, Interrupt> {
        if !journal.has_committed_implicitly {
            self.commit_before_statement(session)?;
            journal.has_committed_implicitly = true;
            journal.locks_tables = true;
            self.unlock_tables(session);
        }
        let opening_policy = self.opening_policy(session, journal);
        if locks.iter().any(|lock| lock.write) {
            self.check_writable(session)?;
            self.acquire_global_write_intention(session, true)?;
        }
        let mut requested: BTreeMap<Arc<str>, bool> = BTreeMap::new();
        let stored_name = |lock: &ast::TableLock| self.stored_name(session, &lock.name);
        let names: Vec<_> = locks.iter().map(stored_name).collect();
        for (lock, name) in locks.iter().zip(&names) {
            let unmodeled = &self.store.schema().unmodeled;
            unmodeled.check(super::unmodeled::Object::Relation, name)?;
            if self.store.schema().table(name).is_none() {
                return Err(self.no_such_table(name).into());
            }
            *requested.entry(Arc::clone(name)).or_default() |= lock.write;
        }
        // Tables used by triggers are locked too. MariaDB takes only ordinary statement lock modes
        // on them.
        let mut modes: BTreeMap<Arc<str>, MdlMode> = BTreeMap::new();
        for name in requested
            .iter()
            .filter(|(_, write)| **write)
            .map(|(n, _)| n)
        {
            for (table, mode) in self.trigger_locks(session, name) {
                let held = modes.entry(table).or_insert(mode);
                *held = (*held).max(mode);
            }
        }
        let is_mariadb = self.store.flavor.is_mariadb();
        let others = modes
            .iter()
            .filter(|(name, _)| !requested.contains_key(*name));
        let others: Vec<_> = others
            .map(|(name, mode)| (Arc::clone(name), *mode))
            .collect();
        let is_requested = |name: &Arc<str>, write: bool| {
            let mode = if write {
                MdlMode::SharedNoReadWrite
            } else {
                MdlMode::SharedReadOnly
            };
            (Arc::clone(name), mode)
        };
        // MariaDB takes write locks in name order, then read locks in statement order. MySQL takes
        // all locks in name order.
        let read = names.iter().filter(|name| !requested[*name]);
        let written = requested.iter().filter(|(_, write)| **write);
        let mut locks: Vec<_> = written.map(|(name, _)| is_requested(name, true)).collect();
        let writes = locks.len();
        if is_mariadb {
            // MariaDB opens the tables for reading before it blocks writers.
            locks.extend(
                read.clone()
                    .map(|name| (Arc::clone(name), MdlMode::SharedRead)),
            );
        }
        locks.extend(read.map(|name| is_requested(name, false)));
        if !is_mariadb {
            locks.sort();
        }
        // The locks that follow the sorted ones are taken while the server opens the tables.
        let sorted = if is_mariadb { writes } else { locks.len() };
        for (name, mode) in others {
            let write = mode > MdlMode::SharedRead;
            locks.push(if is_mariadb {
                (Arc::clone(&name), mode)
            } else {
                is_requested(&name, write)
            });
            requested.insert(name, write);
        }
        for (name, _) in requested.iter().filter(|(_, write)| **write && !is_mariadb) {
            let related = self.store.foreign_key_locks_of_any_write(name).into_iter();
            let related =
                related.map(|(name, mode)| is_requested(&name, mode > MdlMode::SharedRead));
            locks.extend(related);
        }
        for (at, (name, mode)) in locks.iter().enumerate() {
            let request = MdlRequest {
                explicit: true,
                policy: if at < sorted {
                    MdlWaitPolicy::Wait
                } else {
                    opening_policy
                },
                ..MdlRequest::new(name, *mode)
            };
            self.lock_preemptibly(session, request, LockStage::Initial)?;
        }
        let settings = &self.store.session(session).settings;
        if settings.table_locks && !settings.autocommit {
            self.lock_in_engine(session, &requested);
        }
        self.store.session_mut(session).locked_tables = requested;
        Ok(QueryResult::tag("LOCK TABLES"))
    }

    /// Takes the InnoDB table locks that `LOCK TABLES` holds until the end of the transaction when
    /// autocommit is off. This never blocks, because the metadata locks are acquired first.
    fn lock_in_engine(&mut self, session: SessionId, requested: &BTreeMap<Arc<str>, bool>) {
        self.open_transaction(session);
        let level = self.store.session(session).level;
        self.store.join(session, level);
        for (name, write) in requested {
            let Some(layout) = self.store.schema().table(name) else {
                continue;
            };
            let mode = if *write {
                TableMode::Exclusive
            } else {
                TableMode::Shared
            };
            let table = layout.table.id;
            self.store.lock_table(session, table, mode);
        }
    }

    fn unlock_tables(&mut self, session: SessionId) {
        if !self.store.session(session).locked_tables.is_empty() {
            self.store.session_mut(session).locked_tables.clear();
            self.store.release_metadata(session, true);
        }
    }

    /// Returns error 1146 (`ER_NO_SUCH_TABLE`).
    pub(crate) fn no_such_table(&self, name: &str) -> DbError {
        let (database, name) = self.store.split_name(name);
        errors::mysql(
            1146,
            "42S02",
            format!("Table '{database}.{name}' doesn't exist"),
        )
    }

    fn kill(
        &mut self,
        session: SessionId,
        query_only: bool,
        id: &Value,
    ) -> Result<QueryResult, Interrupt> {
        self.store.observe(Observed::Activity);
        let victim = self
            .store
            .sessions()
            .find(|s| id.as_int() == Some(self.store.connection_id(*s)));
        let victim = victim.filter(|s| self.store.session(*s).closed_error.is_none());
        let Some(victim) = victim else {
            let message = format!("Unknown thread id: {}", errors::display_value(id));
            return Err(errors::mysql(1094, "HY000", message).into());
        };
        if victim == session {
            return Err(DbError::unsupported("KILL of the current session", None).into());
        }
        if query_only {
            self.interrupt(victim);
        } else {
            self.end_session(victim, errors::connection_lost());
        }
        Ok(QueryResult::tag("KILL"))
    }
}
