//! Tests of what the library concludes from the servers' errors. The codes are from the manuals.

use super::*;
use crate::claim::error::{POOL_CLOSED, spoils_connection};

/// Asserts the recovery after each of `errors`, and whether its connection is closed.
fn assert_handled(dialect: Dialect, errors: &[DbError], recovery: Recovery, closes: bool) {
    for error in errors {
        let found = ClaimError::Database(error.clone()).recovery();
        assert_eq!(
            (found, spoils_connection(dialect, error)),
            (recovery, closes),
            "{error:?}"
        );
    }
}

#[test]
fn only_a_mistake_in_a_statement_is_final_on_postgres() {
    let check = |codes: &[&str], recovery, closes| {
        let errors = codes
            .iter()
            .map(|code| DbError::postgres(code, "the message"));
        assert_handled(Dialect::Postgres, &Vec::from_iter(errors), recovery, closes);
    };
    // A conflict, a deadlock, a lock timeout, a cancellation, and a failed transaction.
    check(
        &["40001", "40P01", "55P03", "57014", "25P02"],
        Recovery::TryAgain,
        false,
    );
    // A read-only server, a lost prepared statement, a full disk, and a shutdown.
    check(
        &["25006", "26000", "53100", "57P01"],
        Recovery::TryAgain,
        true,
    );
    let outdated = DbError::postgres("0A000", "cached plan must not change result type");
    assert_handled(Dialect::Postgres, &[outdated], Recovery::TryAgain, true);
    // A missing table, column or privilege, a duplicate key, a null, and an overflow.
    check(
        &["42P01", "42703", "42501", "23505", "23502", "22003"],
        Recovery::GiveUp,
        false,
    );
}

#[test]
fn only_a_mistake_in_a_statement_is_final_on_mysql_and_mariadb() {
    let check = |codes: &[(u16, &str)], recovery, closes| {
        let errors = Vec::from_iter(
            codes
                .iter()
                .map(|(number, state)| mysql_error(*number, state)),
        );
        for dialect in [Dialect::MySql, Dialect::MariaDb] {
            assert_handled(dialect, &errors, recovery, closes);
        }
    };
    // A deadlock, a lock timeout, a row that is newer than the snapshot, and a cancellation.
    let conflicts = [
        (1213, "40001"),
        (1205, "HY000"),
        (1020, "HY000"),
        (1317, "70100"),
    ];
    check(&conflicts, Recovery::TryAgain, false);
    // A read-only server or transaction, an outdated prepared statement, a full table, and a shutdown.
    let states = [
        (1290, "HY000"),
        (1792, "25006"),
        (1615, "HY000"),
        (1114, "HY000"),
        (1053, "08S01"),
    ];
    check(&states, Recovery::TryAgain, true);
    // A missing table, column or privilege, a duplicate key, and an overflow.
    let mistakes = [
        (1146, "42S02"),
        (1054, "42S22"),
        (1142, "42000"),
        (1062, "23000"),
        (1264, "22003"),
    ];
    check(&mistakes, Recovery::GiveUp, false);
}

#[test]
fn only_a_mistake_in_a_statement_is_final_on_sqlite() {
    let passing = [
        DbError::sqlite(5, "database is locked"),
        DbError::sqlite(517, "database is locked"),
        DbError::sqlite(1, "cannot rollback - no transaction is active"),
    ];
    assert_handled(Dialect::Sqlite, &passing, Recovery::TryAgain, false);
    let mistakes = [
        DbError::sqlite(1, "no such table: job"),
        DbError::sqlite(2067, "UNIQUE constraint failed: dead.id"),
    ];
    assert_handled(Dialect::Sqlite, &mistakes, Recovery::GiveUp, false);
    let states = [
        DbError::sqlite(8, "attempt to write a readonly database"),
        DbError::sqlite(13, "database or disk is full"),
        connection_lost(),
    ];
    assert_handled(Dialect::Sqlite, &states, Recovery::TryAgain, true);
}

#[test]
fn only_a_closed_pool_ends_the_attempts_to_connect() {
    let recovery = |error| ClaimError::Connect(error).recovery();
    let (class, code) = POOL_CLOSED;
    assert_eq!(
        recovery(DbError::new(class, code, "closed")),
        Recovery::GiveUp
    );
    // A pooler can send the same code for a connection of its own.
    assert_eq!(
        recovery(DbError::postgres(code, "no connection")),
        Recovery::TryAgain
    );
    assert_eq!(
        recovery(DbError::postgres("53300", "too many clients")),
        Recovery::TryAgain
    );
}

#[test]
fn a_connection_to_a_read_only_server_is_not_reused() {
    let read_only = DbError::postgres("25006", "cannot execute UPDATE in a read-only transaction");
    let host = lease::server(move |call| (call.number == 1).then(|| Err(read_only.clone()).into()));
    host.run(async {
        let queue = lease::open(&host, LeaseOptions::default());
        queue.claim(1).await.unwrap_err();
        assert_eq!(host.open_sessions(), 0);
    });
}
