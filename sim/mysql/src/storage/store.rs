//! The store: typed access to all server state, with undo and footprint tracking.

use std::rc::Rc;

use rowlock_engine::contention::TableContention;
use rowlock_engine::database::{Footprint, Mark};
use rowlock_engine::dataflow::{ColumnUsage, ResultUse};
use rowlock_engine::deadlock::Deadlocks;
use rowlock_engine::difference::Differences;
use rowlock_engine::observation::{Observations, Observed};
use rowlock_engine::preemption::Preemptor;
use rowlock_engine::server_ids;
use rowlock_engine::server_ids::RandomUsage;
use rowlock_engine::world::{Renaming, Slot, World};
use rowlock_model::schedule::SessionId;
use rowlock_model::{Isolation, Value};
use rowlock_sql_mysql_sqlite::catalog::TableId;

use super::catalog::Schema;
use super::key::{Key as RecordKey, Pos};
use super::layout::{IndexId, TableLayout};
use super::object::{Key, Object, Server, name};
use super::records::{Record, Records};
use crate::flavor::Flavor;
use crate::lock::mdl::MdlTable;
use crate::lock::user_lock::UserLocks;
use crate::lock::victims::VictimPolicy;
use crate::lock::{RecordLock, RecordLocks};
use crate::optimizer::registry::PlanRegistry;
use crate::session::state::{SessionState, Settings};
use crate::txn::purge_timing::PurgeTiming;
use crate::txn::trx::Trx;

/// All state of one server. Every read and write goes through the store, so that undo, footprints
/// and the fingerprint account for it.
#[derive(Clone, Debug)]
pub struct Store {
    /// The simulated server flavor.
    pub flavor: Flavor,
    /// The database that exists at the start, and in which new sessions begin.
    pub default_database: std::sync::Arc<str>,
    pub(crate) world: World<Object>,
    server: Slot,
    schema: Slot,
    metadata: Slot,
    user_locks: Slot,
    /// Decides where the current step pauses. Not part of the state.
    pub(crate) preemptor: Preemptor,
    /// The metadata locks that have been requested in conflicting modes. Not part of the state.
    pub(crate) contention: TableContention,
    /// Whether the current step ended a reason to keep garbage from an earlier purge. Not part of
    /// the state.
    pub(crate) frees_garbage: bool,
    pub(crate) purge_timing: PurgeTiming,
    pub(crate) victim_policy: VictimPolicy,
    /// The transactions that became the tracked blocker of an existing wait in the current step,
    /// which may have closed a cycle. Not part of the state.
    pub(crate) new_blockers: Vec<SessionId>,
    pub(crate) observations: Observations,
    pub(crate) differences: Differences,
    pub(crate) deadlocks: Deadlocks,
    /// Whether `AUTO_INCREMENT` columns skip values. Not part of the state.
    pub(crate) has_key_gaps: bool,
    pub(crate) draws: RandomUsage,
    /// What statements do with each column, once the explorer has asked for it.
    pub(crate) usage: Option<Box<ColumnUsage>>,
    /// What happens to the result of the running request.
    pub(crate) result_use: ResultUse,
    /// The plans in use and the alternatives found so far. Not part of the state.
    pub(crate) plans: PlanRegistry,
}

/// Panics because a slot holds an object of a different kind than its key implies, which is a
/// simulator bug.
#[cold]
fn wrong_object_kind(object: &Object) -> ! {
    panic!("unexpected object kind: {object:?}")
}

impl Store {
    /// Creates an empty server with its clock set to `now_micros`.
    pub fn new(flavor: Flavor, database: &str, now_micros: i64) -> Store {
        let mut world = World::new();
        let server = world.create(
            None,
            Object::Server(Server {
                now_micros,
                history: Vec::new(),
                garbage: Vec::new(),
                globals: Rc::new(Settings::new(flavor, Isolation::RepeatableRead)),
                random: None,
            }),
        );
        let schema = world.create(None, Object::Schema(Schema::default()));
        let metadata = world.create(None, Object::Metadata(MdlTable::default()));
        let user_locks = world.create(None, Object::UserLocks(UserLocks::default()));
        Store {
            flavor,
            default_database: database.into(),
            world,
            server,
            schema,
            metadata,
            user_locks,
            preemptor: Preemptor::default(),
            contention: TableContention::default(),
            frees_garbage: false,
            purge_timing: PurgeTiming::default(),
            victim_policy: VictimPolicy::default(),
            new_blockers: Vec::new(),
            observations: Observations::default(),
            differences: Differences::default(),
            deadlocks: Deadlocks::default(),
            has_key_gaps: false,
            draws: RandomUsage::default(),
            usage: None,
            result_use: ResultUse::Sent,
            plans: PlanRegistry::default(),
        }
    }

