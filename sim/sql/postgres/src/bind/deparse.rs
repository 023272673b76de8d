//! Produces the text of a stored expression as the server prints it, with its implicit casts and
//! canonical parentheses (`ruleutils.c`). An expression with any other syntax gets no text.

use std::sync::Arc;

use rowlock_model::Value;
use sqlparser::ast::{self, BinaryOperator, UnaryOperator};

use super::expr::{strip_parens, symbol};
use super::names::{ExprContext, Level};
use super::{Binder, Typed};
use crate::plan::catalog::Table;
use crate::plan::deparsed::{Deparsed, Piece, constant_text, referenced_columns};
use crate::plan::expr::Expr;
use crate::plan::qualified::{PUBLIC, full_name, quote_identifier};
use crate::plan::types::coerce::{Category, Context, category, common_type};
use crate::plan::types::output::depends_on_zone;
use crate::plan::types::{DeclaredType, Type};

/// The kind of a node, which determines where pretty printing needs parentheses (`isSimpleNode`).
#[derive(Clone, Copy, Debug, PartialEq)]
enum Shape {
    /// A column, a constant or other self-delimiting syntax.
    Atom,
    /// A function call.
    Call,
    /// An operator, with its precedence if it is additive (1) or multiplicative (2).
    Operator(Option<u8>),
    /// `IS ..`.
    Test,
    And,
    Or,
    Not,
    /// Anything else, which is always parenthesized as an operand.
    Other,
}

impl Shape {
    /// Returns whether a node of this shape needs no parentheses as an operand of `parent`.
    fn binds_tighter(self, parent: Shape, is_first: bool) -> bool {
        use Shape::{And, Atom, Call, Not, Operator, Or, Test};
        match (self, parent) {
            (Atom | Call, _) => true,
            (Operator(Some(own)), Operator(Some(outer))) => {
                own > outer || (own == outer && is_first)
            }
            (Operator(_) | Test, And | Or | Not) | (And | Not, And | Or) | (Or, Or) => true,
            _ => false,
        }
    }
}

/// A subexpression with its text. The text of an untyped literal is empty until it is coerced.
struct Node {
    pieces: Vec<Piece>,
    shape: Shape,
    typed: Typed,
}

fn text(text: impl Into<String>) -> Piece {
    Piece::Text(text.into())
}

/// Surrounds `pieces` with parentheses that pretty printing omits.
fn redundant(pieces: Vec<Piece>) -> Vec<Piece> {
    [
        vec![Piece::Redundant('(')],
        pieces,
        vec![Piece::Redundant(')')],
    ]
    .concat()
}

/// Joins the text of `nodes` with commas, between `open` and `close`.
fn list(open: &str, nodes: &[Node], close: &str) -> Vec<Piece> {
    let items: Vec<Vec<Piece>> = nodes.iter().map(|node| node.pieces.clone()).collect();
    [vec![text(open)], items.join(&text(", ")), vec![text(close)]].concat()
}

impl Node {
    /// Returns the text of this node as an operand of `parent`.
    fn operand(&self, parent: Shape, is_first: bool) -> Vec<Piece> {
        if self.shape.binds_tighter(parent, is_first) {
            return self.pieces.clone();
        }
        // Pretty printing needs the parentheses that the other format always has.
        match &self.pieces[..] {
            [Piece::Redundant('('), inner @ .., Piece::Redundant(')')] => {
                [&[text("(")], inner, &[text(")")]].concat()
            }
            cast => [&[Piece::Pretty('(')], cast, &[Piece::Pretty(')')]].concat(),
        }
    }
}

/// Formats a constant (`get_const_expr`).
fn constant(value: &Value, declared: DeclaredType) -> Vec<Piece> {
    if depends_on_zone(declared.ty) {
        let value = Piece::Zoned(value.clone(), declared.ty);
        return vec![value, text("::"), Piece::Type(declared)];
    }
    let printed = constant_text(value, declared.ty);
    let is_typed = printed.starts_with('\'') || value.is_null() || declared.modifier.is_some();
    if is_typed {
        vec![text(printed), text("::"), Piece::Type(declared)]
    } else {
        vec![text(printed)]
    }
}

