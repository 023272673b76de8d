//! Binds window functions, their window specifications and their frames.

use rowlock_model::{DbError, Dialect};

use super::aggregate::aggregate_kind;
use super::rules::{self, TypedExpr};
use super::{Binder, Clause};
use crate::errors;
use crate::parse::ast::{Call, Ident, Node, NodeKind, Over};
use crate::plan::expr::{AggregateKind, Expr, FrameBound, Window, WindowFrame, WindowKind};
use crate::plan::query::Kind;

/// MySQL's name for an unnamed window in error messages.
const UNNAMED: &str = "<unnamed window>";

impl Binder<'_> {
    pub(super) fn window(
        &mut self,
        call: &Call,
        name: &str,
        over: &Over,
        at: usize,
    ) -> Result<TypedExpr, DbError> {
        if !self.allows_window() {
            return Err(self.misplaced_window(&call.name.name).at(at));
        }
        let window_name = over.base.as_ref().filter(|_| over.is_named);
        self.level().current_window =
            Some(window_name.map_or_else(|| UNNAMED.into(), |base| base.name.clone()));
        let window = self.window_call(call, name, over, at);
        self.level().current_window = None;
        window
    }

    /// Returns whether this is the select list or the `ORDER BY` of a `SELECT`, outside aggregates
    /// and window functions.
    pub(super) fn allows_window(&self) -> bool {
        matches!(self.clause, Clause::Fields | Clause::Order)
            && self.levels.last().is_some_and(|level| {
                level.allows_windows && !level.no_aggregates && level.current_window.is_none()
            })
    }

    /// Returns the error for a call of the window function `name` where none is allowed.
    fn misplaced_window(&self, name: &str) -> DbError {
        let window = self
            .levels
            .last()
            .and_then(|level| level.current_window.as_deref());
        match (self.dialect, self.clause, window) {
            (Dialect::Sqlite, ..) => {
                errors::sqlite(1, format!("misuse of window function {name}()"))
            }
            (Dialect::MariaDb, ..) => self.mariadb_window_error(),
            (_, Clause::WindowPartition | Clause::WindowOrder, Some(window)) => {
                let message = format!(
                    "You cannot nest a window function in the specification of window '{window}'."
                );
                errors::mysql(3595, "HY000", message)
            }
            _ => {
                let name = name.to_lowercase();
                let message =
                    format!("You cannot use the window function '{name}' in this context.'");
                errors::mysql(3593, "HY000", message)
            }
        }
    }

    /// Returns MariaDB's error for a window function where none is allowed.
    pub(super) fn mariadb_window_error(&self) -> DbError {
        let is_argument = self.levels.last().is_some_and(|level| {
            let is_in_call = level.no_aggregates || level.current_window.is_some();
            let has_calls = matches!(self.clause, Clause::Fields | Clause::Having | Clause::Order);
            level.allows_windows && has_calls && is_in_call
        });
        let (code, message) = if is_argument {
            (
                4074,
                "Window functions can not be used as arguments to group functions.",
            )
        } else {
            (
                4015,
                "Window function is allowed only in SELECT list and ORDER BY clause",
            )
        };
        errors::mysql(code, "HY000", message)
    }

    /// Binds a key of a window's `PARTITION BY` or `ORDER BY`.
    fn in_window_key<T>(
        &mut self,
        clause: Clause,
        key: &Node,
        bind: impl FnOnce(&mut Self) -> Result<T, DbError>,
    ) -> Result<T, DbError> {
        let alias_first = match self.dialect {
            Dialect::Sqlite => Some(false),
            Dialect::MariaDb => Some(true),
            _ => None,
        };
        self.in_clause(clause, |binder| binder.in_key(key, alias_first, bind))
    }

    fn window_call(
        &mut self,
        call: &Call,
        name: &str,
        over: &Over,
        at: usize,
    ) -> Result<TypedExpr, DbError> {
        let (kind, args, ty) = self.window_kind(call, name, at)?;
        let over = self.resolve_window(over)?;
        let has_frame = matches!(
            kind,
            WindowKind::FirstValue
                | WindowKind::LastValue
                | WindowKind::NthValue
                | WindowKind::Lag
                | WindowKind::Lead
                | WindowKind::Aggregate(_)
        );
        if over.frame.is_some() && !has_frame && self.dialect == Dialect::MariaDb {
            let name = name.to_lowercase();
            let message = format!("Window frame is not allowed with '{name}'");
            return Err(errors::mysql(4017, "HY000", message).at(over.at));
        }
        let mut partition = Vec::new();
        for key in &over.partition {
            let typed = self.in_window_key(Clause::WindowPartition, key, |b| b.expr(key))?;
            let by = rules::same_type_comparison(&typed.ty, self.dialect);
            partition.push((typed.expr, by));
        }
        let mut order = Vec::new();
        for key in &over.order {
            order.push(self.in_window_key(Clause::WindowOrder, &key.expr, |b| b.order_key(key))?);
        }
        let frame = self.frame(&over)?;
        let level = self.level();
        level.windows.push(Window {
            kind,
            args,
            partition,
            order,
            frame,
        });
        level.window_names.push(call.name.name.clone());
        let index = level.windows.len() as u32 - 1;
        Ok(TypedExpr {
            expr: Expr::Window(index),
            ty,
            at,
        })
    }

    /// Returns the window function, its bound arguments and its result type.
    fn window_kind(
        &mut self,
        call: &Call,
        name: &str,
        at: usize,
    ) -> Result<(WindowKind, Vec<Expr>, crate::plan::query::Ty), DbError> {
        let number = match self.dialect {
            Dialect::MySql => Kind::Unsigned,
            _ => Kind::Int,
        };
        let (kind, value, count) = match name {
            "ROW_NUMBER" => (WindowKind::RowNumber, number, 0..=0),
            "RANK" => (WindowKind::Rank, number, 0..=0),
            "DENSE_RANK" => (WindowKind::DenseRank, number, 0..=0),
            "NTILE" => (WindowKind::Ntile, number, 1..=1),
            "LAG" => (WindowKind::Lag, Kind::Any, 1..=3),
            "LEAD" => (WindowKind::Lead, Kind::Any, 1..=3),
            "FIRST_VALUE" => (WindowKind::FirstValue, Kind::Any, 1..=1),
            "LAST_VALUE" => (WindowKind::LastValue, Kind::Any, 1..=1),
            "NTH_VALUE" => (WindowKind::NthValue, Kind::Any, 2..=2),
            // MariaDB returns these with ten digits, except in the binary protocol.
            "PERCENT_RANK" | "CUME_DIST" if self.dialect == Dialect::MariaDb => {
                return errors::unsupported(format!("the window function {name}"), at);
            }
            "PERCENT_RANK" => (WindowKind::PercentRank, Kind::Double, 0..=0),
            "CUME_DIST" => (WindowKind::CumeDist, Kind::Double, 0..=0),
            _ => {
                let Some(kind) = aggregate_kind(name, self.dialect) else {
                    return errors::unsupported(format!("the window function {name}"), at);
                };
                if call.distinct {
                    return errors::unsupported("DISTINCT in a window function", at);
                }
                if kind == AggregateKind::GroupConcat && !self.is_sqlite() {
                    let (product, description) = match self.dialect {
                        Dialect::MariaDb => {
                            ("MariaDB", "GROUP_CONCAT() aggregate as window function")
                        }
                        _ => ("MySQL", "group_concat as window function"),
                    };
                    let message =
                        format!("This version of {product} doesn't yet support '{description}'");
                    return Err(errors::mysql(1235, "42000", message).at(at));
                }
                let (aggregate, ty) = self.aggregate(call, kind)?;
                let ty = rules::value_window_type(&ty, self.dialect);
                return Ok((WindowKind::Aggregate(Box::new(aggregate)), Vec::new(), ty));
            }
        };
        // MariaDB's grammar has no third argument for LAG and LEAD.
        if self.dialect == Dialect::MariaDb && call.args.len() == 3 {
            let at = self.text[..call.args[2].at].rfind(',').unwrap_or(at);
            return Err(errors::syntax(self.dialect, &self.text, at, at + 1));
        }
        if !count.contains(&call.args.len()) {
            return Err(self.wrong_arg_count(call));
        }
        if kind == WindowKind::Ntile {
            match &call.args[0].kind {
                NodeKind::Integer(parts) if parts.parse::<u64>().is_ok_and(|n| n > 0) => {}
                NodeKind::Integer(_) => return Err(self.invalid_ntile_argument(at)),
                _ => return errors::unsupported("this argument of NTILE", call.args[0].at),
            }
        }
        let mut args = Vec::new();
        for arg in &call.args {
            args.push(self.expr(arg)?);
        }
        let ty = match args.first() {
            Some(arg) if value == Kind::Any => rules::value_window_type(&arg.ty, self.dialect),
            _ => rules::default_type(value, self.dialect),
        };
        Ok((kind, args.into_iter().map(|arg| arg.expr).collect(), ty))
    }

    fn invalid_ntile_argument(&self, at: usize) -> DbError {
        match self.dialect {
            Dialect::Sqlite => {
                errors::sqlite(1, "argument of ntile must be a positive integer").at(at)
            }
            Dialect::MariaDb => {
                errors::mysql(4024, "HY000", "Argument of NTILE must be greater than 0").at(at)
            }
            _ => errors::mysql(1210, "HY000", "Incorrect arguments to ntile").at(at),
        }
    }

    /// Resolves a window specification, inheriting from the named window that it refers to.
    fn resolve_window(&mut self, over: &Over) -> Result<Over, DbError> {
        let Some(base) = &over.base else {
            return Ok(over.clone());
        };
        let named = self.level().named_windows.clone();
        let found = named.iter().find(|(name, _)| name.name == base.name);
        let Some((_, found)) = found else {
            return Err(self.window_error(
                (3579, format!("Window name '{}' is not defined.", base.name)),
                (
                    4009,
                    format!(
                        "Window specification with name '{}' is not defined",
                        base.name
                    ),
                ),
                format!("no such window: {}", base.name),
                base,
            ));
        };
        let found = self.resolve_window(found)?;
        if over.is_named {
            return Ok(found);
        }
        if !over.partition.is_empty() {
            return Err(self.window_error(
                (3581, "A window which depends on another cannot define partitioning.".to_owned()),
                (
                    4011,
                    format!(
                        "Window specification referencing another one '{}' cannot contain partition list",
                        base.name
                    ),
                ),
                format!("cannot override PARTITION clause of window: {}", base.name),
                base,
            ));
        }
        if !over.order.is_empty() && !found.order.is_empty() {
            return Err(self.window_error(
                (
                    3583,
                    format!(
                        "Window '{UNNAMED}' cannot inherit '{}' since both contain an ORDER BY clause.",
                        base.name
                    ),
                ),
                (
                    4012,
                    format!(
                        "Referenced window specification '{}' already contains order list",
                        base.name
                    ),
                ),
                format!("cannot override ORDER BY clause of window: {}", base.name),
                base,
            ));
        }
        if found.frame.is_some() {
            return errors::unsupported(
                "a window that inherits from a window with a frame",
                base.at,
            );
        }
        Ok(Over {
            base: None,
            partition: found.partition,
            order: if over.order.is_empty() {
                found.order
            } else {
                over.order.clone()
            },
            ..over.clone()
        })
    }

    /// Registers the windows of a `WINDOW` clause.
    pub(super) fn named_windows(&mut self, windows: &[(Ident, Over)]) -> Result<(), DbError> {
        for (at, (name, _)) in windows.iter().enumerate() {
            let twice = windows[..at]
                .iter()
                .any(|(other, _)| other.name == name.name);
            if twice && !self.is_sqlite() {
                return Err(self.window_error(
                    (3591, format!("Window '{}' is defined twice.", name.name)),
                    (
                        4010,
                        format!(
                            "Multiple window specifications with the same name '{}'",
                            name.name
                        ),
                    ),
                    String::new(),
                    name,
                ));
            }
        }
        self.level().named_windows = windows.to_vec();
        Ok(())
    }

    fn window_error(
        &self,
        mysql: (u16, String),
        mariadb: (u16, String),
        sqlite: String,
        name: &Ident,
    ) -> DbError {
        match self.dialect {
            Dialect::Sqlite => errors::sqlite(1, sqlite),
            Dialect::MariaDb => errors::mysql(mariadb.0, "HY000", mariadb.1),
            _ => errors::mysql(mysql.0, "HY000", mysql.1),
        }
        .at(name.at)
    }

    /// Validates and returns the frame of a window.
    fn frame(&mut self, over: &Over) -> Result<WindowFrame, DbError> {
        let Some(frame) = over.frame else {
            return Ok(WindowFrame::default());
        };
        let rank = |bound| match bound {
            FrameBound::UnboundedPreceding => 0,
            FrameBound::Preceding(_) => 1,
            FrameBound::CurrentRow => 2,
            FrameBound::Following(_) => 3,
            FrameBound::UnboundedFollowing => 4,
        };
        let no_start = frame.start == FrameBound::UnboundedFollowing;
        let no_end = frame.end == FrameBound::UnboundedPreceding;
        if no_start || no_end || rank(frame.start) > rank(frame.end) {
            return Err(match self.dialect {
                Dialect::Sqlite => errors::sqlite(1, "unsupported frame specification"),
                Dialect::MariaDb => errors::mysql(
                    4014,
                    "HY000",
                    "Unacceptable combination of window frame bound specifications",
                ),
                _ => {
                    let (code, description) = match () {
                        () if no_start => (3584, "frame start cannot be UNBOUNDED FOLLOWING."),
                        () if no_end => (3585, "frame end cannot be UNBOUNDED PRECEDING."),
                        () => (
                            3586,
                            "frame start or end is negative, NULL or of non-integral type",
                        ),
                    };
                    errors::mysql(code, "HY000", format!("Window '{UNNAMED}': {description}"))
                }
            }
            .at(over.at));
        }
        let is_distance =
            |bound| matches!(bound, FrameBound::Preceding(_) | FrameBound::Following(_));
        if frame.by_rows || !(is_distance(frame.start) || is_distance(frame.end)) {
            return Ok(frame);
        }
        let [key] = &over.order[..] else {
            return Err(match self.dialect {
                Dialect::Sqlite => errors::sqlite(
                    1,
                    "RANGE with offset PRECEDING/FOLLOWING requires one ORDER BY expression",
                ),
                Dialect::MariaDb => errors::mysql(
                    4019,
                    "HY000",
                    "RANGE-type frame requires ORDER BY clause with single sort key",
                ),
                _ => errors::mysql(
                    3587,
                    "HY000",
                    format!(
                        "Window '{UNNAMED}' with RANGE N PRECEDING/FOLLOWING frame requires exactly one \
                         deterministic ORDER BY expression, of numeric or temporal type"
                    ),
                ),
            }
            .at(over.at));
        };
        let typed = self.expr(&key.expr)?;
        match typed.ty.kind {
            Kind::Int | Kind::Unsigned | Kind::Decimal(_) | Kind::Double => Ok(frame),
            _ => errors::unsupported("a RANGE frame over non-numeric values", key.expr.at),
        }
    }
}
