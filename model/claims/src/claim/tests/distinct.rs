//! Tests of two claims of one id within one second, on a fake MySQL whose lease column drops fractions.

use std::time::Duration;

use super::*;
use crate::fake::Call;

/// Returns a server on which each claim finds a new row with the id 7, and whose `fence` has this type
/// and default.
fn server(fence_type: &'static str, default: i64) -> FakeHost {
    let host = FakeHost::new(NOW, move |call: &Call| {
        Ok(match call.sql.split(' ').next() {
            Some("SELECT") => {
                let row = [7.into(), 1.into(), default.into()];
                let mut result = rows(&["id", "attempt", "fence"], &[&row]);
                let mut columns = result.columns.to_vec();
                columns[2].type_name = fence_type.into();
                result.columns = columns.into();
                result
            }
            Some(word @ ("UPDATE" | "DELETE")) => affected(word, 1),
            _ => QueryResult::default(),
        })
    });
    host.set_dialect(Dialect::MySql);
    host
}

fn table() -> Table {
    Table::new("job", "id")
        .attempt("attempt")
        .locked_until("until")
}

async fn claim(pool: &Pool<FakeHost>, table: Table) -> LeaseDelivery<FakeHost> {
    let queue = Lease::open(pool.clone(), Dialect::MySql, table, LeaseOptions::default());
    queue.unwrap().claim(1).await.unwrap().remove(0)
}

/// Acknowledges a job, and returns the counter that its row must have.
async fn counter(host: &FakeHost, delivery: &mut LeaseDelivery<FakeHost>) -> i64 {
    delivery.ack().await.unwrap();
    let statement = host.take_log().pop().unwrap();
    let (_, args) = statement.split_once(" [7, ").unwrap();
    args.split(',').next().unwrap().parse().unwrap()
}

#[test]
fn unsettled_claims_of_one_process_have_different_counters() {
    let host = server("int", 0);
    let pool = Pool::new(host.clone(), 1);
    host.run(async {
        let mut deliveries = Vec::new();
        for _ in 0..3 {
            deliveries.push(claim(&pool, table()).await);
        }
        for (delivery, expected) in deliveries.iter_mut().zip([2, 3, 4]) {
            assert_eq!(delivery.job().attempt(), Some(1));
            assert_eq!(counter(&host, delivery).await, expected);
        }
        // The earlier claims are settled, so this one costs no further attempt.
        assert_eq!(counter(&host, &mut claim(&pool, table()).await).await, 2);
    });
}

#[test]
fn a_fence_starts_at_the_fraction_of_the_second_if_it_has_room() {
    // A step is 64 microseconds, and the claims come 250 ms and 251 ms after a whole second.
    for (fence_type, default, expected) in [
        ("int", 0, [3_906, 3_921]),
        ("int", 1, [3_906, 3_921]),
        ("int", 20_000, [20_000, 20_000]),
        ("tinyint unsigned", 0, [0, 0]),
    ] {
        let host = server(fence_type, default);
        host.run(async {
            for first in expected {
                let pool = Pool::new(host.clone(), 1);
                let mut delivery = claim(&pool, table().fence("fence")).await;
                assert_eq!(delivery.job().get("fence"), Some(&Value::Int(first)));
                assert_eq!(counter(&host, &mut delivery).await, first + 1);
                host.sleep(Duration::from_millis(1)).await;
            }
        });
    }
}
