//! The storage layer of the server: its `World`, with accessors for sessions, the catalog, the
//! clock and sequences.

use std::cell::RefCell;
use std::hash::Hash;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::contention::TableContention;
use rowlock_engine::database::{Abstraction, Footprint, Mark};
use rowlock_engine::dataflow::ColumnUsage;
use rowlock_engine::deadlock::Deadlocks;
use rowlock_engine::difference::Differences;
use rowlock_engine::observation::Observations;
use rowlock_engine::preemption::Preemptor;
use rowlock_engine::trace::TraceEvent;
use rowlock_engine::world::{Digest, Renaming, Slot, World};
use rowlock_engine::{server_ids, stamp};
use rowlock_model::schedule::SessionId;
use rowlock_model::{PostgresVersion, Value};
use rowlock_sql_postgres::plan::catalog::Catalog as _;
use rowlock_sql_postgres::plan::qualified::{self, PUBLIC};
use rowlock_sql_postgres::plan::routine::RoutineId;
use rowlock_sql_postgres::plan::types::Type;
use rowlock_sql_postgres::plan::types::zone::Zone;
use rowlock_sql_postgres::plan::variables::Variables;
use rustc_hash::FxHashMap;

use super::catalog::{Schema, temporary_schema};
use super::object::{Key, Object, name};
use crate::difference::STOPPED_CLOCK;
use crate::exec::SeenFieldTypes;
use crate::optimizer::choices::PlanChoices;
use crate::session::settings::Settings;
use crate::session::state::PendingRequest;
use crate::session::statement::Planned;
use crate::txn::two_phase::{FIRST_DUMMY_SESSION, is_dummy_session};
use crate::utility::role::SUPERUSER;
use crate::{Catalog, Level, Prepared, RelId, SessionState, Ssi, VersionId, Xact};

/// Server-wide state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// The clock: microseconds since 1970-01-01 00:00:00 UTC.
    pub now_micros: i64,
    /// The time that has elapsed automatically since the clock was last set.
    pub elapsed_micros: i64,
    /// The number of sessions ever opened, including those that have ended.
    pub sessions: u8,
    /// The commits that some registered snapshot does not see, oldest first, with the versions that
    /// they created or deleted.
    pub recent: Vec<(u64, Vec<VersionId>)>,
    /// The prepared transactions.
    pub prepared: Vec<Prepared>,
    /// The listening sessions, in the order in which they started listening.
    pub listeners: Vec<SessionId>,
    /// The number of calls of `uuidv7()`.
    pub time_ordered_uuids: u32,
}

impl Server {
    pub(crate) fn digest(&self, digest: &mut Digest) {
        // Recent commits are hashed through the versions that refer to them.
        digest.timestamp(self.now_micros);
        self.elapsed_micros.hash(digest);
        self.sessions.hash(digest);
        self.digest_prepared(digest);
        self.listeners.hash(digest);
        self.time_ordered_uuids.hash(digest);
    }
}

/// Maps a catalog stamp and a search path to the resulting schema and its stamp.
type SearchPathCache = FxHashMap<(u64, Arc<[Arc<str>]>, Zone), (Rc<Schema>, u64)>;

