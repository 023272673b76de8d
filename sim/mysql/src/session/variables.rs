//! System variables: assignment with `SET`, and reading with `@@name` and `SHOW VARIABLES`.
//!
//! One table states the effect of every variable that the simulator knows. Any other variable of
//! the real server is `unsupported`.

use rowlock_engine::observation::Observed;
use rowlock_engine::setting::SettingClass;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Isolation, Value};
use rowlock_sql_mysql_sqlite::functions::zone;
use rowlock_sql_mysql_sqlite::parse::ast::Scope;
use rowlock_sql_mysql_sqlite::plan::query;
use rowlock_sql_mysql_sqlite::types::Collation;

use super::sql_mode::SqlMode;
use super::state::{Completion, Settings};
use crate::errors;
use crate::flavor::{Flavor, Server};
use crate::optimizer::switch::OptimizerSwitch;
use crate::protocol::observe_own_session;
use crate::storage::store::Store;

/// The value type of a variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// `ON` or `OFF`, which read as 1 or 0 in expressions.
    Bool,
    /// An integer.
    Number,
    /// A string.
    Text,
}

/// The scope of a variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VariableScope {
    /// Global and session. Each session starts with the global value.
    Both,
    /// Global only.
    Global,
    /// Session only.
    Session,
}

/// The effect of setting a variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    /// The variable takes effect through a field of [`Settings`].
    Field,
    /// The variable is an input to the choice of query plans.
    Planner,
    /// The value is only stored. It cannot affect results, locks or timing, for the given reason.
    Harmless(&'static str),
    /// A resource limit that no simulated program reaches. It can be raised, but not lowered.
    Limit,
    /// Only the default is supported: another value would matter but is not modeled.
    DefaultOnly,
    /// The server does not allow setting it.
    ReadOnly,
}

