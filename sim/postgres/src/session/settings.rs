//! Run-time settings of a session (`SET`, `SHOW`, `RESET`, `set_config`, `current_setting`).
//!
//! Settings are transactional. `SET` outlasts the transaction only if it commits, `SET LOCAL` never
//! does, and `ROLLBACK TO` undoes both. [`SettingStack`] holds the current values and the values
//! that a commit would leave, plus a copy of both for every open transaction and subtransaction.
//!
//! A setting that is not listed here is reported as unknown, as on the server. If the server has it
//! but the simulator cannot honor it, it is rejected as unsupported.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::pooler::{TRACKED_SETTINGS, TrackedValues};
use rowlock_engine::world::{Digest, Renaming};
use rowlock_model::{DbError, Isolation, PostgresVersion};
use rowlock_sql_postgres::plan::cost::PlannerSettings;
use rowlock_sql_postgres::plan::types::zone::Zone;
use smallvec::SmallVec;

use super::version;
use crate::errors;

/// The setting values of one session.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Settings {
    /// The version of the server, which determines the parameters that exist.
    pub(crate) server_version: PostgresVersion,
    /// The maximum duration of a transaction in milliseconds. 0 disables the timeout.
    pub(crate) transaction_timeout_ms: i64,
    /// The maximum duration of a lock wait in milliseconds. 0 disables the timeout.
    pub(crate) lock_timeout_ms: i64,
    /// The maximum duration of a statement in milliseconds. 0 disables the timeout.
    pub(crate) statement_timeout_ms: i64,
    /// The maximum idle time inside a transaction in milliseconds. 0 disables the timeout.
    pub(crate) idle_in_transaction_session_timeout_ms: i64,
    /// The maximum idle time outside a transaction in milliseconds. 0 disables the timeout.
    pub(crate) idle_session_timeout_ms: i64,
    /// The duration of a lock wait before its deadlock check, in milliseconds.
    pub(crate) deadlock_timeout_ms: i64,
    /// The isolation level of the next transaction.
    pub(crate) default_isolation: Isolation,
    /// Whether the next transaction is read-only.
    pub(crate) default_read_only: bool,
    /// Whether the next transaction is deferrable.
    pub(crate) default_deferrable: bool,
    /// All settings that are only stored and shown, by lowercase name.
    pub(crate) other: BTreeMap<Arc<str>, Arc<str>>,
}

impl Settings {
    /// Returns the initial settings of a new session.
    pub(crate) fn new(default_isolation: Isolation) -> Settings {
        Settings {
            server_version: PostgresVersion::default(),
            transaction_timeout_ms: 0,
            lock_timeout_ms: 0,
            statement_timeout_ms: 0,
            idle_in_transaction_session_timeout_ms: 0,
            idle_session_timeout_ms: 0,
            deadlock_timeout_ms: 1_000,
            default_isolation,
            default_read_only: false,
            default_deferrable: false,
            other: BTreeMap::new(),
        }
    }
}

/// Planner method switches. Those that are not in [`PlannerSettings`] select among methods that
/// return the same rows in the same order, or concern parallel plans, which are never used.
const PLANNER_SWITCHES: [&str; 16] = [
    "enable_async_append",
    "enable_bitmapscan",
    "enable_gathermerge",
    "enable_hashagg",
    "enable_hashjoin",
    "enable_incremental_sort",
    "enable_indexonlyscan",
    "enable_indexscan",
    "enable_material",
    "enable_memoize",
    "enable_mergejoin",
    "enable_nestloop",
    "enable_parallel_append",
    "enable_parallel_hash",
    "enable_seqscan",
    "enable_sort",
];

