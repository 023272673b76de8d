//! Binds `ALTER TABLE`.

use std::ops::ControlFlow;
use std::sync::Arc;

use rowlock_model::DbError;
use sqlparser::ast::{self, AlterColumnOperation, AlterTableOperation};

use super::ddl::bound_ddl;
use super::from::name_offset;
use super::table::NewTable;
use super::{Binder, BoundStatement, ident, reject_if, unsupported};
use crate::parse::collation;
use crate::parse::control::TableLockMode;
use crate::parse::tokens::start_of;
use crate::plan::catalog::{Identity, Relation, Table};
use crate::plan::ddl::{AlterTable, Ddl};

/// Returns the lock mode that an action takes on its table (manual, `ALTER TABLE`).
fn required_lock(operation: &AlterTableOperation) -> TableLockMode {
    match operation {
        AlterTableOperation::ValidateConstraint { .. }
        | AlterTableOperation::AttachPartitionOf { .. }
        | AlterTableOperation::SetOptionsParens { .. } => TableLockMode::ShareUpdateExclusive,
        AlterTableOperation::AddConstraint {
            constraint: ast::TableConstraint::ForeignKey(_),
            ..
        }
        | AlterTableOperation::EnableTrigger { .. }
        | AlterTableOperation::DisableTrigger { .. } => TableLockMode::ShareRowExclusive,
        _ => TableLockMode::AccessExclusive,
    }
}

/// Binds `VALIDATE CONSTRAINT`.
fn validate_constraint(table: &Table, name: &ast::Ident) -> Result<AlterTable, DbError> {
    let name = ident(name);
    let mut keys = table.foreign_keys.iter();
    if let Some(key) = keys.find(|key| *key.name == *name) {
        Ok(AlterTable::Validate {
            name: name.into(),
            parent: Some(key.parent),
        })
    } else if table
        .indexes
        .iter()
        .any(|i| i.constraint && *i.name == *name)
    {
        Err(DbError::postgres(
            "42809",
            format!(
                "constraint \"{name}\" of relation \"{}\" is not a foreign key or \
                 check constraint",
                table.name
            ),
        ))
    } else if table.checks.iter().any(|c| *c.name == *name) {
        let name = name.into();
        let parent = None;
        Ok(AlterTable::Validate { name, parent })
    } else {
        Err(DbError::postgres(
            "42704",
            format!(
                "constraint \"{name}\" of relation \"{}\" does not exist",
                table.name
            ),
        ))
    }
}

/// Binds `DROP CONSTRAINT`. Returns `None` if `IF EXISTS` skips the action.
fn drop_constraint(
    table: &Table,
    name: &ast::Ident,
    if_exists: bool,
    cascade: bool,
) -> Result<Option<AlterTable>, DbError> {
    let name = ident(name);
    let exists = table
        .indexes
        .iter()
        .any(|i| i.constraint && *i.name == *name)
        || table.checks.iter().any(|c| *c.name == *name)
        || table.exclusions.iter().any(|e| *e.name == *name)
        || table.foreign_keys.iter().any(|f| *f.name == *name);
    if exists {
        return Ok(Some(AlterTable::DropConstraint {
            name: name.into(),
            cascade,
        }));
    }
    if !if_exists {
        return Err(DbError::postgres(
            "42704",
            format!(
                "constraint \"{name}\" of relation \"{}\" does not exist",
                table.name
            ),
        ));
    }
    Ok(None)
}

/// Binds `RENAME COLUMN`.
fn rename_column(
    table: &Table,
    old_name: &ast::Ident,
    new_name: &ast::Ident,
) -> Result<AlterTable, DbError> {
    let name = ident(old_name);
    let Some(column) = table.column(&name) else {
        return Err(DbError::postgres(
            "42703",
            format!("column \"{name}\" does not exist"),
        ));
    };
    Ok(AlterTable::RenameColumn {
        column,
        name: ident(new_name).into(),
    })
}

