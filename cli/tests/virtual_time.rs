//! Tests supervised programs: their timers, randomness, events and network access.

use std::fs;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::programs::{assert_reports, directory, processes_in, rowlock, run, shell_command};

/// Takes a lease of 30 seconds, works for 5, and reports. It never exits.
const WORKER: &str = "UPDATE counter SET n = n + 1, due = now() + interval '30 s' \
    WHERE n < 2 AND (due IS NULL OR due < now()) RETURNING n; poll 20; sleep 5; report lease :last; \
    again";

#[test]
fn a_lease_expires_while_workers_poll() {
    let directory = directory();
    let worker = shell_command(WORKER);
    let check = |options: &[&str]| run(directory.path(), options, &worker);
    let options = ["--delays=0", "--never-reports", "lease 2"];
    let expires = check(&options);
    assert_reports(&expires, 1, &["(report lease 2)"]);
    assert_eq!(check(&options), expires);
    let holds = check(&["--at-most-once", "lease *", "--at-least-once", "lease 2"]);
    assert_reports(
        &holds,
        0,
        &["of up to 1 h; ", "polling ends after 60 s idle"],
    );
}

/// Returns a worker that polls every 20 seconds for a job whose lease `has_expired`, works for this
/// many seconds, and acknowledges the job without checking its lease.
fn unfenced_worker(has_expired: &str, seconds: u32) -> String {
    shell_command(&format!(
        "UPDATE counter SET due = now() WHERE n = 0 AND (due IS NULL OR {has_expired}) \
         RETURNING n; poll 20; sleep {seconds}; UPDATE counter SET n = 1; report acknowledged"
    ))
}

const ACKNOWLEDGED_ONCE: [&str; 2] = ["--at-most-once", "acknowledged"];

#[test]
fn a_lease_that_outlasts_the_polling_expires_during_a_long_job() {
    for has_expired in [
        "due < now() - interval '140 s'",
        "extract(epoch FROM now() - due) > 140",
    ] {
        let options = [&ACKNOWLEDGED_ONCE[..], &["--delays=0"]].concat();
        let found = run(
            directory().path(),
            &options,
            &unfenced_worker(has_expired, 200),
        );
        assert_reports(&found, 1, &["violated: acknowledged"]);
        assert!(!found.1.contains("pauses for"), "{}", found.1);
    }
}

#[test]
fn idle_workers_go_on_polling_during_a_job_that_repeats_a_statement() {
    let job = "sleep 20; SELECT 1; ".repeat(10);
    let worker = shell_command(&format!(
        "UPDATE counter SET due = now() WHERE n = 0 AND (due IS NULL OR \
         extract(epoch FROM now() - due) BETWEEN 130 AND 170) RETURNING n; poll 20; \
         report started; {job}UPDATE counter SET n = 1"
    ));
    let options = ["--at-most-once=started", "--delays=0"];
    let found = run(directory().path(), &options, &worker);
    assert_reports(&found, 1, &["violated: started"]);
}

#[test]
fn a_program_that_acts_on_the_time_that_it_has_taken_is_paused() {
    let check = |reads: &str| {
        let worker = format!("{reads}SELECT 1 WHERE :monotonic > 30; exit-unless-row; report late");
        check_alone(&shell_command(&worker), "late", &[])
    };
    assert_reports(&check("SELECT 1; "), 1, &["`sh` pauses for"]);
    let long = check(&String::from_iter((0..40).map(|n| format!("SELECT {n}; "))));
    assert_reports(&long, 0, &["no delays", "acts differently when it is slow"]);
}

#[test]
fn a_pause_ends_between_the_limits_that_a_program_sets_on_its_own_time() {
    for worker in [
        // The first reaction to both limits is the same.
        "SELECT 1 WHERE false; after 37 SELECT 2 WHERE false; after 50 exit-unless-row; \
         after 37 report late",
        "SELECT 1 WHERE false; after 300 exit-unless-row; after 200 report late; \
         UPDATE counter SET n = 1; SELECT 1 WHERE false; poll 7200",
    ] {
        let found = check_alone(&shell_command(worker), "late", &[]);
        assert_reports(&found, 1, &["`sh` pauses for"]);
    }
    let sends_it = "SELECT 1; UPDATE counter SET n = :monotonic";
    let found = check_alone(&shell_command(sends_it), "late", &[]);
    assert_reports(&found, 0, &["in more ways than were tried"]);
}

