//! Tests of `Audit::inspect`. The expected locks and row headers are those that `pg_locks`,
//! `pgrowlocks` and `pageinspect` show on PostgreSQL 18, and `performance_schema` on MySQL 9.7.

use rowlock_engine::database::{Abstraction, BoxedEngine, MemoMode, Progress, Request};
use rowlock_engine::pooler::Pooler;
use rowlock_engine::setup;
use rowlock_engine::trace::TraceLevel;
use rowlock_explorer::memo::Memoized;
use rowlock_model::inspection::{ServerState, VersionStatus};
use rowlock_model::schedule::SessionId;
use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;
use rowlock_postgres::Postgres;
use rowlock_sqlite::Sqlite;

const JOBS: &str = "CREATE TABLE job (id int PRIMARY KEY, n int);
    INSERT INTO job VALUES (1, 0), (2, 0)";

/// A server with the sessions `a` to `d`.
struct Fixture {
    db: BoxedEngine,
    sessions: Vec<SessionId>,
}

impl Fixture {
    fn new(mut db: BoxedEngine, script: &str) -> Fixture {
        setup::run(&mut db, script, &[script.to_owned()]).expect("the setup succeeds");
        let sessions = (0..4).map(|_| db.connect_client(None, "test")).collect();
        Fixture { db, sessions }
    }

    fn postgres() -> Fixture {
        let mut fixture = Fixture::new(Box::new(Postgres::default()), JOBS);
        fixture.db.enable_system_views();
        fixture
    }

    /// Submits a script, and then resumes every session that can continue.
    fn run(&mut self, name: char, sql: &str) -> Progress {
        let session = self.sessions[name as usize - 'a' as usize];
        let progress = self.db.submit(session, &Request::Batch(sql.into()));
        loop {
            let mut events = Vec::new();
            self.db.pending(&mut events);
            match events.first() {
                Some(event) => self.db.apply_event(*event),
                None => return progress,
            };
        }
    }

    fn name(&self, session: Option<SessionId>) -> char {
        let at = self.sessions.iter().position(|s| Some(*s) == session);
        at.map_or('-', |at| char::from(b'a' + at as u8))
    }

    /// Lists the locks of some kinds. A transaction ID is replaced by the name of its session.
    fn locks(&mut self, kinds: &[&str]) -> Vec<String> {
        let state = self.db.inspect();
        let locks = state.locks.iter().filter(|l| kinds.contains(&&*l.kind));
        let lines = locks.map(|lock| {
            let mut open = state.transactions.iter();
            let owner =
                open.find(|t| lock.kind == "transactionid" && t.id.as_ref() == Some(&lock.object));
            let object = owner.map_or(lock.object.clone(), |t| self.name(Some(t.session)).into());
            let verb = if lock.is_granted { "holds" } else { "awaits" };
            let name = self.name(lock.session);
            format!("{name} {verb} {} {object} {}", lock.kind, lock.mode)
        });
        lines.collect()
    }

    fn waits(&mut self) -> Vec<String> {
        let edges = self.db.inspect().waits.into_iter();
        let edges = edges.map(|e| [self.name(Some(e.waiter)), '>', self.name(Some(e.blocker))]);
        edges.map(String::from_iter).collect()
    }

    /// Lists the versions of the first table with their values, status and `xmax` members.
    fn versions(&mut self) -> Vec<String> {
        let state = self.db.inspect();
        let lines = state.tables[0].versions.iter().map(|version| {
            let values = version.values.iter().flatten().chain(&version.location);
            let mut words: Vec<String> = values.cloned().collect();
            words.push(format!("{:?}", version.status));
            for member in &version.xmax {
                let name = self.name(member.transaction.session);
                words.push(format!("[{name} {}]", member.mode));
            }
            words.join(" ")
        });
        lines.collect()
    }
}

fn all_engines() -> [BoxedEngine; 4] {
    [
        Box::new(Postgres::default()),
        Box::new(MySql::new(Flavor::MYSQL)),
        Box::new(MySql::new(Flavor::MARIADB_11_8)),
        Box::new(Sqlite::default()),
    ]
}

