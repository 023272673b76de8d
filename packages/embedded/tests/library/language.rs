//! Tests the warnings, errors and reports of the scenario language. Its semantics are tested by the
//! scenarios in `scenarios/regressions/language` and `cli/tests/search_modes`.

use std::ops::ControlFlow;

use rowlock_embedded::{Exploration, Verdict};
use rowlock_pipeline::run::{CaseOutcome, ExploreOptions, Scenario, Source, check_case};

const HEADER: &str = "
title = 't'
databases = ['postgres']
allow_no_contention = true
setup = 'CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 0), (2, 0)'
";

/// Checks a scenario. An error is returned as the text that it points at and its message.
pub(crate) fn check(text: &str) -> Result<Exploration, (String, String)> {
    let scenario = Scenario::parse(Source::new("t.toml", text)).map_err(|error| {
        let problem = &error.problems[0];
        (
            text[problem.span.clone()].to_owned(),
            problem.message.clone(),
        )
    })?;
    let options = ExploreOptions::default();
    let mut keep_going = |_: &_| ControlFlow::Continue(());
    match check_case(&scenario, &scenario.cases[0], &options, &mut keep_going) {
        CaseOutcome::Done(exploration, _) => Ok(exploration),
        CaseOutcome::Internal(error) => panic!("{}", error.title),
        CaseOutcome::Invalid(error) | CaseOutcome::Unsupported(error) => {
            Err((text[error.span.unwrap_or(0..0)].to_owned(), error.title))
        }
    }
}

/// Returns a scenario with one process, which reads two rows as `pick` and then runs `steps`.
fn after_pick(pick_keys: &str, steps: &str, rest: &str) -> String {
    format!(
        "{HEADER}{rest}
         [[process]]
         name = 'a'
         step = [{{ name = 'pick', sql = 'SELECT id FROM t ORDER BY id'{pick_keys} }}, {steps}]"
    )
}

#[test]
fn using_the_first_of_several_rows_is_a_warning_beside_every_verdict() {
    let warning = "`a` uses only the first of several rows of `pick`; use `:pick.id[]` or \
                   `for_each` for all rows, or set `first = true`";
    let write = "sql = 'UPDATE t SET v = 1 WHERE id IN (:pick.id)'";
    let all_written = "at_end = [{ name = 'all', sql = 'SELECT id FROM t WHERE v = 0' }]";
    for (pick_keys, keys, rest, warns, holds) in [
        ("", "", "", true, true),
        ("", "", all_written, true, false),
        (", first = true", "", all_written, false, false),
        ("", ", first = true", all_written, false, false),
        ("", ", when = 'pick.rows == 1'", "", false, true),
        ("", ", for_each = 'pick'", all_written, false, true),
    ] {
        let text = after_pick(pick_keys, &format!("{{ {write}{keys} }}"), rest);
        let found = check(&text).expect("the scenario is valid");
        assert_eq!(
            found.notes.iter().any(|n| n.to_string() == warning),
            warns,
            "{text}"
        );
        assert_eq!(found.verdict == Verdict::Holds, holds, "{text}");
    }
}

#[test]
fn errors_point_at_their_cause() {
    let listen = "{ name = 'listen', sql = 'LISTEN c' }";
    let typo = "never = [{ name = 'n', event = \"step.clas == 'deadlock'\" }]";
    for (steps, rest, place, message) in [
        (
            &*format!("{listen}, {{ when = 'listen.notified', app = 'x' }}"),
            "",
            "listen.notified",
            "`listen.notified` is read, but the step returns no columns",
        ),
        (
            "{ name = 'w', sql = 'DELETE FROM t WHERE false' }, { sql = 'SELECT :w.id' }",
            "",
            ":w.id",
            "`w.id` is read, but the step returns no columns because it has no RETURNING clause",
        ),
        (
            "{ sql = 'DELETE FROM t WHERE id IN (:pick.key[])' }",
            "",
            ":pick.key[]",
            "`pick.key` is read, but the step returns only `id`",
        ),
        (
            "{ name = 'c', choose = [1, 2] }, { when = 'c.option == 1', app = 'x' }",
            "",
            "c.option",
            "`c.option` is read, but the step returns only `value`",
        ),
        (
            "{ app = 'x' }",
            typo,
            "step.clas",
            "`pick.clas` is read, but the step returns only `id`",
        ),
        (
            "{ sql = 'DELETE FROM t WHERE id IN (:pick.id[]) AND missing' }",
            "",
            "missing",
            "column \"missing\" does not exist",
        ),
        (
            "{ signal = 'ready' }, { wait_for = 'reddy' }",
            "",
            "{ wait_for = 'reddy' }",
            "no step sends what this step waits for: unknown signal `reddy`; did you mean `ready`?",
        ),
        (
            "{ wait_for = 'notification' }",
            "pooler = 1",
            "{ wait_for = 'notification' }",
            "a process cannot receive notifications through a pooler",
        ),
        (
            "{ app = 'x' }",
            "bounds = { crashes = 1, crash_only = ['worker'] }",
            "'worker'",
            "unknown process `worker`",
        ),
        (
            "{ name = 'c', choose = [1, 2] }",
            "pinned = [{ name = 'p', schedule = 'c', outcome = { postgres = ['ok'] } }]",
            "c",
            "expected one of `c=1`, `c=2`",
        ),
    ] {
        let error = check(&after_pick("", steps, rest)).map(|found| found.verdict);
        assert_eq!(error, Err((place.into(), message.into())));
    }
}