/// Settings that can only be set to their current value. Each entry has the name, the value as
/// `SHOW` prints it, and the accepted spellings.
const FIXED: [(&str, &str, &[&str]); 20] = [
    ("datestyle", "ISO, MDY", &["iso", "iso, mdy", "iso,mdy"]),
    ("bytea_output", "hex", &["hex"]),
    ("client_encoding", "UTF8", &["utf8", "utf-8", "unicode"]),
    ("standard_conforming_strings", "on", &["on", "true", "1"]),
    // Must match `MAX_PREPARED_TRANSACTIONS`.
    ("max_prepared_transactions", "10", &[]),
    // These two values come from `version::show`.
    ("server_version", "", &[]),
    ("server_version_num", "", &[]),
    ("server_encoding", "UTF8", &[]),
    ("block_size", "8192", &[]),
    ("in_hot_standby", "off", &[]),
    ("session_authorization", "postgres", &[]),
    ("integer_datetimes", "on", &[]),
    ("max_identifier_length", "63", &[]),
    ("max_index_keys", "32", &[]),
    // The simulator never vacuums on its own. The thresholds are the server's defaults.
    ("autovacuum", "off", &[]),
    ("autovacuum_naptime", "1min", &[]),
    ("autovacuum_analyze_threshold", "50", &[]),
    ("autovacuum_analyze_scale_factor", "0.1", &[]),
    ("autovacuum_vacuum_threshold", "50", &[]),
    ("autovacuum_vacuum_scale_factor", "0.2", &[]),
];

/// The settings that take effect but have no field of their own, with their defaults.
const STORED: [(&str, &str); 6] = [
    ("application_name", ""),
    ("force_parallel_mode", "off"),
    ("intervalstyle", "postgres"),
    ("role", "none"),
    ("search_path", "\"$user\", public"),
    ("timezone", "UTC"),
];

/// Numeric planner settings and their defaults. See [`PlannerSettings`].
const PLANNER_NUMBERS: [(&str, &str); 10] = [
    ("cpu_index_tuple_cost", "0.005"),
    ("cpu_operator_cost", "0.0025"),
    ("cpu_tuple_cost", "0.01"),
    ("max_parallel_workers_per_gather", "2"),
    ("min_parallel_index_scan_size", "512kB"),
    ("min_parallel_table_scan_size", "8MB"),
    ("parallel_setup_cost", "1000"),
    ("parallel_tuple_cost", "0.1"),
    ("random_page_cost", "4"),
    ("seq_page_cost", "1"),
];

fn planner_number(name: &str) -> Option<&'static str> {
    let mut numbers = PLANNER_NUMBERS.iter();
    numbers.find(|(n, _)| *n == name).map(|(_, d)| *d)
}

fn planner_switch(name: &str) -> bool {
    PLANNER_SWITCHES.contains(&name)
}

/// Returns whether a setting is an input to the planner.
pub(super) fn is_planner_setting(name: &str) -> bool {
    planner_switch(name) || planner_number(name).is_some()
}

fn fixed(name: &str) -> Option<(&'static str, &'static [&'static str])> {
    FIXED
        .iter()
        .find(|(n, ..)| *n == name)
        .map(|(_, display_name, spellings)| (*display_name, *spellings))
}

fn stored(name: &str) -> Option<&'static str> {
    STORED
        .iter()
        .find(|(n, _)| *n == name)
        .map(|(_, default)| *default)
        .or_else(|| crate::session::parameters::default_of(name))
}

impl Settings {
    fn timeout(&mut self, name: &str) -> Option<&mut i64> {
        Some(match name {
            "transaction_timeout" => &mut self.transaction_timeout_ms,
            "lock_timeout" => &mut self.lock_timeout_ms,
            "statement_timeout" => &mut self.statement_timeout_ms,
            "idle_in_transaction_session_timeout" => {
                &mut self.idle_in_transaction_session_timeout_ms
            }
            "idle_session_timeout" => &mut self.idle_session_timeout_ms,
            "deadlock_timeout" => &mut self.deadlock_timeout_ms,
            _ => return None,
        })
    }

    fn switch(&mut self, name: &str) -> Option<&mut bool> {
        Some(match name {
            "default_transaction_read_only" => &mut self.default_read_only,
            "default_transaction_deferrable" => &mut self.default_deferrable,
            _ => return None,
        })
    }

