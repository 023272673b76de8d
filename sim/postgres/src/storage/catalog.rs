//! The catalog: the committed schema and the uncommitted changes of open transactions.
//!
//! DDL holds `ACCESS EXCLUSIVE` locks on the objects that it changes, so two transactions never
//! change the same relation at the same time. A transaction's changes can therefore be kept as a
//! private list of edits, each of which replaces or removes a whole entry. A commit applies the
//! edits and a rollback discards them.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::stamp;
use rowlock_engine::world::{Digest, World};
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, PostgresVersion};
use rowlock_sql_postgres::parse::control::Privilege;
use rowlock_sql_postgres::plan::catalog::{
    self, Domain, EnumType, Relation, RelationId, Sequence, TEMPORARY, Table,
};
use rowlock_sql_postgres::plan::qualified::PUBLIC;
use rowlock_sql_postgres::plan::routine::{Routine, RoutineId};
use rowlock_sql_postgres::plan::types::composite::RowType;
use rowlock_sql_postgres::plan::types::zone::Zone;
use rowlock_sql_postgres::plan::types::{EnumId, Type};
use rowlock_sql_postgres::plan::unmodeled::{ObjectKind, Unmodeled};

use crate::{Object, RelId};

/// One version of the database schema.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Schema {
    /// The version of the server, which determines the built-in objects and the accepted syntax.
    pub(crate) server_version: PostgresVersion,
    /// The schemas other than `public`, with their OIDs.
    pub(crate) schemas: BTreeMap<Arc<str>, RelationId>,
    /// The search path for unqualified names. `None` means only `public`.
    pub(crate) path: Option<Arc<[Arc<str>]>>,
    /// The time zone of the session, in which the binder reads timestamps.
    pub(crate) time_zone: Zone,
    /// The tables.
    pub(crate) tables: BTreeMap<RelationId, Arc<Table>>,
    /// The sequences.
    pub(crate) sequences: BTreeMap<RelationId, Arc<Sequence>>,
    /// The enum types.
    pub(crate) enums: BTreeMap<EnumId, Arc<EnumType>>,
    /// The user-defined functions.
    pub(crate) routines: BTreeMap<RoutineId, Arc<Routine>>,
    /// The installed extensions, each with the schema of its objects.
    pub(crate) extensions: BTreeMap<Arc<str>, Arc<str>>,
    /// The roles other than the bootstrap superuser, each with its superuser flag.
    pub(crate) roles: BTreeMap<Arc<str>, bool>,
    /// The table privileges granted to roles.
    pub(crate) grants: BTreeSet<(RelationId, Arc<str>, Privilege)>,
    /// The domains.
    pub(crate) domains: Vec<Arc<Domain>>,
    /// The unmodeled objects that do not belong to a table.
    pub(crate) unmodeled: Vec<Arc<Unmodeled>>,
    /// The comments on objects other than tables and columns.
    pub(crate) comments: BTreeMap<ObjectAddress, Arc<str>>,
    /// Whether the setup is running.
    pub(crate) is_loading: bool,
}

/// The OID of a system catalog and the OID of an object in it.
pub(crate) type ObjectAddress = (u32, u32);

/// A single schema change.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Edit {
    /// Adds a schema with the given OID, or removes it if the OID is `None`.
    Namespace(Arc<str>, Option<RelationId>),
    /// Adds or replaces a table.
    Table(Arc<Table>),
    /// Renames an index of a table. No lock on the table protects the name, so it is not affected
    /// by replacing the table.
    IndexName(RelationId, RelationId, Arc<str>),
    /// Adds or replaces a sequence.
    Sequence(Arc<Sequence>),
    /// Adds an enum type.
    Enum(Arc<EnumType>),
    /// Adds or replaces a function.
    Routine(Arc<Routine>),
    /// Removes a function.
    DropRoutine(RoutineId),
    /// Installs an extension in a schema.
    Extension(Arc<str>, Arc<str>),
    /// Adds a role with the given superuser flag, or removes it if the flag is `None`.
    Role(Arc<str>, Option<bool>),
    /// Grants (`true`) or revokes (`false`) a table privilege.
    Grant(RelationId, Arc<str>, Privilege, bool),
    /// Adds a domain.
    Domain(Arc<Domain>),
    /// Adds (`true`) or removes (`false`) an unmodeled object.
    Unmodeled(Arc<Unmodeled>, bool),
    /// Marks the start (`true`) or the end (`false`) of the setup.
    Loading(bool),
    /// Removes a table or a sequence.
    Drop(RelationId),
    /// Removes an enum type.
    DropEnum(EnumId),
    /// Replaces the statistics of a table, if it exists.
    Statistics(RelationId, catalog::TableStats),
    /// Sets or removes the comment on an object other than a table or a column.
    Comment(ObjectAddress, Option<Arc<str>>),
}