/// Binds `RENAME CONSTRAINT`.
fn rename_constraint(
    table: &Table,
    old_name: &ast::Ident,
    new_name: &ast::Ident,
) -> Result<AlterTable, DbError> {
    let from = ident(old_name);
    let to = ident(new_name);
    let has_constraint = |name: &str| {
        let mut indexes = table.indexes.iter().filter(|i| i.constraint);
        indexes.any(|i| *i.name == *name)
            || table.checks.iter().any(|c| *c.name == *name)
            || table.foreign_keys.iter().any(|f| *f.name == *name)
    };
    let message = |name: &str, problem: &str| {
        format!(
            "constraint \"{name}\" for table \"{}\" {problem}",
            table.name
        )
    };
    if !has_constraint(&from) {
        return Err(DbError::postgres("42704", message(&from, "does not exist")));
    }
    if has_constraint(&to) {
        let message = message(&to, "already exists").replace(" table ", " relation ");
        return Err(DbError::postgres("42710", message));
    }
    let from = from.into();
    let to = to.into();
    Ok(AlterTable::RenameConstraint { from, to })
}

impl Binder<'_> {
    pub(super) fn alter_table(
        &mut self,
        alter: &ast::AlterTable,
    ) -> Result<BoundStatement, DbError> {
        let ast::AlterTable {
            name,
            if_exists,
            only,
            operations,
            location,
            on_cluster,
            table_type,
            end_token: _,
        } = alter;
        let at = name_offset(name, self.begin);
        let foreign = location.is_some() || on_cluster.is_some() || table_type.is_some();
        reject_if(foreign, "options of other SQL dialects", at)?;
        let (schema, bare) = self.split_name(name, at)?;
        match (
            self.catalog.relation(schema.as_deref(), &bare),
            &operations[..],
        ) {
            (
                Some(Relation::Sequence(old)),
                [
                    AlterTableOperation::RenameTable {
                        table_name: ast::RenameTableNameKind::To(to),
                    },
                ],
            ) => {
                let ddl = self.rename_sequence(&old, &self.split_name(to, at)?.1)?;
                return Ok(bound_ddl(ddl, "ALTER TABLE"));
            }
            // The server accepts some actions on these relations.
            (Some(Relation::Index(_)), _) => return unsupported("ALTER TABLE on an index", at),
            (Some(Relation::Table(view)), _) if view.view.is_some() => {
                return unsupported("ALTER TABLE on a view", at);
            }
            _ => {}
        }
        let mode = operations.iter().map(required_lock).max();
        // The parser rewrites `ALTER TYPE .. ATTRIBUTE` to this statement.
        let head = self.text.get(self.begin..at).unwrap_or_default();
        let is_type = head
            .split_whitespace()
            .any(|word| word.eq_ignore_ascii_case("TYPE"));
        let target = if is_type {
            self.composite_target(name, at)
        } else {
            self.ddl_target(name, mode.unwrap_or(TableLockMode::AccessExclusive))
        };
        let table = match target {
            Err(missing) if *if_exists && matches!(&*missing.code, "42P01" | "3F000") => {
                let name = match &*missing.code {
                    "3F000" => &*bare,
                    _ => missing.message.split('"').nth(1).unwrap_or_default(),
                };
                let ddl = Ddl::DropTables {
                    tables: Vec::new(),
                    missing: vec![format!("relation \"{name}\"").into()],
                    cascade: false,
                };
                return Ok(bound_ddl(ddl, "ALTER TABLE"));
            }
            found => found?,
        };
        // Later actions see the columns that earlier ones add.
        let mut new = NewTable::new((*table).clone());
        let mut actions = Vec::with_capacity(operations.len());
        for operation in operations {
            self.reject_not_null_name(&new.table, operation, at)?;
            self.check_partitioned_constraint(&new.table, operation, *only)?;
            self.check_hierarchy(&new.table, operation, *only, at)?;
            let renames = matches!(operation, AlterTableOperation::RenameTable { .. });
            reject_if(
                table.materialized.is_some() && !renames,
                "ALTER TABLE on a materialized view",
                at,
            )?;
            self.alter_operation(&mut new, operation, at, &mut actions)?;
        }
        let ddl = self.alter_with_partitions(table, &new.table, actions, *only)?;
        Ok(bound_ddl(
            ddl,
            if is_type { "ALTER TYPE" } else { "ALTER TABLE" },
        ))
    }

    fn composite_target(&self, name: &ast::ObjectName, at: usize) -> Result<Arc<Table>, DbError> {
        let (schema, name) = self.split_name(name, at)?;
        match self.catalog.relation(schema.as_deref(), &name) {
            Some(crate::plan::catalog::Relation::Table(table)) if table.is_type => Ok(table),
            Some(_) => unsupported("ALTER TYPE on a relation that is not a composite type", at),
            None => Err(super::from::undefined_relation(schema.as_deref(), &name)),
        }
    }

    fn alter_operation(
        &mut self,
        new: &mut NewTable,
        operation: &AlterTableOperation,
        at: usize,
        actions: &mut Vec<AlterTable>,
    ) -> Result<(), DbError> {
        match operation {
            AlterTableOperation::AddColumn {
                column_keyword: _,
                if_not_exists,
                column_def,
                column_position,
            } => {
                reject_if(
                    column_position.is_some(),
                    "specifying a column position",
                    at,
                )?;
                self.alter_add_column(new, column_def, *if_not_exists, actions)?;
            }
            AlterTableOperation::AddConstraint {
                constraint,
                not_valid,
            } => self.alter_add_constraint(new, constraint, *not_valid, at, actions)?,
            AlterTableOperation::DropColumn {
                has_column_keyword: _,
                column_names,
                if_exists,
                drop_behavior,
            } => {
                for name in column_names {
                    let name = ident(name);
                    match new.table.column(&name) {
                        Some(column) => {
                            new.drop_column(column);
                            actions.push(AlterTable::DropColumn {
                                column,
                                cascade: cascades(*drop_behavior),
                            });
                        }
                        None if *if_exists => {}
                        None => return Err(undefined_column(&name, &new.table)),
                    }
                }
            }
            AlterTableOperation::EnableTrigger { name }
            | AlterTableOperation::DisableTrigger { name } => {
                let enabled = matches!(operation, AlterTableOperation::EnableTrigger { .. });
                actions.push(self.alter_trigger(new, name, enabled, at)?);
            }
            AlterTableOperation::AttachPartitionOf {
                partition,
                for_values,
            } => {
                let parent = Arc::new(new.table.clone());
                actions.push(self.attach(&parent, partition, for_values)?);
            }
            AlterTableOperation::DetachPartitionOf { partition, mode } => {
                let parent = Arc::new(new.table.clone());
                actions.push(self.detach(&parent, partition, mode.as_ref())?);
            }
            AlterTableOperation::ValidateConstraint { name } => {
                actions.push(validate_constraint(&new.table, name)?);
            }
            AlterTableOperation::DropConstraint {
                if_exists,
                name,
                drop_behavior,
            } => {
                let cascade = cascades(*drop_behavior);
                actions.extend(drop_constraint(&new.table, name, *if_exists, cascade)?);
                new.remove_constraint(&ident(name));
            }
            AlterTableOperation::AlterColumn { column_name, op } => {
                if let AlterColumnOperation::SetDataType {
                    using: Some(tree), ..
                } = op
                {
                    reject_retyped_inputs(&new.table, tree, actions, at)?;
                }
                actions.push(self.alter_named_column(new, column_name, op, at)?);
            }
            AlterTableOperation::RenameColumn {
                old_column_name,
                new_column_name,
            } => {
                actions.push(rename_column(&new.table, old_column_name, new_column_name)?);
            }
            AlterTableOperation::RenameConstraint { old_name, new_name } => {
                actions.push(rename_constraint(&new.table, old_name, new_name)?);
            }
            AlterTableOperation::SetOptionsParens { options } => {
                let options = ast::CreateTableOptions::With(options.clone());
                let factor = super::table::fill_factor(&options, at)?;
                let factor = factor.or(new.table.fillfactor);
                actions.push(AlterTable::SetOptions {
                    fillfactor: factor.unwrap_or(100),
                    options: super::table::storage_parameters(&options),
                });
            }
            AlterTableOperation::RenameTable {
                table_name: ast::RenameTableNameKind::To(name),
            } => {
                let (_, name) = self.split_name(name, at)?;
                actions.push(AlterTable::RenameTable { name: name.into() });
            }
            other => {
                let text = other.to_string();
                let words: Vec<&str> = text.split_whitespace().take(3).collect();
                return unsupported(format!("ALTER TABLE {}", words.join(" ")), at);
            }
        }
        Ok(())
    }

    /// Binds `ADD COLUMN`, including the constraints of the column.
    fn alter_add_column(
        &mut self,
        new: &mut NewTable,
        column_def: &ast::ColumnDef,
        if_not_exists: bool,
        actions: &mut Vec<AlterTable>,
    ) -> Result<(), DbError> {
        let name = ident(&column_def.name);
        if new.table.column(&name).is_some() {
            if if_not_exists {
                return Ok(());
            }
            return Err(DbError::postgres(
                "42701",
                format!(
                    "column \"{name}\" of relation \"{}\" already exists",
                    new.table.name
                ),
            ));
        }
        let before = ConstraintSnapshot::new(new);
        self.added_column(new, column_def)?;
        let column = new.table.columns.last().cloned();
        actions.extend(column.map(|column| AlterTable::AddColumn {
            column: Box::new(column),
            sequence: new.sequences.pop(),
            if_not_exists,
        }));
        before.push_added(new, actions);
        Ok(())
    }

    /// Binds `ADD CONSTRAINT`.
    fn alter_add_constraint(
        &mut self,
        new: &mut NewTable,
        constraint: &ast::TableConstraint,
        not_valid: bool,
        at: usize,
        actions: &mut Vec<AlterTable>,
    ) -> Result<(), DbError> {
        let allows_not_valid = matches!(
            constraint,
            ast::TableConstraint::ForeignKey(_) | ast::TableConstraint::Check(_)
        );
        reject_if(
            not_valid && !allows_not_valid,
            "NOT VALID on this constraint",
            at,
        )?;
        let before = ConstraintSnapshot::new(new);
        self.table_constraint(new, constraint)?;
        for key in &mut new.foreign_keys[before.foreign_keys..] {
            key.validated = !not_valid;
        }
        for check in &mut new.table.checks {
            check.validated &= !not_valid || before.checks.contains(&check.name);
        }
        before.push_added(new, actions);
        Ok(())
    }

    /// Binds `ENABLE TRIGGER` and `DISABLE TRIGGER`.
    fn alter_trigger(
        &self,
        new: &NewTable,
        name: &ast::Ident,
        enabled: bool,
        at: usize,
    ) -> Result<AlterTable, DbError> {
        let all = name.quote_style.is_none();
        let name = ident(name);
        if all && matches!(name.as_str(), "all" | "user") {
            let keys =
                !new.table.foreign_keys.is_empty() || self.catalog.is_referenced(new.table.id);
            let includes_keys = name == "all" && keys;
            reject_if(
                includes_keys && (!self.catalog.is_loading() || new.table.partitioned.is_some()),
                "enabling or disabling foreign key triggers",
                at,
            )?;
            let name = None;
            return Ok(AlterTable::SetTrigger {
                name,
                includes_keys,
                enabled,
            });
        }
        if !new.table.triggers.iter().any(|t| *t.name == *name) {
            return Err(super::trigger::undefined_trigger(&name, &new.table));
        }
        Ok(AlterTable::SetTrigger {
            name: Some(name.into()),
            includes_keys: false,
            enabled,
        })
    }

    /// Binds `ALTER COLUMN`, and records the new type or default in `new` for later actions.
    fn alter_named_column(
        &mut self,
        new: &mut NewTable,
        column_name: &ast::Ident,
        op: &AlterColumnOperation,
        at: usize,
    ) -> Result<AlterTable, DbError> {
        let name = ident(column_name);
        let Some(column) = new.table.column(&name) else {
            return Err(undefined_column(&name, &new.table));
        };
        if let AlterColumnOperation::AddGenerated {
            generated_as,
            sequence_options,
        } = op
        {
            let identity = match generated_as {
                Some(ast::GeneratedAs::Always) => Identity::Always,
                Some(ast::GeneratedAs::ByDefault) => Identity::ByDefault,
                _ => return unsupported("this ALTER COLUMN action", at),
            };
            let options = sequence_options.as_deref().unwrap_or_default();
            return self.add_identity(new, column, identity, options);
        }
        let action = self.alter_column(&new.table, column, column_name, op, at)?;
        let definition = &mut new.table.columns[column];
        match &action {
            AlterTable::SetDefault { default, .. } => definition.default = default.clone(),
            AlterTable::SetNotNull { not_null, .. } => definition.not_null = *not_null,
            AlterTable::SetType {
                declared, default, ..
            } => {
                definition.declared = *declared;
                definition.default = default.clone();
            }
            _ => {}
        }
        Ok(action)
    }

    /// Binds `ADD GENERATED .. AS IDENTITY`.
    fn add_identity(
        &mut self,
        new: &mut NewTable,
        column: usize,
        identity: Identity,
        options: &[ast::SequenceOptions],
    ) -> Result<AlterTable, DbError> {
        let definition = &new.table.columns[column];
        let ty = definition.declared.ty;
        super::table::check_identity_type(ty)?;
        let problem = match definition {
            c if !c.not_null => Some("must be declared NOT NULL before identity can be added"),
            c if c.identity.is_some() => Some("is already an identity column"),
            c if c.default.is_some() => Some("already has a default value"),
            _ => None,
        };
        if let Some(problem) = problem {
            let name = &definition.name;
            let table = &new.table.name;
            let message = format!("column \"{name}\" of relation \"{table}\" {problem}");
            return Err(DbError::postgres("55000", message));
        }
        self.add_owned_sequence(new, column, ty, options)?;
        new.table.columns[column].identity = Some(identity);
        Ok(AlterTable::AddIdentity {
            column,
            identity,
            sequence: new.sequences.remove(new.sequences.len() - 1),
            default: new.table.columns[column].default.clone(),
        })
    }

    fn alter_column(
        &mut self,
        table: &Table,
        column: usize,
        name: &ast::Ident,
        op: &AlterColumnOperation,
        at: usize,
    ) -> Result<AlterTable, DbError> {
        let definition = &table.columns[column];
        if let AlterColumnOperation::SetDefault { .. } | AlterColumnOperation::DropDefault = op
            && (definition.identity.is_some() || definition.generated.is_some())
        {
            let kind = if definition.identity.is_some() {
                "an identity"
            } else {
                "a generated"
            };
            let message = format!(
                "column \"{}\" of relation \"{}\" is {kind} column",
                definition.name, table.name
            );
            return Err(DbError::postgres("42601", message));
        }
        Ok(match op {
            AlterColumnOperation::SetNotNull => AlterTable::SetNotNull {
                column,
                not_null: true,
            },
            AlterColumnOperation::DropNotNull => AlterTable::SetNotNull {
                column,
                not_null: false,
            },
            AlterColumnOperation::SetDefault { value } => AlterTable::SetDefault {
                column,
                default: Some(self.default_or_record(
                    &table.name,
                    &table.columns[column],
                    value,
                )?),
                deparsed: self.deparse_default(value, table.columns[column].declared.ty),
            },
            AlterColumnOperation::DropDefault => AlterTable::SetDefault {
                column,
                default: table.columns[column]
                    .domain
                    .as_ref()
                    .and_then(|d| d.default.clone()),
                deparsed: Default::default(),
            },
            AlterColumnOperation::SetDataType {
                data_type, using, ..
            } => {
                let action = self.text.get(start_of(name.span)..self.end);
                let collation = action.and_then(collation::of_action);
                self.set_type(
                    table,
                    column,
                    data_type,
                    collation.as_deref(),
                    using.as_ref(),
                    at,
                )?
            }
            _ => return unsupported("this ALTER COLUMN action", at),
        })
    }
}