/// The storage layer of a server. All state lives in its world and can be undone.
#[derive(Clone, Debug)]
pub struct Store {
    /// The objects of the state.
    pub world: World<Object>,
    /// The version of PostgreSQL. It never changes, so it is not part of the state.
    pub(crate) server_version: PostgresVersion,
    /// The slots of the state and the transaction of each session ever opened. Undoing the opening
    /// of a session leaves a stale entry, which the next session replaces.
    slots: Vec<(Slot, Slot)>,
    /// A cache of schemas for non-default search paths, derived from the catalog.
    search_path_cache: RefCell<SearchPathCache>,
    /// A cache of plans for statements in function bodies, derived from their keys.
    function_plans: FxHashMap<FunctionPlanKey, Rc<Planned>>,
    /// Whether the data of the system views is maintained.
    pub(crate) tracks_views: bool,
    /// Whether data is maintained only once a statement has observed it.
    pub(crate) tracks_only_observed: bool,
    pub(crate) observations: Observations,
    pub(crate) differences: Differences,
    pub(crate) deadlocks: Deadlocks,
    pub(crate) contention: TableContention,
    pub(crate) field_types: SeenFieldTypes,
    /// Like `field_types`, for the declarations of PL/pgSQL functions.
    pub(crate) declared_types: SeenFieldTypes,
    /// Whether sessions record which table names they have cached. That distinguishes otherwise equal
    /// states, so a search does it only once an index build has met a `LOCK TABLE`, and then starts again.
    pub(crate) tracks_table_names: bool,
    /// The number of OIDs that the setup has assigned.
    pub(crate) setup_oids: u32,
    /// The schema as the setup has left it.
    pub(crate) setup_schema: Rc<Schema>,
    /// Whether any session had a timeout configured at the end of a statement.
    pub(crate) has_timers: bool,
    /// Whether the clock advances automatically without limit.
    pub(crate) is_clock_unbounded: bool,
    /// Whether sequences skip values. Not part of the state.
    pub(crate) has_key_gaps: bool,
    /// Decides where the current step pauses.
    pub(crate) preemptor: Preemptor,
    /// How the fingerprint treats physical row order.
    pub(crate) row_order: Abstraction,
    /// Whether the running code behaves the same under any row order
    /// ([`rowlock_sql_postgres::plan::is_order_independent`]).
    pub(crate) is_order_independent: bool,
    pub(crate) draws: server_ids::RandomUsage,
    /// Whether the outcome of a step has depended on the order of the session IDs.
    pub(crate) exposes_session_order: bool,
    /// The uses of each column, once the explorer has asked for them.
    pub(crate) usage: Option<Box<ColumnUsage>>,
    /// The plans that statements use, and their alternatives.
    pub(crate) plans: PlanChoices,
}

/// The inputs that determine the plan of a statement in a function body.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct FunctionPlanKey {
    pub(crate) text: Arc<str>,
    pub(crate) types: Vec<Type>,
    pub(crate) variables: Variables,
    /// The function, if sessions cache the statement for it.
    pub(crate) owner: Option<RoutineId>,
    /// The stamp of the schema.
    pub(crate) stamp: u64,
    /// The values that the partitions were pruned with. Empty for the plan that is valid for all.
    pub(crate) pruning_values: Vec<Value>,
}

/// The maximum number of entries in the plan cache and in the search path cache.
const MAX_CACHE_ENTRIES: usize = 4_096;

/// Resolves a search path to the schemas that exist, in order, with the session's temporary schema
/// first.
fn search_path(
    path: &str,
    session: SessionId,
    schema: &Schema,
    settings: &Settings,
) -> Arc<[Arc<str>]> {
    let temporary: Arc<str> = temporary_schema(session).into();
    let mut names: Vec<Arc<str>> = Vec::new();
    if schema.schemas.contains_key(&temporary) {
        names.push(temporary);
    }
    for name in qualified::parse_list(path) {
        let name: Arc<str> = match name.as_str() {
            "$user" => settings.role().unwrap_or_else(|| SUPERUSER.into()),
            _ => name.into(),
        };
        if schema.has_schema(&name) && !names.contains(&name) {
            names.push(name);
        }
    }
    names.into()
}

const SERVER: Slot = Slot(0);
const CATALOG: Slot = Slot(1);

impl Store {
    /// Creates an empty database of the newest version with its clock set to `now_micros`.
    pub fn new(now_micros: i64) -> Store {
        Store::with_version(now_micros, PostgresVersion::default())
    }

