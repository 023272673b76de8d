//! Tests properties of side effects outside the database.

use rowlock_embedded::{
    Bounds, CheckEffects, DbError, Effect, Explorer, Session, Value, Verdict, Verify,
};

/// Two workers that set a flag and send an email. With `is_guarded`, only the worker that changed
/// the row sends it.
fn mailers(is_guarded: bool) -> Explorer {
    Explorer::new(rowlock_embedded::postgres())
        .setup("CREATE TABLE mail (id int, sent boolean); INSERT INTO mail VALUES (7, false)")
        .process("worker", move |mut worker| async move {
            let mut session = worker.session();
            let mark = "UPDATE mail SET sent = true WHERE NOT sent";
            if session.execute(mark, &[]).await?.affected == 1 || !is_guarded {
                Effect::record(&worker.host, "email", &[7.into()]).await;
            }
            Ok::<(), DbError>(())
        })
        .count(2)
}

#[test]
fn a_closure_sees_the_effects_of_one_interleaving() {
    let at_most_once = |effects: &[Effect]| effects.len() <= 1;
    let guarded = mailers(true).check_effects("once", at_most_once);
    guarded.assert_holds();
    let unguarded = mailers(false).check_effects("once", at_most_once);
    let violation = unguarded.assert_violated("once");
    assert_eq!(violation.detail, "effects: email(7), email(7)");
}

#[test]
fn a_process_can_crash_between_a_statement_and_its_effect() {
    let sent = || mailers(true).check_effects_at_end("sent", |effects| effects.len() == 1);
    sent().assert_holds();
    let bounds = Bounds {
        crashes: 1,
        ..Bounds::default()
    };
    let violation = sent().bounds(bounds).assert_violated("sent");
    assert_eq!(violation.detail, "no effects");
}

/// Each worker caches the value that its own update returned, so the older value can be cached last.
#[test]
fn effects_are_reordered_independently_of_statements() {
    Explorer::new(rowlock_embedded::postgres())
        .setup("CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)")
        .process("worker", |mut worker| async move {
            let mut session = worker.session();
            let add = "UPDATE counter SET n = n + 1 RETURNING n";
            let updated = session.execute(add, &[]).await?;
            Effect::record(&worker.host, "cache", &updated.rows[0]).await;
            Ok::<(), DbError>(())
        })
        .count(2)
        .check_effects_at_end("fresh", |effects| effects[1].values == [Value::from(2)])
        .assert_violated("fresh");
}

#[test]
fn an_effect_before_the_first_statement_is_seen() {
    Explorer::new(rowlock_embedded::postgres())
        .process("worker", |worker| async move {
            Effect::record(&worker.host, "start", &[]).await;
        })
        .check_effects("nothing starts", |effects| effects.is_empty())
        .assert_violated("nothing starts");
}

#[test]
fn a_check_without_any_effect_is_vacuous() {
    let exploration = crate::queue()
        .process("worker", |mut worker| async move {
            crate::claim_locked(&mut worker.session()).await
        })
        .count(2)
        .check_effects("once", |effects| effects.len() <= 1)
        .run()
        .expect("the exploration runs");
    let verdict = exploration.verdict;
    assert!(matches!(verdict, Verdict::Vacuous(_)), "{verdict}");
}