/// The state for printing one expression.
struct Printer<'b, 'c> {
    binder: &'b mut Binder<'c>,
    /// The columns that the bound expression reads.
    columns: Vec<(u32, usize)>,
}

impl Binder<'_> {
    /// Returns the text of `tree`, which was bound to `bound` in the current query level. An untyped
    /// literal has the type `target`.
    pub(super) fn deparse(&mut self, tree: &ast::Expr, target: Type, bound: &Expr) -> Deparsed {
        let columns = referenced_columns(bound);
        let known = self.dependencies.borrow().len();
        let mut printer = Printer {
            binder: self,
            columns,
        };
        // The server does not print the implicit cast at the top of an expression.
        let node = printer.node(tree).and_then(|node| match node.typed.ty {
            Type::Unknown => printer.coerce(node, target),
            _ => Some(node),
        });
        // Printing an expression does not evaluate it.
        self.dependencies.get_mut().truncate(known);
        Deparsed {
            is_call: node.as_ref().is_some_and(|node| node.shape == Shape::Call),
            pieces: node.map(|node| node.pieces.into()),
        }
    }

    /// Like [`deparse`](Self::deparse), for a default expression.
    pub(super) fn deparse_default(&mut self, tree: &ast::Expr, target: Type) -> Deparsed {
        let level = Level::new(ExprContext::Clause("DEFAULT expressions"));
        let bound = Expr::Const(Value::Null);
        let deparsed = self.in_level(level, |this| Ok(this.deparse(tree, target, &bound)));
        deparsed.unwrap_or_default()
    }

    /// Like [`deparse`](Self::deparse), for an expression over a row of `table`.
    pub(super) fn deparse_over(
        &mut self,
        table: &Table,
        tree: &ast::Expr,
        target: Type,
        bound: &Expr,
    ) -> Deparsed {
        let table = Arc::new(table.clone());
        let level = Level::new(ExprContext::Clause("stored expressions"));
        let deparsed = self.in_level(level, |this| {
            this.level().names = this.table_item(&table, &table.name, None, this.begin)?.1;
            Ok(this.deparse(tree, target, bound))
        });
        deparsed.unwrap_or_default()
    }
}

impl Printer<'_, '_> {
    fn node(&mut self, tree: &ast::Expr) -> Option<Node> {
        use ast::Expr as E;
        let tree = strip_parens(tree);
        if let E::Cast {
            expr, data_type, ..
        } = tree
        {
            let declared = self.binder.data_type(data_type, 0).ok()?;
            return self.explicit_cast(expr, declared);
        }
        let typed = self.binder.expr(tree).ok()?;
        let (pieces, shape) = match (tree, &typed.expr) {
            (E::Value(_), _) if typed.is_untyped() => (Vec::new(), Shape::Atom),
            (
                E::Value(_) | E::TypedString(_) | E::Interval(_) | E::UnaryOp { .. },
                Expr::Const(value),
            ) => (constant(value, typed.ty.into()), Shape::Atom),
            (E::Identifier(_) | E::CompoundIdentifier(_), Expr::Column { entry, column, .. }) => {
                let column = (*entry, *column as usize);
                let at = self.columns.iter().position(|c| *c == column)?;
                (vec![Piece::Column(at)], Shape::Atom)
            }
            (E::Identifier(name), Expr::Host { .. }) => {
                (vec![text(name.value.to_ascii_uppercase())], Shape::Call)
            }
            (E::Function(function), _) => (self.function(function, typed.ty)?, Shape::Call),
            (E::AtTimeZone { .. } | E::Extract { .. } | E::Trim { .. }, _) => {
                (self.keyword_call(tree)?, Shape::Call)
            }
            (E::Array(array), _) => {
                let Type::Array(element) = typed.ty else {
                    return None;
                };
                let items = self.coerced(array.elem.iter(), *element)?;
                (list("ARRAY[", &items, "]"), Shape::Atom)
            }
            (
                E::Case {
                    operand: None,
                    conditions,
                    else_result,
                    ..
                },
                _,
            ) => (
                self.case(conditions, else_result.as_deref(), typed.ty)?,
                Shape::Atom,
            ),
            _ => {
                let (pieces, shape) = self.operation(tree)?;
                (redundant(pieces), shape)
            }
        };
        Some(Node {
            pieces,
            shape,
            typed,
        })
    }

