//! Tests scenarios on the simulated PostgreSQL in which sessions are closed, lost and reopened.

use std::ops::ControlFlow;

use rowlock_explorer::Random;
use rowlock_model::schedule::Choice;
use rowlock_model::verdict::{Exploration, Verdict, Violation};
use rowlock_postgres::Postgres;
use rowlock_scenarios::{Scenario, Source};
use rowlock_sim::scenario::explorer;

const SETUP: &str = "
databases = ['postgres']
setup = '''
CREATE TABLE job (id INT PRIMARY KEY, n INT NOT NULL);
INSERT INTO job VALUES (1, 0);
'''
";

fn scenario(toml: &str) -> Scenario {
    let text = format!("title = 't'\n{SETUP}{toml}");
    Scenario::parse(Source::new("test.toml", text)).unwrap_or_else(|error| panic!("{error}"))
}

fn explore(toml: &str) -> Exploration {
    let scenario = scenario(toml);
    let explorer = explorer(&scenario.cases[0], Box::new(Postgres::new(0)), &|_| None);
    let explorer = explorer.expect("there is no actor");
    explorer.run().unwrap_or_else(|error| panic!("{error}"))
}

fn violation(exploration: Exploration) -> Violation {
    match exploration.verdict {
        Verdict::Violated(violation) => *violation,
        other => panic!(
            "expected a violation, found {other}: {:?}",
            exploration.counts
        ),
    }
}

fn steps(violation: &Violation) -> Vec<String> {
    let events = violation.schedule.events.iter();
    events
        .map(|event| {
            let step = event.step.as_deref().unwrap_or("-");
            let outcome = event.outcome.as_ref().map(ToString::to_string);
            format!("{} {step} {}", event.actor, outcome.unwrap_or_default())
        })
        .collect()
}

#[test]
fn a_closed_session_is_opened_again_and_its_locks_are_free() {
    let found = explore(
        "
[[process]]
name = 'p'
count = 2
step = [
    { name = 'lock', sql = 'SELECT pg_advisory_lock(1)' },
    { name = 'close', close = true },
    { name = 'add', sql = 'UPDATE job SET n = n + 1' },
]

[[at_end]]
name = 'both'
sql = 'SELECT n FROM job WHERE n <> 2'

[[at_end]]
name = 'free'
sql = \"SELECT 1 FROM pg_locks WHERE locktype = 'advisory'\"
",
    );
    assert_eq!(found.verdict, Verdict::Holds);
    assert!(found.counts.waits > 0, "{:?}", found.counts);
}

#[test]
fn a_lost_connection_is_retried_on_a_new_one() {
    let toml = "
bounds = { drops = 1 }
allow_no_contention = true

[[process]]
name = 'p'
step = [{ name = 'add', sql = 'UPDATE job SET n = n + 1', retry = ['connection-lost'] }]

[[never]]
name = 'once'
sql = 'SELECT n FROM job WHERE n > 1'
";
    let found = violation(explore(toml));
    assert_eq!(found.property, "once");
    assert_eq!(
        steps(&found),
        ["p add error 08006", "p add ", "p add 1 affected"]
    );
    assert!(matches!(
        found.schedule.events[0].choice,
        Choice::LoseConnection(..)
    ));
}

