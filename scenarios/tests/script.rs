//! Tests for scripted processes: their next actions, their state and the property events that they
//! emit.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use rowlock_model::schedule::Statement;
use rowlock_model::{Column, DbError, Dialect, QueryResult, Value};
use rowlock_scenarios::monitor::{EventMonitor, MonitorResult};
use rowlock_scenarios::script::{Action, ActionResult, PropertyEvent, Script, ScriptState};
use rowlock_scenarios::{Case, Scenario, Source};

fn case(rest: &str) -> Case {
    let text = format!("title = 'x'\ndatabases = ['postgres']\n{rest}");
    let scenario = Scenario::parse(Source::new("x.toml", text));
    let scenario = scenario.unwrap_or_else(|error| panic!("{error}"));
    scenario
        .cases
        .into_iter()
        .next()
        .expect("the scenario should have a case")
}

fn script(case: &Case) -> Script {
    Script::for_process(&case.processes[0], Dialect::Postgres)
        .expect("the process should have steps")
}

/// Drives a scripted process. Reading the clock panics unless `clock` is set.
struct Driver {
    script: Script,
    state: ScriptState,
    clock: Option<i64>,
}

impl Driver {
    fn new(case: &Case) -> Driver {
        let script = script(case);
        let state = script.start();
        Driver {
            script,
            state,
            clock: None,
        }
    }

    fn next(&mut self) -> (String, Action) {
        let clock = self.clock;
        let now = || clock.expect("the script should not read the clock");
        let next = self.script.next(&mut self.state, &now);
        let next = next.expect("expressions should evaluate");
        (next.step.to_string(), next.action)
    }

    fn expect_send(&mut self) -> (String, String, Vec<Value>) {
        match self.next() {
            (step, Action::Send(Statement { sql, args, .. })) => (step, sql.to_string(), args),
            other => panic!("expected a statement, found {other:?}"),
        }
    }

    fn done(&mut self, result: ActionResult) -> Vec<PropertyEvent> {
        let events = self.script.complete(&mut self.state, &result, &|| 0);
        events.expect("expressions should evaluate")
    }
}

fn affected(n: u64) -> ActionResult {
    ActionResult::Exec(Ok(QueryResult {
        affected: n,
        ..QueryResult::tag("UPDATE")
    }))
}

fn tag(tag: &str) -> ActionResult {
    ActionResult::Exec(Ok(QueryResult::tag(tag)))
}

fn row(name: &str, value: impl Into<Value>) -> ActionResult {
    let column = Column {
        name: name.into(),
        type_name: "text".into(),
    };
    ActionResult::Exec(Ok(QueryResult {
        columns: [column].into(),
        rows: [[value.into()].into()].into(),
        affected: 1,
        ..QueryResult::tag("SELECT")
    }))
}

fn error(code: &str) -> ActionResult {
    ActionResult::Exec(Err(DbError::postgres(code, "no")))
}

const CLAIM: &str = r"
bounds = { rounds = 2 }
[[process]]
name = 'w'
vars = { tries = 0 }
[[process.step]]
sql = '''BEGIN'''
[[process.step]]
name = 'look'
sql = '''SELECT id FROM job'''
set = { tries = 'tries + 1' }
[[process.step]]
name = 'take'
when = 'look.rows > 0'
sql = '''UPDATE job SET owner = :process, tries = :tries WHERE id = :look.id'''
retry = ['serialization']
[[process.step]]
name = 'commit'
sql = '''COMMIT'''
[[never]]
name = 'once'
event = 'take.affected == 1'
per = 'look.id'
at_most = 1
";

#[test]
fn runs_bindings_and_conditions_to_completion() {
    let mut driver = Driver::new(&case(CLAIM));
    assert_eq!(driver.expect_send().0, "step1");
    driver.done(tag("BEGIN"));
    assert_eq!(driver.expect_send().0, "look");
    driver.done(row("id", 7));
    let (step, sql, args) = driver.expect_send();
    assert_eq!(step, "take");
    assert_eq!(sql, "UPDATE job SET owner = $1, tries = $2 WHERE id = $3");
    assert_eq!(args, ["w".into(), Value::Int(1), Value::Int(7)]);
    let events = driver.done(affected(1));
    assert_eq!(events.len(), 1);
    assert_eq!(events[0].per, Some(Value::Int(7)));
    assert_eq!(driver.expect_send().0, "commit");
    driver.done(tag("COMMIT"));
    assert_eq!(driver.next().1, Action::End);
    assert!(driver.state.has_ended());
}

