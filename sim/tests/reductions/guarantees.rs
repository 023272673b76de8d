//! Cross-checks the `anomalies` and `serializable` guarantees, which share no code, on random
//! programs. A run without a dependency cycle must be equivalent to a serial one, and at
//! `SERIALIZABLE` no run may violate either guarantee.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::sample::select;
use rowlock_engine::database::Engine;
use rowlock_explorer::{Explorer, Reductions, Worker};
use rowlock_model::plan::PlanMode;
use rowlock_model::schedule::Granularity;
use rowlock_model::{Dialect, Guarantee, Isolation, Session as _};

use super::{LIMIT_PREFIX, check, long_test_rng, on_server, quick, rng};

/// A table with a primary key, one with an additional secondary index, one with neither, and a
/// view.
const SETUP: &str = "CREATE TABLE a (id INT PRIMARY KEY, v INT, w INT); \
    CREATE TABLE b (id INT PRIMARY KEY, v INT, w INT); CREATE INDEX b_v ON b (v); \
    CREATE TABLE c (id INT, v INT, w INT); \
    INSERT INTO a VALUES (1, 0, 0), (2, 1, 0); INSERT INTO b VALUES (1, 1, 0), (2, 0, 0); \
    INSERT INTO c VALUES (1, 0, 0), (1, 0, 0), (2, 1, 0); \
    CREATE VIEW pairs AS SELECT a.id, b.v FROM a JOIN b ON b.id = a.id";

/// Read templates. `$t` and `$u` are different tables, `$i` is a key, `$k` is a value and `$n` is a
/// key that no other statement inserts.
const READS: &[&str] = &[
    "SELECT v, w FROM $t WHERE id = $i",
    "SELECT id FROM $t WHERE v = $k",
    "SELECT w FROM $t WHERE v = $k OR id = $i",
    "SELECT count(*), sum(w) FROM $t WHERE v >= $k",
    "SELECT min(v) FROM $t",
    "SELECT max(id) FROM $t",
    "SELECT DISTINCT v FROM $t ORDER BY v LIMIT 1",
    "SELECT id FROM $t WHERE v <= $k ORDER BY id LIMIT 1",
    "SELECT v FROM $t ORDER BY v DESC LIMIT 1 OFFSET 1",
    "SELECT EXISTS (SELECT 1 FROM $t WHERE v = $k)",
    "SELECT id FROM $t WHERE id IN (SELECT v FROM $u)",
    "SELECT id FROM $t WHERE v = (SELECT max(v) FROM $u)",
    "SELECT id FROM $t x WHERE NOT EXISTS (SELECT 1 FROM $u y WHERE y.id = x.v)",
    "SELECT x.id, y.w FROM $t x JOIN $u y ON y.id = x.v",
    "SELECT x.w + y.w AS s FROM $t x JOIN $u y ON y.id = x.id ORDER BY s DESC LIMIT 1",
    "SELECT x.id FROM $t x LEFT JOIN $u y ON y.v = x.id WHERE y.id IS NULL",
    "WITH x AS (SELECT id, v FROM $t WHERE id <> $i) SELECT id FROM x WHERE v = $k",
    "SELECT v FROM $t WHERE id = $i UNION SELECT id FROM $u WHERE v = $k",
    "SELECT id FROM pairs WHERE v = $k",
    "SELECT id FROM $t WHERE v = $k $lock",
    "SELECT v FROM $t ORDER BY v LIMIT 1 $lock",
    "SELECT id, w FROM $t WHERE id < 3 ORDER BY id DESC $lock",
];

const WRITES: &[&str] = &[
    "UPDATE $t SET v = $k WHERE id = $i",
    "UPDATE $t SET v = NULL WHERE id = $i",
    "UPDATE $t SET w = w + 1 WHERE id = $i",
    "UPDATE $t SET v = v + 1 WHERE v = $k",
    "UPDATE $t SET w = 2 * w + $i",
    "UPDATE $t SET w = (SELECT count(*) FROM $u WHERE v = $k) WHERE id = $i",
    "UPDATE $t SET v = 2 WHERE id IN (SELECT id FROM $u WHERE v = $k)",
    "INSERT INTO $t VALUES ($n, $k, 0)",
    "INSERT INTO $t SELECT $n, $k, 0 WHERE NOT EXISTS (SELECT 1 FROM $u WHERE v = 2)",
    "DELETE FROM $t WHERE id = $i",
    "DELETE FROM $t WHERE v = $k",
    // The savepoint must not come first in its transaction, or InnoDB would release the read locks
    // on rollback, even at `SERIALIZABLE`.
    "SELECT w FROM $u WHERE id = 1; SAVEPOINT s; DELETE FROM $t WHERE id = $i; ROLLBACK TO s",
];

