//! Tests the facts in the story of a job. The harness verifies the story of every violation that any test finds.
//! The tests at the end of this file check what particular stories say, and what they must not say.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use rowlock_model::fault::FaultKind::{Crash, Delay};
use rowlock_model::fault::{NO_JOB_IS_LOST, ONLY_A_FAULT_REPEATS};
use rowlock_model::redact::mask;
use rowlock_model::story::{
    Cell, Condition, Datum, Fate, Happening, JobStory, Operand, ScanFinding, WriteKind,
};
use rowlock_model::verdict::Violation;
use rowlock_scripted::Process;
use rowlock_scripted::postgres::Connection;

use crate::check::{Check, Outcome, Report};
use crate::poller::{
    Idle, Poller, claim, finish, ids, lease, queue, queue_with, report_handled, run, sleep,
};

type Values = BTreeMap<String, Datum>;

fn values(cells: &[Cell]) -> Values {
    let pairs = cells.iter().map(|it| (it.column.clone(), it.value.clone()));
    pairs.collect()
}

/// Asserts that a violation of the contract has a story, and that the facts of any story are consistent.
pub(crate) fn verify(violation: &Violation) {
    let fates = [
        (NO_JOB_IS_LOST, Fate::Lost),
        (ONLY_A_FAULT_REPEATS, Fate::Repeated),
    ];
    if let Some((_, fate)) = fates
        .iter()
        .find(|(name, _)| violation.property.is_stated_as(name))
    {
        assert_eq!(violation.story.as_ref().map(|it| it.fate), Some(*fate));
    }
    if let Some(story) = &violation.story {
        verify_changes(story);
        verify_reasons(story);
    }
}

/// Asserts that the committed changes of each row add up to the row that a query has found at the end.
fn verify_changes(story: &JobStory) {
    let rows = story.rows.iter();
    let mut current = Vec::from_iter(rows.map(|row| row.initial.as_deref().map(values)));
    let writes = story.entries.iter().flat_map(|entry| match &entry.what {
        Happening::Write { writes, .. } => &writes[..],
        _ => &[],
    });
    for write in writes.filter(|write| write.is_committed) {
        let row = &mut current[write.row];
        assert_eq!(row.is_none(), write.kind == WriteKind::Insert, "{write:?}");
        let cells = row.get_or_insert_default();
        for change in &write.changes {
            assert_eq!(cells.remove(&change.column), change.old, "{write:?}");
            cells.extend(change.new.clone().map(|new| (change.column.clone(), new)));
        }
        row.take_if(|_| write.kind == WriteKind::Delete);
    }
    for (row, sum) in story.rows.iter().zip(current) {
        assert_eq!(sum, row.at_end.as_deref().map(values), "{row:?}");
        if let Some(last) = row.versions.last() {
            assert_eq!(last.cells, row.at_end);
        }
    }
}

/// Asserts that each reason agrees with the predicate of its scan, has the values of the row, and is
/// really not true for those values.
fn verify_reasons(story: &JobStory) {
    for search in &story.searches {
        let executions = search.periods.iter().flat_map(|it| [&it.first, &it.last]);
        for (at, scan) in executions.flat_map(|it| it.scans.iter().map(|scan| (it.at, scan))) {
            // The explorer compares the reason of every execution with `ScanPredicate::evaluate`, and a
            // different finding begins a new period.
            assert_ne!(scan.finding, ScanFinding::Unexplained, "{search:?}");
            if let ScanFinding::Rejected(conditions) = &scan.finding {
                let row = &story.rows[search.row.unwrap()];
                // Only a row that keeps being written is explained by an earlier version than its last.
                let earlier = row.versions.iter().rfind(|it| it.since < at);
                let seen = earlier.map_or(&row.initial, |version| &version.cells);
                let row = seen.as_ref().or(row.at_end.as_ref()).unwrap();
                assert!(!conditions.is_empty(), "{search:?}");
                conditions.iter().for_each(|it| verify_condition(it, row));
            }
        }
    }
}

