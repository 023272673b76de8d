//! Catalog entries for user-defined functions.

use std::fmt;
use std::sync::Arc;

use crate::parse::{Statement, plpgsql};
use crate::plan::catalog::{RelationId, Table};
use crate::plan::expr::{Expr, Volatility};
use crate::plan::query::OutputColumn;
use crate::plan::types::composite::RowType;
use crate::plan::types::{DeclaredType, Type};

/// The object ID of a function.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RoutineId(pub u32);

/// The type of an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ArgumentType {
    /// A concrete type.
    Declared(DeclaredType),
    /// `anyelement`: within one call, all such arguments have the same type.
    AnyElement,
    /// `anynonarray`: like `anyelement`, but not an array.
    AnyNonArray,
}

impl ArgumentType {
    /// Returns the type name as it appears in messages.
    pub fn name(self) -> &'static str {
        match self {
            ArgumentType::Declared(declared) => declared.ty.name(),
            ArgumentType::AnyElement => "anyelement",
            ArgumentType::AnyNonArray => "anynonarray",
        }
    }
}

/// An input argument of a function.
#[derive(Clone, Debug, PartialEq)]
pub struct Argument {
    /// The argument name, if any.
    pub name: Option<Arc<str>>,
    /// The argument type.
    pub ty: ArgumentType,
    /// `DEFAULT`, already coerced to the argument type.
    pub default: Option<Expr>,
}

/// The return type of a function.
#[derive(Clone, Debug, PartialEq)]
pub enum Returns {
    /// One value.
    Value(ArgumentType),
    /// `void`.
    Void,
    /// `trigger`.
    Trigger,
    /// One row of these columns (`RETURNS table`, several `OUT` arguments).
    Row(Arc<[OutputColumn]>),
    /// Rows of these columns (`RETURNS TABLE`, `SETOF table`, `SETOF type`).
    Rows(Arc<[OutputColumn]>),
}

/// The table or composite type whose rows a function returns.
#[derive(Clone, Debug, PartialEq)]
pub struct ResultTable {
    /// The table or the type.
    pub id: RelationId,
    row: RowType,
    /// The types of the columns, with their modifiers.
    pub types: Vec<DeclaredType>,
}

impl ResultTable {
    /// Describes the rows of a table.
    pub fn of(table: &Table) -> ResultTable {
        let columns = table.columns.iter().filter(|column| !column.dropped);
        ResultTable {
            id: table.id,
            row: table.row_type(),
            types: columns.map(|column| column.declared).collect(),
        }
    }
}

/// The body.
#[derive(Clone, PartialEq)]
pub enum Body {
    /// `LANGUAGE sql`: its statements.
    Sql(Arc<[Statement]>),
    /// `LANGUAGE plpgsql`.
    Plpgsql(Arc<plpgsql::Block>),
    /// A body that the simulator cannot run, so that every call is unsupported. The text names the
    /// function and the reason, as in `function drain (cursors in plpgsql)`.
    Unmodeled(Arc<str>),
}

/// A user-defined function.
#[derive(Clone, PartialEq)]
pub struct Routine {
    /// The function's ID. It is 0 in the plan that creates the function.
    pub id: RoutineId,
    /// The schema that contains the function.
    pub schema: Arc<str>,
    /// The function name.
    pub name: Arc<str>,
    /// The input arguments.
    pub args: Vec<Argument>,
    /// The variables that hold the result: the columns of `RETURNS TABLE`, or the `OUT` arguments.
    pub outputs: Vec<(Arc<str>, DeclaredType)>,
    /// The return type.
    pub returns: Returns,
    /// The table or composite type whose rows the function returns.
    pub result_table: Option<ResultTable>,
    /// Whether the result is `record` without `OUT` arguments. `returns` then has no columns, except in
    /// the copy that a call makes for its column definition list.
    pub returns_any_record: bool,
    /// `IMMUTABLE`, `STABLE`, `VOLATILE`.
    pub volatility: Volatility,
    /// `STRICT`: if any argument is NULL, the result is NULL and the function is not called.
    pub strict: bool,
    /// `SET search_path`: the search path for the function's statements.
    pub search_path: Option<Arc<str>>,
    /// `SET search_path FROM CURRENT`. This is true only in the plan that creates or alters the
    /// function, whose execution stores the current value in `search_path`.
    pub takes_current_path: bool,
    /// `SECURITY DEFINER`: the function runs with the privileges of its owner.
    pub security_definer: bool,
    /// Whether the function has been given to a role that is not a superuser. The privileges of such
    /// an owner are not modeled, which matters if the function is or becomes `SECURITY DEFINER`.
    pub has_ordinary_owner: bool,
    /// How often the function has been replaced or altered. Each time, every connection compiles it again.
    pub revision: u32,
    /// The body as text.
    pub source: Arc<str>,
    /// The body.
    pub body: Body,
}

