//! Checks that must pass unchanged on the simulators and on real servers. They panic on failure.

use chrono::{DateTime, NaiveDate, Utc};
use rowlock_claims::claim::{Lease, LeaseOptions, Pool, Table};
use rowlock_claims::query::{Json, query};
use rowlock_claims::transaction::Transaction;
use rowlock_model::{DbError, Dialect, ErrorClass, Host, Session};
use uuid::Uuid;

/// Returns the tables that the checks need.
pub fn schema(dialect: Dialect) -> String {
    let [uuid, json, time, bytes, lease] = match dialect {
        Dialect::Postgres => ["uuid", "jsonb", "timestamptz", "bytea", "timestamptz"],
        Dialect::Sqlite => ["text", "text", "text", "blob", "integer"],
        _ => ["char(36)", "json", "datetime(6)", "blob", "datetime"],
    };
    format!(
        "CREATE TABLE typed (
             id {uuid} PRIMARY KEY, body {json}, sent {time}, due date, flag boolean, amount int,
             ratio double precision, raw {bytes}, attempt int NOT NULL DEFAULT 1, lease {lease});
         CREATE TABLE entry (id int PRIMARY KEY);"
    )
}

/// Writes a row of every type, and reads it back with a query and as a job.
///
/// # Errors
/// Returns any unexpected error.
pub async fn typed_rows<H: Host>(pool: Pool<H>) -> Result<(), Box<dyn std::error::Error>> {
    let id = Uuid::from_u128(0x0123_4567_89ab_4def_8123_4567_89ab_cdef);
    let body = serde_json::json!({"to": "zoë", "items": [1, null]});
    let sent: DateTime<Utc> = "2026-11-30T12:30:00.000250Z".parse()?;
    let due: NaiveDate = "1969-07-20".parse()?;

    let mut session = pool.acquire().await?;
    let dialect = session.dialect();
    let values = match dialect {
        Dialect::Postgres => "$1::uuid, $2::jsonb, $3, $4, $5, $6, $7, $8",
        _ => "?, ?, ?, ?, ?, ?, ?, ?",
    };
    let columns = "id, body, sent, due, flag, amount, ratio, raw";
    let insert = format!("INSERT INTO typed ({columns}) VALUES ({values})");
    let select = format!("SELECT {columns} FROM typed");
    // The same text is sent with NULL first, which must not fix the type of that argument.
    for amount in [None, Some(-7)] {
        session.execute("DELETE FROM typed", &[]).await?;
        let write = query(&insert).bind(id).bind(Json(&body)).bind(sent);
        let write = write.bind(due).bind(true).bind(amount).bind(0.5);
        write.bind(vec![0_u8, 255]).execute(&mut *session).await?;
        let row: (Uuid, serde_json::Value, _, _, _, Option<i32>, f64, Vec<u8>) =
            query(&select).fetch_one(&mut *session).await?;
        let raw = vec![0, 255];
        assert_eq!(row, (id, body.clone(), sent, due, true, amount, 0.5, raw));
    }
    let narrow = query("SELECT amount FROM typed").fetch_one::<(u8,)>(&mut *session);
    let message = narrow.await.expect_err("-7 is not a u8").message;
    assert!(message.starts_with("cannot read column `amount` as u8"));
    session.put_back();

    let table = Table::new("typed", "id").uuid_id().attempt("attempt");
    let payload = ["body", "sent", "due", "flag", "amount", "ratio", "raw"];
    let table = table.locked_until("lease").payload(payload);
    let queue = Lease::open(pool, dialect, table, LeaseOptions::default())?;
    let mut delivery = queue.claim(5).await?.pop().ok_or("no job")?;
    let job = delivery.job();
    assert_eq!(job.try_get::<Uuid>("id")?, id);
    assert_eq!(job.try_get("body"), Ok(Json(body)));
    assert_eq!(job.try_get("sent"), Ok(sent));
    assert_eq!(job.try_get("due"), Ok(due));
    assert_eq!(job.try_get("flag"), Ok(true));
    assert_eq!(job.try_get("amount"), Ok(-7));
    assert_eq!(job.try_get("ratio"), Ok(0.5));
    assert_eq!(job.try_get("raw"), Ok(vec![0_u8, 255]));
    delivery.ack().await?;
    assert!(queue.claim(5).await?.is_empty());
    Ok(())
}

/// Ends a [`Transaction`] in every way, and checks that only a clean commit stores anything.
///
/// # Errors
/// Returns any unexpected error.
pub async fn transactions(session: &mut impl Session) -> Result<(), DbError> {
    let class = |error: DbError| error.class;

    let mut dropped = Transaction::begin(session).await?;
    dropped.execute("INSERT INTO entry VALUES (1)", &[]).await?;
    assert!(Transaction::begin(&mut dropped).await.is_err());
    drop(dropped);

    let mut failed = Transaction::begin(session).await?;
    failed.execute("INSERT INTO entry VALUES (2)", &[]).await?;
    let duplicate = failed.execute("INSERT INTO entry VALUES (2)", &[]).await;
    assert_eq!(duplicate.map_err(class), Err(ErrorClass::Unique));
    let committed = failed.commit().await.map_err(class);
    assert_eq!(committed, Err(ErrorClass::TransactionAborted));

    let mut recovered = Transaction::begin(session).await?;
    let script = "INSERT INTO entry VALUES (3); SAVEPOINT s; INSERT INTO entry VALUES (3)";
    assert_eq!(recovered.batch_execute(script).await?.replies.len(), 2);
    recovered.execute("ROLLBACK TO SAVEPOINT s", &[]).await?;
    recovered.commit().await?;

    let stored: Vec<(i32,)> = query("SELECT id FROM entry").fetch_all(session).await?;
    assert_eq!(stored, [(3,)]);
    Ok(())
}
