//! Follows a time through the variables of a process that consists of steps.

use std::collections::BTreeSet;

use rowlock_scenarios::expr::{Attribute, Expr, Name, Node, Operator};
use rowlock_scenarios::scenario::{Body, Event, Process, Program};

/// The names by which the expressions of one process can refer to a time of some origin.
pub(super) struct Times<'a> {
    program: &'a Program,
    events: &'a [Event],
    names: BTreeSet<Name>,
}

impl<'a> Times<'a> {
    /// Follows `now`. Returns `None` if the process has no steps.
    pub(super) fn of_clock(process: &'a Process) -> Option<Times<'a>> {
        Times::following(process, |_| vec![Name::Now])
    }

    /// Follows the values that the steps return in these `columns`, whose names are in lowercase.
    /// Returns `None` if the process has no steps.
    pub(super) fn of_columns(process: &'a Process, columns: &BTreeSet<&str>) -> Option<Times<'a>> {
        Times::following(process, |program| {
            let is_time = |attribute: &Attribute| matches!(attribute, Attribute::Column(name) if columns.contains(&*name.to_lowercase()));
            let results = program.layout.results.iter().enumerate();
            let results = results.filter(|(_, (_, attribute))| is_time(attribute));
            let in_events = columns.iter().map(|name| Attribute::Column((*name).into()));
            let in_steps = results.map(|(slot, _)| Name::Result(slot));
            in_steps.chain(in_events.map(Name::CurrentStep)).collect()
        })
    }

    /// Adds each variable to the `origins` that can be set to one of them, directly or through other variables.
    fn following(
        process: &'a Process,
        origins: impl FnOnce(&Program) -> Vec<Name>,
    ) -> Option<Times<'a>> {
        let Body::Steps(program) = &process.body else {
            return None;
        };
        let mut times = Times {
            program,
            events: &process.events,
            names: origins(program).into_iter().collect(),
        };
        let assignments = || program.steps.iter().flat_map(|step| &step.set);
        while let Some((slot, _)) = assignments()
            .find(|(slot, value)| times.is_time(value) && !times.names.contains(&Name::Var(*slot)))
        {
            times.names.insert(Name::Var(*slot));
        }
        Some(times)
    }

    /// Expressions calculate only with integers, so a time can only be passed on unchanged.
    fn is_time(&self, expr: &Expr) -> bool {
        matches!(&expr.node, Node::Name(name) if self.names.contains(name))
    }

    /// Returns the names of the variables that can hold such a time, in lowercase.
    pub(super) fn variables(&self) -> Vec<String> {
        let variables = self.program.layout.vars.iter().enumerate();
        let variables = variables.filter(|(slot, _)| self.names.contains(&Name::Var(*slot)));
        variables.map(|(_, name)| name.to_lowercase()).collect()
    }

    /// Returns whether such a time is the operand of an operator for which `counts` is true.
    pub(super) fn is_operand(&self, counts: fn(Operator) -> bool) -> bool {
        let conditions = self.events.iter().map(|event| &event.condition);
        let mut pending = Vec::from_iter(self.program.expressions().chain(conditions));
        while let Some(expr) = pending.pop() {
            match &expr.node {
                Node::Literal(_) | Node::Name(_) => {}
                Node::Not(inner) | Node::Negate(inner) | Node::IsNull(inner, _) => {
                    pending.push(inner);
                }
                Node::Binary(operator, left, right) => {
                    if counts(*operator) && (self.is_time(left) || self.is_time(right)) {
                        return true;
                    }
                    pending.extend([&**left, right]);
                }
            }
        }
        false
    }
}
