//! Binds `CREATE TABLE` and column definitions.

use std::sync::Arc;

use rowlock_model::{DbError, Value};
use sqlparser::ast::{self, ColumnOption, TableConstraint};

use super::constraint::KeySpec;
use super::ddl::bound_ddl;
use super::from::name_offset;
use super::names::{ExprContext, Level};
use super::record::{make_opaque, record_generated};
use super::version::columns_read;
use super::{Binder, BoundStatement, error, ident, reject_if, start_offset, unsupported};
use crate::parse::tokens::start_of;
use crate::plan::catalog::{Column, Identity, OnCommit, RelationId, Sequence, TEMPORARY, Table};
use crate::plan::ddl::{Ddl, NewForeignKey};
use crate::plan::expr::{Expr, HostFunction, Volatility};
use crate::plan::qualified::{full_name, generated_name, quote_identifier};
use crate::plan::types::coerce::Context;
use crate::plan::types::{DeclaredType, Type};
use crate::plan::walk;

/// The names of the system columns (manual, "System Columns").
pub(super) const SYSTEM_COLUMNS: [&str; 6] = ["tableoid", "xmin", "cmin", "xmax", "cmax", "ctid"];

/// A table definition that is being built.
#[derive(Clone)]
pub(super) struct NewTable {
    pub(super) table: Table,
    pub(super) foreign_keys: Vec<NewForeignKey>,
    pub(super) sequences: Vec<Sequence>,
    /// The constraint and index names that are already in use.
    pub(super) used_names: Vec<String>,
    /// The names of the indexes that earlier actions of the statement have dropped.
    freed_names: Vec<Arc<str>>,
}

impl NewTable {
    /// Starts from an existing table definition, reserving the names of its constraints and
    /// indexes.
    pub(super) fn new(table: Table) -> NewTable {
        let taken = table
            .indexes
            .iter()
            .map(|i| i.name.to_string())
            .chain(table.checks.iter().map(|c| c.name.to_string()))
            .chain(table.foreign_keys.iter().map(|f| f.name.to_string()))
            .collect();
        NewTable {
            table,
            foreign_keys: Vec::new(),
            sequences: Vec::new(),
            used_names: taken,
            freed_names: Vec::new(),
        }
    }

    /// Drops a column, and the primary key and unique constraints that contain it.
    pub(super) fn drop_column(&mut self, column: usize) {
        self.table.columns[column].dropped = true;
        for index in self.table.indexes.clone() {
            if index.keys.iter().any(|key| key.column == Some(column)) {
                self.remove_constraint(&index.name);
            }
        }
    }

    /// Removes a constraint if it exists, so that a later action can replace it.
    pub(super) fn remove_constraint(&mut self, name: &str) {
        let table = &mut self.table;
        if table
            .indexes
            .iter()
            .any(|index| !index.constraint && *index.name == *name)
        {
            return;
        }
        table.indexes.retain(|index| *index.name != *name);
        table.checks.retain(|check| *check.name != *name);
        table
            .exclusions
            .retain(|exclusion| *exclusion.name != *name);
        table.foreign_keys.retain(|key| *key.name != *name);
        self.used_names.retain(|used| used != name);
        self.freed_names.push(name.into());
    }
}

/// A column constraint, to be processed once all columns are known.
struct PendingConstraint<'a> {
    name: Option<String>,
    column: usize,
    option: &'a ColumnOption,
}

impl PendingConstraint<'_> {
    /// Returns the text of a table constraint with the same name, columns and referenced table.
    fn as_table_constraint(&self, table: &Table) -> String {
        let name = &table.columns[self.column].name;
        let column = quote_identifier(name);
        let (suffix, body) = match self.option {
            ColumnOption::PrimaryKey(_) => ("pkey".to_owned(), format!("PRIMARY KEY ({column})")),
            ColumnOption::Unique(_) => (format!("{name}_key"), format!("UNIQUE ({column})")),
            ColumnOption::ForeignKey(key) => {
                let body = format!("FOREIGN KEY ({column}) REFERENCES {}", key.foreign_table);
                (format!("{name}_fkey"), body)
            }
            _ => (format!("{name}_check"), "CHECK (true)".to_owned()),
        };
        let name = self
            .name
            .clone()
            .unwrap_or_else(|| format!("{}_{suffix}", table.name));
        format!("CONSTRAINT {} {body}", quote_identifier(&name))
    }
}

