//! Constructors for PostgreSQL errors. The SQLSTATE, message, DETAIL and constraint name match a
//! server exactly. There is one function per error, so that each wording exists in one
//! place.

use std::fmt::Display;

use rowlock_model::DbError;

/// 40001: an `UPDATE`, `DELETE` or row lock found a version newer than its snapshot.
pub(crate) fn concurrent_update() -> DbError {
    DbError::postgres(
        "40001",
        "could not serialize access due to concurrent update",
    )
}

/// 40001: the target row of an `UPDATE` or `DELETE` was deleted after the snapshot. A row lock on
/// such a row reports "update" instead.
pub(crate) fn concurrent_delete() -> DbError {
    DbError::postgres(
        "40001",
        "could not serialize access due to concurrent delete",
    )
}

fn rw_dependency_failure(reason: String) -> DbError {
    DbError::postgres(
        "40001",
        "could not serialize access due to read/write dependencies among transactions",
    )
    .with_detail(format!("Reason code: {reason}"))
}

/// 40001 at SERIALIZABLE: the transaction was identified as the pivot during the named operation.
pub(crate) fn serialization_pivot(reason: &str) -> DbError {
    rw_dependency_failure(format!(
        "Canceled on identification as a pivot, during {reason}."
    ))
}

/// 40001 at SERIALIZABLE: a read has a conflict out to a pivot that has already committed.
pub(crate) fn serialization_old_pivot(xid: u32) -> DbError {
    rw_dependency_failure(format!(
        "Canceled on conflict out to pivot {xid}, during read."
    ))
}

/// 40001 at SERIALIZABLE: a commit has a conflict in from a pivot that is already prepared.
pub(crate) fn serialization_prepared_pivot() -> DbError {
    rw_dependency_failure(
        "Canceled on commit attempt with conflict in from prepared pivot.".to_owned(),
    )
}

/// 40P01: a deadlock. `detail` lists the edges of the cycle.
pub(crate) fn deadlock_detected(detail: String) -> DbError {
    DbError::postgres("40P01", "deadlock detected").with_detail(detail)
}

/// 55P03: a row lock with `NOWAIT` is not available.
pub(crate) fn row_lock_not_available(table: &str) -> DbError {
    DbError::postgres(
        "55P03",
        format!("could not obtain lock on row in relation \"{table}\""),
    )
}

/// 55P03: the lock of `LOCK TABLE ... NOWAIT` is not available.
pub(crate) fn table_lock_not_available(table: &str) -> DbError {
    DbError::postgres(
        "55P03",
        format!("could not obtain lock on relation \"{table}\""),
    )
}

/// 55P03: `lock_timeout` expired.
pub(crate) fn lock_timeout() -> DbError {
    DbError::postgres("55P03", "canceling statement due to lock timeout")
}

/// 57014: `statement_timeout` expired.
pub(crate) fn statement_timeout() -> DbError {
    DbError::postgres("57014", "canceling statement due to statement timeout")
}

/// 57014: the statement was canceled by `pg_cancel_backend`.
pub(crate) fn canceled_by_user() -> DbError {
    DbError::postgres("57014", "canceling statement due to user request")
}

/// 25P03: `idle_in_transaction_session_timeout` expired.
pub(crate) fn idle_in_transaction_timeout() -> DbError {
    DbError::postgres(
        "25P03",
        "terminating connection due to idle-in-transaction timeout",
    )
}

/// 25P04: `transaction_timeout` expired.
pub(crate) fn transaction_timeout() -> DbError {
    DbError::postgres("25P04", "terminating connection due to transaction timeout")
}

/// 57P05: `idle_session_timeout` expired.
pub(crate) fn idle_session_timeout() -> DbError {
    DbError::postgres(
        "57P05",
        "terminating connection due to idle-session timeout",
    )
}

/// 25P02: after an error, all commands are rejected until the transaction ends.
pub(crate) fn transaction_aborted() -> DbError {
    DbError::postgres(
        "25P02",
        "current transaction is aborted, commands ignored until end of transaction block",
    )
}

/// 25006: `command` (a tag such as `INSERT`) is not allowed in a read-only transaction.
pub(crate) fn read_only_transaction(command: &str) -> DbError {
    DbError::postgres(
        "25006",
        format!("cannot execute {command} in a read-only transaction"),
    )
}

