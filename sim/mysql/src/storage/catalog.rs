//! The schema: table layouts, views and stored programs, and name resolution against them.

use std::collections::BTreeMap;
use std::hash::Hash;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::world::Digest;
use rowlock_model::DbError;
use rowlock_model::schedule::SessionId;
use rowlock_sql_mysql_sqlite::catalog::{Catalog, Relation, TableId, View};
use rowlock_sql_mysql_sqlite::plan::program::{Locals, Program, ProgramKind, TriggerTiming};
use rowlock_sql_mysql_sqlite::plan::query::Kind;
use rowlock_sql_mysql_sqlite::types::Collation;

use super::layout::TableLayout;
use crate::exec::program::StoredProgram;
use crate::flavor::Flavor;
use crate::session::state::BindSettings;
use crate::utility::databases::{Databases, is_system_database};
use crate::utility::unmodeled::{Object, Unmodeled};
use crate::utility::{information_schema, lock_views};

/// The objects of all user databases. Tables and views are listed by their
/// [stored names](Catalog::stored_name).
#[derive(Clone, Debug, Default)]
pub struct Schema {
    names: BTreeMap<Arc<str>, TableId>,
    layouts: BTreeMap<TableId, Rc<TableLayout>>,
    views: BTreeMap<Arc<str>, Arc<View>>,
    /// Temporary tables, keyed by session and name.
    temporaries: BTreeMap<(SessionId, Arc<str>), TableId>,
    /// Stored procedures, functions and triggers. Triggers for the same table and event fire in
    /// this order.
    programs: Vec<Rc<StoredProgram>>,
    /// The objects that the setup created but that are not modeled.
    pub(crate) unmodeled: Rc<Unmodeled>,
    /// The user databases, or `None` as long as there is only the default one.
    pub(crate) databases: Option<Databases>,
    /// Identifies this version of the schema. A plan is valid for one version only.
    pub stamp: u64,
}

impl Schema {
    /// Returns the table called `name`.
    pub fn table(&self, name: &str) -> Option<&Rc<TableLayout>> {
        self.layouts.get(self.names.get(name)?)
    }

    /// Returns the session's temporary table called `name`.
    pub fn temporary(&self, session: SessionId, name: &str) -> Option<&Rc<TableLayout>> {
        let temporary = self
            .temporary_tables(session)
            .find(|(candidate, _)| &***candidate == name);
        self.layouts.get(&temporary?.1)
    }

    /// Returns the session's temporary tables.
    pub fn temporary_tables(
        &self,
        session: SessionId,
    ) -> impl Iterator<Item = (&Arc<str>, TableId)> {
        let temporary = self
            .temporaries
            .iter()
            .filter(move |((owner, _), _)| *owner == session);
        temporary.map(|((_, name), id)| (name, *id))
    }

    /// Adds a temporary table for a session.
    pub fn put_temporary(&mut self, session: SessionId, layout: TableLayout, stamp: u64) {
        let name = Arc::clone(&layout.table.name);
        let id = layout.table.id;
        self.temporaries.insert((session, name), id);
        self.layouts.insert(id, Rc::new(layout));
        self.stamp = stamp;
    }

    /// Returns the storage layout of a table.
    pub fn layout(&self, table: TableId) -> Option<&Rc<TableLayout>> {
        self.layouts.get(&table)
    }

    /// Returns all tables, ordered by ID.
    pub fn layouts(&self) -> impl Iterator<Item = &Rc<TableLayout>> {
        self.layouts.values()
    }

    /// Returns all non-temporary tables, ordered by name.
    pub fn tables_by_name(&self) -> impl Iterator<Item = &Rc<TableLayout>> {
        self.names.values().filter_map(|id| self.layouts.get(id))
    }

    /// Returns the sorted names of all tables and views.
    pub fn relation_names(&self) -> Vec<Arc<str>> {
        let mut names: Vec<Arc<str>> = self
            .names
            .keys()
            .chain(self.views.keys())
            .cloned()
            .collect();
        names.sort();
        names
    }

    /// Adds a table, replacing any table with the same ID.
    pub fn put(&mut self, layout: TableLayout, stamp: u64) {
        let id = layout.table.id;
        let old = self.names.iter().find(|(_, other)| **other == id);
        if let Some(old) = old.map(|(name, _)| Arc::clone(name))
            && old != layout.table.name
        {
            self.rename_table_of_triggers(&old, &layout.table.name);
        }
        self.names.retain(|_, other| *other != id);
        self.names.insert(Arc::clone(&layout.table.name), id);
        self.layouts.insert(id, Rc::new(layout));
        self.stamp = stamp;
    }

