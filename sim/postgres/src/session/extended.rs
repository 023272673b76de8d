//! Executes the steps of the extended query protocol (manual, "Extended Query").
//!
//! Outside a transaction block, the steps up to a `Sync` form one implicit transaction, as do the
//! statements of a simple query.

use std::rc::Rc;

use rowlock_engine::protocol::{Description, ExtendedAction, ExtendedStatement, Oid};
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, PostgresVersion, QueryResult, Value};
use rowlock_sql_postgres::parse::control::Control;
use rowlock_sql_postgres::parse::{Statement, StatementKind};
use rowlock_sql_postgres::plan::oid;
use rowlock_sql_postgres::plan::types::Type;

use super::prepared::{Arguments, check_result_type};
use super::state::BlockState;
use super::statement::{Attempt, Interrupt, Parsed};
use crate::exec::Preparation;
use crate::{Postgres, errors};

/// The OID of the pseudo-type `unknown`, which leaves a parameter's type open, as 0 does.
const UNKNOWN_OID: Oid = 705;

/// Returns the name of a command that is only allowed in a transaction block.
fn block_command(statement: &Statement) -> Option<&'static str> {
    match &statement.kind {
        StatementKind::Control(Control::LockTable { .. }) => Some("LOCK TABLE"),
        StatementKind::Control(Control::Declare { hold: false, .. }) => Some("DECLARE CURSOR"),
        _ => None,
    }
}

/// Returns whether a statement cannot run in a transaction block, so that the server commits it
/// without waiting for `Sync`.
fn commits_immediately(statement: &Statement) -> bool {
    match &statement.kind {
        StatementKind::Control(Control::Discard(target)) => &**target == "ALL",
        StatementKind::Control(control) => matches!(
            control,
            Control::Maintain { vacuum: true, .. }
                | Control::CommitPrepared(_)
                | Control::RollbackPrepared(_)
        ),
        _ => statement.is_concurrent_index_command(),
    }
}

impl Postgres {
    /// Executes a step whose text was parsed into `statements`.
    pub(crate) fn extended_step(
        &mut self,
        session: SessionId,
        step: &ExtendedStatement,
        statements: &[Rc<Parsed>],
        values: &[Value],
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        if let Some(result) = attempt.uncommitted.take() {
            self.commit(session, attempt)?;
            return Ok(result);
        }
        let result = match (statements, step.action) {
            (_, ExtendedAction::Sync) => QueryResult::tag(""),
            ([], _) => {
                self.set_description(session, 0, Some(Description::default()));
                QueryResult::tag("")
            }
            ([parsed], action) => {
                self.reject_if_failed(session, parsed, attempt)?;
                let declared = &self.declared_types(session, &step.parameter_types)?;
                if action == ExtendedAction::Describe {
                    self.describe_step(session, parsed, declared, step, attempt)?
                } else {
                    let arguments = Arguments { declared, values };
                    self.execute_step(session, parsed, arguments, step, attempt)?
                }
            }
            _ => return Err(errors::multiple_commands().into()),
        };
        self.commit_implicit(session, result, attempt, step.syncs)
    }

    fn declared_types(&mut self, session: SessionId, oids: &[Oid]) -> Result<Vec<Type>, DbError> {
        let resolve = |oid: &Oid| match *oid {
            0 | UNKNOWN_OID => Ok(Type::Unknown),
            oid => {
                oid::to_type(oid, &*self.schema(session)).ok_or_else(|| match oid::builtin(oid) {
                    Some(ty) => DbError::unsupported(format!("the type {}", ty.display_name), None),
                    None => {
                        DbError::postgres("XX000", format!("cache lookup failed for type {oid}"))
                    }
                })
            }
        };
        oids.iter().map(resolve).collect()
    }

    /// Keeps the transaction that the step is about to start open until the next `Sync`.
    fn enter_implicit(&mut self, session: SessionId, attempt: &Attempt) {
        if attempt.fresh && self.store.session(session).block == BlockState::Idle {
            self.store.session_mut(session).block = BlockState::Implicit;
        }
    }

    fn describe_step(
        &mut self,
        session: SessionId,
        parsed: &Parsed,
        declared: &[Type],
        step: &ExtendedStatement,
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        let analysis = self.analyze_for_client(session, parsed, Some(declared));
        if let Some(planned) = analysis.planned {
            if !step.syncs {
                self.enter_implicit(session, attempt);
            }
            self.finish_analysis(session, &step.sql, planned, attempt)?;
        }
        self.set_description(session, 0, Some(analysis.description?));
        Ok(QueryResult::tag(""))
    }

    fn execute_step(
        &mut self,
        session: SessionId,
        parsed: &Parsed,
        arguments: Arguments<'_>,
        step: &ExtendedStatement,
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        let statement = &parsed.statement;
        self.describe_statement(session, 0, parsed, Some(arguments.declared));
        match block_command(statement) {
            // A pipeline counts as a transaction block only since version 18.
            Some(command)
                if self.store.session(session).block == BlockState::Implicit
                    && self.store.server_version < PostgresVersion::V18 =>
            {
                return Err(errors::only_in_transaction_block(command).into());
            }
            None if !step.syncs && !commits_immediately(statement) => {
                self.enter_implicit(session, attempt);
            }
            _ => {}
        }
        let preparation = if step.prepared.is_some() {
            Preparation::Prepared(&step.sql)
        } else {
            Preparation::New(&step.sql)
        };
        let mut result = match &statement.kind {
            StatementKind::Data(_) => {
                self.run_prepared(session, attempt, preparation, |schema, stamp| {
                    let bound = parsed.bound_plan(arguments, schema, stamp)?;
                    match &step.prepared {
                        Some(prepared) if statement.is_optimizable() => {
                            check_result_type(bound, prepared, schema)
                        }
                        _ => Ok(bound),
                    }
                })
            }
            StatementKind::Control(Control::Call { query }) => {
                let query = self.embedded_statement(query)?;
                let result = self.run_bound(session, attempt, |schema, stamp| {
                    query.bound_plan(arguments, schema, stamp)
                });
                result.map(|result| QueryResult {
                    notices: result.notices,
                    ..QueryResult::tag("CALL")
                })
            }
            StatementKind::Control(Control::Copy(copy)) => {
                self.copy(session, copy, arguments.values, attempt)
            }
            StatementKind::Control(Control::Declare { .. }) => {
                self.declare(session, parsed, Some(arguments), attempt)
            }
            _ => {
                let result = self.statement(session, parsed, &[], attempt, step.syncs)?;
                self.report_result(session, 0, &result);
                return Ok(result);
            }
        }?;
        self.style_result(session, &mut result);
        self.report_result(session, 0, &result);
        Ok(result)
    }
}
