//! Keeps statements from reading the [placeholders](placeholder) that a setup has stored.

use std::sync::Arc;

use rowlock_sql_postgres::plan::catalog::{RelationId, Table};
use rowlock_sql_postgres::plan::types::extension::{carried_in, placeholder};

use crate::Store;
use crate::storage::catalog::Edit;

impl Store {
    /// Marks each column that holds a placeholder as unmodeled.
    pub(super) fn mark_columns_with_placeholders(&mut self) {
        let (schema, _) = self.catalog_unrecorded().view(None);
        let tables = schema
            .tables
            .values()
            .filter(|table| table.partitioned.is_none() && table.view.is_none() && !table.is_type);
        for table in Vec::from_iter(tables.cloned()) {
            for (at, column) in table.columns.iter().enumerate() {
                let Some(ty) = carried_in(column.declared.ty).filter(|_| !column.dropped) else {
                    continue;
                };
                let versions = self.scan_unrecorded(table.id);
                let mut live = versions.iter().filter(|version| self.live(None, **version));
                if live.any(|version| self.row(*version).get(at).is_some_and(placeholder::is_in)) {
                    let reason = format!("a value of type {} that the setup has stored", ty.name());
                    self.mark_column(table.id, &column.name, &reason);
                }
            }
        }
    }

    /// Marks a column as unmodeled in a table, and in the ancestors through which its rows can be read.
    fn mark_column(&mut self, table: RelationId, column: &str, reason: &str) {
        let (schema, _) = self.catalog_unrecorded().view(None);
        let mut table = Table::clone(&schema.tables[&table]);
        let Some(at) = table.column(column) else {
            return;
        };
        table.columns[at].unmodeled = Some(reason.into());
        for parent in &table.parents {
            self.mark_column(*parent, column, reason);
        }
        self.catalog_mut().publish(&Edit::Table(Arc::new(table)));
    }
}