    /// Returns the text of an operator or predicate, without its outer parentheses.
    fn operation(&mut self, tree: &ast::Expr) -> Option<(Vec<Piece>, Shape)> {
        use ast::Expr as E;
        match tree {
            E::BinaryOp { op, .. } if matches!(op, BinaryOperator::And | BinaryOperator::Or) => {
                self.and_or(tree, op)
            }
            E::BinaryOp { left, op, right } => self.operator(left, symbol(op)?, right),
            E::UnaryOp { op, expr } => {
                let (prefix, shape) = match op {
                    UnaryOperator::Not => ("NOT ", Shape::Not),
                    UnaryOperator::Minus => ("- ", Shape::Operator(None)),
                    _ => return None,
                };
                let operand = self.node(expr)?.operand(shape, false);
                Some(([vec![text(prefix)], operand].concat(), shape))
            }
            E::IsNull(inner) => self.test(inner, " IS NULL"),
            E::IsNotNull(inner) => self.test(inner, " IS NOT NULL"),
            E::IsTrue(inner) => self.test(inner, " IS TRUE"),
            E::IsNotTrue(inner) => self.test(inner, " IS NOT TRUE"),
            E::IsFalse(inner) => self.test(inner, " IS FALSE"),
            E::IsNotFalse(inner) => self.test(inner, " IS NOT FALSE"),
            E::IsDistinctFrom(left, right) => {
                let (left, right) = self.operands(left, "=", right)?;
                let [left, right] = [left, right].map(|side| side.operand(Shape::Test, false));
                let pieces = [left, vec![text(" IS DISTINCT FROM ")], right].concat();
                Some((pieces, Shape::Test))
            }
            E::Between {
                expr,
                negated,
                low,
                high,
            } => {
                let (above, word, below, shape) = if *negated {
                    ("<", " OR ", ">", Shape::Or)
                } else {
                    (">=", " AND ", "<=", Shape::And)
                };
                let low = redundant(self.operator(expr, above, low)?.0);
                let high = redundant(self.operator(expr, below, high)?.0);
                Some(([low, vec![text(word)], high].concat(), shape))
            }
            E::Like {
                negated,
                expr,
                pattern,
                escape_char: None,
                ..
            } => self.operator(expr, if *negated { "!~~" } else { "~~" }, pattern),
            E::ILike {
                negated,
                expr,
                pattern,
                escape_char: None,
                ..
            } => self.operator(expr, if *negated { "!~~*" } else { "~~*" }, pattern),
            E::In {
                expr,
                target: ast::InTarget::List(items),
                negated,
                ..
            } => self.in_list(expr, items, *negated),
            E::AnyOp {
                left,
                compare_op,
                right,
                ..
            } => {
                let left = self.node(left)?;
                let right = self.node(right)?;
                self.quantified(left, symbol(compare_op)?, "ANY", right)
            }
            E::AllOp {
                left,
                compare_op,
                right,
            } => {
                let left = self.node(left)?;
                let right = self.node(right)?;
                self.quantified(left, symbol(compare_op)?, "ALL", right)
            }
            _ => None,
        }
    }

