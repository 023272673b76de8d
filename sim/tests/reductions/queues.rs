//! Checks dead columns, scalarsets, time abstraction and the merging of ended processes, on
//! scenario files in which workers store names, UUIDs and timestamps.
//!
//! Every update that matches a row leaves a mark in its column `n`, so the final values of `n`
//! reveal which statements took effect in which order.

use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use rowlock_engine::database::BoxedEngine;
use rowlock_explorer::{ExploreError, Explorer, InjectedBug, OutcomeSet, Reductions};
use rowlock_model::verdict::{Limits, Verdict};
use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;
use rowlock_postgres::Postgres;
use rowlock_scenarios::{Scenario, Source};
use rowlock_sqlite::Sqlite;

use super::{LIMIT_PREFIX, check, compare, long_test_rng, quick, rng};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Server {
    Postgres,
    MySql,
    Sqlite,
}

/// A scenario in SQL that is common to the servers, except for the placeholders `UUID`, `TIME`
/// (the types), `NEW_UUID`, and `10S`, `20S` and `30S` (intervals).
#[derive(Clone, Debug)]
pub(super) struct Queue {
    server: Server,
    isolation: &'static str,
    extra_setup: Vec<&'static str>,
    bounds: String,
    workers: usize,
    /// The steps of the workers, as TOML tables.
    steps: Vec<String>,
}

impl Queue {
    fn new(server: Server, bounds: &str, steps: &[String]) -> Queue {
        Queue {
            server,
            isolation: "read committed",
            extra_setup: Vec::new(),
            bounds: format!("preemptions = 0, {bounds}"),
            workers: 2,
            steps: steps.to_vec(),
        }
    }

    fn text(&self) -> String {
        let (database, [uuid, time, new_uuid], interval): (_, _, fn(u8) -> String) =
            match self.server {
                Server::Postgres => (
                    "postgres",
                    ["uuid", "timestamptz", "gen_random_uuid()"],
                    |seconds| format!("interval '{seconds} seconds'"),
                ),
                Server::MySql => ("mysql", ["char(36)", "datetime", "uuid()"], |seconds| {
                    format!("interval {seconds} second")
                }),
                Server::Sqlite => (
                    "sqlite",
                    ["text", "text", "hex(randomblob(8))"],
                    |seconds| format!("'{seconds} seconds'"),
                ),
            };
        let isolation = match self.server {
            Server::Sqlite => String::new(),
            _ => format!("isolation = ['{}']", self.isolation),
        };
        let mut text = format!(
            "title = 'queue'\ndatabases = ['{database}']\n{isolation}\nallow_no_contention = true\n\
             setup = '''\nCREATE TABLE job (id int PRIMARY KEY, n bigint NOT NULL DEFAULT 0, \
             owner varchar(20), note varchar(20), token UUID, lease TIME, seen TIME);\n\
             INSERT INTO job (id) VALUES (1), (2);\n{}'''\nbounds = {{ {} }}\n\
             [[process]]\nname = 'w'\ncount = {}\nstep = [\n{},\n]\n",
            self.extra_setup.join("\n"),
            self.bounds,
            self.workers,
            self.steps.join(",\n"),
        );
        for (placeholder, sql) in [
            ("NEW_UUID", new_uuid),
            ("UUID", uuid),
            ("TIME,", &format!("{time},")),
            ("TIME)", &format!("{time})")),
        ] {
            text = text.replace(placeholder, sql);
        }
        for seconds in [10, 20, 30] {
            text = text.replace(&format!("{seconds}S"), &interval(seconds));
        }
        text
    }

    pub(super) fn explorer(&self, properties: &str) -> Explorer {
        self.explorer_for(self.text() + properties)
    }

    /// Returns an explorer for the scenario after `rewrite` has changed its text.
    pub(super) fn rewritten_explorer(&self, rewrite: fn(&str) -> String) -> Explorer {
        self.explorer_for(rewrite(&self.text()))
    }

