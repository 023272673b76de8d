//! The implementation of [`Dbms`] for PostgreSQL.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::psql_script::ServerRoles;
use rowlock_model::sql_text::{Statement, Token};
use rowlock_model::{DbError, Dialect, ErrorClass, Isolation, Value, psql_script};
use rowlock_program::WireProtocol;
use rowlock_scenarios::replay::deadlines::Timeouts;
use tokio::runtime::Runtime;

use super::{Dbms, DbmsInfo, Handshake, Setup};
use crate::client::{DbSession, STATEMENT_TIMEOUT};
use crate::error::from_io;
use crate::harness::free::POSTGRES_DELAYS;
use crate::harness::postgres::{EXISTING_ROLES, PostgresHarness, blockers_query};
use crate::postgres::PostgresTarget;
use crate::postgres::frontend::PROTOCOL_3_0;
use crate::proxy::connection::{Connection, Pooled};
use crate::proxy::execution::{Execution, Purpose, Startup};
use crate::proxy::restore::rewrite_tables;
use crate::proxy::{Database, Halt, Place, ProxyError, dump};
use crate::server::PostgresServer;
use crate::server::clock::{ProcessState, ServerClock};
use crate::session::LiveSession;

/// The database that holds a copy of the initial state on a throwaway server.
const TEMPLATE: &str = "rowlock_template";

/// The maximum number of idle server sessions that are kept for reuse by later connections of
/// programs.
const SPARE_BACKENDS_MAX: usize = 8;

/// A query for each table with row-level security, the session's role, and whether the policies apply to it.
const SECURED_TABLES: &str = "SELECT pg_catalog.regexp_replace(relname, '^rowlock_gated_', ''), \
    current_user::text, pg_catalog.row_security_active(oid)::int::text \
    FROM pg_catalog.pg_class WHERE relrowsecurity ORDER BY 1";

/// A statement that advances each sequence by a different amount, so that the generated keys differ
/// from those of a normal run. It skips the sequences whose range is too small for that.
const KEY_GAPS: &str = "
SELECT setval(seqrelid, nextval(seqrelid) + sign(seqincrement)::int * (1000 + n % 400 * 37))
FROM (SELECT *, row_number() OVER (ORDER BY seqrelid) AS n FROM pg_sequence
    WHERE seqmax::numeric - seqmin > 30000) AS s";

/// A statement that turns off all timeouts of a session except `lock_timeout`. The setup may have set
/// them for the role or for the database. Not every version has all of them.
const NO_TIMEOUTS: &str = "SELECT pg_catalog.set_config(name, '0', false) \
    FROM pg_catalog.unnest(ARRAY['statement_timeout', 'transaction_timeout', 'idle_session_timeout', \
        'idle_in_transaction_session_timeout']) AS name \
    WHERE pg_catalog.current_setting(name, true) IS NOT NULL";