    /// Prints `AND` or `OR`. Like the server's grammar, this flattens only the left operand.
    fn and_or(&mut self, tree: &ast::Expr, op: &BinaryOperator) -> Option<(Vec<Piece>, Shape)> {
        let (word, shape) = match op {
            BinaryOperator::And => (" AND ", Shape::And),
            _ => (" OR ", Shape::Or),
        };
        let mut operands = Vec::new();
        let mut pending = vec![(tree, true)];
        while let Some((node, is_left)) = pending.pop() {
            // A long chain has been balanced, so it can continue on the right without parentheses.
            match if is_left { strip_parens(node) } else { node } {
                ast::Expr::BinaryOp {
                    left,
                    op: same,
                    right,
                } if same == op => {
                    pending.extend([(&**left, is_left), (&**right, false)]);
                }
                _ => operands.push(node),
            }
        }
        let nodes = self.coerced(operands.into_iter().rev(), Type::Bool)?;
        let parts: Vec<_> = nodes.iter().map(|n| n.operand(shape, false)).collect();
        Some((parts.join(&text(word)), shape))
    }

    fn test(&mut self, inner: &ast::Expr, words: &str) -> Option<(Vec<Piece>, Shape)> {
        let operand = self.node(inner).filter(|node| !node.typed.is_untyped())?;
        let operand = operand.operand(Shape::Test, false);
        Some(([operand, vec![text(words)]].concat(), Shape::Test))
    }

    /// Returns the operand types of the operator that the binder chooses.
    fn operand_types(&mut self, left: &Typed, symbol: &str, right: &Typed) -> Option<[Type; 2]> {
        self.binder.call_arg_types.clear();
        let bound = self.binder.operator(symbol, left.clone(), right.clone(), 0);
        bound.ok()?;
        // An operator without a fixed signature is `||` of text and any other type.
        let polymorphic = [left.ty, right.ty].map(|ty| match category(ty) {
            Category::String | Category::Unknown => Type::Text,
            _ => ty,
        });
        Some(<[Type; 2]>::try_from(&self.binder.call_arg_types[..]).unwrap_or(polymorphic))
    }

    fn operands(
        &mut self,
        left: &ast::Expr,
        symbol: &str,
        right: &ast::Expr,
    ) -> Option<(Node, Node)> {
        let left = self.node(left)?;
        let right = self.node(right)?;
        let [a, b] = self.operand_types(&left.typed, symbol, &right.typed)?;
        Some((self.coerce(left, a)?, self.coerce(right, b)?))
    }

    fn operator(
        &mut self,
        left: &ast::Expr,
        symbol: &str,
        right: &ast::Expr,
    ) -> Option<(Vec<Piece>, Shape)> {
        let (left, right) = self.operands(left, symbol, right)?;
        let shape = Shape::Operator(match symbol {
            "+" | "-" => Some(1),
            "*" | "/" | "%" => Some(2),
            _ => None,
        });
        let left = left.operand(shape, true);
        let right = right.operand(shape, false);
        let pieces = [left, vec![text(format!(" {symbol} "))], right].concat();
        Some((pieces, shape))
    }

    /// Prints `IN` with a list of constants, which the server turns into a comparison with an array.
    fn in_list(
        &mut self,
        left: &ast::Expr,
        items: &[ast::Expr],
        negated: bool,
    ) -> Option<(Vec<Piece>, Shape)> {
        let (symbol, quantifier) = if negated { ("<>", "ALL") } else { ("=", "ANY") };
        if let [only] = items {
            return self.operator(left, symbol, only);
        }
        let left = self.node(left)?;
        let mut types = vec![left.typed.ty];
        for item in items {
            let item = self.binder.expr(item).ok()?;
            types.push(
                referenced_columns(&item.expr)
                    .is_empty()
                    .then_some(item.ty)?,
            );
        }
        let element = common_type(&types).ok()?;
        let array = Node {
            pieces: list("ARRAY[", &self.coerced(items.iter(), element)?, "]"),
            shape: Shape::Atom,
            typed: Typed::new(Expr::Array(Vec::new()), super::array_of(element)?, 0),
        };
        self.quantified(left, symbol, quantifier, array)
    }

