//! Evaluates an [`Expr`], using SQL's three-valued logic.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use rowlock_model::Value;

use super::{Expr, Kind, Name, Node, Operator};

/// Supplies the values of the names in an expression.
pub trait Environment {
    /// Returns the value of `name`.
    fn value(&self, name: &Name) -> Value;

    /// Returns the server's name for the type of `name`, or of its elements, if it is known.
    fn type_name(&self, name: &Name) -> Option<Arc<str>>;

    /// Checks that `name` has a value.
    ///
    /// # Errors
    /// Returns a message if it names a column that the step did not return.
    fn check(&self, name: &Name) -> Result<(), String>;
}

/// An evaluation failure: incompatible operand types or integer overflow. It indicates a mistake in
/// the scenario file that depends on run-time values.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[error("{message}")]
pub struct EvalError {
    /// The error message.
    pub message: String,
    /// The byte range of the expression in the file.
    pub span: Range<usize>,
}

impl Expr {
    /// Evaluates the expression.
    ///
    /// # Errors
    /// Fails on incompatible operand types or integer overflow.
    pub fn value(&self, env: &dyn Environment) -> Result<Value, EvalError> {
        match &self.node {
            Node::Literal(value) => Ok(value.clone()),
            Node::Name(name) => {
                env.check(name).map_err(|message| self.error(message))?;
                Ok(env.value(name))
            }
            Node::Not(x) => Ok(match x.truth(env)? {
                Some(b) => Value::Bool(!b),
                None => Value::Null,
            }),
            Node::Negate(x) => match x.value(env)? {
                Value::Null => Ok(Value::Null),
                Value::Int(i) => self.check_overflow(i.checked_neg()),
                other => Err(self.error(format!("`{other}` is not an integer"))),
            },
            Node::IsNull(x, negated) => Ok(Value::Bool(x.value(env)?.is_null() != *negated)),
            Node::Binary(operator, left, right) => self.binary(*operator, left, right, env),
        }
    }

    /// Evaluates the expression as a condition. Null counts as false.
    ///
    /// # Errors
    /// Fails like [`value`](Self::value), and if the result is not a Boolean.
    pub fn holds(&self, env: &dyn Environment) -> Result<bool, EvalError> {
        Ok(self.truth(env)? == Some(true))
    }

    fn truth(&self, env: &dyn Environment) -> Result<Option<bool>, EvalError> {
        match self.value(env)? {
            Value::Null => Ok(None),
            Value::Bool(b) => Ok(Some(b)),
            other => Err(self.error(format!("`{other}` is not a boolean"))),
        }
    }

    fn binary(
        &self,
        operator: Operator,
        left: &Expr,
        right: &Expr,
        env: &dyn Environment,
    ) -> Result<Value, EvalError> {
        use Operator::{Add, And, Multiply, Or, Subtract};
        if matches!(operator, And | Or) {
            // Short-circuit: false decides `and`, and true decides `or`.
            let decisive = operator == Or;
            let l = left.truth(env)?;
            if l == Some(decisive) {
                return Ok(Value::Bool(decisive));
            }
            let r = right.truth(env)?;
            return Ok(match (l, r) {
                (_, Some(b)) if b == decisive => Value::Bool(decisive),
                (Some(_), Some(_)) => Value::Bool(!decisive),
                _ => Value::Null,
            });
        }
        let l = left.value(env)?;
        let r = right.value(env)?;
        if l.is_null() || r.is_null() {
            return Ok(Value::Null);
        }
        if matches!(operator, Add | Subtract | Multiply) {
            let (Value::Int(l), Value::Int(r)) = (&l, &r) else {
                return Err(self.error(format!(
                    "arithmetic requires integers, found `{l}` and `{r}`; {}",
                    super::COMPUTE_IN_SQL
                )));
            };
            return self.check_overflow(match operator {
                Add => l.checked_add(*r),
                Subtract => l.checked_sub(*r),
                _ => l.checked_mul(*r),
            });
        }
        let order = compare(&l, &r)
            .ok_or_else(|| self.error(format!("`{l}` and `{r}` cannot be compared")))?;
        let holds = |order: Ordering| match operator {
            Operator::Equal => order == Ordering::Equal,
            Operator::NotEqual => order != Ordering::Equal,
            Operator::Less => order == Ordering::Less,
            Operator::LessOrEqual => order != Ordering::Greater,
            Operator::Greater => order == Ordering::Greater,
            _ => order != Ordering::Less,
        };
        rowlock_model::comparisons::record_operator(holds, order, (&l, &r));
        Ok(Value::Bool(holds(order)))
    }

    fn check_overflow(&self, value: Option<i64>) -> Result<Value, EvalError> {
        value
            .map(Value::Int)
            .ok_or_else(|| self.error("64-bit integer overflow".into()))
    }

    fn error(&self, message: String) -> EvalError {
        EvalError {
            message,
            span: self.span.clone(),
        }
    }
}

/// Compares two values, or returns `None` if their types are not comparable.
fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    use rust_decimal::Decimal;
    use rust_decimal::prelude::ToPrimitive;

    if Kind::from_value(left) != Kind::from_value(right) {
        return None;
    }
    let decimal = |v: &Value| match v {
        Value::Int(i) => Some(Decimal::from(*i)),
        Value::Decimal(d) => Some(*d),
        _ => None,
    };
    let float = |v: &Value| match v {
        Value::Float(x) => Some(*x),
        Value::Int(i) => i.to_f64(),
        Value::Decimal(d) => d.to_f64(),
        _ => None,
    };
    match (left, right) {
        (Value::Text(l), Value::Text(r)) => Some(l.as_bytes().cmp(r.as_bytes())),
        (Value::Bool(l), Value::Bool(r)) => Some(l.cmp(r)),
        (Value::TimestampTz(l), Value::TimestampTz(r)) => Some(l.cmp(r)),
        (Value::Timestamp(l), Value::Timestamp(r)) => Some(l.cmp(r)),
        (Value::Date(l), Value::Date(r)) => Some(l.cmp(r)),
        (Value::Time(l), Value::Time(r)) => Some(l.cmp(r)),
        (Value::Bytes(l), Value::Bytes(r)) => Some(l.cmp(r)),
        _ => match (decimal(left), decimal(right)) {
            (Some(l), Some(r)) => Some(l.cmp(&r)),
            _ => float(left)?.partial_cmp(&float(right)?),
        },
    }
}
