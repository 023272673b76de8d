//! Binds `CREATE TABLE` and `CREATE INDEX`, including column definitions and constraints.

use std::sync::Arc;

use rowlock_model::{DbError, Value};
use sqlparser::ast::{self, ColumnOption, TableConstraint};

use super::ddl::{bound_ddl, plain_column};
use super::from::name_offset;
use super::names::{ExprContext, Level};
use super::{Binder, BoundStatement, error, ident, reject_if, start_offset, unsupported};
use crate::parse::control::TableLockMode;
use crate::parse::tokens::start_of;
use crate::plan::catalog::{
    Check, Column, Identity, Index, IndexKey, IndexMethod, OnCommit, ReferentialAction, RelationId,
    Sequence, TEMPORARY, Table,
};
use crate::plan::ddl::{Ddl, NewForeignKey};
use crate::plan::expr::{Expr, HostFunction, Volatility};
use crate::plan::qualified::full_name;
use crate::plan::types::coerce::{Context, can_coerce};
use crate::plan::types::{DeclaredType, Type};
use crate::plan::walk;

/// A table definition that is being built.
pub(super) struct NewTable {
    pub(super) table: Table,
    pub(super) foreign_keys: Vec<NewForeignKey>,
    pub(super) sequences: Vec<Sequence>,
    /// The constraint and index names that are already in use.
    used_names: Vec<String>,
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
        }
    }
}

/// A column constraint, to be processed once all columns are known.
struct PendingConstraint<'a> {
    name: Option<String>,
    column: usize,
    option: &'a ColumnOption,
}

