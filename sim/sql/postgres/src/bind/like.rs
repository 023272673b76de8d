//! Binds `CREATE TABLE .. (LIKE ..)`.

use rowlock_model::DbError;
use sqlparser::ast;

use super::partition::remap_columns;
use super::table::NewTable;
use super::{Binder, reject_if};
use crate::parse::control::TableLockMode;
use crate::parse::like;
use crate::plan::unmodeled::ObjectKind;

impl Binder<'_> {
    /// Copies the columns of another table, and the properties that `INCLUDING` requests.
    pub(super) fn like_table(
        &mut self,
        new: &mut NewTable,
        like: &ast::CreateTableLikeKind,
    ) -> Result<(), DbError> {
        let (ast::CreateTableLikeKind::Parenthesized(like) | ast::CreateTableLikeKind::Plain(like)) =
            like;
        let ast::CreateTableLike { name, defaults: _ } = like;
        let source = self.existing_table(name)?;
        self.references
            .add(&source, TableLockMode::AccessShare, false);
        let text = self.text.get(self.begin..).unwrap_or_default();
        let included = like::included(text);
        let includes = |part: &str| included.iter().any(|p| p == part || p == "ALL");
        let mut map = vec![usize::MAX; source.columns.len()];
        for (at, column) in source
            .columns
            .iter()
            .enumerate()
            .filter(|(_, c)| !c.dropped)
        {
            let mut column = column.clone();
            let own_sequence = column.identity.is_some() && includes("IDENTITY");
            reject_if(own_sequence, "LIKE .. INCLUDING IDENTITY", self.begin)?;
            if column.identity.take().is_some() || !includes("DEFAULTS") {
                column.default = column.domain.as_ref().and_then(|d| d.default.clone());
            }
            column.sequence = None;
            if !includes("GENERATED") {
                (column.generated, column.is_virtual) = (None, false);
            }
            map[at] = new.table.columns.len();
            new.table.columns.push(column);
        }
        for column in &mut new.table.columns {
            if let Some(generated) = &mut column.generated {
                remap_columns(generated, &map);
            }
        }
        let is_copied = |kind| match kind {
            ObjectKind::Relation => true,
            ObjectKind::Generated => includes("GENERATED"),
            ObjectKind::Index => includes("INDEXES"),
            ObjectKind::Constraint => includes("INDEXES") || includes("CONSTRAINTS"),
            _ => false,
        };
        let copied = source.unmodeled.iter().filter(|o| is_copied(o.kind));
        new.table.unmodeled.extend(copied.cloned());
        if includes("CONSTRAINTS") {
            for check in &source.checks {
                let mut check = check.clone();
                remap_columns(&mut check.expr, &map);
                new.table.checks.push(check);
            }
        }
        if includes("INDEXES") {
            for index in &source.indexes {
                let mut index = self.partition_index(new, index, &map);
                index.parent = None;
                new.table.indexes.push(index);
            }
        }
        Ok(())
    }
}
