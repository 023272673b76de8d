//! Implements row granularity on a live PostgreSQL server by pausing statements before they lock a
//! row.
//!
//! The server cannot pause between two row locks of a statement, so the replay inserts an obstacle.
//! After setup, each table at which the schedule pauses is moved to a separate schema and replaced
//! by a view that filters rows through a volatile function, the *gate*. The planner evaluates the
//! gate after all other predicates on the table, so it is called for exactly the rows that the
//! statement is about to lock, in order. The gate waits for an advisory lock held by a session of
//! the replay (the *keeper*), which lets one row through at a time.
//!
//! This works when rows flow from the scan directly into the node that locks them. It does not work
//! when they are materialized first (by a sort or a hash), or for locks that do not come from a
//! scan of the statement (foreign key checks, `ON CONFLICT`). In those cases the replay fails with
//! an explanation.

use std::fmt::Write as _;

use rowlock_model::schedule::{SessionId, Statement};
use rowlock_model::{Session, Value};
use rowlock_scenarios::harness::{HarnessError, PausePlan, Paused};

use super::{harness_error, with_context};
use crate::postgres::{PostgresConn, PostgresTarget};
use crate::session::{DriverConnection, LiveSession};

/// The first half of a gate's advisory key. The second half is twice the session number, plus one
/// for every second row.
const GATE: i64 = 1_380_000_000;
/// The base of the advisory key with which a session publishes the row at which it is paused. The
/// first half is this value plus 64 times the session number plus the table number. The second half
/// is the row's `ctid`.
const MARK: i64 = 1_380_010_000;
/// The maximum number of gated tables.
const MAX_TABLES: usize = 64;

/// The plan nodes that consume all their input before returning the first row.
const MATERIALIZING_NODES: [&str; 9] = [
    "Sort",
    "Incremental Sort",
    "Hash",
    "HashAggregate",
    "Aggregate",
    "GroupAggregate",
    "Materialize",
    "Memoize",
    "Unique",
];

/// The gates of one run.
#[derive(Debug)]
pub(super) struct Gates {
    plan: PausePlan,
    lock_holder: PostgresConn,
    /// The number of rows that each session's current statement has been allowed to pass.
    passes: Vec<u32>,
}

impl Gates {
    /// Installs gates on the tables listed in `plan`.
    pub(super) async fn install(
        target: &PostgresTarget,
        plan: &PausePlan,
    ) -> Result<Gates, HarnessError> {
        let mut lock_holder = target
            .with_application_name("rowlock keeper")
            .connect()
            .await
            .map_err(with_context("the gate keeper cannot connect"))?;
        if plan.tables.len() > MAX_TABLES {
            return Err(harness_error("too many gated tables"));
        }
        let mut script = format!("CREATE SCHEMA rowlock_gated;\n{}", gate_function());
        for (number, table) in plan.tables.iter().enumerate() {
            let (columns, key) = columns_and_key(&mut lock_holder, table).await?;
            let name = quoted(table);
            let _ = write!(
                script,
                "ALTER TABLE public.{name} SET SCHEMA rowlock_gated;\n\
                 CREATE VIEW public.{name} AS SELECT {columns} FROM rowlock_gated.{name} AS gated \
                 WHERE rowlock_gated.gate({number}, gated.ctid, gated.xmax, ({key})::text);\n"
            );
        }
        let batch = lock_holder.batch_execute(&script).await;
        match batch.map(|batch| batch.error) {
            Ok(None) => {}
            Ok(Some(error)) | Err(error) => {
                return Err(with_context("cannot install gates on the tables")(error));
            }
        }
        let mut gates = Gates {
            plan: plan.clone(),
            lock_holder,
            passes: Vec::new(),
        };
        for statement in &plan.statements {
            gates.check_plan(&statement.sql).await?;
        }
        Ok(gates)
    }

    /// Configures a newly connected session for the gates.
    pub(super) async fn configure_session(
        &mut self,
        id: SessionId,
        session: &mut LiveSession,
    ) -> Result<(), HarnessError> {
        let number = usize::from(id.0);
        let sql = format!(
            "SET search_path = public, rowlock_gated; SET rowlock.gate = '{number}'; \
             SET rowlock.passed = 'off'"
        );
        let batch = session.batch_execute(&sql).await;
        match batch.map(|batch| batch.error) {
            Ok(None) => {}
            Ok(Some(error)) | Err(error) => {
                return Err(with_context("cannot configure the session for the gates")(
                    error,
                ));
            }
        }
        if self.passes.len() <= number {
            self.passes.resize(number + 1, 0);
        }
        for odd in 0..2 {
            self.call_lock_function(number, odd, "pg_advisory_lock")
                .await?;
        }
        Ok(())
    }

