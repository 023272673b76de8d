//! Two runners of sqlxmq that poll at the same time both get the same job, unless the database has
//! the migration 20220208120856. See <https://github.com/Diggsey/sqlxmq/issues/23>.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use sqlx::PgPool;
use sqlx::migrate::Migrator;
use sqlxmq::{CurrentJob, JobBuilder, JobRunnerOptions};

/// The version of the migration `fix_concurrent_poll`.
const FIX: i64 = 20220208120856;

/// Returns the directory of migrations that comes with sqlxmq, which its users copy into their projects.
fn migrations_directory() -> PathBuf {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--locked", "--format-version=1"])
        .args(["--filter-platform", "host-tuple"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let mut packages = metadata["packages"].as_array().unwrap().iter();
    let sqlxmq = packages.find(|package| package["name"] == "sqlxmq");
    let manifest = sqlxmq.unwrap()["manifest_path"].as_str().unwrap();
    Path::new(manifest).with_file_name("migrations")
}

fn handle(mut job: CurrentJob) {
    tokio::spawn(async move {
        rowlock::report(format!("{} handled", job.name()));
        job.complete().await.unwrap();
    });
}

async fn run_until_idle(db: rowlock::Database) -> sqlx::Result<()> {
    let pool = PgPool::connect(db.url()).await?;
    let mut runner = JobRunnerOptions::new(&pool, handle).run().await?;
    db.idle().await;
    runner.stop().await;
    runner.wait_jobs_finish(Duration::from_secs(60)).await;
    Ok(())
}

/// `keeps` selects the migrations to apply, by their versions.
async fn two_runners_and_one_job(keeps: fn(i64) -> bool) -> rowlock::Explorer {
    // The migrations fail on PostgreSQL 17 and later: <https://github.com/Diggsey/sqlxmq/issues/56>.
    let mut check = rowlock::postgres().on("sim:postgres:15");
    for migration in Migrator::new(migrations_directory()).await.unwrap().iter() {
        if migration.migration_type.is_up_migration() && keeps(migration.version) {
            check = check.setup(&migration.sql);
        }
    }
    check
        .setup_with(|db| async move {
            let pool = PgPool::connect(db.url()).await?;
            JobBuilder::new("mail").spawn(&pool).await
        })
        .client("runner", run_until_idle)
        .count(2)
        // By design, sqlxmq delivers a job again if its runner pauses for a second.
        .faults("none")
        .at_most_once("handled at most once", "mail handled")
        .at_least_once("handled at least once", "mail handled")
}

#[tokio::test]
async fn without_the_fix_both_runners_get_the_job() {
    two_runners_and_one_job(|version| version != FIX)
        .await
        .confirm()
        .assert_violated("handled at most once");
}

#[tokio::test]
async fn with_the_fix_one_runner_gets_the_job() {
    two_runners_and_one_job(|_| true).await.assert_holds();
}