    /// Sets the case-insensitive setting `name` to `value`.
    ///
    /// # Errors
    /// Returns 42704 for an unknown name, 22023 for an invalid value, or an unsupported-feature
    /// error if the setting is not modeled.
    pub(crate) fn set(&mut self, name: &str, value: &str) -> Result<(), DbError> {
        let name = name.to_ascii_lowercase();
        version::check_parameter(self.server_version, &name)?;
        if let Some(timeout) = self.timeout(&name) {
            let lowest = i64::from(name == "deadlock_timeout");
            *timeout = parse_milliseconds(&name, value, lowest)?;
            return Ok(());
        }
        if let Some(switch) = self.switch(&name) {
            *switch = parse_bool(&name, value)?;
            return Ok(());
        }
        if name == "default_transaction_isolation" {
            self.default_isolation = value
                .to_ascii_lowercase()
                .parse()
                .map_err(|_| errors::invalid_setting(&name, value))?;
            return Ok(());
        }
        if planner_switch(&name) {
            let on = parse_bool(&name, value)?;
            self.store(&name, if on { "on" } else { "off" });
            return Ok(());
        }
        if planner_number(&name).is_some() {
            let number = value.trim_end_matches(|c: char| c.is_ascii_alphabetic());
            if !number.trim_end().parse::<f64>().is_ok_and(|n| n >= 0.0) {
                return Err(errors::invalid_setting(&name, value));
            }
            self.store(&name, value);
            return Ok(());
        }
        if name == "force_parallel_mode" {
            // Parallel execution does not change results.
            let on = parse_bool(&name, value)?;
            self.store(&name, if on { "on" } else { "off" });
            return Ok(());
        }
        if name == "client_min_messages" {
            if message_level(value).is_none() {
                return Err(errors::invalid_setting(&name, value));
            }
            self.store(&name, &value.to_ascii_lowercase());
            return Ok(());
        }
        if name == "timezone" {
            match Zone::of_setting(value)?.0.as_str() {
                "UTC" => drop(self.other.remove("timezone")),
                display_name => self.store("timezone", display_name),
            }
            return Ok(());
        }
        if name == "intervalstyle" {
            return self.set_interval_style(&value.to_ascii_lowercase());
        }
        if let Some((_, spellings)) = fixed(&name) {
            return if spellings.contains(&value.to_ascii_lowercase().as_str()) {
                Ok(())
            } else {
                Err(DbError::unsupported(
                    format!("setting {name} to {value}"),
                    None,
                ))
            };
        }
        if stored(&name).is_some() || name.contains('.') {
            self.store(&name, super::parameters::check_stored(&name, value)?);
            return Ok(());
        }
        Err(errors::unknown_setting(&name))
    }

    fn set_interval_style(&mut self, style: &str) -> Result<(), DbError> {
        match style {
            "postgres" => drop(self.other.remove("intervalstyle")),
            "iso_8601" => self.store("intervalstyle", style),
            "postgres_verbose" | "sql_standard" => {
                let feature = format!("setting intervalstyle to {style}");
                return Err(DbError::unsupported(feature, None));
            }
            _ => return Err(errors::invalid_setting("IntervalStyle", style)),
        }
        Ok(())
    }

    /// Returns whether `IntervalStyle` is `iso_8601`.
    pub(crate) fn has_iso_intervals(&self) -> bool {
        self.other.contains_key("intervalstyle")
    }

    fn time_zone(&self) -> Zone {
        let found = self
            .other
            .get("timezone")
            .and_then(|name| Zone::of_setting(name).ok());
        found.map_or(Zone::UTC, |(_, zone)| zone)
    }

    /// Returns the role selected by `SET ROLE`, if any.
    pub(crate) fn role(&self) -> Option<Arc<str>> {
        let role = self.other.get("role")?;
        (&**role != "none").then(|| Arc::clone(role))
    }