    fn explorer_for(&self, text: String) -> Explorer {
        let source = Source::new("queue.toml", text);
        let scenario = Scenario::parse(source).unwrap_or_else(|e| panic!("{e}\n{}", self.text()));
        let server: BoxedEngine = match self.server {
            Server::Postgres => Box::new(Postgres::default()),
            Server::MySql => Box::new(MySql::new(Flavor::MYSQL)),
            Server::Sqlite => Box::new(Sqlite::default()),
        };
        rowlock_sim::scenario::explorer(&scenario.cases[0], server, &|_| None)
            .expect("there is no actor")
    }

    fn outcomes(&self, reductions: Reductions, bug: InjectedBug) -> Result<OutcomeSet, String> {
        let limits = Limits {
            states: 6_000,
            ..Limits::default()
        };
        let explorer = self.explorer("").limits(limits).reductions(reductions);
        let query = "SELECT id, n FROM job ORDER BY id";
        let outcomes = match explorer.injected_bug(bug).outcomes_of(query) {
            Err(ExploreError::Unsupported(found)) => Err(format!("unsupported: {}", found.what)),
            other => other.map_err(|error| error.to_string()),
        }?;
        let mut violated = outcomes.violated.keys();
        match violated.find(|name| name.starts_with(LIMIT_PREFIX)) {
            Some(limit) => Err(limit.clone()),
            None => Ok(outcomes),
        }
    }

    /// Compares the outcomes under `reductions` with all outcomes, and returns both state counts.
    fn check(&self, reductions: Reductions, bug: InjectedBug) -> Result<(u64, u64), String> {
        let all = self.outcomes(Reductions::NONE, InjectedBug::Nothing)?;
        let reduced = self.outcomes(reductions, bug);
        let reduced = reduced.map_err(|error| format!("only with reductions: {error}"))?;
        compare(&all, &reduced, &self.text())?;
        Ok((all.states, reduced.states))
    }

    /// Asserts that all reductions together keep every outcome, and returns their state count.
    #[track_caller]
    fn reduced_states(&self) -> u64 {
        let counts = self.check(Reductions::ALL, InjectedBug::Nothing);
        counts.unwrap_or_else(|error| panic!("{error}")).1
    }

    /// Returns whether all reductions need fewer states than `without`. Both must keep every outcome.
    #[track_caller]
    fn is_reduced_without(&self, without: Reductions) -> bool {
        let counts = self.check(without, InjectedBug::Nothing);
        self.reduced_states() < counts.unwrap_or_else(|error| panic!("{error}")).1
    }

    #[track_caller]
    fn assert_loses_outcomes(&self, bug: InjectedBug) {
        self.reduced_states();
        let error = self
            .check(Reductions::ALL, bug)
            .expect_err("nothing is lost");
        assert!(error.starts_with(&self.text()), "{error}");
    }
}

fn sql(text: &str) -> String {
    format!("{{ sql = \"{text}\", on_error = 'continue' }}")
}

/// An update that leaves the mark `mark`.
fn update(mark: usize, set: &str, condition: &str) -> String {
    let comma = if set.is_empty() { "" } else { ", " };
    sql(&format!(
        "UPDATE job SET n = n * 7 + {mark}{comma}{set} WHERE {condition}"
    ))
}

fn take(condition: &str, order: &str) -> String {
    let query = format!("SELECT id, owner, token FROM job WHERE {condition} ORDER BY {order}");
    format!("{{ name = 'take', sql = \"{query} LIMIT 1\", on_error = 'continue' }}")
}

const ASSIGNMENTS: [&[&str]; 5] = [
    &["owner = :process", "owner = :process", "owner = NULL"],
    &["token = NEW_UUID", "token = NEW_UUID", "token = NULL"],
    &[
        "lease = now() + 30S",
        "lease = now() + 10S",
        "lease = now()",
        "lease = lease + 10S",
    ],
    &[
        "note = :process",
        "note = 'x'",
        "note = 'x'",
        "note = 'y'",
        "note = owner",
        "note = 'w-1'",
    ],
    &["seen = now()", "seen = now()", "seen = lease"],
];

/// Conditions that keep all reductions applicable.
const PLAIN_CONDITIONS: [&str; 13] = [
    "id > 0",
    "note = 'x' AND lease < now()",
    "(note IS NULL OR (note = 'x' AND lease <= now()))",
    "owner IS NULL",
    "owner = :process",
    "owner <> :process",
    "token IS NULL",
    "note IS NULL",
    "(lease IS NULL OR lease < now())",
    "(lease IS NULL OR lease <= now())",
    "(lease IS NULL OR lease < now() - 20S)",
    "lease > now()",
    "lease + 10S >= now()",
];