/// Rejects a `USING` expression that names a column whose type an earlier action has changed. The
/// server evaluates all such expressions on the original row.
fn reject_retyped_inputs(
    table: &Table,
    using: &ast::Expr,
    earlier: &[AlterTable],
    at: usize,
) -> Result<(), DbError> {
    let is_retyped = |name: &ast::Ident| {
        let named = table.column(&ident(name));
        let mut actions = earlier.iter();
        actions.any(|a| matches!(a, AlterTable::SetType { column, .. } if Some(*column) == named))
    };
    let found = ast::visit_expressions(using, |tree| match tree {
        ast::Expr::Identifier(name) if is_retyped(name) => ControlFlow::Break(()),
        ast::Expr::CompoundIdentifier(parts) if parts.iter().any(is_retyped) => {
            ControlFlow::Break(())
        }
        _ => ControlFlow::Continue(()),
    });
    let feature = "USING with a column whose type the same statement changes";
    reject_if(found.is_break(), feature, at)
}

fn cascades(behavior: Option<ast::DropBehavior>) -> bool {
    matches!(behavior, Some(ast::DropBehavior::Cascade))
}

pub(super) fn undefined_column(name: &str, table: &Table) -> DbError {
    DbError::postgres(
        "42703",
        format!(
            "column \"{name}\" of relation \"{}\" does not exist",
            table.name
        ),
    )
}