    fn quantified(
        &mut self,
        left: Node,
        symbol: &str,
        quantifier: &str,
        array: Node,
    ) -> Option<(Vec<Piece>, Shape)> {
        let element = match array.typed.ty {
            Type::Array(element) => *element,
            _ => Type::Unknown,
        };
        let placeholder = Typed::new(Expr::Const(Value::Null), element, 0);
        let [a, b] = self.operand_types(&left.typed, symbol, &placeholder)?;
        let left = self.coerce(left, a)?.operand(Shape::Other, true);
        let array = self.coerce(array, super::array_of(b)?)?.pieces;
        let open = vec![text(format!(" {symbol} {quantifier} ("))];
        Some(([left, open, array, vec![text(")")]].concat(), Shape::Other))
    }

    fn case(
        &mut self,
        conditions: &[ast::CaseWhen],
        otherwise: Option<&ast::Expr>,
        ty: Type,
    ) -> Option<Vec<Piece>> {
        let mut pieces = vec![text("\nCASE")];
        let mut add = |this: &mut Self, words: &str, tree: &ast::Expr, ty: Type| {
            let node = this.coerced([tree].into_iter(), ty)?.pop()?;
            // The indentation of a nested CASE is not modeled.
            let is_nested = node.pieces.contains(&text("\nCASE"));
            pieces.push(text(words));
            pieces.extend(node.pieces);
            (!is_nested).then_some(())
        };
        for ast::CaseWhen { condition, result } in conditions {
            add(self, "\n    WHEN ", condition, Type::Bool)?;
            add(self, " THEN ", result, ty)?;
        }
        let null = ast::Expr::value(ast::Value::Null);
        add(self, "\n    ELSE ", otherwise.unwrap_or(&null), ty)?;
        pieces.push(text("\nEND"));
        Some(pieces)
    }

