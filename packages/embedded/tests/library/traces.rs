//! Tests the traces that HTML reports are made from.

use std::fs;
use std::ops::ControlFlow;

use rowlock_embedded::{
    BoxedEngine, Choice, Control, Exploration, Guarantee, Random, Session, Verdict, Verify,
    Violation,
};
use rowlock_engine::database::{Progress, Request, ServerEvent};
use rowlock_engine::setup;
use rowlock_model::inspection::{DependencyKind, ServerState, Trace, VersionStatus};
use rowlock_pipeline::run::{
    CaseOutcome, ExploreOptions, Scenario, SearchMode, Source, check_case, schedule_file,
};
use rowlock_scenarios::replay::{ReplaySource, replay_with_trace};
use rowlock_sim::harness::SimHarness;

use super::{broken, panic_text};

const LOST_UPDATE: &str = "
title = 'lost update'
databases = ['postgres', 'mysql']
isolation = ['read committed']
setup = '''
CREATE TABLE account (id int PRIMARY KEY, balance int);
INSERT INTO account VALUES (1, 100), (2, 7);
'''
at_end = [{ name = 'both count', sql = 'SELECT id FROM account WHERE balance = 110' }]

[[process]]
name = 'teller'
count = 2
step = [
  { sql = 'BEGIN' },
  { name = 'read', sql = 'SELECT balance FROM account WHERE id = 1' },
  { sql = 'UPDATE account SET balance = :read.balance + 10 WHERE id = 1' },
  { sql = 'COMMIT' },
]
";

/// Each process reads one table and writes the other. The rows of all tables are equal.
const WRITE_SKEW: &str = "
title = 'write skew'
databases = ['postgres']
isolation = ['repeatable read']
guarantees = ['serializable']
setup = '''
CREATE TABLE audit (id int PRIMARY KEY, n int);
CREATE TABLE checking (id int PRIMARY KEY, n int);
CREATE TABLE fee (id int PRIMARY KEY, n int);
CREATE TABLE saving (id int PRIMARY KEY, n int);
CREATE TABLE spare (id int PRIMARY KEY, n int);
INSERT INTO audit VALUES (1, 5);
INSERT INTO checking VALUES (1, 5);
INSERT INTO fee VALUES (1, 5);
INSERT INTO saving VALUES (1, 5);
'''

[[process]]
name = 'a'
step = [
  { sql = 'SELECT n FROM fee' },
  { sql = 'BEGIN' },
  { sql = 'SELECT n FROM saving' },
  { sql = 'UPDATE checking SET n = 0' },
  { sql = 'COMMIT' },
]

[[process]]
name = 'b'
step = [
  { sql = 'BEGIN' },
  { sql = 'SELECT n FROM checking' },
  { sql = 'UPDATE saving SET n = 0' },
  { sql = 'COMMIT' },
]
";

/// The sweep deadlocks only if it scans the index on `due`.
const SWEEP: &str = include_str!("sweep.toml");

/// Two single statements lock two rows in opposite order, so a deadlock needs a preemption.
const PREEMPTED: &str = "
title = 'opposite orders'
databases = ['postgres']
guarantees = ['no deadlock']
setup = 'CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2)'
process = [
  { name = 'up', step = [{ sql = 'SELECT id FROM t ORDER BY id FOR UPDATE' }] },
  { name = 'down', step = [{ sql = 'SELECT id FROM t ORDER BY id DESC FOR UPDATE' }] },
]
";

fn parse(text: &str) -> Scenario {
    Scenario::parse(Source::new("test.toml", text)).expect("the scenario is valid")
}

fn explore(scenario: &Scenario, case: usize, options: &ExploreOptions) -> Exploration {
    let mut keep_going = |_: &_| ControlFlow::Continue(());
    match check_case(scenario, &scenario.cases[case], options, &mut keep_going) {
        CaseOutcome::Done(exploration, _) => exploration,
        other => panic!("{other:?}"),
    }
}

fn recording() -> ExploreOptions {
    ExploreOptions {
        record_traces: true,
        ..ExploreOptions::default()
    }
}

/// Removes the trace from a counterexample, and checks that it has a state for every step.
fn take_trace(violation: &mut Violation) -> Trace {
    let trace = violation.trace.take().expect("a trace");
    assert_eq!(trace.states.len(), violation.schedule.events.len() + 1);
    *trace
}