/// The uncommitted schema changes of one transaction.
#[derive(Clone, Debug)]
struct Overlay {
    /// The edits, each with the transaction nesting level that made it.
    edits: Vec<(u8, Edit)>,
    /// The committed schema with the edits applied.
    view: Rc<Schema>,
    stamp: u64,
}

/// The committed schema and the uncommitted changes of each open transaction.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    committed: Rc<Schema>,
    /// Identifies the content of `committed`. Equal stamps imply equal content, even across undo.
    stamp: u64,
    /// The hash of `committed`, computed on demand.
    content: Rc<OnceCell<u128>>,
    overlays: BTreeMap<SessionId, Overlay>,
    /// The next OID to assign, relative to [`FIRST_ID`].
    next: u32,
    /// The number of committed changes to each catalog row that is updated without a lock.
    changes: BTreeMap<CatalogRow, u32>,
}

/// A system catalog row that statements update without first locking its object. A second updater
/// waits for the first and fails if the first commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum CatalogRow {
    /// The `pg_proc` row of a function.
    Routine(RoutineId),
    /// The privileges of a table in `pg_class`.
    Privileges(RelationId),
}

impl Edit {
    /// Returns the catalog row that this edit changes, if no lock protects it.
    fn row(&self) -> Option<CatalogRow> {
        match self {
            Edit::Routine(routine) => Some(CatalogRow::Routine(routine.id)),
            Edit::DropRoutine(id) => Some(CatalogRow::Routine(*id)),
            Edit::Grant(table, ..) => Some(CatalogRow::Privileges(*table)),
            _ => None,
        }
    }
}

/// The first OID of user-defined objects (`FirstNormalObjectId`).
pub(crate) const FIRST_ID: u32 = 16_384;

/// Returns the name of a session's temporary schema.
pub(crate) fn temporary_schema(session: SessionId) -> String {
    format!("{TEMPORARY}_{}", session.0)
}

impl Schema {
    fn apply(&mut self, edit: &Edit) {
        match edit {
            Edit::Namespace(name, Some(id)) => {
                self.schemas.insert(Arc::clone(name), *id);
            }
            Edit::Namespace(name, None) => {
                self.schemas.remove(name);
                self.domains.retain(|domain| domain.schema != *name);
            }
            Edit::Table(table) => {
                let old = self.tables.insert(table.id, Arc::clone(table));
                for index in old.iter().flat_map(|old| &old.indexes) {
                    self.name_index(table.id, index.id, &index.name);
                }
            }
            Edit::IndexName(table, index, name) => self.name_index(*table, *index, name),
            Edit::Sequence(sequence) => {
                self.sequences.insert(sequence.id, Arc::clone(sequence));
            }
            Edit::Enum(labels) => {
                self.enums.insert(labels.id, Arc::clone(labels));
            }
            Edit::Routine(routine) => {
                self.routines.insert(routine.id, Arc::clone(routine));
            }
            Edit::DropRoutine(id) => {
                self.routines.remove(id);
            }
            Edit::Extension(name, schema) => {
                self.extensions.insert(Arc::clone(name), Arc::clone(schema));
            }
            Edit::Role(name, Some(superuser)) => {
                self.roles.insert(Arc::clone(name), *superuser);
            }
            Edit::Role(name, None) => {
                self.roles.remove(name);
            }
            Edit::Grant(table, role, privilege, true) => {
                self.grants.insert((*table, Arc::clone(role), *privilege));
            }
            Edit::Grant(table, role, privilege, false) => {
                self.grants.remove(&(*table, Arc::clone(role), *privilege));
            }
            Edit::Domain(domain) => self.domains.push(Arc::clone(domain)),
            Edit::Unmodeled(object, true) => self.unmodeled.push(Arc::clone(object)),
            Edit::Unmodeled(object, false) => {
                if let Some(at) = self.unmodeled.iter().position(|o| o == object) {
                    self.unmodeled.remove(at);
                }
            }
            Edit::Comment(object, Some(text)) => {
                self.comments.insert(*object, Arc::clone(text));
            }
            Edit::Comment(object, None) => {
                self.comments.remove(object);
            }
            Edit::Loading(is_loading) => self.is_loading = *is_loading,
            Edit::Drop(id) => {
                self.grants.retain(|(table, ..)| table != id);
                self.tables.remove(id);
                self.sequences.remove(id);
            }
            Edit::DropEnum(id) => {
                self.enums.remove(id);
            }
            Edit::Statistics(id, stats) => {
                if let Some(table) = self.tables.get_mut(id) {
                    Arc::make_mut(table).stats = Some(stats.clone());
                }
            }
        }
    }

