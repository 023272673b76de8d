//! Binds the statements of [`crate::parse::schema`], and `CREATE EXTENSION`.

use std::sync::Arc;

use rowlock_model::{DbError, Value};
use sqlparser::ast;

use super::ddl::bound_ddl;
use super::from::{name_offset, undefined_relation};
use super::operator::Candidate;
use super::table::NewTable;
use super::{Binder, BoundStatement, functions, ident, reject_if, unsupported};
use crate::nesting::with_room;
use crate::parse::control::{RelationName, TableLockMode};
use crate::parse::schema::{Annotation, SchemaStatement};
use crate::plan::catalog::{
    Domain, Index, Materialized, Relation, ReplicaIdentity, Sequence, Table, View,
};
use crate::plan::ddl::Ddl;
use crate::plan::expr::{Expr, HostFunction};
use crate::plan::unmodeled::{ObjectKind, Unmodeled};
use crate::plan::{PlanKind, qualified, walk};

/// The extensions that add nothing that the simulator would mistake for a missing object.
const MODELED_EXTENSIONS: [&str; 4] = ["plpgsql", "pgrowlocks", "btree_gist", "btree_gin"];

/// Other extensions that are distributed with PostgreSQL (manual, appendix F) or widely installed.
/// They have no effect until a statement uses one of their objects.
/// All their types are [listed](crate::plan::types::extension), so any other type name is an error.
const KNOWN_EXTENSIONS: &str = "amcheck bloom citext cube dblink earthdistance file_fdw \
    fuzzystrmatch hstore intarray isn lo ltree moddatetime pg_buffercache pg_prewarm \
    pg_stat_statements pg_trgm pgcrypto pgstattuple postgis postgres_fdw seg tablefunc \
    tsm_system_rows unaccent uuid-ossp vector";

fn is_known_extension(name: &str) -> bool {
    KNOWN_EXTENSIONS.split(' ').any(|known| known == name)
}

fn not_a(name: &RelationName, kind: &str) -> DbError {
    DbError::postgres("42809", format!("\"{}\" is not {kind}", name.name))
}

fn missing(name: &RelationName) -> DbError {
    undefined_relation(name.schema.as_deref(), &name.name)
}

/// Returns the plan that only reports a relation that `IF EXISTS` did not find.
fn skipped(name: &RelationName) -> Ddl {
    Ddl::DropTables {
        tables: Vec::new(),
        missing: vec![format!("relation \"{}\"", name.name).into()],
        cascade: false,
    }
}

