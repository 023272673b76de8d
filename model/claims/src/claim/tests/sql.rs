//! Tests of the generated SQL text.

use std::time::Duration;

use super::*;
use crate::claim::settle::Settlement;
use crate::claim::sql::{Params, Statement};
use crate::claim::statements::{
    AdvisoryStatements, LeaseClaim, LeaseStatements, RowLockStatements, SettlementStatements,
    SqlOptions,
};

/// Returns the SQL of a statement with a limit of seven rows.
fn text(statement: &Statement) -> String {
    let params = Params {
        limit: 7,
        ..Params::default()
    };
    statement.text(&params).into_owned()
}

fn lease(table: &Table, options: SqlOptions) -> LeaseStatements {
    LeaseStatements::new(Dialect::Postgres, table, options).unwrap()
}

fn locking() -> SqlOptions {
    SqlOptions::new(ClaimStrategy::RowLock)
}

fn fenced() -> SqlOptions {
    SqlOptions::new(ClaimStrategy::Lease)
}

fn expiry() -> SqlOptions {
    SqlOptions {
        token: TokenRule::Expiry,
        ..fenced()
    }
}

/// Returns the SQL of a single-statement claim.
fn claim(statements: &LeaseStatements) -> String {
    match &statements.claim {
        LeaseClaim::Single(claim) => text(claim),
        LeaseClaim::Stamped { lock, stamp } => panic!("{} and {}", text(lock), stamp.sql(1)),
    }
}

/// Returns the SQL of a settlement's statements, joined with `; `.
fn texts(settlements: &SettlementStatements, settlement: Settlement) -> String {
    let statements = settlements.statements(settlement).unwrap();
    let texts: Vec<String> = statements.iter().map(text).collect();
    texts.join("; ")
}

fn settle(statements: &LeaseStatements, settlement: Settlement) -> String {
    texts(&statements.settle, settlement)
}

#[test]
fn a_row_lock_claim_with_every_role() {
    let statements = RowLockStatements::new(Dialect::Postgres, &full_table(), locking()).unwrap();
    assert_eq!(
        text(&statements.claim),
        "SELECT \"id\", \"priority\", \"due\", \"attempt\", \"body\" FROM \"job\" \
         WHERE \"kind\" = $1 AND \"done_at\" IS NULL AND (\"due\" IS NULL OR \"due\" <= $2) \
         ORDER BY \"priority\", \"due\", \"id\" LIMIT 7 FOR UPDATE SKIP LOCKED"
    );
    let sql = |settlement| texts(&statements.settle, settlement);
    assert_eq!(
        sql(Settlement::Ack),
        "UPDATE \"job\" SET \"done_at\" = $1 WHERE \"id\" = $2"
    );
    assert_eq!(
        sql(Settlement::Retry),
        "UPDATE \"job\" SET \"attempt\" = \"attempt\" + 1 WHERE \"id\" = $1"
    );
    assert_eq!(
        sql(Settlement::RetryAfter(Duration::from_secs(5))),
        "UPDATE \"job\" SET \"due\" = $1, \"attempt\" = \"attempt\" + 1 WHERE \"id\" = $2"
    );
}

#[test]
fn unsupported_operations_are_reported() {
    let table = Table::new("job", "id");
    let texts = RowLockStatements::new(Dialect::Postgres, &table, locking()).unwrap();
    assert_eq!(texts.settle.statements(Settlement::Retry), Ok(&[][..]));
    let is_rejected = |settlement| texts.settle.statements(settlement).unwrap_err().to_string();
    assert_eq!(
        is_rejected(Settlement::RetryAfter(Duration::ZERO)),
        "a delayed retry requires `retry_after` in the table's declaration; set it with the \
         `Table` method of that name"
    );
    assert_eq!(
        is_rejected(Settlement::DeadLetter),
        "cannot dead-letter the job, because the table declares no destination for it; set \
         `Table::dead_letter_group` or `Table::dead_letter_table`"
    );
    let error = |table: &Table, options| {
        let texts = LeaseStatements::new(Dialect::Postgres, table, options);
        texts.unwrap_err().to_string()
    };
    assert_eq!(
        error(&table, expiry()),
        "the lease strategy requires `locked_until` in the table's declaration; set it with the \
         `Table` method of that name"
    );
    let leased = table.locked_until("until");
    assert!(error(&leased, fenced()).starts_with("a fencing token"));
    let on_server = SqlOptions {
        clock: Clock::Database,
        ..expiry()
    };
    assert!(error(&leased, on_server).starts_with("a lease on the database clock"));
}