    /// Removes a table.
    pub fn remove(&mut self, table: TableId, stamp: u64) {
        self.names.retain(|_, other| *other != table);
        self.temporaries.retain(|_, other| *other != table);
        self.layouts.remove(&table);
        self.stamp = stamp;
    }

    /// Returns the view called `name`.
    pub fn view(&self, name: &str) -> Option<&Arc<View>> {
        self.views.get(name)
    }

    /// Returns whether there is a table or a view called `name`.
    pub fn has_relation(&self, name: &str) -> bool {
        self.table(name).is_some() || self.view(name).is_some()
    }

    /// Returns all views.
    pub fn views(&self) -> impl Iterator<Item = &Arc<View>> {
        self.views.values()
    }

    /// Adds or replaces a view, or removes it if `query` is `None`.
    pub fn put_view(&mut self, name: &Arc<str>, query: Option<Arc<View>>, stamp: u64) {
        match query {
            Some(query) => self.views.insert(Arc::clone(name), query),
            None => self.views.remove(name),
        };
        self.stamp = stamp;
    }

    /// Returns all stored programs.
    pub fn programs(&self) -> impl Iterator<Item = &Rc<StoredProgram>> {
        self.programs.iter()
    }

    /// Returns the stored program called `name`. Only trigger names are case-sensitive.
    pub fn program(&self, kind: ProgramKind, name: &str) -> Option<&Rc<StoredProgram>> {
        self.programs.iter().find(|stored| {
            let stored_name = &stored.program.name;
            let same = match kind {
                ProgramKind::Trigger => **stored_name == *name,
                _ => stored_name.eq_ignore_ascii_case(name),
            };
            same && stored.program.kind() == kind
        })
    }

    /// Returns the triggers of a table for one timing and event, in firing order.
    pub fn triggers(&self, table: &str, firing: TriggerTiming) -> Vec<Rc<StoredProgram>> {
        let fires = |stored: &&Rc<StoredProgram>| {
            stored.program.timing() == Some(firing)
                && stored.program.table.as_deref() == Some(table)
        };
        self.programs.iter().filter(fires).cloned().collect()
    }

    /// Inserts a stored program at `position`, or at the end if that is `None`.
    pub fn put_program(&mut self, stored: Rc<StoredProgram>, position: Option<usize>, stamp: u64) {
        let position = position.unwrap_or(self.programs.len());
        self.programs.insert(position, stored);
        self.stamp = stamp;
    }

    /// Removes a stored program.
    pub fn remove_program(&mut self, kind: ProgramKind, name: &str, stamp: u64) {
        let removed = self.program(kind, name).cloned();
        self.programs.retain(|stored| {
            !removed
                .as_ref()
                .is_some_and(|removed| Rc::ptr_eq(removed, stored))
        });
        self.stamp = stamp;
    }

    /// Removes all triggers of a table.
    pub fn remove_triggers(&mut self, table: &str) {
        self.programs
            .retain(|stored| stored.program.table.as_deref() != Some(table));
    }

    fn rename_table_of_triggers(&mut self, from: &str, to: &Arc<str>) {
        for stored in &mut self.programs {
            if stored.program.table.as_deref() == Some(from) {
                let mut program = Program::clone(&stored.program);
                program.table = Some(Arc::clone(to));
                *stored = Rc::new(StoredProgram::new(Arc::new(program), stored.sql_mode));
            }
        }
    }

    /// Returns each table that references `parent`, with the position of the foreign key in that
    /// table.
    pub fn child_tables(&self, parent: &str) -> Vec<(Rc<TableLayout>, usize)> {
        let mut children = Vec::new();
        for layout in self.tables_by_name() {
            for (at, key) in layout.table.foreign_keys.iter().enumerate() {
                if &*key.parent == parent {
                    children.push((Rc::clone(layout), at));
                }
            }
        }
        children
    }

    /// Returns whether there is no object of any kind.
    pub(crate) fn is_empty(&self) -> bool {
        self.layouts.is_empty() && !self.has_stored_code() && self.unmodeled.0.is_empty()
    }

    /// Returns whether there is a view or a stored program.
    pub(crate) fn has_stored_code(&self) -> bool {
        !self.views.is_empty() || !self.programs.is_empty()
    }

    /// Returns whether the digest includes session IDs, which it does for owners of temporary
    /// tables.
    pub fn mentions_sessions(&self) -> bool {
        !self.temporaries.is_empty()
    }

