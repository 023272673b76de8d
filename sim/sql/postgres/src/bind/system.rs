//! Binds what queries on the system catalogs use: catalog functions, object identifier types and
//! the zero-based vector types.

use std::sync::Arc;

use rowlock_model::{DbError, Value};
use sqlparser::ast;

use super::from::FromItem;
use super::operator::{Candidate, Implementation, candidate};
use super::{Binder, Typed, unsupported};
use crate::plan::catalog::VirtualTable;
use crate::plan::expr::catalog::{CatalogFunction, Measure, ObjectClass};
use crate::plan::expr::function::Arithmetic;
use crate::plan::expr::{Expr, Function, HostFunction, SetFunction};
use crate::plan::query::{Body, Distinct, Query, RangeKind};
use crate::plan::types::coerce::{Category, Context, category};
use crate::plan::types::{RegKind, Type};
use crate::plan::{oid, walk};

const TEXT_ARRAY: Type = Type::Array(&Type::Text);

fn call(function: CatalogFunction, args: Vec<Expr>) -> Expr {
    let function = HostFunction::Catalog(function);
    Expr::Host { function, args }
}

/// Returns the overloads of a catalog function.
pub(super) fn candidates(name: &str) -> Vec<Candidate> {
    use CatalogFunction as F;
    use Type::{Bool, Int4, Int8, Name, NodeTree, Oid, Text};
    let lookup = |kind| (Type::Reg(kind), F::Lookup(kind));
    let visible = |class| (Bool, F::IsVisible(class));
    let privilege = |class| (Bool, F::HasPrivilege(class));
    const BY_OID: &[&[Type]] = &[&[Oid]];
    const PRETTY: &[&[Type]] = &[&[Oid], &[Oid, Bool]];
    const INQUIRY: &[&[Type]] = &[
        &[Text, Text],
        &[Oid, Text],
        &[Name, Text, Text],
        &[Name, Oid, Text],
    ];
    let (signatures, (result, function)): (&[&[Type]], _) = match name {
        "to_regtype" => (&[&[Text]], lookup(RegKind::Type)),
        "to_regnamespace" => (&[&[Text]], lookup(RegKind::Namespace)),
        "to_regproc" => (&[&[Text]], lookup(RegKind::Proc)),
        "to_regprocedure" => (&[&[Text]], lookup(RegKind::Procedure)),
        "to_regrole" => (&[&[Text]], lookup(RegKind::Role)),
        "pg_table_is_visible" => (BY_OID, visible(ObjectClass::Relation)),
        "pg_type_is_visible" => (BY_OID, visible(ObjectClass::Type)),
        "pg_function_is_visible" => (BY_OID, visible(ObjectClass::Function)),
        "pg_collation_is_visible" => (BY_OID, visible(ObjectClass::Collation)),
        "format_type" => (&[&[Oid, Int4]], (Text, F::FormatType)),
        "oidvectortypes" => (&[&[Type::Vector(&Oid)]], (Text, F::VectorTypes)),
        "pg_get_expr" => (
            &[&[NodeTree, Oid], &[NodeTree, Oid, Bool]],
            (Text, F::Expression),
        ),
        "pg_get_indexdef" => (&[&[Oid], &[Oid, Int4, Bool]], (Text, F::IndexDefinition)),
        "pg_get_constraintdef" => (PRETTY, (Text, F::ConstraintDefinition)),
        "pg_get_triggerdef" => (PRETTY, (Text, F::TriggerDefinition)),
        "pg_get_partkeydef" => (BY_OID, (Text, F::PartitionKeyDefinition)),
        "pg_get_serial_sequence" => (&[&[Text, Text]], (Text, F::SerialSequence)),
        "pg_get_userbyid" => (BY_OID, (Name, F::UserById)),
        "pg_encoding_to_char" => (&[&[Int4]], (Name, F::EncodingName)),
        "obj_description" => (&[&[Oid], &[Oid, Name]], (Text, F::ObjectDescription)),
        "col_description" => (&[&[Oid, Int4]], (Text, F::ColumnDescription)),
        "current_schemas" => (&[&[Bool]], (Type::Array(&Name), F::CurrentSchemas)),
        "has_table_privilege" | "has_sequence_privilege" | "has_any_column_privilege" => {
            (INQUIRY, privilege(ObjectClass::Relation))
        }
        "has_schema_privilege" => (INQUIRY, privilege(ObjectClass::Namespace)),
        "has_database_privilege" => (INQUIRY, privilege(ObjectClass::Database)),
        "pg_has_role" => (INQUIRY, privilege(ObjectClass::Role)),
        "pg_get_viewdef" => (
            &[&[Oid], &[Oid, Bool], &[Text], &[Text, Bool]],
            (Text, F::Unmodeled("pg_get_viewdef")),
        ),
        "pg_get_ruledef" => (PRETTY, (Text, F::Unmodeled("pg_get_ruledef"))),
        "pg_get_functiondef" => (BY_OID, (Text, F::Unmodeled("pg_get_functiondef"))),
        "pg_get_statisticsobjdef_columns" => (
            BY_OID,
            (Text, F::Unmodeled("pg_get_statisticsobjdef_columns")),
        ),
        "pg_size_pretty" => (&[&[Int8], &[Type::Numeric]], (Text, F::SizePretty)),
        "pg_size_bytes" => (&[&[Text]], (Int8, F::SizeBytes)),
        _ => return size_candidates(name),
    };
    let implementation = Implementation::Host(HostFunction::Catalog(function));
    let overload = |args: &&[Type]| candidate(args, result, implementation);
    signatures.iter().map(overload).collect()
}

