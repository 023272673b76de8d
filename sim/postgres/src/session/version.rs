//! The settings that depend on the server's version, and the timer of `transaction_timeout`.

use rowlock_model::PostgresVersion::{self, V15, V16, V17, V18};
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, QueryResult};

use crate::{Store, errors};

/// The parameters that a version removed (from `pg_settings`).
const REMOVED: [(PostgresVersion, &[&str]); 3] = [
    (
        V16,
        &[
            "force_parallel_mode",
            "lc_collate",
            "lc_ctype",
            "promote_trigger_file",
            "vacuum_defer_cleanup_age",
        ],
    ),
    (
        V17,
        &[
            "db_user_namespace",
            "old_snapshot_threshold",
            "trace_recovery_messages",
        ],
    ),
    (V18, &["ssl_ecdh_curve"]),
];

/// The parameters that a version added and that are not modeled (from `pg_settings`).
const ADDED_UNMODELED: [(PostgresVersion, &[&str]); 3] = [
    (
        V16,
        &[
            "createrole_self_grant",
            "debug_io_direct",
            "debug_logical_replication_streaming",
            "debug_parallel_query",
            "enable_presorted_aggregate",
            "file_extend_method",
            "gss_accept_delegation",
            "icu_validation_level",
            "max_parallel_apply_workers_per_subscription",
            "reserved_connections",
            "scram_iterations",
            "send_abort_for_crash",
            "send_abort_for_kill",
            "vacuum_buffer_usage_limit",
        ],
    ),
    (
        V17,
        &[
            "allow_alter_system",
            "commit_timestamp_buffers",
            "enable_group_by_reordering",
            "event_triggers",
            "huge_pages_status",
            "io_combine_limit",
            "max_notify_queue_pages",
            "multixact_member_buffers",
            "multixact_offset_buffers",
            "notify_buffers",
            "serializable_buffers",
            "subtransaction_buffers",
            "summarize_wal",
            "sync_replication_slots",
            "synchronized_standby_slots",
            "trace_connection_negotiation",
            "transaction_buffers",
            "wal_summary_keep_time",
        ],
    ),
    (
        V18,
        &[
            "autovacuum_vacuum_max_threshold",
            "autovacuum_worker_slots",
            "enable_distinct_reordering",
            "enable_self_join_elimination",
            "extension_control_path",
            "file_copy_method",
            "idle_replication_slot_timeout",
            "io_max_combine_limit",
            "io_max_concurrency",
            "io_method",
            "io_workers",
            "log_lock_failures",
            "max_active_replication_origins",
            "md5_password_warnings",
            "num_os_semaphores",
            "oauth_validator_libraries",
            "ssl_groups",
            "ssl_tls13_ciphers",
            "track_cost_delay_timing",
            "vacuum_max_eager_freeze_failure_rate",
            "vacuum_truncate",
        ],
    ),
];

/// Returns the release that a version was compared with, as `server_version` and
/// `server_version_num` show it.
pub(crate) fn release(version: PostgresVersion) -> (&'static str, &'static str) {
    match version {
        V15 => ("15.18", "150018"),
        V16 => ("16.14", "160014"),
        V17 => ("17.12", "170012"),
        V18 => ("18.6", "180006"),
    }
}

/// Returns the value of a read-only parameter that describes the version.
pub(crate) fn show(version: PostgresVersion, name: &str) -> Option<&'static str> {
    match name {
        "server_version" => Some(release(version).0),
        "server_version_num" => Some(release(version).1),
        _ => None,
    }
}

/// Checks a lowercase parameter name against the differences between versions.
///
/// # Errors
/// Returns 42704 if only other versions have the parameter, or `unsupported` if it is one of the
/// newer parameters that are not modeled.
pub(crate) fn check_parameter(version: PostgresVersion, name: &str) -> Result<(), DbError> {
    let is_in = |lists: &[(PostgresVersion, &[&str])]| {
        let mut lists = lists.iter();
        lists.any(|(since, names)| version >= *since && names.contains(&name))
    };
    if is_in(&REMOVED) || (name == "transaction_timeout" && version < V17) {
        return Err(errors::unrecognized_parameter(name));
    }
    if is_in(&ADDED_UNMODELED) {
        return Err(DbError::unsupported(format!("the parameter {name}"), None));
    }
    Ok(())
}

/// The timer of `transaction_timeout` in one transaction.
///
/// It starts with the transaction, or when the setting becomes positive. A new positive value does
/// not restart a running timer. Setting it to 0 stops the timer, and so does any error that reaches
/// the client, even if the transaction continues from a savepoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TransactionTimer {
    /// The value of the setting after the last statement, in milliseconds.
    pub(crate) timeout_ms: i64,
    /// The time at which the timer expires, if it is running.
    pub(crate) due_micros: Option<i64>,
}

impl Store {
    /// Starts the timer if `transaction_timeout` has become positive, and stops it if the setting
    /// has become 0. `result` is that of the statement that just ended, if any.
    pub(crate) fn update_transaction_timer(
        &mut self,
        session: SessionId,
        result: Option<&Result<QueryResult, DbError>>,
    ) {
        let state = self.session(session);
        let timeout_ms = state.settings.get().transaction_timeout_ms;
        let Some(before) = state.transaction.as_ref().map(|t| t.timer) else {
            return;
        };
        if timeout_ms == 0 && before == TransactionTimer::default() {
            return;
        }
        let due_micros = match result {
            Some(Err(_)) => None,
            // `ROLLBACK TO` restores the setting without touching the timer.
            Some(Ok(result)) if &*result.tag == "ROLLBACK" => before.due_micros,
            _ if timeout_ms == before.timeout_ms => before.due_micros,
            _ if timeout_ms == 0 => None,
            _ => before
                .due_micros
                .or_else(|| Some(self.now_micros() + timeout_ms * 1_000)),
        };
        if let Some(transaction) = &mut self.session_mut(session).transaction {
            transaction.timer = TransactionTimer {
                timeout_ms,
                due_micros,
            };
        }
    }
}
