//! Binds locking clauses such as `FOR UPDATE`.

use rowlock_model::DbError;

use super::{Binder, error, unsupported};
use crate::parse::locks::{self, LockingClause};
use crate::plan::query::{Body, Query, RangeKind, RowLock};

impl<'c> Binder<'c> {
    /// Resolves the locking clauses of the `SELECT` at the innermost level.
    pub(super) fn row_locks(
        &mut self,
        clauses: &[LockingClause],
        nullable: &[usize],
    ) -> Result<Vec<RowLock>, DbError> {
        let mut found: Vec<RowLock> = Vec::new();
        for clause in clauses {
            let clause_name = locks::clause_name(clause.strength);
            let entries: Vec<usize> = if clause.of.is_empty() {
                (0..self.level().range.len()).collect()
            } else {
                let mut entries = Vec::new();
                for (name, at) in &clause.of {
                    let level = self.level();
                    let entry = level.range.iter().position(|e| *e.alias == **name);
                    match entry {
                        Some(entry) => entries.push(entry),
                        None => {
                            return error(
                                "42P01",
                                format!(
                                    "relation \"{name}\" in {clause_name} clause not found in FROM clause"
                                ),
                                *at,
                            );
                        }
                    }
                }
                entries
            };
            for entry in entries {
                self.row_lock(clause, entry, nullable, &mut found)?;
            }
        }
        found.sort_by_key(|l| l.entry);
        Ok(found)
    }

    fn row_lock(
        &mut self,
        clause: &LockingClause,
        entry: usize,
        nullable: &[usize],
        found: &mut Vec<RowLock>,
    ) -> Result<(), DbError> {
        let clause_name = locks::clause_name(clause.strength);
        let named = clause
            .of
            .iter()
            .find(|(name, _)| **name == *self.level().range[entry].alias);
        let at = named.map(|(_, at)| *at);
        let reject = |kind: &str| match at {
            Some(at) => error(
                "0A000",
                format!("{clause_name} cannot be applied to {kind}"),
                at,
            ),
            None => Ok(()),
        };
        if self.level().inlined.contains(&entry) {
            return reject("a WITH query");
        }
        match &mut self.level().range[entry].kind {
            RangeKind::Table(table) => {
                let table = table.clone();
                if nullable.contains(&entry) {
                    return Err(DbError::postgres(
                        "0A000",
                        format!(
                            "{clause_name} cannot be applied to the nullable side of an outer join"
                        ),
                    ));
                }
                super::reject_if(
                    table.materialized.is_some(),
                    "locking rows of a materialized view",
                    self.begin,
                )?;

                match found.iter_mut().find(|l| l.entry == entry) {
                    Some(lock) => {
                        lock.strength = lock.strength.max(clause.strength);
                        lock.wait_policy = lock.wait_policy.max(clause.wait_policy);
                    }
                    None => found.push(RowLock {
                        entry,
                        strength: clause.strength,
                        wait_policy: clause.wait_policy,
                    }),
                }
                Ok(())
            }
            // The locking clause is pushed down to all tables of the subquery.
            RangeKind::Subquery(_) => {
                let pushed = LockingClause {
                    of: Vec::new(),
                    ..clause.clone()
                };
                self.push_lock(entry, &pushed)
            }
            RangeKind::Function { .. } | RangeKind::Routine { .. } => reject("a function"),
            RangeKind::Cte(_) => reject("a WITH query"),
            RangeKind::Virtual(_) | RangeKind::Sequence(_) => {
                unsupported("a row lock on this relation", clause.position)
            }
        }
    }

    /// Applies a locking clause to every table of a subquery in `FROM`.
    fn push_lock(&mut self, entry: usize, clause: &LockingClause) -> Result<(), DbError> {
        let clause_name = locks::clause_name(clause.strength);
        let RangeKind::Subquery(query) = &mut self.level().range[entry].kind else {
            return Ok(());
        };
        let mut query = std::mem::replace(&mut **query, empty_query());
        let result = self.lock_query(&mut query, clause, clause_name);
        if let RangeKind::Subquery(slot) = &mut self.level().range[entry].kind {
            **slot = query;
        }
        result
    }

    fn lock_query(
        &mut self,
        query: &mut Query,
        clause: &LockingClause,
        clause_name: &str,
    ) -> Result<(), DbError> {
        let not_allowed = |with: &str| {
            Err(DbError::postgres(
                "0A000",
                format!("{clause_name} is not allowed with {with}"),
            ))
        };
        let select = match &mut query.body {
            Body::Select(select) => select,
            Body::Set { .. } => return not_allowed("UNION/INTERSECT/EXCEPT"),
            // VALUES has no rows to lock.
            Body::Values(_) => return Ok(()),
        };
        if select.distinct != crate::plan::query::Distinct::No {
            return not_allowed("DISTINCT clause");
        }
        if let Some(grouping) = &select.grouping {
            return not_allowed(if grouping.explicit {
                "GROUP BY clause"
            } else {
                "aggregate functions"
            });
        }
        for (i, entry) in select.source.range.iter_mut().enumerate() {
            match &mut entry.kind {
                RangeKind::Table(table) => {
                    super::reject_if(
                        table.materialized.is_some(),
                        "locking rows of a materialized view",
                        self.begin,
                    )?;

                    match query.locks.iter_mut().find(|l| l.entry == i) {
                        Some(lock) => {
                            lock.strength = lock.strength.max(clause.strength);
                            lock.wait_policy = lock.wait_policy.max(clause.wait_policy);
                        }
                        None => query.locks.push(RowLock {
                            entry: i,
                            strength: clause.strength,
                            wait_policy: clause.wait_policy,
                        }),
                    }
                }
                RangeKind::Subquery(inner) => self.lock_query(inner, clause, clause_name)?,
                _ => {}
            }
        }
        Ok(())
    }
}

fn empty_query() -> Query {
    Query {
        with: Vec::new(),
        body: Body::Values(Vec::new()),
        columns: Vec::new(),
        sort: Vec::new(),
        limit: None,
        with_ties: false,
        offset: None,
        locks: Vec::new(),
    }
}