/// Returns the overloads of a function that measures the size of database objects.
fn size_candidates(name: &str) -> Vec<Candidate> {
    use Type::{Int8, Name, Oid, RegClass, Text};
    const RELATION: &[&[Type]] = &[&[RegClass]];
    let (signatures, measure): (&[&[Type]], _) = match name {
        "pg_relation_size" => (&[&[RegClass], &[RegClass, Text]], Measure::Fork),
        "pg_table_size" => (RELATION, Measure::Table),
        "pg_indexes_size" => (RELATION, Measure::Indexes),
        "pg_total_relation_size" => (RELATION, Measure::Total),
        "pg_database_size" => (&[&[Name], &[Oid]], Measure::Database),
        _ => return Vec::new(),
    };
    let implementation = Implementation::Host(HostFunction::Size(measure));
    let overload = |args: &&[Type]| candidate(args, Int8, implementation);
    signatures.iter().map(overload).collect()
}

/// Converts an `int2vector` or `oidvector` to an array, and leaves other values unchanged. Also
/// returns whether the array's subscripts start at 0.
pub(super) fn as_array(typed: Typed) -> (Typed, bool) {
    match typed.ty {
        Type::Vector(element) => {
            let expr = call(CatalogFunction::VectorElements, vec![typed.expr]);
            (Typed::new(expr, Type::Array(element), typed.at), true)
        }
        _ => {
            let is_zero_based = is_converted_vector(&typed.expr);
            (typed, is_zero_based)
        }
    }
}

/// Returns whether an expression is a vector that was cast to an array. Arrays have no lower bound
/// of their own, so it must be used directly.
pub(super) fn is_converted_vector(expr: &Expr) -> bool {
    let conversion = HostFunction::Catalog(CatalogFunction::VectorElements);
    matches!(expr, Expr::Host { function, .. } if *function == conversion)
}

/// Adds a constant to an integer expression.
pub(super) fn offset(expr: Expr, by: i64) -> Expr {
    Expr::Call {
        function: Function::Arithmetic(Arithmetic::Add, Type::Int4),
        args: vec![expr, Expr::Const(Value::Int(by))],
    }
}

/// Returns whether a query reads a system catalog, directly or through subqueries in `FROM`.
fn reads_catalog(query: &Query) -> bool {
    let Body::Select(select) = &query.body else {
        return false;
    };
    select.source.range.iter().any(|entry| match &entry.kind {
        RangeKind::Subquery(inner) => reads_catalog(inner),
        kind => matches!(kind, RangeKind::Virtual(_)),
    })
}

