//! Compares the simulator's choice of access path with `EXPLAIN` on a live server, using random
//! tables and single-table statements typical of claim code.

use libtest_mimic::Failed;
use rowlock_embedded::{Host, ServerVersion, Session, Value};
use rowlock_engine::database::{Database, Progress, Request, Response};
use rowlock_postgres::Postgres;
use rowlock_real::server::PostgresServer;
use rowlock_real::{LiveHost, LiveSession};

use super::Server;
use super::report::{Difference, Report};
use super::rng::Rng;

const STATEMENTS_PER_TABLE: u64 = 25;

const INDEXES: [&str; 16] = [
    "(state)",
    "(state, id)",
    "(state, run_at)",
    "(state, priority DESC, id)",
    "(run_at)",
    "(priority)",
    "(priority DESC, run_at)",
    "(queue, state, run_at)",
    "(queue)",
    "(done, run_at)",
    "(owner)",
    "(run_at) WHERE state = 'ready'",
    "(priority, id) WHERE state = 'ready'",
    "(queue, id) WHERE NOT done",
    "(id) WHERE owner IS NULL",
    "(attempts)",
];

const CONDITIONS: [&str; 18] = [
    "state = 'ready'",
    "state = 'ready'",
    "state = 'done'",
    "state IN ('ready', 'failed')",
    "state <> 'done'",
    "queue = 'a'",
    "run_at <= now()",
    "run_at < '2026-01-01'",
    "run_at > '2025-01-01'",
    "owner IS NULL",
    "owner = 7",
    "NOT done",
    "done",
    "attempts < 5",
    "priority >= 1",
    "id = 3",
    "id > 2",
    "id IN (1, 2, 3)",
];

const ORDERS: [&str; 12] = [
    "id",
    "id",
    "id DESC",
    "priority, id",
    "priority DESC, id",
    "priority DESC, run_at",
    "run_at",
    "run_at, id",
    "run_at DESC",
    "state, id",
    "attempts, priority",
    "queue, run_at",
];

/// Returns the statements that create a table `name` with random indexes and rows, in execution
/// order.
fn table(rng: &mut Rng, name: &str) -> Vec<String> {
    let key = rng.pick(&["int", "bigint"]);
    let payload = rng.pick(&["", ", payload text", ", payload jsonb, note varchar(50)"]);
    let mut setup = vec![format!(
        "CREATE TABLE {name} (id {key} PRIMARY KEY, queue text NOT NULL, state text NOT NULL, \
         priority int NOT NULL, run_at timestamptz NOT NULL, attempts int NOT NULL, \
         owner bigint{}, done boolean NOT NULL{payload})",
        rng.pick(&["", " UNIQUE"]),
    )];
    let rows = [0, 1, 3, 3, 5, 5, 30][rng.below(7)];
    let insert = format!(
        "INSERT INTO {name} SELECT g, 'a', 'ready', 0, '2025-06-01', 0, NULL, false \
         FROM generate_series(1, {rows}) g"
    );
    let first = rng.chance(20);
    if first {
        setup.push(insert.clone());
    }
    for i in 0..rng.below(4) {
        let unique = if rng.chance(5) { "UNIQUE " } else { "" };
        let on = rng.pick(&INDEXES);
        let unique = if on.contains("id") { unique } else { "" };
        setup.push(format!("CREATE {unique}INDEX {name}_i{i} ON {name} {on}"));
    }
    if !first {
        setup.push(insert);
    }
    setup
}