fn verify_condition(condition: &Condition, row: &[Cell]) {
    let value = |operand: &Operand| {
        let (value, cells) = match operand {
            Operand::Column(cell) => (vec![cell.value.clone()], std::slice::from_ref(cell)),
            Operand::Value { value, columns } => (vec![value.clone()], &columns[..]),
            Operand::List(items) => (items.clone(), &[][..]),
        };
        // A row shows a time in a text as an offset, whereas a comparison of two texts shows them as they are.
        let is_in_row = |cell: &Cell| {
            row.iter().any(|stored| match (&stored.value, &cell.value) {
                (Datum::Micros(_), Datum::Literal(text)) => {
                    stored.column == cell.column && text.starts_with('\'')
                }
                _ => stored == cell,
            })
        };
        assert!(cells.iter().all(is_in_row), "{condition:?}");
        value
    };
    let left = value(&condition.left).remove(0);
    let right = condition.right.as_ref().map_or_else(Vec::new, value);
    let literal = |text: &str| Datum::Literal(text.to_owned());
    let has_null = left == literal("NULL") || right.contains(&literal("NULL"));
    let order = || match (&left, &right[0]) {
        (Datum::Micros(a), Datum::Micros(b)) => a.cmp(b),
        (Datum::Literal(a), Datum::Literal(b)) => match (a.parse::<f64>(), b.parse()) {
            (Ok(a), Ok(b)) => a.total_cmp(&b),
            _ => a.cmp(b),
        },
        // Only a time that is far from the run is a literal, and the tests have those only in the future.
        (Datum::Literal(_), Datum::Micros(_)) => Ordering::Greater,
        (Datum::Micros(_), Datum::Literal(_)) => Ordering::Less,
    };
    let is_true = match condition.operator.as_deref() {
        Some("IS NULL") => has_null,
        Some("IS NOT NULL") => !has_null,
        _ if condition.is_null => !has_null,
        None | Some("IS TRUE") => left == literal("true"),
        Some("IS FALSE") => left == literal("false"),
        Some("IN") => right.contains(&left),
        Some("NOT IN") => !right.contains(&left),
        Some("=") => has_null || order() == Ordering::Equal,
        Some("<>") => has_null || order().is_ne(),
        Some("<") => has_null || order().is_lt(),
        Some("<=") => has_null || order().is_le(),
        Some(">") => has_null || order().is_gt(),
        Some(">=") => has_null || order().is_ge(),
        Some(other) => panic!("add the operator `{other}` to this test"),
    };
    assert!(!is_true, "{condition:?}");
}

const HANDLED: &str = "job {n} handled";

/// Runs the series without a fault, and asserts that it loses a job.
fn losing(check: Check) -> Report {
    let report = check.first_series().run();
    report.assert_says("violated: no job is lost");
    report
}

#[test]
fn a_takeover_shows_the_heartbeat_that_was_too_old() {
    async fn main(process: Process, name: &str) -> Outcome {
        const RELEASE: &str = "UPDATE job SET owner = NULL WHERE owner IN \
            (SELECT name FROM heartbeat WHERE seen < now() - interval '30 seconds')";
        let db = &mut Connection::open(&process).await?;
        let beat = format!(
            "INSERT INTO heartbeat VALUES ('{name}', now()) ON CONFLICT (name) DO UPDATE SET seen = now()"
        );
        let take = claim(&format!("owner = '{name}'"), "owner IS NULL", 1);
        loop {
            run(db, &beat).await?;
            run(db, RELEASE).await?;
            for job in ids(db, &take, &[]).await? {
                finish(&process, db, job).await?;
            }
            sleep(&process, 5.0).await;
        }
    }
    queue_with("CREATE TABLE heartbeat (name text PRIMARY KEY, seen timestamptz)")
        .process("left", 1, |process| main(process, "left"))
        .process("right", 1, |process| main(process, "right"))
        .at_most_once(HANDLED)
        .sweep(Delay)
        .run()
        .assert_fails("none: no violation; delay: violated: at most once")
        .assert_says("SQL: UPDATE job SET owner = NULL WHERE owner IN")
        .assert_says("examines heartbeat (name = ")
        .assert_says("only because the clock had advanced")
        .assert_omits("Check then");
}

