//! The declaration of a job table: its name and the role of each column.

use std::sync::Arc;

use rowlock_model::{Dialect, Value};

/// The SQL type of a table's timestamp columns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum TimestampType {
    /// `timestamp with time zone` (PostgreSQL `timestamptz`).
    #[default]
    WithTimeZone,
    /// `timestamp` without time zone, holding UTC. On MySQL and MariaDB this is `DATETIME`. Any
    /// precision works, but prefer `DATETIME(6)`; see [`super::TokenRule::Fenced`].
    WithoutTimeZone,
    /// An integer number of microseconds since 1970-01-01 00:00:00 UTC.
    Microseconds,
}

impl TimestampType {
    /// Returns the default type: `timestamptz` on PostgreSQL, `DATETIME` on MySQL and MariaDB, and
    /// an integer on SQLite.
    fn default_for(dialect: Dialect) -> TimestampType {
        match dialect {
            Dialect::Postgres => TimestampType::WithTimeZone,
            Dialect::MySql | Dialect::MariaDb => TimestampType::WithoutTimeZone,
            Dialect::Sqlite => TimestampType::Microseconds,
        }
    }
}

/// The way rows are claimed, which follows from the table declaration ([`Table::strategy`]).
///
/// | Strategy | Selected by | Protects a row | Frees the row after a crash |
/// | --- | --- | --- | --- |
/// | row lock | the default | a row lock held by an open transaction | the connection closes |
/// | lease | `locked_until` | an expiry timestamp in the row | the lease expires |
/// | advisory | `advisory_lock` | a session-level lock on a key | the connection closes |
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ClaimStrategy {
    /// An open transaction holds a row lock on each claimed row. See [`super::RowLock`].
    RowLock,
    /// A claim writes an expiry time into the row, and no other worker may claim the row before
    /// then. See [`super::Lease`].
    Lease,
    /// The worker's session holds an advisory lock on a key that is derived from the row. See
    /// [`super::Advisory`].
    Advisory,
}

impl ClaimStrategy {
    /// Returns the strategy's name as used in messages.
    pub fn name(self) -> &'static str {
        match self {
            ClaimStrategy::RowLock => "row lock",
            ClaimStrategy::Lease => "lease",
            ClaimStrategy::Advisory => "advisory",
        }
    }
}

/// One part of the template for a row's advisory lock key. For example, `tenant-{id}` consists of
/// the text `tenant-` and the column `id`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeyPart {
    /// Literal text.
    Text(Arc<str>),
    /// The value of a column.
    Column(Arc<str>),
}

/// The declaration of a job table, which assigns a role to each column. Only the id is required.
///
/// | Role | Meaning |
/// | --- | --- |
/// | `group` | only rows in the claimer's group are claimed |
/// | `priority` | lower values are claimed first |
/// | `retry_after` | the row is not due before this time; `NULL` means immediately, but after the due rows that have a time |
/// | `processed_at` | `NULL` while unfinished; without this column, finished rows are deleted |
/// | `attempt` | the attempt number; not null, default 1 |
/// | `locked_until` | the lease expiry; `NULL` while not leased |
/// | `fence` | the fencing token; not null, default 0; see [`super::TokenRule::Fenced`] |
/// | payload | the columns that the handler reads |
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    pub(super) schema: Option<Arc<str>>,
    pub(super) name: Arc<str>,
    pub(super) id: Arc<str>,
    pub(super) has_uuid_id: bool,
    pub(super) group: Option<Arc<str>>,
    pub(super) priority: Option<Arc<str>>,
    pub(super) retry_after: Option<Arc<str>>,
    pub(super) processed_at: Option<Arc<str>>,
    pub(super) attempt: Option<Arc<str>>,
    pub(super) locked_until: Option<Arc<str>>,
    pub(super) fence: Option<Arc<str>>,
    pub(super) payload: Vec<Arc<str>>,
    pub(super) timestamp_type: Option<TimestampType>,
    pub(super) dead_letter: Option<DeadLetter>,
    pub(super) advisory_lock: Option<Arc<str>>,
    pub(super) is_fifo: bool,
    /// The value of the group column for the queue that has been opened on this declaration.
    pub(super) group_value: Option<Value>,
}

