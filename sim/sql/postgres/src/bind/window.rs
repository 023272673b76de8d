//! Binds window function calls, named windows and frames (manual, "Window Function Calls").

use rowlock_model::DbError;
use sqlparser::ast::{self, WindowFrameBound, WindowFrameUnits};

use super::aggregate::is_aggregate;
use super::call::Call;
use super::names::{ExprContext, WindowPart};
use super::{Binder, Typed, error, ident, reject_if, unsupported};
use crate::parse::tokens::start_of;
use crate::plan::expr::{Expr, Frame, FrameBound, FrameUnit, Window, WindowFunction};
use crate::plan::query::SortKey;
use crate::plan::types::Type;
use crate::plan::types::coerce::Context;
use crate::plan::walk;

impl Binder<'_> {
    /// Makes the windows of a `WINDOW` clause available to the current query level.
    pub(super) fn define_windows(
        &mut self,
        clause: &[ast::NamedWindowDefinition],
    ) -> Result<(), DbError> {
        for ast::NamedWindowDefinition(name, definition) in clause {
            let at = start_of(name.span);
            let name = ident(name);
            let ast::NamedWindowExpr::WindowSpec(spec) = definition else {
                return unsupported("a window definition without parentheses", at);
            };
            if self
                .level()
                .named_windows
                .iter()
                .any(|(other, _)| *other == name)
            {
                return error("42P20", format!("window \"{name}\" is already defined"), at);
            }
            let spec = self.complete_window(spec)?;
            self.level().named_windows.push((name, spec));
        }
        Ok(())
    }

    /// Reports the errors in the named windows, including those that no call uses.
    pub(super) fn check_named_windows(&mut self) -> Result<(), DbError> {
        for (_, spec) in self.level().named_windows.clone() {
            let checked = self.window_definition(WindowFunction::RowNumber, &spec, self.begin);
            self.level().in_window = None;
            checked?;
        }
        Ok(())
    }

    fn named_window(&mut self, name: &ast::Ident) -> Result<ast::WindowSpec, DbError> {
        let at = start_of(name.span);
        let name = ident(name);
        match self
            .level()
            .named_windows
            .iter()
            .find(|(other, _)| *other == name)
        {
            Some((_, spec)) => Ok(spec.clone()),
            None => error("42704", format!("window \"{name}\" does not exist"), at),
        }
    }

    /// Returns a definition with the clauses that it copies from a named window.
    fn complete_window(&mut self, spec: &ast::WindowSpec) -> Result<ast::WindowSpec, DbError> {
        let Some(name) = &spec.window_name else {
            return Ok(spec.clone());
        };
        let mut base = self.named_window(name)?;
        let at = start_of(name.span);
        let name = ident(name);
        let message = if !spec.partition_by.is_empty() {
            format!("cannot override PARTITION BY clause of window \"{name}\"")
        } else if !spec.order_by.is_empty() && !base.order_by.is_empty() {
            format!("cannot override ORDER BY clause of window \"{name}\"")
        } else if base.window_frame.is_some() {
            format!("cannot copy window \"{name}\" because it has a frame clause")
        } else {
            base.order_by.extend_from_slice(&spec.order_by);
            base.window_frame.clone_from(&spec.window_frame);
            return Ok(base);
        };
        error("42P20", message, at)
    }

    pub(super) fn window_call(
        &mut self,
        call: &Call<'_>,
        over: &ast::WindowType,
    ) -> Result<Typed, DbError> {
        let not_allowed = |place| {
            let message = format!("window functions are not allowed in {place}");
            error("42P20", message, call.at)
        };
        let level = self.level();
        match (level.context, level.in_window) {
            (ExprContext::Clause(clause), _) => not_allowed(clause),
            (ExprContext::Having, _) => not_allowed("HAVING"),
            (_, Some(WindowPart::Definition)) => not_allowed("window definitions"),
            _ if level.in_aggregate => {
                let message = "aggregate function calls cannot contain window function calls";
                error("42803", message, call.at)
            }
            (_, Some(WindowPart::Arguments)) => {
                error("42P20", "window function calls cannot be nested", call.at)
            }
            (_, None) => {
                level.in_window = Some(WindowPart::Arguments);
                let window = self.window(call, over);
                self.level().in_window = None;
                window
            }
        }
    }

    fn window(&mut self, call: &Call<'_>, over: &ast::WindowType) -> Result<Typed, DbError> {
        let spec = match over {
            ast::WindowType::WindowSpec(spec) => self.complete_window(spec)?,
            ast::WindowType::NamedWindow(name) => self.named_window(name)?,
        };
        if call.distinct || !call.order.is_empty() {
            let clause = if call.distinct {
                "DISTINCT"
            } else {
                "aggregate ORDER BY"
            };
            let message = format!("{clause} is not implemented for window functions");
            return error("0A000", message, call.at);
        }
        if call.filter.is_some() && !is_aggregate(&call.name) {
            return unsupported(format!("FILTER with {}", call.name), call.at);
        }
        let (function, ty) = match call.name.as_str() {
            "row_number" => (WindowFunction::RowNumber, Type::Int8),
            "rank" => (WindowFunction::Rank, Type::Int8),
            "dense_rank" => (WindowFunction::DenseRank, Type::Int8),
            name if is_aggregate(name) => {
                let aggregate = self.aggregate(call)?;
                let ty = aggregate.ty;
                (WindowFunction::Aggregate(Box::new(aggregate)), ty)
            }
            "percent_rank" => (WindowFunction::PercentRank, Type::Float8),
            "cume_dist" => (WindowFunction::CumeDist, Type::Float8),
            "ntile" | "lag" | "lead" | "first_value" | "last_value" | "nth_value" => {
                self.value_window(call)?
            }
            _ => return unsupported(format!("the window function {}", call.name), call.at),
        };
        let window = self.window_definition(function, &spec, call.at)?;
        let windows = &mut self.level().windows;
        windows.push(window);
        Ok(Typed::new(
            Expr::Window(windows.len() as u32 - 1),
            ty,
            call.at,
        ))
    }

    /// Binds a [complete](Self::complete_window) definition as the window of `function`.
    fn window_definition(
        &mut self,
        function: WindowFunction,
        spec: &ast::WindowSpec,
        at: usize,
    ) -> Result<Window, DbError> {
        let ast::WindowSpec {
            window_name: _,
            partition_by,
            order_by,
            window_frame,
        } = spec;
        self.level().in_window = Some(WindowPart::Definition);
        let mut partition = Vec::with_capacity(partition_by.len());
        for tree in partition_by {
            let typed = self.expr(tree)?;
            let typed = self.resolve_unknown(typed)?;
            super::select::require_equality(typed.ty, typed.at)?;
            partition.push((typed.expr, typed.ty));
        }
        let mut sort = Vec::new();
        let mut order = Vec::new();
        for key in order_by {
            let (key, typed) = self.sort_key(key, order.len())?;
            sort.push(key);
            order.push(typed.expr);
        }
        let frame = match window_frame {
            Some(frame) => self.frame(frame, &sort, at)?,
            None => Frame::DEFAULT,
        };
        Ok(Window {
            function,
            partition,
            sort,
            order,
            frame,
        })
    }

    /// Binds a window function that takes arguments and is not an aggregate.
    fn value_window(&mut self, call: &Call<'_>) -> Result<(WindowFunction, Type), DbError> {
        let name = call.name.as_str();
        let mut args = Vec::with_capacity(call.args.len());
        for arg in &call.args {
            let typed = self.expr(arg)?;
            args.push(typed);
        }
        let fits = match name {
            "lag" | "lead" => (1..=3).contains(&args.len()),
            "nth_value" => args.len() == 2,
            _ => args.len() == 1,
        };
        if !fits || call.star {
            return unsupported(format!("this call of {name}"), call.at);
        }
        let mut args = args.into_iter();
        let Some(first) = args.next() else {
            return unsupported(format!("this call of {name}"), call.at);
        };
        if name == "ntile" {
            let groups = self.require_type(first, Type::Int4, name)?;
            return Ok((WindowFunction::Ntile(Box::new(groups.expr)), Type::Int4));
        }
        let first = self.resolve_unknown(first)?;
        let ty = first.ty;
        let value = Box::new(first.expr);
        let mut integer = |this: &mut Self| match args.next() {
            Some(typed) => Ok::<_, DbError>(this.require_type(typed, Type::Int4, name)?.expr),
            None => Ok(Expr::Const(rowlock_model::Value::Int(1))),
        };
        let function = match name {
            "first_value" => WindowFunction::FirstValue(value),
            "last_value" => WindowFunction::LastValue(value),
            "nth_value" => WindowFunction::NthValue(value, Box::new(integer(self)?)),
            _ => {
                let offset = Box::new(integer(self)?);
                let default = match args.next() {
                    Some(typed) => match self.coerce(
                        typed,
                        ty,
                        crate::plan::types::coerce::Context::Implicit,
                    )? {
                        Some(typed) => typed.expr,
                        None => {
                            return unsupported(
                                format!("{name} with a default of another type"),
                                call.at,
                            );
                        }
                    },
                    None => Expr::Const(rowlock_model::Value::Null),
                };
                WindowFunction::LeadLag {
                    backward: name == "lag",
                    value,
                    offset,
                    default: Box::new(default),
                }
            }
        };
        Ok((function, ty))
    }

    /// Binds the frame of a window with the sort keys `sort`.
    fn frame(
        &mut self,
        frame: &ast::WindowFrame,
        sort: &[SortKey],
        at: usize,
    ) -> Result<Frame, DbError> {
        use WindowFrameBound::{CurrentRow, Following, Preceding};
        let ast::WindowFrame {
            units,
            start_bound,
            end_bound,
        } = frame;
        let end = end_bound.as_ref().unwrap_or(&CurrentRow);
        let unit = match units {
            WindowFrameUnits::Rows => FrameUnit::Rows,
            WindowFrameUnits::Range => FrameUnit::Range,
            WindowFrameUnits::Groups => FrameUnit::Groups,
        };
        let message = match (start_bound, end) {
            (Following(None), _) => "frame start cannot be UNBOUNDED FOLLOWING",
            (_, Preceding(None)) => "frame end cannot be UNBOUNDED PRECEDING",
            (Following(_), _) if end_bound.is_none() => {
                "frame starting from following row cannot end with current row"
            }
            (CurrentRow, Preceding(_)) => {
                "frame starting from current row cannot have preceding rows"
            }
            (Following(_), Preceding(_) | CurrentRow) => {
                "frame starting from following row cannot have preceding rows"
            }
            _ if unit == FrameUnit::Groups && sort.is_empty() => {
                "GROUPS mode requires an ORDER BY clause"
            }
            _ => {
                let start = self.frame_bound(start_bound, unit, sort, at)?;
                let end = self.frame_bound(end, unit, sort, at)?;
                return Ok(Frame { unit, start, end });
            }
        };
        error("42P20", message, at)
    }

    fn frame_bound(
        &mut self,
        bound: &WindowFrameBound,
        unit: FrameUnit,
        sort: &[SortKey],
        at: usize,
    ) -> Result<FrameBound, DbError> {
        let (tree, precedes) = match bound {
            WindowFrameBound::CurrentRow => return Ok(FrameBound::CurrentRow),
            WindowFrameBound::Preceding(None) | WindowFrameBound::Following(None) => {
                return Ok(FrameBound::Unbounded);
            }
            WindowFrameBound::Preceding(Some(tree)) => (tree, true),
            WindowFrameBound::Following(Some(tree)) => (tree, false),
        };
        let (ty, context, clause) = match (unit, sort) {
            (FrameUnit::Rows, _) => (Type::Int8, Context::Assignment, "window ROWS"),
            (FrameUnit::Groups, _) => (Type::Int8, Context::Assignment, "window GROUPS"),
            (FrameUnit::Range, [key]) => {
                let ty = match key.ty {
                    Type::Int2 | Type::Int4 | Type::Int8 => Type::Int8,
                    Type::Numeric => Type::Numeric,
                    Type::Date | Type::Timestamp | Type::TimestampTz => Type::Interval,
                    other => return unsupported(format!("a RANGE offset for type {other}"), at),
                };
                (ty, Context::Implicit, "window RANGE")
            }
            (FrameUnit::Range, _) => {
                let message =
                    "RANGE with offset PRECEDING/FOLLOWING requires exactly one ORDER BY column";
                return error("42P20", message, at);
            }
        };
        let typed = self.in_context(ExprContext::Clause(clause), |this| this.expr(tree))?;
        let Some(offset) = self.coerce(typed, ty, context)? else {
            return unsupported("a frame offset of this type", at);
        };
        reject_if(
            walk::entries_used(&offset.expr) != 0,
            "a frame offset that reads a column",
            at,
        )?;
        Ok(FrameBound::Offset {
            offset: offset.expr,
            precedes,
        })
    }
}
