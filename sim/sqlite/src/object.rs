//! The objects that make up the simulated SQLite state: the file, the clock and the connections.

use std::hash::Hash;
use std::rc::Rc;

use rowlock_engine::world::{self, Digest, World};
use rowlock_model::schedule::SessionId;

use crate::image::Image;
use crate::session::SessionState;
use crate::wal::Wal;

/// Identifies an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Key {
    /// The database file.
    File,
    /// The machine's clock.
    Clock,
    /// A connection.
    Session(SessionId),
}

/// The state of the database file.
#[derive(Clone, Debug, Default)]
pub(super) struct File {
    /// The committed image.
    pub(super) image: Rc<Image>,
    /// The number of the last commit, which increases monotonically.
    pub(super) version: u64,
    /// Whether `journal_mode = wal` is set.
    pub(super) wal: bool,
    /// The state of the write-ahead log.
    pub(super) log: Wal,
}

/// An object stored in the engine's `World`.
#[derive(Clone, Debug)]
pub struct Object(pub(super) Inner);

#[derive(Clone, Debug)]
pub(super) enum Inner {
    File(File),
    /// Microseconds since 1970.
    Clock(i64),
    Session(SessionId, Box<SessionState>),
}

/// Counters that are part of the state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// The number of connections.
    pub sessions: u8,
    /// Incremented by every commit and every clock advance.
    pub committed: u64,
}

impl world::Object for Object {
    type Key = Key;
    type Counters = Counters;

    #[inline]
    fn dense_index(key: &Key) -> Option<usize> {
        Some(match key {
            Key::File => 0,
            Key::Clock => 1,
            Key::Session(session) => 2 + usize::from(session.0),
        })
    }

    fn digest(&self, world: &World<Object>) -> Option<u128> {
        let mut digest = Digest::new(0x5351_4c69);
        match &self.0 {
            Inner::File(file) => {
                digest.word(1);
                digest.wide(file.image.digest());
                digest.word(u64::from(file.wal));
                if world.is_exact() {
                    file.log.hash(&mut digest);
                }
            }
            Inner::Clock(now) => {
                digest.word(2);
                digest.word(*now as u64);
            }
            Inner::Session(id, state) => {
                digest.word(3);
                digest.word(u64::from(id.0));
                let version = world
                    .find(Key::File)
                    .map_or(0, |slot| match &world.read(slot).0 {
                        Inner::File(file) => file.version,
                        _ => 0,
                    });
                state.digest(version, world.is_exact(), &mut digest);
            }
        }
        Some(digest.finish128())
    }
}