/// Conditions that observe more than some reduction preserves.
const OBSERVING_CONDITIONS: [&str; 9] = [
    "owner < :process",
    "owner = 'w-1'",
    "upper(owner) = 'W-2'",
    "note = owner",
    "note < owner",
    "seen < lease",
    "seen < now()",
    "lease > '2030-01-01 00:00:35'",
    "token > (SELECT t FROM (SELECT min(id) AS i, token AS t FROM job WHERE id = 1 GROUP BY token) x)",
];

fn condition() -> impl Strategy<Value = &'static str> {
    prop_oneof![
        6 => select(&PLAIN_CONDITIONS[..]),
        1 => select(&OBSERVING_CONDITIONS[..]),
    ]
}

fn assignments() -> impl Strategy<Value = String> {
    let columns = subsequence(&ASSIGNMENTS[..], 0..=3);
    let choose = |columns: Vec<&'static [&'static str]>| -> Vec<_> {
        columns.into_iter().map(select).collect()
    };
    columns.prop_flat_map(choose).prop_map(|set| set.join(", "))
}

/// The steps after `take`. Each element is a sequence of steps.
fn later_steps(mark: usize) -> impl Strategy<Value = Vec<String>> {
    let row = select(&["id = 1", "id = 2", "id = :take.id", "id = :take.id"][..]);
    let fence = select(&["token = :take.token", "owner = :take.owner", "id > 0"][..]);
    let when = select(
        &[
            "take.owner == process",
            "take.owner < process",
            "take.rows > 0",
        ][..],
    );
    prop_oneof![
        6 => (assignments(), row, condition())
            .prop_map(move |(set, row, test)| vec![update(mark, &set, &format!("{row} AND {test}"))]),
        2 => (assignments(), fence)
            .prop_map(move |(set, fence)| vec![update(mark, &set, &format!("id = :take.id AND {fence}"))]),
        1 => when.prop_map(move |when| {
            vec![update(mark, "", "id = 2").replacen('{', &format!("{{ when = '{when}',"), 1)]
        }),
        // Only the row count shows whether MySQL changed the row.
        1 => assignments().prop_filter("something is set", |set| !set.is_empty()).prop_map(move |set| vec![
            format!("{{ name = 's{mark}', sql = \"UPDATE job SET {set} WHERE id = 1\", on_error = 'continue' }}"),
            update(mark, "", "id = 2").replacen('{', &format!("{{ when = 's{mark}.affected > 0',"), 1),
        ]),
        1 => select(&["{ sleep = '15s' }", "{ sleep = '31s' }"][..]).prop_map(|step| vec![step.to_owned()]),
    ]
}

pub(super) fn queues() -> impl Strategy<Value = Queue> {
    let indexes = [
        "CREATE INDEX job_owner ON job (owner);",
        "CREATE INDEX job_token ON job (token);",
        "CREATE INDEX job_lease ON job (lease);",
        "CREATE UNIQUE INDEX job_note ON job (note);",
        "ALTER TABLE job ADD CHECK (note <> 'w-1');",
        "UPDATE job SET lease = now() - 10S WHERE id = 2;",
    ];
    let setup = prop_oneof![2 => Just(Vec::new()), 1 => subsequence(indexes.to_vec(), 1)];
    let server = select(&[Server::Postgres, Server::MySql][..]);
    let levels = [
        "read committed",
        "read committed",
        "repeatable read",
        "serializable",
    ];
    let order = select(&["id", "id", "id", "lease, id", "owner, id", "token, id"][..]);
    let first = (
        assignments(),
        select(&["id = 1", "id > 0"][..]),
        condition(),
    );
    let faults = select(&["crashes = 0", "crashes = 1", "crashes = 1", "drops = 1"][..]);
    let bounds = (faults, 0..=2u8, prop::bool::weighted(0.15));
    let steps = (
        first,
        (condition(), order),
        later_steps(2),
        prop::option::of(later_steps(3)),
    );
    let shape = (prop::bool::weighted(0.3), prop::bool::weighted(0.15));
    (
        (server, select(levels.to_vec()), setup),
        bounds,
        steps,
        shape,
    )
        .prop_map(
            |((server, isolation, extra_setup), bounds, steps, (has_transaction, has_three))| {
                let ((set, row, test), (condition, order), second, third) = steps;
                let mut steps = vec![
                    update(1, &set, &format!("{row} AND {test}")),
                    take(condition, order),
                ];
                steps.extend(second);
                if has_transaction {
                    steps.insert(0, sql("BEGIN"));
                    steps.push(sql("COMMIT"));
                }
                steps.extend(third.into_iter().flatten());
                let (faults, clock, preempts) = bounds;
                Queue {
                    server,
                    isolation,
                    extra_setup,
                    bounds: format!(
                        "{faults}, clock = {clock}, preemptions = {}",
                        u8::from(preempts)
                    ),
                    workers: 2 + usize::from(has_three && clock == 0),
                    steps,
                }
            },
        )
}