const INFO: DbmsInfo = DbmsInfo {
    protocol: WireProtocol::Postgres,
    has_templates: true,
    has_pipelines: true,
    can_defer_commit: true,
    close_waits: true,
    identity: "SELECT version(), current_setting('server_version'), \
        current_setting('server_version_num'), current_user::text, current_database()::text",
    databases: "SELECT datname::text FROM pg_catalog.pg_database WHERE oid >= 16384",
    // To pause statements, Rowlock may have renamed a table to `rowlock_gated_NAME`, and put a view
    // in its place. This query reports the original name. Its third column is the OID of a table
    // whose rows are in its own file.
    tables: "
        SELECT CASE WHEN pg_table_is_visible(oid) THEN '' ELSE relnamespace::regnamespace || '.' END
                || regexp_replace(relname, '^rowlock_gated_', ''),
            CASE relkind WHEN 'r' THEN 'ONLY ' ELSE '' END || oid::regclass,
            CASE WHEN relkind = 'r' AND relam = (SELECT oid FROM pg_am WHERE amname = 'heap') THEN oid::int8 END
        FROM pg_class
        WHERE relkind IN ('r', 'p') AND oid >= 16384 AND relpersistence <> 't' AND NOT relispartition
        ORDER BY 1",
    columns: "
        SELECT CASE WHEN pg_table_is_visible(c.oid) THEN '' ELSE relnamespace::regnamespace || '.' END || relname,
            relnamespace::regnamespace || '.' || quote_ident(relname), attname::text,
            EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary AND attnum = ANY (indkey))::int,
            (attgenerated <> '')::int,
            (SELECT min(parent.relname::text) FROM pg_constraint JOIN pg_class parent ON parent.oid = confrelid
                WHERE conrelid = c.oid AND attnum = ANY (conkey)),
            (atthasdef OR attidentity <> '')::int
        FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
        WHERE c.oid >= 16384 AND relkind IN ('r', 'p') AND attnum > 0 AND NOT attisdropped",
    sequences: Some("
        SELECT format('%I.%I', schemaname, sequencename), last_value FROM pg_sequences
        WHERE last_value IS NOT NULL"),
    advance_sequences: Some("
        SELECT json_object_agg(seqrelid, setval(seqrelid, greatest(seqstart,
            pg_sequence_last_value(seqrelid), ($1::text::json ->> seqrelid::text)::int8)))::text
        FROM pg_sequence WHERE seqincrement > 1"),
    state_besides_rows: "SELECT concat(pid, ' ', classid, ' ', objid, ' ', mode) \
        FROM pg_locks WHERE locktype = 'advisory' \
        UNION ALL SELECT concat(sequencename, ' ', last_value) FROM pg_sequences ORDER BY 1",
    set_access_mode: "SET SESSION CHARACTERISTICS AS TRANSACTION",
    begin_snapshot: &["BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT; SAVEPOINT intact"],
    // The rollback to the savepoint also releases the locks of the queries, and undoes an error.
    begin_borrowing: &[
        "SAVEPOINT rowlock",
        r#"SELECT pg_catalog.set_config(name, value, true) FROM (VALUES
            ('role', 'none'), ('search_path', '"$user", public'), ('lock_timeout', '100ms'),
            ('statement_timeout', '0'), ('client_encoding', 'UTF8'), ('DateStyle', 'ISO'),
            ('IntervalStyle', 'postgres'), ('extra_float_digits', '1')) AS setting (name, value)"#,
    ],
    end_borrowing: &["ROLLBACK TO SAVEPOINT rowlock", "RELEASE SAVEPOINT rowlock"],
    data_version: |items| {
        let version = |item| format!("SELECT count(*), sum(xmin::text::int8) FROM {item}");
        let numbered = items.iter().map(version).enumerate();
        let parts = numbered.map(|(at, sql)| format!("SELECT {at}, * FROM ({sql}) AS t"));
        Vec::from_iter(parts).join(" UNION ALL ") + " ORDER BY 1"
    },
    locked_table: Some(|pids| {
        format!(
            "SELECT relation::regclass::text FROM pg_catalog.pg_locks
            WHERE mode = 'AccessExclusiveLock' AND pid = ANY ('{{{pids}}}') AND relation IN (
                SELECT oid FROM pg_catalog.pg_class WHERE relkind IN ('r', 'p'))
                AND database = (SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database())
            ORDER BY 1 LIMIT 1"
        )
    }),
    checksums: dump::postgres::checksums,
};

#[derive(Debug)]
struct Postgres {
    harness: RefCell<PostgresHarness>,
    /// The server, if it is a temporary one.
    server: Option<Arc<PostgresServer>>,
    has_template: Cell<bool>,
    /// Whether the tables of the template database have been [truncated and
    /// refilled](rewrite_tables), so that they have the same physical layout as after a restore of
    /// their rows.
    is_rewritten: Cell<bool>,
}

pub(super) fn new(harness: PostgresHarness) -> Box<dyn Dbms> {
    Box::new(Postgres {
        server: harness.server().cloned(),
        harness: RefCell::new(harness),
        has_template: Cell::new(false),
        is_rewritten: Cell::new(false),
    })
}