    fn is_plain(&self) -> bool {
        self.role().is_none()
            && self.search_path().is_none()
            && !self.has_timeouts()
            && !self.has_iso_intervals()
            && self.time_zone().is_utc()
    }

    fn planner(&self) -> PlannerSettings {
        let mut planner = PlannerSettings::DEFAULT;
        for (name, value) in &self.other {
            planner.apply(name, value);
        }
        planner
    }

    /// Returns whether any timeout is configured.
    pub(crate) fn has_timeouts(&self) -> bool {
        self.lock_timeout_ms != 0
            || self.transaction_timeout_ms != 0
            || self.statement_timeout_ms != 0
            || self.idle_in_transaction_session_timeout_ms != 0
            || self.idle_session_timeout_ms != 0
    }

    /// Returns the search path, if it was set.
    pub(crate) fn search_path(&self) -> Option<&str> {
        self.other.get("search_path").map(|path| &**path)
    }

    fn store(&mut self, name: &str, value: &str) {
        self.other.insert(name.into(), value.into());
    }

    /// Resets `name` to its value in `start`.
    ///
    /// # Errors
    /// Returns 42704 for an unknown name.
    pub(crate) fn reset(&mut self, name: &str, start: &Settings) -> Result<(), DbError> {
        let name = name.to_ascii_lowercase();
        version::check_parameter(self.server_version, &name)?;
        let mut start = start.clone();
        if let (Some(to), Some(from)) = (self.timeout(&name), start.timeout(&name)) {
            *to = *from;
        } else if let (Some(to), Some(from)) = (self.switch(&name), start.switch(&name)) {
            *to = *from;
        } else if name == "default_transaction_isolation" {
            self.default_isolation = start.default_isolation;
        } else if name == "session_authorization" {
            self.other.remove("role");
        } else {
            if !name.contains('.') {
                self.show(&name)?;
            }
            match start.other.get(name.as_str()) {
                Some(value) => self.store(&name, value),
                // Once set, a custom setting stays defined, with an empty value.
                None if name.contains('.') => self.store(&name, ""),
                None => {
                    self.other.remove(name.as_str());
                }
            }
        }
        Ok(())
    }

    /// Returns the value of `name` as `SHOW` prints it.
    ///
    /// # Errors
    /// Returns 42704 for an unknown name.
    pub(crate) fn show(&self, name: &str) -> Result<Arc<str>, DbError> {
        let name = name.to_ascii_lowercase();
        version::check_parameter(self.server_version, &name)?;
        if let Some(value) = version::show(self.server_version, &name) {
            return Ok(value.into());
        }
        let on_off = |b: bool| -> Arc<str> { if b { "on" } else { "off" }.into() };
        Ok(match name.as_str() {
            "transaction_timeout" => format_milliseconds(self.transaction_timeout_ms),
            "lock_timeout" => format_milliseconds(self.lock_timeout_ms),
            "statement_timeout" => format_milliseconds(self.statement_timeout_ms),
            "idle_in_transaction_session_timeout" => {
                format_milliseconds(self.idle_in_transaction_session_timeout_ms)
            }
            "idle_session_timeout" => format_milliseconds(self.idle_session_timeout_ms),
            "deadlock_timeout" => format_milliseconds(self.deadlock_timeout_ms),
            "is_superuser" if self.role().is_none() => on_off(true),
            "is_superuser" => {
                return Err(DbError::unsupported("is_superuser after SET ROLE", None));
            }
            "default_transaction_isolation" => self.default_isolation.name().into(),
            "default_transaction_read_only" => on_off(self.default_read_only),
            "default_transaction_deferrable" => on_off(self.default_deferrable),
            _ => {
                if let Some(value) = self.other.get(name.as_str()) {
                    Arc::clone(value)
                } else if let Some((display_name, _)) = fixed(&name) {
                    display_name.into()
                } else if let Some(default) = stored(&name) {
                    default.into()
                } else if planner_switch(&name) {
                    "on".into()
                } else if let Some(default) = planner_number(&name) {
                    default.into()
                } else if name == "force_parallel_mode" {
                    "off".into()
                } else if name == "client_min_messages" {
                    "notice".into()
                } else {
                    return Err(errors::unknown_setting(&name));
                }
            }
        })
    }

