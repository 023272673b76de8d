//! The kinds of closures, the places from which a check can start, and the errors of the crate.

use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use rowlock::{Explorer, Verdict};

use crate::faults::leak_a_lock;
use crate::{RUNS_ONCE, RUNS_TWICE, jobs, script, send};

const SENT_ONCE: &str = "sent once";

/// Two blocking clients, which report the same line only if each has its own static variables.
fn mailers() -> Explorer {
    static SENT: AtomicU32 = AtomicU32::new(0);
    SENT.fetch_add(7, Ordering::Relaxed);
    let mail = |_| rowlock::report(format!("mail {}", SENT.fetch_add(1, Ordering::Relaxed)));
    let explorer = rowlock::postgres().client("mailer", mail).count(2);
    explorer.at_most_once(SENT_ONCE, "mail 0")
}

#[tokio::test]
async fn a_check_can_start_in_a_runtime_and_in_a_blocking_task() {
    mailers().assert_violated(SENT_ONCE);
    let task = tokio::task::spawn_blocking(|| mailers().assert_violated(SENT_ONCE));
    task.await.unwrap();
}

#[test]
fn a_failed_assertion_has_the_run_and_a_way_to_debug_it() {
    let panic = std::panic::catch_unwind(|| mailers().assert_holds()).unwrap_err();
    let message = panic.downcast_ref::<String>().unwrap();
    for part in [
        "expected holds, found violated: sent once",
        "mail 0",
        "ROWLOCK_DEBUG=mailer-",
        "replay it: ROWLOCK_REPLAY=",
        "cargo test -- --exact interface::a_failed_assertion",
    ] {
        assert!(message.contains(part), "{message}");
    }
}

#[test]
fn each_kind_of_closure_can_fail() {
    let fails_with = |explorer: Explorer, expected: &str| {
        let error = script(explorer, "idle", &[])
            .check()
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{error}");
    };
    let start = rowlock::postgres;
    // None of these needs an annotation, whatever the types of its errors.
    let mixed = start().setup_with(|db| async move {
        send(db, "SELECT 1").await?;
        "x".parse::<u8>()?;
        Ok(())
    });
    fails_with(mixed, "InvalidDigit");
    let endless = start().setup_with(async |db| {
        loop {
            send(db.clone(), "SELECT * FROM absent").await?;
        }
    });
    fails_with(endless, "42P01");
    let blocking = start().setup_with(|_| {
        "".parse::<u8>()?;
        Ok(())
    });
    fails_with(blocking, "Empty");
    fails_with(
        start().setup_with(|_| async { panic!("no tables") }),
        "no tables",
    );
}

#[test]
fn a_blocking_closure_can_have_its_own_runtime() {
    let explorer = jobs().client("worker", |db| {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build()?;
        runtime.block_on(async {
            tokio::task::block_in_place(|| ());
            send(db, "UPDATE job SET runs = runs + 1").await
        })?;
        Ok(())
    });
    explorer
        .count(2)
        .never(RUNS_ONCE, RUNS_TWICE)
        .assert_violated(RUNS_ONCE);
}

#[test]
fn the_parts_of_the_setup_run_in_order() {
    let explorer = rowlock::postgres()
        .setup("CREATE TABLE log (parts text); INSERT INTO log VALUES ('a')")
        .setup_with(|db| send(db, "UPDATE log SET parts = parts || 'b'"))
        .setup("UPDATE log SET parts = parts || 'c'")
        .setup_with(|db| send(db, "UPDATE log SET parts = parts || 'd'"))
        .setup("UPDATE log SET parts = parts || 'e'")
        .setup_file("../examples/sqlx/schema.sql")
        .setup("UPDATE log SET parts = parts || (SELECT count(*) FROM job)");
    script(explorer, "reader", &["SELECT 1"])
        .never("complete", "SELECT parts FROM log WHERE parts = 'abcde2'")
        .assert_violated("complete");
}

#[test]
fn the_setup_can_be_a_path() {
    let explorer = rowlock::postgres().setup("../examples/sqlx/schema.sql");
    script(explorer, "reader", &["SELECT 1"])
        .never("no jobs", "SELECT id FROM job")
        .assert_violated("no jobs");
}