impl Binder<'_> {
    pub(super) fn schema_statement(
        &mut self,
        statement: &SchemaStatement,
    ) -> Result<BoundStatement, DbError> {
        let (ddl, tag) = match statement {
            SchemaStatement::CreateDomain(create) => (self.create_domain(create)?, "CREATE DOMAIN"),
            SchemaStatement::CreateMaterializedView(create) => {
                return self.create_materialized_view(create);
            }
            SchemaStatement::Refresh { name, populates } => {
                (self.refresh(name, *populates)?, "REFRESH MATERIALIZED VIEW")
            }
            SchemaStatement::RenameIndex {
                name,
                if_exists,
                to,
            } => match self.find_index(name)? {
                Some((table, at)) => {
                    let from = Arc::clone(&table.indexes[at].name);
                    let to = Arc::clone(to);
                    (Ddl::RenameIndex { table, from, to }, "ALTER INDEX")
                }
                None if *if_exists => (skipped(name), "ALTER INDEX"),
                None => return Err(missing(name)),
            },
            SchemaStatement::RenameSequence {
                name,
                if_exists,
                to,
            } => match self.catalog.relation(name.schema.as_deref(), &name.name) {
                Some(Relation::Sequence(old)) => {
                    (self.rename_sequence(&old, to)?, "ALTER SEQUENCE")
                }
                Some(_) => return Err(not_a(name, "a sequence")),
                None if *if_exists => (skipped(name), "ALTER SEQUENCE"),
                None => return Err(missing(name)),
            },
            SchemaStatement::RenameTrigger { name, table, to } => {
                (self.rename_trigger(name, table, to)?, "ALTER TRIGGER")
            }
            SchemaStatement::AttachIndex { parent, child } => {
                (self.attach_index(parent, child)?, "ALTER INDEX")
            }
            SchemaStatement::IndexStatistics {
                name,
                if_exists,
                column,
            } => (
                self.index_statistics(name, *if_exists, *column)?,
                "ALTER INDEX",
            ),
            SchemaStatement::OwnSequence { name, owner } => {
                (self.own_sequence(name, owner.as_ref())?, "ALTER SEQUENCE")
            }
            SchemaStatement::Annotate(annotation) => (self.annotate(annotation)?, annotation.tag),
            SchemaStatement::Unparsed(error) => return Err(error.clone()),
        };
        Ok(bound_ddl(ddl, tag))
    }

    /// Binds `CREATE EXTENSION`. The setup may name any extension, because it is known to run on
    /// the user's server.
    pub(super) fn create_extension(
        &self,
        create: &ast::CreateExtension,
    ) -> Result<BoundStatement, DbError> {
        let name = ident(&create.name);
        let schema = match &create.schema {
            Some(schema) => ident(schema).into(),
            None => self
                .catalog
                .creation_schema()
                .unwrap_or(qualified::PUBLIC.into()),
        };
        self.require_schema(&schema)?;
        let is_modeled = MODELED_EXTENSIONS.contains(&name.as_str());
        let description = format!("the extension {name}");
        let is_accepted = is_modeled || is_known_extension(&name) || self.catalog.is_loading();
        reject_if(!is_accepted, &description, self.begin)?;
        let mut steps = vec![Ddl::CreateExtension {
            name: name.as_str().into(),
            schema,
            if_not_exists: create.if_not_exists,
        }];
        if !is_modeled && !self.catalog.extension(&name) {
            let object = Unmodeled::new(ObjectKind::Extension, &name, &description, "extensions");
            steps.push(Ddl::AddUnmodeled(Arc::new(object)));
        }
        Ok(bound_ddl(Ddl::Group(steps), "CREATE EXTENSION"))
    }

    /// Returns whether an installed extension may have brought a type that the catalog lacks.
    pub(super) fn may_provide_unlisted_types(&self, extension: &str) -> bool {
        // With `CASCADE`, the server installs `cube` for `earthdistance`, but the simulator does not.
        !is_known_extension(extension)
            || (extension == "earthdistance" && !self.catalog.extension("cube"))
    }

    /// Returns the modeled overloads of a function, if its extension is installed in `schema`. For an
    /// unqualified name, the extension must be in a schema on the search path.
    pub(super) fn extension_function(
        &self,
        schema: Option<&str>,
        name: &str,
        at: usize,
    ) -> Result<Vec<Candidate>, DbError> {
        let Some((extension, overloads)) = functions::of_extension(name) else {
            return Ok(Vec::new());
        };
        if !self.catalog.has_extension_in(schema, extension) {
            return Ok(Vec::new());
        }
        // The search path would decide between the two functions.
        let has_namesake = !self.catalog.routines(schema, name).is_empty();
        let description = format!("a function {name} beside that of the extension {extension}");
        reject_if(has_namesake, &description, at)?;
        Ok(overloads)
    }

    fn create_domain(&mut self, create: &ast::CreateTable) -> Result<Ddl, DbError> {
        let at = name_offset(&create.name, self.begin);
        let (schema, name) = self.new_name(&create.name, at)?;
        let [definition] = &create.columns[..] else {
            return unsupported("this form of CREATE DOMAIN", at);
        };
        let mut new = NewTable::new(Table::named(&name));
        self.added_column(&mut new, definition)?;
        let Table {
            mut columns,
            mut checks,
            indexes,
            unmodeled,
            ..
        } = new.table;
        let column = columns.remove(0);
        if let Some(reason) = column
            .unmodeled
            .as_ref()
            .or(unmodeled.first().map(|o| &o.reason))
        {
            return unsupported(reason, at);
        }
        let is_plain = indexes.is_empty()
            && new.foreign_keys.is_empty()
            && new.sequences.is_empty()
            && column.generated.is_none()
            && column.domain.is_none();
        reject_if(!is_plain, "this form of CREATE DOMAIN", at)?;
        for check in &mut checks {
            if let Some(number) = check.name.strip_prefix(&format!("{name}_value_check")) {
                check.name = format!("{name}_check{number}").into();
            }
        }
        Ok(Ddl::CreateDomain(Arc::new(Domain {
            schema,
            name: name.into(),
            base: column.declared,
            default: column.default,
            not_null: column.not_null,
            checks,
        })))
    }

    fn create_materialized_view(
        &mut self,
        create: &ast::CreateTable,
    ) -> Result<BoundStatement, DbError> {
        let is_populated = !matches!(create.with_data, Some(ast::WithData { data: false, .. }));
        let create = ast::CreateTable {
            with_data: None,
            ..create.clone()
        };
        self.needs_rows = is_populated;
        self.defined_names = Some(Vec::new());
        let (mut kind, columns, tag) = self.create_table(&create)?;
        let (PlanKind::Ddl(ddl), Some(query)) = (&mut kind, create.query) else {
            return unsupported("this form of CREATE MATERIALIZED VIEW", self.begin);
        };
        if let Ddl::CreateTable { table, fill, .. } = &mut **ddl {
            let definition = View {
                text: self.text.into(),
                query: query.into(),
                names: self.defined_names.take().unwrap_or_default(),
                time_zone: self.catalog.time_zone(),
            };
            table.materialized = Some(Materialized {
                definition,
                is_populated,
            });
            fill.take_if(|_| !is_populated);
        }
        let tag = if is_populated {
            tag
        } else {
            "CREATE MATERIALIZED VIEW"
        };
        Ok((kind, columns, tag))
    }

    fn refresh(&mut self, name: &RelationName, populates: bool) -> Result<Ddl, DbError> {
        let table = self.find_relation(name).ok_or_else(|| missing(name))?;
        // The view's own indexes are not scanned, but its query is expanded if it runs.
        self.references
            .add(&table, TableLockMode::AccessExclusive, populates);
        let Some(materialized) = &table.materialized else {
            let message = format!("\"{}\" is not a materialized view", name.name);
            return Err(DbError::postgres("0A000", message));
        };
        self.depend_on_change(&table, super::depend::Change::Insert);
        let fill = if populates {
            Some(Box::new(
                self.view_query(table.id, &materialized.definition)?,
            ))
        } else {
            None
        };
        let width = fill
            .as_ref()
            .map_or(table.columns.len(), |query| query.columns.len());
        let changed = "a view whose tables changed after it was created";
        reject_if(width != table.columns.len(), changed, self.begin)?;
        Ok(Ddl::Refresh { table, fill })
    }

    /// Returns the table of an index and the position of the index in it.
    fn find_index(&self, name: &RelationName) -> Result<Option<(Arc<Table>, usize)>, DbError> {
        let schema = name.schema.as_deref();
        match self.catalog.relation(schema, &name.name) {
            Some(Relation::Index(_)) => Ok(self.catalog.index(schema, &name.name)),
            Some(_) => unsupported("ALTER INDEX on another kind of relation", name.position),
            None => match self.unmodeled_index(name) {
                Some(object) => unsupported(object, name.position),
                None => Ok(None),
            },
        }
    }

    fn unmodeled_index(&self, name: &RelationName) -> Option<Arc<Unmodeled>> {
        let tables = self.catalog.all_tables();
        let mut objects = tables.iter().flat_map(|table| &table.unmodeled);
        objects.find(|object| object.name == name.name).cloned()
    }

    fn index_statistics(
        &self,
        name: &RelationName,
        if_exists: bool,
        column: u16,
    ) -> Result<Ddl, DbError> {
        if self.unmodeled_index(name).is_some() && self.catalog.is_loading() {
            return Ok(Ddl::Group(Vec::new()));
        }
        let (table, at) = match self.find_index(name)? {
            Some(found) => found,
            None if if_exists => return Ok(skipped(name)),
            None => return Err(missing(name)),
        };
        let index = &table.indexes[at];
        let position = usize::from(column) - 1;
        let (kind, at) = match index.keys.get(position).map(|key| key.column) {
            Some(None) => {
                let relation = index.id;
                let mode = TableLockMode::ShareUpdateExclusive;
                return Ok(Ddl::Lock { relation, mode });
            }
            Some(Some(at)) => ("non-expression", at),
            None if let Some(at) = index.include.get(position - index.keys.len()) => {
                ("included", *at)
            }
            None => {
                let message = format!(
                    "column number {column} of relation \"{}\" does not exist",
                    index.name
                );
                return Err(DbError::postgres("42703", message));
            }
        };
        let message = format!(
            "cannot alter statistics on {kind} column \"{}\" of index \"{}\"",
            table.columns[at].name, index.name
        );
        Err(DbError::postgres("0A000", message))
    }

    fn attach_index(&self, parent: &RelationName, child: &RelationName) -> Result<Ddl, DbError> {
        if self.unmodeled_index(parent).is_some() && self.unmodeled_index(child).is_some() {
            return Ok(Ddl::Group(Vec::new()));
        }
        let (owner, parent_at) = self.find_index(parent)?.ok_or_else(|| missing(parent))?;
        let (table, at) = self.find_index(child)?.ok_or_else(|| missing(child))?;
        if owner.partitioned.is_none() {
            return Err(not_a(parent, "a partitioned table or index"));
        }
        let index = &table.indexes[at];
        let parent_index = &owner.indexes[parent_at];
        let is_rival =
            |other: &Index| other.parent == Some(parent_index.id) && other.id != index.id;
        let (code, detail) = if index.parent.is_some_and(|id| id != parent_index.id) {
            (
                "55000",
                format!(
                    "Index \"{}\" is already attached to another index.",
                    child.name
                ),
            )
        } else if table.partition.is_none() || table.parents != [owner.id] {
            (
                "55000",
                format!(
                    "Index \"{}\" is not an index on any partition of table \"{}\".",
                    child.name, owner.name
                ),
            )
        } else if table.indexes.iter().any(is_rival) {
            (
                "55000",
                format!(
                    "Another index is already attached for partition \"{}\".",
                    table.name
                ),
            )
        } else if !super::hierarchy::is_equivalent(&owner, parent_index, &table, index) {
            ("42P17", "The index definitions do not match.".to_owned())
        } else {
            return Ok(Ddl::AttachIndex {
                index: Arc::clone(&index.name),
                parent: Arc::clone(&parent_index.name),
                table,
            });
        };
        let message = format!(
            "cannot attach index \"{}\" as a partition of index \"{}\"",
            child.name, parent.name
        );
        Err(DbError::postgres(code, message).with_detail(detail))
    }

    /// Binds the renaming of a sequence. Defaults refer to it by name, so they change with it.
    pub(super) fn rename_sequence(&self, old: &Sequence, to: &str) -> Result<Ddl, DbError> {
        let names_it = |text: &str| {
            let (schema, name) = qualified::split(text);
            *name == *old.name && schema.is_none_or(|schema| *schema == *old.schema)
        };
        let mut tables = Vec::new();
        for table in self.catalog.all_tables() {
            let is_used = table.definition().is_some_and(|view| {
                with_room(true, || view.query.to_string()).contains(&*old.name)
            });
            reject_if(is_used, "renaming a sequence that a view uses", self.begin)?;
            let mut renamed = Table::clone(&table);
            for column in &mut renamed.columns {
                let Some(default) = &mut column.default else {
                    continue;
                };
                let mut is_changed = false;
                walk::expr(default, 0, &mut |e, _| {
                    if let Expr::Host {
                        function: HostFunction::NextVal,
                        args,
                    } = e
                        && let [Expr::Const(name)] = &mut args[..]
                        && name.as_str().is_some_and(names_it)
                    {
                        *name = Value::text(qualified::full_name(&old.schema, to));
                        is_changed = true;
                    }
                    true
                });
                if is_changed {
                    column.deparsed = Default::default();
                    column.sequence = column.sequence.as_ref().map(|_| to.into());
                }
            }
            if renamed != *table {
                tables.push(Arc::new(renamed));
            }
        }
        let sequence = Sequence {
            name: to.into(),
            ..old.clone()
        };
        Ok(Ddl::RenameSequence { sequence, tables })
    }

    fn own_sequence(
        &mut self,
        name: &RelationName,
        owner: Option<&(RelationName, Arc<str>)>,
    ) -> Result<Ddl, DbError> {
        let sequence = match self.catalog.relation(name.schema.as_deref(), &name.name) {
            Some(Relation::Sequence(sequence)) => sequence,
            Some(_) => return Err(not_a(name, "a sequence")),
            None => return Err(missing(name)),
        };
        let mut sequence = Sequence::clone(&sequence);
        sequence.owner = None;
        if let Some((table, column)) = owner {
            let table = self.find_relation(table).ok_or_else(|| missing(table))?;
            match table.column(column) {
                Some(column) => sequence.owner = Some((table.id, column)),
                None if table.is_unmodeled() => {}
                None => return Err(super::alter::undefined_column(column, &table)),
            }
        }
        Ok(Ddl::ReplaceSequence(sequence))
    }

    fn replica_identity(
        &self,
        name: &RelationName,
        identity: &ReplicaIdentity<Arc<str>>,
    ) -> Result<ReplicaIdentity, DbError> {
        let Some(table) = self.find_relation(name).filter(|t| t.view.is_none()) else {
            return unsupported("REPLICA IDENTITY of this kind of relation", name.position);
        };
        let wanted = match identity {
            ReplicaIdentity::Default => return Ok(ReplicaIdentity::Default),
            ReplicaIdentity::Full => return Ok(ReplicaIdentity::Full),
            ReplicaIdentity::Nothing => return Ok(ReplicaIdentity::Nothing),
            ReplicaIdentity::Index(wanted) => wanted,
        };
        let is_required = |at: usize| table.columns[at].not_null;
        let is_suitable = |index: &Index| {
            index.unique
                && !index.deferrable
                && index.predicate.is_none()
                && index.keys.iter().all(|k| k.column.is_some_and(is_required))
        };
        match table.indexes.iter().find(|index| index.name == *wanted) {
            Some(index) if is_suitable(index) => Ok(ReplicaIdentity::Index(index.id)),
            _ => unsupported("this index as a replica identity", name.position),
        }
    }

    fn annotate(&self, annotation: &Annotation) -> Result<Ddl, DbError> {
        let mut steps = Vec::new();
        if let Some(name) = &annotation.relation {
            let relation = match self.catalog.relation(name.schema.as_deref(), &name.name) {
                Some(Relation::Table(table)) => table.id,
                Some(Relation::Sequence(sequence)) => sequence.id,
                Some(_) => {
                    return unsupported("this statement on an index or system view", name.position);
                }
                None if annotation.if_exists => return Ok(skipped(name)),
                None => return Err(missing(name)),
            };
            let mode = annotation.mode;
            steps.push(Ddl::Lock { relation, mode });
            if let Some(identity) = &annotation.replica_identity {
                let identity = self.replica_identity(name, identity)?;
                steps.push(Ddl::SetReplicaIdentity(relation, identity));
            }
        }
        if let Some((target, text)) = &annotation.comment {
            steps.push(Ddl::CommentOn(target.clone(), text.clone()));
        }
        if let Some(role) = &annotation.owner {
            let relation = annotation.relation.as_ref();
            let table = relation.and_then(|name| self.find_relation(name));
            let named = annotation.routine.iter();
            let routines = named.flat_map(|r| self.catalog.routines(r.schema.as_deref(), &r.name));
            steps.push(Ddl::SetOwner {
                table,
                role: Arc::clone(role),
                routines: routines.collect(),
            });
        }
        Ok(Ddl::Group(steps))
    }
}