/// The definition of a modeled system variable.
struct VariableDef {
    name: &'static str,
    kind: Kind,
    scope: VariableScope,
    effect: Effect,
    /// The default value on MySQL and on MariaDB, or `None` where the variable does not exist.
    /// It is empty if [`Settings::new`] computes it.
    usual: [Option<&'static str>; 2],
}

const fn define(
    name: &'static str,
    kind: Kind,
    scope: VariableScope,
    effect: Effect,
    usual: [Option<&'static str>; 2],
) -> VariableDef {
    VariableDef {
        name,
        kind,
        scope,
        effect,
        usual,
    }
}

const fn same(value: &'static str) -> [Option<&'static str>; 2] {
    [Some(value), Some(value)]
}

// The reasons why variables are harmless.
const BINLOG: &str = "the binary log is disabled";
const BUFFER: &str = "a buffer size affects at most the order of unordered results";
const DURABILITY: &str = "the server never crashes";
const EVENTS: &str = "events are unsupported";
const INTERACTIVE: &str = "no client connects as an interactive client";
const JOIN_SIZE: &str = "it applies only if max_join_size, which is unsupported, is lowered";
const LIMIT: &str = "the limit can only be raised, and the default is never reached";
const LOG: &str = "it affects only the server's log and monitor output";
const NETWORK: &str = "a client never stalls in the middle of a packet";
const STATISTICS: &str = "it affects only optimizer statistics, and plans are explored for all";
const UNIQUE: &str = "MySQL skips a check only with change buffering, which is disabled";
const TABLE_STATUS: &str = "the cached columns of information_schema are unsupported";

/// The modeled system variables.
#[rustfmt::skip]
const VARIABLES: &[VariableDef] = {
    use Effect::{DefaultOnly, Field, Harmless, Limit, Planner, ReadOnly};
    use VariableScope::{Both, Global, Session};
    use Kind::{Bool, Number, Text};
    &[
        define("auto_increment_increment", Number, Both, DefaultOnly, same("1")),
        define("auto_increment_offset", Number, Both, DefaultOnly, same("1")),
        define("autocommit", Bool, Both, Field, same("ON")),
        define("binlog_format", Text, Both, Harmless(BINLOG), [Some("ROW"), Some("MIXED")]),
        define("binlog_row_image", Text, Both, Harmless(BINLOG), same("FULL")),
        define("character_set_client", Text, Both, Field, same("utf8mb4")),
        define("character_set_connection", Text, Both, Field, same("utf8mb4")),
        define("character_set_results", Text, Both, Field, same("utf8mb4")),
        define("collation_connection", Text, Both, Field, same("")),
        define("completion_type", Text, Both, Field, same("NO_CHAIN")),
        define("cte_max_recursion_depth", Number, Both, DefaultOnly, [Some("1000"), None]),
        define("datadir", Text, Global, ReadOnly, same("/var/lib/mysql/")),
        define("default_storage_engine", Text, Both, DefaultOnly, same("InnoDB")),
        define("div_precision_increment", Number, Both, Field, same("4")),
        define("error_count", Number, Session, ReadOnly, same("0")),
        define("event_scheduler", Text, Global, Harmless(EVENTS), [Some("ON"), Some("OFF")]),
        define("foreign_key_checks", Bool, Both, Field, same("ON")),
        define("group_concat_max_len", Number, Both, Field, same("")),
        define("gtid_mode", Text, Global, ReadOnly, [Some("OFF"), None]),
        define("have_profiling", Text, Global, ReadOnly, same("YES")),
        define("hostname", Text, Global, ReadOnly, same("localhost")),
        define("identity", Number, Session, ReadOnly, same("0")),
        define("idle_readonly_transaction_timeout", Number, Both, Field, [None, Some("0")]),
        define("idle_transaction_timeout", Number, Both, Field, [None, Some("0")]),
        define("idle_write_transaction_timeout", Number, Both, Field, [None, Some("0")]),
        define("in_transaction", Bool, Session, ReadOnly, [None, Some("OFF")]),
        define("information_schema_stats_expiry", Number, Both, Harmless(TABLE_STATUS),
            [Some("86400"), None]),
        define("init_connect", Text, Global, DefaultOnly, same("")),
        define("innodb_autoinc_lock_mode", Number, Global, ReadOnly, [Some("2"), Some("1")]),
        define("innodb_deadlock_detect", Bool, Global, Field, same("ON")),
        define("innodb_flush_log_at_trx_commit", Number, Global, Harmless(DURABILITY), same("0")),
        define("innodb_lock_wait_timeout", Number, Both, Field, same("50")),
        define("innodb_print_all_deadlocks", Bool, Global, Harmless(LOG), same("OFF")),
        define("innodb_rollback_on_timeout", Bool, Global, ReadOnly, same("OFF")),
        define("innodb_snapshot_isolation", Bool, Both, Field, [None, Some("OFF")]),
        define("innodb_stats_auto_recalc", Bool, Global, Harmless(STATISTICS), same("ON")),
        define("innodb_stats_persistent", Bool, Global, Harmless(STATISTICS), same("ON")),
        define("innodb_status_output", Bool, Global, Harmless(LOG), same("OFF")),
        define("innodb_status_output_locks", Bool, Global, Harmless(LOG), same("OFF")),
        define("innodb_strict_mode", Bool, Both, DefaultOnly, same("ON")),
        define("innodb_table_locks", Bool, Both, Field, same("ON")),
        define("interactive_timeout", Number, Both, Harmless(INTERACTIVE), same("28800")),
        define("join_buffer_size", Number, Both, Harmless(BUFFER), same("262144")),
        define("last_insert_id", Number, Session, ReadOnly, same("0")),
        define("license", Text, Global, ReadOnly, same("GPL")),
        define("lock_wait_timeout", Number, Both, Field, [Some("31536000"), Some("86400")]),
        define("log_bin", Bool, Global, ReadOnly, same("OFF")),
        define("long_query_time", Text, Both, Harmless(LOG), same("10.000000")),
        define("low_priority_updates", Bool, Both, Field, same("OFF")),
        define("lower_case_table_names", Number, Global, ReadOnly, same("0")),
        define("max_allowed_packet", Number, Global, Limit, [Some("67108864"), Some("16777216")]),
        define("max_connections", Number, Global, Limit, same("151")),
        define("max_execution_time", Number, Both, Field, [Some("0"), None]),
        define("max_recursive_iterations", Number, Both, DefaultOnly, [None, Some("1000")]),
        define("max_sp_recursion_depth", Number, Both, DefaultOnly, same("0")),
        define("max_statement_time", Text, Both, Field, [None, Some("0.000000")]),
        define("net_read_timeout", Number, Both, Harmless(NETWORK), same("30")),
        define("net_write_timeout", Number, Both, Harmless(NETWORK), same("60")),
        define("note_verbosity", Text, Both, Field, [None, Some("basic,explain")]),
        define("optimizer_switch", Text, Both, Planner, same("")),
        define("optimizer_use_condition_selectivity", Number, Both, Harmless(STATISTICS),
            [None, Some("4")]),
        define("performance_schema", Bool, Global, ReadOnly, same("ON")),
        define("port", Number, Global, ReadOnly, same("3306")),
        define("pseudo_thread_id", Number, Session, ReadOnly, same("0")),
        define("read_buffer_size", Number, Both, Harmless(BUFFER), same("131072")),
        define("read_only", Bool, Global, DefaultOnly, same("OFF")),
        define("server_id", Number, Global, DefaultOnly, same("1")),
        define("sort_buffer_size", Number, Both, Harmless(BUFFER),
            [Some("262144"), Some("2097152")]),
        define("sql_auto_is_null", Bool, Both, DefaultOnly, same("OFF")),
        define("sql_big_selects", Bool, Both, Harmless(JOIN_SIZE), same("ON")),
        define("sql_log_bin", Bool, Session, Harmless(BINLOG), same("ON")),
        define("sql_mode", Text, Both, Field, same("")),
        define("sql_notes", Bool, Both, Field, same("ON")),
        define("sql_safe_updates", Bool, Both, DefaultOnly, same("OFF")),
        define("sql_select_limit", Text, Both, DefaultOnly, same("18446744073709551615")),
        define("super_read_only", Bool, Global, DefaultOnly, [Some("OFF"), None]),
        define("system_time_zone", Text, Global, ReadOnly, same("UTC")),
        define("time_zone", Text, Both, Field, same("+00:00")),
        define("transaction_isolation", Text, Both, Field, same("REPEATABLE-READ")),
        define("transaction_read_only", Bool, Both, Field, same("OFF")),
        define("tx_isolation", Text, Both, Field, [None, Some("REPEATABLE-READ")]),
        define("tx_read_only", Bool, Both, Field, [None, Some("OFF")]),
        define("unique_checks", Bool, Both, Field, same("ON")),
        define("use_stat_tables", Text, Both, Harmless(STATISTICS),
            [None, Some("PREFERABLY_FOR_QUERIES")]),
        define("version", Text, Global, ReadOnly, same("")),
        define("version_comment", Text, Global, ReadOnly, same("simulated by Rowlock")),
        define("wait_timeout", Number, Both, Field, same("28800")),
        define("warning_count", Number, Session, ReadOnly, same("0")),
    ]
};

/// All variables of the real servers, one per line. A name that only some servers have is followed
/// by their codes: `m` for MySQL 9.7, `0` for MariaDB 10.11 and `8` for MariaDB 11.8.
const NAMES: &str = include_str!("variables.txt");

/// Returns the error for a variable that is not [modeled](VariableDef).
fn unmodeled_variable_error(flavor: Flavor, name: &str) -> DbError {
    let mark = match flavor.server {
        Server::MySql => 'm',
        Server::MariaDb1011 => '0',
        Server::MariaDb118 => '8',
    };
    let exists = NAMES.lines().any(|line| match line.split_once(' ') {
        Some((variable, of)) => variable == name && of.contains(mark),
        None => line == name,
    });
    if exists {
        DbError::unsupported(format!("the variable {name}"), None)
    } else {
        errors::unknown_variable(name)
    }
}

fn find(flavor: Flavor, name: &str) -> Option<&'static VariableDef> {
    let variable = VARIABLES.iter().find(|variable| variable.name == name)?;
    let exists = variable.usual(flavor).is_some() && flavor.has_variable(name);
    exists.then_some(variable)
}

/// Returns why the simulator accepts values other than the default for the variable `name`, or
/// `None` if it does not.
pub fn class(flavor: Flavor, name: &str) -> Option<SettingClass> {
    match find(flavor, name)?.effect {
        _ if name == "unique_checks" && !flavor.is_mariadb() => {
            Some(SettingClass::Harmless(UNIQUE))
        }
        Effect::Field => Some(SettingClass::Modeled),
        Effect::Planner => Some(SettingClass::Planner),
        Effect::Harmless(reason) => Some(SettingClass::Harmless(reason)),
        Effect::Limit => Some(SettingClass::Harmless(LIMIT)),
        Effect::DefaultOnly | Effect::ReadOnly => None,
    }
}

impl VariableDef {
    fn usual(&self, flavor: Flavor) -> Option<&'static str> {
        self.usual[usize::from(flavor.is_mariadb())]
    }

