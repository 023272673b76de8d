//! Tests scenarios on simulated MySQL and MariaDB, including preemption between two record locks of
//! one statement.

use rowlock_model::plan::PlanChoice;
use rowlock_model::schedule::Choice;
use rowlock_model::verdict::{Exploration, Verdict, Violation};
use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;
use rowlock_scenarios::{Scenario, Source};
use rowlock_sim::scenario::explorer;

fn explore(flavor: Flavor, toml: &str) -> Exploration {
    let database = if flavor.is_mariadb() {
        "mariadb"
    } else {
        "mysql"
    };
    let text = format!("title = 't'\ndatabases = ['{database}']\n{toml}");
    let scenario = Scenario::parse(Source::new("test.toml", text));
    let scenario = scenario.unwrap_or_else(|error| panic!("{error}"));
    let explorer = explorer(&scenario.cases[0], Box::new(MySql::new(flavor)), &|_| None);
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
            let outcome = event.outcome.as_ref().map(ToString::to_string);
            format!("{} {}", event.actor, outcome.unwrap_or_default())
        })
        .collect()
}

const TWO_UPDATES: &str = "
setup = '''
CREATE TABLE account (id INT PRIMARY KEY, amount INT NOT NULL);
INSERT INTO account VALUES (1, 100), (2, 200);
'''
process = [
    { name = 'upward', step = [{ name = 'raise', sql = 'UPDATE account SET amount = amount + 1' }] },
    { name = 'downward', step = [
        { name = 'lower', sql = 'UPDATE account SET amount = amount - 1 WHERE id >= 1 ORDER BY id DESC' },
    ] },
]

[[never]]
name = 'no deadlock'
event = \"step.class == 'deadlock'\"
at_most = 0
";

#[test]
fn updates_in_opposite_order_deadlock_at_row_granularity() {
    for flavor in [Flavor::MYSQL, Flavor::MARIADB_10_11, Flavor::MARIADB_11_8] {
        let found = explore(flavor, TWO_UPDATES);
        let found = violation(found);
        let pauses = steps(&found);
        assert!(
            pauses.iter().any(|step| step.ends_with(" pauses")),
            "{pauses:#?}"
        );
        // At statement granularity the updates cannot interleave, so there is no deadlock.
        let found = explore(flavor, &format!("granularity = 'statement'\n{TWO_UPDATES}"));
        assert_eq!(found.verdict, Verdict::Holds, "{:?}", found.counts);
    }
}

/// A worker locks row 1 and signals that it has. A guard counts the rows of the group, then counts
/// those that it can lock, and passes if the counts are equal. A producer inserts a row that sorts
/// first.
const TWO_COUNTS: &str = "
isolation = ['read committed']
setup = '''
CREATE TABLE job (id INT PRIMARY KEY, pri INT NOT NULL, grp VARCHAR(8) NOT NULL, KEY gp (grp, pri));
INSERT INTO job VALUES (1, 10, 'g'), (2, 20, 'g');
'''

