//! A producer gives a new job the ID of an old one, which a late worker believes that it holds.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use rowlock_claims::claim::{
    ClaimError, ClaimStrategy, Clock, Lease, LeaseDelivery, LeaseOptions, Settlement, Table,
};
use rowlock_claims::sqlx::{SqlxHost, TransactionSession};
use rowlock_model::Dialect;
use sqlx::{ConnectOptions, MySql};

use super::Suite;
use super::database::{Database, TestDriver, host_on, pool_options, wait_until};
use super::forwarder::Forwarder;
use super::queue::{SHORT_LEASE, leases_of, open_advisory, open_lease};
use crate::live::{NO_TIMEOUT, TestResult};

pub(super) fn add_tests(suite: &mut Suite) {
    add!(suite, after_the_lease_expired, [Postgres, MySql, Sqlite]);
    add!(suite, while_the_lease_lasts, [Postgres, MySql, Sqlite]);
    add!(suite, in_another_process, [Postgres, MySql], Everywhere);
    add!(suite, by_a_clock_that_is_behind, [MySql], Everywhere);
    add!(suite, a_late_renewal, [Postgres, MySql, Sqlite]);
    add!(suite, after_a_lost_reply, [Postgres, MySql]);
    add!(suite, under_an_advisory_lock, [Postgres, MySql, Sqlite]);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IdType {
    Integer,
    Text,
    Uuid,
    Binary,
}

/// The design of a job table and its queue.
#[derive(Clone, Copy, Debug)]
struct Design {
    id: IdType,
    has_fence: bool,
    /// Whether `locked_until` stores fractions of a second. On SQLite it always does.
    has_fractions: bool,
    clock: Clock,
}

impl Design {
    /// Returns whether a row can store the fraction of the second in which it was claimed.
    fn has_room(self) -> bool {
        self.has_fractions || self.has_fence
    }
}

/// Returns designs among which every two values of any two fields occur together.
fn designs() -> impl Iterator<Item = Design> {
    use Clock::{Database, Host};
    use IdType::{Binary, Integer, Text, Uuid};
    [
        (Integer, false, false, Host),
        (Integer, true, true, Database),
        (Text, false, true, Host),
        (Text, true, false, Database),
        (Uuid, false, false, Database),
        (Uuid, true, true, Host),
        (Binary, false, true, Database),
        (Binary, true, false, Host),
    ]
    .into_iter()
    .map(|(id, has_fence, has_fractions, clock)| Design {
        id,
        has_fence,
        has_fractions,
        clock,
    })
}

/// A table of one design.
struct Jobs<'a, DB: TestDriver> {
    db: &'a Database<DB>,
    design: Design,
    name: String,
}

impl<'a, DB: TestDriver> Jobs<'a, DB> {
    async fn create(db: &'a Database<DB>, design: Design) -> Self {
        static CREATED: AtomicU32 = AtomicU32::new(0);
        let name = format!("job_{}", CREATED.fetch_add(1, Ordering::Relaxed));
        let id = match (design.id, db.dialect) {
            (IdType::Integer, _) => "integer",
            (IdType::Uuid, Dialect::Postgres) => "uuid",
            (IdType::Text | IdType::Uuid, _) => "varchar(40)",
            (IdType::Binary, Dialect::Postgres) => "bytea",
            (IdType::Binary, Dialect::Sqlite) => "blob",
            (IdType::Binary, _) => "binary(3)",
        };
        let time = match db.dialect {
            Dialect::Postgres if !design.has_fractions => "timestamptz(0)",
            Dialect::MySql | Dialect::MariaDb if !design.has_fractions => "datetime",
            _ => db.time_type(),
        };
        db.run(&format!(
            "CREATE TABLE {name} (id {id} PRIMARY KEY, attempt int NOT NULL DEFAULT 1, \
                 fence smallint NOT NULL DEFAULT 1, due {time}, locked_until {time});
             CREATE TABLE dead_{name} (id {id})"
        ))
        .await;
        Jobs { db, design, name }
    }

    /// Replaces all jobs with `count` new ones, which get the same IDs each time.
    async fn replace(&self, count: u32) {
        let row = |n| match (self.design.id, self.db.dialect) {
            (IdType::Integer, _) => format!("({n})"),
            (IdType::Text, _) => format!("('reindex:user-{n}')"),
            (IdType::Uuid, _) => format!("('00000000-0000-4000-8000-{n:012}')"),
            (IdType::Binary, Dialect::Postgres) => format!("('\\xff00{n:02}')"),
            (IdType::Binary, _) => format!("(x'ff00{n:02}')"),
        };
        let rows = Vec::from_iter((1..=count).map(row)).join(", ");
        let name = &self.name;
        let script = format!("DELETE FROM {name}; INSERT INTO {name} (id) VALUES {rows}");
        self.db.run(&script).await;
    }

