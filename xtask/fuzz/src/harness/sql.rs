//! Runs statements in up to four sessions of a simulated server. Each line of the input is one of:
//!
//! | line | meaning |
//! | --- | --- |
//! | `SQL` | session `a` sends a prepared statement |
//! | `b:SQL` | session `b` does |
//! | `b!SQL; SQL` | session `b` sends a script |
//! | `b:\kill` | session `b` is terminated |
//! | `\clock` | the clock advances to the next deadline |
//! | `\pause` | later statements pause before each row, or stop doing so |
//! | `\version N` | as the first line, selects the Nth version of the product, counted from 0 |
//!
//! A line for a busy session only lets it continue, if it is paused. The table `sample` has columns
//! of many types. To save time, it exists only if the input mentions it.

use rowlock_embedded::{Dialect, ServerVersion};
use rowlock_engine::database::{BoxedEngine, Request, ServerEvent};
use rowlock_engine::interrupt;
use rowlock_model::preemption::PauseAt;

use super::{limit_work, simulator};

pub(super) const POSTGRES_SCHEMA: &str = r#"
    CREATE TABLE sample (id int PRIMARY KEY, n bigint, x numeric(30, 5), f float8, s text UNIQUE,
        d timestamptz, j jsonb, y bytea, i interval, r int[]);
    INSERT INTO sample (id) VALUES (1);
    INSERT INTO sample VALUES
        (2, 7, 1.5, 0.25, 'aé', '2024-02-29 12:00:00', '{"a": [1]}', '\xff', '1 day', '{1, 2}'),
        (3, 9223372036854775807, -1e20, '1e308', '', '0001-01-01', '[]', '', '-9999 years', '{}')"#;

const MYSQL_SCHEMA: &str = r#"
    CREATE TABLE sample (id int PRIMARY KEY, n bigint, x decimal(25, 5), f double,
        s varchar(20) UNIQUE, d datetime(6), j json, y blob, u bigint unsigned);
    INSERT INTO sample (id) VALUES (1);
    INSERT INTO sample VALUES
        (2, 7, 1.5, 0.25, 'aé', '2024-02-29 12:00:00', '{"a": [1]}', x'ff', 0),
        (3, -9223372036854775808, -1e19, 1e308, '', '9999-12-31', '[]', '', 9223372036854775807)"#;

const SQLITE_SCHEMA: &str = r#"
    CREATE TABLE sample (id integer PRIMARY KEY, n int, x numeric, f real, s text UNIQUE, d, j, y);
    INSERT INTO sample (id) VALUES (1);
    INSERT INTO sample VALUES
        (2, 7, 1.5, 0.25, 'aé', '2024-02-29 12:00:00', '{"a": [1]}', x'ff'),
        (3, -9223372036854775808, -1e19, 1e308, '', '9999-12-31', '[]', x'')"#;

/// The most server events that follow one line. Timers can make them endless.
const MAX_EVENTS: usize = 16;

/// Runs the statements in `input` on PostgreSQL.
pub fn postgres(input: &[u8]) {
    run(input, &[Dialect::Postgres], POSTGRES_SCHEMA);
}

/// Runs the statements in `input` on MySQL or MariaDB.
pub fn mysql(input: &[u8]) {
    run(input, &[Dialect::MySql, Dialect::MariaDb], MYSQL_SCHEMA);
}

/// Runs the statements in `input` on SQLite.
pub fn sqlite(input: &[u8]) {
    run(input, &[Dialect::Sqlite], SQLITE_SCHEMA);
}

/// Creates the table `sample` if `input` mentions it.
pub(super) fn create_sample(db: &mut BoxedEngine, input: &str, schema: &str) {
    if input.contains("sample") {
        let session = db.connect(None);
        db.submit(session, &Request::Batch(schema.into()));
        let query = db.prepare("SELECT id FROM sample");
        assert_eq!(db.query(query, &[]).map(|rows| rows.len()), Ok(3));
    }
}

fn run(input: &[u8], dialects: &[Dialect], schema: &str) {
    let text = String::from_utf8_lossy(input);
    let mut lines = text.lines().peekable();
    let first = lines.next_if(|line| line.starts_with("\\version "));
    let number = first.and_then(|line| line.rsplit(' ').next()?.parse::<u8>().ok());
    let versions = ServerVersion::ALL.into_iter();
    let versions = Vec::from_iter(versions.filter(|v| dialects.contains(&v.dialect())));
    let mut db = simulator(versions[usize::from(number.unwrap_or(0)) % versions.len()]);
    db.enable_system_views();
    create_sample(&mut db, &text, schema);
    let start = db.mark();
    let fingerprint = db.fingerprint();
    let rules = db.fingerprint_rules();

    let _guard = limit_work();
    let mut sessions = [None; 4];
    let mut pauses = false;
    for line in lines {
        let (index, is_script, sql) = match line.as_bytes() {
            [name @ b'a'..=b'd', kind @ (b':' | b'!'), ..] => {
                (name - b'a', *kind == b'!', &line[2..])
            }
            _ => (0, false, line),
        };
        let session = *sessions[usize::from(index)].get_or_insert_with(|| db.connect(None));
        db.begin_footprint();
        db.set_pause(pauses.then_some(PauseAt::NextRow));
        match sql {
            "\\kill" => db.terminate(session),
            "\\clock" => advance_clock(&mut db),
            "\\pause" => pauses = !pauses,
            _ if db.pauses().iter().any(|paused| paused.session == session) => {
                db.apply_event(ServerEvent::Continue(session));
            }
            _ if db.is_busy(session) => {}
            _ => {
                let request = if is_script {
                    Request::Batch(sql.into())
                } else {
                    Request::Exec(db.prepare(sql), [].into())
                };
                db.submit(session, &request);
            }
        }
        db.set_pause(None);
        for _ in 0..MAX_EVENTS {
            let Some(event) = next_event(&db) else { break };
            db.apply_event(event);
        }
        db.footprint();
        if interrupt::reason().is_some() {
            return;
        }
        assert_eq!(db.waiter_without_blocker(), None);
        db.fingerprint();
    }
    db.waits();
    db.inspect();
    db.undo_to(start);
    if db.fingerprint_rules() == rules {
        assert_eq!(db.fingerprint(), fingerprint, "undo restores the state");
    }
}

/// Returns an event that the server performs without a client.
pub(super) fn next_event(db: &BoxedEngine) -> Option<ServerEvent> {
    let mut events = Vec::new();
    db.pending(&mut events);
    events
        .into_iter()
        .find(|event| !matches!(event, ServerEvent::Continue(_)))
}

fn advance_clock(db: &mut BoxedEngine) {
    let mut deadlines = Vec::new();
    db.deadlines(&mut deadlines);
    let future = deadlines.into_iter().filter(|at| *at > db.now_micros());
    if let Some(next) = future.min() {
        db.set_now_micros(next);
    }
}