/// Replaces the output columns of a subquery that are plain columns and are not in the bit set
/// `used` with NULL, so that `SELECT *` in a subquery does not read values that are not modeled.
fn discard_unused_columns(query: &mut Query, used: u64) {
    let Body::Select(select) = &mut query.body else {
        return;
    };
    if select.distinct != Distinct::No {
        return;
    }
    let tracked = query.columns.len().min(u64::BITS as usize);
    for (at, target) in select.targets.iter_mut().enumerate().take(tracked) {
        let is_needed = used & (1 << at) != 0 || query.sort.iter().any(|key| key.target == at);
        if !is_needed && matches!(target, Expr::Column { level: 0, .. }) {
            *target = Expr::Const(Value::Null);
        }
    }
}

/// Records, for each system catalog in the range table of `query`, the columns that the query does
/// not read and the conditions that it places on that catalog alone.
pub(super) fn restrict_catalogs(query: &mut Query) {
    let count = match &query.body {
        Body::Select(select) if reads_catalog(query) => select.source.range.len(),
        _ => return,
    };
    let mut used = vec![0_u64; count];
    walk::query(query, 0, &mut |e, depth| {
        if let Expr::Column {
            level,
            entry,
            column,
        } = *e
            && level == depth
        {
            used[entry as usize] |= 1_u64.checked_shl(column).unwrap_or(0);
        }
        true
    });
    let Body::Select(select) = &mut query.body else {
        return;
    };
    let source = &mut select.source;
    let nullable = source.from.as_ref().map(super::select::nullable_entries);
    let nullable = nullable.unwrap_or_default();
    for (at, entry) in source.range.iter_mut().enumerate() {
        if let RangeKind::Subquery(inner) = &mut entry.kind
            && reads_catalog(inner)
        {
            discard_unused_columns(inner, used[at]);
            restrict_catalogs(inner);
        } else if let RangeKind::Virtual(view) = &mut entry.kind {
            let own = source.filter.iter().filter(|c| c.uses == 1 << at);
            let own = own.filter(|_| !nullable.contains(&at));
            *view = Arc::new(VirtualTable {
                unused: !used[at],
                filter: own.filter_map(|c| row_condition(&c.expr)).collect(),
                ..VirtualTable::clone(view)
            });
        }
    }
}

/// Rewrites a condition on one entry to read entry 0, and returns it with the set of its columns.
/// Returns `None` unless it depends only on the row, the parameters and the catalogs.
fn row_condition(condition: &Expr) -> Option<(Expr, u64)> {
    use HostFunction::{Catalog, CurrentSchema, RelationName, RelationOid, ToRegclass};
    let mut condition = condition.clone();
    let mut columns = 0;
    let mut is_simple = true;
    walk::expr(&mut condition, 0, &mut |e, _| {
        match e {
            Expr::Column {
                level: 0,
                entry,
                column,
            } => {
                *entry = 0;
                columns |= 1_u64.checked_shl(*column).unwrap_or(0);
            }
            Expr::Host {
                function: Catalog(_) | CurrentSchema | RelationName | RelationOid | ToRegclass,
                ..
            } => {}
            Expr::Column { .. }
            | Expr::System { .. }
            | Expr::Group { .. }
            | Expr::Host { .. }
            | Expr::Routine { .. }
            | Expr::Subquery(_)
            | Expr::ArraySubquery(_)
            | Expr::Exists(_)
            | Expr::AnyOfRows { .. } => is_simple = false,
            _ => {}
        }
        is_simple
    });
    is_simple.then_some((condition, columns))
}