    fn name_index(&mut self, table: RelId, index: RelId, name: &Arc<str>) {
        if let Some(table) = self.tables.get_mut(&table)
            && let Some(at) = table
                .indexes
                .iter()
                .position(|i| i.id == index && i.name != *name)
        {
            Arc::make_mut(table).indexes[at].name = Arc::clone(name);
        }
    }

    /// Returns the name of a table, index or sequence.
    pub(crate) fn name(&self, id: RelId) -> Option<Arc<str>> {
        if let Some(table) = self.tables.get(&id) {
            return Some(Arc::clone(&table.name));
        }
        if let Some(sequence) = self.sequences.get(&id) {
            return Some(Arc::clone(&sequence.name));
        }
        let mut indexes = self.tables.values().flat_map(|t| &t.indexes);
        indexes
            .find(|index| index.id == id)
            .map(|index| Arc::clone(&index.name))
            .or_else(|| crate::exec::view_name(id))
    }

    /// Returns the OID of a table, index or sequence.
    pub(crate) fn id(&self, schema: Option<&str>, name: &str) -> Option<RelId> {
        use catalog::Catalog as _;
        match self.user_relation(schema, name) {
            Some(Relation::Table(table)) => Some(table.id),
            Some(Relation::Sequence(sequence)) => Some(sequence.id),
            Some(Relation::Index(id)) => Some(id),
            Some(Relation::Virtual(_)) | None => {
                self.unfinished_index(schema, name).map(|table| table.id)
            }
        }
    }

    /// Returns whether an enum type or a table's row type has this name.
    pub(crate) fn has_type(&self, schema: &str, name: &str) -> bool {
        use catalog::Catalog as _;
        let mut tables = self.tables.values();
        self.enum_type(Some(schema), name).is_some()
            || self.domain(Some(schema), name).is_some()
            || tables.any(|table| &*table.name == name && &*table.schema == schema)
    }

    /// Returns the session's temporary schema, which leads the search path once it exists.
    fn own_temporary_schema(&self) -> Option<&str> {
        let first = self.path.as_deref()?.first()?;
        first.starts_with(TEMPORARY).then_some(&**first)
    }

    /// Calls `find` on the given schema, or on each schema of the search path until it returns a
    /// match.
    fn search_schemas<T>(
        &self,
        schema: Option<&str>,
        mut find: impl FnMut(&str) -> Option<T>,
    ) -> Option<T> {
        match (schema, &self.path) {
            (Some(TEMPORARY), _) => find(self.own_temporary_schema()?),
            (Some(schema), _) => find(schema),
            (None, None) => find(PUBLIC),
            (None, Some(path)) => path.iter().find_map(|schema| find(schema)),
        }
    }

