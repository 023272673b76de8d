//! Tests of searches on several threads, through the public API.

use std::collections::HashSet;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};

use rowlock_embedded::{Explorer, Limits, Session, Threads, Verdict, Worker};
use rowlock_pipeline::run::{CaseOutcome, ExploreOptions, Scenario, Source, check_case};

const QUEUE: &str = r#"
title = "Workers claim jobs"
databases = ["postgres", "mysql"]
isolation = ["read committed"]
setup = "CREATE TABLE job (id int PRIMARY KEY, runs int); INSERT INTO job VALUES (1, 0)"
bounds = { crashes = 1, preemptions = 1 }

[[process]]
name = "worker"
count = 2
step = [
    { name = "find", sql = "SELECT id FROM job WHERE runs = 0" },
    { name = "run", when = "find.rows > 0", sql = "UPDATE job SET runs = runs + 1 WHERE GUARD" },
    { name = "unused", when = "find.rows > 1", sql = "SELECT 1" },
]

[[never]]
name = "a job runs once"
sql = "SELECT id FROM job WHERE runs > 1"

[[sometimes]]
name = "a job runs"
sql = "SELECT id FROM job WHERE runs = 1"
"#;

#[test]
fn verdicts_and_notes_do_not_depend_on_the_threads() {
    for (guard, holds) in [("runs = 0", true), ("id = 1", false)] {
        let source = Source::new("queue.toml", QUEUE.replace("GUARD", guard));
        let scenario = Scenario::parse(source).unwrap();
        for case in &scenario.cases {
            let check = |count| {
                let options = ExploreOptions {
                    threads: Threads::new(count).after_states(0),
                    ..ExploreOptions::default()
                };
                let keep_going = &mut |_: &_| ControlFlow::Continue(());
                match check_case(&scenario, case, &options, keep_going) {
                    CaseOutcome::Done(found, notes) => (found.verdict, found.scope, notes),
                    other => panic!("{other:?}"),
                }
            };
            let one = check(1);
            assert_eq!(one.0 == Verdict::Holds, holds, "{}", one.0);
            assert_eq!(one, check(3));
        }
    }
}

/// Returns an explorer whose processes run `sql` once.
fn running(sql: &'static str) -> Explorer {
    let main = move |mut worker: Worker| async move { worker.session().execute(sql, &[]).await };
    let explorer = Explorer::new(rowlock_embedded::postgres()).process("worker", main);
    explorer.count(2).allow_no_contention()
}

const ENDLESS: &str = "DO $$ BEGIN LOOP NULL; END LOOP; END $$";

#[test]
fn the_time_limit_stops_the_statements_of_all_threads() {
    let explorer = Threads::new(2)
        .after_states(0)
        .explorer(|| running(ENDLESS));
    let limits = Limits {
        time_ms: 100,
        ..Limits::default()
    };
    let verdict = explorer.limits(limits).run().unwrap().verdict;
    assert_eq!(verdict, Verdict::stopped("time limit of 100ms"));
}

#[test]
fn the_progress_callback_stops_all_threads() {
    let explorer = Threads::new(2)
        .after_states(0)
        .explorer(|| running(ENDLESS));
    let stop = &mut |_: &_| ControlFlow::Break("enough".to_owned());
    let verdict = explorer.run_with(stop).unwrap().verdict;
    assert_eq!(verdict, Verdict::stopped("enough"));
}

#[test]
fn a_small_search_stays_on_the_calling_thread() {
    let builders = |threads: Threads| {
        let seen = Arc::new(Mutex::new(HashSet::new()));
        let record = Arc::clone(&seen);
        let explorer = threads.explorer(move || {
            record.lock().unwrap().insert(std::thread::current().id());
            running("SELECT 1")
        });
        assert_eq!(explorer.run().unwrap().verdict, Verdict::Holds);
        seen.lock().unwrap().len()
    };
    assert_eq!(builders(Threads::new(2)), 1);
    assert!(builders(Threads::new(2).after_states(0)) > 2);
}