#[test]
fn a_client_that_stops_waiting_keeps_its_session() {
    let found = explore(
        "
bounds = { cancels = 1 }

[[process]]
name = 'holder'
step = [
    { sql = 'BEGIN' },
    { name = 'add', sql = 'UPDATE job SET n = n + 1' },
    { sql = 'COMMIT' },
]

[[process]]
name = 'impatient'
step = [
    { name = 'add', sql = 'UPDATE job SET n = n + 1', cancel = true },
    { name = 'again', when = \"add.class = 'cancelled-by-client'\", sql = 'UPDATE job SET n = n + 1' },
]

[[sometimes]]
name = 'both statements of the impatient take effect'
sql = 'SELECT n FROM job WHERE n = 3'
",
    );
    assert_eq!(found.verdict, Verdict::Holds);
}

#[test]
fn random_executions_and_replay_agree_with_the_search() {
    let toml = "
[[process]]
name = 'p'
count = 3
step = [
    { name = 'read', sql = 'SELECT n FROM job' },
    { name = 'write', sql = 'UPDATE job SET n = :read.n + 1' },
]

[[at_end]]
name = 'no update is lost'
sql = 'SELECT n FROM job WHERE n <> 3'
";
    let scenario = scenario(toml);
    let new = || explorer(&scenario.cases[0], Box::new(Postgres::new(0)), &|_| None).unwrap();
    let searched = violation(new().run().unwrap());
    let random = Random {
        seed: 3,
        executions: 100,
        ..Random::default()
    };
    let sampled = new().random(random, &mut |_| ControlFlow::Continue(()));
    let sampled = violation(sampled.unwrap());
    assert_eq!(sampled.property, searched.property);
    assert_eq!(
        sampled.schedule.events.len(),
        searched.schedule.events.len()
    );
    for found in [searched, sampled] {
        let replayed = new().replay(&found.schedule).unwrap();
        assert_eq!(replayed.schedule, found.schedule);
        assert_eq!(replayed.violation, Some((found.property, found.detail)));
    }
}

#[test]
fn a_function_that_runs_again_after_a_field_changes_type_is_unsupported() {
    let explore_with = |change: &str| {
        explore(&format!(
            "
[[process]]
name = 'request'
step = [
    {{ sql = '''CREATE FUNCTION peek() RETURNS int LANGUAGE plpgsql AS $$
        DECLARE r record; BEGIN SELECT * INTO r FROM job; RETURN r.n; END $$''' }},
    {{ sql = 'SELECT peek()' }},
    {{ sql = 'SELECT peek()' }},
]

[[process]]
name = 'migration'
step = [{{ sql = 'ALTER TABLE job {change}' }}]

[[at_end]]
name = 'the job is unchanged'
sql = 'SELECT n FROM job WHERE n <> 0'
"
        ))
    };
    let retyped = explore_with("ALTER n TYPE bigint").verdict;
    assert!(matches!(retyped, Verdict::Unsupported(_)), "{retyped}");
    assert_eq!(explore_with("ADD note text").verdict, Verdict::Holds);
}

/// Explores a process that polls until another one sets `n`, and then records whether it has had to wait. After each
/// futile poll it takes the step `wait`. It also stops polling once `limit` is true.
fn explore_poller(wait: &str, limit: &str) -> Exploration {
    explore(&format!(
        r#"
guarantees = ["no race"]

[[process]]
name = "setter"
step = [{{ sql = "UPDATE job SET n = 1 WHERE id = 1" }}]

[[process]]
name = "poller"
repeat = true
vars = {{ polls = 0 }}
until = "read.n == 1 or {limit}"
step = [
  {{ name = "read", sql = "SELECT n FROM job WHERE id = 1" }},
  {{ when = "read.n == 0", {wait} }},
  {{ when = "polls > 0 and (read.n == 1 or {limit})", sql = "INSERT INTO job VALUES (2, 0)" }},
]
"#
    ))
}

#[test]
fn a_finding_is_incomplete_if_a_long_serial_order_may_have_its_outcome() {
    let counts = r#"app = "waits", set = { polls = "polls + 1" }"#;
    assert_eq!(explore_poller(counts, "polls == 3").verdict, Verdict::Holds);
    let verdict = explore_poller(counts, "polls == 1100").verdict;
    assert!(matches!(verdict, Verdict::Incomplete(_)), "{verdict}");
    assert!(verdict.to_string().contains("`poller` takes too long"));
}

#[test]
fn a_finding_stands_if_the_process_of_an_unfinished_serial_order_repeats_its_state() {
    for wait in [r#"app = "waits""#, r#"sleep = "1s""#] {
        let found = explore_poller(&format!(r#"{wait}, set = {{ polls = "1" }}"#), "polls == 2");
        assert_eq!(found.violations().count(), 1, "{wait}: {}", found.verdict);
    }
}
