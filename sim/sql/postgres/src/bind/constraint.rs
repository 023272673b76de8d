//! Binds primary key, unique, check and foreign key constraints.

use rowlock_model::DbError;
use sqlparser::ast::{self, TableConstraint};

use super::ddl::plain_column;
use super::from::name_offset;
use super::table::{NewTable, SYSTEM_COLUMNS, deferral};
use super::version::reject_virtual_columns;
use super::{Binder, error, ident, reject_if, start_offset, unsupported};
use crate::parse::control::TableLockMode;
use crate::parse::newer::{NOT_NULL_MARKER, marked};
use crate::parse::referential;
use crate::parse::tokens::start_of;
use crate::plan::catalog::{
    Check, Column, Index, IndexKey, IndexMethod, ReferentialAction, RelationId, Table,
};
use crate::plan::ddl::NewForeignKey;
use crate::plan::expr::Expr;
use crate::plan::types::coerce::{Context, can_coerce};
use crate::plan::types::extension::carried_in;
use crate::plan::types::{Type, citext};
use crate::plan::unmodeled::ObjectKind;
use crate::plan::walk;

/// Unmodeled types that have no implicit cast to or from a modeled one.
const ISOLATED_TYPES: [&str; 3] = ["macaddr8", "money", "tsvector"];

