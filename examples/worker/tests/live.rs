//! Runs the service against PostgreSQL and MySQL servers that require TLS.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use libtest_mimic::{Arguments, Failed, Trial};
use rowlock_claims::query::query;
use rowlock_claims::sqlx::{Driver, SqlxHost, TransactionSession};
use rowlock_claims::{Dialect, Host, Session};
use rowlock_real::server::{TlsServer, installed};
use rowlock_testing::needs_program;
use rustix::process::{Pid, Signal, kill_process};
use uuid::Uuid;
use worker::Deposit;

const PASSWORD: &str = "s3cret-for-tests";
const DEPOSITS: i64 = 40;

fn main() {
    let found = installed();
    let trial = |dialect: Dialect| {
        let trial = Trial::test(format!("live::{}::tls", dialect.name()), move || {
            run(dialect)
        });
        let is_installed = found.iter().any(|server| server.dialect == dialect);
        needs_program(trial, dialect, is_installed)
    };
    let trials = [Dialect::Postgres, Dialect::MySql].map(trial);
    libtest_mimic::run(&Arguments::from_args(), trials.into()).exit();
}

/// Creates `NAME.pem` and `NAME.key`: a self-signed certificate for 127.0.0.1.
fn create_certificate(directory: &Path, name: &str) -> Result<(), Failed> {
    let arguments = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN={name} \
         -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE \
         -keyout {name}.key -out {name}.pem"
    );
    let mut openssl = Command::new("openssl");
    openssl.args(arguments.split(' ')).current_dir(directory);
    let output = openssl.output().map_err(|e| format!("openssl: {e}"))?;
    assert!(output.status.success(), "{output:?}");
    Ok(())
}

/// A running service, which is killed if the test fails.
struct Service(Child);

impl Service {
    fn start(url: &str, requires_tls: bool) -> Result<Service, Failed> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_deposit-worker"));
        command.env_clear().env("DATABASE_URL", url);
        command.env("REQUIRE_TLS", requires_tls.to_string());
        Ok(Service(command.stderr(Stdio::piped()).spawn()?))
    }

    /// Reads the log until the service exits or a line contains `marker`.
    fn log_until(&mut self, marker: &str) -> Result<String, Failed> {
        // A buffer of one byte leaves the rest of the log in the pipe.
        let mut pipe = BufReader::with_capacity(1, self.0.stderr.as_mut().ok_or("no log")?);
        let mut log = String::new();
        while !log.contains(marker) && pipe.read_line(&mut log)? > 0 {}
        assert!(!log.contains(PASSWORD), "{log}");
        Ok(log)
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn run(dialect: Dialect) -> Result<(), Failed> {
    let directory = tempfile::tempdir()?;
    let file = |name: &str| directory.path().join(name);
    create_certificate(directory.path(), "server")?;
    create_certificate(directory.path(), "stranger")?;
    let server = TlsServer::start(dialect, &file("server.pem"), &file("server.key"), PASSWORD)?;
    let (plain, authority, refusal) = match dialect {
        Dialect::Postgres => ("sslmode=disable", "sslrootcert", "no encryption"),
        _ => ("ssl-mode=disabled", "ssl-ca", "insecure transport"),
    };
    let trusting = |name| format!("{}?{authority}={}", server.url(), file(name).display());
    let url = trusting("server.pem");

    let runtime = tokio::runtime::Runtime::new()?;
    match dialect {
        Dialect::Postgres => runtime.block_on(credits_deposits::<sqlx::Postgres>(&url)),
        _ => runtime.block_on(credits_deposits::<sqlx::MySql>(&url)),
    }?;

    // This comes last, because sqlx needs TLS for a MySQL user's first login.
    for (url, requires_tls, reason) in [
        (format!("{}?{plain}", server.url()), false, refusal),
        (trusting("stranger.pem"), true, "UnknownIssuer"),
        (url.replace("127.0.0.1", "localhost"), true, "not valid for"),
    ] {
        let mut service = Service::start(&url, requires_tls)?;
        let log = service.log_until("started")?;
        assert!(log.contains(reason), "expected `{reason}`: {log}");
        assert_eq!(service.0.wait()?.code(), Some(1));
    }
    Ok(())
}

async fn credits_deposits<DB: Driver>(url: &str) -> Result<(), Failed> {
    let pool = sqlx::Pool::<DB>::connect(url).await?;
    let host = SqlxHost::new("test", pool.clone()).await?;
    let schema = match host.dialect() {
        Dialect::Postgres => include_str!("../schema/postgres.sql"),
        _ => include_str!("../schema/mysql.sql"),
    };
    let mut session = host.connect().await?;
    let setup = format!("{schema} INSERT INTO account VALUES (1, 0)");
    assert_eq!(session.batch_execute(&setup).await?.error, None);

    let mut services = [Service::start(url, true)?, Service::start(url, true)?];
    for service in &mut services {
        let log = service.log_until("started")?;
        assert!(log.contains("started"), "{log}");
    }
    let mut tx = pool.begin().await?;
    let mut producer = TransactionSession::new(&mut tx, host.dialect());
    let deposits = (1..=DEPOSITS).map(|cents| (1, cents));
    // Account 2 does not exist.
    for (account, cents) in deposits.chain([(2, 5)]) {
        worker::enqueue(&mut producer, Uuid::new_v4(), Deposit { account, cents }).await?;
    }
    tx.commit().await?;

    let any_job = || query("SELECT 1 FROM job");
    while !any_job().execute(&mut session).await?.rows.is_empty() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let totals = query("SELECT balance, (SELECT count(*) FROM dead_job) FROM account");
    let totals: (i64, i64) = totals.fetch_one(&mut session).await?;
    assert_eq!(totals, ((1..=DEPOSITS).sum(), 1));

    for (mut service, signal) in services.into_iter().zip([Signal::TERM, Signal::INT]) {
        kill_process(Pid::from_child(&service.0), signal)?;
        let log = service.log_until("stopped")?;
        assert!(service.0.wait()?.success(), "{log}");
    }
    Ok(())
}