#[test]
fn three_waiters_queue_on_the_tuple_lock() {
    const KINDS: [&str; 3] = ["row", "tuple", "transactionid"];
    let mut server = Fixture::postgres();
    for name in ['a', 'd', 'c', 'b'] {
        server.run(name, "BEGIN; SELECT * FROM job WHERE id = 1 FOR UPDATE");
    }
    let expected = [
        "a holds row job (0,1) For Update",
        "d holds tuple job (0,1) AccessExclusiveLock",
        "c awaits tuple job (0,1) AccessExclusiveLock",
        "b awaits tuple job (0,1) AccessExclusiveLock",
        "a holds transactionid a ExclusiveLock",
        "d awaits transactionid a ShareLock",
    ];
    assert_eq!(server.locks(&KINDS), expected);
    assert_eq!(server.waits(), ["b>c", "b>d", "c>d", "d>a"]);
    assert_eq!(server.db.inspect().waits[0].object, "job (0,1)");
    server.run('a', "COMMIT");
    let expected = [
        "d holds row job (0,1) For Update",
        "c holds tuple job (0,1) AccessExclusiveLock",
        "b awaits tuple job (0,1) AccessExclusiveLock",
        "d holds transactionid d ExclusiveLock",
        "c awaits transactionid d ShareLock",
    ];
    assert_eq!(server.locks(&KINDS), expected);
    assert_eq!(server.waits(), ["b>c", "c>d"]);
}

#[test]
fn a_key_share_lock_and_an_update_form_a_multixact() {
    let mut server = Fixture::postgres();
    server.run('a', "BEGIN; SELECT * FROM job WHERE id = 2 FOR KEY SHARE");
    server.run('b', "BEGIN; UPDATE job SET n = 1 WHERE id = 2");
    let expected = [
        "1 0 (0,1) Live",
        "2 0 (0,2) Deleting [a For Key Share] [b No Key Update]",
        "2 1 (0,3) Uncommitted [a For Key Share]",
    ];
    assert_eq!(server.versions(), expected);
    let expected = [
        "a holds relation job RowShareLock",
        "b holds relation job RowExclusiveLock",
        "a holds relation job_pkey RowShareLock",
        "b holds relation job_pkey RowExclusiveLock",
    ];
    assert_eq!(server.locks(&["relation"]), expected);
}

#[test]
fn predicate_and_advisory_locks_are_listed() {
    let mut server = Fixture::postgres();
    server.run('a', "BEGIN ISOLATION LEVEL SERIALIZABLE");
    server.run('a', "SELECT * FROM job WHERE id = 1");
    server.run('a', "SELECT pg_advisory_xact_lock(7)");
    let expected = [
        "a holds page job_pkey page 1 SIReadLock",
        "a holds tuple job (0,1) SIReadLock",
        "a holds advisory 7 ExclusiveLock",
    ];
    assert_eq!(server.locks(&["page", "tuple", "advisory"]), expected);
}

#[test]
fn two_inserts_into_a_locked_gap_deadlock() {
    const KINDS: [&str; 4] = ["METADATA", "TABLE", "RECORD", "IMPLICIT"];
    let script = "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (10), (20)";
    let mut server = Fixture::new(Box::new(MySql::new(Flavor::MYSQL)), script);
    for name in ['a', 'b'] {
        server.run(name, "BEGIN; SELECT * FROM t WHERE id = 15 FOR UPDATE");
    }
    server.run('a', "INSERT INTO t VALUES (15)");
    let expected = [
        "a holds METADATA t SHARED_WRITE",
        "b holds METADATA t SHARED_WRITE",
        "a holds TABLE t IX",
        "b holds TABLE t IX",
        "a holds RECORD t.PRIMARY 20 X,GAP",
        "b holds RECORD t.PRIMARY 20 X,GAP",
        "a awaits RECORD t.PRIMARY 20 X,GAP,INSERT_INTENTION",
    ];
    assert_eq!(server.locks(&KINDS), expected);
    assert_eq!(server.waits(), ["a>b"]);
    let state = server.db.inspect();
    let range = state.locks[4].range.as_ref().expect("a record lock");
    assert_eq!(state.tables[0].indexes[0].records[range.record].0, "20");
    assert!(range.covers_gap && !range.covers_record);

    server.run('b', "INSERT INTO t VALUES (16)");
    let expected = [
        "a holds IMPLICIT t.PRIMARY 15 X,REC_NOT_GAP",
        "a holds RECORD t.PRIMARY 15 X,GAP",
        "a holds RECORD t.PRIMARY 20 X,GAP",
        "a holds RECORD t.PRIMARY 20 X,GAP,INSERT_INTENTION",
    ];
    assert_eq!(server.locks(&KINDS[2..]), expected);
    assert_eq!(server.versions(), ["10 Live", "15 Uncommitted", "20 Live"]);

    server.run('b', "SELECT * FROM t WHERE id = 15 FOR SHARE");
    let expected = [
        "a holds RECORD t.PRIMARY 15 X,GAP",
        "a holds RECORD t.PRIMARY 15 X,REC_NOT_GAP",
        "b awaits RECORD t.PRIMARY 15 S,REC_NOT_GAP",
    ];
    assert_eq!(server.locks(&KINDS[2..])[..3], expected);
}

