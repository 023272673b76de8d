//! Implements the `PRAGMA` statements that are relevant to concurrency.

use std::ops::RangeInclusive;
use std::rc::Rc;

use rowlock_engine::setting::SettingClass;
use rowlock_model::schedule::SessionId;
use rowlock_model::{Column, DbError, QueryResult, Row, Value};
use rowlock_sql_mysql_sqlite::errors;
use rowlock_sql_mysql_sqlite::functions::table_function::TableFunction;
use rowlock_sql_mysql_sqlite::parse::Parsed;
use rowlock_sql_mysql_sqlite::parse::ast::{Control, Ident};

use crate::Sqlite;
use crate::image::Image;
use crate::session::{INERT_COUNT, Lock, LockRequest, Synchronous};
use crate::statement::Interrupt;
use crate::wal::CheckpointMode;

/// A numeric per-connection setting that is only stored.
struct InertPragma {
    name: &'static str,
    default: i64,
    /// Whether setting it returns the new value.
    returns_value: bool,
    /// The values that would matter, and are therefore unsupported.
    unsupported: RangeInclusive<i64>,
    /// Why the other values are harmless, or `None` if only the default is accepted.
    reason: Option<&'static str>,
}

const fn inert(
    name: &'static str,
    default: i64,
    returns_value: bool,
    reason: &'static str,
) -> InertPragma {
    InertPragma {
        name,
        default,
        returns_value,
        unsupported: RangeInclusive::new(1, 0),
        reason: Some(reason),
    }
}

/// A Boolean setting whose other value is not modeled.
const fn default_only(name: &'static str, default: i64) -> InertPragma {
    InertPragma {
        name,
        default,
        returns_value: false,
        unsupported: 1 - default..=1 - default,
        reason: None,
    }
}

const DURABILITY: &str = "the machine never loses power";
const SPEED: &str = "it affects only speed";

/// The inert settings, in the order of [`Settings::inert`](crate::session::Settings).
#[rustfmt::skip]
const INERT_PRAGMAS: [InertPragma; INERT_COUNT] = [
    InertPragma {
        // Negative sizes are in KiB. A spill would take the exclusive lock early.
        unsupported: -399..=99,
        ..inert("cache_size", -2_000, false, "transactions are too small to spill 100 pages")
    },
    inert("mmap_size", 0, true, SPEED),
    inert("journal_size_limit", -1, true, "it affects only the size of an unused journal"),
    InertPragma {
        unsupported: 1..=99,
        ..inert("wal_autocheckpoint", 1_000, true, "the log is assumed to stay below 100 pages")
    },
    inert("temp_store", 0, false, "it cannot be changed once temporary tables exist"),
    inert("threads", 0, true, SPEED),
    inert("trusted_schema", 1, false, "all supported functions are innocuous"),
    inert("analysis_limit", 0, true, "ANALYZE is unsupported"),
    inert("fullfsync", 0, false, DURABILITY),
    inert("checkpoint_fullfsync", 0, false, DURABILITY),
    inert("cell_size_check", 0, false, "the file is never corrupt"),
    default_only("automatic_index", 1),
    default_only("ignore_check_constraints", 0),
    default_only("legacy_alter_table", 0),
    default_only("recursive_triggers", 0),
    default_only("reverse_unordered_selects", 0),
];

/// Returns why the simulator accepts values other than the default for the pragma `name`, or `None`
/// if it does not. The name must be in lowercase.
pub fn pragma_class(name: &str) -> Option<SettingClass> {
    let reason = match name {
        "application_id" | "busy_timeout" | "defer_foreign_keys" | "foreign_keys"
        | "journal_mode" | "locking_mode" | "query_only" | "user_version" => {
            return Some(SettingClass::Modeled);
        }
        "read_uncommitted" => "it applies only in shared-cache mode, which is unsupported",
        "synchronous" => DURABILITY,
        _ => {
            INERT_PRAGMAS
                .iter()
                .find(|pragma| pragma.name == name)?
                .reason?
        }
    };
    Some(SettingClass::Harmless(reason))
}

/// Builds a result with one value, or with no rows.
fn pragma_result(name: &str, value: Option<Value>) -> QueryResult {
    let columns: Vec<Column> = value
        .iter()
        .map(|_| Column {
            name: name.into(),
            type_name: "null".into(),
        })
        .collect();
    let rows: Vec<Row> = value.into_iter().map(|value| Row::from([value])).collect();
    QueryResult {
        columns: columns.into(),
        rows: rows.into(),
        ..QueryResult::tag("PRAGMA")
    }
}