const ABSTRACTION_ONLY: Reductions = Reductions {
    dead_columns: true,
    scalarsets: true,
    time_abstraction: true,
    ended_processes: true,
    symmetry: true,
    ..Reductions::NONE
};

fn keeps_outcomes(queue: &Queue) -> Result<(), String> {
    let all = queue.outcomes(Reductions::NONE, InjectedBug::Nothing)?;
    for reductions in [Reductions::ALL, ABSTRACTION_ONLY] {
        let reduced = queue.outcomes(reductions, InjectedBug::Nothing);
        let reduced = reduced.map_err(|error| format!("only with reductions: {error}"))?;
        compare(&all, &reduced, &queue.text())?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn random_queues_keep_all_outcomes() {
    check(quick(200), rng(), &queues(), keeps_outcomes);
}

#[test]
#[ignore = "run by .ci/deep"]
fn many_random_queues_keep_all_outcomes() {
    check(5_000, long_test_rng(), &queues(), keeps_outcomes);
}

const SERVERS: [Server; 2] = [Server::Postgres, Server::MySql];

const NO_SCALARSETS: Reductions = Reductions {
    scalarsets: false,
    ..Reductions::ALL
};
const NO_DEAD_COLUMNS: Reductions = Reductions {
    dead_columns: false,
    ..NO_SCALARSETS
};
const NO_TIME_ABSTRACTION: Reductions = Reductions {
    time_abstraction: false,
    ..Reductions::ALL
};

#[test]
fn identifiers_are_renamed_unless_they_are_ordered() {
    for server in SERVERS {
        for (column, value) in [("owner", ":process"), ("token", "NEW_UUID")] {
            let steps = |order| {
                [
                    update(1, &format!("{column} = {value}"), "id = 1"),
                    take("id > 0", order),
                    update(2, "", &format!("{column} = :take.{column}")),
                ]
            };
            let mut queue = Queue::new(server, "crashes = 1", &steps("id"));
            assert!(queue.is_reduced_without(NO_SCALARSETS), "{queue:?}");
            queue.extra_setup = match column {
                "owner" => vec!["CREATE INDEX job_owner ON job (owner);"],
                _ => vec!["CREATE INDEX job_token ON job (token);"],
            };
            assert!(!queue.is_reduced_without(NO_SCALARSETS), "{queue:?}");
            let sorted = Queue::new(server, "crashes = 1", &steps(column));
            assert!(!sorted.is_reduced_without(NO_SCALARSETS), "{sorted:?}");
        }
    }
}

#[test]
fn a_name_that_is_compared_with_a_constant_is_not_renamed() {
    for server in SERVERS {
        for test in [
            "owner = 'w-2'",
            "owner = 'W-2'",
            "upper(owner) = 'W-2'",
            "owner < :process",
        ] {
            let steps = [update(1, "owner = :process", "id = 1"), update(2, "", test)];
            let queue = Queue::new(server, "crashes = 1", &steps);
            assert!(!queue.is_reduced_without(NO_SCALARSETS), "{queue:?}");
        }
    }
}

/// Returns whether omitting `note` saves states when two updates set it in either order.
fn is_note_dead(server: Server, extra_setup: &'static str, reader: &str) -> bool {
    let set = |value| format!("UPDATE job SET n = n + 1, note = {value} WHERE id = 1");
    let steps = [sql(&set("'a'")), sql(&set("'b'")), sql(reader)];
    let mut queue = Queue::new(server, "crashes = 0", &steps);
    queue.extra_setup = vec![extra_setup];
    let with = queue.check(NO_SCALARSETS, InjectedBug::Nothing).unwrap();
    with.1
        < queue
            .check(NO_DEAD_COLUMNS, InjectedBug::Nothing)
            .unwrap()
            .1
}

#[test]
fn a_column_is_live_if_anything_reads_it() {
    let query = "SELECT id FROM job WHERE id = 1";
    for server in SERVERS {
        assert!(is_note_dead(server, "", query));
        assert!(!is_note_dead(server, "", "SELECT * FROM job WHERE id = 1"));
        assert!(!is_note_dead(
            server,
            "CREATE INDEX i ON job (note);",
            query
        ));
        assert!(!is_note_dead(
            server,
            "ALTER TABLE job ADD CHECK (note <> 'c');",
            query
        ));
    }
    let trigger = "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
                   IF OLD.note = 'a' THEN NEW.n = NEW.n * 2; END IF; RETURN NEW; END $$;\n\
                   CREATE TRIGGER t BEFORE UPDATE ON job FOR EACH ROW EXECUTE FUNCTION f();";
    assert!(!is_note_dead(Server::Postgres, trigger, query));
    let trigger = "CREATE TRIGGER t BEFORE UPDATE ON job FOR EACH ROW \
                   SET NEW.n = IF(OLD.note = 'a', NEW.n * 2, NEW.n);";
    assert!(!is_note_dead(Server::MySql, trigger, query));
    // MySQL counts only the rows that an update changes.
    let unchanged = "UPDATE job SET note = 'a' WHERE id = 1";
    assert!(is_note_dead(Server::Postgres, "", unchanged));
    assert!(!is_note_dead(Server::MySql, "", unchanged));
}

/// Workers take leases of two durations, and later take over whichever has expired.
fn leases(server: Server, bounds: &str, pause: &[String]) -> Queue {
    let mut steps = vec![
        sql("UPDATE job SET n = n + 1, lease = now() + 30S WHERE id = 1"),
        sql("UPDATE job SET n = n + 1, lease = now() + 10S WHERE id = 1"),
    ];
    steps.extend_from_slice(pause);
    steps.push(update(1, "", "lease < now()"));
    Queue::new(server, bounds, &steps)
}

#[test]
fn deadlines_keep_their_distances_while_the_clock_can_advance() {
    for server in SERVERS {
        assert!(leases(server, "clock = 1", &[]).is_reduced_without(NO_TIME_ABSTRACTION));
        let mut skewed = leases(server, "clock = 1", &[update(2, "", "lease < :now")]);
        skewed.workers = 1;
        skewed.steps.push(format!(
            "]\n[[process]]\nname = 'fast'\nskew = '+15s'\nstep = [{}",
            update(3, "", "lease < :now")
        ));
        skewed.reduced_states();
    }
}

#[test]
fn merging_deadlines_that_the_clock_can_reach_is_unsound() {
    let sleep = ["{ sleep = '15s' }".to_owned()];
    for bug in [InjectedBug::Horizon, InjectedBug::Sleeps] {
        let mut queue = leases(Server::Postgres, "sleeps = 1", &sleep);
        // Only the last worker's choice of duration remains.
        queue.steps.splice(
            0..2,
            [
                "{ name = 'pick', choose = [30, 10] }".to_owned(),
                sql(
                    "UPDATE job SET lease = now() + :pick.value * interval '1 second' WHERE id = 1",
                ),
            ],
        );
        queue.workers = 1;
        let all = queue
            .outcomes(Reductions::NONE, InjectedBug::Nothing)
            .unwrap();
        assert_eq!(all.terminal.len(), 2);
        queue.assert_loses_outcomes(bug);
    }
}

#[test]
fn giving_all_uuids_one_number_is_unsound() {
    let new_token = sql("UPDATE job SET token = NEW_UUID WHERE id = 1");
    let steps = [
        new_token.clone(),
        take("id = 1", "id"),
        "{ name = 'pick', choose = [1, 2] }".to_owned(),
        new_token.replacen('{', "{ when = 'pick.value == 2',", 1),
        update(1, "", "token = :take.token"),
    ];
    let mut queue = Queue::new(Server::Postgres, "crashes = 0", &steps);
    queue.workers = 1;
    queue.assert_loses_outcomes(InjectedBug::Uuids);
}

#[test]
fn a_crash_and_its_detection_are_merged_only_if_the_session_holds_nothing() {
    let without = Reductions {
        ended_processes: false,
        ..Reductions::ALL
    };
    for server in SERVERS {
        let idle = Queue::new(server, "crashes = 1", &[update(1, "", "id = 1")]);
        assert!(idle.is_reduced_without(without));
        // The other worker can be left waiting for the lock of the crashed one.
        let steps = [sql("BEGIN"), update(1, "", "id = 1"), sql("COMMIT")];
        Queue::new(server, "crashes = 1", &steps).reduced_states();
    }
}

/// On a real server, the second update takes over the job once enough time has passed.
#[test]
fn a_lease_expires_however_its_deadline_is_written() {
    let forms: [(&[Server], &str, &str); 10] = [
        (
            &SERVERS,
            "now()",
            "lease + 30S < (SELECT max(at) FROM (SELECT now() AS at) clock)",
        ),
        (&SERVERS, "now() + 30S", "lease < now()"),
        (&SERVERS, "now()", "lease < now() - 30S"),
        (&SERVERS, "now()", "lease + 30S < now()"),
        (&SERVERS, ":now", "lease + 30S < :now"),
        (&[Server::Postgres], "now()", "now() - lease > 30S"),
        (&[Server::Postgres], "now()", "lease + id * 30S < now()"),
        (
            &[Server::Postgres],
            "now()",
            "extract(epoch FROM now() - lease) > 30",
        ),
        (
            &[Server::MySql],
            "now()",
            "timestampdiff(second, lease, now()) > 30",
        ),
        (
            &[Server::Sqlite],
            "datetime('now')",
            "datetime(lease, 30S) < datetime('now')",
        ),
    ];
    for (servers, stored, expired) in forms {
        for server in servers {
            let steps = [
                sql("SELECT 1"),
                format!(
                    "{{ sql = \"UPDATE job SET n = n + 1, lease = {stored} \
                 WHERE id = 1 AND (lease IS NULL OR {expired})\" }}"
                ),
            ];
            let property = "[[never]]\nname = 'once'\nsql = 'SELECT id FROM job WHERE n > 1'";
            let verdict = |bounds| {
                let explorer = Queue::new(*server, bounds, &steps).explorer(property);
                explorer.run().unwrap().verdict
            };
            assert_eq!(
                verdict("clock = 0"),
                Verdict::Holds,
                "{server:?}: {expired}"
            );
            let found = verdict("clock = 1");
            assert!(
                matches!(found, Verdict::Violated(_)),
                "{server:?}: {expired}: {found}"
            );
        }
    }
}

#[test]
fn a_binary_or_padded_spelling_of_a_name_is_a_constant() {
    for test in ["owner = x'772d32'", r"owner = 'w-2\\0'"] {
        let steps = [update(1, "owner = :process", "id = 1"), update(2, "", test)];
        let queue = Queue::new(Server::MySql, "crashes = 1", &steps);
        assert!(!queue.is_reduced_without(NO_SCALARSETS), "{queue:?}");
    }
}

#[test]
fn a_strict_comparison_with_the_current_time_can_become_true() {
    let steps = [
        sql("UPDATE job SET precise = now(6) WHERE id = 1"),
        update(1, "", "precise < now(6)"),
    ];
    let mut queue = Queue::new(Server::MySql, "clock = 1", &steps);
    queue.extra_setup = vec!["ALTER TABLE job ADD precise datetime(6);"];
    queue.workers = 1;
    let property = "[[never]]\nname = 'due'\nsql = 'SELECT id FROM job WHERE n > 0'";
    let verdict = queue.explorer(property).run().unwrap().verdict;
    assert!(matches!(verdict, Verdict::Violated(_)), "{verdict}");
}

#[test]
fn a_final_property_may_compare_with_the_clock() {
    let idle = "]\n[[process]]\nname = 'idle'\nstep = [{ wait_for = 'x', may_wait_forever = true }, \
                { wait_for = 'x', may_wait_forever = true }";
    let steps = [
        sql("UPDATE job SET seen = now()"),
        "{ signal = 'x' }".to_owned(),
        idle.to_owned(),
    ];
    let mut queue = Queue::new(Server::Postgres, "clock = 1", &steps);
    queue.workers = 1;
    let property = "[[at_end]]\nname = 'recent'\n\
                    sql = \"SELECT 1 FROM job WHERE seen < now() - interval '30 seconds'\"";
    let verdict = queue.explorer(property).run().unwrap().verdict;
    assert!(matches!(verdict, Verdict::Violated(_)), "{verdict}");
}

/// Returns whether the condition `last` can match a row to whose `n` the `steps` have added 7, given
/// one clock advance. Job 1 starts out as running, with a lease of 30 seconds.
fn can_expire(server: Server, steps: &[&str], last: &str) -> bool {
    let mut steps: Vec<String> = steps.iter().map(|text| sql(text)).collect();
    steps.push(update(1, "", last));
    let mut queue = Queue::new(server, "clock = 1", &steps);
    queue.workers = 1;
    queue.extra_setup = vec!["UPDATE job SET note = 'running', lease = now() + 30S WHERE id = 1;"];
    let property =
        "[[never]]\nname = 'expired'\nsql = 'SELECT id FROM job WHERE n > 7 AND n % 7 = 1'";
    let verdict = queue.explorer(property).run().unwrap().verdict;
    matches!(verdict, Verdict::Violated(_))
}

const EXPIRED: &str = "note = 'running' AND lease < now()";

#[test]
fn the_lease_of_a_finished_job_is_dead() {
    for server in SERVERS {
        let states = |expired| {
            let steps = [
                sql("UPDATE job SET n = n + 1, note = 'running', lease = now() + 30S WHERE id = 1"),
                update(0, "note = 'done'", "id = 1"),
                update(1, "", expired),
            ];
            Queue::new(server, "clock = 2", &steps).reduced_states()
        };
        let unguarded = "lower(note) = 'running' AND lease < now()";
        assert!(states(EXPIRED) < states(unguarded), "{server:?}");
    }
}

#[test]
fn a_lease_stays_live_while_some_statement_can_test_it() {
    let pause = "UPDATE job SET n = n + 7, note = 'paused' WHERE id = 1 AND lease > now() \
                 AND note = 'running'";
    for server in SERVERS {
        for note in ["'running'", "lower('RUNNING')"] {
            let resume = format!("UPDATE job SET n = n + 7, note = {note} WHERE note = 'paused'");
            assert!(can_expire(server, &[pause, &resume], EXPIRED), "{note}");
        }
        let cleanup = "note = 'paused' AND lease < now()";
        assert!(can_expire(server, &[pause], cleanup), "{server:?}");
        assert!(!can_expire(server, &[pause], EXPIRED), "{server:?}");
    }
}

/// The observer's snapshot shows the lease until the worker commits.
#[test]
fn a_lease_can_expire_while_its_release_is_not_committed() {
    for server in SERVERS {
        for release in ["lease = NULL", "note = 'done'"] {
            let steps = [
                sql("BEGIN"),
                update(1, release, "note = 'running' AND lease > now()"),
                sql("COMMIT"),
                format!(
                    "]\n[[process]]\nname = 'observer'\nstep = [\
                     {{ name = 'look', sql = \"SELECT id FROM job WHERE {EXPIRED}\" }}"
                ),
                update(1, "", "id = 2").replacen('{', "{ when = 'look.rows > 0',", 1),
            ];
            let mut queue = Queue::new(server, "clock = 1", &steps);
            queue.workers = 1;
            queue.extra_setup =
                vec!["UPDATE job SET note = 'running', lease = now() + 30S WHERE id = 1;"];
            let property = "[[never]]\nname = 'both'\nsql = 'SELECT 1 FROM job HAVING sum(n) = 2'";
            let verdict = queue.explorer(property).run().unwrap().verdict;
            assert!(matches!(verdict, Verdict::Violated(_)), "{queue:?}");
        }
    }
}