    /// Returns whether a message of this severity is sent to the client (`client_min_messages`).
    pub(crate) fn sends_to_client(&self, severity: &str) -> bool {
        let level = self
            .other
            .get("client_min_messages")
            .and_then(|name| message_level(name))
            .unwrap_or(NOTICE_LEVEL);
        message_level(severity).is_none_or(|of_message| of_message >= level)
    }
}

/// The position of `notice` in the order of [`message_level`].
const NOTICE_LEVEL: usize = 7;

fn message_level(name: &str) -> Option<usize> {
    const ORDER: [&str; 10] = [
        "debug5", "debug4", "debug3", "debug2", "debug1", "debug", "log", "notice", "warning",
        "error",
    ];
    ORDER
        .iter()
        .position(|level| name.eq_ignore_ascii_case(level))
}

/// Parses a Boolean setting: an unambiguous prefix of `true`, `false`, `yes`, `no`, `on` or `off`,
/// or `1` or `0`.
pub(super) fn parse_bool(name: &str, value: &str) -> Result<bool, DbError> {
    let v = value.to_ascii_lowercase();
    let begins = |word: &str, least: usize| v.len() >= least && word.starts_with(&v);
    if begins("true", 1) || begins("yes", 1) || v == "on" || v == "1" {
        Ok(true)
    } else if begins("false", 1) || begins("no", 1) || begins("off", 2) || v == "0" {
        Ok(false)
    } else {
        Err(DbError::postgres(
            "22023",
            format!("parameter \"{name}\" requires a Boolean value"),
        ))
    }
}

/// Parses a duration and rounds it to whole milliseconds. The default unit is milliseconds.
fn parse_milliseconds(name: &str, value: &str, lowest: i64) -> Result<i64, DbError> {
    let bad = || errors::invalid_setting(name, value);
    let text = value.trim();
    let digits = text
        .find(|c: char| !(c.is_ascii_digit() || matches!(c, '.' | '-' | '+')))
        .unwrap_or(text.len());
    let number: f64 = text[..digits].parse().map_err(|_| bad())?;
    let unit = match text[digits..].trim() {
        "us" => 0.001,
        "" | "ms" => 1.0,
        "s" => 1_000.0,
        "min" => 60_000.0,
        "h" => 3_600_000.0,
        "d" => 86_400_000.0,
        _ => return Err(bad()),
    };
    let ms = (number * unit).round_ties_even();
    if ms > f64::from(i32::MAX) {
        return Err(bad());
    }
    let ms = ms as i64;
    if ms < lowest {
        return Err(DbError::postgres(
            "22023",
            format!(
                "{ms} ms is outside the valid range for parameter \"{name}\" ({lowest} .. 2147483647)"
            ),
        ));
    }
    Ok(ms)
}

/// Formats a duration in the largest unit that represents it exactly.
fn format_milliseconds(ms: i64) -> Arc<str> {
    const UNITS: [(i64, &str); 4] = [
        (86_400_000, "d"),
        (3_600_000, "h"),
        (60_000, "min"),
        (1_000, "s"),
    ];
    if ms == 0 {
        return "0".into();
    }
    UNITS
        .iter()
        .find(|(size, _)| ms % size == 0)
        .map_or_else(
            || format!("{ms}ms"),
            |(size, unit)| format!("{}{unit}", ms / size),
        )
        .into()
}

/// The settings of a session, with the saved values that its open transaction may restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SettingStack {
    /// The values currently in effect.
    current: Rc<CachedSettings>,
    /// The values that remain in effect if the transaction commits now.
    after_commit: Rc<CachedSettings>,
    /// The values of the two fields above at the start of the transaction and of each open
    /// subtransaction.
    saved: SmallVec<(Rc<CachedSettings>, Rc<CachedSettings>), 1>,
    /// The values that `RESET` restores.
    reset_values: Rc<CachedSettings>,
}

