//! Soak tests that kill worker processes while they claim, handle and settle rows, and check that
//! no row is lost or settled twice.
//!
//! Each worker is a separate process ([`super::worker`]). Its last output line shows the phase in
//! which it was killed, and a soak test continues until every phase has had enough kills. On
//! databases with a server, the sessions of running workers are terminated too. The deep tests
//! (`deep_soak_*`) run for at least a minute, with twenty kills per phase. A test waits until every
//! row is completed, so a lost row makes it hang.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rowlock_claims::claim::{ClaimStrategy, Mutation};
use rowlock_model::{Dialect, Host, Value};
use rowlock_real::server::Flavor;
use rowlock_real::{LiveHost, LiveSession};
use tempfile::TempDir;

use super::worker::{WORKER, WorkerConfig};
use super::{POLL_INTERVAL, TestResult, block_on, mariadb, run, shared_server};

/// A named soak test.
pub(crate) struct Soak {
    pub(crate) name: String,
    pub(crate) dialect: Dialect,
    pub(crate) deep: bool,
    form: ClaimStrategy,
    batch_ack: bool,
    wal: bool,
}

/// Returns all soak tests: a short and a deep one for each claim strategy on each database that
/// supports it, with and without batch acknowledgment.
pub(crate) fn all() -> Vec<Soak> {
    let strategies = [
        ("row_lock", ClaimStrategy::RowLock),
        ("row_lock_batch", ClaimStrategy::RowLock),
        ("lease", ClaimStrategy::Lease),
        ("lease_batch", ClaimStrategy::Lease),
        ("advisory", ClaimStrategy::Advisory),
        ("advisory_batch", ClaimStrategy::Advisory),
    ];
    let mut soaks = Vec::new();
    for deep in [false, true] {
        let prefix = if deep { "deep_soak" } else { "soak" };
        for dialect in [Dialect::Postgres, Dialect::MySql, Dialect::MariaDb] {
            for (name, strategy) in strategies {
                // Elsewhere, the row-lock strategy sends the same statements with and without it.
                if name == "row_lock_batch" && dialect != Dialect::Postgres {
                    continue;
                }
                soaks.push(Soak {
                    name: format!("{prefix}_{name}"),
                    dialect,
                    deep,
                    form: strategy,
                    batch_ack: name.ends_with("_batch"),
                    wal: false,
                });
            }
        }
        for (name, strategy, wal) in [
            ("lease", ClaimStrategy::Lease, false),
            ("lease_batch", ClaimStrategy::Lease, true),
            ("lease_wal", ClaimStrategy::Lease, true),
            ("advisory", ClaimStrategy::Advisory, false),
        ] {
            soaks.push(Soak {
                name: format!("{prefix}_{name}"),
                dialect: Dialect::Sqlite,
                deep,
                form: strategy,
                batch_ack: name.ends_with("_batch"),
                wal,
            });
        }
    }
    soaks
}

impl Soak {
    /// Runs the soak test.
    pub(crate) fn run(&self) -> TestResult {
        let mut fixture = Fixture::new(self.dialect, self.form, &self.name, self.wal);
        fixture.config.batch_ack = self.batch_ack;
        let plan = if self.deep {
            Plan {
                kills: 20,
                min_duration: Duration::from_secs(60),
                duplicates: 0,
            }
        } else {
            Plan {
                kills: 3,
                min_duration: Duration::ZERO,
                duplicates: 0,
            }
        };
        let tally = fixture.soak(plan)?;
        println!("{}::{}: {tally}", self.dialect.name(), self.name);
        Ok(())
    }
}

/// Checks that the soak test detects a bug, by running claims without their lock.
pub(crate) fn detects_injected_bug() -> TestResult {
    let mut fixture = Fixture::new(
        Dialect::Postgres,
        ClaimStrategy::RowLock,
        "soak_mistake",
        false,
    );
    fixture.config.mutation = Some(Mutation::ClaimWithoutLock);
    let plan = Plan {
        kills: 0,
        min_duration: Duration::ZERO,
        duplicates: 1,
    };
    match fixture.soak(plan) {
        Ok(tally) => Err(format!("the bug was not detected: {tally}").into()),
        Err(reason) if reason.contains("settled twice") => Ok(()),
        Err(reason) => Err(reason.into()),
    }
}

