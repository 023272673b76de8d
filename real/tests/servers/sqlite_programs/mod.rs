//! Searches programs that run their own SQLite.

mod enumeration;
mod program;

use std::ops::ControlFlow;
use std::time::Duration;

use libtest_mimic::Trial;
use rowlock_model::verdict::Exploration;
use rowlock_real::proxy::Proxy;
use rowlock_real::search::{Expiry, SearchLimits, SearchOptions};
use rowlock_real::{Sandbox, Target};
use rowlock_scenarios::{Case, Scenario, Source};
use rowlock_testing::needs::needs_supervisor;
use rowlock_testing::{deep, long};

pub(crate) use self::program::run_as_program;

const JOURNALS: [&str; 2] = ["DELETE", "WAL"];

const SETUP: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, n INT); INSERT INTO t VALUES (1, 0); CREATE TABLE u (n INT)";

const CLAIM: &str = "if SELECT 1 FROM t WHERE n = 0 | UPDATE t SET n = n + 1";
const NEVER_TWICE: &str = "never = [{ name = 'twice', sql = 'SELECT n FROM t WHERE n > 1' }]";

pub(crate) fn trials() -> Vec<Trial> {
    fn trial(name: &str, test: impl FnOnce() + Send + 'static) -> Trial {
        needs_supervisor(Trial::test(format!("sqlite_programs::{name}"), || {
            test();
            Ok(())
        }))
    }
    macro_rules! in_both_modes {
        ($($test:ident),* $(,)?) => {
            vec![$(trial(stringify!($test), || JOURNALS.into_iter().for_each($test))),*]
        };
    }
    let mut trials = in_both_modes![
        only_an_immediate_transaction_protects_a_claim,
        a_file_that_the_program_names_is_replaced_and_never_changed,
        transactions_that_are_not_scheduled_never_pass,
        a_state_between_transactions_in_exclusive_mode_is_not_passed_over,
    ];
    let others = in_both_modes![
        the_connections_of_one_process_race,
        a_commit_is_found_between_two_reads_beside_an_open_cursor,
        a_crash_separates_a_report_from_its_commit,
        a_reader_without_a_busy_timeout_is_refused,
        a_busy_timeout_expires_only_if_the_holder_sleeps_for_longer,
        a_sleep_rules_out_no_order_and_polling_ends,
        a_lease_expires_only_with_a_delay,
        a_write_after_a_sleep_moves_the_clock_of_readers_and_of_views,
        each_copy_of_a_program_can_be_the_first,
        a_poller_sees_a_lease_expire_while_its_holder_sleeps,
        a_read_commutes_only_with_writes_that_it_cannot_see,
        a_file_beside_the_database_does_not_outlive_its_run,
        the_judge_compares_rows_apart_from_their_generated_keys,
    ];
    trials.extend(others.into_iter().map(long));
    let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let first = number("ROWLOCK_SEED").unwrap_or(1_000);
    let seeds = first..first + number("ROWLOCK_INPUTS").unwrap_or(200);
    trials.extend([
        trial(
            "the_first_switch_to_wal_mode_is_not_raced",
            the_first_switch_to_wal_mode_is_not_raced,
        ),
        trial(
            "only_a_comparison_with_the_clock_lets_something_expire",
            only_a_comparison_with_the_clock_lets_something_expire,
        ),
        trial("a_delay_is_no_race", a_delay_is_no_race),
        trial("a_stall_is_a_delay", a_stall_is_a_delay),
        trial(
            "a_stall_is_a_delay_if_the_rival_counts_its_polls",
            a_stall_is_a_delay_if_the_rival_counts_its_polls,
        ),
        trial(
            "a_file_ages_with_the_virtual_clock",
            a_file_ages_with_the_virtual_clock,
        ),
        long(trial("read_locks_that_are_kept_deadlock", || {
            let script = format!("PRAGMA locking_mode = EXCLUSIVE | {CLAIM}");
            expect("DELETE", NEVER_TWICE, &[&*script; 2], LOCKED);
        })),
        long(trial("finds_the_outcomes_of_all_orders", || {
            (140..152).for_each(enumeration::compare)
        })),
        deep(trial("deep_reduction", || {
            seeds.for_each(enumeration::compare)
        })),
    ]);
    trials
}