    /// Records that the running statement reads state that the reductions omit. That state is always
    /// maintained, so the result is right even for the first such statement.
    pub(crate) fn observe(&mut self, observed: Observed) {
        if self.observations.record(observed) && observed == Observed::Diagnostics {
            self.world.set_exact(self.server);
        }
    }

    /// Returns whether a statement has read a system view or acted on another session. Every step
    /// then counts as writing the views.
    #[inline]
    pub(crate) fn views_observed(&self) -> bool {
        self.observations.contains(Observed::Activity)
    }

    /// Returns whether a statement has depended on the identity of a session.
    pub(crate) fn sessions_observed(&self) -> bool {
        self.observations.contains(Observed::Sessions) || self.views_observed()
    }

    // --- sessions and transactions

    /// Opens a session.
    pub fn open_session(&mut self, state: SessionState) -> SessionId {
        let id = SessionId(u8::try_from(self.session_count()).expect("fewer than 256 sessions"));
        let key = Key::Session(id);
        let trx = Key::Trx(id);
        self.world.footprint.write(name::SESSIONS);
        self.world
            .create(Some(key), Object::Session(id, Box::new(state)));
        // With the session's level from the start, a finished transaction leaves no trace.
        let idle = Trx {
            level: self.session(id).level,
            ..Trx::new(id)
        };
        self.world.create(Some(trx), Object::Trx(idle));
        id
    }

    /// Returns the number of sessions ever opened.
    pub fn session_count(&self) -> usize {
        (0..=u8::MAX)
            .take_while(|id| self.world.find(Key::Session(SessionId(*id))).is_some())
            .count()
    }

    /// Returns all session IDs in ascending order.
    pub fn sessions(&self) -> impl Iterator<Item = SessionId> + use<> {
        (0..self.session_count()).map(|id| SessionId(id as u8))
    }

    fn slot(&self, key: Key) -> Slot {
        match self.world.find(key) {
            Some(slot) => slot,
            None => panic!("{key:?} does not exist"),
        }
    }

    /// Returns the state of a session.
    pub fn session(&self, id: SessionId) -> &SessionState {
        match self.world.read(self.slot(Key::Session(id))) {
            Object::Session(_, state) => state,
            other => wrong_object_kind(other),
        }
    }

    /// Returns the `CONNECTION_ID()` of a session.
    pub(crate) fn connection_id(&self, id: SessionId) -> i64 {
        let predecessors = self.session(id).predecessors;
        server_ids::process_id(server_ids::INNODB_PROCESS, id, predecessors)
    }

    /// Returns the state of a session for modification.
    pub fn session_mut(&mut self, id: SessionId) -> &mut SessionState {
        let slot = self.slot(Key::Session(id));
        match self.world.write(slot) {
            Object::Session(_, state) => state,
            other => wrong_object_kind(other),
        }
    }

    /// Returns a session's transaction.
    pub fn trx(&self, id: SessionId) -> &Trx {
        match self.world.read(self.slot(Key::Trx(id))) {
            Object::Trx(trx) => trx,
            other => wrong_object_kind(other),
        }
    }

    /// Returns a session's transaction for modification.
    pub fn trx_mut(&mut self, id: SessionId) -> &mut Trx {
        let slot = self.slot(Key::Trx(id));
        match self.world.write(slot) {
            Object::Trx(trx) => trx,
            other => wrong_object_kind(other),
        }
    }

    /// Returns the digest of a session and its transaction with session IDs renamed.
    pub(crate) fn session_digest(&mut self, session: SessionId, renaming: &Renaming) -> u128 {
        self.fingerprint();
        let state = self.slot(Key::Session(session));
        let trx = self.slot(Key::Trx(session));
        let state = self.world.digest_renamed(state, renaming);
        state.wrapping_add(self.world.digest_renamed(trx, renaming))
    }

    /// Returns the flavor in effect for a session, since `innodb_snapshot_isolation` is a session
    /// setting.
    pub fn session_flavor(&self, session: SessionId) -> Flavor {
        let on = self.session(session).settings.snapshot_isolation;
        self.flavor.with_snapshot_isolation(on)
    }

