//! Binds `CREATE INDEX`.

use std::sync::Arc;

use rowlock_model::DbError;
use sqlparser::ast;

use super::ddl::bound_ddl;
use super::from::name_offset;
use super::table::{NewTable, last_ident};
use super::version::{columns_read, reject_virtual_columns};
use super::{Binder, BoundStatement, error, ident, reject_if, start_offset, unsupported};
use crate::parse::control::TableLockMode;
use crate::plan::catalog::{Index, IndexKey, IndexMethod, RelationId, Table};
use crate::plan::ddl::Ddl;
use crate::plan::expr::{Expr, Volatility};
use crate::plan::types::Type;
use crate::plan::walk;

impl Binder<'_> {
    pub(super) fn create_index(
        &mut self,
        create: &ast::CreateIndex,
    ) -> Result<BoundStatement, DbError> {
        let ast::CreateIndex {
            name,
            table_name,
            using,
            columns,
            unique,
            concurrently,
            r#async,
            if_not_exists,
            include,
            nulls_distinct,
            with,
            predicate,
            index_options,
            alter_options,
        } = create;
        let at = name_offset(table_name, self.begin);
        let method = index_method(using.as_ref(), with, at)?;
        reject_if(*r#async, "ASYNC", at)?;
        reject_if(
            matches!(nulls_distinct, Some(false)),
            "NULLS NOT DISTINCT",
            at,
        )?;
        let foreign = !index_options.is_empty() || !alter_options.is_empty();
        reject_if(foreign, "index options", at)?;
        let mode = match concurrently {
            true => TableLockMode::ShareUpdateExclusive,
            false => TableLockMode::Share,
        };
        let table = self.ddl_target(table_name, mode)?;
        reject_if(
            table.partitioned.is_some(),
            "CREATE INDEX on a partitioned table",
            at,
        )?;
        let mut keys = Vec::with_capacity(columns.len());
        let mut parts = Vec::with_capacity(columns.len());
        for column in columns {
            let is_gin = matches!(method, IndexMethod::Gin { .. });
            let (key, part) = self.new_index_key(&table, column, is_gin, at)?;
            check_method(method, create, column, key.ty)?;
            keys.push(key);
            parts.push(part);
        }
        let mut included = Vec::with_capacity(include.len());
        for name in include {
            match table.column(&ident(name)) {
                Some(column) => included.push(column),
                None => {
                    return Err(DbError::postgres(
                        "42703",
                        format!("column \"{}\" does not exist", ident(name)),
                    ));
                }
            }
        }
        let filter = match predicate {
            Some(tree) => {
                let typed = self.row_expr(&table, "index predicates", tree)?;
                let expr = self.condition(typed, "WHERE")?;
                reject_if(
                    calls_with_constants(&expr),
                    "an index predicate that calls a function with constants",
                    start_offset(tree, at),
                )?;
                if walk::volatility(&expr) != Volatility::Immutable {
                    return error(
                        "42P17",
                        "functions in index predicate must be marked IMMUTABLE",
                        start_offset(tree, at),
                    );
                }
                Some(expr)
            }
            None => None,
        };
        let read = keys
            .iter()
            .map(|key| &key.expr)
            .chain(&filter)
            .flat_map(columns_read);
        reject_virtual_columns(&table, read.chain(included.iter().copied()), "indexes")?;
        let name = match name {
            Some(name) => self.split_name(name, at)?.1,
            None => {
                let mut new = NewTable::new((*table).clone());
                let base = format!("{}_{}_idx", table.name, parts.join("_"));
                self.choose_name(&mut new, &base)
            }
        };
        let index = Index {
            id: RelationId(0),
            name: name.into(),
            method,
            keys,
            include: included,
            unique: *unique,
            primary: false,
            constraint: false,
            deferrable: false,
            deferred: false,
            entries_at_build: None,
            deparsed: match predicate.as_ref().zip(filter.as_ref()) {
                Some((tree, bound)) => self.deparse_over(&table, tree, Type::Bool, bound),
                None => Default::default(),
            },
            predicate: filter,
            parent: None,
        };
        let ddl = Ddl::CreateIndex {
            table,
            index: Box::new(index),
            if_not_exists: *if_not_exists,
            concurrently: *concurrently,
        };
        Ok(bound_ddl(ddl, "CREATE INDEX"))
    }

    /// Binds an index key. Also returns its contribution to a generated index name.
    fn new_index_key(
        &mut self,
        table: &Arc<Table>,
        column: &ast::IndexColumn,
        is_gin: bool,
        at: usize,
    ) -> Result<(IndexKey, String), DbError> {
        let class = column.operator_class.as_ref().map(last_ident);
        let is_supported = match &class {
            None => true,
            // The simulator never searches a jsonb index, whichever of these classes it uses.
            Some(class) => matches!(class.as_str(), "jsonb_ops" | "jsonb_path_ops") && is_gin,
        };
        reject_if(!is_supported, "this operator class", at)?;
        let typed = self.row_expr(table, "index expressions", &column.column.expr)?;
        let part = super::column::column_name(&column.column.expr);
        let part = if part == "?column?" {
            "expr".to_owned()
        } else {
            part
        };
        if walk::volatility(&typed.expr) != Volatility::Immutable {
            return error(
                "42P17",
                "functions in index expression must be marked IMMUTABLE",
                start_offset(&column.column.expr, at),
            );
        }
        let options = &column.column.options;
        // A GIN index orders its elements independently of the column type.
        let order = if is_gin { Type::Text } else { typed.ty };
        let sort = self.sort_options(options, 0, order, at)?;
        let plain = match &typed.expr {
            Expr::Column { column, .. } => Some(*column as usize),
            _ => None,
        };
        let key = IndexKey {
            deparsed: self.deparse_over(table, &column.column.expr, typed.ty, &typed.expr),
            expr: typed.expr,
            column: plain,
            ty: typed.ty,
            descending: sort.descending,
            nulls_first: sort.nulls_first,
        };
        Ok((key, part))
    }
}