impl Binder<'_> {
    /// Adds a table constraint, or records it if it cannot be modeled.
    pub(super) fn table_constraint(
        &mut self,
        new: &mut NewTable,
        constraint: &TableConstraint,
    ) -> Result<(), DbError> {
        let bind = |this: &mut Self, new: &mut NewTable| this.modeled_constraint(new, constraint);
        self.constraint_or_record(new, || constraint.to_string(), bind)
    }

    fn modeled_constraint(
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
    pub(super) fn key_constraint(
        &mut self,
        new: &mut NewTable,
        spec: KeySpec,
    ) -> Result<(), DbError> {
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
            self.depend_on_column(&new.table, &new.table.columns[index]);
            super::carried::check_unique_key(new.table.columns[index].declared.ty, self.begin)?;
            let kind = if spec.primary {
                "primary keys"
            } else {
                "unique constraints"
            };
            reject_virtual_columns(&new.table, [index], kind)?;
            if spec.primary {
                new.table.columns[index].not_null = true;
            }
            keys.push(index_key(index, new.table.columns[index].declared.ty));
        }
        let mut include = Vec::with_capacity(spec.include.len());
        for column in &spec.include {
            include.push(self.key_column(new, &KeyColumn::Named(column.clone(), self.begin))?);
        }
        let (columns, label) = if spec.primary {
            (String::new(), "pkey")
        } else {
            let columns = keys.iter().filter_map(|k| k.column);
            (
                column_names(&new.table, columns.chain(include.iter().copied())),
                "key",
            )
        };
        let name = match spec.name {
            Some(name) => {
                new.used_names.push(name.clone());
                name
            }
            None => self.choose_name(new, &columns, label),
        };
        new.table.indexes.push(Index {
            options: Vec::new(),
            id: RelationId(0),
            name: name.into(),
            method: if keys.iter().any(IndexKey::is_carried) {
                IndexMethod::Unsearched("btree")
            } else {
                IndexMethod::BTree
            },
            keys,
            include,
            unique: true,
            primary: spec.primary,
            constraint: true,
            deferrable: spec.deferrable,
            deferred: spec.deferred,
            predicate: None,
            entries_at_build: None,
            is_valid: true,
            deparsed: Default::default(),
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

    pub(super) fn check_constraint(
        &mut self,
        new: &mut NewTable,
        check: &ast::CheckConstraint,
        name: Option<String>,
    ) -> Result<(), DbError> {
        let ast::CheckConstraint {
            name: own_name,
            expr,
            no_inherit,
            enforced,
        } = check;
        reject_if(*no_inherit, "NO INHERIT", self.begin)?;
        reject_if(enforced.is_some(), "ENFORCED", self.begin)?;
        if let Some((column, at)) = marked(expr, NOT_NULL_MARKER) {
            let name = name.or(own_name.as_ref().map(ident));
            return self.not_null_constraint(new, name, column, at);
        }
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
        let column = match columns.as_slice() {
            [one] => column_names(&new.table, [*one as usize]),
            _ => String::new(),
        };
        let name = match name.or(own_name.as_ref().map(ident)) {
            Some(name) => name,
            None => self.choose_name(new, &column, "check"),
        };
        let deparsed = self.deparse_over(&new.table, expr, Type::Bool, &condition);
        new.table.checks.push(Check {
            deparsed,
            name: name.into(),
            expr: condition,
            validated: true,
            is_not_null: false,
        });
        // The server evaluates check constraints in name order.
        new.table.checks.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(())
    }

    pub(super) fn foreign_key(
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
        let mut own_constraints = Vec::new();
        if let Some(column) = column {
            own_constraints.push(column);
        }
        for name in columns {
            let column = KeyColumn::Named(ident(name), start_of(name.span));
            match self.key_column(new, &column) {
                Ok(index) => own_constraints.push(index),
                Err(_) => return Err(missing_key_column(&ident(name)).at(start_of(name.span))),
            }
        }
        let own_columns = own_constraints.iter().copied();
        reject_virtual_columns(&new.table, own_columns, "foreign key constraints")?;
        let delete_set = self.delete_set(&new.table, key, &own_constraints, at)?;
        check_generated_actions(&new.table, key, &own_constraints)?;
        let (schema, parent_name) = self.split_name(foreign_table, at)?;
        let is_self_reference = *parent_name == *new.table.name
            && schema.is_none_or(|schema| *schema == *new.table.schema);
        let parent = if is_self_reference {
            None
        } else {
            Some(self.ddl_target(foreign_table, TableLockMode::ShareRowExclusive)?)
        };
        let target: &Table = parent.as_deref().unwrap_or(&new.table);
        reject_if(
            target.is_unmodeled(),
            "a foreign key to an unmodeled table",
            at,
        )?;
        let names = column_names(&new.table, own_constraints.iter().copied());
        let name = name.or(own_name.as_ref().map(ident));
        let shown = name
            .clone()
            .unwrap_or_else(|| self.choose_name(&mut NewTable::clone(new), &names, "fkey"));
        let referenced = referenced_columns(target, referred_columns);
        if referenced.len() == own_constraints.len() {
            for (child, parent) in own_constraints.iter().zip(referenced) {
                self.check_comparable(&shown, &new.table.columns[*child], &target.columns[parent])?;
            }
            if is_self_reference
                && self
                    .parent_key(target, referred_columns, own_constraints.len())
                    .is_err()
            {
                let keys = target.unmodeled.iter().filter(|o| o.leading.is_some());
                keys.for_each(|key| self.depend_on(key));
            }
        }
        let (parent_columns, parent_index) =
            self.parent_key(target, referred_columns, own_constraints.len())?;
        if target.indexes[parent_index].deferrable {
            let kind = if referred_columns.is_empty() {
                "primary key"
            } else {
                "unique constraint"
            };
            let message = format!(
                "cannot use a deferrable {kind} for referenced table \"{}\"",
                target.name
            );
            return Err(DbError::postgres("55000", message));
        }
        for (child, parent) in own_constraints.iter().zip(&parent_columns) {
            let a = &new.table.columns[*child];
            let b = &target.columns[*parent];
            self.depend_on_column(&new.table, a);
            self.depend_on_column(target, b);
            super::carried::reject("a foreign key", [a.declared.ty, b.declared.ty], at)?;
            let is_caseless = [a, b].iter().any(|c| citext::is_caseless(c.declared.ty));
            reject_if(is_caseless, "a foreign key on a citext column", at)?;
        }
        let (deferrable, deferred) = deferral(characteristics.as_ref(), at)?;
        let name = match name {
            Some(name) => name,
            None => self.choose_name(new, &names, "fkey"),
        };
        new.foreign_keys.push(NewForeignKey {
            delete_set,
            name: name.into(),
            columns: own_constraints,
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

    /// Binds the column list of `ON DELETE SET`, for a key whose referenced table is named at `at`.
    fn delete_set(
        &self,
        table: &Table,
        key: &ast::ForeignKeyConstraint,
        columns: &[usize],
        at: usize,
    ) -> Result<Vec<usize>, DbError> {
        use ReferentialAction::{SetDefault, SetNull};
        let mut set = Vec::new();
        if !matches!(action(key.on_delete.as_ref()), SetNull | SetDefault) {
            return Ok(set);
        }
        for name in referential::delete_columns(self.text.get(at..self.end).unwrap_or_default())? {
            let column = table
                .column(&name)
                .ok_or_else(|| missing_key_column(&name))?;
            let Some(position) = columns.iter().position(|c| *c == column) else {
                let message = format!(
                    "column \"{name}\" referenced in ON DELETE SET action must be part of foreign key"
                );
                return Err(DbError::postgres("42P10", message));
            };
            if !set.contains(&position) {
                set.push(position);
            }
        }
        Ok(set)
    }

    /// Returns 42804 if the foreign key `name` certainly cannot compare these columns. The types
    /// must share an operator family, or the referencing one must convert implicitly.
    fn check_comparable(&self, name: &str, child: &Column, parent: &Column) -> Result<(), DbError> {
        let a = child.declared.ty;
        let b = parent.declared.ty;
        let type_name = |c: &Column| match &c.unmodeled_type {
            Some(ty) => ty.to_string(),
            None => self.type_name(c.declared.ty),
        };
        let is_modeled = |c: &Column| c.unmodeled.is_none() && carried_in(c.declared.ty).is_none();
        let is_isolated = |c: &Column| ISOLATED_TYPES.contains(&type_name(c).as_str());
        let is_comparable = match (is_modeled(child), is_modeled(parent)) {
            (true, true) => {
                let is_lossy =
                    matches!(a, Type::Numeric | Type::Float4 | Type::Float8) && b != Type::Float4;
                a == b
                    || can_coerce(a, b, Context::Implicit)
                    || (can_coerce(b, a, Context::Implicit) && !is_lossy)
            }
            (false, false) => {
                let is_array = |c: &Column| type_name(c).ends_with("[]");
                !(is_isolated(child) && is_array(parent) || is_array(child) && is_isolated(parent))
            }
            _ => !is_isolated(child) && !is_isolated(parent),
        };
        if is_comparable {
            return Ok(());
        }
        let [a, b] = [child, parent].map(type_name);
        let detail = format!(
            "Key columns \"{}\" and \"{}\" are of incompatible types: {a} and {b}.",
            child.name, parent.name
        );
        let message = format!("foreign key constraint \"{name}\" cannot be implemented");
        Err(DbError::postgres("42804", message).with_detail(detail))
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
                None => return Err(missing_key_column(&ident(name))),
            }
        }
        if columns.len() != count {
            return Err(DbError::postgres(
                "42830",
                "number of referencing and referenced columns for foreign key disagree",
            ));
        }
        let matching = parent.indexes.iter().enumerate().filter(|(_, i)| {
            i.unique
                && i.is_valid
                && i.predicate.is_none()
                && i.keys.len() == columns.len()
                && i.keys
                    .iter()
                    .all(|k| k.column.is_some_and(|c| columns.contains(&c)))
        });
        match matching
            .min_by_key(|(_, index)| index.deferrable)
            .map(|(at, _)| at)
        {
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
}

/// A key column: given by name, or by position for a column constraint.
#[derive(Clone)]
enum KeyColumn {
    Named(String, usize),
    At(usize),
}

/// The definition of a primary key or unique constraint.
pub(super) struct KeySpec {
    name: Option<String>,
    primary: bool,
    columns: Vec<KeyColumn>,
    include: Vec<String>,
    deferrable: bool,
    deferred: bool,
}

impl KeySpec {
    pub(super) fn primary(key: &ast::PrimaryKeyConstraint, at: usize) -> Result<KeySpec, DbError> {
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

    pub(super) fn unique(key: &ast::UniqueConstraint, at: usize) -> Result<KeySpec, DbError> {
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
    pub(super) fn for_column(mut self, name: Option<String>, column: usize) -> KeySpec {
        self.name = self.name.or(name);
        if self.columns.is_empty() {
            self.columns = vec![KeyColumn::At(column)];
        }
        self
    }
}

/// Returns the columns that a foreign key references, as far as they are known: those in `names`,
/// or else those of the primary key, which need not be modeled.
fn referenced_columns(parent: &Table, names: &[ast::Ident]) -> Vec<usize> {
    if !names.is_empty() {
        return names
            .iter()
            .filter_map(|name| parent.column(&ident(name)))
            .collect();
    }
    if let Some(index) = parent.indexes.iter().find(|index| index.primary) {
        return index.keys.iter().filter_map(|key| key.column).collect();
    }
    let mut keys = parent
        .unmodeled
        .iter()
        .filter(|o| o.kind == ObjectKind::Constraint && o.leading.is_some());
    match (keys.next(), keys.next()) {
        (Some(key), None) => key
            .columns
            .iter()
            .filter_map(|name| parent.column(name))
            .collect(),
        _ => Vec::new(),
    }
}

/// Returns the error for a name in a foreign key that is not a column of its table.
fn missing_key_column(name: &str) -> DbError {
    if SYSTEM_COLUMNS.contains(&name) {
        return DbError::postgres("0A000", "system columns cannot be used in foreign keys");
    }
    let message = format!("column \"{name}\" referenced in foreign key constraint does not exist");
    DbError::postgres("42703", message)
}

/// Returns 42601 if an action of a foreign key on `columns` would assign a generated column.
fn check_generated_actions(
    table: &Table,
    key: &ast::ForeignKeyConstraint,
    columns: &[usize],
) -> Result<(), DbError> {
    use ReferentialAction::{Cascade, SetDefault, SetNull};
    let event = match (
        action(key.on_update.as_ref()),
        action(key.on_delete.as_ref()),
    ) {
        _ if columns
            .iter()
            .all(|c| table.columns[*c].generated.is_none()) =>
        {
            return Ok(());
        }
        (Cascade | SetNull | SetDefault, _) => "UPDATE",
        (_, SetNull | SetDefault) => "DELETE",
        _ => return Ok(()),
    };
    let message =
        format!("invalid ON {event} action for foreign key constraint containing generated column");
    Err(DbError::postgres("42601", message))
}

/// Joins the names of columns as they appear in a generated name.
fn column_names(table: &Table, columns: impl IntoIterator<Item = usize>) -> String {
    let names: Vec<&str> = columns
        .into_iter()
        .map(|c| &*table.columns[c].name)
        .collect();
    names.join("_")
}

fn index_key(column: usize, ty: Type) -> IndexKey {
    IndexKey {
        expr: IndexKey::column_expr(column, ty),
        deparsed: Default::default(),
        column: Some(column),
        ty,
        descending: false,
        nulls_first: false,
        class: None,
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
