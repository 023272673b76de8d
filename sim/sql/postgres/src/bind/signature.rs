//! Decides from types whether a statement may use a function, an operator or a cast that is not
//! modeled. For example, an operator `=` for an enum and `text` cannot affect `id = 1`.

use std::sync::Arc;

use sqlparser::ast::DataType;

use super::Binder;
use super::operator::{Candidate, Implementation};
use crate::parse::outline::Outline;
use crate::plan::routine::{ArgumentType, Routine};
use crate::plan::types::Type;
use crate::plan::types::coerce::{Context, can_coerce};
use crate::plan::unmodeled::{ObjectKind, Parameter, ParameterType, Unmodeled, UserType};

impl ParameterType {
    fn may_accept(self, argument: Type) -> bool {
        match self {
            ParameterType::Modeled(ty) | ParameterType::Domain(ty) => {
                can_coerce(argument, ty, Context::Implicit)
            }
            ParameterType::Unmodeled => argument == Type::Unknown,
            ParameterType::Any => true,
        }
    }

    fn may_equal(self, other: Type) -> bool {
        // `ALTER TABLE` replaces a row type, so the recorded one may be out of date.
        let is_row = |ty| matches!(ty, Type::Row(_) | Type::Array(Type::Row(_)));
        match self {
            ParameterType::Modeled(ty) | ParameterType::Domain(ty) => {
                ty == other || (is_row(ty) && is_row(other))
            }
            ParameterType::Unmodeled | ParameterType::Any => false,
        }
    }
}

/// Returns whether a function with these `parameters` takes as many arguments as there are `types`,
/// and whether each argument `fits` its parameter.
fn takes(
    parameters: &[Parameter],
    types: &[Type],
    fits: impl Fn(ParameterType, Type) -> bool,
) -> bool {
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
    /// Resolves the parameter types of an outline. Returns `None` if any of them is unknown.
    pub(super) fn parameters_of(&self, outline: &Outline) -> Option<Vec<Parameter>> {
        let resolve = |parameter: &Parameter<DataType>| {
            Some(Parameter {
                ty: self.parameter_type(&parameter.ty)?,
                has_default: parameter.has_default,
                is_variadic: parameter.is_variadic,
            })
        };
        // A signature only names its types, and uses no value of them.
        let known = self.dependencies.borrow().len();
        let parameters = outline.parameters.as_ref()?.iter().map(resolve).collect();
        self.dependencies.borrow_mut().truncate(known);
        parameters
    }

    fn parameter_type(&self, ty: &DataType) -> Option<ParameterType> {
        if let Ok(declared) = self.data_type(ty, self.begin) {
            return Some(ParameterType::Modeled(declared.ty));
        }
        let (schema, name) = match ty {
            DataType::Custom(name, modifiers) if modifiers.is_empty() => {
                self.split_name(name, self.begin).ok()?
            }
            DataType::GeometricType(_) => return Some(ParameterType::Unmodeled),
            // This may be another spelling of a modeled type, as `text[][]` is of `text[]`.
            _ => return None,
        };
        if let Some(domain) = self.catalog.domain(schema.as_deref(), &name) {
            return Some(ParameterType::Domain(domain.base.ty));
        }
        let types = Vec::from_iter(self.unmodeled_named(ObjectKind::Type, None, &name));
        if !types.is_empty() && types.iter().all(|object| !object.is_domain) {
            return Some(ParameterType::Unmodeled);
        }
        // `_text` is a name of `text[]`.
        (!name.starts_with('_')).then_some(ParameterType::Any)
    }

    /// Returns an unmodeled cast that may convert an argument to the type of a parameter.
    fn cast_for(&self, parameter: ParameterType, argument: Type) -> Option<&Arc<Unmodeled>> {
        let objects = self.catalog.unmodeled().iter();
        let mut casts = objects.filter(|object| object.kind == ObjectKind::Cast);
        casts.find(|cast| match cast.parameters.as_deref() {
            Some([source, target]) => source.ty.may_equal(argument) && target.ty == parameter,
            _ => true,
        })
    }

    /// Returns the enum or row type that a parameter has, or whose array it is.
    pub(super) fn user_type(&self, parameter: &Parameter) -> Option<UserType> {
        let ParameterType::Modeled(Type::Array(&ty) | ty) = parameter.ty else {
            return None;
        };
        match ty {
            Type::Enum(id) => Some(UserType::Enum(id)),
            Type::Row(row) => self.catalog.row_type_owner(row).map(UserType::Row),
            _ => None,
        }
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
                let is_same = |parameter, ty| parameter == ParameterType::Modeled(ty);
                return passed.any(|parameter| parameter.is_variadic)
                    && takes(parameters, &chosen.args, is_same)
                    && routine.is_some_and(|routine| home == Some(&*routine.schema));
            }
            match *types {
                [Type::Unknown, ty] | [ty, Type::Unknown] if kind == ObjectKind::Operator => {
                    chosen.args == [ty, ty]
                }
                _ => chosen.args == types,
            }
        };
        let may_accept = |parameter: ParameterType, ty| {
            parameter.may_accept(ty) || self.cast_for(parameter, ty).is_some()
        };
        for object in self.unmodeled_named(kind, schema, name) {
            if object.parameters.as_ref().is_none_or(|parameters| {
                takes(parameters, types, may_accept)
                    && !chosen.is_some_and(|best| beats(best, parameters, object.schema.as_deref()))
            }) {
                self.depend_on(object);
            }
        }
        if self.catalog.unmodeled().is_empty() || chosen.is_some_and(|best| best.args == types) {
            return;
        }
        // An unmodeled cast can also make the server choose another modeled function.
        for routine in self.catalog.routines(schema, name) {
            for (arg, ty) in routine.args.iter().zip(types) {
                if let ArgumentType::Declared(declared) = arg.ty
                    && let Some(cast) = self.cast_for(ParameterType::Modeled(declared.ty), *ty)
                {
                    self.depend_on(cast);
                }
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