    /// Parses a string as a value of this variable's type.
    fn value(&self, text: &str) -> Value {
        match self.kind {
            Kind::Text => Value::text(text),
            Kind::Bool => Value::Int(i64::from(text == "ON")),
            Kind::Number => text.parse().map_or_else(|_| Value::text(text), Value::Int),
        }
    }

    /// Formats a value as `SHOW VARIABLES` does.
    fn format_value(&self, value: &Value) -> String {
        match (self.kind, value) {
            (Kind::Bool, Value::Int(0)) => "OFF".to_owned(),
            (Kind::Bool, Value::Int(_)) => "ON".to_owned(),
            _ => errors::display_value(value),
        }
    }
}

/// Returns the result type of a variable. Numbers are unsigned, except those that represent named
/// values.
pub(crate) fn kind(name: &str) -> query::Kind {
    let variable = VARIABLES.iter().find(|variable| variable.name == name);
    match variable.map(|variable| (variable.kind, name)) {
        Some((Kind::Text, _)) => query::Kind::Text,
        Some((_, "in_transaction")) => query::Kind::Unsigned,
        Some((Kind::Bool, _) | (_, "innodb_autoinc_lock_mode")) | None => query::Kind::Int,
        Some((Kind::Number, _)) => query::Kind::Unsigned,
    }
}