#[test]
fn lease_claim_locks_updates_and_returns_in_one_statement() {
    let table = full_table().locked_until("until");
    assert_eq!(
        claim(&lease(&table, expiry())),
        "WITH candidate AS (SELECT \"id\", \"priority\", \"due\", \"attempt\", \"body\" \
         FROM \"job\" WHERE \"kind\" = $1 AND \"done_at\" IS NULL \
         AND (\"due\" IS NULL OR \"due\" <= $2) AND (\"until\" IS NULL OR \"until\" <= $2) \
         ORDER BY \"priority\", \"due\", \"id\" LIMIT 7 FOR UPDATE SKIP LOCKED), \
         claimed AS (UPDATE \"job\" AS target SET \"until\" = $3, \
         \"attempt\" = target.\"attempt\" + 1 FROM candidate \
         WHERE target.\"id\" = candidate.\"id\" RETURNING target.\"id\") \
         SELECT candidate.\"id\", candidate.\"priority\", candidate.\"due\", \
         candidate.\"attempt\", candidate.\"body\" \
         FROM candidate JOIN claimed ON claimed.\"id\" = candidate.\"id\" \
         ORDER BY candidate.\"priority\", candidate.\"due\", candidate.\"id\""
    );
}

#[test]
fn settlement_checks_the_token() {
    let table = small_table().locked_until("until");
    let weak = lease(&table, expiry());
    assert_eq!(
        settle(&weak, Settlement::Ack),
        "DELETE FROM \"job\" WHERE \"id\" = $1 AND \"until\" = $2"
    );
    assert_eq!(
        text(&weak.extend),
        "UPDATE \"job\" SET \"until\" = $1 WHERE \"id\" = $2 AND \"until\" = $3"
    );
    let safe = lease(&table, fenced());
    assert_eq!(
        settle(&safe, Settlement::Ack),
        "DELETE FROM \"job\" WHERE \"id\" = $1 AND \"attempt\" = $2 AND \"until\" IS NOT NULL"
    );
    assert_eq!(
        settle(&safe, Settlement::Retry),
        "UPDATE \"job\" SET \"until\" = NULL \
         WHERE \"id\" = $1 AND \"attempt\" = $2 AND \"until\" IS NOT NULL"
    );
    assert_eq!(
        text(&safe.extend),
        "UPDATE \"job\" SET \"until\" = greatest(\"until\", $1) \
         WHERE \"id\" = $2 AND \"attempt\" = $3 AND \"until\" IS NOT NULL"
    );
}

#[test]
fn a_finished_row_loses_its_lease_and_keeps_its_attempts() {
    let table = full_table().locked_until("until");
    let texts = lease(&table, fenced());
    assert_eq!(
        settle(&texts, Settlement::Drop),
        "UPDATE \"job\" SET \"done_at\" = $1, \"until\" = NULL \
         WHERE \"id\" = $2 AND \"attempt\" = $3 AND \"until\" IS NOT NULL"
    );
    assert_eq!(
        settle(&texts, Settlement::RetryAfter(Duration::ZERO)),
        "UPDATE \"job\" SET \"due\" = $1, \"until\" = NULL \
         WHERE \"id\" = $2 AND \"attempt\" = $3 AND \"until\" IS NOT NULL"
    );
}

