//! The `pg_stat_activity` view. It lists client sessions only, not background processes.

use rowlock_model::Value;
use rowlock_model::schedule::SessionId;

use super::{DATABASE, DATABASE_OID};
use crate::session::state::{BlockState, SessionState, WaitReason};
use crate::txn::two_phase::is_dummy_session;
use crate::{Store, Tag};

/// The maximum displayed query length in bytes: `track_activity_query_size` minus the terminator.
const MAX_QUERY_LEN: usize = 1_023;

/// Returns one row per session. `reader` is the session that queries the view.
pub(super) fn rows(store: &Store, reader: SessionId) -> Vec<Value> {
    store
        .sessions()
        .filter(|session| {
            !is_dummy_session(*session) && store.session(*session).terminated.is_none()
        })
        .map(|session| row(store, session, session == reader))
        .collect()
}

fn row(store: &Store, session: SessionId, is_reader: bool) -> Value {
    let state = store.session(session);
    let active = is_reader || state.pending.is_some();
    let mut row = vec![Value::Null; 22];
    row[0] = Value::Int(DATABASE_OID);
    row[1] = Value::text(DATABASE);
    row[2] = Value::Int(store.pid(session));
    row[4] = Value::Int(10);
    row[5] = Value::text("postgres");
    row[6] = state
        .settings
        .get()
        .show("application_name")
        .map_or(Value::Null, Value::Text);
    row[9] = Value::Int(-1);
    let activity = &state.activity;
    row[10] = Value::TimestampTz(activity.opened_micros);
    // An error ends the transaction immediately unless a savepoint keeps it open.
    if let Some(transaction) = &state.transaction
        && store.xact(session).is_open()
    {
        row[11] = Value::TimestampTz(transaction.start_micros);
    }
    if activity.query.is_some() {
        row[12] = Value::TimestampTz(activity.query_micros);
    }
    row[13] = Value::TimestampTz(activity.change_micros);
    let (kind, event) = wait_event(store, session, state, is_reader);
    row[14] = kind.map_or(Value::Null, Value::text);
    row[15] = event.map_or(Value::Null, Value::text);
    row[16] = Value::text(match state.block {
        _ if active => "active",
        BlockState::Idle | BlockState::Implicit => "idle",
        BlockState::Open => "idle in transaction",
        BlockState::Failed => "idle in transaction (aborted)",
    });
    let xact = store.xact(session);
    if let Some(level) = xact.levels.first().filter(|level| level.has_own_xid) {
        row[17] = Value::Int(i64::from(level.xids[0].0));
    }
    if let Some(xmin) = xact.xmin {
        row[18] = Value::Int(i64::from(xmin.0));
    }
    row[20] = Value::text(truncate_query(
        activity.query.as_deref().unwrap_or_default(),
    ));
    row[21] = Value::text("client backend");
    Value::Array(row.into())
}

/// Returns `wait_event_type` and `wait_event` (PostgreSQL manual, tables 28.4 to 28.13).
fn wait_event(
    store: &Store,
    session: SessionId,
    state: &SessionState,
    is_reader: bool,
) -> (Option<&'static str>, Option<&'static str>) {
    let event = match state.pending.as_ref().map(|pending| &pending.waiting) {
        None if is_reader => return (None, None),
        None | Some(WaitReason::Interrupted(_)) => ("Client", "ClientRead"),
        Some(WaitReason::Pause(_)) => return (None, None),
        Some(WaitReason::SafeSnapshot) => ("IPC", "SafeSnapshot"),
        Some(WaitReason::Sleep(_)) => ("Timeout", "PgSleep"),
        Some(WaitReason::Lock) => match store.awaited_lock(session) {
            // The lock has been granted, so the session counts as running.
            None => return (None, None),
            Some(lock) => {
                let event = match lock.tag {
                    Tag::Relation(_) | Tag::Indexes(_) => "relation",
                    Tag::Tuple(..) => "tuple",
                    Tag::Transaction(_) => "transactionid",
                    Tag::Speculative(_) => "spectoken",
                    Tag::Virtual(_) => "virtualxid",
                    Tag::Advisory(_) => "advisory",
                };
                ("Lock", event)
            }
        },
    };
    (Some(event.0), Some(event.1))
}

/// Truncates a query to the displayed length.
fn truncate_query(query: &str) -> &str {
    let mut end = query.len().min(MAX_QUERY_LEN);
    while !query.is_char_boundary(end) {
        end -= 1;
    }
    &query[..end]
}