    fn open(&self, host: &SqlxHost<DB>, options: LeaseOptions) -> Lease<SqlxHost<DB>> {
        let mut table = Table::new(&*self.name, "id")
            .attempt("attempt")
            .retry_after("due")
            .locked_until("locked_until")
            .dead_letter_table(format!("dead_{}", self.name));
        if self.design.id == IdType::Uuid {
            table = table.uuid_id();
        }
        if self.design.has_fence {
            table = table.fence("fence");
        }
        let clock = self.design.clock;
        open_lease(host, table, LeaseOptions { clock, ..options })
    }

    /// Opens a queue that does not renew its leases, as if its process were paused.
    fn open_paused(&self, lease: Duration) -> Lease<SqlxHost<DB>> {
        let options = LeaseOptions {
            without_heartbeat: true,
            ..leases_of(lease)
        };
        self.open(&self.db.host, options)
    }

    /// Waits until the leases of `count` jobs have expired, and finishes those jobs.
    async fn take_over(&self, count: u32) -> TestResult {
        let queue = self.open_paused(NO_TIMEOUT);
        let mut taken = Vec::new();
        while taken.len() < count as usize {
            tokio::time::sleep(SHORT_LEASE / 4).await;
            taken.extend(queue.claim(count).await?);
        }
        let results = LeaseDelivery::ack_batch(&mut taken).await;
        Ok(results.into_iter().collect::<Result<(), _>>()?)
    }

    async fn rows(&self) -> String {
        let name = &self.name;
        let sql = format!("SELECT * FROM {name} ORDER BY id");
        let dead = self.db.run(&format!("SELECT * FROM dead_{name}")).await;
        format!("{:?} {:?}", self.db.run(&sql).await.rows, dead.rows)
    }

    /// Replaces the jobs of `stale` with new ones and claims those. Then checks that no method of
    /// the old deliveries has an effect, and that the new ones can be acknowledged.
    async fn check_refused(
        &self,
        mut stale: Vec<LeaseDelivery<SqlxHost<DB>>>,
        lease: Duration,
    ) -> TestResult {
        self.replace(JOBS).await;
        let mut current = self.open_paused(lease).claim(JOBS).await?;
        assert_eq!(current.len(), stale.len());
        let before = self.rows().await;

        let [ack, retry, delay, bury, ack_in, verify_in, batch @ ..] = &mut stale[..] else {
            return Err("too few jobs".into());
        };
        let mut results = LeaseDelivery::ack_batch(batch).await;
        results.push(ack.ack().await);
        results.push(retry.retry().await);
        results.push(delay.settle(Settlement::RetryAfter(NO_TIMEOUT)).await);
        results.push(bury.settle(Settlement::DeadLetter).await);
        let mut tx = self.db.pool.begin().await?;
        results.push(ack_in.ack_in(&mut tx).await);
        let mut session = TransactionSession::new(&mut tx, self.db.dialect);
        results.push(verify_in.verify_in(&mut session).await);
        tx.commit().await?;
        let lost = vec![Err(ClaimError::LeaseLost); JOBS as usize];
        assert_eq!(results, lost, "{:?}", self.design);
        assert_eq!(self.rows().await, before, "{:?}", self.design);

        let results = LeaseDelivery::ack_batch(&mut current).await;
        assert_eq!(results, vec![Ok(()); JOBS as usize], "{:?}", self.design);
        Ok(())
    }
}

/// The number of jobs that [`Jobs::check_refused`] needs.
const JOBS: u32 = 8;

async fn after_the_lease_expired<DB: TestDriver>(db: Database<DB>) -> TestResult {
    let cases = designs().map(async |design| {
        let jobs = Jobs::create(&db, design).await;
        jobs.replace(JOBS).await;
        let stale = jobs.open_paused(SHORT_LEASE).claim(JOBS).await?;
        jobs.take_over(JOBS).await?;
        jobs.check_refused(stale, SHORT_LEASE).await
    });
    join_all(cases).await.into_iter().collect()
}

/// The producer replaces a job that is in progress, and its successor is claimed at once.
async fn while_the_lease_lasts<DB: TestDriver>(db: Database<DB>) -> TestResult {
    let cases = designs().map(async |design| {
        let jobs = Jobs::create(&db, design).await;
        jobs.replace(JOBS).await;
        let stale = jobs.open_paused(NO_TIMEOUT).claim(JOBS).await?;
        // These claims are single statements, so the process cannot compare them before they commit.
        if !design.has_room() && design.clock == Clock::Database && !db.is_mysql() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        jobs.check_refused(stale, NO_TIMEOUT).await
    });
    join_all(cases).await.into_iter().collect()
}