    async fn call_lock_function(
        &mut self,
        number: usize,
        odd: u32,
        function: &str,
    ) -> Result<(), HarnessError> {
        let sql = format!("SELECT {function}({GATE}, {})", number as u32 * 2 + odd);
        self.lock_holder
            .execute(&sql, &[])
            .await
            .map_err(with_context("the gate keeper's connection was lost"))?;
        Ok(())
    }

    /// Before a statement is sent, closes the gates on the tables whose rows it locks and opens all
    /// others.
    pub(super) async fn prepare(
        &mut self,
        id: SessionId,
        session: &mut LiveSession,
        statement: &Statement,
    ) {
        let planned = self.plan.statements.iter();
        let planned = planned.into_iter().find(|p| *p.sql == *statement.sql);
        let sql = match planned {
            None => "SET rowlock.passed = 'off'".to_owned(),
            Some(planned) => {
                let numbers: Vec<String> = planned
                    .tables
                    .iter()
                    .filter_map(|table| self.plan.tables.iter().position(|t| t == table))
                    .map(|number| number.to_string())
                    .collect();
                format!(
                    "SET rowlock.passed = ''; SET rowlock.tables = ',{},'",
                    numbers.join(",")
                )
            }
        };
        self.passes[usize::from(id.0)] = 0;
        // In an aborted transaction this fails, as will the statement itself.
        let _ = session.batch_execute(&sql).await;
    }

    /// Lets a session pass its gate once.
    pub(super) async fn pass(&mut self, id: SessionId) -> Result<(), HarnessError> {
        let number = usize::from(id.0);
        let odd = self.passes[number] % 2;
        self.passes[number] += 1;
        // The session acquires the lock and releases it immediately. Locking it again closes the
        // gate.
        self.call_lock_function(number, odd, "pg_advisory_unlock")
            .await?;
        self.call_lock_function(number, odd, "pg_advisory_lock")
            .await
    }

    /// Rejects a statement whose plan materializes rows before locking them.
    async fn check_plan(&mut self, sql: &str) -> Result<(), HarnessError> {
        if sql.contains("$1") {
            // The plan depends on the arguments, so any problem will show up during the run.
            return Ok(());
        }
        let explain = format!("EXPLAIN (COSTS OFF) {sql}");
        let Ok(result) = self.lock_holder.execute(&explain, &[]).await else {
            // The statement cannot be planned here, perhaps because it needs a session setting.
            return Ok(());
        };
        let lines: Vec<&str> = result
            .rows
            .iter()
            .filter_map(|row| row[0].as_str())
            .collect();
        match find_materializing_node(&lines) {
            None => Ok(()),
            Some(node) => Err(harness_error(format!(
                "cannot replay at row granularity: the server's plan for `{sql}` \
                 materializes the rows ({node}) before locking them, so the statement \
                 cannot be paused between row locks"
            ))),
        }
    }
}

/// Finds a node in `EXPLAIN` output that materializes rows between a gate and the node that locks
/// them.
fn find_materializing_node<'a>(lines: &[&'a str]) -> Option<&'a str> {
    // The indentation and name of each ancestor of the current line.
    let mut above: Vec<(usize, &str)> = Vec::new();
    for line in lines {
        let indent = line.len() - line.trim_start().len();
        let text = line.trim_start();
        let is_detail = text.contains("Filter:") && text.contains("gate(");
        if is_detail {
            let stops = above.iter().rposition(|(_, node)| is_locking_node(node))?;
            let found = above[stops..].iter().find(|(_, node)| {
                let name = node.split(" on ").next().unwrap_or(node).trim();
                MATERIALIZING_NODES.contains(&name)
            });
            if let Some((_, node)) = found {
                return Some(node);
            }
            continue;
        }
        let is_node = text.starts_with("->") || above.is_empty();
        if is_node {
            above.retain(|(other, _)| *other < indent);
            above.push((indent, text.trim_start_matches("->").trim()));
        }
    }
    None
}

fn is_locking_node(node: &str) -> bool {
    ["LockRows", "Update", "Delete"]
        .iter()
        .any(|name| node.starts_with(name))
}