    /// Resolves a name in `SET CONSTRAINTS`, which means the constraints in the first schema of the
    /// search path that has any. Returns their name and those of their copies in partitions.
    pub(crate) fn constraints_to_set(
        &self,
        name: &Arc<str>,
        defers: bool,
    ) -> Result<Vec<Arc<str>>, DbError> {
        // Whether each constraint with this name is deferrable.
        let named = |table: &Table| -> Vec<bool> {
            let keys = table.foreign_keys.iter().map(|k| (&k.name, k.deferrable));
            let unique = table.indexes.iter().filter(|i| i.constraint);
            let triggers = table.triggers.iter().filter(|t| t.is_constraint);
            let checks = table.checks.iter().map(|c| &c.name);
            let immediate = checks.chain(table.exclusions.iter().map(|e| &e.name));
            keys.chain(unique.map(|i| (&i.name, i.deferrable)))
                .chain(triggers.map(|t| (&t.name, t.deferrable)))
                .chain(immediate.map(|name| (name, false)))
                .filter_map(|(constraint, deferrable)| (constraint == name).then_some(deferrable))
                .collect()
        };
        let owners = self.search_schemas(None, |schema| {
            let tables = self.tables.values().filter(|t| *t.schema == *schema);
            let owners: Vec<_> = tables.filter(|t| !named(t).is_empty()).collect();
            (!owners.is_empty()).then_some(owners)
        });
        let mut unmodeled = self.tables.values().flat_map(|table| &table.unmodeled);
        if let Some(object) = unmodeled.find(|object| {
            matches!(object.kind, ObjectKind::Constraint | ObjectKind::Trigger)
                && (object.name == *name || (object.name.is_empty() && owners.is_none()))
        }) {
            return Err(DbError::unsupported(object, None));
        }
        let owners = owners.ok_or_else(|| crate::errors::undefined_constraint(name))?;
        if defers && owners.iter().any(|table| named(table).contains(&false)) {
            return Err(crate::errors::constraint_not_deferrable(name));
        }
        let members: Vec<_> = owners.iter().flat_map(|t| self.inheritors(t)).collect();
        // A session records the mode of a constraint under its name alone.
        let mut others = self
            .tables
            .values()
            .filter(|t| members.iter().all(|m| m.id != t.id));
        if others.any(|table| named(table).contains(&true)) {
            let feature = "SET CONSTRAINTS for a name that several schemas use";
            return Err(DbError::unsupported(feature, None));
        }
        let mut names = vec![Arc::clone(name)];
        let mut ids = Vec::new();
        for index in members.iter().flat_map(|member| &member.indexes) {
            if index.name == *name || index.parent.is_some_and(|id| ids.contains(&id)) {
                ids.push(index.id);
                names.push(Arc::clone(&index.name));
            }
        }
        Ok(names)
    }

    /// Looks up a user-defined relation.
    fn user_relation(&self, schema: Option<&str>, name: &str) -> Option<Relation> {
        use catalog::Catalog as _;
        self.search_schemas(schema, |schema| {
            let mut tables = self.tables.values();
            if let Some(table) = tables.find(|t| &*t.name == name && &*t.schema == schema) {
                return Some(Relation::Table(Arc::clone(table)));
            }
            if let Some(sequence) = self.sequence(Some(schema), name) {
                return Some(Relation::Sequence(sequence));
            }
            let (table, at) = self.index(Some(schema), name)?;
            Some(Relation::Index(table.indexes[at].id))
        })
    }

    /// Looks up a relation by a name that may be schema-qualified.
    pub(crate) fn resolve_relation(&self, text: &str) -> Option<Relation> {
        let (schema, name) = rowlock_sql_postgres::plan::qualified::split(text);
        catalog::Catalog::relation(self, schema.as_deref(), &name)
    }

    /// Returns the short name of a type, as drivers report it. An array is named after its element
    /// type, as in `int4[]`.
    pub(crate) fn type_name(&self, ty: Type) -> Arc<str> {
        match ty {
            Type::Array(element) => format!("{}[]", self.type_name(*element)).into(),
            Type::Enum(id) => self
                .enums
                .get(&id)
                .map_or_else(|| "enum".into(), |e| Arc::clone(&e.name)),
            other => other.internal_name().into(),
        }
    }

    /// Returns whether any foreign key references the table. Called for every row that is written.
    pub(crate) fn has_referencing_keys(&self, parent: RelId) -> bool {
        let refers = |key: &catalog::ForeignKey| key.parent == parent && !key.inherited;
        let mut tables = self.tables.values();
        tables.any(|table| table.foreign_keys.iter().any(refers))
    }

    /// Returns the foreign keys that reference a table, with their referencing tables. Keys
    /// inherited from a partitioned table are omitted.
    pub(crate) fn references(
        &self,
        parent: RelId,
    ) -> impl Iterator<Item = (&Arc<Table>, &catalog::ForeignKey)> {
        self.tables.values().flat_map(move |table| {
            table
                .foreign_keys
                .iter()
                .filter(move |key| key.parent == parent && !key.inherited)
                .map(move |key| (table, key))
        })
    }