/// 25P01: a command such as `SAVEPOINT` or `LOCK TABLE` was used outside a transaction block.
pub(crate) fn only_in_transaction_block(command: &str) -> DbError {
    DbError::postgres(
        "25P01",
        format!("{command} can only be used in transaction blocks"),
    )
}

/// 25001: the command cannot run inside a transaction block.
pub(crate) fn not_in_transaction_block(command: &str) -> DbError {
    DbError::postgres(
        "25001",
        format!("{command} cannot run inside a transaction block"),
    )
}

/// 25001: the isolation level is changed after the first query.
pub(crate) fn isolation_after_query() -> DbError {
    DbError::postgres(
        "25001",
        "SET TRANSACTION ISOLATION LEVEL must be called before any query",
    )
}

/// 25001: the isolation level is changed in a subtransaction.
pub(crate) fn isolation_in_subtransaction() -> DbError {
    DbError::postgres(
        "25001",
        "SET TRANSACTION ISOLATION LEVEL must not be called in a subtransaction",
    )
}

/// 25001: a read-only transaction is made writable after its first snapshot.
pub(crate) fn read_write_after_query() -> DbError {
    DbError::postgres(
        "25001",
        "transaction read-write mode must be set before any query",
    )
}

/// 25001: a read-only transaction is made writable in a subtransaction.
pub(crate) fn read_write_inside_read_only() -> DbError {
    DbError::postgres(
        "25001",
        "cannot set transaction read-write mode inside a read-only transaction",
    )
}

/// 3B001: the savepoint does not exist.
pub(crate) fn no_savepoint(name: &str) -> DbError {
    DbError::postgres("3B001", format!("savepoint \"{name}\" does not exist"))
}

/// 23502: a not-null violation. `row` is the failing row as the server prints it, without
/// parentheses.
pub(crate) fn not_null(table: &str, column: &str, row: &str) -> DbError {
    DbError::postgres(
        "23502",
        format!(
            "null value in column \"{column}\" of relation \"{table}\" violates not-null constraint"
        ),
    )
    .with_detail(format!("Failing row contains ({row})."))
}

/// 23514: a check violation. `row` is the failing row as the server prints it, without parentheses.
pub(crate) fn check(table: &str, constraint: &str, row: &str) -> DbError {
    DbError::postgres(
        "23514",
        format!("new row for relation \"{table}\" violates check constraint \"{constraint}\""),
    )
    .with_detail(format!("Failing row contains ({row})."))
    .with_constraint(constraint)
}

/// XX000: a catalog row was updated or deleted while the statement waited for it.
pub(crate) fn concurrent_change(still_exists: bool) -> DbError {
    let action = if still_exists { "updated" } else { "deleted" };
    DbError::postgres("XX000", format!("tuple concurrently {action}"))
}

/// 23505: a unique violation without the DETAIL that shows the key.
pub(crate) fn unique_without_key(constraint: &str) -> DbError {
    DbError {
        detail: None,
        ..unique(constraint, "", "")
    }
}

/// 23505: a unique violation. `columns` and `values` are comma-separated lists.
pub(crate) fn unique(constraint: &str, columns: &str, values: &str) -> DbError {
    DbError::postgres(
        "23505",
        format!("duplicate key value violates unique constraint \"{constraint}\""),
    )
    .with_detail(format!("Key ({columns})=({values}) already exists."))
    .with_constraint(constraint)
}

/// 23P01: an exclusion constraint violation.
pub(crate) fn exclusion_violation(
    constraint: &str,
    columns: &str,
    new: &str,
    old: &str,
) -> DbError {
    DbError::postgres(
        "23P01",
        format!("conflicting key value violates exclusion constraint \"{constraint}\""),
    )
    .with_detail(format!(
        "Key ({columns})=({new}) conflicts with existing key ({columns})=({old})."
    ))
    .with_constraint(constraint)
}

/// 23505: `CREATE UNIQUE INDEX` found duplicate keys.
pub(crate) fn unique_build(index: &str, columns: &str, values: &str) -> DbError {
    DbError::postgres(
        "23505",
        format!("could not create unique index \"{index}\""),
    )
    .with_detail(format!("Key ({columns})=({values}) is duplicated."))
    .with_constraint(index)
}

