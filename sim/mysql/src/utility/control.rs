//! Statements about the session and its transaction.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_engine::trace::Trace;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Isolation, Reply, Value};

use crate::database::InnoDb;
use crate::errors;
use crate::exec::execute::Tables;
use crate::exec::functions::connection_id;
use crate::exec::handler::Facts;
use crate::lock::TableMode;
use crate::lock::mdl::MetaMode;
use crate::session::state::{Completion, NextModes, Savepoint};
use crate::session::statement::{Halt, Parsed, metadata_halt, notices};
use crate::storage::journal::Run;
use rowlock_sql_mysql_sqlite::parse::ast::{
    self, Control, Node, NodeKind, Scope, SetItem, Show, TableLock,
};
use rowlock_sql_mysql_sqlite::{Scalar, lower_scalar};

impl InnoDb {
    /// Runs a control statement.
    pub(crate) fn control(
        &mut self,
        session: SessionId,
        control: &Control,
        parsed: &Parsed,
        args: &[Value],
        run: &mut Run,
    ) -> Result<Reply, Halt> {
        if matches!(
            control,
            Control::Show(_) | Control::Analyze(_) | Control::LockTables(_)
        ) {
            self.store.reads_schema();
        }
        let unsupported =
            |what: &str| -> Halt { DbError::unsupported(what, Some(parsed.tree.offset)).into() };
        match control {
            Control::Begin(_) => {
                self.begin_commit(session)?;
                self.begin(session, false, None);
                Ok(Reply::tag("BEGIN"))
            }
            Control::StartTransaction {
                snapshot,
                read_only,
            } => {
                self.begin_commit(session)?;
                self.begin(session, *snapshot, *read_only);
                Ok(Reply::tag("START TRANSACTION"))
            }
            Control::Commit { chain, release } => {
                self.begin_commit(session)?;
                self.complete(session, true, *chain, *release);
                Ok(Reply::tag("COMMIT"))
            }
            Control::Rollback { chain, release } => {
                self.complete(session, false, *chain, *release);
                Ok(Reply::tag("ROLLBACK"))
            }
            Control::Savepoint(name) => {
                self.savepoint(session, &name.name);
                Ok(Reply::tag("SAVEPOINT"))
            }
            Control::RollbackTo(name) => {
                self.rollback_to_savepoint(session, &name.name)?;
                Ok(Reply::tag("ROLLBACK"))
            }
            Control::Release(name) => {
                let at = self.find_savepoint(session, &name.name)?;
                self.store.session_mut(session).savepoints.truncate(at);
                Ok(Reply::tag("RELEASE"))
            }
            Control::SetTransaction {
                scope,
                isolation,
                read_only,
            } => {
                self.set_transaction(session, *scope, *isolation, *read_only)?;
                Ok(Reply::tag("SET"))
            }
            Control::Set(items) => self.set(session, items, parsed, args, run),
            Control::LockTables(locks) => {
                run.uses_tables = true;
                self.lock_tables(session, locks, run)
                    .or_else(|halt| self.settle(session, run, Err(halt)))
            }
            Control::UnlockTables => {
                if !self.store.session(session).locked_tables.is_empty() {
                    self.commit_implicitly(session);
                }
                self.unlock_tables(session);
                self.unlock_all(session);
                Ok(Reply::tag("UNLOCK TABLES"))
            }
            Control::Kill { query_only, id } => {
                let value = self.scalar(session, id, parsed, args, run)?;
                self.kill(session, *query_only, &value)
            }
            Control::Do(nodes) => {
                for node in nodes {
                    self.scalar(session, node, parsed, args, run)?;
                }
                self.after_expressions(session, run);
                Ok(Reply::tag("DO"))
            }
            Control::Use(name) => self.change_database(session, &name.name),
            Control::Analyze(names) => {
                let result = self
                    .open_to_analyze(session, names, run)
                    .map(|()| self.analyze(names));
                self.settle(session, run, result)
            }
            Control::Flush(words, _)
                if matches!(&words[..], [tables, with, read, lock]
                    if matches!(&**tables, "TABLES" | "TABLE")
                        && with == "WITH" && read == "READ" && lock == "LOCK") =>
            {
                self.lock_all_for_reading(session, run)
            }
            Control::Flush(words, _)
                if words.len() == 1
                    && matches!(
                        &*words[0],
                        "TABLES" | "TABLE" | "STATUS" | "LOGS" | "PRIVILEGES"
                    ) =>
            {
                self.commit_before(session)?;
                Ok(Reply::tag("FLUSH"))
            }
            Control::Show(show) => {
                run.uses_tables = !matches!(show, Show::Warnings { .. });
                self.show(session, show, parsed)
            }
            Control::Call { name, args: list } => {
                self.call(session, (name, list), parsed, args, run)
            }
            Control::Signal(signal) => self.signal(session, signal, parsed, args, run),
            Control::GetDiagnostics { condition, items } => {
                self.get_diagnostics(session, (condition.as_ref(), items), parsed, args, run)
            }
            Control::Prepare { name, from } => {
                self.prepare_text(session, (name, from), parsed, args, run)
            }
            Control::Execute { name, using } => {
                self.execute_prepared(session, (name, using), parsed, args, run)
            }
            Control::ExecuteImmediate { from, using } => {
                self.execute_immediately(session, (from, using), parsed, args, run)
            }
            Control::Deallocate(name) => Ok(self.deallocate(session, name)?),
            Control::Explain(_) => Err(unsupported("EXPLAIN")),
            Control::Flush(..) => Err(unsupported("this FLUSH")),
            Control::Pragma { .. } | Control::Vacuum => Err(unsupported("a statement of SQLite")),
        }
    }

