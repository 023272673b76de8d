//! Executes `ALTER SEQUENCE` (PostgreSQL manual, `ALTER SEQUENCE`).
//!
//! The statement blocks `nextval` calls on the sequence until its transaction ends. Unlike
//! `nextval`, it is undone by a rollback.

use std::sync::Arc;

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Notice, QueryResult};
use rowlock_sql_postgres::parse::control::{RelationName, SequenceChange};
use rowlock_sql_postgres::plan::catalog::{Catalog as _, Relation, Sequence};
use rowlock_sql_postgres::plan::types::Type;

use crate::session::statement::{Attempt, Interrupt, to_interrupt};
use crate::storage::catalog::Edit;
use crate::{LockMode, LockScope, Postgres, Tag, WaitPolicy, errors};

/// Returns the minimum and maximum value of a sequence data type.
fn bounds(ty: Type) -> (i64, i64) {
    match ty {
        Type::Int2 => (i64::from(i16::MIN), i64::from(i16::MAX)),
        Type::Int4 => (i64::from(i32::MIN), i64::from(i32::MAX)),
        _ => (i64::MIN, i64::MAX),
    }
}

fn invalid_parameter(message: String) -> DbError {
    DbError::postgres("22023", message)
}

/// Applies `changes` to a sequence. Returns the new definition and the restart value, if any.
fn apply_changes(
    old: &Sequence,
    changes: &[SequenceChange],
) -> Result<(Sequence, Option<i64>), DbError> {
    for (i, change) in changes.iter().enumerate() {
        let kind = std::mem::discriminant(change);
        if changes[..i]
            .iter()
            .any(|c| std::mem::discriminant(c) == kind)
        {
            return Err(DbError::postgres(
                "42601",
                "conflicting or redundant options",
            ));
        }
    }
    let mut new = old.clone();
    let mut min = None;
    let mut max = None;
    let mut restart = None;
    for change in changes {
        match change {
            SequenceChange::Type(bytes) => {
                new.ty = match bytes {
                    2 => Type::Int2,
                    4 => Type::Int4,
                    _ => Type::Int8,
                };
                // Bounds that were the limits of the old type become the limits of the new type.
                let (least, greatest) = bounds(old.ty);
                if old.max == greatest {
                    max = max.or(Some(Some(bounds(new.ty).1)));
                }
                if old.min == least {
                    min = min.or(Some(Some(bounds(new.ty).0)));
                }
            }
            SequenceChange::Increment(0) => {
                return Err(invalid_parameter("INCREMENT must not be zero".to_owned()));
            }
            SequenceChange::Increment(by) => new.increment = *by,
            SequenceChange::Min(value) => min = Some(*value),
            SequenceChange::Max(value) => max = Some(*value),
            SequenceChange::Start(value) => new.start = *value,
            SequenceChange::Restart(value) => restart = Some(*value),
            SequenceChange::Cycle(cycle) => new.cycle = *cycle,
            SequenceChange::Cache => new.cache = 1,
        }
    }
    let (least, greatest) = bounds(new.ty);
    let ascends = new.increment > 0;
    if let Some(max) = max {
        new.max = max.unwrap_or(if ascends { greatest } else { -1 });
    }
    if let Some(min) = min {
        new.min = min.unwrap_or(if ascends { 1 } else { least });
    }
    let ty = new.ty.name();
    for (option, value) in [("MAXVALUE", new.max), ("MINVALUE", new.min)] {
        if value < least || value > greatest {
            let message = format!("{option} ({value}) is out of range for sequence data type {ty}");
            return Err(invalid_parameter(message));
        }
    }
    if new.min >= new.max {
        let min = new.min;
        let max = new.max;
        let message = format!("MINVALUE ({min}) must be less than MAXVALUE ({max})");
        return Err(invalid_parameter(message));
    }
    check_in_bounds("START", new.start, &new)?;
    let restart = restart.map(|value| value.unwrap_or(new.start));
    Ok((new, restart))
}

/// Checks that a value is within the bounds of a sequence.
fn check_in_bounds(option: &str, value: i64, sequence: &Sequence) -> Result<(), DbError> {
    let min = sequence.min;
    let max = sequence.max;
    if value < min {
        let message = format!("{option} value ({value}) cannot be less than MINVALUE ({min})");
        return Err(invalid_parameter(message));
    }
    if value > max {
        let message = format!("{option} value ({value}) cannot be greater than MAXVALUE ({max})");
        return Err(invalid_parameter(message));
    }
    Ok(())
}

impl Postgres {
    /// Executes `ALTER SEQUENCE`.
    pub(crate) fn alter_sequence(
        &mut self,
        session: SessionId,
        name: &RelationName,
        if_exists: bool,
        changes: &[SequenceChange],
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        self.store
            .reject_if_not_superuser(session, "ALTER SEQUENCE")?;
        self.begin_utility(session, "ALTER SEQUENCE", attempt)?;
        let result = QueryResult::tag("ALTER SEQUENCE");
        let Some(id) = self
            .find_sequence(session, name)?
            .map(|sequence| sequence.id)
        else {
            if !if_exists {
                return Err(errors::undefined_table(&name.name).into());
            }
            let notice = Notice {
                severity: "NOTICE".into(),
                message: format!("relation \"{}\" does not exist, skipping", name.name).into(),
            };
            return Ok(QueryResult {
                notices: [notice].into(),
                ..result
            });
        };
        let granted = self.store.lock(
            &mut attempt.journal,
            Tag::Relation(id),
            LockMode::ShareRowExclusive,
            LockScope::Transaction,
            WaitPolicy::Block,
        );
        granted.map_err(|stop| to_interrupt(stop, None, &attempt.journal))?;
        // Look up the sequence again, because it may have changed before the lock was granted.
        let Some(old) = self.find_sequence(session, name)?.filter(|s| s.id == id) else {
            return Err(errors::undefined_table(&name.name).into());
        };
        self.store
            .record_lock_for_views(session, Tag::Relation(id), LockMode::RowExclusive);
        let (new, restart) = apply_changes(&old, changes)?;
        let state = self.store.sequence(session, id);
        let (last, called) = match restart {
            Some(value) => (value, false),
            None => state.unwrap_or((old.start, false)),
        };
        check_in_bounds("RESTART", last, &new)?;
        self.store.alter_sequence(session, id, last, called);
        let level = (self.store.xact(session).levels.len() - 1) as u8;
        let edit = Edit::Sequence(Arc::new(new));
        self.store.catalog_mut().edit(session, level, edit);
        self.store.advance_command(session);
        Ok(result)
    }

    fn find_sequence(
        &mut self,
        session: SessionId,
        name: &RelationName,
    ) -> Result<Option<Arc<Sequence>>, DbError> {
        let schema = self.schema(session);
        match schema.relation(name.schema.as_deref(), &name.name) {
            Some(Relation::Sequence(sequence)) => Ok(Some(sequence)),
            Some(_) => Err(errors::not_a_sequence(&name.name)),
            None => Ok(None),
        }
    }
}
