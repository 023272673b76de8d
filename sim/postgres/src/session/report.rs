//! Collects what a client of the wire protocol is told in addition to the results of its
//! statements: descriptions, changed settings and notifications.

use std::hash::Hash;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::protocol::{Description, Notification, SessionReport};
use rowlock_engine::world::Digest;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Isolation, PostgresVersion, QueryResult, Row, Value};
use rowlock_sql_postgres::plan::Plan;
use rowlock_sql_postgres::plan::types::{Type, output, zone};

use super::describe::text_columns;
use super::notify::Message;
use super::settings::Settings;
use super::state::BlockState;
use super::statement::Parsed;
use super::version;
use crate::Postgres;
use crate::storage::object::name;
use crate::utility::role::SUPERUSER;

/// The names and values of settings.
type SettingValues = Vec<(Arc<str>, Arc<str>)>;

/// The information that has not been sent to the client of an attached session yet.
#[derive(Clone, Debug)]
pub(crate) struct Unreported {
    /// The descriptions of the current request's statements.
    descriptions: Vec<Description>,
    /// The delivered notifications, oldest first.
    pub(super) notifications: Vec<Message>,
    /// The values that the client knows for the reported settings that can change. The undo log
    /// has a copy of this structure for each request, so the copies share the list.
    known_settings: Rc<SettingValues>,
    /// The [digest](super::settings::SettingStack::lasting_digest) of all settings at the last report.
    settings_digest: u128,
    /// See [`SessionReport::reads_session`].
    pub(crate) reads_session: bool,
}

impl Unreported {
    /// Adds the information to `digest`. An idle session whose report has been taken has the same
    /// digest as one that is not attached.
    pub(super) fn digest(&self, is_busy: bool, digest: &mut Digest) {
        if is_busy || !self.descriptions.is_empty() || !self.notifications.is_empty() {
            (&self.descriptions, &self.notifications).hash(digest);
            (&self.known_settings, self.reads_session).hash(digest);
        }
    }
}

/// Returns the reported settings (`GUC_REPORT`) that a session can change.
fn changeable_settings(settings: &Settings, is_superuser: bool) -> SettingValues {
    let names = [
        "application_name",
        "default_transaction_read_only",
        "IntervalStyle",
        "TimeZone",
    ];
    let path = (settings.server_version >= PostgresVersion::V18).then_some("search_path");
    let value = |name: &str| Some((name.into(), settings.show(name).ok()?));
    let mut values: SettingValues = names.into_iter().chain(path).filter_map(value).collect();
    let is_superuser = if is_superuser { "on" } else { "off" };
    values.push(("is_superuser".into(), is_superuser.into()));
    values
}

/// Returns the settings that the server reports to a new session, ordered by name. See
/// "Asynchronous Operations" in the manual.
pub(crate) fn startup_settings(settings: &Settings) -> SettingValues {
    let version = settings.server_version;
    let fixed = [
        ("client_encoding", "UTF8"),
        ("DateStyle", "ISO, MDY"),
        ("in_hot_standby", "off"),
        ("integer_datetimes", "on"),
        ("server_encoding", "UTF8"),
        ("server_version", version::release(version).0),
        ("session_authorization", SUPERUSER),
        ("standard_conforming_strings", "on"),
    ];
    let scram = (version >= PostgresVersion::V16).then_some(("scram_iterations", "4096"));
    let mut values = changeable_settings(settings, true);
    let fixed = fixed.into_iter().chain(scram);
    values.extend(fixed.map(|(name, value)| (name.into(), value.into())));
    values.sort_by_key(|(name, _)| name.to_ascii_lowercase());
    values
}

/// Replaces the values whose text depends on the settings by that text, because the wire protocol only
/// knows the defaults.
fn with_styled_text(value: &Value, has_iso_intervals: bool) -> Value {
    match value {
        Value::Interval {
            months,
            days,
            micros,
        } if has_iso_intervals => Value::text(output::iso_interval(*months, *days, *micros)),
        Value::TimestampTz(_) if !zone::current().is_utc() => {
            Value::text(output::text(value, Type::TimestampTz))
        }
        Value::Array(items) => Value::Array(
            items
                .iter()
                .map(|item| with_styled_text(item, has_iso_intervals))
                .collect(),
        ),
        other => other.clone(),
    }
}

/// Converts the composite values and ranges in a result, which are text, to the current time zone.
#[inline(never)]
pub(super) fn localize_rows(rows: &mut [Row], plan: &Plan) -> Result<(), DbError> {
    fn localize(value: &Value, ty: Type) -> Result<Value, DbError> {
        Ok(match (value, ty) {
            (Value::Array(items), Type::Array(element)) => Value::Array(
                items
                    .iter()
                    .map(|item| localize(item, *element))
                    .collect::<Result<_, _>>()?,
            ),
            (Value::Text(_), _) => Value::text(output::checked_text(value, ty)?),
            _ => value.clone(),
        })
    }
    if !zone::current().is_utc() {
        for row in rows {
            let values = row.iter().zip(&plan.columns);
            *row = values
                .map(|(value, column)| localize(value, column.ty))
                .collect::<Result<_, _>>()?;
        }
    }
    Ok(())
}

impl Postgres {
    fn reported_settings(&self, session: SessionId) -> SettingValues {
        let settings = self.store.session(session).settings.get();
        changeable_settings(settings, self.store.restricted_role(session).is_none())
    }

    fn unreported_mut(&mut self, session: SessionId) -> Option<&mut Unreported> {
        self.store.session(session).unreported.as_ref()?;
        let unreported = &mut self.store.session_mut(session).unreported;
        unreported.as_mut().map(Rc::make_mut)
    }