#[test]
fn a_worker_that_waits_for_its_own_advisory_lock_says_so() {
    async fn main(process: Process) -> Outcome {
        let first = &mut Connection::open(&process).await?;
        let second = &mut Connection::open(&process).await?;
        while !run(first, "SELECT id FROM job").await? {
            sleep(&process, 5.0).await;
        }
        run(first, "SELECT pg_advisory_lock(42)").await?;
        run(second, "SELECT pg_advisory_lock(42)").await.map(drop)
    }
    let idler = Poller::new("SELECT 1 WHERE false");
    losing(idler.add_to(queue().process("scheduler", 1, main), 1))
        .assert_says("connection 1 has had the advisory lock 42 since")
        .assert_says("connection 2 has waited since")
        .assert_says("for a lock (advisory 42), blocked by its own connection 1");
}

#[test]
fn a_job_that_was_merged_into_a_running_one_follows_that_row() {
    async fn main(process: Process) -> Outcome {
        const CLAIM: &str = "UPDATE job SET is_taken = true WHERE NOT is_taken RETURNING id, items";
        let db = &mut Connection::open(&process).await?;
        loop {
            for row in db.execute(CLAIM, &[]).await?.rows {
                sleep(&process, 5.0).await;
                for item in row.get::<String>(1).split(' ') {
                    report_handled(&process, item.parse().unwrap());
                }
                run(db, "DELETE FROM job WHERE id = 1").await?;
            }
            sleep(&process, 1.0).await;
        }
    }
    let setup = "CREATE TABLE job (id int PRIMARY KEY, items text, is_taken bool DEFAULT false)";
    let enqueue = "INSERT INTO job VALUES (1, '{n}') \
        ON CONFLICT (id) DO UPDATE SET items = job.items || ' ' || excluded.items";
    losing(Check::new(setup, enqueue).workers(main))
        .assert_says("updates job (id = 1): items '")
        .assert_says("deletes job (id = 1)")
        .assert_says("was inserted for job");
}

#[test]
fn a_secret_from_the_last_polls_is_masked() {
    const TOKEN: &str = "q7Zr2Lm9Xv4Kp8Tn3Wb6";
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        let start = process.monotonic_clock();
        loop {
            if (process.monotonic_clock() - start).as_secs() > 12 * 3_600 {
                db.execute("SELECT id FROM job WHERE session_token = $1", &[&TOKEN])
                    .await?;
            }
            run(db, "SELECT id FROM job WHERE attempts > 0").await?;
            sleep(&process, 600.0).await;
        }
    }
    losing(queue_with("ALTER TABLE job ADD session_token text").workers(main))
        .assert_says("WHERE session_token = $1");
    assert_ne!(mask(TOKEN), TOKEN);
}

#[test]
fn a_lock_ends_with_its_statement_only_outside_a_transaction() {
    const CLAIM: &str = "SELECT id FROM job ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED";
    const REMARK: &str = "no transaction is open";
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            run(db, "BEGIN").await?;
            for job in ids(db, CLAIM, &[]).await? {
                report_handled(&process, job);
                sleep(&process, 1.0).await;
                run(db, &format!("DELETE FROM job WHERE id = {job}")).await?;
            }
            run(db, "COMMIT").await?;
            sleep(&process, 5.0).await;
        }
    }
    let crashed = queue()
        .workers(main)
        .at_most_once(HANDLED)
        .sweep(Crash)
        .run();
    crashed.assert_says("FAULT: crashes").assert_omits(REMARK);
    let unlocked = Poller::new(CLAIM).check().first_series().run();
    unlocked.assert_says(REMARK);
}