impl Binder<'_> {
    pub(super) fn create_table(
        &mut self,
        create: &ast::CreateTable,
    ) -> Result<BoundStatement, DbError> {
        let at = name_offset(&create.name, self.begin);
        reject_unsupported_options(create, at)?;
        let is_temporary =
            create.temporary || self.split_name(&create.name, at)?.0.as_deref() == Some(TEMPORARY);
        reject_if(
            is_temporary && create.unlogged,
            "an unlogged temporary table",
            at,
        )?;
        let (schema, name) = if is_temporary {
            self.temporary_name(&create.name, at)?
        } else {
            self.new_name(&create.name, at)?
        };
        let mut new = NewTable::new(Table {
            schema,
            on_commit: match create.on_commit {
                None | Some(ast::OnCommit::PreserveRows) => OnCommit::PreserveRows,
                Some(ast::OnCommit::DeleteRows) => OnCommit::DeleteRows,
                Some(ast::OnCommit::Drop) => OnCommit::Drop,
            },
            fillfactor: fill_factor(&create.table_options, at)?,
            options: storage_parameters(&create.table_options),
            is_unlogged: create.unlogged,
            ..Table::named(&name)
        });
        let exists = self
            .catalog
            .relation(Some(&new.table.schema), &name)
            .is_some();
        if exists && create.if_not_exists && create.query.is_none() {
            self.skipped_definition(&mut new, create, at);
        } else {
            self.table_definition(&mut new, create, at)?;
        }
        let fill = match &create.query {
            None => None,
            Some(query) => Some(Box::new(self.table_as(&mut new, query)?)),
        };
        let tag = if fill.is_some() {
            "SELECT"
        } else {
            "CREATE TABLE"
        };
        let ddl = Ddl::CreateTable {
            table: Box::new(new.table),
            foreign_keys: new.foreign_keys,
            sequences: new.sequences,
            if_not_exists: create.if_not_exists,
            fill,
        };
        Ok(bound_ddl(ddl, tag))
    }

    /// Binds the definition of `CREATE TABLE IF NOT EXISTS` for a name that is taken.
    ///
    /// The server skips such a statement without analyzing it, so the definition may be invalid. A
    /// valid one is still needed: if the statement began before the other table was committed, its
    /// definition determines how it fails.
    fn skipped_definition(&mut self, new: &mut NewTable, create: &ast::CreateTable, at: usize) {
        let mut defined = new.clone();
        let result = self.table_definition(&mut defined, create, at);
        if self.settle(0, result).is_ok() {
            *new = defined;
        } else {
            self.references = super::References::default();
            self.ddl_locks.clear();
        }
    }

    /// Adds the parents, columns, constraints and partition key of `CREATE TABLE` to a new table.
    fn table_definition(
        &mut self,
        new: &mut NewTable,
        create: &ast::CreateTable,
        at: usize,
    ) -> Result<(), DbError> {
        // Each session would see only its own temporary children, which is not modeled.
        let inherits = create.inherits.is_some() || create.partition_of.is_some();
        reject_if(
            *new.table.schema == *TEMPORARY && inherits,
            "a temporary table that inherits",
            at,
        )?;
        if let Some(parents) = &create.inherits {
            self.inherit(new, parents)?;
        }
        if let Some(parent) = &create.partition_of {
            self.partition_of(
                new,
                parent,
                create.for_values.as_ref(),
                create.if_not_exists,
            )?;
        }
        reject_if(create.like.is_some(), "LIKE without parentheses", at)?;
        let mut pending = Vec::new();
        for def in &create.columns {
            if def.name.value == crate::parse::like::CLAUSE {
                self.like_table(new, def)?;
                continue;
            }
            if create.partition_of.is_none() {
                self.new_column(new, def, &mut pending)?;
                continue;
            }
            let name = ident(&def.name);
            let Some(column) = new.table.column(&name) else {
                let message = format!("column \"{name}\" does not exist");
                return Err(DbError::postgres("42703", message));
            };
            self.column_options(new, column, def, &mut pending)?;
        }
        // A foreign key may reference a key of the same table that is declared later.
        let is_foreign_key =
            |pending: &PendingConstraint<'_>| matches!(pending.option, ColumnOption::ForeignKey(_));
        let (mut referring, pending): (Vec<_>, _) = pending.into_iter().partition(is_foreign_key);
        let copied_indexes = new.table.indexes.len();
        self.pending_constraints(new, pending)?;
        let is_foreign_key = |c: &&TableConstraint| matches!(c, TableConstraint::ForeignKey(_));
        for constraint in create.constraints.iter().filter(|c| !is_foreign_key(c)) {
            self.table_constraint(new, constraint)?;
        }
        move_primary_key(&mut new.table, copied_indexes);
        // The server adds foreign keys, and so locks their tables, in the order of the text.
        for constraint in &create.constraints {
            let TableConstraint::ForeignKey(key) = constraint else {
                continue;
            };
            let offset = name_offset(&key.foreign_table, at);
            let earlier = referring.extract_if(.., |pending| {
                matches!(pending.option, ColumnOption::ForeignKey(own)
                    if name_offset(&own.foreign_table, at) < offset)
            });
            self.pending_constraints(new, earlier.collect())?;
            self.table_constraint(new, constraint)?;
        }
        self.pending_constraints(new, referring)?;
        if let Some(tree) = &create.partition_by {
            new.table.partitioned = Some(self.partitioning(&new.table, tree)?);
            self.check_partitioned_keys(&new.table)?;
        }
        Ok(())
    }

    /// Returns the schema and name of a temporary table, which lives in the session's temporary
    /// schema.
    fn temporary_name(
        &self,
        name: &ast::ObjectName,
        at: usize,
    ) -> Result<(Arc<str>, String), DbError> {
        let (schema, name) = self.split_name(name, at)?;
        match schema.as_deref() {
            None | Some(TEMPORARY) => Ok((TEMPORARY.into(), name)),
            Some(_) => {
                let message = "cannot create temporary relation in non-temporary schema";
                error("42P16", message, at)
            }
        }
    }

    /// Binds the query of `CREATE TABLE .. AS` and derives the table's columns from it.
    fn table_as(
        &mut self,
        new: &mut NewTable,
        query: &ast::Query,
    ) -> Result<crate::plan::query::Query, DbError> {
        let query = self.query(query, &[])?;
        reject_if(
            !new.table.columns.is_empty(),
            "column names with AS",
            self.begin,
        )?;
        for (i, column) in query.columns.iter().enumerate() {
            if new.table.column(&column.name).is_some() {
                let message = format!("column \"{}\" specified more than once", column.name);
                return Err(DbError::postgres("42701", message));
            }
            let ty = column.ty;
            let modifier = query.column_modifier(i);
            let declared = DeclaredType { ty, modifier };
            new.table.columns.push(bare_column(&column.name, declared));
        }
        Ok(query)
    }

    /// Adds a column with its default; constraints that need the whole table go to `pending`.
    fn new_column<'a>(
        &mut self,
        new: &mut NewTable,
        def: &'a ast::ColumnDef,
        pending: &mut Vec<PendingConstraint<'a>>,
    ) -> Result<(), DbError> {
        let ast::ColumnDef {
            name,
            data_type,
            options: _,
        } = def;
        let at = start_of(name.span);
        let folded = ident(name);
        if new.table.column(&folded).is_some() {
            let mut parents = new
                .table
                .parents
                .iter()
                .filter_map(|id| self.catalog.table(*id));
            let is_inherited = parents.any(|parent| parent.column(&folded).is_some());
            reject_if(is_inherited, "merging a column with an inherited one", at)?;
            return error(
                "42701",
                format!("column \"{folded}\" specified more than once"),
                at,
            );
        }
        if SYSTEM_COLUMNS.contains(&&*folded) {
            let message = format!("column name \"{folded}\" conflicts with a system column name");
            return Err(DbError::postgres("42701", message));
        }
        let serial = match data_type.to_string().to_ascii_lowercase().as_str() {
            "serial" | "serial4" => Some(Type::Int4),
            "bigserial" | "serial8" => Some(Type::Int8),
            "smallserial" | "serial2" => Some(Type::Int2),
            _ => None,
        };
        let index = new.table.columns.len();
        let column = match serial {
            Some(ty) => bare_column(&folded, ty.into()),
            None => self.typed_column(&folded, data_type, at)?,
        };
        new.table.columns.push(column);
        check_option_conflicts(def, serial.is_some(), &new.table.name)?;
        if let Some(ty) = serial {
            self.add_owned_sequence(new, index, ty, &[])?;
        }
        self.column_options(new, index, def, pending)
    }

    /// Creates a column of the given type, which may be a domain or a type that is not modeled.
    fn typed_column(
        &mut self,
        name: &str,
        ty: &ast::DataType,
        at: usize,
    ) -> Result<Column, DbError> {
        let mut column = bare_column(name, Type::Text.into());
        if let ast::DataType::Custom(type_name, _) = ty
            && let Ok((schema, type_name)) = self.split_name(type_name, at)
            && let Some(domain) = self.catalog.domain(schema.as_deref(), &type_name)
        {
            column.declared = domain.base;
            column.default.clone_from(&domain.default);
            column.domain = Some(domain);
            return Ok(column);
        }
        match self.attempt(|this| this.data_type(ty, at))? {
            // The simulator would store names, which a rename or another search path makes wrong.
            Ok(declared) if declared.ty == Type::Array(&Type::RegClass) => {
                make_opaque(&mut column, "the type regclass[]");
                column.unmodeled_type = Some("regclass[]".into());
            }
            Ok(declared) => column.declared = declared,
            Err(_) if let Some(ty) = self.carried_column_type(ty, at) => {
                column.declared = ty.into()
            }
            Err(_) => {
                let name = ty.to_string().to_lowercase();
                make_opaque(&mut column, &format!("the type {name}"));
                column.unmodeled_type = Some(name.into());
            }
        }
        Ok(column)
    }

    /// Applies the options in the definition of the column at `index`.
    fn column_options<'a>(
        &mut self,
        new: &mut NewTable,
        index: usize,
        def: &'a ast::ColumnDef,
        pending: &mut Vec<PendingConstraint<'a>>,
    ) -> Result<(), DbError> {
        let options = &def.options;
        let at = start_of(def.name.span);
        let declared = new.table.columns[index].declared;
        for ast::ColumnOptionDef { name, option } in options {
            let name = name.as_ref().map(ident);
            match option {
                ColumnOption::Null => {}
                ColumnOption::NotNull => {
                    new.table.columns[index].not_null = true;
                    new.table.columns[index].not_null_name = name.map(Arc::from);
                }
                ColumnOption::Default(tree) => {
                    let default =
                        self.default_or_record(&new.table.name, &new.table.columns[index], tree)?;
                    new.table.columns[index].default = Some(default);
                    new.table.columns[index].deparsed = self.deparse_default(tree, declared.ty);
                }
                ColumnOption::Collation(collation) => {
                    let name = last_ident(collation);
                    new.table.columns[index].collation = Some(name.as_str().into());
                    if !is_bytewise(&name) {
                        make_opaque(
                            &mut new.table.columns[index],
                            &format!("the collation {name}"),
                        );
                    }
                }
                ColumnOption::Generated {
                    generated_as,
                    sequence_options,
                    generation_expr: None,
                    generation_expr_mode: None,
                    generated_keyword: _,
                } => {
                    let identity = match generated_as {
                        ast::GeneratedAs::Always => Identity::Always,
                        ast::GeneratedAs::ByDefault => Identity::ByDefault,
                        ast::GeneratedAs::ExpStored => {
                            return unsupported("this generated column", at);
                        }
                    };
                    if new.table.columns[index].unmodeled.is_none() {
                        check_identity_type(declared.ty)?;
                    }
                    let options = sequence_options.as_deref().unwrap_or_default();
                    self.add_owned_sequence(new, index, declared.ty, options)?;
                    new.table.columns[index].identity = Some(identity);
                }
                ColumnOption::PrimaryKey(_)
                | ColumnOption::Unique(_)
                | ColumnOption::ForeignKey(_)
                | ColumnOption::Check(_)
                | ColumnOption::Generated { .. } => pending.push(PendingConstraint {
                    name,
                    column: index,
                    option,
                }),
                other => return unsupported(format!("the column option {other}"), at),
            }
        }
        Ok(())
    }

    /// Creates the sequence of a serial or identity column, and the default that calls `nextval` on
    /// it.
    pub(super) fn add_owned_sequence(
        &mut self,
        new: &mut NewTable,
        column: usize,
        ty: Type,
        options: &[ast::SequenceOptions],
    ) -> Result<(), DbError> {
        let column_name = &Arc::clone(&new.table.columns[column].name);
        let name = match crate::parse::schema::sequence_name(self.statement_text(), column_name) {
            Some(name) => name.to_string(),
            None => self.choose_name(new, column_name, "seq"),
        };
        let mut sequence = self.sequence(&new.table.schema, &name, ty, options)?;
        sequence.owner = Some((RelationId(0), column));
        let mut next = Expr::Host {
            function: HostFunction::NextVal,
            args: vec![Expr::Const(Value::text(full_name(
                &new.table.schema,
                &name,
            )))],
        };
        if ty != Type::Int8 {
            next = Expr::Cast {
                expr: Box::new(next),
                from: Type::Int8,
                to: ty,
                modifier: None,
                explicit: false,
                labels: None,
            };
        }
        self.defaults.push(name.as_str().into());
        let column = &mut new.table.columns[column];
        column.default = Some(next);
        column.not_null = true;
        column.sequence = Some(name.into());
        new.sequences.push(sequence);
        Ok(())
    }

    /// Binds a default expression and coerces it to the column's type.
    pub(super) fn default_expr(
        &mut self,
        column: &Column,
        tree: &ast::Expr,
    ) -> Result<Expr, DbError> {
        let at = start_offset(tree, self.begin);
        self.in_level(
            Level::new(ExprContext::Clause("DEFAULT expressions")),
            |this| {
                let typed = this.expr(tree).map_err(|e| match (&*e.code, tree) {
                    ("42703", ast::Expr::Identifier(_)) => DbError::postgres(
                        "0A000",
                        "cannot use column reference in DEFAULT expression",
                    )
                    .at(at),
                    _ => e,
                })?;
                reject_subqueries(&typed, "DEFAULT expression")?;
                let ty = typed.ty;
                match this.coerce(typed, column.declared, Context::Assignment)? {
                    Some(typed) => Ok(typed.expr),
                    None => error(
                        "42804",
                        format!(
                            "column \"{}\" is of type {} but default expression is of type {}",
                            column.name,
                            this.type_name(column.declared.ty),
                            this.type_name(ty)
                        ),
                        at,
                    ),
                }
            },
        )
    }

    fn pending_constraints(
        &mut self,
        new: &mut NewTable,
        pending: Vec<PendingConstraint<'_>>,
    ) -> Result<(), DbError> {
        for each in pending {
            if let ColumnOption::Generated {
                generation_expr: Some(tree),
                ..
            } = each.option
            {
                let is_opaque = new.table.columns[each.column].unmodeled.clone();
                let result = match is_opaque {
                    Some(reason) => Err(reason.to_string()),
                    None => self.attempt(|this| this.column_constraint(new, &each))?,
                };
                if let Err(reason) = result {
                    record_generated(&mut new.table, each.column, tree, &reason);
                }
                continue;
            }
            let definition = each.as_table_constraint(&new.table);
            self.constraint_or_record(
                new,
                || definition,
                |this, new| this.column_constraint(new, &each),
            )?;
        }
        Ok(())
    }

    fn column_constraint(
        &mut self,
        new: &mut NewTable,
        pending: &PendingConstraint<'_>,
    ) -> Result<(), DbError> {
        let name = pending.name.clone();
        let column = pending.column;
        match pending.option {
            ColumnOption::PrimaryKey(key) => {
                let spec = KeySpec::primary(key, self.begin)?;
                self.key_constraint(new, spec.for_column(name, column))?;
            }
            ColumnOption::Unique(key) => {
                let spec = KeySpec::unique(key, self.begin)?;
                self.key_constraint(new, spec.for_column(name, column))?;
            }
            ColumnOption::ForeignKey(key) => {
                self.foreign_key(new, key, name, Some(column))?;
            }
            ColumnOption::Check(check) => self.check_constraint(new, check, name)?,
            ColumnOption::Generated {
                generated_as: _,
                sequence_options: None,
                generation_expr: Some(tree),
                generation_expr_mode: Some(ast::GeneratedExpressionMode::Stored),
                generated_keyword: _,
            } => {
                let (tree, is_virtual) = self.generation_expr(tree)?;
                new.table.columns[column].is_virtual = is_virtual;
                let at = start_offset(tree, self.begin);
                let typed = self.row_expr(&new.table, "column generation expressions", tree)?;
                let target = new.table.columns[column].declared;
                let Some(typed) = self.coerce(typed, target, Context::Assignment)? else {
                    return unsupported("a generation expression of an incompatible type", at);
                };
                if walk::volatility(&typed.expr) != Volatility::Immutable {
                    return error("42P17", "generation expression is not immutable", at);
                }
                check_generation_inputs(&new.table, column, &typed.expr, at)?;
                if self.dependencies.borrow().is_empty() {
                    new.table.columns[column].deparsed =
                        self.deparse_over(&new.table, tree, target.ty, &typed.expr);
                    new.table.columns[column].generated = Some(typed.expr);
                }
            }
            _ => return unsupported("this column option", self.begin),
        }
        Ok(())
    }

    /// Binds an expression over a row of `table`, which is entry 0.
    pub(super) fn row_expr(
        &mut self,
        table: &Table,
        description: &'static str,
        tree: &ast::Expr,
    ) -> Result<super::Typed, DbError> {
        let table = Arc::new(table.clone());
        self.in_level(Level::new(ExprContext::Clause(description)), |this| {
            let at = this.begin;
            let (_, names) = this.table_item(&table, &table.name.clone(), None, at)?;
            this.level().names = names;
            let mut typed = this.expr(tree)?;
            reject_subqueries(&typed, description.trim_end_matches('s'))?;
            let mut reads_system_column = false;
            walk::expr(&mut typed.expr, 0, &mut |e, _| {
                reads_system_column |= matches!(e, Expr::System { .. });
                true
            });
            reject_if(
                reads_system_column,
                &format!("system columns in {description}"),
                typed.at,
            )?;
            Ok(typed)
        })
    }

    /// Chooses and reserves an unused name for an object of the table. `columns` names its columns,
    /// and a number is appended to `label` if necessary.
    pub(super) fn choose_name(&self, new: &mut NewTable, columns: &str, label: &str) -> String {
        let taken = |name: &str| {
            let schema = Some(&*new.table.schema);
            new.used_names.iter().any(|t| t == name)
                || (self.catalog.relation(schema, name).is_some()
                    && new.freed_names.iter().all(|freed| **freed != *name))
        };
        let mut name = generated_name(&new.table.name, columns, label);
        let mut number = 0;
        while taken(&name) {
            number += 1;
            name = generated_name(&new.table.name, columns, &format!("{label}{number}"));
        }
        new.used_names.push(name.clone());
        name
    }

    /// Binds the column of `ALTER TABLE .. ADD COLUMN`, including its constraints.
    pub(super) fn added_column(
        &mut self,
        new: &mut NewTable,
        def: &ast::ColumnDef,
    ) -> Result<(), DbError> {
        let mut pending = Vec::new();
        self.new_column(new, def, &mut pending)?;
        self.pending_constraints(new, pending)
    }
}