/// With two processes on one SQLite file, the lease strategy provides mutual exclusion and the
/// advisory strategy does not.
pub(crate) fn two_processes_on_one_file() -> TestResult {
    for (strategy, both) in [
        (ClaimStrategy::Lease, false),
        (ClaimStrategy::Advisory, true),
    ] {
        let mut fixture = Fixture::new(Dialect::Sqlite, strategy, "soak_two", false);
        // Neither the handler nor the lease ends during the test.
        fixture.config.handler_duration = Duration::from_hours(24);
        fixture.config.lease = Duration::from_hours(24);
        fixture.config.tasks = 1;
        block_on(async {
            let mut admin = fixture.admin().await;
            fixture.create(&mut admin).await;
            fixture.insert_jobs(&mut admin, 1, 1).await;
        });
        let mut workers = [fixture.start(0), fixture.start(1)];
        let handling = |workers: &[Worker]| {
            let phases = workers.iter().map(|worker| worker.phase);
            phases.filter(|phase| *phase == Phase::Handling).count()
        };
        let claims = |workers: &[Worker]| workers.iter().map(|worker| worker.claims).sum::<u32>();
        let poll = |workers: &mut [Worker]| {
            for worker in workers {
                worker.poll_output(POLL_INTERVAL);
            }
        };
        let expected = if both { 2 } else { 1 };
        while handling(&workers) < expected {
            poll(&mut workers);
        }
        // A worker that has not got the row keeps trying to claim it.
        let enough = claims(&workers) + 20;
        while handling(&workers) < 2 && claims(&workers) < enough {
            poll(&mut workers);
        }
        assert_eq!(handling(&workers), expected, "{strategy:?}");
        workers.iter_mut().for_each(Worker::kill);
    }
    Ok(())
}

/// The events that must have happened before a soak test stops adding rows.
#[derive(Clone, Copy)]
struct Plan {
    /// The number of kills in each phase.
    kills: u32,
    min_duration: Duration,
    /// The number of rows that are settled twice, which takes an injected bug.
    duplicates: i64,
}

/// The current activity of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Claiming,
    Handling,
    Settling,
    /// Starting up, or between two rows.
    Other,
}

const PHASES: [Phase; 3] = [Phase::Claiming, Phase::Handling, Phase::Settling];

/// The target of a kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Process,
    Session,
}

/// The statistics of a soak test so far.
#[derive(Debug, Default)]
struct SoakStats {
    processes: [u32; 3],
    sessions: [u32; 3],
    /// The rows that workers reported as settled, in the order of the reports.
    settled: Vec<i64>,
    rows: i64,
    elapsed: Duration,
}

impl SoakStats {
    fn counts_mut(&mut self, victim: Victim) -> &mut [u32; 3] {
        match victim {
            Victim::Process => &mut self.processes,
            Victim::Session => &mut self.sessions,
        }
    }

    /// Returns the phase with the fewest kills, and their number.
    fn least_killed_phase(&mut self, victim: Victim) -> (Phase, u32) {
        let counts = *self.counts_mut(victim);
        let least = PHASES
            .into_iter()
            .zip(counts)
            .min_by_key(|(_, count)| *count);
        least.unwrap_or((Phase::Claiming, 0))
    }

    fn record_kill(&mut self, victim: Victim, phase: Phase) {
        if let Some(index) = PHASES.iter().position(|candidate| *candidate == phase) {
            self.counts_mut(victim)[index] += 1;
        }
    }
}

impl fmt::Display for SoakStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} rows in {:.1} s, each settled once; killed while claiming, handling, settling: processes {:?}, \
             sessions {:?}",
            self.rows,
            self.elapsed.as_secs_f64(),
            self.processes,
            self.sessions
        )
    }
}

