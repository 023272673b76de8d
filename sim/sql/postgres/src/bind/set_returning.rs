//! Rewrites a set-returning function in a select list without `FROM` into a `FROM` item.
//!
//! `SELECT generate_series(1, 3) % 2` yields one row per value of the set, exactly like `SELECT
//! generate_series % 2 FROM generate_series(1, 3)`. The rewrite is valid if the function is
//! evaluated once per row: it appears at the top of a target or under operators and casts, and
//! there is no other function call. Other queries are left unchanged and rejected later.

use std::ops::ControlFlow;

use sqlparser::ast::{self, Expr, SelectItem, Visit, Visitor};

/// Returns whether a built-in function returns a set that is one column in a select list.
pub(super) fn returns_scalar_set(name: &str) -> bool {
    matches!(
        name,
        "generate_series"
            | "generate_subscripts"
            | "pg_partition_ancestors"
            | "unnest"
            | "jsonb_array_elements"
            | "jsonb_array_elements_text"
            | "json_array_elements"
            | "json_array_elements_text"
            | "jsonb_object_keys"
            | "json_object_keys"
            | "jsonb_populate_recordset"
            | "json_populate_recordset"
    )
}

/// Returns whether a built-in function returns a set.
pub(super) fn returns_set(name: &str) -> bool {
    returns_scalar_set(name)
        || matches!(
            name,
            "pg_options_to_table"
                | "regexp_split_to_table"
                | "regexp_matches"
                | "string_to_table"
                | "jsonb_each"
                | "jsonb_each_text"
                | "json_each"
                | "json_each_text"
                | "jsonb_to_recordset"
                | "json_to_recordset"
                | "jsonb_path_query"
        )
}

/// Returns the query with its set-returning function moved into `FROM`, if it has one and the
/// rewrite is valid.
pub(super) fn move_srf_into_from(
    select: &ast::Select,
    is_set: &dyn Fn(&ast::ObjectName) -> bool,
) -> Option<ast::Select> {
    let plain =
        matches!(&select.group_by, ast::GroupByExpr::Expressions(keys, _) if keys.is_empty());
    if !select.from.is_empty() || !plain || select.having.is_some() || select.distinct.is_some() {
        return None;
    }
    if let Some(moved) = move_unnests_into_from(select) {
        return Some(moved);
    }
    let mut count = CallCounter::default();
    let _ = select.projection.visit(&mut count);
    if count.functions != 1 || count.queries != 0 {
        return None;
    }
    let mut moved = select.clone();
    let function = moved.projection.iter_mut().find_map(|item| match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => {
            extract_srf(expr, is_set)
        }
        _ => None,
    })?;
    moved.from = vec![ast::TableWithJoins {
        relation: function,
        joins: Vec::new(),
    }];
    Some(moved)
}

/// Returns the query with all its `unnest(array)` calls merged into one `unnest(array, ..)` in
/// `FROM`. Multiple sets in a select list advance in lockstep and shorter ones are padded with
/// NULL, just like the arguments of a multi-argument `unnest`.
fn move_unnests_into_from(select: &ast::Select) -> Option<ast::Select> {
    let mut moved = select.clone();
    let mut arrays = Vec::new();
    let mut columns = Vec::new();
    let mut conditional = false;
    for item in &mut moved.projection {
        let named = match item {
            SelectItem::UnnamedExpr(expr) => name_of_set(expr),
            _ => None,
        };
        let _ = ast::visit_expressions_mut(item, |expr: &mut Expr| {
            // The subscripts of an array can accompany its elements.
            let subscripts = || subscripts_array(expr).filter(|_| !arrays.is_empty());
            if let Some(array) = unnest_argument(expr).or_else(subscripts) {
                let name = ast::Ident::new(format!("unnest {}", arrays.len()));
                let name = ast::Ident::with_quote('"', name.value);
                columns.push(ast::TableAliasColumnDef {
                    name: name.clone(),
                    data_type: None,
                });
                arrays.push(array);
                *expr = Expr::Identifier(name);
            }
            // Inside these constructs, a set is not allowed or has a different meaning.
            conditional |= match expr {
                Expr::Case { .. } | Expr::Subquery(_) | Expr::Exists { .. } => true,
                Expr::Function(f) => {
                    let name = f.name.to_string().to_ascii_lowercase();
                    returns_set(&name)
                        || super::aggregate::is_aggregate(&name)
                        || matches!(name.as_str(), "coalesce" | "greatest" | "least")
                }
                _ => false,
            };
            ControlFlow::<()>::Continue(())
        });
        if let SelectItem::UnnamedExpr(expr) = item
            && let Some(name) = named
        {
            *item = SelectItem::ExprWithAlias {
                expr: expr.clone(),
                alias: ast::Ident::new(name),
            };
        }
    }
    if arrays.is_empty() || conditional {
        return None;
    }
    let args = arrays
        .into_iter()
        .map(|array| ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(array)));
    moved.from = vec![ast::TableWithJoins {
        relation: ast::TableFactor::Function {
            lateral: false,
            name: ast::ObjectName::from(vec![ast::Ident::new("unnest")]),
            args: args.collect(),
            with_ordinality: false,
            alias: Some(ast::TableAlias {
                explicit: false,
                name: ast::Ident::new("unnest"),
                columns,
                at: None,
            }),
        },
        joins: Vec::new(),
    }];
    Some(moved)
}