/// Settings with a lazily computed digest, cached because they rarely change.
#[derive(Debug)]
struct CachedSettings {
    values: Settings,
    digest: OnceCell<u128>,
    /// See [`SettingStack::is_plain`].
    is_plain: bool,
    /// See [`SettingStack::planner`].
    planner: PlannerSettings,
    time_zone: Zone,
}

impl CachedSettings {
    fn new(values: Settings) -> CachedSettings {
        CachedSettings {
            is_plain: values.is_plain(),
            planner: values.planner(),
            time_zone: values.time_zone(),
            values,
            digest: OnceCell::new(),
        }
    }

    fn digest(&self) -> u128 {
        // The values include the client name, which symmetry renaming changes, so bypass the cache.
        if Renaming::is_active() {
            self.compute_digest()
        } else {
            *self.digest.get_or_init(|| self.compute_digest())
        }
    }

    fn compute_digest(&self) -> u128 {
        let mut digest = Digest::new(203);
        self.values.hash(&mut digest);
        digest.finish128()
    }

    /// Modifies the values and invalidates the cached digest.
    fn change<R>(cached: &mut Rc<CachedSettings>, change: impl FnOnce(&mut Settings) -> R) -> R {
        let cached = Rc::make_mut(cached);
        let result = change(&mut cached.values);
        cached.digest = OnceCell::new();
        cached.is_plain = cached.values.is_plain();
        cached.planner = cached.values.planner();
        cached.time_zone = cached.values.time_zone();
        result
    }
}

impl Clone for CachedSettings {
    fn clone(&self) -> CachedSettings {
        CachedSettings::new(self.values.clone())
    }
}

impl PartialEq for CachedSettings {
    fn eq(&self, other: &CachedSettings) -> bool {
        self.values == other.values
    }
}

impl Eq for CachedSettings {}

impl Hash for SettingStack {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // Fast path: usually nothing was set, and all copies are the initial one.
        let start = self.reset_values.digest();
        let is_start = |cached: &Rc<CachedSettings>| Rc::ptr_eq(cached, &self.reset_values);
        let is_saved =
            |(a, b): &(Rc<CachedSettings>, Rc<CachedSettings>)| is_start(a) && is_start(b);
        if is_start(&self.current)
            && is_start(&self.after_commit)
            && self.saved.iter().all(is_saved)
        {
            state.write_u64(self.saved.len() as u64 * 2);
            state.write_u64(start as u64);
            return state.write_u64((start >> 64) as u64);
        }
        let saved = self.saved.iter().flat_map(|(a, b)| [a, b]);
        let all = || {
            [&self.current, &self.after_commit]
                .into_iter()
                .chain(saved.clone())
        };
        let differ =
            all().any(|cached| !Rc::ptr_eq(cached, &self.reset_values) && cached.digest() != start);
        state.write_u64(self.saved.len() as u64 * 2 + u64::from(differ));
        let others = all().filter(|_| differ).map(|cached| cached.digest());
        for digest in std::iter::once(start).chain(others) {
            state.write_u64(digest as u64);
            state.write_u64((digest >> 64) as u64);
        }
    }
}

impl SettingStack {
    /// Creates the stack of a new session.
    pub(crate) fn new(settings: Settings) -> SettingStack {
        let settings = Rc::new(CachedSettings::new(settings));
        SettingStack {
            current: Rc::clone(&settings),
            after_commit: Rc::clone(&settings),
            saved: SmallVec::new(),
            reset_values: settings,
        }
    }

    /// Sets the `application_name` that the client sent when connecting. `RESET` restores this
    /// value.
    pub(crate) fn set_application_name(&mut self, name: &str) {
        let mut settings = self.current.values.clone();
        settings.store("application_name", name);
        *self = SettingStack::new(settings);
    }

