//! The catalogue: the schema that everybody sees, and what open transactions have done to it.
//!
//! DDL holds AccessExclusive locks on what it changes, so two transactions never change one relation
//! at a time, and a transaction's changes can be kept as a list of edits that only it sees: each
//! replaces or removes one whole entry. A commit applies them, a rollback drops them.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::schedule::SessionId;
use rowlock_sql_postgres::plan::catalog::TEMPORARY;

use crate::{Object, RelId};
use rowlock_engine::stamp;
use rowlock_engine::world::{Digest, World};
use rowlock_sql_postgres::parse::control::Privilege;
use rowlock_sql_postgres::plan::catalog::{self, EnumType, Relation, RelationId, Sequence, Table};
use rowlock_sql_postgres::plan::qualified::PUBLIC;
use rowlock_sql_postgres::plan::routine::{Routine, RoutineId};
use rowlock_sql_postgres::plan::types::{EnumId, Type};

/// One state of the schema.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Schema {
    /// The schemas beside `public`, with their numbers.
    pub(crate) schemas: BTreeMap<Arc<str>, RelationId>,
    /// Where names without a schema are looked for, in order; `None`: in `public`.
    pub(crate) path: Option<Arc<[Arc<str>]>>,
    /// The tables.
    pub(crate) tables: BTreeMap<RelationId, Arc<Table>>,
    /// The sequences.
    pub(crate) sequences: BTreeMap<RelationId, Arc<Sequence>>,
    /// The enumerations.
    pub(crate) enums: BTreeMap<EnumId, Arc<EnumType>>,
    /// The functions that users have defined.
    pub(crate) routines: BTreeMap<RoutineId, Arc<Routine>>,
    /// The names of installed extensions.
    pub(crate) extensions: BTreeSet<Arc<str>>,
    /// The roles beside the first superuser, and whether each is one.
    pub(crate) roles: BTreeMap<Arc<str>, bool>,
    /// What roles may do with tables.
    pub(crate) grants: BTreeSet<(RelationId, Arc<str>, Privilege)>,
}

/// One change of the schema.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Edit {
    /// Adds a schema with its number, or removes it.
    Namespace(Arc<str>, Option<RelationId>),
    /// Adds a table, or puts it in place of what it was.
    Table(Arc<Table>),
    /// Adds or replaces a sequence.
    Sequence(Arc<Sequence>),
    /// Adds an enumeration.
    Enum(Arc<EnumType>),
    /// Adds or replaces a function.
    Routine(Arc<Routine>),
    /// Removes a function.
    DropRoutine(RoutineId),
    /// Installs an extension.
    Extension(Arc<str>),
    /// Adds a role, a superuser or not, or removes it.
    Role(Arc<str>, Option<bool>),
    /// Gives a privilege on a table to a role, or takes it.
    Grant(RelationId, Arc<str>, Privilege, bool),
    /// Removes a table or a sequence.
    Drop(RelationId),
    /// Removes an enumeration.
    DropEnum(EnumId),
}

/// What a transaction in progress has done to the schema.
#[derive(Clone, Debug)]
struct Overlay {
    /// The edits, with the nesting level of the transaction that made each.
    edits: Vec<(u8, Edit)>,
    /// The schema with the edits made.
    view: Rc<Schema>,
    stamp: u64,
}

/// The schema as all sessions see it, and what transactions in progress have done to it.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    committed: Rc<Schema>,
    /// Names the content of `committed`: equal stamps mean equal content, also across undo.
    stamp: u64,
    overlays: BTreeMap<SessionId, Overlay>,
    /// The number that the next new object gets, relative to [`FIRST_ID`].
    next: u32,
    /// How often rows that are changed without a lock were changed.
    changes: BTreeMap<CatalogRow, u32>,
}

/// A row of the server's catalogue that statements change without locking its object before: whoever comes
/// second waits for the first, and fails if that has committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum CatalogRow {
    /// Of a function (`pg_proc`).
    Routine(RoutineId),
    /// The privileges on a table (in `pg_class`).
    Privileges(RelationId),
}

impl Edit {
    /// The row that is changed, if it is one that nothing locks.
    fn row(&self) -> Option<CatalogRow> {
        match self {
            Edit::Routine(routine) => Some(CatalogRow::Routine(routine.id)),
            Edit::DropRoutine(id) => Some(CatalogRow::Routine(*id)),
            Edit::Grant(table, ..) => Some(CatalogRow::Privileges(*table)),
            _ => None,
        }
    }
}