#[test]
fn a_claim_that_is_rolled_back_has_searched_the_table() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            run(db, "BEGIN").await?;
            run(db, &claim("attempts = 1", "attempts = 0", 1)).await?;
            run(db, "ROLLBACK").await?;
            sleep(&process, 600.0).await;
        }
    }
    losing(queue().process("worker", 1, main))
        .assert_says("the worker received the row")
        .assert_omits("No worker has searched");
}

#[test]
fn a_claim_of_another_key_has_searched_the_table() {
    let worker = Poller {
        maintenance: &["UPDATE job SET attempts = 0 WHERE id = 1000"],
        idle: Idle::Sleep(600.0),
        ..Poller::new("SELECT 1 WHERE false")
    };
    losing(worker.add_to(queue_with("INSERT INTO job (id) VALUES (1000)"), 1))
        .assert_says("false: id (1) = 1000")
        .assert_omits("No worker has searched");
}

#[test]
fn a_race_for_a_job_that_was_put_off_is_no_expired_lease() {
    const DEFER: &str =
        "UPDATE job SET attempts = 1, due = now() + interval '10 seconds' WHERE attempts = 0";
    const DUE: &str =
        "SELECT id FROM job WHERE attempts = 1 AND owner IS NULL AND due <= now() LIMIT 1";
    // The worker that puts the job off is the slower one, so the other is the first to write it afterward.
    async fn main(process: Process, defers: bool) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            if defers && run(db, "SELECT 1 FROM job WHERE attempts = 0").await? {
                run(db, DEFER).await?;
            }
            for job in ids(db, DUE, &[]).await? {
                sleep(&process, if defers { 20.0 } else { 10.0 }).await;
                db.execute("UPDATE job SET owner = 'taken' WHERE id = $1", &[&job])
                    .await?;
                report_handled(&process, job);
            }
            sleep(&process, 5.0).await;
        }
    }
    queue()
        .process("slow", 1, |process| main(process, true))
        .process("fast", 1, |process| main(process, false))
        .first_series()
        .run()
        .assert_omits("Expired lease")
        .assert_says("Check then act");
}

#[test]
fn an_end_condition_of_programs_that_exit_is_no_lost_job() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        let next = ids(db, "SELECT n FROM counter", &[]).await?[0] + 1;
        sleep(&process, 1.0).await;
        db.execute("UPDATE counter SET n = $1", &[&next])
            .await
            .map(drop)
    }
    let property = toml::toml! {
        name = "both count"
        sql = "SELECT n FROM counter WHERE n <> 2"
    };
    Check::new(
        "CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)",
        "",
    )
    .without("enqueue")
    .without("handled")
    .workers(main)
    .with("at_end", vec![property])
    .first_series()
    .run()
    .assert_fails("none: violated: both count")
    .assert_says("Lost update")
    .assert_omits("Why nothing took it");
}

#[test]
fn a_condition_shows_texts_as_texts_and_a_negated_null_as_a_comparison() {
    let setup = r#"ALTER TABLE job ADD done bool, ADD stamp text DEFAULT to_char(now(), 'YYYY-MM-DD"T"HH24:MI:SS')"#;
    let worker = Poller {
        maintenance: &["SELECT id FROM job WHERE NOT done"],
        idle: Idle::Sleep(600.0),
        ..Poller::new("SELECT id FROM job WHERE stamp = to_char(created, 'YYYY-MM-DD HH24:MI:SS')")
    };
    losing(worker.add_to(queue_with(setup), 1))
        .assert_says("false: stamp ('")
        .assert_says("NULL: done (NULL) = false");
}

