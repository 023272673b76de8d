//! Numbers that a server gives by itself. Their values are nobody's business, so the simulator takes
//! them from ranges that data hardly has by chance: a replay can tell what they are, and compares
//! them by what they stand for.

use std::ops::Range;

use rowlock_model::Dialect;
use rowlock_model::schedule::{Schedule, SessionId};
use rowlock_model::server_id::ServerIdKind;
use rowlock_model::server_id::{UUID_NODE, collect_server_ids};

/// Process ids of PostgreSQL: the last ones that Linux gives (`pid_max` is 4,194,304).
pub const POSTGRES_PROCESS: Range<i64> = 4_190_001..4_190_257;

/// Transaction ids of PostgreSQL.
pub const POSTGRES_TRANSACTION: Range<i64> = 3_041_000_001..3_042_000_000;

/// Connection ids of MySQL and MariaDB.
pub const INNODB_PROCESS: Range<i64> = 4_191_001..4_191_257;

/// Threads of MySQL's performance schema, each the server's side of a connection.
pub const INNODB_THREAD: Range<i64> = 4_192_001..4_192_257;

/// Transaction ids of InnoDB.
pub const INNODB_TRANSACTION: Range<i64> = 4_193_001..4_193_257;

/// The n-th random number that a session is given. A server's are random; here they are the same in each
/// run, and differ from all others, which is what programs rely on.
pub fn random(session: SessionId, n: u64) -> u64 {
    // A step of SplitMix64, so that the values are in no order.
    let seed = ((u64::from(session.0) + 1) << 40) | n;
    let mut z = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// The n-th random identifier (`uuid`) that a session is given, of version 4. It ends with [`UUID_NODE`], by which
/// a replay knows that a server gives another one.
pub fn random_uuid(session: SessionId, n: u64) -> String {
    let (high, low) = (random(session, 2 * n), random(session, 2 * n + 1));
    format!(
        "{:08x}-{:04x}-4{:03x}-{:04x}-{UUID_NODE}",
        high >> 32,
        high >> 16 & 0xffff,
        high & 0xfff,
        low >> 48 & 0x3fff | 0x8000,
    )
}

/// The n-th identifier of version 1 that a session is given: it begins with the time, so those of a session ascend.
pub fn time_based_uuid(session: SessionId, n: u64) -> String {
    let time = (u64::from(session.0) + 1) << 20 | n;
    format!("{time:08x}-7a1e-11f0-8{:03x}-{UUID_NODE}", session.0)
}

/// What a number in a reply stands for, if the simulated server gave it by itself.
pub fn server_id_kind(dialect: Dialect, number: i64) -> Option<ServerIdKind> {
    let (processes, transactions): (&[Range<i64>], _) = match dialect {
        Dialect::Postgres => (&[POSTGRES_PROCESS], POSTGRES_TRANSACTION),
        Dialect::MySql | Dialect::MariaDb => (&[INNODB_PROCESS, INNODB_THREAD], INNODB_TRANSACTION),
        Dialect::Sqlite => return None,
    };
    if processes.iter().any(|range| range.contains(&number)) {
        return Some(ServerIdKind::Process);
    }
    transactions
        .contains(&number)
        .then_some(ServerIdKind::Transaction)
}

/// The numbers of a simulated schedule that are others on a server.
pub fn server_ids_in(dialect: Dialect, schedule: &Schedule) -> Vec<(ServerIdKind, i64)> {
    collect_server_ids(&schedule.events, |number| server_id_kind(dialect, number))
}

/// Whether a client was given a random value. Such a value follows from the number of its session, so it
/// tells identical workers apart. No part of the state, and not undone.
#[derive(Clone, Copy, Debug, Default)]
pub struct RandomUsage {
    has_clients: bool,
    is_observed: bool,
}

impl RandomUsage {
    /// A client connects. What the set-up has drawn before is the same for all of them.
    pub fn record_client(&mut self) {
        self.has_clients = true;
    }

    /// A value is drawn.
    pub fn record_draw(&mut self) {
        self.is_observed |= self.has_clients;
    }

    /// Whether one was drawn since the first client connected.
    pub fn exposes_session_ids(self) -> bool {
        self.is_observed
    }
}
