//! Follows the columns of each table through all versions. That shows whether a version restores a default or a
//! type, and to which columns an `INSERT` without a list refers.

use std::collections::BTreeMap;

use super::change::{Action, Change, Kind, Object};

#[derive(Clone)]
pub(super) struct Column {
    pub(super) name: String,
    /// The values of its attributes `type` and `default`, as far as it has them.
    pub(super) attributes: BTreeMap<&'static str, String>,
}

/// The columns of the tables, by the name of the table without its schema.
#[derive(Default)]
pub(super) struct Columns(BTreeMap<String, Vec<Column>>);

impl Columns {
    pub(super) fn of(&self, table: &str) -> &[Column] {
        self.0.get(table).map_or(&[], Vec::as_slice)
    }

    /// Returns the current value of an attribute, if `object` is a column and that value is known.
    pub(super) fn value(&self, object: &Object, attribute: &str) -> Option<String> {
        let mut columns = self.of(object.table.as_ref()?).iter();
        let column = columns.find(|it| object.kind == Kind::Column && it.name == object.name)?;
        column.attributes.get(attribute).cloned()
    }

    pub(super) fn apply(&mut self, Change { object, action }: &Change) {
        let Some(table) = &object.table else {
            return;
        };
        let columns = self.0.entry(table.clone()).or_default();
        let at = columns.iter().position(|it| it.name == object.name);
        match (object.kind, action, at) {
            (Kind::Table, Action::Create(new), _) => columns.clone_from(&new.columns),
            (Kind::Table, Action::Rename { renamed, .. }, _) => {
                let columns = std::mem::take(columns);
                self.0.insert(renamed.name.clone(), columns);
            }
            // The position of a column is unknown if that of the others is.
            (Kind::Column, Action::Create(new), None) if !columns.is_empty() => {
                columns.extend_from_slice(&new.columns);
            }
            (Kind::Column, Action::Drop, Some(at)) => drop(columns.remove(at)),
            (Kind::Column, Action::Rename { renamed, .. }, Some(at)) => {
                columns[at].name.clone_from(&renamed.name);
            }
            (
                Kind::Column,
                Action::Set {
                    attribute, value, ..
                },
                Some(at),
            ) => {
                let attributes = &mut columns[at].attributes;
                attributes.remove(attribute);
                attributes.extend(value.clone().map(|value| (*attribute, value)));
            }
            _ => {}
        }
    }
}