#[test]
fn a_client_starts_in_the_directory_of_the_test() {
    let reader = |_| std::fs::metadata("tests/closures/main.rs").map(|_| rowlock::report("found"));
    let readers = rowlock::postgres().client("reader", reader).count(2);
    readers
        .at_most_once("one reader", "found")
        .assert_violated("one reader");
}

#[test]
fn mistakes_are_errors() {
    let error = |explorer: Explorer| explorer.check().unwrap_err().to_string();
    assert!(error(jobs()).contains("add a `client`"));
    assert!(error(jobs().count(2)).contains("`count` must follow"));
    assert!(error(jobs().client_with("nan", f64::NAN, |_, _| ())).contains("as JSON"));
    let early = rowlock::postgres()
        .setup("SELECT * FROM absent")
        .setup_with(|_| ());
    assert!(error(script(early, "idle", &[])).contains("SELECT * FROM absent"));
    assert!(error(mailers().options(["--absent"])).contains("'--absent'"));
}

#[test]
fn a_check_that_updates_the_baseline_never_passes() {
    let directory = tempfile::tempdir().unwrap();
    let baseline = directory.path().join("baseline.txt");
    let lockers = jobs().client("worker", leak_a_lock).count(2);
    let lockers = lockers.options([format!("--baseline={}", baseline.display())]);
    let error = lockers.options(["--update-baseline"]).check().unwrap_err();
    assert!(error.to_string().contains("has no verdict"), "{error}");
    assert!(std::fs::read_to_string(baseline).unwrap().contains("leak"));
}

#[test]
fn advice_names_the_methods_of_the_crate() {
    let readers = script(jobs(), "reader", &["SELECT 1"]).count(2);
    let outcome = readers.never(RUNS_ONCE, RUNS_TWICE).check().unwrap();
    assert_eq!(outcome.verdict, Verdict::Vacuous);
    assert!(
        outcome.to_string().contains("`.allow_no_contention()`"),
        "{outcome}"
    );
}

#[test]
fn the_command_line_of_another_build_is_refused() {
    let mut command = Command::new(std::env::current_exe().unwrap());
    let output = command
        .args(["--rowlock-client", "0@1.2.3", "null"])
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("has been rebuilt"));
}

#[test]
fn another_command_is_refused_with_the_line_that_installs_it() {
    for (program, problem) in [("false", "does not match"), ("/absent", "cannot run")] {
        let mut test = Command::new(std::env::current_exe().unwrap());
        test.arg("a_client_starts_in_the_directory_of_the_test");
        let output = test.env("ROWLOCK_BIN", program).output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(
            text.contains(problem) && text.contains("cargo install"),
            "{text}"
        );
    }
}

#[test]
fn an_expected_violation_gets_no_fix_by_default() {
    if std::env::var_os("ROWLOCK_FIXES").is_some() {
        let mut test = Command::new(std::env::current_exe().unwrap());
        test.arg("an_expected_violation_gets_no_fix_by_default");
        let output = test.env_remove("ROWLOCK_FIXES").output().unwrap();
        assert!(output.status.success(), "{output:?}");
        return;
    }
    let statements = [
        "BEGIN",
        "SELECT runs FROM job WHERE id = 1",
        "UPDATE job SET runs = 1 WHERE id = 1",
        "COMMIT",
    ];
    let workers = script(jobs(), "worker", &statements).count(2);
    let workers = workers.never(RUNS_ONCE, RUNS_TWICE);
    let workers = workers.options(["--guarantee=serializable"]);
    let unexpected = workers.check().unwrap().to_string();
    assert!(unexpected.contains("FOR UPDATE"), "{unexpected}");
    let expected = workers.assert_violated("serializable").to_string();
    assert!(!expected.contains("FOR UPDATE"), "{expected}");
}

#[test]
fn a_numbered_client_knows_its_name_and_number() {
    let check = |count, forbidden| {
        jobs()
            .numbered_client("worker", |db, me| async move {
                send(db, "UPDATE job SET runs = runs + 1").await?;
                rowlock::report(format!("{} is {}", me.name(), me.number()));
                Ok(())
            })
            .count(count)
            .never_reports("silent", forbidden)
    };
    check(1, "worker is 1").assert_violated("silent");
    check(2, "worker-1 is 1").assert_violated("silent");
    check(2, "worker-2 is *").assert_violated("silent");
    check(2, "worker-2 is 1").assert_holds();
}
