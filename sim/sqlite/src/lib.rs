#![doc = include_str!("../README.md")]
//!
//! # Modules
//!
//! | Modules | Responsibility |
//! | --- | --- |
//! | `database`, `audit`, `inspect` | The interface to the explorer |
//! | `object`, `image`, `rows`, `session` | The state: the file, its contents and the connections |
//! | `lock`, `journal`, `wal`, `transaction` | File locks, journal modes, the write-ahead log, transactions and savepoints |
//! | `statement`, `optimizer`, `exec` | Running a statement and choosing its access paths |
//! | `foreign_key`, `referential` | Foreign key checks and actions |
//! | `trigger`, `sequence` | Triggers and `AUTOINCREMENT` |
//! | `ddl`, `alter` | DDL statements |
//! | `pragma`, `table_info` | `PRAGMA` statements |
//! | `footprint`, `tracing` | Recording the objects and rows that a statement accesses |

mod alter;
mod audit;
mod database;
mod ddl;
mod exec;
mod footprint;
mod foreign_key;
mod image;
mod inspect;
mod journal;
mod lock;
mod object;
mod optimizer;
mod pragma;
mod referential;
mod rows;
mod sequence;
mod session;
mod statement;
mod table_info;
mod tracing;
mod transaction;
mod trigger;
mod wal;

use std::rc::{Rc, Weak};
use std::sync::Arc;

use rowlock_engine::database::START_MICROS;
use rowlock_engine::observation::Observations;
use rowlock_engine::preemption::Preemptor;
use rowlock_model::schedule::SessionId;
use rustc_hash::FxHashMap;

use self::database::{Script, StatementIds};
use self::image::Schema;
pub use self::object::{Counters, Key, Object};
pub use self::pragma::pragma_class;
use rowlock_engine::server_ids::RandomUsage;
use rowlock_engine::world::{Slot, World};
use rowlock_sql_mysql_sqlite::parse::Parsed;
use rowlock_sql_mysql_sqlite::plan::Plan;

use self::object::{File, Inner};
use self::session::SessionState;

/// The result of `sqlite_version()`. It matches the version bundled with the live sessions.
const VERSION: &str = "3.51.3";

/// A simulated SQLite database file, with the connections of all processes to it.
#[derive(Clone, Debug)]
pub struct Sqlite {
    world: World<Object>,
    file: Slot,
    clock: Slot,
    /// The parsed prepared statements. They are not part of the model state.
    prepared: Vec<Script>,
    /// The SQL text of each prepared statement.
    texts: Vec<Arc<str>>,
    ids: StatementIds,
    scripts: FxHashMap<Arc<str>, Script>,
    /// Cached plans, keyed by the address of the parsed statement. Each is valid for one schema.
    plans: FxHashMap<usize, CachedPlan>,
    /// Whether a statement has read the clock since the setup. Not affected by undo.
    has_read_clock: bool,
    /// Whether new rowids skip values. Not part of the state.
    has_key_gaps: bool,
    draws: RandomUsage,
    observations: Observations,
    /// Selects the point at which the current step pauses. Not part of the state.
    preemptor: Preemptor,
}

/// A cached plan and the schema that it was made for.
#[derive(Clone, Debug)]
struct CachedPlan {
    /// Keeps the statement alive, so that no other statement can reuse its address.
    _statement: Rc<Parsed>,
    /// Only identifies the schema. Each DDL statement has a schema of its own, which must not outlive it.
    schema: Weak<Schema>,
    plan: Rc<Plan>,
}

impl Default for Sqlite {
    fn default() -> Sqlite {
        Sqlite::new(START_MICROS)
    }
}

impl Sqlite {
    /// Creates an empty database that uses a rollback journal, with the clock set to `now_micros`.
    pub fn new(now_micros: i64) -> Sqlite {
        let mut world = World::new();
        let file = world.create(Some(Key::File), Object(Inner::File(File::default())));
        let clock = world.create(Some(Key::Clock), Object(Inner::Clock(now_micros)));
        Sqlite {
            world,
            file,
            clock,
            prepared: Vec::new(),
            texts: Vec::new(),
            ids: FxHashMap::default(),
            scripts: FxHashMap::default(),
            plans: FxHashMap::default(),
            has_read_clock: false,
            has_key_gaps: false,
            draws: RandomUsage::default(),
            observations: Observations::default(),
            preemptor: Preemptor::default(),
        }
    }

    /// Switches the database to write-ahead logging (`PRAGMA journal_mode = wal`).
    #[must_use]
    pub fn with_wal(mut self) -> Sqlite {
        self.file_mut().wal = true;
        self
    }

    fn file(&self) -> &File {
        match &self.world.read(self.file).0 {
            Inner::File(file) => file,
            _ => panic!("the file slot holds another kind of object"),
        }
    }

    fn file_mut(&mut self) -> &mut File {
        match &mut self.world.write(self.file).0 {
            Inner::File(file) => file,
            _ => panic!("the file slot holds another kind of object"),
        }
    }

    fn now(&self) -> i64 {
        match &self.world.read(self.clock).0 {
            Inner::Clock(now) => *now,
            _ => panic!("the clock slot holds another kind of object"),
        }
    }

    fn sessions(&self) -> impl Iterator<Item = SessionId> + use<> {
        (0..self.world.counters().sessions).map(SessionId)
    }

    fn slot(&self, session: SessionId) -> Slot {
        match self.world.find(Key::Session(session)) {
            Some(slot) => slot,
            None => panic!("there is no session {}", session.0),
        }
    }

    fn session(&self, session: SessionId) -> &SessionState {
        match &self.world.read(self.slot(session)).0 {
            Inner::Session(_, state) => state,
            _ => panic!("the session slot holds another kind of object"),
        }
    }

    fn session_mut(&mut self, session: SessionId) -> &mut SessionState {
        let slot = self.slot(session);
        match &mut self.world.write(slot).0 {
            Inner::Session(_, state) => state,
            _ => panic!("the session slot holds another kind of object"),
        }
    }

    /// Marks the sessions that a commit affects as changed. The commit makes their snapshots stale
    /// and changes the result of `PRAGMA data_version`.
    fn touch_sessions(&mut self) {
        let is_exact = self.world.is_exact();
        for session in self.sessions() {
            if is_exact || self.session(session).snapshot.is_some() {
                let slot = self.slot(session);
                self.world.touch(slot);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rowlock_engine::database::{Database, Request};

    use super::*;

    #[test]
    fn a_setup_keeps_none_of_its_earlier_schemas() {
        let mut db = Sqlite::default();
        let session = db.connect(None);
        let schemas = Vec::from_iter((0..20).map(|number| {
            let sql = format!("CREATE TABLE t{number} (id int)");
            db.submit(session, &Request::Batch(sql.into()));
            Rc::downgrade(&db.file().image.schema)
        }));
        assert_eq!(db.file().image.schema.tables.len(), 20);
        let kept = schemas.iter().filter_map(Weak::upgrade);
        assert_eq!(kept.count(), 1);
    }
}
