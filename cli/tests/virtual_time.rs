//! Tests supervised programs: their timers, randomness, events and network access.

use std::fs;
use std::process::{Command, Stdio};

use nix::libc::{
    SYS_clock_gettime, SYS_pidfd_getfd, SYS_prctl, SYS_setitimer, SYS_timer_create,
    SYS_timerfd_create, SYS_timerfd_settime,
};
use rowlock_testing::wait_until;

use crate::programs::{assert_reports, directory, processes_in, rowlock, run, shell_command};

/// Returns a worker that takes a job whose lease `has_expired`, works for this many seconds, and
/// acknowledges the job without checking its lease.
fn unfenced_worker(has_expired: &str, seconds: u32) -> String {
    shell_command(&format!(
        "UPDATE counter SET due = now() WHERE n = 0 AND (due IS NULL OR {has_expired}) \
         RETURNING n; exit-unless-row; sleep {seconds}; UPDATE counter SET n = 1; report acknowledged"
    ))
}

const ACKNOWLEDGED_ONCE: [&str; 2] = ["--at-most-once", "acknowledged"];

#[test]
#[ignore = "long"]
fn a_program_that_acts_on_the_time_that_it_has_taken_is_paused() {
    let check = |reads: &str| {
        let worker = format!("{reads}SELECT 1 WHERE :monotonic > 30; exit-unless-row; report late");
        check_alone(&shell_command(&worker), "late", &[])
    };
    assert_reports(&check("SELECT 1; "), 1, &["`sh` pauses for"]);
    let long = check(&String::from_iter((0..40).map(|n| format!("SELECT {n}; "))));
    assert_reports(&long, 1, &["`sh` pauses for"]);
}

#[test]
#[ignore = "long"]
fn a_pause_ends_between_the_limits_that_a_program_sets_on_its_own_time() {
    for worker in [
        // The first reaction to both limits is the same.
        "SELECT 1 WHERE false; after 37 SELECT 2 WHERE false; after 50 exit-unless-row; \
         after 37 report late",
        "SELECT 1 WHERE false; after 300 exit-unless-row; after 200 report late; SELECT 2",
    ] {
        let found = check_alone(&shell_command(worker), "late", &[]);
        assert_reports(&found, 1, &["`sh` pauses for"]);
    }
    let sends_it = "SELECT 1; UPDATE counter SET n = :monotonic";
    let found = check_alone(&shell_command(sends_it), "late", &[]);
    assert_reports(&found, 0, &["with pauses of only some lengths"]);
}

#[test]
#[ignore = "long"]
fn a_pause_changes_the_age_of_a_row_that_a_program_reads() {
    let worker = shell_command(
        "UPDATE counter SET due = now(); SELECT extract(epoch FROM now() - due) FROM counter; \
         above 200 report old",
    );
    assert_reports(&check_alone(&worker, "old", &[]), 1, &["pauses for"]);
}

#[test]
#[ignore = "long"]
fn a_program_that_waits_for_a_paused_one_is_not_taken_to_poll_forever() {
    let worker = shell_command("SELECT 1 WHERE pg_try_advisory_lock(1); poll 1; SELECT 2");
    let options = ["--never=SELECT WHERE false", "--faults=delay=1"];
    let checked = run(directory().path(), &options, &worker);
    assert_reports(&checked, 0, &["  holds", "wakes up many times"]);
}

#[test]
fn a_pool_that_replaces_a_connection_needs_a_pause_only_if_that_loses_something() {
    let replace = "after 600 reconnect; after 600 SET lock_timeout = 0; \
        after 600 SELECT oid FROM pg_catalog.pg_type WHERE typname = 'int4'; \
        after 600 prepare SELECT n FROM counter";
    let harmless = format!("SELECT n FROM counter; {replace}; SELECT n FROM counter");
    let checked = check_alone(&shell_command(&harmless), "lost", &[]);
    assert_reports(&checked, 0, &["pauses only for deadlines and timeouts"]);
    let locks = "SELECT pg_advisory_lock(1); after 600 reconnect; \
        SELECT 1 WHERE NOT pg_advisory_unlock(1); exit-unless-row; report lost";
    let checked = check_alone(&shell_command(locks), "lost", &[]);
    assert_reports(&checked, 1, &["`sh` pauses for"]);
}

