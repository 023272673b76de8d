# Statements that applications run on SQLite.

== huey: sqlite storage
on sqlite sqlite_wal
a: PRAGMA journal_mode = wal
a: PRAGMA cache_size = -8000
a: PRAGMA synchronous = 2
a: create table if not exists kv (queue text not null, key text not null, value blob not null, primary key(queue, key))
a: create table if not exists schedule (id integer not null primary key, queue text not null, data blob not null, timestamp real not null)
a: create index if not exists schedule_queue_timestamp on schedule (queue, timestamp)
a: create table if not exists task (id integer not null primary key, queue text not null, data blob not null, priority real not null default 0.0)
a: create index if not exists task_priority_id on task (priority desc, id asc)
a: begin exclusive
a: insert into task (queue, data, priority) values ('q', x'0102', 0), ('q', x'03', 5)
b: select count(id) from task where queue='q'
a: commit
a: begin exclusive
a: select id, data from task where queue = 'q' order by priority desc, id limit 1
a: delete from task where id = 2
a: commit
a: select changes()
a: insert or replace into kv (queue, key, value) values ('q', 'k', 'v')
a: insert or ignore into kv (queue, key, value) values ('q', 'k', 'w')
a: begin immediate
a: select value from kv where queue='q' and key='k'
a: delete from kv where queue='q' and key='k'
a: commit

== goqite: queue in sqlite
on sqlite sqlite_wal
a: create table goqite (id text primary key default ('m_' || lower(hex(randomblob(16)))), created text not null default (strftime('%Y-%m-%dT%H:%M:%fZ')), updated text not null default (strftime('%Y-%m-%dT%H:%M:%fZ')), queue text not null, body blob not null, timeout text not null default (strftime('%Y-%m-%dT%H:%M:%fZ')), received integer not null default 0, priority integer not null default 0) strict
a: create trigger goqite_updated_timestamp after update on goqite begin update goqite set updated = strftime('%Y-%m-%dT%H:%M:%fZ') where id = old.id; end
a: create index goqite_queue_priority_created_idx on goqite (queue, priority desc, created)
a: insert into goqite (id, queue, body, timeout) values ('m_1', 'q', 'x', '2024-01-01T00:00:00.000Z'), ('m_2', 'q', 'y', '2024-01-01T00:00:00.000Z')
a: begin
a: update goqite set timeout = '2024-01-01T00:00:09.000Z', received = received + 1 where id = (select id from goqite where queue = 'q' and '2024-01-01T00:00:05.000Z' >= timeout and received < 3 order by priority desc, created, id limit 1) returning id, body, received
b: update goqite set timeout = '2024-01-01T00:00:09.000Z', received = received + 1 where id = (select id from goqite where queue = 'q' and '2024-01-01T00:00:05.000Z' >= timeout and received < 3 order by priority desc, created, id limit 1) returning id, body, received
a: commit
b: update goqite set timeout = '2024-01-01T00:00:09.000Z', received = received + 1 where id = (select id from goqite where queue = 'q' and '2024-01-01T00:00:05.000Z' >= timeout and received < 3 order by priority desc, created, id limit 1) returning id, body, received
a: update goqite set timeout = '2024-01-01T00:00:19.000Z' where queue = 'q' and id = 'm_1' and received = 1
a: delete from goqite where queue = 'q' and id = 'm_1'
a: insert into goqite (queue, body) values ('q', 'x')
a: insert into goqite (id, queue, body, received) values ('m_3', 'q', 5, 'x')