    /// Begins a transaction; one that is open is committed.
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
            // Below REPEATABLE READ the server ignores it.
            if level >= Isolation::RepeatableRead {
                self.store.open_view(session);
            }
        }
    }

    /// Commits the open transaction, as many statements do before they begin.
    pub(crate) fn commit_implicitly(&mut self, session: SessionId) {
        self.end(session, true, false);
        self.store.world.trace.push(session, Trace::Implicit);
    }

    /// The same, once nobody keeps it from that (manual, "Statements That Cause an Implicit Commit").
    pub(crate) fn commit_before(&mut self, session: SessionId) -> Result<(), Halt> {
        self.begin_commit(session)?;
        self.commit_implicitly(session);
        Ok(())
    }

    fn end(&mut self, session: SessionId, commits: bool, chain: bool) {
        if self.store.session(session).in_transaction || self.store.trx(session).joined {
            match commits {
                true => self.store.commit(session),
                false => self.store.rollback(session),
            }
        }
        self.store.release_metadata(session, false);
        let state = self.store.session_mut(session);
        let (level, read_only) = (state.level, state.read_only);
        state.in_transaction = false;
        state.savepoints.clear();
        state.row_count = 0;
        if chain {
            state.in_transaction = true;
            state.level = level;
            state.read_only = read_only;
        } else if !state.settings.autocommit {
            // The next statement begins one.
            state.read_only = false;
        }
    }

    /// `COMMIT` and `ROLLBACK`: what they do not say, `completion_type` says.
    fn complete(
        &mut self,
        session: SessionId,
        commits: bool,
        chain: Option<bool>,
        release: Option<bool>,
    ) {
        let usual = self.store.session(session).settings.completion;
        let chain = chain.unwrap_or(usual == Completion::Chain && release != Some(true));
        let release = release.unwrap_or(usual == Completion::Release && !chain);
        self.end(session, commits, chain);
        if release {
            self.end_session(session, errors::gone());
        }
    }

    /// `ANALYZE TABLE`: statistics are not kept, the answer is the server's.
    fn analyze(&self, names: &[ast::TableName]) -> Reply {
        let mut rows = Vec::new();
        for name in names {
            let name = &name.name.name;
            let full = format!("{}.{name}", self.store.database);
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
        let mut reply = super::show::reply(&["Table", "Op", "Msg_type", "Msg_text"], rows);
        reply.tag = "ANALYZE".into();
        Arc::make_mut(&mut reply.columns)[3].type_name = "mediumtext".into();
        reply
    }

    /// `USE`. One database has tables; the others have views of the server.
    fn change_database(&mut self, session: SessionId, name: &str) -> Result<Reply, Halt> {
        let views = ["information_schema", "performance_schema"];
        let known = name == &*self.store.database || views.contains(&name);
        if !known && matches!(name, "mysql" | "sys") {
            return Err(DbError::unsupported(format!("the database {name}"), None).into());
        }
        if !known {
            let message = format!("Unknown database '{name}'");
            return Err(errors::mysql(1049, "42000", message).into());
        }
        self.store.session_mut(session).schema = name.into();
        Ok(Reply::tag("USE"))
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
            changes,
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
        let changes = self.store.session(session).savepoints[at].changes;
        self.store.session_mut(session).savepoints.truncate(at + 1);
        match changes {
            Some(changes) => self.store.rollback_to(session, changes),
            // InnoDB joined afterwards: its transaction ends, with its locks and its read view.
            None => self.store.leave(session),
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
                state.next = NextModes {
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
        parsed: &Parsed,
        args: &[Value],
        run: &mut Run,
    ) -> Result<Reply, Halt> {
        for item in items {
            match item {
                SetItem::User { name, value } => {
                    let value = self.scalar(session, value, parsed, args, run)?;
                    self.store.set_variable(session, name, value);
                }
                SetItem::System { scope, name, value } => {
                    let value = self.setting(session, value, parsed, args, run)?;
                    let name = name.name.to_ascii_lowercase();
                    self.set_variable(session, *scope, &name, value.as_ref(), run)?;
                }
            }
        }
        self.after_expressions(session, run);
        Ok(Reply {
            notices: notices(run),
            ..Reply::tag("SET")
        })
    }

    fn set_variable(
        &mut self,
        session: SessionId,
        scope: Scope,
        name: &str,
        value: Option<&Value>,
        run: &mut Run,
    ) -> Result<(), DbError> {
        // `@@transaction_isolation = ..` without a scope is for the next transaction.
        let of_next = scope == Scope::Next;
        let characteristic = match name {
            "transaction_isolation" | "tx_isolation" => Some(true),
            "transaction_read_only" | "tx_read_only" => Some(false),
            _ => None,
        };
        let state = self.store.session(session);
        let was = state.settings.autocommit;
        if of_next && characteristic.is_some() && state.in_transaction {
            return Err(errors::transaction_characteristics());
        }
        let before = (of_next && characteristic.is_some()).then(|| state.settings.clone());
        let warnings =
            crate::session::variables::set(&mut self.store, session, scope, name, value)?;
        run.warnings.extend(warnings);
        if let Some(before) = before {
            let state = self.store.session_mut(session);
            let asked = std::mem::replace(&mut state.settings, before);
            match characteristic {
                Some(true) => state.next.isolation = Some(asked.isolation),
                _ => state.next.read_only = Some(asked.read_only),
            }
        }
        if !was && self.store.session(session).settings.autocommit {
            self.commit_implicitly(session);
        }
        Ok(())
    }

    /// The value of a setting: a bare word is a text, `DEFAULT` is none.
    fn setting(
        &mut self,
        session: SessionId,
        node: &Node,
        parsed: &Parsed,
        args: &[Value],
        run: &mut Run,
    ) -> Result<Option<Value>, Halt> {
        match &node.kind {
            NodeKind::Default(None) => Ok(None),
            NodeKind::Name(names) if names.len() == 1 => {
                Ok(Some(Value::Text(names[0].name.clone())))
            }
            _ => self.scalar(session, node, parsed, args, run).map(Some),
        }
    }

    /// Reads of a control statement end as those of a statement do.
    pub(crate) fn after_expressions(&mut self, session: SessionId, run: &Run) {
        if run.within.is_some() {
            return;
        }
        if let Some(id) = run.insert_id {
            self.store.session_mut(session).last_insert_id = id;
        }
        if !self.store.session(session).in_transaction {
            self.store.commit(session);
            self.store.release_metadata(session, false);
        }
    }

    /// The value of an expression of a program.
    pub(crate) fn expression(
        &mut self,
        session: SessionId,
        parsed: &Parsed,
        args: &[Value],
        run: &mut Run,
    ) -> Result<Value, Halt> {
        let ast::Statement::Control(Control::Do(nodes)) = &parsed.tree.tree else {
            panic!("an expression is kept as a DO")
        };
        if !run.resumed {
            run.text = Arc::clone(&parsed.text);
        }
        if let Some(error) = self.failed_wait(session, run) {
            let ended = self.settle(session, run, Err(error.into()));
            return Err(ended.expect_err("an error stays one"));
        }
        let value = self.scalar(session, &nodes[0], parsed, args, run)?;
        self.after_expressions(session, run);
        Ok(value)
    }

    /// The value of an expression.
    pub(crate) fn scalar(
        &mut self,
        session: SessionId,
        node: &Node,
        parsed: &Parsed,
        args: &[Value],
        run: &mut Run,
    ) -> Result<Value, Halt> {
        self.store.reads_schema();
        let names = crate::storage::catalog::Names {
            locals: run.locals.as_deref(),
            ..self.names(session)
        };
        let asked = if run.locals.is_some() { &[] } else { args };
        let Scalar {
            expr,
            tables,
            functions,
        } = lower_scalar(node, &parsed.tree, &names, asked)?;
        let uses = !tables.is_empty() || !functions.is_empty();
        run.uses_tables |= uses;
        if !run.resumed && uses && run.within.is_none() {
            self.open_transaction(session);
        }
        let stored = tables.iter().filter(|(table, _)| !table.temporary);
        let own: Vec<_> = stored
            .map(|(table, _)| (Arc::clone(&table.name), MetaMode::SharedRead))
            .collect();
        let of_programs = self.locks_of_functions(session, &functions);
        self.lock_each(session, &own, true)?;
        self.lock_each(session, &of_programs, true)?;
        let facts = Facts {
            locks_what_it_reads: true,
            ..Facts::default()
        };
        let used = Tables {
            own: &own,
            of_programs: &of_programs,
        };
        let result = self.execute(session, args, (facts, used), run, |executor| {
            executor.value_in_set(&expr)
        });
        match result {
            Ok(value) => Ok(value),
            Err(halt) => {
                let result = Err(halt);
                match self.settle(session, run, result) {
                    Err(halt) => Err(halt),
                    Ok(_) => unreachable!("an error stays one"),
                }
            }
        }
    }

    fn lock_tables(
        &mut self,
        session: SessionId,
        locks: &[TableLock],
        run: &mut Run,
    ) -> Result<Reply, Halt> {
        if !run.begun {
            self.commit_before(session)?;
            run.begun = true;
            run.locks_tables = true;
            self.unlock_tables(session);
        }
        if locks.iter().any(|lock| lock.write) {
            self.check_may_change(session)?;
            self.announce_changes(session, true)?;
        }
        let mut wanted: BTreeMap<Arc<str>, bool> = BTreeMap::new();
        for lock in locks {
            let name = &lock.name.name.name;
            if self.store.schema().table(name).is_none() {
                return Err(self.no_such_table(name).into());
            }
            *wanted.entry(Arc::clone(name)).or_default() |= lock.write;
        }
        // The tables of triggers are locked as well; MariaDB does so for itself only.
        let mut modes: BTreeMap<Arc<str>, MetaMode> = BTreeMap::new();
        for name in wanted.iter().filter(|(_, write)| **write).map(|(n, _)| n) {
            for (table, mode) in self.locks_of_triggers(session, name) {
                let held = modes.entry(table).or_insert(mode);
                *held = (*held).max(mode);
            }
        }
        let is_mariadb = self.store.flavour.is_mariadb();
        let others = modes.iter().filter(|(name, _)| !wanted.contains_key(*name));
        let others: Vec<_> = others
            .map(|(name, mode)| (Arc::clone(name), *mode))
            .collect();
        let asked = |name: &Arc<str>, write: bool| {
            let mode = match write {
                true => MetaMode::SharedNoReadWrite,
                false => MetaMode::SharedReadOnly,
            };
            (Arc::clone(name), mode)
        };
        // MariaDB takes those for writing by name, then the others as they are written; MySQL all by name.
        let read = locks
            .iter()
            .map(|lock| &lock.name.name.name)
            .filter(|name| !wanted[*name]);
        let written = wanted.iter().filter(|(_, write)| **write);
        let mut locks: Vec<_> = written.map(|(name, _)| asked(name, true)).collect();
        if is_mariadb {
            // It opens tables as a reader before it shuts writers out.
            locks.extend(
                read.clone()
                    .map(|name| (Arc::clone(name), MetaMode::SharedRead)),
            );
        }
        locks.extend(read.map(|name| asked(name, false)));
        if !is_mariadb {
            locks.sort();
        }
        for (name, mode) in others {
            let write = mode > MetaMode::SharedRead;
            locks.push(match is_mariadb {
                true => (Arc::clone(&name), mode),
                false => asked(&name, write),
            });
            wanted.insert(name, write);
        }
        for (name, mode) in &locks {
            self.store
                .lock_metadata(session, name, *mode, true, true)
                .map_err(metadata_halt)?;
        }
        let settings = &self.store.session(session).settings;
        if settings.table_locks && !settings.autocommit {
            self.lock_in_engine(session, &wanted);
        }
        self.store.session_mut(session).locked_tables = wanted;
        Ok(Reply::tag("LOCK TABLES"))
    }

    /// Outside of autocommit, InnoDB locks the tables of `LOCK TABLES` itself, until the transaction ends.
    /// Nobody can be in the way: the metadata locks come first.
    fn lock_in_engine(&mut self, session: SessionId, wanted: &BTreeMap<Arc<str>, bool>) {
        self.open_transaction(session);
        let level = self.store.session(session).level;
        self.store.join(session, level);
        for (name, write) in wanted {
            let Some(shape) = self.store.schema().table(name) else {
                continue;
            };
            let mode = match write {
                true => TableMode::Exclusive,
                false => TableMode::Shared,
            };
            let table = shape.table.id;
            self.store.lock_table(session, table, mode);
        }
    }

    fn unlock_tables(&mut self, session: SessionId) {
        if !self.store.session(session).locked_tables.is_empty() {
            self.store.session_mut(session).locked_tables.clear();
            self.store.release_metadata(session, true);
        }
    }

    /// 1146.
    pub(crate) fn no_such_table(&self, name: &str) -> DbError {
        let database = &self.store.database;
        errors::mysql(
            1146,
            "42S02",
            format!("Table '{database}.{name}' doesn't exist"),
        )
    }

    fn kill(&mut self, session: SessionId, query_only: bool, id: &Value) -> Result<Reply, Halt> {
        let victim = self
            .store
            .sessions()
            .find(|s| id.as_int() == Some(connection_id(*s)));
        let victim = victim.filter(|s| self.store.session(*s).gone.is_none());
        let Some(victim) = victim else {
            let message = format!("Unknown thread id: {}", errors::shown(id));
            return Err(errors::mysql(1094, "HY000", message).into());
        };
        if victim == session {
            return Err(DbError::unsupported("KILL of the own session", None).into());
        }
        if query_only {
            self.interrupt(victim);
        } else {
            self.end_session(victim, errors::lost());
        }
        Ok(Reply::tag("KILL"))
    }
}