    fn function(&mut self, function: &ast::Function, result: Type) -> Option<Vec<Piece>> {
        let (schema, name) = self.binder.split_name(&function.name, 0).ok()?;
        let arguments = match &function.args {
            ast::FunctionArguments::None => return Some(vec![text(name.to_ascii_uppercase())]),
            ast::FunctionArguments::List(arguments) => arguments,
            ast::FunctionArguments::Subquery(_) => return None,
        };
        let trees = arguments.args.iter().map(|arg| match arg {
            ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(tree)) => Some(tree),
            _ => None,
        });
        let trees: Vec<&ast::Expr> = trees.collect::<Option<_>>()?;
        if matches!(&*name, "coalesce" | "greatest" | "least" | "nullif") {
            let args = self.coerced(trees.into_iter(), result)?;
            return Some(list(&format!("{}(", name.to_ascii_uppercase()), &args, ")"));
        }
        let nodes = trees.into_iter().map(|tree| self.node(tree));
        let nodes: Vec<Node> = nodes.collect::<Option<_>>()?;
        let schema = schema.filter(|schema| schema != "pg_catalog");
        let args = nodes.iter().map(|node| node.typed.clone()).collect();
        self.binder.call_arg_types.clear();
        self.binder
            .call_in(schema.as_deref(), &name, args, 0)
            .ok()?;
        let types = std::mem::take(&mut self.binder.call_arg_types);
        let mut args = Vec::with_capacity(nodes.len());
        for (at, node) in nodes.into_iter().enumerate() {
            args.push(match (types.get(at), &node.typed.expr) {
                (Some(ty), _) => self.coerce(node, *ty)?,
                // A function that accepts any type leaves a literal untyped.
                (None, Expr::Const(Value::Text(literal))) if node.typed.is_untyped() => Node {
                    pieces: vec![text(format!("'{}'", literal.replace('\'', "''")))],
                    ..node
                },
                (None, _) if node.typed.is_untyped() => return None,
                (None, _) => node,
            });
        }
        let name = match schema.filter(|schema| schema != PUBLIC) {
            Some(schema) => full_name(&schema, &name),
            None => quote_identifier(&name),
        };
        Some(list(&format!("{name}("), &args, ")"))
    }

    /// Prints a function call that has its own syntax.
    fn keyword_call(&mut self, tree: &ast::Expr) -> Option<Vec<Piece>> {
        // The server omits the implicit casts of the arguments here.
        let mut argument = |tree: &ast::Expr| {
            let node = self.node(tree)?;
            match node.typed.ty {
                Type::Unknown => self.coerce(node, Type::Text),
                _ => Some(node),
            }
        };
        let (open, inner) = match tree {
            ast::Expr::AtTimeZone {
                timestamp,
                time_zone,
            } => {
                let value = argument(timestamp)?.operand(Shape::Other, true);
                let zone = argument(time_zone)?.operand(Shape::Other, false);
                let inner = [value, vec![text(" AT TIME ZONE ")], zone].concat();
                ("(".to_owned(), inner)
            }
            ast::Expr::Extract { field, expr, .. } => {
                let field = field.to_string().to_ascii_lowercase();
                let open = format!("EXTRACT({} FROM ", field.trim_matches('\''));
                (open, argument(expr)?.pieces)
            }
            ast::Expr::Trim {
                trim_where,
                trim_what: None,
                expr,
                ..
            } => {
                let side = trim_where.unwrap_or(ast::TrimWhereField::Both);
                (format!("TRIM({side} FROM "), argument(expr)?.pieces)
            }
            _ => return None,
        };
        Some([vec![text(open)], inner, vec![text(")")]].concat())
    }

    fn explicit_cast(&mut self, inner: &ast::Expr, target: DeclaredType) -> Option<Node> {
        // A cast of an array constructor applies to its elements.
        if let (ast::Expr::Array(array), Type::Array(element)) = (strip_parens(inner), target.ty) {
            let declared = DeclaredType {
                ty: *element,
                ..target
            };
            let items = array.elem.iter().map(|e| self.explicit_cast(e, declared));
            let items: Vec<Node> = items.collect::<Option<_>>()?;
            let mut pieces = list("ARRAY[", &items, "]");
            if items.is_empty() {
                pieces.extend([text("::"), Piece::Type(target)]);
            }
            return Some(Node {
                pieces,
                shape: Shape::Atom,
                typed: Typed::new(Expr::Array(Vec::new()), target.ty, 0),
            });
        }
        let node = self.node(inner)?;
        self.cast(node, target)
    }

    /// Prints each expression with its implicit cast to `target`.
    fn coerced<'t>(
        &mut self,
        trees: impl Iterator<Item = &'t ast::Expr>,
        target: Type,
    ) -> Option<Vec<Node>> {
        let coerce = |tree| {
            let node = self.node(tree)?;
            self.coerce(node, target)
        };
        trees.map(coerce).collect()
    }

    fn coerce(&mut self, node: Node, target: Type) -> Option<Node> {
        self.cast(node, target.into())
    }

    fn cast(&mut self, node: Node, target: DeclaredType) -> Option<Node> {
        let from = node.typed.ty;
        if from == target.ty && target.modifier.is_none() {
            return Some(node);
        }
        // The modifier is printed, but not applied to the literal.
        let typed = self
            .binder
            .coerce(node.typed.clone(), target.ty, Context::Explicit);
        let typed = typed.ok()??;
        let (pieces, shape) = match &typed.expr {
            Expr::Const(value) if from == Type::Unknown => (constant(value, target), Shape::Atom),
            _ if from == Type::Unknown => return None,
            _ => {
                let operand = redundant(node.pieces.clone());
                let label = vec![text("::"), Piece::Type(target)];
                let is_simple = node.shape.binds_tighter(Shape::Other, false);
                let uses_text = [from, target.ty].map(category).contains(&Category::String);
                if is_simple {
                    ([operand, label].concat(), Shape::Atom)
                } else {
                    let operand = [vec![text("(")], node.pieces, vec![text(")")], label];
                    let shape = if uses_text { Shape::Other } else { Shape::Atom };
                    (operand.concat(), shape)
                }
            }
        };
        Some(Node {
            pieces,
            shape,
            typed,
        })
    }
}
