//! The text of a stored expression, such as a default or a check constraint, as `pg_get_expr`
//! prints it.
//!
//! A bound [`Expr`] no longer shows how it was written, so the binder records the text when the
//! expression is defined. Names of columns and types are filled in when it is printed, because they
//! can change.

use std::fmt;
use std::sync::Arc;

use rowlock_model::Value;

use super::catalog::Catalog;
use super::expr::Expr;
use super::types::{DeclaredType, Type, output};
use super::{oid, walk};

/// A piece of the text of an expression.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Piece {
    /// Fixed text.
    Text(String),
    /// A parenthesis that pretty printing omits.
    Redundant(char),
    /// A parenthesis that only pretty printing has.
    Pretty(char),
    /// The name of a column, by its position in [`referenced_columns`]. Unlike a column number,
    /// this remains valid when the expression is copied to a child table.
    Column(usize),
    /// The name of a type.
    Type(DeclaredType),
    /// A constant whose text depends on the time zone of the session that prints it.
    Zoned(Value, Type),
}

/// The text of a stored expression. The default value has no text, and stands for an expression
/// whose printed form is not modeled.
#[derive(Clone, Default, PartialEq)]
pub struct Deparsed {
    pub(crate) pieces: Option<Arc<[Piece]>>,
    pub(crate) is_call: bool,
}

impl Deparsed {
    /// Returns whether the expression looks like a function call, so that an index definition needs
    /// no parentheses around it.
    pub fn is_call(&self) -> bool {
        self.is_call
    }

    /// Prints the text of `expr`. `column_name` returns the name for a range-table entry and a
    /// column number. Returns `None` if the printed form is not modeled.
    pub fn print(
        &self,
        expr: &Expr,
        pretty: bool,
        catalog: &dyn Catalog,
        column_name: &dyn Fn(u32, usize) -> String,
    ) -> Option<String> {
        let columns = referenced_columns(expr);
        let mut out = String::new();
        for piece in self.pieces.as_deref()? {
            match piece {
                Piece::Text(text) => out.push_str(text),
                Piece::Redundant(c) => out.extend((!pretty).then_some(*c)),
                Piece::Pretty(c) => out.extend(pretty.then_some(*c)),
                Piece::Column(at) => {
                    let (entry, column) = *columns.get(*at)?;
                    out.push_str(&column_name(entry, column));
                }
                Piece::Type(ty) => out.push_str(&oid::format_declared(*ty, catalog)?),
                Piece::Zoned(value, ty) => out.push_str(&constant_text(value, *ty)),
            }
        }
        Some(out)
    }
}

/// Prints a compact form, because the catalog's fingerprint hashes its `Debug` output.
impl fmt::Debug for Deparsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for piece in self.pieces.as_deref().unwrap_or_default() {
            match piece {
                Piece::Text(text) => f.write_str(text)?,
                Piece::Redundant(_) | Piece::Pretty(_) => {}
                Piece::Column(at) => write!(f, "${at}")?,
                Piece::Type(ty) => write!(f, "{ty:?}")?,
                Piece::Zoned(value, _) => write!(f, "{value:?}")?,
            }
        }
        Ok(())
    }
}

/// Formats a constant without its type, as a partition bound shows it.
pub fn constant_text(value: &Value, ty: Type) -> String {
    if value.is_null() {
        return "NULL".to_owned();
    }
    let printed = output::text(value, ty);
    let is_unsigned = printed.starts_with(|c: char| c.is_ascii_digit());
    match (ty, value) {
        (_, Value::Bool(b)) => b.to_string(),
        (Type::Int4, _) if is_unsigned => printed,
        (Type::Numeric, _) if is_unsigned && printed.contains('.') => printed,
        _ => format!("'{}'", printed.replace('\'', "''")),
    }
}

/// Returns the range-table entry and number of each column that an expression reads, in the order
/// of first use.
pub fn referenced_columns(expr: &Expr) -> Vec<(u32, usize)> {
    let mut columns = Vec::new();
    walk::expr(&mut expr.clone(), 0, &mut |e, _| {
        if let Expr::Column { entry, column, .. } = *e
            && !columns.contains(&(entry, column as usize))
        {
            columns.push((entry, column as usize));
        }
        true
    });
    columns
}
