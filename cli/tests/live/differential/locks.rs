//! Compares the relation locks of statements with `pg_locks` on a live server.
//!
//! Each statement runs in a transaction that is rolled back. To reveal the order of its locks, it
//! runs again while other sessions hold its tables, and release each one once it waits for it. The
//! queries are also compared as cached statements. Relations that the statement creates are ignored,
//! because no other session can see them.

use std::collections::{BTreeMap, BTreeSet};

use libtest_mimic::Failed;
use rowlock_embedded::Value;
use rowlock_model::schedule::{SessionId, Statement};
use rowlock_scenarios::harness::{Completion, StatementResult};

use super::Server;
use super::pair::Side;

const SETUP: &str = include_str!("locks-setup.sql");
const QUERIES: &str = include_str!("locks-queries.sql");
const COMMANDS: &str = include_str!("locks-commands.sql");

/// A lock, as the name of the relation and the mode.
type Lock = (String, String);

/// A database with a session that runs the statements, and sessions that block it.
struct LockFixture {
    /// The database, with the session that reads `pg_locks`.
    side: Side,
    worker: SessionId,
    /// The query for the locks of the worker.
    query: String,
    /// The name and `relkind` of each relation of the setup, by OID.
    relations: BTreeMap<String, (String, String)>,
    blockers: Vec<SessionId>,
}