/// Where to move a job that cannot be processed (a dead letter).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DeadLetter {
    /// The row stays in the table, and its group column is set to this value.
    Group(Arc<str>),
    /// The row moves to this table, which is in the same schema and has the id and payload columns.
    Table(Arc<str>),
}

/// An invalid table declaration or combination of options. This indicates a programming error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DeclarationError {
    /// An identifier is empty, is too long for the database, or contains a NUL character.
    #[error("`{name}` is not a valid {dialect} identifier: {reason}")]
    Identifier {
        /// The invalid identifier.
        name: Arc<str>,
        /// The database that would reject it.
        dialect: Dialect,
        /// The reason that it is invalid.
        reason: &'static str,
    },
    /// The same column was declared for two purposes (roles), such as `priority` and `attempt`.
    #[error("column `{column}` is declared as both {first} and {second}; declare it only once")]
    DuplicateRole {
        /// The column name.
        column: Arc<str>,
        /// The first purpose for which the column was declared, such as `priority`.
        first: &'static str,
        /// The other purpose for which the same column was declared, such as `attempt`.
        second: &'static str,
    },
    /// A strategy or option requires a column that the table does not declare.
    #[error(
        "{needs} requires `{role}` in the table's declaration; set it with the `Table` method of \
         that name"
    )]
    Missing {
        /// The strategy or option that requires the column.
        needs: &'static str,
        /// The role of the missing column, such as `locked_until`. This is also the name of the
        /// [`Table`] method that declares it.
        role: &'static str,
    },
    /// The options conflict, or the database does not support them.
    #[error("{0}")]
    Invalid(Arc<str>),
}

impl Table {
    /// Declares a table with only an id column, which must be unique and not null.
    pub fn new(name: impl Into<Arc<str>>, id: impl Into<Arc<str>>) -> Table {
        Table {
            schema: None,
            name: name.into(),
            id: id.into(),
            has_uuid_id: false,
            group: None,
            priority: None,
            retry_after: None,
            processed_at: None,
            attempt: None,
            locked_until: None,
            fence: None,
            payload: Vec::new(),
            timestamp_type: None,
            dead_letter: None,
            advisory_lock: None,
            is_fifo: false,
            group_value: None,
        }
    }

    /// Sets the table's schema instead of relying on the search path.
    #[must_use]
    pub fn schema(mut self, schema: impl Into<Arc<str>>) -> Table {
        self.schema = Some(schema.into());
        self
    }

    /// Declares that the id column has PostgreSQL's type `uuid`, so that statements cast the id.
    /// This has no effect on the other databases, which store a UUID as text or bytes.
    #[must_use]
    pub fn uuid_id(mut self) -> Table {
        self.has_uuid_id = true;
        self
    }

    /// Sets the group column, which divides the table into separate queues. A queue claims only the
    /// rows whose value in this column equals the `group` in its options.
    #[must_use]
    pub fn group(mut self, column: impl Into<Arc<str>>) -> Table {
        self.group = Some(column.into());
        self
    }

    /// Sets the priority column. Lower values are claimed first.
    #[must_use]
    pub fn priority(mut self, column: impl Into<Arc<str>>) -> Table {
        self.priority = Some(column.into());
        self
    }

    /// Sets the column that holds the time at which a row becomes due.
    #[must_use]
    pub fn retry_after(mut self, column: impl Into<Arc<str>>) -> Table {
        self.retry_after = Some(column.into());
        self
    }

    /// Sets the column that marks finished rows. Without it, finished rows are deleted.
    #[must_use]
    pub fn processed_at(mut self, column: impl Into<Arc<str>>) -> Table {
        self.processed_at = Some(column.into());
        self
    }