/// 23503 on the referencing side: the referenced row does not exist.
pub(crate) fn foreign_key_missing(
    table: &str,
    constraint: &str,
    columns: &str,
    values: &str,
    parent: &str,
) -> DbError {
    DbError::postgres(
        "23503",
        format!(
            "insert or update on table \"{table}\" violates foreign key constraint \"{constraint}\""
        ),
    )
    .with_detail(format!(
        "Key ({columns})=({values}) is not present in table \"{parent}\"."
    ))
    .with_constraint(constraint)
}

/// 2BP01: a `DROP` without `CASCADE` names an object, such as `table job`, that others depend on. The caller
/// lists those in the DETAIL.
pub(crate) fn dependent_objects(object: &str) -> DbError {
    let message = format!("cannot drop {object} because other objects depend on it");
    DbError::postgres("2BP01", message)
}

/// 23503 on the referenced side: the row is still referenced.
pub(crate) fn foreign_key_still_referenced(
    parent: &str,
    constraint: &str,
    columns: &str,
    values: &str,
    child: &str,
) -> DbError {
    DbError::postgres(
        "23503",
        format!(
            "update or delete on table \"{parent}\" violates foreign key constraint \"{constraint}\" on table \"{child}\""
        ),
    )
    .with_detail(format!(
        "Key ({columns})=({values}) is still referenced from table \"{child}\"."
    ))
    .with_constraint(constraint)
}

/// 23001: the row is referenced by a foreign key with `RESTRICT` (since PostgreSQL 18).
pub(crate) fn restrict_violation(
    parent: &str,
    constraint: &str,
    columns: &str,
    values: &str,
    child: &str,
) -> DbError {
    DbError::postgres(
        "23001",
        format!(
            "update or delete on table \"{parent}\" violates RESTRICT setting of foreign key constraint \"{constraint}\" on table \"{child}\""
        ),
    )
    .with_detail(format!(
        "Key ({columns})=({values}) is referenced from table \"{child}\"."
    ))
    .with_constraint(constraint)
}

/// 21000: `ON CONFLICT DO UPDATE` found a row that the same command inserted or updated.
pub(crate) fn upsert_twice() -> DbError {
    DbError::postgres(
        "21000",
        "ON CONFLICT DO UPDATE command cannot affect row a second time",
    )
}

/// 27000: the row was already modified by a trigger or foreign key action of the current command.
pub(crate) fn modified_by_current_command(verb: &str) -> DbError {
    DbError::postgres(
        "27000",
        format!(
            "tuple to be {verb} was already modified by an operation triggered by the current command"
        ),
    )
}

/// 42P01: the table does not exist.
pub(crate) fn undefined_table(name: &str) -> DbError {
    DbError::postgres("42P01", format!("relation \"{name}\" does not exist"))
}

/// 42809: the relation is not a sequence.
pub(crate) fn not_a_sequence(name: &str) -> DbError {
    DbError::postgres("42809", format!("\"{name}\" is not a sequence"))
}

/// 42501: the role lacks the required privilege on an object of type `kind`.
pub(crate) fn permission_denied(kind: &str, name: &str) -> DbError {
    DbError::postgres("42501", format!("permission denied for {kind} {name}"))
}

/// 42704: no such role.
pub(crate) fn undefined_role(name: &str) -> DbError {
    DbError::postgres("42704", format!("role \"{name}\" does not exist"))
}

/// 42P07: the relation already exists.
pub(crate) fn duplicate_table(name: &str) -> DbError {
    DbError::postgres("42P07", format!("relation \"{name}\" already exists"))
}

/// 42710: the type already exists.
pub(crate) fn duplicate_type(name: &str) -> DbError {
    DbError::postgres("42710", format!("type \"{name}\" already exists"))
}

/// 42704: no such setting.
pub(crate) fn unknown_setting(name: &str) -> DbError {
    if crate::session::parameters::is_unmodeled(name) {
        return DbError::unsupported(format!("the parameter {name}"), None);
    }
    unrecognized_parameter(name)
}

