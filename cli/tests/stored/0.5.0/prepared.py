"""Adds a job unless one exists. The snapshot is taken when the query is prepared."""

from database import connect

db = connect()
db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
if not db.execute("SELECT id FROM job", prepare=True).fetchall():
    db.execute("INSERT INTO job VALUES (pg_backend_pid())", prepare=True)
db.execute("COMMIT")