/// Where the server begins to number the objects of users.
pub(crate) const FIRST_ID: u32 = 16_384;

/// The schema of a session's temporary tables.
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
            }
            Edit::Table(table) => {
                self.tables.insert(table.id, Arc::clone(table));
            }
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
            Edit::Extension(name) => {
                self.extensions.insert(Arc::clone(name));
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
            Edit::Drop(id) => {
                self.grants.retain(|(table, ..)| table != id);
                self.tables.remove(id);
                self.sequences.remove(id);
            }
            Edit::DropEnum(id) => {
                self.enums.remove(id);
            }
        }
    }

    /// The name of a table, index or sequence.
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

    /// The id of a table, index or sequence.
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

    /// Whether there is a type of this name: an enumeration, or that of a table's rows.
    pub(crate) fn has_type(&self, schema: &str, name: &str) -> bool {
        use catalog::Catalog as _;
        let mut tables = self.tables.values();
        self.enum_type(Some(schema), name).is_some()
            || tables.any(|table| &*table.name == name && &*table.schema == schema)
    }

    /// What `find` finds in a schema, or in the first one of the search path where it finds anything.
    fn search_schemas<T>(
        &self,
        schema: Option<&str>,
        mut find: impl FnMut(&str) -> Option<T>,
    ) -> Option<T> {
        match (schema, &self.path) {
            (Some(TEMPORARY), path) => find(path.as_deref()?.first()?),
            (Some(schema), _) => find(schema),
            (None, None) => find(PUBLIC),
            (None, Some(path)) => path.iter().find_map(|schema| find(schema)),
        }
    }

    /// A relation that users have made.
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

    /// The relation whose name a text holds, with its schema or without.
    pub(crate) fn resolve_relation(&self, text: &str) -> Option<Relation> {
        let (schema, name) = rowlock_sql_postgres::plan::qualified::split(text);
        catalog::Catalog::relation(self, schema.as_deref(), &name)
    }

    /// The name of a relation as `regclass` prints it.
    pub(crate) fn regclass_name(&self, id: RelId) -> Option<Arc<str>> {
        let name = self.name(id)?;
        let sequences = self.sequences.values().map(|s| (s.id, &s.schema));
        let tables = self.tables.values().map(|t| (t.id, &t.schema));
        let indexes = self.tables.values();
        let indexes = indexes.flat_map(|t| t.indexes.iter().map(|index| (index.id, &t.schema)));
        let mut all = tables.chain(sequences).chain(indexes);
        let schema = all.find(|(known, _)| *known == id).map(|(_, s)| &**s);
        Some(rowlock_sql_postgres::plan::qualified::regclass_name(self, schema, &name).into())
    }

    /// The schema as a session sees it that looks for names along `path`.
    pub(crate) fn with_search_path(&self, path: Arc<[Arc<str>]>) -> Schema {
        Schema {
            path: Some(path),
            ..self.clone()
        }
    }

    /// The short name of a type, as drivers give it; an array is named after its element: `int4[]`.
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

    /// Whether a foreign key refers to a table. Asked for each row that is written.
    pub(crate) fn has_referencing_keys(&self, parent: RelId) -> bool {
        let refers = |key: &catalog::ForeignKey| key.parent == parent && !key.inherited;
        let mut tables = self.tables.values();
        tables.any(|table| table.foreign_keys.iter().any(refers))
    }

    /// The foreign keys that refer to a table (parts of those of partitioned tables left out), with the tables that hold them, in order of creation.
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
}

impl catalog::Catalog for Schema {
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

    fn creation_schema(&self) -> Option<Arc<str>> {
        self.search_schemas(None, |schema| {
            // The temporary one leads the path only for what is looked up.
            (self.has_schema(schema) && !schema.starts_with(TEMPORARY)).then(|| schema.into())
        })
    }

