//! Tests of the generated SQL text.

use std::time::Duration;

use super::*;
use crate::claim::settle::Settlement;
use crate::claim::sql::{Params, Statement};
use crate::claim::statements::{
    AdvisoryStatements, LeaseClaim, LeaseStatements, OrderedQuery, RowLockStatements,
    SettlementStatements, SqlOptions,
};

/// Returns the SQL of a statement with a limit of seven rows.
fn text(statement: &Statement) -> String {
    let params = Params {
        limit: 7,
        ..Params::default()
    };
    statement.text(&params).into_owned()
}

/// Returns the SQL of a claim that needs only one query.
fn only(query: &OrderedQuery) -> String {
    assert_eq!(query.rest, None);
    text(&query.first)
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
        LeaseClaim::Stamped { lock, stamp } => panic!("{lock:?} and {}", stamp.sql(1)),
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
        only(&statements.claim),
        "SELECT \"id\", \"priority\", \"due\", \"attempt\", \"body\" FROM \"job\" \
         WHERE \"kind\" = $1 AND \"done_at\" IS NULL AND (\"due\" IS NULL OR \"due\" <= $2) \
         ORDER BY \"priority\", \"due\", \"id\" LIMIT 7 FOR UPDATE SKIP LOCKED"
    );
    let sql = |settlement| texts(&statements.settle, settlement);
    assert_eq!(
        sql(Settlement::Ack),
        "UPDATE \"job\" SET \"done_at\" = $1 WHERE \"id\" = $2 AND $3 = -52702"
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
        "DELETE FROM \"job\" WHERE \"id\" = $1 AND \"until\" = $2 AND $3 = -52702"
    );
    assert_eq!(
        text(&weak.renewal.extend),
        "UPDATE \"job\" SET \"until\" = $1 WHERE \"id\" = (SELECT \"id\" FROM \"job\" \
         WHERE \"id\" = $2 AND \"until\" = $3 FOR NO KEY UPDATE SKIP LOCKED)"
    );
    let safe = lease(&table, fenced());
    assert_eq!(
        settle(&safe, Settlement::Ack),
        "DELETE FROM \"job\" \
         WHERE \"id\" = $1 AND \"attempt\" = $2 AND \"until\" IN ($3, $4) AND $5 = -52702"
    );
    assert_eq!(
        settle(&safe, Settlement::Retry),
        "UPDATE \"job\" SET \"until\" = NULL \
         WHERE \"id\" = $1 AND \"attempt\" = $2 AND \"until\" IN ($3, $4)"
    );
    assert_eq!(
        text(&safe.renewal.extend),
        "UPDATE \"job\" SET \"until\" = greatest(\"until\", $1) \
         WHERE \"id\" = (SELECT \"id\" FROM \"job\" \
         WHERE \"id\" = $2 AND \"attempt\" = $3 AND \"until\" IN ($4, $5) \
         FOR NO KEY UPDATE SKIP LOCKED)"
    );
}