impl Binder<'_> {
    /// Builds a cast that involves a type of the system catalogs other than `regclass`. Returns
    /// `None` if the cast is an ordinary conversion.
    pub(super) fn catalog_cast(
        &self,
        typed: &Typed,
        target: Type,
    ) -> Result<Option<Expr>, DbError> {
        let is_text = matches!(category(typed.ty), Category::String | Category::Unknown);
        let function = match (typed.ty, target) {
            (from, to) if from == to => return Ok(None),
            (Type::NodeTree, _) => return unsupported("the text of a pg_node_tree", typed.at),
            (_, Type::Reg(kind)) if is_text => {
                if let (Expr::Const(Value::Text(name)), RegKind::Type) = (&typed.expr, kind)
                    && let Some(found) = oid::parse_type(name, self.catalog)
                    && let Some(name) = oid::format_type(found, None, self.catalog)
                {
                    return Ok(Some(Expr::Const(Value::text(name))));
                }
                CatalogFunction::Input(kind)
            }
            (Type::Reg(kind), Type::Reg(to)) => {
                let oid = call(CatalogFunction::ToOid(kind), vec![typed.expr.clone()]);
                return Ok(Some(call(CatalogFunction::FromOid(to), vec![oid])));
            }
            (_, Type::Reg(kind)) => CatalogFunction::FromOid(kind),
            (Type::Reg(kind), Type::Oid | Type::Int4 | Type::Int8) => CatalogFunction::ToOid(kind),
            (Type::Vector(_), Type::Array(_)) => CatalogFunction::VectorElements,
            _ => return Ok(None),
        };
        Ok(Some(call(function, vec![typed.expr.clone()])))
    }

    /// Binds `ARRAY[..]::oidvector`.
    pub(super) fn oid_vector(&mut self, items: &[ast::Expr], at: usize) -> Result<Typed, DbError> {
        let mut oids = Vec::new();
        for item in items {
            let typed = self.expr(item)?;
            let target = crate::plan::types::DeclaredType {
                ty: Type::Oid,
                modifier: None,
            };
            oids.push(self.explicit_cast(typed, target)?.expr);
        }
        let vector = call(CatalogFunction::VectorFromElements, vec![Expr::Array(oids)]);
        Ok(Typed::new(vector, Type::Vector(&Type::Oid), at))
    }

    /// Binds a `regtype[]` literal as an array of OIDs. Returns `None` for any other expression.
    pub(super) fn type_oids(
        &mut self,
        tree: &ast::Expr,
        at: usize,
    ) -> Result<Option<Typed>, DbError> {
        let ast::Expr::Cast {
            expr, data_type, ..
        } = super::expr::strip_parens(tree)
        else {
            return Ok(None);
        };
        let is_literal = matches!(**expr, ast::Expr::Value(_));
        if !is_literal || !data_type.to_string().eq_ignore_ascii_case("regtype[]") {
            return Ok(None);
        }
        let literal = self.expr(expr)?;
        let Expr::Const(Value::Array(names)) = self.require_type(literal, TEXT_ARRAY, "ANY")?.expr
        else {
            return Ok(None);
        };
        let function = CatalogFunction::ToOid(RegKind::Type);
        let oid = |name: &Value| call(function, vec![Expr::Const(name.clone())]);
        let oids = Expr::Array(names.iter().map(oid).collect());
        Ok(Some(Typed::new(oids, Type::Array(&Type::Oid), at)))
    }

    /// Binds an argument of type `regclass` and converts it to its OID.
    fn relation_argument(&mut self, arg: &Typed, function: &str) -> Result<Expr, DbError> {
        let relation = self.require_type(arg.clone(), Type::RegClass, function)?;
        Ok(self.require_type(relation, Type::Oid, function)?.expr)
    }

    /// Binds a call of an array function on a vector, or of a catalog function whose arguments need
    /// special treatment. Returns `None` for any other call.
    pub(super) fn catalog_call(
        &mut self,
        name: &str,
        args: &[Typed],
        at: usize,
    ) -> Result<Option<Typed>, DbError> {
        if let ("pg_relation_is_publishable", [relation]) = (name, args) {
            let args = vec![self.relation_argument(relation, name)?];
            let expr = call(CatalogFunction::IsPublishable, args);
            return Ok(Some(Typed::new(expr, Type::Bool, at)));
        }
        if let (super::set_returning::SUBSCRIPTS_ARRAY, [array, dimension]) = (name, args) {
            let subscripts = self.subscripts_of(array, dimension)?;
            return Ok(subscripts.map(|expr| Typed::new(expr, Type::Array(&Type::Int4), at)));
        }
        let is_vector = |a: &Typed| matches!(a.ty, Type::Vector(_)) || is_converted_vector(&a.expr);
        let Some(first) = args.first().filter(|first| is_vector(first)) else {
            return Ok(None);
        };
        let shift = match name {
            "array_length" | "cardinality" | "array_to_string" => 0,
            "array_upper" | "array_position" => -1,
            _ if name.starts_with("array_") => {
                return unsupported(format!("{name} of a vector"), at);
            }
            _ => return Ok(None),
        };
        let mut args = args.to_vec();
        args[0] = as_array(first.clone()).0;
        let bound = self.polymorphic_call(name, &args, at)?;
        Ok(bound.map(|typed| match shift {
            0 => typed,
            _ => Typed::new(offset(typed.expr, shift), typed.ty, at),
        }))
    }

    /// Binds the array of the subscripts of `array`. Returns `None` if that is not an array.
    fn subscripts_of(&mut self, array: &Typed, dimension: &Typed) -> Result<Option<Expr>, DbError> {
        let (array, is_zero_based) = as_array(array.clone());
        if !matches!(array.ty, Type::Array(_)) {
            return Ok(None);
        }
        let dimension = self.require_type(dimension.clone(), Type::Int4, "generate_subscripts")?;
        let first = u8::from(!is_zero_based);
        let args = vec![array.expr, dimension.expr];
        Ok(Some(call(CatalogFunction::Subscripts { first }, args)))
    }

    /// Binds a set-returning catalog function in `FROM`. Returns `None` for any other function.
    pub(super) fn catalog_rows(
        &mut self,
        name: &str,
        args: &[Typed],
        ordinality: bool,
        alias: Option<&ast::TableAlias>,
        at: usize,
    ) -> Result<Option<FromItem>, DbError> {
        let item = match (name, args) {
            ("generate_subscripts", [array, dimension]) => {
                let Some(subscripts) = self.subscripts_of(array, dimension)? else {
                    return Ok(None);
                };
                let function = SetFunction::Unnest;
                let args = vec![subscripts];
                self.set_item(name, function, args, Type::Int4, ordinality, alias, at)
            }
            ("pg_partition_ancestors", [relation]) => {
                let args = vec![self.relation_argument(relation, name)?];
                let args = vec![call(CatalogFunction::PartitionAncestors, args)];
                let function = SetFunction::Unnest;
                let columns = vec![("relid", Type::RegClass)];
                self.rows_item(name, function, args, columns, ordinality, alias, at)
            }
            ("pg_get_keywords", []) => {
                let args = vec![call(CatalogFunction::Keywords, Vec::new())];
                let columns = vec![
                    ("word", Type::Text),
                    ("catcode", Type::InternalChar),
                    ("barelabel", Type::Bool),
                    ("catdesc", Type::Text),
                    ("baredesc", Type::Text),
                ];
                self.rows_item(
                    name,
                    SetFunction::Rows,
                    args,
                    columns,
                    ordinality,
                    alias,
                    at,
                )
            }
            ("pg_options_to_table", [options]) => {
                let Some(options) = self.coerce(options.clone(), TEXT_ARRAY, Context::Implicit)?
                else {
                    return Ok(None);
                };
                let args = vec![call(CatalogFunction::Options, vec![options.expr])];
                let columns = vec![("option_name", Type::Text), ("option_value", Type::Text)];
                self.rows_item(
                    name,
                    SetFunction::Rows,
                    args,
                    columns,
                    ordinality,
                    alias,
                    at,
                )
            }
            _ => return Ok(None),
        };
        item.map(Some)
    }
}