#[test]
fn dead_letters_move_in_one_statement_or_change_their_group() {
    let moved = small_table()
        .locked_until("until")
        .dead_letter_table("dead \"job\"");
    assert_eq!(
        settle(&lease(&moved, fenced()), Settlement::DeadLetter),
        "WITH gone AS (DELETE FROM \"job\" \
         WHERE \"id\" = $1 AND \"attempt\" = $2 AND \"until\" IS NOT NULL \
         RETURNING \"id\", \"body\") \
         INSERT INTO \"dead \"\"job\"\"\" (\"id\", \"body\") SELECT \"id\", \"body\" FROM gone"
    );
    let group = full_table().locked_until("until").dead_letter_group("dead");
    assert_eq!(
        settle(&lease(&group, fenced()), Settlement::DeadLetter),
        "UPDATE \"job\" SET \"kind\" = $1, \"until\" = NULL \
         WHERE \"id\" = $2 AND \"attempt\" = $3 AND \"until\" IS NOT NULL"
    );
}

#[test]
fn separate_fence_is_incremented_with_attempt() {
    let table = small_table()
        .locked_until("until")
        .fence("claims")
        .schema("work");
    let texts = lease(&table, fenced());
    assert!(claim(&texts).contains(
        "UPDATE \"work\".\"job\" AS target SET \"until\" = $2, \
         \"attempt\" = target.\"attempt\" + 1, \"claims\" = target.\"claims\" + 1"
    ));
    assert_eq!(
        settle(&texts, Settlement::Ack),
        "DELETE FROM \"work\".\"job\" \
         WHERE \"id\" = $1 AND \"claims\" = $2 AND \"until\" IS NOT NULL"
    );
}

#[test]
fn database_clock_is_read_in_sql() {
    let table = small_table().locked_until("until");
    let options = SqlOptions {
        clock: Clock::Database,
        ..fenced()
    };
    let texts = lease(&table, options);
    assert!(claim(&texts).contains("(\"until\" IS NULL OR \"until\" <= statement_timestamp())"));
    assert!(claim(&texts).contains("SET \"until\" = clock_timestamp() + $1"));
}

#[test]
fn mutations_inject_their_bugs() {
    let table = small_table().locked_until("until");
    let mutated = |mutation| {
        lease(
            &table,
            SqlOptions {
                mutation: Some(mutation),
                ..fenced()
            },
        )
    };
    assert_eq!(
        settle(&mutated(Mutation::SettleWithoutToken), Settlement::Ack),
        "DELETE FROM \"job\" WHERE \"id\" = $1"
    );
    assert_eq!(
        text(&mutated(Mutation::ExtendWithoutToken).extend),
        "UPDATE \"job\" SET \"until\" = greatest(\"until\", $1) WHERE \"id\" = $2"
    );
    assert!(
        claim(&mutated(Mutation::ClaimWithoutLease))
            .contains("FROM \"job\" ORDER BY \"id\" LIMIT 7 FOR UPDATE SKIP LOCKED")
    );
    assert_eq!(
        claim(&mutated(Mutation::LimitInSubquery)),
        "UPDATE \"job\" AS target SET \"until\" = $1, \"attempt\" = target.\"attempt\" + 1 \
         WHERE target.\"id\" IN (SELECT \"id\" FROM \"job\" \
         WHERE (\"until\" IS NULL OR \"until\" <= $2) \
         ORDER BY \"id\" LIMIT 7 FOR UPDATE SKIP LOCKED) \
         RETURNING target.\"id\", target.\"attempt\" - 1 AS \"attempt\", target.\"body\""
    );
    assert!(
        claim(&mutated(Mutation::PredicateOnlyInSubquery))
            .contains("WHERE target.\"id\" = (SELECT \"id\" FROM \"job\"")
    );
}