/// The lock levels are those of "File Locking And Concurrency In SQLite Version 3", section 5.
#[test]
fn a_sqlite_commit_waits_for_a_reader() {
    let mut server = Fixture::new(Box::new(Sqlite::default()), JOBS);
    server.run('a', "BEGIN; SELECT * FROM job");
    server.run(
        'b',
        "PRAGMA busy_timeout = 1000; BEGIN; DELETE FROM job WHERE id = 1",
    );
    assert_eq!(server.versions(), ["1 0 Deleting", "2 0 Live"]);
    server.run('b', "COMMIT");
    let expected = [
        "a holds database main SHARED",
        "b holds database main PENDING",
        "b awaits database main EXCLUSIVE",
    ];
    assert_eq!(server.locks(&["database"]), expected);
    assert_eq!(server.waits(), ["b>a"]);
}

#[test]
fn a_row_and_its_writer_keep_their_identities() {
    for db in all_engines() {
        let mut server = Fixture::new(db, JOBS);
        let versions = |state: ServerState| state.tables[0].versions.clone();
        let before = versions(server.db.inspect());
        server.run('a', "BEGIN; UPDATE job SET n = 5 WHERE id = 1");
        let during = versions(server.db.inspect());
        server.run('a', "COMMIT");
        let after = versions(server.db.inspect());
        let first = before[0].row;
        let second = before[1].row;
        assert_ne!(first, second);
        let seen: Vec<_> = during
            .iter()
            .chain(&after)
            .map(|v| (v.row, v.status))
            .collect();
        let expected = [
            (first, VersionStatus::Deleting),
            (first, VersionStatus::Uncommitted),
            (second, VersionStatus::Live),
            (first, VersionStatus::Live),
            (second, VersionStatus::Live),
        ];
        assert_eq!(seen, expected, "{}", server.db.dialect());
        if let [Some(old), Some(open), Some(committed)] =
            [&before[0].xmin, &during[1].xmin, &after[0].xmin]
        {
            assert!(old.id != open.id && open.id == committed.id);
            assert_eq!((server.name(open.session), committed.session), ('a', None));
        }
    }
}

#[test]
fn the_pooler_attributes_locks_to_its_clients() {
    let mut server = Fixture::new(Box::new(Pooler::new(Postgres::default(), 2)), JOBS);
    server.run('d', "BEGIN; UPDATE job SET n = 1 WHERE id = 1");
    server.run('c', "SELECT pg_advisory_lock(7)");
    let expected = [
        "d holds row job (0,1) No Key Update",
        "- holds advisory 7 ExclusiveLock",
    ];
    assert_eq!(server.locks(&["row", "advisory"]), expected);
    server.run('b', "DELETE FROM job WHERE id = 1");
    server.run('a', "SELECT 1");
    assert_eq!(server.waits(), ["a>b", "a>d", "b>d"]);
}

#[test]
fn the_pooler_reports_whether_a_statement_has_used_shared_state() {
    let mut server = Fixture::new(Box::new(Pooler::new(Postgres::default(), 2)), JOBS);
    for (sql, is_shared) in [("SELECT n FROM job", true), ("SELECT 1", false)] {
        server.db.tracer().unwrap().begin(TraceLevel::Transactions);
        server.run('a', sql);
        let tracer = server.db.tracer().unwrap();
        tracer.end();
        assert_eq!(tracer.has_shared_access(), is_shared, "{sql}");
    }
}

#[test]
fn a_memoized_step_is_executed_before_the_inspection() {
    let db = Memoized::new(Box::new(Postgres::default()));
    let mut server = Fixture::new(Box::new(db), JOBS);
    let memoization = server.db.memoization().unwrap();
    memoization.set_memo_mode(MemoMode::On, 5);
    let start = server.db.mark();
    for _ in 0..2 {
        server.db.undo_to(start);
        server.run('a', "BEGIN; DELETE FROM job WHERE id = 1");
        assert_eq!(server.locks(&["row"]), ["a holds row job (0,1) Update"]);
    }
}

#[test]
fn inspecting_leaves_the_fingerprint_unchanged() {
    for mut db in all_engines() {
        db.set_row_order(Abstraction::UntilObserved);
        db.set_clock_abstraction(Abstraction::UntilObserved);
        let mut server = Fixture::new(db, JOBS);
        server.run('a', "BEGIN; UPDATE job SET n = 1 WHERE id = 1");
        server.run('b', "BEGIN; UPDATE job SET n = 2 WHERE id = 1");
        let db = &mut server.db;
        db.begin_footprint();
        let observe = |db: &mut BoxedEngine| {
            let rules = (db.rules_version(), db.uses_relative_time());
            (db.fingerprint(), db.footprint(), db.mark(), rules)
        };
        let before = observe(db);
        assert!(!db.inspect().locks.is_empty());
        assert_eq!(observe(db), before, "{}", db.dialect());
    }
}
