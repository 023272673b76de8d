//! Statements whose parameters have declared or inferred types: those of the extended query
//! protocol, and `PREPARE` and `EXECUTE`.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::protocol::{RESULT_TYPE_CHANGED, ResultType};
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, QueryResult, Value};
use rowlock_sql_postgres::plan::types::Type;
use rowlock_sql_postgres::plan::{
    Plan, PlanError, bind, bind_argument, bind_prepared, convert_argument,
};

use super::state::PreparedText;
use super::statement::{Attempt, CachedPlan, Interrupt, Parsed, Planned};
use crate::exec::{Preparation, analysis_locks};
use crate::storage::catalog::Schema;
use crate::{Postgres, errors};

/// The arguments of a prepared statement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arguments<'a> {
    /// The declared parameter types. Those that are missing or unknown are inferred.
    pub(crate) declared: &'a [Type],
    /// The values, before their conversion to the parameter types.
    pub(crate) values: &'a [Value],
}

/// A plan with the converted values of its parameters.
pub(crate) type BoundPlan = Result<(Rc<Planned>, Vec<Value>), PlanError>;

/// The cached plans of a prepared statement.
#[derive(Debug, Default)]
pub(super) struct PreparedPlans {
    /// The plan for any arguments.
    generic: RefCell<Option<CachedPlan>>,
    /// The plan whose partitions were pruned for the most recent arguments.
    custom: RefCell<Option<CachedPlan>>,
}

/// Converts the arguments of a plan to the types of its parameters.
///
/// # Errors
/// Returns 08P01 if their number is wrong, or the error of a conversion.
pub(crate) fn convert_arguments(
    plan: &Plan,
    values: &[Value],
    schema: &Schema,
) -> Result<Vec<Value>, PlanError> {
    let after_analysis = |error| PlanError {
        error: Box::new(error),
        locks: analysis_locks(plan).to_vec(),
    };
    let sent = values.len();
    let required = plan.params.len();
    if sent != required {
        let message = format!(
            "bind message supplies {sent} parameters, but prepared statement \"\" requires {required}"
        );
        return Err(after_analysis(DbError::postgres("08P01", message)));
    }
    let arguments = values.iter().zip(&plan.params);
    arguments
        .map(|(value, ty)| convert_argument(value, *ty, schema).map_err(after_analysis))
        .collect()
}

/// Returns the plan of a statement that was prepared with the result type `prepared`.
///
/// # Errors
/// Returns 0A000 if the plan has another one (`RevalidateCachedQuery` in the server).
pub(super) fn check_result_type(
    (planned, values): (Rc<Planned>, Vec<Value>),
    prepared: &ResultType,
    schema: &Schema,
) -> BoundPlan {
    if planned.description(schema).result_type() == *prepared {
        return Ok((planned, values));
    }
    Err(PlanError {
        error: Box::new(DbError::postgres("0A000", RESULT_TYPE_CHANGED)),
        locks: analysis_locks(&planned.plan).to_vec(),
    })
}

impl Parsed {
    /// Returns the plan that is valid for all arguments.
    pub(crate) fn generic_plan(
        &self,
        declared: &[Type],
        schema: &Schema,
        stamp: u64,
    ) -> Result<Rc<Planned>, PlanError> {
        let arguments = Arguments {
            declared,
            values: &[],
        };
        self.cached_plan(&self.prepared.generic, arguments, schema, stamp)
    }

    /// Converts the arguments, and returns them with the plan that executes them.
    pub(crate) fn bound_plan(
        &self,
        arguments: Arguments<'_>,
        schema: &Schema,
        stamp: u64,
    ) -> BoundPlan {
        let mut planned = self.generic_plan(arguments.declared, schema, stamp)?;
        let values = convert_arguments(&planned.plan, arguments.values, schema)?;
        if !planned.plan.pruning_params.is_empty() {
            let converted = Arguments {
                values: &values,
                ..arguments
            };
            planned = self.cached_plan(&self.prepared.custom, converted, schema, stamp)?;
        }
        Ok((planned, values))
    }

    fn cached_plan(
        &self,
        cache: &RefCell<Option<CachedPlan>>,
        Arguments { declared, values }: Arguments<'_>,
        schema: &Schema,
        stamp: u64,
    ) -> Result<Rc<Planned>, PlanError> {
        if let Some(cached) = &*cache.borrow()
            && cached.stamp == stamp
            && cached.types == declared
            && cached.values.as_ref().is_none_or(|known| known == values)
        {
            return cached.planned.clone();
        }
        let planned = bind_prepared(&self.statement, schema, declared, values)
            .map(|plan| Rc::new(Planned::new(plan, schema)));
        let is_generic = planned
            .as_ref()
            .is_ok_and(|p| p.plan.pruning_params.is_empty());
        *cache.borrow_mut() = Some(CachedPlan {
            stamp,
            types: declared.to_vec(),
            values: (!is_generic).then(|| values.to_vec()),
            planned: planned.clone(),
        });
        planned
    }
}

impl Postgres {
    /// Executes the plan that `plan` returns for the session's schema and its stamp.
    pub(crate) fn run_bound(
        &mut self,
        session: SessionId,
        attempt: &mut Attempt,
        plan: impl FnOnce(&Schema, u64) -> BoundPlan,
    ) -> Result<QueryResult, Interrupt> {
        self.run_prepared(session, attempt, Preparation::Unprepared, plan)
    }