/// Returns the name of an isolation level as used in variable values.
fn level_name(level: Isolation) -> &'static str {
    match level {
        Isolation::ReadUncommitted => "READ-UNCOMMITTED",
        Isolation::ReadCommitted => "READ-COMMITTED",
        Isolation::RepeatableRead => "REPEATABLE-READ",
        Isolation::Serializable => "SERIALIZABLE",
    }
}

/// Returns the session value of a variable, or its global value if `global` is set.
///
/// # Errors
/// Fails if the variable does not exist or has no value in the requested scope.
pub(crate) fn get(
    store: &Store,
    session: SessionId,
    name: &str,
    global: bool,
) -> Result<Value, DbError> {
    let variable =
        find(store.flavor, name).ok_or_else(|| unmodeled_variable_error(store.flavor, name))?;
    if global && variable.scope == VariableScope::Session {
        return Err(errors::only_session_variable(name));
    }
    Ok(value(store, session, variable, global))
}

/// Records that the running statement reads a variable, if it shows more than a setting.
pub(crate) fn observe(store: &mut Store, session: SessionId, name: &str) {
    match name {
        "last_insert_id" | "identity" | "warning_count" | "error_count" => {
            observe_own_session(store, session, Observed::Diagnostics);
        }
        "pseudo_thread_id" => observe_own_session(store, session, Observed::Sessions),
        _ => {}
    }
}

fn value(store: &Store, session: SessionId, variable: &VariableDef, global: bool) -> Value {
    let state = store.session(session);
    match variable.name {
        "version" => return Value::text(store.flavor.version()),
        "in_transaction" => return Value::Int(i64::from(state.in_transaction)),
        "last_insert_id" | "identity" => return Value::Int(state.last_insert_id),
        "pseudo_thread_id" => return Value::Int(store.connection_id(session)),
        "warning_count" => return Value::Int(state.diagnostics.len() as i64),
        "error_count" => {
            let errors = state.diagnostics.iter().filter(|d| d.level == "Error");
            return Value::Int(errors.count() as i64);
        }
        _ => {}
    }
    let settings = if global || variable.scope == VariableScope::Global {
        store.globals()
    } else {
        &state.settings
    };
    value_from_settings(settings, variable, store.flavor)
}

fn value_from_settings(settings: &Settings, variable: &VariableDef, flavor: Flavor) -> Value {
    let bool = |b: bool| Value::Int(i64::from(b));
    match variable.name {
        "autocommit" => bool(settings.autocommit),
        "tx_isolation" | "transaction_isolation" => Value::text(level_name(settings.isolation)),
        "tx_read_only" | "transaction_read_only" => bool(settings.read_only),
        "completion_type" => Value::text(settings.completion.name()),
        "div_precision_increment" => Value::Int(settings.division_digits.into()),
        "foreign_key_checks" => bool(settings.foreign_key_checks),
        "innodb_deadlock_detect" => bool(settings.detects_deadlocks),
        "innodb_rollback_on_timeout" => bool(settings.rolls_back_on_timeout),
        "innodb_table_locks" => bool(settings.table_locks),
        "innodb_lock_wait_timeout" => Value::Int(settings.row_timeout_s),
        "lock_wait_timeout" => Value::Int(settings.metadata_timeout_s),
        "max_execution_time" => Value::Int(settings.statement_timeout_micros / 1_000),
        "max_statement_time" => {
            let seconds = settings.statement_timeout_micros as f64 / 1e6;
            Value::text(format!("{seconds:.6}"))
        }
        "innodb_snapshot_isolation" => bool(settings.snapshot_isolation),
        "sql_mode" => Value::text(settings.sql_mode.to_string()),
        "wait_timeout" => Value::Int(settings.idle.session_s),
        "idle_transaction_timeout" => Value::Int(settings.idle.transaction_s),
        "idle_readonly_transaction_timeout" => Value::Int(settings.idle.read_only_s),
        "idle_write_transaction_timeout" => Value::Int(settings.idle.write_s),
        "character_set_connection" => Value::text(settings.collation.charset()),
        "collation_connection" => Value::text(settings.collation.name()),
        "group_concat_max_len" => Value::Int(settings.group_concat_limit),
        "unique_checks" => bool(settings.unique_checks),
        "low_priority_updates" => bool(settings.low_priority_updates),
        name => match settings.others.get(name) {
            Some(value) => value.clone(),
            None => variable.value(variable.usual(flavor).unwrap_or_default()),
        },
    }
}

