//! The storage half of the server: one world, and what can be done to it.

use std::cell::RefCell;
use std::hash::Hash;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::trace::TraceEvent;
use rowlock_model::schedule::SessionId;
use rustc_hash::FxHashMap;

use super::catalog::{Schema, temporary_schema};
use super::object::{Key, Object, name};
use crate::session::settings::Settings;
use crate::session::state::PendingRequest;
use crate::session::statement::Planned;
use crate::txn::two_phase::{FIRST_DUMMY_SESSION, is_dummy_session};
use crate::utility::role::SUPERUSER;
use crate::{Catalog, Level, Prepared, RelId, SessionState, Ssi, VersionId, Xact};
use rowlock_engine::database::{Abstraction, Footprint, Mark};
use rowlock_engine::server_ids;
use rowlock_engine::stamp;
use rowlock_engine::world::{Digest, Renaming, Slot, World};
use rowlock_sql_postgres::plan::catalog::Catalog as _;
use rowlock_sql_postgres::plan::qualified::{self, PUBLIC};
use rowlock_sql_postgres::plan::types::Type;
use rowlock_sql_postgres::plan::variables::Variables;

/// What belongs to the server as a whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// The clock: microseconds since 1970-01-01 00:00:00 UTC.
    pub now_micros: i64,
    /// How much of that has passed by itself since somebody moved the clock.
    pub elapsed_micros: i64,
    /// The sessions that were opened, ended ones included.
    pub sessions: u8,
    /// Commits that some kept snapshot does not see, oldest first, with the versions that they made
    /// or ended.
    pub recent: Vec<(u64, Vec<VersionId>)>,
    /// The prepared transactions.
    pub prepared: Vec<Prepared>,
    /// The sessions that listen, in the order in which they began to.
    pub listeners: Vec<SessionId>,
}

impl Server {
    pub(crate) fn digest(&self, digest: &mut Digest) {
        // Recent commits count through the versions that carry them.
        digest.timestamp(self.now_micros);
        self.elapsed_micros.hash(digest);
        self.sessions.hash(digest);
        self.digest_prepared(digest);
        self.listeners.hash(digest);
    }
}

/// A catalogue as seen along a search path, with its stamp, by stamp of the whole one and path.
type SearchPathCache = FxHashMap<(u64, Arc<[Arc<str>]>), (Rc<Schema>, u64)>;

/// The storage half of a server. All state is in its world; all of it can be undone.
#[derive(Clone, Debug)]
pub struct Store {
    pub(crate) world: World<Object>,
    /// Where the state and the transaction of each session are, for those that were ever opened; an
    /// undone opening leaves a stale entry, which the next one replaces.
    slots: Vec<(Slot, Slot)>,
    /// Schemas as they are seen along other search paths than the usual one; follows from the catalogue.
    search_path_cache: RefCell<SearchPathCache>,
    /// Plans of the statements of functions; follows from what they were made of.
    function_plans: FxHashMap<FunctionPlanKey, Rc<Planned>>,
    /// Whether anybody looks at the server's views.
    pub(crate) tracks_views: bool,
    /// Whether any session had a timeout when a statement of it ended.
    pub(crate) has_timers: bool,
    /// Whether statements pause before row locks.
    pub(crate) pauses: bool,
    /// What the order of rows counts for.
    pub(crate) row_order: Abstraction,
    /// What runs now does the same whatever the order of rows ([`rowlock_sql_postgres::plan::is_blind`]).
    pub(crate) is_blind: bool,
    pub(crate) draws: server_ids::RandomUsage,
}

/// What the plan of a statement of a function follows from.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct FunctionPlanKey {
    pub(crate) text: Arc<str>,
    pub(crate) types: Vec<Type>,
    pub(crate) variables: Variables,
    /// Names the schema.
    pub(crate) stamp: u64,
}

/// More plans than this are not kept.
const MAX_CACHE_ENTRIES: usize = 4_096;