    /// Sets the column that holds the attempt number, which must be 1 in a new row.
    #[must_use]
    pub fn attempt(mut self, column: impl Into<Arc<str>>) -> Table {
        self.attempt = Some(column.into());
        self
    }

    /// Sets the column that holds the lease expiry, which selects the lease strategy.
    #[must_use]
    pub fn locked_until(mut self, column: impl Into<Arc<str>>) -> Table {
        self.locked_until = Some(column.into());
        self
    }

    /// Sets a dedicated column for the fencing token, the counter that every claim of a lease
    /// increments and that identifies the current holder. By default the attempt column serves as
    /// that counter. Use a dedicated column if other code resets the attempt column. A claim may also
    /// raise it to any number up to 15,625, which tells the row from an earlier one with the same id.
    #[must_use]
    pub fn fence(mut self, column: impl Into<Arc<str>>) -> Table {
        self.fence = Some(column.into());
        self
    }

    /// Appends payload columns, which are the columns that a job's handler reads. A claim returns
    /// them in this order.
    #[must_use]
    pub fn payload<C: Into<Arc<str>>>(mut self, columns: impl IntoIterator<Item = C>) -> Table {
        self.payload.extend(columns.into_iter().map(Into::into));
        self
    }

    /// Sets the type of the timestamp columns. The default is `timestamptz` on PostgreSQL,
    /// `DATETIME` on MySQL and MariaDB, and [`TimestampType::Microseconds`] on SQLite.
    #[must_use]
    pub fn timestamp_type(mut self, timestamp_type: TimestampType) -> Table {
        self.timestamp_type = Some(timestamp_type);
        self
    }

    /// Selects the advisory strategy with this key template, in which `{column}` is replaced by the
    /// column's value, as in `"tenant-{tenant}"`. Rows with the same key exclude each other across
    /// all tables of the database.
    #[must_use]
    pub fn advisory_lock(mut self, key: impl Into<Arc<str>>) -> Table {
        self.advisory_lock = Some(key.into());
        self
    }

    /// Makes every queue on this table FIFO: only its first unfinished row is claimed, and only while
    /// no other row of the queue is in flight. A queue consists of the rows of one group, or of the
    /// whole table if it has no group column.
    ///
    /// With the advisory strategy, all rows of a queue must have the same key, so the key may use no
    /// column other than the group.
    #[must_use]
    pub fn fifo(mut self) -> Table {
        self.is_fifo = true;
        self
    }

    /// Returns the declaration for the queue of the rows in `group`.
    pub(super) fn in_group(mut self, group: Option<Value>) -> Table {
        self.group_value = group;
        self
    }

    /// Returns whether the advisory key contains the id column, so that no two rows share a key.
    pub(super) fn has_key_per_row(&self) -> Result<bool, DeclarationError> {
        let id = KeyPart::Column(Arc::clone(&self.id));
        Ok(self.key_parts()?.contains(&id))
    }

    /// Returns the claim strategy that the declaration selects.
    pub fn strategy(&self) -> ClaimStrategy {
        match (&self.advisory_lock, &self.locked_until) {
            (Some(_), _) => ClaimStrategy::Advisory,
            (None, Some(_)) => ClaimStrategy::Lease,
            (None, None) => ClaimStrategy::RowLock,
        }
    }

    /// Returns the type of the timestamp columns on `dialect`.
    pub(super) fn timestamp_type_on(&self, dialect: Dialect) -> TimestampType {
        self.timestamp_type
            .unwrap_or(TimestampType::default_for(dialect))
    }