    /// Starts collecting reports for a session.
    pub(crate) fn start_reporting(&mut self, session: SessionId) {
        if self.store.session(session).unreported.is_none() {
            let unreported = Unreported {
                descriptions: Vec::new(),
                notifications: Vec::new(),
                known_settings: Rc::new(self.reported_settings(session)),
                settings_digest: self.store.session(session).settings.lasting_digest(),
                reads_session: false,
            };
            self.store.session_mut(session).unreported = Some(Rc::new(unreported));
        }
    }

    /// Replaces the descriptions from the request's statement number `at` on.
    pub(super) fn set_description(
        &mut self,
        session: SessionId,
        at: usize,
        description: Option<Description>,
    ) {
        if let Some(unreported) = self.unreported_mut(session) {
            unreported.descriptions.truncate(at);
            unreported.descriptions.extend(description);
        }
    }

    /// Describes the request's statement number `at` before it runs or is run again after a wait,
    /// if it is valid and the session is attached.
    pub(crate) fn describe_statement(
        &mut self,
        session: SessionId,
        at: usize,
        parsed: &Parsed,
        declared: Option<&[Type]>,
    ) {
        let state = self.store.session(session);
        if state.unreported.is_some() && state.block != BlockState::Failed {
            let analysis = self.analyze_for_client(session, parsed, declared);
            self.set_description(session, at, analysis.description.ok());
        }
    }

    /// Makes sure that the result of the request's statement number `at` has a description, if the
    /// session is attached.
    pub(crate) fn report_result(&mut self, session: SessionId, at: usize, result: &QueryResult) {
        let Some(unreported) = self.unreported_mut(session) else {
            return;
        };
        let descriptions = &mut unreported.descriptions;
        descriptions.resize_with(at + 1, Description::default);
        if descriptions[at].columns.is_none() && !result.columns.is_empty() {
            descriptions[at].columns = Some(text_columns(&result.columns));
        }
    }

    /// Applies the output settings to a result for an attached session. This must precede an implicit
    /// commit, which ends the effect of `SET LOCAL`.
    #[inline]
    pub(super) fn style_result(&self, session: SessionId, result: &mut QueryResult) {
        let state = self.store.session(session);
        let settings = &state.settings;
        if settings.is_plain() || state.unreported.is_none() {
            return;
        }
        let has_iso_intervals = settings.get().has_iso_intervals();
        if has_iso_intervals || !settings.time_zone().is_utc() {
            let _zone = settings.time_zone().select();
            let styled = |value| with_styled_text(value, has_iso_intervals);
            let rows = result.rows.iter();
            result.rows = rows.map(|row| row.iter().map(styled).collect()).collect();
        }
    }

    /// Returns whether notifications have been delivered to an attached session.
    pub(crate) fn has_unreported_notifications(&self, session: SessionId) -> bool {
        let unreported = self.store.session(session).unreported.as_ref();
        unreported.is_some_and(|unreported| !unreported.notifications.is_empty())
    }

    /// See [`SessionReport::has_session_objects`].
    fn has_session_objects(&self, session: SessionId) -> bool {
        let state = self.store.session(session);
        !self.store.xact(session).session_locks.is_empty()
            || state.notify.is_listener()
            || !state.cursors.is_empty()
            || !state.prepared.is_empty()
            || !self.store.temporary_tables(session).is_empty()
    }

    /// See [`SessionReport::awaits_snapshot`].
    fn awaits_snapshot(&self, session: SessionId) -> bool {
        self.has_lasting_snapshot(session) == Some(false)
    }

    /// Returns whether the session's transaction has taken the snapshot that all its statements use,
    /// or `None` if the session is not in a transaction at such an isolation level.
    pub(crate) fn has_lasting_snapshot(&self, session: SessionId) -> Option<bool> {
        let transaction = self.store.session(session).transaction?;
        let keeps_snapshot = matches!(
            transaction.modes.isolation,
            Isolation::RepeatableRead | Isolation::Serializable
        );
        keeps_snapshot.then_some(transaction.snapshot.is_some())
    }

    /// Returns and clears what has been collected for a session.
    pub(crate) fn drain_report(&mut self, session: SessionId) -> SessionReport {
        let mut report = SessionReport {
            status: self.store.session(session).status(),
            has_session_objects: self.has_session_objects(session),
            awaits_snapshot: self.awaits_snapshot(session),
            ..SessionReport::default()
        };
        self.store.record_listening(session);
        if self.has_unreported_notifications(session) {
            self.store.world.footprint.write(name::NOTIFICATIONS);
        }
        let current = self.reported_settings(session);
        let digest = self.store.session(session).settings.lasting_digest();
        let Some(unreported) = self.unreported_mut(session) else {
            return report;
        };
        report.changes_session =
            std::mem::replace(&mut unreported.settings_digest, digest) != digest;
        report.reads_session = std::mem::take(&mut unreported.reads_session);
        let known = &unreported.known_settings;
        let changed = current.iter().filter(|setting| !known.contains(setting));
        report.changed_settings = changed.cloned().collect();
        if **known != current {
            unreported.known_settings = Rc::new(current);
        }
        report.descriptions = std::mem::take(&mut unreported.descriptions);
        let notifications = std::mem::take(&mut unreported.notifications).into_iter();
        report.notifications = notifications
            .map(|message| Notification {
                pid: self.store.pid(message.from) as i32,
                channel: message.channel,
                payload: message.payload,
            })
            .collect();
        report
    }
}