#[test]
fn mysql_and_mariadb_lock_then_stamp() {
    let table = full_table().locked_until("until");
    for dialect in [Dialect::MySql, Dialect::MariaDb] {
        let statements = LeaseStatements::new(dialect, &table, fenced()).unwrap();
        let LeaseClaim::Stamped { lock, stamp } = &statements.claim else {
            panic!("expected a two-statement claim");
        };
        assert_eq!(
            text(lock),
            "SELECT `id`, `priority`, `due`, `attempt`, `body` FROM `job` \
             WHERE `kind` = ? AND `done_at` IS NULL AND (`due` IS NULL OR `due` <= ?) \
             AND (`until` IS NULL OR `until` <= ?) \
             ORDER BY `priority`, `due`, `id` LIMIT ? FOR UPDATE SKIP LOCKED"
        );
        assert_eq!(
            stamp.sql(1),
            "UPDATE `job` AS target SET `until` = ?, `attempt` = target.`attempt` + 1 \
             WHERE target.`id` = ? AND (`until` IS NULL OR `until` <= ?)"
        );
        assert_eq!(
            stamp.sql(3),
            "UPDATE `job` AS target SET `until` = ?, `attempt` = target.`attempt` + 1 \
             WHERE target.`id` IN (?, ?, ?) AND (`until` IS NULL OR `until` <= ?)"
        );
        assert_eq!(
            text(&statements.verify),
            "SELECT `id` FROM `job` WHERE `id` = ? AND `attempt` = ? \
             AND `until` IS NOT NULL FOR UPDATE"
        );
        let moved = small_table()
            .locked_until("until")
            .dead_letter_table("dead");
        let statements = LeaseStatements::new(dialect, &moved, expiry()).unwrap();
        assert_eq!(
            settle(&statements, Settlement::DeadLetter),
            "INSERT INTO `dead` (`id`, `body`) SELECT `id`, `body` FROM `job` \
             WHERE `id` = ? AND `until` = ?; DELETE FROM `job` WHERE `id` = ? AND `until` = ?"
        );
    }
}

#[test]
fn sqlite_claims_leases_in_one_update_and_has_no_row_locks() {
    let table = small_table().locked_until("until");
    let statements = LeaseStatements::new(Dialect::Sqlite, &table, fenced()).unwrap();
    assert_eq!(
        claim(&statements),
        "UPDATE \"job\" AS target SET \"until\" = ?, \"attempt\" = target.\"attempt\" + 1 \
         WHERE target.\"id\" IN (SELECT \"id\" FROM \"job\" \
         WHERE (\"until\" IS NULL OR \"until\" <= ?) ORDER BY \"id\" LIMIT ?) \
         RETURNING \"id\", \"attempt\" - 1 AS \"attempt\", \"body\""
    );
    let error = RowLockStatements::new(Dialect::Sqlite, &table, locking()).unwrap_err();
    let error = error.to_string();
    assert!(error.starts_with("sqlite does not support the row lock strategy"));
}

#[test]
fn timestamp_types_must_round_trip() {
    let table = small_table().locked_until("until");
    let is_rejected = |dialect, timestamp_type| {
        let table = table.clone().timestamp_type(timestamp_type);
        LeaseStatements::new(dialect, &table, fenced()).is_err()
    };
    assert!(is_rejected(Dialect::MySql, TimestampType::WithTimeZone));
    assert!(is_rejected(Dialect::MariaDb, TimestampType::WithTimeZone));
    assert!(is_rejected(Dialect::Sqlite, TimestampType::WithTimeZone));
    assert!(is_rejected(Dialect::Sqlite, TimestampType::WithoutTimeZone));
    for dialect in Dialect::ALL {
        assert!(!is_rejected(dialect, TimestampType::Microseconds));
        assert!(LeaseStatements::new(dialect, &table, fenced()).is_ok());
    }
}

