//! Catalog entries for objects that the simulator records but does not model.
//!
//! Creating such an object succeeds. A statement whose outcome may depend on it is unsupported.

use std::fmt;
use std::sync::Arc;

use crate::plan::catalog::RelationId;
use crate::plan::types::{EnumId, Type};

/// The kind of a database object, which determines the statements that depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectKind {
    /// A whole table, view or foreign table. Every use depends on it.
    Relation,
    /// A row security policy, or the switch that forces the policies on a table's owner. Every query
    /// and write depends on it.
    Policy,
    /// The switch that enables row security. It does not affect the owner, so queries and writes
    /// depend on it only if there are other roles.
    RowSecurity,
    /// A trigger.
    Trigger,
    /// A rewrite rule.
    Rule,
    /// An index.
    Index,
    /// A table constraint.
    Constraint,
    /// The expression of a generated column.
    Generated,
    /// A function, procedure or aggregate whose signature or language is not modeled. Every call
    /// for which the server might choose it depends on it.
    Function,
    /// A data type.
    Type,
    /// An operator. Every use of its symbol for which the server might choose it depends on it.
    Operator,
    /// A cast. Statements that would otherwise have a type error depend on it, and so do those that
    /// use the type in [`Unmodeled::converts`].
    Cast,
    /// An event trigger. Every DDL statement depends on it.
    EventTrigger,
    /// An extension. Statements that name an unknown function, operator or type depend on it.
    Extension,
    /// A publication. Updates and deletes on tables without a replica identity depend on it.
    Publication,
    /// Privileges or ownership. Statements of roles other than a superuser depend on them.
    Privileges,
    /// An object that takes effect only through syntax that is itself unsupported, such as a
    /// collation or a text search configuration.
    Other,
}

impl ObjectKind {
    /// Returns whether objects of this kind belong to a table.
    pub fn is_on_table(self) -> bool {
        use ObjectKind::{Constraint, Generated, Index, Policy, RowSecurity, Rule, Trigger};
        matches!(
            self,
            Policy | RowSecurity | Trigger | Rule | Index | Constraint | Generated
        )
    }

    /// Returns whether objects of this kind can only reject a row or derive data that cannot be
    /// read. The setup may then write to their table.
    pub fn is_passive(self) -> bool {
        use ObjectKind::{Constraint, Generated, Index, Policy, RowSecurity};
        matches!(self, Policy | RowSecurity | Index | Constraint | Generated)
    }
}

/// A set of operations that change a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Events {
    /// `INSERT`.
    pub insert: bool,
    /// `UPDATE`.
    pub update: bool,
    /// `DELETE`.
    pub delete: bool,
    /// `TRUNCATE`.
    pub truncate: bool,
}

impl Events {
    /// The operations that store a new row version.
    pub const STORES: Events = Events {
        insert: true,
        update: true,
        delete: false,
        truncate: false,
    };
}

/// An input parameter of a function or an operator that is not modeled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parameter<T = ParameterType> {
    /// The declared type, which is an array if the parameter is variadic.
    pub ty: T,
    /// Whether a call can omit the parameter.
    pub has_default: bool,
    /// Whether the parameter takes all remaining arguments (`VARIADIC`).
    pub is_variadic: bool,
}

impl<T> Parameter<T> {
    /// Returns a parameter that takes exactly one argument.
    pub fn required(ty: T) -> Parameter<T> {
        Parameter {
            ty,
            has_default: false,
            is_variadic: false,
        }
    }
}

impl Parameter {
    /// Returns the type of each argument that the parameter takes.
    pub fn argument_type(&self) -> ParameterType {
        match self.ty {
            ParameterType::Modeled(Type::Array(ty)) if self.is_variadic => {
                ParameterType::Modeled(*ty)
            }
            _ if self.is_variadic => ParameterType::Any,
            ty => ty,
        }
    }
}

/// The type of a [`Parameter`], as far as the simulator knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParameterType {
    /// This type.
    Modeled(Type),
    /// A domain over this type. The simulator gives a column of that domain the type itself.
    Domain(Type),
    /// A type that is not modeled, such as a user-defined range. Of the simulator's values, only an
    /// untyped constant or parameter can become one.
    Unmodeled,
    /// A type that no value of the simulator has, but to which any argument may be converted, such as
    /// `anyelement`.
    Any,
}

/// Identifies a user-defined type, even after it has been renamed or altered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UserType {
    /// An enum.
    Enum(EnumId),
    /// A composite type, or the row type of a table.
    Row(RelationId),
}

/// An object that is not modeled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unmodeled {
    /// The kind of object.
    pub kind: ObjectKind,
    /// The name, without its schema.
    pub name: Arc<str>,
    /// The object as messages name it: `trigger audit on job`.
    pub description: Arc<str>,
    /// The feature that prevents modeling it.
    pub reason: Arc<str>,
    /// The operations on its table that depend on it.
    pub events: Events,
    /// Whether it is a trigger that fires for each row, which the partitions of its table inherit.
    pub is_row_trigger: bool,
    /// A superset of the columns that it reads. An update depends on the object only if it may
    /// change one of them. Empty means all columns.
    pub columns: Vec<Arc<str>>,
    /// The leading column of its index. A statement that reads the column may scan the index.
    pub leading: Option<Arc<str>>,
    /// The tables that its foreign keys reference.
    pub references: Vec<RelationId>,
    /// A superset of the relations that its query names, if it is a view.
    pub sources: Vec<RelationId>,
    /// The schema in which it was created, if it is a function.
    pub schema: Option<Arc<str>>,
    /// The parameters of a function or an operator, or the two types of a cast, if they are known.
    pub parameters: Option<Vec<Parameter>>,
    /// The user-defined type of a cast that can replace one of the server's own conversions, as a cast
    /// from an enum to `text` does.
    pub converts: Option<UserType>,
    /// Whether it is a domain, to which the server converts the values of its base type implicitly.
    pub is_domain: bool,
}

impl Unmodeled {
    /// Returns whether the object stands for `FORCE ROW LEVEL SECURITY`, which is recorded as a policy
    /// without a name.
    pub fn forces_row_security(&self) -> bool {
        self.kind == ObjectKind::Policy && self.name.is_empty()
    }

    /// Creates an entry that is not tied to any operation or column.
    pub fn new(kind: ObjectKind, name: &str, description: &str, reason: &str) -> Unmodeled {
        Unmodeled {
            kind,
            name: name.into(),
            description: description.into(),
            reason: reason.into(),
            events: Events::default(),
            is_row_trigger: false,
            columns: Vec::new(),
            leading: None,
            references: Vec::new(),
            sources: Vec::new(),
            schema: None,
            parameters: None,
            converts: None,
            is_domain: false,
        }
    }
}

impl fmt::Display for Unmodeled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.description, self.reason)
    }
}
