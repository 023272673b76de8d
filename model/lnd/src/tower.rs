//! The database of a watchtower client. A watchtower (*tower*) is a server that keeps backups of
//! the states of payment channels. Each state of a channel has a number, its *height*.
//!
//! The client sends each state as an *update* within a *session*, which here is its agreement with
//! the tower, not a database connection. It first *commits* the update, that is, stores it as
//! pending, and later stores the tower's acknowledgment. A session can be deleted once its channels
//! are closed, and to *evaluate* a session is to check that. An index of the acknowledgments is
//! cached in memory.
//!
//! ```sql
//! CREATE TABLE tower_channel (id bigint PRIMARY KEY, db_id bigint NOT NULL, closed_height bigint, writes int NOT NULL);
//! CREATE TABLE tower_session (id bigint PRIMARY KEY, seq_num bigint NOT NULL, last_applied bigint NOT NULL, writes int NOT NULL);
//! CREATE TABLE tower_committed (session bigint, seq bigint, PRIMARY KEY (session, seq));   -- not yet acknowledged
//! CREATE TABLE tower_acked (channel bigint, session bigint, height bigint, PRIMARY KEY (channel, session, height));
//! CREATE TABLE tower_evaluated (session bigint, channel bigint, PRIMARY KEY (session, channel));
//! CREATE TABLE tower_closable (session bigint PRIMARY KEY, height bigint NOT NULL);
//! ```
//!
//! Invariants:
//!
//! * A session with an acknowledged update for a channel is evaluated at least once after that
//!   channel closes. To ensure this, the acknowledgment and the close both make a dummy write
//!   ([`Touch`]) to the channel's row.
//! * A deletable session has no pending updates, which are committed but not acknowledged.
//!   Committing an update writes the session's row and is rejected for a deletable session, and
//!   closing a channel makes a dummy write to the session's row.
//! * Every acknowledged update is stored, and the cache reports only committed data. See
//!   [`CacheRule`].
//!
//! Here a session is closable when it has no unacknowledged updates and all its channels are
//! closed. The limit on a session's total number of updates is not modeled.

use std::collections::BTreeSet;

use rowlock_claims::retry::{BodyError, TrackedSession, TransactionBody, TransactionError};
use rowlock_claims::sync::{Mutex, MutexGuard};
use rowlock_model::{DbError, Host, Session, Value};

use crate::cache::{CacheRule, Key, RangeCache};
use crate::{Store, Touch, TouchTarget, query, scalar_int};

/// When a task locks the in-process mutex that protects the cache of acknowledgments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum MutexOrder {
    /// Never. The cache is correct without it.
    #[default]
    Never,
    /// Always before acquiring a connection.
    BeforeConnection,
    /// A task that stores an acknowledgment locks the mutex inside its transaction, while a task
    /// that fills the cache locks it before it acquires a connection. If the pool is exhausted, one
    /// holds a connection and waits for the mutex, and the other holds the mutex and waits for a
    /// connection. The database cannot detect this deadlock.
    InsideTransaction,
}

/// Options that select between the buggy and the correct variants of the watchtower client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct TowerOptions {
    /// The kind of dummy write with which transactions that would otherwise cause write skew are
    /// made to conflict.
    pub touch: Touch,
    /// When acknowledgments become visible in the cache.
    pub cache: CacheRule,
    /// When a task locks the in-process mutex that protects the cache of acknowledgments.
    pub mutex: MutexOrder,
}

/// The client of a watchtower, a server that keeps backups of the states of payment channels. The
/// tasks of a process share one client.
#[derive(Debug, Default)]
pub struct Tower {
    options: TowerOptions,
    cache: RangeCache,
    mutex: Option<Mutex<()>>,
}

/// The reason that an operation was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TowerError {
    /// The session does not exist.
    #[error("no such session")]
    NoSession,
    /// The update does not have the session's next sequence number.
    #[error("the updates of a session must be committed in order")]
    UnorderedUpdate,
    /// The tower reports having applied more updates than were sent.
    #[error("the tower has applied an update that was never sent")]
    UnallocatedLastApplied,
    /// The tower reports having applied fewer updates than before.
    #[error("the tower has applied fewer updates than it reported before")]
    LastAppliedReversion,
    /// The watchtower session has been marked as deletable because its channels are closed, so it
    /// accepts no more updates.
    #[error("the session is marked for deletion and accepts no more updates")]
    SessionClosable,
    /// The acknowledgment is for an update that is not stored as pending in `tower_committed`.
    #[error("the acknowledged update is not among the session's pending updates")]
    NoCommittedUpdate,
}