/// Returns the name and value of all variables, as `SHOW VARIABLES` lists them.
pub(crate) fn list(store: &Store, session: SessionId, global: bool) -> Vec<(&'static str, String)> {
    let exists = |variable: &&VariableDef| {
        find(store.flavor, variable.name).is_some()
            && !(global && variable.scope == VariableScope::Session)
    };
    let variable = VARIABLES.iter().filter(exists);
    let row = |k: &VariableDef| (k.name, k.format_value(&value(store, session, k, global)));
    variable.map(row).collect()
}

fn wrong_type(name: &str) -> DbError {
    let message = format!("Incorrect argument type to variable '{name}'");
    errors::mysql(1232, "42000", message)
}

fn number(name: &str, value: &Value) -> Result<i64, DbError> {
    match value {
        Value::Int(i) => Ok(*i),
        Value::Bool(b) => Ok(i64::from(*b)),
        _ => Err(wrong_type(name)),
    }
}

fn parse_bool(name: &str, value: &Value) -> Result<bool, DbError> {
    match value {
        Value::Int(0) | Value::Bool(false) => Ok(false),
        Value::Int(1) | Value::Bool(true) => Ok(true),
        Value::Text(s) if s.eq_ignore_ascii_case("on") || s.eq_ignore_ascii_case("true") => {
            Ok(true)
        }
        Value::Text(s) if s.eq_ignore_ascii_case("off") || s.eq_ignore_ascii_case("false") => {
            Ok(false)
        }
        Value::Int(_) | Value::Text(_) => {
            Err(errors::wrong_value(name, &errors::display_value(value)))
        }
        _ => Err(wrong_type(name)),
    }
}

/// Clamps a number to a range, adding a warning if it was out of range.
fn clamp_with_warning(
    name: &str,
    value: &Value,
    min: i64,
    max: i64,
    warnings: &mut Vec<(u16, String)>,
) -> Result<i64, DbError> {
    let requested = number(name, value)?;
    let clamped = requested.clamp(min, max);
    if clamped != requested {
        let message = format!("Truncated incorrect {name} value: '{requested}'");
        warnings.push((1292, message));
    }
    Ok(clamped)
}

/// Parses an isolation level from a variable value.
fn parse_isolation(name: &str, value: &Value) -> Result<Isolation, DbError> {
    if let Value::Int(ordinal) = value {
        let found = usize::try_from(*ordinal).ok();
        let found = found.and_then(|ordinal| Isolation::ALL.get(ordinal).copied());
        return found.ok_or_else(|| errors::wrong_value(name, &ordinal.to_string()));
    }
    let text = value.as_str().unwrap_or_default();
    let found = Isolation::ALL
        .into_iter()
        .find(|level| level_name(*level).eq_ignore_ascii_case(text));
    found.ok_or_else(|| errors::wrong_value(name, text))
}