    /// Like [`new`](Self::new), for the given version.
    pub fn with_version(now_micros: i64, server_version: PostgresVersion) -> Store {
        let mut world: World<Object> = World::new();
        // The counter holds the last assigned ID.
        world.counters_mut().xid = (server_ids::POSTGRES_TRANSACTION.start - 1) as u32;
        // SSI reserves logical time 0 for events that have not happened.
        world.counters_mut().logical_time = 1;
        let server = Server {
            now_micros,
            elapsed_micros: 0,
            sessions: 0,
            recent: Vec::new(),
            prepared: Vec::new(),
            listeners: Vec::new(),
            time_ordered_uuids: 0,
        };
        let slot = world.create(None, Object::Server(server));
        assert_eq!(slot, SERVER);
        let slot = world.create(None, Object::Catalog(Catalog::new(server_version)));
        assert_eq!(slot, CATALOG);
        let slot = world.create(None, Object::Ssi(Ssi::default()));
        assert_eq!(slot, crate::txn::ssi::SLOT);
        Store {
            world,
            server_version,
            slots: Vec::new(),
            search_path_cache: RefCell::default(),
            function_plans: FxHashMap::default(),
            tracks_views: false,
            tracks_only_observed: false,
            observations: Observations::default(),
            differences: Differences::default(),
            deadlocks: Deadlocks::default(),
            contention: TableContention::default(),
            field_types: SeenFieldTypes::default(),
            declared_types: SeenFieldTypes::default(),
            tracks_table_names: false,
            setup_oids: 0,
            setup_schema: Rc::default(),
            has_timers: false,
            is_clock_unbounded: false,
            has_key_gaps: false,
            preemptor: Preemptor::default(),
            row_order: Abstraction::Exact,
            is_order_independent: false,
            draws: server_ids::RandomUsage::default(),
            exposes_session_order: false,
            usage: None,
            plans: PlanChoices::default(),
        }
    }

    /// Returns the cached plan of a statement in a function body, if any.
    pub(crate) fn cached_function_plan(&self, key: &FunctionPlanKey) -> Option<Rc<Planned>> {
        self.function_plans.get(key).map(Rc::clone)
    }

    /// Caches the plan of a statement in a function body.
    pub(crate) fn cache_function_plan(&mut self, key: FunctionPlanKey, planned: Rc<Planned>) {
        if self.function_plans.len() >= MAX_CACHE_ENTRIES {
            self.function_plans.clear();
        }
        self.function_plans.insert(key, planned);
    }

    /// See [`World::mark`].
    #[inline]
    pub fn mark(&self) -> Mark {
        self.world.mark()
    }

    /// See [`World::undo_to`].
    pub fn undo_to(&mut self, mark: Mark) {
        self.world.undo_to(mark);
    }

    /// See [`World::fingerprint`].
    pub fn fingerprint(&mut self) -> u128 {
        self.ssi_touch();
        self.world.fingerprint()
    }

    /// Declares that a program can observe transaction IDs or tuple locations
    /// (`pg_current_xact_id`, `xmin`, `ctid` and so on). From now on, they are part of the
    /// fingerprint, and steps that assign them depend on each other. Undo does not revert this.
    pub fn track_exact_ids(&mut self) {
        self.world.set_exact(SERVER);
    }

    /// Records that a transaction ID or a version position was assigned, or that a transaction ID
    /// ended.
    #[inline]
    pub(crate) fn record_id_change(&mut self) {
        if self.world.is_exact() {
            self.world.touch(SERVER);
            self.world.footprint.write(name::XIDS);
        }
    }

    /// Starts recording a step's footprint.
    pub fn begin_footprint(&mut self) {
        self.world.footprint.begin();
        self.world.footprint.read(name::SIGNALS);
    }

    /// Stops recording the footprint.
    pub fn end_footprint(&mut self) {
        self.world.footprint.stop();
    }

    /// Returns the footprint recorded since [`begin_footprint`](Self::begin_footprint).
    pub fn footprint(&self) -> Footprint {
        self.world.footprint.footprint()
    }

    /// Opens a session.
    ///
    /// # Panics
    /// Panics if 192 sessions have already been opened.
    pub fn open_session(&mut self, state: SessionState) -> SessionId {
        let server = self.server_mut();
        let session = SessionId(server.sessions);
        assert!(
            !is_dummy_session(session),
            "fewer than {FIRST_DUMMY_SESSION} sessions"
        );
        server.sessions += 1;
        let state = self
            .world
            .create(Some(Key::Session(session)), Object::Session(session, state));
        let xact = self
            .world
            .create(Some(Key::Xact(session)), Object::Xact(Xact::new(session)));
        self.slots.truncate(usize::from(session.0));
        self.slots.push((state, xact));
        session
    }