/// Parses a boolean as `PRAGMA` does.
fn parse_boolean(text: &str) -> bool {
    match text.to_ascii_lowercase().as_str() {
        "on" | "yes" | "true" => true,
        other => other.parse::<i64>().is_ok_and(|i| i != 0),
    }
}

/// Returns the error for an unsupported feature of the pragma `name`.
fn unsupported(feature: String, name: &Ident) -> Interrupt {
    Interrupt::error(DbError::unsupported(feature, Some(name.at)))
}

impl Sqlite {
    pub(super) fn pragma(
        &mut self,
        session: SessionId,
        schema: Option<&Ident>,
        name: &Ident,
        value: Option<&str>,
    ) -> Result<QueryResult, Interrupt> {
        if schema.is_some_and(|schema| !schema.name.eq_ignore_ascii_case("main")) {
            return Err(unsupported("attached databases".to_owned(), name));
        }
        let word = name.name.to_ascii_lowercase();
        let settings = self.session(session).settings;
        let int = |i: i64| Some(Value::Int(i));
        match (word.as_str(), value) {
            ("journal_mode", None) => self.journal_mode_pragma(session),
            ("journal_mode", Some(mode)) => {
                let wal = match mode.to_ascii_lowercase().as_str() {
                    "wal" => true,
                    "delete" => false,
                    other => return Err(unsupported(format!("journal_mode = {other}"), name)),
                };
                self.set_journal_mode(session, wal)?;
                let mode = if wal { "wal" } else { "delete" };
                Ok(pragma_result("journal_mode", Some(Value::text(mode))))
            }
            ("busy_timeout", None) => Ok(pragma_result("timeout", int(settings.busy_timeout_ms))),
            ("busy_timeout", Some(ms)) => {
                let ms = ms.parse().unwrap_or(0).max(0);
                self.session_mut(session).settings.busy_timeout_ms = ms;
                Ok(pragma_result("timeout", int(ms)))
            }
            ("foreign_keys", None) => Ok(pragma_result(
                "foreign_keys",
                int(i64::from(settings.foreign_keys)),
            )),
            ("foreign_keys", Some(on)) => {
                // This pragma has no effect inside a transaction.
                if !self.session(session).in_transaction {
                    self.session_mut(session).settings.foreign_keys = parse_boolean(on);
                }
                Ok(pragma_result("", None))
            }
            ("defer_foreign_keys", None) => {
                let on = i64::from(settings.defer_foreign_keys);
                Ok(pragma_result("defer_foreign_keys", int(on)))
            }
            ("defer_foreign_keys", Some(on)) => {
                self.session_mut(session).settings.defer_foreign_keys = parse_boolean(on);
                Ok(pragma_result("", None))
            }
            ("read_uncommitted", None) => {
                let on = i64::from(settings.read_uncommitted);
                Ok(pragma_result("read_uncommitted", int(on)))
            }
            ("read_uncommitted", Some(on)) => {
                self.session_mut(session).settings.read_uncommitted = parse_boolean(on);
                Ok(pragma_result("", None))
            }
            ("synchronous", None) => Ok(pragma_result(
                "synchronous",
                int(i64::from(settings.synchronous.0)),
            )),
            ("synchronous", Some(_)) if self.session(session).in_transaction => {
                let message = "Safety level may not be changed inside a transaction";
                Err(Interrupt::error(errors::sqlite(1, message)))
            }
            ("synchronous", Some(level)) => {
                let level = match level.to_ascii_lowercase().as_str() {
                    "off" | "0" => 0,
                    "normal" | "1" => 1,
                    "full" | "2" => 2,
                    "extra" | "3" => 3,
                    other => return Err(unsupported(format!("synchronous = {other}"), name)),
                };
                self.session_mut(session).settings.synchronous = Synchronous(level);
                Ok(pragma_result("", None))
            }
            ("query_only", None) => Ok(pragma_result(
                "query_only",
                int(i64::from(settings.query_only)),
            )),
            ("query_only", Some(on)) => {
                self.session_mut(session).settings.query_only = parse_boolean(on);
                Ok(pragma_result("", None))
            }
            ("temp_store", Some(index)) if index.parse::<i64>().is_err() => {
                let number = match index.to_ascii_lowercase().as_str() {
                    "file" => "1",
                    "memory" => "2",
                    _ => "0",
                };
                self.pragma(session, schema, name, Some(number))
            }
            ("user_version" | "application_id", None) => {
                let numbers = self.read_file(session)?;
                let number = numbers[usize::from(word == "application_id")];
                Ok(pragma_result(&word, int(number.into())))
            }
            ("user_version" | "application_id", Some(number)) => {
                let number = number.parse().unwrap_or(0);
                self.set_header_field(session, usize::from(word == "application_id"), number)?;
                Ok(pragma_result("", None))
            }
            ("integrity_check" | "quick_check", None) => {
                self.read_file(session)?;
                Ok(pragma_result(&word, Some(Value::text("ok"))))
            }
            ("wal_checkpoint", mode) => {
                self.observe_counters();
                let mode = CheckpointMode::from_name(mode.unwrap_or(""));
                self.checkpoint(session, mode)
            }
            ("data_version", None) => {
                self.observe_counters();
                self.read_file(session)?;
                let (changes, _) = self.session(session).data_version;
                Ok(pragma_result("data_version", int(1 + changes)))
            }
            ("encoding", None) => Ok(pragma_result("encoding", Some(Value::text("UTF-8")))),
            ("locking_mode", mode) => {
                self.locking_mode_pragma(session, name, mode, settings.exclusive_mode)
            }
            ("page_size", None) => Ok(pragma_result("page_size", int(4_096))),
            ("page_size", Some("4096")) => Ok(pragma_result("", None)),
            ("auto_vacuum", None) => Ok(pragma_result("auto_vacuum", int(0))),
            ("auto_vacuum", Some("0" | "none" | "NONE")) => Ok(pragma_result("", None)),
            (other, value) => self.inert_pragma(session, name, other, value),
        }
    }