#[test]
fn one_delay_holds_a_statement_back_until_any_later_reply() {
    let updates = String::from_iter((1..=6).map(|n| format!("UPDATE counter SET n = {n}; ")));
    let worker = format!("spawn SELECT n FROM counter; {updates}join; report saw :last");
    let check = |event, delays| check_alone(&shell_command(&worker), event, &[delays]);
    assert_reports(&check("saw 4", "--faults=none"), 0, &["no delays"]);
    for event in ["saw 4", "saw 6"] {
        assert_reports(&check(event, "--faults=delay=1"), 1, &[event]);
    }
}

#[test]
fn a_statement_after_a_timer_passes_the_slow_statement_within_the_same_delay() {
    let worker =
        "spawn UPDATE counter SET n = 1 WHERE n = 2; sleep 5; UPDATE counter SET n = 2; join";
    let options = [
        "--at-end=SELECT FROM counter WHERE n = 1",
        "--faults=delay=1",
    ];
    let found = check_alone(&shell_command(worker), "nothing", &options);
    assert_reports(&found, 1, &["violated: at end"]);
}

#[test]
fn the_scope_names_only_a_timer_that_is_too_short_to_be_scheduled() {
    let is_named = |seconds: &str| {
        let select = shell_command("SELECT 1");
        let worker = format!("({select}) && sleep {seconds} && ({select})");
        let checked = check_alone(&worker, "nothing", &["--faults=none"]);
        assert_reports(&checked, 0, &["  holds"]);
        let text = Vec::from_iter(checked.1.split_whitespace()).join(" ");
        text.contains("timers of up to 6 ms fire at once")
    };
    assert!(is_named("0.005"));
    assert!(!is_named("1"));
}

#[test]
fn the_threads_of_a_rust_program_take_turns() {
    let worker = shell_command("SELECT 1; race; report order :last");
    assert_reports(&check_alone(&worker, "order *", &[]), 1, &["order 12"]);
}

#[test]
fn a_program_that_may_fail_is_followed_when_it_fails_after_a_timeout() {
    let worker = shell_command("within 5 UPDATE counter SET n = 1; UPDATE counter SET n = 2");
    let options = ["--may-fail", "--at-end=SELECT n FROM counter WHERE n = 1"];
    let checked = check_alone(&worker, "nothing", &options);
    assert_reports(&checked, 1, &["its query returned 1 row: (1)"]);
}

#[test]
fn a_job_that_repeats_a_statement_is_followed_to_its_end() {
    let job = "SELECT n FROM counter; sleep 60; ".repeat(15) + "report end";
    let found = check_alone(&shell_command(&job), "end", &[]);
    assert_reports(&found, 1, &["(report end)"]);
}

#[test]
#[ignore = "long"]
fn a_pause_outlasts_a_lease_unless_the_delays_are_limited() {
    let worker = unfenced_worker("due < now() - interval '30 s'", 5);
    let check = |option| {
        run(
            directory().path(),
            &[&ACKNOWLEDGED_ONCE[..], option].concat(),
            &worker,
        )
    };
    let found = check(&[]);
    assert_reports(&found, 1, &["pauses for 30 s", "Expired lease"]);
    assert!(!found.1.contains("`--max-delay`"), "{}", found.1);
    assert_reports(&check(&["--faults=none"]), 0, &["no delays"]);
    let short = check(&["--faults=delay=1", "--max-delay=10s"]);
    assert_reports(&short, 0, &["of up to 10 s"]);
}

#[test]
#[ignore = "long"]
fn a_pause_before_an_event_is_tried_before_later_ones() {
    let chores = String::from_iter((0..20).map(|n| format!("SELECT {n} FROM counter; ")));
    let worker = shell_command(&format!(
        "UPDATE counter SET due = now() WHERE n = 0 AND (due IS NULL OR due < now() - interval \
         '30 s') RETURNING n; exit-unless-row; report acknowledged; UPDATE counter SET n = 1; \
         {chores}SELECT 1"
    ));
    let options = [&ACKNOWLEDGED_ONCE[..], &["--max-states=1500"]].concat();
    let found = run(directory().path(), &options, &worker);
    assert_reports(&found, 1, &["violated: acknowledged", "pauses for"]);
}

#[test]
#[ignore = "long"]
fn a_pause_ends_at_the_deadline_of_a_lease() {
    let worker = unfenced_worker("due < now() - interval '5 min'", 5);
    let found = run(directory().path(), &ACKNOWLEDGED_ONCE, &worker);
    assert_reports(&found, 1, &["pauses for"]);
    assert!(!found.1.contains("pauses for 1 h"), "{}", found.1);
}