/// Sets a variable and returns any warnings. `value` is `None` for `DEFAULT`. The caller handles
/// the side effects of changing the session's `autocommit`.
///
/// # Errors
/// Fails if the variable does not exist or does not accept the value. Returns an `unsupported`
/// error for a variable that affects behavior but is not modeled.
pub(crate) fn set(
    store: &mut Store,
    session: SessionId,
    scope: Scope,
    name: &str,
    value: Option<&Value>,
) -> Result<Vec<(u16, String)>, DbError> {
    let flavor = store.flavor;
    let variable = find(flavor, name).ok_or_else(|| unmodeled_variable_error(flavor, name))?;
    let global = scope == Scope::Global;
    match (variable.effect, variable.scope, global) {
        (Effect::ReadOnly, ..) => return Err(errors::read_only_variable(name)),
        (_, VariableScope::Global, false) => return Err(errors::only_global_variable(name)),
        (_, VariableScope::Session, true) => return Err(errors::only_session_variable(name)),
        _ => {}
    }
    let value = match (value, global) {
        (Some(value), _) => value.clone(),
        (None, true) => {
            let fresh = Settings::new(flavor, Isolation::RepeatableRead);
            value_from_settings(&fresh, variable, flavor)
        }
        (None, false) => value_from_settings(store.globals(), variable, flavor),
    };
    if variable.effect == Effect::DefaultOnly {
        let usual = variable.usual(flavor).unwrap_or_default();
        if variable.format_value(&value).eq_ignore_ascii_case(usual) {
            return Ok(Vec::new());
        }
        return Err(DbError::unsupported(format!("setting {name}"), None));
    }
    let mut warnings = Vec::new();
    if flavor.deprecates_variable(name) {
        let message = format!("'@@{name}' is deprecated and will be removed in a future release.");
        warnings.push((1287, message));
    }
    let settings = if global {
        store.globals_mut()
    } else {
        &mut store.session_mut(session).settings
    };
    apply_setting(settings, flavor, variable, &value, &mut warnings)?;
    Ok(warnings)
}

/// Restores the session value of a variable that [`set`] has changed since `before`.
pub(crate) fn restore(store: &mut Store, session: SessionId, name: &str, before: &Settings) {
    let flavor = store.flavor;
    let variable = find(flavor, name).expect("the variable was set");
    let settings = &mut store.session_mut(session).settings;
    if variable.effect == Effect::Field {
        let value = value_from_settings(before, variable, flavor);
        let restored = apply_setting(settings, flavor, variable, &value, &mut Vec::new());
        debug_assert!(restored.is_ok(), "{name} rejects its own value");
    }
    match before.others.get_key_value(name) {
        Some((name, value)) => settings.others.insert(name.clone(), value.clone()),
        None => settings.others.remove(name),
    };
}

/// Applies a server startup option such as `--innodb_lock_wait_timeout=2`.
///
/// # Errors
/// Returns an `unsupported` error for an option that affects behavior but is not modeled.
pub(crate) fn apply_startup_option(store: &mut Store, option: &str) -> Result<(), DbError> {
    let unsupported = || DbError::unsupported(format!("the server option {option}"), None);
    let text = option.trim_start_matches('-');
    let text = text.strip_prefix("loose-").unwrap_or(text);
    let (name, value) = text.split_once('=').unwrap_or((text, "1"));
    let name = name.replace('-', "_");
    // These options concern only replication, which is not simulated.
    if matches!(&*name, "gtid_mode" | "enforce_gtid_consistency") {
        return Ok(());
    }
    let flavor = store.flavor;
    let variable = find(flavor, &name).ok_or_else(unsupported)?;
    let value = match variable.kind {
        Kind::Text => Value::text(value),
        _ => value
            .parse()
            .map_or_else(|_| Value::text(value), Value::Int),
    };
    match variable.effect {
        Effect::DefaultOnly => return Err(unsupported()),
        Effect::ReadOnly if name != "innodb_rollback_on_timeout" => return Err(unsupported()),
        _ => {}
    }
    apply_setting(
        store.globals_mut(),
        flavor,
        variable,
        &value,
        &mut Vec::new(),
    )
}