    /// Like [`references`](Self::references), but includes the keys that reference a table of which
    /// this one is a partition.
    pub(crate) fn references_to_partition(
        &self,
        table: RelId,
    ) -> Vec<(&Arc<Table>, &catalog::ForeignKey)> {
        let parent = |id: &RelId| {
            let partition = self.tables.get(id).filter(|t| t.partition.is_some())?;
            partition.parents.first().copied()
        };
        let tables = std::iter::successors(Some(table), parent);
        tables.flat_map(|id| self.references(id)).collect()
    }

    /// Returns a table and its descendants in the order in which utility statements lock them: level
    /// by level, and the children of each table in the order of their creation.
    pub(crate) fn inheritors(&self, table: &Arc<Table>) -> Vec<Arc<Table>> {
        let mut all = vec![Arc::clone(table)];
        let mut next = 0;
        while let Some(parent) = all.get(next).map(|table| table.id) {
            for child in self.tables.values().filter(|t| t.parents.contains(&parent)) {
                if all.iter().all(|known| known.id != child.id) {
                    all.push(Arc::clone(child));
                }
            }
            next += 1;
        }
        all
    }

    /// Returns the views and materialized views that name a relation, in the order of their creation.
    /// With a `column`, only those that use it count. Views that are not modeled are left out.
    pub(crate) fn dependent_views(
        &self,
        relation: RelId,
        column: Option<usize>,
    ) -> Vec<Arc<Table>> {
        let depends = |table: &&Arc<Table>| {
            let view = table.definition().filter(|_| !table.is_unmodeled());
            view.is_some_and(|view| view.depends_on(relation, column))
        };
        self.tables.values().filter(depends).cloned().collect()
    }

    /// Returns a view that is not modeled and may name one of `relations`, but is not among them.
    pub(crate) fn unmodeled_dependent(&self, relations: &[RelId]) -> Option<&Arc<Unmodeled>> {
        let may_name = |view: &Table, relation: RelId| {
            let mut objects = view.unmodeled.iter();
            // A view keeps the definition that it had before an unmodeled change.
            let former = view.definition();
            objects.any(|object| object.sources.contains(&relation))
                || former.is_some_and(|former| former.depends_on(relation, None))
        };
        let others = self.tables.values();
        let others = others.filter(|table| !relations.contains(&table.id));
        let mut views = others.filter(|view| relations.iter().any(|id| may_name(view, *id)));
        views.find_map(|view| view.unmodeled_relation())
    }

    /// Returns `views` and all views that depend on them, in the order in which `DROP .. CASCADE`
    /// reaches them: depth first, and the newest first (`findDependentObjects`).
    pub(crate) fn with_dependent_views(&self, mut views: Vec<Arc<Table>>) -> Vec<Arc<Table>> {
        let mut all: Vec<Arc<Table>> = Vec::new();
        while let Some(view) = views.pop() {
            if all.iter().all(|known| known.id != view.id) {
                views.extend(self.dependent_views(view.id, None));
                all.push(view);
            }
        }
        all
    }

    /// Returns the other views that are dropped with `tables`.
    pub(crate) fn views_dropped_with(&self, tables: &[Arc<Table>]) -> Vec<Arc<Table>> {
        let direct = tables.iter().rev();
        let direct = direct.flat_map(|table| self.dependent_views(table.id, None));
        let mut views = self.with_dependent_views(direct.collect());
        views.retain(|view| tables.iter().all(|table| table.id != view.id));
        views
    }
}

impl catalog::Catalog for Schema {
    fn time_zone(&self) -> Zone {
        self.time_zone
    }

    fn server_version(&self) -> PostgresVersion {
        self.server_version
    }

    fn row_type_owner(&self, row: RowType) -> Option<RelationId> {
        // A row type does not record its schema, so a table on the search path takes precedence.
        let visible = match self.user_relation(None, row.name()) {
            Some(Relation::Table(table)) => Some(table),
            _ => None,
        };
        let mut tables = visible.iter().chain(self.tables.values());
        let owner = tables.find(|table| &*table.name == row.name() && table.row_type() == row);
        owner.map(|table| table.id)
    }

    fn is_referenced(&self, id: RelationId) -> bool {
        self.references(id).next().is_some()
    }

    fn children(&self, id: RelationId) -> Vec<Arc<Table>> {
        let tables = self.tables.values().filter(|t| t.parents.contains(&id));
        let mut found: Vec<Arc<Table>> = tables.map(Arc::clone).collect();
        found.sort_by(|a, b| match (&a.partition, &b.partition) {
            (Some(a), Some(b)) => a.scan_order(b),
            _ => a.id.cmp(&b.id),
        });
        found
    }