#[test]
fn a_worker_polls_until_a_deadline_that_it_has_stored_as_a_number() {
    let check = |wait: u32| {
        let worker = shell_command(&format!(
            "UPDATE counter SET n = :seconds+{wait} WHERE n = 0 RETURNING n; \
             SELECT 1 FROM counter WHERE n < :seconds+0 AND true; poll 30; report due"
        ));
        check_alone(&worker, "due", &["--delays=0"])
    };
    let found = check(300);
    assert_reports(&found, 1, &["(report due)"]);
    assert_eq!(found.1.matches("advances by").count(), 1, "{}", found.1);
    assert_reports(&check(1_800), 0, &["`UPDATE counter SET n = ... WHERE"]);
}

#[test]
fn a_worker_that_watches_the_age_of_a_row_is_not_idle() {
    let check = |limit: u32| {
        let worker = shell_command(&format!(
            "UPDATE counter SET due = now() WHERE due IS NULL; \
             SELECT extract(epoch FROM now() - due) FROM counter; \
             above {limit} UPDATE counter SET n = 1; sleep 30; again"
        ));
        let at_end = "--at-end=SELECT n FROM counter WHERE n = 0";
        let options = ["--count=1", "--delays=0", at_end];
        run(directory().path(), &options, &worker)
    };
    assert_reports(&check(200), 0, &[" holds "]);
    assert_reports(&check(1_800), 3, &["is still waiting for time to pass"]);
}

#[test]
fn a_pause_outlasts_a_lease_and_the_report_says_how_to_exclude_it() {
    let worker = unfenced_worker("due < now() - interval '30 s'", 5);
    let check = |option| {
        run(
            directory().path(),
            &[&ACKNOWLEDGED_ONCE[..], option].concat(),
            &worker,
        )
    };
    assert_reports(&check(&[]), 1, &["pauses for", "`--max-delay` below"]);
    assert_reports(&check(&["--delays=0"]), 0, &["no delays"]);
    let short = check(&["--delays=1", "--max-delay=10s"]);
    assert_reports(&short, 0, &["1 delay of up to 10 s"]);
}

#[test]
fn a_pause_before_an_event_is_tried_before_later_ones() {
    let chores = String::from_iter((0..20).map(|n| format!("SELECT {n} FROM counter; ")));
    let worker = shell_command(&format!(
        "UPDATE counter SET due = now() WHERE n = 0 AND (due IS NULL OR due < now() - interval \
         '30 s') RETURNING n; poll 20; report acknowledged; UPDATE counter SET n = 1; {chores}again"
    ));
    let options = [&ACKNOWLEDGED_ONCE[..], &["--max-states=1500"]].concat();
    let found = run(directory().path(), &options, &worker);
    assert_reports(&found, 1, &["violated: acknowledged", "pauses for"]);
}

#[test]
fn a_pause_outlasts_a_lease_that_is_longer_than_the_polling() {
    let worker = unfenced_worker("due < now() - interval '5 min'", 5);
    let found = run(directory().path(), &ACKNOWLEDGED_ONCE, &worker);
    assert_reports(&found, 1, &["pauses for"]);
    assert!(!found.1.contains("pauses for 1 h"), "{}", found.1);
}

#[test]
fn a_long_lease_of_a_crashed_worker_is_taken_over() {
    let check = |lease: &str| {
        let worker = shell_command(&format!(
            "UPDATE counter SET due = now() WHERE n = 0 AND (due IS NULL OR due < now() - interval \
             '{lease}') RETURNING n; poll 20; UPDATE counter SET n = 1; again"
        ));
        let is_done = "--at-end=SELECT n FROM counter WHERE n = 0";
        run(
            directory().path(),
            &["--crashes=1", "--delays=0", is_done],
            &worker,
        )
    };
    assert_reports(&check("15 min"), 0, &[" holds "]);
    // After the hour of recovery, idle workers still wait for a deadline within the next one.
    assert_reports(&check("2 h"), 0, &[" holds "]);
    assert_reports(&check("1 day"), 1, &["violated: at end"]);
}

/// Returns a worker that postpones a job by `wait`, and does `finish` when it sees that the job is due.
fn retrying_worker(wait: &str, finish: &str) -> String {
    shell_command(&format!(
        "UPDATE counter SET due = now() + interval '{wait}' WHERE due IS NULL; \
         SELECT n FROM counter WHERE n = 0 AND due <= now(); poll 20; {finish}; again"
    ))
}

