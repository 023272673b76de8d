//! Tests the check and the act of a violation on programs in which both are known by construction.

use std::collections::BTreeSet;

use rowlock_explorer::{Explorer, Worker};
use rowlock_model::blame::{BlameKind, BlamedStatement};
use rowlock_model::cause::Fact;
use rowlock_model::verdict::Violation;
use rowlock_model::{DbError, Guarantee, Host as _, Session as _};
use rowlock_postgres::Postgres;

use self::Step::{Ignore, Load, Require, RequireNone, Store, Try};

const SETUP: &str = "
    CREATE TABLE invitation (id int PRIMARY KEY); INSERT INTO invitation VALUES (1);
    CREATE TABLE account (id int PRIMARY KEY, n int); INSERT INTO account VALUES (1, 10), (2, 20);
    CREATE TABLE page (id int PRIMARY KEY, n int); INSERT INTO page VALUES (1, 0);
    CREATE TABLE person (id int PRIMARY KEY, visits int); INSERT INTO person VALUES (1, 0);
    CREATE TABLE member (id int);
    CREATE TABLE log (n int)";

/// A statement, and what the program does with its result.
#[derive(Clone, Copy, Debug)]
enum Step {
    Ignore(&'static str),
    /// It stops unless the statement finds a row.
    Require(&'static str),
    /// It stops if the statement finds a row.
    RequireNone(&'static str),
    /// It keeps the row for the last `Store` that has none yet.
    Load(&'static str),
    Store(&'static str),
    /// It stops, and still reports success, if the statement fails.
    Try(&'static str),
}

impl Step {
    fn sql(self) -> &'static str {
        let (Ignore(sql) | Require(sql) | RequireNone(sql) | Load(sql) | Store(sql) | Try(sql)) =
            self;
        sql
    }
}

fn with_process(explorer: Explorer, name: &str, steps: &[Step]) -> Explorer {
    let steps = steps.to_vec();
    explorer.process(name, move |mut worker: Worker| {
        let steps = steps.clone();
        async move {
            let mut session = worker.session();
            let mut loaded = Vec::new();
            for step in steps {
                let args = matches!(step, Store(_)).then(|| loaded.pop()).flatten();
                let args: Vec<_> = args.unwrap_or_default();
                let result = match session.execute(step.sql(), &args).await {
                    Err(_) if matches!(step, Try(_)) => break,
                    result => result?,
                };
                match step {
                    Require(_) if result.affected == 0 => break,
                    RequireNone(_) if result.affected > 0 => break,
                    Load(_) => loaded.push(result.rows[0].to_vec()),
                    _ => {}
                }
            }
            Ok::<(), DbError>(())
        }
    })
}

fn database() -> Explorer {
    let explorer = Explorer::new(Postgres::new(0)).setup(SETUP);
    explorer.guarantee(Guarantee::NoRace).record_traces()
}

fn twins(steps: &[Step]) -> Explorer {
    with_process(database(), "worker", steps).count(2)
}

/// The SQL of each check of a violation, with that of its act.
type Pairs = BTreeSet<(String, String)>;

fn pairs(steps: &[(Step, Step)]) -> Pairs {
    let texts = |(check, act): &(Step, Step)| (check.sql().to_owned(), act.sql().to_owned());
    steps.iter().map(texts).collect()
}

fn blamed(violation: &Violation) -> Pairs {
    let sql = |blamed: &BlamedStatement| {
        let event = &violation.schedule.events[blamed.event];
        event.statement.as_ref().unwrap().sql.to_string()
    };
    let facts = &violation.trace.as_ref().unwrap().cause.facts;
    let named = BTreeSet::from_iter(facts.iter().flat_map(Fact::steps));
    for blame in &violation.blame {
        let is_named = named.contains(&blame.check.event);
        let has_no_read = matches!(blame.kind, BlameKind::Deadlock | BlameKind::Interrupted);
        assert!(is_named || has_no_read, "{facts:?}");
    }
    let all = violation.blame.iter();
    all.map(|blame| (sql(&blame.check), sql(&blame.act)))
        .collect()
}

fn findings(explorer: Explorer) -> Vec<Pairs> {
    let found = explorer.run().expect("the exploration runs");
    let mut all = Vec::from_iter(found.violations().map(blamed));
    all.sort();
    all
}

const FIND_INVITATION: Step = Require("SELECT id FROM invitation WHERE id = 1");
const USE_INVITATION: Step = Ignore("DELETE FROM invitation WHERE id = 1");
const LOG: Step = Ignore("INSERT INTO log VALUES (1)");
const FIND_MEMBER: Step = RequireNone("SELECT id FROM member WHERE id = 1");
const TOUCH_MEMBER: Step = RequireNone("UPDATE member SET id = 1 WHERE id = 1");
const ADD_MEMBER: Step = Ignore("INSERT INTO member VALUES (1)");
const LOAD_ACCOUNT: Step = Load("SELECT n FROM account WHERE id = 1");
const STORE_ACCOUNT: Step = Store("UPDATE account SET n = $1 - 1 WHERE id = 1");
const LOAD_PAGE: Step = Load("SELECT n FROM page WHERE id = 1");
const STORE_PAGE: Step = Store("UPDATE page SET n = $1 + 1 WHERE id = 1");

#[test]
fn a_stale_bystander_is_blamed_at_no_position() {
    let races: [&[Step]; 4] = [
        &[FIND_INVITATION, LOG, USE_INVITATION],
        &[FIND_MEMBER, ADD_MEMBER],
        &[TOUCH_MEMBER, ADD_MEMBER],
        &[LOAD_ACCOUNT, STORE_ACCOUNT],
    ];
    let bystanders = [
        "SELECT visits FROM person",
        "SELECT count(*) FROM log",
        "SELECT (SELECT count(*) FROM member) + sum(n) FROM account",
    ];
    for race in races {
        let expected = [pairs(&[(race[0], race[race.len() - 1])])];
        for at in 0..=race.len() {
            let mut steps = race.to_vec();
            steps.splice(at..at, bystanders.map(Ignore));
            steps.push(Ignore("UPDATE person SET visits = visits + 1"));
            assert_eq!(findings(twins(&steps)), expected, "{steps:?}");
            if at == 1 {
                assert_eq!(findings(twins(&steps).keep_going()), expected, "{steps:?}");
            }
        }
    }
}

#[test]
fn each_stale_read_is_its_own_finding() {
    let account = pairs(&[(LOAD_ACCOUNT, STORE_ACCOUNT)]);
    let page = pairs(&[(LOAD_PAGE, STORE_PAGE)]);
    for steps in [
        [LOAD_ACCOUNT, STORE_ACCOUNT, LOAD_PAGE, STORE_PAGE],
        [LOAD_ACCOUNT, LOAD_PAGE, STORE_PAGE, STORE_ACCOUNT],
        [LOAD_PAGE, LOAD_ACCOUNT, STORE_ACCOUNT, STORE_PAGE],
    ] {
        let found = findings(twins(&steps).keep_going());
        assert_eq!(found, [account.clone(), page.clone()], "{steps:?}");
    }

    let load = Load("SELECT n FROM account WHERE id = 2");
    let store = Store("UPDATE account SET n = $1 + 1 WHERE id = 2");
    let found = findings(twins(&[LOAD_ACCOUNT, STORE_ACCOUNT, load, store]).keep_going());
    assert_eq!(found, [account, pairs(&[(load, store)])]);
}

#[test]
fn the_first_of_repeated_lookups_is_the_check() {
    let again = Require("SELECT 1 FROM invitation WHERE id = 1");
    let found = findings(twins(&[FIND_INVITATION, again, LOG, USE_INVITATION]).keep_going());
    assert_eq!(found, [pairs(&[(FIND_INVITATION, USE_INVITATION)])]);

    // The values of a row come from one particular read.
    let earlier = Ignore("SELECT * FROM account WHERE id = 1");
    let found = findings(twins(&[earlier, LOAD_ACCOUNT, STORE_ACCOUNT]).keep_going());
    assert_eq!(found, [pairs(&[(LOAD_ACCOUNT, STORE_ACCOUNT)])]);
}

#[test]
fn the_statement_that_failed_is_the_act() {
    let find = RequireNone("SELECT id FROM page WHERE id = 2");
    let add = Ignore("INSERT INTO page VALUES (2, 0)");
    let found = findings(twins(&[find, LOG, add]).keep_going());
    assert_eq!(found, [pairs(&[(find, add)])]);
}

#[test]
fn the_act_is_a_write_that_a_fresh_check_prevents() {
    let visit = Ignore("UPDATE person SET visits = visits + 1");
    let reset = Ignore("UPDATE page SET n = 0");
    let program = |explorer: Explorer| {
        explorer.process("reader", move |mut worker: Worker| async move {
            let mut session = worker.session();
            let members = session.execute(FIND_MEMBER.sql(), &[]).await?;
            session.execute(visit.sql(), &[]).await?;
            if members.affected == 0 {
                session.execute(reset.sql(), &[]).await?;
                session.execute(STORE_ACCOUNT.sql(), &[5.into()]).await?;
            }
            Ok::<(), DbError>(())
        })
    };
    // `reset` stores what the row already has, so only the run with a fresh check points to it.
    let restore = Ignore("UPDATE account SET n = 7 WHERE id = 1");
    let both = with_process(program(database()), "writer", &[ADD_MEMBER, restore]);
    let found = findings(both.keep_going());
    assert_eq!(found, [pairs(&[(FIND_MEMBER, reset)])]);
}

#[test]
fn of_several_writes_to_the_table_the_act_is_the_one_that_the_check_has_missed() {
    let add_other = Ignore("INSERT INTO member (id) VALUES (2)");
    let found = findings(twins(&[FIND_MEMBER, add_other, ADD_MEMBER]).keep_going());
    assert_eq!(found, [pairs(&[(FIND_MEMBER, ADD_MEMBER)])]);
}

#[test]
fn a_write_skew_and_a_deadlock_have_a_pair_for_each_side() {
    let both = |first: &[Step], second: &[Step]| {
        let explorer = with_process(database(), "first", first);
        findings(with_process(explorer, "second", second).keep_going())
    };
    let found = both(
        &[FIND_INVITATION, ADD_MEMBER],
        &[FIND_MEMBER, USE_INVITATION],
    );
    let skew = [(FIND_INVITATION, ADD_MEMBER), (FIND_MEMBER, USE_INVITATION)];
    assert_eq!(found, [pairs(&skew)]);

    let [begin, commit] = [Ignore("BEGIN"), Ignore("COMMIT")];
    let account = Ignore("UPDATE account SET n = n + 1 WHERE id = 1");
    let page = Ignore("UPDATE page SET n = n + 1");
    let found = both(
        &[begin, account, page, commit],
        &[begin, page, account, commit],
    );
    assert_eq!(found, [pairs(&[(account, page), (page, account)])]);
}

#[test]
fn a_caught_deadlock_is_not_blamed_on_a_read_of_its_victim() {
    let [begin, commit] = [Ignore("BEGIN"), Ignore("COMMIT")];
    let account = Try("SELECT n FROM account WHERE id = 1 FOR UPDATE");
    let page = Try("SELECT n FROM page WHERE id = 1 FOR UPDATE");
    let pay = Ignore("UPDATE account SET n = n + 1 WHERE id = 1");
    let visit = Ignore("UPDATE page SET n = n + 1 WHERE id = 1");
    let found = |prefix: &[Step]| {
        let steps = |first, second| [prefix, &[begin, first, second, pay, visit, commit]].concat();
        let first = with_process(database(), "first", &steps(account, page));
        findings(with_process(first, "second", &steps(page, account)).keep_going())
    };
    let deadlock = pairs(&[(account, page), (page, account)]);
    let committed = Ignore("UPDATE account SET n = n + 1 WHERE id = 2");
    for prefix in [&[][..], &[committed]] {
        assert_eq!(found(prefix), std::slice::from_ref(&deadlock));
    }
    // A race that was committed before the deadlock keeps its own statements.
    let all = found(&[FIND_MEMBER, ADD_MEMBER]);
    assert!(
        all.contains(&pairs(&[(FIND_MEMBER, ADD_MEMBER)])),
        "{all:?}"
    );
}

#[test]
fn a_write_that_is_read_back_too_late_is_paired_with_that_read() {
    let visit = Ignore("UPDATE person SET visits = visits + 1");
    let at_limit = Require("SELECT id FROM person WHERE visits >= 2");
    let [begin, commit] = [Ignore("BEGIN"), Ignore("COMMIT")];
    let bystander = Ignore("SELECT n FROM page");
    for steps in [
        &[visit, at_limit, LOG][..],
        &[begin, visit, commit, bystander, at_limit, LOG],
    ] {
        let found = findings(twins(steps).keep_going());
        assert_eq!(found, [pairs(&[(visit, at_limit)])], "{steps:?}");
    }
}

#[test]
fn two_writes_are_paired_if_another_process_sees_only_the_first() {
    let debit = Ignore("UPDATE account SET n = n - 1 WHERE id = 1");
    let credit = Ignore("UPDATE account SET n = n + 1 WHERE id = 2");
    let visit = Ignore("UPDATE person SET visits = visits + 1");
    let explorer = with_process(database(), "transfer", &[debit, visit, credit]);
    let explorer = explorer.process("page", |mut worker: Worker| async move {
        let mut session = worker.session();
        let total = session.execute("SELECT sum(n) FROM account", &[]).await?;
        worker.host.emit("total", &total.rows[0]);
        Ok::<(), DbError>(())
    });
    assert_eq!(findings(explorer.keep_going()), [pairs(&[(debit, credit)])]);
}
