//! Tests of consecutive rounds on a queue that never becomes empty: their requests, their return to
//! the lowest id, and their errors. The scenarios `claims/*-loop.toml` check them for races.

use std::time::Duration;

use super::worker::with_traces;
use super::*;
use crate::fake::Call;
use crate::sync::Lock;
use ClaimStrategy as Strategy;

pub(super) const STRATEGIES: [Strategy; 3] =
    [Strategy::RowLock, Strategy::Lease, Strategy::Advisory];

/// Returns the result of `sql` on a server where each claim finds the jobs from 1 to `limit`.
pub(super) fn answer(sql: &str, limit: u32) -> QueryResult {
    let jobs = |rest: &[Value]| {
        Vec::from_iter((1..=limit).map(|id| [&[Value::Int(id.into())], rest].concat()))
    };
    let table = |columns: &[&str], values: Vec<Vec<Value>>| {
        rows(columns, &Vec::from_iter(values.iter().map(Vec::as_slice)))
    };
    if sql.contains("rowlock_done") {
        let both = [false, true].map(|is_done| jobs(&[1.into(), Value::Bool(is_done)]));
        table(&["id", "attempt", "bool"], both.concat())
    } else if sql.contains("row_key") {
        table(&["row_id", "row_key"], jobs(&["key".into()]))
    } else if sql.contains("key_0") {
        let keys = sql.matches(" AS key_").count();
        table(&[], vec![vec![Value::Bool(true); keys]])
    } else if sql.contains("SELECT") {
        table(&["id", "attempt"], jobs(&[1.into()]))
    } else if sql.starts_with("COMMIT") {
        QueryResult::tag("COMMIT")
    } else {
        affected(
            "OK",
            if sql.contains(" IN (") || sql.contains("STRAIGHT_JOIN") {
                limit.into()
            } else {
                1
            },
        )
    }
}

fn table() -> Table {
    Table::new("job", "id").attempt("attempt")
}

/// One worker with a pool of one connection.
struct Fixture {
    host: FakeHost,
    pool: Pool<FakeHost>,
    dialect: Dialect,
    limit: u32,
    token: TokenRule,
    batch_ack: bool,
}

impl Fixture {
    /// With `failure`, every statement that both acknowledges and claims returns that error.
    fn new(dialect: Dialect, limit: u32, failure: Option<DbError>) -> Fixture {
        let host = FakeHost::new(NOW, move |call: &Call| match &failure {
            Some(error) if call.sql.contains("rowlock_done") => Err(error.clone()),
            _ => Ok(answer(&call.sql, limit)),
        });
        Fixture::on(host, dialect, limit)
    }

    fn on(host: FakeHost, dialect: Dialect, limit: u32) -> Fixture {
        Fixture {
            pool: Pool::new(host.clone(), 1),
            host,
            dialect,
            limit,
            token: TokenRule::Fenced,
            batch_ack: true,
        }
    }

    fn run(&self, strategy: Strategy, rounds: u32, handler: &impl Handler) -> WorkerStats {
        let pool = self.pool.clone();
        match strategy {
            Strategy::RowLock => {
                let queue = RowLock::open(pool, self.dialect, table(), RowLockOptions::default());
                self.run_on(&queue.unwrap(), rounds, handler)
            }
            Strategy::Lease => {
                let options = LeaseOptions {
                    token: self.token,
                    ..LeaseOptions::default()
                };
                let queue = Lease::open(pool, self.dialect, table().locked_until("until"), options);
                self.run_on(&queue.unwrap(), rounds, handler)
            }
            Strategy::Advisory => self.run_on(&self.advisory(), rounds, handler),
        }
    }

    fn advisory(&self) -> Advisory<FakeHost> {
        let table = table().advisory_lock("{id}");
        Advisory::open(
            self.pool.clone(),
            self.dialect,
            table,
            AdvisoryOptions::default(),
        )
        .unwrap()
    }