/// The deadline of this lease is found by running the statements of the worker at later times.
#[test]
fn the_search_for_a_deadline_adds_no_writes_to_the_explanation() {
    let worker = shell_command(
        "UPDATE counter SET due = now() WHERE n = 0 AND \
         (due IS NULL OR extract(epoch FROM now() - due) > 30) RETURNING n; exit-unless-row; \
         INSERT INTO counter VALUES (7); UPDATE counter SET n = 1 WHERE n = 0",
    );
    let never = "--never=SELECT FROM counter WHERE n = 7 HAVING count(*) > 1";
    let (code, text) = run(directory().path(), &[never], &worker);
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    let expected = [
        "Expired lease: sh-1 lost its claim",
        "occurred after sh-1 inserted a row of `counter` in step 2 and sh-2 inserted a row",
    ];
    assert_reports(&(code, text), 1, &expected);
}

#[test]
#[ignore = "long"]
fn a_lease_gets_a_second_delay_however_it_is_written() {
    for has_expired in [
        "due < now() - interval '30 s'",
        "extract(epoch FROM now() - due) > 30",
    ] {
        let take = format!(
            "UPDATE counter SET due = now() WHERE n = 0 AND (due IS NULL OR {has_expired}) \
             RETURNING n; exit-unless-row"
        );
        let worker = shell_command(&format!("{take}; {take}; INSERT INTO counter VALUES (7)"));
        let never = "--never=SELECT FROM counter WHERE n = 7 HAVING count(*) > 1";
        let check = |options: &[&str]| run(directory().path(), options, &worker);
        assert_reports(&check(&[never, "--faults=delay=1"]), 0, &["1 delay"]);
        assert_reports(&check(&[never]), 1, &["violated: never"]);
    }
}

#[test]
fn a_lookup_in_the_catalog_does_not_make_a_stored_time_matter() {
    let worker = shell_command("SELECT to_regtype('int4'); UPDATE counter SET due = :now");
    let checked = check_alone(&worker, "nothing", &[]);
    assert_reports(&checked, 0, &["pauses only for deadlines and timeouts"]);
}

#[test]
fn an_instance_that_starts_late_finds_a_lease_on_its_own_clock_expired() {
    let worker = shell_command(
        "UPDATE counter SET n = :epoch WHERE n + 30 < :epoch RETURNING n; exit-unless-row; \
         report leased",
    );
    let check = |delays| {
        run(
            directory().path(),
            &["--at-most-once=leased", delays],
            &worker,
        )
    };
    assert_reports(&check("--faults=none"), 0, &["no delays"]);
    assert_reports(
        &check("--faults=delay=1"),
        1,
        &["31 s  sh-2  starts\n", "pauses for 31 s", "Expired lease"],
    );
}

#[test]
#[ignore = "long"]
fn a_long_request_is_paused_only_if_it_does_more_than_store_the_time() {
    let reads = String::from_iter((0..40).map(|n| format!("SELECT {n}; ")));
    let never = "--never-reports=leased";
    let once = "--at-most-once=leased";
    let check = |property: &str, last: &str| {
        let request = shell_command(&format!("{reads}{last}"));
        run(directory().path(), &[property], &request)
    };
    let stamping = shell_command(&format!(
        "{reads}UPDATE counter SET due = now(), owner = :uuid"
    ));
    let stamps = run(directory().path(), &[never, "-v"], &stamping);
    // Eleven of the runs try pauses of different lengths, in only one history.
    assert_reports(&stamps, 0, &["pauses only for", " 14 program runs"]);
    let own_stamps = check(never, "UPDATE counter SET due = :now::timestamptz");
    assert_reports(&own_stamps, 0, &["pauses only for"]);
    let lease_in_sql = check(
        once,
        "UPDATE counter SET due = now() + interval '30 s', n = :seconds+0 \
         WHERE due IS NULL OR due < now() RETURNING n; exit-unless-row; report leased",
    );
    assert_reports(&lease_in_sql, 1, &["pauses for"]);
    let leases = check(
        once,
        "UPDATE counter SET n = :seconds+30 WHERE n < :seconds+0 RETURNING n; exit-unless-row; \
         report leased",
    );
    assert_reports(&leases, 1, &["pauses for"]);
}

