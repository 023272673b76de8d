//! Buys a product, as `shop.py` does. Usage: `shop sqlx|tokio-postgres stock|budget [--fix]`

use std::env;
use std::error::Error;

use sqlx::{Connection, PgConnection};
use tokio_postgres::types::ToSql;

enum Driver {
    Sqlx(PgConnection),
    Tokio(tokio_postgres::Client),
}

impl Driver {
    /// Runs a statement with integer arguments, and returns the integer that it returns, if any.
    async fn run(
        &mut self,
        sql: &'static str,
        args: &[i32],
    ) -> Result<Option<i32>, Box<dyn Error>> {
        match self {
            Driver::Sqlx(connection) => {
                let query = args
                    .iter()
                    .fold(sqlx::query_scalar(sql), |q, arg| q.bind(arg));
                Ok(query.fetch_optional(connection).await?)
            }
            Driver::Tokio(client) => {
                let args: Vec<_> = args.iter().map(|a| a as &(dyn ToSql + Sync)).collect();
                Ok(client.query_opt(sql, &args).await?.map(|row| row.get(0)))
            }
        }
    }

    async fn purchase(&mut self) -> Result<(), Box<dyn Error>> {
        const PURCHASE: &str = "INSERT INTO purchase (token, amount, state, details) \
            SELECT gen_random_uuid(), price, 'paid', '{\"items\": [1]}' FROM product \
            WHERE id = $1 RETURNING id";
        let key = self.run(PURCHASE, &[1]).await?.ok_or("no such product")?;
        let receipt = "INSERT INTO receipt (purchase_id) VALUES ($1)";
        self.run(receipt, &[key]).await.map(drop)
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = env::var("DATABASE_URL")?;
    let has = |word: &str| env::args().any(|arg| arg == word);
    let mut shop = if has("sqlx") {
        Driver::Sqlx(PgConnection::connect(&url).await?)
    } else {
        let (client, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await?;
        tokio::spawn(connection);
        Driver::Tokio(client)
    };
    if has("stock") {
        let take = "UPDATE product SET stock = stock - 1 WHERE id = 1 AND stock > $1 RETURNING id";
        let least = if has("--fix") { 0 } else { -99 };
        let stock = shop.run("SELECT stock FROM product WHERE id = $1", &[1]);
        if stock.await? > Some(0) && shop.run(take, &[least]).await?.is_some() {
            shop.purchase().await?;
        }
        return Ok(());
    }
    shop.run("BEGIN", &[]).await?;
    if has("--fix") {
        let lock = "SELECT id FROM product WHERE id = $1 FOR UPDATE";
        shop.run(lock, &[1]).await?;
    }
    let fits = "SELECT id FROM product \
        WHERE price + (SELECT coalesce(sum(amount), 0) FROM purchase) <= $1::int";
    if shop.run(fits, &[30]).await?.is_some() {
        shop.purchase().await?;
    }
    shop.run("COMMIT", &[]).await.map(drop)
}