    // --- the server

    /// Returns the current time and records the read in the footprint. Use this when a client can
    /// observe the value.
    pub fn now_micros(&mut self) -> i64 {
        self.world.footprint.read(name::CLOCK);
        self.now_unrecorded()
    }

    /// Returns the current time without recording the read.
    pub fn now_unrecorded(&self) -> i64 {
        self.server().now_micros
    }

    /// Sets the clock.
    pub fn set_now_micros(&mut self, now_micros: i64) {
        self.world.footprint.write(name::CLOCK);
        self.server_mut().now_micros = now_micros;
        self.world.counters_mut().committed += 1;
    }

    /// Returns the global variables.
    pub fn globals(&self) -> &Settings {
        &self.server().globals
    }

    /// Returns the global variables for modification.
    pub fn globals_mut(&mut self) -> &mut Settings {
        self.world.footprint.write(name::GLOBALS);
        self.world.counters_mut().committed += 1;
        Rc::make_mut(&mut self.server_mut().globals)
    }

    /// Records in the footprint that the step reads the global variables.
    pub fn record_globals_read(&mut self) {
        self.world.footprint.read(name::GLOBALS);
    }

    pub(crate) fn server(&self) -> &Server {
        match self.world.read(self.server) {
            Object::Server(server) => server,
            other => wrong_object_kind(other),
        }
    }

    pub(crate) fn server_mut(&mut self) -> &mut Server {
        match self.world.write(self.server) {
            Object::Server(server) => server,
            other => wrong_object_kind(other),
        }
    }

    /// Returns the schema.
    pub fn schema(&self) -> &Schema {
        match self.world.read(self.schema) {
            Object::Schema(schema) => schema,
            other => wrong_object_kind(other),
        }
    }

    /// Returns the schema for modification.
    pub fn schema_mut(&mut self) -> &mut Schema {
        self.world.footprint.write(name::SCHEMA);
        self.world.counters_mut().committed += 1;
        match self.world.write(self.schema) {
            Object::Schema(schema) => schema,
            other => wrong_object_kind(other),
        }
    }

    /// Records in the footprint that the step reads the schema.
    pub fn record_schema_read(&mut self) {
        self.world.footprint.read(name::SCHEMA);
    }

    /// Returns the storage layout of a table.
    ///
    /// # Panics
    /// Panics if the table does not exist. Statements hold metadata locks on the tables that they
    /// use.
    pub fn layout(&self, table: TableId) -> Rc<TableLayout> {
        match self.schema().layout(table) {
            Some(layout) => Rc::clone(layout),
            None => panic!("{table:?} was dropped while a statement was using it"),
        }
    }

    pub(crate) fn metadata(&self) -> &MdlTable {
        match self.world.read(self.metadata) {
            Object::Metadata(metadata) => metadata,
            other => wrong_object_kind(other),
        }
    }

    pub(crate) fn metadata_mut(&mut self) -> &mut MdlTable {
        match self.world.write(self.metadata) {
            Object::Metadata(metadata) => metadata,
            other => wrong_object_kind(other),
        }
    }

    pub(crate) fn user_locks(&self) -> &UserLocks {
        match self.world.read(self.user_locks) {
            Object::UserLocks(locks) => locks,
            other => wrong_object_kind(other),
        }
    }

    pub(crate) fn user_locks_mut(&mut self) -> &mut UserLocks {
        match self.world.write(self.user_locks) {
            Object::UserLocks(locks) => locks,
            other => wrong_object_kind(other),
        }
    }

    // --- indexes

    /// Creates an index with no records and no locks.
    pub fn create_index(&mut self, table: TableId, index: IndexId) {
        let records = Object::Records(Records::new(index, table));
        self.world.create(Some(Key::Records(index)), records);
        let locks = Object::Locks(RecordLocks::new(index));
        self.world.create(Some(Key::Locks(index)), locks);
    }

    /// Drops an index.
    pub fn drop_index(&mut self, index: IndexId) {
        for key in [Key::Records(index), Key::Locks(index)] {
            let slot = self.slot(key);
            self.world.remove(slot);
        }
    }

    /// Returns the records of an index. The caller must record its reads with
    /// [`Self::record_committed_read`] or a related method.
    pub fn records(&self, index: IndexId) -> &Records {
        match self.world.read(self.slot(Key::Records(index))) {
            Object::Records(records) => records,
            other => wrong_object_kind(other),
        }
    }