#[test]
fn fifo_queue_locks_only_its_head_under_a_guard() {
    let options = |fifo| SqlOptions {
        fifo: Some(fifo),
        ..locking()
    };
    let new = |dialect, table: &Table, fifo| RowLockStatements::new(dialect, table, options(fifo));
    let table = Table::new("job", "id").group("kind").schema("work");
    let statements = new(Dialect::Postgres, &table, FifoGuard::Lock).unwrap();
    assert_eq!(
        text(&statements.claim),
        "SELECT \"id\" FROM \"work\".\"job\" WHERE \"id\" = (SELECT \"id\" \
         FROM \"work\".\"job\" WHERE \"kind\" = $1 ORDER BY \"id\" LIMIT 1) \
         AND \"kind\" = $1 ORDER BY \"id\" LIMIT 7 FOR UPDATE SKIP LOCKED"
    );
    let guard = statements.guard.unwrap();
    assert_eq!(
        text(&guard.acquire),
        "SELECT pg_try_advisory_xact_lock(hashtextextended($1, 0)) AS free"
    );
    assert_eq!(guard.release, None);
    let guard = new(Dialect::MySql, &table, FifoGuard::Lock)
        .unwrap()
        .guard
        .unwrap();
    assert_eq!(
        text(&guard.acquire),
        "SELECT GET_LOCK(SHA2(CONCAT(DATABASE(), '.', ?), 256), 0) AS free"
    );
    assert_eq!(
        text(&guard.release.unwrap()),
        "SELECT RELEASE_LOCK(SHA2(CONCAT(DATABASE(), '.', ?), 256)) AS free"
    );
    let counts = new(Dialect::MariaDb, &table, FifoGuard::Counts).unwrap();
    assert_eq!(
        text(&counts.guard.unwrap().acquire),
        "SELECT (SELECT COUNT(*) FROM `work`.`job` WHERE `kind` = ?) = \
         (SELECT COUNT(*) FROM `work`.`job` WHERE `kind` = ? FOR UPDATE SKIP LOCKED) AS free"
    );
    let is_rejected =
        |dialect, table: &Table, fifo| new(dialect, table, fifo).unwrap_err().to_string();
    assert!(
        is_rejected(Dialect::Postgres, &table, FifoGuard::Counts)
            .starts_with("`FifoGuard::Counts` is only available on mysql and mariadb")
    );
    let unqualified = Table::new("job", "id");
    assert!(
        is_rejected(Dialect::Postgres, &unqualified, FifoGuard::Lock)
            .starts_with("a FIFO queue on postgres requires the table's schema")
    );
}

#[test]
fn a_fifo_lease_waits_for_the_leases_of_its_queue() {
    let options = SqlOptions {
        fifo: Some(FifoGuard::Lock),
        ..fenced()
    };
    let table = small_table().locked_until("until").group("kind");
    let statements = LeaseStatements::new(Dialect::Sqlite, &table, options).unwrap();
    assert_eq!(statements.guard, None, "one writer at a time");
    assert!(claim(&statements).contains(
        "(SELECT \"id\" FROM \"job\" WHERE \"id\" = (SELECT \"id\" FROM \"job\" \
         WHERE \"kind\" = ? ORDER BY \"id\" LIMIT 1) AND NOT EXISTS (SELECT 1 FROM \"job\" \
         WHERE \"kind\" = ? AND \"until\" > ?) AND \"kind\" = ?"
    ));
}

fn advisory(dialect: Dialect, table: &Table, probe: bool) -> AdvisoryStatements {
    AdvisoryStatements::new(
        dialect,
        table,
        SqlOptions::new(ClaimStrategy::Advisory),
        probe,
    )
    .unwrap()
}

