//! Finds the statements that can race with another process while they run.
//!
//! The proxy cannot pause a statement in the middle. That hides no race in a transaction block,
//! whose commit is a step of its own, or for a write that depends only on the rows that it locks.
//! But if one statement queries a table, writes and commits, another process can act between its
//! query and its commit. That can matter only if each of the two processes writes a table that the
//! other depends on. Another process can also act between two table locks of one statement, if they
//! are strong enough to block it. The search cannot explore these races, so it reports them as not
//! covered.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::Dialect;
use rowlock_model::sql_text::Token::{self, Symbol};
use rowlock_model::sql_text::{Statement, fold, tokenize};

use super::catalog::Catalog;
use crate::client::DbSession;

/// Whether two workers could race inside the statement with which they claim a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClaimRace {
    /// They could not. For example, the claim locks the row that it reads, or is part of a transaction block.
    Impossible,
    /// The statement, or a function that it calls, reads this table without a lock and then writes it.
    InTable(Arc<str>),
    /// The statement reads this table without a row lock, and then takes an advisory lock. Another worker can finish the
    /// job and release that lock after the statement has taken its snapshot.
    BeforeAdvisoryLock(Arc<str>),
    /// The statement calls a function that builds its SQL when it runs.
    DynamicSql,
    /// No run has reached the claim, or the catalog does not show what its statements do.
    Unknown,
}

/// Returns how two workers could race inside a claim, according to the catalog that `session` reads. The claim is one of
/// the `writes`, which have committed changes, or one of the `queries`, which have only returned rows.
pub(crate) fn find_claim_race(
    session: &mut DbSession,
    dialect: Dialect,
    writes: &BTreeSet<Arc<str>>,
    queries: &BTreeSet<Arc<str>>,
) -> ClaimRace {
    let Some(catalog) = Catalog::load(session, dialect).filter(|it| !it.is_opaque) else {
        return ClaimRace::Unknown;
    };
    let in_write = writes.iter().find_map(|sql| catalog.race_in_write(sql));
    let mut requests = writes.iter().chain(queries);
    in_write
        .or_else(|| requests.find_map(|sql| catalog.race_before_advisory_lock(sql)))
        .unwrap_or(ClaimRace::Impossible)
}

/// The kind of access of a statement to a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    /// The name occurs in the statement, but not in a position that reads or writes a table.
    #[default]
    Named,
    Query,
    /// It queries the table with `FOR UPDATE`.
    Lock,
    Insert,
    /// It updates the row with which an insert conflicts.
    Upsert,
    /// It updates or deletes rows.
    Change,
}

/// The tables that some statements use, each with the ways in which they use it, such as querying
/// or inserting.
#[derive(Clone, Debug, Default)]
pub(super) struct Roles(BTreeSet<(Arc<str>, Role)>);

impl Roles {
    pub(super) fn merge(&mut self, other: &Roles) {
        self.0.extend(other.0.iter().cloned());
    }

    /// Returns the names of the tables and other objects that the statements use in any way other
    /// than inserting into them. The statements may scan those tables.
    pub(super) fn scanned(&self) -> impl Iterator<Item = &Arc<str>> {
        self.0
            .iter()
            .filter_map(|(name, role)| (*role != Role::Insert).then_some(name))
    }

    fn has(&self, table: &Arc<str>, roles: &[Role]) -> bool {
        roles
            .iter()
            .any(|role| self.0.contains(&(Arc::clone(table), *role)))
    }

    /// Checks whether a single statement with these accesses can race, in the middle of its
    /// execution, with a process that has the accesses `other`. That requires that `other` writes a
    /// table that the statement reads, and also depends on a table that the statement writes.
    /// Returns the table that the statement reads.
    pub(super) fn race_with(&self, other: &Roles) -> Option<&Arc<str>> {
        use Role::{Change, Insert, Lock, Query, Upsert};
        let tables = || self.0.iter().map(|(table, _)| table);
        // A locking read or an update normally protects what it has read. But a row that does not
        // exist cannot be locked, so these count as unprotected reads if the statement also inserts
        // into that table.
        let reads =
            |t| self.has(t, &[Query]) || (self.has(t, &[Lock, Change]) && self.has(t, &[Insert]));
        let is_observed =
            |t| self.has(t, &[Insert, Change]) && other.has(t, &[Query, Lock, Upsert, Change]);
        let read = tables().find(|t| reads(t) && other.has(t, &[Insert, Change]));
        read.filter(|_| tables().any(is_observed))
    }
}