    fn run_on(&self, queue: &impl JobQueue, rounds: u32, handler: &impl Handler) -> WorkerStats {
        let options = WorkerOptions {
            limit: self.limit,
            batch_ack: self.batch_ack,
            ..WorkerOptions::default()
        };
        let mut progress = Progress {
            rounds_left: Some(rounds),
            ..Progress::default()
        };
        // The tests recognize an error by the counts.
        let _ = self
            .host
            .run(queue.rounds(handler, &options, &Shutdown::new(), &mut progress));
        progress.stats
    }
}

/// A handler that takes 0.4 of the default poll interval.
struct Slow(FakeHost);

impl Handler for Slow {
    async fn handle(&self, _job: &Job) -> Settlement {
        self.0.sleep(Duration::from_millis(400)).await;
        Settlement::Ack
    }
}

#[test]
fn a_further_round_costs_these_requests_and_commits() {
    use Dialect::{MySql, Postgres};
    // The requests are those for a batch of 1 and for a batch of 10.
    for (dialect, strategy, requests, commits) in [
        (Postgres, Strategy::RowLock, [3, 3], 1),
        (MySql, Strategy::RowLock, [3, 3], 1),
        (Postgres, Strategy::Lease, [1, 1], 1),
        (MySql, Strategy::Lease, [5, 5], 1),
        (Postgres, Strategy::Advisory, [3, 3], 1),
        (MySql, Strategy::Advisory, [5, 5], 2),
    ] {
        for (limit, requests) in [1, 10].into_iter().zip(requests) {
            let [two, three] = [2, 3].map(|rounds| {
                let fixture = Fixture::new(dialect, limit, None);
                let stats = fixture.run(strategy, rounds, &Settlement::Ack);
                assert_eq!(stats.settled, u64::from(rounds * limit));
                let log = fixture.host.take_log();
                let count = |verb: &str| log.iter().filter(|call| call.starts_with(verb)).count();
                // A worker writes either in transactions or in autocommit mode.
                let commits = match count("1 COMMIT") {
                    0 => count("1 WITH") + count("1 UPDATE") + count("1 DELETE"),
                    explicit => explicit,
                };
                (log.len(), commits)
            });
            let further = (three.0 - two.0, three.1 - two.1);
            assert_eq!(
                further,
                (requests, commits),
                "{dialect} {strategy:?} {limit}"
            );
        }
    }
}

#[test]
fn a_busy_worker_returns_to_the_lowest_id_after_each_poll_interval() {
    for strategy in STRATEGIES {
        let fixture = Fixture::new(Dialect::Postgres, 1, None);
        fixture.run(strategy, 7, &Slow(fixture.host.clone()));
        let log = fixture.host.take_log();
        let claims = log.iter().filter(|call| call.contains("LIMIT"));
        let resumes = Vec::from_iter(claims.map(|call| call.contains("\"id\" > ")));
        assert_eq!(
            resumes,
            [false, true, true, false, true, true, false],
            "{strategy:?}"
        );
    }
}

#[test]
fn a_busy_worker_gives_its_connection_to_a_waiting_task() {
    for strategy in STRATEGIES {
        let fixture = Fixture::new(Dialect::Postgres, 1, None);
        let pool = fixture.pool.clone();
        // The task closes the connection, so the worker's next round must open a second one.
        fixture
            .host
            .spawn(async move { drop(pool.acquire().await) });
        assert_eq!(fixture.run(strategy, 2, &Settlement::Ack).settled, 2);
        assert!(
            fixture.host.take_log().contains(&"2 connect".to_owned()),
            "{strategy:?}"
        );
    }
}