== liteq and backlite
on sqlite sqlite_wal
a: CREATE TABLE IF NOT EXISTS jobs (id INTEGER NOT NULL, queue TEXT NOT NULL, job TEXT NOT NULL, job_status TEXT NOT NULL DEFAULT 'queued', execute_after INTEGER NOT NULL DEFAULT 0, remaining_attempts INTEGER NOT NULL DEFAULT 1, consumer_fetched_at INTEGER NOT NULL DEFAULT 0, finished_at INTEGER NOT NULL DEFAULT 0, deduping_key TEXT NOT NULL DEFAULT '', errors TEXT NOT NULL DEFAULT "[]", created_at INTEGER NOT NULL DEFAULT (unixepoch()), updated_at INTEGER NOT NULL DEFAULT (unixepoch()), PRIMARY KEY (id))
a: CREATE TRIGGER IF NOT EXISTS update_timestamp BEFORE UPDATE ON jobs BEGIN UPDATE jobs SET updated_at = unixepoch() WHERE id = OLD.id; END
a: CREATE UNIQUE INDEX IF NOT EXISTS dedupe_ignore ON jobs (queue, deduping_key, job_status) WHERE deduping_key != '' AND deduping_key NOT LIKE 'replace_%' AND job_status = 'queued'
a: CREATE UNIQUE INDEX IF NOT EXISTS dedupe ON jobs (queue, deduping_key) WHERE deduping_key <> '' AND job_status = 'queued'
a: INSERT INTO jobs (queue, job, deduping_key) VALUES ('q', '1', 'k') ON CONFLICT (queue, deduping_key) WHERE deduping_key <> '' AND job_status = 'queued' DO UPDATE SET job = EXCLUDED.job, updated_at = unixepoch()
a: INSERT INTO jobs (queue, job, deduping_key) VALUES ('q', '2', 'k') ON CONFLICT (queue, deduping_key) WHERE deduping_key <> '' AND job_status = 'queued' DO UPDATE SET job = EXCLUDED.job, updated_at = unixepoch()
a: UPDATE jobs SET consumer_fetched_at = 5, updated_at = 5, job_status = 'fetched', remaining_attempts = remaining_attempts - 1 WHERE jobs.job_status = 'queued' AND jobs.execute_after <= 5 AND jobs.id IN (SELECT id FROM jobs j WHERE j.queue = 'q' AND j.job_status = 'queued' AND j.execute_after <= 5 ORDER BY execute_after ASC LIMIT 3) RETURNING id, job, job_status
a: UPDATE jobs SET job_status = CASE WHEN remaining_attempts > 0 THEN 'queued' ELSE 'failed' END, errors = json_insert(errors, '$[#]', 'e1') WHERE id = 1 AND job_status = 'fetched'
a: SELECT id, job_status, errors FROM jobs
a: SELECT id, queue, json_array_length(errors) FROM jobs, json_each(jobs.errors)
a: CREATE TABLE backlite_tasks (id text PRIMARY KEY, created_at integer NOT NULL, queue text NOT NULL, task blob NOT NULL, wait_until integer, claimed_at integer, last_executed_at integer, attempts integer NOT NULL DEFAULT 0) STRICT
a: CREATE INDEX backlite_tasks_wait_until ON backlite_tasks (wait_until) WHERE wait_until IS NOT NULL
a: INSERT INTO backlite_tasks (id, created_at, queue, task, wait_until) VALUES ('a', 1, 'q', 'x', NULL), ('b', 2, 'q', 'y', 3)
a: SELECT id, queue, task, attempts, wait_until, created_at, last_executed_at, null FROM backlite_tasks WHERE claimed_at IS NULL OR claimed_at < 9 ORDER BY wait_until ASC NULLS FIRST, id ASC LIMIT 5
a: UPDATE backlite_tasks SET claimed_at = 9, attempts = attempts + 1 WHERE id IN ('a','b')

== persist-queue and litequeue
on sqlite sqlite_wal
a: CREATE TABLE IF NOT EXISTS ack_queue_default (_id INTEGER PRIMARY KEY AUTOINCREMENT, data BLOB, timestamp FLOAT, status INTEGER)
a: INSERT INTO ack_queue_default (data, timestamp, status) VALUES ('x', 1700000000.5, 0)
a: INSERT INTO ack_queue_default (data, timestamp, status) VALUES ('y', 1700000001.5, 0)
a: SELECT _id, data, timestamp, status FROM ack_queue_default WHERE status < 2 AND _id > 0 ORDER BY _id ASC LIMIT 1
a: UPDATE ack_queue_default SET status = 2 WHERE _id = 1
a: SELECT COUNT(_id), max(_id) FROM ack_queue_default WHERE status < 2
a: DELETE FROM ack_queue_default WHERE _id IN (SELECT _id FROM ack_queue_default WHERE status = 5 ORDER BY _id DESC LIMIT 1000 OFFSET 1)
a: CREATE TABLE IF NOT EXISTS Queue (data TEXT NOT NULL, message_id TEXT NOT NULL, status INTEGER NOT NULL, in_time INTEGER NOT NULL, lock_time INTEGER, done_time INTEGER) STRICT
a: CREATE INDEX IF NOT EXISTS TIdx ON Queue(message_id)
a: CREATE TRIGGER IF NOT EXISTS maxsize_control BEFORE INSERT ON Queue WHEN (SELECT COUNT(*) FROM Queue WHERE status = 0) >= 2 BEGIN SELECT RAISE (ABORT,'Max queue length reached: 2'); END
a: INSERT INTO Queue VALUES ('a', 'm1', 0, 1, NULL, NULL) RETURNING message_id
a: INSERT INTO Queue VALUES ('b', 'm2', 0, 2, NULL, NULL)
a: INSERT INTO Queue VALUES ('c', 'm3', 0, 3, NULL, NULL)
a: UPDATE Queue SET status = 1, lock_time = 9 WHERE rowid = (SELECT rowid FROM Queue WHERE status = 0 ORDER BY message_id LIMIT 1) RETURNING *

