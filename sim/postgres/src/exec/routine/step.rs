//! Executes PL/pgSQL statements (PostgreSQL manual, "PL/pgSQL", sections "Basic Statements" and
//! "Control Structures").

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::{interrupt, stack};
use rowlock_model::{DbError, Row, Value};
use rowlock_sql_postgres::nesting::with_room;
use rowlock_sql_postgres::parse::plpgsql::{
    Block, Declaration, DeclaredAs, Diagnostic, Fragment, Into, RowSource, Stmt, Target,
};
use rowlock_sql_postgres::plan::catalog::Relation;
use rowlock_sql_postgres::plan::expr::{Expr, Volatility};
use rowlock_sql_postgres::plan::query::{Body, OutputColumn, Query};
use rowlock_sql_postgres::plan::types::composite::RowType;
use rowlock_sql_postgres::plan::types::{Type, output};
use rowlock_sql_postgres::plan::variables::Variables;
use rowlock_sql_postgres::plan::{PlanKind, variable_type, walk};

use super::frame::{Datum, Frame, Record, Slot, SlotType, shared_columns};
use super::{Origin, Planned};
use crate::exec::field_types::argument_signature;
use crate::exec::{Exec, Flow, Stop};

/// The number of rows that a query loop fetches in its first batch and in later batches.
const FETCH_BATCH_SIZES: (usize, usize) = (10, 50);

/// The control flow outcome of a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Control {
    /// Continue with the next statement.
    Next,
    /// Exit the loop or block with this label, or the innermost loop.
    Exit(Option<Arc<str>>),
    /// Start the next iteration of the loop.
    Continue(Option<Arc<str>>),
    /// Return from the function.
    Return,
}

/// The result of an expression.
pub(super) struct TypedValue {
    pub(super) value: Value,
    pub(super) ty: Type,
}

