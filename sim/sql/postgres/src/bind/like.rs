//! Binds `CREATE TABLE .. (LIKE ..)`.

use rowlock_model::DbError;
use sqlparser::ast;

use super::partition::remap_columns;
use super::table::NewTable;
use super::{Binder, error, reject_if};
use crate::parse::control::TableLockMode;
use crate::parse::like;
use crate::parse::tokens::start_of;
use crate::plan::unmodeled::ObjectKind;

impl Binder<'_> {
    /// Copies the columns of another table, and the properties that `INCLUDING` requests.
    pub(super) fn like_table(
        &mut self,
        new: &mut NewTable,
        clause: &ast::ColumnDef,
    ) -> Result<(), DbError> {
        let start = start_of(clause.name.span);
        let name = match &clause.data_type {
            ast::DataType::Custom(name, modifiers)
                if modifiers.is_empty() && clause.options.is_empty() =>
            {
                name
            }
            _ => return error("42601", "syntax error in LIKE", start),
        };
        let source = self.existing_table(name)?;
        self.references
            .add(&source, TableLockMode::AccessShare, false);
        let text = self.text.get(start..self.end).unwrap_or_default();
        let included = like::included(text);
        let includes = |part: &str| included.iter().any(|p| p == part || p == "ALL");
        let mut map = vec![usize::MAX; source.columns.len()];
        let first = new.table.columns.len();
        for (at, column) in source
            .columns
            .iter()
            .enumerate()
            .filter(|(_, c)| !c.dropped)
        {
            if new.table.column(&column.name).is_some() {
                reject_if(
                    !new.table.parents.is_empty(),
                    "LIKE of an inherited column",
                    start,
                )?;
                let message = format!("column \"{}\" specified more than once", column.name);
                return Err(DbError::postgres("42701", message));
            }
            let mut column = column.clone();
            let own_sequence = column.identity.is_some() && includes("IDENTITY");
            reject_if(own_sequence, "LIKE .. INCLUDING IDENTITY", self.begin)?;
            if column.identity.take().is_some() || !includes("DEFAULTS") {
                column.default = column.domain.as_ref().and_then(|d| d.default.clone());
            }
            column.sequence = None;
            if !includes("GENERATED") {
                column.generated = None;
                column.is_virtual = false;
            }
            map[at] = new.table.columns.len();
            new.table.columns.push(column);
        }
        for column in &mut new.table.columns[first..] {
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