/// A job table and the configuration of its workers.
struct Fixture {
    config: WorkerConfig,
    workers: usize,
    wal: bool,
    /// For SQLite, the directory of the database file, which is removed on drop.
    _directory: Option<TempDir>,
}

impl Fixture {
    fn new(dialect: Dialect, strategy: ClaimStrategy, name: &str, wal: bool) -> Fixture {
        let database = match dialect {
            Dialect::Postgres => "postgres",
            _ => name,
        };
        let mut directory = None;
        let placeholder = match dialect {
            Dialect::Postgres => shared_server().directory().to_owned(),
            Dialect::MySql | Dialect::MariaDb => {
                let flavor = match dialect {
                    Dialect::MySql => Flavor::MySql,
                    _ => Flavor::MariaDb,
                };
                block_on(mariadb::recreate_database(flavor, name));
                mariadb::socket(flavor)
            }
            Dialect::Sqlite => {
                let scratch = tempfile::tempdir().expect("a temporary directory");
                directory.insert(scratch).path().join("soak.db")
            }
        };
        // Advisory locks on SQLite are local to a process, so use one worker with several tasks.
        let alone = dialect == Dialect::Sqlite && strategy == ClaimStrategy::Advisory;
        Fixture {
            config: WorkerConfig {
                dialect,
                path: placeholder.display().to_string(),
                database: database.to_owned(),
                table: name.to_owned(),
                strategy,
                batch_ack: false,
                name: name.to_owned(),
                tasks: if alone { 3 } else { 1 },
                handler_duration: Duration::from_millis(4),
                lease: Duration::from_secs(1),
                mutation: None,
            },
            workers: if alone { 1 } else { 3 },
            wal,
            _directory: directory,
        }
    }

    async fn admin(&self) -> LiveSession {
        let host = LiveHost::new("soak-admin", self.config.connector());
        host.connect().await.expect("a session")
    }

    /// Creates a job table with a trigger that logs every completion of a row.
    async fn create(&self, admin: &mut LiveSession) {
        let name = &self.config.table;
        let (timestamp_type, trigger) = match self.config.dialect {
            Dialect::Postgres => {
                let function = format!(
                    "CREATE OR REPLACE FUNCTION {name}_note() RETURNS trigger LANGUAGE plpgsql AS $$ \
                     BEGIN INSERT INTO {name}_finished VALUES (NEW.id, NEW.attempt); RETURN NEW; END $$"
                );
                run(admin, &format!("DROP TABLE IF EXISTS {name}")).await;
                run(admin, &function).await;
                (
                    "timestamptz",
                    format!(
                        "CREATE TRIGGER note AFTER UPDATE OF done_at ON {name} FOR EACH ROW \
                         EXECUTE FUNCTION {name}_note()"
                    ),
                )
            }
            Dialect::MySql | Dialect::MariaDb => (
                "DATETIME",
                format!(
                    "CREATE TRIGGER note AFTER UPDATE ON {name} FOR EACH ROW \
                     INSERT INTO {name}_finished SELECT NEW.id, NEW.attempt FROM DUAL \
                     WHERE NEW.done_at IS NOT NULL"
                ),
            ),
            Dialect::Sqlite => (
                "INTEGER",
                format!(
                    "CREATE TRIGGER note AFTER UPDATE OF done_at ON {name} BEGIN \
                     INSERT INTO {name}_finished VALUES (NEW.id, NEW.attempt); END"
                ),
            ),
        };
        if self.wal {
            run(admin, "PRAGMA journal_mode = WAL").await;
        }
        for sql in [
            format!("DROP TABLE IF EXISTS {name}"),
            format!("DROP TABLE IF EXISTS {name}_finished"),
            format!(
                "CREATE TABLE {name} (id BIGINT PRIMARY KEY, attempt INT NOT NULL DEFAULT 1, \
                 locked_until {timestamp_type} NULL, done_at {timestamp_type} NULL)"
            ),
            format!("CREATE INDEX {name}_order ON {name} (done_at, id)"),
            format!("CREATE TABLE {name}_finished (id BIGINT, attempt INT)"),
            trigger,
        ] {
            run(admin, &sql).await;
        }
        if self.config.dialect == Dialect::MariaDb {
            self.fill_table_cache(admin).await;
        }
    }