#[test]
fn step_with_false_condition_is_skipped() {
    let mut driver = Driver::new(&case(CLAIM));
    driver.next();
    driver.done(tag("BEGIN"));
    driver.next();
    let column = Column {
        name: "id".into(),
        type_name: "int4".into(),
    };
    driver.done(ActionResult::Exec(Ok(QueryResult {
        columns: [column].into(),
        ..QueryResult::tag("SELECT")
    })));
    assert_eq!(driver.expect_send().0, "commit");
}

#[test]
fn retry_rolls_back_keeps_variables_and_counts_as_a_round() {
    let mut driver = Driver::new(&case(CLAIM));
    for round in 1..=2 {
        assert_eq!(driver.expect_send().0, "step1");
        driver.done(tag("BEGIN"));
        driver.next();
        driver.done(row("id", 7));
        assert_eq!(driver.expect_send().2[1], Value::Int(round));
        driver.done(error("40001"));
        if round == 1 {
            let (step, sql, _) = driver.expect_send();
            assert_eq!((&*step, &*sql), ("rollback", "ROLLBACK"));
            driver.done(tag("ROLLBACK"));
        }
    }
    // The bound on rounds is exhausted.
    assert_eq!(driver.next().1, Action::Stop);
}

#[test]
fn other_errors_stop_the_process() {
    let mut driver = Driver::new(&case(CLAIM));
    driver.next();
    driver.done(error("42601"));
    assert_eq!(driver.next().1, Action::Stop);
}

/// Dead values are cleared, so runs that differ only in them reach equal states.
#[test]
fn indistinguishable_states_are_equal() {
    let case = case(CLAIM);
    let after = |id: i32, n: u64| {
        let mut driver = Driver::new(&case);
        driver.next();
        driver.done(tag("BEGIN"));
        driver.next();
        driver.done(row("id", id));
        let between = driver.state.clone();
        driver.next();
        driver.done(affected(n));
        (between, driver.state)
    };
    let one = after(1, 1);
    let two = after(2, 0);
    assert_ne!(one.0, two.0);
    assert_eq!(one.1, two.1);
}

#[test]
fn a_lost_connection_is_opened_again_before_its_next_use() {
    let mut driver = Driver::new(&case(
        r"
bounds = { rounds = 2 }
[[process]]
name = 'w'
step = [{ sql = '''SELECT 1''', retry = ['connection-lost'] }]
",
    ));
    driver.next();
    driver.done(ActionResult::Exec(Err(DbError::connection_lost("gone"))));
    assert_eq!(driver.next().1, Action::Connect);
    driver.done(ActionResult::Connected(Ok(())));
    assert_eq!(driver.expect_send().1, "SELECT 1");
}

#[test]
fn rollback_to_savepoint_keeps_the_transaction_open() {
    let mut driver = Driver::new(&case(
        r"
bounds = { rounds = 2 }
[[process]]
name = 'w'
step = [
  { sql = '''BEGIN''' },
  { sql = '''ROLLBACK TO SAVEPOINT a''' },
  { sql = '''SELECT 1''', retry = ['other'] },
]
",
    ));
    driver.next();
    driver.done(tag("BEGIN"));
    driver.next();
    driver.done(tag("ROLLBACK"));
    driver.next();
    driver.done(error("XX000"));
    assert_eq!(driver.expect_send().0, "rollback");
}

#[test]
fn cancellations_are_bounded() {
    let case = case(
        r"
bounds = { cancels = 1 }
[[process]]
name = 'w'
step = [
  { name = 'lock', sql = '''SELECT 1''', cancel = true },
  { name = 'again', when = '''lock.class == 'cancelled-by-client' ''', sql = '''SELECT 2''', cancel = true },
]
",
    );
    let script = script(&case);
    let mut state = script.start();
    let now = || 0;
    assert!(script.next(&mut state, &now).expect("a value").cancel);
    script
        .complete(&mut state, &ActionResult::Cancelled, &now)
        .expect("a value");
    let next = script.next(&mut state, &now).expect("a value");
    assert_eq!((&*next.step, next.cancel), ("again", false));
}

#[test]
fn rounds_repeat_until_the_condition_holds() {
    let mut driver = Driver::new(&case(
        r"
[[process]]
name = 'w'
repeat = true
until = 'poll.n == 2'
step = [{ name = 'poll', sql = '''SELECT 1''' }]
",
    ));
    for n in [1, 3] {
        let before = driver.state.clone();
        assert_eq!(driver.expect_send().0, "poll");
        driver.done(row("n", n));
        driver.next();
        // The round is not counted if it is unbounded and never read.
        assert_eq!(driver.state, before);
    }
    driver.done(row("n", 2));
    assert_eq!(driver.next().1, Action::End);
}

#[test]
fn clock_is_read_only_when_referenced() {
    let mut driver = Driver::new(&case(
        r"
[[process]]
name = 'w'
step = [{ sql = '''SELECT 1''' }, { sql = '''SELECT :now''' }]
",
    ));
    driver.next();
    driver.done(row("n", 1));
    driver.clock = Some(5);
    assert_eq!(driver.expect_send().2, [Value::TimestampTz(5)]);
}