    fn has_schema(&self, name: &str) -> bool {
        name == PUBLIC || self.schemas.contains_key(name)
    }

    fn has_temporary_schema(&self) -> bool {
        self.own_temporary_schema().is_some()
    }

    fn creation_schema(&self) -> Option<Arc<str>> {
        self.search_schemas(None, |schema| {
            // The temporary schema leads the search path for lookups only, not for creation.
            (self.has_schema(schema) && !schema.starts_with(TEMPORARY)).then(|| schema.into())
        })
    }

    fn routines(&self, schema: Option<&str>, name: &str) -> Vec<Arc<Routine>> {
        let mut found: Vec<Arc<Routine>> = Vec::new();
        // A function later in the path is hidden only by one with the same argument types.
        let is_qualified = schema.is_some();
        self.search_schemas(schema, |schema| {
            // The temporary schema is never searched for functions.
            if !is_qualified && schema.starts_with(TEMPORARY) {
                return None;
            }
            let routines = self.routines.values();
            let named = routines.filter(|r| &*r.name == name && &*r.schema == schema);
            for routine in named {
                if found
                    .iter()
                    .all(|existing| !existing.has_same_arg_types(routine))
                {
                    found.push(Arc::clone(routine));
                }
            }
            None::<()>
        });
        found
    }

    fn routine(&self, id: RoutineId) -> Option<Arc<Routine>> {
        self.routines.get(&id).map(Arc::clone)
    }

    fn all_tables(&self) -> Vec<Arc<Table>> {
        self.tables.values().map(Arc::clone).collect()
    }

    fn domains(&self) -> &[Arc<Domain>] {
        &self.domains
    }

    fn domain(&self, schema: Option<&str>, name: &str) -> Option<Arc<Domain>> {
        self.search_schemas(schema, |schema| {
            let mut domains = self.domains.iter();
            let found = domains.find(|d| &*d.name == name && &*d.schema == schema);
            found.map(Arc::clone)
        })
    }

    fn unmodeled(&self) -> &[Arc<Unmodeled>] {
        &self.unmodeled
    }

    fn is_loading(&self) -> bool {
        self.is_loading
    }

    fn extension(&self, name: &str) -> bool {
        self.extensions.contains_key(name)
    }

    fn extension_schema(&self, name: &str) -> Option<Arc<str>> {
        self.extensions.get(name).map(Arc::clone)
    }

    fn has_extension_in(&self, schema: Option<&str>, name: &str) -> bool {
        let home = self.extensions.get(name);
        home.is_some_and(|home| self.searches(schema, home))
    }

    fn searches(&self, schema: Option<&str>, home: &str) -> bool {
        let found = self.search_schemas(schema, |schema| (schema == home).then_some(()));
        found.is_some() || (schema.is_none() && home == "pg_catalog")
    }

    fn relation(&self, schema: Option<&str>, name: &str) -> Option<Relation> {
        if matches!(schema, None | Some("pg_catalog"))
            && let Some(view) = crate::exec::view(name, self.server_version)
        {
            return Some(Relation::Virtual(view));
        }
        if schema == Some("information_schema") {
            let view =
                crate::exec::view(&format!("information_schema.{name}"), self.server_version)?;
            return Some(Relation::Virtual(view));
        }
        self.user_relation(schema, name)
    }

    fn table(&self, id: RelationId) -> Option<Arc<Table>> {
        self.tables.get(&id).map(Arc::clone)
    }

    fn index(&self, schema: Option<&str>, name: &str) -> Option<(Arc<Table>, usize)> {
        self.search_schemas(schema, |schema| {
            let mut tables = self.tables.values().filter(|t| &*t.schema == schema);
            tables.find_map(|table| {
                let at = table.indexes.iter().position(|i| &*i.name == name)?;
                Some((Arc::clone(table), at))
            })
        })
    }

    fn unfinished_index(&self, schema: Option<&str>, name: &str) -> Option<Arc<Table>> {
        self.search_schemas(schema, |schema| {
            let mut tables = self.tables.values().filter(|t| &*t.schema == schema);
            let found = tables.find(|t| t.unfinished_indexes.iter().any(|n| &**n == name));
            found.map(Arc::clone)
        })
    }