    /// Opens more instances of the job table than the workers will use at once.
    ///
    /// MariaDB parses a table's triggers for each instance. If `KILL` interrupts that, it caches the
    /// instance with a broken trigger, and other sessions' writes then fail with error 1064.
    async fn fill_table_cache(&self, admin: &mut LiveSession) {
        let name = &self.config.table;
        let instances: Vec<String> = (0..48).map(|n| format!("{name} AS t{n}")).collect();
        let sql = format!("SELECT 1 FROM {} WHERE FALSE", instances.join(", "));
        run(admin, &sql).await;
    }

    /// Inserts the jobs `from..=to`.
    async fn insert_jobs(&self, admin: &mut LiveSession, from: i64, to: i64) {
        let rows: Vec<String> = (from..=to).map(|id| format!("({id})")).collect();
        let sql = format!(
            "INSERT INTO {} (id) VALUES {}",
            self.config.table,
            rows.join(", ")
        );
        run(admin, &sql).await;
    }

    async fn remaining_rows(&self, admin: &mut LiveSession) -> i64 {
        let sql = format!(
            "SELECT count(*) FROM {} WHERE done_at IS NULL",
            self.config.table
        );
        query_int(admin, &sql).await
    }

    /// Returns the number of rows that have been settled more than once.
    async fn duplicates(&self, admin: &mut LiveSession) -> i64 {
        let name = &self.config.table;
        let sql = format!(
            "SELECT count(*) FROM (SELECT id FROM {name}_finished GROUP BY id HAVING count(*) > 1) t"
        );
        query_int(admin, &sql).await
    }

    fn start(&self, index: usize) -> Worker {
        let mut order = self.config.clone();
        order.name = format!("{}-{index}", order.name);
        Worker::start(&order)
    }

    /// Kills workers until the plan is fulfilled, lets the rest finish and verifies the result.
    fn soak(&self, plan: Plan) -> Result<SoakStats, String> {
        let started = Instant::now();
        let tally = Mutex::new(SoakStats::default());
        let stop_killing = AtomicBool::new(false);
        let stop = AtomicBool::new(false);
        block_on(async {
            let mut admin = self.admin().await;
            self.create(&mut admin).await;
        });
        let rows = std::thread::scope(|scope| {
            let workers: Vec<_> = (0..self.workers)
                .map(|index| {
                    let tally = &tally;
                    let stop_killing = &stop_killing;
                    let stop = &stop;
                    scope.spawn(move || self.supervise(index, tally, stop_killing, stop))
                })
                .collect();
            let rows = block_on(self.supply_jobs(plan, started, &tally, &stop_killing));
            stop.store(true, Ordering::Relaxed);
            for worker in workers {
                match worker.join() {
                    Ok(Ok(())) => {}
                    Ok(Err(reason)) => return Err(reason),
                    Err(panic) => std::panic::resume_unwind(panic),
                }
            }
            Ok(rows)
        })?;
        let mut tally = tally.into_inner().unwrap_or_else(PoisonError::into_inner);
        tally.rows = rows;
        tally.elapsed = started.elapsed();
        block_on(self.verify(&tally))?;
        Ok(tally)
    }