#[test]
fn advisory_claim_selects_locks_and_updates_a_row() {
    let table = small_table()
        .group("kind")
        .advisory_lock("it's {tenant}-{id}");
    let statements = advisory(Dialect::Postgres, &table, true);
    assert_eq!(
        text(&statements.candidates),
        "SELECT row_id, row_key FROM (SELECT \"id\" AS row_id, \
         concat('it''s ', \"tenant\", '-', \"id\") AS row_key FROM \"job\" \
         WHERE \"kind\" = $1 ORDER BY \"id\" OFFSET 0) AS candidate \
         WHERE pg_try_advisory_xact_lock_shared(hashtextextended(row_key, 0)) LIMIT 7"
    );
    assert_eq!(
        text(&statements.lock.unwrap()),
        "SELECT pg_try_advisory_lock(hashtextextended($1, 0)) AS locked"
    );
    assert_eq!(
        text(&statements.unlock.unwrap()),
        "SELECT pg_advisory_unlock(hashtextextended($1, 0)) AS unlocked"
    );
    assert_eq!(
        text(&statements.take.read),
        "UPDATE \"job\" SET \"attempt\" = \"attempt\" + 1 \
         WHERE \"id\" = $1 AND \"kind\" = $2 \
         RETURNING \"id\", \"attempt\" - 1 AS \"attempt\", \"body\""
    );
    // Holding the lock proves ownership. A retry writes nothing, because the claim already counted
    // the attempt.
    assert_eq!(
        texts(&statements.settle, Settlement::Ack),
        "DELETE FROM \"job\" WHERE \"id\" = $1"
    );
    assert_eq!(texts(&statements.settle, Settlement::Retry), "");
}

#[test]
fn names_of_locks_on_mysql_are_short_and_belong_to_the_database() {
    let table = small_table().advisory_lock("{tenant}");
    let statements = advisory(Dialect::MySql, &table, true);
    let name = "CAST(CONCAT(LOWER(DATABASE()), '.', CONCAT_WS('', `tenant`)) AS CHAR)";
    let name = format!("IF(CHAR_LENGTH({name}) <= 64, {name}, SHA2({name}, 256))");
    assert_eq!(
        text(&statements.candidates),
        format!(
            "SELECT `id` AS row_id, {name} AS row_key FROM `job` \
             WHERE IS_USED_LOCK({name}) IS NULL ORDER BY `id` LIMIT ?"
        )
    );
    assert_eq!(
        text(&statements.lock.unwrap()),
        "SELECT GET_LOCK(?, 0) AS locked"
    );
    assert_eq!(
        text(&statements.take.increment.unwrap()),
        "UPDATE `job` SET `attempt` = `attempt` + 1 WHERE `id` = ?"
    );
    assert_eq!(
        text(&statements.take.read),
        "SELECT `id`, `attempt` - 1 AS `attempt`, `body` FROM `job` WHERE `id` = ?"
    );
}

#[test]
fn keys_on_sqlite_are_locked_in_the_process() {
    let table = small_table().advisory_lock("t{tenant}");
    let statements = advisory(Dialect::Sqlite, &table, true);
    assert_eq!(
        text(&statements.candidates),
        "SELECT \"id\" AS row_id, '' || 't' || coalesce(\"tenant\", '') AS row_key \
         FROM \"job\" ORDER BY \"id\" LIMIT ?"
    );
    assert!(!statements.probes, "there are no server locks to probe");
    assert_eq!((statements.lock, statements.unlock), (None, None));
}

#[test]
fn advisory_keys_are_checked() {
    let error = |dialect, key: &str| {
        let table = small_table().advisory_lock(key);
        AdvisoryStatements::new(
            dialect,
            &table,
            SqlOptions::new(ClaimStrategy::Advisory),
            true,
        )
        .unwrap_err()
        .to_string()
    };
    for (key, reason) in [
        ("", "is empty"),
        ("a{b", "has an unmatched opening brace"),
        ("a}b", "has an unmatched closing brace"),
    ] {
        let expected = format!("the advisory key `{key}` {reason}");
        assert_eq!(error(Dialect::Postgres, key), expected);
    }
    assert!(error(Dialect::Postgres, "{}").starts_with("`` is not a valid postgres identifier"));
    assert!(error(Dialect::MySql, "a\\b").contains("backslash"));
    let both = small_table().advisory_lock("a").locked_until("until");
    assert!(both.validate(Dialect::Postgres).is_err());
    assert_eq!(small_table().strategy(), ClaimStrategy::RowLock);
    assert_eq!(
        small_table().locked_until("until").strategy(),
        ClaimStrategy::Lease
    );
    assert_eq!(
        small_table().advisory_lock("a").strategy(),
        ClaimStrategy::Advisory
    );
}