#[test]
fn idle_workers_wait_for_a_retry() {
    let check = |wait, finish| {
        let options = ["--at-end=SELECT n FROM counter WHERE n <> 1", "--delays=0"];
        run(directory().path(), &options, &retrying_worker(wait, finish))
    };
    let guarded = "UPDATE counter SET n = n + 1 WHERE n = 0";
    assert_reports(&check("10 min", guarded), 0, &[" holds "]);
    let racing = check("10 min", "UPDATE counter SET n = n + 1");
    assert_reports(&racing, 1, &["1 row: (2)"]);
    let expected = ["1 row: (0)", "is still polling", "`--idle-after`"];
    assert_reports(&check("1 day", guarded), 1, &expected);
}

#[test]
fn workers_with_a_heartbeat_poll_until_a_retry() {
    let check = |wait, property| {
        let worker = retrying_worker(wait, "UPDATE counter SET n = 1 WHERE n = 0");
        let worker = worker.replace("SELECT n FROM", "UPDATE counter SET n = n; SELECT n FROM");
        run(directory().path(), &[property, "--delays=0"], &worker)
    };
    let finished = check("3 min", "--at-end=SELECT n FROM counter WHERE n <> 1");
    assert_reports(&finished, 0, &[" holds "]);
    let unreached = check("30 min", "--never=SELECT n FROM counter WHERE n = 1");
    assert_reports(&unreached, 0, &["some runs end about", "`--idle-after`"]);
}

#[test]
fn a_deadline_that_is_too_far_away_is_named_with_the_option_that_reaches_it() {
    let worker = retrying_worker("1 day", "UPDATE counter SET n = n + 1");
    let check = |max_delay| {
        let property = "--never=SELECT n FROM counter WHERE n > 1";
        run(
            directory().path(),
            &[property, "--delays=0", max_delay],
            &worker,
        )
    };
    assert_reports(
        &check("--max-delay=1h"),
        0,
        &["about 24 h before a deadline"],
    );
    assert_reports(&check("--max-delay=24h"), 1, &["1 row: (2)"]);
}

#[test]
fn an_instance_that_never_starts_is_not_blamed() {
    let job = "sleep 20; SELECT 1; ".repeat(5) + "sleep 1800; ";
    let worker = shell_command(&format!(
        "UPDATE counter SET n = 1 WHERE n = 0 RETURNING n; exit-unless-row; {job}\
         UPDATE counter SET n = 5"
    ));
    let options = ["--never=SELECT n FROM counter WHERE n = 5"];
    let found = run(directory().path(), &options, &worker);
    assert_reports(&found, 1, &["needs no slow instance", "`--idle-after`"]);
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
    assert_reports(&check("--delays=0"), 0, &["no delays"]);
    assert_reports(
        &check("--delays=1"),
        1,
        &["  start\n", "`--max-delay` below 31 s"],
    );
}

#[test]
fn a_long_request_that_only_stores_the_time_is_not_paused_unless_it_sets_a_deadline() {
    let reads = String::from_iter((0..40).map(|n| format!("SELECT {n}; ")));
    let check = |last: &str| {
        let request = shell_command(&format!("{reads}{last}"));
        run(directory().path(), &["--at-most-once=leased"], &request)
    };
    let stamps = check("UPDATE counter SET n = :seconds+0 WHERE n = 0 RETURNING n");
    assert_reports(
        &stamps,
        0,
        &["no delays", "store the time but send no deadline"],
    );
    let lease_in_sql = check(
        "UPDATE counter SET due = now() + interval '30 s', n = :seconds+0 \
         WHERE due IS NULL OR due < now() RETURNING n; exit-unless-row; report leased",
    );
    assert_reports(&lease_in_sql, 1, &["`--max-delay` below"]);
    let leases = check(
        "UPDATE counter SET n = :seconds+30 WHERE n < :seconds+0 RETURNING n; exit-unless-row; \
         report leased",
    );
    assert_reports(&leases, 1, &["`--max-delay` below"]);
}

#[test]
fn a_pause_ends_after_each_duration_that_a_program_sends_in_whole_seconds() {
    let worker = shell_command(
        "UPDATE counter SET n = :seconds+0 WHERE n = 0 OR n BETWEEN :seconds+-600 AND :seconds+-4 \
         RETURNING n; exit-unless-row; report leased",
    );
    let found = run(directory().path(), &["--at-most-once=leased"], &worker);
    assert_reports(&found, 1, &["`--max-delay` below 5 s"]);
}