/// The watchtower's confirmation that it has received an update, which is the backup of one state
/// of a payment channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    /// The id of the watchtower session in which the update was sent.
    pub session: i64,
    /// The update's sequence number.
    pub seq: i64,
    /// The last sequence number that the tower has applied.
    pub last_applied: i64,
    /// The channel that the update belongs to.
    pub channel: i64,
    /// The number (height) of the channel state that the update backs up.
    pub height: i64,
}

impl Tower {
    /// Creates a client.
    pub fn new(options: TowerOptions) -> Tower {
        Tower {
            options,
            cache: RangeCache::new(),
            mutex: (options.mutex != MutexOrder::Never).then(|| Mutex::new(())),
        }
    }

    async fn lock(&self, order: MutexOrder) -> Option<MutexGuard<'_, ()>> {
        match &self.mutex {
            Some(mutex) if self.options.mutex == order => Some(mutex.lock().await),
            _ => None,
        }
    }

    /// Stores the update with the sequence number `seq` as pending in a watchtower session, until
    /// the tower acknowledges it. `seq` must be the session's next number. Returns the last
    /// sequence number that the tower has applied.
    ///
    /// # Errors
    /// Fails with a [`TowerError`], or with the transaction's error.
    pub async fn commit_update<H: Host>(
        &self,
        store: &Store<H>,
        session: i64,
        seq: i64,
    ) -> Result<i64, TransactionError<TowerError>> {
        store.run(&mut CommitUpdate { session, seq }).await
    }

    /// Stores the watchtower's confirmation that it has received the backup of a channel state.
    ///
    /// # Errors
    /// Fails with a [`TowerError`], or with the transaction's error.
    pub async fn ack_update<H: Host>(
        &self,
        store: &Store<H>,
        ack: Ack,
    ) -> Result<(), TransactionError<TowerError>> {
        let _held = self.lock(MutexOrder::BeforeConnection).await;
        let key = (ack.channel, ack.session);
        let mut work = AckUpdate { tower: self, ack };
        let result = store.run(&mut work).await;
        match (&result, self.options.cache) {
            (Ok(()), CacheRule::PublishAfterCommit) => self.cache.publish(key, ack.height),
            // The acknowledgment may have been stored, so make the next reader load it from the
            // database.
            (Err(_), CacheRule::EvictEachAttempt | CacheRule::PublishAfterCommit) => {
                self.cache.evict(key);
            }
            _ => {}
        }
        result
    }

    /// Returns whether the watchtower has acknowledged the channel state with the number `height`,
    /// for the channel and session in `key`. Reads the database only if the entry is not cached.
    ///
    /// # Errors
    /// Returns the transaction's error.
    pub async fn is_acked<H: Host>(
        &self,
        store: &Store<H>,
        key: Key,
        height: i64,
    ) -> Result<bool, TransactionError<TowerError>> {
        let _held = match self.options.mutex {
            MutexOrder::Never => None,
            order => self.lock(order).await,
        };
        if let Some(heights) = self.cache.get(key) {
            return Ok(heights.contains(&height));
        }
        let token = self.cache.begin_load();
        let heights = store.run(&mut LoadHeights(key)).await?;
        let is_acked = heights.contains(&height);
        self.cache.finish_load(token, key, heights);
        Ok(is_acked)
    }

    /// Records that a payment channel was closed, and returns the ids of the watchtower sessions
    /// that become deletable as a result.
    ///
    /// # Errors
    /// Returns the transaction's error.
    pub async fn mark_channel_closed<H: Host>(
        &self,
        store: &Store<H>,
        channel: i64,
        height: i64,
    ) -> Result<Vec<i64>, TransactionError<TowerError>> {
        let mut work = CloseChannel {
            touch: self.options.touch,
            channel,
            height,
            closable: Vec::new(),
        };
        store.run(&mut work).await
    }
}

fn channel_row(id: i64) -> TouchTarget<'static> {
    TouchTarget {
        table: "tower_channel",
        key: ("id", id.into()),
        rewrite_column: "db_id",
        counter_column: "writes",
    }
}

fn session_row(id: i64) -> TouchTarget<'static> {
    TouchTarget {
        table: "tower_session",
        key: ("id", id.into()),
        rewrite_column: "seq_num",
        counter_column: "writes",
    }
}

