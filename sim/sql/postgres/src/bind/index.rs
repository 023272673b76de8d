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
use crate::plan::types::extension::carried_in;
use crate::plan::unmodeled::ObjectKind;
use crate::plan::walk;

const INLINED: &str = "an index on an SQL function that is not declared IMMUTABLE";

impl Binder<'_> {
    pub(super) fn create_index(
        &mut self,
        create: &ast::CreateIndex,
    ) -> Result<BoundStatement, DbError> {
        let ast::CreateIndex {
            name,
            table_name,
            using,
            columns: _,
            unique,
            concurrently,
            r#async,
            if_not_exists: _,
            include,
            nulls_distinct,
            with,
            predicate,
            index_options,
            alter_options,
        } = create;
        let at = name_offset(table_name, self.begin);
        let mut method = index_method(using.as_ref(), with, self.catalog.extension("vector"), at)?;
        reject_if(*r#async, "ASYNC", at)?;
        reject_if(
            matches!(nulls_distinct, Some(false)),
            "NULLS NOT DISTINCT",
            at,
        )?;
        let foreign = !index_options.is_empty() || !alter_options.is_empty();
        reject_if(foreign, "index options", at)?;
        let mode = if *concurrently {
            TableLockMode::ShareUpdateExclusive
        } else {
            TableLockMode::Share
        };
        let table = self.ddl_target(table_name, mode)?;
        if *concurrently && table.partitioned.is_some() {
            let message = format!(
                "cannot create index on partitioned table \"{}\" concurrently",
                table.name
            );
            return Err(DbError::postgres("0A000", message));
        }
        let (keys, parts) = self.index_keys(&table, create, &mut method, at)?;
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
                    reject_if(self.is_immutable_when_inlined(&expr), INLINED, at)?;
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
                self.choose_name(&mut new, &parts.join("_"), "idx")
            }
        };
        let index = Index {
            options: with.iter().map(super::table::storage_parameter).collect(),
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
            is_valid: true,
            deparsed: match predicate.as_ref().zip(filter.as_ref()) {
                Some((tree, bound)) => self.deparse_over(&table, tree, Type::Bool, bound),
                None => Default::default(),
            },
            predicate: filter,
            parent: None,
        };
        let is_only = self
            .text
            .get(..at)
            .and_then(|text| text.split_whitespace().next_back());
        let is_only = is_only.is_some_and(|word| word.eq_ignore_ascii_case("ONLY"));
        let ddl = self.index_plan(table, index, create, is_only)?;
        Ok(bound_ddl(ddl, "CREATE INDEX"))
    }

    /// Returns the plan that creates an index and, unless `only` is set, those of the partitions.
    fn index_plan(
        &self,
        table: Arc<Table>,
        index: Index,
        create: &ast::CreateIndex,
        only: bool,
    ) -> Result<Ddl, DbError> {
        let mut steps = Vec::new();
        let exists = self
            .catalog
            .relation(Some(&table.schema), &index.name)
            .is_some();
        if table.partitioned.is_some() && !exists {
            let mut indexed = Table::clone(&table);
            indexed.indexes.push(index.clone());
            self.check_partitioned_keys(&indexed)?;
            if !only {
                self.index_partitions(&table, &index, &mut steps)?;
            }
        }
        let own = Ddl::CreateIndex {
            table,
            index: Box::new(index),
            if_not_exists: create.if_not_exists,
            concurrently: create.concurrently,
        };
        Ok(if steps.is_empty() {
            own
        } else {
            Ddl::Group([vec![own], steps].concat())
        })
    }

    /// Binds the keys of an index, and returns their contributions to a generated name. Changes
    /// `method` if the simulator cannot search such an index.
    fn index_keys(
        &mut self,
        table: &Arc<Table>,
        create: &ast::CreateIndex,
        method: &mut IndexMethod,
        at: usize,
    ) -> Result<(Vec<IndexKey>, Vec<String>), DbError> {
        let mut keys = Vec::new();
        let mut parts = Vec::new();
        let declared = *method;
        for column in &create.columns {
            check_method(declared, create, column)?;
            let known = self.dependencies.borrow().len();
            let (mut key, part) =
                self.new_index_key(table, column, declared == IndexMethod::BTree, at)?;
            let is_opaque = key
                .column
                .is_some_and(|c| table.columns[c].unmodeled.is_some());
            // Only a statement that reads the column, and so is unsupported, can search by it.
            if is_opaque && !create.unique && (keys.is_empty() || *method != IndexMethod::BTree) {
                self.dependencies.get_mut().truncate(known);
                *method = IndexMethod::Unsearched(declared.name());
            } else if key.is_carried() {
                if create.unique {
                    super::carried::check_unique_key(key.ty, at)?;
                }
                *method = IndexMethod::Unsearched(declared.name());
            } else if !self.operator_class(&mut key, declared, at)? {
                *method = IndexMethod::Unsearched(declared.name());
            }
            keys.push(key);
            parts.push(part);
        }
        if let (IndexMethod::Gin { .. }, 2..) = (*method, keys.len()) {
            *method = IndexMethod::Unsearched("gin");
        }
        Ok((keys, parts))
    }

    /// Checks the operator class of a key, and removes it if it is the default. Returns whether
    /// searches with that class are modeled.
    fn operator_class(
        &self,
        key: &mut IndexKey,
        method: IndexMethod,
        at: usize,
    ) -> Result<bool, DbError> {
        let is_text = matches!(key.ty, Type::Text | Type::Varchar);
        if key.ty == Type::Array(&Type::Citext) {
            let is_plain_gin = method.name() == "gin" && key.class.is_none();
            reject_if(!is_plain_gin, "an index on citext[]", at)?;
            return Ok(false);
        }
        let is_network = matches!(key.ty, Type::Inet | Type::Cidr);
        if is_network && key.class.as_deref() == Some("inet_ops") && method.name() == "gist" {
            return Ok(false);
        }
        let own = format!("{}_ops", key.ty.internal_name());
        key.class.take_if(|class| {
            **class == *own
                || (is_text && matches!(&**class, "text_ops" | "varchar_ops"))
                || (is_network && matches!(&**class, "inet_ops" | "cidr_ops"))
                || (matches!(key.ty, Type::Array(_)) && &**class == "array_ops")
        });
        let has_default = match (method.name(), key.ty) {
            ("gin", Type::Array(_) | Type::Jsonb) | ("gist" | "spgist", Type::Range(_)) => true,
            ("gin", _) => self.catalog.extension("btree_gin"),
            ("gist", _) => self.catalog.extension("btree_gist"),
            ("hnsw" | "ivfflat", _) => false,
            ("spgist", _) => is_text || is_network,
            _ => true,
        };
        let mut objects = self.catalog.unmodeled().iter();
        let is_extended = objects.any(|object| object.kind == ObjectKind::Extension);
        match (method.name(), key.class.as_deref()) {
            (name, None) if !has_default => {
                let ty = key.ty.name();
                let message = format!(
                    "data type {ty} has no default operator class for access method \"{name}\""
                );
                Err(DbError::postgres("42704", message))
            }
            ("gin", None) => Ok(matches!(key.ty, Type::Array(_) | Type::Jsonb)),
            (_, None) => Ok(true),
            // The simulator never searches a jsonb index, whichever class it uses.
            ("gin", Some("jsonb_path_ops")) if key.ty == Type::Jsonb => Ok(true),
            ("btree" | "hash", Some("text_pattern_ops" | "varchar_pattern_ops")) if is_text => {
                Ok(true)
            }
            ("btree" | "hash", Some("bpchar_pattern_ops")) if key.ty == Type::Char => Ok(true),
            ("gin" | "gist", Some(_)) if is_extended => Ok(false),
            ("brin" | "gist" | "spgist", Some(class))
                if class.ends_with("_ops") && !class.contains("trgm") =>
            {
                Ok(false)
            }
            (_, Some(class)) => unsupported(format!("the operator class {class}"), at),
        }
    }

    /// Binds an index key. Also returns its contribution to a generated index name.
    fn new_index_key(
        &mut self,
        table: &Arc<Table>,
        column: &ast::IndexColumn,
        is_btree: bool,
        at: usize,
    ) -> Result<(IndexKey, String), DbError> {
        let typed = self.row_expr(table, "index expressions", &column.column.expr)?;
        let part = super::column::column_name(&column.column.expr);
        let part = if part == "?column?" {
            "expr".to_owned()
        } else {
            part
        };
        if walk::volatility(&typed.expr) != Volatility::Immutable {
            reject_if(self.is_immutable_when_inlined(&typed.expr), INLINED, at)?;
            return error(
                "42P17",
                "functions in index expression must be marked IMMUTABLE",
                start_offset(&column.column.expr, at),
            );
        }
        let options = &column.column.options;
        // Only a B-tree needs the ordering of the key's type. A `jsonb` key is searched only for equality,
        // and a carried key is never searched.
        let order = if is_btree && typed.ty != Type::Jsonb && carried_in(typed.ty).is_none() {
            typed.ty
        } else {
            Type::Text
        };
        let sort = self.sort_options(options, 0, order, at)?;
        let plain = match &typed.expr {
            Expr::Column { column, .. } => Some(*column as usize),
            _ => None,
        };
        let key = IndexKey {
            deparsed: self.deparse_over(table, &column.column.expr, typed.ty, &typed.expr),
            expr: crate::plan::types::citext::fold(typed.expr, typed.ty),
            column: plain,
            ty: typed.ty,
            descending: sort.descending,
            nulls_first: sort.nulls_first,
            class: column.operator_class.as_ref().map(|c| last_ident(c).into()),
        };
        Ok((key, part))
    }
}