/// Returns 0A000 if an expression that is stored in the catalog contains a subquery.
pub(super) fn reject_subqueries(typed: &super::Typed, place: &str) -> Result<(), DbError> {
    let mut found = false;
    walk::expr(&mut typed.expr.clone(), 0, &mut |e, _| {
        found |= matches!(
            e,
            Expr::Subquery(_) | Expr::Exists(_) | Expr::ArraySubquery(_) | Expr::AnyOfRows { .. }
        );
        !found
    });
    if found {
        error("0A000", format!("cannot use subquery in {place}"), typed.at)
    } else {
        Ok(())
    }
}

/// Returns 42P17 if the expression of the generated column `own` reads a generated column, or if an
/// earlier expression reads `own`.
fn check_generation_inputs(
    table: &Table,
    own: usize,
    expr: &Expr,
    at: usize,
) -> Result<(), DbError> {
    let is_generated =
        |column: &usize| *column == own || table.columns[*column].generated.is_some();
    let mut earlier = table
        .columns
        .iter()
        .filter(|c| !c.dropped)
        .filter_map(|c| c.generated.as_ref());
    let read_earlier = earlier
        .any(|expr| columns_read(expr).contains(&own))
        .then_some(own);
    let Some(column) = columns_read(expr)
        .into_iter()
        .find(is_generated)
        .or(read_earlier)
    else {
        return Ok(());
    };
    let name = &table.columns[column].name;
    let message = format!("cannot use generated column \"{name}\" in column generation expression");
    Err(DbError::postgres("42P17", message)
        .with_detail("A generated column cannot reference another generated column.")
        .at(at))
}

