//! Describes the parameters and result columns of a statement to a client of the wire protocol.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::protocol::{ColumnDescription, Description, Oid, TypeInfo, TypeKind};
use rowlock_model::schedule::SessionId;
use rowlock_model::{Column, DbError};
use rowlock_sql_postgres::nesting::with_room;
use rowlock_sql_postgres::parse::StatementKind;
use rowlock_sql_postgres::parse::control::Control;
use rowlock_sql_postgres::plan::catalog::Table;
use rowlock_sql_postgres::plan::expr::Expr;
use rowlock_sql_postgres::plan::query::{Body, CteBody, Query, RangeEntry, RangeKind};
use rowlock_sql_postgres::plan::types::{DeclaredType, Type};
use rowlock_sql_postgres::plan::write::Write;
use rowlock_sql_postgres::plan::{PlanError, PlanKind, oid};

use super::statement::{Interrupt, Parsed, Planned};
use crate::Postgres;
use crate::exec::PlanInfo;
use crate::storage::catalog::Schema;

/// The outcome of parse analysis.
pub(crate) struct Analysis {
    /// The plan, if the statement is one that takes a snapshot and table locks when it is analyzed.
    pub(crate) planned: Option<Result<Rc<Planned>, PlanError>>,
    pub(crate) description: Result<Description, DbError>,
}

impl Analysis {
    fn of_plan(planned: Result<Rc<Planned>, PlanError>, schema: &Schema) -> Analysis {
        let description = match &planned {
            Ok(planned) => Ok(planned.description(schema).clone()),
            Err(error) => Err(DbError::clone(&error.error)),
        };
        Analysis {
            planned: Some(planned),
            description,
        }
    }

    fn without_columns(mut self) -> Analysis {
        if let Ok(description) = &mut self.description {
            description.columns = None;
        }
        self
    }
}

/// What is known about the source of a result column.
#[derive(Clone, Copy, Debug)]
struct Provenance {
    declared: DeclaredType,
    /// The table's OID and the attribute number.
    origin: Option<(Oid, i16)>,
}

fn type_info(ty: Type, schema: &Schema) -> TypeInfo {
    let oid = oid::of_type(ty, schema);
    let kind = match ty {
        Type::Array(element) => TypeKind::Array(Arc::new(type_info(*element, schema))),
        Type::Row(row) => {
            TypeKind::Composite(row.fields().map(|(_, ty)| type_info(ty, schema)).collect())
        }
        // As for a built-in type, the OID is fixed and determines the format.
        Type::Carried(_) => TypeKind::Builtin,
        _ if oid >= oid::FIRST_NORMAL => TypeKind::Textual,
        _ => TypeKind::Builtin,
    };
    TypeInfo { oid, kind }
}

/// Describes the columns of a utility statement, such as `SHOW`, which are all of type `text`.
pub(super) fn text_columns(columns: &[Column]) -> Vec<ColumnDescription> {
    const TEXT_OID: Oid = 25;
    let describe = |column: &Column| ColumnDescription {
        name: Arc::clone(&column.name),
        type_info: TypeInfo {
            oid: TEXT_OID,
            kind: TypeKind::Builtin,
        },
        type_modifier: -1,
        origin: None,
    };
    columns.iter().map(describe).collect()
}

fn table_column(table: &Table, column: usize) -> Option<Provenance> {
    Some(Provenance {
        declared: table.columns.get(column)?.declared,
        origin: Some((table.id.0, i16::try_from(column + 1).ok()?)),
    })
}

/// Traces an expression over the range table `range` back to a table column or a cast.
fn trace_expr(expr: &Expr, range: &[RangeEntry], info: &PlanInfo) -> Option<Provenance> {
    match expr {
        Expr::Cast { to, modifier, .. } => Some(Provenance {
            declared: DeclaredType {
                ty: *to,
                modifier: *modifier,
            },
            origin: None,
        }),
        Expr::Column {
            level: 0,
            entry,
            column,
        } => {
            let column = *column as usize;
            match &range.get(*entry as usize)?.kind {
                RangeKind::Table(table) => table_column(table, column),
                RangeKind::Subquery(query) => trace_query(query, column, info),
                RangeKind::Cte(id) => match &info.ctes.get(id.0 as usize)?.body {
                    CteBody::Query(query) => trace_query(query, column, info),
                    CteBody::Write(write) => trace_write(write, column, info),
                    CteBody::Recursive { .. } => None,
                },
                _ => None,
            }
        }
        _ => None,
    }
}

fn trace_query(query: &Query, column: usize, info: &PlanInfo) -> Option<Provenance> {
    let Body::Select(select) = &query.body else {
        return None;
    };
    let expr = match (select.targets.get(column)?, &select.grouping) {
        (Expr::Group { level: 0, index }, Some(grouping)) => grouping.keys.get(*index as usize)?,
        (expr, _) => expr,
    };
    trace_expr(expr, &select.source.range, info)
}

