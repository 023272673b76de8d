//! Two doctors each go off call after checking that the other is still on call. Snapshot isolation
//! allows both to commit, because they write different rows. SERIALIZABLE aborts one of them.
//!
//! Run with `cargo test -p rowlock-examples --test write_skew`.

use rowlock_embedded::{DbError, ErrorClass, Explorer, Isolation, Session, Value, Verify};

/// Takes `doctor` off call if another doctor is on call.
async fn go_off_call(session: &mut impl Session, doctor: &str) -> Result<(), DbError> {
    let doctor = [Value::from(doctor)];
    session.execute("BEGIN", &[]).await?;
    let others = "SELECT name FROM doctor WHERE on_call AND name <> $1";
    if !session.execute(others, &doctor).await?.rows.is_empty() {
        let leave = "UPDATE doctor SET on_call = false WHERE name = $1";
        session.execute(leave, &doctor).await?;
    }
    session.execute("COMMIT", &[]).await?;
    Ok(())
}

fn hospital(isolation: Isolation) -> Explorer {
    let mut explorer = Explorer::new(rowlock_embedded::postgres()).setup(
        "CREATE TABLE doctor (name text PRIMARY KEY, on_call boolean);
         INSERT INTO doctor VALUES ('alice', true), ('bob', true)",
    );
    for doctor in ["alice", "bob"] {
        explorer = explorer
            .process(doctor, move |mut worker| async move {
                let mut session = worker.session();
                match go_off_call(&mut session, doctor).await {
                    // After a serialization failure, the doctor stays on call.
                    Err(error) if error.class == ErrorClass::Serialization => {
                        session.execute("ROLLBACK", &[]).await.map(drop)
                    }
                    result => result,
                }
            })
            .isolation(isolation);
    }
    explorer.never(
        "a doctor is on call",
        "SELECT 1 WHERE NOT EXISTS (SELECT 1 FROM doctor WHERE on_call)",
    )
}

#[test]
fn repeatable_read_allows_write_skew() {
    hospital(Isolation::RepeatableRead).assert_violated("a doctor is on call");
}

#[test]
fn serializable_prevents_write_skew() {
    hospital(Isolation::Serializable).assert_holds();
}