/// Returns a case with a [program] for each script. Equal neighbors are copies. `keys` are lines of TOML.
fn parse(journal: &str, keys: &str, scripts: &[&str]) -> Case {
    let executable = std::env::current_exe().unwrap();
    let mut text = format!(
        "title = 'test'\ndatabases = ['sqlite']\nsetup = 'PRAGMA journal_mode = {journal}; {SETUP}'\n{keys}\n"
    );
    for (at, copies) in scripts.chunk_by(|a, b| a == b).enumerate() {
        let command = [executable.to_str().unwrap(), program::FLAG, copies[0]];
        text += &format!(
            "[[process]]\nname = 'p{at}'\ncount = {}\ncommand = {command:?}\n",
            copies.len()
        );
    }
    let scenario = Scenario::parse(Source::new("test.toml", text));
    scenario.unwrap_or_else(|error| panic!("{error}")).cases[0].clone()
}

fn with_proxy<T>(case: &Case, work: impl FnOnce(&mut Proxy, &SearchOptions<'_>) -> T) -> T {
    let limits = SearchLimits {
        states: 1_000_000,
        depth: 200,
        program_timeout: Duration::from_secs(3_600),
        busy_timeout: Duration::from_secs(3_600),
        is_interrupted: || false,
    };
    let mut proxy = Proxy::open(&"sqlite".parse::<Target>().unwrap(), Sandbox::On).unwrap();
    assert!(!proxy.is_lost());
    work(
        &mut proxy,
        &SearchOptions::new(case, limits, &|| ControlFlow::Continue(())),
    )
}

/// Searches a case, and checks that each text is in its verdict, in its counterexample or in its notes. Returns
/// the number of runs of any kind.
#[track_caller]
fn expect(journal: &str, keys: &str, scripts: &[&str], texts: &[&str]) -> u64 {
    let case = parse(journal, keys, scripts);
    let (result, totals) = with_proxy(&case, |proxy, options| {
        (proxy.explore(options), proxy.totals())
    });
    let Exploration { verdict, notes, .. } = result.unwrap().exploration;
    let found = format!("{verdict:?} {notes:?}");
    assert!(
        texts.iter().all(|text| found.contains(text)),
        "{journal}, {scripts:?}: {texts:?} in {found}"
    );
    println!("{} runs, {journal}: {texts:?}", totals.runs);
    totals.runs
}

const HOLDS: &[&str] = &["Holds"];
const TWICE: &[&str] = &["Violated", "update t where id = 1: n = 2, was 1"];
const LOCKED: &[&str] = &["Violated", "database is locked"];

fn only_an_immediate_transaction_protects_a_claim(journal: &str) {
    let [deferred, immediate] =
        ["", "IMMEDIATE"].map(|mode| format!("BEGIN {mode} | {CLAIM} | COMMIT"));
    assert!(expect(journal, NEVER_TWICE, &[CLAIM; 2], TWICE) <= 15);
    assert!(expect(journal, NEVER_TWICE, &[&*deferred; 2], LOCKED) <= 45);
    // After the serial run, there is one run for each worker that can get the job.
    assert_eq!(expect(journal, NEVER_TWICE, &[&*immediate; 3], HOLDS), 4);
    let always_commits = "BEGIN IMMEDIATE | UPDATE t SET n = 1 WHERE n = 0 | COMMIT";
    assert_eq!(expect(journal, NEVER_TWICE, &[always_commits; 3], HOLDS), 4);
}

fn the_connections_of_one_process_race(journal: &str) {
    for (begin, expected) in [
        ("SELECT 1", TWICE),
        ("BEGIN", LOCKED),
        ("BEGIN IMMEDIATE", HOLDS),
    ] {
        let script = format!("{begin} | {CLAIM} | try COMMIT");
        expect(
            journal,
            &format!("{NEVER_TWICE}\nallow_no_contention = true"),
            &[&format!("{script} & {script}")],
            expected,
        );
    }
}

fn a_commit_is_found_between_two_reads_beside_an_open_cursor(journal: &str) {
    let keys = "never = [{ name = 'changed', report = 'changed' }]";
    let reader = "cursor SELECT n FROM t | SELECT n FROM t | if SELECT 1 FROM t WHERE n <> $last | report changed";
    // With a rollback journal, the writer waits for the cursor, and keeps the other connection out meanwhile.
    let expected = if journal == "WAL" {
        &["Violated", "(report changed)"]
    } else {
        LOCKED
    };
    expect(journal, keys, &[reader, "UPDATE t SET n = 1"], expected);
}

fn a_crash_separates_a_report_from_its_commit(journal: &str) {
    let keys = |bound: &str| {
        format!(
            "bounds = {{ crashes = 1 }}\nat_end = [{{ name = 'once', report = 'sent', {bound} = 1 }}]"
        )
    };
    let before = format!("BEGIN IMMEDIATE | {CLAIM} | report sent | COMMIT");
    let after = format!("BEGIN IMMEDIATE | {CLAIM} | COMMIT | report sent");
    for (script, violated, kept) in [
        (before, "at_most", "at_least"),
        (after, "at_least", "at_most"),
    ] {
        expect(
            journal,
            &keys(violated),
            &[&*script; 2],
            &["Violated", "Crash"],
        );
        expect(journal, &keys(kept), &[&*script; 2], HOLDS);
    }
}

fn a_reader_without_a_busy_timeout_is_refused(journal: &str) {
    let writer = "UPDATE t SET n = 1";
    expect(
        journal,
        NEVER_TWICE,
        &["PRAGMA busy_timeout = 0 | SELECT n FROM t", writer],
        LOCKED,
    );
    expect(journal, NEVER_TWICE, &["SELECT n FROM t", writer], HOLDS);
}

fn a_busy_timeout_expires_only_if_the_holder_sleeps_for_longer(journal: &str) {
    // The default timeout of rusqlite is five seconds.
    for (ms, expected) in [(2_000, HOLDS), (6_000, LOCKED)] {
        let script = format!("BEGIN IMMEDIATE | {CLAIM} | sleep {ms} | COMMIT");
        expect(journal, NEVER_TWICE, &[&*script; 2], expected);
    }
}

fn a_sleep_rules_out_no_order_and_polling_ends(journal: &str) {
    expect(
        journal,
        NEVER_TWICE,
        &[CLAIM, &format!("sleep 60000 | {CLAIM}")],
        TWICE,
    );
    let mutex = "until UPDATE t SET n = n + 1 WHERE n = 0 RETURNING n | UPDATE t SET n = 0";
    expect(journal, NEVER_TWICE, &[mutex; 2], HOLDS);
}

fn a_lease_expires_only_with_a_delay(journal: &str) {
    // The worker reads the clock before it first uses the file.
    let script = "SELECT unixepoch() | if UPDATE t SET n = $last + 86400 WHERE n < $last RETURNING n \
                  | report handled | DELETE FROM t";
    let once = "never = [{ name = 'once', report = 'handled', at_most = 1 }]";
    let in_future =
        "never = [{ name = 'future', sql = 'SELECT n FROM t WHERE n > unixepoch() + 86401' }]";
    for (property, bounds, expected) in [
        (once, "", HOLDS),
        (once, "delays = 1", HOLDS),
        (
            once,
            "delays = 1, max_delay = '25h'",
            &["Violated", "Advance"],
        ),
        (in_future, "delays = 1", HOLDS),
    ] {
        expect(
            journal,
            &format!("{property}\nbounds = {{ {bounds} }}"),
            &[script; 2],
            expected,
        );
    }
}

fn only_a_comparison_with_the_clock_lets_something_expire() {
    let lease = |now: &str, length: &str| {
        format!(
            "SELECT unixepoch() | if UPDATE t SET n = {now} + {length} WHERE n < {now} RETURNING n \
             | INSERT INTO u VALUES (1) | DELETE FROM t"
        )
    };
    let stamps = "INSERT INTO u VALUES (unixepoch()) | INSERT INTO u VALUES (datetime('now'))";
    let session = "INSERT INTO u VALUES (unixepoch() + 7200) RETURNING rowid \
                   | if SELECT 1 FROM u WHERE rowid = $last AND n > unixepoch() | UPDATE t SET n = n + 1";
    let status = "INSERT INTO u VALUES (unixepoch() + 30) \
                  | INSERT INTO u SELECT min(n) < unixepoch() FROM u WHERE n > 1";
    for (script, expected) in [
        (&*lease("unixepoch()", "30"), Expiry::WithinMaxDelay),
        (&lease("julianday()", "0.01"), Expiry::WithinMaxDelay),
        (&lease("$last", "30"), Expiry::WithinMaxDelay),
        (
            &lease("$last", "7200"),
            Expiry::LongLease {
                delay_ms: 3 * 3_600_000,
            },
        ),
        (
            &format!(
                "SELECT unixepoch() | sleep 60000 | {}",
                lease("$last", "30")
            ),
            Expiry::WithinMaxDelay,
        ),
        (session, Expiry::BeyondMaxDelay),
        (status, Expiry::WithinMaxDelay),
        (
            &status.replace("30", "7200"),
            Expiry::LongLease {
                delay_ms: 25 * 3_600_000,
            },
        ),
        (stamps, Expiry::NotSeen),
    ] {
        let case = parse("DELETE", "", &[script; 2]);
        let found = with_proxy(&case, |proxy, options| proxy.find_expiry(options));
        assert_eq!(found.unwrap(), expected, "{script}");
    }
}

fn a_delay_is_no_race() {
    let keys = "guarantees = ['no race']\nbounds = { delays = 1 }";
    // A job that runs at most once a minute rightly runs twice if an hour passes in between.
    let claim = "UPDATE t SET n = unixepoch() + 60";
    let is_due = "WHERE n < unixepoch()";
    let work = "INSERT INTO u VALUES (unixepoch())";
    let atomic = format!("if {claim} {is_due} RETURNING n | {work}");
    expect("DELETE", keys, &[&*atomic; 2], HOLDS);
    let racy = format!("if SELECT 1 FROM t {is_due} | {claim} | {work}");
    expect("DELETE", keys, &[&*racy; 2], &["Violated", "Twice"]);
}

fn a_poller_sees_a_lease_expire_while_its_holder_sleeps(journal: &str) {
    let script = "until UPDATE t SET n = unixepoch() + 86400 WHERE n < unixepoch() RETURNING n \
                  | INSERT INTO u VALUES (1) | sleep 90000000 | DELETE FROM u";
    let keys =
        "never = [{ name = 'one holder', sql = 'SELECT count(*) FROM u HAVING count(*) > 1' }]";
    expect(
        journal,
        keys,
        &[script; 2],
        &["one holder", "(sleep for 25 h)"],
    );
}

fn a_read_commutes_only_with_writes_that_it_cannot_see(journal: &str) {
    let writer = "UPDATE t SET n = 1 | UPDATE t SET n = 0";
    assert_eq!(
        expect(
            journal,
            NEVER_TWICE,
            &["SELECT n FROM u | SELECT n FROM u", writer],
            HOLDS
        ),
        2
    );
    let keys = "never = [{ name = 'seen', report = 'seen' }]";
    for (reader, writer) in [
        ("if SELECT 1 FROM t WHERE n = 1", writer),
        (
            "PRAGMA mmap_size = 1000000 | if SELECT 1 FROM t WHERE n = 1",
            writer,
        ),
        (
            "if SELECT 1 FROM pragma_user_version WHERE user_version",
            "PRAGMA user_version = 1 | PRAGMA user_version = 0",
        ),
    ] {
        // The reads of the writer keep the first run, in which the processes take turns, from showing the change.
        let writer = format!("{}{writer}", "SELECT n FROM u | ".repeat(5));
        expect(
            journal,
            keys,
            &[&format!("{reader} | report seen"), &writer],
            &["Violated", "(report seen)"],
        );
    }
}

fn a_file_beside_the_database_does_not_outlive_its_run(journal: &str) {
    let script = "SELECT n FROM u | unless $path.done | UPDATE t SET n = n + 1 | create $path.done";
    expect(journal, NEVER_TWICE, &[script; 2], TWICE);
}

fn a_file_ages_with_the_virtual_clock() {
    let keys = "never = [{ name = 'wrong', report = 'wrong' }]\nallow_no_contention = true";
    let script = "sleep 60000 | UPDATE t SET n = 1 | create $path.lock | sleep 7000 | age $path.lock \
                  | if SELECT 1 WHERE $last <> 7 | report wrong";
    expect("DELETE", keys, &[script], HOLDS);
    let other = script.replace("<> 7", "= 7");
    expect("DELETE", keys, &[&other], &["Violated"]);
}

fn a_stall_is_a_delay() {
    let claim = "UPDATE t SET n = unixepoch() + 8 WHERE n < unixepoch() RETURNING n";
    let holder = |work: &str| format!("if {claim} | report handled | {work} | DELETE FROM t");
    let quick = holder("SELECT 1");
    let rival = format!("sleep 10000 | {quick}");
    let once = "never = [{ name = 'once', report = 'handled', at_most = 1 }]";
    let punctual = format!("{once}\nbounds = {{ delays = 0 }}");
    expect("DELETE", &punctual, &[&quick, &rival], HOLDS);
    let delay = "this needs a delay, in which p0 stands still for 10";
    expect("DELETE", once, &[&quick, &rival], &["Violated", delay]);
    let slow = holder("sleep 9500");
    expect("DELETE", &punctual, &[&slow, &rival], &["Violated"]);
    // A race needs the order of a stall, but not its time.
    let racy = format!("INSERT INTO u VALUES (unixepoch()) | {CLAIM}");
    let late = format!("sleep 10000 | {racy}");
    let keys = format!("{NEVER_TWICE}\nbounds = {{ delays = 0 }}");
    expect("DELETE", &keys, &[&racy, &late], TWICE);
}

fn a_stall_is_a_delay_if_the_rival_counts_its_polls() {
    let holder = |work: &str| format!("UPDATE t SET n = 1 | {work} | UPDATE t SET n = 0");
    let is_held = "if SELECT 1 FROM t WHERE n = 1";
    let rival = format!("{is_held} | sleep 5000 | {is_held} | report takeover");
    let keys = "never = [{ name = 'takeover', report = 'takeover' }]";
    let punctual = format!("{keys}\nbounds = {{ delays = 0 }}");
    let quick = holder("SELECT 1");
    let slow = holder("sleep 6000");
    let delay = "a delay, in which p0 stands still for 5";
    expect("DELETE", keys, &[&quick, &rival], &["Violated", delay]);
    let remedy = ["Incomplete", delay, "--faults"];
    expect("DELETE", &punctual, &[&quick, &rival], &remedy);
    expect("DELETE", &punctual, &[&slow, &rival], &["Violated"]);
    // A double claim needs no delay, whatever its workers do before and after it.
    let keys = "never = [{ name = 'once', report = 'done', at_most = 1 }]\nbounds = { delays = 0 }";
    let racy = format!("{CLAIM} | sleep 1000 | report done | sleep 5000 | SELECT n FROM t");
    let late = format!("SELECT n FROM u | sleep 7000 | {racy}");
    expect("DELETE", keys, &[&*racy; 2], &["Violated"]);
    expect("DELETE", keys, &[&racy, &late], &["Violated"]);
}

fn each_copy_of_a_program_can_be_the_first(journal: &str) {
    for order in ["<", ">"] {
        let sql = format!("SELECT 1 FROM u a, u b WHERE a.rowid < b.rowid AND a.n {order} b.n");
        let keys = format!("never = [{{ name = 'order', sql = '{sql}' }}]");
        expect(
            journal,
            &keys,
            &["INSERT INTO u VALUES ($pid)"; 2],
            &["Violated"],
        );
    }
}

fn a_write_after_a_sleep_moves_the_clock_of_readers_and_of_views(journal: &str) {
    let holder = "UPDATE t SET n = unixepoch() + 30 | open $path | sleep 60000 | INSERT INTO u VALUES (1) | DELETE FROM t";
    let reaper = "if SELECT 1 FROM t WHERE n BETWEEN 1 AND unixepoch() | report expired";
    for scripts in [[holder, reaper], [reaper, holder]] {
        expect(
            journal,
            "never = [{ name = 'late', report = 'expired' }]",
            &scripts,
            &["(report expired)"],
        );
    }
    let view = "CREATE VIEW future AS SELECT n FROM u WHERE n > unixepoch()";
    let keys = "never = [{ name = 'future', sql = 'SELECT n FROM future' }]";
    expect(
        journal,
        keys,
        &[view, "sleep 9000000 | INSERT INTO u VALUES (unixepoch())"],
        HOLDS,
    );
}

fn the_judge_compares_rows_apart_from_their_generated_keys(journal: &str) {
    let keys = "guarantees = ['no race']";
    expect(
        journal,
        keys,
        &["INSERT INTO t (n) VALUES (3) | INSERT INTO t (n) VALUES (4)"; 2],
        HOLDS,
    );
    let now = "CAST(unixepoch('subsec') * 1000 AS INT)";
    let timed = format!(
        "SELECT {now} FROM t | UPDATE t SET n = n + 1 | INSERT INTO u VALUES ({now} - $last)"
    );
    expect(journal, keys, &[&*timed; 2], HOLDS);
    let add = |amount: u32| format!("SELECT n FROM t | UPDATE t SET n = $last + {amount}");
    expect(journal, keys, &[&add(1), &add(2)], &["Violated", "Lost"]);
    // Without the statements, an update to the same value looks like one that has matched no row.
    expect(journal, keys, &[&*add(1); 2], &["Review"]);
}

fn a_file_that_the_program_names_is_replaced_and_never_changed(journal: &str) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("app.db");
    rusqlite::Connection::open(&path)
        .unwrap()
        .execute_batch(SETUP)
        .unwrap();
    let original = std::fs::read(&path).unwrap();
    let script = format!("open {} | {CLAIM}", path.display());
    let case = parse(journal, NEVER_TWICE, &[&*script; 2]);
    match with_proxy(&case, |proxy, options| proxy.explore(options)) {
        Ok(result) => assert!(format!("{:?}", result.exploration.verdict).contains(TWICE[1])),
        // The system has no user namespaces.
        Err(error) => assert!(
            error.to_string().contains("cannot put a private copy"),
            "{error}"
        ),
    }
    assert_eq!(std::fs::read(&path).unwrap(), original);
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
}