    fn sequence(&self, schema: Option<&str>, name: &str) -> Option<Arc<Sequence>> {
        self.search_schemas(schema, |schema| {
            let mut sequences = self.sequences.values();
            let found = sequences.find(|s| &*s.name == name && &*s.schema == schema);
            found.map(Arc::clone)
        })
    }

    fn enum_type(&self, schema: Option<&str>, name: &str) -> Option<Arc<EnumType>> {
        self.search_schemas(schema, |schema| {
            let mut enums = self.enums.values();
            let found = enums.find(|e| &*e.name == name && &*e.schema == schema);
            found.map(Arc::clone)
        })
    }

    fn enum_by_id(&self, id: EnumId) -> Option<Arc<EnumType>> {
        self.enums.get(&id).map(Arc::clone)
    }
}

impl Catalog {
    /// Returns the catalog of an empty database.
    pub(crate) fn new(server_version: PostgresVersion) -> Catalog {
        let committed = Rc::new(Schema {
            server_version,
            ..Schema::default()
        });
        Catalog {
            committed,
            ..Catalog::default()
        }
    }

    /// Returns the schema that a session sees and a stamp that identifies its content.
    #[inline]
    pub(crate) fn view(&self, session: Option<SessionId>) -> (&Rc<Schema>, u64) {
        if !self.overlays.is_empty()
            && let Some(overlay) = session.and_then(|s| self.overlays.get(&s))
        {
            return (&overlay.view, overlay.stamp);
        }
        (&self.committed, self.stamp)
    }

    /// Allocates an OID for a new object.
    pub(crate) fn new_id(&mut self) -> RelationId {
        self.next += 1;
        RelationId(FIRST_ID + self.next - 1)
    }

    /// Applies a change that only `session` sees until its transaction commits.
    pub(crate) fn edit(&mut self, session: SessionId, level: u8, edit: Edit) {
        let overlay = self.overlays.entry(session).or_insert_with(|| Overlay {
            edits: Vec::new(),
            view: Rc::clone(&self.committed),
            stamp: 0,
        });
        Rc::make_mut(&mut overlay.view).apply(&edit);
        overlay.edits.push((level, edit));
        overlay.stamp = stamp::fresh();
    }

    /// Returns another session whose open transaction has created an object with this name.
    pub(crate) fn concurrent_creator(
        &self,
        name: &NewName<'_>,
        session: SessionId,
    ) -> Option<SessionId> {
        let named = |schema: &Schema| schema.existing_object(name);
        let existing = named(&self.committed);
        let mut others = self.overlays.iter().filter(|(other, overlay)| {
            let made = named(&overlay.view);
            **other != session && made.is_some() && made != existing
        });
        others.next().map(|(other, _)| *other)
    }

    /// Returns the number of committed changes to a catalog row.
    pub(crate) fn change_count(&self, row: CatalogRow) -> u32 {
        self.changes.get(&row).copied().unwrap_or(0)
    }

    /// Returns another session whose open transaction has changed the catalog row.
    pub(crate) fn concurrent_updater(
        &self,
        row: CatalogRow,
        session: SessionId,
    ) -> Option<SessionId> {
        let changes = |overlay: &Overlay| overlay.edits.iter().any(|(_, e)| e.row() == Some(row));
        let mut others = self.overlays.iter();
        let found = others.find(|(other, overlay)| **other != session && changes(overlay));
        found.map(|(other, _)| *other)
    }

    /// Returns whether the session's open transaction has changed the schema.
    #[inline]
    pub(crate) fn has_edits(&self, session: SessionId) -> bool {
        !self.overlays.is_empty() && self.overlays.contains_key(&session)
    }

    /// Returns the schemas of the other sessions whose open transactions have changed it.
    pub(crate) fn foreign_views(&self, session: SessionId) -> impl Iterator<Item = &Schema> {
        let others = self
            .overlays
            .iter()
            .filter(move |(other, _)| **other != session);
        others.map(|(_, overlay)| &*overlay.view)
    }

    /// Transfers the uncommitted schema changes of one session to another.
    pub(crate) fn transfer_edits(&mut self, from: SessionId, to: SessionId) {
        if let Some(overlay) = self.overlays.remove(&from) {
            self.overlays.insert(to, overlay);
        }
    }