    /// Parses the advisory key template.
    pub(super) fn key_parts(&self) -> Result<Vec<KeyPart>, DeclarationError> {
        let Some(key) = &self.advisory_lock else {
            return Err(DeclarationError::Missing {
                needs: "the advisory strategy",
                role: "advisory_lock",
            });
        };
        let malformed = |reason: &str| {
            DeclarationError::Invalid(format!("the advisory key `{key}` {reason}").into())
        };
        let mut parts = Vec::new();
        let mut rest = &**key;
        while let Some(start) = rest.find(['{', '}']) {
            let (text, from) = rest.split_at(start);
            if !text.is_empty() {
                parts.push(KeyPart::Text(text.into()));
            }
            let column = from
                .strip_prefix('{')
                .ok_or_else(|| malformed("has an unmatched closing brace"))?;
            let end = column
                .find('}')
                .ok_or_else(|| malformed("has an unmatched opening brace"))?;
            parts.push(KeyPart::Column(column[..end].into()));
            rest = &column[end + 1..];
        }
        if !rest.is_empty() {
            parts.push(KeyPart::Text(rest.into()));
        }
        if parts.is_empty() {
            return Err(malformed("is empty"));
        }
        Ok(parts)
    }

    /// Moves jobs that cannot be processed (dead letters) to another group of the same table, by
    /// setting their group column to `group`.
    #[must_use]
    pub fn dead_letter_group(mut self, group: impl Into<Arc<str>>) -> Table {
        self.dead_letter = Some(DeadLetter::Group(group.into()));
        self
    }

    /// Moves jobs that cannot be processed (dead letters) to the table `table`, which must have id
    /// and payload columns with the same names.
    #[must_use]
    pub fn dead_letter_table(mut self, table: impl Into<Arc<str>>) -> Table {
        self.dead_letter = Some(DeadLetter::Table(table.into()));
        self
    }

    /// Validates the identifiers and column roles for `dialect`.
    ///
    /// # Errors
    /// Returns the first problem found.
    pub fn validate(&self, dialect: Dialect) -> Result<(), DeclarationError> {
        let roles = self.roles();
        let tables = [Some(&self.name), self.schema.as_ref(), self.dead_table()];
        let names = tables.into_iter().flatten();
        for name in names.chain(roles.iter().map(|(column, _)| *column)) {
            validate_identifier(name, dialect)?;
        }
        for (i, (column, first)) in roles.iter().enumerate() {
            if let Some((_, second)) = roles[i + 1..].iter().find(|(other, _)| other == column) {
                return Err(DeclarationError::DuplicateRole {
                    column: Arc::clone(column),
                    first,
                    second,
                });
            }
        }
        self.validate_timestamp_type(dialect)?;
        if self.advisory_lock.is_some() {
            if self.locked_until.is_some() {
                return Err(DeclarationError::Invalid(
                    "a table cannot use both leases and advisory locks; call only one of \
                     `Table::locked_until` and `Table::advisory_lock`"
                        .into(),
                ));
            }
            for part in self.key_parts()? {
                if let KeyPart::Column(column) = part {
                    validate_identifier(&column, dialect)?;
                    if self.is_fifo && self.group.as_ref() != Some(&column) {
                        let message = format!(
                            "all rows of a FIFO queue must have the same advisory key; remove \
                             `{{{column}}}` from the key, or make that column the group"
                        );
                        return Err(DeclarationError::Invalid(message.into()));
                    }
                }
            }
        }
        if matches!(self.dead_letter, Some(DeadLetter::Group(_))) && self.group.is_none() {
            return Err(DeclarationError::Missing {
                needs: "a dead-letter group",
                role: "group",
            });
        }
        Ok(())
    }

    /// Checks that the database supports the timestamp type.
    fn validate_timestamp_type(&self, dialect: Dialect) -> Result<(), DeclarationError> {
        let reason = match (dialect, self.timestamp_type_on(dialect)) {
            (Dialect::Postgres, _)
            | (_, TimestampType::Microseconds)
            | (Dialect::MySql | Dialect::MariaDb, TimestampType::WithoutTimeZone) => return Ok(()),
            (Dialect::MySql | Dialect::MariaDb, _) => {
                "has no timestamp type with a time zone that reads back unchanged in every \
                 session; use `TimestampType::WithoutTimeZone` with DATETIME columns that hold \
                 UTC, or `TimestampType::Microseconds` with integer columns"
            }
            // Text timestamps of different precision do not compare chronologically.
            (Dialect::Sqlite, _) => {
                "has no timestamp type; use `TimestampType::Microseconds` with integer columns"
            }
        };
        Err(DeclarationError::Invalid(
            format!("{dialect} {reason}").into(),
        ))
    }