/// 42704: the server's version has no such setting.
pub(crate) fn unrecognized_parameter(name: &str) -> DbError {
    DbError::postgres(
        "42704",
        format!("unrecognized configuration parameter \"{name}\""),
    )
}

/// 22023: the value is invalid for the setting.
pub(crate) fn invalid_setting(name: &str, value: impl Display) -> DbError {
    DbError::postgres(
        "22023",
        format!("invalid value for parameter \"{name}\": \"{value}\""),
    )
}

/// 2200H: the sequence has reached its maximum value.
pub(crate) fn sequence_exhausted(name: &str, maximum: i64) -> DbError {
    DbError::postgres(
        "2200H",
        format!("nextval: reached maximum value of sequence \"{name}\" ({maximum})"),
    )
}

/// 55000: `currval` before the first `nextval` of the session.
pub(crate) fn currval_undefined(name: &str) -> DbError {
    DbError::postgres(
        "55000",
        format!("currval of sequence \"{name}\" is not yet defined in this session"),
    )
}

/// 55000: `lastval` before the first `nextval` of the session.
pub(crate) fn lastval_undefined() -> DbError {
    DbError::postgres("55000", "lastval is not yet defined in this session")
}

/// 23503: a `MATCH FULL` foreign key mixes null and non-null values.
pub(crate) fn foreign_key_mixed_nulls(table: &str, constraint: &str) -> DbError {
    DbError::postgres(
        "23503",
        format!(
            "insert or update on table \"{table}\" violates foreign key constraint \"{constraint}\""
        ),
    )
    .with_detail("MATCH FULL does not allow mixing of null and nonnull key values.")
    .with_constraint(constraint)
}

/// 2201W or 2201X: `LIMIT` or `OFFSET` is negative.
pub(crate) fn negative_count(clause: &str) -> DbError {
    DbError::postgres(
        if clause == "LIMIT" { "2201W" } else { "2201X" },
        format!("{clause} must not be negative"),
    )
}

/// 2200H: a descending sequence has reached its minimum value.
pub(crate) fn sequence_reached_minimum(name: &str, minimum: i64) -> DbError {
    DbError::postgres(
        "2200H",
        format!("nextval: reached minimum value of sequence \"{name}\" ({minimum})"),
    )
}

/// 25001: deferrability is changed in a subtransaction.
pub(crate) fn deferrable_in_subtransaction() -> DbError {
    DbError::postgres(
        "25001",
        "SET TRANSACTION [NOT] DEFERRABLE cannot be called within a subtransaction",
    )
}

/// 25001: deferrability is changed after the first query.
pub(crate) fn deferrable_after_query() -> DbError {
    DbError::postgres(
        "25001",
        "SET TRANSACTION [NOT] DEFERRABLE must be called before any query",
    )
}

/// 42704: no such constraint.
pub(crate) fn undefined_constraint(name: &str) -> DbError {
    DbError::postgres("42704", format!("constraint \"{name}\" does not exist"))
}

/// Validates the channel and payload of `NOTIFY`.
///
/// # Errors
/// Returns 22023 if the channel name is empty or too long, or if the payload is too long.
pub(crate) fn check_notification(channel: &str, payload: &str) -> Result<(), DbError> {
    let message = match (channel.len(), payload.len()) {
        (0, _) => "channel name cannot be empty",
        (64.., _) => "channel name too long",
        (_, 8000..) => "payload string too long",
        _ => return Ok(()),
    };
    Err(DbError::postgres("22023", message))
}

/// 55000: `ON CONFLICT` without a target on a table with a deferrable unique constraint.
pub(crate) fn deferrable_arbiter() -> DbError {
    DbError::postgres(
        "55000",
        "ON CONFLICT does not support deferrable unique constraints/exclusion constraints as arbiters",
    )
}

/// 42809: `LOCK TABLE` does not accept relations of these `kinds`, such as `sequences`.
pub(crate) fn cannot_lock_relation(name: &str, kinds: &str) -> DbError {
    DbError::postgres("42809", format!("cannot lock relation \"{name}\""))
        .with_detail(format!("This operation is not supported for {kinds}."))
}

/// 42809: the constraint cannot be deferred.
pub(crate) fn constraint_not_deferrable(name: &str) -> DbError {
    DbError::postgres("42809", format!("constraint \"{name}\" is not deferrable"))
}