    /// Executes `PRAGMA journal_mode` without a value.
    fn journal_mode_pragma(&mut self, session: SessionId) -> Result<QueryResult, Interrupt> {
        // The connection reports its cached mode. It checks the file only if it has not
        // read it yet.
        let seen = match self.session(session).seen_wal {
            Some(seen) => seen,
            None => {
                self.check_readable(session)?;
                let wal = self.file().wal;
                self.session_mut(session).seen_wal = Some(wal);
                wal
            }
        };
        let mode = if seen { "wal" } else { "delete" };
        Ok(pragma_result("journal_mode", Some(Value::text(mode))))
    }

    /// Executes `PRAGMA locking_mode`. A missing or unknown mode keeps the current one.
    fn locking_mode_pragma(
        &mut self,
        session: SessionId,
        name: &Ident,
        mode: Option<&str>,
        is_exclusive: bool,
    ) -> Result<QueryResult, Interrupt> {
        let keeps_locks = match mode.map(str::to_ascii_lowercase).as_deref() {
            Some("exclusive") => true,
            Some("normal") => false,
            _ => is_exclusive,
        };
        if keeps_locks && self.file().wal {
            return Err(unsupported(
                "locking_mode = exclusive in WAL mode".to_owned(),
                name,
            ));
        }
        // A retained lock is released by the next transaction.
        self.session_mut(session).settings.exclusive_mode = keeps_locks;
        let mode_name = if keeps_locks { "exclusive" } else { "normal" };
        Ok(pragma_result("locking_mode", Some(Value::text(mode_name))))
    }

    /// Reads or sets one of the [`INERT_PRAGMAS`]. `word` is `name` in lowercase.
    fn inert_pragma(
        &mut self,
        session: SessionId,
        name: &Ident,
        word: &str,
        value: Option<&str>,
    ) -> Result<QueryResult, Interrupt> {
        let Some(index) = INERT_PRAGMAS
            .iter()
            .position(|setting| setting.name == word)
        else {
            return Err(unsupported(format!("PRAGMA {word}"), name));
        };
        let setting = &INERT_PRAGMAS[index];
        let set = value.map(|value| match value.parse() {
            Ok(number) if setting.reason.is_some() => number,
            _ => i64::from(parse_boolean(value)),
        });
        if let Some(number) = set.filter(|number| setting.unsupported.contains(number)) {
            return Err(unsupported(format!("PRAGMA {word} = {number}"), name));
        }
        // SQLite would drop the temporary tables.
        if word == "temp_store" && set.is_some() && !self.session(session).temporary.is_empty() {
            return Err(unsupported(
                "changing temp_store with temporary tables".to_owned(),
                name,
            ));
        }
        if set.is_some() {
            self.session_mut(session).settings.inert[index] = set;
            if !setting.returns_value {
                return Ok(pragma_result("", None));
            }
        }
        let number = self.session(session).settings.inert[index];
        Ok(pragma_result(
            setting.name,
            Some(Value::Int(number.unwrap_or(setting.default))),
        ))
    }

