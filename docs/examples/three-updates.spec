# Three transactions update one row, and a fourth session looks at their locks.
# docs/row-locks.md explains the output.
setup
{
 CREATE TABLE account (id int PRIMARY KEY, amount int NOT NULL);
 INSERT INTO account VALUES (1, 100);

 -- The rows of pg_locks that concern row locks, with session names in place of IDs.
 CREATE VIEW locks AS
 SELECT s.application_name AS session,
        l.locktype,
        coalesce('transaction of ' || owner.application_name,
                 l.relation::regclass || ' (' || l.page || ',' || l.tuple || ')') AS object,
        l.mode,
        l.granted
 FROM pg_locks l
 JOIN pg_stat_activity s USING (pid)
 LEFT JOIN pg_stat_activity owner ON owner.backend_xid = l.transactionid
 WHERE l.locktype IN ('transactionid', 'tuple') AND s.datname = current_database();

 -- The committed version of the row, and the session whose transaction ID is in its xmax.
 CREATE VIEW row_version AS
 SELECT account.ctid AS version, amount, 'transaction of ' || s.application_name AS xmax
 FROM account
 LEFT JOIN pg_stat_activity s ON s.backend_xid = account.xmax;
}
teardown { DROP VIEW locks, row_version; DROP TABLE account; }

session a
setup { SET application_name = 'a'; BEGIN; }
step a_update { UPDATE account SET amount = amount + 1 WHERE id = 1; }
step a_rollback { ROLLBACK; }

session b
setup { SET application_name = 'b'; BEGIN; }
step b_update { UPDATE account SET amount = amount + 1 WHERE id = 1; }
step b_commit { COMMIT; }

session c
setup { SET application_name = 'c'; BEGIN; }
step c_update { UPDATE account SET amount = amount + 1 WHERE id = 1; }
step c_commit { COMMIT; }

session observer
step locks { SELECT * FROM locks ORDER BY session, granted DESC, locktype; }
step row { SELECT * FROM row_version; }

# After a commit of `a`, either waiter could get the row, and the output would vary.
permutation a_update b_update c_update locks row a_rollback locks row b_commit c_commit
