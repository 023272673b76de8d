"""Claims a job in a SQLite file. The argument is `autocommit`, `deferred` or `immediate`."""

import os
import sqlite3
import sys

db = sqlite3.connect(os.environ["DATABASE_PATH"], isolation_level=None)
if sys.argv[1] != "autocommit":
    db.execute(f"BEGIN {sys.argv[1].upper()}")
for (job,) in db.execute("SELECT id FROM job WHERE runs = 0 LIMIT 1").fetchall():
    db.execute("UPDATE job SET runs = runs + 1 WHERE id = ?", [job])
db.commit()