[[process]]
name = 'holder'
connect = 'SET autocommit = 0'
step = [
    { name = 'take', sql = 'SELECT id FROM job WHERE id = 1 FOR UPDATE' },
    { name = 'say', sql = \"SELECT GET_LOCK('held', 0)\" },
]

[[process]]
name = 'guard'
step = [{ name = 'check', sql = '''
SELECT (SELECT COUNT(*) FROM job FORCE INDEX (gp) WHERE grp = 'g')
     = (SELECT COUNT(*) FROM (SELECT id FROM job FORCE INDEX (gp) WHERE grp = 'g'
                              ORDER BY pri LIMIT 2 FOR UPDATE SKIP LOCKED) AS l) AS free''' }]

[[process]]
name = 'producer'
step = [{ name = 'add', sql = \"INSERT INTO job VALUES (3, 5, 'g')\" }]

[[never]]
name = 'a guard passes only if nothing of the group is in work'
event = 'check.free == 1'
sql = \"SELECT 1 WHERE IS_FREE_LOCK('held') = 0\"
";

#[test]
fn two_count_guard_passes_if_a_row_is_inserted_between_the_counts() {
    for flavor in [Flavor::MYSQL, Flavor::MARIADB_10_11] {
        let found = explore(flavor, TWO_COUNTS);
        let found = violation(found);
        let steps = steps(&found);
        let add = steps.iter().rposition(|step| step == "producer 1 affected");
        let check = steps.iter().rposition(|step| step == "guard 1 row (1)");
        assert!(add.is_some() && add < check, "{steps:#?}");
        let found = explore(flavor, &format!("granularity = 'statement'\n{TWO_COUNTS}"));
        assert_eq!(found.verdict, Verdict::Holds, "{:?}", found.counts);
    }
    // On MariaDB 11.8 the statement fails, because the row is newer than the snapshot of the first
    // count.
    let found = explore(Flavor::MARIADB_11_8, TWO_COUNTS);
    assert_eq!(found.verdict, Verdict::Holds, "{:?}", found.counts);
}

/// Two paths alter different tables the same number of times. A plan cached on one path must not be
/// reused on the other.
#[test]
fn statements_are_planned_for_the_schema_of_their_path() {
    let found = explore(
        Flavor::MYSQL,
        "
allow_no_contention = true
bounds = { crashes = 1 }
setup = '''
CREATE TABLE a (id INT PRIMARY KEY, v INT NOT NULL);
CREATE TABLE b (id INT PRIMARY KEY, v INT NOT NULL UNIQUE);
CREATE TABLE child (id INT PRIMARY KEY, a INT, FOREIGN KEY (a) REFERENCES a (id));
INSERT INTO a VALUES (1, 0);
INSERT INTO b VALUES (1, 0);
'''
process = [
    { name = 'wider', step = [{ sql = 'ALTER TABLE a ADD COLUMN w INT' }] },
    { name = 'empty', step = [{ sql = 'TRUNCATE b' }] },
]

[[at_end]]
name = 'b ends small'
sql = 'SELECT id FROM b WHERE v = 2'
",
    );
    assert_eq!(found.verdict, Verdict::Holds, "{:?}", found.counts);
}

/// The value that the writer stores depends on which process alters the table last and which
/// creates the view first. Only the definitions distinguish the preceding states.
#[test]
fn schema_definitions_distinguish_states() {
    let found = explore(
        Flavor::MYSQL,
        "
allow_no_contention = true
setup = '''
CREATE TABLE t (id INT PRIMARY KEY, v INT NOT NULL DEFAULT 0);
'''
process = [
    { name = 'one', step = [
        { sql = 'ALTER TABLE t ALTER v SET DEFAULT 1' },
        { sql = 'CREATE VIEW w AS SELECT 1 AS n', on_error = 'continue' },
    ] },
    { name = 'two', step = [
        { sql = 'ALTER TABLE t ALTER v SET DEFAULT 2' },
        { sql = 'CREATE VIEW w AS SELECT 2 AS n', on_error = 'continue' },
    ] },
    { name = 'writer', step = [{ sql = 'INSERT INTO t (id) SELECT n FROM w', on_error = 'continue' }] },
]
sometimes = [
    { name = '1, 1', sql = 'SELECT id FROM t WHERE v = 1 AND id = 1' },
    { name = '2, 1', sql = 'SELECT id FROM t WHERE v = 2 AND id = 1' },
    { name = '1, 2', sql = 'SELECT id FROM t WHERE v = 1 AND id = 2' },
    { name = '2, 2', sql = 'SELECT id FROM t WHERE v = 2 AND id = 2' },
]
",
    );
    assert_eq!(found.verdict, Verdict::Holds, "{:?}", found.counts);
}

/// Two statements that change different rows of one tenant. `ROWS` stands for the table's contents.
const TWO_EQUALITIES: &str = "
setup = '''
CREATE TABLE seat (id INT PRIMARY KEY, tenant INT, member INT, visits INT, KEY (tenant), KEY (member));
INSERT INTO seat VALUES ROWS;
'''
guarantees = ['no deadlock']

[[process]]
name = 'visitor'
count = 2
step = [{ sql = 'UPDATE seat SET visits = visits + 1 WHERE tenant = 7 AND member = :process.index' }]
";

#[test]
fn an_index_intersection_deadlocks_in_one_order_of_its_indexes() {
    let name = "intersection of indexes tenant and member on seat";
    let rows = "(1, 7, 0, 0), (2, 7, 1, 0), (3, 7, 2, 0), (4, 8, 0, 0), (5, 8, 1, 0), (6, 8, 2, 0)";
    // With more rows for each member, the server starts with `tenant`, which is harmless.
    let more = format!("{rows}, (7, 9, 0, 0), (8, 9, 1, 0), (9, 9, 2, 0)");
    for (rows, suffix) in [(rows, ""), (&more, ", starting with member")] {
        let found = explore(Flavor::MYSQL, &TWO_EQUALITIES.replace("ROWS", rows));
        let found = violation(found);
        let plan = &found.schedule.plans[0];
        assert_eq!(plan.name(), format!("{name}{suffix}"));
        assert_eq!(plan.is_forcible(), suffix.is_empty());
    }
}

#[test]
fn two_replaces_deadlock_only_if_the_table_has_a_delete_trigger() {
    let scenario = |event: &str| {
        format!(
            "setup = '''
            CREATE TABLE pref (id INT AUTO_INCREMENT PRIMARY KEY, name INT NOT NULL UNIQUE);
            CREATE TRIGGER note AFTER {event} ON pref FOR EACH ROW SET @seen = 1;
            INSERT INTO pref (name) VALUES (1);
            '''
            isolation = ['read committed']
            guarantees = ['no deadlock']
            process = [{{ name = 'w', count = 2, step = [{{ sql = 'REPLACE INTO pref VALUES (1, 1)' }}] }}]"
        )
    };
    for flavor in [Flavor::MYSQL, Flavor::MARIADB_11_8] {
        violation(explore(flavor, &scenario("DELETE")));
        assert_eq!(explore(flavor, &scenario("UPDATE")).verdict, Verdict::Holds);
    }
}

/// A poll and the deletion of a job lock two indexes in opposite orders. `POLL` stands for the poll.
const POLL_AND_DELETE: &str = "
setup = '''
CREATE TABLE job (id INT PRIMARY KEY, lane INT NOT NULL, token INT NOT NULL, KEY by_lane (lane), UNIQUE KEY (token));
INSERT INTO job VALUES (1, 1, 1);
'''
process = [
    { name = 'poller', step = [{ name = 'poll', sql = 'POLL', on_error = 'continue' }] },
    { name = 'finisher', step = [
        { name = 'begin', sql = 'BEGIN' },
        { name = 'lock', sql = 'SELECT * FROM job WHERE id = 1 FOR UPDATE' },
        { name = 'delete', sql = 'DELETE FROM job WHERE id = 1', on_error = 'continue' },
        { name = 'commit', sql = 'COMMIT' },
    ] },
]

[[at_end]]
name = 'the job is deleted'
sql = 'SELECT id FROM job'
";

/// On MySQL 9.7 and MariaDB 11.8, the poll is the victim if the table has one job. The `DELETE` is the
/// victim once the poll has passed another job.
#[test]
fn a_scan_of_a_range_makes_a_heavier_transaction_a_possible_victim() {
    let poll = "SELECT * FROM job FORCE INDEX (by_lane) WHERE lane = 1 FOR UPDATE";
    for flavor in [Flavor::MYSQL, Flavor::MARIADB_11_8] {
        let found = explore(flavor, &POLL_AND_DELETE.replace("POLL", poll));
        assert_eq!(found.notes, []);
        let found = violation(found);
        assert_eq!(found.schedule.plans, [PlanChoice::OtherVictim]);
        let mut events = found.schedule.events.iter();
        let aborted = events.find(|event| matches!(event.choice, Choice::Deadlock(_)));
        assert_eq!(aborted.map(|event| &*event.actor), Some("finisher"));
    }
}

#[test]
fn a_lookup_of_a_unique_key_stays_the_victim_and_the_pass_names_the_deadlock() {
    let poll = "SELECT * FROM job WHERE token = 1 FOR UPDATE";
    for flavor in [Flavor::MYSQL, Flavor::MARIADB_11_8] {
        let found = explore(flavor, &POLL_AND_DELETE.replace("POLL", poll));
        assert_eq!(found.verdict, Verdict::Holds);
        let notes = Vec::from_iter(found.notes.iter().map(ToString::to_string));
        let named = "a deadlock can occur between `delete` of `finisher` and `poll` of `poller`";
        assert!(notes.iter().any(|note| note == named), "{notes:?}");
    }
}

/// `reader` locks the rows of `t` with the statement `FIRST`, and then waits for a row of `u`. `scanner`
/// holds that row, and waits for `reader` in the statement `SECOND`.
const TWO_TABLES: &str = "
setup = '''
CREATE TABLE t (id INT PRIMARY KEY, n INT);
CREATE TABLE u (id INT PRIMARY KEY);
CREATE TABLE done (id INT PRIMARY KEY);
INSERT INTO t VALUES (1, 0), (2, 0);
INSERT INTO u VALUES (1);
'''
process = [
    { name = 'reader', step = [
        { name = 'begin', sql = 'BEGIN' },
        { name = 'write', sql = 'INSERT INTO done VALUES (1), (2), (3), (4)' },
        { name = 'first', sql = 'FIRST' },
        { name = 'row', sql = 'SELECT * FROM u WHERE id = 1 FOR UPDATE', on_error = 'continue' },
        { name = 'commit', sql = 'COMMIT' },
    ] },
    { name = 'scanner', step = [
        { name = 'begin', sql = 'BEGIN' },
        { name = 'row', sql = 'SELECT * FROM u WHERE id = 1 FOR UPDATE' },
        { name = 'second', sql = 'SECOND', on_error = 'continue' },
        { name = 'commit', sql = 'COMMIT' },
    ] },
]

[[at_end]]
name = 'the reader commits'
sql = 'SELECT 1 FROM done HAVING count(*) = 0'
";

/// Returns whether the heavier transaction of [`TWO_TABLES`] can be the victim.
fn can_abort_reader(flavor: Flavor, first: &str, second: &str) -> bool {
    let lock = |condition| format!("SELECT * FROM t {condition} FOR UPDATE");
    let text = TWO_TABLES.replace("FIRST", &lock(first));
    needs_other_victim(explore(flavor, &text.replace("SECOND", &lock(second))))
}

/// Returns whether a check has found a violation, which must need another victim than the usual one.
fn needs_other_victim(found: Exploration) -> bool {
    if found.verdict == Verdict::Holds {
        return false;
    }
    assert_eq!(violation(found).schedule.plans, [PlanChoice::OtherVictim]);
    true
}

#[test]
fn a_scan_does_not_outgrow_a_transaction_that_has_locked_its_range_from_the_start() {
    for flavor in [Flavor::MYSQL, Flavor::MARIADB_11_8] {
        assert!(!can_abort_reader(flavor, "", ""));
        // A busier table may have any number of rows with lower IDs.
        assert!(can_abort_reader(flavor, "WHERE id > 0", ""));
        assert!(can_abort_reader(flavor, "WHERE id = 1", ""));
    }
}

#[test]
fn a_scan_of_a_range_without_a_free_key_gains_no_weight() {
    for flavor in [Flavor::MYSQL, Flavor::MARIADB_11_8] {
        let lookup = "WHERE id = 2";
        assert!(!can_abort_reader(
            flavor,
            lookup,
            "WHERE id BETWEEN 1 AND 2"
        ));
        assert!(can_abort_reader(
            flavor,
            lookup,
            "WHERE id BETWEEN -9000 AND 2"
        ));
    }
}

/// `light` runs the statement `FIRST`, which locks the first row of `t`, and then waits for a row of `u`.
/// `heavy` has inserted some rows and run `SECOND`. It holds that row of `u`, and waits for the row of `t`.
const LIGHT_AND_HEAVY: &str = "
setup = '''
CREATE TABLE t (id INT PRIMARY KEY, n INT);
CREATE TABLE u (id INT PRIMARY KEY);
CREATE TABLE done (id INT PRIMARY KEY);
CREATE TABLE child (id INT PRIMARY KEY, t INT, FOREIGN KEY (t) REFERENCES t (id) ON DELETE CASCADE);
INSERT INTO t VALUES (1, 0), (2, 0), (3, 0), (4, 0), (5, 0), (6, 0), (7, 0), (8, 0), (9, 0);
INSERT INTO u VALUES (1);
'''
process = [
    { name = 'light', step = [
        { name = 'begin', sql = 'BEGIN' },
        { name = 'first', sql = 'FIRST' },
        { name = 'row', sql = 'SELECT * FROM u WHERE id = 1 FOR UPDATE', on_error = 'continue' },
        { name = 'commit', sql = 'COMMIT' },
    ] },
    { name = 'heavy', step = [
        { name = 'begin', sql = 'BEGIN' },
        { name = 'write', sql = 'INSERT INTO done VALUES (1), (2), (3), (4)' },
        { name = 'second', sql = 'SECOND' },
        { name = 'row', sql = 'SELECT * FROM u WHERE id = 1 FOR UPDATE' },
        { name = 'change', sql = 'UPDATE t SET n = 1 WHERE id = 1', on_error = 'continue' },
        { name = 'commit', sql = 'COMMIT' },
    ] },
]

[[at_end]]
name = 'the heavy transaction commits'
sql = 'SELECT 1 FROM done HAVING count(*) = 0'
";

/// MySQL 9.7 and MariaDB 11.8 abort `light` in a small table. The expected values say whether they abort
/// `heavy` if `t` has 8,000 rows, which may have been deleted, or if the first row has 50 children.
#[test]
fn a_heavier_transaction_is_a_possible_victim_if_its_rival_can_lock_more_pages() {
    let read_all = "SELECT * FROM t LOCK IN SHARE MODE";
    let lock = |rest| format!("SELECT * FROM t {rest} FOR UPDATE");
    let cases = [
        (lock("WHERE id IN (1, 2, 3, 4, 5, 6, 7, 8)"), "DO 0", true),
        (lock("WHERE id IN (1, 2)"), "DO 0", false),
        ("DELETE FROM t WHERE id = 1".to_owned(), "DO 0", true),
        (lock("ORDER BY id LIMIT 1"), "DO 0", true),
        (lock("WHERE id >= 1 ORDER BY id LIMIT 1"), "DO 0", false),
        (read_all.to_owned(), read_all, false),
    ];
    for flavor in [Flavor::MYSQL, Flavor::MARIADB_11_8] {
        for (first, second, expected) in &cases {
            let text = LIGHT_AND_HEAVY.replace("FIRST", first);
            let found = explore(flavor, &text.replace("SECOND", second));
            assert_eq!(needs_other_victim(found), *expected, "{first}");
        }
    }
}

#[test]
fn other_victims_are_also_tried_with_a_delayed_purge() {
    // The two transactions share a record of `t` only until it is purged.
    let text = "
setup = '''
CREATE TABLE t (id INT PRIMARY KEY, n INT);
CREATE TABLE u (id INT PRIMARY KEY);
CREATE TABLE done (id INT PRIMARY KEY);
INSERT INTO t VALUES (1, 0);
INSERT INTO u VALUES (1);
'''
process = [
    { name = 'light', step = [
        { name = 'clear', sql = 'DELETE FROM t WHERE id = 1' },
        { name = 'begin', sql = 'BEGIN' },
        { name = 'scan', sql = 'SELECT * FROM t FOR UPDATE' },
        { name = 'row', sql = 'SELECT * FROM u WHERE id = 1 FOR UPDATE', on_error = 'continue' },
        { name = 'commit', sql = 'COMMIT' },
    ] },
    { name = 'heavy', step = [
        { name = 'look', sql = 'SELECT * FROM t' },
        { name = 'begin', sql = 'BEGIN' },
        { name = 'write', sql = 'INSERT INTO done VALUES (1), (2), (3), (4)' },
        { name = 'row', sql = 'SELECT * FROM u WHERE id = 1 FOR UPDATE' },
        { name = 'lock', sql = 'SELECT * FROM t WHERE id = 1 FOR UPDATE', when = 'look.rows == 0', on_error = 'continue' },
        { name = 'commit', sql = 'COMMIT' },
    ] },
]
at_end = [{ name = 'the heavy transaction commits', sql = 'SELECT 1 FROM done HAVING count(*) = 0' }]
";
    let found = violation(explore(Flavor::MYSQL, text));
    let expected = [PlanChoice::DelayedPurge, PlanChoice::OtherVictim];
    assert_eq!(found.schedule.plans, expected);
}

/// The schedule is `auto_inc_lock_closes_a_cycle` in `innodb/sessions.txt`.
#[test]
fn error_1467_of_mariadb_counts_as_a_deadlock() {
    let text = "
setup = '''
CREATE TABLE s (id INT PRIMARY KEY, n INT NOT NULL);
CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY, v INT NOT NULL);
INSERT INTO s VALUES (1, 0), (2, 0);
'''
isolation = ['repeatable read']
process = [
    { name = 'single', step = [
        { name = 'begin', sql = 'BEGIN' },
        { name = 'change', sql = 'UPDATE s SET n = 1 WHERE id = 2' },
        { name = 'add', sql = 'INSERT INTO t (v) VALUES (7)', on_error = 'continue' },
        { name = 'commit', sql = 'COMMIT' },
    ] },
    { name = 'bulk', step = [{ sql = 'INSERT INTO t (v) SELECT id FROM s', on_error = 'continue' }] },
]

[[never]]
name = 'a deadlock'
event = \"step.error == '1467' and step.class == 'deadlock'\"
at_most = 0
";
    violation(explore(Flavor::MARIADB_11_8, text));
}

#[test]
fn two_updates_that_exchange_their_unique_keys_can_deadlock() {
    let text = "
setup = '''
CREATE TABLE seat (id INT PRIMARY KEY, place INT NOT NULL UNIQUE);
INSERT INTO seat VALUES (1, 1), (2, 2);
'''
guarantees = ['no deadlock']
process = [
    { name = 'one', step = [{ sql = 'UPDATE seat SET place = 2 WHERE id = 1', on_error = 'continue' }] },
    { name = 'two', step = [{ sql = 'UPDATE seat SET place = 1 WHERE id = 2', on_error = 'continue' }] },
]
";
    for flavor in [Flavor::MYSQL, Flavor::MARIADB_11_8] {
        let found = steps(&violation(explore(flavor, text)));
        let is_paused = |step: &String| step.ends_with("pauses");
        assert!(found.iter().any(is_paused), "{found:?}");
    }
}

#[test]
fn an_update_whose_assignments_depend_on_the_plan_is_unsupported() {
    let text = "
setup = 'CREATE TABLE p (id INT PRIMARY KEY, n INT, k INT); CREATE TABLE q (a INT)'
process = [
    { name = 'w', count = 2, step = [{ sql = 'UPDATE p SET n = n + 1, k = n WHERE id IN (SELECT a FROM q)' }] },
]
";
    let found = explore(Flavor::MYSQL, text);
    assert!(matches!(found.verdict, Verdict::Unsupported(_)), "{found}");
}

#[test]
fn a_limit_can_keep_any_of_the_rows_that_tie() {
    let text = "
setup = 'CREATE TABLE job (id INT PRIMARY KEY, prio INT); INSERT INTO job VALUES (1, 0), (2, 0), (3, 0)'
allow_no_contention = true
process = [{ name = 'w', step = [{ sql = 'DELETE FROM job ORDER BY prio LIMIT 1' }] }]
at_end = [{ name = 'the second job stays', sql = 'SELECT 1 FROM job WHERE id = 2 HAVING count(*) = 0' }]
";
    let found = violation(explore(Flavor::MYSQL, text));
    let plan = found.schedule.plans[0].name();
    assert_eq!(plan, "rows with equal sort keys rotated by 1");
}

/// MySQL 9.7 can lock the rows of the derived table earlier than the simulator does.
#[test]
fn a_known_difference_makes_a_pass_incomplete_unless_it_is_accepted() {
    let text = "
setup = '''
CREATE TABLE job (id INT PRIMARY KEY, state INT NOT NULL, runs INT NOT NULL);
INSERT INTO job VALUES (1, 0, 0), (2, 0, 0);
'''
isolation = ['read committed']
never = [{ name = 'a job runs twice', sql = 'SELECT id FROM job WHERE runs > 1' }]

[[process]]
name = 'worker'
count = 2

[[process.step]]
on_error = 'continue'
sql = '''
UPDATE job JOIN (SELECT id FROM job WHERE state = 0 ORDER BY id LIMIT 2 FOR UPDATE SKIP LOCKED) c
ON c.id = job.id SET state = 1, runs = runs + 1'''
";
    let found = explore(Flavor::MYSQL, text);
    assert!(matches!(found.verdict, Verdict::Incomplete(_)), "{found}");
    let accepted = explore(Flavor::MYSQL, &format!("plans = 'warn'\n{text}"));
    assert_eq!(accepted.verdict, Verdict::Holds);
}

/// MariaDB 11.8 locks the gap before the first account, and so blocks the insert.
#[test]
fn mariadb_looks_up_a_null_from_a_const_table_as_zero() {
    let text = "
setup = '''
CREATE TABLE account (id INT PRIMARY KEY);
CREATE TABLE job (id INT PRIMARY KEY, owner INT);
INSERT INTO account VALUES (2), (3);
INSERT INTO job VALUES (1, NULL), (2, NULL);
'''
isolation = ['repeatable read']
guarantees = ['no deadlock']

[[process]]
name = 'worker'
count = 2
step = [
    { sql = 'BEGIN' },
    { sql = 'SELECT job.id FROM account JOIN job ON account.id = job.owner WHERE job.id = 2 LOCK IN SHARE MODE' },
    { sql = 'INSERT INTO account VALUES (1)', on_error = 'continue' },
    { sql = 'COMMIT' },
]
";
    violation(explore(Flavor::MARIADB_11_8, text));
}