#[test]
fn incompatible_operands_are_an_error() {
    let case = case(
        r"
[[process]]
name = 'w'
step = [{ name = 'a', sql = '''SELECT 1''' }, { when = 'a.x > 3', sql = '''SELECT 2''' }]
",
    );
    let script = script(&case);
    let mut state = script.start();
    script
        .complete(&mut state, &row("x", "text"), &|| 0)
        .expect("a value");
    let error = script
        .next(&mut state, &|| 0)
        .expect_err("text is not a number");
    assert_eq!(error.message, "`text` and `3` cannot be compared");
}

#[test]
fn missing_column_is_an_error() {
    let case = case(
        r"
[[process]]
name = 'w'
step = [
  { name = 'a', sql = '''SELECT id FROM job''' },
  { sql = '''DELETE FROM job WHERE id = :a.idd''' },
]
",
    );
    let script = script(&case);
    let failure_of = |result: &ActionResult| {
        let done = script.complete(&mut script.start(), result, &|| 0);
        done.expect_err("the column should be missing").message
    };
    assert_eq!(
        failure_of(&row("id", 1)),
        "`a.idd` is read, but the step returns only `id`"
    );
    let changed = ActionResult::Exec(Ok(QueryResult {
        affected: 1,
        ..QueryResult::tag("UPDATE")
    }));
    assert_eq!(
        failure_of(&changed),
        "`a.idd` is read, but the step returns no columns because it has no RETURNING clause"
    );
    let mut state = script.start();
    let failed = script.complete(&mut state, &error("40001"), &|| 0);
    assert_eq!(
        failed,
        Ok(Vec::new()),
        "a failed step has no columns to check"
    );
}

fn property_event(per: Option<Value>, ends: bool) -> PropertyEvent {
    PropertyEvent {
        property: 0,
        ends,
        per,
        sql: None,
        args: Vec::new(),
    }
}

#[test]
fn monitors_count_per_value_and_saturate() {
    let monitors = EventMonitor::for_case(&case(CLAIM));
    let monitor = &monitors[0];
    let mut state = monitor.start();
    let observe = |state: &mut _, n: i64| {
        monitor.observe(state, 0, &property_event(Some(n.into()), false), None)
    };
    assert_eq!(observe(&mut state, 7), MonitorResult::Ok);
    assert_eq!(observe(&mut state, 8), MonitorResult::Ok);
    let twice = "happened twice for `7`, expected at most once";
    assert_eq!(
        observe(&mut state, 7),
        MonitorResult::Violated(twice.into())
    );
    let before = state.clone();
    assert_eq!(
        observe(&mut state, 7),
        MonitorResult::Violated(twice.into())
    );
    assert_eq!(state, before);
    // The state does not depend on the order in which the values arrived.
    let mut other = monitor.start();
    for n in [8, 7, 7] {
        observe(&mut other, n);
    }
    assert_eq!(state, other);
}

const CRITICAL_SECTION: &str = r"
[[process]]
name = 'w'
count = 3
step = [{ name = 'lock', sql = '''SELECT 1''' }, { name = 'free', sql = '''SELECT 2''' }]
[[never]]
name = 'one at a time'
event = 'lock.rows == 1'
until = 'free.ran'
at_most = 1
[[at_end]]
name = 'some lock'
event = 'lock.ran'
at_least = 2
[[sometimes]]
name = 'freed'
event = 'free.ran'
";

#[test]
fn states_are_equal_and_hash_alike_exactly_if_their_counts_are_equal() {
    let monitor = &EventMonitor::for_case(&case(CLAIM))[0];
    let values = [Value::Null, Value::Int(1), Value::text("1")];
    // Every sequence of four steps, each of which reports one of the values or nothing.
    let runs = Vec::from_iter((0..256_usize).map(|number| {
        let steps = [0, 2, 4, 6].map(|shift| number >> shift & 3);
        let mut state = monitor.start();
        for value in steps.iter().filter_map(|at| values.get(*at)) {
            let event = property_event(Some(value.clone()), false);
            monitor.observe(&mut state, 0, &event, None);
        }
        // The property allows one event for each value, so its counters stop at 2.
        let counts = [0, 1, 2].map(|at| steps.iter().filter(|it| **it == at).take(2).count());
        (counts, state)
    }));
    let hasher = RandomState::new();
    for (counts, state) in &runs {
        for (other_counts, other) in &runs {
            let hash_alike = hasher.hash_one(state) == hasher.hash_one(other);
            assert_eq!([state == other, hash_alike], [counts == other_counts; 2]);
        }
    }
}