    fn records_mut(&mut self, index: IndexId) -> &mut Records {
        let slot = self.slot(Key::Records(index));
        match self.world.write(slot) {
            Object::Records(records) => records,
            other => wrong_object_kind(other),
        }
    }

    /// Returns the record with this key, and records a read of both its newest and its committed
    /// state.
    pub fn record(&mut self, index: IndexId, key: &RecordKey) -> Option<&Record> {
        if self.world.footprint.is_on() {
            self.world.footprint.read(name::record(index, key));
            self.world.footprint.read(name::committed(index, key));
        }
        self.records(index).get(key)
    }

    /// Records a read of the committed state of a position and of the gap before it.
    pub fn record_committed_read(&mut self, index: IndexId, pos: &Pos) {
        if self.world.footprint.is_on() {
            self.world.footprint.read(name::gap(index, pos));
            if let Pos::Record(key) = pos {
                self.world.footprint.read(name::committed(index, key));
            }
        }
    }

    /// Records a read of a position and of the gap before it, including uncommitted changes.
    pub fn record_newest_read(&mut self, index: IndexId, pos: &Pos) {
        self.record_committed_read(index, pos);
        if self.world.footprint.is_on()
            && let Pos::Record(key) = pos
        {
            self.world.footprint.read(name::record(index, key));
        }
    }

    /// Returns the record with this key for modification. The write affects its committed state
    /// only if `commit` is set.
    ///
    /// # Panics
    /// Panics if the record does not exist.
    pub fn record_mut(&mut self, index: IndexId, key: &RecordKey, commit: bool) -> &mut Record {
        if self.world.footprint.is_on() {
            self.world.footprint.write(name::record(index, key));
            if commit {
                self.world.footprint.write(name::committed(index, key));
            }
        }
        match self.records_mut(index).get_mut(key) {
            Some(record) => record,
            None => panic!("the record to modify does not exist: {key:?}"),
        }
    }

    fn record_structure_write(&mut self, index: IndexId, key: &RecordKey) {
        if self.world.footprint.is_on() {
            let successor = self.records(index).successor(key);
            let here = Pos::Record(key.clone());
            self.world.footprint.write(name::record(index, key));
            self.world.footprint.write(name::gap(index, &here));
            self.world.footprint.write(name::gap(index, &successor));
        }
    }

    /// Records in the footprint that the number of rows in some part of the index changes.
    pub(crate) fn record_row_distribution_write(&mut self, index: IndexId) {
        if self.world.footprint.is_on() {
            let table = self.records(index).table;
            self.world.footprint.write(name::row_distribution(table));
        }
    }

    /// Inserts a record. The caller must handle the locks on the gap.
    pub(crate) fn put_record(&mut self, index: IndexId, key: RecordKey, record: Record) {
        self.record_structure_write(index, &key);
        self.record_row_distribution_write(index);
        self.records_mut(index).insert(key, record);
    }

    /// Removes a record. The caller must handle the locks on it.
    pub(crate) fn remove_record(&mut self, index: IndexId, key: &RecordKey) {
        self.record_structure_write(index, key);
        if self
            .records(index)
            .get(key)
            .is_some_and(|r| !r.newest.deleted)
        {
            self.record_row_distribution_write(index);
        }
        self.records_mut(index).remove(key);
    }

    /// Returns the lock queue of a position.
    pub fn locks(&mut self, index: IndexId, pos: &Pos) -> &[RecordLock] {
        if self.world.footprint.is_on() {
            self.world.footprint.read(name::locks(index, pos));
        }
        self.record_locks(index).queue(pos)
    }

    /// Returns the record locks of an index.
    pub fn record_locks(&self, index: IndexId) -> &RecordLocks {
        match self.world.read(self.slot(Key::Locks(index))) {
            Object::Locks(locks) => locks,
            other => wrong_object_kind(other),
        }
    }

    /// Returns the lock queue of a position for modification.
    pub(crate) fn queue_mut(&mut self, index: IndexId, pos: &Pos) -> &mut Vec<RecordLock> {
        if self.world.footprint.is_on() {
            self.world.footprint.write(name::locks(index, pos));
        }
        let slot = self.slot(Key::Locks(index));
        match self.world.write(slot) {
            Object::Locks(locks) => locks.queues.entry(pos.clone()).or_default(),
            other => wrong_object_kind(other),
        }
    }