/// Returns whether a statement may take several table or index locks that block the writes of other
/// sessions, or upgrade such a lock. Another session can act between those locks. A `CREATE` that
/// refers to no other table takes at most one such lock, so it does not count.
pub(super) fn takes_strong_locks(statement: &Statement<'_>) -> bool {
    if statement.is(0, &["create"]) {
        let links = ["references", "partition", "inherits", "replace"];
        // A concurrent build waits for the locks of other transactions while it holds its table.
        // MySQL builds every index in that way.
        return statement.has_phrase(&["index", "concurrently"])
            || (statement.dialect() != Dialect::Postgres
                && (1..=2).any(|at| statement.is(at, &["index"])))
            || links.iter().any(|word| statement.has_phrase(&[word]));
    }
    statement.has_schema_change()
        || statement.is(0, &["truncate", "lock", "cluster", "refresh", "optimize"])
}

/// Returns each identifier in some SQL with the kind of access that its position implies, on the
/// assumption that it names a table. For example, a name after `FROM` is queried. The caller
/// discards the names that are not in the catalog.
fn scan(tokens: &[Token]) -> Vec<(&str, Role)> {
    let word = |at: usize, back: usize| tokens[at.checked_sub(back)?].word();
    let mut names: Vec<(&str, Role)> = Vec::new();
    // The role of the next names, and the indexes of those that the innermost query reads.
    let mut role = Role::Named;
    let mut queried = Vec::<usize>::new();
    let mut outer = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        let next = tokens.get(at + 1);
        match (token, token.word().unwrap_or_default()) {
            (Symbol('('), _) => {
                outer.push((role, std::mem::take(&mut queried)));
                role = if role == Role::Query {
                    role
                } else {
                    Role::Named
                };
            }
            (Symbol(')'), _) => (role, queried) = outer.pop().unwrap_or_default(),
            (Symbol(';'), _) | (_, "select") => {
                role = Role::Named;
                queried = Vec::new();
            }
            (_, "update") if word(at, 1) == Some("for") || word(at, 2) == Some("no") => {
                queried
                    .drain(..)
                    .for_each(|name| names[name].1 = Role::Lock);
                role = Role::Named;
            }
            (_, "update") if matches!(word(at, 1), Some("do" | "key")) => {
                let inserted = names.iter().filter(|(_, role)| *role == Role::Insert);
                names.extend(Vec::from_iter(
                    inserted.map(|(name, _)| (*name, Role::Upsert)),
                ));
                role = Role::Named;
            }
            (_, "insert" | "replace" | "copy") if next != Some(&Symbol('(')) => role = Role::Insert,
            (_, "update" | "delete" | "merge") => role = Role::Change,
            (_, "from" | "join") if role == Role::Change => {}
            (_, "from" | "join" | "using" | "table") => role = Role::Query,
            (_, "set" | "values" | "where" | "returning") => role = Role::Named,
            // A qualifier refers to a table that is named elsewhere.
            _ if next == Some(&Symbol('.')) => {}
            _ => {
                if let Some(name) = token.name() {
                    queried.extend((role == Role::Query).then_some(names.len()));
                    names.push((name, role));
                }
            }
        }
    }
    // `MERGE` decides from a query of its target what to write.
    if tokens.iter().any(|token| token.is("merge")) {
        let targets = names.iter().filter(|(_, role)| *role == Role::Change);
        names.extend(Vec::from_iter(
            targets.map(|(name, _)| (*name, Role::Query)),
        ));
    }
    names
}

impl Catalog {
    /// Returns how a request that commits its changes can race with the same request of another process, if it can.
    pub(super) fn race_in_write(&self, sql: &str) -> Option<ClaimRace> {
        let roles = &self.effects(sql, &[], false).roles;
        let is_dynamic = |(name, _): &(Arc<str>, Role)| {
            let mut bodies = self.entries[name].on_use.iter();
            bodies.any(|(tokens, _)| tokens.iter().any(|token| token.is("execute")))
        };
        match roles.race_with(roles) {
            Some(table) => Some(ClaimRace::InTable(Arc::clone(table))),
            None => roles
                .0
                .iter()
                .any(is_dynamic)
                .then_some(ClaimRace::DynamicSql),
        }
    }

    /// Returns the race of a request that queries a table without a row lock, and takes an advisory lock in the same
    /// statement or a later one. A request that takes its lock first, as maintenance often does, has no such race.
    pub(super) fn race_before_advisory_lock(&self, sql: &str) -> Option<ClaimRace> {
        let tokens = tokenize(sql, self.dialect)?;
        self.query_before_lock(&tokens, &mut None, &mut BTreeSet::new())
            .map(ClaimRace::BeforeAdvisoryLock)
    }

