# The pg_locks rows that each kind of statement creates, and when they are removed.

setup {
 CREATE TABLE p (id int PRIMARY KEY, v int UNIQUE);
 CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p);
 CREATE INDEX c_p ON c (p);
 CREATE TABLE h (id int, v int);
 INSERT INTO p VALUES (1,1),(2,2),(3,3);
 INSERT INTO c VALUES (1,1),(2,2);
 INSERT INTO h VALUES (1,1),(2,2),(3,3);
}
teardown { DROP TABLE c, p, h; }
session a
step ab { BEGIN; }
step aser { BEGIN ISOLATION LEVEL SERIALIZABLE; }
step asel { SELECT count(*) FROM p; }
step asel1 { SELECT * FROM p WHERE id = 1; }
step aselh { SELECT count(*) FROM h; }
step ajoin { SELECT count(*) FROM p JOIN c ON c.p = p.id; }
step aupd { UPDATE p SET v = 9 WHERE id = 1; }
step aupd2 { UPDATE p SET v = 20 WHERE id = 2; }
step aself { UPDATE h SET v = x.v FROM h x WHERE x.id = h.id + 1; }
step adel { DELETE FROM p WHERE id = 3; }
step ains { INSERT INTO p VALUES (7, 7); }
step ainsc { INSERT INTO c VALUES (7, 1); }
step aconf { INSERT INTO p VALUES (1, 7) ON CONFLICT DO NOTHING; }
step aconf2 { INSERT INTO p VALUES (1, 7) ON CONFLICT (id) DO UPDATE SET v = 8; }
step afu { SELECT * FROM p WHERE id = 1 FOR UPDATE; }
step aadv { SELECT pg_advisory_lock(5), pg_advisory_xact_lock(1, 2), pg_advisory_lock(-1), pg_advisory_xact_lock_shared(9); }
step alock { LOCK TABLE h IN EXCLUSIVE MODE; }
step alock2 { LOCK TABLE h IN ROW SHARE MODE; }
step alock3 { LOCK TABLE h IN ACCESS EXCLUSIVE MODE; }
step ashare { LOCK TABLE p IN SHARE MODE; }
step atrunc { TRUNCATE h; }
step asp { SAVEPOINT s; }
step arel { RELEASE s; }
step art { ROLLBACK TO s; }
step aend { COMMIT; SELECT pg_advisory_unlock_all(); }
session b
step bb { BEGIN; }
step bser { BEGIN ISOLATION LEVEL SERIALIZABLE; }
step bup { UPDATE p SET v = 11 WHERE id = 1; }
step bup3 { UPDATE p SET v = 33 WHERE id = 3; }
step bfu { SELECT * FROM p WHERE id = 1 FOR UPDATE; }
step bsh2 { SELECT * FROM p WHERE id = 2 FOR SHARE; }
step bdel { DELETE FROM p WHERE id = 1; }
step bins { INSERT INTO p VALUES (7, 17); }
step bsel3 { SELECT * FROM p WHERE id = 3; }
step bh { SELECT * FROM h WHERE id = 1; }
step badv { SELECT pg_advisory_lock(5); }
step badv2 { SELECT pg_advisory_xact_lock_shared(1, 2); }
step bend { COMMIT; SELECT pg_advisory_unlock_all(); }
session o
step lk { SELECT a.application_name AS who, l.locktype, l.relation::regclass::text, l.page, l.tuple, l.transactionid IS NOT NULL AS tx, l.classid, l.objid, l.objsubid, l.mode, l.granted, l.fastpath, l.waitstart IS NOT NULL AS since FROM pg_locks l JOIN pg_stat_activity a USING (pid) WHERE l.pid <> pg_backend_pid() AND l.locktype <> 'object' ORDER BY 1, 2, 3, 4, 5, 7, 8, 10, 11; }
step fast { SELECT locktype, relation::regclass::text, mode FROM pg_locks WHERE fastpath AND pid <> pg_backend_pid(); }
step me { SELECT locktype, relation::regclass::text, database = 0 AS shared, mode, granted, fastpath FROM pg_locks l JOIN pg_stat_activity USING (pid) WHERE pid = pg_backend_pid() ORDER BY 1, 2; }

# One statement.
permutation me
permutation ab asel lk fast aend
permutation ab asel1 lk aend
permutation ab aselh lk aend
permutation ab ajoin lk fast aend
permutation ab aupd lk fast aend
permutation ab aself lk aend
permutation ab adel lk fast aend
permutation ab ains lk aend
permutation ab ainsc lk fast aend
permutation ab aconf lk aend
permutation ab aconf2 lk aend
permutation ab afu lk aend
permutation ab aadv lk aend
permutation ab alock lk aend
permutation ab atrunc lk aend
permutation ab asel asel1 aselh aupd lk fast aend

# Savepoints.
permutation ab asp aupd lk arel lk aend
permutation ab asp aupd lk art lk aend

# Strong locks move weak locks out of the fast path.
permutation ab aselh alock lk aend
permutation ab alock2 alock aselh lk aend
permutation bb bh ab alock lk fast aend bh lk fast bend

# SERIALIZABLE.
permutation aser asel lk aend
permutation aser asel1 lk aend
permutation aser aselh aupd lk aend
permutation aser ains lk aend
permutation aser asel bser bsel3 bup3 lk aend lk bend lk

# Waits.
permutation ab aupd bup lk aend
permutation ab aupd bfu lk aend
permutation bb ab aupd bdel lk aend lk bend
permutation ab ains bins lk aend
permutation ab afu bfu lk aend
permutation ab alock3 bh lk aend
permutation ab ashare bup3 lk aend
permutation ab aadv badv lk aend bend
permutation ab aadv bb badv2 lk aend bend
permutation ab asp aupd arel bup lk aend
permutation ab aupd asp aupd2 bsh2 lk aend
