# The second session to request the lock waits for at most one second, or not at all.
setup { CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1); }

session holder
step begin { BEGIN; }
step hold { SELECT id FROM t WHERE id = 1 FOR UPDATE; }
step commit { COMMIT; }

session waiter
step short { SET lock_timeout = '1s'; }
step wait { SELECT id FROM t WHERE id = 1 FOR UPDATE; }
step ask { SELECT id FROM t WHERE id = 1 FOR UPDATE NOWAIT; }

permutation begin hold short wait commit
permutation begin hold ask commit