    /// Removes the lock queue of a position if it is empty.
    pub(crate) fn remove_queue_if_empty(&mut self, index: IndexId, pos: &Pos) {
        if self.record_locks(index).queue(pos).is_empty() {
            let slot = self.slot(Key::Locks(index));
            match self.world.write(slot) {
                Object::Locks(locks) => locks.queues.remove(pos),
                other => wrong_object_kind(other),
            };
        }
    }

    /// Returns the next value of `RAND()`, using the server's generator.
    pub(crate) fn next_random(&mut self) -> f64 {
        const MOST: u64 = 0x3fff_ffff;
        self.world.footprint.write(name::GLOBALS);
        let (first, second) = self.server().random.unwrap_or_default();
        let first = (first * 3 + second) % MOST;
        let second = (first + second + 33) % MOST;
        self.server_mut().random = Some((first, second));
        first as f64 / MOST as f64
    }

    /// Sets the user variable `@name`.
    pub fn set_user_variable(&mut self, session: SessionId, name: &str, value: Value) {
        let variables = &mut self.session_mut(session).variables;
        Rc::make_mut(variables).insert(name.to_lowercase().into(), value);
    }

    // --- AUTO_INCREMENT and row IDs

    /// Creates the `AUTO_INCREMENT` and row ID counters of a table.
    pub fn create_table_counters(&mut self, table: TableId, next: i64) {
        let numbers = Object::AutoIncrement(table, next, 1);
        self.world.create(Some(Key::AutoIncrement(table)), numbers);
    }

    /// Drops the `AUTO_INCREMENT` and row ID counters of a table.
    pub fn drop_table_counters(&mut self, table: TableId) {
        let slot = self.slot(Key::AutoIncrement(table));
        self.world.remove(slot);
    }

    /// Returns the next `AUTO_INCREMENT` value of a table.
    pub fn next_auto_increment(&mut self, table: TableId) -> i64 {
        self.world.footprint.read(name::auto_increment(table));
        match self.world.read(self.slot(Key::AutoIncrement(table))) {
            Object::AutoIncrement(_, next, _) => *next,
            other => wrong_object_kind(other),
        }
    }

    /// Sets the next `AUTO_INCREMENT` value of a table.
    pub fn set_next_auto_increment(&mut self, table: TableId, value: i64) {
        self.world.footprint.write(name::auto_increment(table));
        let slot = self.slot(Key::AutoIncrement(table));
        match self.world.write(slot) {
            Object::AutoIncrement(_, next, _) => *next = value,
            other => wrong_object_kind(other),
        }
    }

    /// Allocates a hidden row ID.
    pub fn allocate_row_id(&mut self, table: TableId) -> i64 {
        self.world.footprint.write(name::auto_increment(table));
        let slot = self.slot(Key::AutoIncrement(table));
        match self.world.write(slot) {
            Object::AutoIncrement(_, _, row) => {
                *row += 1;
                *row - 1
            }
            other => wrong_object_kind(other),
        }
    }

    // --- marks

    /// See [`rowlock_engine::database::Backtrack::mark`].
    pub fn mark(&self) -> Mark {
        self.world.mark()
    }

    /// See [`rowlock_engine::database::Backtrack::undo_to`].
    pub fn undo_to(&mut self, mark: Mark) {
        self.world.undo_to(mark);
    }

    /// See [`rowlock_engine::database::Backtrack::fingerprint`].
    pub fn fingerprint(&mut self) -> u128 {
        self.world.fingerprint()
    }

    /// See [`rowlock_engine::database::Backtrack::begin_footprint`].
    pub fn begin_footprint(&mut self) {
        self.world.footprint.begin();
        if self.views_observed() {
            self.world.footprint.write(name::VIEWS);
        }
    }

    /// See [`rowlock_engine::database::Backtrack::end_footprint`].
    pub fn end_footprint(&mut self) {
        self.world.footprint.stop();
    }

    /// See [`rowlock_engine::database::Backtrack::footprint`].
    pub fn footprint(&self) -> Footprint {
        self.world.footprint.footprint()
    }

    /// See [`rowlock_engine::database::Audit::committed_version`].
    pub fn committed_version(&self) -> u64 {
        self.world.counters().committed
    }

    /// Invalidates the digests of records, transactions and the schema after the set of read views
    /// changes, since version ages are relative to it.
    pub(crate) fn views_changed(&mut self) {
        self.world.touch_where(|object, _| {
            matches!(
                object,
                Object::Records(_) | Object::Trx(_) | Object::Schema(_)
            )
        });
    }
}
