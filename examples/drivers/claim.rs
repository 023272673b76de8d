//! Claims one job. Usage: `claim sqlx|tokio-postgres [--lock]`

use std::env;
use std::error::Error;

const UNLOCKED: &str = "SELECT id FROM job WHERE state = 'ready' ORDER BY id LIMIT 1";
const LOCKED: &str =
    "SELECT id FROM job WHERE state = 'ready' ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED";
const UPDATE: &str = "UPDATE job SET state = 'running', runs = runs + 1 WHERE id = $1";

async fn with_sqlx(url: &str, select: &'static str) -> sqlx::Result<()> {
    let mut tx = sqlx::PgPool::connect(url).await?.begin().await?;
    let ready = sqlx::query_scalar::<_, i32>(select);
    if let Some(id) = ready.fetch_optional(&mut *tx).await? {
        sqlx::query(UPDATE).bind(id).execute(&mut *tx).await?;
    }
    tx.commit().await
}

async fn with_sqlx_on_mysql(url: &str, select: &'static str) -> sqlx::Result<()> {
    const UPDATE: &str = "UPDATE job SET state = 'running', runs = runs + 1 WHERE id = ?";
    let mut tx = sqlx::MySqlPool::connect(url).await?.begin().await?;
    let ready = sqlx::query_scalar::<_, i32>(select);
    if let Some(id) = ready.fetch_optional(&mut *tx).await? {
        sqlx::query(UPDATE).bind(id).execute(&mut *tx).await?;
    }
    tx.commit().await
}

async fn with_tokio_postgres(url: &str, select: &str) -> Result<(), tokio_postgres::Error> {
    let (mut client, connection) = tokio_postgres::connect(url, tokio_postgres::NoTls).await?;
    tokio::spawn(connection);
    let tx = client.transaction().await?;
    if let Some(job) = tx.query_opt(select, &[]).await? {
        tx.execute(UPDATE, &[&job.get::<_, i32>("id")]).await?;
    }
    tx.commit().await
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = env::var("DATABASE_URL")?;
    let has = |flag: &str| env::args().any(|arg| arg == flag);
    let select = if has("--lock") { LOCKED } else { UNLOCKED };
    if !has("sqlx") {
        Ok(with_tokio_postgres(&url, select).await?)
    } else if url.starts_with("mysql:") {
        Ok(with_sqlx_on_mysql(&url, select).await?)
    } else {
        Ok(with_sqlx(&url, select).await?)
    }
}
