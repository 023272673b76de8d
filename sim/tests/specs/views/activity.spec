# pg_stat_activity: the current activity and wait event of a session.

setup {
 CREATE TABLE t (id int PRIMARY KEY, v int);
 CREATE TABLE h (id int);
 INSERT INTO t VALUES (1,1),(2,2);
}
teardown { DROP TABLE t, h; }
session a
setup { SELECT 1 AS ready; }
step ab { BEGIN; }
step arr { BEGIN ISOLATION LEVEL REPEATABLE READ; }
step asel { SELECT count(*) FROM t; }
step aup { UPDATE t SET v = 10 WHERE id = 1; }
step alock { LOCK TABLE h IN ACCESS EXCLUSIVE MODE; }
step ashare { LOCK TABLE t IN SHARE MODE; }
step aadv { SELECT pg_advisory_lock(1); }
step abad { SELECT 1/0; }
step asp { SAVEPOINT s; }
step ac { COMMIT; SELECT pg_advisory_unlock_all(); }
session b
setup { SELECT 2 AS ready; }
step bup { UPDATE t SET v = 11 WHERE id = 1; }
step bfu { SELECT * FROM t WHERE id = 1 FOR UPDATE; }
step bh { SELECT * FROM h; }
step bup2 { UPDATE t SET v = 22 WHERE id = 2; }
step badv { SELECT pg_advisory_lock(1); }
step bc { SELECT pg_advisory_unlock_all(); }
session o
step act { SELECT a.application_name, a.state, a.wait_event_type, a.wait_event, a.query, a.backend_xid IS NOT NULL AS xid, a.backend_xmin IS NOT NULL AS xmin, a.xact_start IS NOT NULL AS xact, a.query_start IS NOT NULL AS query_start, a.state_change >= a.query_start AS changed, (SELECT array_agg(b.application_name ORDER BY 1) FROM pg_stat_activity b WHERE b.pid = ANY (pg_blocking_pids(a.pid))) AS blockers FROM pg_stat_activity a WHERE a.application_name IN ('isolation/activity/a', 'isolation/activity/b') ORDER BY 1; }
permutation act
permutation ab act ac
permutation ab aup act ac act
permutation arr asel act ac
permutation ab aup bup act ac
permutation ab aup bfu act ac
permutation ab alock bh act ac
permutation ab ashare bup2 act ac
permutation ab aadv badv act ac bc
permutation ab abad act ac
permutation ab asp abad act ac