impl Postgres {
    fn target(&self, created: Option<&str>) -> PostgresTarget {
        let harness = self.harness.borrow();
        let target = harness.target();
        created.map_or_else(|| target.clone(), |name| target.with_database(name))
    }
}

impl Dbms for Postgres {
    fn info(&self) -> &'static DbmsInfo {
        &INFO
    }

    fn dialect(&self) -> Dialect {
        Dialect::Postgres
    }

    fn version(&self) -> String {
        self.harness.borrow().version()
    }

    fn default_timeouts(&self) -> Option<Timeouts> {
        Some(self.harness.borrow().default_timeouts)
    }

    fn clock(&self) -> Option<&ServerClock> {
        self.server.as_ref()?.clock()
    }

    fn poolable_database(&self) -> Option<(Arc<PostgresServer>, String)> {
        let harness = self.harness.borrow();
        Some((
            Arc::clone(harness.server()?),
            harness.target().database().to_owned(),
        ))
    }

    fn connect(
        &self,
        run: &mut Execution<'_>,
        at: usize,
        statements: &[String],
    ) -> Result<DbSession, DbError> {
        let connection = &mut run.connections[at];
        let member = &run.members[connection.process];
        let version = connection.version;
        let parameters = &connection.parameters;
        let mut options = String::new();
        if member.isolation != Isolation::ReadCommitted {
            let level = member.isolation.name().replace(' ', "\\ ");
            options += &format!(" -c default_transaction_isolation={level}");
        }
        connection.settings.read_startup(parameters);
        connection.has_scaled_check = false;
        if let Some(timeout) = run.policy.deadlock_timeouts.get(connection.process)
            && self.harness.borrow().may_set_deadlock_timeout()
            && !run.policy.keeps_deadlines()
        {
            connection.has_scaled_check = true;
            options += &format!(" -c deadlock_timeout={}ms", timeout.as_millis());
        }
        if let Purpose::Transcript {
            avoids_hashing: true,
        } = run.policy.purpose
        {
            options += " -c enable_hashjoin=off -c enable_mergejoin=off -c enable_hashagg=off";
        }
        if let Some(pooler) = &run.pooler {
            // PgBouncer would refuse the options, so they are set on its server connections instead.
            connection.pooled = Some(Pooled::Unassigned);
            return DbSession::open(&pooler.target(), version, parameters, "");
        }
        connection.login = format!("{version} {parameters:?} {options}");
        let named = parameters.iter().find(|(name, _)| name == "database");
        let named = named.map_or("", |(_, value)| value);
        let created = run.database.created(&mut run.observer, named)?;
        connection.database = created.map(str::to_owned);
        let mut spare = run.database.spare_backends.borrow_mut();
        let is_alike = |(login, _): &(String, DbSession)| *login == connection.login;
        let mut backend = match spare.iter().rposition(is_alike) {
            Some(at) => spare.remove(at).1,
            None => DbSession::open(&self.target(created), version, parameters, &options)?,
        };
        let statements = statements.iter().map(String::as_str);
        for sql in member.connect.as_deref().into_iter().chain(statements) {
            connection.settings.read(sql, &[], Dialect::Postgres);
            backend.query(sql, &[])?;
        }
        // `SHOW` takes no snapshot and leaves no trace in the session.
        for name in [
            "default_transaction_isolation",
            "lock_timeout",
            "statement_timeout",
        ] {
            let result = backend.query(&format!("SHOW {name}"), &[])?;
            let value = result.scalar().map(ToString::to_string);
            connection.settings.assign(name, value.as_deref());
        }
        Ok(backend)
    }

    fn reconnect(&self, handshake: &Handshake, isolation: Isolation) -> Result<DbSession, DbError> {
        let target = self.target(None);
        let options = "-c lock_timeout=200";
        let mut backend = DbSession::open(&target, PROTOCOL_3_0, &handshake.parameters, options)?;
        // The default level must not override the startup parameters.
        if isolation != Isolation::ReadCommitted {
            let sql = format!("SET default_transaction_isolation = '{}'", isolation.name());
            backend.query(&sql, &[])?;
        }
        Ok(backend)
    }

    fn find_blockers(&self, run: &mut Execution<'_>) -> Result<Vec<(i32, Vec<i32>)>, Halt> {
        let awaited = run.connections.iter().filter(|c| run.is_awaited(c));
        let awaited: Vec<i32> = awaited.map(Connection::pid).collect();
        let known = run.connections.iter().map(Connection::pid);
        let known = known.chain(run.gate_keepers.iter().copied()).map(i64::from);
        let known = known.chain(run.pooler_backends());
        let sql = blockers_query(awaited.iter().copied().map(i64::from), known);
        let result = run.query(&sql)?;
        let pid = |value: &Value| i32::try_from(value.as_int()?).ok();
        let mut waits = Vec::new();
        for waiter in awaited {
            let row = result.rows.iter().find(|row| pid(&row[0]) == Some(waiter));
            let blockers: BTreeSet<i32> = match row.map(|row| &row[1]) {
                Some(Value::Array(all)) => all.iter().filter_map(pid).collect(),
                _ => BTreeSet::new(),
            };
            let mut blockers = Vec::from_iter(blockers);
            if blockers.is_empty() && sleeps_on_frozen_clock(run, waiter)? {
                blockers.push(0);
            }
            let connection = run.connections.iter_mut().find(|c| c.pid() == waiter);
            if let Some(running) = connection.and_then(|c| c.running.as_mut()) {
                running.blockers.clone_from(&blockers);
            }
            waits.push((waiter, blockers));
        }
        Ok(waits)
    }

    fn held_resource(&self, run: &mut Execution<'_>, at: usize) -> Result<Option<&str>, Halt> {
        let connection = &run.connections[at];
        if !connection.is_idle() {
            return Ok(Some("an open transaction"));
        }
        let pid = connection.pid();
        let sql = format!("SELECT FROM pg_locks WHERE pid = {pid} AND locktype = 'advisory'");
        Ok((!run.query(&sql)?.rows.is_empty()).then_some("an advisory lock"))
    }

    fn place(&self, connection: &mut Connection) -> Option<Place> {
        let mut place = Place::default();
        // Use `SHOW`, because it takes no snapshot. After a `SELECT`, the client could no longer
        // set the isolation level of its transaction.
        let path = connection.query_hidden("SHOW search_path").ok()?;
        for list in Statement::batch(&path.concat().concat(), Dialect::Postgres) {
            let names = list.tokens().iter().filter_map(Token::name);
            place.schemas.extend(names.map(str::to_owned));
        }
        place.database.clone_from(&connection.database);
        Some(place)
    }

    fn isolation(&self, connection: &mut Connection) -> Option<Isolation> {
        let rows = connection.query_hidden("SHOW transaction_isolation").ok()?;
        Isolation::of_setting(&rows.concat().pop()?)
    }

    /// Ends a session. If the client is an HTTP server that was started before the run, the session
    /// is instead reset and kept for reuse, as a connection pooler would do. A new backend would
    /// spend most of its time on filling its caches.
    fn close(
        &self,
        run: &mut Execution<'_>,
        at: usize,
        mut backend: DbSession,
    ) -> Result<(), Halt> {
        let mut spare = run.database.spare_backends.borrow_mut();
        let mut reset = ["ROLLBACK", "DISCARD ALL"].into_iter();
        if run.policy.startup != Startup::InRun
            && run.connections[at].is_ready()
            && spare.len() < SPARE_BACKENDS_MAX
            && reset.all(|sql| backend.query(sql, &[]).is_ok())
        {
            spare.push((run.connections[at].login.clone(), backend));
        } else {
            backend.close(STATEMENT_TIMEOUT);
        }
        if let Some(Pooled::Assigned(pid)) = run.connections[at].pooled {
            // PgBouncer closes the server connection of an unfinished transaction, but does not wait for that.
            self.terminate(run, pid)?;
        }
        Ok(())
    }

    fn terminate(&self, run: &mut Execution<'_>, pid: i32) -> Result<(), Halt> {
        run.query(&format!("SELECT pg_terminate_backend({pid}, 10000)"))?;
        Ok(())
    }

    fn connect_observer(&self, created: Option<&str>) -> Result<DbSession, DbError> {
        let target = self.target(created);
        let mut observer = DbSession::connect(&target, "observer")?;
        observer.query(&target.bypass_row_security(), &[])?;
        let sql =
            "SET lock_timeout = '100ms'; SET default_transaction_isolation = 'read committed'";
        observer.query(sql, &[])?;
        if let Some(clock) = self.clock() {
            observer.query(NO_TIMEOUTS, &[])?;
            clock.make_impatient(observer.pid).map_err(from_io)?;
        }
        Ok(observer)
    }

    fn connect_keeper(&self, run: &mut Execution<'_>) -> Result<LiveSession, DbError> {
        run.database.runtime.block_on(async {
            let keeper = self.target(None).connect().await?;
            run.gate_keepers.push(keeper.pid());
            Ok(LiveSession::from_postgres(keeper))
        })
    }

    fn skip_keys(&self, run: &mut Execution<'_>) -> Result<(), Halt> {
        let _ = run.query(KEY_GAPS);
        Ok(())
    }

    fn delays(&self, _: &mut Execution<'_>, _replaces: bool) -> Result<Vec<String>, Halt> {
        Ok(vec![POSTGRES_DELAYS.to_owned()])
    }

    fn bypass_policies(&self) -> Option<String> {
        Some(self.target(None).bypass_row_security())
    }

    fn row_security(&self) -> Option<(String, Vec<String>)> {
        let mut session = DbSession::connect(&self.target(None), "observer").ok()?;
        let tables = dump::text_rows(&mut session, SECURED_TABLES);
        session.close(Duration::from_secs(1));
        let tables = tables.ok()?;
        let role = tables.first()?[1].clone();
        let bypassed = tables.iter().filter(|row| row[2] == "0");
        Some((role, bypassed.map(|row| row[0].clone()).collect()))
    }

    fn dump(&self, observer: &mut DbSession) -> Result<String, String> {
        let harness = self.harness.borrow();
        dump::postgres::dump(observer, &harness, harness.target().database(), true)
    }

    fn dump_schema(
        &self,
        observer: &mut DbSession,
        created: Option<&str>,
    ) -> Result<String, String> {
        let harness = self.harness.borrow();
        dump::postgres::dump(observer, &harness, self.target(created).database(), false)
    }

    fn run_script(&self, _: &Runtime, text: &str) -> Result<(), Halt> {
        let target = &self.target(None);
        let session = DbSession::connect(target, "setup");
        let mut session = session.map_err(Halt::server("cannot connect for the setup"))?;
        let existing = dump::text_rows(&mut session, EXISTING_ROLES).map_err(Halt::invalid)?;
        let roles = ServerRoles {
            existing: existing.concat(),
            is_shared: self.harness.borrow().server().is_none(),
        };
        let script = psql_script::translate_on(text, &[text.to_owned()], roles);
        if let Some(problem) = script.problems.first() {
            return Err(Halt::invalid(if problem.class == ErrorClass::Unsupported {
                let feature = problem.feature();
                format!("{feature} needs psql, so pass the script to psql in a setup command")
            } else {
                format!("the setup: {problem}")
            }));
        }
        let result = script
            .messages()
            .into_iter()
            .map(|message| target.adapt(&script.sql[message]))
            .try_for_each(|sql| session.query(&sql, &[]).map(drop));
        result.map_err(|error| match error.class {
            ErrorClass::ConnectionLost => Halt::server("the setup failed")(error),
            _ => Halt::invalid(format!("the setup failed: {error}")),
        })?;
        session.close(Duration::from_secs(1));
        Ok(())
    }

    fn set_up(&self, database: &Database, setup: Setup<'_>) -> Result<(), Halt> {
        // The roles of the last setup cannot be dropped while the template has their privileges.
        let has_roles = || {
            database
                .admin
                .borrow_mut()
                .as_mut()
                .is_some_and(dump::postgres::has_roles)
        };
        if self.has_template.get() && has_roles() {
            self.drop_template(database).map_err(Halt::Error)?;
        }
        let runtime = &database.runtime;
        runtime.block_on(self.harness.borrow_mut().reset(&[]))?;
        runtime.block_on(self.harness.borrow_mut().exempt_from_policies(true))?;
        let result = setup();
        runtime.block_on(self.harness.borrow_mut().exempt_from_policies(false))?;
        result
    }

    /// Resets the database by copying a template database, or by running the setup if there is no
    /// template. Only a temporary server gets a template, because Rowlock must not create or change
    /// any other database on an existing server.
    fn reset(&self, database: &Database, setup: Setup<'_>, saves: bool) -> Result<(), Halt> {
        let name = self.target(None).database().to_owned();
        let restores_tables = &database.restores_tables;
        // The copy fails if a run has left a prepared transaction, because the database then cannot
        // be dropped. In that case `set_up` runs below, and rolls that transaction back.
        let load = |admin: &mut DbSession| copy_database(admin, TEMPLATE, &name).is_ok();
        let is_loaded =
            self.has_template.get() && database.admin.borrow_mut().as_mut().is_some_and(load);
        if !is_loaded {
            database.forget_setup().map_err(Halt::Error)?;
            self.set_up(database, setup)?;
        } else if self.is_rewritten.get() || !restores_tables.get() {
            return Ok(());
        }
        if restores_tables.get() {
            let session = database.connect_observer()?;
            restores_tables.set(rewrite_tables(session));
        }
        self.is_rewritten.set(restores_tables.get());
        if let Some(admin) = database.admin.borrow_mut().as_mut()
            && (saves || self.has_template.get())
        {
            let saved = copy_database(admin, &name, TEMPLATE);
            saved.map_err(Halt::server("cannot save the initial state"))?;
            self.has_template.set(true);
        }
        Ok(())
    }

    fn drop_template(&self, database: &Database) -> Result<(), ProxyError> {
        if let Some(admin) = database.admin.borrow_mut().as_mut()
            && self.has_template.take()
        {
            let dropped = admin.query(&format!("DROP DATABASE {TEMPLATE}"), &[]);
            dropped.map_err(|error| ProxyError::Server(error.to_string()))?;
        }
        Ok(())
    }
}