/// Resolves the access method that `USING` names, with its `WITH` parameters.
fn index_method(
    using: Option<&ast::IndexType>,
    with: &[ast::Expr],
    has_pgvector: bool,
    at: usize,
) -> Result<IndexMethod, DbError> {
    // The parser knows the built-in methods only without quotes.
    let quoted = match using {
        Some(ast::IndexType::Custom(name)) => match ident(name).as_str() {
            "btree" => Some(ast::IndexType::BTree),
            "hash" => Some(ast::IndexType::Hash),
            "gin" => Some(ast::IndexType::GIN),
            "gist" => Some(ast::IndexType::GiST),
            "spgist" => Some(ast::IndexType::SPGiST),
            "brin" => Some(ast::IndexType::BRIN),
            _ => None,
        },
        _ => None,
    };
    let mut method = match quoted.as_ref().or(using) {
        None | Some(ast::IndexType::BTree) => IndexMethod::BTree,
        Some(ast::IndexType::Hash) => IndexMethod::Hash { buckets: 0 },
        Some(ast::IndexType::GIN) => IndexMethod::Gin { fast_update: true },
        Some(ast::IndexType::GiST) => IndexMethod::Unsearched("gist"),
        Some(ast::IndexType::SPGiST) => IndexMethod::Unsearched("spgist"),
        Some(ast::IndexType::BRIN) => IndexMethod::Unsearched("brin"),
        Some(ast::IndexType::Custom(name)) => match ident(name).as_str() {
            "hnsw" if has_pgvector => IndexMethod::Unsearched("hnsw"),
            "ivfflat" if has_pgvector => IndexMethod::Unsearched("ivfflat"),
            name => {
                let message = format!("access method \"{name}\" does not exist");
                return Err(DbError::postgres("42704", message));
            }
        },
        Some(other) => {
            let description = format!("{} indexes", other.to_string().to_lowercase());
            return unsupported(description, at);
        }
    };
    for parameter in with {
        let text = parameter.to_string();
        let (name, value) = text.split_once('=').unwrap_or((&text, "on"));
        let name = name.trim().to_ascii_lowercase();
        let value = value.trim();
        match (&mut method, &*name) {
            (IndexMethod::Gin { fast_update }, "fastupdate") => {
                *fast_update = crate::parse::control::boolean_parameter(&name, value)?;
            }
            // These parameters affect nothing that is modeled.
            (IndexMethod::BTree | IndexMethod::Hash { .. }, "fillfactor")
            | (IndexMethod::BTree, "deduplicate_items")
            | (IndexMethod::Unsearched("gist" | "spgist"), "fillfactor" | "buffering")
            | (IndexMethod::Unsearched("brin"), "pages_per_range" | "autosummarize")
            | (IndexMethod::Unsearched("hnsw"), "m" | "ef_construction")
            | (IndexMethod::Unsearched("ivfflat"), "lists")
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
) -> Result<(), DbError> {
    let name = method.name();
    if method == IndexMethod::BTree {
        return Ok(());
    }
    let lacks = |description: &str| {
        let message = format!("access method \"{name}\" does not support {description}");
        Err(DbError::postgres("0A000", message))
    };
    if create.unique {
        return lacks("unique indexes");
    }
    if !create.include.is_empty() && !name.ends_with("gist") {
        return lacks("included columns");
    }
    if create.columns.len() > 1 && matches!(name, "hash" | "spgist" | "hnsw" | "ivfflat") {
        return lacks("multicolumn indexes");
    }
    let options = &column.column.options;
    if options.sort.is_some() {
        return lacks("ASC/DESC options");
    }
    if options.nulls_first.is_some() {
        return lacks("NULLS FIRST/LAST options");
    }
    Ok(())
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