/// The same, with a first worker whose claims the second does not know of.
async fn in_another_process<DB: TestDriver>(db: Database<DB>) -> TestResult {
    // The library takes pools with different options for those of different databases.
    let options = db.options().disable_statement_logging();
    let other = host_on(&pool_options(2).connect_lazy_with(options)).await;
    for design in designs().filter(|design| design.has_room()) {
        let jobs = Jobs::create(&db, design).await;
        jobs.replace(JOBS).await;
        let stale = jobs.open(&other, leases_of(NO_TIMEOUT)).claim(JOBS).await?;
        jobs.check_refused(stale, NO_TIMEOUT).await?;
    }
    Ok(())
}

/// The row gets an earlier expiry in the same second, as if such a worker had claimed its successor.
/// Whatever digits the column keeps, a worker must still be able to settle its own job.
async fn by_a_clock_that_is_behind(db: Database<MySql>) -> TestResult {
    db.create_tables().await;
    let queue = open_lease(
        &db.host,
        db.table(ClaimStrategy::Lease),
        leases_of(NO_TIMEOUT),
    );
    db.reset(&[1]).await;
    let mut stale = queue.claim(1).await?.pop().ok_or("no job")?;
    db.run("UPDATE job SET locked_until = locked_until - INTERVAL 5 MICROSECOND")
        .await;
    assert_eq!(stale.ack().await, Err(ClaimError::LeaseLost));
    for digits in 0..=6 {
        db.run(&format!(
            "ALTER TABLE job MODIFY locked_until datetime({digits})"
        ))
        .await;
        db.reset(&[2]).await;
        assert_eq!(queue.claim(1).await?[0].ack().await, Ok(()), "{digits}");
    }
    Ok(())
}

/// The late worker's heartbeat cannot get a connection until the new job has been claimed.
async fn a_late_renewal<DB: TestDriver>(db: Database<DB>) -> TestResult {
    let cases = designs().map(async |design| {
        let jobs = Jobs::create(&db, design).await;
        jobs.replace(1).await;
        let pool = db.new_pool(1);
        let late = jobs.open(&host_on(&pool).await, leases_of(SHORT_LEASE));
        let mut stale = late.claim(1).await?.pop().ok_or("no job")?;
        let connection = pool.acquire().await?;
        jobs.take_over(1).await?;
        jobs.replace(1).await;
        let mut current = jobs.open_paused(SHORT_LEASE).claim(1).await?;
        let before = jobs.rows().await;
        drop(connection);
        wait_until(async || stale.is_lost() || jobs.rows().await != before).await;
        assert_eq!(jobs.rows().await, before, "{design:?}");
        assert_eq!(stale.ack().await, Err(ClaimError::LeaseLost), "{design:?}");
        Ok(current[0].ack().await?)
    });
    join_all(cases).await.into_iter().collect()
}

/// An acknowledgment takes effect, but its connection is lost before the reply. By the time that the
/// worker sends it again, a new job with the same ID has been claimed, usually in the same second.
async fn after_a_lost_reply<DB: TestDriver>(db: Database<DB>) -> TestResult {
    let forwarder = Forwarder::start(&db)?;
    let pool = pool_options(2).connect_lazy_with(forwarder.options(&db));
    let host = host_on(&pool).await;
    for design in designs() {
        let design = Design {
            id: IdType::Text,
            ..design
        };
        let jobs = Jobs::create(&db, design).await;
        jobs.replace(1).await;
        let queue = jobs.open(&host, leases_of(NO_TIMEOUT));
        let mut first = queue.claim(1).await?.pop().ok_or("no job")?;
        forwarder.go_silent_after("reindex:user-1");
        let meanwhile = async {
            forwarder.went_silent().await;
            jobs.replace(1).await;
            let claimed = jobs.open_paused(NO_TIMEOUT).claim(1).await;
            forwarder.cut();
            claimed
        };
        let (result, second) = tokio::join!(first.ack(), meanwhile);
        let is_unknown = matches!(result, Err(ClaimError::Ambiguous { .. }));
        assert!(is_unknown, "{design:?}: {result:?}");
        assert_eq!(second?[0].ack().await, Ok(()), "{design:?}");
    }
    Ok(())
}

/// Nobody can claim the new job while the worker holds the key, but the worker must not settle it.
async fn under_an_advisory_lock<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    let queue = open_advisory(&db.host, db.table(ClaimStrategy::Advisory));
    let delay = Settlement::RetryAfter(NO_TIMEOUT);
    for (id, settlement) in (1..).zip([Settlement::Ack, delay, Settlement::DeadLetter]) {
        db.reset(&[id]).await;
        let mut stale = queue.claim(1).await?.pop().ok_or("no job")?;
        db.reset(&[id]).await;
        let result = stale.settle(settlement).await;
        assert_eq!(result, Err(ClaimError::RowGone), "{settlement:?}");
        let due = db.ints("SELECT id FROM job WHERE due IS NULL").await;
        assert_eq!(due, [id], "{settlement:?}");
        assert_eq!(db.dead_letters().await, [0; 0], "{settlement:?}");
    }
    Ok(())
}
