//! Decides whether a script treats process names and UUIDs as opaque values.

use rowlock_model::Value;

use super::Script;
use crate::expr::{Attribute, Expr, Name, Node, Operator};
use crate::scenario::StepAction;

impl Script {
    /// Returns whether the script only stores its name and the strings that it receives, sends them
    /// as parameters, and tests them for equality. Renaming them consistently then renames its
    /// behavior in the same way, which symmetry reduction relies on.
    pub fn has_opaque_identifiers(&self) -> bool {
        let program = &self.program;
        let mut exprs: Vec<&Expr> = program.expressions().collect();
        let mut statements = Vec::new();
        let mut constants: Vec<&Value> = program.vars.iter().collect();
        for step in &program.steps {
            match &step.action {
                StepAction::Sql(statement) => statements.push(statement),
                StepAction::Choose(options) => constants.extend(options.iter()),
                _ => {}
            }
        }
        for event in self.events.iter() {
            exprs.extend(event.per.iter().chain([&event.condition]));
            statements.extend(&event.query);
        }
        let mut names = statements.iter().flat_map(|statement| statement.names());
        names.all(|name| *name != Name::Index)
            && !constants.into_iter().any(may_be_name)
            && exprs.into_iter().all(|expr| self.is_opaque(expr))
    }

    fn is_opaque(&self, expr: &Expr) -> bool {
        use Operator::{Greater, GreaterOrEqual, Less, LessOrEqual};
        match &expr.node {
            Node::Literal(value) => !may_be_name(value),
            Node::Name(name) => *name != Name::Index,
            Node::Not(inner) | Node::Negate(inner) | Node::IsNull(inner, _) => {
                self.is_opaque(inner)
            }
            Node::Binary(operator, left, right) => {
                let is_order = matches!(operator, Less | LessOrEqual | Greater | GreaterOrEqual);
                !(is_order && self.may_be_string(left) && self.may_be_string(right))
                    && self.is_opaque(left)
                    && self.is_opaque(right)
            }
        }
    }

    fn may_be_string(&self, expr: &Expr) -> bool {
        let is_count = |attribute| matches!(attribute, &Attribute::Rows | &Attribute::Affected);
        match &expr.node {
            Node::Literal(value) => value.as_str().is_some(),
            Node::Name(Name::Round | Name::Now) => false,
            Node::Name(Name::Result(slot)) => !is_count(&self.program.layout.results[*slot].1),
            Node::Name(Name::CurrentStep(attribute)) => !is_count(attribute),
            Node::Name(_) => true,
            _ => false,
        }
    }
}

/// Returns whether a constant has the form of the name of one of several processes, such as
/// `worker-2`.
fn may_be_name(value: &Value) -> bool {
    match value {
        Value::Text(text) => text
            .rsplit_once('-')
            .is_some_and(|(_, n)| n.parse::<u8>().is_ok()),
        Value::Array(items) => items.iter().any(may_be_name),
        _ => false,
    }
}