#[test]
#[ignore = "long"]
fn a_pause_is_explored_wherever_the_server_inspects_a_time() {
    let check = |setup: &str, statement: &str| {
        let directory = directory();
        fs::write(directory.path().join("schema.sql"), setup).unwrap();
        let worker = shell_command(&format!("{statement}; exit-unless-row; report taken"));
        run(directory.path(), &["--at-most-once=taken"], &worker)
    };
    let lease_as_text = check(
        "CREATE TABLE job (lease text); INSERT INTO job VALUES ('2000-01-01');",
        "UPDATE job SET lease = :due WHERE lease::timestamptz < :now RETURNING 1",
    );
    assert_reports(&lease_as_text, 1, &["pauses for"]);
    let key = check(
        "CREATE TABLE job (hour timestamptz PRIMARY KEY);",
        "INSERT INTO job VALUES (date_trunc('hour', :now::timestamptz)) \
         ON CONFLICT DO NOTHING RETURNING 1",
    );
    assert_reports(&key, 1, &["pauses for"]);
    let stored_key = check(
        "CREATE TABLE job (at timestamptz(0) UNIQUE);",
        "INSERT INTO job VALUES (:now) ON CONFLICT DO NOTHING RETURNING 1",
    );
    assert_reports(&stored_key, 1, &["pauses for"]);
    let routine = check(
        "CREATE TABLE job (at timestamptz); INSERT INTO job VALUES ('2000-01-01');
         CREATE FUNCTION claim(p timestamptz) RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN
             UPDATE job SET at = p WHERE at < p - interval '30 s'; RETURN FOUND;
         END $$;",
        "SELECT 1 WHERE claim(:now)",
    );
    assert_reports(&routine, 1, &["pauses for"]);
}

#[test]
#[ignore = "long"]
fn a_long_job_outlasts_its_lease_without_a_pause() {
    for has_expired in [
        "due < now() - interval '140 s'",
        "extract(epoch FROM now() - due) > 140",
    ] {
        let worker = shell_command(&format!(
            "UPDATE counter SET due = now() WHERE n = 0 AND (due IS NULL OR {has_expired}) \
             RETURNING n; poll 50; report acknowledged; sleep 200; UPDATE counter SET n = 1"
        ));
        let options = [&ACKNOWLEDGED_ONCE[..], &["--faults=none"]].concat();
        let found = run(directory().path(), &options, &worker);
        assert_reports(&found, 1, &["violated: acknowledged"]);
        assert!(!found.1.contains("pauses for"), "{}", found.1);
    }
}

#[test]
#[ignore = "long"]
fn a_paused_program_resumes_although_the_others_only_repeat_themselves() {
    let process = |name: &str, statements: &str| {
        let command = shell_command(statements);
        format!("[[process]]\nname = '{name}'\ncommand = ['sh', '-c', '''{command}''']\n")
    };
    let counter = "UPDATE counter SET n = n + 1; sleep 20; ".repeat(5) + "SELECT 1";
    let reader = "sleep 50; SELECT n FROM counter WHERE n > 2; exit-unless-row; \
                  SELECT n FROM counter WHERE n <> :last; exit-unless-row; report changed";
    let file = format!(
        "title = 't'\ndatabases = ['postgres']\nsetup_file = 'schema.sql'\n\
         never = [{{ name = 'unchanged', report = 'changed' }}]\n{}{}",
        process("counter", &counter),
        process("reader", reader)
    );
    let directory = directory();
    fs::write(directory.path().join("case.toml"), file).unwrap();
    let arguments = ["check", "--allow-programs", "case.toml"];
    let checked = rowlock(directory.path(), &arguments);
    assert_reports(&checked, 1, &["violated: unchanged", "pauses for"]);
}

#[test]
#[ignore = "long"]
fn a_pause_ends_after_each_duration_that_a_program_sends_in_whole_seconds() {
    let worker = shell_command(
        "UPDATE counter SET n = :seconds+0 WHERE n = 0 OR n BETWEEN :seconds+-600 AND :seconds+-4 \
         RETURNING n; exit-unless-row; report leased",
    );
    let found = run(directory().path(), &["--at-most-once=leased"], &worker);
    assert_reports(&found, 1, &["pauses for 5 s"]);
}

