//! Applies the actions of a MySQL `ALTER TABLE` to a table definition, one at a time.

use std::sync::Arc;

use crate::catalog::{ConflictAction, Index, KeyPart, Table};
use crate::plan::expr::Expr;
use crate::plan::{Alter, walk};

/// Returns the distinct columns that an expression over one row reads.
pub(crate) fn columns_read(expr: &Expr) -> Vec<usize> {
    let mut columns = Vec::new();
    walk::expr(&mut expr.clone(), 0, &mut |e, _| {
        if let Expr::Column { column, .. } = e
            && !columns.contains(&(*column as usize))
        {
            columns.push(*column as usize);
        }
        true
    });
    columns
}

impl Index {
    /// Returns whether this is the implicit index of a foreign key and `other` can serve that key
    /// instead (MySQL manual, "FOREIGN KEY Constraints", conditions and restrictions).
    pub fn is_replaced_by(&self, other: &Index) -> bool {
        let mut pairs = self.keys.iter().zip(&other.keys);
        self.is_implicit
            && other.keys.len() >= self.keys.len() + usize::from(other.is_implicit)
            && pairs.all(|(part, other)| part.column() == other.column() && other.prefix.is_none())
    }
}

impl Table {
    /// Drops the implicit indexes that another index replaces.
    pub fn drop_replaced_indexes(&mut self) {
        let all = self.indexes.clone();
        self.indexes
            .retain(|index| !all.iter().any(|other| index.is_replaced_by(other)));
    }

    /// Applies one action to the definition. Positions in the action refer to the definition before
    /// the change.
    pub fn apply(&mut self, action: &Alter) {
        match action {
            Alter::AddColumn {
                column,
                at,
                indexes,
            } => {
                let last = self.columns.len();
                let at = at.unwrap_or(last);
                self.remap_key_columns(|column| if column < at { column } else { column + 1 });
                self.columns.insert(at, (**column).clone());
                for index in indexes {
                    let mut index = index.clone();
                    for key in &mut index.keys {
                        // The index was built as if the new column were last.
                        if key.part == KeyPart::Column(last) {
                            key.part = KeyPart::Column(at);
                        }
                    }
                    self.indexes.push(index);
                }
            }
            Alter::DropColumn(at) => {
                for index in &mut self.indexes {
                    index.keys.retain(|key| key.column() != Some(*at));
                }
                self.indexes.retain(|index| !index.keys.is_empty());
                self.checks
                    .retain(|check| !columns_read(&check.expr).contains(at));
                self.columns.remove(*at);
                self.remap_key_columns(|column| if column < *at { column } else { column - 1 });
            }
            Alter::ChangeColumn(at, column) => self.columns[*at] = (**column).clone(),
            Alter::MoveColumn { from, to } => {
                let column = self.columns.remove(*from);
                self.columns.insert(*to, column);
                let mut order: Vec<usize> = (0..self.columns.len()).collect();
                let moved = order.remove(*from);
                order.insert(*to, moved);
                self.remap_key_columns(|column| {
                    let position = order.iter().position(|old| *old == column);
                    position.unwrap_or(column)
                });
            }
            Alter::RenameColumn(at, name) => self.columns[*at].name = Arc::clone(name),
            Alter::SetDefault(at, default) => {
                self.columns[*at].default.clone_from(default);
                self.columns[*at].has_default_expression = false;
            }
            Alter::AddCheck(check) => self.checks.push((**check).clone()),
            Alter::DropCheck(at) => {
                self.checks.remove(*at);
            }
            Alter::AddIndex(index) => {
                if index.primary {
                    for at in index.keys.iter().filter_map(|key| key.column()) {
                        self.columns[at].not_null = Some(ConflictAction::Abort);
                    }
                }
                self.indexes.push((**index).clone());
            }
            Alter::DropIndex(at) => {
                self.indexes.remove(*at);
            }
            Alter::RenameIndex(at, name) => self.indexes[*at].name = Arc::clone(name),
            Alter::AddForeignKey(key) => self.foreign_keys.push(key.clone()),
            Alter::DropForeignKey(name) => self.foreign_keys.retain(|key| key.name != *name),
            Alter::Rename(name) => self.name = Arc::clone(name),
            Alter::Option(name, text) if &**name == "COMMENT" => {
                self.comment = Some(Arc::clone(text))
            }
            Alter::Option(..) => {}
        }
    }

    /// Updates the column positions in keys and expressions after columns have moved.
    fn remap_key_columns(&mut self, moved: impl Fn(usize) -> usize) {
        for index in &mut self.indexes {
            for key in &mut index.keys {
                if let KeyPart::Column(column) = &mut key.part {
                    *column = moved(*column);
                }
            }
        }
        let checks = self.checks.iter_mut().map(|check| &mut check.expr);
        let generated = self.columns.iter_mut().filter_map(|c| c.generated.as_mut());
        for expr in checks.chain(generated) {
            walk::expr(expr, 0, &mut |e, _| {
                if let Expr::Column { column, .. } = e {
                    *column = moved(*column as usize) as u32;
                }
                true
            });
        }
        for key in &mut self.foreign_keys {
            for column in &mut key.columns {
                *column = moved(*column);
            }
        }
    }
}