    fn routines(&self, schema: Option<&str>, name: &str) -> Vec<Arc<Routine>> {
        let mut found: Vec<Arc<Routine>> = Vec::new();
        // Those further back in the path are hidden by ones with the same arguments only.
        self.search_schemas(schema, |schema| {
            let routines = self.routines.values();
            let named = routines.filter(|r| &*r.name == name && &*r.schema == schema);
            for routine in named {
                if found.iter().all(|known| !known.has_same_arg_types(routine)) {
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

    fn extension(&self, name: &str) -> bool {
        self.extensions.contains(name)
    }

    fn relation(&self, schema: Option<&str>, name: &str) -> Option<Relation> {
        if matches!(schema, None | Some("pg_catalog"))
            && let Some(view) = crate::exec::view(name)
        {
            return Some(Relation::Virtual(view));
        }
        if schema == Some("information_schema") {
            let view = crate::exec::view(&format!("information_schema.{name}"))?;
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
    /// The schema that a session sees, and a stamp that names its content.
    #[inline]
    pub(crate) fn view(&self, session: Option<SessionId>) -> (&Rc<Schema>, u64) {
        if !self.overlays.is_empty()
            && let Some(overlay) = session.and_then(|s| self.overlays.get(&s))
        {
            return (&overlay.view, overlay.stamp);
        }
        (&self.committed, self.stamp)
    }

    /// A number for a new object.
    pub(crate) fn new_id(&mut self) -> RelationId {
        self.next += 1;
        RelationId(FIRST_ID + self.next - 1)
    }

    /// Makes a change that only `session` sees until its transaction commits.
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

    /// Another session whose open transaction has made something of this name.
    pub(crate) fn concurrent_creator(
        &self,
        name: &NewName<'_>,
        session: SessionId,
    ) -> Option<SessionId> {
        let named = |schema: &Schema| schema.existing_object(name);
        let known = named(&self.committed);
        let mut others = self.overlays.iter().filter(|(other, overlay)| {
            let made = named(&overlay.view);
            **other != session && made.is_some() && made != known
        });
        others.next().map(|(other, _)| *other)
    }

    /// How often a row was changed for good.
    pub(crate) fn change_count(&self, row: CatalogRow) -> u32 {
        self.changes.get(&row).copied().unwrap_or(0)
    }

    /// Another session whose open transaction has changed a row.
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

    /// Whether the open transaction of a session has changed the schema.
    #[inline]
    pub(crate) fn has_edits(&self, session: SessionId) -> bool {
        !self.overlays.is_empty() && self.overlays.contains_key(&session)
    }

    /// What the open transaction of one session has done belongs to another from now on.
    pub(crate) fn transfer_edits(&mut self, from: SessionId, to: SessionId) {
        if let Some(overlay) = self.overlays.remove(&from) {
            self.overlays.insert(to, overlay);
        }
    }

    /// The session's transaction commits.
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
        self.committed_changed();
    }

    /// Makes a change that everybody sees at once, whatever becomes of the transaction.
    pub(crate) fn publish(&mut self, edit: &Edit) {
        Rc::make_mut(&mut self.committed).apply(edit);
        self.committed_changed();
    }

    fn committed_changed(&mut self) {
        self.stamp = stamp::fresh();
        let committed = Rc::clone(&self.committed);
        for other in self.overlays.values_mut() {
            other.rebuild(&committed);
        }
    }

    /// The session's transaction rolls back what it did at `level` and deeper.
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

    /// A savepoint at `level` is released into its parent.
    pub(crate) fn release(&mut self, session: SessionId, level: u8) {
        if let Some(overlay) = self.overlays.get_mut(&session) {
            for (at, _) in &mut overlay.edits {
                *at = (*at).min(level - 1);
            }
        }
    }

    /// Whether some session has changed the schema and not committed it.
    pub(crate) fn references_sessions(&self) -> bool {
        !self.overlays.is_empty()
    }

    /// Adds the whole content to `digest`.
    pub fn digest(&self, world: &World<Object>, digest: &mut Digest) {
        // Expressions have no hash of their own; the schema changes rarely enough to be printed.
        format!("{:?}", self.committed).hash(digest);
        for (session, overlay) in &self.overlays {
            session.hash(digest);
            format!("{:?}", overlay.edits).hash(digest);
        }
        self.changes.hash(digest);
        // Only who sees numbers of objects can tell how many there were.
        if world.is_exact() {
            self.next.hash(digest);
        }
    }
}

/// The name of an object that is about to be made.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NewName<'a> {
    /// Of a relation: its schema and name.
    Relation(&'a str, &'a str),
    /// Of a type; also of a table, whose rows have one.
    Type(&'a str, &'a str),
    /// Of a schema.
    Namespace(&'a str),
    /// Of a function, with its arguments.
    Routine(&'a Routine),
}

impl Schema {
    /// What has a name already.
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
                let known = self.routines.values().find(|r| r.has_same_signature(new));
                known.map(|routine| RelationId(routine.id.0))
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