/// Returns whether the backend `pid` is in `pg_sleep`, and cannot leave it until the clock is moved.
fn sleeps_on_frozen_clock(run: &mut Execution<'_>, pid: i32) -> Result<bool, Halt> {
    let Some((clock, _)) = run.frozen_clock() else {
        return Ok(false);
    };
    if !matches!(clock.state(pid)?, ProcessState::Waiting(timers) if timers.wait_end.is_some()) {
        return Ok(false);
    }
    // Other waits with a time limit, such as that of `pg_terminate_backend`, end by themselves.
    let sql = format!("SELECT FROM pg_stat_get_activity({pid}) WHERE wait_event = 'PgSleep'");
    Ok(!run.query(&sql)?.rows.is_empty())
}

/// Replaces the database `to` with a copy of `from`, ending the sessions of both. The names need no
/// quoting.
fn copy_database(admin: &mut DbSession, from: &str, to: &str) -> Result<(), DbError> {
    let oid = |name: &str| format!("(SELECT oid FROM pg_database WHERE datname = '{name}')");
    let statements = [
        format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{from}'"),
        format!("DROP DATABASE IF EXISTS {to} WITH (FORCE)"),
        format!("CREATE DATABASE {to} TEMPLATE {from} OWNER postgres"),
        // A template does not pass on the settings of `ALTER DATABASE ... SET`.
        format!(
            "INSERT INTO pg_db_role_setting SELECT {}, setrole, setconfig \
             FROM pg_db_role_setting WHERE setdatabase = {}",
            oid(to),
            oid(from)
        ),
    ];
    statements
        .iter()
        .try_for_each(|sql| admin.query(sql, &[]).map(drop))
}