#[test]
fn a_timeout_that_is_not_explored_is_noted() {
    let script = shell_command("SELECT 1; within 5 UPDATE counter SET n = 1; SELECT 2");
    let checked = check_alone(&script, "end", &[]);
    assert_reports(&checked, 0, &["runs a timer along with a statement"]);
}

#[test]
fn a_pause_does_not_make_another_instance_time_out() {
    let check = |work: &str| {
        let worker = shell_command(&format!(
            "SET lock_timeout = '5 s'; BEGIN; UPDATE counter SET n = n + 1; {work}; COMMIT"
        ));
        run(
            directory().path(),
            &["--at-end=SELECT n FROM counter WHERE n <> 2"],
            &worker,
        )
    };
    let paused = check("SELECT 1");
    assert_reports(&paused, 0, &[" holds "]);
    assert!(!paused.1.contains("note:"), "{}", paused.1);
    assert_reports(&check("sleep 10"), 0, &["after a timeout in some runs"]);
}

#[test]
fn a_stopped_search_says_what_multiplies() {
    let worker = unfenced_worker("due < now() - interval '30 s'", 5);
    let options = [
        "--never=SELECT WHERE false",
        "--delays=9",
        "--max-states=600",
    ];
    let expected = [
        "no violation w",
        "reruns of `sh` were for",
        "set `--delays` to",
    ];
    assert_reports(&run(directory().path(), &options, &worker), 3, &expected);
}

#[test]
fn a_stopped_search_says_when_most_steps_are_polls() {
    let worker = shell_command("SELECT n FROM counter WHERE n > 0; poll 1");
    let options = ["--never=SELECT WHERE false", "--max-states=150"];
    let expected = ["only repeated earlier ones", "use `--idle-after`"];
    assert_reports(&run(directory().path(), &options, &worker), 3, &expected);
}

/// Checks a program that polls beside one that acts once, and returns the report.
fn check_beside_poller(poller: &str, other: &str, rest: &str) -> (i32, String) {
    let directory = directory();
    let process = |name: &str, statements: &str| {
        let command = shell_command(statements);
        format!("[[process]]\nname = '{name}'\ncommand = ['sh', '-c', '''{command}''']\n")
    };
    let file = format!(
        "title = 't'\ndatabases = ['postgres']\nsetup_file = 'schema.sql'\n{rest}\n{}{}",
        process("poller", poller),
        process("other", other)
    );
    fs::write(directory.path().join("case.toml"), file).unwrap();
    rowlock(
        directory.path(),
        &["check", "--allow-programs", "case.toml"],
    )
}

#[test]
fn a_paused_program_resumes_although_the_others_only_repeat_themselves() {
    let checked = check_beside_poller(
        "UPDATE counter SET n = n + 1; sleep 20; again",
        "sleep 50; SELECT n FROM counter WHERE n > 2; exit-unless-row; \
         SELECT n FROM counter WHERE n <> :last; exit-unless-row; report changed",
        "never = [{ name = 'unchanged', report = 'changed' }]",
    );
    assert_reports(&checked, 1, &["violated: unchanged", "pauses for"]);
}

#[test]
fn another_order_of_a_routine_round_is_one_delay() {
    // Both have done everything once before they wake up together. They are not yet polling, because
    // `SELECT 2` was new.
    let check = |delays: u32| {
        let round = "UPDATE counter SET n = n + 1; UPDATE counter SET n = n - 1";
        let reads = "SELECT 1; SELECT 2; SELECT 1";
        check_beside_poller(
            &format!("sleep 10; {round}; {reads}; sleep 10; {round}; sleep 5"),
            &format!("sleep 5; {round}; {reads}; sleep 15; {round}; sleep 9"),
            &format!(
                "bounds = {{ delays = {delays}, max_delay = '1s' }}\n\
                 never = [{{ name = 'overlap', sql = 'SELECT n FROM counter WHERE n > 1' }}]"
            ),
        )
    };
    assert_reports(&check(0), 0, &["no delays"]);
    assert_reports(&check(1), 1, &["violated: overlap"]);
}

#[test]
fn a_worker_may_connect_anew_for_every_poll() {
    let worker = shell_command("SELECT n FROM counter WHERE n > 0; reconnect; poll 1");
    let checked = check_alone(&worker, "end", &["--delays=0", "--idle-after=210s"]);
    assert_reports(&checked, 0, &[" holds "]);
}