#[test]
#[ignore = "long"]
fn a_timeout_in_the_client_fires_although_the_statement_takes_effect() {
    let check = |statements: &str| {
        let options = ["--count=1", "--never=SELECT n FROM counter WHERE n > 1"];
        run(directory().path(), &options, &shell_command(statements))
    };
    let retries = check("SELECT 1; retry-after 5 UPDATE counter SET n = n + 1");
    assert_reports(&retries, 1, &["its query returned 1 row: (2)"]);
    // A pause in an earlier step would use up the time that it has for retries.
    let retries_later = check("SELECT 1; SELECT 2; retry-after 5 UPDATE counter SET n = n + 1");
    assert_reports(&retries_later, 1, &["its query returned 1 row: (2)"]);
    let is_idempotent = check("SELECT 1; retry-after 5 UPDATE counter SET n = 1");
    assert_reports(&is_idempotent, 0, &["  holds"]);
    let gives_up = check("SELECT 1; within 0.5 UPDATE counter SET n = 1; SELECT 2");
    assert_reports(&gives_up, 0, &["after a timeout in some runs"]);
}

#[test]
#[ignore = "long"]
fn a_pause_makes_another_instance_reach_the_timeout_that_it_has_set() {
    for timeout in ["5 s", "200 ms"] {
        let worker = shell_command(&format!(
            "SET lock_timeout = '{timeout}'; BEGIN; UPDATE counter SET n = n + 1; COMMIT"
        ));
        let options = ["--at-end=SELECT n FROM counter WHERE n <> 2"];
        let checked = run(directory().path(), &options, &worker);
        assert_reports(&checked, 0, &["  holds", "after a timeout in some runs"]);
    }
}

#[test]
#[ignore = "long"]
fn a_stopped_search_says_what_multiplies() {
    let worker = unfenced_worker("due < now() - interval '30 s'", 5);
    let options = [
        "--never=SELECT WHERE false",
        "--faults=delay=9",
        "--max-states=150",
    ];
    let expected = [
        "no violation w",
        "reruns of `sh` were needed to explore",
        "pass `--faults ",
    ];
    assert_reports(&run(directory().path(), &options, &worker), 3, &expected);
}

#[test]
#[ignore = "long"]
fn a_program_may_connect_anew_for_every_statement() {
    let round = "SELECT 1; reconnect; ".repeat(5) + "sleep 1; ";
    let worker = shell_command(&(round.repeat(42) + "SELECT 2"));
    let checked = check_alone(&worker, "end", &["--faults=none"]);
    assert_reports(&checked, 0, &["  holds"]);
    // Without a sleep, the server could notice the closed connections in many orders, none of which matters.
    let rounds = (0..210).map(|n| format!("SELECT {n}; reconnect; "));
    let worker = shell_command(&(String::from_iter(rounds) + "SELECT 2"));
    let checked = check_alone(
        &worker,
        "end",
        &["--faults=none", "--max-states=1500", "-v"],
    );
    assert_reports(&checked, 0, &["  holds", "211 statements"]);
}

#[test]
fn the_bound_on_clock_advances_of_a_program_is_rejected_in_favor_of_delays() {
    let directory = directory();
    let file = "title = 't'\ndatabases = ['postgres']\nbounds = { clock = 1 }\n\
                [[process]]\nname = 'p'\ncommand = ['true']";
    fs::write(directory.path().join("s.toml"), file).unwrap();
    let checked = rowlock(directory.path(), &["check", "--allow-programs", "s.toml"]);
    assert_reports(&checked, 2, &["delays"]);
}

/// Checks one instance, which must not report a line of this form.
fn check_alone(command: &str, forbidden: &str, options: &[&str]) -> (i32, String) {
    let common = ["--count=1", "--never-reports", forbidden];
    run(directory().path(), &[&common, options].concat(), command)
}

/// Runs Rowlock on a shell command while a system call fails with `EPERM`, as in a container.
pub(crate) fn run_without(call: i64, arguments: &[&str], command: &str) -> (i32, String) {
    // The two calls of `prctl` set `no_new_privs` and install the filter.
    let deny = format!(
        r#"$rules = pack("(SCCL)4", 32, 0, 0, 0, 21, 0, 1, shift,
            6, 0, 0, 0x50001, 6, 0, 0, 0x7fff0000);
        syscall({SYS_prctl}, 38, 1, 0, 0, 0);
        syscall({SYS_prctl}, 22, 2, $filter = pack("Sx6P", 4, $rules)) == 0 and exec @ARGV; die $!"#
    );
    let directory = directory();
    let output = Command::new("perl")
        .args([
            "-e",
            &deny,
            &call.to_string(),
            env!("CARGO_BIN_EXE_rowlock"),
        ])
        .args(arguments)
        .args(["--", "sh", "-c", command])
        .current_dir(directory.path())
        .output()
        .unwrap();
    let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[test]