#[test]
fn a_finished_row_loses_its_lease_and_keeps_its_attempts() {
    let table = full_table().locked_until("until");
    let texts = lease(&table, fenced());
    assert_eq!(
        settle(&texts, Settlement::Drop),
        "UPDATE \"job\" SET \"done_at\" = $1, \"until\" = NULL \
         WHERE \"id\" = $2 AND \"attempt\" = $3 AND \"until\" IN ($4, $5) AND $6 = -52702"
    );
    assert_eq!(
        settle(&texts, Settlement::RetryAfter(Duration::ZERO)),
        "UPDATE \"job\" SET \"due\" = $1, \"until\" = NULL \
         WHERE \"id\" = $2 AND \"attempt\" = $3 AND \"until\" IN ($4, $5)"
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
         WHERE \"id\" = $1 AND \"attempt\" = $2 AND \"until\" IN ($3, $4) \
         RETURNING \"id\", \"body\") \
         INSERT INTO \"dead \"\"job\"\"\" (\"id\", \"body\") SELECT \"id\", \"body\" FROM gone"
    );
    let group = full_table().locked_until("until").dead_letter_group("dead");
    assert_eq!(
        settle(&lease(&group, fenced()), Settlement::DeadLetter),
        "UPDATE \"job\" SET \"kind\" = 'dead', \"until\" = NULL \
         WHERE \"id\" = $1 AND \"attempt\" = $2 AND \"until\" IN ($3, $4)"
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
         \"attempt\" = target.\"attempt\" + 1, \
         \"claims\" = greatest(target.\"claims\", $3) + 1"
    ));
    assert_eq!(
        settle(&texts, Settlement::Ack),
        "DELETE FROM \"work\".\"job\" \
         WHERE \"id\" = $1 AND \"claims\" = $2 AND \"until\" IN ($3, $4) AND $5 = -762582918"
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
        "DELETE FROM \"job\" WHERE \"id\" = $1 AND $2 = -52702"
    );
    assert_eq!(
        text(&mutated(Mutation::ExtendWithoutToken).renewal.extend),
        "UPDATE \"job\" SET \"until\" = greatest(\"until\", $1) WHERE \"id\" = (SELECT \"id\" \
         FROM \"job\" WHERE \"id\" = $2 FOR NO KEY UPDATE SKIP LOCKED)"
    );
    assert!(text(&mutated(Mutation::RenewalWaits).renewal.extend).ends_with("FOR NO KEY UPDATE)"));
    assert!(
        settle(&mutated(Mutation::TokenWithoutExpiry), Settlement::Ack)
            .ends_with("AND \"attempt\" = $2 AND \"until\" IS NOT NULL AND $3 = -52702")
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
         RETURNING target.\"id\", target.\"attempt\" - 1 AS \"attempt\", target.\"body\", \
         target.\"until\""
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
        let claimable = "FROM `job` WHERE `kind` = ? AND `done_at` IS NULL \
                         AND (`due` IS NULL OR `due` <= ?) AND (`until` IS NULL OR `until` <= ?)";
        let is_most_urgent =
            format!("(`priority` <=> (SELECT `priority` {claimable} ORDER BY `priority` LIMIT 1))");
        let query = |part: &str| {
            format!(
                "SELECT `id`, `priority`, `due`, `attempt`, `body` {claimable} \
                 AND ({part} {is_most_urgent}) \
                 ORDER BY `priority`, `due`, `id` LIMIT ? FOR UPDATE SKIP LOCKED"
            )
        };
        assert_eq!(text(&lock.first), query("`due` IS NOT NULL AND"));
        assert_eq!(
            lock.rest.as_ref().map(text),
            Some(query("`due` IS NULL OR NOT"))
        );
        assert_eq!(
            statements.renewal.try_lock.as_ref().map(text).unwrap(),
            "SELECT `id` FROM `job` WHERE `id` = ? AND `attempt` = ? \
             AND `until` BETWEEN ? AND ? \
             AND COALESCE(LOCATE(TRIM(TRAILING '0' FROM `until`), ?), 1) = 1 FOR UPDATE SKIP LOCKED"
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
            text(&statements.renewal.verify),
            "SELECT `id` FROM `job` WHERE `id` = ? AND `attempt` = ? \
             AND `until` BETWEEN ? AND ? \
             AND COALESCE(LOCATE(TRIM(TRAILING '0' FROM `until`), ?), 1) = 1 FOR UPDATE"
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
        only(&statements.claim),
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
        "SELECT GET_LOCK(SHA2(CONCAT(?, '.', ?), 256), 0) AS free"
    );
    assert_eq!(
        text(&guard.release.unwrap()),
        "SELECT RELEASE_LOCK(SHA2(CONCAT(?, '.', ?), 256)) AS free"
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
        only(&statements.candidates),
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
    // The attempt tells the row from one that has replaced it. A retry writes nothing, because the
    // claim already counted the attempt.
    assert_eq!(
        texts(&statements.settle, Settlement::Ack),
        "DELETE FROM \"job\" WHERE \"id\" = $1 AND \"attempt\" = $2"
    );
    assert_eq!(texts(&statements.settle, Settlement::Retry), "");
}

#[test]
fn names_of_locks_on_mysql_are_short_and_belong_to_the_database() {
    let table = small_table().advisory_lock("{tenant}");
    let statements = advisory(Dialect::MySql, &table, true);
    let bytes = "CONCAT(LOWER(DATABASE()), '.', CONCAT_WS('', `tenant`))";
    let name = format!("CAST({bytes} AS CHAR)");
    let hash = format!("COALESCE(SHA2({name}, 256), SHA2({bytes}, 256))");
    let plain = "LENGTH(`tenant`) = CHAR_LENGTH(CAST(`tenant` AS CHAR))";
    // MariaDB accepts every character, and also the bytes of a surrogate, which are none.
    let on_mariadb = only(&advisory(Dialect::MariaDb, &table, false).candidates);
    assert!(on_mariadb.contains(&format!(
        "IF(CHAR_LENGTH({name}) <= 64 \
         AND ({plain} OR HEX({name}) NOT REGEXP '^(..)*ED[AB]'), {name}, {hash})"
    )));
    let name = format!(
        "IF(CHAR_LENGTH({name}) <= 64 \
         AND ({plain} OR LENGTH(CONVERT({name} USING utf8mb3)) = LENGTH({name})), {name}, {hash})"
    );
    assert_eq!(
        only(&statements.candidates),
        format!(
            "SELECT `id` AS row_id, {name} AS row_key FROM `job` \
             HAVING IS_USED_LOCK(row_key) IS NULL ORDER BY `id` LIMIT ?"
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
        only(&statements.candidates),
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

#[test]
fn a_lock_name_begins_with_the_schema_if_the_table_has_one() {
    let fifo = SqlOptions {
        fifo: Some(FifoGuard::Lock),
        ..locking()
    };
    for dialect in [Dialect::MySql, Dialect::MariaDb] {
        let names = |table: Table| {
            let guard = RowLockStatements::new(dialect, &table, fifo)
                .unwrap()
                .guard
                .unwrap();
            let keys = advisory(dialect, &table.advisory_lock("{id}"), true).candidates;
            [guard.acquire, guard.release.unwrap(), keys.first]
        };
        for statement in names(small_table()) {
            assert!(text(&statement).contains("DATABASE()"), "{statement:?}");
        }
        let table = small_table().schema("work");
        let params = Params::new(&table, dialect, NOW);
        for statement in names(table) {
            assert!(!text(&statement).contains("DATABASE()"), "{statement:?}");
            assert_eq!(statement.bind(&params)[0], "work".into());
        }
    }
}

#[test]
fn a_text_group_is_a_literal_on_postgres_so_that_it_fits_an_enum() {
    for (dialect, group, predicate) in [
        (
            Dialect::Postgres,
            Value::from("it's"),
            "\"kind\" = 'it''s' ",
        ),
        (Dialect::Postgres, Value::from("a\0b"), "\"kind\" = $1 "),
        (Dialect::Postgres, Value::Int(3), "\"kind\" = $1 "),
        (Dialect::MySql, Value::from("it's"), "`kind` = ? "),
    ] {
        let table = small_table().group("kind").in_group(Some(group));
        let claim = only(
            &RowLockStatements::new(dialect, &table, locking())
                .unwrap()
                .claim,
        );
        assert!(claim.contains(predicate), "{claim}");
    }
}

#[test]
fn the_head_of_a_fifo_queue_is_an_attempted_job_and_null_due_times_sort_last() {
    let table = small_table()
        .schema("work")
        .retry_after("due")
        .locked_until("until");
    let options = SqlOptions {
        fifo: Some(FifoGuard::Lock),
        ..fenced()
    };
    for (dialect, by_due_time) in [
        (Dialect::Postgres, "due"),
        (Dialect::MySql, "due IS NULL, due"),
        (Dialect::MariaDb, "due IS NULL, due"),
        (Dialect::Sqlite, "due NULLS LAST"),
    ] {
        let claim = match LeaseStatements::new(dialect, &table, options)
            .unwrap()
            .claim
        {
            LeaseClaim::Single(claim) => text(&claim),
            LeaseClaim::Stamped { lock, .. } => only(&lock),
        };
        let head = format!("FROM work.job ORDER BY attempt <= 1, {by_due_time}, id LIMIT 1)");
        assert!(claim.replace(['"', '`'], "").contains(&head), "{claim}");
    }
}

#[test]
fn row_locks_reject_an_advisory_key_that_rows_can_share() {
    let accepts = |key| {
        let table = small_table().advisory_lock(key);
        RowLockStatements::new(Dialect::Postgres, &table, locking()).is_ok()
    };
    assert_eq!(
        ["{tenant}", "all", "{tenant}-{id}"].map(accepts),
        [false, false, true]
    );
}

#[test]
fn a_batch_compares_equal_tokens_only_once() {
    let table = small_table().locked_until("until");
    let params = Params {
        batch_ids: vec![1.into(), 2.into()],
        batch_tokens: vec![Token::written(SECOND, Some(2)); 2],
        ..Params::default()
    };
    let statement = statements::ack_batch(Dialect::MySql, &table, fenced(), &params).unwrap();
    assert_eq!(
        text(&statement),
        "DELETE FROM `job` WHERE `id` IN (?, ?) \
         AND CASE WHEN `attempt` = ? AND `until` BETWEEN ? AND ? \
         AND COALESCE(LOCATE(TRIM(TRAILING '0' FROM `until`), ?), 1) = 1 THEN TRUE END ORDER BY `id`"
    );
}