    /// Returns the values of the settings that a pooler keeps for each of its clients.
    pub(crate) fn tracked_values(&self) -> TrackedValues {
        let stored = |name: &&str| self.get().other.get_key_value(*name);
        let values = TRACKED_SETTINGS.iter().filter_map(stored);
        values
            .map(|(name, value)| (Arc::clone(name), Arc::clone(value)))
            .collect()
    }

    /// Replaces the [`tracked_values`](Self::tracked_values) of a session that has no transaction.
    pub(crate) fn set_tracked_values(&mut self, values: &TrackedValues) {
        CachedSettings::change(&mut self.current, |settings| {
            let stored = &mut settings.other;
            stored.retain(|name, _| !TRACKED_SETTINGS.contains(&&**name));
            stored.extend(values.iter().cloned());
        });
        self.after_commit = Rc::clone(&self.current);
    }

    /// Returns the values currently in effect.
    pub(crate) fn get(&self) -> &Settings {
        &self.current.values
    }

    /// Returns a digest of the values that remain in effect if the transaction commits now.
    pub(crate) fn lasting_digest(&self) -> u128 {
        self.after_commit.digest()
    }

    /// Returns whether no role, search path, timeout, interval style or time zone is set. Every
    /// statement checks all of them, and they are usually unset.
    #[inline]
    pub(crate) fn is_plain(&self) -> bool {
        self.current.is_plain
    }

    /// Returns the time zone.
    #[inline]
    pub(crate) fn time_zone(&self) -> Zone {
        self.current.time_zone
    }

    /// Returns the settings that affect the choice of a plan.
    #[inline]
    pub(crate) fn planner(&self) -> &PlannerSettings {
        &self.current.planner
    }

    /// Executes `SET`, or `SET LOCAL` if `local` is true.
    ///
    /// # Errors
    /// See [`Settings::set`].
    pub(crate) fn set(&mut self, name: &str, value: &str, local: bool) -> Result<(), DbError> {
        CachedSettings::change(&mut self.current, |values| values.set(name, value))?;
        if !local {
            CachedSettings::change(&mut self.after_commit, |values| values.set(name, value))?;
        }
        Ok(())
    }

    /// Executes `RESET name` or `SET name TO DEFAULT`.
    ///
    /// # Errors
    /// Returns 42704 for an unknown name.
    pub(crate) fn reset(&mut self, name: &str, local: bool) -> Result<(), DbError> {
        let start = Rc::clone(&self.reset_values);
        CachedSettings::change(&mut self.current, |values| {
            values.reset(name, &start.values)
        })?;
        if !local {
            CachedSettings::change(&mut self.after_commit, |values| {
                values.reset(name, &start.values)
            })?;
        }
        Ok(())
    }

    /// Executes `RESET ALL`, which leaves the role unchanged.
    pub(crate) fn reset_all(&mut self) {
        for values in [&mut self.current, &mut self.after_commit] {
            let mut fresh = self.reset_values.values.clone();
            // Once set, a custom setting stays defined, with an empty value.
            for name in values.values.other.keys().filter(|name| name.contains('.')) {
                fresh.other.entry(Arc::clone(name)).or_insert("".into());
            }
            if let Some(role) = values.values.role() {
                fresh.store("role", &role);
            }
            *values = Rc::new(CachedSettings::new(fresh));
        }
    }

    /// Saves the values at the start of a transaction or subtransaction.
    pub(crate) fn push(&mut self) {
        self.saved
            .push((Rc::clone(&self.current), Rc::clone(&self.after_commit)));
    }

    /// Releases the innermost subtransaction into its parent.
    pub(crate) fn release(&mut self) {
        self.saved.pop();
    }

    /// Rolls back the innermost transaction or subtransaction.
    pub(crate) fn rollback(&mut self) {
        if let Some((current, after_commit)) = self.saved.pop() {
            let before = std::mem::replace(&mut self.current, current);
            self.after_commit = after_commit;
            self.keep_custom_settings(&before);
        }
    }