impl Exec<'_> {
    /// Runs the body of a function.
    pub(super) fn exec_function_body(
        &mut self,
        frame: &mut Frame<'_>,
        block: &Block,
    ) -> Result<(), Stop> {
        match self.exec_block(frame, block)? {
            Control::Next | Control::Return => Ok(()),
            Control::Exit(_) | Control::Continue(_) => Err(DbError::postgres(
                "42601",
                "EXIT cannot be used outside a loop, unless it has a label",
            )
            .into()),
        }
    }

    pub(super) fn exec_block(
        &mut self,
        frame: &mut Frame<'_>,
        block: &Block,
    ) -> Result<Control, Stop> {
        let outer = frame.state.slots.len();
        for declaration in &block.declarations {
            self.declare(frame, block, declaration)?;
        }
        let control = if block.handlers.is_empty() {
            self.exec_stmts(frame, &block.body)?
        } else {
            self.exec_exception_block(frame, block)?
        };
        frame.state.slots.truncate(outer);
        Ok(match control {
            Control::Exit(Some(label)) if block.label.as_ref() == Some(&label) => Control::Next,
            other => other,
        })
    }

    fn declare(
        &mut self,
        frame: &mut Frame<'_>,
        block: &Block,
        declaration: &Declaration,
    ) -> Result<(), Stop> {
        let shape = self.resolve_slot_type(frame, &declaration.ty)?;
        let mut slot = Slot {
            qualifier: block.label.clone(),
            name: Arc::clone(&declaration.name),
            value: match shape {
                SlotType::Record | SlotType::Row(_) => Datum::Record(None),
                _ => Datum::Value(Value::Null),
            },
            shape,
            constant: false,
            not_null: false,
        };
        let at = frame.state.slots.len();
        if let Some(default) = &declaration.default {
            if let Some(Datum::Record(record)) = frame.row_variable(default)
                && matches!(slot.shape, SlotType::Record | SlotType::Row(_))
            {
                frame.state.slots.push(slot);
                self.assign_row(frame, at, record)?;
            } else {
                let computed = self.eval_fragment(frame, default)?;
                // The default cannot refer to the variable itself.
                slot.not_null = declaration.not_null;
                frame.state.slots.push(slot);
                let target = Target::Variable(Arc::clone(&declaration.name));
                self.assign(frame, &target, computed.value, computed.ty)?;
            }
        } else if declaration.not_null {
            return Err(DbError::postgres(
                "22004",
                format!(
                    "variable \"{}\" must have a default value, since it's declared NOT NULL",
                    declaration.name
                ),
            )
            .into());
        } else {
            frame.state.slots.push(slot);
        }
        let slot = &mut frame.state.slots[at];
        slot.constant = declaration.constant;
        slot.not_null = declaration.not_null;
        Ok(())
    }

    fn resolve_slot_type(&self, frame: &Frame<'_>, ty: &DeclaredAs) -> Result<SlotType, Stop> {
        if let Some(table) = self.declared_table(ty) {
            return Ok(SlotType::Row(table.row_type_columns()));
        }
        match ty {
            DeclaredAs::Record => Ok(SlotType::Record),
            DeclaredAs::RowOf(name) => Err(super::errors::undefined_table(name).into()),
            DeclaredAs::ColumnOf(table, column) => {
                let Some(Relation::Table(found)) = self.schema.resolve_relation(table) else {
                    return Err(super::errors::undefined_table(table).into());
                };
                match found.column(column) {
                    Some(at)
                        if found.columns[at].unmodeled.is_some()
                            || found.columns[at].domain.is_some() =>
                    {
                        Err(DbError::unsupported("%TYPE of this column", None).into())
                    }
                    Some(at) => Ok(SlotType::Value(found.columns[at].declared)),
                    None => Err(DbError::postgres(
                        "42703",
                        format!("column \"{column}\" of relation \"{table}\" does not exist"),
                    )
                    .into()),
                }
            }
            DeclaredAs::SameAs(name) => match frame.slot_index(name) {
                Some(at) => Ok(frame.state.slots[at].shape.clone()),
                None => Err(
                    DbError::postgres("42704", format!("type \"{name}\" does not exist")).into(),
                ),
            },
            DeclaredAs::Alias(name) => match frame.slot_index(name) {
                Some(at) => Ok(SlotType::Alias(at)),
                None => Err(DbError::postgres(
                    "42704",
                    format!("variable \"{name}\" does not exist"),
                )
                .into()),
            },
            DeclaredAs::Type(ty) => Ok(SlotType::Value(variable_type(ty, &*self.schema)?)),
        }
    }

    pub(super) fn exec_stmts(
        &mut self,
        frame: &mut Frame<'_>,
        steps: &[Stmt],
    ) -> Result<Control, Stop> {
        // Every loop runs its body through this function, even if it is empty.
        interrupt::check()?;
        for step in steps {
            let control = stack::grow(|| self.exec_stmt(frame, step))?;
            if control != Control::Next {
                return Ok(control);
            }
        }
        Ok(Control::Next)
    }

    fn exec_stmt(&mut self, frame: &mut Frame<'_>, step: &Stmt) -> Result<Control, Stop> {
        match step {
            Stmt::Null => {}
            Stmt::Assign(target, value) => self.exec_assign(frame, target, value)?,
            Stmt::Perform(query) => {
                let count = self
                    .run_fragment(frame, query, &mut |_, _| Ok(Flow::Continue))?
                    .0;
                frame.set_found(count > 0);
            }
            Stmt::Sql(text, into) => self.exec_sql_stmt(frame, text, into.as_ref())?,
            Stmt::Execute {
                command,
                into,
                using,
            } => self.exec_dynamic(frame, command, into.as_ref(), using)?,
            Stmt::If {
                branches,
                otherwise,
                case,
            } => {
                for (condition, body) in branches {
                    if self.eval_condition(frame, condition)? {
                        return self.exec_stmts(frame, body);
                    }
                }
                return match otherwise {
                    Some(body) => self.exec_stmts(frame, body),
                    None if *case => Err(DbError::postgres("20000", "case not found").into()),
                    None => Ok(Control::Next),
                };
            }
            Stmt::Block(block) => return self.exec_block(frame, block),
            Stmt::Loop {
                label,
                condition,
                body,
            } => loop {
                if let Some(condition) = condition
                    && !self.eval_condition(frame, condition)?
                {
                    return Ok(Control::Next);
                }
                if let Some(control) = loop_outcome(self.exec_stmts(frame, body)?, label.as_ref()) {
                    return Ok(control);
                }
            },
            Stmt::ForRange { .. } => return self.exec_integer_for(frame, step),
            Stmt::ForEach {
                label,
                target,
                array,
                body,
            } => return self.exec_foreach(frame, label.as_ref(), target, array, body),
            Stmt::ForRows {
                label,
                targets,
                rows,
                body,
            } => return self.exec_query_for(frame, label.as_ref(), targets, rows, body),
            Stmt::Exit {
                is_continue: again,
                label,
                when,
            } => {
                if let Some(when) = when
                    && !self.eval_condition(frame, when)?
                {
                    return Ok(Control::Next);
                }
                return Ok(if *again {
                    Control::Continue(label.clone())
                } else {
                    Control::Exit(label.clone())
                });
            }
            Stmt::Return(value) => {
                self.exec_return(frame, value.as_ref())?;
                return Ok(Control::Return);
            }
            Stmt::ReturnNext(value) => self.return_next(frame, value.as_ref())?,
            Stmt::ReturnQuery(rows) => self.return_query(frame, rows)?,
            Stmt::Raise(raise) => self.raise(frame, raise)?,
            Stmt::Assert(condition, message) => {
                if !self.eval_condition(frame, condition)? {
                    let message = match message {
                        Some(message) => self.eval_fragment_text(frame, message)?,
                        None => "assertion failed".to_owned(),
                    };
                    return Err(DbError::postgres("P0004", message).into());
                }
            }
            Stmt::GetDiagnostics(items) => self.exec_get_diagnostics(frame, items)?,
        }
        Ok(Control::Next)
    }

    /// Executes `FOREACH` over the elements of an array.
    fn exec_foreach(
        &mut self,
        frame: &mut Frame<'_>,
        label: Option<&Arc<str>>,
        target: &Target,
        array: &Fragment,
        body: &[Stmt],
    ) -> Result<Control, Stop> {
        let TypedValue { value, ty } = self.eval_fragment(frame, array)?;
        let (Value::Array(items), Type::Array(element)) = (&value, ty) else {
            return Err(DbError::postgres("22004", "FOREACH expression must not be null").into());
        };
        let mut any = false;
        for item in items.iter() {
            any = true;
            self.assign(frame, target, item.clone(), *element)?;
            if let Some(control) = loop_outcome(self.exec_stmts(frame, body)?, label) {
                frame.set_found(true);
                return Ok(control);
            }
        }
        frame.set_found(any);
        Ok(Control::Next)
    }

    /// Executes `GET DIAGNOSTICS` and `GET STACKED DIAGNOSTICS`.
    fn exec_get_diagnostics(
        &mut self,
        frame: &mut Frame<'_>,
        items: &[(Target, Diagnostic)],
    ) -> Result<(), Stop> {
        for (target, item) in items {
            let text = |text: &str| (Value::text(text), Type::Text);
            let caught = frame.caught.last();
            let (value, ty) = match (item, caught) {
                (Diagnostic::RowCount, _) => (Value::Int(frame.state.row_count as i64), Type::Int8),
                (Diagnostic::State, Some(error)) => text(&error.code),
                (Diagnostic::Message, Some(error)) => text(&error.message),
                (Diagnostic::Detail, Some(error)) => text(error.detail.as_deref().unwrap_or("")),
                (Diagnostic::Constraint, Some(error)) => {
                    text(error.constraint.as_deref().unwrap_or(""))
                }
                (_, None) => {
                    return Err(DbError::postgres(
                        "0Z002",
                        "GET STACKED DIAGNOSTICS cannot be used outside an exception handler",
                    )
                    .into());
                }
            };
            self.assign(frame, target, value, ty)?;
        }
        Ok(())
    }

    fn exec_assign(
        &mut self,
        frame: &mut Frame<'_>,
        target: &Target,
        value: &Fragment,
    ) -> Result<(), Stop> {
        if let Target::Variable(name) = target
            && let Some(at) = frame.slot_index(name)
            && matches!(
                frame.state.slots[at].shape,
                SlotType::Record | SlotType::Row(_)
            )
        {
            if let Some(Datum::Record(record)) = frame.row_variable(value) {
                return self.assign_row(frame, at, record);
            }
            return self.exec_row_assign(frame, at, target, value);
        }
        let TypedValue { value, ty } = self.eval_fragment(frame, value)?;
        self.assign(frame, target, value, ty)
    }

    /// Assigns an expression other than a plain row variable, such as NULL or `ROW(..)`, to a row
    /// variable.
    fn exec_row_assign(
        &mut self,
        frame: &mut Frame<'_>,
        at: usize,
        target: &Target,
        value: &Fragment,
    ) -> Result<(), Stop> {
        let planned = self.plan_fragment(frame, value)?;
        let (_, _, values) = frame.parameters();
        if let PlanKind::Query(query) = &planned.0.plan.kind
            && let Body::Select(select) = &query.body
            && let [Expr::Record(fields)] = &select.targets[..]
        {
            let outer = super::OuterScope {
                params: &values,
                outer: None,
            };
            let row = with_room(planned.0.plan.is_deep, || {
                let exprs: Vec<Expr> = fields.iter().map(|(e, _)| e.clone()).collect();
                self.project(&exprs, &[], outer)
            })?;
            let columns: Vec<OutputColumn> = fields
                .iter()
                .enumerate()
                .map(|(i, (_, ty))| OutputColumn {
                    name: format!("f{}", i + 1).into(),
                    ty: *ty,
                })
                .collect();
            let record = Record {
                columns: columns.into(),
                row: Some(row.into()),
                is_anonymous: true,
            };
            return self.assign_row(frame, at, Some(record));
        }
        let TypedValue { value, ty } = self.eval_fragment(frame, value)?;
        self.assign(frame, target, value, ty)
    }

    fn exec_integer_for(&mut self, frame: &mut Frame<'_>, step: &Stmt) -> Result<Control, Stop> {
        let Stmt::ForRange {
            label,
            variable,
            reverse,
            from,
            to,
            by,
            body,
        } = step
        else {
            unreachable!("only called for integer FOR loops")
        };
        let from = self.eval_loop_bound(frame, from, "lower bound")?;
        let to = self.eval_loop_bound(frame, to, "upper bound")?;
        let by = match by {
            Some(by) => self.eval_loop_bound(frame, by, "BY value")?,
            None => 1,
        };
        if by <= 0 {
            return Err(DbError::postgres(
                "22023",
                "BY value of FOR loop must be greater than zero",
            )
            .into());
        }
        let outer = frame.state.slots.len();
        frame.state.slots.push(Slot {
            qualifier: label.clone(),
            ..Slot::value(variable, Type::Int4, Value::Null)
        });
        let mut at = from;
        let mut any = false;
        let mut left = Control::Next;
        while if *reverse { at >= to } else { at <= to } {
            any = true;
            frame.state.slots[outer].value = Datum::Value(Value::Int(at));
            if let Some(control) = loop_outcome(self.exec_stmts(frame, body)?, label.as_ref()) {
                left = control;
                break;
            }
            at += if *reverse { -by } else { by };
        }
        frame.state.slots.truncate(outer);
        frame.set_found(any);
        Ok(left)
    }

    fn eval_loop_bound(
        &mut self,
        frame: &mut Frame<'_>,
        text: &Fragment,
        description: &str,
    ) -> Result<i64, Stop> {
        let TypedValue { value, ty } = self.eval_fragment(frame, text)?;
        match self.coerce_for_assignment(&value, ty, Type::Int4.into())? {
            Value::Int(n) => Ok(n),
            _ => Err(DbError::postgres(
                "22004",
                format!("{description} of FOR loop cannot be null"),
            )
            .into()),
        }
    }

    fn exec_query_for(
        &mut self,
        frame: &mut Frame<'_>,
        label: Option<&Arc<str>>,
        targets: &[Target],
        rows: &RowSource,
        body: &[Stmt],
    ) -> Result<Control, Stop> {
        let (planned, values) = self.rows_plan(frame, rows)?;
        let columns = shared_columns(&planned.plan.columns);
        let origin = Origin::of_fragment(frame.routine, rows.fragment());
        let mut left = Control::Next;
        let mut any = false;
        let mut fetched: Vec<Row> = Vec::new();
        let mut batch_size = FETCH_BATCH_SIZES.0;
        // The loop body runs between fetches, while the query is still in progress.
        let mut run_iterations =
            |exec: &mut Exec<'_>, fetched: &mut Vec<Row>| -> Result<Flow, Stop> {
                for row in fetched.drain(..) {
                    any = true;
                    exec.assign_targets(frame, targets, &columns, Some(&row))?;
                    if let Some(control) = loop_outcome(exec.exec_stmts(frame, body)?, label) {
                        left = control;
                        return Ok(Flow::Done);
                    }
                }
                Ok(Flow::Continue)
            };
        self.run_nested_plan(&planned, &values, origin, &mut |exec, row| {
            fetched.push(row);
            if fetched.len() < batch_size {
                return Ok(Flow::Continue);
            }
            batch_size = FETCH_BATCH_SIZES.1;
            let info = Rc::default();
            exec.in_statement(info, |exec| run_iterations(exec, &mut fetched))
        })?;
        run_iterations(self, &mut fetched)?;
        frame.set_found(any);
        Ok(left)
    }

    /// Returns the plan and parameter values of a static or dynamic query.
    pub(super) fn rows_plan(
        &mut self,
        frame: &mut Frame<'_>,
        rows: &RowSource,
    ) -> Result<(Rc<Planned>, Vec<Value>), Stop> {
        match rows {
            RowSource::Query(text) => self.plan_fragment(frame, text),
            RowSource::Execute(command, using) => self.plan_dynamic(frame, command, using),
        }
    }

    fn exec_sql_stmt(
        &mut self,
        frame: &mut Frame<'_>,
        text: &Fragment,
        into: Option<&Into>,
    ) -> Result<(), Stop> {
        let (planned, values) = self.plan_fragment(frame, text)?;
        let origin = Origin::of_fragment(frame.routine, text);
        let writes = matches!(planned.plan.kind, PlanKind::Write(_));
        let Some(into) = into else {
            if !planned.plan.columns.is_empty() {
                return Err(
                    DbError::postgres("42601", "query has no destination for result data").into(),
                );
            }
            let count =
                self.run_nested_plan(&planned, &values, origin, &mut |_, _| Ok(Flow::Continue))?;
            // A utility statement, such as `LOCK TABLE` or a schema change, leaves `FOUND` unchanged.
            if matches!(planned.plan.kind, PlanKind::Query(_) | PlanKind::Write(_)) {
                frame.set_found(count > 0);
            }
            frame.state.row_count = count;
            return Ok(());
        };
        let strict = into.strict || writes;
        let max_rows = if strict { 2 } else { 1 };
        let rows = self.fetch(origin, &planned, &values, max_rows)?;
        if rows.len() > 1 && strict {
            return Err(DbError::postgres("P0003", "query returned more than one row").into());
        }
        if rows.is_empty() && into.strict {
            return Err(DbError::postgres("P0002", "query returned no rows").into());
        }
        frame.set_found(!rows.is_empty());
        frame.state.row_count = rows.len() as u64;
        let columns = shared_columns(&planned.plan.columns);
        self.assign_targets(frame, &into.targets, &columns, rows.first())
    }

    /// Executes a statement and stops it once it has returned `most` rows.
    fn fetch(
        &mut self,
        origin: Origin<'_>,
        planned: &Planned,
        values: &[Value],
        max_rows: usize,
    ) -> Result<Vec<Row>, Stop> {
        let mut rows = Vec::new();
        self.run_nested_plan(planned, values, origin, &mut |_, row| {
            rows.push(row);
            Ok(if rows.len() >= max_rows {
                Flow::Done
            } else {
                Flow::Continue
            })
        })?;
        Ok(rows)
    }

    fn exec_dynamic(
        &mut self,
        frame: &mut Frame<'_>,
        command: &Fragment,
        into: Option<&Into>,
        using: &[Fragment],
    ) -> Result<(), Stop> {
        let (planned, values) = self.plan_dynamic(frame, command, using)?;
        let origin = Origin::of_fragment(frame.routine, command);
        let Some(into) = into else {
            let count =
                self.run_nested_plan(&planned, &values, origin, &mut |_, _| Ok(Flow::Continue))?;
            frame.state.row_count = count;
            return Ok(());
        };
        let rows = self.fetch(origin, &planned, &values, usize::MAX)?;
        if rows.len() > 1 && into.strict {
            return Err(DbError::postgres("P0003", "query returned more than one row").into());
        }
        if rows.is_empty() && into.strict {
            return Err(DbError::postgres("P0002", "query returned no rows").into());
        }
        frame.state.row_count = rows.len() as u64;
        let columns = shared_columns(&planned.plan.columns);
        self.assign_targets(frame, &into.targets, &columns, rows.first())
    }

    /// Evaluates and plans the command string of `EXECUTE`. Returns the plan and the `USING`
    /// values.
    fn plan_dynamic(
        &mut self,
        frame: &mut Frame<'_>,
        command: &Fragment,
        using: &[Fragment],
    ) -> Result<(Rc<Planned>, Vec<Value>), Stop> {
        let TypedValue { value, ty } = self.eval_fragment(frame, command)?;
        if value.is_null() {
            return Err(
                DbError::postgres("22004", "query string argument of EXECUTE is null").into(),
            );
        }
        interrupt::reserve(2 * interrupt::size_of_value(&value))?;
        let text: Arc<str> = output::text(&value, ty).into();
        let mut types = Vec::new();
        let mut values = Vec::new();
        for value in using {
            let computed = self.eval_fragment(frame, value)?;
            types.push(computed.ty);
            values.push(computed.value);
        }
        let variables = Variables {
            list: Vec::new(),
            columns_first: true,
            numbered: types.len(),
        };
        Ok((
            self.plan_body_statement(&text, (&variables, &types, &values), None)?,
            values,
        ))
    }

    /// Plans an SQL fragment with the variables in scope. Returns the plan and the variables'
    /// values.
    fn plan_fragment(
        &mut self,
        frame: &Frame<'_>,
        text: &Fragment,
    ) -> Result<(Rc<Planned>, Vec<Value>), Stop> {
        let (variables, types, values) = frame.parameters();
        // Records have just been converted to text, which grows with their nesting.
        let records = values
            .iter()
            .zip(&types)
            .filter(|(_, ty)| **ty == Type::Record);
        let record_bytes: usize = records
            .filter_map(|(value, _)| value.as_str())
            .map(str::len)
            .sum();
        interrupt::reserve(text.len() + 4 * record_bytes + 256 * values.len())?;
        // The statements of `DO` are not cached beyond the block.
        let owner = Some(frame.routine.id).filter(|id| id.0 != 0);
        let planned = self.plan_body_statement(&text.sql, (&variables, &types, &values), owner)?;
        // The server compiles a function separately for each trigger and list of argument types.
        if !planned.field_uses.is_empty() {
            let signature = argument_signature(&types[..frame.arg_count]);
            let copy = (text.span.end, &frame.trigger, signature);
            self.check_field_types(&planned, frame.routine, &copy)?;
        }
        self.check_size_use(&planned.plan, &types)?;
        Ok((planned, values))
    }

    fn run_fragment(
        &mut self,
        frame: &Frame<'_>,
        text: &Fragment,
        sink: super::RowSink<'_>,
    ) -> Result<(u64, Rc<Planned>), Stop> {
        let (planned, values) = self.plan_fragment(frame, text)?;
        let origin = Origin::of_fragment(frame.routine, text);
        let count = self.run_nested_plan(&planned, &values, origin, sink)?;
        Ok((count, planned))
    }

    pub(super) fn eval_condition(
        &mut self,
        frame: &mut Frame<'_>,
        text: &Fragment,
    ) -> Result<bool, Stop> {
        let TypedValue { value, ty } = self.eval_fragment(frame, text)?;
        let value = self.coerce_for_assignment(&value, ty, Type::Bool.into())?;
        Ok(value == Value::Bool(true))
    }

    /// Returns the text output of an expression, or `None` for NULL. The caller substitutes
    /// `<NULL>`.
    pub(super) fn text_or_null(
        &mut self,
        frame: &mut Frame<'_>,
        text: &Fragment,
    ) -> Result<Option<String>, Stop> {
        let TypedValue { value, ty } = self.eval_fragment(frame, text)?;
        Ok((!value.is_null()).then(|| output::text(&value, ty)))
    }

    fn eval_fragment_text(
        &mut self,
        frame: &mut Frame<'_>,
        text: &Fragment,
    ) -> Result<String, Stop> {
        Ok(self.text_or_null(frame, text)?.unwrap_or_default())
    }

    /// Evaluates an expression.
    pub(super) fn eval_fragment(
        &mut self,
        frame: &mut Frame<'_>,
        text: &Fragment,
    ) -> Result<TypedValue, Stop> {
        let (planned, values) = self.plan_fragment(frame, text)?;
        let columns = &planned.plan.columns;
        let [column] = &columns[..] else {
            return Err(DbError::postgres(
                "42601",
                format!("query returned {} columns", columns.len()),
            )
            .into());
        };
        let ty = match &planned.plan.kind {
            // The fields of a row constructor are known, so it can be stored in a record variable.
            PlanKind::Query(query)
                if column.ty == Type::Record
                    && let Some(Expr::Record(fields)) = as_simple_expr(query) =>
            {
                let names: Vec<String> = (1..=fields.len()).map(|n| format!("f{n}")).collect();
                let fields = names
                    .iter()
                    .zip(fields)
                    .map(|(name, (_, ty))| (name.as_str(), *ty));
                Type::Row(RowType::new("record", fields))
            }
            _ => column.ty,
        };
        if let PlanKind::Query(query) = &planned.plan.kind
            && !planned.plan.is_deep
            && let Some(expr) = as_simple_expr(query)
            && walk::volatility(expr) == Volatility::Immutable
        {
            self.check_row_type_casts(&planned.plan)?;
            let outer = super::OuterScope {
                params: &values,
                outer: None,
            };
            let value = self.evaluate(expr, &[], outer)?;
            return Ok(TypedValue { value, ty });
        }
        let origin = Origin::of_fragment(frame.routine, text);
        let rows = self.fetch(origin, &planned, &values, 2)?;
        if rows.len() > 1 {
            let display_text = text.strip_prefix("SELECT ").unwrap_or(text);
            return Err(DbError::postgres(
                "21000",
                format!("query \"{display_text}\" returned more than one row"),
            )
            .into());
        }
        let value = rows.first().and_then(|row| row.first().cloned());
        Ok(TypedValue {
            value: value.unwrap_or(Value::Null),
            ty,
        })
    }
}

/// Maps the outcome of one iteration to the outcome of the loop. `None` means that the loop
/// continues.
fn loop_outcome(control: Control, label: Option<&Arc<str>>) -> Option<Control> {
    match control {
        Control::Next | Control::Continue(None) => None,
        Control::Exit(None) => Some(Control::Next),
        Control::Exit(Some(l)) if Some(&l) == label => Some(Control::Next),
        Control::Continue(Some(l)) if Some(&l) == label => None,
        other => Some(other),
    }
}

/// Returns the expression of a `SELECT` that has a single target and no other clauses.
pub(super) fn as_simple_expr(query: &Query) -> Option<&Expr> {
    let plain = query.with.is_empty()
        && query.sort.is_empty()
        && query.limit.is_none()
        && query.offset.is_none()
        && query.locks.is_empty();
    let Body::Select(select) = &query.body else {
        return None;
    };
    let plain = plain
        && select.source.range.is_empty()
        && select.source.filter.is_empty()
        && select.grouping.is_none()
        && select.windows.is_empty();
    match &select.targets[..] {
        [expr] if plain => Some(expr),
        _ => None,
    }
}