#[test]
fn removed_options_name_their_replacements() {
    for option in ["--clock=1", "--sleeps=0", "--virtual-time=off"] {
        assert_reports(
            &run(directory().path(), &[option], "true"),
            2,
            &["--delays"],
        );
    }
    for (top, own) in [("bounds = { clock = 1 }", ""), ("", "virtual_time = 'off'")] {
        let directory = directory();
        let file = format!(
            "title = 't'\ndatabases = ['postgres']\n{top}\n\
             [[process]]\nname = 'p'\ncommand = ['true']\n{own}"
        );
        fs::write(directory.path().join("old.toml"), file).unwrap();
        let checked = rowlock(directory.path(), &["check", "--allow-programs", "old.toml"]);
        assert_reports(&checked, 2, &["delays"]);
    }
}

/// Checks one instance, which must not report a line of this form.
fn check_alone(command: &str, forbidden: &str, options: &[&str]) -> (i32, String) {
    let common = ["--count=1", "--never-reports", forbidden];
    run(directory().path(), &[&common, options].concat(), command)
}

/// The number of a system call on x86-64.
const PIDFD_GETFD: u32 = 438;

/// Runs Rowlock on a shell command while a system call fails with `EPERM`, as in a container.
pub(crate) fn run_without(call: u32, arguments: &[&str], command: &str) -> (i32, String) {
    // The two calls of `prctl` set `no_new_privs` and install the filter.
    let deny = r#"$rules = pack("(SCCL)4", 32, 0, 0, 0, 21, 0, 1, shift,
            6, 0, 0, 0x50001, 6, 0, 0, 0x7fff0000);
        syscall(157, 38, 1, 0, 0, 0);
        syscall(157, 22, 2, $filter = pack("Sx6P", 4, $rules)) == 0 and exec @ARGV; die $!"#;
    let directory = directory();
    let output = Command::new("perl")
        .args(["-e", deny, &call.to_string(), env!("CARGO_BIN_EXE_rowlock")])
        .args(arguments)
        .args(["--", "sh", "-c", command])
        .current_dir(directory.path())
        .output()
        .unwrap();
    let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[test]
fn a_new_value_or_uuid_is_not_a_repetition() {
    let counts = (1..=8).map(|n| format!("UPDATE counter SET n = {n}; sleep 30; "));
    let counts = shell_command(&(counts.collect::<String>() + "report end"));
    assert_reports(&check_alone(&counts, "end", &[]), 1, &["(report end)"]);
    let jobs = shell_command(
        "INSERT INTO counter (owner) SELECT gen_random_uuid() FROM generate_series(1, 8) \
         WHERE (SELECT count(*) FROM counter) = 1; \
         UPDATE counter SET n = 1 WHERE owner = (SELECT owner FROM counter WHERE n IS NULL LIMIT 1) \
         RETURNING owner; sleep 30; again",
    );
    let all_handled = ["--at-end", "SELECT owner FROM counter WHERE n IS NULL"];
    assert_reports(&check_alone(&jobs, "end", &all_handled), 0, &[" holds "]);
}

#[test]
fn the_verdict_says_when_an_idle_worker_was_still_busy() {
    let is_busy = |statement: &str| {
        let worker = shell_command(&format!("{statement}; sleep 30; again"));
        let checked = check_alone(&worker, "end", &[]);
        assert_reports(&checked, 0, &["polling ends after 60 s idle"]);
        checked.1.contains("was still changing rows")
    };
    assert!(is_busy("UPDATE counter SET n = n + 1"));
    assert!(is_busy("SELECT n FROM counter WHERE n > :wall"));
    assert!(!is_busy("UPDATE counter SET n = n + 1 WHERE n < 1"));
}

#[test]
fn both_clocks_of_a_program_follow_the_servers() {
    let worker = shell_command("SELECT pg_sleep(10); sleep 5; report at :wall :monotonic");
    let checked = check_alone(&worker, "at * *", &[]);
    assert_reports(&checked, 1, &["(report at 15 15)"]);
}

