//! Catalog entries for objects that the simulator records but does not model.
//!
//! Creating such an object succeeds. A statement whose outcome may depend on it is unsupported.

use std::fmt;
use std::sync::Arc;

use crate::plan::catalog::RelationId;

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
    /// that looks for its name in its schema depends on it.
    Function,
    /// A data type.
    Type,
    /// An operator. Every use of its symbol depends on it.
    Operator,
    /// A cast. Statements that would otherwise have a type error depend on it.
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
}

impl Unmodeled {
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
        }
    }
}

impl fmt::Display for Unmodeled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.description, self.reason)
    }
}