/// Resolves the access method that `USING` names, with its `WITH` parameters.
fn index_method(
    using: Option<&ast::IndexType>,
    with: &[ast::Expr],
    at: usize,
) -> Result<IndexMethod, DbError> {
    let mut method = match using {
        None | Some(ast::IndexType::BTree) => IndexMethod::BTree,
        Some(ast::IndexType::Hash) => IndexMethod::Hash { buckets: 0 },
        Some(ast::IndexType::GIN) => IndexMethod::Gin { fast_update: true },
        Some(ast::IndexType::Custom(name)) => {
            let message = format!("access method \"{}\" does not exist", ident(name));
            return Err(DbError::postgres("42704", message));
        }
        Some(other) => {
            let description = format!("{} indexes", other.to_string().to_lowercase());
            return unsupported(description, at);
        }
    };
    for parameter in with {
        let text = parameter.to_string();
        let (name, value) = text.split_once('=').unwrap_or((&text, "on"));
        let (name, value) = (name.trim().to_ascii_lowercase(), value.trim());
        match (&mut method, &*name) {
            (IndexMethod::Gin { fast_update }, "fastupdate") => {
                *fast_update = crate::parse::control::boolean_parameter(&name, value)?;
            }
            // These parameters affect nothing that is modeled.
            (IndexMethod::BTree | IndexMethod::Hash { .. }, "fillfactor")
            | (IndexMethod::BTree, "deduplicate_items")
            | (IndexMethod::Gin { .. }, "gin_pending_list_limit") => {}
            _ => {
                let message = format!("unrecognized parameter \"{name}\"");
                return Err(DbError::postgres("22023", message));
            }
        }
    }
    Ok(method)
}

/// Rejects index features that the access method does not support.
fn check_method(
    method: IndexMethod,
    create: &ast::CreateIndex,
    column: &ast::IndexColumn,
    ty: Type,
) -> Result<(), DbError> {
    let name = match method {
        IndexMethod::BTree => return Ok(()),
        IndexMethod::Hash { .. } => "hash",
        IndexMethod::Gin { .. } => "gin",
    };
    let lacks = |description: &str| {
        let message = format!("access method \"{name}\" does not support {description}");
        Err(DbError::postgres("0A000", message))
    };
    if create.unique {
        return lacks("unique indexes");
    }
    if !create.include.is_empty() {
        return lacks("included columns");
    }
    if create.columns.len() > 1 {
        return match method {
            IndexMethod::Hash { .. } => lacks("multicolumn indexes"),
            _ => Err(DbError::unsupported("multicolumn GIN indexes", None)),
        };
    }
    let options = &column.column.options;
    if options.sort.is_some() {
        return lacks("ASC/DESC options");
    }
    if options.nulls_first.is_some() {
        return lacks("NULLS FIRST/LAST options");
    }
    match (method, ty) {
        (IndexMethod::Gin { .. }, Type::Array(_) | Type::Jsonb) | (IndexMethod::Hash { .. }, _) => {
            Ok(())
        }
        (_, ty) => {
            let ty = ty.name();
            let message = format!(
                "data type {ty} has no default operator class for access method \"{name}\""
            );
            Err(DbError::postgres("42704", message))
        }
    }
}

/// Returns whether a user-defined function is called with only constant arguments. The server
/// evaluates such a call during planning.
fn calls_with_constants(expr: &Expr) -> bool {
    let mut found = false;
    walk::expr(&mut expr.clone(), 0, &mut |e, _| {
        if let Expr::Routine { args, .. } = e {
            found |= args.iter().all(|arg| matches!(arg, Expr::Const(_)));
        }
        true
    });
    found
}