    /// Keeps custom settings defined, with an empty value, after the `SET` that created them is
    /// undone.
    fn keep_custom_settings(&mut self, before: &Rc<CachedSettings>) {
        if Rc::ptr_eq(before, &self.current) {
            return;
        }
        let custom = before.values.other.keys().filter(|name| name.contains('.'));
        for name in custom {
            for values in [&mut self.current, &mut self.after_commit] {
                if !values.values.other.contains_key(name) {
                    CachedSettings::change(values, |values| values.store(name, ""));
                }
            }
        }
    }

    /// Commits the transaction, which discards `SET LOCAL` values.
    pub(crate) fn commit(&mut self) {
        self.saved.clear();
        if Rc::ptr_eq(&self.current, &self.after_commit) {
            return;
        }
        let after_commit = Rc::clone(&self.after_commit);
        let before = std::mem::replace(&mut self.current, after_commit);
        self.keep_custom_settings(&before);
    }

    /// Rolls back the whole transaction.
    pub(crate) fn abort(&mut self) {
        self.saved.truncate(1);
        self.rollback();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values are those that PostgreSQL 15 shows.
    #[test]
    fn times_are_read_and_shown_as_the_server_does() {
        let mut s = Settings::new(Isolation::ReadCommitted);
        for (set, display_name) in [
            ("1.5s", "1500ms"),
            ("1.6", "2ms"),
            ("100us", "0"),
            ("600us", "1ms"),
            (" 5 min ", "5min"),
            ("60000", "1min"),
            ("2147483647", "2147483647ms"),
        ] {
            s.set("lock_timeout", set).unwrap();
            assert_eq!(&*s.show("LOCK_TIMEOUT").unwrap(), display_name, "{set}");
        }
        for (value, message) in [
            (
                "2147483648",
                "invalid value for parameter \"lock_timeout\": \"2147483648\"",
            ),
            (
                "1 week",
                "invalid value for parameter \"lock_timeout\": \"1 week\"",
            ),
            (
                "-1",
                "-1 ms is outside the valid range for parameter \"lock_timeout\" (0 .. 2147483647)",
            ),
        ] {
            let error = s.set("lock_timeout", value).unwrap_err();
            assert_eq!(&*error.message, message);
            assert_eq!(&*error.code, "22023");
        }
    }

    #[test]
    fn set_is_undone_by_rollback_and_set_local_by_the_end_of_the_transaction() {
        let mut s = SettingStack::new(Settings::new(Isolation::ReadCommitted));
        s.push();
        s.set("lock_timeout", "1s", false).unwrap();
        s.push();
        s.set("lock_timeout", "2s", true).unwrap();
        assert_eq!(s.get().lock_timeout_ms, 2_000);
        s.rollback();
        assert_eq!(s.get().lock_timeout_ms, 1_000);
        s.set("lock_timeout", "3s", true).unwrap();
        s.commit();
        assert_eq!(s.get().lock_timeout_ms, 1_000);
        s.push();
        s.set("lock_timeout", "4s", false).unwrap();
        s.push();
        s.abort();
        assert_eq!(s.get().lock_timeout_ms, 1_000);
    }

    /// The digest depends on the current values, not on how they were reached.
    #[test]
    fn restoring_a_setting_restores_the_digest() {
        let digest = |s: &SettingStack| {
            let mut digest = Digest::new(1);
            s.hash(&mut digest);
            digest.finish128()
        };
        let mut s = SettingStack::new(Settings::new(Isolation::ReadCommitted));
        let fresh = digest(&s);
        s.set("lock_timeout", "1s", false).unwrap();
        let set = digest(&s);
        assert_ne!(set, fresh);
        s.set("lock_timeout", "0", false).unwrap();
        assert_eq!(digest(&s), fresh);
        s.push();
        let open = digest(&s);
        assert_ne!(open, fresh);
        s.set("lock_timeout", "1s", true).unwrap();
        assert!(![fresh, set, open].contains(&digest(&s)));
        s.commit();
        assert_eq!(digest(&s), fresh);
    }
}