fn both_clocks_of_a_program_follow_the_servers() {
    let worker = shell_command("SELECT pg_sleep(10); sleep 5; report at :wall :monotonic");
    let checked = check_alone(&worker, "at * *", &[]);
    assert_reports(&checked, 1, &["(report at 15 15)"]);
}

#[test]
#[ignore = "long"]
fn a_program_that_wakes_late_sees_the_servers_time() {
    let worker = shell_command(
        "UPDATE counter SET due = now() + interval '30 s' WHERE due IS NULL OR due < now(); \
         sleep 5; report at :wall :monotonic",
    );
    let checked = check_alone(&worker, "at 30 30", &[]);
    assert_reports(&checked, 1, &["(report at 30 30)"]);
}

#[test]
fn alarms_interval_timers_and_timerfds_are_virtual() {
    let waits = format!(
        r#"perl -e '$SIG{{ALRM}} = sub {{}};
        alarm 1000; sleep;
        syscall({SYS_setitimer}, 0, $every = pack("q4", 100, 0, 100, 0), 0); sleep; sleep; alarm 0;
        open($timer, "<&=", syscall({SYS_timerfd_create}, 1, 0));
        syscall({SYS_timerfd_settime}, fileno($timer), 0, $every = pack("q4", 10, 0, 10, 0), 0);
        sysread($timer, $ticks, 8) for 1..3'"#
    );
    let before = shell_command("UPDATE counter SET due = now()");
    let after = shell_command(
        "SELECT round(extract(epoch FROM now() - due)) FROM counter; report slept :last",
    );
    let script = format!("({before}); {waits}; {after}");
    let checked = check_alone(&script, "slept *", &[]);
    assert_reports(&checked, 1, &["(report slept 1230)"]);
    let arguments = [
        "run",
        "--count=1",
        "--setup=schema.sql",
        "--never-reports=slept *",
    ];
    let checked = run_without(SYS_pidfd_getfd, &arguments, &script);
    assert_reports(&checked, 1, &["(report slept 1230)"]);
}

#[test]
fn a_fast_timer_without_an_effect_is_coalesced() {
    // Clock 1 is the monotonic clock.
    let waits = format!(
        r#"perl -e 'sub now {{ syscall({SYS_clock_gettime}, 1, $t = "x" x 16); @t = unpack("qq", $t);
            $t[0] + $t[1] / 1e9 }}
        $end = now() + 9.99;
        select(undef, undef, undef, 0.02), $ticks++ while now() < $end;
        open($events, ">&=", $ENV{{ROWLOCK_EVENT_FD}});
        print $events "ticks ", $ticks < 150 ? "coalesced" : $ticks, "\n"'"#
    );
    let script = format!("{waits}; {}", shell_command("UPDATE counter SET n = 1"));
    let checked = check_alone(&script, "ticks *", &[]);
    assert_reports(
        &checked,
        1,
        &["advances by 10s", "(report ticks coalesced)"],
    );
}

#[test]
fn only_the_posix_timer_of_ruby_can_be_created() {
    // The signals are `SIGALRM` and `SIGVTALRM`.
    let creates = format!(
        r#"perl -e 'open($events, ">&=", $ENV{{ROWLOCK_EVENT_FD}});
        @results = map {{ syscall({SYS_timer_create}, 1, $event = pack("qix52", 0, $_), $id = "x" x 4) }} 14, 26;
        print $events "created @results\n"'"#
    );
    let script = format!("{creates}; {}", shell_command("UPDATE counter SET n = 1"));
    let checked = check_alone(&script, "created * *", &[]);
    assert_reports(&checked, 1, &["(report created -1 0)"]);
}

#[test]
fn a_crash_can_come_between_a_reply_and_an_event() {
    let worker = shell_command(
        "UPDATE counter SET n = 1 WHERE n = 0 RETURNING n; exit-unless-row; report done",
    );
    let options = ["--faults", "delay,crash", "--at-least-once", "done"];
    let lost = run(directory().path(), &options, &worker);
    assert_reports(&lost, 1, &["violated: done at least once"]);
}