    /// Commits the session's schema changes.
    pub(crate) fn commit(&mut self, session: SessionId) {
        let Some(overlay) = self.overlays.remove(&session) else {
            return;
        };
        let committed = Rc::make_mut(&mut self.committed);
        for (_, edit) in &overlay.edits {
            committed.apply(edit);
            if let Some(row) = edit.row() {
                *self.changes.entry(row).or_default() += 1;
            }
        }
        for labels in committed.enums.values_mut() {
            if !labels.uncommitted.is_empty() {
                Arc::make_mut(labels).uncommitted.clear();
            }
        }
        self.committed_changed();
    }

    /// Applies a non-transactional change that all sessions see immediately.
    pub(crate) fn publish(&mut self, edit: &Edit) {
        Rc::make_mut(&mut self.committed).apply(edit);
        self.committed_changed();
    }

    /// Returns a hash of the committed schema. Unlike the stamp, it is the same for equal content
    /// and can be part of a fingerprint.
    pub(crate) fn content_hash(&self) -> u64 {
        self.content_digest() as u64
    }

    /// Expressions do not implement `Hash`, so this hashes the `Debug` output, once per schema.
    fn content_digest(&self) -> u128 {
        *self.content.get_or_init(|| {
            let mut digest = Digest::new(0);
            format!("{:?}", self.committed).hash(&mut digest);
            digest.finish128()
        })
    }

    fn committed_changed(&mut self) {
        self.content = Rc::default();
        self.stamp = stamp::fresh();
        let committed = Rc::clone(&self.committed);
        for other in self.overlays.values_mut() {
            other.rebuild(&committed);
        }
    }

    /// Rolls back the session's schema changes at `level` and deeper.
    pub(crate) fn rollback(&mut self, session: SessionId, level: u8) {
        let Some(overlay) = self.overlays.get_mut(&session) else {
            return;
        };
        overlay.edits.retain(|(at, _)| *at < level);
        if overlay.edits.is_empty() {
            self.overlays.remove(&session);
        } else {
            let committed = Rc::clone(&self.committed);
            overlay.rebuild(&committed);
        }
    }

    /// Merges the changes of the savepoint at `level` into its parent.
    pub(crate) fn release(&mut self, session: SessionId, level: u8) {
        if let Some(overlay) = self.overlays.get_mut(&session) {
            for (at, _) in &mut overlay.edits {
                *at = (*at).min(level - 1);
            }
        }
    }

    /// Returns the number of OIDs that have been assigned to user objects.
    pub(crate) fn assigned_oids(&self) -> u32 {
        self.next
    }

    /// Returns whether any session has uncommitted schema changes.
    pub(crate) fn references_sessions(&self) -> bool {
        !self.overlays.is_empty()
    }

    /// Adds the whole catalog to `digest`.
    pub fn digest(&self, world: &World<Object>, digest: &mut Digest) {
        digest.wide(self.content_digest());
        for (session, overlay) in &self.overlays {
            session.hash(digest);
            format!("{:?}", overlay.edits).hash(digest);
        }
        self.changes.hash(digest);
        // The OID counter is observable only by programs that read OIDs.
        if world.is_exact() {
            self.next.hash(digest);
        }
    }
}

/// The name of an object that is about to be created.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NewName<'a> {
    /// The schema and name of a relation.
    Relation(&'a str, &'a str),
    /// The schema and name of a type, including the row type of a table.
    Type(&'a str, &'a str),
    /// The name of a schema.
    Namespace(&'a str),
    /// The name and argument types of a function.
    Routine(&'a Routine),
}

impl Schema {
    /// Returns the OID of the existing object with this name.
    pub(crate) fn existing_object(&self, name: &NewName<'_>) -> Option<RelationId> {
        use catalog::Catalog as _;
        match *name {
            NewName::Relation(schema, name) => self.id(Some(schema), name),
            NewName::Type(schema, name) => self.id(Some(schema), name).or_else(|| {
                let labels = self.enum_type(Some(schema), name);
                labels.map(|labels| RelationId(labels.id.0))
            }),
            NewName::Namespace(name) => self.schemas.get(name).copied(),
            NewName::Routine(new) => {
                let existing = self.routines.values().find(|r| r.has_same_signature(new));
                existing.map(|routine| RelationId(routine.id.0))
            }
        }
    }
}

impl Overlay {
    fn rebuild(&mut self, committed: &Rc<Schema>) {
        let mut view = Schema::clone(committed);
        for (_, edit) in &self.edits {
            view.apply(edit);
        }
        self.view = Rc::new(view);
        self.stamp = stamp::fresh();
    }
}