/// A transaction that reads the numbers (heights) of the acknowledged channel states for one
/// channel and session.
struct LoadHeights(Key);

async fn read_heights<S: Session>(session: &mut S, key: Key) -> Result<BTreeSet<i64>, DbError> {
    let sql = "SELECT height FROM tower_acked WHERE channel = $1 AND session = $2";
    let result = query(session, sql, &[key.0.into(), key.1.into()]).await?;
    let heights = result.rows.iter().filter_map(|row| row.first()?.as_int());
    Ok(heights.collect())
}

impl<S: Session> TransactionBody<S> for LoadHeights {
    type Output = BTreeSet<i64>;
    type Error = TowerError;

    fn reset(&mut self) {}

    async fn run(
        &mut self,
        session: &mut TrackedSession<'_, S>,
    ) -> Result<BTreeSet<i64>, BodyError<TowerError>> {
        Ok(read_heights(session, self.0).await?)
    }
}

struct CommitUpdate {
    session: i64,
    seq: i64,
}

impl<S: Session> TransactionBody<S> for CommitUpdate {
    type Output = i64;
    type Error = TowerError;

    fn reset(&mut self) {}

    async fn run(
        &mut self,
        session: &mut TrackedSession<'_, S>,
    ) -> Result<i64, BodyError<TowerError>> {
        let (seq_num, last_applied) = read_session(session, self.session).await?;
        if self.seq != seq_num + 1 {
            return Err(BodyError::Application(TowerError::UnorderedUpdate));
        }
        let sql = "SELECT count(*) FROM tower_closable WHERE session = $1";
        if scalar_int(&query(session, sql, &[self.session.into()]).await?) > 0 {
            return Err(BodyError::Application(TowerError::SessionClosable));
        }
        let id = Value::Int(self.session);
        let sql = "UPDATE tower_session SET seq_num = $1 WHERE id = $2";
        query(session, sql, &[self.seq.into(), id.clone()]).await?;
        let sql = "INSERT INTO tower_committed (session, seq) VALUES ($1, $2)";
        query(session, sql, &[id, self.seq.into()]).await?;
        Ok(last_applied)
    }
}

/// Returns a session's last sequence number and the last one that the tower has applied.
async fn read_session<S: Session>(
    session: &mut S,
    id: i64,
) -> Result<(i64, i64), BodyError<TowerError>> {
    let sql = "SELECT seq_num, last_applied FROM tower_session WHERE id = $1";
    let found = query(session, sql, &[id.into()]).await?;
    let value = |name| found.first(name).and_then(Value::as_int);
    match (value("seq_num"), value("last_applied")) {
        (Some(seq_num), Some(last_applied)) => Ok((seq_num, last_applied)),
        _ => Err(BodyError::Application(TowerError::NoSession)),
    }
}

struct AckUpdate<'a> {
    tower: &'a Tower,
    ack: Ack,
}

impl<S: Session> TransactionBody<S> for AckUpdate<'_> {
    type Output = ();
    type Error = TowerError;

    fn reset(&mut self) {
        if self.tower.options.cache == CacheRule::EvictEachAttempt {
            self.tower.cache.evict((self.ack.channel, self.ack.session));
        }
    }

    async fn run(
        &mut self,
        session: &mut TrackedSession<'_, S>,
    ) -> Result<(), BodyError<TowerError>> {
        let ack = self.ack;
        let (seq_num, last_applied) = read_session(session, ack.session).await?;
        if ack.last_applied > seq_num {
            return Err(BodyError::Application(TowerError::UnallocatedLastApplied));
        }
        if ack.last_applied < last_applied {
            return Err(BodyError::Application(TowerError::LastAppliedReversion));
        }
        let id = Value::Int(ack.session);
        let sql = "DELETE FROM tower_committed WHERE session = $1 AND seq = $2";
        if query(session, sql, &[id.clone(), ack.seq.into()])
            .await?
            .affected
            == 0
        {
            return Err(BodyError::Application(TowerError::NoCommittedUpdate));
        }
        let sql = "SELECT closed_height FROM tower_channel WHERE id = $1";
        let channel = query(session, sql, &[ack.channel.into()]).await?;
        let closed = channel.first("closed_height").and_then(Value::as_int);
        self.add_to_index(session).await?;
        let sql = "UPDATE tower_session SET last_applied = $1 WHERE id = $2";
        query(session, sql, &[ack.last_applied.into(), id]).await?;
        if let Some(height) = closed {
            evaluate(session, ack.session, ack.channel, height).await?;
        }
        Ok(())
    }
}