/// Returns 22023 unless an identity column can have this type.
pub(super) fn check_identity_type(ty: Type) -> Result<(), DbError> {
    if !matches!(ty, Type::Int2 | Type::Int4 | Type::Int8) {
        let message = "identity column type must be smallint, integer, or bigint";
        return Err(DbError::postgres("22023", message));
    }
    Ok(())
}

/// Returns 42601 if the options of a column contradict each other.
fn check_option_conflicts(
    def: &ast::ColumnDef,
    is_serial: bool,
    table: &str,
) -> Result<(), DbError> {
    let mut defaults = u32::from(is_serial);
    let mut identities = 0_u32;
    let mut expressions = 0_u32;
    let mut null = false;
    let mut not_null = is_serial;
    for each in &def.options {
        match &each.option {
            ColumnOption::Null => null = true,
            ColumnOption::NotNull => not_null = true,
            ColumnOption::Default(_) => defaults += 1,
            ColumnOption::Generated {
                generation_expr: Some(_),
                ..
            } => expressions += 1,
            ColumnOption::Generated { .. } => identities += 1,
            _ => {}
        }
    }
    let problem = match (defaults, identities, expressions) {
        (2.., _, _) => "multiple default values specified",
        (_, 2.., _) => "multiple identity specifications",
        (_, _, 2..) => "multiple generation clauses specified",
        (1, 1, _) => "both default and identity specified",
        (1, _, 1) => "both default and generation expression specified",
        (_, 1, 1) => "both identity and generation expression specified",
        _ if null && (not_null || identities > 0) => "conflicting NULL/NOT NULL declarations",
        _ => return Ok(()),
    };
    let message = format!(
        "{problem} for column \"{}\" of table \"{table}\"",
        ident(&def.name)
    );
    error("42601", message, start_of(def.name.span))
}