/// Returns the argument of a plain `unnest(array)` call.
fn unnest_argument(expr: &Expr) -> Option<Expr> {
    let Expr::Function(function) = expr else {
        return None;
    };
    let ast::FunctionArguments::List(list) = &function.args else {
        return None;
    };
    let is_unnest = function.name.to_string().eq_ignore_ascii_case("unnest");
    match &list.args[..] {
        [ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(array))] if is_unnest => {
            Some(array.clone())
        }
        _ => None,
    }
}

/// The name of an internal function that returns the result of `generate_subscripts` as an array.
pub(super) const SUBSCRIPTS_ARRAY: &str = "generate_subscripts array";

/// Rewrites a call of `generate_subscripts` to a call of [`SUBSCRIPTS_ARRAY`].
fn subscripts_array(expr: &Expr) -> Option<Expr> {
    let Expr::Function(function) = expr else {
        return None;
    };
    let name = function.name.to_string();
    name.eq_ignore_ascii_case("generate_subscripts").then(|| {
        let name = vec![ast::Ident::with_quote('"', SUBSCRIPTS_ARRAY)].into();
        Expr::Function(ast::Function {
            name,
            ..function.clone()
        })
    })
}

/// Returns the default column name of an expression, if it is that of a call that is rewritten.
fn name_of_set(expr: &Expr) -> Option<&'static str> {
    match expr {
        Expr::Cast { expr, .. } | Expr::Nested(expr) => name_of_set(expr),
        _ if unnest_argument(expr).is_some() => Some("unnest"),
        _ => subscripts_array(expr).map(|_| "generate_subscripts"),
    }
}

/// Replaces the set-returning call in an expression with a column of the same name, and returns the
/// call as a `FROM` item.
fn extract_srf(
    expr: &mut Expr,
    is_set: &dyn Fn(&ast::ObjectName) -> bool,
) -> Option<ast::TableFactor> {
    match expr {
        Expr::BinaryOp { left, right, .. } => {
            extract_srf(left, is_set).or_else(|| extract_srf(right, is_set))
        }
        Expr::UnaryOp { expr, .. } | Expr::Nested(expr) | Expr::Cast { expr, .. } => {
            extract_srf(expr, is_set)
        }
        Expr::Function(function) => {
            let name = function.name.0.last()?.as_ident()?.clone();
            let is_set = is_set(&function.name);
            let ast::FunctionArguments::List(list) = &function.args else {
                return None;
            };
            let is_plain = list.duplicate_treatment.is_none()
                && list.clauses.is_empty()
                && function.over.is_none()
                && function.filter.is_none();
            if !is_set || !is_plain {
                return None;
            }
            let factor = ast::TableFactor::Function {
                lateral: false,
                name: function.name.clone(),
                args: list.args.clone(),
                with_ordinality: false,
                // Name the single column after the function, regardless of the function's own
                // column name.
                alias: Some(ast::TableAlias {
                    explicit: false,
                    name: name.clone(),
                    columns: vec![ast::TableAliasColumnDef::from_name(name.value.clone())],
                    at: None,
                }),
            };
            *expr = Expr::Identifier(name);
            Some(factor)
        }
        _ => None,
    }
}

/// Counts the function calls and subqueries in a select list.
#[derive(Default)]
struct CallCounter {
    functions: usize,
    queries: usize,
}

impl Visitor for CallCounter {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        self.functions += usize::from(matches!(expr, Expr::Function(_)));
        ControlFlow::Continue(())
    }

    fn pre_visit_query(&mut self, _: &ast::Query) -> ControlFlow<()> {
        self.queries += 1;
        ControlFlow::Continue(())
    }
}