fn text(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

impl LockFixture {
    fn new(mut side: Side) -> Result<LockFixture, Failed> {
        let worker = side.session;
        let pid = text(&side.execute("SELECT pg_backend_pid()")??.rows[0][0]);
        side.session = side.harness.connect("observer", None)?;
        let relations = side.execute(
            "SELECT oid::int8, relname::text, relkind::text FROM pg_class \
             WHERE relnamespace = 'public'::regnamespace",
        )??;
        let relations = relations.rows.iter();
        Ok(LockFixture {
            side,
            worker,
            query: format!(
                "SELECT relation::int8, mode, granted FROM pg_locks \
                 WHERE pid = {pid} AND locktype = 'relation'"
            ),
            relations: relations
                .map(|r| (text(&r[0]), (text(&r[1]), text(&r[2]))))
                .collect(),
            blockers: Vec::new(),
        })
    }

    /// Sends statements, which must not fail. Returns whether the worker has finished.
    fn send(&mut self, session: SessionId, sql: &str) -> Result<bool, Failed> {
        self.side.harness.send(session, &Statement::batch(sql))?;
        let completions = self.side.harness.settle(None)?;
        for Completion { result, .. } in &completions {
            let error = match result {
                StatementResult::Batch(Ok(batch)) => batch.error.as_ref(),
                StatementResult::Batch(Err(error)) | StatementResult::Exec(Err(error)) => {
                    Some(error)
                }
                StatementResult::Exec(Ok(_)) => None,
            };
            if let Some(error) = error {
                return Err(format!("`{sql}` failed: {error}").into());
            }
        }
        Ok(completions.iter().any(|done| done.session == self.worker))
    }

    /// Returns the locks that the worker holds, and the one that it waits for.
    fn locks(&mut self) -> Result<(BTreeSet<Lock>, Option<Lock>), Failed> {
        let mut held = BTreeSet::new();
        let mut awaited = None;
        for row in self.side.execute(&self.query)??.rows.iter() {
            if let Some((name, _)) = self.relations.get(&text(&row[0])) {
                let lock = (name.clone(), text(&row[1]));
                if row[2] == Value::Bool(true) {
                    held.insert(lock);
                } else {
                    awaited = Some(lock);
                }
            }
        }
        Ok((held, awaited))
    }

    fn is_kind(&self, relation: &str, kinds: &[&str]) -> bool {
        self.relations
            .values()
            .any(|(name, kind)| name == relation && kinds.contains(&&**kind))
    }

    /// Returns the locks that `sql` holds at its end.
    fn final_locks(&mut self, sql: &str) -> Result<BTreeSet<Lock>, Failed> {
        self.send(self.worker, &format!("BEGIN; {sql}"))?;
        let (held, _) = self.locks()?;
        self.send(self.worker, "ROLLBACK")?;
        Ok(held)
    }

    /// Describes the waits of `sql` for sessions that hold `tables` in `mode`. Views cannot be
    /// locked alone, so each wait lists those that are held.
    fn waits(&mut self, sql: &str, tables: &[&str], mode: &str) -> Result<Vec<String>, Failed> {
        let mut holders = BTreeMap::new();
        for (at, table) in tables.iter().enumerate() {
            if at == self.blockers.len() {
                let label = format!("blocker{at}");
                self.blockers.push(self.side.harness.connect(&label, None)?);
            }
            let lock = format!("BEGIN; LOCK TABLE ONLY {table} IN {mode} MODE");
            self.send(self.blockers[at], &lock)?;
            holders.insert(*table, self.blockers[at]);
        }
        let mut waits = Vec::new();
        let mut is_done = self.send(self.worker, &format!("BEGIN; {sql}"))?;
        while !is_done {
            let (held, awaited) = self.locks()?;
            let (table, mode) = awaited.ok_or("the statement waits for no table")?;
            let names = held.iter().map(|(name, _)| name);
            let views: BTreeSet<_> = names.filter(|name| self.is_kind(name, &["v"])).collect();
            waits.push(format!("{table} {mode} {views:?}"));
            let holder = holders.remove(&*table).ok_or("the table has no holder")?;
            is_done = self.send(holder, "ROLLBACK")?;
        }
        for session in holders.into_values().chain([self.worker]) {
            self.send(session, "ROLLBACK")?;
        }
        Ok(waits)
    }

    /// Describes the locks of a statement, as lines that each start with their subject.
    fn describe(&mut self, sql: &str, is_query: bool) -> Result<BTreeSet<String>, Failed> {
        let held = self.final_locks(sql)?;
        let mut lines: BTreeSet<_> = held.iter().map(|lock| format!("holds {lock:?}")).collect();
        let mut tables: Vec<&str> = held.iter().map(|(name, _)| &**name).collect();
        tables.retain(|name| self.is_kind(name, &["r", "p"]));
        tables.dedup();
        if tables.len() < 2 && !is_query {
            return Ok(lines);
        }
        let first = self.waits(
            &format!("DISCARD PLANS; {sql}"),
            &tables,
            "ACCESS EXCLUSIVE",
        )?;
        lines.insert(format!("first execution waits for {first:?}"));
        if is_query {
            let prepare = format!("DEALLOCATE ALL; PREPARE cached AS {sql}");
            self.send(self.worker, &prepare)?;
            self.send(self.worker, "BEGIN; EXECUTE cached; ROLLBACK")?;
            let cached = self.waits("EXECUTE cached", &tables, "ACCESS EXCLUSIVE")?;
            lines.insert(format!("cached statement waits for {cached:?}"));
        } else if sql.contains("TACH PARTITION") {
            // These commands upgrade their locks.
            let upgrades = self.waits(sql, &tables, "ACCESS SHARE")?;
            lines.insert(format!("readers delay it at {upgrades:?}"));
        }
        Ok(lines)
    }
}

/// Fails if the locks of any statement differ.
pub(super) fn compare(server: Server) -> Result<(), Failed> {
    let pair = server.pair(SETUP)?;
    let mut real = LockFixture::new(pair.real)?;
    let mut simulated = LockFixture::new(pair.simulated)?;
    let queries = QUERIES.lines().map(|sql| (sql, true));
    let mut differences = Vec::new();
    for (sql, is_query) in queries.chain(COMMANDS.lines().map(|sql| (sql, false))) {
        let expected = real.describe(sql, is_query)?;
        let found = simulated.describe(sql, is_query).or_else(|error| {
            simulated = LockFixture::new(Side::new(Box::new(server.simulated()), SETUP)?)?;
            Ok::<_, Failed>(BTreeSet::from([format!("{error:?}")]))
        })?;
        if expected != found {
            differences.push(sql.to_owned());
            let missing = expected.difference(&found);
            differences.extend(missing.map(|line| format!("  server:    {line}")));
            let extra = found.difference(&expected);
            differences.extend(extra.map(|line| format!("  simulator: {line}")));
        }
    }
    if differences.is_empty() {
        Ok(())
    } else {
        Err(differences.join("\n").into())
    }
}
