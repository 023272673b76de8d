//! Decides from types whether a statement may use a function, an operator or a cast that is not
//! modeled. For example, an operator `=` for an enum and `text` cannot affect `id = 1`.

use sqlparser::ast::DataType;

use super::Binder;
use super::operator::{Candidate, Implementation};
use crate::parse::outline::Outline;
use crate::plan::routine::{ArgumentType, Routine};
use crate::plan::types::Type;
use crate::plan::types::coerce::{Context, can_coerce};
use crate::plan::unmodeled::{ObjectKind, Parameter, ParameterType, UserType};

impl ParameterType {
    fn may_accept(self, argument: Type) -> bool {
        match self {
            ParameterType::Modeled(ty) => can_coerce(argument, ty, Context::Implicit),
            ParameterType::Unmodeled => argument == Type::Unknown,
            ParameterType::Any => true,
        }
    }

    fn may_equal(self, other: Type) -> bool {
        // `ALTER TABLE` replaces a row type, so the recorded one may be out of date.
        let is_row = |ty| matches!(ty, Type::Row(_) | Type::Array(Type::Row(_)));
        matches!(self, ParameterType::Modeled(ty) if ty == other || (is_row(ty) && is_row(other)))
    }
}

/// Returns whether a function with these `parameters` takes as many arguments as there are `types`,
/// and whether each argument `fits` its parameter.
fn takes(parameters: &[Parameter], types: &[Type], fits: fn(ParameterType, Type) -> bool) -> bool {
    let variadic = parameters.last().filter(|last| last.is_variadic);
    let mut omitted = parameters.iter().skip(types.len());
    omitted.all(|parameter| parameter.has_default)
        && types.iter().enumerate().all(|(at, ty)| {
            let parameter = parameters.get(at).or(variadic);
            parameter.is_some_and(|parameter| fits(parameter.argument_type(), *ty))
        })
}

/// Returns whether DDL that lists these `parameters` may refer to a modeled function.
pub(super) fn may_identify(parameters: &[Parameter], routine: &Routine) -> bool {
    let mut pairs = parameters.iter().zip(&routine.args);
    parameters.len() == routine.args.len()
        && pairs.all(|(parameter, arg)| match arg.ty {
            ArgumentType::Declared(declared) => parameter.ty.may_equal(declared.ty),
            _ => parameter.ty == ParameterType::Any,
        })
}

impl Binder<'_> {
    /// Resolves the parameter types of an outline, if they could be parsed.
    pub(super) fn parameters_of(&self, outline: &Outline) -> Option<Vec<Parameter>> {
        let resolve = |parameter: &Parameter<DataType>| Parameter {
            ty: self.parameter_type(&parameter.ty),
            has_default: parameter.has_default,
            is_variadic: parameter.is_variadic,
        };
        // A signature only names its types, and uses no value of them.
        let known = self.dependencies.borrow().len();
        let parameters = outline.parameters.as_ref()?.iter().map(resolve).collect();
        self.dependencies.borrow_mut().truncate(known);
        Some(parameters)
    }

    fn parameter_type(&self, ty: &DataType) -> ParameterType {
        if let Ok(declared) = self.data_type(ty, self.begin) {
            return ParameterType::Modeled(declared.ty);
        }
        if let DataType::Custom(name, _) = ty
            && let Ok((schema, name)) = self.split_name(name, self.begin)
        {
            // The simulator gives a column of a domain the domain's base type.
            if let Some(domain) = self.catalog.domain(schema.as_deref(), &name) {
                return ParameterType::Modeled(domain.base.ty);
            }
            let objects = self.catalog.unmodeled().iter();
            let mut types = objects.filter(|o| o.kind == ObjectKind::Type && *o.name == *name);
            if types.clone().next().is_some() && types.all(|object| !object.is_domain) {
                return ParameterType::Unmodeled;
            }
        }
        ParameterType::Any
    }

    /// Returns the enum or row type that a parameter has, or whose array it is.
    pub(super) fn user_type(&self, parameter: &Parameter) -> Option<UserType> {
        let ParameterType::Modeled(Type::Array(&ty) | ty) = parameter.ty else {
            return None;
        };
        if let Type::Enum(id) = ty {
            return Some(UserType::Enum(id));
        }
        let mut tables = self.catalog.all_tables().into_iter();
        let table = tables.find(|table| Type::Row(table.row_type()) == ty)?;
        Some(UserType::Row(table.id))
    }

    /// Records a dependency on each unmodeled function or operator that the server might choose for
    /// a call with arguments of these `types`. `chosen` is the best of the modeled candidates.
    ///
    /// An exact match wins over all others, and a function wins over a variadic one in its schema
    /// that takes the same types (manual, "Type Conversion").
    pub(super) fn depend_on_overloads(
        &self,
        kind: ObjectKind,
        (schema, name): (Option<&str>, &str),
        types: &[Type],
        chosen: Option<&Candidate>,
    ) {
        let beats = |chosen: &Candidate, parameters: &[Parameter], home: Option<&str>| {
            let routine = match chosen.implementation {
                Implementation::Routine(id) => self.catalog.routine(id),
                _ => None,
            };
            let mut args = routine.iter().flat_map(|routine| &routine.args);
            if args.any(|arg| !matches!(arg.ty, ArgumentType::Declared(_))) {
                return false;
            }
            if takes(parameters, &chosen.args, ParameterType::may_equal) {
                let mut passed = parameters.iter().take(types.len());
                return passed.any(|parameter| parameter.is_variadic)
                    && routine.is_some_and(|routine| home == Some(&*routine.schema));
            }
            match *types {
                [Type::Unknown, ty] | [ty, Type::Unknown] if kind == ObjectKind::Operator => {
                    chosen.args == [ty, ty]
                }
                _ => chosen.args == types,
            }
        };
        for object in self.unmodeled_named(kind, schema, name) {
            if object.parameters.as_ref().is_none_or(|parameters| {
                takes(parameters, types, ParameterType::may_accept)
                    && !chosen.is_some_and(|own| beats(own, parameters, object.schema.as_deref()))
            }) {
                self.depend_on(object);
            }
        }
    }

    /// Records the unmodeled casts that may apply to a value of this type, or to a part of one.
    pub(super) fn depend_on_casts(&self, ty: Type) {
        match ty {
            Type::Array(element) => return self.depend_on_casts(*element),
            Type::Row(row) => row.fields().for_each(|(_, ty)| self.depend_on_casts(ty)),
            Type::Enum(_) => {}
            _ => return,
        }
        for object in self.catalog.unmodeled() {
            let converted = object.converts.and_then(|converted| match converted {
                UserType::Enum(id) => Some(Type::Enum(id)),
                UserType::Row(id) => Some(Type::Row(self.catalog.table(id)?.row_type())),
            });
            if converted == Some(ty) {
                self.depend_on(object);
            }
        }
    }
}
