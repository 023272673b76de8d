//! Random PostgreSQL programs that store timestamps while the clock advances: leases that are
//! acquired, renewed and expire.

use proptest::prelude::*;
use rowlock_explorer::Explorer;
use rowlock_model::Isolation;
use rowlock_model::verdict::Bounds;
use rowlock_postgres::Postgres;

use super::script::{self, Template};

type Client = script::Client<Template>;

/// A random program that uses leases.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    rows: &'static str,
    clients: Vec<Client>,
    bounds: Bounds,
}

const TABLE: &str = "CREATE TABLE lease \
    (id int PRIMARY KEY, n int NOT NULL, until timestamptz, at timestamp DEFAULT now())";

impl Program {
    /// Returns an explorer for the program.
    pub(crate) fn explorer(&self) -> Explorer {
        let explorer = script::explorer(Postgres::default(), self.bounds.clone())
            .setup(TABLE)
            .setup(self.rows)
            .never("it is taken twice", "SELECT id FROM lease WHERE n > 1")
            .never(
                "it is held for long",
                "SELECT id, until FROM lease WHERE until > now() + interval '12 s'",
            )
            .at_end("it is held", "SELECT id FROM lease WHERE until > now()");
        script::with_clients(explorer, &self.clients, |label, client| {
            client.process(label)
        })
    }
}

/// Generates statements that do not depend on absolute time.
fn relative_time_statement() -> impl Strategy<Value = String> {
    let row = || 1..=2i64;
    prop_oneof![
        6 => row().prop_map(|id| format!(
            "UPDATE lease SET until = now() + interval '10 s', at = now(), n = n + 1 \
             WHERE id = {id} AND (until IS NULL OR until <= now())"
        )),
        3 => row().prop_map(|id| format!(
            "UPDATE lease SET until = until + interval '5 s' WHERE id = {id} AND until > now()"
        )),
        2 => row().prop_map(|id| format!("UPDATE lease SET until = NULL, at = NULL WHERE id = {id}")),
        2 => row().prop_map(|id| format!(
            "UPDATE lease SET until = clock_timestamp() + 2 * interval '1 s' WHERE id = {id}"
        )),
        2 => Just("SELECT id FROM lease WHERE until <= now() ORDER BY until, id LIMIT 1 \
                   FOR UPDATE SKIP LOCKED".to_owned()),
        2 => Just("SELECT count(*) FROM lease WHERE until > now()".to_owned()),
        1 => Just("UPDATE lease SET until = (SELECT max(until) FROM lease), n = n + 1".to_owned()),
        1 => Just("UPDATE lease SET n = 1 WHERE until - at > interval '7 s'".to_owned()),
        1 => Just("UPDATE lease SET until = greatest(until, at, now())".to_owned()),
        1 => row().prop_map(|id| format!(
            "INSERT INTO lease VALUES ({id}, 0, now() + interval '3 s') ON CONFLICT (id) DO NOTHING"
        )),
        1 => row().prop_map(|id| format!("DELETE FROM lease WHERE id = {id}")),
        1 => Just("SELECT pg_sleep(2)".to_owned()),
        1 => Just("SET lock_timeout = '4s'".to_owned()),
    ]
}

/// Generates statements that expose or depend on absolute time.
fn absolute_time_statement() -> impl Strategy<Value = String> {
    const STATEMENTS: &[&str] = &[
        "SELECT extract(epoch FROM until)::bigint % 7 FROM lease WHERE id = 1",
        "UPDATE lease SET n = 2 WHERE extract(second FROM until) > 12",
        "UPDATE lease SET until = date_trunc('minute', now()) + interval '20 s'",
        "UPDATE lease SET n = n + 1 WHERE until < '2030-01-01 00:00:11+00'",
        "UPDATE lease SET until = '2030-01-01 00:00:11+00' WHERE id = 1",
        "SELECT until FROM lease WHERE id = 1",
        "UPDATE lease SET n = length(until::text) WHERE right(until::text, 4) = '0+00'",
        "UPDATE lease SET n = 2 WHERE now()::time(0) > '00:00:09'",
    ];
    prop::sample::select(STATEMENTS).prop_map(str::to_owned)
}

fn client(statement: impl Strategy<Value = String>) -> impl Strategy<Value = Client> {
    let isolation = prop_oneof![
        3 => Just(Isolation::ReadCommitted),
        1 => Just(Isolation::RepeatableRead),
    ];
    let begin = prop_oneof![2 => Just(None), 1 => Just(Some("BEGIN"))];
    script::client(isolation, begin, statement.prop_map(Template))
}

fn programs_of<C: Strategy<Value = Client> + 'static>(
    client: impl Fn() -> C,
) -> impl Strategy<Value = Program> {
    let rows = prop_oneof![
        2 => Just("INSERT INTO lease VALUES (1, 0, NULL, NULL)"),
        1 => Just("INSERT INTO lease VALUES (1, 0, now(), NULL), (2, 0, NULL, NULL)"),
        1 => Just("INSERT INTO lease VALUES (1, 0, now() + interval '4 s')"),
    ];
    let clients = script::clients(client, |client| client.script.statements.truncate(2));
    let faults = prop_oneof![4 => Just((0, 0)), 1 => Just((1, 0)), 1 => Just((0, 1))];
    (rows, clients, 1..=2u32, faults).prop_map(|(rows, clients, clock, (crashes, kills))| Program {
        rows,
        clients,
        bounds: Bounds {
            clock,
            crashes,
            kills,
            ..Bounds::default()
        },
    })
}

/// Generates programs, about a quarter of which observe absolute time.
pub(crate) fn programs() -> impl Strategy<Value = Program> {
    programs_of(|| {
        client(prop_oneof![14 => relative_time_statement(), 1 => absolute_time_statement()])
    })
}

/// Generates programs, most of which observe absolute time.
pub(crate) fn absolute_time_programs() -> impl Strategy<Value = Program> {
    programs_of(|| {
        client(prop_oneof![2 => relative_time_statement(), 1 => absolute_time_statement()])
    })
}

/// Generates programs whose clients sleep and set timeouts, mostly without a clock budget. Their
/// sleeps can outlast leases, server timeouts and the sleeps of other clients.
pub(crate) fn sleeping_programs() -> impl Strategy<Value = Program> {
    const OTHERS: &[&str] = &[
        "timeout 6 UPDATE lease SET n = n + 1 WHERE id = 1",
        "SET idle_session_timeout = '5s'",
        "SET lock_timeout = '2s'",
        "SELECT 1",
    ];
    let programs = programs_of(|| {
        client(prop_oneof![
            4 => relative_time_statement(),
            4 => prop::sample::select(&[3, 11][..]).prop_map(|n| format!("sleep {n}")),
            3 => prop::sample::select(OTHERS).prop_map(str::to_owned),
        ])
    });
    (programs, prop::bool::weighted(0.15), 1..=2u32).prop_map(|(mut program, clock, sleeps)| {
        program.bounds.clock = clock.into();
        program.bounds.sleeps = sleeps;
        program
    })
}