    /// Returns each declared column with its role.
    fn roles(&self) -> Vec<(&Arc<str>, &'static str)> {
        let optional = [
            (&self.group, "group"),
            (&self.priority, "priority"),
            (&self.retry_after, "retry_after"),
            (&self.processed_at, "processed_at"),
            (&self.attempt, "attempt"),
            (&self.locked_until, "locked_until"),
            (&self.fence, "fence"),
        ];
        let optional = optional
            .into_iter()
            .filter_map(|(column, role)| column.as_ref().map(|column| (column, role)));
        let payload = self.payload.iter().map(|column| (column, "payload"));
        std::iter::once((&self.id, "id"))
            .chain(optional)
            .chain(payload)
            .collect()
    }

    /// Returns the dead-letter group, if there is one.
    pub(super) fn dead_letter_group_name(&self) -> Option<&Arc<str>> {
        match &self.dead_letter {
            Some(DeadLetter::Group(group)) => Some(group),
            _ => None,
        }
    }

    fn dead_table(&self) -> Option<&Arc<str>> {
        match &self.dead_letter {
            Some(DeadLetter::Table(table)) => Some(table),
            _ => None,
        }
    }

    /// Returns the columns by which rows are sorted for claiming, most significant first.
    pub(super) fn order_columns(&self) -> impl Iterator<Item = &Arc<str>> {
        [self.priority.as_ref(), self.retry_after.as_ref()]
            .into_iter()
            .flatten()
            .chain([&self.id])
    }
}

/// Checks that `name` is valid as a quoted identifier.
fn validate_identifier(name: &Arc<str>, dialect: Dialect) -> Result<(), DeclarationError> {
    let reason = match dialect {
        _ if name.is_empty() => "it is empty",
        _ if name.contains('\0') => "it contains a NUL character",
        // The server would truncate a longer name, which could then refer to another table.
        Dialect::Postgres if name.len() > 63 => "it is longer than 63 bytes",
        Dialect::MySql | Dialect::MariaDb if name.chars().count() > 64 => {
            "it is longer than 64 characters"
        }
        _ => return Ok(()),
    };
    Err(DeclarationError::Identifier {
        name: Arc::clone(name),
        dialect,
        reason,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_roles_are_checked() {
        let table = Table::new("job", "id").group("kind").payload(["body"]);
        assert_eq!(table.validate(Dialect::Postgres), Ok(()));
        let empty = Table::new("", "id").validate(Dialect::Postgres);
        assert_eq!(
            empty.unwrap_err().to_string(),
            "`` is not a valid postgres identifier: it is empty"
        );
        // "ä" is two bytes long. PostgreSQL limits bytes, and MySQL limits characters.
        let long: String = "ä".repeat(32);
        assert!(
            Table::new(&*long, "id")
                .validate(Dialect::Postgres)
                .is_err()
        );
        assert!(Table::new(&*long, "id").validate(Dialect::MySql).is_ok());
        let twice = Table::new("job", "id").priority("n").attempt("n");
        assert_eq!(
            twice.validate(Dialect::Postgres).unwrap_err().to_string(),
            "column `n` is declared as both priority and attempt; declare it only once"
        );
        let dead = Table::new("job", "id").dead_letter_group("dead");
        assert_eq!(
            dead.validate(Dialect::Postgres).unwrap_err().to_string(),
            "a dead-letter group requires `group` in the table's declaration; set it with the \
             `Table` method of that name"
        );
    }
}