== kine: sqlite
on sqlite sqlite_wal
a: CREATE TABLE IF NOT EXISTS kine (id INTEGER PRIMARY KEY AUTOINCREMENT, name INTEGER, created INTEGER, deleted INTEGER, create_revision INTEGER, prev_revision INTEGER, lease INTEGER, value BLOB, old_value BLOB)
a: CREATE UNIQUE INDEX IF NOT EXISTS kine_name_prev_revision_uindex ON kine (name, prev_revision)
a: CREATE INDEX IF NOT EXISTS kine_name_index ON kine (name)
a: INSERT INTO kine(name, created, deleted, create_revision, prev_revision, lease, value, old_value) values('/r/a', 1, 0, 0, 0, 0, 'v1', '') RETURNING id
b: INSERT INTO kine(name, created, deleted, create_revision, prev_revision, lease, value, old_value) values('/r/a', 1, 0, 0, 0, 0, 'v1', '') RETURNING id
a: INSERT INTO kine(name, created, deleted, create_revision, prev_revision, lease, value, old_value) values('/r/a', 0, 0, 1, 1, 0, 'v2', 'v1')
a: SELECT (SELECT MAX(rkv.id) AS id FROM kine AS rkv), (SELECT MAX(crkv.prev_revision) AS prev_revision FROM kine AS crkv WHERE crkv.name = 'compact_rev_key'), kv.id AS theid, kv.name AS thename, kv.value FROM kine AS kv JOIN (SELECT MAX(mkv.id) AS id FROM kine AS mkv WHERE mkv.name LIKE '/r/%' GROUP BY mkv.name) AS maxkv ON maxkv.id = kv.id WHERE kv.deleted = 0 OR 0 ORDER BY kv.name ASC, kv.id ASC
a: DELETE FROM kine AS kv WHERE kv.id IN (SELECT kp.prev_revision AS id FROM kine AS kp WHERE kp.name != 'compact_rev_key' AND kp.prev_revision != 0 AND kp.id <= 9 UNION SELECT kd.id AS id FROM kine AS kd WHERE kd.deleted != 0 AND kd.id <= 9)
a: PRAGMA wal_checkpoint(FULL)

== litestream and litefs: leases, sequences
on sqlite sqlite_wal
a: CREATE TABLE IF NOT EXISTS _litestream_seq (id INTEGER PRIMARY KEY, seq INTEGER)
a: INSERT INTO _litestream_seq (id, seq) VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET seq = seq + 1
a: INSERT INTO _litestream_seq (id, seq) VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET seq = seq + 1
a: CREATE TABLE IF NOT EXISTS _litestream_lock (id INTEGER)
a: BEGIN
a: INSERT INTO _litestream_lock (id) VALUES (1)
b: INSERT INTO _litestream_seq (id, seq) VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET seq = seq + 1
a: ROLLBACK
a: PRAGMA wal_autocheckpoint = 0
a: PRAGMA busy_timeout
a: PRAGMA page_size
a: PRAGMA user_version = 3
a: PRAGMA user_version
a: PRAGMA integrity_check
a: PRAGMA foreign_key_check
a: PRAGMA journal_mode
a: PRAGMA application_id

== leases in sqlite
on sqlite sqlite_wal
a: CREATE TABLE leader_election (id INTEGER PRIMARY KEY CHECK (id = 1), owner TEXT NOT NULL, expires REAL NOT NULL) WITHOUT ROWID
a: INSERT INTO leader_election VALUES (1, 'a', 10.5) ON CONFLICT (id) DO UPDATE SET owner = excluded.owner, expires = excluded.expires WHERE leader_election.expires < 5 OR leader_election.owner = excluded.owner RETURNING owner, expires
b: INSERT INTO leader_election VALUES (1, 'b', 10.5) ON CONFLICT (id) DO UPDATE SET owner = excluded.owner, expires = excluded.expires WHERE leader_election.expires < 5 OR leader_election.owner = excluded.owner RETURNING owner, expires
b: INSERT INTO leader_election VALUES (2, 'b', 10.5)
b: REPLACE INTO leader_election VALUES (1, 'b', 11)
b: SELECT *, typeof(expires) FROM leader_election
b: CREATE TABLE audit (n INTEGER PRIMARY KEY, who TEXT, at TEXT GENERATED ALWAYS AS (who || '!') VIRTUAL, up TEXT AS (upper(who)) STORED)
b: INSERT INTO audit (who) VALUES ('x')
b: SELECT * FROM audit
b: CREATE VIEW held AS SELECT owner FROM leader_election WHERE expires > 1
b: SELECT * FROM held
b: CREATE TEMP TABLE seen (id INTEGER)
b: INSERT INTO seen VALUES (1)
b: SELECT * FROM temp.seen
b: ATTACH ':memory:' AS other
b: DROP TABLE audit
b: ALTER TABLE leader_election ADD COLUMN note TEXT DEFAULT 'n'
b: ALTER TABLE leader_election RENAME COLUMN note TO remark
b: ALTER TABLE leader_election DROP COLUMN remark
b: WITH due AS MATERIALIZED (SELECT id FROM leader_election WHERE expires < 20) UPDATE leader_election SET owner = 'c' FROM due WHERE due.id = leader_election.id RETURNING leader_election.id
b: VACUUM
b: ANALYZE