fn trace_write(write: &Write, column: usize, info: &PlanInfo) -> Option<Provenance> {
    let (table, range, returning) = match write {
        Write::Insert(insert) => (&insert.table, &[][..], &insert.returning),
        Write::Update(update) => (&update.table, &update.source.range[..], &update.returning),
        Write::Delete(delete) => (&delete.table, &delete.source.range[..], &delete.returning),
        Write::Merge(merge) => (&merge.table, &merge.source.range[..], &merge.returning),
    };
    match returning.exprs.get(column)? {
        Expr::Column {
            level: 0,
            entry: 0,
            column,
        } => table_column(table, *column as usize),
        expr => trace_expr(expr, range, info),
    }
}

impl Planned {
    /// Returns the description of the plan, which was made for `schema`.
    pub(crate) fn description(&self, schema: &Schema) -> &Description {
        self.description.get_or_init(|| {
            let plan = &self.plan;
            let returns_rows = matches!(plan.kind, PlanKind::Query(_)) || !plan.columns.is_empty();
            let columns = (0..plan.columns.len()).map(|at| self.describe_column(at, schema));
            Description {
                parameters: plan
                    .params
                    .iter()
                    .map(|ty| type_info(*ty, schema))
                    .collect(),
                columns: returns_rows.then(|| columns.collect()),
            }
        })
    }

    fn describe_column(&self, at: usize, schema: &Schema) -> ColumnDescription {
        let column = &self.plan.columns[at];
        // The trace follows common table expressions, whose number is not limited.
        let is_deep = self.plan.is_deep || self.plan.cte_count > 16;
        let source = with_room(is_deep, || match &self.plan.kind {
            PlanKind::Query(query) => trace_query(query, at, &self.info),
            PlanKind::Write(write) => trace_write(write, at, &self.info),
            _ => None,
        });
        // A cast that needs no conversion leaves no trace in the plan, except for the type.
        let source = source.filter(|source| source.declared.ty == column.ty);
        ColumnDescription {
            name: Arc::clone(&column.name),
            type_info: type_info(column.ty, schema),
            type_modifier: source.map_or(-1, |source| oid::type_modifier(source.declared)),
            origin: source.and_then(|source| source.origin),
        }
    }
}

impl Postgres {
    /// Analyzes a statement without taking locks. `declared` are the declared parameter types, or
    /// `None` in a simple query.
    pub(crate) fn analyze_for_client(
        &mut self,
        session: SessionId,
        parsed: &Parsed,
        declared: Option<&[Type]>,
    ) -> Analysis {
        let plan = |server: &mut Postgres, parsed: Result<&Parsed, &DbError>| {
            let (schema, stamp) = server.store.schema_of(session);
            let planned = match (parsed, declared) {
                (Err(error), _) => Err(error.clone().into()),
                (Ok(parsed), Some(declared)) => parsed.generic_plan(declared, &schema, stamp),
                (Ok(parsed), None) => parsed.planned(&[], &schema, stamp),
            };
            Analysis::of_plan(planned, &schema)
        };
        match &parsed.statement.kind {
            _ if parsed.statement.is_optimizable() => plan(self, Ok(parsed)),
            StatementKind::Control(Control::Declare { query, .. } | Control::Call { query }) => {
                let query = self.embedded_statement(query);
                plan(self, query.as_deref()).without_columns()
            }
            StatementKind::Control(Control::Copy(copy)) if declared.is_some() => {
                let planned = self.plan_copy(session, copy);
                Analysis::of_plan(planned, &self.schema(session))
            }
            // `CREATE TABLE AS` is the one utility statement whose query is analyzed in advance.
            _ if declared.is_some() && parsed.statement.is_create_table_as() => {
                plan(self, Ok(parsed))
            }
            _ => Analysis {
                planned: None,
                description: self.describe_utility(session, parsed, declared.unwrap_or_default()),
            },
        }
    }

    fn describe_utility(
        &mut self,
        session: SessionId,
        parsed: &Parsed,
        declared: &[Type],
    ) -> Result<Description, DbError> {
        let state = self.store.session(session);
        let columns = match &parsed.statement.kind {
            StatementKind::Control(Control::Show(name)) => {
                match self.show(session, name.as_deref(), parsed) {
                    Ok(result) => Some(text_columns(&result.columns)),
                    Err(Interrupt::Error(error)) => return Err(*error),
                    Err(Interrupt::Wait(_)) => None,
                }
            }
            StatementKind::Control(Control::Fetch {
                name,
                is_move: false,
                ..
            }) => state
                .cursors
                .get(name)
                .and_then(|cursor| cursor.description.as_deref().map(<[_]>::to_vec)),
            StatementKind::Control(Control::Execute { name, .. })
                if let Some(prepared) = state.prepared.get(name).cloned() =>
            {
                let statement = self.embedded_statement(&prepared.statement)?;
                let (schema, stamp) = self.store.schema_of(session);
                let planned = statement.generic_plan(&prepared.types, &schema, stamp)?;
                planned.description(&schema).columns.clone()
            }
            _ => None,
        };
        let parameters = declared
            .iter()
            .map(|ty| type_info(*ty, &self.schema(session)))
            .collect();
        Ok(Description {
            parameters,
            columns,
        })
    }
}