/// Returns the column list and the primary key of a table as SQL fragments.
async fn columns_and_key(
    lock_holder: &mut PostgresConn,
    table: &str,
) -> Result<(String, String), HarnessError> {
    let sql = "SELECT string_agg('gated.' || quote_ident(a.attname), ', ' ORDER BY a.attnum), \
               (SELECT string_agg('gated.' || quote_ident(k.attname), ', ' ORDER BY k.attnum) \
                FROM pg_index i JOIN pg_attribute k ON k.attrelid = i.indrelid \
                AND k.attnum = ANY (i.indkey) WHERE i.indrelid = c.oid AND i.indisprimary) \
               FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid \
               WHERE c.relnamespace = 'public'::regnamespace AND c.relkind = 'r' AND c.relname = $1 \
               AND a.attnum > 0 AND NOT a.attisdropped GROUP BY c.oid";
    let result = lock_holder
        .execute(sql, &[Value::text(table)])
        .await
        .map_err(with_context("cannot look up the table"))?;
    let Some(row) = result.rows.first() else {
        return Err(harness_error(format!(
            "cannot replay at row granularity: there is no ordinary table `{table}`"
        )));
    };
    match (row[0].as_str(), row[1].as_str()) {
        (Some(columns), Some(key)) => Ok((columns.to_owned(), format!("ROW({key})"))),
        _ => Err(harness_error(format!(
            "cannot replay at row granularity: table `{table}` has no primary key to \
             identify its rows"
        ))),
    }
}

/// Returns the definition of the gate function. It pauses once per row and statement, unless the
/// transaction already holds the row's lock.
fn gate_function() -> String {
    format!(
        r"CREATE FUNCTION rowlock_gated.gate(tab int, place tid, locker xid, key text) RETURNS boolean
LANGUAGE plpgsql VOLATILE COST 10 AS $gate$
DECLARE
    passed text := current_setting('rowlock.passed', true);
    mark text := '|' || tab || ':' || key || '|';
    spot point := place::text::point;
    me int;
    odd int;
    at int;
BEGIN
    IF passed IS NULL OR passed = 'off' OR position(mark IN passed) > 0
        OR position(',' || tab || ',' IN current_setting('rowlock.tables')) = 0
        OR locker = pg_current_xact_id_if_assigned()::xid
    THEN
        RETURN true;
    END IF;
    me := current_setting('rowlock.gate')::int;
    odd := (length(passed) - length(replace(passed, '|', ''))) / 2 % 2;
    PERFORM set_config('rowlock.passed', passed || mark, false);
    at := (spot[0]::int << 16) | spot[1]::int;
    PERFORM pg_advisory_lock({MARK} + me * {MAX_TABLES} + tab, at);
    PERFORM pg_advisory_lock({GATE}, me * 2 + odd);
    PERFORM pg_advisory_unlock({GATE}, me * 2 + odd);
    PERFORM pg_advisory_unlock({MARK} + me * {MAX_TABLES} + tab, at);
    RETURN true;
END
$gate$;
"
    )
}

/// Returns a query for the sessions paused at their gates: the process ID, the table number and the
/// row's `ctid`.
pub(super) fn paused_sessions_query() -> String {
    format!(
        "SELECT g.pid, (m.classid::bigint - {MARK}) % {MAX_TABLES}, \
         m.objid::bigint >> 16, m.objid::bigint & 65535 \
         FROM pg_locks g JOIN pg_locks m ON m.pid = g.pid AND m.granted \
         AND m.locktype = 'advisory' AND m.objsubid = 2 AND m.classid::bigint >= {MARK} \
         AND m.classid::bigint < {MARK} + 256 * {MAX_TABLES} \
         WHERE NOT g.granted AND g.locktype = 'advisory' AND g.objsubid = 2 \
         AND g.classid::bigint = {GATE} \
         AND g.database = (SELECT oid FROM pg_database WHERE datname = current_database()) ORDER BY 1"
    )
}

/// Converts a row of [`paused_sessions_query`] to the position at which a session is paused.
pub(super) fn parse_paused(
    row: &[Value],
    all: &[(SessionId, i64)],
    gates: &Gates,
) -> Option<Paused> {
    let pid = row[0].as_int()?;
    let (session, _) = all.iter().find(|(_, p)| *p == pid)?;
    let table = gates
        .plan
        .tables
        .get(usize::try_from(row[1].as_int()?).ok()?)?;
    Some(Paused {
        session: *session,
        before: format!("{table} ({},{})", row[2], row[3]),
    })
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sort_between_scan_and_lock_materializes_rows() {
        let plan = [
            "LockRows",
            "  ->  Sort",
            "        Sort Key: gated.id",
            "        ->  Seq Scan on account gated",
            "              Filter: rowlock_gated.gate(0, ctid, xmax, (ROW(id))::text)",
        ];
        assert_eq!(find_materializing_node(&plan), Some("Sort"));
    }

    #[test]
    fn nested_loop_does_not_materialize_rows() {
        let plan = [
            "Update on account gated",
            "  ->  Nested Loop",
            "        ->  Values Scan on \"*VALUES*\"",
            "        ->  Index Scan using account_pkey on account gated",
            "              Index Cond: (id = \"*VALUES*\".column1)",
            "              Filter: rowlock_gated.gate(0, ctid, xmax, (ROW(id))::text)",
        ];
        assert_eq!(find_materializing_node(&plan), None);
    }
}
