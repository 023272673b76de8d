//! Binds DDL statements: dispatches by statement kind, and handles sequences, types, `DROP` and
//! `TRUNCATE`.

use std::sync::Arc;

use rowlock_model::DbError;
use sqlparser::ast;

use super::dependents::Dependent;
use super::from::{name_offset, undefined_relation};
use super::table::bare_column;
use super::{Binder, BoundStatement, error, ident, reject_if, unsupported};
use crate::parse::control::TableLockMode;
use crate::parse::is_concurrent_drop;
use crate::plan::catalog::{EnumType, Relation, RelationId, Sequence, TEMPORARY, Table};
use crate::plan::ddl::Ddl;
use crate::plan::types::{EnumId, Type};
use crate::plan::{PlanKind, qualified};

/// Wraps a DDL plan as a bound statement.
pub(super) fn bound_ddl(ddl: Ddl, tag: &'static str) -> BoundStatement {
    (PlanKind::Ddl(Box::new(ddl)), Vec::new(), tag)
}

impl Binder<'_> {
    pub(super) fn ddl(&mut self, tree: &ast::Statement) -> Result<BoundStatement, DbError> {
        let at = self.begin;
        match tree {
            ast::Statement::CreateTable(create) => self.create_table(create),
            ast::Statement::CreateView(create) => self.create_view(create),
            ast::Statement::CreateIndex(create) => self.create_index(create),
            ast::Statement::AlterTable(alter) => self.alter_table(alter),
            ast::Statement::CreateFunction(create) => self.create_function(create),
            ast::Statement::AlterFunction(alter) => self.alter_function(alter),
            ast::Statement::DropFunction(drop) => self.drop_functions(drop),
            ast::Statement::CreateTrigger(create) => self.create_trigger(create),
            ast::Statement::AlterType(alter) => self.alter_type(alter),
            ast::Statement::DropTrigger(drop) => self.drop_trigger(drop),
            ast::Statement::CreateSequence {
                temporary,
                if_not_exists,
                name,
                sequence_options,
            } => {
                reject_if(*temporary, "temporary sequences", at)?;
                let (schema, name) = self.new_name(name, at)?;
                let ty = self.sequence_type(sequence_options, at)?;
                let sequence = self.sequence(&schema, &name, ty, sequence_options)?;
                let ddl = Ddl::CreateSequence {
                    sequence,
                    if_not_exists: *if_not_exists,
                };
                Ok(bound_ddl(ddl, "CREATE SEQUENCE"))
            }
            ast::Statement::CreateSchema {
                schema_name: ast::SchemaName::Simple(name),
                or_replace: false,
                if_not_exists,
                with: None,
                options: None,
                default_collate_spec: None,
                clone: None,
            } => {
                let (qualifier, name) = self.split_name(name, at)?;
                reject_if(qualifier.is_some(), "a qualified schema name", at)?;
                let ddl = Ddl::CreateSchema {
                    name: name.into(),
                    if_not_exists: *if_not_exists,
                };
                Ok(bound_ddl(ddl, "CREATE SCHEMA"))
            }
            ast::Statement::CreateExtension(create) => self.create_extension(create),
            ast::Statement::CreateType {
                name,
                representation,
            } => {
                let (schema, name) = self.new_name(name, at)?;
                let labels = match representation {
                    Some(ast::UserDefinedTypeRepresentation::Enum { labels }) => labels,
                    Some(ast::UserDefinedTypeRepresentation::Composite { attributes }) => {
                        let mut table = Table::named(&name);
                        table.schema = schema;
                        table.is_type = true;
                        for attribute in attributes {
                            reject_if(
                                attribute.collation.is_some(),
                                "collations in a composite type",
                                at,
                            )?;
                            let declared = self.data_type(&attribute.data_type, at)?;
                            table
                                .columns
                                .push(bare_column(&ident(&attribute.name), declared));
                        }
                        return Ok(bound_ddl(
                            Ddl::CreateComposite(Box::new(table)),
                            "CREATE TYPE",
                        ));
                    }
                    _ => return unsupported("this kind of type", at),
                };
                for label in labels {
                    super::retype::check_label(&label.value)?;
                }
                let ddl = Ddl::CreateEnum(EnumType {
                    id: EnumId(0),
                    uncommitted: Vec::new(),
                    schema,
                    name: name.into(),
                    labels: labels.iter().map(|l| Arc::from(l.value.as_str())).collect(),
                });
                Ok(bound_ddl(ddl, "CREATE TYPE"))
            }
            ast::Statement::Drop {
                object_type,
                if_exists,
                names,
                cascade,
                restrict: _,
                purge,
                temporary,
                table,
            } => {
                reject_if(
                    *purge || *temporary || table.is_some(),
                    "this form of DROP",
                    at,
                )?;
                self.drop(*object_type, *if_exists, names, *cascade)
            }
            ast::Statement::Comment {
                object_type,
                object_name,
                if_exists: false,
                comment,
            } => self.comment(*object_type, object_name, comment.as_deref()),
            ast::Statement::Truncate(truncate) => self.truncate(truncate),
            other => {
                let text = other.to_string();
                let words: Vec<&str> = text.split_whitespace().take(2).collect();
                unsupported(format!("the statement {}", words.join(" ")), at)
            }
        }
    }

    /// Binds `COMMENT ON TABLE` or `COMMENT ON COLUMN`.
    fn comment(
        &mut self,
        kind: ast::CommentObject,
        name: &ast::ObjectName,
        text: Option<&str>,
    ) -> Result<BoundStatement, DbError> {
        let at = self.begin;
        let mut name = name.clone();
        let column = match kind {
            ast::CommentObject::Table => None,
            ast::CommentObject::Column if name.0.len() > 1 => name.0.pop(),
            other => return unsupported(format!("COMMENT ON {other}"), at),
        };
        let (schema, bare) = self.split_name(&name, at)?;
        let table = match self.catalog.relation(schema.as_deref(), &bare) {
            Some(Relation::Table(table)) if column.is_some() => table,
            _ => self.existing_table(&name)?,
        };
        self.lock_definition(&table, TableLockMode::ShareUpdateExclusive);
        let column = column.as_ref().and_then(|c| c.as_ident()).map(ident);
        let number = column
            .as_ref()
            .map_or(Some(0), |c| Some(table.column(c)? + 1));
        let Some(number) = number else {
            if table.is_unmodeled() {
                let relation = table.id;
                let mode = TableLockMode::ShareUpdateExclusive;
                return Ok(bound_ddl(Ddl::Lock { relation, mode }, "COMMENT"));
            }
            let column = column.unwrap_or_default();
            let message = format!(
                "column \"{column}\" of relation \"{}\" does not exist",
                table.name
            );
            return Err(DbError::postgres("42703", message));
        };
        let text = text.filter(|text| !text.is_empty()).map(Into::into);
        Ok(bound_ddl(
            Ddl::Comment {
                table,
                number,
                text,
            },
            "COMMENT",
        ))
    }

    /// Returns the data type in the options of a sequence, which is `bigint` by default.
    fn sequence_type(&self, options: &[ast::SequenceOptions], at: usize) -> Result<Type, DbError> {
        let declared = options.iter().find_map(|option| match option {
            ast::SequenceOptions::DataType(ty) => Some(self.data_type(ty, at)),
            _ => None,
        });
        match declared
            .transpose()?
            .map_or(Type::Int8, |declared| declared.ty)
        {
            ty @ (Type::Int2 | Type::Int4 | Type::Int8) => Ok(ty),
            _ => {
                let message = "sequence type must be smallint, integer, or bigint";
                Err(DbError::postgres("22023", message))
            }
        }
    }

    /// Builds a sequence from its options.
    pub(super) fn sequence(
        &self,
        schema: &Arc<str>,
        name: &str,
        ty: Type,
        options: &[ast::SequenceOptions],
    ) -> Result<Sequence, DbError> {
        let at = self.begin;
        let mut increment = 1;
        let mut start = None;
        let mut min = None;
        let mut max = None;
        let mut cycle = false;
        let mut cache = 1;
        for option in options {
            match option {
                ast::SequenceOptions::DataType(_) => {}
                ast::SequenceOptions::IncrementBy(e, _) => increment = integer_option(e, at)?,
                ast::SequenceOptions::StartWith(e, _) => start = Some(integer_option(e, at)?),
                ast::SequenceOptions::MinValue(e) => {
                    min = e.as_ref().map(|e| integer_option(e, at)).transpose()?;
                }
                ast::SequenceOptions::MaxValue(e) => {
                    max = e.as_ref().map(|e| integer_option(e, at)).transpose()?;
                }
                ast::SequenceOptions::Cycle(no) => cycle = !no,
                ast::SequenceOptions::Cache(e) => cache = integer_option(e, at)?,
                ast::SequenceOptions::OwnedBy(None) => {}
                ast::SequenceOptions::OwnedBy(Some(_)) => return unsupported("OWNED BY", at),
            }
        }
        if increment == 0 {
            return error("22023", "INCREMENT must not be zero", at);
        }
        let (least, greatest) = match ty {
            Type::Int2 => (i64::from(i16::MIN), i64::from(i16::MAX)),
            Type::Int4 => (i64::from(i32::MIN), i64::from(i32::MAX)),
            _ => (i64::MIN, i64::MAX),
        };
        let min = min.unwrap_or(if increment > 0 { 1 } else { least });
        let max = max.unwrap_or(if increment > 0 { greatest } else { -1 });
        let start = start.unwrap_or(if increment > 0 { min } else { max });
        let out_of_range = |bound: &str, value: i64| {
            format!("{bound} ({value}) is out of range for sequence data type {ty}")
        };
        let problem = match () {
            () if !(least..=greatest).contains(&max) => Some(out_of_range("MAXVALUE", max)),
            () if !(least..=greatest).contains(&min) => Some(out_of_range("MINVALUE", min)),
            () if min >= max => Some(format!(
                "MINVALUE ({min}) must be less than MAXVALUE ({max})"
            )),
            () if start < min => Some(format!(
                "START value ({start}) cannot be less than MINVALUE ({min})"
            )),
            () if start > max => Some(format!(
                "START value ({start}) cannot be greater than MAXVALUE ({max})"
            )),
            () if cache < 1 => Some(format!("CACHE ({cache}) must be greater than zero")),
            () => None,
        };
        if let Some(message) = problem {
            return Err(DbError::postgres("22023", message));
        }
        Ok(Sequence {
            id: RelationId(0),
            schema: Arc::clone(schema),
            name: name.into(),
            ty,
            start,
            increment,
            min,
            max,
            cycle,
            cache,
            owner: None,
        })
    }

    fn drop(
        &mut self,
        kind: ast::ObjectType,
        if_exists: bool,
        names: &[ast::ObjectName],
        cascade: bool,
    ) -> Result<BoundStatement, DbError> {
        if kind == ast::ObjectType::Schema {
            return self.drop_schemas(if_exists, names, cascade);
        }
        let concurrently = is_concurrent_drop(self.statement_text());
        if concurrently && (names.len() > 1 || cascade) {
            let feature = match names {
                [_] => "CASCADE",
                _ => "dropping multiple objects",
            };
            let message = format!("DROP INDEX CONCURRENTLY does not support {feature}");
            return Err(DbError::postgres("0A000", message));
        }
        let mut missing: Vec<Arc<str>> = Vec::new();
        let mut found = DropTargets::default();
        for name in names {
            let at = name_offset(name, self.begin);
            let (schema, bare) = self.split_name(name, at)?;
            if !if_exists && let Some(schema) = &schema {
                self.require_schema(schema)?;
            }
            let (kind_name, code) = match kind {
                ast::ObjectType::Table => ("table", "42P01"),
                ast::ObjectType::View => ("view", "42P01"),
                ast::ObjectType::MaterializedView => ("materialized view", "42P01"),
                ast::ObjectType::Index => ("index", "42704"),
                ast::ObjectType::Sequence => ("sequence", "42P01"),
                ast::ObjectType::Type => ("type", "42704"),
                other => return unsupported(format!("DROP {other}"), self.begin),
            };
            if self.find_drop_target(kind, schema.as_deref(), &bare, &mut found)? {
                continue;
            }
            if if_exists {
                missing.push(match &schema {
                    Some(schema) if self.require_schema(schema).is_err() => {
                        format!("schema \"{schema}\"").into()
                    }
                    _ => format!("{kind_name} \"{bare}\"").into(),
                });
            } else {
                return Err(DbError::postgres(
                    code,
                    format!("{kind_name} \"{bare}\" does not exist"),
                ));
            }
        }
        if concurrently
            && let Some((table, name)) = found.indexes.first()
            && table.partitioned.is_some()
            && !table.schema.starts_with(TEMPORARY)
        {
            let message = format!("cannot drop partitioned index \"{name}\" concurrently");
            return Err(DbError::postgres("0A000", message));
        }
        let dependents = self.dependents(&found)?;
        let (ddl, tag) = match kind {
            ast::ObjectType::Table | ast::ObjectType::View | ast::ObjectType::MaterializedView => {
                let tag = match kind {
                    ast::ObjectType::Table => "DROP TABLE",
                    ast::ObjectType::View => "DROP VIEW",
                    _ => "DROP MATERIALIZED VIEW",
                };
                let ddl = Ddl::DropTables {
                    tables: found.tables,
                    missing,
                    cascade,
                };
                (ddl, tag)
            }
            ast::ObjectType::Type if !found.tables.is_empty() => {
                reject_if(
                    !found.enums.is_empty() || !missing.is_empty(),
                    "DROP TYPE with types of different kinds",
                    self.begin,
                )?;
                let ddl = Ddl::DropTables {
                    tables: found.tables,
                    missing,
                    cascade,
                };
                (ddl, "DROP TYPE")
            }
            ast::ObjectType::Index => (
                Ddl::DropIndexes {
                    indexes: found.indexes,
                    missing,
                    concurrently,
                    position: self.begin,
                },
                "DROP INDEX",
            ),
            ast::ObjectType::Sequence => (
                Ddl::DropSequences {
                    sequences: found.sequences,
                    missing,
                },
                "DROP SEQUENCE",
            ),
            _ => (
                Ddl::DropEnums {
                    enums: found.enums,
                    missing,
                },
                "DROP TYPE",
            ),
        };
        Ok(bound_ddl(
            self.drop_with_dependents(ddl, dependents, cascade)?,
            tag,
        ))
    }

    /// Returns what depends on the dropped types, sequences and indexes. The executor finds the
    /// dependents of tables.
    fn dependents(&self, dropped: &DropTargets) -> Result<Vec<Dependent>, DbError> {
        let composites = dropped.tables.iter().filter(|table| table.is_type);
        let types = composites.map(|table| Type::Row(table.row_type()));
        let types = types.chain(dropped.enums.iter().map(|labels| Type::Enum(labels.id)));
        let mut found: Vec<Dependent> = types.flat_map(|ty| self.type_dependents(ty)).collect();
        found.retain(|dependent| dropped.tables.iter().all(|t| t.id != dependent.table.id));
        for sequence in &dropped.sequences {
            found.extend(self.sequence_dependents(sequence)?);
        }
        for (table, name) in &dropped.indexes {
            found.extend(self.index_dependents(table, name));
        }
        Ok(found)
    }

    fn drop_schemas(
        &mut self,
        if_exists: bool,
        names: &[ast::ObjectName],
        cascade: bool,
    ) -> Result<BoundStatement, DbError> {
        let at = self.begin;
        let mut found = Vec::new();
        let mut missing = Vec::new();
        for name in names {
            let (_, name) = self.split_name(name, at)?;
            reject_if(name == qualified::PUBLIC, "DROP SCHEMA public", at)?;
            if self.catalog.has_schema(&name) {
                found.push(name.into());
            } else if if_exists {
                missing.push(name.into());
            } else {
                let message = format!("schema \"{name}\" does not exist");
                return Err(DbError::postgres("3F000", message));
            }
        }
        let ddl = Ddl::DropSchemas {
            names: found,
            missing,
            cascade,
        };
        Ok(bound_ddl(ddl, "DROP SCHEMA"))
    }

    /// Looks up an object to drop and adds it to `found`. Returns false if it does not exist.
    fn find_drop_target(
        &self,
        kind: ast::ObjectType,
        schema: Option<&str>,
        name: &str,
        found: &mut DropTargets,
    ) -> Result<bool, DbError> {
        match kind {
            ast::ObjectType::Table | ast::ObjectType::View | ast::ObjectType::MaterializedView => {
                let has_kind = |table: &Table| {
                    table.view.is_some() == (kind == ast::ObjectType::View)
                        && table.materialized.is_some()
                            == (kind == ast::ObjectType::MaterializedView)
                        && !table.is_type
                };
                match self.catalog.relation(schema, name) {
                    Some(Relation::Table(table)) if has_kind(&table) || table.is_unmodeled() => {
                        self.depend_on_references_to(&table);
                        found.tables.push(table);
                    }
                    Some(_) => {
                        let kind_name = kind.to_string().to_ascii_lowercase();
                        return Err(DbError::postgres(
                            "42809",
                            format!("\"{name}\" is not a {kind_name}"),
                        ));
                    }
                    None => return Ok(false),
                }
            }
            ast::ObjectType::Index => match self.catalog.index(schema, name) {
                Some((table, i)) => {
                    let index = &table.indexes[i];
                    if index.constraint {
                        return Err(DbError::postgres(
                            "2BP01",
                            format!(
                                "cannot drop index {name} because constraint {name} on table {} requires it",
                                table.name
                            ),
                        ));
                    }
                    let mut parents = table
                        .parents
                        .iter()
                        .filter_map(|id| self.catalog.table(*id));
                    let attached = |t: Arc<Table>| {
                        t.indexes
                            .iter()
                            .find(|i| Some(i.id) == index.parent)
                            .cloned()
                    };
                    if let Some(parent) = parents.find_map(attached) {
                        let message = format!(
                            "cannot drop index {name} because index {} requires it",
                            parent.name
                        );
                        return Err(DbError::postgres("2BP01", message));
                    }
                    found.indexes.push((table.clone(), index.name.clone()));
                    found.indexes.extend(self.attached_indexes(&table, index));
                }
                None => match self.catalog.unfinished_index(schema, name) {
                    Some(table) => found.indexes.push((table, name.into())),
                    None if self.catalog.relation(schema, name).is_some() => {
                        let message = format!("\"{name}\" is not an index");
                        return Err(DbError::postgres("42809", message));
                    }
                    None => return Ok(false),
                },
            },
            ast::ObjectType::Sequence => match self.catalog.sequence(schema, name) {
                Some(sequence) => found.sequences.push(sequence),
                None => return Ok(false),
            },
            _ => match self.catalog.enum_type(schema, name) {
                Some(labels) => found.enums.push(labels),
                None => match self.catalog.relation(schema, name) {
                    Some(Relation::Table(table)) if table.is_type => found.tables.push(table),
                    _ if self.catalog.domain(schema, name).is_some() => {
                        return unsupported("dropping a domain", self.begin);
                    }
                    _ => return Ok(false),
                },
            },
        }
        Ok(true)
    }

    fn truncate(&mut self, truncate: &ast::Truncate) -> Result<BoundStatement, DbError> {
        let ast::Truncate {
            table_names,
            partitions,
            table: _,
            if_exists,
            identity,
            cascade,
            on_cluster,
        } = truncate;
        let at = self.begin;
        reject_if(
            partitions.is_some() || on_cluster.is_some() || *if_exists,
            "this form of TRUNCATE",
            at,
        )?;
        let mut tables = Vec::with_capacity(table_names.len());
        for ast::TruncateTableTarget {
            name,
            only,
            has_asterisk: _,
        } in table_names
        {
            let table = self.existing_table(name)?;
            if *only && table.partitioned.is_some() {
                return Err(DbError::postgres(
                    "42809",
                    "cannot truncate only a partitioned table",
                ));
            }
            let has_children = super::inherit::descendants(self.catalog, &table).len() > 1;
            reject_if(
                *only && has_children,
                "TRUNCATE ONLY on a table with partitions or child tables",
                at,
            )?;
            reject_if(
                table.materialized.is_some(),
                "TRUNCATE of a materialized view",
                at,
            )?;
            tables.push(table);
        }
        let named = tables.len();
        if matches!(cascade, Some(ast::CascadeOption::Cascade)) {
            self.add_referencing_tables(&mut tables);
        }
        for table in &tables {
            self.depend_on_change(table, super::depend::Change::Truncate);
        }
        let ddl = Ddl::Truncate {
            cascaded: tables.len() - named,
            tables,
            restart_identity: matches!(identity, Some(ast::TruncateIdentityOption::Restart)),
        };
        Ok(bound_ddl(ddl, "TRUNCATE TABLE"))
    }

    /// Appends the tables that reference the given ones, directly or indirectly.
    fn add_referencing_tables(&self, tables: &mut Vec<Arc<Table>>) {
        loop {
            let members = tables
                .iter()
                .flat_map(|t| super::descendants(self.catalog, t));
            let ids: Vec<RelationId> = members.map(|table| table.id).collect();
            // A foreign key to a partitioned table references each of its partitions.
            let is_truncated = |id: RelationId| {
                ids.contains(&id)
                    || self.catalog.table(id).is_some_and(|parent| {
                        let mut partitions = super::descendants(self.catalog, &parent).into_iter();
                        parent.partitioned.is_some() && partitions.any(|t| ids.contains(&t.id))
                    })
            };
            let mut added = self.catalog.all_tables();
            added.retain(|table| {
                let mut keys = table.foreign_keys.iter();
                !ids.contains(&table.id) && keys.any(|key| is_truncated(key.parent))
            });
            if added.is_empty() {
                return;
            }
            tables.extend(added);
        }
    }

    /// Looks up a stored table by name.
    pub(super) fn existing_table(&self, name: &ast::ObjectName) -> Result<Arc<Table>, DbError> {
        let at = name_offset(name, self.begin);
        let (schema, bare) = self.split_name(name, at)?;
        match self.catalog.relation(schema.as_deref(), &bare) {
            Some(Relation::Table(table)) if table.view.is_none() && !table.is_type => Ok(table),
            Some(_) => Err(DbError::postgres(
                "42809",
                format!("\"{bare}\" is not a table"),
            )),
            None => {
                if let Some(schema) = &schema {
                    self.require_schema(schema)?;
                }
                Err(undefined_relation(schema.as_deref(), &bare).at(at))
            }
        }
    }
}

/// The objects that a `DROP` statement names.
#[derive(Default)]
struct DropTargets {
    tables: Vec<Arc<Table>>,
    indexes: Vec<(Arc<Table>, Arc<str>)>,
    sequences: Vec<Arc<Sequence>>,
    enums: Vec<Arc<EnumType>>,
}

/// Parses the integer value of an option.
fn integer_option(tree: &ast::Expr, at: usize) -> Result<i64, DbError> {
    let text = tree.to_string();
    match text.replace(' ', "").parse() {
        Ok(n) => Ok(n),
        Err(_) => unsupported(format!("{text} as a number"), at),
    }
}

/// Returns the column name of an index element that is a plain column.
pub(super) fn plain_column(column: &ast::IndexColumn) -> Option<String> {
    match &column.column.expr {
        ast::Expr::Identifier(name) => Some(ident(name)),
        _ => None,
    }
}