fn transactions_that_are_not_scheduled_never_pass(journal: &str) {
    expect(journal, NEVER_TWICE, &["SELECT 1"; 2], &["Vacuous"]);
    let misspelled = "never = [{ name = 'once', report = 'send', at_most = 1 }]";
    let writer = "UPDATE t SET n = 1";
    expect(
        journal,
        misspelled,
        &[&format!("{writer} | report sent"), writer],
        &["Vacuous", "NoEvent"],
    );
    let second = "UPDATE t SET n = 1 | open $path.other | PRAGMA user_version";
    expect(
        journal,
        NEVER_TWICE,
        &[second; 2],
        &["Incomplete", "more than one SQLite file"],
    );
    let other_locks =
        "open file:$path?vfs=unix-none | PRAGMA locking_mode = EXCLUSIVE | UPDATE t SET n = 1";
    expect(
        journal,
        NEVER_TWICE,
        &[other_locks; 2],
        &["Incomplete", "in the standard way"],
    );
}

fn a_state_between_transactions_in_exclusive_mode_is_not_passed_over(journal: &str) {
    let script = "PRAGMA locking_mode = EXCLUSIVE | UPDATE t SET n = 2 | UPDATE t SET n = 1";
    let keys = format!("{NEVER_TWICE}\nallow_no_contention = true");
    let incomplete = &["Incomplete", "locking_mode = EXCLUSIVE"];
    expect(journal, &keys, &[script], incomplete);
    let released = format!("{script} | PRAGMA locking_mode = NORMAL | UPDATE t SET n = -1");
    expect(journal, &keys, &[&released], incomplete);
    let unmarked = format!("PRAGMA journal_mode = MEMORY | PRAGMA synchronous = OFF | {script}");
    expect(
        journal,
        &keys,
        &[&unmarked],
        &["Incomplete", "locking_mode"],
    );
    expect(journal, &keys.replace("never", "at_end"), &[script], HOLDS);
}

fn the_first_switch_to_wal_mode_is_not_raced() {
    let script = format!("PRAGMA journal_mode = WAL | BEGIN IMMEDIATE | {CLAIM} | COMMIT");
    expect(
        "DELETE",
        NEVER_TWICE,
        &[&*script; 2],
        &["Holds", "the first switch was not checked"],
    );
}