    /// Returns the state of a session.
    ///
    /// # Panics
    /// Panics if the session was never opened.
    #[inline(always)]
    pub fn session(&self, session: SessionId) -> &SessionState {
        match self.world.read(self.session_slot(session)) {
            Object::Session(_, state) => state,
            other => other.panic_wrong_kind("a session"),
        }
    }

    /// Returns the mutable state of a session.
    ///
    /// # Panics
    /// Panics if the session was never opened.
    pub fn session_mut(&mut self, session: SessionId) -> &mut SessionState {
        let slot = self.session_slot(session);
        match self.world.write(slot) {
            Object::Session(_, state) => state,
            other => other.panic_wrong_kind("a session"),
        }
    }

    /// Counts a random value generated by the session and returns its position in the session's stream.
    pub(crate) fn next_random_index(&mut self, session: SessionId) -> u64 {
        let before = self.session(session).generated.uuids;
        self.world
            .trace
            .push(session, TraceEvent::RandomDraw(before));
        Rc::make_mut(&mut self.session_mut(session).generated).uuids += 1;
        before + 1 + self.draws.skipped
    }

    /// Sets or clears the session's pending request and returns the previous one.
    pub(crate) fn set_pending(
        &mut self,
        session: SessionId,
        pending: Option<Rc<PendingRequest>>,
    ) -> Option<Rc<PendingRequest>> {
        let begins = pending.is_some();
        let before = std::mem::replace(&mut self.session_mut(session).pending, pending);
        if begins != before.is_some() {
            let busy = &mut self.world.counters_mut().busy;
            *busy = if begins { *busy + 1 } else { *busy - 1 };
        }
        before
    }

    #[inline(always)]
    fn session_slot(&self, session: SessionId) -> Slot {
        match self.slots.get(usize::from(session.0)) {
            Some((state, _)) => *state,
            None => Key::Session(session).panic_missing(),
        }
    }

    #[inline(always)]
    pub(crate) fn xact_slot(&self, session: SessionId) -> Slot {
        match self.slots.get(usize::from(session.0)) {
            Some((_, xact)) => *xact,
            None => self.dummy_xact_slot(session),
        }
    }

    /// Returns the number of sessions ever opened. Sessions are numbered from 0.
    pub fn session_count(&self) -> u8 {
        self.server().sessions
    }

    /// Returns the digest of a session and its transaction.
    pub(crate) fn session_digest(&mut self, session: SessionId, renaming: &Renaming) -> u128 {
        self.fingerprint();
        let state = self.session_slot(session);
        let xact = self.xact_slot(session);
        let state = self.world.digest_renamed(state, renaming);
        let own = state.wrapping_add(self.world.digest_renamed(xact, renaming));
        if self.ssi_in_use() {
            own.wrapping_add(self.world.digest_renamed(crate::txn::ssi::SLOT, renaming))
        } else {
            own
        }
    }

    /// Returns the catalog and records a read of all of it in the footprint.
    pub fn catalog(&mut self) -> &Catalog {
        self.world.footprint.read(name::CATALOG);
        self.catalog_unrecorded()
    }

    /// Returns the catalog without recording a read, for reports and digests.
    ///
    /// # Panics
    /// Never panics in practice, because the catalog always exists.
    #[inline]
    pub fn catalog_unrecorded(&self) -> &Catalog {
        match self.world.read(CATALOG) {
            Object::Catalog(catalog) => catalog,
            other => other.panic_wrong_kind("the catalog"),
        }
    }

    /// Returns the schema that a session sees, with its search path applied, and a stamp that
    /// identifies the content. Records a read of the catalog.
    #[inline]
    pub(crate) fn schema_of(&mut self, session: SessionId) -> (Rc<Schema>, u64) {
        self.world.footprint.read(name::CATALOG);
        let (schema, stamp) = self.catalog_unrecorded().view(Some(session));
        if schema.schemas.is_empty() && self.session(session).settings.is_plain() {
            (Rc::clone(schema), stamp)
        } else {
            self.schema_with_path(session, None)
        }
    }

