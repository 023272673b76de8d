//! Binds the operators and functions that the extension `citext` overloads.

use rowlock_model::DbError;

use super::operator::{Candidate, Implementation, candidate, parse_comparison};
use super::{Binder, Typed, reject_if};
use crate::plan::expr::{Comparison, Expr};
use crate::plan::types::{Type, citext};

/// The functions that ignore case if their first argument is a `citext` or an array of them.
const CASELESS_FUNCTIONS: [&str; 11] = [
    "array_position",
    "array_remove",
    "regexp_match",
    "regexp_matches",
    "regexp_replace",
    "regexp_split_to_array",
    "regexp_split_to_table",
    "replace",
    "split_part",
    "strpos",
    "translate",
];

/// Rewrites a comparison of `citext` values to one of their folded forms, which an index stores.
pub(super) fn fold_operands(expr: &mut Expr) {
    if let Expr::Compare { by, sides, .. } | Expr::AnyOfArray { by, sides, .. } = expr
        && *by == Comparison::Citext
    {
        *by = Comparison::Plain;
        for side in [&mut sides.0, &mut sides.1] {
            *side = citext::fold(side.clone(), Type::Citext);
        }
    }
}

/// Rejects a call of a function whose case-insensitive form is not modeled.
pub(super) fn check_call(name: &str, args: &[Typed], at: usize) -> Result<(), DbError> {
    let is_caseless = args.first().is_some_and(|arg| citext::is_caseless(arg.ty));
    let is_overloaded = is_caseless && CASELESS_FUNCTIONS.contains(&name);
    reject_if(is_overloaded, "this function of a citext value", at)
}

impl Binder<'_> {
    /// Returns the overloads of an operator for `citext`.
    pub(super) fn citext_operators(
        &self,
        symbol: &str,
        at: usize,
    ) -> Result<Vec<Candidate>, DbError> {
        let overload = |right, build| candidate(&[Type::Citext, right], Type::Bool, build);
        let patterns = |build| vec![overload(Type::Citext, build), overload(Type::Text, build)];
        let is_negated = symbol.starts_with('!');
        let overloads = match (symbol, parse_comparison(symbol)) {
            (_, Some(op)) => vec![overload(Type::Citext, Implementation::Compare(op))],
            ("~~" | "!~~" | "~~*" | "!~~*", _) => patterns(Implementation::Like(true, is_negated)),
            ("~" | "!~" | "~*" | "!~*", _) => {
                patterns(Implementation::RegexpMatch(true, is_negated))
            }
            _ => return Ok(Vec::new()),
        };
        // The server would fall back on the case-sensitive operator of `text`.
        let is_hidden = !self.catalog.has_extension_in(None, "citext");
        let feature = "an operator of citext, whose schema is not on the search path";
        reject_if(is_hidden, feature, at)?;
        Ok(overloads)
    }
}