impl Routine {
    /// Returns the function with the row type of `new` in place of that of `old`, which is the same
    /// table before it was altered. Returns `None` if the signature does not use the type.
    pub fn with_altered_type(&self, old: &Table, new: &Table) -> Option<Routine> {
        let from = Type::Row(old.row_type());
        let to = Type::Row(new.row_type());
        let replace = |ty: &mut Type| match *ty {
            Type::Array(element) if *element == from => {
                *ty = crate::bind::array_of(to).unwrap_or(*ty);
            }
            _ if *ty == from => *ty = to,
            _ => {}
        };
        let mut routine = self.clone();
        for arg in &mut routine.args {
            if let ArgumentType::Declared(declared) = &mut arg.ty {
                replace(&mut declared.ty);
            }
        }
        for (_, declared) in &mut routine.outputs {
            replace(&mut declared.ty);
        }
        match &mut routine.returns {
            Returns::Value(ArgumentType::Declared(declared)) => replace(&mut declared.ty),
            Returns::Row(columns) | Returns::Rows(columns)
                if self.result_table.as_ref().is_some_and(|t| t.id == old.id) =>
            {
                routine.result_table = Some(ResultTable::of(new));
                let fields = new.row_type().fields();
                *columns = fields
                    .map(|(name, ty)| OutputColumn {
                        name: name.into(),
                        ty,
                    })
                    .collect();
            }
            _ => {}
        }
        (routine != *self).then_some(routine)
    }

    /// Returns the name and argument types as they appear in messages: `f(integer, text)`.
    pub fn signature(&self) -> String {
        let types: Vec<&str> = self.args.iter().map(|arg| arg.ty.name()).collect();
        format!("{}({})", self.name, types.join(", "))
    }

    /// Returns whether the function returns a set of single values, as `SETOF bigint` does, and not
    /// a set of rows.
    pub fn returns_scalar_set(&self) -> bool {
        matches!(&self.returns, Returns::Rows(columns) if columns.len() == 1)
            && self.result_table.is_none()
    }

    /// Returns whether this is a trigger function.
    pub fn is_trigger(&self) -> bool {
        self.returns == Returns::Trigger
    }

    /// Returns whether another function has the same schema, name and argument types, so that both
    /// cannot exist.
    pub fn has_same_signature(&self, other: &Routine) -> bool {
        self.schema == other.schema && self.name == other.name && self.has_same_arg_types(other)
    }

    /// Returns whether another function has the same argument types.
    pub fn has_same_arg_types(&self, other: &Routine) -> bool {
        let types = |routine: &Routine| -> Vec<ArgumentType> {
            let plain = |ty| match ty {
                ArgumentType::Declared(declared) => {
                    ArgumentType::Declared(DeclaredType::from(declared.ty))
                }
                other => other,
            };
            routine.args.iter().map(|arg| plain(arg.ty)).collect()
        };
        types(self) == types(other)
    }

    /// Returns the only statement of an SQL function that the server may try to inline.
    pub fn inlinable_statement(&self) -> Option<&Statement> {
        let Body::Sql(statements) = &self.body else {
            return None;
        };
        match &statements[..] {
            [statement] if !self.security_definer && self.search_path.is_none() => Some(statement),
            _ => None,
        }
    }

    /// Resolves the argument types, including polymorphic ones, for a call with the types
    /// `arg_types`, which may include [`Type::Unknown`]. Returns `None` if the function does not
    /// accept such a call.
    pub fn resolve(&self, arg_types: &[Type]) -> Option<Vec<Type>> {
        let required = self.args.iter().filter(|arg| arg.default.is_none()).count();
        if arg_types.len() < required || arg_types.len() > self.args.len() {
            return None;
        }
        let args = &self.args[..arg_types.len()];
        let mut element = None;
        for (arg, ty) in args.iter().zip(arg_types) {
            if matches!(arg.ty, ArgumentType::Declared(_)) || *ty == Type::Unknown {
                continue;
            }
            if element.is_some_and(|existing| existing != *ty)
                || (arg.ty == ArgumentType::AnyNonArray && matches!(ty, Type::Array(_)))
            {
                return None;
            }
            element = Some(*ty);
        }
        let types = args.iter().map(|arg| match arg.ty {
            ArgumentType::Declared(declared) => declared.ty,
            _ => element.unwrap_or(Type::Text),
        });
        Some(types.collect())
    }

    /// Returns the result type of a call with the given resolved argument types.
    pub fn result_type(&self, types: &[Type]) -> Type {
        match &self.returns {
            Returns::Value(ArgumentType::Declared(declared)) => declared.ty,
            Returns::Value(_) => {
                let at = self
                    .args
                    .iter()
                    .position(|arg| !matches!(arg.ty, ArgumentType::Declared(_)));
                at.and_then(|at| types.get(at))
                    .copied()
                    .unwrap_or(Type::Text)
            }
            Returns::Void | Returns::Trigger => Type::Void,
            Returns::Row(columns) | Returns::Rows(columns) => Type::Row(match &self.result_table {
                Some(table) => table.row,
                None => row_type(columns),
            }),
        }
    }
}

/// Returns the type of a row with these columns.
pub fn row_type(columns: &[OutputColumn]) -> RowType {
    let fields = columns.iter().map(|column| (&*column.name, column.ty));
    RowType::new("record", fields)
}

/// Omits the syntax tree, because the source text determines it.
impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Body::Sql(_) => "sql",
            Body::Plpgsql(_) => "plpgsql",
            Body::Unmodeled(description) => description,
        })
    }
}

impl fmt::Debug for Routine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Routine")
            .field("id", &self.id)
            .field("name", &self.name)
            .field("args", &self.args)
            .field("outputs", &self.outputs)
            .field("returns", &self.returns)
            .field("returns_any_record", &self.returns_any_record)
            .field("volatility", &self.volatility)
            .field("strict", &self.strict)
            .field("search_path", &self.search_path)
            .field("security_definer", &self.security_definer)
            .field("body", &self.body)
            .field("source", &self.source)
            .finish()
    }
}
