//! Resolves calls of user-defined functions in named or mixed notation, such as `send('jobs', delay => 5)`
//! (manual, "Calling Functions").

use rowlock_model::DbError;
use sqlparser::ast;

use super::from::display_name;
use super::operator::{Candidate, Implementation, resolve_overload};
use super::{Binder, Typed, builtins, error, start_offset, unsupported};
use crate::plan::routine::{ArgumentType, Routine};
use crate::plan::types::Type;
use crate::plan::unmodeled::ObjectKind;

/// An argument of a call, with its name if it has one.
pub(super) type CallArgument<'a> = (Option<String>, &'a ast::Expr);

/// A function whose parameters have the names that a call uses.
struct Overload<'a> {
    routine: &'a Routine,
    /// The position of the parameter for each argument of the call.
    positions: Vec<usize>,
    /// The types of all its parameters, including those that the call leaves to their defaults.
    types: Vec<Type>,
    /// Its signature in the order of the call.
    candidate: Candidate,
}

impl<'a> Overload<'a> {
    /// Returns `None` if a name is unknown, or if a parameter gets two values or none.
    fn new(routine: &'a Routine, args: &[CallArgument<'_>], given: &[Type]) -> Option<Self> {
        let mut slots = vec![None; routine.args.len()];
        let mut positions = Vec::with_capacity(args.len());
        for (index, (name, _)) in args.iter().enumerate() {
            let mut names = routine.args.iter().map(|arg| arg.name.as_deref());
            let position = match name {
                None => index,
                Some(name) => names.position(|parameter| parameter == Some(name))?,
            };
            if slots.get_mut(position)?.replace(given[index]).is_some() {
                return None;
            }
            positions.push(position);
        }
        let filled = routine.args.iter().zip(slots);
        let filled = filled.map(|(arg, ty)| ty.or(arg.default.as_ref().map(|_| Type::Unknown)));
        let types = routine.resolve(&filled.collect::<Option<Vec<Type>>>()?)?;
        let candidate = Candidate {
            args: positions.iter().map(|position| types[*position]).collect(),
            result: routine.result_type(&types),
            implementation: Implementation::Routine(routine.id),
        };
        Some(Overload {
            routine,
            positions,
            types,
            candidate,
        })
    }

    /// Puts the arguments of the call in the order of the parameters, and fills the gaps with defaults.
    fn arrange(&self, given: Vec<Typed>, at: usize) -> Vec<Typed> {
        let defaults = self.routine.args.iter().map(|arg| match arg.ty {
            ArgumentType::Declared(declared) => {
                Some(Typed::new(arg.default.clone()?, declared.ty, at))
            }
            ArgumentType::AnyElement | ArgumentType::AnyNonArray => None,
        });
        let mut slots = Vec::from_iter(defaults);
        for (position, typed) in self.positions.iter().zip(given) {
            slots[*position] = Some(typed);
        }
        slots.into_iter().flatten().collect()
    }
}

/// Returns the overload that suits the types of a call best. The error is that of [`resolve_overload`].
fn choose<'a>(all: Vec<Overload<'a>>, given: &[Type]) -> Result<Overload<'a>, bool> {
    let mut distinct: Vec<(Overload<'a>, bool)> = Vec::new();
    for overload in all {
        let mut earlier = distinct.iter_mut();
        match earlier.find(|(known, _)| known.candidate.args == overload.candidate.args) {
            // Of two functions that take the same types, the one earlier in the search path wins.
            Some((own, has_twin)) => *has_twin |= own.routine.schema == overload.routine.schema,
            None => distinct.push((overload, false)),
        }
    }
    let candidates = Vec::from_iter(
        distinct
            .iter()
            .map(|(overload, _)| overload.candidate.clone()),
    );
    let best = resolve_overload(&candidates, given)?;
    let mut distinct = distinct.into_iter();
    match distinct.find(|(overload, _)| overload.candidate.args == best.args) {
        Some((overload, false)) => Ok(overload),
        _ => Err(true),
    }
}

/// Returns 42601 if a name is repeated, or a positional argument follows a named one.
fn check_notation(args: &[CallArgument<'_>], at: usize) -> Result<(), DbError> {
    let mut names = Vec::new();
    for (name, tree) in args {
        let message = match name {
            Some(name) if names.contains(&name) => {
                format!("argument name \"{name}\" used more than once")
            }
            None if !names.is_empty() => "positional argument cannot follow named argument".into(),
            _ => {
                names.extend(name);
                continue;
            }
        };
        return error("42601", message, start_offset(*tree, at));
    }
    Ok(())
}

impl Binder<'_> {
    /// Chooses the function for a call with named arguments. Returns it with an argument for each of its
    /// parameters, in their order.
    pub(super) fn resolve_named(
        &mut self,
        schema: Option<&str>,
        name: &str,
        args: &[CallArgument<'_>],
        at: usize,
    ) -> Result<(Candidate, Vec<Typed>), DbError> {
        let mut given = Vec::with_capacity(args.len());
        for (_, tree) in args {
            let mut typed = self.expr(tree)?;
            self.resolve_param_type(&mut typed);
            given.push(typed);
        }
        check_notation(args, at)?;
        // The names of unmodeled parameters are not recorded, so only the number of arguments counts.
        let untyped = vec![Type::Unknown; args.len()];
        self.depend_on_overloads(ObjectKind::Function, (schema, name), &untyped, None);
        let routines = self.catalog.routines(schema, name);
        let types = Vec::from_iter(given.iter().map(|typed| typed.ty));
        let overloads = routines.iter();
        let overloads = overloads.filter_map(|routine| Overload::new(routine, args, &types));
        let is_ambiguous = match choose(overloads.collect(), &types) {
            Ok(overload) => {
                let arranged = overload.arrange(given, at);
                let chosen = Candidate {
                    args: overload.types,
                    ..overload.candidate
                };
                return Ok((chosen, arranged));
            }
            Err(is_ambiguous) => is_ambiguous,
        };
        // The names of the parameters of built-in functions and extensions are unknown.
        if routines.is_empty() || (schema.is_none() && builtins::has_function_named(name)) {
            return unsupported(format!("named arguments of the function {name}"), at);
        }
        let described = args.iter().zip(types).map(|((name, _), ty)| match name {
            Some(name) => format!("{name} => {}", self.type_name(ty)),
            None => self.type_name(ty),
        });
        let list = Vec::from_iter(described).join(", ");
        let signature = format!("{}({list})", display_name(schema, name));
        if is_ambiguous {
            error("42725", format!("function {signature} is not unique"), at)
        } else {
            error("42883", format!("function {signature} does not exist"), at)
        }
    }
}
