//! Holds a statement on a real server at a preemption point.
//!
//! A server cannot be asked to pause inside a statement, so the replay adds *gates* to the schema.
//! A gate briefly takes an advisory lock that is named after the session and the point. To pause a
//! statement, another session of the replay (the *keeper*) takes that lock first.
//!
//! | Point | PostgreSQL | MySQL and MariaDB |
//! | --- | --- | --- |
//! | Before a row lock | A view that filters the table's rows through the gate, and [triggers](foreign_key_gate) for foreign keys | A trigger after the first row that is updated or deleted |
//! | Before an insert | A `BEFORE INSERT` trigger | A `BEFORE INSERT` trigger |
//! | Before changing a locked row | | `BEFORE UPDATE` and `BEFORE DELETE` triggers |
//! | Before an index entry or an exclusion check | A [partial index](super::index_gate) | |
//! | Between table locks | | A [reader of the table](super::metadata_gate) |
//!
//! A gate may hold a statement earlier or later than the simulator did, or miss it, for example
//! when a plan sorts rows before it locks them. That cannot confirm a false finding, because the
//! server's results are compared in any case. The [`split`](super::split) module handles the points
//! that need no gate, and [`table_gate`](super::table_gate) those between PostgreSQL's table
//! locks.

use std::fmt::Write as _;
use std::time::Duration;

use rowlock_model::preemption::{PausePoint, PointKind, PreemptionPoint};
use rowlock_model::schedule::SessionId;
use rowlock_model::{Dialect, QueryResult, Session, Value};
use rowlock_scenarios::harness::{HarnessError, Paused};

use super::delete_triggers::{DeleteTriggers, STORED_PROGRAMS};
use super::metadata_gate::MetadataGate;
use super::poll::poll_until;
use super::{foreign_key_gate, index_gate, with_context};
use crate::session::LiveSession;

/// The maximum time to wait until a paused session has woken up, after the lock that paused it has
/// been released.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Creates the functions that pause a statement on PostgreSQL. Each is a *gate*: it briefly takes
/// an advisory lock, so the statement waits there if Rowlock holds that lock. `pass_counted`
/// numbers its calls within one statement, so that Rowlock can stop a particular call.
///
/// A wait at a gate simulates time that the statement spends working. It therefore counts toward
/// the session's `statement_timeout`, but must not count toward its `lock_timeout`.
const POSTGRES_FUNCTIONS: &str = r"
CREATE SCHEMA rowlock_gate;
CREATE FUNCTION rowlock_gate.pass(name text) RETURNS boolean LANGUAGE plpgsql
SET lock_timeout = 0 AS $$ BEGIN
    PERFORM pg_advisory_lock_shared(-pg_backend_pid(), hashtext(name));
    RETURN pg_advisory_unlock_shared(-pg_backend_pid(), hashtext(name));
END $$;
CREATE FUNCTION rowlock_gate.row(tab oid, place tid) RETURNS boolean LANGUAGE plpgsql COST 10 AS $$
BEGIN
    RETURN rowlock_gate.pass(
        (SELECT regexp_replace(relname, '^rowlock_gated_', '') FROM pg_class WHERE oid = tab)
        || ' ' || place);