/// Generates a statement that reads or writes rows of the table.
fn statement(rng: &mut Rng, table: &str) -> String {
    let mut conditions: Vec<&str> = Vec::new();
    for _ in 0..[0, 1, 1, 1, 2, 2, 3][rng.below(7)] {
        let condition = rng.pick(&CONDITIONS);
        // Two predicates on one column may contradict each other, which the server detects before
        // planning.
        let column = |c: &str| {
            c.trim_start_matches("NOT ")
                .split(' ')
                .next()
                .map(str::to_owned)
        };
        let again = conditions.iter().any(|c| column(c) == column(condition));
        if !again || (condition.starts_with("id >") && !conditions.contains(&condition)) {
            conditions.push(condition);
        }
    }
    let filter = if conditions.is_empty() {
        String::new()
    } else {
        format!(" WHERE {}", conditions.join(" AND "))
    };
    match rng.below(10) {
        0 => format!("UPDATE {table} SET attempts = attempts + 1{filter}"),
        1 => format!("DELETE FROM {table}{filter}"),
        _ => {
            let order = if rng.chance(80) {
                format!(" ORDER BY {}", rng.pick(&ORDERS))
            } else {
                String::new()
            };
            let limit = rng.pick(&[
                "",
                " LIMIT 1",
                " LIMIT 1",
                " LIMIT 3",
                " LIMIT 10",
                " LIMIT 100",
            ]);
            let offset = if !limit.is_empty() && rng.chance(10) {
                " OFFSET 2"
            } else {
                ""
            };
            let lock = rng.pick(&["", " FOR UPDATE SKIP LOCKED", " FOR UPDATE"]);
            format!("SELECT * FROM {table}{filter}{order}{limit}{offset}{lock}")
        }
    }
}

/// Returns the plan nodes in `EXPLAIN` output, top first. An index-only scan counts as an index
/// scan.
fn nodes(lines: &[String]) -> Vec<String> {
    let mut nodes = Vec::new();
    for line in lines {
        let text = line.trim_start();
        let node = match text.strip_prefix("->") {
            Some(node) => node.trim_start(),
            None if nodes.is_empty() => text,
            None => continue,
        };
        nodes.push(node.replace("Index Only Scan", "Index Scan"));
    }
    nodes
}

async fn explain(session: &mut LiveSession, sql: &str) -> Result<Vec<String>, Failed> {
    let result = session
        .execute(&format!("EXPLAIN (COSTS OFF) {sql}"), &[])
        .await?;
    let lines = result.rows.iter().filter_map(|row| match &row[0] {
        Value::Text(line) => Some(line.to_string()),
        _ => None,
    });
    Ok(nodes(&lines.collect::<Vec<_>>()))
}

/// Compares the plans of `count` statements.
pub(super) fn compare(server: Server, seed: u64, count: u64) -> Result<Report, Failed> {
    let ServerVersion::Postgres(version) = server.version() else {
        return Err("only the plans of PostgreSQL can be compared".into());
    };
    let number = server.version().number();
    let server = PostgresServer::start_with(Some(number), rowlock_real::Sandbox::Off)?;
    let host = LiveHost::new("plans", server.target("postgres"));
    let runtime = tokio::runtime::Runtime::new()?;
    let mut live = runtime.block_on(host.connect())?;
    // Keep autovacuum from gathering statistics while plans are compared.
    let quiet = "ALTER SYSTEM SET autovacuum = off";
    runtime.block_on(live.execute(quiet, &[]))?;
    runtime.block_on(live.execute("SELECT pg_reload_conf()", &[]))?;
    let mut rng = Rng::new(seed);
    let mut report = Report::default();
    for number in 0..count.div_ceil(STATEMENTS_PER_TABLE) {
        let name = format!("job{number}");
        let mut simulated = Postgres::with_version(version);
        let session = simulated.connect(None);
        let setup = table(&mut rng, &name);
        for sql in &setup {
            runtime.block_on(live.execute(sql, &[]))?;
            let id = simulated.prepare(sql);
            match simulated.submit(session, &Request::Exec(id, [].into())) {
                Progress::Done(Response::Exec(Ok(_))) => {}
                other => return Err(format!("{sql}: {other:?}").into()),
            }
        }
        for _ in 0..STATEMENTS_PER_TABLE {
            let sql = statement(&mut rng, &name);
            let theirs = runtime.block_on(explain(&mut live, &sql))?;
            let ours = simulated.plan_nodes(session, &sql)?.unwrap_or_default();
            if ours == theirs {
                report.equal += 1;
                continue;
            }
            let input = format!("{}; {sql}", setup.join("; "));
            // The simulator combines bitmaps only for the arms of one `OR`.
            let combines = |n: &String| n.starts_with("BitmapAnd") || n.starts_with("BitmapOr");
            report.differences.push(Difference {
                is_explained: theirs.iter().any(combines),
                ..Difference::new(&input, &format!("{theirs:?}"), &format!("{ours:?}"))
            });
        }
    }
    Ok(report)
}