    /// Like [`run_bound`](Self::run_bound), for a statement that the session may have cached.
    pub(super) fn run_prepared(
        &mut self,
        session: SessionId,
        attempt: &mut Attempt,
        preparation: Preparation<'_>,
        plan: impl FnOnce(&Schema, u64) -> BoundPlan,
    ) -> Result<QueryResult, Interrupt> {
        let (schema, stamp) = self.begin_data_statement(session, attempt);
        let (planned, values) = match plan(&schema, stamp) {
            Ok((planned, values)) => (Ok(planned), values),
            Err(error) => (Err(error), Vec::new()),
        };
        self.run_planned_out_of_line(
            session,
            planned,
            (schema, stamp),
            &values,
            preparation,
            attempt,
        )
    }

    #[inline(never)]
    fn run_planned_out_of_line(
        &mut self,
        session: SessionId,
        planned: Result<Rc<Planned>, PlanError>,
        schema: (Rc<Schema>, u64),
        values: &[Value],
        preparation: Preparation<'_>,
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        self.run_planned(session, planned, schema, values, preparation, attempt)
    }

    /// Parses a statement that is embedded in another, such as the query of a cursor.
    pub(crate) fn embedded_statement(&mut self, text: &str) -> Result<Rc<Parsed>, DbError> {
        match &self.script(text)?[..] {
            [parsed] => Ok(Rc::clone(parsed)),
            _ => Err(DbError::postgres("42601", "syntax error at end of input")),
        }
    }

    /// Takes the snapshot and the table locks that the analysis of a statement needs, and then
    /// returns its outcome. The session caches the statement under `text`.
    pub(crate) fn finish_analysis(
        &mut self,
        session: SessionId,
        text: &str,
        planned: Result<Rc<Planned>, PlanError>,
        attempt: &mut Attempt,
    ) -> Result<Rc<Planned>, Interrupt> {
        self.open_transaction(session, attempt);
        let (schema, stamp) = self.store.schema_of(session);
        self.may_plan(session, attempt, stamp);
        match planned {
            Ok(planned) => {
                self.lock_analyzed(session, analysis_locks(&planned.plan), attempt)?;
                self.store.cache_plan(session, text, &planned, &schema);
                self.store
                    .record_time_zone(session, text, &planned, &schema);
                Ok(planned)
            }
            Err(PlanError { error, locks }) => {
                self.lock_analyzed(session, &locks, attempt)?;
                Err(Interrupt::Error(error))
            }
        }
    }

    /// Analyzes the statement of a `PREPARE` with the named parameter types.
    pub(crate) fn analyze(
        &mut self,
        session: SessionId,
        text: &Arc<str>,
        types: &[Arc<str>],
        attempt: &mut Attempt,
    ) -> Result<PreparedText, Interrupt> {
        let (schema, stamp) = self.store.schema_of(session);
        let mut declared = Vec::new();
        for name in types {
            if name.eq_ignore_ascii_case("unknown") {
                declared.push(Type::Unknown);
                continue;
            }
            let cast = self.embedded_statement(&format!("SELECT NULL::{name}"))?;
            let null = bind(&cast.statement, &*schema, &[]).map_err(DbError::from)?;
            declared.push(null.columns[0].ty);
        }
        let statement = self.embedded_statement(text)?;
        let planned = statement.generic_plan(&declared, &schema, stamp);
        let planned = self.finish_analysis(session, text, planned, attempt)?;
        Ok(PreparedText {
            statement: Arc::clone(text),
            types: planned.plan.params.clone(),
            result_type: planned.description(&schema).result_type(),
        })
    }

    /// Executes `EXECUTE`.
    #[inline(never)]
    pub(super) fn execute_named(
        &mut self,
        session: SessionId,
        name: &str,
        args: &[Arc<str>],
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        let prepared = self.store.session(session).prepared.get(name).cloned();
        let Some(prepared) = prepared else {
            return Err(errors::undefined_prepared(name).into());
        };
        // The server ignores the arguments of a statement without parameters.
        if args.len() != prepared.types.len() && !prepared.types.is_empty() {
            let error = errors::wrong_parameter_count(name, prepared.types.len(), args.len());
            return Err(error.into());
        }
        let mut values = Vec::with_capacity(args.len());
        for (index, (arg, ty)) in args.iter().zip(&prepared.types).enumerate() {
            values.push(self.eval_argument(session, arg, index, *ty, attempt)?);
        }
        let arguments = Arguments {
            declared: &prepared.types,
            values: &values,
        };
        let statement = self.embedded_statement(&prepared.statement)?;
        let preparation = Preparation::Prepared(&prepared.statement);
        self.run_prepared(session, attempt, preparation, |schema, stamp| {
            let bound = statement.bound_plan(arguments, schema, stamp)?;
            check_result_type(bound, &prepared.result_type, schema)
        })
    }

    /// Evaluates an argument of `EXECUTE`. The expression reads no rows and cannot wait.
    fn eval_argument(
        &mut self,
        session: SessionId,
        text: &str,
        index: usize,
        ty: Type,
        attempt: &Attempt,
    ) -> Result<Value, Interrupt> {
        let parsed = self.embedded_statement(&format!("SELECT {text}"))?;
        let mut inner = Attempt {
            fresh: attempt.fresh,
            ..Attempt::first(session, attempt.start_micros)
        };
        let before = self.store.xact(session).snapshots.len();
        // The journal is discarded, so the evaluation must not pause either.
        let preemptor = std::mem::take(&mut self.store.preemptor);
        let result = self.run_bound(session, &mut inner, |schema, _| {
            let plan = bind_argument(&parsed.statement, schema, index, ty)?;
            Ok((Rc::new(Planned::new(plan, schema)), Vec::new()))
        });
        self.store.preemptor = preemptor;
        let result = result?;
        let retained = self.store.session(session).transaction;
        let retained = usize::from(retained.is_some_and(|t| t.snapshot.is_some()));
        self.store.keep_snapshots(session, before.max(retained));
        Ok(result.scalar().cloned().unwrap_or(Value::Null))
    }
}