/// A snapshot of a table's constraints, used to find those that an action adds.
struct ConstraintSnapshot {
    indexes: usize,
    exclusions: usize,
    checks: Vec<Arc<str>>,
    foreign_keys: usize,
    unmodeled: usize,
}

impl ConstraintSnapshot {
    fn new(new: &NewTable) -> ConstraintSnapshot {
        ConstraintSnapshot {
            indexes: new.table.indexes.len(),
            exclusions: new.table.exclusions.len(),
            checks: new.table.checks.iter().map(|c| c.name.clone()).collect(),
            foreign_keys: new.foreign_keys.len(),
            unmodeled: new.table.unmodeled.len(),
        }
    }

    /// Appends an action for each constraint added since the snapshot.
    fn push_added(&self, new: &NewTable, actions: &mut Vec<AlterTable>) {
        for index in &new.table.indexes[self.indexes..] {
            actions.push(AlterTable::AddIndex(Box::new(index.clone())));
        }
        for exclusion in &new.table.exclusions[self.exclusions..] {
            actions.push(AlterTable::AddExclusion(exclusion.clone()));
        }
        for check in &new.table.checks {
            if !self.checks.contains(&check.name) {
                actions.push(AlterTable::AddCheck(check.clone()));
            }
        }
        for key in &new.foreign_keys[self.foreign_keys..] {
            actions.push(AlterTable::AddForeignKey(key.clone()));
        }
        for object in &new.table.unmodeled[self.unmodeled..] {
            actions.push(AlterTable::AddUnmodeled(Arc::clone(object)));
        }
    }
}