#[test]
fn a_statement_is_run_again_with_the_settings_of_its_session() {
    async fn main(process: Process, schema: &str) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        run(db, &format!("SET search_path = {schema}")).await?;
        run(db, "SELECT id FROM job").await?;
        Poller::new("SELECT 1 WHERE false")
            .main(process.clone())
            .await
    }
    let check = |schema: &'static str| {
        let queue = queue_with("CREATE SCHEMA old; CREATE TABLE old.job (id int PRIMARY KEY)");
        losing(queue.process("worker", 1, move |process| main(process, schema)))
    };
    check("public").assert_says("would match now");
    check("old").assert_omits("would match now");
}

#[test]
fn a_poll_on_an_old_snapshot_still_runs() {
    let worker = Poller {
        startup: &["BEGIN ISOLATION LEVEL REPEATABLE READ"],
        idle: Idle::Sleep(600.0),
        ..Poller::new("SELECT id FROM job")
    };
    losing(worker.add_to(queue(), 1))
        .assert_says("the snapshot of the transaction is older")
        .assert_omits("has not run since");
}

/// Returns the report on a worker that sends these statements every ten minutes, and so never takes a job.
fn story_of_polls(setup: &str, statements: &'static [&'static str]) -> Report {
    let worker = Poller {
        maintenance: statements,
        idle: Idle::Sleep(600.0),
        ..Poller::new("SELECT 1 WHERE false")
    };
    losing(worker.add_to(queue_with(setup), 1))
}

#[test]
fn a_condition_has_the_values_that_its_functions_have_returned() {
    const SETUP: &str = "
        CREATE FUNCTION job_now() RETURNS timestamptz LANGUAGE sql STABLE AS 'SELECT now()';
        CREATE FUNCTION limit_of(n int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN n + 7; END'";
    const POLLS: &[&str] = &[
        "SELECT id FROM job WHERE due > job_now() + interval '1 day'",
        "SELECT id FROM job WHERE created > clock_timestamp() + interval '1 day'",
        "SELECT id FROM job WHERE attempts > limit_of(attempts)",
    ];
    story_of_polls(SETUP, POLLS)
        .assert_says("false: due (+0 s) > +24 h")
        .assert_says("false: created (+0 s) > +24 h")
        .assert_says("false: attempts (0) > 7 (computed from attempts = 0)")
        .assert_omits("depend on more than the row");
}

#[test]
fn a_story_follows_the_statements_inside_a_stored_function() {
    const SETUP: &str = "CREATE FUNCTION take() RETURNS void LANGUAGE plpgsql AS
        'BEGIN UPDATE job SET attempts = 1 WHERE attempts = 0; END'";
    story_of_polls(SETUP, &["SELECT take()"])
        .assert_says("attempts 0 → 1 (in the function take")
        .assert_says("UPDATE job SET attempts = 1 WHERE attempts = 0")
        .assert_says("false: attempts (1) = 0");
}

#[test]
fn a_lateral_subquery_supplies_rows_and_a_correlated_one_only_tests_them() {
    const POLL: &[&str] = &["SELECT next.id FROM lane, LATERAL \
        (SELECT id FROM job WHERE attempts > lane.floor LIMIT 1) next \
        UNION ALL SELECT floor FROM lane WHERE (SELECT count(*) FROM job WHERE id < -lane.floor) > 0"];
    let setup = "CREATE TABLE lane (floor int); INSERT INTO lane VALUES (5)";
    story_of_polls(setup, POLL)
        .assert_says("false: attempts (0) > 5")
        .assert_omits("< -5");
}

#[test]
fn a_prepared_statement_is_shown_and_run_again_with_its_text() {
    let worker = Poller {
        startup: &["PREPARE take AS SELECT id FROM job", "EXECUTE take"],
        idle: Idle::Sleep(600.0),
        ..Poller::new("SELECT 1 WHERE false")
    };
    losing(worker.add_to(queue(), 1))
        .assert_says("EXECUTE take, which runs SELECT id FROM job would match now");
}

#[test]
fn an_update_by_id_neither_would_match_nor_precedes_the_claim() {
    async fn main(process: Process) -> Outcome {
        const COUNT: &str = "UPDATE job SET attempts = attempts + 1 WHERE id = $1";
        let db = &mut Connection::open(&process).await?;
        loop {
            run(db, "DELETE FROM job WHERE id = 1000").await?;
            let jobs = ids(db, &claim("owner = 'me'", "owner IS NULL", 1), &[]).await?;
            for job in &jobs {
                db.execute(COUNT, &[job]).await?;
            }
            if jobs.is_empty() {
                sleep(&process, 600.0).await;
            }
        }
    }
    let report = losing(queue().process("worker", 1, main));
    report.assert_omits("would match now");
    let (_, searches) = report.text().split_once("Why nothing took it").unwrap();
    assert!(searches.find("SET owner").unwrap() < searches.find("id = 1000").unwrap());
}

#[test]
fn a_commit_directly_before_a_crash_is_stated() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            run(db, "BEGIN").await?;
            let jobs = ids(db, &claim("attempts = 1", "attempts = 0", 1), &[]).await?;
            run(db, "COMMIT").await?;
            for job in jobs {
                finish(&process, db, job).await?;
            }
            sleep(&process, 600.0).await;
        }
    }
    let report = queue().workers(main).sweep(Crash).run();
    report.assert_says("FAULT: crashes");
    let claim = report
        .text()
        .lines()
        .find(|it| it.contains("attempts 0 → 1"));
    assert!(claim.unwrap().ends_with("; commits"));
}