    /// Follows the statements in `tokens`, with their views and functions, until one takes an advisory lock after a
    /// query, and returns the table of that query. `queried` is the first table that has been queried so far. `visited`
    /// has the objects that have been followed, each with whether a query had preceded it.
    fn query_before_lock(
        &self,
        tokens: &[Token],
        queried: &mut Option<Arc<str>>,
        visited: &mut BTreeSet<(Arc<str>, bool)>,
    ) -> Option<Arc<str>> {
        for statement in tokens.split(|token| *token == Symbol(';')) {
            let mut objects = Vec::new();
            let mut takes_lock = false;
            for (name, role) in scan(statement) {
                let name = fold(name);
                takes_lock |=
                    self.is_lock_function(&name) && !name.starts_with("pg_advisory_unlock");
                let Some((name, entry)) = self.entries.get_key_value(&*name) else {
                    continue;
                };
                let is_relation = entry.tables > 0 || !entry.views.is_empty();
                if is_relation && role == Role::Query && queried.is_none() {
                    *queried = Some(Arc::clone(name));
                }
                objects.push((name, entry, role));
            }
            for (name, entry, role) in objects {
                let views = entry.views.iter().filter(|_| role == Role::Query);
                let definitions = Vec::from_iter(views.chain(&entry.on_use));
                if definitions.is_empty() || !visited.insert((Arc::clone(name), queried.is_some()))
                {
                    continue;
                }
                for (definition, _) in definitions {
                    if let Some(table) = self.query_before_lock(definition, queried, visited) {
                        return Some(table);
                    }
                }
            }
            if takes_lock && queried.is_some() {
                return queried.clone();
            }
        }
        None
    }

    /// Adds to `roles` the tables that a statement uses and how it uses them, including the uses by
    /// the views, functions and triggers that it runs.
    pub(super) fn add_roles(&self, tokens: &[Token], roles: &mut Roles) {
        // The code that `EXECUTE` and `DO` run is not in the catalog, so assume that it queries and
        // changes every table.
        let is_unknown = |t: &Token| t.is("execute") || (t.is("do") && self.is_postgres());
        if tokens.first().is_some_and(is_unknown) {
            for (name, _) in self.entries.iter().filter(|(_, entry)| entry.tables > 0) {
                roles
                    .0
                    .extend([Role::Query, Role::Change].map(|role| (Arc::clone(name), role)));
            }
        }
        // A `CREATE TRIGGER` contains words such as `UPDATE` without running those commands.
        let is_definition = tokens.first().is_some_and(|token| token.is("create"));
        for (name, role) in scan(tokens) {
            self.add_role(name, if is_definition { Role::Named } else { role }, roles);
        }
    }

    fn add_role(&self, name: &str, role: Role, roles: &mut Roles) {
        let Some((name, entry)) = self.entries.get_key_value(&*fold(name)) else {
            return;
        };
        if !roles.0.insert((Arc::clone(name), role)) {
            return;
        }
        let views = entry.views.iter().filter(|_| role != Role::Named);
        for name in views.flat_map(|(tokens, _)| tokens).filter_map(Token::name) {
            self.add_role(name, role, roles);
        }
        let triggers = entry.on_write.iter().filter(|_| role >= Role::Insert);
        for (tokens, _) in entry.on_use.iter().chain(triggers) {
            self.add_roles(tokens, roles);
        }
        for (child, cascades) in &entry.children {
            if *cascades && role == Role::Change {
                self.add_role(child, role, roles);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_to_existing_tables_take_strong_locks() {
        let is_strong_on =
            |dialect, sql| takes_strong_locks(&Statement::parse(sql, dialect).unwrap());
        assert!(is_strong_on(Dialect::MySql, "OPTIMIZE TABLE team"));
        assert!(is_strong_on(
            Dialect::MySql,
            "CREATE UNIQUE INDEX i ON team (name)"
        ));
        let is_strong = |sql| is_strong_on(Dialect::Postgres, sql);
        assert!(is_strong("DROP TABLE event"));
        assert!(is_strong("CREATE INDEX CONCURRENTLY ON team (name)"));
        assert!(is_strong("TRUNCATE team, person"));
        assert!(is_strong("CREATE TABLE badge (team int REFERENCES team)"));
        assert!(is_strong("DO $$ BEGIN DROP TABLE event; END $$"));
        assert!(!is_strong("DO $$ BEGIN DELETE FROM event; END $$"));
        assert!(!is_strong("CREATE TABLE IF NOT EXISTS badge (id int)"));
        assert!(!is_strong("UPDATE team SET name = 'drop'"));
    }
}