pub(super) fn bare_column(name: &str, declared: DeclaredType) -> Column {
    Column {
        name: name.into(),
        declared,
        not_null: false,
        not_null_name: None,
        default: None,
        generated: None,
        collation: None,
        deparsed: Default::default(),
        is_virtual: false,
        sequence: None,
        identity: None,
        dropped: false,
        domain: None,
        unmodeled: None,
        unmodeled_type: None,
    }
}

/// Returns whether a collation orders strings by their bytes.
pub(super) fn is_bytewise(collation: &str) -> bool {
    matches!(collation, "C" | "POSIX" | "default" | "ucs_basic")
}

/// Returns whether a constraint is deferrable, and whether it is initially deferred.
pub(super) fn deferral(
    characteristics: Option<&ast::ConstraintCharacteristics>,
    at: usize,
) -> Result<(bool, bool), DbError> {
    let Some(ast::ConstraintCharacteristics {
        deferrable,
        initially,
        enforced,
    }) = characteristics
    else {
        return Ok((false, false));
    };
    reject_if(enforced.is_some(), "ENFORCED", at)?;
    let deferred = matches!(initially, Some(ast::DeferrableInitial::Deferred));
    Ok((deferrable.unwrap_or(deferred), deferred))
}

/// Parses `WITH (fillfactor = ..)`.
pub(super) fn fill_factor(
    options: &ast::CreateTableOptions,
    at: usize,
) -> Result<Option<u32>, DbError> {
    let list = match options {
        ast::CreateTableOptions::None => return Ok(None),
        ast::CreateTableOptions::With(list) => list,
        _ => return unsupported("table options", at),
    };
    let mut factor = None;
    for option in list {
        match option {
            ast::SqlOption::KeyValue { key, value } => match last_ident(key).as_str() {
                "fillfactor" => factor = value.to_string().trim_matches('\'').parse().ok(),
                // Autovacuum is not modeled.
                name if name.contains("vacuum") => {}
                name => return unsupported(format!("the table option {name}"), at),
            },
            _ => return unsupported("this table option", at),
        }
    }
    Ok(factor)
}