fn apply_setting(
    settings: &mut Settings,
    flavor: Flavor,
    variable: &VariableDef,
    value: &Value,
    warnings: &mut Vec<(u16, String)>,
) -> Result<(), DbError> {
    let name = variable.name;
    match name {
        "autocommit" => settings.autocommit = parse_bool(name, value)?,
        "tx_isolation" | "transaction_isolation" => {
            settings.isolation = parse_isolation(name, value)?
        }
        "tx_read_only" | "transaction_read_only" => settings.read_only = parse_bool(name, value)?,
        "completion_type" => settings.completion = parse_completion(name, value)?,
        "div_precision_increment" => {
            let digits = clamp_with_warning(name, value, 0, 30, warnings)?;
            settings.division_digits = u8::try_from(digits).unwrap_or(4);
        }
        "optimizer_switch" => OptimizerSwitch::assign(settings, flavor, value)?,
        "foreign_key_checks" => settings.foreign_key_checks = parse_bool(name, value)?,
        "innodb_deadlock_detect" => settings.detects_deadlocks = parse_bool(name, value)?,
        "innodb_rollback_on_timeout" => settings.rolls_back_on_timeout = parse_bool(name, value)?,
        "innodb_table_locks" => settings.table_locks = parse_bool(name, value)?,
        "innodb_lock_wait_timeout" => {
            let (min, max) = flavor.row_timeout_range_s();
            settings.row_timeout_s = clamp_with_warning(name, value, min, max, warnings)?;
        }
        "lock_wait_timeout" => {
            let (min, max) = flavor.metadata_timeout_range_s();
            settings.metadata_timeout_s = clamp_with_warning(name, value, min, max, warnings)?;
        }
        "max_execution_time" => {
            let ms = clamp_with_warning(name, value, 0, u32::MAX.into(), warnings)?;
            settings.statement_timeout_micros = ms * 1_000;
        }
        "max_statement_time" => {
            let text = errors::display_value(value);
            let seconds: f64 = text.parse().map_err(|_| wrong_type(name))?;
            let clamped = seconds.clamp(0.0, YEAR_S as f64);
            if clamped != seconds {
                warnings.push((1292, format!("Truncated incorrect {name} value: '{text}'")));
            }
            settings.statement_timeout_micros = (clamped * 1e6).round() as i64;
        }
        "wait_timeout" => {
            settings.idle.session_s = clamp_with_warning(name, value, 1, YEAR_S, warnings)?
        }
        "idle_transaction_timeout" => {
            settings.idle.transaction_s = clamp_with_warning(name, value, 0, YEAR_S, warnings)?
        }
        "idle_readonly_transaction_timeout" => {
            settings.idle.read_only_s = clamp_with_warning(name, value, 0, YEAR_S, warnings)?
        }
        "idle_write_transaction_timeout" => {
            settings.idle.write_s = clamp_with_warning(name, value, 0, YEAR_S, warnings)?
        }
        "sql_mode" => settings.sql_mode = parse_sql_mode(flavor, value, warnings)?,
        "time_zone" => {
            let (minutes, shown) = parse_time_zone(flavor, value)?;
            settings.utc_offset_minutes = minutes;
            store_value(settings, flavor, variable, Value::text(shown));
        }
        "character_set_client"
        | "character_set_connection"
        | "character_set_results"
        | "collation_connection" => {
            set_encoding(settings, flavor, variable, value)?;
        }
        "sql_notes" | "note_verbosity" => set_notes(settings, flavor, variable, value)?,
        "group_concat_max_len" => {
            settings.group_concat_limit = clamp_with_warning(name, value, 4, i64::MAX, warnings)?
        }
        "unique_checks" => settings.unique_checks = parse_bool(name, value)?,
        "low_priority_updates" => settings.low_priority_updates = parse_bool(name, value)?,
        "innodb_snapshot_isolation" => settings.snapshot_isolation = parse_bool(name, value)?,
        _ => {
            let value = match variable.kind {
                Kind::Bool => Value::Int(i64::from(parse_bool(name, value)?)),
                Kind::Number => Value::Int(number(name, value)?),
                Kind::Text => Value::text(errors::display_value(value)),
            };
            let default = variable.value(variable.usual(flavor).unwrap_or_default());
            if variable.effect == Effect::Limit && value.as_int() < default.as_int() {
                return Err(DbError::unsupported(format!("lowering {name}"), None));
            }
            store_value(settings, flavor, variable, value);
        }
    }
    Ok(())
}

/// The maximum of most timeouts, in seconds.
const YEAR_S: i64 = 31_536_000;

/// Stores the value of a variable that has no field of its own. The default is not stored, so that
/// equal settings have equal fingerprints.
fn store_value(settings: &mut Settings, flavor: Flavor, variable: &VariableDef, value: Value) {
    if value == variable.value(variable.usual(flavor).unwrap_or_default()) {
        settings.others.remove(variable.name)
    } else {
        settings.others.insert(variable.name.into(), value)
    };
}

fn parse_sql_mode(
    flavor: Flavor,
    value: &Value,
    warnings: &mut Vec<(u16, String)>,
) -> Result<SqlMode, DbError> {
    let mode = match value {
        Value::Text(text) => SqlMode::parse(flavor, text)?,
        Value::Int(0) => SqlMode::default(),
        Value::Null => return Err(errors::wrong_value("sql_mode", "NULL")),
        _ => return Err(DbError::unsupported("sql_mode as a number", None)),
    };
    if mode.is_partly_strict() && !flavor.is_mariadb() {
        let message = "'NO_ZERO_DATE', 'NO_ZERO_IN_DATE' and 'ERROR_FOR_DIVISION_BY_ZERO' sql \
                       modes should be used with strict mode. They will be merged with strict mode \
                       in a future release.";
        warnings.push((3135, message.to_owned()));
    }
    Ok(mode)
}