#[test]
fn a_notification_wakes_a_listener() {
    let worker = shell_command("LISTEN jobs; NOTIFY jobs; await; await; report woken twice");
    let options = ["--at-least-once", "woken twice"];
    let woken = run(directory().path(), &options, &worker);
    assert_reports(&woken, 0, &["  holds"]);
}

#[test]
fn instances_have_different_random_numbers_and_the_servers_time() {
    let worker = shell_command(
        "sleep 3600; INSERT INTO counter (n, due) VALUES (:random, to_timestamp(:epoch)); \
         UPDATE counter SET n = 0 WHERE n = 0",
    );
    let options = [
        // A pause would come between the reading and the statement.
        "--faults=none",
        "--never",
        "SELECT n FROM counter GROUP BY n HAVING count(*) > 1",
        "--never",
        "SELECT n FROM counter WHERE abs(extract(epoch FROM due - now())) > 1",
    ];
    let checked = run(directory().path(), &options, &worker);
    assert_reports(&checked, 0, &["1 seed"]);
}

#[test]
#[ignore = "long"]
fn instances_make_the_same_small_choice_with_different_tokens() {
    // The token sets the instances apart before they choose.
    let worker = shell_command(
        "INSERT INTO counter VALUES (:random); INSERT INTO counter VALUES (:pick); \
         UPDATE counter SET n = 0 WHERE n = 0",
    );
    let check = |rows: &str, seed: &str| {
        let twice = format!("SELECT n FROM counter WHERE {rows} GROUP BY n HAVING count(*) > 1");
        run(directory().path(), &["--never", &twice, seed], &worker)
    };
    // With `--seed=1`, the first seeds of the instances happen to choose alike.
    let found = ["--seed=2", "--seed=3"].map(|seed| check("n <= 8", seed));
    assert_reports(&found[0], 1, &["(choose seed 80"]);
    assert_reports(&found[1], 1, &["(choose seed 120"]);
    assert_reports(&check("n > 8", "--seed=1"), 0, &["3 seeds"]);
}

#[test]
#[cfg(debug_assertions)]
fn a_check_does_not_hold_if_the_time_limit_ends_before_other_seeds_are_tried() {
    let worker = shell_command("UPDATE counter SET n = :random");
    let options = ["--count=1", "--never=SELECT 1 WHERE false"];
    // Some limit suffices for the search with the first seed, but for no further run.
    let reason = "stopped before the programs had been tried with other random seeds";
    let checked = crate::programs::runs_with_growing_time_limit(&options, &worker)
        .find(|(code, text)| *code != 3 || text.contains(reason))
        .unwrap();
    assert_reports(&checked, 3, &[reason]);
}

#[test]
fn a_token_that_comes_back_is_not_a_choice() {
    let worker =
        shell_command("UPDATE counter SET n = :random RETURNING n; UPDATE counter SET n = :last");
    let checked = run(
        directory().path(),
        &["--never", "SELECT 1 WHERE false"],
        &worker,
    );
    assert_reports(&checked, 0, &["1 seed"]);
}

#[test]
#[ignore = "long"]
fn the_verdict_says_when_timers_were_not_explored() {
    let output = crate::rowlock_command()
        .args(["run", "--count", "1", "--", "sh", "-c"])
        .arg(shell_command("SELECT 1"))
        .env("ROWLOCK_SUPERVISOR", "off")
        .env("ROWLOCK_UNCONFINED", "1")
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    assert!(
        text.contains("timers and threads of programs not explored"),
        "{text}"
    );
}

#[test]
fn killing_rowlock_leaves_no_descendant() {
    let directory = directory();
    // The child leaves the process group and drops its environment, so only the tracer knows it.
    let script = "setsid env -i sleep 86400 & while :; do :; done";
    let mut rowlock = crate::rowlock_command()
        .current_dir(directory.path())
        .args(["run", "--", "sh", "-c", script])
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let has_child = || processes_in(directory.path()).contains(&"sleep".to_owned());
    wait_until(|| {
        assert_eq!(rowlock.try_wait().unwrap(), None);
        has_child()
    });
    rowlock.kill().unwrap();
    rowlock.wait().unwrap();
    // A child that survives makes the test hang.
    wait_until(|| !has_child());
}