/// Formats storage parameters as `pg_class.reloptions` lists them.
pub(super) fn storage_parameters(options: &ast::CreateTableOptions) -> Vec<Arc<str>> {
    let ast::CreateTableOptions::With(list) = options else {
        return Vec::new();
    };
    let own = list.iter().map(storage_parameter);
    own.filter(|text| !text.starts_with("toast.")).collect()
}

/// Formats one storage parameter as `name=value`.
pub(super) fn storage_parameter(parameter: &impl ToString) -> Arc<str> {
    let text = parameter.to_string().to_ascii_lowercase();
    let (name, value) = text.split_once('=').unwrap_or((&text, "true"));
    format!("{}={}", name.trim(), value.trim().trim_matches('\'')).into()
}

pub(super) fn last_ident(name: &ast::ObjectName) -> String {
    name.0
        .last()
        .and_then(|p| p.as_ident())
        .map(ident)
        .unwrap_or_default()
}

/// Rejects `CREATE TABLE` options of other SQL dialects, and PostgreSQL options that are not
/// modeled.
fn reject_unsupported_options(create: &ast::CreateTable, at: usize) -> Result<(), DbError> {
    if create.on_commit.is_some() && !create.temporary {
        let message = "ON COMMIT can only be used on temporary tables";
        return Err(DbError::postgres("42P16", message));
    }
    reject_if(
        matches!(create.with_data, Some(ast::WithData { data: false, .. })),
        "WITH NO DATA",
        at,
    )?;
    reject_if(
        has_foreign_options(create),
        "options of other SQL dialects",
        at,
    )
}