== checkpoints, and who is in their way
on sqlite sqlite_wal
a: PRAGMA wal_checkpoint
a: CREATE TABLE q (id INTEGER PRIMARY KEY, s TEXT)
a: CREATE INDEX q_s ON q (s)
a: PRAGMA wal_checkpoint
a: INSERT INTO q VALUES (1, 'a')
a: PRAGMA wal_checkpoint(PASSIVE)
a: BEGIN
a: INSERT INTO q VALUES (2, 'a')
a: PRAGMA wal_checkpoint
b: PRAGMA wal_checkpoint
b: PRAGMA wal_checkpoint(FULL)
b: PRAGMA wal_checkpoint(TRUNCATE)
a: COMMIT
b: BEGIN
b: SELECT count(*) FROM q
a: PRAGMA wal_checkpoint(FULL)
a: PRAGMA wal_checkpoint(RESTART)
a: UPDATE q SET s = 'b' WHERE id = 1
a: UPDATE q SET s = 'b' WHERE id = 1
a: PRAGMA wal_checkpoint(PASSIVE)
a: PRAGMA wal_checkpoint(FULL)
a: PRAGMA wal_checkpoint(TRUNCATE)
b: PRAGMA wal_checkpoint(TRUNCATE)
b: COMMIT
a: PRAGMA wal_checkpoint(RESTART)
a: PRAGMA wal_checkpoint(TRUNCATE)
a: DELETE FROM q WHERE id = 1
a: PRAGMA wal_checkpoint

== who changed the file
on sqlite sqlite_wal
a: CREATE TABLE q (id INTEGER PRIMARY KEY, s TEXT)
a: PRAGMA data_version
b: PRAGMA data_version
b: INSERT INTO q VALUES (1, 'a')
a: PRAGMA data_version
b: PRAGMA data_version
b: BEGIN
b: SELECT * FROM q
a: CREATE TABLE IF NOT EXISTS q (id)
a: INSERT INTO q VALUES (2, 'a')
b: PRAGMA data_version
b: COMMIT
b: PRAGMA data_version

== a file written anew
on sqlite sqlite_wal
a: CREATE TABLE r (s TEXT)
a: CREATE TABLE u (s TEXT UNIQUE)
a: INSERT INTO r VALUES ('a'), ('b'), ('c')
a: INSERT INTO u VALUES ('a'), ('b'), ('c')
a: DELETE FROM r WHERE s = 'a'
a: DELETE FROM u WHERE s = 'a'
a: BEGIN
a: VACUUM
a: COMMIT
b: BEGIN
b: SELECT rowid, * FROM r
a: VACUUM
b: INSERT INTO r VALUES ('z')
b: COMMIT
b: BEGIN IMMEDIATE
a: VACUUM
b: COMMIT
a: VACUUM
a: SELECT rowid, * FROM r
a: SELECT rowid, * FROM u

== a connection that keeps its locks
on sqlite
a: CREATE TABLE q (id INTEGER PRIMARY KEY)
a: PRAGMA locking_mode = EXCLUSIVE
a: SELECT * FROM q
b: SELECT * FROM q
b: INSERT INTO q VALUES (1)
a: INSERT INTO q VALUES (2)
b: SELECT * FROM q
b: BEGIN IMMEDIATE
a: PRAGMA locking_mode = NORMAL
b: SELECT * FROM q
a: SELECT * FROM q
b: SELECT * FROM q
a: PRAGMA locking_mode

