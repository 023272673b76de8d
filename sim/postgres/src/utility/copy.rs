//! Executes `COPY FROM STDIN` as an `INSERT` and `COPY TO STDOUT` as a query. The wire protocol
//! converts between rows and the data formats.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, QueryResult, Value};
use rowlock_sql_postgres::parse::control::{ClientCopy, RelationName};
use rowlock_sql_postgres::plan::catalog::Table;
use rowlock_sql_postgres::plan::{PlanError, PlanKind, repeat_values};

use crate::Postgres;
use crate::session::prepared::convert_arguments;
use crate::session::statement::{Attempt, Interrupt, Planned};

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Returns the quoted names of the copied columns.
fn copied_columns(table: &Table, names: &[Arc<str>]) -> Result<Vec<String>, DbError> {
    if names.is_empty() {
        let columns = table.columns.iter();
        let stored = columns.filter(|column| !column.dropped && column.generated.is_none());
        return Ok(stored.map(|column| quoted(&column.name)).collect());
    }
    let check = |name: &Arc<str>| match table.column(name) {
        None => {
            let table = &table.name;
            let message = format!("column \"{name}\" of relation \"{table}\" does not exist");
            Err(DbError::postgres("42703", message))
        }
        Some(at) if table.columns[at].generated.is_some() => {
            let message = format!("column \"{name}\" is a generated column");
            Err(DbError::postgres("42P10", message)
                .with_detail("Generated columns cannot be used in COPY."))
        }
        Some(_) => Ok(quoted(name)),
    };
    names.iter().map(check).collect()
}

impl Postgres {
    /// Returns the statement that copies one row into a table, or all rows out of it.
    fn equivalent_statement(
        &mut self,
        session: SessionId,
        name: &RelationName,
        columns: &[Arc<str>],
        is_from: bool,
    ) -> Result<String, DbError> {
        let id = self.resolve_table(session, name)?;
        let table = Arc::clone(&self.schema(session).tables[&id]);
        let columns = copied_columns(&table, columns)?;
        let list = columns.join(", ");
        let target = match &name.schema {
            Some(schema) => format!("{}.{}", quoted(schema), quoted(&name.name)),
            None => quoted(&name.name),
        };
        if is_from {
            let params: Vec<String> = (1..=columns.len()).map(|n| format!("${n}")).collect();
            let params = params.join(", ");
            return Ok(format!(
                "INSERT INTO {target} ({list}) OVERRIDING SYSTEM VALUE VALUES ({params})"
            ));
        }
        if table.partitioned.is_some() {
            let message = format!("cannot copy from partitioned table \"{}\"", table.name);
            return Err(DbError::postgres("42809", message));
        }
        Ok(format!("SELECT {list} FROM ONLY {target}"))
    }

    /// Plans `COPY`. For `FROM STDIN`, the plan inserts one row, whose columns are its parameters.
    pub(crate) fn plan_copy(
        &mut self,
        session: SessionId,
        copy: &ClientCopy,
    ) -> Result<Rc<Planned>, PlanError> {
        let text = match copy {
            ClientCopy::Query(query) => query.to_string(),
            ClientCopy::Table {
                table,
                columns,
                is_from,
            } => self.equivalent_statement(session, table, columns, *is_from)?,
        };
        let (schema, stamp) = self.store.schema_of(session);
        let statement = self.embedded_statement(&text).map_err(PlanError::from);
        let planned = statement.and_then(|parsed| parsed.generic_plan(&[], &schema, stamp));
        let planned = planned.map_err(|mut failure| {
            // The position refers to a text that the client has not sent.
            failure.error.position = None;
            failure
        })?;
        let returns_rows =
            matches!(planned.plan.kind, PlanKind::Query(_)) || !planned.plan.columns.is_empty();
        if matches!(copy, ClientCopy::Query(_)) && !returns_rows {
            let message = "COPY query must have a RETURNING clause";
            return Err(DbError::postgres("0A000", message).into());
        }
        Ok(planned)
    }

    /// Executes `COPY`. For `FROM STDIN`, `values` holds the fields of all rows, row after row.
    pub(crate) fn copy(
        &mut self,
        session: SessionId,
        copy: &ClientCopy,
        values: &[Value],
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        let planned = self.plan_copy(session, copy);
        let result = self.run_bound(session, attempt, |schema, _| {
            let mut planned = planned?;
            if let ClientCopy::Table { is_from: true, .. } = copy {
                let mut plan = planned.plan.clone();
                let row_count = values.len() / plan.params.len().max(1);
                repeat_values(&mut plan, row_count);
                plan.tag = "COPY FROM";
                planned = Rc::new(Planned::new(plan, schema));
            }
            let values = convert_arguments(&planned.plan, values, schema)?;
            Ok((planned, values))
        })?;
        Ok(QueryResult {
            tag: "COPY".into(),
            ..result
        })
    }
}
