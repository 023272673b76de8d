//! Settings that are modeled only for the statements that they do not affect.
//!
//! Drivers and dump files send these settings routinely, so rejecting the `SET` would reject most
//! programs. Instead, a statement is `unsupported` at the point where the setting would matter.

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, QueryResult, Value};
use rowlock_sql_mysql_sqlite::catalog::{Column, Table};
use rowlock_sql_mysql_sqlite::exec::time_zone::is_timestamp;
use rowlock_sql_mysql_sqlite::parse::ast::Statement;
use rowlock_sql_mysql_sqlite::plan::expr::Expr;
use rowlock_sql_mysql_sqlite::plan::{Alter, Ddl, PlanKind};

use super::sql_mode::SqlMode;
use super::state::WaitReason;
use super::statement::{Interrupt, ParsedStatement};
use crate::database::MySql;
use crate::storage::object::name;

fn reject_if(applies: bool, feature: &str, parsed: &ParsedStatement) -> Result<(), DbError> {
    if applies {
        Err(DbError::unsupported(feature, Some(parsed.tree.offset)))
    } else {
        Ok(())
    }
}

const OUTSIDE_CHARSET: &str = "text that the connection's character set must convert";

/// Returns whether one of the strings among `values` has a character above `max_char`.
fn exceeds<'v>(values: impl IntoIterator<Item = &'v Value>, max_char: char) -> bool {
    let mut texts = values.into_iter().filter_map(Value::as_str);
    max_char < char::MAX && texts.any(|text| text.chars().any(|c| c > max_char))
}

/// Returns whether DDL may convert a value between UTC and the session's time zone.
fn depends_on_time_zone(ddl: &Ddl) -> bool {
    let has_fixed_default = |c: &Column| matches!(&c.default, Some(Expr::Const(v)) if !v.is_null());
    let converts = |table: &Table, action: &Alter| match action {
        Alter::AddColumn { column, .. } => match &column.default {
            None | Some(Expr::Const(Value::Null)) => false,
            Some(Expr::Const(_)) => is_timestamp(column),
            Some(_) => true,
        },
        Alter::ChangeColumn(at, new) => {
            is_timestamp(new) || table.columns.get(*at).is_none_or(is_timestamp)
        }
        Alter::SetDefault(at, _) => table.columns.get(*at).is_none_or(is_timestamp),
        _ => false,
    };
    match ddl {
        Ddl::CreateTable { table, rows, .. } => {
            let mut columns = table.columns.iter();
            columns.any(|c| is_timestamp(c) && (rows.is_some() || has_fixed_default(c)))
        }
        Ddl::AlterTable { table, actions } => actions.iter().any(|action| converts(table, action)),
        _ => false,
    }
}

impl MySql {
    /// Rejects a statement whose text or arguments a setting would change.
    pub(crate) fn check_request(
        &self,
        session: SessionId,
        parsed: &ParsedStatement,
        args: &[Value],
    ) -> Result<(), DbError> {
        let settings = &self.store.session(session).settings;
        let concatenates =
            settings.sql_mode.contains(SqlMode::PIPES_AS_CONCAT) && parsed.tree.has_pipes;
        reject_if(concatenates, "|| with the SQL mode PIPES_AS_CONCAT", parsed)?;
        let text = Value::Text(parsed.text.clone());
        reject_if(
            exceeds(args.iter().chain([&text]), settings.max_char),
            OUTSIDE_CHARSET,
            parsed,
        )
    }

    /// Rejects a plan whose effect a setting would change.
    pub(crate) fn check_plan(
        &mut self,
        session: SessionId,
        parsed: &ParsedStatement,
        plan: &PlanKind,
    ) -> Result<(), DbError> {
        let state = self.store.session(session);
        let settings = &state.settings;
        match plan {
            PlanKind::Ddl(ddl) if settings.utc_offset_minutes != 0 => {
                let feature = "DDL that converts TIMESTAMP values in a time zone other than UTC";
                reject_if(depends_on_time_zone(ddl), feature, parsed)
            }
            // With both checks off, MariaDB loads an empty table under an exclusive table lock.
            // That is invisible only while no other session can use the table.
            PlanKind::Insert(insert)
                if self.store.flavor.is_mariadb()
                    && !settings.unique_checks
                    && !settings.foreign_key_checks =>
            {
                let table = &insert.table;
                let is_alone = self.store.session_count() == 1 && !state.in_transaction;
                if is_alone || table.temporary || state.locked_tables.contains_key(&table.name) {
                    return Ok(());
                }
                self.store
                    .world
                    .footprint
                    .read(name::row_distribution(table.id));
                let clustered = self.store.layout(table.id).clustered().id;
                let is_empty = self
                    .store
                    .records(clustered)
                    .iter()
                    .all(|(_, r)| r.newest.deleted);
                let feature = "a bulk insert (unique_checks and foreign_key_checks are off)";
                reject_if(is_empty, feature, parsed)
            }
            _ => Ok(()),
        }
    }

    /// Rejects a statement whose result or wait a setting would have changed.
    pub(crate) fn check_outcome(
        &mut self,
        session: SessionId,
        parsed: &ParsedStatement,
        result: &Result<QueryResult, Interrupt>,
    ) -> Result<(), DbError> {
        let settings = &self.store.session(session).settings;
        if let Ok(result) = result {
            let values = result.rows.iter().flat_map(|row| row.iter());
            reject_if(exceeds(values, settings.max_char), OUTSIDE_CHARSET, parsed)?;
        }
        let is_low_priority = match parsed.tree.tree {
            Statement::Insert(_) | Statement::Update(_) | Statement::Delete(_) => {
                settings.low_priority_updates || parsed.tree.has_low_priority
            }
            _ => false,
        };
        if !is_low_priority {
            return Ok(());
        }
        // A low priority only changes the order in which writers and `LOCK TABLES` get their locks.
        let is_locking = |other: SessionId| {
            let pending = self.store.session(other).pending.as_ref();
            pending.is_some_and(|pending| pending.journal.locks_tables)
        };
        let waits = matches!(result, Err(Interrupt::Wait(WaitReason::Metadata)));
        let competes = waits || self.store.sessions().any(is_locking);
        if competes {
            self.cancel_waits(session);
        }
        reject_if(
            competes,
            "a low-priority write that competes for a table lock",
            parsed,
        )
    }
}