END $$;
CREATE FUNCTION rowlock_gate.pass_counted(name text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    setting text := 'rowlock.gate_' || md5(name);
    seen text[] := string_to_array(current_setting(setting, true), '|');
    n int := CASE WHEN seen[1] = statement_timestamp()::text THEN seen[2]::int + 1 ELSE 1 END;
BEGIN
    PERFORM set_config(setting, statement_timestamp() || '|' || n, false);
    RETURN rowlock_gate.pass(name || ' #' || n);
END $$;
CREATE FUNCTION rowlock_gate.counted() RETURNS trigger LANGUAGE plpgsql
    AS $$ BEGIN PERFORM rowlock_gate.pass_counted(TG_ARGV[0]); RETURN NEW; END $$;
CREATE FUNCTION rowlock_gate.entry(name text, anyelement) RETURNS boolean LANGUAGE plpgsql IMMUTABLE
    AS $$ BEGIN PERFORM rowlock_gate.pass_counted(name); RETURN false; END $$;
GRANT USAGE ON SCHEMA rowlock_gate TO PUBLIC;
";

/// A query that generates a script to rename the table `$1`, and to put a view with the old name in
/// its place. The view calls a function for each row, at which a statement can be paused before it
/// locks that row. If `$1` is a partition, the root of its partition hierarchy is replaced instead.
const POSTGRES_VIEW: &str = "
SELECT format('ALTER TABLE %1$I.%2$I RENAME TO %3$I; CREATE VIEW %1$I.%2$I AS SELECT * \
FROM %1$I.%3$I gated WHERE rowlock_gate.row(gated.tableoid, gated.ctid); \
GRANT ALL ON %1$I.%2$I TO PUBLIC', n.nspname, root.relname, 'rowlock_gated_' || root.relname)
FROM pg_class c JOIN pg_class root ON root.oid = coalesce(pg_partition_root(c.oid), c.oid)
JOIN pg_namespace n ON n.oid = root.relnamespace
WHERE c.relname = $1 AND c.relkind = 'r' AND root.relname NOT LIKE 'rowlock\\_gated\\_%'";

/// A query that generates the trigger which can pause an insert into the table `$1`. `$2` is the
/// name of the pause point. Triggers fire in the order of their names, so the `~` makes this one
/// fire after the user's triggers.
const POSTGRES_TRIGGER: &str = "
SELECT format('CREATE TRIGGER \"~rowlock_gate\" BEFORE INSERT ON %s FOR EACH ROW \
EXECUTE FUNCTION rowlock_gate.counted(%L)', oid::regclass, $2::text)
FROM pg_class WHERE relname = $1 AND relkind = 'r'";

/// A point at which one session will pause (a *closed gate*), because Rowlock's own session holds
/// the advisory lock that the statement needs there.
#[derive(Debug)]
struct ClosedGate {
    session: SessionId,
    backend: i64,
    point: PreemptionPoint,
    /// The name of the advisory lock.
    lock: String,
    /// Whether the session has reached this point, and is waiting for the advisory lock.
    is_reached: bool,
}

/// The *gates* of one run: triggers, views and indexes that Rowlock has added in order to pause
/// statements midway. A statement takes an advisory lock at each gate. Rowlock *closes* a gate by
/// holding that lock in its own session, the `keeper`, and *opens* the gate by releasing it.
#[derive(Debug)]
pub(crate) struct Gates {
    keeper: LiveSession,
    closed: Vec<ClosedGate>,
    metadata: Option<MetadataGate>,
    /// The points at which the sessions' current statements have paused so far.
    passed: Vec<(SessionId, PreemptionPoint)>,
}

/// Returns whether a statement can be paused at `point` with a *gate*, which makes it wait for a
/// lock that Rowlock holds.
pub(crate) fn has_gate(dialect: Dialect, point: &PreemptionPoint) -> bool {
    if index_gate::supports(point) {
        return dialect == Dialect::Postgres;
    }
    dialect != Dialect::Sqlite && (has_schema_gate(point) || has_metadata_gate(dialect, point))
}

/// Returns whether `point` lies between two table locks on MySQL or MariaDB. Pausing a statement
/// there needs a [`MetadataGate`].
pub(crate) fn has_metadata_gate(dialect: Dialect, point: &PreemptionPoint) -> bool {
    point.kind == PointKind::TableLock && matches!(dialect, Dialect::MySql | Dialect::MariaDb)
}

/// Returns whether a statement can be paused at `point` by adding a trigger, a view or an index to
/// the schema.
fn has_schema_gate(point: &PreemptionPoint) -> bool {
    matches!(
        point.kind,
        PointKind::Row | PointKind::Insert | PointKind::Change
    ) || index_gate::supports(point)
}

/// Returns the name of the table or index that `point` refers to, without the part that identifies
/// a row.
fn table(dialect: Dialect, point: &PreemptionPoint) -> &str {
    let object = &*point.object;
    let index = object.split_once(" (").map_or(object, |(name, _)| name);
    match (dialect, point.kind) {
        (Dialect::MySql | Dialect::MariaDb, PointKind::Row) => {
            index.rsplit_once('.').map_or(index, |(table, _)| table)
        }
        _ => index,
    }
}

/// Returns the name of the pause point that a trigger implements, such as `Insert job`. The name of
/// its advisory lock is this name followed by the number of the call within the statement.
fn counted_name(dialect: Dialect, point: &PreemptionPoint) -> String {
    format!("{:?} {}", point.kind, table(dialect, point))
}

impl Gates {
    /// Adds the triggers, views and indexes (*gates*) that can pause statements at `points` to the
    /// schema. `keeper` is the session that will hold the locks for which paused statements wait.
    /// See [`DeleteTriggers::new`] for `clients_replace`.
    pub(crate) async fn install(
        keeper: LiveSession,
        metadata: Option<MetadataGate>,
        points: &[PreemptionPoint],
        clients_replace: bool,
    ) -> Result<Gates, HarnessError> {
        let dialect = keeper.dialect();
        let mut gates = Gates {
            keeper,
            closed: Vec::new(),
            metadata,
            passed: Vec::new(),
        };
        let mut points: Vec<&PreemptionPoint> =
            points.iter().filter(|p| has_schema_gate(p)).collect();
        // Create the triggers before the views, because creating a view renames its table.
        points.sort_by_key(|point| (point.kind == PointKind::Row, counted_name(dialect, point)));
        points.dedup_by_key(|point| counted_name(dialect, point));
        if dialect == Dialect::Postgres {
            gates.run_script(POSTGRES_FUNCTIONS).await?;
            gates.run_script(foreign_key_gate::FUNCTIONS).await?;
            for point in points {
                gates.install_on_postgres(point).await?;
            }
        } else {
            let programs = gates.query(STORED_PROGRAMS, &[]).await?;
            let deletes = DeleteTriggers::new(&programs, clients_replace);
            for (number, point) in points.into_iter().enumerate() {
                let script = innodb_triggers(dialect, point, number, &deletes);
                gates.run_script(&script).await?;
            }
        }
        Ok(gates)
    }

    async fn install_on_postgres(&mut self, point: &PreemptionPoint) -> Result<(), HarnessError> {
        let table = Value::text(table(Dialect::Postgres, point));
        let name = Value::text(counted_name(Dialect::Postgres, point));
        let scripts = match point.kind {
            PointKind::Row => {
                let args = [table];
                let triggers = self.query(foreign_key_gate::TRIGGERS, &args).await?;
                for script in triggers.rows.iter().filter_map(|row| row[0].as_str()) {
                    self.run_script(script).await?;
                }
                self.query(POSTGRES_VIEW, &args).await?
            }
            _ if index_gate::supports(point) => {
                let checks = Value::Bool(point.kind == PointKind::ExclusionCheck);
                let args = [table, name, checks];
                self.query(index_gate::STATEMENTS, &args).await?
            }
            _ => self.query(POSTGRES_TRIGGER, &[table, name]).await?,
        };
        for script in scripts.rows.iter().filter_map(|row| row[0].as_str()) {
            self.run_script(script).await?;
        }
        Ok(())
    }

    async fn run_script(&mut self, script: &str) -> Result<(), HarnessError> {
        match self.keeper.batch_execute(script).await.map(|b| b.error) {
            Ok(None) => Ok(()),
            Ok(Some(error)) | Err(error) => Err(HarnessError::cannot_force(format!(
                "the statement cannot be paused on this schema: {error}"
            ))),
        }
    }

    async fn query(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, HarnessError> {
        let result = self.keeper.execute(sql, args).await;
        result.map_err(with_context(
            "Rowlock's own session for pausing statements failed",
        ))
    }

    /// Takes, releases or examines the advisory lock that pauses a session, as `function` selects.
    /// `at` is an index into `closed`. Returns the result of the server's function as a boolean.
    async fn call(&mut self, function: LockFunction, at: usize) -> Result<bool, HarnessError> {
        let ClosedGate { backend, lock, .. } = &self.closed[at];
        let id = *backend;
        let name = [Value::text(lock.as_str())];
        let sql = match self.keeper.dialect() {
            Dialect::Postgres => {
                let key = format!("-{id}, hashtext($1)");
                match function {
                    LockFunction::Close => format!("pg_try_advisory_lock({key})"),
                    LockFunction::Open => format!("pg_advisory_unlock({key})"),
                    LockFunction::IsReached => {
                        format!("pg_backend_pid() = ANY (pg_blocking_pids({id})) AND $1 <> ''")
                    }
                }
            }
            _ => {
                let lock = format!("CONCAT('rowlock ', {id}, ' ', CRC32(?))");
                match function {
                    LockFunction::Close => format!("GET_LOCK({lock}, 0)"),
                    LockFunction::Open => format!("RELEASE_LOCK({lock})"),
                    LockFunction::IsReached => {
                        format!("IS_USED_LOCK(CONCAT({lock}, ' reached')) IS NOT NULL")
                    }
                }
            }
        };
        let result = self.query(&format!("SELECT {sql}"), &name).await?;
        Ok(matches!(
            result.scalar(),
            Some(Value::Bool(true) | Value::Int(1))
        ))
    }

    /// Forgets the points at which the session's previous statement has paused, because the session
    /// is starting a new statement.
    pub(crate) fn begin_statement(&mut self, session: SessionId) {
        self.passed.retain(|(other, _)| *other != session);
    }

    /// Arranges for statements to pause at the `selected` points, each of which is given with its
    /// session and backend ID. This cancels all pauses that were selected earlier, except those at
    /// which a session is already waiting.
    pub(crate) async fn select(
        &mut self,
        selected: &[(SessionId, i64, &PreemptionPoint)],
    ) -> Result<(), HarnessError> {
        for at in (0..self.closed.len()).rev() {
            if !self.closed[at].is_reached {
                self.call(LockFunction::Open, at).await?;
                self.closed.remove(at);
            }
        }
        if let Some(gate) = &mut self.metadata {
            gate.select(selected).await?;
        }
        for (session, backend, point) in selected.iter().filter(|(.., p)| has_schema_gate(p)) {
            self.closed.push(ClosedGate {
                session: *session,
                backend: *backend,
                point: (*point).clone(),
                lock: self.lock_name(*session, point),
                is_reached: false,
            });
            self.call(LockFunction::Close, self.closed.len() - 1)
                .await?;
        }
        Ok(())
    }

    fn lock_name(&self, session: SessionId, point: &PreemptionPoint) -> String {
        let dialect = self.keeper.dialect();
        if dialect == Dialect::Postgres && point.kind == PointKind::Row {
            return point.object.to_string();
        }
        // `occurrence` counts within one step of the schedule, which ends at a pause, but the
        // trigger counts from the start of the statement. So add the occurrences of the statement's
        // earlier pauses.
        let name = counted_name(dialect, point);
        let earlier = self
            .passed
            .iter()
            .filter(|(other, earlier)| *other == session && counted_name(dialect, earlier) == name);
        let earlier: u16 = earlier.map(|(_, point)| point.occurrence).sum();
        format!("{name} #{}", earlier + point.occurrence)
    }

    /// Returns the sessions whose statements are paused, because they wait for a lock that Rowlock
    /// holds for that purpose.
    pub(crate) async fn paused(&mut self) -> Result<Vec<Paused>, HarnessError> {
        let mut paused: Vec<Paused> = Vec::new();
        if let Some(gate) = &mut self.metadata {
            paused.extend(gate.paused().await?);
        }
        for at in 0..self.closed.len() {
            let session = self.closed[at].session;
            if paused.iter().any(|earlier| earlier.session == session) {
                continue;
            }
            if !self.closed[at].is_reached && self.call(LockFunction::IsReached, at).await? {
                self.closed[at].is_reached = true;
                self.passed.push((session, self.closed[at].point.clone()));
            }
            if self.closed[at].is_reached {
                let before = PausePoint::Preemption(self.closed[at].point.clone());
                paused.push(Paused { session, before });
            }
        }
        Ok(paused)
    }

    /// Lets the paused statement of a session continue, by releasing the lock for which it waits.
    /// Returns whether the session was paused.
    pub(crate) async fn open(&mut self, session: SessionId) -> Result<bool, HarnessError> {
        if let Some(gate) = &mut self.metadata
            && gate.open(session).await?
        {
            return Ok(true);
        }
        let is_waiting = |gate: &ClosedGate| gate.session == session && gate.is_reached;
        let Some(at) = self.closed.iter().position(is_waiting) else {
            return Ok(false);
        };
        self.call(LockFunction::Open, at).await?;
        if self.keeper.dialect() != Dialect::Postgres {
            // MySQL reports the session as blocked until it has actually woken up.
            let has_left = async || Ok(!self.call(LockFunction::IsReached, at).await?);
            poll_until(LEAVE_TIMEOUT, has_left).await?;
        }
        self.closed.remove(at);
        Ok(true)
    }
}

/// An operation on the advisory lock that pauses a statement. `Close` takes the lock, `Open`
/// releases it, and `IsReached` asks whether the statement is waiting for it.
#[derive(Clone, Copy)]
enum LockFunction {
    Close,
    Open,
    IsReached,
}

/// Returns the script that creates the triggers which can pause a statement at `point` on MySQL or
/// MariaDB. `number` makes the names of the triggers and of their variables unique.
fn innodb_triggers(
    dialect: Dialect,
    point: &PreemptionPoint,
    number: usize,
    deletes: &DeleteTriggers,
) -> String {
    let (timing, events) = match point.kind {
        PointKind::Insert => ("BEFORE", &["INSERT"][..]),
        PointKind::Change => ("BEFORE", deletes.events(table(dialect, point))),
        _ => ("AFTER", deletes.events(table(dialect, point))),
    };
    let table = table(dialect, point).replace('`', "``");
    let name = counted_name(dialect, point).replace('\'', "''");
    let count = format!("@rowlock_count_{number}");
    let start = format!("@rowlock_start_{number}");
    let mut script = String::new();
    for (at, event) in events.iter().enumerate() {
        let _ = write!(
            script,
            "CREATE TRIGGER rowlock_gate_{number}_{at} {timing} {event} ON `{table}` FOR EACH ROW BEGIN
                DECLARE gate VARCHAR(64);
                SET {count} = IF({start} <=> CONCAT(NOW(6)), {count} + 1, 1), {start} = CONCAT(NOW(6));
                SET gate = CONCAT('rowlock ', CONNECTION_ID(), ' ', CRC32(CONCAT('{name} #', {count})));
                IF IS_USED_LOCK(gate) IS NOT NULL THEN
                    DO GET_LOCK(CONCAT(gate, ' reached'), 0), GET_LOCK(gate, 3600);
                    DO RELEASE_LOCK(gate), RELEASE_LOCK(CONCAT(gate, ' reached'));
                END IF;
            END;"
        );
    }
    script
}