#[test]
fn a_lease_expires_although_the_delayed_worker_loads_its_job_with_a_limit() {
    async fn main(process: Process) -> Outcome {
        let take = lease("30 seconds", 1);
        let db = &mut Connection::open(&process).await?;
        loop {
            for job in ids(db, &take, &[]).await? {
                sleep(&process, 1.0).await;
                ids(db, "SELECT id FROM job WHERE id = $1 LIMIT 1", &[&job]).await?;
                report_handled(&process, job);
                ids(db, "UPDATE job SET due = NULL WHERE id = $1", &[&job]).await?;
            }
            sleep(&process, 5.0).await;
        }
    }
    queue()
        .workers(main)
        .at_most_once(HANDLED)
        .sweep(Delay)
        .run()
        .assert_says("only because the clock had advanced")
        .assert_omits("Check then");
}

#[test]
fn a_write_that_was_undone_is_not_said_to_commit() {
    const POLL: &[&str] = &[
        "BEGIN",
        "SAVEPOINT attempt",
        "UPDATE job SET attempts = 1",
        "ROLLBACK TO SAVEPOINT attempt",
        "COMMIT",
    ];
    story_of_polls("", POLL)
        .assert_says("(NOT COMMITTED)")
        .assert_says(" commits")
        .assert_omits("(NOT COMMITTED); commits");
}

#[test]
fn the_constants_of_an_execute_tell_two_statements_apart() {
    let worker = Poller {
        startup: &["PREPARE find (text) AS SELECT id FROM job WHERE owner = $1"],
        maintenance: &["EXECUTE find('done')", "EXECUTE find('failed')"],
        idle: Idle::Sleep(600.0),
        ..Poller::new("SELECT 1 WHERE false")
    };
    losing(worker.add_to(queue(), 1))
        .assert_says("EXECUTE find('done')")
        .assert_says("EXECUTE find('failed')");
}

#[test]
fn a_time_in_a_prepared_statement_is_relative_to_the_job() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        let rows = db
            .execute("SELECT (now() - interval '1 day')::text", &[])
            .await?
            .rows;
        let time: String = rows[0].get(0);
        run(
            db,
            &format!("PREPARE old AS SELECT id FROM job WHERE due = '{time}'"),
        )
        .await?;
        loop {
            run(db, "EXECUTE old").await?;
            sleep(&process, 600.0).await;
        }
    }
    losing(queue().process("worker", 1, main))
        .assert_says("which runs SELECT id FROM job WHERE due = <-");
}