/// The schemas of a search path that there are, in order; that of the session's temporary tables first.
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
    /// An empty database whose clock shows `now_micros`.
    pub fn new(now_micros: i64) -> Store {
        let mut world: World<Object> = World::new();
        // The counter holds the last number that was given.
        world.counters_mut().xid = (server_ids::POSTGRES_TRANSACTION.start - 1) as u32;
        // 0 stands for no instant (`ssi`).
        world.counters_mut().instant = 1;
        let server = Server {
            now_micros,
            elapsed_micros: 0,
            sessions: 0,
            recent: Vec::new(),
            prepared: Vec::new(),
            listeners: Vec::new(),
        };
        let slot = world.create(None, Object::Server(server));
        assert_eq!(slot, SERVER);
        let slot = world.create(None, Object::Catalog(Catalog::default()));
        assert_eq!(slot, CATALOG);
        let slot = world.create(None, Object::Ssi(Ssi::default()));
        assert_eq!(slot, crate::txn::ssi::SLOT);
        Store {
            world,
            slots: Vec::new(),
            search_path_cache: RefCell::default(),
            function_plans: FxHashMap::default(),
            tracks_views: false,
            has_timers: false,
            pauses: false,
            row_order: Abstraction::Exact,
            is_blind: false,
            draws: server_ids::RandomUsage::default(),
        }
    }

    /// The plan of a statement of a function, if it was made before.
    pub(crate) fn cached_function_plan(&self, key: &FunctionPlanKey) -> Option<Rc<Planned>> {
        self.function_plans.get(key).map(Rc::clone)
    }

    /// Keeps the plan of a statement of a function.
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

    /// Some program can see transaction ids or places of rows (`pg_current_xact_id`, `xmin`, `ctid`,
    /// ...): from now on numbers count in the fingerprint, and steps that hand them out depend on each
    /// other. Not undone.
    pub fn track_exact_ids(&mut self) {
        self.world.set_exact(SERVER);
    }

    /// A transaction id or a version's position was handed out, or a transaction id has ended.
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

    /// Stops recording.
    pub fn end_footprint(&mut self) {
        self.world.footprint.stop();
    }

    /// The footprint since [`begin_footprint`](Self::begin_footprint).
    pub fn footprint(&self) -> Footprint {
        self.world.footprint.footprint()
    }

    /// Says that the present step reads (or writes) something of the executor's own, by a name
    /// that it makes up.
    pub fn touch_name(&mut self, name: u64, write: bool) {
        if write {
            self.world.footprint.write(name);
        } else {
            self.world.footprint.read(name);
        }
    }

    /// Opens a session.
    ///
    /// # Panics
    /// If there are 192 already.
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

    /// A session's state.
    ///
    /// # Panics
    /// If it was never opened.
    #[inline(always)]
    pub fn session(&self, session: SessionId) -> &SessionState {
        match self.world.read(self.session_slot(session)) {
            Object::Session(_, state) => state,
            other => other.panic_wrong_kind("a session"),
        }
    }

    /// A session's state, to be changed.
    ///
    /// # Panics
    /// If it was never opened.
    pub fn session_mut(&mut self, session: SessionId) -> &mut SessionState {
        let slot = self.session_slot(session);
        match self.world.write(slot) {
            Object::Session(_, state) => state,
            other => other.panic_wrong_kind("a session"),
        }
    }

    /// A session draws a random value; how many it has drawn then.
    pub(crate) fn next_random_index(&mut self, session: SessionId) -> u64 {
        self.draws.record_draw();
        let before = self.session(session).generated.uuids;
        self.world
            .trace
            .push(session, TraceEvent::RandomDraw(before));
        let drawn = Rc::make_mut(&mut self.session_mut(session).generated);
        drawn.uuids += 1;
        drawn.uuids
    }

    /// Gives a session a request in flight, or takes it away; gives the one that it had.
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

    /// How many sessions were ever opened; they are numbered from 0.
    pub fn session_count(&self) -> u8 {
        self.server().sessions
    }

    /// The digest of a session and its transaction.
    pub(crate) fn session_digest(&mut self, session: SessionId, renaming: &Renaming) -> u128 {
        self.fingerprint();
        let (state, xact) = (self.session_slot(session), self.xact_slot(session));
        let state = self.world.digest_renamed(state, renaming);
        state.wrapping_add(self.world.digest_renamed(xact, renaming))
    }

    /// The schema. Recorded as a read of the whole catalogue.
    pub fn catalog(&mut self) -> &Catalog {
        self.world.footprint.read(name::CATALOG);
        self.catalog_unrecorded()
    }

    /// The schema, for reports and digests: not recorded.
    ///
    /// # Panics
    /// Never: the catalogue is always there.
    #[inline]
    pub fn catalog_unrecorded(&self) -> &Catalog {
        match self.world.read(CATALOG) {
            Object::Catalog(catalog) => catalog,
            other => other.panic_wrong_kind("the catalogue"),
        }
    }

    /// The schema as a session sees it, also by its search path, and a stamp that names its content;
    /// recorded.
    #[inline]
    pub(crate) fn schema_of(&mut self, session: SessionId) -> (Rc<Schema>, u64) {
        self.world.footprint.read(name::CATALOG);
        let (schema, stamp) = self.catalog_unrecorded().view(Some(session));
        match schema.schemas.is_empty() && self.session(session).settings.is_plain() {
            true => (Rc::clone(schema), stamp),
            false => self.schema_with_path(session, None),
        }
    }

    /// As [`schema_of`](Self::schema_of), not recorded; `path` in place of the session's own search path.
    pub(crate) fn schema_with_path(
        &self,
        session: SessionId,
        path: Option<&str>,
    ) -> (Rc<Schema>, u64) {
        let (schema, stamp) = self.catalog_unrecorded().view(Some(session));
        let settings = self.session(session).settings.get();
        let path = path.or_else(|| settings.search_path());
        if path.is_none() && schema.schemas.is_empty() {
            return (Rc::clone(schema), stamp);
        }
        let names = search_path(
            path.unwrap_or("\"$user\", public"),
            session,
            schema,
            settings,
        );
        if matches!(&names[..], [name] if &**name == PUBLIC) {
            return (Rc::clone(schema), stamp);
        }
        let mut known = self.search_path_cache.borrow_mut();
        if known.len() >= MAX_CACHE_ENTRIES {
            known.clear();
        }
        let key = (stamp, Arc::clone(&names));
        let (schema, stamp) = known
            .entry(key)
            .or_insert_with(|| (Rc::new(schema.with_search_path(names)), stamp::fresh()));
        (Rc::clone(schema), *stamp)
    }

    /// The schema, to be changed.
    ///
    /// # Panics
    /// Never: the catalogue is always there.
    pub fn catalog_mut(&mut self) -> &mut Catalog {
        // It may be about a certain time from now on.
        self.mark_clock_observed();
        self.world.footprint.write(name::CATALOG);
        match self.world.write(CATALOG) {
            Object::Catalog(catalog) => catalog,
            other => other.panic_wrong_kind("the catalogue"),
        }
    }

    /// The server's clock; the step depends on it.
    #[inline]
    pub fn now_micros(&mut self) -> i64 {
        self.world.footprint.read(name::CLOCK);
        self.server().now_micros
    }

    /// The server's clock, for reports: not recorded.
    #[inline]
    pub fn now_unrecorded(&self) -> i64 {
        self.server().now_micros
    }

    /// Moves the clock.
    pub fn set_now_micros(&mut self, now_micros: i64) {
        self.world.footprint.write(name::CLOCK);
        let server = self.server_mut();
        server.now_micros = now_micros;
        server.elapsed_micros = 0;
        self.world.counters_mut().committed += 1;
        self.world.on_clock_advance();
    }

    /// How much time may still pass by itself. No more than that does until somebody moves the clock: so
    /// programs that store the time for ever come back to states in which they were.
    pub(crate) fn remaining_auto_micros(&self) -> i64 {
        const SPARE: i64 = 12;
        SPARE - self.server().elapsed_micros
    }

    /// Some time passes by itself, as far as there is some to spare.
    pub(crate) fn auto_advance_clock(&mut self, micros: i64) {
        let micros = micros.min(self.remaining_auto_micros());
        if micros > 0 {
            self.world.footprint.write(name::CLOCK);
            let server = self.server_mut();
            server.now_micros += micros;
            server.elapsed_micros += micros;
            self.world.counters_mut().committed += 1;
            self.world.on_clock_advance();
        }
    }

    /// Grows with every commit that wrote something, and with the clock.
    #[inline]
    pub fn committed_version(&self) -> u64 {
        self.world.counters().committed
    }

    /// Creates a sequence: its last value, and whether `nextval` has returned that already. Gone
    /// again if the transaction of `session` is rolled back.
    ///
    /// # Panics
    /// If the number is taken, or no transaction is open.
    pub fn create_sequence(&mut self, session: SessionId, rel: RelId, last: i64, called: bool) {
        self.world.create(
            Some(Key::Sequence(rel)),
            Object::Sequence(rel, last, called),
        );
        self.relation_changes_mut(session).created.push(rel);
    }

    /// A sequence's last value as a session sees it, and whether `nextval` has returned that already.
    pub fn sequence(&mut self, session: SessionId, rel: RelId) -> Option<(i64, bool)> {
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

    /// Sets a sequence. Not undone by a rollback of the transaction, unless that has altered it.
    ///
    /// # Panics
    /// If there is no such sequence.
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

    /// Gives a sequence a new value that counts for others when the transaction commits, as
    /// `ALTER SEQUENCE` does. The caller holds a lock that keeps out `nextval`.
    ///
    /// # Panics
    /// If no transaction is open.
    pub fn alter_sequence(&mut self, session: SessionId, rel: RelId, last: i64, called: bool) {
        if self.world.footprint.is_on() {
            self.world.footprint.write(name::sequence(rel));
        }
        let changed = self.relation_changes_mut(session);
        changed.sequences.insert(rel, (last, called));
    }

    /// Sets a sequence for everybody.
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

    /// All sessions that were ever opened, then those who stand for prepared transactions.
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
