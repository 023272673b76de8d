//! Classifies the server's configuration parameters (PostgreSQL manual, "Server Configuration").
//!
//! A parameter either takes effect, or is accepted only with values that cannot affect results,
//! locks or timing, or is `unsupported`.

use rowlock_engine::setting::SettingClass;
use rowlock_model::DbError;

/// The values that the simulator accepts for a parameter that it only stores.
#[derive(Clone, Copy, Debug)]
enum Accepts {
    /// Any value, which is harmless for the given reason.
    Harmless(&'static str),
    /// The default and these other values, which are equivalent to it for the given reason.
    Equivalent(&'static str, &'static [&'static str]),
    /// Only the default. Another value would matter, but is not modeled.
    DefaultOnly,
}

// The reasons why parameters are harmless.
const BODIES: &str = "it only decides whether an invalid function fails at creation or when called";
const DURABILITY: &str = "the server never crashes and has no standby";
const ESCAPES: &str =
    "the warning requires standard_conforming_strings = off, which is unsupported";
const FLOATS: &str = "every positive value selects the shortest exact format";
const KEEPALIVE: &str = "the explorer lets the server detect a lost connection at any time";
const LOCALE: &str = "these locales are the C locale";
const LOG: &str = "it affects only the server's log and process title";
const MONITORING: &str = "the simulator collects no cumulative statistics";
const PASSWORDS: &str = "passwords are unsupported";
const PLAN: &str = "it only shifts the choice among plans that the explorer considers anyway";
const POLICIES: &str = "statements on tables with row-level security are unsupported";
const SPEED: &str = "it affects only speed, and a statement may take any time";
const SPELLING: &str = "the value is another name for the default";
const TEXT_SEARCH: &str = "text search is unsupported";
const XML: &str = "xml values are not parsed";

const C_LOCALES: &[&str] = &["POSIX", "C.UTF-8", "C.utf8"];

/// The parameters that take effect, other than those of the planner. The module `settings` parses
/// and stores them.
const MODELED: &[&str] = &[
    "application_name",
    "client_min_messages",
    "deadlock_timeout",
    "default_transaction_deferrable",
    "default_transaction_isolation",
    "default_transaction_read_only",
    "force_parallel_mode",
    "idle_in_transaction_session_timeout",
    "idle_session_timeout",
    "intervalstyle",
    "lock_timeout",
    "role",
    "search_path",
    "statement_timeout",
    "transaction_deferrable",
    "transaction_isolation",
    "transaction_read_only",
    "transaction_timeout",
];

/// The parameters that are only stored and shown, with their defaults.
#[rustfmt::skip]
const STORED: &[(&str, &str, Accepts)] = {
    use Accepts::{DefaultOnly, Equivalent, Harmless};
    &[
        ("array_nulls", "on", DefaultOnly),
        ("check_function_bodies", "on", Harmless(BODIES)),
        ("client_connection_check_interval", "0", DefaultOnly),
        ("commit_delay", "0", Harmless(SPEED)),
        ("commit_siblings", "5", Harmless(SPEED)),
        ("compute_query_id", "auto", Harmless(MONITORING)),
        ("default_statistics_target", "100", Harmless(PLAN)),
        ("default_table_access_method", "heap", DefaultOnly),
        ("default_tablespace", "", Equivalent(SPELLING, &["pg_default"])),
        ("default_text_search_config", "pg_catalog.english", Harmless(TEXT_SEARCH)),
        ("default_toast_compression", "pglz", Harmless(SPEED)),
        ("default_with_oids", "off", DefaultOnly),
        ("effective_cache_size", "4GB", Harmless(PLAN)),
        ("effective_io_concurrency", "1", Harmless(SPEED)),
        ("escape_string_warning", "on", Harmless(ESCAPES)),
        ("exit_on_error", "off", DefaultOnly),
        ("extra_float_digits", "1", Equivalent(FLOATS, &["1", "2", "3"])),
        ("gin_pending_list_limit", "4MB", Harmless(SPEED)),
        ("hash_mem_multiplier", "2", Harmless(PLAN)),
        ("jit", "on", Harmless(SPEED)),
        ("jit_above_cost", "100000", Harmless(SPEED)),
        ("jit_inline_above_cost", "500000", Harmless(SPEED)),
        ("jit_optimize_above_cost", "500000", Harmless(SPEED)),
        ("lc_messages", "C", Equivalent(LOCALE, C_LOCALES)),
        ("lc_monetary", "C", Equivalent(LOCALE, C_LOCALES)),
        ("lc_numeric", "C", Equivalent(LOCALE, C_LOCALES)),
        ("lc_time", "C", Equivalent(LOCALE, C_LOCALES)),
        ("log_duration", "off", Harmless(LOG)),
        ("log_error_verbosity", "default", Harmless(LOG)),
        ("log_executor_stats", "off", Harmless(LOG)),
        ("log_lock_waits", "off", Harmless(LOG)),
        ("log_min_duration_sample", "-1", Harmless(LOG)),
        ("log_min_duration_statement", "-1", Harmless(LOG)),
        ("log_min_error_statement", "error", Harmless(LOG)),
        ("log_min_messages", "warning", Harmless(LOG)),
        ("log_parser_stats", "off", Harmless(LOG)),
        ("log_planner_stats", "off", Harmless(LOG)),
        ("log_statement", "none", Harmless(LOG)),
        ("log_statement_stats", "off", Harmless(LOG)),
        ("log_temp_files", "-1", Harmless(LOG)),
        ("logical_decoding_work_mem", "64MB", Harmless(SPEED)),
        ("maintenance_io_concurrency", "10", Harmless(SPEED)),
        ("maintenance_work_mem", "64MB", Harmless(SPEED)),
        ("max_parallel_maintenance_workers", "2", Harmless(SPEED)),
        ("max_parallel_workers", "8", Harmless(PLAN)),
        ("max_stack_depth", "2MB", DefaultOnly),
        ("parallel_leader_participation", "on", Harmless(PLAN)),
        ("password_encryption", "scram-sha-256", Harmless(PASSWORDS)),
        ("plan_cache_mode", "auto", Harmless(PLAN)),
        ("quote_all_identifiers", "off", DefaultOnly),
        ("row_security", "on", Harmless(POLICIES)),
        ("session_replication_role", "origin", DefaultOnly),
        ("stats_fetch_consistency", "cache", Harmless(MONITORING)),
        ("synchronous_commit", "on", Harmless(DURABILITY)),
        ("tcp_keepalives_count", "0", Harmless(KEEPALIVE)),
        ("tcp_keepalives_idle", "0", Harmless(KEEPALIVE)),
        ("tcp_keepalives_interval", "0", Harmless(KEEPALIVE)),
        ("tcp_user_timeout", "0", Harmless(KEEPALIVE)),
        ("temp_buffers", "8MB", Harmless(SPEED)),
        ("temp_file_limit", "-1", DefaultOnly),
        ("temp_tablespaces", "", DefaultOnly),
        ("track_activities", "on", DefaultOnly),
        ("track_counts", "on", Harmless(MONITORING)),
        ("track_functions", "none", Harmless(MONITORING)),
        ("track_io_timing", "off", Harmless(MONITORING)),
        ("track_wal_io_timing", "off", Harmless(MONITORING)),
        ("transform_null_equals", "off", DefaultOnly),
        ("update_process_title", "on", Harmless(LOG)),
        ("vacuum_cost_delay", "0", Harmless(SPEED)),
        ("vacuum_cost_limit", "200", Harmless(SPEED)),
        ("wal_compression", "off", Harmless(SPEED)),
        ("work_mem", "4MB", Harmless(PLAN)),
        ("xmlbinary", "base64", Harmless(XML)),
        ("xmloption", "content", Harmless(XML)),
    ]
};

/// The remaining server parameters, which are not modeled.
const NOT_MODELED: &[&str] = &[
    "allow_in_place_tablespaces",
    "allow_system_table_mods",
    "archive_cleanup_command",
    "archive_command",
    "archive_library",
    "archive_mode",
    "archive_timeout",
    "authentication_timeout",
    "autovacuum_freeze_max_age",
    "autovacuum_max_workers",
    "autovacuum_multixact_freeze_max_age",
    "autovacuum_vacuum_cost_delay",
    "autovacuum_vacuum_cost_limit",
    "autovacuum_vacuum_insert_scale_factor",
    "autovacuum_vacuum_insert_threshold",
    "autovacuum_work_mem",
    "backend_flush_after",
    "backslash_quote",
    "backtrace_functions",
    "bgwriter_delay",
    "bgwriter_flush_after",
    "bgwriter_lru_maxpages",
    "bgwriter_lru_multiplier",
    "bonjour",
    "bonjour_name",
    "checkpoint_completion_target",
    "checkpoint_flush_after",
    "checkpoint_timeout",
    "checkpoint_warning",
    "cluster_name",
    "config_file",
    "constraint_exclusion",
    "cursor_tuple_fraction",
    "data_checksums",
    "data_directory",
    "data_directory_mode",
    "data_sync_retry",
    "db_user_namespace",
    "debug_assertions",
    "debug_discard_caches",
    "debug_pretty_print",
    "debug_print_parse",
    "debug_print_plan",
    "debug_print_rewritten",
    "dynamic_library_path",
    "dynamic_shared_memory_type",
    "enable_partition_pruning",
    "enable_partitionwise_aggregate",
    "enable_partitionwise_join",
    "enable_tidscan",
    "event_source",
    "extension_destdir",
    "external_pid_file",
    "from_collapse_limit",
    "fsync",
    "full_page_writes",
    "geqo",
    "geqo_effort",
    "geqo_generations",
    "geqo_pool_size",
    "geqo_seed",
    "geqo_selection_bias",
    "geqo_threshold",
    "gin_fuzzy_search_limit",
    "hba_file",
    "hot_standby",
    "hot_standby_feedback",
    "huge_page_size",
    "huge_pages",
    "ident_file",
    "ignore_checksum_failure",
    "ignore_invalid_pages",
    "ignore_system_indexes",
    "jit_debugging_support",
    "jit_dump_bitcode",
    "jit_expressions",
    "jit_profiling_support",
    "jit_provider",
    "jit_tuple_deforming",
    "join_collapse_limit",
    "krb_caseins_users",
    "krb_server_keyfile",
    "lc_collate",
    "lc_ctype",
    "listen_addresses",
    "lo_compat_privileges",
    "local_preload_libraries",
    "log_autovacuum_min_duration",
    "log_checkpoints",
    "log_connections",
    "log_destination",
    "log_directory",
    "log_disconnections",
    "log_file_mode",
    "log_filename",
    "log_hostname",
    "log_line_prefix",
    "log_parameter_max_length",
    "log_parameter_max_length_on_error",
    "log_recovery_conflict_waits",
    "log_replication_commands",
    "log_rotation_age",
    "log_rotation_size",
    "log_startup_progress_interval",
    "log_statement_sample_rate",
    "log_timezone",
    "log_transaction_sample_rate",
    "log_truncate_on_rotation",
    "logging_collector",
    "max_connections",
    "max_files_per_process",
    "max_function_args",
    "max_locks_per_transaction",
    "max_logical_replication_workers",
    "max_pred_locks_per_page",
    "max_pred_locks_per_relation",
    "max_pred_locks_per_transaction",
    "max_prepared_transactions",
    "max_replication_slots",
    "max_slot_wal_keep_size",
    "max_standby_archive_delay",
    "max_standby_streaming_delay",
    "max_sync_workers_per_subscription",
    "max_wal_senders",
    "max_wal_size",
    "max_worker_processes",
    "min_dynamic_shared_memory",
    "min_wal_size",
    "old_snapshot_threshold",
    "port",
    "post_auth_delay",
    "pre_auth_delay",
    "primary_conninfo",
    "primary_slot_name",
    "promote_trigger_file",
    "recovery_end_command",
    "recovery_init_sync_method",
    "recovery_min_apply_delay",
    "recovery_prefetch",
    "recovery_target",
    "recovery_target_action",
    "recovery_target_inclusive",
    "recovery_target_lsn",
    "recovery_target_name",
    "recovery_target_time",
    "recovery_target_timeline",
    "recovery_target_xid",
    "recursive_worktable_factor",
    "remove_temp_files_after_crash",
    "restart_after_crash",
    "restore_command",
    "restrict_nonsystem_relation_kind",
    "segment_size",
    "server_encoding",
    "server_version",
    "server_version_num",
    "session_preload_libraries",
    "shared_buffers",
    "shared_memory_size",
    "shared_memory_size_in_huge_pages",
    "shared_memory_type",
    "shared_preload_libraries",
    "ssl",
    "ssl_ca_file",
    "ssl_cert_file",
    "ssl_ciphers",
    "ssl_crl_dir",
    "ssl_crl_file",
    "ssl_dh_params_file",
    "ssl_ecdh_curve",
    "ssl_key_file",
    "ssl_library",
    "ssl_max_protocol_version",
    "ssl_min_protocol_version",
    "ssl_passphrase_command",
    "ssl_passphrase_command_supports_reload",
    "ssl_prefer_server_ciphers",
    "superuser_reserved_connections",
    "synchronize_seqscans",
    "synchronous_standby_names",
    "syslog_facility",
    "syslog_ident",
    "syslog_sequence_numbers",
    "syslog_split_messages",
    "timezone_abbreviations",
    "trace_notify",
    "trace_recovery_messages",
    "trace_sort",
    "track_activity_query_size",
    "track_commit_timestamp",
    "unix_socket_directories",
    "unix_socket_group",
    "unix_socket_permissions",
    "vacuum_cost_page_dirty",
    "vacuum_cost_page_hit",
    "vacuum_cost_page_miss",
    "vacuum_defer_cleanup_age",
    "vacuum_failsafe_age",
    "vacuum_freeze_min_age",
    "vacuum_freeze_table_age",
    "vacuum_multixact_failsafe_age",
    "vacuum_multixact_freeze_min_age",
    "vacuum_multixact_freeze_table_age",
    "wal_block_size",
    "wal_buffers",
    "wal_consistency_checking",
    "wal_decode_buffer_size",
    "wal_init_zero",
    "wal_keep_size",
    "wal_level",
    "wal_log_hints",
    "wal_receiver_create_temp_slot",
    "wal_receiver_status_interval",
    "wal_receiver_timeout",
    "wal_recycle",
    "wal_retrieve_retry_interval",
    "wal_segment_size",
    "wal_sender_timeout",
    "wal_skip_threshold",
    "wal_sync_method",
    "wal_writer_delay",
    "wal_writer_flush_after",
    "zero_damaged_pages",
];

fn stored(name: &str) -> Option<(&'static str, Accepts)> {
    let (_, default, accepts) = STORED.iter().find(|(stored, ..)| *stored == name)?;
    Some((default, *accepts))
}

/// Returns why the simulator accepts values other than the default for the configuration parameter
/// `name`, or `None` if it does not. The name must be in lowercase.
pub fn parameter_class(name: &str) -> Option<SettingClass> {
    match stored(name) {
        _ if super::settings::is_planner_setting(name) => Some(SettingClass::Planner),
        Some((_, Accepts::Harmless(reason) | Accepts::Equivalent(reason, _))) => {
            Some(SettingClass::Harmless(reason))
        }
        Some((_, Accepts::DefaultOnly)) => None,
        None => MODELED.contains(&name).then_some(SettingClass::Modeled),
    }
}

/// Returns the default of a parameter that is only stored.
pub(crate) fn default_of(name: &str) -> Option<&'static str> {
    stored(name).map(|(default, _)| default)
}

/// Checks the value of a parameter that is only stored, and returns it as `SHOW` prints it.
///
/// # Errors
/// Returns 22023 for a value of the wrong type, and `unsupported` for a value that would matter.
pub(crate) fn check_stored<'v>(name: &str, value: &'v str) -> Result<&'v str, DbError> {
    let unsupported = || DbError::unsupported(format!("setting {name} to {value}"), None);
    let Some((default, accepts)) = stored(name) else {
        // A custom parameter means nothing to the server, unless a loaded module defines it.
        return if name.starts_with("plpgsql.") {
            Err(unsupported())
        } else {
            Ok(value)
        };
    };
    let is_numeric = |text: &str| {
        text.trim()
            .starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c))
    };
    // These two also accept words other than the Boolean ones.
    let is_enum = matches!(name, "synchronous_commit" | "wal_compression");
    let value = match (default, super::settings::parse_bool(name, value)) {
        ("on" | "off", Ok(true)) => "on",
        ("on" | "off", Ok(false)) => "off",
        ("on" | "off", Err(error)) if !is_enum => return Err(error),
        _ if is_numeric(default) && !is_numeric(value) => {
            return Err(crate::errors::invalid_setting(name, value));
        }
        _ => value,
    };
    match accepts {
        _ if value.eq_ignore_ascii_case(default) => Ok(default),
        Accepts::Harmless(_) => Ok(value),
        Accepts::Equivalent(_, values) if values.contains(&value) => Ok(value),
        Accepts::Equivalent(..) | Accepts::DefaultOnly => Err(unsupported()),
    }
}

/// Returns whether `name` is a real server parameter that is not modeled.
pub(crate) fn is_unmodeled(name: &str) -> bool {
    NOT_MODELED.contains(&name)
}
