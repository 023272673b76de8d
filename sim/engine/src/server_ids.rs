//! Server-assigned identifiers and random values. Their exact values are arbitrary, so the
//! simulator draws them from ranges that user data is unlikely to contain. A replay can then
//! recognize them and compare them by the object that they identify.

use std::ops::Range;

use rowlock_model::Dialect;
use rowlock_model::schedule::{Schedule, SessionId};
use rowlock_model::server_id::{ServerIdKind, UUID_NODE, collect_server_ids};

use crate::splitmix;

/// PostgreSQL process IDs: the highest ones that Linux assigns (`pid_max` is 4,194,304).
pub const POSTGRES_PROCESS: Range<i64> = 4_190_001..4_190_257;

/// The process IDs or connection IDs of the connections that take the place of closed ones.
const LATER_PROCESS: Range<i64> = 1_412_000_000..1_413_024_000;

/// PostgreSQL transaction IDs.
pub const POSTGRES_TRANSACTION: Range<i64> = 3_041_000_001..3_042_000_000;

/// MySQL and MariaDB connection IDs.
pub const INNODB_PROCESS: Range<i64> = 4_191_001..4_191_257;

/// Thread IDs in MySQL's performance schema, one per connection.
pub const INNODB_THREAD: Range<i64> = 4_192_001..4_192_257;

/// InnoDB transaction IDs.
pub const INNODB_TRANSACTION: Range<i64> = 4_193_001..4_193_257;

/// Returns the process ID or connection ID of a session whose ID `predecessors` earlier connections have
/// had. `first` has the IDs of the sessions without a predecessor. As on a server, the IDs wrap around
/// in the end, here after 4,000 connections with one session ID.
pub fn process_id(first: Range<i64>, session: SessionId, predecessors: u32) -> i64 {
    if predecessors == 0 {
        return first.start + i64::from(session.0);
    }
    let number = i64::from(predecessors) << u8::BITS | i64::from(session.0);
    LATER_PROCESS.start + number % (LATER_PROCESS.end - LATER_PROCESS.start)
}

/// Returns the `n`th random number of a session. Unlike on a real server, it is the same in every
/// run. It is distinct from all others, which is the property that programs rely on.
pub fn random(session: SessionId, n: u64) -> u64 {
    // One SplitMix64 step, so that the values are not ordered.
    splitmix::nth(((u64::from(session.0) + 1) << 40) | n)
}

/// Returns the `n`th version 4 (random) UUID of a session. It ends with [`UUID_NODE`], so that a
/// replay knows that a live server will return a different value.
pub fn random_uuid(session: SessionId, n: u64) -> String {
    let high = random(session, 2 * n);
    let low = random(session, 2 * n + 1);
    format!(
        "{:08x}-{:04x}-4{:03x}-{:04x}-{UUID_NODE}",
        high >> 32,
        high >> 16 & 0xffff,
        high & 0xfff,
        low >> 48 & 0x3fff | 0x8000,
    )
}

/// Returns the `n`th version 1 UUID of a session. It starts with the time, so the UUIDs of one
/// session ascend.
pub fn time_based_uuid(session: SessionId, n: u64) -> String {
    let time = (u64::from(session.0) + 1) << 20 | n;
    format!("{time:08x}-7a1e-11f0-8{:03x}-{UUID_NODE}", session.0)
}

/// Returns the kind of identifier that `number` is, if the simulated server assigned it.
pub fn server_id_kind(dialect: Dialect, number: i64) -> Option<ServerIdKind> {
    let (processes, transactions): (&[Range<i64>], _) = match dialect {
        Dialect::Postgres => (&[POSTGRES_PROCESS, LATER_PROCESS], POSTGRES_TRANSACTION),
        Dialect::MySql | Dialect::MariaDb => (
            &[INNODB_PROCESS, LATER_PROCESS, INNODB_THREAD],
            INNODB_TRANSACTION,
        ),
        Dialect::Sqlite => return None,
    };
    if processes.iter().any(|range| range.contains(&number)) {
        return Some(ServerIdKind::Process);
    }
    transactions
        .contains(&number)
        .then_some(ServerIdKind::Transaction)
}

/// Returns the server-assigned identifiers in a simulated schedule, which will differ on a live
/// server.
pub fn server_ids_in(dialect: Dialect, schedule: &Schedule) -> Vec<(ServerIdKind, i64)> {
    collect_server_ids(&schedule.events, |number| server_id_kind(dialect, number))
}

/// Tracks whether a client has drawn a random value. Such values depend on the session ID, so they
/// distinguish otherwise identical workers. This is not part of the state and is not affected by
/// undo.
#[derive(Clone, Copy, Debug, Default)]
pub struct RandomUsage {
    has_clients: bool,
    is_observed: bool,
    has_uuids: bool,
    /// See [`Configure::skip_draws`](crate::database::Configure::skip_draws).
    pub skipped: u64,
}

impl RandomUsage {
    /// Records that a client has connected. Values drawn earlier, during setup, are the same for
    /// all clients.
    pub fn record_client(&mut self) {
        self.has_clients = true;
    }

    /// Records that a random value was drawn.
    pub fn record_draw(&mut self) {
        self.is_observed |= self.has_clients;
    }

    /// Records that a UUID was generated.
    pub fn record_uuid(&mut self) {
        self.has_uuids |= self.has_clients;
    }

    /// Returns whether a value or a UUID was drawn after the first client connected.
    pub fn exposes_session_ids(self) -> bool {
        self.is_observed || self.has_uuids
    }

    /// Returns whether a value other than a UUID was drawn after the first client connected.
    pub fn has_drawn_number(self) -> bool {
        self.is_observed
    }
}
