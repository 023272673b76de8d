//! Tests of the cancellation of a handler's statement, on a fake server.

use std::time::Duration;

use rowlock_model::DbError;

use super::*;
use crate::claim::cancel::ServerSession;
use crate::fake::{Call, FakeResponse};

/// What the second connection finds on its MySQL server.
#[derive(Clone, Copy)]
struct Server {
    name: &'static str,
    has_busy_session: bool,
    uptime: &'static str,
    answers_kill: bool,
}

/// The server of the handler's session.
const SAME: Server = Server {
    name: "db1:3306:1",
    has_busy_session: true,
    uptime: "700",
    answers_kill: true,
};

fn identity(number: i64, server: Server) -> QueryResult {
    rows(
        &["number", "server"],
        &[&[number.into(), server.name.into()]],
    )
}

/// Stops the session 41 of [`SAME`], which was seen ten minutes ago and is busy for `busy_ms` more.
/// Returns the number of cancellations, and whether the session's connection can be used again.
fn stop(busy_ms: u64, server: Server) -> (usize, bool) {
    let host = FakeHost::new(NOW, move |call: &Call| {
        let sql = call.sql.as_str();
        let uptime = ["Uptime".into(), server.uptime.into()];
        FakeResponse {
            result: match sql.split(' ').collect::<Vec<_>>()[..] {
                ["SELECT", "CONNECTION_ID(),", ..] => Ok(identity(50, server)),
                ["SELECT", "id", ..] if server.has_busy_session => {
                    Ok(rows(&["id"], &[&[41.into()]]))
                }
                ["SHOW", ..] => Ok(rows(&["name", "value"], &[&uptime])),
                ["KILL", ..] if !server.answers_kill => Err(DbError::connection_lost("no reply")),
                _ => Ok(QueryResult::default()),
            },
            delay: Duration::from_millis(if sql == "SELECT 1" { busy_ms } else { 0 }),
        }
    });
    host.set_dialect(Dialect::MySql);
    let pool = Pool::with_host_pool(host.clone(), 1, Some(FakeHost::host_pool()));
    let session = ServerSession::read(&identity(41, SAME), NOW - 600 * SECOND).unwrap();
    let is_reusable = host.run(async {
        let mut connection = pool.acquire().await.unwrap();
        session.stop(&pool, &mut connection).await;
        connection.put_back();
        pool.idle_count() == 1
    });
    let log = host.take_log();
    let kills = log.iter().filter(|line| line.ends_with(" KILL QUERY 41"));
    (kills.count(), is_reusable)
}

#[test]
fn a_statement_is_canceled_once_a_second_until_it_ends() {
    assert_eq!(stop(900, SAME), (0, true));
    assert_eq!(stop(1_500, SAME), (1, true));
    assert_eq!(stop(2_500, SAME), (2, true));
}

#[test]
fn nothing_is_canceled_on_another_server_after_a_restart_or_in_an_idle_session() {
    let another = Server {
        name: "db2:3306:1",
        ..SAME
    };
    let restarted = Server {
        uptime: "500",
        ..SAME
    };
    let idle = Server {
        has_busy_session: false,
        ..SAME
    };
    for server in [another, restarted, idle] {
        assert_eq!(stop(1_500, server), (0, true));
    }
}

#[test]
fn a_connection_is_not_reused_while_its_cancellation_can_still_arrive() {
    let silent = Server {
        answers_kill: false,
        ..SAME
    };
    assert_eq!(stop(1_500, silent), (1, false));
}