    /// Like [`schema_of`](Self::schema_of), but records no read. If `path` is given, it overrides
    /// the session's search path.
    pub(crate) fn schema_with_path(
        &self,
        session: SessionId,
        path: Option<&str>,
    ) -> (Rc<Schema>, u64) {
        let (schema, stamp) = self.catalog_unrecorded().view(Some(session));
        let settings = self.session(session).settings.get();
        let path = path.or_else(|| settings.search_path());
        let time_zone = self.session(session).settings.time_zone();
        if path.is_none() && schema.schemas.is_empty() && time_zone.is_utc() {
            return (Rc::clone(schema), stamp);
        }
        let names = search_path(
            path.unwrap_or("\"$user\", public"),
            session,
            schema,
            settings,
        );
        let is_public = matches!(&names[..], [name] if &**name == PUBLIC);
        if is_public && time_zone.is_utc() {
            return (Rc::clone(schema), stamp);
        }
        let mut cache = self.search_path_cache.borrow_mut();
        if cache.len() >= MAX_CACHE_ENTRIES {
            cache.clear();
        }
        let key = (stamp, Arc::clone(&names), time_zone);
        let (schema, stamp) = cache.entry(key).or_insert_with(|| {
            let path = (!is_public).then_some(names);
            (
                Rc::new(Schema {
                    path,
                    time_zone,
                    ..Schema::clone(schema)
                }),
                stamp::fresh(),
            )
        });
        (Rc::clone(schema), *stamp)
    }

    /// Returns the mutable catalog and records a write in the footprint.
    ///
    /// # Panics
    /// Never panics in practice, because the catalog always exists.
    pub fn catalog_mut(&mut self) -> &mut Catalog {
        // The change may add a timestamp literal to the schema.
        self.mark_clock_observed();
        self.world.footprint.write(name::CATALOG);
        match self.world.write(CATALOG) {
            Object::Catalog(catalog) => catalog,
            other => other.panic_wrong_kind("the catalog"),
        }
    }

    /// Returns the server's clock and makes the step depend on it.
    #[inline]
    pub fn now_micros(&mut self) -> i64 {
        self.world.footprint.read(name::CLOCK);
        self.server().now_micros
    }

    /// Returns the server's clock without recording a read, for reports.
    #[inline]
    pub fn now_unrecorded(&self) -> i64 {
        self.server().now_micros
    }

    /// Sets the clock.
    pub fn set_now_micros(&mut self, now_micros: i64) {
        self.world.footprint.write(name::CLOCK);
        let server = self.server_mut();
        server.now_micros = now_micros;
        server.elapsed_micros = 0;
        self.world.counters_mut().committed += 1;
        self.world.on_clock_advance();
    }

    /// Returns how many more microseconds may elapse automatically before the clock is next set.
    /// The bound ensures that programs that store the time in an endless loop return to earlier
    /// states.
    pub(crate) fn remaining_auto_micros(&self) -> i64 {
        const SPARE: i64 = 12;
        if self.is_clock_unbounded {
            i64::MAX
        } else {
            SPARE - self.server().elapsed_micros
        }
    }

    /// Advances the clock automatically by `micros`, up to the remaining budget.
    pub(crate) fn auto_advance_clock(&mut self, micros: i64) {
        let remaining = self.remaining_auto_micros();
        if micros > remaining {
            self.differences.record_including_setup(&STOPPED_CLOCK);
        }
        let micros = micros.min(remaining);
        let is_bounded = !self.is_clock_unbounded;
        if micros > 0 {
            self.world.footprint.write(name::CLOCK);
            let server = self.server_mut();
            server.now_micros += micros;
            if is_bounded {
                server.elapsed_micros += micros;
            }
            self.world.counters_mut().committed += 1;
            self.world.on_clock_advance();
        }
    }

    /// Returns a counter that increases with every commit that wrote data and with every clock
    /// change.
    #[inline]
    pub fn committed_version(&self) -> u64 {
        self.world.counters().committed
    }

