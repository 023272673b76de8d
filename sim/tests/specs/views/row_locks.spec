# The output of pgrowlocks, and the value that remains in xmax after a transaction ends.

setup {
 CREATE EXTENSION IF NOT EXISTS pgrowlocks;
 CREATE TABLE t (id int PRIMARY KEY, v int);
 INSERT INTO t VALUES (1,1),(2,2),(3,3);
}
teardown { DROP TABLE t; }
session a
step ab { BEGIN; }
step aks { SELECT * FROM t WHERE id = 1 FOR KEY SHARE; }
step ash { SELECT * FROM t WHERE id = 1 FOR SHARE; }
step anku { SELECT * FROM t WHERE id = 1 FOR NO KEY UPDATE; }
step afu { SELECT * FROM t WHERE id = 1 FOR UPDATE; }
step aup { UPDATE t SET v = 5 WHERE id = 1; }
step aupk { UPDATE t SET id = 11 WHERE id = 1; }
step adel { DELETE FROM t WHERE id = 1; }
step ains { INSERT INTO t VALUES (4,4); }
step asp { SAVEPOINT s; }
step art { ROLLBACK TO s; }
step ac { COMMIT; }
step ar { ROLLBACK; }
session b
step bb { BEGIN; }
step bks { SELECT * FROM t WHERE id = 1 FOR KEY SHARE; }
step bsh { SELECT * FROM t WHERE id = 1 FOR SHARE; }
step bup { UPDATE t SET v = 6 WHERE id = 1; }
step bc { COMMIT; }
session d
step db { BEGIN; }
step dks { SELECT * FROM t WHERE id = 1 FOR KEY SHARE; }
step dc { COMMIT; }
session o
step see { SELECT locked_row, multi, array_length(xids,1) n, (SELECT array_agg(application_name ORDER BY application_name) FROM pg_stat_activity WHERE pid = ANY (pids)) AS who, modes, pids[1]=0 z FROM pgrowlocks('t'); }
step xmax { SELECT id, v, ctid, xmax <> 0 AS x FROM t ORDER BY id, ctid; }
permutation ab aks see ac see
permutation ab ash see ac see
permutation ab anku see ar see
permutation ab afu see ac xmax see
permutation ab aup see ac see xmax
permutation ab aup see ar see xmax
permutation ab aupk see ac see xmax
permutation ab adel see ac see
permutation ab ains see ac see
permutation ab bb ash bsh see ac see bc see
permutation ab bb ash bks see ac see bc see
permutation ab bb aks bup see ac see bc see
permutation ab bb aks bup see bc see ac see
permutation ab bb db aks bup dks see ac see dc see bc see
permutation ab bb db aks bks dks see ac see bc bb bsh see dc see bc see
permutation ab aks asp afu see art see ac see
permutation ab aks afu see aup see ac see
permutation ab bb bks aks aup see ac bc see