/// A program with one transaction per session.
#[derive(Clone, Debug)]
struct Program {
    dialect: Dialect,
    level: Isolation,
    sessions: Vec<Vec<String>>,
}

fn programs() -> impl Strategy<Value = Program> {
    use Dialect::{MariaDb, MySql, Postgres, Sqlite};
    use Isolation::{ReadCommitted, RepeatableRead, Serializable};
    let template = prop_oneof![select(READS), select(WRITES)];
    let statement = (template, prop::bool::weighted(0.25), 1..=2, 0..=2);
    let sessions = prop::collection::vec(prop::collection::vec(statement, 2..=3), 2);
    let dialect = select(&[Postgres, Postgres, MySql, MariaDb, Sqlite][..]);
    let level = select(&[ReadCommitted, RepeatableRead, Serializable][..]);
    let tables = Just(["a", "b", "c"]).prop_shuffle();
    (dialect, level, tables, sessions).prop_map(|(dialect, level, tables, sessions)| {
        let mut keys = [0, 3, -1, 4, -2, 5].into_iter().cycle();
        let mut text = |(template, other, i, k): (&str, bool, i32, i32)| {
            template
                .replace("$t", tables[usize::from(other)])
                .replace("$u", tables[usize::from(!other)])
                .replace("$i", &i.to_string())
                .replace("$k", &k.to_string())
                .replace("$n", &keys.next().expect("a cycle").to_string())
                .replace("$lock", if dialect == Sqlite { "" } else { "FOR UPDATE" })
        };
        let sessions = sessions
            .into_iter()
            .map(|all| all.into_iter().map(&mut text).collect());
        Program {
            dialect,
            level: if dialect == Sqlite {
                Serializable
            } else {
                level
            },
            sessions: sessions.collect(),
        }
    })
}

/// Returns the violated guarantees. A run ends at its first cycle, so only acyclic runs are checked
/// for a serial order.
fn violated<D: Engine + Clone>(
    db: D,
    program: &Program,
    reductions: Reductions,
) -> Result<BTreeSet<String>, String> {
    let mut explorer = Explorer::new(db)
        .granularity(Granularity::Statement)
        .plans(PlanMode::Default)
        .setup(SETUP)
        .reductions(reductions);
    for guarantee in Guarantee::ANOMALIES
        .into_iter()
        .chain([Guarantee::Serializable])
    {
        explorer = explorer.guarantee(guarantee);
    }
    for (at, statements) in program.sessions.iter().enumerate() {
        let script = format!("BEGIN; {}; COMMIT", statements.join("; "));
        let run = move |mut worker: Worker| {
            let script = script.clone();
            async move {
                let mut session = worker.session();
                for statement in script.split("; ") {
                    if session.execute(statement, &[]).await.is_err() {
                        let _ = session.execute("ROLLBACK", &[]).await;
                        break;
                    }
                }
            }
        };
        explorer = explorer
            .process(format!("p{at}"), run)
            .isolation(program.level);
    }
    let outcomes = explorer.outcomes().map_err(|error| error.to_string())?;
    match outcomes
        .violated
        .keys()
        .find(|name| name.starts_with(LIMIT_PREFIX))
    {
        Some(limit) => Err(limit.clone()),
        None => Ok(outcomes.violated.into_keys().collect()),
    }
}

fn cross_check(program: &Program) -> Result<(), String> {
    let with = |reductions| on_server!(program.dialect, |db| violated(db, program, reductions));
    let all = with(Reductions::NONE)?;
    let some = with(Reductions::ALL)?;
    if all.contains(Guarantee::Serializable.name()) {
        Err("a run without a cycle has no serial order".to_owned())
    } else if program.level == Isolation::Serializable && !all.is_empty() {
        Err(format!("{all:?} at SERIALIZABLE"))
    } else if all != some {
        Err(format!("{some:?} with reductions, {all:?} without"))
    } else {
        Ok(())
    }
}

#[test]
fn acyclic_random_runs_are_serializable() {
    check(quick(1_000), rng(), &programs(), cross_check);
}

#[test]
#[ignore = "run by .ci/deep"]
fn many_acyclic_random_runs_are_serializable() {
    check(20_000, long_test_rng(), &programs(), cross_check);
}
