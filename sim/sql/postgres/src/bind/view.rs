//! Binds `CREATE VIEW` and expands view references into their queries, as the server's rewriter
//! does.

use std::sync::Arc;

use rowlock_model::DbError;
use sqlparser::ast;

use super::ddl::bound_ddl;
use super::from::{FromItem, name_offset};
use super::variables::Variables;
use super::{Binder, BoundStatement, client_columns, ident, reject_if, unsupported};
use crate::plan::catalog::{Relation, RelationId, Table, View, ViewReference};
use crate::plan::ddl::Ddl;
use crate::plan::query::{OutputColumn, Query, RangeKind};

impl Binder<'_> {
    /// Binds `CREATE [OR REPLACE] VIEW`.
    pub(super) fn create_view(
        &mut self,
        create: &ast::CreateView,
    ) -> Result<BoundStatement, DbError> {
        let at = name_offset(&create.name, self.begin);
        let ast::CreateView {
            or_alter,
            or_replace,
            materialized,
            secure,
            name,
            name_before_not_exists: _,
            columns: names,
            query,
            options,
            cluster_by,
            comment,
            with_no_schema_binding,
            if_not_exists,
            temporary,
            copy_grants,
            to,
            params,
        } = create;
        reject_if(*materialized, "materialized views", at)?;
        reject_if(*temporary, "temporary views", at)?;
        reject_if(
            !matches!(options, ast::CreateTableOptions::None),
            "view options",
            at,
        )?;
        reject_if(
            *or_alter
                || *secure
                || !cluster_by.is_empty()
                || comment.is_some()
                || *with_no_schema_binding
                || *if_not_exists
                || *copy_grants
                || to.is_some()
                || params.is_some(),
            "this form of CREATE VIEW",
            at,
        )?;
        let (schema, name) = self.new_name(name, at)?;
        self.needs_rows = false;
        self.defined_names = Some(Vec::new());
        let bound_query = self.query(query, &[])?;
        let mut table = Table::named(&name);
        table.schema = schema;
        table.columns = client_columns(&bound_query.columns)
            .into_iter()
            .map(|column| super::table::bare_column(&column.name, column.ty.into()))
            .collect();
        if names.len() > table.columns.len() {
            return Err(DbError::postgres(
                "42601",
                "CREATE VIEW specifies more column names than columns",
            ));
        }
        for (column, name) in table.columns.iter_mut().zip(names) {
            column.name = ident(&name.name).into();
        }
        table.view = Some(View {
            text: self.text.into(),
            query: Arc::new((**query).clone()),
            names: self.defined_names.take().unwrap_or_default(),
            time_zone: self.catalog.time_zone(),
        });
        let ddl = Ddl::CreateView {
            view: Box::new(table),
            replace: *or_replace,
        };
        Ok(bound_ddl(ddl, "CREATE VIEW"))
    }

    /// Resolves the name of a relation in `FROM`. In the query of a view, a relation has the name and
    /// the column names that it had when the view was created.
    pub(super) fn named_relation(&mut self, schema: Option<&str>, name: &str) -> Option<Relation> {
        let mut known = self.view_names.iter();
        if let Some(known) =
            known.find(|known| known.schema.as_deref() == schema && known.name == name)
        {
            return self.catalog.table(known.id).map(Relation::Table);
        }
        let relation = self.catalog.relation(schema, name)?;
        if let (Some(names), Relation::Table(table)) = (&mut self.defined_names, &relation) {
            names.push(ViewReference {
                schema: schema.map(str::to_owned),
                name: name.to_owned(),
                id: table.id,
                columns: table.columns.iter().map(|c| Arc::clone(&c.name)).collect(),
                used_columns: Vec::new(),
                uses_primary_key: false,
            });
        }
        Some(relation)
    }

    /// Returns the name by which the query refers to a column of a table. A view has no name for a column
    /// that was added after it.
    pub(super) fn visible_column_name(&self, table: &Table, column: usize) -> Arc<str> {
        match self.view_names.iter().find(|known| known.id == table.id) {
            Some(known) => known.columns.get(column).cloned().unwrap_or_default(),
            None => Arc::clone(&table.columns[column].name),
        }
    }

    /// Binds a view reference in `FROM`.
    pub(super) fn view_item(
        &mut self,
        table: &Arc<Table>,
        view: &View,
        display_name: &str,
        alias: Option<&ast::TableAlias>,
        at: usize,
    ) -> Result<FromItem, DbError> {
        if self.views.contains(&table.id) {
            // The server expands views only in a statement that runs.
            reject_if(
                !self.needs_rows,
                "a view of a view that depends on itself",
                at,
            )?;
            let message = format!(
                "infinite recursion detected in rules for relation \"{}\"",
                table.name
            );
            return Err(DbError::postgres("42P17", message));
        }
        self.views.push(table.id);
        let query = self.view_query(table.id, view);
        self.views.pop();
        let query = query?;
        if query.columns.len() != table.columns.len() {
            return unsupported("a view whose tables changed after it was created", at);
        }
        let columns = table.columns.iter().map(|c| OutputColumn {
            name: Arc::clone(&c.name),
            ty: c.declared.ty,
        });
        let columns = columns.collect();
        self.item(
            display_name,
            RangeKind::Subquery(Box::new(query)),
            columns,
            alias,
            at,
        )
    }

    /// Binds the query of a view. It cannot see the enclosing statement and shares only its table
    /// references and its subquery and CTE numbering.
    pub(super) fn view_query(&mut self, id: RelationId, view: &View) -> Result<Query, DbError> {
        self.require_room()?;
        let variables = Variables::default();
        let mut inner = Binder::new(&view.text, 0, self.catalog, &[], &variables);
        let outer = self.references.open_view(id);
        inner.references = std::mem::take(&mut self.references);
        inner.subplans = self.subplans;
        inner.cte_count = self.cte_count;
        inner.needs_rows = self.needs_rows;
        inner.depth = self.depth;
        inner.has_room = true;
        inner.views.clone_from(&self.views);
        inner.view_names = &view.names;
        let _zone = view.time_zone.select();
        let query = inner.query(&view.query, &[]);
        self.dependencies
            .get_mut()
            .extend(inner.dependencies.take());
        self.references = inner.references;
        self.references.close(outer);
        self.subplans = inner.subplans;
        self.cte_count = inner.cte_count;
        self.deepest = self.deepest.max(inner.deepest);
        query.map_err(|mut error| {
            // A position in the view's text is meaningless in the current statement.
            error.position = None;
            error
        })
    }
}