fn counterexample(exploration: &mut Exploration) -> &mut Violation {
    match &mut exploration.verdict {
        Verdict::Violated(violation) => violation,
        other => panic!("{other}"),
    }
}

/// Returns the edges of the cycle as `from kind to: object`, sorted.
fn cycle(trace: &Trace) -> Vec<String> {
    let edges = trace.cycle.iter().map(|edge| {
        let kind = match edge.kind {
            DependencyKind::WriteWrite => "ww",
            DependencyKind::WriteRead => "wr",
            DependencyKind::ReadWrite => "rw",
        };
        format!("{} {kind} {}: {}", edge.from, edge.to, edge.object)
    });
    let mut edges: Vec<String> = edges.collect();
    edges.sort();
    edges
}

/// Returns the committed rows of the first table.
fn committed_rows(state: &ServerState) -> Vec<Vec<Option<String>>> {
    let versions = state.tables[0].versions.iter();
    let committed =
        versions.filter(|v| matches!(v.status, VersionStatus::Live | VersionStatus::Deleting));
    committed.map(|version| version.values.clone()).collect()
}

#[test]
fn states_agree_with_a_direct_run_on_the_engine() {
    let scenario = parse(LOST_UPDATE);
    let engines: [BoxedEngine; 2] = [
        Box::new(rowlock_embedded::postgres()),
        Box::new(rowlock_embedded::mysql()),
    ];
    for (number, mut db) in engines.into_iter().enumerate() {
        let case = &scenario.cases[number];
        let mut exploration = explore(&scenario, number, &recording());
        let violation = counterexample(&mut exploration);
        let trace = take_trace(violation);
        let script = case.setup.as_ref().unwrap().text.to_string();
        setup::run(&mut db, &script, &[]).unwrap();
        db.enable_system_views();
        let labels = ["teller-1", "teller-2"];
        let sessions = labels.map(|l| (db.connect_client(Some(case.isolation), l), l.to_owned()));
        assert_eq!(trace.sessions, sessions);
        assert_eq!(trace.states[0], db.inspect());
        let all_rows = db.prepare("SELECT id, balance FROM account ORDER BY id");
        for (event, state) in violation.schedule.events.iter().zip(&trace.states[1..]) {
            let (session, _) = *sessions.iter().find(|(_, l)| **l == *event.actor).unwrap();
            let progress = match (&event.statement, event.choice) {
                (Some(statement), _) => {
                    let args = statement.args.as_slice().into();
                    let request = Request::Exec(db.prepare(&statement.sql), args);
                    db.submit(session, &request)
                }
                (None, Choice::Resume(_)) => db.apply_event(ServerEvent::Resume(session)),
                _ => panic!("unexpected event {event:?}"),
            };
            assert_eq!(*state, db.inspect(), "after {event:?}");
            let is_waiting = state.waits.iter().any(|wait| wait.waiter == session);
            assert_eq!(is_waiting, progress == Progress::Blocked);
            let rows = db.query(all_rows, &[]).unwrap();
            let rows = rows
                .iter()
                .map(|row| row.iter().map(|v| Some(v.to_string())));
            let rows: Vec<Vec<_>> = rows.map(Iterator::collect).collect();
            assert_eq!(committed_rows(state), rows, "after {event:?}");
        }
    }
}

#[test]
fn every_search_mode_records_without_changing_its_result() {
    let scenario = parse(LOST_UPDATE);
    let modes: [fn(&mut ExploreOptions); 3] = [
        |_| {},
        |options| options.search = SearchMode::Random(Random::default()),
        |options| options.guarantees = vec![Guarantee::NoGSingle],
    ];
    for mode in modes {
        let mut options = ExploreOptions::default();
        mode(&mut options);
        let mut plain = explore(&scenario, 0, &options);
        options.record_traces = true;
        let mut recorded = explore(&scenario, 0, &options);
        let trace = take_trace(counterexample(&mut recorded));
        // Only a recorded run tells on which events its violation depends.
        let relevant = &counterexample(&mut recorded).relevant_events;
        assert!(relevant.len() >= 4, "{relevant:?}");
        counterexample(&mut plain)
            .relevant_events
            .clone_from(relevant);
        counterexample(&mut plain).blame = counterexample(&mut recorded).blame.clone();
        assert_eq!(recorded, plain);
        let expected = [
            "teller-1 rw teller-2: account (id = 1)",
            "teller-2 ww teller-1: account (id = 1)",
        ];
        assert_eq!(cycle(&trace), expected);
    }
}