#[test]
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
    // The system calls are `setitimer`, `timerfd_create` and `timerfd_settime`.
    let waits = r#"perl -e '$SIG{ALRM} = sub {};
        alarm 1000; sleep;
        syscall(38, 0, $every = pack("q4", 100, 0, 100, 0), 0); sleep; sleep; alarm 0;
        open($timer, "<&=", syscall(283, 1, 0));
        syscall(286, fileno($timer), 0, $every = pack("q4", 10, 0, 10, 0), 0);
        sysread($timer, $ticks, 8) for 1..3'"#;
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
    let checked = run_without(PIDFD_GETFD, &arguments, &script);
    assert_reports(&checked, 1, &["(report slept 1230)"]);
}

#[test]
fn a_fast_timer_without_an_effect_is_coalesced() {
    // The system call is `clock_gettime`, for the monotonic clock.
    let waits = r#"perl -e 'sub now { syscall(228, 1, $t = "x" x 16); @t = unpack("qq", $t);
            $t[0] + $t[1] / 1e9 }
        $end = now() + 9.99;
        select(undef, undef, undef, 0.02), $ticks++ while now() < $end;
        open($events, ">&=", $ENV{ROWLOCK_EVENT_FD});
        print $events "ticks ", $ticks < 150 ? "coalesced" : $ticks, "\n"'"#;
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
    // The system call is `timer_create`, and the signals are `SIGALRM` and `SIGVTALRM`.
    let creates = r#"perl -e 'open($events, ">&=", $ENV{ROWLOCK_EVENT_FD});
        @results = map { syscall(222, 1, $event = pack("qix52", 0, $_), $id = "x" x 4) } 14, 26;
        print $events "created @results\n"'"#;
    let script = format!("{creates}; {}", shell_command("UPDATE counter SET n = 1"));
    let checked = check_alone(&script, "created * *", &[]);
    assert_reports(&checked, 1, &["(report created -1 0)"]);
}

#[test]
fn a_crash_can_come_between_a_reply_and_an_event() {
    let worker =
        shell_command("UPDATE counter SET n = 1 WHERE n = 0 RETURNING n; poll 20; report done");
    let options = ["--crashes", "1", "--at-least-once", "done"];
    let lost = run(directory().path(), &options, &worker);
    assert_reports(&lost, 1, &["violated: done at least once"]);
}

#[test]
fn a_notification_wakes_a_listener() {
    let worker = shell_command("LISTEN jobs; NOTIFY jobs; await; await; report woken twice");
    let options = ["--at-least-once", "woken twice"];
    let woken = run(directory().path(), &options, &worker);
    assert_reports(&woken, 0, &[" holds "]);
}

#[test]
fn instances_have_different_random_numbers_and_the_servers_time() {
    let worker = shell_command(
        "sleep 3600; INSERT INTO counter (n, due) VALUES (:random, to_timestamp(:epoch)); \
         UPDATE counter SET n = 0 WHERE n = 0",
    );
    let options = [
        // A pause would come between the reading and the statement.
        "--delays=0",
        "--never",
        "SELECT n FROM counter GROUP BY n HAVING count(*) > 1",
        "--never",
        "SELECT n FROM counter WHERE abs(extract(epoch FROM due - now())) > 1",
    ];
    let checked = run(directory().path(), &options, &worker);
    assert_reports(&checked, 0, &["1 seed"]);
}

#[test]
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
fn the_verdict_says_when_timers_were_not_explored() {
    let output = crate::rowlock_command()
        .args(["run", "--count", "1", "--", "sh", "-c"])
        .arg(shell_command("SELECT 1"))
        .env("ROWLOCK_SUPERVISOR", "off")
        .env("ROWLOCK_UNCONFINED", "1")
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(
        text.contains("timers and threads of programs not explored"),
        "{text}"
    );
}

#[test]
fn killing_rowlock_leaves_no_descendant() {
    let directory = directory();
    // The child leaves the process group and drops its environment, so only the tracer knows it.
    let script = "setsid env -i sleep 600 & while :; do :; done";
    let mut rowlock = crate::rowlock_command()
        .current_dir(directory.path())
        .args(["run", "--", "sh", "-c", script])
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let eventually = |is_met: &dyn Fn() -> bool| {
        let start = Instant::now();
        while !is_met() && start.elapsed() < Duration::from_secs(30) {
            std::thread::sleep(Duration::from_millis(10));
        }
        is_met()
    };
    let has_child = || processes_in(directory.path()).contains(&"sleep".to_owned());
    let has_started = eventually(&has_child);
    rowlock.kill().unwrap();
    rowlock.wait().unwrap();
    assert!(has_started);
    assert!(eventually(&|| !has_child()));
}