/// 22023: the identifier of a prepared transaction is too long.
pub(crate) fn long_identifier(identifier: &str) -> DbError {
    DbError::postgres(
        "22023",
        format!("transaction identifier \"{identifier}\" is too long"),
    )
}

/// 42710: a prepared transaction with this identifier already exists.
pub(crate) fn identifier_in_use(identifier: &str) -> DbError {
    DbError::postgres(
        "42710",
        format!("transaction identifier \"{identifier}\" is already in use"),
    )
}

/// 53200: `max_prepared_transactions` is exceeded.
pub(crate) fn too_many_prepared() -> DbError {
    DbError::postgres("53200", "maximum number of prepared transactions reached")
}

/// 0A000: a transaction that ran `LISTEN`, `UNLISTEN` or `NOTIFY` cannot be prepared.
pub(crate) fn prepare_with_notifications() -> DbError {
    DbError::postgres(
        "0A000",
        "cannot PREPARE a transaction that has executed LISTEN, UNLISTEN, or NOTIFY",
    )
}

/// 0A000: a transaction that holds the same advisory lock at session and transaction level cannot
/// be prepared.
pub(crate) fn prepare_with_both_locks() -> DbError {
    DbError::postgres(
        "0A000",
        "cannot PREPARE while holding both session-level and transaction-level locks on the same object",
    )
}

/// 42704: no transaction is prepared under this identifier.
pub(crate) fn not_prepared(identifier: &str) -> DbError {
    DbError::postgres(
        "42704",
        format!("prepared transaction with identifier \"{identifier}\" does not exist"),
    )
}

/// 26000: no such prepared statement.
pub(crate) fn undefined_prepared(name: &str) -> DbError {
    DbError::postgres(
        "26000",
        format!("prepared statement \"{name}\" does not exist"),
    )
}

/// 42601: the text of a prepared statement contains several statements.
pub(crate) fn multiple_commands() -> DbError {
    DbError::postgres(
        "42601",
        "cannot insert multiple commands into a prepared statement",
    )
}

/// 42601: `EXECUTE` with more or fewer arguments than the statement has parameters.
pub(crate) fn wrong_parameter_count(name: &str, expected: usize, found: usize) -> DbError {
    DbError::postgres(
        "42601",
        format!("wrong number of parameters for prepared statement \"{name}\""),
    )
    .with_detail(format!("Expected {expected} parameters but got {found}."))
}

/// 2F005: a PL/pgSQL function ended without `RETURN`.
pub(crate) fn no_return() -> DbError {
    DbError::postgres("2F005", "control reached end of function without RETURN")
}

/// 0A000: a command is not allowed in a non-volatile function. The command name is taken from the
/// given read-only transaction error.
pub(crate) fn not_allowed_in_non_volatile(read_only_error: &DbError) -> DbError {
    let command = read_only_error
        .message
        .strip_prefix("cannot execute ")
        .and_then(|m| m.strip_suffix(" in a read-only transaction"))
        .unwrap_or("this command");
    DbError::postgres(
        "0A000",
        format!("{command} is not allowed in a non-volatile function"),
    )
}

/// 0A000: `ON CONFLICT DO UPDATE` would move the row to another partition.
pub(crate) fn upsert_changes_partition() -> DbError {
    DbError::postgres("0A000", "invalid ON UPDATE specification").with_detail(
        "The result tuple would appear in a different partition than the original tuple.",
    )
}

/// 40001: the row was concurrently moved to another partition.
pub(crate) fn moved_to_another_partition() -> DbError {
    DbError::postgres(
        "40001",
        "tuple to be locked was already moved to another partition due to concurrent update",
    )
}

/// Returns whether the error's DETAIL lists all columns of a row.
pub(crate) fn quotes_row(error: &DbError) -> bool {
    let detail = error.detail.as_deref();
    detail.is_some_and(|detail| detail.starts_with("Failing row"))
}

/// Returns the error for a statement that no longer finds a table after it has waited for its size. The
/// server has resolved the name before the wait, and returns NULL if the table is gone.
pub(crate) fn measured_table_changed() -> DbError {
    let feature = "dropping or renaming a table while a statement waits for its size";
    DbError::unsupported(feature, None)
}