#[test]
fn write_skew_names_its_tables_and_omits_the_untouched_ones() {
    let mut exploration = explore(&parse(WRITE_SKEW), 0, &recording());
    let trace = take_trace(counterexample(&mut exploration));
    assert_eq!(
        cycle(&trace),
        ["a rw b: saving (id = 1)", "b rw a: checking (id = 1)"]
    );
    for state in &trace.states {
        let mut names: Vec<&str> = state.tables.iter().map(|table| &*table.name).collect();
        names.sort_unstable();
        assert_eq!(names, ["checking", "fee", "saving"]);
    }
}

#[test]
fn deadlocks_show_their_waits_under_another_plan_and_with_preemption() {
    let mut warned = explore(&parse(SWEEP), 0, &recording());
    assert_eq!(warned.verdict, Verdict::Holds);
    let mut preempted = explore(&parse(PREEMPTED), 0, &recording());
    assert_eq!(counterexample(&mut preempted).schedule.preemptions(), 1);
    for violation in [
        &mut warned.plans.warnings[0],
        counterexample(&mut preempted),
    ] {
        let trace = take_trace(violation);
        let [.., before_victim, _] = &trace.states[..] else {
            panic!("too few states");
        };
        assert_eq!(before_victim.waits.len(), 2);
        assert!(trace.cycle.is_empty());
    }
    let mut plain = explore(&parse(SWEEP), 0, &ExploreOptions::default());
    let relevant = &warned.plans.warnings[0].relevant_events;
    plain.plans.warnings[0].relevant_events.clone_from(relevant);
    plain.plans.warnings[0].blame = warned.plans.warnings[0].blame.clone();
    assert_eq!(warned, plain);
}

#[test]
fn a_liveness_violation_has_a_trace() {
    let explorer = rowlock_embedded::Explorer::new(rowlock_embedded::postgres())
        .setup("CREATE TABLE flag (id int)")
        .steps("poller", (), |mut worker, ()| async move {
            let polled = worker.session().execute("SELECT id FROM flag", &[]).await;
            polled.map(|_| Control::Again(()))
        })
        .guarantee(Guarantee::CanFinish);
    let mut violation = explorer.record_traces().assert_violated("can finish");
    assert_eq!(take_trace(&mut violation).states[0].tables[0].name, "flag");
}

#[test]
fn a_replay_has_the_trace_of_its_counterexample() {
    for text in [LOST_UPDATE, PREEMPTED] {
        let scenario = parse(text);
        let mut exploration = explore(&scenario, 0, &recording());
        let violation = counterexample(&mut exploration);
        let file = schedule_file(&scenario, &scenario.cases[0], violation);
        let mut harness = SimHarness::new("simulated", rowlock_embedded::postgres);
        let (_, trace) = replay_with_trace(&mut harness, ReplaySource::File(&file), &[]).unwrap();
        let replayed = trace.unwrap();
        let explored = take_trace(violation);
        assert_eq!(replayed.states.len(), explored.states.len());
        assert_eq!(replayed.cycle, explored.cycle);
        // A replay also resumes the waiter of a deadlock victim, which the search stops before.
        let steps = violation.schedule.events.len();
        assert_eq!(replayed.states[..steps], explored.states[..steps]);
    }
}

#[test]
fn a_stale_read_in_autocommit_mode_is_a_cycle_between_sessions() {
    let mut exploration = broken().record_traces().run().unwrap();
    let expected = [
        "worker-1 rw worker-2: job (id = 1)",
        "worker-2 ww worker-1: job (id = 1)",
    ];
    let trace = take_trace(counterexample(&mut exploration));
    assert_eq!(cycle(&trace), expected);
}

#[test]
fn a_failing_test_writes_a_report_next_to_its_schedule() {
    let text = panic_text(|| {
        broken().assert_holds();
    });
    let (_, path) = text.split_once("HTML report: ").expect(&text);
    let path = path.lines().next().unwrap();
    assert!(text.contains(&path.replace(".html", ".schedule")), "{text}");
    let page = fs::read_to_string(path).unwrap();
    for part in ["a job runs once", "worker-2", "xmin"] {
        assert!(page.contains(part), "{part} is missing from {path}");
    }
    fs::remove_file(path).unwrap();
}
