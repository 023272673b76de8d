# NOWAIT fails instead of waiting for a row that another transaction has locked.
setup
{
  CREATE TABLE job (id int PRIMARY KEY);
  INSERT INTO job VALUES (1);
}
teardown { DROP TABLE job; }

session a
setup { BEGIN; }
step a_lock { SELECT id FROM job FOR UPDATE NOWAIT; }
step a_end { COMMIT; }

session b
setup { BEGIN; }
step b_lock { SELECT id FROM job FOR UPDATE NOWAIT; }
step b_end { COMMIT; }