#[test]
fn a_failed_claim_leaves_the_acknowledgment_to_be_sent_alone_if_that_is_safe() {
    for (strategy, token, error, settled, open_sessions) in [
        (Strategy::Lease, TokenRule::Fenced, lock_timeout(), 2, 1),
        (Strategy::Lease, TokenRule::Fenced, connection_lost(), 2, 1),
        (Strategy::Lease, TokenRule::Expiry, connection_lost(), 0, 0),
        (Strategy::Advisory, TokenRule::Fenced, lock_timeout(), 2, 0),
        (
            Strategy::Advisory,
            TokenRule::Fenced,
            connection_lost(),
            0,
            0,
        ),
    ] {
        let case = format!("{strategy:?} {token:?} {error}");
        let fixture = Fixture {
            token,
            ..Fixture::new(Dialect::Postgres, 2, Some(error))
        };
        let stats = fixture.run(strategy, 2, &Settlement::Ack);
        assert_eq!(
            (stats.settled, stats.redelivered),
            (settled, 2 - settled),
            "{case}"
        );
        assert_eq!(fixture.host.open_sessions(), open_sessions, "{case}");
    }
}

#[test]
fn closing_an_advisory_queue_releases_the_keys_of_a_running_handler() {
    struct Closer(Advisory<FakeHost>);

    impl Handler for Closer {
        async fn handle(&self, _job: &Job) -> Settlement {
            self.0.close();
            assert_eq!(self.0.host().open_sessions(), 0);
            Settlement::Ack
        }
    }

    let fixture = Fixture::new(Dialect::Postgres, 2, None);
    let closer = Closer(fixture.advisory());
    assert_eq!(fixture.run_on(&closer.0, 2, &closer).redelivered, 2);
}

#[test]
fn a_recoverable_settlement_error_ends_only_one_job_of_an_advisory_batch() {
    let permanent = DbError::postgres("42501", "permission denied");
    for (error, settled, unlocks, open_sessions) in [
        (lock_timeout(), 2, 3, 1),
        (connection_lost(), 0, 0, 0),
        (permanent, 0, 0, 0),
    ] {
        let case = error.to_string();
        let failure = Lock::new(Some(error));
        let host = FakeHost::new(NOW, move |call: &Call| {
            if call.sql.starts_with("DELETE") {
                failure
                    .with(Option::take)
                    .map_or(Ok(affected("DELETE", 1)), Err)
            } else {
                Ok(answer(&call.sql, 3))
            }
        });
        let fixture = Fixture {
            batch_ack: false,
            ..Fixture::on(host, Dialect::Postgres, 3)
        };
        let stats = fixture.run(Strategy::Advisory, 1, &Settlement::Ack);
        assert_eq!(
            (stats.settled, stats.redelivered),
            (settled, 3 - settled),
            "{case}"
        );
        let log = fixture.host.take_log();
        let sent = log.iter().filter(|call| call.contains("key_0"));
        assert_eq!(sent.count(), unlocks, "{case}");
        assert_eq!(fixture.host.open_sessions(), open_sessions, "{case}");
    }
}

#[test]
fn a_job_is_claimed_only_if_the_unlock_and_the_lock_of_one_statement_succeed() {
    for (results, claimed, open_sessions) in [
        ([true, true], 2, 1),
        ([true, false], 1, 1),
        ([false, true], 1, 0),
    ] {
        let host = FakeHost::new(NOW, move |call: &Call| {
            Ok(if call.sql.contains("key_1") {
                rows(&[], &[&results.map(Value::Bool)])
            } else {
                answer(&call.sql, 1)
            })
        });
        let fixture = Fixture::on(host, Dialect::MySql, 1);
        let stats = fixture.run(Strategy::Advisory, 2, &Settlement::Ack);
        assert_eq!(stats.claimed, claimed, "{results:?}");
        assert_eq!(fixture.host.open_sessions(), open_sessions, "{results:?}");
    }
}

#[test]
fn an_advisory_claim_that_missed_an_attempt_warns_about_each_job_that_it_leaves() {
    let host = FakeHost::new(NOW, |call: &Call| {
        let rows = if call.sql.starts_with("UPDATE") { 1 } else { 2 };
        Ok(answer(&call.sql, rows))
    });
    let fixture = Fixture::on(host, Dialect::MySql, 2);
    let (stats, log) = with_traces(|| fixture.run(Strategy::Advisory, 1, &Settlement::Ack));
    assert_eq!(stats.claimed, 0);
    for id in [1, 2] {
        assert!(
            log.contains(&format!("may cost an attempt job={id}")),
            "{log}"
        );
    }
}