== temporary tables
on sqlite sqlite_wal
a: CREATE TABLE m (id INTEGER PRIMARY KEY, s TEXT)
a: CREATE TEMP TABLE t (id INTEGER PRIMARY KEY, s TEXT)
b: BEGIN IMMEDIATE
a: INSERT INTO t VALUES (1, 'a'), (2, 'b')
a: UPDATE t SET s = 'x' WHERE id = 1
a: SELECT * FROM t
b: SELECT * FROM t
b: COMMIT
a: BEGIN
a: INSERT INTO t VALUES (3, 'c')
b: INSERT INTO m VALUES (1, 'm')
a: SELECT * FROM m
a: SAVEPOINT s
a: DELETE FROM t
a: ROLLBACK TO s
a: INSERT INTO m SELECT id + 10, s FROM t
a: ROLLBACK
a: SELECT * FROM t
a: SELECT * FROM m
a: CREATE TEMP TABLE m (other)
a: SELECT * FROM m
a: INSERT INTO main.m VALUES (9, 'q')
a: SELECT id FROM main.m
a: SELECT name FROM sqlite_master
a: SELECT name FROM sqlite_temp_master
a: DROP TABLE m
a: SELECT count(*) FROM m
a: CREATE TEMP TABLE IF NOT EXISTS t (id)
a: CREATE TEMP TABLE t (id)
a: CREATE TABLE t (id)
a: SELECT id, s FROM t
a: SELECT id FROM main.t
a: DROP TABLE t
a: SELECT id FROM t
a: BEGIN
a: CREATE TEMP TABLE u AS SELECT id FROM m
a: ROLLBACK
a: SELECT id FROM u

== alembic, django and rails change a table
on sqlite sqlite_wal
a: CREATE TABLE m (id INTEGER PRIMARY KEY, a TEXT, b INT DEFAULT 5, c TEXT, d INT UNIQUE, e INT REFERENCES m(id), f INT, g AS (f + 1), CHECK (b > 0))
a: INSERT INTO m (id, a, b, c) VALUES (1, 'x', 1, 'y')
a: CREATE INDEX ma ON m (a)
a: CREATE INDEX mab ON m (id) WHERE c > 2
a: ALTER TABLE m DROP COLUMN c
a: ALTER TABLE m DROP COLUMN a
a: ALTER TABLE m DROP COLUMN b
a: ALTER TABLE m DROP COLUMN d
a: ALTER TABLE m DROP COLUMN e
a: ALTER TABLE m DROP COLUMN f
a: ALTER TABLE m DROP COLUMN id
a: ALTER TABLE m DROP COLUMN nope
a: ALTER TABLE m DROP COLUMN g
a: ALTER TABLE m DROP COLUMN f
a: ALTER TABLE m RENAME COLUMN b TO "bb"
a: ALTER TABLE m RENAME COLUMN a TO aa
# If the table has rows and there is a CHECK, SQLite returns an empty result with a column from its
# internal query.
a: ALTER TABLE m ADD COLUMN n INTEGER NOT NULL DEFAULT 3 CHECK (n > 0)
a: ALTER TABLE m ADD COLUMN o INTEGER NOT NULL
a: ALTER TABLE m ADD COLUMN o INTEGER CHECK (id > 5)
a: ALTER TABLE m ADD COLUMN o INTEGER UNIQUE
a: ALTER TABLE m ADD COLUMN p INTEGER REFERENCES m (id)
a: CREATE TABLE k (id INTEGER PRIMARY KEY AUTOINCREMENT, m_id INT REFERENCES m (id), u TEXT UNIQUE)
a: INSERT INTO k (m_id) VALUES (1)
a: CREATE TRIGGER kt AFTER INSERT ON k BEGIN UPDATE m SET n = m.n + 1 WHERE id = new.m_id; END
a: ALTER TABLE m RENAME TO parent
a: ALTER TABLE k RENAME TO child
a: INSERT INTO child (m_id) VALUES (1)
a: SELECT id, n FROM parent
a: SELECT type, name, tbl_name, sql FROM sqlite_master
a: SELECT * FROM sqlite_sequence
a: UPDATE sqlite_sequence SET seq = 10 WHERE name = 'child'
a: INSERT INTO child (m_id) VALUES (1) RETURNING id
a: DELETE FROM sqlite_sequence
a: DELETE FROM child
a: INSERT INTO child (m_id) VALUES (1) RETURNING id
a: DROP TABLE sqlite_sequence
a: PRAGMA foreign_keys = ON
a: CREATE TABLE token (id INTEGER PRIMARY KEY, p_id INT REFERENCES parent (id) ON DELETE CASCADE)
a: INSERT INTO token VALUES (7, 1)
a: DROP TABLE parent
a: DELETE FROM child
a: DROP TABLE parent
a: SELECT count(*) FROM token
a: PRAGMA foreign_key_check
