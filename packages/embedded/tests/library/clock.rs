//! Tests the times at which the clock of a scenario stops: by default, and around the end of a window.

use rowlock_embedded::Verdict;

use crate::language::check;

/// Returns the verdict on two copies of a process with these `steps`, and the bound on clock advances that it has.
fn verdict(database: &str, keys: &str, steps: &str) -> (Verdict, u32) {
    let text = format!(
        "title = 't'
         databases = ['{database}']
         {keys}
         process = [{{ name = 'a', count = 2, step = [{steps}] }}]"
    );
    let found = check(&text).expect("the scenario is valid");
    (found.verdict, found.scope.bounds.clock)
}

const LEASE: &str = "
setup = 'CREATE TABLE t (id int PRIMARY KEY, due timestamp NULL, n int); INSERT INTO t VALUES (1, NULL, 0)'
never = [{ name = 'once', sql = 'SELECT id FROM t WHERE n > 1' }]";

#[test]
fn a_lease_expires_by_default_however_it_is_written() {
    for (database, now, has_expired) in [
        ("postgres", "now()", "due < now() - interval '30 s'"),
        ("postgres", "now()", "extract(epoch FROM now() - due) > 30"),
        ("postgres", ":now", "due + interval '30 s' < :now"),
        ("mysql", "now()", "TIMESTAMPDIFF(SECOND, due, now()) > 30"),
        ("sqlite", "unixepoch()", "due < unixepoch() - 30"),
    ] {
        let take = format!(
            r#"{{ sql = "UPDATE t SET due = {now}, n = n + 1 WHERE due IS NULL OR {has_expired}" }}"#
        );
        let (found, clock) = verdict(database, LEASE, &take);
        assert!(found.violation().is_some() && clock == 1, "{take}: {found}");
        let stopped = format!("{LEASE}\nbounds = {{ clock = 0 }}");
        assert_eq!(verdict(database, &stopped, &take), (Verdict::Holds, 0));
    }
}

#[test]
fn a_lease_that_a_condition_compares_expires_by_default() {
    let steps = r#"{ name = "look", sql = "SELECT due, n, localtimestamp AS seen FROM t" },
        { when = "look.due is null or look.due < look.seen", sql = "UPDATE t SET due = now() + interval '30 s', n = n + 1 WHERE n = :look.n" }"#;
    let (found, clock) = verdict("postgres", LEASE, steps);
    assert!(found.violation().is_some() && clock == 1, "{found}");
}

#[test]
fn a_time_that_is_only_stored_needs_no_advance() {
    let store = "{ sql = 'UPDATE t SET due = now()' }";
    assert_eq!(verdict("postgres", LEASE, store), (Verdict::Holds, 0));
}

#[test]
fn a_process_that_stops_on_a_timeout_after_the_default_advance_violates_nothing() {
    let steps = "{ sql = 'BEGIN' }, { sql = 'UPDATE t SET n = n - 1 WHERE due IS NULL OR due < now()' }, \
                 { sql = 'COMMIT' }";
    let keys =
        format!("{LEASE}\nat_end = [{{ name = 'both', sql = 'SELECT id FROM t WHERE n > -2' }}]");
    assert_eq!(verdict("mysql", &keys, steps), (Verdict::Holds, 1));
    let (asked, _) = verdict("mysql", &(keys + "\nbounds = { clock = 1 }"), steps);
    assert!(asked.violation().is_some(), "{asked}");
}

#[test]
fn a_lease_that_is_taken_after_a_timeout_expires_by_default() {
    let steps = r#"{ sql = "SET lock_timeout = '1s'" },
        { name = "lock", sql = "SELECT pg_advisory_lock(1)", on_error = "continue" },
        { when = "lock.class == 'contention'", sql = "UPDATE t SET due = now() + interval '30 s'" },
        { sql = "UPDATE t SET n = 2 WHERE due < now()" },
        { sql = "SELECT pg_advisory_unlock_all()" }"#;
    let (found, clock) = verdict("postgres", LEASE, steps);
    assert!(found.violation().is_some() && clock == 1, "{found}");
}

#[test]
fn the_clock_stops_just_before_the_end_of_a_window() {
    for (database, key_type, key, minutes) in [
        (
            "postgres",
            "bigint",
            "floor(extract(epoch FROM now()) / 3600)",
            "'10' minute",
        ),
        ("postgres", "date", "current_date", "'10' minute"),
        ("mysql", "bigint", "UNIX_TIMESTAMP() DIV 3600", "10 minute"),
    ] {
        let keys = format!(
            r#"setup = 'CREATE TABLE t (k {key_type} PRIMARY KEY, issued timestamp NOT NULL)'
            [[never]]
            name = 'apart'
            sql = "SELECT 1 FROM t a, t b WHERE a.k < b.k AND b.issued < a.issued + interval {minutes}"
            [[process]]
            name = 'a'
            count = 2
            step = [{{ sql = 'INSERT INTO t VALUES ({key}, now())', on_error = 'continue' }}]"#
        );
        let text = format!("title = 't'\ndatabases = ['{database}']\n{keys}");
        for bounds in ["", "bounds = { clock = 2 }"] {
            let found = check(&format!("{bounds}\n{text}")).expect("the scenario is valid");
            assert!(found.verdict.violation().is_some(), "{key}: {found}");
            assert_eq!(found.scope.bounds.clock, 2, "{key}");
        }
    }
}

#[test]
fn an_atomic_counter_for_each_minute_has_no_race() {
    let keys = "guarantees = ['no race']\nsetup = 'CREATE TABLE t (k bigint PRIMARY KEY, n int)'";
    let count = "{ sql = 'INSERT INTO t VALUES (floor(extract(epoch FROM now()) / 60), 1) \
                 ON CONFLICT (k) DO UPDATE SET n = t.n + 1' }";
    assert_eq!(verdict("postgres", keys, count), (Verdict::Holds, 2));
}