impl AckUpdate<'_> {
    /// Records the acknowledged height in `tower_acked`, unless the cached entry for its channel
    /// and session already contains it. If there is no cached entry, the table is read instead.
    async fn add_to_index<S: Session>(&self, session: &mut S) -> Result<(), DbError> {
        let tower = self.tower;
        let ack = self.ack;
        let _held = tower.lock(MutexOrder::InsideTransaction).await;
        let key = (ack.channel, ack.session);
        let publishes = tower.options.cache == CacheRule::PublishAfterCommit;
        let cached = match tower.cache.get(key) {
            // A cached entry may include heights that were committed after this transaction took
            // its snapshot.
            Some(cached) => cached,
            None => {
                let token = tower.cache.begin_load();
                let read = read_heights(session, key).await?;
                if !publishes {
                    tower.cache.finish_load(token, key, read.clone());
                }
                read
            }
        };
        if cached.contains(&ack.height) {
            return Ok(());
        }
        if cached.is_empty() {
            tower
                .options
                .touch
                .apply(session, channel_row(ack.channel))
                .await?;
        }
        let sql = "INSERT INTO tower_acked (channel, session, height) VALUES ($1, $2, $3)";
        let row = [ack.channel.into(), ack.session.into(), ack.height.into()];
        query(session, sql, &row).await?;
        if !publishes {
            tower.cache.add(key, ack.height);
        }
        Ok(())
    }
}

/// Checks whether the watchtower session `id` can be deleted now that `channel` is closed, and
/// returns the answer. It can if it has no pending updates and all its channels are closed. The
/// check is recorded in `tower_evaluated`, and a deletable session in `tower_closable`.
async fn evaluate<S: Session>(
    session: &mut S,
    id: i64,
    channel: i64,
    height: i64,
) -> Result<bool, DbError> {
    let sql = "SELECT count(*) FROM tower_evaluated WHERE session = $1 AND channel = $2";
    let pair = [Value::Int(id), Value::Int(channel)];
    if scalar_int(&query(session, sql, &pair).await?) == 0 {
        let sql = "INSERT INTO tower_evaluated (session, channel) VALUES ($1, $2)";
        query(session, sql, &pair).await?;
    }
    let sql = "SELECT (SELECT count(*) FROM tower_committed WHERE session = $1) \
               + (SELECT count(*) FROM tower_acked a, tower_channel c \
               WHERE a.session = $2 AND c.id = a.channel AND c.closed_height IS NULL)";
    if scalar_int(&query(session, sql, &[id.into(), id.into()]).await?) > 0 {
        return Ok(false);
    }
    let sql = "SELECT count(*) FROM tower_closable WHERE session = $1";
    if scalar_int(&query(session, sql, &[id.into()]).await?) == 0 {
        let sql = "INSERT INTO tower_closable (session, height) VALUES ($1, $2)";
        query(session, sql, &[id.into(), height.into()]).await?;
    }
    Ok(true)
}

struct CloseChannel {
    touch: Touch,
    channel: i64,
    height: i64,
    /// The ids of the watchtower sessions that the current attempt of this transaction has found to
    /// be deletable.
    closable: Vec<i64>,
}

impl<S: Session> TransactionBody<S> for CloseChannel {
    type Output = Vec<i64>;
    type Error = TowerError;

    fn reset(&mut self) {
        self.closable.clear();
    }

    async fn run(
        &mut self,
        session: &mut TrackedSession<'_, S>,
    ) -> Result<Vec<i64>, BodyError<TowerError>> {
        let channel = Value::Int(self.channel);
        let sql = "SELECT DISTINCT session FROM tower_acked WHERE channel = $1 ORDER BY session";
        let sessions = query(session, sql, std::slice::from_ref(&channel)).await?;
        self.touch.apply(session, channel_row(self.channel)).await?;
        // This update models the insertion of a new row. Without the dummy writes, it does not
        // conflict with a concurrent acknowledgment, which only reads the channel and sees it as
        // open.
        let sql = "UPDATE tower_channel SET closed_height = $1 WHERE id = $2";
        query(session, sql, &[self.height.into(), channel]).await?;
        let ids = sessions.rows.iter().filter_map(|row| row.first()?.as_int());
        for id in ids {
            self.touch.apply(session, session_row(id)).await?;
            if evaluate(session, id, self.channel, self.height).await? {
                self.closable.push(id);
            }
        }
        Ok(self.closable.clone())
    }
}