    /// Adds the whole schema to `digest`. `rank` maps a commit number to the number of read views
    /// that do not see that commit.
    pub fn digest(&self, rank: impl Fn(u64) -> u64, digest: &mut Digest) {
        if let Some(databases) = &self.databases {
            databases.hash(digest);
        }
        let owned = self.temporaries.iter().map(|((owner, name), id)| {
            owner.hash(digest);
            (name, id)
        });
        let owned: Vec<_> = owned.collect();
        for (name, id) in self.names.iter().chain(owned) {
            name.hash(digest);
            let Some(layout) = self.layouts.get(id) else {
                continue;
            };
            digest.word(layout.definition_hash);
            for index in &layout.indexes {
                digest.word(rank(index.created));
            }
        }
        for (name, view) in &self.views {
            (name, &view.columns, &view.query).hash(digest);
        }
        for stored in &self.programs {
            let program = &stored.program;
            (program.kind(), &program.name, &program.table).hash(digest);
            (&program.code.body, stored.sql_mode).hash(digest);
        }
    }
}

/// Resolves the names in a statement on behalf of one session.
#[derive(Debug)]
pub struct NameResolver<'s> {
    /// The schema.
    pub schema: &'s Schema,
    /// The server flavor, which determines the system views.
    pub flavor: Flavor,
    /// The name of the database whose tables are stored without a qualifier.
    pub primary_database: &'s str,
    /// The session's current database.
    pub database: &'s str,
    /// The session whose temporary tables are visible.
    pub session: SessionId,
    /// The local names of the running stored program, if any.
    pub locals: Option<&'s Locals>,
    /// The session's settings.
    pub settings: BindSettings,
}

impl Catalog for NameResolver<'_> {
    fn relation(&self, schema: Option<&str>, name: &str) -> Option<Relation> {
        let database = schema.unwrap_or(self.database);
        if is_system_database(database) {
            let mut view = lock_views::find(self.flavor, database, name)?;
            information_schema::complete(self.flavor, self.schema, Arc::make_mut(&mut view));
            let view = information_schema::without_unknown_text(self.flavor, self.schema, view);
            return Some(Relation::Virtual(view));
        }
        let name = &*self.stored_name(schema, &name.into());
        if let Some(layout) = self.schema.temporary(self.session, name) {
            return Some(Relation::Table(Arc::clone(&layout.table)));
        }
        if let Some(layout) = self.schema.table(name) {
            return Some(Relation::Table(Arc::clone(&layout.table)));
        }
        let view = self.schema.view(name)?;
        Some(Relation::View(Arc::clone(view)))
    }

    fn unmodeled(&self, name: &str, is_function: bool) -> Option<DbError> {
        let object = if is_function {
            Object::Function
        } else {
            Object::Relation
        };
        self.schema.unmodeled.check(object, name).err()
    }

    fn database(&self) -> &str {
        self.database
    }

    fn stored_name(&self, schema: Option<&str>, name: &Arc<str>) -> Arc<str> {
        let database = schema.unwrap_or(self.database);
        if database == self.primary_database && !name.contains('.') {
            Arc::clone(name)
        } else {
            format!("{database}.{name}").into()
        }
    }

    fn primary_database(&self) -> &str {
        self.primary_database
    }

    fn has_database(&self, name: &str) -> bool {
        match &self.schema.databases {
            Some(databases) => databases.collation(name).is_some(),
            None => name == self.primary_database,
        }
    }

    fn database_collation(&self, schema: Option<&str>) -> Option<Collation> {
        let databases = self.schema.databases.as_ref()?;
        databases.collation(schema.unwrap_or(self.database))
    }

    fn variable_kind(&self, name: &str) -> Kind {
        crate::session::variables::kind(name)
    }

    fn function(&self, name: &str) -> Option<Arc<Program>> {
        let stored = self.schema.program(ProgramKind::Function, name)?;
        Some(Arc::clone(&stored.program))
    }

    fn locals(&self) -> Option<&Locals> {
        self.locals
    }

    fn div_precision_increment(&self) -> u8 {
        self.settings.division_digits
    }

    fn connection_collation(&self) -> Option<Collation> {
        Some(self.settings.collation)
    }

    fn only_full_group_by(&self) -> bool {
        self.settings.only_full_group_by
    }

    fn now_is_timestamp(&self) -> bool {
        self.flavor.clock_is_timestamp()
    }

    fn has_legacy_hashes(&self) -> bool {
        self.flavor.has_legacy_hashes()
    }

    fn variable_coercibility(&self) -> u8 {
        self.flavor.variable_coercibility()
    }
}