impl Binder<'_> {
    pub(super) fn create_table(
        &mut self,
        create: &ast::CreateTable,
    ) -> Result<BoundStatement, DbError> {
        let at = name_offset(&create.name, self.begin);
        reject_unsupported_options(create, at)?;
        let (schema, name) = match create.temporary {
            true => self.temporary_name(&create.name, at)?,
            false => self.new_name(&create.name, at)?,
        };
        let mut new = NewTable::new(Table {
            schema,
            on_commit: match create.on_commit {
                None | Some(ast::OnCommit::PreserveRows) => OnCommit::PreserveRows,
                Some(ast::OnCommit::DeleteRows) => OnCommit::DeleteRows,
                Some(ast::OnCommit::Drop) => OnCommit::Drop,
            },
            fillfactor: fill_factor(&create.table_options, at)?,
            ..Table::named(&name)
        });
        // Each session would see only its own temporary children, which is not modeled.
        let inherits = create.inherits.is_some() || create.partition_of.is_some();
        reject_if(
            create.temporary && inherits,
            "a temporary table that inherits",
            at,
        )?;
        if let Some(parents) = &create.inherits {
            self.inherit(&mut new, parents)?;
        }
        if let Some(parent) = &create.partition_of {
            let plain = create.columns.is_empty() && create.constraints.is_empty();
            reject_if(!plain, "columns and constraints with PARTITION OF", at)?;
            self.partition_of(&mut new, parent, create.for_values.as_ref())?;
        }
        if let Some(like) = &create.like {
            self.like_table(&mut new, like)?;
        }
        let mut pending = Vec::new();
        for def in &create.columns {
            self.new_column(&mut new, def, &mut pending)?;
        }
        // A foreign key may reference a key of the same table that is declared later.
        let is_foreign_key =
            |pending: &PendingConstraint<'_>| matches!(pending.option, ColumnOption::ForeignKey(_));
        let (referring, pending) = pending.into_iter().partition(is_foreign_key);
        self.pending_constraints(&mut new, pending)?;
        let is_foreign_key = |c: &&TableConstraint| matches!(c, TableConstraint::ForeignKey(_));
        for constraint in create.constraints.iter().filter(|c| !is_foreign_key(c)) {
            self.table_constraint(&mut new, constraint)?;
        }
        self.pending_constraints(&mut new, referring)?;
        for constraint in create.constraints.iter().filter(is_foreign_key) {
            self.table_constraint(&mut new, constraint)?;
        }
        if let Some(tree) = &create.partition_by {
            new.table.partitioned = Some(self.partitioning(&new.table, tree)?);
            self.check_partitioned_keys(&new.table)?;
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
        for column in &query.columns {
            new.table
                .columns
                .push(bare_column(&column.name, column.ty.into()));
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
            options,
        } = def;
        let at = start_of(name.span);
        let folded = ident(name);
        if new.table.column(&folded).is_some() {
            return error(
                "42701",
                format!("column \"{folded}\" specified more than once"),
                at,
            );
        }
        let serial = match data_type.to_string().to_ascii_lowercase().as_str() {
            "serial" | "serial4" => Some(Type::Int4),
            "bigserial" | "serial8" => Some(Type::Int8),
            "smallserial" | "serial2" => Some(Type::Int2),
            _ => None,
        };
        let declared = match serial {
            Some(ty) => ty.into(),
            None => self.data_type(data_type, at)?,
        };
        let index = new.table.columns.len();
        new.table.columns.push(bare_column(&folded, declared));
        if let Some(ty) = serial {
            self.add_owned_sequence(new, index, ty, &[])?;
        }
        for ast::ColumnOptionDef { name, option } in options {
            let name = name.as_ref().map(ident);
            match option {
                ColumnOption::Null => {}
                ColumnOption::NotNull => new.table.columns[index].not_null = true,
                ColumnOption::Default(tree) => {
                    let default = self.default_expr(&new.table.columns[index], tree)?;
                    new.table.columns[index].default = Some(default);
                }
                ColumnOption::Collation(collation) => {
                    let plain = matches!(collation.to_string().trim_matches('"'), "C" | "POSIX");
                    reject_if(!plain, "collations other than C", at)?;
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
    fn add_owned_sequence(
        &mut self,
        new: &mut NewTable,
        column: usize,
        ty: Type,
        options: &[ast::SequenceOptions],
    ) -> Result<(), DbError> {
        let name = self.choose_name(
            new,
            &format!("{}_{}_seq", new.table.name, new.table.columns[column].name),
        );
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
        for PendingConstraint {
            name,
            column,
            option,
        } in pending
        {
            match option {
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
                    let at = start_offset(tree, self.begin);
                    let typed = self.row_expr(&new.table, "column generation expressions", tree)?;
                    let target = new.table.columns[column].declared;
                    let Some(typed) = self.coerce(typed, target, Context::Assignment)? else {
                        return unsupported("a generation expression of an incompatible type", at);
                    };
                    if walk::volatility(&typed.expr) != Volatility::Immutable {
                        return error("42P17", "generation expression is not immutable", at);
                    }
                    new.table.columns[column].generated = Some(typed.expr);
                }
                _ => return unsupported("this column option", self.begin),
            }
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
            this.expr(tree)
        })
    }

    pub(super) fn table_constraint(
        &mut self,
        new: &mut NewTable,
        constraint: &TableConstraint,
    ) -> Result<(), DbError> {
        match constraint {
            TableConstraint::PrimaryKey(key) => {
                let spec = KeySpec::primary(key, self.begin)?;
                self.key_constraint(new, spec)
            }
            TableConstraint::Unique(key) => {
                let spec = KeySpec::unique(key, self.begin)?;
                self.key_constraint(new, spec)
            }
            TableConstraint::ForeignKey(key) => self.foreign_key(new, key, None, None),
            TableConstraint::Check(check) => self.check_constraint(new, check, None),
            TableConstraint::Exclude(exclude) => self.exclusion(new, exclude),
            TableConstraint::PrimaryKeyUsingIndex(_) | TableConstraint::UniqueUsingIndex(_) => {
                unsupported("USING INDEX", self.begin)
            }
            TableConstraint::Index(_) | TableConstraint::FulltextOrSpatial(_) => {
                error("42601", "syntax error at or near \"INDEX\"", self.begin)
            }
        }
    }

    /// Adds a primary key or unique constraint.
    fn key_constraint(&mut self, new: &mut NewTable, spec: KeySpec) -> Result<(), DbError> {
        if spec.primary && new.table.indexes.iter().any(|i| i.primary) {
            return error(
                "42P16",
                format!(
                    "multiple primary keys for table \"{}\" are not allowed",
                    new.table.name
                ),
                self.begin,
            );
        }
        let mut keys = Vec::with_capacity(spec.columns.len());
        for column in &spec.columns {
            let index = self.key_column(new, column)?;
            if spec.primary {
                new.table.columns[index].not_null = true;
            }
            keys.push(index_key(index, new.table.columns[index].declared.ty));
        }
        let mut include = Vec::with_capacity(spec.include.len());
        for column in &spec.include {
            include.push(self.key_column(new, &KeyColumn::Named(column.clone(), self.begin))?);
        }
        let base = if spec.primary {
            format!("{}_pkey", new.table.name)
        } else {
            let names: Vec<&str> = keys
                .iter()
                .filter_map(|k| k.column)
                .map(|c| &*new.table.columns[c].name)
                .collect();
            format!("{}_{}_key", new.table.name, names.join("_"))
        };
        let name = match spec.name {
            Some(name) => {
                new.used_names.push(name.clone());
                name
            }
            None => self.choose_name(new, &base),
        };
        new.table.indexes.push(Index {
            id: RelationId(0),
            name: name.into(),
            method: IndexMethod::BTree,
            keys,
            include,
            unique: true,
            primary: spec.primary,
            constraint: true,
            deferrable: spec.deferrable,
            deferred: spec.deferred,
            predicate: None,
            entries_at_build: None,
            predicate_text: None,
            parent: None,
        });
        Ok(())
    }

    fn key_column(&self, new: &NewTable, column: &KeyColumn) -> Result<usize, DbError> {
        match column {
            KeyColumn::At(index) => Ok(*index),
            KeyColumn::Named(name, at) => match new.table.column(name) {
                Some(index) => Ok(index),
                None => error(
                    "42703",
                    format!("column \"{name}\" named in key does not exist"),
                    *at,
                ),
            },
        }
    }

    fn check_constraint(
        &mut self,
        new: &mut NewTable,
        check: &ast::CheckConstraint,
        name: Option<String>,
    ) -> Result<(), DbError> {
        let ast::CheckConstraint {
            name: own_name,
            expr,
            no_inherit: _,
            enforced,
        } = check;
        reject_if(enforced.is_some(), "ENFORCED", self.begin)?;
        let typed = self.row_expr(&new.table, "check constraints", expr)?;
        let condition = self.condition(typed, "CHECK")?;
        let mut columns: Vec<u32> = Vec::new();
        walk::expr(&mut condition.clone(), 0, &mut |e, _| {
            if let Expr::Column { column, .. } = e
                && !columns.contains(column)
            {
                columns.push(*column);
            }
            true
        });
        let base = match columns.as_slice() {
            [one] => format!(
                "{}_{}_check",
                new.table.name, new.table.columns[*one as usize].name
            ),
            _ => format!("{}_check", new.table.name),
        };
        let name = match name.or(own_name.as_ref().map(ident)) {
            Some(name) => name,
            None => self.choose_name(new, &base),
        };
        new.table.checks.push(Check {
            name: name.into(),
            expr: condition,
            validated: true,
        });
        // The server evaluates check constraints in name order.
        new.table.checks.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(())
    }

    fn foreign_key(
        &mut self,
        new: &mut NewTable,
        key: &ast::ForeignKeyConstraint,
        name: Option<String>,
        column: Option<usize>,
    ) -> Result<(), DbError> {
        let ast::ForeignKeyConstraint {
            name: own_name,
            index_name,
            columns,
            foreign_table,
            referred_columns,
            on_delete,
            on_update,
            match_kind,
            characteristics,
        } = key;
        let at = name_offset(foreign_table, self.begin);
        reject_if(index_name.is_some(), "an index name on a foreign key", at)?;
        reject_if(
            matches!(match_kind, Some(ast::ConstraintReferenceMatchKind::Partial)),
            "MATCH PARTIAL",
            at,
        )?;
        let mut own = Vec::new();
        if let Some(column) = column {
            own.push(column);
        }
        for name in columns {
            let column = KeyColumn::Named(ident(name), start_of(name.span));
            match self.key_column(new, &column) {
                Ok(index) => own.push(index),
                Err(_) => {
                    return error(
                        "42703",
                        format!(
                            "column \"{}\" referenced in foreign key constraint does not exist",
                            ident(name)
                        ),
                        start_of(name.span),
                    );
                }
            }
        }
        let (schema, parent_name) = self.split_name(foreign_table, at)?;
        let is_self_reference = *parent_name == *new.table.name
            && schema.is_none_or(|schema| *schema == *new.table.schema);
        let parent = if is_self_reference {
            None
        } else {
            Some(self.ddl_target(foreign_table, TableLockMode::ShareRowExclusive)?)
        };
        let target: &Table = parent.as_deref().unwrap_or(&new.table);
        let (parent_columns, parent_index) =
            self.parent_key(target, referred_columns, own.len())?;
        let base = {
            let names: Vec<&str> = own.iter().map(|c| &*new.table.columns[*c].name).collect();
            format!("{}_{}_fkey", new.table.name, names.join("_"))
        };
        let name = name.or(own_name.as_ref().map(ident));
        for (child, parent) in own.iter().zip(&parent_columns) {
            let (a, b) = (&new.table.columns[*child], &target.columns[*parent]);
            let comparable = a.declared.ty == b.declared.ty
                || can_coerce(a.declared.ty, b.declared.ty, Context::Implicit)
                || can_coerce(b.declared.ty, a.declared.ty, Context::Implicit);
            if !comparable {
                let shown = name.clone().unwrap_or(base);
                return Err(DbError::postgres(
                    "42804",
                    format!("foreign key constraint \"{shown}\" cannot be implemented"),
                )
                .with_detail(format!(
                    "Key columns \"{}\" and \"{}\" are of incompatible types: {} and {}.",
                    a.name,
                    b.name,
                    self.type_name(a.declared.ty),
                    self.type_name(b.declared.ty)
                )));
            }
        }
        let (deferrable, deferred) = deferral(characteristics.as_ref(), at)?;
        let name = match name {
            Some(name) => name,
            None => self.choose_name(new, &base),
        };
        new.foreign_keys.push(NewForeignKey {
            name: name.into(),
            columns: own,
            parent,
            parent_columns,
            parent_index,
            on_delete: action(on_delete.as_ref()),
            on_update: action(on_update.as_ref()),
            deferrable,
            deferred,
            match_full: matches!(match_kind, Some(ast::ConstraintReferenceMatchKind::Full)),
            validated: true,
            inherited: false,
        });
        Ok(())
    }

    /// Returns the referenced columns and the unique index on exactly those columns.
    fn parent_key(
        &self,
        parent: &Table,
        names: &[ast::Ident],
        count: usize,
    ) -> Result<(Vec<usize>, usize), DbError> {
        if names.is_empty() {
            let Some(index) = parent.indexes.iter().position(|i| i.primary) else {
                return Err(DbError::postgres(
                    "42704",
                    format!(
                        "there is no primary key for referenced table \"{}\"",
                        parent.name
                    ),
                ));
            };
            let columns: Vec<usize> = parent.indexes[index]
                .keys
                .iter()
                .filter_map(|k| k.column)
                .collect();
            if columns.len() != count {
                return Err(DbError::postgres(
                    "42830",
                    "number of referencing and referenced columns for foreign key disagree",
                ));
            }
            return Ok((columns, index));
        }
        let mut columns = Vec::with_capacity(names.len());
        for name in names {
            match parent.column(&ident(name)) {
                Some(column) => columns.push(column),
                None => {
                    return Err(DbError::postgres(
                        "42703",
                        format!(
                            "column \"{}\" referenced in foreign key constraint does not exist",
                            ident(name)
                        ),
                    ));
                }
            }
        }
        if columns.len() != count {
            return Err(DbError::postgres(
                "42830",
                "number of referencing and referenced columns for foreign key disagree",
            ));
        }
        let index = parent.indexes.iter().position(|i| {
            i.unique
                && i.predicate.is_none()
                && i.keys.len() == columns.len()
                && i.keys
                    .iter()
                    .all(|k| k.column.is_some_and(|c| columns.contains(&c)))
        });
        match index {
            Some(index) => Ok((columns, index)),
            None => Err(DbError::postgres(
                "42830",
                format!(
                    "there is no unique constraint matching given keys for referenced table \"{}\"",
                    parent.name
                ),
            )),
        }
    }

    /// Chooses and reserves an unused name, appending a number to `base` if necessary.
    pub(super) fn choose_name(&self, new: &mut NewTable, base: &str) -> String {
        let taken = |name: &str| {
            let schema = Some(&*new.table.schema);
            new.used_names.iter().any(|t| t == name)
                || self.catalog.relation(schema, name).is_some()
        };
        let mut name = base.to_owned();
        let mut number = 0;
        while taken(&name) {
            number += 1;
            name = format!("{base}{number}");
        }
        new.used_names.push(name.clone());
        name
    }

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
            predicate_text: predicate.as_ref().map(|p| p.to_string().into()),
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
        let known = match &class {
            None => true,
            // The simulator never searches a jsonb index, whichever of these classes it uses.
            Some(class) => matches!(class.as_str(), "jsonb_ops" | "jsonb_path_ops") && is_gin,
        };
        reject_if(!known, "this operator class", at)?;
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
            expr: typed.expr,
            column: plain,
            ty: typed.ty,
            descending: sort.descending,
            nulls_first: sort.nulls_first,
        };
        Ok((key, part))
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

/// A key column: given by name, or by position for a column constraint.
#[derive(Clone)]
enum KeyColumn {
    Named(String, usize),
    At(usize),
}

/// The definition of a primary key or unique constraint.
struct KeySpec {
    name: Option<String>,
    primary: bool,
    columns: Vec<KeyColumn>,
    include: Vec<String>,
    deferrable: bool,
    deferred: bool,
}

impl KeySpec {
    fn primary(key: &ast::PrimaryKeyConstraint, at: usize) -> Result<KeySpec, DbError> {
        let ast::PrimaryKeyConstraint {
            name,
            index_name,
            index_type,
            columns,
            include,
            index_options,
            characteristics,
        } = key;
        let foreign = index_name.is_some() || index_type.is_some() || !index_options.is_empty();
        reject_if(foreign, "primary key options", at)?;
        KeySpec::new(
            true,
            name.as_ref(),
            columns,
            include,
            characteristics.as_ref(),
            at,
        )
    }

    fn unique(key: &ast::UniqueConstraint, at: usize) -> Result<KeySpec, DbError> {
        let ast::UniqueConstraint {
            name,
            index_name,
            index_type_display,
            index_type,
            columns,
            include,
            index_options,
            characteristics,
            nulls_distinct,
        } = key;
        let foreign = index_name.is_some()
            || index_type.is_some()
            || !index_options.is_empty()
            || *index_type_display != ast::KeyOrIndexDisplay::None;
        reject_if(foreign, "unique constraint options", at)?;
        let not_distinct = *nulls_distinct == ast::NullsDistinctOption::NotDistinct;
        reject_if(not_distinct, "NULLS NOT DISTINCT", at)?;
        KeySpec::new(
            false,
            name.as_ref(),
            columns,
            include,
            characteristics.as_ref(),
            at,
        )
    }

    fn new(
        primary: bool,
        name: Option<&ast::Ident>,
        columns: &[ast::IndexColumn],
        include: &[ast::Ident],
        characteristics: Option<&ast::ConstraintCharacteristics>,
        at: usize,
    ) -> Result<KeySpec, DbError> {
        let mut named = Vec::with_capacity(columns.len());
        for column in columns {
            match plain_column(column) {
                Some(name) => named.push(KeyColumn::Named(
                    name,
                    start_offset(&column.column.expr, at),
                )),
                None => return error("42601", "syntax error in a key", at),
            }
        }
        let (deferrable, deferred) = deferral(characteristics, at)?;
        Ok(KeySpec {
            name: name.map(ident),
            primary,
            columns: named,
            include: include.iter().map(ident).collect(),
            deferrable,
            deferred,
        })
    }

    /// Fills in the name and the column for a key that is declared as a column constraint.
    fn for_column(mut self, name: Option<String>, column: usize) -> KeySpec {
        self.name = self.name.or(name);
        if self.columns.is_empty() {
            self.columns = vec![KeyColumn::At(column)];
        }
        self
    }
}

pub(super) fn bare_column(name: &str, declared: DeclaredType) -> Column {
    Column {
        name: name.into(),
        declared,
        not_null: false,
        default: None,
        generated: None,
        sequence: None,
        identity: None,
        dropped: false,
    }
}

fn index_key(column: usize, ty: Type) -> IndexKey {
    IndexKey {
        expr: Expr::Column {
            level: 0,
            entry: 0,
            column: column as u32,
        },
        column: Some(column),
        ty,
        descending: false,
        nulls_first: false,
    }
}

fn action(action: Option<&ast::ReferentialAction>) -> ReferentialAction {
    match action {
        None | Some(ast::ReferentialAction::NoAction) => ReferentialAction::NoAction,
        Some(ast::ReferentialAction::Restrict) => ReferentialAction::Restrict,
        Some(ast::ReferentialAction::Cascade) => ReferentialAction::Cascade,
        Some(ast::ReferentialAction::SetNull) => ReferentialAction::SetNull,
        Some(ast::ReferentialAction::SetDefault) => ReferentialAction::SetDefault,
    }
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
                "fillfactor" => factor = value.to_string().parse().ok(),
                name if name.starts_with("autovacuum") => {}
                name => return unsupported(format!("the table option {name}"), at),
            },
            _ => return unsupported("this table option", at),
        }
    }
    Ok(factor)
}

fn last_ident(name: &ast::ObjectName) -> String {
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