/// Returns whether `CREATE TABLE` has an option of another SQL dialect.
fn has_foreign_options(create: &ast::CreateTable) -> bool {
    let ast::CreateTable {
        or_replace,
        temporary: _,
        unlogged: _,
        external,
        dynamic,
        global,
        if_not_exists: _,
        transient,
        volatile,
        iceberg,
        snapshot,
        name: _,
        columns: _,
        constraints: _,
        hive_distribution,
        hive_formats,
        table_options: _,
        file_format,
        location,
        query: _,
        sqlite_table_options,
        like: _,
        clone,
        version,
        comment,
        on_commit: _,
        on_cluster,
        primary_key,
        order_by,
        partition_by: _,
        cluster_by,
        clustered_by,
        inherits: _,
        partition_of: _,
        for_values: _,
        copy_grants,
        enable_schema_evolution,
        change_tracking,
        data_retention_time_in_days,
        max_data_extension_time_in_days,
        default_ddl_collation,
        with_aggregation_policy,
        with_row_access_policy,
        with_storage_lifecycle_policy,
        with_tags,
        external_volume,
        with_connection,
        base_location,
        catalog,
        catalog_sync,
        storage_serialization_policy,
        target_lag,
        warehouse,
        refresh_mode,
        initialize,
        require_user,
        diststyle,
        distkey,
        sortkey,
        backup,
        multiset,
        fallback,
        with_data: _,
    } = create;
    let hive = !matches!(hive_distribution, ast::HiveDistributionStyle::NONE)
        || hive_formats.as_ref().is_some_and(|f| {
            f.row_format.is_some()
                || f.serde_properties.is_some()
                || f.storage.is_some()
                || f.location.is_some()
        });
    let sqlite = sqlite_table_options.leading_comma || !sqlite_table_options.options.is_empty();
    let flags = *or_replace
        || *external
        || *dynamic
        || global.is_some()
        || *transient
        || *volatile
        || *iceberg
        || *snapshot
        || *copy_grants
        || *require_user
        || hive
        || sqlite;
    let options = file_format.is_some()
        || location.is_some()
        || clone.is_some()
        || version.is_some()
        || comment.is_some()
        || on_cluster.is_some()
        || primary_key.is_some()
        || order_by.is_some()
        || cluster_by.is_some()
        || clustered_by.is_some()
        || enable_schema_evolution.is_some()
        || change_tracking.is_some()
        || data_retention_time_in_days.is_some()
        || max_data_extension_time_in_days.is_some()
        || default_ddl_collation.is_some()
        || with_aggregation_policy.is_some()
        || with_row_access_policy.is_some()
        || with_storage_lifecycle_policy.is_some()
        || with_tags.is_some();
    let more = external_volume.is_some()
        || with_connection.is_some()
        || base_location.is_some()
        || catalog.is_some()
        || catalog_sync.is_some()
        || storage_serialization_policy.is_some()
        || target_lag.is_some()
        || warehouse.is_some()
        || refresh_mode.is_some()
        || initialize.is_some()
        || diststyle.is_some()
        || distkey.is_some()
        || sortkey.is_some()
        || backup.is_some()
        || multiset.is_some()
        || fallback.is_some();
    flags || options || more
}

/// Moves the primary key before the other indexes from position `first` on. The server creates it
/// before the other constraints of a `CREATE TABLE`, so a new row is checked against it first.
fn move_primary_key(table: &mut Table, first: usize) {
    let declared = &mut table.indexes[first..];
    let Some(at) = declared.iter().position(|index| index.primary) else {
        return;
    };
    declared[..=at].rotate_right(1);
    for exclusion in &mut table.exclusions {
        if exclusion.older_indexes <= first + at {
            exclusion.older_indexes += 1;
        }
    }
}