    /// Creates a sequence with its last value and a flag for whether `nextval` has already returned
    /// that value. The sequence is removed again if the transaction of `session` rolls back.
    ///
    /// # Panics
    /// Panics if the OID is in use or no transaction is open.
    pub fn create_sequence(&mut self, session: SessionId, rel: RelId, last: i64, called: bool) {
        self.world.create(
            Some(Key::Sequence(rel)),
            Object::Sequence(rel, last, called),
        );
        self.relation_changes_mut(session).created.push(rel);
    }

    /// Returns a sequence's last value as the session sees it, and whether `nextval` has already
    /// returned it.
    pub fn sequence(&mut self, session: SessionId, rel: RelId) -> Option<(i64, bool)> {
        self.world.trace.record_shared_access();
        if self.world.footprint.is_on() {
            self.world.footprint.read(name::sequence(rel));
        }
        let levels = self.xact(session).levels.iter().rev();
        let mut changed = levels.filter_map(Level::relations);
        let altered = changed.find_map(|relations| relations.sequences.get(&rel));
        if let Some(altered) = altered {
            return Some(*altered);
        }
        let slot = self.world.find(Key::Sequence(rel))?;
        match self.world.read(slot) {
            Object::Sequence(_, last, called) => Some((*last, *called)),
            _ => None,
        }
    }

    /// Sets the value of a sequence. A rollback does not undo this unless the transaction has
    /// altered the sequence.
    ///
    /// # Panics
    /// Panics if the sequence does not exist.
    pub fn set_sequence(&mut self, session: SessionId, rel: RelId, last: i64, called: bool) {
        let levels = self.xact(session).levels.iter();
        let mut changed = levels.filter_map(Level::relations);
        if changed.any(|relations| relations.sequences.contains_key(&rel)) {
            let levels = self.xact_mut(session).levels.iter_mut().rev();
            let changed = levels.filter(|level| level.relations().is_some());
            let mut altered =
                changed.filter_map(|level| level.relations_mut().sequences.get_mut(&rel));
            if let Some(altered) = altered.next() {
                *altered = (last, called);
            }
            return;
        }
        self.put_sequence(rel, last, called);
    }

    /// Sets a sequence value that other sessions see only after commit, as `ALTER SEQUENCE` does.
    /// The caller must hold a lock that blocks `nextval`.
    ///
    /// # Panics
    /// Panics if no transaction is open.
    pub fn alter_sequence(&mut self, session: SessionId, rel: RelId, last: i64, called: bool) {
        if self.world.footprint.is_on() {
            self.world.footprint.write(name::sequence(rel));
        }
        let changed = self.relation_changes_mut(session);
        changed.sequences.insert(rel, (last, called));
    }

    /// Sets the value of a sequence for all sessions.
    pub(crate) fn put_sequence(&mut self, rel: RelId, last: i64, called: bool) {
        if self.world.footprint.is_on() {
            self.world.footprint.write(name::sequence(rel));
        }
        let Some(slot) = self.world.find(Key::Sequence(rel)) else {
            panic!("{rel:?} is not a sequence")
        };
        *self.world.write(slot) = Object::Sequence(rel, last, called);
    }

    #[inline(always)]
    pub(crate) fn server(&self) -> &Server {
        Store::server_in(&self.world)
    }

    #[inline(always)]
    pub(crate) fn server_in(world: &World<Object>) -> &Server {
        match world.read(SERVER) {
            Object::Server(server) => server,
            other => other.panic_wrong_kind("the server"),
        }
    }

    pub(crate) fn server_mut(&mut self) -> &mut Server {
        match self.world.write(SERVER) {
            Object::Server(server) => server,
            other => other.panic_wrong_kind("the server"),
        }
    }

    /// Returns all sessions ever opened, followed by the dummy sessions of prepared transactions.
    pub(crate) fn sessions_in(world: &World<Object>) -> impl Iterator<Item = SessionId> + use<> {
        Store::server_in(world).all_sessions()
    }

    pub(crate) fn xact_in(world: &World<Object>, session: SessionId) -> &Xact {
        let slot = world.find(Key::Xact(session));
        match slot.map(|slot| world.read(slot)) {
            Some(Object::Xact(xact)) => xact,
            _ => Key::Session(session).panic_missing(),
        }
    }
}
