//! Polls for jobs forever, and leases each for 30 seconds. Usage: `polling [--fence]`

use std::error::Error;
use std::io::Write;
use std::time::Duration;
use std::{env, fs, io};

use tokio::time::sleep;
use tokio_postgres::NoTls;

const CLAIM: &str = "
UPDATE job SET state = 'running', token = token + 1, lease_until = now() + interval '30 seconds'
WHERE id = (SELECT id FROM job
            WHERE state = 'ready' OR (state = 'running' AND lease_until < now())
            LIMIT 1 FOR UPDATE SKIP LOCKED)
RETURNING id, token";
const ACKNOWLEDGE: &str = "UPDATE job SET state = 'done' WHERE id = $1";
const FENCED: &str = "UPDATE job SET state = 'done' WHERE id = $1 AND token = $2";

fn report(line: &str) -> io::Result<()> {
    let Some(path) = env::var_os("ROWLOCK_EVENT_FILE") else {
        return Ok(());
    };
    writeln!(fs::File::options().append(true).open(path)?, "{line}")
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let (client, connection) = tokio_postgres::connect(&env::var("DATABASE_URL")?, NoTls).await?;
    tokio::spawn(connection);
    loop {
        let Some(job) = client.query_opt(CLAIM, &[]).await? else {
            sleep(Duration::from_secs(20)).await;
            continue;
        };
        let id: i32 = job.get(0);
        let token: i32 = job.get(1);
        sleep(Duration::from_secs(5)).await; // the work
        let updated = if env::args().any(|argument| argument == "--fence") {
            client.execute(FENCED, &[&id, &token]).await?
        } else {
            client.execute(ACKNOWLEDGE, &[&id]).await?
        };
        if updated > 0 {
            report(&format!("job {id} acknowledged"))?;
        }
    }
}