#[test]
fn only_postgres_has_arrays_and_notifications() {
    for (step, message) in [
        (
            "{ sql = 'SELECT :pick.id[]' }",
            "mysql has no arrays, so a list must stand alone in `IN (...)`",
        ),
        (
            "{ wait_for = 'notification' }",
            "mysql has no notifications; only postgres does",
        ),
    ] {
        let text = after_pick("", step, "").replace("postgres", "mysql");
        assert_eq!(
            check(&text).err().map(|error| error.1),
            Some(message.into())
        );
    }
}

#[test]
fn a_process_that_waits_forever_is_stuck_or_noted() {
    for (steps, detail) in [
        (
            "{ wait_for = 'notification' }",
            "a waits for a notification that never arrives",
        ),
        (
            "{ sql = 'BEGIN' }, { wait_for = 'notification' }",
            "a waits for a notification inside a transaction, where none is delivered",
        ),
        (
            "{ wait_for = 'go' }, { signal = 'go' }",
            "a waits for the signal `go`, which is never sent",
        ),
    ] {
        let found = check(&after_pick("", steps, "")).expect("the scenario is valid");
        let Verdict::Violated(violation) = found.verdict else {
            panic!("{found}");
        };
        assert_eq!(
            (violation.property.name(), &*violation.detail),
            ("stuck", detail)
        );
    }
    let idle = "{ name = 'wake', wait_for = 'notification', may_wait_forever = true }";
    let found = check(&after_pick("", idle, "")).expect("the scenario is valid");
    assert_eq!(found.verdict, Verdict::Holds);
    assert_eq!(
        found.notes[0].to_string(),
        "`a` never wakes up from `wake`, because the signal or notification that it waits for \
         never arrives"
    );
}

#[test]
fn scope_names_the_processes_that_may_crash() {
    let bounds = "bounds = { crashes = 1, crash_only = ['a'] }";
    let found = check(&after_pick("", "", bounds)).expect("the scenario is valid");
    let scope = found.scope.to_string();
    assert_eq!(scope, "PostgreSQL 18; 1 copy of a; 1 crash (only of a)");
}

#[test]
fn scope_states_a_bound_only_if_the_search_meets_what_it_counts() {
    let read = "{ sql = 'SELECT v FROM t' }";
    let retried = "{ sql = 'SELECT v FROM t', retry = ['serialization'] }";
    let canceled = "{ sql = 'SELECT v FROM t', cancel = true }";
    let sleep = "{ sleep = '1s' }";
    let write = "{ sql = 'UPDATE t SET v = 1' }";
    let bounds = "bounds = { cancels = 1, clock = 1, rounds = 2 }";
    for (clause, unaffected, affected) in [
        ("2 sleeps per process", read, sleep),
        ("1 clock advance", read, sleep),
        ("2 rounds per process", read, retried),
        ("1 cancellation", read, canceled),
        ("statements interrupted up to twice", sleep, write),
    ] {
        for (step, is_stated) in [(unaffected, false), (affected, true)] {
            let found = check(&after_pick("", step, bounds)).expect("the scenario is valid");
            let scope = found.scope.to_string();
            assert_eq!(scope.contains(clause), is_stated, "{step}: {scope}");
        }
    }
}

#[test]
fn a_search_that_could_not_look_for_preemptions_states_that_bound() {
    let step = "{ sql = 'UPDATE t SET v = 1' }";
    let violated = "never = [{ name = 'written', sql = 'SELECT id FROM t WHERE v = 1' }]";
    for (rest, clause) in [
        ("bounds = { preemptions = 0 }", "atomic statements"),
        (violated, "statements interrupted up to twice"),
    ] {
        let found = check(&after_pick("", step, rest)).expect("the scenario is valid");
        let scope = found.scope.to_string();
        assert!(scope.contains(clause), "{scope}");
    }
}

#[test]
fn scope_says_that_statements_are_atomic_on_a_server_that_cannot_pause_them() {
    let text = after_pick("", "{ sql = 'SELECT v FROM t' }", "").replace("postgres", "sqlite");
    let found = check(&text).expect("the scenario is valid");
    assert_eq!(found.verdict, Verdict::Holds);
    let scope = found.scope.to_string();
    assert!(scope.contains("; atomic statements"), "{scope}");
}

#[test]
fn sql_with_the_text_of_an_action_is_sent_to_the_server() {
    let poll = "{ name = 'poll', sql = '(poll for a notification)' }";
    let (_, message) = check(&after_pick("", poll, "")).expect_err("the SQL is invalid");
    assert!(message.contains("syntax error"), "{message}");
}