/// Parses a time zone. Returns its offset from UTC in minutes, and its name as the server shows it.
fn parse_time_zone(flavor: Flavor, value: &Value) -> Result<(i16, String), DbError> {
    let text = value.as_str().ok_or_else(|| wrong_type("time_zone"))?;
    // The system time zone is UTC, and the time zone tables are assumed to be loaded.
    let mut utc = ["SYSTEM", "UTC", "Etc/UTC", "GMT"].into_iter();
    if let Some(name) = utc.find(|name| name.eq_ignore_ascii_case(text)) {
        return Ok((0, name.to_owned()));
    }
    if text.starts_with(|c: char| c.is_ascii_alphabetic()) {
        // Index searches on `TIMESTAMP` columns rely on a conversion that preserves order.
        return match zone::constant_offset(text) {
            Some(minutes) => Ok((minutes, text.to_owned())),
            None => Err(DbError::unsupported(
                format!("the named time zone {text}"),
                None,
            )),
        };
    }
    let Some(minutes) = zone::parse_offset(text, flavor.dialect()) else {
        let message = format!("Unknown or incorrect time zone: '{text}'");
        return Err(errors::mysql(1298, "HY000", message));
    };
    let sign = if minutes < 0 { '-' } else { '+' };
    let size = minutes.abs();
    Ok((minutes, format!("{sign}{:02}:{:02}", size / 60, size % 60)))
}

/// Sets a character set or the collation of the connection. Text is never converted, so characters
/// that would need it are unsupported.
fn set_encoding(
    settings: &mut Settings,
    flavor: Flavor,
    variable: &VariableDef,
    value: &Value,
) -> Result<(), DbError> {
    let name = variable.name;
    let dialect = flavor.dialect();
    let (collation, feature) = match (name, value.as_str()) {
        ("collation_connection", text) => (
            text.and_then(|text| Collation::from_name(text, dialect)),
            "this collation",
        ),
        (_, text) => (
            text.and_then(|text| Collation::default_for_charset(text, dialect)),
            "this character set",
        ),
    };
    match collation.filter(|collation| *collation != Collation::Binary) {
        Some(collation) if name.ends_with("_connection") => settings.collation = collation,
        Some(collation) => {
            store_value(settings, flavor, variable, Value::text(collation.charset()))
        }
        // Results are then sent in the character sets of their columns.
        None if name == "character_set_results" && value.is_null() => {
            store_value(settings, flavor, variable, Value::Null)
        }
        None => return Err(DbError::unsupported(feature, None)),
    }
    let others = ["character_set_client", "character_set_results"].into_iter();
    let charsets = others.filter_map(|name| settings.others.get(name)?.as_str());
    let max_char = |charset| match charset {
        "utf8mb4" => char::MAX,
        "utf8mb3" => '\u{ffff}',
        _ => '\x7f',
    };
    let connection = max_char(settings.collation.charset());
    settings.max_char = charsets.map(max_char).fold(connection, char::min);
    Ok(())
}

/// Sets `sql_notes` or `note_verbosity`. Either can turn notes off.
fn set_notes(
    settings: &mut Settings,
    flavor: Flavor,
    variable: &VariableDef,
    value: &Value,
) -> Result<(), DbError> {
    let value = match (variable.kind, &*errors::display_value(value)) {
        (Kind::Bool, _) => Value::Int(parse_bool(variable.name, value)?.into()),
        (_, "" | "0") => Value::text(""),
        (_, "basic,explain") => value.clone(),
        _ => return Err(DbError::unsupported("this note_verbosity", None)),
    };
    store_value(settings, flavor, variable, value);
    let is_off = |name: &str| settings.others.contains_key(name);
    settings.records_notes = !is_off("sql_notes") && !is_off("note_verbosity");
    Ok(())
}

fn parse_completion(name: &str, value: &Value) -> Result<Completion, DbError> {
    let found = Completion::ALL.into_iter().enumerate().find(|(i, kind)| {
        value.as_int() == Some(*i as i64)
            || value
                .as_str()
                .is_some_and(|s| s.eq_ignore_ascii_case(kind.name()))
    });
    match found {
        Some((_, kind)) => Ok(kind),
        None => Err(errors::wrong_value(name, &errors::display_value(value))),
    }
}