    /// Rewrites a schema introspection `PRAGMA` as the equivalent query. Returns `None` for other
    /// statements.
    pub(super) fn pragma_query(&mut self, control: &Control) -> Option<Rc<Parsed>> {
        let Control::Pragma {
            schema,
            name,
            value,
        } = control
        else {
            return None;
        };
        let word = name.name.to_ascii_lowercase();
        let function = TableFunction::from_pragma(&word).filter(|_| schema.is_none())?;
        let argument = match value {
            Some(value) => format!("'{}'", value.replace('\'', "''")),
            None if function == TableFunction::ForeignKeyCheck => String::new(),
            None => return None,
        };
        let script = self.script(&format!("SELECT * FROM pragma_{word}({argument})"));
        script.first()?.clone().ok()
    }

    /// Returns whether a schema introspection `PRAGMA` reads the file. Those about foreign keys answer
    /// from the cached schema if it has no such key, unlike their table-valued functions.
    pub(super) fn pragma_reads_file(&self, session: SessionId, control: &Control) -> bool {
        use TableFunction::{ForeignKeyCheck, ForeignKeyList};
        let Control::Pragma { name, value, .. } = control else {
            return true;
        };
        let function = TableFunction::from_pragma(&name.name.to_ascii_lowercase());
        if !matches!(function, Some(ForeignKeyCheck | ForeignKeyList)) {
            return true;
        }
        let state = self.session(session);
        let has_keys = |image: &Image| {
            let schema = image.clone().with_temp_tables(&state.temporary).schema;
            let is_child = |name: &str| {
                let table = schema.table(name);
                table.is_some_and(|table| !table.temporary && !table.foreign_keys.is_empty())
            };
            match value {
                Some(name) => is_child(name),
                None => schema.entries.iter().any(|entry| is_child(&entry.name)),
            }
        };
        has_keys(state.image(&self.file().image))
            || state.stale_schema.as_deref().is_some_and(has_keys)
    }

    /// Writes the `user_version` or `application_id` field of the file header.
    fn set_header_field(
        &mut self,
        session: SessionId,
        index: usize,
        number: i32,
    ) -> Result<(), Interrupt> {
        let uses_busy_handler = self.session(session).lock == Lock::None;
        self.lock_reserved(session).map_err(|lock_error| {
            self.handle_lock_error(session, lock_error, uses_busy_handler, LockRequest::Write)
        })?;
        let committed = self.file().image.clone();
        let state = self.session_mut(session);
        let mut image = state.image(&committed).clone();
        image.header_fields[index] = number;
        state.private_image = Some(image);
        state.dirty = true;
        if state.in_transaction {
            Ok(())
        } else {
            self.autocommit(session, pragma_result("", None))
        }
    }

    /// Reads the file as a query does, and returns its `user_version` and `application_id`.
    fn read_file(&mut self, session: SessionId) -> Result<[i32; 2], Interrupt> {
        self.lock_shared(session).map_err(|lock_error| {
            self.handle_lock_error(session, lock_error, true, LockRequest::Read)
        })?;
        let state = self.session(session);
        let numbers = state.image(&self.file().image).header_fields;
        if !state.in_transaction {
            self.commit(session)?;
        }
        Ok(numbers)
    }

    /// Checks that the file can be read, without keeping a lock.
    fn check_readable(&mut self, session: SessionId) -> Result<(), Interrupt> {
        self.record_shared(session);
        let reads = self.session(session).lock != Lock::None;
        if !reads && !self.blockers(session, LockRequest::Read).is_empty() {
            return Err(self.handle_lock_error(
                session,
                crate::lock::LockError::Busy,
                true,
                LockRequest::Read,
            ));
        }
        Ok(())
    }
}
