//! The changes that a statement makes, and the ways in which a later change can take one back.

use super::columns::Column;
use super::reader::facts::Description;
use super::rows::{Calculation, Condition, Row};

/// The kind of an object. A string is the keyword of its type.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Table,
    Column,
    /// An index or a constraint. MySQL lets the same object be created as one and dropped as the other.
    Key,
    /// An object that affects the statements on its table, such as a trigger.
    Attached(&'static str),
    View,
    /// A function or a procedure.
    Routine,
    /// Another object that a statement must name in order to use it, such as a type.
    Named(&'static str),
    /// An object that any statement may use, such as an extension or a privilege.
    Implicit(&'static str),
}

#[derive(Clone)]
pub(super) struct Object {
    pub(super) kind: Kind,
    /// The name in lowercase. That of a primary key without a name is `primary` on MySQL.
    pub(super) name: String,
    /// The table to which it belongs, or the table itself, if the statement names it.
    pub(super) table: Option<String>,
    /// The schemas in which it may be, according to its name or the search path.
    pub(super) schemas: Vec<String>,
    /// The words of each input parameter of a routine, if the statement lists them.
    pub(super) parameters: Option<Vec<Vec<String>>>,
}

impl Object {
    pub(super) fn may_equal(&self, other: &Object) -> bool {
        let mut tables = self.table.iter().zip(&other.table);
        let mut lists = self.parameters.iter().zip(&other.parameters);
        // The name of a parameter is optional, and precedes its type.
        let is_same = |(a, b): (&Vec<String>, &Vec<String>)| a.ends_with(b) || b.ends_with(a);
        self.kind == other.kind
            && self.name == other.name
            && self.may_share_schema(other)
            && tables.all(|(a, b)| a == b)
            && lists.all(|(a, b)| a.len() == b.len() && a.iter().zip(b).all(is_same))
    }

    /// Returns whether both objects are the same table or belong to it.
    pub(super) fn shares_table(&self, other: &Object) -> bool {
        self.table.is_some() && self.table == other.table && self.may_share_schema(other)
    }

    fn may_share_schema(&self, other: &Object) -> bool {
        self.schemas.iter().any(|it| other.schemas.contains(it))
    }

    /// Returns an object that belongs to this one, such as a column of a table.
    pub(super) fn part(&self, kind: Kind, name: String) -> Object {
        Object {
            kind,
            name,
            table: Some(self.name.clone()),
            schemas: self.schemas.clone(),
            parameters: None,
        }
    }
}

/// What a statement says about an object that it creates.
#[derive(Clone, Default)]
pub(super) struct Definition {
    /// The text of a statement that may replace an existing object, or may be replaced.
    pub(super) text: String,
    /// Whether the statement has `OR REPLACE`.
    pub(super) replaces: bool,
    /// The columns of a table, or the column itself.
    pub(super) columns: Vec<Column>,
    /// Whether it is an index of MySQL that is not unique, and so may stand in for that of a foreign key.
    pub(super) may_stand_in: bool,
    /// Whether it is a table with one column and a `CHECK`, with which a migration can assert something about a query.
    pub(super) is_assertion: bool,
    /// The object, and then the parts that are defined with it.
    pub(super) descriptions: Vec<Description>,
}

#[derive(Clone)]
pub(super) enum Action {
    Create(Definition),
    Drop,
    Set {
        /// The keyword of the attribute, such as `default`.
        attribute: &'static str,
        /// The new value, or `None` if a default is dropped.
        value: Option<String>,
        /// Whether the change computes the data anew, so that it can be one step of a conversion.
        converts: bool,
    },
    /// Changes a name or a schema. `from` and `to` are spelled as in the statement.
    Rename {
        renamed: Object,
        from: String,
        to: String,
    },
    /// Adds rows to a table. Holds them if the statement lists them.
    Insert(Vec<Row>),
    Delete(Condition),
    /// Assigns a constant to a column. Both parts are given as their words.
    Assign {
        value: Vec<String>,
        condition: Vec<String>,
    },
    /// Applies an arithmetic operation to a column.
    Calculate(Calculation),
    /// A change that is not understood any further.
    Other,
}

#[derive(Clone)]
pub(super) struct Change {
    pub(super) object: Object,
    pub(super) action: Action,
}

/// The relation of a change to an earlier one that it takes back or overwrites.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reversal {
    /// The earlier change is left without an effect, unless something has used it in between.
    Cancels,
    /// The two changes can also be the steps of a replacement, as dropping and creating an index are.
    Completes,
}

impl Change {
    /// Returns whether `later` changes the same aspect of the same object, so that it takes the place of this change.
    pub(super) fn is_superseded_by(&self, later: &Change) -> bool {
        use Action::{Assign, Create, Delete, Drop, Insert, Rename, Set};
        let is_same_aspect = match (&self.action, &later.action) {
            (Set { attribute: a, .. }, Set { attribute: b, .. }) => a == b,
            (Create(_) | Drop, Create(_) | Drop)
            | (Rename { .. }, Rename { .. })
            | (Insert(_), Insert(_))
            | (Delete(_), Delete(_))
            | (Assign { .. }, Assign { .. }) => true,
            _ => false,
        };
        is_same_aspect && self.object.may_equal(&later.object)
    }

    /// Returns how `later` reverses this change, if it does.
    pub(super) fn reversal_by(&self, later: &Change) -> Option<Reversal> {
        use Action::{Assign, Create, Delete, Drop, Insert, Rename, Set};
        if !self.object.may_equal(&later.object) {
            return None;
        }
        let cancels = match (&self.action, &later.action) {
            // An object that is dropped twice has been created in between, although its name was not visible.
            (Drop, Create(_) | Drop) | (Delete(_), Insert(_)) => return Some(Reversal::Completes),
            // A type is replaced as a whole in order to take back a value that was added to it.
            (Action::Other, Drop | Rename { .. }) => return Some(Reversal::Completes),
            (Create(_), Drop) => true,
            (Create(first), Create(second)) => second.replaces && first.text != second.text,
            (
                Set {
                    attribute,
                    value,
                    converts,
                },
                Set {
                    attribute: later_attribute,
                    value: later_value,
                    converts: later_converts,
                },
            ) => {
                if attribute != later_attribute || value == later_value {
                    return None;
                }
                // A conversion through another type names the data in its second step, or begins with a binary type.
                let is_step = if *attribute == "type" {
                    *later_converts
                } else {
                    *converts
                };
                if value.is_none() || is_step {
                    return Some(Reversal::Completes);
                }
                true
            }
            (Rename { from, .. }, Rename { to, .. }) => from == to,
            // An undo script deletes all rows, so one of them suffices.
            (Insert(rows), Delete(condition)) => condition.selects(rows.last()),
            (
                Assign { value, condition },
                Assign {
                    value: later_value,
                    condition: later_condition,
                },
            ) => {
                let column = &self.object.name;
                let tests = |condition: &[String], value: &[String]| matches!(condition, [name, sign, rest @ ..] if name == column && sign == "=" && rest == value);
                let overwrites = condition == later_condition && !condition.contains(column);
                let swaps_back = tests(condition, later_value) && tests(later_condition, value);
                value != later_value && (overwrites || swaps_back)
            }
            _ => false,
        };
        cancels.then_some(Reversal::Cancels)
    }
}
