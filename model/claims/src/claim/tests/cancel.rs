//! Tests of the cancellation of a handler's statement, on a fake server.

use std::time::Duration;

use super::*;
use crate::claim::cancel::ServerSession;
use crate::fake::{Call, FakeResponse};

/// Stops the session 41 of MySQL's server 3, which was seen ten minutes ago and is busy for `busy_ms`
/// more. Returns the first word of each request on other connections.
fn stop(busy_ms: u64, is_listed: bool, uptime: &'static str) -> String {
    let host = FakeHost::new(NOW, move |call: &Call| {
        let sql = call.sql.as_str();
        let is_ours = sql.ends_with("id = 41 AND command <> 'Sleep' AND @@server_id = 3");
        FakeResponse {
            result: Ok(match sql.split(' ').next() {
                Some("SELECT") if is_listed && is_ours => rows(&["id"], &[&[41.into()]]),
                Some("SHOW") => rows(&["name", "value"], &[&["Uptime".into(), uptime.into()]]),
                _ => QueryResult::default(),
            }),
            delay: Duration::from_millis(if sql == "SELECT 1" { busy_ms } else { 0 }),
        }
    });
    host.set_dialect(Dialect::MySql);
    let pool = Pool::with_host_pool(host.clone(), 1, Some(FakeHost::host_pool()));
    let identity = rows(&["number", "server"], &[&[41.into(), 3.into()]]);
    let session = ServerSession::read(&identity, NOW - 600 * SECOND).unwrap();
    host.run(async {
        session
            .stop(&pool, &mut pool.acquire().await.unwrap())
            .await
    });
    let log = host.take_log();
    let others = log.iter().filter(|line| !line.starts_with("1 "));
    Vec::from_iter(others.filter_map(|line| line.split(' ').nth(1))).join(" ")
}

#[test]
fn a_statement_is_canceled_once_a_second_until_it_ends() {
    let once = "connect SELECT SHOW KILL close";
    assert_eq!(stop(900, true, "700"), "");
    assert_eq!(stop(1_500, true, "700"), once);
    assert_eq!(stop(2_500, true, "700"), format!("{once} {once}"));
}

#[test]
fn nothing_is_canceled_on_another_server_or_after_a_restart() {
    assert_eq!(stop(1_500, false, "700"), "connect SELECT close");
    assert_eq!(stop(1_500, true, "500"), "connect SELECT SHOW close");
}