#[test]
fn a_counter_keeps_the_first_of_two_values_that_look_alike() {
    let monitor = &EventMonitor::for_case(&case(CLAIM))[0];
    let [same, mixed] = [f64::NAN, -f64::NAN].map(|second| {
        let mut state = monitor.start();
        for number in [f64::NAN, second] {
            let event = property_event(Some(Value::Float(number)), false);
            monitor.observe(&mut state, 0, &event, None);
        }
        state
    });
    assert_eq!(same, mixed);
}

#[test]
fn the_states_of_a_long_run_share_their_entries() {
    let monitor = &EventMonitor::for_case(&case(CLAIM))[0];
    let names = Vec::from_iter((0..300).map(|job| Arc::<str>::from(format!("job {job}"))));
    let mut state = monitor.start();
    let mut kept = Vec::new();
    for name in &names {
        let event = property_event(Some(Value::Text(Arc::clone(name))), false);
        monitor.observe(&mut state, 0, &event, None);
        state.insert_key(name);
        kept.push(state.clone());
    }
    // Each name is in `names`, in one counter and in one key.
    assert_eq!(names.iter().map(Arc::strong_count).max(), Some(3));
}

#[test]
fn monitors_track_the_critical_section() {
    let monitors = EventMonitor::for_case(&case(CRITICAL_SECTION));
    let monitor = &monitors[0];
    let enter = property_event(None, false);
    let leave = property_event(None, true);
    let mut state = monitor.start();
    assert_eq!(
        monitor.observe(&mut state, 0, &enter, None),
        MonitorResult::Ok
    );
    assert_eq!(
        monitor.observe(&mut state, 0, &enter, None),
        MonitorResult::Ok
    );
    assert_eq!(
        monitor.observe(&mut state, 0, &leave, None),
        MonitorResult::Ok
    );
    assert_eq!(
        monitor.observe(&mut state, 1, &enter, None),
        MonitorResult::Ok
    );
    let both = "w-2 and w-3 are in the critical section at the same time, but the limit is 1";
    assert_eq!(
        monitor.observe(&mut state.clone(), 2, &enter, None),
        MonitorResult::Violated(both.into())
    );
    // A crash also leaves the critical section.
    monitor.leave(&mut state, 1);
    assert_eq!(
        monitor.observe(&mut state, 2, &enter, None),
        MonitorResult::Ok
    );
}

#[test]
fn monitors_check_at_end_and_sometimes() {
    let monitors = EventMonitor::for_case(&case(CRITICAL_SECTION));
    let end = &monitors[2];
    let once = &monitors[1];
    assert_eq!((&**end.name(), &**once.name()), ("some lock", "freed"));
    let mut state = end.start();
    let lock = PropertyEvent {
        property: end.property(),
        ..property_event(None, false)
    };
    let never = "never happened, expected at least twice";
    assert_eq!(end.at_end(&state), MonitorResult::Violated(never.into()));
    end.observe(&mut state, 0, &lock, None);
    let few = "happened once, expected at least 2 times";
    assert_eq!(end.at_end(&state), MonitorResult::Violated(few.into()));
    end.observe(&mut state, 1, &lock, None);
    assert_eq!(end.at_end(&state), MonitorResult::Ok);
    let freed = PropertyEvent {
        property: once.property(),
        ..property_event(None, false)
    };
    let mut state = once.start();
    assert_eq!(
        once.observe(&mut state, 0, &freed, None),
        MonitorResult::Happened
    );
}

#[test]
fn monitor_query_filters_events() {
    let case = case(
        r"
[[process]]
name = 'w'
step = [{ name = 'take', sql = '''SELECT 1''' }]
[[never]]
name = 'still mine'
event = 'take.ran'
sql = '''SELECT 1 FROM job WHERE id = :take.id AND owner <> :process'''
",
    );
    let monitors = EventMonitor::for_case(&case);
    let query = "SELECT 1 FROM job WHERE id = $1 AND owner <> $2";
    let mut driver = Driver::new(&case);
    driver.next();
    let events = driver.done(row("id", 7));
    assert_eq!(events[0].sql.as_deref(), Some(query));
    assert_eq!(events[0].args, [Value::Int(7), "w".into()]);
    let mut state = monitors[0].start();
    assert_eq!(
        monitors[0].observe(&mut state, 0, &events[0], Some(&[])),
        MonitorResult::Ok
    );
    let rows = [[Value::Int(1)].into()];
    let expected = "w: the query returned (1)";
    assert_eq!(
        monitors[0].observe(&mut state, 0, &events[0], Some(&rows)),
        MonitorResult::Violated(expected.into())
    );
    let values = events[0].values();
    assert_eq!(
        PropertyEvent::from_values(&values).as_ref(),
        Some(&events[0])
    );
}
