//! References to items of the select list, by alias or by position.
//!
//! A reference stands for a copy of the item. The item may contain an aggregate or a window
//! function, whose value does not exist yet when the referring clause is evaluated.

use std::sync::Arc;

use rowlock_model::{DbError, Dialect};

use super::rules::TypedExpr;
use super::{Binder, Clause};
use crate::errors;
use crate::parse::ast::{Node, NodeKind};
use crate::plan::expr::{AggregateKind, Expr};
use crate::plan::walk;

/// The form of a reference to an item of the select list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reference {
    /// A number in `GROUP BY`.
    Position,
    /// An alias that is a whole sort or grouping key.
    Key,
    /// An alias inside an expression.
    Operand,
}

/// The names of the first aggregate and the first window function in an item.
#[derive(Debug, Default)]
struct Calls {
    aggregate: Option<Arc<str>>,
    window: Option<Arc<str>>,
    /// The first aggregate in the arguments or the specification of a window function.
    aggregate_in_window: Option<Arc<str>>,
}

impl Binder<'_> {
    /// Binds one key of `GROUP BY`, `ORDER BY` or a window. If the key is just a name, `alias_first`
    /// says how aliases are visible to it. Inside an expression, a column hides an alias.
    pub(super) fn in_key<T>(
        &mut self,
        key: &Node,
        alias_first: Option<bool>,
        bind: impl FnOnce(&mut Self) -> Result<T, DbError>,
    ) -> Result<T, DbError> {
        let mut operand = key;
        while let NodeKind::Collate(inner, _) = &operand.kind
            && self.is_sqlite()
        {
            operand = inner;
        }
        let is_name = matches!(operand.kind, NodeKind::Name(_));
        let level = self.level();
        let before = (level.alias_first, level.key_is_name);
        level.alias_first = if is_name { alias_first } else { Some(false) };
        level.key_is_name = is_name;
        let bound = bind(self);
        let level = self.level();
        (level.alias_first, level.key_is_name) = before;
        bound
    }

    /// Returns the expression that a reference to the item `name` stands for in the current clause.
    ///
    /// # Errors
    /// Returns the server's error if the clause cannot use one of the item's function calls.
    pub(super) fn select_item(
        &mut self,
        name: &str,
        mut item: TypedExpr,
        reference: Reference,
    ) -> Result<TypedExpr, DbError> {
        if self.level().no_aggregates {
            self.unwrap_any_value(&mut item.expr);
        }
        let calls = self.calls_in(&mut item.expr);
        let error = match self.dialect {
            Dialect::Sqlite => self.sqlite_reference_error(name, &calls, reference),
            Dialect::MariaDb => self.mariadb_reference_error(name, &calls, reference),
            _ => self.mysql_reference_error(name, &calls, reference),
        };
        match error {
            Some(error) => Err(error.at(item.at)),
            None => Ok(item),
        }
    }

    /// Replaces `ANY_VALUE(x)`, which is not a true aggregate, with `x`.
    fn unwrap_any_value(&mut self, expr: &mut Expr) {
        let aggregates = &self.level().aggregates;
        walk::expr(expr, 0, &mut |part, depth| {
            if let (&Expr::Group { index, .. }, 0) = (&*part, depth)
                && aggregates[index as usize].kind == AggregateKind::First
            {
                *part = aggregates[index as usize].args[0].clone();
            }
            depth == 0
        });
    }

    fn calls_in(&mut self, expr: &mut Expr) -> Calls {
        let level = self.level();
        let mut calls = Calls::default();
        let mut windows = Vec::new();
        let names = &level.aggregate_names;
        let aggregate = |part: &Expr, depth| match *part {
            Expr::Group { index, .. } if depth == 0 => Some(Arc::clone(&names[index as usize])),
            _ => None,
        };
        walk::expr(expr, 0, &mut |part, depth| {
            calls.aggregate = calls.aggregate.take().or(aggregate(part, depth));
            if let (Expr::Window(index), 0) = (&*part, depth) {
                windows.push(*index as usize);
            }
            depth == 0
        });
        for index in windows {
            let name = &level.window_names[index];
            calls.window.get_or_insert_with(|| Arc::clone(name));
            walk::window(&mut level.windows[index], 0, &mut |part, depth| {
                let first = calls.aggregate_in_window.take();
                calls.aggregate_in_window = first.or(aggregate(part, depth));
                depth == 0
            });
        }
        calls
    }

    fn sqlite_reference_error(
        &mut self,
        name: &str,
        calls: &Calls,
        reference: Reference,
    ) -> Option<DbError> {
        let aggregate = calls
            .aggregate
            .as_ref()
            .or(calls.aggregate_in_window.as_ref());
        let aggregate = aggregate.filter(|_| self.level().no_aggregates);
        let window = calls.window.as_ref().filter(|_| !self.allows_window());
        let is_in_aggregate = !matches!(self.clause, Clause::Where | Clause::Group);
        let message = match (aggregate, window, reference) {
            (None, None, _) => return None,
            (Some(_), _, _) if is_in_aggregate => format!("misuse of aliased aggregate {name}"),
            (_, Some(_), Reference::Key | Reference::Operand) => {
                format!("misuse of aliased window function {name}")
            }
            (Some(function), _, Reference::Operand) => format!("misuse of aggregate: {function}()"),
            (Some(_), _, _) => super::aggregate::SQLITE_GROUP_BY_ERROR.to_owned(),
            (None, Some(function), _) => format!("misuse of window function {function}()"),
        };
        Some(errors::sqlite(1, message))
    }

    fn mysql_reference_error(
        &mut self,
        name: &str,
        calls: &Calls,
        reference: Reference,
    ) -> Option<DbError> {
        let has_aggregate = calls.aggregate.is_some() && self.level().no_aggregates;
        let has_window = calls.window.is_some() && !self.allows_window();
        Some(match (self.clause, reference) {
            _ if !has_aggregate && !has_window => return None,
            (Clause::Group, Reference::Position | Reference::Key) => cannot_group_on(name),
            _ if has_window => {
                let message = format!(
                    "You cannot use the alias '{name}' of an expression containing a window \
                     function in this context.'"
                );
                errors::mysql(3594, "HY000", message)
            }
            // MySQL prints this in place of a key that has no name.
            (Clause::Group, _) => cannot_group_on("???"),
            _ => errors::mysql(1111, "HY000", "Invalid use of group function"),
        })
    }

    fn mariadb_reference_error(
        &mut self,
        name: &str,
        calls: &Calls,
        reference: Reference,
    ) -> Option<DbError> {
        let has_aggregate = calls.aggregate.is_some();
        let has_window = calls.window.is_some() && !self.allows_window();
        let is_in_aggregate = self.level().no_aggregates;
        Some(match (self.clause, reference) {
            (Clause::Having, _) if has_aggregate && is_in_aggregate => {
                DbError::unsupported("the alias of an aggregate inside another aggregate", None)
            }
            (clause, Reference::Operand) if has_aggregate && clause != Clause::Having => {
                let message =
                    format!("Reference '{name}' not supported (reference to group function)");
                errors::mysql(1247, "42S22", message)
            }
            (Clause::Group, _) if has_aggregate => cannot_group_on(name),
            (Clause::WindowPartition | Clause::WindowOrder, _) if has_window => {
                let message = "Window function is not allowed in window specification";
                errors::mysql(4016, "HY000", message)
            }
            _ if has_window => self.mariadb_window_error(),
            _ => return None,
        })
    }
}

fn cannot_group_on(name: &str) -> DbError {
    errors::mysql(1056, "42000", format!("Can't group on '{name}'"))
}