    /// Adds rows until the plan is fulfilled, then waits until all are completed. Returns the total
    /// number of rows.
    async fn supply_jobs(
        &self,
        plan: Plan,
        started: Instant,
        tally: &Mutex<SoakStats>,
        stop_killing: &AtomicBool,
    ) -> i64 {
        let mut admin = self.admin().await;
        let mut rows = 0;
        let done = |tally: &mut SoakStats| {
            let processes = tally.least_killed_phase(Victim::Process).1;
            let sessions = tally.least_killed_phase(Victim::Session).1;
            processes >= plan.kills && (sessions >= plan.kills || !self.has_sessions())
        };
        while started.elapsed() < plan.min_duration
            || !done(&mut lock(tally))
            || self.duplicates(&mut admin).await < plan.duplicates
        {
            if self.remaining_rows(&mut admin).await < 40 {
                self.insert_jobs(&mut admin, rows + 1, rows + 60).await;
                rows += 60;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        stop_killing.store(true, Ordering::Relaxed);
        while self.remaining_rows(&mut admin).await > 0 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        rows
    }

    /// Returns whether sessions can be terminated without killing the process.
    fn has_sessions(&self) -> bool {
        self.config.dialect != Dialect::Sqlite
    }

    /// Returns the kind of victim and the phase with the fewest kills so far.
    fn next_victim(&self, tally: &mut SoakStats) -> (Victim, Phase) {
        let (of_process, processes) = tally.least_killed_phase(Victim::Process);
        let (of_session, sessions) = tally.least_killed_phase(Victim::Session);
        if self.has_sessions() && sessions < processes {
            (Victim::Session, of_session)
        } else {
            (Victim::Process, of_process)
        }
    }

    /// Repeatedly starts a worker and kills it or one of its sessions.
    fn supervise(
        &self,
        index: usize,
        tally: &Mutex<SoakStats>,
        stop_killing: &AtomicBool,
        stop: &AtomicBool,
    ) -> Result<(), String> {
        let runtime = tokio::runtime::Runtime::new().map_err(|error| error.to_string())?;
        let mut admin = runtime.block_on(self.admin());
        let random = LiveHost::new("random", self.config.connector());
        let mut worker = self.start(index);
        while !stop.load(Ordering::Relaxed) {
            if stop_killing.load(Ordering::Relaxed) {
                worker.poll_output(Duration::from_millis(20));
                continue;
            }
            let (victim, target_phase) = self.next_victim(&mut lock(tally));
            let is_in_position = |worker: &Worker| {
                let has_session = victim == Victim::Process || !worker.sessions.is_empty();
                worker.phase == target_phase && has_session
            };
            if !is_in_position(&worker) && !worker.has_exited() {
                worker.poll_output(Duration::from_millis(20));
                continue;
            }
            // Pick a random moment in the phase. A statement takes about this long, and a handler
            // slightly longer.
            let within = if target_phase == Phase::Handling {
                2_000
            } else {
                500
            };
            std::thread::sleep(Duration::from_micros(random.random() % within));
            match victim {
                Victim::Process => {
                    worker.kill();
                    worker.drain_output();
                    lock(tally).settled.append(&mut worker.settled);
                    lock(tally).record_kill(victim, worker.phase);
                    worker = self.start(index);
                }
                Victim::Session => {
                    worker.poll_output(Duration::ZERO);
                    let Some(session) = worker.sessions.pop() else {
                        continue;
                    };
                    if runtime.block_on(self.terminate_session(&mut admin, session)) {
                        lock(tally).record_kill(victim, worker.phase);
                    }
                }
            }
        }
        let (status, settled) = worker.finish();
        lock(tally).settled.extend(settled);
        if status.success() {
            Ok(())
        } else {
            Err(format!("a worker failed: {status}"))
        }
    }

    /// Terminates a session on the server and returns whether it existed.
    async fn terminate_session(&self, admin: &mut LiveSession, session: i64) -> bool {
        use rowlock_model::Session;
        let sql = match self.config.dialect {
            Dialect::Postgres => format!("SELECT pg_terminate_backend({session})"),
            _ => format!("KILL {session}"),
        };
        match admin.execute(&sql, &[]).await {
            Ok(result) => result.scalar() != Some(&Value::Bool(false)),
            // The session had already ended.
            Err(_) => false,
        }
    }

    async fn verify(&self, tally: &SoakStats) -> Result<(), String> {
        let mut admin = self.admin().await;
        let name = &self.config.table;
        match self.duplicates(&mut admin).await {
            0 => {}
            twice => return Err(format!("{twice} rows were settled twice")),
        }
        let finished = format!("SELECT count(*) FROM {name}_finished");
        let finished = query_int(&mut admin, &finished).await;
        if finished != tally.rows {
            return Err(format!("{finished} of {} rows were settled", tally.rows));
        }
        let reported: BTreeSet<i64> = tally.settled.iter().copied().collect();
        if reported.len() != tally.settled.len() {
            return Err("two workers reported settling the same row".to_owned());
        }
        // With the row-lock strategy a crash does not consume an attempt. The others count every
        // claim.
        let counted = format!("SELECT sum(attempt - 1) FROM {name}_finished");
        let counted = query_int(&mut admin, &counted).await;
        let is_right = match self.config.strategy {
            ClaimStrategy::RowLock => counted == 0,
            ClaimStrategy::Lease | ClaimStrategy::Advisory => counted >= tally.rows,
        };
        if is_right {
            Ok(())
        } else {
            Err(format!(
                "{counted} claims were counted for {} rows",
                tally.rows
            ))
        }
    }
}

fn lock(tally: &Mutex<SoakStats>) -> MutexGuard<'_, SoakStats> {
    tally.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn query_int(admin: &mut LiveSession, sql: &str) -> i64 {
    let result = run(admin, sql).await;
    let text = result.scalar().map(ToString::to_string).unwrap_or_default();
    text.parse().expect("a number")
}

/// A worker process and the state that it has reported.
struct Worker {
    process: Child,
    /// Holds the temporary files that a killed worker leaves behind.
    _scratch: TempDir,
    /// Closing this asks the worker to exit.
    stdin: Option<ChildStdin>,
    lines: Receiver<String>,
    phase: Phase,
    /// The number of claims that it has begun.
    claims: u32,
    /// The backend IDs of its sessions, newest last.
    sessions: Vec<i64>,
    settled: Vec<i64>,
}

impl Worker {
    fn start(order: &WorkerConfig) -> Worker {
        let program = std::env::current_exe().expect("the test executable has a path");
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let mut process = Command::new(program)
            .env(WORKER, order.serialize())
            .env("TMPDIR", scratch.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a worker starts");
        let stdin = process.stdin.take();
        let output = BufReader::new(process.stdout.take().expect("piped"));
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        Worker {
            process,
            _scratch: scratch,
            stdin,
            lines,
            phase: Phase::Other,
            claims: 0,
            sessions: Vec::new(),
            settled: Vec::new(),
        }
    }

    /// Processes the worker's pending output, waiting up to `timeout` for the first line.
    fn poll_output(&mut self, timeout: Duration) {
        let mut wait = timeout;
        loop {
            match self.lines.recv_timeout(wait) {
                Ok(line) => self.handle_line(&line),
                Err(RecvTimeoutError::Timeout) => return,
                Err(RecvTimeoutError::Disconnected) => {
                    // The failure is detected later, when the process is waited for.
                    std::thread::sleep(timeout);
                    return;
                }
            }
            wait = Duration::ZERO;
        }
    }

    /// Processes all output until the process exits.
    fn drain_output(&mut self) {
        while let Ok(line) = self.lines.recv() {
            self.handle_line(&line);
        }
    }

    fn handle_line(&mut self, line: &str) {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        match (word, rest.parse::<i64>()) {
            ("connected", Ok(session)) => self.sessions.push(session),
            ("claiming", _) => {
                self.phase = Phase::Claiming;
                self.claims += 1;
            }
            ("handling", _) => self.phase = Phase::Handling,
            ("settling", _) => self.phase = Phase::Settling,
            ("settled", Ok(id)) => {
                self.phase = Phase::Other;
                self.settled.push(id);
            }
            _ => self.phase = Phase::Other,
        }
    }

    fn has_exited(&mut self) -> bool {
        matches!(self.process.try_wait(), Ok(Some(_)))
    }

    /// Kills the process immediately with `SIGKILL`.
    fn kill(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }

    /// Lets the worker finish its round and exit. Returns its exit status and the rows that it
    /// settled.
    fn finish(mut self) -> (ExitStatus, Vec<i64>) {
        drop(self.stdin.take());
        self.drain_output();
        let status = self.process.wait().expect("a child process ends");
        (status, std::mem::take(&mut self.settled))
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.kill();
    }
}
